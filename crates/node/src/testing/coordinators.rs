//! Leaders order pipelines, and commit conflicting transactions together.

use super::cluster::Cluster;
use super::distributed_txn::{deliver_until_locked, is_at_rest, key_in, reached};
use crate::protocol::ids::ConnId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};

const SHARDS: ShardId = 6;
const ROUND_TRIP_MS: Millis = 80;

/// Three nodes that lead two shards each, with open sessions everywhere.
fn cluster(workers: u16) -> Cluster {
    let mut cluster = Cluster::new(3, workers, SHARDS);
    cluster.elect();
    for (at, shard) in (0..3).flat_map(|at| (0..SHARDS).map(move |shard| (at, shard))) {
        let key = key_in(&cluster, "session", shard);
        assert_eq!(call(&mut cluster, at, &format!("DEL {key}")), ":0|");
    }
    cluster
}

fn far_cluster() -> Cluster {
    let mut cluster = cluster(1);
    [(0, 1), (0, 2), (1, 2)]
        .into_iter()
        .for_each(|(a, b)| cluster.set_round_trip(a, b, ROUND_TRIP_MS));
    cluster.advance(1_000);
    cluster
}

fn send(cluster: &mut Cluster, at: usize, lines: &str) -> ConnId {
    let client = cluster.nodes[at].client();
    cluster.nodes[at].feed(client, format!("{}\r\n", lines.replace("; ", "\r\n")).as_bytes());
    client
}

/// Returns the replies to a pipeline, and the time until the last.
fn timed(cluster: &mut Cluster, at: usize, lines: &str) -> (String, Millis) {
    let (client, mut replies) = (send(cluster, at, &format!("{lines}; ECHO end")), String::new());
    for ms in (0..20_000).step_by(10) {
        cluster.settle();
        replies += &cluster.nodes[at].text(client);
        if let Some(replies) = replies.strip_suffix("$3|end|") {
            return (replies.to_owned(), ms);
        }
        cluster.advance(10);
    }
    panic!("{lines}: only {replies}");
}

fn call(cluster: &mut Cluster, at: usize, lines: &str) -> String {
    timed(cluster, at, lines).0
}

/// Returns a key in each of the first `N` shards that node `at` leads.
fn keys_led_by<const N: usize>(cluster: &Cluster, at: usize) -> [String; N] {
    let mut shards = (0..SHARDS).filter(|shard| cluster.leader(*shard) == Some(at));
    [(); N].map(|()| key_in(cluster, "k", shards.next().expect("leaders are spread")))
}

#[test]
fn a_pipeline_over_all_shards_takes_a_few_commits() {
    let mut cluster = far_cluster();
    let lines = (0..14)
        .map(|n| format!("SET k{n} {n}; RPUSH todo {n}; PUBLISH news {n}; MSET a{n} 1 b{n} 1"));
    let (replies, ms) = timed(&mut cluster, 0, &Vec::from_iter(lines).join("; "));
    assert_eq!(replies, String::from_iter((1..=14).map(|n| format!("+OK|:{n}|:0|+OK|"))));
    // To the coordinator, to the participants, and a commit at each.
    assert!(ms <= 4 * ROUND_TRIP_MS + 50, "{ms}");
    cluster.advance(3_000);
    assert!(is_at_rest(&cluster));
}

#[test]
fn an_unlock_does_not_overtake_the_write_before_it() {
    let mut cluster = cluster(1);
    let ([value], [lock]) = (keys_led_by(&cluster, 1), keys_led_by(&cluster, 2));
    call(&mut cluster, 0, &format!("SET {lock} mine"));
    cluster.delay(0, 1, 100);
    let client = send(&mut cluster, 0, &format!("SET {value} new; DEL {lock}"));
    for _ in 0..40 {
        let seen = call(&mut cluster, 2, &format!("GET {lock}"))
            + &call(&mut cluster, 2, &format!("GET {value}"));
        assert_ne!(seen, "$-1|$-1|");
        cluster.advance(10);
    }
    assert_eq!(cluster.nodes[0].text(client), "+OK|:1|");
}

#[test]
fn a_command_waits_for_a_lock_with_its_pipeline_and_with_nothing_else() {
    let mut cluster = cluster(1);
    let ([coordinating], [locked]) = (keys_led_by(&cluster, 0), keys_led_by(&cluster, 1));
    let free = format!("{{{locked}}}free");
    send(&mut cluster, 0, &format!("MSET {coordinating} 1 {locked} 1"));
    deliver_until_locked(&mut cluster, 1, &locked);
    cluster.delay(1, 0, 200);
    let pipeline = send(&mut cluster, 1, &format!("INCR {locked}; SET {free} late"));
    let listing = send(&mut cluster, 1, "DBSIZE");
    let undeclared =
        send(&mut cluster, 1, &format!("EVAL \"return redis.call('INCR', '{locked}')\" 1 {free}2"));
    // Node 2 confirms the shard's commits.
    for line in
        [format!("GET {free}"), format!("EVAL \"return redis.call('GET', KEYS[1])\" 1 {free}")]
    {
        assert_eq!(timed(&mut cluster, 1, &line), ("$-1|".into(), 0), "{line}");
    }
    assert_eq!([pipeline, listing, undeclared].map(|it| cluster.nodes[1].text(it)), ["", "", ""]);
    cluster.advance(2_000);
    assert_eq!([pipeline, undeclared].map(|it| cluster.nodes[1].text(it)), [":2|+OK|", ":3|"]);
}

/// Sends a transaction again and again from each of 25 clients. Returns how many commit in 4 s.
fn closed_loop(cluster: &mut Cluster, nodes: usize, lines: &str, last_reply: &str) -> usize {
    let mut clients = Vec::from_iter(
        (0..25).map(|n| (n % nodes, send(cluster, n % nodes, lines), String::new())),
    );
    let mut committed = 0;
    for ms in (0..5_000).step_by(10) {
        cluster.advance(10);
        for (at, client, replies) in &mut clients {
            *replies += &cluster.nodes[*at].text(*client);
            assert!(!replies.contains('-'), "{replies}");
            if replies.contains(last_reply) {
                replies.clear();
                committed += usize::from(ms >= 1_000);
                cluster.nodes[*at]
                    .feed(*client, format!("{}\r\n", lines.replace("; ", "\r\n")).as_bytes());
            }
        }
    }
    committed
}

#[test]
fn transactions_on_hot_keys_share_their_commits() {
    let mut cluster = far_cluster();
    let [set, list] = keys_led_by(&cluster, 0);
    let enqueue = format!("MULTI; SADD {set} default; LPUSH {list} job; EXEC");
    // All 25 share each pair of commits.
    let committed = closed_loop(&mut cluster, 1, &enqueue, "*2|");
    assert!(committed >= 4 * 100, "{committed}");
}

#[test]
fn the_scripts_of_all_nodes_meet_at_one_coordinator() {
    let mut cluster = far_cluster();
    let keys = [0, 1, 2].map(|at| keys_led_by::<1>(&cluster, at)[0].clone()).join(" ");
    let script = format!(
        "EVAL \"for _, key in ipairs(KEYS) do redis.call('INCR', key) end return 'done'\" 3 {keys}"
    );
    let committed = closed_loop(&mut cluster, 3, &script, "done");
    assert!(committed >= 4 * 20, "{committed}");
    // Each of the other two nodes meets the conflict at most twice.
    let handed_over = reached(&cluster, RarePath::TransactionHandedOver);
    assert!((1..=6).contains(&handed_over), "{handed_over}");
}

#[test]
fn each_member_has_its_own_watch_and_its_own_failure() {
    let mut cluster = cluster(1);
    let ([a], [b]) = (keys_led_by(&cluster, 1), keys_led_by(&cluster, 2));
    let watchers = [(); 3].map(|()| send(&mut cluster, 0, &format!("WATCH {a}")));
    cluster.settle();
    call(&mut cluster, 0, &format!("SET {a} 0"));
    for watcher in &watchers[1..] {
        cluster.run(0, *watcher, &format!("UNWATCH\r\nWATCH {a}"));
    }
    cluster.nodes[0].text(watchers[0]);
    let transaction = format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC\r\n");
    watchers.iter().for_each(|it| cluster.nodes[0].feed(*it, transaction.as_bytes()));
    let endless = send(
        &mut cluster,
        0,
        &format!("EVAL \"redis.call('INCR', KEYS[1]) while true do end\" 2 {a} {b}"),
    );
    let plain = send(
        &mut cluster,
        0,
        &format!("EVAL \"return redis.call('INCRBY', KEYS[2], 10)\" 2 {a} {b}"),
    );
    cluster.advance(500);
    let replies = watchers.map(|it| cluster.nodes[0].text(it).replace("+OK|+QUEUED|+QUEUED|", ""));
    assert_eq!(replies, ["*-1|", "*2|:1|:1|", "*-1|"]);
    assert!(cluster.nodes[0].text(endless).contains("rolled back"));
    assert_eq!(cluster.nodes[0].text(plain), ":11|");
    assert_eq!(call(&mut cluster, 2, &format!("MGET {a} {b}")), "*2|$1|1|$2|11|");
}

#[test]
fn a_script_that_lists_keys_is_isolated() {
    const TAKE_SEAT: &str = "if #redis.call('KEYS', 'seat:*') < 2 then redis.call('SET', KEYS[1], 1) return 1 end return 0";
    for workers in [1, 2] {
        let mut cluster = cluster(workers);
        let clients = Vec::from_iter((0..9).map(|n| {
            (n % 3, send(&mut cluster, n % 3, &format!("EVAL \"{TAKE_SEAT}\" 1 seat:{n}")))
        }));
        cluster.advance(3_000);
        let mut replies =
            Vec::from_iter(clients.into_iter().map(|(at, client)| cluster.nodes[at].text(client)));
        replies.sort();
        assert_eq!(replies.concat(), ":0|".repeat(7) + ":1|:1|");
        assert!(is_at_rest(&cluster));
    }
}

#[test]
fn a_contended_read_gets_through_without_a_log_entry() {
    let mut cluster = far_cluster();
    let keys = [0, 1, 2].map(|at| keys_led_by::<1>(&cluster, at)[0].clone());
    let (reader, mut reply) =
        (send(&mut cluster, 0, &format!("MGET {}", keys.join(" "))), String::new());
    for _ in 0..100 {
        (0..3).for_each(|at| _ = send(&mut cluster, at, &format!("INCR {}", keys[at])));
        cluster.advance(10);
        reply += &cluster.nodes[0].text(reader);
        let mut keyspaces = cluster.nodes.iter().flat_map(|node| node.workers[0].shards.db.iter());
        assert!(keyspaces.all(|keyspace| !keyspace.has_locks()));
    }
    assert!(
        reply.starts_with("*3|") && reached(&cluster, RarePath::MultiShardReadRetried) == 1,
        "{reply}"
    );
}

#[test]
fn a_batch_whose_coordinator_is_gone_is_aborted() {
    let mut cluster = cluster(1);
    let [[a], [b], [c]] = [0, 1, 2].map(|at| keys_led_by(&cluster, at));
    assert_eq!(call(&mut cluster, 0, &format!("MSET {a} 1 {b} 1 {c} 1")), "+OK|");
    send(&mut cluster, 0, &format!("MSET {a} 2 {b} 2 {c} 2"));
    deliver_until_locked(&mut cluster, 1, &b);
    cluster.crash(0);
    assert_eq!(call(&mut cluster, 1, &format!("MGET {a} {b} {c}")), "*3|$1|1|$1|1|$1|1|");
    assert!(reached(&cluster, RarePath::FateAsked) > 0);
}
