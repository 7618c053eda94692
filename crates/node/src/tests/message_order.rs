//! A connection's messages arrive in order, whichever node publishes each.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::Prng;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

const SCRIPT: &str = "EVAL \"return redis.call('PUBLISH', ARGV[1], ARGV[2])\" 1";

fn subscribe(cluster: &mut Cluster, at: usize, worker: u16) -> ConnId {
    let client = cluster.nodes[at].client_at(worker);
    cluster.run(at, client, "SUBSCRIBE news");
    cluster.advance(10);
    cluster.nodes[at].take(client);
    client
}

fn payloads(cluster: &mut Cluster, at: usize, client: ConnId) -> Vec<String> {
    cluster.nodes[at].text(client).split('|').skip(6).step_by(7).map(String::from).collect()
}

/// Returns a cluster with one shard, its leader and the two other nodes.
fn cluster() -> (Cluster, [usize; 3]) {
    let cluster = Cluster::new(3, 2, 1);
    let leader = cluster.leader(0).unwrap();
    (cluster, [0, 1, 2].map(|n| (leader + n) % 3))
}

fn fill_disks(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        (0..2).for_each(|worker| node.turn(worker, vec![Event::DiskFull { full: true }]));
    }
    cluster.advance(3_000);
}

#[test]
fn a_slow_link_lets_no_message_overtake_one_of_its_connection() {
    let script = format!("{SCRIPT} k news script");
    for script_is_first in [false, true] {
        let (mut cluster, [leader, gateway, far]) = cluster();
        let subscriber = subscribe(&mut cluster, far, 1);
        let client = cluster.nodes[gateway].client_at(1);
        let mut steps = [(gateway, "PUBLISH news plain", "plain"), (leader, &*script, "script")];
        steps.rotate_left(usize::from(script_is_first));
        cluster.delay(steps[0].0, far, 80);
        let mut replies = String::from_iter(steps.map(|it| {
            let early = cluster.run(gateway, client, it.1);
            cluster.advance(20);
            early + &cluster.nodes[gateway].text(client)
        }));
        assert_eq!(replies.is_empty(), !script_is_first, "only a count waits for the slow link");
        cluster.advance(300);
        replies += &cluster.nodes[gateway].text(client);
        assert_eq!(replies, if script_is_first { ":0|:1|" } else { ":1|:0|" });
        assert_eq!(payloads(&mut cluster, far, subscriber), steps.map(|it| it.2));
    }
}

#[test]
fn a_message_waits_for_a_broken_link_but_not_for_a_node_that_stays_away() {
    for (outage_ms, returns) in [(1_000, true), (7_000, false)] {
        let (mut cluster, [_, gateway, far]) = cluster();
        let early = subscribe(&mut cluster, far, 0);
        let client = cluster.nodes[gateway].client_at(0);
        cluster.cut(gateway, far, true);
        cluster.wait(gateway, client, "PUBLISH news 1", 1_000);
        cluster.wait(gateway, client, &format!("{SCRIPT} k news 2"), 1_000);
        cluster.advance(outage_ms);
        assert!(payloads(&mut cluster, far, early).is_empty());
        assert_eq!(cluster.nodes[far].is_closed(early), !returns);
        if returns {
            cluster.cut(gateway, far, false);
            cluster.advance(300);
            assert_eq!(payloads(&mut cluster, far, early), ["1", "2"]);
        } else {
            let late = subscribe(&mut cluster, far, 1);
            cluster.wait(gateway, client, "PUBLISH other 3", 1_000);
            cluster.wait(gateway, client, &format!("{SCRIPT} k news 4"), 1_000);
            cluster.advance(300);
            assert_eq!(payloads(&mut cluster, far, late), ["4"]);
        }
    }
}

#[test]
#[ignore = "long"]
fn subscribers_are_disconnected_when_messages_are_held_too_long_or_grow_too_large() {
    let large = "EVAL \"return redis.call('PUBLISH', 'news', string.rep('x', 2^20))\" 1 k";
    for (messages, wait_ms) in [(1, 29_000), (63, 0)] {
        let (mut cluster, [_, gateway, far]) = cluster();
        let subscriber = subscribe(&mut cluster, far, 0);
        let client = cluster.nodes[gateway].client_at(0);
        cluster.delay(gateway, far, 60_000);
        cluster.wait(gateway, client, "PUBLISH news late", 1_000);
        (0..messages).for_each(|_| _ = cluster.wait(gateway, client, large, 1_000));
        cluster.advance(wait_ms);
        assert!(!cluster.nodes[far].is_closed(subscriber));
        cluster.wait(gateway, client, large, 1_000);
        cluster.advance(2_000);
        assert!(cluster.nodes[far].is_closed(subscriber));
        assert!(payloads(&mut cluster, far, subscriber).is_empty());
    }
}

#[test]
fn a_message_does_not_wait_for_one_that_a_filter_has_skipped() {
    let (mut cluster, [_, gateway, far]) = cluster();
    let subscriber = subscribe(&mut cluster, far, 1);
    cluster.advance(11_000);
    let (client, long) = (cluster.nodes[gateway].client_at(1), "x".repeat(40_000));
    for _ in 0..3 {
        cluster.wait(gateway, client, &format!("PUBLISH other {long}"), 1_000);
        cluster.advance(20);
    }
    cluster.wait(gateway, client, &format!("{SCRIPT} k news script"), 1_000);
    cluster.advance(20);
    assert_eq!(payloads(&mut cluster, far, subscriber), ["script"]);
}

#[test]
#[ignore = "long"]
fn random_publishers_keep_their_order_under_changing_delays() {
    for seed in 0..4 {
        let (mut prng, mut cluster) = (Prng::new(seed), Cluster::new(3, 2, 6));
        let places = Vec::from_iter((0..6_u16).map(|n| (usize::from(n / 2), n % 2)));
        let subscribers =
            Vec::from_iter(places.iter().map(|it| subscribe(&mut cluster, it.0, it.1)));
        let clients = Vec::from_iter(places.iter().map(|it| cluster.nodes[it.0].client_at(it.1)));
        let mut counts = [0; 6];
        for _ in 0..150 {
            let (from, to) = (prng.below(3) as usize, prng.below(3) as usize);
            if from != to {
                cluster.delay(from, to, prng.below(2) * prng.below(80));
            }
            let at = prng.below(6) as usize;
            let (text, key, other) =
                (format!("{at}:{}", counts[at]), prng.below(20), prng.below(20));
            counts[at] += 1;
            let line = match prng.below(6) {
                0 => format!("{SCRIPT} k{key} news {text}"),
                1 => {
                    format!("MULTI\r\nINCR k{key}\r\nINCR k{other}\r\nPUBLISH news {text}\r\nEXEC")
                }
                2 => format!("{} 0 news {text}", SCRIPT.strip_suffix(" 1").unwrap()),
                3 => format!("MULTI\r\nGET k{key}\r\nGET k{other}\r\nPUBLISH news {text}\r\nEXEC"),
                _ => format!("PUBLISH news {text}"),
            };
            let replies = cluster.run(places[at].0, clients[at], &line);
            assert!(!replies.split('|').any(|it| it.starts_with('-')), "{replies}");
            cluster.advance(prng.below(12));
        }
        cluster.advance(8_000);
        for (subscriber, (node, _)) in subscribers.into_iter().zip(places) {
            let got = payloads(&mut cluster, node, subscriber);
            for (at, count) in counts.into_iter().enumerate() {
                let own = got.iter().filter_map(|it| it.strip_prefix(&format!("{at}:")));
                let numbers = Vec::from_iter(own.map(|it| it.parse::<u32>().unwrap()));
                assert_eq!(
                    numbers,
                    Vec::from_iter(0..count),
                    "seed {seed}, client {at}, node {node}"
                );
            }
        }
    }
}

#[test]
fn a_transaction_that_only_reads_publishes_once_if_it_is_sent_again() {
    let (mut cluster, [leader, gateway, far]) = cluster();
    let subscriber = subscribe(&mut cluster, far, 0);
    let client = cluster.nodes[gateway].client_at(0);
    cluster.wait(gateway, client, "SET k 1", 1_000);
    cluster.delay(leader, gateway, 80);
    cluster.run(gateway, client, "MULTI\r\nGET k\r\nPUBLISH news once\r\nEXEC");
    cluster.advance(20);
    cluster.cut(leader, gateway, true);
    cluster.cut(leader, gateway, false);
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[gateway].text(client), "*2|$1|1|:0|");
    assert_eq!(payloads(&mut cluster, far, subscriber), ["once"]);
}

#[test]
fn a_transaction_that_only_reads_and_publishes_logs_nothing_on_a_full_disk() {
    let (mut cluster, [_, gateway, _]) = cluster();
    let client = cluster.nodes[gateway].client_at(0);
    fill_disks(&mut cluster);
    cluster.nodes.iter_mut().for_each(|node| node.manual_sync = true);
    cluster.run(gateway, client, "MULTI\r\nGET k\r\nPUBLISH news x");
    assert_eq!(cluster.wait(gateway, client, "EXEC", 200), "*2|$-1|:0|");
}

#[test]
fn a_publishing_read_whose_reply_is_lost_on_a_full_disk_is_neither_repeated_nor_denied() {
    for link_returns in [true, false] {
        let (mut cluster, [leader, gateway, far]) = cluster();
        let subscriber = subscribe(&mut cluster, far, 0);
        let client = cluster.nodes[gateway].client_at(0);
        fill_disks(&mut cluster);
        cluster.run(gateway, client, "MULTI\r\nGET k\r\nPUBLISH news once");
        cluster.delay(leader, gateway, 80);
        cluster.run(gateway, client, "EXEC");
        cluster.advance(20);
        cluster.cut(leader, gateway, true);
        if link_returns {
            cluster.cut(leader, gateway, false);
        } else {
            cluster.cut(far, gateway, true);
        }
        cluster.advance(6_000);
        let reply = cluster.nodes[gateway].text(client);
        assert!(reply.starts_with("-UNKNOWN PUBLISH "), "{reply}");
        assert_eq!(payloads(&mut cluster, far, subscriber), ["once"]);
    }
}

#[test]
fn a_standalone_node_delivers_a_unit_s_messages_in_order_once_its_writes_are_durable() {
    let script = "EVAL \"redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'news', 'first')\" 1 A";
    let units = [
        script,
        "MULTI\r\nINCR A\r\nPUBLISH news first\r\nEXEC",
        "MULTI\r\nPUBLISH news first\r\nINCR A\r\nINCR B\r\nEXEC",
        "MULTI\r\nPUBLISH news first\r\nSUBSCRIBE news\r\nINCR A\r\nEXEC",
        "MULTI\r\nPUBLISH news first\r\nACL SETUSER someone on\r\nEXEC",
    ];
    for (unit, publisher_at) in units.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let mut node = Node::with_shards(2, 4);
        let subscribers = [0, 1, 0, 1].map(|worker| node.client_at(worker));
        for (n, subscriber) in subscribers.into_iter().enumerate() {
            node.run(subscriber, "HELLO 3\r\nSUBSCRIBE news");
            if n >= 2 {
                node.run(subscriber, "BLPOP empty 0");
            }
        }
        let (a, b) = (node.key_at(0, "a"), node.key_at(1, "b"));
        let unit = unit.replace(" A", &format!(" {a}")).replace(" B", &format!(" {b}"));
        let (publisher, other) = (node.client_at(publisher_at), node.client_at(0));
        node.manual_sync = true;
        node.run(publisher, &unit);
        node.run(other, "PUBLISH news second");
        assert_eq!(subscribers.map(|it| node.text(it)), ["", "", "", ""], "{unit}");
        node.manual_sync = false;
        node.sync();
        node.settle();
        let both = ">3|$7|message|$4|news|$5|first|>3|$7|message|$4|news|$6|second|";
        assert_eq!(subscribers.map(|it| node.text(it)), [both; 4], "{unit}");
    }
}
