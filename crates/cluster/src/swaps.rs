//! The replicated state of `SWAPDB`; `node-session/src/databases/swap.rs` has the protocol.
//!
//! ```text
//! ended │ first aborted │ last aborted │ 16 × last move │ ( number u8 │ number u8 ) …    varints
//! ```

use crate::definitions::Numbers;
use quorate_base::codec::{Reader, put_varint};
use quorate_data::database::DATABASES;

/// Swaps have ids from 1 on, in the order in which they began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Swaps {
    /// All swaps up to this id have ended.
    pub ended: u64,
    /// The first and last id of the swaps that were aborted last; zeros if none was.
    aborted: (u64, u64),
    /// For each internal database, the id of the last swap that changed its number.
    last_move: [u64; DATABASES as usize],
    /// The numbers of the swaps that have begun since, in order. `SWAPDB` waits while any is
    /// pending, so only commands that race add to it.
    pending: Vec<(u8, u8)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwapOutcome {
    Pending,
    Committed,
    Aborted,
    /// It has ended, and a later abort has replaced the record of how.
    Forgotten,
}

impl Swaps {
    /// The id of the swap that began last.
    pub fn last_id(&self) -> u64 {
        self.ended + self.pending.len() as u64
    }

    #[inline]
    pub fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The database numbers that the pending swaps name.
    pub fn pending_numbers(&self) -> impl Iterator<Item = u8> {
        self.pending.iter().flat_map(|&(one, other)| [one, other])
    }

    pub fn last_move(&self, inside: u8) -> u64 {
        self.last_move[usize::from(inside)]
    }

    pub fn outcome(&self, id: u64) -> SwapOutcome {
        match self.aborted {
            _ if id > self.ended => SwapOutcome::Pending,
            (_, last) if id > last => SwapOutcome::Committed,
            (first, _) if id >= first => SwapOutcome::Aborted,
            _ => SwapOutcome::Forgotten,
        }
    }

    pub(super) fn begin(&mut self, one: u8, other: u8) {
        self.pending.push((one, other));
    }

    /// Ends the pending swaps if `through` is the last of them. Returns those to apply to `numbers`.
    pub(super) fn end(&mut self, through: u64, commit: bool, numbers: Numbers) -> Vec<(u8, u8)> {
        if through != self.last_id() || !self.is_pending() {
            return Vec::new();
        }
        let pending = std::mem::take(&mut self.pending);
        let first = std::mem::replace(&mut self.ended, through) + 1;
        if !commit {
            self.aborted = (first, through);
            return Vec::new();
        }
        for number in pending.iter().flat_map(|&(one, other)| [one, other]) {
            self.last_move[usize::from(numbers.inside(number))] = through;
        }
        pending
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let head = [self.ended, self.aborted.0, self.aborted.1];
        head.iter().chain(&self.last_move).for_each(|number| put_varint(&mut out, *number));
        out.extend(self.pending_numbers());
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (ended, aborted) = (reader.varint()?, (reader.varint()?, reader.varint()?));
        let mut swaps = Self { ended, aborted, ..Self::default() };
        for last_move in &mut swaps.last_move {
            *last_move = reader.varint()?;
        }
        while !reader.is_empty() {
            let mut number = || reader.u8().filter(|number| *number < DATABASES);
            swaps.pending.push((number()?, number()?));
        }
        Some(swaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swaps_end_together_and_only_if_the_last_one_was_known() {
        let (mut swaps, numbers) = (Swaps::default(), Numbers::default());
        swaps.begin(1, 2);
        swaps.begin(2, 3);
        assert_eq!(Swaps::decode(&swaps.encode()).as_ref(), Some(&swaps));
        assert_eq!(swaps.end(1, true, numbers), []);
        assert_eq!(swaps.outcome(1), SwapOutcome::Pending);
        assert_eq!(swaps.end(2, true, numbers), [(1, 2), (2, 3)]);
        assert_eq!(swaps.end(2, false, numbers), [], "a repeated end changes nothing");
        assert_eq!(swaps.outcome(1), SwapOutcome::Committed);
        assert_eq!([0, 1, 3].map(|inside| swaps.last_move(inside)), [0, 2, 2]);

        swaps.begin(0, 1);
        assert_eq!(swaps.end(3, false, numbers), []);
        assert_eq!(
            [2, 3].map(|id| swaps.outcome(id)),
            [SwapOutcome::Forgotten, SwapOutcome::Aborted]
        );
        assert_eq!(swaps.last_move(0), 0);
    }
}
