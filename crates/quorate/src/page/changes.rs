//! What happened at a node, from one of its statuses to the next.

use super::Level;
use super::scene::name;
use crate::look::text::count;
use crate::look::verdict::has_slow_disk;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node::status::{ClusterStatus, NodeStatus, ReplicaState, Role, ShardStatus};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node that has run for less may not have met the others yet.
const STARTING_MS: Millis = 3_000;

/// Something that happened.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Event {
    pub(super) uptime_ms: Millis,
    pub(super) level: Level,
    /// Continues a sentence that begins with the names of one or more nodes: "lost the majority".
    pub(super) text: String,
    /// It is a whole sentence instead, about the cluster; every node notes the same.
    pub(super) of_cluster: bool,
}

/// A state whose beginning and end are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Unlinked(NodeId),
    Minority,
    DiskFull,
    DiskSlow,
    Throttled,
    Paused,
    Damaged,
}

/// The troubles that a node has, and since when.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<Trouble, Millis>);

impl Changes {
    /// What happened since the `old` status, or since the start.
    pub(super) fn between(&mut self, old: Option<&NodeStatus>, new: &NodeStatus) -> Vec<Event> {
        let mut own = Vec::new();
        let now = troubles(new);
        self.0.retain(|trouble, _| {
            let is_removed = matches!(trouble, Trouble::Unlinked(node)
                if new.peers.iter().all(|peer| peer.node != *node));
            if !now.contains(trouble) && !is_removed {
                own.push((Level::Well, trouble.end(new)));
            }
            now.contains(trouble)
        });
        for trouble in now {
            self.0.entry(trouble).or_insert_with(|| {
                own.push(trouble.beginning(new));
                new.uptime_ms
            });
        }
        match old {
            Some(old) => own.extend(leads(old, new)),
            None => own.push((Level::Quiet, format!("started, with release {}", new.version))),
        }
        let event = |of_cluster| {
            move |(level, text)| Event { uptime_ms: new.uptime_ms, level, text, of_cluster }
        };
        let shared = old.map(|old| of_cluster(old, new)).unwrap_or_default();
        let shared = shared.into_iter().map(|text| (Level::Quiet, text));
        own.into_iter().map(event(false)).chain(shared.map(event(true))).collect()
    }

    /// When the newest trouble began that is not one of links.
    pub(super) fn troubled_since(&self) -> Option<Millis> {
        self.0.range(Trouble::DiskFull..).map(|(_, since)| *since).max()
    }
}

fn troubles(status: &NodeStatus) -> Vec<Trouble> {
    // A node that has never told its version was never linked: nothing was lost.
    let lost = status.peers.iter().filter(|peer| !peer.up && peer.version.is_some());
    let is_damaged = |shard: &ShardStatus| shard.state == ReplicaState::Damaged;
    let others = [
        (Trouble::Minority, !status.quorum && status.uptime_ms > STARTING_MS),
        (Trouble::DiskFull, status.disk.full),
        (Trouble::DiskSlow, has_slow_disk(status)),
        (Trouble::Throttled, status.disk.throttled),
        (Trouble::Paused, status.pause.is_some()),
        (Trouble::Damaged, status.shards.iter().any(is_damaged)),
    ];
    let others = others.into_iter().filter_map(|(trouble, has_it)| has_it.then_some(trouble));
    lost.map(|peer| Trouble::Unlinked(peer.node)).chain(others).collect()
}

impl Trouble {
    fn beginning(self, status: &NodeStatus) -> (Level, String) {
        match self {
            Self::Unlinked(node) => {
                (Level::Warn, format!("lost the link with {}", name(status.cluster.as_ref(), node)))
            }
            Self::Minority => (Level::Bad, "lost the majority".into()),
            Self::DiskFull => (Level::Bad, "ran out of disk space".into()),
            Self::DiskSlow => (Level::Warn, "began to wait for a slow disk".into()),
            Self::Throttled => (Level::Warn, "began to hold writes back for the disk".into()),
            Self::Paused => (Level::Bad, "paused clients, as CLIENT PAUSE asked".into()),
            Self::Damaged => (Level::Warn, "found damaged data".into()),
        }
    }

    fn end(self, status: &NodeStatus) -> String {
        match self {
            Self::Unlinked(node) => {
                format!("reached {} again", name(status.cluster.as_ref(), node))
            }
            Self::Minority => "reached a majority again".into(),
            Self::DiskFull => "had disk space again".into(),
            Self::DiskSlow => "had a fast disk again".into(),
            Self::Throttled => "stopped holding writes back".into(),
            Self::Paused => "let clients go on".into(),
            Self::Damaged => "replaced the damaged data".into(),
        }
    }
}

/// The shards that the node leads now and followed before. It is news if their leader was lost.
fn leads(old: &NodeStatus, new: &NodeStatus) -> Option<(Level, String)> {
    let before = |shard: &ShardStatus| {
        let at = old.shards.binary_search_by_key(&shard.shard, |old| old.shard).ok()?;
        Some(&old.shards[at]).filter(|old| old.role == Role::Follower)
    };
    let led = new.shards.iter().filter(|shard| shard.role == Role::Leader);
    let taken: Vec<_> = led.filter_map(before).collect();
    let is_linked = |node| new.peers.iter().any(|peer| peer.node == node && peer.up);
    let is_planned = taken.iter().all(|shard| shard.leader.is_some_and(is_linked));
    let level = if is_planned { Level::Quiet } else { Level::Well };
    (!taken.is_empty()).then(|| (level, format!("took over {}", count(taken.len(), "shard"))))
}

fn of_cluster(old: &NodeStatus, new: &NodeStatus) -> Vec<String> {
    let mut told = Vec::new();
    if new.backup.verified_ms > old.backup.verified_ms && old.backup.until_ms > 0 {
        told.push("A backup was verified".into());
    }
    let (Some(old_map), Some(new_map)) = (&old.cluster, &new.cluster) else { return told };
    if old_map.version == new_map.version {
        return told;
    }
    told.extend(of_members(old_map, new_map));
    let lacks = |status: &NodeStatus, name: &str| status.spaces.iter().all(|it| it.name != name);
    for space in &new.spaces {
        match old.spaces.iter().find(|old| old.name == space.name) {
            None => told.push(format!("The space {} was created", space.name)),
            Some(old) if old.shards != space.shards => {
                let shards = count(space.shards as usize, "shard");
                told.push(format!("{} has {shards} instead of {}", space.name, old.shards));
            }
            Some(_) => {}
        }
    }
    let gone = old.spaces.iter().filter(|space| lacks(new, &space.name));
    told.extend(gone.map(|space| format!("The space {} was removed", space.name)));
    told
}

fn of_members(old: &ClusterStatus, new: &ClusterStatus) -> Vec<String> {
    let mut told = Vec::new();
    for member in &new.nodes {
        let what = match old.nodes.iter().find(|old| old.node == member.node) {
            None => "joined",
            Some(old) if member.draining && !old.draining => "is being emptied",
            Some(old) if old.draining && !member.draining => "may hold data again",
            Some(_) => continue,
        };
        told.push(format!("{} {what}", member.name));
    }
    let gone = old.nodes.iter().filter(|old| new.nodes.iter().all(|new| new.node != old.node));
    told.extend(gone.map(|member| format!("{} was removed", member.name)));
    told
}
