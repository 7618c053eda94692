//! Carries the unsent writes of an eventual table that does not open over to its successor.
//!
//! The successor is durable in `store/rescued/` before the table is set aside, so a crash leaves one of
//! the two.

use super::{failed, rename};
use crate::error::ServeError;
use quorate_base::ShardId;
use quorate_data::table::{Checkpoint, Flush, Pair, TableOp};
use quorate_storage::store::{Store, StoreOptions};
use std::fs::{self, File};
use std::path::Path;

const SUCCESSORS: &str = "rescued";

/// Writes a successor for each shard of `store` that has a backlog.
pub(crate) fn prepare(
    store: &Path,
    options: StoreOptions,
    backlogs: impl Iterator<Item = (ShardId, Vec<Pair>)>,
) -> Result<(), ServeError> {
    for (shard, pairs) in backlogs.filter(|(_, pairs)| !pairs.is_empty()) {
        let successors = Store::open(store.join(SUCCESSORS), options)?;
        let ops = pairs.into_iter().map(|(key, batch)| TableOp::Put(key, batch)).collect();
        let mark = Checkpoint::default();
        successors.write(Flush { shard, mark, clear: false, durable: true, ops })?;
        successors.persist(shard)?;
    }
    Ok(())
}

/// Installs the successors of the tables that were set aside, and discards the others. Returns whether
/// there were any.
pub(crate) fn finish(store: &Path) -> Result<bool, ServeError> {
    let successors = store.join(SUCCESSORS);
    if !successors.exists() {
        return Ok(false);
    }
    let unreadable = |error| failed("read", &successors, error);
    for entry in fs::read_dir(&successors).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let table = store.join(entry.file_name());
        if !table.exists() {
            rename(&entry.path(), &table)?;
        }
    }
    fs::remove_dir_all(&successors)
        .and_then(|()| File::open(store)?.sync_all())
        .map_err(|error| failed("remove", &successors, error))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_leaves_the_table_or_its_successor() {
        let dir = tempfile::tempdir().unwrap();
        let (store, options) = (dir.path(), StoreOptions::default());
        let backlogs = |text: &str| [1, 2].map(|shard| (shard, vec![(vec![0x84], text.into())]));
        prepare(store, options, backlogs("table").into_iter()).unwrap();
        assert!(finish(store).unwrap());

        prepare(store, options, backlogs("successor").into_iter()).unwrap();
        crate::damage::set_aside(&store.join("1")).unwrap();
        // The next start:
        assert!(finish(store).unwrap() && !finish(store).unwrap());
        let store = Store::open(store, options).unwrap();
        let found = [1, 2].map(|shard| store.table(shard).get(&[0x84]).unwrap().unwrap());
        assert_eq!(found, [&b"successor"[..], b"table"]);
    }
}
