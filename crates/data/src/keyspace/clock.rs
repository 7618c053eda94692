//! The time by which keys expire.
//!
//! Logged time does not follow a wall clock that is a little behind, as after a change of leader or an
//! NTP step: keys that were seen to expire would return. But it must not stay at the reading of a clock
//! that was far ahead either, or every TTL would be wrong until the real time has caught up.

use quorate_base::Millis;

/// Lead of logged time over the wall clock.
/// At the bound: logged time is reset to the wall clock.
pub const LOGGED_AHEAD_MS_MAX: Millis = 10_000;

/// The time that follows `logged` when the wall clock shows `wall`.
#[inline]
pub fn advance(logged: Millis, wall: Millis) -> Millis {
    if is_corrected(logged, wall) { wall } else { logged.max(wall) }
}

/// Whether `wall` is so far behind `logged` that the clock which gave `logged` was wrong.
#[inline]
pub fn is_corrected(logged: Millis, wall: Millis) -> bool {
    logged.saturating_sub(wall) > LOGGED_AHEAD_MS_MAX
}
