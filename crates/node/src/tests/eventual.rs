//! Eventual spaces in a cluster: replicas are partitioned, added and removed, and converge.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::check;
use quorate_base::ShardId;
use quorate_cluster::config::{Config, Durability, Space};
use quorate_cluster::replica_sets::{EventualState, ReplicaSetChange};
use quorate_cluster::status::EventualStatus;
use quorate_cluster::{Change, ClusterMap, SpaceKind};
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_data::table::{Flush, Table, TableOp};
use quorate_protocol::ids::ConnId;
use quorate_protocol::shard_event::ShardEventKind;

/// The first shard of the space `e`: after the one of the default space and that of the cluster map.
pub(super) const SHARD: ShardId = 2;

pub(super) fn config(workers: u16) -> Config {
    Config { flush_bytes: 2_000, ..Node::config(workers, 1, Durability::Sync) }
}

/// Creates a cluster with the eventual space `e`, whose keys begin with `e:`.
pub(super) fn cluster_with(nodes: usize, config: Config, options: &str) -> Cluster {
    let workers = config.workers;
    let mut cluster = Cluster::grown_from(Node::with_config(config));
    for _ in 1..nodes {
        cluster.join(0, workers);
    }
    super::layout::settle(&mut cluster);
    let create = format!("QUORATE SPACE CREATE e PREFIX e: CONSISTENCY eventual {options}");
    check(&mut cluster, 0, &create, ":1|");
    settle(&mut cluster);
    cluster
}

pub(super) fn three() -> Cluster {
    cluster_with(3, config(1), "SHARDS 1")
}

pub(super) fn map(cluster: &Cluster) -> &ClusterMap {
    cluster.nodes.iter().filter_map(Node::map).max_by_key(|map| map.version).unwrap()
}

fn copies_at(cluster: &Cluster, at: usize) -> Vec<EventualStatus> {
    let node = &cluster.nodes[at];
    let shards = node.workers.iter().flat_map(|worker| worker.status(node.now).shards);
    shards.filter_map(|shard| shard.copy).collect()
}

/// Returns the indexes in `cluster.nodes` of the shard's replicas that are in `state`.
pub(super) fn places(cluster: &Cluster, shard: ShardId, state: EventualState) -> Vec<usize> {
    let mut all =
        Vec::from_iter(map(cluster).copies[&shard].nodes(state).map(|id| id as usize - 1));
    all.sort_unstable();
    all
}

#[track_caller]
pub(super) fn until(cluster: &mut Cluster, what: &str, is_true: impl Fn(&Cluster) -> bool) {
    for _ in 0..900 {
        if is_true(cluster) {
            return;
        }
        cluster.advance(100);
    }
    let told: Vec<_> = (0..cluster.nodes.len()).map(|at| copies_at(cluster, at)).collect();
    let map = map(cluster);
    panic!("not {what}:\n{:?}\n{:?} {:?}\n{told:?}", map.copies, map.moving, map.founders);
}

/// Runs until every eventual shard has its replicas and they are fully compacted.
#[track_caller]
pub(super) fn settle(cluster: &mut Cluster) {
    until(cluster, "settled", |cluster| {
        let map = map(cluster);
        let staying = map.nodes.values().filter(|node| !node.draining).count();
        let is_whole = |shard: ShardId| {
            let space = map.spaces.iter().find(|it| it.places().shards().any(|of| of == shard));
            let wanted = space.map(|space| usize::from(space.replicas).min(staying));
            let serving = places(cluster, shard, EventualState::Serving);
            let stays = |at: &usize| !map.nodes[&(*at as u64 + 1)].draining;
            Some(serving.len()) == wanted
                && serving.len() == map.copies[&shard].all.len()
                && serving.iter().all(stays)
        };
        let is_at_rest = |id: &u64| {
            let at = *id as usize - 1;
            let is_empty = |copy: &EventualStatus| copy.unsettled_keys + copy.backlog_changes == 0;
            let copies = copies_at(cluster, at);
            cluster.nodes[at].map().unwrap().version == map.version
                && copies.len() == map.copies_on(*id)
                && copies.iter().all(is_empty)
        };
        map.moving.is_empty()
            && map.founders.is_empty()
            && map.copies.keys().copied().all(is_whole)
            && map.nodes.keys().all(is_at_rest)
    });
    cluster.advance(200);
}

/// A new client gets its answer without any time passing.
#[track_caller]
pub(super) fn at_once(cluster: &mut Cluster, at: usize, line: &str, reply: &str) {
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.run(at, client, line), reply, "{line} at node {}", at + 1);
    cluster.nodes[at].disconnect(client);
}

#[track_caller]
pub(super) fn everywhere(cluster: &mut Cluster, line: &str, reply: &str) {
    for id in Vec::from_iter(map(cluster).nodes.keys().copied()) {
        check(cluster, id as usize - 1, line, reply);
    }
}

pub(super) fn ask(cluster: &mut Cluster, at: usize, line: &str) -> String {
    let client = cluster.nodes[at].client();
    let reply = cluster.wait(at, client, line, 6_000);
    cluster.nodes[at].disconnect(client);
    reply
}

pub(super) fn has_told(cluster: &Cluster, kind: ShardEventKind) -> bool {
    cluster.nodes.iter().flat_map(|node| &node.shard_events).any(|event| event.kind == kind)
}

#[test]
#[ignore = "long"]
fn both_sides_of_a_cut_serve_and_are_equal_afterwards() {
    for workers in [1, 2] {
        let mut cluster = cluster_with(3, config(workers), "SHARDS 2");
        at_once(&mut cluster, 0, "SADD e:cart milk tea", ":2|");
        at_once(&mut cluster, 1, "SET e:gone soon", "+OK|");
        cluster.isolate(2, true);
        for (at, line, reply) in [
            (0, "INCRBY e:n 2", ":2|"),
            (2, "INCRBY e:n 5", ":5|"),
            (0, "DEL e:cart", ":1|"),
            (2, "SADD e:cart eggs", ":1|"),
            (2, "DEL e:gone", ":1|"),
            (1, "SET e:name first", "+OK|"),
        ] {
            at_once(&mut cluster, at, line, reply);
        }
        cluster.advance(3_000);
        at_once(&mut cluster, 2, "SET e:name second", "+OK|");
        at_once(&mut cluster, 1, "GET e:n", "$1|2|");
        assert!(ask(&mut cluster, 2, "GET strong").starts_with("-NOQUORUM"));
        let others = copies_at(&cluster, 0).into_iter().flat_map(|copy| copy.others);
        let behind = Vec::from_iter(others.filter(|other| other.lag_changes > 0));
        assert!(behind.iter().all(|it| it.node == 3 && !it.linked && it.lag_ms >= 2_900));
        assert!(!behind.is_empty());

        cluster.isolate(2, false);
        settle(&mut cluster);
        everywhere(&mut cluster, "GET e:n", "$1|7|");
        everywhere(&mut cluster, "SMEMBERS e:cart", "*1|$4|eggs|");
        everywhere(&mut cluster, "GET e:name", "$6|second|");
        everywhere(&mut cluster, "DBSIZE", ":3|");
        let conflicts = ask(&mut cluster, 0, "QUORATE CONFLICTS e");
        let lost = "$4|lost|$5|first|$9|lost-node|$2|n2|";
        assert!(conflicts.starts_with("*1|") && conflicts.contains(lost), "{conflicts}");
    }
}

#[test]
fn changes_go_around_a_link_that_is_cut() {
    let mut cluster = three();
    cluster.cut(0, 2, true);
    at_once(&mut cluster, 0, "RPUSH e:l a", ":1|");
    at_once(&mut cluster, 1, "RPUSH e:l b", ":2|");
    settle(&mut cluster);
    at_once(&mut cluster, 2, "LRANGE e:l 0 -1", "*2|$1|a|$1|b|");
}

#[test]
fn what_was_acknowledged_reaches_the_others_after_a_crash() {
    let mut cluster = three();
    cluster.isolate(2, true);
    // Some of it is in the table by then, and some in the journal only.
    for n in 1..=200 {
        at_once(&mut cluster, 2, &format!("HINCRBY e:h {} 1", "f".repeat(50)), &format!(":{n}|"));
    }
    cluster.advance(100);
    at_once(&mut cluster, 2, "SET e:last 1", "+OK|");
    assert!(cluster.nodes[2].tables[SHARD as usize].mark().applied > 0);
    cluster.crash(2);
    cluster.restart(2);
    check(&mut cluster, 2, "INCR e:last", ":2|");
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "HVALS e:h", "*1|$3|200|");
    everywhere(&mut cluster, "GET e:last", "$1|2|");
}

#[test]
fn a_write_is_neither_answered_nor_sent_before_it_is_on_disk() {
    let mut cluster = three();
    cluster.nodes[0].manual_sync = true;
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.run(0, client, "SET e:k v"), "");
    at_once(&mut cluster, 1, "GET e:k", "$-1|");
    cluster.nodes[0].sync();
    cluster.settle();
    assert_eq!(cluster.nodes[0].text(client), "+OK|");
    at_once(&mut cluster, 1, "GET e:k", "$1|v|");
}

#[test]
fn wait_counts_the_other_replicas() {
    let mut cluster = three();
    let client = cluster.nodes[0].client();
    cluster.isolate(2, true);
    assert_eq!(cluster.run(0, client, "SET e:k v"), "+OK|");
    assert_eq!(cluster.wait(0, client, "WAIT 1 0", 500), ":1|");
    assert_eq!(cluster.wait(0, client, "WAIT 2 200", 1_000), ":1|");
    assert_eq!(cluster.run(0, client, "WAIT 2 0"), "");
    cluster.isolate(2, false);
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[0].text(client), ":2|");
}

#[test]
fn keys_expire_at_every_replica_and_the_longer_expiry_wins() {
    let mut cluster = three();
    at_once(&mut cluster, 0, "SET e:short v PX 2000", "+OK|");
    at_once(&mut cluster, 0, "SET e:long v PX 2000", "+OK|");
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "EXPIRE e:long 1000", ":1|");
    cluster.advance(4_000);
    at_once(&mut cluster, 2, "EXISTS e:short e:long", ":1|");
    at_once(&mut cluster, 0, "EXISTS e:short", ":0|");
    cluster.isolate(2, false);
    settle(&mut cluster);
    cluster.advance(4_000);
    everywhere(&mut cluster, "KEYS *", "*1|$6|e:long|");
    everywhere(&mut cluster, "DBSIZE", ":1|");
}

#[test]
fn a_blocked_client_is_served_by_a_push_at_another_replica() {
    let mut cluster = cluster_with(3, config(1), "SHARDS 1 UNSAFE-COMMANDS allow");
    let client = cluster.nodes[1].client();
    assert_eq!(cluster.run(1, client, "BLPOP e:l 0"), "");
    at_once(&mut cluster, 2, "RPUSH e:l x", ":1|");
    cluster.advance(50);
    assert_eq!(cluster.nodes[1].text(client), "*2|$3|e:l|$1|x|");
    everywhere(&mut cluster, "LLEN e:l", ":0|");
}

#[test]
fn an_edit_of_a_string_is_refused_and_changes_nothing() {
    let mut cluster = three();
    check(&mut cluster, 0, "SET e:k a", "+OK|");
    let script = "EVAL \"return redis.call('SETBIT', KEYS[1], 0, 1)\" 1 e:k";
    for line in ["SETBIT e:k 0 1", "APPEND e:k b", "BITOP NOT e:k e:k", script] {
        let refused = ask(&mut cluster, 0, line);
        assert!(refused.starts_with("-EVENTUAL") && refused.contains("overwrite"), "{refused}");
    }
    everywhere(&mut cluster, "BITFIELD e:k GET u8 0", "*1|:97|");
}

#[test]
fn what_needs_agreement_is_refused_with_the_reason() {
    let mut cluster = cluster_with(3, config(2), "SHARDS 2");
    let script = "EVAL \"return redis.call('SETNX', KEYS[1], 1)\" 1 e:lock";
    for line in ["SET e:lock 1 NX", "LPOP e:l", "WATCH e:k", "XADD e:x * f v", script] {
        let refused = ask(&mut cluster, 1, line);
        assert!(refused.starts_with("-EVENTUAL") && refused.contains("strong"), "{refused}");
    }
    check(&mut cluster, 1, "MSET e:a 1 e:b 2 e:c 3 e:d 4 strong 5", "+OK|");
    everywhere(&mut cluster, "MGET e:a e:d strong", "*3|$1|1|$1|4|$1|5|");
    assert!(ask(&mut cluster, 1, "RENAME e:a strong").starts_with("-CROSSSLOT"));
    check(&mut cluster, 1, "DEL e:a e:b e:c e:d e:none strong", ":5|");

    check(&mut cluster, 0, "QUORATE SPACE ALTER e UNSAFE-COMMANDS allow", ":0|");
    cluster.advance(500);
    check(&mut cluster, 1, "SET e:lock 1 NX", "+OK|");
    assert!(ask(&mut cluster, 1, "XADD e:x * f v").starts_with("-EVENTUAL"));
    let refused = ask(&mut cluster, 0, "QUORATE SPACE ALTER e CONSISTENCY strong");
    assert!(refused.starts_with("-ERR"), "{refused}");
}

#[test]
fn a_token_makes_another_node_wait_for_what_a_connection_has_seen() {
    let mut cluster = three();
    cluster.isolate(2, true);
    let (here, there) = (cluster.nodes[0].client(), cluster.nodes[2].client());
    assert_eq!(cluster.run(0, here, "SET e:k v"), "+OK|");
    let reply = cluster.wait(0, here, "QUORATE SEEN", 100);
    let token = reply.split('|').nth(1).unwrap();
    let late = cluster.wait(2, there, &format!("QUORATE AFTER {token} 100"), 1_000);
    assert!(late.starts_with("-TRYAGAIN"), "{late}");
    assert_eq!(cluster.wait(2, there, &format!("QUORATE AFTER {token} 0\r\nGET e:k"), 500), "");
    cluster.isolate(2, false);
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[2].text(there), "+OK|$1|v|");
    assert!(ask(&mut cluster, 2, "QUORATE AFTER nonsense").starts_with("-ERR Invalid token"));
}

/// Sets up two replicas on three nodes. A client of the third node has written to the first replica
/// returned.
fn client_without_copy() -> (Cluster, [usize; 3], ConnId) {
    let mut cluster = cluster_with(3, config(1), "SHARDS 1 REPLICAS 2");
    let [a, b] = places(&cluster, SHARD, EventualState::Serving)[..] else { panic!("two copies") };
    let (at, client) = (3 - a - b, cluster.nodes[3 - a - b].client());
    cluster.cut(a, b, true);
    assert_eq!(cluster.wait(at, client, "SET e:k v", 1_000), "+OK|");
    let (used, other) = if ask(&mut cluster, a, "EXISTS e:k") == ":1|" { (a, b) } else { (b, a) };
    (cluster, [used, other, at], client)
}

#[test]
fn a_connection_goes_on_at_another_replica_that_has_what_it_has_seen() {
    let (mut cluster, [used, other, at], client) = client_without_copy();
    cluster.cut(used, other, false);
    cluster.advance(500);
    cluster.crash(used);
    assert_eq!(cluster.wait(at, client, "GET e:k", 2_000), "$1|v|");
}

#[test]
fn a_connection_is_closed_rather_than_go_back_in_time() {
    let (mut cluster, [used, _, at], client) = client_without_copy();
    cluster.crash(used);
    assert_eq!(cluster.wait(at, client, "GET e:k", 2_000), "");
    assert!(cluster.nodes[at].is_closed(client));
    check(&mut cluster, at, "GET e:k", "$-1|");
}

/// Moves the replica of a node away while that node has a connection that has written.
fn move_replica_under_connection(others_write: bool) {
    let mut cluster = three();
    let (client, writer) = (cluster.nodes[1].client(), cluster.nodes[0].client());
    assert_eq!(cluster.run(1, client, "INCR e:n"), ":1|");
    cluster.join(0, 1);
    assert_eq!(cluster.change(0, Change::Drain { node: "n2".into(), on: true }), ":0\r\n");
    for _ in 0..3_000 {
        if !cluster.nodes[1].hosts(SHARD) {
            break;
        }
        if others_write {
            cluster.nodes[0].feed(writer, b"INCR e:other\r\n");
        }
        cluster.advance_one_hop();
    }
    assert!(!cluster.nodes[1].hosts(SHARD));
    assert!(!has_told(&cluster, ShardEventKind::SessionsLost));
    assert_eq!(cluster.wait(1, client, "INCR e:n", 100), ":2|");
}

#[test]
fn a_planned_move_closes_no_connection() {
    move_replica_under_connection(false);
}

#[test]
#[ignore = "long"]
fn a_planned_move_closes_no_connection_while_other_nodes_write() {
    move_replica_under_connection(true);
}

#[test]
fn subscribers_get_the_events_of_the_other_side_of_a_partition() {
    let mut cluster = three();
    check(&mut cluster, 0, "CONFIG SET notify-keyspace-events EA", "+OK|");
    let listener = cluster.nodes[0].client();
    cluster.wait(0, listener, "SUBSCRIBE __keyevent@0__:set", 1_000);
    cluster.advance(500);
    at_once(&mut cluster, 2, "SET e:before v", "+OK|");
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "SET e:during v", "+OK|");
    cluster.isolate(2, false);
    settle(&mut cluster);
    at_once(&mut cluster, 0, "EXISTS e:during", ":1|");
    let events = cluster.nodes[0].text(listener);
    assert!(events.contains("e:before") && events.matches("e:during").count() == 1, "{events}");
}

#[test]
#[ignore = "long"]
fn a_node_is_drained_while_another_is_cut_off() {
    let mut cluster = three();
    at_once(&mut cluster, 1, "INCR e:n", ":1|");
    for _ in 0..2 {
        cluster.join(0, 1);
    }
    cluster.advance(20_000);
    settle(&mut cluster);
    let [stays, goes, away] = places(&cluster, SHARD, EventualState::Serving)[..] else { panic!() };
    cluster.change(0, Change::SetRepairAfter(3_600_000));
    cluster.isolate(away, true);
    at_once(&mut cluster, away, "INCRBY e:n 10", ":11|");
    at_once(&mut cluster, goes, "INCRBY e:n 100", ":101|");
    cluster.advance(3_000);
    let node = format!("n{}", goes + 1);
    assert_eq!(cluster.change(stays, Change::Drain { node, on: true }), ":0\r\n");
    until(&mut cluster, "handed on", |it| map(it).copies_on(goes as u64 + 1) == 0);
    check(&mut cluster, goes, "INCRBY e:n 1000", ":1101|");
    cluster.isolate(away, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:n", "$4|1111|");
}

/// Found by seed 192167977861 of `--eventual`.
#[test]
fn a_joining_replica_outlives_every_member_that_its_table_knows() {
    let mut cluster = cluster_with(4, config(1), "SHARDS 1 REPLICAS 1");
    check(&mut cluster, 0, "SET e:k 1", "+OK|");
    let leader = cluster.leader(SHARD - 1).unwrap();
    let [first, joiner, heir] = Vec::from_iter((0..4).filter(|at| *at != leader))[..] else {
        panic!()
    };
    let change = |cluster: &mut Cluster, change| {
        let epoch = map(cluster).copies[&SHARD].epoch;
        cluster.change(leader, Change::ReplicaSet { shard: SHARD, epoch, change });
    };
    let serves = |at| move |it: &Cluster| places(it, SHARD, EventualState::Serving).contains(&at);
    if !serves(first)(&cluster) {
        change(&mut cluster, ReplicaSetChange::Add(first as u64 + 1));
        while !serves(first)(&cluster) {
            cluster.advance_one_hop();
        }
        change(&mut cluster, ReplicaSetChange::Leave(1));
        settle(&mut cluster);
    }
    assert_eq!(places(&cluster, SHARD, EventualState::Serving), [first]);
    cluster.delay(first, joiner, 50);
    change(&mut cluster, ReplicaSetChange::Add(joiner as u64 + 1));
    while cluster.nodes[joiner].workers[0].state.replicas.shards.local_replica(SHARD).is_none() {
        cluster.advance(10);
    }
    cluster.cut(first, joiner, true);
    cluster.cut(heir, joiner, true);
    change(&mut cluster, ReplicaSetChange::Add(heir as u64 + 1));
    until(&mut cluster, "serving", serves(heir));
    cluster.crash(first);
    let id = map(&cluster).copies[&SHARD].at(first as u64 + 1).unwrap().name.id;
    change(&mut cluster, ReplicaSetChange::Gone(id));
    assert_eq!(places(&cluster, SHARD, EventualState::Joining), [joiner]);
    cluster.cut(heir, joiner, false);
    until(&mut cluster, "joined", |it| places(it, SHARD, EventualState::Joining).is_empty());
    check(&mut cluster, joiner, "GET e:k", "$1|1|");
}

#[test]
fn a_node_that_is_forgotten_is_not_waited_for() {
    let mut cluster = three();
    at_once(&mut cluster, 2, "SADD e:s early", ":1|");
    cluster.crash(2);
    check(&mut cluster, 0, "SADD e:s late", ":1|");
    cluster.advance(8_000);
    assert!(copies_at(&cluster, 0)[0].backlog_changes > 0);
    assert_eq!(cluster.change(0, Change::Forget { node: "n3".into() }), ":0\r\n");
    settle(&mut cluster);
    cluster.join(0, 1);
    settle(&mut cluster);
    assert_eq!(places(&cluster, SHARD, EventualState::Serving), [0, 1, 3]);
    everywhere(&mut cluster, "SCARD e:s", ":2|");
}

#[test]
#[ignore = "long"]
fn a_replica_that_is_away_for_too_long_is_retired_and_its_writes_are_kept() {
    let mut cluster = cluster_with(3, Config { backlog_bytes: 20_000, ..config(1) }, "SHARDS 1");
    at_once(&mut cluster, 0, "SET e:deleted v", "+OK|");
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "INCRBY e:n 5", ":5|");
    at_once(&mut cluster, 2, "SET e:name old", "+OK|");
    cluster.advance(3_000);
    for line in ["INCR e:n", "DEL e:deleted"] {
        at_once(&mut cluster, 0, line, ":1|");
    }
    at_once(&mut cluster, 0, "SET e:name new", "+OK|");
    for key in 0..100 {
        at_once(&mut cluster, 1, &format!("SET e:k{key} {}", "x".repeat(500)), "+OK|");
        cluster.advance(50);
    }
    assert_eq!(places(&cluster, SHARD, EventualState::Retired), [2]);
    until(&mut cluster, "forgotten", |it| copies_at(it, 0)[0].backlog_changes == 0);

    cluster.isolate(2, false);
    settle(&mut cluster);
    assert!(has_told(&cluster, ShardEventKind::WritesAdopted));
    everywhere(&mut cluster, "MGET e:n e:deleted e:name", "*3|$1|6|$-1|$3|new|");
    everywhere(&mut cluster, "DBSIZE", ":102|");
    assert!(ask(&mut cluster, 0, "QUORATE CONFLICTS e").contains("$4|lost|$3|old|"));
}

#[test]
fn a_replica_that_cannot_have_others_retired_refuses_writes_at_its_bound() {
    let mut cluster = cluster_with(3, Config { backlog_bytes: 5_000, ..config(1) }, "SHARDS 1");
    cluster.isolate(2, true);
    let set = |key| format!("SET e:k{key} {}", "x".repeat(500));
    let taken = (0..100).take_while(|key| ask(&mut cluster, 2, &set(*key)) == "+OK|").count();
    assert!((10..25).contains(&taken), "{taken}");
    assert!(ask(&mut cluster, 2, &set(99)).starts_with("-EVENTUAL The write was not executed"));
    at_once(&mut cluster, 2, "STRLEN e:k0", ":500|");
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "DBSIZE", &format!(":{taken}|"));
}

#[test]
#[ignore = "long"]
fn a_replica_keeps_no_more_changes_than_it_has_memory_for() {
    let config = Config { memory_bytes_max: 64 << 20, flush_bytes: 1 << 20, ..config(1) };
    let mut cluster = cluster_with(3, config, "SHARDS 1");
    cluster.isolate(2, true);
    let client = cluster.nodes[2].client();
    let adds = |round: &u32| {
        let keys = Vec::from_iter((0..10_000).map(|key| format!("e:{round}:{key}")));
        let args = ["MSET"].into_iter().chain(keys.iter().flat_map(|key| [key.as_str(), "v"]));
        cluster.advance(500);
        cluster.nodes[2].ask(client, &Vec::from_iter(args)) == "+OK|"
    };
    let rounds = (0..20).take_while(adds).count();
    assert!((10..=13).contains(&rounds), "{rounds}");
    assert!(ask(&mut cluster, 2, "SADD e:s x").starts_with("-EVENTUAL The write was not executed"));
}

/// Creates a cluster whose keys are flushed to every replica's table.
fn flushed() -> Cluster {
    let mut cluster = three();
    for key in 0..60 {
        at_once(&mut cluster, key % 3, &format!("SET e:k{key} value-{key:0100}"), "+OK|");
        cluster.advance(20);
    }
    settle(&mut cluster);
    cluster
}

#[test]
#[ignore = "long"]
fn a_replica_whose_table_cannot_be_read_is_rebuilt_from_another() {
    let mut cluster = flushed();
    cluster.crash(0);
    cluster.nodes[0].tables[SHARD as usize].damage();
    cluster.restart(0);
    cluster.advance(10_000);
    until(&mut cluster, "replaced", |it| map(it).copies[&SHARD].last_id == 4);
    settle(&mut cluster);
    everywhere(&mut cluster, "DBSIZE", ":60|");
}

#[test]
#[ignore = "long"]
fn replicas_keep_their_tables_through_read_errors_on_all_nodes() {
    let mut cluster = flushed();
    for node in &mut cluster.nodes {
        node.workers[0].state.replicas.shards.db.shard(SHARD).unload();
        node.tables[SHARD as usize].damage();
    }
    for (at, key) in (0..3).flat_map(|at| (0..60).map(move |key| (at, key))) {
        let client = cluster.nodes[at].client();
        cluster.run(at, client, &format!("GET e:k{key}"));
    }
    cluster.advance(15_000);
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| node.workers[0].state.replicas.shards[SHARD].damage.is_known())
    );
    cluster.nodes.iter().for_each(|node| node.tables[SHARD as usize].heal());
    cluster.advance(3_000);
    (0..3).for_each(|at| at_once(&mut cluster, at, &format!("SET e:new{at} 1"), "+OK|"));
    settle(&mut cluster);
    everywhere(&mut cluster, "DBSIZE", ":63|");
    assert_eq!(map(&cluster).copies[&SHARD].last_id, 3);
}

#[test]
#[ignore = "long"]
fn a_value_that_has_changed_unnoticed_is_found_and_repaired() {
    for victim in [0, 2] {
        let mut cluster = flushed();
        cluster.crash(victim);
        let table = cluster.nodes[victim].tables[SHARD as usize].clone();
        let right = format!("value-{:0100}", 0);
        let is_it = |(key, value): &(Vec<u8>, Vec<u8>)| {
            key.ends_with(b"e:k0") && value.ends_with(right.as_bytes())
        };
        let (key, mut value) = table.pairs().into_iter().find(is_it).unwrap();
        *value.last_mut().unwrap() = b'!';
        let ops = vec![TableOp::Put(key, value)];
        table.apply(&Flush { shard: SHARD, ops, mark: table.mark(), clear: false, durable: true });
        cluster.restart(victim);
        until(&mut cluster, "found", |it| has_told(it, ShardEventKind::ReplicaDiffers));
        until(&mut cluster, "replaced", |it| map(it).copies[&SHARD].last_id == 4);
        settle(&mut cluster);
        everywhere(&mut cluster, "GET e:k0", &format!("$106|{right}|"));
    }
}

#[test]
#[ignore = "long"]
fn shards_are_split_and_merged_while_every_replica_is_written() {
    let mut cluster = cluster_with(3, config(2), "SHARDS 1");
    let mut rounds = 0;
    for change in [
        Change::Split { shard: SHARD, at: 8_000, founder: 2 },
        Change::Merge { left: SHARD, right: SHARD + 1 },
    ] {
        assert!(cluster.change(0, change).starts_with(':'));
        while rounds == 0 || !map(&cluster).moving.is_empty() {
            for key in 0..10 {
                let reply = ask(&mut cluster, (key + rounds) % 3, &format!("INCR e:n{key}"));
                assert!(reply.starts_with(':'), "{reply}");
            }
            cluster.advance(50);
            rounds += 1;
            assert!(rounds < 600, "{:?}", map(&cluster).moving);
        }
        settle(&mut cluster);
        let count = format!("${}|{rounds}|", rounds.to_string().len());
        (0..10).for_each(|key| everywhere(&mut cluster, &format!("GET e:n{key}"), &count));
        everywhere(&mut cluster, "DBSIZE", ":10|");
    }
    assert_eq!(map(&cluster).copies.len(), 1);
}

#[test]
#[ignore = "long"]
fn a_split_waits_for_a_replica_that_is_cut_off_and_nobody_waits_for_the_split() {
    let mut cluster = three();
    cluster.isolate(2, true);
    cluster.advance(3_000);
    assert!(cluster.change(0, Change::Split { shard: SHARD, at: 1, founder: 2 }).starts_with(':'));
    for count in 1..=20 {
        cluster.advance(200);
        at_once(&mut cluster, 0, "INCR e:n", &format!(":{count}|"));
        at_once(&mut cluster, 2, "INCR e:n", &format!(":{count}|"));
    }
    assert!(!map(&cluster).moving.is_empty());
    cluster.isolate(2, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:n", "$2|40|");
}

#[test]
#[ignore = "long"]
fn keys_change_their_kind_of_space_only_if_that_is_said() {
    let mut cluster = super::layout::cluster_of(3, 1);
    for line in ["RPUSH e:l a", "HSET e:h f v", "INCR e:n"] {
        check(&mut cluster, 0, line, ":1|");
    }
    check(&mut cluster, 0, "QUORATE SPACE CREATE e PREFIX e: SHARDS 2 CONSISTENCY eventual", ":1|");
    settle(&mut cluster);
    cluster.isolate(2, true);
    at_once(&mut cluster, 2, "RPUSH e:l b", ":2|");
    at_once(&mut cluster, 2, "INCR e:n", ":2|");
    cluster.advance(3_000);
    let refused = ask(&mut cluster, 0, "QUORATE SPACE DROP e KEEP");
    assert!(refused.contains("--as strong"), "{refused}");
    check(&mut cluster, 0, "QUORATE SPACE DROP e KEEP strong", ":0|");
    cluster.advance(3_000);
    cluster.isolate(2, false);
    settle(&mut cluster);
    assert!(map(&cluster).copies.is_empty());
    everywhere(&mut cluster, "LRANGE e:l 0 -1", "*2|$1|a|$1|b|");
    everywhere(&mut cluster, "SET e:n 0 NX GET", "$1|2|");
    everywhere(&mut cluster, "DBSIZE", ":3|");
}

#[test]
fn shards_that_give_keys_at_the_same_time_do_not_end_each_others_attempts() {
    const GIVERS: u32 = 8;
    let cluster = cluster_with(1, Node::config(1, GIVERS, Durability::Sync), "SHARDS 1");
    let events = cluster.nodes[0].shard_events.iter();
    let attempts = events.filter(|event| event.kind == ShardEventKind::MigrationBegun).count();
    assert_eq!(attempts, GIVERS as usize);
}

#[test]
fn the_space_of_a_lone_node_gets_replicas_when_others_join() {
    let mut config = config(2);
    let shards = vec![SpaceShards::equal(0, "", 0, 1), SpaceShards::equal(1, "e:", 1, 2)];
    config.map = SpaceMap::new(shards, config.map.seed());
    config.spaces.push(Space { name: "e".into(), kind: SpaceKind::Eventual, ..Space::default() });
    let mut node = Node::with_config(config);
    let client = node.client();
    node.check(client, "INCR e:n", ":1|");
    assert!(node.run(client, "SETNX e:lock 1").starts_with("-EVENTUAL"));
    node.check(client, "QUORATE CONFLICTS e", "*0|");

    let mut cluster = Cluster::grown_from(node);
    check(&mut cluster, 0, "INCR e:n", ":2|");
    for _ in 0..2 {
        cluster.join(0, 1);
    }
    settle(&mut cluster);
    cluster.isolate(0, true);
    (0..2).for_each(|at| at_once(&mut cluster, at, "INCR e:n", ":3|"));
    cluster.isolate(0, false);
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:n", "$1|4|");
}

#[test]
fn a_stream_that_blocks_a_migration_holds_up_no_client_and_can_be_renamed() {
    let mut cluster = three();
    ask(&mut cluster, 0, "XADD m:x 1 f v");
    super::blocked_moves::create_unchecked(&mut cluster, 1);
    for _ in 0..20 {
        cluster.advance(330);
        at_once(&mut cluster, 0, "EXISTS m:x {m:x}", ":1|");
    }
    assert!(!map(&cluster).moving.is_empty());
    at_once(&mut cluster, 0, "RENAME m:x {m:x}", "+OK|");
    until(&mut cluster, "the migration ends", |it| map(it).moving.is_empty());
    at_once(&mut cluster, 0, "XADD {m:x} 2 f v", "$3|2-0|");
}

#[test]
#[ignore = "long"]
fn a_stopping_node_first_delivers_its_writes_if_it_can() {
    for is_isolated in [false, true] {
        let mut cluster = three();
        (0..2).for_each(|to| cluster.delay(2, to, 200));
        if is_isolated {
            cluster.isolate(2, true);
        }
        at_once(&mut cluster, 2, "SET e:k v", "+OK|");
        for worker in 0..cluster.nodes[2].workers.len() {
            cluster.nodes[2].turn(worker.try_into().unwrap(), vec![crate::Event::Shutdown]);
        }
        for (ms, is_stopped) in [(100, is_isolated), (2_000, true)] {
            cluster.advance(ms);
            assert_eq!(cluster.nodes[2].workers.iter().all(crate::Worker::is_stopped), is_stopped);
        }
    }
}
