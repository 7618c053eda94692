//! Eventual replicas repair unreadable keys from each other, and lose no write in doing so.

use crate::testing::cluster::Cluster;
use crate::tests::eventual::{
    SHARD, at_once, cluster_with, config, everywhere, has_told, map, places, settle, until,
};
use quorate_cluster::Change;
use quorate_cluster::config::Config;
use quorate_cluster::replica_sets::EventualState;
use quorate_data::eventual::Backlog;
use quorate_data::table::{
    Checkpoint, Flush, KeyRange, KeyRanges, Table, TableError, TableOp, backlog_keys, read_pairs,
};
use quorate_log::{Entry, Gap};
use quorate_node_replica::handlers::eventual_view;
use quorate_protocol::event::Event;
use quorate_protocol::shard_event::ShardEventKind;

const NODES: [usize; 3] = [0, 1, 2];

fn flush(cluster: &mut Cluster, at: usize) {
    cluster.nodes[at].turn(0, vec![Event::FlushWanted { shard: SHARD }]);
    cluster.advance(50);
}

/// Creates replicas of the counters `e:n0` to `e:n2` and the hashes `e:h0` to `e:h2`, only on disk.
fn cold() -> Cluster {
    cold_with(config(1))
}

fn cold_with(config: Config) -> Cluster {
    let config = Config { flush_bytes: 1 << 20, memory_bytes_max: 1, ..config };
    let mut cluster = cluster_with(3, config, "SHARDS 1");
    for at in NODES {
        at_once(&mut cluster, at, &format!("SET e:n{at} 100"), "+OK|");
        at_once(&mut cluster, at, &format!("HSET e:h{at} a 1 b 2"), ":2|");
    }
    settle(&mut cluster);
    for at in NODES {
        flush(&mut cluster, at);
        cluster.nodes[at].workers[0].state.replicas.shards.db.shard(SHARD).unload();
    }
    cluster
}

/// Damages the table keys that begin with `prefix` and the place of `key`.
fn damage_below(cluster: &Cluster, at: usize, prefix: &[u8], key: &str) -> KeyRange {
    let place = cluster.nodes[at].config.map.place(key.as_bytes()).hash;
    let [from, to] = [place, place + 1].map(|it| [prefix, &it.to_be_bytes()].concat());
    damage_range(cluster, at, KeyRange { from, to })
}

fn damage(cluster: &Cluster, at: usize, key: &str) -> KeyRange {
    damage_below(cluster, at, &[], key)
}

fn damage_section(cluster: &Cluster, at: usize, prefix: u8) -> KeyRange {
    damage_range(cluster, at, KeyRange { from: vec![prefix], to: vec![prefix + 1] })
}

fn damage_range(cluster: &Cluster, at: usize, range: KeyRange) -> KeyRange {
    cluster.nodes[at].tables[SHARD as usize].damage_range(range.clone());
    range
}

fn scrub(cluster: &mut Cluster, at: usize, range: KeyRange) {
    let error = TableError::in_range("a bad block", range);
    cluster.nodes[at].turn(0, vec![Event::TableDamaged { shard: SHARD, error }]);
}

fn isolate_all(cluster: &mut Cluster, is_cut: bool) {
    NODES.into_iter().for_each(|at| cluster.isolate(at, is_cut));
}

/// Waits until all tables are readable and agree, and checks how many replicas were replaced.
#[track_caller]
fn assert_repaired(cluster: &mut Cluster, replaced: u16) {
    until(cluster, "repaired", |it| {
        it.nodes.iter().all(|node| {
            let is_readable = !node.tables[SHARD as usize].is_damaged();
            is_readable && !node.workers[0].state.replicas.shards[SHARD].damage.is_known()
        }) && map(it).copies[&SHARD].last_id >= 3 + replaced
    });
    settle(cluster);
    assert_eq!(map(cluster).copies[&SHARD].last_id, 3 + replaced);
    assert!(!has_told(cluster, ShardEventKind::ReplicaDiffers));
}

#[test]
#[ignore = "long"]
fn replicas_that_are_all_damaged_in_different_places_repair_each_other() {
    let mut cluster = cold();
    let ranges = NODES.map(|at| {
        damage(&cluster, at, &format!("e:n{at}"));
        damage(&cluster, at, &format!("e:h{at}"))
    });
    for (at, range) in NODES.into_iter().zip(ranges) {
        assert_eq!(super::eventual::ask(&mut cluster, at, &format!("INCR e:n{at}")), ":101|");
        scrub(&mut cluster, at, range);
    }
    assert_repaired(&mut cluster, 0);
    for at in NODES {
        everywhere(&mut cluster, &format!("GET e:n{at}"), "$3|101|");
        everywhere(&mut cluster, &format!("HINCRBY e:h{at} b 0"), ":2|");
    }
    everywhere(&mut cluster, "DBSIZE", ":6|");
}

#[test]
#[ignore = "long"]
fn a_key_is_supplied_although_a_bad_block_begins_right_after_its_record() {
    for key in ["e:n0", "e:h0"] {
        let mut cluster = cold();
        let place = cluster.nodes[0].config.map.place(key.as_bytes()).hash;
        let [from, to] = [place, place + 1].map(|it| it.to_be_bytes().to_vec());
        let boundary = [&from[..], &[0], key.as_bytes(), &[0]].concat();
        for at in NODES {
            let range = match at {
                2 => KeyRange { from: boundary.clone(), to: to.clone() },
                _ => KeyRange { from: from.clone(), to: boundary.clone() },
            };
            damage_range(&cluster, at, range.clone());
            scrub(&mut cluster, at, range);
        }
        assert_repaired(&mut cluster, 0);
        everywhere(&mut cluster, "GET e:n0", "$3|100|");
        everywhere(&mut cluster, "HGET e:h0 b", "$1|2|");
    }
}

#[test]
#[ignore = "long"]
fn replicas_that_cannot_replay_their_unsent_writes_apply_each_once() {
    let mut cluster = cold();
    isolate_all(&mut cluster, true);
    for at in NODES {
        for key in NODES {
            at_once(
                &mut cluster,
                at,
                &format!("INCRBY e:n{key} {}", 1 << at),
                &format!(":{}|", 100 + (1 << at)),
            );
        }
        at_once(&mut cluster, at, &format!("DEL e:h{at}"), ":1|");
        at_once(&mut cluster, at, &format!("HSET e:h{} new 1", (at + 1) % 2), ":1|");
        at_once(&mut cluster, at, &format!("SET e:new{at} 1"), "+OK|");
    }
    for at in NODES {
        cluster.crash(at);
        for key in ["n", "h", "new"] {
            damage(&cluster, at, &format!("e:{key}{at}"));
        }
        cluster.restart(at);
    }
    isolate_all(&mut cluster, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:n2", "*3|$3|107|$3|107|$3|107|");
    everywhere(&mut cluster, "HKEYS e:h0", "*1|$3|new|");
    everywhere(&mut cluster, "HKEYS e:h1", "*1|$3|new|");
    everywhere(&mut cluster, "EXISTS e:h2", ":0|");
    everywhere(&mut cluster, "DBSIZE", ":8|");
}

#[test]
#[ignore = "long"]
fn a_write_to_a_key_that_another_replica_cannot_read_does_not_stop_replication() {
    let mut cluster = cold();
    for at in NODES {
        damage(&cluster, at, &format!("e:n{at}"));
    }
    isolate_all(&mut cluster, true);
    for at in NODES {
        at_once(&mut cluster, at, &format!("DECR e:n{}", (at + 1) % 3), ":99|");
    }
    isolate_all(&mut cluster, false);
    assert_repaired(&mut cluster, 0);
    (0..3).for_each(|at| at_once(&mut cluster, at, &format!("SET e:new{at} 1"), "+OK|"));
    settle(&mut cluster);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:n2", "*3|$2|99|$2|99|$2|99|");
    everywhere(&mut cluster, "DBSIZE", ":9|");
}

/// Damages the stored elements whose names end with `name`, or with `None` all records of collections.
fn damage_elements(cluster: &mut Cluster, at: usize, name: Option<&str>) {
    let pairs = cluster.nodes[at].tables[SHARD as usize].pairs();
    let is_hit = |key: &Vec<u8>| match name {
        Some(name) => key[0] < 0x80 && key[8] == 1 && key.ends_with(name.as_bytes()),
        None => key.ends_with(b"e:hash") || key.ends_with(b"e:zset"),
    };
    let keys = Vec::from_iter(pairs.into_iter().map(|(key, _)| key).filter(is_hit));
    assert!(!keys.is_empty());
    for key in keys {
        let range = damage_range(cluster, at, KeyRange::of(&key));
        scrub(cluster, at, range);
    }
}

/// Creates a hash and a sorted set of the elements `a0` to `c2`, each 10, only on disk.
fn cold_collections() -> Cluster {
    let mut cluster = cold();
    for name in NODES.iter().flat_map(|at| ["a", "b", "c"].map(|it| format!("{it}{at}"))) {
        at_once(&mut cluster, 0, &format!("HSET e:hash {name} 10"), ":1|");
        at_once(&mut cluster, 0, &format!("ZADD e:zset 10 {name}"), ":1|");
    }
    at_once(&mut cluster, 0, "EXPIREAT e:hash 9000000000", ":1|");
    settle(&mut cluster);
    for at in NODES {
        flush(&mut cluster, at);
        cluster.nodes[at].workers[0].state.replicas.shards.db.shard(SHARD).unload();
    }
    cluster
}

#[test]
fn a_collection_that_no_replica_can_read_whole_is_repaired_by_ranges() {
    let mut cluster = cold_collections();
    isolate_all(&mut cluster, true);
    for at in NODES {
        damage_elements(&mut cluster, at, Some(&at.to_string()));
    }
    damage_elements(&mut cluster, 1, None);
    isolate_all(&mut cluster, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "HVALS e:hash", &format!("*9|{}", "$2|10|".repeat(9)));
    everywhere(&mut cluster, "EXPIRETIME e:hash", ":9000000000|");
    everywhere(&mut cluster, "ZCOUNT e:zset 10 10", ":9|");
    everywhere(&mut cluster, "DBSIZE", ":8|");
}

/// Found by seed 8100043 of `--eventual --seconds 5 --faults rot,crash,partition`.
#[test]
#[ignore = "long"]
fn unreadable_elements_of_a_deleted_collection_keep_no_replica_from_supplying() {
    let mut cluster = cold_collections();
    let old = NODES.map(|at| cluster.nodes[at].tables[SHARD as usize].pairs());
    for line in ["DEL e:hash e:zset", "HSET e:hash new 1"] {
        assert!(super::eventual::ask(&mut cluster, 0, line).starts_with(':'));
    }
    settle(&mut cluster);
    isolate_all(&mut cluster, true);
    for (at, old) in NODES.into_iter().zip(old) {
        flush(&mut cluster, at);
        cluster.nodes[at].workers[0].state.replicas.shards.db.shard(SHARD).unload();
        for (key, _) in old.iter().filter(|(key, _)| key[0] < 0x80 && key.ends_with(b"a0")) {
            let range = damage_range(&cluster, at, KeyRange::of(key));
            scrub(&mut cluster, at, range);
        }
    }
    isolate_all(&mut cluster, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "HKEYS e:hash", "*1|$3|new|");
}

#[test]
#[ignore = "long"]
fn elements_are_repaired_although_the_other_replicas_have_overwritten_them() {
    let mut cluster = cold_collections();
    isolate_all(&mut cluster, true);
    for at in NODES {
        let next = (at + 1) % 3;
        let writes = [
            format!("HSET e:hash a{next} 1"),
            format!("HINCRBY e:hash b{next} 2"),
            format!("HDEL e:hash c{next}"),
            format!("ZADD e:zset 1 a{next}"),
            format!("ZINCRBY e:zset 2 b{next}"),
            format!("ZREM e:zset c{next}"),
            // The damaged replica's own write is in its table, and concurrent with the other one.
            format!("HINCRBY e:hash b{at} 4"),
        ];
        for write in writes {
            assert!(!super::eventual::ask(&mut cluster, at, &write).starts_with('-'));
        }
        flush(&mut cluster, at);
        cluster.nodes[at].workers[0].state.replicas.shards.db.shard(SHARD).unload();
        damage_elements(&mut cluster, at, Some(&at.to_string()));
    }
    isolate_all(&mut cluster, false);
    assert_repaired(&mut cluster, 0);
    let values = format!("*6|{}{}", "$1|1|".repeat(3), "$2|16|".repeat(3));
    everywhere(&mut cluster, "HMGET e:hash a0 a1 a2 b0 b1 b2", &values);
    everywhere(&mut cluster, "HLEN e:hash", ":6|");
    everywhere(&mut cluster, "ZRANGE e:zset 0 -1", "*6|$2|a0|$2|a1|$2|a2|$2|b0|$2|b1|$2|b2|");
    everywhere(&mut cluster, "ZCOUNT e:zset 12 12", ":3|");
}

#[test]
#[ignore = "long"]
fn a_history_and_a_backlog_that_a_peer_has_too_are_repaired() {
    let mut cluster = cold();
    cluster.isolate(2, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    at_once(&mut cluster, 2, "SET e:n0 5", "+OK|");
    flush(&mut cluster, 0);
    cluster.crash(0);
    damage_below(&cluster, 0, &[0x85], "e:n0");
    damage_section(&cluster, 0, 0x84);
    cluster.restart(0);
    until(&mut cluster, "readable", |it| !it.nodes[0].tables[SHARD as usize].is_damaged());
    cluster.isolate(2, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$1|6|");
}

#[test]
#[ignore = "long"]
fn an_emptied_replica_keeps_the_backlog_that_it_cannot_read_at_the_moment() {
    let mut cluster = cold();
    cluster.isolate(2, true);
    at_once(&mut cluster, 0, "DEL e:n0 e:n1 e:n2", ":3|");
    flush(&mut cluster, 0);
    cluster.isolate(1, true);
    at_once(&mut cluster, 0, "DEL e:h0 e:h1 e:h2", ":3|");
    let table = cluster.nodes[0].tables[SHARD as usize].clone();
    damage_section(&cluster, 0, 0x84);
    flush(&mut cluster, 0);
    cluster.crash(0);
    table.heal();
    cluster.restart(0);
    cluster.isolate(2, false);
    until(&mut cluster, "all is deleted", |it| {
        it.nodes[2].workers[0].state.replicas.shards.db.get(SHARD).unwrap().keys_held() == 0
    });
}

#[test]
fn a_running_replica_rewrites_its_own_records_without_a_peer() {
    let mut cluster = cold();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    at_once(&mut cluster, 1, "SET e:n0 5", "+OK|");
    flush(&mut cluster, 0);
    for prefix in [0x80, 0x83, 0x85] {
        let range = damage_section(&cluster, 0, prefix);
        scrub(&mut cluster, 0, range);
    }
    until(&mut cluster, "readable", |it| !it.nodes[0].tables[SHARD as usize].is_damaged());
    cluster.crash(0);
    cluster.restart(0);
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$1|6|");
}

#[test]
#[ignore = "long"]
fn a_wrong_element_of_a_large_collection_on_disk_is_found() {
    let mut cluster = cold();
    let fields = String::from_iter((0..4_500).map(|n| format!(" f{n:04} right")));
    assert_eq!(super::eventual::ask(&mut cluster, 0, &format!("HSET e:large{fields}")), ":4500|");
    settle(&mut cluster);
    NODES.into_iter().for_each(|at| flush(&mut cluster, at));
    let table = cluster.nodes[2].tables[SHARD as usize].clone();
    let (key, _) = table.pairs().into_iter().find(|(key, _)| key.ends_with(b"f4400")).unwrap();
    let ops = vec![TableOp::Put(key, b"wrong".to_vec())];
    table.apply(&Flush { shard: SHARD, ops, mark: table.mark(), clear: false, durable: true });
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.workers[0].state.replicas.shards.db.shard(SHARD).unload());
    until(&mut cluster, "found", |it| {
        let held = |node: &crate::testing::Node| {
            node.workers[0].state.replicas.shards.db.get(SHARD).unwrap().held_bytes()
        };
        assert!(it.nodes.iter().all(|node| held(node) < 4_500 * 10), "all of it was loaded");
        has_told(it, ShardEventKind::ReplicaDiffers)
    });
    until(&mut cluster, "replaced", |it| map(it).copies[&SHARD].last_id == 4);
    settle(&mut cluster);
    everywhere(&mut cluster, "HGET e:large f4400", "$5|right|");
}

/// Leaves node 0 crashed, with one unsent write in its table and one in its journal.
fn with_unsent_writes() -> Cluster {
    let mut cluster = cold();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    flush(&mut cluster, 0);
    at_once(&mut cluster, 0, "INCR e:n1", ":101|");
    at_once(&mut cluster, 1, "INCR e:n0", ":101|");
    cluster.crash(0);
    cluster
}

#[test]
fn a_replica_without_its_version_vector_delivers_its_writes_before_it_is_replaced() {
    let mut cluster = with_unsent_writes();
    damage_section(&cluster, 0, 0x83);
    cluster.restart(0);
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 1);
    everywhere(&mut cluster, "MGET e:n0 e:n1", "*2|$3|102|$3|101|");
}

#[test]
fn a_replica_that_has_lost_the_end_of_its_journal_delivers_the_other_writes() {
    let mut cluster = with_unsent_writes();
    cluster.nodes[0].disk[SHARD as usize].has_lost_end = true;
    cluster.restart(0);
    cluster.nodes[0].disk[SHARD as usize].has_lost_end = false;
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 1);
    everywhere(&mut cluster, "MGET e:n0 e:n1", "*2|$3|102|$3|101|");
    assert!(cluster.nodes[0].workers[0].state.cx.turn.write_losses() > 0, "it reports the loss");
}

/// Creates replicas that flush nothing after the counter `e:n0`, which is 100.
fn with_counter() -> Cluster {
    let mut cluster = cluster_with(3, Config { flush_bytes: 1 << 20, ..config(1) }, "SHARDS 1");
    at_once(&mut cluster, 0, "SET e:n0 100", "+OK|");
    settle(&mut cluster);
    NODES.into_iter().for_each(|at| flush(&mut cluster, at));
    cluster
}

fn increment(cluster: &mut Cluster, at: usize) {
    assert!(super::eventual::ask(cluster, at, "INCR e:n0").starts_with(':'));
    cluster.advance(100);
}

/// Restarts a crashed node without the journal entry of its `nth` increment.
fn restart_with_gap(cluster: &mut Cluster, at: usize, nth: usize) {
    let node = &mut cluster.nodes[at];
    let (flushed, disk) =
        (node.tables[SHARD as usize].mark().applied, &mut node.disk[SHARD as usize]);
    let is_write =
        |entry: &Entry| entry.index > flushed && entry.payload.windows(4).any(|it| it == b"e:n0");
    let (lost, _) =
        disk.entries.iter().enumerate().filter(|(_, it)| is_write(it)).nth(nth).unwrap();
    disk.entries.remove(lost);
    (disk.has_lost_end, disk.gap) = (true, Some(Gap::default()));
    node.restart();
    // The second start finds the entries after the gap by itself.
    let disk = &mut node.disk[SHARD as usize];
    (disk.has_lost_end, disk.gap) = (false, None);
    cluster.restart(at);
}

#[test]
#[ignore = "long"]
fn replicas_that_have_all_lost_other_journal_entries_resume_with_every_write() {
    let mut cluster = with_counter();
    (0..9).for_each(|n| increment(&mut cluster, n % 3));
    NODES.into_iter().for_each(|at| cluster.crash(at));
    NODES.into_iter().for_each(|at| restart_with_gap(&mut cluster, at, 2 * at + 1));
    until(&mut cluster, "serving", |it| {
        it.nodes.iter().all(|node| node.workers[0].state.replicas.shards.is_open(SHARD))
    });
    settle(&mut cluster);
    at_once(&mut cluster, 0, "INCR e:n0", ":110|");
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:n0", "$3|110|");
}

#[test]
fn a_replaced_replica_delivers_its_writes_from_after_a_gap_in_its_journal() {
    let mut cluster = with_counter();
    increment(&mut cluster, 0);
    cluster.isolate(0, true);
    (0..5).for_each(|_| increment(&mut cluster, 0));
    cluster.crash(0);
    restart_with_gap(&mut cluster, 0, 0);
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 1);
    everywhere(&mut cluster, "GET e:n0", "$3|106|");
}

#[test]
#[ignore = "long"]
fn two_replicas_with_gaps_deliver_every_write_to_an_intact_one_that_is_behind() {
    let mut cluster = with_counter();
    cluster.crash(2);
    (0..8).for_each(|n| increment(&mut cluster, n / 6));
    [0, 1].into_iter().for_each(|at| cluster.crash(at));
    cluster.restart(2);
    restart_with_gap(&mut cluster, 0, 1);
    cluster.advance(3_000);
    restart_with_gap(&mut cluster, 1, 3);
    assert_repaired(&mut cluster, 2);
    everywhere(&mut cluster, "GET e:n0", "$3|108|");
}

/// Restarts the crashed node 0 without its table, and waits until it is replaced.
fn lose_table(cluster: &mut Cluster) {
    let node = &mut cluster.nodes[0];
    let flushed = std::mem::take(&mut node.tables[SHARD as usize]).mark().applied;
    node.disk[SHARD as usize].entries.retain(|entry| entry.index > flushed);
    restart_as_lost(cluster);
}

fn restart_as_lost(cluster: &mut Cluster) {
    let node = &mut cluster.nodes[0];
    node.disk[SHARD as usize].has_lost_end = true;
    cluster.restart(0);
    cluster.nodes[0].disk[SHARD as usize].has_lost_end = false;
    cluster.isolate(0, false);
    assert_repaired(cluster, 1);
}

#[test]
fn a_replica_that_has_lost_its_table_delivers_the_writes_in_its_journal() {
    let mut cluster = cold();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "INCR e:n1", ":101|");
    cluster.crash(0);
    lose_table(&mut cluster);
    everywhere(&mut cluster, "GET e:n1", "$3|101|");
}

#[test]
fn a_replica_that_has_lost_its_table_and_its_journal_reports_one_possible_loss() {
    let mut cluster = with_unsent_writes();
    cluster.nodes[0].disk[SHARD as usize].entries.clear();
    lose_table(&mut cluster);
    assert_eq!(cluster.nodes[0].workers[0].state.cx.turn.write_losses(), 1);
}

#[test]
#[ignore = "long"]
fn a_backlog_that_was_rescued_from_a_lost_table_is_delivered_once() {
    for (journal, second) in [("nothing", "100"), ("the rest", "101"), ("all", "101")] {
        let mut cluster = with_unsent_writes();
        let (node, keys) = (&mut cluster.nodes[0], backlog_keys());
        let old = std::mem::take(&mut node.tables[SHARD as usize]);
        let pairs = read_pairs(&old, &keys.from, Some(&keys.to), usize::MAX).unwrap().0;
        let ops = pairs.into_iter().map(|(key, batch)| TableOp::Put(key, batch)).collect();
        let flush =
            Flush { shard: SHARD, mark: Checkpoint::default(), clear: false, durable: true, ops };
        node.tables[SHARD as usize].apply(&flush);
        let entries = &mut node.disk[SHARD as usize].entries;
        let from = old.mark().applied + 1;
        entries.retain(|entry| journal == "all" || journal == "the rest" && entry.index >= from);
        restart_as_lost(&mut cluster);
        everywhere(&mut cluster, "MGET e:n0 e:n1", &format!("*2|$3|102|$3|{second}|"));
    }
}

#[test]
#[ignore = "long"]
fn no_write_is_delivered_without_an_earlier_one_that_is_lost() {
    let mut cluster = with_unsent_writes();
    lose_table(&mut cluster);
    everywhere(&mut cluster, "MGET e:n0 e:n1", "*2|$3|101|$3|100|");
}

#[test]
fn a_key_is_not_repaired_without_an_unsent_write_that_is_unreadable_for_a_while() {
    let mut cluster = with_unsent_writes();
    damage_section(&cluster, 0, 0x84);
    damage_below(&cluster, 0, &[0x85], "e:n0");
    cluster.restart(0);
    cluster.isolate(0, false);
    cluster.advance(3_000);
    cluster.nodes[0].tables[SHARD as usize].heal();
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "MGET e:n0 e:n1", "*2|$3|102|$3|101|");
}

#[test]
fn a_replica_refuses_writes_while_it_cannot_read_an_unsent_one() {
    let mut cluster = cold();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    flush(&mut cluster, 0);
    let backlog = damage_section(&cluster, 0, 0x84);
    scrub(&mut cluster, 0, backlog);
    let refusal = super::eventual::ask(&mut cluster, 0, "INCR e:n0");
    assert!(refusal.contains("cannot read earlier writes"), "{refusal}");
    cluster.nodes[0].tables[SHARD as usize].heal();
    cluster.advance(3_000);
    assert_eq!(super::eventual::ask(&mut cluster, 0, "INCR e:n0"), ":102|");
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$3|102|");
}

/// Damages the batch with changes that is at `position` in the table of a node.
fn damage_unsent(cluster: &Cluster, at: usize, position: usize) -> KeyRange {
    let backlog = cluster.nodes[at].workers[0].state.replicas.shards.merged(SHARD).backlog();
    let next = |index| backlog.first_stored(index, |_, changes| changes);
    let mut keys = std::iter::successors(next(0), |key| next(Backlog::index_before(key)? + 1));
    let from = keys.nth(position).unwrap();
    damage_range(cluster, at, KeyRange { to: [&from[..], &[0]].concat(), from })
}

/// Cuts node 0 off, and makes writes on both sides. The table of node 0 has its own.
fn with_stored_writes() -> Cluster {
    let mut cluster = cold();
    cluster.isolate(0, true);
    for line in [
        "INCR e:n1",
        "MULTI\r\nINCR e:n0\r\nDEL e:h0\r\nHDEL e:h1 a\r\nEXEC",
        "INCR e:n1",
        "SET e:new 1",
    ] {
        super::eventual::ask(&mut cluster, 0, line);
    }
    flush(&mut cluster, 0);
    at_once(&mut cluster, 1, "INCRBY e:n0 10", ":110|");
    cluster
}

#[test]
#[ignore = "long"]
fn the_peers_take_the_table_of_a_replica_that_has_lost_only_an_unsent_batch() {
    for restarts in [false, true] {
        let mut cluster = with_stored_writes();
        let range = damage_unsent(&cluster, 0, 1);
        scrub(&mut cluster, 0, range);
        if restarts {
            cluster.crash(0);
            cluster.restart(0);
        }
        cluster.isolate(0, false);
        assert_repaired(&mut cluster, 2);
        everywhere(&mut cluster, "MGET e:n0 e:n1 e:new", "*3|$3|111|$3|102|$1|1|");
        everywhere(&mut cluster, "EXISTS e:h0", ":0|");
        everywhere(&mut cluster, "HKEYS e:h1", "*1|$1|b|");
    }
}

#[test]
#[ignore = "long"]
fn only_a_write_whose_key_and_batch_are_both_unreadable_is_lost() {
    let mut cluster = with_stored_writes();
    damage_unsent(&cluster, 0, 1);
    cluster.crash(0);
    let ranges = ["e:n0", "e:n1"].map(|key| damage(&cluster, 0, key));
    cluster.restart(0);
    ranges.into_iter().for_each(|range| scrub(&mut cluster, 0, range));
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 2);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:new", "*3|$3|110|$3|102|$1|1|");
    everywhere(&mut cluster, "EXISTS e:h0", ":0|");
}

#[test]
#[ignore = "long"]
fn readable_keys_are_kept_if_their_batch_and_their_histories_are_unreadable() {
    let mut cluster = with_stored_writes();
    damage_unsent(&cluster, 0, 1);
    cluster.crash(0);
    damage_range(&cluster, 0, KeyRange { from: vec![0x85], to: vec![0x86] });
    cluster.restart(0);
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 2);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:new", "*3|$3|111|$3|102|$1|1|");
    everywhere(&mut cluster, "EXISTS e:h0", ":0|");
}

#[test]
fn unsent_writes_in_a_newer_file_survive_the_loss_of_an_older_one() {
    let mut cluster = cold();
    let old = cluster.nodes[0].tables[SHARD as usize].pairs();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    at_once(&mut cluster, 0, "SET e:new 1", "+OK|");
    flush(&mut cluster, 0);
    cluster.crash(0);
    // The store has duplicates of the records in between.
    let ranges = [(vec![0; 8], vec![0x80]), (vec![0x84], vec![0x86])]
        .map(|(from, to)| KeyRange { from, to });
    for range in ranges.clone() {
        cluster.nodes[0].tables[SHARD as usize].damage_old_file(&old, range);
    }
    cluster.restart(0);
    ranges.into_iter().for_each(|range| scrub(&mut cluster, 0, range));
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:new", "*3|$3|101|$3|100|$1|1|");
}

/// Node 0 is isolated, and has lost an older table file with an unsent batch.
fn with_lost_older_file(config: Config, increments: u64) -> Cluster {
    let mut cluster = cold_with(config);
    cluster.isolate(0, true);
    for count in 1..=increments {
        let (line, sum) =
            (format!("INCRBY e:n0 {}", 1000 / increments), 100 + count * 1000 / increments);
        at_once(&mut cluster, 0, &line, &format!(":{sum}|"));
    }
    at_once(&mut cluster, 0, "SET e:new 1", "+OK|");
    flush(&mut cluster, 0);
    let old = cluster.nodes[0].tables[SHARD as usize].pairs();
    // The next flush writes whole histories.
    cluster.crash(0);
    cluster.restart(0);
    cluster.advance(5_000);
    at_once(&mut cluster, 0, "INCR e:n0", ":1101|");
    at_once(&mut cluster, 0, "INCR e:new", ":2|");
    flush(&mut cluster, 0);
    cluster.crash(0);
    let ranges = [(vec![0; 8], vec![0x80]), (vec![0x84], vec![0x86])]
        .map(|(from, to)| KeyRange { from, to });
    for range in ranges.clone() {
        cluster.nodes[0].tables[SHARD as usize].damage_old_file(&old, range);
    }
    cluster.restart(0);
    ranges.into_iter().for_each(|range| scrub(&mut cluster, 0, range));
    cluster
}

#[test]
#[ignore = "long"]
fn keys_in_a_newer_file_survive_the_loss_of_their_earlier_batches() {
    let mut cluster = with_lost_older_file(config(1), 1);
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 2);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:new", "*3|$4|1101|$3|100|$1|2|");
}

#[test]
#[ignore = "long"]
fn a_retired_replica_hands_on_the_keys_in_its_newer_file() {
    for increments in [1, 500] {
        let mut cluster =
            with_lost_older_file(Config { backlog_bytes: 20_000, ..config(1) }, increments);
        cluster.advance(3_000);
        retire_first_and_reconnect(&mut cluster);
        everywhere(&mut cluster, "MGET e:n0 e:n1 e:new", "*3|$4|1101|$3|100|$1|2|");
    }
}

#[test]
#[ignore = "long"]
fn a_retired_replica_hands_on_its_writes_from_either_their_batches_or_their_histories() {
    let (data, backlog, histories) = ((vec![0; 8], 0x80), (vec![0x84], 0x85), (vec![0x85], 0x86));
    for lost in [vec![data, backlog], vec![histories]] {
        let mut cluster = cold_with(Config { backlog_bytes: 20_000, ..config(1) });
        cluster.isolate(0, true);
        (101..=600).for_each(|sum| at_once(&mut cluster, 0, "INCR e:n0", &format!(":{sum}|")));
        at_once(&mut cluster, 0, "INCRBY e:n1 5", ":105|");
        at_once(&mut cluster, 0, "HINCRBY e:hash field 7", ":7|");
        at_once(&mut cluster, 0, "SET e:unreadable 1", "+OK|");
        flush(&mut cluster, 0);
        let old = cluster.nodes[0].tables[SHARD as usize].pairs();
        at_once(&mut cluster, 0, "INCR e:n0", ":601|");
        flush(&mut cluster, 0);
        cluster.crash(0);
        let ranges = lost.iter().map(|(from, to)| KeyRange { from: from.clone(), to: vec![*to] });
        for range in ranges.clone() {
            cluster.nodes[0].tables[SHARD as usize].damage_old_file(&old, range);
        }
        cluster.restart(0);
        ranges.for_each(|range| scrub(&mut cluster, 0, range));
        cluster.advance(3_000);
        at_once(&mut cluster, 1, "INCRBY e:n0 1000", ":1100|");
        retire_first_and_reconnect(&mut cluster);
        everywhere(&mut cluster, "MGET e:n0 e:n1", "*2|$4|1601|$3|105|");
        everywhere(&mut cluster, "HGET e:hash field", "$1|7|");
        let has_lost = cluster.nodes[0].workers[0].state.cx.turn.write_losses() > 0;
        assert_eq!(has_lost, lost.len() > 1, "only the loss of batches costs writes");
    }
}

#[test]
#[ignore = "long"]
fn a_retired_replica_hands_on_the_ttl_of_a_set_whose_value_was_replaced() {
    let mut cluster = cold_with(Config { backlog_bytes: 20_000, ..config(1) });
    at_once(&mut cluster, 0, "EXPIRE e:n0 5000", ":1|");
    cluster.advance(2_000);
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "SET e:n0 v", "+OK|");
    at_once(&mut cluster, 0, "SET e:n1 v EXAT 4000000000", "+OK|");
    flush(&mut cluster, 0);
    let old = cluster.nodes[0].tables[SHARD as usize].pairs();
    at_once(&mut cluster, 0, "SET e:n0 vw KEEPTTL", "+OK|");
    at_once(&mut cluster, 0, "SET e:n1 w KEEPTTL", "+OK|");
    flush(&mut cluster, 0);
    cluster.crash(0);
    let backlog = KeyRange { from: vec![0x84], to: vec![0x85] };
    cluster.nodes[0].tables[SHARD as usize].damage_old_file(&old, backlog.clone());
    cluster.restart(0);
    scrub(&mut cluster, 0, backlog);
    cluster.advance(3_000);
    retire_first_and_reconnect(&mut cluster);
    everywhere(&mut cluster, "MGET e:n0 e:n1", "*2|$2|vw|$1|w|");
    everywhere(&mut cluster, "TTL e:n0", ":-1|");
    everywhere(&mut cluster, "EXPIRETIME e:n1", ":4000000000|");
}

#[test]
#[ignore = "long"]
fn a_full_backlog_retires_the_only_other_replica_unless_the_table_is_damaged() {
    for is_damaged in [false, true] {
        let config = Config { backlog_bytes: 20_000, memory_bytes_max: 1, ..config(1) };
        let mut cluster = cluster_with(3, config, "SHARDS 1 REPLICAS 2");
        let [survivor, away] = places(&cluster, SHARD, EventualState::Serving)[..] else {
            panic!("the space has two replicas");
        };
        at_once(&mut cluster, survivor, "SET e:cold 1", "+OK|");
        settle(&mut cluster);
        flush(&mut cluster, survivor);
        cluster.nodes[survivor].workers[0].state.replicas.shards.db.shard(SHARD).unload();
        if is_damaged {
            damage(&cluster, survivor, "e:cold");
        }
        cluster.isolate(away, true);
        at_once(&mut cluster, survivor, &format!("SET e:filler {}", "x".repeat(25_000)), "+OK|");
        cluster.advance(60_000);
        assert_eq!(has_told(&cluster, ShardEventKind::ReplicaRetired), !is_damaged);
        cluster.isolate(away, false);
        until(&mut cluster, "repaired", |it| {
            !it.nodes[survivor].tables[SHARD as usize].is_damaged()
        });
        settle(&mut cluster);
        everywhere(&mut cluster, "GET e:cold", "$1|1|");
        everywhere(&mut cluster, "STRLEN e:filler", ":25000|");
    }
}

fn retire_first_and_reconnect(cluster: &mut Cluster) {
    for key in 0..100 {
        at_once(cluster, 1, &format!("SET e:k{key} {}", "x".repeat(500)), "+OK|");
        cluster.advance(50);
    }
    assert_eq!(places(cluster, SHARD, EventualState::Retired), [0]);
    cluster.isolate(0, false);
    cluster.advance(60_000);
    settle(cluster);
}

#[test]
#[ignore = "long"]
fn a_stranded_peer_keeps_its_table_until_a_successor_has_one() {
    for damaged in 0..3 {
        let mut cluster = cold();
        cluster.isolate(damaged, true);
        at_once(&mut cluster, damaged, "INCR e:n0", ":101|");
        flush(&mut cluster, damaged);
        let range = damage_unsent(&cluster, damaged, 0);
        scrub(&mut cluster, damaged, range);
        cluster.isolate(damaged, false);
        for _ in 0..6_000 {
            cluster.advance(10);
            let has_copy = |at: usize| {
                at != damaged
                    && cluster.nodes[at].workers[0]
                        .state
                        .replicas
                        .shards
                        .local_replica(SHARD)
                        .is_some()
            };
            assert!(NODES.into_iter().any(has_copy), "only the damaged disk has the shard");
        }
        assert_repaired(&mut cluster, 2);
        everywhere(&mut cluster, "GET e:n0", "$3|101|");
    }
}

#[test]
#[ignore = "long"]
fn a_backup_is_refused_the_writes_behind_a_lost_batch_until_the_peers_have_them() {
    let mut cluster = with_stored_writes();
    let has_gap =
        |it: &Cluster| eventual_view(&it.nodes[0].workers[0].state).has_unshared_gap(SHARD);
    assert!(!has_gap(&cluster));
    let range = damage_unsent(&cluster, 0, 1);
    scrub(&mut cluster, 0, range);
    cluster.isolate(0, false);
    until(&mut cluster, "dropped", has_gap);
    let request = format!("QUORATE ARCHIVE UNSHARED {SHARD} \"\\x00\"");
    assert!(
        super::eventual::ask(&mut cluster, 0, &request).contains("has lost the record of writes")
    );
    assert_repaired(&mut cluster, 2);
    assert!(!has_gap(&cluster));
}

#[test]
#[ignore = "long"]
fn two_replicas_with_unreadable_batches_both_keep_their_writes() {
    let mut cluster = cold();
    isolate_all(&mut cluster, true);
    for at in [0, 1] {
        let lost = format!(
            "MULTI\r\nINCR e:n2\r\nSET e:s{at} 1\r\nHINCRBY e:h2 a 1\r\nHSET e:h2 f{at} v\r\nZADD e:z {at} m{at}\r\n\
             RPUSH e:l{at} a b\r\nPEXPIREAT e:n{at} 9000000000000\r\nEXEC"
        );
        for line in [lost, format!("INCR e:s{at}")] {
            super::eventual::ask(&mut cluster, at, &line);
        }
        flush(&mut cluster, at);
        let range = damage_unsent(&cluster, at, 0);
        scrub(&mut cluster, at, range);
    }
    isolate_all(&mut cluster, false);
    cluster.advance(40_000);
    settle(&mut cluster);
    everywhere(&mut cluster, "MGET e:n2 e:s0 e:s1", "*3|$3|102|$1|2|$1|2|");
    everywhere(&mut cluster, "HMGET e:h2 a f0 f1", "*3|$1|3|$1|v|$1|v|");
    everywhere(&mut cluster, "ZRANGE e:z 0 -1", "*2|$2|m0|$2|m1|");
    for at in [0, 1] {
        everywhere(&mut cluster, &format!("LRANGE e:l{at} 0 -1"), "*2|$1|a|$1|b|");
        everywhere(&mut cluster, &format!("PEXPIRETIME e:n{at}"), ":9000000000000|");
    }
}

#[test]
#[ignore = "long"]
fn a_replica_with_an_unreadable_batch_hands_on_its_keys_before_it_is_drained() {
    let mut cluster = with_stored_writes();
    let range = damage_unsent(&cluster, 0, 1);
    scrub(&mut cluster, 0, range);
    cluster.isolate(0, false);
    cluster.join(1, 1);
    assert_eq!(cluster.change(1, Change::Drain { node: "1".into(), on: true }), ":0\r\n");
    cluster.advance(60_000);
    assert!(map(&cluster).copies[&SHARD].at(1).is_none());
    for at in 1..4 {
        assert_eq!(super::eventual::ask(&mut cluster, at, "MGET e:n0 e:n1"), "*2|$3|111|$3|102|");
    }
}

#[test]
#[ignore = "long"]
fn keys_in_memory_are_saved_before_a_replica_pauses_for_its_backlog() {
    let mut cluster = with_counter();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    flush(&mut cluster, 0);
    damage_unsent(&cluster, 0, 0);
    damage(&cluster, 0, "e:n0");
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 2);
    everywhere(&mut cluster, "GET e:n0", "$3|101|");
}

#[test]
#[ignore = "long"]
fn no_peer_is_replaced_if_a_third_replica_can_relay_the_unreadable_batch() {
    let mut cluster = cold();
    cluster.isolate(2, true);
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    flush(&mut cluster, 0);
    let range = damage_unsent(&cluster, 0, 0);
    scrub(&mut cluster, 0, range);
    cluster.advance(15_000);
    cluster.isolate(2, false);
    cluster.advance(15_000);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$3|101|");
}

#[test]
#[ignore = "long"]
fn a_key_that_is_unreadable_everywhere_needs_no_history() {
    let mut cluster = cold();
    isolate_all(&mut cluster, true);
    for at in NODES {
        at_once(&mut cluster, at, &format!("INCR e:n{at}"), ":101|");
        flush(&mut cluster, at);
        cluster.crash(at);
        damage(&cluster, at, "e:h0");
        damage_below(&cluster, at, &[0x85], "e:h0");
    }
    NODES.into_iter().for_each(|at| cluster.restart(at));
    isolate_all(&mut cluster, false);
    cluster.advance(30_000);
    everywhere(&mut cluster, "MGET e:n0 e:n1 e:n2", "*3|$3|101|$3|101|$3|101|");
    assert!(
        super::eventual::ask(&mut cluster, 0, "HLEN e:h0").starts_with("-ERR the store failed")
    );
}

#[test]
#[ignore = "long"]
fn no_history_is_dropped_while_a_replica_with_an_older_write_is_away() {
    let mut cluster = cold();
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:k older", "+OK|");
    cluster.advance(100);
    at_once(&mut cluster, 0, "SET e:k later", "+OK|");
    cluster.advance(1_000);
    for at in [0, 1] {
        flush(&mut cluster, at);
        cluster.crash(at);
        damage(&cluster, at, "e:k");
        damage_below(&cluster, at, &[0x85], "e:k");
    }
    [0, 1].into_iter().for_each(|at| cluster.restart(at));
    cluster.advance(30_000);
    for at in [0, 1] {
        cluster.nodes[at].tables[SHARD as usize].heal();
    }
    cluster.advance(10_000);
    cluster.isolate(2, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:k", "$5|later|");
}

/// Restarts all nodes. Only node 0 can read `key`, and it can read no history.
fn leave_only_a_bare_copy(cluster: &mut Cluster, key: &str) {
    NODES.into_iter().for_each(|at| cluster.crash(at));
    damage_section(cluster, 0, 0x85);
    let ranges = [1, 2].map(|at| (at, damage(cluster, at, key)));
    NODES.into_iter().for_each(|at| cluster.restart(at));
    isolate_all(cluster, false);
    cluster.advance(50);
    ranges.into_iter().for_each(|(at, range)| scrub(cluster, at, range));
}

#[test]
fn a_replica_that_has_lost_its_histories_supplies_keys_that_need_none() {
    let mut cluster = cold();
    at_once(&mut cluster, 1, "INCR e:n0", ":101|");
    settle(&mut cluster);
    cluster.isolate(1, true);
    assert_eq!(super::eventual::ask(&mut cluster, 1, "INCRBY e:n0 10"), ":111|");
    leave_only_a_bare_copy(&mut cluster, "e:n0");
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$3|111|");
}

#[test]
#[ignore = "long"]
fn concurrent_increments_need_no_history() {
    let mut cluster = cold();
    cluster.isolate(1, true);
    at_once(&mut cluster, 1, "INCRBY e:n0 10", ":110|");
    at_once(&mut cluster, 0, "INCR e:n0", ":101|");
    cluster.advance(1_000);
    flush(&mut cluster, 0);
    leave_only_a_bare_copy(&mut cluster, "e:n0");
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$3|111|");
}

#[test]
#[ignore = "long"]
fn a_concurrent_lset_is_not_merged_without_its_history() {
    let mut cluster = cold();
    at_once(&mut cluster, 0, "RPUSH e:l first", ":1|");
    settle(&mut cluster);
    cluster.isolate(1, true);
    at_once(&mut cluster, 1, "LSET e:l 0 earlier", "+OK|");
    cluster.advance(100);
    at_once(&mut cluster, 0, "LSET e:l 0 later", "+OK|");
    cluster.advance(1_000);
    flush(&mut cluster, 0);
    leave_only_a_bare_copy(&mut cluster, "e:l");
    cluster.advance(5_000);
    assert!(cluster.nodes[1].tables[SHARD as usize].is_damaged());
    cluster.nodes[0].tables[SHARD as usize].heal();
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "LINDEX e:l 0", "$5|later|");
}

#[test]
#[ignore = "long"]
fn a_batch_whose_timestamps_are_unreadable_is_not_adopted_in_part() {
    let mut cluster = cluster_with(3, Config { backlog_bytes: 20_000, ..config(1) }, "SHARDS 1");
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "MSET e:a 1 e:b 1", "+OK|");
    cluster.advance(3_000);
    for key in 0..100 {
        at_once(&mut cluster, 1, &format!("SET e:k{key} {}", "x".repeat(500)), "+OK|");
        cluster.advance(50);
    }
    assert_eq!(places(&cluster, SHARD, EventualState::Retired), [2]);
    flush(&mut cluster, 0);
    let place = cluster.nodes[0].config.map.place(b"e:b").hash;
    let name = quorate_base::hash::hash64(place, b"e:b").to_be_bytes();
    for generation in 0..4_u32 {
        let from = [&[0x87][..], &generation.to_be_bytes(), &name].concat();
        damage_range(&cluster, 0, KeyRange { to: [&from[..], &[0]].concat(), from });
    }
    cluster.isolate(2, false);
    until(&mut cluster, "adopted", |it| has_told(it, ShardEventKind::WritesAdopted));
    settle(&mut cluster);
    assert!(!has_told(&cluster, ShardEventKind::ReplicaDiffers));
    everywhere(&mut cluster, "MGET e:a e:b", "*2|$1|1|$1|1|");
}

#[test]
fn histories_stay_while_the_log_has_a_concurrent_write_and_a_salvage_names_its_key() {
    let config = Config { flush_bytes: 1 << 20, ..config(1) };
    let mut cluster = cluster_with(3, config, "SHARDS 1");
    isolate_all(&mut cluster, true);
    at_once(&mut cluster, 1, "SET e:both 1", "+OK|");
    at_once(&mut cluster, 0, "SET e:both 2", "+OK|");
    flush(&mut cluster, 0);
    at_once(&mut cluster, 0, "SET e:own 1", "+OK|");
    isolate_all(&mut cluster, false);
    settle(&mut cluster);
    let shards = &mut cluster.nodes[0].workers[0].state.replicas.shards;
    let table = shards.db.shard(SHARD).table_snapshot();
    let entries = shards[SHARD].entries_after(table.mark().applied);
    let log = || entries.iter().map(|entry| &entry.payload[..]);
    let mut keyspace = quorate_data::Keyspace::new(SHARD, 0, table);
    assert_eq!(Vec::from_iter(keyspace.concurrent_keys(log())), [b"e:both"]);
    let histories = KeyRanges::from_iter([KeyRange { from: vec![0x85], to: vec![0x86] }]);
    assert_eq!(keyspace.begin_flush_without_state(&histories, log()), None);
}

#[test]
fn a_sole_replica_starts_without_its_backlog_and_histories() {
    let config = Config { flush_bytes: 1 << 20, ..config(1) };
    let mut cluster = cluster_with(1, config, "SHARDS 1");
    at_once(&mut cluster, 0, "INCR e:n", ":1|");
    flush(&mut cluster, 0);
    at_once(&mut cluster, 0, "INCR e:n", ":2|");
    cluster.crash(0);
    damage_range(&cluster, 0, KeyRange { from: vec![0x84], to: vec![0x86] });
    cluster.restart(0);
    until(&mut cluster, "readable", |it| !it.nodes[0].tables[SHARD as usize].is_damaged());
    assert_eq!(super::eventual::ask(&mut cluster, 0, "INCR e:n"), ":3|");
}

#[test]
fn a_node_without_a_replica_leaves_one_that_stays_damaged() {
    let config = Config { flush_bytes: 1 << 20, ..config(1) };
    let mut cluster = cluster_with(3, config, "SHARDS 1 REPLICAS 2");
    let holders = places(&cluster, SHARD, EventualState::Serving);
    let gateway = NODES.into_iter().find(|at| !holders.contains(at)).unwrap();
    assert_eq!(super::eventual::ask(&mut cluster, gateway, "SET e:k 1"), "+OK|");
    settle(&mut cluster);
    let nearest =
        &cluster.nodes[gateway].workers[0].state.replicas.shards.eventual(SHARD).unwrap().nearest;
    let chosen = nearest.current.unwrap().1 as usize - 1;
    flush(&mut cluster, chosen);
    cluster.nodes[chosen].workers[0].state.replicas.shards.db.shard(SHARD).unload();
    damage_range(&cluster, chosen, KeyRange::all());
    assert_eq!(super::eventual::ask(&mut cluster, gateway, "GET e:k"), "$1|1|");
}

#[test]
#[ignore = "long"]
fn a_key_with_concurrent_writes_is_not_taken_without_its_history() {
    let mut cluster = cold();
    isolate_all(&mut cluster, true);
    at_once(&mut cluster, 1, "SET e:n0 1", "+OK|");
    cluster.advance(10);
    at_once(&mut cluster, 0, "SET e:n0 2", "+OK|");
    flush(&mut cluster, 0);
    leave_only_a_bare_copy(&mut cluster, "e:n0");
    cluster.advance(5_000);
    assert!(cluster.nodes[1].tables[SHARD as usize].is_damaged());
    cluster.nodes[0].tables[SHARD as usize].heal();
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "GET e:n0", "$1|2|");
}

#[test]
fn a_repair_that_cannot_succeed_leaves_the_replica_serving() {
    let config = Config { flush_bytes: 1 << 20, ..config(1) };
    let mut cluster = cluster_with(2, config, "SHARDS 1 REPLICAS 2");
    at_once(&mut cluster, 0, "MSET e:lost 0 e:kept 1", "+OK|");
    settle(&mut cluster);
    cluster.isolate(1, true);
    at_once(&mut cluster, 1, "SET e:lost 1", "+OK|");
    cluster.advance(10);
    at_once(&mut cluster, 0, "SET e:lost 2", "+OK|");
    for at in [0, 1] {
        flush(&mut cluster, at);
        cluster.crash(at);
    }
    damage_section(&cluster, 0, 0x85);
    let range = damage(&cluster, 1, "e:lost");
    [0, 1].into_iter().for_each(|at| cluster.restart(at));
    scrub(&mut cluster, 1, range);
    cluster.isolate(1, false);
    cluster.advance(5_000);
    assert!(cluster.nodes[1].tables[SHARD as usize].is_damaged());
    assert_eq!(super::eventual::ask(&mut cluster, 1, "GET e:kept"), "$1|1|");
}

#[test]
#[ignore = "long"]
fn a_sole_replica_replaces_and_deletes_unreadable_keys() {
    let config = Config { flush_bytes: 1 << 20, memory_bytes_max: 1, ..config(1) };
    let mut cluster = cluster_with(1, config, "SHARDS 1");
    let check = |cluster: &mut Cluster, line: &str, reply: &str| {
        assert_eq!(super::eventual::ask(cluster, 0, line), reply, "{line}");
    };
    let keys = ["e:set", "e:deleted", "e:recreated"];
    keys.into_iter().for_each(|key| check(&mut cluster, &format!("HSET {key} old 1"), ":1|"));
    flush(&mut cluster, 0);
    cluster.nodes[0].workers[0].state.replicas.shards.db.shard(SHARD).unload();
    for key in keys {
        let range = damage(&cluster, 0, key);
        scrub(&mut cluster, 0, range);
    }
    cluster.advance(31_000);
    check(&mut cluster, "SET e:set new", "+OK|");
    check(&mut cluster, "DEL e:deleted e:recreated", ":2|");
    check(&mut cluster, "HSET e:recreated new 1", ":1|");
    for flushes in [false, true, false] {
        check(&mut cluster, "GET e:set", "$3|new|");
        check(&mut cluster, "EXISTS e:deleted", ":0|");
        check(&mut cluster, "HKEYS e:recreated", "*1|$3|new|");
        if flushes {
            flush(&mut cluster, 0);
        }
        cluster.crash(0);
        cluster.restart(0);
        cluster.advance(3_000);
    }
}

#[test]
fn a_remote_flush_keeps_the_unsent_write_to_an_unreadable_key() {
    let mut cluster = cold();
    cluster.isolate(0, true);
    at_once(&mut cluster, 0, "HSET e:h0 new 1", ":1|");
    let client = cluster.nodes[1].client();
    assert_eq!(cluster.wait(1, client, "FLUSHALL", 3_000), "+OK|");
    cluster.crash(0);
    damage(&cluster, 0, "e:h0");
    cluster.restart(0);
    cluster.isolate(0, false);
    assert_repaired(&mut cluster, 0);
    everywhere(&mut cluster, "HKEYS e:h0", "*1|$3|new|");
    everywhere(&mut cluster, "DBSIZE", ":1|");
}
