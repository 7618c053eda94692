//! One short seed of each mode, for the first tier of tests. The sweeps cover many seeds.

use quorate_sim::{Options, SECOND, run_seed};

/// Runs the seed twice: it must keep its promises, serve clients, meet faults and repeat exactly.
#[track_caller]
fn check(seed: u64, mode: Options) {
    let options = Options { faults_us: 2 * SECOND, all_kinds: true, shrink_max: 0, ..mode };
    let outcome = run_seed(seed, &options);
    assert_eq!(outcome.failure.map(|failure| failure.what), None);
    assert!(outcome.stats.tally.acknowledged > 20, "{:?}", outcome.stats);
    let faults = ["kill", "power loss", "pause", "partition"];
    assert!(faults.iter().any(|name| outcome.stats.faults.contains_key(name)), "{:?}", outcome.stats);
    assert_eq!(run_seed(seed, &options).trace_hash, outcome.trace_hash);
}

fn small() -> Options {
    Options { nodes: Some(3), shards: Some(2), clients: Some(3), ..Options::default() }
}

#[test]
fn a_standalone_node_with_several_workers() {
    check(1, Options { nodes: Some(1), workers: Some(3), ..small() });
}

#[test]
fn a_static_cluster() {
    check(1, small());
}

#[test]
fn a_static_cluster_beside_clones_of_its_nodes() {
    check(1, Options { copies: true, ..small() });
}

#[test]
fn commands_over_several_shards() {
    check(1, Options { load: Some("together"), ..small() });
}

#[test]
fn blocking_commands_over_several_shards() {
    check(1, Options { load: Some("waits"), ..small() });
}

#[test]
fn a_cluster_that_grows() {
    check(1, Options { grows: true, ..small() });
}

#[test]
fn shards_that_split_and_merge() {
    check(1, Options { grows: true, reshapes: true, ..small() });
}

#[test]
fn an_eventual_space() {
    check(1, Options { eventual: true, ..small() });
}
