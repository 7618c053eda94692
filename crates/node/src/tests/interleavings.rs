//! Meetings of two rare things, each of which once left something waiting for ever.

use super::distributed_txn::Driver;
use crate::testing::Node;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability, Space};
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_node_admin::layers::replica::stop_serving;
use quorate_protocol::event::{Effect, Event};

/// An empty node of which all shards have this durability.
fn node(workers: u16, durability: Durability) -> Node {
    let config = Config::clone(&Node::new(workers).config);
    let spaces = vec![Space { name: "default".into(), durability, ..Space::default() }];
    Node::with_config(Config { spaces, ..config })
}

fn stop(node: &mut Node) {
    for worker in 0..node.workers.len() as u16 {
        node.turn(worker, vec![Event::Shutdown]);
    }
}

#[track_caller]
fn assert_stopped(node: &mut Node) {
    node.settle();
    node.advance(1_000);
    assert!(node.workers.iter().all(crate::Worker::is_stopped), "a worker does not stop");
}

#[test]
fn a_write_in_the_turn_of_the_shutdown_is_flushed() {
    let mut node = Node::new(1);
    let client = node.client();
    let set = Event::Received { conn: client, bytes: b"SET k v\r\n" };
    node.turn(0, vec![set, Event::Shutdown]);
    assert_stopped(&mut node);
    assert_eq!(node.text(client), "+OK|");
}

#[test]
fn a_shard_that_was_lent_at_the_shutdown_is_flushed() {
    for workers in [2, 4] {
        for deliveries in 0..12 {
            let mut node = Node::new(workers);
            let keys: Vec<String> = (0..workers).map(|w| node.key_at(w, "k")).collect();
            let clients: Vec<_> = (0..workers).map(|w| node.client_at(w)).collect();
            let pairs: Vec<String> = keys.iter().map(|key| format!("{key} v")).collect();
            for &client in &clients {
                node.feed(client, format!("MSET {}\r\n", pairs.join(" ")).as_bytes());
            }
            for _ in 0..deliveries {
                node.deliver();
            }
            stop(&mut node);
            assert_stopped(&mut node);
        }
    }
}

#[test]
fn a_stop_does_not_wait_for_ever_for_a_slow_disk() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SET k v", "+OK|");
    let (now, mut effects) = (node.now, Vec::new());
    node.workers[0].step(now, Event::Shutdown, &mut effects);
    node.workers[0].end_turn(now, &mut effects);
    assert!(matches!(effects[..], [Effect::Flush(_)]), "{effects:?}");
    // And nobody carries that out.
    node.advance(9_900);
    assert!(!node.workers[0].is_stopped());
    node.advance(100);
    assert!(node.workers[0].is_stopped());
    node.restart();
    let client = node.client();
    node.check(client, "GET k", "$1|v|");
}

#[test]
fn a_relaxed_shard_is_lent_after_the_turn_that_changed_it() {
    let mut node = node(2, Durability::Relaxed);
    let (client, other) = (node.client_at(0), node.client_at(1));
    let (a, b) = (node.key_at(0, "a"), node.key_at(1, "b"));
    node.feed(other, format!("MSET {a} 1 {b} 1\r\n").as_bytes());
    let (from, to, message) = node.mail.pop_front().expect("a shard is borrowed");
    let set = format!("SET {a} 2\r\n");
    let set = Event::Received { conn: client, bytes: set.as_bytes() };
    node.turn(to, vec![set, Event::Message { from, message }]);
    node.settle();
    assert_eq!((node.text(client), node.text(other)), ("+OK|".into(), "+OK|".into()));
    node.check(client, &format!("GET {a}"), "$1|1|");
}

#[test]
#[ignore = "long"]
fn clients_that_wake_each_other_do_so_one_after_the_other() {
    const CLIENTS: usize = 3_000;
    let mut node = Node::new(1);
    for n in 0..CLIENTS {
        let client = node.client();
        node.feed(client, format!("BLPOP q{n} 0\r\nLPUSH q{} x\r\n", n + 1).as_bytes());
    }
    let client = node.client();
    node.check(client, "LPUSH q0 x", ":1|");
    node.check(client, &format!("LLEN q{CLIENTS}"), ":1|");
}

#[test]
fn a_cold_shard_leaves_memory_though_it_changed_in_that_turn() {
    let config = Config::clone(&Node::with_shards(1, 1).config);
    let mut node = Node::with_config(Config { memory_bytes_max: 1 << 16, ..config });
    let client = node.client();
    for n in 0..100 {
        node.now.mono += 100;
        let set = format!("SET k{n} {}\r\n", "v".repeat(1_000));
        let set = Event::Received { conn: client, bytes: set.as_bytes() };
        node.turn(0, vec![set, Event::Tick]);
        node.settle();
    }
    let has_left = (0..20).any(|_| {
        node.advance(100);
        let worker = &node.workers[0];
        worker.state.replicas.shards.db.iter().map(|k| k.memory_bytes() as u64).sum::<u64>()
            < 1 << 16
    });
    assert!(has_left, "everything stays in memory");
}

#[test]
fn a_turn_that_changes_much_becomes_several_frames() {
    let mut node = Node::new(1);
    node.manual_sync = true;
    let client = node.client();
    node.feed(client, b"SETRANGE a 2000000 x\r\nSETRANGE b 2000000 x\r\nSTRLEN a\r\n");
    assert_eq!((node.unsynced(), node.text(client)), (2, String::new()));
    node.sync();
    assert_eq!(node.text(client), ":2000001|:2000001|:2000001|");
}

#[test]
fn a_transaction_is_one_frame_or_none_if_it_is_too_long() {
    let too_long = "-EXECABORT Transaction discarded because of: ERR The transaction has changed";
    for (writes, frames, expected) in [(2, 2, "*3|:5000001|:5000001|$-1|"), (3, 1, too_long)] {
        let mut node = Node::new(1);
        node.manual_sync = true;
        let client = node.client();
        let sets: String = (0..writes).map(|n| format!("SETRANGE k{n} 5000000 x\r\n")).collect();
        node.feed(
            client,
            format!("SETRANGE a 2000000 x\r\nMULTI\r\n{sets}GET z\r\nEXEC\r\n").as_bytes(),
        );
        assert_eq!(node.unsynced(), frames);
        node.sync();
        let reply = node.text(client);
        assert!(reply.contains(&format!("+QUEUED|{expected}")), "{reply}");
    }
}

#[test]
fn a_copy_that_no_frame_could_hold_is_refused() {
    let mut node = Node::new(2);
    for worker in &mut node.workers {
        worker.state.cx.settings.command_bytes_max = 10_000;
    }
    let client = node.client_at(0);
    let (here, there) = (node.key_at(0, "k"), node.key_at(1, "k"));
    node.check(client, &format!("SETRANGE {here} 20000 x"), ":20001|");
    for line in [format!("COPY {here} {there}"), format!("RENAME {here} {there}")] {
        let reply = node.run(client, &line);
        assert!(reply.starts_with("-ERR The command would change 201"), "{reply}");
    }
    let refused = node.run(client, &format!("COPY {here} {there}"));
    let transaction = format!("MULTI\r\nCOPY {here} {there}\r\nGET {there}\r\nEXEC");
    let aborted = format!("-EXECABORT Transaction discarded because of: {}", &refused[1..]);
    node.check(client, &transaction, &format!("+OK|+QUEUED|+QUEUED|{aborted}"));
    node.restart();
    let client = node.client();
    node.check(client, &format!("STRLEN {here}"), ":20001|");
    node.check(client, &format!("EXISTS {there}"), ":0|");
}

#[test]
fn a_transaction_is_queued_up_to_a_bound() {
    let config = Config::clone(&Node::new(1).config);
    let mut node = Node::with_config(Config { query_buffer_bytes_max: 10_000, ..config });
    let client = node.client();
    node.check(client, "MULTI", "+OK|");
    let set = format!("SET k {}", "v".repeat(4_000));
    node.check(client, &set, "+QUEUED|");
    node.check(client, &set, "+QUEUED|");
    let refused = "-ERR The transaction is too long: split it into smaller ones|";
    node.check(client, &set, refused);
    node.check(client, "EXEC", "-EXECABORT Transaction discarded because of previous errors.|");
    node.check(client, "EXISTS k", ":0|");
}

#[test]
fn a_client_is_not_read_while_other_workers_owe_it_much() {
    let mut node = Node::new(2);
    let client = node.client_at(0);
    let set = format!("SET {} {}\r\n", node.key_at(1, "k"), "v".repeat(60_000));
    let mut sent = 0;
    while node.workers[0].wants_input(client) {
        assert!(sent < 1_000, "nothing stops the client");
        node.feed(client, set.as_bytes());
        sent += 1;
    }
    node.settle();
    assert!(node.workers[0].wants_input(client));
    assert_eq!(node.text(client), "+OK|".repeat(sent));
}

#[test]
fn what_a_client_sent_before_it_closed_its_side_is_answered() {
    let mut node = Node::new(2);
    node.manual_sync = true;
    let client = node.client_at(0);
    let (a, b) = (node.key_at(0, "a"), node.key_at(1, "b"));
    node.feed(client, format!("MSET {a} 1 {b} 1\r\nSET {b} 2\r\nGET {b}\r\nGE").as_bytes());
    node.end(client);
    node.settle();
    assert!(!node.is_closed(client));
    node.manual_sync = false;
    node.settle();
    assert_eq!(node.text(client), "+OK|+OK|$1|2|");
    assert!(node.is_closed(client));
}

#[test]
fn a_client_that_closed_its_side_does_not_wait_for_a_key() {
    for (worker, keys) in [(0, "k"), (0, "k l m n o p q r"), (1, "k"), (1, "k l m n o p q r")] {
        for ends_first in [false, true] {
            let mut node = Node::new(2);
            let client = node.client_at(worker);
            node.feed(client, format!("MGET {keys}\r\nBLPOP {keys} 0\r\n").as_bytes());
            if !ends_first {
                node.settle();
            }
            node.end(client);
            node.settle();
            assert!(node.is_closed(client), "{worker} {keys}");
            assert!(
                node.workers.iter().all(|w| w.state.executor.jobs.by_id.is_empty()
                    && w.state.cx.metrics.stats.blocked == 0)
            );
            let other = node.client();
            node.check(other, "RPUSH k v", ":1|");
        }
    }
}

#[test]
fn a_subscriber_that_does_not_read_is_closed_whatever_it_waits_for() {
    let mut node = Node::new(2);
    let (subscriber, publisher) = (node.client_at(0), node.client_at(1));
    node.feed(subscriber, b"HELLO 3\r\nSUBSCRIBE c\r\nBLPOP k 0\r\n");
    node.settle();
    node.turn(0, vec![Event::Backlog { conn: subscriber, bytes: 64 << 20, shared: 0 }]);
    node.check(publisher, "PUBLISH c m", ":1|");
    assert!(node.is_closed(subscriber));
    assert!(node.workers.iter().all(|worker| worker.state.executor.jobs.by_id.is_empty()));
    node.check(publisher, "PUBLISH c m", ":0|");
}

#[test]
fn what_a_client_publishes_to_itself_comes_after_the_reply() {
    for workers in [1, 2] {
        let mut node = Node::new(workers);
        let client = node.client();
        node.run(client, "HELLO 3");
        node.run(client, "SUBSCRIBE c");
        let message = ">3|$7|message|$1|c|$1|m|";
        node.check(client, "PUBLISH c m", &format!(":1|{message}"));
        let lines = "SET k 1\r\nMULTI\r\nPUBLISH c m\r\nGET k\r\nEXEC\r\nPING";
        let replies = format!("+OK|+OK|+QUEUED|+QUEUED|*2|:1|$1|1|{message}+PONG|");
        node.check(client, lines, &replies);
        let script = "EVAL \"return redis.call('PUBLISH', 'c', 'm')\" 0";
        node.check(client, script, &format!(":1|{message}"));
    }
}

#[test]
fn http_requests_are_no_commands() {
    for line in ["POST / HTTP/1.1", "Host: localhost:6379"] {
        let mut node = Node::new(1);
        let client = node.client();
        node.check(client, &format!("{line}\r\nSET k v"), "");
        assert!(node.is_closed(client));
        let other = node.client();
        node.check(other, "GET k", "$-1|");
    }
}

#[test]
fn watching_sees_what_redis_would_let_it_see() {
    let stream = "XADD k 1-1 f v\r\nXGROUP CREATE k g 0";
    let pending = "XADD k 1-1 f v\r\nXGROUP CREATE k g 0\r\nXREADGROUP GROUP g c STREAMS k >";
    for (setup, change, seen) in [
        ("SET other 1", "FLUSHALL", false),
        ("SET other 1", "FLUSHDB", false),
        ("SET k 1", "FLUSHALL", true),
        ("DEL k", "SET k 1\r\nFLUSHALL", true),
        ("XADD k 1-1 f v", "XGROUP CREATE k g 0", false),
        ("DEL k", "XGROUP CREATE k g 0 MKSTREAM", true),
        (stream, "XGROUP SETID k g 1-1", false),
        (stream, "XGROUP DESTROY k g", false),
        (stream, "XGROUP CREATECONSUMER k g c", false),
        (stream, "XREADGROUP GROUP g c STREAMS k >", false),
        (stream, "XSETID k 5-5", false),
        (stream, "XADD k 2-1 f v", true),
        (stream, "XDEL k 1-1", true),
        (stream, "XTRIM k MAXLEN 0", true),
        // Redis takes this for a change as well.
        ("RPUSH k a b", "LTRIM k 0 -1", false),
        ("RPUSH k a b", "LTRIM k 0 0", true),
        (pending, "XGROUP DELCONSUMER k g c", false),
        (pending, "XACK k g 1-1", false),
        (pending, "XCLAIM k g d 0 1-1", false),
        (pending, "XAUTOCLAIM k g d 0 0", false),
    ] {
        for flushed in [false, true] {
            let mut node = Node::new(1);
            let (client, other) = (node.client(), node.client());
            node.run(client, setup);
            if flushed {
                // Now only the tables know the keys.
                for shard in 0..crate::testing::SHARDS {
                    node.turn(0, vec![Event::FlushWanted { shard }]);
                }
                node.advance(100);
                node.restart();
            }
            let (client, other) =
                if flushed { (node.client(), node.client()) } else { (client, other) };
            node.check(client, "WATCH k", "+OK|");
            let reply = node.run(other, change);
            assert!(!reply.contains("-ERR"), "{change}: {reply}");
            let exec = if seen { "*-1|" } else { "*1|+PONG|" };
            node.check(client, "MULTI\r\nPING\r\nEXEC", &format!("+OK|+QUEUED|{exec}"));
        }
    }
}

#[test]
fn a_group_that_is_destroyed_ends_the_wait_for_its_entries() {
    let mut node = Node::new(1);
    let (client, other) = (node.client(), node.client());
    node.check(other, "XGROUP CREATE k g 0 MKSTREAM", "+OK|");
    node.check(client, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >", "");
    node.check(other, "XGROUP DESTROY k g", ":1|");
    let reply = node.text(client);
    assert!(reply.starts_with("-NOGROUP"), "{reply}");
}

#[test]
fn each_space_has_its_own_durability() {
    for (default, own) in
        [(Durability::Sync, Durability::Relaxed), (Durability::Relaxed, Durability::Sync)]
    {
        let space = |id, prefix: &str, first| SpaceShards::equal(id, prefix, first, 4);
        let config = Config::clone(&Node::new(1).config);
        let mut node = Node::with_config(Config {
            map: SpaceMap::new(vec![space(0, "", 0), space(1, "cache:", 4)], 7),
            spaces: [("default", default), ("cache", own)]
                .map(|(name, durability)| Space {
                    name: name.into(),
                    durability,
                    ..Space::default()
                })
                .into(),
            ..config
        });
        node.manual_sync = true;
        let client = node.client();
        for n in 0..20 {
            for (key, durability) in [
                (format!("{n}"), default),
                (format!("cache:{n}"), own),
                (format!("cach{n}"), default),
            ] {
                let line = format!("SET {key} 1");
                let frames = node.unsynced();
                match durability {
                    Durability::Relaxed => node.check(client, &line, "+OK|"),
                    Durability::Sync => node.check(client, &line, ""),
                }
                assert_eq!(node.unsynced(), frames + 1, "it goes to the journal in any case");
                node.sync();
                node.take(client);
            }
        }
        // A command that touches both waits for the disk.
        node.check(client, "MSET both 1 cache:both 1", "");
        node.sync();
        assert_eq!(node.text(client), "+OK|");
    }
}

/// Seed 741190 of the simulator: a refusal came for the round that the gateway was about to begin.
#[test]
fn a_gateway_goes_on_when_its_leader_has_stopped_serving_several_times() {
    let (mut cluster, clients) = super::distributed_txn::cluster(1);
    let key = super::distributed_txn::key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    let at = (leader + 1) % 3;
    assert_eq!(cluster.wait(at, clients[at], &format!("SET {key} 1"), 1_000), "+OK|");
    for _ in 0..3 {
        stop_serving(&mut cluster.nodes[leader].workers[0].state, 0);
    }
    cluster.advance(100);
    assert_eq!(cluster.wait(at, clients[at], &format!("SET {key} 2"), 1_000), "+OK|");
}

/// The shard had dropped the session of the write, and executed the read behind it first.
#[test]
#[ignore = "long"]
fn a_pipeline_stays_in_order_when_its_session_was_dropped() {
    let (mut cluster, clients) = super::distributed_txn::cluster(1);
    let key = super::distributed_txn::key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    let (at, other) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(cluster.wait(at, clients[at], &format!("SET {key} 1"), 1_000), "+OK|");
    cluster.advance(11 * 60 * 1_000);
    assert_eq!(cluster.wait(other, clients[other], &format!("SET {key} 1"), 1_000), "+OK|");
    let pipeline = (2..5).map(|n| format!("SET {key} {n}\r\nGET {key}\r\n"));
    let pipeline: Vec<String> = pipeline.collect();
    cluster.nodes[at].feed(clients[at], pipeline.concat().as_bytes());
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[at].text(clients[at]), "+OK|$1|2|+OK|$1|3|+OK|$1|4|");
}

/// The leader returns a script that needs another shard's key, and a link failure loses that reply.
#[test]
#[ignore = "long"]
fn a_static_cluster_answers_a_returned_script_that_was_resent() {
    let mut has_held = false;
    let drivers = [Driver::Client, Driver::Coordinator];
    for (driver, batches) in
        drivers.into_iter().flat_map(|driver| (0..8).map(move |it| (driver, it)))
    {
        let (mut cluster, clients) = super::distributed_txn::cluster_at(driver, 1);
        let [key, other] = [0, 1].map(|shard| super::distributed_txn::key_in(&cluster, "k", shard));
        let leader = cluster.leader(0).unwrap();
        let at = (leader + 1) % 3;
        assert_eq!(cluster.wait(at, clients[at], &format!("SET {key} 1"), 1_000), "+OK|");
        let line = format!("EVAL \"return redis.call('INCR', '{other}')\" 1 {key}\r\n");
        cluster.nodes[at].feed(clients[at], line.as_bytes());
        (0..batches).for_each(|_| _ = cluster.deliver_one());
        cluster.cut(at, leader, true);
        cluster.advance(20);
        cluster.cut(at, leader, false);
        cluster.advance(1_000);
        assert_eq!(cluster.nodes[at].text(clients[at]), ":1|", "after {batches} batches");
        has_held |= super::distributed_txn::reached(&cluster, RarePath::TransactionMoved) > 0;
    }
    assert!(has_held);
}

/// Uncommitted entries are in no table and would keep the shared journal from being trimmed.
#[test]
fn a_shard_without_a_majority_keeps_no_old_segments() {
    let (mut cluster, clients) = super::distributed_txn::cluster(1);
    let key = super::distributed_txn::key_in(&cluster, "k", 0);
    let at = cluster.leader(0).unwrap();
    assert_eq!(cluster.wait(at, clients[at], &format!("SET {key} 1"), 1_000), "+OK|");
    cluster.cut(at, (at + 1) % 3, true);
    cluster.nodes[at].feed(clients[at], format!("SET {key} 2\r\n").as_bytes());
    cluster.cut(at, (at + 2) % 3, true);
    cluster.advance(10_000);
    for _ in 0..3 {
        cluster.nodes[at].turn(0, vec![Event::FlushWanted { shard: 0 }]);
        cluster.advance(1_000);
    }
    assert!(cluster.nodes[at].workers[0].reached().count(RarePath::WrittenAgain) > 0);
    cluster.crash(at);
    cluster.restart(at);
    cluster.isolate(at, false);
    cluster.advance(3_000);
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.wait(at, client, &format!("APPEND {key} x"), 3_000), ":2|");
}

#[test]
fn a_reply_that_is_skipped_is_that_of_the_next_command_though_it_waits() {
    let mut node = Node::new(1);
    let (client, other) = (node.client(), node.client());
    node.check(other, "CLIENT PAUSE 500 WRITE", "+OK|");
    node.check(client, "CLIENT REPLY SKIP\r\nSET k 1\r\nGET none", "");
    node.advance(1_000);
    assert_eq!(node.text(client), "$-1|");
    node.check(client, "GET k", "$1|1|");
}

#[test]
fn scripts_cannot_call_what_is_answered_later() {
    for in_cluster in [false, true] {
        let (mut cluster, clients) = super::distributed_txn::cluster(1);
        let mut alone = Node::new(1);
        let (node, client) = match in_cluster {
            true => (&mut cluster.nodes[0], clients[0]),
            false => {
                let client = alone.client();
                (&mut alone, client)
            }
        };
        for called in ["'QUORATE','CLUSTER','TOKEN'", "'QUORATE','STATUS'"] {
            let reply = node.run(client, &format!("EVAL \"return redis.call({called})\" 0"));
            assert!(reply.is_empty() || reply.starts_with("-ERR"), "{reply}");
        }
    }
}

/// Another client showed meanwhile that the script needs more than the shards that EXEC waited for.
#[test]
fn a_script_in_a_transaction_keeps_to_the_shards_that_it_waited_for() {
    let mut node = Node::new(2);
    let (a, b) = (node.client_at(0), node.client_at(0));
    let (here, there) = (node.key_at(0, "k"), node.key_at(1, "k"));
    let script = "return redis.call('GET',ARGV[1])";
    let transaction = format!("MULTI\r\nEVAL \"{script}\" 1 {there} {there}\r\nEXEC\r\n");
    node.turn(0, vec![Event::Received { conn: a, bytes: transaction.as_bytes() }]);
    let other = format!("EVAL \"{script}\" 1 {here} {there}\r\n");
    node.turn(0, vec![Event::Received { conn: b, bytes: other.as_bytes() }]);
    node.settle();
    let reply = node.text(a);
    assert!(reply.starts_with("+OK|+QUEUED|*1|"), "{reply}");
}

#[test]
fn a_table_that_cannot_be_compacted_is_repaired_and_never_lost() {
    let (mut cluster, clients) = super::distributed_txn::cluster(1);
    let key = super::distributed_txn::key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    assert_eq!(cluster.wait(leader, clients[leader], &format!("SET {key} 1"), 1_000), "+OK|");
    cluster.advance(1_000);
    cluster.nodes[leader].tables[0].damage();
    cluster.nodes[leader].turn(
        0,
        vec![Event::TableDamaged {
            shard: 0,
            error: quorate_data::table::TableError::new("a bad block"),
        }],
    );
    cluster.advance(5_000);
    let is_whole = |cluster: &crate::testing::cluster::Cluster| {
        cluster.nodes.iter().all(|node| node.workers[0].replicas().iter().all(|r| r.serving))
    };
    assert!(is_whole(&cluster) && !cluster.nodes[leader].tables[0].is_damaged());
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    others.iter().for_each(|at| cluster.crash(*at));
    cluster.nodes[leader].turn(
        0,
        vec![Event::TableDamaged {
            shard: 0,
            error: quorate_data::table::TableError::new("a bad block"),
        }],
    );
    others.iter().for_each(|at| cluster.restart(*at));
    cluster.advance(5_000);
    let client = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, client, &format!("GET {key}"), 1_000), "$1|1|");
}

#[test]
fn an_rdb_file_of_a_cluster_does_not_wait_for_a_table_of_this_node() {
    let (mut cluster, clients) = super::distributed_txn::cluster(1);
    let key = super::distributed_txn::key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    let node = &mut cluster.nodes[leader];
    // Unreplicated entries are not written to the table.
    node.feed(clients[leader], format!("SET {key} 1\r\n").as_bytes());
    node.logged.clear();
    node.turn(0, vec![Event::Cut { number: Some(1) }]);
    assert_eq!(node.logged, [(0, "cut by backup".to_owned())]);
    node.turn(
        0,
        vec![Event::TableDamaged {
            shard: 0,
            error: quorate_data::table::TableError::new("a bad block"),
        }],
    );
    let calls_off = |(_, why): &(u8, String)| why.contains("the flush of shard 0 was abandoned");
    assert!(!node.logged.iter().any(calls_off), "{:?}", node.logged);
}
