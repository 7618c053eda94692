//! Whole runs with changing residency rules.
use quorate_sim::{Options, SECOND, run_seed};

#[track_caller]
fn check(seeds: impl IntoIterator<Item = u64>, reshapes: bool) {
    let (load, faults_us) = (Some("residency"), 10 * SECOND);
    let options =
        Options { load, grows: true, reshapes, faults_us, shrink_max: 0, ..Options::default() };
    for seed in seeds {
        let outcome = run_seed(seed, &options);
        assert_eq!(outcome.failure.map(|it| it.what), None, "seed {seed}");
        assert!(outcome.stats.faults["changes of enforced residency rules"] > 0, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn no_mark_leaves_its_regions() {
    check(0..10, false);
    check(10..20, true);
}

#[test]
#[ignore = "long"]
fn nodes_that_stop_together_do_not_pass_leaderships_forever() {
    check([289], true);
}

#[test]
#[ignore = "long"]
fn a_voter_that_has_not_heard_of_its_promotion_votes() {
    let (load, kinds) = (Some("residency"), vec![quorate_sim::Kind::Partition]);
    let options =
        Options { load, kinds, faults_us: 15 * SECOND, shrink_max: 0, ..Options::default() };
    assert_eq!(run_seed(12, &options).failure.map(|it| it.what), None);
}

#[test]
#[ignore = "long"]
fn a_replica_that_was_dropped_on_purpose_is_not_reported_as_lost() {
    let options = Options {
        load: Some("residency"),
        grows: true,
        faults_us: 20 * SECOND,
        shrink_max: 0,
        ..Options::default()
    };
    assert_eq!(run_seed(0, &options).failure.map(|it| it.what), None);
}

#[test]
#[ignore = "long"]
fn counts_sorts_watches_blocked_moves_and_a_restart_on_a_hung_disk() {
    let options = Options {
        load: Some("residency"),
        grows: true,
        faults_us: 8 * SECOND,
        shrink_max: 0,
        ..Options::default()
    };
    for seed in [4, 7_018, 7_042, 7_045, 8_016, 8_177] {
        assert_eq!(run_seed(seed, &options).failure.map(|it| it.what), None, "seed {seed}");
    }
}
