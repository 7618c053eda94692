//! The verdict: whether each space serves, how many more failures it survives, and what is stalled.
//!
//! The cluster map says which shards must exist. A replica counts only if its node reports that it is
//! intact, that its disk completes writes and that it has links to the others, and its leader reports that
//! it keeps up. A node that sends no status proves nothing.
//!
//! ```text
//! group.rs      the rule for one shard, or for the cluster map
//! progress.rs   the age of a node's unfinished work, from its successive statuses
//! readiness.rs  whether a node may take clients, and whether another may stop
//! ```
//!
//! `health.rs` explains the verdict with problems and advice. The simulator checks both.

mod group;
mod progress;
pub mod readiness;
#[cfg(test)]
mod tests;

pub use group::Group;
pub use progress::Progress;

use crate::survey::byzantine::ByzantineSpace;
use crate::survey::{Led, Survey};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use quorate_cluster::status::{NodeStatus, Role, Wait, Work};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The age of a log entry that is not replicated, committed or applied. Some lag is normal under load.
/// At the bound: the replica no longer counts.
pub const LAG_MS_MAX: Millis = 10_000;

/// A replica's lag in log entries beyond those in flight, for leaders that do not know its age.
/// At the bound: the replica is reported as behind.
pub(crate) const LAG_ENTRIES_MAX: u64 = 1_000;

/// The age of an unfinished disk write.
/// At the bound: the node's replicas no longer count, and it is not ready.
pub const DISK_STALL_MS: Millis = 3_000;

/// The time for which no migration progresses on any node.
/// At the bound: the cluster is degraded.
const MIGRATION_STALL_MS: Millis = 60_000;

/// The time for copying a shard to a new replica.
/// At the bound: the cluster is degraded.
const COPY_MS_MAX: Millis = 15 * 60_000;

/// Whether reads and writes are served. The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Serves {
    /// Some are not.
    No,
    /// That depends on nodes that sent no status.
    Unknown,
    /// All are.
    Yes,
}

/// The verdict on a space.
#[derive(Clone, Debug, Serialize)]
pub struct SpaceVerdict<'a> {
    /// `None` for a byzantine space.
    #[serde(skip)]
    pub id: Option<SpaceId>,
    /// Its name.
    pub name: String,
    /// The answer for its worst shard.
    pub serves: Serves,
    /// The further failures of nodes that it is proved to survive; `None` unless it serves.
    pub survives: Option<usize>,
    /// The nodes with its replicas that sent no status.
    pub unknown: BTreeSet<NodeId>,
    /// Its overdue work.
    pub stalled: Vec<Wait>,
    /// Its shards that no node reports.
    pub unreported_shards: usize,
    /// The others.
    #[serde(skip)]
    pub shards: Vec<(Led<'a>, Group)>,
}

impl Serves {
    /// Returns the serialized name.
    pub fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Unknown => "unknown",
            Self::Yes => "yes",
        }
    }
}

impl Survey {
    /// Returns the verdict on every space, byzantine ones last.
    pub fn verdict(&self) -> Vec<SpaceVerdict<'_>> {
        let mut spaces: BTreeMap<SpaceId, Vec<Led<'_>>> =
            self.spaces().into_keys().map(|id| (id, Vec::new())).collect();
        spaces.extend(self.inventory().iter().map(|space| (space.id, Vec::new())));
        for led in self.shards() {
            spaces.entry(led.shard.space).or_default().push(led);
        }
        let ordinary = spaces.into_iter().map(|(id, shards)| self.judge(id, shards));
        ordinary.chain(self.byzantine().iter().map(judge_byzantine)).collect()
    }

    fn judge<'a>(&'a self, id: SpaceId, reported: Vec<Led<'a>>) -> SpaceVerdict<'a> {
        let is_complete = self.nodes.iter().all(|it| it.answer.is_ok());
        let listed = self.inventory().iter().find(|it| it.id == id);
        let unreported_shards = match listed.and_then(|it| it.shard_ids.as_ref()) {
            Some(ids) => {
                let is_absent =
                    |id: &&_| reported.binary_search_by_key(*id, |it| it.shard.shard).is_err();
                ids.iter().filter(is_absent).count()
            }
            // Without a map, only their number is known.
            None if is_complete => 0,
            None => listed.map_or(0, |it| it.shards.saturating_sub(reported.len())),
        };
        let shards = Vec::from_iter(reported.into_iter().map(|led| (led, led.group(self))));
        // The source of a merge still serves keys, but only this count includes it.
        let lacks_quorum =
            |it: &NodeStatus| it.availability.iter().any(|it| it.id == id && it.without_quorum > 0);
        let of_unreported = match unreported_shards > 0 || self.answers().all(lacks_quorum) {
            true if is_complete => Serves::No,
            true => Serves::Unknown,
            // Its shards are not founded yet.
            false if shards.is_empty() && listed.is_some() => Serves::Unknown,
            false => Serves::Yes,
        };
        let serves = shards.iter().map(|(_, group)| group.serves).fold(of_unreported, Ord::min);
        let in_use = shards.iter().filter(|(led, _)| !led.is_growing_target(self));
        let spare = in_use.map(|(_, group)| group.spare()).min().unwrap_or(0);
        SpaceVerdict {
            id: Some(id),
            name: self.space_name(id).into(),
            serves,
            survives: (serves == Serves::Yes).then_some(spare),
            unknown: (shards.iter().flat_map(|(_, group)| &group.voters).copied())
                .filter(|node| self.status(*node).is_none())
                .collect(),
            stalled: shards.iter().flat_map(|(led, _)| self.overdue(led)).collect(),
            unreported_shards,
            shards,
        }
    }

    /// Returns a shard's work that has waited for too long.
    pub(crate) fn overdue(&self, led: &Led<'_>) -> Vec<Wait> {
        let shard = led.shard.shard;
        let is_copying = |node| {
            led.shard.lag.iter().any(|it| it.node == node && it.learns)
                && self.status(node).is_some_and(|it| !it.has_whole(shard))
        };
        let all = self
            .answers()
            .flat_map(|status| progress::waits_of(status, shard).map(|it| (status.node, it)));
        let of_logs = all.filter(|(reporter, wait)| match wait.work {
            // A deposed leader waits forever.
            Work::Replication | Work::Commit if *reporter != led.node => false,
            Work::Replication if is_copying(wait.node) => wait.for_ms > COPY_MS_MAX,
            Work::Replication | Work::Commit | Work::Apply => wait.for_ms > LAG_MS_MAX,
            Work::Migration | Work::Unknown => false,
        });
        // Only the nodes that host a migration see it progress.
        let migration = (self.answers())
            .map(|status| progress::waits_of(status, shard).find(|it| it.work == Work::Migration))
            .min_by_key(|wait| wait.map(|it| it.for_ms))
            .flatten();
        let reports = self.answers().filter_map(|status| status.replica(shard)?.copy.as_ref());
        let mut lagging = BTreeMap::new();
        for other in
            reports.flat_map(|it| &it.others).filter(|it| it.serves() && it.lag_changes > 0)
        {
            let most: &mut Millis = lagging.entry(other.node).or_default();
            *most = other.lag_ms.max(*most);
        }
        let lagging = lagging.into_iter().map(|(node, for_ms)| Wait {
            shard,
            work: Work::Replication,
            node,
            for_ms,
        });
        (of_logs.map(|(_, wait)| wait))
            .chain(lagging.filter(|it| it.for_ms > LAG_MS_MAX))
            .chain(migration.filter(|it| it.for_ms > MIGRATION_STALL_MS))
            .collect()
    }
}

fn judge_byzantine<'a>(space: &ByzantineSpace) -> SpaceVerdict<'a> {
    let serves = if space.replicas.is_empty() {
        Serves::Unknown
    } else if space.has_too_many_liars() || space.views.iter().all(|it| !it.available) {
        Serves::No
    } else {
        Serves::Yes
    };
    let spare = space.live().count().saturating_sub(space.status.quorum);
    SpaceVerdict {
        id: None,
        name: space.status.name.clone(),
        serves,
        survives: (serves == Serves::Yes).then_some(spare),
        unknown: BTreeSet::new(),
        stalled: Vec::new(),
        unreported_shards: 0,
        shards: Vec::new(),
    }
}

/// Whether a node's disk has stopped completing writes, although it has space.
pub fn has_stalled_disk(status: &NodeStatus) -> bool {
    status.disk.stalled_ms > DISK_STALL_MS && !status.disk.full
}

/// Whether a full disk makes a node refuse writes, to `space` or to any. A follower forwards them.
pub fn is_read_only(status: &NodeStatus, space: Option<SpaceId>) -> bool {
    let mut replicas = status.shards.iter().filter(|it| space.is_none_or(|id| it.space == id));
    status.disk.full && replicas.any(|it| it.role != Role::Follower)
}
