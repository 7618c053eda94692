//! WAIT and WAITAOF: how many other nodes have on disk what a client has written.
//!
//! The leader of each shard that the client wrote to knows how far its followers are. It is asked
//! again until enough of them have what the shard held when the client began to wait, or until the
//! client's time is over. The fewest of any of these shards count.
//!
//! A leader is asked with a command that only nodes say: `wait|copies INDEX`, with 0 for all that the
//! shard holds. It answers with that index, and with how many followers have it. One of an older
//! release does not know the command, and counts as one without followers.

mod worker;

use crate::protocol::ids::ConnId;
use quorate_base::{Index, Millis, ShardId};
use quorate_resp::{Proto, Reply};
use std::collections::BTreeMap;

/// See the module.
pub(crate) const COPIES: &[u8] = b"wait|copies";

/// How long after an answer a leader is asked again; twice as long each time, up to the second.
const AGAIN_MS: Millis = 5;
const AGAIN_MS_MAX: Millis = 200;

/// The numbers of waits begin here, so that they are not those of other commands over several
/// shards.
const FIRST: u64 = 1 << 63;

/// The shards that a client wrote to before it waited last, and since.
#[derive(Debug, Default)]
pub(crate) struct Written {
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

/// What the client gets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Answer {
    /// The number.
    Wait,
    /// This one for the node itself, and the number.
    WaitAof(i64),
}

/// Clients that wait for other nodes.
#[derive(Debug, Default)]
pub(crate) struct CopyWaits {
    running: BTreeMap<u64, CopyWait>,
    count: u64,
}

#[derive(Debug)]
struct CopyWait {
    conn: ConnId,
    slot: u64,
    proto: Proto,
    answer: Answer,
    wanted: u64,
    /// For ever without one.
    until: Option<Millis>,
    /// The index that counts, and how many nodes have it.
    shards: BTreeMap<ShardId, (Index, u64)>,
    /// Answers that are under way.
    missing: usize,
    again: Millis,
    pause_ms: Millis,
}

impl CopyWait {
    fn nodes(&self) -> u64 {
        self.shards.values().map(|(_, nodes)| *nodes).min().unwrap_or(0)
    }

    fn deadline(&self) -> Option<Millis> {
        let again = (self.missing == 0).then_some(self.again);
        [again, self.until].into_iter().flatten().min()
    }
}

impl CopyWaits {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.running.values().filter_map(CopyWait::deadline).min()
    }

    pub(crate) fn has(&self, number: u64) -> bool {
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
