//! The metrics of regions and bounded reads. They have samples only where those are in use.

use super::Metrics;
use quorate_cluster::locality::Leaders;
use quorate_cluster::status::{Fallback, NodeStatus, Role, ShardStatus, SpaceStatus};

pub(super) fn all(status: &NodeStatus, out: &mut Metrics) {
    placement(status, out);
    stale_reads(status, out);
    let name = "space_unavailable_shards";
    out.family(name, "gauge", "Shards with no reachable majority, leader or eventual replica.");
    let listed = status.availability.iter().filter(|it| status.space(it.id).is_some());
    for space in listed.filter(|_| status.node != 0) {
        let shards =
            (space.without_quorum + space.without_leader).max(status.without_copy_in(space.id));
        out.sample(name, &[("space", &space.name)], shards);
    }
}

fn placement(status: &NodeStatus, out: &mut Metrics) {
    let members = status.cluster.as_ref().map_or(&[][..], |map| &map.nodes);
    let region = members.iter().find(|it| it.node == status.node).map_or("", |it| &it.region);
    let strong = || status.spaces.iter().filter(|it| !region.is_empty() && !it.is_eventual());
    let count = |space: &SpaceStatus, which: &dyn Fn(&ShardStatus) -> bool| {
        status.shards.iter().filter(|it| it.space == space.id && which(it)).count()
    };
    let votes = |shard: &ShardStatus| shard.voter_nodes.contains(&status.node);
    out.family("space_leaders", "gauge", "Shards led by this node, with the space's setting.");
    for space in strong() {
        let wanted = space.locality.as_ref().map_or(Leaders::Any.name(), |it| &it.leaders);
        let labels = [("space", &*space.name), ("region", region), ("wanted", wanted)];
        out.sample("space_leaders", &labels, count(space, &|it| it.role == Role::Leader));
    }
    out.family("space_voters", "gauge", "Voters on this node, including leaders.");
    for space in strong() {
        out.sample(
            "space_voters",
            &[("space", &space.name), ("region", region)],
            count(space, &votes),
        );
    }
    out.family("space_readers", "gauge", "Readers on this node.");
    for space in strong() {
        if space.locality.iter().flat_map(|it| &it.readers).any(|it| it == region) {
            let readers = count(space, &|it| !votes(it));
            out.sample("space_readers", &[("space", &space.name), ("region", region)], readers);
        }
    }
    out.family("peer_info", "gauge", "Always 1; the labels give the regions at both ends.");
    for peer in members.iter().filter(|it| it.node != status.node && !it.region.is_empty()) {
        let node = peer.node.to_string();
        out.sample(
            "peer_info",
            &[("peer", &node), ("region", region), ("peer_region", &peer.region)],
            1,
        );
    }
}

fn stale_reads(status: &NodeStatus, out: &mut Metrics) {
    let used = || status.spaces.iter().filter(|space| space.stale_reads.total() > 0);
    let name = "stale_reads_total";
    out.family(name, "counter", "Reads with a staleness bound, by who answered.");
    for space in used() {
        let reads = &space.stale_reads;
        for (route, count) in
            [("local", reads.local), ("nearer", reads.nearer), ("leader", reads.leader)]
        {
            out.sample(name, &[("space", &space.name), ("route", route)], count);
        }
    }
    let name = "stale_read_fallbacks_total";
    out.family(name, "counter", "Reads with a staleness bound that went to the leader.");
    for space in used() {
        for &reason in Fallback::ALL {
            let labels = [("space", &*space.name), ("reason", reason.name())];
            out.sample(name, &labels, space.stale_reads.count(reason));
        }
    }
}
