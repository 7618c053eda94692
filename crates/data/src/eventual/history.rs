//! The CRDT state of one key, which is kept until every replica has seen its changes.
//!
//! ```text
//! history   lifetime │ cell of the string │ cells
//! delta     lifetime │ cells: those that have changed
//! cells     count │ count × ( kind u8 │ name │ cell )
//! ```

use super::batch::{Batch, Change, Operation, Sum};
use super::cell::Cell;
use super::dot::{Dot, VersionVector};
use super::lifetime::Lifetime;
use crate::value::entry::Kind;
use crate::value::sorted::{Sub, Val};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default, PartialEq)]
pub(super) struct History {
    pub(super) lifetime: Lifetime,
    string: Cell,
    /// Element cells by type and name. Plain cells are omitted.
    elements: BTreeMap<(Kind, Sub), Cell>,
    /// None if the next flush stores the whole history.
    delta: Option<Box<Delta>>,
    /// Some cell may be unordered.
    pub(super) is_unordered: bool,
}

/// The cells that have changed since the last flush.
#[derive(Debug, Default, PartialEq)]
struct Delta(BTreeSet<(Kind, Sub)>);

impl History {
    pub(super) fn is_empty(&self) -> bool {
        self.lifetime.is_empty() && !self.has_values()
    }

    pub(super) fn has_values(&self) -> bool {
        !self.string.is_plain() || !self.elements.is_empty()
    }

    /// Whether there is a value of a type other than `kind`.
    pub(super) fn has_other_than(&self, kind: Kind) -> bool {
        let is_other = |name: Option<&(Kind, Sub)>| name.is_some_and(|name| name.0 != kind);
        kind != Kind::String && !self.string.is_plain()
            || is_other(self.elements.keys().next())
            || is_other(self.elements.keys().next_back())
    }

    /// Drops the values that an operation replaces, and applies its effect on the TTL.
    pub(super) fn begin(&mut self, operation: &Operation<'_>, batch: &Batch<'_>) {
        match *operation {
            Operation::Set { sum: None, .. } | Operation::Delete { .. } | Operation::Clear => {
                self.forget_values(None, batch);
            }
            Operation::Set { .. } => self.forget_values(Some(Kind::String), batch),
            Operation::Open { kind, .. } => self.forget_values(Some(kind), batch),
            _ => {}
        }
        self.lifetime.apply(operation, batch);
    }

    /// Records a local operation.
    pub(super) fn note(&mut self, operation: &Operation<'_>, batch: &Batch<'_>) {
        self.begin(operation, batch);
        match operation {
            Operation::Set { value, sum, .. } => {
                let before = || sum.as_ref().and_then(Sum::before);
                self.change(Kind::String, b"", |cell| {
                    cell.put(batch, value, sum.as_ref(), before);
                });
            }
            Operation::Open { kind, changes, .. } => {
                for change in changes.merged(*kind) {
                    self.change(*kind, change.sub(), |cell| match &change {
                        Change::Put { val, sum, .. } => {
                            let before = || sum.as_ref().and_then(Sum::before);
                            cell.put(batch, val, sum.as_ref(), before);
                        }
                        Change::Remove { .. } => cell.forget(|dot| batch.saw(dot)),
                    });
                }
            }
            _ => {}
        }
    }

    /// Drops the values that the batch's author had seen, except those of type `but`.
    fn forget_values(&mut self, but: Option<Kind>, batch: &Batch<'_>) {
        if but.is_some_and(|kind| !self.has_other_than(kind)) {
            return;
        }
        self.delta = None;
        if but != Some(Kind::String) {
            self.string.forget(|dot| batch.saw(dot));
        }
        self.elements.retain(|(kind, _), cell| {
            if but.is_none_or(|but| *kind != but) {
                cell.forget(|dot| batch.saw(dot));
            }
            !cell.is_plain()
        });
    }

    /// Applies `f` to one cell. `sub` is empty for a string.
    pub(super) fn change<T>(
        &mut self,
        kind: Kind,
        sub: &[u8],
        f: impl FnOnce(&mut Cell) -> T,
    ) -> T {
        if let Some(delta) = &mut self.delta {
            delta.0.insert((kind, Sub::from_slice(sub)));
        }
        let f = |cell: &mut Cell| {
            let result = f(cell);
            self.is_unordered |= cell.is_unordered();
            result
        };
        if kind == Kind::String {
            return f(&mut self.string);
        }
        use std::collections::btree_map::Entry;
        match self.elements.entry((kind, Sub::from_slice(sub))) {
            Entry::Occupied(mut entry) => {
                let result = f(entry.get_mut());
                if entry.get().is_plain() {
                    entry.remove();
                }
                result
            }
            Entry::Vacant(entry) => {
                let mut cell = Cell::Plain;
                let result = f(&mut cell);
                if !cell.is_plain() {
                    entry.insert(cell);
                }
                result
            }
        }
    }

    /// Returns the cell of an element.
    pub(super) fn cell(&self, kind: Kind, sub: &[u8]) -> &Cell {
        self.elements.get(&(kind, Sub::from_slice(sub))).unwrap_or(&Cell::Plain)
    }

    /// Returns all cells with their type and name.
    pub(super) fn values(&self) -> impl Iterator<Item = (Kind, &[u8], &Cell)> {
        let string = (!self.string.is_plain()).then_some((Kind::String, &[][..], &self.string));
        let elements = self.elements.iter().map(|((kind, sub), cell)| (*kind, &sub[..], cell));
        string.into_iter().chain(elements)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = (Kind, &[u8], &mut Cell)> {
        self.delta = None;
        let string = (!self.string.is_plain()).then_some((Kind::String, &[][..], &mut self.string));
        let elements = self.elements.iter_mut().map(|((kind, sub), cell)| (*kind, &sub[..], cell));
        string.into_iter().chain(elements)
    }

    pub(super) fn dots(&self) -> impl Iterator<Item = Dot> {
        self.lifetime.dots().chain(self.values().flat_map(|(_, _, cell)| cell.dots()))
    }

    /// The number of its writes and increments.
    pub(super) fn len(&self) -> usize {
        self.values().map(|(_, _, cell)| cell.len()).sum()
    }

    /// Sorts the increments of all cells. Returns the values that this may have changed.
    pub(super) fn reorder(&mut self) -> Vec<(Kind, Sub, Val)> {
        // The table may keep the old order: loading finds such cells unordered again.
        let delta = self.delta.take();
        let cells = self.values_mut();
        let values = cells.filter_map(|(kind, sub, cell)| {
            cell.reorder().map(|value| (kind, Sub::from_slice(sub), value))
        });
        let values = values.collect();
        (self.delta, self.is_unordered) = (delta, false);
        values
    }

    pub(super) fn compact(&mut self, stable: &VersionVector) {
        self.lifetime.compact(stable);
        let Some((kind, ..)) = self.values().next() else { return };
        let before = self.delta.is_some().then(|| self.len());
        if !self.has_other_than(kind) {
            self.string.compact(stable);
            self.elements.retain(|_, cell| {
                cell.compact(stable);
                !cell.is_plain()
            });
        } else if !self.is_unordered
            && self.values().all(|(_, _, cell)| cell.dots().all(|dot| stable.has(dot)))
        {
            // The visible type depends on all cells, so they are compacted together.
            self.string = Cell::Plain;
            self.elements.clear();
        }
        if before.is_some_and(|before| before != self.len()) {
            self.delta = None;
        }
    }

    /// Appends the whole history for the table.
    pub(super) fn store(&mut self, out: &mut Vec<u8>) {
        self.delta = None;
        self.lifetime.encode(out);
        self.string.store(None, out);
        put_varint(out, self.elements.len() as u64);
        for ((kind, sub), cell) in &mut self.elements {
            out.push(*kind as u8);
            put_bytes(out, sub);
            cell.store(None, out);
        }
    }

    /// Tracks the changes from now on, for [`History::take_delta`].
    pub(super) fn begin_delta(&mut self) {
        self.delta = Some(Box::default());
    }

    /// The record of what has changed since the flush that contained `flushed`, if that is known.
    pub(super) fn take_delta(&mut self, flushed: &VersionVector) -> Option<Vec<u8>> {
        let (Delta(names), mut out) = (*self.delta.take()?, Vec::new());
        self.lifetime.encode(&mut out);
        put_varint(&mut out, names.len() as u64);
        for (kind, sub) in names {
            out.push(kind as u8);
            put_bytes(&mut out, &sub);
            self.change(kind, &sub, |cell| cell.store(Some(flushed), &mut out));
        }
        self.begin_delta();
        Some(out)
    }

    pub(super) fn load(reader: &mut Reader<'_>) -> Option<Self> {
        let mut history = Self { lifetime: Lifetime::decode(reader)?, ..Self::default() };
        history.change(Kind::String, b"", |cell| cell.load(reader))?;
        history.load_cells(reader)?;
        Some(history)
    }

    pub(super) fn load_delta(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        self.lifetime = Lifetime::decode(reader)?;
        self.load_cells(reader)
    }

    fn load_cells(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        for _ in 0..reader.varint()? {
            let (kind, sub) = (Kind::from_tag(reader.u8()?)?, reader.bytes()?);
            self.change(kind, sub, |cell| cell.load(reader))?;
        }
        Some(())
    }
}
