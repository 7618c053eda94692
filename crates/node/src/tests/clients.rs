//! Clients that send much and read little, or leave before they are served.

use crate::testing::*;
use quorate_cluster::config::{Config, Durability};
use quorate_protocol::event::Event;
use quorate_protocol::ids::{ConnId, WorkerId};

/// How long a reply to [`GET`] is, about.
const REPLY_BYTES: usize = 100_000;

const GET: &[u8] = b"GET big\r\n";

/// A node with a big value; a client may leave 20 MB unread.
fn node(workers: WorkerId, total: usize) -> Node {
    let config = Node::config(workers, SHARDS, Durability::Sync);
    let mut node = Node::with_config(Config {
        unread_bytes_max: 20_000_000,
        // Clients share an eighth.
        budget: quorate_base::budget::Budget::new(8 * total, 0),
        ..config
    });
    let client = node.client();
    node.check(client, &format!("SETRANGE big {} x", REPLY_BYTES - 1), ":100000|");
    node
}

/// A client that does not read.
struct Silent {
    conn: ConnId,
    unread: usize,
}

impl Silent {
    fn new(node: &mut Node, worker: WorkerId) -> Self {
        Self { conn: node.client_at(worker), unread: 0 }
    }

    /// Asks for the big value as long as the node listens and less than `max` is unread.
    fn ask(&mut self, node: &mut Node, max: usize) {
        let worker = node.worker_of(self.conn);
        while self.unread < max && node.workers[usize::from(worker)].wants_input(self.conn) {
            node.feed(self.conn, GET);
            node.settle();
            self.unread += node.take(self.conn).len();
            node.turn(
                worker,
                vec![Event::Backlog { conn: self.conn, bytes: self.unread, shared: 0 }],
            );
            node.settle();
        }
    }
}

#[test]
fn a_client_may_send_everything_before_it_reads() {
    for workers in [1, 2] {
        let mut node = node(workers, 100_000_000);
        let mut client = Silent::new(&mut node, 0);
        client.ask(&mut node, usize::MAX);
        assert!(client.unread < 9_000_000, "it may be about to read");
        node.advance(200);
        client.ask(&mut node, 19_000_000);
        assert!(client.unread >= 19_000_000);
        // It reads at last, and is slowed down like any other.
        client.unread -= 1_000_000;
        node.turn(0, vec![Event::Backlog { conn: client.conn, bytes: client.unread, shared: 0 }]);
        assert!(!node.workers[0].wants_input(client.conn));
        node.advance(200);
        client.ask(&mut node, usize::MAX);
        assert!(client.unread < 21_000_000);
        node.advance(1_000);
        assert!(!node.is_closed(client.conn));
        node.advance(1_100);
        assert!(node.is_closed(client.conn));
        let (_, why) = node.logged.last().expect("the log says why");
        assert!(why.contains("client-output-buffer-limit"), "{why}");
    }
}

#[test]
fn a_pipeline_of_big_replies_is_executed_as_they_leave() {
    for workers in [1, 2] {
        let mut node = node(workers, 100_000_000);
        for worker in 0..workers {
            let client = node.client_at(worker);
            node.feed(client, &GET.repeat(300));
            let at_once = node.take(client).len();
            assert!(at_once < 10_000_000, "{at_once}");
            node.settle();
            node.advance(1_000);
            assert_eq!(at_once + node.take(client).len(), 300 * (REPLY_BYTES + 11));
        }
    }
}

#[test]
fn all_clients_together_have_a_bound() {
    let mut node = node(2, 5_000_000);
    let (mut a, mut b) = (Silent::new(&mut node, 0), Silent::new(&mut node, 1));
    a.ask(&mut node, 2_000_000);
    b.ask(&mut node, 4_000_000);
    assert!(b.unread < 3_500_000, "beyond the bound nobody is listened to who has much unread");
    let other = node.client();
    node.check(other, "STRLEN big", ":100000|");
    node.advance(2_500);
    assert!(node.is_closed(b.conn) && !node.is_closed(a.conn), "the one with the most goes");
    let (_, why) = node.logged.last().expect("the log says why");
    assert!(why.contains("short of memory"), "{why}");
    a.ask(&mut node, 3_000_000);
    assert!(a.unread >= 3_000_000, "there is room again");
}

#[test]
fn who_left_during_a_pause_gets_nothing_executed() {
    for workers in [1, 2] {
        for (command, ends) in [("FLUSHALL", true), ("FLUSHALL", false), ("SET k gone", true)] {
            let mut node = Node::new(workers);
            let (admin, leaver) = (node.client(), node.client());
            node.check(admin, "SET k v", "+OK|");
            node.check(admin, "CLIENT PAUSE 1000 WRITE", "+OK|");
            node.check(leaver, command, "");
            if ends {
                node.end(leaver);
            } else {
                node.disconnect(leaver);
            }
            node.advance(2_000);
            assert!(node.is_closed(leaver));
            node.check(admin, "GET k", "$1|v|");
        }
    }
}

#[test]
fn messages_pass_a_command_that_waits() {
    for workers in [1, 2] {
        let mut node = Node::new(workers);
        let (subscriber, other) = (node.client_at(0), node.client());
        let key = node.key_at(workers - 1, "k");
        node.run(subscriber, "HELLO 3\r\nSUBSCRIBE c");
        node.check(subscriber, &format!("BLPOP {key} 0\r\nPING"), "");
        for _ in 0..2 {
            node.check(other, "PUBLISH c m", ":1|");
            assert_eq!(node.text(subscriber), ">3|$7|message|$1|c|$1|m|");
        }
        node.check(other, &format!("RPUSH {key} v"), ":1|");
        let popped = format!("*2|${}|{key}|$1|v|+PONG|", key.len());
        assert_eq!(node.text(subscriber), popped);
    }
}
