//! Reads directories of earlier formats. A new directory always has the current one.
//!
//! ```text
//! 1  as 2, and no long value is stored in chunks
//! 2  no `root/`, so `node.json` has no checksum and nothing says where the journal ends
//! 3  the current layout; format 4 only keeps out the releases before 0.4
//! ```
//!
//! [`Identity::establish`] converts them. From format 2 on, a member waits with that until it has met
//! an upgraded majority. A full disk postpones it too. Until then the directory gets no root, because
//! the release that wrote it may return and would not update one.

mod key_layout;

use super::{FORMAT, Identity};
use crate::cluster_identity::ClusterMembership;
use crate::error::ServeError;
use quorate_storage::journal::Expected;
use quorate_storage::store::Store;
use std::ops::RangeInclusive;
use std::path::Path;

/// The formats that this release reads.
pub(super) const FORMATS: RangeInclusive<u32> = 1..=FORMAT;

const CHUNKS_FORMAT: u32 = 2;
const ROOT_FORMAT: u32 = 3;

impl Identity {
    /// Whether the directory has this release's format.
    pub(crate) fn is_converted(&self) -> bool {
        self.format == FORMAT
    }

    /// Whether the release that wrote the directory can read what a lone member adds, such as chunks.
    pub(crate) fn allows_undo(&self) -> bool {
        self.format >= CHUNKS_FORMAT
    }

    /// Whether the directory must have a root.
    pub(crate) fn has_root(&self) -> bool {
        self.format >= ROOT_FORMAT
    }

    /// Returns what must exist of the journal. `has_begun` counts only without a root.
    pub(crate) fn expected_journal(&self, has_begun: bool) -> Expected {
        match (self.has_root(), has_begun) {
            (true, _) => Expected::Root,
            (false, true) => Expected::Segments,
            (false, false) => Expected::Nothing,
        }
    }

    /// Fails if a `node.json` without a checksum does not lead to the keys in `store`. A cluster map
    /// has its own key layout, so this is for directories without one.
    pub(crate) fn verify_key_layout(&self, dir: &Path, store: &Store) -> Result<(), ServeError> {
        if self.has_root() { Ok(()) } else { key_layout::verify(dir, &self.map(), store) }
    }

    /// Takes the directory's id from the cluster map, if only that has a checksum.
    pub(super) fn correct_from(&mut self, belongs: &ClusterMembership) {
        let member = belongs.map.nodes.get(&belongs.node);
        if let Some(member) = member.filter(|it| it.directory != 0 && !self.has_root()) {
            self.node = member.directory;
        }
    }

    /// Returns this identity without the fields that the releases of its format reject.
    pub(super) fn in_own_format(&self) -> Self {
        let mut stored = self.clone();
        if !self.has_root() {
            stored.byzantine_spaces.clear();
        }
        stored
    }
}
