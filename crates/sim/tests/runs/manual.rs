//! A manual cluster follows its caller's commands deterministically.

use quorate_resp::Value;
use quorate_sim::manual::{Distance, Happened, ManualCluster, Setup, Site};
use quorate_sim::{MILLISECOND, SECOND};

/// Starts three nodes, the last in a distant region, plus `spare` nodes that may join.
fn start_cluster(spare: usize) -> ManualCluster {
    let region = |node| if node == 2 { "far" } else { "near" };
    let setup = Setup {
        nodes: (0..3 + spare).map(|node| Site::new(format!("n{node}"), region(node))).collect(),
        spare,
        distances: vec![Distance::new("near", "far", 20 * MILLISECOND)],
        ..Setup::default()
    };
    ManualCluster::new(&setup).expect("the setup is sound")
}

fn is_error(reply: Option<Value>, code: &str) -> bool {
    matches!(reply, Some(Value::Error(text)) if text.starts_with(code))
}

#[test]
fn a_partition_stops_the_strong_space_but_not_the_eventual_one() {
    let run = || {
        let mut cluster = start_cluster(0);
        let likes = ["likes", "PREFIX", "like:", "CONSISTENCY", "eventual", "SHARDS", "1"];
        assert_eq!(cluster.create_space(&likes), Ok(()));
        cluster.partition(&[2]);
        cluster.run_for(2 * SECOND);
        assert!(is_error(cluster.ask(2, &["INCR", "n"]), "NOQUORUM"));
        assert_eq!(cluster.ask(0, &["INCR", "n"]), Some(Value::Int(1)));
        for node in [0, 2] {
            assert_eq!(cluster.ask(node, &["INCR", "like:n"]), Some(Value::Int(1)));
        }
        cluster.heal_links();
        cluster.run_for(2 * SECOND);
        assert_eq!(cluster.ask(2, &["GET", "like:n"]), Some(Value::bulk("2")));
        assert_eq!(cluster.ask(2, &["GET", "n"]), Some(Value::bulk("1")));
        cluster.trace_hash()
    };
    assert_eq!(run(), run());
}

#[test]
fn faults_last_until_they_are_undone() {
    let mut cluster = start_cluster(0);
    let shard = cluster.shard_of(b"n");
    let first = cluster.leader(shard).expect("it has settled");
    let conn = cluster.connect(0, first);
    cluster.freeze(first);
    cluster.send(conn, &["INCR", "n"]);
    cluster.run_for(5 * SECOND);
    assert!(cluster.leader(shard).is_some_and(|leader| leader != first));
    assert!(cluster.is_open(conn) && cluster.reply(conn).is_none());
    cluster.thaw(first);
    assert!(cluster.wait_for(10 * SECOND, |cluster| cluster.reply(conn).is_some()));

    assert_eq!(cluster.call(conn, &["SET", "n", "7"]), Some(Value::ok()));
    (0..3).for_each(|node| cluster.power_off(node));
    cluster.run_for(2 * SECOND);
    assert!(!cluster.is_open(conn) && cluster.status(first).is_none());
    (0..3).for_each(|node| cluster.start(node));
    assert_eq!(cluster.settle(), Ok(()));
    assert_eq!(cluster.ask(0, &["GET", "n"]), Some(Value::bulk("7")));
}

#[test]
fn a_status_shows_distances_disks_and_clocks() {
    let mut cluster = start_cluster(0);
    cluster.slow_disk(0, 100);
    cluster.skew_clock(0, 60_000_000);
    cluster.run_for(10 * SECOND);
    cluster.ask(0, &["INCR", "n"]);
    cluster.run_for(SECOND);
    let (slow, well) = (cluster.status(0).expect("it runs"), cluster.status(1).expect("it runs"));
    assert!(slow.time_ms.abs_diff(well.time_ms) < 100, "the other clocks outvote it");
    assert!(slow.clock_ahead_ms.abs_diff(60_000) < 100 && well.clock_ahead_ms == 0);
    assert!(slow.journal.recent_sync_latency.and_then(|it| it.p50_us) >= Some(50_000));
    let round_trip_us = well.peers[1].round_trip_us.expect("it is linked");
    assert!((40_000..45_000).contains(&round_trip_us), "{round_trip_us}");
    assert!(matches!(cluster.ask(0, &["INFO"]), Some(Value::Bulk(_))));
}

#[test]
fn a_spare_node_joins() {
    let mut cluster = start_cluster(1);
    assert!(!cluster.condition(3).runs);
    assert_eq!(cluster.join(), Ok(3));
    assert_eq!(cluster.settle(), Ok(()));
    let linked = Happened::Link { peer: 0, up: true };
    assert!(cluster.take_events().iter().any(|event| event.node == 3 && event.what == linked));
    assert_eq!(cluster.ask(3, &["INCR", "n"]), Some(Value::Int(1)));
    assert!(cluster.join().is_err());
}

#[test]
fn a_standalone_node_executes_a_write_whose_reply_is_lost() {
    let setup = Setup { nodes: vec![Site::new("only", "")], ..Setup::default() };
    let mut cluster = ManualCluster::new(&setup).expect("the setup is sound");
    let conn = cluster.connect(0, 0);
    cluster.lose_replies(conn);
    assert_eq!(cluster.call(conn, &["INCR", "n"]), None);
    cluster.power_off(0);
    cluster.start(0);
    assert_eq!(cluster.ask(0, &["GET", "n"]), Some(Value::bulk("1")));
}

#[test]
fn a_majority_that_needs_a_very_slow_disk_elects_a_leader() {
    let mut cluster = start_cluster(0);
    let leader = cluster.leader(cluster.shard_of(b"n")).expect("it has settled");
    let (slow, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.slow_disk(slow, 900);
    cluster.kill(leader);
    cluster.run_for(40 * SECOND);
    assert_eq!(cluster.ask(other, &["GET", "n"]), Some(Value::Null));
}
