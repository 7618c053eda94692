//! A disk that is full, and tables that do not keep up with the journal.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

const MISCONF: &str = "-MISCONF The disk is full: writes are refused until space is freed in the \
                       data directory; reads continue|";

impl Node {
    fn each(&mut self, event: impl Fn() -> Event<'static>) {
        for worker in 0..self.workers.len() as u16 {
            self.turn(worker, vec![event()]);
        }
        self.settle();
    }

    pub(super) fn disk_full(&mut self, full: bool) {
        self.each(|| Event::DiskFull { full });
    }

    fn throttle(&mut self, on: bool) {
        self.each(|| Event::Throttled { on });
    }

    pub(super) fn wants_input(&self, conn: ConnId) -> bool {
        self.workers[usize::from(self.worker_of(conn))].wants_input(conn)
    }
}

#[test]
fn an_archiver_learns_that_it_waits_for_free_space() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SET key value", "+OK|");
    node.disk_full(true);
    let reply = node.ask(client, &["QUORATE", "ARCHIVE", "TABLE", "0", "7", "1000", ""]);
    assert!(reply.starts_with("-ERR the disk of") && reply.contains("free space"), "{reply}");
}

#[test]
fn reads_resume_while_much_waits_for_free_space() {
    let mut node = Node::new(1);
    let (writer, reader) = (node.client(), node.client());
    node.check(reader, "SET small 1", "+OK|");
    node.manual_sync = true;
    node.check(writer, "SETRANGE large 5000000 x", "");
    node.check(writer, "SETRANGE larger 5000000 x", "");
    assert!(!node.wants_input(reader), "the journal is behind");
    node.disk_full(true);
    assert!(node.wants_input(reader) && node.wants_input(writer));
    node.check(reader, "GET small", "$1|1|");
    for line in ["SET small 2", "DEL small", "FLUSHALL"] {
        node.check(reader, line, MISCONF);
    }
    node.disk_full(false);
    assert!(!node.wants_input(reader));
    node.sync();
    assert!(node.wants_input(reader));
    assert_eq!(node.text(writer), ":5000001|:5000001|");
    node.manual_sync = false;
    node.check(reader, "DEL small", ":1|");
}

#[test]
fn others_are_served_while_one_long_write_is_on_its_way() {
    let mut node = Node::new(1);
    let (writer, other, reader) = (node.client(), node.client(), node.client());
    node.check(reader, "SET small 1", "+OK|");
    node.manual_sync = true;
    node.check(writer, "SETRANGE large 5000000 x", "");
    assert!(node.wants_input(reader) && node.wants_input(other));
    node.check(reader, "GET small", "$1|1|");
    // Several at once would take too much memory.
    let long = vec![b'x'; 9_000_000];
    node.feed(other, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n");
    node.feed(other, &long[1..]);
    assert!(node.wants_input(reader) && !node.wants_input(other));
    node.sync();
    assert!(node.wants_input(other));
    node.manual_sync = false;
    node.feed(other, b"x\r\n");
    node.settle();
    assert_eq!(node.text(other), "+OK|");
}

#[test]
fn a_write_that_the_disk_has_no_free_space_for_is_refused_and_others_resume() {
    let mut node = Node::new(1);
    let client = node.client();
    let large = 3 << 20;
    let large = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${large}\r\n{}", "x".repeat(large));
    node.each(|| Event::DiskFree { bytes: 69 << 20 });
    let reply = node.run(client, &large);
    assert!(reply.starts_with("-MISCONF Not enough disk space for this write"), "{reply}");
    node.check(client, "SET k small", "+OK|");
    node.each(|| Event::DiskFree { bytes: 71 << 20 });
    node.check(client, &large, "+OK|");
}

#[test]
fn a_transaction_in_a_cluster_needs_free_space_as_well() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.elect();
    let client = cluster.nodes[0].client();
    let aborted = "-EXECABORT Transaction discarded because of: ";
    let exec = |cluster: &mut Cluster, writes: usize| {
        let value = "x".repeat(60_000);
        let writes = format!("SET k {value}\r\n").repeat(writes);
        cluster.nodes[0].feed(client, format!("MULTI\r\n{writes}EXEC\r\n").as_bytes());
        cluster.advance(100);
        let text = cluster.nodes[0].text(client);
        text.rsplit("+QUEUED|").next().unwrap().to_owned()
    };
    cluster.nodes[0].each(|| Event::DiskFree { bytes: 67 << 20 });
    assert_eq!(exec(&mut cluster, 3), "*3|+OK|+OK|+OK|");
    // Each of them would fit.
    let refused = exec(&mut cluster, 30);
    assert!(refused.starts_with(&format!("{aborted}MISCONF Not enough disk space")), "{refused}");
    cluster.nodes[0].disk_full(true);
    let refused = exec(&mut cluster, 3);
    assert!(refused.starts_with(&format!("{aborted}MISCONF The disk is full")), "{refused}");
}

#[test]
fn a_node_with_a_full_disk_hands_over_what_it_leads() {
    let mut cluster = Cluster::new(3, 1, 1);
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    cluster.nodes[leader].disk_full(true);
    cluster.advance(2_000);
    assert!(cluster.leader(0).is_some_and(|now| now != leader));
    let client = cluster.nodes[leader].client();
    assert_eq!(cluster.wait(leader, client, "SET k 1", 1_000), "+OK|");
}

/// Three nodes, a client of the first, and two keys in different shards. The first key has a value
/// larger than what a command may change on a full disk.
fn big_value_and_key_in_another_shard() -> (Cluster, ConnId, [String; 2]) {
    let mut cluster = Cluster::new(3, 1, 2);
    cluster.elect();
    let keys = [0, 1].map(|shard| {
        let map = &cluster.nodes[0].config.map;
        (0..).map(|n| format!("k{n}")).find(|key| map.place(key.as_bytes()).shard == shard).unwrap()
    });
    let client = cluster.nodes[0].client();
    let write = format!("SETRANGE {} 1500000 x", keys[0]);
    assert_eq!(cluster.wait(0, client, &write, 1_000), ":1500001|");
    (cluster, client, keys)
}

#[test]
fn a_full_disk_at_the_gateway_does_not_refuse_writes_over_several_shards() {
    let (mut cluster, client, [from, to]) = big_value_and_key_in_another_shard();
    cluster.nodes[0].disk_full(true);
    cluster.advance(2_000);
    assert!((0..2).all(|shard| cluster.leader(shard).is_some_and(|leader| leader != 0)));
    let script = "redis.call('SET',KEYS[1],1) return redis.call('STRLEN',KEYS[2])";
    let replies = [format!("RENAME {from} {to}"), format!("EVAL \"{script}\" 2 {from} {to}")]
        .map(|line| cluster.wait(0, client, &line, 1_000));
    assert_eq!(replies, ["+OK|", ":1500001|"]);
}

#[test]
fn a_full_disk_at_the_leaders_refuses_writes_over_several_shards() {
    let (mut cluster, client, [from, to]) = big_value_and_key_in_another_shard();
    cluster.nodes.iter_mut().for_each(|node| node.disk_full(true));
    cluster.advance(2_000);
    let script = "redis.call('SET',KEYS[1],1) redis.call('SET',KEYS[2],1)";
    for line in [format!("RENAME {from} {to}"), format!("EVAL \"{script}\" 2 {from} {to}")] {
        assert_eq!(cluster.wait(0, client, &line, 1_000), MISCONF, "{line}");
    }
    assert_eq!(cluster.wait(0, client, &format!("STRLEN {from}"), 1_000), ":1500001|");
    assert_eq!(cluster.wait(0, client, &format!("EXISTS {to}"), 1_000), ":0|");
}

#[test]
fn expiry_frees_space_on_a_full_disk() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SET k 1 PX 1000", "+OK|");
    node.disk_full(true);
    node.each(|| Event::ReserveUsed { used: true });
    node.advance(2_000);
    assert_eq!(node.workers[0].keys(), 1);
    node.each(|| Event::ReserveUsed { used: false });
    node.advance(2_000);
    assert_eq!(node.workers[0].keys(), 0);
}

#[test]
fn a_client_is_not_read_while_many_replies_to_it_wait() {
    let mut node = Node::new(1);
    node.manual_sync = true;
    let client = node.client();
    node.check(client, "SETRANGE k 3000000 x", "");
    node.check(client, "GET k\r\nGET k", "");
    assert!(node.wants_input(client));
    node.check(client, "GET k", "");
    assert!(!node.wants_input(client));
    node.sync();
    assert!(node.wants_input(client));
    assert_eq!(node.take(client).len(), 10 + 3 * (10 + 3_000_001 + 2));
}

#[test]
fn writes_that_free_space_use_the_reserve() {
    let mut node = Node::new(2);
    let client = node.client();
    for key in ["a", "b", "c", "d", "e", "f"] {
        node.check(client, &format!("SET {key} 1"), "+OK|");
    }
    node.check(client, "RPUSH list 1 2 3", ":3|");
    node.disk_full(true);
    for (line, reply) in [
        ("SET g 1", MISCONF),
        ("RENAME a g", MISCONF),
        ("DEL a", ":1|"),
        ("UNLINK b", ":1|"),
        ("GETDEL c", "$1|1|"),
        ("EXPIREAT d 1", ":1|"),
        ("LPOP list", "$1|1|"),
        ("MULTI\r\nDEL e\r\nEXISTS f\r\nEXEC", "+OK|+QUEUED|+QUEUED|*2|:1|:1|"),
        ("DBSIZE", ":2|"),
    ] {
        node.check(client, line, reply);
    }
    let many = format!("*2\r\n$3\r\nDEL\r\n${}\r\n{}\r\n", 2 << 20, "x".repeat(2 << 20));
    node.feed(client, many.as_bytes());
    assert_eq!(node.text(client), MISCONF);
    node.each(|| Event::ReserveUsed { used: true });
    node.check(client, "DEL f", MISCONF);
    node.check(client, "GET f", "$1|1|");
    node.each(|| Event::ReserveUsed { used: false });
    node.check(client, "FLUSHALL", "+OK|");
    node.disk_full(false);
    node.check(client, "SET g 1", "+OK|");
}

#[test]
fn what_is_dropped_from_a_full_disk_leaves_the_tables_at_once() {
    let keys: Vec<String> = (0..50).map(|key| key.to_string()).collect();
    for (line, reply) in [("FLUSHALL", "+OK|"), (&format!("DEL {}", keys.join(" ")), ":50|")] {
        let mut node = Node::new(1);
        let client = node.client();
        for key in &keys {
            node.check(client, &format!("SET {key} 1"), "+OK|");
        }
        for shard in 0..crate::testing::SHARDS {
            node.turn(0, vec![Event::FlushWanted { shard }]);
        }
        let stored = |node: &Node| node.tables.iter().map(|t| t.pairs().len()).sum::<usize>();
        node.advance(100);
        assert_eq!(stored(&node), 50);
        node.disk_full(true);
        node.check(client, line, reply);
        node.advance(100);
        assert_eq!(stored(&node), 0);
    }
}

#[test]
fn counting_changes_nothing_on_a_full_disk() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "PFADD p a b c", ":1|");
    node.manual_sync = true;
    node.disk_full(true);
    node.check(client, "PFCOUNT p", ":3|");
    assert_eq!(node.unsynced(), 0);
    node.disk_full(false);
    node.check(client, "PFCOUNT p", "");
    assert_eq!(node.unsynced(), 1);
}

#[test]
fn writes_wait_while_the_tables_are_behind_and_reads_do_not() {
    let mut node = Node::new(2);
    let (writer, reader) = (node.client_at(0), node.client_at(1));
    let (here, there) = (node.key_at(0, "k"), node.key_at(1, "k"));
    node.check(reader, &format!("MSET {here} 1 {there} 1"), "+OK|");
    node.throttle(true);
    node.check(writer, &format!("SET {there} 2\r\nGET {there}"), "");
    for key in [&here, &there] {
        node.check(reader, &format!("GET {key}"), "$1|1|");
    }
    node.check(reader, &format!("MULTI\r\nGET {here}\r\nEXEC"), "+OK|+QUEUED|*1|$1|1|");
    node.check(reader, &format!("MULTI\r\nINCR {here}\r\nEXEC"), "+OK|+QUEUED|");
    // Work that the tables need to catch up is not held back.
    for shard in 0..crate::testing::SHARDS {
        node.turn((shard % 2) as u16, vec![Event::FlushWanted { shard }]);
    }
    node.advance(1_000);
    assert_eq!(node.tables.iter().map(|t| t.pairs().len()).sum::<usize>(), 2);
    node.throttle(false);
    assert_eq!(node.text(writer), "+OK|$1|2|");
    assert_eq!(node.text(reader), "*1|:2|");
    node.check(writer, &format!("SET {here} 3"), "+OK|");
}

#[test]
fn writes_that_wait_are_answered_when_the_disk_is_full_or_the_node_stops() {
    let mut node = Node::new(1);
    let client = node.client();
    node.throttle(true);
    node.check(client, "SET k 1", "");
    node.disk_full(true);
    assert_eq!(node.text(client), MISCONF);
    node.check(client, "DEL k", ":0|");
    node.disk_full(false);
    node.check(client, "SET k 1", "");
    node.each(|| Event::Shutdown);
    assert_eq!(node.text(client), "");
    assert!(node.is_closed(client));
    node.throttle(true);
    node.advance(1_000);
    assert!(node.workers[0].is_stopped());
}

#[test]
fn a_pause_outlasts_a_throttle() {
    let mut node = Node::new(1);
    let (client, other) = (node.client(), node.client());
    node.check(other, "CLIENT PAUSE 500 WRITE", "+OK|");
    node.throttle(true);
    node.check(client, "SET k 1", "");
    node.throttle(false);
    assert_eq!(node.text(client), "");
    node.advance(1_000);
    assert_eq!(node.text(client), "+OK|");
}

#[test]
fn a_pipeline_waits_for_flushes_unless_they_stall() {
    for stalls in [false, true] {
        let mut config = (*Node::new(1).config).clone();
        config.limits.unflushed_bytes = 50_000;
        let mut node = Node::with_config(config);
        let (writer, reader) = (node.client(), node.client());
        node.manual_sync = true;
        let writes = Vec::from_iter((0..40).map(|key| format!("SETBIT {key} 80000 1")));
        node.check(writer, &writes.join("\r\n"), "");
        let memory = |node: &Node| node.workers[0].state.replicas.shards.memory_bytes();
        assert!(memory(&node) < 100_000);
        node.check(reader, "PING", "+PONG|");
        if stalls {
            node.advance(2_500);
            assert!(memory(&node) > 400_000);
        }
        node.manual_sync = false;
        node.sync();
        (0..20).for_each(|_| node.advance(10));
        assert_eq!(node.text(writer), ":0|".repeat(40));
    }
}
