//! Corrupt log entries and table records must cause errors, never panics.

use super::{Harness, MemoryTable, dump, open};
use crate::keyspace::effects::ReplayError;
use crate::table::TableOp;
use quorate_base::Prng;

/// Values of all types, and every kind of change to them.
const LINES: &[&str] = &[
    "SET string abc",
    "APPEND string def",
    "SETRANGE string 2 x",
    "SET goes 1 PX 100000",
    "PERSIST goes",
    "EXPIRE string 1000",
    "HSET hash a 1 b 2",
    "HDEL hash a",
    "SADD set a b c",
    "SREM set a",
    "ZADD zset 1 a 2 b -0 c",
    "ZINCRBY zset 3 a",
    "RPUSH list a b c d",
    "LINSERT list BEFORE c x",
    "LINSERT list BEFORE c y",
    "LPOP list",
    "XADD stream 1-1 f v g w",
    "XADD stream 2-1 f v",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group me COUNT 1 STREAMS stream >",
    "RENAME set other",
    "SADD set z",
    "DEL goes",
    "SREM set z",
    "RPUSH other:list a",
    "COPY list other:list REPLACE",
];

/// Commands that read and change all of those values.
const USES: &[&str] = &[
    "GET string",
    "APPEND string x",
    "HGETALL hash",
    "SMEMBERS other",
    "ZRANGE zset 0 -1 WITHSCORES",
    "ZRANK zset b",
    "ZADD zset 5 c",
    "LRANGE list 0 -1",
    "LINSERT list BEFORE x z",
    "LPUSH list first",
    "LPOP other:list",
    "XRANGE stream - +",
    "XPENDING stream group - + 10",
    "XACK stream group 1-1",
    "XADD stream 3-1 f v",
    "XINFO STREAM stream FULL",
    "DEL string hash set other zset list stream",
    "DBSIZE",
    "FLUSHALL",
];

/// The entries of a log, and the harness that made them.
fn log() -> (Vec<Vec<u8>>, Harness) {
    let mut h = Harness::new(1);
    let mut entries = Vec::new();
    for line in LINES {
        let reply = h.run(line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        entries.push(std::mem::take(&mut h.batches[0]));
    }
    (entries, h)
}

/// Replays entries on a table and, if that succeeds, runs `USES`.
fn replay_and_use(table: &MemoryTable, entries: &[Vec<u8>]) -> Result<(), ReplayError> {
    let mut h = Harness::new(1);
    h.db = open(std::slice::from_ref(table));
    for (index, entry) in (1..).zip(entries) {
        h.db.shard(0).replay(index, entry)?;
    }
    h.index = 1_000;
    USES.iter().for_each(|line| drop(h.run(line)));
    Ok(())
}

#[test]
fn entries_that_do_not_fit_each_other_are_refused_where_they_cannot_be_replayed() {
    let (entries, _) = log();
    let mut refused = 0;
    for left_out in 0..entries.len() {
        for twice in 0..entries.len() {
            let mut entries = entries.clone();
            let again = entries[twice].clone();
            entries.push(again);
            entries.remove(left_out);
            refused += usize::from(replay_and_use(&MemoryTable::default(), &entries).is_err());
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn entries_with_another_byte_are_replayed_or_refused() {
    let (entries, _) = log();
    let (mut prng, mut refused) = (Prng::new(1), 0);
    for _ in 0..4_000 {
        let mut h = Harness::new(1);
        let at = prng.below(entries.len() as u64) as usize;
        for (index, entry) in (1..).zip(&entries) {
            let mut entry = entry.clone();
            if index == at as u64 + 1 {
                let byte = prng.below(entry.len() as u64) as usize;
                entry[byte] = prng.next_u64() as u8;
            }
            if h.db.shard(0).replay(index, &entry).is_err() {
                refused += 1;
                break;
            }
        }
    }
    assert!(refused > 400, "{refused}");
}

#[test]
fn records_with_another_byte_are_read_or_refused_and_that_is_remembered() {
    let (_, mut h) = log();
    let flush = h.db.shard(0).flush_now(h.index - 1, 1);
    let table = MemoryTable::default();
    table.apply(&flush);
    let pairs = table.pairs();
    let (mut prng, mut refused) = (Prng::new(2), 0);
    for _ in 0..2_000 {
        let (key, mut value) = pairs[prng.below(pairs.len() as u64) as usize].clone();
        if value.is_empty() {
            continue;
        }
        let byte = prng.below(value.len() as u64) as usize;
        value[byte] = prng.next_u64() as u8;
        let table = MemoryTable::default();
        table.apply(&flush);
        let ops = vec![TableOp::Put(key, value)];
        table.apply(&crate::table::Flush {
            shard: 0,
            mark: flush.mark,
            clear: false,
            durable: false,
            ops,
        });
        let mut db = open(&[table]);
        let keyspace = db.shard(0);
        let loaded = keyspace.load_requests().is_ok() && keyspace.load_some(usize::MAX).is_ok();
        assert_eq!(keyspace.take_damage().is_none(), loaded);
        assert!(keyspace.take_damage().is_none(), "it was asked for");
        if loaded {
            dump(keyspace);
        }
        refused += usize::from(!loaded);
    }
    assert!(refused > 100, "{refused}");
}
