//! One client's bounded reads of one shard, in pipeline order.
//!
//! Reads wait while the client has requests at the leader. That costs no time, since replies leave in
//! order, whereas following those requests would keep a busy pipeline at the leader forever. The
//! waiting reads then form a *batch*, which one replica answers from one state. A later request for the
//! leader takes the reads before it along, so that it cannot overtake them.
//!
//! The client's `OWED_BYTES_MAX` bounds the queue.

use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::peer::stale::{Needs, StaleRead};
use quorate_protocol::request::Origin;
use quorate_resp::Proto;
use std::collections::VecDeque;

/// How long a bounded read waits for its client's earlier requests.
/// At the bound: it follows them to the leader.
const PIPELINE_MS: Millis = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) reads: VecDeque<Queued>,
    pub(crate) batch: Option<Batch>,
}

#[derive(Debug)]
pub struct Queued {
    pub(crate) origin: Origin,
    pub(crate) proto: Proto,
    pub(crate) read: StaleRead,
    pub(crate) since: Millis,
}

/// The first reads of a queue, once they are assigned to a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batch {
    pub(crate) id: u64,
    pub(crate) len: usize,
    pub(crate) needs: Needs,
    pub(crate) node: NodeId,
    pub(crate) until: Millis,
}

impl Queue {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        let first = self.reads.front()?;
        Some(self.batch.map_or(first.since + PIPELINE_MS, |batch| batch.until))
    }

    /// Counts the reads that the client sent before the request with this reply id.
    pub(crate) fn count_before(&self, reply_id: ReplyId) -> usize {
        let is_before = |(_, id): (ConnId, ReplyId)| id < reply_id;
        self.reads.partition_point(|read| read.origin.reply_id().is_some_and(is_before))
    }
}
