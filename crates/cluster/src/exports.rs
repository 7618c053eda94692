//! What residency rules mean for data that enters or leaves a cluster without crossing a link:
//! backups, restores, imports and a followed Redis server.

use super::definitions::Definitions;
use super::known::KnownMap;
use super::replica_sets::ReplicaSet;
use super::{ClusterMap, Space, regions};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Space {
    /// Whether the space is strict, and its data may not be in `region`.
    pub fn forbids(&self, region: &str) -> bool {
        self.strict_regions().is_some_and(|allowed| !regions::allows(allowed, region))
    }

    /// Describes the rule of a strict space, for messages.
    pub fn describe_rule(&self) -> String {
        format!("space '{}' is confined to {}", self.name, self.regions.join(", "))
    }
}

impl ClusterMap {
    /// Returns the space that a key's internal name, or a prefix, falls in.
    pub fn space_covering(&self, key: &[u8]) -> Option<&Space> {
        let matching = self.spaces.iter().filter(|space| key.starts_with(&space.prefix));
        matching.max_by_key(|space| space.prefix.len())
    }

    /// Returns the shards that a backup in `region` holds, or why it has to wait.
    pub fn shards_for_backup(&self, region: &str) -> Result<Vec<ShardId>, ErrorReply> {
        let known = KnownMap::new(Arc::new(self.clone()));
        known.check_separated(region)?;
        let shards = self.shards_in_use().into_iter();
        Ok(shards.filter(|shard| known.forbidding(*shard, region).is_none()).collect())
    }

    /// Empties the strict spaces that a backup left out; `has` says which shards it holds. Their shards
    /// are founded again, by the first node that is in their regions.
    pub fn empty_left_out(&mut self, has: impl Fn(ShardId) -> bool) {
        let known = KnownMap::new(Arc::new(self.clone()));
        let mut missing: BTreeSet<ShardId> = self.shards_in_use();
        missing.retain(|shard| !has(*shard) && known.strict_space_of_shard(*shard).is_some());
        for migration in known.moving.iter().filter(|it| missing.contains(&it.from)) {
            self.complete_migration(migration.id);
        }
        self.forget_ended_replica_sets();
        self.founders.retain(|shard, _| !missing.contains(shard));
        for &shard in missing.intersection(&self.shards_in_use()) {
            self.founders.insert(shard, self.last_node);
            self.copies.entry(shard).and_modify(|copies| *copies = ReplicaSet::default());
        }
    }

    /// Adapts the rules to a restored cluster, whose only node is `node`.
    pub(super) fn restore_rules(&mut self, node: NodeId) {
        for space in &mut self.spaces {
            if space.forbids(&self.nodes[&node].region) {
                for shard in space.places().shards() {
                    // A node of the original, so it is replaced as a founder that is gone.
                    self.founders.entry(shard).and_modify(|founder| *founder = node - 1);
                }
            }
            if space.residency.is_none()
                && !regions::allows(&space.regions, &self.nodes[&node].region)
            {
                // Its files are wiped once nodes inside have joined.
                space.relocation = Some(Default::default());
            }
            let rules = space.residency.iter_mut().chain(&mut space.relocation);
            rules.for_each(|rule| rule.confirmed.clear());
        }
    }

    /// Rejects a map in which an outside node receives all keys of a Redis server.
    pub(super) fn check_follower(&self) -> Result<(), ErrorReply> {
        let conflict = || {
            self.rules().next()?;
            let node = Definitions::decode(&self.functions.1)?.authority().server?.node;
            let member = self.nodes.get(&node)?;
            Some((member, self.spaces.iter().find(|space| space.forbids(&member.region))?))
        };
        let Some((member, space)) = conflict() else { return Ok(()) };
        Err(error_reply!(
            "RESIDENCY node '{}' cannot follow a Redis server while {}; send REPLICAOF to a node \
             there, or end it with REPLICAOF NO ONE",
            member.name,
            space.describe_rule()
        ))
    }
}

impl KnownMap {
    /// Returns the shard's space if its data may not be in `region`.
    pub fn forbidding(&self, shard: ShardId, region: &str) -> Option<&Space> {
        self.strict_space_of_shard(shard).filter(|space| space.forbids(region))
    }

    /// Fails while shards that are allowed in `region` may have data of a space that is not.
    pub fn check_separated(&self, region: &str) -> Result<(), ErrorReply> {
        let pending = self.spaces.iter().filter(|it| it.forbids(region) && !it.is_enforced());
        let crossing = self.moving.iter().filter_map(|migration| {
            self.forbidding(migration.from, region).xor(self.forbidding(migration.to, region))
        });
        let Some(space) = pending.chain(crossing).next() else { return Ok(()) };
        Err(error_reply!(
            "TRYAGAIN a backup outside {} waits until the change of the strict space '{}' is \
             complete; see `quorate residency show`",
            space.regions.join(", "),
            space.name
        ))
    }
}
