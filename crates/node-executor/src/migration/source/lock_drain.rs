//! Makes room for a seal, which needs a moment without locks on the migrating keys. Overlapping
//! transactions would never leave one, so new ones are turned away until the others have ended.

use crate::timeouts::{REQUEST_MS, extra_timeout_ms};
use quorate_base::Millis;

/// When the source of one attempt turns new transactions away.
#[derive(Debug, Default)]
pub struct LockDrain {
    until: Millis,
    /// The earliest start of the next drain.
    next: Millis,
}

impl LockDrain {
    /// Notes that only locks prevent the seal. A lock stays while its coordinator is unreachable, so
    /// a drain ends after half a request timeout, and pauses for a whole one.
    pub(crate) fn on_locked(&mut self, now: Millis, round_trip_ms: Millis) {
        if now >= self.next {
            let timeout_ms = REQUEST_MS + extra_timeout_ms(round_trip_ms);
            self.until = now + timeout_ms / 2;
            self.next = self.until + timeout_ms;
        }
    }

    pub(crate) fn is_active(&self, now: Millis) -> bool {
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_stays_does_not_keep_transactions_away() {
        for (round_trip_ms, expected) in [(0, "###.....##.....#"), (250, "#####..........#")] {
            let mut drain = LockDrain::default();
            let mut is_active = |now| {
                drain.on_locked(now, round_trip_ms);
                drain.is_active(now)
            };
            let steps = Vec::from_iter((0..160).map(|step| is_active(step * 100)));
            let seconds = steps.iter().step_by(10).map(|is_on| if *is_on { '#' } else { '.' });
            assert_eq!(String::from_iter(seconds), expected);
        }
    }
}
