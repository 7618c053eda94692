//! Membership: voters, learners and configuration changes.
//!
//! A membership change is an ordinary entry whose payload is the new configuration:
//!
//! ```text
//! 0xC0 │ voters │ outgoing │ learners │ next learners     each: count │ count × id, in varints
//! ```
//!
//! If more than one voter changes, the group enters *joint consensus*: every decision needs a
//! majority of both the old (`outgoing`) and the new voters. Voters being demoted are `next
//! learners` meanwhile. Once that entry is committed, the leader proposes the one that ends the
//! joint phase (Ongaro's thesis, 4.3). A leader proposes no change until it has committed an entry
//! of its own term and all earlier changes.
//!
//! A configuration takes effect only when its entry is known to be committed, so truncation never
//! rolls one back. The state record holds the latest configuration and its index. If the record
//! reaches the disk without the entry, the entry arrives again and has no effect. If the entry
//! reaches the disk without the record, it is found in the log, which keeps it until the record is
//! durable.
//!
//! A change is proposed only after the previous one is committed, so all changes in a log but the
//! last are committed. A restarted replica is therefore at most one change behind its own log, and
//! quorums of consecutive configurations intersect. A replica whose snapshot skipped a change
//! learns the configuration from the leader before it votes (`lost`).

use super::lease::Promise;
use super::{INFLIGHT_MESSAGES_MAX, RaftLog};
use crate::{Log, Members};
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfState};
use raft::{Changer, ProgressTracker, StateRole};

/// The first byte of a membership change. No data entry starts with it.
pub(super) const MEMBERS_FORMAT: u8 = 0xC0;

/// Whether an entry is a membership change.
pub fn is_change(payload: &[u8]) -> bool {
    payload.first() == Some(&MEMBERS_FORMAT)
}

/// A configuration. Each list is ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Conf {
    voters: Vec<NodeId>,
    outgoing: Vec<NodeId>,
    learners: Vec<NodeId>,
    learners_next: Vec<NodeId>,
}

impl Conf {
    pub(super) fn of_voters(voters: &[NodeId]) -> Self {
        Self { voters: sorted(voters), ..Self::default() }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for list in [&self.voters, &self.outgoing, &self.learners, &self.learners_next] {
            put_varint(out, list.len() as u64);
            list.iter().for_each(|id| put_varint(out, *id));
        }
    }

    /// Returns `None` for a malformed or inconsistent configuration.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut lists: [Vec<NodeId>; 4] = Default::default();
        for list in &mut lists {
            let count = usize::try_from(reader.varint()?).ok()?;
            if count > reader.rest().len() {
                return None;
            }
            for _ in 0..count {
                let id = reader.varint()?;
                if id == 0 || list.last().is_some_and(|last| *last >= id) {
                    return None;
                }
                list.push(id);
            }
        }
        let [voters, outgoing, learners, learners_next] = lists;
        let conf = Self { voters, outgoing, learners, learners_next };
        let disjoint = conf.learners.iter().all(|id| !conf.votes(*id));
        let next = conf.learners_next.iter().all(|id| conf.outgoing.contains(id));
        (!conf.voters.is_empty() && disjoint && next).then_some(conf)
    }

    /// Decodes the configuration in a membership change.
    pub(super) fn of_entry(payload: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(payload.strip_prefix(&[MEMBERS_FORMAT])?);
        Self::decode(&mut reader).filter(|_| reader.is_empty())
    }

    pub(super) fn to_entry(&self) -> Vec<u8> {
        let mut payload = vec![MEMBERS_FORMAT];
        self.encode(&mut payload);
        payload
    }

    /// Whether `id` is a current or outgoing voter.
    pub(super) fn votes(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.votes(id) || self.learners.contains(&id)
    }

    /// Whether two nodes are a majority of the voters, and of the outgoing ones.
    pub(super) fn is_quorum_of_two(&self, a: NodeId, b: NodeId) -> bool {
        let is_majority =
            |of: &[NodeId]| 2 * of.iter().filter(|id| [a, b].contains(id)).count() > of.len();
        is_majority(&self.voters) && (self.outgoing.is_empty() || is_majority(&self.outgoing))
    }

    /// Whether `id` is the only member.
    pub(super) fn is_only(&self, id: NodeId) -> bool {
        self.voters == [id] && self.outgoing.is_empty() && self.learners.is_empty()
    }

    /// Returns the zero-based rank of `id` among the possible successors of `leader`, and the last
    /// rank. The order rotates by shard, which spreads a dead node's leaderships.
    pub(super) fn place_in_line(
        &self,
        id: NodeId,
        leader: NodeId,
        shard: ShardId,
        preferred: &[NodeId],
    ) -> Option<(u64, u64)> {
        let mut line = Vec::from_iter(self.voters.iter().filter(|voter| **voter != leader));
        let offset = (shard as usize).checked_rem(line.len())?;
        line.rotate_right(offset);
        line.sort_by_key(|voter| !preferred.contains(voter));
        Some((line.iter().position(|voter| **voter == id)? as u64, line.len() as u64 - 1))
    }

    /// Whether the voters that satisfy `is_there` form a quorum.
    pub(super) fn is_quorum(&self, is_there: impl Fn(NodeId) -> bool) -> bool {
        let most = |ids: &[NodeId]| ids.iter().filter(|id| is_there(**id)).count() * 2 > ids.len();
        most(&self.voters) && (self.outgoing.is_empty() || most(&self.outgoing))
    }

    pub(super) fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns the next configuration on the way to `members`.
    fn toward(&self, members: &Members) -> Self {
        let (voters, mut learners) = (sorted(&members.voters), sorted(&members.learners));
        learners.retain(|id| !voters.contains(id));
        let gone = self.voters.iter().filter(|id| !voters.contains(id)).count();
        let new = voters.iter().filter(|id| !self.voters.contains(id)).count();
        if gone + new <= 1 {
            return Self { voters, learners, ..Self::default() };
        }
        let (learners_next, learners) =
            learners.into_iter().partition(|id| self.voters.contains(id));
        Self { voters, outgoing: self.voters.clone(), learners, learners_next }
    }

    /// Returns the configuration that ends joint consensus.
    fn left(&self) -> Self {
        let learners = sorted(&[&self.learners[..], &self.learners_next[..]].concat());
        Self { voters: self.voters.clone(), learners, ..Self::default() }
    }

    pub(super) fn members(&self) -> Members {
        let learners = self.left().learners;
        Members { voters: self.voters.clone(), learners, outgoing: self.outgoing.clone() }
    }

    pub(super) fn to_engine(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.outgoing.clone(),
            learners_next: self.learners_next.clone(),
            ..ConfState::default()
        }
    }

    /// Builds the engine's progress tracker, with every peer probed from `next`.
    fn tracker(&self, next: Index) -> ProgressTracker {
        let change = |kind: ConfChangeType, id: &NodeId| {
            let mut change = ConfChangeSingle { node_id: *id, ..ConfChangeSingle::default() };
            change.set_change_type(kind);
            change
        };
        let add = |id| change(ConfChangeType::AddNode, id);
        let follow = |id| change(ConfChangeType::AddLearnerNode, id);
        let mut tracker = ProgressTracker::new(INFLIGHT_MESSAGES_MAX);
        let before = if self.is_joint() { &self.outgoing } else { &self.voters };
        for id in before {
            let step = Changer::new(&tracker).simple(&[add(id)]);
            let (conf, peers) = step.expect("one voter more is a simple change");
            tracker.apply_conf(conf, peers, next);
        }
        let learners = self.learners.iter().chain(&self.learners_next).map(follow);
        let step = if self.is_joint() {
            let mut changes: Vec<_> =
                before.iter().map(|id| change(ConfChangeType::RemoveNode, id)).collect();
            changes.extend(self.voters.iter().map(add));
            changes.extend(learners);
            Changer::new(&tracker).enter_joint(false, &changes)
        } else {
            Changer::new(&tracker).simple(&learners.collect::<Vec<_>>())
        };
        let (conf, peers) = step.expect("a configuration is checked when it is made and decoded");
        tracker.apply_conf(conf, peers, next);
        tracker
    }
}

fn sorted(ids: &[NodeId]) -> Vec<NodeId> {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    ids.dedup();
    ids
}

impl RaftLog {
    /// Whether a membership change is uncommitted or in its joint phase.
    pub(super) fn change_in_progress(&self) -> bool {
        self.conf.is_joint() || self.has_uncommitted_change()
    }

    fn has_uncommitted_change(&self) -> bool {
        self.raft.store().first_change().is_some() || self.waiting.has_change()
    }

    /// Proposes a change towards `members`. Returns `None` if none is allowed yet.
    pub(super) fn change_members(&mut self, members: &Members) -> Option<Index> {
        assert!(!members.voters.is_empty(), "a group needs at least one voter");
        let is_early = self.change_in_progress() || !self.raft.commit_to_current_term();
        if is_early || !self.may_all_vote(members) {
            return None;
        }
        let conf = self.conf.toward(members);
        if conf == self.conf {
            return Some(self.conf_index);
        }
        Some(self.submit(conf.to_entry()))
    }

    /// Ends a joint configuration as soon as it has been committed.
    pub(super) fn leave_joint(&mut self) {
        if self.conf.is_joint()
            && !self.has_uncommitted_change()
            && self.raft.commit_to_current_term()
        {
            self.submit(self.conf.left().to_entry());
        }
    }

    /// Applies the next committed membership change. Returns `false` if there is none.
    pub(super) fn follow_change(&mut self) -> bool {
        let agreed = self.raft.raft_log.committed;
        let store = self.raft.mut_store();
        let Some(index) = store.first_change().filter(|index| *index <= agreed) else {
            return false;
        };
        store.pop_change();
        if index > self.conf_index {
            let slot = store.get(index).expect("entries stay until they are committed");
            let conf = Conf::of_entry(&slot.payload).expect("checked when it joined the log");
            self.set_conf(index, conf);
        }
        true
    }

    /// Makes `conf`, committed at `index`, the configuration.
    pub(super) fn set_conf(&mut self, index: Index, conf: Conf) {
        let mut tracker = conf.tracker(self.raft.raft_log.last_index().max(1));
        for (id, progress) in tracker.iter_mut() {
            match self.raft.prs().get(*id) {
                Some(known) => *progress = known.clone(),
                // The node may have been a member before, with a replica that has since been
                // removed.
                None => self.doubt(*id),
            }
        }
        *self.raft.mut_prs() = tracker;
        self.waiting.forget_peers();
        let stays = match self.raft.state {
            StateRole::Follower => true,
            StateRole::Leader => conf.votes(self.id),
            // The votes so far were counted under the old configuration.
            StateRole::PreCandidate | StateRole::Candidate => false,
        };
        // A group that shrinks to one member keeps its timers until the replica restarts.
        self.alone &= conf.is_only(self.id);
        (self.conf, self.conf_index, self.state_changed) = (conf, index, true);
        self.unsaved_change = Some((self.last_seq + 1, index));
        if !stays {
            let term = self.raft.term;
            self.raft.become_follower(term, 0);
        }
        self.raft.post_conf_change();
        // Announce the commit now. Followers use the old configuration until they learn of it, and
        // would be stuck if this node were one of two voters and failed.
        self.raft.ping();
    }

    /// See [`Log::force_sole_voter`]. The configuration gets the index of the next term's opening entry,
    /// which makes it newer than the old one.
    pub(super) fn become_only_voter(&mut self) -> Option<Index> {
        let unfit = self.loss.as_ref().is_some_and(|loss| loss.installing) || self.rebuilding;
        let is_durable = self.raft.raft_log.persisted == self.last_index();
        if self.leading.is_some() || unfit || !is_durable {
            return None;
        }
        self.reached.mark(RarePath::ForcedSoleVoter);
        self.was_forced = true;
        if self.loss.take().is_some() {
            self.void = self.void.min(self.raft.store().first() - 1);
        }
        let index = self.last_index() + 1;
        // Discard uncommitted membership changes.
        while self.raft.store().first_change().is_some() {
            self.raft.mut_store().pop_change();
        }
        let term = self.raft.term;
        self.raft.become_follower(term, 0);
        self.set_conf(index, Conf::of_voters(&[self.id]));
        self.promise = Promise::new(true, None);
        self.campaign();
        Some(index)
    }

    /// Whether a campaign would succeed before this replica's log is durable, which makes the
    /// engine panic. Vote requests wait for the last write, but a sole voter sends none.
    pub(super) fn would_lead_early(&self) -> bool {
        let log = &self.raft.raft_log;
        self.is_sole_voter() && log.persisted < log.last_index()
    }

    pub(super) fn follows_sole_voter(&self) -> bool {
        matches!(self.conf.voters[..], [voter] if voter != self.id)
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.conf.voters == [self.id] && !self.conf.is_joint()
    }

    /// Returns the most up-to-date voter, preferring recently active ones.
    pub(super) fn best_successor(&self) -> Option<NodeId> {
        self.leading?;
        let peers = self.raft.prs().iter().filter(|(id, _)| {
            **id != self.id && self.conf.voters.contains(id) && !self.is_gone(**id)
        });
        // A peer that was lost in this term may still be, and would reject the transfer.
        let is_sound = |id: &NodeId| !self.lost_peers.contains_key(id);
        peers
            .max_by_key(|(id, peer)| {
                let is_current = peer.state == raft::ProgressState::Replicate;
                let is_preferred = is_current && self.pace.preferred.contains(id);
                (
                    peer.recent_active,
                    is_sound(id),
                    is_preferred,
                    peer.matched,
                    std::cmp::Reverse(**id),
                )
            })
            .map(|(id, _)| *id)
    }
}
