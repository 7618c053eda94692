//! Writes the data of a byzantine replica as an RDB file, also from the files of a stopped node.

use super::directory::{JOURNAL, ROOT, STORE};
use super::disk::STORE_OPTIONS;
use crate::rdb_file;
use quorate_base::hex::hex;
use quorate_base::{Index, Millis};
use quorate_byzantine::export::proof::MAGIC;
use quorate_byzantine::{ExportError, ExportedState, Restored};
use quorate_client::output;
use quorate_client::terminal::count;
use quorate_drivers::byzantine::{self, SpaceJournal};
use quorate_storage::journal::FileDisk;
use quorate_storage::store::Store;
use serde_json::json;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory that is deleted on drop.
struct Scratch(PathBuf);

/// Exports space `name` from a data directory, which stays unchanged, and returns a summary. Correct
/// replicas give identical files for the same `block`.
pub fn from_files(
    data: &Path,
    name: &str,
    block: Option<Index>,
    path: &Path,
) -> Result<String, String> {
    let failed = |error: io::Error| format!("cannot write {}: {error}", path.display());
    let directory = data.join(ROOT).join(name);
    if !directory.join(STORE).is_dir() {
        return Err(format!("{} has no table of a byzantine space '{name}'", data.display()));
    }
    check_replaceable(path)?;
    let _lock = lock_shared(data)?;
    // Opening a store changes its files.
    let copy = Scratch::create(path.with_added_extension("quorate-store")).map_err(failed)?;
    copy_tree(&directory.join(STORE), &copy.0).map_err(|error| {
        format!("cannot copy the table in {} to {}: {error}", directory.display(), copy.0.display())
    })?;
    let store = Store::open_intact(&copy.0, STORE_OPTIONS, &|_| true)
        .and_then(|(store, damaged)| damaged.into_values().next().map_or(Ok(store), Err));
    let store = store.map_err(|error| format!("cannot read the replica's table: {error}"))?;
    super::check::check_owner(&directory, &store).map_err(|error| error.to_string())?;
    let restored = read_journal(&directory.join(JOURNAL), Arc::new(store), block)?;
    let state = ExportedState::recover(&restored, block).map_err(explain)?;
    let journal = &mut FileDisk::reading(&directory.join(JOURNAL));
    if block.is_none() && !byzantine::read_journal(journal).is_ok_and(|it| it.damage().is_none()) {
        return Err(format!(
            "the replica's journal is damaged or has lost its root, so it may lack later blocks; use another one. \
             --block {} exports what it has",
            state.index()
        ));
    }

    let (summary, digest) = write(&state, state.time(), path)?;
    output::fields(
        json!({ "block": state.index(), "sha256": digest, "diverged": state.diverged() }),
    );
    let mut lines = vec![format!("{} has {summary}", path.display()), format!("SHA-256 {digest}")];
    if !state.is_decided() {
        lines.push(
            "note: the replica had voted for that block, but not recorded the decision".into(),
        );
    }
    lines.extend(state.diverged().map(|index| {
        format!(
            "warning: the result of block {index} differs from the one that the quorum certified"
        )
    }));
    Ok(lines.join("\n"))
}

/// Returns the file beside an export that holds its proof.
pub fn proof_path(export: &Path) -> PathBuf {
    export.with_added_extension("proof")
}

/// Fails if an export or its proof would replace a file that Quorate did not write.
pub fn check_replaceable(path: &Path) -> Result<(), String> {
    rdb_file::check_replaceable(path)
        .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    let (proof, mut start) = (proof_path(path), [0; MAGIC.len()]);
    let mut is_proof = || {
        File::open(&proof).and_then(|mut it| it.read_exact(&mut start)).is_ok() && start == MAGIC
    };
    if proof.exists() && !(proof.is_file() && is_proof()) {
        return Err(format!(
            "{} exists, and is not the proof of an export; move it away first",
            proof.display()
        ));
    }
    Ok(())
}

/// Replaces an export and its proof. The old files stay until both new ones are complete.
pub fn publish<T>(
    path: &Path,
    proof: Option<&[u8]>,
    fill: impl FnOnce(&File) -> io::Result<T>,
) -> Result<T, String> {
    let unfinished = [path, &proof_path(path)].map(rdb_file::unfinished);
    let result = rdb_file::create(&unfinished[0]).and_then(|file| {
        let filled = fill(&file)?;
        if let Some(proof) = proof {
            let mut file = rdb_file::create(&unfinished[1])?;
            file.write_all(proof).and_then(|()| file.sync_all())?;
            fs::rename(&unfinished[1], proof_path(path))?;
        } else if proof_path(path).exists() {
            fs::remove_file(proof_path(path))?;
        }
        rdb_file::publish(&file, path).map(|()| filled)
    });
    // They remain only after a failure.
    let _ = unfinished.map(fs::remove_file);
    result.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Writes the keys that are live at `now`. Returns a summary, and the SHA-256 of the file.
pub(super) fn write(
    state: &ExportedState,
    now: Millis,
    path: &Path,
) -> Result<(String, String), String> {
    let proof = state.proof().map_err(explain)?;
    let (keys, digest) = publish(path, proof.as_deref(), |mut file| {
        state.write_rdb(now, |bytes| file.write_all(bytes))
    })?;
    Ok((format!("{} as of block {}", count(keys, "key"), state.index()), hex(&digest)))
}

pub(super) fn explain(error: ExportError) -> String {
    match error {
        ExportError::Table(error) => format!("cannot read the replica's table: {error}"),
        ExportError::NoTable => "the replica has no complete table; use another one".into(),
        ExportError::CorruptVotes => "the replica's votes are corrupt; use another one".into(),
        ExportError::OutOfRange { first, last } => {
            format!("the replica can export only blocks {first} to {last}")
        }
        ExportError::Incomplete { last } => format!(
            "the replica has lost the blocks after {last}. Unless it is fetching them, use another \
             one, or accept the loss with --data and --block {last}"
        ),
        ExportError::Diverged { index, last } => format!(
            "at this replica, the result of block {index} differs from the one that the quorum \
             certified; use another one. With --data, --block {} exports the state before it, and \
             --block {last} the latest",
            index.saturating_sub(1)
        ),
    }
}

/// Keeps a node from starting. A copy of a data directory may lack the lock file.
fn lock_shared(data: &Path) -> Result<Option<File>, String> {
    let failed = |error| format!("cannot lock {}: {error}", data.display());
    let lock = match File::open(data.join("LOCK")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => {
            Err(format!("a running node uses {}; stop it, or omit --data", data.display()))
        }
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// The table's own checkpoint can be exported without a journal.
fn read_journal(path: &Path, store: Arc<Store>, block: Option<Index>) -> Result<Restored, String> {
    let checkpoint = store.table(0).mark().applied;
    let table = move || store.table(0);
    let read = if path.is_dir() {
        SpaceJournal::inspect(FileDisk::reading(path), Box::new(table.clone()))
            .map_err(|error| error.to_string())
    } else {
        Err("it is missing".into())
    };
    // A replica records its votes when it first starts.
    match read.and_then(|it| it.state.is_some().then_some(it).ok_or("it has no votes".into())) {
        Err(_) if block == Some(checkpoint) => {
            let (entries, state, unaudited, macs, redo, origin) = Default::default();
            Ok(Restored { table: Box::new(table), entries, state, unaudited, macs, redo, origin })
        }
        read => read.map_err(|why| {
            format!("cannot use the replica's journal: {why}; --block {checkpoint} exports the table alone")
        }),
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            fs::create_dir(&target)?;
            copy_tree(&entry.path(), &target)?;
        } else {
            io::copy(&mut File::open(entry.path())?, &mut File::create_new(target)?)?;
        }
    }
    Ok(())
}

impl Scratch {
    /// Replaces the remains of an interrupted run.
    fn create(path: PathBuf) -> io::Result<Self> {
        // If this fails, `create` reports the error.
        let _ = fs::remove_dir_all(&path);
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
