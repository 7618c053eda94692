//! Writes a sorted run as new table files.

use super::error::ReadError;
use super::layout::Layout;
use super::runs::{BASE, Part};
use super::sums::Medium;
use super::table_file::{TableFile, TreeDir};
use super::{StoreError, chunks, files};
use lsm_tree::InternalValue;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::BloomConstructionPolicy;
use quorate_data::table::SEPARATED_PREFIXES;
use std::iter::Peekable;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The target size of a table file.
const FILE_BYTES: u64 = 64 << 20;
const BASE_FILE_BYTES: u64 = if cfg!(test) { 4 << 10 } else { FILE_BYTES };
/// About what a file stores for each pair besides its key and value.
const PAIR_OVERHEAD_BYTES: usize = 4;
/// The size of a data block or an index partition.
const BLOCK_BYTES: usize = 4 << 10;
/// Blocks grow to this many times their last key. An index has that key, and part of it stays in memory.
const KEYS_PER_BLOCK: usize = 16;
/// Bloom filter bits per key. The false positives of all runs add up, and the base has the most
/// keys.
const FILTER_BITS: f32 = 14.0;
const BASE_FILTER_BITS: f32 = 10.0;

/// Writes `pairs` durably for a run in `level`. The files are obsolete until a manifest names them,
/// so after an error, here or later, none is left.
pub(super) fn write(
    dir: &Arc<TreeDir>,
    next_id: &AtomicU64,
    level: usize,
    pairs: impl Iterator<Item = Result<InternalValue, ReadError>>,
) -> Result<Vec<Part>, StoreError> {
    let (mut pairs, mut parts) = (pairs.peekable(), Vec::new());
    while pairs.peek().is_some() {
        let id = next_id.fetch_add(1, Ordering::Relaxed);
        let file = write_file(dir, id, level, &mut pairs)
            .and_then(|checksum| Ok(read_back(dir, id, checksum)?))
            .inspect_err(|_| files::discard_table(&dir.path, id))?;
        file.set_obsolete(true);
        parts.push(Part::new(file));
    }
    Ok(parts)
}

/// Writes at least one pair, and returns the file's checksum.
fn write_file(
    dir: &TreeDir,
    id: u64,
    level: usize,
    pairs: &mut Peekable<impl Iterator<Item = Result<InternalValue, ReadError>>>,
) -> Result<u128, StoreError> {
    let path = files::table_path(&dir.path, id);
    let fail = |error| match error {
        lsm_tree::Error::Io(error) => StoreError::io("write", &path, error),
        other => StoreError::fatal("write", &path, std::io::Error::other(other)),
    };
    let (bytes_max, filter_bits) =
        if level == BASE { (BASE_FILE_BYTES, BASE_FILTER_BITS) } else { (FILE_BYTES, FILTER_BITS) };
    let mut writer = Writer::new(path.clone(), id, level as u8)
        .map_err(fail)?
        .use_bloom_policy(BloomConstructionPolicy::BitsPerKey(filter_bits));
    // Only the top of a partitioned index stays in memory.
    if level > 0 {
        writer = writer.use_partitioned_index();
    }
    let (mut bytes, mut prefix, mut block_bytes) = (0, None, BLOCK_BYTES);
    let mut fits = |pair: &InternalValue| {
        separated_prefix(pair).is_none_or(|own| *prefix.get_or_insert(own) == own)
    };
    while bytes < bytes_max
        && let Some(pair) = pairs.next_if(|it| it.as_ref().map_or(true, &mut fits)).transpose()?
    {
        bytes += (pair.key.user_key.len() + pair.value.len() + PAIR_OVERHEAD_BYTES) as u64;
        let wanted = BLOCK_BYTES.max(KEYS_PER_BLOCK * pair.key.user_key.len());
        if std::mem::replace(&mut block_bytes, wanted) != wanted {
            writer =
                writer.use_data_block_size(wanted as u32).use_meta_partition_size(wanted as u32);
        }
        writer.write(pair).map_err(fail)?;
    }
    let (_, checksum) = writer.finish().map_err(fail)?.expect("the file has a pair");
    Ok(checksum.into_u128())
}

/// Returns the one of [`SEPARATED_PREFIXES`] under which a value or its chunk is stored.
fn separated_prefix(pair: &InternalValue) -> Option<&'static [u8]> {
    let key = chunks::place(&pair.key.user_key).unwrap_or(&pair.key.user_key);
    SEPARATED_PREFIXES.into_iter().find(|prefix| key.starts_with(prefix) && !pair.is_tombstone())
}

/// Opens a new file and derives its sums, normally from the page cache.
fn read_back(dir: &Arc<TreeDir>, id: u64, checksum: u128) -> Result<TableFile, ReadError> {
    let path = files::table_path(&dir.path, id);
    let fail = |cause| ReadError::without_keys(path.clone(), cause);
    let layout = Layout::read(&path, id, &dir.shared).map_err(|error| fail(error.into()))?;
    let file = TableFile::open(dir, id, checksum, layout);
    file.verify(Medium::PageCache, &mut |_| true).map_err(fail)?;
    Ok(file)
}
