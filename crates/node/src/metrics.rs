//! Everything that a worker measures.

pub(crate) mod calls;

use crate::metrics::calls::Calls;
use crate::server_commands::slowlog::SlowLog;
use quorate_cluster::stats::spikes::Spikes;
use quorate_cluster::stats::{Recent, Stats};
use quorate_protocol::ids::Time;

/// The counters and logs behind `INFO`, `SLOWLOG`, `LATENCY` and the status report.
#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) stats: Stats,
    pub(crate) recent: Recent,
    pub(crate) calls: Calls,
    pub(crate) slow_log: SlowLog,
    pub(crate) spikes: Spikes,
    /// The time of the worker's first event.
    pub(crate) started: Time,
}

impl Metrics {
    /// Counts an error reply, given without the leading `-`.
    pub(crate) fn count_error(&mut self, text: &[u8]) {
        self.stats.errors += 1;
        self.calls.error(text);
    }
}
