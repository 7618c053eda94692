//! Tests of the Redis Cluster view and of redirects.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::ports::{CLUSTER, config_with};
use quorate_base::Prng;
use quorate_base::slot::slot_of;
use quorate_protocol::ids::ConnId;

const SHARDS: u32 = 4;

/// Three nodes with a leader for each shard, and a client at each one's cluster port.
fn three() -> (Cluster, [ConnId; 3]) {
    let mut cluster = Cluster::with(3, &config_with(2, SHARDS));
    cluster.elect();
    cluster.advance(100);
    let clients = [0, 1, 2].map(|at| cluster.nodes[at].client_on(0, CLUSTER));
    (cluster, clients)
}

/// Sends a command and follows redirects, counting them in `seen`.
fn follow(
    cluster: &mut Cluster,
    clients: &[ConnId],
    mut at: usize,
    line: &str,
    seen: &mut usize,
) -> String {
    loop {
        let text = cluster.wait(at, clients[at], line, 10_000);
        let Some(to) = text.strip_prefix("-MOVED ") else { return text };
        let node = to.split_once(" host").unwrap().1.trim_end_matches(&format!(":{CLUSTER}|"));
        at = node.parse::<usize>().unwrap() - 1;
        *seen += 1;
    }
}

/// The leaders that a node shows, as `first-last=node`.
fn shown(cluster: &mut Cluster, at: usize, client: ConnId) -> Vec<String> {
    let text = cluster.run(at, client, "CLUSTER NODES");
    let lines = text.split('\n').filter(|line| line.contains("connected"));
    let mut all = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.rsplit('|').next().unwrap().split(' ').collect();
        let node = words[0].trim_start_matches('0').to_owned();
        all.extend(words[8..].iter().map(|slots| format!("{slots}={node}")));
    }
    all.sort();
    all
}

#[test]
fn a_standalone_node_has_cluster_support_disabled() {
    let mut node = Node::new(1);
    let client = node.client();
    for line in ["CLUSTER INFO", "CLUSTER SLOTS", "CLUSTER HELP", "READONLY", "ASKING"] {
        node.check(client, line, "-ERR This instance has cluster support disabled|");
    }
    node.check(client, "QUORATE CROSSSLOT REFUSE", "+OK|");
    node.check(client, "MGET a b", "-CROSSSLOT Keys in request don't hash to the same slot|");
    node.check(client, "CLUSTER foo", "-ERR unknown subcommand 'foo'. Try CLUSTER HELP.|");
    node.check(client, "CONFIG GET cluster-enabled", "*2|$15|cluster-enabled|$2|no|");
    assert!(node.run(client, "INFO").contains("|redis_mode:standalone|"));
}

#[test]
fn every_node_shows_the_same_leaders_and_every_slot() {
    let (mut cluster, clients) = three();
    let first = shown(&mut cluster, 0, clients[0]);
    for (at, &client) in clients.iter().enumerate() {
        assert_eq!(shown(&mut cluster, at, client), first, "node {}", at + 1);
        let text = cluster.run(at, client, "CLUSTER INFO");
        assert!(text.contains("cluster_state:ok|"), "{text}");
        assert!(text.contains("cluster_slots_ok:16384|"), "{text}");
        assert!(text.contains("cluster_known_nodes:3|"), "{text}");
        let id = format!("$40|{:040x}|", at + 1);
        assert_eq!(cluster.run(at, client, "CLUSTER MYID"), id);
        assert_eq!(cluster.run(at, client, "CLUSTER LINKS").matches("|create-time|").count(), 2);
        let info = cluster.run(at, client, "INFO server cluster");
        assert!(info.contains("redis_mode:cluster|") && info.contains("cluster_enabled:1|"));
    }
    let mut next = 0;
    let mut ranges: Vec<(u32, u32)> = first
        .iter()
        .map(|range| range.split_once('=').unwrap().0.split_once('-').unwrap())
        .map(|(from, to)| (from.parse().unwrap(), to.parse().unwrap()))
        .collect();
    ranges.sort_unstable();
    for (from, to) in ranges {
        assert_eq!(from, next, "{first:?}");
        next = to + 1;
    }
    assert_eq!(next, 16_384);
}

#[test]
fn slots_and_shards_have_redis_shapes() {
    let mut cluster = Cluster::new(2, 1, 1);
    cluster.elect();
    cluster.advance(100);
    let leader = cluster.leader(0).unwrap();
    let (at, client) = (1 - leader, cluster.nodes[1 - leader].client());
    let (master, copy) = (leader + 1, at + 1);
    let node = |n: usize, empty: &str| format!("*4|$5|host{n}|:6379|$40|{n:040x}|{empty}|");
    for (hello, map, seven, empty) in
        [("HELLO 2", "*4|", "*14|", "*0"), ("HELLO 3", "%2|", "%7|", "%0")]
    {
        cluster.run(at, client, hello);
        let expected = format!("*1|*4|:0|:16383|{}{}", node(master, empty), node(copy, empty));
        assert_eq!(cluster.run(at, client, "CLUSTER SLOTS"), expected);
        let one = |n: usize, role: &str| {
            format!(
                "{seven}$2|id|$40|{n:040x}|$4|port|:6379|$2|ip|$5|host{n}|$8|endpoint|$5|host{n}|\
                 $4|role|${}|{role}|$18|replication-offset|:0|$6|health|$6|online|",
                role.len()
            )
        };
        let (first, second) = (one(master, "master"), one(copy, "replica"));
        let expected = format!("*1|{map}$5|slots|*2|:0|:16383|$5|nodes|*2|{first}{second}");
        assert_eq!(cluster.run(at, client, "CLUSTER SHARDS"), expected);
    }
    let text = cluster.run(at, client, &format!("CLUSTER REPLICAS {master:040x}"));
    assert!(text.contains(&format!("{copy:040x} host{copy}:6379@0 myself,slave {master:040x}")));
    let text = cluster.run(at, client, &format!("CLUSTER REPLICAS {copy:040x}"));
    assert_eq!(text, "-ERR The specified node is not a master|");
    assert_eq!(cluster.run(at, client, "CLUSTER REPLICAS x"), "-ERR Unknown node x|");
    let text = cluster.run(at, client, "CLUSTER MYSHARDID");
    assert_eq!(text, format!("$40|{master:040x}|"));
}

#[test]
#[ignore = "long"]
fn only_the_cluster_port_redirects() {
    let (mut cluster, clients) = three();
    let names: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    for at in 0..3 {
        let client = cluster.nodes[at].client();
        for greeting in ["PING", "CLUSTER SLOTS", "ASKING", "READONLY", "READWRITE"] {
            cluster.run(at, client, greeting);
            for name in &names {
                assert_eq!(cluster.wait(at, client, &format!("SET {name} v"), 1_000), "+OK|");
            }
        }
    }
    let mut redirected = 0;
    for name in &names {
        for at in 0..3 {
            let mut seen = 0;
            let text = follow(&mut cluster, &clients, at, &format!("GET {name}"), &mut seen);
            assert_eq!(text, "$1|v|");
            assert!(seen <= 1, "{seen} redirects for {name}");
            redirected += seen;
        }
    }
    assert_eq!(redirected, 2 * names.len(), "two of three nodes do not lead a key");
    // Transactions, including WATCH, are forwarded rather than redirected.
    for line in ["WATCH k1", "GET k1", "MULTI", "GET k1", "EXEC"] {
        for (at, &client) in clients.iter().enumerate() {
            let text = cluster.wait(at, client, line, 1_000);
            assert!(!text.contains("MOVED"), "{line}: {text}");
        }
    }
    // READONLY disables redirects for reads.
    for (line, get, set) in
        [("READONLY", false, true), ("READWRITE", true, true), ("RESET", true, true)]
    {
        let at = (cluster
            .leader(cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"k1").shard)
            .unwrap()
            + 1)
            % 3;
        cluster.run(at, clients[at], line);
        for (command, moved) in [("GET k1", get), ("SET k1 v", set)] {
            let text = cluster.wait(at, clients[at], command, 1_000);
            assert_eq!(text.starts_with("-MOVED "), moved, "{command} after {line}: {text}");
        }
    }
}

#[test]
fn crossslot_errors_are_opt_in() {
    const REFUSED: &str = "-CROSSSLOT Keys in request don't hash to the same slot|";
    let (mut cluster, _) = three();
    let client = cluster.nodes[0].client();
    let slots: Vec<u16> = ["a", "b", "{a}b"].map(|key| slot_of(key.as_bytes())).into();
    assert!(slots[0] != slots[1] && slots[0] == slots[2]);
    let across = [
        "MSET a 1 b 2",
        "MGET a b",
        "DEL a b",
        "RENAME a b",
        "WATCH a b",
        "EVAL return 2 a b",
        "SSUBSCRIBE a b",
    ];
    let mut check = |line: &str, wanted: &str| {
        assert_eq!(cluster.wait(0, client, line, 1_000), wanted, "{line}");
    };
    check("MSET a 1 b 2", "+OK|");
    check("QUORATE CROSSSLOT perhaps", "-ERR Expected REFUSE or ALLOW|");
    check("QUORATE CROSSSLOT REFUSE", "+OK|");
    across.into_iter().for_each(|line| check(line, REFUSED));
    check("MGET a {a}b", "*2|$1|1|$-1|");
    check("DBSIZE", ":2|");
    // One cross-slot command in a transaction, then commands in different slots.
    for (line, wanted) in [
        ("MULTI", "+OK|"),
        ("MGET a b", REFUSED),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors.|"),
        ("MULTI", "+OK|"),
        ("INCR a", "+QUEUED|"),
        ("INCR b", "+QUEUED|"),
        ("EXEC", REFUSED),
        ("EXEC", "-ERR EXEC without MULTI|"),
        ("MULTI", "+OK|"),
        ("INCR a", "+QUEUED|"),
        ("SET {a}b 3", "+QUEUED|"),
        ("EXEC", "*2|:2|+OK|"),
        ("RESET", "+RESET|"),
        ("MGET a b", "*2|$1|2|$1|2|"),
        ("QUORATE CROSSSLOT REFUSE", "+OK|"),
        ("MGET a b", REFUSED),
        ("QUORATE CROSSSLOT ALLOW", "+OK|"),
        ("MGET a b", "*2|$1|2|$1|2|"),
    ] {
        check(line, wanted);
    }
}

#[test]
#[ignore = "long"]
fn redirects_lead_to_an_answer_whatever_happens() {
    for seed in 0..12 {
        let mut prng = Prng::new(seed);
        let (mut cluster, mut clients) = three();
        let mut away: Option<usize> = None;
        for step in 0..40 {
            if prng.below(4) == 0 {
                if let Some(at) = away.take() {
                    cluster.restart(at);
                    clients[at] = cluster.nodes[at].client_on(0, CLUSTER);
                } else {
                    let at = prng.below(3) as usize;
                    cluster.crash(at);
                    away = Some(at);
                }
                cluster.advance(prng.below(2_000));
            }
            let mut at = prng.below(3) as usize;
            if away == Some(at) {
                at = (at + 1) % 3;
            }
            let mut seen = 0;
            let line = format!("SET k{} {step}", prng.below(50));
            let text = follow(&mut cluster, &clients, at, &line, &mut seen);
            assert!(
                text == "+OK|" || text.contains("UNKNOWN") || text.contains("CLUSTERDOWN"),
                "{text}"
            );
            assert!(seen <= 3, "seed {seed}, step {step}: {seen} redirects");
        }
    }
}

#[test]
fn keys_of_a_slot_are_counted_and_named_wherever_they_lie() {
    let (mut cluster, _) = three();
    let clients = [0, 1, 2].map(|at| cluster.nodes[at].client());
    for n in 0..30 {
        cluster.wait(n % 3, clients[n % 3], &format!("SET {{tag}}{n} v"), 1_000);
        cluster.wait(n % 3, clients[n % 3], &format!("SET other{n} v"), 1_000);
    }
    let slot = slot_of(b"tag");
    for (at, client) in clients.into_iter().enumerate() {
        assert_eq!(cluster.run(at, client, "CLUSTER KEYSLOT {tag}1"), format!(":{slot}|"));
        let line = format!("CLUSTER COUNTKEYSINSLOT {slot}");
        assert_eq!(cluster.wait(at, client, &line, 1_000), ":30|");
        let line = format!("CLUSTER GETKEYSINSLOT {slot} 7");
        let text = cluster.wait(at, client, &line, 1_000);
        assert!(text.starts_with("*7|") && text.matches("|{tag}").count() == 7, "{text}");
        for (line, error) in [
            ("COUNTKEYSINSLOT 16384", "ERR Invalid slot"),
            ("COUNTKEYSINSLOT x", "ERR value is not an integer or out of range"),
            ("GETKEYSINSLOT 1 -1", "ERR Invalid slot or number of keys"),
        ] {
            let text = cluster.run(at, client, &format!("CLUSTER {line}"));
            assert_eq!(text, format!("-{error}|"));
        }
    }
}
