//! Checks that a byzantine space's directory has all its files, for `quorate check`.

use super::charter_file;
use super::directory::{CHARTER, LocalMember, STORE};
use crate::inspect::Finding;
use quorate_base::Index;
use quorate_byzantine::{is_of_another_space, last_entry_of};
use quorate_drivers::byzantine::{BLOCKS, can_vote_with};
use quorate_drivers::salvage::Continuation;
use quorate_storage::journal::{Contents, Shortfall};
use quorate_storage::store::Store;
use std::path::Path;

/// Returns the faults of a space, except those inside its table, which has block `checkpoint`.
pub(crate) fn faults(directory: &Path, mut journal: Contents, checkpoint: Index) -> Vec<String> {
    let mut faults = Vec::from_iter(journal.damage().map(ToString::to_string));
    let unreadable = journal.unreadable().iter().cloned().map(Finding::Unreadable);
    faults.extend(unreadable.map(|finding| finding.to_string()));
    let mut note = |what: String| faults.push(format!("{}: {what}", directory.display()));
    let shards = journal.shards();
    if shards.is_empty() {
        note("the journal is lost, and the member's key with it".into());
    }
    if journal.damage().is_some() && !can_vote_with(&journal) {
        note("the key or the latest votes are lost, so the member must be replaced".into());
    }
    let applied = last_entry_of(checkpoint);
    let (records, shortfall) = journal.take(BLOCKS, applied);
    if matches!(shortfall, Some(Shortfall::Table(_))) {
        note("the table is missing, unreadable or older than the journal".into());
    } else if let Some(entry) = Continuation::new(records.entries, applied).gap() {
        note(format!("neither the table nor the journal has block {}", entry / 2));
    }
    if let Err(error) = LocalMember::read(directory) {
        note(format!("the member file is unreadable: {error}"));
    }
    let is_accepted =
        shards.contains(&BLOCKS) || [CHARTER, STORE].iter().any(|it| directory.join(it).exists());
    if is_accepted && let Err(why) = charter_file::read(&directory.join(CHARTER)) {
        note(format!("{why}; copy it from another member"));
    }
    faults
}

/// Fails if `store` has the table of another space than the one in `directory`.
pub(crate) fn check_owner(directory: &Path, store: &Store) -> Result<(), String> {
    match charter_file::read(&directory.join(CHARTER)) {
        Ok(charter) if is_of_another_space(&*store.table(0), &charter) => {
            Err(format!("{} is the table of another space", directory.join(STORE).display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::directory::JOURNAL;
    use super::*;
    use quorate_storage::journal::{Expected, FileDisk};

    #[test]
    fn missing_files_are_faults() {
        let root = tempfile::tempdir().unwrap();
        let space = root.path().join("ledger");
        let count = || {
            let disk = &mut FileDisk::reading(&space.join(JOURNAL));
            faults(&space, Contents::read(disk, Expected::AnyRoot).unwrap(), 0).len()
        };
        LocalMember::create(&space, 1).unwrap();
        assert_eq!(count(), 0, "a member needs no charter before it accepts one");
        std::fs::create_dir(space.join(STORE)).unwrap();
        assert_eq!(count(), 1);
        std::fs::remove_file(space.join("member.json")).unwrap();
        assert_eq!(count(), 2);
        std::fs::remove_dir_all(space.join(JOURNAL)).unwrap();
        assert_eq!(count(), 3);
    }
}
