//! Whole runs with preferred leaders, voters and readers.

use quorate_sim::{Options, SECOND, run_seed};

#[test]
#[ignore = "long"]
fn placement_follows_settings_that_change_during_faults() {
    let options = Options {
        grows: true,
        reshapes: true,
        nodes: Some(7),
        faults_us: 10 * SECOND,
        shrink_max: 0,
        ..Options::default()
    };
    let altered = (1..=40).map(|seed| run_seed(seed, &options)).filter(|outcome| {
        assert_eq!(outcome.failure.as_ref().map(|it| &it.what), None, "seed {}", outcome.seed);
        outcome.stats.faults.contains_key("changes of leader, voter and reader regions")
    });
    assert_eq!(altered.take(3).count(), 3);
}
