//! Measures the age of a node's unfinished work by comparing its successive statuses, so that the write
//! path keeps no timestamps.

use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::status::{MoveStatus, NodeStatus, Role, Wait, Work};
use std::collections::{BTreeMap, VecDeque};

/// The timed log positions for one piece of work.
/// At the bound: later entries count as old as the newest timed one.
const POSITIONS_MAX: usize = 64;

/// A node's unfinished work.
#[derive(Debug, Default)]
pub struct Progress {
    /// The log positions that are not reached yet, and the uptime at which each was first seen.
    pending: BTreeMap<(ShardId, Work, NodeId), VecDeque<(Index, Millis)>>,
    /// The migrations, each with a figure that changes as it progresses.
    migrations: Vec<(MoveStatus, Option<u64>)>,
    migrated_at: Millis,
}

impl Progress {
    /// Takes the node's status, about once a second, and returns its [`NodeStatus::waits`] by shard.
    pub fn note(&mut self, status: &NodeStatus) -> Vec<Wait> {
        let (now, own) = (status.uptime_ms, status.node);
        let mut before = std::mem::take(&mut self.pending);
        let mut track = |key, reached: Index, goal: Index| {
            if reached >= goal {
                return;
            }
            let mut positions = before.remove(&key).unwrap_or_default();
            positions.retain(|(index, _)| *index > reached);
            let is_full = positions.len() == POSITIONS_MAX;
            match positions.back_mut() {
                Some((index, _)) if is_full || *index >= goal => *index = goal,
                _ => positions.push_back((goal, now)),
            }
            self.pending.insert(key, positions);
        };
        for it in status.shards.iter().filter(|it| matches!(it.role, Role::Leader | Role::Follower))
        {
            track((it.shard, Work::Apply, own), it.applied, it.committed);
            if it.role == Role::Leader {
                track((it.shard, Work::Commit, own), it.committed, it.last);
            }
            for lag in &it.lag {
                track(
                    (it.shard, Work::Replication, lag.node),
                    it.last.saturating_sub(lag.entries),
                    it.last,
                );
            }
        }
        self.note_migrations(status);
        let of_logs = self.pending.iter().map(|(key, positions)| (*key, positions[0].1));
        let of_migrations =
            self.migrations.iter().map(|(it, _)| ((it.to, Work::Migration, own), self.migrated_at));
        (BTreeMap::from_iter(of_logs.chain(of_migrations)).into_iter())
            .filter(|(_, since)| *since < now)
            .map(|((shard, work, node), since)| Wait { shard, work, node, for_ms: now - since })
            .collect()
    }

    /// Whether no work was unfinished in the last status.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.migrations.is_empty()
    }

    /// Migrations wait for each other, so the progress of one counts for all.
    fn note_migrations(&mut self, status: &NodeStatus) {
        let moves = status.cluster.iter().flat_map(|map| &map.moves);
        let migrations = Vec::from_iter(moves.map(|it| {
            (it.clone(), status.replica(if it.done { it.from } else { it.to }).map(|it| it.last))
        }));
        if migrations != self.migrations {
            (self.migrations, self.migrated_at) = (migrations, status.uptime_ms);
        }
    }
}

/// Returns the waits that a node reports for a shard.
pub(super) fn waits_of(status: &NodeStatus, shard: ShardId) -> impl Iterator<Item = Wait> {
    let rest = &status.waits[status.waits.partition_point(|it| it.shard < shard)..];
    rest.iter().copied().take_while(move |it| it.shard == shard)
}
