//! Eventual spaces: every copy of a shard takes reads and writes, also while it is cut off, and all
//! come to hold the same. This is the part that merges; it knows neither nodes nor links.
//!
//! A copy executes commands as any shard does and records their effects. Its log entry is also the
//! *batch* that it sends to the others, once it is committed. They merge it ([`Keyspace::replay`]) and log
//! it as it is. After a restart a copy merges its log again, its own batches, too.
//!
//! | file | what it has |
//! |---|---|
//! | `dot.rs` | names of batches, and what a copy has applied |
//! | `batch.rs`, `amount.rs` | what is sent, and how it is read |
//! | `cell.rs`, `lifetime.rs`, `history.rs`, `histories.rs` | the CRDT state of a value, a TTL, a key and all keys |
//! | `compaction.rs`, `expiry.rs` | when that state is dropped, and when expired keys are |
//! | `merge.rs` | how an operation of another copy changes the keyspace |
//! | `roster.rs` | which copies there are, and what all of them have |
//! | `backlog.rs` | batches that some copy may lack |
//! | `adopt.rs`, `rebase.rs`, `timestamps.rs` | how the writes of a retired replica are adopted |
//! | `conflicts.rs` | values that have lost |
//! | `digest.rs` | whether two copies hold the same |
//! | `backup.rs` | what a backup has of other copies |
//!
//! # Why copies converge
//!
//! This is a *pure operation-based CRDT* (Baquero, Almeida, Shoker: "Pure operation-based replicated
//! data types", 2017): what is sent are operations, and the value of a key is a function of the set of
//! operations that a copy has applied and of which had seen which, not of their order.
//!
//! - Each batch has a [`Dot`], a name that no other one has, and its author's [`VersionVector`]: the batches
//!   that it had applied. So of any two operations everyone can tell whether one had *seen* the other.
//! - Batches are merged in *causal order*: after all that their authors had seen, and once each.
//! - **An operation replaces what it had seen, and nothing else.** What is left of the writes to a value
//!   are those that no applied operation replaces. Which ones these are does not depend on the order of
//!   arrival: who replaces a write has seen it, and therefore comes later everywhere.
//! - Of what is left side by side, the greatest dot shows, the TTL that `lifetime.rs` picks, and every increment.
//!   These are functions of a set.
//!
//! # What is remembered
//!
//! To tell what an operation replaces, a copy remembers the dots of writes. But once a write is *causally
//! stable*, that is every copy is known to have applied it, whatever arrives later has seen it. Then its dot
//! says nothing any more: it [settles](Keyspace::settle_copies), and the keyspace alone has the value, as in
//! every other space. A stable write that does not show is dropped: whoever replaces the one that shows has
//! seen this one, too, and replaces both.
//!
//! Copies learn what others have applied from their batches alone. One that has nothing to write makes a
//! batch without operations, a *statement*.
//!
//! There are no tombstones, but for one case: one copy deleted a key while another said when it expires. A
//! third, which knows of neither, may still add to the key, and then it expires. So what was said is
//! remembered until the deletion is stable.
//!
//! All this is part of the shard's state. A flush writes what has changed of it.
//!
//! # What effects do not say
//!
//! An effect is what has changed, which may not be what was meant. In an eventual space more is recorded:
//!
//! | command | effect | recorded besides |
//! |---|---|---|
//! | INCR, HINCRBYFLOAT, ZINCRBY, … | the sum | what was added |
//! | ZADD GT, ZADD LT | the score | that it is a lower or upper bound |
//! | HSET, SADD, … | the elements | the expiry of the key |
//! | PFADD, PFMERGE | the string | the registers that were raised, instead |
//! | SADD, ZADD of what is there | none | the element again, so that it wins over a removal |
//! | SET KEEPTTL, INCR, APPEND, … | the expiry as it is | that it is left alone |
//! | RPUSH, LINSERT, … | a position | which copy gave it, within the position |
//! | APPEND, SETRANGE, SETBIT, … | some bytes | the whole string: the last writer wins |
//! | RENAME | two names | the whole value |
//! | a script that fails | what it did, and that undone | nothing at all |
//!
//! # In the table
//!
//! ```text
//! table key          value
//! 0x83               format u8 = 1 │ context │ depth │ roster
//!                    format u8 = 2 │ the same │ retired │ generation of timestamps u32: with batch format 3
//! 0x84 │ index u64   a batch of the backlog
//! 0x85 │ place u64   ( key │ history ) …
//!      │ number u32  a delta of that history
//! 0x86               the conflicts
//! 0x87 │ …           timestamps
//! ```
//!
//! None of it says which copy has written the table: another one may begin with it.

mod adopt;
mod amount;
mod backlog;
mod backup;
mod batch;
mod cell;
mod compaction;
mod conflicts;
mod digest;
mod dot;
mod expiry;
mod histories;
mod history;
mod lifetime;
mod merge;
pub mod reads;
mod rebase;
mod roster;
mod timestamps;

pub(crate) use amount::Amount;
pub use backlog::{Backlog, Lack, Stretch};
pub use backup::Unshared;
pub(crate) use batch::Format as BatchFormat;
pub use conflicts::{Conflict, Conflicts};
pub use digest::{Comparison, Digests};
pub use dot::{CLOCK_AHEAD_MS_MAX, Dot, REPLICA_ID_MAX, ReplicaId, VersionVector};
pub use roster::Roster;

use crate::keyspace::Keyspace;
use crate::keyspace::effects::{Hindrance, ReplayError};
use crate::keyspace::flush::{CONFLICTS_KEY, EVENTUAL_KEY};
use crate::place::place_hash;
use crate::table::{TableError, TableOp};
use crate::value::entry::Entry;
use batch::{Batch, Header, Operation};
use compaction::Compaction;
use histories::Histories;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Index, Millis};
use timestamps::Timestamps;

const RECORD_FORMAT: u8 = 2;

/// Expired keys that only the table has are looked for with clocks that are at most so old.
const CLOCKS_MS_MAX: Millis = 60_000;

/// Who merges batches.
const A_COPY: &str = "only shards of eventual spaces have copies";

/// What a copy of a shard knows of the others, and of changes that not all of them have seen.
#[derive(Debug, Default)]
pub struct Eventual {
    /// None where a log is only replayed, as for a restore.
    me: Option<ReplicaId>,
    /// The format of the batches that this replica makes.
    format: BatchFormat,
    /// What this copy has applied.
    seen: VersionVector,
    /// The log index of the last batch among that.
    last_index: Index,
    /// The greatest [`Header::depth`] among that.
    depth: u64,
    roster: Roster,
    histories: Histories,
    backlog: Backlog,
    conflicts: Conflicts,
    timestamps: Timestamps,
    compaction: Compaction,
    /// The last expired key that was left in place for a retired replica: its expiry and place.
    retained_until: Option<(Millis, u64)>,
    duty: Duty,
    /// The last batch by which this copy has asked for statements.
    asked: Option<Dot>,
}

/// Whether others wait to hear what a copy has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    /// They have heard it.
    #[default]
    None,
    /// To settle.
    Soon,
    /// To go on with something.
    Now,
}

/// Whether a batch can be merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// It can.
    Next,
    /// Something that its author had seen has to come first.
    Early,
    /// It was merged before.
    Known,
    /// Its author has forgotten batches of its own, as a copy does that is started with old files.
    Forked(ReplicaId),
}

impl Eventual {
    /// What this copy has applied.
    pub fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// The copies, as far as the batches here tell.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The batches that some copy may lack.
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// The values that have lost here.
    pub fn conflicts(&self) -> &Conflicts {
        &self.conflicts
    }

    /// Whether it is to [make a statement](Keyspace::acknowledge).
    pub fn duty(&self) -> Duty {
        self.duty
    }

    /// The number of keys with changes that some copy may not have.
    pub fn unsettled_keys(&self) -> usize {
        self.histories.len()
    }

    /// Whether every copy is known to have the batch that was logged here at `index`.
    pub fn is_stable(&self, index: Index) -> bool {
        self.backlog.dot_at(index).is_none_or(|dot| self.stable().has(dot))
    }

    /// Whether this replica has every batch of former replicas that any member of `epoch` has.
    pub fn is_complete_in(&self, epoch: u64) -> bool {
        self.roster.epoch() == epoch && self.roster.have_all_spoken(self.me)
    }

    fn arrival(&self, batch: &Batch<'_>) -> Arrival {
        let author = batch.dot.copy;
        if self.seen.has(batch.dot) {
            Arrival::Known
        } else if batch.context().time_of(author) < self.seen.time_of(author) {
            Arrival::Forked(author)
        } else if self.seen.covers(batch.context())
            || active(Mutation::Copies(EventualBug::IgnoreCausalOrder))
                && batch.context().time_of(author) == self.seen.time_of(author)
        {
            Arrival::Next
        } else {
            Arrival::Early
        }
    }

    /// Notes that the batch at `index` was applied, and what it tells of its author.
    fn applied(&mut self, index: Index, batch: &Batch<'_>) {
        self.seen.add(batch.dot);
        self.depth = self.depth.max(batch.depth);
        // A batch of a newer format proves that all nodes can read it.
        (self.format, self.last_index) = (self.format.max(batch.format), index);
        let (had_retired, mut clears) = (self.roster.last_retirement().is_some(), false);
        let (mut epoch, mut duty, mut changes) = (batch.epoch, Duty::None, 0);
        let shared = batch.rewritten(|operation| {
            clears |= matches!(operation, Operation::Clear);
            match operation {
                Operation::Conflict(_) => {}
                Operation::Local(_) => return false,
                Operation::Roster { epoch: new, copies, retired } => {
                    self.roster.follow(*new, copies, retired);
                    self.retained_until = None;
                    (epoch, duty) = (epoch.max(*new), Duty::Now);
                }
                Operation::Ask | Operation::Ownership(_) => duty = Duty::Now,
                Operation::Adopted(dot) => self.seen.add(*dot),
                _ => (changes, duty) = (changes + 1, duty.max(Duty::Soon)),
            }
            true
        });
        if had_retired && (clears || self.roster.last_retirement().is_none()) {
            self.timestamps.clear();
        }
        self.roster.hear(batch, epoch);
        self.duty = if Some(batch.dot.copy) == self.me { Duty::None } else { self.duty.max(duty) };
        self.backlog.push(index, batch, changes, shared);
    }

    /// What every copy is known to have applied.
    fn stable(&self) -> VersionVector {
        self.roster.stable(self.me, &self.seen)
    }

    pub(crate) fn unstored_bytes(&self) -> usize {
        self.backlog.unstored_bytes() + self.timestamps.unstored_bytes()
    }

    fn encode(&self) -> Vec<u8> {
        let is_v3 = self.format == BatchFormat::V3;
        let mut out = vec![if is_v3 { RECORD_FORMAT } else { 1 }];
        self.seen.encode(&mut out);
        put_varint(&mut out, self.depth);
        self.roster.encode(&mut out);
        if is_v3 {
            self.roster.encode_retired(&mut out);
            out.extend_from_slice(&self.timestamps.generation.to_le_bytes());
        }
        out
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record);
        let format = reader.u8().filter(|format| (1..=RECORD_FORMAT).contains(format))?;
        let (seen, depth) = (VersionVector::decode(&mut reader)?, reader.varint()?);
        let roster = Roster::decode(&mut reader)?;
        let mut eventual = Self { seen, depth, roster, ..Self::default() };
        if format == RECORD_FORMAT {
            eventual.format = BatchFormat::V3;
            eventual.roster.decode_retired(&mut reader)?;
            eventual.timestamps = Timestamps::stored(reader.u32()?);
        }
        reader.is_empty().then_some(eventual)
    }
}

impl Keyspace {
    /// What it knows of other copies, if it is one.
    #[inline]
    pub fn eventual(&self) -> Option<&Eventual> {
        self.eventual.as_deref()
    }

    /// Makes it copy number `me` of its shard, with all that it has. Call it before anything is replayed.
    pub fn become_eventual(&mut self, me: ReplicaId) {
        assert!(me <= REPLICA_ID_MAX, "{me} is no number of a copy");
        let eventual = self.eventual.get_or_insert_default();
        // What it had said last may never have left.
        (eventual.me, eventual.duty) = (Some(me), Duty::Soon);
        self.begin_for_copies(self.now());
    }

    /// Uses the newest format and its merge rules from the next batch on. All nodes must support it.
    pub fn upgrade_batch_format(&mut self) {
        self.eventual.as_mut().expect(A_COPY).format = BatchFormat::V3;
    }

    /// Whether a batch of another copy can be merged now.
    pub fn arrival(&self, payload: &[u8]) -> Result<Arrival, ReplayError> {
        let batch = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        Ok(self.eventual().expect(A_COPY).arrival(&batch))
    }

    /// Has the batch tell the other copies what this one has applied, even if nothing has changed.
    pub fn acknowledge(&mut self) {
        if self.eventual.is_some() {
            self.recorder.begin_for_copies();
        }
    }

    /// Has the batch ask all other copies for a statement.
    pub fn ask_copies(&mut self) {
        self.recorder.ask();
    }

    /// Whether something waits for statements that would not come by themselves, and that were not asked
    /// for yet. It is `now` by this copy's clock.
    pub fn needs_statements(&self, now: Millis) -> bool {
        let Some(eventual) = self.eventual() else { return false };
        if eventual.asked.is_some_and(|asked| !eventual.stable().has(asked)) {
            return false;
        }
        let lacks_clocks = || {
            let told = eventual.roster.clocks(eventual.me);
            let is_due = self.first_expiry().is_some_and(|at| told < at && at <= now);
            is_due || !self.resident && told.saturating_add(CLOCKS_MS_MAX) < now
        };
        eventual.histories.len() > 0
            || eventual.backlog.changes() > 0
            || self.is_primary() && lacks_clocks()
    }

    /// Has the batch say that these are the copies from this epoch on, and these the retired ones.
    pub fn follow_roster(&mut self, epoch: u64, copies: &[ReplicaId], retired: &[ReplicaId]) {
        self.recorder.roster(epoch, copies, retired);
    }

    /// Whether this copy does what one does for all: it removes expired keys, hands keys over, and adopts
    /// what former copies wrote. It has all that any primary before it did; `roster.rs` says why.
    pub fn is_primary(&self) -> bool {
        self.eventual().is_some_and(|eventual| eventual.roster.is_primary(eventual.me))
    }

    /// Merges the batch in the log entry at `index`.
    pub(crate) fn merge_batch(&mut self, index: Index, payload: &[u8]) -> Result<(), ReplayError> {
        let batch = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        let mut eventual = self.eventual.take().unwrap_or_default();
        let result = match eventual.arrival(&batch) {
            Arrival::Next => self.merge_next(index, &mut eventual, &batch),
            Arrival::Known if active(Mutation::Copies(EventualBug::MergeTwice)) => {
                self.merge_next(index, &mut eventual, &batch)
            }
            Arrival::Early => Err(ReplayError::Unfit(0, "follows what is not here")),
            Arrival::Known => Err(ReplayError::Unfit(0, "was merged before")),
            Arrival::Forked(_) => Err(ReplayError::Unfit(0, "leaves out what its author did")),
        };
        self.eventual = Some(eventual);
        self.begin_for_copies(self.now());
        result
    }

    fn merge_next(
        &mut self,
        index: Index,
        eventual: &mut Eventual,
        batch: &Batch<'_>,
    ) -> Result<(), ReplayError> {
        self.merge_operations(index, eventual, batch)?;
        eventual.applied(index, batch);
        Ok(())
    }

    fn merge_operations(
        &mut self,
        index: Index,
        eventual: &mut Eventual,
        batch: &Batch<'_>,
    ) -> Result<(), ReplayError> {
        // What the clocks of others show says nothing here.
        let now = if Some(batch.dot.copy) == eventual.me { batch.now } else { self.now() };
        self.recorder.begin(index, now);
        let result = self.unrecorded(|keyspace| keyspace.merge(eventual, batch));
        result.map_err(|hindrance| match hindrance {
            Hindrance::Unfit(what) => ReplayError::Unfit(0, what),
            Hindrance::Table(error) => ReplayError::Table(error),
        })
    }

    /// Before changes are recorded.
    pub(crate) fn begin_for_copies(&mut self, now: Millis) {
        let Some(eventual) = &self.eventual else { return };
        let Some(me) = eventual.me else { return };
        let dot = Dot::next(me, now, &eventual.seen);
        let (format, depth) = (eventual.format, eventual.depth + 1);
        let header = Header { format, dot, now, depth, epoch: eventual.roster.epoch() };
        self.recorder.record_for_copies(me, |out| header.encode(&eventual.seen, out));
    }

    /// Remembers what was recorded. Returns what is to be logged of it.
    #[inline]
    pub(crate) fn note_for_copies(&mut self, payload: Vec<u8>) -> Vec<u8> {
        let Some(eventual) = self.eventual.as_mut().filter(|_| !payload.is_empty()) else {
            return payload;
        };
        let batch = Batch::own(&payload);
        let mut has_surplus = false;
        for operation in batch.operations() {
            has_surplus |= operation.raised().is_some();
            if let Some(key) = operation.key() {
                let place = place_hash(self.index.seed(), key);
                let note = |history: &mut _| history::History::note(history, &operation, &batch);
                eventual.histories.change(place, key, batch.dot, note);
            } else if matches!(operation, Operation::Clear) {
                eventual.histories = Histories::default();
            } else if matches!(operation, Operation::Ask) {
                eventual.asked = Some(batch.dot);
            }
        }
        eventual.applied(self.recorder.index(), &batch);
        let lean = has_surplus.then(|| batch.rewritten(|_| true));
        lean.unwrap_or(payload)
    }

    /// Tells other copies that the string which is set next is a sum.
    pub(crate) fn note_sum(
        &mut self,
        place: u64,
        key: &[u8],
        by: &Amount,
    ) -> Result<(), TableError> {
        self.load(place, key)?;
        self.purge(place, key);
        let before = self.index.get(place, key).and_then(Entry::value);
        self.recorder.added(by, before);
        Ok(())
    }

    // --- the table ---------------------------------------------------------------------------

    /// Reads from the table what this copy knows, if it is one.
    pub(crate) fn load_eventual(&mut self) -> Result<(), TableError> {
        let Some(mut eventual) = self.stored_eventual()? else { return Ok(()) };
        eventual.last_index = self.durable.applied;
        eventual.histories = self.load_histories()?;
        eventual.backlog = self.load_backlog()?;
        if let Some(record) = self.table.get(CONFLICTS_KEY)? {
            let conflicts = Conflicts::decode(&record);
            eventual.conflicts = conflicts.ok_or_else(|| self.fail("the record of conflicts"))?;
        }
        self.eventual = Some(Box::new(eventual));
        Ok(())
    }

    /// Whether a new copy may begin with the table as it is: all wait for it that hear more from here.
    pub fn table_knows_replica(&self, copy: ReplicaId) -> Result<bool, TableError> {
        Ok(self.stored_eventual()?.is_some_and(|stored| stored.roster.has(copy)))
    }

    fn stored_eventual(&self) -> Result<Option<Eventual>, TableError> {
        let decode = |record: Vec<u8>| {
            Eventual::decode(&record).ok_or_else(|| self.fail("the record of other copies"))
        };
        self.table.get(EVENTUAL_KEY)?.map(decode).transpose()
    }

    /// What a flush writes of it; everything if it begins with dropping what the table has.
    pub(crate) fn flush_eventual(&mut self, clear: bool, ops: &mut Vec<TableOp>) {
        let Some(eventual) = &mut self.eventual else { return };
        ops.push(TableOp::Put(EVENTUAL_KEY.to_vec(), eventual.encode()));
        eventual.histories.flush(clear, eventual.format, &eventual.seen, ops);
        eventual.timestamps.flush(clear, ops);
        eventual.backlog.flush(clear, &self.table, ops);
        if let Some(record) = eventual.conflicts.record(clear) {
            ops.push(TableOp::Put(CONFLICTS_KEY.to_vec(), record));
        }
    }
}

#[cfg(test)]
mod tests;
