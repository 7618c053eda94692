//! A disk that fills.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A small file system in memory, unmounted when dropped.
pub(crate) struct SmallDisk(TempDir);

impl SmallDisk {
    pub(crate) fn mount(megabytes: u32) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"])
            .arg(dir.path())
            .output()
            .expect("this test needs mount");
        assert!(mounted.status.success(), "this test needs root, to mount a tmpfs: {mounted:?}");
        Self(dir)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Fills the disk until `left` bytes are free.
    pub(crate) fn fill(&self, left: u64) -> PathBuf {
        const PIECE: usize = 1 << 20;
        let path = self.path().join("ballast");
        let file = File::options().create(true).append(true).open(&path);
        let mut file = file.expect("a file on a disk of ours");
        let piece = vec![1; PIECE];
        while free_bytes(self.path()) > left && file.write_all(&piece).is_ok() {}
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

fn free_bytes(path: &Path) -> u64 {
    let stat = rustix::fs::statvfs(path).expect("it is mounted");
    stat.f_bavail * stat.f_frsize
}
