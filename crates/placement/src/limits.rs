//! The planner's settings and their defaults.

use crate::state::Invalid;
use quorate_base::Millis;

/// A cluster may always move this many shards at once, however few it has.
pub const MOVING_SHARDS_MIN: usize = 4;

/// The default of [`Limits::split_load`].
pub const SPLIT_LOAD: u64 = 20_000;

/// Bounds and thresholds of planning. Shares are fractions of 1.
#[derive(Clone, Debug, PartialEq)]
pub struct Limits {
    /// How long a node must be gone before its replicas are replaced.
    pub repair_after_ms: Millis,
    /// Shard snapshots that a node may send or receive concurrently.
    pub copies_per_node_max: u32,
    /// Leadership transfers that a node may take part in concurrently.
    pub transfers_per_node_max: u32,
    /// Share of all shards that may change concurrently, but at least [`MOVING_SHARDS_MIN`].
    /// Non-urgent moves ([`crate::Urgency::Spread`] and later) may use half of it.
    pub moving_shards_share: f64,
    /// Share of all bytes, counting each shard once, that may be in flight. One shard is always
    /// allowed, and so is [`Self::moving_bytes_min`].
    pub moving_bytes_share: f64,
    /// Bytes that may be in flight however little data the cluster has.
    pub moving_bytes_min: u64,
    /// Share of a disk that a new replica must leave free.
    pub disk_reserve_share: f64,
    /// Allowed difference between two nodes in replicas, leaders and bytes, as a share of the mean.
    pub balance_band: f64,
    /// Allowed difference in load, which fluctuates, as a share of the mean.
    pub load_band: f64,
    /// Lower bound on the mean bytes per unit of weight, so that tiny differences in a nearly empty
    /// cluster cause no moves.
    pub bytes_floor: u64,
    /// Lower bound on the mean cost per node, for the same reason.
    pub cost_floor: u64,
    /// Whether replicas move to even out load. The caller allows it once [`crate::Plan::has_uneven_load`] has lasted.
    pub copies_for_load: bool,
    /// A shard with more bytes is split.
    pub split_bytes: u64,
    /// The requests per second that decide on a split for load; see [`Limits::is_overloaded`].
    pub split_load: u64,
    /// Neighbours are merged only if their combined size is at most this.
    pub merge_bytes: u64,
    /// Neighbours are merged only if their combined requests per second are at most this.
    pub merge_load: u64,
    /// The maximum number of shards in the cluster.
    pub shards_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            repair_after_ms: 300_000,
            copies_per_node_max: 2,
            transfers_per_node_max: 8,
            moving_shards_share: 0.01,
            moving_bytes_share: 0.02,
            moving_bytes_min: 64 << 20,
            disk_reserve_share: 0.1,
            balance_band: 0.1,
            load_band: 0.25,
            bytes_floor: 64 << 20,
            cost_floor: crate::WORKER_COST / 5,
            copies_for_load: true,
            split_bytes: 512 << 20,
            split_load: SPLIT_LOAD,
            merge_bytes: 64 << 20,
            merge_load: 2_000,
            shards_max: 128 * 1024,
        }
    }
}

impl Limits {
    /// Checks that planning converges with these limits.
    pub fn check(&self) -> Result<(), Invalid> {
        let rules = [
            (self.copies_per_node_max > 0, "copies_per_node_max is 0: nothing would ever move"),
            (self.transfers_per_node_max > 0, "transfers_per_node_max is 0: no node could drain"),
            (is_share(self.moving_shards_share), "moving_shards_share must be between 0 and 1"),
            (is_share(self.moving_bytes_share), "moving_bytes_share must be between 0 and 1"),
            (is_share(self.disk_reserve_share), "disk_reserve_share must be between 0 and 1"),
            (self.balance_band > 0.0, "balance_band must be positive"),
            (self.load_band > 0.0, "load_band must be positive"),
            (
                self.split_bytes > 0 && self.split_load > 0,
                "split_bytes and split_load must be positive",
            ),
            // The halves of a split, however uneven, must not be merged again.
            (
                self.merge_bytes <= self.split_bytes / 2,
                "merge_bytes is more than half of split_bytes",
            ),
            (self.merge_load <= self.split_load / 2, "merge_load is more than half of split_load"),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, text)) => Err(Invalid((*text).into())),
            None => Ok(()),
        }
    }
}

fn is_share(value: f64) -> bool {
    (0.0..=1.0).contains(&value)
}
