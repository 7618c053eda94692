//! Blocking commands whose client leaves, or whose timeout passes, before they have executed.

use crate::Event;
use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{SHARDS, cluster, is_at_rest, key_in};
use crate::tests::waiting::nobody_waits;
use quorate_base::{Millis, ShardId};
use quorate_data::Keyspace;
use quorate_node_session::conn::BACKLOG_BYTES_MAX;
use quorate_protocol::blocking::CONTENTION_MS;
use quorate_protocol::ids::{ConnId, WorkerId};

/// The setup, a command that consumes from `{b}`, and a read that shows whether it has.
const POPS: &[(&str, &str, &str)] = &[
    ("RPUSH {b} x", "BLPOP {a} {b} {s}", "LLEN {b}"),
    ("RPUSH {b} x", "BRPOP {b} {a} {s}", "LLEN {b}"),
    ("RPUSH {b} x", "BLPOP {b} {s}", "LLEN {b}"),
    ("RPUSH {b} x", "BLMOVE {b} {a} LEFT LEFT {s}", "LLEN {b}"),
    ("RPUSH {b} x", "BRPOPLPUSH {b} {a} {s}", "LLEN {b}"),
    ("RPUSH {b} x", "BLMPOP {s} 2 {a} {b} LEFT", "LLEN {b}"),
    ("ZADD {b} 1 x", "BZPOPMIN {a} {b} {s}", "ZCARD {b}"),
    ("ZADD {b} 1 x", "BZMPOP {s} 2 {a} {b} MAX", "ZCARD {b}"),
    (
        "XGROUP CREATE {a} g 0 MKSTREAM\r\nXGROUP CREATE {b} g 0 MKSTREAM\r\nXADD {b} 1-1 f v",
        "XREADGROUP GROUP g me BLOCK {ms} STREAMS {a} {b} > >",
        "XPENDING {b} g",
    ),
];

/// How a client stops waiting.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Exit {
    Close,
    Reset,
    Kill,
    Unblock,
    Timeout,
}

/// A cluster in which `{a}` and `{b}` are in different shards.
struct Scene {
    cluster: Cluster,
    keys: [String; 2],
    /// The node of all clients, which does not lead the shard of `{b}`.
    at: usize,
    admin: ConnId,
}

impl Scene {
    fn new(workers: WorkerId, shards: [ShardId; 2]) -> Self {
        let (mut cluster, clients) = cluster(workers);
        cluster.advance(500);
        let keys = shards.map(|shard| key_in(&cluster, "k", shard));
        let at = (cluster.leader(shards[1]).unwrap() + 1) % 3;
        Self { cluster, keys, at, admin: clients[at] }
    }

    fn named(&self, line: &str, timeout_ms: Millis) -> String {
        let line = line.replace("{a}", &self.keys[0]).replace("{b}", &self.keys[1]);
        let seconds = format!("{}.{:03}", timeout_ms / 1_000, timeout_ms % 1_000);
        line.replace("{s}", &seconds).replace("{ms}", &timeout_ms.to_string())
    }

    fn ask(&mut self, line: &str) -> String {
        self.cluster.wait(self.at, self.admin, &self.named(line, 0), 10_000)
    }

    /// A new client sends a pipeline, which does not leave the node yet.
    fn send(&mut self, lines: &str, timeout_ms: Millis) -> ConnId {
        let lines = self.named(lines, timeout_ms) + "\r\n";
        let client = self.node().client();
        self.node().feed(client, lines.as_bytes());
        client
    }

    fn node(&mut self) -> &mut Node {
        &mut self.cluster.nodes[self.at]
    }

    /// Lets time pass at the clients' node while no message travels.
    fn stall(&mut self, ms: Millis) {
        self.node().advance(ms);
    }

    /// Returns the client that has killed or unblocked this one.
    fn leave(&mut self, client: ConnId, exit: Exit) -> ConnId {
        let admin = self.node().client();
        match exit {
            Exit::Close => self.node().end(client),
            Exit::Reset => self.node().disconnect(client),
            Exit::Kill => _ = self.node().run(admin, &format!("CLIENT KILL ID {client}")),
            Exit::Unblock => {
                self.node().feed(admin, format!("CLIENT UNBLOCK {client}\r\n").as_bytes());
            }
            Exit::Timeout => {}
        }
        self.node().settle();
        self.stall(0);
        admin
    }

    /// Locks a key from a node that then crashes, so that it stays locked for over a second.
    fn lock(&mut self, key: usize, shard: ShardId) {
        let other = key_in(&self.cluster, "other", SHARDS - 1);
        let leader = self.cluster.leader(shard).unwrap();
        let gateway = (0..3).find(|node| ![self.at, leader].contains(node)).unwrap();
        let client = self.cluster.nodes[gateway].client();
        let line = format!("DEL {} {other}\r\n", self.keys[key]);
        self.cluster.nodes[gateway].feed(client, line.as_bytes());
        let is_locked = |cluster: &Cluster| {
            let mut workers = cluster.nodes[leader].workers.iter();
            workers.any(|worker| {
                worker.state.replicas.shards.db.get(shard).is_some_and(Keyspace::has_locks)
            })
        };
        while !is_locked(&self.cluster) {
            assert!(self.cluster.deliver_one(), "nothing is locked");
        }
        self.cluster.crash(gateway);
    }
}

/// Ends a pop after each number of message batches in turn. Returns for each whether it consumed.
fn consumed_after_exits(scene: &mut Scene, pop: (&str, &str, &str), exit: Exit) -> Vec<bool> {
    let (setup, line, read) = pop;
    let mut consumed = Vec::new();
    loop {
        scene.ask("DEL {a} {b}");
        scene.ask(setup);
        let before = scene.ask(read);
        let client = scene.send(line, if exit == Exit::Timeout { 50 } else { 0 });
        scene.stall(110);
        let is_complete = (0..consumed.len()).any(|_| !scene.cluster.deliver_one());
        let admin = scene.leave(client, exit);
        scene.cluster.advance(20);
        let (reply, has_consumed) = (scene.node().text(client), scene.ask(read) != before);
        let case = format!("{line}, {exit:?} after {} batches: {reply}", consumed.len());
        match exit {
            Exit::Close | Exit::Kill => assert_eq!(!reply.is_empty(), has_consumed, "{case}"),
            Exit::Unblock => {
                assert!(!reply.is_empty() && (reply != "*-1|") == has_consumed, "{case}");
                let count = scene.node().text(admin);
                assert_eq!(count, if has_consumed { ":0|" } else { ":1|" }, "{case}");
            }
            Exit::Timeout => assert!(has_consumed && reply != "*-1|", "{case}"),
            Exit::Reset => {}
        }
        assert!(matches!(exit, Exit::Unblock | Exit::Timeout) || scene.node().is_closed(client));
        assert!(nobody_waits(&scene.cluster), "{case}");
        consumed.push(has_consumed);
        if is_complete || has_consumed {
            return consumed;
        }
    }
}

/// Checks that a pop can be stopped until the request that commits it has been sent.
fn check_exits(workers: WorkerId, shards: [ShardId; 2], pops: &[(&str, &str, &str)], exit: Exit) {
    for &pop in pops {
        let mut scene = Scene::new(workers, shards);
        let consumed = consumed_after_exits(&mut scene, pop, exit);
        assert_eq!(consumed.last(), Some(&true), "{} {exit:?}", pop.1);
        assert!(exit == Exit::Timeout || !consumed[0], "{} {exit:?}", pop.1);
        scene.cluster.advance(1_500);
        assert!(is_at_rest(&scene.cluster), "{} {exit:?}", pop.1);
    }
}

#[test]
#[ignore = "long"]
fn a_pop_that_is_under_way_stops_when_its_client_closes() {
    check_exits(2, [0, 1], &POPS[..4], Exit::Close);
}

#[test]
#[ignore = "long"]
fn unblock_replies_0_for_a_client_whose_element_is_under_way() {
    check_exits(2, [0, 1], &POPS[..4], Exit::Unblock);
}

#[test]
fn unblock_in_a_transaction_tells_whether_the_client_got_its_push() {
    for workers in [1, 2] {
        for (key, count, reply) in [("{b}", ":0|", "|x|"), ("{a}", ":1|", "*-1|")] {
            let mut scene = Scene::new(workers, [0, 1]);
            let client = scene.send("BLPOP {b} 0", 0);
            scene.cluster.advance(200);
            let lines = format!("MULTI\r\nRPUSH {key} x\r\nCLIENT UNBLOCK {client}\r\nEXEC");
            let admin = scene.send(&lines, 0);
            scene.cluster.advance(200);
            assert_eq!(scene.node().text(admin), format!("+OK|+QUEUED|+QUEUED|*2|:1|{count}"));
            assert!(scene.node().text(client).ends_with(reply), "{workers} {key}");
        }
    }
}

#[test]
#[ignore = "long"]
fn unblock_ends_one_command_of_a_pipeline_in_any_order_of_the_workers_messages() {
    for homes in (0..3).flat_map(|first| (0..3).map(move |second| [first, second])) {
        for (client_at, admin_at) in [(0, 0), (0, 1), (1, 0), (2, 0)] {
            for waits in [false, true] {
                let mut node = Node::new(3);
                let [first, second] = homes.map(|home| node.key_at(home, "k"));
                let (client, admin) = (node.client_at(client_at), node.client_at(admin_at));
                node.feed(client, format!("BLPOP {first} 0\r\nBLPOP {second} 0\r\n").as_bytes());
                if waits {
                    node.settle();
                }
                node.feed(admin, format!("CLIENT UNBLOCK {client}\r\n").as_bytes());
                node.settle();
                node.advance(10);
                let case = format!("{homes:?} {client_at} {admin_at} {waits}");
                assert_eq!([node.text(admin), node.text(client)], [":1|", "*-1|"], "{case}");
                node.check(admin, &format!("RPUSH {second} x"), ":1|");
                assert!(node.text(client).ends_with("|x|"), "{case}");
            }
        }
    }
}

#[test]
fn unblock_in_a_standalone_transaction_precedes_its_push_and_is_counted_once() {
    for (workers, home, client_at) in [(1, 0, 0), (2, 0, 1), (2, 1, 0), (2, 1, 1), (3, 1, 2)] {
        let mut node = Node::new(workers);
        let (key, other) = (node.key_at(home, "k"), node.key_at(0, "other"));
        let (client, admin) = (node.client_at(client_at), node.client_at(0));
        node.check(client, &format!("BLPOP {key} 0\r\nBLPOP {other} 0"), "");
        let lines = format!("MULTI\r\nCLIENT UNBLOCK {client}\r\nRPUSH {key} x\r\nEXEC");
        let begun = node.run(admin, &lines);
        node.advance(1);
        assert_eq!(begun + &node.text(admin), "+OK|+QUEUED|+QUEUED|*2|:1|:1|");
        node.advance(300);
        assert_eq!(node.text(client), "*-1|", "{workers} {home} {client_at}");
        node.check(admin, &format!("LLEN {key}"), ":1|");
    }
}

#[test]
fn each_unblock_counts_exactly_the_command_that_it_ends() {
    let twice = "MULTI\r\nCLIENT UNBLOCK #\r\nCLIENT UNBLOCK #\r\nEXEC";
    for (workers, home, client_at) in [(1, 0, 0), (2, 0, 1), (2, 1, 0), (2, 1, 1), (3, 1, 2)] {
        for (next, lines, counts, replies) in [
            ("BLPOP k 0", twice, "*2|:1|:0|", "*-1|"),
            ("QUIT", "CLIENT UNBLOCK #", ":1|", "*-1|+OK|"),
        ] {
            let mut node = Node::new(workers);
            let key = node.key_at(home, "k");
            let (client, admin) = (node.client_at(client_at), node.client_at(0));
            node.check(client, &format!("BLPOP {key} 0\r\n{next}"), "");
            let begun = node.run(admin, &lines.replace('#', &client.to_string()));
            (0..3).for_each(|_| node.advance(100));
            let said = begun + &node.text(admin);
            assert!(said.ends_with(counts), "{workers} {home} {client_at}: {said}");
            assert_eq!(node.text(client), replies);
        }
    }
}

#[test]
fn unblock_is_refused_in_a_transaction_that_cannot_wait_for_its_outcome() {
    for (workers, said, got) in [(1, ":1|", "*-1|"), (2, "persistent settings|", "")] {
        let mut node = Node::new(workers);
        let (client, admin) = (node.client(), node.client());
        node.check(client, "BLPOP k 0", "");
        let lines = format!("MULTI\r\nACL SETUSER bob on\r\nCLIENT UNBLOCK {client}\r\nEXEC");
        let begun = node.run(admin, &lines);
        node.advance(100);
        assert!((begun + &node.text(admin)).ends_with(said), "{workers}");
        assert_eq!(node.text(client), got);
    }
}

#[test]
fn a_transaction_may_unblock_thousands_of_clients() {
    let mut node = Node::new(1);
    let admin = node.client();
    let lines = String::from_iter((10..5_010).map(|id| format!("CLIENT UNBLOCK {id}\r\n")));
    let mut reply = node.run(admin, &format!("MULTI\r\n{lines}EXEC"));
    for _ in 0..5_000 {
        node.advance(0);
        reply += &node.text(admin);
    }
    assert!(reply.ends_with(&format!("*5000|{}", ":0|".repeat(5_000))));
}

#[test]
fn unblock_ends_a_wait_for_replicas() {
    for (how, reply) in [("TIMEOUT", ":2|"), ("ERROR", "-UNBLOCKED client unblocked")] {
        let mut scene = Scene::new(2, [0, 1]);
        let client = scene.send("SET {b} x\r\nWAIT 5 0", 0);
        scene.cluster.advance(500);
        assert_eq!(scene.node().text(client), "+OK|");
        assert_eq!(scene.ask(&format!("CLIENT UNBLOCK {client} {how}")), ":1|");
        assert!(scene.node().text(client).starts_with(reply));
        assert_eq!(scene.ask(&format!("CLIENT UNBLOCK {client} {how}")), ":0|");
    }
}

#[test]
#[ignore = "long"]
fn every_pop_stops_however_its_client_leaves() {
    for exit in [Exit::Close, Exit::Reset, Exit::Kill, Exit::Unblock, Exit::Timeout] {
        for (workers, shards) in [(1, [0, 1]), (2, [2, 1]), (3, [1, 2])] {
            check_exits(workers, shards, POPS, exit);
        }
    }
}

#[test]
fn a_pop_gets_its_attempt_however_short_its_timeout() {
    check_exits(1, [0, 1], &POPS[..4], Exit::Timeout);
}

#[test]
fn a_pop_that_holds_its_locks_aborts_when_its_client_leaves() {
    for exit in [Exit::Close, Exit::Reset, Exit::Kill, Exit::Unblock] {
        let mut scene = Scene::new(2, [0, 1]);
        scene.ask("RPUSH {b} x");
        let client = scene.send("BLPOP {a} {b} 0", 0);
        scene.stall(110);
        while is_at_rest(&scene.cluster) {
            assert!(scene.cluster.deliver_one(), "nothing is locked");
        }
        scene.leave(client, exit);
        assert_eq!(scene.ask("LLEN {b}"), ":1|", "{exit:?}");
        scene.cluster.advance(100);
        assert_eq!(scene.ask("LLEN {b}"), ":1|", "{exit:?}");
        assert!(is_at_rest(&scene.cluster) && nobody_waits(&scene.cluster), "{exit:?}");
    }
}

#[test]
fn an_element_that_is_pushed_after_a_kill_or_an_unblock_stays_in_its_list() {
    for workers in [1, 2] {
        for command in ["CLIENT KILL ID", "CLIENT UNBLOCK"] {
            for line in ["BLPOP {b} 0", "BLPOP {a} {b} 0"] {
                let mut scene = Scene::new(workers, [0, 1]);
                let (at, leader) = (scene.at, scene.cluster.leader(1).unwrap());
                let client = scene.send(&format!("{line}\r\nSET {{a}} later"), 0);
                scene.cluster.advance(200);
                scene.cluster.delay(at, leader, 50);
                assert_eq!(scene.ask(&format!("{command} {client}")), ":1|");
                let is_killed = command.contains("KILL");
                assert_eq!(scene.node().is_closed(client), is_killed);
                let (producer, push) =
                    (scene.cluster.nodes[leader].client(), scene.named("RPUSH {b} x", 0));
                assert_eq!(scene.cluster.wait(leader, producer, &push, 1_000), ":1|");
                scene.cluster.advance(500);
                assert_eq!(scene.ask("LLEN {b}"), ":1|", "{command}, {line}");
                assert!(nobody_waits(&scene.cluster), "{command}, {line}");
                assert_eq!(scene.ask("EXISTS {a}"), if is_killed { ":0|" } else { ":1|" });
            }
        }
    }
}

#[test]
fn a_killed_client_first_gets_an_element_whose_pop_awaits_the_disk() {
    for (workers, home, subscribes) in [(1, 0, false), (2, 0, false), (2, 1, false), (2, 1, true)] {
        let mut node = Node::new(workers);
        let (list, other) = (node.key_at(home, "list"), node.key_at(0, "other"));
        let [client, producer, admin] = [0; 3].map(|at| node.client_at(at));
        if subscribes {
            node.run(client, "HELLO 3\r\nSUBSCRIBE news");
        }
        node.run(client, &format!("BLPOP {list} 0\r\nSET {other} later"));
        node.feed(producer, format!("RPUSH {list} x\r\n").as_bytes());
        node.feed(admin, format!("CLIENT KILL ID {client}\r\n").as_bytes());
        node.settle();
        node.advance(1);
        assert!(node.is_closed(client) && node.text(admin) == ":1|");
        let is_delivered = node.text(client).contains("|x|");
        node.check(admin, &format!("LLEN {list}"), if is_delivered { ":0|" } else { ":1|" });
    }
}

#[test]
fn a_killed_client_is_disconnected_although_its_leader_does_not_answer() {
    for lines in ["CLIENT KILL ID #", "MULTI\r\nCLIENT KILL ID #\r\nEXEC"] {
        let mut scene = Scene::new(1, [0, 1]);
        let client = scene.send("BLPOP {b} 0", 0);
        scene.cluster.advance(200);
        let admin = scene.send(&lines.replace('#', &client.to_string()), 0);
        (0..10).for_each(|_| scene.stall(100));
        assert!(scene.node().is_closed(client) && scene.node().text(admin).ends_with(":1|"));
    }
}

#[test]
fn a_pop_that_waits_for_a_lock_stops_when_its_client_leaves() {
    for line in ["BLPOP {b} 0", "BLPOP {a} {b} 0", "BLMOVE {b} {a} LEFT LEFT 0"] {
        let mut scene = Scene::new(2, [0, 1]);
        scene.ask("RPUSH {b} x");
        scene.lock(1, 1);
        let client = scene.send(line, 0);
        scene.cluster.advance(200);
        scene.leave(client, Exit::Close);
        scene.cluster.advance(20);
        assert!(scene.node().is_closed(client), "{line}");
        scene.cluster.advance(2_500);
        assert_eq!(scene.ask("LLEN {b}"), ":1|", "{line}");
    }
}

#[test]
fn a_pop_stays_cancelled_when_a_leadership_transfer_fails() {
    for is_locked in [true, false] {
        let mut scene = Scene::new(1, [0, 1]);
        let leader = scene.cluster.leader(1).unwrap();
        let absent = 3 - leader - scene.at;
        if is_locked {
            scene.ask("RPUSH {b} x");
            scene.lock(1, 1);
        }
        let client = scene.send("BLPOP {b} 0", 0);
        scene.cluster.advance(110);
        if !is_locked {
            scene.cluster.crash(absent);
        }
        let worker = &mut scene.cluster.nodes[leader].workers[0];
        worker.state.replicas.shards[1].log.transfer(absent as u64 + 1);
        assert!(!worker.state.replicas.shards.may_execute(1), "the transfer has begun");
        scene.leave(client, Exit::Close);
        if !is_locked {
            scene.send("RPUSH {b} x", 0);
        }
        scene.cluster.advance(3_000);
        assert_eq!(scene.cluster.leader(1), Some(leader), "the transfer has failed");
        assert_eq!(scene.ask("LLEN {b}"), ":1|", "locked: {is_locked}");
    }
}

#[test]
fn a_stopping_node_delivers_or_cancels_the_pops_of_its_clients() {
    for (line, is_pushed_first) in
        [("BLPOP {b} 0", false), ("BLPOP {b} 0", true), ("BLPOP {a} {b} 0", true)]
    {
        let mut scene = Scene::new(1, [0, 1]);
        let client = scene.send(line, 0);
        scene.cluster.advance(200);
        let (at, leader) = (scene.at, scene.cluster.leader(1).unwrap());
        let (producer, push) =
            (scene.cluster.nodes[leader].client(), scene.named("RPUSH {b} x", 0));
        // The producer's first write opens a session, which would delay the push.
        scene.cluster.wait(leader, producer, &scene.named("DEL {b}", 0), 1_000);
        if is_pushed_first {
            scene.cluster.nodes[leader].run(producer, &push);
        }
        scene.node().turn(0, vec![Event::Shutdown]);
        while !scene.node().workers[0].is_stopped() {
            scene.cluster.advance_one_hop();
        }
        let received = scene.node().text(client);
        assert!(received.contains("|x|") || !received.starts_with('*'), "{line}: {received}");
        scene.cluster.crash(at);
        if !is_pushed_first {
            scene.cluster.nodes[leader].run(producer, &push);
        }
        scene.cluster.advance(3_000);
        scene.cluster.nodes[leader].text(producer);
        let left = scene.cluster.wait(leader, producer, &scene.named("LLEN {b}", 0), 5_000);
        assert_eq!(left, if received.contains("|x|") { ":0|" } else { ":1|" }, "{line}");
        assert!(line != "BLPOP {b} 0" || received.contains("|x|") == is_pushed_first, "{received}");
    }
}

#[test]
fn a_stopping_node_delivers_the_replies_that_are_under_way() {
    let mut scene = Scene::new(1, [0, 1]);
    scene.ask("RPUSH {b} x");
    let client = scene.send("LPOP {b}", 0);
    scene.stall(0);
    scene.node().turn(0, vec![Event::Shutdown]);
    while !scene.node().workers[0].is_stopped() {
        scene.cluster.advance_one_hop();
    }
    assert_eq!(scene.node().text(client), "$1|x|");
}

#[test]
fn a_pop_that_waits_for_a_leader_stops_when_its_client_leaves() {
    for exit in [Exit::Close, Exit::Unblock] {
        for line in ["BLPOP {b} 0", "BLPOP {a} {b} 0"] {
            let mut scene = Scene::new(1, [0, 1]);
            scene.ask("RPUSH {b} x");
            scene.cluster.crash(scene.cluster.leader(1).unwrap());
            let client = scene.send(line, 0);
            scene.stall(110);
            scene.leave(client, exit);
            let expected = if exit == Exit::Close { "" } else { "*-1|" };
            assert_eq!(scene.node().text(client), expected, "{line}");
            scene.cluster.advance(2_500);
            assert_eq!(scene.ask("LLEN {b}"), ":1|", "{line} {exit:?}");
        }
    }
}

#[test]
fn a_pop_is_not_resent_for_a_client_that_has_left() {
    let mut scene = Scene::new(1, [0, 1]);
    let client = scene.send("BLPOP {b} 0", 0);
    scene.cluster.advance(200);
    let leader = scene.cluster.leader(1).unwrap();
    scene.cluster.cut(scene.at, leader, true);
    let pusher = scene.cluster.nodes[leader].client();
    assert_eq!(scene.cluster.wait(leader, pusher, &scene.named("RPUSH {b} x", 0), 100), ":1|");
    scene.leave(client, Exit::Close);
    scene.cluster.cut(scene.at, leader, false);
    scene.cluster.advance(500);
    assert_eq!(scene.ask("LLEN {b}"), ":1|");
    assert!(scene.node().is_closed(client));
}

#[test]
fn an_unblocked_client_does_not_block_again_at_the_next_leader() {
    let mut scene = Scene::new(1, [0, 1]);
    let client = scene.send("BLPOP {b} 0", 0);
    scene.cluster.advance(100);
    scene.cluster.crash(scene.cluster.leader(1).unwrap());
    scene.leave(client, Exit::Unblock);
    scene.cluster.advance(3_000);
    assert_eq!(scene.node().text(client), "*-1|");
}

#[test]
fn the_timeout_includes_the_wait_for_a_lock() {
    for line in ["BLPOP {b} {s}", "BLPOP {a} {b} {s}"] {
        let mut scene = Scene::new(1, [0, 1]);
        scene.lock(1, 1);
        let client = scene.send(line, 3_000);
        scene.cluster.advance(2_950);
        assert_eq!(scene.node().text(client), "", "{line}");
        scene.cluster.advance(100);
        assert_eq!(scene.node().text(client), "*-1|", "{line}");
    }
}

#[test]
fn the_timeout_includes_the_wait_for_earlier_commands_that_do_not_block() {
    for (lines, replies, ms) in [
        ("SET {b} 1\r\nBLPOP {a} other {s}", "+OK|*-1|", 3_000),
        ("MSET {b} 1 other 1\r\nBLPOP {a} {s}", "+OK|*-1|", 3_000),
        ("BLPOP {a} 0.5\r\nBLPOP {a} {s}", "*-1|*-1|", 3_500),
        ("SET {b} 1\r\nWAIT 5 500\r\nBLPOP {a} {s}", "+OK|:2|*-1|", 3_500),
    ] {
        let mut scene = Scene::new(1, [0, 1]);
        if ms == 3_000 {
            scene.lock(1, 1);
        }
        let client = scene.send(lines, 3_000);
        scene.cluster.advance(ms - 50);
        let first = scene.node().text(client);
        assert_eq!(Some(&*first), replies.strip_suffix("*-1|"), "{lines}");
        scene.cluster.advance(100);
        assert_eq!(first + &scene.node().text(client), replies, "{lines}");
    }
}

/// Workers fetch jobs as Sidekiq does with two queues, and all need the same locks.
#[test]
#[ignore = "long"]
fn contending_pops_end_in_time_and_lose_nothing() {
    const JOBS: usize = 100;
    let mut scene = Scene::new(1, [0, 1]);
    scene.ask(&format!("RPUSH {{b}}{}", " job".repeat(JOBS)));
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        scene.cluster.set_round_trip(a, b, 80);
    }
    scene.cluster.advance(500);
    let line = scene.named("BRPOP {a} {b} 1\r\n", 0);
    let mut clients: Vec<_> = (0..25).map(|_| (scene.send(line.trim_end(), 0), 0)).collect();
    let mut received = Vec::new();
    for now in (20..=11_000).step_by(20) {
        scene.cluster.advance(20);
        clients.retain_mut(|(client, sent_at)| {
            assert!(now - *sent_at < CONTENTION_MS + 2_000, "no reply to a pop sent at {sent_at}");
            let reply = scene.node().text(*client);
            if reply.is_empty() {
                return true;
            }
            assert!(
                reply.ends_with("|job|") || reply == "*-1|" && received.len() == JOBS,
                "{reply}"
            );
            received.extend(reply.ends_with("|job|").then_some(now));
            *sent_at = now;
            let goes_on = now < 6_000;
            if goes_on {
                scene.node().feed(*client, line.as_bytes());
            }
            goes_on
        });
    }
    assert_eq!((&*scene.ask("LLEN {b}"), received.len()), (":0|", JOBS));
}

/// The setup, a pipeline that is sent together with the end of the input, and what Redis 7.2
/// replies to it and then to `EXISTS before after`.
const HALF_CLOSED: &[(&str, &str, &str, &str)] = &[
    ("PING", "SET before 1\r\nBLPOP {b} 0\r\nSET after 1", "+OK|", ":1|"),
    ("PING", "SET before 1\r\nBLPOP {a} {b} 0\r\nSET after 1", "+OK|", ":1|"),
    ("RPUSH {b} x", "SET before 1\r\nBLPOP {b} 0\r\nSET after 1", "+OK|*2|{B}|$1|x|+OK|", ":2|"),
    (
        "RPUSH {b} x",
        "SET before 1\r\nBLPOP {a} {b} 0\r\nSET after 1",
        "+OK|*2|{B}|$1|x|+OK|",
        ":2|",
    ),
    ("RPUSH {b} x", "BLPOP {b} {a} 0\r\nBLPOP {b} 0\r\nSET after 1", "*2|{B}|$1|x|", ":0|"),
    ("RPUSH {b} x", "BLMOVE {b} {a} LEFT LEFT 0\r\nSET after 1", "$1|x|+OK|", ":1|"),
    ("PING", "XREAD STREAMS {b} 0\r\nSET after 1", "*-1|+OK|", ":1|"),
    ("PING", "WATCH {b}\r\nMULTI\r\nSET after 1\r\nEXEC", "+OK|+OK|+QUEUED|*1|+OK|", ":1|"),
];

fn with_keys(text: &str, [a, b]: &[String; 2]) -> String {
    text.replace("{a}", a).replace("{b}", b).replace("{B}", &format!("${}|{b}", b.len()))
}

#[test]
#[ignore = "long"]
fn a_half_closed_pipeline_executes_as_in_redis_in_a_cluster() {
    for workers in [1, 2] {
        let mut scene = Scene::new(workers, [0, 1]);
        for (setup, lines, replies, written) in HALF_CLOSED {
            scene.ask("DEL {a} {b} before after");
            scene.ask(setup);
            let client = scene.send(lines, 0);
            scene.node().end(client);
            scene.cluster.advance(20);
            assert_eq!(scene.node().text(client), with_keys(replies, &scene.keys), "{lines}");
            assert!(scene.node().is_closed(client) && nobody_waits(&scene.cluster), "{lines}");
            assert_eq!(scene.ask("EXISTS before after"), *written, "{lines}");
        }
    }
}

#[test]
fn a_half_closed_pipeline_executes_as_in_redis_on_one_node() {
    for (workers, at) in [(1, 0), (2, 0), (2, 1)] {
        for (setup, lines, replies, written) in HALF_CLOSED {
            let mut node = Node::new(workers);
            let keys = [node.key_at(0, "a"), node.key_at(workers - 1, "b")];
            let (admin, client) = (node.client(), node.client_at(at));
            node.run(admin, &with_keys(setup, &keys));
            node.feed(client, (with_keys(lines, &keys) + "\r\n").as_bytes());
            node.end(client);
            node.settle();
            assert_eq!(node.text(client), with_keys(replies, &keys), "{lines}");
            assert!(node.is_closed(client), "{lines}");
            node.check(admin, "EXISTS before after", written);
        }
    }
}

#[test]
fn a_blocked_client_is_read_until_its_input_ends() {
    let mut node = Node::new(1);
    let client = node.client();
    node.feed(client, b"BLPOP a 0\r\n");
    node.feed(client, &b"PING\r\n".repeat(BACKLOG_BYTES_MAX * 11));
    assert!(node.wants_input(client));
}

#[test]
fn a_long_backlog_executes_in_order_and_over_several_turns() {
    let mut node = Node::new(1);
    let (client, other, key) = (node.client(), node.client(), "k".repeat(10_000));
    node.feed(client, b"BLPOP a 0\r\n");
    let input = String::from_iter((0..800).map(|n| format!("EXISTS {key}\r\nECHO {n:03}\r\n")));
    input.as_bytes().chunks(65_536).for_each(|it| node.feed(client, it));
    node.check(other, "RPUSH a x", ":1|");
    let first = node.text(client);
    assert!(!first.contains("799"));
    (0..10).for_each(|_| node.advance(1));
    let expected = String::from_iter((0..800).map(|n| format!(":0|$3|{n:03}|")));
    assert_eq!(first + &node.text(client), format!("*2|$1|a|$1|x|{expected}"));
}

#[test]
fn a_half_closed_client_does_not_wait_for_replicas_but_its_writes_execute() {
    let mut scene = Scene::new(1, [0, 1]);
    let client = scene.send("SET {b} 1\r\nWAIT 9 0\r\nSET {b} 2", 0);
    scene.node().end(client);
    scene.cluster.advance(20);
    assert!(scene.node().is_closed(client));
    assert_eq!(scene.ask("GET {b}"), "$1|1|");
}

#[test]
fn a_pop_behind_other_commands_stops_when_its_client_leaves() {
    for lines in ["SET {b} 1\r\nBLPOP {a} other 0", "MSET {b} 1 other2 1\r\nBLPOP {a} 0"] {
        let mut scene = Scene::new(2, [0, 1]);
        scene.ask("RPUSH {a} x");
        scene.lock(1, 1);
        let client = scene.send(lines, 0);
        scene.cluster.advance(200);
        scene.leave(client, Exit::Close);
        scene.cluster.advance(2_800);
        assert_eq!(scene.node().text(client), "+OK|", "{lines}");
        assert!(scene.node().is_closed(client), "{lines}");
        assert_eq!(scene.ask("LLEN {a}"), ":1|", "{lines}");
    }
}

/// A node with two workers, a list `b` with one element, and a pop that waits for the shard of an
/// unsynced write.
fn pop_behind_a_loan(line: &str) -> (Node, [String; 2], ConnId) {
    let mut node = Node::new(2);
    let keys = [node.key_at(0, "a"), node.key_at(1, "b")];
    let (pusher, client) = (node.client_at(1), node.client_at(0));
    node.run(pusher, &with_keys("RPUSH {b} x", &keys));
    node.feed(client, with_keys(&format!("{line}\r\n"), &keys).as_bytes());
    let mail = std::mem::take(&mut node.mail);
    node.advance(500);
    node.mail = mail;
    (node, keys, client)
}

#[test]
fn a_pop_that_waits_for_its_shards_stops_when_its_client_leaves() {
    let (mut node, keys, client) = pop_behind_a_loan("BLPOP {a} {b} 0");
    node.end(client);
    node.settle();
    assert!(node.is_closed(client));
    let admin = node.client();
    node.check(admin, &with_keys("LLEN {b}", &keys), ":1|");
}

#[test]
fn the_timeout_includes_the_wait_for_shards() {
    let (mut node, _, client) = pop_behind_a_loan("BLMOVE {a} {b} LEFT LEFT 1");
    node.settle();
    node.advance(490);
    assert_eq!(node.text(client), "");
    node.advance(20);
    assert_eq!(node.text(client), "*-1|");
}
