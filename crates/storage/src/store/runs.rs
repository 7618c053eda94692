//! A tree's table files at one moment, as sorted runs.
//!
//! A file is deleted only when nothing holds it, so a compaction cannot affect these reads.

use super::cursor::{Cursor, Order, Query, Source};
use super::error::ReadError;
use super::holes::{Holes, overlap};
use super::table_file::{Caching, TableFile};
use super::{chunks, keys};
use lsm_tree::InternalValue;
use lsm_tree::table::filter::standard_bloom::Builder;
use quorate_data::table::KeyRange;
use std::sync::Arc;

/// The part of a file that belongs to the tree.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) file: Arc<TableFile>,
    pub(super) holes: Holes,
}

/// Files with disjoint key ranges, in key order.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) level: usize,
    pub(super) parts: Vec<Part>,
}

#[derive(Default)]
pub(super) struct Runs {
    /// The number of the manifest that lists them.
    pub(super) version: u64,
    /// Newest first, so their levels ascend. None is empty.
    pub(super) runs: Vec<Run>,
    pub(super) bytes: u64,
}

/// The last level of every tree.
pub(super) const BASE: usize = 6;

impl Runs {
    pub(super) fn new(version: u64, mut runs: Vec<Run>) -> Self {
        runs.retain(|run| !run.parts.is_empty());
        assert!(runs.is_sorted_by_key(|run| run.level), "older runs are in deeper levels");
        Self { version, bytes: runs.iter().map(Run::bytes).sum(), runs }
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.runs.iter().flat_map(|run| &run.parts)
    }

    pub(super) fn part(&self, id: u64) -> Option<&Part> {
        self.parts().find(|part| part.file.id == id)
    }

    /// Returns the number of runs in level 0.
    pub(super) fn youngest(&self) -> usize {
        self.runs.partition_point(|run| run.level == 0)
    }

    /// Returns the newest pair or tombstone for a tree key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<InternalValue>, ReadError> {
        let hash = Builder::get_hash(key);
        self.parts_for(key).find_map(|part| part.get(key, hash).transpose()).transpose()
    }

    /// Like [`Runs::get`], as if the unreadable blocks had nothing.
    pub(super) fn get_surviving(&self, key: &[u8]) -> Option<InternalValue> {
        let hash = Builder::get_hash(key);
        self.parts_for(key).find_map(|part| part.get(key, hash).ok().flatten())
    }

    /// Whether a read of a tree key would need a block of the file `id`.
    pub(super) fn needs_file(&self, key: &[u8], id: u64) -> bool {
        let hash = Builder::get_hash(key);
        for part in self.parts_for(key) {
            if part.file.id == id {
                return part.file.filter(hash) != Some(false);
            } else if matches!(part.get(key, hash), Ok(Some(_))) {
                break;
            }
        }
        false
    }

    /// Returns false only if no file has a pair or tombstone for `key`. Does no I/O.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let hash = Builder::get_hash(key);
        // Most keys are in the oldest runs.
        self.runs.iter().rev().any(|run| run.filter(key, hash).unwrap_or(true))
    }

    /// See [`quorate_data::table::Table::bytes_below`].
    pub(super) fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        let below = |part: &Part| {
            let (min, max) = (&part.file.layout.min[..], &part.file.layout.max[..]);
            let (min, max) = chunks::place(min).zip(chunks::place(max)).unwrap_or((min, max));
            // Exclude the store's own records, which sort last.
            part_below(key, min, max.min(end), part.file.layout.bytes)
        };
        // Use only the last level. It has at least half the data, in files of few slots each.
        // Newer files span all slots and would suggest a uniform distribution.
        self.runs.iter().filter(|run| run.level == BASE).flat_map(|run| &run.parts).map(below).sum()
    }

    fn parts_for(&self, key: &[u8]) -> impl Iterator<Item = &Part> {
        self.runs.iter().filter_map(move |run| run.part_for(key))
    }
}

impl Run {
    pub(super) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.file.layout.bytes).sum()
    }

    /// Whether the run's Bloom filter has `key`; `None` if the filter is not in memory.
    pub(super) fn filter(&self, key: &[u8], hash: u64) -> Option<bool> {
        self.part_for(key).map_or(Some(false), |part| part.file.filter(hash))
    }

    pub(super) fn pairs<'a>(&'a self, query: &'a Query) -> Source<'a> {
        let parts = self.parts_from(&query.stored.from);
        let parts =
            parts[..parts.partition_point(|it| it.file.layout.min < query.stored.to)].iter();
        match query.order {
            Order::Ascending => Box::new(parts.flat_map(|part| Cursor::new(part, query))),
            Order::Descending => Box::new(parts.rev().flat_map(|part| Cursor::new(part, query))),
        }
    }

    /// Deletes `range` from the file `only`, or from all. A file with no key left leaves the run.
    pub(super) fn add_hole(&mut self, range: &KeyRange, only: Option<u64>) {
        self.parts.retain_mut(|part| {
            let keys = part.file.range();
            if only.is_none_or(|id| id == part.file.id) && overlap(&keys, range).is_some() {
                part.holes.add(range.clone());
            }
            !part.holes.covers(&keys)
        });
    }

    fn part_for(&self, key: &[u8]) -> Option<&Part> {
        self.parts_from(key).first().filter(|part| *part.file.layout.min <= *key)
    }

    fn parts_from(&self, key: &[u8]) -> &[Part] {
        &self.parts[self.parts.partition_point(|it| *it.file.layout.max < *key)..]
    }
}

impl Part {
    pub(super) fn new(file: TableFile) -> Self {
        Self { file: Arc::new(file), holes: Holes::default() }
    }

    /// Reads the blocks of `range` from the file, and returns the first error.
    pub(super) fn first_error(&self, range: &KeyRange) -> Option<ReadError> {
        let query = Query::new(&range.from, &range.to, Order::Ascending, Caching::Off);
        Cursor::new(self, &query).find_map(Result::err)
    }

    fn get(&self, key: &[u8], hash: u64) -> Result<Option<InternalValue>, ReadError> {
        if self.file.filter(hash) == Some(false) {
            return Ok(None);
        }
        if !self.holes.is_empty() && self.holes.covers(&keys::range_of(key)) {
            return Ok(None);
        }
        match self.file.get(key) {
            Ok(pair) => Ok(pair.filter(|pair| !self.holes.hides(pair))),
            Err(fault) => {
                let (needed, lost) =
                    (keys::range_of(key), self.holes.outside(self.file.range_of(&fault.keys)));
                let lost = lost.iter().find(|lost| overlap(lost, &needed).is_some());
                let lost = lost.unwrap_or(&needed);
                Err(self.file.fail(keys::whole_groups(&lost.from, &lost.to), fault.cause))
            }
        }
    }
}

/// Estimates how many of the `bytes` between two keys lie below `key`, by linear interpolation.
fn part_below(key: &[u8], min: &[u8], max: &[u8], bytes: u64) -> u64 {
    if key <= min || key > max {
        return if key <= min { 0 } else { bytes };
    }
    let [key, min, max] = [key, min, max].map(|key| {
        let mut first = [0; 8];
        first.iter_mut().zip(key).for_each(|(to, from)| *to = *from);
        u128::from(u64::from_be_bytes(first))
    });
    (u128::from(bytes) * (key - min) / (max - min).max(1)) as u64
}
