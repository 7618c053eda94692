//! The journal of a byzantine space.
//!
//! ```text
//! shard 0  entries: blocks and certificates; state: the replica's votes
//! shard 1  state: format u8 = 1 │ the member's private key, 32
//! shard 2  state: the block that awaits an audit, u64; absent if none
//! shard 3  state: 1, once the journal has a root
//! shard 4  state: the MACs of the latest checkpoints; entries: the changes that lead to a checkpoint
//! ```
//!
//! The key is in the journal so that it is lost with the votes: a replica that has forgotten them
//! cannot sign contradicting ones. For that reason the journal's root has only its position. Older
//! releases ignore the root, and it stays true when they append.
//!
//! A replica that fetches a block again cuts off the later ones by writing it. Their certificates
//! are still valid, and they may be the last copies, so recovery reads them back.

use quorate_base::{Index, ShardId};
use quorate_byzantine::{Frame, Record as SpaceRecord, Restored, last_entry_of};
use quorate_data::table::Table;
use quorate_log::{Body, Entry, Record};
use quorate_storage::journal::{
    Contents, Disk, Expected, Journal, JournalError, Options, ROOT_COPIES, Recovered,
    RecoveredShard, RootDetail, Rot, SEGMENT_BYTES_MIN,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const FORMAT: u8 = 1;
/// The journal's shard for votes and blocks.
pub const BLOCKS: ShardId = 0;
const KEY: ShardId = 1;
const UNAUDITED: ShardId = 2;
const HAS_ROOT: ShardId = 3;
const CHECKPOINTS: ShardId = 4;

/// The shards whose states change, and which no peer can supply.
const IRREPLACEABLE: [ShardId; 2] = [BLOCKS, CHECKPOINTS];

/// Why a space cannot use its journal.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Synced frames are damaged.
    #[error("its journal is corrupt, so its key must be replaced ({0})")]
    Corrupt(Box<Rot>),
    /// The journal has no key.
    #[error("its journal is lost, so its key must be replaced")]
    Lost,
    /// The key's record has an unknown format.
    #[error("a newer release has written its journal")]
    NewerFormat,
    /// Any other failure.
    #[error(transparent)]
    Journal(JournalError),
}

impl From<JournalError> for OpenError {
    fn from(error: JournalError) -> Self {
        match error {
            JournalError::Rot(rot) => Self::Corrupt(rot),
            error => Self::Journal(error),
        }
    }
}

/// Buffers the frames of a byzantine space, and writes them together when one needs a sync.
pub struct SpaceJournal<D> {
    journal: Journal<D>,
    /// The key's record, which is repeated because no peer can supply it.
    key: Record,
    /// Execution stops at a checkpoint until these are synced, which bounds them.
    buffered: Vec<Record>,
    /// The last buffered frame that needs a sync.
    awaited: Option<u64>,
    /// The latest votes and MACs, by shard; see [`SpaceJournal::rest`].
    irreplaceable: BTreeMap<ShardId, Record>,
    /// The last frame has blocks or a checkpoint's changes.
    ends_with_entries: bool,
}

impl<D: Disk> SpaceJournal<D> {
    /// Creates a small journal with only a private key. `id` must be random.
    pub fn create(disk: D, id: u64, key_seed: &[u8; 32]) -> Result<D, JournalError> {
        let options = Options { segment_bytes: SEGMENT_BYTES_MIN, prepared_max: 0, id };
        let (mut journal, _) = Journal::open(disk, options)?;
        let body = Body::State([&[FORMAT][..], key_seed].concat());
        journal.append(&[Record { shard: KEY, body }], true)?;
        journal.mark()?;
        Ok(journal.into_disk())
    }

    /// Recovers the journal, and returns it with the private key and the replica's state.
    pub fn open(
        mut disk: D,
        segment_bytes: u64,
        table: Box<dyn Fn() -> Box<dyn Table> + Send>,
    ) -> Result<(Self, [u8; 32], Restored), OpenError> {
        let options = Options { segment_bytes, prepared_max: 2, id: 0 };
        let (mut journal, recovered) = read_journal(&mut disk)?.open(disk, options)?;
        let key = recovered.shards.get(&KEY).ok_or(OpenError::Lost)?;
        let record = Record { shard: KEY, body: Body::State(key.state.clone()) };
        let key = decode_key(&key.state).ok_or(OpenError::NewerFormat)?;
        journal.keep_root(RootDetail::Position)?;
        // Trimming ignores these until they are written again. It follows a flush, and so a sync.
        let cut_off = recovered.cut_off.get(&BLOCKS).into_iter().flatten();
        let buffered = cut_off.map(|it| Record { shard: BLOCKS, body: Body::Entry(it.clone()) });
        let has_root = Record { shard: HAS_ROOT, body: Body::State(vec![1]) };
        let has_root = Some(has_root).filter(|_| !recovered.shards.contains_key(&HAS_ROOT));
        let buffered = buffered.chain(has_root).chain([record.clone()]).collect();
        let states = recovered
            .shards
            .iter()
            .filter(|(shard, it)| IRREPLACEABLE.contains(shard) && !it.state.is_empty());
        let irreplaceable = states
            .map(|(&shard, it)| (shard, Record { shard, body: Body::State(it.state.clone()) }))
            .collect();
        let journal = Self {
            journal,
            key: record,
            buffered,
            awaited: None,
            irreplaceable,
            ends_with_entries: true,
        };
        Ok((journal, key, restored(recovered, table)))
    }

    /// Returns the replica's state without changing any file. Of a damaged journal, that is the blocks
    /// before the damage, and votes that may be outdated.
    pub fn inspect(
        mut disk: D,
        table: Box<dyn Fn() -> Box<dyn Table> + Send>,
    ) -> Result<Restored, JournalError> {
        let mut contents = Contents::read(&mut disk, Expected::AnyRoot)?;
        if contents.damage().is_none() {
            return Ok(restored(contents.into_intact()?, table));
        }
        let (blocks, _) = contents.take(BLOCKS, last_entry_of(table().mark().applied));
        let mut recovered = Recovered::default();
        recovered.shards.insert(BLOCKS, blocks);
        Ok(restored(recovered, table))
    }

    /// Buffers a frame.
    pub fn push(&mut self, frame: Frame) {
        self.awaited = frame.sync.then_some(frame.ticket).or(self.awaited);
        for record in frame.records {
            let (shard, body) = match record {
                SpaceRecord::Entry(index, bytes) => {
                    (BLOCKS, Body::Entry(Entry { term: 0, index, payload: bytes.into() }))
                }
                SpaceRecord::State(bytes) => (BLOCKS, Body::State(bytes)),
                SpaceRecord::Unaudited(index) => {
                    (UNAUDITED, Body::State(index.into_iter().flat_map(u64::to_le_bytes).collect()))
                }
                SpaceRecord::Macs(bytes) => (CHECKPOINTS, Body::State(bytes)),
                SpaceRecord::Redo(checkpoint, bytes) => {
                    let (index, payload) = (last_entry_of(checkpoint), bytes.into());
                    (CHECKPOINTS, Body::Entry(Entry { term: 0, index, payload }))
                }
            };
            if matches!(body, Body::State(_)) {
                // On a full disk, votes would otherwise pile up.
                self.buffered.retain(|it| it.shard != shard || matches!(it.body, Body::Entry(_)));
            }
            if IRREPLACEABLE.contains(&shard) && matches!(body, Body::State(_)) {
                self.irreplaceable.insert(shard, Record { shard, body: body.clone() });
            }
            self.buffered.push(Record { shard, body });
        }
    }

    /// Whether the replica waits for a write.
    pub fn is_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Writes all buffered frames, and returns the ticket to acknowledge once they are synced. After
    /// [`JournalError::Full`] they stay buffered.
    pub fn write(&mut self, sync: bool) -> Result<Option<u64>, JournalError> {
        let is_entry = |record: &Record| matches!(record.body, Body::Entry(_));
        // A checkpoint's changes are large, so the votes and MACs follow in another frame.
        if let Some(last) =
            self.buffered.iter().rposition(|it| it.shard == CHECKPOINTS && is_entry(it))
        {
            self.journal.append(&self.buffered[..=last], false)?;
            self.buffered.drain(..=last);
            self.buffered.retain(|it| !IRREPLACEABLE.contains(&it.shard) || is_entry(it));
            self.buffered.extend(self.irreplaceable.values().cloned());
        }
        self.journal.append(&self.buffered, sync)?;
        if !self.buffered.is_empty() {
            self.ends_with_entries = self.buffered.iter().any(is_entry);
        }
        self.buffered.clear();
        Ok(self.awaited.take())
    }

    /// Call it after a write, when the space is idle or stops. It repeats the latest votes and MACs in a frame
    /// of their own, so that damage to a block, which peers can supply, does not cost them.
    pub fn rest(&mut self) -> Result<(), JournalError> {
        if self.ends_with_entries && self.buffered.is_empty() {
            match self.journal.append(&Vec::from_iter(self.irreplaceable.values().cloned()), false)
            {
                Err(JournalError::Full { .. }) => {}
                written => self.ends_with_entries = written.map(|()| false)?,
            }
        }
        self.journal.mark()
    }

    /// Drops the blocks that a durable checkpoint covers.
    pub fn trim(&mut self, checkpoint: Index) -> Result<(), JournalError> {
        self.buffered.retain(|record| record.shard != KEY);
        self.buffered.push(self.key.clone());
        self.journal.trim(&|_| last_entry_of(checkpoint)).map(drop)
    }

    /// Returns the underlying journal.
    pub fn inner(&mut self) -> &mut Journal<D> {
        &mut self.journal
    }
}

/// Reads a space's journal. One that has lost its root may also have lost votes, so it is damaged.
pub fn read_journal<D: Disk>(disk: &mut D) -> Result<Contents, JournalError> {
    let contents = Contents::read(disk, Expected::AnyRoot)?;
    if contents.invalid_roots().len() == ROOT_COPIES && contents.has_state(HAS_ROOT) == Some(true) {
        return Contents::read(disk, Expected::Root);
    }
    Ok(contents)
}

/// Takes the seed of the member's private key.
pub fn take_key(journal: &mut Contents) -> Option<[u8; 32]> {
    decode_key(&journal.take(KEY, 0).0.state)
}

fn decode_key(state: &[u8]) -> Option<[u8; 32]> {
    state.strip_prefix(&[FORMAT])?.try_into().ok()
}

/// Whether a journal, damaged or not, has the key and the latest votes.
pub fn can_vote_with(journal: &Contents) -> bool {
    journal.has_state(KEY) == Some(true) && journal.has_latest_state(BLOCKS)
}

/// Writes what is left of a damaged journal to the `new` disk, for a table at `checkpoint`. Returns false if
/// the key or the latest votes may be lost. Peers supply lost blocks, and certificates verify the others.
pub fn repair_journal<D: Disk>(
    mut damaged: Contents,
    checkpoint: Index,
    new: D,
    segment_bytes: u64,
) -> Result<bool, JournalError> {
    if !can_vote_with(&damaged) {
        return Ok(false);
    }
    let (key, applied) = (damaged.take(KEY, 0).0.state, last_entry_of(checkpoint));
    let RecoveredShard { state, mut entries, gap } = damaged.take(BLOCKS, applied).0;
    entries.extend(gap.into_iter().flat_map(|gap| gap.runs).flatten());
    // The damage may hide that an audit is due.
    let unaudited = entries.last().map_or(checkpoint, |entry| entry.index / 2);
    let states = [
        (KEY, key),
        (HAS_ROOT, vec![1]),
        (UNAUDITED, unaudited.to_le_bytes().into()),
        (CHECKPOINTS, damaged.take(CHECKPOINTS, applied).0.state),
        (BLOCKS, state),
    ];
    let states = states.map(|(shard, state)| Record { shard, body: Body::State(state) });
    let options = Options { segment_bytes, prepared_max: 0, id: 0 };
    let mut journal = damaged.successor(new, options)?;
    journal.append(&states, false)?;
    journal.require_tables([(BLOCKS, applied)])?;
    for entry in entries {
        journal.append(&[Record { shard: BLOCKS, body: Body::Entry(entry) }], false)?;
    }
    journal.mark().map(|()| true)
}

fn restored(mut recovered: Recovered, table: Box<dyn Fn() -> Box<dyn Table> + Send>) -> Restored {
    let mut take = |shard| recovered.shards.remove(&shard).unwrap_or_default();
    let RecoveredShard { state, mut entries, .. } = take(BLOCKS);
    entries.extend(recovered.cut_off.remove(&BLOCKS).unwrap_or_default());
    let entries = entries.into_iter().map(|it| (it.index, Arc::unwrap_or_clone(it.payload)));
    let RecoveredShard { state: macs, entries: mut redo, .. } = take(CHECKPOINTS);
    Restored {
        table,
        macs,
        origin: Vec::new(),
        redo: redo.pop().map(|it| Arc::unwrap_or_clone(it.payload)).unwrap_or_default(),
        entries: entries.collect(),
        state: Some(state).filter(|state| !state.is_empty()),
        unaudited: take(UNAUDITED).state.first_chunk().copied().map(u64::from_le_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::table::NoTable;
    use quorate_storage::journal::MemoryDisk;

    fn open(disk: MemoryDisk) -> Result<(SpaceJournal<MemoryDisk>, [u8; 32], Restored), OpenError> {
        SpaceJournal::open(disk, SEGMENT_BYTES_MIN, Box::new(|| Box::new(NoTable)))
    }

    #[test]
    fn entries_that_were_cut_off_are_read_back_and_outlive_trimming() {
        let write = |journal: &mut SpaceJournal<_>, indexes: std::ops::Range<u64>, version| {
            for index in indexes {
                let bytes = vec![version; SEGMENT_BYTES_MIN as usize / 3];
                let records = vec![SpaceRecord::Entry(index, bytes)];
                journal.push(Frame { ticket: index, records, sync: true });
                journal.write(true).unwrap();
            }
        };
        let versions = |it: Restored| Vec::from_iter(it.entries.range(4..).map(|(_, it)| it[0]));
        let disk = SpaceJournal::create(MemoryDisk::default(), 1, &[7; 32]).unwrap();
        let (mut journal, ..) = open(disk).unwrap();
        write(&mut journal, 2..12, 1);
        write(&mut journal, 4..10, 2);
        write(&mut journal, 4..7, 3);
        for _ in 0..2 {
            let restored;
            (journal, _, restored) = open(journal.journal.into_disk()).unwrap();
            assert_eq!(versions(restored), [3, 3, 3, 2, 2, 2, 1, 1]);
            journal.write(true).unwrap();
            journal.trim(1).unwrap();
        }
    }

    #[test]
    fn a_replica_does_not_start_without_its_latest_votes() {
        let disk = SpaceJournal::create(MemoryDisk::default(), 1, &[7; 32]).unwrap();
        let (mut journal, ..) = open(disk).unwrap();
        for vote in 1..4 {
            let records = vec![SpaceRecord::State(vec![vote])];
            journal.push(Frame { ticket: 1, records, sync: true });
            journal.write(true).unwrap();
        }
        let mut disk = journal.journal.into_disk();
        assert!(!disk.root_mut(0).windows(32).any(|bytes| bytes == [7; 32]), "the key is copied");
        let newest = *disk.numbers().last().unwrap();
        let start = disk.bytes_mut(newest).unwrap()[..4096].to_vec();
        for left in [None, Some(start)] {
            let mut disk = disk.clone();
            disk.replace(newest, left);
            assert!(matches!(open(disk), Err(OpenError::Corrupt(_))));
        }
        disk.root_mut(0).clear();
        assert!(open(disk.clone()).is_ok(), "one copy of the root suffices");
        disk.root_mut(1).clear();
        assert!(
            open(disk).err().unwrap().to_string().contains("every copy of the root is missing")
        );
    }

    #[test]
    fn a_damaged_journal_is_repaired_unless_its_latest_votes_are_hit() {
        let disk = SpaceJournal::create(MemoryDisk::default(), 1, &[7; 32]).unwrap();
        let (mut journal, ..) = open(disk).unwrap();
        for n in 2..8 {
            let records =
                vec![SpaceRecord::Entry(n.into(), vec![n; 99]), SpaceRecord::State(vec![n])];
            journal.push(Frame { ticket: 1, records, sync: true });
            journal.write(true).unwrap();
        }
        journal.inner().mark().unwrap();
        let disk = journal.journal.into_disk();
        let mut without_start = disk.clone();
        without_start.bytes_mut(disk.numbers()[0]).unwrap()[..4096].fill(0xff);
        assert!(can_vote_with(&read_journal(&mut without_start).unwrap()), "the key has one copy");
        for (hit, kept) in [(3, Some(&[4, 5, 6, 7][..])), (5, Some(&[4, 6, 7])), (7, None)] {
            let (mut disk, mut new) = (disk.clone(), MemoryDisk::default());
            for number in disk.numbers() {
                let bytes = disk.bytes_mut(number).unwrap();
                let at = bytes.windows(99).position(|it| it == [hit; 99]);
                at.into_iter().for_each(|at| bytes[at] ^= 1);
            }
            let damaged = read_journal(&mut disk).unwrap();
            assert_eq!(
                repair_journal(damaged, 1, &mut new, SEGMENT_BYTES_MIN).unwrap(),
                kept.is_some()
            );
            let Some(kept) = kept else { continue };
            (0..ROOT_COPIES).for_each(|copy| new.root_mut(copy).clone_from(disk.root_mut(copy)));
            let (_, key, restored) = open(new).unwrap();
            assert_eq!(
                (key, restored.state, restored.unaudited),
                ([7; 32], Some(vec![7]), Some(3))
            );
            assert_eq!(Vec::from_iter(restored.entries.into_keys()), kept);
        }
    }

    #[test]
    fn the_latest_macs_and_changes_are_restored_and_pin_no_segment_once_flushed() {
        let mut disk = SpaceJournal::create(MemoryDisk::default(), 1, &[7; 32]).unwrap();
        for n in 1..20 {
            let (mut journal, ..) = open(disk).unwrap();
            let (checkpoint, redo) = (16 * u64::from(n), vec![n; SEGMENT_BYTES_MIN as usize / 2]);
            let records =
                vec![SpaceRecord::Macs(vec![n]), SpaceRecord::Redo(checkpoint, redo.clone())];
            journal.push(Frame { ticket: 1, records, sync: true });
            journal.write(true).unwrap();
            journal.trim(checkpoint - 16).unwrap();
            let (journal, _, restored) = open(journal.journal.into_disk()).unwrap();
            assert!(restored.macs == [n] && restored.redo == redo);
            disk = journal.journal.into_disk();
        }
        assert!(disk.numbers().len() < 8, "{:?}", disk.numbers());
    }

    #[test]
    fn damage_to_the_last_block_or_changes_costs_neither_votes_nor_macs() {
        for (last, rests) in
            [(SpaceRecord::Entry(4, vec![9; 99]), true), (SpaceRecord::Redo(2, vec![9; 99]), false)]
        {
            let disk = SpaceJournal::create(MemoryDisk::default(), 1, &[7; 32]).unwrap();
            let (mut journal, ..) = open(disk).unwrap();
            journal.write(true).unwrap();
            journal.push(Frame {
                ticket: 1,
                records: vec![SpaceRecord::State(vec![1]), SpaceRecord::Macs(vec![2]), last],
                sync: true,
            });
            journal.write(true).unwrap();
            if rests { journal.rest() } else { journal.inner().mark() }.unwrap();
            let mut disk = journal.journal.into_disk();
            for number in disk.numbers() {
                let bytes = disk.bytes_mut(number).unwrap();
                let at = bytes.windows(99).position(|it| it == [9; 99]);
                at.into_iter().for_each(|at| bytes[at] ^= 1);
            }
            let mut damaged = read_journal(&mut disk).unwrap();
            assert!(damaged.damage().is_some() && can_vote_with(&damaged));
            assert_eq!(damaged.take(CHECKPOINTS, 0).0.state, [2]);
        }
    }

    #[test]
    fn a_pending_audit_outlives_votes_trimming_and_restarts() {
        let mut disk = SpaceJournal::create(MemoryDisk::default(), 1, &[7; 32]).unwrap();
        for unaudited in [None, Some(5), Some(9), None] {
            let (mut journal, ..) = open(disk).unwrap();
            let mut records = vec![SpaceRecord::Unaudited(unaudited)];
            for index in 10..20 {
                records.push(SpaceRecord::State(vec![1]));
                records
                    .push(SpaceRecord::Entry(2 * index, vec![0; SEGMENT_BYTES_MIN as usize / 3]));
                journal.push(Frame {
                    ticket: index,
                    records: std::mem::take(&mut records),
                    sync: true,
                });
                journal.write(true).unwrap();
                journal.trim(index).unwrap();
            }
            let (journal, _, restored) = open(journal.journal.into_disk()).unwrap();
            assert_eq!((restored.unaudited, restored.state), (unaudited, Some(vec![1])));
            disk = journal.journal.into_disk();
        }
    }
}
