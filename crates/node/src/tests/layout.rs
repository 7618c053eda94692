//! Changes to spaces and shards under client load.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use quorate_base::rare::RarePath;
use quorate_base::slot::slot_of;
use quorate_base::{Prng, ShardId};
use quorate_cluster::Change;
use quorate_cluster::config::Durability;
use quorate_cluster::layout::NewSpace;
use quorate_node_replica::log_outputs::drain;
use quorate_protocol::event::Event;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const SHARDS: u32 = 2;

/// Creates a cluster of `nodes` nodes with up to three replicas per shard.
pub(super) fn cluster_of(nodes: usize, workers: u16) -> Cluster {
    let mut cluster = Cluster::grown_from(Node::with_durability(workers, SHARDS, Durability::Sync));
    for _ in 1..nodes {
        cluster.join(0, workers);
    }
    settle(&mut cluster);
    cluster
}

/// Until nothing moves any more and every shard has its replicas.
pub(super) fn settle(cluster: &mut Cluster) {
    for _ in 0..1_200 {
        if is_settled(cluster) {
            // Followers hear of it a moment later.
            return cluster.advance(500);
        }
        cluster.advance(50);
    }
    let map = cluster.nodes[0].map().unwrap().clone();
    let holders: Vec<_> = (0..map.next_shard()).map(|s| (s, cluster.holders(s))).collect();
    panic!("not settled: {:?} {:?} {:?} {holders:?}", map.moving, map.founders, map.spaces);
}

pub(super) fn is_settled(cluster: &Cluster) -> bool {
    let Some(map) = cluster.nodes.iter().filter_map(Node::map).max_by_key(|map| map.version) else {
        return false;
    };
    let wanted = map.nodes.len().min(3);
    let wanted = wanted - usize::from(wanted == 2);
    let whole = |shard: ShardId| {
        let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
        workers.any(|worker| {
            worker.state.replicas.shards.voters_led(shard).is_some_and(|voters| voters >= wanted)
        })
    };
    map.moving.is_empty()
        && map.founders.is_empty()
        && cluster.nodes.iter().all(|node| node.map().is_some_and(|m| m.version == map.version))
        && map
            .spaces
            .iter()
            .flat_map(|space| space.places().shards().collect::<Vec<_>>())
            .all(whole)
}

pub(super) fn reached(cluster: &Cluster, path: RarePath) -> bool {
    let mut workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    workers.any(|worker| worker.reached().count(path) > 0)
}

#[track_caller]
pub(super) fn check(cluster: &mut Cluster, at: usize, line: &str, reply: &str) {
    let client = cluster.nodes[at].client();
    assert_eq!(cluster.wait(at, client, line, 6_000), reply, "{line}");
    cluster.nodes[at].disconnect(client);
}

#[test]
#[ignore = "long"]
fn a_space_is_made_and_ended_while_the_cluster_runs() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let client = cluster.nodes[1].client();
        let create = "QUORATE SPACE CREATE carts PREFIX cart: SHARDS 3 DURABILITY relaxed";
        assert_eq!(cluster.wait(1, client, create, 6_000), ":1|");
        // It can be used at once.
        for key in 0..20 {
            check(&mut cluster, key % 3, &format!("SET cart:{key} {key}"), "+OK|");
        }
        settle(&mut cluster);
        for key in 0..20 {
            let reply = format!("${}|{key}|", key.to_string().len());
            check(&mut cluster, (key + 1) % 3, &format!("GET cart:{key}"), &reply);
        }
        check(&mut cluster, 2, "DBSIZE", ":20|");
        let client = cluster.nodes[2].client();
        let shown = cluster.wait(2, client, "QUORATE SPACE SHOW carts", 1_000);
        assert!(shown.contains("cart:") && shown.contains("relaxed"), "{shown}");
        assert!(shown.contains("settled"), "{shown}");
        let refused = cluster.wait(2, client, "QUORATE SPACE DROP carts", 6_000);
        assert!(refused.starts_with("-ERR the space has 20 keys"), "{refused}");
        check(&mut cluster, 0, "QUORATE SPACE DROP carts KEEP", ":0|");
        settle(&mut cluster);
        assert_eq!(cluster.nodes[0].map().unwrap().spaces.len(), 1);
        check(&mut cluster, 2, "DBSIZE", ":20|");
        check(&mut cluster, 1, "GET cart:7", "$1|7|");
    }
}

#[test]
#[ignore = "long"]
fn several_shards_migrate_at_once_into_one_that_has_many_keys() {
    let mut cluster = Cluster::grown_from(Node::with_durability(1, 1, Durability::Sync));
    let pairs = String::from_iter((0..2_000).map(|n| format!(" k{n} v")));
    for prefix in ["a", "b", "c", "d", "e"] {
        check(&mut cluster, 0, &format!("MSET{}", pairs.replace('k', prefix)), "+OK|");
    }
    check(&mut cluster, 0, "QUORATE SPACE CREATE j PREFIX j: SHARDS 3", ":1|");
    (1..3).for_each(|_| _ = cluster.join(0, 1));
    settle(&mut cluster);
    (0..3).for_each(|at| cluster.set_round_trip(at, (at + 1) % 3, 20));
    check(&mut cluster, 0, "QUORATE SPACE DROP j KEEP", ":0|");
    settle(&mut cluster);
    assert_eq!(cluster.nodes[0].map().unwrap().spaces.len(), 1);
    check(&mut cluster, 0, "DBSIZE", ":10000|");
}

#[test]
#[ignore = "long"]
fn a_space_takes_the_keys_that_exist() {
    let mut cluster = cluster_of(3, 1);
    for (line, reply) in [
        ("SET a:s x", "+OK|"),
        ("SET a:t x EX 1000", "+OK|"),
        ("RPUSH a:l 1 2 3", ":3|"),
        ("HSET a:h f v", ":1|"),
        ("ZADD a:z 1 m", ":1|"),
        ("SADD a:set m", ":1|"),
        ("XADD a:x 1-1 f v", "$3|1-1|"),
        ("SET b x", "+OK|"),
        ("QUORATE SPACE CREATE a PREFIX a: SHARDS 1", ":1|"),
    ] {
        check(&mut cluster, 0, line, reply);
    }
    settle(&mut cluster);
    assert!(reached(&cluster, RarePath::MigrationDone));
    for (line, reply) in [
        ("GET a:s", "$1|x|"),
        ("LRANGE a:l 0 -1", "*3|$1|1|$1|2|$1|3|"),
        ("HGET a:h f", "$1|v|"),
        ("ZSCORE a:z m", "$1|1|"),
        ("SISMEMBER a:set m", ":1|"),
        ("XLEN a:x", ":1|"),
        ("DBSIZE", ":8|"),
        ("SET a:s y", "+OK|"),
        ("QUORATE SPACE DROP a DELETE", ":0|"),
    ] {
        check(&mut cluster, 1, line, reply);
    }
    settle(&mut cluster);
    check(&mut cluster, 2, "DBSIZE", ":1|");
}

#[test]
fn a_source_that_is_recovered_by_force_asks_the_target_before_it_serves_migrating_keys() {
    [false, true].into_iter().for_each(recover_a_source);
}

fn recover_a_source(restarts: bool) {
    let mut cluster = cluster_of(3, 1);
    let key_in = |cluster: &Cluster, prefix| super::distributed_txn::key_in(cluster, prefix, 0);
    let (migrating, staying) = (key_in(&cluster, "a:"), key_in(&cluster, "b:"));
    check(&mut cluster, 0, &format!("MSET {migrating} 1 {staying} 2"), "+OK|");
    check(&mut cluster, 2, "QUORATE SPACE CREATE a PREFIX a: SHARDS 1", ":1|");
    [0, 1].into_iter().for_each(|at| cluster.crash(at));
    cluster.advance(3_000);
    let node = &mut cluster.nodes[2];
    let client = node.client();
    node.feed(client, b"QUORATE RECOVER 0\r\n");
    if restarts {
        // The new members are durable, but no entry that follows them.
        node.manual_sync = true;
        node.sync_one(0);
        cluster.crash(2);
        cluster.nodes[2].manual_sync = false;
        cluster.restart(2);
        // The other nodes are still members, so its clock is a minority.
        let client = cluster.nodes[2].client();
        assert_eq!(cluster.wait(2, client, &format!("GET {staying}"), 3_000), "");
        let cx = &mut cluster.nodes[2].workers[0].state.cx;
        cx.clock.on_agreed_time(cx.turn.now.wall, cx.turn.now.mono);
        cluster.nodes[2].turn(0, Vec::new());
        cluster.advance(1_000);
        assert_eq!(cluster.nodes[2].text(client), "$1|2|");
    }
    cluster.advance(3_000);
    check(&mut cluster, 2, &format!("GET {staying}"), "$1|2|");
    assert!(
        cluster.nodes[2].workers[0]
            .state
            .replicas
            .shards
            .db
            .get(0)
            .unwrap()
            .ownership()
            .is_sealed()
    );
    let client = cluster.nodes[2].client();
    assert_eq!(cluster.wait(2, client, &format!("SET {migrating} 3"), 1_000), "");
}

#[test]
#[ignore = "long"]
fn shards_are_split_and_merged() {
    let mut cluster = cluster_of(3, 2);
    for key in 0..200 {
        check(&mut cluster, key % 3, &format!("SET k{key} {key}"), "+OK|");
    }
    let split = Change::Split { shard: 0, at: 1_000, founder: 2 };
    assert_eq!(cluster.change(0, split), ":3\r\n");
    settle(&mut cluster);
    check(&mut cluster, 1, "DBSIZE", ":200|");
    assert!(cluster.change(0, Change::Merge { left: 0, right: 1 }).contains("does not follow"));
    assert_eq!(cluster.change(0, Change::Merge { left: 3, right: 1 }), ":0\r\n");
    settle(&mut cluster);
    assert_eq!(cluster.nodes[0].map().unwrap().spaces[0].ranges, [(0, 0), (1_000, 3)]);
    for key in 0..200 {
        let reply = format!("${}|{key}|", key.to_string().len());
        check(&mut cluster, key % 3, &format!("GET k{key}"), &reply);
    }
    cluster.advance(2_000);
    check(&mut cluster, 1, "DBSIZE", ":200|");
}

/// One page: the next cursor, and names.
fn page(cluster: &mut Cluster, at: usize, cursor: &str) -> (String, Vec<String>) {
    let client = cluster.nodes[at].client();
    let reply = cluster.wait(at, client, &format!("SCAN {cursor} COUNT 20"), 6_000);
    cluster.nodes[at].disconnect(client);
    let mut texts =
        reply.split('|').filter(|part| !part.is_empty() && !part.starts_with(['*', '$']));
    let cursor = texts.next().unwrap_or_else(|| panic!("{reply}")).to_owned();
    (cursor, texts.map(str::to_owned).collect())
}

#[test]
#[ignore = "long"]
fn a_walk_answers_with_keys_or_is_at_its_end() {
    let mut cluster = cluster_of(3, 2);
    check(&mut cluster, 0, "SET k v", "+OK|");
    for at in [3_000, 2_000, 1_000] {
        cluster.change(0, Change::Split { shard: 0, at, founder: 2 });
        settle(&mut cluster);
    }
    let (cursor, mut names) = page(&mut cluster, 1, "0");
    if cursor != "0" {
        let (end, rest) = page(&mut cluster, 2, &cursor);
        assert_eq!(end, "0");
        names.extend(rest);
    }
    assert_eq!(names, ["k"]);
    check(&mut cluster, 0, "DEL k", ":1|");
    assert_eq!(page(&mut cluster, 1, "0"), ("0".to_owned(), Vec::new()));
}

#[test]
#[ignore = "long"]
fn a_walk_has_every_key_that_stays_whatever_spaces_and_shards_do() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let names = |n: u32| if n.is_multiple_of(2) { format!("a:{n}") } else { format!("b{n}") };
        let names: BTreeSet<String> = (0..300).map(names).collect();
        for name in &names {
            check(&mut cluster, 0, &format!("SET {name} x"), "+OK|");
        }
        let create = |name: &str, prefix: &str| {
            let (name, prefix) = (name.to_owned(), prefix.as_bytes().to_vec());
            Change::CreateSpace(Box::new(NewSpace {
                name,
                prefix,
                shards: 2,
                ..NewSpace::default()
            }))
        };
        let changes = [
            create("a", "a:"),
            create("empty", "c"),
            Change::Split { shard: 0, at: 3_000, founder: 2 },
            Change::DropSpace("empty".into()),
            create("b", "b1"),
            Change::DropSpace("a".into()),
            Change::Merge { left: 0, right: 7 },
        ];
        let (mut cursor, mut seen, mut pages) = ("0".to_owned(), BTreeSet::new(), 0);
        let mut changes = changes.into_iter();
        loop {
            let (next, found) = page(&mut cluster, pages % 3, &cursor);
            seen.extend(found);
            (cursor, pages) = (next, pages + 1);
            if cursor == "0" {
                break;
            }
            if let Some(change) = changes.next() {
                settle(&mut cluster);
                // The next page comes while keys are on their way.
                let reply = cluster.change(0, change);
                assert!(reply.starts_with(':'), "{reply}");
            }
        }
        assert_eq!(seen, names);
        assert!(changes.next().is_none(), "only {pages} pages");
    }
}

#[test]
#[ignore = "long"]
fn of_a_shard_that_is_over_only_its_id_is_left() {
    let mut cluster = cluster_of(1, 2);
    for key in 0..50 {
        check(&mut cluster, 0, &format!("SET k{key} x"), "+OK|");
    }
    assert_eq!(cluster.change(0, Change::Merge { left: 0, right: 1 }), ":0\r\n");
    settle(&mut cluster);
    let is_known = |cluster: &Cluster| {
        cluster.nodes[0].workers.iter().any(|w| w.state.replicas.shards.get(1).is_some())
    };
    assert!(is_known(&cluster), "somebody may still ask for it");
    for _ in 0..31 * 6 {
        cluster.nodes[0].advance(10_000);
    }
    assert!(!is_known(&cluster));
    cluster.crash(0);
    cluster.restart(0);
    settle(&mut cluster);
    // Other nodes may have a replica of it still.
    assert!(is_known(&cluster));
    for _ in 0..16 * 6 {
        cluster.nodes[0].advance(10_000);
    }
    assert!(!is_known(&cluster));
    check(&mut cluster, 0, "DBSIZE", ":50|");
    check(&mut cluster, 0, "QUORATE OUTCOME 1-0000000000000001-1", "*1|$9|FORGOTTEN|");
}

#[test]
#[ignore = "long"]
fn a_replica_of_a_shard_that_is_over_goes_when_most_others_have_left_the_cluster() {
    let mut cluster = cluster_of(5, 1);
    let holders = cluster.holders(1);
    let (last, leaving) = holders.split_last().unwrap();
    let at = *last as usize - 1;
    assert_eq!(cluster.change(at, Change::Merge { left: 0, right: 1 }), ":0\r\n");
    settle(&mut cluster);
    assert!(cluster.holders(1).contains(last), "somebody may still ask it");
    for node in leaving {
        let node = format!("n{node}");
        cluster.change(at, Change::Drain { node: node.clone(), on: true });
        for _ in 0..600 {
            if cluster.change(at, Change::Remove { node: node.clone() }).starts_with(':') {
                break;
            }
            cluster.advance(100);
        }
    }
    cluster.advance(5_000);
    assert_eq!(cluster.nodes[at].map().unwrap().nodes.len(), 3);
    assert!(!cluster.holders(1).contains(last));
}

/// Advances time until the default space's shard count satisfies `is_enough`.
fn until_shards(cluster: &mut Cluster, is_enough: impl Fn(u32) -> bool) {
    for _ in 0..800 {
        let count = cluster.nodes[0].map().unwrap().spaces[0].places().count();
        if is_enough(count) {
            return settle(cluster);
        }
        cluster.advance(500);
    }
    panic!("still {:?}", cluster.nodes[0].map().unwrap().spaces);
}

#[test]
#[ignore = "long"]
fn shards_that_outgrow_their_bounds_are_split_and_merged_when_they_are_small_again() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 1, "QUORATE CLUSTER SET SHARD-SIZE 1mb", ":0|");
    let value = "v".repeat(40_000);
    for key in 0..80 {
        check(&mut cluster, key % 3, &format!("SET k{key} {value}"), "+OK|");
    }
    until_shards(&mut cluster, |count| count >= 2 * SHARDS);
    check(&mut cluster, 2, "DBSIZE", ":80|");
    check(&mut cluster, 0, "FLUSHALL", "+OK|");
    until_shards(&mut cluster, |count| count == SHARDS);
    let said: Vec<&str> =
        cluster.nodes.iter().flat_map(|node| &node.logged).map(|(_, text)| text.as_str()).collect();
    for reason in ["MiB of data exceeds 1.0 MiB", "within the merge limits of 128.0 KiB"] {
        assert!(said.iter().any(|text| text.contains(reason)), "{reason}: {said:?}");
    }
}

/// Two keys in the same shard: neither a cut in the middle of it nor the next one comes between
/// them.
fn neighbours() -> [String; 2] {
    [100..300, 400..600].map(|slots| {
        let mut names = (0..).map(|n| format!("k{n}"));
        names.find(|name| slots.contains(&slot_of(name.as_bytes()))).unwrap()
    })
}

/// Until two keys are in different shards.
fn until_parted(
    cluster: &mut Cluster,
    keys: &[String; 2],
    mut meanwhile: impl FnMut(&mut Cluster),
) {
    for _ in 0..1_000 {
        let places = cluster.nodes[0].map().unwrap().spaces[0].places();
        let [one, other] = keys.each_ref().map(|key| places.shard_at(slot_of(key.as_bytes())));
        if one != other {
            return;
        }
        meanwhile(cluster);
        cluster.advance(100);
    }
    let client = cluster.nodes[0].client();
    panic!("still together: {}", cluster.wait(0, client, "QUORATE CLUSTER EXPLAIN 0", 1_000));
}

#[test]
#[ignore = "long"]
fn big_tags_that_are_near_each_other_are_parted() {
    let mut cluster = cluster_of(3, 1);
    let tags = neighbours();
    let value = "v".repeat(40_000);
    for n in 0..30 {
        for tag in &tags {
            check(&mut cluster, n % 3, &format!("SET {{{tag}}}{n} {value}"), "+OK|");
        }
    }
    for node in &mut cluster.nodes {
        node.turn(0, vec![Event::FlushWanted { shard: 0 }]);
    }
    cluster.advance(1_000);
    check(&mut cluster, 1, "QUORATE CLUSTER SET SHARD-SIZE 1mb", ":0|");
    until_parted(&mut cluster, &tags, |_| {});
}

#[test]
#[ignore = "long"]
fn hot_keys_that_are_near_each_other_are_parted() {
    let mut cluster = cluster_of(3, 1);
    check(&mut cluster, 1, "QUORATE CLUSTER SET SHARD-LOAD 100", ":0|");
    let keys = neighbours();
    let clients: Vec<_> = (0..3).map(|at| [0, 1].map(|_| cluster.nodes[at].client())).collect();
    until_parted(&mut cluster, &keys, |cluster| {
        for (at, clients) in clients.iter().enumerate() {
            // A pipeline with both keys would count against a split.
            for (key, client) in keys.iter().zip(clients) {
                cluster.nodes[at].feed(*client, format!("INCR {key}\r\n").repeat(20).as_bytes());
            }
        }
    });
}

/// Seed 3003 of the simulator: a read that was sent on overtook the write before it.
#[test]
#[ignore = "long"]
fn a_pipeline_stays_in_order_while_its_keys_go_to_another_shard() {
    let mut cluster = cluster_of(3, 1);
    let mut clients = Vec::new();
    for key in 0..9 {
        clients.push((key % 3, cluster.nodes[key % 3].client()));
    }
    assert_eq!(cluster.change(0, Change::Split { shard: 0, at: 1, founder: 1 }), ":3\r\n");
    let mut pipelines = 0;
    while !is_settled(&cluster) {
        assert!(pipelines < 10_000, "not settled");
        for (key, (at, client)) in clients.iter().enumerate() {
            let pipeline = format!("LLEN k{key}\r\nRPUSH k{key} x\r\nLLEN k{key}\r\n");
            cluster.nodes[*at].feed(*client, pipeline.as_bytes());
            cluster.deliver_one();
        }
        pipelines += 1;
        cluster.advance(10);
    }
    cluster.advance(500);
    assert!(reached(&cluster, RarePath::RequestSentOn));
    let expected = (0..pipelines).flat_map(|length| [length, length + 1, length + 1]);
    let expected: Vec<String> = expected.map(|length| format!(":{length}")).collect();
    for (key, (at, client)) in clients.into_iter().enumerate() {
        let replies = cluster.nodes[at].text(client);
        let replies: Vec<&str> = replies.trim_end_matches('|').split('|').collect();
        assert_eq!(replies.len(), expected.len(), "k{key}");
        for (reply, expected) in replies.into_iter().zip(&expected) {
            // A read whose answer was lost when another node began to lead is not put again.
            assert!(reply == expected || reply.starts_with("-TRYAGAIN"), "k{key}: {reply}");
        }
    }
}

/// Simulator seed 3035: the shard was reported to exist, and then did not.
#[test]
fn a_shard_is_founded_though_its_founder_forgets_that_it_began() {
    let mut cluster = cluster_of(3, 1);
    for key in 0..20 {
        check(&mut cluster, 0, &format!("SET k{key} x"), "+OK|");
    }
    let meta = cluster.nodes[0].map().unwrap().meta;
    let founder = (0..3).find(|at| cluster.leader(meta) != Some(*at)).unwrap();
    cluster.nodes[founder].manual_sync = true;
    let split = Change::Split { shard: 0, at: 1_000, founder: founder as u64 + 1 };
    let through = cluster.leader(meta).unwrap();
    assert_eq!(cluster.change(through, split), ":3\r\n");
    cluster.advance(1_000);
    cluster.crash(founder);
    cluster.nodes[founder].manual_sync = false;
    cluster.restart(founder);
    settle(&mut cluster);
    check(&mut cluster, 1, "DBSIZE", ":20|");
}

/// Seed 22055 of the simulator: the answer to a piece came while another node was asked to lead.
#[test]
fn a_migration_goes_on_if_its_leader_was_to_be_another_and_is_not() {
    let mut cluster = cluster_of(3, 1);
    let leader = cluster.leader(0).unwrap();
    let gone = (leader + 1) % 3;
    // Without it the new shard has too few replicas, and is asked for them again and again.
    cluster.crash(gone);
    let split = Change::Split { shard: 0, at: 1_000, founder: leader as u64 + 1 };
    assert_eq!(cluster.change(leader, split), ":3\r\n");
    cluster.advance(1_000);
    cluster.nodes[leader].manual_sync = true;
    let waits = |cluster: &Cluster| {
        let migrations = cluster.nodes[leader].workers[0].migrations(0);
        migrations.is_some_and(|text| text.contains("begun: true") && text.contains("waits: true"))
    };
    while !waits(&cluster) {
        cluster.advance(10);
    }
    let worker = &mut cluster.nodes[leader].workers[0];
    worker.state.replicas.shards[0].log.transfer(gone as u64 + 1);
    drain(&mut worker.state, 0);
    assert!(!worker.state.replicas.shards.may_execute(0));
    cluster.nodes[leader].manual_sync = false;
    cluster.advance(1_000);
    assert!(
        cluster.nodes[leader].workers[0].state.replicas.shards.may_execute(0) && !waits(&cluster)
    );
    cluster.restart(gone);
    settle(&mut cluster);
}

#[test]
#[ignore = "long"]
fn commands_over_several_keys_resume_while_shards_are_split_and_merged() {
    let mut cluster = cluster_of(3, 2);
    let names: Vec<String> = (0..64).map(|key| format!("k{key}")).collect();
    let clients: Vec<_> = (0..3).map(|at| cluster.nodes[at].client()).collect();
    for round in 100..400 {
        match round {
            110 => drop(cluster.change(0, Change::Split { shard: 0, at: 4_000, founder: 2 })),
            250 => {
                settle(&mut cluster);
                assert_eq!(cluster.change(0, Change::Merge { left: 0, right: 3 }), ":0\r\n");
            }
            _ => {}
        }
        let at = round % 3;
        let pairs: Vec<String> = names.iter().map(|key| format!("{key} {round}")).collect();
        let mut run = |line: &str| cluster.wait(at, clients[at], line, 6_000);
        if round % 2 == 0 {
            assert_eq!(run(&format!("MSET {}", pairs.join(" "))), "+OK|");
        } else {
            assert_eq!(run("WATCH k0 k1 k2 k3"), "+OK|");
            assert_eq!(run("MULTI"), "+OK|");
            pairs.iter().for_each(|pair| assert_eq!(run(&format!("SET {pair}")), "+QUEUED|"));
            let reply = run("EXEC");
            if reply == "*-1|" {
                // Its watched keys have moved.
                assert_eq!(run(&format!("MSET {}", pairs.join(" "))), "+OK|");
            } else {
                assert_eq!(reply, format!("*64|{}", "+OK|".repeat(64)));
            }
        }
        let all = format!("*64|{}", format!("$3|{round}|").repeat(64));
        assert_eq!(run(&format!("MGET {}", names.join(" "))), all);
        cluster.advance(5);
    }
    assert!(reached(&cluster, RarePath::TransactionMoved));
}

#[test]
#[ignore = "long"]
fn a_key_moves_though_transactions_hold_it_all_the_time() {
    let mut cluster = cluster_of(3, 1);
    let places = cluster.nodes[0].map().unwrap().places();
    let key =
        |shard| (0..).map(|n| format!("k{n}")).find(|k| places.place(k.as_bytes()).shard == shard);
    let (a, b) = (key(0).unwrap(), key(1).unwrap());
    let transaction = format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nEXEC\r\n");
    let mut clients = Vec::new();
    for n in 0..24 {
        clients.push((n % 3, cluster.nodes[n % 3].client()));
    }
    let mut executed = 0;
    let mut busy = vec![false; clients.len()];
    for step in 0..3_000 {
        if step == 50 {
            assert_eq!(cluster.change(0, Change::Split { shard: 0, at: 1, founder: 1 }), ":3\r\n");
        }
        if step > 50 && is_settled(&cluster) {
            assert!(executed > 50);
            return;
        }
        for (client, busy) in clients.iter().zip(&mut busy) {
            let reply = cluster.nodes[client.0].text(client.1);
            executed += usize::from(reply.contains("*2|"));
            *busy &= reply.is_empty();
            if !std::mem::replace(busy, true) {
                cluster.nodes[client.0].feed(client.1, transaction.as_bytes());
            }
        }
        cluster.advance(10);
    }
    panic!("the keys do not move: {:?}", cluster.nodes[0].map().unwrap().moving);
}

#[test]
fn who_waits_for_a_key_or_watches_it_goes_with_it() {
    let mut cluster = cluster_of(3, 1);
    let (waiter, watcher) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    assert_eq!(cluster.run(0, waiter, "BLPOP a:list 0"), "");
    for (line, reply) in [("SET a:w 1", "+OK|"), ("WATCH a:w", "+OK|"), ("MULTI", "+OK|")] {
        assert_eq!(cluster.wait(1, watcher, line, 1_000), reply);
    }
    assert_eq!(cluster.wait(1, watcher, "SET a:w 2", 1_000), "+QUEUED|");
    check(&mut cluster, 2, "QUORATE SPACE CREATE a PREFIX a:", ":1|");
    settle(&mut cluster);
    assert_eq!(cluster.wait(1, watcher, "EXEC", 6_000), "*1|+OK|");
    check(&mut cluster, 2, "RPUSH a:list x", ":1|");
    cluster.advance(500);
    assert_eq!(cluster.nodes[0].text(waiter), "*2|$6|a:list|$1|x|");
    check(&mut cluster, 2, "EXISTS a:list", ":0|");
}

#[test]
fn a_standalone_node_shows_its_spaces_and_says_how_they_can_change() {
    let mut node = Node::new(1);
    let client = node.client();
    assert!(node.run(client, "QUORATE SPACE LIST").contains("default"));
    assert!(node.run(client, "QUORATE SPACE SHOW default").contains("settled"));
    assert!(node.run(client, "QUORATE SPACE CREATE a PREFIX a:").contains("quorate cluster init"));
}

/// A name of a key of shard 0.
fn key_in_first_shard(cluster: &Cluster, name: &str) -> String {
    let places = cluster.nodes[0].map().unwrap().places();
    let mut names = (0..).map(|n| format!("{name}{n}"));
    names.find(|key| places.place(key.as_bytes()).shard == 0).unwrap()
}

/// Sends a command that may be executed twice until it succeeds.
#[track_caller]
fn insist(cluster: &mut Cluster, at: usize, line: &str) -> String {
    for _ in 0..10 {
        let client = cluster.nodes[at].client();
        let reply = cluster.wait(at, client, line, 8_000);
        cluster.nodes[at].disconnect(client);
        if !reply.starts_with('-') {
            return reply;
        }
    }
    panic!("{line} does not succeed");
}

/// Until a big value is on its way to another shard.
fn until_in_pieces(cluster: &mut Cluster) {
    for step in 0..3_000 {
        cluster.nodes[step % 3].advance(10);
        while cluster.deliver_one() {
            if reached(cluster, RarePath::MigrationInPieces) {
                return;
            }
        }
    }
    panic!("nothing goes in pieces");
}

/// The hash and the string have a hundred pieces each.
#[test]
#[ignore = "long"]
fn big_values_go_to_another_shard_while_they_change_and_leaders_crash() {
    for crashed in [None, Some(0), Some(3)] {
        let mut cluster = cluster_of(3, 1);
        let hash = key_in_first_shard(&cluster, "hash");
        let string = key_in_first_shard(&cluster, "string");
        let mut fields: BTreeMap<u32, String> = BTreeMap::new();
        let long = "v".repeat(2_000);
        for field in 0..200 {
            insist(&mut cluster, 0, &format!("HSET {hash} {field} {long}"));
            fields.insert(field, long.clone());
        }
        let mut bytes = Vec::new();
        for _ in 0..10 {
            let more = "x".repeat(40_000);
            insist(&mut cluster, 0, &format!("APPEND {string} {more}"));
            bytes.extend(more.into_bytes());
        }
        cluster.change(0, Change::Split { shard: 0, at: 1, founder: 1 });
        let mut down = crashed.map(|shard| {
            until_in_pieces(&mut cluster);
            let leader = cluster.leader(shard).unwrap();
            cluster.crash(leader);
            leader
        });
        for round in 0..400 {
            if is_settled(&cluster) {
                break;
            }
            if let Some(leader) = down.take_if(|_| round == 20) {
                cluster.restart(leader);
            }
            let at = (0..3).find(|at| Some(*at) != down).unwrap();
            let field = round * 7 % 250;
            if round % 5 == 0 {
                insist(&mut cluster, at, &format!("HDEL {hash} {field}"));
                fields.remove(&field);
            } else {
                insist(&mut cluster, at, &format!("HSET {hash} {field} {round}"));
                fields.insert(field, round.to_string());
            }
            let offset = (round as usize * 9_973) % (bytes.len() + 50);
            insist(&mut cluster, at, &format!("SETRANGE {string} {offset} {round:04}"));
            bytes.resize(bytes.len().max(offset + 4), 0);
            bytes[offset..offset + 4].copy_from_slice(format!("{round:04}").as_bytes());
        }
        if let Some(leader) = down {
            cluster.restart(leader);
        }
        settle(&mut cluster);
        assert!(reached(&cluster, RarePath::MigrationInPieces));
        let reply = format!(":{}|", fields.len());
        check(&mut cluster, 1, &format!("HLEN {hash}"), &reply);
        for (field, value) in &fields {
            let reply = format!("${}|{value}|", value.len());
            check(&mut cluster, 1, &format!("HGET {hash} {field}"), &reply);
        }
        let value = String::from_utf8(bytes).unwrap();
        let reply = format!("${}|{value}|", value.len());
        let client = cluster.nodes[2].client();
        let found = cluster.wait(2, client, &format!("GET {string}"), 6_000);
        let differs = found.bytes().zip(reply.bytes()).position(|(a, b)| a != b);
        assert!(found == reply, "{} bytes, others from {differs:?} on", found.len());
    }
}

#[test]
fn a_full_disk_gets_no_copies_of_what_is_handed_over() {
    let mut cluster = cluster_of(1, 1);
    let key = key_in_first_shard(&cluster, "key");
    check(&mut cluster, 0, &format!("SETRANGE {key} 99999 x"), ":100000|");
    cluster.change(0, Change::Split { shard: 0, at: 1, founder: 1 });
    cluster.nodes[0].disk_full(true);
    cluster.advance(5_000);
    assert!(
        reached(&cluster, RarePath::MigrationAgain) && !reached(&cluster, RarePath::MigrationDone)
    );
    check(&mut cluster, 0, &format!("STRLEN {key}"), ":100000|");
    cluster.nodes[0].disk_full(false);
    settle(&mut cluster);
    assert!(reached(&cluster, RarePath::MigrationDone));
    check(&mut cluster, 0, &format!("STRLEN {key}"), ":100000|");
}

/// Or those that `QUORATE_SEEDS=a..b` says.
fn seeds(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return usual };
    let (from, to) = text.split_once("..").expect("QUORATE_SEEDS=a..b");
    from.parse().unwrap()..to.parse().unwrap()
}

/// Shards are split and merged and spaces come and go among crashes; every key counts exactly.
#[test]
#[ignore = "long"]
fn counters_are_exact_whatever_becomes_of_their_shards() {
    for seed in seeds(0..8) {
        let mut prng = Prng::new(seed);
        let mut cluster = cluster_of(3, 1 + (seed % 2) as u16);
        let mut counted: BTreeMap<String, u64> = BTreeMap::new();
        let mut down: Option<usize> = None;
        for _ in 0..60 {
            let at = (0..3).find(|at| Some(*at) != down).unwrap();
            match prng.below(10) {
                0 | 1 if down.is_none() => {
                    let at = prng.below(3) as usize;
                    cluster.crash(at);
                    down = Some(at);
                }
                2..=4 if down.is_some() => cluster.restart(down.take().unwrap()),
                5..=7 => drop(cluster.change(at, draw_change(&mut prng, &cluster))),
                _ => {}
            }
            for _ in 0..10 {
                let key =
                    format!("{}n{}", ["", "a:", "a:b:"][prng.below(3) as usize], prng.below(4));
                let up: Vec<usize> = (0..3).filter(|at| Some(*at) != down).collect();
                let at = up[prng.below(up.len() as u64) as usize];
                let client = cluster.nodes[at].client();
                let reply = cluster.wait(at, client, &format!("INCR {key}"), 8_000);
                cluster.nodes[at].disconnect(client);
                let count = counted.entry(key.clone()).or_default();
                assert_eq!(reply, format!(":{}|", *count + 1), "seed {seed}: {key}");
                *count += 1;
            }
            cluster.advance(prng.below(400));
        }
        if let Some(at) = down {
            cluster.restart(at);
        }
        settle(&mut cluster);
        // Migrated keys are removed shortly afterwards.
        cluster.advance(2_000);
        for (key, count) in &counted {
            let reply = format!("${}|{count}|", count.to_string().len());
            check(&mut cluster, 0, &format!("GET {key}"), &reply);
        }
        check(&mut cluster, 1, "DBSIZE", &format!(":{}|", counted.len()));
    }
}

fn draw_change(prng: &mut Prng, cluster: &Cluster) -> Change {
    use quorate_cluster::layout::NewSpace;
    let map = cluster.nodes.iter().filter_map(Node::map).max_by_key(|map| map.version).unwrap();
    let space = &map.spaces[prng.below(map.spaces.len() as u64) as usize];
    let shards: Vec<ShardId> = space.places().shards().collect();
    let at = prng.below(shards.len() as u64) as usize;
    let (first, last) = space.places().slots(shards[at]);
    match prng.below(4) {
        0 if at + 1 < shards.len() => Change::Merge { left: shards[at], right: shards[at + 1] },
        0 | 1 => {
            let at_slot = first + prng.below(u64::from(last - first) + 1) as u16;
            Change::Split { shard: shards[at], at: at_slot, founder: 1 + prng.below(3) }
        }
        2 if !space.prefix.is_empty() => Change::DropSpace(space.name.clone()),
        _ => {
            let prefix = ["a:", "a:b:"][prng.below(2) as usize];
            let (name, shards) = (prefix.replace(':', "-"), 1 + prng.below(3) as u32);
            let prefix = prefix.as_bytes().to_vec();
            Change::CreateSpace(Box::new(NewSpace { name, prefix, shards, ..NewSpace::default() }))
        }
    }
}

#[test]
fn a_swapped_database_is_listed_under_its_new_number() {
    let mut cluster = cluster_of(1, 1);
    check(&mut cluster, 0, "SELECT 3", "+OK|");
    check(&mut cluster, 0, "SWAPDB 0 3", "+OK|");
    let list = super::regions::ask(&mut cluster, 0, "QUORATE SPACE LIST");
    assert!(list.contains("database-3|$6|prefix|$12|(database 0)|"), "{list}");
}
