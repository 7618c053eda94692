//! Sizes the pieces of a migration. Only one is in flight at a time, so with long round trips and a
//! fixed size, clients could write faster than the migration copies.

use quorate_base::Millis;
use std::ops::Range;

/// The minimum duration and number of pieces over which progress is measured.
const WINDOW_MS: Millis = 10_000;
const WINDOW_PIECES: u32 = 8;

/// Pieces that are further apart wait for something other than their round trips.
const PIECE_MS_MAX: Millis = 10_000;

/// The piece size doubles if a window covers less than the range divided by this, or less than half
/// of the best window, which means that the data is outgrowing the migration.
const SLOW_PARTS: u64 = 100;

/// It also doubles if a window covers less than the range divided by this, as long as larger pieces take
/// hardly longer. Round trips then limit the migration, not the link or the disk.
const BRISK_PARTS: u64 = 5;

/// The size to which migration pieces may grow.
/// At the bound: the migration keeps that pace, and finishes when clients write less.
const GROWN_BYTES_MAX: usize = 8 << 20;

/// The piece size controller of one attempt.
#[derive(Debug)]
pub struct Pace {
    factor: usize,
    factor_max: usize,
    /// When the window began, and at which place.
    begun: Option<(Millis, u64)>,
    pieces: u32,
    /// The most places that one window has covered with this factor.
    best: u64,
    /// The time per piece before the size last doubled.
    smaller_ms: Option<Millis>,
}

impl Pace {
    pub fn new(piece_bytes: usize) -> Self {
        let factor_max = (GROWN_BYTES_MAX / piece_bytes).max(1);
        Self { factor: 1, factor_max, begun: None, pieces: 0, best: 0, smaller_ms: None }
    }

    /// Returns the size factor of the next piece, which starts at `from` within `places`.
    pub fn next(&mut self, now: Millis, from: Option<u64>, places: &Range<u64>) -> usize {
        let Some(from) = from else { return self.factor };
        let (since, place) = *self.begun.get_or_insert((now, from));
        self.pieces += 1;
        if now >= since + WINDOW_MS && self.pieces >= WINDOW_PIECES {
            let covered = from.saturating_sub(place);
            self.best = self.best.max(covered);
            let (all, piece_ms) =
                (places.end - places.start, (now - since) / u64::from(self.pieces));
            let waits_for_replies = self.smaller_ms.is_none_or(|ms| 3 * piece_ms <= 4 * ms);
            let parts = if waits_for_replies { BRISK_PARTS } else { SLOW_PARTS };
            if piece_ms <= PIECE_MS_MAX && covered < (all / parts).max(self.best / 2) {
                self.smaller_ms = Some(piece_ms);
                (self.factor, self.best) = ((2 * self.factor).min(self.factor_max), 0);
            }
            (self.begun, self.pieces) = (Some((now, from)), 0);
        }
        self.factor
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cluster::config::PIECE_BYTES;

    /// Returns the factor after `pieces` pieces, each of which advances by `step` millionths.
    fn after(pieces: u64, apart_ms: Millis, step: u64) -> usize {
        let mut pace = Pace::new(PIECE_BYTES);
        let factors = (0..pieces).map(|n| pace.next(n * apart_ms, Some(n * step), &(0..1_000_000)));
        factors.max().unwrap()
    }

    #[test]
    fn pieces_grow_only_while_many_of_them_get_nowhere() {
        assert_eq!(after(400, 100, 2_500), 1);
        assert_eq!(after(20, 60_000, 0), 1, "it waits for something else");
        assert_eq!(after(150, 100, 0), 2);
        assert_eq!(after(5_000, 100, 0), 32);
        assert_eq!(after(60, 1_000, 0), 32, "far regions take no longer to get there");
    }

    #[test]
    fn pieces_grow_while_round_trips_limit_them_but_not_on_a_narrow_link() {
        for (is_narrow, expected) in [(false, 16), (true, 2)] {
            let (mut pace, mut now, mut from, mut factor) = (Pace::new(PIECE_BYTES), 0, 0, 1);
            while from < 1_000_000 {
                factor = pace.next(now, Some(from), &(0..1_000_000)) as u64;
                now += if is_narrow { 100 * factor } else { 100 };
                from += 200 * factor;
            }
            assert_eq!(factor, expected);
        }
    }

    #[test]
    fn pieces_grow_with_data_that_keeps_growing() {
        let (mut pace, mut from) = (Pace::new(PIECE_BYTES), 0);
        // The data doubles in the first 10 s, and would take over 20 minutes at the first size.
        let pieces = (0..).take_while(|n| {
            from += pace.next(n * 100, Some(from), &(0..1_000_000)) as u64 * 200_000 / (100 + n);
            from < 1_000_000
        });
        assert!(pieces.count() < 2_000);
    }
}
