//! The CRDT behind eventual spaces: every replica of a shard accepts reads and writes, even while
//! partitioned, and all converge. This module merges; it knows nothing of nodes or links.
//!
//! A replica executes commands and records their effects like any shard. Once committed, its log
//! entry is also the *batch* that it sends to the others, which merge it ([`Keyspace::replay`]) and
//! log it unchanged. After a restart a replica merges its log again, including its own batches.
//!
//! | file | contents |
//! |---|---|
//! | `dot.rs` | batch ids and version vectors |
//! | `batch.rs`, `amount.rs` | the batch format |
//! | `cell.rs`, `lifetime.rs`, `history.rs`, `histories.rs` | the CRDT state of a value, a TTL, a key and all keys |
//! | `compaction.rs`, `expiry.rs` | when that state is dropped, and when expired keys are |
//! | `merge.rs`, `demand.rs` | applying a remote operation to the keyspace, and what that reads |
//! | `roster.rs` | membership and causal stability |
//! | `backlog.rs` | batches that some replica may lack |
//! | `adopt.rs`, `rebase.rs`, `timestamps.rs`, `read_ahead.rs`, `rebuild.rs` | how the writes of a retired replica are adopted |
//! | `conflicts.rs` | values that lost a last-writer-wins conflict |
//! | `digest.rs`, `element_digest.rs` | detecting divergence between replicas |
//! | `repair.rs`, `supply.rs`, `places.rs`, `bare_places.rs` | repairing unreadable keys from other replicas |
//! | `element_repair.rs`, `element_values.rs`, `stored_collection.rs` | the same for a range of a collection |
//! | `backup.rs`, `salvage.rs` | restoring batches that only other replicas had; replaying batches over a damaged table |
//!
//! # Why replicas converge
//!
//! This is a *pure operation-based CRDT* (Baquero, Almeida, Shoker: "Pure operation-based
//! replicated data types", 2017). A key's value depends only on the set of applied operations and
//! their causal relation, not on their order of arrival.
//!
//! - Each batch carries a unique [`Dot`] and its author's [`VersionVector`], so every replica can
//!   decide whether one operation had *seen* another.
//! - Batches are merged exactly once and in *causal order*.
//! - **An operation replaces the writes it had seen, and no others.** The surviving writes do not
//!   depend on the order of arrival, because a replacing operation follows the replaced write on
//!   every replica.
//! - Of the surviving writes, the greatest dot wins, all increments apply, and `lifetime.rs` picks
//!   the TTL. These are functions of a set.
//!
//! # CRDT state
//!
//! A replica keeps the dots of writes to decide what an operation replaces. A write is *causally
//! stable* once every replica is known to have applied it. All later arrivals have seen it, so its
//! dot is [compacted](Keyspace::compact_stable) and only the value remains, as in any other space.
//! A stable write that lost is dropped: any operation that replaces the winner replaces it too.
//!
//! Replicas learn what others have applied only from their batches. An idle replica sends a batch
//! without operations, a *statement*.
//!
//! Only one case needs a tombstone: one replica deletes a key while another sets its TTL. A third
//! that has seen neither may still add to the key, and the TTL must then apply. So the TTL is kept
//! until the deletion is stable.
//!
//! The CRDT state is part of the shard, and a flush writes its changes.
//!
//! # Recording intent
//!
//! An effect records the result of a command, not its intent. Eventual spaces record more:
//!
//! | command | effect | also recorded |
//! |---|---|---|
//! | INCR, HINCRBYFLOAT, ZINCRBY, … | the sum | what was added |
//! | ZADD GT, ZADD LT | the score | that it is a lower or upper bound |
//! | HSET, SADD, … | the elements | the expiry of the key |
//! | PFADD, PFMERGE | the string | the registers that were raised, instead |
//! | SADD, ZADD of an existing member | none | the element again, so that it wins over a removal |
//! | SET KEEPTTL, INCR, APPEND, … | the expiry as it is | that it is left alone |
//! | RPUSH, LINSERT, … | a position | the replica id, within the position |
//! | APPEND, SETRANGE, SETBIT, … | some bytes | the whole string: the last writer wins |
//! | RENAME | two names | the whole value |
//! | a script that fails | its changes and their rollback | nothing at all |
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
//! Nothing identifies the replica that wrote the table, so a new replica can start from it.

mod adopt;
mod amount;
mod backlog;
mod backup;
mod bare_places;
mod batch;
mod cell;
mod compaction;
mod conflicts;
mod demand;
mod digest;
mod dot;
mod element_digest;
mod element_repair;
mod element_values;
mod expiry;
mod histories;
mod history;
mod holdings;
mod lifetime;
mod merge;
mod places;
pub(crate) mod read_ahead;
pub mod reads;
mod rebase;
mod rebuild;
mod repair;
mod roster;
mod salvage;
mod stored_collection;
mod supply;
mod timestamps;

pub use adopt::causal_prefix;
pub(crate) use amount::Amount;
pub use backlog::{Backlog, Lag, Stretch};
pub use backup::Unshared;
pub(crate) use batch::Format as BatchFormat;
pub use conflicts::{Conflict, Conflicts};
pub use digest::{Comparison, Digests};
pub use dot::{CLOCK_AHEAD_MS_MAX, Dot, REPLICA_ID_MAX, ReplicaId, VersionVector};
pub use element_digest::{ElementDigest, Window};
pub use holdings::{Gathered, Holdings, Journalled};
pub use places::places_in;
pub use repair::state_in;
pub use roster::Roster;
pub use stored_collection::wanted_elements;
pub use supply::{Elements, Excerpt, Request, Supply, SupplyLimits};

use crate::keyspace::Keyspace;
use crate::keyspace::effects::{ApplyError, ReplayError};
use crate::keyspace::flush::{CONFLICTS_KEY, EVENTUAL_KEY, HISTORY_PREFIX};
use crate::place::place_hash;
use crate::table::{KeyRange, KeyRanges, TableError, TableOp};
use crate::value::entry::Entry;
use crate::value::gap::Depth;
use batch::{Batch, Header, Operation};
use compaction::Compaction;
use histories::Histories;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Index, Millis};
use timestamps::Timestamps;

const RECORD_FORMAT: u8 = 2;

/// The sweep for unloaded expired keys needs clock readings of the other replicas that are at most
/// this old.
const CLOCKS_MS_MAX: Millis = 60_000;

/// Panic message for calls that need an eventual shard.
const IS_EVENTUAL: &str = "the shard is eventual";

/// A replica's CRDT state and its knowledge of the other replicas.
#[derive(Debug, Default)]
pub struct Eventual {
    /// `None` when a log is only replayed, as in a restore.
    me: Option<ReplicaId>,
    /// The batches that this replica has applied.
    seen: VersionVector,
    /// The log index of the last applied batch.
    last_index: Index,
    /// The greatest [`Header::depth`] of the applied batches.
    depth: u64,
    roster: Roster,
    histories: Histories,
    backlog: Backlog,
    conflicts: Conflicts,
    timestamps: Timestamps,
    compaction: Compaction,
    /// A repair has skipped a change, so it is unknown how many keys the skipped places had.
    has_skipped: bool,
    /// The last expired key that was left in place for a retired replica: its expiry and place.
    retained_until: Option<(Millis, u64)>,
    duty: Duty,
    /// The last batch in which this replica asked for statements.
    statements_requested: Option<Dot>,
}

/// How urgently a replica must report what it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    /// There is nothing new to report.
    #[default]
    None,
    /// Other replicas need the report to compact.
    Soon,
    /// Another replica is waiting for the report.
    Now,
}

/// Whether a batch can be merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The batch is next in causal order.
    Next,
    /// A causal dependency is missing.
    Early,
    /// The batch is a duplicate.
    Known,
    /// The author has lost some of its own batches, for example by starting from old files.
    Forked(ReplicaId),
}

impl Eventual {
    /// Returns the version vector of the applied batches.
    pub fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// Returns the membership according to the applied batches.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the batches that some replica may lack.
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Returns the conflicts that this replica has observed.
    pub fn conflicts(&self) -> &Conflicts {
        &self.conflicts
    }

    /// Returns how urgently this replica must [make a statement](Keyspace::acknowledge).
    pub fn duty(&self) -> Duty {
        self.duty
    }

    /// Returns the number of keys with uncompacted CRDT state.
    pub fn uncompacted_keys(&self) -> usize {
        self.histories.len()
    }

    /// Whether every replica is known to have the batch logged at `index`.
    pub fn is_stable(&self, index: Index) -> bool {
        self.backlog.dot_at(index).is_none_or(|dot| self.stable().has(dot))
    }

    /// Whether no other replica is a member or retired.
    pub(crate) fn is_alone(&self) -> bool {
        self.roster.replicas().all(|id| Some(id) == self.me)
            && self.roster.last_retirement().is_none()
    }

    /// Whether `unreadable` has a batch of this replica that no other member is known to have. Its later
    /// writes could then never be delivered.
    pub fn has_lost_batch(&self, unreadable: &KeyRanges) -> bool {
        let last = self.me.and_then(|me| self.backlog.last_stored_in(unreadable, me));
        last.is_some_and(|dot| self.roster.is_unsent(dot))
    }

    /// Whether this replica has every batch of former replicas that any member of `epoch` has.
    pub fn is_complete_in(&self, epoch: u64) -> bool {
        self.roster.epoch() == epoch && self.roster.all_know_epoch(self.me)
    }

    fn arrival(&self, batch: &Batch<'_>) -> Arrival {
        let author = batch.dot.replica;
        if self.seen.has(batch.dot) {
            Arrival::Known
        } else if batch.context().time_of(author) < self.seen.time_of(author) {
            Arrival::Forked(author)
        } else if self.seen.covers(batch.context())
            || active(Mutation::Eventual(EventualBug::IgnoreCausalOrder))
                && batch.context().time_of(author) == self.seen.time_of(author)
        {
            Arrival::Next
        } else {
            Arrival::Early
        }
    }

    /// Updates version vector, roster and backlog after the batch at `index` was applied.
    fn applied(&mut self, index: Index, batch: &Batch<'_>) {
        self.seen.add(batch.dot);
        self.depth = self.depth.max(batch.depth);
        self.last_index = index;
        let (had_retired, mut clears) = (self.roster.last_retirement().is_some(), false);
        let (mut epoch, mut duty, mut changes) = (batch.epoch, Duty::None, 0);
        let shared = batch.rewritten(|operation| {
            clears |= matches!(operation, Operation::Clear);
            match operation {
                Operation::Conflict(_) => {}
                Operation::Local(_) => return false,
                Operation::Roster { epoch: new, replicas, retired } => {
                    self.roster.follow(*new, replicas, retired);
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
        self.duty =
            if Some(batch.dot.replica) == self.me { Duty::None } else { self.duty.max(duty) };
        self.backlog.push(index, batch, changes, shared);
    }

    /// Returns the batches that every replica is known to have applied.
    fn stable(&self) -> VersionVector {
        self.roster.stable(self.me, &self.seen)
    }

    pub(crate) fn unstored_bytes(&self) -> usize {
        self.backlog.unstored_bytes() + self.timestamps.unstored_bytes()
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![RECORD_FORMAT];
        self.seen.encode(&mut out);
        put_varint(&mut out, self.depth);
        self.roster.encode(&mut out);
        self.roster.encode_retired(&mut out);
        out.extend_from_slice(&self.timestamps.generation.to_le_bytes());
        out
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record);
        let format = reader.u8().filter(|format| (1..=RECORD_FORMAT).contains(format))?;
        let (seen, depth) = (VersionVector::decode(&mut reader)?, reader.varint()?);
        let roster = Roster::decode(&mut reader)?;
        let mut eventual = Self { seen, depth, roster, ..Self::default() };
        if format == RECORD_FORMAT {
            eventual.roster.decode_retired(&mut reader)?;
            eventual.timestamps = Timestamps::stored(reader.u32()?);
        }
        reader.is_empty().then_some(eventual)
    }
}

impl Keyspace {
    /// Returns the CRDT state, if the shard is eventual.
    #[inline]
    pub fn eventual(&self) -> Option<&Eventual> {
        self.eventual.as_deref()
    }

    /// Makes this keyspace replica `me` of an eventual shard, keeping its data. Call it before any
    /// replay.
    pub fn become_eventual(&mut self, me: ReplicaId) {
        assert!(me <= REPLICA_ID_MAX, "invalid replica id {me}");
        let eventual = self.eventual.get_or_insert_default();
        // The last statement before a restart may never have been sent.
        (eventual.me, eventual.duty) = (Some(me), Duty::Soon);
        self.begin_eventual_batch(self.now());
    }

    /// Checks whether a remote batch can be merged now.
    pub fn arrival(&self, payload: &[u8]) -> Result<Arrival, ReplayError> {
        let batch = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        Ok(self.eventual().expect(IS_EVENTUAL).arrival(&batch))
    }

    /// Starts a batch even if nothing has changed, to report this replica's version vector.
    pub fn acknowledge(&mut self) {
        if self.eventual.is_some() {
            self.recorder.begin_eventual_batch();
        }
    }

    /// Records a request that all other replicas make a statement.
    pub fn request_statements(&mut self) {
        self.recorder.ask();
    }

    /// Whether compaction or expiry needs statements that have not been requested yet. `now` is the
    /// local time.
    pub fn needs_statements(&self, now: Millis) -> bool {
        let Some(eventual) = self.eventual() else { return false };
        if eventual
            .statements_requested
            .is_some_and(|statements_requested| !eventual.stable().has(statements_requested))
        {
            return false;
        }
        let lacks_clocks = || {
            let clocks = eventual.roster.clocks(eventual.me);
            let is_due = self.first_expiry().is_some_and(|at| clocks < at && at <= now);
            is_due || !self.resident && clocks.saturating_add(CLOCKS_MS_MAX) < now
        };
        eventual.histories.len() > 0
            || eventual.backlog.changes() > 0
            || self.is_primary() && lacks_clocks()
    }

    /// Records the members and retired replicas of a new epoch.
    pub fn follow_roster(&mut self, epoch: u64, replicas: &[ReplicaId], retired: &[ReplicaId]) {
        self.recorder.roster(epoch, replicas, retired);
    }

    /// Whether this replica is the primary, which removes expired keys, migrates keys and adopts
    /// the writes of retired replicas. It has all batches of earlier primaries; see `roster.rs`.
    pub fn is_primary(&self) -> bool {
        self.eventual().is_some_and(|eventual| eventual.roster.is_primary(eventual.me))
    }

    /// Merges the batch in the log entry at `index`.
    pub(crate) fn merge_batch(&mut self, index: Index, payload: &[u8]) -> Result<(), ReplayError> {
        let batch = Batch::parse(payload).map_err(ReplayError::Malformed)?;
        let mut eventual = self.eventual.take().unwrap_or_default();
        let result = match eventual.arrival(&batch) {
            Arrival::Next => self.merge_next(index, &mut eventual, &batch),
            Arrival::Known if active(Mutation::Eventual(EventualBug::MergeTwice)) => {
                self.merge_next(index, &mut eventual, &batch)
            }
            Arrival::Early => Err(ReplayError::Unfit(0, "depends on a missing batch")),
            Arrival::Known => Err(ReplayError::Unfit(0, "was already merged")),
            Arrival::Forked(_) => Err(ReplayError::Unfit(0, "omits earlier batches of its author")),
        };
        self.eventual = Some(eventual);
        self.begin_eventual_batch(self.now());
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
        // A remote clock must not move the local time.
        let now = if Some(batch.dot.replica) == eventual.me { batch.now } else { self.now() };
        self.recorder.begin(index, now);
        let result = self.unrecorded(|keyspace| keyspace.merge(eventual, batch));
        result.map_err(|hindrance| match hindrance {
            ApplyError::Unfit(what) => ReplayError::Unfit(0, what),
            ApplyError::Table(error) => ReplayError::Table(error),
        })
    }

    /// Prepares the header of the next batch. Call it before recording changes.
    pub(crate) fn begin_eventual_batch(&mut self, now: Millis) {
        let Some(eventual) = &self.eventual else { return };
        let Some(me) = eventual.me else { return };
        let dot = Dot::next(me, now, &eventual.seen);
        let (format, depth) = (BatchFormat::V3, eventual.depth + 1);
        let header = Header { format, dot, now, depth, epoch: eventual.roster.epoch() };
        self.recorder.set_eventual_header(me, |out| header.encode(&eventual.seen, out));
    }

    /// Adds a local batch to the CRDT state. Returns the payload to log.
    #[inline]
    pub(crate) fn finish_eventual_batch(&mut self, payload: Vec<u8>) -> Vec<u8> {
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
                eventual.statements_requested = Some(batch.dot);
            }
        }
        eventual.applied(self.recorder.index(), &batch);
        let lean = has_surplus.then(|| batch.rewritten(|_| true));
        lean.unwrap_or(payload)
    }

    /// Records the next SET as an increment.
    pub(crate) fn note_sum(
        &mut self,
        place: u64,
        key: &[u8],
        by: &Amount,
    ) -> Result<(), TableError> {
        self.load_head(place, key)?;
        self.load_record(place, key, Depth::Value)?;
        self.purge(place, key);
        let before = self.index.get(place, key).and_then(Entry::value);
        self.recorder.added(by, before);
        Ok(())
    }

    // --- the table ---------------------------------------------------------------------------

    /// Loads the CRDT state from the table, if there is any.
    pub(crate) fn load_eventual(&mut self) -> Result<(), TableError> {
        let Some(mut eventual) = self.stored_eventual()? else { return Ok(()) };
        eventual.last_index = self.durable.applied;
        eventual.histories =
            self.load_histories(&[places::section(HISTORY_PREFIX)].into_iter().collect())?;
        eventual.backlog = self.load_backlog(&eventual.seen)?;
        eventual.conflicts = self.load_conflicts()?;
        self.eventual = Some(Box::new(eventual));
        Ok(())
    }

    fn load_conflicts(&self) -> Result<Conflicts, TableError> {
        let Some(record) = self.table.get(CONFLICTS_KEY)? else { return Ok(Conflicts::default()) };
        Conflicts::decode(&record).ok_or_else(|| self.fail("the conflict record"))
    }

    /// Whether the stored roster lists this replica. Only then may it start from the table: every
    /// receiver of later batches will wait for it.
    pub fn table_knows_replica(&self, replica: ReplicaId) -> Result<bool, TableError> {
        Ok(self.stored_eventual()?.is_some_and(|stored| stored.roster.has(replica)))
    }

    fn stored_eventual(&self) -> Result<Option<Eventual>, TableError> {
        let decode =
            |record: Vec<u8>| Eventual::decode(&record).ok_or_else(|| self.fail("the CRDT state"));
        self.table.get(EVENTUAL_KEY)?.map(decode).transpose()
    }

    /// Appends the changed CRDT state to a flush, or all of it if the flush clears the table. With
    /// `rewrites`, it replaces all that memory holds. Returns the unreadable keys that a clear must leave.
    pub(crate) fn flush_eventual(
        &mut self,
        clear: bool,
        rewrites: bool,
        ops: &mut Vec<TableOp>,
    ) -> Option<KeyRange> {
        let eventual = self.eventual.as_mut()?;
        ops.push(TableOp::Put(EVENTUAL_KEY.to_vec(), eventual.encode()));
        if rewrites && !clear {
            ops.push(TableOp::DeleteRange(Eventual::rewritten_keys()));
        }
        eventual.histories.flush(rewrites, &eventual.seen, ops);
        eventual.timestamps.flush(clear, ops);
        let unread = eventual.backlog.flush(clear, &self.table, ops);
        if let Some(record) = eventual.conflicts.record(rewrites) {
            ops.push(TableOp::Put(CONFLICTS_KEY.to_vec(), record));
        }
        unread
    }
}

#[cfg(test)]
mod tests;
