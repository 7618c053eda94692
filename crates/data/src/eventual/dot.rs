//! Names of batches, and what a copy has applied of them.

use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use smallvec::SmallVec;

/// The number of a copy of a shard. It is never given to another one.
pub type ReplicaId = u16;

/// The greatest number of a copy: positions in lists have room for one more.
pub const REPLICA_ID_MAX: ReplicaId = u16::MAX - 1;

/// Later times are refused, so that there is always a next one.
const TIME_MAX: u64 = 1 << 63;

/// The bits of a hybrid time that count what happened within a millisecond.
const COUNT_BITS: u32 = 16;

/// How far the clock of another copy may be ahead.
/// At the bound: this copy's dots do not follow it, and the node warns of it.
pub const CLOCK_AHEAD_MS_MAX: Millis = 10_000;

/// The name of a batch. Their order is the same everywhere, and decides between batches that do not
/// know of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dot {
    /// A hybrid logical clock (Kulkarni et al., 2014): 48 bits of milliseconds, 16 bits of count.
    pub time: u64,
    /// Where it was made.
    pub copy: ReplicaId,
}

impl Dot {
    /// In place of all dots that every copy has seen.
    pub(super) const STABLE: Self = Self { time: 0, copy: 0 };

    /// The next dot of a copy whose clock shows `now` and that has applied `seen`.
    pub(super) fn next(copy: ReplicaId, now: Millis, seen: &VersionVector) -> Self {
        let counts = |last: &&Self| last.copy == copy || last.ms() <= now + CLOCK_AHEAD_MS_MAX;
        let last = seen.0.iter().filter(counts).map(|last| last.time).max().unwrap_or(0);
        Self { time: (now << COUNT_BITS).max(last + 1), copy }
    }

    /// About when it was made, in milliseconds since 1970.
    pub fn ms(self) -> Millis {
        self.time >> COUNT_BITS
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.copy));
        out.extend_from_slice(&self.time.to_le_bytes());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let copy =
            ReplicaId::try_from(reader.varint()?).ok().filter(|copy| *copy <= REPLICA_ID_MAX)?;
        let time = reader.u64().filter(|time| *time <= TIME_MAX)?;
        Some(Self { time, copy })
    }
}

/// What a copy has applied: of each copy, all batches up to a time. A version vector.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionVector(SmallVec<[Dot; 3]>);

impl VersionVector {
    /// Up to when it has the batches of `copy`.
    pub fn time_of(&self, copy: ReplicaId) -> u64 {
        self.0.iter().find(|last| last.copy == copy).map_or(0, |last| last.time)
    }

    /// Whether it has this batch.
    #[inline]
    pub fn has(&self, dot: Dot) -> bool {
        dot.time <= self.time_of(dot.copy)
    }

    /// Whether it has all that `other` has.
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|last| self.has(*last))
    }

    /// Has all that `other` has from now on.
    pub fn join(&mut self, other: &Self) {
        other.0.iter().for_each(|last| self.add(*last));
    }

    /// Has this batch, and those that its author made before.
    pub(super) fn add(&mut self, dot: Dot) {
        match self.0.iter_mut().find(|last| last.copy == dot.copy) {
            Some(last) => last.time = last.time.max(dot.time),
            None => self.0.push(dot),
        }
    }

    /// Loses what `other` has not.
    pub(super) fn intersect(&mut self, other: &Self) {
        self.0.iter_mut().for_each(|last| last.time = last.time.min(other.time_of(last.copy)));
    }

    /// Keeps only the entries of some replicas.
    pub fn retain(&mut self, keeps: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|last| keeps(last.copy));
    }

    /// Appends it as bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        self.0.iter().for_each(|last| last.encode(out));
    }

    /// Reads what [`VersionVector::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut context = Self::default();
        for _ in 0..reader.varint()? {
            context.add(Dot::decode(reader)?);
        }
        Some(context)
    }
}
