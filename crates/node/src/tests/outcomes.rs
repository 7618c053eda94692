//! `QUORATE OUTCOME` of requests whose recorded answer is not a reply for the client.

use super::distributed_txn::Driver;
use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn;
use crate::tests::distributed_txn::key_in;
use crate::tests::layout::{SHARDS, check, cluster_of, settle};
use quorate_base::codec::Reader;
use quorate_base::rare::RarePath;
use quorate_cluster::config::Durability;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer;
use quorate_protocol::peer::message::{Body, PeerMessage};

/// A client of a node that is not in the meta group.
struct Client {
    cluster: Cluster,
    leader: usize,
    at: usize,
    pub(crate) conn: ConnId,
}

impl Client {
    fn new() -> Self {
        let mut cluster = cluster_of(4, 1);
        let meta = cluster.nodes[0].map().unwrap().meta;
        let leader = cluster.leader(meta).unwrap();
        let at = (0..4).find(|at| !cluster.holders(meta).contains(&(*at as u64 + 1))).unwrap();
        let conn = cluster.nodes[at].client();
        let mut client = Self { cluster, leader, at, conn };
        // Opens the node's session with the meta group.
        assert_eq!(client.call("ACL SETUSER first"), "+OK|");
        client
    }

    fn call(&mut self, line: &str) -> String {
        self.cluster.wait(self.at, self.conn, line, 10_000)
    }

    /// Cuts the node off after its request has reached the leader. Returns the command that asks
    /// for the outcome.
    fn lose_reply(&mut self, line: &str, keeps_other_links: bool) -> String {
        let Self { cluster, leader, at, conn } = self;
        cluster.nodes[*at].feed(*conn, format!("{line}\r\n").as_bytes());
        cluster.nodes[*at].settle();
        while let Some((to, message_batch)) = cluster.nodes[*at].message_batches.pop_front() {
            cluster.deliver(*at as u64 + 1, to, &message_batch);
        }
        cluster.cut(*at, *leader, true);
        if !keeps_other_links {
            cluster.isolate(*at, true);
        }
        cluster.advance(5_500);
        let reply = cluster.nodes[*at].text(*conn);
        assert!(reply.starts_with("-UNKNOWN "), "{reply}");
        format!("QUORATE OUTCOME {}", reply.split(' ').nth(1).unwrap())
    }

    fn call_leader(&mut self, line: &str) -> String {
        let conn = self.cluster.nodes[self.leader].client();
        self.cluster.wait(self.leader, conn, line, 10_000)
    }
}

#[test]
#[ignore = "long"]
fn the_outcome_of_a_change_of_definitions_is_its_reply() {
    for (line, reply) in [("ACL DELUSER first", ":1|"), ("SWAPDB 0 1", "+OK|")] {
        let mut client = Client::new();
        let ask = client.lose_reply(line, false);
        assert_eq!(client.call_leader(&ask), format!("*2|$8|EXECUTED|{reply}"));
    }
}

#[test]
#[ignore = "long"]
fn a_swap_that_began_and_was_aborted_was_not_executed() {
    let mut client = Client::new();
    assert_eq!(client.call("SET k v"), "+OK|");
    // The definitions are longer than any reply that a shard records.
    assert_eq!(client.call(&format!("ACL SETUSER first ~{}", "x".repeat(8_000))), "+OK|");
    // The swap waits for the node, which the others reach, but never gets its report.
    let ask = client.lose_reply("SWAPDB 0 1", true);
    let pending = client.call_leader(&ask);
    assert!(pending.starts_with("-TRYAGAIN This SWAPDB has not ended"), "{pending}");
    client.cluster.advance(2_000);
    assert_eq!(client.call_leader(&ask), "*1|$12|NOT-EXECUTED|");
    client.cluster.isolate(client.at, false);
    assert_eq!(client.call_leader("GET k"), "$1|v|");
}

fn has_decision(message_batch: &[u8]) -> bool {
    let mut reader = Reader::new(message_batch);
    std::iter::from_fn(|| peer::next(&mut reader)).any(|(_, body)| {
        matches!(PeerMessage::decode(body), Some(PeerMessage::Request(request))
            if matches!(request.body, Body::Decide { .. }))
    })
}

#[test]
fn a_transaction_that_its_coordinator_refused_was_not_executed() {
    let (mut cluster, clients) = distributed_txn::cluster_at(Driver::Client, 1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
    let leader = cluster.leader(1).unwrap();
    let at = (leader + 1) % 3;
    cluster.nodes[at].feed(clients[at], format!("MSET {a} 1 {b} 1\r\n").as_bytes());
    let is_deciding = (0..100).any(|_| {
        cluster.advance_one_hop();
        cluster.nodes[at]
            .message_batches
            .iter()
            .any(|(_, message_batch)| has_decision(message_batch))
    });
    assert!(is_deciding);
    cluster.nodes[leader].disk_full(true);
    while let Some((to, message_batch)) = cluster.nodes[at].message_batches.pop_front() {
        cluster.deliver(at as u64 + 1, to, &message_batch);
    }
    cluster.nodes[leader].disk_full(false);
    cluster.cut(at, leader, true);
    cluster.isolate(at, true);
    cluster.advance(6_000);
    let reply = cluster.nodes[at].text(clients[at]);
    assert!(reply.starts_with("-UNKNOWN "), "{reply}");
    let ask = format!("QUORATE OUTCOME {}", reply.split(' ').nth(1).unwrap());
    assert_eq!(cluster.wait(leader, clients[leader], &ask, 6_000), "*1|$12|NOT-EXECUTED|");
}

#[test]
fn each_member_of_a_batch_has_its_own_outcome() {
    let mut cluster = Cluster::grown_from(Node::with_durability(1, SHARDS, Durability::Sync));
    (1..3).for_each(|_| _ = cluster.join(0, 1));
    settle(&mut cluster);
    check(&mut cluster, 0, "ACL SETUSER app on nopass ~k* +@all", "+OK|");
    let leader = cluster.leader(0).unwrap();
    let at = (leader + 1) % 3;
    let other = (1..SHARDS).find(|shard| cluster.leader(*shard) != Some(at)).unwrap();
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", other));
    check(&mut cluster, at, &format!("MSET {a} 0 {b} 0"), "+OK|");
    let callers = [0, 1, 2].map(|_| cluster.nodes[at].client());
    callers.iter().for_each(|conn| assert_eq!(cluster.run(at, *conn, "AUTH app x"), "+OK|"));
    cluster.advance(100);
    for (nth, conn) in callers.into_iter().enumerate() {
        let script = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) return ARGV[1]";
        let line = format!("EVAL \"{script}\" 2 {a} {b} caller{nth}\r\n");
        cluster.nodes[at].feed(conn, line.as_bytes());
    }
    while let Some((to, message_batch)) = cluster.nodes[at].message_batches.pop_front() {
        cluster.deliver(at as u64 + 1, to, &message_batch);
    }
    // The others keep the link for a moment, and with it the requests.
    (0..3).filter(|it| *it != at).for_each(|from| cluster.delay(from, at, 60_000));
    cluster.advance(100);
    cluster.isolate(at, true);
    cluster.advance(6_000);
    assert!(distributed_txn::reached(&cluster, RarePath::ScriptsTogether) > 0);
    let client = cluster.nodes[leader].client();
    assert_eq!(cluster.run(leader, client, "AUTH app x"), "+OK|");
    for (nth, conn) in callers.into_iter().enumerate() {
        let reply = cluster.nodes[at].text(conn);
        assert!(reply.starts_with("-UNKNOWN "), "{reply}");
        let ask = format!("QUORATE OUTCOME {}", reply.split(' ').nth(1).unwrap());
        assert_eq!(
            cluster.wait(leader, client, &ask, 6_000),
            format!("*2|$8|EXECUTED|$7|caller{nth}|")
        );
    }
}
