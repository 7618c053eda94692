//! Ranges of members by rank, score or name: reading, counting, storing and removing them.

use super::pairs_reply;
use crate::command::demand::Demand;
use crate::command::demand::Probe;
use crate::command::{Ctx, Destination, KeyUse, Keys, Spec};
use crate::commands::trim::{Survivors, Trimming, names_of};
use crate::error::Error;
use crate::keyspace::events::{Classes, Stored};
use crate::parse::{self, is_word};

use crate::types::zset::{Members, order_sub, remove_at, score_range, sortable, value};
use crate::value::entry::Coll;
use crate::value::entry::Kind;
use crate::value::gap::Gap;
use crate::value::range::{self, End, successor};
use crate::value::select::Positions;

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// The ends of a range, both inclusive unless they say otherwise.
enum Range<'a> {
    /// Ranks, negative ones from the end.
    Rank(i64, i64),
    Score(Score, Score),
    Name(Name<'a>, Name<'a>),
}

#[derive(Clone, Copy)]
struct Score {
    score: f64,
    exclusive: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Name<'a> {
    First,
    Last,
    Included(&'a [u8]),
    Excluded(&'a [u8]),
}

impl<'a> Range<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        match by {
            By::Rank => Ok(Self::Rank(parse::int(min)?, parse::int(max)?)),
            By::Score => match (Score::parse(min), Score::parse(max)) {
                (Some(min), Some(max)) => Ok(Self::Score(min, max)),
                _ => Err(Error::text("ERR min or max is not a float")),
            },
            By::Name => match (Name::parse(min), Name::parse(max)) {
                (Some(min), Some(max)) => Ok(Self::Name(min, max)),
                _ => Err(Error::text("ERR min or max not valid string range item")),
            },
        }
    }

    /// With `reverse`, ranks count from the end, and a lexicographic range over unequal scores is searched
    /// from the end, as in Redis.
    fn resolve(&self, coll: &Coll, reverse: bool) -> Result<Span, Gap> {
        let len = coll.members()?;
        Ok(match self {
            Self::Rank(first, last) => {
                let (from, to) = rank_range(*first, *last, len);
                if reverse { Span::Ranks(len - to, len - from) } else { Span::Ranks(from, to) }
            }
            Self::Score(min, max) => Span::Elements(score_range(
                sortable(min.score) + u64::from(min.exclusive),
                sortable(max.score) + u64::from(!max.exclusive),
            )),
            Self::Name(min, max) => by_name(coll, *min, *max, reverse)?,
        })
    }
}

/// A range of one sorted set.
#[derive(Clone)]
enum Span {
    Ranks(usize, usize),
    Elements(range::Range),
}

impl Span {
    fn count(self, coll: &Coll) -> Result<usize, Gap> {
        match self {
            Self::Ranks(from, to) => Ok(to - from),
            Self::Elements(range) => coll.count(range),
        }
    }

    fn select(
        self,
        coll: &Coll,
        (offset, count): (usize, usize),
        is_reversed: bool,
    ) -> Result<Positions, Gap> {
        let (from, to) = match self {
            Self::Elements(range) => {
                return coll.select(range::Range { count, is_reversed, ..range }, offset);
            }
            Self::Ranks(from, to) => (from, to),
        };
        let offset = offset.min(to - from);
        let count = count.min(to - from - offset);
        let first = if is_reversed { to - offset - count } else { from + offset };
        coll.select_ranks(first, first + count)
    }

    /// Selects the members before and after it.
    fn outside(&self, coll: &Coll) -> Result<[Positions; 2], Gap> {
        let from = match self {
            Self::Ranks(from, _) => *from,
            Self::Elements(it) => {
                coll.count(range::Range::between(order_sub(0, b""), End::before(&it.from)))?
            }
        };
        Ok([
            coll.select_ranks(0, from)?,
            coll.select_ranks(from + self.clone().count(coll)?, coll.members()?)?,
        ])
    }
}

impl Score {
    /// As `strtod` reads it, which unlike the other commands' numbers takes the empty text for 0,
    /// spaces before the number, and an overflow for infinity.
    fn parse(text: &[u8]) -> Option<Self> {
        let (exclusive, text) = match text {
            [b'(', rest @ ..] => (true, rest),
            _ => (false, text),
        };
        if text.is_empty() {
            return Some(Self { score: 0.0, exclusive });
        }
        let text = text.trim_ascii_start();
        let score = parse::number(text).or_else(|| std::str::from_utf8(text).ok()?.parse().ok())?;
        (!score.is_nan()).then_some(Self { score, exclusive })
    }
}

impl<'a> Name<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        match text {
            b"-" => Some(Self::First),
            b"+" => Some(Self::Last),
            [b'[', rest @ ..] => Some(Self::Included(rest)),
            [b'(', rest @ ..] => Some(Self::Excluded(rest)),
            _ => None,
        }
    }

    fn above(self, member: &[u8]) -> bool {
        match self {
            Self::First => true,
            Self::Last => false,
            Self::Included(name) => member >= name,
            Self::Excluded(name) => member > name,
        }
    }

    fn below(self, member: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Included(name) => member <= name,
            Self::Excluded(name) => member < name,
        }
    }
}

/// Ranks from `first` to `last`, negative ones from the end, as a half-open range within `len`.
fn rank_range(first: i64, last: i64, len: usize) -> (usize, usize) {
    let len = len as i64;
    let first = if first < 0 { first.saturating_add(len).max(0) } else { first };
    let last = if last < 0 { last.saturating_add(len) } else { last }.min(len - 1);
    if first > last || first >= len { (0, 0) } else { (first as usize, last as usize + 1) }
}

fn by_name(coll: &Coll, min: Name<'_>, max: Name<'_>, reverse: bool) -> Result<Span, Gap> {
    let (members, len) = (Members::of(coll), coll.members()?);
    let first = members.at(coll.select_ranks(0, len.min(1))?).next();
    let last = members.at(coll.select_ranks(len.saturating_sub(1), len)?).next();
    let (Some((first, low)), Some((last, high))) = (first, last) else {
        return Ok(Span::Ranks(0, 0));
    };
    if low == high {
        let score = sortable(low);
        let end = |name: Name<'_>, after: bool| match name {
            Name::First => order_sub(score, b""),
            Name::Last => order_sub(score + 1, b""),
            Name::Included(name) | Name::Excluded(name) if after => {
                successor(&order_sub(score, name))
            }
            Name::Included(name) | Name::Excluded(name) => order_sub(score, name),
        };
        let (from, to) = (
            end(min, matches!(min, Name::Excluded(_))),
            end(max, matches!(max, Name::Included(_))),
        );
        return Ok(Span::Elements(range::Range::between(from, End::Before(to))));
    }
    // With unequal scores, members are not sorted by name. Scan from one end, as Redis does.
    if !min.above(last) || !max.below(first) {
        return Ok(Span::Ranks(0, 0));
    }
    coll.whole()?;
    if reverse {
        let to = len - members.iter().rev().take_while(|(name, _)| !max.below(name)).count();
        let run = members.at((len, len + to)).rev().take_while(|(name, _)| min.above(name)).count();
        Ok(Span::Ranks(to - run, to))
    } else {
        let from = members.iter().take_while(|(name, _)| !min.above(name)).count();
        let run = members.at((len + from, 2 * len)).take_while(|(name, _)| max.below(name)).count();
        Ok(Span::Ranks(from, from + run))
    }
}

// --- ZRANGE and its older forms --------------------------------------------------------------

/// A parsed ZRANGE or one of its kind.
struct Query<'a> {
    range: Range<'a>,
    reverse: bool,
    with_scores: bool,
    offset: i64,
    /// Negative: all.
    limit: i64,
}

impl<'a> Query<'a> {
    /// Parses the range and the options. `by` and `reverse` are set if the command name implies
    /// them.
    fn parse(
        args: &[&'a [u8]],
        mut by: Option<By>,
        mut reverse: Option<bool>,
        store: bool,
    ) -> Result<Self, Error> {
        let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
        let mut options = &args[2..];
        loop {
            options = match options {
                [] => break,
                [word, rest @ ..] if !store && is_word(word, "withscores") => {
                    with_scores = true;
                    rest
                }
                [word, first, count, rest @ ..] if is_word(word, "limit") => {
                    (offset, limit) = (parse::int(first)?, parse::int(count)?);
                    rest
                }
                [word, rest @ ..] if reverse.is_none() && is_word(word, "rev") => {
                    reverse = Some(true);
                    rest
                }
                [word, rest @ ..] if by.is_none() && is_word(word, "bylex") => {
                    by = Some(By::Name);
                    rest
                }
                [word, rest @ ..] if by.is_none() && is_word(word, "byscore") => {
                    by = Some(By::Score);
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
        let (by, reverse) = (by.unwrap_or(By::Rank), reverse.unwrap_or(false));
        if limit != -1 && by == By::Rank {
            return Err(Error::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Name {
            return Err(Error::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let swapped = reverse && by != By::Rank;
        let (min, max) = if swapped { (args[1], args[0]) } else { (args[0], args[1]) };
        let range = Range::parse(by, min, max)?;
        // LIMIT with count -1 is let through, and means nothing to a range of ranks.
        let offset = if by == By::Rank { 0 } else { offset };
        Ok(Self { range, reverse, with_scores, offset, limit })
    }

    /// Selects the members that are asked for, LIMIT applied.
    fn select(&self, coll: &Coll) -> Result<Positions, Gap> {
        let Ok(offset) = usize::try_from(self.offset) else { return Ok((0, 0)) };
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        self.range.resolve(coll, self.reverse)?.select(coll, (offset, limit), self.reverse)
    }
}

fn read_demand(it: &Probe<'_>, by: Option<By>, reverse: Option<bool>) -> Result<(), Gap> {
    Query::parse(&it.args[it.at + 1..], by, reverse, false)
        .map_or(Ok(()), |query| query.select(it.coll).map(drop))
}

fn read(
    ctx: &mut Ctx<'_>,
    args: &[&[u8]],
    by: Option<By>,
    reverse: Option<bool>,
) -> Result<(), Error> {
    let query = Query::parse(&args[2..], by, reverse, false)?;
    let Some(coll) = ctx.db.coll(args[1], Kind::Zset)? else {
        ctx.reply.array(0);
        return Ok(());
    };
    let pairs = Members::of(coll).at(query.select(coll)?);
    if query.reverse {
        pairs_reply(&mut ctx.reply, pairs.rev(), query.with_scores);
    } else {
        pairs_reply(&mut ctx.reply, pairs, query.with_scores);
    }
    Ok(())
}

pub(super) const ZRANGE: Spec = Spec::read("zrange", -4, Keys::FIRST, zrange)
    .demands(Demand::Part(Kind::Zset, |it| read_demand(it, None, None)))
    .doc(
        "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Returns members by rank, score or name.",
    );

fn zrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(ctx, args, None, None)
}

pub(super) const ZREVRANGE: Spec = Spec::read("zrevrange", -4, Keys::FIRST, zrevrange)
    .demands(Demand::Part(Kind::Zset, |it| read_demand(it, Some(By::Rank), Some(true))))
    .doc("key start stop [WITHSCORES]", "Returns members by rank, highest first.");

fn zrevrange(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(ctx, args, Some(By::Rank), Some(true))
}

pub(super) const ZRANGEBYSCORE: Spec = Spec::read("zrangebyscore", -4, Keys::FIRST, zrangebyscore)
    .demands(Demand::Part(Kind::Zset, |it| read_demand(it, Some(By::Score), Some(false))))
    .doc(
        "key min max [WITHSCORES] [LIMIT offset count]",
        "Returns the members between two scores.",
    );

fn zrangebyscore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(ctx, args, Some(By::Score), Some(false))
}

pub(super) const ZREVRANGEBYSCORE: Spec =
    Spec::read("zrevrangebyscore", -4, Keys::FIRST, zrevrangebyscore)
        .demands(Demand::Part(Kind::Zset, |it| read_demand(it, Some(By::Score), Some(true))))
        .doc(
            "key max min [WITHSCORES] [LIMIT offset count]",
            "Returns the members between two scores, highest first.",
        );

fn zrevrangebyscore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(ctx, args, Some(By::Score), Some(true))
}

pub(super) const ZRANGEBYLEX: Spec = Spec::read("zrangebylex", -4, Keys::FIRST, zrangebylex)
    .demands(Demand::Part(Kind::Zset, |it| read_demand(it, Some(By::Name), Some(false))))
    .doc("key min max [LIMIT offset count]", "Returns the members in a lexicographic range.");

fn zrangebylex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(ctx, args, Some(By::Name), Some(false))
}

pub(super) const ZREVRANGEBYLEX: Spec =
    Spec::read("zrevrangebylex", -4, Keys::FIRST, zrevrangebylex)
        .demands(Demand::Part(Kind::Zset, |it| read_demand(it, Some(By::Name), Some(true))))
        .doc(
            "key max min [LIMIT offset count]",
            "Returns the members in a lexicographic range, in reverse.",
        );

fn zrevrangebylex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(ctx, args, Some(By::Name), Some(true))
}

pub(super) const ZRANGESTORE: Spec = Spec::grow("zrangestore", -5, Keys::FIRST_TWO, zrangestore)
    .stores_at(Destination::First)
    .uses_two(KeyUse::REPLACE, KeyUse::READ)
    .demands(Demand::Part(Kind::Zset, |it| read_demand(it, None, None)))
    .doc(
        "destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
        "Stores members by rank, score or name.",
    );

fn zrangestore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let query = Query::parse(&args[3..], None, None, true)?;
    let mut pairs: Vec<(Vec<u8>, f64)> = Vec::new();
    if let Some(coll) = ctx.db.coll(args[2], Kind::Zset)? {
        let selected = Members::of(coll).at(query.select(coll)?);
        pairs.extend(selected.map(|(member, score)| (member.to_vec(), score)));
    } else {
        ctx.db.notify_read(args[2], false);
    }
    store(ctx, args[1], &pairs, ZRANGESTORE.name)
}

/// Sets `key` to a sorted set of `pairs`, deletes it if there are none, and replies how many. The
/// `event` is that of the command.
pub(crate) fn store<M: AsRef<[u8]>>(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    pairs: &[(M, f64)],
    event: &'static str,
) -> Result<(), Error> {
    let stored = if pairs.is_empty() {
        Stored::nothing(ctx.db.delete(key)?)
    } else {
        let value = value(ctx.settings, pairs);
        ctx.settings.check_logged(value.logged_bytes())?;
        ctx.db.replace(key)?;
        ctx.db.put_value(key, value, None)?;
        Stored::Value
    };
    ctx.db.notify_stored(Classes::ZSET, event, key, stored);
    ctx.reply.int(pairs.len() as i64);
    Ok(())
}

// --- counting and removing -------------------------------------------------------------------

fn count(ctx: &mut Ctx<'_>, args: &[&[u8]], by: By) -> Result<(), Error> {
    let range = Range::parse(by, args[2], args[3])?;
    let coll = ctx.db.coll(args[1], Kind::Zset)?;
    ctx.reply.int(coll.map_or(Ok(0), |coll| range.resolve(coll, false)?.count(coll))? as i64);
    Ok(())
}

fn count_demand(it: &Probe<'_>, by: By) -> Result<(), Gap> {
    let Ok(range) = Range::parse(by, it.args[2], it.args[3]) else { return Ok(()) };
    range.resolve(it.coll, false)?.count(it.coll).map(drop)
}

pub(super) const ZCOUNT: Spec = Spec::read("zcount", 4, Keys::FIRST, zcount)
    .fast()
    .demands(Demand::Part(Kind::Zset, |it| count_demand(it, By::Score)))
    .doc("key min max", "Counts the members between two scores.");

fn zcount(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(ctx, args, By::Score)
}

pub(super) const ZLEXCOUNT: Spec = Spec::read("zlexcount", 4, Keys::FIRST, zlexcount)
    .fast()
    .demands(Demand::Part(Kind::Zset, |it| count_demand(it, By::Name)))
    .doc("key min max", "Counts the members in a lexicographic range.");

fn zlexcount(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(ctx, args, By::Name)
}

/// How a range is removed.
enum Removal {
    Key,
    Members(Positions),
    AllBut(Survivors),
}

/// Also returns the number of removed members.
fn removal(
    coll: &Coll,
    range: &Range<'_>,
    trimming: Trimming<'_>,
) -> Result<(usize, Removal), Gap> {
    let span = range.resolve(coll, false)?;
    let removed = span.clone().count(coll)?;
    let kept = coll.members()?.saturating_sub(removed);
    if removed == 0 {
        return Ok((0, Removal::Members((0, 0))));
    } else if kept == 0 {
        return Ok((removed, Removal::Key));
    }
    let names = || match span.clone() {
        Span::Ranks(from, to) => Ok(vec![names_of(coll, from, to)?]),
        Span::Elements(range) => Ok(vec![range]),
    };
    let survivors = match Survivors::few(coll, trimming, (kept, removed), || span.outside(coll))? {
        None => Survivors::paged(coll, trimming, 2 * removed, names)?,
        few => few,
    };
    Ok(match survivors {
        Some(survivors) => (removed, Removal::AllBut(survivors)),
        None => (removed, Removal::Members(span.select(coll, (0, removed), false)?)),
    })
}

fn remove_demand(it: &Probe<'_>, by: By) -> Result<(), Gap> {
    let Ok(range) = Range::parse(by, it.args[2], it.args[3]) else { return Ok(()) };
    removal(it.coll, &range, it.trimming()).map(drop)
}

fn remove(ctx: &mut Ctx<'_>, args: &[&[u8]], by: By, event: &'static str) -> Result<(), Error> {
    let range = Range::parse(by, args[2], args[3])?;
    let trimming = Trimming::new(ctx.db.keyspace_of(args[1]), ctx.settings);
    let mut coll = ctx.db.open(args[1], Kind::Zset)?;
    let (removed, removal) = removal(&coll, &range, trimming)?;
    if let Removal::Members(positions) = removal {
        remove_at(&mut coll, ctx.settings, positions)?;
    }
    drop(coll);
    match removal {
        Removal::Key => _ = ctx.db.delete(args[1])?,
        Removal::AllBut(survivors) => survivors.keep_only(ctx.db, args[1])?,
        Removal::Members(_) => {}
    }
    if removed > 0 {
        ctx.db.notify_taken(Classes::ZSET, event, args[1]);
    }
    ctx.reply.int(removed as i64);
    Ok(())
}

pub(super) const ZREMRANGEBYRANK: Spec =
    Spec::write("zremrangebyrank", 4, Keys::FIRST, zremrangebyrank)
        .merges()
        .uses(KeyUse::DELETE)
        .frees_space()
        .demands(Demand::Part(Kind::Zset, |it| remove_demand(it, By::Rank)))
        .doc("key start stop", "Removes the members between two ranks.");

fn zremrangebyrank(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    remove(ctx, args, By::Rank, ZREMRANGEBYRANK.name)
}

pub(super) const ZREMRANGEBYSCORE: Spec =
    Spec::write("zremrangebyscore", 4, Keys::FIRST, zremrangebyscore)
        .merges()
        .uses(KeyUse::DELETE)
        .frees_space()
        .demands(Demand::Part(Kind::Zset, |it| remove_demand(it, By::Score)))
        .doc("key min max", "Removes the members between two scores.");

fn zremrangebyscore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    remove(ctx, args, By::Score, ZREMRANGEBYSCORE.name)
}

pub(super) const ZREMRANGEBYLEX: Spec =
    Spec::write("zremrangebylex", 4, Keys::FIRST, zremrangebylex)
        .merges()
        .uses(KeyUse::DELETE)
        .frees_space()
        .demands(Demand::Part(Kind::Zset, |it| remove_demand(it, By::Name)))
        .doc("key min max", "Removes the members in a lexicographic range.");

fn zremrangebylex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    remove(ctx, args, By::Name, ZREMRANGEBYLEX.name)
}
