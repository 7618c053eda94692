//! Serves followers whose next entries were evicted from memory.
//!
//! The node reads the entries from its journal, and they are sent as an ordinary append. The engine
//! sees only the follower's reply.
//!
//! The journal may also hold a branch that a snapshot replaced. So the log remembers the terms of
//! the entries that it evicts, and sends only entries that match: index and term identify an entry
//! (Raft, section 5.3).

use super::{RaftLog, wire};
use crate::{Entry, Log};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Term};
use raft::eraftpb::{Message, MessageType};
use std::collections::VecDeque;

/// Terms whose evicted entries a log can verify.
/// At the bound: a follower or archiver that needs an older one gets a snapshot.
const EVICTED_TERMS_MAX: usize = 1_024;

/// The terms of the evicted entries, each with its first known index. Never empty.
#[derive(Debug)]
pub(super) struct EvictedTerms {
    starts: VecDeque<(Index, Term)>,
    withheld: Index,
}

impl EvictedTerms {
    pub(super) fn new(index: Index, term: Term) -> Self {
        Self { starts: VecDeque::from([(index, term)]), withheld: 0 }
    }

    #[inline]
    pub(super) fn push(&mut self, index: Index, term: Term) {
        if self.starts.back().is_some_and(|(_, last)| *last == term) {
            return;
        }
        if self.starts.len() == EVICTED_TERMS_MAX {
            self.starts.pop_front();
        }
        self.starts.push_back((index, term));
    }

    /// Keeps the entries up to `index`, which must be evicted, from followers.
    pub(super) fn withhold(&mut self, index: Index) {
        self.withheld = self.withheld.max(index);
    }

    fn first(&self) -> Index {
        self.starts[0].0.max(self.withheld)
    }

    fn term(&self, index: Index) -> Option<Term> {
        self.starts.iter().rfind(|(start, _)| *start <= index).map(|(_, term)| *term)
    }
}

impl RaftLog {
    /// Returns the index after which evicted entries may still be sent.
    pub(super) fn serves_after(&self) -> Index {
        self.raft.store().evicted().first().max(self.floor)
    }

    /// See [`Log::lacks_evicted`].
    pub(super) fn evicted_position(&self, peer: NodeId) -> Option<Index> {
        self.leading?;
        let after = self.raft.prs().get(peer)?.next_idx.checked_sub(1)?;
        // An empty replica needs all data, of which a snapshot is the shorter form.
        (self.serves_after().max(1)..self.raft.store().first() - 1)
            .contains(&after)
            .then_some(after)
    }

    /// See [`Log::send_evicted`].
    pub(super) fn append_evicted(&mut self, peer: NodeId, entries: &[Entry]) -> bool {
        let Some(after) = self.evicted_position(peer) else { return false };
        let count = self.count_own(after, entries);
        let Some(log_term) = self.known_term(after).filter(|_| count > 0) else { return false };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        (message.to, message.index, message.log_term) = (peer, after, log_term);
        (message.term, message.commit) = (self.raft.term, self.raft.raft_log.committed);
        self.understate_commit(&mut message, after + count as Index);
        let mut bytes = wire::encode_append(&message, self.floor, &entries[..count]);
        wire::set_pace(&mut bytes, self.pace.own_ms);
        let is_durable = self.durable_term == self.raft.term;
        let queue = if is_durable { &mut self.own_now } else { &mut self.own_durable };
        queue.push((peer, bytes));
        self.reached.mark(RarePath::SentFromJournal);
        true
    }

    /// Lowers a rejection's hint past the evicted entries of later terms than the follower's. The
    /// engine does this only in memory, and would probe the rest one entry at a time.
    pub(super) fn skip_evicted_conflicts(&self, reply: &mut Message) {
        let mut terms = self.raft.store().evicted().starts.iter();
        if reply.reject
            && reply.log_term > 0
            && let Some((start, _)) = terms.find(|(_, term)| *term > reply.log_term)
        {
            reply.reject_hint = reply.reject_hint.min(start.saturating_sub(1));
        }
    }

    /// Reports a follower that still lags after its reply, without waiting for the next heartbeat.
    pub(super) fn continue_evicted(&mut self, peer: NodeId) {
        if self.evicted_position(peer).is_some() {
            self.raft.send_append(peer);
        }
    }

    /// Counts the first `entries` that follow `after` in this log.
    pub(super) fn count_own(&self, after: Index, entries: &[Entry]) -> usize {
        let is_ours = |(index, entry): &(Index, &Entry)| {
            entry.index == *index && self.known_term(*index) == Some(entry.term)
        };
        (after + 1..).zip(entries).take_while(is_ours).count()
    }

    pub(super) fn known_term(&self, index: Index) -> Option<Term> {
        let store = self.raft.store();
        if index < store.first() { store.evicted().term(index) } else { self.term_at(index) }
    }
}
