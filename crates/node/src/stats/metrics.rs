//! Everything that a worker measures.

use crate::protocol::ids::Time;
use crate::server_commands::slowlog::SlowLog;
use crate::stats::calls::Calls;
use crate::stats::spikes::Spikes;
use crate::stats::{Recent, Stats};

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
