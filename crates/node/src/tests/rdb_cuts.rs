//! The cut that an RDB file shows, and a node that follows a Redis server.

use crate::testing::{Node, SHARDS};
use quorate_base::Prng;
use quorate_data::keyspace::export::{StoredElements, each_key};
use quorate_data::value::entry::Entry;
use quorate_protocol::event::Event;
use quorate_protocol::redis_sync::{SourceFacts, SyncTask};
use std::collections::BTreeMap;

fn cut(node: &mut Node, on: bool) {
    for worker in 0..node.workers.len() as u16 {
        node.turn(worker, vec![Event::Cut { number: on.then_some(1) }]);
    }
}

/// The keys of all tables that were handed out.
fn exported(node: &mut Node) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut keys = BTreeMap::new();
    for cut in std::mem::take(&mut node.cuts) {
        let mut note = |entry: &Entry, _: &StoredElements<'_>| {
            let value = entry.value().expect("a string");
            keys.insert(entry.key().to_vec(), value.to_vec()).is_none()
        };
        each_key(&*cut.table, 0, &mut note).unwrap();
    }
    keys
}

#[test]
#[ignore = "long"]
fn a_cut_is_consistent_across_shards() {
    for seed in 0..30 {
        let mut node = Node::new(3);
        node.shuffle = Some(Prng::new(seed));
        let clients = [node.client(), node.client(), node.client()];
        // Transactions over all shards, before and while the cut is made.
        for n in 0..60 {
            if n == 20 + seed % 7 {
                cut(&mut node, true);
            }
            let pairs = (0..20).map(|key| format!(" key{key} {n}")).collect::<String>();
            node.feed(clients[n as usize % 3], format!("MSET{pairs}\r\n").as_bytes());
            if n % 5 == seed % 5 {
                node.settle();
            }
        }
        node.settle();
        node.advance(1_000);
        clients.iter().for_each(|client| drop(node.take(*client)));
        assert_eq!(node.cuts.len(), SHARDS as usize, "seed {seed}");
        let keys = exported(&mut node);
        let first = keys.values().next().expect("there were some").clone();
        assert_eq!(keys.len(), 20, "seed {seed}");
        assert!(keys.values().all(|value| *value == first), "seed {seed}: {keys:?}");
        cut(&mut node, false);
        node.check(clients[0], "DBSIZE", ":20|");
    }
}

#[test]
#[ignore = "long"]
fn a_cut_waits_for_flushes_and_the_next_ones_for_it() {
    let mut node = Node::new(2);
    let client = node.client();
    for n in 0..3_000 {
        node.feed(client, format!("SET {n} {}\r\n", "x".repeat(1_000)).as_bytes());
        if n % 20 == 0 {
            node.settle();
        }
    }
    cut(&mut node, true);
    node.settle();
    node.advance(1_000);
    assert!((2_900..=3_000).contains(&exported(&mut node).len()));
    cut(&mut node, false);
    cut(&mut node, true);
    node.settle();
    node.advance(1_000);
    assert_eq!(exported(&mut node).len(), 3_000);
}

fn follow(node: &mut Node, facts: Option<&SourceFacts>) {
    let runtime = node.client();
    node.turn(node.worker_of(runtime), vec![Event::Trusted { conn: runtime }]);
    let source = facts.map_or("NO ONE".into(), |it| format!("{} {}", it.host, it.port));
    node.check(runtime, &format!("REPLICAOF {source}"), "+OK|");
    for (worker, facts) in (0..node.workers.len() as u16).zip(facts.into_iter().cycle()) {
        node.turn(worker, vec![Event::Following(Box::new(facts.clone()))]);
    }
}

#[test]
fn the_runtime_keeps_its_rights_when_users_change() {
    let mut node = Node::new(1);
    let (client, outside) = (node.client(), node.client());
    node.turn(0, vec![Event::Trusted { conn: outside }]);
    node.check(client, "ACL SETUSER default resetpass >secret", "+OK|");
    node.check(outside, "SET a 1", "+OK|");
}

#[test]
fn a_cut_has_the_database_numbers_and_libraries_of_its_moment() {
    let mut node = Node::with_databases(2);
    let client = node.client();
    let library = "#!lua name=lib\nredis.register_function('f', function() end)";
    assert_eq!(node.ask(client, &["FUNCTION", "LOAD", library]), "$3|lib|");
    node.check(client, "SET a 0\r\nSELECT 1\r\nSET a 1", "+OK|+OK|+OK|");
    // The flushes of these writes wait for the journal, and so end after the swap.
    node.manual_sync = true;
    let writers = [node.client(), node.client()];
    node.run(writers[0], "SET b 0");
    cut(&mut node, true);
    node.settle();
    node.run(writers[1], "SWAPDB 0 1");
    node.run(client, "FUNCTION FLUSH");
    node.manual_sync = false;
    node.settle();
    node.advance(1_000);
    assert_eq!([node.text(writers[1]), node.text(client)], ["+OK|", "+OK|"]);
    assert_eq!(node.cuts.len(), node.config.map.user_shards().count());
    for table in &node.cuts {
        assert_eq!((table.database, table.cut.definitions.libraries.0.len()), (table.inside, 1));
    }
}

#[test]
fn the_last_save_restarts_pops_and_waits_only_for_writes() {
    let mut node = Node::new(2);
    let [popper, reader, admin, saver] = [0; 4].map(|at| node.client_at(at));
    node.turn(0, vec![Event::Trusted { conn: saver }]);
    let key = node.key_at(1, "k");
    node.check(popper, &format!("BLPOP {key} 0"), "");
    node.check(reader, &format!("XREAD BLOCK 0 STREAMS {key} $"), "");
    node.check(admin, "QUORATE CLUSTER TOKEN", "");
    node.check(saver, "REPLCONF HOLD-WRITES", "");
    node.advance(100);
    assert_eq!([node.text(saver), node.text(popper)], ["+OK|", ""]);
    assert!(node.run(saver, "INFO clients").contains("|blocked_clients:1|"));
}

#[test]
fn the_last_save_waits_for_slow_writes_or_fails() {
    for (delay_ms, reply) in [(5_000, "+OK|"), (61_000, "-ERR commands that began earlier")] {
        let mut node = Node::new(2);
        let [writer, admin, saver] = [0; 3].map(|at| node.client_at(at));
        node.turn(0, vec![Event::Trusted { conn: saver }]);
        node.manual_sync = true;
        let key = node.key_at(1, "k");
        node.check(writer, &format!("INCR {key}"), "");
        node.check(admin, "SHUTDOWN SAVE", "");
        node.check(saver, "REPLCONF HOLD-WRITES", "");
        node.check(writer, &format!("INCR {key}"), "");
        node.advance(delay_ms);
        let early = node.text(saver);
        assert_eq!(early.is_empty(), reply == "+OK|", "{early}");
        node.manual_sync = false;
        node.settle();
        node.advance(100);
        assert!((early + &node.text(saver)).starts_with(reply));
        assert_eq!(node.text(writer), ":1|");
    }
}

#[test]
fn a_followers_clients_change_their_own_libraries_but_not_the_sources() {
    let mut node = Node::new(2);
    let (client, source) = (node.client(), node.client());
    node.turn(node.worker_of(source), vec![Event::Trusted { conn: source }]);
    follow(&mut node, Some(&SourceFacts { host: "old".into(), port: 6379, ..Default::default() }));
    let load = |node: &mut Node, conn, name: &str, result: u8| {
        let code = format!(
            "#!lua name={name}\nredis.register_function{{function_name = '{name}', \
             flags = {{'no-writes'}}, callback = function() return {result} end}}"
        );
        node.ask(conn, &["FUNCTION", "LOAD", "REPLACE", &code])
    };
    let refused =
        "-READONLY the libraries of the followed server cannot be changed before the cutover|";
    node.check(client, "FUNCTION FLUSH", "+OK|");
    assert_eq!(load(&mut node, source, "old", 1), "$3|old|");
    for result in [1, 2] {
        assert_eq!(load(&mut node, client, "own", result), "$3|own|");
        node.check(client, "FCALL_RO own 0", &format!(":{result}|"));
    }
    // Loading the same code again does not make the library the client's.
    assert_eq!(load(&mut node, client, "old", 1), "$3|old|");
    assert_eq!(load(&mut node, client, "old", 2), refused);
    node.check(client, "FUNCTION DELETE old", refused);
    node.check(client, "FUNCTION FLUSH", refused);
    node.check(client, "MULTI", "+OK|");
    node.check(client, "FUNCTION DELETE old", "+QUEUED|");
    node.check(client, "FUNCTION DELETE own", "+QUEUED|");
    node.check(client, "EXEC", &format!("*2|{refused}+OK|"));
    node.check(client, "FCALL_RO old 0", ":1|");
    // The source takes over a name.
    assert_eq!(load(&mut node, client, "own", 3), "$3|own|");
    assert_eq!(load(&mut node, source, "own", 4), "$3|own|");
    node.check(client, "FUNCTION DELETE own", refused);
    follow(&mut node, None);
    node.check(client, "FUNCTION FLUSH", "+OK|");
}

#[test]
fn only_its_source_changes_what_a_follower_has() {
    let mut node = Node::new(2);
    let (client, source) = (node.client(), node.client());
    node.turn(node.worker_of(source), vec![Event::Trusted { conn: source }]);
    node.check(client, "MULTI", "+OK|");
    node.check(client, "SET early 1", "+QUEUED|");
    let facts = SourceFacts {
        host: "old".into(),
        port: 6379,
        id: "a".into(),
        offset: 7,
        ..Default::default()
    };
    follow(&mut node, Some(&facts));
    let refused = "READONLY You can't write against a read only replica.|";
    node.check(client, "EXEC", &format!("-EXECABORT Transaction discarded because of: {refused}"));
    node.check(client, "SET a 1", &format!("-{refused}"));
    assert!(node.run(client, "EVAL \"redis.call('DEL',1)\" 0").starts_with("-READONLY"));
    node.check(client, "EVAL \"return 1\" 0", ":1|");
    // Keys expire only when the source deletes them.
    node.check(source, "SET a 1 PX 5", "+OK|");
    node.advance(10_000);
    node.check(source, "INCR a", ":2|");
    node.check(client, "GET a", "$-1|");
    node.check(source, "SYNC|SCAN 0", "*2|$1|0|*1|$1|a|");
    node.check(client, "ROLE", "*5|$5|slave|$3|old|:6379|$7|connect|:7|");
    let text = node.run(client, "INFO replication");
    for line in ["role:slave", "master_host:old", "master_link_status:down", "slave_repl_offset:7"]
    {
        assert!(text.contains(&format!("|{line}|")), "{line}: {text}");
    }
    follow(&mut node, None);
    node.check(client, "GET a", "$-1|");
    node.check(client, "SET a 1", "+OK|");
}

#[test]
fn replicaof_and_save_go_to_the_runtime() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "REPLICAOF NO ONE", "+OK|");
    node.check(client, "REPLICAOF host x", "-ERR Invalid master port|");
    node.check(client, "REPLICAOF host 1 now", "-ERR syntax error|");
    node.check(client, "REPLICAOF host 1 REPLACE", "");
    let Some((_, reply_id, SyncTask::Follow(source))) = node.tasks.pop() else {
        panic!("nobody was asked")
    };
    assert_eq!((source.host.as_str(), source.port, source.replaces), ("host", 1, true));
    node.turn(0, vec![Event::Controlled { conn: client, reply_id, reply: b"+OK\r\n".to_vec() }]);
    assert_eq!(node.text(client), "+OK|");
    node.check(client, "BGSAVE now", "-ERR syntax error|");
    node.check(client, "SAVE", "");
    assert!(matches!(node.tasks.pop(), Some((_, _, SyncTask::Save { waits: true }))));
}
