//! Limits how fast tables are read. A worker serves no clients while it reads a piece, and an
//! unthrottled copy also competes for CPU and disk. Requests are therefore spaced out while the
//! nodes report client traffic.

use std::time::{Duration, Instant};

/// Table bytes per second from workers that serve clients, unless `--rate` is set.
/// At the bound: the next request is delayed.
const BUSY_BYTES_MAX: u64 = 32 << 20;

/// Schedules requests for table pieces.
pub(crate) struct Pace {
    /// A fixed limit in bytes per second, regardless of client traffic.
    rate: Option<u64>,
    /// When the time budget of the received pieces ends.
    until: Instant,
    /// The time budget of the last piece, also assumed for each piece in flight.
    piece: Duration,
}

impl Pace {
    pub(crate) fn new(rate: Option<u64>, now: Instant) -> Self {
        Self { rate, until: now, piece: Duration::ZERO }
    }

    /// Returns when the next piece may be requested, given the number in flight.
    pub(crate) fn next_at(&self, in_flight: usize) -> Instant {
        self.until + self.piece * in_flight as u32
    }

    /// Accounts for a received piece. Its round trip counts toward the pause, so requests to
    /// distant nodes are pipelined.
    pub(crate) fn on_piece(&mut self, requested_at: Instant, bytes: usize, is_busy: bool) {
        let rate = self.rate.or(is_busy.then_some(BUSY_BYTES_MAX));
        let us = rate.map_or(0, |rate| bytes as u64 * 1_000_000 / rate.max(1));
        self.piece = Duration::from_micros(us);
        self.until = self.until.max(requested_at) + self.piece;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const BYTES: usize = BUSY_BYTES_MAX as usize;

    #[test]
    fn there_are_pauses_only_while_clients_are_served() {
        let begun = Instant::now();
        let mut pace = Pace::new(None, begun);
        pace.on_piece(begun, BYTES, false);
        assert_eq!(pace.next_at(3), begun);
        pace.on_piece(begun, BYTES, true);
        assert_eq!((pace.next_at(0), pace.next_at(1)), (begun + SECOND, begun + 2 * SECOND));
        // Idle time earns no credit.
        pace.on_piece(begun + 9 * SECOND, BYTES, true);
        assert_eq!(pace.next_at(0), begun + 10 * SECOND);
    }

    #[test]
    fn a_rate_that_was_given_holds_with_and_without_clients() {
        for is_busy in [false, true] {
            let begun = Instant::now();
            let mut pace = Pace::new(Some(2 * BUSY_BYTES_MAX), begun);
            pace.on_piece(begun, BYTES, is_busy);
            assert_eq!(pace.next_at(0), begun + SECOND / 2);
        }
    }
}
