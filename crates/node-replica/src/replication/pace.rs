//! Passes to each log how far away its voters are, and which of them should lead.

use crate::shards::Shards;
use quorate_base::{Millis, ShardId};

use quorate_log::Proximity;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;

/// The groups that a slow core serves at the default pace. A start or a failover wakes all at once, and
/// their heartbeats and votes must not delay each other until they time out.
const GROUPS_PER_STEP: usize = 1_250;

/// The time to handle a message of each of [`GROUPS_PER_STEP`] groups, which the default pace allows for.
const STEP_MS: Millis = 75;

/// Updates all logs, including sleeping ones, after a round trip has changed.
pub fn update_all(shards: &mut Shards, topology: &Topology, links: &Links) {
    for shard in shards.ids() {
        if shards.hosts(shard) {
            update(shards, topology, links, shard);
            shards.mark_ready(shard);
        }
    }
}

/// Updates a log if its members or the cluster map have changed. A follower that hears its leader is
/// never ticked.
#[inline]
pub(crate) fn follow_changes(
    shards: &mut Shards,
    topology: &Topology,
    links: &Links,
    shard: ShardId,
) {
    let map = topology.cluster_map().map_or(0, |map| map.version);
    let inputs = (shards[shard].log.members_index(), map);
    if std::mem::replace(&mut shards.replica(shard).paced, inputs) != inputs {
        update(shards, topology, links, shard);
    }
}

/// Updates one log. This also precedes each tick, for new logs.
pub fn update(shards: &mut Shards, topology: &Topology, links: &Links, shard: ShardId) {
    let map = topology.cluster_map();
    let steps = shards.groups().div_ceil(GROUPS_PER_STEP) as Millis;

    let preferred = map.and_then(|map| map.leader_region(shard));
    let region_of = |node| Some(map?.nodes.get(&node)?.region.as_str());
    shards[shard].log.set_proximity(&|node| Proximity {
        round_trip_ms: links.round_trip_ms(node).unwrap_or(0),
        queueing_ms: if steps > 1 { steps * STEP_MS } else { 0 },
        is_preferred: preferred.is_some() && region_of(node) == preferred,
    });
}
