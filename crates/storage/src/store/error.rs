//! The store's errors, which are always the machine's fault and never a client's.

use std::path::{Path, PathBuf};

/// A failure of the store. The message names the place and what the operator can do.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file operation failed.
    #[error(
        "cannot {doing} {}: {source}; check the disk's space, permissions and health, \
         then restart the node", path.display()
    )]
    Io {
        /// What was attempted, as a verb.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The data on disk is corrupt.
    #[error(
        "the store in {} is damaged: {what}; this replica of the shard is lost: stop the node, \
         move the directory away and start again, so that the replica is fetched from its peers \
         or restored from a backup", path.display()
    )]
    Damaged {
        /// The tree's directory.
        path: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// The disk is full; nothing was changed.
    #[error(
        "not enough disk space to write or compact {}, which temporarily needs {needed_bytes} \
         bytes; free some space", path.display()
    )]
    Full {
        /// The tree's directory.
        path: PathBuf,
        /// The free space required.
        needed_bytes: u64,
    },
    /// An earlier write or sync failed, so the disk's contents are unknown.
    #[error(
        "the store in {} stopped writing after an earlier failure ({first}); restart the node",
        path.display()
    )]
    Stopped {
        /// The shard's directory.
        path: PathBuf,
        /// The failure that stopped it.
        first: String,
    },
}

/// The free space needed for a rename or a small file.
const SMALL_BYTES: u64 = 64 << 10;

impl StoreError {
    /// Wraps the error of an operation that may be retried if the disk was full.
    pub(super) fn io(doing: &'static str, path: &Path, source: std::io::Error) -> Self {
        if is_full(&source) {
            return Self::Full { path: path.to_owned(), needed_bytes: SMALL_BYTES };
        }
        Self::Io { doing, path: path.to_owned(), source }
    }

    /// Wraps the error of an operation that must never be retried, such as a sync.
    pub(super) fn fatal(doing: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self::Io { doing, path: path.to_owned(), source }
    }

    pub(super) fn damaged(path: &Path, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), what: what.into() }
    }

    /// Whether the error means a full disk or an exceeded quota.
    pub(super) fn is_disk_full(error: &lsm_tree::Error) -> bool {
        matches!(error, lsm_tree::Error::Io(error) if is_full(error))
    }

    /// Classifies an `lsm-tree` error. Missing, truncated and unreadable files count as corruption.
    pub(super) fn tree(doing: &'static str, path: &Path, error: lsm_tree::Error) -> Self {
        use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        match error {
            lsm_tree::Error::Io(e)
                if !matches!(e.kind(), InvalidData | NotFound | UnexpectedEof)
                    && (doing != READ || !is_unreadable(&e)) =>
            {
                Self::io(doing, path, e)
            }
            other => Self::damaged(path, format!("cannot {doing} it: {other:?}")),
        }
    }
}

/// The read-only operation, for which `EIO` means that the stored data is bad.
pub(super) const READ: &str = "read";

fn is_full(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

fn is_unreadable(error: &std::io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_error_counts_as_corruption() {
        let is_damaged = |doing, errno: rustix::io::Errno| {
            let error = std::io::Error::from_raw_os_error(errno.raw_os_error());
            let error = StoreError::tree(doing, Path::new("x"), lsm_tree::Error::Io(error));
            matches!(error, StoreError::Damaged { .. })
        };
        assert!(is_damaged(READ, rustix::io::Errno::IO));
        assert!(!is_damaged("write", rustix::io::Errno::IO));
        assert!(!is_damaged(READ, rustix::io::Errno::MFILE));
    }
}
