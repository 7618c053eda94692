//! Scripts must produce the same replies and data on Quorate and Redis.
//!
//! `QUORATE_SEED` is the first seed of the random scripts (1).

mod cases;

use crate::support::{Client, Node, Redis, Value, seed};
use quorate_base::Prng;
use std::fmt::Write as _;
use std::path::Path;
use tempfile::TempDir;

/// Random scripts of one run.
const SCRIPTS: u64 = 600;

const KEYS: [&str; 4] = ["string", "list", "hash", "zset"];

/// Statement templates: `K` is a key and `N` a small number.
const STATEMENTS: &[&str] = &[
    "call('SET', K, N)",
    "call('SET', K, 'v' .. N)",
    "call('GET', K)",
    "call('INCRBY', K, N)",
    "call('APPEND', K, N)",
    "call('DEL', K)",
    "call('EXISTS', K)",
    "call('TYPE', K)",
    "call('RENAME', K, K)",
    "call('PERSIST', K)",
    "call('RPUSH', K, N, N)",
    "call('LPOP', K)",
    "call('LRANGE', K, 0, -1)",
    "call('HSET', K, 'f' .. N, N)",
    "call('HGET', K, 'f' .. N)",
    "call('HDEL', K, 'f' .. N)",
    "call('HLEN', K)",
    "call('ZADD', K, N, 'm' .. N)",
    "call('ZINCRBY', K, N, 'm' .. N)",
    "call('ZRANGE', K, 0, -1, 'WITHSCORES')",
    "call('ZSCORE', K, 'm' .. N)",
    "call('SADD', K, N)",
    "call('SCARD', K)",
    "call('NOSUCH', K)",
    "call('GET')",
    "redis.setresp(3)",
    "redis.setresp(2)",
    "put(cjson.encode({N, K, {a = N}}))",
    "put(cmsgpack.unpack(cmsgpack.pack({N, K})))",
    "put({struct.unpack('>I2s', struct.pack('>I2s', N, K))})",
    "put(bit.band(N, N))",
    "put(string.format('%5.1f|%s', N / 3, K))",
    "put((K):gsub('[aeiou]', '%0%0'))",
    "put({(K):find('(.)t(.)')})",
    "put(tonumber(N .. 'e1'))",
    "if N > 5 then error('stopped at ' .. N) end",
    "if N > 5 then error({err = 'MINE stopped at ' .. N}) end",
    "if N > 5 then return redis.call('LPUSH', K, N) end",
    "local none = nil; if N > 7 then put(none.field) end",
];

/// Generates a script that returns the results of random statements.
fn script(seed: u64) -> String {
    let mut prng = Prng::new(seed);
    let strict = prng.below(2) == 0;
    let call = if strict { "redis.call" } else { "redis.pcall" };
    let mut text = format!(
        "local all = {{}}\nlocal function put(value) all[#all + 1] = value == nil and 'nil' or \
         value end\nlocal function call(...) put({call}(...)) end\n"
    );
    for _ in 0..1 + prng.below(8) {
        let statement = STATEMENTS[prng.below(STATEMENTS.len() as u64) as usize];
        let mut line = String::new();
        for letter in statement.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
            let (word, rest) = match letter.find(|c: char| !c.is_ascii_alphanumeric()) {
                Some(at) => letter.split_at(at),
                None => (letter, ""),
            };
            match word {
                "K" => {
                    let key = 1 + prng.below(KEYS.len() as u64);
                    write!(line, "KEYS[{key}]{rest}").expect("a string takes everything");
                }
                "N" => {
                    let number = prng.below(10);
                    write!(line, "{number}{rest}").expect("a string takes everything");
                }
                _ => line += letter,
            }
        }
        text += &line;
        text.push('\n');
    }
    text + "return all"
}

fn eval(client: &mut Client, script: &str) -> Value {
    let mut args = vec!["EVAL", script, "4"];
    args.extend(KEYS);
    args.extend(["first", "second"]);
    client.call(&args)
}

/// Returns the contents of the scripts' keys.
fn state(client: &mut Client) -> Vec<Value> {
    let mut held = Vec::new();
    for key in KEYS {
        let kind = client.call(&["TYPE", key]);
        held.push(match kind.text().as_str() {
            "string" => client.call(&["GET", key]),
            "list" => client.call(&["LRANGE", key, "0", "-1"]),
            "zset" => client.call(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
            "set" => client.call(&["SORT", key]),
            "hash" => {
                let reply = client.call(&["HGETALL", key]);
                let mut fields: Vec<_> = reply.items().chunks(2).map(<[Value]>::to_vec).collect();
                fields.sort();
                Value::Many(b'*', Some(fields.concat()))
            }
            _ => kind,
        });
    }
    held
}

#[test]
#[ignore = "needs redis-server"]
fn scripts_do_what_they_do_in_redis() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &["--workers", "3"]);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/scripts/scripts.lua");
    let written = std::fs::read_to_string(path).expect("the scripts are there");
    for resp3 in [false, true] {
        let (mut ours, mut theirs) = (node.client(), redis.client());
        for client in [&mut ours, &mut theirs] {
            if resp3 {
                client.line("HELLO 3");
            }
        }
        for script in written.split("\n--\n") {
            for client in [&mut ours, &mut theirs] {
                client.line("FLUSHALL");
            }
            let expected = eval(&mut theirs, script);
            assert_eq!(eval(&mut ours, script), expected, "{script}");
            assert_eq!(state(&mut ours), state(&mut theirs), "what is left by {script}");
        }
    }
}

/// Case files in `scripts/cases`.
const CASES: [&str; 9] = [
    "syntax",
    "numbers",
    "strings",
    "tables",
    "functions",
    "errors",
    "sandbox",
    "libraries",
    "commands",
];

/// Cases in which we differ from Redis.
const DIFFERENT: [&str; 6] = [
    // Quorate seeds each run differently.
    "math.random unseeded",
    // Redis has no `os` any more.
    "os.clock",
    "os.clock is not zero",
    "os.time",
    "os.date",
    // Redis hashes every byte of a long string, and so walks in another order.
    "pairs order long keys",
];

#[test]
#[ignore = "needs redis-server"]
fn the_language_is_that_of_redis() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &[]);
    let (mut ours, mut theirs) = (node.client(), redis.client());
    for file in CASES {
        for case in cases::read(&format!("cases/{file}.lua")) {
            if DIFFERENT.contains(&case.name.as_str()) {
                continue;
            }
            for client in [&mut ours, &mut theirs] {
                client.line("FLUSHALL");
            }
            let expected = theirs.call(&case.eval());
            let words = format!("{file}: {}: {}", case.name, case.code);
            assert_eq!(ours.call(&case.eval()), expected, "{words}");
        }
    }
}

#[test]
#[ignore = "long"]
fn no_script_outlives_its_bounds() {
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &[]);
    let mut client = node.client();
    for case in cases::read("hostile.lua") {
        println!("{}", case.name); // the last one is shown if the node is gone
        client.call(&case.eval());
        assert_eq!(client.call(&["EVAL", "return 5", "0"]).number(), Some(5), "{}", case.name);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_scripts_do_what_they_do_in_redis_and_a_crash_keeps_it() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let mut node = Node::start(data.path(), &["--workers", "3"]);
    let first = seed();
    let (mut ours, mut theirs) = (node.client(), redis.client());
    for seed in (0..SCRIPTS).map(|n| first.wrapping_add(n)) {
        let script = script(seed);
        let expected = eval(&mut theirs, &script);
        assert_eq!(eval(&mut ours, &script), expected, "QUORATE_SEED={seed}: {script}");
        assert_eq!(state(&mut ours), state(&mut theirs), "QUORATE_SEED={seed}: {script}");
    }
    let loaded = ours.call(&["SCRIPT", "LOAD", "return 1"]).text();
    node.kill();
    let node = node.restart();
    let mut ours = node.client();
    assert_eq!(state(&mut ours), state(&mut theirs), "after a crash, QUORATE_SEED={first}");
    let forgotten = ours.call(&["EVALSHA", &loaded, "0"]);
    assert!(forgotten.text().starts_with("NOSCRIPT"), "{forgotten:?}");
}

/// Steps of the comparison of functions: lines of words, `L` for a library's code.
const FUNCTION_STEPS: &[&[&str]] = &[
    &["FUNCTION", "LOAD", "L one"],
    &["FUNCTION", "LOAD", "L one"],
    &["FUNCTION", "LOAD", "REPLACE", "L one"],
    &["FUNCTION", "LOAD", "L two"],
    &["FUNCTION", "LOAD", "MORE", "L two"],
    &["FUNCTION", "LOAD", "return 1"],
    &["FUNCTION", "LOAD", "#!lua\nreturn 1"],
    &["FUNCTION", "LOAD", "#!lua name=a b=c\nreturn 1"],
    &["FUNCTION", "LOAD", "#!js name=a\nreturn 1"],
    &["FUNCTION", "LOAD", "#!lua name=a-b\nreturn 1"],
    &["FUNCTION", "LOAD", "#!lua name=a\nreturn 1"],
    &["FUNCTION", "LOAD", "#!lua name=a\nx("],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('incr_one', function() end)"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a b', function() end)"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a')"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a', 'b')"],
    &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{callback=function() end}"],
    &[
        "FUNCTION",
        "LOAD",
        "#!lua name=a\nredis.register_function{function_name='f', callback=function() end, \
         flags={'x'}}",
    ],
    &["FCALL", "incr_one", "1", "k"],
    &["FCALL", "INCR_ONE", "1", "k", "5"],
    &["FCALL_RO", "incr_one", "1", "k"],
    &["FCALL", "incr_one", "x"],
    &["FCALL", "incr_one", "-1"],
    &["FCALL", "incr_one", "2", "k"],
    &["FCALL", "incr_one", "0"],
    &["FCALL", "none", "x"],
    &["FCALL", "incr_one"],
    &[
        "FUNCTION",
        "LOAD",
        "#!lua name=ro\nredis.register_function{function_name='ro', \
       callback=function(keys, args) return redis.call(args[1], keys[1]) end, \
       flags={'no-writes', 'allow-stale'}, description='reads'}",
    ],
    &["FCALL", "ro", "1", "k", "GET"],
    &["FCALL_RO", "ro", "1", "k", "GET"],
    &["FCALL_RO", "ro", "1", "k", "DEL"],
    &["FCALL", "ro", "1", "k", "NOSUCH"],
    &["FCALL", "ro", "1", "k", "LLEN"],
    &["FCALL", "ro", "1", "k"],
    &["FUNCTION", "STATS"],
    &["FUNCTION", "LIST"],
    &["FUNCTION", "LIST", "WITHCODE", "LIBRARYNAME", "O*"],
    &["FUNCTION", "LIST", "LIBRARYNAME"],
    &["FUNCTION", "LIST", "X"],
    &["FUNCTION", "KILL"],
    &["FUNCTION", "DELETE", "ONE"],
    &["FUNCTION", "FLUSH", "X"],
    &["FUNCTION", "RESTORE", "x"],
    &["FUNCTION", "RESTORE", "x", "y"],
    &["FUNCTION", "X"],
    &["FLUSHALL"],
    &["FUNCTION", "DELETE", "one"],
    &["FCALL", "incr_one", "1", "k"],
    &["FCALL", "incr_two", "1", "k"],
    &["EVAL", "return redis.pcall('FCALL', 'incr_two', 1, 'k').err", "0"],
    &["EVAL", "return redis.pcall('FUNCTION', 'LIST').err", "0"],
    &["EVAL", "return redis.register_function == nil", "0"],
];

/// The libraries in a reply to FUNCTION LIST come in any order.
fn in_order(reply: Value) -> Value {
    match reply {
        Value::Many(kind, Some(mut items)) if items.iter().all(|i| !i.items().is_empty()) => {
            items.sort();
            Value::Many(kind, Some(items))
        }
        reply => reply,
    }
}

#[test]
#[ignore = "needs redis-server"]
fn functions_do_what_they_do_in_redis() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let mut node = Node::start(data.path(), &["--workers", "3"]);
    for hello in ["HELLO 2", "HELLO 3"] {
        let (mut ours, mut theirs) = (node.client(), redis.client());
        for client in [&mut ours, &mut theirs] {
            client.line(hello);
            client.line("FUNCTION FLUSH");
        }
        for step in FUNCTION_STEPS {
            let words: Vec<String> = step
                .iter()
                .map(|word| match word.strip_prefix("L ") {
                    None => (*word).to_owned(),
                    Some(name) => format!(
                        "#!lua name={name}\nlocal function add(keys, args)\n  return \
                         redis.call('INCRBY', keys[1], args[1] or 1)\nend\n\
                         redis.register_function('incr_{name}', add)"
                    ),
                })
                .collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let expected = in_order(theirs.call(&words));
            assert_eq!(in_order(ours.call(&words)), expected, "{hello}: {words:?}");
        }
        // Each reads what the other has dumped, which need not be the same bytes.
        let (of_ours, of_theirs) = (ours.line("FUNCTION DUMP"), theirs.line("FUNCTION DUMP"));
        for (client, dump) in [(&mut ours, of_theirs), (&mut theirs, of_ours)] {
            for (policy, answer) in
                [("APPEND", "ERR Library ro already exists"), ("REPLACE", "OK"), ("FLUSH", "OK")]
            {
                let words: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", dump.bytes(), policy.as_bytes()];
                let said = client.call(&words).text();
                let either = said.ends_with("already exists") && answer.ends_with("already exists");
                assert!(either || said == answer, "{policy}: {said}");
            }
        }
        let list = "FUNCTION LIST WITHCODE";
        assert_eq!(in_order(ours.line(list)), in_order(theirs.line(list)));
    }
    node.kill();
    let node = node.restart();
    let call = ["FCALL", "incr_two", "1", "after"];
    assert_eq!(node.client().call(&call).number(), Some(1), "functions survive a crash");
}
