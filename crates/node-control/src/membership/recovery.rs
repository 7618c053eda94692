//! Manual recovery from the permanent loss of a majority of a shard's replicas.
//!
//! Recovery is never automatic, because the cluster cannot know that an unresponsive node will not
//! return. `quorate recover` surveys the surviving nodes, shows what will be lost, and then:
//!
//! 0. recreates the meta group from a node's stored map, if it has no replica left;
//! 1. makes the replica with the newest log the sole voter of each shard without a majority
//!    (`Log::force_sole_voter`); the planner then adds replicas;
//! 2. forgets the lost nodes, so that none can return with stale data;
//! 3. recreates, empty, each shard that has no replica left.
//!
//! Steps 1 and 3 are refused at a node outside the shard's regions, unless the operator forces them.
//! They cannot be forced for a strict space.
//!
//! The newest log, by last term and then length, holds everything that any survivor knows to be
//! committed, because an entry committed in one term is in the logs of all later leaders.

use crate::host::HasControl;
use crate::membership::Membership;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_node_replica::hosting::Locations;
use quorate_node_replica::hosting::lifecycle::{hosting, reaches_quorum};
use quorate_node_replica::replication::replica::Phase;
use quorate_node_replica::shards::shard::Shard;

/// Returns one line of recovery state for each of this worker's strong shards.
pub fn recovery_lines(worker: &Stack<impl HasControl>) -> Vec<(u64, String)> {
    let Some(map) = worker.cx.topology.cluster_map() else { return Vec::new() };
    let line = |local: &quorate_node_replica::shards::shard::Shard| {
        let replica = local.replica.as_ref()?;
        let shard = local.id;
        let is_usable = matches!(replica.phase, Phase::Serving);
        let whole = is_usable && !local.log.is_lost();
        let last = local.log.last_index();
        let members: Vec<String> = replica.locations.all().map(|node| node.to_string()).collect();
        let text = format!(
            "shard={shard} meta={} holds={} whole={} quorum={} term={} last={last} members={} \
                 restricted={} allowed={} founded={}{}{}{} commit={}",
            u8::from(worker.replicas.shards.db.map().meta() == Some(shard)),
            u8::from(replica.is_here()),
            u8::from(whole),
            u8::from(reaches_quorum(worker, shard)),
            local.log.term_at(last).unwrap_or(0),
            members.join(","),
            u8::from(!map.regions_of(shard).is_empty()),
            u8::from(map.region_allows(shard, worker.cx.links.node)),
            u8::from(map.is_founded(shard)),
            map.strict_space_of_shard(shard).map_or("", |_| " strict=1"),
            if lacks_leader(&worker.cx, local) { " leaderless=1" } else { "" },
            if is_usable && !whole { " usable=1" } else { "" },
            local.log.commit(),
        );
        Some((u64::from(shard), text))
    };
    let in_use =
        worker.replicas.shards.iter().filter(|local| match worker.cx.topology.kind(local.id) {
            SpaceKind::Strong => !map.is_over(local.id),
            SpaceKind::Eventual => false,
        });
    in_use.filter_map(line).collect()
}

/// Recovers a shard from the local replica, or as an empty shard if `empty`. Returns `None` if
/// this worker is not the shard's home.
pub fn recover_shard(
    worker: &mut Stack<impl HasControl>,
    shard: ShardId,
    empty: bool,
) -> Option<Result<(), String>> {
    let local = worker.replicas.shards.get(shard)?;
    local.replica.as_ref()?;
    Some(
        recover(worker, shard, empty)
            .map(|()| worker.control.recoveries.add(worker.cx.topology.dynamic_map(), shard)),
    )
}

fn recover(worker: &mut Stack<impl HasControl>, shard: ShardId, empty: bool) -> Result<(), String> {
    let Some(map) = worker.cx.topology.shared_map() else {
        return Err("the nodes of this cluster are fixed by --peers".into());
    };
    match worker.cx.topology.kind(shard) {
        SpaceKind::Strong => {}
        SpaceKind::Eventual => {
            return Err("the shard is eventual and works with any one replica; if none is \
                     left, forget their nodes"
                .into());
        }
    }
    let members: Vec<NodeId> = worker.replicas.shards.replica(shard).locations.all().collect();
    // Reachable replicas elect no leader if most of them have lost their votes.
    let is_stranded = worker.replicas.shards.hosts(shard)
        && !worker.replicas.shards[shard].log.is_leader()
        && lacks_leader(&worker.cx, &worker.replicas.shards[shard]);
    if !members.is_empty() && reaches_quorum(worker, shard) && !is_stranded {
        return Err(format!("a majority of the replicas of shard {shard} is reachable"));
    }
    if worker.replicas.shards.hosts(shard) {
        if empty {
            return Err("this node has a replica of the shard, so it need not be recreated".into());
        }
        if !matches!(worker.replicas.shards.replica(shard).phase, Phase::Serving) {
            return Err("this node's replica is incomplete".into());
        }
        let local = &mut worker.replicas.shards[shard];
        if local.log.is_leader() {
            return Err(
                "this node has not stepped down as the shard's leader yet; try again".into()
            );
        }
        if local.log.force_sole_voter().is_none() {
            return Err("this node's replica is incomplete or not on disk yet; try again".into());
        }
        worker.executor.shards[shard].moves.has_led = false;
        worker.replicas.shards.mark_ready(shard);
        return Ok(());
    }
    if !empty {
        return Err("this node has no replica of the shard".into());
    }
    if map.nodes.get(&worker.cx.links.node).is_none_or(|own| own.weight == 0) {
        return Err("this node is a gateway, which holds no data".into());
    }
    // Forgetting nodes needs the meta group, so it is recreated while they are still listed.
    let is_meta = shard == map.meta;
    let may_have_it = |node: &&NodeId| match is_meta {
        true => worker.cx.links.is_up(**node),
        false => map.nodes.contains_key(node),
    };
    if let Some(node) = members.iter().find(may_have_it) {
        return Err(format!("node {node} may have a copy; forget it first if it is gone"));
    }
    let replica = worker.replicas.shards.replica(shard);
    if !matches!(replica.phase, Phase::Absent) || replica.dropping {
        return Err("a replica is being created or removed on this node; try again".into());
    }
    replica.locations = Locations::default();
    hosting(worker).found_shard(shard, None);
    Ok(())
}

impl Membership<'_> {
    /// Resets the locations of shards whose members have all been forgotten.
    pub(crate) fn forget_locations(&mut self) {
        for local in self.shards.iter_mut() {
            let Some(replica) = local.replica.as_mut() else { continue };
            let gone = |node: NodeId| !self.links.nodes.contains(&node);
            if matches!(replica.phase, Phase::Absent)
                && replica.locations.leader.is_some_and(gone)
                && replica.locations.all().all(gone)
            {
                replica.locations = Locations::default();
            }
        }
    }
}

/// Whether the node has reached no leader of a shard for longer than an election takes.
pub fn lacks_leader(cx: &Context, shard: &Shard) -> bool {
    let since = shard.replica.as_ref().and_then(|replica| replica.locations.leaderless_since);
    since.is_some_and(|since| cx.turn.now.mono >= since + REQUEST_MS)
}
