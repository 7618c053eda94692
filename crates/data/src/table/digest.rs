//! A hash of a table's keys and elements, which is equal on replicas with the same checkpoint.
//!
//! It leaves out elements without an owner, which each replica deletes in its own time
//! (`keyspace/recount.rs`).

use super::{Table, TableError};
use crate::keyspace::flush::REQUESTS_KEY;
use crate::keyspace::recount::Owners;
use quorate_base::hash::hash64;

/// A digest that is computed in steps, all on one snapshot of a table.
#[derive(Debug)]
pub struct Digest {
    hash: u64,
    /// Where the next step begins; `None` at the end.
    next: Option<Vec<u8>>,
    owners: Owners,
}

impl Default for Digest {
    fn default() -> Self {
        Self { hash: 0, next: Some(Vec::new()), owners: Owners::default() }
    }
}

impl Digest {
    /// Adds about `bytes_max` more of the table.
    pub fn advance(mut self, table: &dyn Table, bytes_max: usize) -> Result<Self, TableError> {
        let (Some(from), mut bytes) = (self.next.take(), 0) else { return Ok(self) };
        table.scan(&from, Some(REQUESTS_KEY), &mut |key, value| {
            if bytes >= bytes_max {
                self.next = Some(key.to_vec());
                return false;
            }
            bytes += key.len() + value.map_or(0, <[u8]>::len);
            if let Some(value) = value.filter(|value| self.owners.orphan(key, value).is_none()) {
                self.hash = hash64(hash64(self.hash, key), value);
            }
            true
        })?;
        Ok(self)
    }

    /// Returns the hash, once it covers the whole table.
    pub fn value(&self) -> Option<u64> {
        self.next.is_none().then_some(self.hash)
    }
}
