//! Logs shard events. Identical events within a second share one line, so the log stays readable
//! with thousands of shards.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_node::{ShardEvent, ShardEventKind};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How long events are batched.
pub(crate) const GATHER: Duration = Duration::from_secs(1);

/// How many ranges of shards a line names.
const RANGES_MAX: usize = 16;

type Gathered = BTreeMap<(ShardEventKind, Option<NodeId>), BTreeSet<ShardId>>;

/// The pending events of all workers.
#[derive(Default)]
pub(crate) struct ShardEvents(Mutex<Gathered>);

impl ShardEvents {
    /// Records an event. Returns true for the first of a batch; the caller must then call
    /// [`log_pending`](Self::tell) after [`GATHER`].
    pub(crate) fn note(&self, event: ShardEvent) -> bool {
        let mut gathered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = gathered.is_empty();
        // Suppress brief outages: peers are unreachable until the first links are up, and a new
        // shard's first replica is in the map before it opens.
        let undone = match event.kind {
            ShardEventKind::MajorityReached => Some(ShardEventKind::MajorityLost),
            ShardEventKind::ReplicaReached => Some(ShardEventKind::ReplicasLost),
            _ => None,
        };
        if let Some(lost) = undone.and_then(|kind| gathered.get_mut(&(kind, None)))
            && lost.remove(&event.shard)
        {
            return false;
        }
        gathered.entry((event.kind, event.peer)).or_default().insert(event.shard);
        is_first
    }

    /// Logs the pending events.
    pub(crate) fn log_pending(&self) {
        let gathered = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        for ((kind, peer), shards) in gathered.into_iter().filter(|(_, shards)| !shards.is_empty())
        {
            let (event, count, text) = (kind.name(), shards.len(), kind.text());
            let shards = ranges(&shards);
            if kind.is_trouble() {
                tracing::warn!(event, count, shards, peer, "{text}");
            } else {
                tracing::info!(event, count, shards, peer, "{text}");
            }
        }
    }
}

/// Formats shards as `0-3,7`, truncated to [`RANGES_MAX`] ranges.
fn ranges(shards: &BTreeSet<ShardId>) -> String {
    let mut ranges: Vec<(ShardId, ShardId)> = Vec::new();
    for &shard in shards {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == shard => *last = shard,
            _ => ranges.push((shard, shard)),
        }
    }
    let mut text = String::new();
    for (at, (first, last)) in ranges.iter().take(RANGES_MAX).enumerate() {
        let comma = if at > 0 { "," } else { "" };
        let _ = match last - first {
            0 => write!(text, "{comma}{first}"),
            _ => write!(text, "{comma}{first}-{last}"),
        };
    }
    if ranges.len() > RANGES_MAX {
        text += ",…";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_shards_make_one_line_that_can_be_read() {
        assert_eq!(ranges(&[1, 2, 3, 7, 9, 10].into()), "1-3,7,9-10");
        let odd: BTreeSet<ShardId> = (0..1_000).map(|n| 2 * n).collect();
        assert!(ranges(&odd).ends_with("28,30,…"));
    }

    #[test]
    fn a_briefly_unreachable_replica_is_not_logged() {
        let events = ShardEvents::default();
        for kind in [ShardEventKind::ReplicasLost, ShardEventKind::ReplicaReached] {
            events.note(ShardEvent { shard: 3, kind, peer: None });
        }
        assert!(events.0.lock().unwrap().values().all(BTreeSet::is_empty));
    }

    #[test]
    fn only_the_first_event_schedules_logging() {
        let events = ShardEvents::default();
        let event = |shard, kind| ShardEvent { shard, kind, peer: None };
        assert!(events.note(event(3, ShardEventKind::LeadershipGained)));
        assert!(!events.note(event(4, ShardEventKind::LeadershipGained)));
        assert!(!events.note(event(4, ShardEventKind::Rebuilt)));
        events.log_pending();
        assert!(events.note(event(4, ShardEventKind::LeadershipLost)));
    }
}
