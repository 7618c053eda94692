//! The optional ports, each of which imitates one kind of Redis server.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::regions::{join, until};
use quorate_cluster::Space;
use quorate_cluster::config::{Config, Durability};
use quorate_cluster::ports::Ports;
use quorate_protocol::event::Event;

pub(super) const STANDALONE: u16 = 7001;
const SENTINEL: u16 = 7002;
pub(super) const CLUSTER: u16 = 7003;

fn config() -> Config {
    config_with(2, 3)
}

/// Returns the configuration of a node with all ports.
pub(super) fn config_with(workers: u16, shards: u32) -> Config {
    let mut config = Node::config(workers, shards, Durability::Sync);
    config.about.ports = Ports([STANDALONE, SENTINEL, CLUSTER]);
    config
}

fn run(cluster: &mut Cluster, at: usize, port: u16, line: &str) -> String {
    let client = cluster.nodes[at].client_on(1, port);
    cluster.wait(at, client, line, 8_000)
}

/// Returns the node that all sentinels name.
fn master(cluster: &mut Cluster) -> usize {
    cluster.advance(1_000);
    let named = [0, 1, 2].map(|at| {
        let reply = run(cluster, at, SENTINEL, "SENTINEL PRIMARY mymaster");
        (0..3).find(|it| reply.contains(&format!("{:040x}", it + 1))).unwrap()
    });
    assert_eq!(named, [named[0]; 3]);
    named[0]
}

#[test]
fn each_port_has_one_identity_with_one_node_or_three() {
    let (mut cluster, mut node) = (Cluster::with(3, &config()), Node::with_config(config()));
    for (port, line, part) in [
        (STANDALONE, "INFO", "redis_mode:standalone"),
        (STANDALONE, "INFO", "cluster_enabled:0"),
        (STANDALONE, "CLUSTER SLOTS", "cluster support disabled"),
        (STANDALONE, "SENTINEL MASTERS", "unknown command"),
        (SENTINEL, "INFO", "redis_mode:sentinel"),
        (SENTINEL, "ROLE", "*2|$8|sentinel|*1|$8|mymaster|"),
        (SENTINEL, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "|7001|"),
        (SENTINEL, "SENTINEL REPLICAS mymaster", "*0|"),
        (6379, "SENTINEL REPLICAS mymaster", "*0|"),
        (6379, "SENTINEL MASTER mymaster", "|num-slaves|$1|0|"),
        (CLUSTER, "INFO", "quorate_port:cluster"),
        (CLUSTER, "HELLO", "|cluster|"),
        (CLUSTER, "CLUSTER SLOTS", "|:7003|"),
        (CLUSTER, "CLUSTER INFO", "cluster_state:ok"),
    ] {
        let client = node.client_on(0, port);
        for reply in [node.run(client, line), run(&mut cluster, 1, port, line)] {
            assert!(reply.contains(part), "{port} {line}: {reply}");
        }
    }
    assert_eq!(run(&mut cluster, 1, CLUSTER, "FUNCTION DELETE deleted"), "+OK|");
    cluster.isolate(1, true);
    cluster.advance(6_000);
    for (port, line, code) in [
        (6379, "GET k", "-NOQUORUM "),
        (CLUSTER, "GET k", "-CLUSTERDOWN "),
        (CLUSTER, "CLUSTER SLOTS", "-CLUSTERDOWN "),
    ] {
        assert!(run(&mut cluster, 1, port, line).starts_with(code), "{port} {line}");
    }
    let client = cluster.nodes[1].client_on(0, SENTINEL);
    cluster.run(1, client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    assert!(cluster.nodes[1].is_closed(client));
}

#[test]
fn the_sentinel_port_has_its_own_password_and_no_access_to_data() {
    for password in [None, Some("own")] {
        let mut config = config();
        config.about.sentinel_password =
            password.map(|it| quorate_cluster::users::digest(it.as_bytes()));
        let mut node = Node::with_config(config);
        let (admin, client) = (node.client(), node.client_on(0, SENTINEL));
        node.check(admin, "CONFIG SET requirepass data\r\nAUTH data", "+OK|+OK|");
        assert_eq!(node.run(client, "PING") == "+PONG|", password.is_none());
        assert_eq!(node.run(client, "AUTH data") == "+OK|", password.is_none());
        node.check(client, "AUTH own", "+OK|");
        assert_eq!(
            node.run(client, "SENTINEL FAILOVER mymaster").starts_with("-NOPERM"),
            password.is_none()
        );
        node.run(client, "CLIENT ID");
        for line in
            ["CLIENT LIST", "GET k", "PUBLISH +sdown x", "MULTI", "CONFIG GET *", "QUORATE STATUS"]
        {
            assert!(node.run(client, line).starts_with("-ERR unknown command"), "{line}");
        }
        node.run(client, "PSUBSCRIBE *");
        node.check(admin, "PUBLISH news secret", ":0|");
        assert_eq!(node.text(client), "");
    }
}

#[test]
fn the_master_changes_with_events_and_does_not_fail_back() {
    let mut cluster = Cluster::with(3, &config());
    assert_eq!(master(&mut cluster), 0);
    let subscriber = cluster.nodes[2].client_on(1, SENTINEL);
    cluster.run(2, subscriber, "PSUBSCRIBE *");
    for is_cut in [true, false] {
        cluster.cut(0, 2, is_cut);
        cluster.advance(1_000);
    }
    cluster.isolate(0, true);
    cluster.advance(7_000);
    cluster.isolate(0, false);
    assert_eq!(master(&mut cluster), 1);
    let events = cluster.nodes[2].text(subscriber);
    let channels = Vec::from_iter(events.split('|').filter(|it| it.starts_with('+')));
    assert_eq!(channels, ["+sdown", "+odown", "+failover-end", "+switch-master"]);
    assert_eq!(run(&mut cluster, 0, SENTINEL, "SENTINEL FAILOVER mymaster"), "+OK|");
    assert_eq!(master(&mut cluster), 2);
    cluster.nodes[2].turn(0, vec![Event::Unfit]);
    assert_eq!(master(&mut cluster), 0);
}

#[test]
fn cluster_clients_get_each_key_and_event_once_and_plain_ones_see_all_nodes() {
    let mut cluster = Cluster::with(3, &config());
    cluster.advance(5_000);
    run(&mut cluster, 0, STANDALONE, "CONFIG SET notify-keyspace-events E$");
    let subscribers = [0, 1, 2].map(|at| {
        let client = cluster.nodes[at].client_on(1, CLUSTER);
        cluster.run(at, client, "SUBSCRIBE news __keyevent@0__:set");
        (at, client)
    });
    run(&mut cluster, 0, STANDALONE, "MSET a 1 b 1 c 1 d 1");
    cluster.advance(100);
    let events = subscribers.map(|(at, it)| cluster.nodes[at].text(it).matches("message").count());
    let keys = [0, 1, 2].map(|at| run(&mut cluster, at, CLUSTER, "KEYS *").matches('$').count());
    assert_eq!((events, events.iter().sum()), (keys, 4));
    assert_eq!(run(&mut cluster, 0, STANDALONE, "DBSIZE"), ":4|");
    assert_eq!(run(&mut cluster, 0, STANDALONE, "PUBLISH news x"), ":3|");
}

#[test]
#[ignore = "long"]
fn cluster_clients_get_strict_events_whose_slot_has_its_master_outside() {
    let config = Config { about: config().about, ..Node::config(2, 9, Durability::Sync) };
    let mut cluster = Cluster::grown_from(Node::with_config(config));
    (0..2).for_each(|_| _ = join(&mut cluster, "eu"));
    cluster.advance(3_000);
    run(
        &mut cluster,
        0,
        STANDALONE,
        "QUORATE SPACE CREATE p PREFIX u: SHARDS 1 REGIONS eu STRICT yes",
    );
    until(&mut cluster, "the rule is enforced", |cluster| {
        cluster.nodes.iter().all(|node| node.map().unwrap().spaces.iter().any(Space::is_enforced))
    });
    until(&mut cluster, "every node is a master", |cluster| {
        (0..3).all(|at| (0..9).any(|shard| cluster.leader(shard) == Some(at)))
    });
    run(&mut cluster, 0, STANDALONE, "CONFIG SET notify-keyspace-events E$");
    let subscribers = [1, 2].map(|at| {
        let client = cluster.nodes[at].client_on(0, CLUSTER);
        cluster.run(at, client, "SUBSCRIBE __keyevent@0__:set");
        (at, client)
    });
    let writer = cluster.nodes[1].client();
    (0..20).for_each(|n| _ = cluster.wait(1, writer, &format!("SET u:{n} 1"), 1_000));
    cluster.advance(100);
    let events = subscribers.map(|(at, it)| cluster.nodes[at].text(it)).concat();
    assert!((0..20).all(|n| events.contains(&format!("|u:{n}|"))), "{events}");
}
