//! What a replica reads for a peer whose table is damaged (`repair.rs`). It needs only its table and
//! its log, so a replica that cannot replay that log is a source too.

use super::Eventual;
use super::backlog::each_intact;
use super::batch::{Batch, Operation};
use super::dot::{ReplicaId, VersionVector};
use super::places::{between, prefixed, whole_places};
use super::stored_collection::{
    Generation, SHARED, element_name, find_generation, first_places, moved, records_at,
    recover_record, unneeded_keys,
};
use crate::keyspace::flush::{
    EVENTUAL_KEY, HISTORY_PREFIX, OWNERSHIP_KEY, element_key, encode_collection, place_of,
    record_key,
};
use crate::place::place_hash;
use crate::table::{KeyRange, KeyRanges, Pair, Patch, Table};
use crate::value::entry::Entry;
use std::sync::Arc;

/// What a damaged replica asks for.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Its id.
    pub replica: ReplicaId,
    /// The batches in its table and its log.
    pub seen: VersionVector,
    /// Ranges of whole places, the most needed first.
    pub places: Vec<KeyRange>,
    /// Ranges within collections among those places, in case the source cannot send them whole.
    pub elements: Vec<KeyRange>,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Supply {
    /// The source's batches that the damaged replica lacks, in causal order.
    pub lacking: Vec<Arc<Vec<u8>>>,
    /// `None` if the source refuses, or has more batches than fit in one answer.
    pub excerpt: Option<Excerpt>,
    /// What it can read of the wanted elements that the excerpt lacks.
    pub elements: Option<Elements>,
    /// The places in those two whose histories it could not read (`bare_places.rs`).
    pub bare: KeyRanges,
    /// The source knows of no damage of its own.
    pub is_intact: bool,
}

/// A replica's table and log, reduced to some places.
#[derive(Clone, Debug, PartialEq)]
pub struct Excerpt {
    /// The places that could be read.
    pub places: KeyRanges,
    /// Their data and histories, and the shard's version vector and migration state.
    pub pairs: Vec<Pair>,
    /// The batches after that version vector, without their operations on other places.
    pub tail: Vec<Arc<Vec<u8>>>,
}

/// Ranges of collections in a replica's table (`stored_collection.rs`), and its log.
#[derive(Clone, Debug, PartialEq)]
pub struct Elements {
    /// The ranges that could be read.
    pub ranges: KeyRanges,
    /// Their elements, the records and histories of their keys, and the shard's version vector.
    pub pairs: Vec<Pair>,
    /// The batches after that version vector, without their operations on other keys.
    pub tail: Vec<Arc<Vec<u8>>>,
}

/// The size limits of a [`Supply`].
#[derive(Clone, Copy, Debug)]
pub struct SupplyLimits {
    /// Of its batches, data and histories each.
    pub bytes: usize,
    /// Of a larger key of which the damaged replica has nothing.
    pub key_bytes: usize,
}

impl Supply {
    /// Reads an answer. `log` has the durable entries that follow `table`, and `seed` is that of places.
    pub fn read(
        (table, log): (&dyn Table, &[Arc<Vec<u8>>]),
        seed: u64,
        request: &Request,
        limits: SupplyLimits,
    ) -> Self {
        let bytes_max = limits.bytes;
        let log = Vec::from_iter(log.iter().filter_map(|payload| Batch::parse(payload).ok()));
        let Some((records, knows_peer)) = records(table, &log, request.replica) else {
            return Self::default();
        };
        // Writes are compacted without waiting for a replica that is no member.
        if !knows_peer {
            return Self { is_intact: true, ..Self::default() };
        }
        let (mut lacking, mut bytes) = (Vec::new(), 0);
        let mut add = |batch: &Batch<'_>| {
            if bytes < bytes_max && !request.seen.has(batch.dot) {
                let shared = batch.rewritten(|it| !matches!(it, Operation::Local(_)));
                bytes += shared.len();
                lacking.push(Arc::new(shared));
            }
            bytes < bytes_max
        };
        let mut visit =
            |_: &[u8], payload: &[u8], _| Batch::parse(payload).ok().is_none_or(|it| add(&it));
        let has_backlog = each_intact(table, &mut visit).is_ok_and(|damaged| damaged.is_empty());
        if !log.iter().all(&mut add) || bytes >= bytes_max {
            return Self { lacking, is_intact: has_backlog, ..Self::default() };
        }
        let tail =
            |places| Vec::from_iter(log.iter().map(|it| Arc::new(reduced(it, seed, places))));
        let mut partial = first_places(&request.elements);
        let mut bare = KeyRanges::default();
        let (mut excerpt, is_whole) = excerpt(table, &request.places, bytes_max, &mut bare);
        let first = request.places.first().map(|range| place_of(&range.from));
        if let Some(place) = first.filter(|it| excerpt.places.is_empty() && !partial.contains(it))
            && limits.key_bytes > bytes_max
        {
            let wanted = [between(place, place + 1)];
            excerpt = self::excerpt(table, &wanted, limits.key_bytes, &mut bare).0;
        }
        excerpt.pairs.extend(records.clone());
        excerpt.tail = tail(&excerpt.places);
        partial.retain(|place| !excerpt.places.contains(&place.to_be_bytes()));
        let places = partial.iter().map(|place| between(*place, place + 1)).collect();
        let elements = (!partial.is_empty()).then(|| {
            let wanted = request.elements.iter().cloned().collect();
            let mut elements =
                Elements { ranges: KeyRanges::default(), pairs: records, tail: tail(&places) };
            let mut room = bytes_max;
            for place in &partial {
                elements.read(table, *place, &wanted, &mut room, &mut bare);
            }
            elements
        });
        let is_intact = is_whole && has_backlog;
        Self { lacking, excerpt: Some(excerpt), elements, bare, is_intact }
    }

    /// Returns the approximate size.
    pub fn bytes(&self) -> usize {
        let batches = self.lacking.iter().map(|it| it.len()).sum::<usize>();
        let elements = self.elements.as_ref().map_or(0, |it| bytes_of(&it.pairs, &it.tail));
        batches + elements + self.excerpt.as_ref().map_or(0, Excerpt::bytes)
    }
}

impl Excerpt {
    /// Returns the approximate size.
    pub fn bytes(&self) -> usize {
        bytes_of(&self.pairs, &self.tail)
    }
}

impl Elements {
    /// Adds what is readable of the `wanted` ranges at a place, and subtracts its size from `room`. Adds the
    /// place to `bare` if its history is unreadable.
    fn read(
        &mut self,
        table: &dyn Table,
        place: u64,
        wanted: &KeyRanges,
        room: &mut usize,
        bare: &mut KeyRanges,
    ) -> Option<()> {
        (*room > 0).then_some(())?;
        let history = prefixed(HISTORY_PREFIX, &[between(place, place + 1)].into_iter().collect());
        let mut found = Patch::read(table, history.iter().collect(), usize::MAX);
        if found.ranges != history {
            bare.add(between(place, place + 1));
            found.pairs.clear();
        }
        found.ranges = KeyRanges::default();
        let generation = match recover_record(table, place) {
            Ok(record) => {
                found.ranges.extend(Some(records_at(place)).filter(|it| wanted.covers(it)));
                let record = record.filter(|it| it.coll().is_some());
                let pair = |it| (record_key(place, Entry::key(it)), encode_collection(it));
                found.pairs.extend(record.as_ref().map(pair));
                record.as_ref().and_then(Entry::coll).map_or(SHARED, |coll| coll.generation)
            }
            Err(error) => match find_generation(table, place).filter(|_| error.is_unreadable())? {
                Generation::InUse(generation) | Generation::Last(generation) => generation,
            },
        };
        let own = moved(wanted, place, SHARED, generation);
        let Patch { ranges, pairs, .. } = Patch::read(table, own.iter().collect(), *room);
        found.ranges.extend(moved(&ranges, place, generation, SHARED).iter());
        let shared = |(key, value): Pair| (element_key(place, SHARED, element_name(&key)), value);
        found.pairs.extend(pairs.into_iter().map(shared));
        *room = room.saturating_sub(bytes_of(&found.pairs, &[]));
        self.ranges.extend(found.ranges.iter());
        self.pairs.append(&mut found.pairs);
        Some(())
    }
}

fn bytes_of(pairs: &[Pair], batches: &[Arc<Vec<u8>>]) -> usize {
    let pairs = pairs.iter().map(|(key, value)| key.len() + value.len());
    pairs.chain(batches.iter().map(|it| it.len())).sum()
}

/// Returns the records that a merge needs, and whether `peer` is a member after `log`.
fn records(table: &dyn Table, log: &[Batch<'_>], peer: ReplicaId) -> Option<(Vec<Pair>, bool)> {
    let (state, ownership) = (table.get(EVENTUAL_KEY).ok()?, table.get(OWNERSHIP_KEY).ok()?);
    let mut roster =
        state.as_deref().map_or_else(|| Some(Eventual::default()), Eventual::decode)?.roster;
    for operation in log.iter().flat_map(Batch::operations) {
        if let Operation::Roster { epoch, replicas, retired } = operation {
            roster.follow(epoch, &replicas, &retired);
        }
    }
    let records = [(EVENTUAL_KEY, state), (OWNERSHIP_KEY, ownership)].into_iter();
    let pairs = records.filter_map(|(key, value)| Some((key.to_vec(), value?))).collect();
    Some((pairs, roster.has(peer)))
}

/// Reads the places whose data is readable, and adds those without their history to `bare`. Also returns
/// whether no read failed.
fn excerpt(
    table: &dyn Table,
    wanted: &[KeyRange],
    bytes_max: usize,
    bare: &mut KeyRanges,
) -> (Excerpt, bool) {
    let read = |wanted: Vec<KeyRange>| {
        let patch = Patch::read(table, wanted.clone(), bytes_max);
        let is_whole = patch.is_cut || wanted.iter().all(|it| patch.ranges.covers(it));
        (patch, is_whole)
    };
    let (mut data, has_data) = read(wanted.to_vec());
    let all = KeyRanges::from_iter(wanted.iter().cloned());
    data.ranges.extend(unneeded_keys(table, &all.without(&data.ranges)).within(&all).iter());
    let mut places = whole_places(&[], &data.ranges);
    let (histories, has_histories) = read(prefixed(HISTORY_PREFIX, &places).iter().collect());
    let complete = whole_places(HISTORY_PREFIX, &histories.ranges);
    if histories.is_cut {
        places.clone_from(&complete);
    }
    bare.extend(places.without(&complete).iter());
    let mut pairs = [data.pairs, histories.pairs].concat();
    pairs.retain(|(key, _)| match key.strip_prefix(HISTORY_PREFIX) {
        Some(place) => complete.contains(place),
        None => places.contains(key),
    });
    (Excerpt { places, pairs, tail: Vec::new() }, has_data && has_histories)
}

/// Returns a batch without its operations on other places.
pub(super) fn reduced(batch: &Batch<'_>, seed: u64, places: &KeyRanges) -> Vec<u8> {
    batch.rewritten(|operation| match operation.key() {
        Some(key) => places.contains(&place_hash(seed, key).to_be_bytes()),
        None => !matches!(operation, Operation::Local(_) | Operation::Conflict(_)),
    })
}

/// Returns the parts of `range` that can be read.
pub(super) fn readable(table: &dyn Table, range: KeyRange) -> KeyRanges {
    let (mut found, mut unknown) = (KeyRanges::default(), vec![range]);
    while let Some(range) = unknown.pop() {
        let Err(error) = table.scan(&range.from, Some(&range.to), &mut |_, _| true) else {
            found.add(range);
            continue;
        };
        let mut rest = KeyRanges::from_iter([range.clone()]);
        rest.remove(error.range());
        unknown.extend(rest.iter().filter(|part| *part != range));
    }
    found
}
