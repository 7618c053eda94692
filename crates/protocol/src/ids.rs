//! Identifiers within one node.

use quorate_base::ShardId;
pub use quorate_base::Time;
pub use quorate_base::ids::WorkerId;

/// A client connection, unique over all workers and the whole life of the process; what
/// `CLIENT ID` answers.
pub type ConnId = u64;

/// A job of one worker; never used twice.
pub type JobId = u64;

/// The owner of an output buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    Conn(ConnId),
    Job(JobId),
}

/// Returns the worker that owns a shard. Shards are assigned round-robin.
pub fn home(shard: ShardId, workers: WorkerId) -> WorkerId {
    (shard % u32::from(workers)) as WorkerId
}

/// Marks an answer that no job waits for. Job ids start at 1.
pub const NO_JOB: JobId = 0;
