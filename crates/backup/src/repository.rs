//! The backup repository: a directory or bucket of sealed objects.
//!
//! ```text
//! URL/quorate-backup.json                              format, id, check of the key     repository/head.rs
//! URL/region                                           its --region as text, if any
//! URL/probe-<random>                                   briefly, before those two are written
//! URL/<series>/                                        <UTC time>-<cluster>             repository/names.rs
//!     table-<shard>-<copy>-<number>-<applied>-<log>[-end]
//!     log-<number>[-<first cut>-<last cut>]
//!     since-<time>-<log>
//!     writer
//!     state
//! ```
//!
//! A *series* holds a table copy of every shard of a cluster and the log that follows, written by
//! one archiver at a time. Every object except `writer` and `state` is immutable, written
//! atomically, and holds zero or more [`Record`]s. Sealing (`repository/sealed.rs`) detects
//! truncation, corruption and, with encryption, substitution. The names alone show what is
//! restorable:
//!
//! - `table-…`: a piece of a table copy. A copy is complete if all pieces from 0 to the one with
//!   `-end` exist. It covers the shard's log up to `applied`; later entries are in log objects from
//!   number `log` on.
//! - `log-…`: log entries of all shards in arrival order, interleaved with cuts. Only restorable
//!   cuts are stored: each shard needs a complete copy and a gapless log up to the cut
//!   (`repository/coverage.rs`). The name has the times of the first and last cut, in Unix
//!   milliseconds.
//! - `since-…`: the retention horizon, written by [`Repository::retire`]. Cuts before that time are
//!   no longer restorable, and log objects before that number are obsolete. The highest one
//!   applies.
//! - `writer`: the id of the current writer, deleted when it finishes. An archiver that resumes the
//!   series overwrites it, which fences the previous one before its next object.
//! - `state`: the archiver's heartbeat, and what the next one needs to continue (`repository/state.rs`).
//!
//! To restore a cut, load the tables of [`Repository::plan`], then scan its log objects in order
//! and apply each entry that is next for its shard, up to the cut. Skip the others: they are older,
//! duplicates, or past the cut.
//!
//! All calls block on the storage, which retries transient errors (`repository/storage.rs`).

mod check;
mod coverage;
pub(crate) mod generation;
mod head;
mod key;
mod names;
mod plan;
mod retention;
mod sealed;
mod series;
mod shortfalls;
mod state;
mod storage;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub(crate) use check::Depth;
pub(crate) use key::Key;
pub(crate) use plan::Plan;
pub(crate) use series::Series;
pub(crate) use state::{ArchiverState, Replica};
pub(crate) use storage::StorageError;
pub(crate) use writer::{TableCopy, Writer};

use names::{Name, SeriesName};
use quorate_archive::{Cut, Record};
use quorate_base::Millis;
use quorate_base::codec::Reader;
use quorate_base::hex::hex;
use sealed::{Damage, Seal};
use series::Object;
use std::sync::Arc;
use storage::Storage;

/// The object that names the repository's region.
const REGION: &str = "region";

/// Why a backup cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RepositoryError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("there is no backup at {0}")]
    Missing(String),
    #[error(
        "{0} has backups, but its header {name} is missing, and a new one could not decrypt them. \
         If the storage has lost that object, restore it, or back up to a new location",
        name = head::NAME
    )]
    Headless(String),
    #[error("the storage at {0} contradicts itself: {1}. Check it and any proxy, then try again")]
    Inconsistent(String, String),
    #[error("{0} is damaged: {1}")]
    Head(String, String),
    #[error("the backup at {0} has format {1}, which needs a later release of Quorate")]
    Later(String, u64),
    #[error("{0}")]
    Key(String),
    #[error("the backup at {0} is encrypted: pass --key-file or set QUORATE_BACKUP_KEY")]
    KeyMissing(String),
    #[error("the backup at {0} is encrypted with another key")]
    KeyWrong(String),
    #[error(
        "a key was given, but the backup at {0} is not encrypted: omit the key, or use a new \
         repository for encrypted backups"
    )]
    KeyNeedless(String),
    #[error(
        "the backup at {0} is in region '{1}': each region needs its own repository. If that name is \
         wrong, delete {0}/{REGION}"
    )]
    OtherRegion(String, String),
    #[error("{0}: {1}")]
    Damaged(String, Damage),
    #[error("table copy {1} of shard {0} is missing pieces")]
    PiecesMissing(quorate_base::ShardId, u64),
    #[error("{0} is missing log object {1}")]
    LogMissing(String, u64),
    #[error("{0} is incomplete: {1}")]
    Incomplete(String, coverage::Gap),
    #[error("another archiver has taken over {0}")]
    TakenOver(String),
    #[error("{0} is gone: check whether it was deleted or its disk was unmounted")]
    Gone(String),
    #[error("{0} has nothing that can be restored yet")]
    Unfinished(String),
    #[error("{0} cannot restore that time: it begins at {since}", since = names::time_text(*.1))]
    TooEarly(String, Millis),
    #[error("{0} cannot be restored to that time: shard {1} has no table copy")]
    CopyMissing(String, quorate_base::ShardId),
}

impl RepositoryError {
    /// An object of the series is lost or damaged, so that only a full backup helps.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged(..) | Self::LogMissing(..) | Self::CopyMissing(..) | Self::Incomplete(..)
        )
    }

    /// Retrying a write cannot help.
    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self, Self::TakenOver(_) | Self::Gone(_) | Self::Storage(StorageError::Expired(_)))
    }
}

type Result<T> = std::result::Result<T, RepositoryError>;

/// A handle to an open repository.
#[derive(Clone)]
pub(crate) struct Repository(Arc<Store>);

/// The state that a repository shares with its writers.
struct Store {
    storage: Storage,
    seal: Seal,
    /// The header that `seal` comes from.
    head: Vec<u8>,
}

/// The path and size of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    path: String,
    pub(crate) bytes: u64,
}

impl Repository {
    /// Opens an existing repository for reading and writing.
    pub(crate) fn open(url: &str, key: Option<&Key>) -> Result<Self> {
        Self::open_at(Storage::parse(url)?, key)
    }

    /// Opens a repository, creating it if necessary.
    pub(crate) fn create(url: &str, key: Option<&Key>) -> Result<Self> {
        Self::create_at(Storage::parse(url)?, key)
    }

    fn open_at(storage: Storage, key: Option<&Key>) -> Result<Self> {
        let head = storage
            .get(head::NAME)?
            .ok_or_else(|| RepositoryError::Missing(storage.to_string()))?;
        let seal = head::open(&storage.to_string(), &head, key)?;
        Ok(Self(Arc::new(Store { storage, seal, head })))
    }

    fn create_at(storage: Storage, key: Option<&Key>) -> Result<Self> {
        if storage.get(head::NAME)?.is_none() && is_absent(&storage, head::NAME)? {
            if !storage.folders()?.iter().any(|it| SeriesName::parse(it).is_some()) {
                storage.put_if_absent(head::NAME, &head::new(key))?;
            } else if storage.get(head::NAME)?.is_none() {
                // Nor has another archiver created the repository just now.
                return Err(RepositoryError::Headless(storage.to_string()));
            }
        }
        Self::open_at(storage, key)
    }

    /// Returns the absolute path or `s3://bucket/prefix`, which has no credentials.
    pub(crate) fn location(&self) -> String {
        let text = self.0.storage.to_string();
        match self.0.storage {
            Storage::Directory(_) => {
                std::path::absolute(&text).map_or(text, |it| it.display().to_string())
            }
            Storage::Bucket(_) => text,
        }
    }

    /// Returns the region that an archiver has stated.
    pub(crate) fn region(&self) -> Result<Option<String>> {
        Ok(self.0.storage.get(REGION)?.map(|text| String::from_utf8_lossy(&text).trim().to_owned()))
    }

    /// Records the repository's region. Backups for two regions would displace each other.
    pub(crate) fn claim_region(&self, region: &str) -> Result<()> {
        if self.region()?.is_none() && is_absent(&self.0.storage, REGION)? {
            self.0.storage.put_if_absent(REGION, region.as_bytes())?;
        }
        match self.region()?.filter(|known| known != region) {
            Some(known) => Err(RepositoryError::OtherRegion(self.0.storage.to_string(), known)),
            None => Ok(()),
        }
    }

    /// Reads the newest cut of a series.
    pub(crate) fn last_cut(&self, series: &Series) -> Result<Cut> {
        plan::find_cut(&self.0, series, Millis::MAX).map(|(_, cut)| cut)
    }

    /// All series, the oldest first. Reads only names.
    pub(crate) fn series(&self) -> Result<Vec<Series>> {
        self.series_where(|_| true)
    }

    /// The series of one cluster or standalone node, the oldest first.
    pub(crate) fn series_of(&self, cluster: u64) -> Result<Vec<Series>> {
        self.series_where(|name| name.cluster == cluster)
    }

    fn series_where(&self, is_wanted: impl Fn(&SeriesName) -> bool) -> Result<Vec<Series>> {
        let folders = self.0.storage.folders()?;
        let mut names: Vec<_> = folders.iter().filter_map(|name| SeriesName::parse(name)).collect();
        names.sort_unstable();
        names.into_iter().filter(is_wanted).map(|name| self.0.series(name)).collect()
    }

    /// Begins a series for a cluster or standalone node.
    pub(crate) fn begin(&self, cluster: u64, now: Millis) -> Result<Writer> {
        let taken = self.0.storage.folders()?;
        let mut name = SeriesName::new(now, cluster);
        while taken.contains(&name.to_string()) {
            name = name.next();
        }
        Writer::take(Arc::clone(&self.0), name)
    }

    /// Takes over a series and fences its previous writer. Continue from [`Writer::positions`].
    pub(crate) fn resume(&self, series: &Series) -> Result<Writer> {
        Writer::take(Arc::clone(&self.0), series.name)
    }

    /// Plans the restore of the last cut at or before `time`, by default the latest.
    pub(crate) fn plan(&self, series: &Series, time: Option<Millis>) -> Result<Plan> {
        plan::plan(&self.0, series, time)
    }

    /// Reads the records of an object, in order.
    pub(crate) fn records(&self, place: &Place) -> Result<Vec<Record>> {
        self.0.records(&place.path)
    }
}

impl Store {
    fn series(&self, name: SeriesName) -> Result<Series> {
        let found = self.storage.list(&name.to_string())?;
        let mut objects: Vec<_> = found
            .into_iter()
            .filter_map(|(name, bytes)| Some(Object { name: Name::parse(&name)?, bytes }))
            .collect();
        objects.sort_unstable();
        Ok(Series { name, objects })
    }

    fn records(&self, path: &str) -> Result<Vec<Record>> {
        let damaged = |damage| RepositoryError::Damaged(path.to_owned(), damage);
        let bytes = self.storage.get(path)?.ok_or_else(|| damaged(Damage::Gone))?;
        let plain = self.seal.open(path, &bytes).map_err(damaged)?;
        let (mut reader, mut records) = (Reader::new(&plain), Vec::new());
        while !reader.is_empty() {
            records.push(Record::decode(&mut reader).ok_or_else(|| damaged(Damage::Strange))?);
        }
        Ok(records)
    }

    fn put(&self, path: &str, records: &[&Record]) -> Result<()> {
        let mut plain = Vec::new();
        records.iter().for_each(|record| record.encode(&mut plain));
        Ok(self.storage.put(path, &self.seal.seal(path, &plain))?)
    }
}

/// Checks an object that a read did not find. A proxy may answer "not found" by mistake, and not
/// every storage honours [`Storage::put_if_absent`]. So this relies only on a listing that proves
/// to be current, by showing an object that was written just before.
fn is_absent(storage: &Storage, name: &str) -> Result<bool> {
    let probe = format!("probe-{}", hex(&sealed::random::<8>()));
    storage.put_if_absent(&probe, b"Quorate tests the listing with this object.\n")?;
    let listed = storage.top_objects();
    // Nothing reads a probe that stays.
    let _ = storage.delete(std::slice::from_ref(&probe));
    let listed = listed?;
    let inconsistent = |why| Err(RepositoryError::Inconsistent(storage.to_string(), why));
    if storage.get(name)?.is_some() {
        Ok(false)
    } else if listed.iter().any(|it| it == name) {
        inconsistent(format!("it lists {name}, but does not return it"))
    } else if !listed.contains(&probe) {
        inconsistent("it does not list an object that it has just stored".into())
    } else {
        Ok(true)
    }
}
