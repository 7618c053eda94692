//! Starts a clone of a node's data directory on the cluster's network, as an operator testing a
//! backup might. The cluster must be unaffected.
//!
//! The disks are cloned after a process has ended. The clone starts once the original has restarted
//! and met all its peers; before that the two would be indistinguishable. Sometimes the cloned disks
//! replace the original's instead, and the node must catch up by itself.

use super::{What, World};
use crate::chance::{between, part, ppm};
use crate::machine::{End, Machine, Rollback};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::trace::NoteKind;
use quorate_base::Prng;
use quorate_base::ids::NodeId;

/// How often starting or stopping a clone is considered.
const EVERY: Micros = 100 * MILLISECOND;

/// The pending or running clone.
pub(crate) struct Clones {
    prng: Prng,
    backup: Option<Machine>,
    /// When the running clone is stopped.
    ends_at: Micros,
    /// The sessions up to this one began before it started.
    earlier_session: u64,
}

impl Clones {
    pub(crate) fn new(seed: u64) -> Self {
        Self { prng: part(seed, 20), backup: None, ends_at: 0, earlier_session: 0 }
    }
}

impl World {
    /// Returns the index of the clone's machine, which follows those of the nodes.
    fn clone_index(&self) -> usize {
        self.shape.nodes
    }

    /// Whether a machine runs a clone.
    pub(crate) fn is_clone(&self, machine: usize) -> bool {
        machine >= self.shape.nodes
    }

    /// Whether a session of `machine` is that of an earlier clone, which may have been of another node.
    pub(super) fn is_of_earlier_clone(&self, machine: usize, session: u64) -> bool {
        self.is_clone(machine)
            && self.clones.as_ref().is_some_and(|it| session <= it.earlier_session)
    }

    /// Returns the node id that a machine claims.
    pub(crate) fn id(&self, machine: usize) -> NodeId {
        self.machines[machine].id()
    }

    /// Whether `machine` dials `other`. A clone always dials; a real one announces its address, so
    /// the direction does not matter.
    pub(crate) fn is_dialler(&self, machine: usize, other: usize) -> bool {
        if self.is_clone(machine) {
            self.id(machine) != self.id(other)
        } else {
            machine < other && !self.is_clone(other)
        }
    }

    /// Sometimes clones the disks of a node that has just stopped.
    pub(crate) fn back_up(&mut self, node: usize) {
        let is_clone = self.is_clone(node);
        let Some(clones) = self.clones.as_mut().filter(|_| !is_clone) else { return };
        let is_current = self.machines[node].rollback.is_none();
        if clones.backup.is_none() && is_current && ppm(&mut clones.prng, 700_000) {
            clones.backup = Some(self.machines[node].clone_disks());
        }
    }

    /// Starts or stops a clone when due.
    pub(crate) fn tick_clone(&mut self) {
        let (now, at) = (self.now, self.clone_index());
        self.queue.push(now + EVERY, What::TickClone);
        let is_running = self.machines[at].process.is_some();
        let is_met = self.clones.as_ref().and_then(|c| c.backup.as_ref()).is_some_and(|backup| {
            let original = &self.machines[backup.index];
            let others = &self.machines[..at];
            let mut others = others.iter().filter(|other| other.index != original.index);
            original.process.is_some() && others.all(|other| other.has_met(original))
        });
        let Some(clones) = &mut self.clones else { return };
        if is_running {
            if now >= clones.ends_at {
                self.stop_clone();
            }
        } else if is_met && !self.healed {
            let backup = clones.backup.take().expect("`is_met` implies a backup");
            let node = backup.index;
            clones.ends_at = now + between(&mut clones.prng, SECOND, 5 * SECOND);
            if ppm(&mut clones.prng, 400_000) && self.may_damage(node) {
                return self.roll_back(node, backup);
            }
            self.clones.as_mut().expect("it has clones").earlier_session = self.net.last_session();
            *self.happened.entry("cloned nodes started").or_default() += 1;
            let what = format!("a clone of node {} starts", node + 1);
            self.trace.record(now, || NoteKind::Fault { node: None, what });
            // Ignore events scheduled for the previous clone.
            let life = self.machines[at].life + 1;
            self.machines[at] = backup;
            self.machines[at].life = life;
            self.plan_start(at, MILLISECOND);
        }
    }

    fn roll_back(&mut self, node: usize, backup: Machine) {
        *self.happened.entry("rolled-back volume").or_default() += 1;
        let what = format!("the volume of node {} is rolled back", node + 1);
        self.trace.record(self.now, || NoteKind::Fault { node: Some(node), what });
        self.note_views();
        self.witness.on_lost(node);
        self.stop(node, End::PowerLoss, EVERY);
        self.machines[node].roll_back(backup);
    }

    /// Restarts a rejected process as the server does. A clone is not at the node's address.
    pub(super) fn catch_up_if_rolled_back(&mut self, node: usize) {
        if self.is_clone(node) || !self.machines[node].starts.seems_rolled_back(self.shape.nodes) {
            return;
        }
        let peers = (0..self.shape.nodes).filter(|peer| *peer != node).map(|peer| self.id(peer));
        let starts = self.machines[node].starts.clone();
        let rollback = starts.rollback(self.now / MILLISECOND, peers.collect());
        let machine = &mut self.machines[node];
        if machine.rollback.replace(Rollback::Noticed).is_none() {
            return self.violate(format!("node {} takes itself for rolled back", node + 1));
        }
        machine.starts = starts.with_made_up(rollback);
        self.stop(node, End::Killed, 0);
    }

    /// Stops the clone permanently.
    pub(crate) fn stop_clone(&mut self) {
        let at = self.clone_index();
        if at < self.machines.len() {
            self.machines[at].removed = true;
            self.stop(at, End::Killed, 0);
        }
    }
}
