//! Generates the table of merge rules in `docs/eventual.md` by running each example. Regenerate it
//! with `QUORATE_BLESS=1 cargo test -p quorate-data rules`.

use super::{Replica, concurrently};
use crate::command::{Merging, Spec, flag};
use crate::commands::all;
use std::collections::BTreeSet;
use std::fmt::Write as _;

const BEGIN: &str = "<!-- rules:begin -->\n";
const END: &str = "<!-- rules:end -->";

const LATER: &str = "last writer wins";
const UNITED: &str = "union of both";
const SUM: &str = "all increments apply";
const EACH: &str = "per field; a write wins over a removal";
const MEMBERS: &str = "per member; an add wins over a removal";
const RUNS: &str = "both, not interleaved";
const PLACES: &str = "per element";
const STORED: &str = "overwrites; concurrent additions survive";
const UNSEEN: &str = "concurrent writes survive";
const LIFE: &str = "the longest TTL wins";

/// Rule, setup, command, later concurrent command, and the query that shows the outcome.
pub(super) type Example = (&'static str, &'static str, &'static str, &'static str, &'static str);

pub(super) const EXAMPLES: &[Example] = &[
    (LATER, "", "SET k a", "SET k b", "GET k"),
    (LATER, "", "MSET k a", "MSET k b", "GET k"),
    (LATER, "", "SETEX k 10 a", "SET k b", "GET k"),
    (LATER, "", "PSETEX k 10000 a", "SET k b", "GET k"),
    ("the last writer's TTL applies", "", "SET k a EX 600", "SET k b EX 5", "TTL k"),
    (LATER, "", "GETSET k a", "GETSET k b", "GET k"),
    (LATER, "SET k x", "APPEND k a", "APPEND k b", "GET k"),
    (LATER, "SET k xyz", "SETRANGE k 0 a", "SETRANGE k 2 b", "GET k"),
    (LATER, "", "SETBIT k 1 1", "SETBIT k 2 1", "BITCOUNT k"),
    (LATER, "", "BITFIELD k SET u8 0 1", "BITFIELD k SET u8 8 3", "BITCOUNT k"),
    (LATER, "SET a x", "BITOP AND k a a", "SET k b", "GET k"),
    (UNITED, "", "PFADD k 1 2", "PFADD k 3", "PFCOUNT k"),
    (UNITED, "PFADD a 1 2", "PFMERGE k a", "PFADD k 3", "PFCOUNT k"),
    (UNSEEN, "PFADD k 1 2 3", "PFADD k 3", "DEL k", "PFCOUNT k"),
    (SUM, "SET k 10", "INCR k", "INCR k", "GET k"),
    (SUM, "SET k 10", "DECR k", "SET k 20", "GET k"),
    (SUM, "SET k 10", "INCRBY k 2", "DEL k", "GET k"),
    (SUM, "SET k 10", "DECRBY k 2", "INCR k", "GET k"),
    (SUM, "SET k 10", "INCRBYFLOAT k 0.5", "INCR k", "GET k"),
    (EACH, "HSET k f x", "HSET k f a", "HDEL k f", "HGETALL k"),
    (EACH, "", "HSETEX k FIELDS 1 f a", "HSET k g b", "HGETALL k"),
    (EACH, "", "HMSET k f a", "HMSET k f b g c", "HGETALL k"),
    (EACH, "HSET k f x", "HDEL k f", "HSET k g b", "HGETALL k"),
    (SUM, "", "HINCRBY k f 2", "HINCRBY k f 3", "HGETALL k"),
    (SUM, "HSET k f 1", "HINCRBYFLOAT k f 0.5", "HDEL k f", "HGETALL k"),
    (MEMBERS, "SADD k x", "SADD k x", "SREM k x", "SMEMBERS k"),
    (MEMBERS, "SADD k x", "SREM k x", "SADD k y", "SMEMBERS k"),
    (STORED, "SADD a 1;SADD k x", "SINTERSTORE k a", "SADD k y", "SMEMBERS k"),
    (STORED, "SADD a 1;SADD k x", "SUNIONSTORE k a", "SADD k y", "SMEMBERS k"),
    (STORED, "SADD a 1;SADD k x", "SDIFFSTORE k a", "SADD k y", "SMEMBERS k"),
    (MEMBERS, "", "ZADD k 1 x", "ZADD k 2 x", "ZRANGE k 0 -1 WITHSCORES"),
    ("with GT the highest score wins", "", "ZADD k GT 900 x", "ZADD k GT 200 x", "ZSCORE k x"),
    ("with LT the lowest score wins", "", "ZADD k LT 200 x", "ZADD k LT 900 x", "ZSCORE k x"),
    (SUM, "ZADD k 1 x", "ZINCRBY k 2 x", "ZREM k x", "ZRANGE k 0 -1 WITHSCORES"),
    (MEMBERS, "ZADD k 1 x", "ZREM k x", "ZADD k 1 x", "ZRANGE k 0 -1 WITHSCORES"),
    (MEMBERS, "ZADD k 1 x", "ZREMRANGEBYRANK k 0 -1", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (MEMBERS, "ZADD k 1 x", "ZREMRANGEBYSCORE k 0 9", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (MEMBERS, "ZADD k 1 x", "ZREMRANGEBYLEX k - +", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (STORED, "ZADD a 1 m;ZADD k 1 x", "ZUNIONSTORE k 1 a", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (STORED, "ZADD a 1 m;ZADD k 1 x", "ZINTERSTORE k 1 a", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (STORED, "ZADD a 1 m;ZADD k 1 x", "ZDIFFSTORE k 1 a", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (STORED, "ZADD a 1 m;ZADD k 1 x", "ZRANGESTORE k a 0 -1", "ZADD k 2 y", "ZRANGE k 0 -1"),
    (MEMBERS, "GEOADD k 13 38 x", "GEOADD k 13 38 x", "ZREM k x", "ZRANGE k 0 -1"),
    (
        STORED,
        "GEOADD a 13 38 m",
        "GEOSEARCHSTORE k a FROMMEMBER m BYRADIUS 1 km",
        "GEOADD k 13 38 y",
        "ZRANGE k 0 -1",
    ),
    (
        STORED,
        "GEOADD a 13 38 m",
        "GEORADIUS a 13 38 1 km STORE k",
        "GEOADD k 13 38 y",
        "ZRANGE k 0 -1",
    ),
    (
        STORED,
        "GEOADD a 13 38 m",
        "GEORADIUSBYMEMBER a m 1 km STORE k",
        "GEOADD k 13 38 y",
        "ZRANGE k 0 -1",
    ),
    (RUNS, "RPUSH k 0", "RPUSH k a b", "RPUSH k x y", "LRANGE k 0 -1"),
    (RUNS, "RPUSH k 0", "LPUSH k a b", "LPUSH k x y", "LRANGE k 0 -1"),
    (RUNS, "RPUSH k 0", "RPUSHX k a b", "RPUSHX k x y", "LRANGE k 0 -1"),
    (RUNS, "RPUSH k 0", "LPUSHX k a b", "LPUSHX k x y", "LRANGE k 0 -1"),
    (RUNS, "RPUSH k 0", "LINSERT k BEFORE 0 a", "LINSERT k BEFORE 0 x", "LRANGE k 0 -1"),
    (PLACES, "RPUSH k 0 1", "LSET k 0 a", "LSET k 0 x", "LRANGE k 0 -1"),
    (PLACES, "RPUSH k 0 1", "LREM k 0 0", "LSET k 0 x", "LRANGE k 0 -1"),
    (PLACES, "RPUSH k 0 1", "LTRIM k 0 0", "RPUSH k x", "LRANGE k 0 -1"),
    (STORED, "RPUSH a 2 1;RPUSH k 0", "SORT a STORE k", "RPUSH k x", "LRANGE k 0 -1"),
    (LIFE, "SET k v", "EXPIRE k 50", "EXPIRE k 10", "TTL k"),
    (LIFE, "SET k v", "PEXPIRE k 50000", "PEXPIRE k 10000", "TTL k"),
    (LIFE, "SET k v", "EXPIREAT k 51", "EXPIREAT k 11", "TTL k"),
    (LIFE, "SET k v", "PEXPIREAT k 51000", "PEXPIREAT k 11000", "TTL k"),
    (LIFE, "SET k v PX 90", "PERSIST k", "EXPIRE k 10", "TTL k"),
    (LIFE, "SET k v", "GETEX k EX 50", "GETEX k EX 10", "TTL k"),
    (UNSEEN, "HSET k f x", "DEL k", "HSET k g b", "HGETALL k"),
    (UNSEEN, "HSET k f x", "UNLINK k", "HSET k f b", "HGETALL k"),
    (UNSEEN, "SADD k x", "RENAME k l", "SADD k y", "SMEMBERS k"),
    (UNSEEN, "SADD k x", "FLUSHDB", "SADD k y", "SMEMBERS k"),
    (UNSEEN, "SADD k x", "FLUSHALL", "SADD k y", "SMEMBERS k"),
    ("a list has the elements of both", "RPUSH k 1", "RENAME k l", "RENAME k l", "LRANGE l 0 -1"),
    ("the surviving value keeps its TTL", "SET k 5 EX 60", "DEL k", "INCR k", "TTL k"),
    ("EXPIRE does not undo a deletion", "SET k v", "DEL k", "EXPIRE k 10", "EXISTS k"),
    (STORED, "SADD a 1;SADD k x", "COPY a k REPLACE", "SADD k y", "SMEMBERS k"),
    ("the last writer's type wins", "", "SADD k x", "SET k b", "GET k"),
];

/// These commands take binary arguments.
const WITHOUT_EXAMPLE: [&str; 2] = ["restore", "restore-asking"];

fn names(merging: impl Fn(Option<Merging>) -> bool) -> impl Iterator<Item = &'static Spec> {
    all().filter(move |spec| spec.is(flag::WRITE) && merging(spec.usual_merging()))
}

fn name_in(line: &str) -> String {
    line.split(' ').next().expect("a command has a name").to_lowercase()
}

/// A reply without its syntax.
fn words(reply: &str) -> String {
    let is_value = |line: &&str| !line.is_empty() && !line.starts_with(['*', '$']);
    let lines = reply.split('|').filter(is_value).map(|line| line.trim_start_matches(':'));
    lines.collect::<Vec<_>>().join(" ")
}

fn table() -> String {
    let mut table = String::from(
        "| command | rule | before | replica A | replica B, later | merged \
         |\n|---|---|---|---|---|---|\n",
    );
    for (rule, before, here, there, look) in EXAMPLES {
        let seen = concurrently(before, [here, there])
            .map(|mut replica| words(&replica.harness.run(look)));
        assert_eq!(seen[0], seen[1], "{here}, {there}");
        let name = name_in(here).to_uppercase();
        let before = before.split(';').filter(|line| !line.is_empty());
        let before: Vec<_> = before.map(|line| format!("`{line}`")).collect();
        let before = before.join(", ");
        let outcome = if seen[0].is_empty() { "nothing" } else { &seen[0] };
        writeln!(
            table,
            "| {name} | {rule} | {before} | `{here}` | `{there}` | `{look}`: {outcome} |"
        )
        .expect("a string takes all");
    }
    let list = |merging| {
        let names = names(move |of| of == Some(merging)).map(|spec| spec.name.to_uppercase());
        names.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
    };
    writeln!(
        table,
        "\n**Need agreement:** {}; SET, ZADD and GEOADD with NX; SET with IFEQ; HSETEX with FNX; \
         COPY and RESTORE without \
         REPLACE. Two clients could both succeed, or get the same element.\n\n**Not possible:** \
         {}; HSETEX with a TTL; RESTORE of a stream or of field TTLs. \
         They need a total order of writes, or another space.",
        list(Merging::NeedsAgreement),
        list(Merging::Refused)
    )
    .expect("a string takes all");
    table
}

#[test]
fn the_manual_has_the_rules() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/eventual.md");
    let page = std::fs::read_to_string(path).expect("the page is there");
    let (head, rest) = page.split_once(BEGIN).expect("the table begins somewhere");
    let (found, tail) = rest.split_once(END).expect("and ends");
    let table = table();
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(path, [head, BEGIN, &table, END, tail].concat()).expect("it can be written");
    } else {
        assert!(
            found == table,
            "the table is stale: run QUORATE_BLESS=1 cargo test -p quorate-data rules"
        );
    }
}

#[test]
fn every_command_that_merges_has_an_example() {
    let shown: BTreeSet<String> = EXAMPLES.iter().map(|(_, _, here, ..)| name_in(here)).collect();
    let merges = |of| matches!(of, Some(Merging::Merges | Merging::Whole));
    for spec in names(merges).filter(|spec| !WITHOUT_EXAMPLE.contains(&spec.name)) {
        assert!(shown.contains(spec.name), "{}", spec.name);
    }
}

#[test]
#[ignore = "long"]
fn all_pairs_of_commands_converge() {
    for (_, before, here, ..) in EXAMPLES {
        for (_, others, there, ..) in EXAMPLES {
            let before = [*before, *others].join(";");
            let [mut one, mut other]: [Replica; 2] = concurrently(&before, [here, there]);
            assert_eq!(one.views(), other.views(), "{before}: {here}, {there}");
        }
    }
}
