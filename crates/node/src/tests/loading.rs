//! Big values that are only in a table: commands that need them wait while others proceed.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::eventual;
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_cluster::config::{Config, Durability};
use quorate_data::Keyspace;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

/// Ten times as many elements as are loaded in one go.
const FIELDS: usize = 300;

fn fields() -> String {
    (0..FIELDS).map(|n| format!("f{n} v")).collect::<Vec<_>>().join(" ")
}

impl Node {
    /// Writes everything to the tables.
    pub(super) fn flush_all(&mut self) {
        for shard in 0..self.tables.len() as ShardId {
            let worker = quorate_protocol::ids::home(shard, self.config.workers);
            self.turn(worker, vec![Event::FlushWanted { shard }]);
        }
        self.advance(100);
    }
}

#[test]
fn others_resume_while_a_big_value_is_loaded() {
    let mut node = Node::new(2);
    let (big, gone, small) = (node.key_at(0, "b"), node.key_at(0, "g"), node.key_at(0, "s"));
    let (there, client) = (node.key_at(1, "t"), node.client());
    for key in [&big, &gone, &there] {
        node.check(client, &format!("HSET {key} {}", fields()), &format!(":{FIELDS}|"));
    }
    node.check(client, &format!("SET {small} 1"), "+OK|");
    node.flush_all();
    node.restart();
    node.manual_reads = true;
    let clients = [0, 0, 1].map(|worker| node.client_at(worker));
    let waiting = [
        (clients[0], format!("HLEN {big}\r\nPING"), format!(":{FIELDS}|+PONG|")),
        (
            clients[1],
            format!("MULTI\r\nHSET {big} f0 w\r\nHGET {big} f299\r\nEXEC"),
            "*2|:0|$1|v|".to_owned(),
        ),
        (clients[2], format!("HGET {big} f7"), "$1|v|".to_owned()),
    ];
    for (client, line, _) in &waiting {
        let got = node.run(*client, line);
        assert!(!got.contains('v') && !got.contains("300"), "{line}: {got}");
    }
    let other = node.client_at(0);
    // Inline commands are not read ahead.
    let delete = format!("*2\r\n$3\r\nDEL\r\n${}\r\n{gone}", gone.len());
    node.check(other, &format!("PING\r\nGET {small}\r\n{delete}"), "+PONG|");
    node.read();
    assert_eq!(node.text(other), "$1|1|:1|", "a pipeline's keys are read together");
    node.manual_reads = false;
    node.advance(300);
    for (client, line, reply) in &waiting {
        assert_eq!(node.text(*client), *reply, "{line}");
    }
    node.check(other, &format!("HLEN {there}"), &format!(":{FIELDS}|"));
}

#[test]
fn what_one_client_sends_stays_in_order_while_a_value_is_loaded() {
    let mut node = Node::new(2);
    let (big, small) = (node.key_at(1, "b"), node.key_at(1, "s"));
    let client = node.client_at(0);
    node.check(client, &format!("HSET {big} {}", fields()), &format!(":{FIELDS}|"));
    node.flush_all();
    node.restart();
    let client = node.client_at(0);
    let lines = format!("HSET {big} new 1\r\nDEL {big}\r\nSET {small} 1\r\nEXISTS {big}");
    node.manual_reads = true;
    assert_eq!(node.run(client, &lines), "");
    node.manual_reads = false;
    node.advance(300);
    assert_eq!(node.text(client), ":1|:1|+OK|:0|");
}

#[test]
fn who_waits_for_a_stream_hears_that_it_has_expired() {
    // In the second round the stream leaves memory meanwhile.
    for memory_bytes_max in [1 << 30, 100] {
        let config = Config { memory_bytes_max, ..Node::config(1, 1, Durability::Sync) };
        let mut node = Node::with_config(config);
        let (client, other) = (node.client(), node.client());
        node.check(other, "XADD s 1 f v", "$3|1-0|");
        node.check(other, "XGROUP CREATE s g $", "+OK|");
        node.check(client, "XREADGROUP GROUP g me BLOCK 60000 STREAMS s >", "");
        node.check(other, "PEXPIRE s 5000", ":1|");
        node.flush_all();
        node.advance(4_000);
        let is_in_memory = node.workers[0].state.replicas.shards.db.iter().all(Keyspace::resident);
        assert_eq!(is_in_memory, memory_bytes_max > 100);
        assert_eq!(node.text(client), "");
        node.advance(1_100);
        let gone =
            "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option|";
        assert_eq!(node.text(client), gone);
    }
}

#[test]
fn a_leader_serves_other_keys_while_it_loads_a_big_value() {
    // There is no memory to load values that no command needs.
    let config = Config { memory_bytes_max: 1_000, ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    let client = cluster.nodes[0].client();
    cluster.wait(0, client, &format!("HSET big {}", fields()), 1_000);
    cluster.wait(0, client, "SET small 1", 1_000);
    for at in 0..3 {
        cluster.nodes[at].flush_all();
        cluster.crash(at);
    }
    (0..3).for_each(|at| cluster.restart(at));
    cluster.elect();
    let at = cluster.leader(0).unwrap();
    let clients = [0, 1, 2].map(|_| cluster.nodes[at].client());
    cluster.nodes[at].manual_reads = true;
    assert_eq!(cluster.run(at, clients[0], "RENAME big big\r\nHINCRBY big n 1\r\nTOUCH small"), "");
    cluster.nodes[at].read();
    assert_eq!(cluster.run(at, clients[2], "HLEN big"), "");
    for (line, reply) in [
        ("GET small", "$1|1|"),
        ("DBSIZE", ":2|"),
        ("EVAL return{KEYS[1]} 1 small", "*1|$5|small|"),
        ("APPEND small 2", ":2|"),
    ] {
        assert_eq!(cluster.wait(at, clients[1], line, 0), reply, "{line}");
    }
    cluster.nodes[at].manual_reads = false;
    assert_eq!(cluster.wait(at, clients[0], "PING", 100), "+OK|:1|:1|+PONG|");
    assert_eq!(cluster.nodes[at].text(clients[2]), format!(":{}|", FIELDS + 1));
    assert!(cluster.nodes[at].workers[0].reached().count(RarePath::LoadWaited) > 0);
}

#[test]
fn who_would_wait_too_long_is_told_that_it_is_loading() {
    let config = Config { load_pairs: 1, ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::with(1, &config);
    cluster.elect();
    let client = cluster.nodes[0].client();
    cluster.wait(0, client, &format!("HSET big {}", fields()), 1_000);
    cluster.nodes[0].flush_all();
    cluster.crash(0);
    cluster.restart(0);
    cluster.elect();
    let (client, next) = (cluster.nodes[0].client(), cluster.nodes[0].client());
    cluster.nodes[0].manual_reads = true;
    assert_eq!(cluster.run(0, client, "COPY big dst\r\nHINCRBY big n 1"), "");
    cluster.nodes[0].read();
    assert_eq!(cluster.run(0, next, "SET dst 1"), "");
    cluster.nodes[0].now.mono += 3_000;
    cluster.nodes[0].turn(0, vec![Event::Tick]);
    cluster.settle();
    assert_eq!(cluster.nodes[0].text(client).matches("-LOADING ").count(), 2);
    // The SET needs one read of its own key.
    cluster.nodes[0].read();
    cluster.settle();
    assert_eq!(cluster.nodes[0].text(next), "+OK|", "nobody is before it any more");
    cluster.nodes[0].manual_reads = false;
    cluster.advance(100);
    assert_eq!(
        cluster.wait(0, client, "HINCRBY big n 1", 100),
        ":1|",
        "it was not executed before"
    );
}

#[test]
fn data_that_fits_is_loaded_and_otherwise_only_what_is_used() {
    let config = Node::config(1, 4, Durability::Sync);
    let value = "x".repeat(1_000);
    for (memory_bytes_max, count) in [(u64::MAX, 4), (300_000, 4), (120_000, 0), (30_000, 0)] {
        let mut node = Node::with_config(Config { memory_bytes_max, ..config.clone() });
        let client = node.client();
        for n in 0..200 {
            node.check(client, &format!("SET k{n} {value}"), "+OK|");
        }
        node.flush_all();
        node.restart();
        node.advance(5_000);
        let client = node.client();
        let whole = |node: &Node| {
            node.workers[0]
                .state
                .replicas
                .shards
                .db
                .iter()
                .filter(|keyspace| keyspace.resident())
                .count()
        };
        let in_memory = |node: &Node| {
            node.workers[0]
                .state
                .replicas
                .shards
                .db
                .iter()
                .map(Keyspace::memory_bytes)
                .sum::<usize>()
        };
        assert_eq!(whole(&node), count);
        let before = in_memory(&node);
        node.advance(60_000);
        assert_eq!((whole(&node), in_memory(&node)), (count, before), "it is at rest");
        node.check(client, "GET k7", &format!("$1000|{value}|"));
    }
}

/// Empty shards must not use up the flushes that free memory, or count as freed memory.
#[test]
fn reads_keep_to_the_memory_budget_beside_unused_shards() {
    const BUDGET: u64 = 200_000;
    let mut config = Node::config(1, 8, Durability::Sync);
    config.memory_bytes_max = BUDGET;
    let mut node = Node::with_config(config);
    let map = node.workers[0].state.replicas.shards.db.map().clone();
    let keys = (0..).map(|n| format!("k{n}")).filter(|key| map.place(key.as_bytes()).shard >= 4);
    let keys: Vec<String> = keys.take(100).collect();
    let client = node.client();
    for key in &keys {
        node.check(client, &format!("SETRANGE {key} 9999 v"), ":10000|");
    }
    node.flush_all();
    node.restart();
    let client = node.client();
    for key in &keys {
        node.check(client, &format!("STRLEN {key}"), ":10000|");
        node.advance(1);
        let held: usize =
            node.workers[0].state.replicas.shards.db.iter().map(Keyspace::memory_bytes).sum();
        assert!(held as u64 <= BUDGET / 10 * 11, "{held} bytes after {key}");
    }
}

fn memory_bytes(node: &Node) -> u64 {
    node.workers.iter().map(|worker| worker.state.replicas.shards.memory_bytes()).sum()
}

fn table_reads(node: &Node) -> u64 {
    node.tables.iter().map(quorate_data::testing::MemoryTable::reads).sum()
}

/// A node with `count` values of 1 KB, of which about a hundred fit in memory.
fn overfull(workers: u16, count: usize, options: &str) -> Node {
    let mut node = Node::with_config(Config {
        memory_bytes_max: 110_000,
        ..Node::config(workers, 4, Durability::Sync)
    });
    let client = node.client();
    for n in 0..count {
        node.check(client, &format!("SET k{n} {} {options}", "x".repeat(1_000)), "+OK|");
    }
    node.flush_all();
    node.advance(2_000);
    node
}

#[test]
fn workers_read_no_tables_for_commands() {
    let mut node = overfull(2, 400, "");
    let (client, before) = (node.client(), table_reads(&node));
    let keys = String::from_iter((0..400).map(|n| format!(" k{n} absent{n}")));
    node.check(client, &format!("EXISTS{keys}"), ":400|");
    assert_eq!(node.run(client, &format!("MGET{keys}")).matches("$1000").count(), 400);
    node.advance(2_000);
    assert_eq!(node.run(client, "SCAN 0 COUNT 1000").matches("|k").count(), 400);
    node.check(
        client,
        "WATCH k1 k2\r\nMULTI\r\nSTRLEN k3\r\nDEL k4\r\nEXEC",
        "+OK|+OK|+QUEUED|+QUEUED|*2|:1000|:1|",
    );
    assert_eq!(table_reads(&node), before);
}

fn script_misses(node: &Node) -> u64 {
    node.workers.iter().map(|it| it.reached().count(RarePath::ScriptMissed)).sum()
}

#[test]
fn workers_read_no_tables_for_keys_that_commands_do_not_name() {
    let mut node = overfull(2, 400, "");
    let (client, before) = (node.client(), table_reads(&node));
    let ids = String::from_iter((0..400).map(|n| format!(" {n}")));
    node.check(client, &format!("SADD ids{ids}"), ":400|");
    let each = "for _, k in ipairs(redis.call('KEYS', 'k3*')) do redis.call('DEL', k) end";
    for (line, part, count) in [
        ("KEYS k1*", "|k", 111),
        ("RANDOMKEY", "$", 1),
        ("SORT ids BY k* ALPHA LIMIT 0 7 GET k*", "$1000", 7),
        (&format!("EVAL \"redis.call('INCR', 'runs') {each}\" 0\r\nGET runs"), "$-1|$1|1|", 1),
        ("KEYS k*", "|k", 289),
    ] {
        node.advance(3_000);
        assert_eq!(node.run(client, line).matches(part).count(), count, "{line}");
        assert_eq!(table_reads(&node), before, "{line}");
    }
    assert_eq!(script_misses(&node), 3, "one for the listing and two for its 111 keys");
}

#[test]
fn randomkey_knows_which_stored_keys_have_expired_since_the_last_command() {
    let mut node = overfull(1, 400, "EX 60");
    let client = node.client();
    // The pause keeps the sweep from removing them.
    node.check(client, "CLIENT PAUSE 100000 WRITE", "+OK|");
    node.advance(61_000);
    let before = table_reads(&node);
    node.check(client, "RANDOMKEY", "$-1|");
    assert_eq!(table_reads(&node), before);
}

#[test]
fn a_script_that_keeps_missing_completes_and_publishes_once() {
    let mut node = overfull(1, 400, "");
    let (client, listener, watcher) = (node.client(), node.client(), node.client());
    node.run(listener, "SUBSCRIBE news");
    node.run(watcher, "WATCH never");
    let script = "redis.call('PUBLISH', 'news', 1) for n = 0, 399 do \
        if redis.call('APPEND', 'k' .. n, 'y') ~= 1001 then return redis.call('SET', 'never', 1) end \
        end return 7";
    node.check(client, &format!("EVAL \"{script}\" 0"), ":7|");
    assert_eq!(script_misses(&node), 32);
    assert_eq!(node.text(listener).matches("news").count(), 1);
    node.check(watcher, "MULTI\r\nEXISTS never\r\nEXEC", "+OK|+QUEUED|*1|:0|");
}

#[test]
fn a_script_that_stops_at_its_first_key_loads_few_others() {
    let mut node = overfull(1, 400, "");
    node.restart();
    let client = node.client();
    let script = "for n = 0, 399 do if redis.call('GET', 'k' .. n) then return n end end";
    node.check(client, &format!("EVAL \"{script}\" 0"), ":0|");
    assert!(script_misses(&node) == 1 && memory_bytes(&node) < 30_000);
}

#[test]
fn a_function_sees_only_real_data_because_its_library_may_keep_it() {
    let mut node = overfull(1, 400, "");
    let client = node.client();
    let library = "#!lua name=l\\nlocal sum = 0 redis.register_function('add', function() \
        for n = 0, 399 do sum = sum + 1 + redis.call('STRLEN', 'k' .. n) end return sum end)";
    node.check(client, &format!("FUNCTION LOAD \"{library}\""), "$1|l|");
    node.check(client, "FCALL add 0", ":400400|");
}

#[test]
fn sort_reports_a_missing_key_once() {
    let mut node = overfull(1, 400, "");
    let (client, listener) = (node.client(), node.client());
    node.check(client, "CONFIG SET notify-keyspace-events Em", "+OK|");
    node.run(listener, "SUBSCRIBE __keyevent@0__:keymiss");
    node.check(client, "SORT absent BY k*", "*0|");
    assert_eq!(node.text(listener).matches("absent").count(), 1);
}

#[test]
fn a_slow_listing_outlasts_the_request_timeout_and_blocks_nobody() {
    let config = Config { memory_bytes_max: 100, ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    let leader = cluster.leader(0).unwrap();
    let at = (leader + 1) % 3;
    let [client, other] = [0, 1].map(|_| cluster.nodes[at].client());
    cluster.wait(at, client, "MSET old 1 other 2", 1_000);
    cluster.advance(3_000);
    cluster.nodes[leader].manual_reads = true;
    assert_eq!(cluster.run(at, client, "KEYS ol*"), "");
    cluster.advance(20_000);
    assert_eq!(cluster.wait(at, other, "DBSIZE", 100), ":2|");
    cluster.nodes[leader].manual_reads = false;
    cluster.advance(300);
    assert_eq!(cluster.nodes[at].text(client), "*1|$3|old|");
}

#[test]
#[ignore = "long"]
fn eventual_replicas_are_compared_without_reads_on_their_workers() {
    let config = Config { memory_bytes_max: 40_000, ..eventual::config(1) };
    let mut cluster = eventual::cluster_with(3, config, "SHARDS 1");
    for n in 0..300 {
        eventual::at_once(&mut cluster, 0, &format!("HSET e:{n} f {n:0500}"), ":1|");
        cluster.advance(20);
    }
    eventual::settle(&mut cluster);
    let counts = |node: &Node| {
        let scrub =
            &node.workers[0].state.replicas.shards.local_replica(eventual::SHARD).unwrap().scrub;
        (scrub.compared, scrub.differed, node.tables[eventual::SHARD as usize].reads())
    };
    let before = Vec::from_iter(cluster.nodes.iter().map(counts));
    cluster.advance(30_000);
    for ((compared, differed, reads), before) in cluster.nodes.iter().map(counts).zip(before) {
        assert!(compared > before.0 + 3);
        assert_eq!((differed, reads), (0, before.2));
    }
}

#[test]
fn recently_used_keys_stay_in_memory() {
    let mut node = overfull(1, 400, "");
    let client = node.client();
    let hot = format!("MGET{}", String::from_iter((0..20).map(|n| format!(" k{n}"))));
    node.run(client, &hot);
    for n in 20..400 {
        node.check(client, &format!("STRLEN k{n}"), ":1000|");
        node.advance(100);
        node.manual_reads = true;
        assert!(node.run(client, &hot).starts_with("*20|"), "after k{n}");
        node.manual_reads = false;
    }
    assert!((90_000..=110_000).contains(&memory_bytes(&node)));
}

#[test]
fn one_worker_may_use_the_memory_that_the_others_leave() {
    let mut node = overfull(4, 0, "");
    let client = node.client();
    for (tag, all_fits) in [(node.key_at(0, "t"), true), (node.key_at(1, "t"), false)] {
        for n in 0..90 {
            node.check(client, &format!("SETRANGE {{{tag}}}{n} 999 x"), ":1000|");
        }
        node.advance(3_000);
        assert_eq!(
            node.workers[0].state.replicas.shards.db.iter().all(Keyspace::resident),
            all_fits
        );
        assert!((90_000..=112_000).contains(&memory_bytes(&node)));
    }
}

#[test]
fn unloaded_keys_expire_and_nothing_is_read_before() {
    let mut node = overfull(1, 3_000, "EX 60");
    node.advance(5_000);
    node.manual_reads = true;
    node.advance(50_000);
    assert_eq!(node.read(), 0);
    node.manual_reads = false;
    node.advance(8_000);
    let client = node.client();
    node.check(client, "DBSIZE", ":0|");
    assert!(node.tables.iter().all(|table| table.pairs().is_empty()), "the deletions are flushed");
}

#[test]
fn watch_replies_whether_or_not_a_cold_shard_needs_a_read() {
    let mut node = overfull(1, 400, "");
    let client = node.client();
    for n in 0..20 {
        node.check(client, &format!("WATCH k{n}\r\nWATCH k{n} absent{n}"), "+OK|+OK|");
    }
}

#[test]
fn a_pipeline_does_not_overtake_a_command_that_waits_for_the_disk_at_another_worker() {
    for (next, reply) in [("DEL KEY OWN", ":1|"), ("PUBLISH c m\r\nHLEN KEY", ":1|:301|")] {
        let mut node = Node::new(2);
        let (key, own, client) = (node.key_at(1, "k"), node.key_at(0, "o"), node.client());
        node.run(client, &format!("HSET {key} {}", fields()));
        node.flush_all();
        node.restart();
        node.manual_reads = true;
        let [client, subscriber] = [0, 0].map(|worker| node.client_at(worker));
        node.run(subscriber, "SUBSCRIBE c");
        node.check(
            client,
            &format!("HSET KEY f0 w new v\r\n{next}").replace("KEY", &key).replace("OWN", &own),
            "",
        );
        assert_eq!(node.text(subscriber), "");
        node.manual_reads = false;
        node.advance(500);
        assert_eq!(node.text(client), format!(":1|{reply}"));
    }
}

/// Half a sorted set is inconsistent, which must not count as corruption when it is read back.
#[test]
#[ignore = "long"]
fn a_sorted_set_migrates_while_memory_is_short() {
    let mut node = overfull(1, 0, "");
    let client = node.client();
    (0..1_500).for_each(|n| drop(node.run(client, &format!("ZADD z {n} {n:01000}"))));
    let mut cluster = Cluster::grown_from(node);
    super::layout::check(&mut cluster, 0, "QUORATE SPACE CREATE m PREFIX z", ":1|");
    cluster.advance(20_000);
    assert!(super::layout::is_settled(&cluster));
    super::layout::check(&mut cluster, 0, "ZCARD z", ":1500|");
}

/// A cluster with one shard that has no memory to spare, its leader and two clients there.
fn cold_leader(lines: &[&str]) -> (Cluster, usize, [ConnId; 2]) {
    let config = Config { memory_bytes_max: 1_000, ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::with(3, &config);
    cluster.elect();
    let at = cluster.leader(0).unwrap();
    let clients = [0, 1].map(|_| cluster.nodes[at].client());
    lines.iter().for_each(|line| drop(cluster.wait(at, clients[0], line, 1_000)));
    cluster.advance(5_000);
    (cluster, at, clients)
}

#[test]
fn a_woken_command_waits_for_its_data_and_keeps_its_turn() {
    let (mut cluster, at, [blocked, other]) = cold_leader(&[&format!("RPUSH done {}", fields())]);
    assert_eq!(cluster.run(at, blocked, "BLMOVE jobs done LEFT RIGHT 0"), "");
    cluster.advance(5_000);
    let before = table_reads(&cluster.nodes[at]);
    cluster.nodes[at].manual_reads = true;
    assert_eq!(cluster.run(at, other, "RPUSH jobs j"), ":1|");
    assert_eq!(cluster.run(at, other, "LPOP jobs"), "");
    cluster.nodes[at].manual_reads = false;
    cluster.advance(300);
    assert_eq!([blocked, other].map(|it| cluster.nodes[at].text(it)), ["$1|j|", "$-1|"]);
    assert_eq!(table_reads(&cluster.nodes[at]), before);
}

#[test]
#[ignore = "long"]
fn a_script_that_has_missed_may_go_on_to_a_migrating_key() {
    let config = Config { memory_bytes_max: 1, ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::grown_from(Node::with_config(config));
    let [client, admin] = [0, 1].map(|_| cluster.nodes[0].client());
    (0..300).for_each(|n| drop(cluster.wait(0, client, &format!("SET cold{n} v"), 1_000)));
    cluster.advance(5_000);
    cluster.run(0, admin, "QUORATE SPACE CREATE m PREFIX m: SHARDS 1");
    for n in 0..300 {
        let script =
            format!("EVAL \"redis.call('GET', 'cold{n}') return redis.call('INCR', 'm:n')\" 1 own");
        assert_eq!(cluster.wait(0, client, &script, 5_000), format!(":{}|", n + 1));
        cluster.advance(5);
    }
}

#[test]
fn a_script_loads_only_what_it_uses_of_a_declared_collection() {
    let (mut cluster, at, [client, other]) = cold_leader(&[&format!("HSET h {}", fields())]);
    let before = table_reads(&cluster.nodes[at]);
    let script = |body: &str| format!("EVAL \"{body}\" 1 h");
    cluster.nodes[at].manual_reads = true;
    assert_eq!(cluster.run(at, client, &script("return redis.call('HGET', KEYS[1], 'f7')")), "");
    // The record, and the field.
    (0..2).for_each(|_| assert_eq!(cluster.nodes[at].read(), 1));
    cluster.settle();
    assert_eq!(cluster.nodes[at].text(client), "$1|v|");

    assert_eq!(cluster.run(at, client, &script("return #redis.call('HKEYS', KEYS[1])")), "");
    cluster.nodes[at].read();
    assert_eq!(cluster.wait(at, other, "DBSIZE", 0), ":1|", "a long load holds up nobody else");
    cluster.nodes[at].manual_reads = false;
    cluster.advance(5_000);
    assert_eq!(cluster.nodes[at].text(client), ":300|");

    let chain = "local n = 0 while redis.call('HGET', KEYS[1], 'f' .. n) do n = n + 1 end return n";
    assert_eq!(cluster.wait(at, client, &script(chain), 1_000), ":300|");
    assert_eq!(table_reads(&cluster.nodes[at]), before);
}

#[test]
#[ignore = "long"]
fn eventual_replicas_catch_up_on_unloaded_collections_without_reads_for_merges() {
    let config = Config { memory_bytes_max: 40_000, ..eventual::config(1) };
    let mut cluster = eventual::cluster_with(3, config, "SHARDS 1");
    let client = cluster.nodes[0].client();
    for n in 0..300 {
        cluster.wait(0, client, &format!("HSET e:h f{n} {n:01000}"), 1_000);
        cluster.advance(20);
    }
    eventual::settle(&mut cluster);
    let reads = |it: &Cluster| it.nodes[1].tables[eventual::SHARD as usize].reads();
    let before = reads(&cluster);
    cluster.nodes[1].manual_reads = true;
    (0..20)
        .for_each(|n| assert_eq!(cluster.wait(0, client, &format!("HDEL e:h f{n}"), 1_000), ":1|"));
    // The record, and then the fields of all batches.
    for _ in 0..2 {
        cluster.nodes[1].read();
        cluster.advance(1);
    }
    eventual::at_once(&mut cluster, 1, "HLEN e:h", ":280|");
    assert!(reads(&cluster) == before && memory_bytes(&cluster.nodes[1]) < 40_000);
}

#[test]
#[ignore = "long"]
fn big_collections_enter_an_eventual_space_in_pieces_while_they_change() {
    let config = Config { memory_bytes_max: 40_000, piece_bytes: 2_000, ..eventual::config(1) };
    let mut cluster = eventual::cluster_with(3, config, "SHARDS 1");
    let mut alone = Node::new(1);
    let clients = (cluster.nodes[0].client(), alone.client());
    let mut run = |cluster: &mut Cluster, lines: &str, n: usize| {
        for line in
            lines.replace('#', &n.to_string()).replace('@', &format!("{n:0200}")).split("; ")
        {
            assert_eq!(
                cluster.wait(0, clients.0, line, 5_000),
                alone.run(clients.1, line),
                "{line}"
            );
        }
        cluster.advance(20);
    };
    (0..300).for_each(|n| {
        run(&mut cluster, "HSET m:h # @; ZADD m:z # @; RPUSH m:l @; APPEND m:s 0000000#", n);
    });
    let create = "QUORATE SPACE CREATE m PREFIX m: SHARDS 1 CONSISTENCY eventual";
    assert!(cluster.wait(0, clients.0, create, 5_000).starts_with(':'));
    (0..150).for_each(|n| {
        run(&mut cluster, "HDEL m:h #; ZADD m:z -# @; LTRIM m:l 1 -1; RPUSH m:l #", n);
    });
    eventual::settle(&mut cluster);
    assert!(super::distributed_txn::reached(&cluster, RarePath::MigrationInPieces) > 50);
    for line in
        "HLEN m:h; HGET m:h 299; ZCARD m:z; ZRANGE m:z 0 9; LLEN m:l; LRANGE m:l 0 9; GET m:s"
            .split("; ")
    {
        for at in 0..3 {
            let client = cluster.nodes[at].client();
            assert_eq!(cluster.wait(at, client, line, 1_000), alone.run(clients.1, line), "{line}");
        }
    }
}

#[test]
fn a_request_waits_for_a_long_load_that_makes_progress() {
    let config = Config { load_pairs: 1, ..Node::config(1, 1, Durability::Sync) };
    let mut cluster = Cluster::with(1, &config);
    cluster.elect();
    let client = cluster.nodes[0].client();
    cluster.wait(0, client, &format!("HSET big {}", fields()), 1_000);
    cluster.nodes[0].flush_all();
    cluster.crash(0);
    cluster.restart(0);
    cluster.elect();
    let client = cluster.nodes[0].client();
    cluster.nodes[0].manual_reads = true;
    assert_eq!(cluster.run(0, client, "COPY big dst\r\nHINCRBY big n 1"), "");
    for _ in 0..12 {
        cluster.nodes[0].read();
        cluster.advance(1_000);
    }
    assert_eq!(cluster.nodes[0].text(client), "");
    cluster.nodes[0].manual_reads = false;
    cluster.advance(100);
    assert_eq!(cluster.nodes[0].text(client), ":1|:1|");
}

#[test]
fn a_lasting_excess_of_the_process_unloads_data_and_loses_none() {
    let mut node = Node::with_config(Config {
        memory_bytes_max: 1 << 20,
        ..Node::config(1, 2, Durability::Sync)
    });
    let client = node.client();
    (0..700).for_each(|n| node.check(client, &format!("SET {n} {n:01000}"), "+OK|"));
    node.flush_all();
    let used = |node: &Node| {
        node.workers[0]
            .state
            .replicas
            .shards
            .db
            .iter()
            .map(quorate_data::Keyspace::held_bytes)
            .sum::<u64>()
    };
    for report in 0..30 {
        assert!(report > 1 || used(&node) > 700_000, "it defragments first");
        node.turn(0, vec![Event::MemoryExcess { bytes: 200_000 }]);
        node.advance(100);
    }
    assert!((150_000..300_000).contains(&used(&node)), "{}", used(&node));
    node.advance(70_000);
    assert!(used(&node) > 700_000, "the budget has returned");
    node.check(client, "DBSIZE", ":700|");
}
