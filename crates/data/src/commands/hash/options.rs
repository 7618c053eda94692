//! The arguments of the hash commands with a `FIELDS` list. As in Redis 8, options may also follow it.

use crate::commands::string::TimeUnit;
use crate::error::Error;
use crate::parse::{self, is_word};
use quorate_base::Millis;

/// The latest expiry that Redis accepts for a field, in the year 4199.
const LATEST_MS: Millis = (1 << 46) - 1;

type Words<'a> = &'a [&'a [u8]];

/// Which options a command takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// `HEXPIRE` and its variants.
    Expire(TimeUnit),
    Get,
    Set,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Absent,
    Present,
    Greater,
    Less,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ttl {
    Keep,
    Remove,
    Until(Millis),
}

pub(super) struct Options<'a> {
    /// For `HSETEX`, fields and values alternate.
    pub(super) list: Words<'a>,
    pub(super) condition: Option<Condition>,
    pub(super) ttl: Option<Ttl>,
}

/// Parses `name key FIELDS count field...`.
pub(super) fn only_fields<'a>(args: Words<'a>) -> Result<Words<'a>, Error> {
    if !is_word(args[2], "fields") {
        return Err(Error::text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    match positive(args[3]) {
        None => Err(Error::text("ERR Number of fields must be a positive integer")),
        Some(count) if count == args.len() - 4 => Ok(&args[4..]),
        Some(_) => {
            Err(Error::text("ERR The `numfields` parameter must match the number of arguments"))
        }
    }
}

impl<'a> Options<'a> {
    pub(super) fn parse(form: Form, args: Words<'a>, now: Millis) -> Result<Self, Error> {
        let (mut options, mut rest) = (Self { list: &[], condition: None, ttl: None }, &args[2..]);
        let until = |unit, text| deadline(unit, text, now, args[0]).map(Ttl::Until);
        if let Form::Expire(unit) = form {
            (options.ttl, rest) = (Some(until(unit, args[2])?), &args[3..]);
        }
        let mut has_two_conditions = false;
        while let [word, after @ ..] = rest {
            rest = after;
            if is_word(word, "fields") {
                if !options.list.is_empty() {
                    return Err(Error::text("ERR FIELDS keyword specified multiple times"));
                }
                (options.list, rest) = form.list(rest, args[0])?;
            } else if let Some(condition) = form.condition(word) {
                let earlier = options.condition.replace(condition);
                if form == Form::Set && earlier.is_some() {
                    return Err(Error::text(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
                has_two_conditions |= earlier.is_some_and(|it| it != condition);
            } else if let Some((keyword, ttl)) = form.ttl_keyword()
                && (is_word(word, keyword) || TimeUnit::parse(word).is_some())
            {
                if options.ttl.replace(ttl).is_some() {
                    return Err(Error::owned(format!(
                        "ERR Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
                    )));
                } else if let Some(unit) = TimeUnit::parse(word) {
                    let time =
                        rest.split_off_first().ok_or(Error::text("ERR missing expire time"))?;
                    options.ttl = Some(until(unit, time)?);
                }
            } else {
                let shown = String::from_utf8_lossy(&word[..word.len().min(128)]);
                return Err(Error::owned(format!("ERR unknown argument: {shown}")));
            }
        }
        match options.list {
            [] => Err(Error::text("ERR missing FIELDS argument")),
            _ if has_two_conditions => Err(Error::text("ERR Multiple condition flags specified")),
            _ => Ok(options),
        }
    }
}

impl Form {
    /// Returns the words per field.
    pub(super) fn width(self) -> usize {
        if self == Self::Set { 2 } else { 1 }
    }

    /// Splits the words after `FIELDS` into the list and the rest.
    fn list<'a>(self, words: Words<'a>, command: &[u8]) -> Result<(Words<'a>, Words<'a>), Error> {
        let (too_short, invalid) = match self {
            Self::Expire(_) => (
                Some("ERR FIELDS requires at least numfields and one field argument"),
                "ERR Parameter `numFields` should be greater than 0",
            ),
            Self::Get | Self::Set => (None, "ERR invalid number of fields"),
        };
        if words.len() < 2 {
            return Err(
                too_short.map_or_else(|| Error::WrongArity(lowercase(command)), Error::text)
            );
        }
        let len = positive(words[0]).ok_or(Error::text(invalid))?.saturating_mul(self.width());
        words[1..].split_at_checked(len).ok_or(Error::text("ERR wrong number of arguments"))
    }

    fn condition(self, word: &[u8]) -> Option<Condition> {
        use Condition::{Absent, Greater, Less, Present};
        let known: &[_] = match self {
            Self::Expire(_) => &[("nx", Absent), ("xx", Present), ("gt", Greater), ("lt", Less)],
            Self::Get => &[],
            Self::Set => &[("fnx", Absent), ("fxx", Present)],
        };
        known.iter().find(|(name, _)| is_word(word, name)).map(|it| it.1)
    }

    fn ttl_keyword(self) -> Option<(&'static str, Ttl)> {
        match self {
            Self::Expire(_) => None,
            Self::Get => Some(("PERSIST", Ttl::Remove)),
            Self::Set => Some(("KEEPTTL", Ttl::Keep)),
        }
    }
}

fn deadline(unit: TimeUnit, text: &[u8], now: Millis, command: &[u8]) -> Result<Millis, Error> {
    let number = u64::try_from(parse::int(text)?)
        .map_err(|_| Error::text("ERR invalid expire time, must be >= 0"))?;
    let ms = number.saturating_mul(if unit.seconds { 1_000 } else { 1 });
    match ms.saturating_add(if unit.absolute { 0 } else { now }) {
        // The time 0 stands for no TTL in RDB files.
        at @ ..=LATEST_MS => Ok(at.max(1)),
        _ => Err(Error::owned(format!(
            "ERR invalid expire time in '{}' command",
            lowercase(command)
        ))),
    }
}

fn positive(text: &[u8]) -> Option<usize> {
    usize::try_from(parse::integer(text)?).ok().filter(|count| *count > 0)
}

fn lowercase(command: &[u8]) -> String {
    String::from_utf8_lossy(crate::place::database::split(command).1).to_lowercase()
}
