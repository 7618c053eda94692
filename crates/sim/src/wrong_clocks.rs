//! Faults of clocks that only some loads and settings tolerate: a minority that is wrong by hours, and
//! pauses that no clock shows.

use crate::chance::{between, magnitude, one, part, ppm};
use crate::fault::{Fault, Kind, Planned};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;

const HOUR: Micros = 3_600 * SECOND;

/// Replaces the clock faults of a strong space's run, which hit any number of nodes, with steps.
pub(crate) fn fit_faults(seed: u64, shape: &Shape, end: Micros, planned: &mut Vec<Planned>) {
    planned.retain(|it| !matches!(it.fault, Fault::ClockJump { .. } | Fault::ClockDrift { .. }));
    count_sleeps(planned);
    if shape.kinds.contains(&Kind::Clock) && shape.nodes > 2 {
        planned.extend(draw_steps(&mut part(seed, 77), shape, SECOND, end));
        planned.sort_by_key(|it| it.at);
    }
}

/// Keeps monotonic clocks running. A node that reaches no majority has no other measure of time.
pub(crate) fn count_sleeps(planned: &mut [Planned]) {
    for it in planned {
        if let Fault::Sleep { uncounted, .. } = &mut it.fault {
            *uncounted = false;
        }
    }
}

/// Hides the pauses of virtual machines from their wall clocks too, which leases would not survive.
pub(crate) fn hide_sleeps(planned: &mut [Planned]) {
    for it in planned {
        if let Fault::Sleep { uncounted, is_hidden, .. } = &mut it.fault {
            *is_hidden = *uncounted;
        }
    }
}

/// Draws repeated steps of the clocks of a minority. Some meet a power loss.
pub(crate) fn draw_steps(
    prng: &mut Prng,
    shape: &Shape,
    from: Micros,
    end: Micros,
) -> Vec<Planned> {
    // Restarted nodes have only the clocks that they meet, of which the wrong ones could be a majority.
    let count = if may_restart(shape) || shape.grows { 1 } else { (shape.nodes - 1) / 2 };
    let (first, mut steps) = (prng.below(shape.nodes as u64) as usize, Vec::new());
    for node in (first..first + count).map(|it| it % shape.nodes) {
        let mut at = from + prng.below(SECOND);
        while at < end {
            let by_us = magnitude(prng, HOUR, 48 * HOUR) as i64 * one(prng, &[1, -1]);
            let for_us = magnitude(prng, 100 * MILLISECOND, 4 * SECOND).min(end - at);
            steps.push(Planned { at, fault: Fault::ClockStep { node, by_us, for_us } });
            if shape.kinds.contains(&Kind::Crash) && for_us > SECOND && ppm(prng, 500_000) {
                let faults = draw_power_loss(prng, shape, node, for_us);
                steps.extend(faults.map(|fault| Planned { at: at + MILLISECOND, fault }));
            }
            at += for_us + between(prng, SECOND / 2, 2 * SECOND);
        }
    }
    steps
}

/// Draws a power loss of all nodes, after which the one with the wrong clock is back first: alone, or with a
/// bare majority.
fn draw_power_loss(prng: &mut Prng, shape: &Shape, wrong: usize, for_us: Micros) -> [Fault; 2] {
    let mut early = Vec::from_iter((wrong..wrong + shape.nodes).map(|it| it % shape.nodes));
    let late = early.split_off(one(prng, &[1, shape.nodes / 2 + 1]));
    [
        Fault::PowerLoss { nodes: early, down_us: 50 * MILLISECOND },
        Fault::PowerLoss { nodes: late, down_us: for_us },
    ]
}

/// Whether a run has faults that end processes.
fn may_restart(shape: &Shape) -> bool {
    let kinds = [Kind::Crash, Kind::Disk, Kind::Rot, Kind::Targeted, Kind::Partial];
    shape.clones || kinds.iter().any(|kind| shape.kinds.contains(kind))
}
