//! Everything that a worker measures.

pub mod calls;
pub mod slow_log;

use crate::metrics::calls::Calls;
use crate::metrics::slow_log::SlowLog;
use quorate_cluster::stats::spikes::Spikes;
use quorate_cluster::stats::{Recent, Stats};
use quorate_protocol::ids::Time;

/// The counters and logs behind `INFO`, `SLOWLOG`, `LATENCY` and the status report.
#[derive(Default)]
pub struct Metrics {
    pub stats: Stats,
    pub recent: Recent,
    pub calls: Calls,
    pub slow_log: SlowLog,
    pub spikes: Spikes,
    /// The time of the worker's first event.
    pub started: Time,
}

impl Metrics {
    /// Counts an error reply, given without the leading `-`.
    pub fn count_error(&mut self, text: &[u8]) {
        self.stats.errors += 1;
        self.calls.error(text);
    }
}
