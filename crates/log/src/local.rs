//! The log of one replica of an eventual shard. There is no consensus: an entry is committed once
//! it is on this node's disk. Replication happens above the log.
//!
//! A replica that starts from another's table is *lost* until it has that table; its entries then
//! follow the table's checkpoint. Entries carry the replica's number as their term, so the logs of
//! different replicas cannot be confused.
//!
//! ```text
//! state   format u8 = 16 │ lost u8: 0, 1, or 2 if it has lost only entries │ replica varint │ life u64
//! ```

use crate::raft::RETAINED_BYTES_MAX;
use crate::{
    Body, Committed, ElectionRule, Entry, Follower, Log, Members, NotLeader, Outputs, Proof,
    Record, RestoreError, Restored,
};
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::rare::Reached;
use quorate_base::{Index, Millis, ShardId, Term, Time};
use std::collections::VecDeque;
use std::sync::Arc;

/// Distinct from the first byte of every other engine's state.
const STATE_FORMAT: u8 = 16;

/// Identifies a replica of an eventual shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaName {
    /// The replica's number, never reused within the shard.
    pub id: u16,
    /// A random incarnation, which distinguishes a recreated replica from the one it replaces.
    pub life: u64,
}

impl ReplicaName {
    /// The replica of a standalone node.
    pub const FIRST: Self = Self::founder(1);

    /// The placeholder for a replica that has lost data.
    pub const NONE: Self = Self::founder(0);

    /// Returns the identity of a shard's first replica. The meta group ensures there is only one.
    pub const fn founder(id: u16) -> Self {
        Self { id, life: 0 }
    }
}

/// A log that commits on the local disk alone.
#[derive(Debug)]
pub struct LocalLog {
    shard: ShardId,
    name: ReplicaName,
    lost: bool,
    /// It is lost, but its table and its entries are a part of its history, which a rollback could fork.
    can_resume: bool,
    /// The readable entries after a gap in the journal.
    after_gap: Vec<Entry>,
    /// The state record must be written again.
    state_changed: bool,
    /// The journal may have another history up to this index.
    origin: Index,
    /// The entries in memory follow this index.
    base: Index,
    entries: VecDeque<Arc<Vec<u8>>>,
    bytes: usize,
    /// The last index passed to the journal, known durable, and delivered to the node.
    written: Index,
    commit: Index,
    delivered: Index,
    /// Journal writes in flight, each with its last index.
    writes: VecDeque<(u64, Index)>,
    last_seq: u64,
    /// The last index that an archiver has.
    archived: Option<Index>,
    retained_bytes_max: usize,
    reads: Vec<u64>,
    reached: Reached,
}

impl LocalLog {
    /// Whether `state` was written by a `LocalLog`.
    pub fn has_written(state: &[u8]) -> bool {
        state.first() == Some(&STATE_FORMAT)
    }

    /// Opens the log from `restored`, using `name` if there is no state yet. A replica that will
    /// start from another's table is passed as lost and without state.
    pub fn open(
        shard: ShardId,
        name: ReplicaName,
        mut restored: Restored,
    ) -> Result<Self, RestoreError> {
        let mut after_gap = restored.take_runs().concat();
        let Restored { state, entries, applied, lost, gap, .. } = restored;
        let could_resume = state.as_ref().is_some_and(|state| state.get(1) == Some(&2));
        let stored =
            state.map(|state| decode_state(&state).ok_or(RestoreError::State)).transpose()?;
        let was_sound = could_resume || stored.is_none_or(|(_, lost)| !lost);
        let can_resume = if lost { gap.is_some() && was_sound } else { could_resume };
        let (name, lost) = match stored {
            // Other replicas may hold batches that this one wrote and has lost.
            Some(_) if lost => (ReplicaName::NONE, true),
            Some(stored) => stored,
            None => (name, lost),
        };
        let mut log = Self {
            shard,
            name,
            lost,
            can_resume,
            after_gap: Vec::new(),
            state_changed: stored != Some((name, lost)) || can_resume != could_resume,
            origin: applied,
            base: applied,
            entries: VecDeque::new(),
            bytes: 0,
            written: applied,
            commit: applied,
            delivered: applied,
            writes: VecDeque::new(),
            last_seq: 0,
            archived: None,
            retained_bytes_max: RETAINED_BYTES_MAX,
            reads: Vec::new(),
            reached: Reached::default(),
        };
        // A replica that has lost its name never replays its entries, but offers them to the others.
        let is_nameless = name == ReplicaName::NONE;
        let keeps = !lost || is_nameless;
        for entry in entries.into_iter().filter(|entry| keeps && entry.index > applied) {
            if entry.index != log.next_index() {
                if !is_nameless {
                    return Err(RestoreError::Gap {
                        expected: log.next_index(),
                        found: entry.index,
                    });
                } else if !log.entries.is_empty() {
                    break;
                }
                // Its table is older than its journal.
                log.base = entry.index - 1;
            }
            log.push(entry.payload);
        }
        (log.written, log.commit) = (log.last_index(), log.last_index());
        if is_nameless {
            log.delivered = log.commit;
            after_gap.retain(|entry| entry.index > log.commit);
            log.after_gap = after_gap;
        }
        Ok(log)
    }

    fn push(&mut self, payload: Arc<Vec<u8>>) {
        self.bytes += payload.len();
        self.entries.push_back(payload);
    }

    /// Returns the entries in memory after index `after`.
    fn entries_after(&self, after: Index) -> impl Iterator<Item = Entry> {
        let (term, after) = (self.term(), after.max(self.base));
        let payloads = self.entries.range((after - self.base) as usize..).cloned();
        (after + 1..).zip(payloads).map(move |(index, payload)| Entry { term, index, payload })
    }

    fn state(&self) -> Vec<u8> {
        let mut out = vec![STATE_FORMAT, u8::from(self.lost) + u8::from(self.can_resume)];
        put_varint(&mut out, u64::from(self.name.id));
        out.extend_from_slice(&self.name.life.to_le_bytes());
        out
    }
}

fn decode_state(state: &[u8]) -> Option<(ReplicaName, bool)> {
    let mut reader = Reader::new(state.strip_prefix(&[STATE_FORMAT])?);
    let (lost, id) = (reader.u8()? != 0, reader.varint()?.try_into().ok()?);
    let name = ReplicaName { id, life: reader.u64()? };
    reader.is_empty().then_some((name, lost))
}

impl Log for LocalLog {
    fn copy(&self) -> Option<ReplicaName> {
        Some(self.name)
    }

    fn accepts(&self) -> bool {
        !self.lost
    }

    fn next_index(&self) -> Index {
        self.last_index() + 1
    }

    fn propose(&mut self, payload: Vec<u8>) -> Result<Index, NotLeader> {
        if self.lost {
            return Err(NotLeader { leader: None });
        }
        self.push(Arc::new(payload));
        self.delivered = self.last_index();
        Ok(self.delivered)
    }

    fn propose_in_pieces(&mut self, payload: Vec<u8>, _: usize) -> Result<Index, NotLeader> {
        self.propose(payload)
    }

    fn read(&mut self, _: Time, _: Proof, id: u64) {
        self.reads.push(id);
    }

    fn forget_reads(&mut self) {
        self.reads.clear();
    }

    fn persisted(&mut self, seq: u64) {
        while let Some((_, last)) = self.writes.pop_front_if(|(write, _)| *write <= seq) {
            self.commit = self.commit.max(last);
        }
    }

    fn compact(&mut self, upto: Index) {
        while self.base < upto.min(self.commit).min(self.delivered)
            && (self.archived.is_none_or(|has| self.base < has)
                || self.bytes > self.retained_bytes_max)
        {
            self.bytes -= self.entries.pop_front().map_or(0, |payload| payload.len());
            self.base += 1;
        }
    }

    fn discard(&mut self, upto: Index) {
        let archived = self.archived.take();
        self.compact(upto);
        self.archived = archived;
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn journal_from(&self) -> Index {
        self.base + 1
    }

    fn retain(&mut self, bytes_max: usize, _: usize) {
        self.retained_bytes_max = bytes_max;
    }

    fn keep_for_archive(&mut self, after: Option<Index>) {
        self.archived = after;
    }

    fn committed_after(&self, after: Index, term: Term, bytes_max: usize) -> Committed {
        if after > self.last_index() || term != 0 && term != self.term() {
            return Committed::Other;
        } else if after < self.base {
            return Committed::Gone;
        }
        let mut bytes = 0;
        let fits = |entry: &Entry| {
            let before = bytes;
            bytes += entry.payload.len();
            before < bytes_max && entry.index <= self.commit
        };
        Committed::Here(self.entries_after(after).take_while(fits).collect())
    }

    fn committed_among(&self, after: Index, _: Term, read: &[Entry]) -> Committed {
        let is_ours =
            |(index, entry): &(Index, &Entry)| (entry.index, entry.term) == (*index, self.term());
        let count = (after + 1..=self.commit).zip(read).take_while(is_ours).count();
        if after < self.origin || count == 0 && !read.is_empty() {
            Committed::Gone
        } else {
            Committed::Here(read[..count].to_vec())
        }
    }

    fn write_again(&mut self, index: Index) {
        self.written = self.written.min(index);
    }

    fn replay_after(&mut self, index: Index) {
        assert!(index >= self.base, "{index} is compacted (up to {})", self.base);
        self.delivered = self.delivered.min(index);
    }

    fn begin_install(&mut self) {
        assert!(self.lost, "only a new replica installs another's table");
    }

    fn install(&mut self, applied: Index, _: Term) {
        (self.lost, self.state_changed, self.origin) = (false, true, applied);
        (self.base, self.written, self.commit, self.delivered) =
            (applied, applied, applied, applied);
    }

    fn entries_after_gap(&self) -> Vec<Entry> {
        self.after_gap.clone()
    }

    fn can_resume(&self) -> bool {
        self.can_resume
    }

    fn resume_as(&mut self, name: ReplicaName) {
        assert!(std::mem::take(&mut self.can_resume), "the replica cannot resume");
        (self.name, self.entries, self.after_gap, self.bytes) =
            (name, VecDeque::new(), Vec::new(), 0);
    }

    fn is_lost(&self) -> bool {
        self.lost
    }

    fn term(&self) -> Term {
        Term::from(self.name.id)
    }

    fn commit(&self) -> Index {
        self.commit
    }

    fn last_index(&self) -> Index {
        self.base + self.entries.len() as Index
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        (index <= self.last_index()).then(|| self.term())
    }

    fn reached(&self) -> &Reached {
        &self.reached
    }

    fn take(&mut self, out: &mut Outputs) {
        let (shard, before) = (self.shard, out.persist.len());
        if std::mem::take(&mut self.state_changed) {
            out.persist.push(Record { shard, body: Body::State(self.state()) });
        }
        let new = self.entries_after(self.written).map(Body::Entry);
        out.persist.extend(new.map(|body| Record { shard, body }));
        if out.persist.len() > before {
            self.last_seq += 1;
            // A write made while the replica is lost commits nothing.
            self.written = self.last_index();
            self.writes.push_back((self.last_seq, if self.lost { 0 } else { self.written }));
        }
        let commit = self.commit;
        let unknown = self.entries_after(self.delivered).take_while(|entry| entry.index <= commit);
        out.committed.extend(unknown);
        self.delivered = self.delivered.max(commit);
        out.readable.append(&mut self.reads);
        (out.seq, out.commit) = (self.last_seq, commit);
    }

    // A local log has no peers, no leader and no timers.

    fn long_entry(&self) -> Option<(Index, usize)> {
        None
    }

    fn wait_for(&mut self, _: NodeId, _: Millis) {}

    fn step(&mut self, _: Time, _: NodeId, _: &[u8]) {}

    fn link_reset(&mut self, _: NodeId) {}

    fn peer_gone(&mut self, _: Time, _: NodeId) {}

    fn tick(&mut self, _: Time) {}

    fn next_deadline(&self) -> Option<Millis> {
        None
    }

    fn applied(&mut self, _: Index) {}

    fn set_election_rule(&mut self, _: ElectionRule) {}

    fn members(&self) -> Members {
        Members::default()
    }

    fn members_index(&self) -> Index {
        0
    }

    fn reconfigure(&mut self, _: &Members) -> Result<Option<Index>, NotLeader> {
        Err(NotLeader { leader: None })
    }

    fn force_sole_voter(&mut self) -> Option<Index> {
        None
    }

    fn successor(&self) -> Option<NodeId> {
        None
    }

    fn campaign(&mut self) {}

    fn transfer(&mut self, _: NodeId) {}

    fn leader(&self) -> Option<NodeId> {
        None
    }

    fn is_leader(&self) -> bool {
        false
    }

    fn followers(&self) -> Vec<Follower> {
        Vec::new()
    }

    fn rejected_messages(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: ReplicaName = ReplicaName { id: 7, life: 9 };

    /// Applies the log's pending records to `journal`.
    fn write(log: &mut LocalLog, journal: &mut Restored) -> Outputs {
        let mut out = Outputs::default();
        log.take(&mut out);
        for record in &out.persist {
            match &record.body {
                Body::State(state) => journal.state = Some(state.clone()),
                Body::Entry(entry) => journal.entries.push(entry.clone()),
            }
        }
        out
    }

    #[test]
    fn durable_entries_are_committed_and_survive_a_restart() {
        let mut journal = Restored::default();
        let mut log = LocalLog::open(0, NAME, journal.clone()).unwrap();
        assert_eq!([log.propose(vec![1]), log.propose(vec![2])], [Ok(1), Ok(2)]);
        let out = write(&mut log, &mut journal);
        assert_eq!((out.commit, log.committed_after(0, 0, 9)), (0, Committed::Here(Vec::new())));
        log.persisted(out.seq);
        let out = write(&mut log, &mut journal);
        assert!(out.commit == 2 && out.committed.is_empty() && out.persist.is_empty());
        assert_eq!(log.committed_after(1, 6, 9), Committed::Other, "the term is another replica's");
        log.compact(1);
        assert_eq!(log.committed_after(0, 7, 9), Committed::Gone);

        journal.applied = 1;
        let mut log = LocalLog::open(0, ReplicaName::FIRST, journal.clone()).unwrap();
        assert_eq!(write(&mut log, &mut journal).committed, journal.entries[1..]);
        assert_eq!((log.copy(), log.next_index()), (Some(NAME), 3));
    }

    #[test]
    fn a_new_replica_continues_after_its_table_and_a_corrupt_one_loses_its_name() {
        let mut journal = Restored::default();
        let mut log = LocalLog::open(0, NAME, Restored { lost: true, ..journal.clone() }).unwrap();
        write(&mut log, &mut journal);
        let mut log = LocalLog::open(0, ReplicaName::FIRST, journal.clone()).unwrap();
        assert!(log.copy() == Some(NAME) && log.propose(vec![1]).is_err());
        log.install(40, 3);
        assert_eq!(log.propose(vec![1]), Ok(41));
        write(&mut log, &mut journal);
        assert!(LocalLog::open(0, NAME, journal.clone()).is_err(), "its table is gone");
        let log = LocalLog::open(0, NAME, Restored { lost: true, ..journal }).unwrap();
        assert!(log.is_lost() && log.copy() == Some(ReplicaName::NONE));
    }
}
