//! Read-ahead for table scans, so that a worker does not block on the disk.
//!
//! Under heavy writes, a cold read can take hundreds of milliseconds. A worker that blocks that
//! long stalls its clients and looks dead to peers. So before a worker scans a table (to load
//! or send its keys), the runtime reads it into the page cache, one range at a time.
//!
//! ```text
//!  worker   wants to scan at a ─┐               ┌─▶ scans a … b ────────┬─▶ scans b … c
//!  runtime                      └─▶ reads a … b ┴─▶ reads b … c ────────┴─▶ reads c … d
//! ```
//!
//! Correctness never depends on read-ahead: the data may have changed or left the cache.

use crate::comparison;
use crate::handlers::loader;
use crate::host::ReplicaHost;
use crate::maintenance::Maintainer;
use crate::maintenance::budget::SLACK_PARTS;
use crate::repair::{on_holdings_read, on_patch_read, on_supply_read};
use crate::replication::snapshot::Sending;
use crate::replication::snapshot::transfer::send_chunks;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::config::LOAD_PAIRS;
use quorate_data::eventual::Backlog;
use quorate_data::keyspace::sweep::SweepPhase;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, ReadAhead, ReadAheadResult, ReadTask};
use std::collections::BTreeMap;

/// How long prefetched data is assumed to stay cached.
/// At the bound: it is read again.
const FRESH_MS: Millis = 10_000;

/// A snapshot scans the whole table, so it prefetches this multiple of `load_pairs`, with a minimum
/// for simulations.
const SNAPSHOT_LOADS: usize = 4;
const SNAPSHOT_PAIRS_MIN: usize = 120;

/// The task that scans a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    /// Loads the shard into memory.
    Load,

    /// Estimates the data size from the prefetch alone.
    Sample,
    /// Migrates keys to another shard.
    Migration,
    /// Sends a snapshot to this node.
    Snapshot(NodeId),
    /// Sends the table to this archiver.
    Archive(u64),
    /// Sends flushed batches to the eventual replica on this node.
    Backlog(NodeId),
    /// Gives an archiver the flushed batches that only this replica has.
    Unshared,
}

/// The key range that is prefetched for a reader and not yet scanned.
#[derive(Debug, Default)]
struct Window {
    /// The start of the window, and of the last prefetch.
    from: Vec<u8>,
    last: Vec<u8>,
    /// The end of the window, and when it was read.
    until: Option<(Until, Millis)>,
    /// The ticket of the prefetch in flight.
    ticket_in_flight: Option<u64>,
}

/// The exclusive end of a range; `None` at the end of the table.
pub(crate) type Until = Option<Vec<u8>>;

/// A worker's read-ahead state.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    last_ticket: u64,
    windows: BTreeMap<(ShardId, Reader), Window>,
}

impl Window {
    /// Whether the window is probably still cached, or being read.
    fn is_fresh(&self, now: Millis) -> bool {
        self.ticket_in_flight.is_some()
            || self.until.as_ref().is_some_and(|(_, at)| now < at + FRESH_MS)
    }

    /// Advances to `from` and returns the window's end, if the window contains `from`.
    fn pass(&mut self, from: &[u8]) -> Option<Until> {
        let (until, _) = self.until.as_ref()?;
        let leads_there = *self.from <= *from && until.as_ref().is_none_or(|until| *from < **until);
        leads_there.then(|| {
            self.from = from.to_vec();
            until.clone()
        })
    }

    /// Returns where the next prefetch starts, if one is due.
    fn next(&mut self, from: &[u8], passed: Option<&Until>) -> Option<Vec<u8>> {
        if self.ticket_in_flight.is_some() {
            return None;
        }
        match passed {
            // The reader has reached the last prefetched range: prefetch the next.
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
        self.windows.get(&(shard, reader)).is_some_and(|window| window.ticket_in_flight.is_some())
    }
}

pub fn on_read_ahead<H: ReplicaHost>(worker: &mut Stack<H>, read: ReadAheadResult) {
    let ReadAheadResult { ticket, stretch, fetched, patch, digest, supply, holdings } = read;
    if let Some((of, hashed)) = digest.map(|it| *it) {
        return comparison::on_hashed(worker, of, hashed);
    }
    if let Some((read, patch)) = patch.map(|it| *it) {
        return on_patch_read(worker, read, patch);
    } else if let Some((read, supply)) = supply.map(|it| *it) {
        return on_supply_read(worker, read, supply);
    } else if let Some((read, holdings)) = holdings.map(|it| *it) {
        return on_holdings_read(worker, read, holdings);
    }
    for fetched in fetched {
        let shard = fetched.shard;
        loader(worker).on_fetched(fetched);
        worker.replicas.maintenance.hurry |= worker.replicas.maintenance.loading.added_bytes
            > worker.cx.config.worker_memory_bytes() / SLACK_PARTS;
        worker.replicas.maintenance.hurry |= worker
            .replicas
            .shards
            .db
            .get(shard)
            .is_some_and(|it| it.sweep_phase() == SweepPhase::Read);
    }
    let mut windows = worker.replicas.maintenance.ahead.windows.iter_mut();
    let Some((&(shard, reader), window)) =
        windows.find(|(_, window)| window.ticket_in_flight == Some(ticket))
    else {
        return;
    };
    (window.until, window.ticket_in_flight) =
        (Some((stretch.until.clone(), worker.cx.turn.now.mono)), None);
    match reader {
        Reader::Sample => {
            // Only a read yields a sample, so the next one must not count as read already.
            worker.replicas.maintenance.ahead.windows.remove(&(shard, reader));
            if worker.replicas.shards.db.get(shard).is_some() {
                worker.replicas.shards.db.shard(shard).note_sample(&stretch);
            }
        }
        Reader::Load => worker.replicas.maintenance.hurry(),
        // An archiver polls.
        Reader::Archive(_) | Reader::Unshared => {}
        Reader::Migration | Reader::Backlog(_) => H::on_work_left(worker, shard),
        Reader::Snapshot(peer) => {
            let now = worker.cx.turn.now.mono;
            let sending = worker.replicas.shards.replica(shard).sending.get_mut(&peer);
            sending.into_iter().for_each(|sending| sending.was_read(now));
            send_chunks(worker, shard, peer);
        }
    }
}

impl Maintainer<'_> {
    /// Like [`Self::read_until`], for the log index of a backlog whose first needed batch is stored at
    /// `from`, if at all. That batch is included.
    pub(crate) fn backlog_until(
        &mut self,
        shard: ShardId,
        reader: Reader,
        from: Option<Vec<u8>>,
    ) -> Option<Index> {
        let until = from.map_or(Some(None), |from| self.read_until(shard, reader, &from))?;
        Some(until.and_then(|key| Backlog::index_before(&key)).unwrap_or(Index::MAX))
    }

    /// Returns how far a reader can scan from `from` without blocking. On `None`, a prefetch is
    /// pending, and the reader is resumed when it completes or polls again.
    pub fn read_until(&mut self, shard: ShardId, reader: Reader, from: &[u8]) -> Option<Until> {
        let now = self.turn.now.mono;
        self.maintenance.ahead.windows.retain(|_, window| window.is_fresh(now));
        let window = self.maintenance.ahead.windows.entry((shard, reader)).or_default();
        let until = window.pass(from);

        if let Some(from) = window.next(from, until.as_ref()) {
            self.maintenance.ahead.last_ticket += 1;
            let ticket = self.maintenance.ahead.last_ticket;
            (window.last, window.ticket_in_flight) = (from.clone(), Some(ticket));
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

                Reader::Sample => (None, LOAD_PAIRS),
                Reader::Load | Reader::Migration | Reader::Backlog(_) | Reader::Unshared => {
                    (None, self.config.load_pairs)
                }
            };
            let table = table.unwrap_or_else(|| self.shards.db.shard(shard).table_snapshot());
            self.turn.effects.push(Effect::ReadAhead(ReadAhead {
                ticket,
                task: ReadTask::Stretch { table, from, pairs },
            }));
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

    /// Completes the pending prefetch.
    fn read(window: &mut Window, until: Option<&str>) {
        (window.until, window.ticket_in_flight) = (Some((until.map(key), 0)), None);
    }

    #[test]
    fn the_next_stretch_is_read_while_one_is_gone_through() {
        let mut window = Window::default();
        let go = |window: &mut Window, from: &str| {
            let until = window.pass(from.as_bytes());
            let next = window.next(from.as_bytes(), until.as_ref());
            if let Some(next) = &next {
                (window.last, window.ticket_in_flight) = (next.clone(), Some(1));
            }
            (until, next)
        };
        assert_eq!(go(&mut window, "a"), (None, Some(key("a"))));
        assert_eq!(go(&mut window, "a"), (None, None), "it is being read");
        read(&mut window, Some("c"));
        assert_eq!(go(&mut window, "a"), (Some(Some(key("c"))), Some(key("c"))));
        assert_eq!(go(&mut window, "b"), (Some(Some(key("c"))), None));
        assert_eq!(go(&mut window, "c"), (None, None), "the disk is slower than the reader");
        read(&mut window, Some("e"));
        assert_eq!(go(&mut window, "b"), (Some(Some(key("e"))), None), "one is enough");
        assert_eq!(go(&mut window, "d"), (Some(Some(key("e"))), Some(key("e"))));
        read(&mut window, None);
        assert_eq!(go(&mut window, "z"), (Some(None), None));
        assert_eq!(go(&mut window, ""), (None, Some(key(""))), "round again");
    }
}
