//! A shard that keeps being unloaded must behave like one in memory, without reading on its thread.

mod outgrown;
mod paged;

use super::*;
use crate::commands::all;
use crate::keyspace::fetching::Fetched;
use crate::keyspace::summary::SUMMARY_PREFIX;
use crate::table::TableOp;
use crate::testing::{Harness, dump, examples, fetch};
use quorate_base::Prng;

const KEYS: [&str; 8] = ["k", "h", "l", "s", "z", "e", "g", "x"];

/// A rename and its rollback must remember that a key is absent.
const RENAME_COMMANDS: &str = "SADD t m#; RENAME t u; RENAME u t; DEL u; EXISTS t u; SCARD t";

/// Consumer groups reach their rarer states only in a load of their own.
const GROUP_COMMANDS: &str = "
    XADD x 0-* f #; XADD x 0-* f #; XADD x 0-* f #; XADD x 0-* f #; XDEL x 0-#; XINFO STREAM x
    XGROUP CREATE x g 0; XGROUP SETID x g 0-#; XGROUP CREATE x h 0; XGROUP DESTROY x h
    XGROUP CREATECONSUMER x g e; XGROUP DELCONSUMER x g e; XINFO CONSUMERS x g; XACK x g 0-# 0-#
    XREADGROUP GROUP g c COUNT # STREAMS x >; XREADGROUP GROUP g d COUNT 3 STREAMS x x > >
    XREADGROUP GROUP h c COUNT 4 STREAMS x >; XREADGROUP GROUP g d COUNT 2 STREAMS x x > 0-#
    XREADGROUP GROUP g c COUNT 3 STREAMS x 0-#; XCLAIM x g e # 0-# 0-# FORCE
    XAUTOCLAIM x g d #0 0-# COUNT 1; XPENDING x g 0-# 0-# ?; XPENDING x g 0-# 0-# 3 c
    XPENDING x g IDLE #0 - + ?; XPENDING x g IDLE # (0-# + 2 d; XPENDING x h; XINFO GROUPS x
    XINFO STREAM x FULL COUNT 2; XGROUP DESTROY x";

/// A shard whose reads complete late, while it flushes and unloads.
struct Cold {
    harness: Harness,
    in_flight: Vec<Fetched>,
    tickets: u64,
    has_summaries: bool,
}

fn harness() -> Harness {
    let mut harness = Harness::new(1);
    let it = &mut harness.settings;
    (it.hash_max_listpack_entries, it.set_max_listpack_entries, it.zset_max_listpack_entries) =
        (3, 3, 3);
    it.stream_node_max_entries = 3;
    harness
}

fn spec(args: &[&[u8]]) -> &'static Spec {
    all().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(args[0])).unwrap()
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split_whitespace().map(str::as_bytes).collect()
}

impl Cold {
    fn new(has_summaries: bool) -> Self {
        Self { harness: harness(), in_flight: Vec::new(), tickets: 0, has_summaries }
    }

    fn flush(&mut self) {
        let keyspace = self.harness.db.shard(0);
        let mut flush = keyspace.flush_now(self.harness.index - 1, 1);
        // As an older release would.
        flush.ops.retain(|op| {
            self.has_summaries || !matches!(op, TableOp::Put(key, _) if key[0] == SUMMARY_PREFIX)
        });
        self.harness.tables[0].apply(&flush);
        keyspace.flushed(flush.mark);
    }

    fn churn(&mut self, prng: &mut Prng) {
        let keyspace = self.harness.db.shard(0);
        match prng.below(8) {
            0 => self.flush(),
            1 | 2 => keyspace.unload(),
            3 => _ = keyspace.age_pins(),
            4 | 5 => {
                self.tickets += 1;
                self.in_flight
                    .push(keyspace.take_fetch(self.tickets, 3, 1 + prng.below(9) as usize).read());
            }
            _ => self.in_flight.drain(..).rev().for_each(|it| keyspace.apply_fetched(it)),
        }
    }

    fn request(&mut self, args: &[&[u8]]) -> Wait {
        let Harness { db, settings, .. } = &mut self.harness;
        let wait = request(db, spec(args), args, settings, Execution::Alone).0;
        key_positions(spec(args), args)
            .iter()
            .for_each(|at| set_pinned(db, args[*at], wait != Wait::No));
        wait
    }

    fn run(&mut self, line: &str) -> String {
        while self.request(&words(line)) != Wait::No {
            fetch(self.harness.db.shard(0), 100);
        }
        self.harness.run(line)
    }
}

/// The `cold` templates of all commands.
fn all_commands() -> String {
    Vec::from_iter(examples::all().iter().flat_map(|entry| &entry.cold).copied()).join(";")
}

/// Those that use one key, which then reaches its rarer states.
fn commands_on(key: &str) -> String {
    Vec::from_iter(all_commands().split(';').filter(|it| it.split(' ').any(|word| word == key)))
        .join(";")
}

/// `#` is a number, `?` an index from either end, and `@` a long string.
fn draw(prng: &mut Prng, commands: &str) -> String {
    let all = Vec::from_iter(commands.trim().split([';', '\n']));
    let template = all[prng.below(all.len() as u64) as usize];
    let expand = |c| match c {
        '#' => prng.below(30).to_string(),
        '?' => (prng.below(16) as i64 - 8).to_string(),
        '@' => prng.below(10).to_string().repeat(200),
        c => c.to_string(),
    };
    template.trim().chars().map(expand).collect()
}

fn compare(seed: u64, commands: &str) {
    let (prng, mut warm) = (&mut Prng::new(seed), harness());
    let (mut leader, mut follower) = (Cold::new(true), Cold::new(!seed.is_multiple_of(3)));
    for step in 0..900 {
        let (line, other) = (draw(prng, commands), draw(prng, commands));
        let (args, context) = (words(&line), format!("seed {seed}, step {step}: {line}"));
        (0..3).for_each(|_| [&mut leader, &mut follower].into_iter().for_each(|it| it.churn(prng)));
        warm.now += 1;
        leader.harness.now = warm.now;
        leader.harness.db.shard(0).measure_cache(true);
        leader.harness.db.shard(0).begin_batch(warm.index, warm.now);
        // Its reads are overtaken by the next commands.
        leader.request(&words(&other));
        if prng.below(20) == 0 {
            warm.run_and_undo(&[]);
            leader.harness.run_and_undo(&[&args, &words(&other)]);
        } else {
            let is_prefetched = prng.below(4) > 0;
            while is_prefetched && leader.request(&args) != Wait::No {
                leader.churn(prng);
            }
            leader.harness.share_randomness(&mut warm, &args);
            let reads = leader.harness.tables[0].reads();
            assert_eq!(leader.harness.run(&line), warm.run(&line), "{context}");
            assert!(
                !is_prefetched || leader.harness.tables[0].reads() == reads,
                "{context} read the table"
            );
        }
        assert_eq!(leader.harness.batches, warm.batches, "{context}");
        let is_prefetched = prng.below(4) > 0;
        while is_prefetched
            && follower.harness.db.shard(0).request_for_replay(&warm.batches[0]) != Wait::No
        {
            follower.churn(prng);
        }
        let reads = follower.harness.tables[0].reads();
        follower.harness.db.shard(0).replay(warm.index - 1, &warm.batches[0]).expect(&context);
        assert!(
            !is_prefetched || follower.harness.tables[0].reads() == reads,
            "{context}: replay read the table"
        );
        follower.harness.index = warm.index;
        if prng.below(60) == 0 {
            std::mem::swap(&mut leader, &mut follower);
        }
    }
    for mut cold in [leader, follower] {
        assert_eq!(cold.harness.db.shard(0).take_damage(), None, "seed {seed}");
        assert!(cold.harness.db.shard(0).load_some(usize::MAX).unwrap());
        assert_eq!(dump(cold.harness.db.shard(0)), dump(warm.db.shard(0)), "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn cold_shards_answer_and_log_like_resident_ones() {
    (0..25).for_each(|seed| compare(seed, &all_commands()));
    (0..3).for_each(|seed| compare(seed, RENAME_COMMANDS));
    (0..5).for_each(|seed| compare(seed, GROUP_COMMANDS));
}

#[test]
#[ignore = "long"]
fn each_type_does_so_in_a_load_of_its_own() {
    for key in KEYS {
        (0..3).for_each(|seed| compare(seed, &commands_on(key)));
    }
}

#[test]
fn the_examples_of_every_command_reply_alike_on_unloaded_keys() {
    for script in examples::all().iter().flat_map(|entry| &entry.calls) {
        let (mut warm, mut cold) = (harness(), Cold::new(true));
        for line in examples::setup().chain(examples::commands(script)) {
            cold.harness.share_randomness(&mut warm, &words(line));
            let [expected, reply] =
                [&mut warm, &mut cold.harness].map(|it| examples::run(it, line));
            match words(line)[0] {
                // Any key is right, and sizes depend on how a value was built.
                b"RANDOMKEY" | b"MEMORY" => assert_eq!(reply[..1], expected[..1], "{script}"),
                _ => assert_eq!(reply, expected, "{script}"),
            }
            cold.flush();
            cold.harness.db.shard(0).unload();
        }
        assert_eq!(dump(cold.harness.db.shard(0)), dump(warm.db.shard(0)), "{script}");
    }
}

#[test]
#[ignore = "long"]
fn cold_shards_do_so_for_many_seeds() {
    for key in KEYS {
        (3..60).for_each(|seed| compare(seed, &commands_on(key)));
    }
    (25..350).for_each(|seed| compare(seed, &all_commands()));
    (5..150).for_each(|seed| compare(seed, GROUP_COMMANDS));
}

#[test]
fn listings_stay_exact_while_their_keys_change_and_leave_memory() {
    let lines = [
        "KEYS n1*",
        "KEYS *",
        "SCAN 0 COUNT 100",
        "SORT l BY n* LIMIT 1 3 GET n1*",
        "SORT l GET n*",
    ];
    let (prng, mut warm, mut cold) = (&mut Prng::new(1), harness(), Cold::new(true));
    [&mut warm, &mut cold.harness]
        .into_iter()
        .for_each(|it| it.check("RPUSH l 1 2 3 4 5 6", ":6|"));
    for line in lines.into_iter().chain(["RANDOMKEY"]).cycle().take(600) {
        for is_first in std::iter::once(true).chain(std::iter::repeat(false)) {
            if !is_first && cold.request(&words(line)) == Wait::No {
                break;
            }
            let change =
                ["SET n# #", "SET n# # PX 9", "DEL n#", "RENAME n# n1#"][prng.below(4) as usize];
            let change = change.replace('#', &prng.below(20).to_string());
            warm.now += 1;
            cold.harness.now = warm.now;
            assert_eq!(cold.harness.run(&change), warm.run(&change));
            (0..3).for_each(|_| cold.churn(prng));
        }
        let (reads, reply) = (cold.harness.tables[0].reads(), cold.harness.run(line));
        assert_eq!(cold.harness.tables[0].reads(), reads, "{line} read the table");
        match line {
            "RANDOMKEY" => {
                warm.check(&format!("EXISTS {}", reply.split('|').nth(1).unwrap()), ":1|");
            }
            _ => assert_eq!(reply, warm.run(line), "{line}"),
        }
    }
}

#[test]
fn randomkey_finds_the_one_live_key_among_expired_ones_without_reading() {
    let mut cold = Cold::new(true);
    (0..2_000).for_each(|n| cold.harness.check(&format!("SET {n} 1 PX 5"), "+OK|"));
    cold.harness.now += 9;
    cold.harness.check("SET live 1", "+OK|");
    cold.flush();
    cold.harness.db.shard(0).unload();
    let reads = cold.harness.tables[0].reads();
    (0..5).for_each(|_| assert_eq!(cold.run("RANDOMKEY"), "$4|live|"));
    assert_eq!([cold.run("DEL live"), cold.run("RANDOMKEY")], [":1|", "$-1|"]);
    assert_eq!(cold.harness.tables[0].reads(), reads);
}

/// Collections of 2,000 elements and a long string, all only in the table.
fn stored(has_summaries: bool) -> Cold {
    let mut cold = Cold::new(has_summaries);
    for n in 0..2_000 {
        for line in [
            "HSET h f# v",
            "SADD s m#",
            "RPUSH l #",
            "ZADD z # m#",
            "XADD x 1-# f v",
            "APPEND k 0123456789",
        ] {
            cold.harness.run(&line.replace('#', &n.to_string()));
        }
    }
    cold.flush();
    cold.harness.db.shard(0).unload();
    cold
}

#[test]
fn a_command_loads_only_what_it_touches() {
    let mut cold = stored(true);
    let lines = "HLEN h; HGET h f7; HSET h f8 w; SADD s new; LPOP l; RPUSH l x; LINDEX l -2; ZADD z 5 m9; ZPOPMAX z; \
                 ZRANGE z 0 1; XADD x MAXLEN 2000 2-0 f v; XLEN x; EXISTS k; TTL k; TYPE k; SCAN 0";
    for line in lines.split("; ") {
        cold.run(line);
        assert!(cold.harness.db.shard(0).held_bytes() < 5_000, "{line}");
    }
}

#[test]
fn a_collection_of_an_older_release_is_counted_once_without_being_loaded() {
    let mut cold = stored(false);
    cold.has_summaries = true;
    for bytes_max in [5_000, 500] {
        assert!(cold.run("HLEN h").contains("2000"));
        assert!(cold.harness.db.shard(0).held_bytes() < bytes_max);
        cold.flush();
        while cold.harness.db.shard(0).age_pins() {}
        cold.harness.db.shard(0).unload();
    }
    cold.run("DEL h");
    cold.flush();
    assert!(cold.harness.tables[0].pairs().iter().all(|(key, _)| key[0] != SUMMARY_PREFIX));
}

#[test]
fn what_exceeds_the_process_limit_is_refused_and_the_collection_stays_usable() {
    let mut cold = stored(true);
    cold.harness.settings.load_bytes_max = 30_000;
    for line in ["HGETALL h", "LRANGE l 0 -1", "XRANGE x - +", "SMEMBERS s"] {
        assert!(cold.run(line).contains("OOM this command needs more"), "{line}");
    }
    cold.run("SPOP s 2");
    assert!(cold.run("SCARD s").contains("1998"));
    assert!(cold.run("HSCAN h 0 COUNT 1").contains("f0"));
    assert!(
        cold.run("HSCAN h 12345 COUNT 1").contains("f0"),
        "a cursor without its element restarts"
    );
    assert!(cold.run("RESTORE h 0 x REPLACE").contains("payload"));
}

#[test]
fn a_command_of_a_distributed_transaction_loads_only_what_it_touches() {
    let (mut cold, mut warm) = (stored(true), stored(true));
    assert!(warm.harness.db.shard(0).load_some(usize::MAX).unwrap());
    for line in ["RPOP l", "LPUSH l x", "HSET h f8 w", "SREM s m7", "ZADD z 1 m9", "DEL l"] {
        let (key, command) =
            (words(line)[1], remote_key::encode(&words(line), quorate_resp::Proto::Resp2));
        let [ours, theirs] = [&mut cold, &mut warm].map(|it| {
            it.harness.db.pin(Some(0));
            let reply = it.harness.run_args(&[b"keys|try", key, b"100", b"5", b"5", &command]);
            let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 10;
            let mut reader = quorate_base::codec::Reader::new(&reply[start..]);
            reader.bytes().expect("a preview");
            // Only the size, which follows, tells whether the value is in memory.
            [(); 3].map(|()| reader.bytes().expect("effects, a reply and failures").to_vec())
        });
        assert_eq!(ours, theirs, "{line}");
    }
    cold.harness.db.shard(0).foresee_new_sets(&words("MSETNX h 1")).unwrap();
    assert!(cold.harness.db.shard(0).held_bytes() < 5_000);
    let [ours, theirs] = [cold, warm].map(|mut it| dump(it.harness.db.shard(0)));
    assert_eq!(ours, theirs);
}

#[test]
fn the_undo_log_reads_no_elements_that_others_imply() {
    let mut cold = stored(true);
    (0..100).for_each(|n| drop(cold.run(&format!("HEXPIRE h 1{n:03} FIELDS 1 f{n}"))));
    cold.flush();
    cold.harness.db.shard(0).unload();
    for line in
        ["HDEL h f70", "HEXPIRE h 9 FIELDS 1 f80", "ZPOPMAX z 3", "ZREM z m700", "ZINCRBY z 1 m900"]
    {
        while cold.request(&words(line)) != Wait::No {
            fetch(cold.harness.db.shard(0), 100);
        }
        let reads = cold.harness.tables[0].reads();
        cold.harness.run_and_undo(&[&words(line)]);
        assert_eq!(cold.harness.tables[0].reads(), reads, "{line}");
    }
    assert_eq!(cold.run("ZMSCORE z m1999 m700 m900"), "*3|$4|1999|$3|700|$3|900|");
    assert_eq!(cold.run("ZRANK z m1999"), ":1999|");
}

#[test]
fn a_rollback_restores_collections_that_were_never_loaded() {
    let (mut cold, mut untouched) = (stored(true), stored(true));
    cold.harness.settings.load_bytes_max = 30_000;
    let lines =
        ["HDEL h f1", "DEL h", "SET s 1", "LTRIM l 1 0", "EXPIRE z 0", "FLUSHALL", "SET h 1"];
    for count in 1..=lines.len() {
        let lines = Vec::from_iter(lines[..count].iter().map(|line| words(line)));
        cold.harness.run_and_undo(&Vec::from_iter(lines.iter().map(Vec::as_slice)));
        assert!(cold.harness.db.shard(0).held_bytes() < 10_000, "{count}");
    }
    cold.flush();
    cold.harness.db.shard(0).unload();
    assert_eq!(dump(cold.harness.db.shard(0)), dump(untouched.harness.db.shard(0)));
}

#[test]
fn a_collection_is_unloaded_although_its_reads_keep_missing() {
    let mut cold = stored(true);
    for n in 0..1_000 {
        cold.run(&format!("HGET h f{n}"));
        assert_eq!(cold.request(&words(&format!("HGET h f{}", n + 1))), Wait::Brief);
        cold.harness.db.shard(0).unload();
        assert!(cold.harness.db.shard(0).held_bytes() < 2_000, "after {n} fields");
    }
    cold.run("LRANGE l 0 500");
    cold.harness.db.shard(0).unload();
    assert!(cold.harness.db.shard(0).held_bytes() < 2_000, "a page was served");
}

#[test]
fn a_new_ttl_does_not_restart_a_recount() {
    let mut cold = stored(false);
    for ticket in 1..5 {
        cold.request(&words("HLEN h"));
        let fetched = cold.harness.db.shard(0).take_fetch(ticket, 1, 10).read();
        cold.harness.run("EXPIRE h 100");
        cold.harness.db.shard(0).apply_fetched(fetched);
    }
    assert_eq!(cold.request(&words("HLEN h")), Wait::No);
    cold.harness.check("HLEN h", ":2000|");
}

#[test]
fn a_false_positive_of_the_filter_is_not_removed() {
    let mut cold = stored(true);
    cold.run("HLEN h");
    let (place, keyspace) = cold.harness.db.at(b"h");
    keyspace.is_demand_loaded = true;
    let coll = keyspace.index.get(place, b"h").and_then(Entry::coll).unwrap();
    assert!(keyspace.may_store(place, coll, b"absent"));
    keyspace.open(place, b"h", Kind::Hash).unwrap().remove_named(b"absent");
    cold.harness.check("HLEN h", ":2000|");
}

#[test]
fn the_commands_on_a_remote_key_share_their_reads() {
    for (key, line) in [("h", "HGET h f#"), ("x", "XRANGE x 1-# 1-#")] {
        let mut cold = stored(true);
        let encode = |n: usize| {
            remote_key::encode(
                &words(&line.replace('#', &(2 * n).to_string())),
                quorate_resp::Proto::Resp2,
            )
        };
        let (commands, head) =
            (Vec::from_iter((0..900).map(encode)), format!("keys|try {key} 100 5 5"));
        let args =
            Vec::from_iter(words(&head).into_iter().chain(commands.iter().map(Vec::as_slice)));
        let Harness { db, settings, .. } = &mut cold.harness;
        // The record, and the elements.
        for is_loaded in [false, false, true] {
            let wait = request(db, &remote_key::TRY, &args, settings, Execution::Final).0;
            assert_eq!(wait == Wait::No, is_loaded, "{line}");
            fetch(db.shard(0), 2_000);
        }
    }
}

#[test]
fn a_collection_is_measured_before_its_first_elements_get_it_refused() {
    for (rest, fits) in [(1, true), (900, false)] {
        let mut cold = Cold::new(true);
        cold.harness.settings.load_bytes_max = 400_000;
        (0..1_000).for_each(|n| {
            drop(cold.run(&format!("RPUSH l {}", "x".repeat(if n < 110 { 900 } else { rest }))));
        });
        cold.flush();
        cold.harness.db.shard(0).unload();
        assert_eq!(cold.run("COPY l m") == ":1|", fits);
        assert!(fits || cold.harness.db.shard(0).held_bytes() < 150_000);
    }
}

#[test]
fn a_pending_list_that_cannot_fit_can_be_drained() {
    let mut cold = stored(true);
    cold.harness.run("XGROUP CREATE x g 0");
    cold.harness.run("XREADGROUP GROUP g c COUNT 1990 STREAMS x >");
    cold.flush();
    cold.harness.db.shard(0).unload();
    cold.harness.settings.load_bytes_max = 30_000;
    for (line, expected) in [
        ("XACK x g 1-0 1-900 1-1995", ":2|"),
        ("XPENDING x g - +", "syntax"),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS x >", "1-1990"),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS x 1-899", "1-901"),
        ("XAUTOCLAIM x g d 0 1-500 COUNT 1", "1-501"),
        ("XPENDING x g - + 5 d", "1-500"),
        ("XGROUP DELCONSUMER x g d", ":1|"),
        ("XGROUP CREATE x h 0", "OK"),
        ("XGROUP DESTROY x h", ":1|"),
    ] {
        assert!(cold.run(line).contains(expected), "{line}");
        assert!(cold.harness.db.shard(0).held_bytes() < 5_000, "{line}");
    }
}

#[test]
fn memory_usage_is_estimated_from_a_sample() {
    let (mut cold, mut warm) = (stored(true), stored(true));
    assert!(warm.harness.db.shard(0).load_some(usize::MAX).unwrap());
    for key in ["h", "s", "l", "z", "x", "k"] {
        let [estimate, size] = [&mut cold, &mut warm].map(|it| {
            it.run(&format!("MEMORY USAGE {key}"))
                .trim_matches(|c: char| !c.is_ascii_digit())
                .parse::<usize>()
                .unwrap()
        });
        assert!((size / 2..size * 2).contains(&estimate), "{key}: {estimate} of {size}");
    }
    assert!(cold.harness.db.shard(0).held_bytes() < 40_000);
}
