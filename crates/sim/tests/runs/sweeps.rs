//! Many seeds of each mode, and the seeds that found bugs.

use quorate_base::rare::{RarePath, Reached};
use quorate_log::ElectionRule;
use quorate_sim::{Kind, Options, Outcome, SECOND, Stats, run_seed};
use std::collections::BTreeSet;
use std::path::Path;

/// Runs a seed twice and asserts that the runs are identical.
fn twice(seed: u64, options: &Options) -> Outcome {
    let (first, second) = (run_seed(seed, options), run_seed(seed, options));
    assert_eq!(first.trace_hash, second.trace_hash, "seed {seed} gave two different runs");
    assert_eq!(first.stats, second.stats, "seed {seed}");
    first
}

fn alone() -> Options {
    Options { nodes: Some(1), faults_us: 10 * SECOND, ..Options::default() }
}

#[track_caller]
fn assert_sound(outcome: &Outcome) {
    if let Some(failure) = &outcome.failure {
        let faults: Vec<_> = failure.faults.iter().map(|f| format!("\n  {f}")).collect();
        panic!("seed {}: {}{}", outcome.seed, failure.shrunk_what, faults.concat());
    }
}

#[test]
#[ignore = "long"]
fn a_seed_runs_the_same_way_twice_and_a_single_node_keeps_its_promises() {
    let mut stats = Stats::default();
    for seed in 0..12 {
        let outcome = twice(seed, &alone());
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.requests > 1_000 && stats.replies > 1_000, "{stats:?}");
    for name in ["kill", "power loss", "pause", "clock jump", "slow loop", "full disk"] {
        assert!(stats.faults.get(name).is_some_and(|count| *count > 0), "no {name}: {stats:?}");
    }
}

#[test]
#[ignore = "long"]
fn seeds_differ() {
    let options = Options { kinds: vec![Kind::Crash], ..alone() };
    assert_ne!(run_seed(1, &options).trace_hash, run_seed(2, &options).trace_hash);
}

#[test]
#[ignore = "long"]
fn a_cluster_without_faults_serves() {
    let options =
        Options { nodes: Some(3), kinds: Vec::new(), faults_us: 5 * SECOND, ..Options::default() };
    for seed in 0..4 {
        let outcome = twice(seed, &options);
        assert_sound(&outcome);
        assert!(outcome.stats.replies > 100);
    }
}

#[test]
#[ignore = "long"]
fn clusters_keep_their_promises() {
    let options = Options { faults_us: 8 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in (100..112).chain([116, 124, 140, 145]) {
        let outcome = twice(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.replies > 10_000, "{stats:?}");
    assert_eq!(stats.faults.get("backups restored after the run"), Some(&16));
    for name in ["partition", "power loss", "clock drift", "disk stall"] {
        assert!(stats.faults.contains_key(name), "no {name}: {stats:?}");
    }
    let cold = run_seed(0, &Options { load: Some("cold"), ..options });
    assert_sound(&cold);
    stats.add(&cold.stats);
    let seldom = [
        "log truncated",
        "journal write under way replaced",
        "stale rejection ignored",
        "vote refused while lost",
        "hand-over refused while lost",
        "snapshot kept the log",
        "snapshot shorter than the log",
        "follower stayed awake",
        "blocked commands sent elsewhere",
        "repeated request given up before",
        "session of requests dropped",
        "read overtaken",
        "stream position reported",
        "no leader in time",
        "outcome unknown in time",
        "outcome told",
        "write given up by a question",
        "snapshot begun anew after a stall",
        "snapshot replaced by another",
        "state asked for",
        "damaged leader handed over",
        "link broken by damage",
        "link broken by a gap",
        "long entry broken off",
        // Seed 218 reaches it.
        "rebuild waited for a flush",
        "log handed to a candidate",
        "newer log taken",
    ];
    assert_reaches_all_but(&stats.reached, &seldom);
}

#[test]
#[ignore = "long"]
fn clones_do_not_affect_the_cluster_and_rolled_back_nodes_catch_up() {
    let kinds = vec![Kind::Crash, Kind::Pause, Kind::Partition];
    let (nodes, faults_us) = (Some(3), 15 * SECOND);
    let options =
        Options { copies: true, nodes, kinds, all_kinds: true, faults_us, ..Options::default() };
    let (mut started, mut rolled_back) = (0, 0);
    for seed in 0..3 {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        rolled_back += outcome.stats.faults.get("rolled-back volume").unwrap_or(&0);
        started += outcome.stats.faults.get("cloned nodes started").unwrap_or(&0);
    }
    assert!(started > 0, "no clone was started");
    assert!(rolled_back > 0, "no volume was rolled back");
}

/// Rare paths of membership changes.
const OF_GROWTH: [&str; 4] = [
    "replica begun on another node",
    "late word to begin a replica",
    "replica removed",
    "meta group led by another node",
];

#[test]
#[ignore = "long"]
fn clusters_grow_and_keep_their_promises() {
    let options = Options { grows: true, faults_us: 15 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..6 {
        let outcome = twice(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    for name in OF_GROWTH {
        let reached = RarePath::ALL.iter().any(|p| p.name() == name && stats.reached.count(*p) > 0);
        assert!(reached || name == "late word to begin a replica", "not reached: {name}");
    }
}

#[test]
#[ignore = "long"]
fn nodes_without_data_serve_while_a_cluster_grows() {
    let options = Options { grows: true, faults_us: 15 * SECOND, ..Options::default() };
    let (mut stats, mut shares_zones) = (Stats::default(), false);
    for seed in [0, 18, 32, 43, 45] {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
        let zones: BTreeSet<_> = outcome.shape.zones.iter().collect();
        shares_zones |= zones.len() < outcome.shape.nodes;
    }
    for name in ["replies from a gateway", "redirects followed"] {
        assert!(stats.faults.contains_key(name), "no {name}: {stats:?}");
    }
    assert!(shares_zones);
}

#[test]
#[ignore = "long"]
fn recovery_from_quorum_loss_keeps_acknowledged_writes() {
    let options = Options { grows: true, faults_us: 5 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in [4, 13, 22] {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    let name = "shards recovered after losing their quorum";
    assert!(stats.faults.get(name).is_some_and(|count| *count > 5), "{stats:?}");
}

#[test]
#[ignore = "long"]
fn shards_and_spaces_change_while_nodes_come_and_go() {
    let options = Options {
        grows: true,
        reshapes: true,
        load: Some("counters"),
        faults_us: 15 * SECOND,
        ..Options::default()
    };
    assert_sound(&twice(1, &options));
    for seed in 2..5 {
        assert_sound(&run_seed(seed, &options));
    }
    // The first seed found two bugs. In the others, replicas of many small shards moved too slowly,
    // and too many nodes were drained.
    for (seed, seconds) in [(1000, 12), (5012, 12), (3171, 12), (710034, 20)] {
        let options = Options { load: None, faults_us: seconds * SECOND, ..options.clone() };
        assert_sound(&run_seed(seed, &options));
    }
}

#[test]
#[ignore = "long"]
fn a_migration_ends_though_clients_write_faster_than_its_first_pieces_go() {
    let options =
        Options { grows: true, reshapes: true, faults_us: 6 * SECOND, ..Options::default() };
    assert_sound(&run_seed(37, &options));
}

#[test]
#[ignore = "long"]
fn walks_have_all_keys_that_stay_while_shards_and_spaces_change() {
    let options = Options {
        grows: true,
        reshapes: true,
        load: Some("scans"),
        faults_us: 6 * SECOND,
        ..Options::default()
    };
    // In the last seed, disk space was freed before a restarted node's journal had seen the disk
    // full.
    for seed in [100, 101, 102, 130] {
        assert_sound(&run_seed(seed, &options));
    }
}

#[test]
#[ignore = "long"]
fn a_cluster_answers_like_one_server_while_it_grows_and_its_shards_change() {
    let options =
        Options { load: Some("equivalence"), faults_us: 10 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    assert_sound(&twice(0, &options));
    for seed in 1..16 {
        let outcome = run_seed(seed, &Options { reshapes: seed % 2 == 0, ..options.clone() });
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    let tally = stats.tally;
    assert!(tally.acknowledged > 10_000 && tally.keys > 1_000 && tally.refused > 0, "{tally:?}");
}

#[test]
#[ignore = "long"]
fn unknown_outcomes_are_settled_before_the_next_command() {
    let (load, kinds) = (Some("equivalence"), vec![Kind::Crash, Kind::Disk, Kind::Partition]);
    let options = Options { load, kinds, all_kinds: true, ..Options::default() };
    let mut stats = Stats::default();
    let is_covered = (0..200).any(|seed| {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
        // Some by `QUORATE OUTCOME`, and some by an audit.
        stats.tally.outcomes > 0 && stats.tally.unknown > stats.tally.outcomes
    });
    assert!(is_covered, "{:?}", stats.tally);
}

/// A script caught the refusals of all its writes, and the load took it for executed.
#[test]
#[ignore = "long"]
fn a_script_that_catches_a_full_disk_changes_nothing() {
    let (load, kinds) = (Some("equivalence"), vec![Kind::Crash, Kind::Disk, Kind::Partition]);
    let options = Options { load, kinds, all_kinds: true, shrink_max: 0, ..Options::default() };
    assert_sound(&run_seed(129, &options));
}

/// A shard applied its part of an `MSET` after a `SWAPDB`, and its events had the new number.
#[test]
#[ignore = "long"]
fn a_late_keyspace_event_keeps_its_channels_in_a_static_cluster() {
    let (nodes, shards, load) = (Some(3), Some(2), Some("equivalence"));
    let (kinds, faults_us) = (Vec::new(), 15 * SECOND);
    assert_sound(&run_seed(
        9,
        &Options { nodes, shards, load, kinds, faults_us, ..Options::default() },
    ));
}

#[test]
#[ignore = "long"]
fn a_late_keyspace_event_keeps_its_database_number() {
    let (load, kinds) = (Some("equivalence"), vec![Kind::Crash, Kind::Disk, Kind::Partition]);
    let options = Options { load, kinds, all_kinds: true, shrink_max: 0, ..Options::default() };
    assert_sound(&run_seed(80, &options));
}

#[test]
#[ignore = "long"]
fn nodes_trust_each_other_throughout_rotations_of_the_authority() {
    let options = Options { grows: true, faults_us: 15 * SECOND, ..Options::default() };
    let rotates = |seed: &u64| {
        let outcome = run_seed(*seed, &options);
        assert_sound(&outcome);
        outcome.stats.faults.contains_key("certificate authority rotations")
    };
    assert_eq!((12..60).filter(rotates).take(3).count(), 3);
}

/// Paths of transactions over several shards.
const OF_SPANS: [&str; 7] = [
    "waited for a locked key",
    "transaction tried again in order",
    "read over several shards repeated",
    "locks taken up by another leader",
    "decision taken up by another leader",
    "fate of a transaction asked for",
    "transaction given up by a question",
];

/// Rare paths of contended or blocking commands over several shards.
const OF_TOGETHER: [&str; 11] = [
    "transaction handed to another coordinator",
    "pipeline routed again",
    "keys locked to be copied",
    "woken in vain",
    "offered element not taken in time",
    "offered element not needed",
    "node pinged before a pop",
    "pop returned to a silent node",
    "script needed further keys",
    "commands tried on a big key",
    "scripts committed together",
];

#[test]
#[ignore = "long"]
fn transactions_over_several_shards_are_atomic_and_serializable() {
    let options = Options { load: Some("spans"), faults_us: 15 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..12 {
        let outcome = twice(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    let missing = stats.reached.missing().map(RarePath::name);
    let missing: Vec<_> = missing.filter(|name| OF_SPANS.contains(name)).collect();
    assert!(missing.is_empty(), "not reached: {missing:?}");
}

#[test]
#[ignore = "long"]
fn commands_that_need_keys_of_several_shards_together_are_atomic_and_execute_once() {
    let options = Options { load: Some("together"), faults_us: 15 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..8 {
        let outcome = twice(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.reached.count(RarePath::TransactionHandedOver) > 0);
    // On slow links a whole pipeline takes longer than one answer may.
    assert_sound(&run_seed(98, &Options { faults_us: 20 * SECOND, ..options }));
}

#[test]
#[ignore = "long"]
fn scripts_and_listings_stay_correct_while_they_wait_for_the_disk() {
    let options = Options { load: Some("cold"), faults_us: 10 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..6 {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.reached.count(RarePath::ScriptMissed) > 100, "{stats:?}");
}

#[test]
#[ignore = "long"]
fn reads_of_several_big_streams_skip_and_repeat_nothing() {
    let options = Options { load: Some("feeds"), faults_us: 10 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..6 {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.reached.count(RarePath::KeyTried) > 100, "{stats:?}");
    // The target of a split read all of a stream again for each piece.
    assert_sound(&run_seed(3_030, &Options { grows: true, reshapes: true, ..options }));
}

#[test]
#[ignore = "long"]
fn concurrent_changes_of_the_definitions_all_take_effect() {
    let options = Options { load: Some("libraries"), faults_us: 5 * SECOND, ..Options::default() };
    for seed in 0..9 {
        let (nodes, grows) = (Some(if seed < 3 { 1 } else { 3 }), seed >= 6);
        assert_sound(&run_seed(seed, &Options { nodes, grows, ..options.clone() }));
    }
}

/// The meta group always had split entries queued, and so never gained a replica.
#[test]
#[ignore = "long"]
fn members_change_under_a_constant_load_of_long_entries() {
    let (load, faults_us) = (Some("libraries"), 5 * SECOND);
    assert_sound(&run_seed(2, &Options { grows: true, load, faults_us, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn nothing_is_popped_after_a_timeout_or_a_departure() {
    let options =
        Options { load: Some("departures"), faults_us: 10 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..8 {
        let (grows, far) = (seed % 2 == 1, seed >= 4);
        let outcome = run_seed(seed, &Options { grows, reshapes: grows, far, ..options.clone() });
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.tally.keys > 100 && stats.tally.unknown > 20, "{:?}", stats.tally);
}

#[test]
#[ignore = "long"]
fn subscribers_get_every_message_or_are_disconnected() {
    let options =
        Options { load: Some("subscribers"), faults_us: 10 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..12 {
        let outcome = run_seed(seed, &Options { grows: seed >= 8, ..options.clone() });
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.tally.keys > 1_000, "{:?}", stats.tally);
    // The clock of a subscriber's machine stands still.
    let options = Options { faults_us: 20 * SECOND, ..options };
    assert_sound(&run_seed(1, &options));
    assert_sound(&run_seed(4, &Options { grows: true, reshapes: true, ..options }));
}

#[test]
#[ignore = "long"]
fn messages_that_a_removed_node_accepts_are_not_lost_silently() {
    let options = Options { load: Some("subscribers"), grows: true, ..Options::default() };
    let outcome = run_seed(179903495216, &options);
    assert_sound(&outcome);
    assert!(outcome.stats.faults.contains_key("removed nodes that reported lost messages"));
}

#[test]
#[ignore = "long"]
fn a_subscription_is_confirmed_after_it_has_reached_the_other_workers() {
    let options = Options { load: Some("subscribers"), grows: true, ..Options::default() };
    assert_sound(&run_seed(179636919278, &options));
}

#[test]
#[ignore = "long"]
fn a_change_of_functions_after_a_join_disconnects_no_subscriber() {
    let (load, faults_us) = (Some("equivalence"), 5 * SECOND);
    let options = Options { load, faults_us, reshapes: true, ..Options::default() };
    assert_sound(&run_seed(642685494043, &options));
}

#[test]
#[ignore = "long"]
fn a_sole_voter_with_a_learner_keeps_leading_during_a_sync() {
    let (load, faults_us) = (Some("equivalence"), 5 * SECOND);
    let options = Options { load, faults_us, reshapes: true, ..Options::default() };
    assert_sound(&run_seed(687997059530, &options));
}

#[test]
#[ignore = "long"]
fn the_residency_load_unblocks_a_migration_between_regions() {
    let (load, faults_us) = (Some("residency"), 5 * SECOND);
    let options =
        Options { load, faults_us, far: true, reshapes: true, shrink_max: 0, ..Options::default() };
    assert_sound(&run_seed(402589205191, &options));
}

#[test]
#[ignore = "long"]
fn a_contended_read_of_streams_with_entries_is_not_nil() {
    let options =
        Options { load: Some("feeds"), faults_us: 2 * SECOND, shrink_max: 0, ..Options::default() };
    let grown = Options { grows: true, ..options.clone() };
    let reshaped = Options { reshapes: true, ..grown.clone() };
    assert_sound(&run_seed(709234889326, &options));
    assert_sound(&run_seed(709294889325, &Options { copies: true, ..options }));
    assert_sound(&run_seed(709340889325, &grown));
    assert_sound(&run_seed(709404889325, &reshaped));
    assert_sound(&run_seed(709436889325, &Options { far: true, ..reshaped }));
}

#[test]
#[ignore = "long"]
fn a_read_of_streams_with_entries_is_not_nil_in_a_far_cluster() {
    let options = Options { load: Some("feeds"), faults_us: 10 * SECOND, ..Options::default() };
    let options = Options { grows: true, reshapes: true, far: true, shrink_max: 0, ..options };
    assert_sound(&run_seed(709436889326, &options));
}

#[test]
#[ignore = "long"]
fn a_static_cluster_resumes_a_returned_request() {
    let options = Options { load: Some("cold"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(709233889326, &Options { shrink_max: 0, ..options }));
}

#[test]
#[ignore = "long"]
fn a_popped_job_exists() {
    let options = Options { load: Some("jobs"), faults_us: 10 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..8 {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.tally.keys > 100 && stats.reached.count(RarePath::PingBeforePop) > 0);
    // A migration separated a job from its queue while both writes were in flight.
    for seed in [609401424607, 609401424677] {
        assert_sound(&run_seed(seed, &Options { grows: true, reshapes: true, ..options.clone() }));
    }
}

#[test]
#[ignore = "long"]
fn elements_go_to_one_of_those_that_wait_for_keys_of_several_shards() {
    let options = Options { load: Some("waits"), faults_us: 15 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..8 {
        let outcome = twice(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.reached.count(RarePath::OfferEnded) > 0);
    // A client's pop timed out, but another leader still took an element for it.
    assert_sound(&run_seed(1087, &Options { faults_us: 20 * SECOND, ..options }));
}

/// The release of a hold was refused during a partition, and its key stayed held for 15 s.
#[test]
#[ignore = "long"]
fn a_hold_does_not_outlast_its_batch() {
    let options = Options { load: Some("cold"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(390172579321, &Options { shrink_max: 0, ..options }));
}

/// A query crossed the release of a batch that had ended, and was counted as its timeout.
#[test]
#[ignore = "long"]
fn no_batch_times_out_between_far_regions_without_faults() {
    let options = Options { load: Some("pipelines"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(891762763842, &Options { far: true, shrink_max: 0, ..options }));
}

/// A leader executed a pop and stepped down. The gateway took that for a rejection, and replied nil.
#[test]
#[ignore = "long"]
fn a_pop_that_a_former_leader_has_executed_is_not_nil() {
    let options = Options { load: Some("waits"), faults_us: 6 * SECOND, ..Options::default() };
    assert_sound(&run_seed(11, &Options { grows: true, reshapes: true, ..options }));
}

/// The replica applied an entry that had waited for the disk, before the log had delivered it again.
#[test]
#[ignore = "long"]
fn a_replay_from_an_earlier_index_drops_the_waiting_entries() {
    let options = Options { load: Some("cold"), faults_us: 5 * SECOND, ..Options::default() };
    assert_sound(&run_seed(1_066_382_136_716, &options));
}

#[test]
#[ignore = "long"]
fn a_learner_is_promoted_although_entries_always_queue_at_the_leader() {
    let options = Options { load: Some("libraries"), faults_us: 5 * SECOND, ..Options::default() };
    assert_sound(&run_seed(69_500_802_921, &Options { grows: true, ..options }));
}

#[test]
#[ignore = "long"]
fn a_replica_is_deleted_only_once_the_leader_has_saved_its_removal() {
    let options = Options { load: Some("outcomes"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(161_710_240_407, &Options { grows: true, reshapes: true, ..options }));
}

#[test]
#[ignore = "long"]
fn a_backup_completes_although_its_rounds_are_slow() {
    let options = Options { load: Some("blobs"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(161_676_240_405, &Options { grows: true, far: true, ..options }));
}

#[test]
#[ignore = "long"]
fn a_clone_that_made_up_for_a_rollback_does_not_displace_the_original() {
    let options = Options { load: Some("jobs"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(320_719_073_106, &Options { copies: true, far: true, ..options }));
}

#[test]
#[ignore = "long"]
fn a_transfer_from_damaged_replicas_waits_only_once_for_a_silent_one() {
    let options = Options { load: Some("counters"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(44_858_451_949, &Options { byzantine: true, ..options }));
}

#[test]
#[ignore = "long"]
fn a_far_follower_of_a_busy_shard_catches_up_once_journal_reads_work() {
    let options = Options { load: Some("outcomes"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(44_993_451_948, &Options { grows: true, far: true, ..options }));
}

#[test]
#[ignore = "long"]
fn a_new_eventual_replica_does_not_serve_a_snapshot_that_it_cannot_read() {
    let kinds = vec![Kind::Rot, Kind::Crash];
    let options = Options { kinds, faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(731_202_183, &Options { eventual: true, ..options }));
}

/// Rare paths that only concurrent pipelines reach.
const OF_PIPELINES: [&str; 1] = ["script waited for a key"];

#[test]
#[ignore = "long"]
fn concurrent_pipelines_are_those_of_one_sequential_server() {
    let options = Options { load: Some("pipelines"), faults_us: 6 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    for seed in 0..12 {
        let (shards, grows) = ([Some(1), Some(16), None][seed as usize % 3], seed % 3 == 2);
        let outcome =
            run_seed(seed, &Options { shards, grows, reshapes: grows, ..options.clone() });
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.tally.acknowledged > 10_000, "{:?}", stats.tally);
    for path in
        [RarePath::TransactionHandedOver, RarePath::PipelineReturned, RarePath::ScriptStepped]
    {
        assert!(stats.reached.count(path) > 0, "not reached: {}", path.name());
    }
}

#[test]
#[ignore = "long"]
fn keys_with_one_expiry_expire_together_in_transactions() {
    let options = Options {
        load: Some("deadlines"),
        shards: Some(16),
        faults_us: 6 * SECOND,
        ..Options::default()
    };
    let mut stats = Stats::default();
    for seed in 0..12 {
        let outcome = run_seed(seed, &Options { far: seed % 2 == 1, ..options.clone() });
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.tally.keys > 500, "{:?}", stats.tally);
}

#[test]
#[ignore = "long"]
fn replicas_that_are_all_damaged_repair_each_other() {
    let kinds = vec![Kind::Rot];
    let options = Options { nodes: Some(3), kinds, faults_us: 6 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    // Few seeds read a table during the read errors.
    for seed in (0..8).chain([27, 33]) {
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    for path in [RarePath::ReadErrorPassed, RarePath::RangeRepaired, RarePath::ReplaySkipped] {
        assert!(stats.reached.count(path) > 0, "not reached: {}", path.name());
    }
}

#[test]
#[ignore = "long"]
fn undoing_a_blocked_move_loses_no_write() {
    let options = Options { load: Some("undos"), faults_us: 15 * SECOND, ..Options::default() };
    let mut stats = Stats::default();
    assert_sound(&twice(0, &options));
    for seed in 1..12 {
        let outcome = run_seed(seed, &Options { reshapes: seed % 4 == 3, ..options.clone() });
        assert_sound(&outcome);
        stats.add(&outcome.stats);
    }
    assert!(stats.reached.count(RarePath::MigrationCancelled) > 50, "{stats:?}");
    assert!(stats.tally.keys > 200 && stats.tally.unknown > 0, "{:?}", stats.tally);
    for name in ["partition", "kill", "power loss", "drops undone after some keys had moved"] {
        assert!(stats.faults.contains_key(name), "no {name}: {stats:?}");
    }
}

/// The target's primary restarted, and then waited for the acknowledgement of a batch that needed none.
#[test]
#[ignore = "long"]
fn an_undo_ends_in_an_idle_target() {
    let options = Options { load: Some("undos"), ..Options::default() };
    assert_sound(&run_seed(53, &options));
}

/// Rare paths that few seeds reach unless their faults are limited to bit rot and crashes.
const OF_DAMAGE: [&str; 6] = [
    "read error passed",
    "damaged table given up",
    "damaged table found at a start",
    "journal gap filled from a peer",
    "eventual keys repaired from a peer",
    "eventual elements repaired from a peer",
];

#[test]
#[ignore = "long"]
fn bit_rot_reaches_each_kind_of_repair() {
    let mut reached = Reached::default();
    for (load, seed) in [
        (None, 3),
        (Some("merges"), 0),
        (Some("merges"), 14),
        (Some("collections"), 0),
        (Some("collections"), 4),
    ] {
        let options = Options {
            nodes: Some(3),
            kinds: vec![Kind::Rot, Kind::Crash],
            eventual: load.is_some(),
            load,
            faults_us: 8 * SECOND,
            ..Options::default()
        };
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        reached.add(&outcome.stats.reached);
    }
    let missing = reached.missing().map(RarePath::name).find(|it| OF_DAMAGE.contains(it));
    assert_eq!(missing, None);
}

#[test]
#[ignore = "long"]
fn a_snapshot_may_keep_the_log() {
    let (kinds, load) = (vec![Kind::Crash, Kind::Partition], Some("transfers"));
    let outcome = run_seed(
        321,
        &Options { grows: true, kinds, load, faults_us: 8 * SECOND, ..Options::default() },
    );
    assert_sound(&outcome);
    assert!(outcome.stats.reached.count(RarePath::SnapshotKeptLog) > 0);
}

/// Rare paths that the node's tests cover. Simulated faults leave an intact copy of every key, and
/// coordinators abort their own transactions.
const OF_NODE_TESTS: [&str; 2] =
    ["damaged eventual replica resumed", "undecided transaction aborted"];

/// Rare paths that need an operator.
const OF_OPERATORS: [&str; 1] = ["replica left alone"];

/// Rare paths of migrations, covered by the node's tests and by runs that reshape or undo moves.
const OF_MIGRATIONS: [&str; 16] = [
    "bounded read found a migration",
    "shard founded",
    "founder of a shard replaced",
    "handover begun",
    "big value handed over in pieces",
    "handover sealed",
    "seal lifted",
    "migration cancelled",
    "handover given up",
    "handover done",
    "piece of an earlier attempt refused",
    "request waited for a handover",
    "request sent on to another shard",
    "command over all keys begun anew",
    "command divided anew among shards",
    "cluster map too old to serve",
];

/// Asserts that every rare path was reached, except `seldom` and those of other modes.
#[track_caller]
fn assert_reaches_all_but(reached: &Reached, seldom: &[&str]) {
    let others = [
        seldom,
        &OF_GROWTH,
        &OF_SPANS,
        &OF_OPERATORS,
        &OF_MIGRATIONS,
        &OF_TOGETHER,
        &OF_PIPELINES,
        &OF_DAMAGE,
        &OF_NODE_TESTS,
    ]
    .concat();
    let missing =
        Vec::from_iter(reached.missing().map(RarePath::name).filter(|it| !others.contains(it)));
    assert!(missing.is_empty(), "not reached: {missing:?}");
}

/// Regression seeds, each with its original length of the fault phase.
#[test]
#[ignore = "long"]
fn seeds_that_found_bugs_stay_sound() {
    let mut reached = Reached::default();
    // These seeds reproduce only with Raft and without targeted or partial faults.
    let elections = Some(ElectionRule::Raft);
    let mut untargeted = Options { elections, ..Options::default() };
    untargeted.kinds.retain(|kind| ![Kind::Targeted, Kind::Partial].contains(kind));
    for (seconds, seeds) in [
        (20, &[7, 9, 16, 35][..]),
        (15, &[1007, 1104, 2000, 2054, 5009, 21580]),
        (12, &[4058, 4059, 4083, 4157, 4188, 6269, 7001]),
    ] {
        let options = Options { faults_us: seconds * SECOND, ..untargeted.clone() };
        for seed in seeds {
            let outcome = run_seed(*seed, &options);
            assert_sound(&outcome);
            reached.add(&outcome.stats.reached);
        }
    }
    let five = Options { nodes: Some(5), faults_us: 15 * SECOND, ..untargeted };
    assert_sound(&run_seed(40090, &five));
    // None of those seeds draws the loads `stale` or `cold`, or has a snapshot that is replaced.
    for (load, seed) in (0..6).map(|seed| ("stale", seed)).chain([("blobs", 19), ("cold", 0)]) {
        let options = Options { load: Some(load), faults_us: 10 * SECOND, ..Options::default() };
        let outcome = run_seed(seed, &options);
        assert_sound(&outcome);
        reached.add(&outcome.stats.reached);
    }
    let seldom = [
        "journal write under way replaced",
        "stale rejection ignored",
        "hand-over refused while lost",
        "snapshot kept the log",
        "snapshot shorter than the log",
        "follower stayed awake",
        "rebuild waited for a flush",
        "blocked commands sent elsewhere",
        "repeated request given up before",
        "session of requests dropped",
        "no leader in time",
        "outcome told",
        "stream position reported",
        "handed over by a slow node",
        "write given up by a question",
        "snapshot begun anew after a stall",
        "damaged leader handed over",
        "long entry broken off",
        "long message in pieces",
        "log handed to a candidate",
        "newer log taken",
    ];
    assert_reaches_all_but(&reached, &seldom);
}

/// In the first a transaction overtook another after a split. The second blamed a learner that joined
/// as the nodes stopped, and with fewer faults had a transaction overtake a read.
#[test]
#[ignore = "long"]
fn a_pipeline_keeps_its_order_while_shards_are_split() {
    let kinds = vec![Kind::Pause, Kind::Sleep];
    let (load, faults_us, grows, reshapes) = (Some("together"), 10 * SECOND, true, true);
    let options = Options { kinds, load, faults_us, grows, reshapes, ..Options::default() };
    for seed in [40004, 40166] {
        assert_sound(&run_seed(seed, &options));
    }
}

/// In this seed a link broke after each snapshot, so a shard never got its replicas.
#[test]
#[ignore = "long"]
fn replicas_catch_up_behind_slow_links() {
    let (faults_us, grows, reshapes) = (10 * SECOND, true, true);
    assert_sound(&run_seed(60034, &Options { faults_us, grows, reshapes, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn a_read_does_not_overtake_a_write_that_is_sent_again() {
    let (load, faults_us, grows, reshapes) = (Some("blobs"), 10 * SECOND, true, true);
    let options = Options { load, faults_us, grows, reshapes, ..Options::default() };
    assert_sound(&run_seed(71196, &options));
}

/// In this seed tiny pieces made the backup slower than the clients' writes.
#[test]
#[ignore = "long"]
fn a_backup_is_made_however_small_the_pieces_of_the_run_were() {
    let (faults_us, grows, reshapes) = (10 * SECOND, true, true);
    assert_sound(&run_seed(70120, &Options { faults_us, grows, reshapes, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn paxos_serves_more_than_raft_in_partial_partitions() {
    let served = |rule| {
        let (nodes, kinds, load) = (Some(5), vec![Kind::Partial], Some("counters"));
        let options = Options { nodes, kinds, load, elections: Some(rule), ..Options::default() };
        let mut stats = Stats::default();
        for seed in 0..3 {
            let outcome = run_seed(seed, &options);
            assert_sound(&outcome);
            stats.add(&outcome.stats);
        }
        let (replies, errors) = *stats.stars.values().next().expect("there were stars");
        (100 * (replies - errors) / replies, stats.reached.count(RarePath::LogTaken))
    };
    let (raft, paxos) = (served(ElectionRule::Raft), served(ElectionRule::Paxos));
    println!("served in per cent, and logs taken: {raft:?} by Raft, {paxos:?} by Paxos");
    assert!(raft.1 == 0 && paxos.1 > 0 && paxos.0 > raft.0, "{raft:?}, {paxos:?}");
}

/// `docs/internals/simulator.md` lists all rare paths. To regenerate the list:
/// `QUORATE_BLESS=1 cargo test -p quorate-sim documented`.
#[test]
fn rare_paths_are_documented() {
    const BEGIN: &str = "<!-- rare paths:begin -->\n";
    const END: &str = "<!-- rare paths:end -->";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals/simulator.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page has a list of rare paths");
    let (found, after) = rest.split_once(END).expect("the list ends");
    let mut list = String::from("| path | what happened |\n|---|---|\n");
    for path in RarePath::ALL {
        list += &format!("| {} | {} |\n", path.name(), path.about().trim_end_matches('.'));
    }
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(&path, format!("{before}{BEGIN}{list}{END}{after}")).unwrap();
    } else {
        assert_eq!(found, list, "regenerate the list with QUORATE_BLESS=1");
    }
}

#[test]
#[ignore = "long"]
fn a_replica_that_waits_to_roll_back_can_be_asked_to_flush() {
    let options = Options { faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(205_174_509_304, &options));
}

#[test]
#[ignore = "long"]
fn the_equivalence_load_awaits_the_events_of_its_own_writes_and_is_deterministic() {
    let (load, faults_us) = (Some("equivalence"), 10 * SECOND);
    let options = Options { grows: true, load, faults_us, ..Options::default() };
    assert_sound(&twice(1_002_081_538_291, &options));
}

#[test]
#[ignore = "long"]
fn the_outcome_of_a_script_on_a_full_disk_is_judged_like_its_reply() {
    let (load, faults_us) = (Some("equivalence"), 10 * SECOND);
    let options = Options { grows: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(743_120_393_915, &options));
}

/// A shard that seemed to fit in memory was loaded and unloaded forever.
#[test]
#[ignore = "long"]
fn a_shard_is_not_loaded_again_right_after_unloading() {
    let options = Options { grows: true, faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(888_912_153_647, &options));
}

#[test]
#[ignore = "long"]
fn a_persist_that_outlasts_a_slow_disk_is_not_a_failed_shutdown() {
    let (load, faults_us) = (Some("waits"), 10 * SECOND);
    assert_sound(&run_seed(5_900_072, &Options { load, faults_us, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn long_replies_do_not_keep_a_stalled_snapshot_alive() {
    let (load, faults_us) = (Some("outcomes"), 10 * SECOND);
    let options = Options { grows: true, reshapes: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(891_899_763_846, &options));
}

#[test]
#[ignore = "long"]
fn a_migration_catches_up_with_big_values_that_grow() {
    let (load, faults_us) = (Some("feeds"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(891_941_763_846, &options));
}

#[test]
#[ignore = "long"]
fn reads_of_big_streams_take_few_rounds_across_regions() {
    let (load, faults_us) = (Some("feeds"), 10 * SECOND);
    let options = Options { grows: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(891_873_763_844, &options));
}

#[test]
#[ignore = "long"]
fn replicas_are_compared_after_slow_nodes_stop_handing_over() {
    let (load, faults_us) = (Some("lists"), 10 * SECOND);
    let options = Options { copies: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(891_774_763_844, &options));
}

#[test]
#[ignore = "long"]
fn a_named_expiry_load_runs_without_clock_jumps() {
    let (load, faults_us) = (Some("expiry"), 10 * SECOND);
    let options = Options { copies: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(891_779_763_844, &options));
}

#[test]
#[ignore = "long"]
fn a_returned_script_takes_no_strict_key_name_outside() {
    let (load, faults_us) = (Some("residency"), 10 * SECOND);
    let options = Options { grows: true, reshapes: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(249_547_394_582, &options));
}

#[test]
#[ignore = "long"]
fn a_pipeline_continues_after_its_loan_has_yielded_a_shard() {
    let (load, faults_us) = (Some("waits"), 10 * SECOND);
    let options = Options { load, faults_us, ..Options::default() };
    assert_sound(&run_seed(249_362_394_582, &options));
}

#[test]
#[ignore = "long"]
fn a_far_follower_catches_up_at_once_after_a_snapshot() {
    let kinds = vec![Kind::Rot, Kind::Crash, Kind::Partition, Kind::Disk];
    assert_sound(&run_seed(
        720_059,
        &Options { kinds, faults_us: 8 * SECOND, ..Options::default() },
    ));
}

#[test]
#[ignore = "long"]
fn the_requests_of_aborted_batches_do_not_take_their_locks_in_turn() {
    let options = Options { faults_us: 10 * SECOND, ..Options::default() };
    let scans = Options { copies: true, load: Some("scans"), ..options.clone() };
    assert_sound(&run_seed(774_683_857_313, &scans));
    let queues = Options { grows: true, reshapes: true, load: Some("queues"), ..options };
    assert_sound(&run_seed(774_794_857_314, &queues));
}

#[test]
#[ignore = "long"]
fn a_migration_between_far_regions_outpaces_growing_streams() {
    let (load, faults_us) = (Some("groups"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(774_830_857_316, &options));
    // With pieces scaled down to 100 kB a second, its link was hardly faster than its clients.
    assert_sound(&run_seed(225_800_063_063, &Options { faults_us: 5 * SECOND, ..options }));
}

#[test]
#[ignore = "long"]
fn a_far_learner_that_is_served_from_the_journal_is_promoted() {
    let (load, faults_us) = (Some("scans"), 5 * SECOND);
    let options = Options { grows: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(150_803_108_923, &options));
}

#[test]
#[ignore = "long"]
fn replicas_without_their_records_of_transactions_are_repaired() {
    let (load, faults_us) = (Some("sets"), 10 * SECOND);
    let options = Options { copies: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(774_698_857_318, &options));
}

#[test]
#[ignore = "long"]
fn an_aborted_batch_keeps_no_lock_for_long_between_far_regions() {
    let (load, faults_us) = (Some("lists"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(774_822_857_318, &options));
}

#[test]
#[ignore = "long"]
fn a_stopping_leader_flushes_everything_if_its_last_entry_commits_late() {
    let (load, faults_us) = (Some("cache"), 10 * SECOND);
    let options =
        Options { grows: true, eventual: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(774_781_857_319, &options));
}

#[test]
#[ignore = "long"]
fn a_query_about_a_former_leader_s_batch_is_no_timeout() {
    let (load, faults_us) = (Some("mixed"), 10 * SECOND);
    assert_sound(&run_seed(
        853_206_157_687,
        &Options { far: true, load, faults_us, ..Options::default() },
    ));
}

#[test]
#[ignore = "long"]
fn a_migration_outpaces_growing_streams_that_it_reads_from_disk() {
    let (load, faults_us) = (Some("feeds"), 10 * SECOND);
    let options = Options { grows: true, reshapes: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(853_360_157_688, &options));
}

#[test]
fn a_byzantine_replica_fetches_a_large_block_that_no_snapshot_has() {
    let (load, faults_us) = (Some("sets"), 10 * SECOND);
    let options = Options { byzantine: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(941_787_079_392, &options));
}

#[test]
#[ignore = "long"]
fn the_keys_of_a_replica_that_was_repaired_just_before_it_stopped_are_recounted() {
    let (load, faults_us) = (Some("merges"), 10 * SECOND);
    let options = Options { grows: true, eventual: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(941_864_079_390, &options));
}

#[test]
#[ignore = "long"]
fn a_migration_fills_its_pieces_from_lists_on_disk_between_far_regions() {
    let (load, faults_us) = (Some("queues"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(941_948_079_395, &options));
}

#[test]
#[ignore = "long"]
fn a_log_is_not_replayed_on_a_part_of_a_snapshot() {
    let (load, faults_us) = (Some("groups"), 10 * SECOND);
    let options = Options { grows: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(941_848_079_396, &options));
}

#[test]
#[ignore = "long"]
fn a_migration_outpaces_a_growing_value_that_it_reads_from_disk() {
    let (load, faults_us) = (Some("outcomes"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(941_953_079_396, &options));
}

#[test]
#[ignore = "long"]
fn the_rounds_of_a_batch_wait_for_no_far_majority() {
    let (load, faults_us) = (Some("pipelines"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(780_865_420_798, &options));
}

#[test]
#[ignore = "long"]
fn a_script_whose_recorded_reply_is_a_refusal_has_written_nothing() {
    let (load, faults_us) = (Some("together"), 10 * SECOND);
    assert_sound(&run_seed(7_690_502_231, &Options { load, faults_us, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn a_batch_and_a_transaction_without_a_coordinator_do_not_wait_for_each_other() {
    let faults_us = 10 * SECOND;
    let options =
        Options { grows: true, reshapes: true, far: true, faults_us, ..Options::default() };
    assert_sound(&run_seed(7_893_502_229, &options));
}

#[test]
#[ignore = "long"]
fn adoption_ends_at_a_write_that_a_damaged_replica_has_lost() {
    let faults_us = 10 * SECOND;
    let options =
        Options { grows: true, reshapes: true, eventual: true, faults_us, ..Options::default() };
    assert_sound(&run_seed(7_885_502_230, &options));
}

#[test]
#[ignore = "long"]
fn a_delayed_request_to_join_is_refused() {
    let options = Options { grows: true, far: true, faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(197_439_123_709, &options));
}

#[test]
#[ignore = "long"]
fn two_damaged_replicas_repair_each_other_while_the_third_is_behind() {
    let (load, faults_us) = (Some("mixed"), 10 * SECOND);
    let options = Options { copies: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(197_372_123_709, &options));
}

#[test]
#[ignore = "long"]
fn leaders_settle_although_their_load_depends_on_where_they_are() {
    let (load, faults_us) = (Some("feeds"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(197_529_123_712, &options));
}

#[test]
#[ignore = "long"]
fn replicas_that_have_lost_different_keys_of_one_transaction_repair_each_other() {
    let kinds = vec![Kind::Rot, Kind::Crash, Kind::Partition];
    let options = Options { kinds, all_kinds: true, faults_us: 5 * SECOND, ..Options::default() };
    assert_sound(&run_seed(7_100_009, &options));
}

#[test]
#[ignore = "long"]
fn a_repair_does_not_flush_the_discarded_changes_of_a_resigning_leader() {
    let (load, faults_us) = (Some("cold"), 10 * SECOND);
    let options = Options { far: true, copies: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(562_811_733_723, &options));
}

#[test]
#[ignore = "long"]
fn a_transaction_that_only_reads_sees_no_field_expire_between_its_shards() {
    let options = Options { load: Some("deadlines"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(567_289_660_370, &options));
}

#[test]
#[ignore = "long"]
fn a_listing_does_not_deadlock_after_a_new_leader_has_lost_its_hold() {
    let (load, faults_us) = (Some("pipelines"), 10 * SECOND);
    let options = Options { far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(567_320_660_375, &options));
}

#[test]
#[ignore = "long"]
fn read_errors_of_a_node_do_not_reach_its_clone() {
    let (load, faults_us) = (Some("queues"), 10 * SECOND);
    let options = Options { copies: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(663_530_469_583, &options));
}

#[test]
#[ignore = "long"]
fn read_errors_at_a_joining_replica_do_not_stop_its_node() {
    let options = Options {
        grows: true,
        eventual: true,
        far: true,
        faults_us: 10 * SECOND,
        ..Options::default()
    };
    assert_sound(&run_seed(918_976_108_444, &options));
}

#[test]
#[ignore = "long"]
fn a_replica_that_has_lost_its_backlog_does_not_take_a_slower_one_for_divergent() {
    let kinds = vec![Kind::Rot, Kind::Crash, Kind::Partition];
    let options = Options {
        grows: true,
        eventual: true,
        kinds,
        all_kinds: true,
        faults_us: 5 * SECOND,
        ..Options::default()
    };
    assert_sound(&run_seed(8_100_193, &options));
}

#[test]
#[ignore = "long"]
fn a_clone_does_not_take_over_the_dials_of_an_earlier_one() {
    let options = Options { copies: true, far: true, faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(469_025_157_914, &options));
}

#[test]
#[ignore = "long"]
fn a_migration_to_a_far_region_outpaces_clients_near_its_source() {
    let (load, faults_us) = (Some("lists"), 10 * SECOND);
    let options =
        Options { grows: true, reshapes: true, far: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(469_153_157_914, &options));
}

#[test]
#[ignore = "long"]
fn a_final_read_outwaits_a_lost_round_and_a_silent_proposer() {
    let faults_us = 10 * SECOND;
    let options = Options { byzantine: true, far: true, faults_us, ..Options::default() };
    assert_sound(&run_seed(262_155_497_133, &options));
}

#[test]
#[ignore = "long"]
fn keepalives_do_not_wait_in_the_socket_of_a_byzantine_space() {
    let faults_us = 5 * SECOND;
    let options = Options { byzantine: true, far: true, faults_us, ..Options::default() };
    assert_sound(&run_seed(1_089_638_728_943, &options));
}

#[test]
#[ignore = "long"]
fn later_waiters_leave_the_keys_of_a_loading_request_in_memory() {
    let (load, faults_us) = (Some("feeds"), 5 * SECOND);
    let options = Options { grows: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(400_619_079_130, &options));
}

fn rot_on_three_nodes(others: &[Kind]) -> Options {
    let (kinds, faults_us) = ([&[Kind::Rot], others].concat(), 10 * SECOND);
    Options { nodes: Some(3), kinds, faults_us, ..Options::default() }
}

#[test]
#[ignore = "long"]
fn a_snapshot_that_is_older_than_a_damaged_table_lowers_the_commit_index() {
    let options = rot_on_three_nodes(&[Kind::Crash, Kind::Disk, Kind::Pause]);
    assert_sound(&run_seed(8_830_003_070, &options));
}

#[test]
#[ignore = "long"]
fn holes_between_two_terms_in_all_journals_do_not_stop_a_shard() {
    assert_sound(&run_seed(8_830_004_032, &rot_on_three_nodes(&[Kind::Crash, Kind::Targeted])));
}

#[test]
#[ignore = "long"]
fn a_key_that_blocks_a_strict_migration_is_deleted_from_inside() {
    let (load, faults_us) = (Some("residency"), 8 * SECOND);
    assert_sound(&run_seed(9_062, &Options { grows: true, load, faults_us, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn a_pattern_stays_inside_while_its_strict_space_is_dropped() {
    let (load, faults_us) = (Some("residency"), 8 * SECOND);
    assert_sound(&run_seed(9_247, &Options { grows: true, load, faults_us, ..Options::default() }));
}

#[test]
#[ignore = "long"]
fn a_cluster_is_healthy_once_a_reader_region_without_nodes_is_dropped() {
    let (load, faults_us) = (Some("stale"), 8 * SECOND);
    assert_sound(&run_seed(
        12_179,
        &Options { grows: true, load, faults_us, ..Options::default() },
    ));
}

#[test]
#[ignore = "long"]
fn a_cluster_serves_after_a_power_loss_although_all_its_clocks_differ() {
    let options = Options { load: Some("backups"), faults_us: 10 * SECOND, ..Options::default() };
    assert_sound(&run_seed(904_725_446_841, &options));
}

#[test]
#[ignore = "long"]
fn a_cache_evicts_while_its_clock_is_unchecked() {
    let (load, faults_us) = (Some("cache"), 10 * SECOND);
    let options = Options { eventual: true, load, faults_us, ..Options::default() };
    assert_sound(&run_seed(417_636_216_579, &options));
}

#[test]
#[ignore = "long"]
fn ttls_hold_when_nodes_restart_with_a_wrong_clock() {
    for (load, eventual) in [("expiry", false), ("clocks", true)] {
        let options = Options {
            eventual,
            load: Some(load),
            kinds: vec![Kind::Clock, Kind::Crash],
            all_kinds: true,
            nodes: Some(3),
            faults_us: 10 * SECOND,
            ..Options::default()
        };
        (0..12).for_each(|seed| assert_sound(&run_seed(seed, &options)));
    }
}
