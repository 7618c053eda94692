//! Chooses the shard that coordinates a transaction.

use crate::host::HasRouter;
use crate::routes::route_to;
use quorate_base::ShardId;
use quorate_data::database;
use quorate_node_context::context::Context;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::participant::records::may_record;
use quorate_node_executor::shard_list::ShardList;
use quorate_node_replica::hosting::lifecycle::reaches_quorum;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Args;

/// The shards of a space among which a worker looks for one that it leads.
/// At the bound: a request goes to one of its own shards.
pub(crate) const COORDINATORS_SEARCHED_MAX: usize = 128;

/// Whether a coordinator can execute a transaction over these shards.
#[inline]
pub fn may_coordinate(cx: &Context, shards: &[ShardId]) -> bool {
    cx.topology.has_coordinators() && cx.topology.are_strong(shards.iter().copied())
}

/// Returns the coordinator for a request that is not part of a pipeline.
pub(crate) fn coordinator_for(
    worker: &Stack<impl HasRouter>,
    body: &Body,
    shards: &[ShardId],
) -> ShardId {
    hot_coordinator(worker, body, shards).unwrap_or_else(|| own_coordinator(worker, body, shards))
}

#[inline]
pub fn usual_coordinator(
    worker: &Stack<impl HasRouter>,
    body: &Body,
    shards: &[ShardId],
) -> ShardId {
    let local = (shards.len() > 1).then(|| local_coordinator(worker, shards)).flatten();
    local.unwrap_or_else(|| own_coordinator(worker, body, shards))
}

/// Returns the first shard that this worker leads in the space of `shards`, if they have one space.
pub fn local_coordinator(worker: &Stack<impl HasRouter>, shards: &[ShardId]) -> Option<ShardId> {
    let map = worker.replicas.shards.db.map();
    let space = map.space_of_shard(shards[0])?;
    let is_inside =
        |shard: &ShardId| map.space_of_shard(*shard).is_some_and(|it| it.id == space.id);
    if !shards[1..].iter().all(is_inside) {
        return None;
    }
    let mut candidates = space.shards().take(COORDINATORS_SEARCHED_MAX);
    let led = candidates
        .find(|it| worker.replicas.shards.is_home(*it) && worker.replicas.shards.may_execute(*it));
    led.filter(|it| reaches_quorum(worker, *it) && may_host(worker, *it, shards))
}

/// Chooses among a request's shards: one under the residency rule of its keys, with the most replicas,
/// and if possible one that may record the reply and is led by this node.
#[inline]
pub fn own_coordinator(worker: &Stack<impl HasRouter>, body: &Body, shards: &[ShardId]) -> ShardId {
    match shards {
        [] => {
            let name = body.commands().first().map_or(&[][..], Args::first);
            worker
                .replicas
                .shards
                .db
                .map()
                .place(&database::key(database::split(name).0, b""))
                .shard
        }
        [only] => *only,
        _ => {
            let mut allowed = ShardList::from_slice(shards);
            if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) {
                let is_allowed = rules.under_rule_of(body);
                if shards.iter().any(&is_allowed) {
                    allowed.retain(|shard| is_allowed(shard));
                }
            }
            let most = allowed.iter().map(|shard| replicas_of(&worker.cx, *shard)).max();
            allowed.retain(|shard| Some(replicas_of(&worker.cx, *shard)) == most);
            let records =
                |shard: ShardId| may_record(&worker.cx.topology, shard, shards.iter().copied());
            if allowed.iter().any(|shard| records(*shard)) {
                allowed.retain(|shard| records(*shard));
            }
            let (node, shards) = (worker.cx.links.node, &allowed[..]);
            let local = shards.iter().filter(|shard| route_to(worker, **shard) == Some(node));
            let nearest = local.min_by_key(|shard| !worker.replicas.shards.is_home(**shard));
            *nearest.unwrap_or(&shards[node as usize % shards.len()])
        }
    }
}

pub fn hot_coordinator(
    worker: &Stack<impl HasRouter>,
    body: &Body,
    shards: &[ShardId],
) -> Option<ShardId> {
    let (hot, now) = (&worker.router.hot_keys, worker.cx.turn.now.mono);
    if hot.is_empty(now) {
        return None;
    }
    let mut lowest = None;
    worker.cx.commands.for_each_key(body, |key| {
        let coordinator = hot.coordinator(now, worker.replicas.shards.db.map().place(key).hash);
        lowest = coordinator.into_iter().chain(lowest).min();
    });
    lowest.filter(|shard| may_host(worker, *shard, shards))
}

/// Whether a shard that may be none of a request's own can coordinate it.
pub(crate) fn may_host(worker: &Stack<impl HasRouter>, shard: ShardId, shards: &[ShardId]) -> bool {
    is_available(worker, shard)
        && shares_rule(&worker.cx, shard, shards)
        && is_placed_alike(worker, shard, shards)
}

/// Like [`may_host`], for a coordinator that another has named. A strict one also takes a script
/// that names none of its keys.
pub fn may_hand_over(
    worker: &Stack<impl HasRouter>,
    shard: ShardId,
    body: &Body,
    shards: &[ShardId],
) -> bool {
    let rules = RuleCheck::local(&worker.cx.topology, &worker.cx.commands);
    may_host(worker, shard, shards)
        || is_available(worker, shard) && rules.is_some_and(|it| it.may_take_over(shard, body))
}

pub(crate) fn is_available(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    route_to(worker, shard).is_some()
        && worker.replicas.shards.db.map().space_of_shard(shard).is_some()
        && worker.cx.topology.are_strong([shard].into_iter())
}

/// Returns how many replicas a shard's space can have, or `None` in a static cluster.
pub(crate) fn replicas_of(cx: &Context, shard: ShardId) -> Option<usize> {
    let map = cx.topology.cluster_map()?;
    Some(map.nodes.len().min(map.settings_of(shard)?.replicas.into()))
}

/// Whether a shard survives the same failures as the best replicated one of `shards`.
pub fn is_placed_alike(worker: &Stack<impl HasRouter>, shard: ShardId, shards: &[ShardId]) -> bool {
    let placement = |shard| {
        let space = worker.cx.topology.cluster_map()?.settings_of(shard)?;
        let replicas = replicas_of(&worker.cx, shard)?;
        // Fewer than three replicas survive no failure, so it matters which node has them.
        let node = (replicas < 3).then(|| route_to(worker, shard));
        Some((replicas, node, space.durability, &space.regions, &space.locality.voters))
    };
    let (host, replicas) = (placement(shard), replicas_of(&worker.cx, shard));
    shards.is_empty()
        || shards.iter().any(|own| placement(*own) == host)
            && shards.iter().all(|own| replicas_of(&worker.cx, *own) <= replicas)
}

/// Whether a shard's nodes may see the keys in `shards`.
pub fn shares_rule(cx: &Context, shard: ShardId, shards: &[ShardId]) -> bool {
    let Some(map) = cx.topology.cluster_map().filter(|map| map.rule_index.has_rules) else {
        return true;
    };
    let rule = |shard| map.strict_space_of_shard(shard).map(|space| space.id);
    map.rule_index.is_settled
        && !shards.is_empty()
        && shards.iter().all(|own| rule(*own) == rule(shard))
}

/// Steers later transactions on a request's keys to `coordinator`.
pub fn note_contended(worker: &mut Stack<impl HasRouter>, body: &Body, coordinator: ShardId) {
    let (map, now) = (worker.replicas.shards.db.map(), worker.cx.turn.now.mono);
    worker.cx.commands.for_each_key(body, |key| {
        worker.router.hot_keys.note(now, map.place(key).hash, coordinator);
    });
}
