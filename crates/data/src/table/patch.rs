//! Key ranges of one replica's table that replace those of another at the same checkpoint.

use super::{Checkpoint, Flush, KeyRange, KeyRanges, Pair, Run, Table, TableOp};

/// Read errors while one patch is read.
/// At the bound: the patch ends, and the next one continues.
const ERRORS_MAX: usize = 256;

/// The complete content of some key ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// The ranges that could be read.
    pub ranges: KeyRanges,
    /// Their pairs.
    pub pairs: Vec<Pair>,
    /// The checkpoint of the table that they are from.
    pub mark: Checkpoint,
    /// The size limit ended the read.
    pub is_cut: bool,
}

impl Patch {
    /// Reads the readable parts of `wanted`, which must not overlap, in this order and up to about
    /// `bytes_max`.
    pub fn read(table: &dyn Table, mut wanted: Vec<KeyRange>, bytes_max: usize) -> Self {
        let mut patch = Self { mark: table.mark(), ..Self::default() };
        let (mut bytes, mut errors) = (0, 0);
        wanted.reverse();
        while let Some(range) = wanted.pop().filter(|_| !patch.is_cut && errors < ERRORS_MAX) {
            let (mut pairs, mut size, mut cut_at) = (Vec::new(), bytes, None);
            let scanned = table.scan(&range.from, Some(&range.to), &mut |key, value| {
                if size >= bytes_max {
                    cut_at = Some(key.to_vec());
                    return false;
                }
                size += key.len() + value.map_or(0, <[u8]>::len);
                pairs.extend(value.map(|value| (key.to_vec(), value.to_vec())));
                true
            });
            match scanned {
                Ok(()) => {
                    (bytes, patch.is_cut) = (size, cut_at.is_some());
                    patch.pairs.append(&mut pairs);
                    patch.ranges.add(KeyRange { to: cut_at.unwrap_or(range.to), ..range });
                }
                // The scan may have failed before it reached the damage, so both sides are read again.
                Err(error) => {
                    errors += 1;
                    let mut rest = KeyRanges::from_iter([range.clone()]);
                    rest.remove(error.range());
                    wanted.extend(rest.iter().rev().filter(|part| *part != range));
                }
            }
        }
        patch
    }

    /// Makes `flush` replace the patch's ranges, whatever it would have written there.
    pub(crate) fn apply_to(self, flush: &mut Flush) {
        let Self { ranges, pairs, mark, .. } = self;
        flush.ops.retain_mut(|op| match op {
            TableOp::Put(key, _) | TableOp::Splice(key, _) | TableOp::Delete(key) => {
                !ranges.contains(key)
            }
            // No replica has elements of a deleted collection.
            TableOp::DeletePrefix(_) | TableOp::DeleteRange(_) | TableOp::Copy(_) => true,
            TableOp::Run(run) => {
                let mut kept = Run::new(Vec::new());
                run.each(|key, value| match value {
                    _ if ranges.contains(key) => {}
                    Some(value) => kept.put(key, value),
                    None => kept.delete(key),
                });
                *run = kept.into();
                !run.is_empty()
            }
        });
        flush.ops.extend(ranges.iter().map(TableOp::DeleteRange));
        flush.ops.extend(pairs.into_iter().map(|(key, value)| TableOp::Put(key, value)));
        (flush.mark, flush.durable) = (mark, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryTable;

    fn range(from: u8, to: u8) -> KeyRange {
        KeyRange { from: vec![from], to: vec![to] }
    }

    fn flush(ops: impl IntoIterator<Item = TableOp>) -> Flush {
        let (mark, ops) = (Checkpoint::default(), Vec::from_iter(ops));
        Flush { shard: 0, mark, clear: false, durable: false, ops }
    }

    fn table(value: u8, keys: impl Iterator<Item = u8>) -> MemoryTable {
        let table = MemoryTable::default();
        table.apply(&flush(keys.map(|key| TableOp::Put(vec![key], vec![value]))));
        table
    }

    #[test]
    fn a_patch_has_what_is_readable_up_to_its_limit() {
        let source = table(1, 0..20);
        source.damage_range(range(4, 6));
        let patch = Patch::read(&source, vec![range(12, 14), range(2, 10)], 100);
        assert_eq!(Vec::from_iter(patch.ranges.iter()), [range(2, 4), range(6, 10), range(12, 14)]);
        assert_eq!((patch.pairs.len(), patch.is_cut), (8, false));
        let patch = Patch::read(&source, vec![range(12, 14), range(2, 10)], 10);
        assert_eq!(Vec::from_iter(patch.ranges.iter()), [range(2, 4), range(6, 7), range(12, 14)]);
        assert_eq!((patch.pairs.len(), patch.is_cut), (5, true));
    }

    #[test]
    fn a_patch_overrides_the_table_and_the_flush_only_in_its_ranges() {
        let (source, target) = (table(1, [2, 4].into_iter()), table(0, 0..7));
        target.damage_range(range(2, 6));
        let mut run = Run::new(Vec::new());
        run.put(&[1], &[9]);
        run.put(&[3], &[9]);
        let mut own = flush([TableOp::Run(run.into()), TableOp::Put(vec![5], vec![9])]);
        own.ops.extend([4, 6].map(|key| TableOp::Delete(vec![key])));
        Patch::read(&source, vec![range(2, 6)], 100).apply_to(&mut own);
        target.apply(&own);
        let pairs = Patch::read(&target, vec![KeyRange::all()], 100).pairs;
        assert_eq!(pairs, [(0, 0), (1, 9), (2, 1), (4, 1)].map(|(k, v)| (vec![k], vec![v])));
    }
}
