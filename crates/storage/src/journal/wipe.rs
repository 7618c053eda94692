//! Removes every file that holds a frame from before some moment. Trimming alone does not, because a
//! recycled segment keeps its old frames until they are overwritten.

use super::{Disk, Journal, JournalError, unless_full};
use quorate_base::ShardId;
use quorate_base::mutation::ResidencyBug;
use std::collections::BTreeSet;

impl<D: Disk> Journal<D> {
    /// Removes the spares and switches to a zeroed segment. [`Journal::trim`] then removes the older
    /// ones. Returns false if the disk is full. A wipe does not outlast the process.
    pub fn begin_wipe(&mut self) -> Result<bool, JournalError> {
        self.check()?;
        Ok(unless_full(self.switch_to_zeroed())?.is_some())
    }

    /// Whether all segments from before [`Journal::begin_wipe`] are gone.
    pub fn is_wiped(&self) -> bool {
        let trimmed = self.released.front().or(self.retention.segments.front());
        let oldest = trimmed.map(|it| it.number).or(self.ledger.oldest());
        oldest.is_none_or(|number| number >= self.wiped_below)
    }

    /// Returns the shards that must be flushed for the wipe to end.
    pub fn wipe_pins(&self) -> BTreeSet<ShardId> {
        self.ledger.pins_below(self.wiped_below)
    }

    pub(super) fn may_recycle(&self, number: u64) -> bool {
        number >= self.wiped_below || ResidencyBug::RecycleSegments.is_active()
    }

    fn switch_to_zeroed(&mut self) -> Result<(), JournalError> {
        self.overwrite_remains()?;
        if !ResidencyBug::RecycleSegments.is_active() {
            self.replace_spares()?;
        }
        self.switch_segment(0)?;
        self.wiped_below = self.current_number();
        Ok(())
    }

    fn replace_spares(&mut self) -> Result<(), JournalError> {
        // Create first: on a full disk the spares are the reserve for writes that free space.
        self.create(self.options.segment_bytes)?;
        let prepared_max = self.options.prepared_max;
        self.keep_prepared(1)?;
        self.options.prepared_max = prepared_max;
        if self.prepared.len() > 1 {
            return Err(JournalError::Full { needed_bytes: 0 });
        }
        Ok(())
    }
}
