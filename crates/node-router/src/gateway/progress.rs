//! Tracks the progress of a shard's request queue.
//!
//! A request's timeout restarts whenever an earlier request is answered, so a long queue does not
//! time out while it moves. Replies to later requests do not extend it.

use quorate_base::Millis;
use std::collections::VecDeque;

/// Replies within this interval are coalesced.
const GRAIN_MS: Millis = 100;

/// Recent replies as (ticket, time). Both ascend, because a reply supersedes older replies to later
/// tickets.
#[derive(Debug, Default)]
pub struct Progress(VecDeque<(u64, Millis)>);

impl Progress {
    /// Records a reply, and drops those older than `lasts`.
    pub(crate) fn note(&mut self, ticket: u64, now: Millis, lasts: Millis) {
        while self.0.pop_back_if(|(later, _)| *later >= ticket).is_some() {}
        if self.0.back().is_none_or(|(_, at)| at + GRAIN_MS <= now) {
            self.0.push_back((ticket, now));
        }
        while self.0.pop_front_if(|(_, at)| *at + lasts < now).is_some() {}
    }

    /// Returns the time of the latest reply to an earlier ticket.
    pub(crate) fn before(&self, ticket: u64) -> Option<Millis> {
        let count = self.0.partition_point(|(answered, _)| *answered < ticket);
        self.0.get(count.checked_sub(1)?).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_to_what_came_before_count() {
        let mut progress = Progress::default();
        assert_eq!(progress.before(9), None);
        progress.note(5, 1_000, 5_000);
        progress.note(7, 2_000, 5_000);
        assert_eq!(
            [5, 6, 7, 8].map(|t| progress.before(t)),
            [None, Some(1_000), Some(1_000), Some(2_000)]
        );
        progress.note(6, 3_000, 5_000);
        assert_eq!([6, 7, 8].map(|t| progress.before(t)), [Some(1_000), Some(3_000), Some(3_000)]);
        progress.note(8, 3_050, 5_000);
        assert_eq!(progress.before(9), Some(3_000));
        progress.note(9, 7_000, 5_000);
        assert_eq!(progress.before(6), None, "it was long ago");
    }
}
