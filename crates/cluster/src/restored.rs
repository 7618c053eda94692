//! The cluster map of a one-node cluster that is restored from a backup.
//!
//! It keeps the original's spaces, users and functions, but no identity or credentials, so nodes of
//! the two clusters never accept each other.

use super::ca::CaState;
use super::definitions::{Change, Definitions};
use super::{ClusterMap, LEVEL, MAP_KEY, Member};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_data::table::{Flush, Table};
use quorate_data::{Db, Expiry, Keyspace};

/// The shard of the meta group, restored.
pub struct MetaShard {
    shard: ShardId,
    db: Db,
}

impl MetaShard {
    /// Opens the shard stored in `table`. `seed` is the cluster's hash seed.
    pub fn new(shard: ShardId, seed: u64, table: Box<dyn Table>) -> Result<Self, String> {
        let spaces = vec![SpaceShards::equal(0, b"".as_slice(), 0, 1)];
        let mut db = Db::new(SpaceMap::new(spaces, seed).with_meta(shard));
        let mut keyspace = Box::new(Keyspace::new(shard, seed, table));
        keyspace.load_requests().map_err(|error| error.to_string())?;
        db.insert(keyspace);
        Ok(Self { shard, db })
    }

    /// Reads the stored cluster map.
    pub fn map(&mut self) -> Result<ClusterMap, String> {
        let bytes = self.db.string(MAP_KEY).map_err(|error| error.to_string())?;
        let map = ClusterMap::decode(bytes.ok_or("the cluster had no map yet")?);
        map.filter(|map| map.level <= LEVEL).ok_or_else(|| {
            "the cluster map was written by a newer release: restore it with that release".into()
        })
    }

    /// Returns a flush that stores `map` in the table, as if by the next log entry.
    pub fn replace(mut self, map: &ClusterMap, now: Millis) -> Result<Flush, String> {
        let keyspace = self.db.shard(self.shard);
        let (next, term) = (keyspace.durable().applied + 1, keyspace.durable().term.max(1));
        keyspace.begin_batch(next, now);
        let set = self.db.set_string(MAP_KEY, &map.encode(), Expiry::Never, false);
        set.map_err(|error| error.to_string())?;
        Ok(self.db.shard(self.shard).flush_now(next, term))
    }
}

/// Returns definitions that no longer follow a Redis server, if these do. Its next full sync would replace
/// what was restored.
fn without_source(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut definitions =
        Definitions::decode(bytes).filter(|it| it.authority().server.is_some())?;
    Change::Follow(None).apply(&mut definitions).ok()?;
    Some(definitions.encode())
}

/// Returns the flush that ends following, if a restored standalone node has stored that in this shard.
pub fn stop_following(mut keyspace: Keyspace, now: Millis) -> Result<Option<Flush>, String> {
    keyspace.load_metadata().map_err(|error| error.to_string())?;
    let Some(definitions) = without_source(keyspace.metadata().1) else { return Ok(None) };
    keyspace.load_requests().map_err(|error| error.to_string())?;
    let (next, term) = (keyspace.durable().applied + 1, keyspace.durable().term);
    keyspace.begin_batch(next, now);
    keyspace.set_metadata(&definitions);
    Ok(Some(keyspace.flush_now(next, term)))
}

impl ClusterMap {
    /// Turns this into the map of a new cluster whose only node, `own`, hosts all shards. Returns
    /// the node's id. `id` must be random, and the caller must set new `secrets`.
    pub fn become_restored(&mut self, id: u64, own: Member) -> NodeId {
        self.id = id;
        self.version += 1;
        // Use a fresh node id: the shards may refer to nodes of the original.
        self.last_node += 1;
        self.nodes = [(self.last_node, own)].into();
        self.tokens.clear();
        self.secrets.clear();
        self.founding_nodes = 0;
        self.ca = CaState::default();
        self.give_shards_to(self.last_node);
        self.restore_rules(self.last_node);
        if let Some(definitions) = without_source(&self.functions.1) {
            self.functions = (self.version, definitions);
        }
        self.last_node
    }

    /// Returns the spaces whose restrictions exclude `region` but are not strict. The restored
    /// node serves them anyway.
    pub fn spaces_elsewhere(&self, region: &str) -> Vec<&str> {
        let is_elsewhere = |regions: &[String]| {
            !regions.is_empty() && !regions.iter().any(|allowed| allowed == region)
        };
        let spaces =
            self.spaces.iter().filter(|it| it.residency.is_none() && is_elsewhere(&it.regions));
        spaces.map(|space| space.name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definitions::Server;
    use crate::{Space, Token};
    use quorate_data::table::NoTable;

    #[test]
    fn a_restored_cluster_follows_no_source() {
        let (mut definitions, server) =
            (Definitions::default(), Server { node: 1, host: "old".into(), port: 6379 });
        Change::Follow(Some(server)).apply(&mut definitions).unwrap();
        let mut map = ClusterMap { functions: (0, definitions.encode()), ..ClusterMap::default() };
        map.become_restored(2, Member::default());
        assert!(Definitions::decode(&map.functions.1).unwrap().authority().server.is_none());
    }

    #[test]
    fn a_restored_map_drops_the_identity_of_the_original() {
        let space = |id, name: &str, prefix: &[u8], regions: &[&str]| Space {
            id,
            name: name.into(),
            prefix: prefix.into(),
            first: u32::from(id),
            shards: 1,
            replicas: 3,
            regions: regions.iter().map(|&region| region.into()).collect(),
            ..Space::default()
        };
        let node = |name: &str| Member { name: name.into(), ..Member::default() };
        let mut map = ClusterMap {
            version: 7,
            id: 1,
            seed: 9,
            meta: 2,
            last_node: 3,
            nodes: [(1, node("a")), (3, node("c"))].into(),
            spaces: vec![space(0, "default", b"", &[]), space(1, "people", b"user:", &["eu"])],
            founders: [(3, 1)].into(),
            tokens: vec![Token { hash: vec![1], expires: 1, ..Token::default() }],
            secrets: b"key".to_vec(),
            ..ClusterMap::default()
        };
        let original = map.link_id();
        assert_eq!(map.become_restored(2, node("new")), 4);
        assert_ne!(map.link_id(), original);
        assert_eq!(map.nodes.keys().collect::<Vec<_>>(), [&4]);
        assert_eq!((map.founders[&3], map.version), (4, 8));
        assert!(map.tokens.is_empty() && map.secrets.is_empty());
        assert_eq!(
            (map.spaces_elsewhere("us"), map.spaces_elsewhere("eu").len()),
            (vec!["people"], 0)
        );

        let meta = || MetaShard::new(2, 9, Box::new(NoTable)).unwrap();
        assert!(meta().map().is_err());
        let flush = meta().replace(&map, 5).unwrap();
        assert_eq!((flush.shard, flush.mark.applied, flush.mark.keys), (2, 1, 1));
    }
}
