//! Commands that need keys of several shards of a cluster together.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{
    Driver, SHARDS, cast, cluster, cluster_at, is_at_rest, key_in, reached, shard_of,
};
use quorate_base::rare::RarePath;
use quorate_protocol::ids::ConnId;

/// Commands of each family, with keys in all shards.
const LINES: &[&str] = &[
    "MSET s1 one s2 two s3 three n 7",
    "RENAME s1 s4",
    "RENAMENX s2 s3",
    "RENAMENX s2 s5",
    "RENAME missing s5",
    "COPY s5 s6",
    "COPY s5 s6",
    "COPY s4 s6 REPLACE",
    "SADD set1 a b c d",
    "SADD set2 c d e",
    "SADD set3 x",
    "SMOVE set1 set3 a",
    "SMOVE set1 set3 missing",
    "SMOVE set1 n b",
    "SINTER set1 set2",
    "SDIFF set1 set2 set3",
    "SINTERCARD 3 set1 set2 set3",
    "SUNIONSTORE set4 set1 set2 set3",
    "SINTERSTORE set5 set1 set2",
    "SDIFFSTORE set1 set1 set2",
    "SINTERSTORE set5 set1 missing",
    "SCARD set4",
    "RPUSH list1 1 2 3 4",
    "LMOVE list1 list2 LEFT RIGHT",
    "LMOVE list1 list3 RIGHT LEFT",
    "RPOPLPUSH list1 list2",
    "RPOPLPUSH missing list2",
    "LMPOP 3 missing list3 list1 LEFT COUNT 2",
    "LRANGE list2 0 -1",
    "ZADD z1 1 a 2 b 3 c",
    "ZADD z2 10 b 20 d",
    "ZUNION 2 z1 z2 WITHSCORES",
    "ZINTER 2 z1 z2 WITHSCORES",
    "ZDIFF 2 z1 z2",
    "ZINTERCARD 2 z1 z2",
    "ZUNIONSTORE z3 2 z1 z2 WEIGHTS 1 2",
    "ZINTERSTORE z4 2 z1 z2",
    "ZDIFFSTORE z5 2 z1 z2",
    "ZRANGESTORE z6 z3 0 1",
    "ZMPOP 3 missing z5 z6 MIN",
    "ZRANGE z6 0 -1 WITHSCORES",
    "BITOP AND bits s4 s3 s6",
    "GET bits",
    "PFADD hll1 a b c",
    "PFADD hll2 c d",
    "PFCOUNT hll1 hll2",
    "PFMERGE hll3 hll1 hll2",
    "PFCOUNT hll3",
    "LCS s3 s4",
    "RPUSH unsorted 3 1 2",
    "SORT unsorted STORE sorted",
    "LRANGE sorted 0 -1",
    "MSET weight1 3 weight2 1 weight3 2",
    "HSET object1 name x",
    "HSET object3 name z",
    "SORT unsorted BY weight*",
    "SORT unsorted BY weight* DESC LIMIT 0 2 GET # GET object*->name GET weight*",
    "SORT_RO unsorted GET object*->name",
    "SORT unsorted BY weight* GET object*->name STORE sorted2",
    "LRANGE sorted2 0 -1",
    "SORT s3 BY weight*",
    "SORT missing BY weight* GET object*",
    "GEOADD geo1 13.361389 38.115556 Palermo 15.087269 37.502669 Catania",
    "GEOSEARCHSTORE geo2 geo1 FROMLONLAT 15 37 BYRADIUS 100 km",
    "GEORADIUS geo1 15 37 200 km STORE geo3",
    "ZCARD geo3",
    "XADD x1 1-1 f v",
    "XADD x2 2-1 f v",
    "XREAD STREAMS x1 x2 x3 0 0 0",
    "EVAL \"redis.call('SET', KEYS[1], 'v'); return redis.call('GET', KEYS[2])\" 2 e1 s3",
    "EVAL \"redis.call('SET', KEYS[1], 'w'); return redis.error_reply('ERR late')\" 2 e1 s3",
    "EVAL \"redis.call('SET', KEYS[1], 'x'); return redis.call('INCR', KEYS[2])\" 2 e1 s3",
    "EVAL_RO \"return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}\" 2 e1 s3",
    "FUNCTION LOAD REPLACE \"#!lua name=lib\\nredis.register_function('swap', function(keys) local a = \
     redis.call('GET', keys[1]); redis.call('RENAME', keys[2], keys[1]); return a end)\"",
    "FCALL swap 2 e1 s3",
    "FCALL swap 2 e1 s3",
    "GET e1",
    "RENAME e1 s3",
    "MULTI",
    "MSETNX m1 1 m2 2 m3 3",
    "MSETNX m3 1 m4 2",
    "RENAME m1 m5",
    "PING",
    "INCR m5",
    "INCR set4",
    "SUNION set2 set3",
    "SORT unsorted BY weight* GET weight* STORE sorted3",
    "BLPOP missing list9 0",
    "EXEC",
    "MGET m1 m2 m3 m4 m5",
    "SMOVE n set1 a",
    "SUNIONSTORE set1 n",
    "DBSIZE",
];

/// Whether a cluster answers these lines as one node does, whichever of its nodes is asked.
#[track_caller]
pub(super) fn check_as_on_one_node(lines: &[&str]) {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        for (at, client) in clients.into_iter().enumerate() {
            let mut alone = Node::new(1);
            let here = alone.client();
            for line in lines {
                let expected = alone.run(here, line);
                assert_eq!(cluster.wait(at, client, line, 3000), expected, "{line} at {at}");
            }
            assert_eq!(cluster.wait(at, client, "FLUSHALL", 3000), "+OK|");
        }
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster));
    }
}

#[test]
#[ignore = "long"]
fn commands_of_all_families_do_what_they_do_on_one_node() {
    check_as_on_one_node(LINES);
}

#[test]
fn watched_keys_and_those_that_are_only_read_keep_a_transaction_back() {
    let (mut cluster, clients) = cluster(1);
    let other = clients[1];
    cluster.wait(1, other, "MSET a 1 b 2 c 3", 3000);
    for (key, reply) in [("b", "*-1|"), ("c", "*1|+OK|")] {
        for (line, reply) in [("WATCH b", "+OK|"), ("MULTI", "+OK|"), ("RENAME a d", "+QUEUED|")] {
            assert_eq!(cluster.wait(0, clients[0], line, 3000), reply);
        }
        cluster.wait(1, other, &format!("INCR {key}"), 3000);
        assert_eq!(cluster.wait(0, clients[0], "EXEC", 3000), reply);
    }
}

#[test]
fn a_script_gets_keys_that_it_does_not_name_and_publishes_once() {
    let (mut cluster, clients) = cluster(2);
    let subscriber = cluster.nodes[1].client();
    cluster.run(1, subscriber, "SUBSCRIBE news");
    let hidden = "{a}hidden";
    cluster.wait(0, clients[0], &format!("SET {hidden} 41"), 3000);
    let (a, b) = ("a".to_owned(), (0..).map(|n| format!("b{n}")));
    let b = b.into_iter().find(|b| shard_of(&cluster, b) != shard_of(&cluster, &a)).unwrap();
    let script = format!(
        "EVAL \"redis.call('PUBLISH', 'news', 'now'); redis.call('SET', KEYS[2], 1); return \
         redis.call('INCR', '{hidden}')\" 2 {a} {b}"
    );
    assert_eq!(cluster.wait(0, clients[0], &script, 3000), ":42|");
    cluster.advance(100);
    let news = cluster.nodes[1].text(subscriber);
    assert_eq!(news, "*3|$7|message|$4|news|$3|now|");
}

/// The number of elements in two lists, which commands move about.
fn elements(cluster: &mut Cluster, at: usize, client: ConnId, lists: &[String; 2]) -> usize {
    let [a, b] = lists;
    let line = format!(
        "EVAL \"return redis.call('LLEN', KEYS[1]) + redis.call('LLEN', KEYS[2])\" 2 {a} {b}"
    );
    let reply = cluster.wait(at, client, &line, 10_000);
    reply.trim_matches([':', '|']).parse().unwrap_or_else(|_| panic!("{reply}"))
}

#[test]
#[ignore = "long"]
fn many_clients_on_the_same_keys_get_through() {
    contend(Driver::Client, RarePath::TogetherLocked);
    contend(Driver::Coordinator, RarePath::ScriptsTogether);
}

fn contend(driver: Driver, path: RarePath) {
    let (mut cluster, _) = cluster_at(driver, 2);
    let clients: Vec<(usize, ConnId)> =
        (0..9).map(|n| (n % 3, cluster.nodes[n % 3].client())).collect();
    let lists = [key_in(&cluster, "l", 0), key_in(&cluster, "l", SHARDS - 1)];
    let (at, client) = clients[0];
    cluster.wait(at, client, &format!("RPUSH {} 1 2 3 4 5", lists[0]), 3000);
    for round in 0..6 {
        for (n, &(at, client)) in clients.iter().enumerate() {
            let (from, to) = (&lists[(round + n) % 2], &lists[(round + n + 1) % 2]);
            let request =
                format!("LMOVE {from} {to} LEFT RIGHT\r\nRPUSH {from} x\r\nLPOP {from}\r\n");
            cluster.nodes[at].feed(client, request.as_bytes());
        }
        cluster.settle();
        cluster.advance(1_500);
        for &(at, client) in &clients {
            let reply = cluster.nodes[at].text(client);
            let replies: Vec<&str> = reply.trim_start_matches("$-1|").split('|').collect();
            assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{reply}");
            assert!(replies.len() >= 4, "{reply}");
        }
        assert_eq!(elements(&mut cluster, at, client, &lists), 5);
    }
    assert!(reached(&cluster, path) > 0);
    cluster.advance(3_000);
    assert!(is_at_rest(&cluster));
}

/// Crashes one node after `message_batches` batches of an LMOVE. Returns whether it had ended.
fn crash_after(message_batches: usize, victim: usize) -> bool {
    let (mut cluster, clients) = cluster(1);
    let (a, b, roles) = cast(&cluster).expect("leaders are spread");
    let (gateway, crashed) = (roles[0], roles[victim]);
    let client = clients[gateway];
    let lists = [a, b];
    cluster.wait(gateway, client, &format!("RPUSH {} 1 2 3", lists[0]), 3000);
    cluster.advance(50);
    let request = format!("LMOVE {} {} LEFT RIGHT\r\n", lists[0], lists[1]);
    cluster.nodes[gateway].feed(client, request.as_bytes());
    let mut ended = false;
    for _ in 0..message_batches {
        ended = !cluster.deliver_one();
    }
    cluster.crash(crashed);
    let at = (crashed + 1) % 3;
    let there = cluster.nodes[at].client();
    let context = format!("{victim} crashes after {message_batches}");
    assert_eq!(elements(&mut cluster, at, there, &lists), 3, "{context}");
    if crashed != gateway {
        cluster.advance(6_000);
        assert_eq!(cluster.nodes[gateway].text(client), "$1|1|", "{context}");
        let moved = cluster.wait(at, there, &format!("LRANGE {} 0 -1", lists[1]), 10_000);
        assert_eq!(moved, "*1|$1|1|", "{context}");
    }
    cluster.restart(crashed);
    cluster.advance(4_000);
    assert!(is_at_rest(&cluster), "{context}");
    ended
}

#[test]
#[ignore = "long"]
fn a_crash_at_any_step_leaves_all_or_nothing_and_the_reply_is_the_same() {
    for victim in 0..3 {
        let steps = (0..200).find(|&message_batches| crash_after(message_batches, victim));
        assert!(steps.is_some_and(|steps| steps > 10), "{victim}: {steps:?}");
    }
}

#[test]
fn scripts_do_not_reach_what_nodes_ask_shards_for() {
    let mut alone = Node::new(1);
    let client = alone.client();
    for call in ["'keys|drop', 'a'", "'keys|adopt', 'x'", "'keys|await', 'any', 'a', '0', '0'"] {
        let reply = alone.run(client, &format!("EVAL \"return redis.call({call})\" 0"));
        assert!(reply.contains("Unknown Redis command"), "{call}: {reply}");
    }
}

#[test]
#[ignore = "long"]
fn a_large_value_is_copied_unless_the_process_could_not_hold_it() {
    let (mut cluster, clients) = cluster(1);
    let [low, high] = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let large = quorate_data::db::READ_SET_BYTES_MAX;
    cluster.wait(0, clients[0], &format!("SETRANGE {low} {large} x"), 3000);
    assert_eq!(cluster.wait(0, clients[0], &format!("RENAME {low} {high}"), 3000), "+OK|");
    for worker in cluster.nodes.iter_mut().flat_map(|node| &mut node.workers) {
        worker.state.cx.settings.load_bytes_max = 200 << 20;
    }
    let reply = cluster.wait(0, clients[0], &format!("RENAME {high} {low}"), 3000);
    assert!(reply.contains("Use a common {tag} to keep its keys in one shard"), "{reply}");
    assert_eq!(cluster.wait(0, clients[0], &format!("EXISTS {low} {high}"), 3000), ":1|");
}

#[test]
fn counting_in_a_transaction_that_only_reads_leaves_the_shard_in_order() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    let mut run = |line: &str| cluster.wait(0, clients[0], line, 3_000);
    for (line, reply) in [
        (format!("PFADD {a} x y"), ":1|"),
        ("MULTI".into(), "+OK|"),
        (format!("PFCOUNT {a}"), "+QUEUED|"),
        (format!("GET {b}"), "+QUEUED|"),
        ("EXEC".into(), "*2|:2|$-1|"),
        (format!("PFADD {a} z"), ":1|"),
        (format!("PFCOUNT {a}"), ":3|"),
    ] {
        assert_eq!(run(&line), reply, "{line}");
    }
}

/// The script was tried, and others changed what it had not declared before that counted.
#[test]
#[ignore = "long"]
fn what_a_script_changes_in_a_transaction_is_locked_though_it_is_not_declared() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    let script = "redis.call('INCR',KEYS[1]..':n')";
    let transaction = format!("MULTI\r\nEVAL \"{script}\" 1 {{{a}}}\r\nINCR {b}\r\nEXEC\r\n");
    let mut sent = 0;
    for round in 0..30 {
        for (at, &client) in clients.iter().enumerate() {
            let other = cluster.nodes[at].client();
            cluster.nodes[at].feed(client, transaction.as_bytes());
            for _ in 0..round % 7 {
                cluster.deliver_one();
            }
            cluster.nodes[at].feed(other, format!("INCR {{{a}}}:n\r\n").as_bytes());
            sent += 2;
        }
        cluster.advance(10);
    }
    cluster.advance(3_000);
    let reply = cluster.wait(0, clients[0], &format!("GET {{{a}}}:n"), 1_000);
    assert!(reply.ends_with(&format!("|{sent}|")), "{sent} and not {reply}");
}

#[test]
fn a_key_is_renamed_over_one_that_has_expired() {
    let (mut cluster, clients) = cluster(1);
    let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", SHARDS - 1));
    let other = cluster.nodes[0].client();
    // It stays until the next scan for expired keys.
    for _ in 0..10 {
        let mut run = |line: &str| cluster.wait(0, clients[0], line, 3_000);
        run(&format!("SADD {a} m"));
        run(&format!("SET {{{a}}}:new 2"));
        run("MULTI");
        run(&format!("SMOVE {a} {b} m"));
        run(&format!("RENAME {{{a}}}:new {{{a}}}:old"));
        cluster.nodes[0].feed(other, format!("SET {{{a}}}:old 1 PX 1\r\n").as_bytes());
        cluster.advance(10);
        assert_eq!(cluster.wait(0, clients[0], "EXEC", 3_000), "*2|:1|+OK|");
        assert_eq!(cluster.wait(0, clients[0], "DBSIZE", 3_000), ":2|");
        assert_eq!(cluster.wait(0, clients[0], "FLUSHALL", 3_000), "+OK|");
    }
}
