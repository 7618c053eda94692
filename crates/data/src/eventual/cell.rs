//! The CRDT state of one value: a string, or an element of a collection.
//!
//! A cell is a multi-value register with increments. Concurrent writes are all kept, and the one
//! with the greatest dot is visible. Surviving increments are added to it, whether they are earlier
//! or later.
//!
//! Floating-point sums depend on the order of their terms, so all replicas add in one order. Adding
//! everything again for each increment that arrives late would take quadratic time. A long list takes
//! such an increment at its end instead, and is *unordered* until `compaction.rs` sorts it.
//!
//! ```text
//! cell        0: plain     1 │ dot     2 │ count × ( dot │ value ) │ increments
//!             3 │ count × ( dot │ timestamp u64 │ value ) │ increments
//!             4 │ increments: appended to the cell that was stored before
//! increments  count × ( depth │ dot │ amount )
//! ```

use super::amount::Amount;
use super::batch::{Batch, Sum};
use super::dot::{Dot, VersionVector};
use crate::parse;
use crate::types::hyperloglog::Raised;
use crate::value::sorted::Val;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use smallvec::SmallVec;

/// Increments of a value that are added again at once when another one arrives out of order.
/// At the bound: they are sorted in the background.
const REORDER_INCREMENTS_MAX: usize = 32;

/// The state of a value, kept until its changes are stable.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Cell {
    /// No state: the keyspace alone holds the value, if any.
    #[default]
    Plain,
    /// A single write with this dot, whose value is in the keyspace.
    Shown(Dot),
    /// The cell holds the values itself.
    Held(Box<Held>),
}

/// The surviving writes and increments of a value.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Held {
    /// In order of their timestamps. Without any, increments begin at 0.
    writes: SmallVec<[Write; 1]>,
    /// In a causal order that all replicas share, because floating-point sums depend on it.
    increments: SmallVec<[Increment; 1]>,
    /// Some increments may not be integers.
    has_decimals: bool,
    /// Some increments are not in that order yet.
    is_unordered: bool,
    /// The table has this cell, except for the increments that came after the last flush.
    is_stored: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Write {
    dot: Dot,
    /// The time of the dot, or of the original write if this one was adopted.
    time: u64,
    value: Val,
}

impl Write {
    fn new(dot: Dot, value: Val) -> Self {
        Self { dot, time: dot.time, value }
    }

    fn is_adopted(&self) -> bool {
        self.time != self.dot.time
    }
}

#[derive(Clone, Debug, PartialEq)]
struct Increment {
    /// The depth of the increment's batch.
    depth: u64,
    dot: Dot,
    by: Amount,
}

impl Increment {
    fn order(&self) -> (u64, Dot) {
        (self.depth, self.dot)
    }

    fn add_to(&self, sum: Option<Val>) -> Val {
        self.by.add_to(&sum.unwrap_or_else(|| self.by.zero()))
    }
}

impl Held {
    fn new(write: Option<Write>) -> Box<Self> {
        Box::new(Self { writes: write.into_iter().collect(), ..Self::default() })
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        let writes = self.writes.iter().map(|write| write.dot);
        writes.chain(self.increments.iter().map(|increment| increment.dot))
    }

    /// Appends the increments that are not in `except`.
    fn encode_increments(&self, except: &VersionVector, out: &mut Vec<u8>) {
        let increments = self.increments.iter().filter(|it| !except.has(it.dot));
        put_varint(out, increments.clone().count() as u64);
        for Increment { depth, dot, by } in increments {
            put_varint(out, *depth);
            dot.encode(out);
            by.encode(out);
        }
    }

    fn decode_increments(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        for _ in 0..reader.varint()? {
            let (depth, dot, by) =
                (reader.varint()?, Dot::decode(reader)?, Amount::decode(reader)?);
            self.has_decimals |= !matches!(by, Amount::Integer(_));
            self.is_unordered |= self.increments.last().is_some_and(|it| it.order() > (depth, dot));
            self.increments.push(Increment { depth, dot, by });
        }
        Some(())
    }
}

/// How to compute the visible value after a change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shows<'a> {
    /// The value just written.
    Written,
    /// The previous integer plus this amount.
    More(i64),
    /// The previous HyperLogLog with these registers raised.
    Raised(&'a Raised),
    /// The previous value with one more increment at the end.
    Appended(&'a Amount),
    /// Recompute it from the cell.
    Other,
}

/// A change that a cell still knows of.
pub(super) enum Written<'a> {
    /// `None` if the keyspace has it.
    Value(Option<&'a [u8]>),
    Increment(&'a Amount),
}

impl Cell {
    pub(super) fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    /// Drops the writes and increments that an operation's author had seen.
    pub(super) fn forget(&mut self, saw: impl Fn(Dot) -> bool) {
        match self {
            Self::Plain => {}
            Self::Shown(dot) => {
                if saw(*dot) {
                    *self = Self::Plain;
                }
            }
            Self::Held(held) => {
                held.is_stored = false;
                held.writes.retain(|write| !saw(write.dot));
                held.increments.retain(|increment| !saw(increment.dot));
                if held.writes.is_empty() && held.increments.is_empty() {
                    *self = Self::Plain;
                }
            }
        }
    }

    /// Copies the value out of the keyspace before it is overwritten there.
    pub(super) fn hold(&mut self, shown: impl FnOnce() -> Option<Val>) {
        if let Self::Shown(dot) = *self {
            let value = shown().expect("the keyspace has what is shown");
            *self = Self::Held(Held::new(Some(Write::new(dot, value))));
        }
    }

    /// Applies a write, or an increment if `sum` is set. `shown` returns the previously visible
    /// value.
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
                self.write(batch, value, shown)
            }
        }
    }

    fn write(
        &mut self,
        batch: &Batch<'_>,
        value: &[u8],
        shown: impl FnOnce() -> Option<Val>,
    ) -> Shows<'static> {
        let (dot, time) = (batch.dot, batch.origin.time);
        let write = || Write { dot, time, value: Val::from_slice(value) };
        self.hold(shown);
        let Self::Held(held) = self else {
            *self = if time == dot.time {
                Self::Shown(dot)
            } else {
                Self::Held(Held::new(Some(write())))
            };
            return Shows::Written;
        };
        let at = held.writes.partition_point(|other| (other.time, other.dot) < (time, dot));
        held.writes.insert(at, write());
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
            *self = Self::Held(Held::new(shown().map(|value| Write::new(Dot::STABLE, value))));
        } else {
            self.hold(shown);
        }
        let Self::Held(held) = self else { unreachable!("it was just held") };
        let count = held.increments.len();
        let is_late = held.increments.last().is_some_and(|last| last.order() > (depth, dot));
        held.is_unordered |= is_late && count > REORDER_INCREMENTS_MAX;
        let at = match is_late && !held.is_unordered {
            true => held.increments.partition_point(|other| other.order() <= (depth, dot)),
            false => count,
        };
        let last = at.checked_sub(1).map(|last| &mut held.increments[last]);
        match (last, by) {
            // Coalesce the integer increments of one batch.
            (Some(Increment { dot: same, by: Amount::Integer(sum), .. }), Amount::Integer(by))
                if *same == dot =>
            {
                *sum = sum.wrapping_add(*by);
            }
            _ => held.increments.insert(at, Increment { depth, dot, by: by.clone() }),
        }
        held.has_decimals |= !matches!(by, Amount::Integer(_));
        match by {
            _ if at == count && held.increments.len() > count => Shows::Appended(by),
            Amount::Integer(by) if !held.has_decimals || at == count => Shows::More(*by),
            Amount::Registers(by) => Shows::Raised(by),
            _ => Shows::Other,
        }
    }

    /// Returns the new visible value, or `None` if it is the written one. `shown` returns the
    /// previous value.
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
            Shows::Appended(by) => {
                shown().map(|before| by.add_to(&before)).or_else(|| self.value())
            }
            Shows::Other => self.value(),
        }
    }

    /// Returns the value that lost in a conflict involving `written`, with the dots of loser and
    /// winner. Equal values are not a conflict.
    pub(super) fn loser(&self, written: Dot) -> Option<(&[u8], [Dot; 2])> {
        let Self::Held(held) = self else { return None };
        let (winner, others) = held.writes.split_last()?;
        let loser = others.iter().rev().find(|it| winner.dot == written || it.dot == written)?;
        let dots = [loser, winner].map(|write| Dot { time: write.time, ..write.dot });
        (loser.value != winner.value).then_some((&loser.value[..], dots))
    }

    /// Returns the increments that overflow, or meet a value that is not a number.
    pub(super) fn unmerged(&self) -> Vec<(String, Dot)> {
        let Self::Held(held) = self else { return Vec::new() };
        let (mut sum, mut found) =
            (held.writes.last().map(|write| write.value.clone()), Vec::new());
        for increment in &held.increments {
            if sum.as_ref().is_some_and(|sum| !increment.by.adds_to(sum)) {
                found.push((increment.by.command(), increment.dot));
            }
            sum = Some(increment.add_to(sum));
        }
        found
    }

    /// Returns the winning write plus all increments, or `None` if only the keyspace has the value.
    pub(super) fn value(&self) -> Option<Val> {
        let Self::Held(held) = self else { return None };
        let written = held.writes.last().map(|write| write.value.clone());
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

    /// Returns the changes of one batch, in an order in which they have the same result.
    pub(super) fn written_by(&self, dot: Dot) -> impl Iterator<Item = Written<'_>> {
        let held = if let Self::Held(held) = self { Some(held) } else { None };
        let writes = held.into_iter().flat_map(|held| &held.writes).filter(move |it| it.dot == dot);
        let added =
            held.into_iter().flat_map(|held| &held.increments).filter(move |it| it.dot == dot);
        let shown = (*self == Self::Shown(dot)).then_some(Written::Value(None));
        shown
            .into_iter()
            .chain(writes.map(|write| Written::Value(Some(&write.value))))
            .chain(added.map(|increment| Written::Increment(&increment.by)))
    }

    /// Compacts stable writes and increments. The keyspace must hold this cell's value.
    pub(super) fn compact(&mut self, stable: &VersionVector) {
        let held = match self {
            Self::Plain => return,
            Self::Shown(dot) => {
                if stable.has(*dot) {
                    *self = Self::Plain;
                }
                return;
            }
            Self::Held(held) if held.is_unordered => return,
            Self::Held(held) => held,
        };
        // An operation that replaces the winner has seen the stable writes and replaces them too.
        let last = held.writes.last().map(|write| write.dot);
        held.writes.retain(|write| Some(write.dot) == last || !stable.has(write.dot));
        if held.writes.iter().any(|write| !stable.has(write.dot)) {
            if let ([write], []) = (held.writes.as_slice(), held.increments.as_slice())
                && !write.is_adopted()
            {
                *self = Self::Shown(write.dot);
            }
            return;
        }
        // Future increments sort after the stable prefix, so all replicas fold it alike.
        let count = held.increments.iter().take_while(|it| stable.has(it.dot)).count();
        if count == held.increments.len() {
            *self = Self::Plain;
        } else if count > 0 {
            let written = held.writes.pop().map(|write| write.value);
            let settled = held.increments.drain(..count);
            let sum = settled.fold(written, |sum, increment| Some(increment.add_to(sum)));
            held.writes.extend(sum.map(|sum| Write::new(Dot::STABLE, sum)));
            held.is_stored = false;
        }
    }

    /// The number of its writes and increments.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Plain => 0,
            Self::Shown(_) => 1,
            Self::Held(held) => held.writes.len() + held.increments.len(),
        }
    }

    pub(super) fn is_unordered(&self) -> bool {
        matches!(self, Self::Held(held) if held.is_unordered)
    }

    /// Sorts the increments. Returns the value if that may have changed it.
    pub(super) fn reorder(&mut self) -> Option<Val> {
        let Self::Held(held) = self else { return None };
        if !std::mem::take(&mut held.is_unordered) {
            return None;
        }
        held.increments.sort_by_key(Increment::order);
        let commutes = held.increments.iter().all(|it| matches!(it.by, Amount::Registers(_)));
        if commutes { None } else { self.value() }
    }

    /// Appends it for the table. With `flushed`, which is what the last flush contained, the result may
    /// be a change to the cell that this flush stored.
    pub(super) fn store(&mut self, flushed: Option<&VersionVector>, out: &mut Vec<u8>) {
        let held = match self {
            Self::Plain => return out.push(0),
            Self::Shown(dot) => {
                out.push(1);
                return dot.encode(out);
            }
            Self::Held(held) => held,
        };
        if let (true, Some(flushed)) = (std::mem::replace(&mut held.is_stored, true), flushed) {
            out.push(4);
            return held.encode_increments(flushed, out);
        }
        let has_times = held.writes.iter().any(Write::is_adopted);
        out.push(if has_times { 3 } else { 2 });
        put_varint(out, held.writes.len() as u64);
        for write in &held.writes {
            write.dot.encode(out);
            if has_times {
                out.extend_from_slice(&write.time.to_le_bytes());
            }
            put_bytes(out, &write.value);
        }
        held.encode_increments(&VersionVector::default(), out);
    }

    /// Applies what [`Cell::store`] wrote.
    pub(super) fn load(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        match (reader.u8()?, &mut *self) {
            (0, _) => *self = Self::Plain,
            (1, _) => *self = Self::Shown(Dot::decode(reader)?),
            (tag @ (2 | 3), _) => {
                let mut held = Held::new(None);
                for _ in 0..reader.varint()? {
                    let dot = Dot::decode(reader)?;
                    let time = if tag == 3 { reader.u64()? } else { dot.time };
                    held.writes.push(Write { dot, time, value: Val::from_slice(reader.bytes()?) });
                }
                held.decode_increments(reader)?;
                *self = Self::Held(held);
            }
            (4, Self::Held(held)) => held.decode_increments(reader)?,
            _ => return None,
        }
        Some(())
    }
}
