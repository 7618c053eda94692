//! The data directory's layout, lock and identity.
//!
//! ```text
//! quorate-data/
//!   LOCK            held by the process that uses the directory
//!   node.json       format, the node's identity, and where each space's shards are
//!   peers.json      the incarnation of each peer (known.rs)
//!   backup.history  the backup markers that this directory has seen (backup_history.rs)
//!   starts.json     the latest process of each node (known.rs)
//!   cluster.map     the cluster that the node has joined or founded (cluster_identity.rs)
//!   password.hash   the last value of `requirepass` (declared_password/record.rs)
//!   ledger.key      signs statements in the residency ledger (ledger_key.rs)
//!   restoring       a backup is being restored into the directory (restored.rs)
//!   REJECTED        the directory is a copy (admission/rejection.rs)
//!   former.peers    addresses from before the node moved (admission/former.rs)
//!   previous-node/  the files of a removed or unused node (datadir/previous.rs)
//!   root/           copies of the identity files (identity_files.rs), and the journal's root
//!   journal/        the write-ahead log
//!   store/<shard>/  one LSM tree per shard
//!   byzantine/      one directory per byzantine space (byzantine/directory.rs)
//! ```

mod older_data;
mod previous;

use crate::cluster_identity::ClusterMembership;
use crate::config::{Cluster, Config, DEFAULT_SPACE_SHARDS};
use crate::error::ServeError;
use crate::identity_files::{self, CLUSTER_MAP, NODE, PEERS, STARTS};
use crate::known::Known;
use crate::{damage, permissions, redis_files};
use quorate_base::codec::{put_bytes, put_varint};
use quorate_base::hash::hash64;
use quorate_base::ids::NodeId;
use quorate_client::os::random;
use quorate_cluster::SpaceKind;
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_protocol::peer_session::Incarnation;
use quorate_storage::descriptors;
use serde::{Deserialize, Serialize};
use std::fs::{File, TryLockError};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The format of the data directory; `older_data.rs` reads the earlier ones.
const FORMAT: u32 = 4;

/// Shards per database other than 0 on a standalone node. They are numbered after the spaces'
/// shards and cost little while empty. Never change this: it determines where keys are stored.
const DATABASE_SHARDS: u32 = 1;

/// The file that marks an incomplete restore.
pub(crate) const RESTORING: &str = "restoring";

pub(crate) const REJECTED: &str = "REJECTED";
pub(crate) const FORMER_ADDRESSES: &str = "former.peers";
pub(crate) const PREVIOUS: &str = "previous-node";

/// An opened data directory; the lock is held as long as this lives.
pub(crate) struct DataDir {
    pub(crate) path: PathBuf,
    pub(crate) identity: Identity,
    /// The node's membership; `None` if it is standalone or in a static cluster.
    pub(crate) belongs: Option<ClusterMembership>,
    /// The directory was empty until now.
    pub(crate) is_new: bool,
    _lock: File,
}

/// The contents of `node.json`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    format: u32,
    /// A random id by which peers recognise this directory.
    pub(crate) node: u64,
    /// When this directory replaced a lost one, in Unix milliseconds; otherwise 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) replaced_at: u64,
    /// Keys the place hash and never changes; the same on all nodes of a cluster.
    pub(crate) seed: u64,
    /// The journal's identity.
    pub(crate) journal: u64,
    pub(crate) spaces: Vec<SpaceIdentity>,
    /// Only older standalone nodes have this, and nothing depends on it.
    #[serde(default, skip_serializing, rename = "databases")]
    _databases: bool,
    /// The node is a member of a byzantine space.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) byzantine: bool,
    /// The names of those spaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) byzantine_spaces: Vec<String>,
    /// Set if the directory belongs to a drill (`drill.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drill: Option<Drill>,
    /// Set in a static cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<ClusterIdentity>,
}

/// A drill's identity.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Drill {
    pub(crate) name: String,
    /// Shared by all directories of one drill.
    pub(crate) id: u64,
}

/// The static cluster and node that the data belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterIdentity {
    pub(crate) name: String,
    pub(crate) node: NodeId,
    /// Ascending.
    pub(crate) nodes: Vec<NodeId>,
}

/// A space's persistent layout.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SpaceIdentity {
    pub(crate) id: u16,
    pub(crate) name: String,
    pub(crate) prefix: String,
    pub(crate) first_shard: u32,
    pub(crate) shards: u32,
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) eventual: bool,
}

impl SpaceIdentity {
    pub(crate) fn kind(&self) -> SpaceKind {
        if self.eventual { SpaceKind::Eventual } else { SpaceKind::Strong }
    }
}

impl DataDir {
    /// Opens the directory that `config` names, creating it if missing, and locks it.
    pub(crate) fn open(config: &Config) -> Result<Self, ServeError> {
        let path = &config.data;
        let dir = |doing, source| ServeError::DataDir { doing, path: path.clone(), source };
        permissions::create_dir(path).map_err(|e| dir("create", e))?;
        let path = path.canonicalize().map_err(|e| dir("find", e))?;
        let lock = lock(&path)?;
        if path.join(RESTORING).exists() {
            return Err(ServeError::Restoring(path));
        }
        previous::finish(&path).map_err(|e| dir("move a previous node's files in", e))?;
        let stored = read_identity(&path)?;
        let is_new = stored.is_none();
        let (identity, belongs) = match stored {
            Some((identity, belongs)) => {
                (identity.matching(&path, config, belongs.as_ref())?, belongs)
            }
            None => (Identity::create(&path, config)?, ClusterMembership::read(&path)?),
        };
        if identity.has_root() {
            match identity_files::repair(&path) {
                Ok(repaired) => repaired.iter().for_each(|path| damage::log_rewritten(path)),
                Err(error) => tracing::warn!(%error, "cannot repair the identity files"),
            }
        }
        Ok(Self { path, identity, belongs, is_new, _lock: lock })
    }

    /// Sets the node's files aside, and gives the directory a new identity.
    pub(crate) fn renew(&mut self, config: &Config) -> Result<(), ServeError> {
        let (doing, path) = ("move the node's files in", self.path.clone());
        previous::set_aside(&path).map_err(|source| ServeError::DataDir { doing, path, source })?;
        (self.identity, self.belongs, self.is_new) =
            (Identity::create(&self.path, config)?, None, true);
        Ok(())
    }

    /// Wraps a directory whose lock the caller has taken.
    pub(crate) fn locked(
        path: PathBuf,
        identity: Identity,
        belongs: Option<ClusterMembership>,
        lock: File,
    ) -> Self {
        Self { path, identity, belongs, is_new: false, _lock: lock }
    }

    /// Whether its cluster map lists other nodes.
    pub(crate) fn has_peers(&self) -> bool {
        self.belongs.as_ref().is_some_and(|own| own.map.nodes.len() > 1)
    }

    /// Whether a node has served with this directory.
    pub(crate) fn was_used(&self) -> bool {
        self.journal().exists() || self.store().exists()
    }

    /// The journal's directory.
    pub(crate) fn journal(&self) -> PathBuf {
        self.path.join("journal")
    }

    /// The store's directory.
    pub(crate) fn store(&self) -> PathBuf {
        self.path.join("store")
    }
}

/// Reads and checks the identity files, changing nothing. Returns `None` for a new directory.
pub(crate) fn read_identity(
    dir: &Path,
) -> Result<Option<(Identity, Option<ClusterMembership>)>, ServeError> {
    let Some(mut identity) = Identity::read(dir)? else {
        let has_data = dir.join("journal").exists() || dir.join("store").exists();
        return if has_data { Err(ServeError::NoIdentity(dir.join(NODE))) } else { Ok(None) };
    };
    let belongs = ClusterMembership::read(dir)?;
    if let Some(belongs) = &belongs {
        identity.correct_from(belongs);
    }
    let has_met_peers = [PEERS, STARTS].iter().any(|name| dir.join(name).exists());
    if belongs.is_none() && identity.cluster.is_none() && has_met_peers {
        let reason = "it is missing, but the directory belongs to a cluster".into();
        return Err(ServeError::Identity { path: dir.join(CLUSTER_MAP), reason });
    }
    // A member's spaces are in the cluster map.
    if identity.spaces.is_empty() || belongs.is_none() && !identity.has_valid_spaces() {
        let reason = "its spaces are not numbered consecutively".into();
        return Err(ServeError::Identity { path: dir.join(NODE), reason });
    }
    Known::check(dir)?;
    Ok(Some((identity, belongs)))
}

/// Locks a data directory for as long as the result lives.
pub(crate) fn lock(path: &Path) -> Result<File, ServeError> {
    let failed = |doing, source| ServeError::DataDir { doing, path: path.to_owned(), source };
    let lock = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path.join("LOCK"))
        .map_err(|e| failed("open the lock of", e))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(ServeError::Locked(path.to_owned())),
        Err(TryLockError::Error(e)) => Err(failed("lock", e)),
    }
}

impl Identity {
    fn read(dir: &Path) -> Result<Option<Self>, ServeError> {
        let Some(bytes) = identity_files::read(dir, NODE)? else { return Ok(None) };
        let path = dir.join(NODE);
        let identity: Self = serde_json::from_slice(&bytes)
            .map_err(|e| ServeError::Identity { path: path.clone(), reason: e.to_string() })?;
        if !older_data::FORMATS.contains(&identity.format) {
            return Err(ServeError::Format { path, found: identity.format, known: FORMAT });
        }
        Ok(Some(identity))
    }

    fn has_valid_spaces(&self) -> bool {
        let next_shard = (0..).zip(&self.spaces).try_fold(0, |next: u32, (id, space)| {
            let is_valid = space.id == id && space.first_shard == next && space.shards > 0;
            next.checked_add(space.shards).filter(|_| is_valid)
        });
        next_shard.is_some()
    }

    /// Durably writes the identity in this release's format, and then the copies of all identity files.
    /// The journal must have its root.
    pub(crate) fn establish(&mut self, dir: &Path) -> std::io::Result<()> {
        Self { format: FORMAT, ..self.clone() }.save(dir)?;
        self.format = FORMAT;
        identity_files::repair(dir).map(drop)
    }

    fn create(dir: &Path, config: &Config) -> Result<Self, ServeError> {
        let file = |doing, source| ServeError::DataDir { doing, path: dir.join(NODE), source };
        config.check_prefixes().map_err(ServeError::Config)?;
        // The previous node may have written an RDB file.
        if !dir.join(PREVIOUS).exists() {
            redis_files::check_first_start(dir)?;
            redis_files::check_configured(&config.redis.data_files)?;
        }
        let mut identity = Self::new(config, ClusterIdentity::of(config)?)
            .map_err(|e| file("generate random numbers for", e))?;
        if !config.replace {
            damage::prepare_journal(dir, identity.journal)?;
        }
        identity.establish(dir).map_err(|e| file("write", e))?;
        Ok(identity)
    }

    /// Fails unless the settings fit the directory.
    fn matching(
        self,
        dir: &Path,
        config: &Config,
        belongs: Option<&ClusterMembership>,
    ) -> Result<Self, ServeError> {
        let path = dir.join(NODE);
        let cluster = ClusterIdentity::of(config)?;
        if let Some(belongs) = belongs {
            // With `--members`, a removed node joins again.
            if config.description.is_some() {
                return Ok(self);
            }
            return self.check_membership(belongs, cluster.is_some(), dir);
        }
        self.check_cluster(cluster.as_ref(), dir)?;
        // Allow a service to restart with `--replace` still set.
        if config.replace && self.replaced_at == 0 {
            return Err(ServeError::NotLost(dir.to_owned()));
        }
        let stored = self.spaces[0].shards;
        if let Some(shards) = config.shards.filter(|shards| *shards != stored) {
            tracing::warn!(
                "shards = {shards} applies only to a new data directory; the default space keeps its \
                 {stored} shards"
            );
        }
        self.with_spaces_of(config, &path)?.with_kinds_of(config, &path)
    }

    fn new(config: &Config, cluster: Option<ClusterIdentity>) -> std::io::Result<Self> {
        let seed = match &cluster {
            // All nodes need the same seed before they can communicate.
            Some(cluster) => cluster.seed(),
            None => random()?,
        };
        let mut identity = Self {
            format: FORMAT,
            node: random()?,
            replaced_at: if config.replace { milliseconds_since_1970() } else { 0 },
            seed,
            journal: random()?,
            spaces: Vec::new(),
            _databases: false,
            byzantine: false,
            byzantine_spaces: Vec::new(),
            drill: None,
            cluster,
        };
        identity.push("default", "", config.default_shards(), SpaceKind::Strong);
        for space in &config.spaces {
            identity.push(&space.name, &space.prefix, space.shards, space.kind);
        }
        Ok(identity)
    }

    /// Whether the default space has the shards that it gets without the setting `shards`.
    pub(crate) fn has_usual_shards(&self) -> bool {
        self.spaces[0].shards == DEFAULT_SPACE_SHARDS
    }

    /// Creates a new identity with a backup's key layout, given by `seed` and `spaces`. In a
    /// cluster, the map defines the spaces instead.
    pub(crate) fn restored(seed: u64, mut spaces: Vec<SpaceIdentity>) -> std::io::Result<Self> {
        let mut identity = Self { seed, ..Self::new(&Config::default(), None)? };
        if !spaces.is_empty() {
            // A backup sorts spaces by prefix; here the default space must come first.
            spaces.sort_unstable_by_key(|space| space.id);
            identity.spaces = spaces;
        }
        Ok(identity)
    }

    fn push(&mut self, name: &str, prefix: &str, shards: u32, kind: SpaceKind) {
        let first_shard = self.spaces.iter().map(|s| s.first_shard + s.shards).max().unwrap_or(0);
        let id = self.spaces.iter().map(|s| s.id + 1).max().unwrap_or(0);
        let (name, prefix) = (name.to_owned(), prefix.to_owned());
        let eventual = kind == SpaceKind::Eventual;
        self.spaces.push(SpaceIdentity { id, name, prefix, first_shard, shards, eventual });
    }

    /// Fails if the node was removed, or if the settings describe a static cluster.
    fn check_membership(
        self,
        belongs: &ClusterMembership,
        is_fixed: bool,
        dir: &Path,
    ) -> Result<Self, ServeError> {
        let name = &belongs.map.name;
        let reason = if !belongs.is_member() {
            format!(
                "its node was removed from the cluster '{name}'. To start a new node, delete \
                 the directory or choose another with --data"
            )
        } else if is_fixed {
            format!(
                "it belongs to node {} of the cluster '{name}', which is not a static cluster. \
                 Start it without --node and --peers",
                belongs.node
            )
        } else {
            return Ok(self);
        };
        Err(ServeError::Cluster { path: dir.to_owned(), reason })
    }

    /// Fails unless the stored and the configured static cluster match.
    fn check_cluster(&self, want: Option<&ClusterIdentity>, dir: &Path) -> Result<(), ServeError> {
        let reason = match (&self.cluster, want) {
            (have, want) if have.as_ref() == want => return Ok(()),
            (None, _) => "it belongs to a standalone node, which cannot become part of a static \
                 cluster. Start it without --node and --peers, then run `quorate cluster token` \
                 to add nodes"
                .into(),
            (Some(have), None) => format!(
                "it belongs to {have}. Start it with --node {} and --peers as before, or choose \
                 another directory with --data",
                have.node
            ),
            (Some(have), Some(want)) => format!(
                "it belongs to {have}, but the settings specify {want}; a static cluster's \
                 name, ids and size cannot be changed. Start it as before (addresses may \
                 change), or choose another directory with --data"
            ),
        };
        Err(ServeError::Cluster { path: dir.to_owned(), reason })
    }

    /// Hashes what all nodes of a static cluster must agree on: membership, key layout and drill.
    /// Nodes with different ids reject each other.
    pub(crate) fn cluster_id(&self) -> u64 {
        let mut bytes = Vec::new();
        for space in &self.spaces {
            put_varint(&mut bytes, u64::from(space.id));
            put_bytes(&mut bytes, space.name.as_bytes());
            put_bytes(&mut bytes, space.prefix.as_bytes());
            put_varint(&mut bytes, u64::from(space.first_shard));
            put_varint(&mut bytes, u64::from(space.shards));
        }
        hash64(self.seed ^ self.drill.as_ref().map_or(0, |drill| drill.id), &bytes)
    }

    /// Refuses a configuration whose spaces would put existing keys elsewhere.
    fn with_spaces_of(self, config: &Config, path: &Path) -> Result<Self, ServeError> {
        let have: Vec<_> = self.spaces[1..]
            .iter()
            .map(|s| (s.name.as_str(), s.prefix.as_str(), s.shards))
            .collect();
        let want: Vec<_> =
            config.spaces.iter().map(|s| (s.name.as_str(), s.prefix.as_str(), s.shards)).collect();
        let missing = have.iter().find(|s| !want.contains(s));
        let new = want.iter().find(|s| !have.contains(s));
        let Some((name, prefix, shards)) = missing.or(new) else { return Ok(self) };
        Err(ServeError::Spaces {
            path: path.to_owned(),
            space: format!("'{name}' (prefix '{prefix}', {shards} shards)"),
            stored: missing.is_some(),
        })
    }

    /// Rejects a configuration that changes a space's consistency.
    fn with_kinds_of(self, config: &Config, path: &Path) -> Result<Self, ServeError> {
        for wanted in &config.spaces {
            let stored = self.spaces.iter().find(|stored| stored.name == wanted.name);
            if let Some(stored) = stored.filter(|stored| stored.kind() != wanted.kind) {
                return Err(ServeError::Consistency {
                    path: path.to_owned(),
                    space: wanted.name.clone(),
                    stored: stored.kind().name(),
                    wanted: wanted.kind.name(),
                });
            }
        }
        Ok(self)
    }

    pub(crate) fn save(&self, dir: &Path) -> std::io::Result<()> {
        let text =
            serde_json::to_vec_pretty(&self.in_own_format()).expect("plain values become JSON");
        identity_files::write(dir, NODE, &text)
    }

    /// Returns the data set's id in backups. The nodes of a static cluster share it; a drill gets
    /// its own.
    pub(crate) fn origin(&self) -> u64 {
        if self.cluster.is_some() { self.cluster_id() } else { self.node }
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation { id: self.node, replaced_at: self.replaced_at }
    }

    /// Returns the map from keys to shards. A standalone node has shards for every database.
    pub(crate) fn map(&self) -> SpaceMap {
        let spaces = self.spaces.iter();
        let spaces =
            spaces.map(|s| SpaceShards::equal(s.id, s.prefix.as_bytes(), s.first_shard, s.shards));
        let map = SpaceMap::new(spaces.collect(), self.seed);
        if self.cluster.is_some() { map } else { map.with_databases(DATABASE_SHARDS) }
    }
}

impl ClusterIdentity {
    fn of(config: &Config) -> Result<Option<Self>, ServeError> {
        let cluster = config.cluster().map_err(ServeError::Config)?;
        Ok(cluster.as_ref().map(Self::from))
    }

    /// Derives the key of the place hash from the cluster's name and node ids.
    fn seed(&self) -> u64 {
        let mut bytes = self.name.clone().into_bytes();
        for node in &self.nodes {
            bytes.extend_from_slice(&node.to_le_bytes());
        }
        hash64(self.name.len() as u64, &bytes)
    }
}

impl From<&Cluster> for ClusterIdentity {
    fn from(cluster: &Cluster) -> Self {
        Self { name: cluster.name.clone(), node: cluster.node, nodes: cluster.nodes() }
    }
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let nodes = self.nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        write!(f, "node {} of the cluster '{}' (nodes {nodes})", self.node, self.name)
    }
}

/// Replaces a file atomically and durably, with mode 0600.
pub(crate) fn write_file(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let unfinished = path.with_extension("tmp");
    // A leftover temporary file may have other permissions.
    let _ = std::fs::remove_file(&unfinished);
    let mut file = descriptors::retry(|| {
        File::options().write(true).create_new(true).mode(0o600).open(&unfinished)
    })?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&unfinished, path)?;
    descriptors::open(path.parent().expect("a file has a directory"))?.sync_all()
}

// serde requires this signature.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

// serde requires this signature.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_false(flag: &bool) -> bool {
    !*flag
}

/// At least 1, however wrong the clock is.
pub(crate) fn milliseconds_since_1970() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(1, |since| (since.as_millis() as u64).max(1))
}
