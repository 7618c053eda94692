//! Makes a part of a file unreadable for a process, through a preloaded library. Needs Linux and `cc`.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub(crate) struct BadSectors(TempDir);

impl BadSectors {
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        super::preload::compile("bad_sectors", directory.path());
        Self(directory)
    }

    /// Returns the environment of a process that is to see the errors.
    pub(crate) fn env(&self) -> Vec<(&'static str, PathBuf)> {
        vec![("LD_PRELOAD", self.0.path().join("bad_sectors.so")), ("BAD_SECTORS", self.list())]
    }

    /// Makes these bytes of a file the only unreadable ones, also if the file is renamed.
    pub(crate) fn set(&self, path: &Path, bytes: Range<u64>) {
        let inode = fs::metadata(path).expect("the file exists").ino();
        fs::write(self.list(), format!("{inode} {} {}", bytes.start, bytes.end))
            .expect("a file of ours");
    }

    /// Makes this the only damaged file, which cannot even be opened.
    pub(crate) fn set_inode(&self, path: &Path) {
        let inode = fs::metadata(path).expect("the file exists").ino();
        fs::write(self.list(), format!("{inode} -2 {}", i64::MAX)).expect("a file of ours");
    }

    /// Counts the reads that have failed since [`Self::set`].
    pub(crate) fn failures(&self) -> usize {
        let list = fs::read_to_string(self.list()).expect("some bytes are unreadable");
        list.len() - list.trim_end().len()
    }

    pub(crate) fn heal(&self) {
        fs::remove_file(self.list()).expect("some bytes are unreadable");
    }

    fn list(&self) -> PathBuf {
        self.0.path().join("list")
    }
}
