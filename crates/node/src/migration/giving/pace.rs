//! How large the pieces of a handover are. One is under way at a time, so where round trips are long
//! clients may write faster than pieces carry it over, and the copy would never get to its end.

use quorate_base::Millis;
use std::ops::Range;

/// Progress is judged over at least so long and so many pieces.
const WINDOW_MS: Millis = 10_000;
const WINDOW_PIECES: u32 = 32;

/// Pieces double if less than one part in so many of the range was copied in that time.
const SLOW_PARTS: u64 = 100;

/// Pieces become at most so many times as large.
/// At the bound: the handover goes on at that pace, and ends when clients write less.
const FACTOR_MAX: usize = 32;

/// See the module.
#[derive(Debug)]
pub(super) struct Pace {
    factor: usize,
    /// When the window began, and at which place.
    begun: Option<(Millis, u64)>,
    pieces: u32,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { factor: 1, begun: None, pieces: 0 }
    }

    /// How many times the usual size the next piece has, which begins at `from` of `places`.
    pub(super) fn next(&mut self, now: Millis, from: Option<u64>, places: &Range<u64>) -> usize {
        let Some(from) = from else { return self.factor };
        let (since, place) = *self.begun.get_or_insert((now, from));
        self.pieces += 1;
        if now >= since + WINDOW_MS && self.pieces >= WINDOW_PIECES {
            if from.saturating_sub(place) < (places.end - places.start) / SLOW_PARTS {
                self.factor = (2 * self.factor).min(FACTOR_MAX);
            }
            (self.begun, self.pieces) = (Some((now, from)), 0);
        }
        self.factor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The factor after so many pieces, so far apart, each of which gets on by `step` in a million.
    fn after(pieces: u64, apart_ms: Millis, step: u64) -> usize {
        let mut pace = Pace::new();
        let factors = (0..pieces).map(|n| pace.next(n * apart_ms, Some(n * step), &(0..1_000_000)));
        factors.max().unwrap()
    }

    #[test]
    fn pieces_grow_only_while_many_of_them_get_nowhere() {
        assert_eq!(after(1_000, 100, 200), 1);
        assert_eq!(after(20, 60_000, 0), 1, "it waits for something else");
        assert_eq!(after(150, 100, 0), 2);
        assert_eq!(after(5_000, 100, 0), FACTOR_MAX);
    }
}
