//! Damage to the journals of all nodes at once, each in other entries.

use super::World;
use crate::machine::{End, Machine};
use crate::queue::Micros;
use quorate_base::{Index, Prng, ShardId, Term};
use quorate_storage::journal::{Contents, Expected, MemoryDisk};
use std::collections::BTreeSet;

/// The places that are tried in one journal.
const TRIES: usize = 30;

type Entries = BTreeSet<(ShardId, Index, Term)>;

/// Returns the readable entries that the tables lack, unless a shard's votes or last entry are in doubt.
fn readable(machine: &Machine, mut disk: MemoryDisk) -> Option<(Entries, bool)> {
    let mut contents = Contents::read(&mut disk, Expected::AnyRoot).ok()?;
    let (mut entries, is_damaged) = (Entries::new(), contents.damage().is_some());
    for (shard, applied) in (0..).zip(machine.stored_indexes()) {
        let (records, shortfall) = contents.take(shard, applied);
        let gap = records.gap.unwrap_or_default();
        if shortfall.is_some() && gap.end.is_none() {
            return None;
        }
        let all = records.entries.iter().chain(gap.runs.iter().flatten());
        entries.extend(all.filter(|it| it.index > applied).map(|it| (shard, it.index, it.term)));
    }
    Some((entries, is_damaged))
}

/// Returns `disk` with a flipped bit or an unreadable block.
fn with_damage(disk: &MemoryDisk, prng: &mut Prng) -> Option<MemoryDisk> {
    let (mut damaged, numbers) = (disk.clone(), disk.numbers());
    let nth = prng.next_u64().checked_rem(numbers.len() as u64)?;
    let bytes = damaged.bytes_mut(numbers[nth as usize])?;
    let used = bytes.iter().rposition(|byte| *byte != 0)? + 1;
    let at = prng.below(used as u64) as usize;
    bytes[at] ^= 1;
    if at.is_multiple_of(2) {
        damaged.break_block(numbers[nth as usize], at);
    }
    Some(damaged)
}

impl World {
    /// Kills all nodes, and damages journal entries of each that all the others can read.
    pub(super) fn rot_journals(&mut self, seed: u64, down_us: Micros) {
        (0..self.shape.nodes).for_each(|node| self.stop(node, End::Killed, down_us));
        let intact =
            self.machines.iter().map(|it| Some(readable(it, it.stopped_journal().clone())?.0));
        let Some(intact) = intact.collect::<Option<Vec<_>>>() else { return };
        let mut spare = intact[0].clone();
        spare.retain(|entry| intact.iter().all(|other| other.contains(entry)));
        let mut prng = Prng::new(seed);
        for (machine, intact) in self.machines.iter_mut().zip(&intact) {
            let found = (0..TRIES).find_map(|_| {
                let disk = with_damage(machine.stopped_journal(), &mut prng)?;
                let (left, is_noticed) = readable(machine, disk.clone())?;
                let lost = Entries::from_iter(intact.difference(&left).copied());
                (is_noticed && !lost.is_empty() && lost.is_subset(&spare)).then_some((disk, lost))
            });
            if let Some((disk, lost)) = found {
                spare.retain(|entry| !lost.contains(entry));
                machine.replace_journal(disk);
            }
        }
    }
}
