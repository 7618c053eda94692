//! The part of a status report that describes reads with a staleness bound.

use crate::staleness::Fallback;
use crate::stats::stale::{Route, StaleCounts};
use quorate_base::SpaceId;
use serde::{Deserialize, Serialize};

/// Who answered the bounded reads of a node's own clients, since startup or `CONFIG RESETSTAT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StaleReadsStatus {
    /// Answered by the node's own replica, leader or not, without waiting for another node.
    pub local: u64,
    /// Answered by another node that is nearer than the leader.
    pub nearer: u64,
    /// Handled by the leader as linearizable reads.
    pub leader: u64,
    /// `leader` by reason; reasons that never occurred are omitted.
    pub fallbacks: Vec<FallbackStatus>,
}

/// The bounded reads that went to the leader for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FallbackStatus {
    /// A [`Fallback::name`].
    pub reason: String,
    /// The number of reads.
    pub count: u64,
}

impl StaleReadsStatus {
    /// Reports on one space, or on all.
    pub fn new(counts: &StaleCounts, space: Option<SpaceId>) -> Self {
        let fallbacks = Fallback::ALL.iter().filter_map(|&reason| {
            let count = counts.get(space, Route::Leader(reason));
            (count > 0).then(|| FallbackStatus { reason: reason.name().into(), count })
        });
        let fallbacks = Vec::from_iter(fallbacks);
        Self {
            local: counts.get(space, Route::Local),
            nearer: counts.get(space, Route::Nearer),
            leader: fallbacks.iter().map(|fallback| fallback.count).sum(),
            fallbacks,
        }
    }

    /// Returns the number of bounded reads.
    pub fn total(&self) -> u64 {
        self.local + self.nearer + self.leader
    }

    /// Adds the reads of another node.
    pub fn add(&mut self, other: &Self) {
        self.local += other.local;
        self.nearer += other.nearer;
        self.leader += other.leader;
        for fallback in &other.fallbacks {
            match self.fallbacks.iter_mut().find(|it| it.reason == fallback.reason) {
                Some(own) => own.count += fallback.count,
                None => self.fallbacks.push(fallback.clone()),
            }
        }
    }

    /// Returns the reads since an earlier report, or `None` if the counters were reset.
    pub fn since(&self, old: &Self) -> Option<Self> {
        let mut fallbacks = self.fallbacks.clone();
        for old in &old.fallbacks {
            let new = fallbacks.iter_mut().find(|it| it.reason == old.reason)?;
            new.count = new.count.checked_sub(old.count)?;
        }
        fallbacks.retain(|it| it.count > 0);
        Some(Self {
            local: self.local.checked_sub(old.local)?,
            nearer: self.nearer.checked_sub(old.nearer)?,
            leader: self.leader.checked_sub(old.leader)?,
            fallbacks,
        })
    }

    /// Returns how many reads went to the leader for a reason.
    pub fn count(&self, reason: Fallback) -> u64 {
        self.fallbacks.iter().find(|it| it.reason == reason.name()).map_or(0, |it| it.count)
    }
}
