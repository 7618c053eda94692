//! Changes of users, functions and settings commit together with their transaction.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::coordinators::{call, send};
use crate::tests::distributed_txn;
use crate::tests::distributed_txn::{Driver, is_at_rest};
use crate::tests::layout::{check, cluster_of};
use quorate_cluster::config::Durability;
use quorate_protocol::event::Event;
use quorate_protocol::message::Message;

const WAIT_MS: u64 = 20_000;

/// A command that loads the library `lib`, whose function `f` stores and returns `value`.
fn load(option: &str, value: &str) -> String {
    let body = format!("redis.call('SET', k[1], '{value}') return '{value}'");
    let code = format!("#!lua name=lib\\nredis.register_function('f', function(k) {body} end)");
    format!("FUNCTION LOAD {option} \"{code}\"")
}

/// Returns the last reply of a pipeline that ends with a transaction, and those after it.
fn executed(replies: &str) -> &str {
    replies.rsplit("+QUEUED|").next().unwrap()
}

/// Pipelines for a new client each, with what follows their last `QUEUED`.
fn function_cases() -> Vec<(String, &'static str)> {
    let (one, two) = (load("", "one"), load("REPLACE", "two"));
    vec![
        (
            format!(
                "MULTI; FCALL f 1 a; {one}; FCALL f 1 b; {two}; FCALL f 1 c; EXEC; FCALL f 1 d"
            ),
            "*5|-ERR Function not found|$3|lib|$3|one|$3|lib|$3|two|$3|two|",
        ),
        ("MGET a b c d".into(), "*4|$-1|$3|one|$3|two|$3|two|"),
        (format!("MULTI; {one}; SET a 1; EXEC"), "*2|-ERR Library 'lib' already exists|+OK|"),
        (
            "WATCH a; SET a 2; MULTI; FUNCTION FLUSH; SET b 2; EXEC; FCALL f 1 a".into(),
            "*-1|$3|two|",
        ),
        (
            "MULTI; FUNCTION DELETE lib; FUNCTION LIST; SELECT 0; EXEC; FCALL f 1 a".into(),
            "*3|+OK|*0|+OK|-ERR Function not found|",
        ),
        (
            "MULTI; CONFIG SET hash-max-listpack-entries 5 notify-keyspace-events g; GET b; \
             CONFIG GET notify-keyspace-events; EXEC; CONFIG GET hash-max-listpack-entries"
                .into(),
            "*3|+OK|$3|one|*2|$22|notify-keyspace-events|$1|g|*2|$25|hash-max-listpack-entries|$1|5|",
        ),
    ]
}

fn user_cases() -> Vec<(String, &'static str)> {
    let cases = [
        (
            "MULTI; ACL USERS; ACL SETUSER shop on >pw +get +echo ~*; SET k v; ACL USERS; EXEC; \
             AUTH shop pw; GET k",
            "*4|*1|$7|default|+OK|+OK|*2|$7|default|$4|shop|+OK|$1|v|",
        ),
        (
            "MULTI; ACL DELUSER shop nobody; ACL DELUSER shop; ACL SETUSER shop bad; EXEC; ACL USERS",
            "*3|:1|:0|-ERR Error in ACL SETUSER modifier 'bad': Syntax error|*1|$7|default|",
        ),
        (
            "MULTI; CONFIG SET maxmemory 1gb; MSET a 1 b 2 c 3; EXEC; CONFIG GET maxmemory",
            "*2|+OK|+OK|*2|$9|maxmemory|$10|1073741824|",
        ),
        (
            "CONFIG SET maxmemory 0; MULTI; CONFIG SET maxmemory 9gb; CONFIG SET maxmemory-policy allkeys-lru; \
             CONFIG GET maxmemory; EXEC; CONFIG GET maxmemory",
            "*3|+OK|+OK|*2|$9|maxmemory|$10|9663676416|*2|$9|maxmemory|$10|9663676416|",
        ),
        (
            "MULTI; CONFIG SET slowlog-max-len 5 notify-keyspace-events K; CONFIG SET slowlog-max-len 7; EXEC; \
             CONFIG GET slowlog-max-len",
            "*2|+OK|+OK|*2|$15|slowlog-max-len|$1|7|",
        ),
        ("MULTI; CONFIG SET requirepass pw; INCR a; EXEC; GET a", "*2|+OK|:2|$1|2|"),
    ];
    cases.map(|(lines, replies)| (lines.to_owned(), replies)).into()
}

#[test]
fn a_standalone_node_executes_them_in_their_place() {
    for workers in [1, 3] {
        let mut node = Node::with_durability(workers, 4, Durability::Sync);
        for (lines, expected) in [function_cases(), user_cases()].concat() {
            let client = node.client();
            assert_eq!(
                executed(&node.run(client, &lines.replace("; ", "\r\n"))),
                expected,
                "{lines}"
            );
        }
        node.restart();
        let client = node.client();
        node.check(client, "GET a", "-NOAUTH Authentication required.|");
        assert_eq!(node.run(client, "AUTH pw\r\nGET a"), "+OK|$1|2|");
    }
}

#[test]
fn transactions_of_one_turn_all_take_effect() {
    let mut node = Node::with_durability(1, 1, Durability::Sync);
    let clients =
        ["a", "b"].map(|name| (node.client(), format!("MULTI\r\nACL SETUSER {name}\r\nEXEC\r\n")));
    let events = clients
        .iter()
        .map(|(conn, lines)| Event::Received { conn: *conn, bytes: lines.as_bytes() });
    node.turn(0, events.collect());
    let client = node.client();
    node.check(client, "ACL USERS", "*3|$1|a|$1|b|$7|default|");
}

#[test]
#[ignore = "long"]
fn a_cluster_executes_them_in_their_place() {
    for (nodes, workers) in [(1, 1), (3, 1), (3, 2)] {
        let mut cluster = cluster_of(nodes, workers);
        for (n, (lines, expected)) in [function_cases(), user_cases()].concat().iter().enumerate() {
            assert_eq!(executed(&call(&mut cluster, n % nodes, lines)), *expected, "{lines}");
        }
        check(&mut cluster, nodes - 1, "GET a", "-NOAUTH Authentication required.|");
        cluster.advance(3_000);
        assert!(is_at_rest(&cluster));
    }
}

#[test]
fn an_aborted_transaction_changes_nothing() {
    let lines =
        "MULTI; ACL SETUSER shop; SET a 1; EVAL \"while true do end\" 1 b; EXEC; ACL USERS; GET a";
    let mut node = Node::new(2);
    let client = node.client();
    let replies =
        [node.run(client, &lines.replace("; ", "\r\n")), call(&mut cluster_of(3, 1), 1, lines)];
    for replies in replies.iter().map(|it| executed(it)) {
        assert!(
            replies.starts_with("-EXECABORT") && replies.ends_with("|*1|$7|default|$-1|"),
            "{replies}"
        );
    }
}

#[test]
#[ignore = "long"]
fn of_two_conflicting_changes_only_one_takes_effect() {
    for hops in 0..12 {
        let mut cluster = cluster_of(3, 1);
        let first = send(&mut cluster, 1, &format!("MULTI; {}; SET k v; EXEC", load("", "one")));
        (0..hops).for_each(|_| cluster.advance_one_hop());
        let second = send(&mut cluster, 2, &load("", "two"));
        cluster.advance(3_000);
        let (first, second) = (cluster.nodes[1].text(first), cluster.nodes[2].text(second));
        let state = call(&mut cluster, 0, "FCALL f 1 x; GET k");
        if second == "$3|lib|" {
            assert!(executed(&first).starts_with("-EXECABORT"), "{hops}: {first} {state}");
            assert_eq!(state, "$3|two|$-1|");
        } else {
            assert_eq!((executed(&first), &*state), ("*2|$3|lib|+OK|", "$3|one|$1|v|"));
        }
    }
}

#[test]
#[ignore = "long"]
fn a_crash_keeps_both_the_keys_and_the_change_or_neither() {
    let mut outcomes = [0; 2];
    for (hops, victim) in (0..16).flat_map(|hops| (0..4).map(move |victim| (hops, victim))) {
        let mut cluster = cluster_of(3, 1);
        call(&mut cluster, 1, "DEL a b c d; MULTI; FUNCTION FLUSH; EXEC");
        send(&mut cluster, 1, "MULTI; ACL SETUSER shop; MSET a 1 b 1 c 1 d 1; EXEC");
        (0..hops).for_each(|_| cluster.advance_one_hop());
        let victims = if victim == 3 { 0..3 } else { victim..victim + 1 };
        victims.clone().for_each(|at| cluster.up[at] = false);
        cluster.advance(3_000);
        victims.for_each(|at| cluster.restart(at));
        cluster.advance(WAIT_MS);
        let state = call(&mut cluster, 0, "EXISTS a b c d; ACL USERS");
        let states = [":0|*1|$7|default|", ":4|*2|$7|default|$4|shop|"];
        outcomes[states.iter().position(|it| *it == state).expect(&state)] += 1;
        assert!(is_at_rest(&cluster));
    }
    assert!(outcomes[0] > 0 && outcomes[1] > 0, "{outcomes:?}");
}

#[test]
#[ignore = "long"]
fn a_transaction_in_doubt_does_not_keep_a_user_from_being_deleted() {
    let is_in_doubt = |hops| {
        let mut cluster = cluster_of(3, 1);
        call(
            &mut cluster,
            0,
            "ACL SETUSER leaked; QUORATE SPACE CREATE solo PREFIX solo: SHARDS 1 REPLICAS 1",
        );
        cluster.advance(5_000);
        let map = cluster.nodes[0].map().unwrap().clone();
        let home = cluster.leader(map.places().place(b"solo:k").shard).unwrap();
        let other = (home + 1) % 3;
        send(&mut cluster, home, "MULTI; ACL SETUSER shop; INCR solo:k; EXEC");
        (0..hops).for_each(|_| cluster.advance_one_hop());
        cluster.up[home] = false;
        cluster.advance(3_000);
        let is_in_doubt = cluster.nodes[other].workers[0]
            .state
            .replicas
            .shards
            .db
            .get(map.meta)
            .unwrap()
            .has_locks();
        assert_eq!(call(&mut cluster, other, "ACL DELUSER leaked"), ":1|");
        cluster.restart(home);
        cluster.advance(5_000);
        let state = call(&mut cluster, other, "EXISTS solo:k; ACL USERS");
        assert!([":0|*1|$7|default|", ":1|*2|$7|default|$4|shop|"].contains(&&*state), "{state}");
        is_in_doubt
    };
    assert!((0..12).any(is_in_doubt));
}

#[test]
#[ignore = "long"]
fn a_transaction_in_doubt_does_not_bring_back_a_deleted_user() {
    let is_delayed = |hops| {
        let mut cluster = cluster_of(3, 1);
        call(
            &mut cluster,
            0,
            "ACL SETUSER u; QUORATE SPACE CREATE solo PREFIX solo: SHARDS 1 REPLICAS 1",
        );
        cluster.advance(5_000);
        let shard = cluster.nodes[0].map().unwrap().places().place(b"solo:k").shard;
        let home = cluster.leader(shard).unwrap();
        let other = (home + 1) % 3;
        send(&mut cluster, home, "MULTI; ACL SETUSER u on; INCR solo:k; EXEC");
        (0..hops).for_each(|_| cluster.advance_one_hop());
        cluster.up[home] = false;
        cluster.advance(3_000);
        let deleter = send(&mut cluster, other, "ACL DELUSER u");
        cluster.advance(1_000);
        let is_deleted = cluster.nodes[other].text(deleter) == ":1|";
        cluster.restart(home);
        cluster.advance(5_000);
        assert!(
            !is_deleted || call(&mut cluster, other, "ACL USERS") == "*1|$7|default|",
            "{hops}"
        );
        !is_deleted
    };
    assert!((0..12).filter(|hops| is_delayed(*hops)).count() > 0);
}

#[test]
#[ignore = "long"]
fn the_old_function_writes_nothing_after_a_transaction_that_has_flushed() {
    let library = |value: &str| {
        format!(
            "FUNCTION LOAD REPLACE \"#!lua name=l\\nredis.register_function('put', function(keys) \
             return redis.call('SET', keys[1], '{value}') end)\""
        )
    };
    for (hops, at) in (0..16).flat_map(|hops| (0..3).map(move |at| (hops, at))) {
        let mut cluster = cluster_of(3, 1);
        call(&mut cluster, 0, &library("old"));
        send(&mut cluster, 1, &format!("MULTI; {}; FLUSHDB; EXEC", library("new")));
        (0..hops).for_each(|_| cluster.advance_one_hop());
        send(&mut cluster, at, "FCALL put 1 k");
        (0..20).for_each(|_| cluster.advance_one_hop());
        cluster.advance(2_000);
        assert_ne!(call(&mut cluster, 0, "GET k"), "$3|old|", "{hops}");
    }
}

#[test]
#[ignore = "long"]
fn a_revoked_client_receives_nothing_from_the_transaction() {
    let create = "ACL SETUSER u on nopass +@all ~* &*";
    let revoke =
        "MULTI; ACL SETUSER u resetchannels resetkeys; PUBLISH ch secret; RPUSH l secret; EXEC";
    for (waits, at) in
        ["SUBSCRIBE ch", "BLPOP l 0"].into_iter().flat_map(|it| (0..3).map(move |at| (it, at)))
    {
        let mut cluster = cluster_of(3, 2);
        call(&mut cluster, 0, create);
        let revoked = send(&mut cluster, at, &format!("AUTH u any; {waits}"));
        let other = send(&mut cluster, at, "SUBSCRIBE ch");
        cluster.advance(500);
        call(&mut cluster, 1, revoke);
        cluster.advance(500);
        assert!(!cluster.nodes[at].text(revoked).contains("secret"), "{waits}");
        assert!(cluster.nodes[at].text(other).contains("secret"));
    }
}

#[test]
fn a_user_that_deletes_itself_gets_the_reply_of_its_transaction() {
    let mut cluster = cluster_of(3, 2);
    call(&mut cluster, 0, "ACL SETUSER leaver on >pw +@all ~*");
    let client =
        send(&mut cluster, 2, "AUTH leaver pw; MULTI; ACL DELUSER leaver; INCR k; EXEC; INCR k");
    cluster.advance(3_000);
    assert_eq!(executed(&cluster.nodes[2].text(client)), "*2|:1|:1|");
    assert!(cluster.nodes[2].is_closed(client));
}

#[test]
#[ignore = "long"]
fn nobody_sees_the_new_keys_with_the_old_functions_or_rights() {
    let change = format!(
        "MULTI; {}; ACL SETUSER u resetkeys; MSET k secret n 1; EXEC",
        load("REPLACE", "two")
    );
    for (hops, at) in (0..14).flat_map(|hops| (0..3).map(move |at| (hops, at))) {
        let mut cluster = cluster_of(3, 1);
        call(
            &mut cluster,
            0,
            &format!("{}; ACL SETUSER u on nopass +@all ~k; DEL k n", load("", "one")),
        );
        send(&mut cluster, 1, &change);
        (0..hops).for_each(|_| cluster.advance_one_hop());
        let reader = send(&mut cluster, at, "AUTH u any; GET k");
        let caller = send(&mut cluster, at, "MULTI; GET n; FCALL f 1 x; EXEC");
        (0..20).for_each(|_| cluster.advance_one_hop());
        cluster.advance(2_000);
        let (read, called) = (cluster.nodes[at].text(reader), cluster.nodes[at].text(caller));
        assert!(read == "+OK|$-1|" || read.starts_with("+OK|-NOPERM"), "{hops}: {read}");
        assert!(
            ["*2|$-1|$3|one|", "*2|$1|1|$3|two|"].contains(&executed(&called)),
            "{hops}: {called}"
        );
    }
}

#[test]
fn a_user_that_is_deleted_and_created_again_loses_its_connections() {
    let mut cluster = cluster_of(3, 1);
    let create = "ACL SETUSER u on nopass +@all ~*";
    for lines in
        [format!("MULTI; ACL DELUSER u; {create}; EXEC"), format!("ACL DELUSER u; {create}")]
    {
        call(&mut cluster, 0, create);
        let client = send(&mut cluster, 2, "AUTH u any");
        call(&mut cluster, 0, "ACL SETUSER u -keys; ACL SETUSER other");
        assert!(!cluster.nodes[2].is_closed(client));
        cluster.isolate(2, true);
        cluster.advance(3_000);
        call(&mut cluster, 0, &lines);
        cluster.isolate(2, false);
        cluster.advance(3_000);
        assert!(cluster.nodes[2].is_closed(client), "{lines}");
    }
}

#[test]
fn each_fails_in_its_place_if_a_script_turns_out_to_use_an_eventual_key() {
    let mut cluster = super::eventual::three();
    let script = "EVAL \"return redis.call('GET', 'e:k')\" 0";
    call(&mut cluster, 0, "SET e:k old");
    let lines = format!("MULTI; ACL SETUSER new; {script}; EXEC; ACL USERS");
    assert_eq!(
        executed(&call(&mut cluster, 0, &lines)),
        "*2|-ERR Functions and users cannot be changed in a transaction|$3|old|*1|$7|default|"
    );
}

#[test]
fn in_a_static_cluster_each_fails_in_its_place() {
    for driver in [Driver::Client, Driver::Coordinator] {
        let (mut cluster, _) = distributed_txn::cluster_at(driver, 1);
        let replies = call(&mut cluster, 0, "MULTI; SET k v; FUNCTION FLUSH; EXEC");
        assert_eq!(
            executed(&replies),
            "*2|+OK|-ERR Functions and users cannot be changed in a transaction|"
        );
    }
}

#[test]
#[ignore = "long"]
fn a_revocation_replies_after_the_writes_under_way() {
    let load =
        r##"MULTI;FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)";"##;
    for (revocation, reply, (before, after), written) in [
        ("ACL DELUSER u", ":1|", ("", ""), "+OK|"),
        ("ACL SETUSER u -set", "+OK|", ("", ""), "+OK|"),
        ("ACL SETUSER u -set", "+OK|", ("", ";ACL WHOAMI"), "+OK|$1|u|"),
        ("ACL SETUSER u -set", "+OK|", (load, ";EXEC"), "*2|$1|l|+OK|"),
    ] {
        for (admin_at, worker) in [(0, 0), (1, 0), (1, 1)] {
            let mut cluster = Cluster::grown_from(Node::new(2));
            (0..2).for_each(|_| _ = cluster.join(0, 2));
            cluster.advance(20_000);
            let map = cluster.nodes[0].map().unwrap().clone();
            let meta = cluster.leader(map.meta).unwrap();
            // The write is slow on a link that the revocation does not use.
            let (key, leader) = (0..99)
                .map(|n| format!("k{n}"))
                .map(|key| {
                    let leader = cluster.leader(map.places().place(key.as_bytes()).shard).unwrap();
                    (key, leader)
                })
                .find(|it| it.1 != meta)
                .unwrap();
            let gateway = 3 - meta - leader;
            assert_eq!(call(&mut cluster, meta, "ACL SETUSER u on nopass ~* +@all"), "+OK|");
            let user = cluster.nodes[gateway].client_at(0);
            assert_eq!(cluster.run(gateway, user, &format!("AUTH u x\r\nSET {key} 0")), "+OK|+OK|");
            cluster.delay(gateway, leader, 400);
            cluster.run(gateway, user, &format!("{before}SET {key} 1{after}").replace(';', "\r\n"));
            let at = [meta, gateway][admin_at];
            let admin = cluster.nodes[at].client_at(worker);
            assert_eq!(cluster.wait(at, admin, revocation, WAIT_MS), reply);
            if before == load {
                // It has committed, but its reply waits until all nodes know the library.
                assert_eq!(call(&mut cluster, leader, &format!("GET {key}")), "$1|1|");
                cluster.advance(1_000);
            }
            assert_eq!(cluster.nodes[gateway].text(user), written);
        }
    }
}

#[test]
fn a_transaction_that_turns_events_off_sends_those_of_its_earlier_writes() {
    let mut node = Node::new(2);
    let (client, subscriber) = (node.client(), node.client());
    node.check(client, "CONFIG SET notify-keyspace-events EA", "+OK|");
    node.run(subscriber, "SUBSCRIBE __keyevent@0__:set __keyspace@0__:a");
    node.run(
        client,
        "MULTI\r\nSET a 1\r\nCONFIG SET notify-keyspace-events \"\"\r\nEXEC\r\nSET b 1",
    );
    assert_eq!(node.text(subscriber), "*3|$7|message|$18|__keyevent@0__:set|$1|a|");
}

#[test]
fn a_standalone_node_answers_the_revocation_of_a_busy_user() {
    let mut node = Node::new(3);
    let (admin, user, key) = (node.client_at(0), node.client_at(1), node.key_at(2, "k"));
    node.check(admin, "ACL SETUSER u on nopass ~* +@all", "+OK|");
    node.check(user, "AUTH u x", "+OK|");
    node.feed(admin, b"ACL SETUSER u -incr\r\n");
    for _ in 0..20 {
        node.feed(user, format!("INCR {key}\r\n").as_bytes());
        node.deliver();
        node.sync();
    }
    node.advance(100);
    assert_eq!(node.text(admin), "+OK|");
}

#[test]
fn a_revocation_does_not_wait_for_a_client_in_wait() {
    let mut cluster = Cluster::grown_from(Node::new(2));
    let (admin, user) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    assert_eq!(call(&mut cluster, 0, "ACL SETUSER u on nopass ~* +set +wait"), "+OK|");
    assert_eq!(cluster.run(0, user, "AUTH u x\r\nSET k 1\r\nWAIT 3 0"), "+OK|+OK|");
    assert_eq!(cluster.wait(0, admin, "ACL SETUSER u +get", 100), "+OK|");
}

#[test]
fn simultaneous_changes_in_a_static_cluster_reach_every_node() {
    let mut cluster = Cluster::new(3, 1, 2);
    cluster.elect();
    let names = ["one", "two"];
    for at in 0..3 {
        let load = |name| {
            let function = format!("redis.register_function('{name}', function() return {at} end)");
            format!("FUNCTION LOAD REPLACE \"#!lua name={name}\\n{function}\"\r\n")
        };
        let (node, lines) = (&mut cluster.nodes[at], names.map(load));
        let clients = names.map(|_| node.client());
        let inputs = clients.iter().zip(&lines);
        let inputs = inputs.map(|(&conn, line)| Event::Received { conn, bytes: line.as_bytes() });
        node.turn(0, inputs.collect());
        cluster.advance(2_000);
        for (client, name) in clients.into_iter().zip(names) {
            assert_eq!(cluster.nodes[at].text(client), format!("$3|{name}|"));
            for other in 0..3 {
                let reader = cluster.nodes[other].client();
                let listed = cluster.run(
                    other,
                    reader,
                    &format!("FUNCTION LIST LIBRARYNAME {name} WITHCODE"),
                );
                assert!(listed.contains(&format!("return {at} end")), "node {other}: {listed}");
            }
        }
    }
}

#[test]
fn a_command_that_changes_nothing_waits_until_what_it_found_is_durable() {
    let library = load("", "one");
    let in_transaction = |line: &str| format!("MULTI\r\n{line}\r\nEXEC");
    for (first, second, reply) in [
        ("DEL k".into(), "DEL k", ":0|"),
        ("FLUSHALL".into(), "UNLINK k", ":0|"),
        ("DEL k".into(), "SUNIONSTORE k {k}empty", ":0|"),
        ("ACL SETUSER u off".into(), "ACL SETUSER u off", "+OK|"),
        (in_transaction("ACL DELUSER u"), "ACL DELUSER u", ":0|"),
        (in_transaction(&library), &library, "-ERR Library 'lib' already exists|"),
    ] {
        for workers in [1, 2] {
            let mut node = Node::new(workers);
            let (one, other) = (node.client(), node.client());
            node.check(one, "SET k 1\r\nACL SETUSER u on", "+OK|+OK|");
            node.manual_sync = true;
            node.feed(one, format!("{first}\r\n").as_bytes());
            node.settle();
            assert_eq!(node.text(one).replace("+OK|+QUEUED|", ""), "", "{first}");
            node.check(other, second, "");
            node.manual_sync = false;
            node.sync();
            node.advance(100);
            assert_eq!(node.text(other), reply, "{second}");
            assert_ne!(node.text(one), "", "{first}");
        }
    }
}

#[test]
fn stored_definitions_replace_an_older_leader_s_answer_of_the_same_version() {
    let mut cluster = Cluster::new(3, 2, 1);
    let leader = cluster.leader(0).unwrap();
    let (follower, client) = ((leader + 1) % 3, cluster.nodes[leader].client());
    let known =
        |cluster: &Cluster| cluster.nodes[leader].workers[0].state.cx.functions.known.clone();
    assert_eq!(cluster.wait(leader, client, &load("", "one"), WAIT_MS), "$3|lib|");
    let mut answer = known(&cluster);
    cluster.isolate(follower, true);
    assert_eq!(cluster.wait(leader, client, &load("REPLACE", "two"), WAIT_MS), "$3|lib|");
    answer.version = known(&cluster).version;
    for worker in [0, 1] {
        let message = Box::new(Message::Functions(answer.clone()));
        cluster.nodes[follower].turn(worker, vec![Event::Message { from: 1 - worker, message }]);
    }
    cluster.isolate(follower, false);
    cluster.advance(3_000);
    for worker in [0, 1] {
        let reader = cluster.nodes[follower].client_at(worker);
        let listed = cluster.run(follower, reader, "FUNCTION LIST WITHCODE");
        assert!(listed.contains("return 'two'"), "worker {worker}: {listed}");
    }
}
