//! What compaction reclaims, and what it costs.

use super::*;

fn key(n: u64) -> Vec<u8> {
    (Prng::new(n).next_u64() >> 1).to_be_bytes().to_vec()
}

#[test]
fn waste_is_measured_in_bytes_and_reclaimed_after_a_restart() {
    for way in ["delete", "shrink", "prefix"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let large = || (0..120).map(|n| vec![0x91, n]);
        let short = (0..2000).map(|n| put(key(n), "short"));
        commit(&store, short.chain(large().map(|key| put(key, [1; 12_000]))));
        match way {
            "delete" => commit(&store, large().map(TableOp::Delete)),
            "shrink" => commit(&store, large().map(|key| put(key, "short"))),
            _ => commit(&store, [TableOp::DeletePrefix(vec![0x91])]),
        }
        let model = contents(&*store.table(0)).unwrap();
        drop(store);
        let store = open(dir.path());
        settle(&store);
        assert!(store.disk_bytes() < 100_000, "{way}: {:?}", store.stats());
        assert!(contents(&*store.table(0)).unwrap() == model);
    }
}

#[test]
fn new_keys_are_not_waste() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for run in 0..3 {
        commit(&store, (0..200).map(|n| put(key(3 * n + run), [1; 8000])));
    }
    store.settle(0);
    assert!(!store.maintain(0).unwrap());
}

#[test]
fn a_queue_leaves_no_tombstones_for_keys_that_no_file_has() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    commit(&store, (0..100).map(|n| put(key(n), "job")));
    commit(&store, (0..10_000).map(key).map(TableOp::Delete));
    assert!(contents(&*store.table(0)).unwrap().is_empty());
    assert!(store.disk_bytes() < 8000, "{:?}", store.stats());
}

#[test]
fn small_writes_pass_through_the_tiers_and_leave_the_base_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let (mut model, mut prng) = (Model::new(), Prng::new(1));
    let tables = || files::table_files(&dir.path().join("0/1")).unwrap();
    let mut base = None;
    for round in 0..110 {
        let ops = match round {
            0 => (0..300).map(|n| put(key(n), [0; 1000])).collect(),
            _ => vec![put(key(prng.below(60)), [round; 400]), TableOp::Delete(key(prng.below(60)))],
        };
        let flush = flush(0, 1, false, ops);
        apply(&mut model, &flush);
        commit(&store, flush.ops);
        settle(&store);
        if round % 25 == 3 {
            assert!(base.get_or_insert_with(tables).is_subset(&tables()), "round {round}");
            drop(store);
            store = open(dir.path());
            check_other_reads(&*store.table(0), &model);
        }
        assert!(store.stats().runs_max <= 12, "{:?}", store.stats());
        let table = store.table(0);
        assert!((0..60).map(key).all(|key| table.get(&key).unwrap().as_ref() == model.get(&key)));
    }
}

/// Writes and compacts a shard with the settings of both releases.
fn write_released_tree(dir: &Path, model: &Model) {
    use lsm_tree::{AbstractTree, Config, SequenceNumberCounter as Counter};
    let tree = Config::new(dir.join("0/1"), Counter::new(1), Counter::new(1)).open().unwrap();
    for (key, value) in model {
        tree.insert(&key[..], &value[..], 0);
    }
    tree.insert(older_data::CHECKPOINT, &keys::encode_checkpoint(Checkpoint::default())[..], 0);
    tree.flush_active_memtable(0).unwrap();
    tree.major_compact(64 << 20, 0).unwrap();
    files::write_pointer(&dir.join("0"), 1).unwrap();
}

#[test]
fn the_tables_of_a_release_are_read_whole_and_get_filters_that_need_no_io() {
    let dir = tempfile::tempdir().unwrap();
    let mut model: Model = (0..2000).map(|n| (key(n), vec![0; 40])).collect();
    model.insert(key(0), vec![0; 100_000]);
    write_released_tree(dir.path(), &model);
    let store = open(dir.path());
    check_other_reads(&*store.table(0), &model);
    settle(&store);
    check_other_reads(&*store.table(0), &model);
    drop(store);
    let store = open(dir.path());
    let (table, cached) = (store.table(0), store.stats().cache_bytes);
    let passed = (2000..12_000).filter(|n| table.may_contain(&key(*n))).count();
    assert!(passed < 200, "{passed} of 10,000 absent keys");
    assert_eq!(store.stats().cache_bytes, cached);
    assert!((180_000..250_000).contains(&table.bytes()), "{}", table.bytes());
}

#[test]
fn waste_is_estimated_from_a_partitioned_index() {
    let dir = tempfile::tempdir().unwrap();
    write_released_tree(dir.path(), &(0..2000).map(|n| (key(n), vec![0; 2500])).collect());
    let store = open(dir.path());
    commit(&store, (0..2000).map(key).filter(|key| key[0] >= 96).map(TableOp::Delete));
    let published = store.shard(0).published();
    let waste = waste::Estimator::default().estimate(published.read().unwrap().files().unwrap());
    assert!((22..=28).contains(&(100 * waste.bytes / store.disk_bytes())), "{waste:?}");
}
