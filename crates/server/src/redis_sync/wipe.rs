//! Deletes the copies of data that a node has made beside its journal and tables.

use super::save::SCRATCH_NAME;
use crate::damage;
use crate::rdb_file::{self, DUMP_NAME};
use quorate_storage::durable::sync_dir;
use std::path::Path;
use std::{fs, io};

/// Durably deletes the node's RDB files, finished or not, and the files that it set aside.
pub(super) fn remove_copies(dir: &Path) -> Result<(), String> {
    let failed = |path: &Path, error| format!("cannot wipe {}: {error}", path.display());
    let dump = dir.join(DUMP_NAME);
    let mut paths = damage::list_set_aside(dir).map_err(|error| failed(dir, error))?;
    paths.extend([
        rdb_file::unfinished(&dump),
        dir.join(SCRATCH_NAME),
        dir.join(crate::datadir::PREVIOUS),
    ]);
    if dump.is_file() {
        if rdb_file::has_our_header(&dump).map_err(|error| failed(&dump, error))? {
            paths.push(dump);
        } else {
            tracing::warn!("{} is not wiped, because Quorate did not write it", dump.display());
        }
    }
    paths.iter().try_for_each(|path| remove(path).map_err(|error| failed(path, error)))
}

fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        removed => removed?,
    }
    tracing::info!("deleted {}, which may have held data of a strict space", path.display());
    path.parent().map_or(Ok(()), sync_dir)
}
