//! Tells a shard's current generation from the leftovers of a crash.
//!
//! The pointer decides. If it is unreadable or names a missing generation, and the directory has only
//! one, that one is current. A missing pointer usually means that no persist completed or that the
//! shard was dropped, so the generation then counts only if the caller needs it. Any generation that
//! opens is a consistent state; the caller checks its checkpoint against the journal.

use super::{StoreError, files};
use std::path::Path;

/// Calls `open` with the current generation in `shard_dir`, if there is one.
pub(super) fn open_current<T>(
    shard_dir: &Path,
    is_needed: bool,
    open: impl FnOnce(u64) -> Result<T, StoreError>,
) -> Result<Option<T>, StoreError> {
    let numbers = generations(shard_dir)?;
    match (files::read_pointer(shard_dir), &numbers[..]) {
        (Ok(Some(number)), all) if all.contains(&number) => open(number).map(Some),
        (Ok(Some(_)) | Err(_), &[only]) => open(only).map(Some),
        (Ok(Some(number)), _) => {
            Err(StoreError::damaged(shard_dir, format!("its generation {number} is missing")))
        }
        (Ok(None), &[only]) if is_needed => match open(only) {
            // Its first persist may have been interrupted.
            Err(StoreError::Damaged { .. }) => Ok(None),
            opened => opened.map(Some),
        },
        (Ok(None), _) => Ok(None),
        (Err(error), _) => Err(error),
    }
}

/// Removes all of `shard_dir` but the `current` generation. Returns whether its pointer was rebuilt.
pub(super) fn remove(shard_dir: &Path, current: Option<u64>) -> Result<bool, StoreError> {
    let Some(current) = current else { return files::remove_dir(shard_dir).map(|()| false) };
    let is_wrong = files::read_pointer(shard_dir).ok() != Some(Some(current));
    if is_wrong {
        files::write_pointer(shard_dir, current)?;
    }
    for number in generations(shard_dir)?.into_iter().filter(|number| *number != current) {
        files::remove_dir(&shard_dir.join(number.to_string()))?;
    }
    Ok(is_wrong)
}

fn generations(shard_dir: &Path) -> Result<Vec<u64>, StoreError> {
    Ok(files::list(shard_dir)?.into_iter().filter_map(|(_, name)| name.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use crate::store::{Store, StoreOptions};
    use quorate_data::table::{Checkpoint, Flush, KeyRange, TableOp};
    use std::fs;

    #[test]
    fn a_table_opens_without_reading_its_pointer_or_its_primary_manifest() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), StoreOptions::default()).unwrap();
        let mark = Checkpoint { applied: 5, term: 1, keys: 0 };
        store.write(Flush { shard: 3, mark, clear: false, durable: true, ops: vec![] }).unwrap();
        store.persist(3).unwrap();
        drop(store);
        for path in ["3/pointer", "3/1/current"].map(|name| dir.path().join(name)) {
            // Reading a directory fails, as reading a bad sector does.
            fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).unwrap();
        }
        let (store, _) =
            Store::open_intact(dir.path(), StoreOptions::default(), &|_| true).unwrap();
        assert_eq!(store.table(3).mark(), mark);
    }

    #[test]
    fn a_table_is_written_again_after_its_directories_were_deleted() {
        for (deleted, clear) in
            ["3/1/tables", "3/1", "3", ""].into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("store");
            let store = Store::open(&path, StoreOptions::default()).unwrap();
            for applied in [1, 2] {
                let mark = Checkpoint { applied, term: 1, keys: 1 };
                let ops =
                    vec![TableOp::DeleteRange(KeyRange::all()), TableOp::Put(vec![1], vec![2])];
                store
                    .write(Flush {
                        shard: 3,
                        mark,
                        clear: clear && applied == 2,
                        durable: true,
                        ops,
                    })
                    .unwrap();
                store.persist(3).unwrap();
                if applied == 1 {
                    fs::remove_dir_all(path.join(deleted)).unwrap();
                }
            }
            while matches!(store.maintain(3), Ok(true)) {}
            drop(store);
            let (store, _) = Store::open_intact(&path, StoreOptions::default(), &|_| true).unwrap();
            assert_eq!(store.table(3).get(&[1]), Ok(Some(vec![2])), "{deleted}, {clear}");
        }
    }

    #[test]
    fn a_flush_into_a_deleted_directory_does_not_hide_the_lost_files() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), StoreOptions::default()).unwrap();
        for key in [1, 2] {
            let (mark, ops) = (Checkpoint::default(), vec![TableOp::Put(vec![key], vec![key])]);
            store.write(Flush { shard: 3, mark, clear: false, durable: true, ops }).unwrap();
            store.persist(3).unwrap();
            if key == 1 {
                fs::remove_dir_all(dir.path().join("3")).unwrap();
            }
        }
        let end = std::iter::repeat_with(|| store.maintain(3)).find(|it| !matches!(it, Ok(true)));
        drop(store);
        let (store, _) =
            Store::open_intact(dir.path(), StoreOptions::default(), &|_| true).unwrap();
        assert!(end.unwrap().is_err() || store.table(3).get(&[1]).is_ok());
    }

    #[test]
    fn a_lost_corrupt_or_stale_pointer_is_rebuilt_and_opening_deletes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (pointer, options) = (dir.path().join("3/pointer"), StoreOptions::default());
        let store = Store::open(dir.path(), options).unwrap();
        let pointers = [1, 2].map(|applied| {
            let mark = Checkpoint { applied, term: 1, keys: 0 };
            store.write(Flush { shard: 3, mark, clear: true, durable: true, ops: vec![] }).unwrap();
            store.persist(3).unwrap();
            while store.maintain(3).unwrap() {}
            fs::read(&pointer).unwrap()
        });
        drop(store);
        for wrong in [None, Some(&pointers[0][..]), Some(&pointers[1][..9])] {
            wrong.map_or_else(|| fs::remove_file(&pointer), |it| fs::write(&pointer, it)).unwrap();
            let (unneeded, _) = Store::open_intact(dir.path(), options, &|_| false).unwrap();
            assert_eq!(unneeded.shards().is_empty(), wrong.is_none());
            drop(unneeded);
            let (store, damaged) = Store::open_intact(dir.path(), options, &|_| true).unwrap();
            assert_eq!((store.table(3).mark().applied, damaged.len()), (2, 0));
            assert_eq!(store.remove_leftovers().unwrap(), [3]);
            assert_eq!(fs::read(&pointer).unwrap(), pointers[1]);
        }
    }
}
