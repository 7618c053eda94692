//! Estimates how many bytes of a tree's files a full compaction would drop.
//!
//! Keys are sampled from the tables' indexes at evenly spread file offsets, so each stands for a
//! number of bytes. A sample is waste if the filter of a newer run has its key, as a value or as a
//! tombstone. This reads no data block, costs writes nothing, and needs no stored counters.

use super::runs::{BASE, Runs};
use super::table_file::TableFile;
use lsm_tree::Slice;
use lsm_tree::table::filter::standard_bloom::Builder;
use quorate_base::Prng;
use std::collections::BTreeMap;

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
    samples: BTreeMap<u64, Vec<Slice>>,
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
                waste.tombstones +=
                    run.parts.iter().map(|it| it.file.layout.tombstones).sum::<u64>();
            }
            let newer = &files.runs[..at];
            if newer.is_empty() {
                continue;
            }
            let is_shadowed = |key: &&Slice| {
                let hash = Builder::get_hash(key);
                newer.iter().any(|run| run.filter(key, hash) == Some(true))
            };
            for file in run.parts.iter().map(|part| &part.file) {
                let bytes = file.layout.bytes;
                let count = (SAMPLES * bytes).div_ceil(files.bytes);
                // An unreadable table counts as live. Reads and compactions report it.
                let keys = known.remove(&file.id).or_else(|| sample(file, count));
                let Some(keys) = keys.filter(|keys| !keys.is_empty()) else { continue };
                waste.bytes +=
                    bytes * keys.iter().filter(is_shadowed).count() as u64 / keys.len() as u64;
                self.samples.insert(file.id, keys);
            }
        }
        self.last = Some((files.version, waste));
        waste
    }
}

/// Returns the last keys of about `count` blocks. A pair ends a block when it fills it, so its
/// chance to be sampled grows with its size.
fn sample(file: &TableFile, count: u64) -> Option<Vec<Slice>> {
    let (stride, mut prng) = ((file.layout.bytes / count).max(1), Prng::new(file.id));
    let offsets: Vec<u64> = (0..count).map(|n| n * stride + prng.below(stride)).collect();
    file.keys_at(&offsets).ok()
}
