//! SORT and SORT_RO: the elements of a list, set or sorted set in order, or what they refer to.

use super::list;
use crate::command::demand::Demand;
use crate::command::demand::Reference;
use crate::command::{Ctx, Destination, KeyPositions, KeyUse, Keys, Spec};
use crate::cost;
use crate::db::Db;
use crate::error::Error;
use crate::parse;
use crate::place::database;
use crate::types::hash::Fields;
use crate::value::entry::Kind;
use crate::value::gap::Depth;
use crate::value::sorted::Sub;
use std::cmp::Ordering;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[SORT, SORT_RO];

/// The prefix of a sorted set's score-ordered elements.
const SCORE_PREFIX: &[u8] = b"s";
const SCORE_PREFIX_BYTES: usize = 1 + 8;

/// The memory of a key that is read ahead for a pattern, besides its name.
const REFERENCE_BYTES: u64 = 256;

/// A BY or GET pattern.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// No `*` in it: refers to nothing.
    Nothing,
    /// The key is `before`, the element, `after`; `field` names a field of the hash there.
    Key { database: u8, before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    /// A pattern of keys in this database.
    fn parse(database: u8, text: &'a [u8]) -> Self {
        if text == b"#" {
            return Self::Element;
        }
        let Some(star) = text.iter().position(|&b| b == b'*') else { return Self::Nothing };
        let (before, after) = (&text[..star], &text[star + 1..]);
        let arrow = after.windows(2).position(|pair| pair == b"->");
        match arrow.filter(|&at| at + 2 < after.len()) {
            Some(at) => {
                let (after, field) = (&after[..at], Some(&after[at + 2..]));
                Self::Key { database, before, after, field }
            }
            None => Self::Key { database, before, after, field: None },
        }
    }

    /// The key that the pattern refers to for one element.
    fn key(self, element: &[u8]) -> Option<Reference<'a>> {
        let Self::Key { database, before, after, field } = self else { return None };
        Some((database::key(database, &[before, element, after].concat()), field))
    }

    /// What the pattern refers to for one element.
    fn resolve<'d>(self, db: &'d mut Db, element: &'d [u8]) -> Result<Option<&'d [u8]>, Error> {
        let Some((key, field)) = self.key(element) else {
            return Ok(matches!(self, Self::Element).then_some(element));
        };
        let now = db.expired_until(&key);
        let Some(entry) = db.referred(&key, field)? else { return Ok(None) };
        Ok(match field {
            None => entry.value(),
            Some(field) => entry
                .coll()
                .filter(|coll| coll.kind() == Kind::Hash)
                .and_then(|it| Fields::new(it, now).get(field)),
        })
    }

    fn is_key(self) -> bool {
        matches!(self, Self::Key { .. })
    }
}

/// The arguments after the key.
#[derive(Default)]
struct Options<'a> {
    /// `None` without BY.
    by: Option<Pattern<'a>>,
    gets: Vec<Pattern<'a>>,
    limit: Option<(i64, i64)>,
    store: Option<&'a [u8]>,
    descending: bool,
    alpha: bool,
}

impl<'a> Options<'a> {
    fn parse(key: &[u8], mut args: &[&'a [u8]], may_store: bool) -> Result<Self, Error> {
        let (mut it, (database, _)) = (Self::default(), database::split(key));
        loop {
            args = match args {
                [] => return Ok(it),
                [word, rest @ ..] if parse::is_word(word, "asc") => {
                    it.descending = false;
                    rest
                }
                [word, rest @ ..] if parse::is_word(word, "desc") => {
                    it.descending = true;
                    rest
                }
                [word, rest @ ..] if parse::is_word(word, "alpha") => {
                    it.alpha = true;
                    rest
                }
                [word, start, count, rest @ ..] if parse::is_word(word, "limit") => {
                    it.limit = Some((parse::int(start)?, parse::int(count)?));
                    rest
                }
                [word, key, rest @ ..] if may_store && parse::is_word(word, "store") => {
                    it.store = Some(key);
                    rest
                }
                [word, pattern, rest @ ..] if parse::is_word(word, "by") => {
                    // As in Redis, a BY without `*` disables sorting, even if another BY follows.
                    it.by = Some(match (it.by, Pattern::parse(database, pattern)) {
                        (Some(Pattern::Nothing), _) | (_, Pattern::Element) => Pattern::Nothing,
                        (_, pattern) => pattern,
                    });
                    rest
                }
                [word, pattern, rest @ ..] if parse::is_word(word, "get") => {
                    it.gets.push(Pattern::parse(database, pattern));
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
    }

    /// The bytes that the patterns add to the names of all keys for this many elements, with `each` more
    /// for each key.
    fn name_bytes(&self, elements: usize, each: u64) -> u64 {
        let of = |pattern: &Pattern<'_>| match pattern {
            Pattern::Key { before, after, field, .. } => {
                (before.len() + after.len() + field.map_or(0, <[u8]>::len)) as u64 + each
            }
            Pattern::Element | Pattern::Nothing => 0,
        };
        let (by, gets): (u64, u64) = (self.by.iter().map(of).sum(), self.gets.iter().map(of).sum());
        (by * elements as u64)
            .saturating_add(gets.saturating_mul(self.window(elements).len() as u64))
    }

    /// The ranks that LIMIT leaves of `len`.
    fn window(&self, len: usize) -> std::ops::Range<usize> {
        let Some((start, count)) = self.limit else { return 0..len };
        let start = usize::try_from(start).unwrap_or(0).min(len);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }
}

fn keys(args: &[&[u8]], out: &mut KeyPositions) -> bool {
    out.push(1);
    let mut store = None;
    let mut bounded = true;
    let mut at = 2;
    while let Some(word) = args.get(at) {
        at += match () {
            () if parse::is_word(word, "limit") => 3,
            () if parse::is_word(word, "by") || parse::is_word(word, "get") => {
                bounded &= !args.get(at + 1).is_some_and(|text| Pattern::parse(0, text).is_key());
                2
            }
            () if parse::is_word(word, "store") => {
                store = Some(at + 1).filter(|&at| at < args.len());
                2
            }
            () => 1,
        };
    }
    out.extend(store);
    bounded
}

const SORT: Spec = Spec::grow("sort", -2, Keys::first_and(keys), sort)
    .stores_at(Destination::Last)
    .uses_two(KeyUse::READ, KeyUse::REPLACE)
    .categories(&["set", "sortedset", "list", "dangerous"])
    .demands(Demand::Referring(referred_keys))
    .doc(
        "key [BY pattern] [LIMIT offset count] [(GET pattern)]... [ASC|DESC] [ALPHA] \
         [STORE destination]",
        "Sorts a list, set or sorted set, and may store the result.",
    );

fn sort(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    run(ctx, args[1], &Options::parse(args[1], &args[2..], true)?)
}

pub(super) const SORT_RO: Spec = Spec::read("sort_ro", -2, Keys::first_and(keys), sort_ro)
    .categories(&["set", "sortedset", "list", "dangerous"])
    .demands(Demand::Referring(referred_keys))
    .doc(
        "key [BY pattern] [LIMIT offset count] [(GET pattern)]... [ASC|DESC] [ALPHA]",
        "Sorts a list, set or sorted set.",
    );

fn sort_ro(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    run(ctx, args[1], &Options::parse(args[1], &args[2..], false)?)
}

fn run(ctx: &mut Ctx<'_>, key: &[u8], options: &Options<'_>) -> Result<(), Error> {
    let (all, kind) = elements(ctx.db, key)?;
    if options.name_bytes(all.len(), 1) > ctx.settings.load_bytes_max {
        return Err(super::demand::TOO_LARGE);
    }
    let selected = select(ctx.db, all, kind, options)?;
    match options.store {
        Some(to) => store(ctx, to, &selected, options),
        None => reply(ctx, &selected, options),
    }
}

/// Returns the keys that the patterns of a SORT refer to, once its own key is loaded. With a LIMIT,
/// those of GET follow only when those of BY are loaded too. If they would take over `bytes_max`,
/// the command reads them itself.
fn referred_keys<'a>(
    db: &mut Db,
    args: &[&'a [u8]],
    bytes_max: u64,
) -> Result<Vec<Reference<'a>>, Error> {
    let options = Options::parse(args[1], &args[2..], true)?;
    if keys(args, &mut KeyPositions::new())
        || !db.is_at_hand(args[1], |it, place| it.gap(place, args[1], Depth::Elements))
        || db.loaded(args[1]).is_none()
    {
        return Ok(Vec::new());
    }
    let (mut all, kind) = elements(db, args[1])?;
    let content_bytes: usize = all.iter().map(Sub::len).sum();
    let each = REFERENCE_BYTES + (content_bytes / all.len().max(1)) as u64;
    if options.name_bytes(all.len(), each) > bytes_max {
        return Ok(Vec::new());
    }
    let mut keys = Vec::from_iter(all.iter().filter_map(|it| options.by?.key(it)));
    if options.limit.is_some() {
        if options.gets.is_empty()
            || !keys.iter().all(|(key, field)| {
                db.is_at_hand(key, |it, place| it.gap_to_field(place, key, *field))
            })
        {
            return Ok(keys);
        }
        all = select(db, all, kind, &options)?;
    }
    keys.extend(options.gets.iter().flat_map(|get| all.iter().filter_map(|it| get.key(it))));
    Ok(keys)
}

/// Orders the elements and applies LIMIT.
fn select(
    db: &mut Db,
    mut elements: Vec<Sub>,
    kind: Kind,
    options: &Options<'_>,
) -> Result<Vec<Sub>, Error> {
    match options.by {
        // A stored set needs an order that is independent of its memory layout.
        Some(Pattern::Nothing) if kind == Kind::Set && options.store.is_some() => {
            elements.sort_unstable();
            if options.descending {
                elements.reverse();
            }
        }
        Some(Pattern::Nothing) if kind != Kind::Set && options.descending => elements.reverse(),
        Some(Pattern::Nothing) => {}
        by => elements = sorted(db, elements, by.unwrap_or(Pattern::Element), options)?,
    }
    let window = options.window(elements.len());
    elements.truncate(window.end);
    elements.drain(..window.start);
    Ok(elements)
}

/// The elements of the collection at `key` in its own order; a missing one is an empty list.
fn elements(db: &mut Db, key: &[u8]) -> Result<(Vec<Sub>, Kind), Error> {
    let Some(entry) = db.entry(key)? else {
        db.notify_read(key, false);
        return Ok((Vec::new(), Kind::List));
    };
    let coll = entry.coll().ok_or(Error::WrongType)?;
    let all = coll.elements();
    cost::spend(all.len() * 3 * cost::LOOKUP + all.content_bytes())?;
    let elements = match coll.kind() {
        Kind::List => all.iter().map(|(_, element)| Sub::from_slice(element)).collect(),
        Kind::Set => all.iter().map(|(member, _)| Sub::from_slice(member)).collect(),
        Kind::Zset => all
            .prefixed(SCORE_PREFIX)
            .map(|(sub, _)| Sub::from_slice(&sub[SCORE_PREFIX_BYTES..]))
            .collect(),
        Kind::Hash | Kind::Stream | Kind::String => return Err(Error::WrongType),
    };
    Ok((elements, coll.kind()))
}

fn sorted(
    db: &mut Db,
    elements: Vec<Sub>,
    by: Pattern<'_>,
    options: &Options<'_>,
) -> Result<Vec<Sub>, Error> {
    let direction = |order: Ordering| if options.descending { order.reverse() } else { order };
    if options.alpha {
        let mut weighed = Vec::with_capacity(elements.len());
        for element in elements {
            let weight = by.resolve(db, &element)?.map(Sub::from_slice);
            weighed.push((weight, element));
        }
        weighed.sort_unstable_by(|a, b| direction(a.cmp(b)));
        return Ok(weighed.into_iter().map(|(_, element)| element).collect());
    }
    let mut weighed = Vec::with_capacity(elements.len());
    let mut all_numbers = true;
    for element in elements {
        let weight = by.resolve(db, &element)?.map_or(Some(0.0), score);
        all_numbers &= weight.is_some();
        weighed.push((weight.unwrap_or(0.0), element));
    }
    if !all_numbers {
        return Err(Error::text("ERR One or more scores can't be converted into double"));
    }
    // Minus zero equals zero.
    weighed.sort_unstable_by(|a, b| {
        let by_weight = a.0.partial_cmp(&b.0).expect("no score is NaN");
        direction(by_weight.then_with(|| a.1.cmp(&b.1)))
    });
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}

/// A weight as `strtod` reads it: spaces in front do no harm, and the empty text is zero.
fn score(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    parse::number(text.trim_ascii_start())
}

fn reply(ctx: &mut Ctx<'_>, elements: &[Sub], options: &Options<'_>) -> Result<(), Error> {
    ctx.reply.array(elements.len() * options.gets.len().max(1));
    for element in elements {
        if options.gets.is_empty() {
            ctx.reply.bulk(element);
        }
        for get in &options.gets {
            match get.resolve(ctx.db, element)? {
                Some(value) => ctx.reply.bulk(value),
                None => ctx.reply.null(),
            }
        }
    }
    Ok(())
}

fn store(
    ctx: &mut Ctx<'_>,
    to: &[u8],
    elements: &[Sub],
    options: &Options<'_>,
) -> Result<(), Error> {
    let mut values: Vec<Sub> = Vec::new();
    let mut bytes = 0;
    for element in elements {
        for get in &options.gets {
            let value = get.resolve(ctx.db, element)?.unwrap_or_default();
            // Check before copying: the patterns may fetch one large value many times.
            bytes += value.len();
            ctx.settings.check_logged(bytes)?;
            values.push(Sub::from_slice(value));
        }
    }
    let values = if options.gets.is_empty() { elements } else { &values };
    let slices: Vec<&[u8]> = values.iter().map(Sub::as_slice).collect();
    list::store(ctx, to, &slices)?;
    ctx.reply.int(values.len() as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    #[test]
    fn elements_are_ordered_by_what_they_refer_to() {
        let mut h = Harness::new(8);
        h.check("SADD s 1 2 3", ":3|");
        h.check("SORT s DESC", "*3|$1|3|$1|2|$1|1|");
        h.check("SORT s LIMIT 1 1", "*1|$1|2|");
        h.check("SET w1 3", "+OK|");
        h.check("SET w2 1", "+OK|");
        h.check("SORT s BY w*", "*3|$1|3|$1|2|$1|1|");
        h.check("HSET h1 f x", ":1|");
        h.check(
            "SORT s BY nosort GET # GET h*->f GET none",
            "*9|$1|1|$1|x|$-1|$1|2|$-1|$-1|$1|3|$-1|$-1|",
        );
        h.check("SORT s GET h*->f STORE out", ":3|");
        h.check("LRANGE out 0 -1", "*3|$1|x|$0||$0||");
        h.check("SORT out BY nosort DESC LIMIT 0 1", "*1|$0||");
        h.check("SADD s x", ":1|");
        h.check("SORT s", "-ERR One or more scores can't be converted into double|");
        h.check("SORT s ALPHA LIMIT 0 -1", "*4|$1|1|$1|2|$1|3|$1|x|");
        h.check("SORT_RO s STORE out", "-ERR syntax error|");
        h.check("SORT none STORE out", ":0|");
        h.check("EXISTS out", ":0|");
    }

    #[test]
    fn patterns_with_a_star_need_every_shard() {
        let positions = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let mut out = KeyPositions::new();
            let bounded = keys(&args, &mut out);
            (bounded, out.to_vec())
        };
        assert_eq!(positions("SORT k STORE a STORE b"), (true, vec![1, 5]));
        assert_eq!(positions("SORT k BY nosort GET # LIMIT 0 1"), (true, vec![1]));
        assert_eq!(positions("SORT k BY w_* STORE b"), (false, vec![1, 5]));
        assert_eq!(positions("SORT k GET store STORE"), (true, vec![1]));
    }
}
