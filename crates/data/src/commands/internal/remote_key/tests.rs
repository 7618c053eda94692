//! Speculative execution leaves no trace, and its effects can be applied later.

use super::*;
use crate::table::Flush;
use crate::testing::{Dump, Harness, dump, open};

/// Commands on the key `k`, whatever it holds; `N` is some number.
const LINES: &[&str] = &[
    "LPUSH k N N",
    "RPUSH k N N N N N",
    "LPOP k",
    "RPOP k 3",
    "LTRIM k 2 -3",
    "LREM k 0 N",
    "LSET k 0 N",
    "LLEN k",
    "LRANGE k 0 3",
    "LMOVE k k LEFT RIGHT",
    "DEL k",
    "DEL k",
    "SET k N",
    "SET k N PX 100000",
    "APPEND k N",
    "SETRANGE k 5 N",
    "INCR k",
    "GET k",
    "HSET k N N a N",
    "HDEL k N a",
    "HINCRBY k a 3",
    "HGETALL k",
    "HSETEX k PX 20 FIELDS 2 a N N N",
    "SADD k N N N",
    "SREM k N N",
    "ZADD k N a N b N N",
    "ZPOPMIN k",
    "ZREMRANGEBYRANK k 1 -2",
    "ZINCRBY k N a",
    "ZRANGE k 0 -1 WITHSCORES",
    "XADD k * f N",
    "XADD k MAXLEN 3 * f N",
    "XTRIM k MAXLEN 1",
    "XGROUP CREATE k g 0",
    "XREADGROUP GROUP g c COUNT 2 STREAMS k >",
    "XLEN k",
    "PEXPIRE k 500",
    "PERSIST k",
    "PTTL k",
    "EXPIRE k -1",
    "RENAME k k",
];

fn draw(prng: &mut Prng) -> Vec<Vec<u8>> {
    let line = LINES[prng.below(LINES.len() as u64) as usize];
    let word = |word: &str| match word {
        "N" => prng.below(12).to_string().into_bytes(),
        word => word.as_bytes().to_vec(),
    };
    line.split(' ').map(word).collect()
}

fn slices(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// Dumps the shard without history-dependent numbers.
fn content(h: &mut Harness) -> Dump {
    let mut all = dump(h.db.shard(0));
    for entry in &mut all.entries {
        entry.version = 0;
        if let Some(coll) = &mut entry.coll {
            coll.0 = 0;
        }
    }
    all
}

/// The effects of commands on `k`, and their replies.
fn try_on(h: &mut Harness, commands: &[Vec<Vec<u8>>]) -> (Vec<u8>, Vec<u8>) {
    let (now, seed) = (h.now.to_string(), b"5");
    let commands: Vec<_> =
        commands.iter().map(|args| encode(&slices(args), Proto::Resp2)).collect();
    let mut args = vec![&b"keys|try"[..], b"k", b"0", now.as_bytes(), seed];
    args.extend(commands.iter().map(Vec::as_slice));
    h.db.pin(Some(0));
    let reply = h.run_args(&args);
    h.db.pin(None);
    let start = reply.iter().position(|&byte| byte == b'\n').unwrap() + 1;
    let mut reader = Reader::new(&reply[start..reply.len() - 2]);
    assert_eq!((reader.u64(), reader.u8()), (Some(h.now), Some(REMOTE)));
    let (_preview, effects) = (reader.bytes().unwrap(), reader.bytes().unwrap().to_vec());
    let replies: Vec<u8> = std::iter::from_fn(|| reader.bytes()).flatten().copied().collect();
    (effects, replies)
}

fn apply(h: &mut Harness, flush: &Flush) {
    h.tables[0].apply(flush);
    h.db.shard(0).flushed(flush.mark);
}

#[test]
#[ignore = "long"]
fn what_is_tried_leaves_no_trace_and_can_be_made_true() {
    for seed in 0..300 {
        let mut prng = Prng::new(seed);
        let (mut h, mut twin) = (Harness::with_replica(1), Harness::new(1));
        for step in 0..60 {
            (h.now, twin.now) = (h.now + 7, h.now + 7);
            match prng.below(8) {
                0 if h.db.shard(0).is_building_flush() => {
                    if let Some(flush) = h.db.shard(0).build_flush(prng.below(5) as usize + 1) {
                        apply(&mut h, &flush);
                    }
                }
                0 => {
                    let applied = h.index - 1;
                    h.db.shard(0).begin_flush(applied, 1);
                }
                1 if !h.db.shard(0).is_flushing() => h.db.shard(0).unload(),
                1..4 => {
                    let args = draw(&mut prng);
                    assert_eq!(h.run_args(&slices(&args)), twin.run_args(&slices(&args)));
                }
                _ => {
                    let commands: Vec<_> = (0..=prng.below(6)).map(|_| draw(&mut prng)).collect();
                    // What has expired goes first.
                    h.run("GET k");
                    let before = dump(h.db.shard(0));
                    if prng.below(2) == 0 {
                        h.db.shard(0).unload();
                    }
                    let (effects, replies) = try_on(&mut h, &commands);
                    assert!(h.batches[0].is_empty(), "seed {seed}, step {step}");
                    assert_eq!(
                        dump(h.db.shard(0)),
                        before,
                        "seed {seed}, step {step}: {commands:?}"
                    );
                    if prng.below(2) == 0 {
                        continue;
                    }
                    let done: Vec<u8> =
                        commands.iter().flat_map(|args| twin.run_args(&slices(args))).collect();
                    assert_eq!(replies.escape_ascii().to_string(), done.escape_ascii().to_string());
                    if !effects.is_empty() {
                        h.db.pin(Some(0));
                        assert_eq!(h.run_args(&[b"keys|adopt", &effects]), b"+OK\r\n");
                        h.db.pin(None);
                    }
                    assert_eq!(content(&mut h), content(&mut twin), "seed {seed}: {commands:?}");
                }
            }
        }
        h.check_replica();
        while h.db.shard(0).is_building_flush() {
            if let Some(flush) = h.db.shard(0).build_flush(9) {
                apply(&mut h, &flush);
            }
        }
        let flush = {
            let applied = h.index - 1;
            h.db.shard(0).flush_now(applied, 1)
        };
        apply(&mut h, &flush);
        assert_eq!(dump(open(&h.tables).shard(0)), dump(h.db.shard(0)), "seed {seed}");
    }
}

#[test]
fn only_what_is_small_is_copied_whole() {
    let mut h = Harness::new(1);
    for n in 0..3_000 {
        h.run(&format!("RPUSH k {n}"));
    }
    h.db.pin(Some(0));
    let mut ask = |max: &str| {
        let reply = h.run_args(&[b"keys|try", b"k", max.as_bytes()]);
        let start = reply.iter().position(|&byte| byte == b'\n').unwrap() + 1;
        (reply[start + 8], reply.len())
    };
    assert!(matches!(ask("1000000"), (WHOLE, 10_000..)));
    assert!(matches!(ask("1000"), (REMOTE, 100..2_000)));
}

#[test]
fn nothing_but_commands_on_that_key_is_tried() {
    let mut h = Harness::new(1);
    h.db.pin(Some(0));
    for line in ["GET a", "MGET k a", "FLUSHALL", "DBSIZE", "nothing k", "SORT k BY a*", "PING"] {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let command = encode(&args, Proto::Resp2);
        let reply = h.run_args(&[b"keys|try", b"k", b"0", b"5", b"5", &command]);
        assert!(reply.starts_with(b"-ERR invalid"), "{line}");
    }
}
