//! A worker's part of the status report (`status.rs`).

use crate::commands::answers::stats_now;
use crate::layers::WorkerState;
use crate::redis_sync::following_status;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_cluster::status::{
    BackupStatus, Lag, PauseStatus, ReplicaState, Role, ShardStatus, WorkerStatus,
};
use quorate_cluster::status::{SpaceBackup, TransferStatus};
use quorate_log::Follower;
use quorate_node_context::context::Context;
use quorate_node_control::membership::recovery::lacks_leader;
use quorate_node_control::scheduler::placement_status;
use quorate_node_executor::migration::driver::blocked_move;
use quorate_node_replica::handlers::eventual_view;
use quorate_node_replica::hosting::lifecycle::reaches_quorum;
use quorate_node_replica::log_outputs::reached;
use quorate_node_replica::replication::replica::Phase;
use quorate_node_replica::shards::Shards;
use quorate_node_replica::shards::shard::{Shard, log_kind};
use quorate_node_router::routes::is_in_majority;
use quorate_node_session::sessions::Sessions;
use quorate_protocol::ids::Time;
use std::sync::Arc;

/// Returns this worker's current status.
pub fn status(worker: &WorkerState, now: Time) -> WorkerStatus {
    let meta = worker.replicas.shards.db.map().meta();
    WorkerStatus {
        started: worker.cx.metrics.started,
        now,
        clock_ahead_ms: worker.cx.clock.ahead_ms(),
        stats: stats_now(worker, None),
        rates: worker.cx.metrics.recent.rates(now.mono, &worker.cx.metrics.stats),
        traffic: worker.cx.turn.traffic.clone(),
        shards: worker
            .replicas
            .shards
            .iter()
            .filter_map(|s| shard_status(worker, s, now))
            .collect(),
        peers: worker.cx.links.status(worker.cx.metrics.started.wall),
        map_voters: map_voters(&worker.replicas.shards),
        map_replica: meta.and_then(|meta| worker.replicas.shards.get(meta)).and_then(replica_state),
        without_quorum: shards_that(worker, |shard| lacks_quorum(worker, shard)),
        without_leader: shards_that(worker, |shard| lacks_leader(&worker.cx, shard)),
        placement: placement_status(worker),
        backup: BackupStatus {
            until_ms: worker.replicas.marker().backed_up,
            verified_ms: worker.replicas.marker().verified,
        },
        pause: pause_status(&worker.sessions, now),
        following: following_status(&worker.cx),
        transfers: transfers(&worker.cx),
        map: worker.cx.topology.cluster_map().map(|map| Arc::clone(map.shared())),
        quorum: is_in_majority(worker),
        disk_stalled_ms: worker
            .replicas
            .journal()
            .late_at(0)
            .map_or(0, |at| now.mono.saturating_sub(at)),
        disk_full: worker.cx.disk.is_full,
        throttled: worker.cx.disk.throttled,
        stopping: worker.cx.stopping,
        turned_away: worker.cx.links.is_turned_away(),
        reached: reached(worker),
        write_losses: worker.cx.turn.write_losses(),
        blocked_messages: worker.cx.links.fence.blocked,
        reserved: Vec::from_iter(
            worker
                .sessions
                .clients
                .byzantine
                .all
                .iter()
                .filter(|it| !it.is_hosted)
                .map(|it| (it.name.clone(), it.prefix.clone())),
        ),
        user_change: worker.sessions.user_change.as_ref().map(|change| {
            change.status(now.mono, worker.cx.links.farthest_ms(), &worker.cx.links.nodes)
        }),
    }
}

fn transfers(cx: &Context) -> TransferStatus {
    let definitions = &cx.functions.known.definitions;
    let map = cx.topology.cluster_map();
    let backups = map.iter().flat_map(|map| map.rules()).map(|(space, _)| SpaceBackup {
        space: space.name.clone(),
        until_ms: definitions.backed_up(space.id),
    });
    TransferStatus {
        awaits_cutover: definitions.source_record().is_some_and(|it| it.heard_s > 0),
        missing: definitions.source_record().unwrap_or_default().missing,
        redis_replicas: cx.redis_sync.save().replicas,
        backups: backups.collect(),
    }
}

/// Returns the meta group's voters; none except at the meta shard's home.
fn map_voters(shards: &Shards) -> Vec<NodeId> {
    let meta = shards.db.map().meta().and_then(|meta| shards.get(meta));
    let replica = meta.and_then(|local| local.replica.as_ref());
    replica.map_or(Vec::new(), |replica| replica.locations.members.voters.clone())
}

/// Returns the active `CLIENT PAUSE`, ignoring the internal pause during conversion to a
/// cluster.
fn pause_status(sessions: &Sessions, now: Time) -> Option<PauseStatus> {
    let pause = sessions.clients.pause.filter(|pause| !pause.is_own() && now.mono < pause.until)?;
    let left_ms = pause.until - now.mono;
    Some(PauseStatus {
        all: pause.all,
        since_ms: pause.since,
        until_ms: now.wall.saturating_add(left_ms),
        clients: sessions.clients.paused_clients(),
    })
}

fn shard_status(worker: &WorkerState, shard: &Shard, now: Time) -> Option<ShardStatus> {
    let here = shard.replica.as_ref().is_none_or(|replica| replica.is_here());
    if !here || worker.replicas.shards.db.map().meta() == Some(shard.id) {
        return None;
    }
    let keyspace = worker.replicas.shards.db.get(shard.id)?;
    let log = &shard.log;
    let space = worker.replicas.shards.db.map().space_of_shard(shard.id)?;
    if space.database() > 0 && shard.replica.is_none() && keyspace.keys_held() == 0 {
        // Nobody uses this database.
        return None;
    }
    let (first_slot, last_slot) = worker.replicas.shards.db.map().slots(shard.id)?;
    let role = match &shard.replica {
        None => Role::Alone,
        Some(_) => match log_kind(&*shard.log) {
            SpaceKind::Strong if log.is_leader() => Role::Leader,
            SpaceKind::Strong => Role::Follower,
            SpaceKind::Eventual => Role::Copy,
        },
    };
    let state = replica_state(shard)?;
    let last = log.last_index();
    let members = log.members();
    let map = worker.cx.topology.cluster_map();
    let readers = map.map_or(Vec::new(), |map| map.readers_among(shard.id, &members));
    let is_loading =
        |it: &Follower| worker.cx.links.is_up(it.node) && (it.matched == 0 || !it.can_vote);
    let lag = |follower: &Follower| Lag {
        node: follower.node,
        entries: last.saturating_sub(follower.matched),
        learns: members.learners.contains(&follower.node)
            && (!readers.contains(&follower.node) || is_loading(follower)),
        reader: readers.contains(&follower.node),
    };
    let voters = worker.replicas.shards.keepers(shard.id);
    Some(ShardStatus {
        shard: shard.id,
        space: space.id,
        first_slot,
        last_slot,
        role,
        state,
        leader: log.leader().filter(|_| role != Role::Alone),
        term: log.term(),
        last,
        committed: log.commit(),
        applied: shard.replica.as_ref().map_or(last, |replica| replica.applied_index),
        flushed: keyspace.durable().applied,
        lag: log.followers().iter().map(lag).collect(),
        voters: voters.len(),
        voter_nodes: if role == Role::Alone { Vec::new() } else { voters },
        voters_wanted: worker.cx.topology.voters_wanted(shard.id),
        copy: eventual_view(worker).eventual_status(shard.id, now.wall),
        keys: keyspace.keys(),
        memory_bytes: keyspace.memory_bytes() as u64,
        resident: keyspace.resident(),
        commands: shard.commands,
        blocked_move: map.and_then(|map| blocked_move(map, &worker.executor, shard.id)),
        compared_ms: shard.comparisons.compared_at(),
        differences: shard.comparisons.differences(),
    })
}

/// Returns the state of the local replica, or `None` if there is none.
fn replica_state(shard: &Shard) -> Option<ReplicaState> {
    Some(match shard.replica.as_ref().map(|replica| &replica.phase) {
        Some(Phase::Damaged { .. } | Phase::Incomplete) => ReplicaState::Damaged,
        Some(Phase::Installing(_)) => ReplicaState::Installing,
        Some(Phase::Rebuilding | Phase::Resigning { .. }) => ReplicaState::Rebuilding,
        Some(Phase::Absent | Phase::Opening { .. } | Phase::Founding | Phase::Leaving) => {
            return None;
        }
        Some(Phase::Serving) | None if shard.damage.is_unserved() => ReplicaState::Damaged,
        Some(Phase::Serving) | None if shard.log.is_lost() => ReplicaState::Lost,
        Some(Phase::Serving) | None
            if shard.damage.is_known() || shard.comparisons.is_undecided() =>
        {
            ReplicaState::Degraded
        }
        Some(Phase::Serving) | None => ReplicaState::Serving,
    })
}

fn shards_that(worker: &WorkerState, test: impl Fn(&Shard) -> bool) -> Vec<ShardId> {
    worker.replicas.shards.iter().filter(|shard| test(shard)).map(|shard| shard.id).collect()
}

/// Whether a shard is strong, and the node is not known to reach a majority of its voters.
fn lacks_quorum(worker: &WorkerState, shard: &Shard) -> bool {
    let Some(replica) = &shard.replica else { return false };
    // A node without a replica knows no voters until it has heard from a leader.
    let is_founded =
        worker.cx.topology.cluster_map().is_some_and(|map| !map.founders.contains_key(&shard.id));
    let is_unheard = is_founded && replica.locations.members.voters.is_empty();
    match replica.kind() {
        SpaceKind::Strong => is_unheard || !reaches_quorum(worker, shard.id),
        SpaceKind::Eventual => false,
    }
}
