//! Fault sequences aimed at the protocols' weak points, such as a quorum that loses unsynced
//! writes, or a leader that learns late that it was deposed.
//!
//! Roles are random, so the *leader* may not really lead. It forms a quorum with its *allies*; the
//! *others* are the rest. `┃` marks a partition:
//!
//! ```text
//! forgetful majority   leader ┃ others; the allies' disks are slow and they lose power; leader ┃ all
//! forgotten vote       the leader is killed; while others are elected the allies lose power; others ┃ all
//! changing sides       leader ┃ all; the allies' disks are slow and they lose power; others ┃ all
//! stale leader         the leader's links are slow; then it can receive but not send
//! long isolation       leader ┃ all, for longer than a request waits
//! leaping clock        an ally's clock leaps, so that requests' sessions seem idle; the leader is killed
//! ```

use crate::chance::{between, magnitude, one};
use crate::fault::{Fault, Kind, Planned};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;

/// The largest clock drift that leases tolerate.
const DRIFT_PARTS: i64 = 50_000;

/// Draws targeted faults for a run that lasts until `end`.
pub(crate) fn schedule(prng: &mut Prng, shape: &Shape, end: Micros) -> Vec<Planned> {
    let at = between(prng, SECOND, 3 * SECOND);
    let mut plan = Plan { prng, shape, at, planned: Vec::new() };
    let strikes: &[fn(&mut Plan<'_>, &Roles)] = &[
        forgetful_majority,
        forgetful_majority,
        forgotten_vote,
        changing_sides,
        stale_leader,
        long_isolation,
        leaping_clock,
    ];
    let leaps = shape.kinds.contains(&Kind::Clock);
    let strikes = &strikes[..strikes.len() - usize::from(!leaps)];
    while plan.at < end {
        let roles = Roles::draw(plan.prng, shape.nodes);
        one(plan.prng, strikes)(&mut plan, &roles);
        plan.at += magnitude(plan.prng, 500 * MILLISECOND, 4 * SECOND);
    }
    plan.planned.retain(|planned| planned.at < end);
    plan.planned
}

struct Roles {
    leader: usize,
    allies: Vec<usize>,
    others: Vec<usize>,
}

impl Roles {
    fn draw(prng: &mut Prng, nodes: usize) -> Self {
        let mut all: Vec<usize> = (0..nodes).collect();
        for left in (1..nodes).rev() {
            all.swap(left, prng.below(left as u64 + 1) as usize);
        }
        let others = all.split_off(nodes / 2 + 1);
        Self { leader: all.remove(0), allies: all, others }
    }

    fn all_but_leader(&self) -> Vec<usize> {
        [&self.allies[..], &self.others[..]].concat()
    }

    fn all_but_others(&self) -> Vec<usize> {
        [&[self.leader], &self.allies[..]].concat()
    }
}

/// Entries committed by the leader and its allies must survive, although the next leader's voters
/// have only what the allies synced.
fn forgetful_majority(plan: &mut Plan<'_>, roles: &Roles) {
    let after = plan.between_ms(50, 1_500);
    let partition_us = after + plan.between_ms(500, 3_000);
    plan.cut(&[roles.leader], &roles.others, partition_us);
    plan.slow_disks(&roles.allies, after);
    plan.at += after;
    plan.forget(&roles.allies);
    plan.cut(&[roles.leader], &roles.allies, partition_us - after);
}

/// A node that loses power after voting must not vote again in that term.
fn forgotten_vote(plan: &mut Plan<'_>, roles: &Roles) {
    let down_us = plan.between_ms(300, 500);
    plan.add(Fault::Kill { node: roles.leader, down_us });
    let after = plan.between_ms(330, 700);
    plan.slow_disks(&roles.allies, after);
    plan.at += after;
    plan.forget(&roles.allies);
    let partition_us = plan.between_ms(700, 2_000);
    plan.cut(&roles.others, &roles.all_but_others(), partition_us);
}

/// The allies commit under a new leader, lose power, and are left with the old leader, which lacks
/// those entries.
fn changing_sides(plan: &mut Plan<'_>, roles: &Roles) {
    let after = plan.between_ms(400, 1_500);
    plan.cut(&[roles.leader], &roles.all_but_leader(), after);
    plan.slow_disks(&roles.allies, after);
    plan.at += after;
    plan.forget(&roles.allies);
    let partition_us = plan.between_ms(700, 2_000);
    plan.cut(&roles.others, &roles.all_but_others(), partition_us);
}

/// Delayed acknowledgements keep reaching the leader after its outgoing links are cut.
fn stale_leader(plan: &mut Plan<'_>, roles: &Roles) {
    let (after, extra_us) = (plan.between_ms(700, 1_500), plan.between_ms(50, 250));
    let (a, others) = (roles.leader, roles.all_but_leader());
    for &b in &others {
        plan.add(Fault::SlowLink { a, b, extra_us, for_us: after + SECOND });
    }
    if plan.shape.kinds.contains(&Kind::Clock) {
        plan.add(Fault::ClockDrift { node: a, parts: -DRIFT_PARTS });
        others.iter().for_each(|&node| plan.add(Fault::ClockDrift { node, parts: DRIFT_PARTS }));
    }
    plan.at += after;
    let pairs = others.into_iter().map(|b| (a, b)).collect();
    plan.add(Fault::Cut { pairs, for_us: SECOND });
}

/// The leader's last requests time out, and may or may not have been replicated.
fn long_isolation(plan: &mut Plan<'_>, roles: &Roles) {
    let for_us = plan.between_ms(5_200, 7_000);
    plan.cut(&[roles.leader], &roles.all_but_leader(), for_us);
}

/// The next leader considers most request sessions idle.
fn leaping_clock(plan: &mut Plan<'_>, roles: &Roles) {
    let by_us = plan.between_ms(700_000, 1_000_000) as i64;
    plan.add(Fault::ClockJump { node: roles.allies[0], by_us });
    plan.at += plan.between_ms(10, 1_000);
    let down_us = plan.between_ms(1, 50);
    plan.add(Fault::Kill { node: roles.leader, down_us });
}

/// The faults drawn so far, and the time of the next.
struct Plan<'a> {
    prng: &'a mut Prng,
    shape: &'a Shape,
    at: Micros,
    planned: Vec<Planned>,
}

impl Plan<'_> {
    fn between_ms(&mut self, low: u64, high: u64) -> Micros {
        between(self.prng, low * MILLISECOND, high * MILLISECOND)
    }

    fn add(&mut self, fault: Fault) {
        self.planned.push(Planned { at: self.at, fault });
    }

    fn cut(&mut self, some: &[usize], others: &[usize], for_us: Micros) {
        let pairs = some.iter().flat_map(|&a| others.iter().flat_map(move |&b| [(a, b), (b, a)]));
        let pairs = pairs.collect();
        self.add(Fault::Cut { pairs, for_us });
    }

    /// Slows these disks so that a write is nearly always in flight.
    fn slow_disks(&mut self, nodes: &[usize], for_us: Micros) {
        let sync_us = one(self.prng, &[0, 20, 60, 200]) * MILLISECOND;
        let factor = sync_us / self.shape.knobs.sync_us;
        if factor > 1 {
            nodes.iter().for_each(|&node| self.add(Fault::DiskSlow { node, factor, for_us }));
        }
    }

    /// Makes these nodes lose unsynced writes. A single node may suffer journal rot instead.
    fn forget(&mut self, nodes: &[usize]) {
        let down_us = self.between_ms(1, 50);
        let rots = self.shape.kinds.contains(&Kind::Rot) && self.prng.below(3) == 0;
        let (seed, nodes) = (self.prng.next_u64(), nodes.to_vec());
        self.add(match nodes[..] {
            [node] if rots => Fault::RotJournal { node, seed, down_us },
            _ => Fault::PowerLoss { nodes, down_us },
        });
    }
}
