//! Keeps the small files that say who a node is, each with two checksummed copies in `root/`.
//!
//! ```text
//! root/NAME.1, root/NAME.2   checksum u64 of the name and the rest │ counter u64 │ the file
//! ```
//!
//! The content is that of a valid copy which the plain file confirms, so one misplaced copy is outvoted.
//! Otherwise the higher counter decides. The plain file counts alone only if no copy is valid, and is
//! written last. Copies are kept once `node.json` has one; see `datadir/older_data.rs`.

use crate::datadir::write_file;
use crate::error::ServeError;
use crate::read_errors;
use quorate_base::codec::Reader;
use quorate_base::hash::hash64;
use quorate_storage::descriptors;
use quorate_storage::durable;
use quorate_storage::journal::{ROOT_COPIES, ROOT_DIRECTORY, is_device_error};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

pub(crate) const NODE: &str = "node.json";
pub(crate) const CLUSTER_MAP: &str = "cluster.map";
pub(crate) const PEERS: &str = "peers.json";
pub(crate) const STARTS: &str = "starts.json";
pub(crate) const LEDGER_KEY: &str = "ledger.key";

/// `node.json` comes first, so that no other file has copies that are not updated.
pub(crate) const ALL: [&str; 5] = [NODE, CLUSTER_MAP, PEERS, STARTS, LEDGER_KEY];

/// Each file has one writing thread, except that [`repair`] may write all of them.
static REPAIRING: RwLock<()> = RwLock::new(());

/// Returns a file's content; `None` if it was never written.
pub(crate) fn read(dir: &Path, name: &str) -> Result<Option<Vec<u8>>, ServeError> {
    read_errors::retry(is_device_error, || read_newest(dir, name))
        .map_err(|source| ServeError::DataDir { doing: "read", path: dir.join(name), source })
}

/// Replaces a file's content atomically and durably. After an error it may be the old or the new.
pub(crate) fn write(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let _writing = REPAIRING.read().unwrap_or_else(PoisonError::into_inner);
    if copy_paths(dir, NODE).chain(copy_paths(dir, name)).any(|path| path.exists()) {
        write_copies(dir, name, bytes)?;
    }
    write_file(&dir.join(name), bytes)
}

/// Rewrites or creates the files and copies that lack the current content, and returns them.
pub(crate) fn repair(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let _repairing = REPAIRING.write().unwrap_or_else(PoisonError::into_inner);
    let mut repaired = Vec::new();
    for name in ALL {
        let Some(bytes) = read_newest(dir, name)? else { continue };
        let faulty = differing(dir, name, &bytes);
        if !faulty.is_empty() {
            durable::create_dir_all(&dir.join(ROOT_DIRECTORY))?;
            write_copies(dir, name, &bytes)?;
        }
        if faulty.contains(&dir.join(name)) {
            write_file(&dir.join(name), &bytes)?;
        }
        repaired.extend(faulty);
    }
    Ok(repaired)
}

/// Returns what [`repair`] would rewrite.
pub(crate) fn faulty(dir: &Path) -> Result<Vec<PathBuf>, ServeError> {
    let mut faulty = Vec::new();
    for name in ALL {
        faulty.extend(read(dir, name)?.iter().flat_map(|bytes| differing(dir, name, bytes)));
    }
    Ok(faulty)
}

fn read_newest(dir: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    if let Some((_, bytes)) = newest_copy(dir, name)? {
        return Ok(Some(bytes));
    }
    match descriptors::retry(|| std::fs::read(dir.join(name))) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some),
    }
}

/// Returns the file and copies whose content is not `bytes`.
fn differing(dir: &Path, name: &str, bytes: &[u8]) -> Vec<PathBuf> {
    let plain = Some(dir.join(name))
        .filter(|path| !descriptors::retry(|| std::fs::read(path)).is_ok_and(|it| it == bytes));
    let is_faulty =
        |path: &PathBuf| !matches!(read_copy(path, name), Ok(Some((_, it))) if it == bytes);
    plain.into_iter().chain(copy_paths(dir, name).filter(is_faulty)).collect()
}

fn write_copies(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let counter = newest_copy(dir, name)?.map_or(1, |(counter, _)| counter + 1);
    let body = [&counter.to_le_bytes(), bytes].concat();
    let copy = [&checksum(name, &body).to_le_bytes()[..], &body].concat();
    copy_paths(dir, name).try_for_each(|path| write_file(&path, &copy))
}

/// Fails if no copy is valid and one could not be read: that error may pass.
fn newest_copy(dir: &Path, name: &str) -> io::Result<Option<(u64, Vec<u8>)>> {
    let (mut copies, mut failure) = (Vec::new(), None);
    for path in copy_paths(dir, name) {
        match read_copy(&path, name) {
            Ok(copy) => copies.extend(copy),
            Err(error) => failure = Some(error),
        }
    }
    let plain = descriptors::retry(|| std::fs::read(dir.join(name))).ok();
    let newest =
        copies.into_iter().max_by_key(|(counter, bytes)| (Some(bytes) == plain.as_ref(), *counter));
    failure.filter(|_| newest.is_none()).map_or(Ok(newest), Err)
}

/// Returns the counter and content of a copy, if it exists and is valid.
fn read_copy(path: &Path, name: &str) -> io::Result<Option<(u64, Vec<u8>)>> {
    let copy = match descriptors::retry(|| std::fs::read(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        copy => copy?,
    };
    let mut reader = Reader::new(&copy);
    let is_valid = reader.u64() == Some(checksum(name, copy.get(8..).unwrap_or_default()));
    Ok(reader.u64().filter(|_| is_valid).map(|counter| (counter, reader.rest().to_vec())))
}

fn checksum(name: &str, body: &[u8]) -> u64 {
    hash64(hash64(0, name.as_bytes()), body)
}

fn copy_paths(dir: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    (1..=ROOT_COPIES).map(move |copy| dir.join(ROOT_DIRECTORY).join(format!("{name}.{copy}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_file_or_copy_that_is_lost_corrupt_old_or_misplaced_is_rewritten() {
        let temporary = tempfile::TempDir::new().unwrap();
        let dir = temporary.path();
        write(dir, NODE, b"node").unwrap();
        write(dir, PEERS, b"old").unwrap();
        assert!(!dir.join(ROOT_DIRECTORY).exists(), "only a repair begins the copies");
        repair(dir).unwrap();
        let paths: Vec<_> = copy_paths(dir, PEERS).chain([dir.join(PEERS)]).collect();
        let older: Vec<_> = paths.iter().map(|path| fs::read(path).unwrap()).collect();
        write(dir, PEERS, b"new").unwrap();
        let other = fs::read(dir.join("root/node.json.1")).unwrap();
        let body = [&9_u64.to_le_bytes()[..], b"another directory's"].concat();
        let foreign = [&checksum(PEERS, &body).to_le_bytes()[..], &body].concat();
        for (path, older) in paths.iter().zip(older) {
            let mut flipped = fs::read(path).unwrap();
            *flipped.last_mut().unwrap() ^= 1;
            for wrong in
                [None, Some(flipped), Some(older), Some(other.clone()), Some(foreign.clone())]
            {
                wrong.map_or_else(|| fs::remove_file(path), |it| fs::write(path, it)).unwrap();
                assert_eq!(read(dir, PEERS).unwrap().unwrap(), b"new");
                assert_eq!(repair(dir).unwrap(), std::slice::from_ref(path));
                assert_eq!(faulty(dir).unwrap(), [] as [PathBuf; 0]);
            }
        }
    }
}
