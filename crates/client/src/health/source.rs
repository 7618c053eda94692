//! Detects that the node which ran `REPLICAOF` for the cluster has stopped replicating.

use super::{Health, Problem};
use crate::survey::Survey;
use quorate_cluster::status::FollowingStatus;

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    let mut reported = survey.answers().filter_map(|facts| facts.following.as_ref());
    let Some(FollowingStatus { host, port, node, .. }) = reported.next().filter(|f| f.node != 0)
    else {
        return;
    };
    let own = survey.answers().find(|facts| facts.node == *node);
    let why = match own {
        Some(facts) if facts.following.as_ref().is_some_and(|following| following.ended) => {
            "has restarted"
        }
        None if !survey.is_linked(*node) => "is unreachable",
        _ => return,
    };
    let what = format!(
        "all writes are refused: the cluster replicated {host}:{port} through node {node}, \
         which {why}"
    );
    let surveyed = survey.nodes.iter().find(|surveyed| surveyed.facts().is_some());
    let at = surveyed.and_then(|surveyed| surveyed.address.as_deref()?.rsplit_once(':'));
    let at = at.map_or(String::new(), |(host, port)| {
        format!(" -h {} -p {port}", host.trim_matches(['[', ']']))
    });
    let advice =
        "resync from that server, replacing all keys, or stop replicating and accept writes";
    found.push(
        Problem::new(Health::Down, &[*node], what, advice)
            .run(format!("redis-cli{at} replicaof {host} {port} replace"))
            .run(format!("redis-cli{at} replicaof no one")),
    );
}
