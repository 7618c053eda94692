//! A shard's latest deletions, which every replica records.

use std::collections::VecDeque;

/// The latest deletions that each replica of a shard remembers.
/// At the bound: a change of leader can fail a `WATCH` of a missing key that is older than them.
pub(super) const DELETIONS_MAX: usize = 8_192;

#[derive(Debug)]
pub(super) struct DeletionLog {
    /// Version and place hash, oldest first.
    latest: VecDeque<(u64, u64)>,
    /// `latest` has all deletions after this version.
    complete_after: u64,
}

impl DeletionLog {
    pub(super) fn new(complete_after: u64) -> Self {
        Self { latest: VecDeque::new(), complete_after }
    }

    #[inline]
    pub(super) fn push(&mut self, version: u64, place: u64) {
        if self.latest.len() == DELETIONS_MAX
            && let Some((oldest, _)) = self.latest.pop_front()
        {
            self.forget_until(oldest);
        }
        self.latest.push_back((version, place));
    }

    /// Removes the last deletion, which was rolled back.
    pub(super) fn pop(&mut self) {
        self.latest.pop_back();
    }

    /// Records that any key may have been deleted up to `version`.
    #[inline]
    pub(super) fn forget_until(&mut self, version: u64) {
        self.complete_after = self.complete_after.max(version);
    }

    /// Whether some key was deleted at exactly `version`.
    pub(super) fn contains(&self, version: u64) -> bool {
        self.latest.binary_search_by_key(&version, |(at, _)| *at).is_ok()
    }

    /// Whether it is certain that the key at `place` was not deleted after `version`.
    pub(super) fn rules_out(&self, place: u64, version: u64) -> bool {
        let mut later = self.latest.iter().rev().take_while(|(at, _)| *at > version);
        self.complete_after <= version && later.all(|(_, deleted)| *deleted != place)
    }
}
