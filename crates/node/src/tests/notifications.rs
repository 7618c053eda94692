//! Keyspace events on their way to subscribers.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::{eventual, layout};
use quorate_cluster::config::Durability;
use quorate_protocol::ids::ConnId;

const ALL: &str = "CONFIG SET notify-keyspace-events KEA";

/// The events among what a subscriber to `__keyevent*` got, as `event key`.
fn told(text: &str) -> Vec<String> {
    let mut words = text.split('|').filter(|word| !word.starts_with(['$', '*', '>']));
    let mut events = Vec::new();
    while let Some(word) = words.next() {
        if word == "pmessage" {
            let (_, channel, key) = (words.next(), words.next().unwrap(), words.next().unwrap());
            events.push(format!("{} {key}", channel.strip_prefix("__keyevent@0__:").unwrap()));
        }
    }
    events
}

#[test]
fn events_are_told_in_order_once_their_changes_are_durable() {
    let mut node = Node::new(2);
    let (writer, subscriber) = (node.client_at(0), node.client_at(1));
    node.run(subscriber, "PSUBSCRIBE __keyevent*");
    node.run(writer, "SET before 1");
    node.check(writer, ALL, "+OK|");
    node.check(
        writer,
        "CONFIG GET notify-keyspace-events",
        "*2|$22|notify-keyspace-events|$3|AKE|",
    );
    assert_eq!(node.text(subscriber), "");
    node.manual_sync = true;
    node.run(writer, "MSET a 1 b 2 c 3 d 4 e 5");
    assert_eq!(node.text(subscriber), "");
    node.manual_sync = false;
    node.sync();
    node.settle();
    assert_eq!(told(&node.text(subscriber)), ["set a", "set b", "set c", "set d", "set e"]);

    node.feed(writer, b"MULTI\r\nRENAME a z\r\nSET k v PX 500\r\nINCR z\r\nEXEC\r\n");
    node.settle();
    let expected = ["rename_from a", "rename_to z", "set k", "expire k", "incrby z"];
    assert_eq!(told(&node.text(subscriber)), expected);
    node.run(writer, "EVAL \"redis.call('LPUSH',KEYS[1],1) redis.call('LPOP',KEYS[1])\" 1 l");
    assert_eq!(told(&node.text(subscriber)), ["lpush l", "lpop l", "del l"]);
    node.advance(1_000);
    assert_eq!(told(&node.text(subscriber)), ["expired k"]);
}

#[test]
fn the_channel_of_a_key_tells_its_events() {
    let mut node = Node::new(1);
    let (writer, subscriber) = (node.client(), node.client());
    node.run(subscriber, "SUBSCRIBE __keyspace@0__:k __keyevent@0__:set");
    node.check(writer, "CONFIG SET notify-keyspace-events K$ maxmemory-samples 6", "+OK|");
    node.run(writer, "SET k v");
    node.run(writer, "DEL k");
    let message = "*3|$7|message|$16|__keyspace@0__:k|$3|set|";
    assert_eq!(node.text(subscriber), message);
    node.check(writer, "CONFIG SET notify-keyspace-events \"\"", "+OK|");
    node.run(writer, "SET k v");
    assert_eq!(node.text(subscriber), "");
    let error = "-ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - \
                 Invalid event class character. Use 'Ag$lshzxeKEtmdn'.|";
    node.check(writer, "CONFIG SET notify-keyspace-events Q", error);
}

#[test]
fn a_standalone_node_keeps_the_channels_of_a_write() {
    let config = Node::config(2, 8, Durability::Sync);
    let mut node = Node::with_config(config);
    let (writer, subscriber) = (node.client_at(0), node.client_at(1));
    node.run(subscriber, "PSUBSCRIBE __keyevent*");
    node.check(writer, ALL, "+OK|");
    node.feed(writer, b"MULTI\r\nSET k v\r\nCONFIG SET notify-keyspace-events KA\r\nEXEC\r\n");
    node.settle();
    assert_eq!(told(&node.text(subscriber)), ["set k"]);
}

#[test]
fn the_setting_survives_a_restart() {
    let mut node = Node::new(2);
    let client = node.client();
    node.check(client, "CONFIG SET notify-keyspace-events Ex", "+OK|");
    node.restart();
    let client = node.client_at(1);
    let setting = "*2|$22|notify-keyspace-events|$2|xE|";
    node.check(client, "CONFIG GET notify-keyspace-events", setting);
}

/// Creates a three-node cluster with a subscriber to all events on each node.
fn cluster_with_listeners() -> (Cluster, Vec<ConnId>) {
    let first = Node::with_durability(2, layout::SHARDS, Durability::Sync);
    let mut cluster = Cluster::grown_from(first);
    for _ in 1..3 {
        cluster.join(0, 2);
    }
    layout::settle(&mut cluster);
    layout::check(&mut cluster, 1, ALL, "+OK|");
    cluster.advance(1_000);
    let mut listeners = Vec::new();
    for at in 0..3 {
        let listener = cluster.nodes[at].client();
        cluster.run(at, listener, "PSUBSCRIBE __keyevent*");
        listeners.push(listener);
    }
    (cluster, listeners)
}

fn told_sorted(cluster: &mut Cluster, at: usize, listener: ConnId) -> Vec<String> {
    let mut events = told(&cluster.nodes[at].text(listener));
    events.sort_unstable();
    events
}

#[test]
fn events_of_all_shards_come_to_every_node_once() {
    let (mut cluster, listeners) = cluster_with_listeners();
    let client = cluster.nodes[2].client();
    let mut expected = Vec::new();
    for n in 0..8 {
        assert_eq!(cluster.wait(2, client, &format!("SET k{n} v PX 5000"), 1_000), "+OK|");
        expected.extend([format!("expire k{n}"), format!("set k{n}")]);
    }
    // Across shards: with two-phase commit, and with read sets.
    cluster.wait(2, client, "MSET a 1 b 2 c 3 d 4", 1_000);
    cluster.wait(2, client, "RENAME a e", 1_000);
    cluster.wait(2, client, "DEL b c d none", 1_000);
    for key in ["a", "b", "c", "d"] {
        expected.push(format!("set {key}"));
    }
    for event in ["rename_from a", "rename_to e", "del b", "del c", "del d"] {
        expected.push(event.into());
    }
    expected.sort_unstable();
    cluster.advance(1_000);
    for (at, &listener) in listeners.iter().enumerate() {
        assert_eq!(told_sorted(&mut cluster, at, listener), expected, "node {at}");
    }
    cluster.advance(6_000);
    let expected: Vec<String> = (0..8).map(|n| format!("expired k{n}")).collect();
    for (at, &listener) in listeners.iter().enumerate() {
        assert_eq!(told_sorted(&mut cluster, at, listener), expected, "node {at}");
    }
}

#[test]
fn events_resume_after_a_failover() {
    let (mut cluster, listeners) = cluster_with_listeners();
    cluster.crash(0);
    cluster.advance(3_000);
    let client = cluster.nodes[1].client();
    let mut expected = Vec::new();
    for n in 0..8 {
        assert_eq!(cluster.wait(1, client, &format!("SET k{n} v"), 10_000), "+OK|");
        expected.push(format!("set k{n}"));
    }
    cluster.advance(1_000);
    for at in [1, 2] {
        assert_eq!(told_sorted(&mut cluster, at, listeners[at]), expected, "node {at}");
    }
    cluster.restart(0);
    cluster.advance(5_000);
    let client = cluster.nodes[0].client();
    let setting = "*2|$22|notify-keyspace-events|$3|AKE|";
    assert_eq!(cluster.wait(0, client, "CONFIG GET notify-keyspace-events", 1_000), setting);
}

/// Three nodes, of which `late` leads `key`, and `keeper` the shard with the settings.
struct Lagging {
    cluster: Cluster,
    keeper: usize,
    late: usize,
    key: String,
    /// A subscriber of events at each node.
    listeners: Vec<ConnId>,
}

impl Lagging {
    fn new() -> Self {
        let mut cluster = Cluster::new(3, 2, 8);
        let leader =
            |key: &str| cluster.leader(cluster.nodes[0].config.map.place(key.as_bytes()).shard);
        let keeper = leader("").unwrap();
        let late = (keeper + 1) % 3;
        let key = (0..1_000).map(|n| format!("k{n}")).find(|it| leader(it) == Some(late)).unwrap();
        let listeners = Vec::from_iter(cluster.nodes.iter_mut().map(Node::client));
        for (at, listener) in listeners.iter().enumerate() {
            cluster.wait(at, *listener, "PSUBSCRIBE __keyevent*", 1_000);
        }
        let mut this = Self { cluster, keeper, late, key, listeners };
        this.write();
        this
    }

    fn change(&mut self, line: &str) {
        let admin = self.cluster.nodes[self.keeper].client();
        assert_eq!(self.cluster.wait(self.keeper, admin, line, 1_500), "+OK|");
    }

    fn write(&mut self) {
        let (client, line) =
            (self.cluster.nodes[self.late].client(), format!("SET {} v", self.key));
        assert_eq!(self.cluster.wait(self.late, client, &line, 200), "+OK|");
    }

    fn stop(&mut self, at: usize) {
        (0..2).for_each(|worker| self.cluster.nodes[at].turn(worker, vec![crate::Event::Shutdown]));
    }

    fn disconnected(&self) -> Vec<bool> {
        self.cluster.nodes.iter().zip(&self.listeners).map(|(at, it)| at.is_closed(*it)).collect()
    }
}

#[test]
fn subscribers_are_disconnected_if_a_node_learns_of_events_after_the_reply() {
    for (is_cut, is_disabled_again) in [(false, false), (true, false), (true, true)] {
        let mut it = Lagging::new();
        match is_cut {
            true => it.cluster.cut(it.keeper, it.late, true),
            false => it.cluster.delay(it.keeper, it.late, 1_400),
        }
        it.change(ALL);
        it.write();
        it.cluster.advance(20);
        assert_eq!(told_sorted(&mut it.cluster, it.late, it.listeners[it.late]), [""; 0]);
        assert_eq!(it.disconnected(), [false; 3]);
        if is_disabled_again {
            it.change("CONFIG SET notify-keyspace-events \"\"");
        }
        it.cluster.cut(it.keeper, it.late, false);
        it.cluster.delay(it.keeper, it.late, 0);
        it.cluster.advance(3_000);
        assert_eq!(it.disconnected(), [true; 3], "{is_cut} {is_disabled_again}");

        let listener = it.cluster.nodes[it.keeper].client();
        it.cluster.wait(it.keeper, listener, "PSUBSCRIBE __keyevent*", 1_000);
        it.cluster.advance(3_000);
        assert!(!it.cluster.nodes[it.keeper].is_closed(listener), "the gap is reported once");
    }
}

#[test]
#[ignore = "long"]
fn a_late_node_disconnects_subscribers_itself_if_the_answering_node_has_restarted() {
    let mut it = Lagging::new();
    let third = 3 - it.keeper - it.late;
    it.cluster.isolate(it.late, true);
    it.change(ALL);
    it.stop(it.keeper);
    it.cluster.advance(1_000);
    it.cluster.crash(it.keeper);
    it.cluster.restart(it.keeper);
    it.cluster.advance(7_000);
    let listener = it.cluster.nodes[third].client();
    it.cluster.wait(third, listener, "PSUBSCRIBE __keyevent*", 1_000);
    it.cluster.isolate(it.late, false);
    it.cluster.advance(2_000);
    assert!(!it.cluster.nodes[third].is_closed(listener), "the answering node may still ask");
    it.cluster.advance(5_000);
    assert!(it.cluster.nodes[third].is_closed(listener));
}

#[test]
fn a_static_node_that_has_never_seen_a_peer_reports_the_events_that_the_peer_has_skipped() {
    let (off, other) = ("CONFIG SET notify-keyspace-events \"\"", "CONFIG SET pipeline-order full");
    for changes in [&[other][..], &[ALL, off]] {
        let mut it = Lagging::new();
        let third = 3 - it.keeper - it.late;
        it.cluster.isolate(it.late, true);
        it.cluster.crash(it.keeper);
        it.cluster.restart(it.keeper);
        it.cluster.advance(7_000);
        changes.iter().for_each(|line| it.change(line));
        let listener = it.cluster.nodes[third].client();
        it.cluster.wait(third, listener, "PSUBSCRIBE __keyevent*", 1_000);
        it.cluster.isolate(it.late, false);
        it.cluster.advance(8_000);
        assert_eq!(
            it.cluster.nodes[third].is_closed(listener),
            changes.contains(&ALL),
            "{changes:?}"
        );
    }
}

#[test]
#[ignore = "long"]
fn a_node_that_has_written_while_cut_off_disconnects_subscribers_if_it_has_missed_events() {
    let (off, other) = ("CONFIG SET notify-keyspace-events \"\"", "ACL SETUSER someone");
    for changes in [&[][..], &[other], &[ALL, off]] {
        let mut cluster = eventual::three();
        cluster.isolate(2, true);
        cluster.advance(7_000);
        for line in changes {
            assert_eq!(eventual::ask(&mut cluster, 0, line), "+OK|");
            eventual::at_once(&mut cluster, 2, "SET e:k v", "+OK|");
            // The node forgets that the third one is late.
            cluster.crash(0);
            cluster.restart(0);
            cluster.advance(3_000);
        }
        eventual::at_once(&mut cluster, 2, "SET e:k v", "+OK|");
        cluster.advance(40_000);
        let listener = cluster.nodes[1].client();
        cluster.wait(1, listener, "PSUBSCRIBE __keyevent*", 1_000);
        cluster.isolate(2, false);
        cluster.advance(8_000);
        assert_eq!(cluster.nodes[1].is_closed(listener), changes.contains(&ALL), "{changes:?}");
    }
}

#[test]
fn subscribers_stay_if_a_node_with_an_eventual_replica_was_stopped_while_events_were_enabled() {
    let mut cluster = eventual::three();
    eventual::at_once(&mut cluster, 2, "SET e:k v", "+OK|");
    cluster.advance(1_000);
    let workers = cluster.nodes[2].config.workers;
    (0..workers).for_each(|it| cluster.nodes[2].turn(it, vec![crate::Event::Shutdown]));
    cluster.advance(1_000);
    cluster.crash(2);
    cluster.advance(3_000);
    assert_eq!(eventual::ask(&mut cluster, 0, ALL), "+OK|");
    let listener = cluster.nodes[1].client();
    cluster.wait(1, listener, "PSUBSCRIBE __keyevent*", 1_000);
    cluster.restart(2);
    cluster.advance(8_000);
    assert!(!cluster.nodes[1].is_closed(listener));
}

#[test]
fn subscribers_stay_if_events_are_enabled_in_time_and_a_node_restarts() {
    let mut it = Lagging::new();
    it.change(ALL);
    it.cluster.advance(5_000);
    assert_eq!(it.disconnected(), [false; 3]);
    let third = 3 - it.keeper - it.late;
    it.stop(third);
    it.cluster.advance(1_000);
    it.cluster.crash(third);
    it.write();
    it.cluster.restart(third);
    for _ in 0..50 {
        it.write();
        it.cluster.advance(100);
    }
    assert!(!it.disconnected()[it.keeper] && !it.disconnected()[it.late]);
}

#[test]
fn subscribers_stay_if_a_late_node_has_missed_no_events() {
    let mut it = Lagging::new();
    it.change(ALL);
    it.cluster.advance(2_000);
    it.cluster.cut(it.keeper, it.late, true);
    it.change(ALL);
    it.change("CONFIG SET pipeline-order signals");
    it.write();
    it.cluster.cut(it.keeper, it.late, false);
    it.cluster.advance(3_000);
    assert_eq!(it.disconnected(), [false; 3]);
    for (at, listener) in it.listeners.into_iter().enumerate() {
        assert_eq!(told_sorted(&mut it.cluster, at, listener), [format!("set {}", it.key)]);
    }
}

#[test]
fn subscribers_stay_if_a_node_was_stopped_while_events_were_enabled() {
    let mut it = Lagging::new();
    it.stop(it.late);
    it.cluster.advance(1_000);
    it.cluster.crash(it.late);
    it.change(ALL);
    it.cluster.advance(2_000);
    // The new process runs for a while before it learns the setting.
    it.cluster.cut(it.keeper, it.late, true);
    it.cluster.restart(it.late);
    it.cluster.advance(100);
    it.cluster.cut(it.keeper, it.late, false);
    it.cluster.advance(3_000);
    assert!(!it.disconnected()[it.keeper]);
}

#[test]
fn a_node_that_never_confirms_disconnects_subscribers_only_if_events_are_new() {
    for (keeper_stops, are_new) in [(false, true), (true, true), (true, false)] {
        let mut it = Lagging::new();
        let third = 3 - it.keeper - it.late;
        if !are_new {
            it.change(ALL);
            it.cluster.advance(31_000);
        }
        it.cluster.delay(it.keeper, it.late, 10_000);
        it.change(ALL);
        assert!(!it.disconnected()[third]);
        match keeper_stops {
            true => it.stop(it.keeper),
            false => it.cluster.cut(it.keeper, it.late, true),
        }
        it.cluster.advance(1_100);
        assert_eq!(it.disconnected()[third], are_new, "{keeper_stops}");
    }
}

#[test]
#[ignore = "long"]
fn events_under_way_in_a_static_cluster_keep_the_settings_of_their_write() {
    for change in ["CONFIG SET notify-keyspace-events \"\"", "CONFIG SET notify-keyspace-events KA"]
    {
        assert_event_outlasts(Cluster::new(3, 1, 8), change);

        // The others have restarted,  while a node is down.
        let mut cluster = Cluster::new(3, 1, 8);
        (0..3).for_each(|at| cluster.crash(at));
        (0..2).for_each(|at| cluster.restart(at));
        cluster.advance(30_000);
        assert_event_outlasts(cluster, change);
    }
}

fn assert_event_outlasts(mut cluster: Cluster, change: &str) {
    let leader =
        |key: &str| cluster.leader(cluster.nodes[0].config.map.place(key.as_bytes()).shard);
    let keeper = leader("").unwrap();
    let key = (0..1_000).map(|n| format!("k{n}")).find(|key| leader(key) != Some(keeper)).unwrap();
    let writer = leader(&key).unwrap();
    let [admin, listener] = [(); 2].map(|()| cluster.nodes[keeper].client());
    let client = cluster.nodes[writer].client();
    assert_eq!(cluster.wait(keeper, admin, ALL, 1_000), "+OK|");
    cluster.wait(keeper, listener, "SUBSCRIBE __keyevent@0__:set", 1_000);
    cluster.delay(writer, keeper, 100);
    assert_eq!(cluster.wait(writer, client, &format!("SET {key} v"), 1_000), "+OK|");
    assert_eq!(cluster.wait(keeper, admin, change, 2_000), "+OK|");
    cluster.advance(500);
    let event = format!("*3|$7|message|$18|__keyevent@0__:set|${}|{key}|", key.len());
    assert_eq!(cluster.nodes[keeper].text(listener), event, "{change}");
}

#[test]
fn keys_that_a_command_creates_in_another_shard_were_not_missed() {
    let mut cluster = layout::cluster_of(3, 1);
    let (writer, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    let set = "CONFIG SET notify-keyspace-events KEAm";
    assert_eq!(cluster.wait(0, writer, set, 6_000), "+OK|");
    cluster.run(0, subscriber, "PSUBSCRIBE __keyevent*");
    for n in 0..8 {
        assert_eq!(cluster.wait(0, writer, &format!("SET a{n} v"), 6_000), "+OK|");
        assert_eq!(cluster.wait(0, writer, &format!("RENAME a{n} b{n}"), 6_000), "+OK|");
    }
    assert_eq!(cluster.wait(0, writer, "GET a0", 6_000), "$-1|");
    cluster.advance(100);
    let told = told(&cluster.nodes[0].text(subscriber));
    let missed: Vec<_> = told.iter().filter(|event| event.starts_with("keymiss")).collect();
    assert_eq!(missed, ["keymiss a0"], "{told:?}");
    assert_eq!(told.iter().filter(|event| event.starts_with("rename_to")).count(), 8);
}

#[test]
fn a_blocking_pop_over_several_shards_misses_no_keys() {
    let mut cluster = layout::cluster_of(3, 1);
    let (writer, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, writer, "CONFIG SET notify-keyspace-events Elm", 6_000), "+OK|");
    assert_eq!(cluster.wait(0, writer, "RPUSH h one", 6_000), ":1|");
    cluster.run(0, subscriber, "PSUBSCRIBE __keyevent*");
    assert_eq!(cluster.wait(0, writer, "BLPOP a b c d e f g h 1", 6_000), "*2|$1|h|$3|one|");
    cluster.advance(100);
    assert_eq!(told(&cluster.nodes[0].text(subscriber)), ["lpop h"]);
}

#[test]
fn keys_that_move_to_another_shard_are_not_new() {
    let mut cluster = layout::cluster_of(3, 1);
    let (writer, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, writer, "CONFIG SET notify-keyspace-events EAn", 6_000), "+OK|");
    assert_eq!(cluster.wait(0, writer, "MSET cart:1 a cart:2 b", 6_000), "+OK|");
    cluster.advance(100);
    cluster.run(0, subscriber, "PSUBSCRIBE __keyevent*");
    cluster.wait(0, writer, "QUORATE SPACE CREATE carts PREFIX cart:", 6_000);
    layout::settle(&mut cluster);
    assert_eq!(cluster.wait(0, writer, "DEL cart:1", 6_000), ":1|");
    cluster.advance(100);
    assert_eq!(cluster.nodes[0].map().unwrap().spaces.len(), 2);
    assert_eq!(told(&cluster.nodes[0].text(subscriber)), ["del cart:1"]);
}

#[test]
fn a_read_that_waits_for_missing_streams_of_several_shards_misses_them_once() {
    let mut cluster = layout::cluster_of(3, 1);
    let (reader, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, reader, "CONFIG SET notify-keyspace-events Em", 6_000), "+OK|");
    cluster.run(0, subscriber, "PSUBSCRIBE __keyevent*");
    assert_eq!(cluster.run(0, reader, "XREAD BLOCK 0 STREAMS a b c d 0 0 0 0"), "");
    cluster.advance(200);
    assert!(!told(&cluster.nodes[0].text(subscriber)).is_empty());
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[0].text(subscriber), "");
    let writer = cluster.nodes[1].client();
    assert_eq!(cluster.wait(1, writer, "XADD c 1-1 field value", 6_000), "$3|1-1|");
    cluster.advance(200);
    assert!(cluster.nodes[0].text(reader).contains("value"));
}

#[test]
fn keys_that_expire_while_they_migrate_are_reported_once() {
    let mut cluster = layout::cluster_of(3, 1);
    let (writer, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, writer, "CONFIG SET notify-keyspace-events Ex", 6_000), "+OK|");
    cluster.run(0, subscriber, "PSUBSCRIBE __keyevent*");
    for n in 1..=60 {
        assert_eq!(cluster.wait(0, writer, &format!("SET cart:{n} v PX {n}00"), 6_000), "+OK|");
    }
    cluster.wait(0, writer, "QUORATE SPACE CREATE carts PREFIX cart:", 6_000);
    layout::settle(&mut cluster);
    cluster.advance(7_000);
    let expected = Vec::from_iter((1..=60).map(|n| format!("expired cart:{n}")));
    assert_eq!(told(&cluster.nodes[0].text(subscriber)), expected);
}

#[test]
fn a_transaction_that_a_watched_key_aborts_misses_no_keys() {
    let mut cluster = layout::cluster_of(3, 1);
    let (client, subscriber) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, client, "CONFIG SET notify-keyspace-events Em", 6_000), "+OK|");
    cluster.run(0, subscriber, "PSUBSCRIBE __keyevent*");
    for (between, reply, misses) in [("SET watched 1", "*-1|", 0), ("PING", "*1|:0|", 4)] {
        for line in ["WATCH watched", between, "MULTI", "EXISTS a b c d"] {
            cluster.wait(0, client, line, 6_000);
        }
        assert_eq!(cluster.wait(0, client, "EXEC", 6_000), reply);
        cluster.advance(200);
        assert_eq!(told(&cluster.nodes[0].text(subscriber)).len(), misses);
    }
}

/// Found by seed 98741508774 of `--reshape --load equivalence`.
#[test]
fn a_read_whose_reply_is_lost_reports_its_miss_and_nothing_else() {
    let mut cluster = layout::cluster_of(3, 1);
    let key = super::distributed_txn::key_in(&cluster, "k", 0);
    let leader = cluster.leader(0).unwrap();
    let at = (leader + 1) % 3;
    let (reader, subscriber) = (cluster.nodes[at].client(), cluster.nodes[leader].client());
    assert_eq!(cluster.wait(at, reader, "CONFIG SET notify-keyspace-events KEAm", 6_000), "+OK|");
    cluster.run(leader, subscriber, "PSUBSCRIBE __keyevent*");
    cluster.nodes[at].feed(reader, format!("GET {key}\r\n").as_bytes());
    cluster.nodes[at].settle();
    while let Some((to, batch)) = cluster.nodes[at].message_batches.pop_front() {
        cluster.deliver(at as u64 + 1, to, &batch);
    }
    cluster.cut(at, leader, true);
    cluster.isolate(at, true);
    cluster.advance(6_000);
    let reply = cluster.nodes[at].text(reader);
    assert!(reply.starts_with("-NOQUORUM"), "{reply}");
    assert_eq!(told(&cluster.nodes[leader].text(subscriber)), [format!("keymiss {key}")]);
}
