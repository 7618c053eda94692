//! The journal's errors. Each message says what to do next.

use super::bad_blocks::is_device_error;
use quorate_base::{Index, ShardId};
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Why a call of the journal failed. Cheap to clone, because the first failure is
/// repeated by every later call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JournalError {
    /// A file operation failed. The journal is poisoned.
    #[error(
        "{op} {}: {source}. Stop the node, check the disk and restart: every acknowledged write \
         is recovered or reported as lost. If a read keeps failing, run `quorate check`", path.display()
    )]
    Io {
        /// The failed operation.
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// The prepared segments and the disk are full. Nothing was written; the journal stays usable.
    #[error(
        "not enough disk space to append {needed_bytes} bytes to the journal. Free some space, or \
         flush the shards that pin the oldest segment, and try again"
    )]
    Full {
        /// The space that the call needed.
        needed_bytes: u64,
    },
    /// Synced data is corrupt or missing.
    #[error("{0}. Nothing was changed")]
    Rot(Box<Rot>),
    /// A newer release wrote the journal.
    #[error(
        "{} has format {found}, this release knows up to {known}. Start the release that \
         wrote it, or a newer one", path.display()
    )]
    Version {
        /// The segment.
        path: PathBuf,
        /// The segment's format version.
        found: u16,
        /// The newest format this release reads.
        known: u16,
    },
}

/// The location of corrupt synced data, and its contents as far as they are known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rot {
    /// The segment.
    pub path: PathBuf,
    /// The byte offset of the corruption in the segment.
    pub offset: u64,
    /// The sequence number of the first frame that is missing.
    pub sequence: u64,
    /// What was found there.
    pub what: &'static str,
    /// The affected entries by shard; at most [`Rot::LOST_MAX`]. Further states and entries may be
    /// affected but unidentifiable.
    pub lost: Vec<Lost>,
}

impl JournalError {
    /// Whether the device has failed an operation, which may succeed later.
    pub fn is_device_error(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_device_error(source))
    }
}

impl Rot {
    /// The most shards that [`Rot::lost`] names.
    pub const LOST_MAX: usize = 32;
}

/// One shard's entries in a corrupt region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The shard.
    pub shard: ShardId,
    /// The first index; 0 if only the shard's state is affected.
    pub first: Index,
    /// The last index.
    pub last: Index,
}

impl fmt::Display for Rot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "synced data of the journal is damaged: {} at byte {}, sequence {}: {}",
            self.path.display(),
            self.offset,
            self.sequence,
            self.what
        )?;
        for (i, lost) in self.lost.iter().enumerate() {
            let comma = if i == 0 { "; affected: " } else { ", " };
            match (lost.first, lost.last) {
                (0, _) => write!(f, "{comma}shard {} state", lost.shard)?,
                (a, b) if a == b => write!(f, "{comma}shard {} index {a}", lost.shard)?,
                (a, b) => write!(f, "{comma}shard {} indexes {a} to {b}", lost.shard)?,
            }
        }
        Ok(())
    }
}
