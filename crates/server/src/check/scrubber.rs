//! Reads the tables for a check, which must not take passing read errors for lost data.

use crate::read_errors::{PATIENCE, PAUSE};
use quorate_base::ShardId;
use quorate_storage::journal::is_device_error;
use quorate_storage::store::{Store, StoreError, StoreOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

/// The tables that could not be opened.
type Unopened = BTreeMap<ShardId, StoreError>;

#[derive(Default)]
pub(super) struct Scrubber {
    /// Until when failed reads are repeated. All tables share it.
    deadline: Option<Instant>,
    is_unsteady: bool,
}

impl Scrubber {
    /// Whether two attempts have disagreed after the wait.
    pub(super) fn is_unsteady(&self) -> bool {
        self.is_unsteady
    }

    pub(super) fn open(
        &mut self,
        path: &Path,
        options: StoreOptions,
        is_needed: &dyn Fn(ShardId) -> bool,
    ) -> Result<(Store, Unopened), StoreError> {
        self.repeat(|| {
            let opened = Store::open_read_only(path, options, is_needed);
            let errors =
                opened.as_ref().map_or_else(|error| vec![error], |it| it.1.values().collect());
            let failed =
                errors.into_iter().filter(|it| it.is_device_error()).map(StoreError::to_string);
            (failed.collect(), opened)
        })
    }

    /// Returns the faults in a shard's files, and adds their size to `bytes`.
    pub(super) fn faults(
        &mut self,
        store: &Store,
        shard: ShardId,
        unopened: &Unopened,
        bytes: &mut u64,
    ) -> BTreeSet<String> {
        let (faults, size) = self.repeat(|| {
            let mut faults = BTreeSet::from_iter(unopened.get(&shard).map(StoreError::to_string));
            let (mut failed, mut size) = (BTreeSet::new(), 0);
            let mut pace = |read| {
                size += read;
                true
            };
            store.scrub(shard, &mut pace, &mut |error| {
                failed.extend(error.is_device_error().then(|| error.to_string()));
                faults.insert(error.to_string());
            });
            if store.has_wrong_pointer(shard) {
                faults.insert("its pointer file is damaged; the next start rewrites it".into());
            }
            (failed, (faults, size))
        });
        *bytes += size;
        faults
    }

    /// Describes the files below `dir` that cannot be opened. A start fails even at some that have a copy.
    pub(super) fn unopenable(&mut self, dir: &Path) -> BTreeSet<String> {
        self.repeat(|| {
            let mut errors = Vec::new();
            open_all(dir, &mut errors);
            let describe = |(path, error): &(PathBuf, io::Error)| {
                format!("cannot open {}: {error}", path.display())
            };
            let passing = errors.iter().filter(|it| is_device_error(&it.1));
            (passing.map(describe).collect(), errors.iter().map(describe).collect())
        })
    }

    /// Repeats `attempt`, which also returns its failed reads, until none fails or the deadline has passed.
    fn repeat<T>(&mut self, mut attempt: impl FnMut() -> (BTreeSet<String>, T)) -> T {
        let mut before = None;
        loop {
            let (failed, result) = attempt();
            if failed.is_empty() {
                return result;
            }
            if Instant::now() < *self.deadline.get_or_insert_with(|| Instant::now() + PATIENCE) {
                std::thread::sleep(PAUSE);
            } else if let Some(before) = &before {
                self.is_unsteady |= *before != failed;
                return result;
            }
            before = Some(failed);
        }
    }
}

fn open_all(dir: &Path, errors: &mut Vec<(PathBuf, io::Error)>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match fs::File::open(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => errors.push((entry.path(), error)),
            Ok(_) if entry.file_type().is_ok_and(|it| it.is_dir()) => {
                open_all(&entry.path(), errors);
            }
            Ok(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_that_fail_differently_after_the_wait_are_unsteady() {
        for (failures, is_unsteady) in [(["a", "a"], false), (["a", "b"], true)] {
            let mut scrubber = Scrubber { deadline: Some(Instant::now()), is_unsteady: false };
            let mut failures = failures.into_iter().map(String::from);
            scrubber.repeat(|| (BTreeSet::from_iter(failures.next()), ()));
            assert_eq!(scrubber.is_unsteady(), is_unsteady);
        }
    }
}
