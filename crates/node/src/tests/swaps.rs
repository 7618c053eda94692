//! `SWAPDB` in a cluster is linearizable.

use crate::testing::cluster::Cluster;
use crate::tests::layout::{cluster_of, settle};
use quorate_base::Prng;
use quorate_cluster::Change;
use quorate_protocol::ids::ConnId;

fn client_in(cluster: &mut Cluster, at: usize, database: u8) -> ConnId {
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.wait(at, client, &format!("SELECT {database}"), 10_000), "+OK|");
    client
}

/// Three nodes whose databases 0 and 1 each have their number in `k`.
fn filled(workers: u16) -> Cluster {
    let mut cluster = cluster_of(3, workers);
    for database in [0, 1] {
        let client = client_in(&mut cluster, 0, database);
        assert_eq!(cluster.wait(0, client, &format!("SET k {database}"), 6_000), "+OK|");
    }
    settle(&mut cluster);
    cluster
}

/// Messages are delivered one by one while a client at each node reads again and again.
#[test]
#[ignore = "long"]
fn no_read_sees_the_old_database_after_one_has_seen_the_new() {
    let (mut cluster, mut prng) = (filled(2), Prng::new(1));
    let swapper = client_in(&mut cluster, 0, 0);
    let readers = [0, 1, 2].map(|at| client_in(&mut cluster, at, 1));
    for round in 0..8 {
        let new = format!("$1|{}|", round % 2);
        cluster.nodes[0].feed(swapper, b"SWAPDB 0 1\r\n");
        let (mut is_answered, mut is_visible) = (false, false);
        // For each reader with a read under way: whether the swap was visible when that began.
        let mut reading = [None; 3];
        for step in 0.. {
            assert!(step < 10_000, "round {round} does not end");
            if is_answered && reading == [None; 3] {
                break;
            }
            for (at, reader) in readers.into_iter().enumerate() {
                let reply = cluster.nodes[at].text(reader);
                if !reply.is_empty() {
                    let must_be_new = reading[at].take() == Some(true);
                    assert!(
                        reply == new || !must_be_new && reply.starts_with('$'),
                        "{round}: {reply}"
                    );
                    is_visible |= reply == new;
                }
            }
            let reply = cluster.nodes[0].text(swapper);
            assert!(["", "+OK|"].contains(&&*reply), "{reply}");
            is_visible |= !reply.is_empty();
            for (at, reader) in readers.into_iter().enumerate() {
                if reading[at].is_none()
                    && !is_answered
                    && (!reply.is_empty() || prng.below(4) == 0)
                {
                    reading[at] = Some(is_visible);
                    cluster.nodes[at].feed(reader, b"GET k\r\n");
                }
            }
            is_answered |= !reply.is_empty();
            if !cluster.deliver_one() || step % 16 == 15 {
                cluster.advance(1);
            }
        }
    }
}

#[test]
#[ignore = "long"]
fn a_node_that_missed_a_swap_does_not_write_to_the_old_database() {
    let mut cluster = filled(1);
    let stale = client_in(&mut cluster, 2, 1);
    cluster.isolate(2, true);
    cluster.advance(3_000);
    let client = client_in(&mut cluster, 0, 0);
    assert_eq!(cluster.wait(0, client, "SWAPDB 0 1", 10_000), "+OK|");
    cluster.isolate(2, false);
    cluster.nodes[2].feed(stale, b"SET k late\r\n");
    cluster.advance(6_000);
    let reply = cluster.nodes[2].text(stale);
    assert_eq!(cluster.wait(0, client, "GET k", 6_000), "$1|1|", "{reply}");
    let expected = if reply == "+OK|" { "$4|late|" } else { "$1|0|" };
    assert_eq!(cluster.wait(2, stale, "GET k", 6_000), expected, "{reply}");
}

/// Found by seed 98741508766 of `--grow --load equivalence`: a notification had the old number.
#[test]
#[ignore = "long"]
fn every_worker_uses_the_new_numbers_when_a_swap_is_answered() {
    let mut cluster = filled(2);
    for at in 0..3 {
        let swapper = client_in(&mut cluster, at, 0);
        cluster.nodes[at].feed(swapper, b"SWAPDB 0 1\r\n");
        assert!((0..10_000).any(|_| {
            cluster.advance_one_hop();
            cluster.nodes[at].text(swapper) == "+OK|"
        }));
        let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
        assert!(workers.all(|worker| !worker.state.cx.swapping.is_pending()));
    }
}

#[test]
#[ignore = "long"]
fn a_swap_ends_though_its_node_dies() {
    let mut cluster = filled(1);
    let swapper = client_in(&mut cluster, 2, 0);
    let reader = client_in(&mut cluster, 0, 1);
    cluster.nodes[2].feed(swapper, b"SWAPDB 0 1\r\n");
    while !cluster.nodes[0].workers[0].state.cx.swapping.is_pending() {
        assert!(cluster.deliver_one(), "the swap never began");
    }
    cluster.crash(2);
    assert_eq!(cluster.wait(0, reader, "GET k", 10_000), "$1|0|");
}

#[test]
#[ignore = "long"]
fn a_blocked_command_does_not_hold_a_swap_up_and_outlasts_a_failover() {
    let mut cluster = filled(1);
    let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"jobs").shard;
    let leader = cluster.leader(shard).unwrap();
    let at = (leader + 1) % 3;
    let blocked = client_in(&mut cluster, at, 0);
    cluster.nodes[at].feed(blocked, b"BLPOP jobs 0\r\n");
    let client = client_in(&mut cluster, at, 0);
    assert_eq!(cluster.wait(at, client, "SWAPDB 0 1", 500), "+OK|");
    cluster.crash(leader);
    assert_eq!(cluster.wait(at, client, "RPUSH jobs one", 6_000), ":1|");
    cluster.advance(500);
    assert_eq!(cluster.nodes[at].text(blocked), "*2|$4|jobs|$3|one|");
}

/// These take several rounds of requests, between which the node hears of the swap.
#[test]
#[ignore = "long"]
fn a_node_that_missed_a_swap_does_not_write_several_keys_to_the_old_database() {
    let keys: Vec<String> = (0..8).map(|n| format!("key{n}")).collect();
    let pairs: String = keys.iter().map(|key| format!(" {key} late")).collect();
    for workers in [1, 2] {
        let mut cluster = filled(workers);
        let stale = client_in(&mut cluster, 2, 0);
        cluster.isolate(2, true);
        cluster.advance(3_000);
        let client = client_in(&mut cluster, 0, 1);
        assert_eq!(cluster.wait(0, client, "SWAPDB 0 1", 10_000), "+OK|");
        cluster.isolate(2, false);
        cluster.nodes[2].feed(stale, format!("MSET{pairs}\r\n").as_bytes());
        cluster.advance(6_000);
        let reply = cluster.nodes[2].text(stale);
        assert_eq!(cluster.wait(0, client, "DBSIZE", 6_000), ":1|", "{reply}");
        assert_eq!(cluster.wait(2, stale, &format!("MSET{pairs}"), 6_000), "+OK|");
        assert_eq!(cluster.wait(2, stale, "DBSIZE", 6_000), ":9|");
    }
}

#[test]
#[ignore = "long"]
fn a_swap_aborts_only_transactions_with_keys_and_says_why() {
    let mut cluster = filled(1);
    let [swapper, writer, pinger] = [0, 1, 2].map(|at| client_in(&mut cluster, at, 0));
    for (at, client, line) in [(1, writer, "SET k queued"), (2, pinger, "PING")] {
        assert_eq!(cluster.run(at, client, "MULTI"), "+OK|");
        assert_eq!(cluster.run(at, client, line), "+QUEUED|");
    }
    assert_eq!(cluster.wait(0, swapper, "SWAPDB 0 1", 6_000), "+OK|");
    let reply = cluster.wait(1, writer, "EXEC", 6_000);
    assert!(reply.starts_with("-EXECABORT") && reply.contains("SWAPDB"), "{reply}");
    assert_eq!(cluster.wait(1, writer, "GET k", 6_000), "$1|1|");
    assert_eq!(cluster.wait(2, pinger, "EXEC", 6_000), "*1|+PONG|");
}

#[test]
#[ignore = "long"]
fn a_swap_is_aborted_if_an_absent_node_has_the_only_replica_of_a_new_shard() {
    let mut cluster = filled(1);
    let leader = cluster.leader(cluster.nodes[0].map().unwrap().meta).unwrap();
    let absent = (leader + 1) % 3;
    let split = Change::Split { shard: 0, at: 100, founder: absent as u64 + 1 };
    assert!(cluster.change(leader, split).starts_with(':'));
    cluster.isolate(absent, true);
    let client = client_in(&mut cluster, leader, 0);
    let reply = cluster.wait(leader, client, "SWAPDB 0 1", 10_000);
    assert!(reply.starts_with("-TRYAGAIN SWAPDB was not executed"), "{reply}");
}

#[test]
#[ignore = "long"]
fn a_client_that_is_unblocked_right_after_a_swap_does_not_restart() {
    let (mut cluster, mut prng) = (filled(2), Prng::new(1));
    let mut unblocked = 0;
    for round in 0..24 {
        let at = round % 3;
        let (admin, waiter) = (client_in(&mut cluster, at, 0), client_in(&mut cluster, at, 0));
        let id = cluster.run(at, waiter, "CLIENT ID");
        let keys = ["q", "q r s t"][prng.below(2) as usize];
        let (how, expected) = [("TIMEOUT", "*-1|"), ("ERROR", "-UNBLOCKED client")][round % 2];
        assert_eq!(cluster.wait(at, waiter, &format!("BLPOP {keys} 0"), 100), "");
        let lines =
            format!("SWAPDB 0 1\r\nCLIENT UNBLOCK {} {how}\r\n", id.trim_matches([':', '|']));
        cluster.nodes[at].feed(admin, lines.as_bytes());
        for _ in 0..200 {
            if prng.below(4) == 0 || !cluster.deliver_one() {
                cluster.advance_one_hop();
            }
        }
        cluster.advance(1_000);
        let [said, got] = [admin, waiter].map(|it| cluster.nodes[at].text(it));
        match &*said {
            "+OK|:1|" => assert!(got.starts_with(expected), "{round}: {got}"),
            _ => assert_eq!([&*said, &*got], ["+OK|:0|", ""], "{round}"),
        }
        unblocked += usize::from(!got.is_empty());
        cluster.nodes[at].disconnect(waiter);
    }
    assert!(unblocked > 0);
}
