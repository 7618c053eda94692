//! Eventual shards whose keys or replicas move: sessions follow the keys, and replica changes end.

use crate::testing::cluster::Cluster;
use crate::tests::eventual::{
    SHARD, at_once, cluster_with, config, everywhere, map, settle, three, until,
};
use quorate_base::ShardId;
use quorate_cluster::Change;
use quorate_cluster::config::Config;
use quorate_cluster::replica_sets::ReplicaSetChange;
use quorate_node_session::tokens::Token;
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

/// The shards for which the connection is closed rather than go back in time.
fn session_shards(cluster: &mut Cluster, at: usize, client: ConnId) -> Vec<ShardId> {
    let reply = cluster.wait(at, client, "QUORATE SEEN", 1_000);
    Token::parse(reply.split('|').nth(1).unwrap().as_bytes()).unwrap().0.into_keys().collect()
}

#[test]
fn a_session_includes_the_shard_to_which_its_request_was_forwarded() {
    let mut cluster = cluster_with(3, config(2), "SHARDS 1");
    let target = SHARD + 1;
    assert!(cluster.change(0, Change::Split { shard: SHARD, at: 1, founder: 2 }).starts_with(':'));
    let is_sealed = |cluster: &Cluster| {
        let mut replicas = cluster.nodes[2].workers.iter().flat_map(crate::Worker::replicas);
        replicas.any(|view| view.shard == SHARD && view.migrating)
    };
    assert!((0..3_000).any(|_| {
        cluster.advance_one_hop();
        is_sealed(&cluster)
    }));
    // Each command twice, so that it arrives at both workers.
    let lines = ["SET e:a 1", "MSET e:b 1 strong 1", "MGET e:c other"].map(|line| [line; 2]);
    let clients = Vec::from_iter(lines.as_flattened().iter().map(|line| {
        let client = cluster.nodes[2].client();
        cluster.nodes[2].feed(client, format!("{line}\r\n").as_bytes());
        (line, client)
    }));
    // Found by seed 260833141282 of `--eventual --reshape`.
    let pipelining = cluster.nodes[2].client();
    cluster.nodes[2].feed(pipelining, b"SET e:d 1\r\nQUORATE SEEN\r\n");
    settle(&mut cluster);
    let replies = cluster.nodes[2].text(pipelining);
    let token = Token::parse(replies.split('|').nth(2).unwrap().as_bytes()).unwrap();
    assert!(token.0.contains_key(&target), "{replies}");
    for (line, client) in clients {
        let reply = cluster.nodes[2].text(client);
        assert!(reply.starts_with(['+', '*']), "{line}: {reply}");
        assert!(session_shards(&mut cluster, 2, client).contains(&target), "{line}");
    }
}

#[test]
fn a_session_includes_the_shards_of_commands_without_keys() {
    let mut cluster = three();
    for line in ["KEYS *", "SCAN 0", "DBSIZE", "FLUSHALL"] {
        let client = cluster.nodes[0].client();
        cluster.wait(0, client, line, 1_000);
        assert_eq!(session_shards(&mut cluster, 0, client), [SHARD], "{line}");
    }
}

#[test]
fn a_removed_replica_does_not_block_its_successor_on_the_same_node() {
    let mut cluster = three();
    cluster.isolate(0, true);
    cluster.advance(3_000);
    at_once(&mut cluster, 2, "INCR e:n", ":1|");
    // Node 2 is to join again while its old replica still has that write to offer.
    let id = |node| map(&cluster).copies[&SHARD].at(node).unwrap().name.id;
    for change in [
        ReplicaSetChange::Retire(id(3), id(1)),
        ReplicaSetChange::Gone(id(2)),
        ReplicaSetChange::Add(2),
    ] {
        let epoch = map(&cluster).copies[&SHARD].epoch;
        assert!(
            cluster.change(1, Change::ReplicaSet { shard: SHARD, epoch, change }).starts_with(':')
        );
    }
    let newest = Box::new(map(&cluster).clone());
    cluster.nodes[0].turn(0, vec![Event::Map(newest)]);
    cluster.advance(500);
    cluster.isolate(0, false);
    until(&mut cluster, "adopted", |it| !map(it).copies[&SHARD].has_retired());
    settle(&mut cluster);
    everywhere(&mut cluster, "GET e:n", "$1|1|");
}

#[test]
#[ignore = "long"]
fn a_clock_that_is_ahead_during_a_split_loses_no_keys() {
    const HOUR_MS: u64 = 3_600_000;
    for ahead in 0..3 {
        let mut cluster = three();
        at_once(&mut cluster, 0, "SETEX e:string 600 v", "+OK|");
        at_once(&mut cluster, 0, "SADD e:set a", ":1|");
        at_once(&mut cluster, 0, "EXPIRE e:set 600", ":1|");
        cluster.nodes[ahead].now.wall += HOUR_MS;
        cluster.change(0, Change::Split { shard: SHARD, at: 1, founder: 2 });
        settle(&mut cluster);
        cluster.nodes[ahead].now.wall -= HOUR_MS;
        cluster.advance(2_000);
        assert_eq!(map(&cluster).copies.len(), 2);
        everywhere(&mut cluster, "EXISTS e:string e:set", ":2|");
        everywhere(&mut cluster, "DBSIZE", ":2|");
    }
}

#[test]
#[ignore = "long"]
fn writes_to_a_value_that_is_sent_whole_do_not_stall_a_migration() {
    let config = Config { piece_bytes: 200, ..config(1) };
    let mut cluster = cluster_with(3, config, "SHARDS 1");
    let client = cluster.nodes[0].client();
    let writes =
        |value: &str| String::from_iter((0..4).map(|it| format!("APPEND f:{it} {value}\r\n")));
    cluster.run(0, client, &writes(&"x".repeat(1_000)));
    let options = "CONSISTENCY eventual SHARDS 1 UNSAFE-COMMANDS allow";
    cluster.run(0, client, &format!("QUORATE SPACE CREATE f PREFIX f: {options}"));
    until(&mut cluster, "moving", |cluster| !map(cluster).moving.is_empty());
    let has_ended = (0..1_500).any(|_| {
        cluster.nodes[0].feed(client, writes("y").as_bytes());
        cluster.advance_one_hop();
        map(&cluster).moving.is_empty()
    });
    assert!(has_ended);
}

#[test]
#[ignore = "long"]
fn a_partition_at_any_step_of_a_seal_leaves_the_range_to_the_majority() {
    for (away, hops) in (0..3).flat_map(|away| (0..8).map(move |hops| (away, hops))) {
        println!("node {away} is cut off after {hops} hops");
        let (mut cluster, other) = (three(), (away + 1) % 3);
        at_once(&mut cluster, away, "INCR e:n", ":1|");
        cluster.change(0, Change::Split { shard: SHARD, at: 1, founder: 2 });
        assert!((0..3_000).any(|_| {
            cluster.advance_one_hop();
            cluster
                .nodes
                .iter()
                .flat_map(|it| &it.workers)
                .flat_map(crate::Worker::replicas)
                .any(|it| it.shard == SHARD && it.migrating)
        }));
        (0..hops).for_each(|_| cluster.advance_one_hop());
        cluster.isolate(away, true);
        cluster.advance(3_000);
        let client = cluster.nodes[other].client();
        assert_eq!(cluster.wait(other, client, "INCR e:n", 6_000), ":2|");
        cluster.isolate(away, false);
        settle(&mut cluster);
        everywhere(&mut cluster, "GET e:n", "$1|2|");
    }
}
