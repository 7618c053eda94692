//! Each space's guarantee, health and availability per column.

use crate::Level;
use crate::layout::{Column, Grouping};
use crate::scene::Scene;
use quorate_base::ids::NodeId;
use quorate_base::{ShardId, SpaceId};
use quorate_client::survey::Led;
use quorate_client::verdict::{Group, Serves, SpaceVerdict, is_read_only};
use quorate_cluster::status::{NodeStatus, SpaceStatus, TrafficStatus};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Space {
    pub(crate) name: String,
    /// `strong` or `eventual`.
    kind: String,
    #[serde(skip)]
    pub(crate) is_eventual: bool,
    promise: &'static str,
    /// Whether the guarantee holds.
    pub(crate) level: Level,
    state: String,
    /// The weakest shard's live replicas.
    copies: usize,
    copies_wanted: usize,
    /// One for each column.
    pub(crate) cells: Vec<Cell>,
    /// The total; `shards` has only the reported ones, sorted by slot.
    shard_count: usize,
    pub(crate) shards: Vec<Shard>,
}

/// A space's availability and load at the nodes of one column.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Cell {
    pub(crate) level: Level,
    #[serde(skip)]
    pub(crate) failure: Option<Failure>,
    /// What is wrong, and why.
    word: Option<String>,
    note: Option<&'static str>,
    /// Mean write latency; on a standalone node, median request latency.
    write_us: Option<u64>,
    requests_per_second: f64,
    pub(crate) refused_per_second: f64,
}

/// What is known to be unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Failure {
    Writes,
    Paused,
    All,
}

#[derive(Debug, Serialize)]
pub(crate) struct Shard {
    shard: ShardId,
    first_slot: u16,
    last_slot: u16,
    /// The name of its leader.
    leader: Option<String>,
    pub(crate) is_served: bool,
    #[serde(skip)]
    leader_node: Option<NodeId>,
    /// The running nodes with an intact voting or serving replica.
    pub(crate) nodes: Vec<NodeId>,
    /// Replicas required to serve the shard.
    pub(crate) needed: usize,
    copies_wanted: usize,
}

/// Returns the spaces reported by any node, sorted by id.
pub(crate) fn spaces(scene: &Scene, grouping: Grouping, columns: &[Column]) -> Vec<Space> {
    let statuses = scene.survey.spaces();
    let space = |verdict: &SpaceVerdict<'_>| {
        let id = verdict.id?;
        // No node reports a database without keys, or without a reachable replica.
        let unlisted = SpaceStatus {
            name: verdict.name.clone(),
            consistency: "strong".into(),
            ..SpaceStatus::default()
        };
        let status =
            statuses.get(&id).copied().or((verdict.unreported_shards > 0).then_some(&unlisted))?;
        let mut space = space(scene, status, verdict);
        space.cells =
            columns.iter().map(|column| cell(scene, grouping, column, id, &space)).collect();
        Some(space)
    };
    scene.survey.verdict().iter().filter_map(space).collect()
}

fn shard(scene: &Scene, led: &Led<'_>, group: &Group) -> Shard {
    Shard {
        shard: led.shard.shard,
        first_slot: led.shard.first_slot,
        last_slot: led.shard.last_slot,
        leader: group.leader.map(|leader| scene.name(leader)),
        is_served: led.is_served(&scene.survey),
        leader_node: group.leader,
        nodes: group.live.clone(),
        needed: group.needed,
        copies_wanted: led.shard.voters_wanted.unwrap_or(0).max(group.voters.len()),
    }
}

fn space(scene: &Scene, status: &SpaceStatus, verdict: &SpaceVerdict<'_>) -> Space {
    let is_eventual = status.is_eventual();
    let mut shards =
        Vec::from_iter(verdict.shards.iter().map(|(led, group)| shard(scene, led, group)));
    shards.sort_by_key(|shard| shard.first_slot);
    let shard_count = shards.len() + verdict.unreported_shards;
    let served = shards.iter().filter(|shard| shard.is_served).count();
    let weakest = shards.iter().max_by_key(|it| it.copies_wanted.saturating_sub(it.nodes.len()));
    let (copies, copies_wanted) = weakest.map_or((0, 0), |it| (it.nodes.len(), it.copies_wanted));
    let (level, state) = match copies_wanted.saturating_sub(copies) {
        _ if served < shard_count && scene.is_electing => (Level::Warn, "electing leaders".into()),
        _ if served == 0 && shard_count > 0 => (Level::Bad, lacks(is_eventual).into()),
        _ if served < shard_count => {
            (Level::Bad, format!("{served} of {shard_count} shards served"))
        }
        _ if verdict.serves == Serves::No => (Level::Bad, "refuses some requests".into()),
        _ if verdict.serves == Serves::Unknown
            || verdict.unknown.iter().any(|it| scene.runs(*it)) =>
        {
            (Level::Warn, "unknown".into())
        }
        0 if verdict.stalled.is_empty() => (Level::Well, "healthy".into()),
        0 => (Level::Warn, "behind".into()),
        _ if is_eventual && !scene.all_run() => (Level::Warn, "partitioned, will merge".into()),
        1 => (Level::Warn, "1 replica missing".into()),
        short => (Level::Warn, format!("{short} replicas missing")),
    };
    let promise = match (is_eventual, copies_wanted > 1, status.durability == "relaxed") {
        (true, ..) => "Every replica accepts writes.",
        (false, true, _) => "A majority stores each write.",
        (false, false, false) => "On disk before each reply.",
        (false, false, true) => "On disk within a second.",
    };
    Space {
        name: status.name.clone(),
        kind: status.consistency.clone(),
        is_eventual,
        promise,
        level,
        state,
        copies,
        copies_wanted,
        cells: Vec::new(),
        shard_count,
        shards,
    }
}

fn lacks(is_eventual: bool) -> &'static str {
    if is_eventual { "no reachable replica" } else { "no majority" }
}

fn cell(scene: &Scene, grouping: Grouping, column: &Column, id: SpaceId, space: &Space) -> Cell {
    if scene.status(scene.from).is_some_and(|own| column.ids().all(|it| own.is_outside(it, id))) {
        return Cell {
            word: Some("outside".into()),
            note: Some("strict space"),
            ..Cell::default()
        };
    }
    let seen: Vec<_> = column.ids().filter_map(|node| scene.status(node)).collect();
    let cell = load(scene, &seen, id);
    let all = space.shard_count;
    let (failure, word, note) = match seen.iter().map(|it| served_at(scene, it, space)).max() {
        None => unseen(scene, grouping, column, space),
        _ if seen.iter().all(|it| it.pause.is_some()) => {
            (Some(Failure::Paused), "paused", "on request")
        }
        _ if seen.iter().all(|it| is_read_only(it, Some(id))) => {
            (Some(Failure::Writes), "read-only", "disk full")
        }
        Some(served) if served >= all => return cell,
        _ if scene.is_electing || scene.problems.is_empty() => (None, "waits", "for a leader"),
        Some(0) => (Some(Failure::All), "refuses", lacks(space.is_eventual)),
        Some(served) => (Some(Failure::All), &*format!("{served} of {all}"), "shards served"),
    };
    let level = if failure.is_some() { Level::Bad } else { Level::Warn };
    Cell { level, failure, word: Some(word.into()), note: Some(note), ..cell }
}

/// Counts the shards of `space` that a node's clients can reach.
fn served_at(scene: &Scene, status: &NodeStatus, space: &Space) -> usize {
    let reaches = |node: &NodeId| scene.survey.are_linked(status.node, *node) == Some(true);
    let is_reachable = |shard: &&Shard| match &shard.leader_node {
        Some(leader) => reaches(leader),
        None => scene
            .survey
            .eventual_shard(shard.shard)
            .is_some_and(|it| it.servers().any(|it| reaches(&it))),
    };
    space.shards.iter().filter(|shard| shard.is_served).filter(is_reachable).count()
}

/// Describes a column in which no node answered. A strong space is known to be unavailable there
/// only if all its leaders are on this side.
fn unseen(
    scene: &Scene,
    grouping: Grouping,
    column: &Column,
    space: &Space,
) -> (Option<Failure>, &'static str, &'static str) {
    let has_majority = scene.status(scene.from).is_some_and(|own| own.quorum);
    if !column.is_away() || !has_majority {
        (None, "not seen", "from here")
    } else if grouping != Grouping::Region {
        (None, "silent", "clients go elsewhere")
    } else if space.is_eventual {
        (None, "isolated", "merges later")
    } else if space.level == Level::Bad
        || space.shards.len() < space.shard_count
        || space.shards.iter().any(|it| it.nodes.len() < it.needed)
    {
        (None, "not seen", "from here")
    } else {
        (Some(Failure::All), "refuses", "no majority")
    }
}

fn load(scene: &Scene, nodes: &[&NodeStatus], space: SpaceId) -> Cell {
    let (mut cell, mut all) = (Cell::default(), TrafficStatus::default());
    for recent in
        nodes.iter().filter_map(|status| scene.reports.get(&status.node)?.spaces.get(&space))
    {
        let seconds = recent.span_ms.max(1) as f64 / 1_000.0;
        cell.requests_per_second += recent.traffic.answered as f64 / seconds;
        cell.refused_per_second += recent.traffic.refused as f64 / seconds;
        all += recent.traffic;
    }
    cell.write_us = match nodes {
        [alone] if alone.node == 0 => alone.load.recent_latency.p50_us.filter(|_| all.answered > 0),
        _ => all.write_us.checked_div(all.writes),
    };
    cell
}
