use crate::testing::{Node, definitions_version};
use quorate_protocol::event::Event;

#[test]
fn each_database_has_keys_of_its_own() {
    for workers in [1, 3] {
        let mut node = Node::with_databases(workers);
        let (a, b) = (node.client(), node.client());
        node.check(a, "SET k zero", "+OK|");
        node.check(b, "SELECT 3", "+OK|");
        node.check(b, "GET k", "$-1|");
        node.check(b, "MSET k three l 3", "+OK|");
        node.check(b, "SORT none BY w_* GET w_*", "*0|");
        node.check(b, "KEYS *l", "*1|$1|l|");
        node.check(b, "SCAN 0 MATCH k", "*2|$1|0|*1|$1|k|");
        node.check(a, "DBSIZE", ":1|");
        node.check(b, "DBSIZE", ":2|");
        node.check(b, "MOVE k 0", ":0|");
        node.check(b, "MOVE l 0", ":1|");
        node.check(a, "MGET k l", "*2|$4|zero|$1|3|");
        node.check(a, "COPY l l DB 15", ":1|");
        node.check(a, "COPY l l DB 15", ":0|");
        let keyspace = "db0:keys=2,expires=0,avg_ttl=0|db3:keys=1,expires=0,avg_ttl=0|\
                        db15:keys=1,expires=0,avg_ttl=0|";
        assert!(node.run(a, "INFO keyspace").contains(keyspace), "{}", node.run(a, "INFO"));
        node.check(b, "FLUSHDB", "+OK|");
        node.check(b, "RANDOMKEY", "$-1|");
        node.check(a, "RANDOMKEY; DBSIZE".split(';').nth(1).unwrap().trim(), ":2|");
        assert!(node.run(b, "CLIENT INFO").contains(" db=3 "));
        node.check(b, "FLUSHALL", "+OK|");
        node.check(a, "DBSIZE", ":0|");
        node.check(b, "RESET", "+RESET|");
        assert!(node.run(b, "CLIENT INFO").contains(" db=0 "));
    }
}

#[test]
fn what_a_transaction_selects_counts_if_it_is_executed() {
    let mut node = Node::with_databases(3);
    let (a, b) = (node.client(), node.client());
    node.run(a, "MULTI");
    for line in
        ["SET k 0", "SELECT 1", "SET k 1", "SELECT 99", "SELECT 2", "COPY k k DB 0", "SET k 2"]
    {
        node.check(a, line, "+QUEUED|");
    }
    let done = "*7|+OK|+OK|+OK|-ERR DB index is out of range|+OK|:0|+OK|";
    node.check(a, "EXEC", done);
    node.check(a, "GET k", "$1|2|");
    node.run(a, "MULTI");
    node.run(a, "SELECT 1");
    node.check(a, "DISCARD", "+OK|");
    node.check(a, "GET k", "$1|2|");
    node.check(a, "WATCH k", "+OK|");
    node.check(b, "SET k other", "+OK|");
    node.run(a, "MULTI");
    node.run(a, "SELECT 0");
    node.check(a, "EXEC", "*1|+OK|");
    node.check(a, "GET k", "$5|other|");
    node.run(a, "SELECT 2");
    node.check(a, "WATCH k", "+OK|");
    node.check(b, "SELECT 2", "+OK|");
    node.check(b, "SET k other", "+OK|");
    node.run(a, "MULTI");
    node.run(a, "SELECT 0");
    node.check(a, "EXEC", "*-1|");
    assert!(node.run(a, "CLIENT INFO").contains(" db=2 "));
}

#[test]
fn a_script_begins_where_its_caller_is_and_leaves_it_there() {
    let mut node = Node::with_databases(3);
    let (a, monitor) = (node.client(), node.client());
    node.check(a, "SELECT 5", "+OK|");
    node.check(a, "SET k five", "+OK|");
    node.check(monitor, "MONITOR", "+OK|");
    let script = "EVAL \"redis.call('SELECT', 7) redis.call('SET', KEYS[1], 7) \
                  redis.call('SET', 'u', 7) redis.call('SELECT', 5) \
                  return {KEYS[1], redis.call('GET', KEYS[1]), redis.call('KEYS', '*')}\" 1 k";
    node.check(a, script, "*3|$1|k|$4|five|*1|$1|k|");
    let shown = node.text(monitor);
    assert!(shown.contains("[5 127.0.0.1:50001] \"EVAL\""), "{shown}");
    assert!(shown.contains("[7 lua] \"SET\" \"k\" \"7\"|"), "{shown}");
    node.check(a, "EVAL \"redis.call('SELECT', 7) return redis.call('DBSIZE')\" 0", ":2|");
    node.check(a, "EVAL \"return redis.call('GET', 'k')\" 0", "$4|five|");
    node.check(a, "GET k", "$4|five|");
    node.run(
        a,
        "FUNCTION LOAD \"#!lua name=l\\nredis.register_function('f', function(keys) \
                 return {keys[1], redis.call('GET', keys[1])} end)\"",
    );
    node.check(a, "FCALL f 1 k", "*2|$1|k|$4|five|");
}

#[test]
fn waiting_and_errors_show_keys_as_clients_know_them() {
    let mut node = Node::with_databases(2);
    let (a, b) = (node.client(), node.client());
    node.check(a, "SELECT 1", "+OK|");
    node.feed(a, b"BLPOP q r 0\r\n");
    node.settle();
    node.check(b, "RPUSH r 0", ":1|");
    assert_eq!(node.text(a), "");
    node.check(b, "SELECT 1", "+OK|");
    node.check(b, "RPUSH r 1", ":1|");
    assert_eq!(node.text(a), "*2|$1|r|$1|1|");
    let error = "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option|";
    node.check(b, "XREADGROUP GROUP g c STREAMS s >", error);
}

#[test]
fn internal_key_names_are_invisible_to_clients() {
    let mut node = Node::with_databases(2);
    let client = node.client();
    node.check(client, "SELECT 1", "+OK|");
    node.check(client, "SET k 1", "+OK|");
    node.check(client, "SELECT 0", "+OK|");
    node.check(client, r#"GET "\x00db1k""#, "$-1|");
    node.check(client, r#"SET "\x00db1k" 0"#, "+OK|");
    node.check(client, r#"MGET k "\x00db1k""#, "*2|$-1|$1|0|");
    node.check(client, r#"EVAL "return redis.call('GET', '\\0db1k')" 0"#, "$1|0|");
    node.check(
        client,
        r#"EVAL "return {#KEYS[2], redis.call('GET', KEYS[2])}" 2 a "\x00db1k""#,
        "*2|:5|$1|0|",
    );
    assert_eq!(node.send(client, b"KEYS *\r\n"), b"*1\r\n$5\r\n\0db1k\r\n");
    node.check(client, "RPUSH names k", ":1|");
    node.check(client, r#"SORT names BY nosort GET "\x00db1*""#, "*1|$1|0|");
    node.check(client, r#"WATCH "\x00db1k""#, "+OK|");
    node.check(client, r#"INCR "\x00db1k""#, ":1|");
    node.run(client, "MULTI");
    node.check(client, "EXEC", "*-1|");
    node.check(client, "SELECT 1", "+OK|");
    node.check(client, r#"COPY k "\x00db2z" DB 0"#, ":1|");
    node.check(client, "SELECT 2", "+OK|");
    node.check(client, "DBSIZE", ":0|");
    node.check(client, "SELECT 0", "+OK|");
    node.restart();
    let client = node.client();
    node.check(client, r#"GET "\x00db2z""#, "$1|1|");
    assert!(node.run(client, "\"\\x00db1dbsize\"").starts_with("-ERR unknown command"));
    node.check(client, "SET v \"\\x00db1k\"", "+OK|");
    node.check(client, "GET \"\\x00db\"", "$-1|");
}

#[test]
fn databases_survive_a_restart_and_rights_are_for_the_names_of_clients() {
    let mut node = Node::with_databases(2);
    let client = node.client();
    node.check(client, "SELECT 9", "+OK|");
    node.check(client, "SET cache:1 v", "+OK|");
    node.restart();
    let client = node.client();
    node.check(client, "ACL SETUSER me on nopass ~cache:* +@all", "+OK|");
    node.check(client, "AUTH me x", "+OK|");
    node.check(client, "SELECT 9", "+OK|");
    node.check(client, "GET cache:1", "$1|v|");
    assert!(node.run(client, "GET other").starts_with("-NOPERM"));
    node.run(client, "MULTI");
    node.check(client, "MOVE cache:1 8", "+QUEUED|");
    node.check(client, "EXEC", "*1|:1|");
    node.check(client, "EVAL \"return redis.call('EXISTS', KEYS[1])\" 1 cache:1", ":0|");
}

#[test]
fn swapped_databases_have_each_others_numbers() {
    let mut node = Node::with_databases(2);
    let (a, b, c) = (node.client(), node.client(), node.client());
    node.check(a, "SET k zero", "+OK|");
    node.check(b, "SELECT 2", "+OK|");
    node.check(b, "SET k two", "+OK|");
    node.check(c, "WATCH k", "+OK|");
    node.run(c, "MULTI");
    for (line, reply) in [
        ("SWAPDB 0 x", "-ERR invalid second DB index|"),
        ("SWAPDB 0 16", "-ERR DB index is out of range|"),
        ("SWAPDB 0 2", "+OK|"),
        ("GET k", "$3|two|"),
    ] {
        node.check(a, line, reply);
    }
    node.check(b, "GET k", "$4|zero|");
    node.check(c, "EXEC", "*-1|");
    node.check(c, "GET k", "$3|two|");
    node.check(b, "SELECT 0", "+OK|");
    node.check(b, "GET k", "$3|two|");
    assert!(node.run(b, "INFO keyspace").contains("db0:keys=1,expires=0,avg_ttl=0|db2:keys=1,"));
    node.restart();
    let client = node.client();
    node.check(client, "GET k", "$3|two|");
    node.check(client, "FLUSHDB", "+OK|");
    node.check(client, "SWAPDB 2 0", "+OK|");
    node.check(client, "GET k", "$4|zero|");
    node.check(client, "SELECT 2", "+OK|");
    node.check(client, "DBSIZE", ":0|");
}

#[test]
fn changes_of_definitions_in_one_turn_have_different_versions() {
    let mut node = Node::with_databases(3);
    let clients = [0, 1, 2].map(|at| node.client_at(at));
    node.check(clients[0], "SET k zero\r\nSWAPDB 2 3", "+OK|+OK|");
    let before = definitions_version(&node.workers[0]);
    for (client, line) in clients.into_iter().zip(["SWAPDB 0 1", "SWAPDB 0 1", "ACL SETUSER u"]) {
        node.feed(client, format!("{line}\r\n").as_bytes());
    }
    let home = node.mail[0].1;
    let changes = node.mail.drain(..).map(|(from, _, message)| Event::Message { from, message });
    let changes = changes.collect();
    node.turn(home, changes);
    node.settle();
    node.advance(100);
    // A worker ignores a version that it already has.
    assert!(node.workers.iter().all(|worker| definitions_version(worker) == before + 3));
    for client in clients {
        assert_eq!(node.text(client), "+OK|");
        node.check(client, "GET k\r\nACL USERS", "$4|zero|*2|$7|default|$1|u|");
    }
}
