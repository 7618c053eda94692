//! Replay past unreadable data, up to a checkpoint at which another replica supplies it.
//!
//! An operation whose key cannot be read is skipped, and so is every later one on that key. Memory and
//! table are then wrong in the *skipped ranges* and right everywhere else, so only a flush with a
//! [`Patch`] of those ranges may follow, after which the keyspace must be reopened.
//!
//! Changes within a collection skip only its record and the elements that they name. The peer then
//! supplies little, and need not be able to read the rest.

use super::Keyspace;
use super::effects::{
    ApplyError, CLOSE, DELETE, DERIVE, EXPIRE, FLAG_DEAD, FLAG_EXPIRES, OPEN, PATCH, PUT, REMOVE,
    RENAME, ReplayError, SET, has_flag,
};
use super::flush::{ELEMENT, TRANSACTIONS_KEY, element_key, record_key, split_key};
use super::paging::Dropped;
use super::summary::SUMMARY_PREFIX;
use crate::place::place_hash;
use crate::table::{KeyRange, KeyRanges, Patch, TableError, TableOp};
use quorate_base::Index;
use quorate_base::codec::Reader;
use std::collections::BTreeMap;

/// Skipped ranges, each of which becomes a hole in the table's files.
/// At the bound: further collections are skipped as a whole.
const RANGES_MAX: usize = 10_000;

/// What a replay has left out.
#[derive(Debug, Default)]
pub(crate) struct Skipping {
    is_on: bool,
    ranges: KeyRanges,
    /// The unreadable ranges for which an eventual replica has skipped places.
    causes: KeyRanges,
    /// The key and generation of the collections that are skipped in part, by place.
    in_part: BTreeMap<u64, (Vec<u8>, u64)>,
    /// The versions of the current entry's further changes are unknown, so those are skipped too.
    pub(super) has_lost_count: bool,
}

impl Keyspace {
    /// Like [`Keyspace::replay`], but skips the operations on unreadable keys.
    pub fn replay_skipping(&mut self, index: Index, payload: &[u8]) -> Result<(), ReplayError> {
        (self.skipping.is_on, self.skipping.has_lost_count) = (true, false);
        let result = self.replay(index, payload);
        self.skipping.is_on = false;
        result
    }

    /// The ranges in which this keyspace is wrong.
    pub fn skipped(&self) -> &KeyRanges {
        &self.skipping.ranges
    }

    /// The ranges whose repair makes an eventual replica skip less.
    pub fn causes_of_skipping(&self) -> &KeyRanges {
        &self.skipping.causes
    }

    /// Like [`Keyspace::begin_flush`], with a patch that covers what was skipped. Memory must be at its
    /// checkpoint.
    pub fn begin_patched_flush(&mut self, mut patch: Patch) {
        let skipped = std::mem::take(&mut self.skipping.ranges);
        assert!(skipped.iter().all(|range| patch.ranges.covers(&range)), "the patch is incomplete");
        self.begin_flush(patch.mark.applied, patch.mark.term);
        if skipped.is_empty() {
            patch.mark.keys = self.keys;
        }
        self.flush_builder.as_mut().expect("it has just begun").add_patch(patch);
        self.skipping.ranges = skipped;
    }

    /// Begins a flush that deletes the keys in `dropped`, and writes the shard's own records again. The
    /// patch must cover the skipped places, and its checkpoint be that of memory.
    pub(crate) fn begin_flush_over(&mut self, patch: Patch, dropped: &KeyRanges) {
        let skipped = std::mem::take(&mut self.skipping.ranges);
        assert!(skipped.iter().all(|range| patch.ranges.covers(&range)), "the patch is incomplete");
        let ops = dropped.iter().map(TableOp::DeleteRange).collect();
        self.begin_flush_with(patch.mark.applied, patch.mark.term, ops);
        self.flush_builder.as_mut().expect("it has just begun").add_patch(patch);
        self.skipping.ranges = skipped;
    }

    /// Skips all further operations on `places`, because `causes` are unreadable.
    pub(crate) fn skip(&mut self, places: &KeyRanges, causes: &KeyRanges) {
        self.skipping.ranges.extend(places.iter());
        self.skipping.causes.extend(causes.iter());
    }

    /// Ends the skipping of `places`, on which no operation was skipped.
    pub(crate) fn stop_skipping(&mut self, places: &KeyRanges) {
        self.skipping.ranges = self.skipping.ranges.without(places);
    }

    /// Runs `merge`, which changes only `place`. Returns false if the place is skipped instead.
    #[inline]
    pub(crate) fn merge_or_skip(
        &mut self,
        place: u64,
        merge: impl FnOnce(&mut Self) -> Result<(), TableError>,
    ) -> Result<bool, TableError> {
        if !self.skipping.is_on {
            return merge(self).map(|()| true);
        } else if self.skipping.ranges.contains(&place.to_be_bytes()) {
            return Ok(false);
        }
        self.take_damage();
        // Some reads fail without failing the merge.
        match merge(self).err().or_else(|| self.take_damage()) {
            Some(error) if error.is_unreadable() => {
                let own = KeyRanges::from_iter(ranges_of(place));
                self.skipping
                    .causes
                    .extend(own.within(&KeyRanges::from_iter([error.range().clone()])).iter());
                self.skipping.ranges.extend(own.iter());
            }
            error => return error.map_or(Ok(true), Err),
        }
        Ok(false)
    }

    /// Runs `load`, which reads the record at `key`. The record counts as skipped if that fails.
    pub(super) fn load_or_skip(
        &mut self,
        key: &[u8],
        load: impl FnOnce(&mut Self) -> Result<(), TableError>,
    ) -> Result<(), TableError> {
        load(self).inspect_err(|_| self.skipping.ranges.add(KeyRange::of(key)))
    }

    /// Skips the end of a transaction if the record of prepared ones was skipped. Its keys are unknown, so
    /// a commit skips them all.
    pub(super) fn skip_unknown_transaction(&mut self, is_committed: bool) -> bool {
        let may_skip = self.skipping.is_on && self.skipping.ranges.contains(TRANSACTIONS_KEY);
        if may_skip && is_committed {
            self.skipping.ranges.add(KeyRange::all());
        }
        may_skip
    }

    /// Replays or skips one operation.
    #[inline]
    pub(super) fn replay_next(
        &mut self,
        reader: &mut Reader<'_>,
    ) -> Option<Result<(), ApplyError>> {
        if self.skipping.is_on {
            self.replay_or_skip(reader)
        } else {
            self.replay_operation(reader)
        }
    }

    #[cold]
    fn replay_or_skip(&mut self, reader: &mut Reader<'_>) -> Option<Result<(), ApplyError>> {
        let mut after = reader.clone();
        let Some((keys, versions)) = read_change(&mut after) else {
            return self.replay_operation(reader);
        };
        let places = keys.map(|key| place_hash(self.index.seed(), key));
        let (operation, Skipping { ranges, in_part, .. }) = (reader.clone(), &self.skipping);
        let is_skipped =
            |place: &u64| ranges.contains(&place.to_be_bytes()) || in_part.contains_key(place);
        if !self.skipping.has_lost_count && !places.iter().any(is_skipped) {
            match self.replay_operation(reader) {
                Some(Err(ApplyError::Table(error))) if error.is_unreadable() => {}
                result => return result,
            }
        }
        *reader = after;
        if self.skip_in_part(places[0], keys[0], operation).is_none() {
            self.skipping.ranges.extend(places.into_iter().flat_map(ranges_of));
        }
        (0..versions).for_each(|_| _ = self.recorder.bump());
        // For a stored effect without a time, how many versions it takes depends on whether its key has expired.
        self.skipping.has_lost_count |= self.recorder.is_applying_prepared();
        Some(Ok(()))
    }

    /// Skips what `operation` changes in an existing collection. Returns `None` if it may change more.
    fn skip_in_part(&mut self, place: u64, key: &[u8], operation: Reader<'_>) -> Option<()> {
        // A prepared effect may find its key expired, and replace it.
        let may_narrow = !self.recorder.is_applying_prepared()
            && !self.skipping.ranges.contains(&place.to_be_bytes());
        let subs = read_changed_elements(operation).filter(|_| may_narrow)?;
        let generation = match self.skipping.in_part.get(&place) {
            _ if self.skipping.ranges.len() + subs.len() > RANGES_MAX => return None,
            Some((known, generation)) => Some(*generation).filter(|_| known == key)?,
            None => match self.index.get(place, key) {
                Some(entry) => entry.coll()?.generation,
                None => self.stored_generation(place)?,
            },
        };
        self.skipping.in_part.insert(place, (key.to_vec(), generation));
        let elements = subs.into_iter().map(|sub| element_key(place, generation, sub));
        let [_, summaries] = ranges_of(place);
        self.skipping
            .ranges
            .extend(elements.chain([record_key(place, key)]).map(|it| KeyRange::of(&it)));
        self.skipping.ranges.add(summaries);
        Some(())
    }

    /// Returns the generation of a place's readable elements, if they all have the same.
    fn stored_generation(&self, place: u64) -> Option<u64> {
        let end = (place + 1).to_be_bytes();
        let first_from = |from: &[u8]| {
            let mut found = None;
            let scanned = self.table.read(|table| {
                table.scan_heads(from.min(&end), Some(&end), &mut |key, value| {
                    let element = split_key(key).filter(|it| it.1 == ELEMENT && value.is_some());
                    found =
                        element.and_then(|it| it.2.first_chunk().copied()).map(u64::from_be_bytes);
                    found.is_none()
                })
            });
            scanned.map(|()| found)
        };
        // The first elements share a block with the record.
        let first = first_from(&element_key(place, 0, b""));
        let generation = first.or_else(|error| first_from(&error.range().to)).ok()??;
        first_from(&element_key(place, generation + 1, b"")).ok()?.is_none().then_some(generation)
    }
}

/// Reads an operation that keeps a collection's generation, and returns the elements that it changes.
fn read_changed_elements(mut reader: Reader<'_>) -> Option<Vec<&[u8]>> {
    let mut subs = Vec::new();
    match reader.u8()? {
        EXPIRE => return Some(subs),
        OPEN if reader.take(2)?[1] == 0 => reader.bytes()?,
        _ => return None,
    };
    loop {
        match reader.u8()? {
            PUT => subs.push((reader.bytes()?, reader.bytes()?).0),
            REMOVE => subs.push(reader.bytes()?),
            _ => return (reader.u8()? == 0).then_some(subs),
        }
    }
}

/// Returns the table keys of a place: its records and elements, and their summaries.
fn ranges_of(place: u64) -> [KeyRange; 2] {
    [&[][..], &[SUMMARY_PREFIX]].map(|prefix| {
        let [from, to] = [place, place + 1].map(|it| [prefix, &it.to_be_bytes()].concat());
        KeyRange { from, to }
    })
}

/// Reads an operation that changes keys. Returns them, and the number of versions that it takes.
pub(super) fn read_change<'a>(reader: &mut Reader<'a>) -> Option<([&'a [u8]; 2], u32)> {
    let (key, versions) = match reader.u8()? {
        code @ (SET | DELETE) => {
            let flags = reader.u8()?;
            reader.take(if has_flag(flags, FLAG_EXPIRES) { 8 } else { 0 })?;
            if has_flag(flags, FLAG_DEAD) {
                reader.varint()?;
            }
            let key = reader.bytes()?;
            if code == SET {
                reader.bytes()?;
            }
            (key, 1)
        }
        PATCH => ((reader.bytes()?, reader.varint()?, reader.bytes()?).0, 1),
        EXPIRE => ((reader.bytes()?, reader.u64()?).0, 1),
        RENAME => return Some(([reader.bytes()?, reader.bytes()?], 1)),
        DERIVE => {
            let (from, to, _) = (reader.bytes()?, reader.bytes()?, Dropped::decode(reader)?);
            return Some(([from, to], 1 + u32::from(from == to)));
        }
        OPEN => {
            let key = reader.take(2).and_then(|_| reader.bytes())?;
            loop {
                match reader.u8()? {
                    PUT => _ = (reader.bytes()?, reader.bytes()?),
                    REMOVE => _ = reader.bytes()?,
                    CLOSE => break,
                    _ => return None,
                }
            }
            let (is_doomed, ..) = (reader.u8()? != 0, reader.u8()?, reader.bytes()?);
            (key, 1 + u32::from(is_doomed))
        }
        _ => return None,
    };
    Some(([key, key], versions))
}
