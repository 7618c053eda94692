//! The changes from one checkpoint to the next, in the form that the journal stores.
//!
//! ```text
//! earlier checkpoint │ checkpoint │ keys │ change …     deletions come first
//! change   0 │ prefix     1 │ key     2 │ key │ value
//! ```

use quorate_base::Index;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::table::{Checkpoint, Flush, TableOp};

/// Changes of one checkpoint that a byzantine replica copies to its journal.
/// At the bound: it supplies that checkpoint to others only once its table has it.
const REDO_BYTES_MAX: usize = 16 << 20;

const DELETE_PREFIX: u64 = 0;
const DELETE: u64 = 1;
const PUT: u64 = 2;

pub(crate) enum Change<'a> {
    DeletePrefix(&'a [u8]),
    Delete(&'a [u8]),
    Put(&'a [u8], &'a [u8]),
}

/// Visits the deletions of a checkpoint's flush, and then its puts.
pub(crate) fn visit_changes(flush: &Flush, mut visit: impl FnMut(Change<'_>)) {
    if flush.clear {
        visit(Change::DeletePrefix(&[]));
    }
    for wants_puts in [false, true] {
        let mut select = |change: Change<'_>| {
            if matches!(change, Change::Put(..)) == wants_puts {
                visit(change);
            }
        };
        for op in &flush.ops {
            match op {
                TableOp::Put(key, value) => select(Change::Put(key, value)),
                TableOp::Delete(key) => select(Change::Delete(key)),
                TableOp::DeletePrefix(prefix) => select(Change::DeletePrefix(prefix)),
                TableOp::Run(run) => run.each(|key, value| {
                    select(value.map_or(Change::Delete(key), |value| Change::Put(key, value)));
                }),
                TableOp::Splice(..) | TableOp::Copy(_) => {
                    unreachable!("a byzantine space loads its values whole")
                }
                TableOp::DeleteRange(_) => unreachable!("only repairs delete ranges"),
            }
        }
    }
}

pub(crate) struct Redo {
    /// The checkpoint to which the changes apply.
    base: Index,
    mark: Checkpoint,
    encoded_changes: Vec<u8>,
}

impl Redo {
    /// Returns `None` if the changes exceed [`REDO_BYTES_MAX`].
    pub(crate) fn of(base: Index, flush: &Flush) -> Option<Self> {
        let (mut out, mut is_too_large) = (Vec::new(), false);
        visit_changes(flush, |change| {
            let (kind, key, value) = match change {
                Change::DeletePrefix(prefix) => (DELETE_PREFIX, prefix, None),
                Change::Delete(key) => (DELETE, key, None),
                Change::Put(key, value) => (PUT, key, Some(value)),
            };
            is_too_large |= out.len() + key.len() + value.map_or(0, <[u8]>::len) > REDO_BYTES_MAX;
            if !is_too_large {
                put_varint(&mut out, kind);
                [key].into_iter().chain(value).for_each(|string| put_bytes(&mut out, string));
            }
        });
        (!is_too_large).then_some(Self { base, mark: flush.mark, encoded_changes: out })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in [self.base, self.mark.applied, self.mark.keys] {
            put_varint(&mut bytes, number);
        }
        bytes.extend_from_slice(&self.encoded_changes);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let base = reader.varint()?;
        let mark = Checkpoint { applied: reader.varint()?, term: 0, keys: reader.varint()? };
        Some(Self { base, mark, encoded_changes: reader.rest().to_vec() })
    }

    pub(crate) fn base(&self) -> Index {
        self.base
    }

    /// Returns the checkpoint that the changes lead to.
    pub(crate) fn mark(&self) -> Checkpoint {
        self.mark
    }

    pub(crate) fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        let mut reader = Reader::new(&self.encoded_changes);
        std::iter::from_fn(move || match (reader.varint()?, reader.bytes()?) {
            (DELETE_PREFIX, prefix) => Some(Change::DeletePrefix(prefix)),
            (DELETE, key) => Some(Change::Delete(key)),
            (_, key) => Some(Change::Put(key, reader.bytes()?)),
        })
    }
}
