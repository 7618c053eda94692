//! Tables are read ahead, so that a worker does not wait for the disk.
//!
//! What nobody has used for long comes from the disk, and where much is written a read may take
//! tenths of a second. While a worker reads, nothing else goes on there: clients wait, and other
//! nodes take this one for dead. So what a worker is about to go through, be it to load a shard, to
//! look for expired keys or to send something away, is read by the outside first, a stretch at a
//! time. It is then in the system's memory, and read again quickly.
//!
//! ```text
//!  worker   is to go on from a ─┐               ┌─▶ goes through a … b ─┬─▶ goes through b … c
//!  outside                      └─▶ reads a … b ┴─▶ reads b … c ────────┴─▶ reads c … d
//! ```
//!
//! What a command needs is read at once. Nothing depends on what was read ahead: it may be on the
//! disk only again, or have changed.

use crate::config::LOAD_PAIRS;
use crate::maintenance::{Maintainer, SWEEP_PAIRS_MAX};
use crate::protocol::event::Effect;
use crate::replication::snapshot::Sending;
use crate::worker::Worker;
use crate::{ReadAhead, WasRead};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use std::collections::BTreeMap;

/// What was read is taken to be in memory for so long.
/// At the bound: it is read again.
const FRESH_MS: Millis = 10_000;

/// For a snapshot so many times as many pairs are read in one go as are loaded: it goes through all
/// of a table. Simulations that load few read no fewer than this.
const SNAPSHOT_LOADS: usize = 4;
const SNAPSHOT_PAIRS_MIN: usize = 120;

/// Who goes through a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    /// Loads the shard into memory.
    Load,
    /// Looks for expired keys.
    Sweep,
    /// Wants to know how much there is, and goes through nothing.
    Sample,
    /// Hands keys to another shard.
    Migration,
    /// Sends a snapshot to this node.
    Snapshot(NodeId),
    /// Hands a copy to this archiver.
    Archive(u64),
}

/// What was read for a reader, and is still to be gone through.
#[derive(Debug, Default)]
struct Way {
    /// Where it begins, and where what was read last does.
    from: Vec<u8>,
    last: Vec<u8>,
    /// Where it ends, and when that was read.
    until: Option<(Until, Millis)>,
    /// The ticket of the stretch that is read now.
    asked: Option<u64>,
}

/// The key behind a stretch; none behind the last one.
pub(crate) type Until = Option<Vec<u8>>;

/// What a worker has read ahead.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    last_ticket: u64,
    ways: BTreeMap<(ShardId, Reader), Way>,
}

impl Way {
    /// Whether anything of it is in memory, as far as one can know, or will be.
    fn is_fresh(&self, now: Millis) -> bool {
        self.asked.is_some() || self.until.as_ref().is_some_and(|(_, at)| now < at + FRESH_MS)
    }

    /// Moves on to `from`; up to where it was read if it goes there.
    fn pass(&mut self, from: &[u8]) -> Option<Until> {
        let (until, _) = self.until.as_ref()?;
        let leads_there = *self.from <= *from && until.as_ref().is_none_or(|until| *from < **until);
        leads_there.then(|| {
            self.from = from.to_vec();
            until.clone()
        })
    }

    /// What is to be read next.
    fn next(&mut self, from: &[u8], passed: Option<&Until>) -> Option<Vec<u8>> {
        if self.asked.is_some() {
            return None;
        }
        match passed {
            // The reader has come to the last stretch: the one behind it is read meanwhile.
            Some(until) => until.clone().filter(|_| *from >= *self.last),
            None => {
                (self.from, self.until) = (from.to_vec(), None);
                Some(from.to_vec())
            }
        }
    }
}

impl Ahead {
    /// Whether a reader waits for the disk.
    pub(crate) fn is_waiting(&self, shard: ShardId, reader: Reader) -> bool {
        self.ways.get(&(shard, reader)).is_some_and(|way| way.asked.is_some())
    }
}

impl Worker {
    pub(crate) fn on_read_ahead(&mut self, WasRead { ticket, stretch }: WasRead) {
        let mut ways = self.maintenance.ahead.ways.iter_mut();
        let Some((&(shard, reader), way)) = ways.find(|(_, way)| way.asked == Some(ticket)) else {
            return;
        };
        (way.until, way.asked) = (Some((stretch.until.clone(), self.turn.now.mono)), None);
        match reader {
            Reader::Sample => {
                // Only a read yields a sample, so the next one must not count as read already.
                self.maintenance.ahead.ways.remove(&(shard, reader));
                if self.shards.db.get(shard).is_some() {
                    self.shards.db.shard(shard).note_sample(&stretch);
                }
            }
            Reader::Load => self.maintenance.hurry(),
            // They come by again.
            Reader::Sweep | Reader::Archive(_) => {}
            Reader::Migration => self.migrator().hurry(shard),
            Reader::Snapshot(peer) => {
                let now = self.turn.now.mono;
                let sending = self.shards.replica(shard).sending.get_mut(&peer);
                sending.into_iter().for_each(|sending| sending.was_read(now));
                self.send_chunks(shard, peer);
            }
        }
    }
}

impl Maintainer<'_> {
    /// Up to where a reader may go on from a key of its table without waiting for the disk. None if
    /// that is to be read first: then the reader is called when it was, or comes by again.
    pub(crate) fn read_until(
        &mut self,
        shard: ShardId,
        reader: Reader,
        from: &[u8],
    ) -> Option<Until> {
        let now = self.turn.now.mono;
        self.maintenance.ahead.ways.retain(|_, way| way.is_fresh(now));
        let way = self.maintenance.ahead.ways.entry((shard, reader)).or_default();
        let until = way.pass(from);
        if until.is_some() && reader == Reader::Sweep {
            // It takes its time, and what is behind would not stay in memory for so long.
            return until;
        }
        if let Some(from) = way.next(from, until.as_ref()) {
            self.maintenance.ahead.last_ticket += 1;
            let ticket = self.maintenance.ahead.last_ticket;
            (way.last, way.asked) = (from.clone(), Some(ticket));
            let (table, pairs) = match reader {
                Reader::Snapshot(peer) => {
                    let pairs = SNAPSHOT_LOADS * self.config.load_pairs;
                    let sending = self.shards.replica(shard).sending.get(&peer);
                    (sending.and_then(Sending::table), pairs.max(SNAPSHOT_PAIRS_MIN))
                }
                Reader::Archive(archiver) => {
                    let pairs = SNAPSHOT_LOADS * self.config.load_pairs;
                    (self.table_for(shard, archiver), pairs.max(SNAPSHOT_PAIRS_MIN))
                }
                Reader::Sweep => (None, SWEEP_PAIRS_MAX),
                Reader::Sample => (None, LOAD_PAIRS),
                Reader::Load | Reader::Migration => (None, self.config.load_pairs),
            };
            let table = table.unwrap_or_else(|| self.shards.db.shard(shard).table_snapshot());
            self.turn.effects.push(Effect::ReadAhead(ReadAhead { ticket, table, from, pairs }));
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(key: &str) -> Vec<u8> {
        key.into()
    }

    /// What was asked for is there, up to this key.
    fn read(way: &mut Way, until: Option<&str>) {
        (way.until, way.asked) = (Some((until.map(key), 0)), None);
    }

    #[test]
    fn the_next_stretch_is_read_while_one_is_gone_through() {
        let mut way = Way::default();
        let go = |way: &mut Way, from: &str| {
            let until = way.pass(from.as_bytes());
            let next = way.next(from.as_bytes(), until.as_ref());
            if let Some(next) = &next {
                (way.last, way.asked) = (next.clone(), Some(1));
            }
            (until, next)
        };
        assert_eq!(go(&mut way, "a"), (None, Some(key("a"))));
        assert_eq!(go(&mut way, "a"), (None, None), "it is being read");
        read(&mut way, Some("c"));
        assert_eq!(go(&mut way, "a"), (Some(Some(key("c"))), Some(key("c"))));
        assert_eq!(go(&mut way, "b"), (Some(Some(key("c"))), None));
        assert_eq!(go(&mut way, "c"), (None, None), "the disk is slower than the reader");
        read(&mut way, Some("e"));
        assert_eq!(go(&mut way, "b"), (Some(Some(key("e"))), None), "one is enough");
        assert_eq!(go(&mut way, "d"), (Some(Some(key("e"))), Some(key("e"))));
        read(&mut way, None);
        assert_eq!(go(&mut way, "z"), (Some(None), None));
        assert_eq!(go(&mut way, ""), (None, Some(key(""))), "round again");
    }
}
