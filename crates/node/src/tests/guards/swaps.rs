//! Keyspace events and blocked clients keep their database's number across a swap, whatever is delayed.

use crate::testing::Node;
use crate::tests::distributed_txn::key_in;
use crate::tests::guards::network::{Client, Lane, Network};
use crate::tests::layout::{check, cluster_of, settle};
use quorate_base::ShardId;
use quorate_protocol::peer::message::PeerMessage;

const PARTICIPANT: ShardId = 0;
const COORDINATOR: ShardId = 1;
const META: ShardId = 2;

/// The nodes. `A` leads the participant, `B` the meta group and `C` the coordinator.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

#[test]
fn an_event_keeps_its_number_if_its_transaction_is_applied_after_a_swap() {
    let (mut net, subscriber, key) = network();
    let other = key_in(&net.cluster, "k", COORDINATOR);
    net.delay(C, A, Lane::Requests(PARTICIPANT));
    net.delay(A, C, Lane::Requests(COORDINATOR));
    net.check(B, &format!("MSET {key} v {other} v"), "+OK|");
    net.check(B, "SWAPDB 0 1", "+OK|");
    net.release(C, A, Lane::Requests(PARTICIPANT));
    assert_event(&mut net, subscriber, &key, 0);
}

#[test]
fn an_event_keeps_its_number_if_it_arrives_after_a_swap() {
    let (mut net, subscriber, key) = network();
    net.delay(A, C, Lane::All);
    net.check(A, &format!("SET {key} v"), "+OK|");
    net.check(B, "SWAPDB 0 1", "+OK|");
    net.release(A, C, Lane::All);
    assert_event(&mut net, subscriber, &key, 0);
}

#[test]
fn an_event_has_the_new_number_although_its_leader_has_not_heard_that_the_swap_ended() {
    let (mut net, subscriber, key) = network();
    let swapper = net.send(B, "SWAPDB 0 1");
    net.run_until_sent(A, B, |message| matches!(message, PeerMessage::SwapReady(_)));
    net.delay(B, A, Lane::All);
    assert_eq!(net.reply(swapper), "+OK|");
    let writer = net.send(C, &format!("SELECT 1\r\nSET {key} v"));
    net.read_until(writer, "+OK|+OK|");
    assert!(net.cluster.nodes[A].workers[0].state.cx.swapping.is_pending());
    assert_event(&mut net, subscriber, &key, 1);
}

#[test]
#[ignore = "long"]
fn the_waiters_of_a_node_that_has_seen_only_the_start_of_a_swap_stay_in_their_database() {
    for has_other_key in [false, true] {
        let (mut net, _, key) = network();
        net.elect(COORDINATOR, A);
        let other =
            if has_other_key { key_in(&net.cluster, "k", COORDINATOR) } else { String::new() };
        let waiting = net.send(C, &format!("BRPOP {key} {other} 0"));
        net.advance(100);
        net.delay(C, B, Lane::All);
        let swapper = net.send(B, "SWAPDB 0 1");
        net.advance(50);
        assert!(net.cluster.nodes[C].workers[0].state.cx.swapping.is_pending());
        net.isolate(C);
        net.release(C, B, Lane::All);
        assert_eq!(net.reply(swapper), "+OK|");
        let writer = net.send(A, &format!("SELECT 1\r\nRPUSH {key} other"));
        net.read_until(writer, ":1|");
        // The leader of the keys is reachable before the one with the map.
        net.reconnect(C, A);
        net.advance(300);
        net.reconnect(C, B);
        net.advance(1_000);
        net.check(A, &format!("RPUSH {key} own"), ":1|");
        assert!(net.reply(waiting).ends_with("|own|"), "{has_other_key}");
    }
}

#[test]
fn a_standalone_node_keeps_the_number_of_an_event_that_waits_for_the_disk() {
    let mut node = Node::with_databases(1);
    let (subscriber, writer) = (node.client(), node.client());
    node.check(writer, "CONFIG SET notify-keyspace-events E$", "+OK|");
    node.run(subscriber, "PSUBSCRIBE __keyevent@*");
    assert_eq!(node.run(writer, "SET k 1\r\nSWAPDB 0 1\r\nSET k 2"), "+OK|+OK|+OK|");
    let events = node.text(subscriber);
    assert_eq!(events.matches("__keyevent@0__:set").count(), 2, "{events}");
}

/// Returns a cluster, a subscriber at `C` to the events of one key in all databases, and that key.
fn network() -> (Network, Client, String) {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, A, "SELECT 1", "+OK|");
    check(&mut cluster, A, "CONFIG SET notify-keyspace-events K$", "+OK|");
    settle(&mut cluster);
    let mut net = Network::new(cluster);
    for (shard, leader) in [(PARTICIPANT, A), (META, B), (COORDINATOR, C)] {
        net.elect(shard, leader);
    }
    let key = key_in(&net.cluster, "k", PARTICIPANT);
    let subscriber = net.send(C, &format!("PSUBSCRIBE __keyspace@*__:{key}"));
    net.reply(subscriber);
    (net, subscriber, key)
}

#[track_caller]
fn assert_event(net: &mut Network, subscriber: Client, key: &str, database: u8) {
    let event = net.read_until(subscriber, "|set|");
    assert!(event.contains(&format!("__keyspace@{database}__:{key}|")), "{event}");
}
