//! Missing, lagging and misplaced replicas.

use super::Health::Degraded;
use super::{Problem, called, locality};
use crate::survey::tolerance::MAP_DUTIES;
use crate::survey::{Led, Survey, numbers};
use crate::terminal::count;
use quorate_base::ids::NodeId;
use quorate_base::text::shell_quote;
use quorate_cluster::status::{StuckCause, StuckStatus};
use std::collections::BTreeMap;

/// The lag in log entries, beyond those in flight, above which a replica is reported. An entry holds
/// one turn's changes.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// The size of the meta group, given enough nodes.
const MAP_VOTERS_MAX: usize = 5;

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    found.extend(stuck(survey, |_| true));
    found.extend(few(survey));
    found.extend(forgotten(survey));
    found.extend(map_without_majority(survey));
    found.extend(of_map(survey));
    found.extend(behind(survey));
}

/// Returns the problem that blocks a drain until an operator acts, ignoring an outdated plan.
pub fn kept_from_leaving(survey: &Survey, node: NodeId) -> Option<Problem> {
    if survey.placement()?.version < survey.map()?.version {
        return None;
    }
    let keeps = |stuck: &StuckStatus| stuck.node == node && stuck.cause != StuckCause::Region;
    stuck(survey, keeps).into_iter().next()
}

/// Reports replicas that must move but have no eligible target.
fn stuck(survey: &Survey, which: impl Fn(&StuckStatus) -> bool) -> Vec<Problem> {
    let Some(placement) = survey.placement() else { return Vec::new() };
    // Group replicas that have the same remedy.
    let mut alike: BTreeMap<_, Vec<&StuckStatus>> = BTreeMap::new();
    for stuck in placement.stuck.iter().filter(|stuck| which(stuck)) {
        let whose = match stuck.cause {
            StuckCause::Region => (0, &*stuck.space),
            _ => (stuck.node, ""),
        };
        alike.entry((whose, &stuck.regions, stuck.lacks_room)).or_default().push(stuck);
    }
    alike.into_values().filter_map(|alike| stuck_alike(survey, &alike)).collect()
}

fn stuck_alike(survey: &Survey, alike: &[&StuckStatus]) -> Option<Problem> {
    let first = alike[0];
    let mut nodes: Vec<NodeId> = alike.iter().map(|stuck| stuck.node).collect();
    nodes.dedup();
    let name = called(&nodes);
    let copies = count(alike.iter().map(|stuck| stuck.copies).sum(), "replica");
    let there = match &first.regions[..] {
        [] => String::new(),
        regions => format!(" in region {}", regions.join(" or ")),
    };
    let lacks = if first.lacks_room {
        format!("no other node{there} has enough disk space for {copies}")
    } else {
        format!("no other node{there} can take {copies}")
    };
    let region = first
        .regions
        .first()
        .map_or(String::new(), |r| format!(" with --region {}", shell_quote(r)));
    let room = if first.lacks_room { "free up disk space, or " } else { "" };
    // The planner does not count nodes that it cannot reach.
    let is_cut_off =
        |node| survey.answers().any(|it| survey.link(it.node, node).is_some_and(|link| !link.up));
    let mut others = survey.members().iter().filter(|it| !it.gateway && !nodes.contains(&it.node));
    let reconnect = if others.any(|it| is_cut_off(it.node)) {
        "reconnect the unreachable nodes, or "
    } else {
        ""
    };
    let join = format!("{reconnect}{room}add a node{region}");
    let problem = |what: String, advice: String| {
        Problem::new(Degraded, &nodes, what, advice).run("quorate cluster token")
    };
    match first.cause {
        StuckCause::Drain => {
            let member = survey.member(first.node).filter(|member| member.draining)?;
            let what = format!("{name} cannot be drained: {lacks}");
            let problem = problem(what, format!("{join}, or cancel the drain"));
            Some(problem.run(format!("quorate node undrain {}", shell_quote(&member.name))))
        }
        StuckCause::Gone => Some(problem(format!("{name} is gone, and {lacks}"), join)),
        StuckCause::Region => {
            let space = &first.space;
            let settings = survey.spaces().into_values().find(|it| it.name == *space);
            let wanted = settings.and_then(|it| it.locality.as_ref());
            if let Some(wanted) = wanted.filter(|it| !it.voters.is_empty()) {
                let what = format!(
                    "space {space} has voters on {name}, outside its voter regions: {lacks}"
                );
                let problem = problem(what, format!("{join}, or allow voters elsewhere"))
                    .run(format!("quorate space alter {} --voters any", shell_quote(space)));
                let is_reported = locality::voters(survey, space, &wanted.voters).is_some();
                return (!is_reported).then_some(problem);
            }
            if survey.residency().rules.iter().any(|it| it.space == *space && !it.holds) {
                // `residency.rs` reports it, with advice for a strict space.
                return None;
            }
            let what = format!("space {space} has data on {name}, outside its regions: {lacks}");
            let problem = problem(what, format!("{join}, or allow any region"));
            Some(problem.run(format!("quorate space alter {} --regions any", shell_quote(space))))
        }
        StuckCause::Unknown => None,
    }
}

fn few(survey: &Survey) -> Option<Problem> {
    let shards = survey.shards();
    let is_few =
        |led: &&Led<'_>| led.shard.voters_wanted.is_some_and(|wanted| led.shard.voters < wanted);
    let few: Vec<_> = shards.iter().filter(is_few).collect();
    let all = count(shards.len(), "shard");
    let what = format!("{} of {all} are under-replicated", few.len());
    let advice = "replicas are added automatically; to see the next step";
    let explain = format!("quorate cluster explain {}", few.first()?.shard.shard);
    Some(Problem::new(Degraded, &[], what, advice).run(explain))
}

fn forgotten(survey: &Survey) -> Option<Problem> {
    let shards = survey.shards();
    let is_member = |node: u64| survey.member(node).is_some();
    let is_forgotten = |led: &&Led<'_>| led.shard.lag.iter().any(|lag| !is_member(lag.node));
    let forgotten = shards.iter().filter(is_forgotten).count();
    if forgotten == 0 || survey.members().is_empty() {
        return None;
    }
    let all = count(shards.len(), "shard");
    let what = format!("{forgotten} of {all} have replicas on removed nodes");
    let advice = "add nodes, and the replicas are replaced automatically";
    Some(Problem::new(Degraded, &[], what, advice).run("quorate cluster token"))
}

/// Reports the meta group's loss, unless it follows from the loss of most nodes.
fn map_without_majority(survey: &Survey) -> Option<Problem> {
    let mut group = survey.meta_group().filter(|group| group.live.len() < group.needed)?;
    group.voters.retain(|node| !group.live.contains(node));
    let what = format!("the cluster map has no majority: {MAP_DUTIES} have stopped");
    if group.voters.iter().all(|node| survey.runs(*node)) {
        let advice =
            "most of its replicas have lost data; if this persists, continue from the best one";
        return Some(Problem::new(Degraded, &group.voters, what, advice).run("quorate recover"));
    }
    group.voters.retain(|node| !survey.runs(*node));
    let advice = format!("start {} again, or repair the network", called(&group.voters));
    survey.answers().any(|facts| facts.quorum).then(|| Problem::new(Degraded, &[], what, advice))
}

/// Returns the fewest meta group voters that the scheduler settles for.
fn map_voters_wanted(survey: &Survey) -> usize {
    let mut regions: BTreeMap<&str, usize> = BTreeMap::new();
    for member in survey.members().iter().filter(|it| !it.gateway && !it.draining) {
        *regions.entry(&member.region).or_default() += 1;
    }
    let survives_region = |voters: usize| {
        regions.values().map(|nodes| (voters / 2).min(*nodes)).sum::<usize>() >= voters
    };
    if survives_region(3) && !survives_region(MAP_VOTERS_MAX) {
        return 3;
    }
    let most = regions.values().sum::<usize>().min(MAP_VOTERS_MAX);
    most - usize::from(most > 0 && most.is_multiple_of(2))
}

fn of_map(survey: &Survey) -> Option<Problem> {
    let wanted = map_voters_wanted(survey);
    let maps = survey.answers().filter_map(|facts| facts.cluster.as_ref());
    let known = maps.map(|map| map.voters).max().filter(|voters| *voters > 0);
    let voters = known.filter(|voters| *voters < wanted)?;
    let what = format!("the cluster map is stored on only {}", count(voters, "node"));
    Some(Problem::new(
        Degraded,
        &[],
        what,
        format!("it is replicated to {wanted} nodes automatically"),
    ))
}

fn behind(survey: &Survey) -> Vec<Problem> {
    let answered = numbers(survey);
    let mut behind: BTreeMap<NodeId, (usize, u64)> = BTreeMap::new();
    let per_second: f64 = survey.answers().map(|facts| facts.load.commands_per_second).sum();
    let shards = survey.shards();
    for (led, lag) in shards.iter().flat_map(|led| led.shard.lag.iter().map(move |it| (led, it))) {
        // Every command of the last two round trips may be an entry in flight.
        let round_trip_us = survey.link(led.node, lag.node).and_then(|peer| peer.round_trip_us);
        let round_trip_ms = (round_trip_us.unwrap_or(0) / 1_000).min(survey.farthest_ms());
        let in_flight = (per_second as u64).saturating_mul(2 * round_trip_ms) / 1_000;
        if lag.entries > LAG_ENTRIES_MAX + in_flight && answered.contains(&lag.node) {
            let (shards, most) = behind.entry(lag.node).or_default();
            *shards += 1;
            *most = lag.entries.max(*most);
        }
    }
    let problem = |(node, (shards, most)): (NodeId, (usize, u64))| {
        let shards = count(shards, "shard");
        let what = format!("node {node} is behind in {shards}, by up to {most} entries");
        let advice =
            "it catches up automatically; if the lag grows, the node or its disk is too slow";
        Problem::new(Degraded, &[node], what, advice)
    };
    behind.into_iter().map(problem).collect()
}
