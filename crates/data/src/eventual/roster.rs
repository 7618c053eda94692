//! The membership of an eventual shard, each replica's last statement, and the causal stability
//! that follows from them.
//!
//! The cluster map decides the membership and numbers its decisions, the *epochs*. A replica
//! announces a new epoch in a batch, so every receiver of its later batches knows that epoch too.
//!
//! # Why membership changes are safe
//!
//! A write is never compacted while an operation that has not seen it can still arrive:
//!
//! - **A new replica** starts from the table of a member that knows of it. That member's earlier
//!   batches are in the table, and its later ones make every replica wait for the new one.
//! - **Batches of a former replica** may still be in flight between members. But a replica accepts
//!   batches only from known members. So once it has merged a statement of this epoch from every
//!   member, it has all such batches that any member will ever have. Until then nothing more
//!   becomes stable. Writes that only the former replica has are adopted (`adopt.rs`).
//!
//! The *primary* is the replica with the lowest id, once it has those statements. By the same
//! argument it has every batch of earlier primaries that any member will ever have.
//!
//! ```text
//! roster   epoch │ count │ count × ( replica │ epoch │ version vector │ time u64, ms )
//! retired  count │ count × ( replica │ epoch │ has timestamps u8 )
//! ```

use super::batch::Batch;
use super::dot::{Dot, ReplicaId, VersionVector};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::mutation::{EventualBug, Mutation, active};

/// The members of an eventual shard and their last known state.
#[derive(Debug, Default)]
pub struct Roster {
    /// 0 before the first epoch.
    epoch: u64,
    /// Sorted by id.
    pub(super) replicas: Vec<KnownReplica>,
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

/// A replica's state as of its last batch.
#[derive(Debug, Default)]
pub(super) struct KnownReplica {
    pub(super) id: ReplicaId,
    epoch: u64,
    /// The version vector, including that batch.
    pub(super) seen: VersionVector,
    /// The wall-clock time.
    pub(super) now: Millis,
}

impl Roster {
    /// Returns the newest epoch announced by an applied batch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the members' ids in ascending order.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.iter().map(|replica| replica.id)
    }

    /// Whether the replica is a member.
    pub fn has(&self, replica: ReplicaId) -> bool {
        self.stated(replica).is_some()
    }

    /// Returns a member's last reported version vector.
    pub fn stated(&self, replica: ReplicaId) -> Option<&VersionVector> {
        self.replicas.iter().find(|known| known.id == replica).map(|known| &known.seen)
    }

    /// The epoch of the latest retirement, if any replica is retired.
    pub(super) fn last_retirement(&self) -> Option<u64> {
        self.retired.iter().map(|retired| retired.since).max()
    }

    /// Whether every write that a former replica has not seen gets a timestamp.
    pub(super) fn has_timestamps_for(&self, id: ReplicaId) -> bool {
        self.retired.iter().any(|retired| retired.id == id && retired.has_timestamps)
    }

    /// Switches to the membership of `epoch`, if it is newer.
    pub(super) fn follow(&mut self, epoch: u64, replicas: &[ReplicaId], retired: &[ReplicaId]) {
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
        self.replicas.retain(|known| replicas.contains(&known.id));
        for &id in replicas {
            if let Err(at) = self.replicas.binary_search_by_key(&id, |known| known.id) {
                self.replicas.insert(at, KnownReplica { id, ..KnownReplica::default() });
            }
        }
    }

    /// Updates the author's state from a batch that ends in `epoch`.
    pub(super) fn hear(&mut self, batch: &Batch<'_>, epoch: u64) {
        let Some(author) = self.replicas.iter_mut().find(|replica| replica.id == batch.dot.replica)
        else {
            return;
        };
        author.seen.clone_from(batch.context());
        author.seen.add(batch.dot);
        (author.epoch, author.now) =
            (epoch, crate::keyspace::clock::advance(author.now, batch.now));
    }

    /// Returns the intersection of all members' version vectors. `seen` is that of `me`.
    pub(super) fn stable(&self, me: Option<ReplicaId>, seen: &VersionVector) -> VersionVector {
        if !self.all_know_epoch(me) {
            return VersionVector::default();
        }
        let left_out = usize::from(active(Mutation::Eventual(EventualBug::SettleWithoutOne)));
        let mut stable = seen.clone();
        self.others(me).skip(left_out).for_each(|replica| stable.intersect(&replica.seen));
        stable
    }

    /// Like [`Roster::stable`], without asking what member `source` has.
    pub(super) fn stable_except(
        &self,
        me: Option<ReplicaId>,
        source: ReplicaId,
        seen: &VersionVector,
    ) -> VersionVector {
        let mut stable = if self.all_know_epoch(me) { seen.clone() } else { Default::default() };
        self.others(me).filter(|it| it.id != source).for_each(|it| stable.intersect(&it.seen));
        stable
    }

    /// Whether there are members besides the author of a batch, and none is known to have it.
    pub(super) fn is_unsent(&self, dot: Dot) -> bool {
        let mut others = self.others(Some(dot.replica)).peekable();
        others.peek().is_some() && others.all(|replica| !replica.seen.has(dot))
    }

    /// The time that the clocks of all others have passed.
    pub(super) fn clocks(&self, me: Option<ReplicaId>) -> Millis {
        self.others(me).map(|replica| replica.now).min().unwrap_or(Millis::MAX)
    }

    pub(super) fn is_primary(&self, me: Option<ReplicaId>) -> bool {
        self.replicas.first().is_some_and(|first| Some(first.id) == me) && self.all_know_epoch(me)
    }

    pub(super) fn all_know_epoch(&self, me: Option<ReplicaId>) -> bool {
        self.others(me).all(|replica| replica.epoch == self.epoch)
            || active(Mutation::Eventual(EventualBug::SettleInOldEpoch))
    }

    fn others(&self, me: Option<ReplicaId>) -> impl Iterator<Item = &KnownReplica> {
        self.replicas.iter().filter(move |replica| Some(replica.id) != me)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.epoch);
        put_varint(out, self.replicas.len() as u64);
        for replica in &self.replicas {
            put_varint(out, u64::from(replica.id));
            put_varint(out, replica.epoch);
            replica.seen.encode(out);
            out.extend_from_slice(&replica.now.to_le_bytes());
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut roster = Self { epoch: reader.varint()?, ..Self::default() };
        for _ in 0..reader.varint()? {
            let (id, epoch) = (reader.varint()?.try_into().ok()?, reader.varint()?);
            let (seen, now) = (VersionVector::decode(reader)?, reader.u64()?);
            roster.replicas.push(KnownReplica { id, epoch, seen, now });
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
