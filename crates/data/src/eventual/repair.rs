//! Repairs unreadable places of a replica's table with the [`Excerpt`]s of other replicas.
//!
//! A key's state depends only on the set of applied batches. So the damaged replica and its source need
//! not agree on an index, and neither needs to be able to read what the other lacks:
//!
//! 1. The replica replays its log, and then merges and logs the batches that only the source has. It
//!    *skips* every place that it cannot read.
//! 2. It opens the excerpt as a scratch keyspace, and merges into it the source's log and then the
//!    batches that only it has, which are in its backlog. Both keyspaces now have the same batches.
//! 3. One flush writes the scratch keyspace over those places, and the replica restarts from its table.
//!
//! Step 2 does what the source will do when it receives those batches, so nothing that it has compacted
//! matters. Whether a skipped key existed before is unknown, so the keys are counted again (`keyspace/recount.rs`).
//!
//! If a batch that only the damaged replica had stays unreadable, step 2 leaves it out. Its writes to
//! unreadable keys are then lost, and all its others are kept.
//!
//! If no replica can send a collection whole, `element_repair.rs` repairs just its unreadable range.

use super::backlog::each_intact;
use super::batch::{Batch, Operation};
use super::dot::{ReplicaId, VersionVector};
use super::histories::surviving_histories;
use super::places::{between, places_beginning_in, places_in, prefixed, section, table_keys};
use super::supply::{Excerpt, readable, reduced};
use super::{Eventual, IS_EVENTUAL};
use crate::keyspace::flush::{
    BACKLOG_PREFIX, CONFLICTS_KEY, HISTORY_PREFIX, RECORD, REQUESTS_KEY, TIMESTAMPS_PREFIX,
    decode_head, split_key,
};
use crate::keyspace::{Keyspace, version};
use crate::place::place_hash;
use crate::table::PairTable;
use crate::table::{Checkpoint, KeyRange, KeyRanges, Patch, TableError, TableOp};
use crate::value::entry::{Entry, Kind};
use crate::value::gap::Depth;
use crate::value::sorted::Sub;
use quorate_base::{Index, Term};
use std::collections::BTreeSet;

/// Returns the part of `ranges` that holds the backlog, the histories, the conflicts and the timestamps.
pub fn state_in(ranges: &KeyRanges) -> KeyRanges {
    let state = KeyRange { from: BACKLOG_PREFIX.to_vec(), ..section(TIMESTAMPS_PREFIX) };
    ranges.within(&KeyRanges::from_iter([state]))
}

impl Keyspace {
    /// Returns the batches in the keyspace and in `log`, whether or not those could be replayed.
    pub fn seen_with<'a>(&self, log: impl Iterator<Item = &'a [u8]>) -> VersionVector {
        let stored = || Some(self.stored_eventual().ok()??.seen);
        let mut seen =
            self.eventual().map(|it| it.seen.clone()).or_else(stored).unwrap_or_default();
        for batch in log.filter_map(|payload| Batch::parse(payload).ok()) {
            seen.join(&batch.seen());
        }
        seen
    }

    /// Whether the table may have had batches of `author` that `seen` lacks.
    pub fn may_have_stored_beyond(&self, seen: &VersionVector, author: ReplicaId) -> bool {
        let is_beyond = |it: Eventual| it.seen.time_of(author) > seen.time_of(author);
        self.stored_eventual().map_or(true, |stored| stored.is_some_and(is_beyond))
    }

    /// Like [`Keyspace::load_requests`] and [`Keyspace::become_eventual`], but skips the places whose
    /// history is unreadable, and leaves out such batches of the backlog.
    pub fn open_skipping(&mut self, me: ReplicaId) -> Result<(), TableError> {
        self.load_records()?;
        if let Some(mut eventual) = self.stored_eventual()? {
            let table = self.table.snapshot();
            let mut histories = KeyRanges::from_iter([section(HISTORY_PREFIX)]);
            let unreadable = histories.without(&readable(&*table, section(HISTORY_PREFIX)));
            let lost = places_in(&unreadable);
            // The keys around the places hold nothing, and may be unreadable.
            histories = prefixed(HISTORY_PREFIX, &places_in(&histories).without(&lost));
            self.skip(&lost, &unreadable);
            eventual.histories = self.load_histories(&histories)?;
            eventual.backlog = self.load_intact_backlog(&eventual.seen)?;
            eventual.conflicts = self.load_conflicts().unwrap_or_default();
            eventual.last_index = self.durable.applied;
            self.eventual = Some(Box::new(eventual));
        }
        self.become_eventual(me);
        Ok(())
    }

    /// Returns the places of an excerpt as this replica must have them at log index `index`, or `None`
    /// if either side lacks a batch for that. With `skips_gaps`, it does without unreadable unsent batches.
    pub fn merge_excerpt(
        &self,
        excerpt: &Excerpt,
        index: Index,
        skips_gaps: bool,
    ) -> Option<Patch> {
        let (seed, own) = (self.index.seed(), self.eventual().expect(IS_EVENTUAL));
        let table = PairTable::new(&excerpt.pairs);
        let mut scratch = Self::new(self.shard, seed, Box::new(table));
        scratch.load_requests().ok()?;
        while !scratch.load_some(usize::MAX).ok()? {}
        for batch in &excerpt.tail {
            scratch.merge_batch(index, batch).ok()?;
        }
        let seen = scratch.eventual.get_or_insert_default().seen.clone();
        let lacks = |dot, _| !seen.has(dot);
        let skips_gaps = skips_gaps && seen.covers(&own.stable());
        let skip_to = |scratch: &mut Self, past: &VersionVector| {
            scratch.eventual.iter_mut().filter(|_| skips_gaps).for_each(|it| it.seen.join(past));
        };
        for batch in self.backlog_between((0, Index::MAX), usize::MAX, lacks).ok()?.batches {
            // A later batch would make the version vector cover one that this replica cannot read.
            let batch = Batch::own(&batch);
            skip_to(&mut scratch, batch.context());
            scratch.eventual()?.seen.covers(batch.context()).then_some(())?;
            scratch.merge_batch(index, &reduced(&batch, seed, &excerpt.places)).ok()?;
        }
        skip_to(&mut scratch, &own.backlog.trimmed);
        let seen = &scratch.eventual()?.seen;
        (seen.covers(&own.seen) && own.seen.covers(seen))
            .then(|| scratch.into_patch(table_keys(&excerpt.places), index))
    }

    /// Returns all data of a scratch keyspace, with versions of the damaged replica's log.
    fn into_patch(mut self, ranges: KeyRanges, index: Index) -> Patch {
        let live = self.index.iter().filter(|entry| !entry.is_tomb());
        let mut keys = Vec::from_iter(
            live.map(|it| (place_hash(self.index.seed(), it.key()), Sub::from_slice(it.key()))),
        );
        keys.sort_unstable();
        let dirty = self.cycle.dirty();
        for same_place in keys.chunk_by(|a, b| a.0 == b.0) {
            for (number, (place, key)) in (1..).zip(same_place) {
                self.change(*place, key, |entry| {
                    entry.set_version(version(index, number));
                    if let Entry::Coll(coll) = entry {
                        coll.generation = version(index, number);
                        coll.elements.change_all(dirty);
                        coll.take_removed();
                    }
                });
            }
        }
        self.cleared = true;
        let (flush, mut pairs) = (self.flush_now(index, 0), Vec::new());
        for op in flush.ops {
            match op {
                TableOp::Put(key, value) => pairs.push((key, value)),
                TableOp::Run(run) => run.each(|key, value| {
                    pairs.extend(value.map(|value| (key.to_vec(), value.to_vec())));
                }),
                TableOp::Splice(..) | TableOp::Copy(_) => {
                    unreachable!("an eventual shard writes values whole")
                }
                TableOp::Delete(_) | TableOp::DeletePrefix(_) | TableOp::DeleteRange(_) => {}
            }
        }
        pairs.retain(|(key, _)| ranges.contains(key));
        Patch { ranges, pairs, mark: flush.mark, is_cut: false }
    }

    /// Stops skipping the places outside `supplied` that lack only their history, if their keys are
    /// unreadable too and `log` does not touch them. The log must have the batches of all replicas, since
    /// such a key counts as stable if it becomes readable again.
    pub fn forgo_histories<'a>(
        &mut self,
        supplied: &KeyRanges,
        log: impl Iterator<Item = &'a [u8]>,
    ) {
        let (table, seed) = (self.table.snapshot(), self.index.seed());
        let wanted = places_in(self.skipped()).without(supplied);
        let unreadable =
            wanted.iter().fold(wanted.clone(), |rest, it| rest.without(&readable(&*table, it)));
        let mut unneeded = places_beginning_in(&unreadable);
        for batch in log.filter_map(|payload| Batch::parse(payload).ok()) {
            for operation in batch.operations().filter(Operation::changes_keys) {
                let Some(key) = operation.key() else { return };
                unneeded.remove(&between(place_hash(seed, key), place_hash(seed, key) + 1));
            }
        }
        self.stop_skipping(&unneeded);
    }

    /// Takes out of `patches`, which lack a lost batch, the strings and deletions that the replica can still
    /// read: they are right. Returns their table keys, which the flush must write again.
    pub fn keep_readable_keys(&mut self, patches: &mut [Patch]) -> KeyRanges {
        let (table, mut kept) = (self.table.snapshot(), KeyRanges::default());
        for patch in patches {
            let mut keys = BTreeSet::from_iter(patch.pairs.iter().map(|(key, _)| key.clone()));
            for range in patch.ranges.iter() {
                table.surviving_pairs(&range, &mut |key, _| _ = keys.insert(key.to_vec()));
            }
            let mut places = KeyRanges::default();
            for stored in keys.iter().filter(|key| key[..] < *REQUESTS_KEY) {
                let Some((place, RECORD, key)) = split_key(stored) else { continue };
                let is_whole = |record: Option<Vec<u8>>| {
                    record
                        .is_none_or(|it| decode_head(&it).is_some_and(|it| it.kind == Kind::String))
                };
                if !self.skipped().contains(stored)
                    && table.get(stored).is_ok_and(is_whole)
                    && self.load_record(place, key, Depth::Value).is_ok()
                    && !matches!(self.index.get(place, key), Some(Entry::Coll(_)))
                {
                    if self.index.get(place, key).is_some() {
                        self.change(place, key, |_| {});
                    }
                    places.add(between(place, place + 1));
                }
            }
            let own = table_keys(&places);
            patch.ranges = patch.ranges.without(&own);
            patch.pairs.retain(|(key, _)| !own.contains(key));
            kept.extend(own.iter());
        }
        kept
    }

    /// Has the keys counted again after the next merged flush, whose patches may add or remove some.
    pub fn forget_key_count(&mut self) {
        self.eventual.as_mut().expect(IS_EVENTUAL).has_skipped = true;
    }

    /// Begins the flush that installs `patches`, which must cover what was skipped and not overlap, and
    /// rewrites the `kept` keys. Returns the keys that it makes readable, or `None` instead if none of them
    /// is `unreadable`. The keyspace must be reopened afterwards.
    pub fn begin_merged_flush(
        &mut self,
        (applied, term): (Index, Term),
        (patches, kept): (Vec<Patch>, KeyRanges),
        unreadable: &KeyRanges,
    ) -> Option<KeyRanges> {
        let mut all = Patch { mark: Checkpoint { applied, term, keys: 0 }, ..Patch::default() };
        for mut patch in patches {
            all.ranges.extend(patch.ranges.iter());
            all.pairs.append(&mut patch.pairs);
            all.mark.keys += patch.mark.keys;
        }
        let eventual = self.eventual.as_mut().expect(IS_EVENTUAL);
        if eventual.has_skipped {
            self.keys += all.mark.keys;
            self.recount.require();
        }
        all.mark.keys = self.keys;
        let mut dropped = eventual.rewritable(unreadable, false);
        dropped.extend(std::mem::take(&mut eventual.backlog.lost).iter());
        dropped.extend(kept.iter().chain([section(HISTORY_PREFIX)]));
        let mut repaired = dropped.clone();
        repaired.extend(all.ranges.iter().chain([section(BACKLOG_PREFIX)]));
        if unreadable.without(&repaired) == *unreadable {
            return None;
        }
        self.dead.retain(|(place, _)| !all.ranges.contains(&place.to_be_bytes()));
        self.begin_flush_over(all, &dropped);
        Some(repaired)
    }

    /// Begins the flush that deletes the `unreadable` parts of the CRDT state, which a replica without
    /// peers does not need, or no peer can supply. Returns their keys, unless there are none. The keyspace must be new.
    ///
    /// Histories are kept if `log` has a batch that is concurrent with the table, whose merge needs them.
    pub fn begin_flush_without_state<'a>(
        &mut self,
        unreadable: &KeyRanges,
        log: impl Iterator<Item = &'a [u8]>,
    ) -> Option<KeyRanges> {
        let mut ranges = state_in(unreadable);
        // A history is valid only with all its deltas.
        ranges.extend(prefixed(HISTORY_PREFIX, &places_in(&ranges)).iter());
        let stored = self.stored_eventual().ok()?.map(|it| it.seen).unwrap_or_default();
        let is_concurrent = |batch: Batch<'_>| !batch.seen().covers(&stored);
        let mut batches = log.filter_map(|payload| Batch::parse(payload).ok());
        if ranges.is_empty() || !places_in(&ranges).is_empty() && batches.any(is_concurrent) {
            return None;
        }
        let mut patch = Patch { ranges: ranges.clone(), mark: self.durable, ..Patch::default() };
        let mut keep = |key: &[u8], payload: &[u8], _| {
            patch.pairs.extend(ranges.contains(key).then(|| (key.to_vec(), payload.to_vec())));
            true
        };
        let table = self.table.snapshot();
        each_intact(&*table, &mut keep).ok()?;
        // A retired replica hands on the writes of its lost batches by these.
        patch.pairs.extend(surviving_histories(&*table, &ranges));
        self.begin_flush_of(patch);
        Some(ranges)
    }

    /// Loads nothing but the readable batches of the table and of `log`, so that a replica that is given
    /// up can offer them for adoption. One without an index follows the others. The keyspace must be new.
    pub fn salvage_backlog<'a>(&mut self, log: impl Iterator<Item = (Option<Index>, &'a [u8])>) {
        let mut backlog = self.load_intact_backlog(&VersionVector::default()).unwrap_or_default();
        for (index, payload) in log {
            let Ok(batch) = Batch::parse(payload) else { continue };
            backlog.insert(index, &batch);
        }
        self.eventual = Some(Box::new(Eventual { backlog, ..Eventual::default() }));
    }

    /// Whether the table may have a part of a backlog.
    pub fn table_may_have_backlog(&self) -> bool {
        let (keys, table) = (crate::table::backlog_keys(), self.table.snapshot());
        !crate::table::read_pairs(&*table, &keys.from, Some(&keys.to), 1)
            .is_ok_and(|it| it.0.is_empty())
    }
}

impl Eventual {
    /// Returns the part of `ranges` that a flush can write from memory, or that holds nothing needed.
    pub(crate) fn rewritable(&self, ranges: &KeyRanges, has_data: bool) -> KeyRanges {
        let data = KeyRange { from: Vec::new(), to: REQUESTS_KEY.to_vec() };
        let only_stored = [
            Some(data).filter(|_| !has_data),
            self.backlog.stored_range(),
            self.roster.last_retirement().map(|_| section(TIMESTAMPS_PREFIX)),
        ];
        ranges.without(&only_stored.into_iter().flatten().collect())
    }

    /// Returns the keys that a flush replaces when it writes all histories and conflicts again.
    pub(super) fn rewritten_keys() -> KeyRange {
        KeyRange { from: HISTORY_PREFIX.to_vec(), ..section(CONFLICTS_KEY) }
    }
}
