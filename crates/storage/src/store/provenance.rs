//! Decides whether a damaged file belongs to an older release's tree.
//!
//! That manifest has only the checksum of the whole file, which a bad block and a foreign file fail
//! alike. A bad block must cost only its keys, while a foreign file would hide those of the real one. So
//! the file counts only if what is readable of it agrees with everything else that is known.

use super::cursor::{Cursor, Order, Query};
use super::layout;
use super::runs::{Part, Runs};
use super::snapshot::Snapshot;
use super::table_file::{Caching, TableFile, TreeDir};
use super::{files, keys};
use lsm_tree::Slice;
use quorate_data::place::place_hash;
use quorate_data::table::{KeyRange, record_of};
use std::path::PathBuf;

/// Whether the layout of a file that fails its checksum may be another file's.
pub(super) fn has_foreign_layout(dir: &TreeDir, file: &TableFile) -> bool {
    let created_at = layout::created_at(&file.path(), &dir.shared);
    let is_copy_of = |other: PathBuf| {
        created_at.is_some() && layout::created_at(&other, &dir.shared) == created_at
    };
    layout::is_well_formed(&file.path(), &dir.shared)
        || layout::first_key(&file.path()).is_some_and(|key| *key != *file.layout.min)
        || files::namesakes(&dir.path, file.id).into_iter().any(is_copy_of)
}

/// Whether a key of the file was hashed with another seed, and so by another cluster or node.
pub(super) fn has_foreign_key(part: &Part, seed: u64) -> bool {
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
pub(super) fn has_key_count(table: &Snapshot, count: u64) -> bool {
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
