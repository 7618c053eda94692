//! An acknowledged write has the copies that were asked for, keeps them, and has no others.

use quorate_base::Prng;
use quorate_client::health::{Health, Problem, health, problems};
use quorate_client::survey::Survey;
use quorate_client::verdict::readiness;
use quorate_resp::Value;
use quorate_sim::manual::{Distance, ManualCluster, Setup, Site};
use quorate_sim::{MILLISECOND, SECOND};
use std::ops::Range;

const SECRET: &str = "mark-of-a-person";

/// Nodes in these regions, of which the last `spare` wait.
fn setup(seed: u64, regions: &[&str], spare: usize) -> Setup {
    Setup {
        seed,
        nodes: regions
            .iter()
            .enumerate()
            .map(|(at, it)| Site::new(format!("n{at}"), *it))
            .collect(),
        spare,
        shards: [1, 4][seed as usize % 2],
        distances: vec![Distance::new("eu", "us", 5 * MILLISECOND)],
        ..Setup::default()
    }
}

fn ask(cluster: &mut ManualCluster, node: usize, line: &str) -> Value {
    let reply = cluster.ask(node, &Vec::from_iter(line.split(' ')));
    assert_eq!(cluster.failure(), None);
    reply.unwrap_or_else(|| panic!("no reply to {line}"))
}

fn is_error(reply: &Value, code: &str) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with(code))
}

#[track_caller]
fn expect_soon(cluster: &mut ManualCluster, node: usize, line: &str, reply: &Value) {
    let end = cluster.now() + 30 * SECOND;
    while ask(cluster, node, line) != *reply && cluster.now() < end {
        cluster.run_for(200 * MILLISECOND);
    }
    assert_eq!(ask(cluster, node, line), *reply, "{line}");
}

fn survey(cluster: &ManualCluster, node: usize) -> Survey {
    let others = (0..cluster.nodes()).filter(|it| *it != node).filter_map(|it| cluster.status(it));
    Survey::by_node(cluster.status(node).expect("it runs"), others)
}

#[test]
fn a_listed_cluster_holds_writes_until_it_has_its_voters() {
    let mut cluster = ManualCluster::with_founder(&setup(1, &["eu"; 3], 0), 3).unwrap();
    cluster.join().unwrap();
    cluster.run_for(SECOND);
    cluster.power_off(0);
    cluster.start(0);
    cluster.run_for(3 * SECOND);
    for (node, line) in [(0, "SET k v"), (1, "MSET a 1 b 2 c 3"), (0, "ACL SETUSER ann on")] {
        let reply = ask(&mut cluster, node, line);
        assert!(is_error(&reply, "NOQUORUM"), "{line}: {reply:?}");
    }
    let found = problems(&survey(&cluster, 0));
    assert_eq!(health(&found), Health::Down);
    assert!(found[0].what.ends_with("2 of 3 data nodes have joined"), "{found:?}");
    assert_ne!(readiness::serving(&cluster.status(0).unwrap()), [""; 0]);

    let held = ["SET k v", "ACL SETUSER ann on"].map(|line| {
        let conn = cluster.connect(0, 0);
        cluster.send(conn, &Vec::from_iter(line.split(' ')));
        conn
    });
    cluster.join().unwrap();
    cluster.run_for(4 * SECOND);
    assert_eq!(
        held.map(|conn| cluster.reply(conn).map(|it| it.value)),
        [(); 2].map(|()| Some(Value::ok()))
    );
    assert_eq!(readiness::serving(&cluster.status(0).unwrap()), [""; 0]);
}

fn lose_the_founders_disk(seeds: Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        let mut prng = Prng::new(seed);
        let mut cluster = ManualCluster::with_founder(&setup(seed, &["eu"; 4], 1), 3)
            .expect("the setup is sound");
        for _ in 0..2 {
            cluster.join().expect("a node joins");
            cluster.run_for(prng.below(300 * MILLISECOND));
            if prng.below(3) == 0 {
                cluster.power_off(0);
                cluster.start(0);
            }
        }
        let mut writes = 0..10;
        while cluster.ask(0, &["SET", "schema", "1"]) != Some(Value::ok()) {
            assert!(writes.next().is_some(), "no write was acknowledged");
        }
        cluster.power_off(0);
        let successor = cluster.start_without_disk(0).expect("it starts");
        assert!(cluster.wait_for(60 * SECOND, |it| it.status(successor).is_some()));
        expect_soon(&mut cluster, successor, "GET schema", &Value::bulk("1"));
    }
}

#[test]
fn the_first_write_survives_the_founders_disk() {
    lose_the_founders_disk(0..4);
}

/// Node 2 has acknowledged a write alone, and has run without its disk for a while. Returns the problem.
fn with_absent_volume(seed: u64) -> (ManualCluster, Problem) {
    let mut cluster = ManualCluster::new(&setup(seed, &["eu"; 4], 1)).expect("the setup is sound");
    let carts = ["carts", "PREFIX", "cart:", "CONSISTENCY", "eventual", "SHARDS", "1"];
    cluster.create_space(&carts).expect("the space is created");
    assert_eq!(ask(&mut cluster, 2, "SADD cart:1 first"), Value::Int(1));
    cluster.partition(&[2]);
    cluster.run_for(2 * SECOND);
    assert_eq!(ask(&mut cluster, 2, "SADD cart:1 alone"), Value::Int(1));
    cluster.power_off(2);
    cluster.heal_links();
    let successor = cluster.start_without_disk(2).expect("it starts");
    cluster.run_for(25 * SECOND + Prng::new(seed).below(10 * SECOND));
    let survey = survey(&cluster, successor);
    assert_eq!(readiness::ready(&cluster.status(successor).expect("it runs"), &survey), [""; 0]);
    let [problem] = &problems(&survey)[..] else { panic!("{:?}", problems(&survey)) };
    (cluster, problem.clone())
}

fn return_a_volume_late(seeds: Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        let (mut cluster, _) = with_absent_volume(seed);
        assert_eq!(ask(&mut cluster, 3, "SADD cart:1 meanwhile"), Value::Int(1));
        cluster.run_for(SECOND);
        cluster.kill(3);
        cluster.start(2);
        (0..3).for_each(|node| expect_soon(&mut cluster, node, "SCARD cart:1", &Value::Int(3)));
    }
}

#[test]
fn a_volume_that_returns_late_has_its_writes_merged() {
    return_a_volume_late(0..1);
}

#[test]
fn an_operator_gives_up_an_absent_volume_with_the_command_that_status_names() {
    let (mut cluster, problem) = with_absent_volume(0);
    assert_eq!(
        (problem.health, &problem.commands[0][..]),
        (Health::Degraded, "quorate node remove n2-lost-3")
    );
    assert!(!is_error(&ask(&mut cluster, 0, &problem.commands[0]), ""));
    cluster.run_for(5 * SECOND);
    assert_eq!(problems(&survey(&cluster, 0)), []);
}

/// Uses the secret in transactions with a key that is stored everywhere, at every node.
fn use_everywhere(cluster: &mut ManualCluster) {
    let script = "redis.call('incr', KEYS[1]) return redis.call('get', ARGV[1])";
    for node in 0..cluster.nodes() {
        assert_eq!(ask(cluster, node, &format!("SET user:1 {SECRET}")), Value::ok());
        let conn = cluster.connect(0, node);
        let lines = ["INCR visits", "MULTI", "INCR visits", "GET user:1", "EXEC"];
        lines.iter().for_each(|line| cluster.send(conn, &Vec::from_iter(line.split(' '))));
        cluster.send(conn, &["GETSET", "user:1", SECRET]);
        cluster.send(conn, &["EVAL", script, "1", "visits", "user:1"]);
        cluster.send(conn, &["LPUSH", "user:jobs", SECRET]);
        cluster.send(conn, &["BLPOP", "jobs", "user:jobs", "1"]);
        cluster.run_for(SECOND);
        let replies = Vec::from_iter(std::iter::from_fn(|| cluster.reply(conn)).map(|it| it.value));
        let has_secret = |at: &usize| match &replies[*at] {
            Value::Array(items) => items.contains(&Value::bulk(SECRET)),
            other => *other == Value::bulk(SECRET),
        };
        assert!([4, 5, 6, 8].iter().all(has_secret), "{replies:?}");
    }
}

fn keep_values_in_their_regions(seeds: Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        let mut cluster = ManualCluster::new(&setup(seed, &["eu", "eu", "eu", "us"], 0))
            .expect("the setup is sound");
        let replicas = ["3", "1"][seed as usize / 2 % 2];
        use_everywhere(&mut cluster);
        assert!(cluster.stores(3, SECRET));
        let people = ["people", "PREFIX", "user:", "SHARDS", "2", "REPLICAS", replicas];
        if seed % 3 == 0 {
            cluster.create_space(&people).expect("the space is created");
            use_everywhere(&mut cluster);
            cluster
                .change_space("ALTER", &["people", "REGIONS", "eu"])
                .expect("the space is altered");
        } else {
            cluster
                .create_space(&[&people[..], &["REGIONS", "eu"]].concat())
                .expect("the space is created");
        }
        assert!(!cluster.stores(3, SECRET), "earlier values are wiped");
        use_everywhere(&mut cluster);
        assert!(!cluster.stores(3, SECRET));
        for line in ["SAVE", "BGSAVE", "SYNC"] {
            assert!(is_error(&ask(&mut cluster, 3, line), "RESIDENCY"), "{line}");
        }
    }
}

#[test]
#[ignore = "long"]
fn no_node_outside_a_spaces_regions_stores_its_values() {
    keep_values_in_their_regions(1..4);
}

#[test]
fn regions_that_cannot_take_the_replicas_are_refused() {
    let mut cluster = ManualCluster::new(&setup(0, &["eu", "eu", "us"], 0)).unwrap();
    let refusal = cluster.change_space("ALTER", &["default", "REGIONS", "us"]).unwrap_err();
    assert!(refusal.contains("--replicas 1"), "{refusal}");
    assert_eq!(
        cluster.change_space("ALTER", &["default", "REGIONS", "us", "REPLICAS", "1"]),
        Ok(())
    );
}

#[test]
fn a_new_space_takes_its_keys_only_once_it_has_its_voters() {
    let mut cluster =
        ManualCluster::new(&Setup { replicas: 1, ..setup(0, &["eu"; 3], 0) }).unwrap();
    assert_eq!(
        ask(&mut cluster, 0, "QUORATE SPACE CREATE a PREFIX a: SHARDS 1 REPLICAS 3"),
        Value::Int(1)
    );
    let has_moved = |it: &mut ManualCluster| {
        it.map().is_some_and(|it| it.spaces.len() == 2 && it.moving.is_empty())
    };
    cluster.wait_for(SECOND, |it| it.map().is_some_and(|it| it.spaces.len() == 2));
    let shard = cluster.map().unwrap().spaces[1].first;
    assert!(cluster.wait_for(SECOND, |it| it.leader(shard).is_some()));
    let founder = cluster.leader(shard).unwrap();
    let source = cluster.leader(0).unwrap();
    let other = (0..3).find(|it| ![founder, source].contains(it)).unwrap();
    cluster.power_off(other);
    assert!(!cluster.wait_for(10 * SECOND, has_moved));
    cluster.start(other);
    assert!(cluster.wait_for(30 * SECOND, has_moved));
}

#[test]
#[ignore = "long"]
fn more_seeds() {
    lose_the_founders_disk(4..60);
    return_a_volume_late(1..12);
    keep_values_in_their_regions(4..16);
}
