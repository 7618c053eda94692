//! When each value was last written, for as long as some replica is retired.
//!
//! Retirement lets the others drop their backlog and histories. Before a batch leaves the backlog, they
//! store the dots of its writes in the table, so that adoption can tell which values the retired replica
//! had not seen and which are later. A record goes with its value: the size is bounded by the data, not
//! by the number of writes. All records go when no replica is retired any more.
//!
//! Recording a suffix of the log twice changes nothing, so a restart begins with the whole backlog.
//!
//! ```text
//! table key   0x87 │ generation u32 │ hash of the key u64 │ [hash of the element u64]
//! record      epoch of creation │ lifetime │ ( kind u8 │ dot ) …
//! ```

use super::backlog::Backlog;
use super::batch::{Batch, Change, Operation};
use super::dot::Dot;
use super::lifetime::Lifetime;
use super::read_ahead::ReadAhead;
use crate::keyspace::Keyspace;
use crate::keyspace::checked_table::CheckedTable;
use crate::keyspace::flush::TIMESTAMPS_PREFIX;
use crate::place::place_hash;
use crate::table::{TableError, TableOp};
use crate::value::entry::Kind;
use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::hash::hash64;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// About what a record takes in memory until it is flushed.
const RECORD_BYTES: usize = 200;

/// The records of a shard: recent ones in memory, the others in its table.
#[derive(Debug, Default)]
pub(super) struct Timestamps {
    /// The backlog is recorded up to this index.
    pub(super) upto: Index,
    /// Rises to drop all records at once.
    pub(super) generation: u32,
    stored_generation: u32,
    /// By table key; an empty record is deleted.
    changed: BTreeMap<Vec<u8>, Record>,
    flushing: BTreeMap<Vec<u8>, Record>,
    pub(super) read_ahead: ReadAhead,
}

/// What a write did to a key or an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind {
    Assign,
    Increment,
    /// It assigned or incremented some element of the key.
    Element,
}

impl WriteKind {
    pub(super) const ALL: [Self; 3] = [Self::Assign, Self::Increment, Self::Element];

    fn of_put(is_sum: bool) -> Self {
        if is_sum { Self::Increment } else { Self::Assign }
    }
}

/// The writes to a key or element that nothing has replaced: the last of each kind by each replica.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Record {
    /// The epoch in which the key was created; 0 if that is unknown or a write to it was adopted.
    pub(super) created_in: u64,
    pub(super) lifetime: Lifetime,
    writes: SmallVec<[(WriteKind, Dot); 2]>,
}

impl Record {
    /// The dot of its latest write of these kinds.
    pub(super) fn latest(&self, kinds: &[WriteKind]) -> Option<Dot> {
        self.writes.iter().filter(|(kind, _)| kinds.contains(kind)).map(|(_, dot)| *dot).max()
    }

    pub(super) fn add(&mut self, kind: WriteKind, dot: Dot) {
        match self.writes.iter_mut().find(|(of, last)| *of == kind && last.replica == dot.replica) {
            Some((_, last)) => *last = dot.max(*last),
            None => self.writes.push((kind, dot)),
        }
    }

    fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.lifetime.is_empty()
    }

    /// Drops the writes that the author of a batch had seen.
    pub(super) fn drop_seen(&mut self, batch: &Batch<'_>) {
        self.writes.retain(|(_, dot)| !batch.saw_origin(*dot));
    }

    /// Applies an operation to the record of its key.
    fn apply(&mut self, operation: &Operation<'_>, batch: &Batch<'_>) {
        let (dot, is_adopted) = (batch.origin, batch.origin != batch.dot);
        self.created_in = match operation.creates_key() {
            _ if is_adopted => 0,
            true if self.is_empty() => batch.epoch,
            _ => self.created_in.min(batch.epoch),
        };
        // The TTLs of other replicas count again if the retired one withdraws its own.
        let keeps_others = is_adopted && !matches!(operation, Operation::Delete { .. });
        let replaces =
            |other: Dot| batch.saw_origin(other) && (!keeps_others || other.replica == dot.replica);
        self.lifetime.apply_as(operation, batch, dot, replaces);
        match operation {
            Operation::Delete { .. } | Operation::Clear | Operation::Open { emptied: true, .. } => {
                self.drop_seen(batch);
            }
            Operation::Set { sum: Some(_), .. } => self.add(WriteKind::Increment, dot),
            Operation::Set { .. } => {
                self.drop_seen(batch);
                self.add(WriteKind::Assign, dot);
            }
            Operation::Open { kind, changes, .. }
                if changes.merged(*kind).any(|change| matches!(change, Change::Put { .. })) =>
            {
                self.add(WriteKind::Element, dot);
            }
            _ => {}
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.created_in);
        self.lifetime.encode(&mut out);
        for (kind, dot) in &self.writes {
            out.push(*kind as u8);
            dot.encode(&mut out);
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (created_in, lifetime) = (reader.varint()?, Lifetime::decode(&mut reader)?);
        let mut record = Self { created_in, lifetime, ..Self::default() };
        while !reader.is_empty() {
            let kind = *WriteKind::ALL.get(usize::from(reader.u8()?))?;
            record.writes.push((kind, Dot::decode(&mut reader)?));
        }
        Some(record)
    }
}

impl Timestamps {
    /// Opens the records of a table at this generation.
    pub(super) fn stored(generation: u32) -> Self {
        Self { generation, stored_generation: generation, ..Self::default() }
    }

    /// Drops all records. Those of the batches in the backlog are made again if they are needed.
    pub(super) fn clear(&mut self) {
        let generation = self.stored_generation.wrapping_add(1);
        *self = Self { generation, ..Self::stored(self.stored_generation) };
    }

    pub(super) fn of_key(
        &self,
        table: &CheckedTable,
        place: u64,
        key: &[u8],
    ) -> Result<Record, TableError> {
        self.get(table, &self.key_name(place, key))
    }

    pub(super) fn of_element(
        &self,
        table: &CheckedTable,
        (place, key): (u64, &[u8]),
        (kind, sub): (Kind, &[u8]),
    ) -> Result<Record, TableError> {
        self.get(table, &element_name(&self.key_name(place, key), kind, sub))
    }

    /// Records about `limit` more writes of the backlog. Returns whether that reached the index `upto`.
    pub(super) fn record_backlog(
        &mut self,
        table: &CheckedTable,
        seed: u64,
        backlog: &Backlog,
        upto: Index,
        mut limit: usize,
    ) -> Result<bool, TableError> {
        while let Some((index, payload)) = backlog.read_after((self.upto, upto), table)? {
            if limit == 0 {
                return Ok(false);
            }
            let count = self.record(table, seed, &Batch::own(&payload))?;
            (self.upto, limit) = (index, limit.saturating_sub(count.max(1)));
        }
        Ok(true)
    }

    /// Records the writes of a batch; `seed` is that of places. Returns how many there were.
    pub(super) fn record(
        &mut self,
        table: &CheckedTable,
        seed: u64,
        batch: &Batch<'_>,
    ) -> Result<usize, TableError> {
        let mut count = 0;
        for operation in batch.operations() {
            if let Some(key) = operation.key() {
                let name = self.key_name(place_hash(seed, key), key);
                count += self.record_operation(table, &name, &operation, batch)?;
            } else if matches!(operation, Operation::Clear) {
                count += self.drop_seen_below(table, &prefix(self.generation), batch)?;
            }
        }
        Ok(count)
    }

    fn record_operation(
        &mut self,
        table: &CheckedTable,
        name: &[u8],
        operation: &Operation<'_>,
        batch: &Batch<'_>,
    ) -> Result<usize, TableError> {
        let (mut count, mut had_elements) = (1, false);
        self.update(table, name.to_vec(), |record| {
            had_elements = record.latest(&[WriteKind::Element]).is_some();
            record.apply(operation, batch);
        })?;
        if let Operation::Open { kind, changes, .. } = operation {
            for change in changes.merged(*kind) {
                count += 1;
                self.update(table, element_name(name, *kind, change.sub()), |record| {
                    if !matches!(change, Change::Put { sum: Some(_), .. }) {
                        record.drop_seen(batch);
                    }
                    if let Change::Put { sum, .. } = &change {
                        record.add(WriteKind::of_put(sum.is_some()), batch.origin);
                    }
                })?;
            }
        } else if had_elements && !matches!(operation, Operation::Expire { .. }) {
            count += self.drop_seen_below(table, name, batch)?;
        }
        Ok(count)
    }

    /// Drops what the author of a batch had seen from all records whose names extend `prefix`.
    fn drop_seen_below(
        &mut self,
        table: &CheckedTable,
        prefix: &[u8],
        batch: &Batch<'_>,
    ) -> Result<usize, TableError> {
        let (from, to) = ([prefix, &[0]].concat(), [prefix, &[u8::MAX; 17]].concat());
        let mut names = BTreeSet::new();
        table.scan(&from, Some(&to), &mut |name, record| {
            names.extend(record.map(|_| name.to_vec()));
            true
        })?;
        for records in [&self.changed, &self.flushing] {
            let live = records.range(from.clone()..to.clone()).filter(|(_, it)| !it.is_empty());
            names.extend(live.map(|(name, _)| name.clone()));
        }
        let count = names.len();
        for name in names {
            self.update(table, name, |record| record.apply(&Operation::Clear, batch))?;
        }
        Ok(count)
    }

    fn update(
        &mut self,
        table: &CheckedTable,
        name: Vec<u8>,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), TableError> {
        let before = self.get(table, &name)?;
        let mut record = before.clone();
        change(&mut record);
        if record.is_empty() {
            record = Record::default();
        }
        if record != before {
            self.changed.insert(name, record);
        }
        Ok(())
    }

    fn get(&self, table: &CheckedTable, name: &[u8]) -> Result<Record, TableError> {
        if let Some(record) = self.changed.get(name).or_else(|| self.flushing.get(name)) {
            return Ok(record.clone());
        }
        let Some(bytes) = table.get(name)? else { return Ok(Record::default()) };
        let damaged = || table.fail(TableError::malformed("a timestamp record is corrupt"));
        Record::decode(&bytes).ok_or_else(damaged)
    }

    fn key_name(&self, place: u64, key: &[u8]) -> Vec<u8> {
        [&prefix(self.generation)[..], &hash64(place, key).to_be_bytes()].concat()
    }

    pub(super) fn unstored_bytes(&self) -> usize {
        self.changed.len() * RECORD_BYTES
    }

    /// Appends the changed records to a flush.
    pub(super) fn flush(&mut self, clear: bool, ops: &mut Vec<TableOp>) {
        let stored = std::mem::replace(&mut self.stored_generation, self.generation);
        if stored != self.generation && !clear {
            ops.push(TableOp::DeletePrefix(prefix(stored)));
        }
        self.flushing = std::mem::take(&mut self.changed);
        ops.extend(self.flushing.iter().map(|(name, record)| match record.is_empty() {
            true => TableOp::Delete(name.clone()),
            false => TableOp::Put(name.clone(), record.encode()),
        }));
    }

    /// Frees the records that the last flush wrote.
    pub(super) fn flushed(&mut self) {
        self.flushing.clear();
    }
}

fn prefix(generation: u32) -> Vec<u8> {
    [TIMESTAMPS_PREFIX, &generation.to_be_bytes()].concat()
}

fn element_name(key_name: &[u8], kind: Kind, sub: &[u8]) -> Vec<u8> {
    [key_name, &hash64(hash64(kind as u64, key_name), sub).to_be_bytes()].concat()
}

impl Keyspace {
    /// Like [`Timestamps::record_backlog`], if a replica is retired.
    pub(super) fn record_timestamps(
        &mut self,
        upto: Index,
        limit: usize,
    ) -> Result<bool, TableError> {
        let eventual = self.eventual.as_mut().filter(|it| it.roster.last_retirement().is_some());
        eventual.map_or(Ok(true), |it| {
            it.timestamps.record_backlog(&self.table, self.index.seed(), &it.backlog, upto, limit)
        })
    }
}
