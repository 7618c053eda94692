//! Opens and recovers the journal and the store at startup. Both are checked before either changes.

use crate::damage::rescue;
use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::tls::Tls;
use crate::{call, damage, declared_password, known, read_errors};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_client::os::random;
use quorate_cluster::ClusterMap;
use quorate_data::table::backlog_keys;
use quorate_drivers::start::{Defect, Opened, Start, StartError};
use quorate_storage::journal::{
    Contents, Expected, FileDisk, Journal, Options, Recovered, RootDetail, Shortfall,
};
use quorate_storage::store::{Store, StoreError, StoreOptions};
use std::collections::BTreeMap;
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
        caches: (u64, usize),
        brought: Option<&Tls>,
    ) -> Result<Self, ServeError> {
        if known::is_rolled_back(&dir.path)? {
            declared_password::forget(&dir.path)?;
            match Self::recover(dir, config, caches, true, None) {
                Ok(found) => return known::end_rollback(&dir.path).map(|()| found),
                Err(ServeError::Damaged { why, .. }) => tracing::error!(
                    "this node cannot catch up: {why}. Start the node with its newest directory. \
                     If this is that, first stop the nodes that reject it, and replace them \
                     afterwards. An empty directory gives the shard up"
                ),
                Err(error) => return Err(error),
            }
        }
        let outcome = Self::recover(dir, config, caches, false, None);
        if dir.has_peers() && matches!(outcome, Err(ServeError::Damaged { .. })) {
            if let Some(newest) = peer_maps(dir, brought).values().max_by_key(|map| map.version) {
                return Self::recover(dir, config, caches, false, Some(newest));
            }
            tracing::warn!(
                "no other node answers, although one may have the damaged shard: start them first"
            );
        }
        outcome
    }

    fn recover(
        dir: &DataDir,
        config: &quorate_node::Config,
        (cache_bytes, open_files_max): (u64, usize),
        is_rolled_back: bool,
        peer_map: Option<&ClusterMap>,
    ) -> Result<Self, ServeError> {
        let seed = random().map_err(ServeError::Thread)?;
        let mut start =
            Start::new(config, seed).rolled_back(is_rolled_back).with_peer_map(peer_map);
        damage::finish(&dir.journal())?;
        let mut contents = read_journal(dir, start.has_peers())?;
        rescue::finish(&dir.store())?;
        let (owner, seed) = (dir.identity.journal, Some(config.map.seed()));
        let options = StoreOptions { cache_bytes, open_files_max, owner, seed };
        let is_needed = |shard| {
            contents.needs_table(shard)
                && config.starts_with(contents.has_state(shard).unwrap_or(true))
        };
        let (mut store, unreadable) = read_errors::retry(StoreError::is_device_error, || {
            Store::open_intact(dir.store(), options, &is_needed)
        })?;
        store.set_patience(read_errors::patience());
        if dir.belongs.is_none() {
            dir.identity.verify_key_layout(&dir.path, &store)?;
        }
        let plan = start.plan(&mut contents, &store, &unreadable.keys().copied().collect());
        let plan = plan.map_err(|why| refusal(dir, &contents, &unreadable, why))?;

        let (journal_dir, id) = (dir.journal(), dir.identity.journal);
        let invalid_roots = contents.invalid_roots().to_vec();
        let is_intact = contents.damage().is_none();
        let (mut journal, recovered) = if let Some(rot) = contents.damage() {
            damage::replace_journal(dir, &contents, rot, &plan)?;
            open_journal(&journal_dir, id)?
        } else {
            contents.open(journal_disk(&journal_dir)?, journal_options(id))?
        };
        if dir.identity.has_root() && journal.keep_root(RootDetail::Summary)? {
            invalid_roots.iter().for_each(|path| damage::log_rewritten(path));
        }
        let cut_bytes = recovered.report.cut_bytes;
        if cut_bytes > 0 {
            tracing::warn!(cut_bytes, "the journal ended in a torn write, which was truncated");
        }
        if is_intact {
            plan.write(&mut journal)?;
            for (shard, defect) in plan.lost.iter().filter(|it| it.1 != Defect::RolledBack) {
                tracing::error!(
                    "shard {shard} is damaged: {defect}. This node lost its replica and will \
                     rebuild it from the other nodes. Check the disk"
                );
            }
        }
        let map = config.cluster.as_ref().and_then(|cluster| cluster.map.as_ref());
        let backlogs = (unreadable.keys().copied())
            .filter(|shard| map.is_some_and(|map| map.copies.contains_key(shard)))
            .map(|shard| (shard, store.rescue(shard, &backlog_keys())));
        rescue::prepare(&dir.store(), options, backlogs)?;
        for (shard, error) in &unreadable {
            damage::set_table_aside(dir, *shard, error)?;
        }
        for shard in store.remove_leftovers()? {
            damage::log_rewritten(&dir.store().join(format!("{shard}/pointer")));
        }
        if rescue::finish(&dir.store())? {
            store = Store::open(dir.store(), options)?;
            store.set_patience(read_errors::patience());
        }
        let mut replicas = start.open(plan, &mut journal, &store)?;
        // Without a root, a directory that has lost all its replicas looks like one that never had any.
        replicas.is_intact &= dir.is_new || dir.identity.has_root() || !replicas.durable.is_empty();
        Ok(Self { store: Arc::new(store), journal, replicas, cut_bytes })
    }
}

/// Returns the cluster map of each other member that answers.
pub(crate) fn peer_maps(dir: &DataDir, brought: Option<&Tls>) -> BTreeMap<NodeId, Box<ClusterMap>> {
    let Some(own) = &dir.belongs else { return BTreeMap::new() };
    let tls = brought.cloned().or_else(|| Tls::issued(&own.map, &own.pass).ok());
    let peers = own.map.nodes.iter().filter(|(node, _)| **node != own.node);
    let ask = |address| call::get_map(address, tls.as_ref()?, own.node);
    peers.filter_map(|(node, peer)| Some((*node, ask(&peer.peer_address)?))).collect()
}

/// Opens a journal, which is created if missing, without regard to its root.
pub(crate) fn open_journal(
    path: &Path,
    id: u64,
) -> Result<(Journal<FileDisk>, Recovered), ServeError> {
    Ok(Journal::open(journal_disk(path)?, journal_options(id))?)
}

/// Opens a journal's directory, which is created if missing.
pub(crate) fn journal_disk(path: &Path) -> Result<FileDisk, ServeError> {
    let doing = "open the journal in";
    FileDisk::open(path, true).map_err(|source| ServeError::DataDir {
        doing,
        path: path.to_owned(),
        source,
    })
}

pub(crate) fn journal_options(id: u64) -> Options {
    Options { id, segment_bytes: SEGMENT_BYTES, prepared_max: SEGMENTS_PREPARED }
}

fn read_journal(dir: &DataDir, has_peers: bool) -> Result<Contents, ServeError> {
    // A node that never ran has lost nothing.
    let is_first_start = dir.is_new && dir.identity.replaced_at == 0;
    // A member without tables gets its replicas on demand.
    let has_all_shards = match &dir.belongs {
        Some(belongs) => belongs.map.version == 0,
        None => has_peers,
    };
    let has_begun = !is_first_start && (has_all_shards || !damage::is_empty(&dir.store())?);
    if has_begun && !has_peers && damage::is_empty(&dir.journal())? {
        return Err(ServeError::NoJournal(dir.journal()));
    }
    let expected = match (dir.is_new, has_begun) {
        (false, _) => dir.identity.expected_journal(has_begun),
        // A replacement has neither a journal nor a root yet.
        (true, true) => Expected::Segments,
        (true, false) => Expected::Nothing,
    };
    let read = |disk: &mut FileDisk| Contents::read(disk, expected);
    Ok(read_errors::read_journal(&dir.journal(), read_errors::BAD_BLOCKS_MAX, read)?.0)
}

/// Names the file that keeps the node from starting.
fn refusal(
    dir: &DataDir,
    journal: &Contents,
    unreadable: &BTreeMap<ShardId, StoreError>,
    why: StartError,
) -> ServeError {
    let StartError::Incomplete { shard, defect } = &why else { return why.into() };
    let is_table_old = matches!(defect, Defect::Shortfall(Shortfall::Table(_)));
    let damage = match (unreadable.get(shard), journal.damage()) {
        (Some(error), _) => format!("a table is damaged: {}", damage::describe(error)),
        (None, Some(rot)) if !is_table_old => rot.to_string(),
        (None, _) => {
            let table = dir.store().join(shard.to_string());
            format!("{} does not match {}", table.display(), dir.journal().display())
        }
    };
    ServeError::Damaged { damage, why, dir: dir.path.clone() }
}
