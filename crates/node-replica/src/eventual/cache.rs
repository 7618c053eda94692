//! Which replica of an eventual cache evicts.
//!
//! Evictions are deletions that all replicas merge, so two replicas that evict the same excess remove up
//! to twice as much. Hence one *evictor* acts for all replicas that it reaches, and says so in periodic
//! reports. When these stop, the others take over in the order of their ids. An evictor yields to one with
//! a lower id. A new one claims the role a round trip before it evicts: by then a rival has either yielded,
//! or its evictions have arrived.
//!
//! Each side of a partition evicts as much as it writes, so the merged cache is still full. But in
//! a backlog, writes precede the evictions that freed space for them, so no replica evicts while
//! one catches up.
//!
//! Every replica reports its reads to all others, so that a new evictor knows them too.

use quorate_base::Millis;
use quorate_base::ids::NodeId;

/// The shortest time between two reports of a replica.
const REPORT_MS: Millis = 200;

/// How long the first replica of an eventual cache waits for a report of the evicting one.
/// At the bound: it evicts itself.
const TAKEOVER_MS: Millis = 1_000;

/// Each further replica waits this much longer, so that it hears of the takeover first.
const STAGGER_MS: Millis = 500;

/// How long a replica that catches up suspends the eviction of its shard.
/// At the bound: eviction resumes, and may remove more keys than necessary.
const CATCH_UP_MS_MAX: Millis = 30_000;

/// Catch-ups with shorter gaps count as one, so that a flapping link cannot suspend eviction for ever.
const CATCH_UP_GAP_MS: Millis = 10_000;

/// A replica's role in eviction.
#[derive(Debug, Default)]
pub(crate) struct CacheRole {
    pub(crate) evicts: bool,
    /// When it began to claim the role in its reports.
    claimed_at: Option<Millis>,
    /// When it last yielded, or began to listen.
    waiting_since: Option<Millis>,
    next_report: Millis,
    /// The node of the evictor that it last yielded to, while this replica keeps up with it.
    pub(crate) evictor: Option<NodeId>,
    /// It has not merged the backlogs of all linked replicas yet.
    pub(crate) is_behind: bool,
    /// When the latest catch-up began, and when it was last seen to go on.
    catch_up: Option<(Millis, Millis)>,
}

impl CacheRole {
    /// Leaves eviction to the replica at another node, or to none.
    pub(crate) fn step_down(&mut self, now: Millis, evictor: Option<NodeId>) {
        (self.evicts, self.waiting_since) = (false, Some(now));
        (self.claimed_at, self.evictor) = (None, evictor);
    }

    /// Whether a replica with `rank` others before it has waited long enough for an evictor.
    pub(crate) fn may_take_over(&mut self, now: Millis, rank: usize) -> bool {
        now >= *self.waiting_since.get_or_insert(now) + TAKEOVER_MS + STAGGER_MS * rank as Millis
    }

    /// Claims the role, and assumes it at the report that is closest to the end of a round trip.
    pub(crate) fn claim(&mut self, now: Millis, round_trip_ms: Millis) {
        self.evicts |= now + REPORT_MS / 2 >= *self.claimed_at.get_or_insert(now) + round_trip_ms;
    }

    /// Whether it evicts or is about to.
    pub(crate) fn has_claimed(&self) -> bool {
        self.claimed_at.is_some()
    }

    /// Whether this replica's catching up suspends eviction now.
    pub(crate) fn suspends(&mut self, now: Millis) -> bool {
        if !self.is_behind {
            return false;
        }
        let ongoing = self.catch_up.filter(|(_, last)| now < last + CATCH_UP_GAP_MS);
        let began = ongoing.map_or(now, |(began, _)| began);
        self.catch_up = Some((began, now));
        now < began + CATCH_UP_MS_MAX
    }

    /// A backlog is about to arrive: the next report is due at once.
    pub(crate) fn fall_behind(&mut self) {
        if !std::mem::replace(&mut self.is_behind, true) {
            self.next_report = 0;
        }
    }

    /// Whether a report is due; if so, schedules the next one.
    pub(crate) fn begin_report(&mut self, now: Millis) -> bool {
        let is_due = now >= self.next_report;
        if is_due {
            self.next_report = now + REPORT_MS;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_precedes_eviction_by_a_round_trip() {
        let (mut near, mut far) = (CacheRole::default(), CacheRole::default());
        near.claim(0, 2);
        assert!(near.evicts);
        far.claim(0, 400);
        far.step_down(100, Some(1));
        for now in [1_000, 1_200, 1_400] {
            far.claim(now, 400);
            assert_eq!((far.has_claimed(), far.evicts), (true, now == 1_400));
        }
    }

    #[test]
    fn a_flapping_link_suspends_eviction_only_up_to_the_bound() {
        let mut role = CacheRole::default();
        for now in (0..2 * CATCH_UP_MS_MAX).step_by(1_000) {
            role.fall_behind();
            assert_eq!(role.suspends(now), now < CATCH_UP_MS_MAX);
            role.is_behind = false;
            assert!(!role.suspends(now + 500));
        }
        role.fall_behind();
        assert!(role.suspends(2 * CATCH_UP_MS_MAX + CATCH_UP_GAP_MS));
    }
}
