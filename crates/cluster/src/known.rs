//! An immutable cluster map with indexes for frequent per-shard queries.

use super::residency::RuleIndex;
use super::{ClusterMap, Space, elections};
use quorate_base::{ShardId, SpaceId};
use quorate_data::database::DATABASES;
use quorate_data::place::SpaceMap;
use quorate_log::ElectionRule;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

/// A cluster map whose per-shard queries do not scan its spaces, shards or migrations.
#[derive(Debug)]
pub struct KnownMap {
    map: Arc<ClusterMap>,
    places: SpaceMap,
    /// Sources and targets of migrations; true for a source that has not finished.
    moving: BTreeMap<ShardId, bool>,
    /// The ids of unfinished migrations.
    migrations: BTreeSet<u64>,
    /// The databases that can be used.
    databases: [bool; DATABASES as usize],
    pub rule_index: RuleIndex,
}

impl KnownMap {
    pub fn new(map: Arc<ClusterMap>) -> Self {
        let mut moving: BTreeMap<ShardId, bool> = BTreeMap::new();
        for migration in &map.moving {
            *moving.entry(migration.from).or_default() |= !migration.done;
            moving.entry(migration.to).or_default();
        }
        let under_way = map.moving.iter().filter(|migration| !migration.done);
        let migrations = under_way.map(|migration| migration.id).collect();
        let mut databases = [false; DATABASES as usize];
        for space in map.spaces.iter().filter(|space| !space.preparing) {
            databases[usize::from(space.database())] = true;
        }
        Self {
            places: map.places(),
            rule_index: RuleIndex::new(&map),
            map,
            moving,
            migrations,
            databases,
        }
    }

    /// Whether keys of a database can be stored.
    pub fn has_database(&self, database: u8) -> bool {
        self.databases[usize::from(database)]
    }

    /// Returns the underlying map.
    pub fn shared(&self) -> &Arc<ClusterMap> {
        &self.map
    }

    /// Returns the space of `shard`, or `None` for the meta group.
    pub fn space_of(&self, shard: ShardId) -> Option<&Space> {
        self.space(self.places.space_of_shard(shard)?.id)
    }

    /// Returns the space of a key, by its internal name.
    pub fn space_of_key(&self, key: &[u8]) -> Option<&Space> {
        self.space(self.places.space_of(key).id)
    }

    fn space(&self, id: SpaceId) -> Option<&Space> {
        let at = self.map.spaces.binary_search_by_key(&id, |space| space.id);
        at.ok().map(|at| &self.map.spaces[at])
    }

    /// Returns the shard's election rule.
    pub fn elections_of(&self, shard: ShardId) -> ElectionRule {
        if shard == self.meta {
            return elections::OF_META_GROUP;
        }
        self.space_of(shard).map_or(ElectionRule::Raft, |space| space.elections)
    }

    /// Returns the first and last slot of `shard`, or `None` if it belongs to no space.
    pub fn slots(&self, shard: ShardId) -> Option<(u16, u16)> {
        self.places.slots(shard)
    }

    /// Whether a shard is the meta group, belongs to a space or takes part in a migration.
    pub fn is_in_use(&self, shard: ShardId) -> bool {
        shard == self.meta || self.is_moving(shard) || self.slots(shard).is_some()
    }

    /// Whether a shard will still own slots once all migrations finish.
    pub fn stays(&self, shard: ShardId) -> bool {
        self.slots(shard).is_some() && self.space_of(shard).is_some_and(|space| !space.leaving)
    }

    /// Whether a shard belongs to a space that is dropped together with its keys.
    pub fn discards(&self, shard: ShardId) -> bool {
        self.is_moving(shard) && self.space_of(shard).is_some_and(|space| space.discards)
    }

    /// Whether a shard has ended: its keys have migrated and its transactions are resolved.
    pub fn is_over(&self, shard: ShardId) -> bool {
        shard < self.next_shard() && !self.is_in_use(shard)
    }

    /// Whether a shard of a space has been founded, and so can no longer be replaced.
    pub fn is_founded(&self, shard: ShardId) -> bool {
        self.slots(shard).is_some() && !self.founders.contains_key(&shard)
    }

    /// Whether a shard is the source or target of a migration.
    pub fn is_moving(&self, shard: ShardId) -> bool {
        self.moving.contains_key(&shard)
    }

    /// Whether a shard is the source of an unfinished migration.
    pub fn is_migration_source(&self, shard: ShardId) -> bool {
        self.moving.get(&shard).is_some_and(|gives| *gives)
    }

    /// Whether this map records the migration as complete.
    pub fn is_migration_complete(&self, id: u64) -> bool {
        id <= self.last_migration && !self.migrations.contains(&id)
    }

    /// Whether a migration has begun and not ended.
    pub fn is_migrating(&self, id: u64) -> bool {
        self.migrations.contains(&id)
    }

    /// Equal in two maps only if the same migrations have begun and ended in both.
    pub fn migration_epoch(&self) -> MigrationEpoch {
        MigrationEpoch { last: self.last_migration, pending: self.migrations.len() as u64 }
    }
}

impl Deref for KnownMap {
    type Target = ClusterMap;

    fn deref(&self) -> &ClusterMap {
        &self.map
    }
}

/// Changes whenever the cluster map begins or ends a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationEpoch {
    /// The id of the latest migration.
    pub last: u64,
    /// How many have not ended.
    pub pending: u64,
}
