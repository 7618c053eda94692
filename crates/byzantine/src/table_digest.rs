//! The digest of a checkpoint, which replicas sign from `rules = 2` as the next block's state hash.
//!
//! It is the root of a Merkle tree of two levels, so a checkpoint hashes only the buckets that it
//! changes, and reads nothing. It omits the stored answers, which may differ after `rules = 1`.

use crate::crypto::{Digest, Domain, digest};
use crate::redo::{Change, visit_changes};
use crate::state_machine::{ANSWER_PREFIX, HEAD_KEY};
use quorate_base::Index;
use quorate_data::table::{ELEMENT_PREFIX_BYTES, Flush, Table, TableError};
use std::collections::{BTreeMap, BTreeSet};

type Prefix = [u8; ELEMENT_PREFIX_BYTES];

/// The buckets, by the first bytes of a key's hash.
#[derive(Default)]
pub(crate) struct TableDigest(BTreeMap<u16, Bucket>);

#[derive(Default)]
struct Bucket {
    /// Ascending by id.
    leaves: Vec<Leaf>,
    /// `None` after a change.
    hash: Option<Digest>,
}

struct Leaf {
    /// The last bytes of the key's hash.
    id: [u8; 22],
    /// The start of the key, by which a collection is dropped.
    prefix: Option<Prefix>,
    hash: Digest,
}

/// Visits the pairs that the digest covers.
pub(crate) fn visit_signed(
    table: &dyn Table,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), TableError> {
    table.scan(&[], None, &mut |key, value| {
        if let Some(value) = value.filter(|_| is_signed(key)) {
            visit(key, value);
        }
        key != HEAD_KEY
    })
}

pub(crate) fn is_signed(key: &[u8]) -> bool {
    !key.starts_with(&[ANSWER_PREFIX]) && key <= HEAD_KEY
}

impl TableDigest {
    pub(crate) fn read(table: &dyn Table) -> Result<Self, TableError> {
        let mut this = Self::default();
        visit_signed(table, |key, value| this.set(key, Some(value))).map(|()| this)
    }

    pub(crate) fn apply(&mut self, flush: &Flush) {
        let mut dropped = BTreeSet::new();
        visit_changes(flush, |change| match change {
            Change::DeletePrefix([]) => self.0.clear(),
            Change::DeletePrefix(prefix) => {
                dropped.insert(Prefix::try_from(prefix).expect("only collections are dropped"));
            }
            Change::Delete(key) => self.set(key, None),
            Change::Put(key, value) => {
                // All deletions come first, and the head is always put.
                self.drop_collections(&std::mem::take(&mut dropped));
                self.set(key, is_signed(key).then_some(value));
            }
        });
    }

    pub(crate) fn root(&mut self, checkpoint: Index) -> Digest {
        self.0.retain(|_, bucket| !bucket.leaves.is_empty());
        let hashes = Vec::from_iter(self.0.values_mut().map(|Bucket { leaves, hash }| {
            *hash.get_or_insert_with(|| {
                digest(
                    Domain::Bucket,
                    &[Vec::from_iter(leaves.iter().map(|it| it.hash)).as_flattened()],
                )
            })
        }));
        digest(Domain::Checkpoint, &[&checkpoint.to_le_bytes(), hashes.as_flattened()])
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let name = digest(Domain::Pair, &[key]);
        let id = *name.last_chunk().expect("a digest has 32 bytes");
        let Bucket { leaves, hash } =
            self.0.entry(u16::from_be_bytes([name[0], name[1]])).or_default();
        let leaf = value.map(|value| Leaf {
            id,
            prefix: key.first_chunk().copied(),
            hash: digest(Domain::Pair, &[key, value]),
        });
        let replaced =
            leaves.binary_search_by_key(&id, |it| it.id).map_or_else(|at| at..at, |at| at..at + 1);
        leaves.splice(replaced, leaf);
        *hash = None;
    }

    fn drop_collections(&mut self, prefixes: &BTreeSet<Prefix>) {
        if prefixes.is_empty() {
            return;
        }
        for Bucket { leaves, hash } in self.0.values_mut() {
            let before = leaves.len();
            leaves.retain(|leaf| leaf.prefix.is_none_or(|it| !prefixes.contains(&it)));
            hash.take_if(|_| leaves.len() < before);
        }
    }
}
