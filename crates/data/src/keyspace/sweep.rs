//! Scans the table for unloaded keys to expire or evict, which no in-memory index covers.
//!
//! Another thread reads the table in steps, and returns only candidates. The owner paces the steps:
//! without a pause while they find much, and not at all before the earliest unloaded expiry.

use super::cache_size;
use super::eviction::Eviction;
use super::fetching::{Request, State};
use super::field_expiry::first_field_expiry;
use super::flush::decode_stored;
use super::flush::{decode_expiry, decode_record, place_of};
use super::listing::each_record;
use super::loading::take_from;
use super::lookup::Found;
use super::{EXPIRE_BYTES_MAX, Keyspace};
use crate::eventual::read_ahead::TimestampReads;
use crate::place::PLACES;
use crate::table::{Table, TableError};
use crate::value::entry::Entry;
use crate::value::entry::Kind;
use quorate_base::Millis;
use std::collections::BTreeSet;

/// A step is productive if it removes one of this many keys. That bounds both the share of expired
/// keys in a table and the keys that are scanned for each.
const PRODUCTIVE_ONE_IN: usize = 16;

/// Keys that leave memory during one step.
/// At the bound: the step is repeated.
const DEPARTED_MAX: usize = 100_000;

/// What [`Keyspace::finish_sweep`] removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// Keys that had expired.
    pub expired: usize,
    /// Keys that were evicted.
    pub evicted: usize,
}

/// What a shard's sweep is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SweepPhase {
    /// The next interval.
    Paused,
    /// [`Keyspace::begin_sweep`], as soon as possible.
    Productive,
    /// The disk.
    Reading,
    /// [`Keyspace::finish_sweep`].
    Read,
}

#[derive(Debug)]
pub(crate) struct Sweep {
    pub(super) state: State,
    /// The place at which the pass resumes.
    from: u64,
    /// No unloaded key expires earlier.
    earliest: Millis,
    /// The earliest expiry among the keys that this pass has left behind.
    earliest_passed: Millis,
    is_productive: bool,
    /// The places of the keys that have left memory during this step, which may have read older records.
    departed: BTreeSet<u64>,
    found: Option<Candidates>,
}

#[derive(Debug)]
pub(crate) struct SweepRange {
    from: u64,
    limit: usize,
    now: Millis,
    policy: Eviction,
    /// A cache needs the sizes of the candidates.
    measures: bool,
    timestamps: Option<Box<TimestampReads>>,
}

#[derive(Debug, Default)]
pub(super) struct Candidates {
    heads: Vec<(u64, Entry)>,
    keys: usize,
    /// The earliest expiry of the other keys.
    earliest: Millis,
    next: Option<u64>,
    /// The step has passed over unreadable keys.
    damage: Option<TableError>,
}

impl Sweep {
    pub(super) fn new(is_resident: bool) -> Self {
        Self {
            state: State::Idle,
            from: 0,
            earliest: if is_resident { Millis::MAX } else { 0 },
            earliest_passed: Millis::MAX,
            is_productive: false,
            departed: BTreeSet::new(),
            found: None,
        }
    }

    /// Records the expiry of a key that only the table has.
    pub(super) fn note_expiry(&mut self, at: Millis) {
        (self.earliest, self.earliest_passed) =
            (self.earliest.min(at), self.earliest_passed.min(at));
    }

    pub(super) fn on_departure(&mut self, place: u64) {
        if self.departed.len() == DEPARTED_MAX {
            (self.state, self.found, self.departed) = (State::Idle, None, BTreeSet::new());
        } else if matches!(self.state, State::Reading(_)) || self.found.is_some() {
            self.departed.insert(place);
        }
    }

    pub(super) fn on_read(&mut self, found: Option<Candidates>) {
        (self.state, self.found) = (State::Idle, found);
    }
}

impl SweepRange {
    /// Reads up to the next unreadable range, or passes over one that the step begins with.
    pub(super) fn read(self, table: &dyn Table) -> Result<Candidates, TableError> {
        let mut end = PLACES;
        let mut found = loop {
            let error = match self.scan(table, end) {
                Err(error) if error.is_unreadable() => error,
                found => break found?,
            };
            let [first, last] = [&error.range().from, &error.range().to].map(|it| place_of(it));
            if (self.from + 1..end).contains(&first) {
                end = first;
            } else {
                let next = Some(last.max(self.from + 1)).filter(|next| *next < PLACES);
                // Later passes try these keys again.
                return Ok(Candidates { next, damage: Some(error), ..Candidates::default() });
            }
        };
        if self.measures {
            found
                .heads
                .iter_mut()
                .for_each(|(place, head)| cache_size::measure(table, *place, head));
        }
        if let Some(mut reads) = self.timestamps {
            reads.keys.extend(found.heads.iter().map(|(_, head)| head.key().to_vec()));
            reads.read(table);
        }
        Ok(found)
    }

    fn scan(&self, table: &dyn Table, end: u64) -> Result<Candidates, TableError> {
        let (next, mut limit, mut last) = (Some(end).filter(|end| *end < PLACES), self.limit, None);
        let mut found = Candidates { earliest: Millis::MAX, next, ..Candidates::default() };
        each_record(table, (self.from, Some(&end.to_be_bytes())), &mut |place, name, head| {
            if last.replace(place).is_some_and(|last| last != place) && limit == 0 {
                found.next = Some(place);
                return false;
            }
            take_from(&mut limit, head.map(|it| it.0));
            let Some((head, len)) = head else { return true };
            let expiry = decode_expiry(head);
            let hash =
                (head.first() == Some(&(Kind::Hash as u8))).then(|| decode_record(name, head));
            let due = hash
                .flatten()
                .and_then(|it| first_field_expiry(&it))
                .into_iter()
                .chain(expiry)
                .min();
            found.keys += 1;
            if due.is_some_and(|at| at <= self.now) || self.policy.may_take(expiry.is_some()) {
                // Commands report a corrupt record.
                found.heads.extend(decode_stored(name, head, len).map(|it| (place, it)));
            } else {
                found.earliest = found.earliest.min(due.unwrap_or(Millis::MAX));
            }
            true
        })?;
        Ok(found)
    }
}

impl Keyspace {
    /// Returns what the sweep is waiting for.
    pub fn sweep_phase(&self) -> SweepPhase {
        match &self.sweep {
            Sweep { found: Some(_), .. } => SweepPhase::Read,
            Sweep { state, .. } if state.is_pending() => SweepPhase::Reading,
            Sweep { is_productive: true, .. } => SweepPhase::Productive,
            _ => SweepPhase::Paused,
        }
    }

    /// Queues a step of about `limit` records, if a key may have expired by `now` or the data exceeds
    /// `bytes`. Returns whether it did.
    pub fn begin_sweep(
        &mut self,
        now: Millis,
        limit: usize,
        (policy, bytes): (Eviction, u64),
    ) -> bool {
        let policy = if self.has_more_than(bytes) { policy } else { Eviction::Never };
        let is_due = !self.resident && (self.sweep.earliest <= now || policy != Eviction::Never);
        self.sweep.is_productive = false;
        if is_due {
            (self.sweep.state, self.sweep.departed) = (State::Queued, BTreeSet::new());
            let timestamps = self.timestamp_reads().map(Box::new);
            self.fetching.queue.push_back(Request::Sweep(SweepRange {
                from: self.sweep.from,
                limit,
                now,
                policy,
                measures: self.cache_size.is_some(),
                timestamps,
            }));
        }
        is_due
    }

    /// Removes the candidates that have expired, and evicts others while the data exceeds `bytes`.
    pub fn finish_sweep(&mut self, (policy, bytes): (Eviction, u64)) -> Result<Swept, TableError> {
        let mut swept = Swept::default();
        let Some(found) = self.sweep.found.take() else { return Ok(swept) };
        if self.resident {
            return Ok(swept);
        }
        let now = self.removable_until();
        self.sweep.note_expiry(found.earliest);
        let is_damaged = found.damage.map(|error| self.table.fail(error)).is_some();
        let mut hashes = 0;
        for (place, head) in found.heads {
            let (key, expiry) = (head.key().to_vec(), head.expiry());
            // A loaded entry is newer, and the expiry index covers it.
            if self.index.get(place, &key).is_some() {
                continue;
            }
            let expires = expiry.is_some_and(|at| {
                at <= now && !self.ownership.delays_expiry(place, &key, now - at)
            }) && !self.may_be_prolonged(place, &key);
            let is_evicted = policy.may_take(expiry.is_some())
                && self.has_more_than(bytes)
                && !self.ownership.hides(place, &key);
            let field_expiry = first_field_expiry(&head).unwrap_or(Millis::MAX);
            if !(expires || is_evicted || field_expiry <= now)
                || self.sweep.departed.contains(&place)
                || self.transactions.locks(&key)
                || self.batch().len() >= EXPIRE_BYTES_MAX
            {
                self.sweep.note_expiry(expiry.unwrap_or(Millis::MAX).min(field_expiry));
                continue;
            }
            self.merge_found(place, &key, Found::Record(head, None))?;
            if expires {
                self.purge(place, &key);
                swept.expired += 1;
            } else if is_evicted {
                swept.evicted += usize::from(self.evict_key(place, &key)?);
            } else {
                // Its fields expire now that it is loaded.
                hashes += 1;
            }
        }
        let sweep = &mut self.sweep;
        sweep.from = found.next.unwrap_or(0);
        if found.next.is_none() {
            sweep.earliest = std::mem::replace(&mut sweep.earliest_passed, Millis::MAX);
        }
        let has_passed_tombstones = found.keys == 0 && found.next.is_some() && !is_damaged;
        sweep.is_productive = swept.evicted > 0
            || (swept.expired + hashes) * PRODUCTIVE_ONE_IN > found.keys
            || has_passed_tombstones;
        Ok(swept)
    }
}
