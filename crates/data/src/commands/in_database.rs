//! Rewrites a client's command to the internal key names of its database (`place/database.rs`), and back.

use super::generic::{MOVE, MOVE_TO, named_database};
use crate::command::{KeyPositions, Spec, flag};
use crate::place::database::{name, prefix};
use smallvec::SmallVec;

/// A command and its arguments.
pub type Call<'a> = (&'static Spec, SmallVec<[&'a [u8]; 8]>);

/// The database that `COPY … DB db` or `MOVE key db` names, if it is valid.
pub fn named(spec: &Spec, args: &[&[u8]]) -> Option<u8> {
    if spec.names_database { named_database(spec, args) } else { None }
}

/// Rewrites the command of a client in `database` to its internal form. `inside` maps a database
/// number in the arguments to the internal one; `names` is a buffer for the key names.
pub fn within<'a>(
    spec: &'static Spec,
    args: &[&'a [u8]],
    database: u8,
    inside: impl Fn(u8) -> u8,
    names: &'a mut Vec<u8>,
) -> Call<'a> {
    let other = named(spec, args).map(inside);
    let mut positions = KeyPositions::new();
    let keys_show_database = spec.key_positions(args, &mut positions) && !spec.is(flag::SCRIPT);
    names.clear();
    let mut put = |database: u8, name: &[u8]| {
        let start = names.len();
        names.extend_from_slice(prefix(database, name));
        names.extend_from_slice(name);
        start..names.len()
    };
    let mut inside: SmallVec<[_; 8]> = SmallVec::new();
    if !keys_show_database && database > 0 {
        inside.push((0, put(database, args[0])));
    }
    for at in positions.into_iter().filter(|at| *at < args.len()) {
        let of = if at == 2 { other.unwrap_or(database) } else { database };
        inside.push((at, put(of, args[at])));
    }
    // The destination key replaces MOVE's database number.
    let moves = other.filter(|_| spec.name == MOVE.name);
    if let Some(other) = moves {
        inside.push((2, put(other, args[1])));
    }
    let names: &'a [u8] = names;
    let mut args: SmallVec<[&'a [u8]; 8]> = SmallVec::from_slice(args);
    for (at, name) in inside {
        args[at] = &names[name];
    }
    if moves.is_none() {
        return (spec, args);
    }
    args[0] = MOVE_TO.name.as_bytes();
    (&MOVE_TO, args)
}

/// Rewrites an internal command back to the client's key names.
pub fn without<'a>(spec: &'static Spec, args: &[&'a [u8]]) -> Call<'a> {
    let mut positions = KeyPositions::new();
    spec.key_positions(args, &mut positions);
    positions.push(0);
    let mut args: SmallVec<[&'a [u8]; 8]> = SmallVec::from_slice(args);
    for at in positions {
        if let Some(arg) = args.get_mut(at) {
            *arg = name(arg);
        }
    }
    (if spec.name == MOVE_TO.name { &MOVE } else { spec }, args)
}

/// If this is a rewritten `MOVE key db`, returns MOVE's spec and the source and destination keys.
pub fn moved<'a>(spec: &Spec, args: &[&'a [u8]]) -> Option<(&'static Spec, [&'a [u8]; 2])> {
    (spec.name == MOVE_TO.name).then(|| (&MOVE, [args[1], args[2]]))
}

#[cfg(test)]
mod tests {
    use crate::commands::all;
    use crate::testing::Harness;
    use std::collections::BTreeSet;

    /// Every command, including each form that replies with key names.
    const LINES: &str = "
        SET s 12; GET s; GETEX s; GETSET s 12; GETRANGE s 0 0; SUBSTR s 0 0; STRLEN s; APPEND s 3
        INCR s; INCRBY s 1; INCRBYFLOAT s 1; DECR s; DECRBY s 1; SETEX s2 9 v; PSETEX s2 9000 v
        SETNX s v; SETRANGE s 0 1; MSET s 1 s3 3; MSETNX s 1 s4 4; MGET s s3; LCS s s3; GETDEL s3
        SETBIT b 3 1; GETBIT b 3; BITCOUNT b; BITPOS b 1; BITOP NOT b2 b; BITFIELD b GET u4 0
        BITFIELD_RO b GET u4 0; PFADD p 1; PFCOUNT p; PFMERGE p2 p; KEYS p; KEYS p2; SCAN 0 MATCH p
        EXISTS s p q; TOUCH s; TYPE p; OBJECT ENCODING s; OBJECT REFCOUNT q; MEMORY USAGE s; TTL s2
        PTTL s2; EXPIRE s2 9; PEXPIRE s2 9000; EXPIREAT s2 9999999999; PEXPIREAT s2 9999999999000
        EXPIRETIME s2; PEXPIRETIME s2; PERSIST s2; RENAME s2 s5; RENAMENX s5 s6; COPY s6 s7; DUMP s7
        COPY s7 s8 DB 4; COPY s7 s8 DB 16; MOVE s7 4; MOVE s7 4; MOVE s6 9; MOVE s6 0; MOVE s6 x
        RESTORE s9 0 x; RESTORE-ASKING s9 0 x; UNLINK s9; DEL p p2 b b2
        HSET h a 1; HMSET h b 2; HSETNX h c 3; HGET h a; HMGET h a b; HGETALL h; HKEYS h; HVALS h
        HLEN h; HEXISTS h a; HSTRLEN h a; HINCRBY h a 1; HINCRBYFLOAT h a 1; HRANDFIELD h 9; HSCAN h 0
        HEXPIRE h 9 FIELDS 1 a; HPEXPIRE h 9 FIELDS 1 a; HEXPIREAT h 99999999999 FIELDS 1 a; DELIFEQ s x
        HPEXPIREAT h 9 FIELDS 1 b; HTTL h FIELDS 1 a; HPTTL h FIELDS 1 a; HEXPIRETIME h FIELDS 1 a
        HPEXPIRETIME h FIELDS 1 a; HPERSIST h FIELDS 1 a; HGETEX h EX 9 FIELDS; HSETEX h FIELDS 1 b 1
        HGETDEL h FIELDS 1 b
        HDEL h a; SORT none; SET w_1 5; SET w_2 4; RPUSH l 1 2; SORT l BY w_* GET w_* GET #
        SORT_RO l BY w_* GET w_*; SORT l BY w_* STORE l2; LRANGE l2 0 -1; LPUSH l 0; LPUSHX l 0
        RPUSHX l 3; LLEN l; LINDEX l 0; LINSERT l BEFORE 1 9; LSET l 0 8; LREM l 0 9; LPOS l 1
        LTRIM l 0 9; LPOP l; RPOP l; RPOPLPUSH l l2; LMOVE l l2 LEFT LEFT; LMPOP 2 q l2 LEFT
        BLPOP q l2 0; BRPOP q l2 0; RPUSH l2 1 2 3 4; BRPOPLPUSH l2 l 0; BLMOVE l2 l LEFT LEFT 0
        BLMPOP 0 2 q l2 LEFT; SADD m 1 2; SADD n 2 3; SCARD m; SMEMBERS m; SISMEMBER m 1
        SMISMEMBER m 1 9; SINTER m n; SINTERCARD 2 m n; SUNION m n; SDIFF m n; SINTERSTORE o m n
        SUNIONSTORE o m n; SDIFFSTORE o m n; SMOVE m n 1; SRANDMEMBER n 9; SSCAN n 0; SREM n 1
        SPOP n 9; ZADD z 1 a 2 b 3 c 4 d 5 e 6 f; ZADD y 1 a; ZCARD z; ZCOUNT z 0 1; ZSCORE z a
        ZMSCORE z a q; ZRANK z a; ZREVRANK z a; ZINCRBY z 1 a; ZRANGE z 0 1; ZREVRANGE z 0 1
        ZRANGEBYSCORE z 0 1; ZREVRANGEBYSCORE z 1 0; ZRANGEBYLEX y - +; ZREVRANGEBYLEX y + -
        ZLEXCOUNT y - +; ZRANGESTORE x z 0 1; ZUNION 2 z y; ZINTER 2 z y; ZDIFF 2 z y
        ZINTERCARD 2 z y; ZUNIONSTORE x 2 z y; ZINTERSTORE x 2 z y; ZDIFFSTORE x 2 z y; ZSCAN z 0
        ZRANDMEMBER z 99; ZREM z q; ZREMRANGEBYRANK z 9 9; ZREMRANGEBYSCORE z 99 99
        ZREMRANGEBYLEX y [q [q; ZPOPMIN z; ZPOPMAX z; ZMPOP 2 q z MIN; BZPOPMIN q z 0; BZPOPMAX q z 0
        BZMPOP 0 2 q z MAX; GEOADD g 13 38 a 15 37 b; GEOPOS g a; GEODIST g a b; GEOHASH g a
        GEOSEARCH g FROMMEMBER a BYRADIUS 9 km; GEOSEARCHSTORE g2 g FROMMEMBER a BYRADIUS 9 km
        GEORADIUS g 13 38 9 km STORE g2; GEORADIUS_RO g 13 38 9 km; GEORADIUSBYMEMBER g a 9 km
        GEORADIUSBYMEMBER_RO g a 9 km; XADD t 1-1 f v; XADD t 1-2 f v; XLEN t; XRANGE t - +
        XREVRANGE t + -; XREAD STREAMS t 0; XGROUP CREATE t g 0; XREADGROUP GROUP g c STREAMS t >
        XREADGROUP GROUP q c STREAMS t >; XGROUP DELCONSUMER t q c; XPENDING t q; XPENDING t g
        XCLAIM t q c 0 1-1; XCLAIM t g c 0 1-1; XAUTOCLAIM t q c 0 0; XAUTOCLAIM t g c 0 0
        XINFO STREAM t; XINFO CONSUMERS t q; XINFO STREAM q; XACK t g 1-1; XSETID t 9-9; XDEL t 1-1
        XTRIM t MAXLEN 0; DBSIZE; FLUSHDB; DBSIZE; SET only 1; RANDOMKEY; SCAN 0; KEYS *; FLUSHALL";

    /// Detects database prefixes that leak into replies, and commands that read the wrong database.
    #[test]
    fn every_command_replies_in_any_database_as_in_database_0() {
        let [mut first, mut other] = [0, 9].map(Harness::in_database);
        let mut names: BTreeSet<&str> = all().map(|spec| spec.name).collect();
        for line in LINES.split([';', '\n']).map(str::trim).filter(|line| !line.is_empty()) {
            let name = line.split(' ').next().unwrap_or_default().to_lowercase();
            names.remove(name.as_str());
            // MOVE depends on the current database, and the prefix takes memory.
            let is_of_0 = line.starts_with("MOVE s6") || line.starts_with("MEMORY USAGE");
            let (want, got) = (first.run(line), other.run(line));
            assert!(is_of_0 || want == got, "{line}: {got} instead of {want}");
            assert!(!got.contains("\0db"), "{line}: {got}");
        }
        assert_eq!(names, BTreeSet::new(), "no line has these");
    }

    #[test]
    fn databases_are_isolated() {
        let mut h = Harness::in_database(0);
        h.check("SET k zero", "+OK|");
        h.database = 3;
        h.check("GET k", "$-1|");
        h.check("MSET k three l 3", "+OK|");
        h.check("MOVE k 0", ":0|");
        h.check("MOVE l 0", ":1|");
        h.check("DBSIZE", ":1|");
        h.check("COPY k k DB 0", ":0|");
        h.check("COPY k k DB 0 REPLACE", ":1|");
        h.check("COPY k k DB 3", "-ERR source and destination objects are the same|");
        h.check("FLUSHDB", "+OK|");
        h.database = 0;
        h.check("MGET k l", "*2|$5|three|$1|3|");
        h.check("DBSIZE", ":2|");
        h.check("MOVE k 15", ":1|");
        h.check("FLUSHALL", "+OK|");
        h.database = 15;
        h.check("DBSIZE", ":0|");
    }
}
