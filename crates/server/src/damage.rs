//! Replaces corrupt files in a data directory.
//!
//! `quorate_drivers::start` decides the consequences: affected replicas start as lost if other
//! nodes have their data. Corrupt files are set aside for inspection.
//!
//! - **The journal** is replaced by a new one that marks all replicas as lost. This also applies to
//!   a missing journal and to a replacement directory (`known.rs`).
//! - **A table** is set aside once the journal records its replica as lost.

use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::startup::open_journal;
use quorate_base::ShardId;
use quorate_drivers::start::Start;
use quorate_storage::journal::Rot;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The temporary name of a new journal.
const UNFINISHED: &str = "journal.new";

/// Rolls back or completes an interrupted [`replace_journal`].
pub(crate) fn finish(dir: &DataDir) -> Result<(), ServeError> {
    let (journal, unfinished) = (dir.journal(), unfinished(dir));
    if !unfinished.exists() {
        return Ok(());
    }
    if journal.exists() {
        return std::fs::remove_dir_all(&unfinished).map_err(|e| failed("remove", &unfinished, e));
    }
    // The new journal was complete before the corrupt one was set aside.
    rename(&unfinished, &journal)
}

/// Creates an empty journal for [`finish`] to install. Otherwise an interrupted first start could
/// leave an identity without a journal, which counts as data loss.
pub(crate) fn prepare_journal(dir: &Path, id: u64) -> Result<(), ServeError> {
    let unfinished = dir.join(UNFINISHED);
    if unfinished.exists() {
        std::fs::remove_dir_all(&unfinished).map_err(|e| failed("remove", &unfinished, e))?;
    }
    let (mut journal, _) = open_journal(&unfinished, id)?;
    journal.prepare()?;
    Ok(())
}

/// Replaces a corrupt journal with one that marks all `shards` as lost.
pub(crate) fn replace_journal(
    dir: &DataDir,
    start: &mut Start<'_>,
    shards: &[ShardId],
    rot: &Rot,
) -> Result<(), ServeError> {
    let damaged = dir.journal();
    let unfinished = write_journal(dir, start, shards)?;
    let aside = set_aside(&damaged)?;
    rename(&unfinished, &damaged)?;
    tracing::error!(
        "the journal is corrupt: {} at byte {}: {}. It was moved to {}, which you can delete. \
         This node lost all its replicas and will rebuild them from the other nodes. Check the \
         disk",
        rot.path.display(),
        rot.offset,
        rot.what,
        aside.display()
    );
    Ok(())
}

/// Returns the shards that this node may hold, ascending, without using the journal. With a cluster
/// map these are the shards that have a table: a replica without one has no data yet and is
/// recreated on demand.
pub(crate) fn shards(
    dir: &DataDir,
    config: &quorate_node::Config,
) -> Result<Vec<ShardId>, ServeError> {
    let all = 0..config.map.shards();
    if dir.belongs.is_none() || config.is_founding() {
        return Ok(all.collect());
    }
    let mut shards = tables(dir)?;
    shards.retain(|shard| all.contains(shard));
    Ok(shards)
}

/// The shards that have a table, ascending.
pub(crate) fn tables(dir: &DataDir) -> Result<Vec<ShardId>, ServeError> {
    let path = dir.store();
    let entries = match std::fs::read_dir(&path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(failed("read", &path, error)),
    };
    let mut shards = Vec::new();
    for entry in entries {
        let name = entry.map_err(|error| failed("read", &path, error))?.file_name();
        shards.extend(name.to_str().and_then(|name| name.parse::<ShardId>().ok()));
    }
    shards.sort_unstable();
    Ok(shards)
}

/// Whether the journal directory is missing or empty.
pub(crate) fn lacks_journal(dir: &DataDir) -> Result<bool, ServeError> {
    match std::fs::read_dir(dir.journal()) {
        Ok(mut files) => Ok(files.next().is_none()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(failed("read", &dir.journal(), error)),
    }
}

/// Replaces a missing journal with one that marks all `shards` as lost.
pub(crate) fn begin_lost(
    dir: &DataDir,
    start: &mut Start<'_>,
    shards: &[ShardId],
) -> Result<(), ServeError> {
    let journal = dir.journal();
    // While this directory exists, `finish` discards a new journal left by a crash.
    std::fs::create_dir_all(&journal)
        .and_then(|()| File::open(&dir.path)?.sync_all())
        .map_err(|e| failed("create", &journal, e))?;
    let unfinished = write_journal(dir, start, shards)?;
    rename(&unfinished, &journal)?;
    if dir.is_new {
        tracing::info!(
            "replacing a lost node: its replicas will be rebuilt from the other nodes, and do \
             not vote until then"
        );
    } else {
        tracing::error!(
            "the journal is missing: this node lost all its replicas and will rebuild them from \
             the other nodes"
        );
    }
    Ok(())
}

/// Writes a journal that marks all `shards` as lost, under the temporary name.
fn write_journal(
    dir: &DataDir,
    start: &mut Start<'_>,
    shards: &[ShardId],
) -> Result<PathBuf, ServeError> {
    let unfinished = unfinished(dir);
    let (mut journal, _) = open_journal(&unfinished, dir.identity.journal)?;
    start.begin_lost(&mut journal, shards)?;
    Ok(unfinished)
}

/// Sets a corrupt table aside. `what` describes the corruption.
pub(crate) fn set_table_aside(dir: &DataDir, shard: ShardId, what: &str) -> Result<(), ServeError> {
    let aside = set_aside(&dir.store().join(shard.to_string()))?;
    tracing::error!(
        "the table of shard {shard} is corrupt: {what}. It was moved to {}, which you can \
         delete. This node lost its replica and will rebuild it from the other nodes. Check the \
         disk",
        aside.display()
    );
    Ok(())
}

/// Returns the shard whose table contains `path`.
pub(crate) fn shard_of(dir: &DataDir, path: &Path) -> Option<ShardId> {
    let inside = path.strip_prefix(dir.store()).ok()?;
    inside.components().next()?.as_os_str().to_str()?.parse().ok()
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

fn unfinished(dir: &DataDir) -> PathBuf {
    dir.path.join(UNFINISHED)
}

/// Renames a directory to an unused `.damaged-N` path, and returns that path.
fn set_aside(path: &Path) -> Result<PathBuf, ServeError> {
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
