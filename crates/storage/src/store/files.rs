//! A shard's pointer file and directories.

use super::StoreError;
use crate::descriptors;
use crate::durable;
use crate::journal::is_device_error;
use quorate_base::hash::checksum;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

const POINTER: &str = "pointer";
const POINTER_NEW: &str = "pointer.new";
const TABLES: &str = "tables";
const SUMS: &str = "sums";
const MAGIC: u64 = u64::from_le_bytes(*b"QRpoint1");

/// Lists the entries of `dir` with their names, skipping names that are not UTF-8.
pub(super) fn list(dir: &Path) -> Result<Vec<(PathBuf, String)>, StoreError> {
    let fail = |e| StoreError::io("list", dir, e);
    let mut entries = Vec::new();
    for entry in descriptors::retry(|| fs::read_dir(dir)).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        if let Ok(name) = entry.file_name().into_string() {
            entries.push((entry.path(), name));
        }
    }
    Ok(entries)
}

/// Creates `dir` and its parents durably. An existing directory is synced too, since it may have
/// been created just before a crash.
pub(super) fn create_dir(dir: &Path) -> Result<(), StoreError> {
    durable::create_dir_all(dir).map_err(|e| StoreError::io("create", dir, e))
}

/// Returns the free bytes available to this process on the file system of `dir`.
pub(super) fn free_bytes(dir: &Path) -> Result<u64, StoreError> {
    let stat = rustix::fs::statvfs(dir.ancestors().find(|it| it.exists()).unwrap_or(dir))
        .map_err(|e| StoreError::io("check the free space of", dir, e.into()))?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    durable::sync_dir(dir).map_err(|e| StoreError::fatal("sync", dir, e))
}

/// Removes a directory that may be gone already.
pub(super) fn remove_dir(dir: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(dir) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(StoreError::io("remove", dir, e)),
        _ => Ok(()),
    }
}

/// Returns the generation that `shard_dir` points to; `None` if it was never persisted.
pub(super) fn read_pointer(shard_dir: &Path) -> Result<Option<u64>, StoreError> {
    let path = shard_dir.join(POINTER);
    let bytes = match descriptors::retry(|| fs::read(&path)) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(StoreError::io("read", &path, e)),
    };
    let word = |i: usize| {
        let bytes: [u8; 8] = bytes[i * 8..][..8].try_into().expect("eight bytes were taken");
        u64::from_le_bytes(bytes)
    };
    if bytes.len() != 24 || word(0) != MAGIC || word(2) != checksum(&bytes[..16]) {
        return Err(StoreError::damaged(shard_dir, "its pointer file fails its checksum"));
    }
    Ok(Some(word(1)))
}

/// Makes `generation` current, atomically and durably.
pub(super) fn write_pointer(shard_dir: &Path, generation: u64) -> Result<(), StoreError> {
    let mut bytes = [MAGIC.to_le_bytes(), generation.to_le_bytes()].concat();
    bytes.extend(checksum(&bytes).to_le_bytes());
    let (new, path) = (shard_dir.join(POINTER_NEW), shard_dir.join(POINTER));
    // The generation's directory entry must be durable before the pointer to it.
    sync_dir(shard_dir)?;
    write_synced(&new, &bytes)?;
    fs::rename(&new, &path).map_err(|e| StoreError::io("replace", &path, e))?;
    sync_dir(shard_dir)
}

/// Durably removes the pointer, which makes all of `shard_dir` a leftover.
pub(super) fn remove_pointer(shard_dir: &Path) -> Result<(), StoreError> {
    let path = shard_dir.join(POINTER);
    match fs::remove_file(&path) {
        Ok(()) => sync_dir(shard_dir),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        Err(e) => Err(StoreError::io("remove", &path, e)),
    }
}

/// Writes a file and syncs its contents.
pub(super) fn write_synced(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    descriptors::retry(|| File::create(path))
        .and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()))
        .map_err(|e| StoreError::io("write", path, e))
}

/// Creates a tree's directories. Its first manifest makes their entries durable.
pub(super) fn create_tree(dir: &Path) -> Result<(), StoreError> {
    [TABLES, SUMS].map(|name| dir.join(name)).iter().try_for_each(|path| {
        fs::create_dir_all(path).map_err(|e| StoreError::io("create", path, e))
    })
}

/// Creates the directories of a tree again if they were deleted. Returns whether its tables were.
pub(super) fn restore_tree(dir: &Path) -> Result<bool, StoreError> {
    let paths = [TABLES, SUMS].map(|name| dir.join(name));
    let has_tables = paths[0].exists();
    paths.iter().filter(|path| !path.exists()).try_for_each(|path| create_dir(path))?;
    Ok(!has_tables)
}

pub(super) fn table_path(dir: &Path, table: u64) -> PathBuf {
    dir.join(TABLES).join(table.to_string())
}

/// Returns where the store's other trees would have a table with this number.
pub(super) fn namesakes(tree: &Path, table: u64) -> Vec<PathBuf> {
    let entries = |dir: &Path| list(dir).unwrap_or_default().into_iter().map(|(path, _)| path);
    let shards = tree.ancestors().nth(2).into_iter().flat_map(entries);
    let others = shards.flat_map(|shard| entries(&shard)).filter(|other| other != tree);
    others.map(|other| table_path(&other, table)).collect()
}

pub(super) fn sums_path(dir: &Path, table: u64) -> PathBuf {
    dir.join(SUMS).join(table.to_string())
}

/// Lists the table files on disk, whether or not a manifest names them.
pub(super) fn table_files(dir: &Path) -> Result<BTreeSet<u64>, StoreError> {
    let names = list(&dir.join(TABLES))?.into_iter();
    Ok(names.filter_map(|(_, name)| name.parse().ok()).collect())
}

/// Removes a table that no manifest names. After a failure it is a leftover for the next start.
pub(super) fn discard_table(dir: &Path, table: u64) {
    let _ = fs::remove_file(table_path(dir, table));
    let _ = fs::remove_file(sums_path(dir, table));
}

/// Removes the manifests other than `manifest`, and the tables other than `tables`.
pub(super) fn remove_leftovers(
    dir: &Path,
    manifest: &str,
    tables: &BTreeSet<u64>,
) -> Result<(), StoreError> {
    match create_tree(dir) {
        // Without their directory, sums stay in memory.
        Err(StoreError::Full { .. }) => {}
        done => done?,
    }
    let mut leftovers = list(dir)?;
    leftovers.retain(|(_, name)| name.starts_with('v') && name != manifest);
    for path in [TABLES, SUMS].map(|name| dir.join(name)).iter().filter(|path| path.exists()) {
        let is_unnamed = |name: &str| name.parse().is_ok_and(|table| !tables.contains(&table));
        leftovers.extend(list(path)?.into_iter().filter(|(_, name)| is_unnamed(name)));
    }
    leftovers.iter().try_for_each(|(path, _)| {
        remove_obsolete(path).map_err(|e| StoreError::io("remove", path, e))
    })
}

/// Removes a file that nothing names. One whose inode is damaged cannot be removed, and does no harm.
pub(super) fn remove_obsolete(path: &Path) -> std::io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == ErrorKind::NotFound || is_device_error(&e) => Ok(()),
        removed => removed,
    }
}
