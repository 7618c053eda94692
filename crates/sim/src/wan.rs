//! Far worlds: regions on different continents.
//!
//! Distance, packet loss and narrow links are the normal state of such a world, not faults, so they
//! last for the whole run.

use crate::Options;
use crate::chance::{between, one, part, ppm};
use crate::queue::{MILLISECOND, Micros};
use crate::shape::Shape;

/// The range of one-way latencies between regions.
const ONE_WAY_US: (Micros, Micros) = (20 * MILLISECOND, 200 * MILLISECOND);

/// The quality of the links between regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wan {
    /// The chance that TCP must retransmit a packet.
    pub(crate) loss_ppm: u64,
    /// Bandwidth in bytes per microsecond; 0 is unlimited.
    pub(crate) bytes_us: u64,
}

impl Wan {
    /// Returns the delay of a lost packet: a round trip, and TCP's reordering window of a quarter.
    pub(crate) fn retransmission_us(one_way_us: Micros) -> Micros {
        one_way_us * 5 / 2
    }
}

impl Shape {
    /// Moves the regions apart if `options` asks for that. Some seeds get no faults, because only
    /// a healthy cluster must keep its links and leaders (`world/stability.rs`).
    pub(crate) fn with_far_regions(mut self, seed: u64, options: &Options) -> Self {
        if !options.far {
            return self;
        }
        let mut prng = part(seed, 95);
        let count = one(&mut prng, &[2, 3, 3, 3]).min(self.nodes);
        self.regions = (0..self.nodes).map(|node| node % count).collect();
        self.latency_us = vec![vec![self.latency_us[0][0]; count]; count];
        for (a, b) in (0..count).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let us = between(&mut prng, ONE_WAY_US.0, ONE_WAY_US.1);
            (self.latency_us[a][b], self.latency_us[b][a]) = (us, us);
        }
        self.knobs.jitter = one(&mut prng, &[0, 50, 200]);
        self.wan = Some(Wan {
            loss_ppm: one(&mut prng, &[0, 1_000, 5_000]),
            bytes_us: one(&mut prng, &[0, 5, 30]),
        });
        if !options.all_kinds && ppm(&mut prng, 250_000) {
            self.kinds.clear();
        }
        self
    }
}
