//! The commands of a byzantine space, the rights that they need, and their cost under `rules = 1`.
//! Later rules count it: see `quorate_data::cost`.
//!
//! The lists are part of [`RULES`](super::RULES). They are spelled out, so that a release with a new
//! command does not disagree with replicas that lack it.

use crate::charter::Access;
use quorate_data::command::flag;
use quorate_data::commands::element_scan::KeyWalk;
use quorate_data::parse::{integer, is_word};
use quorate_data::{Error, Spec};

/// Commands whose work is proportional to their arguments, reply and effects.
const BOUNDED: &str = "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin decr decrby \
    del exists expiretime geoadd geohash geopos get getbit getdel getrange getset hdel hexists hget \
    hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hset hsetnx hstrlen hvals incr \
    incrby incrbyfloat lindex llen lmove lmpop lpop lpush lpushx lrange lset ltrim mget mset msetnx \
    pexpiretime psetex pttl restore rpop rpoplpush rpush rpushx sadd scard set setex setnx sismember \
    smembers smismember smove spop srandmember srem strlen substr touch ttl type unlink xack xadd \
    xdel xlen xrange xread xrevrange xsetid xtrim zadd zcard zcount zincrby zlexcount zmpop zmscore \
    zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem \
    zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore \
    zrevrank zscore expire expireat getex persist pexpire pexpireat xreadgroup xclaim delifeq \
    hgetdel";

/// Commands that may read or copy their keys in full, whatever they return.
const LINEAR: &str = "append bitcount bitfield bitfield_ro bitop bitpos copy dump hscan keys lcs \
    linsert lpos lrem pfadd pfcount pfmerge rename renamenx scan sdiff sdiffstore setbit setrange \
    sinter sintercard sinterstore sort sort_ro sscan sunion sunionstore xautoclaim xgroup xinfo \
    xpending zdiff zdiffstore zinter zintercard zinterstore zscan zunion zunionstore";

/// The commands that `rules = 2` adds.
const SINCE_RULES_2: &str = "delex digest msetex xackdel xdelex";

/// The other data commands that the rules know, with the reason for refusing them. A newer command
/// is not listed, so that it is refused like an unknown one.
pub(crate) const REFUSED: [(&str, &str); 5] = [
    (
        "hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex \
         httl",
        "it has no hash field TTLs",
    ),
    (
        "geodist georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore",
        "its trigonometry may differ between machines",
    ),
    ("memory object", "its reply depends on how a replica stores the key"),
    ("restore-asking", "its keys never migrate; use RESTORE"),
    ("dbsize flushall flushdb move randomkey", OUTSIDE),
];

pub(super) const OUTSIDE: &str = "it may reach keys outside the space";

/// The length of a pattern in a byzantine space, since matching may take quadratic time.
/// At the bound: an error reply.
const PATTERN_BYTES_MAX: usize = 512;

/// The length of a key in a byzantine space.
/// At the bound: an error reply.
pub(super) const KEY_BYTES_MAX: usize = 1024;

/// The length of a string in a byzantine space.
/// At the bound: an error reply.
pub(super) const STRING_BYTES_MAX: usize = 4 << 20;

/// This many steps that retain no memory are charged as one byte.
const CHEAP_STEPS: u64 = 16;

/// The most that one key is charged, so that a request can process four keys of any size.
const KEY_WORK_BYTES_MAX: u64 = 60 << 20;

/// A command that byzantine spaces execute.
#[derive(Clone, Copy)]
pub(crate) struct Allowed {
    pub(crate) spec: &'static Spec,
    is_linear: bool,
}

/// Returns the allowed commands, sorted by name.
pub(crate) fn allowed(rules: u64) -> Vec<Allowed> {
    let all = quorate_data::commands::all().filter_map(|spec| {
        let is_linear = lists(LINEAR, spec.name.as_bytes());
        let is_added = rules >= 2 && lists(SINCE_RULES_2, spec.name.as_bytes());
        (is_linear || is_added || lists(BOUNDED, spec.name.as_bytes()))
            .then_some(Allowed { spec, is_linear })
    });
    let mut all = Vec::from_iter(all);
    all.sort_unstable_by_key(|command| command.spec.name);
    all
}

/// Returns the error for a command that is not allowed.
pub(super) fn refusal(name: &[u8]) -> Error {
    let listed = REFUSED.iter().find(|(names, _)| lists(names, name));
    unavailable(listed.map_or("it is not a data command of the charter's rules", |(_, why)| why))
}

pub(super) fn unavailable(why: &str) -> Error {
    Error::owned(format!("BYZANTINE This command is not available in a byzantine space: {why}"))
}

/// Refuses the options whose cost has no bound.
pub(super) fn check_options(name: &str, args: &[&[u8]]) -> Result<(), Error> {
    let options = match name {
        "sort" | "sort_ro" if args[2..].iter().any(|arg| is_word(arg, "get")) => {
            return Err(unavailable(OUTSIDE));
        }
        "keys" | "scan" => &args[1..],
        "hscan" | "sscan" | "zscan" => &args[2..],
        _ => &[],
    };
    if options.iter().any(|arg| arg.len() > PATTERN_BYTES_MAX) {
        return Err(Error::text(
            "BYZANTINE Patterns are limited to 512 bytes in a byzantine space",
        ));
    }
    Ok(())
}

/// Returns a text that begins every key which KEYS or SCAN can list.
pub(super) fn pattern_start<'a>(name: &str, args: &'a [&'a [u8]]) -> &'a [u8] {
    let pattern = match name {
        "keys" => args[1],
        _ => KeyWalk::parse(args).ok().and_then(|walk| walk.pattern()).unwrap_or_default(),
    };
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

/// Returns the access that a command needs to each of its keys.
pub(super) fn access(spec: &Spec, args: &[&[u8]]) -> Access {
    match (spec.name, args) {
        _ if spec.is(flag::READONLY) => Access::Read,
        ("setnx" | "hsetnx" | "rpush", _) | ("xadd", [_, _, b"*", ..]) => Access::Append,
        ("set", [_, _, _, option]) if is_word(option, "nx") => Access::Append,
        _ => Access::Write,
    }
}

impl Allowed {
    /// Estimates the bytes that a call processes, besides its reply and effects. `sizes` has the
    /// size of each distinct key, and how often the call names it. `names_bytes` is an upper bound
    /// of all key names in the space.
    pub(super) fn work_bytes(self, args: &[&[u8]], sizes: &[(u64, u64)], names_bytes: u64) -> u64 {
        let number = |arg: &[u8]| integer(arg).unwrap_or(0);
        let charged = |(bytes, times): &(u64, u64)| {
            *bytes.min(&KEY_WORK_BYTES_MAX) * (times - u64::from(!self.is_linear))
        };
        let (usual, count) = (sizes.iter().map(charged).sum::<u64>(), args.len() as u64);
        let largest = sizes.iter().map(|it| it.0).max().unwrap_or(0).min(KEY_WORK_BYTES_MAX);
        match (self.spec.name, args) {
            ("keys" | "scan", _) => names_bytes.min(KEY_WORK_BYTES_MAX) * passes(&args[1..]),
            ("hscan" | "sscan" | "zscan", _) => usual * passes(&args[2..]),
            ("lcs", _) => sizes.iter().fold(4, |cells, (bytes, times)| {
                bytes.saturating_pow(*times as u32).saturating_mul(cells)
            }),
            ("hrandfield" | "srandmember" | "zrandmember", [_, _, count, ..]) => {
                number(count).min(0).unsigned_abs().saturating_mul(64)
            }
            // Each argument may cause an effect that repeats the key or the consumer's name.
            ("bitfield" | "pfadd", _) => usual + count * args[1].len() as u64,
            ("xreadgroup" | "xclaim", _) => {
                usual + count * args.iter().map(|arg| arg.len() as u64).max().unwrap_or(0)
            }
            // These pass over one key for each of the others.
            ("bitop" | "sdiff" | "sdiffstore" | "zdiff" | "zdiffstore", _) => {
                usual + count * largest / CHEAP_STEPS
            }
            // A string is copied when it gains or loses its TTL.
            ("expire" | "expireat" | "persist" | "pexpire" | "pexpireat", _) => {
                largest.min(STRING_BYTES_MAX as u64) / CHEAP_STEPS
            }
            _ => usual,
        }
    }
}

/// Returns the cost of matching one byte. The matcher retries what follows a `*` at every position.
fn passes(options: &[&[u8]]) -> u64 {
    let retried = options.iter().flat_map(|arg| arg.splitn(2, |byte| *byte == b'*').nth(1));
    1 + retried.map(|rest| rest.len() as u64).max().unwrap_or(0) / CHEAP_STEPS
}

fn lists(names: &str, name: &[u8]) -> bool {
    names.split(' ').any(|listed| is_word(name, listed))
}
