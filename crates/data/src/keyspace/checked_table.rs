//! A table wrapper that remembers read errors and corruption.
//!
//! Reads can fail in many places, few of which can recover. Instead, the shard's owner calls
//! [`Keyspace::take_damage`](crate::Keyspace::take_damage) after each use.

use crate::table::{Table, TableError, Visit};
use std::cell::Cell;

pub(crate) struct CheckedTable {
    table: Box<dyn Table>,
    damage: Cell<Option<TableError>>,
}

impl CheckedTable {
    pub(crate) fn new(table: Box<dyn Table>) -> Self {
        Self { table, damage: Cell::default() }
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
        self.table.get(key).map_err(|error| self.fail(error))
    }

    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        self.table.scan(from, to, visit).map_err(|error| self.fail(error))
    }

    /// Runs any reads on the table.
    pub(crate) fn read<T>(
        &self,
        read: impl FnOnce(&dyn Table) -> Result<T, TableError>,
    ) -> Result<T, TableError> {
        read(&*self.table).map_err(|error| self.fail(error))
    }

    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        self.table.may_contain(key)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.table.bytes()
    }

    pub(crate) fn bytes_below(&self, key: &[u8], end: &[u8]) -> u64 {
        self.table.bytes_below(key, end)
    }

    pub(crate) fn snapshot(&self) -> Box<dyn Table> {
        self.table.snapshot()
    }
}
