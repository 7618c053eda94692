//! Measures each node's share of the writes, from the counters in its status.

use crate::lab::Error;
use crate::lab::bench::Bench;
use crate::queue::MILLISECOND;

/// Writes to each shard in one measurement.
const WRITES: usize = 10;

/// What the nodes did for a batch of writes that was spread evenly over the shards.
pub(super) struct Work {
    writes: u64,
    /// By node: the commands that it executed, and the entries that it appended to its logs.
    nodes: Vec<[u64; 2]>,
}

impl Work {
    /// Writes next to each of `keys`, one per shard. No load may be running.
    pub(super) fn measure(bench: &mut Bench, keys: &[String]) -> Result<Self, Error> {
        let before = counters(bench, keys.len());
        let writes = WRITES * keys.len();
        for key in keys.iter().cycle().take(writes) {
            bench.peek(0, &format!("INCR {{{key}}}:work"))?;
        }
        // Followers outside the quorum may lag.
        bench.run_for(2 * bench.latency() + 10 * MILLISECOND);
        let pairs = counters(bench, keys.len()).into_iter().zip(before);
        let nodes = pairs.map(|(now, then)| [0, 1].map(|nth| now[nth].saturating_sub(then[nth])));
        Ok(Self { writes: writes as u64, nodes: nodes.collect() })
    }

    /// Formats how the shares that a node executes and stores have changed.
    pub(super) fn cells(&self, before: &Self, node: usize) -> [String; 2] {
        [0, 1].map(|nth| format!("{}% → {}%", before.percent(node, nth), self.percent(node, nth)))
    }

    /// Describes the largest shares, which limit the cluster's throughput.
    pub(super) fn compare(&self, before: &Self) -> String {
        format!(
            "A write is executed by its shard's leader and stored by each replica, so the busiest \
             node limits throughput. Of {} test writes, spread evenly over the shards, a node now \
             executes at most {}% and stores at most {}%. Before the join, that was {}% and {}%.",
            self.writes,
            self.largest(0),
            self.largest(1),
            before.largest(0),
            before.largest(1)
        )
    }

    fn largest(&self, nth: usize) -> u64 {
        (0..self.nodes.len()).map(|node| self.percent(node, nth)).max().unwrap_or(0)
    }

    fn percent(&self, node: usize, nth: usize) -> u64 {
        (100 * self.nodes[node][nth] + self.writes / 2) / self.writes
    }
}

fn counters(bench: &Bench, shards: usize) -> Vec<[u64; 2]> {
    let of_node = |node| {
        let all = bench.cluster.status(node).into_iter().flat_map(|status| status.shards);
        let data = all.filter(|it| (it.shard as usize) < shards);
        data.fold([0, 0], |[commands, entries], it| [commands + it.commands, entries + it.last])
    };
    (0..bench.cluster.nodes()).map(of_node).collect()
}
