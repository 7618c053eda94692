//! A seeded random load of Redis 7.2's write commands.
//!
//! In a template `K` is a key of the family's type, `V` a value, `N` a small number, `I` an index and `D`
//! a database. `a|b` is a choice, in which commas separate words.

use crate::support::Client;
use quorate_base::Prng;
use quorate_data::command::flag;
use quorate_data::commands::all;

pub(super) const DATABASES: [&str; 3] = ["0", "0", "3"];

/// `like:` is an eventual space, which cannot hold streams.
const PREFIXES: [&str; 5] = ["\0db1", "{a}", "like:{a}", "like:b", "like:c"];
const STRONG_PREFIXES: usize = 2;

const VALUES: [&str; 7] = [
    "1",
    "2",
    "-7",
    "a",
    "",
    "b\0\r\n",
    "a-value-that-is-longer-than-what-the-compact-encodings-of-redis-hold-inline",
];

/// The suffix of a family's keys, the command that fills them, and its other commands.
const FAMILIES: [(&str, &str, &str); 10] = [
    (
        "string",
        "SET K V |NX|XX|GET|IFEQ,V |KEEPTTL|EX,900000|PXAT,5000000000000",
        "SETNX K V; SETEX K 800000 V; PSETEX K 700000000 V; GETSET K V; GETDEL K; APPEND K V;
         GETEX K PERSIST|EX,600000; SETRANGE K N V; MSET K V K V; MSETNX K V K V; INCR K; DECR K;
         INCRBY K I; DECRBY K I; INCRBYFLOAT K 0.1; SETBIT K N 0|1; BITOP AND|OR|XOR K K K;
         DELIFEQ K V;
         BITFIELD K SET|INCRBY u8 N I; EVAL redis.call('incr',KEYS[1])redis.call('del',KEYS[2]) 2 K K",
    ),
    ("timed-hash", "HSET K V V N N", "HEXPIRE K 900000|0 |NX|GT FIELDS 2 V N; HPEXPIRE K 800000000 FIELDS 1 N; HPERSIST K FIELDS 1 N;
         HEXPIREAT K 6000000000 FIELDS 1 V; HPEXPIREAT K 5000000000000 FIELDS 1 N; HGETDEL K FIELDS 1 N;
         HGETEX K PERSIST|EX,700000 FIELDS 1 N; HSETEX K |FNX |KEEPTTL|EX,600000 FIELDS 1 N V;
         HINCRBYFLOAT K N 0.1"), ("hll", "PFADD K V N", "PFMERGE K K K; PFCOUNT K"),
    ("hash", "HSET K V V N N", "HMSET K V V; HSETNX K V V; HDEL K V; HINCRBY K N I; HINCRBYFLOAT K N 0.1"),
    (
        "list",
        "RPUSH|LPUSH K V V V",
        "LPUSHX|RPUSHX K V; LPOP|RPOP K |N; LSET K I V; LINSERT K BEFORE|AFTER V V; LREM K I V;
         LTRIM K N I; RPOPLPUSH K K; LMOVE K K LEFT|RIGHT LEFT|RIGHT; LMPOP 2 K K LEFT COUNT 2;
         BLPOP|BRPOP K K 0.01; BRPOPLPUSH K K 0.01; BLMOVE K K LEFT RIGHT 0.01; BLMPOP 0.01 1 K RIGHT;
         SORT K ALPHA |DESC |LIMIT,0,3 |GET,{*}string STORE K",
    ),
    ("set", "SADD K V N", "SREM K V; SPOP K |N; SMOVE K K V; SINTERSTORE|SUNIONSTORE|SDIFFSTORE K K K"),
    (
        "zset",
        "ZADD K |NX|XX|GT|LT I V N V",
        "ZINCRBY K 0.1 V; ZADD K INCR I V; ZREM K V; ZPOPMIN|ZPOPMAX K |N; ZMPOP 2 K K MIN;
         BZPOPMIN|BZPOPMAX K 0.01; BZMPOP 0.01 1 K MAX; ZREMRANGEBYRANK|ZREMRANGEBYSCORE K I I;
         ZREMRANGEBYLEX K - +; ZUNIONSTORE|ZINTERSTORE K 2 K K |WEIGHTS,2,0.5 |AGGREGATE,MAX;
         ZDIFFSTORE K 2 K K; ZRANGESTORE K K 0 I",
    ),
    (
        "geo",
        "GEOADD K |NX N N V",
        "GEOSEARCHSTORE K K FROMLONLAT N N BYRADIUS 300 km; GEORADIUS K N N 300 km STORE K;
         GEORADIUSBYMEMBER K V 300 km STORE K",
    ),
    (
        "stream",
        "XADD K |MAXLEN,5|MAXLEN,~,2,LIMIT,9 *|N V V",
        "XDEL K N; XTRIM K MAXLEN,N|MINID,N|MAXLEN,~,0,LIMIT,9; XSETID K 5000000000000-0",
    ),
    // Entries are not deleted here: versions differ in how they claim deleted entries.
    (
        "group-stream",
        "XADD K *|N V V",
        "XGROUP CREATE K g 0 MKSTREAM; XGROUP CREATE K g|h $; XGROUP SETID K g 0; XGROUP DESTROY K h;
         XGROUP CREATECONSUMER|DELCONSUMER K g N; XREADGROUP GROUP g N COUNT 2 |NOACK STREAMS K >;
         XREADGROUP GROUP g N STREAMS K >; XACK K g N N; XCLAIM K g N 0 N N; XAUTOCLAIM K g N 0 0",
    ),
];

const ANY_TYPE: &str =
    "DEL|UNLINK K K; RENAME|RENAMENX K K; COPY K K |DB,D |REPLACE; MOVE K D; PERSIST K;
    EXPIRE K 500000|-1 |NX|XX; PEXPIRE K 400000000|5; EXPIREAT K 6000000000 |GT|LT;
    PEXPIREAT K 7000000000000; RESTORE K 0|300000000 DUMPED |REPLACE; SELECT D";

const RARE: &str = "FLUSHDB|FLUSHALL; SWAPDB 0 3; FUNCTION LOAD REPLACE LIBRARY;
    FUNCTION DELETE,lib|FLUSH; PUBLISH V V";

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// Sends `count` commands or transactions. Some fail at the source, which then replicates nothing.
pub(super) fn run(source: &mut Client, random: &mut Prng, count: usize) {
    for _ in 0..count {
        let len = if random.below(10) == 0 { 3 } else { 1 };
        let commands: Vec<_> = (0..len).map(|_| draw(source, random)).collect();
        if len > 1 {
            source.line("MULTI");
        }
        for words in commands {
            source.call(&words);
        }
        if len > 1 {
            source.line("EXEC");
        }
    }
}

fn draw(source: &mut Client, random: &mut Prng) -> Vec<Vec<u8>> {
    let (family, filler, others) = pick(random, &FAMILIES);
    let templates = match random.below(100) {
        0 => RARE,
        1..20 => ANY_TYPE,
        20..50 => filler,
        _ => others,
    };
    let prefixes = if family.ends_with("stream") || family == "timed-hash" {
        &PREFIXES[..STRONG_PREFIXES]
    } else {
        &PREFIXES
    };
    let key = |random: &mut Prng| format!("{}{family}", pick(random, prefixes));
    let mut words = Vec::new();
    for part in pick(random, &Vec::from_iter(templates.split(';'))).split_whitespace() {
        let choice = pick(random, &Vec::from_iter(part.split('|')));
        for word in choice.split_terminator(|letter| letter == ',' && part.contains('|')) {
            words.push(match word {
                "K" => key(random).into(),
                "V" => pick(random, &VALUES).into(),
                "N" => random.below(5).to_string().into(),
                "I" => (random.below(9) as i64 - 4).to_string().into(),
                "D" => pick(random, &DATABASES).into(),
                "DUMPED" => source.call(&["DUMP", &key(random)]).bytes().to_vec(),
                "LIBRARY" => LIBRARY.into(),
                word => word.into(),
            });
        }
    }
    words
}

fn pick<T: Copy>(random: &mut Prng, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize]
}

#[test]
fn the_load_has_every_write_command() {
    let lists = FAMILIES.iter().flat_map(|it| [it.1, it.2]).chain([ANY_TYPE, RARE]);
    let firsts =
        lists.flat_map(|list| list.split(';')).filter_map(|it| it.split_whitespace().next());
    let names: Vec<_> = firsts.flat_map(|it| it.split('|')).map(str::to_lowercase).collect();
    let writes = all().filter(|spec| spec.is(flag::WRITE)).map(|spec| spec.name);
    let absent: Vec<_> = writes.filter(|name| !names.iter().any(|it| it == name)).collect();
    // Only MIGRATE sends it.
    assert_eq!(absent, ["restore-asking"]);
}
