//! Which load a seed runs in an eventual space, and the settings and faults that go with it.
//!
//! Only the checker of `merges` knows which writes may vanish with a lost disk. The other loads
//! lose no disk, so their checks have no exceptions.

use crate::chance::{between, magnitude, one, part, ppm};
use crate::fault::{Fault, Kind, Planned};
use crate::long_partitions::SETUP_US;
use crate::queue::{Micros, SECOND};
use crate::{Options, Shape, wrong_clocks};
use quorate_cluster::config::BACKLOG_BYTES;
use quorate_data::eviction::Eviction;

const WARM_UP_US: Micros = 6 * SECOND;

/// What the clients of an eventual space do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventualLoad {
    /// Concurrent writes of all types, checked against the CRDT merge rules.
    Merges,
    /// `MSET`, `DEL` and transactions over strong and eventual shards.
    Multikey,
    /// Like `Multikey`, plus `FLUSHDB` and `FLUSHALL`.
    Flushes,
    /// More keys than the size limit allows, under this policy.
    Cache(Eviction),
    /// TTLs that are prolonged while replicas are retired.
    Prolonged,
    /// TTLs while a clock steps.
    Clocks,
    /// Collections that outgrow memory.
    Collections,
    /// Like `Merges`, while one replica loses the records of writes that it may not have sent.
    Backlogs,
}

impl EventualLoad {
    /// Their names in [`Options::load`].
    pub const NAMES: [&str; 8] = [
        "merges",
        "multikey",
        "flushes",
        "cache",
        "prolonged",
        "clocks",
        "collections",
        "backlogs",
    ];

    /// Half of the seeds run `merges`. None draws the last two, which would change the kept seeds.
    pub(crate) fn draw(seed: u64, options: &Options) -> Self {
        use Eviction::{AllkeysLfu, AllkeysLru, AllkeysRandom, VolatileLru, VolatileTtl};
        let prng = &mut part(seed, 73);
        let drawn = if ppm(prng, 500_000) { "merges" } else { one(prng, &Self::NAMES[1..6]) };
        match options.load.unwrap_or(drawn) {
            "merges" => Self::Merges,
            "multikey" => Self::Multikey,
            "flushes" => Self::Flushes,
            "cache" => Self::Cache(one(
                prng,
                &[AllkeysLru, AllkeysLfu, AllkeysRandom, VolatileLru, VolatileTtl],
            )),
            "prolonged" => Self::Prolonged,
            "clocks" => Self::Clocks,
            "collections" => Self::Collections,
            "backlogs" => Self::Backlogs,
            other => panic!("{other} is not a load for eventual spaces"),
        }
    }

    pub(crate) fn uses_strong_keys(self) -> bool {
        matches!(self, Self::Multikey | Self::Flushes)
    }

    /// Adjusts a shape so that the load meets the cases that it checks.
    pub(crate) fn fit(self, seed: u64, shape: &mut Shape, options: &Options) {
        let prng = &mut part(seed, 74);
        // The other loads check timing, which a repair disturbs.
        let may_damage =
            matches!(self, Self::Merges | Self::Multikey | Self::Flushes | Self::Collections);
        shape.has_wide_damage = may_damage
            && options.kinds.contains(&Kind::Rot)
            && ppm(&mut part(seed, 611), if options.all_kinds { 750_000 } else { 250_000 });
        if shape.has_wide_damage {
            // With retirement a damaged replica could become the only one.
            shape.knobs.backlog_bytes = BACKLOG_BYTES;
        }
        let needed = match self {
            // A lost disk would weaken the checks.
            Self::Merges if shape.has_wide_damage => return,
            // With retirement the damaged replica could become the only one.
            Self::Merges if shape.relaxed || shape.knobs.backlog_bytes < BACKLOG_BYTES => return,
            Self::Merges if options.all_kinds || ppm(prng, 400_000) => Kind::Rot,
            Self::Merges => return,
            Self::Multikey => Kind::Partition,
            // With earlier retirement the damaged replica could be the only one.
            Self::Backlogs => {
                shape.knobs.backlog_bytes = BACKLOG_BYTES;
                Kind::Partition
            }
            Self::Collections => {
                shape.knobs.memory_bytes = 12 << 10;
                // The final reads of thousands of elements must be prompt too.
                shape.knobs.load_pairs = shape.knobs.load_pairs.max(100);
                Kind::Partition
            }
            // Retirement drops a flush, and a full backlog stops the writes that fill a cache.
            Self::Flushes | Self::Cache(_) => {
                shape.knobs.backlog_bytes = BACKLOG_BYTES;
                Kind::Partition
            }
            Self::Prolonged => {
                shape.knobs.backlog_bytes = magnitude(prng, 1 << 10, 4 << 10);
                Kind::Partition
            }
            // A replica whose peers are all retired has no other clock to wait for.
            Self::Clocks => {
                (shape.knobs.backlog_bytes, shape.knobs.stale_turns) = (BACKLOG_BYTES, false);
                Kind::Clock
            }
        };
        if options.kinds.contains(&needed) && !shape.kinds.contains(&needed) {
            shape.kinds.push(needed);
            shape.kinds.sort_unstable();
        }
    }

    /// Draws the warm-up time. Without one, the first partition often comes while there is only one
    /// replica and the keys are still in the strong space.
    pub(crate) fn draw_warm_up(self, seed: u64, shape: &Shape) -> Micros {
        let warms_up = match self {
            _ if shape.has_wide_damage => true,
            Self::Merges => shape.kinds.contains(&Kind::Rot),
            Self::Backlogs => true,
            _ => ppm(&mut part(seed, 76), 800_000),
        };
        if warms_up { WARM_UP_US } else { 0 }
    }

    /// Adds bit rot and clock steps. Loads that compare TTLs with the true time get no other wrong clocks.
    pub(crate) fn fit_faults(
        self,
        seed: u64,
        shape: &Shape,
        end: Micros,
        planned: &mut Vec<Planned>,
    ) {
        planned.retain(|planned| match planned.fault {
            Fault::ClockJump { .. } | Fault::ClockDrift { .. } => {
                !matches!(self, Self::Prolonged | Self::Clocks)
            }
            Fault::TimePasses { .. } | Fault::TimersRunOut { .. } => self != Self::Clocks,
            _ => true,
        });
        if matches!(self, Self::Prolonged | Self::Clocks) {
            wrong_clocks::count_sleeps(planned);
        }
        let prng = &mut part(seed, 75);
        if shape.kinds.contains(&Kind::Rot) {
            // The first one that finds every shard replicated takes effect.
            for at in (between(prng, SETUP_US, end / 2)..end).step_by(SECOND as usize) {
                planned.push(Planned { at, fault: crate::fault::draw(prng, Kind::Rot, shape) });
            }
        }
        if shape.has_wide_damage {
            // Each takes effect if every shard is replicated, and the last one is repaired.
            for at in (SETUP_US..end).step_by(SECOND as usize / 2) {
                let mut fault = crate::fault::draw_wide_damage(prng, shape);
                if let Fault::RotEverywhere { down_us, .. } = &mut fault
                    && shape.relaxed
                {
                    *down_us = 0;
                }
                planned.push(Planned { at, fault });
            }
        }
        if self == Self::Backlogs {
            // The first one that finds stored batches takes effect.
            for at in (SETUP_US..end).step_by(SECOND as usize / 10) {
                let (node, seed) = (prng.below(shape.nodes as u64) as usize, prng.next_u64());
                planned.push(Planned { at, fault: Fault::RotBacklog { node, seed } });
            }
        }
        let steps = self == Self::Clocks || self == Self::Merges && ppm(prng, 300_000);
        if steps && shape.kinds.contains(&Kind::Clock) {
            planned.extend(wrong_clocks::draw_steps(prng, shape, SETUP_US, end));
        }
    }
}
