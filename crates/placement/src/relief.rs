//! Moves leaders away from busy workers.
//!
//! A shard's id decides its worker, so nodes with equal totals can still have one saturated worker
//! and several idle ones. The *excess* is the sum of the squares by which workers exceed [`BUSY_COST`]. Each
//! move here lowers it, and balancing raises it with no transfer, so they do not undo each other.

use crate::planner::Planner;
use crate::{Action, BUSY_COST, Shard, State, Urgency, WORKER_COST};
use std::collections::BTreeMap;

/// The projected cost of the shards that each worker of each site leads.
pub(crate) struct WorkerCosts {
    costs: BTreeMap<(usize, u32), f64>,
    /// Each site's workers. One that leads nothing has not reported them, and counts with one.
    workers: Vec<u16>,
}

impl WorkerCosts {
    pub(crate) fn new(state: &State) -> Self {
        let known = BTreeMap::from_iter(
            state.shards.iter().filter_map(|it| Some((it.leader?, it.usage?.workers))),
        );
        Self {
            costs: BTreeMap::new(),
            workers: state.nodes.iter().map(|it| known.get(&it.id).copied().unwrap_or(1)).collect(),
        }
    }

    fn worker(&self, site: usize, shard: &Shard) -> (usize, u32) {
        // A report can name a node that has just been removed.
        (site, shard.id % u32::from(self.workers.get(site).copied().unwrap_or(1)))
    }

    pub(crate) fn add(&mut self, site: usize, shard: &Shard, times: f64) {
        if let Some(usage) = shard.usage {
            *self.costs.entry(self.worker(site, shard)).or_default() += usage.cost as f64 * times;
        }
    }

    pub(crate) fn mean(&self) -> f64 {
        self.costs.values().sum::<f64>() / self.workers.iter().copied().map(f64::from).sum::<f64>()
    }

    /// Returns the cost of the worker that runs `shard` at `site`.
    fn at(&self, site: usize, shard: &Shard) -> f64 {
        self.costs.get(&self.worker(site, shard)).copied().unwrap_or(0.0)
    }

    /// Whether a transfer would raise the excess.
    pub(crate) fn would_overload(&self, shard: &Shard, from: usize, to: usize) -> bool {
        shard.usage.is_some_and(|it| {
            self.at(to, shard) + it.cost as f64 > self.at(from, shard).max(BUSY_COST as f64)
        })
    }
}

impl Planner<'_> {
    pub(crate) fn relieve_workers(&mut self) {
        for at in 0..self.state.shards.len() {
            let shard = self.shard(at);
            // Each transfer delays requests, so it must move a noticeable cost.
            let is_worth =
                shard.usage.is_some_and(|it| it.cost >= WORKER_COST / 20) && !shard.was_rebalanced;
            if !is_worth || !self.is_movable(at) || self.home_region(at).is_some() {
                continue;
            }
            let from = self.leader(at).expect("a movable shard has a leader");
            let cost = |site| self.workers.at(site, shard);
            let fit = self.fit_to_lead(at, from).filter(|to| self.admit_transfers_of(*to).is_ok());
            let Some(to) = fit.min_by(|a, b| cost(*a).total_cmp(&cost(*b))) else { continue };
            if cost(from) > BUSY_COST as f64
                && cost(to) + (shard.cost() as f64) < cost(from) * (1.0 - self.limits.load_band)
                && self
                    .admit(at, Urgency::Balance)
                    .and_then(|()| self.admit_transfers_of(from))
                    .is_ok()
            {
                let [much, little] = [from, to]
                    .map(|it| format!("{} busy on {}", percent(cost(it)), self.node_label(it)));
                let action = Action::Transfer { from: self.id(from), to: self.id(to) };
                self.issue(
                    at,
                    Urgency::Balance,
                    action,
                    format!("its worker is {much} and {little}"),
                );
            }
        }
    }
}

/// Formats a cost as a share of one worker.
pub(crate) fn percent(cost: f64) -> String {
    format!("{:.0} %", 100.0 * cost / WORKER_COST as f64)
}
