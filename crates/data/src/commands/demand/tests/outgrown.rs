//! Values that are much larger than the memory.

use super::*;
use crate::keyspace::export::each_key;
use crate::rdb::{Item, RdbReader, RdbWriter};
use crate::testing::open;

impl Cold {
    pub(super) fn empty_memory(&mut self) {
        self.flush();
        let keyspace = self.harness.db.shard(0);
        while keyspace.age_pins() {}
        // The second pass takes the page counts.
        (0..2).for_each(|_| keyspace.unload());
    }

    pub(super) fn loaded_elements(&mut self) -> usize {
        self.harness
            .db
            .shard(0)
            .index
            .iter()
            .filter_map(Entry::coll)
            .map(|it| it.elements().len())
            .sum()
    }
}

/// The same data in a table and in memory, with consumer groups and TTLs.
pub(super) fn pair() -> (Cold, Harness) {
    let [mut cold, mut warm] = [(); 2].map(|()| {
        let mut it = stored(true);
        let lines = "XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 300 STREAMS x >; HEXPIRE h \
                     99 FIELDS 2 f7 f900; EXPIRE l 99; EXPIRE z 99; SADD t m5 m1500 other; RPUSH \
                     names h";
        examples::commands(lines).for_each(|line| drop(it.run(line)));
        it
    });
    cold.empty_memory();
    assert!(warm.harness.db.shard(0).load_some(usize::MAX).unwrap());
    (cold, warm.harness)
}

#[test]
fn commands_with_short_replies_load_few_elements() {
    let (mut cold, mut warm) = pair();
    let lines = "ZRANGEBYSCORE z -inf 5 LIMIT 0 1; ZRANGEBYSCORE z 9 +inf LIMIT 900 2; ZCOUNT z 3 \
                 1900; ZRANK z m1500; ZREVRANK z m9; ZREMRANGEBYSCORE z 700 703; ZRANDMEMBER z 3; \
                 ZINTER 2 z t; GEOADD z 1 1 m; SPOP s 3; SINTER s t; SDIFF t s; HRANDFIELD h 2; \
                 SORT names GET *->f8 ALPHA; LREM l 1 3; LREM l 0 1500; LREM l -1 absent; LPOS l \
                 1200; LPOS l 9 MAXLEN 1900; LINSERT l AFTER 999 x; LINDEX l 900; XINFO GROUPS x; \
                 XPENDING x g; XINFO CONSUMERS x g; XINFO STREAM x FULL COUNT 2; STRLEN h; LTRIM \
                 l 1000 1009; ZREMRANGEBYSCORE z 4 1995; RENAME t s; SETBIT k 99999 0; EXPIRE k \
                 99; APPEND k x; GETRANGE k -9 -1";
    for line in examples::commands(lines) {
        cold.harness.share_randomness(&mut warm, &words(line));
        while cold.request(&words(line)) != Wait::No {
            fetch(cold.harness.db.shard(0), 100);
        }
        assert!(cold.loaded_elements() < 40, "{line}");
        assert_eq!(cold.run(line), warm.run(line), "{line}");
        assert!(cold.harness.db.loaded(b"k").is_none_or(|it| it.bytes() < 100), "{line}");
        cold.empty_memory();
    }
    for line in [
        "LRANGE l 0 -1",
        "OBJECT ENCODING l",
        "TTL l",
        "DUMP z",
        "ZSCORE z m1999",
        "TTL z",
        "GET k",
    ] {
        assert_eq!(cold.run(line), warm.run(line), "{line}");
    }
}

#[test]
#[ignore = "long"]
fn a_stream_that_is_trimmed_to_little_keeps_its_groups_and_reads_no_dropped_entry() {
    for line in [
        "XTRIM x MAXLEN 5",
        "XTRIM x MINID 1-1990",
        "XADD x MAXLEN ~ 9 LIMIT 0 2 f v",
        "XTRIM x MAXLEN 0",
    ] {
        let (mut cold, mut warm) = pair();
        for line in (5..300).map(|n| format!("XACK x g 1-{n}")) {
            assert_eq!(cold.run(&line), warm.run(&line));
        }
        cold.empty_memory();
        cold.harness.run_and_undo(&[&words(line)]);
        assert!(cold.loaded_elements() < 40, "{line}");
        for line in [line, "XINFO STREAM x FULL COUNT 0"] {
            assert_eq!(cold.run(line), warm.run(line), "{line}");
            cold.empty_memory();
        }
    }
}

#[test]
fn after_one_scan_a_rank_takes_a_few_reads_despite_writes() {
    let mut cold = stored(true);
    cold.run("ZCOUNT z -inf +inf");
    for n in 1..20 {
        cold.run(&format!("ZREM z m{}", 9 * n));
        let line = format!("ZRANK z m{}", 1_000 + 40 * n);
        for _ in 0..4 {
            cold.request(&words(&line));
            fetch(cold.harness.db.shard(0), 10);
        }
        assert_eq!(cold.request(&words(&line)), Wait::No);
        cold.harness.check(&line, &format!(":{}|", 1_000 + 39 * n));
    }
}

#[test]
fn a_string_that_is_written_without_a_pause_is_unloaded_in_part() {
    let (mut cold, mut warm) = pair();
    for line in ["GET k", "APPEND k x", "EXPIRE k 99", "SETRANGE k 30000 y", "SETBIT k 9 1"] {
        assert_eq!(cold.run(line), warm.run(line));
    }
    cold.harness.db.shard(0).unload();
    assert!(cold.harness.db.shard(0).held_bytes() < 200);
    cold.empty_memory();
    assert_eq!(cold.run("GET k"), warm.run("GET k"));
}

#[test]
fn a_replica_reads_the_end_of_a_string_before_it_grows() {
    let (mut cold, mut warm) = pair();
    [&mut cold.harness, &mut warm].into_iter().for_each(|it| it.check("STRLEN k", ":20000|"));
    cold.harness.tables[0].damage();
    warm.run("SETRANGE k 30000 x");
    assert!(cold.harness.db.shard(0).replay(warm.index - 1, &warm.batches[0]).is_err());
}

#[test]
fn short_requests_do_not_undo_the_reads_of_a_transaction() {
    let mut cold = stored(true);
    let lines = ["GETRANGE k 0 99", "GETRANGE k 500 599", "GETRANGE k 900 999"];
    let is_served = (0..5).any(|_| {
        let wait = lines.map(|line| cold.request(&words(line)));
        cold.request(&words("STRLEN k"));
        fetch(cold.harness.db.shard(0), 100);
        wait == [Wait::No; 3]
    });
    assert!(is_served);
}

#[test]
fn spop_draws_from_the_whole_set() {
    let mut cold = stored(true);
    let drawn = String::from_iter((0..200).map(|_| cold.run("SPOP s")));
    assert!((80..140).contains(&drawn.matches("m1").count()) && drawn.contains("m9"), "{drawn}");
}

#[test]
fn a_forgotten_cursor_resumes_its_scan() {
    let (mut cold, mut warm) = pair();
    let line =
        format!("HSCAN h {} COUNT 2", warm.run("HSCAN h 0 COUNT 1500").split('|').nth(2).unwrap());
    assert_eq!(cold.run(&line), warm.run(&line));
    assert!(cold.loaded_elements() < 40);
}

#[test]
fn an_export_in_pages_restores_to_the_same_values() {
    let ((cold, mut warm), mut restored) = (pair(), harness());
    let (mut writer, mut file) = (RdbWriter::new(&[]), Vec::new());
    let mut drain = |writer: &mut RdbWriter| {
        // The pending list is written in one piece.
        assert!(writer.len() < 15_000);
        file.extend(writer.take());
        true
    };
    each_key(&cold.harness.tables[0], 0, &mut |entry, stored| {
        writer.stored_key(0, (entry, stored), &mut drain).is_ok()
    })
    .unwrap();
    assert!(writer.has_field_ttls());
    file[..9].copy_from_slice(crate::rdb::FIELD_TTL_MAGIC);
    let mut reader = RdbReader::new(usize::MAX);
    reader.feed(&[file, writer.finish()].concat());
    while let Some(Item::Key { name, value, .. }) = reader.next_item().unwrap() {
        let mut payload = Vec::new();
        value.put_payload(&mut payload);
        assert_eq!(restored.run_args(&[b"RESTORE", name, b"0", &payload]), b"+OK\r\n");
        assert!(restored.run_args(&[b"DUMP", name]) == warm.run_args(&[b"DUMP", name]), "{name:?}");
    }
    assert_eq!(restored.run("DBSIZE"), warm.run("DBSIZE"));
}

#[test]
fn the_size_of_a_cache_follows_every_change() {
    let commands = "SET a# @@@; SET a# #; DEL a#; APPEND a# @; HSET b# f# @; HSET b# f# #; HDEL \
                    b# f#; DEL b#; RPUSH c? @ @ @; LPOP c?; SET b# #; RENAME a# b#; ZADD d? # m#; \
                    ZPOPMIN d?; DEL c?";
    for seed in 0..6 {
        let (prng, mut cold) = (&mut Prng::new(seed), Cold::new(true));
        for step in 0..1_500 {
            // Odd seeds begin the scan in the middle of the load.
            cold.harness.db.shard(0).measure_cache(step >= 700 * (seed % 2));
            cold.harness.run(&draw(prng, commands));
            cold.churn(prng);
        }
        cold.empty_memory();
        let mut reopened = open(&cold.harness.tables);
        while !reopened.shard(0).measure_cache(true) {
            fetch(reopened.shard(0), 9);
        }
        let [size, scanned] =
            [&mut cold.harness.db, &mut reopened].map(|it| it.shard(0).data_bytes().unwrap());
        assert!(size.abs_diff(scanned) <= scanned / 50, "seed {seed}: {size}, not {scanned}");
    }
}

#[test]
fn field_ttls_are_dropped_alike_from_pages_and_from_memory() {
    let (cold, mut warm) = pair();
    for now in [0, u64::MAX] {
        let [mut paged, mut whole] = [(); 2].map(|()| RdbWriter::new(&[]));
        [&mut paged, &mut whole].into_iter().for_each(|it| it.drop_field_ttls(now));
        each_key(&cold.harness.tables[0], 0, &mut |entry, stored| {
            entry.coll().and_then(crate::types::hash::earliest).is_none() || {
                whole.key(0, warm.db.entry(entry.key()).unwrap().unwrap());
                paged.stored_key(0, (entry, stored), &mut |_| true).is_ok()
            }
        })
        .unwrap();
        assert_eq!((paged.has_field_ttls(), paged.dropped_field_ttls() > 0), (false, now == 0));
        assert!(paged.finish() == whole.finish());
    }
}
