//! Whole runs with an eventual space.
use quorate_base::rare::RarePath;
use quorate_sim::{EventualLoad, Kind, Options, SECOND, Stats, run_seed};

fn options() -> Options {
    Options {
        eventual: true,
        load: Some("merges"),
        faults_us: 12 * SECOND,
        shrink_max: 0,
        ..Options::default()
    }
}

#[track_caller]
fn run_sound(seed: u64, options: &Options) -> Stats {
    let outcome = run_seed(seed, options);
    if let Some(failure) = outcome.failure {
        panic!("seed {seed}: {}", failure.what);
    }
    outcome.stats
}

#[test]
#[ignore = "long"]
fn a_seed_runs_the_same_way_twice() {
    assert_eq!(run_seed(2, &options()).trace_hash, run_seed(2, &options()).trace_hash);
}

#[test]
#[ignore = "long"]
fn eventual_replicas_that_are_all_damaged_repair_each_other() {
    let options =
        Options { kinds: vec![Kind::Rot], all_kinds: true, faults_us: 6 * SECOND, ..options() };
    let mut stats = Stats::default();
    (0..6).for_each(|seed| stats.add(&run_sound(seed, &options)));
    for path in [RarePath::ReadErrorPassed, RarePath::RangeMerged, RarePath::RangeRewritten] {
        assert!(stats.reached.count(path) > 0, "not reached: {}", path.name());
    }
}

#[test]
#[ignore = "long"]
fn a_read_may_report_damage_just_after_its_repair() {
    run_sound(204, &Options { load: None, all_kinds: true, faults_us: 6 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_restored_backup_hides_keys_that_had_expired() {
    run_sound(419_891_106_243, &Options { load: None, faults_us: 10 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_slow_link_does_not_suspend_eviction_after_the_catch_up() {
    let options = Options { load: None, faults_us: 10 * SECOND, ..options() };
    run_sound(783_605_098_324, &options);
    run_sound(783_605_099_046, &Options { reshapes: true, ..options });
}

#[test]
#[ignore = "long"]
fn a_pipeline_stays_in_order_when_its_session_expires_behind_a_seal() {
    run_sound(770_953_519_961, &Options { load: None, faults_us: 10 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_cache_returns_to_its_limit_after_a_slow_catch_up() {
    run_sound(48_470_766_637, &Options { load: None, faults_us: 10 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_catch_up_still_suspends_eviction_after_a_short_fault_of_its_node() {
    run_sound(
        663_600_469_582,
        &Options { load: Some("cache"), faults_us: 10 * SECOND, ..options() },
    );
}

#[test]
#[ignore = "long"]
fn far_replicas_do_not_both_evict_the_excess_of_a_partition() {
    let options = Options { load: Some("cache"), far: true, faults_us: 5 * SECOND, ..options() };
    run_sound(213_387_676_841, &Options { grows: true, ..options });
}

#[test]
#[ignore = "long"]
fn a_stalled_migration_does_not_leave_a_damaged_replica_alone() {
    let options =
        Options { load: Some("collections"), far: true, faults_us: 5 * SECOND, ..options() };
    run_sound(358_054_981_593, &Options { grows: true, reshapes: true, ..options });
}

#[test]
#[ignore = "long"]
fn a_replica_that_stalls_a_migration_is_not_reported_as_behind() {
    run_sound(1_066_513_136_714, &Options { grows: true, faults_us: 5 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_cache_evicts_the_keys_of_a_migration_that_ends_with_the_run() {
    run_sound(718_796_738_892, &Options { load: None, faults_us: 10 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn replicas_take_every_zone_before_they_even_out_the_regions() {
    let options = Options { load: None, faults_us: 10 * SECOND, ..options() };
    run_sound(192_167_977_861, &options);
    run_sound(192_167_977_861, &Options { reshapes: true, ..options });
}

#[test]
#[ignore = "long"]
fn replicas_keep_their_guarantees() {
    let mut stats = Stats::default();
    (0..20).for_each(|seed| stats.add(&run_sound(seed, &options())));
    assert!(stats.tally.acknowledged > 5_000, "{stats:?}");
    for name in [
        "replies from an isolated node",
        "hours or days pass",
        "hours pass for timers too",
        "backups restored after the run",
        "power loss",
        "eventual replicas removed",
        "replica retirements requested",
        "migrations of eventual shards",
    ] {
        assert!(stats.faults.contains_key(name), "no {name}: {:?}", stats.faults);
    }
}

#[test]
#[ignore = "long"]
fn a_passing_read_error_retires_no_peer() {
    run_sound(402488205194, &Options { faults_us: 5 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_full_backlog_does_not_retire_each_new_replica_in_turn() {
    run_sound(13, &options());
}

#[test]
#[ignore = "long"]
fn a_migration_ends_though_a_clock_is_far_ahead() {
    run_sound(111, &options());
}

#[test]
#[ignore = "long"]
fn a_write_that_went_out_twice_is_not_both_refused_and_executed() {
    run_sound(208, &options());
}

#[test]
#[ignore = "long"]
fn a_backup_is_not_judged_by_the_clocks_or_the_promptness_of_the_run() {
    run_sound(63, &options());
    run_sound(95, &options());
}

#[test]
#[ignore = "long"]
fn each_load_meets_its_faults() {
    for load in &EventualLoad::NAMES[1..] {
        let (options, mut stats) =
            (Options { load: Some(load), faults_us: 10 * SECOND, ..options() }, Stats::default());
        for seed in [4, 5, 6, 7, 11] {
            stats.add(&run_sound(seed, &options));
        }
        let expected = match *load {
            "prolonged" => "adoptions from retired replicas",
            "clocks" => "clock step",
            "backlogs" => "backlog rot",
            _ => "partition",
        };
        assert!(stats.faults.contains_key(expected) && stats.tally.keys > 100, "{load}: {stats:?}");
    }
}

/// In this seed the repair of a deleted sorted set left its index without a member.
#[test]
#[ignore = "long"]
fn two_replicas_with_damaged_collections_finish_a_migration() {
    let (kinds, faults_us) = (vec![Kind::Rot, Kind::Crash], 10 * SECOND);
    run_sound(9_602_022, &Options { eventual: true, kinds, faults_us, ..Options::default() });
}

#[test]
#[ignore = "long"]
fn replicas_survive_bit_rot() {
    let (kinds, faults_us) = (vec![Kind::Partition, Kind::Rot], 10 * SECOND);
    let options = Options { nodes: Some(3), kinds, all_kinds: true, faults_us, ..options() };
    let mut stats = Stats::default();
    (7..13).for_each(|seed| stats.add(&run_sound(seed, &options)));
    assert!(
        ["journal rot", "store rot"].iter().all(|it| stats.faults.contains_key(it)),
        "{stats:?}"
    );
}

#[test]
#[ignore = "long"]
fn a_node_that_restarts_in_a_minority_serves_after_its_wait_for_the_users() {
    let options = Options { load: Some("cache"), far: true, faults_us: 10 * SECOND, ..options() };
    let options = Options { grows: true, ..options };
    run_sound(709378889325, &options);
}

#[test]
#[ignore = "long"]
fn a_replica_whose_only_peer_was_destroyed_is_not_damaged() {
    let kinds = vec![Kind::Rot, Kind::Crash, Kind::Partition];
    run_sound(831_009, &Options { load: None, kinds, faults_us: 5 * SECOND, ..options() });
}

#[test]
#[ignore = "long"]
fn a_backup_follows_a_shard_to_another_replica() {
    let options = Options { load: Some("clocks"), faults_us: 5 * SECOND, ..options() };
    run_sound(1_089_804_728_941, &Options { reshapes: true, ..options });
}

#[test]
#[ignore = "long"]
fn a_damaged_node_that_has_missed_the_end_of_a_join_starts() {
    let options = Options { reshapes: true, faults_us: 5 * SECOND, ..options() };
    run_sound(66_157_822_997, &options);
}

#[test]
#[ignore = "long"]
fn replicas_converge_if_all_clocks_step_during_a_partition() {
    run_sound(5, &Options { kinds: vec![Kind::Partition], faults_us: 10 * SECOND, ..options() });
}
