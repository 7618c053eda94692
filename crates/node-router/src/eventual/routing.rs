//! Chooses the replica for this node's requests, so that its reads stay monotonic.

use crate::forwarding::pump_requests;
use crate::host::{HasRouter, RouterHost};
use quorate_base::ShardId;
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_cluster::replica_sets::{EventualState, Listed};
use quorate_node_context::stack::Stack;
use quorate_node_replica::eventual::nearest::{Old, Step, Target};
use quorate_node_replica::handlers::eventual_view;
use quorate_protocol::message::Message;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::shard_event::ShardEventKind;

/// Whether this node's requests for a shard go to a local replica that is not leaving.
pub fn uses_local_replica(worker: &Stack<impl HasRouter>, shard: ShardId) -> bool {
    let stays = |eventual: &quorate_node_replica::eventual::EventualShard| {
        eventual
            .copies
            .at(worker.cx.links.node)
            .is_some_and(|it| it.state == EventualState::Serving)
    };
    matches!(eventual_view(worker).current_replica_route(shard), Some(Target::Here))
        && worker.replicas.shards.eventual(shard).is_some_and(stays)
}

/// Chooses the replica for this node's requests. Closes connections only if `is_time`, which
/// the caller sets when no connection is being served.
pub fn steer<H: RouterHost>(worker: &mut Stack<H>, shard: ShardId, is_time: bool) {
    if worker.cx.stopping {
        return;
    }
    let (best, is_there) = (
        eventual_view(worker).best_replica(shard),
        eventual_view(worker).current_replica_route(shard).is_some(),
    );
    let now = worker.cx.turn.now.mono;
    let is_busy = is_there && worker.router.shards[shard].gateway.awaits_answers();
    let eventual = worker.replicas.shards.eventual_mut(shard);
    let current = eventual.nearest.current.and_then(|(id, _)| eventual.copies.get(id));
    let serves =
        |it: &Listed| it.state == EventualState::Serving && !eventual.nearest.avoids(it.node, now);
    let stays = is_there && current.is_some_and(serves);
    if active(Mutation::Eventual(EventualBug::ForgetSessions)) {
        eventual.nearest.forget_floor();
    }
    let step = eventual.nearest.steer(now, best, Old { stays, is_busy });
    // A shard that is being founded, or a local replica that is starting, is not lost.
    let is_lost = best.is_none() && !eventual.copies.all.is_empty();
    if std::mem::replace(&mut eventual.nearest.is_lost, is_lost) != is_lost {
        let kind =
            if is_lost { ShardEventKind::ReplicasLost } else { ShardEventKind::ReplicaReached };
        worker.cx.turn.report_shard_event(shard, kind, None);
    }
    match step {
        Step::Ask(node) if node == worker.cx.links.node => {
            let seen = worker
                .replicas
                .shards
                .local_replica(shard)
                .map(|own| own.durable.clone())
                .unwrap_or_default();
            worker.replicas.shards.eventual_mut(shard).nearest.on_seen(node, &seen);
            return steer(worker, shard, is_time);
        }
        Step::Ask(node) => {
            let floor = worker.replicas.shards.eventual_mut(shard).nearest.floor.clone();
            worker.cx.links.post_to_replica(node, shard, EventualMessage::Await(floor));
        }
        Step::EndSessions if is_time => {
            worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::SessionsLost(shard));
            H::on_sessions_lost(worker, shard);
            worker.replicas.shards.eventual_mut(shard).nearest.forget_floor();
            return steer(worker, shard, is_time);
        }
        Step::Go | Step::Wait | Step::EndSessions => {}
    }
    pump_requests(worker, shard);
}

/// Resumes a pending switch after a reply or a sync.
pub fn resume_switching(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    if worker
        .replicas
        .shards
        .eventual(shard)
        .is_some_and(|eventual| eventual.nearest.is_switching())
    {
        steer(worker, shard, false);
    }
}
