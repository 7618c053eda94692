//! A worker's part of the status report (`status.rs`).

use super::Worker;
use crate::gateway::REQUEST_MS;
use crate::replication::replica::Phase;
use crate::shards::shard::{Shard, log_kind};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_cluster::known::KnownMap;
use quorate_cluster::status::{
    BackupStatus, BlockedMoveStatus, Lag, PauseStatus, ReplicaState, Role, ShardStatus,
    WorkerStatus,
};
use quorate_log::Follower;
use quorate_protocol::ids::Time;
use std::sync::Arc;

impl Worker {
    /// Returns this worker's current status.
    pub fn status(&self, now: Time) -> WorkerStatus {
        let meta = self.shards.db.map().meta();
        WorkerStatus {
            started: self.metrics.started,
            now,
            stats: self.stats_now(None),
            rates: self.metrics.recent.rates(now.mono, &self.metrics.stats),
            traffic: self.turn.traffic.clone(),
            shards: self.shards.iter().filter_map(|s| self.shard_status(s, now)).collect(),
            peers: self.links.status(self.metrics.started.wall),
            map_voters: self.map_voters(),
            map_replica: meta.and_then(|meta| self.shards.get(meta)).and_then(replica_state),
            without_quorum: shards_that(self, lacks_quorum),
            without_leader: shards_that(self, lacks_leader),
            placement: self.placement_status(),
            backup: BackupStatus {
                until_ms: self.marker.backed_up,
                verified_ms: self.marker.verified,
            },
            pause: self.pause_status(now),
            following: self.following_status(),
            map: self.topology.cluster_map().map(|map| Arc::clone(map.shared())),
            disk_full: self.disk.is_full,
            throttled: self.disk.throttled,
            stopping: self.stopping,
            turned_away: self.links.is_turned_away(),
            reached: self.reached(),
            blocked_messages: self.links.fence.blocked,
            user_change: self
                .cluster
                .user_change
                .as_ref()
                .map(|change| change.status(now.mono, self.links.farthest_ms(), &self.links.nodes)),
        }
    }

    /// Returns the meta group's voters; none except at the meta shard's home.
    fn map_voters(&self) -> Vec<NodeId> {
        let meta = self.shards.db.map().meta().and_then(|meta| self.shards.get(meta));
        let replica = meta.and_then(|local| local.replica.as_ref());
        replica.map_or(Vec::new(), |replica| replica.locations.members.voters.clone())
    }

    /// Returns the active `CLIENT PAUSE`, ignoring the internal pause during conversion to a
    /// cluster.
    fn pause_status(&self, now: Time) -> Option<PauseStatus> {
        let pause = self.clients.pause.filter(|pause| !pause.is_own() && now.mono < pause.until)?;
        let left_ms = pause.until - now.mono;
        Some(PauseStatus {
            all: pause.all,
            since_ms: pause.since,
            until_ms: now.wall.saturating_add(left_ms),
            clients: self.clients.paused_clients(),
        })
    }

    fn shard_status(&self, shard: &Shard, now: Time) -> Option<ShardStatus> {
        let here = shard.replica.as_ref().is_none_or(|replica| replica.is_here());
        if !here || self.shards.db.map().meta() == Some(shard.id) {
            return None;
        }
        let keyspace = self.shards.db.get(shard.id)?;
        let log = &shard.log;
        let space = self.shards.db.map().space_of_shard(shard.id)?;
        if space.database() > 0 && shard.replica.is_none() && keyspace.keys_held() == 0 {
            // Nobody uses this database.
            return None;
        }
        let (first_slot, last_slot) = self.shards.db.map().slots(shard.id)?;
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
        let map = self.topology.cluster_map();
        let readers = map.map_or(Vec::new(), |map| map.readers_among(shard.id, &members));
        let is_loading =
            |it: &Follower| self.links.is_up(it.node) && (it.matched == 0 || !it.can_vote);
        let lag = |follower: &Follower| Lag {
            node: follower.node,
            entries: last.saturating_sub(follower.matched),
            learns: members.learners.contains(&follower.node)
                && (!readers.contains(&follower.node) || is_loading(follower)),
            reader: readers.contains(&follower.node),
        };
        let voters = self.shards.keepers(shard.id);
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
            voters_wanted: self.topology.voters_wanted(shard.id),
            copy: self.eventual_view().eventual_status(shard.id, now.wall),
            keys: keyspace.keys(),
            memory_bytes: keyspace.memory_bytes() as u64,
            resident: keyspace.resident(),
            commands: shard.commands,
            blocked_move: map.and_then(|map| blocked_move(map, shard)),
            compared_ms: shard.comparisons.compared_at(),
            differences: shard.comparisons.differences(),
        })
    }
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

fn blocked_move(map: &KnownMap, shard: &Shard) -> Option<BlockedMoveStatus> {
    let blocker = shard.replica.as_ref()?.moves.blocker.as_ref()?;
    let is_wanted =
        map.is_migrating(blocker.migration) && !map.cancelling.contains_key(&blocker.migration);
    let space = map.space_of(blocker.target).filter(|_| is_wanted)?.id;
    Some(BlockedMoveStatus { space, key_is: blocker.what.name().into(), since_ms: blocker.since })
}

fn shards_that(worker: &Worker, test: fn(&Worker, &Shard) -> bool) -> Vec<ShardId> {
    worker.shards.iter().filter(|shard| test(worker, shard)).map(|shard| shard.id).collect()
}

/// Whether the node has reached no leader of a shard for longer than an election takes.
pub(crate) fn lacks_leader(worker: &Worker, shard: &Shard) -> bool {
    let since = shard.replica.as_ref().and_then(|replica| replica.locations.leaderless_since);
    since.is_some_and(|since| worker.turn.now.mono >= since + REQUEST_MS)
}

/// Whether a shard is strong, and the node is not known to reach a majority of its voters.
fn lacks_quorum(worker: &Worker, shard: &Shard) -> bool {
    let Some(replica) = &shard.replica else { return false };
    // A node without a replica knows no voters until it has heard from a leader.
    let is_founded =
        worker.topology.cluster_map().is_some_and(|map| !map.founders.contains_key(&shard.id));
    let is_unheard = is_founded && replica.locations.members.voters.is_empty();
    match replica.kind() {
        SpaceKind::Strong => is_unheard || !worker.reaches_quorum(shard.id),
        SpaceKind::Eventual => false,
    }
}
