//! Backups of a running node or cluster: what an archiver asks the nodes, and what it keeps.
//!
//! The archiver is a client. It copies the table of each shard and follows its log, so that nodes
//! neither write nor wait for a backup. What it keeps is a list of [`Record`]s:
//!
//! ```text
//! Table    a piece of the table of a shard as of an index      together: copies of all shards
//! Log      entries of a shard's log behind it
//! Unshared what other copies of an eventual shard have
//! Cut      a moment: for each shard the index up to which the log had come
//! ```
//!
//! Whoever has a copy of each shard and the entries up to a cut has what a power failure of all nodes
//! at that moment would have left.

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
