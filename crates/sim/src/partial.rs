//! Partial partitions: only one node, the hub, reaches a quorum, and its log is stale.
//!
//! ```text
//!   a ─ b           a   b            a     b
//!   │ ╳ │   hub     │   │               ╲ ╱          star: all reach the hub only
//!   c ─ d           c   d            c ─ hub ─ d     chain: the hub is in the middle
//!   the hub is cut off, and      first all are isolated briefly: a surviving leader would
//!   the others keep writing      bring the hub up to date
//! ```
//!
//! With Raft elections no shard has a leader until the partition heals; with Paxos the hub leads.

use crate::chance::{between, magnitude, one, ppm};
use crate::fault::{Fault, Planned};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;

/// With fewer nodes the old leader and the hub are a majority.
pub(crate) const NODES_MIN: usize = 4;

/// Draws partial partitions for a run that lasts until `end`.
pub(crate) fn schedule(prng: &mut Prng, shape: &Shape, end: Micros) -> Vec<Planned> {
    let mut planned = Vec::new();
    let mut at = between(prng, SECOND, 3 * SECOND);
    while at < end {
        let mut nodes: Vec<usize> = (0..shape.nodes).collect();
        for left in (1..nodes.len()).rev() {
            nodes.swap(left, prng.below(left as u64 + 1) as usize);
        }
        let hub = nodes[nodes.len() / 2];
        let partition_us = between(prng, 300 * MILLISECOND, 2 * SECOND);
        let pairs = nodes.iter().filter(|&&a| a != hub).flat_map(|&a| [(a, hub), (hub, a)]);
        let fault = Fault::Cut { pairs: pairs.collect(), for_us: partition_us };
        planned.push(Planned { at, fault });
        at += partition_us;
        let alone_us = between(prng, 1_200 * MILLISECOND, 1_600 * MILLISECOND);
        let fault = Fault::Cut { pairs: shape.pairs().collect(), for_us: alone_us };
        planned.push(Planned { at, fault });
        at += alone_us;
        if ppm(prng, 300_000) {
            let others: Vec<usize> = nodes.iter().copied().filter(|node| *node != hub).collect();
            let (node, down_us) = (one(prng, &others), between(prng, SECOND, 4 * SECOND));
            planned.push(Planned { at, fault: Fault::Kill { node, down_us } });
        }
        let for_us = between(prng, 3 * SECOND, 6 * SECOND);
        let fault = if ppm(prng, 700_000) {
            Fault::Star { hub, for_us }
        } else {
            let neighbours = |a: usize, b: usize| nodes.windows(2).any(|pair| *pair == [a, b]);
            let far = |&(a, b): &(usize, usize)| !neighbours(a, b) && !neighbours(b, a);
            Fault::Cut { pairs: shape.pairs().filter(far).collect(), for_us }
        };
        planned.push(Planned { at, fault });
        at += for_us + magnitude(prng, 500 * MILLISECOND, 4 * SECOND);
    }
    planned.retain(|planned| planned.at < end);
    planned
}
