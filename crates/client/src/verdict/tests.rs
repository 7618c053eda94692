use super::*;
use crate::health::{Health, health, problems};
use crate::survey::testing::{cluster, survey, with_eventual, with_reader};
use serde_json::{Value, json};

fn judged(nodes: &[Value]) -> (Serves, Option<usize>, Health) {
    let survey = survey(nodes);
    let worst = survey.verdict().into_iter().min_by_key(|it| (it.serves, it.survives)).unwrap();
    (worst.serves, worst.survives, health(&problems(&survey)))
}

fn cut(nodes: &mut [Value], one: usize, other: usize) {
    for (from, to) in [(one, other), (other, one)] {
        let mut peers = nodes[from - 1]["peers"].as_array_mut().unwrap().iter_mut();
        *peers.find(|it| it["node"] == to).unwrap() = json!({"node": to, "since_ms": 99_000});
    }
}

fn unready(nodes: &[Value], node: NodeId) -> Vec<String> {
    let survey = survey(nodes);
    readiness::ready(survey.status(node).unwrap(), &survey)
}

#[test]
fn a_replica_counts_only_with_links_to_the_others() {
    let mut nodes = cluster();
    assert_eq!(judged(&nodes), (Serves::Yes, Some(1), Health::Healthy));
    cut(&mut nodes, 2, 3);
    assert_eq!(judged(&nodes), (Serves::Yes, Some(0), Health::Degraded));
    assert_eq!(survey(&nodes).tolerance().survives, None);
    nodes[2]["time_ms"] = json!(110_000);
    assert_eq!(problems(&survey(&nodes))[0].what, "node 3 cannot reach the leaders of some shards");
    cut(&mut nodes, 1, 2);
    assert_eq!(judged(&nodes), (Serves::No, None, Health::Down));
}

#[test]
fn a_replica_counts_only_while_it_stores_entries() {
    let mut nodes = cluster();
    nodes[0]["waits"] = json!([{"shard": 0, "work": "replication", "node": 3, "for_ms": 11_000}]);
    assert_eq!(judged(&nodes), (Serves::Yes, Some(0), Health::Degraded));
    assert_eq!(survey(&nodes).verdict()[0].stalled.len(), 1);
    nodes[0]["waits"] = json!([{"shard": 0, "work": "commit", "node": 1, "for_ms": 11_000}]);
    assert_eq!(judged(&nodes), (Serves::No, None, Health::Down));

    let mut nodes = cluster();
    nodes[2]["disk"]["stalled_ms"] = json!(4_000);
    assert_eq!(judged(&nodes), (Serves::Yes, Some(0), Health::Degraded));
    nodes[1]["disk"]["stalled_ms"] = json!(61_000);
    assert_eq!(judged(&nodes), (Serves::No, None, Health::Down));
    let probes = |it: &NodeStatus| (readiness::serving(it).len(), readiness::live(it).len());
    assert!(survey(&nodes).answers().map(probes).eq([(0, 0), (1, 1), (1, 0)]));
}

#[test]
fn a_silent_node_proves_nothing() {
    let mut nodes = cluster();
    nodes[2] = json!("timed out");
    assert_eq!(judged(&nodes), (Serves::Yes, Some(0), Health::Degraded));
    nodes[1] = json!("timed out");
    assert_eq!(judged(&nodes), (Serves::Unknown, None, Health::Degraded));
    assert_eq!(survey(&nodes).verdict()[0].unknown, [2, 3].into());
}

#[test]
fn the_cluster_map_names_a_database_that_no_node_reports() {
    let mut nodes = with_reader();
    nodes[3]["availability"] = json!([
        {"id": 0, "name": "default", "shard_ids": [0, 1]},
        {"id": 5, "name": "database-2", "shard_ids": [7]},
    ]);
    assert_eq!(judged(&nodes), (Serves::No, None, Health::Down));
    let lost = survey(&nodes).model().spaces.pop().unwrap();
    assert_eq!((&*lost.name, lost.groups[0].voters.len()), ("database-2", 0));
}

#[test]
fn a_region_that_is_cut_off_is_one_problem() {
    let mut nodes = with_reader();
    (1..=3).for_each(|node| cut(&mut nodes, node, 4));
    nodes[3]["quorum"] = json!(false);
    let mut found = problems(&survey(&nodes));
    found.retain(|it| it.kind == "link_down");
    assert!(found.len() == 1 && found[0].what.starts_with("region us is cut off"), "{found:?}");
}

#[test]
fn liars_are_counted_against_the_guarantee() {
    let with_liars = |liars: usize| {
        let state = |at| if at < liars { "wrong" } else { "ok" };
        let replicas =
            Vec::from_iter((0..4).map(|at| json!({"name": format!("m{at}"), "state": state(at)})));
        let mut nodes = cluster();
        nodes[0]["byzantine"] = json!([
            {"member": "m3", "version": 1, "available": true, "quorum": 3, "replicas": replicas}
        ]);
        judged(&nodes)
    };
    assert_eq!(with_liars(0), (Serves::Yes, Some(1), Health::Healthy));
    assert_eq!(with_liars(1), (Serves::Yes, Some(0), Health::Degraded));
    assert_eq!(with_liars(2), (Serves::No, None, Health::Down));
}

#[test]
fn only_the_node_that_lacks_data_is_unready() {
    let check = |change: &dyn Fn(&mut Vec<Value>)| {
        let mut nodes = with_eventual();
        assert_eq!(unready(&nodes, 3), [""; 0]);
        change(&mut nodes);
        assert_eq!([1, 2, 3].map(|node| unready(&nodes, node).len()), [0, 0, 1]);
    };
    check(&|nodes| nodes[2]["shards"][0]["state"] = json!("lost"));
    check(&|nodes| nodes[2]["disk"]["full"] = json!(true));
    check(&|nodes| {
        let replicas = json!([{"name": "a", "state": "ok"}, {"name": "c", "state": "fetching"}]);
        nodes[2]["byzantine"] = json!([{"member": "c", "available": true, "replicas": replicas}]);
    });
    for (field, index) in [("committed", 5_000), ("flushed", 5)] {
        check(&|nodes| {
            nodes[0]["shards"][0][field] = json!(index);
            (0..2).for_each(|at| nodes[at]["shards"][0]["applied"] = json!(index));
        });
    }
    check(&|nodes| {
        nodes[0]["waits"] = json!([{"work": "replication", "node": 3, "for_ms": 3_000}]);
    });
    check(&|nodes| {
        let lost = json!({"node": 9, "name": "c-lost-9", "draining": true});
        nodes[2]["cluster"]["nodes"].as_array_mut().unwrap().push(lost);
    });
}

#[test]
fn a_few_missing_entries_count_if_they_are_still_missing_later() {
    let mut nodes = cluster();
    nodes[0]["shards"][0]["committed"] = json!(5);
    let earlier = survey(&nodes);
    let mut later = earlier.status(3).unwrap().clone();
    assert!(!readiness::has_reached(&later, &earlier));
    later.shards[0].applied = 5;
    assert!(readiness::has_reached(&later, &earlier));
}

#[test]
fn a_fault_of_all_nodes_takes_none_out_of_service() {
    let mut nodes = cluster();
    nodes.iter_mut().for_each(|node| node["disk"]["full"] = json!(true));
    assert_eq!((judged(&nodes).2, unready(&nodes, 1).len()), (Health::Down, 0));
    let mut nodes = cluster();
    nodes.iter_mut().for_each(|node| node["shards"][0]["state"] = json!("damaged"));
    assert_eq!((judged(&nodes).2, unready(&nodes, 1).len()), (Health::Down, 0));
}

#[test]
fn lag_is_the_age_of_the_oldest_missing_entry() {
    let (mut progress, mut status) =
        (Progress::default(), survey(&cluster()).status(1).unwrap().clone());
    let mut age_after_a_second = |last: u64, matched: u64| {
        status.uptime_ms += 1_000;
        let shard = &mut status.shards[0];
        (shard.last, shard.committed, shard.applied) = (last, last, last);
        shard.lag[0].entries = last - matched;
        progress.note(&status).first().map_or(0, |it| it.for_ms)
    };
    // A follower that is always a few entries behind keeps up.
    let steps = [(10, 8), (20, 18), (30, 18), (40, 18), (50, 25), (50, 45), (50, 50)];
    let ages = steps.map(|(last, matched)| age_after_a_second(last, matched));
    assert_eq!(ages, [0, 0, 1_000, 2_000, 2_000, 1_000, 0]);
    (51..251).for_each(|last| _ = age_after_a_second(last, 50));
    assert_eq!(age_after_a_second(251, 50), 200_000);
}

#[test]
fn a_migration_is_stalled_only_if_no_node_sees_progress() {
    let mut nodes = cluster();
    let wait = json!([{"shard": 1, "work": "migration", "for_ms": 61_000}]);
    (0..2).for_each(|at| nodes[at]["waits"] = wait.clone());
    assert_eq!(problems(&survey(&nodes)), []);
    nodes[2]["waits"] = wait;
    assert_eq!(problems(&survey(&nodes))[0].kind, "migration_stalled");
}

#[test]
fn a_node_whose_links_are_all_new_must_prove_its_readiness_again() {
    let mut status = survey(&cluster()).status(3).unwrap().clone();
    let stays = [0, 1].map(|at| {
        status.peers[at].since_ms = 99_000;
        readiness::stays_ready(&status, 90_000)
    });
    assert_eq!(stays, [true, false]);
}

#[test]
fn only_the_oldest_voter_is_ready_until_a_shard_survives_a_failure() {
    let mut nodes = with_eventual();
    nodes[0]["shards"][0]["voters_wanted"] = json!(3);
    nodes[0]["shards"][0]["voter_nodes"] = json!([1, 3]);
    assert_eq!([1, 2, 3].map(|node| unready(&nodes, node).len()), [0, 1, 1]);
}

#[test]
fn a_survey_from_before_the_first_links_proves_no_readiness() {
    let linked = survey(&with_eventual()).status(3).unwrap().clone();
    let alone = NodeStatus { peers: Vec::new(), shards: Vec::new(), ..linked.clone() };
    assert_eq!(readiness::ready(&linked, &Survey::by_node(alone, [].into_iter())).len(), 2);
}
