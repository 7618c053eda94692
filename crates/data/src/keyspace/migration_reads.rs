//! The stored data that a migration uses. A big collection passes through memory in pages.

use super::Keyspace;
use super::change_tracker::CHANGES_MAX;
use super::fetching::Wait;
use crate::table::TableError;
use crate::value::entry::{Entry, Kind};
use crate::value::gap::BRIEF_ELEMENTS;
use crate::value::gap::{Depth, Gap};
use crate::value::range::Range;

/// What a migration is about to do with a key.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    /// Send a small value, begin a big one, or send the changes to its copied part.
    Send,
    /// Send more of a big value.
    Continue,
    /// Replace the key at the target.
    Replace,
    /// Change these elements or blocks at the target.
    Apply(&'a [(&'a [u8], Option<&'a [u8]>)]),
}

impl Keyspace {
    /// Queues the next read for a step, and keeps the key in memory only while there is one.
    pub(crate) fn request_step(&mut self, place: u64, key: &[u8], step: Step<'_>) -> Wait {
        let gap = self.step_gap(place, key, step);
        self.fetching.set_pinned(place, key, gap.is_some());
        gap.map_or(Wait::No, |gap| self.request_in_background(place, key, gap))
    }

    /// Reads what a step lacks on this thread.
    pub(crate) fn load_step(
        &mut self,
        place: u64,
        key: &[u8],
        step: Step<'_>,
    ) -> Result<(), TableError> {
        self.load_gaps(place, key, |it| it.step_gap(place, key, step))
    }

    /// Loads the first `limit` pairs of a key, which were read ahead. Returns whether it can be sent, and
    /// otherwise requests more.
    pub(crate) fn want(
        &mut self,
        place: u64,
        key: &[u8],
        limit: usize,
    ) -> Result<bool, TableError> {
        if self.index.get(place, key).is_none() && !self.is_reading(place) {
            self.load_to(place, key, Depth::Elements, &mut limit.max(1))?;
        }
        Ok(self.request_step(place, key, Step::Send) == Wait::No)
    }

    fn step_gap(&self, place: u64, key: &[u8], step: Step<'_>) -> Option<Gap> {
        let tracker = self.interest.tracker.as_ref();
        let (big, entry) = (tracker.and_then(|it| it.progress(key)), self.index.get(place, key));
        let Some(coll) = entry.and_then(Entry::coll) else {
            let depth = match (step, big) {
                (Step::Send, None) => Depth::Elements,
                (Step::Send, Some(big)) if big.changed.is_empty() => Depth::Head,
                (Step::Replace, _) => Depth::Head,
                _ => Depth::Value,
            };
            return self.gap(place, key, depth);
        };
        coll.rest.as_ref()?;
        let page = |(range, _)| Gap::Range(Range { count: BRIEF_ELEMENTS, ..range }, 0);
        match (step, big) {
            (Step::Replace, _) => None,
            // The length tells when the collection becomes empty.
            (Step::Apply(changes), _) => coll
                .length()
                .err()
                .filter(|_| coll.kind != Kind::Stream)
                .or_else(|| self.gap_to_names(place, coll, changes.iter().map(|it| it.0))),
            (Step::Send, Some(big)) => self.gap_to_names(
                place,
                coll,
                big.changed.iter().take(CHANGES_MAX).map(|it| &it[..]),
            ),
            (Step::Continue, Some(big)) => {
                coll.lacks(&Range::first(big.next.as_ref()?, 1)).map(page)
            }
            (_, None) if entry?.bytes() > tracker?.piece_bytes => None,
            (_, None) => coll.lacks(&Range::first(b"", usize::MAX)).map(page),
        }
    }
}
