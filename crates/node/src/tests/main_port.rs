//! The main port of a cluster answers as one server.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of, settle};
use crate::tests::ports::{CLUSTER, STANDALONE, config_with};
use quorate_cluster::ClusterMap;
use quorate_cluster::definitions::Change;
use quorate_protocol::ids::ConnId;

const MAIN: u16 = 6379;

/// Three nodes with all ports, each of which leads some shard.
fn three() -> Cluster {
    let mut cluster = Cluster::with(3, &config_with(2, 6));
    cluster.advance(10_000);
    assert!((0..3).all(|at| (0..6).any(|shard| cluster.leader(shard) == Some(at))));
    cluster
}

fn ask(cluster: &mut Cluster, at: usize, port: u16, line: &str) -> String {
    let client = cluster.nodes[at].client_on(0, port);
    let reply = cluster.wait(at, client, line, 8_000);
    cluster.nodes[at].disconnect(client);
    reply
}

/// Sends a line from a new client, and returns that client without waiting.
fn start(cluster: &mut Cluster, at: usize, line: &str) -> (ConnId, String) {
    let client = cluster.nodes[at].client_at(1);
    (client, cluster.run(at, client, line))
}

/// Returns the nodes that the main port of `at` shows as masters.
fn masters(cluster: &mut Cluster, at: usize) -> Vec<usize> {
    let text = ask(cluster, at, MAIN, "CLUSTER NODES");
    let is_master = |node: &usize| {
        let start = format!("{:040x} host", node + 1);
        text.split('\n').any(|line| line.contains(&start) && line.contains("master"))
    };
    (0..cluster.nodes.len()).filter(is_master).collect()
}

#[test]
fn the_slot_map_has_one_master_which_has_all_keys_and_a_successor() {
    let mut cluster = three();
    (0..40).for_each(|n| check(&mut cluster, 0, &format!("SET k{n} v"), "+OK|"));
    let master = cluster.leader(0).unwrap();
    for at in 0..3 {
        assert_eq!(masters(&mut cluster, at), [master]);
        assert!(ask(&mut cluster, at, MAIN, "CLUSTER SLOTS").starts_with("*1|*5|:0|:16383|"));
        assert!(ask(&mut cluster, at, MAIN, "CLUSTER SHARDS").starts_with("*1|"));
    }
    check(&mut cluster, master, "DBSIZE", ":40|");
    cluster.crash(master);
    cluster.advance(3_000);
    let next = cluster.leader(0).unwrap();
    for at in (0..3).filter(|at| *at != master) {
        assert_eq!(masters(&mut cluster, at), [next]);
    }
    check(&mut cluster, next, "DBSIZE", ":40|");
}

#[test]
fn publish_counts_all_nodes_except_at_the_cluster_port() {
    let mut cluster = three();
    for (at, line) in [(0, "SUBSCRIBE news"), (1, "PSUBSCRIBE n*"), (2, "SUBSCRIBE news")] {
        start(&mut cluster, at, line);
    }
    start(&mut cluster, 2, "SSUBSCRIBE news");
    for (port, all, by_name, sharded) in
        [(MAIN, 3, 2, 1), (STANDALONE, 3, 2, 1), (CLUSTER, 1, 1, 0)]
    {
        assert_eq!(ask(&mut cluster, 0, port, "PUBLISH news x"), format!(":{all}|"));
        assert_eq!(ask(&mut cluster, 0, port, "SPUBLISH news x"), format!(":{sharded}|"));
        let counts = ask(&mut cluster, 0, port, "PUBSUB NUMSUB news");
        assert_eq!(counts, format!("*2|$4|news|:{by_name}|"));
    }
}

#[test]
fn the_messages_of_a_pipeline_do_not_wait_for_each_others_counts() {
    let mut cluster = cluster_of(3, 2);
    let (subscriber, _) = start(&mut cluster, 2, "SUBSCRIBE news");
    (1..3).for_each(|other| cluster.delay(0, other, 20));
    let lines = Vec::from_iter((0..50).map(|n| format!("SET {{k}}{n} v\r\nPUBLISH news {n}")));
    let (client, early) = start(&mut cluster, 0, &lines.join("\r\n"));
    cluster.advance(400);
    assert_eq!(early + &cluster.nodes[0].text(client), "+OK|:1|".repeat(50));
    let text = cluster.nodes[2].text(subscriber);
    let numbers = text.split('|').skip(6).step_by(7).map(|it| it.parse::<u32>().unwrap());
    assert!(numbers.eq(0..50), "{text}");
}

#[test]
fn publish_waits_only_for_nodes_that_may_have_subscribers_and_answer() {
    let mut cluster = cluster_of(3, 2);
    check(&mut cluster, 0, "PUBLISH news first", ":0|");
    (1..3).for_each(|other| cluster.delay(0, other, 40));
    assert_eq!(start(&mut cluster, 0, "PUBLISH news x").1, ":0|", "at once");
    let subscriber = cluster.nodes[2].client();
    assert!(cluster.wait(2, subscriber, "SUBSCRIBE news", 1_000).contains("subscribe"));
    check(&mut cluster, 0, "PUBLISH news x", ":1|");

    cluster.delay(0, 2, 1_500);
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "PUBLISH news x", 1_400), ":0|");
    assert_eq!(cluster.run(0, client, "PUBLISH news x"), ":0|", "a silent node is awaited once");
    cluster.delay(0, 2, 0);
    cluster.advance(4_000);
    assert_eq!(cluster.wait(0, client, "PUBLISH news x", 1_000), ":1|");
    cluster.crash(2);
    cluster.advance(100);
    assert_eq!(cluster.run(0, client, "PUBLISH news x"), ":0|");
}

#[test]
fn the_clients_of_all_nodes_are_listed_unblocked_and_killed() {
    let mut cluster = three();
    let (subscriber, _) = start(&mut cluster, 2, "SUBSCRIBE news");
    for (port, count) in [(MAIN, 1), (STANDALONE, 1), (CLUSTER, 0)] {
        let lines = ask(&mut cluster, 0, port, "CLIENT LIST TYPE pubsub");
        assert_eq!(lines.matches(" sub=1").count(), count);
    }
    for (how, reply) in [("TIMEOUT", "*-1|"), ("ERROR", "-UNBLOCKED ")] {
        let (blocked, _) = start(&mut cluster, 1, "BLPOP queue 0");
        cluster.advance(100);
        let line = format!("CLIENT UNBLOCK {blocked} {how}");
        assert_eq!(ask(&mut cluster, 0, CLUSTER, &line), ":0|");
        check(&mut cluster, 0, &line, ":1|");
        assert!(cluster.nodes[1].text(blocked).starts_with(reply));
        check(&mut cluster, 0, &line, ":0|");
    }
    check(&mut cluster, 0, "CLIENT KILL TYPE pubsub MAXAGE 99", ":0|");
    check(&mut cluster, 0, "CLIENT KILL TYPE pubsub", ":1|");
    assert!(cluster.nodes[2].is_closed(subscriber));
}

#[test]
fn a_pause_holds_the_writes_of_all_nodes_from_every_port() {
    let mut cluster = three();
    start(&mut cluster, 1, "BLPOP idle 0");
    for port in [MAIN, STANDALONE, CLUSTER] {
        assert_eq!(ask(&mut cluster, 0, port, "CLIENT PAUSE 60000 WRITE"), "+OK|");
        let writers = [0, 1, 2].map(|at| start(&mut cluster, at, "SET k v").0);
        cluster.advance(1_000);
        let replies =
            |cluster: &mut Cluster| [0, 1, 2].map(|at| cluster.nodes[at].text(writers[at]));
        assert_eq!(replies(&mut cluster), [""; 3]);
        check(&mut cluster, 2, "EXISTS idle", ":0|");
        assert_eq!(ask(&mut cluster, 1, port, "CLIENT UNPAUSE"), "+OK|");
        cluster.advance(1_000);
        assert_eq!(replies(&mut cluster), ["+OK|"; 3]);
    }
    let (client, _) = start(&mut cluster, 0, "MULTI\r\nCLIENT PAUSE 60000");
    assert!(cluster.wait(0, client, "EXEC", 1_000).contains("-ERR CLIENT PAUSE cannot wait"));
}

#[test]
fn a_pause_replies_once_the_writes_under_way_have_ended() {
    let mut cluster = three();
    cluster.nodes.iter_mut().for_each(|node| node.manual_sync = true);
    let (writer, _) = start(&mut cluster, 1, "SET k v");
    let (admin, early) = start(&mut cluster, 0, "CLIENT PAUSE 60000 WRITE");
    cluster.advance(100);
    assert_eq!(early + &cluster.nodes[0].text(admin), "");
    for node in &mut cluster.nodes {
        node.manual_sync = false;
        node.sync();
    }
    cluster.advance(100);
    assert_eq!([cluster.nodes[1].text(writer), cluster.nodes[0].text(admin)], ["+OK|"; 2]);
}

#[test]
fn a_pause_fails_without_a_node_and_reaches_it_when_it_returns() {
    let mut cluster = cluster_of(3, 2);
    let is_paused = |cluster: &mut Cluster, at| {
        let (writer, early) = start(cluster, at, "SET k v");
        cluster.advance(2_000);
        (early + &cluster.nodes[at].text(writer)).is_empty()
    };
    cluster.isolate(2, true);
    let reply = ask(&mut cluster, 0, MAIN, "CLIENT PAUSE 600000 WRITE");
    assert!(reply.starts_with("-ERR The pause is incomplete: node 3 did not"), "{reply}");
    cluster.isolate(2, false);
    cluster.advance(2_000);
    assert!(is_paused(&mut cluster, 2));
    cluster.crash(1);
    cluster.restart(1);
    cluster.advance(2_000);
    assert!(is_paused(&mut cluster, 1));

    cluster.isolate(2, true);
    check(&mut cluster, 0, "CLIENT UNPAUSE", "+OK|");
    cluster.isolate(2, false);
    cluster.advance(2_000);
    assert_eq!([0, 1, 2].map(|at| is_paused(&mut cluster, at)), [false; 3]);

    // The link breaks while the pause waits for its answer.
    cluster.delay(0, 2, 500);
    let (admin, _) = start(&mut cluster, 0, "CLIENT PAUSE 1000 WRITE");
    cluster.isolate(2, true);
    cluster.advance(100);
    assert!(cluster.nodes[0].text(admin).starts_with("-ERR The pause is incomplete"));
}

/// Returns the mode of a node's main port, on which all commands must agree.
fn mode(cluster: &mut Cluster, at: usize) -> &'static str {
    let signs = [
        ("CLUSTER INFO", "cluster_state:"),
        ("INFO server", "redis_mode:cluster"),
        ("INFO cluster", "cluster_enabled:1"),
        ("HELLO", "|cluster|"),
        ("CONFIG GET cluster-enabled", "|yes|"),
        ("CONFIG GET main-port-mode", "|cluster|"),
    ];
    let found = signs.map(|(line, sign)| ask(cluster, at, MAIN, line).contains(sign));
    assert_eq!(found, [found[0]; 6]);
    if found[0] { "cluster" } else { "standalone" }
}

#[test]
#[ignore = "long"]
fn a_port_that_has_served_keys_stays_standalone_on_every_node() {
    for (lines, restarts, wanted) in [
        ("CONFIG SET notify-keyspace-events E$\r\nDBSIZE", false, "cluster"),
        ("SET setting 1", true, "standalone"),
        ("RPUSH jobs 1\r\nLPOP jobs", false, "standalone"),
        ("SET setting 1\r\nCONFIG SET main-port-mode cluster", true, "cluster"),
    ] {
        let mut node = Node::with_config(config_with(2, 4));
        let client = node.client();
        node.run(client, lines);
        if restarts {
            node.restart();
        }
        let mut cluster = Cluster::grown_from(node);
        (0..2).for_each(|_| _ = cluster.join(0, 2));
        settle(&mut cluster);
        cluster.crash(1);
        cluster.restart(1);
        cluster.advance(2_000);
        assert_eq!([0, 1, 2].map(|at| mode(&mut cluster, at)), [wanted; 3], "{lines}");
        assert!(ask(&mut cluster, 0, CLUSTER, "CLUSTER INFO").contains("cluster_state:"));

        let other = if wanted == "cluster" { "standalone" } else { "cluster" };
        check(&mut cluster, 2, &format!("CONFIG SET main-port-mode {other}"), "+OK|");
        assert_eq!([0, 1, 2].map(|at| mode(&mut cluster, at)), [other; 3], "{lines}");
    }
}

#[test]
fn the_mode_holds_while_the_cluster_has_yet_to_store_its_first_map() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SET setting 1", "+OK|");
    let map = Cluster::grown_from(Node::new(1)).nodes[0].map().unwrap().clone();
    node.manual_sync = true;
    node.convert(ClusterMap { version: 0, ..map });
    for _ in 0..2 {
        let stored = ClusterMap::decode(&node.map().unwrap().encode()).unwrap();
        assert_eq!((stored.version, Some(&stored)), (0, node.map()));
        let client = node.client();
        node.check(client, "CLUSTER INFO", "-ERR This instance has cluster support disabled|");
        node.restart();
    }
}

#[test]
fn stored_values_of_removed_settings_have_no_effect() {
    let mut cluster = cluster_of(3, 2);
    for name in ["cluster-split-answers", "cluster-wide-clients", "notify-dedupe-by-address"] {
        let change = Change::Setting(name.into(), b"yes".to_vec()).encode();
        assert!(!cluster.change(0, quorate_cluster::Change::Functions(change)).starts_with('-'));
        check(&mut cluster, 0, &format!("CONFIG GET {name}"), "*0|");
    }
    (0..20).for_each(|n| check(&mut cluster, 0, &format!("SET k{n} v"), "+OK|"));
    cluster.crash(1);
    cluster.restart(1);
    cluster.advance(3_000);
    (0..3).for_each(|at| check(&mut cluster, at, "DBSIZE", ":20|"));
}

#[test]
#[ignore = "long"]
fn a_cut_off_node_that_serves_an_eventual_space_keeps_no_subscriber() {
    let mut cluster = cluster_of(3, 2);
    ask(&mut cluster, 0, MAIN, "QUORATE SPACE CREATE e PREFIX e: CONSISTENCY eventual");
    cluster.advance(10_000);
    cluster.isolate(2, true);
    cluster.advance(10_000);
    let clients =
        ["SUBSCRIBE news", "GET e:1\r\nSUBSCRIBE news", "SUBSCRIBE +switch-master", "GET e:1"]
            .map(|line| start(&mut cluster, 2, line).0);
    cluster.advance(4_000);
    assert_eq!(clients.map(|it| cluster.nodes[2].is_closed(it)), [false; 4]);
    cluster.advance(2_000);
    assert_eq!(clients.map(|it| cluster.nodes[2].is_closed(it)), [true, true, false, false]);
}
