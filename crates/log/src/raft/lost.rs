//! Recovers replicas that have lost acknowledged entries, without a membership change.
//!
//! A replica is *lost* after corruption or a rollback of its disk, and while a snapshot replaces its
//! state. Its acknowledgements may have formed quorums, and its votes may have elected leaders. So
//! it does not campaign until it again holds every entry that it may have helped to commit. If it
//! may have forgotten votes, it does not vote either. Being lost is part of its durable state.
//!
//! Each loss starts a new incarnation (`life`), a random number that the replica includes in all
//! later acknowledgements.
//!
//! ```text
//! lost replica                                   leader of term t
//!   │ ◀───────────────── append or heartbeat ──────┤
//!   ├── Lost { life, last index } ────────────────▶│ forgets what that peer acknowledged in term t;
//!   │                                              │ ignores acknowledgements of other incarnations
//!   │ ◀───── Found { life, barrier, members } ─────┤ the barrier: once it has committed an entry
//!   ┊                                              ┊ of its term
//!   ┊  holds all up to the barrier, durably, and is still in term t
//!   recovered
//! ```
//!
//! Until then the replica sends `Lost` after every heartbeat, also to each new leader. A
//! heartbeat's commit index depends on what the leader believes the replica holds, so a lost
//! replica takes the commit index only from appends.
//!
//! # Why this is safe
//!
//! *If term and vote are intact* (a snapshot was being installed, or only the table or some entries are lost), the barrier is the leader's
//! commit index when it replies. Committed entries that the replica acknowledged in earlier terms
//! are in the leader's log, before its committed entry of term t. Those acknowledged in term t lie
//! at or before the barrier, because earlier incarnations stop counting when `Lost` arrives. The
//! replica acknowledged nothing in a later term, or it would ignore this leader. So once it reaches
//! the barrier, it can vote normally.
//!
//! Such a replica also knows where its log may have ended (`bound`), which is all that the voting
//! rule compares. So it keeps voting by that position. It recovers without a leader once its log is
//! as up to date as `bound`, since such a log contains every committed entry of the old one.
//! Otherwise the group would deadlock if the leader restarted while most followers were receiving
//! snapshots. One exception: if a snapshot skipped entries that may have changed the membership,
//! the replica accepts no entries until a leader has sent it the membership. Thus any replica
//! needed for a commit can also campaign. The leader can reply at once, because `Lost` shows that
//! the snapshot is committed.
//!
//! *If term and vote may be lost too* (the journal's end was corrupt), the replica may have voted and
//! acknowledged entries in a term after t. Therefore
//!
//! - the barrier is an empty entry that the leader appends after receiving `Lost`; and
//! - until it has recovered, the replica acknowledges only entries that it knows to be committed
//!   and does not confirm read rounds, so it is part of no quorum.
//!
//! The barrier is then committed in term t, after the loss, by a quorum of other replicas. Suppose
//! a leader of a later term was elected with the forgotten vote, or before the loss. Some member of
//! that quorum voted for it, either before acknowledging the barrier (but then it would have
//! rejected the barrier) or after (but then it would have denied the vote, since the candidate's
//! log predates the barrier). So the forgotten votes and acknowledgements matter to no later
//! leader, and cannot produce one. In term t the replica counts as having voted for the leader.
//!
//! Limitation: if the replicas that still have their votes are not a quorum, the committed entries
//! cannot be determined and the group is unavailable.

use super::RaftLog;
use super::members::Conf;
use super::restore::State;
use super::wire::{Own, encode_own};
use crate::Log;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Term};
use raft::eraftpb::{Message, MessageType};
use raft::{StateRole, Storage as _};
use std::sync::Arc;

/// Successive incarnations of one process count up in these low bits.
const LIFE_COUNT_BITS: u32 = 16;

/// A lost replica's recovery state.
#[derive(Debug)]
pub(super) struct Loss {
    /// Term and vote may be lost too.
    pub(super) forgot_votes: bool,
    /// Term and index of the last entry that may have been acknowledged.
    pub(super) bound: (Term, Index),
    /// The index to reach, and the term of the leader that set it.
    pub(super) barrier: Option<(Term, Index)>,
    /// The node's state is being replaced.
    pub(super) installing: bool,
    /// No membership change was skipped, or a leader has sent the membership since.
    pub(super) knows_members: bool,
}

/// What a leader knows of a lost peer, in its term.
#[derive(Debug)]
pub(super) struct LostPeer {
    life: u64,
    /// For a peer that forgot its votes: the barrier entry, once appended.
    marker: Option<Index>,
    wants_marker: bool,
}

impl RaftLog {
    // --- the lost replica --------------------------------------------------------------------

    /// Starts a lost replica; `life` is the last incarnation that it remembers.
    pub(super) fn start_lost(&mut self, state: &State) {
        let State { forgot_votes, bound, knows_members, .. } = *state;
        self.loss =
            Some(Loss { forgot_votes, bound, barrier: None, installing: false, knows_members });
        if forgot_votes {
            // There may have been later incarnations than the remembered one.
            self.life = 0;
            self.reached.mark(RarePath::VotesForgotten);
        }
        self.lose();
    }

    /// Handles a heartbeat whose commit index lies beyond this replica's log. A leader sends at most what the
    /// replica has acknowledged, so unless a known loss explains that, its disk was rolled back.
    pub(super) fn check_rollback(&mut self, acknowledged: Index) {
        if self.loss.as_ref().is_some_and(|loss| loss.forgot_votes || acknowledged <= loss.bound.1)
        {
            return;
        }
        self.reached.mark(RarePath::VotesForgotten);
        self.life = 0;
        self.lose();
        self.loss.as_mut().expect("it has just been lost").forgot_votes = true;
    }

    /// Handles an append that contradicts a committed entry. Its leader was elected by a replica whose rollback
    /// nobody noticed in time. This replica cannot follow it, and must not pass for one that can.
    pub(super) fn check_divergence(&mut self, message: &Message) {
        let own = self.raft.raft_log.term(message.index).unwrap_or(0);
        if message.get_msg_type() == MessageType::MsgAppend
            && message.term >= self.raft.term
            && message.index <= self.raft.raft_log.committed
            && own != 0
            && message.log_term != 0
            && own != message.log_term
        {
            self.check_rollback(message.index);
        }
    }

    /// Handles a peer's report that the entry at `index` is committed, with its term or else 0. If the only
    /// voter lacks it, its disk was rolled back, and no other replica can replace it as the leader.
    pub(super) fn check_sole_voter(&mut self, peer: NodeId, index: Index, term: Term) {
        if self.leading.is_none() || !self.is_sole_voter() || self.was_forced {
            return;
        }
        let differs = term != 0 && self.term_at(index).is_some_and(|own| own != term);
        if (index > self.last_index() || differs) && self.conf.contains(peer) {
            self.check_rollback(index);
        }
    }

    /// Marks this replica as lost and starts a new incarnation.
    pub(super) fn lose(&mut self) {
        self.reached.mark(RarePath::ReplicaLost);
        let end = (self.raft.raft_log.last_term(), self.last_index());
        let loss = self.loss.get_or_insert(Loss {
            forgot_votes: false,
            bound: end,
            barrier: None,
            installing: false,
            knows_members: true,
        });
        (loss.bound, loss.barrier) = (loss.bound.max(end), None);
        self.life = match self.life {
            0 => (self.prng.next_u64() >> LIFE_COUNT_BITS << LIFE_COUNT_BITS) + 1,
            life => life + 1,
        };
        self.state_changed = true;
        // Drop the old incarnation's unsent acknowledgements.
        self.raft.msgs.retain(|m| m.get_msg_type() != MessageType::MsgAppendResponse);
        if self.raft.state != StateRole::Follower {
            let term = self.raft.term;
            self.raft.become_follower(term, 0);
            self.settle();
        }
    }

    /// Whether to hide this message from the engine, because a lost replica must not act on it.
    pub(super) fn must_ignore(&mut self, message: &Message) -> bool {
        let Some(loss) = &self.loss else { return false };
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let refused = loss.forgot_votes || (message.log_term, message.index) < loss.bound;
                self.reached.mark_if(refused, RarePath::VoteRefusedLost);
                refused
            }
            MessageType::MsgTimeoutNow => {
                self.reached.mark(RarePath::TransferRejected);
                true
            }
            MessageType::MsgAppend => !loss.knows_members && !message.entries.is_empty(),
            _ => false,
        }
    }

    /// Keeps the engine from campaigning while that is unsafe. Call before each tick.
    pub(super) fn suppress_campaign(&mut self) {
        // A leader's election timer only paces its quorum checks.
        if self.raft.state != StateRole::Leader
            && (self.loss.is_some() || self.would_lead_early())
            && self.raft.election_elapsed + 1 >= self.raft.randomized_election_timeout()
        {
            let term = self.raft.term;
            self.raft.become_follower(term, 0);
            self.settle();
            self.ask_to_fill_gap();
        }
    }

    /// Sends `Lost` to the leader that was just heard from.
    pub(super) fn ask_barrier(&mut self, leader: NodeId) {
        let term = self.raft.term;
        if let Some(loss) = self.loss.as_ref().filter(|_| self.raft.leader_id == leader) {
            let (life, forgot_votes) = (self.life, loss.forgot_votes);
            let (last, agreed) = (self.last_index(), self.raft.raft_log.committed);
            let agreed = (agreed, self.term_at(agreed).unwrap_or(0));
            let own = Own::Lost { term, life, forgot_votes, last, agreed };
            self.own_durable.push((leader, encode_own(&own)));
        }
    }

    /// Handles the leader's `Found` for this incarnation.
    pub(super) fn on_found(
        &mut self,
        barrier: Option<Index>,
        agreed: Index,
        (conf_index, conf): (Index, Conf),
    ) {
        let term = self.raft.term;
        let Some(loss) = &mut self.loss else { return };
        // Keep a term's first barrier: later ones would be a moving target.
        let known = loss.barrier.filter(|(of, _)| *of == term);
        loss.barrier = known.or(barrier.map(|barrier| (term, barrier)));
        if !loss.knows_members && agreed >= self.void {
            self.reached.mark(RarePath::MembersLearned);
            (loss.knows_members, self.state_changed) = (true, true);
        }
        if conf_index > self.conf_index {
            self.set_conf(conf_index, conf);
        }
        self.check_recovered();
    }

    /// Ends the lost state if the replica has caught up.
    pub(super) fn check_recovered(&mut self) {
        let Some(loss) = self.loss.as_ref().filter(|loss| !loss.installing) else { return };
        let persisted = self.raft.raft_log.persisted;
        let end = (self.raft.raft_log.term(persisted).unwrap_or(0), persisted);
        let held = !loss.forgot_votes && loss.knows_members && end >= loss.bound;
        let told = loss
            .barrier
            .is_some_and(|(term, barrier)| term == self.raft.term && self.commit() >= barrier);
        if held || told {
            let path = if held { RarePath::RecoveredByLog } else { RarePath::RecoveredByBarrier };
            self.reached.mark(path);
            if loss.forgot_votes && self.raft.vote == 0 {
                self.raft.vote = self.raft.leader_id;
            }
            (self.loss, self.runs) = (None, Vec::new());
            // The entries in memory have been rewritten where necessary.
            self.void = self.void.min(self.raft.store().first() - 1);
            self.state_changed = true;
        }
    }

    /// Adds the incarnation to the engine's reply, and removes what a lost replica must not
    /// confirm.
    pub(super) fn mark_answer(&self, message: &mut Message) {
        let forgot_votes = self.loss.as_ref().is_some_and(|loss| loss.forgot_votes);
        match message.get_msg_type() {
            MessageType::MsgAppendResponse => {
                if self.life != 0 {
                    message.context = self.life.to_le_bytes().to_vec().into();
                }
                if forgot_votes && !message.reject {
                    message.index = message.index.min(message.commit);
                }
            }
            MessageType::MsgHeartbeatResponse if forgot_votes => {
                message.context = Vec::new().into();
            }
            _ => {}
        }
    }

    /// See [`Log::begin_install`](crate::Log::begin_install).
    pub(super) fn prepare_install(&mut self) {
        self.lose();
        if let Some(loss) = &mut self.loss {
            loss.installing = true;
        }
    }

    /// See [`Log::install`](crate::Log::install).
    pub(super) fn begin_after(&mut self, applied: Index, term: Term) {
        let prepared = self.loss.as_mut().map(|loss| std::mem::take(&mut loss.installing));
        assert_eq!(prepared, Some(true), "install was called without begin_install");
        if term > self.raft.term {
            self.raft.become_follower(term, 0);
            self.settle();
        }
        let log = &mut self.raft.raft_log;
        // The engine reports term 0 for compacted positions, which an empty snapshot would match.
        // The journal may also have trimmed entries that the old table had and the snapshot lacks.
        let is_kept = applied >= self.compactable;
        if is_kept && log.persisted >= applied && log.store.term(applied) == Ok(term) {
            log.committed = log.committed.max(applied);
            log.applied = log.applied.max(applied);
            self.reached.mark(RarePath::SnapshotKeptLog);
        } else {
            if log.last_index() > applied {
                self.reached.mark(RarePath::SnapshotCutLog);
                self.lose();
            }
            let log = &mut self.raft.raft_log;
            log.store.restart(applied, term);
            log.unstable.entries.clear();
            log.unstable.entries_size = 0;
            log.unstable.offset = applied + 1;
            (log.persisted, log.committed, log.applied) = (applied, applied, applied);
            self.written.iter_mut().for_each(|written| written.last = None);
            (self.void, self.state_changed) = (self.void.max(applied), true);
            if let Some(loss) = &mut self.loss {
                loss.knows_members = false;
            }
        }
        (self.delivered, self.applied, self.compactable) = (applied, applied, applied);
        (self.rebuilding, self.ended) = (false, None);
        self.settle();
        self.check_recovered();
        if self.raft.leader_id != 0 {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgAppendResponse);
            (message.to, message.from) = (self.raft.leader_id, self.id);
            (message.term, message.index) = (self.raft.term, applied);
            message.commit = self.raft.raft_log.committed;
            self.raft.msgs.push(message);
        }
    }

    // --- its leader --------------------------------------------------------------------------

    /// Handles a peer's `Lost` in the term that this replica leads.
    pub(super) fn on_lost(&mut self, from: NodeId, life: u64, forgot_votes: bool, last: Index) {
        let known = self.lost_peers.get(&from).map(|lost_peer| lost_peer.life);
        if known.is_some_and(|known| comes_after(known, life)) {
            return;
        }
        if known != Some(life) {
            self.begin_life(from, life, forgot_votes, last);
        }
        if forgot_votes {
            self.doubt(from);
        }
        let Some(lost_peer) = self.lost_peers.get_mut(&from) else { return };
        // The incarnation may be known from an acknowledgement, which does not mention lost votes.
        lost_peer.wants_marker |= forgot_votes;
        let commit = self.raft.raft_log.committed;
        let barrier = match lost_peer.marker {
            Some(marker) => (commit >= marker).then_some(marker),
            None if lost_peer.wants_marker => None,
            None => self.raft.commit_to_current_term().then_some(commit),
        };
        let (term, agreed, conf_index) = (self.raft.term, commit, self.conf_index);
        let conf = self.conf.clone();
        let own = Own::Found { term, life, barrier, agreed, conf_index, conf };
        self.own_now.push((from, encode_own(&own)));
        // Send an append, which carries the commit index.
        self.unsent = true;
    }

    /// Keeps the voters that wait for their barrier out of the quorum check. If the others cannot commit it,
    /// this leader is of no use, and would keep an operator from recovering the group.
    pub(super) fn discount_lost_peers(&mut self) {
        let commit = self.raft.raft_log.committed;
        for (peer, lost) in &self.lost_peers {
            if lost.marker.is_some_and(|marker| commit < marker)
                && self.raft.prs().conf().voters().contains(*peer)
                && let Some(progress) = self.raft.mut_prs().get_mut(*peer)
            {
                progress.recent_active = false;
            }
        }
    }

    /// Returns the barrier entry of a peer that forgot its votes, once it has an index.
    pub(super) fn marker_for(&self, peer: NodeId) -> Option<Index> {
        self.lost_peers.get(&peer)?.marker
    }

    /// Appends the barrier entry for lost peers that forgot their votes.
    pub(super) fn append_markers(&mut self) {
        let wanted = |lost_peer: &LostPeer| lost_peer.wants_marker && lost_peer.marker.is_none();
        if self.lost_peers.values().any(wanted) {
            self.reached.mark(RarePath::MarkerAppended);
            let index = self.submit(Vec::new());
            for lost_peer in self.lost_peers.values_mut().filter(|lost_peer| wanted(lost_peer)) {
                lost_peer.marker = Some(index);
            }
        }
    }

    /// Resets a peer's progress for a new incarnation whose log ends at `last`.
    fn begin_life(&mut self, peer: NodeId, life: u64, forgot_votes: bool, last: Index) {
        let end = self.raft.store().last();
        let Some(progress) = self.raft.mut_prs().get_mut(peer) else { return };
        progress.matched = 0;
        progress.become_probe();
        progress.next_idx = last.min(end) + 1;
        progress.recent_active = true;
        self.lost_peers.insert(peer, LostPeer { life, marker: None, wants_marker: forgot_votes });
        self.unsent = true;
    }

    /// Whether an acknowledgement comes from another incarnation than the known one. A later one is
    /// recorded here, since it may have recovered without ever sending `Lost`.
    pub(super) fn is_of_another_life(&mut self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgAppendResponse {
            return false;
        }
        let Some(lost_peer) = self.lost_peers.get(&message.from) else { return false };
        let life = message.context.as_ref().try_into().map_or(0, u64::from_le_bytes);
        if life == lost_peer.life {
            return false;
        }
        self.reached.mark(RarePath::OldLifeIgnored);
        if message.term == self.raft.term && comes_after(life, lost_peer.life) {
            let last = if message.reject { message.reject_hint } else { message.index };
            self.begin_life(message.from, life, false, last);
        }
        true
    }

    /// Appends an internal or proposed entry and returns its index.
    pub(super) fn append(&mut self, payload: Vec<u8>) -> Index {
        let (index, term) = (self.raft.store().last() + 1, self.raft.term);
        let taken = self.raft.append_entry(&mut [super::engine_entry(index, term)]);
        assert!(taken, "the engine refused an entry though it has no size limit");
        self.raft.mut_store().push(term, Arc::new(payload));
        self.unsent = true;
        index
    }
}

/// Whether `life` is a later incarnation than `other`, of the same process or disk.
fn comes_after(life: u64, other: u64) -> bool {
    life >> LIFE_COUNT_BITS == other >> LIFE_COUNT_BITS && life > other
}
