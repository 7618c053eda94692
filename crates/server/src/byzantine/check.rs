//! Checks that a byzantine space's directory has all its files, for `quorate check`.

use super::charter_file;
use super::directory::{CHARTER, LocalMember, STORE};
use quorate_base::Index;
use quorate_byzantine::last_entry_of;
use quorate_drivers::byzantine::BLOCKS;
use quorate_storage::journal::{Contents, Shortfall};
use std::path::Path;

/// Returns the faults of a space, except those inside its table, which has block `checkpoint`.
pub(crate) fn faults(directory: &Path, mut journal: Contents, checkpoint: Index) -> Vec<String> {
    let mut faults = Vec::from_iter(journal.damage().map(ToString::to_string));
    let mut note = |what: String| faults.push(format!("{}: {what}", directory.display()));
    let shards = journal.shards();
    if shards.is_empty() {
        note("the journal is lost, and the member's key with it".into());
    }
    if matches!(journal.take(BLOCKS, last_entry_of(checkpoint)).1, Some(Shortfall::Table(_))) {
        note("the table is missing, unreadable or older than the journal".into());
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
