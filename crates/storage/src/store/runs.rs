//! A tree's table files at one moment, as sorted runs.
//!
//! `lsm-tree` deletes a file only when nothing holds it, so a compaction cannot affect these reads.

use super::chunks;
use lsm_tree::merge::BoxedIterator;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, Slice, Table, Tree};
use std::ops::Bound;

/// Tables with disjoint key ranges, in key order.
pub(super) struct Run {
    pub(super) level: usize,
    pub(super) tables: Vec<Table>,
}

pub(super) struct Runs {
    /// The number of the manifest that lists them.
    pub(super) version: u64,
    /// Newest first.
    pub(super) runs: Vec<Run>,
    pub(super) bytes: u64,
}

/// The last level of every tree.
pub(super) const BASE: usize = 6;

impl Runs {
    pub(super) fn of(tree: &Tree) -> Self {
        let version = tree.current_version();
        let mut runs = Vec::new();
        for (level, held) in version.iter_levels().enumerate() {
            runs.extend(held.iter().map(|run| Run { level, tables: run.to_vec() }));
        }
        Self { version: version.id(), bytes: runs.iter().map(Run::bytes).sum(), runs }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flat_map(|run| &run.tables)
    }

    /// Returns the newest pair or tombstone for a tree key.
    pub(super) fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
        let hash = Builder::get_hash(key);
        let mut tables = self.runs.iter().filter_map(|run| run.table_for(key));
        tables.find_map(|table| table.get(key, SeqNo::MAX, hash).transpose()).transpose()
    }

    /// Returns false only if no file has a pair or tombstone for `key`. Does no I/O.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let hash = Builder::get_hash(key);
        // Most keys are in the oldest runs.
        self.runs.iter().rev().any(|run| run.filter(key, hash).unwrap_or(true))
    }

    /// Returns each run's pairs and tombstones in a key range.
    pub(super) fn ranges(&self, from: &[u8], to: Bound<&[u8]>) -> Vec<BoxedIterator<'_>> {
        let bounds = (Bound::Included(Slice::from(from)), to.map(Slice::from));
        let mut ranges: Vec<BoxedIterator<'_>> = Vec::new();
        for run in &self.runs {
            let tables = run.tables_from(from);
            let count = tables.partition_point(|it| is_before(it.metadata.key_range.min(), to));
            let bounds = bounds.clone();
            ranges.push(Box::new(
                tables[..count].iter().flat_map(move |it| it.range(bounds.clone())),
            ));
        }
        ranges
    }

    /// See [`quorate_data::table::Table::bytes_below`].
    pub(super) fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        let part = |table: &Table| {
            let (min, max) = (table.metadata.key_range.min(), table.metadata.key_range.max());
            let (min, max) = chunks::place(min).zip(chunks::place(max)).unwrap_or((min, max));
            // Exclude the store's own records, which sort last.
            part_below(key, min, max.min(end), table.metadata.file_size)
        };
        // Use only the last level. It has at least half the data, in files of few slots each.
        // Newer files span all slots and would suggest a uniform distribution.
        self.runs.iter().filter(|run| run.level == BASE).flat_map(|run| &run.tables).map(part).sum()
    }
}

impl Run {
    pub(super) fn bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.metadata.file_size).sum()
    }

    /// Whether the run's Bloom filter has `key`; `None` if the filter is not in memory.
    pub(super) fn filter(&self, key: &[u8], hash: u64) -> Option<bool> {
        let Some(table) = self.table_for(key) else { return Some(false) };
        table.pinned_filter_block.as_ref()?.maybe_contains_hash(hash).ok()
    }

    fn table_for(&self, key: &[u8]) -> Option<&Table> {
        self.tables_from(key).first().filter(|table| **table.metadata.key_range.min() <= *key)
    }

    fn tables_from(&self, key: &[u8]) -> &[Table] {
        &self.tables[self.tables.partition_point(|it| **it.metadata.key_range.max() < *key)..]
    }
}

/// Whether `key` is within the upper bound `to`.
pub(super) fn is_before(key: &[u8], to: Bound<&[u8]>) -> bool {
    match to {
        Bound::Included(to) => key <= to,
        Bound::Excluded(to) => key < to,
        Bound::Unbounded => true,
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
