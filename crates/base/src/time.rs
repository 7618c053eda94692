//! The wall-clock and monotonic time that arrives with every event.

use crate::Millis;

/// One reading of both clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Time {
    /// Time since the Unix epoch, used for expiry. It may jump.
    pub wall: Millis,
    /// `wall` in microseconds.
    pub wall_us: u64,
    /// Monotonic time, used for timeouts. It includes time spent suspended.
    pub mono: Millis,
    /// `mono` in microseconds. Used only to measure durations, never for decisions.
    pub mono_us: u64,
}

impl Time {
    /// Creates a reading from microseconds.
    pub const fn from_us(wall_us: u64, mono_us: u64) -> Self {
        Self { wall: wall_us / 1_000, wall_us, mono: mono_us / 1_000, mono_us }
    }

    /// Returns the later time of each clock.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            wall: self.wall.max(other.wall),
            wall_us: self.wall_us.max(other.wall_us),
            mono: self.mono.max(other.mono),
            mono_us: self.mono_us.max(other.mono_us),
        }
    }
}
