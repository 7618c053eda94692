//! Hash commands. `types/hash.rs` has the layout.

mod demand;
mod expiry;
mod options;

use super::sample;
use crate::command::Trait;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::commands::demand::parts;
use crate::commands::element_scan::{self, Walk};
use crate::db::Db;
use crate::error::Error;
use crate::eventual::Amount;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::types::hash::{Editor, Fields, HASHTABLE};

use crate::value::entry::Kind;
use crate::value::long_double::LongDouble;
use crate::value::sorted::Val;
use quorate_resp::Proto;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    HSET,
    HMSET,
    HSETNX,
    HGET,
    HMGET,
    HGETALL,
    HKEYS,
    HVALS,
    HDEL,
    HLEN,
    HSTRLEN,
    HEXISTS,
    HINCRBY,
    HINCRBYFLOAT,
    HRANDFIELD,
    HSCAN,
    HGETDEL,
    expiry::HEXPIRE,
    expiry::HPEXPIRE,
    expiry::HEXPIREAT,
    expiry::HPEXPIREAT,
    expiry::HTTL,
    expiry::HPTTL,
    expiry::HEXPIRETIME,
    expiry::HPEXPIRETIME,
    expiry::HPERSIST,
    expiry::HGETEX,
    expiry::HSETEX,
];

const HSET: Spec = Spec::grow("hset", -4, Keys::FIRST, hset)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 2, 2)))
    .doc("key (field value)...", "Sets fields of a hash.");

fn hset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let created = put_pairs(ctx, args, HSET.name)?;
    ctx.reply.int(created);
    Ok(())
}

const HMSET: Spec = Spec::grow("hmset", -4, Keys::FIRST, hmset)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 2, 2)))
    .doc("key (field value)...", "Sets several fields.");

fn hmset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    put_pairs(ctx, args, HMSET.name)?;
    ctx.reply.ok();
    Ok(())
}

/// Sets the fields in `args`; returns how many are new.
fn put_pairs(ctx: &mut Ctx<'_>, args: &[&[u8]], name: &str) -> Result<i64, Error> {
    let (pairs, []) = args[2..].as_chunks::<2>() else {
        return Err(Error::WrongArity(name.into()));
    };
    let mut hash = open(ctx.db, args[1], args[2..].iter().step_by(2))?;
    let mut created = 0;
    for [field, value] in pairs {
        hash.persist(field);
        created += i64::from(hash.put(field, value, ctx.settings));
    }
    drop(hash);
    ctx.db.notify(Classes::HASH, "hset", args[1]);
    Ok(created)
}

/// Opens a hash, after removing those of `fields` that have expired.
#[inline]
fn open<'d, 'f>(
    db: &'d mut Db,
    key: &[u8],
    fields: impl IntoIterator<Item = &'f &'f [u8]>,
) -> Result<Editor<'d>, Error> {
    let keyspace = db.keyspace_of(key);
    if keyspace.has_expired_fields() {
        let now = keyspace.expired_until();
        let (mut hash, mut has_expired) = (Editor::new(db.open(key, Kind::Hash)?), false);
        for field in fields {
            has_expired |=
                hash.expiry(field).is_some_and(|at| at <= now) && hash.remove(field).is_some();
        }
        drop(hash);
        if has_expired {
            db.notify_taken(Classes::HASH, "hexpired", key);
        }
    }
    db.open(key, Kind::Hash).map(Editor::new)
}

const HSETNX: Spec = Spec::grow("hsetnx", 4, Keys::FIRST, hsetnx)
    .needs_agreement()
    .fast()
    .uses(KeyUse::INSERT)
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 2, 2)))
    .doc("key field value", "Sets a field that does not exist yet.");

fn hsetnx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut hash = open(ctx.db, args[1], &args[2..3])?;
    let absent = hash.get(args[2]).is_none();
    if absent {
        hash.put(args[2], args[3], ctx.settings);
        drop(hash);
        ctx.db.notify(Classes::HASH, "hset", args[1]);
    }
    ctx.reply.int(i64::from(absent));
    Ok(())
}

const HGET: Spec = Spec::read("hget", 3, Keys::FIRST, hget)
    .fast()
    .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 2)))
    .doc("key field", "Returns the value of a field.");

fn hget(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.hash(args[1])?.and_then(|hash| hash.get(args[2])) {
        Some(value) => ctx.reply.bulk(value),
        None => ctx.reply.null(),
    }
    Ok(())
}

const HMGET: Spec = Spec::read("hmget", -3, Keys::FIRST, hmget)
    .fast()
    .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 2)))
    .doc("key field...", "Returns the values of several fields.");

fn hmget(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let hash = ctx.db.hash(args[1])?;
    ctx.reply.array(args.len() - 2);
    for field in &args[2..] {
        match hash.and_then(|hash| hash.get(field)) {
            Some(value) => ctx.reply.bulk(value),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

const HGETALL: Spec = Spec::read("hgetall", 2, Keys::FIRST, hgetall)
    .doc("key", "Returns all fields and values of a hash.");

fn hgetall(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(hash) = ctx.db.hash(args[1])? else {
        ctx.reply.map(0);
        return Ok(());
    };
    ctx.reply.map(hash.len());
    for (field, value) in hash.iter() {
        ctx.reply.bulk(&field);
        ctx.reply.bulk(value);
    }
    Ok(())
}

const HKEYS: Spec =
    Spec::read("hkeys", 2, Keys::FIRST, hkeys).doc("key", "Returns all fields of a hash.");

fn hkeys(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    list(ctx, args[1], |field, _| field)
}

const HVALS: Spec =
    Spec::read("hvals", 2, Keys::FIRST, hvals).doc("key", "Returns all values of a hash.");

fn hvals(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    list(ctx, args[1], |_, value| value)
}

fn list(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    part: for<'a> fn(&'a [u8], &'a [u8]) -> &'a [u8],
) -> Result<(), Error> {
    let Some(hash) = ctx.db.hash(key)? else {
        ctx.reply.array(0);
        return Ok(());
    };
    ctx.reply.array(hash.len());
    hash.iter().for_each(|(field, value)| ctx.reply.bulk(part(&field, value)));
    Ok(())
}

const HDEL: Spec = Spec::write("hdel", -3, Keys::FIRST, hdel)
    .merges()
    .fast()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 2, 1)))
    .doc("key field...", "Deletes fields of a hash.");

fn hdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut hash = open(ctx.db, args[1], &args[2..])?;
    let removed = args[2..].iter().filter(|field| hash.remove(field).is_some()).count();
    drop(hash);
    if removed > 0 {
        ctx.db.notify_taken(Classes::HASH, "hdel", args[1]);
    }
    ctx.reply.int(removed as i64);
    Ok(())
}

const HGETDEL: Spec = Spec::write("hgetdel", -5, Keys::FIRST, hgetdel)
    .needs_agreement()
    .fast()
    .uses(KeyUse::TAKE)
    .frees_space()
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 4, 1)))
    .marked(Trait::ReturnsMany)
    .doc("key FIELDS numfields field...", "Returns fields and deletes them.");

fn hgetdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ctx.db.hash(args[1])?;
    let fields = options::only_fields(args)?;
    let (mut hash, mut has_removed) = (open(ctx.db, args[1], fields)?, false);
    ctx.reply.array(fields.len());
    for field in fields {
        let value = hash.remove(field);
        has_removed |= value.is_some();
        match value {
            Some(value) => ctx.reply.bulk(&value),
            None => ctx.reply.null(),
        }
    }
    drop(hash);
    if has_removed {
        ctx.db.notify_taken(Classes::HASH, "hdel", args[1]);
    }
    Ok(())
}

const HLEN: Spec = Spec::read("hlen", 2, Keys::FIRST, hlen)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::Hash, demand::counted))
    .doc("key", "Counts the fields of a hash.");

fn hlen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let len = ctx.db.hash(args[1])?.map_or(0, Fields::len);
    ctx.reply.int(len as i64);
    Ok(())
}

const HSTRLEN: Spec = Spec::read("hstrlen", 3, Keys::FIRST, hstrlen)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 2)))
    .doc("key field", "Returns the length of the value of a field.");

fn hstrlen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let hash = ctx.db.hash(args[1])?;
    let len = hash.and_then(|hash| hash.get(args[2])).map_or(0, <[u8]>::len);
    ctx.reply.int(len as i64);
    Ok(())
}

const HEXISTS: Spec = Spec::read("hexists", 3, Keys::FIRST, hexists)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 2)))
    .doc("key field", "Returns whether a field exists.");

fn hexists(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let hash = ctx.db.hash(args[1])?;
    let exists = hash.is_some_and(|hash| hash.get(args[2]).is_some());
    ctx.reply.int(i64::from(exists));
    Ok(())
}

const HINCRBY: Spec = Spec::grow("hincrby", 4, Keys::FIRST, hincrby)
    .merges()
    .fast()
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 2, 2)))
    .doc("key field increment", "Increments a field by an integer.");

fn hincrby(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let by = parse::int(args[3])?;
    let mut hash = open(ctx.db, args[1], &args[2..3])?;
    let old = match hash.get(args[2]) {
        Some(text) => {
            parse::integer(text).ok_or(Error::text("ERR hash value is not an integer"))?
        }
        None => 0,
    };
    let new =
        old.checked_add(by).ok_or(Error::text("ERR increment or decrement would overflow"))?;
    hash.coll.note_sum(args[2], || Amount::Integer(by));
    hash.put(args[2], new.to_string().as_bytes(), ctx.settings);
    drop(hash);
    ctx.db.notify(Classes::HASH, "hincrby", args[1]);
    ctx.reply.int(new);
    Ok(())
}

const HINCRBYFLOAT: Spec = Spec::grow("hincrbyfloat", 4, Keys::FIRST, hincrbyfloat)
    .merges()
    .fast()
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 2, 2)))
    .doc("key field increment", "Increments a field by a floating-point number.");

fn hincrbyfloat(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let by = LongDouble::parse(args[3]).ok_or(Error::NotFloat)?;
    if by.is_infinite() {
        return Err(Error::text("ERR value is NaN or Infinity"));
    }
    let mut hash = open(ctx.db, args[1], &args[2..3])?;
    let old = match hash.get(args[2]) {
        Some(text) => {
            LongDouble::parse(text).ok_or(Error::text("ERR hash value is not a float"))?
        }
        None => LongDouble::ZERO,
    };
    let new =
        old.add(by).ok_or(Error::text("ERR increment would produce NaN or Infinity"))?.to_string();
    hash.coll.note_sum(args[2], || Amount::Decimal(Val::from_slice(args[3])));
    hash.put(args[2], new.as_bytes(), ctx.settings);
    drop(hash);
    ctx.db.notify(Classes::HASH, "hincrbyfloat", args[1]);
    ctx.reply.bulk(new.as_bytes());
    Ok(())
}

const HRANDFIELD: Spec = Spec::read("hrandfield", -2, Keys::FIRST, hrandfield)
    .nondeterministic()
    .demands(Demand::Drawn(Kind::Hash, demand::drawn))
    .doc("key [count [WITHVALUES]]", "Returns fields chosen at random.");

fn hrandfield(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(count) = args.get(2) else {
        let drawn = match ctx.db.hash(args[1])?.filter(|it| it.len() > 0) {
            Some(it) => it.at(it.locate(vec![ctx.prng.below(it.len() as u64) as usize])?[0]),
            None => None,
        };
        match drawn {
            Some((field, _)) => ctx.reply.bulk(&field),
            None => ctx.reply.null(),
        }
        return Ok(());
    };
    let count = sample::count(count)?;
    let with_values = match &args[3..] {
        [] => false,
        [word] if parse::is_word(word, "withvalues") => true,
        _ => return Err(Error::Syntax),
    };
    if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(Error::text("ERR value is out of range"));
    }
    let Some(hash) = ctx.db.hash(args[1])?.filter(|it| it.len() > 0) else {
        ctx.reply.array(0);
        return Ok(());
    };
    let positions = hash.locate(sample::ranks(ctx.prng, hash.len(), count)?)?;
    let drawn = Vec::from_iter(positions.into_iter().filter_map(|it| hash.at(it)));
    let in_pairs = with_values && ctx.reply.proto() == Proto::Resp3;
    ctx.reply.array(drawn.len() * if with_values && !in_pairs { 2 } else { 1 });
    for (field, value) in drawn {
        if in_pairs {
            ctx.reply.array(2);
        }
        ctx.reply.bulk(&field);
        if with_values {
            ctx.reply.bulk(value);
        }
    }
    Ok(())
}

const HSCAN: Spec = Spec::read("hscan", -3, Keys::FIRST, hscan)
    .demands(Demand::Part(Kind::Hash, parts::scanned))
    .doc("key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "Iterates over a hash.");

fn hscan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let walk = Walk {
        kind: Kind::Hash,
        prefix: b"",
        width: 2,
        is_compact: |hash, _| hash.encoding() != HASHTABLE,
        emit: |reply, field, value| {
            reply.bulk(field);
            reply.bulk(value);
        },
    };
    element_scan::collection(ctx, args, &walk)
}

#[cfg(test)]
mod tests {
    use super::Proto;
    use crate::testing::Harness;

    #[test]
    fn fields_are_set_read_and_removed() {
        let mut h = Harness::new(2);
        h.check("HSET h b 1 a 2 b 3", ":2|");
        h.check("HGETALL h", "*4|$1|a|$1|2|$1|b|$1|3|");
        h.check("HMGET h a x", "*2|$1|2|$-1|");
        h.check("HSET h a", "-ERR wrong number of arguments for 'hset' command|");
        h.check("HMSET h a 1 b", "-ERR wrong number of arguments for 'hmset' command|");
        h.check("HDEL h a x", ":1|");
        h.check("HDEL h b", ":1|");
        h.check("EXISTS h", ":0|");
        h.proto = Proto::Resp3;
        h.check("HGETALL h", "%0|");
        h.check("HSET h a 1", ":1|");
        h.check("HRANDFIELD h 5 WITHVALUES", "*1|*2|$1|a|$1|1|");
    }

    #[test]
    fn failed_increments_change_nothing() {
        let mut h = Harness::new(2);
        h.check("HINCRBY h n x", "-ERR value is not an integer or out of range|");
        h.check("EXISTS h", ":0|");
        h.check("HSET h s text max 9223372036854775807", ":2|");
        h.check("HINCRBY h s 1", "-ERR hash value is not an integer|");
        h.check("HINCRBY h max 1", "-ERR increment or decrement would overflow|");
        h.check("HINCRBY h max -1", ":9223372036854775806|");
        h.check("HINCRBYFLOAT h s 1", "-ERR hash value is not a float|");
        h.check("HINCRBYFLOAT h f 0.1", "$3|0.1|");
        h.check("HINCRBYFLOAT h f 0.2", "$3|0.3|");
        h.check("HINCRBYFLOAT h f inf", "-ERR value is NaN or Infinity|");
    }

    #[test]
    fn an_encoding_never_turns_back() {
        let mut h = Harness::new(2);
        h.check("HSET h a 1", ":1|");
        h.check("OBJECT ENCODING h", "$8|listpack|");
        h.check(&format!("HSET h a {}", "x".repeat(65)), ":0|");
        h.check("OBJECT ENCODING h", "$9|hashtable|");
        h.check("HSET h a 1", ":0|");
        h.check("OBJECT ENCODING h", "$9|hashtable|");
    }
}
