use super::*;
use crate::connection::{Cause, StatusError};
use crate::survey::testing::{cluster, survey, with_eventual, with_reader};
use crate::verdict::LAG_MS_MAX;
use serde_json::{Value, json};

fn said(survey: &Survey) -> (Health, Vec<String>) {
    let problems = problems(survey);
    (health(&problems), problems.into_iter().map(|problem| problem.what).collect())
}

/// Three nodes of a cluster that others can join.
fn members() -> Vec<Value> {
    let mut nodes = cluster();
    let members = [(1, "a"), (2, "b"), (3, "c")].map(|(node, name)| {
        let address = format!("host{node}:7379");
        json!({"node": node, "name": name, "address": address})
    });
    for node in &mut nodes {
        node["cluster"] =
            json!({"version": 1, "shards": 2, "voters": 3, "replica": "serving", "nodes": members});
    }
    nodes
}

/// Makes the `lost` nodes unreachable for the client and their peers.
fn lose(nodes: &mut [Value], lost: &[usize]) {
    for node in nodes.iter_mut() {
        for peer in node["peers"].as_array_mut().unwrap() {
            if lost.contains(&(peer["node"].as_u64().unwrap() as usize)) {
                *peer = json!({"node": peer["node"], "up": false, "since_ms": 95_000});
            }
        }
    }
    lost.iter().for_each(|node| nodes[node - 1] = json!("connection refused"));
}

fn commands(problems: &[Problem]) -> Vec<&str> {
    problems.iter().flat_map(|problem| &problem.commands).map(String::as_str).collect()
}

#[test]
fn a_cluster_in_order_is_healthy() {
    assert_eq!(said(&survey(&cluster())), (Health::Healthy, vec![]));
    assert_eq!(said(&survey(&members())), (Health::Healthy, vec![]));
}

#[test]
fn a_node_that_does_not_answer_degrades() {
    let mut nodes = cluster();
    lose(&mut nodes, &[3]);
    let problems = problems(&survey(&nodes));
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!((problem.health, &problem.nodes[..]), (Health::Degraded, &[3][..]));
    let title = "node 3 at host3:6379 does not answer: connection refused (for 5 s)";
    assert_eq!(problem.title(), title);
}

#[test]
fn a_shard_is_not_served_by_a_leader_that_is_gone() {
    let mut nodes = cluster();
    lose(&mut nodes, &[1]);
    let (health, said) = said(&survey(&nodes));
    assert_eq!((health, said[0].as_str()), (Health::Down, "1 of 2 shards have no leader"));
    // A leader that only the client cannot reach still leads.
    for node in [1, 2] {
        nodes[node]["peers"] = json!([{"node": 1, "up": true}]);
    }
    let seen = survey(&nodes);
    let problems = problems(&seen);
    assert_eq!(super::health(&problems), Health::Degraded);
    assert!(problems[0].advice.contains("network between you"), "{problems:?}");
}

#[test]
fn a_shard_is_not_served_by_a_sole_voter_that_has_no_replica() {
    let mut nodes = members();
    let shard = nodes[0]["shards"].as_array_mut().unwrap().remove(0);
    assert_eq!(shard["leader"], 1);
    nodes[1..].iter_mut().for_each(|node| node["shards"][0]["voters"] = json!(1));
    let problems = problems(&survey(&nodes));
    assert_eq!(super::health(&problems), Health::Down);
    assert!(problems[0].advice.contains("has lost its only voting replica"), "{problems:?}");
}

#[test]
fn without_a_majority_nothing_is_advised_that_needs_one() {
    let mut nodes = members();
    lose(&mut nodes, &[1, 2]);
    nodes[2]["quorum"] = json!(false);
    let problems = problems(&survey(&nodes));
    assert!(problems[0].advice.starts_with("start nodes 1 and 2 again"), "{problems:?}");
    assert_eq!(commands(&problems), ["quorate recover"]);
    // `quorate recover` does not apply to a static cluster.
    let mut nodes = cluster();
    lose(&mut nodes, &[1, 2]);
    nodes[2]["quorum"] = json!(false);
    let problems = super::problems(&survey(&nodes));
    assert!(problems[0].advice.starts_with("start nodes 1 and 2 again"), "{problems:?}");
    assert_eq!(commands(&problems), Vec::<&str>::new());
}

#[test]
fn a_node_that_is_gone_is_emptied_and_then_forgotten() {
    let mut nodes = members();
    lose(&mut nodes, &[3]);
    let next = |nodes: &[Value]| {
        let problems = problems(&survey(nodes));
        assert_eq!(problems.len(), 1, "{problems:?}");
        commands(&problems).into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    let both = ["quorate node drain c --wait", "quorate node remove c"];
    assert_eq!(next(&nodes), both);
    nodes[0]["cluster"]["placement"] = json!({"copies": [{"node": 3, "copies": 2}]});
    assert_eq!(next(&nodes), both);
    nodes[0]["cluster"]["placement"] = json!({"copies": []});
    assert_eq!(next(&nodes), both, "a data node cannot be removed before a drain");
    (0..2).for_each(|at| nodes[at]["cluster"]["nodes"][2]["draining"] = json!(true));
    assert_eq!(next(&nodes), both[1..]);
    (0..2).for_each(|at| nodes[at]["cluster"]["nodes"][2]["name"] = json!("c-lost-3"));
    assert!(
        next(&nodes).is_empty() && said(&survey(&nodes)).1[0].starts_with("c is replacing node 3")
    );
}

#[test]
fn a_node_that_rejects_the_login_is_not_down() {
    let problems = problems(&survey(&[json!("it wants another user or password")]));
    assert_eq!(health(&problems), Health::Degraded);
    assert!(problems[0].what.contains("runs at host1:6379"), "{problems:?}");
}

#[test]
fn a_copy_that_is_being_made_is_no_loss() {
    let mut nodes = cluster();
    nodes[2]["shards"][1]["state"] = json!("lost");
    assert_eq!(said(&survey(&nodes)).1, ["node 3: 1 replica lost"]);
    nodes[1]["shards"][1]["lag"] = json!([{"node": 3, "entries": 7, "learns": true}]);
    assert_eq!(said(&survey(&nodes)), (Health::Healthy, vec![]));
}

#[test]
fn the_leader_of_the_higher_term_is_believed() {
    let mut nodes = cluster();
    nodes[2]["shards"][0] = json!({"shard": 0, "role": "leader", "state": "serving", "term": 9});
    assert_eq!(survey(&nodes).shards()[0].leader, Some(3));
}

#[test]
fn a_candidate_that_is_cut_off_does_not_hide_the_leader() {
    let mut nodes = cluster();
    nodes[2]["shards"][0] = json!({"shard": 0, "role": "follower", "state": "serving", "term": 3});
    assert_eq!(survey(&nodes).shards()[0].leader, Some(1));
}

#[test]
fn a_pause_is_named_with_what_ends_it() {
    let mut nodes = cluster();
    nodes[1]["pause"] =
        json!({"all": false, "since_ms": 40_000, "until_ms": 700_000, "clients": 2});
    let problems = problems(&survey(&nodes));
    let [pause] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!((pause.health, &pause.nodes[..]), (Health::Down, &[2][..]));
    assert!(pause.what.contains("all writes") && pause.what.ends_with("2 clients waiting"));
    assert_eq!(
        (pause.for_ms, &*pause.advice),
        (Some(60_000), "the pause ends in 10 min; to end it now")
    );
    assert_eq!(pause.commands, ["redis-cli -h host2 -p 6379 client unpause"]);
}

#[test]
fn copies_that_cannot_leave_are_named_with_what_helps() {
    let mut nodes = members();
    let stuck = |cause: &str, regions: &[&str], lacks_room: bool| {
        json!({"node": 3, "space": "people", "regions": regions, "copies": 2, "cause": cause,
               "lacks_room": lacks_room})
    };
    let mut told = |stuck: Value, draining: bool| {
        for node in &mut nodes {
            node["cluster"]["nodes"][2]["draining"] = json!(draining);
        }
        nodes[1]["cluster"]["placement"] = json!({"copies": [], "stuck": [stuck]});
        let problems = problems(&survey(&nodes));
        problems.into_iter().map(|problem| (problem.what.clone(), problem.whole_advice())).next()
    };
    let join = "add a node, or cancel the drain: quorate cluster token; quorate node undrain c";
    let what = "node 3 cannot be drained: no other node can take 2 replicas";
    assert_eq!(told(stuck("drain", &[], false), true), Some((what.into(), join.into())));
    // The plan predates the undrain.
    assert_eq!(told(stuck("drain", &[], false), false), None);
    let (what, advice) = told(stuck("drain", &["eu"], true), true).unwrap();
    assert!(what.ends_with("no other node in region eu has enough disk space for 2 replicas"));
    assert!(advice.starts_with("free up disk space, or add a node with --region eu"));
    let (what, advice) = told(stuck("region", &["eu"], false), false).unwrap();
    assert!(what.starts_with("space people has data on node 3, outside its regions"), "{what}");
    assert!(advice.ends_with("; quorate space alter people --regions any"), "{advice}");
    assert_eq!(told(stuck("whim", &[], false), true), None, "a cause from a later release");
}

#[test]
fn addresses_that_lead_elsewhere_are_named_with_the_setting() {
    let mut nodes = members();
    for node in &mut nodes {
        node["client_address"] = json!("127.0.0.1:6379");
        for peer in node["peers"].as_array_mut().unwrap() {
            peer["client_address"] = json!("127.0.0.1:6379");
            peer["address"] = json!(format!("host{}:7379", peer["node"]));
        }
    }
    assert_eq!(said(&survey(&nodes)), (Health::Healthy, vec![]));
    let problems = warnings(&survey(&nodes));
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!((problem.health, &problem.nodes[..]), (Health::Healthy, &[1, 2, 3][..]));
    assert!(problem.advice.contains("the setting `listen`"), "{problem:?}");
    assert_eq!(problem.commands, ["quorate serve --listen 0.0.0.0:6379"]);
    // Loopback addresses are fine on a single machine.
    let mut nodes = members();
    for node in &mut nodes {
        node["client_address"] = json!("127.0.0.1:6379");
        for member in node["cluster"]["nodes"].as_array_mut().unwrap() {
            member["address"] = json!("host1:7379");
        }
    }
    assert_eq!(warnings(&survey(&nodes)), []);
}

#[test]
fn programs_read_the_commands_in_the_advice_and_by_themselves() {
    let problem =
        Problem::new(Health::Down, &[0, 2], "it waits".into(), "go on with").run("do this");
    let expected = json!({
        "health": "down", "nodes": [2], "what": "it waits", "for_ms": null,
        "do": "go on with: do this", "commands": ["do this"], "kind": "",
    });
    assert_eq!(serde_json::to_value(problem).unwrap(), expected);
}

#[test]
fn each_trouble_is_named() {
    for (node, pointer, value, health, words) in [
        (0, "/quorum", json!(false), Health::Down, "node 1 cannot reach a majority"),
        (1, "/disk/full", json!(true), Health::Down, "the disk of node 2 is full"),
        (1, "/disk/throttled", json!(true), Health::Degraded, "node 2: writes are throttled"),
        (2, "/turned_away", json!(true), Health::Degraded, "node 3 is turned away"),
        (2, "/stopping", json!(true), Health::Degraded, "node 3 is about to stop"),
        (
            1,
            "/certificates",
            json!([{"shown_to": "clients", "valid_until_ms": 4 * 86_400_000, "runs_out": true}]),
            Health::Degraded,
            "node 2: the certificate presented to clients is valid for 3 more days",
        ),
        (2, "/shards/1/state", json!("lost"), Health::Degraded, "node 3: 1 replica lost"),
        (
            0,
            "/peers/0",
            json!({"node": 2, "since_ms": 99_000}),
            Health::Degraded,
            "nodes 1 and 2 have no link",
        ),
        (2, "/disk/full", json!(true), Health::Degraded, "the disk of node 3 is full"),
        (
            2,
            "/disk",
            json!({"stalled_ms": 4_000}),
            Health::Degraded,
            "the disk of node 3 does not complete",
        ),
        (
            2,
            "/shards",
            json!([]),
            Health::Degraded,
            "some replicas of space default are not known to work",
        ),
        (
            0,
            "/shards/0/lag",
            json!([{"node": 3, "entries": 1_001}]),
            Health::Degraded,
            "node 3 is behind in 1 shard, by up to 1001 entries",
        ),
        (
            0,
            "/shards/0/voters_wanted",
            json!(3),
            Health::Degraded,
            "1 of 2 shards are under-replicated",
        ),
        (
            1,
            "/journal/recent_sync_latency/p99_us",
            json!(600_000),
            Health::Degraded,
            "node 2: journal syncs take more",
        ),
    ] {
        let mut nodes = cluster();
        *nodes[node].pointer_mut(pointer).unwrap() = value;
        let (seen, said) = said(&survey(&nodes));
        assert_eq!((seen, said.len()), (health, 1), "{pointer}: {said:?}");
        assert!(said[0].starts_with(words), "{pointer}: {said:?}");
    }
}

#[test]
fn a_cluster_that_nobody_feeds_refuses_writes() {
    let mut nodes = members();
    let following = json!({"host": "old", "port": 6379, "node": 3, "up": true});
    nodes.iter_mut().for_each(|node| node["following"] = following.clone());
    assert_eq!(said(&survey(&nodes)).0, Health::Healthy);
    lose(&mut nodes, &[3]);
    let gone = problems(&survey(&nodes));
    let problem = &gone[0];
    assert_eq!(problem.health, Health::Down);
    let what = "all writes are refused: the cluster replicated old:6379 through node 3, which";
    assert_eq!(problem.what, format!("{what} is unreachable"));
    let begin = "redis-cli -h host1 -p 6379 replicaof";
    let commands = ["old 6379", "no one"].map(|end| format!("{begin} {end}"));
    assert_eq!(problem.commands, commands);
}

#[test]
fn a_broken_or_unfinished_live_migration_degrades() {
    for (link, words) in [
        (json!({"up": false}), "is down"),
        (json!({"up": false, "syncing": true}), "is not finished"),
        (json!({"up": true, "incomplete": true}), "was not replicated"),
    ] {
        let mut nodes = cluster();
        nodes[0]["following"] = link;
        nodes[0]["following"]["node"] = json!(1);
        let (health, said) = said(&survey(&nodes));
        assert!(health == Health::Degraded && said[0].ends_with(words), "{said:?}");
    }
}

#[test]
fn eventual_shards_need_one_copy_and_no_leader() {
    let mut nodes = with_eventual();
    assert_eq!(said(&survey(&nodes)), (Health::Healthy, vec![]));
    lose(&mut nodes, &[1, 2]);
    nodes[2]["quorum"] = json!(false);
    let (_, whats) = said(&survey(&nodes));
    assert_eq!((&*whats[0], whats.len()), ("2 of 3 shards have no leader", 3), "{whats:?}");
}

#[test]
fn an_eventual_shard_whose_copies_are_away_is_down() {
    let mut nodes = with_eventual();
    for node in &mut nodes {
        node["cluster"]["eventual"][0]["copies"] = json!([{"node": 3, "state": "serving"}]);
        node["shards"].as_array_mut().unwrap().pop();
    }
    lose(&mut nodes, &[3]);
    let problems = problems(&survey(&nodes));
    let [shard, node] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!(shard.what, "1 of 1 eventual shard have no serving replica");
    assert!(shard.health == Health::Down && shard.advice.starts_with("start node 3 again"));
    assert_eq!(node.commands, ["quorate recover"], "it cannot be drained");
}

#[test]
fn what_waits_for_a_copy_is_counted_once() {
    let mut nodes = with_eventual();
    let mut lack = |ms: u64| {
        for (node, changes) in nodes.iter_mut().zip([70, 50]) {
            node["shards"][2]["copy"]["backlog_bytes"] = json!(4_096);
            node["shards"][2]["copy"]["others"][1] = json!({
                "node": 3, "state": "serving", "lag_changes": changes, "lag_bytes": 2_048, "lag_ms": ms,
            });
        }
        problems(&survey(&nodes))
    };
    assert_eq!(lack(LAG_MS_MAX), []);
    let problems = lack(45_000);
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!(problem.title(), "node 3 lacks 70 changes (2.0 KiB) of 1 eventual shard (for 45 s)");
    assert!(problem.advice.ends_with("exceeds 1.0 MiB, and the largest is 4.0 KiB"));
}

#[test]
fn each_trouble_of_a_copy_is_named() {
    for (pointer, value, health, words) in [
        (
            "/shards/2/copy/backlog_bytes",
            json!(3 << 20),
            Health::Down,
            "node 3 refuses writes to 1",
        ),
        (
            "/shards/2/copy/others",
            json!([{"node": 1, "state": "serving", "clock_ahead_ms": 600_000}]),
            Health::Degraded,
            "the clock of node 1 is 10 min ahead of node 3",
        ),
        (
            "/cluster/eventual/0/copies/1/state",
            json!("retired"),
            Health::Degraded,
            "node 2 has 1 retired replica",
        ),
        ("/shards/2/state", json!("damaged"), Health::Degraded, "node 3: 1 replica damaged"),
    ] {
        let mut nodes = with_eventual();
        nodes[2]["shards"][2]["copy"]["backlog_bytes"] = json!(0);
        *nodes[2].pointer_mut(pointer).unwrap() = value;
        let (seen, said) = said(&survey(&nodes));
        assert_eq!((seen, said.len()), (health, 1), "{pointer}: {said:?}");
        assert!(said[0].starts_with(words), "{pointer}: {said:?}");
    }
}

#[test]
fn replicas_that_are_all_damaged_are_listed_with_what_each_cannot_replay() {
    let mut nodes = with_eventual();
    for (node, state) in nodes.iter_mut().zip(["damaged", "degraded", "damaged"]) {
        node["shards"][2]["state"] = json!(state);
    }
    nodes[2]["shards"][2]["last"] = json!(101);
    let (_, whats) = said(&survey(&nodes));
    let states = "node 2 still serves, node 3 cannot replay at least 101 logged writes";
    assert!(whats.iter().any(|it| it.ends_with(states)), "{whats:?}");
}

#[test]
fn a_copy_that_joins_has_lost_nothing() {
    let mut nodes = with_eventual();
    nodes[2]["shards"][2]["state"] = json!("lost");
    nodes[2]["cluster"]["eventual"][0]["copies"][2]["state"] = json!("joining");
    assert_eq!(said(&survey(&nodes)), (Health::Healthy, vec![]));
}

#[test]
fn a_port_with_another_protocol_is_not_called_a_node() {
    let mut survey = survey(&[json!("")]);
    survey.nodes[0].answer = Err(StatusError::new(Cause::NotResp, "it speaks HTTP"));
    let problems = problems(&survey);
    assert!(problems[0].what.starts_with("cannot get the status at host1:6379"), "{problems:?}");
    assert!(problems[0].advice.contains("client port"), "{problems:?}");
}

#[test]
fn a_reader_is_a_problem_only_if_lost_or_unreachable() {
    let mut nodes = with_reader();
    assert_eq!(said(&survey(&nodes)), (Health::Healthy, vec![]));
    nodes[3]["shards"][0]["state"] = json!("lost");
    assert_eq!(said(&survey(&nodes)).1, ["node 4: 1 replica lost"]);
    lose(&mut nodes, &[4]);
    let (health, said) = said(&survey(&nodes));
    let what = "space default lacks readers in region us: none is reachable for 2 of 2 shards";
    assert_eq!((health, &*said[1]), (Health::Degraded, what));
}

#[test]
fn regions_without_enough_nodes_are_reported_with_their_setting() {
    let advice = |locality: Value| {
        let mut nodes = with_reader();
        nodes[3]["spaces"][0]["locality"] = locality;
        let stuck = json!({"node": 3, "space": "default", "cause": "region"});
        nodes[0]["cluster"]["placement"] = json!({"stuck": [stuck]});
        let problems = problems(&survey(&nodes));
        let flags = commands(&problems)
            .into_iter()
            .filter_map(|it| it.strip_prefix("quorate space alter default "));
        (problems[0].what.clone(), Vec::from_iter(flags).join(" "))
    };
    let (what, flags) = advice(json!({"voters": ["sa"], "readers": ["eu", "ap", "us"]}));
    assert!(what.contains("no node for its voters in region sa"), "{what}");
    assert_eq!(flags.replace('\'', ""), "--voters any --readers eu,us");
    let (what, flags) = advice(json!({"voters": ["us"]}));
    assert!(what.contains("voters on node 3, outside its voter regions"), "{what}");
    assert_eq!(flags, "--voters any");
}

#[test]
fn entries_in_flight_to_a_far_replica_are_not_lag() {
    let health = |round_trip_us: u64, entries: u64| {
        let mut nodes = cluster();
        nodes[1]["load"]["commands_per_second"] = json!(10_000);
        nodes[0]["peers"][1]["round_trip_us"] = json!(round_trip_us);
        nodes[0]["shards"][0]["lag"][1]["entries"] = json!(entries);
        said(&survey(&nodes)).0
    };
    assert_eq!(health(400_000, 4_000), Health::Healthy);
    assert_eq!([health(250, 4_000), health(400_000, 10_000)], [Health::Degraded; 2]);
}

#[test]
fn the_cluster_map_can_lose_its_majority_alone() {
    let mut nodes = with_reader();
    nodes[2]["cluster"]["voter_nodes"] = json!([4]);
    lose(&mut nodes, &[4]);
    assert!(said(&survey(&nodes)).1[1].starts_with("the cluster map has no majority"));
}

#[test]
fn damage_to_the_meta_group_is_reported() {
    let with_states = |states: [&str; 3]| {
        let mut nodes = members();
        for (node, state) in nodes.iter_mut().zip(states) {
            node["cluster"]["voter_nodes"] = json!([1, 2, 3]);
            node["cluster"]["replica"] = json!(state);
        }
        problems(&survey(&nodes))
    };
    assert_eq!(with_states(["serving"; 3]), []);
    let [only] = &with_states(["serving", "degraded", "serving"])[..] else { panic!() };
    assert_eq!(only.what, "node 2: its replica of the cluster map is degraded");
    let found = with_states(["lost", "damaged", "serving"]);
    assert!(found.iter().any(|it| it.commands == ["quorate recover"]), "{found:?}");
}

#[test]
fn three_map_voters_are_enough_where_five_would_not_survive_a_region() {
    let problems = |regions: [&str; 5]| {
        let mut nodes = members();
        nodes[2]["cluster"]["nodes"] =
            (1..).zip(regions).map(|(node, it)| json!({"node": node, "region": it})).collect();
        said(&survey(&nodes)).1
    };
    assert!(problems(["eu", "eu", "eu", "us", "ap"]).is_empty());
    assert_eq!(
        problems(["eu", "eu", "us", "us", "ap"]),
        ["the cluster map is stored on only 3 nodes"]
    );
}

#[test]
fn a_partition_between_regions_names_the_spaces_that_each_side_lacks() {
    let mut nodes = with_reader();
    for (at, node) in nodes.iter_mut().enumerate() {
        let name = if at < 3 { "orders" } else { "default" };
        node["quorum"] = json!(at < 3);
        node["availability"] = json!([{"id": 0, "name": name, "shards": 2, "without_quorum": 2}]);
    }
    let advice = &problems(&survey(&nodes))[0].advice;
    assert!(
        advice.contains("at node 4 in default; at nodes 1") && advice.ends_with("3 in orders"),
        "{advice}"
    );
}

#[test]
fn nodes_that_have_missed_an_acl_change_are_named() {
    let named = |nodes: &[Value]| {
        let mut problems = problems(&survey(nodes)).into_iter();
        problems.find(|it| it.what.contains("missed an ACL change")).map(|it| it.nodes)
    };
    // The other nodes report nothing, like older releases.
    let mut nodes = members();
    nodes[0]["user_change"] = json!({"version": 2, "confirmed": [2]});
    assert_eq!(said(&survey(&nodes)), (Health::Healthy, vec![]));
    nodes[0]["user_change"]["missed"] = json!([3]);
    assert_eq!((said(&survey(&nodes)).0, named(&nodes)), (Health::Degraded, Some(vec![3])));
    nodes[2]["cluster"]["version"] = json!(2);
    assert_eq!(named(&nodes), None);
    lose(&mut nodes, &[3]);
    nodes[1]["user_change"] = json!({"version": 1, "confirmed": [3]});
    assert_eq!(named(&nodes), Some(vec![3]));
    nodes[1]["user_change"]["version"] = json!(2);
    assert_eq!(named(&nodes), None);
}

#[test]
fn a_replica_that_differs_is_not_promised_a_repair() {
    for (differences, advice) in [(0, "repairs itself"), (1, "only if most of them agree")] {
        let mut nodes = cluster();
        nodes[2]["shards"][1]["state"] = json!("degraded");
        nodes[2]["shards"][1]["differences"] = json!(differences);
        let found = json!(problems(&survey(&nodes))).to_string();
        assert!(found.contains(advice), "{found}");
    }
}
