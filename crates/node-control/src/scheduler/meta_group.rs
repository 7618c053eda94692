//! Chooses the members of the meta group, spread over regions first and zones second.

use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use quorate_log::Members;
use quorate_placement::spread;
use quorate_placement::spread::Site;
use std::collections::BTreeMap;

/// Returns the most crowded voter that one of the `spare` nodes would replace with a better spread.
/// The leader `own` goes last.
pub(crate) fn crowded_voter(
    map: &ClusterMap,
    voters: &[NodeId],
    spare: &[NodeId],
    own: NodeId,
) -> Option<NodeId> {
    let replaceable = voters.iter().filter_map(|&voter| {
        let others = Vec::from_iter(voters.iter().copied().filter(|other| *other != voter));
        let now = crowding(map, &others, voter);
        let improves = spare.iter().any(|node| crowding(map, &others, *node) < now);
        improves.then_some((now, voter != own, voter))
    });
    replaceable.max().map(|(.., voter)| voter)
}

/// Yields the `spare` nodes in the order in which they best extend `members`.
pub(crate) fn newcomers(
    map: &ClusterMap,
    members: Vec<NodeId>,
    spare: &[NodeId],
) -> impl Iterator<Item = NodeId> {
    spread::extend(members, spare, |node| site(map, node))
}

fn crowding(map: &ClusterMap, others: &[NodeId], node: NodeId) -> (usize, usize) {
    spread::crowding(site(map, node), others.iter().map(|other| site(map, *other)))
}

fn site(map: &ClusterMap, node: NodeId) -> Site<'_> {
    (&map.nodes[&node].region, &map.nodes[&node].zone)
}

/// Returns the desired number of meta group voters. `replicas` is the most that any space asks for.
pub(crate) fn wanted_voters(
    map: &ClusterMap,
    is_eligible: impl Fn(NodeId) -> bool,
    replicas: usize,
) -> usize {
    let mut regions: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, member) in map.nodes.iter().filter(|(node, _)| is_eligible(**node)) {
        *regions.entry(&member.region).or_default() += 1;
    }
    let voter_regions = map.spaces.iter().map(|space| space.voter_regions().len());
    spread::meta_voters(&Vec::from_iter(regions.into_values()), voter_regions, replicas)
}

/// A node's suitability for the meta group.
pub(crate) struct Suitability {
    /// It may have a replica.
    pub(crate) stays: bool,
    /// It is reachable.
    pub(crate) here: bool,
    /// Its replica is nearly caught up.
    pub(crate) near: bool,
}

/// Returns the next membership on the way to `wanted` voters, or `None` if no change is due.
pub(crate) fn next_members(
    members: &Members,
    wanted: usize,
    standing: impl Fn(NodeId) -> Suitability,
    nodes: impl Iterator<Item = NodeId>,
) -> Option<Members> {
    let keep = |node: &NodeId| standing(*node).stays;
    let mut voters: Vec<NodeId> = members.voters.iter().copied().filter(keep).collect();
    let learners: Vec<NodeId> = members.learners.iter().copied().filter(keep).collect();
    let ready = |node: &NodeId| {
        let standing = standing(*node);
        standing.near && standing.here
    };
    // Add all learners first and promote them together, so that the number of voters is never even
    // in between.
    let missing = wanted.saturating_sub(voters.len());
    let mut next = Members { learners: learners.clone(), ..Members::default() };
    let here = |node: &NodeId| standing(*node).here;
    let newcomers = nodes
        .filter(|node| !voters.contains(node) && !learners.contains(node) && here(node))
        .take(missing.saturating_sub(learners.len()));
    next.learners.extend(newcomers);
    let promoted: Vec<NodeId> = learners.iter().copied().filter(ready).take(missing).collect();
    if promoted.len() == missing {
        voters.truncate(wanted);
        voters.extend(&promoted);
        next.learners.retain(|node| !promoted.contains(node));
        if missing == 0 || voters.len() == wanted {
            next.learners.clear();
        }
        next.voters = voters;
    } else {
        next.voters.clone_from(&members.voters);
    }
    // The new membership must have a live majority.
    let alive = next.voters.iter().filter(|node| **node != 0 && ready(node)).count();
    for list in [&mut next.voters, &mut next.learners] {
        list.sort_unstable();
    }
    let changed = (&next.voters, &next.learners) != (&members.voters, &members.learners);
    (changed && alive * 2 > next.voters.len()).then_some(next)
}
