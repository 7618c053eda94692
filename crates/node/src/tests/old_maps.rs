//! Behaviour while nodes have different versions of the cluster map.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{SHARDS, check, cluster_of, reached, settle};
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_cluster::config::Durability;
use quorate_cluster::{Change, ClusterMap};
use quorate_node_control::membership::recovery::recover_shard;
use quorate_node_replica::log_outputs::drain;

/// Whether a shard has agreed to serve no more of what it hands over.
fn is_sealed(cluster: &Cluster, shard: ShardId) -> bool {
    let migrations = cluster.nodes.iter().filter_map(|node| node.workers[0].migrations(shard));
    migrations.into_iter().any(|text| text.contains("role: Sealed"))
}

fn until_sealed(cluster: &mut Cluster, shard: ShardId) {
    for _ in 0..2_000 {
        cluster.nodes.iter_mut().for_each(|node| node.advance(10));
        while !is_sealed(cluster, shard) && cluster.deliver_one() {}
        if is_sealed(cluster, shard) {
            return;
        }
    }
    panic!("shard {shard} does not hand over what it has");
}

/// Three nodes: the leader of the meta group, and another one, which has missed that the keys with
/// `a:` have left shard 1 for a space of their own.
fn with_one_that_missed_a_space() -> (Cluster, [usize; 2]) {
    let mut cluster = cluster_of(3, 1);
    let meta = map_at(&cluster, 0).meta;
    let teller = cluster.leader(meta).unwrap();
    let (leader, deaf) = ((teller + 1) % 3, (teller + 2) % 3);
    pass_on(&mut cluster, 1, leader);
    check(&mut cluster, teller, "QUORATE SPACE CREATE a PREFIX a: SHARDS 1", ":1|");
    until_sealed(&mut cluster, 1);
    cluster.cut(teller, deaf, true);
    until_handed_over(&mut cluster, teller);
    assert!(map_at(&cluster, deaf).version < map_at(&cluster, teller).version);
    (cluster, [teller, deaf])
}

/// Transfers the leadership of `shard` to node `to`.
pub(super) fn pass_on(cluster: &mut Cluster, shard: ShardId, to: usize) {
    for _ in 0..50 {
        match cluster.leader(shard) {
            Some(leader) if leader == to => return,
            Some(leader) => {
                let worker = &mut cluster.nodes[leader].workers[0];
                worker.state.replicas.shards[shard].log.transfer(to as u64 + 1);
                worker.state.replicas.shards.mark_ready(shard);
                drain(&mut worker.state, 0);
            }
            None => {}
        }
        cluster.advance(50);
    }
    panic!("{to} does not lead shard {shard}");
}

/// Until nothing moves any more, as one of the nodes knows.
fn until_handed_over(cluster: &mut Cluster, at: usize) {
    for _ in 0..1_000 {
        if map_at(cluster, at).moving.is_empty() {
            return cluster.advance(500);
        }
        cluster.advance(50);
    }
    panic!("{:?} are still to be handed over", map_at(cluster, at).moving);
}

fn map_at(cluster: &Cluster, at: usize) -> ClusterMap {
    cluster.nodes[at].map().unwrap().clone()
}

/// Seed 730015 of the simulator: who gave heard last that the shard which was to get the keys had
/// been replaced, and who had founded that took itself for founded.
#[test]
fn no_keys_go_to_a_shard_that_was_replaced() {
    let mut cluster = cluster_of(3, 1);
    for key in 0..20 {
        check(&mut cluster, 0, &format!("SET k{key} x"), "+OK|");
    }
    let meta = map_at(&cluster, 0).meta;
    let teller = cluster.leader(meta).unwrap();
    let shard = (0..SHARDS).find(|shard| cluster.leader(*shard) != Some(teller)).unwrap();
    let giver = cluster.leader(shard).unwrap();
    let founder = 3 - teller - giver;
    let first = map_at(&cluster, 0).places().slots(shard).unwrap().0;
    cluster.nodes[founder].manual_sync = true;
    let split = Change::Split { shard, at: first + 1, founder: founder as u64 + 1 };
    assert_eq!(cluster.change(teller, split), ":3\r\n");
    cluster.advance(1_000);
    cluster.cut(teller, giver, true);
    cluster.nodes[founder].manual_sync = false;
    cluster.nodes[founder].sync();
    let replaced = Change::FoundElsewhere(3, teller as u64 + 1);
    assert_eq!(cluster.change(teller, replaced), ":4\r\n");
    cluster.advance(3_000);
    cluster.cut(teller, giver, false);
    settle(&mut cluster);
    check(&mut cluster, 1, "DBSIZE", ":20|");
}

#[test]
fn a_migration_is_taken_up_by_a_node_that_has_not_heard_of_the_new_shard() {
    let mut cluster = cluster_of(4, 1);
    for key in 0..20 {
        check(&mut cluster, 0, &format!("SET k{key} x"), "+OK|");
    }
    let meta = map_at(&cluster, 0).meta;
    let teller = cluster.leader(meta).unwrap();
    let holders = cluster.holders(0).into_iter().map(|node| node as usize - 1);
    let others: Vec<usize> = holders.filter(|at| *at != teller).collect();
    let [leader, deaf] = others[..2] else { panic!("shard 0 is on {others:?}") };
    pass_on(&mut cluster, 0, leader);
    cluster.cut(teller, deaf, true);
    let new = map_at(&cluster, 0).next_shard();
    let split = Change::Split { shard: 0, at: 1_000, founder: teller as u64 + 1 };
    assert_eq!(cluster.change(teller, split), format!(":{new}\r\n"));
    until_sealed(&mut cluster, 0);
    // Messages to the new shard are lost.
    cluster.cut(leader, teller, true);
    pass_on(&mut cluster, 0, deaf);
    assert!(map_at(&cluster, deaf).next_shard() == new);
    cluster.advance(2_000);
    cluster.cut(leader, teller, false);
    cluster.cut(teller, deaf, false);
    settle(&mut cluster);
    check(&mut cluster, 1, "DBSIZE", ":20|");
}

#[test]
fn keys_of_a_space_stay_its_own_while_the_shards_around_it_are_merged() {
    let (mut cluster, [teller, deaf]) = with_one_that_missed_a_space();
    // A node that does not know the space yet asks the shards that had its keys.
    let places = map_at(&cluster, deaf).places();
    let mut keys = (0..).map(|n| format!("a:{n}"));
    let mut keys = keys.by_ref().filter(|key| places.place(key.as_bytes()).shard == 1);
    let mut sent = Vec::new();
    assert_eq!(cluster.change(teller, Change::Merge { left: 0, right: 1 }), ":0\r\n");
    while !map_at(&cluster, teller).moving.is_empty() {
        cluster.nodes.iter_mut().for_each(|node| node.advance(10));
        for step in 0.. {
            if step % 10 == 0 {
                let (client, key) = (cluster.nodes[deaf].client(), keys.next().unwrap());
                cluster.nodes[deaf].feed(client, format!("SET {key} x\r\n").as_bytes());
                sent.push((client, key));
            }
            if !cluster.deliver_one() || step == 100 {
                break;
            }
        }
    }
    cluster.cut(teller, deaf, false);
    settle(&mut cluster);
    cluster.advance(6_000);
    assert!(reached(&cluster, RarePath::RequestSentOn));
    for (client, key) in sent {
        if cluster.nodes[deaf].text(client) == "+OK|" {
            check(&mut cluster, teller, &format!("GET {key}"), "$1|x|");
        }
    }
}

/// Three nodes that can do what this level says. Two shards have committed something together, and
/// the one that knows it is merged away while the other, with the key `s:`, has no node. That node,
/// and one that is up.
fn merged_while_another_is_away() -> (Cluster, [usize; 2]) {
    let first = Node::with_durability(1, SHARDS, Durability::Sync);
    let mut cluster = Cluster::grown_from(first);
    for _ in 1..3 {
        cluster.join(0, 1);
    }
    settle(&mut cluster);
    check(&mut cluster, 0, "QUORATE SPACE CREATE s PREFIX s: SHARDS 1 REPLICAS 1", ":1|");
    until_handed_over(&mut cluster, 0);
    let map = map_at(&cluster, 0);
    let shard_of = |key: &str| map.places().place(key.as_bytes()).shard;
    let gone = cluster.leader(shard_of("s:")).unwrap();
    let at = (gone + 1) % 3;
    // The last shard's commit decides for all of them.
    let last = map.next_shard();
    let split = Change::Split { shard: 1, at: 16_000, founder: at as u64 + 1 };
    assert_eq!(cluster.change(at, split), format!(":{last}\r\n"));
    until_handed_over(&mut cluster, 0);
    let places = map_at(&cluster, 0).places();
    let key = (0..).map(|n| format!("k{n}")).find(|key| places.place(key.as_bytes()).shard == last);
    let key = key.unwrap();
    if cluster.leader(last) == Some(gone) {
        pass_on(&mut cluster, last, at);
    }
    let client = cluster.nodes[at].client();
    cluster.nodes[at].feed(client, format!("MSET {key} x s: y\r\n").as_bytes());
    let has_decided = |cluster: &Cluster| {
        let mut shards = cluster
            .nodes
            .iter()
            .filter_map(|node| node.workers[0].state.replicas.shards.db.get(last));
        shards.any(|keyspace| keyspace.decisions().next().is_some())
    };
    while !has_decided(&cluster) {
        assert!(cluster.deliver_one(), "it is not decided");
    }
    cluster.crash(gone);
    cluster.advance(1_000);
    assert_eq!(cluster.nodes[at].text(client), "+OK|");
    assert_eq!(cluster.change(at, Change::Merge { left: 1, right: last }), ":0\r\n");
    (cluster, [gone, at])
}

#[test]
#[ignore = "long"]
fn a_shard_that_was_merged_away_tells_first_what_it_has_committed() {
    let (mut cluster, [gone, at]) = merged_while_another_is_away();
    // Longer than a shard stays that has nothing to do any more.
    cluster.advance(17 * 60 * 1_000);
    cluster.restart(gone);
    until_handed_over(&mut cluster, at);
    check(&mut cluster, at, "GET s:", "$1|y|");
}

#[test]
fn a_meta_group_that_goes_on_with_an_old_copy_takes_the_map_that_others_know() {
    let mut cluster = cluster_of(4, 1);
    let meta = map_at(&cluster, 0).meta;
    let leader = cluster.leader(meta).unwrap();
    let members: Vec<usize> = cluster.holders(meta).iter().map(|node| *node as usize - 1).collect();
    let [behind, other] =
        members.iter().copied().filter(|at| *at != leader).collect::<Vec<_>>()[..]
    else {
        panic!("the meta group is on {members:?}");
    };
    let witness = (0..4).find(|at| !members.contains(at)).unwrap();
    cluster.cut(leader, behind, true);
    check(&mut cluster, leader, "QUORATE SPACE CREATE a PREFIX a: SHARDS 1", ":1|");
    while !map_at(&cluster, witness).moving.is_empty() || map_at(&cluster, witness).spaces.len() < 2
    {
        cluster.advance(100);
    }
    let known = map_at(&cluster, witness);
    cluster.crash(leader);
    cluster.crash(other);
    cluster.advance(10_000);
    assert!(map_at(&cluster, behind).version < known.version);
    assert_eq!(
        recover_shard(&mut cluster.nodes[behind].workers[0].state, meta, false),
        Some(Ok(()))
    );
    cluster.advance(5_000);
    let forget = Change::Forget { node: (leader + 1).to_string() };
    assert_eq!(cluster.change(behind, forget), ":0\r\n");
    let map = map_at(&cluster, behind);
    assert_eq!((map.version, map.nodes.len()), (known.version + 1, 3));
    assert_eq!((map.spaces, map.moving), (known.spaces, known.moving));
}
