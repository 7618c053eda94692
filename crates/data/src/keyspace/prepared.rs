//! A shard's two-phase commit state.
//!
//! A distributed transaction is identified by the request that decides it in the log of one shard,
//! the *coordinator*. The other shards *prepare*: each executes its part, rolls it back, stores the
//! effects and locks the keys. The coordinator logs the decision and the participants in the same
//! entry as the request. Each participant then *settles* by applying or discarding its effects,
//! after which the coordinator forgets the decision. A transaction without a decision was not
//! committed (presumed abort).
//!
//! This state is replayed, flushed and included in snapshots. `node-router/src/transactions.rs` drives
//! the protocol and explains why it is correct.
//!
//! ```text
//! table record   format u8 = 1 │ count │ count × ( transaction │ time u64, ms │ keys │ effects )
//!                │ count │ count × ( session u64 │ number │ index │ shards )
//! transaction    coordinator │ session u64 │ number
//! keys, shards   count │ count × …
//! ```
//!
//! Numbers without a type are varints; byte strings carry a varint length. Effects are operations
//! as in `keyspace/effects.rs`.
//!
//! Locked keys do not expire, because prepared effects are valid only for the state they were
//! recorded on.

use crate::keyspace::Keyspace;
use crate::keyspace::effects::AT;
use crate::keyspace::effects::{FLAG_UNREAD, adopted, delete_effect, set_effect, when};
use crate::keyspace::events::{Classes, Tags};
use crate::keyspace::overwriting::DISCARDING;
use crate::keyspace::requests::RequestId;
use crate::place::{Part, place_hash};
use crate::table::TableError;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis, ShardId};
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u8 = 1;

/// Bytes of prepared transactions per shard.
/// At the bound: `TRYAGAIN`.
pub const PREPARED_BYTES_MAX: usize = 64 << 20;

/// Identifies a distributed transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId {
    /// The shard whose log decides it.
    pub coordinator: ShardId,
    /// The request that decides it there.
    pub request: RequestId,
}

/// The predicted reply of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreseen {
    /// `OK`
    Done,
    /// A number.
    Count(i64),
}

/// The predicted reply and effects of a command; `None` if it must be tried in a savepoint.
pub type Foresight = Result<Option<(Foreseen, Vec<u8>)>, TableError>;

/// Computes a command's effects without executing it.
pub type Foresee = fn(&mut Keyspace, &[&[u8]]) -> Foresight;

/// A prepared transaction.
#[derive(Debug, PartialEq, Eq)]
struct Prepared {
    /// The time that its commands saw.
    at: Millis,
    keys: Vec<Vec<u8>>,
    effects: Vec<u8>,
    /// For the events that had to be stored without tags. They are not in the table record.
    tags: Tags,
}

/// A commit decision that some participant has not applied yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    /// The log index of the decision.
    pub index: Index,
    /// The participants.
    pub shards: Vec<ShardId>,
}

/// The distributed transactions that a shard takes part in or coordinates.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardTransactions {
    prepared: BTreeMap<TransactionId, Prepared>,
    /// The locked keys and their holders.
    locks: BTreeMap<Vec<u8>, TransactionId>,
    bytes: usize,
    decided: BTreeMap<RequestId, Decided>,
    /// Something changed since the last record was written.
    changed: bool,
}

impl ShardTransactions {
    fn prepare(&mut self, id: TransactionId, mut prepared: Prepared) {
        // Amended effects keep the time at which the keys were locked.
        prepared.at = self.release(id).map_or(prepared.at, |before| before.at);
        self.changed = true;
        self.locks.extend(prepared.keys.iter().map(|key| (key.clone(), id)));
        self.bytes += prepared.bytes();
        self.prepared.insert(id, prepared);
    }

    fn release(&mut self, id: TransactionId) -> Option<Prepared> {
        let prepared = self.prepared.remove(&id)?;
        self.changed = true;
        self.bytes -= prepared.bytes();
        prepared.keys.iter().for_each(|key| {
            self.locks.remove(key);
        });
        Some(prepared)
    }

    pub(crate) fn decide(&mut self, id: RequestId, index: Index, shards: Vec<ShardId>) {
        self.changed = true;
        self.decided.insert(id, Decided { index, shards });
    }

    pub(crate) fn forget(&mut self, id: RequestId) {
        self.changed |= self.decided.remove(&id).is_some();
    }

    /// Whether a transaction holds this key.
    #[inline]
    pub(crate) fn locks(&self, key: &[u8]) -> bool {
        !self.locks.is_empty() && self.locks.contains_key(key)
    }

    /// Returns the table record if it must be rewritten.
    pub(crate) fn record(&mut self, cleared: bool) -> Option<Vec<u8>> {
        let holds = !self.prepared.is_empty() || !self.decided.is_empty();
        let wanted = self.changed || cleared && holds;
        self.changed = false;
        wanted.then(|| self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, self.prepared.len() as u64);
        for (id, prepared) in &self.prepared {
            put_transaction(&mut out, *id);
            out.extend_from_slice(&prepared.at.to_le_bytes());
            put_keys(&mut out, &prepared.keys);
            put_bytes(&mut out, &prepared.effects);
        }
        put_varint(&mut out, self.decided.len() as u64);
        for (id, decided) in &self.decided {
            put_request(&mut out, *id);
            put_varint(&mut out, decided.index);
            put_shards(&mut out, &decided.shards);
        }
        out
    }

    /// Decodes a table record, or returns `None` if it is malformed.
    pub(crate) fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record);
        if reader.u8()? != FORMAT {
            return None;
        }
        let mut transactions = Self::default();
        for _ in 0..reader.varint()? {
            let (id, at) = (read_transaction(&mut reader)?, reader.u64()?);
            let (keys, effects) = (read_keys(&mut reader)?, reader.bytes()?.to_vec());
            transactions.prepare(id, Prepared { at, keys, effects, tags: Tags::default() });
        }
        for _ in 0..reader.varint()? {
            let (id, index) = (read_request(&mut reader)?, reader.varint()?);
            transactions.decide(id, index, read_shards(&mut reader)?);
        }
        transactions.changed = false;
        reader.is_empty().then_some(transactions)
    }
}

impl Prepared {
    fn bytes(&self) -> usize {
        self.effects.len() + self.keys.iter().map(Vec::len).sum::<usize>()
    }
}

impl Keyspace {
    // --- participant -------------------------------------------------------------------------

    /// DEL and UNLINK.
    pub(crate) fn foresee_deletion(&mut self, args: &[&[u8]]) -> Foresight {
        let mut effects = Vec::new();
        let count = self.record_deletions(&args[1..], true, &mut effects)?;
        Ok(Some((Foreseen::Count(count), effects)))
    }

    /// Like [`Keyspace::foresee_adoption`], and deletes the keys that follow the effects.
    pub(crate) fn foresee_drop(&mut self, args: &[&[u8]]) -> Foresight {
        let Some((reply, mut effects)) = self.foresee_adoption(args)? else { return Ok(None) };
        self.record_deletions(&args[2..], false, &mut effects)?;
        Ok(Some((reply, effects)))
    }

    /// Returns how many of the keys exist.
    fn record_deletions(
        &mut self,
        keys: &[&[u8]],
        has_events: bool,
        effects: &mut Vec<u8>,
    ) -> Result<i64, TableError> {
        let mut count = 0;
        for key in keys.iter().copied().collect::<BTreeSet<_>>() {
            let is_lost = !self.load_unless_lost(self.place(key), key)?;
            if is_lost {
                set_effect(effects, key, b"", DISCARDING);
            }
            if is_lost || self.is_there(key)? {
                delete_effect(effects, key);
                if has_events {
                    self.foresee_event(Classes::GENERIC, "del", key, effects);
                }
                count += 1;
            }
        }
        Ok(count)
    }

    /// MSET.
    pub(crate) fn foresee_sets(&mut self, args: &[&[u8]]) -> Foresight {
        let mut effects = Vec::new();
        for pair in args[1..].chunks_exact(2) {
            // The commit needs the record, and must not fail.
            let is_lost = !self.load_unless_lost(self.place(pair[0]), pair[0])?;
            let is_new = !is_lost && self.notes_new_keys() && !self.is_there(pair[0])?;
            set_effect(&mut effects, pair[0], pair[1], when(is_lost, FLAG_UNREAD));
            if is_new {
                self.foresee_event(Classes::NEW, "new", pair[0], &mut effects);
            }
            self.foresee_event(Classes::STRING, "set", pair[0], &mut effects);
        }
        Ok(Some((Foreseen::Done, effects)))
    }

    /// MSETNX.
    pub(crate) fn foresee_new_sets(&mut self, args: &[&[u8]]) -> Foresight {
        for pair in args[1..].chunks_exact(2) {
            if self.is_there(pair[0])? {
                return Ok(Some((Foreseen::Count(0), Vec::new())));
            }
        }
        let sets = self.foresee_sets(args)?;
        Ok(sets.map(|(_, effects)| (Foreseen::Count(1), effects)))
    }

    /// Takes over effects recorded on a read set, if they are well formed.
    pub(crate) fn foresee_adoption(&mut self, args: &[&[u8]]) -> Foresight {
        let effects = adopted(args[1], self.command_time());
        Ok(effects.map(|effects| (Foreseen::Done, effects)))
    }

    fn is_there(&mut self, key: &[u8]) -> Result<bool, TableError> {
        let place = place_hash(self.index.seed(), key);
        self.with_partial_values(|it| Ok(it.fetch(place, key)?.is_some()))
    }

    /// Prepares a transaction: stores `effects` and locks `keys`.
    pub fn hold(&mut self, id: TransactionId, mut keys: Vec<Vec<u8>>, mut effects: Vec<u8>) {
        if self.assumed_time.is_some() && !effects.is_empty() {
            effects.splice(..0, [AT].into_iter().chain(self.command_time().to_le_bytes()));
        }
        keys.sort_unstable();
        keys.dedup();
        self.recorder.prepared(id, &keys, &effects);
        self.lock_prepared(id, keys, effects);
    }

    pub(super) fn lock_prepared(
        &mut self,
        id: TransactionId,
        keys: Vec<Vec<u8>>,
        effects: Vec<u8>,
    ) {
        // All keys of a shard are in one database.
        let tags = keys.first().map(|key| self.noted.tags_of(key)).unwrap_or_default();
        self.transactions.prepare(id, Prepared { at: self.recorder.now(), keys, effects, tags });
    }

    /// Replaces the effects of a prepared transaction, keeping its locks.
    pub fn amend(&mut self, id: TransactionId, effects: Vec<u8>) {
        if let Some(prepared) = self.transactions.prepared.get(&id) {
            let keys = prepared.keys.clone();
            self.hold(id, keys, effects);
        }
    }

    /// Commits or aborts a prepared transaction. Returns false if it is not prepared.
    pub fn settle_transaction(
        &mut self,
        id: TransactionId,
        committed: bool,
    ) -> Result<bool, TableError> {
        let Some(prepared) = self.transactions.release(id) else { return Ok(false) };
        self.recorder.settled(id, committed);
        if committed {
            self.noted.prepared_tags = prepared.tags;
            let applied = self.apply_prepared(&prepared.effects, prepared.at, Self::replay_next);
            self.noted.prepared_tags = Tags::default();
            applied?;
        }
        Ok(true)
    }

    /// Ends a prepared transaction without applying it. Returns its effects and their time.
    pub(super) fn take_prepared(&mut self, id: TransactionId) -> Option<(Vec<u8>, Millis)> {
        self.transactions.release(id).map(|prepared| (prepared.effects, prepared.at))
    }

    /// Whether a transaction over several shards holds any key.
    #[inline]
    pub fn has_locks(&self) -> bool {
        !self.transactions.locks.is_empty()
    }

    /// Whether a transaction over several shards holds `key`.
    #[inline]
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.transactions.locks(key)
    }

    /// The transaction over several shards that holds `key`.
    pub fn holder(&self, key: &[u8]) -> Option<TransactionId> {
        self.transactions.locks.get(key).copied()
    }

    /// The keys that a prepared transaction holds.
    pub fn locked_by(&self, id: TransactionId) -> &[Vec<u8>] {
        self.transactions.prepared.get(&id).map_or(&[], |prepared| &prepared.keys)
    }

    /// Whether a key of `part` is locked. The part must not migrate while one is.
    pub fn is_locked_within(&self, part: &Part) -> bool {
        let seed = self.index.seed();
        self.transactions.locks.keys().any(|key| part.contains(place_hash(seed, key), key))
    }

    /// Whether `bytes` more fit within [`PREPARED_BYTES_MAX`]. One larger transaction may exceed it.
    pub fn may_prepare(&self, bytes: usize) -> bool {
        self.transactions.bytes + if bytes > PREPARED_BYTES_MAX { 0 } else { bytes }
            <= PREPARED_BYTES_MAX
    }

    /// The transactions that are prepared and not settled, in order.
    pub fn prepared(&self) -> impl Iterator<Item = TransactionId> {
        self.transactions.prepared.keys().copied()
    }

    /// Whether this transaction is prepared and not settled.
    pub fn is_prepared(&self, id: TransactionId) -> bool {
        self.transactions.prepared.contains_key(&id)
    }

    // --- decisions, at the coordinator ------------------------------------------------------------

    /// Logs the commit of transaction `id`: the preceding effects and those prepared on `shards`.
    pub fn decide(&mut self, id: RequestId, shards: Vec<ShardId>) {
        self.recorder.decided(id, &shards);
        self.transactions.decide(id, self.recorder.index(), shards);
    }

    /// Returns the commit decision for `id`, while some participant has not applied it.
    pub fn decision(&self, id: RequestId) -> Option<&Decided> {
        self.transactions.decided.get(&id)
    }

    /// All decisions that some shard has not settled.
    pub fn decisions(&self) -> impl Iterator<Item = (RequestId, &Decided)> {
        self.transactions.decided.iter().map(|(id, decided)| (*id, decided))
    }

    /// Drops decisions that all participants have applied.
    pub fn forget_decisions(&mut self, ids: &[RequestId]) {
        self.recorder.forgotten(ids);
        ids.iter().for_each(|id| self.transactions.forget(*id));
    }
}

pub(crate) fn put_transaction(out: &mut Vec<u8>, id: TransactionId) {
    put_varint(out, u64::from(id.coordinator));
    put_request(out, id.request);
}

pub(crate) fn read_transaction(reader: &mut Reader<'_>) -> Option<TransactionId> {
    let coordinator = reader.varint()?.try_into().ok()?;
    Some(TransactionId { coordinator, request: read_request(reader)? })
}

pub(crate) fn put_request(out: &mut Vec<u8>, id: RequestId) {
    out.extend_from_slice(&id.session.to_le_bytes());
    put_varint(out, id.number);
}

pub(crate) fn read_request(reader: &mut Reader<'_>) -> Option<RequestId> {
    Some(RequestId { session: reader.u64()?, number: reader.varint()? })
}

pub(crate) fn put_keys(out: &mut Vec<u8>, keys: &[Vec<u8>]) {
    put_varint(out, keys.len() as u64);
    keys.iter().for_each(|key| put_bytes(out, key));
}

pub(crate) fn read_keys(reader: &mut Reader<'_>) -> Option<Vec<Vec<u8>>> {
    (0..reader.varint()?).map(|_| reader.bytes().map(<[u8]>::to_vec)).collect()
}

pub(crate) fn put_shards(out: &mut Vec<u8>, shards: &[ShardId]) {
    put_varint(out, shards.len() as u64);
    shards.iter().for_each(|shard| put_varint(out, u64::from(*shard)));
}

pub(crate) fn read_shards(reader: &mut Reader<'_>) -> Option<Vec<ShardId>> {
    (0..reader.varint()?).map(|_| reader.varint()?.try_into().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    const REQUEST: RequestId = RequestId { session: 7, number: 3 };
    const ID: TransactionId = TransactionId { coordinator: 300, request: REQUEST };

    fn begin(h: &mut Harness, index: Index) -> &mut Keyspace {
        let now = h.now;
        let keyspace = h.db.shard(0);
        keyspace.begin_batch(index, now);
        keyspace
    }

    #[test]
    fn keys_are_locked_until_the_transaction_is_settled_and_do_not_expire() {
        let mut h = Harness::new(1);
        h.check("SET a 1 PX 5", "+OK|");
        let keyspace = begin(&mut h, 2);
        let (reply, effects) =
            keyspace.foresee_deletion(&[b"DEL", b"a", b"a", b"b"]).unwrap().unwrap();
        assert_eq!(reply, Foreseen::Count(1));
        keyspace.hold(ID, vec![b"b".to_vec(), b"a".to_vec()], effects);
        assert!(keyspace.is_locked(b"a") && keyspace.is_locked(b"b") && !keyspace.is_locked(b"c"));
        let is_locked = |prefix: &str, last| {
            keyspace.is_locked_within(&Part { prefix: prefix.into(), first: 0, last })
        };
        assert!(is_locked("", 16_383) && is_locked("a", 16_383));
        assert!(!is_locked("", 0) && !is_locked("c", 16_383));
        keyspace.take_batch();
        h.now += 10;
        let keyspace = begin(&mut h, 3);
        assert_eq!((keyspace.expire_due(10, &|_| false), keyspace.keys()), (0, 1));
        assert_eq!(keyspace.settle_transaction(ID, true), Ok(true));
        assert_eq!(keyspace.settle_transaction(ID, true), Ok(false));
        assert_eq!((keyspace.keys(), keyspace.has_locks()), (0, false));
    }

    #[test]
    fn a_record_round_trips_and_a_truncated_one_is_rejected() {
        let mut transactions = ShardTransactions::default();
        assert_eq!(transactions.record(true), None);
        let (keys, effects) = (vec![b"k".to_vec(), Vec::new()], b"effects".to_vec());
        transactions.prepare(ID, Prepared { at: 5, keys, effects, tags: Tags::default() });
        transactions.decide(REQUEST, 9, vec![1, 300]);
        let record = transactions.record(false).unwrap();
        assert_eq!(transactions.record(false), None);
        assert!(transactions.record(true).is_some());
        for len in 0..record.len() {
            assert_eq!(ShardTransactions::decode(&record[..len]), None);
        }
        assert_eq!(ShardTransactions::decode(&record), Some(transactions));
    }
}
