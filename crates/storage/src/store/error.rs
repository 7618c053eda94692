//! The store's errors, which are always the machine's fault and never a client's.

use super::holes::overlap;
use crate::journal::bad_blocks::is_device_error;
use quorate_data::table::{KeyRange, TableError};
use std::io::ErrorKind;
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
    /// A shard cannot be opened, because a file that describes it is corrupt.
    #[error("the store in {} is damaged: {what}", path.display())]
    Damaged {
        /// The tree's directory.
        path: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// A read failed. Nothing was changed, and the operation may be retried.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    /// A flush cannot read a collection that it copies.
    #[error(
        "cannot copy a large collection: {0}; the journal keeps the change, so restart the node"
    )]
    Uncopied(#[from] TableError),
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

/// A failed read of a table file. The message names the file, so it is for the log; clients get the
/// [`TableError`].
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot read {}: {cause}", path.display())]
pub struct ReadError {
    path: PathBuf,
    cause: Cause,
    /// May include keys of the store's own.
    range: Box<KeyRange>,
}

/// Why a read failed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("a checksum does not match")]
    Checksum,
    #[error("a record is malformed or incomplete")]
    Malformed,
    #[error("its manifest is damaged")]
    Manifest,
    #[error("the file is truncated")]
    Truncated,
    #[error("the file is missing")]
    Missing,
    #[error("{}", std::io::Error::from_raw_os_error(*.0))]
    System(i32),
}

/// The free space needed for a rename or a small file.
const SMALL_BYTES: u64 = 64 << 10;

impl StoreError {
    /// Whether the device has failed an operation, which may succeed later.
    pub fn is_device_error(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_device_error(source))
    }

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

    /// Wraps a failed read of `file`, without which the tree in `dir` cannot be opened.
    pub(super) fn at_open(dir: &Path, file: &Path, cause: Cause) -> Self {
        match cause {
            Cause::System(code) => Self::io("read", file, std::io::Error::from_raw_os_error(code)),
            cause => Self::damaged(dir, format!("cannot read {}: {cause}", file.display())),
        }
    }
}

impl ReadError {
    /// A failed read of a file that holds no keys yet.
    pub fn of_new_file(path: PathBuf, error: std::io::Error) -> Self {
        Self::without_keys(path, error.into())
    }

    pub(super) fn new(path: PathBuf, cause: Cause, range: KeyRange) -> Self {
        Self { path, cause, range: Box::new(range) }
    }

    pub(super) fn without_keys(path: PathBuf, cause: Cause) -> Self {
        Self::new(path, cause, KeyRange { from: Vec::new(), to: Vec::new() })
    }

    /// Returns the table keys that cannot be read; `None` if the error costs none.
    pub fn keys(&self) -> Option<KeyRange> {
        overlap(&self.range, &KeyRange::all())
    }

    /// Whether the device has failed the read, which may succeed later.
    pub fn is_device_error(&self) -> bool {
        matches!(self.cause, Cause::System(code) if is_device_error(&std::io::Error::from_raw_os_error(code)))
    }

    /// Returns the file, or the tree's directory if no single file is at fault.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the error for the table's users; `None` if it costs no keys.
    pub fn for_table(&self) -> Option<TableError> {
        let text = format!("stored data is damaged or unreadable ({})", self.cause);
        self.keys().map(|keys| match self.cause {
            Cause::System(_) => TableError::in_range(text, keys),
            _ => TableError::corruption(text, keys),
        })
    }

    pub(super) fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Returns the same failure, as one of `range`.
    pub(super) fn at(&self, range: KeyRange) -> Self {
        Self::new(self.path.clone(), self.cause, range)
    }

    pub(super) fn at_open(&self, dir: &Path) -> StoreError {
        StoreError::at_open(dir, &self.path, self.cause)
    }
}

impl From<std::io::Error> for Cause {
    fn from(error: std::io::Error) -> Self {
        match (error.kind(), error.raw_os_error()) {
            (ErrorKind::NotFound, _) => Self::Missing,
            (ErrorKind::UnexpectedEof, _) => Self::Truncated,
            (_, Some(code)) => Self::System(code),
            (_, None) => Self::Malformed,
        }
    }
}

impl From<lsm_tree::Error> for Cause {
    fn from(error: lsm_tree::Error) -> Self {
        if let lsm_tree::Error::Io(error) = error { error.into() } else { Self::Checksum }
    }
}

fn is_full(error: &std::io::Error) -> bool {
    // `lsm-tree` opens its files itself, so its whole operation is retried.
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        || crate::descriptors::is_shortage(error)
}
