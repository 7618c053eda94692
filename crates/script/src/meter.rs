//! Meters a script's VM instructions, native work and, if there is a clock, time.

use crate::raise::Raised;
use std::cell::Cell;

/// Instructions between two checks of the meter. Kept low because a single instruction can be slow
/// (concatenating long strings, shifting a long table).
pub const CHECK_INSTRUCTIONS: u32 = 200;

/// Why a script was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It reached the instruction limit.
    Instructions,
    /// It reached the time limit.
    Time,
    /// It reached the memory limit.
    Memory,
    /// The host aborted it.
    Host,
}

/// Counts the work of the current run.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    used: Cell<u64>,
    max: Cell<u64>,
    watch: Cell<Option<fn() -> u64>>,
    until_ms: Cell<u64>,
    /// The value of `used` at which to read the clock next.
    check_at: Cell<u64>,
    stopped: Cell<Option<Stop>>,
}

impl Meter {
    /// Resets the meter. `watch` is a clock in milliseconds.
    pub(crate) fn start(&self, max: u64, time_ms: u64, watch: Option<fn() -> u64>) {
        self.used.set(0);
        self.max.set(max);
        self.watch.set(watch);
        self.until_ms.set(watch.map_or(0, |now| now().saturating_add(time_ms)));
        self.check_at.set(0);
        self.stopped.set(None);
    }

    /// Charges `work`, measured in instructions. Fails if the script must stop.
    pub(crate) fn charge(&self, work: u64) -> mlua::Result<()> {
        let used = self.used.get().saturating_add(work);
        self.used.set(used);
        if used > self.max.get() {
            self.stop(Stop::Instructions);
        } else if used >= self.check_at.get() {
            self.check_at.set(used + u64::from(CHECK_INSTRUCTIONS));
            if self.watch.get().is_some_and(|now| now() >= self.until_ms.get()) {
                self.stop(Stop::Time);
            }
        }
        self.check()
    }

    /// Reads the clock, or returns 0 if there is none.
    pub(crate) fn now(&self) -> u64 {
        self.watch.get().map_or(0, |now| now())
    }

    /// Leaves the time since `start` out of the limit.
    pub(crate) fn exclude_since(&self, start: u64) {
        self.until_ms.set(self.until_ms.get().saturating_add(self.now().saturating_sub(start)));
    }

    /// Aborts the script at the next check.
    pub(crate) fn stop(&self, why: Stop) {
        if self.stopped.get().is_none() {
            self.stopped.set(Some(why));
        }
    }

    /// Fails if the script must stop.
    pub(crate) fn check(&self) -> mlua::Result<()> {
        match self.stopped.get() {
            None => Ok(()),
            Some(why) => Err(mlua::Error::external(Raised::Stop(why))),
        }
    }

    pub(crate) fn stopped(&self) -> Option<Stop> {
        self.stopped.get()
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.get()
    }
}
