//! Distance is not a fault: a healthy static cluster keeps its links, its leaders and its prepared
//! transactions, however far apart its nodes are.

use super::World;
use crate::queue::{Micros, SECOND};
use quorate_base::rare::{RarePath, Reached};

/// The first elections end within this time. Their candidates may depose each other, at any distance.
pub(super) const FIRST_ELECTIONS_US: Micros = 4 * SECOND;

impl World {
    /// `deposed_at_first` is the result of [`World::deposed_leaders`] after the first elections.
    pub(super) fn check_stability(&mut self, deposed_at_first: u64) {
        let shape = &self.shape;
        if shape.wan.is_none() || !self.faults.is_empty() || shape.grows || shape.clones {
            return;
        }
        let reached = self.reached_so_far();
        let symptoms = [
            ("links timed out", reached.count(RarePath::LinkSilent)),
            ("leaders were deposed", self.deposed_leaders().saturating_sub(deposed_at_first)),
            ("prepared transactions timed out", reached.count(RarePath::TransactionTimedOut)),
        ];
        if let Some((what, count)) = symptoms.into_iter().find(|(_, count)| *count > 0) {
            self.violate(format!("stability: {count} {what} although there was no fault"));
        }
    }

    /// Counts the leaderships that ended without a transfer.
    pub(super) fn deposed_leaders(&self) -> u64 {
        let reached = self.reached_so_far();
        let transfers = reached.count(RarePath::TransferAccepted);
        reached.count(RarePath::LeadershipLost).saturating_sub(transfers)
    }

    fn reached_so_far(&self) -> Reached {
        let mut reached = self.reached.clone();
        let processes = self.machines.iter().flat_map(|machine| &machine.process);
        for slot in processes.flat_map(|process| &process.slots) {
            reached.add(&slot.worker.reached());
        }
        reached
    }
}
