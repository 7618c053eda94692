//! The part of a status report that describes reads with a staleness bound.

use crate::protocol::peer::stale::Fallback;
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
    pub(crate) fn new(counts: &StaleCounts, space: Option<SpaceId>) -> Self {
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

    /// Returns how many reads went to the leader for a reason.
    pub fn count(&self, reason: Fallback) -> u64 {
        self.fallbacks.iter().find(|it| it.reason == reason.name()).map_or(0, |it| it.count)
    }
}
