//! Replaces corrupt files in a data directory.
//!
//! `quorate_drivers::start` decides which replicas are lost. Corrupt files are then set aside for
//! inspection:
//!
//! - **The journal** is replaced by a new one with the usable records and the losses. This also
//!   applies to a missing journal and to a replacement directory (`known.rs`).
//! - **A table** is set aside once the journal records its replica as lost.

pub(crate) mod rescue;

use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::startup::{journal_disk, journal_options, open_journal};
use quorate_base::ShardId;
use quorate_drivers::start::Plan;
use quorate_storage::durable;
use quorate_storage::journal::{Contents, RootDetail, Rot};
use quorate_storage::store::StoreError;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The temporary name of a new journal.
pub(crate) const UNFINISHED: &str = "journal.new";

/// Returns the path at which a start will find `journal`'s segments.
pub(crate) fn find(journal: PathBuf) -> PathBuf {
    // A crash while the journal was being replaced may have left only the new one.
    let unfinished = journal.with_file_name(UNFINISHED);
    if !journal.exists() && unfinished.exists() { unfinished } else { journal }
}

/// Rolls back or completes an interrupted replacement of a journal.
pub(crate) fn finish(journal: &Path) -> Result<(), ServeError> {
    let unfinished = journal.with_file_name(UNFINISHED);
    if !unfinished.exists() {
        return Ok(());
    }
    if journal.exists() {
        return std::fs::remove_dir_all(&unfinished).map_err(|e| failed("remove", &unfinished, e));
    }
    // The new journal was complete before the corrupt one was set aside.
    rename(&unfinished, journal)
}

/// Creates an empty journal, with its root, for [`finish`] to install. Otherwise an interrupted first
/// start could leave an identity without a journal, which counts as data loss.
pub(crate) fn prepare_journal(dir: &Path, id: u64) -> Result<(), ServeError> {
    let unfinished = dir.join(UNFINISHED);
    if unfinished.exists() {
        std::fs::remove_dir_all(&unfinished).map_err(|e| failed("remove", &unfinished, e))?;
    }
    let (mut journal, _) = open_journal(&unfinished, id)?;
    journal.prepare()?;
    if !journal.keep_root(RootDetail::Summary)? {
        return Err(failed("write to", dir, ErrorKind::StorageFull.into()));
    }
    Ok(())
}

/// Replaces the journal, which has this damage, with one that holds what `plan` keeps.
pub(crate) fn replace_journal(
    dir: &DataDir,
    contents: &Contents,
    rot: &Rot,
    plan: &Plan,
) -> Result<(), ServeError> {
    let (journal, unfinished) = (dir.journal(), dir.path.join(UNFINISHED));
    let is_missing = is_empty(&journal)?;
    // While this directory exists, `finish` discards a new journal left by a crash.
    durable::create_dir_all(&journal).map_err(|e| failed("create", &journal, e))?;
    let options = journal_options(dir.identity.journal);
    plan.write(&mut contents.successor(journal_disk(&unfinished)?, options)?)?;
    let aside = if is_missing { None } else { Some(set_aside(&journal)?) };
    rename(&unfinished, &journal)?;
    let cost = match plan.lost.len() {
        0 if plan.has_unknown_losses => "Replicas that had no table yet are lost with it; \
             `quorate status` shows whether other nodes have them"
            .to_owned(),
        0 => "Nothing was lost: the tables contain what it lacks".to_owned(),
        count => format!(
            "This node will rebuild {count} of its replicas from the other nodes, and they do not \
             vote until then"
        ),
    };
    match aside {
        Some(aside) => tracing::error!(
            "the journal is corrupt: {} at byte {}: {}. It was moved to {}, which you can delete. \
             {cost}. Check the disk",
            rot.path.display(),
            rot.offset,
            rot.what,
            aside.display()
        ),
        None if dir.is_new => tracing::info!("replacing a lost node. {cost}"),
        None => tracing::error!("the journal is missing. {cost}"),
    }
    Ok(())
}

/// Logs that a file was restored from its copies.
pub(crate) fn log_rewritten(path: &Path) {
    tracing::warn!(
        "{} was missing, corrupt or out of date, and has been rewritten. Unless the machine \
         crashed, check the disk",
        path.display()
    );
}

/// Whether a directory is missing or empty.
pub(crate) fn is_empty(path: &Path) -> Result<bool, ServeError> {
    match std::fs::read_dir(path) {
        Ok(mut files) => Ok(files.next().is_none()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(failed("read", path, error)),
    }
}

/// Sets a table aside that failed to open with `error`.
pub(crate) fn set_table_aside(
    dir: &DataDir,
    shard: ShardId,
    error: &StoreError,
) -> Result<(), ServeError> {
    let aside = set_aside(&dir.store().join(shard.to_string()))?;
    tracing::error!(
        "the table of shard {shard} is corrupt: {}. It was moved to {}, which you can delete. \
         Check the disk",
        describe(error),
        aside.display()
    );
    Ok(())
}

/// Returns what is wrong with a table, without the error's advice.
pub(crate) fn describe(error: &StoreError) -> String {
    match error {
        StoreError::Damaged { path, what } => format!("{}: {what}", path.display()),
        error => error.to_string(),
    }
}

/// Lists the journals and tables that were set aside in the data directory `dir`.
pub(crate) fn list_set_aside(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)?.chain(std::fs::read_dir(dir.join("store"))?) {
        let entry = entry?;
        if let Some((stem, number)) = entry.file_name().to_string_lossy().split_once(".damaged-")
            && (stem == "journal" || stem.parse::<ShardId>().is_ok())
            && number.parse::<u64>().is_ok()
        {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

/// Renames a directory to an unused `.damaged-N` path, and returns that path.
pub(crate) fn set_aside(path: &Path) -> Result<PathBuf, ServeError> {
    let name = |n: u64| path.with_extension(format!("damaged-{n}"));
    let aside = (1..).map(name).find(|aside| !aside.exists()).expect("some number is free");
    rename(path, &aside)?;
    Ok(aside)
}

/// Renames a directory durably.
fn rename(from: &Path, to: &Path) -> Result<(), ServeError> {
    let parent = to.parent().expect("a directory inside another");
    std::fs::rename(from, to)
        .and_then(|()| File::open(parent)?.sync_all())
        .map_err(|e| failed("rename", from, e))
}

fn failed(doing: &'static str, path: &Path, source: std::io::Error) -> ServeError {
    ServeError::DataDir { doing, path: path.to_owned(), source }
}
