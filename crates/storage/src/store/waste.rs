//! Estimates how many bytes of a tree's files a full compaction would drop.
//!
//! Keys are sampled from the tables' indexes at evenly spread file offsets, so each stands for a
//! number of bytes. A sample is waste if the filter of a newer run has its key, as a value or as a
//! tombstone. This reads no data block, costs writes nothing, and needs no stored counters.

use super::runs::{BASE, Runs};
use lsm_tree::Table;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::table::{Block, BlockHandle, IndexBlock};
use quorate_base::Prng;
use std::collections::BTreeMap;
use std::fs::File;

/// Samples per tree, for a standard error of about 3% of its size. Each table has at least one.
const SAMPLES: u64 = 256;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Waste {
    /// The bytes of overwritten and deleted pairs.
    pub(super) bytes: u64,
    /// The tombstones above the base.
    pub(super) tombstones: u64,
}

#[derive(Default)]
pub(super) struct Estimator {
    /// Sampled keys by table id.
    samples: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The last result, and the manifest that it is for.
    last: Option<(u64, Waste)>,
}

impl Estimator {
    pub(super) fn estimate(&mut self, files: &Runs) -> Waste {
        if let Some((_, waste)) = self.last.filter(|(version, _)| *version == files.version) {
            return waste;
        }
        let mut known = std::mem::take(&mut self.samples);
        let mut waste = Waste::default();
        for (at, run) in files.runs.iter().enumerate() {
            if run.level < BASE {
                waste.tombstones += run.tables.iter().map(Table::tombstone_count).sum::<u64>();
            }
            let newer = &files.runs[..at];
            if newer.is_empty() {
                continue;
            }
            let is_shadowed = |key: &&Vec<u8>| {
                let hash = Builder::get_hash(key);
                newer.iter().any(|run| run.filter(key, hash) == Some(true))
            };
            for table in &run.tables {
                let bytes = table.metadata.file_size;
                let count = (SAMPLES * bytes).div_ceil(files.bytes);
                // An unreadable table counts as live. Reads and compactions report it.
                let keys = known.remove(&table.id()).or_else(|| sample(table, count).ok());
                let Some(keys) = keys.filter(|keys| !keys.is_empty()) else { continue };
                waste.bytes +=
                    bytes * keys.iter().filter(is_shadowed).count() as u64 / keys.len() as u64;
                self.samples.insert(table.id(), keys);
            }
        }
        self.last = Some((files.version, waste));
        waste
    }
}

/// Returns the last keys of about `count` blocks. A pair ends a block when it fills it, so its
/// chance to be sampled grows with its size.
fn sample(table: &Table, count: u64) -> lsm_tree::Result<Vec<Vec<u8>>> {
    let file = File::open(&*table.path)?;
    let read = |handle| {
        Block::from_file(&file, handle, table.metadata.index_block_compression).map(IndexBlock::new)
    };
    let (stride, mut prng) = ((table.metadata.file_size / count).max(1), Prng::new(table.id()));
    let mut offsets = (0..count).map(|n| n * stride + prng.below(stride)).peekable();
    let mut parts = vec![table.regions.tli];
    if table.regions.index.is_some() {
        parts = read(parts[0])?.iter().map(|it| BlockHandle::new(it.offset, it.size)).collect();
    }
    let (mut keys, mut parts) = (Vec::new(), &parts[..]);
    while let Some(&offset) = offsets.peek()
        && let Some((_, later)) = parts.split_first()
    {
        let at = later.partition_point(|part| {
            read(*part).is_ok_and(|part| part.iter().next().is_some_and(|it| *it.offset <= offset))
        });
        let part = read(parts[at])?;
        for block in part.iter() {
            while offsets.next_if(|at| *at < *block.offset + u64::from(block.size)).is_some() {
                // Index keys are not prefix-compressed.
                keys.push(part.as_slice()[block.end_key.0..block.end_key.1].to_vec());
            }
        }
        parts = &parts[at + 1..];
    }
    Ok(keys)
}
