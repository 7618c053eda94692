//! Reads and changes of parts of long values.

use super::*;
use quorate_base::Prng;
use quorate_data::table::Splice;

fn write(store: &Store, op: TableOp) {
    let mark = Checkpoint { applied: 1, term: 1, keys: 1 };
    store.write(Flush { shard: 0, mark, clear: false, durable: false, ops: vec![op] }).unwrap();
}

#[test]
fn a_spliced_value_equals_its_model_through_restarts() {
    for (seed, key, len) in [(1, vec![1], 100_000), (2, vec![2], 500), (3, vec![3; 40_000], 20_000)]
    {
        let (dir, mut prng) = (tempfile::tempdir().unwrap(), Prng::new(seed));
        let mut below = |bound: usize| prng.below(bound as u64) as usize;
        let (mut store, mut model, mut old_header_bytes) = (open(dir.path()), vec![7; len], 18);
        write(&store, TableOp::Put(key.clone(), model.clone()));
        for step in 0..60 {
            let body_bytes = model.len() - old_header_bytes + [0, 0, 1, below(40_000)][below(4)];
            let parts =
                vec![(below(130), vec![step; 9]), (140 + below(body_bytes), vec![step; 3_000])];
            let splice = Splice {
                old_header_bytes,
                header: vec![step; [10, 18][below(2)]],
                body_bytes,
                parts,
            };
            splice.apply(&mut model);
            old_header_bytes = splice.header.len();
            write(&store, TableOp::Splice(key.clone(), Box::new(splice)));
            match below(10) {
                0 => write(&store, TableOp::Put(key.clone(), model.clone())),
                1 => {
                    store.persist(0).unwrap();
                    while store.maintain(0).unwrap() {}
                    drop(store);
                    store = open(dir.path());
                }
                _ => {}
            }
            let (table, from) = (store.table(0), below(model.len()));
            assert!(table.get(&key).unwrap().unwrap() == model, "seed {seed}, step {step}");
            assert!(
                table.get_part(&key, from..from + 20_000).unwrap()
                    == model[from..model.len().min(from + 20_000)]
            );
        }
    }
}

#[test]
fn a_new_header_and_one_byte_write_one_chunk() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write(&store, TableOp::Put(vec![1], vec![7; 1_000_010]));
    store.persist(0).unwrap();
    let splice = Splice {
        old_header_bytes: 10,
        header: vec![1; 18],
        body_bytes: 1_000_000,
        parts: vec![(500_000, vec![1])],
    };
    write(&store, TableOp::Splice(vec![1], Box::new(splice)));
    assert!(store.unpersisted_bytes(0) < 20_000);
}
