//! Paces the journal's syncs under a CPU or I/O quota.
//!
//! A virtual machine or container may get a fixed budget of CPU time and disk requests per 100 ms.
//! A process that exhausts it stalls until the next period, along with every request in flight. A
//! node that syncs as often as it can gets there with a few dozen clients. With pauses between
//! syncs, more frames share each sync and nothing stalls.
//!
//! ```text
//!  syncs        │││││││││││        │││││││││││        ││││││    while it syncs whenever it can
//!               └──────── 100 ms ─┘
//!  syncs        │  │  │  │  │  │  │  │  │  │  │  │  │  │  │     with pauses
//! ```
//!
//! The pause grows while syncs stall repeatedly and shrinks slowly otherwise, the inverse of TCP's
//! congestion window (RFC 5681). Without a quota it is zero.
//!
//! Another program that writes to the disk, such as a backup, stalls syncs too. A real quota shows
//! again as soon as the pause has shrunk a little; if none does, the pause is dropped quickly.

use crate::{MILLISECOND, Micros, SECOND};

/// A sync has stalled if it takes longer than this and than [`STALL_FACTOR`] the average.
const STALL: Micros = 2 * MILLISECOND;
const STALL_FACTOR: Micros = 8;

/// A single stall can have any cause; a second one within this time suggests a quota.
const STALL_WINDOW: Micros = 250 * MILLISECOND;

/// How much the pause grows per stall, and how much it shrinks per second without one.
const LONGER: Micros = 100;
const SHORTER: Micros = 50;

/// Under a quota the pause grows again within this time. After it, the pause halves every [`STALL_WINDOW`].
const RECOVERED: Micros = (LONGER / SHORTER + 1) * SECOND;

/// The longest pause, measured between the starts of two syncs.
const PAUSE_MAX: Micros = 1_800;

/// Adapts the pause between syncs to observed stalls.
#[derive(Debug, Default)]
pub(super) struct Pace {
    pause: Micros,
    /// The time of the last stall.
    stalled: Option<Micros>,
    /// When the pause changed last.
    changed: Option<Micros>,
    /// When the pause is halved next, unless it grows before.
    halve_at: Micros,
    /// The moving average of sync times, with a weight of 1/8 for the latest.
    usual: Option<Micros>,
}

impl Pace {
    /// Records a sync that started at `began` and took `time`.
    pub(super) fn took(&mut self, began: Micros, time: Micros) {
        let now = began + time;
        let usual = self.usual.unwrap_or(time);
        self.usual = Some((usual * 7 + time) / 8);
        if time > STALL && time > usual * STALL_FACTOR {
            if self.stalled.is_some_and(|stalled| now - stalled < STALL_WINDOW) {
                self.pause = (self.pause + LONGER).min(PAUSE_MAX);
                self.halve_at = now + RECOVERED;
            }
            (self.stalled, self.changed) = (Some(now), Some(now));
        } else if self.pause > LONGER && now >= self.halve_at {
            (self.pause, self.halve_at) = (self.pause / 2, now + STALL_WINDOW);
        } else if self.changed.is_some_and(|changed| now - changed >= SECOND) {
            self.pause = self.pause.saturating_sub(SHORTER);
            self.changed = Some(now).filter(|_| self.pause > 0);
        }
    }

    /// Returns the minimum time between the starts of two syncs.
    pub(super) fn pause(&self) -> Micros {
        self.pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Micros = 100;

    /// Syncs as often as `pace` allows, on a disk limited to `quota` syncs per 100 ms. Returns the
    /// pause and the number of stalls in the last second.
    fn run(pace: &mut Pace, begin: Micros, seconds: u64, quota: u32) -> (Micros, u32) {
        let (mut now, mut period, mut left, mut stalled) = (begin, begin, quota, 0);
        let end = begin + seconds * SECOND;
        while now < end {
            while now >= period + 100 * MILLISECOND {
                (period, left) = (period + 100 * MILLISECOND, quota);
            }
            let mut time = USUAL;
            if left == 0 {
                time += period + 100 * MILLISECOND - now;
                stalled += u32::from(end - now < SECOND);
            } else {
                left -= 1;
            }
            pace.took(now, time);
            now += time.max(pace.pause());
        }
        (pace.pause(), stalled)
    }

    #[test]
    fn syncs_are_paced_under_a_quota() {
        let mut pace = Pace::default();
        let (pause, stalled) = run(&mut pace, 0, 10, 80);
        assert!(pause >= 1_000, "{pause} µs");
        assert!(stalled <= 2, "{stalled} stalls in the last second");
        assert_eq!(run(&mut pace, 10 * SECOND, 60, u32::MAX).0, 0, "the quota was lifted");
    }

    #[test]
    fn nothing_waits_because_of_a_slow_disk_or_a_single_stall() {
        let mut pace = Pace::default();
        assert_eq!(run(&mut pace, 0, 5, u32::MAX).0, 0);
        let mut pace = Pace::default();
        (0..100).for_each(|n| pace.took(8 * MILLISECOND * n, 8 * MILLISECOND));
        let mut pace = Pace::default();
        pace.took(0, USUAL);
        (1..10).for_each(|n| pace.took(n * SECOND, 30 * MILLISECOND));
        assert_eq!(pace.pause(), 0);
    }

    #[test]
    fn the_pause_ends_soon_after_a_burst_of_stalls() {
        let mut pace = Pace::default();
        assert_eq!(run(&mut pace, 0, 10, 40).0, PAUSE_MAX);
        assert!(run(&mut pace, 10 * SECOND, 4, u32::MAX).0 <= LONGER);
    }

    #[test]
    fn the_pause_lasts_as_long_as_the_quota() {
        for seconds in 3..30 {
            assert!(run(&mut Pace::default(), 0, seconds, 80).0 >= 1_000, "after {seconds} s");
        }
    }
}
