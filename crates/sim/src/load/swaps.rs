//! `swaps`: concurrent `SWAPDB`s of two databases, one of which has a marker key.
//!
//! While no swap is in flight, every connection must find the marker in the database that the
//! number of executed swaps implies. A write with an unknown outcome could take effect at any time,
//! so the clients then move on to the next pair of databases.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Tally, Violation};
use crate::queue::MILLISECOND;
use quorate_base::prng::Prng;
use quorate_data::database::DATABASES;
use quorate_resp::Value as Reply;

/// The clients alternate between swapping and reading, each for this long.
const PHASE_US: u64 = 100 * MILLISECOND;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Select,
    Mark,
    Swap,
    /// A read that was sent after this many writes, none of which was in flight.
    Read(u64),
    /// A read that only keeps the clients active after the last pair.
    Idle,
}

/// The state of the current pair of databases.
#[derive(Default)]
struct Pair {
    /// The lower of the two numbers.
    first: u8,
    /// Whether the marker is in the first database. `None` before it has been written.
    is_in_first: Option<bool>,
    writes_sent: u64,
    writes_in_flight: u64,
}

#[derive(Default)]
pub(super) struct Swaps {
    pair: Pair,
    tally: Tally,
}

impl Swaps {
    /// Moves on to the next pair, unless that has happened already.
    fn abandon(&mut self, first: u8) {
        if first == self.pair.first && first < DATABASES {
            self.pair = Pair { first: first + 2, ..Pair::default() };
        }
    }
}

impl Play for Swaps {
    /// The pair's first database, and the request.
    type Tag = (u8, Step);

    fn name(&self) -> &'static str {
        "swaps"
    }

    fn ask(&mut self, _: usize, now_us: u64, _: &mut Prng, out: &mut Requests<'_, Self::Tag>) {
        let pair = &mut self.pair;
        let (first, marker) = (pair.first, format!("marker:{}", pair.first));
        if first == DATABASES {
            return out.send(&command!["EXISTS", marker], (first, Step::Idle));
        }
        let (command, step) = match pair.is_in_first {
            Some(_) if (now_us / PHASE_US).is_multiple_of(2) => {
                // Without pauses, several swaps arrive in one turn.
                out.pause_us = 0;
                (command!["SWAPDB", first, first + 1], Step::Swap)
            }
            _ if pair.writes_in_flight > 0 => return,
            Some(_) => (command!["EXISTS", marker], Step::Read(pair.writes_sent)),
            None => (command!["SET", marker, 1], Step::Mark),
        };
        if !matches!(step, Step::Swap) {
            out.send(&command!["SELECT", first], (first, Step::Select));
        }
        if !matches!(step, Step::Read(_)) {
            pair.writes_sent += 1;
            pair.writes_in_flight += 1;
        }
        out.send(&command, (first, step));
    }

    fn hear(&mut self, _: usize, tag: Self::Tag, reply: Reply, _: u64) -> Result<(), String> {
        let ((first, step), answer) = (tag, Answer::from(reply));
        match &answer {
            Answer::Executed(_) => self.tally.acknowledged += 1,
            Answer::Refused => self.tally.refused += 1,
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Wrong(text) => return Err(format!("-{text}")),
        }
        let pair = &mut self.pair;
        if first != pair.first {
            return Ok(());
        }
        pair.writes_in_flight -= u64::from(matches!(step, Step::Mark | Step::Swap));
        match (step, answer) {
            (Step::Mark, Answer::Executed(_)) => pair.is_in_first = Some(true),
            (Step::Swap, Answer::Executed(_)) => pair.is_in_first = pair.is_in_first.map(|it| !it),
            (Step::Read(writes), Answer::Executed(found)) if writes == pair.writes_sent => {
                if Some(found == Reply::Int(1)) != pair.is_in_first {
                    return Err(format!("database {first} has the keys of its partner in SWAPDB"));
                }
                self.tally.keys += 1;
            }
            (Step::Mark | Step::Swap, Answer::Unknown(_))
            | (Step::Select, Answer::Refused | Answer::Unknown(_)) => self.abandon(first),
            _ => {}
        }
        Ok(())
    }

    fn lose(&mut self, _: usize, lost: Vec<Self::Tag>) {
        self.tally.unknown += lost.len() as u64;
        for (first, step) in lost {
            if matches!(step, Step::Mark | Step::Swap) {
                self.abandon(first);
            }
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView, _: Vec<Self::Tag>) -> Result<(), Violation> {
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
