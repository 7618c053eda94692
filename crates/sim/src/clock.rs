//! Simulated clocks and their faults.
//!
//! The monotonic clock starts at 0 with the process, runs at its own rate and never goes back. The
//! wall clock runs at the same rate and may jump. While a virtual machine is paused its monotonic
//! clock stops, but its wall clock is correct afterwards.

use crate::chance::MILLION;
use crate::queue::{Micros, SECOND};
use quorate_node::Time;

/// The wall-clock time at which every simulation starts (in 2023), in microseconds.
pub(crate) const EPOCH: u64 = 1_700_000_000_000_000;

/// The monotonic clock and the wall clock of a machine.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// A reference time, both readings at that time, and the rate since, in parts per million.
    at: Micros,
    mono: Micros,
    wall: Micros,
    rate: u64,
    /// When the stopped monotonic clock resumes.
    stands_until: Micros,
    /// When the wall clock was set back last.
    set_back_at: Option<Micros>,
}

impl Clock {
    /// Creates an accurate clock.
    pub(crate) fn new() -> Self {
        Self { at: 0, mono: 0, wall: EPOCH, rate: MILLION, stands_until: 0, set_back_at: None }
    }

    /// Reads both clocks.
    pub(crate) fn read(&self, now: Micros) -> Time {
        let (mono, wall) = self.micros(now);
        Time::from_us(wall, mono)
    }

    /// Returns when the monotonic clock reaches `mono_ms`, at least a microsecond from now.
    pub(crate) fn when(&self, now: Micros, mono_ms: u64) -> Micros {
        let wanted = mono_ms.saturating_mul(1_000);
        let passed = wanted.saturating_sub(self.mono);
        let true_us = u128::from(passed) * u128::from(MILLION) / u128::from(self.rate);
        let at = self
            .at
            .max(self.stands_until)
            .saturating_add(u64::try_from(true_us).unwrap_or(u64::MAX));
        // Compensate for the divisions, which round down.
        (at.saturating_add(2)).max(now + 1)
    }

    /// Sets the drift in parts per million; positive is fast.
    pub(crate) fn drift(&mut self, now: Micros, parts: i64) {
        self.settle(now);
        self.rate = MILLION.saturating_add_signed(parts);
    }

    /// Steps the wall clock.
    pub(crate) fn jump(&mut self, now: Micros, by_us: i64) {
        self.settle(now);
        self.wall = self.wall.saturating_add_signed(by_us);
        if by_us < 0 {
            self.set_back_at = Some(now);
        }
    }

    /// Steps both clocks forward.
    pub(crate) fn leap(&mut self, now: Micros, by_us: Micros) {
        self.settle(now);
        (self.mono, self.wall) = (self.mono + by_us, self.wall + by_us);
    }

    /// Stops the monotonic clock for a while.
    pub(crate) fn stand_still(&mut self, now: Micros, for_us: Micros) {
        self.settle(now);
        self.stands_until = self.stands_until.max(now + for_us);
    }

    /// Whether the monotonic clock is stopped or was within the last second. Setting the wall clock
    /// back then would mask the pause, which no node can detect.
    pub(crate) fn stood_still_lately(&self, now: Micros) -> bool {
        self.stands_until > 0 && now < self.stands_until + SECOND
    }

    /// Whether the wall clock was set back within the last second, which would mask a pause.
    pub(crate) fn was_set_back_lately(&self, now: Micros) -> bool {
        self.set_back_at.is_some_and(|at| now < at + SECOND)
    }

    /// Whether the wall clock was ever set back.
    pub(crate) fn was_set_back(&self) -> bool {
        self.set_back_at.is_some()
    }

    /// Resets the monotonic clock for a new process.
    pub(crate) fn restart(&mut self, now: Micros) {
        self.settle(now);
        (self.mono, self.stands_until) = (0, 0);
    }

    fn settle(&mut self, now: Micros) {
        (self.mono, self.wall) = self.micros(now);
        self.at = now;
    }

    fn micros(&self, now: Micros) -> (Micros, Micros) {
        let shown =
            |us: Micros| (u128::from(us) * u128::from(self.rate) / u128::from(MILLION)) as u64;
        let counted = now.saturating_sub(self.at.max(self.stands_until));
        (self.mono + shown(counted), self.wall + shown(now - self.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_drift_jump_and_restart() {
        let mut clock = Clock::new();
        clock.drift(1_000_000, 500_000);
        clock.jump(1_000_000, -3_000_000);
        let time = clock.read(3_000_000);
        assert_eq!(time.mono, 4_000);
        assert_eq!(time.wall, EPOCH / 1_000 + 1_000);
        assert!(clock.when(3_000_000, 4_000) > 3_000_000);
        let at = clock.when(3_000_000, 5_500);
        assert!((4_000_000..4_000_010).contains(&at), "{at}");
        assert_eq!(clock.read(at).mono, 5_500);
        clock.restart(5_000_000);
        assert_eq!(clock.read(6_000_000).mono, 1_500);
    }

    #[test]
    fn a_paused_machine_counts_only_by_its_wall_clock() {
        let mut clock = Clock::new();
        clock.stand_still(1_000_000, 5_000_000);
        // Another fault hits during the pause.
        clock.drift(2_000_000, 0);
        let time = clock.read(7_000_000);
        assert_eq!((time.mono, time.wall), (2_000, EPOCH / 1_000 + 7_000));
        assert!((8_000_000..8_000_010).contains(&clock.when(7_000_000, 3_000)));
    }
}
