//! Blocked clients whose node is not the leader's, and may have stopped responding.

use crate::tests::guards::network::{Client, Lane, Network};
use crate::tests::guards::replication::{A, B, C, config, network};
use crate::tests::guards::without;
use quorate_base::mutation::NodeGuard;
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
fn requests_behind_a_push_see_the_pops_of_the_clients_that_it_woke() {
    for (line, reply) in [("LPOP q", "$-1|"), ("DEL q", ":0|"), ("FLUSHALL", "+OK|")] {
        let mut net = network(&config());
        let [first, second] = block(&mut net, [C, B]);
        net.delay(C, A, Lane::All);
        net.check(A, "RPUSH q a b", ":2|");
        let (local, later) = (net.send(A, line), net.send(A, "SET other 1"));
        if line != "FLUSHALL" {
            assert_eq!(net.reply(later), "+OK|", "other keys are not delayed");
        }
        net.release(C, A, Lane::All);
        assert_eq!(net.reply(local), reply);
        assert_eq!([first, second].map(|it| net.reply(it)), ["a", "b"].map(popped), "{line}");
    }
}

#[test]
fn a_reservation_ends_with_the_link() {
    let mut net = network(&config());
    block(&mut net, [C]);
    net.pause(C);
    net.check(A, "RPUSH q a", ":1|");
    let reader = net.send(A, "LLEN q");
    net.disconnect(A, C);
    net.settle();
    assert_eq!(net.cluster.nodes[A].text(reader.conn), ":1|");
}
