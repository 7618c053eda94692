//! Tests that the root reveals missing data, and that salvage never overstates what is left.

use super::*;

/// Returns a journal with a root: three segments, with a vote and entries 1 to 12 of shards 1 and 2.
fn rooted() -> Journal<MemoryDisk> {
    let (mut journal, _) = open_with_root(MemoryDisk::default()).unwrap();
    journal.append(&[state(1, b"vote"), state(2, b"none")], true).unwrap();
    for index in 1..=12 {
        journal.append(&[entry(1, index, [7; 50]), entry(2, index, [8; 4])], true).unwrap();
    }
    assert_eq!(journal.disk().numbers(), [1, 2, 3]);
    journal
}

fn read(disk: &mut MemoryDisk) -> Contents {
    Contents::read(disk, Expected::Root).unwrap()
}

#[test]
fn a_segment_cut_within_its_frames_is_rot_even_without_a_root() {
    let mut journal = rooted();
    journal.mark().unwrap();
    let (used, disk) = (journal.tail as usize, journal.into_disk());
    for states_length in [true, false] {
        for len in (0..SEGMENT_BYTES as usize).step_by(BLOCK_BYTES / 2) {
            let mut disk = disk.clone();
            let bytes = disk.bytes_mut(3).unwrap();
            for header in bytes[..used].chunks_mut(BLOCK_BYTES).filter(|_| !states_length) {
                header[57..64].fill(0);
                let sum = quorate_base::hash::checksum(&header[..72]);
                header[72..80].copy_from_slice(&sum.to_le_bytes());
            }
            bytes.truncate(len);
            let opened = Journal::open(disk, options());
            assert_eq!(opened.is_ok(), len >= used + BLOCK_BYTES, "{len} of {used} bytes");
            let Ok((mut journal, _)) = opened else { continue };
            journal.append(&[entry(1, 13, "x")], true).unwrap();
            assert_eq!(indexes(&open(journal.into_disk()).1, 1).len(), 13);
        }
    }
}

#[test]
fn a_cut_anywhere_in_a_long_frame_leaves_the_end_of_the_log_unknown() {
    let (mut journal, _) = open_with_root(MemoryDisk::default()).unwrap();
    journal.append(&[state(1, b"vote"), entry(1, 1, "x")], true).unwrap();
    let start = journal.tail as usize;
    journal.append(&[entry(1, 2, vec![7; 2 * BLOCK_BYTES])], true).unwrap();
    let (end, disk) = (journal.tail as usize, journal.into_disk());
    assert_eq!(end, start + 3 * BLOCK_BYTES);
    for len in (start..end).step_by(BLOCK_BYTES / 2) {
        let mut disk = disk.clone();
        disk.bytes_mut(1).unwrap().truncate(len);
        assert_eq!(read(&mut disk).take(1, 0).1, Some(Shortfall::Unknown), "{len} bytes");
    }
}

#[test]
fn the_segments_outvote_a_root_of_another_directory() {
    let (mut other, _) =
        Journal::open(MemoryDisk::default(), Options { id: options().id + 1, ..options() })
            .unwrap();
    other.append(&[entry(1, 1, "x")], true).unwrap();
    other.keep_root(RootDetail::Summary).unwrap();
    (0..50).for_each(|_| other.sync_root().unwrap());
    for copy in 0..ROOT_COPIES {
        let mut disk = rooted().into_disk();
        disk.root_mut(copy).clone_from(other.disk_mut().root_mut(0));
        let contents = read(&mut disk);
        assert_eq!((contents.damage(), contents.invalid_roots().len()), (None, 1));
    }
}

#[test]
fn either_copy_of_the_root_reveals_a_deleted_segment() {
    for lost_copy in 0..ROOT_COPIES {
        let mut disk = rooted().into_disk();
        disk.root_mut(lost_copy)[20] ^= 1;
        let contents = read(&mut disk);
        assert_eq!((contents.damage(), contents.invalid_roots().len()), (None, 1));
        assert!(
            read(open_with_root(disk.clone()).unwrap().0.disk_mut()).invalid_roots().is_empty()
        );
        disk.replace(3, None);
        let mut contents = read(&mut disk);
        assert_eq!(contents.damage().unwrap().what, "the segment is missing");
        let (left, shortfall) = contents.take(1, 2);
        assert_eq!((left.entries.len(), shortfall), (7, Some(Shortfall::Unknown)));
    }
}

#[test]
fn the_root_reveals_an_older_copy_and_its_own_loss() {
    let mut journal = rooted();
    let older = journal.disk().clone();
    journal.append(&[entry(1, 13, "x")], true).unwrap();
    journal.mark().unwrap();
    let mut disk = journal.disk().clone();
    disk.replace_segments(older);
    assert_eq!(read(&mut disk).take(1, 12).1, Some(Shortfall::Entries(13)));
    assert_eq!(read(&mut disk).take(2, 12).1, Some(Shortfall::Unknown));
    let mut disk = journal.into_disk();
    (0..ROOT_COPIES).for_each(|copy| disk.root_mut(copy).clear());
    assert_eq!(read(&mut disk).take(1, 13).1, Some(Shortfall::Unknown));
}

#[test]
fn appends_within_a_segment_do_not_write_the_root() {
    let mut journal = rooted();
    let before = journal.disk().operations;
    journal.append(&[entry(1, 13, "x")], true).unwrap();
    assert_eq!(journal.disk().operations, before + 1);
}

#[test]
fn a_closed_journal_loses_nothing_that_the_tables_contain() {
    let mut journal = rooted();
    journal.close().unwrap();
    let mut disk = journal.into_disk();
    let mut reopened = open_with_root(disk.clone()).unwrap().0.into_disk();
    for disk in [&mut disk, &mut reopened] {
        disk.replace_segments(MemoryDisk::default());
    }
    let mut contents = read(&mut disk);
    let vote = RecoveredShard { state: b"vote".to_vec(), ..RecoveredShard::default() };
    assert_eq!(contents.take(1, 12), (vote, None));
    assert_eq!(contents.take(2, 11).1, Some(Shortfall::Entries(12)));
    assert_eq!(read(&mut reopened).take(1, 12).1, Some(Shortfall::Unknown));
    let successor = contents.successor(MemoryDisk::default(), options()).unwrap();
    disk.replace_segments(successor.into_disk());
    assert_eq!(read(&mut disk).damage(), None, "the old root holds for the new journal");
}

#[test]
fn an_obsolete_frame_costs_nothing() {
    let mut journal = rooted();
    journal.mark().unwrap();
    let mut disk = journal.into_disk();
    disk.bytes_mut(1).unwrap()[3 * BLOCK_BYTES + 85] ^= 1;
    // Later entries and start frames are enough evidence.
    for expected in [Expected::Root, Expected::Nothing] {
        let mut contents = Contents::read(&mut disk, expected).unwrap();
        assert!(contents.damage().is_some());
        let (left, shortfall) = contents.take(1, 2);
        assert_eq!((&left.state[..], left.entries.len(), shortfall), (&b"vote"[..], 10, None));
        let (left, shortfall) = contents.take(2, 0);
        assert_eq!((left.entries.len(), shortfall), (1, Some(Shortfall::Entries(2))));
    }
}

#[test]
fn a_bad_block_puts_the_end_in_doubt_only_if_the_next_frame_may_be_there() {
    let mut journal = rooted();
    journal.append(&[entry(1, 13, "x"), entry(2, 13, "y")], true).unwrap();
    journal.prepare().unwrap();
    let (end, disk) = (journal.tail as usize, journal.into_disk());
    let newest = disk.numbers()[disk.numbers().len() - 2];
    for (number, offset, shortfall) in [
        // No later frame proves that the last one was synced.
        (newest, end - BLOCK_BYTES, Some(Shortfall::Unknown)),
        (newest, end, Some(Shortfall::Unknown)),
        (newest, end + BLOCK_BYTES, None),
        (newest + 1, 0, Some(Shortfall::Unknown)),
        (newest + 1, BLOCK_BYTES, None),
        (1, 3 * BLOCK_BYTES, None),
    ] {
        let mut disk = disk.clone();
        disk.break_block(number, offset);
        let mut contents = read(&mut disk);
        assert_eq!(contents.damage().unwrap().what, "the device cannot read this block");
        assert_eq!(contents.take(1, 2).1, shortfall, "segment {number}, offset {offset}");
    }
}

#[test]
fn a_repeated_entry_proves_that_a_hole_has_not_replaced_it() {
    let of_term = |term: u64| Record {
        shard: 1,
        body: Body::Entry(Entry { term, index: term, payload: Arc::default() }),
    };
    for (last_frame, shortfall) in
        [(vec![of_term(3)], Some(Shortfall::Entries(3))), (vec![of_term(2), of_term(3)], None)]
    {
        let (mut journal, _) = open_with_root(MemoryDisk::default()).unwrap();
        journal.append(&[of_term(1), of_term(2)], true).unwrap();
        let hole = journal.tail as usize;
        journal.append(&[entry(2, 1, [8; 50])], true).unwrap();
        journal.append(&last_frame, true).unwrap();
        journal.mark().unwrap();
        let mut disk = journal.into_disk();
        disk.bytes_mut(1).unwrap()[hole + 85] ^= 1;
        let mut contents = read(&mut disk);
        assert!(contents.damage().is_some());
        assert_eq!(contents.take(1, 0).1, shortfall);
    }
}

#[test]
fn the_journal_requires_the_tables_that_it_does_not_cover() {
    let mut journal = rooted();
    let shortfall = |journal: &mut Journal<MemoryDisk>, shard, applied| {
        read(journal.disk_mut()).take(shard, applied).1
    };
    assert_eq!(shortfall(&mut journal, 1, 0), None);
    journal.trim(&|_| 12).unwrap();
    assert_eq!(shortfall(&mut journal, 1, 11), Some(Shortfall::Table(12)));
    assert!(read(journal.disk_mut()).is_behind_table(1, 13));
    journal.require_tables([(1, 50), (2, 0)]).unwrap();
    assert!(!read(journal.disk_mut()).is_behind_table(1, 50));
    assert_eq!(shortfall(&mut journal, 1, 12), Some(Shortfall::Table(50)));
    assert_eq!(shortfall(&mut journal, 2, 0), None);
    journal.append(&[state(1, b"")], true).unwrap();
    assert_eq!(shortfall(&mut journal, 1, 0), None);
}

/// Damages a random journal in one random way. Whatever is reported as complete must be.
fn check_salvage(ops: &[Op], seed: u64) {
    let mut prng = Prng::new(seed);
    let (mut model, mut disk) = (Model::default(), MemoryDisk::default());
    let ops: Vec<_> = ops.iter().filter(|op| !matches!(op, Op::Refuse(_))).cloned().collect();
    let (early, late) = ops.split_at(ops.len() / 2);
    model.run(&mut disk, early);
    let older = disk.clone();
    model.run(&mut disk, late);
    let (mut journal, _) = open_with_root(disk).unwrap();
    if prng.below(2) == 0 { journal.close() } else { journal.mark() }.unwrap();
    let mut disk = journal.into_disk();
    let numbers = disk.numbers();
    let Some(nth) = prng.next_u64().checked_rem(numbers.len() as u64) else { return };
    let number = numbers[nth as usize];
    let bytes = disk.bytes_mut(number).unwrap();
    let blocks = (bytes.len() / BLOCK_BYTES) as u64;
    let [from, to] = [(); 2].map(|()| prng.below(blocks) as usize * BLOCK_BYTES);
    match prng.below(7) {
        0 | 1 => bytes[to + prng.below(120) as usize] ^= 1,
        2 => bytes.truncate(to + prng.below(2) as usize * 100),
        3 => bytes.copy_within(from..from + BLOCK_BYTES, to),
        4 => disk.replace(number, None),
        5 => disk.break_block(number, to),
        _ => disk.replace_segments(older),
    }
    let (mut contents, mut content) = (read(&mut disk), model.content(model.frames.len()));
    for shard in ALL {
        let (state, entries) = content.remove(&shard).unwrap_or_default();
        let last = entries.last_key_value().map_or(0, |(index, _)| *index);
        let first = entries.first_key_value().map_or(1, |(index, _)| *index);
        let applied = model.durable(model.frames.len(), shard).max(prng.below(last + 1));
        let applied = applied.max(first - 1);
        if let (mut left, None) = contents.take(shard, applied) {
            left.entries.retain(|entry| entry.index > applied);
            assert_eq!(left.state, state, "shard {shard}");
            assert!(left.entries.iter().eq(entries.range(applied + 1..).map(|it| it.1)), "{shard}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..Default::default() })]

    #[test]
    #[ignore = "long"]
    fn what_salvage_calls_complete_is_complete(
        ops in prop::collection::vec(ops(), 1..40),
        seed in any::<u64>(),
    ) {
        check_salvage(&ops, seed);
    }
}
