//! Opens and recovers the journal and the store at startup.

use crate::damage;
use crate::datadir::DataDir;
use crate::error::ServeError;
use quorate_client::os::random;
use quorate_drivers::start::{Opened, Start};
use quorate_storage::journal::{FileDisk, Journal, JournalError, Options, Recovered};
use quorate_storage::store::{Store, StoreError, StoreOptions};
use std::path::Path;
use std::sync::Arc;

/// Size of a journal segment; zeroing one delays writes by only milliseconds.
/// At the bound: a new segment starts.
const SEGMENT_BYTES: u64 = 16 << 20;

/// Journal segments kept for reuse, enough for a full journal.
/// At the bound: further ones are deleted.
pub(crate) const SEGMENTS_PREPARED: usize = 16;

/// The recovered contents of the data directory.
pub(crate) struct Found {
    pub(crate) store: Arc<Store>,
    pub(crate) journal: Journal<FileDisk>,
    pub(crate) replicas: Opened,
    pub(crate) cut_bytes: u64,
}

impl Found {
    pub(crate) fn read(
        dir: &DataDir,
        config: &quorate_node::Config,
        cache_bytes: u64,
    ) -> Result<Self, ServeError> {
        let mut start = Start::new(config, random().map_err(ServeError::Thread)?);
        let (mut journal, mut recovered) = read_journal(dir, config, &mut start)?;
        let cut_bytes = recovered.report.cut_bytes;
        if cut_bytes > 0 {
            tracing::warn!(cut_bytes, "the journal ended in a torn write, which was truncated");
        }
        let options = StoreOptions { cache_bytes, ..StoreOptions::default() };
        let store = read_store(dir, options, &mut start, &mut journal, &mut recovered)?;
        let replicas = start.open(&mut journal, recovered, &store)?;
        for (shard, why) in &replicas.lost {
            tracing::error!(
                "the log of shard {shard} is corrupt: {why}. This node lost its replica and \
                 will rebuild it from the other nodes. Check the disk"
            );
        }
        Ok(Self { store: Arc::new(store), journal, replicas, cut_bytes })
    }
}

/// Opens a journal, which is created if missing.
pub(crate) fn open_journal(
    path: &Path,
    id: u64,
) -> Result<(Journal<FileDisk>, Recovered), ServeError> {
    let doing = "open the journal in";
    let disk = FileDisk::open(path, true).map_err(|source| ServeError::DataDir {
        doing,
        path: path.to_owned(),
        source,
    })?;
    let options = Options { id, segment_bytes: SEGMENT_BYTES, prepared_max: SEGMENTS_PREPARED };
    Ok(Journal::open(disk, options)?)
}

fn read_journal(
    dir: &DataDir,
    config: &quorate_node::Config,
    start: &mut Start<'_>,
) -> Result<(Journal<FileDisk>, Recovered), ServeError> {
    damage::finish(dir)?;
    let shards = damage::shards(dir, config)?;
    // A node that never ran has lost nothing.
    let is_first_start = dir.is_new && dir.identity.replaced_at == 0;
    let has_begun = !is_first_start && !shards.is_empty();
    if has_begun && damage::lacks_journal(dir)? {
        if start.has_peers() {
            damage::begin_lost(dir, start, &shards)?;
        } else if dir.belongs.is_some() || !damage::tables(dir)?.is_empty() {
            // The tables cannot be validated, and may lack acknowledged writes.
            return Err(ServeError::NoJournal(dir.journal()));
        }
    }
    match open_journal(&dir.journal(), dir.identity.journal) {
        Err(ServeError::Journal(JournalError::Rot(rot))) if start.has_peers() => {
            damage::replace_journal(dir, start, &shards, &rot)?;
            open_journal(&dir.journal(), dir.identity.journal)
        }
        result => result,
    }
}

fn read_store(
    dir: &DataDir,
    options: StoreOptions,
    start: &mut Start<'_>,
    journal: &mut Journal<FileDisk>,
    recovered: &mut Recovered,
) -> Result<Store, ServeError> {
    loop {
        let (path, what) = match Store::open(dir.store(), options) {
            Err(StoreError::Damaged { path, what }) if start.has_peers() => (path, what),
            result => return Ok(result?),
        };
        let Some(shard) = damage::shard_of(dir, &path) else {
            return Err(StoreError::Damaged { path, what }.into());
        };
        start.lose(journal, recovered, shard)?;
        damage::set_table_aside(dir, shard, &what)?;
    }
}
