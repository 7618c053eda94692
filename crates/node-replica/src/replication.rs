//! Replication of shards across nodes.
//!
//! ```text
//! catch_up.rs   entries from the journal for lagging followers
//! held.rs       replies held until commit, and read barriers
//! intake.rs     the memory of long entries
//! proposer.rs   appending a turn's changes to the log
//! replica.rs    the state of a replica
//! snapshot.rs   snapshots for replicas that are too far behind
//! ```

pub mod catch_up;
pub mod held;
pub mod holds;
pub mod intake;
pub mod pace;
pub mod proposer;
pub mod recovery_tasks;
pub mod replica;
pub mod snapshot;
pub mod unapplied;
