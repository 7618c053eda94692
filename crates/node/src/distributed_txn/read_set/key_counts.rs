//! Answers `DBSIZE` on a read set, without examining each of its keys at every call.
//!
//! The size is a listed count plus the keys that the execution has added. Both count an expired key until
//! it is removed, as Redis does. The shards' count omits the keys that the read set lacks, because some
//! of those are expired and not yet removed.

use quorate_data::{Db, database};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct KeyCounts {
    /// The keys of each database that the read set held at the start.
    fetched: BTreeMap<u8, u64>,
    /// The keys that the shards reported as missing.
    missing: Vec<Vec<u8>>,
    /// For each database that was counted or flushed, what the added keys add to; `None` until listed.
    bases: BTreeMap<u8, Option<i64>>,
    bases_before_script: BTreeMap<u8, Option<i64>>,
    /// Whether a remote key existed after that many of its commands.
    checked: BTreeMap<Vec<u8>, (usize, bool)>,
}

impl KeyCounts {
    /// `keys` are those that were fetched into `db`.
    pub(super) fn new<'a>(db: &Db, keys: impl Iterator<Item = &'a Vec<u8>>) -> Self {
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
        self.bases.get(&database).copied()
    }

    pub(crate) fn set_base(&mut self, database: u8, base: Option<i64>) {
        self.bases.insert(database, base);
    }

    /// Whether it is known if a remote key exists after this many of its commands.
    pub(crate) fn is_checked(&self, key: &[u8], commands: usize) -> bool {
        self.checked.get(key).map_or(0, |(checked, _)| *checked) == commands
    }

    pub(crate) fn on_checked(&mut self, key: Vec<u8>, commands: usize, exists: bool) {
        self.checked.insert(key, (commands, exists));
    }

    /// Returns how many more keys a database has than at the start. No remote key may be unchecked.
    pub(crate) fn added(&self, db: &Db, database: u8) -> i64 {
        let deleted = self
            .checked
            .iter()
            .filter(|(key, (_, exists))| !exists && database::split(key).0 == database);
        let before = self.fetched.get(&database).copied().unwrap_or(0);
        db.keys(database) as i64 - before as i64 - deleted.count() as i64
    }

    pub(super) fn begin_script(&mut self) {
        self.bases_before_script.clone_from(&self.bases);
    }

    pub(super) fn roll_back_script(&mut self) {
        self.bases.clone_from(&self.bases_before_script);
        self.checked.clear();
    }
}
