//! Backups of a running node or cluster: the archiver's protocol and records.
//!
//! The archiver is a client. It copies the table of each shard and follows its log, so that nodes
//! neither write nor wait for a backup. Its output is a list of [`Record`]s:
//!
//! ```text
//! Table    a piece of a shard's table as of a checkpoint
//! Log      entries of the shard's log after that checkpoint
//! Unshared batches from other replicas of an eventual shard
//! Cut      a consistent cut: each shard's last index at a point in time
//! ```
//!
//! The tables and the entries up to a cut form the state that a power failure of all nodes would
//! have left at that time.

mod answer;
mod archiver;
mod history;
mod record;
mod shards;

pub use answer::{About, LogAnswer, SpaceAbout, TableAnswer, UnsharedAnswer};
pub use archiver::{Archiver, Ask, Progress};
pub use history::History;
pub use record::{Checkpoint, Cut, Entry, Record};
pub use shards::{ShardAtCut, shards_at};

/// The start of the error reply for a shard whose damage no retry will overcome.
pub const STORE_FAILED: &str = "ERR the store failed: ";
