//! The commands that set and report the TTLs of hash fields.

use super::demand;
use super::open;
use super::options::{Condition, Form, Options, Ttl, only_fields};
use crate::command::Trait;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Run, Spec};
use crate::commands::string::TimeUnit;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::types::hash::Editor;
use crate::value::entry::Kind;
use quorate_base::Millis;

const FIELDS: &str = "key FIELDS numfields field...";

const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;

pub(super) const HEXPIRE: Spec = setter("hexpire", |ctx, args| expire(ctx, args, TimeUnit::EX))
    .demands(Demand::Part(Kind::Hash, demand::expire))
    .doc(
        "key seconds [NX|XX|GT|LT] FIELDS numfields field...",
        "Sets the TTL of fields in seconds.",
    );

pub(super) const HPEXPIRE: Spec = setter("hpexpire", |ctx, args| expire(ctx, args, TimeUnit::PX))
    .demands(Demand::Part(Kind::Hash, demand::expire))
    .doc(
        "key milliseconds [NX|XX|GT|LT] FIELDS numfields field...",
        "Sets the TTL of fields in milliseconds.",
    );

pub(super) const HEXPIREAT: Spec =
    setter("hexpireat", |ctx, args| expire(ctx, args, TimeUnit::EXAT))
        .demands(Demand::Part(Kind::Hash, demand::expire))
        .doc(
            "key unix-seconds [NX|XX|GT|LT] FIELDS numfields field...",
            "Sets the expiry of fields in Unix seconds.",
        );

pub(super) const HPEXPIREAT: Spec =
    setter("hpexpireat", |ctx, args| expire(ctx, args, TimeUnit::PXAT))
        .demands(Demand::Part(Kind::Hash, demand::expire))
        .doc(
            "key unix-milliseconds [NX|XX|GT|LT] FIELDS numfields field...",
            "Sets the expiry of fields in Unix milliseconds.",
        );

const fn setter(name: &'static str, run: Run) -> Spec {
    Spec::write(name, -6, Keys::FIRST, run).cannot_merge().fast().uses(KeyUse::UPDATE)
}

fn expire(ctx: &mut Ctx<'_>, args: &[&[u8]], unit: TimeUnit) -> Result<(), Error> {
    ctx.db.hash(args[1])?;
    let options = Options::parse(Form::Expire(unit), args, ctx.now)?;
    let Some(ttl @ Ttl::Until(at)) = options.ttl else { unreachable!("this form has a time") };
    let mut change = Change::new(ctx, ttl)?;
    let mut hash = open(ctx.db, args[1], options.list)?;
    ctx.reply.array(options.list.len());
    for field in options.list {
        ctx.reply.int(match hash.get(field) {
            None => NO_FIELD,
            Some(_) if !allows(options.condition, hash.expiry(field), at) => 0,
            Some(_) => change.apply(&mut hash, field),
        });
    }
    drop(hash);
    change.notify(ctx, args[1]);
    Ok(())
}

fn allows(condition: Option<Condition>, old: Option<Millis>, new: Millis) -> bool {
    condition.is_none_or(|condition| match condition {
        Condition::Absent => old.is_none(),
        Condition::Present => old.is_some(),
        Condition::Greater => old.is_some_and(|old| new > old),
        Condition::Less => old.is_none_or(|old| new < old),
    })
}

pub(super) const HTTL: Spec =
    Spec::read("httl", -5, Keys::FIRST, |ctx, args| report(ctx, args, TimeUnit::EX))
        .fast()
        .nondeterministic()
        .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 4)))
        .doc(FIELDS, "Returns the TTL of fields in seconds.");

pub(super) const HPTTL: Spec =
    Spec::read("hpttl", -5, Keys::FIRST, |ctx, args| report(ctx, args, TimeUnit::PX))
        .fast()
        .nondeterministic()
        .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 4)))
        .doc(FIELDS, "Returns the TTL of fields in milliseconds.");

pub(super) const HEXPIRETIME: Spec =
    Spec::read("hexpiretime", -5, Keys::FIRST, |ctx, args| report(ctx, args, TimeUnit::EXAT))
        .fast()
        .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 4)))
        .doc(FIELDS, "Returns the expiry of fields in Unix seconds.");

pub(super) const HPEXPIRETIME: Spec =
    Spec::read("hpexpiretime", -5, Keys::FIRST, |ctx, args| report(ctx, args, TimeUnit::PXAT))
        .fast()
        .demands(Demand::Part(Kind::Hash, |it| demand::read(it, 4)))
        .doc(FIELDS, "Returns the expiry of fields in Unix milliseconds.");

fn report(ctx: &mut Ctx<'_>, args: &[&[u8]], unit: TimeUnit) -> Result<(), Error> {
    let (hash, fields) = (ctx.db.hash(args[1])?, only_fields(args)?);
    let (base, step) =
        (if unit.absolute { 0 } else { ctx.now }, if unit.seconds { 1_000 } else { 1 });
    ctx.reply.array(fields.len());
    for field in fields {
        ctx.reply.int(match hash.filter(|it| it.get(field).is_some()).map(|it| it.expiry(field)) {
            None => NO_FIELD,
            Some(None) => NO_TTL,
            Some(Some(at)) => at.saturating_sub(base).div_ceil(step) as i64,
        });
    }
    Ok(())
}

pub(super) const HPERSIST: Spec = Spec::write("hpersist", -5, Keys::FIRST, hpersist)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Hash, |it| demand::written(it, 4, 1)))
    .doc(FIELDS, "Removes the TTL of fields.");

fn hpersist(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ctx.db.hash(args[1])?;
    let (fields, mut change) = (only_fields(args)?, Change::new(ctx, Ttl::Remove)?);
    let mut hash = open(ctx.db, args[1], fields)?;
    ctx.reply.array(fields.len());
    for field in fields {
        let exists = hash.get(field).is_some();
        ctx.reply.int(if exists { change.apply(&mut hash, field) } else { NO_FIELD });
    }
    drop(hash);
    change.notify(ctx, args[1]);
    Ok(())
}

pub(super) const HGETEX: Spec = Spec::write("hgetex", -5, Keys::FIRST, hgetex)
    .cannot_merge()
    .fast()
    .demands(Demand::Part(Kind::Hash, demand::get_ex))
    .marked(Trait::ReturnsMany)
    .doc(
        "key [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|PERSIST] FIELDS \
         numfields field...",
        "Returns fields and changes their TTL.",
    );

fn hgetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ctx.db.hash(args[1])?;
    let options = Options::parse(Form::Get, args, ctx.now)?;
    let mut change = Change::new(ctx, options.ttl.unwrap_or(Ttl::Keep))?;
    let mut hash = open(ctx.db, args[1], options.list)?;
    ctx.reply.array(options.list.len());
    for field in options.list {
        if let Some(value) = hash.get(field) {
            ctx.reply.bulk(value);
            change.apply(&mut hash, field);
        } else {
            ctx.reply.null();
        }
    }
    drop(hash);
    change.notify(ctx, args[1]);
    Ok(())
}

pub(super) const HSETEX: Spec = Spec::grow("hsetex", -6, Keys::FIRST, hsetex)
    .merges()
    .needs_agreement_if(|args| set_options(args).is_some_and(|it| it.condition == Some(Condition::Absent)))
    .cannot_merge_if(|args| set_options(args).is_some_and(|it| matches!(it.ttl, Some(Ttl::Until(_)))))
    .fast().uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Hash, demand::set_ex)).doc(
        "key [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL] \
         FIELDS numfields (field value)...",
        "Sets fields and their TTL.");

fn set_options<'a>(args: &'a [&'a [u8]]) -> Option<Options<'a>> {
    args.get(2).and_then(|_| Options::parse(Form::Set, args, 0).ok())
}

fn hsetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(Form::Set, args, ctx.now)?;
    let mut change = Change::new(ctx, options.ttl.unwrap_or(Ttl::Remove))?;
    let mut fields = options.list.iter().step_by(2);
    let mut hash = open(ctx.db, args[1], fields.clone())?;
    if let Some(condition) = options.condition
        && fields.any(|field| hash.get(field).is_some() != (condition == Condition::Present))
    {
        ctx.reply.int(0);
        return Ok(());
    }
    for [field, value] in options.list.as_chunks::<2>().0 {
        hash.put(field, value, ctx.settings);
        change.apply(&mut hash, field);
    }
    drop(hash);
    ctx.db.notify(Classes::HASH, "hset", args[1]);
    if options.ttl.is_some() {
        change.notify(ctx, args[1]);
    }
    ctx.reply.int(1);
    Ok(())
}

/// What a command does to the TTLs of its fields.
struct Change {
    ttl: Ttl,
    is_past: bool,
    event: Option<&'static str>,
}

impl Change {
    fn new(ctx: &Ctx<'_>, ttl: Ttl) -> Result<Self, Error> {
        let is_past = match (ttl, ctx.settings.field_ttl_refusal) {
            (Ttl::Until(_), Some(why)) => return Err(Error::failure(why)),
            (Ttl::Until(at), None) => ctx.db.is_past(at, ctx.now),
            _ => false,
        };
        Ok(Self { ttl, is_past, event: None })
    }

    /// Changes an existing field. Returns the reply of `HEXPIRE` or `HPERSIST`.
    fn apply(&mut self, hash: &mut Editor<'_>, field: &[u8]) -> i64 {
        let (event, reply) = match self.ttl {
            Ttl::Until(_) if self.is_past => {
                hash.remove(field);
                ("hdel", 2)
            }
            Ttl::Until(at) => {
                hash.expire(field, at);
                ("hexpire", 1)
            }
            Ttl::Remove if hash.persist(field) => ("hpersist", 1),
            Ttl::Remove | Ttl::Keep => return NO_TTL,
        };
        self.event = Some(event);
        reply
    }

    fn notify(self, ctx: &mut Ctx<'_>, key: &[u8]) {
        if let Some(event) = self.event {
            ctx.db.notify_taken(Classes::HASH, event, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::keyspace::eviction::Eviction;
    use crate::testing::{Harness, fetch};

    #[test]
    fn an_expired_field_is_invisible_before_it_is_removed() {
        let mut h = Harness::with_replica(1);
        h.run("HSET h a 1 b 2 c 3");
        h.run("RPUSH l h");
        h.check("HPEXPIRE h 10 FIELDS 3 a c d", "*3|:1|:1|:-2|");
        h.now += 10;
        h.check("HGETALL h", "*2|$1|b|$1|2|");
        h.check("HLEN h", ":1|");
        h.check("HRANDFIELD h -2", "*2|$1|b|$1|b|");
        h.check("HSCAN h 0 NOVALUES", "*2|$1|0|*1|$1|b|");
        h.check("SORT l BY nosort GET *->a", "*1|$-1|");
        h.check("HINCRBY h a 5", ":5|");
        h.check("HTTL h FIELDS 2 a c", "*2|:-1|:-2|");
        h.check_replica();
    }

    #[test]
    fn fields_expire_in_steps_even_if_only_the_table_has_them() {
        let mut h = Harness::with_replica(1);
        (0..200).for_each(|n| drop(h.run(&format!("HSETEX old PX {} FIELDS 1 f{n} v", 1 + n))));
        h.run("RENAME old h");
        for (left, keys) in [(100, 1), (0, 0)] {
            let flush = h.db.shard(0).flush_now(h.index - 1, 1);
            h.tables[0].apply(&flush);
            h.db.shard(0).flushed(flush.mark);
            while h.db.shard(0).age_pins() {}
            h.db.shard(0).unload();
            h.now += 100;
            assert!(h.db.shard(0).begin_sweep(h.now, 10, (Eviction::Never, 0)));
            fetch(h.db.shard(0), 100);
            h.change(0, |it| it.finish_sweep((Eviction::Never, 0))).unwrap();
            let (reads, mut removed) = (h.tables[0].reads(), 0);
            for _ in 0..40 {
                removed += h.change(0, |it| it.expire_fields(7, &|_| false));
                fetch(h.db.shard(0), 100);
            }
            assert_eq!((removed, h.db.shard(0).keys(), h.tables[0].reads()), (100, keys, reads));
            h.check("HLEN h", &format!(":{left}|"));
        }
        assert_eq!(h.db.shard(0).next_expiry(), None);
        h.check_replica();
    }
}
