//! Scans the table for unloaded keys to expire or evict, which no in-memory index covers.

use crate::keyspace::eviction::Eviction;
use crate::keyspace::flush::{RECORD, decode_expiry, split_key};
use crate::keyspace::{EXPIRE_BYTES_MAX, Keyspace};
use crate::table::TableError;

/// What [`Keyspace::sweep`] removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// Keys that had expired.
    pub expired: usize,
    /// Keys that were evicted.
    pub evicted: usize,
}

impl Keyspace {
    /// Returns the table key at which [`Keyspace::sweep`] resumes.
    pub fn sweeps_from(&self) -> &[u8] {
        &self.sweep_from
    }

    /// Scans about `limit` table pairs before `until`. Removes unloaded keys that have expired, and
    /// evicts others while the data exceeds `bytes`. Successive calls cycle through the table.
    pub fn sweep(
        &mut self,
        limit: usize,
        until: Option<&[u8]>,
        (policy, bytes): (Eviction, u64),
    ) -> Result<Swept, TableError> {
        let mut swept = Swept::default();
        if self.resident || self.cleared || !self.record_timestamps(limit)? {
            return Ok(swept);
        }
        let policy = if self.has_more_than(bytes) { policy } else { Eviction::Never };
        let now = self.removable_until();
        let mut from = std::mem::take(&mut self.sweep_from);
        let mut found: Vec<(u64, Vec<u8>, bool)> = Vec::new();
        let mut seen = 0;
        loop {
            let mut next = Vec::new();
            self.table.scan(&from, None, &mut |key, value| {
                seen += 1;
                if seen > limit || until.is_some_and(|until| key >= until) {
                    next = key.to_vec();
                    return false;
                }
                match split_key(key) {
                    Some((place, RECORD, name)) => {
                        let Some(value) = value else { return true };
                        let expiry = decode_expiry(value);
                        let has_expired = expiry.is_some_and(|at| {
                            at <= now && !self.ownership.delays_expiry(place, name, now - at)
                        });
                        if has_expired || policy.may_take(expiry.is_some()) {
                            found.push((place, name.to_vec(), has_expired));
                        }
                        true
                    }
                    // Skip the elements; the expiry is in the record.
                    Some((place, _, _)) => {
                        next = (place + 1).to_be_bytes().to_vec();
                        false
                    }
                    None => false,
                }
            })?;
            from = next;
            let is_beyond = until.is_some_and(|until| *from >= *until);
            if from.is_empty() || seen > limit || is_beyond {
                break;
            }
        }
        self.sweep_from = from;
        for (place, key, has_expired) in found {
            // The next pass finds the rest.
            if self.batch().len() >= EXPIRE_BYTES_MAX {
                break;
            }
            // A loaded entry is newer, and the expiry index covers it.
            if self.index.get(place, &key).is_some() || self.transactions.locks(&key) {
                continue;
            }
            if has_expired && !self.may_be_prolonged(place, &key) {
                self.load_record(place, &key)?;
                self.purge(place, &key);
                swept.expired += 1;
            } else if policy != Eviction::Never
                && self.has_more_than(bytes)
                && !self.ownership.hides(place, &key)
            {
                swept.evicted += usize::from(self.evict_key(place, &key)?);
            }
        }
        Ok(swept)
    }
}
