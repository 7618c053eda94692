//! Decides whether a follower has caught up.
//!
//! A far follower of a busy shard always lacks the entries of a round trip, however many those
//! are. So its lag is measured in time, at the rate at which the log grows. One that has every committed
//! entry keeps up with the quorum, however many entries queue at the leader.

use crate::shards::shard::Shard;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_log::Follower;
use quorate_node_context::links::Links;

/// A follower has caught up if it lags by no more than this plus two round trips. That is less than
/// an election timeout, after which a leadership transfer to it would be aborted.
const LAG_MS: Millis = 100;

/// A follower may always lack this many entries, since the rate does not show a burst at once.
const BURST_ENTRIES: Index = 256;

/// The minimum period over which the rate is measured.
const PERIOD_MS: Millis = 1_000;

/// The rate at which a leader's log grows.
#[derive(Debug, Default)]
pub(crate) struct LogRate {
    /// The last index and the time at the start of the current period.
    from: Option<(Index, Millis)>,
    per_second: u64,
}

impl LogRate {
    fn update(&mut self, last: Index, now: Millis) -> u64 {
        let (index, since) = *self.from.get_or_insert((last, now));
        if now >= since + PERIOD_MS {
            self.per_second = last.saturating_sub(index) * 1_000 / (now - since);
            self.from = Some((last, now));
        }
        self.per_second
    }
}

/// Returns the followers that are nearly caught up and able to vote.
pub fn near(local: &mut Shard, links: &Links, now: Millis) -> Vec<NodeId> {
    let (last, commit) = (local.log.last_index(), local.log.commit());
    let per_second = local.replica.as_mut().map_or(0, |it| it.meter.log_rate.update(last, now));
    let is_near = |follower: &Follower| {
        let lag_ms = LAG_MS + 2 * links.round_trip_ms(follower.node).unwrap_or(0);
        let entries = BURST_ENTRIES.max(per_second * lag_ms / 1_000);
        follower.can_vote
            && follower.matched > 0
            && follower.matched >= commit.min(last.saturating_sub(entries))
    };
    local.log.followers().into_iter().filter(is_near).map(|follower| follower.node).collect()
}
