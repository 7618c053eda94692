//! Collections that are renamed, copied, trimmed and intersected in pages.

use super::*;
use crate::keyspace::Keyspace;
use crate::keyspace::flush::{ELEMENT, split_key};
use crate::table::{Flush, Table};
use crate::testing::open;

/// Each load names its keys `a`, `b` and `c`.
const LOADS: [&str; 5] = [
    "RPUSH a # # # #; LPUSH a @; RPUSH b # #; LPOP a; RPOP b; LSET a ? x; LTRIM a 2 -2; LTRIM b 0 #
     LTRIM c ? -1; LRANGE a 0 -1; LRANGE c ? -1; LINDEX b ?; LLEN c; OBJECT ENCODING a",
    "ZADD a # m# # m# # m#; ZADD b # m# # m#; ZINCRBY a # m#; ZREM a m#; ZREMRANGEBYRANK a ? ?
     ZREMRANGEBYSCORE a 1# 2#; ZREMRANGEBYSCORE b -inf 4; ZSCORE a m#; ZSCORE b m#; ZRANK c m#
     ZRANGE a 0 -1 WITHSCORES; ZCARD a; ZINTER 2 a b WITHSCORES; ZDIFF 2 a c; ZINTERCARD 2 b a",
    "SADD a m# m# m# m#; SADD b m# m# m#; SREM a m#; SREM c m#; SISMEMBER b m#; SCARD a; SMEMBERS c
     SINTER a b; SDIFF a b c; SINTERCARD 2 a b LIMIT 9; SINTERSTORE c a b; ZINTER 2 a b",
    "HSET a f# # f# @; HSET b f# #; HDEL a f#; HPEXPIRE a #9 FIELDS 1 f#; HGET b f#; HLEN c; HGETALL a",
    "XADD a * f #; XADD a * f #; XADD a * f @; XADD a MAXLEN 9 * f #; XADD a MAXLEN ~ 4 * f #
     XTRIM b MAXLEN ?; XTRIM a MAXLEN ~ 6 LIMIT 4; XGROUP CREATE a g 0; XGROUP CREATE a h 0
     XREADGROUP GROUP g c COUNT 3 STREAMS a >; XREADGROUP GROUP h d STREAMS a >; XGROUP DESTROY a g
     XINFO STREAM a FULL; XINFO STREAM c; XRANGE b - +",
];

const MOVES: &str =
    "COPY a b REPLACE; COPY b c REPLACE; RENAME c a; RENAME b c; RENAMENX a b; COPY c a
    DEL c; PEXPIRE b #99; PTTL c";

/// A replica whose flushes take many steps.
struct Replica {
    cold: Cold,
    flush: Option<Flush>,
    is_written: bool,
}

impl Replica {
    fn new() -> Self {
        let mut cold = Cold::new(true);
        cold.harness.settings.paged_bytes = 0..usize::MAX;
        Self { cold, flush: None, is_written: false }
    }

    fn keyspace(&mut self) -> &mut Keyspace {
        self.cold.harness.db.shard(0)
    }

    fn step_flush(&mut self) {
        let Harness { db, tables, index, .. } = &mut self.cold.harness;
        let keyspace = db.shard(0);
        match &mut self.flush {
            None if keyspace.is_flushing() => self.flush = keyspace.build_flush(3),
            None => keyspace.begin_flush(*index - 1, 1),
            Some(flush) if std::mem::take(&mut self.is_written) => {
                keyspace.flushed(flush.mark);
                self.flush = None;
            }
            Some(flush) => {
                let page = flush.take_page().unwrap();
                tables[0].apply(page.as_ref().unwrap_or(flush));
                self.is_written = page.is_none();
            }
        }
    }

    fn churn(&mut self, prng: &mut Prng, log: &[Vec<u8>]) {
        match prng.below(40) {
            0 => self.restart(log),
            1..6 => self.keyspace().unload(),
            6..9 => _ = self.keyspace().age_pins(),
            9..12 => _ = self.keyspace().load_some(50).unwrap(),
            _ => self.step_flush(),
        }
    }

    fn follow(&mut self, leader: &Self, log: &mut Vec<Vec<u8>>) {
        let Harness { batches, index, .. } = &leader.cold.harness;
        log.push(batches[0].clone());
        self.keyspace().replay(index - 1, &batches[0]).unwrap();
        self.cold.harness.index = *index;
    }

    /// Replay is interrupted by a flush, which may change what earlier pages were copied from.
    fn restart(&mut self, log: &[Vec<u8>]) {
        self.cold.harness.db = open(&self.cold.harness.tables);
        (self.flush, self.is_written) = (None, false);
        self.keyspace().load_requests().unwrap();
        let applied = self.keyspace().durable().applied;
        for (index, batch) in (1..).zip(log).skip(applied as usize) {
            self.keyspace().replay(index, batch).unwrap();
            self.cold.harness.index = index + 1;
            if index % 7 == 0 {
                self.cold.flush();
            }
        }
    }

    fn stored(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        while self.keyspace().is_flushing() {
            self.step_flush();
        }
        self.cold.flush();
        let table: Box<dyn Table> = self.keyspace().table_snapshot();
        let mut pairs = crate::table::read_pairs(&*table, b"", None, usize::MAX).unwrap().0;
        pairs.retain(|(key, _)| split_key(key).is_some_and(|it| it.1 == ELEMENT));
        pairs
    }
}

/// Returns the number of changes that were logged in fewer bytes.
fn compare_paged(seed: u64, load: &str) -> usize {
    let (prng, mut plain, mut log, mut shorter) = (&mut Prng::new(seed), harness(), Vec::new(), 0);
    let [mut leader, mut follower] = [(); 2].map(|()| Replica::new());
    for step in 0..500 {
        let commands = if prng.below(5) == 0 { MOVES } else { load };
        let (line, undone) = (draw(prng, commands), draw(prng, MOVES));
        let line = if prng.below(300) == 0 { "FLUSHALL".into() } else { line };
        let context = format!("seed {seed}, step {step}: {line}");
        for replica in [&mut leader, &mut follower] {
            (0..prng.below(4)).for_each(|_| replica.churn(prng, &log));
        }
        plain.now += 1;
        leader.cold.harness.now = plain.now;
        if prng.below(10) == 0 {
            plain.run_and_undo(&[]);
            leader.cold.harness.run_and_undo(&[&words(&undone), &words(&line)]);
        } else if prng.below(10) == 0 && line != "FLUSHALL" {
            let both = [&mut plain, &mut leader.cold.harness];
            let ids = both.map(|it| it.prepare(&[&words(&undone), &words(&line)]));
            follower.follow(&leader, &mut log);
            plain.settle(&ids[0], true);
            leader.cold.harness.settle(&ids[1], true);
        } else if prng.below(2) == 0 {
            assert_eq!(leader.cold.run(&line), plain.run(&line), "{context}");
        } else {
            assert_eq!(leader.cold.harness.run(&line), plain.run(&line), "{context}");
        }
        follower.follow(&leader, &mut log);
        shorter += usize::from(leader.cold.harness.batches[0].len() < plain.batches[0].len());
        if prng.below(60) == 0 {
            std::mem::swap(&mut leader, &mut follower);
        }
    }
    let elements =
        Vec::from_iter(plain.db.shard(0).index.iter().filter_map(Entry::coll).map(Coll::len));
    let stored = leader.stored();
    assert_eq!(stored.len(), elements.iter().sum(), "seed {seed}: no page is left over");
    assert_eq!(stored, follower.stored(), "seed {seed}");
    assert_eq!(dump(leader.keyspace()), dump(follower.keyspace()), "seed {seed}");
    assert_eq!((leader.keyspace().take_damage(), follower.keyspace().take_damage()), (None, None));
    shorter
}

#[test]
fn paged_commands_reply_alike_through_flushes_rollbacks_and_restarts() {
    for load in LOADS {
        assert!((0..3).map(|seed| compare_paged(seed, load)).sum::<usize>() > 10, "{load}");
    }
}

#[test]
#[ignore = "long"]
fn paged_commands_do_so_for_many_seeds() {
    for load in LOADS {
        (3..60).for_each(|seed| _ = compare_paged(seed, load));
    }
}

#[test]
fn paged_commands_load_few_elements() {
    let (mut cold, mut warm) = outgrown::pair();
    cold.harness.settings.paged_bytes = 300..usize::MAX;
    let lines = "COPY h h2; RENAME s s2; RENAMENX z z2; SINTERCARD 2 s2 z; ZINTERCARD 2 z2 s2; \
                 ZDIFF 2 z2 s2; LTRIM l 700 -700; ZREMRANGEBYSCORE z2 500 1000; XTRIM x MAXLEN 1200; \
                 XGROUP DESTROY x g";
    for line in examples::commands(lines) {
        assert_eq!(cold.run(line), warm.run(line), "{line}");
        assert!(cold.loaded_elements() < 250 && cold.harness.batches[0].len() < 200, "{line}");
        cold.empty_memory();
    }
    for line in
        ["HGETALL h2", "HTTL h2 FIELDS 1 f7", "DUMP l", "TTL l", "DUMP z2", "XINFO STREAM x FULL"]
    {
        assert_eq!(cold.run(line), warm.run(line), "{line}");
    }
}

#[test]
fn an_unreadable_collection_is_not_renamed() {
    let mut cold = stored(true);
    cold.harness.settings.paged_bytes = 0..usize::MAX;
    let (place, keyspace) = cold.harness.db.at(b"s");
    let generation = keyspace.fetch(place, b"s").unwrap().unwrap().coll().unwrap().generation;
    keyspace.unload();
    let key = crate::keyspace::flush::element_key(place, generation, b"m1500");
    cold.harness.tables[0].damage_range(crate::table::KeyRange::of(&key));
    assert!(cold.harness.run("RENAME s t").starts_with('-'));
    assert!(cold.harness.batches[0].is_empty());
}

#[test]
fn a_large_value_in_memory_does_not_count_against_other_keys() {
    for line in ["EXISTS big h", "SMOVE big s 1", "SINTERCARD 2 big t", "RENAME big k"] {
        let (mut cold, mut warm) = outgrown::pair();
        for harness in [&mut cold.harness, &mut warm] {
            (0..100)
                .for_each(|n| drop(harness.run(&format!("SADD big {n} {n}{}", "p".repeat(1_000)))));
        }
        let settings = &mut cold.harness.settings;
        (settings.load_bytes_max, settings.paged_bytes) = (80_000, 20_000..usize::MAX);
        assert_eq!(cold.run(line), warm.run(line), "{line}");
    }
}
