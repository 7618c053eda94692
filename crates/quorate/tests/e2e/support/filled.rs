//! Sample data of every type, and queries to compare it between servers.

use super::{Client, Value};

/// One key of each type, small and long, some of which expire, and a function.
pub(crate) fn fill(client: &mut Client) {
    let numbers = |from: u32, to: u32| (from..to).map(|n| n.to_string()).collect::<Vec<_>>();
    client.call(&["SET", "string", "text", "PX", "100000000"]);
    client.call(&["SET", "number", "-70000"]);
    client.call(&["SET", "long", &"abc".repeat(10_000)]);
    let mut call = |words: &[&str], more: Vec<String>| {
        let args: Vec<_> = words.iter().map(|&word| word.to_owned()).chain(more).collect();
        let reply = client.call(&args);
        assert!(!reply.is_error(), "{words:?}: {reply:?}");
    };
    call(&["RPUSH", "list"], numbers(0, 5));
    call(&["RPUSH", "long list"], numbers(0, 3000));
    call(&["SADD", "numbers"], numbers(0, 50));
    call(&["SADD", "set", "a", "b"], vec![]);
    call(&["SADD", "long set", "a"], numbers(0, 3000));
    call(&["HSET", "hash", "field", "value"], vec![]);
    call(&["HSET", "long hash"], numbers(0, 3000));
    call(&["ZADD", "sorted", "1.5", "a", "-inf", "b"], vec![]);
    call(&["ZADD", "long sorted"], numbers(0, 3000));
    call(&["PFADD", "count"], numbers(0, 2000));
    for n in 1..300 {
        call(&["XADD", "stream", &format!("{n}-1"), "field"], numbers(n, n + 1));
    }
    call(&["XGROUP", "CREATE", "stream", "group", "0"], vec![]);
    call(&["XREADGROUP", "GROUP", "group", "me", "COUNT", "7", "STREAMS", "stream", ">"], vec![]);
    call(&["XDEL", "stream", "5-1"], vec![]);
    let library = "#!lua name=lib\nredis.register_function{function_name='one', \
                   callback=function() return 1 end, flags={'no-writes'}}";
    call(&["FUNCTION", "LOAD", library], vec![]);
    call(&["PEXPIREAT", "long set", "4000000000000"], vec![]);
    call(&["COPY", "list", "elsewhere", "DB", "3"], vec![]);
}

/// Commands that show what [`fill`] has made.
const QUESTIONS: [&[&str]; 22] = [
    &["GET", "string"],
    &["GET", "number"],
    &["GET", "long"],
    &["LRANGE", "list", "0", "-1"],
    &["LRANGE", "long list", "0", "-1"],
    &["SMEMBERS", "numbers"],
    &["SMEMBERS", "set"],
    &["SMEMBERS", "long set"],
    &["HGETALL", "hash"],
    &["HKEYS", "long hash"],
    &["HVALS", "long hash"],
    &["ZRANGE", "sorted", "0", "-1", "WITHSCORES"],
    &["ZRANGE", "long sorted", "0", "-1", "WITHSCORES"],
    &["PFCOUNT", "count"],
    &["XRANGE", "stream", "-", "+"],
    &["XPENDING", "stream", "group"],
    &["FCALL_RO", "one", "0"],
    &["PEXPIRETIME", "string"],
    &["PEXPIRETIME", "long set"],
    &["SELECT", "3"],
    &["LRANGE", "elsewhere", "0", "-1"],
    &["SELECT", "0"],
];

/// The replies, in an order that does not depend on the server.
pub(crate) fn content(client: &mut Client) -> Vec<Value> {
    let in_order = |args: &[&str], reply: Value| match reply {
        Value::Many(kind, Some(mut items)) if ["S", "H"].contains(&&args[0][..1]) => {
            items.sort();
            Value::Many(kind, Some(items))
        }
        reply => reply,
    };
    QUESTIONS.iter().map(|args| in_order(args, client.call(args))).collect()
}

#[track_caller]
pub(crate) fn check(client: &mut Client, want: &[Value]) {
    for ((args, is), want) in QUESTIONS.iter().zip(content(client)).zip(want) {
        assert!(is == *want, "{args:?} differs: {:.300}", format!("{is:?}"));
    }
}
