//! Decides when a shard *settles*: is compacted more thoroughly than is worthwhile under load.

use crate::{MILLISECOND, Micros, SECOND};
use quorate_base::ShardId;
use std::collections::{BTreeSet, VecDeque};

/// The node is quiet once it has flushed less than [`QUIET_BYTES`] in this time.
const QUIET: Micros = 500 * MILLISECOND;
const QUIET_BYTES: u64 = 2 << 20;

/// After this long a changed shard settles even under load, which may be on other shards.
const TIMEOUT: Micros = 60 * SECOND;

/// The shards that have changed since they last settled.
#[derive(Debug, Default)]
pub struct Settling {
    /// With the time of the first change, oldest first.
    queue: VecDeque<(ShardId, Micros)>,
    queued: BTreeSet<ShardId>,
    /// When the node was last busy, and the bytes that it had flushed by then.
    busy: (Micros, u64),
}

impl Settling {
    /// Notes that the files of `shard` have changed.
    pub fn add(&mut self, shard: ShardId, now: Micros) {
        if self.queued.insert(shard) {
            self.queue.push_back((shard, now));
        }
    }

    /// Returns when [`Settling::next`] may have a shard.
    pub fn wait(&self) -> Option<Micros> {
        let &(_, since) = self.queue.front()?;
        Some((since.max(self.busy.0) + QUIET).min(since + TIMEOUT))
    }

    /// Returns a shard to settle now. `written_bytes` counts all flushes so far.
    pub fn next(&mut self, now: Micros, written_bytes: u64) -> Option<ShardId> {
        if written_bytes - self.busy.1 >= QUIET_BYTES {
            self.busy = (now, written_bytes);
        }
        if now < self.wait()? {
            return None;
        }
        self.queued.take(&self.queue.pop_front()?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_settles_once_when_writes_stop_or_patience_ends() {
        for (busy_steps, expected) in [(0, QUIET), (9, 10 * QUIET), (200, TIMEOUT)] {
            let mut settling = Settling::default();
            settling.add(7, 0);
            settling.add(7, 0);
            let settled = (0..200u64).filter_map(|step| {
                let now = step * QUIET;
                settling.next(now, step.min(busy_steps) * QUIET_BYTES).map(|shard| (shard, now))
            });
            assert_eq!(settled.collect::<Vec<_>>(), [(7, expected)]);
            assert_eq!(settling.wait(), None);
        }
    }
}
