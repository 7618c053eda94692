//! A table wrapper that remembers read errors and corruption, and shows the copies that are not flushed yet.
//!
//! Reads can fail in many places, few of which can recover. Instead, the shard's owner calls
//! [`Keyspace::take_damage`](crate::Keyspace::take_damage) after each use.

use crate::table::copies::{Copied, Origin, Origins, Stored};
use crate::table::{Copies, Table, TableError, Visit};
use std::cell::Cell;
use std::sync::Arc;

pub(crate) struct CheckedTable {
    table: Box<dyn Table>,
    damage: Cell<Option<TableError>>,
    /// The copies of the next flush.
    copies: Origins,
    /// Those of the running one, and the table before it.
    flushing: Option<(Origins, Box<dyn Table>)>,
}

impl CheckedTable {
    pub(crate) fn new(table: Box<dyn Table>) -> Self {
        Self { table, damage: Cell::default(), copies: Origins::default(), flushing: None }
    }

    pub(crate) fn into_inner(self) -> Box<dyn Table> {
        self.table
    }

    /// Records an error and returns it.
    pub(crate) fn fail(&self, error: TableError) -> TableError {
        self.damage.set(Some(error.clone()));
        error
    }

    pub(crate) fn take_damage(&self) -> Option<TableError> {
        self.damage.take()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.read(|table| table.get(key))
    }

    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        self.read(|table| table.scan(from, to, visit))
    }

    /// Runs any reads on the table.
    pub(crate) fn read<T>(
        &self,
        read: impl FnOnce(&dyn Table) -> Result<T, TableError>,
    ) -> Result<T, TableError> {
        let result = if self.has_copies() { read(&*self.snapshot()) } else { read(&*self.table) };
        result.map_err(|error| self.fail(error))
    }

    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        if self.has_copies() {
            self.snapshot().may_contain(key)
        } else {
            self.table.may_contain(key)
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.table.bytes()
    }

    pub(crate) fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        self.table.bytes_below(key, end)
    }

    pub(crate) fn snapshot(&self) -> Box<dyn Table> {
        let mut table = self.table.snapshot();
        if let Some((origins, before)) = &self.flushing {
            table = Box::new(Copied::new(table, Some(before.snapshot()), Arc::clone(origins)));
        }
        if !self.copies.is_empty() {
            table = Box::new(Copied::new(table, None, Arc::clone(&self.copies)));
        }
        table
    }

    /// Returns exactly the state at the table's checkpoint.
    pub(crate) fn flushed_snapshot(&self) -> Box<dyn Table> {
        let all = self.flushing.iter().map(|it| &it.0).chain([&self.copies]);
        all.filter(|it| !it.is_empty()).fold(self.table.snapshot(), |table, origins| {
            Box::new(Copied::hiding(table, Arc::clone(origins)))
        })
    }

    #[inline]
    pub(crate) fn has_copies(&self) -> bool {
        !self.copies.is_empty() || self.flushing.is_some()
    }

    /// Returns the origin of a further copy, which is never one of the next flush's copies.
    pub(crate) fn resolve(&self, mut origin: Origin) -> Origin {
        if let Some(earlier) = self.copies.get(&origin.of) {
            origin.of = earlier.of;
            earlier.dropped.iter().for_each(|range| origin.dropped.add(range.from, range.to));
        }
        origin
    }

    pub(crate) fn add_copy(&mut self, copy: Stored, origin: Origin) {
        Arc::make_mut(&mut self.copies).insert(copy, origin);
    }

    /// Keeps some of the next flush's copies.
    #[inline]
    pub(crate) fn retain_copies(&mut self, keep: impl Fn(&Stored) -> bool) {
        if !self.copies.is_empty() {
            Arc::make_mut(&mut self.copies).retain(|copy, _| keep(copy));
        }
    }

    pub(crate) fn begin_flush(&mut self) {
        if !self.copies.is_empty() {
            self.flushing = Some((std::mem::take(&mut self.copies), self.table.snapshot()));
        }
    }

    /// Returns the copies of the running flush.
    pub(crate) fn flushing_copies(&self) -> Option<Copies> {
        let (origins, before) = self.flushing.as_ref()?;
        Some(Copies::new(before.snapshot(), Arc::clone(origins)))
    }

    pub(crate) fn on_flushed(&mut self) {
        self.flushing = None;
    }
}
