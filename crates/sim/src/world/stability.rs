//! Distance is not a fault: a healthy static cluster keeps its links, its leaders and its prepared
//! transactions, however far apart its nodes are.

use super::World;
use quorate_base::rare::RarePath;

impl World {
    pub(super) fn check_stability(&mut self) {
        let shape = &self.shape;
        if shape.wan.is_none() || !self.faults.is_empty() || shape.grows || shape.clones {
            return;
        }
        let mut reached = self.reached.clone();
        let processes = self.machines.iter().flat_map(|machine| &machine.process);
        for slot in processes.flat_map(|process| &process.slots) {
            reached.add(&slot.worker.reached());
        }
        let transfers = reached.count(RarePath::TransferAccepted);
        let symptoms = [
            ("links timed out", reached.count(RarePath::LinkSilent)),
            (
                "leaders were deposed",
                reached.count(RarePath::LeadershipLost).saturating_sub(transfers),
            ),
            ("prepared transactions timed out", reached.count(RarePath::TransactionVoid)),
        ];
        if let Some((what, count)) = symptoms.into_iter().find(|(_, count)| *count > 0) {
            self.violate(format!("stability: {count} {what} although there was no fault"));
        }
    }
}
