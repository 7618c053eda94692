//! INCREX, an increment with bounds and an expiry.

use super::{Lifetime, TimeUnit};
use crate::command::{Ctx, Keys, Spec};
use crate::error::Error;
use crate::keyspace::Expiry;
use crate::keyspace::events::Classes;
use crate::parse::{int, integer, is_word};
use crate::value::long_double::LongDouble;
use quorate_resp::Proto;

pub(super) const INCREX: Spec = Spec::grow("increx", -2, Keys::FIRST, increx).needs_agreement().fast().doc(
    "key [BYINT increment|BYFLOAT increment] [LBOUND bound] [UBOUND bound] [SATURATE] [EX seconds|\
     PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|PERSIST] [ENX]",
    "Increments a value within bounds, and sets when it expires.",
);

const INVERTED: Error = Error::text("ERR LBOUND can't be greater than UBOUND");

struct Options<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    bounds: [Option<&'a [u8]>; 2],
    saturates: bool,
    lifetime: Lifetime<'a>,
    /// An existing expiry stays.
    keeps_expiry: bool,
}

/// The value after the command, as text.
struct Sum {
    value: String,
    /// What was added; `None` if the bounds have prevented that.
    applied: Option<String>,
}

fn increx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, options) = (args[1], Options::parse(&args[2..])?);
    let add = if options.is_float { add_float } else { add_integer };
    // Invalid options are reported before the key's type.
    add(b"0", &options).err().filter(|it| *it != OVERFLOW).map_or(Ok(()), Err)?;
    let deadline = match options.lifetime {
        Lifetime::Until(unit, text) => Some(unit.deadline(text, ctx.now, INCREX.name)?),
        Lifetime::Keep | Lifetime::Unsaid => None,
    };
    let Sum { value, applied } = add(ctx.db.string(key)?.unwrap_or(b"0"), &options)?;
    if applied.is_some() {
        let expires = ctx.db.entry(key)?.is_some_and(|it| it.expiry().is_some());
        let persists = expires && matches!(options.lifetime, Lifetime::Keep);
        match deadline.filter(|_| !(expires && options.keeps_expiry)) {
            Some(at) if ctx.db.is_past(at, ctx.now) => {
                if ctx.db.delete(key)? {
                    ctx.db.notify(Classes::GENERIC, "del", key);
                }
            }
            deadline => {
                let expiry = deadline
                    .map_or(if persists { Expiry::Never } else { Expiry::Keep }, Expiry::At);
                ctx.db.set_string(key, value.as_bytes(), expiry, false)?;
                ctx.db.notify(
                    Classes::STRING,
                    if options.is_float { "incrbyfloat" } else { "incrby" },
                    key,
                );
                if deadline.is_some() || persists {
                    ctx.db.notify(
                        Classes::GENERIC,
                        if persists { "persist" } else { "expire" },
                        key,
                    );
                }
            }
        }
    }
    ctx.reply.array(2);
    for text in [&value, applied.as_deref().unwrap_or("0")] {
        match (options.is_float, ctx.reply.proto()) {
            (false, _) => ctx.reply.int(int(text.as_bytes())?),
            (true, Proto::Resp2) => ctx.reply.bulk(text.as_bytes()),
            (true, Proto::Resp3) => ctx.reply.raw(format!(",{text}\r\n").as_bytes()),
        }
    }
    Ok(())
}

const OVERFLOW: Error = Error::text("ERR applied increment would overflow");

fn add_integer(old: &[u8], options: &Options<'_>) -> Result<Sum, Error> {
    let parse = |name: &str, text: Option<&[u8]>, default| {
        let invalid = || Error::owned(format!("ERR {name} is not an integer or out of range"));
        text.map_or(Ok(default), |text| integer(text).ok_or_else(invalid)).map(i128::from)
    };
    let increment = parse("Increment", options.increment, 1)?;
    let (low, high) = (
        parse("LBOUND", options.bounds[0], i64::MIN)?,
        parse("UBOUND", options.bounds[1], i64::MAX)?,
    );
    if low > high {
        return Err(INVERTED);
    }
    let old = i128::from(int(old)?);
    let new = (old + increment).clamp(low, high);
    if new != old + increment && !options.saturates {
        return Ok(Sum { value: old.to_string(), applied: None });
    }
    let applied = i64::try_from(new - old).map_err(|_| OVERFLOW)?;
    Ok(Sum { value: new.to_string(), applied: Some(applied.to_string()) })
}

fn add_float(old: &[u8], options: &Options<'_>) -> Result<Sum, Error> {
    let parse = |name: &str, text: Option<&[u8]>, default| {
        let invalid = || Error::owned(format!("ERR {name} is not a valid float"));
        text.map_or(Ok(default), |text| LongDouble::parse(text).ok_or_else(invalid))
    };
    let increment = parse("Increment", options.increment, LongDouble::ZERO)?;
    if increment.is_infinite() {
        return Err(Error::text("ERR BYFLOAT increment cannot be Infinity"));
    }
    let low = parse("LBOUND", options.bounds[0], -LongDouble::INFINITY)?;
    let high = parse("UBOUND", options.bounds[1], LongDouble::INFINITY)?;
    if high.is_below(low) {
        return Err(INVERTED);
    }
    let old = LongDouble::parse(old).ok_or(Error::NotFloat)?;
    if old.is_infinite() {
        return Err(Error::text("ERR value cannot be Infinity"));
    }
    let bound = match old.add(increment) {
        Some(sum) if !sum.is_below(low) && !high.is_below(sum) => Ok(sum),
        Some(sum) => Err(if sum.is_below(low) { low } else { high }),
        None => Err(if increment.is_below(LongDouble::ZERO) { low } else { high }),
    };
    match bound {
        Err(_) if !options.saturates => Ok(Sum { value: old.to_string(), applied: None }),
        Ok(new) | Err(new) => {
            let applied = new.add(-old).ok_or(OVERFLOW)?;
            Ok(Sum { value: new.to_string(), applied: Some(applied.to_string()) })
        }
    }
}

impl<'a> Options<'a> {
    /// No option may repeat.
    fn parse(mut words: &[&'a [u8]]) -> Result<Self, Error> {
        let mut it = Self {
            increment: None,
            is_float: false,
            bounds: [None; 2],
            saturates: false,
            lifetime: Lifetime::Unsaid,
            keeps_expiry: false,
        };
        while let [word, rest @ ..] = words {
            let (is, value) = (|name| is_word(word, name), rest.first().copied());
            let is_unsaid = matches!(it.lifetime, Lifetime::Unsaid);
            let mut taken = 1;
            if (is("BYINT") || is("BYFLOAT")) && it.increment.is_none() {
                (it.increment, it.is_float) = (value, is("BYFLOAT"));
            } else if (is("LBOUND") || is("UBOUND"))
                && it.bounds[usize::from(is("UBOUND"))].is_none()
            {
                it.bounds[usize::from(is("UBOUND"))] = value;
            } else if let Some((unit, text)) =
                TimeUnit::parse(word).zip(value).filter(|_| is_unsaid)
            {
                it.lifetime = Lifetime::Until(unit, text);
            } else if is("PERSIST") && is_unsaid && !it.keeps_expiry {
                (it.lifetime, taken) = (Lifetime::Keep, 0);
            } else if is("ENX") && !it.keeps_expiry && !matches!(it.lifetime, Lifetime::Keep) {
                (it.keeps_expiry, taken) = (true, 0);
            } else if is("SATURATE") && !it.saturates {
                (it.saturates, taken) = (true, 0);
            } else {
                return Err(Error::Syntax);
            }
            words = rest.get(taken..).ok_or(Error::Syntax)?;
        }
        if it.keeps_expiry && matches!(it.lifetime, Lifetime::Unsaid) {
            return Err(Error::text("ERR ENX flag requires an expiration"));
        }
        Ok(it)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn a_rate_limiter_counts_to_its_bound_and_keeps_its_window() {
        let mut h = Harness::new(1);
        for reply in ["*2|:2|:2|", "*2|:4|:2|", "*2|:4|:0|"] {
            h.check("INCREX k BYINT 2 UBOUND 5 EX 9 ENX", reply);
            h.now += 1_000;
        }
        h.check("TTL k", ":6|");
        h.check("INCREX k BYFLOAT 2 UBOUND 4.5 SATURATE PERSIST", "*2|$3|4.5|$3|0.5|");
        h.check("TTL k", ":-1|");
    }
}
