//! Derives events from a node's successive statuses.

use crate::scene::name;
use crate::{Level, named};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::health::has_slow_disk;
use quorate_client::terminal::count;
use quorate_cluster::status::{ClusterStatus, NodeStatus, ReplicaState, Role, ShardStatus};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Grace period in which a starting node may lack a quorum.
const STARTING_MS: Millis = 3_000;

/// An entry in a node's event history.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Event {
    pub(crate) uptime_ms: Millis,
    pub(crate) level: Level,
    /// Continues a sentence that begins with the names of one or more nodes: "lost the majority".
    pub(crate) text: String,
    /// The shard count to append to the text, unless 0. Summed across nodes.
    pub(crate) shards: usize,
    /// Whether the text is a complete sentence about the cluster, which every node records.
    pub(crate) of_cluster: bool,
}

/// A condition whose start and end are events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    Minority,
    DiskFull,
    DiskSlow,
    Throttled,
    Paused,
    Damaged,
}

/// A node's current problems, tracked to report when they end.
#[derive(Default)]
pub(crate) struct Changes {
    unlinked: BTreeSet<NodeId>,
    /// The uptime at which each began.
    troubles: BTreeMap<Trouble, Millis>,
}

impl Changes {
    /// Returns the events since the `old` status, or since startup.
    pub(crate) fn between(&mut self, old: Option<&NodeStatus>, new: &NodeStatus) -> Vec<Event> {
        let mut events = self.of_links(new);
        let now = troubles(new);
        let ended = self.troubles.extract_if(.., |trouble, _| !now.contains(trouble));
        events.extend(ended.map(|(trouble, _)| event(Level::Well, trouble.end())));
        for trouble in now {
            self.troubles.entry(trouble).or_insert_with(|| {
                events.push(trouble.beginning());
                new.uptime_ms
            });
        }
        if let Some(old) = old {
            events.extend(leads(old, new));
            let routine = |text| Event { of_cluster: true, ..event(Level::Quiet, text) };
            events.extend(of_cluster(old, new).into_iter().map(routine));
        } else {
            events.push(event(Level::Quiet, format!("started with version {}", new.version)));
        }
        events.into_iter().map(|event| Event { uptime_ms: new.uptime_ms, ..event }).collect()
    }

    /// Returns the start of the latest problem other than quorum loss.
    pub(crate) fn troubled_since(&self) -> Option<Millis> {
        self.troubles.range(Trouble::DiskFull..).map(|(_, since)| *since).max()
    }

    fn of_links(&mut self, status: &NodeStatus) -> Vec<Event> {
        let before = std::mem::take(&mut self.unlinked);
        let (mut lost, mut back) = (Vec::new(), Vec::new());
        // A peer with no known version was never connected, so no link was lost.
        for peer in status.peers.iter().filter(|peer| peer.version.is_some()) {
            match (before.contains(&peer.node), peer.up) {
                (false, false) => lost.push(name(status.cluster.as_ref(), peer.node)),
                (true, true) => back.push(name(status.cluster.as_ref(), peer.node)),
                _ => {}
            }
            self.unlinked.extend((!peer.up).then_some(peer.node));
        }
        let all = |names: Vec<String>| (!names.is_empty()).then(|| named(names, "node"));
        let lost = all(lost).map(|nodes| event(Level::Warn, format!("lost touch with {nodes}")));
        let back = all(back).map(|nodes| event(Level::Well, format!("reconnected to {nodes}")));
        lost.into_iter().chain(back).collect()
    }
}

fn event(level: Level, text: impl Into<String>) -> Event {
    Event { level, text: text.into(), ..Event::default() }
}

fn troubles(status: &NodeStatus) -> Vec<Trouble> {
    let is_damaged = |shard: &ShardStatus| shard.state == ReplicaState::Damaged;
    let all = [
        (Trouble::Minority, !status.quorum && status.uptime_ms > STARTING_MS),
        (Trouble::DiskFull, status.disk.full),
        (Trouble::DiskSlow, has_slow_disk(status)),
        (Trouble::Throttled, status.disk.throttled),
        (Trouble::Paused, status.pause.is_some()),
        (Trouble::Damaged, status.shards.iter().any(is_damaged)),
    ];
    all.into_iter().filter_map(|(trouble, has_it)| has_it.then_some(trouble)).collect()
}

impl Trouble {
    fn beginning(self) -> Event {
        match self {
            Self::Minority => event(Level::Bad, "lost the majority"),
            Self::DiskFull => event(Level::Bad, "ran out of disk space"),
            Self::DiskSlow => event(Level::Warn, "detected a slow disk"),
            Self::Throttled => event(Level::Warn, "started throttling writes"),
            Self::Paused => event(Level::Bad, "paused clients (CLIENT PAUSE)"),
            Self::Damaged => event(Level::Warn, "found corrupt data"),
        }
    }

    fn end(self) -> &'static str {
        match self {
            Self::Minority => "regained the majority",
            Self::DiskFull => "regained free disk space",
            Self::DiskSlow => "recovered from a slow disk",
            Self::Throttled => "stopped throttling writes",
            Self::Paused => "resumed clients",
            Self::Damaged => "replaced the corrupt data",
        }
    }
}

/// Reports the shards that the node has started to lead. Routine unless their old leader was lost.
fn leads(old: &NodeStatus, new: &NodeStatus) -> Option<Event> {
    let before = |shard: &ShardStatus| {
        let at = old.shards.binary_search_by_key(&shard.shard, |old| old.shard).ok()?;
        Some(&old.shards[at]).filter(|old| old.role == Role::Follower)
    };
    let led = new.shards.iter().filter(|shard| shard.role == Role::Leader);
    let taken: Vec<_> = led.filter_map(before).collect();
    let is_linked = |node| new.peers.iter().any(|peer| peer.node == node && peer.up);
    let is_planned = taken.iter().all(|shard| shard.leader.is_some_and(is_linked));
    let level = if is_planned { Level::Quiet } else { Level::Well };
    (!taken.is_empty()).then(|| Event { shards: taken.len(), ..event(level, "took over") })
}

fn of_cluster(old: &NodeStatus, new: &NodeStatus) -> Vec<String> {
    let mut reported = Vec::new();
    if new.backup.verified_ms > old.backup.verified_ms && old.backup.until_ms > 0 {
        reported.push("A backup was verified".into());
    }
    let (Some(old_map), Some(new_map)) = (&old.cluster, &new.cluster) else { return reported };
    if old_map.version == new_map.version {
        return reported;
    }
    reported.extend(of_members(old_map, new_map));
    let lacks = |status: &NodeStatus, name: &str| status.spaces.iter().all(|it| it.name != name);
    for space in &new.spaces {
        match old.spaces.iter().find(|old| old.name == space.name) {
            None => reported.push(format!("Space {} was created", space.name)),
            Some(old) if old.shards != space.shards => {
                let shards = count(space.shards as usize, "shard");
                reported.push(format!("{} now has {shards} (was {})", space.name, old.shards));
            }
            Some(_) => {}
        }
    }
    let gone = old.spaces.iter().filter(|space| lacks(new, &space.name));
    reported.extend(gone.map(|space| format!("Space {} was dropped", space.name)));
    reported
}

fn of_members(old: &ClusterStatus, new: &ClusterStatus) -> Vec<String> {
    let mut reported = Vec::new();
    for member in &new.nodes {
        let what = match old.nodes.iter().find(|old| old.node == member.node) {
            None => "joined",
            Some(old) if member.draining && !old.draining => "is draining",
            Some(old) if old.draining && !member.draining => "is no longer draining",
            Some(_) => continue,
        };
        reported.push(format!("{} {what}", member.name));
    }
    let gone = old.nodes.iter().filter(|old| new.nodes.iter().all(|new| new.node != old.node));
    reported.extend(gone.map(|member| format!("{} was removed", member.name)));
    reported
}
