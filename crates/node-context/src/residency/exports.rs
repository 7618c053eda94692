//! Rejects the backups and transfers of whole data sets that would break a residency rule.
//!
//! The client's node checks by its own map. That suffices, because no rule is enforced before every
//! node knows it.

use crate::topology::Topology;
use quorate_base::ShardId;
use quorate_cluster::ClusterMap;
use quorate_cluster::residency::outside;
use quorate_resp::{ErrorReply, error_reply};

/// Checks that this node may write the keys of all spaces to a file.
pub fn check_all_keys(topology: &Topology) -> Result<(), ErrorReply> {
    let Some(map) = topology.cluster_map() else { return Ok(()) };
    map.stored_elsewhere(topology.node()).map_or(Ok(()), |space| Err(outside(map, space)))
}

/// Checks that the keys of all spaces may pass through this node's memory.
pub fn check_follower(topology: &Topology) -> Result<(), ErrorReply> {
    let Some(map) = topology.cluster_map() else { return Ok(()) };
    map.any_excluding(topology.node()).map_or(Ok(()), |space| Err(outside(map, space)))
}

/// Checks an archiver's request for a shard or, without one, whether this node can serve its backup.
pub fn check_archiver(
    topology: &Topology,
    (is_runtime, region): (bool, Option<&str>),
    shard: Option<ShardId>,
) -> Result<(), ErrorReply> {
    let Some(map) = topology.cluster_map() else { return Ok(()) };
    if is_runtime {
        // The runtime is writing an RDB file.
        return check_all_keys(topology);
    }
    let Some((strict, _)) = map.rules().next() else { return Ok(()) };
    let Some(region) = region else {
        return Err(error_reply!(
            "RESIDENCY {}; say where the archiver and its repository are with its option \
             `--region REGION`, and upgrade the archiver if it lacks that option",
            strict.describe_rule()
        ));
    };
    let Some(shard) = shard else {
        let named = || map.rules().flat_map(|(space, _)| &space.regions);
        if let Some(meant) = named().find(|it| it.eq_ignore_ascii_case(region))
            && named().all(|it| it != region)
        {
            return Err(error_reply!(
                "RESIDENCY no rule has the region '{region}'; did you mean '{meant}'?"
            ));
        }
        let mut held = map.rules().map(|(space, _)| space).filter(|it| !it.forbids(region));
        let excluding = held.find(|space| !map.is_inside(&space.regions, topology.node()));
        return excluding.map_or(Ok(()), |space| Err(outside(map, space)));
    };
    if let Some(space) = map.forbidding(shard, region) {
        return Err(error_reply!(
            "RESIDENCY {}, and the backup is in {region}",
            space.describe_rule()
        ));
    } else if !map.is_in_use(shard) {
        // The map does not say which space an ended shard belonged to.
        return Err("ERR There is no such shard".into());
    }
    // `RuleCheck` rejects the request if this node is outside.
    map.check_separated(region)
}

/// Returns a map with only the spaces and this node, by which tools check keys before they send them.
pub fn rules(topology: &Topology) -> Option<ClusterMap> {
    let (map, node) = (topology.cluster_map()?, topology.node());
    let nodes = [(node, map.nodes.get(&node)?.clone())].into();
    Some(ClusterMap {
        id: map.id,
        level: map.level,
        meta: map.meta,
        nodes,
        spaces: map.spaces.clone(),
        ..ClusterMap::default()
    })
}
