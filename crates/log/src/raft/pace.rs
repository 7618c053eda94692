//! Scales a group's timeouts to the distance between its voters, or to the queueing at its worker.
//!
//! Every timeout is a number of ticks, and the *pace* is the length of a tick. A replica picks it so
//! that an election timeout lasts [`ROUND_TRIPS`] round trips to its farthest voter. A leader's messages
//! carry its pace, and its followers tick at least as slowly. `lease` argues why replicas may disagree.

use super::{ELECTION_TICKS, MESSAGE_BYTES_MAX, RaftLog, TICK_MS};
use crate::Proximity;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Nodes with at least this round trip between them count as far apart.
pub const FAR_MS: Millis = 10;

/// The longest round trip that timeouts follow.
/// At the bound: they stop growing, and farther nodes may lose links and leaders.
pub const ROUND_TRIP_MS_MAX: Millis = 600;

/// Round trips per election timeout.
const ROUND_TRIPS: u64 = 4;

/// The election timeout at the slowest pace. Every lease is shorter.
pub const ELECTION_MS_MAX: Millis = ROUND_TRIPS * ROUND_TRIP_MS_MAX;

const SLOWEST_TICK_MS: Millis = ELECTION_MS_MAX / ELECTION_TICKS;

/// The valid paces.
pub(super) const TICKS_MS: RangeInclusive<Millis> = TICK_MS..=SLOWEST_TICK_MS;

/// An append that probes a far follower is not repeated with every heartbeat if it is longer than this.
const LONG_PROBE_BYTES: usize = 32 << 10;

/// Full appends in flight to a lagging follower, so that 16 busy shards do not overflow its link's queue.
/// At the bound: it falls behind, and may need a snapshot.
const LAGGING_INFLIGHT_MAX: usize = 3;

#[derive(Debug)]
pub(super) struct Pace {
    /// The tick that fits this replica's own measurements.
    pub(super) own_ms: Millis,
    /// The tick of the last leader that it heard.
    pub(super) leader_ms: Millis,
    /// Whether some voter is far away.
    pub(super) is_far: bool,
    pub(super) preferred: Vec<NodeId>,
    /// For each follower, the position of the long probe that may still be queued.
    long_probes: BTreeMap<NodeId, Index>,
    /// The members that are far away, learners included.
    far_members: Vec<NodeId>,
    /// The followers that are limited to [`LAGGING_INFLIGHT_MAX`] appends.
    pub(super) throttled: Vec<NodeId>,
}

impl Pace {
    pub(super) fn new(leader_ms: Millis) -> Self {
        Self {
            own_ms: TICK_MS,
            leader_ms,
            is_far: false,
            preferred: Vec::new(),
            long_probes: BTreeMap::new(),
            far_members: Vec::new(),
            throttled: Vec::new(),
        }
    }
}

impl RaftLog {
    /// Returns the length of a tick before any backoff.
    pub(super) fn pace_ms(&self) -> Millis {
        match self.leading {
            Some(_) => self.pace.own_ms,
            None => self.pace.own_ms.max(self.pace.leader_ms),
        }
    }

    pub(super) fn update_pace(&mut self, of: &dyn Fn(NodeId) -> Proximity) {
        let (mut round_trip_ms, mut preferred) = (0, Vec::new());
        let mut queueing_ms = 0;
        self.pace.far_members.clear();
        for (&id, _) in self.raft.prs().iter() {
            let member = of(id);
            self.pace.far_members.extend((member.round_trip_ms >= FAR_MS).then_some(id));
            if self.conf.votes(id) {
                round_trip_ms = member.round_trip_ms.max(round_trip_ms);
                queueing_ms = member.queueing_ms.max(queueing_ms);
                preferred.extend(member.is_preferred.then_some(id));
            }
        }
        self.pace.is_far = round_trip_ms >= FAR_MS;
        if preferred != self.pace.preferred {
            self.pace.preferred = preferred;
            self.reset_election_timeout();
        }
        let tick_ms = tick_for(round_trip_ms.max(queueing_ms));
        if std::mem::replace(&mut self.pace.own_ms, tick_ms) != tick_ms && self.leading.is_some() {
            // A lease counts only if all heartbeats since its round began have asked for one length.
            self.lease.expire();
            self.reads.restart();
            self.note_activity();
        }
    }

    /// Limits the appends in flight to followers that lack many bytes; others get `usual`. Near voters can
    /// commit faster than a narrow link carries, and each append in flight is in memory several times.
    pub(super) fn throttle_lagging_followers(&mut self, usual: usize) {
        let store = self.raft.store();
        let bytes_max = LAGGING_INFLIGHT_MAX as u64 * MESSAGE_BYTES_MAX;
        let may_lag = self.leading.is_some() && store.bytes() as u64 > bytes_max;
        if self.pace.throttled.is_empty() && !may_lag {
            return;
        }
        let entry_bytes = store.bytes() as u64 / (store.last() + 1 - store.first()).max(1);
        let lags = |(_, peer): &(&NodeId, &raft::Progress)| {
            may_lag
                && store.last().saturating_sub(peer.matched).saturating_mul(entry_bytes) > bytes_max
        };
        let lagging = Vec::from_iter(self.raft.prs().iter().filter(lags).map(|it| *it.0));
        for id in self.pace.throttled.iter().filter(|id| !lagging.contains(id)) {
            self.raft.adjust_max_inflight_msgs(*id, usual);
        }
        for id in lagging.iter().filter(|id| !self.pace.throttled.contains(id)) {
            self.raft.adjust_max_inflight_msgs(*id, LAGGING_INFLIGHT_MAX);
        }
        self.pace.throttled = lagging;
    }

    /// Removes the entries from a probe that repeats a long one. On a narrow link the copies would arrive
    /// faster than they drain.
    pub(super) fn shorten_repeated_probe(&mut self, append: &mut Message) {
        let is_probed = |peer: &raft::Progress| peer.state == ProgressState::Probe;
        if append.get_msg_type() != MessageType::MsgAppend
            || !self.pace.far_members.contains(&append.to)
            || !self.raft.prs().get(append.to).is_some_and(is_probed)
        {
            return;
        }
        let slots = append.entries.iter().filter_map(|entry| self.raft.store().get(entry.index));
        if slots.map(|slot| slot.payload.len()).sum::<usize>() > LONG_PROBE_BYTES
            && self.pace.long_probes.insert(append.to, append.index) == Some(append.index)
        {
            append.entries.clear();
        }
    }

    /// Allows another long probe once the last, or a later one without entries, is answered. Links keep
    /// the order, so it is no longer queued, although the follower may have ignored it.
    pub(super) fn note_probe_answered(&mut self, reply: &Message) {
        if !reply.reject || self.pace.long_probes.get(&reply.from) == Some(&reply.index) {
            self.pace.long_probes.remove(&reply.from);
        }
    }

    /// Allows all probes again, because earlier ones may be lost.
    pub(super) fn forget_long_probes(&mut self) {
        self.pace.long_probes.clear();
    }
}

fn tick_for(round_trip_ms: Millis) -> Millis {
    (ROUND_TRIPS * round_trip_ms).div_ceil(ELECTION_TICKS).clamp(TICK_MS, SLOWEST_TICK_MS)
}
