//! The guards of transactions. Node `n` leads shard `n`, and the highest shard of a transaction is
//! its coordinator, because the clients' nodes drive them here.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{key_in, reached};
use crate::tests::guards::network::{Lane, Network};
use crate::tests::guards::without;
use quorate_base::ShardId;
use quorate_base::mutation::NodeGuard;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_node_replica::replication::recovery_tasks::TIMEOUT_MS;

#[test]
fn a_transaction_reported_as_not_committed_never_commits() {
    fn scenario() -> String {
        let (mut net, [a, b, _]) = network();
        // The request to decide arrives after the participant has asked for the outcome.
        net.delay(2, 1, Lane::Requests(1));
        let client = net.send(2, &format!("MSET {a} new {b} new"));
        net.advance(TIMEOUT_MS + 100);
        assert_eq!(reached(&net.cluster, RarePath::FateAsked), 1);
        net.release(2, 1, Lane::Requests(1));
        assert_eq!(net.reply(client), "+OK|");
        net.call(2, &format!("MGET {a} {b}"))
    }
    assert_eq!(scenario(), "*2|$3|new|$3|new|");
    assert_eq!(without(NodeGuard::VoidWhenAsked, scenario), "*2|$3|old|$3|new|");
}

#[test]
fn a_transaction_that_becomes_void_while_it_waits_for_a_lock_is_not_decided() {
    fn scenario() -> String {
        let (mut net, [a, b, c]) = network();
        // Another transaction keeps `b` locked for as long as its coordinator is unreachable.
        net.delay(0, 2, Lane::Requests(2));
        net.delay(1, 2, Lane::Requests(2));
        let blocker = net.send(0, &format!("MSET {b} other {c} other"));
        net.settle();
        let client = net.send(2, &format!("MSET {a} new {b} new"));
        net.advance(TIMEOUT_MS + 100);
        assert_eq!(reached(&net.cluster, RarePath::TransactionVoid), 1);
        net.release(0, 2, Lane::Requests(2));
        net.release(1, 2, Lane::Requests(2));
        assert_eq!([net.reply(blocker), net.reply(client)], ["+OK|", "+OK|"]);
        net.call(2, &format!("MGET {a} {b}"))
    }
    assert_eq!(scenario(), "*2|$3|new|$3|new|");
    assert_eq!(without(NodeGuard::RefuseVoidDecision, scenario), "*2|$3|old|$3|new|");
}

#[test]
fn a_participant_does_not_apply_a_decision_that_a_failover_loses() {
    fn scenario() -> String {
        let (mut net, [a, b, _]) = network();
        net.delay(1, 0, Lane::Log(1));
        net.delay(1, 2, Lane::Log(1));
        net.send(1, &format!("MSET {a} new {b} new"));
        net.settle();
        net.isolate(1);
        net.call(2, &format!("MGET {a} {b}"))
    }
    assert_eq!(scenario(), "*2|$3|old|$3|old|");
    assert_eq!(without(NodeGuard::DecisionCommitted, scenario), "*2|$3|new|$3|old|");
}

#[test]
fn a_transaction_in_one_shard_does_not_read_a_write_that_a_failover_loses() {
    let scenario = || read_during_failover(|a, _| format!("MULTI\r\nGET {a}\r\nEXEC"));
    assert_eq!(scenario(), "+OK|+QUEUED|*1|$3|new|+PONG|");
    assert_eq!(without(NodeGuard::ExecAwaitsCommit, scenario), "+OK|+QUEUED|*1|$4|lost|+PONG|");
}

/// The second round of such a read compares versions, which does not replace the guard: a version
/// is a log position, and the next leader can write the same key at the same position.
#[test]
fn a_read_over_several_shards_does_not_read_a_write_that_a_failover_loses() {
    let scenario = || read_during_failover(|a, b| format!("MGET {a} {b}"));
    assert_eq!(scenario(), "*2|$3|new|$3|old|+PONG|");
    assert_eq!(without(NodeGuard::ReadAwaitsCommit, scenario), "*2|$4|lost|$3|old|+PONG|");
}

/// Sends a read while the leader of shard 0 has a write that never commits; returns the replies.
fn read_during_failover(read: fn(&str, &str) -> String) -> String {
    let (mut net, [a, b, _]) = network();
    // Node 2 misses an entry, so node 1 wins the next election.
    net.delay(0, 2, Lane::Log(0));
    net.check(0, &format!("SET {a} old"), "+OK|");
    // A read earns the leader a lease, so the read barrier holds nothing back below.
    net.check(0, &format!("GET {a}"), "$3|old|");
    net.delay(0, 1, Lane::Log(0));
    // The first write takes the position of the next leader's empty entry.
    net.send(0, &format!("SET {a} padding"));
    net.send(0, &format!("SET {a} lost"));
    let reader = net.send(2, &format!("{}\r\nPING", read(&a, &b)));
    net.settle();
    net.delay(2, 1, Lane::Requests(0));
    net.isolate(0);
    net.check(1, &format!("SET {a} new"), "+OK|");
    net.release(2, 1, Lane::Requests(0));
    net.read_until(reader, "+PONG|")
}

/// A cluster with a key in each shard, whose value is `old`.
fn network() -> (Network, [String; 3]) {
    let mut cluster = Cluster::with(
        3,
        &Config { drives_transactions: true, ..Node::config(1, 3, Durability::Sync) },
    );
    cluster.elect();
    let keys = [0, 1, 2].map(|shard| key_in(&cluster, "k", shard));
    let mut net = Network::new(cluster);
    (0..3).for_each(|at| net.elect(at as ShardId, at));
    // Every node opens its sessions now, so that the scenarios delay only their own requests.
    for at in 0..3 {
        keys.iter().for_each(|key| net.check(at, &format!("SET {key} old"), "+OK|"));
    }
    (net, keys)
}
