//! Starts a clone of a node's data directory on the cluster's network, as an operator testing a
//! backup might. The cluster must be unaffected.
//!
//! The disks are cloned after a process has ended. The clone starts once the original has restarted
//! and met all its peers; before that the two would be indistinguishable.

use super::{What, World};
use crate::chance::{between, part, ppm};
use crate::machine::{End, Machine};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::trace::Told;
use quorate_base::Prng;
use quorate_base::ids::NodeId;

/// How often starting or stopping a clone is considered.
const EVERY: Micros = 100 * MILLISECOND;

/// The pending or running clone.
pub(crate) struct Copies {
    prng: Prng,
    backup: Option<Machine>,
    /// When the running clone is stopped.
    ends_at: Micros,
}

impl Copies {
    pub(crate) fn new(seed: u64) -> Self {
        Self { prng: part(seed, 20), backup: None, ends_at: 0 }
    }
}

impl World {
    /// Returns the index of the clone's machine, which follows those of the nodes.
    fn copy_at(&self) -> usize {
        self.shape.nodes
    }

    /// Whether a machine runs a clone.
    pub(crate) fn is_copy(&self, machine: usize) -> bool {
        machine >= self.shape.nodes
    }

    /// Returns the node id that a machine claims.
    pub(crate) fn id(&self, machine: usize) -> NodeId {
        self.machines[machine].id()
    }

    /// Whether `machine` dials `other`. A clone always dials; a real one announces its address, so
    /// the direction does not matter.
    pub(crate) fn is_dialler(&self, machine: usize, other: usize) -> bool {
        if self.is_copy(machine) {
            self.id(machine) != self.id(other)
        } else {
            machine < other && !self.is_copy(other)
        }
    }

    /// Sometimes clones the disks of a node that has just stopped.
    pub(crate) fn back_up(&mut self, node: usize) {
        let is_copy = self.is_copy(node);
        let Some(copies) = self.copies.as_mut().filter(|_| !is_copy) else { return };
        if copies.backup.is_none() && ppm(&mut copies.prng, 700_000) {
            copies.backup = Some(self.machines[node].copy());
        }
    }

    /// Starts or stops a clone when due.
    pub(crate) fn try_backup(&mut self) {
        let (now, at) = (self.now, self.copy_at());
        self.queue.push(now + EVERY, What::TryBackup);
        let is_running = self.machines[at].process.is_some();
        let is_met = self.copies.as_ref().and_then(|c| c.backup.as_ref()).is_some_and(|backup| {
            let original = &self.machines[backup.index];
            let others = &self.machines[..at];
            let mut others = others.iter().filter(|other| other.index != original.index);
            original.process.is_some() && others.all(|other| other.has_met(original))
        });
        let Some(copies) = &mut self.copies else { return };
        if is_running {
            if now >= copies.ends_at {
                self.end_copy();
            }
        } else if is_met && !self.healed {
            let backup = copies.backup.take().expect("`is_met` implies a backup");
            copies.ends_at = now + between(&mut copies.prng, SECOND, 5 * SECOND);
            *self.happened.entry("cloned nodes started").or_default() += 1;
            let what = format!("a clone of node {} starts", backup.index + 1);
            self.trace.tell(now, || Told::Fault { node: None, what });
            // Ignore events scheduled for the previous clone.
            let life = self.machines[at].life + 1;
            self.machines[at] = backup;
            self.machines[at].life = life;
            self.plan_start(at, MILLISECOND);
        }
    }

    /// Stops the clone permanently.
    pub(crate) fn end_copy(&mut self) {
        let at = self.copy_at();
        if at < self.machines.len() {
            self.machines[at].removed = true;
            self.stop(at, End::Killed, 0);
        }
    }
}
