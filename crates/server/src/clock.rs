//! The system clocks and their uses.
//!
//! | use | clock | during suspend |
//! |---|---|---|
//! | leases, promises, elections, links, client timeouts | [`Clock`], `mono` | runs, as the other nodes do |
//! | key expiry, `TIME` | [`Clock`], `wall` | runs |
//! | durations of syncs, flushes and commands | [`std::time::Instant`] | stops, as the work does |
//! | the limit of scripts | the thread's processor time | stops |
//! | tokio timers | `Instant` | stops, so long waits poll [`Clock`] |

use quorate_node::Time;
use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

/// A monotonic clock that runs during suspend. On macOS `CLOCK_MONOTONIC` does, unlike the clock
/// behind `Instant`.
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
    /// Creates a clock whose monotonic time starts at zero.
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

/// Returns the milliseconds since the first call.
pub(crate) fn elapsed_ms() -> u64 {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    STARTED.elapsed().as_millis() as u64
}

/// Returns the milliseconds that this thread has computed. Reading them takes a system call, so that happens
/// at most once per millisecond.
pub(crate) fn computed_ms() -> u64 {
    thread_local!(static LAST: Cell<(u64, u64)> = const { Cell::new((u64::MAX, 0)) });
    let now = elapsed_ms();
    if LAST.get().0 != now {
        LAST.set((now, crate::config::cpu::used_us() / 1_000));
    }
    LAST.get().1
}
