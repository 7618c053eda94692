//! A shard hands keys over to another while both serve.
//!
//! ```text
//! source.rs  the shard that has the keys, and how a handover goes
//! target.rs  the shard that is to have them, and whether a shard serves what it is asked for
//! ```

pub(crate) mod source;
pub(crate) mod target;
