//! Which nodes a cluster-aware client is told about.
//!
//! A slot map sends keys of every space to one master. So under residency rules it shows only the nodes that
//! may serve the same keys as the one that was asked. These agree on who stands in for the other leaders.

use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_node_context::context::Context;

/// Whether this node's slot map may include `node`.
pub fn is_shown(cx: &Context, node: NodeId) -> bool {
    let Some(map) = cx.topology.cluster_map().filter(|map| map.rule_index.has_rules) else {
        return true;
    };
    let mut nodes = [cx.links.node].into_iter().chain(map.nodes.keys().copied());
    nodes
        .find(|it| map.may_serve_keys(*it, Some(0)))
        .is_none_or(|it| map.rule_index.are_alike(it, node))
}

/// Returns the master of a shard's slots, given its leader. `None` leaves them with this node.
pub fn master(cx: &Context, shard: ShardId, leader: Option<NodeId>) -> Option<NodeId> {
    if is_shown(cx, leader.unwrap_or(cx.links.node)) {
        return leader;
    }
    let members = cx.topology.cluster_map()?.nodes.iter();
    let shown = members.filter(|(node, _)| is_shown(cx, **node));
    let ranked =
        Vec::from_iter(shown.map(|(node, it)| ((!cx.links.reaches(*node), it.draining), *node)));
    let best = ranked.iter().min()?.0;
    let candidates = Vec::from_iter(ranked.iter().filter(|it| it.0 == best));
    Some(candidates[shard as usize % candidates.len()].1)
}
