//! A replica's private MAC of its table, with which it verifies a copy from untrusted peers.
//!
//! The MAC is the sum of a keyed hash of each pair, so a checkpoint updates it without reading the
//! table. Neither the key nor the MAC leaves the replica, so a liar can only guess.

use crate::redo::{Change, visit_changes};
use crate::state_machine::HEAD_KEY;
use quorate_base::codec::{Reader, put_varint};
use quorate_data::table::{Checkpoint, ELEMENT_PREFIX_BYTES, Flush, Table, TableError};
use siphasher::sip::SipHasher;
use std::collections::BTreeMap;
use std::hash::Hasher as _;

/// The secret key of a replica's MACs.
#[derive(Clone, Copy)]
pub(crate) struct MacKey(SipHasher);

impl MacKey {
    pub(crate) fn new(secret: &[u8; 16]) -> Self {
        Self(SipHasher::new_with_key(secret))
    }

    fn hash(&self, parts: &[&[u8]]) -> u64 {
        let mut hasher = self.0;
        for part in parts {
            hasher.write(&(part.len() as u64).to_le_bytes());
            hasher.write(part);
        }
        hasher.finish()
    }

    pub(crate) fn of_pair(&self, key: &[u8], value: &[u8]) -> Mac {
        Mac { sum: self.hash(&[key, value]), bytes: (key.len() + value.len()) as u64 }
    }
}

/// The MAC and the size of a set of pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mac {
    sum: u64,
    bytes: u64,
}

impl Mac {
    pub(crate) fn bytes(self) -> u64 {
        self.bytes
    }

    pub(crate) fn add(&mut self, other: Self) {
        *self = Self { sum: self.sum.wrapping_add(other.sum), bytes: self.bytes + other.bytes };
    }

    fn subtract(&mut self, other: Self) {
        *self = Self { sum: self.sum.wrapping_sub(other.sum), bytes: self.bytes - other.bytes };
    }
}

/// The MAC of the whole table at a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointMac {
    pub(crate) mark: Checkpoint,
    pub(crate) mac: Mac,
}

impl CheckpointMac {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for number in [self.mark.applied, self.mark.keys, self.mac.bytes, self.mac.sum] {
            put_varint(out, number);
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Option<Self> {
        let mark = Checkpoint { applied: reader.varint()?, term: 0, keys: reader.varint()? };
        Some(Self { mark, mac: Mac { bytes: reader.varint()?, sum: reader.varint()? } })
    }
}

/// Keeps a table's MAC current.
pub(crate) struct TableMac {
    key: MacKey,
    /// Each pair's share, by the hashes of its collection's prefix and of its key.
    pairs: BTreeMap<(u64, u64), Mac>,
    total: Mac,
}

impl TableMac {
    pub(crate) fn empty(key: MacKey) -> Self {
        Self { key, pairs: BTreeMap::new(), total: Mac::default() }
    }

    pub(crate) fn read(key: MacKey, table: &dyn Table) -> Result<Self, TableError> {
        let (mut this, mut pairs) = (Self::empty(key), Vec::new());
        table.scan(&[], None, &mut |name, value| {
            pairs.extend(value.map(|value| (this.id(name), key.of_pair(name, value))));
            name != HEAD_KEY
        })?;
        this.pairs = BTreeMap::from_iter(pairs);
        this.pairs.values().for_each(|pair| this.total.add(*pair));
        Ok(this)
    }

    pub(crate) fn total(&self) -> Mac {
        self.total
    }

    pub(crate) fn apply(&mut self, flush: &Flush) {
        visit_changes(flush, |change| match change {
            Change::DeletePrefix([]) => *self = Self::empty(self.key),
            Change::DeletePrefix(prefix) => {
                assert_eq!(prefix.len(), ELEMENT_PREFIX_BYTES, "only collections are dropped");
                let (group, _) = self.id(prefix);
                let dropped = self.pairs.extract_if((group, 0)..=(group, u64::MAX), |_, _| true);
                dropped.for_each(|(_, pair)| self.total.subtract(pair));
            }
            Change::Delete(key) => {
                self.total.subtract(self.pairs.remove(&self.id(key)).unwrap_or_default());
            }
            Change::Put(key, value) => {
                let pair = self.key.of_pair(key, value);
                self.total.add(pair);
                self.total.subtract(self.pairs.insert(self.id(key), pair).unwrap_or_default());
            }
        });
    }

    fn id(&self, key: &[u8]) -> (u64, u64) {
        let (prefix, rest) = key.split_at(key.len().min(ELEMENT_PREFIX_BYTES));
        (self.key.hash(&[prefix]), self.key.hash(&[rest]))
    }
}
