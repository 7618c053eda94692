//! Experiments narrate what their settings cause, and detect violated guarantees.

use quorate_base::mutation::{self, Mutation, ResidencyBug, StaleBug};
use quorate_log::ElectionRule;
use quorate_sim::lab::{Error, Report, Settings, Step, Who, experiments, page};
use quorate_sim::{MILLISECOND, SECOND};

fn play(name: &str, settings: &Settings) -> Result<Report, Error> {
    experiments().find(|it| it.name == name).expect("it exists").run(settings)
}

/// Returns the reports of a few seeds, asserting that all their checks pass.
fn reports(name: &str, settings: &Settings) -> Vec<Report> {
    let report = |seed| {
        let report = play(name, &Settings { seed, ..settings.clone() });
        let report = report.unwrap_or_else(|error| panic!("{name}, seed {seed}: {error:?}"));
        assert!(report.is_sound(), "{name}, seed {seed}: {:#?}", report.checks);
        report
    };
    (1..=3).map(report).collect()
}

fn plain() -> Settings {
    Settings::default()
}

fn cut(nodes: usize, groups: &[&[Who]]) -> Settings {
    Settings { nodes: Some(nodes), cut: groups.iter().map(|it| it.to_vec()).collect(), ..plain() }
}

/// Returns the steps of all runs that contain `says`.
fn steps<'a>(report: &'a Report, says: &str) -> Vec<&'a Step> {
    report.runs.iter().flat_map(|run| &run.steps).filter(|it| it.text.contains(says)).collect()
}

/// Returns the time of the only step that contains `says`.
fn when(report: &Report, says: &str) -> u64 {
    match steps(report, says)[..] {
        [step] => step.at,
        _ => panic!(
            "{says:?} is not in exactly one step: {:#?}",
            steps(report, "").iter().map(|it| &it.text).collect::<Vec<_>>()
        ),
    }
}

/// The cells of the row with this heading.
fn row<'a>(report: &'a Report, heading: &str) -> &'a [String] {
    let row = report.table.iter().flatten().find(|row| row[0] == heading);
    &row.unwrap_or_else(|| panic!("no {heading:?} in {:?}", report.table))[1..]
}

fn column<'a>(report: &'a Report, heading: &str) -> Vec<&'a str> {
    let table = report.table.as_ref().expect("it has a table");
    let nth = table[0].iter().position(|cell| cell == heading).expect("the column exists");
    table[1..].iter().map(|row| row[nth].as_str()).collect()
}

#[test]
#[ignore = "long"]
fn a_cluster_writes_more_slowly_than_one_node_and_resumes_sooner() {
    for report in reports("one-node", &plain()) {
        let (write, stall) =
            (millis(&report, "median write latency"), millis(&report, "writes stalled for"));
        assert!(write[0] + 1.5 < write[1], "{write:?}");
        assert!(stall[0] >= 5_000.0 && stall[1] < 2_000.0, "{stall:?}");
        assert_eq!(row(&report, "packets between nodes per write")[0], "0.0");
    }
    let far = Settings { latency: Some(40 * MILLISECOND), ..plain() };
    assert!(
        reports("one-node", &far).iter().all(|it| millis(it, "median write latency")[1] > 80.0)
    );
}

#[test]
#[ignore = "long"]
fn only_unreplicated_state_has_to_wait_for_its_node() {
    for seconds in [3, 6] {
        for report in reports("stateless", &Settings { lasts: Some(seconds * SECOND), ..plain() }) {
            assert_eq!(row(&report, "had the data on disk"), ["no", "yes", "yes"]);
            assert_eq!(row(&report, "another leader was elected"), ["no", "no", "yes"]);
            let stall = millis(&report, "writes stalled for");
            assert!(
                stall[0] < 20.0 && stall[1] >= seconds as f64 * 1e3 && stall[2] < 2e3,
                "{stall:?}"
            );
        }
    }
}

#[test]
#[ignore = "long"]
fn each_fault_of_a_lossy_link_is_caught_by_its_own_check() {
    for report in reports("lossy", &plain()) {
        let any = |heading| Vec::from_iter(row(&report, heading).iter().map(|it| it != "0"));
        assert_eq!(any("rejected as out of sequence"), [false, true, true, false]);
        assert!(!any("rejected as corrupt")[0] && any("rejected as corrupt")[3]);
        assert_eq!(steps(&report, "have reconnected").len(), 3);
        assert!(!steps(&report, "same request id").is_empty());
    }
    reports("lossy", &Settings { percent: Some(20), ..plain() });
}

#[test]
#[ignore = "long"]
fn a_mistake_reaches_every_replica_and_a_restore_undoes_it() {
    for report in reports("recovery", &plain()) {
        assert_eq!(column(&report, "after it"), ["0"; 3]);
        assert!(when(&report, "has 0 of the deleted") < when(&report, "temporary node"));
        // Twenty orders precede the restore point, and twenty follow the mistake.
        let restored = column(&report, "after the restore");
        assert!(restored.iter().all(|keys| keys.parse::<u32>().unwrap() >= 40), "{restored:?}");
    }
}

#[test]
#[ignore = "long"]
fn a_diagram_draws_what_its_story_is_about() {
    for (name, part) in [
        ("crash", ">disk<"),
        ("gray", ">disk 2 synced<"),
        ("election", ">heartbeat<"),
        ("partial", "\"cut partial\""),
        ("sharding", ">append #0<"),
        ("lossy", ">frame, corrupted<"),
        ("recovery", ">restore point 2<"),
    ] {
        let experiment = experiments().find(|it| it.name == name).unwrap();
        let report = experiment.run(&plain()).unwrap();
        assert!(page(experiment, &report, "", &[]).contains(part), "{part} in {name}");
    }
}

#[test]
fn only_relaxed_durability_loses_writes_in_a_crash() {
    let reports = reports("crash", &plain());
    let lost: Vec<_> = reports.iter().map(|it| row(it, "acknowledged and lost")).collect();
    assert!(lost.iter().all(|lost| lost[0] == "0"), "{lost:?}");
    assert!(lost.iter().any(|lost| lost[1] != "0"), "{lost:?}");
}

#[test]
#[ignore = "long"]
fn there_is_an_election_if_one_is_needed_and_possible() {
    for consensus in [ElectionRule::Raft, ElectionRule::Paxos].map(Some) {
        for report in reports("election", &Settings { consensus, ..plain() }) {
            assert!(when(&report, "loses power") < when(&report, "pre-vote"));
            assert!(when(&report, "with 2 of 3 votes") < when(&report, "starts again"));
        }
    }
    for report in reports("election", &cut(3, &[&[Who::Follower]])) {
        assert!(steps(&report, "asks for votes").is_empty());
        // The follower may time out after its start, before its links are back.
        let started = steps(&report, "starts again")[0].at;
        assert!(steps(&report, "pre-vote").iter().all(|step| step.at > started));
        assert!(report.cost.starts_with("No election"), "{}", report.cost);
    }
    for report in reports("election", &cut(4, &[&[Who::Leader, Who::Follower]])) {
        assert!(when(&report, "no quorum") < when(&report, "start again"));
        assert!(when(&report, "start again") < when(&report, "of 4 votes"));
        assert!(when(&report, "first `NOQUORUM`") < when(&report, "lose power") + SECOND);
    }
}

#[test]
#[ignore = "long"]
fn only_a_blind_retry_doubles_a_write() {
    for report in reports("lost-reply", &plain()) {
        assert_eq!(column(&report, "Alice gets"), ["UNKNOWN", "UNKNOWN", "no reply", "no reply"]);
        assert_eq!(column(&report, "it is applied"), ["once", "once", "twice", "once"]);
        assert!(when(&report, "`EXECUTED 1`") < when(&report, "`NOT-EXECUTED`"));
    }
    for report in reports("lost-reply", &Settings { lasts: Some(SECOND), ..plain() }) {
        assert_eq!(column(&report, "Alice gets")[..2], ["1", "2"]);
        assert!(when(&report, "recognized the id") < when(&report, "had not seen the id"));
    }
}

#[test]
#[ignore = "long"]
fn the_lock_goes_to_the_side_with_a_majority() {
    for report in reports("split-brain", &plain()) {
        assert!(when(&report, "Bob has the lock") < when(&report, "heals"));
        assert!(when(&report, "rolls back") < when(&report, "the lock is taken"));
    }
    for report in reports("split-brain", &cut(3, &[&[Who::Leader, Who::Follower]])) {
        assert!(when(&report, "Alice has the lock") < when(&report, "heals"));
        assert!(steps(&report, "steps down").is_empty());
    }
    for report in reports("split-brain", &cut(3, &[&[Who::Node(0)], &[Who::Node(1)]])) {
        when(&report, "No side has a quorum");
        assert!(when(&report, "heals") < when(&report, "has the lock"));
    }
}

#[test]
#[ignore = "long"]
fn a_minority_serves_the_eventual_space_only() {
    for report in reports("cap", &plain()) {
        assert_eq!(row(&report, "Alice's writes served in the partition"), ["0 of 28", "28 of 28"]);
        assert_eq!(row(&report, "Bob's writes served in the partition"), ["14 of 14", "14 of 14"]);
        let (alice, bob) = (row(&report, "Alice reads"), row(&report, "Bob reads"));
        assert_eq!(alice[0], "`NOQUORUM`");
        assert_ne!(alice[1], bob[1]);
        assert!(bob[0].ends_with("(current)") && bob[1].contains("stale by"), "{bob:?}");
    }
    for report in reports("cap", &cut(4, &[&[Who::Node(0), Who::Node(1)]])) {
        assert_eq!(row(&report, "Bob's writes served in the partition"), ["0 of 14", "14 of 14"]);
    }
}

#[test]
fn the_naive_model_loses_the_updates_that_crdts_merge() {
    let reports = reports("merge", &plain());
    for report in &reports {
        let (model, here) = (column(report, "naive model"), column(report, "Quorate"));
        assert_eq!(here[..3], ["16", "eggs milk tea", "shop"]);
        assert!(["11", "15"].contains(&model[0]) && ["eggs tea", "milk tea"].contains(&model[1]));
        assert_eq!(model[3], here[3], "both keep the later string");
    }
    assert_ne!(row(&reports[0], "colour"), row(&reports[1], "colour"));
}

#[test]
#[ignore = "long"]
fn only_paxos_elects_a_hub_with_an_old_log() {
    for report in reports("partial", &plain()) {
        let leader = row(&report, "leader");
        assert!(leader[0] == "none" && leader[1].starts_with("node "), "{leader:?}");
        when(&report, "its log is stale");
        when(&report, "that is 2 votes, and it needs 3");
        when(&report, "receives the missing entries");
    }
    for report in reports("partial", &Settings { nodes: Some(3), ..plain() }) {
        assert!(row(&report, "leader").iter().all(|leader| leader.starts_with("node ")));
    }
}

#[test]
#[ignore = "long"]
fn a_slow_enough_disk_causes_a_leadership_transfer() {
    for report in reports("gray", &plain()) {
        assert!(when(&report, "heartbeats") < when(&report, "to take over"));
        assert!(when(&report, "its own sync") < when(&report, "to take over"));
        assert!(when(&report, "wins the election") < when(&report, "recovers"));
    }
    let below_the_threshold = Settings { sync: Some(200 * MILLISECOND), ..plain() };
    for settings in [below_the_threshold, Settings { slow: vec![Who::Follower], ..plain() }] {
        assert!(reports("gray", &settings).iter().all(|it| steps(it, "take over").is_empty()));
    }
}

#[test]
#[ignore = "long"]
fn a_new_node_gets_replicas_if_there_are_shards_to_share() {
    for report in reports("sharding", &plain()) {
        assert_eq!(row(&report, "node 4")[2].split(' ').count(), 3);
        assert_eq!(row(&report, "node 4")[4..], ["0% → 25%", "0% → 75%"]);
        assert_eq!(column(&report, "stores")[..3], ["100% → 75%"; 3]);
        assert_eq!(steps(&report, "promoted").len(), steps(&report, "creates a replica").len());
        assert!(
            steps(&report, "creates a replica")[0].at < steps(&report, "drops its replica")[0].at
        );
    }
    let report = play("sharding", &Settings { shards: Some(1), ..plain() }).expect("it runs");
    assert!(report.cost.starts_with("Nothing moved"), "{}", report.cost);
}

/// The times in a row, in milliseconds.
fn millis(report: &Report, heading: &str) -> Vec<f64> {
    let parse = |cell: &String| {
        let (number, unit) = cell.split_once(' ').expect("it has a unit");
        number.parse::<f64>().expect("it is a time") * if unit == "s" { 1e3 } else { 1.0 }
    };
    row(report, heading).iter().map(parse).collect()
}

#[test]
#[ignore = "long"]
fn each_latency_setting_removes_a_round_trip_at_a_cost() {
    for report in reports("latency", &plain()) {
        for (heading, distances) in [
            ("Alice writes", [180.0, 90.0, 0.0, 0.0]),
            ("Alice reads", [90.0, 90.0, 0.0, 0.0]),
            ("Bob writes", [240.0, 320.0, 230.0, 230.0]),
            ("Bob reads", [150.0, 230.0, 230.0, 0.0]),
        ] {
            let took = millis(&report, heading);
            let is_near = |(took, least): (&f64, f64)| (least..least + 15.0).contains(took);
            assert!(took.iter().zip(distances).all(is_near), "{heading}: {took:?}");
        }
        let served = |heading| {
            Vec::from_iter(row(&report, heading).iter().map(|it| !it.starts_with("0 of")))
        };
        assert_eq!(served("partition: Alice's writes served"), [false, false, true, true]);
        assert_eq!(served("partition: Bob's writes served"), [true, true, false, false]);
        assert_eq!(served("partition: Bob's reads served"), [true, true, false, true]);
        assert!((1.0..500.0).contains(&millis(&report, "stalest read")[3]));
        assert!(millis(&report, "partition: stalest read")[3] > 500.0);
    }
    let tight = Settings { stale: Some(100 * MILLISECOND), ..plain() };
    let report = play("latency", &tight).expect("it runs");
    assert!(report.is_sound() && millis(&report, "Bob reads")[3] >= 230.0);
    assert!(report.cost.contains("none was stale"), "{}", report.cost);
}

#[test]
#[ignore = "long"]
fn a_replica_that_ignores_the_bound_breaks_a_promise() {
    mutation::set(Some(Mutation::Stale(StaleBug::NoBound)));
    let checks = play("latency", &plain()).expect("it runs to its end").checks;
    assert!(checks.iter().any(|it| !it.kept && it.text.contains("staler")), "{checks:#?}");
}

#[test]
#[ignore = "long"]
fn the_seed_decides_the_report() {
    for name in ["crash", "election", "cap"] {
        let [first, again, other] = [7, 7, 8].map(|seed| play(name, &Settings { seed, ..plain() }));
        assert!(first == again && first != other, "{name}");
    }
}

#[test]
fn a_bug_in_the_nodes_breaks_a_promise() {
    let without_leader = cut(3, &[&[Who::Leader]]);
    for (name, bug, settings) in [
        ("lost-reply", Mutation::DenySent, plain()),
        ("split-brain", Mutation::SkipQuorum, plain()),
        ("cap", Mutation::SkipQuorum, without_leader),
    ] {
        mutation::set(Some(bug));
        let report = play(name, &settings).expect("it runs to its end");
        assert!(!report.is_sound(), "{name} does not notice {bug:?}");
    }
}

#[test]
#[ignore = "long"]
fn placement_leaks_and_a_strict_rule_does_not() {
    for report in reports("residency", &plain()) {
        let enforced = when(&report, "is `enforced`");
        let leaks = steps(&report, "The secret reaches the US");
        assert!(leaks.len() == 3 && leaks.iter().all(|step| step.at < enforced), "{leaks:?}");
        assert_eq!(row(&report, "GET user:1")[1], "RESIDENCY; 0 packets out");
        assert_eq!(row(&report, "the disk in the US"), ["still has the secret", "has no secret"]);
    }
    for (bug, check) in [(ResidencyBug::MixedTransaction, 0), (ResidencyBug::RecoverOutside, 2)] {
        mutation::set(Some(Mutation::Residency(bug)));
        let report = play("residency", &plain());
        mutation::set(None);
        assert!(!report.unwrap().checks[check].kept, "{bug:?}");
    }
}

#[test]
#[ignore = "long"]
fn a_lie_corrupts_a_strong_space_and_a_byzantine_one_only_with_a_second_liar() {
    for report in reports("byzantine", &plain()) {
        assert_eq!(row(&report, "Bob reads"), ["defend", "attack", "defend"]);
        assert_eq!(row(&report, "after the lies end"), ["defend", "attack", "attack"]);
        when(&report, "both traitors give the same false answer");
        assert!(format!("{report:?}").contains("answer, a lie"));
    }
}
