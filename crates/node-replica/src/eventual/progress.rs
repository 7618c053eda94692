//! Decides whether another replica has stalled. Only such a replica is retired for a full backlog.
//!
//! Time counts only while this node is in contact with the meta group's leader. On the minority side of
//! a partition it is this replica that is away, and the others must get time to catch up afterwards.

use quorate_base::Millis;
use quorate_data::eventual::VersionVector;

/// How long a replica without a link may make no progress. Links return one by one after a partition.
/// At the bound: it is retired if the backlog is full.
const UNLINKED_MS_MAX: Millis = 2_500;

/// How long a replica with a link may make no progress. The link may be slow and shared by many
/// shards.
/// At the bound: it is retired if the backlog is full.
const LINKED_MS_MAX: Millis = 30_000;

/// A longer gap between two observations means that this node was paused.
const GAP_MS_MAX: Millis = 1_000;

/// The progress of one other replica.
#[derive(Debug, Default)]
pub struct Progress {
    has: VersionVector,
    is_linked: bool,
    observed_at: Millis,
    stalled_ms: Millis,
}

impl Progress {
    /// Records what the replica is known to have, and returns whether it has stalled. `is_awaited` says
    /// that changes wait here and that this node is on the majority side.
    pub(crate) fn observe(
        &mut self,
        now: Millis,
        has: &VersionVector,
        is_linked: bool,
        is_awaited: bool,
    ) -> bool {
        let elapsed = now.saturating_sub(self.observed_at).min(GAP_MS_MAX);
        let stalls = is_awaited && is_linked == self.is_linked && self.has.covers(has);
        self.stalled_ms = if stalls { self.stalled_ms + elapsed } else { 0 };
        self.has.join(has);
        (self.is_linked, self.observed_at) = (is_linked, now);
        self.stalled_ms >= if is_linked { LINKED_MS_MAX } else { UNLINKED_MS_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec::Reader;

    /// The first of 100 seconds in which a replica counts as stalled.
    fn stalls_at(observe: impl Fn(u8) -> (u8, bool, bool)) -> Option<u8> {
        let mut progress = Progress::default();
        (0..100).find(|second| {
            let (time, is_linked, is_awaited) = observe(*second);
            let has = VersionVector::decode(&mut Reader::new(&[1, 1, time, 0, 0, 0, 0, 0, 0, 0]));
            progress.observe(Millis::from(*second) * 1_000, &has.unwrap(), is_linked, is_awaited)
        })
    }

    #[test]
    fn only_a_replica_without_progress_stalls() {
        assert_eq!(stalls_at(|_| (0, false, true)), Some(3));
        assert_eq!(stalls_at(|_| (0, true, true)), Some(30));
        assert_eq!(stalls_at(|second| (second / 20, true, true)), None, "a slow link");
        assert_eq!(stalls_at(|second| (second, false, true)), None, "through a third replica");
        assert_eq!(stalls_at(|second| (0, false, second > 50)), Some(53), "after a partition");
    }
}
