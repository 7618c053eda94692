//! Moves a node's files to `previous-node/`, so that a new node can use the directory.
//!
//! They pass through `previous-node.new/`, and the next start completes an interrupted move. Byzantine spaces
//! do not depend on the cluster, and stay. So do files that Quorate did not write.

use super::{FORMER_ADDRESSES, PREVIOUS, REJECTED};
use crate::{damage, identity_files};
use quorate_storage::durable;
use quorate_storage::journal::ROOT_DIRECTORY;
use std::fs::{self, File};
use std::io;
use std::path::Path;

const UNFINISHED: &str = "previous-node.new";

const PARTS: [&str; 8] = [
    "journal",
    damage::UNFINISHED,
    "store",
    ROOT_DIRECTORY,
    "backup.history",
    "password.hash",
    FORMER_ADDRESSES,
    REJECTED,
];

/// Replaces the files that were moved earlier, if any.
pub(super) fn set_aside(dir: &Path) -> io::Result<()> {
    durable::create_dir_all(&dir.join(UNFINISHED))?;
    finish(dir)
}

pub(super) fn finish(dir: &Path) -> io::Result<()> {
    let (unfinished, previous) = (dir.join(UNFINISHED), dir.join(PREVIOUS));
    if !unfinished.exists() {
        return Ok(());
    }
    for name in PARTS.iter().chain(&identity_files::ALL).filter(|name| dir.join(name).exists()) {
        fs::rename(dir.join(name), unfinished.join(name))?;
    }
    if previous.exists() {
        fs::remove_dir_all(&previous)?;
    }
    File::open(&unfinished)?.sync_all()?;
    File::open(dir)?.sync_all()?;
    fs::rename(unfinished, previous)?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_move_is_completed_and_leaves_other_files() {
        let temporary = tempfile::TempDir::new().unwrap();
        let dir = temporary.path();
        for part in ["previous-node.new/journal", "store", "byzantine", "previous-node/older"] {
            fs::create_dir_all(dir.join(part)).unwrap();
        }
        finish(dir).unwrap();
        let parts = [
            "previous-node/journal",
            "previous-node/store",
            "byzantine",
            "store",
            "previous-node/older",
        ];
        assert_eq!(parts.map(|it| dir.join(it).exists()), [true, true, true, false, false]);
    }
}
