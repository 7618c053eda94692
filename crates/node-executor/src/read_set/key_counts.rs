//! Answers `DBSIZE` on a read set, without examining each of its keys at every call.
//!
//! The size is a listed count plus the keys that the execution has added. Both count an expired key until
//! it is removed, as Redis does. The shards' count omits the keys that the read set lacks, because some
//! of those are expired and not yet removed.

use quorate_data::{Db, database};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct KeyCounts {
    /// The keys of each database that the read set held at the start.
    fetched: BTreeMap<u8, u64>,
    /// The keys that the shards reported as missing.
    missing: Vec<Vec<u8>>,
    totals: Totals,
    totals_before_script: Totals,
    /// The remote keys that were written since it was last seen whether they exist.
    unchecked: BTreeSet<Vec<u8>>,
    /// The remote keys of each database that were seen to be deleted.
    deleted: BTreeMap<u8, BTreeSet<Vec<u8>>>,
    /// The remote keys that the current script has written.
    written_by_script: BTreeSet<Vec<u8>>,
}

/// What an aborted script rolls back.
#[derive(Clone, Default)]
struct Totals {
    /// For each database that was counted or flushed, what the added keys add to; `None` until listed.
    bases: BTreeMap<u8, Option<i64>>,
    /// The keys of each database that were deleted without being fetched.
    dropped: BTreeMap<u8, i64>,
    flushed: BTreeSet<u8>,
}

impl KeyCounts {
    /// `keys` are those that were fetched into `db`.
    pub(crate) fn new<'a>(db: &Db, keys: impl Iterator<Item = &'a Vec<u8>>) -> Self {
        let databases = db.iter().map(|keyspace| db.map().database_of(keyspace.shard()));
        let missing = keys.filter(|key| !db.is_counted(key));
        Self {
            fetched: databases.map(|database| (database, db.keys(database))).collect(),
            missing: missing.cloned().collect(),
            ..Self::default()
        }
    }

    pub(crate) fn missing(&self, database: u8) -> impl Iterator<Item = &Vec<u8>> {
        self.missing.iter().filter(move |key| database::split(key).0 == database)
    }

    pub(crate) fn base(&self, database: u8) -> Option<Option<i64>> {
        self.totals.bases.get(&database).copied()
    }

    pub(crate) fn set_base(&mut self, database: u8, base: Option<i64>) {
        self.totals.bases.insert(database, base);
    }

    /// Records that a database is empty, with `added` more keys than at the start.
    pub(crate) fn on_flush(&mut self, database: u8, added: i64) {
        self.set_base(database, Some(-added));
        self.totals.flushed.insert(database);
    }

    /// Whether the read set has all keys of a database.
    pub(crate) fn is_flushed(&self, database: u8) -> bool {
        self.totals.flushed.contains(&database)
    }

    pub(crate) fn on_dropped(&mut self, key: &[u8]) {
        *self.totals.dropped.entry(database::split(key).0).or_default() += 1;
    }

    pub(crate) fn on_remote_write(&mut self, key: &[u8]) {
        self.unchecked.insert(key.to_vec());
        self.written_by_script.insert(key.to_vec());
    }

    /// Returns the remote keys that may have been deleted or created since the last call.
    pub(crate) fn take_unchecked(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.unchecked).into_iter().collect()
    }

    pub(crate) fn on_checked(&mut self, key: Vec<u8>, exists: bool) {
        let deleted = self.deleted.entry(database::split(&key).0).or_default();
        _ = if exists { deleted.remove(&key) } else { deleted.insert(key) };
    }

    /// Returns how many more keys a database has than at the start. No remote key may be unchecked.
    pub(crate) fn added(&self, db: &Db, database: u8) -> i64 {
        let deleted = self.deleted.get(&database).map_or(0, BTreeSet::len);
        let before = self.fetched.get(&database).copied().unwrap_or(0);
        let dropped = self.totals.dropped.get(&database).copied().unwrap_or(0);
        db.keys(database) as i64 - before as i64 - deleted as i64 - dropped
    }

    pub(crate) fn begin_script(&mut self) {
        self.totals_before_script.clone_from(&self.totals);
        self.written_by_script.clear();
    }

    pub(crate) fn roll_back_script(&mut self) {
        self.totals.clone_from(&self.totals_before_script);
        self.unchecked.append(&mut self.written_by_script);
    }
}
