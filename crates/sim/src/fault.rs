//! The fault schedule. It is a plain list, so that a failing run can be shrunk.

use crate::chance::{between, magnitude, one, part, ppm};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use crate::{long_partitions, partial, targeted};
use quorate_base::Prng;
use std::fmt;
use std::str::FromStr;

/// A category of faults that users can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Processes are killed, machines lose power; both come back.
    Crash,
    /// Processes pause and resume, as with SIGSTOP.
    Pause,
    /// Nodes cannot reach each other: full, partial, one way, flapping.
    Partition,
    /// Packets are lost, duplicated, reordered, corrupted or delayed.
    Network,
    /// Wall clocks jump; clocks run fast or slow.
    Clock,
    /// Event loops are slow.
    Loop,
    /// Disks stall, slow down, fill up, or fail a sync.
    Disk,
    /// Bits flip in journals and tables, and reads fail for a while.
    Rot,
    /// Machines are suspended, sometimes with their monotonic clocks.
    Sleep,
    /// Fault sequences aimed at the protocols' weak points (`targeted`).
    Targeted,
    /// Nodes reach each other only through one that has missed the last writes (`partial`).
    Partial,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 11] = [
        Self::Crash,
        Self::Pause,
        Self::Partition,
        Self::Network,
        Self::Clock,
        Self::Loop,
        Self::Disk,
        Self::Rot,
        Self::Sleep,
        Self::Targeted,
        Self::Partial,
    ];

    /// Whether this kind applies to a cluster of this size. A growing cluster starts as a single
    /// node, which could not repair bit rot.
    pub fn can_happen(self, nodes: usize, grows: bool) -> bool {
        match self {
            Self::Partition | Self::Network => nodes > 1,
            Self::Rot => nodes > 2 && !grows,
            Self::Targeted => nodes > 2,
            Self::Partial => nodes >= partial::NODES_MIN,
            _ => true,
        }
    }

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::Network => "network",
            Self::Clock => "clock",
            Self::Loop => "loop",
            Self::Disk => "disk",
            Self::Rot => "rot",
            Self::Sleep => "sleep",
            Self::Targeted => "targeted",
            Self::Partial => "partial",
        }
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|kind| kind.name() == name).ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|kind| kind.name()).collect();
            format!("unknown fault {name:?}: expected one of {}", names.join(", "))
        })
    }
}

/// A fault. Nodes are numbered from 0; times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A process is killed. Its unsynced writes still reach the disk.
    Kill {
        /// The affected node.
        node: usize,
        /// The downtime.
        down_us: Micros,
    },
    /// Machines lose power. Each unsynced sector is kept, lost or torn.
    PowerLoss {
        /// The affected nodes.
        nodes: Vec<usize>,
        /// The downtime.
        down_us: Micros,
    },
    /// A process pauses and resumes.
    Pause {
        /// The affected node.
        node: usize,
        /// The duration.
        for_us: Micros,
    },
    /// A machine is suspended and resumes.
    Sleep {
        /// The affected node.
        node: usize,
        /// The duration.
        for_us: Micros,
        /// The monotonic clock stops, as in a paused virtual machine. Otherwise only timers stop,
        /// as in a system suspend.
        uncounted: bool,
        /// The wall clock stops too, so that nothing shows the pause.
        is_hidden: bool,
    },
    /// Packets from the first to the second node of each pair do not arrive.
    Cut {
        /// Directed pairs.
        pairs: Vec<(usize, usize)>,
        /// The duration.
        for_us: Micros,
    },
    /// All links are cut except those of one node.
    Star {
        /// The node that keeps its links.
        hub: usize,
        /// The duration.
        for_us: Micros,
    },
    /// Links are repeatedly cut and healed.
    Flap {
        /// Directed pairs.
        pairs: Vec<(usize, usize)>,
        /// How long each state lasts.
        period_us: Micros,
        /// The number of cycles.
        times: u32,
    },
    /// All links lose, duplicate, reorder or corrupt some packets.
    Noise {
        /// The probability of each effect.
        noise: Noise,
        /// The duration.
        for_us: Micros,
    },
    /// Packets between two nodes take longer, both ways.
    SlowLink {
        /// One end.
        a: usize,
        /// The other.
        b: usize,
        /// The added latency.
        extra_us: Micros,
        /// The duration.
        for_us: Micros,
    },
    /// A wall clock jumps.
    ClockJump {
        /// The affected node.
        node: usize,
        /// The step; negative is backwards.
        by_us: i64,
    },
    /// A wall clock is wrong for a while, and is then corrected.
    ClockStep {
        /// The affected node.
        node: usize,
        /// The offset; negative is behind.
        by_us: i64,
        /// The duration.
        for_us: Micros,
    },
    /// All wall clocks leap ahead together.
    TimePasses {
        /// The time skipped.
        by_us: Micros,
    },
    /// All wall and monotonic clocks leap ahead, so timers fire too.
    TimersRunOut {
        /// The time skipped.
        by_us: Micros,
    },
    /// A clock runs fast or slow from now on.
    ClockDrift {
        /// The affected node.
        node: usize,
        /// The drift in parts per million; negative is slow.
        parts: i64,
    },
    /// Turns of a node's workers are late.
    SlowLoop {
        /// The affected node.
        node: usize,
        /// The longest delay.
        by_us: Micros,
        /// The duration.
        for_us: Micros,
    },
    /// A disk completes no operation for a while.
    DiskStall {
        /// The affected node.
        node: usize,
        /// The duration.
        for_us: Micros,
    },
    /// A disk slows down.
    DiskSlow {
        /// The affected node.
        node: usize,
        /// The factor applied to its latency.
        factor: u64,
        /// The duration.
        for_us: Micros,
    },
    /// A disk runs out of space.
    DiskFull {
        /// The affected node.
        node: usize,
        /// Overwrites fail too, as on a copy-on-write file system.
        shares_blocks: bool,
        /// The duration.
        for_us: Micros,
    },
    /// The next disk operation fails halfway, which stops the node.
    SyncError {
        /// The affected node.
        node: usize,
        /// The downtime.
        down_us: Micros,
    },
    /// A node crashes, and meanwhile a bit of its synced journal flips.
    RotJournal {
        /// The affected node.
        node: usize,
        /// Decides which bit.
        seed: u64,
        /// The downtime.
        down_us: Micros,
    },
    /// All nodes crash, and meanwhile each loses other entries of its journal.
    RotJournals {
        /// Selects the entries.
        seed: u64,
        /// The downtime.
        down_us: Micros,
    },
    /// Some batches in the backlogs of a node's eventual replicas are corrupted.
    RotBacklog {
        /// The affected node.
        node: usize,
        /// Selects the batches.
        seed: u64,
    },
    /// A key-value pair of a table is corrupted.
    RotStore {
        /// The affected node.
        node: usize,
        /// Selects the pair.
        seed: u64,
        /// The node crashes and is down this long. With 0 it keeps running, and may read the pair.
        down_us: Micros,
    },
    /// The tables of all running nodes are corrupted, each in other places.
    RotEverywhere {
        /// Selects the places.
        seed: u64,
        /// All nodes crash and are down this long. With 0 they keep running.
        down_us: Micros,
    },
    /// Every read of a table fails, although nothing is corrupted.
    ReadErrors {
        /// The affected nodes.
        nodes: Vec<usize>,
        /// The duration.
        for_us: Micros,
    },
}

/// Probabilities of packet faults, in parts per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Noise {
    /// The packet is lost permanently, which breaks the stream.
    pub lose: u64,
    /// The packet is retransmitted, which also delays later ones.
    pub resend: u64,
    /// The packet arrives twice.
    pub double: u64,
    /// Later packets overtake it.
    pub reorder: u64,
    /// One of its bits flips.
    pub damage: u64,
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The start time.
    pub at: Micros,
    /// The fault.
    pub fault: Fault,
}

impl Fault {
    /// Returns the fault's name in statistics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::PowerLoss { .. } => "power loss",
            Self::Pause { .. } => "pause",
            Self::Sleep { uncounted: false, .. } => "suspended machine",
            Self::Sleep { uncounted: true, .. } => "paused machine",
            Self::Cut { .. } => "partition",
            Self::Star { .. } => "star partition",
            Self::Flap { .. } => "flapping partition",
            Self::Noise { .. } => "packet noise",
            Self::SlowLink { .. } => "slow link",
            Self::ClockJump { .. } => "clock jump",
            Self::ClockStep { .. } => "clock step",
            Self::TimePasses { .. } => "hours or days pass",
            Self::TimersRunOut { .. } => "hours pass for timers too",
            Self::ClockDrift { .. } => "clock drift",
            Self::SlowLoop { .. } => "slow loop",
            Self::DiskStall { .. } => "disk stall",
            Self::DiskSlow { .. } => "slow disk",
            Self::DiskFull { shares_blocks: false, .. } => "full disk",
            Self::DiskFull { shares_blocks: true, .. } => "full disk with shared blocks",
            Self::SyncError { .. } => "sync error",
            Self::RotJournal { .. } => "journal rot",
            Self::RotJournals { .. } => "journal rot everywhere",
            Self::RotBacklog { .. } => "backlog rot",
            Self::RotStore { .. } => "store rot",
            Self::RotEverywhere { .. } => "store rot everywhere",
            Self::ReadErrors { .. } => "read errors",
        }
    }
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: Micros| us as f64 / 1_000.0;
        write!(f, "{:>10.3} s  {}", self.at as f64 / SECOND as f64, self.fault.name())?;
        let pairs = |f: &mut fmt::Formatter<'_>, pairs: &[(usize, usize)]| {
            let shown: Vec<_> = pairs.iter().map(|(a, b)| format!("{}→{}", a + 1, b + 1)).collect();
            write!(f, " {}", shown.join(" "))
        };
        match &self.fault {
            Fault::Kill { node, down_us } | Fault::SyncError { node, down_us } => {
                write!(f, " of node {}, back after {:.0} ms", node + 1, ms(*down_us))
            }
            Fault::PowerLoss { nodes, down_us } => {
                let nodes: Vec<_> = nodes.iter().map(|n| (n + 1).to_string()).collect();
                write!(f, " of nodes {}, back after {:.0} ms", nodes.join(", "), ms(*down_us))
            }
            Fault::Pause { node, for_us }
            | Fault::Sleep { node, for_us, .. }
            | Fault::DiskStall { node, for_us }
            | Fault::DiskFull { node, for_us, .. } => {
                write!(f, " of node {} for {:.0} ms", node + 1, ms(*for_us))
            }
            Fault::Cut { pairs: cut, for_us } => {
                pairs(f, cut)?;
                write!(f, " for {:.0} ms", ms(*for_us))
            }
            Fault::Star { hub, for_us } => {
                write!(f, " around node {} for {:.0} ms", hub + 1, ms(*for_us))
            }
            Fault::Flap { pairs: cut, period_us, times } => {
                pairs(f, cut)?;
                write!(f, " {times} times for {:.0} ms", ms(*period_us))
            }
            Fault::Noise { noise, for_us } => {
                write!(f, " {noise:?} for {:.0} ms", ms(*for_us))
            }
            Fault::SlowLink { a, b, extra_us, for_us } => write!(
                f,
                " {}–{} by {:.0} ms for {:.0} ms",
                a + 1,
                b + 1,
                ms(*extra_us),
                ms(*for_us)
            ),
            Fault::ClockJump { node, by_us } => {
                write!(f, " of node {} by {:.0} ms", node + 1, *by_us as f64 / 1_000.0)
            }
            Fault::ClockStep { node, by_us, for_us } => {
                write!(
                    f,
                    " of node {} by {} s for {:.0} ms",
                    node + 1,
                    by_us / SECOND as i64,
                    ms(*for_us)
                )
            }
            Fault::TimePasses { by_us } | Fault::TimersRunOut { by_us } => {
                write!(f, ": {} hours", by_us / (3_600 * SECOND))
            }
            Fault::ClockDrift { node, parts } => {
                write!(f, " of node {} by {parts} ppm", node + 1)
            }
            Fault::SlowLoop { node, by_us, for_us } => {
                write!(f, " of node {} by {:.0} ms for {:.0} ms", node + 1, ms(*by_us), ms(*for_us))
            }
            Fault::DiskSlow { node, factor, for_us } => {
                write!(f, " of node {} by a factor of {factor} for {:.0} ms", node + 1, ms(*for_us))
            }
            Fault::RotEverywhere { down_us, .. } | Fault::RotJournals { down_us, .. } => {
                write!(f, ", down for {:.0} ms", ms(*down_us))
            }
            Fault::ReadErrors { nodes, for_us } => {
                let nodes: Vec<_> = nodes.iter().map(|n| (n + 1).to_string()).collect();
                write!(f, " of nodes {} for {:.0} ms", nodes.join(", "), ms(*for_us))
            }
            Fault::RotBacklog { node, .. } => write!(f, " of node {}", node + 1),
            Fault::RotJournal { node, down_us, .. } | Fault::RotStore { node, down_us, .. } => {
                write!(f, " of node {}, down for {:.0} ms", node + 1, ms(*down_us))
            }
        }
    }
}

/// Draws the faults of a run that lasts until `end`.
pub(crate) fn schedule(seed: u64, shape: &Shape, end: Micros) -> Vec<Planned> {
    // Some kinds have their own generators, so that they do not change the other draws.
    let mut kinds = shape.kinds.clone();
    kinds.retain(|kind| kind.can_happen(shape.nodes, shape.grows));
    let is_partial = kinds.pop_if(|last| *last == Kind::Partial).is_some();
    let is_targeted = kinds.pop_if(|last| *last == Kind::Targeted).is_some();
    let (sleep, others): (Vec<Kind>, Vec<Kind>) =
        kinds.into_iter().partition(|kind| *kind == Kind::Sleep);
    let mut planned = draw_all(&mut part(seed, 2), &others, shape, end);
    planned.extend(draw_all(&mut part(seed, 19), &sleep, shape, end));
    if others.contains(&Kind::Rot) {
        let prng = &mut part(seed, 610);
        for _ in 0..prng.below(5) {
            planned
                .push(Planned { at: prng.below(end.max(1)), fault: draw_wide_damage(prng, shape) });
        }
        if prng.below(2) == 0 {
            let down_us = magnitude(prng, 10 * MILLISECOND, SECOND);
            let fault = Fault::RotJournals { seed: prng.next_u64(), down_us };
            planned.push(Planned { at: prng.below(end.max(1)), fault });
        }
    }
    if is_targeted {
        planned.extend(targeted::schedule(&mut part(seed, 26), shape, end));
    }
    if is_partial {
        planned.extend(partial::schedule(&mut part(seed, 60), shape, end));
    }
    if let Some(load) = shape.eventual_load() {
        planned.retain(|planned| planned.at >= long_partitions::SETUP_US);
        if others.contains(&Kind::Partition) {
            planned.extend(long_partitions::schedule(seed, shape, end));
        }
        load.fit_faults(seed, shape, end, &mut planned);
        planned.iter_mut().for_each(|planned| planned.at += shape.warm_up_us());
    }
    planned.sort_by_key(|planned| planned.at);
    planned
}

/// Draws damage that hits a majority of the nodes.
pub(crate) fn draw_wide_damage(prng: &mut Prng, shape: &Shape) -> Fault {
    let for_us = magnitude(prng, 10 * MILLISECOND, 4 * SECOND);
    match prng.below(4) {
        0 => Fault::RotEverywhere { seed: prng.next_u64(), down_us: for_us },
        1 => Fault::RotEverywhere { seed: prng.next_u64(), down_us: 0 },
        _ => {
            let nodes = (0..shape.nodes).filter(|_| ppm(prng, 800_000)).collect();
            Fault::ReadErrors { nodes, for_us }
        }
    }
}

fn draw_all(prng: &mut Prng, kinds: &[Kind], shape: &Shape, end: Micros) -> Vec<Planned> {
    let mut planned = Vec::new();
    if kinds.is_empty() {
        return planned;
    }
    let pause = magnitude(prng, 200 * MILLISECOND, 8 * SECOND);
    // The cluster forms first, most of the time.
    let mut at = one(prng, &[0, SECOND, 2 * SECOND, 3 * SECOND]);
    loop {
        at += between(prng, 1, 2 * pause);
        if at >= end {
            return planned;
        }
        let kind = one(prng, kinds);
        let fault = draw(prng, kind, shape);
        planned.push(Planned { at, fault });
    }
}

pub(crate) fn draw(prng: &mut Prng, kind: Kind, shape: &Shape) -> Fault {
    let node = prng.below(shape.nodes as u64) as usize;
    let down_us = magnitude(prng, MILLISECOND, 4 * SECOND);
    let for_us = magnitude(prng, 10 * MILLISECOND, 6 * SECOND);
    match kind {
        Kind::Crash => match prng.below(5) {
            0 | 1 => Fault::Kill { node, down_us },
            2 | 3 => Fault::PowerLoss { nodes: vec![node], down_us },
            _ => {
                let some = (0..shape.nodes).filter(|n| *n == node || ppm(prng, 700_000));
                Fault::PowerLoss { nodes: some.collect(), down_us }
            }
        },
        Kind::Pause => Fault::Pause { node, for_us },
        Kind::Sleep => {
            Fault::Sleep { node, for_us, uncounted: prng.below(2) == 0, is_hidden: false }
        }
        Kind::Targeted | Kind::Partial => unreachable!("these are several faults in a row"),
        Kind::Partition => draw_partition(prng, shape, for_us),
        Kind::Network => draw_network(prng, shape, for_us),
        Kind::Clock if prng.below(2) == 0 => {
            // The range exceeds the idle timeout of request sessions.
            let by_us = magnitude(prng, MILLISECOND, 1_000 * SECOND) as i64;
            Fault::ClockJump { node, by_us: if prng.below(2) == 0 { by_us } else { -by_us } }
        }
        Kind::Clock => {
            let parts = between(prng, 0, 2 * DRIFT_PARTS_MAX) as i64 - DRIFT_PARTS_MAX as i64;
            Fault::ClockDrift { node, parts }
        }
        Kind::Loop => {
            let by_us = magnitude(prng, MILLISECOND, 800 * MILLISECOND);
            Fault::SlowLoop { node, by_us, for_us }
        }
        Kind::Disk => match prng.below(4) {
            0 => Fault::DiskStall { node, for_us },
            1 => {
                let factor = magnitude(prng, 4, 400);
                Fault::DiskSlow { node, factor, for_us }
            }
            2 => Fault::DiskFull { node, shares_blocks: for_us.is_multiple_of(2), for_us },
            _ => Fault::SyncError { node, down_us },
        },
        Kind::Rot if prng.below(2) == 0 => {
            Fault::RotJournal { node, seed: prng.next_u64(), down_us }
        }
        Kind::Rot => {
            let down_us = if prng.below(2) == 0 { down_us } else { 0 };
            Fault::RotStore { node, seed: prng.next_u64(), down_us }
        }
    }
}

/// The largest clock drift, which leases must tolerate.
const DRIFT_PARTS_MAX: u64 = 50_000;

fn draw_partition(prng: &mut Prng, shape: &Shape, for_us: Micros) -> Fault {
    let all: Vec<(usize, usize)> = (0..shape.nodes)
        .flat_map(|a| (0..shape.nodes).map(move |b| (a, b)))
        .filter(|(a, b)| a != b)
        .collect();
    let pairs: Vec<(usize, usize)> = match prng.below(4) {
        // Two sides.
        0 | 1 => {
            let side: Vec<bool> = (0..shape.nodes).map(|_| prng.below(2) == 0).collect();
            all.iter().copied().filter(|&(a, b)| side[a] != side[b]).collect()
        }
        // Some links, both ways.
        2 => {
            let cut: Vec<_> = all.iter().filter(|(a, b)| a < b && ppm(prng, 400_000)).collect();
            cut.into_iter().flat_map(|&(a, b)| [(a, b), (b, a)]).collect()
        }
        // Some links, one way.
        _ => all.iter().copied().filter(|_| ppm(prng, 300_000)).collect(),
    };
    let pairs = if pairs.is_empty() { vec![one(prng, &all)] } else { pairs };
    if prng.below(4) == 0 {
        let period_us = magnitude(prng, 20 * MILLISECOND, SECOND / 2);
        return Fault::Flap { pairs, period_us, times: between(prng, 2, 8) as u32 };
    }
    Fault::Cut { pairs, for_us }
}

fn draw_network(prng: &mut Prng, shape: &Shape, for_us: Micros) -> Fault {
    if prng.below(3) == 0 {
        let a = prng.below(shape.nodes as u64) as usize;
        let b = (a + between(prng, 1, shape.nodes as u64 - 1) as usize) % shape.nodes;
        let extra_us = magnitude(prng, MILLISECOND, 400 * MILLISECOND);
        return Fault::SlowLink { a, b, extra_us, for_us };
    }
    let mut parts = || if prng.below(2) == 0 { 0 } else { magnitude(prng, 100, 20_000) };
    let mut noise = Noise {
        lose: parts(),
        resend: parts(),
        double: parts(),
        reorder: parts(),
        damage: parts(),
    };
    if noise == Noise::default() {
        noise.damage = 10_000;
    }
    Fault::Noise { noise, for_us }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use std::collections::BTreeSet;

    #[test]
    fn every_fault_is_drawn_for_some_seed_and_a_seed_always_draws_the_same() {
        let options = Options { kinds: Kind::ALL.to_vec(), ..Options::default() };
        let mut names = BTreeSet::new();
        for seed in 0..200 {
            let shape = Shape::draw(seed, &options);
            assert_eq!(shape, Shape::draw(seed, &options));
            let planned = schedule(seed, &shape, 60 * SECOND);
            assert_eq!(planned, schedule(seed, &shape, 60 * SECOND));
            names.extend(planned.iter().map(|planned| planned.fault.name()));
        }
        assert_eq!(names.len(), 23, "{names:?}");
    }

    #[test]
    fn kinds_are_known_by_their_names() {
        for kind in Kind::ALL {
            assert_eq!(kind.name().parse(), Ok(kind));
        }
        assert!("flood".parse::<Kind>().unwrap_err().contains("partition"));
    }
}
