//! The entries of one shard in memory, as the engine's storage.
//!
//! The engine sees only terms and indexes. Its entries carry no payload, so copying them is cheap.
//! Payloads live here, are shared with the journal's records, and are added to a message when it is
//! encoded.
//!
//! Invariant: after every call into the engine, this mirrors the engine's log position by
//! position, including what the engine still calls unstable. Only during a call may positions
//! at or above its unstable offset be stale, and those it never looks up here.

use super::evicted::EvictedTerms;
use super::members::is_change;
use quorate_base::{Index, Term};
use raft::eraftpb::{Entry as EngineEntry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

/// Overhead charged per entry, which bounds memory under a flood of empty entries.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// One entry.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) term: Term,
    pub(super) payload: Arc<Vec<u8>>,
}

impl Slot {
    /// Whether the entry leaves the shard's data unchanged.
    pub(super) fn changes_nothing(&self) -> bool {
        self.payload.is_empty() || is_change(&self.payload)
    }
}

/// Index and term of the last compacted data entry and of the empty entries after it. Restarts and
/// elections add empty entries; this lets an archiver pass them without copying the table again.
#[derive(Debug)]
pub(super) struct Gone(VecDeque<(Index, Term)>);

impl Gone {
    /// Compacted positions that a log remembers.
    /// At the bound: the oldest is dropped, and an archiver still there copies the table again.
    const MAX: usize = 16;

    fn new(last: Index, term: Term) -> Self {
        Self(VecDeque::from([(last, term)]))
    }

    fn push(&mut self, index: Index, slot: &Slot) {
        if !slot.changes_nothing() {
            self.0.clear();
        } else if self.0.len() == Self::MAX {
            self.0.pop_front();
        }
        self.0.push_back((index, slot.term));
    }

    fn last_term(&self) -> Term {
        self.0.back().expect("there is always one").1
    }

    pub(super) fn term(&self, index: Index) -> Option<Term> {
        self.0.iter().find(|(at, _)| *at == index).map(|(_, term)| *term)
    }

    pub(super) fn after(&self, index: Index) -> impl Iterator<Item = (Index, Term)> {
        self.0.iter().copied().filter(move |(at, _)| *at > index)
    }
}

/// The entries from `first` on, and the term of the entry before them.
#[derive(Debug)]
pub(super) struct Store {
    first: Index,
    gone: Gone,
    evicted: EvictedTerms,
    slots: VecDeque<Slot>,
    bytes: usize,
    /// Indexes of membership changes not yet removed by [`Store::pop_change`].
    changes: VecDeque<Index>,
    empty: Arc<Vec<u8>>,
    /// The engine's initial state.
    initial: RaftState,
    /// Peers for which the engine asked for a snapshot.
    wanted: RefCell<Vec<u64>>,
}

impl Store {
    /// Creates an empty store, compacted up to `applied`.
    pub(super) fn new(applied: Index, applied_term: Term) -> Self {
        Self {
            first: applied + 1,
            gone: Gone::new(applied, applied_term),
            evicted: EvictedTerms::new(applied, applied_term),
            slots: VecDeque::new(),
            bytes: 0,
            changes: VecDeque::new(),
            empty: Arc::default(),
            initial: RaftState::default(),
            wanted: RefCell::default(),
        }
    }

    pub(super) fn set_initial(&mut self, initial: RaftState) {
        self.initial = initial;
    }

    pub(super) fn first(&self) -> Index {
        self.first
    }

    pub(super) fn last(&self) -> Index {
        self.first + self.slots.len() as u64 - 1
    }

    /// Returns the payload bytes plus the overhead per entry.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn gone(&self) -> &Gone {
        &self.gone
    }

    pub(super) fn evicted(&self) -> &EvictedTerms {
        &self.evicted
    }

    /// Ensures that the evicted entries up to `upto` are never sent to a follower.
    pub(super) fn forget_evicted(&mut self, upto: Index) {
        self.evicted.withhold(upto.min(self.first - 1));
    }

    pub(super) fn get(&self, index: Index) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    #[inline]
    pub(super) fn push(&mut self, term: Term, payload: Arc<Vec<u8>>) {
        self.bytes += payload.len() + ENTRY_OVERHEAD_BYTES;
        if is_change(&payload) {
            self.changes.push_back(self.last() + 1);
        }
        self.slots.push_back(Slot { term, payload });
    }

    /// Returns the index of the first pending membership change.
    pub(super) fn first_change(&self) -> Option<Index> {
        self.changes.front().copied()
    }

    /// Returns the indexes of all pending membership changes.
    pub(super) fn changes(&self) -> impl Iterator<Item = Index> {
        self.changes.iter().copied()
    }

    pub(super) fn pop_change(&mut self) {
        self.changes.pop_front();
    }

    /// Resets the store to empty, compacted up to `applied`.
    pub(super) fn restart(&mut self, applied: Index, applied_term: Term) {
        (self.first, self.bytes) = (applied + 1, 0);
        self.gone = Gone::new(applied, applied_term);
        self.evicted = EvictedTerms::new(applied, applied_term);
        self.slots.clear();
        self.changes.clear();
    }

    pub(super) fn push_empty(&mut self, term: Term) {
        self.push(term, Arc::clone(&self.empty));
    }

    /// Drops `index` and all after it.
    pub(super) fn truncate_from(&mut self, index: Index) {
        assert!(index >= self.first, "entry {index} is compacted (first {})", self.first);
        while self.last() >= index {
            let slot = self.slots.pop_back().expect("last() counts the slots");
            self.bytes -= slot.payload.len() + ENTRY_OVERHEAD_BYTES;
        }
        while self.changes.pop_back_if(|change| *change >= index).is_some() {}
    }

    /// Drops the first entry.
    #[inline]
    pub(super) fn pop_first(&mut self) {
        let slot = self.slots.pop_front().expect("the store is not empty");
        self.bytes -= slot.payload.len() + ENTRY_OVERHEAD_BYTES;
        self.gone.push(self.first, &slot);
        self.evicted.push(self.first, slot.term);
        self.first += 1;
    }

    /// Moves the peers that need a snapshot into `out`.
    pub(super) fn take_wanted(&mut self, out: &mut Vec<u64>) {
        out.append(self.wanted.get_mut());
    }
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    /// `max_size` limits the payload bytes, not the engine's payload-free entries.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<EngineEntry>> {
        if low < self.first {
            return Err(Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "entries up to {high} of {} asked for", self.last());
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0u64;
        let mut engine_entries = Vec::with_capacity((high - low) as usize);
        for index in low..high {
            let slot = self.get(index).expect("first ≤ index ≤ last, checked above");
            bytes += slot.payload.len() as u64;
            if bytes > limit && !engine_entries.is_empty() {
                break;
            }
            engine_entries.push(engine_entry(index, slot.term));
        }
        Ok(engine_entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index + 1 == self.first {
            return Ok(self.gone.last_term());
        }
        if index < self.first {
            return Err(Error::Store(StorageError::Compacted));
        }
        self.get(index).map(|slot| slot.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mut wanted = self.wanted.borrow_mut();
        if !wanted.contains(&to) {
            wanted.push(to);
        }
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

/// The engine's view of an entry: a position without its payload.
pub(super) fn engine_entry(index: Index, term: Term) -> EngineEntry {
    EngineEntry { index, term, ..EngineEntry::default() }
}
