//! Overdue work, and shortfalls in the verdict that no other problem explains.

use super::Health::{Degraded, Down};
use super::{Problem, called, health};
use crate::survey::Survey;
use crate::terminal::count;
use crate::verdict::{LAG_ENTRIES_MAX, Serves, SpaceVerdict};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::status::{Wait, Work};
use std::collections::BTreeMap;

/// Reports strong replicas that are behind.
pub(super) fn lag(survey: &Survey, found: &mut Vec<Problem>) {
    let mut behind: BTreeMap<NodeId, (usize, u64, Option<Millis>)> = BTreeMap::new();
    for led in survey.shards() {
        let overdue = survey.overdue(&led);
        for lag in &led.shard.lag {
            let Some(status) = survey.status(lag.node) else { continue };
            let own = overdue.iter().filter(|it| it.node == lag.node && it.work != Work::Migration);
            let age = own.map(|it| it.for_ms).max();
            if age.is_some()
                || lag.entries > LAG_ENTRIES_MAX + led.entries_in_flight(survey, lag.node)
            {
                let unapplied = status
                    .replica(led.shard.shard)
                    .map_or(0, |it| it.committed.saturating_sub(it.applied));
                let (shards, most, oldest) = behind.entry(lag.node).or_default();
                (*shards, *most, *oldest) =
                    (*shards + 1, (lag.entries + unapplied).max(*most), age.max(*oldest));
            }
        }
    }
    for (node, (shards, most, oldest)) in behind {
        let what =
            format!("node {node} is behind in {}, by up to {most} entries", count(shards, "shard"));
        let advice =
            "it catches up automatically; if the lag grows, the node or its disk is too slow";
        found.push(Problem::new(Degraded, &[node], what, advice).lasting(oldest));
    }
}

/// Reports migrations that make no progress, unless a key is known to block them.
pub(super) fn migrations(survey: &Survey, found: &mut Vec<Problem>) {
    if survey.answers().flat_map(|it| &it.shards).any(|it| it.blocked_move.is_some()) {
        return;
    }
    for space in survey.verdict() {
        if let Some(Wait { shard, for_ms, .. }) =
            space.stalled.iter().find(|it| it.work == Work::Migration)
        {
            let what = format!("a migration of keys to space {} makes no progress", space.name);
            let advice = "it needs the replicas of its source and of its target; check the leaders' logs, and the target";
            let problem = Problem::new(Degraded, &[], what, advice).lasting(Some(*for_ms));
            found.push(problem.run(format!("quorate cluster explain {shard}")));
        }
    }
}

/// Keeps the health from being better than the verdict. `found` has all other problems.
pub(super) fn unexplained(survey: &Survey, found: &mut Vec<Problem>) {
    let (spaces, explained) = (survey.verdict(), health(found));
    let problem = |health, what| {
        Problem::new(health, &[], what, "if this persists, check the nodes' logs, and the shards")
            .run("quorate status --shards")
    };
    let is_complete = |it: &SpaceVerdict<'_>| {
        it.serves == Serves::Yes
            && it.stalled.is_empty()
            && it.shards.iter().all(|(_, group)| group.is_complete())
    };
    for space in spaces.iter().filter(|it| it.id.is_some()) {
        if space.serves == Serves::No && explained < Down {
            found.push(problem(Down, format!("space {} does not serve some keys", space.name)));
        } else if !is_complete(space) && explained < Degraded {
            found.push(problem(
                Degraded,
                format!("some replicas of space {} are not known to work", space.name),
            ));
        }
    }
    if let Some(mut map) = survey.meta_group().filter(|it| !it.is_complete() && found.is_empty()) {
        map.voters.retain(|node| !map.live.contains(node));
        found.push(problem(
            Degraded,
            format!("the cluster map is not known to work on {}", called(&map.voters)),
        ));
    }
}
