//! WAIT and WAITAOF: how many other nodes have on disk what a client has written.
//!
//! The leader of each shard that the client wrote to is polled until enough followers have reached
//! the index at which the wait began, or until the timeout. The result is the minimum over these
//! shards.
//!
//! The poll is the internal command `wait|copies INDEX`, where 0 means the latest index. The reply
//! is the index and the number of followers that have it.

pub mod handler;

use quorate_base::{Index, Millis, ShardId};
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_resp::{Proto, Reply};
use std::collections::BTreeMap;

/// The initial polling interval, which doubles up to `AGAIN_MS_MAX`.
const AGAIN_MS: Millis = 5;
const AGAIN_MS_MAX: Millis = 200;

/// The first wait id. Lower ids belong to other fan-outs.
const FIRST: u64 = 1 << 63;

/// The shards that a client has written to. The first write after a WAIT resets the set.
#[derive(Debug, Default)]
pub struct Written {
    /// Ascending.
    shards: Vec<ShardId>,
    waited: bool,
}

impl Written {
    #[inline]
    pub(crate) fn note(&mut self, shards: &[ShardId]) {
        if std::mem::take(&mut self.waited) {
            self.shards.clear();
        }
        for shard in shards {
            if let Err(at) = self.shards.binary_search(shard) {
                self.shards.insert(at, *shard);
            }
        }
    }
}

/// The form of the reply.
#[derive(Clone, Copy, Debug)]
pub enum Answer {
    /// The replica count.
    Wait,
    /// This local count, then the replica count.
    WaitAof(i64),
}

/// Clients that wait for other nodes.
#[derive(Debug, Default)]
pub struct ReplicaWaits {
    running: BTreeMap<u64, ReplicaWait>,
    count: u64,
}

#[derive(Debug)]
struct ReplicaWait {
    conn: ConnId,
    reply_id: ReplyId,
    proto: Proto,
    answer: Answer,
    wanted: u64,
    /// `None` waits indefinitely.
    until: Option<Millis>,
    /// The awaited index, and how many nodes have it.
    shards: BTreeMap<ShardId, (Index, u64)>,
    /// Polls in flight.
    missing: usize,
    again: Millis,
    pause_ms: Millis,
}

impl ReplicaWait {
    fn nodes(&self) -> u64 {
        self.shards.values().map(|(_, nodes)| *nodes).min().unwrap_or(0)
    }

    fn deadline(&self) -> Option<Millis> {
        let again = (self.missing == 0).then_some(self.again);
        [again, self.until].into_iter().flatten().min()
    }
}

impl ReplicaWaits {
    pub fn deadline(&self) -> Option<Millis> {
        self.running.values().filter_map(ReplicaWait::deadline).min()
    }

    pub(crate) fn has_client(&self, conn: ConnId) -> bool {
        self.running.values().any(|wait| wait.conn == conn)
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = ConnId> {
        self.running.values().map(|wait| wait.conn)
    }

    pub fn has(&self, number: u64) -> bool {
        number >= FIRST
    }
}

fn write(mut reply: Reply<'_>, answer: Answer, nodes: u64) {
    if let Answer::WaitAof(local) = answer {
        reply.array(2);
        reply.int(local);
    }
    reply.int(nodes as i64);
}
