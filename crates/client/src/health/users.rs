//! Nodes that have missed a change of the users.

use super::Health::Degraded;
use super::{Problem, called};
use crate::survey::Survey;
use quorate_base::ids::NodeId;
use std::collections::BTreeSet;

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    let (mut nodes, mut for_ms) = (BTreeSet::new(), None);
    for change in survey.answers().filter_map(|facts| facts.user_change.as_ref()) {
        for node in change.missed.iter().filter(|node| lacks(survey, **node, change.version)) {
            nodes.insert(*node);
            for_ms = for_ms.max(Some(change.age_ms));
        }
    }
    if nodes.is_empty() {
        return;
    }
    let nodes = Vec::from_iter(nodes);
    let verb = if nodes.len() == 1 { "has" } else { "have" };
    let what = format!(
        "{} {verb} missed an ACL change: the earlier users and passwords may still work there",
        called(&nodes)
    );
    let advice = "restore the links to the other nodes, or keep clients away; a stopped node \
                  fetches the users when it starts";
    found.push(Problem::new(Degraded, &nodes, what, advice).lasting(for_ms));
}

/// Whether `node` is a member, and nothing shows that it has this version of the cluster map. The
/// node that reports it as late may be the one that is cut off.
fn lacks(survey: &Survey, node: NodeId, version: u64) -> bool {
    let has_it = survey.answers().any(|facts| {
        let (map, change) = (facts.cluster.as_ref(), facts.user_change.as_ref());
        facts.node == node && map.is_some_and(|map| map.version >= version)
            || change.is_some_and(|it| it.version >= version && it.confirmed.contains(&node))
    });
    !has_it && survey.member(node).is_some()
}
