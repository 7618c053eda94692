//! Damaged files: what they cost, and how they are repaired.

use super::*;
use quorate_data::table::{SEPARATED_PREFIXES, TableError};
use std::fs;

fn key(n: u16) -> Vec<u8> {
    n.to_be_bytes().to_vec()
}

/// Persists 300 keys, about 13 to a block.
fn fill(store: &Store, round: u8) -> Model {
    let model: Model = (0..300).map(|n| (key(n), vec![round; 300])).collect();
    commit(store, model.iter().map(|(key, value)| put(key, value)));
    model
}

fn file(dir: &Path, id: u64) -> PathBuf {
    files::table_path(&dir.join("0/1"), id)
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn layout(store: &Store, id: u64) -> layout::Layout {
    let published = store.shard(0).published();
    published.read().unwrap().files().unwrap().part(id).unwrap().file.layout.clone()
}

fn scrub(store: &Store) -> Vec<Option<KeyRange>> {
    let mut found = Vec::new();
    store.scrub(0, &mut |_| true, &mut |error| found.push(error.keys()));
    found
}

/// Runs maintenance until it ends or reports unreadable keys.
fn maintain(store: &Store) -> Result<(), KeyRange> {
    loop {
        match store.maintain(0) {
            Ok(false) if store.unpersisted_bytes(0) == 0 => return Ok(()),
            Ok(_) => drop(store.persist(0).unwrap()),
            Err(StoreError::Unreadable(error)) => error.keys().map_or(Ok(()), Err)?,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Checks that gets, and scans in both directions that skip each error's range, return the model
/// outside those ranges. Returns them, and the number of keys whose get fails.
fn check_around_damage(table: &dyn Table, model: &Model) -> (Vec<KeyRange>, usize) {
    let [ranges, _] = [false, true].map(|is_back| {
        let (mut rest, mut found, mut ranges) = (KeyRange::all(), Model::new(), Vec::new());
        let mut visit = |key: &[u8], value: Option<&[u8]>| {
            found.extend(value.map(|value| (key.to_vec(), value.to_vec())));
            true
        };
        while let Err(error) = match is_back {
            true => table.scan_back(&rest.from, Some(&rest.to), &mut visit),
            false => table.scan(&rest.from, Some(&rest.to), &mut visit),
        } {
            let (text, range) = (error.to_string(), error.range().clone());
            assert!(!text.contains('/') && !text.contains("Checksum"), "{text}");
            if is_back {
                rest.to = range.from.clone();
            } else {
                rest.from = range.to.clone();
            }
            ranges.push(range);
        }
        let mut expected = model.clone();
        expected.retain(|key, _| !ranges.iter().any(|range| range.contains(key)));
        assert!(found == expected, "{} of {} around {ranges:?}", found.len(), expected.len());
        ranges
    });
    let fails = |(key, value): &(&Vec<u8>, &Vec<u8>)| match table.get(key) {
        Ok(found) => {
            assert!(found.as_ref() == Some(value), "{key:?} has a wrong value");
            false
        }
        Err(error) => {
            assert!(error.range().contains(key) && ranges.iter().any(|it| it.contains(key)));
            true
        }
    };
    let failed = model.iter().filter(fails).count();
    (ranges, failed)
}

fn repair(store: &Store, model: &Model, range: &KeyRange) {
    let pairs = model.iter().filter(|(key, _)| range.contains(key));
    let ops =
        pairs.map(|(key, value)| put(key, value)).chain([TableOp::DeleteRange(range.clone())]);
    store.write(flush(0, 2, false, ops.collect())).unwrap();
}

/// Checks that the store has the model, and no damage left in its files.
fn check_whole(store: Store, dir: &Path, model: &Model) {
    assert_eq!(maintain(&store), Ok(()));
    assert_eq!(scrub(&store), []);
    drop(store);
    let store = open(dir);
    assert_eq!(check_around_damage(&*store.table(0), model), (Vec::new(), 0));
}

#[test]
fn a_bad_block_costs_its_keys_until_its_range_is_replaced() {
    // The last block also has the checkpoint.
    for at in [100, 45_000, 91_000] {
        let dir = tempfile::tempdir().unwrap();
        fill(&open(dir.path()), 1);
        let model = fill(&open(dir.path()), 2);
        change(&file(dir.path(), 1), |bytes| bytes[at] ^= 1);
        let store = open(dir.path());
        let (ranges, failed) = check_around_damage(&*store.table(0), &model);
        let [range] = &ranges[..] else { panic!("{ranges:?}") };
        assert!((1..=14).contains(&failed), "{failed}");
        assert_eq!(scrub(&store), [Some(range.clone())]);
        assert_eq!(maintain(&store).as_ref(), Err(range));

        repair(&store, &model, range);
        assert_eq!(check_around_damage(&*store.table(0), &model).1, 0);
        drop(store);
        let store = open(dir.path());
        assert_eq!(check_around_damage(&*store.table(0), &model).1, failed, "it was not durable");
        repair(&store, &model, range);
        store.persist(0).unwrap();
        drop(store);
        assert!(open_released(dir.path()).is_err(), "older releases would ignore the holes");
        check_whole(open(dir.path()), dir.path(), &model);
        let tree = open_released(dir.path()).unwrap();
        let get = |key: &[u8]| lsm_tree::AbstractTree::get(&tree, key, u64::MAX).unwrap().unwrap();
        assert_eq!(keys::decode_checkpoint(&get(older_data::CHECKPOINT)).unwrap().applied, 2);
        assert!(model.iter().all(|(key, value)| *get(key) == **value));
    }
}

fn open_released(dir: &Path) -> lsm_tree::Result<lsm_tree::AnyTree> {
    lsm_tree::Config::new(dir.join("0/1"), Default::default(), Default::default()).open()
}

#[test]
fn deleting_one_range_keeps_other_damage_an_error() {
    let dir = tempfile::tempdir().unwrap();
    fill(&open(dir.path()), 1);
    let mut model = fill(&open(dir.path()), 2);
    change(&file(dir.path(), 1), |bytes| [9_000, 45_000].into_iter().for_each(|at| bytes[at] ^= 1));
    let store = open(dir.path());
    let ranges: Vec<KeyRange> = scrub(&store).into_iter().flatten().collect();
    let [first, second] = &ranges[..] else { panic!("{ranges:?}") };
    let rest = KeyRange { from: key(150), to: second.to.clone() };
    let part = KeyRange { from: second.from.clone(), to: key(150) };
    commit(&store, [first, &part].map(|range| TableOp::DeleteRange(range.clone())));
    model.retain(|key, _| !first.contains(key) && !part.contains(key));
    // Newer runs are compacted meanwhile.
    for round in 0..20 {
        model.insert(key(500), vec![round]);
        commit(&store, [put(key(500), [round])]);
        assert_eq!(maintain(&store), Err(rest.clone()));
        assert!(store.stats().runs_max < 8, "{:?}", store.stats());
    }
    assert_eq!(check_around_damage(&*store.table(0), &model).0, std::slice::from_ref(&rest));
    repair(&store, &model, &rest);
    check_whole(store, dir.path(), &model);
}

#[test]
fn a_stale_block_is_neither_read_nor_compacted() {
    for way in ["sums", "lost sums", "stale sums"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let model = (0..4).map(|round| fill(&store, round)).last().unwrap();
        drop(store);
        let (old, tree) = (fs::read(file(dir.path(), 2)).unwrap(), dir.path().join("0/1"));
        change(&file(dir.path(), 3), |bytes| bytes[..65_536].copy_from_slice(&old[..65_536]));
        match way {
            "lost sums" => fs::remove_file(files::sums_path(&tree, 3)).unwrap(),
            "stale sums" => {
                fs::rename(files::sums_path(&tree, 2), files::sums_path(&tree, 3)).unwrap();
            }
            _ => {}
        }
        let store = open(dir.path());
        assert!(maintain(&store).is_err(), "{way}");
        let failed = check_around_damage(&*store.table(0), &model).1;
        assert!((200..240).contains(&failed), "{way}: {failed}");
        let [Some(range)] = &scrub(&store)[..] else { panic!("{way}") };
        repair(&store, &model, range);
        check_whole(store, dir.path(), &model);
    }
}

#[test]
fn a_block_that_only_the_whole_checksum_exposes_is_not_served() {
    for has_sums in [true, false] {
        // The same keys and sequence numbers at the same offsets.
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let model = fill(&open(dir.path()), 1);
        fill(&open(other.path()), 2);
        let foreign = fs::read(file(other.path(), 0)).unwrap();
        let end = foreign.windows(4).skip(1).position(|it| it == b"LSM\x03").unwrap() + 1;
        change(&file(dir.path(), 0), |bytes| bytes[..end].copy_from_slice(&foreign[..end]));
        if !has_sums {
            fs::remove_dir_all(dir.path().join("0/1/sums")).unwrap();
        }
        let store = open(dir.path());
        let failed = check_around_damage(&*store.table(0), &model).1;
        assert_eq!(failed, if has_sums { 14 } else { 300 });
    }
}

/// Returns a store whose shard 0 has one long file with keys from `first`, and an older release's manifest.
fn of_older_release(first: u16, count: u16) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    commit(&store, (first..first + count).map(|n| put(key(n), [7; 300])));
    as_older_release(dir, &store)
}

fn as_older_release(dir: tempfile::TempDir, store: &Store) -> tempfile::TempDir {
    let runs = store.shard(0).published().read().unwrap().view().unwrap().generation().runs();
    let tree = dir.path().join("0/1");
    manifest::switch(&tree, manifest::prepare(&tree, &runs, None).unwrap()).unwrap();
    fs::remove_dir_all(tree.join("sums")).unwrap();
    dir
}

#[test]
fn an_older_releases_tree_takes_no_key_range_from_a_foreign_file() {
    let other = of_older_release(2000, 2010);
    let foreign = fs::read(file(other.path(), 0)).unwrap();
    for way in ["whole", "end", "flipped copy of another shard's"] {
        let dir = of_older_release(0, 2000);
        change(&file(dir.path(), 0), |bytes| {
            let from = if way == "end" { bytes.len() - 20_000 } else { 0 };
            bytes.splice(from.., foreign[from..].iter().copied());
            bytes[300_000] ^= u8::from(way.starts_with("flipped"));
        });
        if way.starts_with("flipped") {
            fs::rename(other.path().join("0"), dir.path().join("1")).unwrap();
        }
        let opened = Store::open(dir.path(), small());
        assert!(matches!(opened, Err(StoreError::Damaged { .. })), "{way}");
    }
}

#[test]
#[ignore = "long"]
fn a_damaged_file_of_another_directory_does_not_pass_for_a_bad_block() {
    let tree = |seed: u64, split: u16| {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        for numbers in [0..split, split..2000] {
            let mark =
                Checkpoint { applied: numbers.end.into(), term: 1, keys: numbers.end.into() };
            let ops = Vec::from_iter(numbers.map(key).map(|name| {
                let place = quorate_data::place::place_hash(seed, &name).to_be_bytes();
                put([&place[..], &[0], &name].concat(), [7; 300])
            }));
            store.write(Flush { shard: 0, mark, clear: false, durable: true, ops }).unwrap();
            store.persist(0).unwrap();
        }
        as_older_release(dir, &store)
    };
    for (source, seed, splits, bad_byte) in [
        ("own", 1, [1500, 1500], 300_000),
        ("own", 1, [5, 5], 100),
        ("another cluster", 2, [1500, 1500], 300_000),
        ("another cluster", 2, [5, 5], 100),
        ("a peer", 1, [1500, 1400], 300_000),
    ] {
        let (dir, other) = (tree(1, splits[0]), tree(seed, splits[1]));
        fs::copy(file(other.path(), 0), file(dir.path(), 0)).unwrap();
        change(&file(dir.path(), 0), |bytes| bytes[bad_byte] ^= 1);
        // Another shard's file may have an equal index.
        fs::rename(tree(1, splits[0]).path().join("0"), dir.path().join("1")).unwrap();
        let opened = Store::open(dir.path(), StoreOptions { seed: Some(1), ..small() });
        assert_eq!(opened.is_ok(), source == "own", "{source}, {splits:?}");
    }
}

#[test]
fn a_bad_block_with_an_outdated_checkpoint_does_not_cost_an_older_releases_tree() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    commit(&store, [put(key(1), vec![1; 100_000])]);
    commit(&store, [put(key(2), "new")]);
    let dir = as_older_release(dir, &store);
    drop(store);
    change(&file(dir.path(), 0), |bytes| {
        let checkpoint = bytes.windows(4).position(|it| it == b"mark").unwrap();
        bytes[checkpoint] ^= 1;
    });
    let table = open(dir.path()).table(0);
    assert!(table.get(&key(1)).is_err());
    assert_eq!(table.get(&key(2)), Ok(Some("new".into())));
}

#[test]
fn the_other_files_of_an_older_releases_tree_can_be_rescued() {
    for lost in [0, 1] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        (0..2).for_each(|n| commit(&store, [put(key(n), [7; 300])]));
        let dir = as_older_release(dir, &store);
        drop(store);
        fs::remove_file(file(dir.path(), lost.into())).unwrap();
        let (store, damaged) = Store::open_intact(dir.path(), small(), &|_| true).unwrap();
        assert!(damaged.contains_key(&0));
        let rest = store.rescue(0, &KeyRange { from: key(0), to: key(2) });
        assert_eq!(rest, [(key(1 - lost), vec![7; 300])]);
    }
}

#[test]
fn a_bad_block_in_an_older_releases_tree_costs_only_its_keys() {
    for at in [100, 300_000] {
        let dir = of_older_release(0, 2000);
        change(&file(dir.path(), 0), |bytes| bytes[at] ^= 1);
        let model: Model = (0..2000).map(|n| (key(n), vec![7; 300])).collect();
        let failed = check_around_damage(&*open(dir.path()).table(0), &model).1;
        assert!((1..20).contains(&failed), "{at}: {failed}");
    }
}

#[test]
#[ignore = "long"]
fn a_lost_file_costs_its_range_and_damage_outside_its_blocks_nothing() {
    for way in ["missing", "truncated", "replaced", "index", "partition", "filter", "trailer"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let model = (0..4).map(|round| fill(&store, round)).last().unwrap();
        settle(&store);
        let layout = layout(&store, 9);
        drop(store);
        let (path, other) = (file(dir.path(), 9), file(dir.path(), 10));
        let flip = |at: u64| change(&path, |bytes| bytes[at as usize + 40] ^= 1);
        match way {
            "missing" => fs::remove_file(&path).unwrap(),
            "truncated" => change(&path, |bytes| bytes.truncate(1_000)),
            "replaced" => drop(fs::copy(other, &path).unwrap()),
            "index" => flip(*layout.index.handle.offset()),
            "partition" => flip(layout.bytes),
            "filter" => flip(*layout.filter.unwrap().handle.offset()),
            _ => change(&path, |bytes| bytes.truncate(bytes.len() - 500)),
        }
        let store = open(dir.path());
        let (ranges, failed) = check_around_damage(&*store.table(0), &model);
        assert_eq!(failed, if matches!(way, "filter" | "trailer") { 0 } else { 14 }, "{way}");
        assert_eq!(scrub(&store), [ranges.first().cloned()], "{way}");
        ranges.iter().for_each(|range| repair(&store, &model, range));
        check_whole(store, dir.path(), &model);
    }
}

#[test]
fn the_pairs_of_an_older_or_newer_file_survive_a_lost_one() {
    for lost in [0, 1] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        // The two files span each other's keys, and one value of each is in chunks.
        let pairs = [[(1, 10), (3, 200_000), (8, 10)], [(2, 10), (4, 200_000), (9, 10)]]
            .map(|pairs| pairs.map(|(n, len)| (key(n), vec![n as u8; len])));
        pairs.iter().for_each(|it| commit(&store, it.iter().map(|(key, value)| put(key, value))));
        drop(store);
        fs::remove_file(file(dir.path(), lost)).unwrap();
        let mut found = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| found.push((key.to_vec(), value.to_vec()));
        open(dir.path())
            .table(0)
            .surviving_pairs(&KeyRange { from: key(0), to: key(10) }, &mut visit);
        assert!(found == pairs[1 - lost as usize], "file {lost}: {} pairs", found.len());
    }
}

#[test]
fn no_lost_file_costs_both_a_batch_and_a_history() {
    for len in [10, 40_000] {
        for lost in 0..4 {
            let dir = tempfile::tempdir().unwrap();
            let keys = SEPARATED_PREFIXES.map(|prefix| [prefix, b"k"].concat());
            commit(&open(dir.path()), keys.iter().map(|key| put(key, vec![7; len])));
            let _ = fs::remove_file(file(dir.path(), lost));
            let table = open(dir.path()).table(0);
            let has = |key: &Vec<u8>| table.get(key) == Ok(Some(vec![7; len]));
            assert!(keys.iter().any(has), "{len} bytes, file {lost}");
        }
    }
}

#[test]
fn one_failed_read_leads_to_the_repair_of_a_whole_truncated_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let model = fill(&store, 1);
    assert!(store.table(0).get(&key(0)).is_ok());
    change(&file(dir.path(), 0), |bytes| bytes.truncate(20_000));
    assert!(store.table(0).get(&key(200)).is_err());
    for _ in 0..2 {
        let range = maintain(&store).unwrap_err();
        repair(&store, &model, &range);
        store.persist(0).unwrap();
    }
    check_whole(store, dir.path(), &model);
}

#[test]
fn a_survey_finds_the_scattered_damage_of_a_file_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let model = fill(&store, 1);
    change(&file(dir.path(), 0), |bytes| (1..6).for_each(|nth| bytes[nth * 15_000] ^= 1));
    assert!(store.survey(0).is_empty(), "no read has failed yet");
    assert!(store.table(0).scan(&[], None, &mut |_, _| true).is_err());
    let ranges = Vec::from_iter(store.survey(0).iter().filter_map(ReadError::keys));
    assert_eq!((ranges.len(), store.survey(0).len()), (5, 0));
    ranges.iter().for_each(|range| repair(&store, &model, range));
    check_whole(store, dir.path(), &model);
}

#[test]
fn a_bad_chunk_costs_only_the_key_that_owns_it() {
    for way in ["range", "overwrite", "delete"] {
        let dir = tempfile::tempdir().unwrap();
        let mut model: Model = [3, 200, 900].map(|n| (key(n), vec![n as u8; 60_000])).into();
        model.extend((4..200).map(|n| (key(n), vec![0; 100])));
        for _ in 0..2 {
            model.values_mut().for_each(|value| value[99..].iter_mut().for_each(|byte| *byte += 1));
            commit(&open(dir.path()), model.iter().map(|(key, value)| put(key, value)));
        }
        change(&file(dir.path(), 1), |bytes| bytes[85_000] ^= 1);
        let (store, owner) = (open(dir.path()), KeyRange::of(&key(200)));
        assert_eq!(scrub(&store), [Some(owner.clone())]);
        assert_eq!(maintain(&store), Err(owner.clone()));
        assert_eq!(check_around_damage(&*store.table(0), &model), (vec![owner.clone()], 1));
        match way {
            "range" => repair(&store, &model, &owner),
            "overwrite" => commit(&store, [put(key(200), &model[&key(200)])]),
            _ => commit(&store, model.remove(&key(200)).map(|_| TableOp::Delete(key(200)))),
        }
        assert_eq!(maintain(&store), Ok(()));
        // A full compaction drops the chunks that have lost their head.
        store.begin_rewrite();
        while !store.advance_rewrite(0).unwrap() {
            maintain(&store).unwrap();
        }
        let live: usize = model.values().map(Vec::len).sum();
        assert!(store.disk_bytes() < live as u64 + 10_000, "{way}: {:?}", store.stats());
        check_whole(store, dir.path(), &model);
    }
}

#[test]
fn everything_resumes_after_passing_read_errors() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut model = (0..4).map(|round| fill(&store, round)).last().unwrap();
    drop(store);
    let saved =
        [0, 1, 2, 3].map(|id| (file(dir.path(), id), fs::read(file(dir.path(), id)).unwrap()));
    let store = open(dir.path());
    let (reports, reported) = std::sync::mpsc::channel();
    store.on_read_error(move |shard, error| drop(reports.send((shard, error.to_string()))));
    saved.iter().for_each(|(path, _)| fs::write(path, b"").unwrap());
    let error: TableError = store.table(0).get(&key(7)).unwrap_err();
    assert_eq!(error.to_string(), "stored data is damaged or unreadable (the file is truncated)");
    let text = format!("cannot read {}: the file is truncated", saved[3].0.display());
    assert_eq!(reported.try_iter().collect::<Vec<_>>(), [(0, text)]);
    assert!(maintain(&store).is_err());
    commit(&store, [put(key(1), "new"), TableOp::DeletePrefix(vec![1])]);
    model.insert(key(1), b"new".to_vec());
    model.retain(|key, _| key[0] != 1);
    assert!(maintain(&store).is_err());

    saved.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    assert_eq!(maintain(&store), Ok(()));
    assert_eq!(store.stats().runs_max, 1);
    check_whole(store, dir.path(), &model);
}

#[test]
fn a_cached_block_repairs_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let model = fill(&store, 1);
    store.table(0).get(&key(0)).unwrap();
    change(&file(dir.path(), 0), |bytes| bytes[100] ^= 1);
    assert_eq!(scrub(&store), [None]);
    check_whole(store, dir.path(), &model);
}

#[test]
fn an_unfinished_snapshot_keeps_the_old_table() {
    let dir = tempfile::tempdir().unwrap();
    let model = fill(&open(dir.path()), 1);
    for is_finished in [false, true] {
        let store = open(dir.path());
        assert!(contents(&*store.table(0)).unwrap() == model);
        // The transfer starts over once.
        for (n, clear) in [(0, true), (1, false), (2, true), (3, false)] {
            store.write(flush(0, 0, clear, vec![put(key(n), "piece")])).unwrap();
            assert_eq!(store.persist(0).unwrap().applied, 1, "the journal continues the old table");
            while store.maintain(0).unwrap() {}
        }
        if is_finished {
            store.write(flush(0, 9, false, Vec::new())).unwrap();
            assert_eq!(store.persist(0).unwrap().applied, 9);
        }
    }
    assert!(contents(&*open(dir.path()).table(0)).unwrap().into_keys().eq([key(2), key(3)]));
}

#[test]
#[ignore = "needs root"]
fn the_old_table_gives_way_to_a_snapshot_when_space_is_short() {
    let disk = SmallDisk::mount(64);
    let dir = disk.0.path().join("store");
    let store = open(&dir);
    fill(&store, 1);
    store.write(flush(0, 0, true, vec![put("a", "piece")])).unwrap();
    assert_eq!(store.persist(0).unwrap().applied, 1);
    disk.fill(4 << 20);
    assert_eq!(store.maintain_bytes(0), 0);
    assert!(store.maintain(0).unwrap() && !dir.join("0/1").exists());
    assert_eq!(store.persist(0).unwrap().applied, 0);
}

#[test]
fn a_damaged_manifest_costs_nothing_whether_the_scrub_or_a_start_finds_it() {
    for (name, is_running) in [("current", true), ("v1", true), ("current", false), ("v1", false)] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        let model = fill(&store, 1);
        change(&dir.path().join("0/1").join(name), |bytes| bytes[3] ^= 1);
        if !is_running {
            drop(store);
            store = open(dir.path());
        }
        assert_eq!(scrub(&store), [None]);
        check_whole(store, dir.path(), &model);
    }
}

#[test]
fn an_interrupted_repair_of_a_manifest_costs_nothing() {
    for name in ["current", "v1"] {
        let dir = tempfile::tempdir().unwrap();
        let (model, tree) = (fill(&open(dir.path()), 1), dir.path().join("0/1"));
        change(&tree.join(name), |bytes| bytes[3] ^= 1);
        manifest::restore_primary(&tree).unwrap();
        fs::write(tree.join("v2"), "torn").unwrap();
        check_whole(open(dir.path()), dir.path(), &model);
    }
}

#[test]
fn an_older_spare_does_not_replace_a_manifest() {
    for lost in ["current", "v2"] {
        let dir = tempfile::tempdir().unwrap();
        let (store, tree) = (open(dir.path()), dir.path().join("0/1"));
        fill(&store, 1);
        let older = fs::read(tree.join("spare")).unwrap();
        fill(&store, 2);
        drop(store);
        fs::write(tree.join("spare"), older).unwrap();
        fs::remove_file(tree.join(lost)).unwrap();
        assert!(matches!(Store::open(dir.path(), small()), Err(StoreError::Damaged { .. })));
    }
}

#[test]
fn a_tree_of_another_shard_or_directory_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let open_as = |owner| Store::open(dir.path(), StoreOptions { owner, ..small() });
    fill(&open_as(0).unwrap(), 1);
    assert_eq!(maintain(&open_as(7).unwrap()), Ok(()));
    assert!(open_as(8).err().unwrap().to_string().contains("another data directory"));
    fs::rename(dir.path().join("0"), dir.path().join("1")).unwrap();
    assert!(open_as(7).err().unwrap().to_string().contains("belongs to shard 0"));
}

#[test]
fn small_own_records_outlive_their_block() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let data = (0..300).map(|n| put(key(n), [1; 300]));
    commit(&store, data.chain([0x80, 0x81, 0x82, 0x83].map(|key| put([key], "old"))));
    let deleted = KeyRange::of(&[0x82]);
    let changes = [put([0x80], "new"), put([0x81], [2; 20_000]), TableOp::DeleteRange(deleted)];
    commit(&store, changes);
    drop(store);
    (0..2).for_each(|id| fs::remove_file(file(dir.path(), id)).unwrap());
    let store = open(dir.path());
    let get = |key: u8| store.table(0).get(&[key]).map_err(drop);
    let value = |text: &str| Ok(Some(text.into()));
    let expected = [value("new"), Err(()), Ok(None), value("old"), Ok(None)];
    assert_eq!([0x80, 0x81, 0x82, 0x83, 0x90].map(get), expected);
    assert!(store.table(0).scan(&[0x80], None, &mut |_, _| true).is_err());
}
