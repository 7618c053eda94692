//! Runs with a byzantine space.

use quorate_sim::{Options, Stats, run_seed};

#[test]
#[ignore = "long"]
fn lies_are_detected_and_change_nothing() {
    let options = Options { byzantine: true, shrink_max: 0, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..24 {
        let outcome = run_seed(seed, &options);
        assert_eq!(outcome.failure.map(|it| it.what), None, "seed {seed}");
        stats.add(&outcome.stats);
    }
    for event in [
        "lies detected",
        "charter changes",
        "byzantine snapshots",
        "byzantine bulk commands",
        "byzantine replicas that found their data corrupt",
    ] {
        assert!(stats.faults.contains_key(event), "no seed has {event}");
    }
    assert_eq!(run_seed(1, &options).trace_hash, run_seed(1, &options).trace_hash);
}
