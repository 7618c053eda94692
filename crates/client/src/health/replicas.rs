//! Missing and misplaced replicas.

use super::Health::Degraded;
use super::{Problem, called, locality};
use crate::survey::tolerance::MAP_DUTIES;
use crate::survey::{Led, Survey};
use crate::terminal::count;
use crate::verdict::Serves;
use quorate_base::ids::NodeId;
use quorate_base::text::shell_quote;
use quorate_cluster::status::{ReplicaState, StuckCause, StuckStatus};
use std::collections::BTreeMap;

/// The size of the meta group, given enough nodes.
const MAP_VOTERS_MAX: usize = 5;

pub(super) fn unmovable(survey: &Survey, found: &mut Vec<Problem>) {
    found.extend(stuck(survey, |_| true));
}

pub(super) fn missing(survey: &Survey, found: &mut Vec<Problem>) {
    found.extend(few(survey));
    found.extend(forgotten(survey));
    found.extend(map_without_majority(survey));
    found.extend(of_map(survey));
}

/// Whether the meta group has fewer voters than it should.
pub(crate) fn map_lacks_voters(survey: &Survey) -> bool {
    of_map(survey).is_some()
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
        _ if survey.member(first.node).is_some_and(|it| it.successor().is_some()) => {
            let what = format!("{name} cannot be replaced: {lacks}");
            Some(problem(what, join))
        }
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
    let few = Vec::from_iter(shards.iter().filter(|led| led.is_under_replicated()));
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
    if survey.lacks_meta_group() {
        let what = format!("no node has a replica of the cluster map: {MAP_DUTIES} have stopped");
        let advice = "stop the node that has lost its data, and continue from another one";
        return Some(Problem::new(Degraded, &[], what, advice).run("quorate recover"));
    }
    let mut group = survey.meta_group().filter(|group| group.live.len() < group.needed)?;
    group.voters.retain(|node| !group.live.contains(node));
    let what = format!("the cluster map has no majority: {MAP_DUTIES} have stopped");
    let has_lost_data = |node: &NodeId| {
        let state = survey.status(*node).and_then(|it| it.cluster.as_ref()?.replica);
        matches!(state, Some(ReplicaState::Lost | ReplicaState::Damaged))
    };
    if group.voters.iter().all(has_lost_data) {
        let advice =
            "most of its replicas have lost data; if this persists, continue from the best one";
        return Some(Problem::new(Degraded, &group.voters, what, advice).run("quorate recover"));
    }
    let away = Vec::from_iter(group.voters.iter().copied().filter(|node| !survey.runs(*node)));
    let advice = if !away.is_empty() && group.serves != Serves::Yes {
        format!("start {} again, or repair the network", called(&away))
    } else if group.leader.is_none() {
        format!("check the links and the disks of {}", called(&group.voters))
    } else {
        return None;
    };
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
