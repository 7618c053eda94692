//! Which copies a shard has, what each has said last, and what follows from that: what all of them have.
//!
//! The cluster map decides on the copies and numbers its decisions, the *epochs*. A copy that learns of one
//! says so in a batch, so whoever merges what it says later knows of that epoch as well.
//!
//! # Why copies may come and go
//!
//! Nothing settles here that an operation which is still to come has not seen:
//!
//! - **A new copy** begins with the table of one that knows of it. What that one said before is in the
//!   table. What it says later makes everybody wait for the new one, too.
//! - **Batches of a former copy** may still be on their way from one copy to another. But a copy takes
//!   batches only from those that it knows to be copies. So once all have spoken in this epoch, and this
//!   one has merged what they said, it has all of them that any copy will ever have. Until then nothing
//!   more is stable. What only the former copy has is written anew (`adopt.rs`).
//!
//! For the same reason the *primary*, which is the copy with the lowest number once all have spoken in
//! this epoch, has everything that earlier primaries did, as far as anybody will ever have it.
//!
//! ```text
//! roster   epoch │ count │ count × ( copy │ epoch │ context │ time u64, ms )
//! retired  count │ count × ( copy │ epoch │ has timestamps u8 )
//! ```

use super::batch::Batch;
use super::dot::{ReplicaId, VersionVector};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::mutation::{EventualBug, Mutation, active};

/// See the module.
#[derive(Debug, Default)]
pub struct Roster {
    /// 0 before the first one.
    epoch: u64,
    /// Ascending.
    pub(super) copies: Vec<KnownReplica>,
    retired: Vec<Retired>,
}

/// A former replica whose writes may still have to be adopted.
#[derive(Debug)]
struct Retired {
    id: ReplicaId,
    /// The first epoch in which this roster listed it as retired.
    since: u64,
    /// It was a member until then, so every write that it has not seen gets a timestamp here.
    has_timestamps: bool,
}

/// What is known of a copy from its last batch.
#[derive(Debug, Default)]
pub(super) struct KnownReplica {
    pub(super) id: ReplicaId,
    /// The epoch that it knew of.
    epoch: u64,
    /// What it had applied, that batch included.
    pub(super) seen: VersionVector,
    /// What its clock showed.
    pub(super) now: Millis,
}

impl Roster {
    /// The newest epoch that a batch here has told of.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The copies then, ascending.
    pub fn copies(&self) -> impl Iterator<Item = ReplicaId> {
        self.copies.iter().map(|copy| copy.id)
    }

    /// Whether this is one of them.
    pub fn has(&self, copy: ReplicaId) -> bool {
        self.stated(copy).is_some()
    }

    /// What one of them has said that it has.
    pub fn stated(&self, copy: ReplicaId) -> Option<&VersionVector> {
        self.copies.iter().find(|known| known.id == copy).map(|known| &known.seen)
    }

    /// The epoch of the latest retirement, if any replica is retired.
    pub(super) fn last_retirement(&self) -> Option<u64> {
        self.retired.iter().map(|retired| retired.since).max()
    }

    /// Whether every write that a former replica has not seen gets a timestamp.
    pub(super) fn has_timestamps_for(&self, id: ReplicaId) -> bool {
        self.retired.iter().any(|retired| retired.id == id && retired.has_timestamps)
    }

    /// Goes on with the copies of an epoch, if that is a later one.
    pub(super) fn follow(&mut self, epoch: u64, copies: &[ReplicaId], retired: &[ReplicaId]) {
        if epoch <= self.epoch {
            return;
        }
        self.epoch = epoch;
        self.retired.retain(|known| retired.contains(&known.id));
        for &id in retired {
            if self.retired.iter().all(|known| known.id != id) {
                self.retired.push(Retired { id, since: epoch, has_timestamps: self.has(id) });
            }
        }
        self.copies.retain(|known| copies.contains(&known.id));
        for &id in copies {
            if let Err(at) = self.copies.binary_search_by_key(&id, |known| known.id) {
                self.copies.insert(at, KnownReplica { id, ..KnownReplica::default() });
            }
        }
    }

    /// Notes what a batch tells of its author, who knew of `epoch` at its end.
    pub(super) fn hear(&mut self, batch: &Batch<'_>, epoch: u64) {
        let Some(author) = self.copies.iter_mut().find(|copy| copy.id == batch.dot.copy) else {
            return;
        };
        author.seen.clone_from(batch.context());
        author.seen.add(batch.dot);
        (author.epoch, author.now) =
            (epoch, crate::keyspace::clock::advance(author.now, batch.now));
    }

    /// What every copy is known to have applied, where `me` has applied `seen`.
    pub(super) fn stable(&self, me: Option<ReplicaId>, seen: &VersionVector) -> VersionVector {
        if !self.have_all_spoken(me) {
            return VersionVector::default();
        }
        let left_out = usize::from(active(Mutation::Copies(EventualBug::SettleWithoutOne)));
        let mut stable = seen.clone();
        self.others(me).skip(left_out).for_each(|copy| stable.intersect(&copy.seen));
        stable
    }

    /// The time that the clocks of all others have passed.
    pub(super) fn clocks(&self, me: Option<ReplicaId>) -> Millis {
        self.others(me).map(|copy| copy.now).min().unwrap_or(Millis::MAX)
    }

    pub(super) fn is_primary(&self, me: Option<ReplicaId>) -> bool {
        self.copies.first().is_some_and(|first| Some(first.id) == me) && self.have_all_spoken(me)
    }

    pub(super) fn have_all_spoken(&self, me: Option<ReplicaId>) -> bool {
        self.others(me).all(|copy| copy.epoch == self.epoch)
            || active(Mutation::Copies(EventualBug::SettleInOldEpoch))
    }

    fn others(&self, me: Option<ReplicaId>) -> impl Iterator<Item = &KnownReplica> {
        self.copies.iter().filter(move |copy| Some(copy.id) != me)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.epoch);
        put_varint(out, self.copies.len() as u64);
        for copy in &self.copies {
            put_varint(out, u64::from(copy.id));
            put_varint(out, copy.epoch);
            copy.seen.encode(out);
            out.extend_from_slice(&copy.now.to_le_bytes());
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut roster = Self { epoch: reader.varint()?, ..Self::default() };
        for _ in 0..reader.varint()? {
            let (id, epoch) = (reader.varint()?.try_into().ok()?, reader.varint()?);
            let (seen, now) = (VersionVector::decode(reader)?, reader.u64()?);
            roster.copies.push(KnownReplica { id, epoch, seen, now });
        }
        Some(roster)
    }

    pub(super) fn encode_retired(&self, out: &mut Vec<u8>) {
        put_varint(out, self.retired.len() as u64);
        for retired in &self.retired {
            put_varint(out, u64::from(retired.id));
            put_varint(out, retired.since);
            out.push(u8::from(retired.has_timestamps));
        }
    }

    pub(super) fn decode_retired(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        for _ in 0..reader.varint()? {
            let (id, since) = (reader.varint()?.try_into().ok()?, reader.varint()?);
            self.retired.push(Retired { id, since, has_timestamps: reader.u8()? != 0 });
        }
        Some(())
    }
}
