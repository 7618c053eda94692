//! Scripts of a cluster that use keys which they do not name.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{
    Driver, SHARDS, cluster, cluster_at, is_at_rest, key_in, reached,
};
use crate::tests::layout::cluster_of;
use crate::tests::read_sets::check_as_on_one_node;
use quorate_base::Prng;
use quorate_base::rare::RarePath;
use quorate_node_replica::log_outputs::drain;
use quorate_protocol::ids::ConnId;

/// Adds a job as queues do: its number is in the name of its key.
const ADD: &str = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'job:' .. id, 'id', id, \
                   'by', ARGV[1]) redis.call('LPUSH', 'wait', id) return id";

/// Takes the oldest one.
const TAKE: &str = "local id = redis.call('RPOPLPUSH', 'wait', 'active') if not id then return false \
                    end redis.call('HINCRBY', 'job:' .. id, 'taken', 1) return redis.call('HGETALL', \
                    'job:' .. id)";

/// Scripts whose keys span all shards.
const LINES: &[&str] = &[
    "EVAL \"return redis.call('SET', 'a', 'b')\" 0",
    "EVAL \"return redis.call('GET', 'a')\" 0",
    "EVAL \"return {redis.call('GET', 'a'), redis.call('GET', 'b')}\" 1 c",
    "EVAL \"return 7\" 0",
    "EVAL \"return redis.call('GET', redis.call('GET', KEYS[1]))\" 1 a",
    "EVAL \"for n = 1, 40 do redis.call('SET', 'n' .. n, 'n' .. n + 1) end\" 1 x",
    "EVAL \"local at = 'n1' for n = 1, 30 do at = redis.call('GET', at) end return at\" 0",
    "EVAL \"for n = 1, 40 do redis.call('DEL', 'n' .. n) end return redis.call('EXISTS', 'n7')\" 0",
    "MSET weight1 3 weight2 1 weight3 2",
    "RPUSH unsorted 3 1 2",
    "EVAL \"return redis.call('SORT', KEYS[1], 'BY', 'weight*', 'GET', '#', 'GET', 'weight*')\" 1 unsorted",
    "EVAL \"return redis.call('SORT', 'unsorted', 'BY', 'weight*', 'STORE', 'sorted')\" 0",
    "LRANGE sorted 0 -1",
    "EVAL \"redis.call('SET', 'e', 1) return redis.call('INCR', 'unsorted')\" 1 x",
    "GET e",
    "EVAL \"redis.call('SET', 'f', 1) redis.call('LPUSH', 'f', 1)\" 1 x",
    "GET f",
    "EVAL_RO \"return redis.call('MGET', 'a', 'e', 'f')\" 1 x",
    "EVAL_RO \"return redis.call('SET', 'a', 'e')\" 1 x",
    "MULTI",
    "INCR one",
    "EVAL \"return redis.call('INCR', 'one') + redis.call('INCR', 'two')\" 0",
    "INCR one",
    "EXEC",
    "MULTI",
    "EVAL \"return redis.call('INCR', 'three')\" 0",
    "EXEC",
    "FUNCTION LOAD REPLACE \"#!lua name=lib\\nredis.register_function('copy', function(keys, args) return \
     redis.call('COPY', args[1], args[2]) end)\"",
    "FCALL copy 0 a copied",
    "FCALL copy 1 x copied elsewhere",
    "GET elsewhere",
    "DBSIZE",
];

#[test]
#[ignore = "long"]
fn scripts_find_the_keys_that_they_make_up() {
    check_as_on_one_node(LINES);
}

#[test]
#[ignore = "long"]
fn what_follows_such_a_script_in_its_pipeline_sees_what_it_did() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        let a = key_in(&cluster, "k", 0);
        let text = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1] .. ARGV[1])";
        for n in 1..=20 {
            let script = format!("EVAL \"{text}\" 1 {a} {n}\r\n");
            cluster.nodes[1].feed(clients[1], format!("{script}GET {a}\r\n").repeat(2).as_bytes());
            cluster.advance(100);
            let seen = [2 * n - 1, 2 * n].map(|n| format!("${}|{n}|", n.to_string().len()));
            let expected = format!(":1|{}:2|{}", seen[0], seen[1]);
            assert_eq!(cluster.nodes[1].text(clients[1]), expected);
        }
    }
}

/// Runs a line that follows a chain. Returns its reply and the executions on a read set.
fn follow(cluster: &mut Cluster, client: ConnId, line: &str) -> (String, u64) {
    let executions = |cluster: &Cluster| {
        reached(cluster, RarePath::ScriptWidened) + reached(cluster, RarePath::KeyTried)
    };
    let before = executions(cluster);
    (cluster.wait(1, client, line, 60_000), executions(cluster) - before)
}

#[test]
fn a_discarded_run_leaves_nothing_in_the_variables_of_its_library() {
    let (mut cluster, clients) = cluster(1);
    let mut alone = Node::with_shards(2, 4);
    let here = alone.client();
    let library = "#!lua name=l\\nlocal cache, ready = {}, false \
        redis.register_function('sum', function() local sum = 0 \
          if not ready then redis.call('MSET', 'x', 1, 'y', 1, 'z', 1) ready = true end \
          for _, key in ipairs({'a', 'b', 'c', 'd', 'e'}) do \
            cache[key] = cache[key] or redis.call('GET', key) or 0 sum = sum + cache[key] end \
          return sum end)";
    for (line, expected) in [
        ("MSET a 1 b 2 c 3 d 4 e 5", "+OK|"),
        (&format!("FUNCTION LOAD \"{library}\""), "$1|l|"),
        ("FCALL sum 0", ":15|"),
        ("EXISTS x y z", ":3|"),
        ("FCALL sum 0", ":15|"),
    ] {
        assert_eq!(cluster.wait(1, clients[1], line, 5_000), expected, "{line}");
        alone.check(here, line, expected);
    }
}

#[test]
fn a_cross_shard_call_sees_the_variables_that_the_last_one_has_left() {
    for driver in [Driver::Client, Driver::Coordinator] {
        let (mut cluster, clients) = cluster_at(driver, 1);
        let library = "#!lua name=l\\nlocal calls = 0 \
            redis.register_function('count', function(keys, args) calls = calls + 1 \
              for _, key in ipairs(keys) do redis.call(args[1], key) end return calls end)";
        cluster.wait(1, clients[1], &format!("FUNCTION LOAD \"{library}\""), 5_000);
        let keys = [0, 1].map(|shard| key_in(&cluster, "k", shard)).join(" ");
        for (n, command) in (1..).zip(["INCR", "INCR", "GET", "INCR"]) {
            let line = format!("FCALL count 2 {keys} {command}");
            assert_eq!(cluster.wait(1, clients[1], &line, 5_000), format!(":{n}|"));
        }
    }
}

#[test]
#[ignore = "long"]
fn loading_the_same_code_again_resets_the_variables_of_that_library_alone() {
    let mut cluster = cluster_of(3, 1);
    let clients = [0, 1].map(|at| cluster.nodes[at].client());
    let mut alone = Node::with_shards(2, 4);
    let here = alone.client();
    let [a, b] = ["a", "b"].map(|name| {
        format!(
            "\"#!lua name={name}\\nlocal calls = 0 \
             redis.register_function('{name}', function() calls = calls + 1 return calls end)\""
        )
    });
    for (line, expected) in [
        (&*format!("FUNCTION LOAD {a}"), "$1|a|"),
        (&format!("FUNCTION LOAD {b}"), "$1|b|"),
        ("FCALL a 1 k", ":1|"),
        ("FCALL b 1 k", ":1|"),
        (&format!("FUNCTION LOAD REPLACE {a}"), "$1|a|"),
        ("FCALL a 1 k", ":1|"),
        ("FCALL b 1 k", ":2|"),
        ("MULTI", "+OK|"),
        ("FUNCTION DELETE a", "+QUEUED|"),
        (&format!("FUNCTION LOAD {a}"), "+QUEUED|"),
        ("EXEC", "*2|+OK|$1|a|"),
        ("FCALL a 1 k", ":1|"),
        ("FCALL b 1 k", ":3|"),
    ] {
        assert_eq!(cluster.wait(1, clients[1], line, 5_000), expected, "{line}");
        alone.check(here, line, expected);
    }
}

#[test]
fn a_discarded_run_leaves_no_setting_of_cjson() {
    let (mut cluster, clients) = cluster(1);
    let mut alone = Node::with_shards(2, 4);
    let here = alone.client();
    let line = "EVAL \"local exact = cjson.encode(1234.5) cjson.encode_number_precision(2) \
        redis.call('MGET', redis.call('GET', 'a'), 'c', 'd', 'e') local _ = redis.call('GET', 'b') .. '' \
        cjson.encode_number_precision(14) return exact\" 0";
    for (line, expected) in [("MSET a b b c", "+OK|"), (line, "$6|1234.5|")] {
        assert_eq!(cluster.wait(1, clients[1], line, 5_000), expected);
        alone.check(here, line, expected);
    }
}

#[test]
fn a_function_forgets_a_write_that_a_change_of_leader_has_lost() {
    let mut cluster = Cluster::new(3, 1, 1);
    cluster.elect();
    let old = cluster.leader(0).unwrap();
    let client = cluster.nodes[old].client();
    let library = "#!lua name=l\\nlocal id redis.register_function('id', function(keys) \
        id = id or redis.call('INCR', keys[1]) return id end)";
    assert_eq!(cluster.wait(old, client, &format!("FUNCTION LOAD \"{library}\""), 5_000), "$1|l|");
    cluster.nodes[old].feed(client, b"FCALL id 1 ids\r\n");
    cluster.nodes[old].message_batches.clear();
    cluster.isolate(old, true);
    cluster.nodes[old].disconnect(client);
    let other = cluster.nodes[(old + 1) % 3].client();
    assert_eq!(cluster.wait((old + 1) % 3, other, "SET ids 10", 5_000), "+OK|");
    cluster.isolate(old, false);
    cluster.advance(1_000);
    let new = cluster.leader(0).unwrap();
    let worker = &mut cluster.nodes[new].workers[0];
    worker.state.replicas.shards[0].log.transfer(old as u64 + 1);
    drain(&mut worker.state, 0);
    cluster.nodes[new].turn(0, Vec::new());
    cluster.advance(100);
    assert_eq!(cluster.leader(0), Some(old));
    assert_eq!(cluster.wait((old + 1) % 3, other, "FCALL id 1 ids", 5_000), ":11|");
}

/// Each key names the next one, which may be in any shard.
#[test]
#[ignore = "long"]
fn a_long_chain_of_keys_takes_few_executions() {
    let (mut cluster, clients) = cluster(1);
    let pairs: String = (0..200).map(|n| format!(" n{n} n{}", n + 1)).collect();
    assert_eq!(cluster.wait(1, clients[1], &format!("MSET{pairs}"), 5_000), "+OK|");
    let walk = "local at = 'n0' for n = 1, 200 do at = select(2, pcall(redis.call, 'GET', at)) end \
        return redis.call('INCR', at .. '!')";
    let library = format!("#!lua name=l\\nredis.register_function('walk', function() {walk} end)");
    cluster.wait(1, clients[1], &format!("FUNCTION LOAD \"{library}\""), 5_000);
    for (line, expected) in [(format!("EVAL \"{walk}\" 0"), ":1|"), ("FCALL walk 0".into(), ":2|")]
    {
        let (reply, executions) = follow(&mut cluster, clients[1], &line);
        assert_eq!(reply, expected);
        assert!(executions < 35, "{executions}");
    }
    cluster.advance(3_000);
    assert!(is_at_rest(&cluster));
}

#[test]
#[ignore = "long"]
fn a_chain_may_be_longer_than_the_limit_of_executions() {
    let (mut cluster, clients) = cluster(2);
    // The hash is too big to fetch, and each second link is in it.
    let fill = format!(
        "for n = 0, 999 do redis.call('SET', 'n' .. n, n) redis.call('HSET', KEYS[1], n, 'n' .. n + 1) end \
         return redis.call('HSET', KEYS[1], 'filler', string.rep('x', {}))",
        quorate_data::db::READ_SET_BYTES_MAX / 2
    );
    assert_eq!(cluster.wait(1, clients[1], &format!("EVAL \"{fill}\" 1 big"), 5_000), ":1|");
    let walk = "redis.call('HSET', 'big', 500, 'n502') local at, links = 'n0', 0 \
        while at ~= 'n1000' do at = redis.call('HGET', 'big', redis.call('GET', at)) links = links + 1 end \
        return links";
    let (reply, executions) = follow(&mut cluster, clients[1], &format!("EVAL \"{walk}\" 0"));
    assert_eq!(reply, ":999|");
    assert!(executions < 80, "{executions}");
}

#[test]
#[ignore = "long"]
fn writes_that_depend_on_a_key_too_big_to_fetch_take_few_executions() {
    let (mut cluster, clients) = cluster(1);
    let big = key_in(&cluster, "big", 1);
    let fill = format!(
        "for n = 0, 2999 do redis.call('HSET', KEYS[1], n, n + 1) end \
         return redis.call('HSET', KEYS[1], 'filler', string.rep('x', {}))",
        quorate_data::db::READ_SET_BYTES_MAX / 2
    );
    assert_eq!(cluster.wait(1, clients[1], &format!("EVAL \"{fill}\" 1 {big}"), 5_000), ":1|");
    let walk = "local at = redis.call('GET', KEYS[1]) or 0 for n = 1, 1000 do \
        local next = redis.call('HGET', KEYS[2], at) redis.call('HDEL', KEYS[2], at) at = next end \
        redis.call('SET', KEYS[1], at) return tonumber(at)";
    // The coordinator is the big key's shard at once, or only after a hand-over.
    for (round, shard) in [(1, 0), (2, 2), (3, 3)] {
        let start = key_in(&cluster, "at", shard);
        cluster.wait(1, clients[1], &format!("SET {start} {}", 1000 * (round - 1)), 5_000);
        let (reply, executions) =
            follow(&mut cluster, clients[1], &format!("EVAL \"{walk}\" 2 {start} {big}"));
        assert_eq!(reply, format!(":{}|", 1000 * round));
        assert!(executions < 30, "{executions}");
        let left = cluster.wait(1, clients[1], &format!("HLEN {big}"), 5_000);
        assert_eq!(number(&left), 3001 - 1000 * round);
    }
    cluster.advance(3_000);
    assert!(is_at_rest(&cluster));
}

fn number(reply: &str) -> u64 {
    reply.trim_matches([':', '|']).parse().unwrap_or_else(|_| panic!("{reply}"))
}

/// Every client adds and takes jobs of one queue, all at once.
#[test]
#[ignore = "long"]
fn a_queue_that_makes_up_keys_loses_and_doubles_nothing() {
    for seed in 0..4 {
        let (mut cluster, _) = cluster(1 + seed as u16 % 2);
        let mut prng = Prng::new(seed);
        let clients: Vec<(usize, ConnId)> =
            (0..9).map(|n| (n % 3, cluster.nodes[n % 3].client())).collect();
        let (mut added, mut taken) = (Vec::new(), 0);
        for _ in 0..8 {
            let mut adds = Vec::new();
            for &(at, client) in &clients {
                adds.push(prng.below(2) == 0);
                let request = match adds.last() {
                    Some(true) => format!("EVAL \"{ADD}\" 1 id {client}\r\n"),
                    _ => format!("EVAL \"{TAKE}\" 0\r\n"),
                };
                cluster.nodes[at].feed(client, request.as_bytes());
                (0..prng.below(20)).for_each(|_| _ = cluster.deliver_one());
            }
            cluster.advance(2_000);
            for (&(at, client), adds) in clients.iter().zip(adds) {
                let reply = cluster.nodes[at].text(client);
                match adds {
                    true => added.push(number(&reply)),
                    false if reply == "$-1|" => {}
                    false => {
                        assert!(reply.ends_with("|$5|taken|$1|1|"), "{reply}");
                        taken += 1;
                    }
                }
            }
        }
        added.sort_unstable();
        assert_eq!(added, (1..=added.len() as u64).collect::<Vec<_>>());
        let (at, client) = clients[0];
        let mut count = |line: &str| number(&cluster.wait(at, client, line, 5_000));
        assert_eq!([count("LLEN active"), count("LLEN wait")], [taken, added.len() as u64 - taken]);
        assert_eq!(count("EXISTS job:1"), 1);
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster));
    }
}

/// Others change what a script uses, faster than it can be tried. True if it had to lock that.
fn gets_through(driver: Driver, message_batches: usize) -> bool {
    let (mut cluster, clients) = cluster_at(driver, 1);
    // Every other time too many jobs wait to copy them.
    let waiting = if message_batches.is_multiple_of(2) { 600 } else { 1 };
    let old: Vec<String> = (0..waiting).map(|n| format!("old{n}")).collect();
    cluster.wait(0, clients[0], &format!("RPUSH wait {}", old.join(" ")), 3_000);
    cluster.nodes[0].feed(clients[0], format!("EVAL \"{ADD}\" 1 id x\r\n").as_bytes());
    let (mut others, mut reply) = (0, String::new());
    for _ in 0..150 {
        others += 1;
        cluster.nodes[1].feed(clients[1], b"INCR id\r\n");
        (0..message_batches).for_each(|_| _ = cluster.deliver_one());
        reply += &cluster.nodes[0].text(clients[0]);
    }
    cluster.advance(3_000);
    reply += &cluster.nodes[0].text(clients[0]);
    assert!(number(&reply) <= others + 1);
    let id = cluster.wait(0, clients[0], "GET id", 3_000);
    assert_eq!(id, format!("$3|{}|", others + 1));
    let job = format!("HGET job:{} by", number(&reply));
    assert_eq!(cluster.wait(0, clients[0], &job, 3_000), "$1|x|");
    let length = cluster.wait(0, clients[0], "LLEN wait", 3_000);
    assert_eq!(number(&length), waiting + 1);
    reached(&cluster, RarePath::TogetherLocked) > 0
}

#[test]
#[ignore = "long"]
fn a_script_whose_keys_always_change_gets_through() {
    let locked =
        (1..12).filter(|message_batches| gets_through(Driver::Client, *message_batches)).count();
    assert!(locked > 2, "{locked}");
    // A coordinator holds the keys from the start.
    assert!((1..12).all(|message_batches| !gets_through(Driver::Coordinator, message_batches)));
}

/// Crashes one node after `message_batches` batches of a script. Returns whether it had ended.
fn crash_after(message_batches: usize, victim: usize) -> bool {
    let (mut cluster, clients) = cluster(1);
    let client = clients[0];
    let first = format!("EVAL \"{ADD}\" 1 id first");
    assert_eq!(cluster.wait(0, client, &first, 3000), ":1|");
    cluster.advance(50);
    cluster.nodes[0].feed(client, format!("EVAL \"{ADD}\" 1 id second\r\n").as_bytes());
    let ended = (0..message_batches).fold(false, |_, _| !cluster.deliver_one());
    cluster.crash(victim);
    let at = (victim + 1) % 3;
    let there = cluster.nodes[at].client();
    let context = format!("{victim} crashes after {message_batches}");
    if victim != 0 {
        cluster.advance(6_000);
        assert_eq!(cluster.nodes[0].text(client), ":2|", "{context}");
    }
    let seen = cluster.wait(
        at,
        there,
        "EVAL \"return {redis.call('GET', 'id'), redis.call('LLEN', \
                                        'wait'), redis.call('EXISTS', 'job:2')}\" 0",
        10_000,
    );
    let whole = ["*3|$1|1|:1|:0|", "*3|$1|2|:2|:1|"];
    assert!(whole.contains(&&*seen) && (victim == 0 || seen == whole[1]), "{context}: {seen}");
    cluster.restart(victim);
    cluster.advance(4_000);
    assert!(is_at_rest(&cluster), "{context}");
    ended
}

#[test]
#[ignore = "long"]
fn a_crash_at_any_step_leaves_all_of_a_script_or_nothing() {
    for victim in 0..3 {
        let steps = (0..300).find(|&message_batches| crash_after(message_batches, victim));
        assert!(steps.is_some_and(|steps| steps > 10), "{victim}: {steps:?}");
    }
}

#[test]
fn scripts_reach_the_whole_keyspace_but_not_the_keys_of_the_cluster() {
    let mut cluster = Cluster::grown_from(Node::new(1));
    cluster.elect();
    let client = cluster.nodes[0].client();
    for keys in ["0", "1 a", "5 a b c d e"] {
        let mut run = |call: &str| {
            let line = format!(
                "EVAL \"local it = redis.pcall({call}) return type(it) == 'table' and it.err\" {keys}"
            );
            cluster.wait(0, client, &line, 3_000)
        };
        let own = run("'GET', '\\\\0quorate:map'");
        assert!(own.contains("are the cluster's own"), "{own}");
        for call in ["'KEYS', '*'", "'DBSIZE'", "'SCAN', '0'", "'RANDOMKEY'", "'FLUSHALL'"] {
            assert_eq!(run(call), "$-1|", "{call}");
        }
    }
    assert_ne!(SHARDS, 1);
}

/// Calls commands that it is given as JSON; `$` stands for the last text that one replied.
const CALL: &str = "local out, last = {}, 'k0' for _, text in ipairs(ARGV) do local args = \
                    cjson.decode(text) for at, arg in ipairs(args) do if arg == '$' then args[at] = \
                    last end end local got = redis.pcall(unpack(args)) if type(got) == 'string' then \
                    last = got end out[#out + 1] = type(got) == 'table' and got.err or got or 'nil' \
                    end return out";

/// Commands for it: `K` is some key, `V` some value, often the name of a key.
const CALLS: &[&str] = &[
    "LPUSH K V V",
    "RPUSH K V",
    "LPOP K",
    "RPOP K",
    "LLEN K",
    "LRANGE K 0 4",
    "LREM K 1 V",
    "LTRIM K 1 -1",
    "RPOPLPUSH K K",
    "LMOVE K K LEFT RIGHT",
    "SADD K V V",
    "SREM K V",
    "SMOVE K K V",
    "SCARD K",
    "SINTERCARD 2 K K",
    "ZADD K 5 V",
    "ZADD K 1 V 9 V",
    "ZPOPMIN K",
    "ZSCORE K V",
    "ZRANGEBYSCORE K 0 6 LIMIT 0 3",
    "HSET K V V",
    "HGET K V",
    "HINCRBY K n 1",
    "HDEL K V",
    "SET K V",
    "GET K",
    "APPEND K V",
    "STRLEN K",
    "MGET K K K",
    "DEL K K",
    "EXISTS K K K",
    "RENAME K K",
    "COPY K K",
    "TYPE K",
    "PERSIST K",
];

fn draw(prng: &mut Prng, word: &str) -> String {
    match word {
        "K" | "V" if prng.below(4) == 0 => "$".to_owned(),
        "K" => format!("k{}", prng.below(8)),
        "V" => format!("k{}", prng.below(20)),
        word => word.to_owned(),
    }
}

/// A script of some calls, as a request.
fn calls(prng: &mut Prng) -> Vec<u8> {
    let mut args = vec!["EVAL".to_owned(), CALL.to_owned(), "1".to_owned(), draw(prng, "K")];
    for _ in 0..=prng.below(8) {
        let line = CALLS[prng.below(CALLS.len() as u64) as usize];
        let words: Vec<String> =
            line.split(' ').map(|word| format!("\"{}\"", draw(prng, word))).collect();
        args.push(format!("[{}]", words.join(",")));
    }
    let mut request = Vec::new();
    quorate_resp::write_request(&mut request, &args);
    request
}

fn ask(cluster: &mut Cluster, at: usize, client: ConnId, request: &[u8]) -> String {
    cluster.nodes[at].feed(client, request);
    cluster.settle();
    let mut text = cluster.nodes[at].text(client);
    for _ in 0..300 {
        if !text.is_empty() {
            break;
        }
        cluster.advance(10);
        text = cluster.nodes[at].text(client);
    }
    text
}

/// All that there is, key by key.
const SHOWN: &[&str] = &["GET", "LRANGE", "SMEMBERS", "ZRANGE", "HGETALL"];

#[test]
#[ignore = "long"]
fn scripts_reply_and_change_what_they_do_on_one_node() {
    for seed in 0..6 {
        let mut prng = Prng::new(seed);
        let (mut cluster, clients) = cluster(1 + seed as u16 % 2);
        let mut alone = Node::new(1);
        let here = alone.client();
        let big: Vec<String> = (0..400).map(|n| format!("k{}", n % 50)).collect();
        let members: Vec<String> = (0..400).map(|n| format!("{n} k{n}")).collect();
        let mut lines = vec![
            format!("RPUSH k0 {}", big.join(" ")),
            format!("RPUSH k1 {}", big.join(" ")),
            format!("ZADD k2 {}", members.join(" ")),
            format!("SADD k3 {}", members.join(" ")),
            format!("HSET k4 {}", members.join(" ")),
            format!("SET k5 {}", "x".repeat(5_000)),
        ];
        // Some seeds without big keys.
        lines.truncate(if seed % 3 == 2 { 1 } else { 6 });
        for line in &lines {
            assert_eq!(cluster.wait(0, clients[0], line, 3_000), alone.run(here, line));
        }
        for step in 0..150 {
            let (at, request) = (step % 3, calls(&mut prng));
            alone.feed(here, &request);
            alone.settle();
            let (expected, shown) = (alone.text(here), request.escape_ascii().to_string());
            let got = ask(&mut cluster, at, clients[at], &request);
            assert_eq!(got, expected, "seed {seed}, step {step}: {}", &shown[400..]);
        }
        for key in (0..20).map(|n| format!("k{n}")) {
            for command in SHOWN {
                let range = if command.ends_with("RANGE") { " 0 -1" } else { "" };
                let line = format!("{command} {key}{range}");
                let got = cluster.wait(0, clients[0], &line, 3_000);
                assert_eq!(got, alone.run(here, &line), "seed {seed}: {line}");
            }
        }
    }
}

/// Too big for a read set.
#[test]
#[ignore = "long"]
fn a_script_uses_a_key_that_is_too_big_to_copy() {
    let (mut cluster, clients) = cluster(1);
    for worker in cluster.nodes.iter_mut().flat_map(|node| &mut node.workers) {
        worker.state.cx.settings.load_bytes_max = 200 << 20;
    }
    let [low, high] = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let large = quorate_data::db::READ_SET_BYTES_MAX;
    cluster.wait(0, clients[0], &format!("SETRANGE {low} {large} x"), 3000);
    let text = "redis.call('SETRANGE', KEYS[1], 3, ARGV[1]) redis.call('INCR', KEYS[2]) return \
                redis.call('GETRANGE', KEYS[1], 2, 7)";
    for n in 1..4 {
        let reply =
            cluster.wait(0, clients[0], &format!("EVAL \"{text}\" 2 {low} {high} abc{n}"), 3000);
        assert_eq!(reply.as_bytes().escape_ascii().to_string(), format!("$6|\\x00abc{n}\\x00|"));
    }
    assert_eq!(cluster.wait(0, clients[0], &format!("GET {high}"), 3000), "$1|3|");
    let length = cluster.wait(0, clients[0], &format!("STRLEN {low}"), 3000);
    assert_eq!(length, format!(":{}|", large + 1));
    let copy =
        format!("EVAL \"return redis.call('COPY', KEYS[1], KEYS[2], 'REPLACE')\" 2 {low} {high}");
    let reply = cluster.wait(0, clients[0], &copy, 3000);
    assert!(reply.contains("Use a common {tag} to keep its keys in one shard"), "{reply}");
}

/// Its shard executes what scripts do to it.
#[test]
#[ignore = "long"]
fn a_script_that_is_ended_keeps_nothing_of_a_key_that_is_too_big_to_copy() {
    let (mut cluster, clients) = cluster(1);
    let [big, other] = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let mut alone = Node::new(1);
    let here = alone.client();
    let subscriber = cluster.nodes[0].client();
    cluster.run(0, subscriber, "SUBSCRIBE news");
    let elements: Vec<String> = (0..400).map(|n| format!("element{n}")).collect();
    let endless = format!(
        "redis.call('INCR', '{other}') redis.call('RPOP', '{big}') redis.call('PUBLISH', 'news', 1) \
         while true do end"
    );
    let library =
        format!("#!lua name=lib\\nredis.register_function('endless', function() {endless} end)");
    let script = format!("EVAL \"{endless}\" 0");
    let (pop, length) = (format!("RPOP {big}"), format!("LLEN {big}"));
    for line in [
        &format!("RPUSH {big} {}", elements.join(" ")),
        &script,
        &length,
        &format!("FUNCTION LOAD \"{library}\""),
        "FCALL endless 0",
        &length,
        "MULTI",
        &pop,
        &script,
        &pop,
        &format!("INCR {other}"),
        "FCALL endless 0",
        &length,
        "EXEC",
        &length,
        &format!("GET {other}"),
    ] {
        assert_eq!(cluster.wait(0, clients[0], line, 3_000), alone.run(here, line), "{line}");
    }
    assert!(reached(&cluster, RarePath::KeyTried) > 0);
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[0].text(subscriber), "");
    assert!(is_at_rest(&cluster));
}

/// Its leader executes the script and rolls it back; the client that watches the key is next.
#[test]
fn who_watches_a_key_does_not_see_what_a_leader_takes_back() {
    let (mut cluster, clients) = cluster(1);
    let [key, other] = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let at = cluster.leader(0).unwrap();
    let (watcher, writer) = (clients[at], cluster.nodes[at].client());
    for rest in ["while true do end", &format!("redis.call('GET', '{other}')")] {
        assert_eq!(cluster.wait(at, watcher, &format!("WATCH {key}"), 3_000), "+OK|");
        let script = format!("EVAL \"redis.call('SET', '{key}', 1) {rest}\" 1 {key}\r\n");
        cluster.nodes[at].feed(writer, script.as_bytes());
        let transaction = format!("MULTI\r\nSTRLEN {key}\r\nEXEC\r\n");
        cluster.nodes[at].feed(watcher, transaction.as_bytes());
        cluster.advance(3_000);
        assert_eq!(cluster.nodes[at].text(watcher), "+OK|+QUEUED|*1|:0|", "{rest}");
    }
    assert_eq!(cluster.wait(at, watcher, &format!("GET {key}"), 3_000), "$1|1|");
}

/// The leader of the watched key executes the transaction first, and takes that back.
#[test]
fn a_transaction_that_changes_what_it_watches_has_a_script_with_keys_of_other_shards() {
    let (mut cluster, clients) = cluster(1);
    let [watched, other] = [key_in(&cluster, "k", 0), key_in(&cluster, "k", 1)];
    let set = format!("SET {watched} 1");
    let delete = format!("DEL {watched}");
    for (before, between, reply) in [
        (&set, None, "*2|:2|$-1|"),
        (&delete, None, "*2|:1|$-1|"),
        (&set, Some(&set), "*-1|"),
        (&delete, Some(&set), "*-1|"),
    ] {
        let mut run = |line: &str| cluster.wait(0, clients[0], line, 3_000);
        run(before);
        run(&format!("WATCH {watched}"));
        between.into_iter().for_each(|line| _ = run(line));
        run("MULTI");
        run(&format!("INCR {watched}"));
        run(&format!("EVAL \"return redis.call('GET', '{other}')\" 0"));
        assert_eq!(run("EXEC"), reply, "{before}, then {between:?}");
    }
    // The script itself changes it, and nothing else does.
    let script = format!("redis.call('INCR', '{watched}') return redis.call('GET', '{other}')");
    for line in
        [&set, &format!("WATCH {watched}"), "MULTI", &format!("EVAL \"{script}\" 1 {watched}")]
    {
        cluster.wait(0, clients[0], line, 3_000);
    }
    assert_eq!(cluster.wait(0, clients[0], "EXEC", 3_000), "*1|$-1|");
    assert_eq!(cluster.wait(0, clients[0], &format!("GET {watched}"), 3_000), "$1|2|");
}

/// Like a program with one connection: many pipelined calls, with other commands in between.
#[test]
#[ignore = "long"]
fn scripts_of_a_pipeline_execute_in_its_order_and_are_committed_together() {
    for workers in [1, 2] {
        let (mut cluster, clients) = cluster(workers);
        let (a, b) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
        let script = |n: u32| {
            format!(
                "EVAL \"redis.call('SET', KEYS[2], ARGV[1]) return redis.call('RPUSH', KEYS[1], ARGV[1])\" 2 {a} {b} {n}\r\n"
            )
        };
        let mut requests = String::new();
        let mut expected = String::new();
        for n in 1..=100 {
            requests += &script(n);
            expected += &format!(":{n}|");
            if n % 40 == 0 {
                requests += &format!("GET {b}\r\n");
                expected += &format!("$2|{n}|");
            }
        }
        cluster.nodes[0].feed(clients[0], requests.as_bytes());
        // Others do the same to other elements.
        cluster.nodes[1].feed(clients[1], format!("RPUSH {a}x 1\r\n").as_bytes());
        let before = reached(&cluster, RarePath::ScriptsTogether);
        cluster.advance(3_000);
        assert_eq!(cluster.nodes[0].text(clients[0]), expected);
        assert!(reached(&cluster, RarePath::ScriptsTogether) > before);
        let all = cluster.wait(0, clients[0], &format!("LRANGE {a} 0 -1"), 3_000);
        let numbers: Vec<u32> = all.split('|').filter_map(|n| n.parse().ok()).collect();
        assert_eq!(numbers, (1..=100).collect::<Vec<_>>());
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster));
    }
}

/// Calls a script over a new link whose introduction has not arrived. Returns its reply, and how many
/// of its two keys exist afterwards.
fn call_before_introduction(mut cluster: Cluster) -> (String, String) {
    let (named, unnamed) = (key_in(&cluster, "k", 0), key_in(&cluster, "k", 1));
    let at = (cluster.leader(0).unwrap() + 1) % 3;
    cluster.isolate(at, true);
    cluster.reconnect_without_delivering(at);
    cluster.nodes[at].message_batches.clear();
    let client = cluster.nodes[at].client();
    let text = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])";
    let reply = cluster.wait(at, client, &format!("EVAL \"{text}\" 1 {named} {unnamed}"), 6_000);
    (reply, cluster.wait(at, client, &format!("EXISTS {named} {unnamed}"), 6_000))
}

#[test]
#[ignore = "long"]
fn a_script_that_overtakes_the_introduction_of_its_node_is_not_executed_halfway() {
    assert_eq!(call_before_introduction(cluster_of(3, 1)), (":1|".into(), ":2|".into()));
    assert_eq!(call_before_introduction(cluster(1).0), (":1|".into(), ":2|".into()));
}
