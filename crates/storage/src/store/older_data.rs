//! Opens a tree of a release before 0.3, whose manifest has no `quorate` section. The first compaction
//! writes a current manifest.
//!
//! Such a manifest has only the checksum of each whole file, which a bad block and a foreign file fail
//! alike. A bad block must cost only its keys, while a foreign file would hide those of the real one. So
//! the file counts only if what is readable of it agrees with everything else that is known.
//!
//! Those releases keep a tree's state in records:
//!
//! ```text
//! 0xff "mark"       → applied │ term │ keys, u64 LE
//! 0xff "p" │ prefix → the range tombstone's sequence number, u64 LE
//! ```
//!
//! The records are kept up to date, because an upgrade can be undone after a tree was written.

use super::cursor::{Cursor, Order, Query};
use super::duplicates::Duplicates;
use super::error::Cause;
use super::generation::Generation;
use super::gone::RangeTombstones;
use super::holes::Holes;
use super::layout::{self, Layout};
use super::manifest::State;
use super::recent::{Batch, Recent};
use super::runs::{Part, Runs};
use super::snapshot::{Snapshot, View, is_live};
use super::sums::Medium;
use super::table_file::{Caching, TableFile, TreeDir};
use super::{ReadError, Shared, StoreError, files, keys};
use lsm_tree::{SeqNo, Slice};
use quorate_data::place::place_hash;
use quorate_data::table::{Checkpoint, KeyRange, record_of};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) const CHECKPOINT: &[u8] = b"\xffmark";
const RANGE_TOMBSTONES_FROM: &[u8] = b"\xffp";
const RANGE_TOMBSTONES_TO: &[u8] = b"\xffq";

/// Opens a file whose layout the manifest lacks, and reads all of it. Also returns whether it is
/// damaged; the tree then needs [`verify_key_count`].
pub(super) fn open_part(
    dir: &Arc<TreeDir>,
    id: u64,
    checksum: u128,
) -> Result<(Part, bool), StoreError> {
    let path = files::table_path(&dir.path, id);
    let fail = |cause| StoreError::at_open(&dir.path, &path, cause);
    let layout = Layout::read(&path, id, &dir.shared).map_err(|it| fail(it.into()))?;
    let file = TableFile::open(dir, id, checksum, layout);
    let verified = file.verify(Medium::PageCache, &mut |_| true);
    let part = Part { file: Arc::new(file), holes: Holes::default() };
    if matches!(verified, Err(Cause::Checksum)) && has_foreign_layout(dir, &part.file)
        || verified.is_err() && dir.shared.seed.is_some_and(|it| has_foreign_key(&part, it))
    {
        return Err(fail(Cause::Checksum));
    }
    Ok((part, verified.is_err()))
}

/// Reads a tree's state from its records.
pub(super) fn read_state(tree: &Arc<Generation>, shared: &Shared) -> Result<State, StoreError> {
    if shared.skips_lost_files {
        return Ok(State::default());
    }
    let view = View::capture(tree, Recent::default(), RangeTombstones::default());
    let state = state_of(&view).map_err(|error| error.at_open(tree.path()))?;
    state.ok_or_else(|| StoreError::damaged(tree.path(), "it has no checkpoint"))
}

/// Fails if the tree with the damaged `file` does not have the `count` keys of its checkpoint.
pub(super) fn verify_key_count(
    table: &Snapshot,
    count: u64,
    (tree, file): (&Path, u64),
    shared: &Shared,
) -> Result<(), StoreError> {
    if shared.seed.is_none() || shared.skips_lost_files || has_key_count(table, count) {
        return Ok(());
    }
    let what = format!("its file {file} is damaged, and belongs to another table");
    Err(StoreError::damaged(tree, what))
}

pub(super) fn put_checkpoint(batch: &mut Batch, checkpoint: Checkpoint) {
    batch.put(CHECKPOINT, &keys::encode_checkpoint(checkpoint));
}

pub(super) fn put_range_tombstone(batch: &mut Batch, prefix: &[u8], seqno: SeqNo) {
    batch.put(&[RANGE_TOMBSTONES_FROM, prefix].concat(), &seqno.to_le_bytes());
}

pub(super) fn delete_range_tombstone(batch: &mut Batch, prefix: &[u8]) {
    batch.delete(&[RANGE_TOMBSTONES_FROM, prefix].concat());
}

/// Returns `None` if the tree has no checkpoint.
fn state_of(view: &View) -> Result<Option<State>, ReadError> {
    let Some(pair) = view.pair(CHECKPOINT)? else { return Ok(None) };
    let checkpoint =
        keys::decode_checkpoint(&pair.value).ok_or_else(|| view.malformed(CHECKPOINT))?;
    let mut records = Vec::new();
    // A lost range tombstone costs only disk space: its pairs have a generation that nothing refers to.
    let query =
        Query::new(RANGE_TOMBSTONES_FROM, RANGE_TOMBSTONES_TO, Order::Ascending, Caching::On)
            .skipping_damage();
    for pair in view.pairs(&query) {
        let pair = pair?;
        if is_live(&pair) {
            let record = decode_range_tombstone(&pair.key.user_key, &pair.value);
            records.push(record.ok_or_else(|| view.malformed(&pair.key.user_key))?);
        }
    }
    records.sort_unstable_by_key(|(_, seqno)| *seqno);
    let mut gone = RangeTombstones::default();
    records.into_iter().for_each(|(prefix, seqno)| gone.add(prefix, seqno));
    let mut duplicates = Duplicates::default();
    duplicates.update(view, |_| true);
    Ok(Some(State { checkpoint, gone, duplicates }))
}

fn decode_range_tombstone(key: &[u8], value: &[u8]) -> Option<(Vec<u8>, SeqNo)> {
    let prefix = key.strip_prefix(RANGE_TOMBSTONES_FROM)?;
    Some((prefix.to_vec(), SeqNo::from_le_bytes(value.try_into().ok()?)))
}

/// Whether the layout of a file that fails its checksum may be another file's.
fn has_foreign_layout(dir: &TreeDir, file: &TableFile) -> bool {
    let created_at = layout::created_at(&file.path(), &dir.shared);
    let is_copy_of = |other: PathBuf| {
        created_at.is_some() && layout::created_at(&other, &dir.shared) == created_at
    };
    layout::is_well_formed(&file.path(), &dir.shared)
        || layout::first_key(&file.path()).is_some_and(|key| *key != *file.layout.min)
        || files::namesakes(&dir.path, file.id).into_iter().any(is_copy_of)
}

/// Whether a key of the file was hashed with another seed, and so by another cluster or node.
fn has_foreign_key(part: &Part, seed: u64) -> bool {
    let query = readable_pairs();
    // The layout has two keys even if no block is readable.
    let ends = [&part.file.layout.min, &part.file.layout.max].map(|key| Slice::new(key));
    let stored = Cursor::new(part, &query).flatten().map(|pair| pair.key.user_key).chain(ends);
    // The tree has only the start of a very long key.
    stored
        .filter(|key| keys::group(key).is_none())
        .any(|key| record_of(&key).is_some_and(|(place, name)| place != place_hash(seed, name)))
}

/// Whether `table` has `count` keys, give or take its unreadable pairs. This reads the whole table.
fn has_key_count(table: &Snapshot, count: u64) -> bool {
    let (mut found, query) = (0_u64, readable_pairs());
    table.known_keys(&KeyRange::all(), &mut |key| found += u64::from(record_of(key).is_some()));
    let unreadable = table.files().into_iter().flat_map(Runs::parts).map(|part| {
        part.file.layout.pairs.saturating_sub(Cursor::new(part, &query).flatten().count() as u64)
    });
    found.abs_diff(count) <= unreadable.sum()
}

fn readable_pairs() -> Query {
    Query::new(b"", keys::OWN_END, Order::Ascending, Caching::Off).skipping_damage()
}
