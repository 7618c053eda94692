//! The journal's part in catching up followers: it decides how much disk space retained segments may
//! take, and locates entries. The runtime reads them elsewhere, so that no append waits.

use super::{JournalDriver, Notice, SPARE_BYTES};
use quorate_node::CatchUpRequest;
use quorate_storage::journal::{Disk, Journal, JournalError};

impl<W> JournalDriver<W> {
    pub(super) fn has_catch_up_work(&self) -> bool {
        !self.catch_ups.is_empty() || self.may_free_retained
    }

    /// Handles the workers' requests, and frees a segment that is no longer needed.
    pub(super) fn serve_catch_ups<D: Disk>(
        &mut self,
        journal: &mut Journal<D>,
        notices: &mut Vec<Notice<W>>,
    ) -> Result<(), JournalError> {
        for request in self.catch_ups.drain(..) {
            match request {
                CatchUpRequest::Retain { shard, after } => {
                    journal.retain(shard, after);
                    self.may_free_retained = true;
                }
                CatchUpRequest::Hold { since, now } => {
                    journal.hold(since..now);
                    self.may_free_retained = true;
                }
                CatchUpRequest::Read(read) => {
                    notices.push(Notice::Located(read, journal.locate(read.shard, read.after)));
                }
            }
        }
        self.may_free_retained = self.may_free_retained && journal.free_unneeded()?;
        self.needs_space_check |= self.may_free_retained;
        Ok(())
    }

    /// Lets retained segments fill the journal up to its bound, and up to half of the disk space
    /// beyond [`SPARE_BYTES`]. Returns the free bytes on disk afterwards.
    pub(super) fn limit_retained<D: Disk>(
        &mut self,
        journal: &mut Journal<D>,
    ) -> Result<u64, JournalError> {
        let free_bytes = journal.room()?.disk_free_bytes;
        let available = free_bytes.saturating_add(journal.retained_bytes() + journal.bytes());
        let by_disk = if self.store_waits { 0 } else { available.saturating_sub(SPARE_BYTES) / 2 };
        let freed_bytes = journal.limit_retained(by_disk.min(self.bounds.behind_bytes_max))?;
        self.may_free_retained = journal.free_unneeded()?;
        Ok(if freed_bytes == 0 { free_bytes } else { journal.room()?.disk_free_bytes })
    }
}
