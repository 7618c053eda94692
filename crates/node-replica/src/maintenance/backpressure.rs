//! Makes clients' writes wait while too much of the memory is unflushed, and so cannot be unloaded.

use quorate_base::Millis;
use quorate_protocol::ids::WorkerId;
use std::collections::BTreeSet;

/// How long writes wait for the next flush, which may lack a quorum that they do not need.
/// At the bound: they continue until a flush completes.
const STALLED_MS: Millis = 2_000;

/// Which workers are behind with their flushes.
#[derive(Debug, Default)]
pub struct Backpressure {
    /// Since when this worker has been over its limit without completing a flush.
    over_since: Option<Millis>,
    behind: BTreeSet<WorkerId>,
    has_held: bool,
}

impl Backpressure {
    #[inline]
    pub fn holds_writes(&self) -> bool {
        self.has_held
    }

    /// Returns true once, when the held writes may continue.
    #[inline]
    pub fn take_release(&mut self) -> bool {
        self.has_held && self.behind.is_empty() && std::mem::take(&mut self.has_held)
    }

    /// Returns whether that is news.
    pub fn set_behind(&mut self, worker: WorkerId, is_behind: bool) -> bool {
        self.has_held |= is_behind;
        if is_behind { self.behind.insert(worker) } else { self.behind.remove(&worker) }
    }

    /// Returns whether writes should wait for this worker.
    pub(super) fn update(&mut self, now: Millis, is_over: bool) -> bool {
        self.over_since = is_over.then(|| self.over_since.unwrap_or(now));
        self.over_since.is_some_and(|since| now < since + STALLED_MS)
    }

    pub(super) fn on_flushed(&mut self) {
        self.over_since = None;
    }
}
