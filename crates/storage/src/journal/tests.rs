//! Tests the journal against a model, under crashes, I/O errors, a full disk and corruption.

mod damage;

use super::memory::{Fate, SECTOR_BYTES};
use super::*;
use proptest::prelude::*;
use quorate_base::{Prng, Term};
use quorate_log::Entry;
use std::collections::BTreeMap;

const SEGMENT_BYTES: u64 = 8 * BLOCK_BYTES as u64;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, prepared_max: 2, id: 77 }
}

fn open(disk: MemoryDisk) -> (Journal<MemoryDisk>, Recovered) {
    Journal::open(disk, options()).unwrap()
}

/// Opens a journal that keeps a root.
fn open_with_root<D: Disk>(mut disk: D) -> Result<(Journal<D>, Recovered), JournalError> {
    let contents = Contents::read(&mut disk, Expected::AnyRoot)?;
    let (mut journal, recovered) = contents.open(disk, options())?;
    journal.keep_root(RootDetail::Summary)?;
    Ok((journal, recovered))
}

fn entry(shard: ShardId, index: Index, payload: impl Into<Vec<u8>>) -> Record {
    let payload = Arc::new(payload.into());
    Record { shard, body: Body::Entry(Entry { term: 1, index, payload }) }
}

fn state(shard: ShardId, state: &[u8]) -> Record {
    Record { shard, body: Body::State(state.to_vec()) }
}

fn indexes(recovered: &Recovered, shard: ShardId) -> Vec<Index> {
    let shard = recovered.shards.get(&shard);
    shard.map_or(Vec::new(), |shard| shard.entries.iter().map(|entry| entry.index).collect())
}

// ---- the model -------------------------------------------------------------------------

#[derive(Clone, Debug)]
enum Op {
    /// `count` entries to each of the shards from `shard` to `shard + shards`, the first of
    /// which replaces `back` entries.
    Append {
        shard: u32,
        shards: u32,
        count: u64,
        back: u64,
        len: usize,
        sync: bool,
    },
    State {
        shard: u32,
        len: usize,
        sync: bool,
    },
    /// Writes a shard's tombstone. Its entries restart at index `next`.
    Forget {
        shard: u32,
        next: u64,
        sync: bool,
    },
    Sync,
    Mark,
    /// Trims all but the last `keep` entries of each shard. Shard 0 advances by at most `lag`.
    Trim {
        keep: u64,
        lag: u64,
    },
    Prepare,
    /// Sets whether writes fail with a full disk.
    Refuse(bool),
    /// Limits the number of spare segments.
    Keep(usize),
    Reopen,
}

fn ops() -> impl Strategy<Value = Op> {
    let append = (0..3u32, 1..3u32, 1..4u64, 0..4u64, 0..6000usize, any::<bool>()).prop_map(
        |(shard, shards, count, back, len, sync)| Op::Append {
            shard,
            shards,
            count,
            back,
            len,
            sync,
        },
    );
    prop_oneof![
        12 => append,
        3 => (0..3u32, 1..300usize, any::<bool>())
            .prop_map(|(shard, len, sync)| Op::State { shard, len, sync }),
        1 => (0..3u32, 1..40u64, any::<bool>())
            .prop_map(|(shard, next, sync)| Op::Forget { shard, next, sync }),
        2 => Just(Op::Sync),
        1 => Just(Op::Mark),
        3 => (0..6u64, 0..20u64).prop_map(|(keep, lag)| Op::Trim { keep, lag }),
        1 => Just(Op::Prepare),
        2 => any::<bool>().prop_map(Op::Refuse),
        1 => (0..3usize).prop_map(Op::Keep),
        1 => Just(Op::Reopen),
    ]
}

#[derive(Clone, Debug, Default)]
struct Model {
    frames: Vec<Vec<Record>>,
    /// Frames rejected by a full disk, with their positions. A crash before the next write may
    /// bring one back.
    refused: Vec<(usize, Vec<Record>)>,
    synced: usize,
    /// The store's durable index by shard and incarnation. Each tombstone starts an incarnation.
    durable: BTreeMap<(ShardId, usize), Index>,
    last: BTreeMap<ShardId, Index>,
    term: Term,
}

/// State and entries of each live shard.
type Content = BTreeMap<ShardId, (Vec<u8>, BTreeMap<Index, Entry>)>;

const ALL: std::ops::Range<ShardId> = 0..4;

impl Model {
    fn records(&mut self, op: &Op) -> Vec<Record> {
        self.term += 1;
        let term = self.term;
        let (shard, shards, count, back, len) = match *op {
            Op::Append { shard, shards, count, back, len, .. } => (shard, shards, count, back, len),
            Op::State { shard, len, .. } => return vec![state(shard, &vec![term as u8; len])],
            Op::Forget { shard, next, .. } => {
                self.last.insert(shard, next - 1);
                return vec![state(shard, &[])];
            }
            _ => unreachable!(),
        };
        let mut records = Vec::new();
        for shard in shard..shard + shards {
            let durable = self.durable(self.frames.len(), shard);
            let last = self.last.entry(shard).or_default();
            let next = (*last + 1).saturating_sub(back).max(durable + 1);
            for index in next..next + count {
                let payload = Arc::new(vec![(term ^ index) as u8; len]);
                records.push(Record { shard, body: Body::Entry(Entry { term, index, payload }) });
                *last = index;
            }
        }
        records
    }

    /// Counts a shard's tombstones in the first `frames` frames.
    fn life(&self, frames: usize, shard: ShardId) -> usize {
        let tombstone = state(shard, &[]);
        self.frames[..frames].iter().flatten().filter(|record| **record == tombstone).count()
    }

    /// Returns the durable index of the shard's incarnation after the first `frames` frames.
    fn durable(&self, frames: usize, shard: ShardId) -> Index {
        self.durable.get(&(shard, self.life(frames, shard))).copied().unwrap_or(0)
    }

    fn content(&self, frames: usize) -> Content {
        let mut content = Content::new();
        for record in self.frames[..frames].iter().flatten() {
            if *record == state(record.shard, &[]) {
                content.remove(&record.shard);
                continue;
            }
            let (state, entries) = content.entry(record.shard).or_default();
            match &record.body {
                Body::State(new) => state.clone_from(new),
                Body::Entry(new) => {
                    entries.split_off(&new.index);
                    entries.insert(new.index, new.clone());
                }
            }
        }
        content
    }

    /// Whether `recovered` is what the first `frames` frames left.
    fn matches(&self, frames: usize, recovered: &Recovered) -> bool {
        let mut content = self.content(frames);
        let nothing_unknown = recovered.shards.keys().all(|shard| content.contains_key(shard));
        nothing_unknown
            && content.iter_mut().all(|(shard, (state, entries))| {
                let got = recovered.shards.get(shard).cloned().unwrap_or_default();
                let durable = self.durable(frames, *shard);
                let must = entries.range(durable + 1..).map(|(_, entry)| entry);
                got.state == *state
                    && got.entries.is_sorted_by_key(|entry| entry.index)
                    && got.entries.iter().all(|e| entries.get(&e.index) == Some(e))
                    && must.eq(got.entries.iter().filter(|e| e.index > durable))
            })
    }

    /// Returns the length of a prefix of frames that includes all synced ones and matches
    /// `recovered`.
    fn fitting(&self, recovered: &Recovered) -> Option<usize> {
        let counts = self.synced..=self.frames.len();
        counts.rev().find(|&frames| self.matches(frames, recovered))
    }

    /// Checks a recovery against the model and continues from it.
    fn reopened(&mut self, recovered: &Recovered) {
        let count = self.frames.len();
        for (at, records) in std::mem::take(&mut self.refused) {
            if self.fitting(recovered).is_none() {
                self.frames.truncate(at);
                self.frames.push(records);
            }
        }
        let frames = self.fitting(recovered).unwrap_or_else(|| {
            panic!("of {count} frames, {} synced, none fits {recovered:?}", self.synced)
        });
        self.frames.truncate(frames);
        self.synced = frames;
        let content = self.content(frames);
        for shard in ALL {
            let life = self.life(frames, shard);
            self.durable.retain(|(of, lived), _| *of != shard || *lived <= life);
            let entries = content.get(&shard).map(|(_, entries)| entries);
            let last = entries.and_then(|entries| entries.last_key_value());
            let last = last.map_or(0, |(&index, _)| index);
            self.last.insert(shard, last.max(self.durable(frames, shard)));
        }
    }

    /// Opens a journal and runs `ops` on it until the disk fails.
    fn run(&mut self, disk: &mut MemoryDisk, ops: &[Op]) {
        for ops in ops.split_inclusive(|op| matches!(op, Op::Reopen)) {
            match open_with_root(&mut *disk) {
                Ok((mut journal, recovered)) => {
                    self.reopened(&recovered);
                    for op in ops {
                        if !self.run_one(&mut journal, op) {
                            return;
                        }
                        if journal.remains.is_none() {
                            self.refused.clear();
                        }
                    }
                }
                Err(JournalError::Io { .. }) => return,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// False if the disk failed.
    fn run_one(&mut self, journal: &mut Journal<&mut MemoryDisk>, op: &Op) -> bool {
        let done = match op {
            Op::Append { sync, .. } | Op::State { sync, .. } | Op::Forget { sync, .. } => {
                let last = self.last.clone();
                let records = self.records(op);
                self.frames.push(records.clone());
                let done = journal.append(&records, *sync);
                if matches!(done, Err(JournalError::Full { .. })) {
                    self.last = last;
                    self.frames.pop();
                    self.refused.push((self.frames.len(), records));
                    return true;
                }
                if *sync && done.is_ok() {
                    self.synced = self.frames.len();
                }
                done
            }
            Op::Sync => journal.sync().map(|()| self.synced = self.frames.len()),
            Op::Mark => journal.mark().map(|()| self.synced = self.frames.len()),
            Op::Trim { keep, lag } => {
                let frames = self.frames.len();
                for (&shard, &last) in &self.last {
                    let life = self.life(frames, shard);
                    let durable = self.durable.entry((shard, life)).or_default();
                    let wanted = last.saturating_sub(*keep);
                    let bound = if shard == 0 { *durable + lag } else { wanted };
                    *durable = wanted.min(bound).max(*durable);
                }
                journal.trim(&|shard| self.durable(frames, shard)).map(|_| ())
            }
            Op::Prepare => journal.prepare().map(|_| ()),
            Op::Keep(max) => journal.keep_prepared(*max).map(|_| ()),
            Op::Refuse(refuses) => {
                journal.disk_mut().refuses_writes = *refuses;
                Ok(())
            }
            Op::Reopen => Ok(()),
        };
        if let Err(error) = &done {
            assert!(matches!(error, JournalError::Io { .. }), "{error}");
            let again = journal.sync().unwrap_err();
            assert_eq!(again.to_string(), error.to_string(), "poisoned");
        }
        done.is_ok()
    }
}

/// Runs `before`, failing at operation `fail_at`, crashes, runs `after`, crashes at a
/// random operation of it (maybe already of the opening), and opens again.
fn crash_twice(before: &[Op], after: &[Op], fail_at: u64, seed: u64) {
    let mut prng = Prng::new(seed);
    let mut model = Model::default();
    let mut disk = MemoryDisk::default();
    disk.fail_at = fail_at;
    model.run(&mut disk, before);
    let mut disk = crash(&disk, &mut prng);
    disk.fail_at = 1 + prng.below(40);
    model.run(&mut disk, after);
    let (_, recovered) = open_with_root(crash(&disk, &mut prng)).unwrap();
    model.reopened(&recovered);
}

fn crash(disk: &MemoryDisk, prng: &mut Prng) -> MemoryDisk {
    // Some crashes lose nothing, some all, most a part.
    let (keep, tear) = (prng.below(11), prng.below(3));
    disk.crash(|| match prng.below(10) {
        luck if luck < keep => Fate::Kept,
        luck if luck < keep + tear => Fate::Torn(prng.below(SECTOR_BYTES as u64) as usize),
        _ => Fate::Lost,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..Default::default() })]

    #[test]
    #[ignore = "long"]
    fn synced_records_survive_any_crash_and_nothing_stale_returns(
        before in prop::collection::vec(ops(), 1..50),
        after in prop::collection::vec(ops(), 0..30),
        fail_at in 0..120u64,
        seed in any::<u64>(),
    ) {
        crash_twice(&before, &after, fail_at, seed);
    }
}

#[test]
#[ignore = "long"]
fn every_operation_of_a_script_may_be_the_last() {
    let append =
        |shard, count, back, len, sync| Op::Append { shard, shards: 2, count, back, len, sync };
    let mut script = vec![Op::Prepare, Op::State { shard: 1, len: 9, sync: true }];
    for round in 0..6 {
        script.extend([
            append(0, 2, 0, 100, true),
            append(1, 3, 2, 3000, false),
            append(0, 1, 0, 5000, false),
            Op::State { shard: 0, len: 20, sync: false },
            append(0, 1, 1, 9000, round % 2 == 0),
            Op::Trim { keep: 3, lag: 5 },
            Op::Sync,
            append(1, 1, 0, 10, false),
            Op::Forget { shard: round % 3, next: 1 + u64::from(round) * 7, sync: round == 2 },
        ]);
    }
    script.extend([Op::Mark, Op::Reopen, append(0, 1, 0, 1, true)]);
    let mut disk = MemoryDisk::default();
    Model::default().run(&mut disk, &script);
    let operations = disk.operations;
    assert!(operations > 60, "the script is too short: {operations}");
    for fail_at in 1..=operations {
        for seed in 0..12 {
            crash_twice(&script, &script[..24], fail_at, seed);
        }
    }
}

// ---- damage ----------------------------------------------------------------------------

/// A journal of three segments with `tail` unmarked frames at its end.
fn small(tail: u64) -> MemoryDisk {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[state(1, b"vote"), state(2, b"none")], true).unwrap();
    for index in 1..=12 {
        journal.append(&[entry(1, index, [7; 50]), entry(2, index, [8; 4])], true).unwrap();
    }
    journal.mark().unwrap();
    for index in 13..13 + tail {
        journal.append(&[entry(1, index, [9; 50])], true).unwrap();
    }
    assert_eq!(journal.disk_mut().numbers(), [1, 2, 3]);
    journal.into_disk()
}

#[test]
#[ignore = "long"]
fn a_flipped_bit_below_the_mark_is_found_or_harmless() {
    let disk = small(0);
    let (_, whole) = open(disk.clone());
    let mut found = 0;
    for number in disk.numbers() {
        for at in 0..SEGMENT_BYTES as usize {
            // Frames here are short: what follows in their block is padding.
            if at % BLOCK_BYTES > 300 && at % 97 != 0 {
                continue;
            }
            let mut disk = disk.clone();
            disk.bytes_mut(number).unwrap()[at] ^= 1 << (at % 8);
            match Journal::open(disk.clone(), options()) {
                Err(JournalError::Rot(rot)) => {
                    found += 1;
                    assert_eq!(rot.path, disk.path(number));
                    assert_eq!(rot.offset as usize, at / BLOCK_BYTES * BLOCK_BYTES);
                }
                Err(error) => panic!("{error}"),
                Ok((_, recovered)) => assert_eq!(recovered.shards, whole.shards, "byte {at}"),
            }
        }
    }
    assert!(found > 2000, "{found}");
}

#[test]
fn a_corruption_error_lists_the_lost_entries() {
    let mut disk = small(0);
    disk.bytes_mut(1).unwrap()[2 * BLOCK_BYTES + 85] ^= 1;
    let error = Journal::open(disk.clone(), options()).unwrap_err();
    let JournalError::Rot(rot) = &error else { panic!("{error}") };
    assert_eq!((rot.sequence, rot.offset), (3, 2 * BLOCK_BYTES as u64));
    let lost = |shard| Lost { shard, first: 1, last: 1 };
    assert_eq!(rot.lost, [lost(1), lost(2)]);
    assert!(error.to_string().contains("shard 2 index 1. Nothing was changed"), "{error}");

    // Even if the frame is unreadable, its neighbours reveal what it held.
    let mut disk = small(0);
    disk.bytes_mut(1).unwrap()[3 * BLOCK_BYTES..4 * BLOCK_BYTES].fill(0);
    let error = Journal::open(disk, options()).unwrap_err();
    let JournalError::Rot(rot) = &error else { panic!("{error}") };
    assert_eq!(rot.lost, [1, 2].map(|shard| Lost { shard, first: 2, last: 2 }));
}

/// A recycled segment that was not started still holds old frames with client data.
#[test]
fn a_value_cannot_forge_a_frame() {
    let (mut journal, _) = open(small(0));
    journal.prepare().unwrap();
    let mut disk = journal.into_disk();
    let mut frame = disk.bytes_mut(3).unwrap()[..BLOCK_BYTES].to_vec();
    // Give it another journal's id, but the right segment number.
    frame[8] ^= 1;
    frame[16] = 4;
    let sum = quorate_base::hash::checksum(&frame[..72]);
    frame[72..80].copy_from_slice(&sum.to_le_bytes());
    disk.bytes_mut(4).unwrap()[BLOCK_BYTES..2 * BLOCK_BYTES].copy_from_slice(&frame);
    assert_eq!(indexes(&open(disk.clone()).1, 1), (1..=12).collect::<Vec<_>>());
    frame[8] ^= 1;
    let sum = quorate_base::hash::checksum(&frame[..72]);
    frame[72..80].copy_from_slice(&sum.to_le_bytes());
    disk.bytes_mut(4).unwrap()[BLOCK_BYTES..2 * BLOCK_BYTES].copy_from_slice(&frame);
    assert!(matches!(Journal::open(disk, options()), Err(JournalError::Rot(_))));
}

#[test]
fn a_newer_format_is_named_and_left_alone() {
    let mut disk = small(0);
    let header = &mut disk.bytes_mut(3).unwrap()[..80];
    header[6] = 2;
    let sum = quorate_base::hash::checksum(&header[..72]);
    header[72..].copy_from_slice(&sum.to_le_bytes());
    let error = Journal::open(disk, options()).unwrap_err();
    assert!(matches!(error, JournalError::Version { found: 2, known: 1, .. }), "{error}");
}

#[test]
#[should_panic(expected = "the state of shard 3 has 4097 bytes")]
fn a_state_beyond_its_bound_is_refused() {
    let (mut journal, _) = open(MemoryDisk::default());
    let _ = journal.append(&[state(3, &[0; STATE_BYTES_MAX + 1])], true);
}

#[test]
fn a_missing_segment_is_rot() {
    for missing in [1, 2] {
        let mut disk = small(0);
        disk.replace(missing, None);
        let error = Journal::open(disk, options()).unwrap_err();
        assert!(matches!(error, JournalError::Rot(_)), "{error}");
    }
}

#[test]
fn a_corrupt_unmarked_tail_is_truncated_permanently() {
    let disk = small(1);
    let (mut journal, recovered) = open(disk.clone());
    let end = journal.tail as usize - BLOCK_BYTES;
    assert_eq!(indexes(&recovered, 1), (1..=13).collect::<Vec<_>>());
    assert_eq!(journal.disk_mut().numbers().last(), Some(&3));
    for at in end..end + 200 {
        let mut disk = disk.clone();
        disk.bytes_mut(3).unwrap()[at] ^= 0x10;
        let (mut journal, recovered) = open(disk);
        // Header 80, item head 5, payload 50; then padding.
        let kept = if at < end + 135 { 12 } else { 13 };
        assert_eq!(indexes(&recovered, 1), (1..=kept).collect::<Vec<_>>(), "byte {at}");
        journal.append(&[entry(1, 13, "new")], true).unwrap();
        let (_, recovered) = open(journal.into_disk());
        assert_eq!(recovered.shards[&1].entries[12].payload.as_slice(), b"new");
    }
}

#[test]
fn reordered_unsynced_frames_are_truncated_at_the_first_gap() {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[entry(1, 1, "a")], true).unwrap();
    for index in 2..=4 {
        journal.append(&[entry(1, index, "b")], false).unwrap();
    }
    let mut sectors = 0;
    // The frame of index 2 is lost, the two after it are kept.
    let disk = journal.into_disk().crash(|| {
        sectors += 1;
        if sectors <= BLOCK_BYTES / SECTOR_BYTES { Fate::Lost } else { Fate::Kept }
    });
    let (mut journal, recovered) = open(disk);
    assert_eq!(indexes(&recovered, 1), [1]);
    assert_eq!(recovered.report.cut_bytes, 3 * BLOCK_BYTES as u64);
    journal.append(&[entry(1, 2, "c")], true).unwrap();
    let (_, recovered) = open(journal.into_disk());
    assert_eq!(indexes(&recovered, 1), [1, 2]);
}

// ---- full disk, trim and failure -------------------------------------------------------

#[test]
fn a_full_disk_refuses_before_writing_and_trimming_helps() {
    let mut disk = MemoryDisk::default();
    disk.capacity_bytes = 2 * SEGMENT_BYTES;
    let (mut journal, _) = open(disk);
    let mut last = 0;
    let error = loop {
        match journal.append(&[entry(1, last + 1, "x")], true) {
            Ok(()) => last += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, JournalError::Full { .. }), "{error}");
    assert_eq!(last, 10, "two segments of eight blocks, less start and reserve");
    assert!(!journal.prepare().unwrap());
    assert_eq!(journal.room().unwrap(), Room { prepared_bytes: 0, disk_free_bytes: 0 });
    journal.mark().unwrap();
    assert_eq!(journal.oldest().collect::<Vec<_>>(), [1]);

    let (mut journal, recovered) = open(journal.into_disk());
    assert_eq!(indexes(&recovered, 1), (1..=10).collect::<Vec<_>>());
    assert_eq!(journal.trim(&|_| 4).unwrap(), 0);
    assert_eq!(journal.trim(&|_| 5).unwrap(), SEGMENT_BYTES);
    assert!(journal.prepare().unwrap());
    assert_eq!(journal.room().unwrap().prepared_bytes, 5 * BLOCK_BYTES as u64);
    journal.append(&[entry(1, 11, "x")], true).unwrap();
    let (_, recovered) = open(journal.into_disk());
    assert_eq!(indexes(&recovered, 1), (6..=11).collect::<Vec<_>>());
}

/// The number of earlier operations determines how much of a rejected write reaches the disk.
#[test]
fn a_frame_rejected_by_a_full_disk_never_reappears() {
    for before in 0..18 {
        for appended in 1..=7 {
            let (mut journal, _) = open(MemoryDisk::default());
            for index in 1..=appended {
                journal.append(&[entry(1, index, "x")], true).unwrap();
            }
            let disk = journal.disk_mut();
            (disk.operations, disk.refuses_writes) = (before, true);
            for _ in 0..2 {
                let error = journal.append(&[entry(1, appended + 1, "refused")], true).unwrap_err();
                assert!(matches!(error, JournalError::Full { .. }), "{error}");
            }
            assert_eq!(journal.trim(&|_| appended).unwrap(), 0);
            journal.mark().unwrap();
            let (_, recovered) = open(journal.disk_mut().clone());
            let entries = &recovered.shards[&1].entries;
            let acknowledged = entries.iter().filter(|entry| *entry.payload == *b"x");
            assert_eq!(acknowledged.count() as u64, appended);

            // The next frame lands in this segment or in the next.
            journal.disk_mut().refuses_writes = false;
            let next = vec![7; if before % 2 == 0 { 1 } else { 3 * BLOCK_BYTES }];
            journal.append(&[entry(1, appended + 1, next.clone())], true).unwrap();
            let (_, recovered) = open(journal.into_disk());
            let last = recovered.shards[&1].entries.last().unwrap();
            assert_eq!((last.index, &*last.payload), (appended + 1, &next));
        }
    }
}

#[test]
fn a_torn_tail_is_truncated_once_there_is_space() {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[entry(1, 1, "a")], true).unwrap();
    (2..=4).for_each(|index| journal.append(&[entry(1, index, "b")], false).unwrap());
    let mut disk = journal.into_disk();
    disk.bytes_mut(1).unwrap()[2 * BLOCK_BYTES + 85] ^= 1;
    disk.refuses_writes = true;
    let (mut journal, recovered) = open(disk);
    assert_eq!(indexes(&recovered, 1), [1]);
    journal.append(&[entry(1, 2, "c")], true).unwrap_err();
    journal.disk_mut().refuses_writes = false;
    journal.append(&[entry(1, 2, "c")], true).unwrap();
    assert_eq!(indexes(&open(journal.into_disk()).1, 1), [1, 2]);
}

#[test]
fn an_idle_shard_is_named_and_its_state_outlives_its_segment() {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[state(9, b"idle"), entry(9, 1, "old")], true).unwrap();
    for index in 1..=12 {
        journal.append(&[entry(1, index, "busy")], false).unwrap();
    }
    let busy = |shard| if shard == 1 { 12 } else { 0 };
    assert_eq!(journal.trim(&busy).unwrap(), 0);
    assert_eq!(journal.oldest().collect::<Vec<_>>(), [9]);
    assert_eq!(journal.trim(&|_| Index::MAX).unwrap(), 2 * SEGMENT_BYTES);
    assert_eq!(journal.bytes(), SEGMENT_BYTES);
    let (_, recovered) = open(journal.into_disk());
    assert_eq!(
        recovered.shards[&9],
        RecoveredShard { state: b"idle".to_vec(), ..RecoveredShard::default() }
    );
}

#[test]
fn a_replaced_entry_pins_nothing() {
    let (mut journal, _) = open(MemoryDisk::default());
    for index in 1..=7 {
        journal.append(&[entry(1, index, "old")], false).unwrap();
    }
    journal.append(&[entry(1, 3, "new")], true).unwrap();
    assert_eq!(journal.trim(&|_| 1).unwrap(), 0);
    assert_eq!(journal.trim(&|_| 2).unwrap(), SEGMENT_BYTES);
}

#[test]
fn a_large_frame_gets_a_segment_of_its_own() {
    let (mut journal, _) = open(MemoryDisk::default());
    assert!(journal.prepare().unwrap());
    journal.append(&[entry(1, 1, "small")], true).unwrap();
    assert!(journal.prepare().unwrap());
    let large = vec![3; 5 * SEGMENT_BYTES as usize];
    journal.append(&[entry(1, 2, large.clone())], true).unwrap();
    journal.append(&[entry(1, 3, "small")], true).unwrap();
    let (mut journal, recovered) = open(journal.into_disk());
    assert_eq!(indexes(&recovered, 1), [1, 2, 3]);
    assert_eq!(*recovered.shards[&1].entries[1].payload, large);
    journal.trim(&|_| 3).unwrap();
    assert_eq!(journal.bytes(), SEGMENT_BYTES);
}

#[test]
fn the_first_failure_poisons_the_journal() {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[entry(1, 1, "x")], false).unwrap();
    let disk = journal.disk_mut();
    disk.fail_at = disk.operations + 1;
    let first = journal.sync().unwrap_err().to_string();
    assert!(first.starts_with("syncing memory/0000000000000001.journal: the disk fails."));
    journal.disk_mut().fail_at = 0;
    assert_eq!(journal.append(&[], true).unwrap_err().to_string(), first);
    assert_eq!(journal.mark().unwrap_err().to_string(), first);
    assert_eq!(journal.prepare().unwrap_err().to_string(), first);
    assert_eq!(journal.room().unwrap_err().to_string(), first);
    assert_eq!(journal.trim(&|_| 0).unwrap_err().to_string(), first);
}

#[test]
fn a_tombstone_discards_earlier_records() {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[state(1, b"x"), entry(1, 50, "old"), entry(2, 1, "y")], true).unwrap();
    journal.append(&[state(1, b""), state(3, b"")], true).unwrap();
    let (mut journal, recovered) = open(journal.into_disk());
    assert_eq!(recovered.shards.keys().collect::<Vec<_>>(), [&2]);
    // The shard returns with lower indexes, both in the frame of a second tombstone and after it.
    journal.append(&[entry(1, 60, "no"), state(1, b""), entry(1, 7, "new")], true).unwrap();
    journal.append(&[state(1, b"z"), entry(1, 8, "new")], true).unwrap();
    let (_, recovered) = open(journal.into_disk());
    assert_eq!(indexes(&recovered, 1), [7, 8]);
    assert_eq!(recovered.shards[&1].state, b"z");
}

#[test]
fn a_shard_that_was_forgotten_keeps_no_segment_and_stays_forgotten() {
    let (mut journal, _) = open(MemoryDisk::default());
    journal.append(&[state(9, b"gone"), entry(9, 1, "old")], true).unwrap();
    for index in 1..=12 {
        journal.append(&[entry(1, index, "busy")], false).unwrap();
    }
    journal.append(&[state(9, b"")], true).unwrap();
    let busy = |shard| if shard == 1 { 12 } else { 0 };
    let (mut journal, recovered) = open(journal.into_disk());
    assert!(!recovered.shards.contains_key(&9));
    assert_eq!(journal.trim(&busy).unwrap(), 2 * SEGMENT_BYTES);
    for index in 13..=24 {
        journal.append(&[entry(1, index, "busy")], false).unwrap();
    }
    journal.trim(&|_| 24).unwrap();
    let (_, recovered) = open(journal.into_disk());
    assert!(!recovered.shards.contains_key(&9));
}

#[test]
fn a_tombstone_resets_the_trim_index() {
    let (mut journal, _) = open(MemoryDisk::default());
    for index in 1..=12 {
        journal.append(&[state(9, b"first"), entry(9, index, "old")], false).unwrap();
    }
    journal.trim(&|_| 12).unwrap();
    journal.append(&[state(9, b""), state(9, b"second"), entry(9, 5, "new")], true).unwrap();
    for index in 1..=12 {
        journal.append(&[entry(1, index, "busy")], false).unwrap();
    }
    journal.sync().unwrap();
    let (mut journal, recovered) = open(journal.into_disk());
    assert_eq!(indexes(&recovered, 9), [5]);
    journal.trim(&|shard| if shard == 1 { 12 } else { 0 }).unwrap();
    assert_eq!(journal.oldest().collect::<Vec<_>>(), [9]);
}

#[test]
fn real_files_keep_what_was_synced() {
    let directory = std::env::temp_dir().join(format!("quorate-journal-{}", std::process::id()));
    for direct in [true, false] {
        let disk = FileDisk::open(&directory, direct).unwrap();
        let (mut journal, recovered) = Journal::open(disk, options()).unwrap();
        assert_eq!(recovered, Recovered::default());
        for index in 1..=40 {
            let records = [entry(1, index, vec![index as u8; 700]), state(2, &[index as u8])];
            journal.append(&records, index % 3 == 0).unwrap();
            if journal.wants_prepare() {
                assert!(journal.prepare().unwrap());
            }
            journal.trim(&|_| index / 2).unwrap();
        }
        // This frame gets its own segment.
        let long = [entry(1, 41, vec![7; 300_000])];
        journal.append(&long, true).unwrap();
        journal.mark().unwrap();
        assert!(journal.room().unwrap().disk_free_bytes > 0);
        drop(journal);
        let disk = FileDisk::open(&directory, direct).unwrap();
        let (journal, recovered) = Journal::open(disk, options()).unwrap();
        let kept = indexes(&recovered, 1);
        assert_eq!(*kept.last().unwrap(), 41);
        assert!(kept[0] > 1 && kept[0] <= 21 && kept.len() as u64 == 42 - kept[0], "{kept:?}");
        let last = recovered.shards[&1].entries.last().unwrap();
        assert_eq!(long[0].body, Body::Entry(last.clone()));
        assert_eq!(recovered.shards[&2].state, [40]);
        drop(journal);
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
