//! Turns the splices of a flush into the heads and chunks that they change.

use super::chunks::Changes;
use super::error::ReadError;
use super::keys;
use super::recent::Sorted;
use super::snapshot::View;
use lsm_tree::Slice;
use quorate_data::table::{KeyRanges, TableOp};

#[derive(Default)]
pub(super) struct Spliced {
    /// By tree key.
    heads: Vec<(Vec<u8>, Slice)>,
    chunks: Changes,
}

impl Spliced {
    /// Takes the splices out of `ops`, unless a read fails. One of a value without chunks becomes a put.
    pub(super) fn take(before: Option<&View>, ops: &mut Vec<TableOp>) -> Result<Self, ReadError> {
        let deleted = ops.iter().filter_map(|op| {
            if let TableOp::DeleteRange(it) = op { Some(it.clone()) } else { None }
        });
        let (deleted, mut spliced, mut puts) =
            (KeyRanges::from_iter(deleted), Self::default(), Vec::new());
        for op in &*ops {
            let (TableOp::Splice(key, splice), Some(view)) = (op, before) else { continue };
            if deleted.contains(key) {
                continue;
            }
            view.with_value(key, |(start, tail)| {
                if let Some(tail) = tail {
                    let head = tail.splice(view, (key, start), splice, &mut spliced.chunks)?;
                    spliced.heads.push((keys::stored(key).into_owned(), head));
                } else {
                    let mut value = start.to_vec();
                    splice.apply(&mut value);
                    puts.push(TableOp::Put(key.clone(), value));
                }
                Ok(())
            })?;
        }
        ops.retain(|op| !matches!(op, TableOp::Splice(..)));
        ops.append(&mut puts);
        Ok(spliced)
    }

    pub(super) fn add_to(self, batch: &mut Sorted) {
        if !self.heads.is_empty() {
            batch.add_records(self.chunks);
            batch.add_heads(self.heads);
        }
    }
}
