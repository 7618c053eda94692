//! Runs with a byzantine space.

use quorate_sim::{Kind, Options, SECOND, Stats, run_seed};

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

/// In these seeds replicas with damaged tables restarted from different checkpoints.
#[test]
#[ignore = "long"]
fn damaged_replicas_repair_each_other_from_single_copies() {
    let options = Options { byzantine: true, faults_us: 10 * SECOND, ..Options::default() };
    for (seed, options) in [
        (885_890_920_042, Options { load: Some("registers"), ..options.clone() }),
        (9_403_005, Options { kinds: vec![Kind::Rot, Kind::Crash], ..options }),
    ] {
        assert_eq!(run_seed(seed, &options).failure.map(|it| it.what), None, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn a_mute_liar_may_stay_behind() {
    let options = Options {
        byzantine: true,
        load: Some("spans"),
        faults_us: 5 * SECOND,
        ..Options::default()
    };
    assert_eq!(run_seed(910_096_208_325, &options).failure.map(|it| it.what), None);
}
