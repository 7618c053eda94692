//! Periodic checks of the replicas' state.

use super::{What, World};
use crate::queue::{MILLISECOND, Micros};
use quorate_base::rare::RarePath;

const EVERY: Micros = 50 * MILLISECOND;

impl World {
    pub(crate) fn inspect(&mut self) {
        for node in 0..self.shape.nodes {
            let Some(process) = &self.machines[node].process else { continue };
            let mut sound = true;
            for view in process.slots.iter().flat_map(|slot| slot.worker.replicas()) {
                sound &=
                    view.serving && !view.lost && (view.leader.is_some() || view.copy.is_some());
            }
            sound &= process.store.tables().iter().all(|table| !table.is_damaged());
            if sound && self.machines[node].damaged {
                self.machines[node].late_reports = process.store.tables().len();
                self.machines[node].damaged = false;
                self.reached.mark(RarePath::NodeRepaired);
            }
        }
        self.scrub();
        self.note_views();
        self.watch_promptness();
        self.watch_cache_size();
        self.watch_verdict();
        self.rotate();
        self.settle_dispute();
        self.queue.push(self.now + EVERY, What::Inspect);
    }

    /// After the faults, acts as the operator whom a node asks to correct the clocks.
    fn settle_dispute(&mut self) {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        if !self.healed
            || !processes.flat_map(|it| &it.slots).any(|it| it.worker.is_time_disputed())
        {
            return;
        }
        let now = self.now;
        let latest = self.machines.iter().map(|it| it.clock.read(now).wall_us).max().unwrap_or(0);
        for machine in &mut self.machines {
            machine.clock.jump(now, (latest - machine.clock.read(now).wall_us) as i64);
        }
    }

    /// Checks every replica's leadership and commit index. Runs periodically and before each fault.
    pub(crate) fn note_views(&mut self) {
        let machines = self.machines[..self.shape.nodes].iter().enumerate();
        let slots = machines.flat_map(|(node, machine)| {
            machine.process.iter().flat_map(move |p| p.slots.iter().map(move |slot| (node, slot)))
        });
        let mut views = slots
            .flat_map(|(node, slot)| slot.worker.replicas().into_iter().map(move |v| (node, v)));
        let noted = views.try_for_each(|(node, view)| self.agreement.on_view(node, &view));
        if let Err(broken) = noted {
            self.violate(broken);
        }
    }

    /// Describes stopped nodes and unhealthy replicas for a failure report.
    pub(crate) fn troubles(&self) -> String {
        let mut out = String::new();
        for (node, machine) in self.machines.iter().enumerate() {
            let Some(process) = &machine.process else {
                out += &format!("; node {} is down", node + 1);
                continue;
            };
            for view in process.slots.iter().flat_map(|slot| slot.worker.replicas()) {
                if !view.serving || view.lost || view.leader.is_none() && view.copy.is_none() {
                    out += &format!("; node {}: {view:?}", node + 1);
                }
            }
        }
        out
    }

    /// Collects the rare paths that a process reached, before it ends.
    pub(crate) fn collect_reached(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else { return };
        process.slots.iter().for_each(|slot| self.reached.add(&slot.worker.reached()));
    }
}
