//! Values that are stored in chunks.

use super::*;
use chunks::CHUNK_BYTES;

fn long(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

#[test]
fn values_grow_and_shrink_across_chunk_boundaries() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let full = HEAD_BYTES + 10 * CHUNK_BYTES;
    for len in [CHUNK_BYTES, CHUNK_BYTES + 1, full, full + 1, full - 1, 0, full] {
        let model: Model = [1, 7, 15].map(|n| (key_of(n), long(len))).into();
        let pinned = store.table(0).snapshot();
        let before = contents(&*pinned).unwrap();
        commit(&store, model.iter().map(|(key, value)| put(key, value)));
        settle(&store);
        assert!(contents(&*store.table(0)).unwrap() == model, "{len}");
        check_other_reads(&*store.table(0), &model);
        check_other_reads(&*pinned, &before);
    }
}

#[test]
fn heads_are_read_without_their_values() {
    let dir = tempfile::tempdir().unwrap();
    commit(&open(dir.path()), (0..10).map(|n| put([n], long(100_000))));
    let store = Store::open(dir.path(), StoreOptions::default()).unwrap();
    assert_eq!(store.table(0).get_head(&[3]).unwrap(), Some((long(HEAD_BYTES), 100_000)));
    store.table(0).scan_heads(b"", None, &mut |_, _| true).unwrap();
    assert!(store.stats().cache_bytes < 24 << 10, "{:?}", store.stats());
}

#[test]
fn only_changed_chunks_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut value = long(1 << 20);
    commit(&open(dir.path()), [put("bitmap", &value)]);
    let store = open(dir.path());
    let before = store.disk_bytes();
    (value[2], value[700_000]) = (255, 255);
    commit(&store, [put("bitmap", &value)]);
    assert!(store.disk_bytes() - before < 18 << 10 && store.written_bytes() < 18 << 10);
    assert!(store.table(0).get(b"bitmap").unwrap() == Some(value));
}

#[test]
fn chunks_are_deleted_with_their_head_after_a_restart() {
    for way in ["delete", "short", "shorter", "prefix", "hidden"] {
        let dir = tempfile::tempdir().unwrap();
        let keys = || (0..6).map(|n| vec![1, n]);
        commit(&open(dir.path()), keys().map(|key| put(key, vec![7; 250_000])));
        let store = open(dir.path());
        if matches!(way, "prefix" | "hidden") {
            commit(&store, [TableOp::DeletePrefix(vec![1])]);
        }
        match way {
            "delete" => commit(&store, keys().map(TableOp::Delete)),
            "short" | "hidden" => commit(&store, keys().map(|key| put(key, "short"))),
            "shorter" => commit(&store, keys().map(|key| put(key, [7; 20_000]))),
            _ => {}
        }
        settle(&store);
        let live: usize = contents(&*store.table(0)).unwrap().values().map(Vec::len).sum();
        assert!(store.disk_bytes() < live as u64 + 10_000, "{way}: {:?}", store.stats());
    }
}
