//! Replication from a Redis server that is broken, unfinished or incomplete, and replication to one.

use super::{Health, Problem};
use crate::survey::Survey;
use quorate_cluster::status::{FollowingStatus, NodeStatus};

pub(super) fn find_advice(survey: &Survey, found: &mut Vec<Problem>) {
    if let Some(facts) =
        survey.answers().find(|it| it.following.is_none() && it.transfers.awaits_cutover)
    {
        let what = "replication from Redis has ended without a cutover".to_owned();
        found.push(Problem::new(
            Health::Healthy,
            &[facts.node],
            what,
            "REPLICAOF NO ONE checks that nothing is missing",
        ));
    }
    for facts in survey.answers().filter(|facts| facts.transfers.redis_replicas > 0) {
        let what = format!(
            "a Redis replica of {} has a snapshot, and its link ends at the next write",
            facts.client_address
        );
        found.push(Problem::new(
            Health::Healthy,
            &[facts.node],
            what,
            "run REPLICAOF NO ONE on it, and do not rely on it for a failover",
        ));
    }
}

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    if let Some(facts) =
        survey.answers().find(|it| it.following.is_none() && !it.transfers.missing.is_empty())
    {
        let what =
            format!("a restart has ended replication from Redis, and {}", facts.transfers.missing);
        let advice = "start over with REPLICAOF host port REPLACE, or accept the loss with REPLICAOF NO ONE FORCE";
        found.push(Problem::new(Health::Degraded, &[facts.node], what, advice));
    }
    let mut reported = survey.answers().filter_map(|facts| facts.following.as_ref());
    let Some(FollowingStatus { host, port, node, .. }) = reported.next() else { return };
    let own = survey.answers().find(|facts| facts.node == *node);
    if own.is_some() || *node == 0 || survey.is_linked(*node) {
        return found.extend(own.and_then(of_link));
    }
    let what = format!(
        "all writes are refused: the cluster replicated {host}:{port} through node {node}, \
         which is unreachable"
    );
    let surveyed = survey.nodes.iter().find(|surveyed| surveyed.facts().is_some());
    let at = surveyed.and_then(|surveyed| surveyed.address.as_deref()?.rsplit_once(':'));
    let at = at.map_or(String::new(), |(host, port)| {
        format!(" -h {} -p {port}", host.trim_matches(['[', ']']))
    });
    let advice = "wait for it, continue at another node, or cut over";
    found.push(
        Problem::new(Health::Down, &[*node], what, advice)
            .run(format!("redis-cli{at} replicaof {host} {port}"))
            .run(format!("redis-cli{at} replicaof no one")),
    );
}

fn of_link(status: &NodeStatus) -> Option<Problem> {
    let FollowingStatus { host, port, up, syncing, incomplete, reason, heard_ms, .. } =
        status.following.as_ref()?;
    let problem = |what, advice| Problem::new(Health::Degraded, &[status.node], what, advice);
    if *syncing {
        let what = format!("the full sync from {host}:{port} is not finished");
        Some(problem(what, "wait for it before the cutover"))
    } else if !up {
        let colon = if reason.is_empty() { "" } else { ": " };
        let what = format!("the replication link to {host}:{port} is down{colon}{reason}");
        let silent_ms = (*heard_ms > 0).then(|| status.time_ms.saturating_sub(*heard_ms));
        let advice =
            "the node's log names the cause; a cutover now would lose that server's later writes";
        Some(problem(what, advice).lasting(silent_ms))
    } else {
        let what = format!("some data of {host}:{port} was not replicated");
        incomplete.then(|| problem(what, "the node's log and `INFO replication` say which"))
    }
}
