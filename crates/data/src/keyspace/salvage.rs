//! Recovers the intact keys of a damaged table, and replays a log over them.
//!
//! A key is kept whole or not at all. A lost key is absent from the copy, so an operation that needs
//! an absent key is left out, and one that replaces the key brings it back.

use super::Keyspace;
use super::effects::{
    ApplyError, CLEAR, DERIVE, EXPIRE, FORMAT, OPEN, PATCH, RENAME, ReplayError, SETTLED,
};
use super::flush::{
    ELEMENT, EVENTUAL_KEY, METADATA_KEY, RECORD, TIMESTAMPS_PREFIX, decode_record, element_key,
    split_key,
};
use super::prepared::read_transaction;
use super::skipping::read_change;
use crate::place::place_hash;
use crate::table::{DUPLICATED_KEYS, Flush, KeyRange, Table, TableError};
use quorate_base::codec::Reader;
use quorate_base::{Index, Term};
use std::collections::BTreeSet;

/// What a table has lost.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The unreadable ranges. They may have had keys whose names are lost too.
    pub ranges: Vec<LostRange>,
    /// The lost keys whose names are known.
    pub keys: BTreeSet<Vec<u8>>,
    /// The metadata, which holds users, function libraries and the numbers of databases, is unreadable.
    pub has_metadata: bool,
    /// The keys that may have the wrong one of concurrent values ([`Keyspace::concurrent_keys`]).
    pub unmerged: BTreeSet<Vec<u8>>,
}

/// An unreadable range of a table.
#[derive(Debug, PartialEq, Eq)]
pub struct LostRange {
    /// Its table keys.
    pub range: KeyRange,
    /// The nearest intact key below it, in `SCAN` order.
    pub after: Option<Vec<u8>>,
    /// The nearest intact key above it.
    pub before: Option<Vec<u8>>,
}

/// Visits the table keys of a damaged range that some readable part of the table mentions, a place's
/// records before its elements.
pub type KnownKeys<'a> = dyn Fn(&KeyRange, &mut dyn FnMut(&[u8])) + 'a;

/// Passes the pairs of all intact keys to `keep`. CRDT state is left out, so the copy suits
/// only a shard's sole replica. Fails if a read fails that succeeded before.
pub fn copy_intact(
    table: &dyn Table,
    known: &KnownKeys<'_>,
    keep: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<Loss, TableError> {
    let has_metadata = table.get(METADATA_KEY).is_err();
    let loss = Loss { has_metadata, ..Loss::default() };
    let mut copy = Copier { table, keep, loss, collections: Vec::new(), last: None };
    let mut from = Vec::new();
    while let Err(error) = table.scan(&from, None, &mut |key, value| {
        value.into_iter().for_each(|value| copy.visit(key, value));
        true
    }) {
        let KeyRange { from: start, to } = error.range().clone();
        let range = KeyRange { from: start.max(from), to };
        if copy.collections.iter().any(|it| it.from < range.to && range.from < it.to) {
            return Err(error);
        }
        let after = copy.last.clone();
        // Newer files may have some of its keys, and filters may rule out the damaged one.
        let mut read = |key: &[u8]| match (table.get(key), split_key(key)) {
            (Ok(value), _) => value.into_iter().for_each(|value| copy.visit(key, &value)),
            (Err(_), Some((_, RECORD, name))) => _ = copy.loss.keys.insert(name.to_vec()),
            (Err(_), _) => {}
        };
        // The shard's own records may have second copies, which only point reads find.
        let is_own = |key: &[u8]| matches!(key, [byte] if DUPLICATED_KEYS.contains(byte));
        known(&range, &mut |key| {
            if !is_own(key) {
                read(key);
            }
        });
        DUPLICATED_KEYS.filter(|key| range.contains(&[*key])).for_each(|key| read(&[key]));
        from = range.to.clone();
        copy.loss.ranges.push(LostRange { range, after, before: None });
    }
    Ok(copy.loss)
}

struct Copier<'a> {
    table: &'a dyn Table,
    keep: &'a mut dyn FnMut(&[u8], &[u8]),
    loss: Loss,
    /// The elements of the intact collections at the current place.
    collections: Vec<KeyRange>,
    /// The last intact key.
    last: Option<Vec<u8>>,
}

impl Copier<'_> {
    fn visit(&mut self, key: &[u8], value: &[u8]) {
        self.collections.retain(|elements| *key < *elements.to);
        let is_kept = match split_key(key) {
            Some((place, RECORD, name)) => self.check_record(place, name, value),
            Some((_, ELEMENT, _)) => self.collections.iter().any(|it| it.contains(key)),
            Some(_) => false,
            None => !(EVENTUAL_KEY[0]..=TIMESTAMPS_PREFIX[0]).contains(&key[0]),
        };
        if is_kept {
            (self.keep)(key, value);
        }
    }

    /// Returns whether all of a key is readable.
    fn check_record(&mut self, place: u64, name: &[u8], record: &[u8]) -> bool {
        let is_intact = decode_record(name, record).is_some_and(|entry| {
            let Some(coll) = entry.coll() else { return true };
            let [from, to] = [0, 1].map(|next| element_key(place, coll.generation + next, b""));
            let is_readable = self.table.scan(&from, Some(&to), &mut |_, _| true).is_ok();
            self.collections.extend(is_readable.then_some(KeyRange { from, to }));
            is_readable
        });
        if is_intact {
            let open = self.loss.ranges.iter_mut().rev().take_while(|it| it.before.is_none());
            open.for_each(|range| range.before = Some(name.to_vec()));
            self.last = Some(name.to_vec());
        } else {
            self.loss.keys.insert(name.to_vec());
        }
        is_intact
    }
}

impl Keyspace {
    /// Replays an entry of a shard's sole replica over the result of [`copy_intact`], and updates
    /// `loss`. The table's key count must be too high, since lost keys may be deleted.
    pub fn salvage(
        &mut self,
        index: Index,
        payload: &[u8],
        loss: &mut Loss,
    ) -> Result<(), ReplayError> {
        let mut reader = Reader::new(payload);
        let now = match reader.u8() {
            None => return Ok(()),
            Some(FORMAT) => reader.u64().ok_or(ReplayError::Malformed(1))?,
            Some(_) => return self.salvage_batch(index, payload, loss),
        };
        self.recorder.begin(index, now);
        (self.recorder.replaying, self.recorder.following) = (true, true);
        while !reader.is_empty() {
            let at = payload.len() - reader.rest().len();
            match self.salvage_operation(&mut reader, loss).ok_or(ReplayError::Malformed(at))? {
                Ok(()) => {}
                Err(ApplyError::Unfit(what)) => return Err(ReplayError::Unfit(at, what)),
                Err(ApplyError::Table(error)) => return Err(ReplayError::Table(error)),
            }
        }
        (self.recorder.replaying, self.recorder.following) = (false, false);
        Ok(())
    }

    /// Returns what [`Keyspace::salvage`] changed, without CRDT state. The keys must be recounted.
    pub fn finish_salvage(mut self, applied: Index, term: Term) -> Flush {
        self.eventual = None;
        self.flush_now(applied, term)
    }

    /// Whether a key exists, expired or not.
    pub(crate) fn has_stored(&mut self, key: &[u8]) -> Result<bool, TableError> {
        let place = place_hash(self.index.seed(), key);
        self.load_head(place, key)?;
        Ok(self.index.get(place, key).is_some_and(|entry| !entry.is_tomb()))
    }

    fn salvage_operation(
        &mut self,
        reader: &mut Reader<'_>,
        loss: &mut Loss,
    ) -> Option<Result<(), ApplyError>> {
        let (operation, mut after) = (reader.rest(), reader.clone());
        if let Some(([source, target], versions)) = read_change(&mut after) {
            let needs_key =
                matches!(operation, [PATCH | EXPIRE | RENAME | DERIVE, ..] | [OPEN, _, 0, ..]);
            let is_lost = match needs_key.then(|| self.has_stored(source)).transpose() {
                Ok(exists) => exists == Some(false),
                Err(error) => return Some(Err(error.into())),
            };
            // A copy leaves its source as it is.
            loss.keys.remove(if operation[0] == DERIVE { target } else { source });
            if is_lost {
                loss.keys.insert(target.to_vec());
                // Later entries name collections by their versions.
                (0..versions).for_each(|_| _ = self.recorder.bump());
                *reader = after;
                return Some(Ok(()));
            }
            loss.keys.remove(target);
        } else if operation[0] == CLEAR {
            loss.clear_keys();
        } else if operation[0] == SETTLED {
            reader.u8()?;
            let (id, is_committed) = (read_transaction(reader)?, reader.u8()? != 0);
            // The transaction may have been lost with the table.
            let prepared = self.take_prepared(id).filter(|_| is_committed);
            let (effects, at) = prepared.unwrap_or_default();
            let apply = |it: &mut Self, reader: &mut Reader<'_>| it.salvage_operation(reader, loss);
            return Some(self.apply_prepared(&effects, at, apply).map_err(ApplyError::Table));
        }
        self.replay_operation(reader)
    }
}

impl Loss {
    /// The shard was emptied, so it lacks no key.
    pub(crate) fn clear_keys(&mut self) {
        (self.ranges, self.keys) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Checkpoint, Flush};
    use crate::testing::{Harness, open};

    #[test]
    fn a_prepared_transaction_changes_only_the_keys_that_are_left() {
        let mut h = Harness::new(1);
        h.run("HSET lost a 1");
        h.run("SET gone 1");
        let ids = h.prepare(&[
            &[b"HSET", b"lost", b"b", b"2"],
            &[b"APPEND", b"gone", b"2"],
            &[b"SET", b"new", b"3"],
        ]);
        let prepared = h.batches[0].clone();
        h.settle(&ids, true);
        let mark = Checkpoint { applied: 2, term: 1, keys: 100 };
        h.tables[0].apply(&Flush { shard: 0, mark, clear: false, durable: true, ops: Vec::new() });
        let (settled, mut loss) = (h.batches[0].clone(), Loss::default());
        open(&h.tables).shard(0).salvage(4, &settled, &mut loss).unwrap();
        h.db = open(&h.tables);
        h.db.shard(0).salvage(3, &prepared, &mut loss).unwrap();
        h.db.shard(0).salvage(4, &settled, &mut loss).unwrap();
        assert_eq!(Vec::from_iter(loss.keys), [b"gone", b"lost"]);
        h.check("KEYS *", "*1|$3|new|");
    }
}
