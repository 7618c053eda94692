//! Counts the work of commands, for byzantine spaces. A unit is about a nanosecond.
//!
//! The primitives charge, so a command needs no estimate of its own. Once the budget is spent, every
//! key access fails. A loop that can take more than one pass over its key must also stop by itself,
//! with any result, since the caller rolls the command back.
//!
//! Replicas must agree on the count. It may depend on content and arguments, but not on how a value is
//! laid out, and `quorate-byzantine` pins it for each version of its rules.

use crate::error::Error;
use scoped_tls_hkt::scoped_thread_local;
use std::cell::Cell;

/// Finding, inserting or sorting one key or element.
pub(crate) const LOOKUP: usize = 100;

/// Moving to the next element.
pub(crate) const STEP: usize = 20;

/// A byte that is held until the request ends. This price bounds memory, not time.
pub(crate) const HELD_BYTE: usize = 2;

/// A byte and a record that the next checkpoint must hash and write again, although no effect contains them.
pub const REWRITTEN_BYTE: usize = 4;
pub(crate) const REWRITTEN_RECORD: usize = 500;

/// This many bytes are copied or compared for one unit.
const BYTES_PER_UNIT: usize = 8;

scoped_thread_local! {
    /// Lent for one call, because values and their iterators have no context that could hold it.
    static METER: Meter
}

/// The work of one request, and its limit.
pub struct Meter {
    used: Cell<u64>,
    budget: u64,
}

impl Meter {
    /// Creates a meter that allows `budget` units.
    pub fn new(budget: u64) -> Self {
        Self { used: Cell::new(0), budget }
    }

    /// Adds the cost of `work`.
    pub fn count<T>(&self, work: impl FnOnce() -> T) -> T {
        METER.set(self, work)
    }

    /// Adds `units`. Returns false if the budget is exceeded.
    pub fn add(&self, units: u64) -> bool {
        self.used.set(self.used.get().saturating_add(units));
        self.used.get() <= self.budget
    }

    /// Returns the units so far, up to the budget.
    pub fn used(&self) -> u64 {
        self.used.get().min(self.budget)
    }
}

/// Returns the cost of copying or comparing `len` bytes.
#[inline]
pub(crate) fn of_bytes(len: usize) -> usize {
    len / BYTES_PER_UNIT
}

#[inline]
pub(crate) fn is_counted() -> bool {
    METER.is_set()
}

/// Charges for work. Returns false if the budget is exceeded.
#[inline]
pub(crate) fn charge(units: usize) -> bool {
    #[cold]
    fn add(units: usize) -> bool {
        METER.with(|meter| meter.add(units as u64))
    }
    !is_counted() || add(units)
}

/// Whether a loop over charged operations may go on.
#[inline]
pub(crate) fn has_budget() -> bool {
    charge(0)
}

/// Like [`charge`], for work that must not start without a budget.
#[inline]
pub(crate) fn spend(units: usize) -> Result<(), Error> {
    if charge(units) { Ok(()) } else { Err(Error::failure("ERR The command exceeds its budget")) }
}
