//! Commands that nodes send to shards to execute a command whose keys span several shards.

pub mod read_set;
pub mod remote_key;
