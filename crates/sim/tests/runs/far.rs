//! Whole runs between far regions.
use quorate_sim::{Options, SECOND, run_seed};

fn far() -> Options {
    Options { far: true, faults_us: 10 * SECOND, shrink_max: 0, ..Options::default() }
}

#[track_caller]
fn check(seeds: impl IntoIterator<Item = u64>, options: &Options) {
    for seed in seeds {
        assert_eq!(run_seed(seed, options).failure.map(|it| it.what), None, "seed {seed}");
    }
}

/// With fixed timeouts, 17 of these seeds fail.
#[test]
#[ignore = "long"]
fn distance_alone_breaks_no_link_and_deposes_no_leader() {
    check(0..20, &Options { nodes: Some(3), kinds: Vec::new(), ..far() });
}

#[test]
#[ignore = "long"]
fn far_clusters_survive_faults() {
    check(100..130, &far());
}

#[test]
#[ignore = "long"]
fn repeated_requests_do_not_starve_the_cluster_map() {
    check([129, 143], &Options { grows: true, reshapes: true, ..far() });
    check([216, 230], &Options { load: Some("equivalence"), ..far() });
}

#[test]
#[ignore = "long"]
fn far_eventual_spaces_are_backed_up() {
    check([204, 290], &Options { eventual: true, ..far() });
}

#[test]
#[ignore = "long"]
fn leaders_stay_long_enough_for_a_backup() {
    check([1018, 1052], &Options { grows: true, reshapes: true, ..far() });
}

#[test]
#[ignore = "long"]
fn the_final_reads_follow_abandoned_transactions() {
    check([1059], &far());
}

fn reshaping(load: &'static str) -> Options {
    Options { grows: true, reshapes: true, load: Some(load), ..far() }
}

#[test]
#[ignore = "long"]
fn overlapping_transactions_do_not_starve_a_migration() {
    check([4_410_458, 4_410_710], &reshaping("backups"));
}

#[test]
#[ignore = "long"]
fn a_new_rule_does_not_reject_a_script_that_has_committed() {
    check([4_410_613], &reshaping("residency"));
}

#[test]
#[ignore = "long"]
fn a_node_that_lacks_the_setting_for_events_drops_none_silently() {
    check(
        [244_363_294_090],
        &Options { load: Some("subscribers"), faults_us: 5 * SECOND, ..far() },
    );
}

#[test]
#[ignore = "long"]
fn rivals_of_different_terms_do_not_depose_each_other() {
    check([601_764_269_884], &Options { load: Some("feeds"), ..far() });
}
