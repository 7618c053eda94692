//! One short seed of each mode, for the first tier of tests. The sweeps cover many seeds.

use quorate_sim::{Kind, Options, Outcome, SECOND, run_seed};

/// A short run may end before its first fault; then the next seed is tried.
const SEEDS_MAX: u64 = 10;
const FIRST_SEED: u64 = 2;

/// Runs seeds, which must all pass, until one has a fault. Returns that run.
#[track_caller]
fn check(mode: &Options) -> Outcome {
    let has_fault = |outcome: &Outcome| {
        assert_eq!(outcome.failure.as_ref().map(|it| &it.what), None, "seed {}", outcome.seed);
        assert!(outcome.stats.tally.acknowledged > 20, "{:?}", outcome.stats);
        ["kill", "power loss", "partition"].iter().any(|it| outcome.stats.faults.contains_key(it))
    };
    (FIRST_SEED..FIRST_SEED + SEEDS_MAX)
        .map(|seed| run_seed(seed, mode))
        .find(has_fault)
        .expect("a seed has a fault")
}

fn small() -> Options {
    Options {
        nodes: Some(3),
        shards: Some(2),
        clients: Some(3),
        kinds: vec![Kind::Crash, Kind::Partition],
        all_kinds: true,
        faults_us: 4 * SECOND,
        shrink_max: 0,
        ..Options::default()
    }
}

#[test]
fn a_standalone_node_with_several_workers() {
    check(&Options { nodes: Some(1), workers: Some(3), ..small() });
}

#[test]
fn a_static_cluster_and_the_same_run_again() {
    let outcome = check(&small());
    assert_eq!(run_seed(outcome.seed, &small()).trace_hash, outcome.trace_hash);
}

#[test]
fn a_cluster_in_far_regions() {
    check(&Options { far: true, ..small() });
}

#[test]
fn a_static_cluster_beside_clones_of_its_nodes() {
    check(&Options { copies: true, ..small() });
}

#[test]
fn commands_over_several_shards() {
    check(&Options { load: Some("together"), ..small() });
}

#[test]
fn blocking_commands_over_several_shards() {
    check(&Options { load: Some("waits"), ..small() });
}

#[test]
fn a_cluster_that_grows() {
    check(&Options { grows: true, ..small() });
}

#[test]
fn shards_that_split_and_merge() {
    check(&Options { grows: true, reshapes: true, ..small() });
}

#[test]
fn a_cluster_answers_like_a_standalone_node() {
    check(&Options { load: Some("equivalence"), ..small() });
}

#[test]
fn an_eventual_space() {
    check(&Options { eventual: true, load: Some("merges"), ..small() });
}

#[test]
fn a_byzantine_space_with_a_faulty_replica() {
    check(&Options { byzantine: true, nodes: Some(4), clients: Some(1), ..small() });
}
