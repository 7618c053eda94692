//! Strings.
//!
//! Redis stores a short string that it built from an argument as `int` or `embstr` and one that
//! it changed in place as `raw`; commands here pass that on, and OBJECT ENCODING answers from it.

use crate::command::KeyPositions;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec, Split, has_option};
use crate::commands::demand::parts;
use crate::error::Error;
use crate::eventual::Amount;
use crate::keyspace::events::Classes;
use crate::keyspace::{Expiry, Keyspace};
use crate::parse::{int, is_word};
use crate::types::string::decimal;
use crate::value::gap::Depth;
use crate::value::long_double::LongDouble;
use crate::value::sorted::Val;
use condition::Condition;
use quorate_base::Millis;

pub(super) mod condition;
mod increx;
mod lcs;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    GET,
    SET,
    SETNX,
    SETEX,
    PSETEX,
    GETSET,
    GETDEL,
    DELIFEQ,
    condition::DELEX,
    condition::DIGEST,
    GETEX,
    MGET,
    MSET,
    MSETNX,
    MSETEX,
    APPEND,
    STRLEN,
    INCR,
    DECR,
    INCRBY,
    DECRBY,
    INCRBYFLOAT,
    increx::INCREX,
    SETRANGE,
    GETRANGE,
    SUBSTR,
    lcs::LCS,
];

// --- GET and SET -----------------------------------------------------------------------------

const GET: Spec = Spec::read("get", 2, Keys::FIRST, get)
    .fast()
    .demands(Demand::Record(Depth::Value))
    .doc("key", "Returns a string.");

fn get(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_value(ctx, args[1])
}

/// Replies the string at `key` or null.
fn reply_value(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<(), Error> {
    match ctx.db.string(key)? {
        Some(value) => ctx.reply.bulk(value),
        None => {
            ctx.reply.null();
            ctx.db.notify_read(key, false);
        }
    }
    Ok(())
}

const SET: Spec = Spec::grow("set", -3, Keys::FIRST, set)
    .merges_whole()
    .needs_agreement_if(|args| has_option(args, 3, "nx") || condition::compares(args))
    .uses_by_options(set_use)
    .demands(Demand::ByArguments(parts::of_set))
    .doc(
        "key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] \
         [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL]",
        "Sets a string, overwriting a value of any type.",
    );

fn set(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, value) = (args[1], args[2]);
    if args.len() == 3 {
        ctx.db.set_string(key, value, Expiry::Never, false)?;
        ctx.db.notify(Classes::STRING, "set", key);
        ctx.reply.ok();
        return Ok(());
    }
    let options = SetOptions::parse(&args[3..])?;
    if ctx.settings.has_first_rules && options.condition.is_some_and(|it| it.0 != Condition::EQUAL)
    {
        return Err(Error::Syntax);
    }
    let expiry = options.lifetime.expiry(ctx.now, SET.name)?;
    if options.get {
        reply_value(ctx, key)?;
    }
    let is_met = match (options.must_exist, options.condition) {
        (Some(must_exist), _) => ctx.db.exists(key)? == must_exist,
        (_, Some((condition, operand))) => condition.is_met(ctx.db.string(key)?, operand)?,
        (None, None) => true,
    };
    if !is_met {
        if !options.get {
            ctx.reply.null();
        }
        return Ok(());
    }
    set_or_expire(ctx, key, value, expiry)?;
    if !options.get {
        ctx.reply.ok();
    }
    Ok(())
}

/// SET reads the old value only with GET or a condition.
fn set_use(args: &[&[u8]]) -> KeyUse {
    let gets = has_option(args, 3, "get") || condition::compares(args);
    if gets { KeyUse::CHANGE } else { KeyUse::REPLACE }
}

/// Sets the key; one that would be expired from the start is deleted instead.
fn set_or_expire(ctx: &mut Ctx<'_>, key: &[u8], value: &[u8], expiry: Expiry) -> Result<(), Error> {
    let is_past = matches!(expiry, Expiry::At(at) if ctx.db.is_past(at, ctx.now));
    if is_past {
        ctx.db.delete(key)?;
    } else {
        ctx.db.set_string(key, value, expiry, false)?;
    }
    ctx.db.notify(Classes::STRING, "set", key);
    if matches!(expiry, Expiry::At(_)) {
        ctx.db.notify(Classes::GENERIC, "expire", key);
    }
    if is_past {
        ctx.db.notify(Classes::EXPIRED, "expired", key);
    }
    Ok(())
}

/// The options of SET.
struct SetOptions<'a> {
    /// NX: `Some(false)`, XX: `Some(true)`.
    must_exist: Option<bool>,
    condition: Option<(Condition, &'a [u8])>,
    get: bool,
    lifetime: Lifetime<'a>,
}

#[derive(Clone, Copy)]
enum Lifetime<'a> {
    /// No option mentions it.
    Unsaid,
    /// KEEPTTL for SET, PERSIST for GETEX.
    Keep,
    /// The unit and the number yet to be parsed.
    Until(TimeUnit, &'a [u8]),
}

impl<'a> SetOptions<'a> {
    fn parse(words: &[&'a [u8]]) -> Result<Self, Error> {
        let mut options =
            Self { must_exist: None, condition: None, get: false, lifetime: Lifetime::Unsaid };
        let mut at = 0;
        while let Some(&word) = words.get(at) {
            if is_word(word, "NX") && options.must_exist != Some(true) {
                options.must_exist = Some(false);
            } else if is_word(word, "XX") && options.must_exist != Some(false) {
                options.must_exist = Some(true);
            } else if let Some(condition) = Condition::parse(word)
                && options.condition.is_none()
            {
                at += 1;
                options.condition = Some((condition, words.get(at).ok_or(Error::Syntax)?));
            } else if is_word(word, "GET") {
                options.get = true;
            } else {
                at += options.lifetime.take(&words[at..], "KEEPTTL")?;
            }
            at += 1;
        }
        if options.must_exist.is_some() && options.condition.is_some() {
            return Err(Error::Syntax);
        }
        Ok(options)
    }
}

impl<'a> Lifetime<'a> {
    fn expiry(self, now: Millis, command: &str) -> Result<Expiry, Error> {
        Ok(match self {
            Self::Unsaid => Expiry::Never,
            Self::Keep => Expiry::Keep,
            Self::Until(unit, text) => Expiry::At(unit.deadline(text, now, command)?),
        })
    }

    /// Takes the option at the head of `words`: `keep` or a unit with its number. Returns how many
    /// words beyond the first it took. Options may repeat, but not mix.
    fn take(&mut self, words: &[&'a [u8]], keep: &str) -> Result<usize, Error> {
        if is_word(words[0], keep) && matches!(self, Self::Unsaid | Self::Keep) {
            *self = Self::Keep;
            return Ok(0);
        }
        let unit = TimeUnit::parse(words[0]).ok_or(Error::Syntax)?;
        let number = words.get(1).ok_or(Error::Syntax)?;
        match self {
            Self::Keep => return Err(Error::Syntax),
            Self::Until(earlier, _) if *earlier != unit => return Err(Error::Syntax),
            Self::Until(..) | Self::Unsaid => *self = Self::Until(unit, number),
        }
        Ok(1)
    }
}

/// How an option gives a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeUnit {
    pub(super) seconds: bool,
    pub(super) absolute: bool,
}

impl TimeUnit {
    pub(super) const EX: Self = Self { seconds: true, absolute: false };
    pub(super) const PX: Self = Self { seconds: false, absolute: false };
    pub(super) const EXAT: Self = Self { seconds: true, absolute: true };
    pub(super) const PXAT: Self = Self { seconds: false, absolute: true };

    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        [("EX", Self::EX), ("PX", Self::PX), ("EXAT", Self::EXAT), ("PXAT", Self::PXAT)]
            .into_iter()
            .find_map(|(name, unit)| is_word(word, name).then_some(unit))
    }

    /// The time that `text` means, or the error that Redis replies for `command`.
    fn deadline(self, text: &[u8], now: Millis, command: &str) -> Result<Millis, Error> {
        let invalid = || Error::owned(format!("ERR invalid expire time in '{command}' command"));
        let number = int(text)?;
        if number <= 0 {
            return Err(invalid());
        }
        let ms = if self.seconds { number.checked_mul(1000) } else { Some(number) };
        let base = if self.absolute { 0 } else { now };
        let at = ms.and_then(|ms| ms.checked_add_unsigned(base)).ok_or_else(invalid)?;
        Ok(at.unsigned_abs())
    }
}

const SETNX: Spec = Spec::grow("setnx", 3, Keys::FIRST, setnx)
    .needs_agreement()
    .fast()
    .uses(KeyUse::CREATE)
    .demands(Demand::Record(Depth::Head))
    .doc("key value", "Sets a string if the key does not exist.");

fn setnx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let absent = !ctx.db.exists(args[1])?;
    if absent {
        ctx.db.set_string(args[1], args[2], Expiry::Never, false)?;
        ctx.db.notify(Classes::STRING, "set", args[1]);
    }
    ctx.reply.int(i64::from(absent));
    Ok(())
}

const SETEX: Spec = Spec::grow("setex", 4, Keys::FIRST, setex)
    .merges_whole()
    .uses(KeyUse::REPLACE)
    .demands(Demand::Record(Depth::Head))
    .doc("key seconds value", "Sets a string with a TTL in seconds.");

fn setex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_with_lifetime(ctx, args, TimeUnit::EX, SETEX.name)
}

const PSETEX: Spec = Spec::grow("psetex", 4, Keys::FIRST, psetex)
    .merges_whole()
    .uses(KeyUse::REPLACE)
    .demands(Demand::Record(Depth::Head))
    .doc("key milliseconds value", "Sets a string with a TTL in milliseconds.");

fn psetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_with_lifetime(ctx, args, TimeUnit::PX, PSETEX.name)
}

fn set_with_lifetime(
    ctx: &mut Ctx<'_>,
    args: &[&[u8]],
    unit: TimeUnit,
    command: &str,
) -> Result<(), Error> {
    let at = unit.deadline(args[2], ctx.now, command)?;
    ctx.db.set_string(args[1], args[3], Expiry::At(at), false)?;
    ctx.db.notify(Classes::STRING, "set", args[1]);
    ctx.db.notify(Classes::GENERIC, "expire", args[1]);
    ctx.reply.ok();
    Ok(())
}

const GETSET: Spec = Spec::grow("getset", 3, Keys::FIRST, getset)
    .merges_whole()
    .fast()
    .doc("key value", "Sets a string and returns the previous value.");

fn getset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_value(ctx, args[1])?;
    ctx.db.set_string(args[1], args[2], Expiry::Never, false)?;
    ctx.db.notify(Classes::STRING, "set", args[1]);
    Ok(())
}

const DELIFEQ: Spec = Spec::write("delifeq", 3, Keys::FIRST, delifeq)
    .needs_agreement()
    .fast()
    .uses(KeyUse::TAKE)
    .frees_space()
    .demands(Demand::Record(Depth::Value))
    .doc("key value", "Deletes a string that has this value.");

fn delifeq(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let is_deleted = ctx.db.string(args[1])? == Some(args[2]) && ctx.db.delete(args[1])?;
    if is_deleted {
        ctx.db.notify(Classes::GENERIC, "del", args[1]);
    }
    ctx.reply.int(is_deleted.into());
    Ok(())
}

const GETDEL: Spec = Spec::write("getdel", 2, Keys::FIRST, getdel)
    .needs_agreement()
    .fast()
    .uses(KeyUse::TAKE)
    .frees_space()
    .doc("key", "Returns a string and deletes it.");

fn getdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_value(ctx, args[1])?;
    if ctx.db.delete(args[1])? {
        ctx.db.notify(Classes::GENERIC, "del", args[1]);
    }
    Ok(())
}

const GETEX: Spec = Spec::write("getex", -2, Keys::FIRST, getex).merges().fast().doc(
    "key [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|PERSIST]",
    "Returns a string and sets when it expires.",
);

fn getex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = args[1];
    let mut lifetime = Lifetime::Unsaid;
    let mut at = 2;
    while at < args.len() {
        at += 1 + lifetime.take(&args[at..], "PERSIST")?;
    }
    let Some(entry) = ctx.db.entry(key)? else {
        ctx.reply.null();
        ctx.db.notify_read(key, false);
        return Ok(());
    };
    let expires = entry.expiry().is_some();
    ctx.reply.bulk(entry.value().ok_or(Error::WrongType)?);
    match lifetime {
        Lifetime::Until(unit, text) => {
            let at = unit.deadline(text, ctx.now, GETEX.name)?;
            ctx.db.set_expiry(key, Some(at))?;
            ctx.db.notify_expiry(key);
        }
        Lifetime::Keep if expires => {
            ctx.db.set_expiry(key, None)?;
            ctx.db.notify(Classes::GENERIC, "persist", key);
        }
        Lifetime::Keep | Lifetime::Unsaid => {}
    }
    Ok(())
}

// --- several keys ----------------------------------------------------------------------------

const MGET: Spec = Spec::read("mget", -2, Keys::EVERY, mget)
    .fast()
    .split(Split::PerKey)
    .demands(Demand::Record(Depth::Value))
    .doc("key...", "Returns several strings.");

fn mget(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    ctx.reply.array(args.len() - 1);
    for key in &args[1..] {
        match ctx.db.entry(key)?.and_then(|entry| entry.value()) {
            Some(value) => ctx.reply.bulk(value),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

const MSET: Spec = Spec::grow("mset", -3, Keys::PAIRS, mset)
    .merges_whole()
    .uses(KeyUse::REPLACE)
    .split(Split::Same)
    .foreseen(Keyspace::foresee_sets)
    .demands(Demand::Record(Depth::Head))
    .doc("(key value)...", "Sets several strings at once.");

fn mset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    set_pairs(ctx, pairs_of(args, MSET.name)?)?;
    ctx.reply.ok();
    Ok(())
}

const MSETNX: Spec = Spec::grow("msetnx", -3, Keys::PAIRS, msetnx)
    .needs_agreement()
    .uses(KeyUse::CREATE)
    .split(Split::AllOrNone)
    .foreseen(Keyspace::foresee_new_sets)
    .demands(Demand::Record(Depth::Head))
    .doc("(key value)...", "Sets several strings if none of the keys exists.");

fn msetnx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let pairs = pairs_of(args, MSETNX.name)?;
    for [key, _] in pairs {
        if ctx.db.exists(key)? {
            ctx.reply.int(0);
            return Ok(());
        }
    }
    set_pairs(ctx, pairs)?;
    ctx.reply.int(1);
    Ok(())
}

const MSETEX: Spec = Spec::grow("msetex", -4, Keys::found(msetex_keys), msetex)
    .merges_whole()
    .needs_agreement_if(|args| {
        pair_count(args).is_ok_and(|it| {
            has_option(args, 2 + 2 * it, "nx") || has_option(args, 2 + 2 * it, "xx")
        })
    })
    .uses(KeyUse::REPLACE)
    .demands(Demand::Record(Depth::Head))
    .doc(
        "numkeys (key value)... [NX|XX] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT \
         unix-milliseconds|KEEPTTL]",
        "Sets several strings with one expiry.",
    );

fn msetex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (pairs, words) = args[2..].split_at(2 * pair_count(args)?);
    let (pairs, options) = (pairs.as_chunks().0, SetOptions::parse(words)?);
    if options.get || options.condition.is_some() {
        return Err(Error::Syntax);
    }
    let expiry = options.lifetime.expiry(ctx.now, MSETEX.name)?;
    for [key, _] in pairs {
        if let Some(must_exist) = options.must_exist
            && ctx.db.exists(key)? != must_exist
        {
            ctx.reply.int(0);
            return Ok(());
        }
    }
    for [key, value] in pairs {
        set_or_expire(ctx, key, value, expiry)?;
    }
    ctx.reply.int(1);
    Ok(())
}

fn msetex_keys(args: &[&[u8]], out: &mut KeyPositions) -> bool {
    out.extend((2..).step_by(2).take(pair_count(args).unwrap_or(0)));
    true
}

fn pair_count(args: &[&[u8]]) -> Result<usize, Error> {
    let count = args
        .get(1)
        .and_then(|it| int(it).ok())
        .filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or(Error::text("ERR invalid numkeys value"))? as usize;
    (2 + 2 * count <= args.len())
        .then_some(count)
        .ok_or(Error::text("ERR wrong number of key-value pairs"))
}

fn pairs_of<'a, 'b>(args: &'a [&'b [u8]], command: &str) -> Result<&'a [[&'b [u8]; 2]], Error> {
    match args[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(Error::WrongArity(command.into())),
    }
}

fn set_pairs(ctx: &mut Ctx<'_>, pairs: &[[&[u8]; 2]]) -> Result<(), Error> {
    for [key, value] in pairs {
        ctx.db.set_string(key, value, Expiry::Never, false)?;
        ctx.db.notify(Classes::STRING, "set", key);
    }
    Ok(())
}

// --- numbers ---------------------------------------------------------------------------------

const INCR: Spec =
    Spec::grow("incr", 2, Keys::FIRST, incr).merges().fast().doc("key", "Adds one to an integer.");

fn incr(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(ctx, args[1], 1)
}

const DECR: Spec = Spec::grow("decr", 2, Keys::FIRST, decr)
    .merges()
    .fast()
    .doc("key", "Subtracts one from an integer.");

fn decr(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(ctx, args[1], -1)
}

const INCRBY: Spec = Spec::grow("incrby", 3, Keys::FIRST, incrby)
    .merges()
    .fast()
    .doc("key increment", "Increments a value by an integer.");

fn incrby(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(ctx, args[1], int(args[2])?)
}

const DECRBY: Spec = Spec::grow("decrby", 3, Keys::FIRST, decrby)
    .merges()
    .fast()
    .doc("key decrement", "Decrements a value by an integer.");

fn decrby(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let decrement = int(args[2])?;
    let increment = decrement.checked_neg().ok_or(Error::text("ERR decrement would overflow"))?;
    add(ctx, args[1], increment)
}

fn add(ctx: &mut Ctx<'_>, key: &[u8], increment: i64) -> Result<(), Error> {
    let old = match ctx.db.string(key)? {
        Some(value) => int(value)?,
        None => 0,
    };
    let new = old
        .checked_add(increment)
        .ok_or(Error::text("ERR increment or decrement would overflow"))?;
    ctx.db.note_sum(key, || Amount::Integer(increment))?;
    let mut buffer = [0; 20];
    ctx.db.set_string(key, decimal(new, &mut buffer), Expiry::Keep, false)?;
    ctx.db.notify(Classes::STRING, "incrby", key);
    ctx.reply.int(new);
    Ok(())
}

const INCRBYFLOAT: Spec = Spec::grow("incrbyfloat", 3, Keys::FIRST, incrbyfloat)
    .merges()
    .fast()
    .doc("key increment", "Increments a value by a floating-point number.");

fn incrbyfloat(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let old = match ctx.db.string(args[1])? {
        Some(value) => LongDouble::parse(value).ok_or(Error::NotFloat)?,
        None => LongDouble::ZERO,
    };
    let increment = LongDouble::parse(args[2]).ok_or(Error::NotFloat)?;
    let sum = old
        .add(increment)
        .ok_or(Error::text("ERR increment would produce NaN or Infinity"))?
        .to_string();
    ctx.db.note_sum(args[1], || Amount::Decimal(Val::from_slice(args[2])))?;
    ctx.db.set_string(args[1], sum.as_bytes(), Expiry::Keep, false)?;
    ctx.db.notify(Classes::STRING, "incrbyfloat", args[1]);
    ctx.reply.bulk(sum.as_bytes());
    Ok(())
}

// --- parts -----------------------------------------------------------------------------------

const APPEND: Spec = Spec::grow("append", 3, Keys::FIRST, append)
    .needs_agreement()
    .fast()
    .uses(KeyUse::INSERT)
    .demands(Demand::Bytes(|_, len| parts::bytes(len - 1..len)))
    .doc("key value", "Appends to a string, creating it if necessary.");

fn append(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, suffix) = (args[1], args[2]);
    let Some(len) = ctx.db.string_len(key)? else {
        ctx.db.set_string(key, suffix, Expiry::Never, false)?;
        ctx.db.notify(Classes::STRING, "append", key);
        ctx.reply.int(suffix.len() as i64);
        return Ok(());
    };
    check_len(ctx, args[1], len as u64, suffix.len())?;
    ctx.db.patch_string(key, len, suffix)?;
    ctx.db.notify(Classes::STRING, "append", key);
    ctx.reply.int((len + suffix.len()) as i64);
    Ok(())
}

const STRLEN: Spec = Spec::read("strlen", 2, Keys::FIRST, strlen)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Record(Depth::Head))
    .doc("key", "Returns the length of a string.");

fn strlen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let len = ctx.db.string_len(args[1])?.unwrap_or(0);
    ctx.reply.int(len as i64);
    Ok(())
}

const SETRANGE: Spec = Spec::grow("setrange", 4, Keys::FIRST, setrange)
    .needs_agreement()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Bytes(|args, len| {
        let offset = usize::try_from(int(args[2]).ok()?).ok()?;
        parts::bytes(offset.min(len - 1)..(offset + args[3].len()).min(len))
    }))
    .doc("key offset value", "Overwrites a part of a string.");

fn setrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, data) = (args[1], args[3]);
    let offset =
        u64::try_from(int(args[2])?).map_err(|_| Error::text("ERR offset is out of range"))?;
    let len = ctx.db.string_len(key)?.unwrap_or(0);
    if data.is_empty() {
        ctx.reply.int(len as i64);
        return Ok(());
    }
    check_len(ctx, args[1], offset, data.len())?;
    let offset = usize::try_from(offset).expect("the offset is within the limit on strings");
    ctx.db.patch_string(key, offset, data)?;
    ctx.db.notify(Classes::STRING, "setrange", key);
    ctx.reply.int(len.max(offset + data.len()) as i64);
    Ok(())
}

/// Rejects a write whose end would exceed `proto-max-bulk-len`, or the memory.
fn check_len(ctx: &Ctx<'_>, key: &[u8], offset: u64, len: usize) -> Result<(), Error> {
    if offset.saturating_add(len as u64) > ctx.settings.proto_max_bulk_len as u64 {
        return Err(Error::TooLong);
    }
    ctx.check_growth(key, offset as usize + len)
}

const RANGE: Demand = Demand::Bytes(|args, len| {
    parts::bytes(byte_range(int(args[2]).ok()?, int(args[3]).ok()?, len))
});

const GETRANGE: Spec = Spec::read("getrange", 4, Keys::FIRST, getrange)
    .demands(RANGE)
    .doc("key start end", "Returns a part of a string.");

const SUBSTR: Spec = Spec::read("substr", 4, Keys::FIRST, getrange)
    .demands(RANGE)
    .doc("key start end", "Returns a part of a string.");

fn getrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, end) = (int(args[2])?, int(args[3])?);
    ctx.reply
        .bulk(&ctx.db.substring(args[1], |len| byte_range(start, end, len))?.unwrap_or_default());
    Ok(())
}

fn byte_range(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    inclusive_range(start, end, len as u64)
        .map_or(0..0, |(from, to)| from as usize..to as usize + 1)
}

/// Resolves a range whose ends may count from the end, both inclusive, within `len` units; `None`
/// if nothing is in it. Ends before the first unit mean the first unit, except that two ends in
/// the wrong order are an empty range even there.
pub(super) fn inclusive_range(start: i64, end: i64, len: u64) -> Option<(u64, u64)> {
    if start < 0 && end < 0 && start > end {
        return None;
    }
    clamped_range(start, end, len)
}

/// Like [`inclusive_range`], but clamps both ends before comparing them.
pub(super) fn clamped_range(start: i64, end: i64, len: u64) -> Option<(u64, u64)> {
    let resolve = |position: i64| {
        if position < 0 {
            len.saturating_sub(position.unsigned_abs())
        } else {
            position.unsigned_abs()
        }
    };
    let (from, to) = (resolve(start), resolve(end).min(len.checked_sub(1)?));
    (from <= to).then_some((from, to))
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn set_replies_as_its_options_ask() {
        let mut h = Harness::new(4);
        h.check("SET k 1 NX", "+OK|");
        h.check("SET k 2 NX", "$-1|");
        h.check("SET k 2 NX GET", "$1|1|");
        h.check("SET k 2 XX GET", "$1|1|");
        h.check("SET absent 2 XX GET", "$-1|");
        h.check("GET absent", "$-1|");
        h.check("SET k 3 NX XX", "-ERR syntax error|");
        h.check("SET k 3 EX 10 KEEPTTL", "-ERR syntax error|");
        h.check("SET k 3 EX 10 PX 10", "-ERR syntax error|");
        h.check("SET k 3 EX 10 EX 20", "+OK|");
        h.check("SET k 3 EX", "-ERR syntax error|");
        h.check("SET k 3 EX x", "-ERR value is not an integer or out of range|");
        h.check("SET k 3 PX 0", "-ERR invalid expire time in 'set' command|");
        h.check("SET k 3 EX 9223372036854775807", "-ERR invalid expire time in 'set' command|");
    }

    #[test]
    fn lifetimes_end() {
        let mut h = Harness::new(4);
        h.check("SET k v PX 100", "+OK|");
        h.check("SET k w KEEPTTL", "+OK|");
        h.check("INCRBY n 5", ":5|");
        h.check("GETEX n EX 1", "$1|5|");
        h.check("INCR n", ":6|");
        h.now += 100;
        h.check("MGET k n", "*2|$-1|$1|6|");
        h.check("GETEX n PERSIST", "$1|6|");
        h.now += 10_000;
        h.check("GET n", "$1|6|");
        h.check("SET n 1 PXAT 1", "+OK|");
        h.check("GET n", "$-1|");
    }

    #[test]
    fn numbers_stay_in_range() {
        let mut h = Harness::new(4);
        h.check("SET n 9223372036854775807", "+OK|");
        h.check("INCR n", "-ERR increment or decrement would overflow|");
        h.check("DECRBY n -9223372036854775808", "-ERR decrement would overflow|");
        h.check("DECRBY n 9223372036854775807", ":0|");
        h.check("DECRBY n 9223372036854775807", ":-9223372036854775807|");
        h.check("DECR n", ":-9223372036854775808|");
        h.check("GET n", "$20|-9223372036854775808|");
        h.check("INCRBYFLOAT f 10.5", "$4|10.5|");
        h.check("INCRBYFLOAT f 0.1", "$4|10.6|");
        h.check("INCRBYFLOAT f 5.0e3", "$22|5010.60000000000000009|");
        h.check("INCRBYFLOAT f inf", "-ERR increment would produce NaN or Infinity|");
        h.check("INCRBYFLOAT f nan", "-ERR value is not a valid float|");
    }

    #[test]
    fn parts_follow_redis() {
        let mut h = Harness::new(4);
        h.check("APPEND s Hello", ":5|");
        h.check("APPEND s !", ":6|");
        h.check("SETRANGE s 8 x", ":9|");
        h.check("GETRANGE s -4 -1", "$4|!\0\0x|");
        h.check("GETRANGE s -1 -4", "$0||");
        h.check("SUBSTR s 0 4", "$5|Hello|");
        h.check("SETRANGE s -1 x", "-ERR offset is out of range|");
        h.check("SETRANGE absent 3 \0", ":4|");
        h.check(
            "SETRANGE s 536870911 xx",
            "-ERR string exceeds maximum allowed size (proto-max-bulk-len)|",
        );
        h.check("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command|");
        h.check("MSETNX a 1 s 2", ":0|");
        h.check("MSETNX a 1 b 2", ":1|");
    }

    /// Strings, bitmaps and HyperLogLogs share keys here, so that each meets what the others made.
    #[test]
    fn replicas_follow() {
        let templates = [
            "SET K V",
            "SET K V PX 20",
            "SET K V KEEPTTL GET",
            "SETRANGE K % V",
            "APPEND K V",
            "GETEX K PX 30",
            "GETEX K PERSIST",
            "GETDEL K",
            "INCRBY K %",
            "INCRBYFLOAT K %.5",
            "MSET K V K V",
            "MSETNX K V K V",
            "SETBIT K % 1",
            "BITOP XOR K K K",
            "BITOP NOT K K",
            "BITFIELD K SET u7 % 99 OVERFLOW FAIL INCRBY i9 #3 200",
            "PFADD K V %",
            "PFADD h % V",
            "PFCOUNT h",
            "PFMERGE K h",
        ];
        let mut prng = quorate_base::Prng::new(11);
        let mut h = Harness::with_replica(4);
        for round in 0..4000 {
            let template = templates[prng.below(templates.len() as u64) as usize];
            let words = template.split(' ').map(|word| match word {
                "K" => format!("k{}", prng.below(4)),
                "V" => "v".repeat(prng.below(60) as usize),
                _ => word.replace('%', &prng.below(100).to_string()),
            });
            let words: Vec<String> = words.collect();
            let args: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            let reply = h.run_args(&args);
            assert!(!reply.starts_with(b"-ERR unknown"), "{words:?}");
            h.now += prng.below(5);
            if round % 16 == 0 {
                h.check_replica();
            }
        }
    }
}
