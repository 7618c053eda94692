//! How fast tables are read. A worker serves nobody while it reads a piece, and a copy at full speed
//! takes the processors and the disk as well. So pieces are asked for one at a time, with pauses, as
//! long as the nodes say that they have clients.

use std::time::{Duration, Instant};

/// Bytes of tables a second from workers that serve clients, unless `--rate` says otherwise.
/// At the bound: the next piece is asked for later.
const BUSY_BYTES_MAX: u64 = 32 << 20;

/// See the module.
pub(crate) struct Pace {
    /// Bytes a second, clients or not.
    rate: Option<u64>,
    /// Until when the pieces so far should have taken.
    until: Instant,
    /// What the last one should have taken, and those on their way are expected to.
    piece: Duration,
}

impl Pace {
    pub(crate) fn new(rate: Option<u64>, now: Instant) -> Self {
        Self { rate, until: now, piece: Duration::ZERO }
    }

    /// When another piece may be asked for, if so many are on their way.
    pub(crate) fn next_at(&self, under_way: usize) -> Instant {
        self.until + self.piece * under_way as u32
    }

    /// A piece has come. Its way counts as a part of the pause, so that distant nodes are asked for
    /// several at once.
    pub(crate) fn on_piece(&mut self, asked_at: Instant, bytes: usize, is_busy: bool) {
        let rate = self.rate.or(is_busy.then_some(BUSY_BYTES_MAX));
        let us = rate.map_or(0, |rate| bytes as u64 * 1_000_000 / rate.max(1));
        self.piece = Duration::from_micros(us);
        self.until = self.until.max(asked_at) + self.piece;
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
        // Time in which nothing was asked for is not made up for.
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
