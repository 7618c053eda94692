//! Scripts on a whole node of two workers, and on a cluster.

use crate::testing::Node;
use quorate_protocol::ids::ConnId;

fn resp(args: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    quorate_resp::write_request(&mut out, args);
    out
}

struct Bench {
    node: Node,
    /// One at each worker.
    clients: [ConnId; 2],
}

impl Bench {
    fn new() -> Self {
        let mut node = Node::new(2);
        let clients = [node.client(), node.client()];
        Self { node, clients }
    }

    fn ask(&mut self, worker: usize, args: &[&str]) -> String {
        self.node.feed(self.clients[worker], &resp(args));
        self.node.settle();
        self.node.text(self.clients[worker])
    }

    /// Checks the reply on both workers.
    #[track_caller]
    fn check(&mut self, args: &[&str], expected: &str) {
        for worker in [0, 1] {
            assert_eq!(self.ask(worker, args), expected, "{args:?} at worker {worker}");
        }
    }
}

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const SET: &str = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])";
const INCR: &str = "for i, key in ipairs(KEYS) do redis.call('INCR', key) end return #KEYS";

/// A sliding-window rate limiter: one element per call in the last second.
const LIMIT: &str = "local t = redis.call('TIME') local now = t[1] * 1000000 + t[2] \
     redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - 1000000) \
     if redis.call('ZCARD', KEYS[1]) >= 100 then return 0 end \
     return redis.call('ZADD', KEYS[1], now, string.format('%.0f', now))";

#[test]
fn a_sliding_window_lets_through_what_it_should() {
    let mut node = Node::new(1);
    let client = node.client();
    for _ in 0..2 {
        node.feed(client, &resp(&["EVAL", LIMIT, "1", "calls"]).repeat(300));
        node.settle();
        assert_eq!(node.text(client), ":1|".repeat(100) + &":0|".repeat(200));
        node.advance(1_001);
    }
}

#[test]
fn a_script_executes_wherever_its_keys_are() {
    let mut bench = Bench::new();
    for key in KEYS {
        bench.check(&["EVAL", SET, "1", key, "v"], "$1|v|");
        bench.check(&["GET", key], "$1|v|");
        bench.ask(0, &["DEL", key]);
    }
    let all = ["EVAL", INCR, "6", "a", "b", "c", "d", "e", "f"];
    bench.check(&all, ":6|");
    let twos = ["$1|2|"; 6].concat();
    bench.check(&["MGET", "a", "b", "c", "d", "e", "f"], &format!("*6|{twos}"));
}

#[test]
fn keys_that_are_not_declared_are_found_as_well() {
    let mut bench = Bench::new();
    let undeclared = "redis.call('INCR', 'mine') for i = 1, 6 do \
                      redis.call('INCR', string.char(96 + i)) end return redis.call('DBSIZE')";
    bench.check(&["EVAL", undeclared, "0"], ":7|");
    // The first attempt was rolled back.
    let twos = ["$1|2|"; 7].concat();
    bench.check(&["MGET", "mine", "a", "b", "c", "d", "e", "f"], &format!("*7|{twos}"));
    // It is known by now, so a transaction has the shards as well.
    let expected = "+OK|+QUEUED|*1|:7|";
    let mut said = bench.ask(0, &["MULTI"]);
    said += &bench.ask(0, &["EVAL", undeclared, "0"]);
    said += &bench.ask(0, &["EXEC"]);
    assert_eq!(said, expected);
}

#[test]
fn a_script_is_known_by_its_sha_at_every_worker() {
    let mut bench = Bench::new();
    let sha = quorate_script::sha1_hex(SET.as_bytes());
    let missing = "-NOSCRIPT No matching script. Please use EVAL.|";
    bench.check(&["EVALSHA", &sha, "1", "a", "v"], missing);
    bench.check(&["SCRIPT", "EXISTS", &sha], "*1|:0|");
    assert_eq!(bench.ask(0, &["SCRIPT", "LOAD", SET]), format!("$40|{sha}|"));
    bench.check(&["SCRIPT", "EXISTS", &sha, "x"], "*2|:1|:0|");
    for key in KEYS {
        bench.check(&["EVALSHA", &sha.to_uppercase(), "1", key, "v"], "$1|v|");
        bench.check(
            &["EVALSHA_RO", &sha, "1", key, "v"],
            &format!(
                "-ERR Write commands are not allowed from read-only scripts. script: {sha}, on \
             @user_script:1.|"
            ),
        );
    }
    bench.check(&["SCRIPT", "FLUSH"], "+OK|");
    bench.check(&["EVALSHA", &sha, "1", "a", "v"], missing);
    // EVAL makes it known too.
    assert_eq!(bench.ask(1, &["EVAL", SET, "1", "a", "v"]), "$1|v|");
    bench.check(&["EVALSHA", &sha, "1", "b", "v"], "$1|v|");
    bench.node.restart();
    bench.clients = [bench.node.client(), bench.node.client()];
    bench.check(&["EVALSHA", &sha, "1", "a", "v"], missing);
    bench.check(&["GET", "b"], "$1|v|");
}

#[test]
fn flushing_scripts_ends_what_they_set() {
    let mut bench = Bench::new();
    let encode = ["EVAL", "return cjson.encode(1/3)", "1", "a"];
    bench.check(&encode, "$16|0.33333333333333|");
    bench.check(&["EVAL", "return cjson.encode_number_precision(3)", "1", "a"], ":3|");
    bench.check(&encode, "$5|0.333|");
    bench.check(&["SCRIPT", "FLUSH"], "+OK|");
    bench.check(&encode, "$16|0.33333333333333|");
}

#[test]
fn the_instruction_limit_is_a_persistent_setting() {
    let mut bench = Bench::new();
    let script = ["EVAL", "for i = 1, 3000000 do end return 1", "1", "a"];
    assert!(bench.ask(0, &script).contains("aborted at the limit"));
    assert!(bench.ask(0, &["CONFIG", "SET", "script-instruction-limit", "0"]).contains("between"));
    bench.check(&["CONFIG", "SET", "script-instruction-limit", "9000000"], "+OK|");
    bench.node.restart();
    bench.clients = [bench.node.client(), bench.node.client()];
    bench.check(&script, ":1|");
    bench.check(&["CONFIG", "GET", "script-ins*"], "*2|$24|script-instruction-limit|$7|9000000|");
}

#[test]
fn a_script_that_is_ended_leaves_nothing() {
    let mut bench = Bench::new();
    bench.ask(0, &["RPUSH", "a", "1", "2", "3"]);
    bench.ask(0, &["SET", "b", "before", "PX", "100000"]);
    let endless = "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[2], 'after') \
                   redis.call('HSET', KEYS[3], 'f', 'v') while true do end";
    let text = format!(
        "-ERR The script was aborted at the limit of {} instructions; \
         its writes were rolled back|",
        quorate_cluster::config::Limits::SMALL.script_instructions
    );
    bench.check(&["EVAL", endless, "3", "a", "b", "c"], &text);
    for restarted in [false, true] {
        if restarted {
            bench.node.restart();
            bench.clients = [bench.node.client(), bench.node.client()];
        }
        bench.check(&["LRANGE", "a", "0", "-1"], "*3|$1|1|$1|2|$1|3|");
        bench.check(&["GET", "b"], "$6|before|");
        bench.check(&["PTTL", "b"], ":100000|");
        bench.check(&["EXISTS", "c"], ":0|");
    }
    // A script that raises an error keeps its writes, as in Redis.
    let failing = "redis.call('SET', KEYS[1], 'kept') error('x')";
    assert!(bench.ask(0, &["EVAL", failing, "1", "d"]).starts_with("-ERR user_script:1: x"));
    bench.check(&["GET", "d"], "$4|kept|");
}

#[test]
fn a_rollback_is_invisible_to_watch() {
    let mut bench = Bench::new();
    for key in KEYS {
        let endless = "redis.call('SET', KEYS[1], 1) while true do end";
        assert_eq!(bench.ask(0, &["WATCH", key]), "+OK|");
        assert!(bench.ask(1, &["EVAL", endless, "1", key]).contains("were rolled back"));
        assert_eq!(bench.ask(0, &["MULTI"]), "+OK|");
        assert_eq!(bench.ask(0, &["EXEC"]), "*0|");
    }
}

#[test]
fn wrong_calls_get_redis_errors() {
    let mut bench = Bench::new();
    bench.check(&["EVAL", "return 1", "x"], "-ERR value is not an integer or out of range|");
    bench.check(&["EVAL", "return 1", "-1"], "-ERR Number of keys can't be negative|");
    bench.check(
        &["EVAL", "return 1", "2", "a"],
        "-ERR Number of keys can't be greater than number of args|",
    );
    bench.check(&["EVAL", "return", "0", "a"], "$-1|");
    bench.check(
        &["EVAL", "x =", "0"],
        "-ERR Error compiling script (new function): \
                user_script:1: unexpected symbol near '<eof>'|",
    );
    bench.check(
        &["SCRIPT", "LOAD", "x ="],
        "-ERR Error compiling script (new function): \
                user_script:1: unexpected symbol near '<eof>'|",
    );
    bench.check(&["SCRIPT", "FLUSH", "x"], "-ERR SCRIPT FLUSH only support SYNC|ASYNC option|");
    bench.check(&["SCRIPT", "KILL"], "-NOTBUSY No scripts in execution right now.|");
    bench.check(
        &["SCRIPT", "DEBUG", "YES"],
        "-ERR Scripts cannot be debugged on this server: try them on a Redis server|",
    );
    bench.check(
        &["EVAL", "#!lua flags=no-writes\nreturn redis.pcall('SET', KEYS[1], 1)", "1", "a"],
        "-ERR Write commands are not allowed from read-only scripts.|",
    );
    bench.check(
        &["EVAL_RO", "#!lua\nreturn 1", "0"],
        "-ERR Can not execute a script with write flag using *_ro command.|",
    );
    bench.check(
        &["EVAL", "return redis.pcall('MULTI')", "0"],
        "-ERR This Redis command is not allowed from script|",
    );
}

#[test]
fn what_is_replicated_in_redis_is_a_write_for_a_script_that_only_reads() {
    let mut bench = Bench::new();
    let refused = "-ERR Write commands are not allowed from read-only scripts.|";
    for call in ["'PUBLISH', 'c', 'm'", "'SPUBLISH', 'c', 'm'", "'PFCOUNT', KEYS[1]"] {
        let script = format!("return redis.pcall({call})");
        bench.check(&["EVAL_RO", &script, "1", "a"], refused);
        bench.check(&["EVAL", &format!("#!lua flags=no-writes\n{script}"), "1", "a"], refused);
        bench.check(&["EVAL", &script, "1", "a"], ":0|");
    }
}

#[test]
fn commands_of_a_script_do_not_block() {
    let mut bench = Bench::new();
    bench.check(&["EVAL", "return redis.call('BLPOP', KEYS[1], 0)", "1", "list"], "$-1|");
    bench.check(&["EVAL", "return redis.call('WAIT', 1, 0)", "0"], ":0|");
    bench.check(
        &["EVAL", "return redis.pcall('xread', 'BLOCK', 0, 'STREAMS', KEYS[1], 0)", "1", "a"],
        "-ERR xread command is not allowed with BLOCK option from scripts|",
    );
    // Clients that a script unblocks are served after it.
    bench.node.feed(bench.clients[0], &resp(&["BLPOP", "list", "0"]));
    bench.node.settle();
    let push = "redis.call('RPUSH', KEYS[1], 'x') return redis.call('LLEN', KEYS[1])";
    assert_eq!(bench.ask(1, &["EVAL", push, "1", "list"]), ":1|");
    assert_eq!(bench.node.text(bench.clients[0]), "*2|$4|list|$1|x|");
}

#[test]
fn a_transaction_takes_scripts() {
    let mut bench = Bench::new();
    let mut said = bench.ask(0, &["MULTI"]);
    for key in KEYS {
        said += &bench.ask(0, &["EVAL", SET, "1", key, "v"]);
    }
    said += &bench.ask(0, &["EXEC"]);
    let (queued, values) = (["+QUEUED|"; 6].concat(), ["$1|v|"; 6].concat());
    assert_eq!(said, format!("+OK|{queued}*6|{values}"));
}

/// Builds a library whose functions increment their key.
fn library(name: &str, functions: &[&str]) -> String {
    let register = |function: &&str| {
        format!(
            "redis.register_function('{function}', function(keys, args) \
             return redis.call('INCRBY', keys[1], args[1] or 1) end)\n"
        )
    };
    format!("#!lua name={name}\n{}", functions.iter().map(register).collect::<String>())
}

#[test]
fn functions_are_known_at_every_worker_and_kept() {
    let mut bench = Bench::new();
    for (at, name) in [(0, "one"), (1, "two")] {
        let text = bench.ask(at, &["FUNCTION", "LOAD", &library(name, &[name])]);
        assert_eq!(text, format!("$3|{name}|"));
    }
    let text = "-ERR Library 'one' already exists|";
    bench.check(&["FUNCTION", "LOAD", &library("one", &["x"])], text);
    let text = "-ERR Function two already exists|";
    bench.check(&["FUNCTION", "LOAD", &library("other", &["two"])], text);
    for (n, key) in KEYS.iter().enumerate() {
        let at = n % 2;
        assert_eq!(bench.ask(at, &["FCALL", "one", "1", key]), ":1|");
        assert_eq!(bench.ask(1 - at, &["fcall", "TWO", "1", key, "5"]), ":6|");
    }
    // Keyspace commands do not affect functions.
    bench.check(&["DBSIZE"], ":6|");
    bench.check(&["FLUSHALL"], "+OK|");
    for restarted in [false, true, true] {
        if restarted {
            bench.node.restart();
            bench.clients = [bench.node.client(), bench.node.client()];
        }
        bench.ask(0, &["DEL", "k"]);
        assert_eq!(bench.ask(0, &["FCALL", "one", "1", "k"]), ":1|");
        assert_eq!(bench.ask(1, &["FCALL", "two", "1", "k"]), ":2|");
    }
    let stats = "*4|$14|running_script|$-1|$7|engines|*2|$3|LUA|*4|$15|libraries_count|:2|\
                 $15|functions_count|:2|";
    bench.check(&["FUNCTION", "STATS"], stats);
    let text = bench.ask(1, &["FUNCTION", "LOAD", "REPLACE", &library("one", &["three"])]);
    assert_eq!(text, "$3|one|");
    bench.check(&["FCALL", "one", "1", "k"], "-ERR Function not found|");
    assert_eq!(bench.ask(0, &["FCALL", "three", "1", "k"]), ":3|");
    assert_eq!(bench.ask(0, &["FUNCTION", "DELETE", "two"]), "+OK|");
    bench.check(&["FUNCTION", "DELETE", "two"], "-ERR Library not found|");
    bench.check(&["FCALL", "two", "0"], "-ERR Function not found|");
    assert_eq!(bench.ask(1, &["FUNCTION", "FLUSH", "SYNC"]), "+OK|");
    bench.node.restart();
    bench.clients = [bench.node.client(), bench.node.client()];
    bench.check(&["FUNCTION", "LIST"], "*0|");
}

#[test]
fn functions_reach_keys_they_are_not_given_and_read_only_ones_do_not_write() {
    let mut bench = Bench::new();
    let code = "#!lua name=l\n\
        redis.register_function('all', function(keys) \
          for i = 1, 6 do redis.call('INCR', string.char(96 + i)) end return redis.call('DBSIZE') end)\n\
        redis.register_function{function_name='get', flags={'no-writes'}, \
          callback=function(keys) return redis.call('GET', keys[1]) end}\n\
        redis.register_function{function_name='set', flags={'no-writes'}, \
          callback=function(keys) return redis.call('SET', keys[1], 1) end}\n\
        redis.register_function('never', function() while true do end end)\n\
        redis.register_function('says', function() redis.log(redis.LOG_WARNING, 'hello') end)";
    assert_eq!(bench.ask(0, &["FUNCTION", "LOAD", code]), "$1|l|");
    bench.check(&["FCALL", "all", "0"], ":6|");
    bench.check(&["FCALL_RO", "get", "1", "a"], "$1|2|");
    let text = "-ERR Can not execute a script with write flag using *_ro command.|";
    bench.check(&["FCALL_RO", "all", "0"], text);
    let text = bench.ask(1, &["FCALL", "set", "1", "a"]);
    assert!(text.starts_with("-ERR Write commands are not allowed from read-only"), "{text}");
    assert!(bench.ask(1, &["FCALL", "never", "0"]).starts_with("-ERR The script was aborted"));
    bench.check(&["FCALL", "says", "0"], "$-1|");
    assert_eq!(bench.node.logged, [(3, "hello".into()), (3, "hello".into())]);
    let mut said = bench.ask(0, &["MULTI"]);
    said += &bench.ask(0, &["FCALL", "get", "1", "a"]);
    said += &bench.ask(0, &["EXEC"]);
    assert_eq!(said, "+OK|+QUEUED|*1|$1|2|");
}

mod in_a_cluster {
    use crate::testing::cluster::Cluster;
    use quorate_protocol::ids::ConnId;

    /// Three nodes with a leader for each of four shards, and a client at each node.
    fn cluster() -> (Cluster, [ConnId; 3]) {
        let mut cluster = Cluster::new(3, 2, 4);
        cluster.elect();
        let clients = [0, 1, 2].map(|at| cluster.nodes[at].client());
        (cluster, clients)
    }

    const INCR: &str = "EVAL \"return redis.call('INCR', KEYS[1])\" 1";

    #[test]
    fn a_script_executes_at_the_leader() {
        let (mut cluster, clients) = cluster();
        for key in ["a", "b", "c", "d", "e"] {
            for at in [0, 1, 2] {
                let text = cluster.wait(at, clients[at], &format!("{INCR} {key}"), 5_000);
                assert_eq!(text, format!(":{}|", at + 1), "{key} at node {at}");
            }
        }
        // Where it was called, it can be called by its SHA-1.
        let sha = quorate_script::sha1_hex(b"return redis.call('INCR', KEYS[1])");
        for key in ["a", "b", "c", "d", "e"] {
            let text = cluster.wait(1, clients[1], &format!("EVALSHA {sha} 1 {key}"), 5_000);
            assert_eq!(text, ":4|", "{key}");
        }
        let mut said = String::new();
        for line in ["MULTI", &format!("EVALSHA {sha} 1 a"), "EXEC"] {
            said += &cluster.wait(2, clients[2], line, 5_000);
        }
        assert_eq!(said, "+OK|+QUEUED|*1|:5|");
    }

    #[test]
    fn a_script_reaches_the_shards_of_the_keys_that_it_names() {
        let (mut cluster, clients) = cluster();
        let two = "EVAL \"return redis.call('EXISTS', unpack(KEYS))\" 5 a b c d e";
        assert_eq!(cluster.wait(0, clients[0], two, 5_000), ":0|");
        let whole = "EVAL \"return redis.pcall('DBSIZE')\" 1 a";
        assert_eq!(cluster.wait(0, clients[0], whole, 5_000), ":0|");
        let no_cluster = "EVAL \"#!lua flags=no-cluster\\nreturn 1\" 0";
        let text = cluster.wait(0, clients[0], no_cluster, 5_000);
        assert_eq!(text, "-ERR Can not run script on cluster, 'no-cluster' flag is set.|");
    }

    #[test]
    fn what_a_script_did_outlives_its_leader() {
        let (mut cluster, clients) = cluster();
        let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"a").shard;
        let leader = cluster.leader(shard).unwrap();
        let at = (leader + 1) % 3;
        assert_eq!(cluster.wait(at, clients[at], &format!("{INCR} a"), 5_000), ":1|");
        cluster.crash(leader);
        assert_eq!(cluster.wait(at, clients[at], &format!("{INCR} a"), 20_000), ":2|");
        cluster.restart(leader);
        assert_eq!(cluster.wait(at, clients[at], "GET a", 20_000), "$1|2|");
    }

    #[test]
    fn a_script_whose_answer_is_lost_is_no_second_execution() {
        let mut cluster = Cluster::new(3, 1, 1);
        cluster.elect();
        let clients = [0, 1, 2].map(|at| cluster.nodes[at].client());
        let leader = cluster.leader(0).unwrap();
        let (client, other) = (clients[leader], (leader + 1) % 3);
        assert_eq!(cluster.wait(leader, client, &format!("{INCR} a"), 5_000), ":1|");
        // The script executes, but the leader is partitioned before it replicates.
        cluster.nodes[leader].feed(client, format!("{INCR} a\r\n").as_bytes());
        cluster.nodes[leader].message_batches.clear();
        cluster.isolate(leader, true);
        cluster.advance(6_000);
        let text = cluster.nodes[leader].text(client);
        assert!(text.starts_with("-UNKNOWN "), "{text}");
        let id = text.split(' ').nth(1).unwrap().to_owned();
        cluster.isolate(leader, false);
        cluster.advance(1_000);
        let request = format!("QUORATE OUTCOME {id}");
        let outcome = cluster.wait(other, clients[other], &request, 5_000);
        let count = cluster.wait(other, clients[other], "GET a", 5_000);
        match outcome.as_str() {
            "*1|$12|NOT-EXECUTED|" => assert_eq!(count, "$1|1|"),
            "*2|$8|EXECUTED|:2|" => assert_eq!(count, "$1|2|"),
            other => panic!("{other}"),
        }
    }

    /// Calls a function at a node until it is found there.
    fn call(cluster: &mut Cluster, at: usize, client: ConnId, line: &str) -> String {
        for _ in 0..100 {
            let text = cluster.wait(at, client, line, 10_000);
            if text != "-ERR Function not found|" {
                return text;
            }
            cluster.advance(50);
        }
        panic!("node {} does not learn of the function", at + 1);
    }

    fn load(cluster: &mut Cluster, at: usize, client: ConnId, code: &str) -> String {
        cluster.nodes[at].feed(client, &super::resp(&["FUNCTION", "LOAD", "REPLACE", code]));
        cluster.settle();
        let mut text = cluster.nodes[at].text(client);
        for _ in 0..1_000 {
            if text.is_empty() {
                cluster.advance(10);
                text = cluster.nodes[at].text(client);
            }
        }
        text
    }

    #[test]
    fn functions_outlive_the_leader_that_took_them() {
        let (mut cluster, clients) = cluster();
        let shard = cluster.nodes[0].workers[0].state.replicas.shards.db.map().place(b"").shard;
        for round in 0..3 {
            let name = format!("f{round}");
            let code = super::library("l", &[&name]);
            let leader = cluster.leader(shard).unwrap();
            // Load at the leader, then at the others; the loading client can call it immediately.
            let at = (leader + round) % 3;
            assert_eq!(load(&mut cluster, at, clients[at], &code), "$1|l|");
            for key in ["a", "b", "c", "d", "e"] {
                let line = format!("FCALL {name} 1 {key}");
                let text = cluster.wait(at, clients[at], &line, 10_000);
                assert_eq!(text, format!(":{}|", 1 + 3 * round));
                for other in [(at + 1) % 3, (at + 2) % 3] {
                    assert!(call(&mut cluster, other, clients[other], &line).starts_with(':'));
                }
            }
        }
        let leader = cluster.leader(shard).unwrap();
        cluster.crash(leader);
        let at = (leader + 1) % 3;
        assert_eq!(cluster.wait(at, clients[at], "FCALL f2 1 a", 20_000), ":10|");
        assert_eq!(cluster.wait(at, clients[at], "FUNCTION DELETE l", 20_000), "+OK|");
        cluster.restart(leader);
        let client = cluster.nodes[leader].client();
        for _ in 0..100 {
            if cluster.run(leader, client, "FUNCTION LIST") == "*0|" {
                return;
            }
            cluster.advance(50);
        }
        panic!("the node that was away still knows the functions");
    }
}

#[test]
fn a_script_in_a_transaction_uses_undeclared_keys_of_other_workers() {
    let mut node = Node::new(2);
    let (here, there, client) = (node.key_at(0, "a"), node.key_at(1, "b"), node.client_at(0));
    let script = format!("EVAL \"return redis.call('INCR', '{there}')\" 1 {here}");
    node.check(client, &format!("MULTI\r\n{script}\r\nEXEC"), "+OK|+QUEUED|*1|:1|");
}
