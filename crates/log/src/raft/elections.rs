//! Paxos-style elections, for logs opened with [`ElectionRule::Paxos`].
//!
//! In Raft a candidate's log must be as up to date as its voters', so no leader is elected if the
//! only replica that reaches a majority has a stale log. In Paxos a candidate learns the missing
//! entries from its voters (phase 1 in Lamport, "Paxos Made Simple", 2001). Everything else is
//! unchanged: terms are ballots, votes still require an up-to-date log, and leaders behave alike.
//!
//! ```text
//! candidate with an old log                        voter with a newer one
//!   ├── pre-vote, says that it takes logs ──────────▶│ hears no leader: yes
//!   ├── vote of term t, says so too ────────────────▶│ no: the log is old
//!   │ ◀──────────────────────────────── refusal ─────┤
//!   │ ◀─ NewerLog { t, what follows a position that both hold } ─┤
//!   │ takes it, and campaigns in term t + 1
//! ```
//!
//! Only candidates that advertise support are sent logs. Replicas may therefore use different
//! rules.
//!
//! # Safety
//!
//! A newer log need not contain every committed entry. It does contain those committed with the
//! help of the replica that takes it. Each of these [guards](ElectionGuard) is therefore needed:
//!
//! | guard | without it |
//! |---|---|
//! | `VoteForNewLog`: a vote requires an up-to-date log; only pre-votes waive that | a leader lacks committed entries |
//! | `HandInTerm`: a voter sends its log only in the candidate's term, so no entry has a later term | entries that the candidate appends after them look older than they are |
//! | `TakeAsCandidate`: the receiver campaigned in this term and has not heard from its leader | a replica truncates entries it acknowledged to that leader, and a heartbeat commits their replacements; a leader diverges from its followers |
//! | `TakeNewer`: the log is newer than the receiver's | the receiver truncates entries that others may have compacted |
//! | `TakeBehindShared`: the entries follow a position that both logs share | a log that no leader ever had |
//! | `KeepCommitted`: the log has every entry that the candidate knows to be committed | a replica truncates applied entries |
//! | like all entries, those taken are durable before they count towards a quorum | a crash loses committed entries |
//!
//! `examples/elections` model-checks small groups and finds a counterexample for each missing
//! guard. Each also has a test in `tests/guards.rs` that fails without it. Random runs are no
//! substitute: of 400 seeds per guard, a third caught the first and none caught the others, which
//! need more terms or voters than random faults produce.

use super::wire::{Own, encode_own};
use super::{RaftLog, store};
use crate::{ElectionRule, Log};
use quorate_base::ids::NodeId;
use quorate_base::mutation::{ElectionGuard, Mutation, active};
use quorate_base::rare::RarePath;
use quorate_base::{Index, Term};
use raft::eraftpb::{Message, MessageType};
use raft::{StateRole, Storage as _};
use std::sync::Arc;

/// The context with which a vote request advertises that the candidate accepts newer logs.
const TAKES_LOGS: &[u8] = &[1];

/// Bytes of entries that a voter sends a candidate at once (at least one entry).
/// At the bound: the candidate asks again for the rest. If this part is not newer than its log,
/// Raft's rule applies.
pub(super) const NEWER_LOG_BYTES_MAX: usize = 4 << 20;

/// The entries that a voter sends to a candidate with a stale log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NewerLog {
    /// The term of the vote request.
    pub(super) term: Term,
    /// A position that both logs share.
    pub(super) after: (Index, Term),
    /// The voter's commit index.
    pub(super) commit: Index,
    /// The entries after `after`.
    pub(super) entries: Vec<(Term, Arc<Vec<u8>>)>,
}

impl NewerLog {
    fn end(&self) -> (Term, Index) {
        let last = self.after.0 + self.entries.len() as u64;
        (self.entries.last().map_or(self.after.1, |(term, _)| *term), last)
    }
}

/// The part of this replica's log that a candidate lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lacking {
    term: Term,
    after: (Index, Term),
    last: Index,
}

impl RaftLog {
    // --- the voter ---------------------------------------------------------------------------

    /// Inspects a stale candidate's request before the engine does. Rewrites a pre-vote so that it
    /// passes the log check. For a vote, which will be rejected, returns the entries that the
    /// candidate lacks.
    pub(super) fn inspect_vote_request(&mut self, message: &mut Message) -> Option<Lacking> {
        let kind = message.get_msg_type();
        let asks = matches!(kind, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote);
        if !asks
            || self.election_rule != ElectionRule::Paxos
            || *message.context != *TAKES_LOGS
            || message.commit > message.index
            || self.loss.is_some()
            || self.raft.raft_log.is_up_to_date(message.index, message.log_term)
        {
            return None;
        }
        let lacking = self.missing_entries(message);
        if kind == MessageType::MsgRequestVote && is_kept(ElectionGuard::VoteForNewLog) {
            return lacking;
        }
        if lacking.is_some() || self.lacks_committed(message) {
            let log = &self.raft.raft_log;
            (message.index, message.log_term) = (log.last_index(), log.last_term());
        }
        None
    }

    /// Whether this replica lacks the entry at the candidate's commit index, other than by
    /// compaction. If so, other replicas have a newer log than both.
    fn lacks_committed(&self, request: &Message) -> bool {
        let store = self.raft.store();
        let is_in_memory = request.commit >= store.first() - 1;
        is_in_memory && store.term(request.commit) != Ok(request.commit_term)
    }

    /// Returns the entries to send; `None` if the candidate needs a snapshot, which only leaders
    /// send.
    fn missing_entries(&self, request: &Message) -> Option<Lacking> {
        let store = self.raft.store();
        let end = (request.index, request.log_term);
        let agreed = (request.commit, request.commit_term);
        let is_held = |(index, term): &(Index, Term)| store.term(*index) == Ok(*term);
        let after = [end, agreed].into_iter().find(is_held)?;
        let (mut last, mut bytes) = (after.0, 0);
        while let Some(slot) = store.get(last + 1) {
            bytes += slot.payload.len() + store::ENTRY_OVERHEAD_BYTES;
            if bytes > NEWER_LOG_BYTES_MAX && last > after.0 {
                break;
            }
            last += 1;
        }
        let is_newer = (store.term(last).ok()?, last) > (end.1, end.0);
        is_newer.then_some(Lacking { term: request.term, after, last })
    }

    /// Sends a candidate its missing entries, if they were the only reason to deny it the vote.
    pub(super) fn send_log(&mut self, to: NodeId, lacking: Lacking) {
        let Lacking { term, after, last } = lacking;
        let is_free = self.raft.vote == 0 && self.raft.leader_id == 0;
        let is_in_term = self.raft.term == term || !is_kept(ElectionGuard::HandInTerm);
        if !is_free || !is_in_term {
            return;
        }
        let store = self.raft.store();
        let entry = |index| store.get(index).map(|slot| (slot.term, Arc::clone(&slot.payload)));
        let entries = (after.0 + 1..=last).map_while(entry).collect();
        let commit = self.raft.raft_log.committed;
        let own = Own::NewerLog(NewerLog { term, after, commit, entries });
        self.own_durable.push((to, encode_own(&own)));
        self.reached.mark(RarePath::LogHanded);
    }

    // --- the candidate -----------------------------------------------------------------------

    /// Advertises in a vote request that this replica accepts newer logs.
    pub(super) fn mark_request(&self, message: &mut Message) {
        let kind = message.get_msg_type();
        let asks = matches!(kind, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote);
        if asks && self.election_rule == ElectionRule::Paxos && message.context.is_empty() {
            message.context = TAKES_LOGS.to_vec().into();
        }
    }

    /// Updates `candidacy` after a call into the engine.
    pub(super) fn note_candidacy(&mut self) {
        let raft = &self.raft;
        if raft.state == StateRole::Candidate {
            self.candidacy = Some(raft.term);
        } else if raft.leader_id != 0 || self.candidacy != Some(raft.term) {
            self.candidacy = None;
        }
    }

    /// Takes a newer log, and campaigns with it.
    pub(super) fn on_newer_log(&mut self, newer: NewerLog) {
        let own_end = (self.raft.raft_log.last_term(), self.raft.raft_log.last_index());
        let is_shared = self.raft.store().term(newer.after.0) == Ok(newer.after.1);
        let guards = [
            (ElectionGuard::TakeAsCandidate, self.is_candidate_of(newer.term)),
            // Another voter's log may have arrived first.
            (ElectionGuard::TakeNewer, newer.end() > own_end),
            (ElectionGuard::TakeBehindShared, is_shared),
            (ElectionGuard::KeepCommitted, self.keeps_committed(&newer)),
        ];
        if self.election_rule != ElectionRule::Paxos
            || self.loss.is_some()
            || guards.into_iter().any(|(guard, holds)| !holds && is_kept(guard))
        {
            return;
        }
        let NewerLog { term, after, commit, entries } = newer;
        // Discard the votes received so far: a leader's log must be durable.
        self.raft.become_follower(term, 0);
        let engine_entries: Vec<_> = (after.0 + 1..)
            .zip(&entries)
            .map(|(at, (term, _))| store::engine_entry(at, *term))
            .collect();
        let taken = self.raft.raft_log.maybe_append(after.0, after.1, commit, &engine_entries);
        assert!(taken.is_some(), "the position before the entries was compared");
        self.adopt(after.0 + 1, entries);
        self.settle();
        self.reached.mark(RarePath::LogTaken);
        self.campaign();
    }

    /// Whether this replica campaigned in `term`, the current one, and has not heard from its
    /// leader. If so, it has acknowledged nothing in this term, and only earlier leaders rely on
    /// its log.
    fn is_candidate_of(&self, term: Term) -> bool {
        self.raft.term == term && self.candidacy == Some(term)
    }

    /// Whether `newer` has every entry that this replica knows to be committed. It may not: its
    /// leader may have been elected before the commit, by other voters.
    fn keeps_committed(&self, newer: &NewerLog) -> bool {
        let log = &self.raft.raft_log;
        let behind = newer.after.0 + 1..=log.committed;
        let mut entries = newer.entries.iter();
        behind
            .into_iter()
            .all(|at| entries.next().is_some_and(|(term, _)| log.match_term(at, *term)))
    }
}

/// Whether a guard is in force: always, unless a test has disabled it.
fn is_kept(guard: ElectionGuard) -> bool {
    !active(Mutation::Unguarded(guard))
}
