//! Fills a gap in a damaged log from other replicas while the group has no leader (Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", 2018).
//!
//! A replica whose journal has a gap is lost (`lost`), and its log ends before the gap. If every replica
//! has one, none may campaign. So each keeps the readable *runs* of entries after its gaps, and asks the
//! others what follows its own last entry:
//!
//! ```text
//! lost replica                                  any replica
//!   ├── Gap { index and term of its last entry } ─▶│ looks in its log and its runs
//!   │ ◀────────── Fill { that position, entries } ─┤
//!   │ appends them, then what follows in its own runs; recovers at its old last entry
//! ```
//!
//! # Why this is safe
//!
//! An index and a term identify an entry and all before it. An entry is taken only if it is known to follow
//! the log's last one: they are adjacent in some replica's log or run, or have the same term, whose leader
//! appended both. The log thus stays a prefix of a leader's, which is all that elections rely on. Nothing
//! is acknowledged.
//!
//! A fill may bring entries that a later leader has replaced. A replica that knows that leader's first
//! entry answers the next request from there. The asker truncates its log only for a term in which it had
//! entries itself, which proves that the truncated ones were not in its old log.

use super::elections::{NEWER_LOG_BYTES_MAX, NewerLog};
use super::wire::{Own, encode_own};
use super::{RaftLog, store};
use crate::{Entry, Log};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Term};
use raft::Storage as _;
use std::sync::Arc;

type Entries = Vec<(Term, Arc<Vec<u8>>)>;

impl RaftLog {
    /// Whether this replica may extend its log without a leader.
    fn fills_gaps(&self) -> bool {
        let is_waiting = self.loss.as_ref().is_some_and(|it| it.knows_members && !it.installing);
        is_waiting && self.raft.leader_id == 0
    }

    fn end(&self) -> (Index, Term) {
        (self.last_index(), self.raft.raft_log.last_term())
    }

    /// Asks the other replicas for the entries after this one's last.
    pub(super) fn ask_to_fill_gap(&mut self) {
        if self.loss.is_none() {
            return;
        }
        let own = encode_own(&Own::Gap { after: self.end() });
        let members = self.members();
        for peer in [members.voters, members.outgoing, members.learners].concat() {
            self.own_now.extend((peer != self.id).then(|| (peer, own.clone())));
        }
    }

    pub(super) fn on_gap(&mut self, from: NodeId, after: (Index, Term)) {
        if self.raft.leader_id == from && !self.raft.promotable() {
            // A learner never campaigns, so it would go on naming that leader.
            let term = self.raft.term;
            self.raft.become_follower(term, 0);
            self.settle();
        }
        let after = self.end_of_term(after).unwrap_or(after);
        let entries = self.entries_following(after);
        if let Some(&(term, _)) = entries.last() {
            let own = Own::Fill(NewerLog { term, after, commit: 0, entries });
            self.own_durable.push((from, encode_own(&own)));
        }
    }

    pub(super) fn on_fill(&mut self, fill: NewerLog) {
        let mut entries = fill.entries;
        let before = self.end();
        if !self.fills_gaps() {
            return;
        } else if fill.after != before {
            if !entries.first().is_some_and(|(term, _)| self.had_term_after(fill.after, *term)) {
                return;
            }
            // A leader may have seen the entries that are truncated.
            self.lose();
        }
        // The sender's log may end in entries that a later leader has replaced, and nothing follows those.
        let mut positions = (fill.after.0 + 1..).zip(&entries);
        let replaced =
            positions.position(|(index, (term, _))| self.term_in_runs(index) > Some(*term));
        entries.truncate(replaced.unwrap_or(entries.len()));
        let mut after = fill.after;
        while self.extend(after, entries) {
            after = self.end();
            entries = self.entries_following(after);
        }
        if before != self.end() {
            self.reached.mark(RarePath::GapFilled);
            self.ask_to_fill_gap();
        }
    }

    /// Returns the position before `index` after which an entry of a later term than `term` follows.
    fn end_of_term(&self, (index, term): (Index, Term)) -> Option<(Index, Term)> {
        let store = self.raft.store();
        let logged = (store.first() - 1..=index.min(store.last())).rev();
        let mut logged = logged.map_while(|at| Some((at, store.term(at).ok()?))).peekable();
        let is_replaced = logged.peek().is_some_and(|(_, own)| *own > term);
        logged.find(|(_, own)| *own <= term).filter(|_| is_replaced).or_else(|| {
            let mut pairs = self.runs.iter().flat_map(|run| run.windows(2));
            let pair = pairs.find(|it| it[0].term <= term && term < it[1].term)?;
            (pair[1].index <= index).then_some((pair[0].index, pair[0].term))
        })
    }

    /// Whether the log before the damage had an entry of `term` where the present one continues `after`.
    fn had_term_after(&self, after: (Index, Term), term: Term) -> bool {
        let log = &self.raft.raft_log;
        let had_term = self.loss.as_ref().is_some_and(|loss| loss.bound.0 == term)
            || self.runs.iter().flatten().any(|entry| entry.term == term);
        had_term
            && term > log.last_term()
            && after.0 >= log.committed
            && log.match_term(after.0, after.1)
    }

    fn term_in_runs(&self, index: Index) -> Option<Term> {
        self.runs.iter().find_map(|run| {
            run.binary_search_by_key(&index, |it| it.index).ok().map(|at| run[at].term)
        })
    }

    /// Stores the entries up to this replica's term. Returns whether there were any.
    fn extend(&mut self, (last, term): (Index, Term), mut entries: Entries) -> bool {
        entries.retain(|(term, _)| *term <= self.raft.term);
        let is_empty = entries.is_empty();
        let engine_entry = |(at, (term, _)): (Index, &(Term, _))| store::engine_entry(at, *term);
        let engine_entries = Vec::from_iter((last + 1..).zip(&entries).map(engine_entry));
        let taken = self.raft.raft_log.maybe_append(last, term, 0, &engine_entries);
        assert!(taken.is_some(), "the entries follow one of the log");
        self.adopt(last + 1, entries);
        self.settle();
        !is_empty
    }

    /// Returns entries that are known to follow the position.
    fn entries_following(&self, (index, term): (Index, Term)) -> Entries {
        let (store, mut bytes) = (self.raft.store(), 0);
        let fits = |(_, payload): &(Term, Arc<Vec<u8>>)| {
            let has_room = bytes < NEWER_LOG_BYTES_MAX;
            bytes += payload.len() + store::ENTRY_OVERHEAD_BYTES;
            has_room
        };
        if index < store.last() && store.term(index) == Ok(term) {
            let entry = |at| store.get(at).map(|it| (it.term, Arc::clone(&it.payload)));
            return (index + 1..).map_while(entry).take_while(fits).collect();
        }
        let rest = self.runs.iter().find_map(|run| {
            let at = run.binary_search_by_key(&index.checked_add(1)?, |it| it.index).ok()?;
            (run[at.saturating_sub(1)].term == term).then(|| &run[at..])
        });
        let entry = |it: &Entry| (it.term, Arc::clone(&it.payload));
        rest.unwrap_or_default().iter().map(entry).take_while(fits).collect()
    }
}
