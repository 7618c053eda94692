//! Commands that set, read and clear a key's TTL.

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::value::gap::Depth;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] =
    &[EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT, TTL, PTTL, EXPIRETIME, PEXPIRETIME, PERSIST];

/// Milliseconds in the unit of a command.
const SECONDS: i64 = 1000;
const MILLIS: i64 = 1;

const EXPIRE: Spec = Spec::write("expire", -3, Keys::FIRST, expire)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .frees_space()
    .demands(Demand::EXPIRY)
    .doc("key seconds [NX|XX|GT|LT]", "Sets the TTL of a key in seconds.");

fn expire(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set(ctx, args, EXPIRE.name, ctx.now as i64, SECONDS)
}

const PEXPIRE: Spec = Spec::write("pexpire", -3, Keys::FIRST, pexpire)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .frees_space()
    .demands(Demand::EXPIRY)
    .doc("key milliseconds [NX|XX|GT|LT]", "Sets the TTL of a key in milliseconds.");

fn pexpire(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set(ctx, args, PEXPIRE.name, ctx.now as i64, MILLIS)
}

const EXPIREAT: Spec = Spec::write("expireat", -3, Keys::FIRST, expireat)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .frees_space()
    .demands(Demand::EXPIRY)
    .doc("key unix-seconds [NX|XX|GT|LT]", "Sets the expiry of a key as a Unix time in seconds.");

fn expireat(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set(ctx, args, EXPIREAT.name, 0, SECONDS)
}

const PEXPIREAT: Spec = Spec::write("pexpireat", -3, Keys::FIRST, pexpireat)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .frees_space()
    .demands(Demand::EXPIRY)
    .doc(
        "key unix-milliseconds [NX|XX|GT|LT]",
        "Sets the expiry of a key as a Unix time in milliseconds.",
    );

fn pexpireat(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set(ctx, args, PEXPIREAT.name, 0, MILLIS)
}

/// NX, XX, GT and LT.
#[derive(Default)]
struct Conditions {
    absent: bool,
    present: bool,
    later: bool,
    sooner: bool,
}

impl Conditions {
    fn parse(args: &[&[u8]]) -> Result<Self, Error> {
        let mut it = Self::default();
        for arg in args {
            match () {
                () if parse::is_word(arg, "nx") => it.absent = true,
                () if parse::is_word(arg, "xx") => it.present = true,
                () if parse::is_word(arg, "gt") => it.later = true,
                () if parse::is_word(arg, "lt") => it.sooner = true,
                () => {
                    let option = String::from_utf8_lossy(arg);
                    return Err(Error::owned(format!("ERR Unsupported option {option}")));
                }
            }
        }
        if it.absent && (it.present || it.later || it.sooner) {
            return Err(Error::text(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if it.later && it.sooner {
            return Err(Error::text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(it)
    }

    /// A key without a TTL counts as having an infinite one.
    fn allow(&self, current: Option<i64>, at: i64) -> bool {
        !(self.absent && current.is_some()
            || self.present && current.is_none()
            || self.later && current.is_none_or(|current| at <= current)
            || self.sooner && current.is_some_and(|current| at >= current))
    }
}

fn set(ctx: &mut Ctx<'_>, args: &[&[u8]], name: &str, base: i64, unit: i64) -> Result<(), Error> {
    let conditions = Conditions::parse(&args[3..])?;
    let at = parse::int(args[2])?
        .checked_mul(unit)
        .and_then(|ms| ms.checked_add(base))
        .ok_or_else(|| Error::owned(format!("ERR invalid expire time in '{name}' command")))?;
    let Some(entry) = ctx.db.entry(args[1])? else {
        ctx.reply.int(0);
        return Ok(());
    };
    let allowed = conditions.allow(entry.expiry().map(|ms| ms as i64), at);
    if allowed {
        // A time before 1970 has passed like any other.
        ctx.db.set_expiry(args[1], Some(at.max(0) as u64))?;
        ctx.db.notify_expiry(args[1]);
    }
    ctx.reply.int(i64::from(allowed));
    Ok(())
}

const TTL: Spec = Spec::read("ttl", 2, Keys::FIRST, ttl)
    .fast()
    .nondeterministic()
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Returns the TTL of a key in seconds.");

fn ttl(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let now = ctx.now as i64;
    ask(ctx, args[1], |at| (at - now + SECONDS / 2) / SECONDS)
}

const PTTL: Spec = Spec::read("pttl", 2, Keys::FIRST, pttl)
    .fast()
    .nondeterministic()
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Returns the TTL of a key in milliseconds.");

fn pttl(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let now = ctx.now as i64;
    ask(ctx, args[1], |at| at - now)
}

const EXPIRETIME: Spec = Spec::read("expiretime", 2, Keys::FIRST, expiretime)
    .fast()
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Returns the expiry of a key as a Unix time in seconds.");

fn expiretime(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ask(ctx, args[1], |at| at / SECONDS + i64::from(at % SECONDS >= SECONDS / 2))
}

pub(super) const PEXPIRETIME: Spec = Spec::read("pexpiretime", 2, Keys::FIRST, pexpiretime)
    .fast()
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Returns the expiry of a key as a Unix time in milliseconds.");

fn pexpiretime(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ask(ctx, args[1], |at| at)
}

/// Replies with `answer` applied to the expiry time; -1 without a TTL, -2 if the key is missing.
fn ask(ctx: &mut Ctx<'_>, key: &[u8], answer: impl FnOnce(i64) -> i64) -> Result<(), Error> {
    let reply = match ctx.db.entry_untouched(key)? {
        None => -2,
        Some(entry) => entry.expiry().map_or(-1, |at| answer(at as i64)),
    };
    ctx.reply.int(reply);
    Ok(())
}

const PERSIST: Spec = Spec::write("persist", 2, Keys::FIRST, persist)
    .merges()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::EXPIRY)
    .doc("key", "Removes the TTL of a key.");

fn persist(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let expires = ctx.db.entry(args[1])?.is_some_and(|entry| entry.expiry().is_some());
    if expires {
        ctx.db.set_expiry(args[1], None)?;
        ctx.db.notify(Classes::GENERIC, "persist", args[1]);
    }
    ctx.reply.int(i64::from(expires));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn conditions_compare_with_the_expiry_there_is() {
        let mut h = Harness::new(2);
        h.check("SET k v", "+OK|");
        h.check("EXPIRE k 100 XX", ":0|");
        h.check("EXPIRE k 100 GT", ":0|");
        h.check("EXPIRE k 100 LT", ":1|");
        h.check("EXPIRE k 50 NX", ":0|");
        h.check("EXPIRE k 50 GT", ":0|");
        h.check("EXPIRE k 200 XX GT", ":1|");
        h.check("TTL k", ":200|");
        h.check("PERSIST k", ":1|");
        h.check("PERSIST k", ":0|");
        h.check("TTL k", ":-1|");
        h.check("EXPIRE k 1 gt lt", "-ERR GT and LT options at the same time are not compatible|");
        h.check("EXPIRE k x what", "-ERR Unsupported option what|");
    }

    #[test]
    fn keys_are_gone_at_their_time() {
        let mut h = Harness::new(2);
        h.check("SET k v", "+OK|");
        h.check("PEXPIRE k 1500", ":1|");
        h.check("TTL k", ":2|");
        h.now += 1499;
        h.check("PTTL k", ":1|");
        h.now += 1;
        h.check("PTTL k", ":-2|");
        h.check("DBSIZE", ":1|");
        h.check("DEL k", ":0|");
        h.check("DBSIZE", ":0|");
        h.check("SET k v", "+OK|");
        h.check("EXPIRE k -1", ":1|");
        h.check("EXISTS k", ":0|");
        h.check("EXPIRE k 9223372036854775807", "-ERR invalid expire time in 'expire' command|");
    }
}
