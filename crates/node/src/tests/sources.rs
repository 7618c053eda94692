//! A cluster follows a Redis server.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of};
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Message;
use quorate_protocol::redis_sync::SourceFacts;

const REFUSED: &str = "-READONLY You can't write against a read only replica.|";

/// Opens the runtime's trusted connection, which carries the Redis replication stream.
fn trusted_client(cluster: &mut Cluster, at: usize) -> ConnId {
    let client = cluster.nodes[at].client();
    let worker = cluster.nodes[at].worker_of(client);
    cluster.nodes[at].turn(worker, vec![Event::Trusted { conn: client }]);
    client
}

#[track_caller]
fn expect(cluster: &mut Cluster, (at, client): (usize, ConnId), line: &str, reply: &str) {
    assert_eq!(cluster.wait(at, client, line, 6_000), reply, "{line}");
}

fn tell(cluster: &mut Cluster, at: usize, facts: &SourceFacts) {
    for worker in 0..cluster.nodes[at].workers.len() as u16 {
        let facts = Event::Following(Box::new(facts.clone()));
        cluster.nodes[at].turn(worker, vec![facts]);
    }
}

#[test]
#[ignore = "long"]
fn a_cluster_follows_by_one_of_its_nodes() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let waiting = cluster.nodes[1].client();
        cluster.nodes[1].feed(waiting, b"BLPOP list 0\r\n");
        cluster.advance(100);
        let source = (0, trusted_client(&mut cluster, 0));
        expect(&mut cluster, source, "REPLICAOF old 6379", "+OK|");
        cluster.advance(500);
        let unblocked = cluster.nodes[1].text(waiting);
        assert!(unblocked.starts_with("-UNBLOCKED"), "{unblocked}");
        // Whichever node leads their shards, keys stay until the source deletes them.
        for key in 0..20 {
            expect(&mut cluster, source, &format!("SET {key} 1 PX 5"), "+OK|");
        }
        expect(&mut cluster, source, "RPUSH list x", ":1|");
        cluster.advance(10_000);
        for at in 0..3 {
            check(&mut cluster, at, "SET a 1", REFUSED);
            check(&mut cluster, at, "EVAL \"return 1\" 0", REFUSED);
            check(&mut cluster, at, "DBSIZE", ":21|");
        }
        cluster.crash(1);
        cluster.restart(1);
        cluster.advance(5_000);
        expect(&mut cluster, source, "PERSIST 7", ":1|");
        expect(&mut cluster, source, "INCR 8", ":2|");
        for key in 10..20 {
            expect(&mut cluster, source, &format!("RENAME {key} other:{key}"), "+OK|");
            expect(&mut cluster, source, &format!("PERSIST other:{key}"), ":1|");
        }
        check(&mut cluster, 1, "SET a 1", REFUSED);

        // Every node reports the progress.
        tell(&mut cluster, 0, &SourceFacts { is_up: true, offset: 700, ..SourceFacts::default() });
        cluster.advance(500);
        for at in 0..3 {
            check(&mut cluster, at, "ROLE", "*5|$5|slave|$3|old|:6379|$9|connected|:700|");
        }
        let client = cluster.nodes[1].client();
        let name = cluster.nodes[0].map().unwrap().nodes[&1].name.clone();
        let text = cluster.wait(1, client, "INFO replication", 1_000);
        assert!(text.contains(&format!("|quorate_followed_by:{name}|")), "{text}");
        // Another one ends it.
        let other = (2, trusted_client(&mut cluster, 2));
        expect(&mut cluster, other, "REPLICAOF NO ONE", "+OK|");
        cluster.advance(500);
        let logged = &cluster.nodes[0].logged;
        assert!(logged.iter().any(|(_, text)| text == "source changed"), "{logged:?}");
        for at in 0..3 {
            check(&mut cluster, at, "GET other:12", "$1|1|");
            check(&mut cluster, at, "MGET 7 8", &format!("*2|$1|{}|$-1|", at + 1));
            check(&mut cluster, at, "INCR 7", &format!(":{}|", at + 2));
        }
    }
}

#[test]
#[ignore = "long"]
fn a_cluster_whose_follower_is_gone_says_so() {
    let mut cluster = cluster_of(3, 1);
    let source = (0, trusted_client(&mut cluster, 0));
    expect(&mut cluster, source, "REPLICAOF old 6379", "+OK|");
    expect(&mut cluster, source, "SET a 1", "+OK|");
    tell(&mut cluster, 0, &SourceFacts { is_up: true, offset: 700, ..SourceFacts::default() });
    cluster.advance(500);
    check(&mut cluster, 1, "ROLE", "*5|$5|slave|$3|old|:6379|$9|connected|:700|");
    cluster.crash(0);
    cluster.advance(8_000);
    check(&mut cluster, 1, "ROLE", "*5|$5|slave|$3|old|:6379|$7|connect|:700|");
    check(&mut cluster, 1, "SET a 2", REFUSED);
    // Another node starts over, which voids anything the first one still has in flight.
    let other = (1, trusted_client(&mut cluster, 1));
    expect(&mut cluster, other, "REPLICAOF old 6379", "+OK|");
    expect(&mut cluster, other, "SET a 2", "+OK|");
    cluster.restart(0);
    cluster.advance(5_000);
    check(&mut cluster, 0, "SET a 3", REFUSED);
    check(&mut cluster, 0, "GET a", "$1|2|");
}

#[test]
fn a_link_writes_only_under_its_lease() {
    const ENDED: &str = "-TRYAGAIN the lease for the source's writes has ended|";
    let mut cluster = cluster_of(3, 1);
    let [source, other] = [0, 1].map(|at| (at, trusted_client(&mut cluster, at)));
    expect(&mut cluster, source, "REPLICAOF old 6379", "+OK|");
    let renew = |cluster: &mut Cluster| {
        let line = format!("REPLCONF LEASE 1 {}", cluster.nodes[0].now.mono);
        cluster.wait(0, source.1, &line, 100)
    };
    renew(&mut cluster);
    expect(&mut cluster, source, "INCR n", ":1|");
    cluster.advance(quorate_cluster::source_record::LEASE_MS);
    expect(&mut cluster, source, "INCR n", ENDED);
    assert_eq!(renew(&mut cluster), "+OK|");
    expect(&mut cluster, other, "REPLICAOF NO ONE", "+OK|");
    cluster.advance(500);
    expect(&mut cluster, source, "INCR n", ENDED);
    assert!(renew(&mut cluster).starts_with("-READONLY"));
}

fn load(name: &str, result: u8) -> String {
    let function = format!("redis.register_function('{name}', function() return {result} end)");
    format!("FUNCTION LOAD REPLACE \"#!lua name={name}\\n{function}\"")
}

#[test]
fn a_node_that_has_not_heard_of_the_source_cannot_delete_its_libraries() {
    let mut cluster = cluster_of(3, 1);
    (0..2).for_each(|from| cluster.delay(from, 2, 400));
    for line in ["REPLICAOF old 6379".into(), load("old", 1)] {
        let source = trusted_client(&mut cluster, 0);
        cluster.run(0, source, &line);
        cluster.advance(50);
    }
    let (client, other) = ((2, cluster.nodes[2].client()), cluster.nodes[2].client());
    cluster.run(2, other, "SWAPDB 0 1");
    expect(&mut cluster, client, "FUNCTION FLUSH", REFUSED);
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[2].text(other), REFUSED);
    assert!(cluster.wait(2, client.1, "FUNCTION LIST", 1_000).contains("|old|"));
}

#[test]
#[ignore = "long"]
fn a_worker_that_has_not_heard_of_the_source_cannot_write_through_one_that_has() {
    let mut cluster = cluster_of(3, 2);
    let clients = [0, 1].map(|worker| [(); 8].map(|()| cluster.nodes[2].client_at(worker)));
    (0..2).for_each(|from| cluster.delay(from, 2, 400));
    let source = trusted_client(&mut cluster, 0);
    cluster.run(0, source, "REPLICAOF old 6379");
    cluster.advance(50);
    // The writes are on their way between the workers while these learn of the source.
    for (key, client) in clients.concat().into_iter().enumerate() {
        let line = if key % 2 == 0 { format!("SET {key} 1") } else { format!("BLPOP {key} a b 1") };
        cluster.nodes[2].feed(client, format!("{line}\r\n").as_bytes());
    }
    assert!(!cluster.nodes[2].mail.is_empty());
    let known = cluster.nodes[0].workers[0].state.cx.functions.known.clone();
    for worker in [0, 1] {
        let message = Box::new(Message::Functions(known.clone()));
        cluster.nodes[2].turn(worker, vec![Event::Message { from: 1 - worker, message }]);
    }
    cluster.advance(3_000);
    for (key, client) in clients.concat().into_iter().enumerate() {
        let reply = cluster.nodes[2].text(client);
        assert!(reply == REFUSED || key % 2 == 1 && reply.starts_with("-UNBLOCKED"), "{reply}");
    }
}
