//! Collects the engine's output (records, messages, committed entries) and frees old entries.

use super::pieces::is_piece;
use super::reads::Question;
use super::restore::{State, encode_state};
use super::{RaftLog, Written, members, wire};
use crate::{Body, Entry, Log, Outputs, Record};
use quorate_base::Index;
use quorate_base::mutation::{Mutation, PaceBug, active};
use quorate_base::rare::RarePath;
use raft::StateRole;
use raft::eraftpb::{Entry as EngineEntry, Message, MessageType};
use std::sync::Arc;

/// The room for unwritten entries that a shard's engine keeps between writes.
/// At the bound: the rest is freed.
pub(super) const UNSTABLE_ROOM_MAX: usize = 128;

impl RaftLog {
    /// Hands new state and entries to the journal.
    pub(super) fn write(&mut self, out: &mut Outputs) {
        let shard = self.shard;
        let (term, vote) = (self.raft.term, self.raft.vote);
        // Only this record proves, after a crash of both nodes, that a sole voter was rolled back.
        let has_news = self.follows_sole_voter() && self.durable_commit() > self.saved_commit;
        let state = (term, vote) != self.saved || self.state_changed || has_news;
        if state {
            self.saved_commit = self.durable_commit();
            (self.saved, self.state_changed) = ((term, vote), false);
            out.persist.push(Record { shard, body: Body::State(self.state()) });
        }
        let new = self.raft.raft_log.unstable.offset;
        let held = self.raft.store().first();
        let first = self.again.take().map_or(new, |after| new.min(held.max(after + 1)));
        let first = first.min(self.predecessor_to_repeat(new).unwrap_or(first));
        let last = self.raft.raft_log.last_index();
        let mut end = None;
        if first <= last {
            let store = self.raft.store();
            for index in first..=last {
                let slot = store.get(index).expect("the store mirrors the engine's log");
                let payload = Arc::clone(&slot.payload);
                let entry = Entry { term: slot.term, index, payload };
                out.persist.push(Record { shard, body: Body::Entry(entry) });
            }
            let last_term = store.get(last).expect("just read").term;
            // A write in flight whose last entry is replaced here no longer proves durability.
            for written in self.written.iter_mut().rev() {
                match written.last {
                    Some((index, _)) if index >= first => {
                        written.last = None;
                        self.reached.mark(RarePath::WriteReplaced);
                    }
                    Some(_) => break,
                    None => {}
                }
            }
            if new <= last {
                self.raft.raft_log.stable_entries(last, last_term);
                // The engine would keep the room of its largest batch for good.
                self.raft.raft_log.unstable.entries.shrink_to(UNSTABLE_ROOM_MAX);
            }
            end = Some((last, last_term));
        }
        if state || end.is_some() {
            self.last_seq += 1;
            let term = state.then_some(term);
            self.written.push_back(Written { seq: self.last_seq, last: end, term });
        }
        out.seq = self.last_seq;
    }

    /// Returns the index before `new` if the entry at `new` starts a term. Damage between the two in the
    /// journal could hide that the earlier one was replaced, so they are written in one frame.
    fn predecessor_to_repeat(&self, new: Index) -> Option<Index> {
        let store = self.raft.store();
        let before = new.checked_sub(1).filter(|it| *it > self.compactable.max(self.void))?;
        (store.get(before)?.term != store.get(new)?.term).then_some(before)
    }

    /// Returns the commit index for the state record. Later entries may be written after that record,
    /// and until then the journal may hold conflicting ones.
    fn durable_commit(&self) -> Index {
        self.raft.raft_log.committed.min(self.raft.raft_log.persisted)
    }

    pub(super) fn state(&self) -> Vec<u8> {
        let state = State {
            term: self.raft.term,
            vote: self.raft.vote,
            commit: self.durable_commit(),
            lost: self.loss.is_some(),
            forgot_votes: self.loss.as_ref().is_some_and(|loss| loss.forgot_votes),
            life: self.life,
            void: self.void,
            bound: self.loss.as_ref().map_or((0, 0), |loss| loss.bound),
            knows_members: self.loss.as_ref().is_none_or(|loss| loss.knows_members),
            conf_index: self.conf_index,
            conf: None,
            promise_tick_ms: self.promise.recorded_tick_ms(),
        };
        encode_state(&state, &self.conf)
    }

    /// Starts a read round, if one is needed and possible.
    pub(super) fn ask(&mut self) {
        let leads = self.raft.state == StateRole::Leader;
        let can = if leads { self.raft.commit_to_current_term() } else { self.raft.leader_id != 0 };
        if !self.reads.wants_round() || !can {
            return;
        }
        let mut question = Question::default();
        question[..8].copy_from_slice(&self.id.to_le_bytes());
        question[8..].copy_from_slice(&self.next_question.to_le_bytes());
        self.next_question = self.next_question.wrapping_add(1);
        let entry = EngineEntry { data: question.to_vec().into(), ..EngineEntry::default() };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgReadIndex);
        message.set_entries(vec![entry].into());
        let asked = self.reads.begin(question, self.now, self.pace_ms());
        self.call(message);
        if let Some(asked) = asked.filter(|_| leads) {
            self.raft.msgs.retain(|it| *it.context != question || asked.contains(&it.to));
        }
    }

    /// Confirms reads by this leader's appends. Call this before [`Self::write`]: the entries that the
    /// journal has not been given have not been sent either.
    pub(super) fn confirm_reads_by_appends(&mut self) {
        if self.alone || self.leading.is_none() || !self.raft.commit_to_current_term() {
            return;
        }
        let log = &self.raft.raft_log;
        self.reads.on_committed(log.committed);
        // A sole voter confirms reads at once.
        if log.unstable.offset <= log.last_index() && !self.raft.prs().is_singleton() {
            self.reads.wait_behind(log.unstable.offset, self.now.mono, self.pace_ms());
        }
    }

    /// Encodes all outgoing messages and decides which must wait for the sync.
    pub(super) fn send(&mut self, out: &mut Outputs) {
        let all_durable = self.written.is_empty();
        out.send_now.append(&mut self.own_now);
        let waiting = if all_durable { &mut out.send_now } else { &mut out.send_durable };
        waiting.append(&mut self.own_durable);
        if self.raft.msgs.is_empty() {
            return;
        }
        self.refresh_floor();
        let term_is_durable = self.durable_term == self.raft.term;
        for mut message in std::mem::take(&mut self.raft.msgs) {
            self.mark_answer(&mut message);
            self.mark_request(&mut message);
            self.shorten_repeated_probe(&mut message);
            if let Some(last) = message.entries.last().map(|entry| entry.index) {
                self.understate_commit(&mut message, last);
            }
            let Some(mut bytes) = wire::encode(&message, self.floor, self.raft.store()) else {
                continue;
            };
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                self.sleep.announced_floor = self.floor;
            }
            wire::set_pace(&mut bytes, self.pace.own_ms);
            let waits = match message.get_msg_type() {
                MessageType::MsgRequestVote | MessageType::MsgRequestVoteResponse => true,
                MessageType::MsgAppendResponse => !active(Mutation::AckUnsynced),
                MessageType::MsgHeartbeatResponse => {
                    self.written.front().is_some_and(|first| first.seq <= self.promise_seq)
                        && !active(Mutation::Pace(PaceBug::PromiseBeforeSync))
                }
                _ => false,
            };
            if all_durable || (term_is_durable && !waits) {
                out.send_now.push((message.to, bytes));
            } else {
                out.send_durable.push((message.to, bytes));
            }
        }
    }

    /// Delivers the entries committed since the last call.
    pub(super) fn deliver(&mut self, out: &mut Outputs) {
        let commit = self.commit();
        out.commit = commit;
        let early = self.leading.is_some() && commit < self.raft.raft_log.committed;
        self.reached.mark_if(early, RarePath::CommitBeforeSync);
        if let Some(ended) = self.ended.take() {
            // The node's state has uncommitted changes, so nothing can be replayed until it has
            // rolled back. `commit` cannot yet cover entries that replaced this replica's
            // proposals, which would wrongly acknowledge those: they become durable in a later call
            // at the earliest.
            let last = self.raft.store().get(commit);
            assert!(
                last.is_none_or(|slot| slot.term <= ended),
                "entry {commit} of a later term would be mistaken for a proposal of term {ended}"
            );
            self.delivered = self.delivered.max(commit);
            self.rebuilding = true;
            out.lost_leadership = true;
            return;
        }
        if self.leading.is_none() {
            let log = &self.raft.raft_log;
            self.assemble_ahead(log.committed.min(log.persisted));
        }
        let own = self.leading.map_or(Index::MAX, |leading| leading.start);
        for index in self.delivered + 1..=commit.min(own - 1) {
            let store = self.raft.store();
            let slot = store.get(index).expect("entries stay until they are delivered");
            let (term, mut payload) = (slot.term, Arc::clone(&slot.payload));
            if members::is_change(&payload) {
                // Membership changes are internal to the log.
                payload = Arc::default();
            } else if is_piece(&payload) {
                payload = self.assemble(index);
            }
            out.committed.push(Entry { term, index, payload });
        }
        self.delivered = self.delivered.max(commit);
    }

    pub(super) fn refresh_floor(&mut self) {
        if self.leading.is_some() {
            let matched = self.raft.prs().iter().map(|(_, progress)| progress.matched).min();
            // Followers retain the archiver's entries too, so that the next leader can serve it.
            let needed = matched.unwrap_or(0).min(self.archived.unwrap_or(Index::MAX));
            self.floor = self.floor.max(needed);
        }
    }

    /// Frees entries that are no longer needed.
    pub(super) fn trim(&mut self) {
        self.evict();
        if self.alone {
            // A later member must not get entries that a purge has seen gone.
            self.raft.mut_store().forget_evicted(Index::MAX);
        }
    }

    fn evict(&mut self) {
        let allowed = self.compactable.min(self.raft.raft_log.applied).min(self.delivered);
        if self.raft.store().first() > allowed {
            return;
        }
        if !self.alone {
            self.refresh_floor();
        }
        let needed_after = if self.alone { allowed } else { self.floor };
        let needed_after = needed_after.min(self.archived.unwrap_or(Index::MAX));
        let retained_max = if self.is_sending_pieces() {
            self.retained_bytes_max.max(self.long_retained_bytes_max)
        } else {
            self.retained_bytes_max
        };
        let store = self.raft.mut_store();
        while store.first() <= allowed
            && (store.first() <= needed_after || store.bytes() > retained_max)
        {
            self.reached.mark_if(store.first() > needed_after, RarePath::EntriesLetGo);
            store.pop_first();
        }
    }
}
