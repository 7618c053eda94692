//! Long histories, as while a replica is away.

use super::super::Comparison;
use super::super::amount::ADDITIONS;
use super::members::{catch_up, write};
use super::replicas::Replica;
use crate::keyspace::flush::HISTORY_PREFIX;
use crate::table::TableOp;

#[test]
fn sums_of_both_sides_take_linear_work_and_converge() {
    const COUNT: usize = 400;
    for line in ["ZINCRBY k 0.# m", "INCRBYFLOAT k 100.#", "HINCRBYFLOAT k f 100.#", "INCRBY k #"] {
        let mut replicas = [0, 1].map(|me| Replica::new(me, 3));
        let [a, b] = &mut replicas;
        for n in 1..=COUNT {
            write(a, &line.replace('#', &n.to_string()));
            write(b, &line.replace('#', &(n * 7_919).to_string()));
        }
        b.flush();
        ADDITIONS.set(0);
        catch_up(a, b);
        catch_up(b, a);
        assert_eq!(ADDITIONS.get(), 2 * COUNT, "{line}");
        assert!(!line.starts_with('Z') || a.views() != b.views(), "the order must matter");
        let digests = a.keyspace().digests(0, 0, 10).unwrap();
        assert_eq!(b.keyspace().compare(&digests), Ok(Comparison::Same));
        for _ in 0..2 {
            b.flush();
            b.crash();
            // The record and the elements are read first.
            for _ in 0..3 {
                assert!(!a.keyspace().compact_stable(100) && !b.keyspace().compact_stable(100));
                crate::testing::fetch(b.keyspace(), 100);
            }
            assert_eq!(a.views(), b.views(), "{line}");
        }
    }
}

#[test]
fn flushes_write_a_growing_history_in_linear_space() {
    for line in ["SADD k #", "RPUSH k #", "INCRBY k #"] {
        let [small, large] = [8, 80].map(|flushes| {
            let [mut a, mut b] = [0, 1].map(|me| Replica::new(me, 2));
            let mut bytes = 0;
            for flush in 0..flushes {
                (0..10).for_each(|n| {
                    drop(write(&mut a, &line.replace('#', &format!("1{flush:02}{n}"))));
                });
                bytes += a.flush().ops.iter().map(history_bytes).sum::<usize>();
            }
            // Whatever the stored history lacks would be lost to this DEL.
            a.crash();
            let before = a.views();
            assert!(a.receive(&b.execute(&["SET k 0", "DEL k"], false).unwrap()));
            assert_eq!(a.views(), before, "{line}");
            bytes
        });
        assert!(large < 25 * small, "{line}: {small} and {large} bytes");
    }
}

fn history_bytes(op: &TableOp) -> usize {
    match op {
        TableOp::Put(key, value) if key.starts_with(HISTORY_PREFIX) => value.len(),
        _ => 0,
    }
}
