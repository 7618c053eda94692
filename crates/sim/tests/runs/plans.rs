//! The planner's predictions against the node's code.

use quorate_plan::{Input, Proof, Sources};

/// Needs, as lines of a file that semicolons separate.
const PLANS: [&str; 13] = [
    "users = 'virginia,seattle'",
    "users = 'paris'; survive = 'zone'; machine.sync = '10ms'",
    "users = 'paris'; survive = 'region'",
    "users = 'paris'; data = '3tb'",
    "users = 'frankfurt,virginia,tokyo'; survive = 'zone'; stale = '5s'; read_within = '5ms'",
    "users = 'sao-paulo,singapore,sydney,paris'; survive = 'region'; stale = '2s'; read_within = '5ms'",
    "users = 'paris,tokyo'; survive = 'node'; stale = '2s'; read_within = '5ms'",
    "users = 'sao-paulo,singapore'; merge = true; write_within = '5ms'",
    "users = 'paris,virginia'; survive = 'region'; only_in = 'paris,dublin'; merge = true",
    "users = 'paris'; distrust = true",
    "users = 'paris'; only_in = 'paris,tokyo'; node = [{region='paris'}, {region='paris', zone='b'}, {region='paris', zone='c'}, {region='tokyo'}]",
    "users = 'paris,virginia'; distrust = true; survive = 'region'",
    include_str!("../../../plan/src/tests/shop.toml"),
];

fn prove(needs: &str, seed: u64) -> Proof {
    let sources =
        Sources { file: Some((String::new(), needs.replace(';', "\n"))), ..Sources::default() };
    let report = quorate_plan::plan(&Input::read(&sources).expect("the input is valid"));
    let proof = quorate_sim::prove(&report, seed)
        .unwrap_or_else(|why| panic!("{needs}, seed {seed}: {why}"));
    assert_eq!(proof.mismatches(), 0, "{needs}, seed {seed}: {proof:#?}");
    proof
}

#[test]
fn three_zones_survive_a_zone_but_not_their_region() {
    let proof = prove("users = 'paris'; survive = 'zone'", 1);
    let stopped = proof.failures.iter().filter(|it| it.measured_pause_s.is_none());
    assert_eq!(Vec::from_iter(stopped.map(|it| &it.failure)), ["region paris"; 2]);
    assert_eq!((proof.failures.len(), proof.latency.len(), proof.placement[0].shards), (8, 1, 16));
}

/// Pauses are in simulated time. The median of five seeds is within a factor of two, or 0.1 s.
#[test]
#[ignore = "long"]
fn predictions_hold_on_many_topologies() {
    for needs in PLANS {
        let proofs = [1, 2, 3, 4, 5].map(|seed| prove(needs, seed));
        for (at, failure) in proofs[0].failures.iter().enumerate() {
            let Some(predicted) = failure.predicted_pause_s.filter(|_| failure.space.is_some())
            else {
                continue;
            };
            let mut pauses = proofs.each_ref().map(|it| it.failures[at].measured_pause_s.unwrap());
            pauses.sort_by(f64::total_cmp);
            let range = predicted / 2.0..=(2.0 * predicted).max(0.1);
            assert!(range.contains(&pauses[2]), "{needs}: {failure:?} {pauses:?}");
        }
    }
}
