//! Reads a journal without changing it, checks it against its root, and says what each shard lacks.

use super::error::{JournalError, Rot};
use super::recover::{self, Intact};
use super::root::{ROOT_COPIES, Root};
use super::salvage::{self, Salvage};
use super::{Disk, Journal, Options, Recovered, RecoveredShard, SEGMENT_BYTES_MIN};
use quorate_base::{Index, ShardId};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// What the caller knows must be on a journal's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Nothing: the journal may be new. A root is ignored.
    Nothing,
    /// At least one segment. A root is ignored.
    Segments,
    /// Whatever the root says, if there is one.
    AnyRoot,
    /// A root, and whatever it says.
    Root,
}

/// A journal as it was found, intact or not.
#[derive(Debug)]
pub struct Contents {
    /// The records of an intact journal; empty otherwise.
    recovered: Recovered,
    condition: Condition,
    root: Option<Root>,
    invalid_roots: Vec<PathBuf>,
}

#[derive(Debug)]
enum Condition {
    Intact(Box<Intact>),
    Damaged(Box<Rot>, Salvage),
}

/// Why a shard's table and its records in the journal do not make up what the node acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// The table is missing or old: the journal has released entries up to this index.
    Table(Index),
    /// The journal is damaged, and lacks entries from this index on.
    Entries(Index),
    /// The journal is damaged where it may have had later entries or votes.
    Unknown,
}

impl Contents {
    /// Reads the journal on `disk`. Damage is not an error; see [`Contents::damage`].
    pub fn read<D: Disk>(disk: &mut D, expected: Expected) -> Result<Self, JournalError> {
        let segments = recover::list(disk)?;
        let (mut root, mut invalid_roots) = (None, Vec::new());
        if matches!(expected, Expected::AnyRoot | Expected::Root) {
            let mut copies = Root::read_copies(disk)?;
            // If one copy is another directory's, the segments tell which.
            if let [Some(one), Some(other)] = &copies
                && one.journal != other.journal
                && let Ok((intact, _)) = recover::read(disk, &segments)
                && let Some(own) =
                    [one, other].iter().position(|it| it.journal == intact.end().journal)
            {
                copies[1 - own] = None;
            }
            let invalid = (0..ROOT_COPIES).filter(|copy| copies[*copy].is_none());
            invalid_roots = invalid.map(|copy| disk.root_path(copy)).collect();
            root = Root::newest(copies);
        }
        let lacks_root = expected == Expected::Root && root.is_none();
        let read = if lacks_root {
            Err(rot(disk.root_path(0), (0, 0), "every copy of the root is missing or corrupt"))
        } else if segments.is_empty() && expected == Expected::Segments {
            Err(rot(disk.path(1), (0, 0), "every segment is missing"))
        } else {
            recover::read(disk, &segments).and_then(|(intact, recovered)| {
                check_end(disk, &segments, &intact, root.as_ref()).map(|()| (intact, recovered))
            })
        };
        // A journal with a bad block is replaced even if it has lost nothing, since it may write there.
        let read = match (disk.bad_blocks().first(), read) {
            (Some(&(number, offset)), Ok(_) | Err(JournalError::Rot(_))) => {
                Err(rot(disk.path(number), (offset as u64, 0), "the device cannot read this block"))
            }
            (_, read) => read,
        };
        let (condition, recovered) = match read {
            Ok((intact, recovered)) => (Condition::Intact(Box::new(intact)), recovered),
            Err(JournalError::Rot(mut rot)) => {
                // Only the root knows which segment should precede the spares.
                let first = segments.keys().next().copied().unwrap_or(0);
                if let Some(root) = root.as_ref().filter(|it| (1..first).contains(&it.segment)) {
                    (rot.path, rot.offset) = (disk.path(root.segment), 0);
                    rot.what = "the segment is missing";
                }
                let salvage = salvage::read(disk, &segments, root.as_ref(), lacks_root)?;
                (Condition::Damaged(rot, salvage), Recovered::default())
            }
            Err(error) => return Err(error),
        };
        Ok(Self { recovered, condition, root, invalid_roots })
    }

    /// Returns the first damage to synced data, whether or not any shard needs that data.
    pub fn damage(&self) -> Option<&Rot> {
        match &self.condition {
            Condition::Intact(_) => None,
            Condition::Damaged(rot, _) => Some(rot),
        }
    }

    /// Returns the copies of the root that are missing or corrupt. A power failure can tear one.
    pub fn invalid_roots(&self) -> &[PathBuf] {
        &self.invalid_roots
    }

    /// Returns the shards that have records.
    pub fn shards(&self) -> Vec<ShardId> {
        match &self.condition {
            Condition::Intact(_) => self.recovered.shards.keys().copied().collect(),
            Condition::Damaged(_, salvage) => salvage.shards(),
        }
    }

    /// Whether the shard has a state; `None` if damage may have hidden one.
    pub fn has_state(&self, shard: ShardId) -> Option<bool> {
        match &self.condition {
            Condition::Intact(_) => {
                Some(self.recovered.shards.get(&shard).is_some_and(|it| !it.state.is_empty()))
            }
            Condition::Damaged(_, salvage) => salvage.has_state(shard),
        }
    }

    /// Whether the shard's latest state is known.
    pub fn has_latest_state(&self, shard: ShardId) -> bool {
        match &self.condition {
            Condition::Intact(_) => true,
            Condition::Damaged(_, salvage) => salvage.has_latest_state(shard),
        }
    }

    /// Whether the shard has a log that may continue a table, so that the table is no leftover.
    pub fn needs_table(&self, shard: ShardId) -> bool {
        let first = self.recovered.shards.get(&shard).and_then(|it| it.entries.first());
        first.is_none_or(|entry| entry.index != 1)
    }

    /// Whether a table at index `applied` has entries that the journal never had. Without a root this
    /// cannot be known. A snapshot from a peer also puts a table ahead.
    pub fn is_behind_table(&self, shard: ShardId, applied: Index) -> bool {
        let summaries = self.root.as_ref().and_then(|root| root.summary.as_ref());
        let Some(summaries) = summaries.filter(|_| self.damage().is_none()) else { return false };
        let last = self.recovered.shards.get(&shard).and_then(|it| it.entries.last());
        let known = [
            last.map(|entry| entry.index),
            self.recovered.required.get(&shard).copied(),
            summaries.get(&shard).map(|summary| summary.required),
        ];
        applied > known.into_iter().flatten().max().unwrap_or(0)
    }

    /// Removes and returns the records that are usable with a table at index `applied`, and what the
    /// two lack together. Gaps in an intact journal are left to the log.
    pub fn take(&mut self, shard: ShardId, applied: Index) -> (RecoveredShard, Option<Shortfall>) {
        if let Condition::Damaged(_, salvage) = &mut self.condition {
            return salvage.take(shard, applied);
        }
        let required = self.recovered.required.get(&shard).filter(|index| applied < **index);
        let shortfall = required.copied().map(Shortfall::Table);
        (self.recovered.shards.remove(&shard).unwrap_or_default(), shortfall)
    }

    /// Opens the journal that was read from `disk`, and returns the records that were not taken.
    /// Fails with the damage, if there is any.
    pub fn open<D: Disk>(
        self,
        disk: D,
        options: Options,
    ) -> Result<(Journal<D>, Recovered), JournalError> {
        match self.condition {
            Condition::Intact(intact) => Ok((intact.open(disk, options)?, self.recovered)),
            Condition::Damaged(rot, _) => Err(JournalError::Rot(rot)),
        }
    }

    /// Returns the records that were not taken, or fails with the damage.
    pub fn into_intact(self) -> Result<Recovered, JournalError> {
        match self.condition {
            Condition::Intact(_) => Ok(self.recovered),
            Condition::Damaged(rot, _) => Err(JournalError::Rot(rot)),
        }
    }

    /// Starts a journal on an empty `disk` to replace this damaged one. It continues the numbering,
    /// so that the root holds for it too.
    pub fn successor<D: Disk>(
        &self,
        disk: D,
        options: Options,
    ) -> Result<Journal<D>, JournalError> {
        let Condition::Damaged(_, salvage) = &self.condition else {
            panic!("only a damaged journal is replaced")
        };
        let id = self.root.as_ref().map_or(options.id, |root| root.journal);
        let (mut journal, _) = Journal::open(disk, Options { id, ..options })?;
        assert!(journal.sequence == 0 && journal.prepared.is_empty(), "the disk is not empty");
        (journal.first_segment, journal.sequence) = (salvage.segment + 1, salvage.sequence);
        journal.synced = journal.sequence;
        journal.switch_segment(0)?;
        Ok(journal)
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table(index) => write!(
                f,
                "its table is missing or older than the journal, which needs it up to index {index}"
            ),
            Self::Entries(index) => {
                write!(f, "the journal has lost its entries from index {index}")
            }
            Self::Unknown => write!(f, "the journal may have lost its latest entries or votes"),
        }
    }
}

/// Checks that nothing is missing after the last intact frame.
fn check_end<D: Disk>(
    disk: &D,
    segments: &BTreeMap<u64, u64>,
    intact: &Intact,
    root: Option<&Root>,
) -> Result<(), JournalError> {
    let end = intact.end();
    let Some(root) = root.filter(|root| root.segment > 0) else {
        let next = end.segment + 1;
        // Segments are created atomically. This one may have been a spare, or the newest.
        return match segments.get(&next) {
            Some(..SEGMENT_BYTES_MIN) => {
                Err(rot(disk.path(next), (0, end.sequence), "the segment is truncated"))
            }
            _ => Ok(()),
        };
    };
    let (offset, what) = if !segments.contains_key(&root.segment) && end.segment < root.segment {
        (0, "the segment is missing")
    } else if end.segment < root.segment {
        (0, "the segment has lost its start, or is an older copy")
    } else if end.journal != root.journal {
        (0, "the segment belongs to another data directory")
    } else if end.sequence <= root.sequence {
        (end.offset, "synced frames are missing at the end, as in an older copy")
    } else {
        return Ok(());
    };
    Err(rot(disk.path(root.segment.max(end.segment)), (offset, end.sequence), what))
}

fn rot(path: PathBuf, (offset, sequence): (u64, u64), what: &'static str) -> JournalError {
    JournalError::Rot(Box::new(Rot { path, offset, sequence, what, lost: Vec::new() }))
}
