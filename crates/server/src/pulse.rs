//! Tells the peers that a worker which is silent is busy, not dead.
//!
//! A worker sends no heartbeats during a turn. So another thread watches the turns, and sends a sign of life
//! for each long one that still computes. A worker that waits for a hung disk or a lock computes nothing, and
//! its shards fail over. So do those of a worker that never ends its turn.

use crate::clock::Clock;
use crate::peers::Outboxes;
use quorate_base::Millis;
use quorate_node::{WorkerId, peer};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The interval between signs of life, well below the election timeout.
const INTERVAL: Duration = Duration::from_millis(50);

/// How long a turn may compute, which exceeds the longest script.
/// At the bound: the worker counts as hung.
const TURN_MS_MAX: Millis = 120_000;

/// What the watching thread sees of one worker.
#[derive(Default)]
pub(crate) struct Pulse {
    /// Counts the beginnings and ends of turns, so it is odd during one.
    edges: AtomicU64,
    has_sent: AtomicBool,
    /// The kernel's account of the worker's thread. Without it, every turn seems to compute.
    thread: OnceLock<File>,
}

/// A worker at the previous look.
#[derive(Clone, Copy, Default)]
struct Seen {
    edges: u64,
    since: Millis,
    ticks: u64,
}

impl Pulse {
    /// Must be called by the worker's thread.
    pub(crate) fn attach(&self) {
        if let Ok(file) = File::open("/proc/thread-self/stat") {
            self.thread.get_or_init(|| file);
        }
    }

    #[inline]
    pub(crate) fn begin_turn(&self) {
        self.edges.store(self.edges.load(Relaxed) | 1, Relaxed);
    }

    pub(crate) fn end_turn(&self) {
        self.edges.store((self.edges.load(Relaxed) | 1) + 1, Relaxed);
    }

    /// Returns whether a sign of life was sent since the last call.
    #[inline]
    pub(crate) fn take_sent(&self) -> bool {
        self.has_sent.load(Relaxed) && self.has_sent.swap(false, Relaxed)
    }

    /// Whether the worker is in the same turn as at the previous look, and still computes.
    fn is_busy(&self, seen: &mut Seen, now: Millis) -> bool {
        let edges = self.edges.load(Relaxed);
        if edges != seen.edges || edges.is_multiple_of(2) {
            (seen.edges, seen.since) = (edges, now);
            return false;
        }
        let (is_runnable, ticks) = self.read_thread().unwrap_or((true, 0));
        let has_run = std::mem::replace(&mut seen.ticks, ticks) != ticks;
        (is_runnable || has_run) && now < seen.since + TURN_MS_MAX
    }

    /// Returns whether the thread wants a processor, and for how many ticks it has had one. See proc_pid_stat(5).
    fn read_thread(&self) -> Option<(bool, u64)> {
        let mut line = [0; 512];
        let len = self.thread.get()?.read_at(&mut line, 0).ok()?;
        let (_, fields) = str::from_utf8(&line[..len]).ok()?.rsplit_once(") ")?;
        let ticks = fields.split(' ').skip(11).take(2).map(|it| it.parse::<u64>().ok());
        Some((fields.starts_with('R'), ticks.sum::<Option<_>>()?))
    }
}

/// Watches the workers until the process exits.
pub(crate) fn watch(pulses: &[Pulse], outboxes: &Outboxes, clock: Clock) {
    let mut seen = vec![Seen::default(); pulses.len()];
    loop {
        std::thread::sleep(INTERVAL);
        for ((pulse, seen), worker) in pulses.iter().zip(&mut seen).zip(0..) {
            if pulse.is_busy(seen, clock.now().mono) {
                pulse.has_sent.store(true, Relaxed);
                let sign = peer::sign_of_life(worker, pulses.len() as WorkerId);
                outboxes.write_to_all(&sign, clock);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_turn_is_busy_up_to_the_bound() {
        let (pulse, mut seen) = (Pulse::default(), Seen::default());
        pulse.attach();
        assert!(!pulse.is_busy(&mut seen, 0));
        pulse.begin_turn();
        assert!(!pulse.is_busy(&mut seen, 50), "it may have just begun");
        pulse.begin_turn();
        assert!(pulse.is_busy(&mut seen, 100));
        assert!(!pulse.is_busy(&mut seen, 50 + TURN_MS_MAX));
        pulse.end_turn();
        pulse.begin_turn();
        assert!(!pulse.is_busy(&mut seen, 100 + TURN_MS_MAX));
        assert!(pulse.is_busy(&mut seen, 150 + TURN_MS_MAX));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_turn_that_waits_is_not_busy() {
        let (pulse, mut seen) = (Pulse::default(), Seen::default());
        let (release, released) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let pulse = &pulse;
            scope.spawn(move || {
                pulse.attach();
                pulse.begin_turn();
                released.recv()
            });
            while pulse.read_thread().is_none_or(|it| it.0) || pulse.edges.load(Relaxed) == 0 {
                std::thread::yield_now();
            }
            let looks = [0, 50, 100].map(|now| pulse.is_busy(&mut seen, now));
            drop(release);
            assert!(!looks[2]);
        });
    }
}
