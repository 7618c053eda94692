use super::placed;
use crate::Consistency::{Byzantine, Eventual, Strong};
use crate::assumptions::Outages;
use crate::availability::{Downtime, events};
use crate::words::{HOUR_S, YEAR_S};
use crate::{Assumptions, Cluster, Settings};
use quorate_base::Prng;

fn without_quorum(cluster: &Cluster, assumptions: &Assumptions) -> f64 {
    let downtime = Downtime::of(cluster, &cluster.spaces[0], assumptions);
    (downtime.total_s() - downtime.failovers) / YEAR_S
}

fn failing([node, zone, region]: [Outages; 3]) -> Assumptions {
    let mut all = Assumptions::standard().with_failures_times(0.0);
    (all.node, all.zone, all.region) = (node, zone, region);
    all
}

#[test]
fn textbook_formulas_are_exact() {
    let down = |shares: [f64; 3]| {
        failing(shares.map(|p| Outages { per_year: 1.0, lasts_s: YEAR_S * p / (1.0 - p) }))
    };
    let p = |power| 0.01_f64.powi(power);
    let nodes = [0.01, 0.0, 0.0];
    let either = 1.0 - 0.99 * 0.995_f64;
    for (consistency, replicas, shares, expected) in [
        (Strong, 1, nodes, p(1)),
        (Strong, 2, nodes, 2.0 * p(1) - p(2)),
        (Strong, 3, nodes, 3.0 * p(2) - 2.0 * p(3)),
        (Strong, 5, nodes, 10.0 * p(3) - 15.0 * p(4) + 6.0 * p(5)),
        (Eventual, 3, nodes, p(3)),
        (Byzantine, 4, nodes, 6.0 * p(2) - 8.0 * p(3) + 3.0 * p(4)),
        (
            Strong,
            3,
            [0.01, 0.005, 0.001],
            1.0 - 0.999 * (1.0 - 3.0 * either.powi(2) + 2.0 * either.powi(3)),
        ),
    ] {
        let cluster =
            placed(&[replicas], &Settings { consistency, replicas, ..Settings::default() });
        let share = without_quorum(&cluster, &down(shares));
        assert!(
            (share / expected - 1.0).abs() < 1e-9,
            "{replicas} {consistency:?}: {share} {expected}"
        );
    }
}

#[test]
#[ignore = "long"]
fn monte_carlo_agrees_within_a_tenth() {
    let often = failing(
        [(100.0, 2.0), (10.0, 4.0), (1.0, 4.0)]
            .map(|(per_year, hours)| Outages { per_year, lasts_s: hours * HOUR_S }),
    );
    for (nodes, replicas) in [(&[3][..], 3), (&[1, 1, 1], 3), (&[2, 2, 1], 5), (&[6], 3)] {
        let cluster = placed(nodes, &Settings { replicas, ..Settings::default() });
        for repair in [exponential, log_normal] {
            let (model, played) =
                (without_quorum(&cluster, &often), play(&cluster, &often, repair));
            assert!((model / played - 1.0).abs() < 0.1, "{nodes:?}: {model} {played}");
        }
    }
}

/// Plays 400 years of failures and repairs.
fn play(cluster: &Cluster, assumptions: &Assumptions, repair: fn(&mut Prng) -> f64) -> f64 {
    let (space, end, mut prng) = (&cluster.spaces[0], 400.0 * YEAR_S, Prng::new(2));
    let (events, mut changes) = (events(cluster, space, assumptions), Vec::new());
    for event in &events {
        let mut now = 0.0;
        while now < end {
            now += exponential(&mut prng) * YEAR_S / event.outages.per_year;
            changes.push((now as u64, false, &event.nodes));
            now += repair(&mut prng) * event.outages.lasts_s;
            changes.push((now as u64, true, &event.nodes));
        }
    }
    changes.sort_by_key(|change| change.0);
    let (mut down, mut stopped_s, mut before) = (Vec::new(), 0, 0);
    for (now, is_repair, nodes) in changes.into_iter().filter(|it| it.0 < end as u64) {
        if !down.is_empty() && space.stops_without(&down) {
            stopped_s += now - before;
        }
        before = now;
        for node in nodes {
            match down.iter().position(|it| is_repair && it == node) {
                Some(at) => drop(down.remove(at)),
                None => down.push(*node),
            }
        }
    }
    stopped_s as f64 / end
}

fn uniform(prng: &mut Prng) -> f64 {
    (prng.below(1 << 50) + 1) as f64 / (1_u64 << 50) as f64
}

fn exponential(prng: &mut Prng) -> f64 {
    -uniform(prng).ln()
}

/// With mean 1, by the Box-Muller transform.
fn log_normal(prng: &mut Prng) -> f64 {
    ((2.0 * exponential(prng)).sqrt() * (std::f64::consts::TAU * uniform(prng)).cos() - 0.5).exp()
}
