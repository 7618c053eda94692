//! Support for [`Sequential`](crate::load::Sequential) loads.

use super::World;
use super::faults::LAST_MAX;
use crate::load::Conditions;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_node::testing::definitions_version;

/// The deadline for the load's final checks in a healthy cluster.
const ENDING_MAX: Micros = 60 * SECOND;

impl World {
    /// Reports the cluster's state to the load before one of its clients acts.
    pub(super) fn report_conditions(&mut self) {
        if self.clients.load.sequential().is_none() {
            return;
        }
        let members = || self.machines.iter().filter(|machine| self.is_member(machine.index));
        let slots = || members().flat_map(|it| &it.process).flat_map(|process| &process.slots);
        let versions = || slots().map(|slot| definitions_version(&slot.worker));
        let peers = members().count() - 1;
        let conditions = Conditions {
            is_healthy: self.last_fault_at.is_none_or(|at| self.now > at + LAST_MAX)
                && members().all(|machine| machine.process.is_some())
                && slots().all(|slot| slot.sessions.len() == peers),
            last_exit_us: self.last_exit_at,
            definitions: (versions().min().unwrap_or(0), versions().max().unwrap_or(0)),
            is_ending: self.clients.is_ending,
        };
        if let Some(load) = self.clients.load.sequential() {
            load.observe(self.now, conditions);
        }
        if let Some(violation) = self.clients.load.violation() {
            self.violate(violation.to_string());
        }
    }

    /// Lets the load make its last checks.
    pub(super) fn end_sequential(&mut self) {
        self.clients.is_ending = true;
        let end = self.now + ENDING_MAX;
        while self.violation.is_none()
            && self.clients.load.sequential().is_some_and(|it| !it.is_done())
        {
            if self.now >= end {
                return self.violate(format!(
                    "liveness: the load did not finish within {} s after the faults ended{}",
                    ENDING_MAX / SECOND,
                    self.troubles()
                ));
            }
            self.run_until(self.now + 50 * MILLISECOND);
        }
    }
}
