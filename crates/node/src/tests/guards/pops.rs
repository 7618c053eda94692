//! Blocked clients whose node is not the leader's, and may have stopped responding.

use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::reached;
use crate::tests::guards::network::{Client, Lane, Network};
use crate::tests::guards::replication::{A, B, C, config, network};
use crate::tests::guards::without;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_protocol::event::Event;

fn popped(element: &str) -> String {
    format!("*2|$1|q|${}|{element}|", element.len())
}

/// Blocks a client at each of these nodes in turn, and lets the nodes become idle.
fn block<const N: usize>(net: &mut Network, nodes: [usize; N]) -> [Client; N] {
    nodes.map(|at| {
        let client = net.send(at, "BLPOP q 0");
        net.advance(50);
        client
    })
}

#[test]
fn nothing_is_popped_for_the_clients_of_a_paused_node() {
    fn scenario() -> String {
        let mut net = network(&config());
        let waiting = block(&mut net, [C, C, C]);
        net.pause(C);
        for element in ["a", "b", "c"] {
            net.call(A, &format!("RPUSH q {element}"));
        }
        // The clients give up during the pause.
        let gone = waiting.map(|client| Event::Disconnected { conn: client.conn });
        net.cluster.nodes[C].turn(0, gone.into());
        net.resume();
        net.advance(1_000);
        net.call(A, "LLEN q")
    }
    assert_eq!(scenario(), ":3|");
    assert_eq!(without(NodeGuard::PingBeforePop, scenario), ":0|");
}

#[test]
fn the_next_waiter_takes_the_place_of_a_silent_node_which_waits_again_later() {
    let mut net = network(&config());
    let [silent, next] = block(&mut net, [C, B]);
    net.pause(C);
    net.check(A, "RPUSH q a", ":1|");
    assert_eq!(net.reply(next), popped("a"));
    net.resume();
    net.advance(200);
    net.check(A, "RPUSH q b", ":1|");
    assert_eq!(net.reply(silent), popped("b"));
    net.check(A, "LLEN q", ":0|");
}

#[test]
fn returned_pops_wait_again_at_once_in_their_order_and_keep_their_timeouts() {
    let mut net = network(&config());
    let waiting = block(&mut net, [C, C, C]);
    let timed = net.send(C, "BLPOP other 1");
    net.advance(50);
    net.pause(C);
    net.check(A, "DEL q", ":0|");
    net.advance(100);
    net.resume();
    net.settle();
    assert_eq!(reached(&net.cluster, RarePath::PopReturned), 4);
    net.send(A, "RPUSH q a b c");
    net.settle();
    let replies = waiting.map(|it| net.cluster.nodes[C].text(it.conn));
    assert_eq!(replies, ["a", "b", "c"].map(popped));
    net.advance(770);
    assert_eq!(net.cluster.nodes[C].text(timed.conn), "*-1|");
}

#[test]
fn a_leader_that_has_stalled_reads_the_answer_to_its_ping() {
    let mut net = network(&config());
    let [first, second] = block(&mut net, [C, A]);
    net.delay(C, A, Lane::All);
    net.send(A, "RPUSH q a b");
    net.settle();
    net.pause(A);
    net.advance(150);
    net.resume();
    net.advance(10);
    net.release(C, A, Lane::All);
    assert_eq!([first, second].map(|it| net.reply(it)), ["a", "b"].map(popped));
}

#[test]
fn the_pops_follow_the_push_at_once() {
    let script = r#"EVAL "return redis.call('lpop', 'q')" 0"#;
    for (line, reply) in [("LPOP q", "$-1|"), (script, "$-1|"), ("FLUSHALL", "+OK|")] {
        let mut net = network(&config());
        net.check(A, "SET other 1", "+OK|");
        let [first, second] = block(&mut net, [C, B]);
        net.delay(C, A, Lane::All);
        let producer = net.send(A, &format!("RPUSH q a b\r\n{line}"));
        net.settle();
        assert_eq!(net.cluster.nodes[A].text(producer.conn), "", "the push waits for the ping");
        net.release(C, A, Lane::All);
        assert_eq!(net.read_until(producer, reply), format!(":2|{reply}"));
        assert_eq!([first, second].map(|it| net.reply(it)), ["a", "b"].map(popped), "{line}");
    }
}

#[test]
fn a_ping_delays_no_other_key_and_ends_with_the_link() {
    let mut net = network(&config());
    block(&mut net, [C]);
    net.pause(C);
    let [producer, other] = ["RPUSH q a", "SET other 1"].map(|line| net.send(A, line));
    let replies = |net: &mut Network| {
        net.settle();
        [producer, other].map(|it| net.cluster.nodes[A].text(it.conn))
    };
    assert_eq!(replies(&mut net), ["", "+OK|"]);
    net.disconnect(A, C);
    assert_eq!(replies(&mut net), [":1|", ""]);
    net.check(A, "LLEN q", ":1|");
}

#[test]
fn a_half_closed_client_can_move_an_element_to_a_list_with_remote_waiters() {
    let mut net = network(&config());
    net.check(A, "RPUSH source e", ":1|");
    let [waiting] = block(&mut net, [C]);
    let mover = net.send(B, "BLMOVE source q LEFT LEFT 0");
    net.cluster.nodes[B].turn(0, vec![Event::Ended { conn: mover.conn }]);
    assert_eq!([mover, waiting].map(|it| net.reply(it)), ["$1|e|".into(), popped("e")]);
}

#[test]
fn a_push_does_not_wait_for_far_nodes() {
    let mut cluster = Cluster::with(5, &config());
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    let far = [1, 2].map(|n| (leader + n) % 5);
    far.iter().for_each(|at| cluster.set_round_trip(leader, *at, 80));
    let waiting = [0, 1, 0, 1].map(|n| (far[n], cluster.nodes[far[n]].client()));
    for (at, client) in waiting {
        assert_eq!(cluster.wait(at, client, "BLPOP q 0", 1_030), "");
    }
    let producer = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, producer, "RPUSH q a b c d", 20), ":4|");
    cluster.advance(60);
    let replies = waiting.map(|(at, client)| cluster.nodes[at].text(client));
    assert_eq!(replies, ["a", "b", "c", "d"].map(popped));
}
