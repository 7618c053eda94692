//! Dots (batch ids) and version vectors.

use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use smallvec::SmallVec;

/// Identifies a replica of a shard. Never reused.
pub type ReplicaId = u16;

/// The greatest replica id. List positions encode the id plus one.
pub const REPLICA_ID_MAX: ReplicaId = u16::MAX - 1;

/// Later times are rejected, so that the next one cannot overflow.
const TIME_MAX: u64 = 1 << 63;

/// The bits of a hybrid time that count what happened within a millisecond.
const COUNT_BITS: u32 = 16;

/// Lead of another replica's clock.
/// At the bound: local timestamps do not follow it, and the node warns.
pub const CLOCK_AHEAD_MS_MAX: Millis = 10_000;

/// The unique id of a batch. The total order of dots resolves conflicts between concurrent batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dot {
    /// A hybrid logical clock (Kulkarni et al., 2014): 48 bits of milliseconds, 16 bits of count.
    pub time: u64,
    /// The author.
    pub replica: ReplicaId,
}

impl Dot {
    /// Stands for any stable dot.
    pub(super) const STABLE: Self = Self { time: 0, replica: 0 };

    /// Returns the next dot of a replica, given its wall clock and version vector.
    pub(super) fn next(replica: ReplicaId, now: Millis, seen: &VersionVector) -> Self {
        let counts =
            |last: &&Self| last.replica == replica || last.ms() <= now + CLOCK_AHEAD_MS_MAX;
        let last = seen.0.iter().filter(counts).map(|last| last.time).max().unwrap_or(0);
        Self { time: (now << COUNT_BITS).max(last + 1), replica }
    }

    /// Returns the approximate creation time in Unix milliseconds.
    pub fn ms(self) -> Millis {
        self.time >> COUNT_BITS
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, u64::from(self.replica));
        out.extend_from_slice(&self.time.to_le_bytes());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let replica = ReplicaId::try_from(reader.varint()?)
            .ok()
            .filter(|replica| *replica <= REPLICA_ID_MAX)?;
        let time = reader.u64().filter(|time| *time <= TIME_MAX)?;
        Some(Self { time, replica })
    }
}

/// A set of applied batches, as the last dot of each author.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionVector(SmallVec<[Dot; 3]>);

impl VersionVector {
    /// Returns the time of the last batch by `replica`, or 0.
    pub fn time_of(&self, replica: ReplicaId) -> u64 {
        self.0.iter().find(|last| last.replica == replica).map_or(0, |last| last.time)
    }

    /// Whether the set contains this batch.
    #[inline]
    pub fn has(&self, dot: Dot) -> bool {
        dot.time <= self.time_of(dot.replica)
    }

    /// Returns the last dot of each author.
    pub(super) fn dots(&self) -> impl Iterator<Item = Dot> {
        self.0.iter().copied()
    }

    /// Whether this is a superset of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|last| self.has(*last))
    }

    /// Adds all batches of `other`.
    pub fn join(&mut self, other: &Self) {
        other.0.iter().for_each(|last| self.add(*last));
    }

    /// Adds a batch and its author's earlier ones.
    pub(super) fn add(&mut self, dot: Dot) {
        match self.0.iter_mut().find(|last| last.replica == dot.replica) {
            Some(last) => last.time = last.time.max(dot.time),
            None => self.0.push(dot),
        }
    }

    /// Returns the entries that `other` does not cover.
    pub(super) fn beyond(&self, other: &Self) -> Self {
        Self(self.0.iter().copied().filter(|last| !other.has(*last)).collect())
    }

    pub(super) fn intersect(&mut self, other: &Self) {
        self.0.iter_mut().for_each(|last| last.time = last.time.min(other.time_of(last.replica)));
    }

    /// Keeps only the entries of some replicas.
    pub fn retain(&mut self, keeps: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|last| keeps(last.replica));
    }

    /// Appends the encoded vector.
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
