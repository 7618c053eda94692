//! What a replica reads for a peer whose table is damaged (`repair.rs`). It needs only its table and
//! its log, so a replica that cannot replay that log is a source too.

use super::Eventual;
use super::batch::{Batch, Operation};
use super::dot::{ReplicaId, VersionVector};
use super::places::{prefixed, section, whole_places};
use crate::keyspace::flush::{BACKLOG_PREFIX, EVENTUAL_KEY, HISTORY_PREFIX, OWNERSHIP_KEY};
use crate::place::place_hash;
use crate::table::{KeyRange, KeyRanges, Pair, Patch, Table};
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
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Supply {
    /// The source's batches that the damaged replica lacks, in causal order.
    pub lacking: Vec<Arc<Vec<u8>>>,
    /// `None` if the source refuses, or has more batches than fit in one answer.
    pub excerpt: Option<Excerpt>,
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

impl Supply {
    /// Reads an answer with up to about `bytes_max` each of batches, data and histories. `log` has the
    /// durable entries that follow `table`, and `seed` is that of places.
    pub fn read(
        (table, log): (&dyn Table, &[Arc<Vec<u8>>]),
        seed: u64,
        request: &Request,
        bytes_max: usize,
    ) -> Self {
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
        let backlog = section(BACKLOG_PREFIX);
        let readable = readable(table, backlog.clone());
        let is_read = readable.iter().all(|range| {
            let mut visit = |_: &[u8], value: Option<&[u8]>| {
                value.and_then(|it| Batch::parse(it).ok()).is_none_or(|it| add(&it))
            };
            table.scan(&range.from, Some(&range.to), &mut visit).is_ok()
        });
        let has_backlog = is_read && readable.covers(&backlog);
        if !log.iter().all(&mut add) || bytes >= bytes_max {
            return Self { lacking, excerpt: None, is_intact: has_backlog };
        }
        let (mut excerpt, is_whole) = excerpt(table, &request.places, bytes_max);
        excerpt.pairs.extend(records);
        excerpt.tail.extend(log.iter().map(|it| Arc::new(reduced(it, seed, &excerpt.places))));
        Self { lacking, excerpt: Some(excerpt), is_intact: is_whole && has_backlog }
    }

    /// Returns the approximate size.
    pub fn bytes(&self) -> usize {
        let batches = self.lacking.iter().map(|it| it.len()).sum::<usize>();
        batches + self.excerpt.as_ref().map_or(0, Excerpt::bytes)
    }
}

impl Excerpt {
    /// Returns the approximate size.
    pub fn bytes(&self) -> usize {
        let pairs = self.pairs.iter().map(|(key, value)| key.len() + value.len());
        pairs.chain(self.tail.iter().map(|it| it.len())).sum()
    }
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

/// Reads the places whose data and history are both readable. Also returns whether no read failed.
fn excerpt(table: &dyn Table, wanted: &[KeyRange], bytes_max: usize) -> (Excerpt, bool) {
    let read = |wanted: Vec<KeyRange>| {
        let patch = Patch::read(table, wanted.clone(), bytes_max);
        let is_whole = patch.is_cut || wanted.iter().all(|it| patch.ranges.covers(it));
        (patch, is_whole)
    };
    let (data, has_data) = read(wanted.to_vec());
    let histories = prefixed(HISTORY_PREFIX, &whole_places(&[], &data.ranges));
    let (histories, has_histories) = read(histories.iter().collect());
    let places = whole_places(HISTORY_PREFIX, &histories.ranges);
    let mut pairs = [data.pairs, histories.pairs].concat();
    pairs.retain(|(key, _)| places.contains(key.strip_prefix(HISTORY_PREFIX).unwrap_or(key)));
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
