//! Limits the time for which a batch executes.

/// The target execution time of a batch. Above it, the batch size is halved.
pub(crate) const TOGETHER_MS: u64 = 50;

/// Execution time of a script batch, which blocks its worker.
/// At the bound: the scripts are retried individually.
pub(crate) const TOGETHER_MS_MAX: u64 = 200;

/// Times a batch, if the runtime provides a clock.
pub struct Stopwatch {
    watch: Option<fn() -> u64>,
    begun: u64,
}

impl Stopwatch {
    pub fn new(watch: Option<fn() -> u64>) -> Self {
        Self { watch, begun: watch.map_or(0, |now| now()) }
    }

    fn ms(&self) -> u64 {
        self.watch.map_or(0, |now| now().saturating_sub(self.begun))
    }

    /// Whether a larger batch would still meet the target.
    pub fn is_quick(&self) -> bool {
        self.ms() < TOGETHER_MS
    }

    /// Whether the batch has used up its time.
    pub(crate) fn is_over(&self) -> bool {
        self.ms() > TOGETHER_MS_MAX
    }
}
