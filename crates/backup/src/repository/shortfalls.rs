//! What a repository lacks: log objects that are lost, and cuts that were incomplete when they were made.

use super::{Repository, Result, Series};
use quorate_base::Millis;

/// Consecutive log objects that are lost.
pub(crate) struct Hole {
    /// The number of the first.
    pub(crate) log: u64,
    /// Their cuts are after this time.
    pub(crate) after: Millis,
    /// And before this one.
    pub(crate) before: Millis,
}

impl Series {
    /// Returns the holes that the listing shows, and the one that a lost successor of its last object would be.
    /// The archiver has made a `marker` shortly before its last cut.
    pub(super) fn holes(&self, marker: Millis) -> (Vec<Hole>, Hole) {
        let (mut holes, mut next, mut after) = (Vec::new(), self.kept().1, self.began());
        let hole = |log, after: Millis| {
            let later = self.logs().filter(|it| it.number > log).find_map(|it| it.cuts);
            Hole { log, after, before: later.map_or(marker.max(after + 1), |(first, _)| first) }
        };
        for log in self.logs() {
            holes.extend((log.number > next).then(|| hole(next, after)));
            (next, after) = (next.max(log.number + 1), log.cuts.map_or(after, |(_, last)| last));
        }
        (holes, hole(next, after))
    }
}

impl Repository {
    /// Finds the lost log objects of a series, including its newest ones.
    pub(crate) fn holes(&self, series: &Series) -> Result<Vec<Hole>> {
        let state = self.state(series)?;
        let (mut holes, tail) = series.holes(state.marker);
        // An archiver may have written more since `series` was listed.
        if let Some(last) = state.last_log.filter(|last| *last >= tail.log)
            && self.0.series(series.name)?.logs().all(|log| log.number < last)
        {
            holes.push(tail);
        }
        Ok(holes)
    }

    /// If a cluster's latest cut has shortfalls, returns the time of its last one without any, or 0.
    pub(crate) fn incomplete_since(&self, cluster: u64) -> Result<Option<Millis>> {
        let mut all = self.series_of(cluster)?;
        all.sort_by_key(|series| series.restorable().map(|(_, last)| last));
        let mut since = None;
        for series in all.iter().rev().filter(|series| series.restorable().is_some()) {
            match self.last_cut(series) {
                Ok(cut) if cut.about.shortfalls.is_empty() => {
                    return Ok(since.map(|it| cut.time.max(it)));
                }
                Ok(cut) => since = since.max(Some(cut.complete_until())),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(since)
    }
}
