//! The production dashboard for simulated nodes. Each sees only what a real node would.

use crate::cluster::{NODES, is_active};
use crate::faults::Node;
use quorate_dashboard::{Observer, Recorder, View};
use quorate_sim::manual::ManualCluster;
use quorate_sim::{Micros, SECOND};

/// The dashboard state of every node.
#[derive(Default)]
pub(crate) struct Watch {
    /// By node.
    recorders: [Recorder; NODES.len()],
    observers: [Observer; NODES.len()],
    next_at: Micros,
}

impl Watch {
    /// Records each active node's status once per second.
    pub(crate) fn record(&mut self, sim: &ManualCluster) {
        for node in (0..NODES.len()).filter(|node| !sim.condition(*node).runs) {
            self.forget(node);
        }
        if sim.now() < self.next_at {
            return;
        }
        self.next_at = (sim.now() + 1).next_multiple_of(SECOND);
        for node in (0..NODES.len()).filter(|node| is_active(sim, *node)) {
            if let Some(status) = sim.status(node) {
                self.recorders[node].note(&status);
            }
        }
    }

    /// Returns a node's dashboard view, or `None` if it would not answer.
    pub(crate) fn view(&mut self, sim: &ManualCluster, Node(from): Node) -> Option<View> {
        let observer = &mut self.observers[from];
        let report = |node: usize| {
            let status = sim.status(node).filter(|_| is_active(sim, node))?;
            let known = observer.cursor(status.node);
            Some(self.recorders[node].report(status, &known))
        };
        let own = sim.status(from)?;
        let linked = own.peers.iter().filter(|peer| peer.up).map(|peer| peer.node as usize - 1);
        let others = linked.filter(|node| !sim.is_cut(from, *node)).filter_map(report).collect();
        let report = report(from)?;
        Some(observer.view(own.time_ms, report, others))
    }

    /// Drops a node's history, which does not outlive its process.
    fn forget(&mut self, node: usize) {
        (self.recorders[node], self.observers[node]) = Default::default();
    }
}
