//! A rolling upgrade. Nodes start at an older feature level and restart one at a time at the
//! newest. New features are enabled once the cluster map shows that all nodes support them.

use super::{What, World};
use crate::chance::{between, magnitude, one, part};
use crate::machine::{End, Input};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;
use quorate_cluster::LEVEL;

/// The progress of the upgrade.
#[derive(Debug)]
pub(crate) struct Upgrade {
    prng: Prng,
    pub(crate) begins_at: Micros,
    /// The longest time allowed for a shutdown, and between two nodes.
    pause: Micros,
    /// The node that is shutting down.
    stopping: Option<usize>,
}

impl Upgrade {
    pub(crate) fn new(seed: u64, shape: &Shape) -> Self {
        let mut prng = part(seed, 16);
        // An eventual space is to be in use before, during and after the upgrade.
        let (earliest, latest, pause_max) = match shape.eventual {
            Some(_) => (3 * SECOND, 7 * SECOND, SECOND / 2),
            None => (SECOND, 10 * SECOND, 4 * SECOND),
        };
        Self {
            begins_at: shape.warm_up_us() + magnitude(&mut prng, earliest, latest),
            pause: magnitude(&mut prng, 20 * MILLISECOND, pause_max),
            prng,
            stopping: None,
        }
    }
}

impl World {
    /// Restarts the stopping node at the newest level, or asks the next node to shut down.
    pub(crate) fn upgrade(&mut self) {
        if let Some(node) = self.upgrade.stopping.take() {
            self.machines[node].level = LEVEL;
            self.stop(node, End::Killed, 0);
        } else {
            let old = self.machines.iter().filter(|machine| machine.level < LEVEL);
            let old: Vec<usize> = old.map(|machine| machine.index).collect();
            if old.is_empty() {
                return;
            }
            let node = one(&mut self.upgrade.prng, &old);
            self.upgrade.stopping = Some(node);
            self.deliver_all(node, || Input::Shutdown);
        }
        let after = between(&mut self.upgrade.prng, 1, self.upgrade.pause);
        self.queue.push(self.now + after, What::Upgrade);
    }
}
