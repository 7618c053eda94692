//! Preferred leaders, voters and readers.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{SHARDS, check, cluster_of, settle};
use crate::tests::regions::{ask, join, until};
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard, set};
use quorate_base::{Millis, ShardId};
use quorate_cluster::locality::{Leaders, Locality};
use quorate_cluster::{Change, ClusterMap, Member};
use quorate_log::Log;
use quorate_placement::Action;
use quorate_protocol::event::Event;
use quorate_protocol::message::Message;
use quorate_protocol::peer::placement::Order;

const META: ShardId = SHARDS;

fn cluster_in(regions: &[&str]) -> Cluster {
    let mut cluster = cluster_of(1, 1);
    let first = Member { region: regions[0].into(), ..map(&cluster).nodes[&1].clone() };
    cluster.change(0, Change::Introduce { node: 1, candidate: Box::new(first) });
    cluster.change(0, Change::SetRepairAfter(300_000));
    for region in &regions[1..] {
        join(&mut cluster, region);
    }
    settle(&mut cluster);
    cluster.advance(3_000);
    cluster
}

fn map(cluster: &Cluster) -> &ClusterMap {
    cluster.nodes.iter().filter_map(Node::map).max_by_key(|map| map.version).unwrap()
}

#[track_caller]
fn alter(cluster: &mut Cluster, options: &str) {
    check(cluster, 0, &format!("QUORATE SPACE ALTER default {options}"), ":0|");
}

fn log(cluster: &Cluster, shard: ShardId) -> Option<&dyn Log> {
    Some(&*cluster.nodes[cluster.leader(shard)?].workers[0].state.replicas.shards[shard].log)
}

fn shard_of_k(cluster: &Cluster) -> ShardId {
    map(cluster).places().place(b"k").shard
}

/// Waits until no keys migrate and every shard has these members.
fn until_placed(cluster: &mut Cluster, voters: &[NodeId], readers: &[NodeId]) {
    until(cluster, &format!("voters {voters:?} and readers {readers:?}"), |cluster| {
        let mut shards = map(cluster).shards_in_use().into_iter().filter(|shard| *shard != META);
        map(cluster).moving.is_empty()
            && shards.all(|shard| {
                let members = log(cluster, shard).map(Log::members).unwrap_or_default();
                members.voters == voters
                    && members.learners == readers
                    && members.outgoing.is_empty()
            })
    });
    cluster.advance(2_000);
}

fn until_led_by(cluster: &mut Cluster, at: usize) {
    until(cluster, "the leaders move", |it| (0..SHARDS).all(|shard| it.leader(shard) == Some(at)));
}

/// Voters on nodes 1 to 3, and readers on nodes 4 and 5.
fn with_readers() -> Cluster {
    let mut cluster = cluster_in(&["eu", "eu", "eu", "us", "ap"]);
    alter(&mut cluster, "VOTERS eu READERS us,ap");
    until_placed(&mut cluster, &[1, 2, 3], &[4, 5]);
    cluster
}

/// For `ms`, each of these nodes sends its command every `period_ms`.
fn send(cluster: &mut Cluster, clients: &[(usize, &str, Millis)], ms: Millis) {
    let conns = Vec::from_iter(clients.iter().map(|(at, ..)| cluster.nodes[*at].client()));
    for now in (0..ms).step_by(100) {
        for ((at, line, period_ms), conn) in clients.iter().zip(&conns) {
            if now % period_ms == 0 {
                cluster.run(*at, *conn, line);
            }
        }
        cluster.advance(100);
    }
}

#[test]
fn contradictory_settings_are_refused_with_their_cause() {
    let mut cluster = cluster_in(&["eu", "us", "ap"]);
    alter(&mut cluster, "leaders eu voters eu,us readers ap stale 1.5s stale-for ALL");
    for (options, cause) in [
        ("LEADERS ap", "'ap' of LEADERS is not among the space's VOTERS (eu, us)"),
        ("REGIONS eu,us", "'ap' of READERS is not among"),
        ("REGIONS eu,ap", "'us' of VOTERS is not among"),
        ("VOTERS any LEADERS EU", "no data node is available in EU; the regions are"),
        ("VOTERS mars LEADERS any", "no data node is available in mars"),
        ("LEADERS eu,us", "expected one region"),
        ("READERS any", "or 'none'"),
        ("STALE 2h", "from 1ms to 1h"),
        ("READERS all", "name each region"),
        ("STALE 61m", "from 1ms to 1h"),
        ("STALE off STALE-FOR all", "needs a bound"),
    ] {
        let reply = ask(&mut cluster, 1, &format!("QUORATE SPACE ALTER default {options}"));
        assert!(reply.contains(cause), "{options}: {reply}");
    }
    let shown = ask(&mut cluster, 2, "QUORATE SPACE SHOW default");
    let end =
        "leaders|$2|eu|$6|voters|$5|eu,us|$7|readers|$2|ap|$5|stale|$6|1500ms|$9|stale-for|$3|all|";
    assert!(shown.ends_with(end), "{shown}");
    let eventual = "QUORATE SPACE CREATE e PREFIX e: CONSISTENCY eventual STALE 1s";
    assert!(ask(&mut cluster, 0, eventual).contains("are for strong spaces"));
    alter(&mut cluster, "LEADERS any VOTERS any READERS none STALE off");
    assert_eq!(map(&cluster).spaces[0].locality, Locality::default());

    let line = "QUORATE SPACE ALTER default LEADERS follow";
    let reply = ask(&mut Cluster::new(3, 1, 1), 0, line);
    assert!(reply.contains("not part of a cluster that nodes can join"), "{reply}");
}

#[test]
fn databases_new_spaces_and_restored_clusters_inherit_the_settings() {
    let mut cluster = cluster_in(&["eu", "us", "ap"]);
    alter(&mut cluster, "LEADERS eu READERS us,ap STALE 500");
    cluster.change(0, Change::UseDatabase(1));
    check(&mut cluster, 0, "QUORATE SPACE CREATE a PREFIX a: REGIONS us", ":2|");
    let mut restored = ClusterMap::decode(&map(&cluster).encode()).unwrap();
    restored.become_restored(7, Member::default());
    let [default, database, inner] = [0, 1, 2].map(|at| restored.spaces[at].locality.clone());
    assert_eq!((&database, default.stale_ms), (&default, Some(500)));
    assert_eq!(inner, Locality { leaders: Leaders::Any, readers: vec!["us".into()], ..default });
}

#[test]
fn altering_the_default_space_alters_the_databases() {
    let mut cluster = cluster_in(&["eu", "us", "ap"]);
    alter(&mut cluster, "STALE 500");
    cluster.change(0, Change::UseDatabase(1));
    check(
        &mut cluster,
        0,
        "QUORATE SPACE ALTER database-1 REGIONS eu,us REPLICAS 1 READERS us",
        ":0|",
    );
    alter(&mut cluster, "STALE OFF LEADERS eu");
    let refusal = ask(&mut cluster, 0, "QUORATE SPACE ALTER default LEADERS ap");
    assert!(refusal.contains("database-1"), "{refusal}");
    let [default, database] = [0, 1].map(|at| map(&cluster).spaces[at].locality.clone());
    assert_eq!(default.leaders.region(), Some("eu"));
    assert_eq!(database, Locality { readers: vec!["us".into()], ..default });
}

#[test]
#[ignore = "long"]
fn absent_readers_do_not_abort_a_swap_of_databases() {
    let mut cluster = cluster_in(&["eu", "eu", "eu", "us", "us"]);
    alter(&mut cluster, "VOTERS eu READERS us");
    let client = cluster.nodes[0].client();
    assert_eq!(cluster.wait(0, client, "SELECT 1", 20_000), "+OK|");
    cluster.advance(20_000);
    [3, 4].into_iter().for_each(|at| cluster.crash(at));
    assert_eq!(cluster.wait(0, client, "SWAPDB 0 1", 20_000), "+OK|");
}

#[test]
fn the_meta_group_shrinks_if_only_three_voters_survive_a_region() {
    let mut cluster = cluster_in(&["eu", "eu", "eu", "eu", "us"]);
    assert_eq!(log(&cluster, META).unwrap().members().voters.len(), 5);
    join(&mut cluster, "ap");
    until(&mut cluster, "a voter in each region", |cluster| {
        let members = log(cluster, META).map(Log::members).unwrap_or_default();
        members.outgoing.is_empty() && matches!(members.voters[..], [_, 5, 6])
    });
}

#[test]
#[ignore = "long"]
fn the_meta_group_spreads_to_regions_that_join_later() {
    let mut cluster = cluster_in(&["eu"; 5]);
    for region in ["us", "us", "ap"] {
        join(&mut cluster, region);
    }
    until(&mut cluster, "two voters in eu", |cluster| {
        let members = log(cluster, META).map(Log::members).unwrap_or_default();
        members.outgoing.is_empty() && matches!(members.voters[..], [_, _, 6, 7, 8])
    });
    let epoch = log(&cluster, META).unwrap().members_index();
    cluster.advance(10_000);
    assert_eq!(log(&cluster, META).unwrap().members_index(), epoch);
}

#[test]
#[ignore = "long"]
fn leaders_go_to_a_far_region_and_return_after_its_outage() {
    let mut cluster = cluster_in(&["eu", "us", "ap", "sa"]);
    for (a, b) in (0..4).flat_map(|a| (0..a).map(move |b| (a, b))) {
        cluster.set_round_trip(a, b, 400);
    }
    let without_voter = (0..4).find(|at| !cluster.holders(0).contains(&(*at as u64 + 1))).unwrap();
    alter(&mut cluster, &format!("LEADERS {}", ["eu", "us", "ap", "sa"][without_voter]));
    until_led_by(&mut cluster, without_voter);
    cluster.crash(without_voter);
    cluster.advance(15_000);
    check(&mut cluster, (without_voter + 1) % 4, "SET k v", "+OK|");
    cluster.restart(without_voter);
    until_led_by(&mut cluster, without_voter);
    let terms = |it: &Cluster| [0, 1].map(|shard| log(it, shard).unwrap().term());
    let before = terms(&cluster);
    cluster.advance(60_000);
    assert_eq!(terms(&cluster), before);
}

#[test]
#[ignore = "long"]
fn a_leader_follows_a_steady_client_although_a_near_one_sends_more() {
    for is_guarded in [true, false] {
        set((!is_guarded).then_some(Mutation::Without(NodeGuard::OriginByTime)));
        let mut cluster = cluster_in(&["eu", "us", "ap"]);
        alter(&mut cluster, "LEADERS follow");
        let shard = shard_of_k(&cluster);
        let near = cluster.leader(shard).unwrap();
        let (far, burst) = ((near + 1) % 3, ["GET k"; 30].join("\r\n"));
        send(&mut cluster, &[(near, &burst, 2_000), (far, "GET k", 200)], 45_000);
        assert_eq!(cluster.leader(shard), Some(if is_guarded { far } else { near }));
    }
    set(None);
}

#[test]
#[ignore = "long"]
fn a_following_leader_stays_through_ties_silence_splits_and_failovers() {
    let mut cluster = cluster_in(&["eu", "us", "ap"]);
    alter(&mut cluster, "LEADERS follow");
    let shard = shard_of_k(&cluster);
    let (home, idle) = ((cluster.leader(shard).unwrap() + 1) % 3, cluster.leader(1 - shard));
    send(&mut cluster, &[(home, "GET k", 500)], 45_000);
    let (other, term) = ((home + 1) % 3, log(&cluster, shard).unwrap().term());
    send(&mut cluster, &[(home, "GET k", 500), (other, "GET k", 300)], 45_000);
    send(&mut cluster, &[(other, "DBSIZE", 500)], 45_000);
    assert_eq!((cluster.leader(shard), cluster.leader(1 - shard)), (Some(home), idle));
    assert_eq!(log(&cluster, shard).unwrap().term(), term);

    let (at, new) = (map(&cluster).spaces[0].places().slots(shard).1, map(&cluster).next_shard());
    cluster.change(0, Change::Split { shard, at, founder: other as u64 + 1 });
    settle(&mut cluster);
    for at in [cluster.leader(META).unwrap(), home] {
        cluster.crash(at);
        cluster.advance(5_000);
        cluster.restart(at);
        cluster.advance(2_000);
    }
    until(&mut cluster, "both return", |it| [shard, new].map(|s| it.leader(s)) == [Some(home); 2]);
}

#[test]
#[ignore = "long"]
fn readers_sleep_and_count_in_no_quorum() {
    let mut cluster = with_readers();
    let (shard, client) = (shard_of_k(&cluster), cluster.nodes[0].client());
    assert_eq!(cluster.wait(0, client, "SET k v", 1_000), "+OK|");
    assert_eq!(cluster.wait(0, client, "WAIT 4 500", 1_000), ":2|");
    until(&mut cluster, "all sleep", |cluster| {
        cluster
            .nodes
            .iter()
            .all(|it| it.workers[0].state.replicas.shards[shard].log.next_deadline().is_none())
    });
    let leader = cluster.leader(shard).unwrap();
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.crash(at));
    assert_ne!(ask(&mut cluster, leader, "SET k w"), "+OK|");
}

#[test]
#[ignore = "long"]
fn unreachable_readers_block_nothing_and_catch_up_later() {
    let mut cluster = with_readers();
    (3..5).for_each(|at| cluster.crash(at));
    check(&mut cluster, 0, "SET k v", "+OK|");
    let shard = shard_of_k(&cluster);
    until(&mut cluster, "it sleeps", |it| log(it, shard).unwrap().next_deadline().is_none());
    check(&mut cluster, 0, "QUORATE SPACE CREATE a PREFIX k SHARDS 1", ":1|");
    until(&mut cluster, "it settles", |cluster| map(cluster).moving.is_empty());
    join(&mut cluster, "eu");
    cluster.change(0, Change::Drain { node: "n3".into(), on: true });
    until(&mut cluster, "it is drained", |it| (0..SHARDS).all(|s| !it.holders(s).contains(&3)));
    (3..5).for_each(|at| cluster.restart(at));
    until_placed(&mut cluster, &[1, 2, 6], &[4, 5]);
    check(&mut cluster, 4, "GET k", "$1|v|");
}

#[test]
#[ignore = "long"]
fn readers_are_split_merged_repaired_and_dropped() {
    let mut cluster = with_readers();
    let right = map(&cluster).next_shard();
    for change in [Change::Split { shard: 0, at: 9, founder: 1 }, Change::Merge { left: 0, right }]
    {
        assert!(cluster.change(0, change).starts_with(':'));
        until_placed(&mut cluster, &[1, 2, 3], &[4, 5]);
    }
    cluster.change(0, Change::SetRepairAfter(2_000));
    join(&mut cluster, "us");
    cluster.crash(3);
    until_placed(&mut cluster, &[1, 2, 3], &[5, 6]);
    alter(&mut cluster, "READERS none");
    until_placed(&mut cluster, &[1, 2, 3], &[]);
}

#[test]
#[ignore = "long"]
fn a_late_order_promotes_no_reader() {
    for is_guarded in [true, false] {
        let mut cluster = with_readers();
        set((!is_guarded).then_some(Mutation::Without(NodeGuard::ReaderStaysLearner)));
        let shard = shard_of_k(&cluster);
        let (leader, epoch) =
            (cluster.leader(shard).unwrap(), log(&cluster, shard).unwrap().members_index());
        let order = Order { shard, epoch, action: Action::Promote { node: 4 } };
        cluster.nodes[leader]
            .turn(0, vec![Event::Message { from: 0, message: Box::new(Message::Order(order)) }]);
        cluster.settle();
        cluster.crash(3);
        cluster.crash((leader + 1) % 3);
        assert_eq!(ask(&mut cluster, leader, "SET k v") == "+OK|", is_guarded);
    }
    set(None);
}

#[test]
#[ignore = "long"]
fn a_shard_is_recovered_from_a_reader() {
    let mut cluster = with_readers();
    check(&mut cluster, 0, "SET k v", "+OK|");
    (0..3).for_each(|at| cluster.crash(at));
    cluster.advance(5_000);
    for shard in 0..=META {
        check(&mut cluster, 3, &format!("QUORATE RECOVER {shard}"), "+OK|");
    }
    until_placed(&mut cluster, &[4], &[5]);
    check(&mut cluster, 4, "APPEND k w", ":2|");
}

#[test]
#[ignore = "long"]
fn a_far_learner_of_a_busy_shard_is_promoted() {
    let mut cluster = cluster_in(&["eu"]);
    alter(&mut cluster, "REPLICAS 1");
    let far = join(&mut cluster, "us");
    alter(&mut cluster, "VOTERS eu");
    until_placed(&mut cluster, &[1], &[]);
    cluster.set_round_trip(0, far, 400);
    let (shard, client) = (shard_of_k(&cluster), cluster.nodes[0].client());
    alter(&mut cluster, "VOTERS any REPLICAS 2");
    // 400 entries in each round trip.
    let is_promoted = (0..1_500).any(|_| {
        (0..10).for_each(|_| drop(cluster.run(0, client, "INCR k")));
        cluster.advance(10);
        log(&cluster, shard).unwrap().members().voters == [1, 2]
    });
    assert!(is_promoted, "{:?}", cluster.nodes[0].workers[0].migrations(shard));
}

#[test]
fn a_map_is_announced_once_committed_although_later_changes_are_in_flight() {
    let mut cluster = cluster_in(&["eu", "us", "ap"]);
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        cluster.set_round_trip(a, b, 400);
    }
    cluster.advance(5_000);
    let leader = cluster.leader(META).unwrap();
    for sent in 1..=30 {
        let client = cluster.nodes[leader].client();
        cluster.run(leader, client, &format!("QUORATE SPACE ALTER default STALE {sent}"));
        cluster.advance(100);
    }
    let announced = map(&cluster).spaces[0].locality.stale_ms;
    assert!(matches!(announced, Some(20..=27)), "{announced:?}");
}
