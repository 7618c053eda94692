//! Leaders order pipelines, and commit conflicting transactions together.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{deliver_until_locked, is_at_rest, key_in, reached};
use crate::tests::layout::{check, cluster_of};
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::{Config, Durability, Limits};
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

const SHARDS: ShardId = 6;
const ROUND_TRIP_MS: Millis = 80;

/// Three nodes that lead two shards each, with open sessions everywhere.
pub(super) fn cluster(workers: u16) -> Cluster {
    let mut cluster = Cluster::new(3, workers, SHARDS);
    cluster.elect();
    for (at, shard) in (0..3).flat_map(|at| (0..SHARDS).map(move |shard| (at, shard))) {
        let key = key_in(&cluster, "session", shard);
        assert_eq!(call(&mut cluster, at, &format!("DEL {key}")), ":0|");
    }
    cluster
}

pub(super) fn far_cluster() -> Cluster {
    let mut cluster = cluster(1);
    [(0, 1), (0, 2), (1, 2)]
        .into_iter()
        .for_each(|(a, b)| cluster.set_round_trip(a, b, ROUND_TRIP_MS));
    cluster.advance(1_000);
    cluster
}

pub(super) fn send(cluster: &mut Cluster, at: usize, lines: &str) -> ConnId {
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

pub(super) fn call(cluster: &mut Cluster, at: usize, lines: &str) -> String {
    timed(cluster, at, lines).0
}

/// Returns a key in each of the first `N` shards that node `at` leads.
pub(super) fn keys_led_by<const N: usize>(cluster: &Cluster, at: usize) -> [String; N] {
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
#[ignore = "long"]
fn transactions_on_hot_keys_share_their_commits() {
    let mut cluster = far_cluster();
    let [set, list] = keys_led_by(&cluster, 0);
    let enqueue = format!("MULTI; SADD {set} default; LPUSH {list} job; EXEC");
    // All 25 share each pair of commits.
    let committed = closed_loop(&mut cluster, 1, &enqueue, "*2|");
    assert!(committed >= 4 * 100, "{committed}");
}

#[test]
#[ignore = "long"]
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
#[ignore = "long"]
fn a_contended_read_gets_through_without_a_log_entry() {
    let mut cluster = far_cluster();
    let keys = [0, 1, 2].map(|at| keys_led_by::<1>(&cluster, at)[0].clone());
    let (reader, mut reply) =
        (send(&mut cluster, 0, &format!("MGET {}", keys.join(" "))), String::new());
    for _ in 0..100 {
        (0..3).for_each(|at| _ = send(&mut cluster, at, &format!("INCR {}", keys[at])));
        cluster.advance(10);
        reply += &cluster.nodes[0].text(reader);
        let mut keyspaces =
            cluster.nodes.iter().flat_map(|node| node.workers[0].state.replicas.shards.db.iter());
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

#[test]
fn a_read_of_keys_that_have_not_changed_lately_takes_one_round() {
    let mut cluster = far_cluster();
    let [a, b] = [1, 2].map(|at| keys_led_by::<1>(&cluster, at)[0].clone());
    let round_trips = |cluster: &mut Cluster, lines: &str, expected: &str| {
        // Reads at each leader renew its lease.
        [(1, &a), (2, &b)]
            .into_iter()
            .for_each(|(at, key)| _ = call(cluster, at, &format!("TYPE {key}")));
        let (replies, ms) = timed(cluster, 0, lines);
        assert_eq!(replies, expected);
        (ms + ROUND_TRIP_MS / 2) / ROUND_TRIP_MS
    };
    let (mget, gets) = (format!("MGET {a} {b}"), format!("GET {a}; GET {b}"));
    call(&mut cluster, 0, &format!("SET {a} 1; SET {b} 2; ECHO x"));
    cluster.advance(500);
    assert_eq!(round_trips(&mut cluster, &mget, "*2|$1|1|$1|2|"), 2);
    assert_eq!(round_trips(&mut cluster, &mget, "*2|$1|1|$1|2|"), 1);
    assert_eq!(round_trips(&mut cluster, &gets, "$1|1|$1|2|"), 1);
    call(&mut cluster, 2, &format!("SET {b} 3"));
    assert_eq!(round_trips(&mut cluster, &gets, "$1|1|$1|3|"), 2);
}

#[test]
fn the_pipelines_of_a_worker_share_a_batch_whatever_their_first_keys() {
    let mut cluster = far_cluster();
    let entries = |cluster: &Cluster| -> u64 {
        cluster.nodes[0].workers[0].replicas().iter().map(|it| it.commit).sum()
    };
    let (before, node) = (entries(&cluster), &mut cluster.nodes[0]);
    let inputs =
        Vec::from_iter((0..30).map(|n| {
            (node.client(), format!("SET a{n} 1\r\nSET b{n} 1\r\nMSET c{n} 1 d{n} 1\r\n"))
        }));
    let events =
        inputs.iter().map(|(conn, lines)| Event::Received { conn: *conn, bytes: lines.as_bytes() });
    node.turn(0, events.collect());
    cluster.advance(2_000);
    inputs
        .iter()
        .for_each(|(client, _)| assert_eq!(cluster.nodes[0].text(*client), "+OK|+OK|+OK|"));
    // A prepare and a settle in each shard, and a few entries at the coordinator.
    assert!(
        entries(&cluster) - before <= 2 * u64::from(SHARDS) + 4,
        "{}",
        entries(&cluster) - before
    );
}

#[test]
fn a_new_leader_repeats_a_pipelined_read_if_no_later_write_has_executed() {
    let mut cluster = far_cluster();
    let [key] = keys_led_by(&cluster, 1);
    let client = send(&mut cluster, 0, &format!("GET {key}; INCR {key}; GET {key}"));
    cluster.advance(10);
    cluster.crash(1);
    cluster.advance(8_000);
    assert_eq!(cluster.nodes[0].text(client), "$-1|:1|$1|1|");
}

#[test]
fn no_command_overtakes_a_script_that_uses_its_key_undeclared() {
    let mut cluster = far_cluster();
    assert_eq!(call(&mut cluster, 0, "CONFIG SET pipeline-order per-key"), "+OK|");
    let [a, b] = [1, 2].map(|at| keys_led_by::<1>(&cluster, at)[0].clone());
    let script = format!("EVAL \"return redis.call('SET', ARGV[1], 'first')\" 1 {a}");
    assert_eq!(call(&mut cluster, 0, &format!("{script} {a}")), "+OK|");
    let lines = format!("{script} {b}; GET {b}; SET {b} second; GET {b}");
    assert_eq!(call(&mut cluster, 0, &lines), "+OK|$5|first|+OK|$6|second|");
}

#[test]
fn a_long_script_travels_once_and_again_after_its_leader_has_lost_it() {
    let mut cluster = cluster(1);
    let [key] = keys_led_by(&cluster, 1);
    let line =
        format!("EVAL \"return redis.call('INCR', KEYS[1]) --{}\" 1 {key}", "x".repeat(2_000));
    let bytes_of_call = |cluster: &mut Cluster, expected: &str| {
        let client = send(cluster, 0, &line);
        cluster.nodes[0].settle();
        let bytes =
            cluster.nodes[0].message_batches.iter().map(|(_, batch)| batch.len()).sum::<usize>();
        cluster.advance(200);
        assert_eq!(cluster.nodes[0].text(client), expected);
        bytes
    };
    assert!(bytes_of_call(&mut cluster, ":1|") > 2_000);
    assert!(bytes_of_call(&mut cluster, ":2|") < 200);
    cluster.nodes[1].workers[0].state.executor.scripts.flush();
    bytes_of_call(&mut cluster, ":3|");
    assert!(bytes_of_call(&mut cluster, ":4|") < 200);
}

#[test]
fn the_messages_of_a_pipeline_keep_their_order() {
    let mut cluster = far_cluster();
    let subscriber = send(&mut cluster, 0, "SUBSCRIBE news");
    cluster.advance(500);
    cluster.nodes[0].text(subscriber);
    let [key] = keys_led_by(&cluster, 1);
    let lines = format!(
        "SET {key} 1; PUBLISH news 1; MULTI; SET {key} 2; PUBLISH news 2; EXEC; PUBLISH news 3; \
         EVAL \"redis.call('PUBLISH', 'news', 4)\" 1 {key}"
    );
    call(&mut cluster, 0, &lines);
    cluster.advance(500);
    let expected = (1..=4).map(|n| format!("*3|$7|message|$4|news|$1|{n}|"));
    assert_eq!(cluster.nodes[0].text(subscriber), String::from_iter(expected));
}

#[test]
#[ignore = "long"]
fn a_pipelined_script_with_a_long_chain_on_a_big_key_goes_to_its_own_shard() {
    let mut cluster = cluster(1);
    let [a, b] = [0, 1].map(|at| keys_led_by::<1>(&cluster, at)[0].clone());
    let fill = "for n=1,2000 do redis.call('ZADD',KEYS[1],n,string.rep('x',100)..n) end";
    call(&mut cluster, 0, &format!("EVAL \"{fill}\" 1 {b}"));
    let drain = "local n=0 while redis.call('ZPOPMIN',KEYS[1])[1] do n=n+1 end return n";
    assert_eq!(
        call(&mut cluster, 0, &format!("SET {a} 1; EVAL \"{drain}\" 1 {b}; EXISTS {b}")),
        "+OK|:2000|:0|"
    );
    assert!((1..=10).contains(&reached(&cluster, RarePath::KeyTried)));
    let returned = reached(&cluster, RarePath::PipelineReturned);
    assert!(returned > 0);

    // One that also needs another shard stays.
    call(&mut cluster, 0, &format!("EVAL \"{fill}\" 1 {b}"));
    let spanning = format!("SET {a} 1; EVAL \"redis.call('GET','{a}') {drain}\" 1 {b}");
    assert_eq!(call(&mut cluster, 0, &spanning), "+OK|:2000|");
    assert_eq!(reached(&cluster, RarePath::PipelineReturned), returned);
}

#[test]
fn a_space_with_fewer_replicas_decides_no_writes_of_another() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 0, "QUORATE SPACE CREATE cache PREFIX cache: SHARDS 1 REPLICAS 1", ":1|");
    cluster.advance(30_000);
    let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"cache:x").shard;
    let holder = cluster.leader(shard).unwrap();
    let decisions = |cluster: &Cluster| {
        cluster.nodes[holder].workers[0]
            .state
            .replicas
            .shards
            .db
            .get(shard)
            .unwrap()
            .decisions()
            .count()
    };
    for at in 0..3 {
        for lines in ["GET cache:x; INCR a; INCR b", "MSET cache:x 1 a 1"] {
            assert!(!call(&mut cluster, at, lines).contains("-ERR"));
            assert_eq!(decisions(&cluster), 0, "{lines}");
        }
    }
}

#[test]
#[ignore = "long"]
fn a_shard_with_one_replica_decides_no_pipelined_writes_of_another_node() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 0, "QUORATE SPACE CREATE cache PREFIX cache: SHARDS 6 REPLICAS 1", ":1|");
    cluster.advance(60_000);
    let holder = |cluster: &Cluster, key: &str| {
        cluster.leader(
            cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(key.as_bytes()).shard,
        )
    };
    let keys = [0, 1, 2].map(|at| {
        (0..100)
            .map(|n| format!("cache:{n}"))
            .find(|key| holder(&cluster, key) == Some(at))
            .unwrap()
    });
    let [_, a, b] = &keys;
    assert_eq!(call(&mut cluster, 0, &format!("INCR {a}; INCR {b}; INCR {a}")), ":1|:1|:2|");
    let keyspaces =
        cluster.nodes.iter().flat_map(|node| node.workers[0].state.replicas.shards.db.iter());
    assert_eq!(keyspaces.map(|keyspace| keyspace.decisions().count()).sum::<usize>(), 0);

    cluster.set_round_trip(0, 1, ROUND_TRIP_MS);
    let (replies, ms) = timed(&mut cluster, 0, &vec![format!("GET {a}; GET {b}"); 10].join("; "));
    assert_eq!(replies, "$1|2|$1|1|".repeat(10));
    assert!(ms <= 3 * ROUND_TRIP_MS, "reads still share their rounds: {ms}");
}

#[test]
fn a_blocked_client_gets_what_a_pipeline_pushes_and_then_removes() {
    let mut cluster = cluster(1);
    let [a, b, queue] = [0, 1, 2].map(|at| keys_led_by::<1>(&cluster, at)[0].clone());
    for first in [format!("MSET {a} 1 {b} 1"), format!("COPY {a} {b} REPLACE")] {
        let pop = "EVAL \"return redis.call('LPOP', ARGV[1])\" 0";
        for (removal, rest, reply) in [
            ("DEL", "", ":0|"),
            (pop, "", "$-1|"),
            ("LMOVE", "d LEFT LEFT", "$-1|"),
            ("SET", "v PX 1", "+OK|"),
        ] {
            let blocked = send(&mut cluster, 1, &format!("BLPOP {queue} 0"));
            cluster.advance(100);
            let replies = call(
                &mut cluster,
                0,
                &format!("{first}; RPUSH {queue} x; {removal} {queue} {rest}"),
            );
            assert!(replies.ends_with(&format!("|:1|{reply}")), "{first}, {removal}: {replies}");
            cluster.advance(500);
            assert!(cluster.nodes[1].text(blocked).ends_with("|$1|x|"));
        }
    }
}

#[test]
#[ignore = "long"]
fn a_transaction_flushes_more_small_values_than_fit_in_a_read_set() {
    let config = Config { limits: Limits::default(), ..Node::config(1, SHARDS, Durability::Sync) };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    for first in (0..1_200).step_by(100) {
        let lines = (first..first + 100).map(|n| format!("SETRANGE k{n} 30000 x"));
        call(&mut cluster, 0, &Vec::from_iter(lines).join("; "));
    }
    let sum = "local n = 0 for k = 0, 1199 do n = n + #redis.call('GET', KEYS[k + 1]) end return n";
    let keys = Vec::from_iter((0..1_200).map(|n| format!("k{n}"))).join(" ");
    let reply = call(&mut cluster, 0, &format!("EVAL \"{sum}\" 1200 {keys}"));
    assert!(reply.starts_with("-ERR The keys of this command lie in several shards"), "{reply}");
    assert_eq!(call(&mut cluster, 0, "MULTI; FLUSHDB; EXEC; DBSIZE"), "+OK|+QUEUED|*1|+OK|:0|");
}

#[test]
#[ignore = "long"]
fn a_script_deletes_more_listed_values_than_fit_in_a_read_set() {
    let config = Config { limits: Limits::default(), ..Node::config(1, SHARDS, Durability::Sync) };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    for first in (0..1_200).step_by(100) {
        let lines = (first..first + 100).map(|n| format!("SETRANGE k{n} 30000 x"));
        call(&mut cluster, 0, &Vec::from_iter(lines).join("; "));
    }
    let script = "local n = 0 for _, key in ipairs(redis.call('KEYS', 'k*')) do \
        n = n + redis.call('DEL', key, key, 'missing') end return {n, redis.call('DBSIZE')}";
    let reply = call(&mut cluster, 0, &format!("SET other 1; EVAL \"{script}\" 0; KEYS *"));
    assert_eq!(reply, "+OK|*2|:1200|:1|*1|$5|other|");
    assert_eq!(reached(&cluster, RarePath::KeyTried), 0);
}

#[test]
fn a_script_sees_the_listed_keys_that_it_has_deleted() {
    let mut cluster = cluster(1);
    let scan = "local at, all = '0', {} repeat local page = redis.call('SCAN', at) at = page[1] \
        for _, key in ipairs(page[2]) do all[#all + 1] = key end until at == '0' return all";
    let start = "redis.call('KEYS', '*') local n = redis.call('UNLINK', 'a', 'b', 'x')";
    for (rest, expected) in [
        ("return n + redis.call('DEL', 'a')", ":2|:1|"),
        ("return redis.call('KEYS', '*')", "*1|$1|c|:1|"),
        (scan, "*1|$1|c|:1|"),
        ("return redis.call('RANDOMKEY')", "$1|c|:1|"),
        ("return redis.call('INCR', 'a') + redis.call('DBSIZE')", ":3|:2|"),
        ("redis.call('FLUSHDB') return redis.call('DBSIZE') + redis.call('DEL', 'c')", ":0|:0|"),
    ] {
        call(&mut cluster, 0, "FLUSHDB; MSET a 5 b 5 c 5");
        let reply = call(&mut cluster, 0, &format!("EVAL \"{start} {rest}\" 0; DBSIZE"));
        assert_eq!(reply, expected, "{rest}");
    }
}

#[test]
#[ignore = "long"]
fn the_listings_of_a_script_agree_while_keys_expire() {
    for script in [
        "return #redis.call('KEYS', 't:*') - #redis.call('KEYS', 't*')",
        "local keys = redis.call('KEYS', 't:*') redis.call('FLUSHDB') \
         return redis.call('DEL', unpack(keys))",
        "return #redis.call('KEYS', 't:*') - #redis.call('KEYS', 'u:*')",
        "local n = 0 for _, key in ipairs(redis.call('KEYS', 't:*')) do \
         n = n + 1 - redis.call('EXISTS', 'u' .. key:sub(2)) end return n",
    ] {
        let mut cluster = far_cluster();
        let first = cluster.nodes[0].now.wall + 1_000;
        let keys = (0..100).flat_map(|n| ["t", "u"].map(|name| (name, n)));
        let lines = keys.map(|(name, n)| format!("SET {name}:{n} 1 PXAT {}", first + 40 * n));
        call(&mut cluster, 0, &Vec::from_iter(lines).join("; "));
        cluster.advance(1_000);
        assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0")), ":0|", "{script}");
    }
}

#[test]
#[ignore = "long"]
fn a_listing_is_isolated_beside_an_eventual_space() {
    let mut cluster = super::eventual::three();
    cluster.set_round_trip(0, 1, 20);
    cluster.set_round_trip(1, 2, 20);
    cluster.set_round_trip(0, 2, 20);
    for listing in ["KEYS job:*", "DBSIZE"] {
        for delay in 0..12 {
            call(&mut cluster, 0, "FLUSHDB; SET n 0");
            let reader = send(&mut cluster, 1, &format!("MULTI; {listing}; GET n; EXEC"));
            cluster.advance(5 * delay);
            call(&mut cluster, 0, "MULTI; SET job:1 1; INCR n; EXEC");
            cluster.advance(1_000);
            let reply = cluster.nodes[1].text(reader);
            let ends = ["*0|$1|0|", "$5|job:1|$1|1|", ":1|$1|0|", ":2|$1|1|"];
            assert!(ends.iter().any(|end| reply.ends_with(end)), "{listing}: {reply}");
        }
    }
}

#[test]
fn an_eventual_key_in_a_branch_that_is_not_taken_fails_no_script() {
    let mut cluster = super::eventual::three();
    call(
        &mut cluster,
        0,
        &format!("MSET{}", String::from_iter((0..12).map(|n| format!(" k{n} 1")))),
    );
    let script = "for n = 0, 11 do if not redis.call('GET', 'k' .. n) then \
        redis.call('INCR', 'e:misses') end end return 1";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0; GET e:misses")), ":1|$-1|");
}

#[test]
fn the_pages_of_a_scan_are_not_taken_for_a_chain_of_keys() {
    let mut config = Node::config(1, SHARDS, Durability::Sync);
    config.limits.listed_keys = 1_000;
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    call(
        &mut cluster,
        0,
        &format!("MSET{}", String::from_iter((0..600).map(|n| format!(" k{n} 1")))),
    );
    let script = "local at = '0' repeat local page = redis.call('SCAN', at, 'MATCH', 'k*', 'COUNT', 2) \
        for _, key in ipairs(page[2]) do redis.call('SET', 'seen:' .. key, 1) end \
        at = page[1] until at == '0' return 1";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0; DBSIZE")), ":1|:1200|");
    assert_eq!(reached(&cluster, RarePath::ScriptStepped), 0);
}

#[test]
fn a_shard_evicts_nothing_between_the_listings_of_a_script() {
    let mut cluster = far_cluster();
    let lines = (0..150).map(|n| format!("SETRANGE t:{n} 1000 x"));
    call(&mut cluster, 0, &Vec::from_iter(lines).join("; "));
    let script = "local before = #redis.call('KEYS', 't*') for n = 1, 3 do redis.call('KEYS', n) end \
        return before - #redis.call('KEYS', 't:*')";
    let client = send(&mut cluster, 0, &format!("EVAL \"{script}\" 0"));
    cluster.advance(3 * ROUND_TRIP_MS);
    for at in 0..3 {
        send(&mut cluster, at, "CONFIG SET maxmemory-policy allkeys-random maxmemory 50kb");
    }
    cluster.advance(5_000);
    assert_eq!(cluster.nodes[0].text(client), ":0|");
    assert_ne!(call(&mut cluster, 0, "DBSIZE"), ":150|");
}

#[test]
fn a_listing_in_a_branch_that_is_not_taken_fails_no_script() {
    let mut config = Node::config(1, SHARDS, Durability::Sync);
    config.limits.listed_keys = 10;
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    call(
        &mut cluster,
        0,
        &format!("MSET{}", String::from_iter((0..12).map(|n| format!(" k{n} 1")))),
    );
    let script = "for n = 0, 11 do if not redis.call('GET', 'k' .. n) then \
        redis.call('FLUSHDB') end end return 1";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0; DBSIZE")), ":1|:12|");
}

#[test]
fn a_listing_is_isolated_after_its_connection_has_used_an_eventual_space() {
    const TAKE_SEAT: &str = "if #redis.call('KEYS', '*seat*') < 2 then redis.call('SET', KEYS[1], 1) return 1 end return 0";
    let mut cluster = super::eventual::three();
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(a, b)| cluster.set_round_trip(a, b, 20));
    let clients = Vec::from_iter((0..9).map(|n| {
        (n % 3, send(&mut cluster, n % 3, &format!("SET e:{n} 1; EVAL \"{TAKE_SEAT}\" 1 seat:{n}")))
    }));
    cluster.advance(5_000);
    let mut replies =
        Vec::from_iter(clients.into_iter().map(|(at, client)| cluster.nodes[at].text(client)));
    replies.sort();
    assert_eq!(replies.concat(), "+OK|:0|".repeat(7) + "+OK|:1|+OK|:1|");
}

#[test]
fn a_listing_sees_its_connection_s_eventual_writes() {
    let mut cluster = super::eventual::three();
    call(&mut cluster, 0, "SET k v");
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(a, b)| cluster.set_round_trip(a, b, 20));
    for at in 0..3 {
        let replies =
            call(&mut cluster, at, &format!("SET e:{at} 1; MULTI; GET k; KEYS e:{at}; EXEC"));
        assert!(replies.ends_with(&format!("*1|$3|e:{at}|")), "{replies}");
        for keys in ["0", "1 k"] {
            let script = format!("EVAL \"return #redis.call('KEYS', 'e:s')\" {keys}");
            let lines = format!("SET e:s 1; {script}; DEL e:s; {script}");
            assert_eq!(call(&mut cluster, at, &lines), "+OK|:1|:1|:0|", "{keys} at {at}");
        }
    }
}

#[test]
fn a_read_finds_the_eventual_key_that_a_listing_has_shown() {
    let mut cluster = super::eventual::three();
    call(&mut cluster, 0, "SET k v");
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(a, b)| cluster.set_round_trip(a, b, 2));
    for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
        cluster.delay(from, to, 100);
        let key = format!("e:{from}{to}");
        send(&mut cluster, from, &format!("SET {key} 1"));
        cluster.advance(20);
        let replies = call(
            &mut cluster,
            to,
            &format!("EVAL \"return #redis.call('KEYS', '{key}')\" 1 k; EXISTS {key}"),
        );
        assert!([":0|:0|", ":0|:1|", ":1|:1|"].contains(&&*replies), "{key}: {replies}");
        cluster.delay(from, to, 1);
        cluster.advance(500);
    }
}

#[test]
#[ignore = "long"]
fn a_loop_over_patterns_takes_few_executions() {
    let mut config = Node::config(1, SHARDS, Durability::Sync);
    (config.limits.listed_keys, config.limits.script_rounds) = (300, 20);
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    let pairs = String::from_iter((0..400).map(|n| format!(" k{n}:a 1")));
    call(&mut cluster, 0, &format!("MSET{pairs}"));
    // Only a speculative execution lists all keys, which are too many.
    let script = "local n = 0 for at = 1, 200 do local keys = redis.call('KEYS', 'k' .. at .. ':*') \
        if #keys == 0 and at == 100 then redis.call('KEYS', '*') end \
        if #keys > 0 then n = n + redis.call('DEL', unpack(keys)) end end return n";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0; DBSIZE")), ":200|:200|");
}

#[test]
fn a_script_draws_a_key_that_it_has_flushed_and_written_again() {
    let mut cluster = cluster(1);
    call(&mut cluster, 0, "MSET a 1 b 1 c 1");
    let script = "redis.call('FLUSHDB') redis.call('SET', 'a', 2) return redis.call('RANDOMKEY')";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0; DBSIZE")), "$1|a|:1|");
}

#[test]
#[ignore = "long"]
fn a_script_counts_and_flushes_keys_after_each_write() {
    let mut cluster = cluster(1);
    call(&mut cluster, 0, "SET old 1; SET gone 1; SETRANGE large 3000000 x");
    let count = "redis.call('DEL', 'gone') for n = 1, 2000 do redis.call('SET', 'k' .. n, 1) \
        if redis.call('DBSIZE') ~= n + 2 then wrong = n end end \
        redis.call('DEL', 'large', 'k1') redis.call('SET', 'old', 2) return {wrong, redis.call('DBSIZE')}";
    let reply = call(&mut cluster, 0, &format!("EVAL \"local wrong = 0 {count}\" 0; DBSIZE"));
    assert_eq!(reply, "*2|:0|:2000|:2000|");
    call(&mut cluster, 0, "FLUSHDB");
    let flush = "for n = 1, 500 do redis.call('FLUSHDB') redis.call('SET', 'k' .. n, 1) end \
        assert(redis.call('DBSIZE') == 1) return redis.call('KEYS', '*')";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{flush}\" 0; DBSIZE")), "*1|$4|k500|:1|");
}

#[test]
fn a_script_scans_the_keys_whose_type_it_has_changed() {
    let mut cluster = cluster(1);
    call(&mut cluster, 0, &Vec::from_iter((0..40).map(|n| format!("SET k{n} 1"))).join("; "));
    let scan = "for n = 0, 19 do redis.call('DEL', 'k' .. n) redis.call('RPUSH', 'k' .. n, 1) end \
        local cursor, found = '0', 0 repeat local page = redis.call('SCAN', cursor, 'COUNT', 2, 'TYPE', 'list') \
        cursor, found = page[1], found + #page[2] until cursor == '0' return found";
    call(&mut cluster, 0, &Vec::from_iter((0..40).map(|n| format!("RPUSH l{n} 1"))).join("; "));
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{scan}\" 0")), ":60|");
}

#[test]
fn a_ttl_counts_from_the_end_of_earlier_commands() {
    /// Each reading is 100 ms after the one before.
    fn slow_watch() -> u64 {
        thread_local!(static NOW: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
        NOW.replace(NOW.get() + 100)
    }
    let config = Config { script_watch: Some(slow_watch), ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    for slow in ["EVAL \"return 1\" 1 k", "SORT k"] {
        call(&mut cluster, 0, &format!("SET before 1 PX 9000; {slow}; SET after 1 PX 9000"));
        let mut expiry = |key| {
            let reply = call(&mut cluster, 0, &format!("PEXPIRETIME {key}"));
            reply.trim_matches([':', '|']).parse::<u64>().unwrap()
        };
        assert!(expiry("after") >= expiry("before") + 99, "{slow}");
    }
}

#[test]
#[ignore = "long"]
fn a_script_draws_each_random_key_anew() {
    let mut cluster = cluster(1);
    call(&mut cluster, 0, &Vec::from_iter((0..40).map(|n| format!("SET k{n} 1"))).join("; "));
    let distinct = "local seen, n = {}, 0 for _ = 1, 30 do local key = redis.call('RANDOMKEY') \
        n = n + (seen[key] or 1) seen[key] = 0 end return n > 9";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{distinct}\" 0")), ":1|");
    let evict = "for _ = 1, 39 do redis.call('DEL', redis.call('RANDOMKEY')) end";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{evict}\" 0; DBSIZE")), "$-1|:1|");
}

#[test]
fn a_script_may_compute_with_the_replies_of_many_large_keys() {
    let mut cluster = cluster(1);
    let keys = Vec::from_iter((0..40).map(|n| format!("k{n}")));
    for key in &keys {
        call(&mut cluster, 0, &format!("HSET {key} n 1 pad {}", "x".repeat(3_000)));
    }
    let sum = "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('HGET', key, 'n') end return n";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{sum}\" 40 {}", keys.join(" "))), ":40|");
}

#[test]
fn pages_are_read_ahead_up_to_the_limit_of_listed_keys() {
    let mut config = Node::config(1, SHARDS, Durability::Sync);
    (config.limits.listed_keys, config.limits.script_rounds) = (300, 20);
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    call(
        &mut cluster,
        0,
        &format!("MSET{}", String::from_iter((0..400).map(|n| format!(" k{n} 1")))),
    );
    let script = "local c,n='0',0 repeat local r=redis.call('SCAN',c,'COUNT',2) c=r[1] n=n+#r[2] \
        until n>=tonumber(ARGV[1]) return 1";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0 290")), ":1|");
    assert!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0 350")).contains("at most"));
}
