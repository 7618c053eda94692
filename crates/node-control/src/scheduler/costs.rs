//! What shards cost over minutes.
//!
//! Each leader measures in windows of its own, so the reports of an even load differ while that load
//! changes. Balancing therefore uses moving averages, which all advance at the same moments.

use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_placement::{Usage, WORKER_COST, nominal_cost};
use quorate_protocol::ids::{WorkerId, home};
use quorate_protocol::peer::placement::Report;
use std::collections::BTreeMap;

/// The time constant of the averages, in load windows.
const MEAN_WINDOWS: u64 = 6;

/// How many windows an imbalance must outlast the moves of leaders before replicas are copied for it.
const UNEVEN_WINDOWS: u64 = 12;

#[derive(Debug, Default)]
pub(crate) struct CostHistory {
    means: BTreeMap<ShardId, u64>,
    updated_at: Millis,
    uneven_since: Option<Millis>,
}

impl CostHistory {
    /// Advances the averages. That of a shard whose keys have changed starts again.
    pub(crate) fn update(
        &mut self,
        reports: &BTreeMap<ShardId, Report>,
        has_same_keys: impl Fn(ShardId) -> bool,
        (now, window): (Millis, Millis),
    ) {
        let (passed, span) =
            (now.saturating_sub(self.updated_at).min(window), MEAN_WINDOWS * window.max(1));
        let mean = |(&shard, report): (&ShardId, &Report)| {
            let new = report
                .work
                .map_or_else(|| nominal_cost(report.load).min(WORKER_COST), |it| it.cost);
            let old =
                self.means.get(&shard).copied().filter(|_| has_same_keys(shard)).unwrap_or(new);
            (shard, (old * (span - passed) + new * passed) / span)
        };
        (self.means, self.updated_at) = (reports.iter().map(mean).collect(), now);
    }

    pub(crate) fn usage(&self, report: &Report) -> Usage {
        Usage {
            workers: report.work.map_or(0, |it| it.workers).max(1),
            cost: self.means.get(&report.shard).copied().unwrap_or(0),
        }
    }

    /// Returns the cost of each worker of the nodes that lead a shard.
    pub(crate) fn by_worker(
        &self,
        reports: &BTreeMap<ShardId, Report>,
    ) -> BTreeMap<NodeId, Vec<u64>> {
        let mut all = BTreeMap::<_, Vec<(u64, u64)>>::new();
        for report in reports.values() {
            let (usage, workers) = (self.usage(report), all.entry(report.leader).or_default());
            workers.resize(usage.workers.into(), (0, 0));
            let (led, percent) = &mut workers[usize::from(home(report.shard, usage.workers))];
            *led += usage.cost;
            *percent = report.work.map_or(0, |it| u64::from(it.worker_percent)).max(*percent);
        }
        // A new leader has not measured its worker yet.
        let cost = |(led, percent): (u64, u64)| led.max(percent * WORKER_COST / 100);
        all.into_iter()
            .map(|(node, workers)| (node, workers.into_iter().map(cost).collect()))
            .collect()
    }

    /// Returns the workers, the one with the least cost over all nodes first. Among equals, `next` is first.
    pub(crate) fn idlest_workers(&self, workers: WorkerId, next: WorkerId) -> Vec<WorkerId> {
        let mut costs = vec![0; workers.into()];
        self.means
            .iter()
            .for_each(|(shard, cost)| costs[usize::from(home(*shard, workers))] += cost);
        let mut all = Vec::from_iter((next..workers).chain(0..next));
        all.sort_by_key(|it| costs[usize::from(*it)] * 10 / WORKER_COST);
        all
    }

    pub(crate) fn note_imbalance(&mut self, is_uneven: bool, now: Millis) {
        self.uneven_since = self.uneven_since.or(Some(now)).filter(|_| is_uneven);
    }

    pub(crate) fn has_lasting_imbalance(&self, window: Millis) -> bool {
        self.uneven_since.is_some_and(|since| self.updated_at >= since + UNEVEN_WINDOWS * window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_placement::Work;

    #[test]
    fn bursts_that_are_measured_at_different_times_cost_about_the_same() {
        let mut history = CostHistory::default();
        for second in 0..600 {
            let report = |shard| {
                let cost = (second / 10 + u64::from(shard)) % 2 * WORKER_COST;
                (
                    shard,
                    Report {
                        shard,
                        work: Some(Work { cost, ..Work::default() }),
                        ..Report::default()
                    },
                )
            };
            history.update(&[0, 2, 3].map(report).into(), |_| true, (second, 10));
            history.note_imbalance(second != 100, second);
            assert_eq!(history.has_lasting_imbalance(10), second > 220);
        }
        assert!(history.means[&2].abs_diff(history.means[&3]) < WORKER_COST / 10);
        assert_eq!(history.idlest_workers(3, 0), [1, 2, 0]);
    }
}
