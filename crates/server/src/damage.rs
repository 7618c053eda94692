//! Damaged files of a data directory, and those that take their place.
//!
//! What that means for the replicas is decided in `quorate_drivers::start`: where others have what was
//! damaged, they start as lost. What is damaged is set aside, for whoever wants to look at it.
//!
//! - **The journal**: another one is written beside it, in which all replicas are lost, and takes its
//!   place. A journal that is missing is the same, and so is a directory that takes the place of one that
//!   was lost (`known.rs`).
//! - **A table** goes when the journal knows that its replica is lost.

use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::startup::open_journal;
use quorate_base::ShardId;
use quorate_drivers::start::Start;
use quorate_storage::journal::Rot;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The name of a journal that is not in its place yet.
const UNFINISHED: &str = "journal.new";

/// Removes or completes what a crash left of [`replace_journal`].
pub(crate) fn finish(dir: &DataDir) -> Result<(), ServeError> {
    let (journal, unfinished) = (dir.journal(), unfinished(dir));
    if !unfinished.exists() {
        return Ok(());
    }
    if journal.exists() {
        return std::fs::remove_dir_all(&unfinished).map_err(|e| failed("remove", &unfinished, e));
    }
    // It was complete before the damaged one was set aside.
    rename(&unfinished, &journal)
}

/// Puts an empty journal where [`finish`] finds it. A node that has an identity and no journal counts as
/// one that has lost it, and a first start may end before anything is written.
pub(crate) fn prepare_journal(dir: &Path, id: u64) -> Result<(), ServeError> {
    let unfinished = dir.join(UNFINISHED);
    if unfinished.exists() {
        std::fs::remove_dir_all(&unfinished).map_err(|e| failed("remove", &unfinished, e))?;
    }
    let (mut journal, _) = open_journal(&unfinished, id)?;
    journal.prepare()?;
    Ok(())
}

/// Puts a journal in the place of a damaged one in which all `shards` are lost.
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

/// The shards that this node may have replicas of, ascending, its journal being of no use. Where
/// nodes come and go these are the ones that have a table: a replica without one has nothing yet,
/// and is begun anew when it is missed.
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

/// Whether there is no journal, or nothing in it.
pub(crate) fn lacks_journal(dir: &DataDir) -> Result<bool, ServeError> {
    match std::fs::read_dir(dir.journal()) {
        Ok(mut files) => Ok(files.next().is_none()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(failed("read", &dir.journal(), error)),
    }
}

/// Puts a journal in which all `shards` are lost where there is none.
pub(crate) fn begin_lost(
    dir: &DataDir,
    start: &mut Start<'_>,
    shards: &[ShardId],
) -> Result<(), ServeError> {
    let journal = dir.journal();
    // While this is there, what a crash leaves beside it is not taken for complete.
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

/// Writes a journal in which all `shards` are lost, beside where it belongs.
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

/// Sets the damaged table of a shard aside. `what` is wrong with it.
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

/// The shard in whose table `path` is.
pub(crate) fn shard_of(dir: &DataDir, path: &Path) -> Option<ShardId> {
    let inside = path.strip_prefix(dir.store()).ok()?;
    inside.components().next()?.as_os_str().to_str()?.parse().ok()
}

fn unfinished(dir: &DataDir) -> PathBuf {
    dir.path.join(UNFINISHED)
}

/// Gives a directory another name beside it, and returns that.
fn set_aside(path: &Path) -> Result<PathBuf, ServeError> {
    let name = |n: u64| path.with_extension(format!("damaged-{n}"));
    let aside = (1..).map(name).find(|aside| !aside.exists()).expect("some number is free");
    rename(path, &aside)?;
    Ok(aside)
}

/// Renames a directory for good.
fn rename(from: &Path, to: &Path) -> Result<(), ServeError> {
    let parent = to.parent().expect("a directory inside another");
    std::fs::rename(from, to)
        .and_then(|()| File::open(parent)?.sync_all())
        .map_err(|e| failed("rename", from, e))
}

fn failed(doing: &'static str, path: &Path, source: std::io::Error) -> ServeError {
    ServeError::DataDir { doing, path: path.to_owned(), source }
}
