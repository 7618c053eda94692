//! The parts of `quorate status` about eventual spaces.

use quorate_base::ids::NodeId;
use quorate_base::{ShardId, SpaceId};
use quorate_client::survey::Survey;
use quorate_client::survey::eventual::Lag;
use quorate_client::terminal::{Cell, Line, Style, age, bytes, cell, duration, folded, short};
use quorate_client::verdict::LAG_MS_MAX;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::{EventualShardStatus, EventualStatus, ListedReplicaStatus};
use std::collections::{BTreeMap, BTreeSet};

/// A line for each eventual space.
pub(super) fn spaces(survey: &Survey, width: usize) -> Vec<Line> {
    let listed = survey.eventual_shards();
    let row = |space: SpaceId| -> Vec<Cell> {
        let own = || listed.iter().filter(move |shard| shard.space == space);
        let serving = || own().map(|shard| shard.servers().count());
        let (least, most) = (serving().min().unwrap_or(0), serving().max().unwrap_or(0));
        let retired = own().flat_map(|shard| shard.nodes(EventualState::Retired)).count() as u64;
        let is_own = |shard| survey.eventual_shard(shard).is_some_and(|it| it.space == space);
        let moves = survey.map().into_iter().flat_map(|map| &map.moves);
        let moving = moves.filter(|it| is_own(it.from) || is_own(it.to)).count() as u64;
        let sum = |of| sum_of_shards(survey, space, of);
        let alarming = |n: u64| (if n > 0 { Style::Warn } else { Style::Plain }, n.to_string());
        vec![
            cell(survey.space_name(space)),
            cell(if least == most { least.to_string() } else { format!("{least}-{most}") }),
            alarming(retired),
            alarming(moving),
            cell(short(sum(|copy| copy.unsettled_keys) as f64)),
            cell(bytes(sum(|copy| copy.backlog_bytes))),
            cell(short(sum(|copy| copy.conflicts) as f64)),
            cell(short(sum(|copy| copy.comparisons) as f64)),
            alarming(sum(|copy| copy.differences)),
        ]
    };
    let titles = [
        "SPACE",
        ">REPLICAS",
        ">RETIRED",
        ">MOVING",
        ">UNSETTLED KEYS",
        ">BACKLOG",
        ">CONFLICTS",
        ">COMPARISONS",
        ">DIFFERENCES",
    ];
    let spaces: BTreeSet<SpaceId> = listed.iter().map(|shard| shard.space).collect();
    folded(&titles, spaces.into_iter().map(row).collect(), width)
}

/// Sums a figure over a space. Replicas mostly count the same events, so each shard contributes its
/// maximum.
fn sum_of_shards(survey: &Survey, space: SpaceId, of: fn(&EventualStatus) -> u64) -> u64 {
    let mut most: BTreeMap<ShardId, u64> = BTreeMap::new();
    for report in survey.copies().filter(|report| report.shard.space == space) {
        let most = most.entry(report.shard.shard).or_default();
        *most = of(report.copy).max(*most);
    }
    most.values().sum()
}

/// Returns the matrix of replication lag, or `None` if no two nodes share a shard.
pub(super) fn lag(survey: &Survey, width: usize) -> Option<Vec<Line>> {
    let pairs = survey.lack_by_pair();
    let (from, to): (BTreeSet<NodeId>, BTreeSet<NodeId>) = pairs.keys().copied().unzip();
    let to: Vec<NodeId> = from.union(&to).copied().collect();
    let titles = std::iter::once("FROM".to_owned()).chain(to.iter().map(|to| format!(">TO {to}")));
    let titles: Vec<String> = titles.collect();
    let titles: Vec<&str> = titles.iter().map(String::as_str).collect();
    let row = |from: &NodeId| {
        let way = |to: &NodeId| match pairs.get(&(*from, *to)) {
            None => (Style::Dim, "·".into()),
            Some(lack) if lack.changes == 0 => (Style::Good, "0".into()),
            Some(&Lag { changes, age_ms, .. }) => {
                let (style, time) = match age_ms {
                    0..=LAG_MS_MAX => (Style::Good, duration(Some(age_ms * 1_000))),
                    _ => (Style::Warn, age(age_ms)),
                };
                (style, format!("{}, {time}", short(changes as f64)))
            }
        };
        std::iter::once(cell(from)).chain(to.iter().map(way)).collect()
    };
    (!pairs.is_empty()).then(|| folded(&titles, from.iter().map(row).collect(), width))
}

/// Lists each replica's lag, or its state if it is not serving.
pub(super) fn copies(
    listed: &EventualShardStatus,
    lacks: &BTreeMap<(ShardId, NodeId), Lag>,
) -> Cell {
    let serves = |copy: &ListedReplicaStatus| copy.state == EventualState::Serving.name();
    let part = |copy: &ListedReplicaStatus| {
        let changes = lacks.get(&(listed.shard, copy.node)).map_or(0, |lack| lack.changes);
        format!(
            "{}:{}",
            copy.node,
            if serves(copy) { changes.to_string() } else { copy.state.clone() }
        )
    };
    let style = if listed.copies.iter().all(serves) { Style::Plain } else { Style::Warn };
    (style, listed.copies.iter().map(part).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use crate::admin::status::page;
    use quorate_client::survey::testing::{survey, with_eventual};
    use serde_json::json;

    #[test]
    fn status_shows_each_pair_and_counts_a_conflict_once() {
        let mut nodes = with_eventual();
        nodes.iter_mut().for_each(|node| node["shards"][2]["copy"]["conflicts"] = json!(7));
        nodes[0]["shards"][2]["copy"]["others"][1] =
            json!({"node": 3, "state": "serving", "lag_changes": 1_200, "lag_ms": 45_000});
        nodes[2]["cluster"]["moves"] = json!([{"from": 0, "to": 2}, {"from": 0, "to": 1}]);
        let lines = page(&survey(&nodes), &[], true, usize::MAX);
        let narrow = page(&survey(&nodes), &[], true, 60);
        assert!(narrow.iter().all(|line| line.show(false, usize::MAX).chars().count() <= 60));
        let words = |line: String| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<_> = lines.iter().map(|line| words(line.show(false, usize::MAX))).collect();
        for expected in [
            "likes like: eventual - 1 1 1200 0 0 B yes 2 45 s",
            "likes 3 0 1 0 0 B 7 0 0",
            "1 · 0 1.2k, 45 s",
            "3 0 0 ·",
            "2 likes 0-0 any - - - 1:0, 2:0, 3:1200 0 0 B 0",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected}: {lines:#?}");
        }
    }
}
