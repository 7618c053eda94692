//! Commands and transactions over several shards of a cluster.

use crate::Worker;
use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_node_router::forwarding::pump_requests;
use quorate_protocol::ids::{ConnId, WorkerId};

pub(super) const SHARDS: u32 = 4;

/// Three nodes with a client at each.
pub(super) fn cluster(workers: WorkerId) -> (Cluster, Vec<ConnId>) {
    cluster_at(Driver::Coordinator, workers)
}

/// The node that drives a transaction.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Driver {
    Client,
    Coordinator,
}

pub(super) fn cluster_at(driver: Driver, workers: WorkerId) -> (Cluster, Vec<ConnId>) {
    let mut cluster = Cluster::with(
        3,
        &Config {
            drives_transactions: driver == Driver::Client,
            ..Node::config(workers, SHARDS, Durability::Sync)
        },
    );
    cluster.elect();
    let clients = (0..3).map(|at| cluster.nodes[at].client()).collect();
    (cluster, clients)
}

pub(super) fn shard_of(cluster: &Cluster, key: &str) -> ShardId {
    cluster.nodes[0].config.map.place(key.as_bytes()).shard
}

/// The first key of the form `name0`, `name1`, … in a shard.
pub(super) fn key_in(cluster: &Cluster, name: &str, shard: ShardId) -> String {
    let mut keys = (0..).map(|n| format!("{name}{n}"));
    keys.find(|key| shard_of(cluster, key) == shard).expect("keys lie in all shards")
}

pub(super) fn reached(cluster: &Cluster, path: RarePath) -> u64 {
    cluster.nodes.iter().flat_map(|node| &node.workers).map(|w| w.reached().count(path)).sum()
}

/// True if no shard holds, or has to remember, anything of a transaction.
pub(super) fn is_at_rest(cluster: &Cluster) -> bool {
    let workers = || cluster.nodes.iter().flat_map(|node| &node.workers);
    workers().all(|Worker { state }| {
        state.replicas.shards.iter().all(|it| {
            it.replica.as_ref().is_none_or(|replica| replica.holds.is_empty())
                && !state.executor.gateways(it.id).has_recalls()
                && state.router.shards[it.id].coordinator.is_idle()
        })
    }) && workers().flat_map(|worker| worker.state.replicas.shards.db.iter()).all(|keyspace| {
        !keyspace.has_locks()
            && keyspace.prepared().next().is_none()
            && keyspace.decisions().next().is_none()
    })
}

#[test]
fn commands_over_several_shards_work_at_any_node() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        for (at, &client) in clients.iter().enumerate() {
            let mut check = |line: &str, reply: &str| {
                assert_eq!(cluster.wait(at, client, line, 3000), reply, "{line} at {at}");
            };
            check("MSET a 1 b 2 c 3 d 4 e 5", "+OK|");
            check("MGET e a missing c a", "*5|$1|5|$1|1|$-1|$1|3|$1|1|");
            check("EXISTS a b c missing a", ":4|");
            check("TOUCH a b missing", ":2|");
            check("MSETNX x 1 y 2 z 3 a 4", ":0|");
            check("EXISTS x y z", ":0|");
            check("MSETNX x 1 y 2 z 3 w 4", ":1|");
            check("DEL a b x a missing", ":3|");
            check("UNLINK c d e y z w", ":6|");
            check("DBSIZE", ":0|");
            check("MSET a 1 b 2 c", "-ERR wrong number of arguments for 'mset' command|");
        }
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster));
    }
}

#[test]
fn transactions_over_several_shards_are_whole() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        for (at, &client) in clients.iter().enumerate() {
            let mut check = |line: &str, reply: &str| {
                assert_eq!(cluster.wait(at, client, line, 3000), reply, "{line} at {at}");
            };
            check("MSET a 1 b 2 c 3", "+OK|");
            check("WATCH a b c", "+OK|");
            check("MULTI", "+OK|");
            for line in [
                "INCR a",
                "RPUSH list{b} x y",
                "MGET a b c",
                "GET list{b}",
                "DEL c list{b}",
                "PING",
            ] {
                check(line, "+QUEUED|");
            }
            let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value|";
            let reply = format!("*6|:2|:2|*3|$1|2|$1|2|$1|3|{wrong}:2|+PONG|");
            check("EXEC", &reply);
            check("MGET a b c list{b}", "*4|$1|2|$1|2|$-1|$-1|");
            check("WATCH a b c", "+OK|");
            check("SET b other", "+OK|");
            check("MULTI", "+OK|");
            check("INCR a", "+QUEUED|");
            check("INCR c", "+QUEUED|");
            check("EXEC", "*-1|");
            check("MULTI", "+OK|");
            check("GET a", "+QUEUED|");
            check("GET b", "+QUEUED|");
            check("EXEC", "*2|$1|2|$5|other|");
            check("DEL a b c", ":2|");
        }
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster));
    }
}

/// The node that crashes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Gateway,
    /// The leader of the shard that prepares.
    Other,
    /// The leader of the shard that decides.
    Coordinator,
}

/// A cluster in which three nodes have one part each in transactions over two shards: the keys, the
/// client's node, and who is who.
pub(super) fn cast(cluster: &Cluster) -> Option<(String, String, [usize; 3])> {
    for low in 0..SHARDS {
        for high in low + 1..SHARDS {
            let (other, coordinator) = (cluster.leader(low)?, cluster.leader(high)?);
            if other != coordinator {
                let keys = (key_in(cluster, "k", low), key_in(cluster, "k", high));
                return Some((keys.0, keys.1, [3 - other - coordinator, other, coordinator]));
            }
        }
    }
    None
}

/// Crashes one node after `message_batches` batches of a transaction. Returns whether the
/// transaction had ended.
fn crash_after(driver: Driver, message_batches: usize, victim: Victim, exec: bool) -> bool {
    let (mut cluster, clients) = cluster_at(driver, 1);
    let (a, b, [gateway, other, coordinator]) = cast(&cluster).expect("leaders are spread");
    let client = clients[gateway];
    assert_eq!(cluster.wait(gateway, client, &format!("MSET {a} 1 {b} 1"), 3000), "+OK|");
    cluster.advance(50);
    let request = if exec {
        format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC\r\n")
    } else {
        format!("MSET {a} 2 {b} 2\r\n")
    };
    cluster.nodes[gateway].feed(client, request.as_bytes());
    let mut ended = false;
    for _ in 0..message_batches {
        ended = !cluster.deliver_one();
    }
    let crashed = match victim {
        Victim::Gateway => gateway,
        Victim::Other => other,
        Victim::Coordinator => coordinator,
    };
    cluster.crash(crashed);
    let at = (crashed + 1) % 3;
    let there = cluster.nodes[at].client();
    let context = format!("{victim:?} crashes after {message_batches}");
    let seen = cluster.wait(at, there, &format!("MGET {a} {b}"), 10_000);
    assert!(["*2|$1|1|$1|1|", "*2|$1|2|$1|2|"].contains(&&*seen), "{context}: {seen}");
    if victim != Victim::Gateway {
        cluster.advance(6_000);
        let reply = cluster.nodes[gateway].text(client);
        let done = reply.ends_with("+OK|") || reply.ends_with("*2|:2|:2|");
        let now = cluster.wait(at, there, &format!("MGET {a} {b}"), 10_000);
        assert!(done, "{context}: {reply}");
        assert_eq!(now, "*2|$1|2|$1|2|", "{context}: {reply}");
    }
    cluster.restart(crashed);
    cluster.advance(4_000);
    assert!(is_at_rest(&cluster), "{context}");
    ended
}

#[test]
#[ignore = "long"]
fn a_crash_at_any_step_leaves_all_or_nothing() {
    for victim in [Victim::Gateway, Victim::Other, Victim::Coordinator] {
        for (driver, exec) in [
            (Driver::Client, false),
            (Driver::Client, true),
            (Driver::Coordinator, false),
            (Driver::Coordinator, true),
        ] {
            let steps = (0..200)
                .find(|&message_batches| crash_after(driver, message_batches, victim, exec));
            assert!(steps.is_some_and(|steps| steps > 10), "{victim:?}: {steps:?}");
        }
    }
}

pub(super) fn deliver_until_locked(cluster: &mut Cluster, at: usize, key: &str) {
    while !cluster.nodes[at].workers[0]
        .state
        .replicas
        .shards
        .db
        .iter()
        .any(|k| k.is_locked(key.as_bytes()))
    {
        assert!(cluster.deliver_one(), "the key was never locked");
    }
}

/// Seed 71196 of the simulator: the read kept its place, and the write went to the back.
#[test]
fn a_pipeline_that_waits_for_a_lock_stays_in_order_when_it_is_sent_again() {
    for is_at_leader in [true, false] {
        let (mut cluster, clients) = cluster_at(Driver::Client, 1);
        let (a, b, [gateway, leader, third]) = cast(&cluster).expect("leaders are spread");
        let at = if is_at_leader { leader } else { third };
        assert_eq!(cluster.wait(at, clients[at], &format!("SET {a} 1"), 3000), "+OK|");
        cluster.nodes[gateway].feed(clients[gateway], format!("MSET {a} 2 {b} 2\r\n").as_bytes());
        deliver_until_locked(&mut cluster, leader, &a);
        cluster.isolate(gateway, true);
        assert_eq!(cluster.run(at, clients[at], &format!("SET {a} 3\r\nGET {a}")), "");
        let (shard, now) = (shard_of(&cluster, &a), cluster.nodes[at].now.mono);
        let worker = &mut cluster.nodes[at].workers[0];
        worker.state.router.shards[shard].gateway.rewind(now);
        pump_requests(&mut worker.state, shard);
        cluster.advance(2_000);
        assert_eq!(cluster.nodes[at].text(clients[at]), "+OK|$1|3|");
    }
}

#[test]
fn partial_writes_are_invisible_and_later_commands_wait() {
    let (mut cluster, clients) = cluster_at(Driver::Client, 1);
    let (a, b, [gateway, other, _]) = cast(&cluster).expect("leaders are spread");
    cluster.wait(gateway, clients[gateway], &format!("MSET {a} 1 {b} 1 {{{a}}}free 7"), 3000);
    cluster.advance(50);
    let (reader, popper) = (clients[other], cluster.nodes[other].client());
    assert_eq!(cluster.run(other, popper, &format!("BLPOP {{{a}}}list 0")), "");
    let request = format!("MULTI\r\nINCR {a}\r\nRPUSH {{{a}}}list x\r\nINCR {b}\r\nEXEC\r\n");
    cluster.nodes[gateway].feed(clients[gateway], request.as_bytes());
    deliver_until_locked(&mut cluster, other, &a);
    // The client's node is gone for now: the keys stay locked, and all others are free.
    cluster.isolate(gateway, true);
    let free = cluster.wait(other, reader, &format!("GET {{{a}}}free"), 300);
    assert_eq!(free, "$1|7|");
    cluster.nodes[other].feed(reader, format!("APPEND {a} 0\r\nGET {a}\r\n").as_bytes());
    cluster.settle();
    assert_eq!(cluster.nodes[other].text(reader), "");
    assert_eq!(cluster.nodes[other].text(popper), "");
    assert!(reached(&cluster, RarePath::LockWaited) >= 2);
    // In the end it is given up, since its coordinator has heard nothing of it.
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[other].text(reader), ":2|$2|10|");
    assert!(reached(&cluster, RarePath::FateAsked) > 0);
    assert!(reached(&cluster, RarePath::TransactionVoid) > 0);
    cluster.isolate(gateway, false);
    cluster.advance(6_000);
    // The client's node has tried again.
    assert!(cluster.nodes[other].text(popper).starts_with("*2|"));
    assert!(is_at_rest(&cluster));
}

#[test]
#[ignore = "long"]
fn many_clients_on_the_same_keys_get_through() {
    contend(Driver::Client, RarePath::TransactionBusy);
    contend(Driver::Coordinator, RarePath::TransactionHandedOver);
}

fn contend(driver: Driver, path: RarePath) {
    let (mut cluster, _) = cluster_at(driver, 2);
    let clients: Vec<(usize, ConnId)> =
        (0..12).map(|n| (n % 3, cluster.nodes[n % 3].client())).collect();
    for _ in 0..5 {
        for &(at, client) in &clients {
            let request = b"MULTI\r\nINCR a\r\nINCR b\r\nINCR c\r\nINCR d\r\nEXEC\r\n";
            cluster.nodes[at].feed(client, request);
        }
        cluster.settle();
        cluster.advance(1_000);
        for &(at, client) in &clients {
            let reply = cluster.nodes[at].text(client);
            assert!(reply.contains("*4|:"), "{reply}");
        }
    }
    let (at, client) = clients[0];
    assert_eq!(cluster.wait(at, client, "MGET a b c d", 1000), "*4|$2|60|$2|60|$2|60|$2|60|");
    assert!(reached(&cluster, path) > 0);
}
