//! A manual cluster follows its caller's commands deterministically.

use quorate_resp::Value;
use quorate_sim::manual::{Distance, Happened, ManualCluster, Setup, Site};
use quorate_sim::{MILLISECOND, SECOND};

/// Starts three nodes, the last in a distant region, plus `spare` nodes that may join.
fn cluster(spare: usize) -> ManualCluster {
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
fn a_cut_stops_the_strong_space_and_not_the_eventual_one() {
    let run = || {
        let mut stage = cluster(0);
        let likes = ["likes", "PREFIX", "like:", "CONSISTENCY", "eventual", "SHARDS", "1"];
        assert_eq!(stage.create_space(&likes), Ok(()));
        stage.partition(&[2]);
        stage.run_for(2 * SECOND);
        assert!(is_error(stage.ask(2, &["INCR", "n"]), "NOQUORUM"));
        assert_eq!(stage.ask(0, &["INCR", "n"]), Some(Value::Int(1)));
        for node in [0, 2] {
            assert_eq!(stage.ask(node, &["INCR", "like:n"]), Some(Value::Int(1)));
        }
        stage.heal_links();
        stage.run_for(2 * SECOND);
        assert_eq!(stage.ask(2, &["GET", "like:n"]), Some(Value::bulk("2")));
        assert_eq!(stage.ask(2, &["GET", "n"]), Some(Value::bulk("1")));
        stage.trace_hash()
    };
    assert_eq!(run(), run());
}

#[test]
fn faults_last_until_they_are_undone() {
    let mut stage = cluster(0);
    let shard = stage.shard_of(b"n");
    let first = stage.leader(shard).expect("it has settled");
    let conn = stage.connect(0, first);
    stage.freeze(first);
    stage.send(conn, &["INCR", "n"]);
    stage.run_for(5 * SECOND);
    assert!(stage.leader(shard).is_some_and(|leader| leader != first));
    assert!(stage.is_open(conn) && stage.reply(conn).is_none());
    stage.thaw(first);
    assert!(stage.wait_for(10 * SECOND, |stage| stage.reply(conn).is_some()));

    assert_eq!(stage.call(conn, &["SET", "n", "7"]), Some(Value::ok()));
    (0..3).for_each(|node| stage.power_off(node));
    stage.run_for(2 * SECOND);
    assert!(!stage.is_open(conn) && stage.status(first).is_none());
    (0..3).for_each(|node| stage.start(node));
    assert_eq!(stage.settle(), Ok(()));
    assert_eq!(stage.ask(0, &["GET", "n"]), Some(Value::bulk("7")));
}

#[test]
fn a_status_shows_distances_disks_and_clocks() {
    let mut stage = cluster(0);
    stage.slow_disk(0, 100);
    stage.skew_clock(0, 60_000_000);
    stage.run_for(10 * SECOND);
    stage.ask(0, &["INCR", "n"]);
    stage.run_for(SECOND);
    let (slow, well) = (stage.status(0).expect("it runs"), stage.status(1).expect("it runs"));
    assert_eq!(slow.time_ms - well.time_ms, 60_000);
    assert!(slow.journal.recent_sync_latency.and_then(|it| it.p50_us) >= Some(50_000));
    let round_trip_us = well.peers[1].round_trip_us.expect("it is linked");
    assert!((40_000..45_000).contains(&round_trip_us), "{round_trip_us}");
    assert!(matches!(stage.ask(0, &["INFO"]), Some(Value::Bulk(_))));
}

#[test]
fn a_spare_node_joins() {
    let mut stage = cluster(1);
    assert!(!stage.condition(3).runs);
    assert_eq!(stage.join(), Ok(3));
    assert_eq!(stage.settle(), Ok(()));
    let linked = Happened::Link { peer: 0, up: true };
    assert!(stage.take_events().iter().any(|event| event.node == 3 && event.what == linked));
    assert_eq!(stage.ask(3, &["INCR", "n"]), Some(Value::Int(1)));
    assert!(stage.join().is_err());
}

#[test]
fn a_lone_node_executes_a_write_whose_reply_is_lost() {
    let setup = Setup { nodes: vec![Site::new("only", "")], ..Setup::default() };
    let mut stage = ManualCluster::new(&setup).expect("the setup is sound");
    let conn = stage.connect(0, 0);
    stage.lose_replies(conn);
    assert_eq!(stage.call(conn, &["INCR", "n"]), None);
    stage.power_off(0);
    stage.start(0);
    assert_eq!(stage.ask(0, &["GET", "n"]), Some(Value::bulk("1")));
}

#[test]
fn a_majority_that_needs_a_very_slow_disk_elects_a_leader() {
    let mut stage = cluster(0);
    let leader = stage.leader(stage.shard_of(b"n")).expect("it has settled");
    let (slow, other) = ((leader + 1) % 3, (leader + 2) % 3);
    stage.slow_disk(slow, 900);
    stage.kill(leader);
    stage.run_for(40 * SECOND);
    assert_eq!(stage.ask(other, &["GET", "n"]), Some(Value::Null));
}
