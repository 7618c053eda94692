//! Rewrites a shard's files, so that none keeps a pair that was deleted or replaced earlier.
//!
//! `maintain` and `persist` do the work. Each step waits only for what preceded it, so a rewrite ends
//! under any write load.

use super::{Generation, Shard, Writer};
use crate::store::{StoreError, files};
use lsm_tree::SeqNo;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

pub(super) struct Rewrite {
    /// Generations from this number on have no old pairs.
    clean_from: u64,
    step: Step,
}

enum Step {
    /// Range tombstones below this number become point tombstones; compaction knows only those.
    Expanding(SeqNo),
    Persisting,
    Persisted,
    /// A full compaction replaces these files, and their last reader deletes them.
    Replacing(BTreeSet<u64>),
}

impl Shard {
    pub(in crate::store) fn begin_rewrite(&self) {
        let mut writer = self.writer();
        let step = Step::Expanding(writer.live.as_ref().map_or(0, |live| live.next_seqno()));
        writer.rewrite = Some(Rewrite { clean_from: writer.next_generation, step });
    }

    /// Returns whether the rewrite, if any, is complete.
    pub(in crate::store) fn advance_rewrite(&self) -> Result<bool, StoreError> {
        let mut guard = self.writer();
        let Writer { rewrite: Some(rewrite), live, gone, recent, retired, superseded, .. } =
            &mut *guard
        else {
            return Ok(true);
        };
        if let Step::Expanding(below) = rewrite.step
            && gone.watermark() >= below
        {
            rewrite.step = if recent.is_empty() { Step::Persisted } else { Step::Persisting };
        }
        if let Some(live) = live.as_ref().filter(|live| live.number < rewrite.clean_from)
            && !rewrite.replace_files(live)?
        {
            return Ok(false);
        }
        if retired.iter().chain(&*superseded).any(|old| old.number < rewrite.clean_from) {
            return Ok(false);
        }
        if self.dir.exists() {
            files::sync_dir(&self.dir)?;
        }
        guard.rewrite = None;
        Ok(true)
    }
}

impl Rewrite {
    pub(super) fn on_persisted(&mut self) {
        if matches!(self.step, Step::Persisting) {
            self.step = Step::Persisted;
        }
    }

    /// Returns whether the old files of `live` are durably gone.
    fn replace_files(&mut self, live: &Generation) -> Result<bool, StoreError> {
        let present = files::table_files(live.path())?;
        match &self.step {
            Step::Persisted => {
                live.must_rewrite.store(!present.is_empty(), Ordering::Relaxed);
                self.step = Step::Replacing(present);
                Ok(false)
            }
            Step::Replacing(old) if old.is_disjoint(&present) => {
                files::sync_dir(&live.path().join("tables")).map(|()| true)
            }
            Step::Expanding(_) | Step::Persisting | Step::Replacing(_) => Ok(false),
        }
    }
}
