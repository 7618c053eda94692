//! Counts who answered the reads with a staleness bound.

use crate::staleness::Fallback;
use quorate_base::SpaceId;
use std::collections::BTreeMap;

/// Who answers a read that has a bound.
#[derive(Clone, Copy, Debug)]
pub enum Route {
    Local,
    Nearer,
    Leader(Fallback),
}

/// The bounded reads of a worker, by space and route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StaleCounts(BTreeMap<(SpaceId, usize), u64>);

impl StaleCounts {
    pub fn count(&mut self, space: SpaceId, route: Route, reads: u64) {
        *self.0.entry((space, route.number())).or_default() += reads;
    }

    /// Returns the count of one space, or of all.
    pub fn get(&self, space: Option<SpaceId>, route: Route) -> u64 {
        let counts =
            self.0.range((space.unwrap_or(0), 0)..(space.unwrap_or(SpaceId::MAX), usize::MAX));
        counts.filter(|((_, number), _)| *number == route.number()).map(|(_, reads)| reads).sum()
    }

    pub(super) fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(key, reads)| *self.0.entry(*key).or_default() += reads);
    }
}

impl Route {
    fn number(self) -> usize {
        match self {
            Self::Local => 0,
            Self::Nearer => 1,
            Self::Leader(reason) => 2 + reason as usize,
        }
    }
}
