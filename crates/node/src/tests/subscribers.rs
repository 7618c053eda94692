//! A subscriber gets every message, or is disconnected.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use quorate_cluster::{Change, Member};
use quorate_protocol::event::{Effect, Event};
use quorate_protocol::ids::ConnId;

fn subscribe(cluster: &mut Cluster, at: usize, channel: &str) -> ConnId {
    let client = cluster.nodes[at].client_at(1);
    cluster.run(at, client, &format!("SUBSCRIBE {channel}"));
    cluster.advance(10);
    client
}

fn publish(cluster: &mut Cluster, at: usize, text: &str) {
    let client = cluster.nodes[at].client_at(1);
    assert!(cluster.run(at, client, &format!("PUBLISH news {text}")).starts_with(':'));
}

/// Publishes over a slow link, whose count takes its time.
fn begin_publish(cluster: &mut Cluster, at: usize, text: &str) -> ConnId {
    let client = cluster.nodes[at].client_at(1);
    cluster.nodes[at].feed(client, format!("PUBLISH news {text}\r\n").as_bytes());
    cluster.settle();
    client
}

fn payloads(cluster: &mut Cluster, at: usize, client: ConnId) -> String {
    assert!(!cluster.nodes[at].is_closed(client));
    Vec::from_iter(cluster.nodes[at].text(client).split('|').skip(6).step_by(7)).join(" ")
}

#[test]
fn messages_cross_a_broken_link_once_and_reach_only_earlier_subscribers() {
    let mut cluster = Cluster::new(3, 2, 1);
    let early = subscribe(&mut cluster, 0, "news");
    publish(&mut cluster, 1, "unacknowledged");
    cluster.cut(0, 1, true);
    publish(&mut cluster, 1, "kept");
    cluster.advance(1_000);
    let late = subscribe(&mut cluster, 0, "news");
    publish(&mut cluster, 1, "last");
    cluster.advance(1_000);
    cluster.cut(0, 1, false);
    cluster.advance(7_000);
    assert_eq!(payloads(&mut cluster, 0, early), "unacknowledged kept last");
    assert!(cluster.nodes[0].is_closed(late) && cluster.nodes[0].text(late).is_empty());
}

#[test]
#[ignore = "long"]
fn each_bound_disconnects_the_subscribers_that_lack_messages() {
    let mut cluster = Cluster::new(3, 2, 1);
    let [first, other] = [0, 2].map(|at| subscribe(&mut cluster, at, "news"));
    cluster.cut(0, 1, true);
    cluster.advance(6_000);
    assert!(cluster.nodes[0].is_closed(first));
    let second = subscribe(&mut cluster, 0, "news");
    publish(&mut cluster, 1, "old");
    cluster.advance(32_000);
    cluster.cut(0, 1, false);
    assert!(cluster.nodes[0].is_closed(second));
    let third = subscribe(&mut cluster, 0, "news");
    cluster.cut(0, 1, true);
    let (publisher, long) = (cluster.nodes[1].client_at(1), "x".repeat(1 << 20));
    for _ in 0..66 {
        cluster.nodes[1].ask(publisher, &["PUBLISH", "other", &long]);
        cluster.settle();
    }
    cluster.advance(3_500);
    cluster.cut(0, 1, false);
    assert!(cluster.nodes[0].is_closed(third));
    assert_eq!(payloads(&mut cluster, 2, other), "old");
}

#[test]
#[ignore = "long"]
fn a_crash_disconnects_the_subscribers_of_other_nodes_and_a_clean_stop_does_not() {
    let mut cluster = cluster_of(3, 2);
    for (is_clean, gaps, stays) in
        [(true, "disconnect", true), (false, "disconnect", false), (false, "ignore", true)]
    {
        check(&mut cluster, 0, &format!("CONFIG SET subscriber-gaps {gaps}"), "+OK|");
        let [client, sentinel] =
            ["news", "+switch-master"].map(|it| subscribe(&mut cluster, 0, it));
        for worker in (0..2).filter(|_| is_clean) {
            cluster.nodes[2].turn(worker, vec![Event::Shutdown]);
        }
        cluster.advance(100);
        cluster.crash(2);
        cluster.advance(if is_clean { 6_000 } else { 100 });
        cluster.restart(2);
        cluster.advance(1_000);
        assert_eq!(cluster.nodes[0].is_closed(client), !stays, "{is_clean} {gaps}");
        assert!(!cluster.nodes[0].is_closed(sentinel));
    }
}

#[test]
#[ignore = "long"]
fn a_removal_disconnects_subscribers_unless_their_node_has_just_seen_a_clean_stop() {
    for (stopped_ms, stays) in [(1_000, true), (6_000, false)] {
        let mut cluster = cluster_of(3, 2);
        let [never_linked, linked] = [1, 2].map(|at| subscribe(&mut cluster, at, "news"));
        cluster.cut(1, 3, true);
        let gateway = cluster.join_as(0, 2, Member { weight: 0, ..Cluster::member(4) });
        cluster.advance(1_000);
        publish(&mut cluster, gateway, "last");
        (0..2).for_each(|worker| cluster.nodes[gateway].turn(worker, vec![Event::Shutdown]));
        cluster.advance(1_000);
        assert!(!cluster.nodes[gateway].workers[1].has_delivered_messages());
        cluster.crash(gateway);
        cluster.advance(stopped_ms);
        assert_eq!(payloads(&mut cluster, 1, never_linked), "");
        assert_eq!(payloads(&mut cluster, 2, linked), "last");
        assert_eq!(cluster.change(0, Change::Remove { node: "n4".into() }), ":0\r\n");
        cluster.advance(1_000);
        assert!(cluster.nodes[1].is_closed(never_linked));
        assert_eq!(cluster.nodes[2].is_closed(linked), !stays);
    }
}

#[test]
fn the_lost_messages_of_a_removed_node_disconnect_the_subscribers_of_all_nodes() {
    let mut cluster = cluster_of(3, 2);
    let clients = [0, 1, 2].map(|at| (at, subscribe(&mut cluster, at, "news")));
    cluster.nodes[0].turn(0, vec![Event::MessagesLost]);
    cluster.advance(10);
    assert!(clients.iter().all(|(at, client)| cluster.nodes[*at].is_closed(*client)));
}

#[test]
fn a_write_that_the_next_leader_commits_disconnects_the_subscribers_of_events() {
    let mut cluster = Cluster::new(3, 2, 1);
    check(&mut cluster, 0, "CONFIG SET notify-keyspace-events E$", "+OK|");
    let leader = cluster.leader(0).unwrap();
    let others = [1, 2].map(|it| (leader + it) % 3);
    let [events, news] =
        ["__keyevent@0__:set", "news"].map(|it| subscribe(&mut cluster, others[0], it));
    check(&mut cluster, leader, "SET k 1", "+OK|");
    others.iter().for_each(|other| cluster.delay(*other, leader, 100));
    let writer = cluster.nodes[leader].client();
    assert_eq!(cluster.run(leader, writer, "SET k 2"), "");
    cluster.isolate(leader, true);
    cluster.advance(2_000);
    cluster.isolate(leader, false);
    cluster.advance(1_000);
    check(&mut cluster, others[0], "GET k", "$1|2|");
    assert_eq!([events, news].map(|it| cluster.nodes[others[0]].is_closed(it)), [true, false]);
}

#[test]
#[ignore = "long"]
fn a_node_that_is_cut_off_lets_go_of_only_the_clients_that_it_cannot_serve() {
    let mut cluster = cluster_of(3, 2);
    check(&mut cluster, 0, "QUORATE SPACE CREATE likes PREFIX like: CONSISTENCY eventual", ":1|");
    cluster.advance(20_000);
    let clients = ["SET k 1", "GET k", "BLPOP list 0", "SET like:k 1", "QUORATE STATUS", "DBSIZE"]
        .map(|line| {
            let client = cluster.nodes[2].client();
            cluster.wait(2, client, line, 200);
            client
        });
    cluster.delay(2, 0, 50);
    cluster.delay(2, 1, 50);
    cluster.run(2, clients[0], "SET k 2");
    cluster.isolate(2, true);
    cluster.advance(7_000);
    assert!(cluster.nodes[2].text(clients[0]).starts_with("-UNKNOWN"));
    assert_eq!(
        clients.map(|it| cluster.nodes[2].is_closed(it)),
        [true, true, true, false, false, true]
    );
    let new = cluster.nodes[2].client();
    assert!(cluster.wait(2, new, "GET k", 6_000).starts_with("-NOQUORUM"));
    let new = cluster.nodes[2].client();
    assert_eq!(cluster.run(2, new, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"), "*-1|");
    assert!(cluster.run(2, new, "SENTINEL GET-MASTER-ADDR-BY-NAME likes").starts_with("*2|"));
}

#[test]
#[ignore = "long"]
fn a_burst_waits_for_reachable_nodes() {
    let mut cluster = Cluster::new(3, 2, 1);
    let subscriber = subscribe(&mut cluster, 0, "news");
    let (publisher, long) = (cluster.nodes[1].client_at(1), "x".repeat(1 << 20));
    (0..100).for_each(|_| _ = cluster.nodes[1].ask(publisher, &["PUBLISH", "other", &long]));
    cluster.nodes[1].ask(publisher, &["PUBLISH", "news", "last"]);
    cluster.advance(1_000);
    assert_eq!(payloads(&mut cluster, 0, subscriber), "last");
}

#[test]
fn a_batch_for_a_broken_link_does_not_cross_the_next_one() {
    let mut cluster = Cluster::new(3, 1, 1);
    let [broken, other] = [1, 2].map(|at| cluster.nodes[at].workers[0].state.cx.links.node);
    let mut effects = Vec::from([broken, other].map(|to| Effect::Peer { to, bytes: vec![0] }));
    let worker = &mut cluster.nodes[0].workers[0];
    worker.step(worker.state.cx.turn.now, Event::PeerDown { node: broken }, &mut effects);
    effects.retain(|it| matches!(it, Effect::Peer { .. }));
    assert!(matches!(effects[..], [Effect::Peer { to, .. }] if to == other));
}

/// Returns which nodes a message that is published at `at` reaches.
pub(super) fn reached(cluster: &mut Cluster, at: usize, channel: &str) -> Vec<usize> {
    let client = cluster.nodes[at].client();
    cluster.received_bytes.clear();
    cluster.run(at, client, &format!("PUBLISH {channel} {}", "x".repeat(40_000)));
    cluster.received_bytes.iter().filter(|it| *it.1 > 40_000).map(|it| *it.0 as usize - 1).collect()
}

#[test]
fn messages_go_only_to_nodes_with_subscribers() {
    let mut cluster = Cluster::new(3, 2, 1);
    assert_eq!(reached(&mut cluster, 1, "news"), [0, 2]);
    assert!(reached(&mut cluster, 1, "news").is_empty());
    let client = subscribe(&mut cluster, 0, "news");
    let by_pattern = cluster.nodes[2].client();
    cluster.run(2, by_pattern, "PSUBSCRIBE jobs:*");
    assert_eq!(reached(&mut cluster, 1, "other"), [0, 2]);
    cluster.advance(10_000);
    assert_eq!(
        ["news", "jobs:1", "other"].map(|it| reached(&mut cluster, 1, it)),
        [vec![0], vec![2], vec![]]
    );
    cluster.run(0, client, "UNSUBSCRIBE");
    cluster.run(2, by_pattern, "PSUBSCRIBE *s");
    cluster.advance(35_000);
    assert_eq!(reached(&mut cluster, 1, "news"), [2]);
    // What was skipped has been acknowledged, so a new link finds no gap.
    cluster.cut(1, 2, true);
    cluster.cut(1, 2, false);
    assert!(!cluster.nodes[2].is_closed(by_pattern));
}

#[test]
fn a_subscription_is_confirmed_once_its_messages_are_sure_to_arrive() {
    for lines in ["SUBSCRIBE news", "SUBSCRIBE other\r\nSUBSCRIBE news"] {
        for breaks in [false, true] {
            let mut cluster = Cluster::new(3, 2, 1);
            reached(&mut cluster, 1, "news");
            cluster.delay(0, 1, 100);
            let clients = [0, 0, 1].map(|it| cluster.nodes[0].client_at(it));
            for client in clients {
                assert!(!cluster.run(0, client, lines).contains("news"), "{lines}");
            }
            // The publisher has not noticed yet, and still filters.
            for worker in (0..2).filter(|_| breaks) {
                cluster.nodes[0].turn(worker, vec![Event::PeerDown { node: 2 }]);
            }
            cluster.advance(if breaks { 10 } else { 120 });
            for text in clients.map(|it| cluster.nodes[0].text(it)) {
                assert!(text.contains("news"), "{lines} {breaks}: {text}");
            }
            assert_eq!(clients.map(|it| cluster.nodes[0].is_closed(it)), [breaks; 3]);
            let clients =
                clients.map(|it| if breaks { subscribe(&mut cluster, 0, "news") } else { it });
            let publisher = begin_publish(&mut cluster, 1, "first");
            cluster.cut(0, 1, breaks);
            cluster.cut(0, 1, false);
            cluster.advance(300);
            assert_eq!(cluster.nodes[1].text(publisher), if breaks { ":0|" } else { ":3|" });
            assert_eq!(clients.map(|it| payloads(&mut cluster, 0, it)), ["first"; 3]);
        }
    }
}

#[test]
fn a_client_without_replies_still_gets_its_own_messages() {
    let mut cluster = Cluster::new(3, 2, 1);
    let client = cluster.nodes[0].client();
    cluster.run(0, client, "HELLO 3\r\nSUBSCRIBE news");
    assert_eq!(
        cluster.run(0, client, "CLIENT REPLY OFF\r\nPUBLISH news v\r\nCLIENT REPLY ON"),
        ">3|$7|message|$4|news|$1|v|+OK|"
    );
}

#[test]
fn a_subscription_need_not_be_awaited() {
    for is_filtered in [false, true] {
        let mut cluster = Cluster::new(3, 2, 1);
        let old = subscribe(&mut cluster, 0, "other");
        cluster.advance(11_000);
        if is_filtered {
            reached(&mut cluster, 1, "news");
            assert!(reached(&mut cluster, 1, "news").is_empty());
            publish(&mut cluster, 1, "early");
        }
        cluster.advance(20);
        cluster.delay(0, 1, 100);
        let clients = [old, cluster.nodes[0].client_at(0)];
        let mut texts = clients.map(|it| cluster.run(0, it, "SUBSCRIBE news"));
        for text in ["first", "second"] {
            begin_publish(&mut cluster, 1, text);
            cluster.advance(300);
        }
        for (text, client) in texts.iter_mut().zip(clients) {
            text.push_str(&cluster.nodes[0].text(client));
            let payloads = Vec::from_iter(text.split('|').skip(12).step_by(7));
            assert_eq!(payloads, ["first", "second"], "{is_filtered}: {text}");
        }
    }
}

#[test]
fn a_subscription_brings_no_burst_of_earlier_messages() {
    let mut cluster = Cluster::new(3, 2, 1);
    cluster.advance(11_000);
    (0..10).for_each(|_| _ = reached(&mut cluster, 1, "news"));
    cluster.advance(300);
    cluster.received_bytes.clear();
    let client = subscribe(&mut cluster, 0, "news");
    publish(&mut cluster, 1, "first");
    assert_eq!(payloads(&mut cluster, 0, client), "first");
    assert!(cluster.received_bytes[&1] < 40_000, "{:?}", cluster.received_bytes);
}

#[test]
fn a_subscriber_is_disconnected_if_its_announcement_comes_too_late() {
    for (megabytes, channel, is_closed) in
        [(2, "news", false), (6, "news", true), (6, "quiet", false)]
    {
        let mut cluster = Cluster::new(3, 2, 1);
        (0..2).for_each(|_| _ = reached(&mut cluster, 1, "news"));
        cluster.delay(0, 1, 100);
        let (client, publisher) = (cluster.nodes[0].client(), cluster.nodes[1].client());
        cluster.run(0, client, &format!("SUBSCRIBE {channel}"));
        cluster.advance(20);
        (0..10 * megabytes).for_each(|_| {
            cluster.nodes[1].ask(publisher, &["PUBLISH", "news", &"x".repeat(100_000)]);
        });
        cluster.advance(300);
        cluster.nodes[0].text(client);
        assert_eq!(cluster.nodes[0].is_closed(client), is_closed);
    }
}

#[test]
fn a_subscription_does_not_wait_for_a_node_that_stops_cleanly() {
    let mut cluster = Cluster::new(3, 2, 1);
    reached(&mut cluster, 1, "news");
    (0..2).for_each(|worker| cluster.nodes[1].turn(worker, vec![Event::Shutdown]));
    cluster.advance(500);
    cluster.delay(0, 1, 100);
    let client = cluster.nodes[0].client();
    assert!(cluster.run(0, client, "SUBSCRIBE news").contains("news"));
    cluster.isolate(1, true);
    assert!(!cluster.nodes[0].is_closed(client));
}
