//! Checks that a byzantine space's directory has all its files, for `quorate check`.

use super::directory::{CHARTER, LocalMember, STORE};
use super::{accepted, charter_file};
use quorate_base::Index;
use quorate_byzantine::{SecretKey, last_entry_of, stored_charter};
use quorate_drivers::byzantine::{BLOCKS, can_vote_with, take_key};
use quorate_drivers::salvage::Continuation;
use quorate_storage::journal::{Contents, Shortfall};
use quorate_storage::store::Store;
use std::path::{Path, PathBuf};

/// Returns the faults of a space, except those inside its table, which has block `checkpoint`.
pub(crate) fn faults(directory: &Path, mut journal: Contents, checkpoint: Index) -> Vec<String> {
    let mut faults = Vec::from_iter(journal.damage().map(ToString::to_string));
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
    let key = take_key(&mut journal).map(|seed| SecretKey::new(&seed).public());
    match LocalMember::read(directory).map(|it| charter_file::parse_key(&it.key).ok()) {
        Err(error) => note(format!("the member file is unreadable: {error}")),
        Ok(stored) if key.is_some() && stored != key => note(
            "member.json has a wrong key; delete it, and `quorate space key` rewrites it".into(),
        ),
        Ok(_) => {}
    }
    if shards.contains(&BLOCKS) || accepted::exists(directory) {
        match accepted::read(directory).map(|it| it.faulty) {
            Ok(None) => {}
            Ok(Some(path)) => {
                note(format!("{} is damaged or outdated; a start rewrites it", path.display()));
            }
            Err(why) => note(why.to_string()),
        }
    }
    faults
}

/// Which file is wrong if a space's charter and its table name different spaces.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("{} is the table of another space", .0.display())]
    Table(PathBuf),
    #[error("{} does not match the space's table; copy it from another member", .0.display())]
    Charter(PathBuf),
}

/// Fails if the charter in `directory` and the table in `store` name different spaces.
pub(crate) fn check_owner(directory: &Path, store: &Store) -> Result<(), Mismatch> {
    let accepted = accepted::read(directory).ok().map(|it| it.charter);
    let stored = stored_charter(&*store.table(0));
    let Some((stored, _)) = stored.zip(accepted).filter(|(a, b)| a.space != b.space) else {
        return Ok(());
    };
    // A charter from an older release has no checksum, so the member's key decides: each space has its own.
    let key =
        LocalMember::read(directory).ok().and_then(|it| charter_file::parse_key(&it.key).ok());
    Err(match key {
        Some(key) if stored.member_with(&key).is_none() => Mismatch::Table(directory.join(STORE)),
        _ => Mismatch::Charter(directory.join(CHARTER)),
    })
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
        let key = LocalMember::create(&space, 1).unwrap().key;
        assert_eq!(LocalMember::create(&space, 1).unwrap().key, key);
        assert_eq!(count(), 0, "a member needs no charter before it accepts one");
        std::fs::create_dir(space.join(STORE)).unwrap();
        assert_eq!(count(), 1);
        LocalMember::write(&space, SecretKey::new(&[1; 32]).public(), 1).unwrap();
        assert_eq!(count(), 2);
        std::fs::remove_file(space.join("member.json")).unwrap();
        assert_eq!(count(), 2);
        std::fs::remove_dir_all(space.join(JOURNAL)).unwrap();
        assert_eq!(count(), 3);
    }
}
