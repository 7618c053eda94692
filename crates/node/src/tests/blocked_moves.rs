//! Keys that no eventual space can hold: a change over them is refused, or else can be undone.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::eventual::{ask, cluster_with, config, everywhere, map, settle, until};
use crate::tests::layout::{check, cluster_of};
use crate::tests::regions::join;
use quorate_base::ShardId;
use quorate_base::codec::put_bytes;
use quorate_cluster::config::Durability;
use quorate_cluster::layout::NewSpace;
use quorate_cluster::undo::CancelStage;
use quorate_cluster::{Change, Space, SpaceKind};
use quorate_data::Keyspace;
use quorate_data::keyspace::slot_ownership::Role;
use quorate_data::place::Migration;
use quorate_node_router::rerouting::send_internal_request;
use quorate_protocol::event::Event;
use quorate_protocol::peer::delivery::{Delivery, Piece};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::InternalRequest;

const CREATE: &str = "QUORATE SPACE CREATE m PREFIX m: SHARDS 2 CONSISTENCY eventual";
const DROP: &str = "QUORATE SPACE DROP m KEEP strong";

/// Enough for every range of slots to have some.
const COUNTERS: usize = 12;

/// Creates the space without the search, as if its keys had been written right afterwards.
pub(super) fn create_unchecked(cluster: &mut Cluster, shards: u32) {
    let mut new = NewSpace { name: "m".into(), prefix: "m:".into(), shards, ..NewSpace::default() };
    new.consistency.kind = Some(SpaceKind::Eventual);
    assert!(cluster.change(0, Change::CreateSpace(Box::new(new))).starts_with(':'));
}

/// Increments every counter, which must then have `value`.
#[track_caller]
fn count(cluster: &mut Cluster, prefix: &str, value: usize) {
    for n in 0..COUNTERS {
        check(cluster, 0, &format!("INCR {prefix}{n}"), &format!(":{value}|"));
    }
}

fn is_blocked(cluster: &Cluster) -> bool {
    cluster.nodes.iter().any(|node| {
        let mut shards = node.workers.iter().flat_map(|worker| worker.status(node.now).shards);
        shards.any(|shard| shard.blocked_move.is_some())
    })
}

/// Waits until all ranges but the blocked one have migrated.
fn await_block(cluster: &mut Cluster) {
    until(cluster, "blocked", |it| {
        is_blocked(it) && map(it).moving.iter().filter(|migration| !migration.done).count() == 1
    });
}

fn keyspaces(cluster: &Cluster, shard: ShardId) -> impl Iterator<Item = &Keyspace> {
    let workers = cluster.nodes.iter().flat_map(|node| &node.workers);
    workers.filter_map(move |worker| worker.state.replicas.shards.db.get(shard))
}

/// Waits until no shard has leftovers, then checks that the stream and `value` counts have survived.
#[track_caller]
fn assert_undone(cluster: &mut Cluster, prefix: &str, value: usize) {
    until(cluster, "undone", |it| {
        let is_plain = |shard| keyspaces(it, shard).all(|keyspace| keyspace.ownership().is_plain());
        map(it).moving.is_empty() && map(it).shards_in_use().into_iter().all(is_plain)
    });
    settle(cluster);
    assert!(map(cluster).cancelling.is_empty() && !is_blocked(cluster));
    count(cluster, prefix, value + 1);
    check(cluster, 0, &format!("XADD {prefix}{{a}} 2 f v"), "$3|2-0|");
    everywhere(cluster, &format!("XLEN {prefix}{{a}}"), ":2|");
    everywhere(cluster, "DBSIZE", &format!(":{}|", COUNTERS + 1));
}

/// Returns a cluster in which the stream `m:{a}` blocks the last range of the new space `m`.
fn blocked_creation(mut cluster: Cluster) -> Cluster {
    check(&mut cluster, 0, "XADD m:{a} 1 f v", "$3|1-0|");
    count(&mut cluster, "m:", 1);
    create_unchecked(&mut cluster, 2);
    await_block(&mut cluster);
    count(&mut cluster, "m:", 2);
    cluster
}

/// Returns a cluster with the strong space `s` inside the eventual space `e`, and the stream `e:s:{a}`.
fn nested_stream(nodes: usize) -> Cluster {
    // Small pieces, so that keys arrive before the stream does.
    let config = quorate_cluster::config::Config { piece_bytes: 1, ..config(1) };
    let mut cluster = cluster_with(nodes, config, "SHARDS 1");
    check(&mut cluster, 0, "QUORATE SPACE CREATE s PREFIX e:s: SHARDS 2 CONSISTENCY strong", ":2|");
    settle(&mut cluster);
    check(&mut cluster, 0, "XADD e:s:{a} 1 f v", "$3|1-0|");
    count(&mut cluster, "e:s:", 1);
    cluster
}

fn blocked_drop(nodes: usize) -> Cluster {
    let mut cluster = nested_stream(nodes);
    assert_eq!(cluster.change(0, Change::DropSpace("s".into())), ":0\r\n");
    await_block(&mut cluster);
    count(&mut cluster, "e:s:", 2);
    cluster
}

/// Starts an attempt and sends the key `e:s:{a}late`, as a deposed leader of the source might.
fn deliver_late_key(cluster: &mut Cluster, migration: &Migration) {
    let mut items = Vec::new();
    put_bytes(&mut items, b"e:s:{a}late");
    // A string without expiry.
    items.extend([1, 0].into_iter().chain(0u64.to_le_bytes()));
    put_bytes(&mut items, b"v");
    for piece in [Piece::Begin, Piece::Keys(items)] {
        let Migration { id, from, to, part, .. } = migration.clone();
        let delivery = Delivery { id, from, part, attempt: 7, time: 0, voters: 1, piece };
        let body = Body::Deliver(Box::new(delivery));
        send_internal_request(
            &mut cluster.nodes[0].workers[0].state,
            to,
            InternalRequest::Nothing,
            body,
        );
        cluster.nodes[0].turn(0, Vec::new());
    }
    cluster.advance(10);
}

#[test]
fn a_space_over_a_stream_or_field_ttls_is_refused_even_if_they_are_on_disk() {
    let mut cluster = Cluster::grown_from(Node::with_durability(1, 1, Durability::Sync));
    // Several pages.
    let pairs = String::from_iter((0..3_000).map(|n| format!(" k{n} v")));
    check(&mut cluster, 0, &format!("MSET{pairs}"), "+OK|");
    check(&mut cluster, 0, "XADD m:{a}1 1 f v", "$3|1-0|");
    check(&mut cluster, 0, "HSET n:{a}hash f v", ":1|");
    check(&mut cluster, 0, "HEXPIRE n:{a}hash 999 FIELDS 1 f", "*1|:1|");
    for is_on_disk in [false, true] {
        if is_on_disk {
            cluster.nodes[0].turn(0, vec![Event::FlushWanted { shard: 0 }]);
            cluster.advance(100);
            cluster.nodes[0].workers[0].state.replicas.shards.db.shard(0).unload();
            assert!(keyspaces(&cluster, 0).all(|keyspace| !keyspace.resident()));
        }
        let reply = ask(&mut cluster, 0, CREATE);
        assert!(reply.contains("\"m:{a}1\" is a stream"), "{reply}");
        let reply = ask(&mut cluster, 0, &CREATE.replace("m:", "n:"));
        assert!(reply.contains("\"n:{a}hash\" is a hash with field TTLs"), "{reply}");
    }
    assert_eq!(map(&cluster).spaces.len(), 1);
    check(&mut cluster, 0, "HPERSIST n:{a}hash FIELDS 1 f", "*1|:1|");
    check(&mut cluster, 0, &CREATE.replace("m:", "n:"), ":1|");
}

#[test]
fn a_stream_in_a_nested_space_is_no_obstacle() {
    let mut cluster = cluster_of(1, 2);
    check(&mut cluster, 0, "XADD m:s:log 1 f v", "$3|1-0|");
    check(&mut cluster, 0, "QUORATE SPACE CREATE s PREFIX m:s: SHARDS 1", ":1|");
    assert!(ask(&mut cluster, 0, CREATE).starts_with("-TRYAGAIN"));
    settle(&mut cluster);
    check(&mut cluster, 0, CREATE, ":2|");
    settle(&mut cluster);
    let reply = ask(&mut cluster, 0, "QUORATE SPACE DROP s KEEP eventual");
    assert!(reply.contains("\"m:s:log\" is a stream"), "{reply}");
    check(&mut cluster, 0, "DEL m:s:log", ":1|");
    check(&mut cluster, 0, "QUORATE SPACE DROP s KEEP eventual", ":0|");
}

#[test]
fn a_node_outside_the_regions_refuses_without_the_name() {
    let mut cluster = cluster_of(1, 1);
    let inside = join(&mut cluster, "eu");
    cluster.advance(3_000);
    check(&mut cluster, 0, "QUORATE SPACE CREATE p PREFIX m SHARDS 1 REGIONS eu STRICT yes", ":1|");
    until(&mut cluster, "enforced", |it| map(it).spaces.iter().any(Space::is_enforced));
    check(&mut cluster, inside, "XADD m:{a} 1 f v", "$3|1-0|");
    let reply = ask(&mut cluster, 0, CREATE);
    assert!(reply.contains("there is such a key") && !reply.contains("m:{a}"), "{reply}");
    assert!(ask(&mut cluster, inside, CREATE).contains("m:{a}"));
    check(&mut cluster, inside, "DEL m:{a}", ":1|");
    check(&mut cluster, 0, CREATE, ":2|");
}

#[test]
fn dropping_a_blocked_space_undoes_its_creation() {
    let mut cluster = blocked_creation(Cluster::grown_from(Node::with_config(config(1))));
    assert!(ask(&mut cluster, 0, "QUORATE SPACE DROP m DELETE").starts_with("-TRYAGAIN"));
    check(&mut cluster, 0, DROP, ":0|");
    assert!(ask(&mut cluster, 0, "QUORATE SPACE UNDROP m").contains("cannot be undone"));
    count(&mut cluster, "m:", 3);
    assert_undone(&mut cluster, "m:", 3);
    assert_eq!(map(&cluster).spaces.len(), 1);
}

#[test]
fn a_blocked_drop_is_undone_and_leaves_no_key_at_the_target() {
    let mut cluster = blocked_drop(1);
    let blocked = map(&cluster).moving.iter().find(|it| !it.done).unwrap().clone();
    check(&mut cluster, 0, "QUORATE SPACE UNDROP s", ":0|");
    assert!(ask(&mut cluster, 0, "QUORATE SPACE DROP s KEEP eventual").starts_with("-TRYAGAIN"));
    let mut has_received = false;
    assert!((0..3_000).any(|_| {
        deliver_late_key(&mut cluster, &blocked);
        has_received |= keyspaces(&cluster, blocked.to).any(|keyspace| {
            keyspace.ownership().share(blocked.id).is_some_and(|share| share.keys > 0)
        });
        map(&cluster).moving.is_empty()
    }));
    assert!(has_received);
    deliver_late_key(&mut cluster, &blocked);
    assert_undone(&mut cluster, "e:s:", 2);
    assert!(keyspaces(&cluster, super::eventual::SHARD).all(|keyspace| keyspace.keys_held() == 0));
    assert!(ask(&mut cluster, 0, "QUORATE SPACE UNDROP s").contains("not being dropped"));
}

#[test]
fn a_space_is_dropped_before_its_shards_are_founded() {
    let mut cluster = Cluster::grown_from(Node::with_config(config(2)));
    check(&mut cluster, 0, "XADD m:{a} 1 f v", "$3|1-0|");
    count(&mut cluster, "m:", 1);
    create_unchecked(&mut cluster, 2);
    assert_eq!(cluster.change(0, Change::DropSpace("m".into())), ":0\r\n");
    assert!(!map(&cluster).founders.is_empty());
    assert_undone(&mut cluster, "m:", 1);
}

#[test]
fn a_migration_is_no_longer_blocked_once_the_key_is_gone() {
    let mut cluster = blocked_creation(Cluster::grown_from(Node::with_config(config(1))));
    check(&mut cluster, 0, "DEL m:{a}", ":1|");
    until(&mut cluster, "unblocked", |it| !is_blocked(it));
    settle(&mut cluster);
    count(&mut cluster, "m:", 3);
}

/// A sealed migration may complete although it is being cancelled.
#[test]
#[ignore = "long"]
fn an_undo_at_any_phase_of_a_migration_loses_nothing() {
    for (hops, crashes) in (0..12).flat_map(|hops| [(hops, false), (hops, true)]) {
        let mut cluster = nested_stream(3);
        check(&mut cluster, 0, "DEL e:s:{a}", ":1|");
        cluster.change(0, Change::DropSpace("s".into()));
        let source = map(&cluster).moving[0].from;
        let is_sealed = |it: &Cluster| {
            let mut shares =
                keyspaces(it, source).flat_map(|keyspace| &keyspace.ownership().shares);
            shares.any(|share| matches!(share.role, Role::Sealed(_)))
        };
        assert!((0..3_000).any(|_| {
            cluster.advance_one_hop();
            is_sealed(&cluster)
        }));
        (0..hops).for_each(|_| cluster.advance_one_hop());
        let leader = cluster.leader(source).unwrap();
        if crashes {
            cluster.crash(leader);
        }
        let mut reply = String::new();
        while !reply.starts_with(':') && !reply.starts_with("-ERR no space") {
            reply = ask(&mut cluster, (leader + 1) % 3, "QUORATE SPACE UNDROP s");
            assert!(!reply.contains("cannot be undone"), "{reply}");
        }
        if crashes {
            cluster.advance(3_000);
            cluster.restart(leader);
        }
        settle(&mut cluster);
        assert_eq!(map(&cluster).spaces.len(), if reply.starts_with(':') { 3 } else { 2 });
        count(&mut cluster, "e:s:", 2);
        settle(&mut cluster);
        everywhere(&mut cluster, "DBSIZE", &format!(":{COUNTERS}|"));
    }
}

#[test]
#[ignore = "long"]
fn an_undo_survives_the_restart_of_any_node_in_any_stage() {
    let stages = [CancelStage::StoppingSource, CancelStage::ClearingTarget];
    for (at, stage) in (0..3).flat_map(|at| stages.map(|stage| (at, stage))) {
        for prefix in ["m:", "e:s:"] {
            let (mut cluster, undo) = match prefix {
                "m:" => (blocked_creation_of_three(), DROP),
                _ => (blocked_drop(3), "QUORATE SPACE UNDROP s"),
            };
            check(&mut cluster, 0, undo, ":0|");
            let blocked = map(&cluster).moving.iter().find(|it| !it.done).unwrap().id;
            assert!((0..3_000).any(|_| {
                let is_reached = map(&cluster).cancelling.get(&blocked) == Some(&stage);
                cluster.advance_one_hop();
                is_reached
            }));
            cluster.crash(at);
            cluster.advance(3_000);
            cluster.restart(at);
            assert_undone(&mut cluster, prefix, 2);
        }
    }
}

fn blocked_creation_of_three() -> Cluster {
    let mut cluster = Cluster::grown_from(Node::with_config(config(1)));
    for _ in 1..3 {
        cluster.join(0, 1);
    }
    super::layout::settle(&mut cluster);
    blocked_creation(cluster)
}
