//! Read-ahead for timestamps, which every write looks up while a replica is retired.
//!
//! Another thread first does the same work on a snapshot and discards the result, so that the worker finds
//! the records in the page cache. Correctness never depends on that.

use super::backlog::Backlog;
use super::batch::Batch;
use super::demand::Demand;
use super::timestamps::Timestamps;
use super::{Dot, Eventual};
use crate::keyspace::Keyspace;
use crate::keyspace::checked_table::CheckedTable;
use crate::keyspace::fetching::{Request, State, Wait};
use crate::place::place_hash;
use crate::table::{Table, TableError};
use quorate_base::{Index, Millis};
use std::sync::Arc;

/// The operations or expired keys of one read-ahead.
const STEP_KEYS: usize = if cfg!(test) { 3 } else { 4_096 };

/// What a replica has read ahead. One read runs at a time.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    pub(crate) state: State,
    done: Progress,
    /// Including the running read.
    requested: Progress,
    /// Work that arrived during that read.
    wants_expiries: bool,
    offered: Vec<Arc<Vec<u8>>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    backlog: Index,
    /// The time and place of an expiry.
    expiry: (Millis, u64),
    /// The first batch of an offer.
    offer: Option<Dot>,
}

/// The work for the other thread.
#[derive(Debug, Default)]
pub(crate) struct TimestampReads {
    generation: u32,
    seed: u64,
    backlog: Backlog,
    offered: Vec<Arc<Vec<u8>>>,
    pub(crate) keys: Vec<Vec<u8>>,
}

impl ReadAhead {
    pub(crate) fn on_read(&mut self) {
        (self.state, self.done) = (State::Idle, self.requested);
    }
}

impl TimestampReads {
    /// The worker meets any error again.
    pub(crate) fn read(self, table: &dyn Table) {
        _ = self.try_read(&CheckedTable::new(table.snapshot()));
    }

    fn try_read(self, table: &CheckedTable) -> Result<(), TableError> {
        let mut timestamps = Timestamps::stored(self.generation);
        for key in &self.keys {
            timestamps.of_key(table, place_hash(self.seed, key), key)?;
        }
        for batch in self.offered.iter().flat_map(|payload| Batch::parse(payload)) {
            timestamps.record(table, self.seed, &batch)?;
        }
        timestamps.record_backlog(table, self.seed, &self.backlog, Index::MAX, usize::MAX).map(drop)
    }
}

impl Keyspace {
    /// Returns the CRDT state if timestamps are kept.
    fn with_timestamps(&mut self) -> Option<&mut Eventual> {
        self.eventual.as_deref_mut().filter(|it| it.roster.last_retirement().is_some())
    }

    pub(crate) fn read_ahead(&mut self) -> Option<&mut ReadAhead> {
        Some(&mut self.eventual.as_mut()?.timestamps.read_ahead)
    }

    /// Returns an empty list of reads, if timestamps are kept.
    pub(crate) fn timestamp_reads(&mut self) -> Option<TimestampReads> {
        let generation = self.with_timestamps()?.timestamps.generation;
        Some(TimestampReads { generation, seed: self.index.seed(), ..TimestampReads::default() })
    }

    /// Returns the index up to which the backlog can be recorded, and reads further ahead.
    pub(super) fn recordable_upto(&mut self) -> Index {
        self.request_timestamps();
        self.read_ahead().map_or(Index::MAX, |it| it.done.backlog)
    }

    /// Whether the record of a key with this expiry has been read ahead. Requests it otherwise.
    pub(crate) fn is_expiry_read(&mut self, expiry: (Millis, u64)) -> bool {
        let ahead = self.with_timestamps().map(|it| &mut it.timestamps.read_ahead);
        let Some(ahead) = ahead.filter(|it| expiry > it.done.expiry) else { return true };
        ahead.wants_expiries = true;
        self.request_timestamps();
        false
    }

    /// Queues reads of what [`Keyspace::adopt_batch`] lacks for the batches of one offer.
    pub fn request_for_adoption(&mut self, batches: &[Arc<Vec<u8>>]) -> Wait {
        let (first, mut wait) = (batches.first().and_then(|it| Batch::dot_of(it)), Wait::No);
        let ahead = self.with_timestamps().map(|it| &mut it.timestamps.read_ahead);
        if let Some(ahead) = ahead.filter(|it| first.is_some() && it.done.offer != first) {
            if ahead.requested.offer != first {
                ahead.offered = batches.to_vec();
            }
            self.request_timestamps();
            wait = Wait::Brief;
        }
        let parsed = batches.iter().flat_map(|payload| Batch::parse(payload));
        for operation in parsed.flat_map(|batch| batch.operations()) {
            let Some(key) = operation.key().filter(|_| !self.resident) else { continue };
            let place = place_hash(self.index.seed(), key);
            self.fetching.pin(place, key);
            if let Some(gap) = Demand::named_by(&operation).gap(self, place, key) {
                wait = wait.max(self.request_in_background(place, key, gap));
            }
        }
        wait
    }

    /// Queues one read of everything that is wanted, so that no kind of work starves another.
    fn request_timestamps(&mut self) {
        let Some(mut reads) = self.timestamp_reads() else { return };
        let Some(ahead) = self.read_ahead().filter(|it| !it.state.is_pending()) else { return };
        let (mut next, wants_expiries) = (ahead.done, std::mem::take(&mut ahead.wants_expiries));
        reads.offered = std::mem::take(&mut ahead.offered);
        next.offer = reads.offered.first().map_or(next.offer, |it| Batch::dot_of(it));
        let expiries = self.unchecked_expiries().take(if wants_expiries { STEP_KEYS } else { 0 });
        for (at, place) in Vec::from_iter(expiries.take_while(|it| it.0 <= self.now())) {
            reads.keys.extend(self.index.at_place_mut(place).map(|it| it.key().to_vec()));
            next.expiry = (at, place);
        }
        let Some(Eventual { backlog, timestamps, .. }) = self.with_timestamps() else { return };
        (reads.backlog, next.backlog) =
            backlog.unread_after(next.backlog.max(timestamps.upto), STEP_KEYS);
        let ahead = &mut timestamps.read_ahead;
        (ahead.state, ahead.requested) = (State::Queued, next);
        if reads.backlog.bytes() == 0 && reads.offered.is_empty() && reads.keys.is_empty() {
            ahead.on_read();
        } else {
            self.fetching.queue.push_back(Request::Timestamps(Box::new(reads)));
        }
    }
}
