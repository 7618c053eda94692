//! Decodes a batch: its operations and their causal context.
//!
//! ```text
//! format u8 │ time u64, ms │ dot │ depth varint │ epoch varint │ context │ operations …
//! dot      replica varint │ hybrid time u64
//! context  count varint │ count × dot           the author's version vector
//! ```
//!
//! The operations are those of [`effects`](crate::keyspace::effects), except that a prefix may give
//! the intent of a SET or PUT, a partial string update is a full SET, and a RENAME is a DELETE plus
//! the whole value under the new name.

use super::amount::Amount;
use super::conflicts::Conflict;
use super::dot::{Dot, ReplicaId, VersionVector};
use crate::keyspace::effects::{self as op, has_flag};
use crate::keyspace::requests::read_outcome;
use crate::types::merge::is_derived;
use crate::types::validate::is_element;
use crate::value::entry::Kind;
use crate::value::sorted::Val;
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};

/// The first byte of a batch; log entries of other spaces have 1. Every batch merges by the rules of
/// its own format, so a stored batch has the same effect on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Only read: release 8da1496 has stored such batches.
    V2 = 2,
    /// Adds the sources of TTLs (`lifetime.rs`), `ZADD GT` and `LT` (`amount.rs`), retired replicas in
    /// the roster, and adoption by timestamp (`adopt.rs`).
    V3 = 3,
}

impl Format {
    pub(crate) fn from_tag(tag: u8) -> Option<Self> {
        [Self::V2, Self::V3].into_iter().find(|format| *format as u8 == tag)
    }
}

/// Greater depths are rejected, so that the next one cannot overflow.
const DEPTH_MAX: u64 = 1 << 63;

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) format: Format,
    pub(super) dot: Dot,
    /// The time that its commands saw.
    pub(super) now: Millis,
    /// A Lamport clock. Dots cannot serve as one, because they do not follow a clock that is far
    /// ahead.
    pub(super) depth: u64,
    /// The author's membership epoch.
    pub(super) epoch: u64,
}

impl Header {
    /// Appends the header, followed by the author's version vector.
    pub(super) fn encode(self, context: &VersionVector, out: &mut Vec<u8>) {
        out.push(self.format as u8);
        out.extend_from_slice(&self.now.to_le_bytes());
        self.dot.encode(out);
        put_varint(out, self.depth);
        put_varint(out, self.epoch);
        context.encode(out);
    }
}

/// A log entry of an eventual replica, which is also the unit of replication.
#[derive(Clone, Debug)]
pub(super) struct Batch<'a> {
    header: Header,
    /// The author's version vector before this batch.
    context: VersionVector,
    /// The batch in which its writes were first made: itself, unless it is an adoption.
    pub(super) origin: Dot,
    operations: &'a [u8],
}

impl std::ops::Deref for Batch<'_> {
    type Target = Header;

    fn deref(&self) -> &Header {
        &self.header
    }
}

impl<'a> Batch<'a> {
    /// Decodes and validates a batch. The error is the offset at which it is malformed.
    pub(super) fn parse(payload: &'a [u8]) -> Result<Self, usize> {
        let mut reader = Reader::new(payload);
        let at = |reader: &Reader<'_>| payload.len() - reader.rest().len();
        let batch = Self::read(&mut reader).ok_or_else(|| at(&reader))?;
        while !reader.is_empty() {
            read_operation(&mut reader).ok_or_else(|| at(&reader))?;
        }
        Ok(batch)
    }

    /// Decodes a batch that is local or was validated before.
    pub(super) fn own(payload: &'a [u8]) -> Self {
        Self::read(&mut Reader::new(payload)).expect("a batch begins with its header")
    }

    /// Returns the dot of a log entry, if it is an eventual batch.
    pub(super) fn dot_of(payload: &'a [u8]) -> Option<Dot> {
        Self::read(&mut Reader::new(payload)).map(|batch| batch.dot)
    }

    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let format = Format::from_tag(reader.u8()?)?;
        let (now, dot) = (reader.u64()?, Dot::decode(reader)?);
        let depth = reader.varint().filter(|depth| *depth <= DEPTH_MAX)?;
        let header = Header { format, dot, now, depth, epoch: reader.varint()? };
        let context = VersionVector::decode(reader)?;
        let (mut origin, mut ahead) = (dot, reader.clone());
        while format == Format::V3 && ahead.u8() == Some(op::ADOPTED) {
            origin = Dot::decode(&mut ahead)?;
        }
        // A dot must follow its author's earlier dots.
        (context.time_of(dot.replica) < dot.time).then(|| Self {
            header,
            context,
            origin,
            operations: reader.rest(),
        })
    }

    pub(super) fn context(&self) -> &VersionVector {
        &self.context
    }

    /// Returns the batches that its author had seen, this one included.
    pub(super) fn seen(&self) -> VersionVector {
        let mut seen = self.context.clone();
        seen.add(self.dot);
        seen
    }

    /// Whether the author had seen `dot`. An operation also sees the earlier ones of its batch.
    #[inline]
    pub(super) fn saw(&self, dot: Dot) -> bool {
        dot == self.dot || self.context.has(dot)
    }

    /// Like [`Batch::saw`], for the dot under which a write was first made.
    pub(super) fn saw_origin(&self, dot: Dot) -> bool {
        dot == self.origin || self.saw(dot)
    }

    pub(super) fn operations(&self) -> impl Iterator<Item = Operation<'a>> + use<'a> {
        self.operations_with_bytes().map(|(operation, _)| operation)
    }

    pub(super) fn operations_with_bytes(
        &self,
    ) -> impl Iterator<Item = (Operation<'a>, &'a [u8])> + use<'a> {
        let mut reader = Reader::new(self.operations);
        std::iter::from_fn(move || {
            let all = Some(reader.rest()).filter(|all| !all.is_empty())?;
            let operation = read_operation(&mut reader).expect("the batch was parsed before");
            Some((operation, &all[..all.len() - reader.rest().len()]))
        })
    }

    /// Re-encodes the operations that `keeps` accepts, without the full HyperLogLog strings, which
    /// only the author needs.
    pub(super) fn rewritten(&self, mut keeps: impl FnMut(&Operation<'a>) -> bool) -> Vec<u8> {
        let mut out = Vec::new();
        self.header.encode(&self.context, &mut out);
        for (operation, bytes) in self.operations_with_bytes().filter(|(it, _)| keeps(it)) {
            let Some((key, by, created)) = operation.raised() else {
                out.extend_from_slice(bytes);
                continue;
            };
            out.push(op::ADDED);
            by.encode(&mut out);
            put_bytes(&mut out, b"");
            let expiry = operation.inherited_expiry();
            let expires = if expiry.is_some() { op::FLAG_EXPIRES } else { 0 };
            out.extend([op::KEEPS, op::SET, expires | if created { op::FLAG_CREATED } else { 0 }]);
            out.extend(expiry.into_iter().flat_map(Millis::to_le_bytes));
            put_bytes(&mut out, key);
            put_bytes(&mut out, b"");
        }
        out
    }
}

/// An operation in the form that replicas merge.
#[derive(Debug)]
pub(super) enum Operation<'a> {
    /// Sets a string.
    Set {
        key: &'a [u8],
        value: &'a [u8],
        sum: Option<Sum<'a>>,
        expiry: Option<Millis>,
        /// The TTL is unchanged.
        keeps_expiry: bool,
        /// There was no key.
        created: bool,
        raw: bool,
        /// The flags with which a sole replica has replaced an unreadable key, or 0.
        unread: u8,
    },
    /// Sets or clears the expiry.
    Expire { key: &'a [u8], at: Option<Millis> },
    /// Deletes the key.
    Delete { key: &'a [u8], because_expired: bool },
    /// Changes elements of a collection.
    Open {
        key: &'a [u8],
        kind: Kind,
        changes: Changes<'a>,
        encoding: u8,
        /// The expiry that the key had; batches of format 2 do not record it.
        expiry: Option<Millis>,
        /// There was no key.
        created: bool,
        /// Removing the last element deleted the key.
        emptied: bool,
    },
    /// Deletes every key.
    Clear,
    /// Announces the membership of an epoch.
    Roster { epoch: u64, replicas: Vec<ReplicaId>, retired: Vec<ReplicaId> },
    /// Asks every replica for a statement.
    Ask,
    /// The following operations are adopted from this batch of a former replica.
    Adopted(Dot),
    /// A value lost in that adoption.
    Conflict(Box<Conflict>),
    /// The migration state as an encoded effect, written by the primary.
    Ownership(&'a [u8]),
    /// An effect that applies only at its author.
    Local(&'a [u8]),
}

impl<'a> Operation<'a> {
    pub(super) fn key(&self) -> Option<&'a [u8]> {
        match self {
            Self::Set { key, .. }
            | Self::Expire { key, .. }
            | Self::Delete { key, .. }
            | Self::Open { key, .. } => Some(key),
            _ => None,
        }
    }

    pub(super) fn changes_keys(&self) -> bool {
        self.key().is_some() || matches!(self, Self::Clear)
    }

    /// If it raises registers of a HyperLogLog: the key, which ones, and whether the key is new.
    pub(super) fn raised(&self) -> Option<(&'a [u8], &Amount, bool)> {
        match self {
            Self::Set {
                key,
                sum: Some(Sum { by: by @ Amount::Registers(_), .. }),
                created,
                ..
            } => Some((key, by, *created)),
            _ => None,
        }
    }

    /// Whether its author had no such key.
    pub(super) fn creates_key(&self) -> bool {
        matches!(self, Self::Set { created: true, .. } | Self::Open { created: true, .. })
    }

    /// The expiry of a key whose value it changes and whose TTL it leaves alone.
    pub(super) fn inherited_expiry(&self) -> Option<Millis> {
        match *self {
            Self::Set { sum: None, keeps_expiry: false, .. } => None,
            Self::Set { expiry, .. } | Self::Open { expiry, .. } => expiry,
            _ => None,
        }
    }

    /// Whether the operation discards the TTLs that it has seen.
    pub(super) fn ends_lifetime(&self) -> bool {
        match *self {
            Self::Set { ref sum, keeps_expiry, created, .. } => {
                created || sum.is_none() && !keeps_expiry
            }
            Self::Open { created, emptied, .. } => created || emptied,
            Self::Expire { .. } | Self::Delete { .. } | Self::Clear => true,
            _ => false,
        }
    }
}

/// Marks a written value as the result of an increment.
#[derive(Clone, Debug)]
pub(super) struct Sum<'a> {
    pub(super) by: Amount,
    /// The previous value, if any. Only the author uses it.
    before: &'a [u8],
}

impl Sum<'_> {
    pub(super) fn before(&self) -> Option<Val> {
        // A number is never empty.
        (!self.before.is_empty()).then(|| Val::from_slice(self.before))
    }
}

/// A change of one element.
#[derive(Clone, Debug)]
pub(super) enum Change<'a> {
    Put { sub: &'a [u8], val: &'a [u8], sum: Option<Sum<'a>> },
    Remove { sub: &'a [u8] },
}

impl<'a> Change<'a> {
    /// The element's name.
    pub(super) fn sub(&self) -> &'a [u8] {
        match self {
            Self::Put { sub, .. } | Self::Remove { sub } => sub,
        }
    }
}

/// Iterates over the element changes of one OPEN operation.
#[derive(Clone, Debug)]
pub(super) struct Changes<'a> {
    reader: Reader<'a>,
    /// The increment that belongs to the next PUT.
    sum: Option<Sum<'a>>,
}

impl<'a> Changes<'a> {
    /// Returns the changes to merge, skipping derived elements.
    pub(super) fn merged(&self, kind: Kind) -> impl Iterator<Item = Change<'a>> + use<'a> {
        self.clone().filter(move |change| !is_derived(kind, change.sub()))
    }
}

impl<'a> Iterator for Changes<'a> {
    type Item = Change<'a>;

    fn next(&mut self) -> Option<Change<'a>> {
        let mut reader = self.reader.clone();
        let sum = read_sum(&mut reader)?;
        let change = match reader.u8()? {
            op::PUT => {
                let (sub, val) = (reader.bytes()?, reader.bytes()?);
                Change::Put { sub, val, sum: sum.or(self.sum.take()) }
            }
            op::REMOVE => {
                // A sorted set removes the member's old order element before the PUT.
                self.sum = sum.or(self.sum.take());
                Change::Remove { sub: reader.bytes()? }
            }
            _ => return None,
        };
        self.reader = reader;
        Some(change)
    }
}

/// Reads an optional ADDED prefix. Returns `None` if it is malformed.
fn read_sum<'a>(reader: &mut Reader<'a>) -> Option<Option<Sum<'a>>> {
    if reader.rest().first() != Some(&op::ADDED) {
        return Some(None);
    }
    reader.u8()?;
    Some(Some(Sum { by: Amount::decode(reader)?, before: reader.bytes()? }))
}

fn read_operation<'a>(reader: &mut Reader<'a>) -> Option<Operation<'a>> {
    let all = reader.rest();
    let sum = read_sum(reader)?;
    let keeps_expiry = reader.rest().first() == Some(&op::KEEPS);
    if keeps_expiry {
        reader.u8()?;
    }
    let code = reader.u8()?;
    let is_meant = code == op::SET && sum.as_ref().is_none_or(|sum| sum.by.fits(Kind::String));
    if (sum.is_some() || keeps_expiry) && !is_meant {
        return None;
    }
    Some(match code {
        op::SET => {
            let flags = reader.u8()?;
            let expires = has_flag(flags, op::FLAG_EXPIRES);
            let expiry = if expires { Some(reader.u64()?) } else { None };
            pass_dead(reader, flags)?;
            let (key, value) = (reader.bytes()?, reader.bytes()?);
            let created = has_flag(flags, op::FLAG_CREATED);
            let raw = has_flag(flags, op::FLAG_RAW);
            let unread = flags & (op::FLAG_UNREAD | op::FLAG_VACATES);
            Operation::Set { key, value, sum, expiry, keeps_expiry, created, raw, unread }
        }
        op::DELETE => {
            let flags = reader.u8()?;
            pass_dead(reader, flags)?;
            let because_expired = has_flag(flags, op::FLAG_BECAUSE_EXPIRED);
            Operation::Delete { key: reader.bytes()?, because_expired }
        }
        op::EXPIRE => {
            let (key, at) = (reader.bytes()?, reader.u64()?);
            Operation::Expire { key, at: (at != 0).then_some(at) }
        }
        op::OPEN => read_collection(reader, None)?,
        op::INHERITS => {
            let expiry = reader.u64().filter(|at| *at != 0)?;
            reader.u8().filter(|code| *code == op::OPEN)?;
            read_collection(reader, Some(expiry))?
        }
        op::CONFLICT => Operation::Conflict(Box::new(Conflict::decode(reader)?)),
        op::CLEAR => Operation::Clear,
        op::ROSTER => {
            let (epoch, replicas, mut retired) = (reader.varint()?, read_ids(reader)?, Vec::new());
            if reader.rest().first() == Some(&op::RETIRED) {
                reader.u8()?;
                retired = read_ids(reader)?;
            }
            Operation::Roster { epoch, replicas, retired }
        }
        op::ASK => Operation::Ask,
        op::ADOPTED => Operation::Adopted(Dot::decode(reader)?),
        op::OWNERSHIP => {
            reader.bytes()?;
            Operation::Ownership(&all[..all.len() - reader.rest().len()])
        }
        op::SESSION | op::DONE | op::KEEP => {
            pass_local(code, reader)?;
            Operation::Local(&all[..all.len() - reader.rest().len()])
        }
        _ => return None,
    })
}

fn read_ids(reader: &mut Reader<'_>) -> Option<Vec<ReplicaId>> {
    (0..reader.varint()?).map(|_| reader.varint()?.try_into().ok()).collect()
}

fn read_collection<'a>(reader: &mut Reader<'a>, expiry: Option<Millis>) -> Option<Operation<'a>> {
    // A stream needs one sequencer: eventual spaces have none.
    let is_known = |kind: &Kind| !matches!(kind, Kind::String | Kind::Stream);
    let kind = Kind::from_tag(reader.u8()?).filter(is_known)?;
    let (created, key) = (reader.u8()? != 0, reader.bytes()?);
    let changes = Changes { reader: reader.clone(), sum: None };
    let mut all = changes.clone();
    let is_sound = |change: Change<'_>| match change {
        Change::Put { sub, val, sum } => {
            is_element(kind, sub, val) && sum.is_none_or(|sum| sum.by.fits(kind))
        }
        Change::Remove { .. } => true,
    };
    if !all.by_ref().all(is_sound) {
        return None;
    }
    *reader = all.reader;
    if reader.u8()? != op::CLOSE {
        return None;
    }
    let (emptied, encoding, _) = (reader.u8()? != 0, reader.u8()?, reader.bytes()?);
    Some(Operation::Open { key, kind, changes, encoding, expiry, created, emptied })
}

/// Skips the dead generation, which is local to the author.
fn pass_dead(reader: &mut Reader<'_>, flags: u8) -> Option<()> {
    if has_flag(flags, op::FLAG_DEAD) {
        reader.varint()?;
    }
    Some(())
}

fn pass_local(code: u8, reader: &mut Reader<'_>) -> Option<()> {
    match code {
        op::SESSION => drop(reader.u64()?),
        op::DONE => {
            reader.u64()?;
            reader.varint()?;
            reader.varint()?;
            read_outcome(reader)?;
        }
        _ => drop(reader.bytes()?),
    }
    Some(())
}
