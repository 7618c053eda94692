//! What is remembered of one value: a string, or an element of a collection.
//!
//! It is a register with increments. Writes that did not know of each other stay side by side, and the
//! one with the greatest dot shows; what was added shows with it, whether it was added before or after.

use super::amount::Amount;
use super::batch::{Batch, Sum};
use super::dot::{Context, Dot};
use crate::commands::united::Raised;
use crate::parse;
use crate::sorted::Val;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use smallvec::SmallVec;

/// What must be known of a value until every copy has seen its changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Cell {
    /// Nothing: whatever the keyspace has, or that it has nothing.
    #[default]
    Plain,
    /// The keyspace has what was written with this dot.
    Shown(Dot),
    /// It is here, whatever the keyspace has.
    Held(Box<Held>),
}

/// A value that several operations made.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Held {
    /// In order of their dots. Without any, increments begin at 0.
    writes: SmallVec<[(Dot, Val); 1]>,
    /// In an order that is the same everywhere and follows cause and effect: sums of decimal numbers
    /// depend on it.
    increments: SmallVec<[Increment; 1]>,
    /// There may be others than integers among them.
    has_decimals: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Increment {
    /// Of its batch.
    depth: u64,
    dot: Dot,
    by: Amount,
}

impl Increment {
    fn add_to(&self, sum: Option<Val>) -> Val {
        self.by.add_to(&sum.unwrap_or_else(|| self.by.zero()))
    }
}

impl Held {
    fn new(write: Option<(Dot, Val)>) -> Box<Self> {
        Box::new(Self { writes: write.into_iter().collect(), ..Self::default() })
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        let writes = self.writes.iter().map(|(dot, _)| *dot);
        writes.chain(self.increments.iter().map(|increment| increment.dot))
    }
}

/// What is to be seen of a value after a change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shows<'a> {
    /// What was written now.
    Written,
    /// What was to be seen before, if that is an integer, and this.
    More(i64),
    /// What was to be seen before, if that is a HyperLogLog, with these registers raised.
    Raised(&'a Raised),
    /// What the cell says.
    Other,
}

impl Cell {
    pub(super) fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    /// Forgets what an operation replaces: that is what its author had seen.
    pub(super) fn forget(&mut self, saw: impl Fn(Dot) -> bool) {
        match self {
            Self::Plain => {}
            Self::Shown(dot) => {
                if saw(*dot) {
                    *self = Self::Plain;
                }
            }
            Self::Held(held) => {
                held.writes.retain(|(dot, _)| !saw(*dot));
                held.increments.retain(|increment| !saw(increment.dot));
                if held.writes.is_empty() && held.increments.is_empty() {
                    *self = Self::Plain;
                }
            }
        }
    }

    /// Takes over what the keyspace has, which is about to show something else.
    pub(super) fn hold(&mut self, shown: impl FnOnce() -> Option<Val>) {
        if let Self::Shown(dot) = *self {
            let value = shown().expect("the keyspace has what is shown");
            *self = Self::Held(Held::new(Some((dot, value))));
        }
    }

    /// Notes what was put here: a value, or with `sum` something that was added. `shown` tells what the
    /// keyspace had before.
    pub(super) fn put<'a>(
        &mut self,
        batch: &Batch<'_>,
        value: &[u8],
        sum: Option<&'a Sum<'_>>,
        shown: impl FnOnce() -> Option<Val>,
    ) -> Shows<'a> {
        match sum {
            Some(sum) => self.add(batch, &sum.by, shown),
            None => {
                self.forget(|dot| batch.saw(dot));
                self.write(batch.dot, value, shown)
            }
        }
    }

    fn write(
        &mut self,
        dot: Dot,
        value: &[u8],
        shown: impl FnOnce() -> Option<Val>,
    ) -> Shows<'static> {
        self.hold(shown);
        let Self::Held(held) = self else {
            *self = Self::Shown(dot);
            return Shows::Written;
        };
        let at = held.writes.partition_point(|(other, _)| *other < dot);
        held.writes.insert(at, (dot, Val::from_slice(value)));
        Shows::Other
    }

    fn add<'a>(
        &mut self,
        batch: &Batch<'_>,
        by: &'a Amount,
        shown: impl FnOnce() -> Option<Val>,
    ) -> Shows<'a> {
        let (depth, dot) = (batch.depth, batch.dot);
        if self.is_plain() {
            *self = Self::Held(Held::new(shown().map(|value| (Dot::STABLE, value))));
        } else {
            self.hold(shown);
        }
        let Self::Held(held) = self else { unreachable!("it was just held") };
        let at = held.increments.partition_point(|other| (other.depth, other.dot) <= (depth, dot));
        let last = at.checked_sub(1).map(|last| &mut held.increments[last]);
        match (last, by) {
            // Many commands of one batch take no more than one.
            (Some(Increment { dot: same, by: Amount::Integer(sum), .. }), Amount::Integer(by))
                if *same == dot =>
            {
                *sum = sum.wrapping_add(*by);
            }
            _ => held.increments.insert(at, Increment { depth, dot, by: by.clone() }),
        }
        held.has_decimals |= !matches!(by, Amount::Integer(_));
        match by {
            Amount::Integer(by) if !held.has_decimals => Shows::More(*by),
            Amount::Registers(by) => Shows::Raised(by),
            _ => Shows::Other,
        }
    }

    /// What is to be seen after a change, unless it is what was written. `shown` tells what was to be
    /// seen before.
    pub(super) fn seen(
        &self,
        shows: Shows<'_>,
        shown: impl FnOnce() -> Option<Val>,
    ) -> Option<Val> {
        match shows {
            Shows::Written => None,
            Shows::More(by) => {
                let before = shown().filter(|before| parse::integer(before).is_some());
                before.map(|before| Amount::Integer(by).add_to(&before)).or_else(|| self.value())
            }
            Shows::Raised(by) => {
                let raised = shown().and_then(|before| by.add_to(&before));
                raised.map(Val::from_vec).or_else(|| self.value())
            }
            Shows::Other => self.value(),
        }
    }

    /// Once the write with this dot was noted: the value that has lost by that, if that is another one
    /// than shows, with its dot and that of the winner.
    pub(super) fn loser(&self, written: Dot) -> Option<(&[u8], [Dot; 2])> {
        let Self::Held(held) = self else { return None };
        let ((winner, shown), others) = held.writes.split_last()?;
        let mut others = others.iter().rev();
        let (loser, lost) = others.find(|(dot, _)| *winner == written || *dot == written)?;
        (lost != shown).then_some((&lost[..], [*loser, *winner]))
    }

    /// What is held, with all that was added; `None` where the keyspace has it.
    pub(super) fn value(&self) -> Option<Val> {
        let Self::Held(held) = self else { return None };
        let written = held.writes.last().map(|(_, value)| value.clone());
        held.increments.iter().fold(written, |sum, increment| Some(increment.add_to(sum)))
    }

    pub(super) fn dots(&self) -> impl Iterator<Item = Dot> {
        let (shown, held) = match self {
            Self::Plain => (None, None),
            Self::Shown(dot) => (Some(*dot), None),
            Self::Held(held) => (None, Some(held)),
        };
        shown.into_iter().chain(held.into_iter().flat_map(|held| held.dots()))
    }

    /// Forgets what no operation to come can tell apart. The keyspace shows this cell.
    pub(super) fn settle(&mut self, stable: &Context) {
        let held = match self {
            Self::Plain => return,
            Self::Shown(dot) => {
                if stable.has(*dot) {
                    *self = Self::Plain;
                }
                return;
            }
            Self::Held(held) => held,
        };
        // Whoever replaces the last write has seen the stable ones, and replaces them, too.
        let last = held.writes.last().map(|(dot, _)| *dot);
        held.writes.retain(|(dot, _)| Some(*dot) == last || !stable.has(*dot));
        if held.writes.iter().any(|(dot, _)| !stable.has(*dot)) {
            if let ([(dot, _)], []) = (held.writes.as_slice(), held.increments.as_slice()) {
                *self = Self::Shown(*dot);
            }
            return;
        }
        // What is added from now on comes after these: sums begin the same everywhere.
        let count = held.increments.iter().take_while(|it| stable.has(it.dot)).count();
        if count == held.increments.len() {
            *self = Self::Plain;
        } else if count > 0 {
            let written = held.writes.pop().map(|(_, value)| value);
            let settled = held.increments.drain(..count);
            let sum = settled.fold(written, |sum, increment| Some(increment.add_to(sum)));
            held.writes.extend(sum.map(|sum| (Dot::STABLE, sum)));
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Plain => out.push(0),
            Self::Shown(dot) => {
                out.push(1);
                dot.encode(out);
            }
            Self::Held(held) => {
                out.push(2);
                put_varint(out, held.writes.len() as u64);
                for (dot, value) in &held.writes {
                    dot.encode(out);
                    put_bytes(out, value);
                }
                put_varint(out, held.increments.len() as u64);
                for Increment { depth, dot, by } in &held.increments {
                    put_varint(out, *depth);
                    dot.encode(out);
                    by.encode(out);
                }
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            0 => Self::Plain,
            1 => Self::Shown(Dot::decode(reader)?),
            2 => {
                let mut held = Held::default();
                for _ in 0..reader.varint()? {
                    let dot = Dot::decode(reader)?;
                    held.writes.push((dot, Val::from_slice(reader.bytes()?)));
                }
                for _ in 0..reader.varint()? {
                    let (depth, dot) = (reader.varint()?, Dot::decode(reader)?);
                    let by = Amount::decode(reader)?;
                    held.has_decimals |= !matches!(by, Amount::Integer(_));
                    held.increments.push(Increment { depth, dot, by });
                }
                Self::Held(Box::new(held))
            }
            _ => return None,
        })
    }
}
