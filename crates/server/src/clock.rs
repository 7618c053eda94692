//! The clocks of the machine, and which of them counts what.
//!
//! | what | clock | while the machine sleeps |
//! |---|---|---|
//! | what nodes agree on by time: leases, promises, elections, links, time limits of clients | [`Clock`], `mono` | goes on, as the other nodes do |
//! | expiry of keys, `TIME` | [`Clock`], `wall` | goes on |
//! | how long work takes: syncs, flushes, scripts | [`std::time::Instant`] | stands still, as the work does |
//! | timers of the runtime | the same | stand still, so who waits long looks at [`Clock`] now and then |

use quorate_node::Time;
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime};

/// Counts from some moment on, and while the machine sleeps. (On macOS the monotonic clock does, unlike
/// the one behind `Instant`.)
#[cfg(any(target_os = "linux", target_os = "android"))]
const SLEEPLESS: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const SLEEPLESS: ClockId = ClockId::Monotonic;

/// Reads both clocks.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    started: Duration,
}

impl Clock {
    /// A clock whose monotonic part begins now.
    pub(crate) fn start() -> Self {
        Self { started: sleepless() }
    }

    pub(crate) fn now(self) -> Time {
        let mono = sleepless().saturating_sub(self.started);
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Time::from_us(wall.map_or(0, |d| d.as_micros() as u64), mono.as_micros() as u64)
    }
}

fn sleepless() -> Duration {
    let time = clock_gettime(SLEEPLESS);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
