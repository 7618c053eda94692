//! Durable directory entries: a synced file or directory can still vanish in a crash unless its
//! parent directory was synced too.

use crate::descriptors;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Creates a directory and its missing ancestors durably.
pub fn create_dir_all(dir: &Path) -> io::Result<()> {
    create_all(dir, &mut sync_dir)
}

/// Makes a directory's entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    descriptors::open(dir)?.sync_all()
}

fn create_all(dir: &Path, sync: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let parent = match dir.parent() {
        None => return Ok(()),
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    // An existing directory is synced too: it may have been created just before a crash.
    if !dir.is_dir() {
        // Another thread may be creating it too.
        let create =
            || fs::create_dir(dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error) });
        match create() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                create_all(parent, sync)?;
                create()?;
            }
            done => done?,
        }
    }
    match sync(parent) {
        // An unreadable parent cannot be synced, so rely on the creator of `dir`.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_of_each_new_directory_is_synced() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let synced = |dir: &str| {
            let mut synced = Vec::new();
            let mut sync = |dir: &Path| {
                synced.push(dir.to_owned());
                Ok(())
            };
            create_all(&path(dir), &mut sync).unwrap();
            assert!(path(dir).is_dir());
            synced
        };
        assert_eq!(synced("a/b/c"), [root.path(), &path("a"), &path("a/b")]);
        assert_eq!(synced("a/b/c"), [path("a/b")], "an existing one is synced too");
        assert_eq!(synced("a/b/d/e"), [path("a/b"), path("a/b/d")]);
    }
}
