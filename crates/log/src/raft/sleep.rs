//! Quiescence: idle groups sleep, with no heartbeats or timers.
//!
//! A leader sleeps after two idle heartbeat intervals, provided that every peer has acknowledged
//! the last entry and its commit in the current session, the node has applied it, and no read,
//! membership change or leadership transfer is pending. It then sends `Sleep` to its peers. A
//! follower sleeps on that message from its current leader, if its log ends at the given index and
//! is fully committed. Losing the message is harmless: that follower requests votes, which wakes
//! the group.
//!
//! A sleeping follower cannot detect a failed leader, so the node must:
//! [`Log::peer_gone`](crate::Log::peer_gone) wakes that peer's followers with a full election
//! timeout, or a part of it in a slowly paced group. A sleeping leader wakes too, because it may be
//! the partitioned one, and sleeps again if the remaining peers form a quorum. A peer is back when
//! it sends a message or starts a new session ([`Log::link_reset`](crate::Log::link_reset), which
//! must therefore not follow `peer_gone` for the same disconnect). A sleeping leader then wakes and
//! brings it up to date.
//!
//! Timers restart on waking, so sleep does not count as silence, and a leader sends a heartbeat at
//! once. Leases expire during sleep as usual. A replica wakes on proposals, reads, membership
//! changes, transfers, campaigns, and every message except `Sleep` and redundant late replies.
//! `tick` and the node's progress reports do not wake it.

use super::wire::{Own, encode_own};
use super::{ELECTION_TICKS, HEARTBEAT_MS, RaftLog, TICK_MS};
use crate::Log;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, Term};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

/// Idle ticks before a leader sleeps.
const QUIET_TICKS: u64 = 2 * HEARTBEAT_MS / TICK_MS;

/// A replica's sleep state.
#[derive(Debug, Default)]
pub(super) struct Sleep {
    pub(super) asleep: bool,
    /// Ticks since the last request.
    pub(super) quiet_ticks: u64,
    /// The floor in the last heartbeat.
    pub(super) announced_floor: Index,
    /// Peers known to be unreachable.
    gone: Vec<NodeId>,
    /// Peers not heard from in their current session, whose recorded progress may be stale.
    unheard: Vec<NodeId>,
}

impl RaftLog {
    /// Wakes the replica and resets its idle time.
    pub(super) fn note_activity(&mut self) {
        self.sleep.quiet_ticks = 0;
        self.wake();
    }

    pub(super) fn wake(&mut self) {
        if !std::mem::take(&mut self.sleep.asleep) {
            return;
        }
        self.sleep.quiet_ticks = 0;
        self.clock = None;
        self.raft.election_elapsed = 0;
        if self.raft.state == StateRole::Leader {
            self.raft.ping();
        } else {
            self.reset_election_timeout();
        }
    }

    pub(super) fn is_gone(&self, peer: NodeId) -> bool {
        self.sleep.gone.contains(&peer)
    }

    pub(super) fn lose_peer(&mut self, now: Millis, peer: NodeId) {
        if !self.is_gone(peer) {
            self.sleep.gone.push(peer);
        }
        let was_asleep = self.sleep.asleep;
        if self.raft.leader_id == peer || self.leading.is_some() {
            self.reached.mark_if(was_asleep, RarePath::WokenByLoss);
            self.wake();
        }
        if was_asleep && self.raft.leader_id == peer && self.pace_ms() > TICK_MS {
            // The link took several round trips to time out, during which this replica did not tick.
            let silent_ticks = self.promise.age_ticks(now).min(ELECTION_TICKS * 3 / 4);
            self.raft.election_elapsed = self.raft.election_elapsed.max(silent_ticks as usize);
        }
    }

    /// Records the start of a session with `peer`.
    pub(super) fn expect_peer(&mut self, peer: NodeId) {
        self.sleep.quiet_ticks = 0;
        // The peer may have restarted and lost data.
        self.doubt(peer);
        if !self.sleep.unheard.contains(&peer) {
            self.sleep.unheard.push(peer);
        }
    }

    /// Records a message from `peer`.
    pub(super) fn hear_peer(&mut self, peer: NodeId) {
        self.find_peer(peer);
        self.sleep.unheard.retain(|unheard| *unheard != peer);
    }

    /// Marks `peer` as reachable. Returns whether it was unreachable.
    pub(super) fn find_peer(&mut self, peer: NodeId) -> bool {
        let position = self.sleep.gone.iter().position(|gone| *gone == peer);
        position.map(|at| self.sleep.gone.swap_remove(at)).is_some()
    }

    /// Whether a message to a sleeping leader is a redundant late reply.
    pub(super) fn is_redundant_reply(&self, message: &Message) -> bool {
        if self.leading.is_none() || message.term != self.raft.term {
            return false;
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => message.context.is_empty(),
            MessageType::MsgAppendResponse => {
                let peer = self.raft.prs().get(message.from);
                !message.reject && peer.is_some_and(|peer| message.index <= peer.matched)
            }
            _ => false,
        }
    }

    /// Puts the group to sleep if it is idle.
    pub(super) fn sleep_if_idle(&mut self) {
        if self.sleep.quiet_ticks < QUIET_TICKS || !self.is_settled() {
            return;
        }
        self.refresh_floor();
        if self.sleep.announced_floor < self.floor && !self.conf.is_only(self.id) {
            // Until a heartbeat tells them, followers retain entries for a peer that has caught up.
            return;
        }
        let last = self.last_index();
        let own = encode_own(&Own::Sleep { term: self.raft.term, last });
        let peers = self.raft.prs().iter().map(|(id, _)| *id);
        for peer in peers.filter(|id| *id != self.id && !self.sleep.gone.contains(id)) {
            self.own_now.push((peer, own.clone()));
        }
        // Drop unsent heartbeats.
        self.raft.msgs.clear();
        self.sleep.asleep = true;
        self.reached.mark(RarePath::FellAsleep);
    }

    /// Whether this replica leads and all reachable peers have its last entry and commit index.
    fn is_settled(&self) -> bool {
        let last = self.last_index();
        let idle = self.leading.is_some()
            && self.raft.lead_transferee.is_none()
            && self.is_idle_at(last)
            && self.applied == last
            && !self.change_in_progress();
        idle && !self.doubts_learners()
            && self.conf.is_quorum(|id| !self.is_gone(id))
            && self.raft.prs().iter().all(|(id, peer)| {
                *id == self.id
                    || self.is_gone(*id)
                    || (peer.matched == last
                        && peer.committed_index == last
                        && !self.sleep.unheard.contains(id))
            })
    }

    /// Whether the log ends at `last`, committed and durable, and nothing is pending.
    fn is_idle_at(&self, last: Index) -> bool {
        self.last_index() == last
            && self.commit() == last
            && self.written.is_empty()
            && !self.unsent
            && self.raft.msgs.iter().all(|m| m.get_msg_type() == MessageType::MsgHeartbeat)
            && self.reads.is_empty()
    }

    pub(super) fn on_sleep(&mut self, leader: NodeId, term: Term, last: Index) {
        if term != self.raft.term || self.raft.leader_id != leader || leader == self.id {
            return;
        }
        if self.loss.is_some() {
            self.ask_barrier(leader);
        } else if self.is_idle_at(last) {
            self.sleep.asleep = true;
        } else {
            self.reached.mark(RarePath::StayedAwake);
        }
    }
}
