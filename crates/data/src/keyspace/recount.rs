//! Corrects the key count after writes to lost keys (`overwriting.rs`) or a repair that has skipped changes
//! (`eventual/repair.rs`), once the table is readable.
//!
//! A table with the record `0x92` may count too many keys, and have elements without an owner. Another
//! thread scans a snapshot of it. Later writes leave the excess as it is, so the result applies to the
//! live shard. Nothing is logged: each replica that has the record corrects itself.

use super::Keyspace;
use super::fetching::Request;
use super::flush::{ELEMENT, RECORD, RECOUNT_KEY, REQUESTS_KEY, decode_record, split_key};
use crate::table::{Checkpoint, Table, TableError, TableOp};
use crate::value::entry::Kind;

/// The collections without an owner that one recount finds.
/// At the bound: the others keep their disk space.
const ORPHANS_MAX: usize = 1 << 20;

/// How far the key count can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recount {
    Exact,
    /// A key may have been counted twice since the last flush began.
    Unflushed,
    /// The running flush has such a key.
    Flushing,
    /// The table has all such keys.
    Stored,
    /// The table at this checkpoint is being scanned.
    Scanning(Checkpoint),
    /// Exact, but the table still has the record.
    Corrected,
}

/// A scan of a snapshot, which passes between the worker and a reading thread.
pub(crate) struct Census {
    table: Box<dyn Table>,
    /// The table key at which to resume; `None` at the end.
    from: Option<Vec<u8>>,
    keys: u64,
    owners: Owners,
    orphans: Vec<(u64, u64)>,
}

/// The place and generation of each collection at the place that a scan has reached.
#[derive(Debug, Default)]
pub(crate) struct Owners(Vec<(u64, u64)>);

impl Owners {
    /// Takes the next pair of a scan. Returns its place and generation if it is an element of no record.
    pub(crate) fn orphan(&mut self, key: &[u8], head: &[u8]) -> Option<(u64, u64)> {
        let (place, tag, name) = split_key(key)?;
        self.0.retain(|(at, _)| *at == place);
        if tag == ELEMENT {
            let owner = (place, u64::from_be_bytes(*name.first_chunk()?));
            return (!self.0.contains(&owner)).then_some(owner);
        } else if head.first() != Some(&(Kind::String as u8)) {
            self.0.push((place, decode_record(name, head)?.coll()?.generation));
        }
        None
    }
}

impl Recount {
    pub(super) fn of(table: &dyn Table) -> Self {
        let is_exact = table.mark().keys == 0
            || !table.may_contain(RECOUNT_KEY)
            || table.get(RECOUNT_KEY) == Ok(None);
        if is_exact { Self::Exact } else { Self::Stored }
    }

    pub(crate) fn require(&mut self) {
        *self = Self::Unflushed;
    }

    /// Returns the change of the record for a flush that begins. With `is_deleted`, the flush may
    /// delete the stored one.
    pub(super) fn begin_flush(&mut self, is_deleted: bool) -> Option<TableOp> {
        let put = || TableOp::Put(RECOUNT_KEY.to_vec(), Vec::new());
        match self {
            Self::Exact => None,
            Self::Unflushed => {
                *self = Self::Flushing;
                Some(put())
            }
            Self::Flushing | Self::Stored | Self::Scanning(_) => is_deleted.then(put),
            Self::Corrected => {
                *self = Self::Exact;
                Some(TableOp::Delete(RECOUNT_KEY.to_vec()))
            }
        }
    }

    pub(super) fn on_flushed(&mut self) {
        if *self == Self::Flushing {
            *self = Self::Stored;
        }
    }
}

impl Census {
    /// Reads about `pairs` further pairs.
    pub(super) fn advance(&mut self, mut pairs: usize) -> Result<(), TableError> {
        let from = self.from.take().expect("the scan has not ended");
        let Self { table, keys, owners, orphans, from: next } = self;
        table.scan_heads(&from, Some(REQUESTS_KEY), &mut |key, value| {
            if pairs == 0 && *key > *from {
                *next = Some(key.to_vec());
                return false;
            }
            pairs = pairs.saturating_sub(1);
            let Some((head, _)) = value else { return true };
            *keys += u64::from(matches!(split_key(key), Some((_, RECORD, _))));
            if let Some(orphan) = owners.orphan(key, head)
                && orphans.last() != Some(&orphan)
                && orphans.len() < ORPHANS_MAX
            {
                orphans.push(orphan);
            }
            true
        })
    }
}

impl std::fmt::Debug for Census {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Census").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl Keyspace {
    /// Whether the key count may be too high.
    pub fn needs_recount(&self) -> bool {
        !matches!(self.recount, Recount::Exact | Recount::Corrected)
    }

    /// Queues the first read of a recount, unless one is running. Returns false if it needs a flush
    /// first.
    pub fn begin_recount(&mut self) -> bool {
        if self.recount == Recount::Stored {
            let (table, from) = (self.table_snapshot(), Some(Vec::new()));
            self.recount = Recount::Scanning(table.mark());
            let census =
                Census { table, from, keys: 0, owners: Owners::default(), orphans: Vec::new() };
            self.fetching.queue.push_back(Request::Census(Box::new(census)));
        }
        self.recount != Recount::Unflushed
    }

    pub(super) fn apply_census(&mut self, census: Box<Census>, read: Result<(), TableError>) {
        let mark = census.table.mark();
        if self.recount != Recount::Scanning(mark) {
            return;
        }
        if let Err(error) = read {
            self.table.fail(error);
            self.recount = Recount::Stored;
        } else if census.from.is_some() {
            self.fetching.queue.push_back(Request::Census(census));
        } else {
            self.keys = (self.keys + census.keys).saturating_sub(mark.keys);
            self.dead.extend(census.orphans);
            self.recount = Recount::Corrected;
        }
    }
}
