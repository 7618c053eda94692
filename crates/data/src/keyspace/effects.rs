//! Effects: the format of a shard's log entries, and their replay.
//!
//! A leader executes a command once, on arrival, and logs what it changed. Replaying needs no
//! clock, no randomness and, for plain sets and deletes, no read of the table. The payload of an
//! entry:
//!
//! ```text
//! format u8 = 1 │ time u64, ms │ operations …
//! 1 SET     flags u8 (1 raw, 2 expires, 4 created, 8 dead) │ [expiry u64] │ [dead varint] │ key │ value
//!           further flags: 16 unread, 32 vacates       see `keyspace/overwriting.rs`
//! 2 PATCH   key │ offset varint │ bytes
//! 3 DELETE  flags u8 (1 because expired, 8 dead) │ [dead varint] │ key
//! 4 EXPIRE  key │ expiry u64, 0 for none
//! 5 OPEN    kind u8 │ created u8 │ key          followed by any number of
//! 6   PUT     sub │ val
//! 7   REMOVE  sub                               and then one
//! 8   CLOSE   doomed u8 │ encoding u8 │ aux
//! 9 RENAME  from │ to
//! 10 CLEAR
//! 11 SESSION session u64                       a session of requests begins
//! 12 DONE    session u64 │ number varint │ floor varint │ outcome
//! 13 PREPARED  transaction │ keys │ effects       a part of a transaction over several shards
//! 14 SETTLED   transaction │ committed u8
//! 15 DECIDED   session u64 │ number varint │ shards
//! 16 FORGOTTEN count varint │ count × ( session u64 │ number varint )
//! 17 VERSIONS  count varint │ count × ( key │ version varint )   after a rollback; only read
//! 18 OWNERSHIP record                          migration state, see `keyspace/slot_ownership.rs`
//! 19 EVENT     tagged name │ key               a keyspace event that the leader publishes
//! 20 ADDED     amount │ before                 the SET or PUT that follows is a sum
//! 21 KEEPS                                     the SET that follows leaves the expiry as it is
//! 22 ROSTER    epoch varint │ count varint │ count × replica varint   the shard's replicas
//! 23 ASK                                       every replica must report its version vector
//! 24 ADOPTED   dot                             the writes of a retired replica follow
//! 25 INHERITS  expiry u64                      the key of the OPEN that follows had this expiry
//! 26 RETIRED   count varint │ count × replica varint   retired replicas, after a ROSTER
//! 27 CONFLICT  see `eventual/conflicts.rs`     a value lost when a batch was adopted
//! 32 KEEP    bytes                             node metadata, see `keyspace/metadata.rs`
//! 33 PURGE   id u64                            see `keyspace/purge.rs`
//! 34 AT      time u64                          only at the start of prepared effects, which apply at it
//! 35 WATCHES bytes                             the tokens of migrated keys, see `keyspace/tokens.rs`
//! 36 DERIVE  from │ to │ dropped elements varint │ count varint │ count × ( from │ to, empty if open )
//!                                             see `keyspace/paging.rs`
//! ```
//!
//! `keyspace/requests.rs` explains 11, 12 and outcomes; `keyspace/prepared.rs` explains the
//! transaction operations. SETTLED replays the prepared effects. A SET or DELETE among them does
//! not describe the entry it replaces, which may have been rewritten since.
//!
//! Operations 20 to 27 occur only in eventual spaces, whose batches have format 2 or 3 and a longer
//! header; see `eventual/batch.rs`.
//!
//! Byte strings carry a varint length. *dead* is the generation of a replaced or deleted
//! collection, whose elements must leave the table of each replica that has flushed any. Nothing
//! in a batch depends on how its author splits the shard between memory and table.

use crate::eventual::{Amount, BatchFormat, ReplicaId};
use crate::keyspace::coll_mut::CollMut;
use crate::keyspace::events::Event;
use crate::keyspace::paging::Dropped;
use crate::keyspace::prepared::{self, TransactionId};
use crate::keyspace::requests::{Outcome, RequestId, put_outcome, read_outcome};
use crate::keyspace::slot_ownership::SlotOwnership;
use crate::keyspace::{Expiry, Keyspace, version};
use crate::place::place_hash;
use crate::table::TableError;
use crate::types::validate::{is_aux, is_element};
use crate::value::entry::{Entry, Kind};
use crate::value::sorted::Sorted;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::limits::VALUE_BYTES_MAX;
use quorate_base::{Index, Millis, ShardId};
use std::collections::BTreeMap;

pub(crate) const FORMAT: u8 = 1;

/// Capacity reserved after a string for the operations that usually follow, above all DONE.
const FOLLOWS_BYTES: usize = 128;

/// The versions that each prepared change after an AT takes, whatever state its key is in. A replica that
/// skips an unreadable key can thus number the other changes.
const VERSIONS_PER_PREPARED: u32 = 3;

/// Format and time.
pub(crate) const HEADER_BYTES: usize = 9;

pub(crate) const SET: u8 = 1;
pub(crate) const PATCH: u8 = 2;
pub(crate) const DELETE: u8 = 3;
pub(crate) const EXPIRE: u8 = 4;
pub(crate) const OPEN: u8 = 5;
pub(crate) const PUT: u8 = 6;
pub(crate) const REMOVE: u8 = 7;
pub(crate) const CLOSE: u8 = 8;
pub(crate) const RENAME: u8 = 9;
pub(crate) const CLEAR: u8 = 10;
pub(crate) const SESSION: u8 = 11;
pub(crate) const DONE: u8 = 12;
pub(crate) const PREPARED: u8 = 13;
pub(crate) const SETTLED: u8 = 14;
pub(crate) const DECIDED: u8 = 15;
pub(crate) const FORGOTTEN: u8 = 16;
pub(crate) const VERSIONS: u8 = 17;
pub(crate) const OWNERSHIP: u8 = 18;
pub(crate) const EVENT: u8 = 19;
pub(crate) const ADDED: u8 = 20;
pub(crate) const KEEPS: u8 = 21;
pub(crate) const ROSTER: u8 = 22;
pub(crate) const ASK: u8 = 23;
pub(crate) const ADOPTED: u8 = 24;
pub(crate) const INHERITS: u8 = 25;
pub(crate) const RETIRED: u8 = 26;
pub(crate) const CONFLICT: u8 = 27;
pub(crate) const KEEP: u8 = 32;
pub(crate) const PURGE: u8 = 33;
pub(crate) const AT: u8 = 34;
pub(crate) const WATCHES: u8 = 35;
pub(crate) const DERIVE: u8 = 36;

pub(crate) const FLAG_RAW: u8 = 1;
pub(crate) const FLAG_BECAUSE_EXPIRED: u8 = 1;
pub(crate) const FLAG_EXPIRES: u8 = 2;
pub(crate) const FLAG_CREATED: u8 = 4;
pub(crate) const FLAG_DEAD: u8 = 8;
pub(crate) const FLAG_UNREAD: u8 = 16;
pub(crate) const FLAG_VACATES: u8 = 32;

/// Why a log entry could not be replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayError {
    /// The payload is malformed at this offset.
    Malformed(usize),
    /// The entry is well formed, but the operation at this offset does not fit the shard's state.
    Unfit(usize, &'static str),
    /// The table could not be read.
    Table(TableError),
}

impl ReplayError {
    /// Whether a newer release wrote it.
    pub fn is_newer(&self) -> bool {
        *self == Self::Malformed(0)
    }

    /// Returns the error of the disk, if that was the cause.
    pub fn unreadable(&self) -> Option<&TableError> {
        match self {
            Self::Table(error) if error.is_unreadable() => Some(error),
            _ => None,
        }
    }
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Malformed(at) => write!(
                f,
                "invalid log entry at byte {at}: it is corrupt or was written by a newer version"
            ),
            Self::Unfit(at, what) => {
                write!(f, "log and table are inconsistent: the log entry {what} (at byte {at})")
            }
            Self::Table(error) => write!(f, "the table could not be read: {error}"),
        }
    }
}

impl std::error::Error for ReplayError {}

/// Why an operation that is well formed cannot be replayed.
pub(crate) enum ApplyError {
    Unfit(&'static str),
    Table(TableError),
}

impl From<TableError> for ApplyError {
    fn from(error: TableError) -> Self {
        Self::Table(error)
    }
}

pub(crate) fn has_flag(flags: u8, flag: u8) -> bool {
    flags & flag != 0
}

/// `flag` if `condition` holds, else no flag.
pub(super) fn when(condition: bool, flag: u8) -> u8 {
    if condition { flag } else { 0 }
}

/// The batch of effects under construction, and the numbering of changes.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The last entry that has changed a key since the shard was opened.
    last_change: Index,
    batch: Vec<u8>,
    index: Index,
    operation: u32,
    now: Millis,
    pub(super) replaying: bool,
    /// Prepared effects are being applied. They were recorded on an equivalent but not identical
    /// state.
    applying_prepared: bool,
    /// The entry is being replayed from the log.
    pub(super) following: bool,
    /// The replica id, if the shard is eventual. Intent is then recorded along with effects.
    replica: Option<ReplicaId>,
    /// The batch header of an eventual shard.
    header: Vec<u8>,
}

impl Recorder {
    pub(super) fn is_applying_prepared(&self) -> bool {
        self.applying_prepared
    }

    pub(crate) fn begin(&mut self, index: Index, now: Millis) {
        assert!(self.batch.is_empty(), "the batch for entry {} was not taken", self.index);
        if index != self.index {
            (self.index, self.operation) = (index, 0);
        }
        self.now = now;
    }

    pub(crate) fn now(&self) -> Millis {
        self.now
    }

    pub(crate) fn index(&self) -> Index {
        self.index
    }

    pub(crate) fn batch(&self) -> &[u8] {
        &self.batch
    }

    pub(crate) fn is_replaying(&self) -> bool {
        self.replaying
    }

    pub(crate) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.batch)
    }

    /// Returns the replica id, if the shard is eventual.
    #[inline]
    pub(crate) fn replica(&self) -> Option<ReplicaId> {
        self.replica
    }

    /// Switches to eventual batches with the header that `put_header` writes.
    pub(crate) fn set_eventual_header(
        &mut self,
        replica: ReplicaId,
        put_header: impl FnOnce(&mut Vec<u8>),
    ) {
        self.replica = Some(replica);
        self.header.clear();
        put_header(&mut self.header);
    }

    /// Starts an eventual batch even if nothing changes.
    pub(crate) fn begin_eventual_batch(&mut self) {
        if self.batch.is_empty() {
            self.batch.extend_from_slice(&self.header);
        }
    }

    /// Returns the number of the last change.
    pub(crate) fn operation(&self) -> u32 {
        self.operation
    }

    /// Returns to an earlier length of the batch and number of the last change.
    pub(crate) fn rewind(&mut self, bytes: usize, operation: u32) {
        self.batch.truncate(bytes);
        self.operation = operation;
        if bytes == 0 {
            // Nobody takes an empty batch, so its buffer would linger.
            self.batch = Vec::new();
        }
    }

    /// Suspends or resumes recording. Returns the previous setting.
    pub(crate) fn silence(&mut self, silent: bool) -> bool {
        std::mem::replace(&mut self.replaying, silent)
    }

    /// Numbers one change: the version its key gets.
    #[inline]
    pub(crate) fn bump(&mut self) -> u64 {
        self.operation += 1;
        self.note_change();
        version(self.index, self.operation)
    }

    #[inline]
    pub(crate) fn note_change(&mut self) {
        self.last_change = self.index;
    }

    pub(crate) fn last_change(&self) -> Index {
        self.last_change
    }

    #[inline]
    fn start(&mut self, operation: u8) -> Option<&mut Vec<u8>> {
        if self.replaying {
            return None;
        }
        if self.batch.is_empty() {
            if self.replica.is_some() {
                self.begin_eventual_batch();
            } else {
                self.batch.push(FORMAT);
                self.batch.extend_from_slice(&self.now.to_le_bytes());
            }
        }
        self.batch.push(operation);
        Some(&mut self.batch)
    }

    #[inline]
    pub(crate) fn set(
        &mut self,
        key: &[u8],
        value: &[u8],
        expiry: Option<Millis>,
        raw: bool,
        created: bool,
        dead: u64,
    ) {
        self.set_with(key, value, expiry, when(raw, FLAG_RAW) | when(created, FLAG_CREATED), dead);
    }

    /// `flags` need not include those that follow from the other arguments.
    #[inline]
    pub(super) fn set_with(
        &mut self,
        key: &[u8],
        value: &[u8],
        expiry: Option<Millis>,
        flags: u8,
        dead: u64,
    ) {
        let Some(out) = self.start(SET) else { return };
        // Reserve extra, so that the next operation does not reallocate a long value.
        out.reserve(key.len() + value.len() + FOLLOWS_BYTES);
        out.push(flags | when(expiry.is_some(), FLAG_EXPIRES) | when(dead != 0, FLAG_DEAD));
        if let Some(at) = expiry {
            out.extend_from_slice(&at.to_le_bytes());
        }
        if dead != 0 {
            put_varint(out, dead);
        }
        put_bytes(out, key);
        put_bytes(out, value);
    }

    /// Marks the next SET or PUT as an increment of `before`.
    pub(crate) fn added(&mut self, by: &Amount, before: Option<&[u8]>) {
        let Some(out) = self.start(ADDED) else { return };
        by.encode(out);
        put_bytes(out, before.unwrap_or_default());
    }

    /// Marks the next SET as keeping the TTL.
    #[inline]
    pub(crate) fn keeps_expiry(&mut self) {
        if self.replica.is_some() {
            self.start(KEEPS);
        }
    }

    /// Records the expiry of the collection that is opened next, for other replicas.
    #[inline]
    pub(crate) fn inherits(&mut self, expiry: Option<Millis>) {
        if let Some(at) = expiry.filter(|_| self.replica.is_some())
            && let Some(out) = self.start(INHERITS)
        {
            out.extend_from_slice(&at.to_le_bytes());
        }
    }

    pub(crate) fn roster(&mut self, epoch: u64, replicas: &[ReplicaId], retired: &[ReplicaId]) {
        let put_ids = |out: &mut Vec<u8>, ids: &[ReplicaId]| {
            put_varint(out, ids.len() as u64);
            ids.iter().for_each(|id| put_varint(out, u64::from(*id)));
        };
        let Some(out) = self.start(ROSTER) else { return };
        put_varint(out, epoch);
        put_ids(out, replicas);
        out.push(RETIRED);
        put_ids(out, retired);
    }

    pub(crate) fn ask(&mut self) {
        self.start(ASK);
    }

    pub(crate) fn patch(&mut self, key: &[u8], offset: usize, data: &[u8]) {
        let Some(out) = self.start(PATCH) else { return };
        out.reserve(key.len() + data.len() + FOLLOWS_BYTES);
        put_bytes(out, key);
        put_varint(out, offset as u64);
        put_bytes(out, data);
    }

    pub(crate) fn delete(&mut self, key: &[u8], because_expired: bool, dead: u64) {
        let Some(out) = self.start(DELETE) else { return };
        out.push(when(because_expired, FLAG_BECAUSE_EXPIRED) | when(dead != 0, FLAG_DEAD));
        if dead != 0 {
            put_varint(out, dead);
        }
        put_bytes(out, key);
    }

    pub(crate) fn expire(&mut self, key: &[u8], expiry: Option<Millis>) {
        let Some(out) = self.start(EXPIRE) else { return };
        put_bytes(out, key);
        out.extend_from_slice(&expiry.unwrap_or(0).to_le_bytes());
    }

    pub(crate) fn open(&mut self, key: &[u8], kind: Kind, created: bool) {
        let Some(out) = self.start(OPEN) else { return };
        out.extend_from_slice(&[kind as u8, u8::from(created)]);
        put_bytes(out, key);
    }

    pub(crate) fn put(&mut self, sub: &[u8], val: &[u8]) {
        let Some(out) = self.start(PUT) else { return };
        out.reserve(sub.len() + val.len() + FOLLOWS_BYTES);
        put_bytes(out, sub);
        put_bytes(out, val);
    }

    pub(crate) fn put_all(&mut self, elements: &Sorted) {
        if !self.replaying {
            // The size in memory is an upper bound.
            self.batch.reserve(elements.bytes() + FOLLOWS_BYTES);
        }
        for (sub, val) in elements.iter() {
            let Some(out) = self.start(PUT) else { return };
            put_bytes(out, sub);
            put_bytes(out, val);
        }
    }

    pub(crate) fn remove(&mut self, sub: &[u8]) {
        let Some(out) = self.start(REMOVE) else { return };
        put_bytes(out, sub);
    }

    pub(crate) fn close(&mut self, doomed: bool, encoding: u8, aux: &[u8]) {
        let Some(out) = self.start(CLOSE) else { return };
        out.extend_from_slice(&[u8::from(doomed), encoding]);
        put_bytes(out, aux);
    }

    pub(crate) fn rename(&mut self, from: &[u8], to: &[u8]) {
        let Some(out) = self.start(RENAME) else { return };
        put_bytes(out, from);
        put_bytes(out, to);
    }

    pub(crate) fn derive(&mut self, from: &[u8], to: &[u8], dropped: &Dropped) {
        let Some(out) = self.start(DERIVE) else { return };
        put_bytes(out, from);
        put_bytes(out, to);
        dropped.encode(out);
    }

    pub(crate) fn clear(&mut self) {
        self.start(CLEAR);
    }

    pub(crate) fn session(&mut self, session: u64) {
        let Some(out) = self.start(SESSION) else { return };
        out.extend_from_slice(&session.to_le_bytes());
    }

    pub(crate) fn done(&mut self, id: RequestId, floor: u64, outcome: &Outcome) {
        let Some(out) = self.start(DONE) else { return };
        out.extend_from_slice(&id.session.to_le_bytes());
        put_varint(out, id.number);
        put_varint(out, floor);
        put_outcome(out, outcome);
    }

    pub(crate) fn ownership(&mut self, record: &[u8]) {
        let Some(out) = self.start(OWNERSHIP) else { return };
        put_bytes(out, record);
    }

    pub(crate) fn watches(&mut self, watches: &[u8]) {
        let Some(out) = self.start(WATCHES) else { return };
        put_bytes(out, watches);
    }

    pub(crate) fn purge(&mut self, id: u64) {
        let Some(out) = self.start(PURGE) else { return };
        out.extend_from_slice(&id.to_le_bytes());
    }

    pub(crate) fn keep(&mut self, bytes: &[u8]) {
        let Some(out) = self.start(KEEP) else { return };
        put_bytes(out, bytes);
    }

    pub(crate) fn prepared(&mut self, id: TransactionId, keys: &[Vec<u8>], effects: &[u8]) {
        let Some(out) = self.start(PREPARED) else { return };
        prepared::put_transaction(out, id);
        prepared::put_keys(out, keys);
        put_bytes(out, effects);
    }

    pub(crate) fn settled(&mut self, id: TransactionId, committed: bool) {
        let Some(out) = self.start(SETTLED) else { return };
        prepared::put_transaction(out, id);
        out.push(u8::from(committed));
    }

    pub(crate) fn decided(&mut self, id: RequestId, shards: &[ShardId]) {
        let Some(out) = self.start(DECIDED) else { return };
        prepared::put_request(out, id);
        prepared::put_shards(out, shards);
    }

    pub(crate) fn forgotten(&mut self, ids: &[RequestId]) {
        let Some(out) = self.start(FORGOTTEN) else { return };
        put_varint(out, ids.len() as u64);
        ids.iter().for_each(|id| prepared::put_request(out, *id));
    }
}

/// Encodes a SET that applies regardless of the key's state.
pub(crate) fn set_effect(out: &mut Vec<u8>, key: &[u8], value: &[u8], flags: u8) {
    out.extend([SET, flags]);
    put_bytes(out, key);
    put_bytes(out, value);
}

/// Encodes a DELETE that applies regardless of the key's state.
pub(crate) fn delete_effect(out: &mut Vec<u8>, key: &[u8]) {
    out.extend([DELETE, 0]);
    put_bytes(out, key);
}

/// Encodes an event that is published when the surrounding effects are applied.
pub(crate) fn event_effect(out: &mut Vec<u8>, tagged_name: &[u8], key: &[u8]) {
    out.push(EVENT);
    put_bytes(out, tagged_name);
    put_bytes(out, key);
}

/// Adapts effects recorded on a read set to a shard whose time is `now`. Expiries that have passed
/// move to the end, or later operations would find the key gone. Returns `None` unless the effects
/// are complete operations on keys.
pub(crate) fn adopted(effects: &[u8], now: Millis) -> Option<Vec<u8>> {
    let (mut out, mut passed) = (Vec::with_capacity(effects.len()), BTreeMap::new());
    let mut reader = Reader::new(effects);
    while !reader.is_empty() {
        let rest = reader.rest();
        match pass_operation(&mut reader)? {
            Lifetime::Until(key, at) if (1..=now).contains(&at) => {
                passed.insert(key, at);
                continue;
            }
            Lifetime::Until(key, _) | Lifetime::Reset(key) => {
                passed.remove(key);
            }
            Lifetime::Renamed(from, to) => {
                let at = passed.remove(from);
                passed.remove(to);
                passed.extend(at.map(|at| (to, at)));
            }
            Lifetime::Same => {}
        }
        out.extend_from_slice(&rest[..rest.len() - reader.rest().len()]);
    }
    for (key, at) in passed {
        out.push(EXPIRE);
        put_bytes(&mut out, key);
        out.extend_from_slice(&at.to_le_bytes());
    }
    Some(out)
}

/// How an operation affects a key's TTL.
enum Lifetime<'a> {
    /// Sets the expiry; 0 for none.
    Until(&'a [u8], Millis),
    /// Overwrites or deletes the key, discarding its TTL.
    Reset(&'a [u8]),
    /// Moves the TTL from the first key to the second.
    Renamed(&'a [u8], &'a [u8]),
    Same,
}

fn pass_operation<'a>(reader: &mut Reader<'a>) -> Option<Lifetime<'a>> {
    Some(match reader.u8()? {
        SET => {
            let flags = reader.u8()?;
            if flags & FLAG_EXPIRES != 0 {
                reader.u64()?;
            }
            if flags & FLAG_DEAD != 0 {
                reader.varint()?;
            }
            let key = reader.bytes()?;
            reader.bytes()?;
            Lifetime::Reset(key)
        }
        PATCH => {
            reader.bytes()?;
            reader.varint()?;
            reader.bytes()?;
            Lifetime::Same
        }
        DELETE => {
            if reader.u8()? & FLAG_DEAD != 0 {
                reader.varint()?;
            }
            Lifetime::Reset(reader.bytes()?)
        }
        EXPIRE => Lifetime::Until(reader.bytes()?, reader.u64()?),
        OPEN => {
            Kind::from_tag(reader.u8()?)?;
            let (created, key) = (reader.u8()? != 0, reader.bytes()?);
            loop {
                match reader.u8()? {
                    PUT => (reader.bytes()?, reader.bytes()?),
                    REMOVE => (reader.bytes()?, &[][..]),
                    CLOSE => break,
                    _ => return None,
                };
            }
            let doomed = reader.u8()? != 0;
            reader.u8()?;
            reader.bytes()?;
            if created || doomed { Lifetime::Reset(key) } else { Lifetime::Same }
        }
        RENAME => Lifetime::Renamed(reader.bytes()?, reader.bytes()?),
        DERIVE => {
            let (from, to, _) = (reader.bytes()?, reader.bytes()?, Dropped::decode(reader)?);
            if from == to { Lifetime::Same } else { Lifetime::Reset(to) }
        }
        EVENT => {
            reader.bytes()?;
            reader.bytes()?;
            Lifetime::Same
        }
        _ => return None,
    })
}

impl Keyspace {
    /// Replays the entry at `index`. An empty payload changes nothing.
    pub fn replay(&mut self, index: Index, payload: &[u8]) -> Result<(), ReplayError> {
        // Another leader may have replaced the entries that the copies refer to.
        self.earlier = None;
        if payload.is_empty() {
            return Ok(());
        }
        if BatchFormat::from_tag(payload[0]).is_some() {
            return self.merge_batch(index, payload);
        }
        let mut reader = Reader::new(payload);
        let at = |reader: &Reader<'_>| payload.len() - reader.rest().len();
        if reader.u8() != Some(FORMAT) {
            return Err(ReplayError::Malformed(0));
        }
        let now = reader.u64().ok_or(ReplayError::Malformed(1))?;
        self.recorder.begin(index, now);
        (self.recorder.replaying, self.recorder.following) = (true, true);
        let mut result = Ok(());
        while result.is_ok() && !reader.is_empty() {
            result = match self.replay_next(&mut reader) {
                Some(Ok(())) => Ok(()),
                Some(Err(ApplyError::Unfit(what))) => Err(ReplayError::Unfit(at(&reader), what)),
                Some(Err(ApplyError::Table(error))) => Err(ReplayError::Table(error)),
                None => Err(ReplayError::Malformed(at(&reader))),
            };
        }
        (self.recorder.replaying, self.recorder.following) = (false, false);
        // The leader has already sent the invalidations.
        self.interest.take_changes();
        result
    }

    /// Replays one effect.
    pub(crate) fn replay_effect(&mut self, effect: &[u8]) -> Result<(), ApplyError> {
        let result = self.replay_operation(&mut Reader::new(effect));
        result.unwrap_or(Err(ApplyError::Unfit("contains a malformed effect")))
    }

    /// Applies the effects of a prepared transaction at their own time, or else that of its preparation.
    /// Every replica does the same, so nothing is recorded.
    pub(super) fn apply_prepared(
        &mut self,
        effects: &[u8],
        at: Millis,
        mut apply: impl FnMut(&mut Self, &mut Reader<'_>) -> Option<Result<(), ApplyError>>,
    ) -> Result<(), TableError> {
        let timed = effects.strip_prefix(&[AT]).and_then(<[u8]>::split_first_chunk);
        let (at, effects) =
            timed.map_or((at, effects), |(time, rest)| (Millis::from_le_bytes(*time), rest));
        let recorder = &mut self.recorder;
        let (now, replaying) = (recorder.now, recorder.replaying);
        (recorder.now, recorder.replaying, recorder.applying_prepared) = (at, true, true);
        let mut reader = Reader::new(effects);
        let mut result = Ok(());
        while result.is_ok() && !reader.is_empty() {
            let takes_fixed_versions = timed.is_some() && reader.rest()[0] != EVENT;
            let (first, has_lost_count) = (self.recorder.operation, self.skipping.has_lost_count);
            result = match apply(self, &mut reader) {
                Some(Ok(())) => Ok(()),
                Some(Err(ApplyError::Table(error))) => Err(error),
                Some(Err(ApplyError::Unfit(_))) | None => Err(self.fail("a prepared transaction")),
            };
            if takes_fixed_versions {
                debug_assert!(self.recorder.operation <= first + VERSIONS_PER_PREPARED);
                self.recorder.operation = first + VERSIONS_PER_PREPARED;
                self.skipping.has_lost_count = has_lost_count;
            }
        }
        let recorder = &mut self.recorder;
        (recorder.now, recorder.replaying, recorder.applying_prepared) = (now, replaying, false);
        result
    }

    /// Replays one operation, or returns `None` if it is malformed. Preconditions are checked
    /// first, so that a corrupt log or table cannot cause a panic.
    pub(super) fn replay_operation(
        &mut self,
        reader: &mut Reader<'_>,
    ) -> Option<Result<(), ApplyError>> {
        let seed = self.index.seed();
        let place = |key: &[u8]| place_hash(seed, key);
        match reader.u8()? {
            SET => self.replay_set(reader),
            PATCH => {
                let (key, offset) = (reader.bytes()?, usize::try_from(reader.varint()?).ok()?);
                let data = reader.bytes()?;
                Some(self.replay_patch(place(key), key, offset, data))
            }
            DELETE => self.replay_delete(reader),
            EXPIRE => self.replay_expire(reader),
            OPEN => self.replay_collection(reader),
            DERIVE => self.replay_derive(reader),
            RENAME => {
                let (from, to) = (reader.bytes()?, reader.bytes()?);
                Some(self.replay_rename((place(from), from), (place(to), to)))
            }
            EVENT => {
                let (tags, name) = Event::untag(reader.bytes()?);
                let event = Event { tags, ..Event::new(name.to_vec(), reader.bytes()?) };
                if !self.recorder.following {
                    self.noted.push(event);
                }
                Some(Ok(()))
            }
            CLEAR => {
                self.place_clear();
                Some(Ok(()))
            }
            SESSION => {
                self.requests.open(reader.u64()?, self.recorder.now());
                Some(Ok(()))
            }
            DONE => {
                let id = RequestId { session: reader.u64()?, number: reader.varint()? };
                let (floor, outcome) = (reader.varint()?, read_outcome(reader)?);
                let (index, now) = (self.recorder.index(), self.recorder.now());
                self.requests.done(id, floor, index, outcome, now);
                Some(Ok(()))
            }
            OWNERSHIP => {
                self.place_ownership(SlotOwnership::decode(reader.bytes()?)?);
                Some(Ok(()))
            }
            WATCHES => {
                self.inherit_watches(reader.bytes()?);
                Some(Ok(()))
            }
            PURGE => {
                self.log_purge(reader.u64()?);
                Some(Ok(()))
            }
            KEEP => {
                self.place_metadata(reader.bytes()?);
                Some(Ok(()))
            }
            PREPARED => {
                let (id, keys) =
                    (prepared::read_transaction(reader)?, prepared::read_keys(reader)?);
                self.lock_prepared(id, keys, reader.bytes()?.to_vec());
                Some(Ok(()))
            }
            SETTLED => {
                let (id, committed) = (prepared::read_transaction(reader)?, reader.u8()? != 0);
                match self.settle_transaction(id, committed) {
                    Ok(true) => Some(Ok(())),
                    Ok(false) if self.skip_unknown_transaction(committed) => Some(Ok(())),
                    Ok(false) => Some(Err(ApplyError::Unfit(
                        "commits or aborts a transaction that is not prepared",
                    ))),
                    Err(error) => Some(Err(error.into())),
                }
            }
            DECIDED => {
                let (id, shards) =
                    (prepared::read_request(reader)?, prepared::read_shards(reader)?);
                self.transactions.decide(id, self.recorder.index(), shards);
                Some(Ok(()))
            }
            VERSIONS => {
                for _ in 0..reader.varint()? {
                    let (key, version) = (reader.bytes()?, reader.varint()?);
                    self.set_version(place(key), key, version);
                }
                Some(Ok(()))
            }
            FORGOTTEN => {
                for _ in 0..reader.varint()? {
                    self.transactions.forget(prepared::read_request(reader)?);
                }
                Some(Ok(()))
            }
            _ => None,
        }
    }

    fn replay_expire(&mut self, reader: &mut Reader<'_>) -> Option<Result<(), ApplyError>> {
        let (key, at) = (reader.bytes()?, reader.u64()?);
        let place = place_hash(self.index.seed(), key);
        if let Err(error) =
            self.load_gaps(place, key, |it| it.gap_to_bytes(place, key, &(0..0), true))
        {
            return Some(Err(error.into()));
        }
        if self.index.get(place, key).is_none() {
            return Some(Err(ApplyError::Unfit("sets the TTL of a missing key")));
        }
        self.place_expiry(place, key, (at != 0).then_some(at));
        Some(Ok(()))
    }

    fn replay_delete(&mut self, reader: &mut Reader<'_>) -> Option<Result<(), ApplyError>> {
        let flags = reader.u8()?;
        let dead = if flags & FLAG_DEAD != 0 { reader.varint()? } else { 0 };
        let key = reader.bytes()?;
        let place = place_hash(self.index.seed(), key);
        if self.recorder.applying_prepared {
            return Some(self.delete(place, key).map(drop).map_err(ApplyError::Table));
        }
        if self.keys == 0 || self.resident && self.index.get(place, key).is_none() {
            return Some(Err(ApplyError::Unfit("deletes a missing key")));
        }
        let old = self.place_delete(place, key, flags & FLAG_BECAUSE_EXPIRED != 0, dead);
        self.garbage.add_entry(old);
        Some(Ok(()))
    }

    fn replay_set(&mut self, reader: &mut Reader<'_>) -> Option<Result<(), ApplyError>> {
        let flags = reader.u8()?;
        let expiry = if flags & FLAG_EXPIRES != 0 { Some(reader.u64()?) } else { None };
        let dead = if flags & FLAG_DEAD != 0 { reader.varint()? } else { 0 };
        let (key, value) = (reader.bytes()?, reader.bytes()?);
        let place = place_hash(self.index.seed(), key);
        let (raw, created) = (flags & FLAG_RAW != 0, flags & FLAG_CREATED != 0);
        if has_flag(flags, FLAG_UNREAD) {
            self.set_unread(place, key, value, expiry, flags);
            return Some(Ok(()));
        } else if self.recorder.applying_prepared {
            let expiry = expiry.map_or(Expiry::Never, Expiry::At);
            let set = self.set_string(place, key, value, expiry, raw);
            return Some(set.map_err(ApplyError::Table));
        }
        let accessed = self.uses.changed(self.recorder.now(), 0);
        self.place_string(place, key, value, expiry, raw, created, dead, accessed);
        Some(Ok(()))
    }

    fn replay_patch(
        &mut self,
        place: u64,
        key: &[u8],
        offset: usize,
        data: &[u8],
    ) -> Result<(), ApplyError> {
        let bytes = offset..offset.saturating_add(data.len());
        self.load_gaps(place, key, |it| it.gap_to_bytes(place, key, &bytes, true))?;
        let is_string = self.index.get(place, key).and_then(Entry::string_len).is_some();
        if !is_string || bytes.end > VALUE_BYTES_MAX {
            return Err(ApplyError::Unfit("patches a missing or oversized string"));
        }
        self.place_patch(place, key, offset, data);
        Ok(())
    }

    /// A key that the leader found absent needs no read. Prepared effects may still find it expired.
    pub(super) fn load_for_replay(
        &mut self,
        place: u64,
        key: &[u8],
        is_created: bool,
    ) -> Result<(), TableError> {
        let is_absent = is_created && self.recorder.following && !self.recorder.applying_prepared;
        if is_absent { Ok(()) } else { self.load_head(place, key) }
    }

    fn replay_rename(&mut self, from: (u64, &[u8]), to: (u64, &[u8])) -> Result<(), ApplyError> {
        self.load(from.0, from.1)?;
        self.load_for_replay(to.0, to.1, true)?;
        let is_there =
            |(place, key): (u64, &[u8])| self.index.get(place, key).is_some_and(|e| !e.is_tomb());
        if !is_there(from) || is_there(to) {
            return Err(ApplyError::Unfit("renames a missing key, or onto an existing one"));
        }
        self.place_rename(from, to);
        Ok(())
    }

    fn replay_collection(&mut self, reader: &mut Reader<'_>) -> Option<Result<(), ApplyError>> {
        let kind = Kind::from_tag(reader.u8()?).filter(|kind| *kind != Kind::String)?;
        let is_created = reader.u8()? != 0;
        let key = reader.bytes()?;
        let place = place_hash(self.index.seed(), key);
        if let Err(error) = self.load_for_replay(place, key, is_created) {
            return Some(Err(error.into()));
        }
        // A leader logs its own removals, and keeps an expired key while that migrates in pieces.
        if is_created || !self.recorder.following || self.recorder.applying_prepared {
            self.purge(place, key);
        }
        if self.index.get(place, key).is_some_and(|e| !e.is_tomb() && e.kind() != kind) {
            return Some(Err(ApplyError::Unfit("changes a key of another type")));
        }
        let mut coll = CollMut::open(self, place, key, kind);
        coll.touch();
        loop {
            match reader.u8()? {
                PUT => {
                    let (sub, val) = (reader.bytes()?, reader.bytes()?);
                    if !is_element(kind, sub, val) {
                        return None;
                    }
                    coll.put(sub, val);
                }
                REMOVE => {
                    coll.remove(reader.bytes()?);
                }
                CLOSE => {
                    let (doomed, encoding, aux) = (reader.u8()?, reader.u8()?, reader.bytes()?);
                    if !is_aux(kind, aux) {
                        return None;
                    }
                    coll.note_doomed(doomed != 0);
                    coll.set_encoding(encoding);
                    coll.set_aux(aux);
                    return Some(Ok(()));
                }
                _ => return None,
            }
        }
    }
}
