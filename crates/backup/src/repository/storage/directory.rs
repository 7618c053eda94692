//! Stores objects as files. Each is written to a temporary dot file, synced, and renamed.

use super::{Result, StorageError};
use crate::repository::sealed::random;
use quorate_base::hex::hex;
use std::fmt::{Display, Formatter};
use std::fs::{DirBuilder, File, FileType};
use std::io::{Error, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

pub(in super::super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    pub(super) fn folders(&self) -> Result<Vec<String>> {
        let names = read(&self.0, |kind| kind.is_dir())?;
        Ok(names.into_iter().map(|(name, _)| name).collect())
    }

    pub(super) fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        read(&self.0.join(folder), |kind| kind.is_file())
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let path = self.0.join(path);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&path, "read")(error)),
        }
    }

    pub(super) fn put(&self, path: &str, bytes: &[u8]) -> Result<()> {
        let path = self.0.join(path);
        let (folder, name) = (parent(&path), path.file_name().unwrap_or_default());
        let unfinished = folder.join(format!(".{}", name.display()));
        let written = write(&unfinished, bytes).and_then(|()| {
            std::fs::rename(&unfinished, &path)?;
            File::open(folder)?.sync_all()
        });
        written.map_err(|error| {
            // The temporary file may be what filled the disk.
            let _ = std::fs::remove_file(&unfinished);
            failed(&path, "written")(error)
        })
    }

    pub(super) fn put_first(&self, path: &str, bytes: &[u8]) -> Result<()> {
        // Do not create ancestors: a missing one may be an unmounted disk.
        create(&self.0)?;
        create(parent(&self.0.join(path)))?;
        self.put(path, bytes)
    }

    pub(super) fn put_if_absent(&self, name: &str, bytes: &[u8]) -> Result<()> {
        create(&self.0)?;
        let path = self.0.join(name);
        let unfinished = self.0.join(format!(".{name}-{}", hex(&random::<8>())));
        let written = write(&unfinished, bytes).and_then(|()| {
            // Unlike a rename, a link never replaces a file. Some file systems have no links.
            if std::fs::hard_link(&unfinished, &path).is_err() && !path.exists() {
                std::fs::rename(&unfinished, &path)?;
            }
            File::open(&self.0)?.sync_all()
        });
        let _ = std::fs::remove_file(&unfinished);
        written.map_err(failed(&path, "written"))
    }

    pub(super) fn delete(&self, paths: &[String]) -> Result<()> {
        for path in paths {
            let path = self.0.join(path);
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(failed(&path, "deleted")(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn tidy(&self, folder: &str) {
        let folder = self.0.join(folder);
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                let _ = std::fs::remove_file(entry.path());
            }
        }
        // It fails if anything is left.
        let _ = std::fs::remove_dir(&folder);
    }
}

impl Display for Directory {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        self.0.display().fmt(f)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn write(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    // Backups contain data that is otherwise protected by passwords.
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn create(path: &Path) -> Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created
            .and_then(|()| File::open(parent(path))?.sync_all())
            .map_err(failed(path, "created")),
    }
}

/// Lists names and sizes of the entries of one file type, except temporary files.
fn read(path: &Path, is_wanted: impl Fn(FileType) -> bool) -> Result<Vec<(String, u64)>> {
    let read = || {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            // Foreign files may have names that are not UTF-8.
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name.starts_with('.') || !is_wanted(entry.file_type()?) {
                continue;
            }
            match entry.metadata() {
                Ok(about) => found.push((name, about.len())),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    };
    read().map_err(failed(path, "listed"))
}

fn failed(path: &Path, doing: &'static str) -> impl FnOnce(Error) -> StorageError {
    let path = path.display().to_string();
    move |source| StorageError::File { path, doing, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_there_as_a_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::new(dir.path().join("backups"));
        assert_eq!(directory.get("head").unwrap(), None);
        directory.put_if_absent("head", b"1").unwrap();
        directory.put_if_absent("head", b"2").unwrap();
        assert_eq!(directory.get("head").unwrap().unwrap(), b"1");
        directory.put_first("a/x", b"22").unwrap();
        directory.put("a/x", b"333").unwrap();
        std::fs::write(dir.path().join("backups/a/.y"), b"half").unwrap();
        assert_eq!(directory.folders().unwrap(), ["a"]);
        assert_eq!(directory.list("a").unwrap(), [("x".to_owned(), 3)]);
        directory.tidy("a");
        assert_eq!(std::fs::read_dir(dir.path().join("backups/a")).unwrap().count(), 1);
        assert_eq!(directory.get("a/x").unwrap().unwrap(), b"333");
    }

    #[test]
    fn errors_name_the_file_and_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let said = |result: Result<()>| result.unwrap_err().to_string();
        let unmounted = Directory::new(dir.path().join("mnt/backups"));
        let error = said(unmounted.put_first("head", b"1"));
        assert!(error.contains("mnt/backups cannot be created: No such file"), "{error}");
        std::fs::write(dir.path().join("file"), b"").unwrap();
        let error = said(Directory::new(dir.path().join("file")).put_first("head", b"1"));
        assert!(error.contains("file/head cannot be written: Not a directory"), "{error}");
        // Writing there fails as if the disk were full.
        std::fs::create_dir(dir.path().join("full")).unwrap();
        std::os::unix::fs::symlink("/dev/full", dir.path().join("full/.log")).unwrap();
        let full = Directory::new(dir.path().join("full"));
        let error = said(full.put("log", b"1"));
        assert!(error.contains("full/log cannot be written: No space left"), "{error}");
        assert!(!dir.path().join("full/log").exists());
    }
}
