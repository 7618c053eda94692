//! Reconstructs the shards at a cut from records held in memory.

use crate::{Checkpoint, Cut, Entry, Record};
use quorate_base::ShardId;
use std::collections::BTreeMap;

/// A shard as of a cut.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardAtCut {
    /// The checkpoint of the table copy.
    pub mark: Checkpoint,
    /// The table's keys and values, in key order.
    pub pairs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The entries from the checkpoint to the cut.
    pub entries: Vec<Entry>,
}

/// Returns every shard as of `cut`, or an error that names what is missing.
pub fn shards_at(records: &[Record], cut: &Cut) -> Result<BTreeMap<ShardId, ShardAtCut>, String> {
    let shard_at = |(&shard, &end)| Ok((shard, shard_at(records, shard, end)?));
    cut.ends.iter().map(shard_at).collect()
}

fn shard_at(records: &[Record], of: ShardId, end: u64) -> Result<ShardAtCut, String> {
    let (mut copy, mut found) = (0, None);
    for record in records {
        if let Record::Table { shard, copy: number, mark, last: true, .. } = record
            && *shard == of
            && mark.applied <= end
        {
            (copy, found) = (*number, Some(*mark));
        }
    }
    let Some(mark) = found else {
        return Err(format!("the backup has no table of shard {of} at or before entry {end}"));
    };
    let mut at = ShardAtCut { mark, ..ShardAtCut::default() };
    let mut next = mark.applied + 1;
    for record in records {
        match record {
            Record::Table { shard, copy: number, pairs, .. } if (*shard, *number) == (of, copy) => {
                at.pairs.extend(pairs.iter().cloned());
            }
            Record::Log { shard, entries } if *shard == of => {
                for entry in entries.iter().filter(|entry| entry.index <= end) {
                    if entry.index == next {
                        next += 1;
                        at.entries.push(entry.clone());
                    }
                }
            }
            _ => {}
        }
    }
    if next <= end {
        return Err(format!("entry {next} of shard {of} is missing"));
    }
    Ok(at)
}
