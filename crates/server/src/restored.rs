//! Builds a data directory from a backup (`quorate/src/restore.rs`).
//!
//! ```text
//! restoring     exists until the restore is complete, so that no node serves partial data
//!               and a repeated restore starts over
//! store/        the tables, fully flushed
//! journal/      no entries, but the tables' checkpoints; in a cluster it makes this node each
//!               shard's only replica
//! node.json     a new identity with the original key layout
//! cluster.map   for a cluster's backup: a new cluster with only this node
//! ```

use crate::cluster_identity::ClusterMembership;
use crate::config::Config;
use crate::datadir::{self, DataDir, Identity, RESTORING, SpaceIdentity, lock, write_file};
use crate::error::{Error, ServeError};
use crate::permissions;
use crate::startup::open_journal;
use crate::tls::{self, Authority, NodeCredentials};
use quorate_archive::About;
use quorate_base::ShardId;
use quorate_client::os::random;
use quorate_client::residency::Destination;
use quorate_cluster::MetaShard;
use quorate_cluster::Space;
use quorate_data::table::Checkpoint;
use quorate_drivers::start::only_replica;
use quorate_storage::journal::RootDetail;
use quorate_storage::store::{Store, StoreOptions};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

/// Files that an interrupted restore may leave.
const PARTS: [&str; 7] =
    ["store", "journal", "root", "node.json", "node.tmp", "cluster.map", "cluster.tmp"];

const TEXT: &str =
    "A restore into this directory is running or was interrupted: repeat `quorate restore`.\n";

/// A locked directory that is being restored into.
pub struct Restoring {
    path: PathBuf,
    keeps_size_limits: bool,
    destination: Destination,
    later_rules: Vec<Space>,
    lock: File,
}

/// A summary of a restored node.
pub struct Restored {
    /// The cluster's name; `None` for a standalone node.
    pub cluster: Option<String>,
    /// Names and prefixes of its spaces.
    pub spaces: Vec<(String, Vec<u8>)>,
    /// Spaces restricted to regions that this node is not in.
    pub elsewhere: Vec<String>,
}

impl Restoring {
    /// Returns the bytes of memory that the machine or container allows.
    pub fn memory_limit() -> u64 {
        crate::config::memory::Memory::read(None).process_bytes()
    }

    /// Locks a new, empty or partly restored directory.
    pub fn begin(path: &Path) -> Result<Self, Error> {
        let failed = |doing, source| ServeError::DataDir { doing, path: path.to_owned(), source };
        permissions::create_dir(path).map_err(|source| failed("create", source))?;
        let path = path.canonicalize().map_err(|source| failed("find", source))?;
        let entries = std::fs::read_dir(&path).map_err(|source| failed("read", source))?;
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let names: Vec<String> =
            names.collect::<std::io::Result<_>>().map_err(|source| failed("read", source))?;
        let was_begun = names.iter().any(|name| name == RESTORING);
        // The root of a dedicated file system has `lost+found`.
        let is_own =
            |name: &&String| ["LOCK", "lost+found", "restoring.tmp"].contains(&name.as_str());
        if !was_begun && let Some(name) = names.iter().find(|name| !is_own(name)) {
            return Err(ServeError::NotEmpty(path.join(name)).into());
        }
        let lock = lock(&path)?;
        write_file(&path.join(RESTORING), TEXT.as_bytes())
            .map_err(|source| failed("write to", source))?;
        for part in PARTS.map(|part| path.join(part)).iter().filter(|part| part.exists()) {
            let is_dir = part.is_dir();
            let gone =
                if is_dir { std::fs::remove_dir_all(part) } else { std::fs::remove_file(part) };
            gone.map_err(|source| failed("remove an earlier attempt's files from", source))?;
        }
        Ok(Self {
            path,
            keeps_size_limits: true,
            destination: Destination::default(),
            later_rules: Vec::new(),
            lock,
        })
    }

    /// For a node that only exports the data: it must not evict from a cache that was above its limit.
    pub fn without_size_limits(self) -> Self {
        Self { keeps_size_limits: false, ..self }
    }

    /// Sets the node's region, and whether the residency rules that exclude it are lifted.
    pub fn at(self, destination: Destination) -> Self {
        Self { destination, ..self }
    }

    /// Adds the strict spaces whose rules were made after the restore point.
    pub fn with_rules(self, later_rules: Vec<Space>) -> Self {
        Self { later_rules, ..self }
    }

    /// Opens the empty store.
    pub fn store(&self) -> Result<Store, Error> {
        Self::store_in(&self.path)
    }

    /// Opens the tables of a data directory that no node is using.
    pub fn store_in(dir: &Path) -> Result<Store, Error> {
        let mut options = StoreOptions::default();
        options.cache_bytes = options.cache_bytes.min(Self::memory_limit() / 32);
        Ok(Store::open(dir.join("store"), options).map_err(ServeError::Store)?)
    }

    /// Writes the journal and identity files. The tables must be complete.
    pub fn finish(
        self,
        store: &Store,
        about: &About,
        marks: &BTreeMap<ShardId, Checkpoint>,
    ) -> Result<Restored, Error> {
        let failed =
            |source| ServeError::DataDir { doing: "write to", path: self.path.clone(), source };
        let spaces = about.spaces.iter().map(|space| SpaceIdentity {
            id: space.id,
            name: space.name.clone(),
            prefix: String::from_utf8_lossy(&space.prefix).into_owned(),
            first_shard: space.first_shard,
            shards: space.shards,
            eventual: space.eventual,
        });
        let mut identity = Identity::restored(about.seed, spaces.collect()).map_err(failed)?;
        let spaces = about.spaces.iter().map(|space| (space.name.clone(), space.prefix.clone()));
        let mut restored =
            Restored { cluster: None, spaces: spaces.collect(), elsewhere: Vec::new() };
        let journal = self.path.join("journal");
        let (mut journal, _) = open_journal(&journal, identity.journal)?;
        let mut marks = marks.clone();
        if let Some(meta) = about.meta {
            let has = |shard| marks.contains_key(&shard);
            let (belongs, mark) =
                self.begin_cluster(store, (meta, about.seed), identity.node, has)?;
            restored.cluster = Some(belongs.map.name.clone());
            let spaces = belongs.map.spaces.iter();
            restored.spaces =
                spaces.map(|space| (space.name.clone(), space.prefix.clone())).collect();
            let elsewhere = belongs.map.spaces_elsewhere(self.destination.region()).into_iter();
            restored.elsewhere = elsewhere.map(str::to_owned).collect();
            for (&shard, &own) in &marks {
                let mark = if shard == meta { mark } else { own };
                let seed = random().map_err(failed)?;
                journal
                    .append(
                        &only_replica(Some(&belongs.map), shard, belongs.node, mark, seed)
                            .map_err(ServeError::from)?,
                        false,
                    )
                    .map_err(ServeError::Journal)?;
            }
            belongs.write(&self.path).map_err(failed)?;
        } else {
            for (&shard, mark) in &mut marks {
                let keyspace = quorate_data::Keyspace::new(shard, about.seed, store.table(shard));
                let flush =
                    quorate_cluster::stop_following(keyspace, datadir::milliseconds_since_1970());
                if let Some(flush) = flush.map_err(ServeError::Backup)? {
                    store.write(flush).map_err(ServeError::Store)?;
                    *mark = store.persist(shard).map_err(ServeError::Store)?;
                }
            }
            journal.prepare().map_err(ServeError::Journal)?;
        }
        let applied = marks.iter().map(|(shard, mark)| (*shard, mark.applied));
        journal.require_tables(applied).map_err(ServeError::Journal)?;
        journal.mark().map_err(ServeError::Journal)?;
        // A full disk only defers those writes, but a node does not start without a segment and a root.
        if journal.room().map_err(ServeError::Journal)?.prepared_bytes == 0
            || !journal.keep_root(RootDetail::Summary).map_err(ServeError::Journal)?
        {
            return Err(failed(std::io::ErrorKind::StorageFull.into()).into());
        }
        identity.establish(&self.path).map_err(failed)?;
        self.complete().map_err(failed)?;
        Ok(restored)
    }

    /// Returns the directory as a node with this identity would open it.
    pub(crate) fn data_dir(
        &self,
        identity: Identity,
        belongs: Option<ClusterMembership>,
    ) -> std::io::Result<DataDir> {
        Ok(DataDir::locked(self.path.clone(), identity, belongs, self.lock.try_clone()?))
    }

    /// Lets nodes use the directory. Its files must be durable.
    pub(crate) fn complete(&self) -> std::io::Result<()> {
        std::fs::remove_file(self.path.join(RESTORING))?;
        File::open(&self.path)?.sync_all()
    }

    /// Writes a new single-node cluster map to the meta shard. `has` says which shards were
    /// restored.
    fn begin_cluster(
        &self,
        store: &Store,
        (meta, seed): (ShardId, u64),
        directory: u64,
        has: impl Fn(ShardId) -> bool,
    ) -> Result<(ClusterMembership, Checkpoint), ServeError> {
        let unusable = |reason| ServeError::Backup(reason);
        let mut shard = MetaShard::new(meta, seed, store.table(meta)).map_err(unusable)?;
        let mut map = shard.map().map_err(unusable)?;
        map.empty_left_out(&has);
        for space in map.spaces.iter_mut().filter(|space| self.destination.releases(space)) {
            space.residency = None;
        }
        let mut shards = map.shards_in_use().into_iter();
        if let Some(shard) = shards.find(|shard| !has(*shard) && !map.founders.contains_key(shard))
        {
            return Err(unusable(format!("it lacks shard {shard}")));
        }
        let mut own =
            Config::default().member(directory, None, None).map_err(ServeError::Config)?;
        self.destination.region().clone_into(&mut own.region);
        let node = map.become_restored(random().map_err(ServeError::Thread)?, own);
        let later = self.later_rules.iter().filter(|space| !self.destination.releases(space));
        map.adopt_rules(later, datadir::milliseconds_since_1970()).map_err(|why| {
            unusable(format!(
                "a later residency rule cannot be applied ({why}); choose another time, or omit \
                 --region and add --release"
            ))
        })?;
        if !self.keeps_size_limits {
            map.spaces.iter_mut().for_each(|space| space.size.bytes = 0);
        }
        let authority = Authority::new()?;
        map.secrets = authority.to_secrets();
        let (key, public_key) = tls::new_key()?;
        let pass = NodeCredentials { certificate: authority.issue(node, &public_key)?, key };
        store.write(shard.replace(&map, datadir::milliseconds_since_1970()).map_err(unusable)?)?;
        let mark = store.persist(meta)?;
        Ok((ClusterMembership { node, pass, map }, mark))
    }
}
