//! Problems of eventual shards: unreachable, lagging and retired replicas, and clock skew.

use super::Health::{Degraded, Down};
use super::{Problem, called};
use crate::survey::Survey;
use crate::survey::eventual::{Lag, ReplicaReport};
use crate::terminal::{age, bytes, count};
use crate::verdict::LAG_MS_MAX;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::{EventualShardStatus, ReplicaState};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    found.extend(unserved(survey));
    found.extend(damaged_everywhere(survey));
    found.extend(full(survey));
    found.extend(retired(survey));
    found.extend(behind(survey));
}

/// Reports shards with no serving replica.
pub(super) fn unserved(survey: &Survey) -> Option<Problem> {
    let all = survey.eventual_shards();
    let unserved: Vec<_> = all.iter().filter(|listed| !survey.has_serving_copy(listed)).collect();
    let explain = format!("quorate cluster explain {}", unserved.first()?.shard);
    let of = count(all.len(), "eventual shard");
    let what = format!("{} of {of} have no serving replica", unserved.len());
    let is_silent = |node: &NodeId| survey.answers().all(|facts| facts.node != *node);
    let away: BTreeSet<_> = unserved.iter().flat_map(|it| it.servers()).filter(is_silent).collect();
    Some(if away.is_empty() {
        let advice = "if this persists, check the logs of the nodes that host their replicas; to \
             give up a replica that is beyond repair, stop its node and run `quorate recover`";
        Problem::new(Down, &[], what, advice).run(explain)
    } else {
        let away = called(&Vec::from_iter(away));
        let advice = format!(
            "start {away} again: one replica is enough; only if all are permanently lost, \
             recover without them"
        );
        Problem::new(Down, &[], what, advice).run("quorate recover")
    })
}

/// Reports shards whose replicas are all damaged, and which of them still serve.
fn damaged_everywhere(survey: &Survey) -> Vec<Problem> {
    let problem = |listed: &EventualShardStatus| {
        let status_at = |node| {
            let facts = survey.answers().find(|facts| facts.node == node)?;
            facts.shards.iter().find(|it| it.shard == listed.shard)
        };
        let state_at = |node| status_at(node).map(|it| it.state);
        let all = Vec::from_iter(listed.servers());
        let with = |state| Vec::from_iter(all.iter().copied().filter(|it| state_at(*it) == state));
        let serving = with(Some(ReplicaState::Degraded));
        if all.len() < 2 || serving.len() + with(Some(ReplicaState::Damaged)).len() < all.len() {
            return None;
        }
        let describe = |node: &NodeId| match status_at(*node)
            .map(|it| (it.state, it.last.saturating_sub(it.flushed)))
        {
            Some((ReplicaState::Damaged, entries)) => format!(
                "{} cannot replay at least {}",
                called(&[*node]),
                count(entries as usize, "logged write")
            ),
            _ => format!("{} still serves", called(&[*node])),
        };
        let states = Vec::from_iter(all.iter().map(describe)).join(", ");
        let what = format!("all replicas of eventual shard {} are damaged: {states}", listed.shard);
        let advice = "they repair each other if all data is intact on one or another; if this persists, keep \
             one replica, stop the nodes of the others, and recover without them. That loses every write \
             that only those have, so prefer one that serves, unless another has taken writes alone; salvage it if it does not serve";
        Some(Problem::new(Degraded, &all, what, advice).run("quorate recover"))
    };
    survey.eventual_shards().iter().filter_map(problem).collect()
}

/// Reports replicas that reject writes because their backlog is full.
fn full(survey: &Survey) -> Vec<Problem> {
    let is_full = |report: &ReplicaReport<'_>| report.copy.refuses_writes();
    let problem = |(node, shards)| {
        let what = format!(
            "node {node} refuses writes to {}: its replication backlog is full",
            count(shards, "eventual shard")
        );
        let advice = "reconnect it to the other replicas, or to a majority of the nodes, which \
             retires them; or restart it with a larger `backlog` setting";
        Problem::new(Down, &[node], what, advice)
    };
    tally(survey.copies().filter(is_full).map(|report| report.node)).map(problem).collect()
}

pub(super) fn clocks(survey: &Survey, found: &mut Vec<Problem>) {
    let mut ahead: BTreeMap<NodeId, (Millis, BTreeSet<NodeId>)> = BTreeMap::new();
    for report in survey.copies() {
        for other in report.copy.others.iter().filter(|other| other.clock_ahead_ms > 0) {
            let (most, of) = ahead.entry(other.node).or_default();
            *most = other.clock_ahead_ms.max(*most);
            of.insert(report.node);
        }
    }
    let problem = |(node, (ms, of)): (NodeId, (Millis, BTreeSet<NodeId>))| {
        let what = format!(
            "the clock of node {node} is {} ahead of {}: its writes to eventual spaces win conflicts",
            age(ms),
            called(&Vec::from_iter(of))
        );
        let advice = "synchronise the clocks with NTP; its existing writes stay ahead until \
             real time passes their timestamps";
        Problem::new(Degraded, &[node], what, advice)
    };
    found.extend(ahead.into_iter().map(problem));
}

fn retired(survey: &Survey) -> Vec<Problem> {
    let problem = |(node, copies)| {
        let what = format!(
            "node {node} has {} of eventual shards: the others no longer keep changes for it",
            count(copies, "retired replica")
        );
        let advice = "once it is reachable, its unreplicated writes are adopted and its \
             replicas are rebuilt automatically";
        Problem::new(Degraded, &[node], what, advice)
    };
    let nodes =
        survey.eventual_shards().iter().flat_map(|listed| listed.nodes(EventualState::Retired));
    let stays = |node: &NodeId| survey.member(*node).is_none_or(|it| it.successor().is_none());
    tally(nodes.filter(stays)).map(problem).collect()
}

fn behind(survey: &Survey) -> Vec<Problem> {
    let mut nodes: BTreeMap<NodeId, (usize, Lag)> = BTreeMap::new();
    for ((_, node), lack) in survey.lack_by_copy().into_iter().filter(|(_, it)| it.changes > 0) {
        let (shards, all) = nodes.entry(node).or_default();
        *shards += 1;
        all.add(lack);
    }
    nodes.retain(|_, (_, lack)| lack.age_ms > LAG_MS_MAX);
    let problem = |(node, (shards, lack)): (NodeId, (usize, Lag))| {
        let what = format!(
            "node {node} lacks {} ({}) of {}",
            count(lack.changes as usize, "change"),
            bytes(lack.bytes),
            count(shards, "eventual shard")
        );
        Problem::new(Degraded, &[node], what, lag_advice(survey, node)).lasting(Some(lack.age_ms))
    };
    nodes.into_iter().map(problem).collect()
}

/// Returns the advice for a lagging node.
fn lag_advice(survey: &Survey, node: NodeId) -> String {
    let waits = |report: &ReplicaReport<'_>| {
        report.others().any(|other| other.node == node && other.lag_changes > 0 && !other.linked)
    };
    match survey.copies().filter(waits).map(|report| report.copy).max_by_key(|it| it.backlog_bytes)
    {
        Some(fullest) => format!(
            "the changes are merged when it reconnects; its replica is retired if a shard's \
             backlog exceeds {}, and the largest is {}",
            bytes(fullest.backlog_bytes_max),
            bytes(fullest.backlog_bytes)
        ),
        None => "it catches up automatically; if the lag grows, the node, its disk or its links \
             are too slow"
            .into(),
    }
}

/// Counts the occurrences of each node, in node order.
fn tally(nodes: impl Iterator<Item = NodeId>) -> impl Iterator<Item = (NodeId, usize)> {
    let mut counts = BTreeMap::new();
    nodes.for_each(|node| *counts.entry(node).or_default() += 1);
    counts.into_iter()
}
