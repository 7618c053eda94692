//! Identifiers within one node.

pub use quorate_base::Time;
pub use quorate_base::ids::{ConnId, WorkerId};
use quorate_base::{ShardId, id_type};

id_type! {
    /// A job of one worker; never used twice.
    JobId
}

id_type! {
    /// The position of a reply among those of its connection.
    ReplyId
}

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
pub const NO_JOB: JobId = JobId(0);

/// Stands for no connection. Connection ids start at 1.
pub const NO_CONN: ConnId = ConnId(0);
