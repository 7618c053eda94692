//! Long partitions for eventual spaces, during which both sides accept writes and diverge.
//!
//! In half of them links fail and heal one by one, so that changes are relayed and a node without a
//! replica has to switch sides. In some, nodes lose power while holding unreplicated changes.
//!
//! Simulating days event by event would be too slow. Instead, some partitions advance all wall
//! clocks at once, which affects expiry and batch ids. In two seeds out of five the monotonic
//! clocks advance too, in several steps, so that chains of timers fire.

use crate::chance::{between, magnitude, part, ppm};
use crate::fault::{Fault, Kind, Planned};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;

/// The fault-free time in which the first nodes join and the space is created.
pub(crate) const SETUP_US: Micros = 2 * SECOND;

const HOUR: Micros = 3_600 * SECOND;

/// The number of steps in which monotonic clocks advance, and their interval.
const STEPS: u64 = 6;
const STEP_US: Micros = 150 * MILLISECOND;

/// Draws long partitions for a run that lasts until `end`.
pub(crate) fn schedule(seed: u64, shape: &Shape, end: Micros) -> Vec<Planned> {
    let (prng, has_timers) = (&mut part(seed, 72), matches!(seed % 5, 2 | 4));
    let mut planned = Vec::new();
    let mut at = SETUP_US + between(prng, 0, 2 * SECOND);
    while at < end {
        let for_us = between(prng, 2 * SECOND, 7 * SECOND);
        let alone = prng.below(shape.nodes as u64) as usize;
        planned.extend(draw_cuts(prng, shape, alone, (at, for_us)));
        if has_timers && ppm(prng, 600_000) {
            planned.extend(draw_days(prng, (at, for_us)));
        } else if ppm(prng, 300_000) {
            let fault = Fault::TimePasses { by_us: magnitude(prng, HOUR, 30 * 24 * HOUR) };
            planned.push(Planned { at: at + prng.below(for_us), fault });
        }
        if shape.kinds.contains(&Kind::Crash) && ppm(prng, 600_000) {
            planned.extend(draw_power_loss(prng, shape, (at, for_us)));
        }
        at += for_us + magnitude(prng, 200 * MILLISECOND, 4 * SECOND);
    }
    planned.retain(|planned| planned.at < end);
    planned
}

/// Isolates one node and divides the others into up to three groups.
fn draw_cuts(
    prng: &mut Prng,
    shape: &Shape,
    alone: usize,
    (at, for_us): (Micros, Micros),
) -> Vec<Planned> {
    let sides = between(prng, 0, 3).max(1);
    let side = |node| if node == alone { sides } else { prng.below(sides) };
    let side: Vec<u64> = (0..shape.nodes).map(side).collect();
    let pairs = shape.pairs().filter(|&(a, b)| side[a] != side[b]);
    if ppm(prng, 500_000) {
        return vec![Planned { at, fault: Fault::Cut { pairs: pairs.collect(), for_us } }];
    }
    let cut = |(a, b)| {
        let (late_us, early_us) = (prng.below(for_us / 3), prng.below(for_us / 4));
        let (pairs, for_us) = (vec![(a, b), (b, a)], for_us - late_us - early_us);
        Planned { at: at + late_us, fault: Fault::Cut { pairs, for_us } }
    };
    pairs.filter(|(a, b)| a < b).map(cut).collect()
}

/// Skips up to thirty days in the middle of a partition.
fn draw_days(prng: &mut Prng, (at, for_us): (Micros, Micros)) -> impl Iterator<Item = Planned> {
    let (at, by_us) = (at + for_us / 3, magnitude(prng, HOUR, 30 * 24 * HOUR / STEPS));
    (0..STEPS)
        .map(move |step| Planned { at: at + step * STEP_US, fault: Fault::TimersRunOut { by_us } })
}

/// Cuts a node's power in the second half of a partition. If disk faults are enabled, stalls its
/// disk first to leave unsynced writes.
fn draw_power_loss(prng: &mut Prng, shape: &Shape, (at, for_us): (Micros, Micros)) -> Vec<Planned> {
    let node = prng.below(shape.nodes as u64) as usize;
    let (at, stall_us) = (at + between(prng, for_us / 2, for_us), 800 * MILLISECOND);
    let down_us = magnitude(prng, MILLISECOND, SECOND);
    let mut planned = vec![Planned { at, fault: Fault::PowerLoss { nodes: vec![node], down_us } }];
    if shape.kinds.contains(&Kind::Disk) {
        let fault = Fault::DiskStall { node, for_us: stall_us + MILLISECOND };
        planned.push(Planned { at: at - stall_us, fault });
    }
    planned
}
