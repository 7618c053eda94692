mod compaction;
mod damage;
mod long_values;
mod splices;

use super::*;
use proptest::prelude::*;
use quorate_base::Prng;
use quorate_data::table::{HEAD_BYTES, Run, TableOp};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn small() -> StoreOptions {
    StoreOptions { cache_bytes: 256 << 10, open_files_max: 8, ..StoreOptions::default() }
}

fn open(dir: &Path) -> Store {
    Store::open(dir, small()).unwrap()
}

fn contents(table: &dyn Table) -> Result<Model, quorate_data::table::TableError> {
    let mut found = Model::new();
    let mut last: Option<Vec<u8>> = None;
    table.scan(b"", None, &mut |key, value| {
        assert!(last.as_deref().is_none_or(|last| last < key), "a scan left key order");
        last = Some(key.to_vec());
        found.extend(value.map(|value| (key.to_vec(), value.to_vec())));
        true
    })?;
    Ok(found)
}

fn backwards(table: &dyn Table, from: &[u8], to: Option<&[u8]>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let scanned = table.scan_back(from, to, &mut |key, value| {
        found.extend(value.map(|value| (key.to_vec(), value.to_vec())));
        true
    });
    scanned.map(|()| found).unwrap()
}

/// Compares descending scans, heads and filters with the model.
fn check_other_reads(table: &dyn Table, model: &Model) {
    assert!(backwards(table, b"", None).iter().rev().map(|(key, value)| (key, value)).eq(model));
    let mut expected = model.iter();
    let scanned = table.scan_heads(b"", None, &mut |key, head| {
        let Some((head, len)) = head else { return true };
        let (next, value) = expected.next().unwrap();
        assert!(key == next && len == value.len() && value.starts_with(head));
        assert!(head.len() >= len.min(HEAD_BYTES) && table.may_contain(key));
        assert!(table.get_head(key).unwrap() == Some((head.to_vec(), len)));
        true
    });
    assert!(scanned.is_ok() && expected.next().is_none());
}

/// Writes and persists `ops` in shard 0.
fn commit(store: &Store, ops: impl IntoIterator<Item = TableOp>) {
    store.write(flush(0, 1, false, ops.into_iter().collect())).unwrap();
    store.persist(0).unwrap();
}

/// Does all background work of shard 0, as an idle node would.
fn settle(store: &Store) {
    while store.maintain(0).unwrap() {}
    store.persist(0).unwrap();
    store.settle(0);
    while store.maintain(0).unwrap() {}
}

fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> TableOp {
    TableOp::Put(key.as_ref().to_vec(), value.as_ref().to_vec())
}

fn flush(shard: ShardId, applied: u64, clear: bool, ops: Vec<TableOp>) -> Flush {
    Flush {
        shard,
        mark: Checkpoint { applied, term: applied / 3, keys: applied * 7 },
        clear,
        durable: false,
        ops,
    }
}

fn apply(model: &mut Model, flush: &Flush) {
    if flush.clear {
        model.clear();
    }
    let mut puts = Vec::new();
    for op in &flush.ops {
        match op {
            TableOp::Copy(_) => unreachable!("nothing is paged"),
            TableOp::Put(key, value) => puts.push((key.clone(), value.clone())),
            TableOp::Splice(key, splice) => {
                _ = model.entry(key.clone()).and_modify(|it| splice.apply(it));
            }
            TableOp::Delete(key) => drop(model.remove(key)),
            TableOp::DeleteRange(range) => model.retain(|key, _| !range.contains(key)),
            TableOp::DeletePrefix(prefix) => model.retain(|key, _| !key.starts_with(prefix)),
            TableOp::Run(run) => run.each(|key, value| match value {
                Some(value) => puts.push((key.to_vec(), value.to_vec())),
                None => drop(model.remove(key)),
            }),
        }
    }
    model.extend(puts);
}

#[derive(Clone, Debug)]
enum Step {
    Write { clear: bool, puts: Vec<(u8, u16)>, deletes: Vec<u8>, prefix: Option<u8> },
    DeleteRange { from: u8, to: u8, puts: Vec<(u8, u16)> },
    Persist,
    Maintain,
    Reopen,
    Crash,
    Drop,
    Check { from: u8, to: Option<u8> },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let write = (
        prop::bool::weighted(0.08),
        prop::collection::vec((any::<u8>(), any::<u16>()), 0..30),
        prop::collection::vec(any::<u8>(), 0..10),
        prop::option::weighted(0.3, 0u8..16),
    );
    let write = write.prop_map(|(clear, puts, deletes, prefix)| Step::Write {
        clear,
        puts,
        deletes,
        prefix,
    });
    let check = (any::<u8>(), any::<Option<u8>>()).prop_map(|(from, to)| Step::Check { from, to });
    let range =
        (any::<u8>(), 0u8..60, prop::collection::vec((any::<u8>(), any::<u16>()), 0..10)).prop_map(
            |(from, len, puts)| Step::DeleteRange { from, to: from.saturating_add(len), puts },
        );
    let step = prop_oneof![
        10 => write, 5 => Just(Step::Persist), 4 => Just(Step::Maintain), 1 => Just(Step::Reopen),
        1 => Just(Step::Crash), 1 => check, 1 => Just(Step::Drop), 3 => range,
    ];
    prop::collection::vec(step, 1..60)
}

/// Sixteen groups of keys that share a prefix; every eighth key is too long for the tree.
fn key_of(n: u8) -> Vec<u8> {
    let mut key = vec![n >> 4, 0];
    if n % 8 == 7 {
        key.extend(std::iter::repeat_n(b'x', keys::KEY_MAX));
    }
    key.push(n);
    key
}

fn ops_of(puts: &[(u8, u16)], deletes: &[u8], prefix: Option<u8>) -> Vec<TableOp> {
    let puts = puts.iter().filter(|(n, _)| Some(n >> 4) != prefix);
    let value_of = |value: u16| match value % 16 {
        // Long values, which often have chunks in common.
        0 => vec![(value % 3) as u8; usize::from(value) * 4],
        _ => vec![value as u8; usize::from(value) % 700],
    };
    let puts: BTreeMap<_, _> = puts.map(|&(n, value)| (key_of(n), value_of(value))).collect();
    // Put every other key in a run, interleaved with single puts.
    let (mut run, mut ops) = (Run::new(Vec::new()), Vec::new());
    for (at, (key, value)) in puts.into_iter().enumerate() {
        if at % 2 == 0 {
            run.put(&key, &value);
        } else {
            ops.push(put(key, value));
        }
    }
    if !run.is_empty() {
        ops.push(TableOp::Run(run.into()));
    }
    ops.extend(deletes.iter().map(|&n| TableOp::Delete(key_of(n))));
    ops.extend(prefix.map(|p| TableOp::DeletePrefix(vec![p, 0])));
    ops
}

fn run(steps: Vec<Step>) {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let (mut model, mut mark) = (Model::new(), Checkpoint::default());
    let (mut durable, mut durable_checkpoint) = (Model::new(), Checkpoint::default());
    for (i, step) in steps.into_iter().enumerate() {
        match step {
            Step::Write { clear, puts, deletes, prefix } => {
                let flush = flush(3, i as u64 + 1, clear, ops_of(&puts, &deletes, prefix));
                apply(&mut model, &flush);
                mark = flush.mark;
                store.write(flush).unwrap();
                assert!(store.unpersisted_bytes(3) > 0);
            }
            Step::DeleteRange { from, to, puts } => {
                let mut ops = ops_of(&puts, &[], None);
                ops.push(TableOp::DeleteRange(KeyRange { from: key_of(from), to: key_of(to) }));
                let flush = flush(3, i as u64 + 1, false, ops);
                apply(&mut model, &flush);
                mark = flush.mark;
                store.write(flush).unwrap();
            }
            Step::Persist => {
                assert_eq!(store.persist(3).unwrap(), mark);
                assert_eq!(store.unpersisted_bytes(3), 0);
                (durable, durable_checkpoint) = (model.clone(), mark);
            }
            Step::Maintain => drop(store.maintain(3).unwrap()),
            Step::Reopen => {
                store.persist(3).unwrap();
                (durable, durable_checkpoint) = (model.clone(), mark);
                drop(store);
                store = open(dir.path());
            }
            Step::Crash => {
                // Nothing is written on drop, so this is what a kill leaves.
                drop(store);
                store = open(dir.path());
                (model, mark) = (durable.clone(), durable_checkpoint);
            }
            Step::Drop => {
                store.drop_shard(3).unwrap();
                (model, mark) = (Model::new(), Checkpoint::default());
                (durable, durable_checkpoint) = (Model::new(), Checkpoint::default());
            }
            Step::Check { from, to } => {
                let (from, to) = (key_of(from), to.map(key_of));
                let mut found = Vec::new();
                let table = store.table(3);
                table
                    .scan(&from, to.as_deref(), &mut |key, value| {
                        found.extend(value.map(|value| (key.to_vec(), value.to_vec())));
                        true
                    })
                    .unwrap();
                let expected: Vec<_> = model
                    .iter()
                    .filter(|(key, _)| **key >= from && to.as_ref().is_none_or(|to| *key < to))
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect();
                assert_eq!(found, expected);
                assert!(backwards(&*table, &from, to.as_deref()).iter().rev().eq(&expected));
            }
        }
        let table = store.table(3);
        assert_eq!(table.mark(), mark);
        assert!(contents(&*table).unwrap() == model, "contents differ after step {i}");
        check_other_reads(&*table, &model);
        for n in 0..=255 {
            assert!(table.get(&key_of(n)).unwrap() == model.get(&key_of(n)).cloned(), "key {n}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..Default::default() })]
    #[test]
    #[ignore = "long"]
    fn any_history_equals_the_model(steps in steps()) {
        run(steps);
    }
}

#[test]
fn a_scan_stops_when_told_and_honours_its_bounds() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let table = store.table(1);
    store.write(flush(1, 1, false, (0..100u8).map(|n| put([n], [n])).collect())).unwrap();
    let scan = |from: &[u8], to: Option<&[u8]>, limit: usize| {
        let mut found = Vec::new();
        table
            .scan(from, to, &mut |key, _| {
                found.push(key[0]);
                found.len() < limit
            })
            .unwrap();
        found
    };
    assert_eq!(scan(&[10], Some(&[13]), 99), [10, 11, 12]);
    assert_eq!(scan(&[10, 0], Some(&[13, 0]), 99), [11, 12, 13]);
    assert_eq!(scan(&[98], None, 99), [98, 99]);
    assert_eq!(scan(b"", None, 2), [0, 1]);
    assert_eq!(scan(&[13], Some(&[10]), 99), [0u8; 0]);
    assert_eq!(scan(&[0xff], None, 99), [0u8; 0]);
    assert_eq!(scan(&[98], Some(&[0xff, 0xff]), 99), [98, 99]);
}

#[test]
fn a_table_estimates_the_bytes_below_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let table = store.table(1);
    let key = |place: u64| place.to_be_bytes();
    let percent = |at: u64| {
        let end = key(1_000_000);
        table.bytes_below(&key(at), &end) * 100 / table.bytes_below(&end, &end).max(1)
    };
    assert_eq!(percent(1_000_000), 0, "no estimate without files");
    let mut prng = Prng::new(7);
    for applied in 1..=20 {
        // 90% of the keys fall into 5% of the range.
        let place =
            |n: u64| if n == 0 { prng.below(1_000_000) } else { 600_000 + prng.below(50_000) };
        let places: Vec<u64> = (0..200).map(|n| n % 10).map(place).collect();
        let puts = places.into_iter().map(|place| put(key(place), [b'v'; 100])).collect();
        store.write(flush(1, applied, false, puts)).unwrap();
        store.persist(1).unwrap();
        while store.maintain(1).unwrap() {}
    }
    let told = [0, 600_000, 625_000, 650_000, 1_000_000].map(percent);
    assert_eq!((told[0], told[4]), (0, 100), "{told:?}");
    assert!(told[1] <= 10 && (45..=55).contains(&told[2]) && told[3] >= 90, "{told:?}");
}

#[test]
fn a_prefix_of_ff_bytes_and_a_cleared_shard() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let table = store.table(1);
    let ops = vec![put([1, 255], "a"), put([1, 255, 255], "b"), put([2], "c")];
    store.write(flush(1, 1, false, ops)).unwrap();
    store.persist(1).unwrap();
    store.write(flush(1, 2, false, vec![TableOp::DeletePrefix(vec![1, 255])])).unwrap();
    assert_eq!(contents(&*table).unwrap().len(), 1);
    store.write(flush(1, 3, true, vec![])).unwrap();
    assert_eq!((contents(&*table).unwrap().len(), table.mark().applied), (0, 3));
    drop(store);
    let store = open(dir.path());
    assert_eq!(contents(&*store.table(1)).unwrap().len(), 3, "the clear was not persisted");
    store.write(flush(1, 3, true, vec![])).unwrap();
    store.persist(1).unwrap();
    assert!(store.maintain(1).unwrap(), "the old generation is removed");
    drop(store);
    let store = open(dir.path());
    assert_eq!(contents(&*store.table(1)).unwrap().len(), 0);
    assert_eq!(store.table(1).mark().applied, 3);
}

#[test]
fn a_scan_under_way_survives_clear_compaction_and_drop() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for round in 0..6u64 {
        let ops = (0..500u16).map(|n| put(n.to_be_bytes(), vec![round as u8; 200])).collect();
        store.write(flush(1, round + 1, false, ops)).unwrap();
        store.persist(1).unwrap();
    }
    let mut seen = 0;
    store
        .table(1)
        .scan(b"", None, &mut |_, value| {
            assert_eq!(value, Some(&[5; 200][..]));
            if seen == 100 {
                while store.maintain(1).unwrap() {}
                store.write(flush(1, 9, true, vec![put("z", "z")])).unwrap();
                store.persist(1).unwrap();
                store.maintain(1).unwrap();
            }
            if seen == 200 {
                store.drop_shard(1).unwrap();
                assert_eq!(store.table(1).mark(), Checkpoint::default());
            }
            seen += 1;
            true
        })
        .unwrap();
    assert_eq!(seen, 500);
    assert!(store.maintain(1).unwrap());
    assert!(!store.maintain(1).unwrap());
    let left = files::list(&dir.path().join("1")).unwrap();
    assert!(left.is_empty(), "{left:?}");
    drop(store);
    assert_eq!(open(dir.path()).shards(), [0u32; 0]);
}

#[test]
#[ignore = "long"]
fn a_value_of_100_megabytes_comes_back() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut prng = Prng::new(1);
    let mut value: Vec<u8> = Vec::with_capacity(100 << 20);
    while value.len() < 100 << 20 {
        value.extend(prng.next_u64().to_le_bytes());
    }
    store
        .write(flush(1, 1, false, vec![put("a", "1"), put("big", &value), put("c", "3")]))
        .unwrap();
    assert!(store.unpersisted_bytes(1) > 100 << 20);
    store.persist(1).unwrap();
    while store.maintain(1).unwrap() {}
    drop(store);
    let store = open(dir.path());
    let table = store.table(1);
    assert!(table.get(b"big").unwrap() == Some(value));
    assert_eq!(table.get(b"c").unwrap().unwrap(), b"3");
    assert!(store.stats().cache_bytes < 1 << 20, "the value stayed in the cache");
}

#[test]
fn a_concurrent_reader_sees_whole_flushes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            let (table, done) = (store.table(1), &done);
            scope.spawn(move || {
                let mut last = 0;
                while !done.load(Ordering::Relaxed) {
                    let before = table.mark().applied;
                    let mut values = Vec::new();
                    table
                        .scan(b"", None, &mut |_, value| {
                            values.extend(
                                value.map(|value| {
                                    u64::from_le_bytes(value[..8].try_into().unwrap())
                                }),
                            );
                            true
                        })
                        .unwrap();
                    let after = table.mark().applied;
                    assert!(values.windows(2).all(|pair| pair[0] == pair[1]), "a torn flush");
                    if let Some(&value) = values.first() {
                        assert_eq!(values.len(), 300);
                        assert!(before <= value && value <= after, "{before} {value} {after}");
                        assert!(last <= value, "time ran backwards");
                        last = value;
                    }
                }
            });
        }
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                store.maintain(1).unwrap();
            }
        });
        for round in 1..400u64 {
            let value = [&round.to_le_bytes()[..], &[7; 100]].concat();
            let ops = (0..300u16).map(|n| put(n.to_be_bytes(), &value)).collect();
            store.write(flush(1, round, round.is_multiple_of(50), ops)).unwrap();
            if round % 5 == 0 {
                store.persist(1).unwrap();
            }
        }
        done.store(true, Ordering::Relaxed);
    });
}

/// Files below `dir`.
fn files_of(dir: &Path) -> Vec<PathBuf> {
    let (mut found, mut dirs) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { dirs.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    found
}

#[test]
#[ignore = "long"]
fn a_flipped_byte_is_an_error_and_never_a_wrong_answer() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new();
    {
        let store = open(dir.path());
        for round in 0..7u64 {
            let ops =
                (0..60u16).map(|n| put((n * 7 + round as u16).to_be_bytes(), [round as u8; 40]));
            let mut ops: Vec<_> = ops.collect();
            ops.push(TableOp::Delete(vec![0, 0]));
            let flush = flush(1, round + 1, false, ops);
            apply(&mut model, &flush);
            store.write(flush).unwrap();
            store.persist(1).unwrap();
            if round == 4 {
                while store.maintain(1).unwrap() {}
            }
        }
    }
    let (mut errors, mut harmless) = (0, 0);
    for path in files_of(dir.path()) {
        let whole = std::fs::read(&path).unwrap();
        // A sample of the blocks, and every byte of the structures at the end.
        let (sampled, every) = (0..whole.len(), whole.len().saturating_sub(600)..whole.len());
        for at in sampled.step_by(13).chain(every) {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            std::fs::write(&path, &bytes).unwrap();
            match read_all(dir.path()) {
                Err(_) => errors += 1,
                Ok((mark, found, gets)) => {
                    assert!(found == model, "{} byte {at}: a scan lied", path.display());
                    assert!(gets == model, "{} byte {at}: a get lied", path.display());
                    assert_eq!(mark.applied, 7, "{} byte {at}", path.display());
                    harmless += 1;
                }
            }
            // Opening must not mistake the file for a leftover and remove it.
            assert!(path.exists() || path.ends_with("pointer"), "{} is gone", path.display());
        }
        std::fs::write(&path, &whole).unwrap();
    }
    println!("{errors} flips were errors, {harmless} were harmless");
    assert!(errors > 1000);
}

type Everything = (Checkpoint, Model, Model);

fn read_all(dir: &Path) -> Result<Everything, String> {
    let store = Store::open(dir, small()).map_err(|e| e.to_string())?;
    let table = store.table(1);
    let found = contents(&*table).map_err(|e| e.to_string())?;
    let mut gets = Model::new();
    for n in 0..500u16 {
        let key = n.to_be_bytes();
        if let Some(value) = table.get(&key).map_err(|e| e.to_string())? {
            gets.insert(key.to_vec(), value);
        }
    }
    Ok((table.mark(), found, gets))
}

#[test]
fn a_truncated_or_missing_file_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    {
        let store = open(dir.path());
        store.write(flush(1, 1, false, vec![put("a", "b")])).unwrap();
        store.persist(1).unwrap();
    }
    for path in files_of(dir.path()) {
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, &whole[..whole.len().min(40) / 2]).unwrap();
        if !path.ends_with("tables/0") {
            assert_eq!(read_all(dir.path()).unwrap().1.len(), 1, "it is rebuilt");
        } else {
            assert!(read_all(dir.path()).is_err(), "{} was truncated", path.display());
            std::fs::remove_file(&path).unwrap();
            let error = read_all(dir.path()).unwrap_err();
            assert!(error.contains("damaged"), "{error}");
        }
        std::fs::write(&path, &whole).unwrap();
        assert_eq!(read_all(dir.path()).unwrap().1.len(), 1);
    }
}

#[test]
#[ignore = "long"]
fn a_shard_keeps_working_around_an_unreadable_table() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let write = |applied: u64, ops| {
        store.write(flush(1, applied, false, ops)).unwrap();
        store.persist(1).map(drop)
    };
    let key = |n: u64| [b"a", &n.to_be_bytes()[..]].concat();
    let mut applied = 0;
    // Write and compact until all data is in the last level.
    for n in 0..4 {
        applied += 1;
        write(applied, (0..100).map(|i| put(key(100 * n + i), [1; 100])).collect()).unwrap();
    }
    while store.maintain(1).unwrap() {}
    let tables = files_of(&dir.path().join("1/1/tables"));
    let [oldest, ..] = &tables[..] else { panic!("there are no tables") };
    let mut bytes = std::fs::read(oldest).unwrap();
    bytes[100] ^= 1;
    std::fs::write(oldest, bytes).unwrap();

    let table = store.table(1);
    let unreadable = (0..400).find(|n| table.get(&key(*n)).is_err()).expect("a block is damaged");
    // Compaction reads the base once the levels above match its size.
    applied += 1;
    write(applied, (0..5).map(|n| put([b'c', n], [3; 10_000])).collect()).unwrap();
    let mut damaged = 0;
    for n in 0..400 {
        applied += 1;
        write(applied, vec![put(b"b", n.to_string()), put(key(1_000 + n % 50), [2; 50])]).unwrap();
        loop {
            match store.maintain(1) {
                Ok(true) => {}
                Ok(false) => break,
                Err(StoreError::Unreadable(_)) => {
                    damaged += 1;
                    break;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
    assert!(damaged > 300, "corruption is reported every time: {damaged}");
    assert!(store.stats().runs_max < 20, "{:?}", store.stats());
    assert_eq!(table.get(b"b").unwrap().unwrap(), b"399");
    assert!(table.get(&key(unreadable)).is_err(), "the corrupt key stays unreadable");
    assert!((0..400).filter(|n| table.get(&key(*n)).is_ok()).count() > 300);
    // Corrupt data can be deleted without being read.
    applied += 1;
    write(applied, vec![TableOp::DeletePrefix(b"a".to_vec())]).unwrap();
    assert_eq!(table.get(&key(1_000)).unwrap(), None);
}

#[test]
fn the_first_failure_ends_writing_but_not_reading() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.write(flush(1, 1, false, vec![put("a", "1")])).unwrap();
    std::fs::rename(dir.path().join("1/1/tables"), dir.path().join("away")).unwrap();
    // A missing directory would be created again.
    std::fs::write(dir.path().join("1/1/tables"), "").unwrap();
    assert!(store.persist(1).is_err());
    std::fs::remove_file(dir.path().join("1/1/tables")).unwrap();
    std::fs::rename(dir.path().join("away"), dir.path().join("1/1/tables")).unwrap();
    for result in [store.persist(1).map(drop), store.write(flush(1, 2, false, vec![]))] {
        assert!(matches!(result, Err(StoreError::Stopped { .. })), "{result:?}");
    }
    assert_eq!(store.table(1).get(b"a").unwrap().unwrap(), b"1");
    store.write(flush(2, 1, false, vec![])).unwrap();
    assert_eq!(store.persist(2).unwrap().applied, 1, "other shards are unaffected");
    drop(store);
    assert_eq!(open(dir.path()).shards(), [2]);
}

const CHILD_DIR: &str = "QUORATE_STORE_TEST_CHILD";

/// Returns the child's flush for `round`: puts, deletes and an occasional clear.
fn child_flush(round: u64) -> Flush {
    let mut prng = Prng::new(round);
    let mut ops = BTreeMap::new();
    for _ in 0..prng.below(200) {
        let key = vec![prng.below(4) as u8, prng.below(256) as u8];
        let op = if prng.below(4) == 0 {
            TableOp::Delete(key.clone())
        } else {
            put(&key, vec![round as u8; prng.below(300) as usize])
        };
        ops.insert(key, op);
    }
    flush(1, round, round.is_multiple_of(37), ops.into_values().collect())
}

/// The body of the child process in the test below.
fn write_until_killed(dir: &Path) {
    let store = open(dir);
    let first = store.table(1).mark().applied + 1;
    for round in first.. {
        store.write(child_flush(round)).unwrap();
        if round % 3 == 0 {
            println!("persisted {}", store.persist(1).unwrap().applied);
        }
        store.maintain(1).unwrap();
    }
}

#[test]
#[ignore = "long"]
fn a_killed_process_leaves_a_persisted_state() {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        return write_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let mut prng = Prng::new(5);
    let (mut model, mut at) = (Model::new(), 0);
    for _ in 0..15 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "a_killed_process_leaves_a_persisted_state",
                "--ignored",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(CHILD_DIR, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stop_after = prng.below(40);
        let mut promised = 0;
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        for _ in 0..stop_after {
            let line = lines.next().unwrap().unwrap();
            if let Some((_, mark)) = line.split_once("persisted ") {
                promised = mark.parse().unwrap();
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
        for line in lines.map_while(Result::ok) {
            if let Some((_, mark)) = line.split_once("persisted ") {
                promised = mark.parse().unwrap_or(promised);
            }
        }
        let store = open(dir.path());
        let table = store.table(1);
        let mark = table.mark();
        assert!(mark.applied >= promised, "persisted {promised} but recovered {mark:?}");
        assert!(mark.applied.is_multiple_of(3) && mark.applied >= at);
        while at < mark.applied {
            at += 1;
            apply(&mut model, &child_flush(at));
        }
        assert_eq!(mark, child_checkpoint(at));
        assert!(contents(&*table).unwrap() == model, "wrong contents at checkpoint {at}");
    }
    assert!(at > 100, "the child processes made too little progress");
}

fn child_checkpoint(at: u64) -> Checkpoint {
    if at == 0 { Checkpoint::default() } else { child_flush(at).mark }
}

#[test]
#[ignore = "long"]
fn a_removed_prefix_goes_piece_by_piece_and_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let ops = (0..1000u16).map(|n| put([&[5, 0][..], &n.to_be_bytes()].concat(), "old"));
    store.write(flush(1, 1, false, ops.chain([put([4], "a"), put([6], "b")]).collect())).unwrap();
    store.persist(1).unwrap();
    let before = store.unpersisted_bytes(1);
    store.write(flush(1, 2, false, vec![TableOp::DeletePrefix(vec![5, 0])])).unwrap();
    assert!(store.unpersisted_bytes(1) - before < 2000, "a tombstone for each pair was written");
    store.write(flush(1, 3, false, vec![put([5, 0, 0, 9], "new")])).unwrap();
    store.persist(1).unwrap();
    let expected: Model = [(vec![4], "a"), (vec![5, 0, 0, 9], "new"), (vec![6], "b")]
        .map(|(key, value)| (key, value.as_bytes().to_vec()))
        .into();
    for round in 0..2000u32 {
        let table = store.table(1);
        assert_eq!(contents(&*table).unwrap(), expected);
        assert_eq!(table.get(&[5, 0, 0, 8]).unwrap(), None);
        assert_eq!(table.get(&[5, 0, 0, 9]).unwrap().unwrap(), b"new");
        drop(table);
        let changed = store.maintain(1).unwrap();
        if round.is_multiple_of(97) {
            store.persist(1).unwrap();
            drop(store);
            store = open(dir.path());
        } else if !changed {
            return;
        }
    }
    panic!("maintenance never ends");
}

#[test]
fn a_scan_reports_tombstones() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.write(flush(1, 1, false, (0..100u8).map(|n| put([5, n], [n])).collect())).unwrap();
    store.persist(1).unwrap();
    let first = |from: &[u8]| {
        let mut first = None;
        store
            .table(1)
            .scan(from, None, &mut |key, value| {
                first = Some((key.to_vec(), value.map(<[u8]>::to_vec)));
                false
            })
            .unwrap();
        first
    };
    let delete = |n: u8| TableOp::Delete(vec![5, n]);
    store.write(flush(1, 2, false, (0..20).map(delete).collect())).unwrap();
    assert_eq!(first(&[5]), Some((vec![5, 0], None)), "a tombstone in memory");
    store.persist(1).unwrap();
    assert_eq!(first(&[5, 1]), Some((vec![5, 1], None)), "a tombstone in a file");
    assert_eq!(first(&[5, 20]), Some((vec![5, 20], Some(vec![20]))));
    store.write(flush(1, 3, false, vec![TableOp::DeletePrefix(vec![5])])).unwrap();
    assert_eq!(first(&[5, 50]), Some((vec![5, 50], None)), "a range tombstone");
}

#[test]
#[ignore = "long"]
fn compactions_bound_runs_and_disk_use_and_keep_live_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let (mut model, mut prng) = (Model::new(), Prng::new(3));
    let (mut runs_most, mut disk_bytes_most) = (0, 0);
    let key = |n: u64| (n as u16).to_be_bytes().to_vec();
    for round in 0..150u64 {
        // The first round fills the base; the others change little.
        let count = if round == 0 { 3000 } else { 60 };
        let mut ops = BTreeMap::new();
        for i in 0..count {
            let n = if round == 0 { i } else { prng.below(3000) };
            let delete = round > 0 && prng.below(4) == 0;
            let op = if delete {
                TableOp::Delete(key(n))
            } else {
                put(key(n), vec![round as u8; 40 + prng.below(60) as usize])
            };
            ops.insert(n, op);
        }
        let flush = flush(1, round + 1, false, ops.into_values().collect());
        apply(&mut model, &flush);
        store.write(flush).unwrap();
        store.persist(1).unwrap();
        if round % 20 == 7 {
            drop(store);
            store = open(dir.path());
        }
        while store.maintain(1).unwrap() {}
        let stats = store.stats();
        runs_most = runs_most.max(stats.runs_max);
        disk_bytes_most = disk_bytes_most.max(stats.disk_bytes);
        assert!(contents(&*store.table(1)).unwrap() == model, "after round {round}");
    }
    let between = 5;
    assert!(runs_most > policy::RUNS_MERGE + 1, "no intermediate level was used");
    assert!(runs_most <= policy::RUNS_MERGE + between + 1, "{runs_most} runs");
    let live: usize = model.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert!(disk_bytes_most < 4 * live as u64, "{disk_bytes_most} bytes on disk for {live}");
    for n in 0..3000 {
        assert!(store.table(1).get(&key(n)).unwrap() == model.get(&key(n)).cloned(), "key {n}");
    }
}

/// A small file system in memory, unmounted when dropped.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount(megabytes: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={megabytes}m");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(dir.path())
            .output()
            .expect("this test needs mount");
        assert!(mounted.status.success(), "this test needs root, to mount a tmpfs: {mounted:?}");
        Self(dir)
    }

    /// Fills the disk until about `left` bytes are free.
    fn fill(&self, left: u64) -> PathBuf {
        let path = self.0.path().join("ballast");
        let mut file = std::fs::File::create(&path).unwrap();
        while files::free_bytes(self.0.path()).unwrap() > left {
            if std::io::Write::write_all(&mut file, &[1; 64 << 10]).is_err() {
                break;
            }
        }
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

/// Persists a run of about a megabyte whose keys overlap the other runs.
fn add_run(store: &Store, model: &mut Model, n: u64) -> Result<Checkpoint, StoreError> {
    let ops = (0..64u64).map(|key| put((key + n).to_be_bytes(), vec![n as u8; 16 << 10])).collect();
    let flush = flush(0, n, false, ops);
    apply(model, &flush);
    store.write(flush)?;
    store.persist(0)
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_leaves_the_store_unchanged() {
    let disk = SmallDisk::mount(64);
    let dir = disk.0.path().join("store");
    let store = open(&dir);
    let mut model = Model::new();
    for n in 1..=4 {
        assert_eq!(store.maintain_bytes(0), 0, "there is nothing to compact");
        add_run(&store, &mut model, n).unwrap();
    }
    let bytes = store.maintain_bytes(0);
    let written = bytes - COMPACT_RESERVE_BYTES;
    assert!((4 << 20..5 << 20).contains(&written), "{written} for four runs of a megabyte");

    // Compaction runs out of space at various points and leaves no partial output.
    let tables = || files::table_files(&dir.join("0/1")).unwrap();
    let before = tables();
    for left in [0, 100 << 10, 500 << 10, 900 << 10] {
        let ballast = disk.fill(left);
        let free = store.free_bytes().unwrap();
        let result = store.maintain(0);
        assert!(matches!(result, Err(StoreError::Full { .. })), "{left}: {result:?}");
        assert_eq!(tables(), before);
        assert!(store.free_bytes().unwrap() >= free, "{left}");
        assert!(contents(&*store.table(0)).unwrap() == model);
        std::fs::remove_file(ballast).unwrap();
    }

    // Neither does a persist.
    let ballast = disk.fill(500 << 10);
    let error = add_run(&store, &mut model, 5).unwrap_err();
    assert!(matches!(error, StoreError::Full { .. }), "{error}");
    assert_eq!(tables(), before);
    assert!(contents(&*store.table(0)).unwrap() == model, "what was written is visible");
    assert!(store.unpersisted_bytes(0) > 0);
    std::fs::remove_file(ballast).unwrap();
    assert_eq!(store.persist(0).unwrap().applied, 5);

    // Writes continue, and so does compaction once there is space.
    let ballast = disk.fill(900 << 10);
    assert!(store.maintain(0).is_err());
    let small = flush(0, 6, false, vec![put("small", "value")]);
    apply(&mut model, &small);
    store.write(small).unwrap();
    store.persist(0).unwrap();
    drop(store);
    let store = open(&dir);
    assert!(contents(&*store.table(0)).unwrap() == model);
    assert_eq!(store.table(0).mark().applied, 6);
    std::fs::remove_file(ballast).unwrap();
    assert!(store.maintain(0).unwrap());
    assert_eq!(store.maintain_bytes(0), 0);
    assert!(contents(&*store.table(0)).unwrap() == model);
    drop(store);
    assert!(contents(&*open(&dir).table(0)).unwrap() == model);
}

#[test]
#[ignore = "needs root"]
fn persists_continue_without_compactions_up_to_the_run_limit() {
    let disk = SmallDisk::mount(64);
    let dir = disk.0.path().join("store");
    let store = open(&dir);
    let mut model = Model::new();
    // Leave less free space than a compaction's reserve.
    let ballast = disk.fill(30 << 20);
    let mut runs = 0;
    let error = loop {
        match add_run(&store, &mut model, runs + 1) {
            Ok(_) => runs += 1,
            Err(error) => break error,
        }
        assert!(runs < 20, "compactions happen, or runs have no bound");
    };
    assert!(matches!(error, StoreError::Full { .. }), "{error}");
    assert!(runs > 6, "{runs}");
    assert!(contents(&*store.table(0)).unwrap() == model, "what was written is visible");
    assert!(store.unpersisted_bytes(0) > 0);
    std::fs::remove_file(ballast).unwrap();
    assert_eq!(store.persist(0).unwrap().applied, runs + 1);
    drop(store);
    assert!(contents(&*open(&dir).table(0)).unwrap() == model);
}

#[test]
#[cfg(target_os = "linux")] // It lists open files in /proc.
fn removing_an_old_generation_needs_no_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut model = Model::new();
    for n in 1..=4 {
        add_run(&store, &mut model, n).unwrap();
    }
    assert!(store.maintain_bytes(0) > 0);
    assert!(contents(&*store.table(0)).unwrap() == model);
    // A deleted file uses disk space until it is closed.
    let is_ours = |file: &std::fs::DirEntry| {
        std::fs::read_link(file.path()).is_ok_and(|path| path.starts_with(dir.path()))
    };
    let open_files =
        || std::fs::read_dir("/proc/self/fd").unwrap().flatten().filter(is_ours).count();
    assert!(open_files() > 0);
    store.write(flush(0, 5, true, Vec::new())).unwrap();
    store.persist(0).unwrap();
    assert_eq!(store.maintain_bytes(0), 0);
    assert!(store.maintain(0).unwrap());
    assert_eq!(files::list(&dir.path().join("0")).unwrap().len(), 2, "the pointer and one tree");
    assert_eq!(open_files(), 0);
}

#[test]
#[ignore = "needs root"]
fn low_disk_space_triggers_compaction_of_deleted_pairs() {
    let disk = SmallDisk::mount(64);
    let store = open(&disk.0.path().join("store"));
    let mut model = Model::new();
    add_run(&store, &mut model, 1).unwrap();
    let removed = model.keys().take(40).cloned().map(TableOp::Delete).collect();
    let removal = flush(0, 2, false, removed);
    apply(&mut model, &removal);
    store.write(removal).unwrap();
    store.persist(0).unwrap();
    assert!(!store.maintain(0).unwrap(), "space is not low yet");
    disk.fill(40 << 20);
    let before = store.disk_bytes();
    while store.maintain(0).unwrap() {}
    assert!(store.disk_bytes() < before / 2, "{} of {before}", store.disk_bytes());
    assert!(contents(&*store.table(0)).unwrap() == model);
}

#[test]
#[ignore = "needs root"]
fn creating_a_table_on_a_full_disk_can_be_retried() {
    let disk = SmallDisk::mount(4);
    let dir = disk.0.path().join("store");
    let store = open(&dir);
    store.write(flush(0, 1, false, vec![put("a", "1")])).unwrap();
    store.persist(0).unwrap();
    let ballast = disk.fill(0);
    for (shard, clear) in [(0, true), (1, false)] {
        let error = store.make_ready(shard, clear).unwrap_err();
        assert!(matches!(error, StoreError::Full { .. }), "{error}");
    }
    assert_eq!(contents(&*store.table(0)).unwrap().len(), 1);
    std::fs::remove_file(ballast).unwrap();
    for (shard, clear) in [(0, true), (1, false)] {
        store.make_ready(shard, clear).unwrap();
        store.write(flush(shard, 2, clear, vec![put("b", "2")])).unwrap();
        store.persist(shard).unwrap();
    }
    drop(store);
    assert_eq!(contents(&*open(&dir).table(0)).unwrap(), [(b"b".to_vec(), b"2".to_vec())].into());
}

#[test]
#[ignore = "long"]
fn an_emptied_cache_holds_no_blocks_and_takes_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { cache_bytes: 4 << 20, ..small() };
    let store = Store::open(dir.path(), options).unwrap();
    let ops = (0..50_000).map(|n| put(format!("key:{n}"), [7; 100])).collect();
    store.write(flush(0, 1, false, ops)).unwrap();
    store.persist(0).unwrap();
    for _ in 0..3 {
        assert_eq!(contents(&*store.table(0)).unwrap().len(), 50_000);
        assert!(store.stats().cache_bytes > 3 << 20, "{:?}", store.stats());
        store.empty_cache();
        assert!(store.stats().cache_bytes < 100 << 10, "{:?}", store.stats());
    }
}

fn has_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| has_secret(&entry.unwrap().path())),
        Err(_) => std::fs::read(path).unwrap().windows(6).any(|bytes| bytes == b"secret"),
    }
}

#[test]
fn a_rewrite_wipes_removed_pairs_under_load_once_their_readers_are_gone() {
    for way in ["prefix", "keys", "clear", "drop"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let keys = || (0..20).map(|n| format!("p{n}secret").into_bytes());
        let puts = keys().zip(0..).map(|(key, n)| put(key, "secret".repeat(1 + n % 2 * 3000)));
        store.write(flush(0, 1, false, puts.collect())).unwrap();
        store.persist(0).unwrap();
        let reader = store.table(0).snapshot();
        match way {
            "prefix" => store.write(flush(0, 2, false, vec![TableOp::DeletePrefix(b"p".into())])),
            "keys" => store.write(flush(0, 2, false, keys().map(TableOp::Delete).collect())),
            "clear" => store.write(flush(0, 2, true, Vec::new())),
            _ => store.drop_shard(0),
        }
        .unwrap();
        assert_eq!(store.begin_rewrite(), [0]);
        let step = |applied| {
            while store.maintain(0).unwrap() {}
            store.persist(0).unwrap();
            store.write(flush(0, applied, false, vec![put("other", "kept")])).unwrap();
            store.advance_rewrite(0).unwrap()
        };
        assert!(!(3..7).any(step) && has_secret(dir.path()), "{way}");
        assert!(store.awaits_readers(0));
        drop(reader);
        assert!(step(7) && !has_secret(dir.path()), "{way}");
        assert!(!store.awaits_readers(0));
        drop(store);
        let kept = Model::from([(b"other".to_vec(), b"kept".to_vec())]);
        assert_eq!(contents(&*open(dir.path()).table(0)).unwrap(), kept, "{way}");
    }
}
