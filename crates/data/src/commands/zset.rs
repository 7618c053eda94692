//! Sorted sets: the command table and the commands on single members. `types/zset.rs` has the
//! layout; ranges, pops and set operations are in submodules.

use super::sample;
use crate::command::demand::Demand;
use crate::command::demand::Probe;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::commands::demand::parts;
use crate::commands::element_scan::{self, Walk};
use crate::error::Error;
use crate::eventual::Amount;
use crate::keyspace::coll_mut::CollMut;
use crate::keyspace::events::Classes;
use crate::parse::{self, is_word};
use crate::value::entry::Kind;
use crate::value::gap::Gap;
use quorate_resp::reply::{Proto, Reply, format_double};
use smallvec::SmallVec;

mod combine;
mod pop;
mod range;

pub(super) use crate::types::zset::Members;
use crate::types::zset::{LISTPACK, MEMBER, member_sub, put, remove, score_of};
pub(super) use range::store;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    ZADD,
    ZINCRBY,
    ZREM,
    ZSCORE,
    ZMSCORE,
    ZCARD,
    ZRANK,
    ZREVRANK,
    ZRANDMEMBER,
    ZSCAN,
    range::ZCOUNT,
    range::ZLEXCOUNT,
    range::ZRANGE,
    range::ZRANGESTORE,
    range::ZRANGEBYSCORE,
    range::ZREVRANGEBYSCORE,
    range::ZRANGEBYLEX,
    range::ZREVRANGEBYLEX,
    range::ZREVRANGE,
    range::ZREMRANGEBYRANK,
    range::ZREMRANGEBYSCORE,
    range::ZREMRANGEBYLEX,
    pop::ZPOPMIN,
    pop::ZPOPMAX,
    pop::BZPOPMIN,
    pop::BZPOPMAX,
    pop::ZMPOP,
    pop::BZMPOP,
    combine::ZUNION,
    combine::ZINTER,
    combine::ZDIFF,
    combine::ZINTERCARD,
    combine::ZUNIONSTORE,
    combine::ZINTERSTORE,
    combine::ZDIFFSTORE,
];

// --- adding ----------------------------------------------------------------------------------

/// The options of ZADD.
#[derive(Clone, Copy, Default)]
pub(super) struct AddOptions {
    pub(super) nx: bool,
    pub(super) xx: bool,
    pub(super) gt: bool,
    pub(super) lt: bool,
    pub(super) ch: bool,
    pub(super) incr: bool,
}

impl AddOptions {
    /// Sets the option `word`; false if it is not an option.
    fn take(&mut self, word: &[u8]) -> bool {
        let option = match word.len() {
            2 if is_word(word, "nx") => &mut self.nx,
            2 if is_word(word, "xx") => &mut self.xx,
            2 if is_word(word, "ch") => &mut self.ch,
            2 if is_word(word, "gt") => &mut self.gt,
            2 if is_word(word, "lt") => &mut self.lt,
            4 if is_word(word, "incr") => &mut self.incr,
            _ => return false,
        };
        *option = true;
        true
    }
}

const ZADD: Spec = Spec::grow("zadd", -4, Keys::FIRST, zadd)
    .merges()
    .needs_agreement_if(adds_only_new)
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Zset, parts::scored))
    .doc(
        "key [NX|XX] [GT|LT] [CH] [INCR] (score member)...",
        "Adds members to a sorted set, or changes their scores.",
    );

/// Returns whether the NX option is given.
pub(super) fn adds_only_new(args: &[&[u8]]) -> bool {
    let mut options = AddOptions::default();
    args.iter().skip(2).take_while(|word| options.take(word)).count();
    options.nx
}

fn zadd(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(ctx, args, AddOptions::default())
}

const ZINCRBY: Spec = Spec::grow("zincrby", 4, Keys::FIRST, zincrby)
    .merges()
    .fast()
    .demands(Demand::Part(Kind::Zset, parts::scored))
    .doc("key increment member", "Increments the score of a member.");

fn zincrby(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(ctx, args, AddOptions { incr: true, ..AddOptions::default() })
}

fn add(ctx: &mut Ctx<'_>, args: &[&[u8]], mut options: AddOptions) -> Result<(), Error> {
    let first = 2 + args[2..].iter().take_while(|word| options.take(word)).count();
    let pairs = &args[first..];
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    if options.nx && options.xx {
        return Err(Error::text("ERR XX and NX options at the same time are not compatible"));
    }
    if (options.gt || options.lt) && options.nx || options.gt && options.lt {
        return Err(Error::text(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if options.incr && pairs.len() > 2 {
        return Err(Error::text("ERR INCR option supports a single increment-element pair"));
    }
    // Every score is checked before the first change.
    let scores = pairs.chunks_exact(2).map(|pair| parse::float(pair[0]));
    let scores = scores.collect::<Result<SmallVec<[f64; 8]>, Error>>()?;
    let members = pairs.chunks_exact(2).map(|pair| pair[1]);
    add_pairs(ctx, args[1], scores.into_iter().zip(members), options)
}

/// Adds scores and members to `key` and replies as ZADD.
pub(super) fn add_pairs<'a>(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    pairs: impl Iterator<Item = (f64, &'a [u8])>,
    options: AddOptions,
) -> Result<(), Error> {
    let mut coll = ctx.db.open(key, Kind::Zset)?;
    let (mut added, mut changed, mut result) = (0, 0, None);
    for (score, member) in pairs {
        match add_one(&mut coll, ctx.settings, member, score, options)? {
            Added::No => {}
            Added::Same(score) => result = Some(score),
            Added::Changed(score) => (changed, result) = (changed + 1, Some(score)),
            Added::New(score) => (added, result) = (added + 1, Some(score)),
        }
    }
    drop(coll);
    if added + changed > 0 {
        let event = if options.incr { "zincr" } else { ZADD.name };
        ctx.db.notify(Classes::ZSET, event, key);
    }
    match (options.incr, result) {
        (true, Some(score)) => ctx.reply.double(score),
        (true, None) => ctx.reply.null(),
        (false, _) => ctx.reply.int(added + if options.ch { changed } else { 0 }),
    }
    Ok(())
}

/// The outcome of adding a member, with its resulting score.
enum Added {
    /// The options forbid it.
    No,
    /// It had the score already.
    Same(f64),
    /// It got another score.
    Changed(f64),
    /// It was not there.
    New(f64),
}

/// Adds one member or changes its score. Fails if the sum is NaN.
#[inline]
fn add_one(
    coll: &mut CollMut<'_>,
    settings: &crate::settings::Settings,
    member: &[u8],
    score: f64,
    options: AddOptions,
) -> Result<Added, Error> {
    let sub = member_sub(member);
    let Some(old) = coll.get(&sub).map(score_of) else {
        if options.xx {
            return Ok(Added::No);
        }
        if options.incr {
            coll.note_sum(&sub, || Amount::Score(score));
        }
        let score = note_bound(coll, &sub, score, options);
        put(coll, settings, &sub, None, score);
        return Ok(Added::New(score));
    };
    if options.nx {
        return Ok(Added::No);
    }
    let by = score;
    let score = if options.incr { old + by } else { by };
    if score.is_nan() {
        return Err(Error::text("ERR resulting score is not a number (NaN)"));
    }
    if options.gt && score <= old || options.lt && score >= old {
        return Ok(Added::No);
    }
    if options.incr {
        coll.note_sum(&sub, || Amount::Score(by));
    }
    if score == old {
        coll.repeat(&sub);
        return Ok(Added::Same(score));
    }
    let score = note_bound(coll, &sub, score, options);
    put(coll, settings, &sub, Some(old), score);
    Ok(Added::Changed(score))
}

/// In an eventual shard, records `GT` or `LT` for the other replicas. Returns the score to store.
#[inline]
fn note_bound(coll: &mut CollMut<'_>, sub: &[u8], score: f64, options: AddOptions) -> f64 {
    if !(options.gt || options.lt) || options.incr || coll.replica().is_none() {
        return score;
    }
    // Turns -0 into 0. Only some encodings keep the sign, and replicas may differ in theirs.
    let score = score + 0.0;
    coll.note_sum(sub, || if options.gt { Amount::AtLeast(score) } else { Amount::AtMost(score) });
    score
}

const ZREM: Spec = Spec::write("zrem", -3, Keys::FIRST, zrem)
    .merges()
    .fast()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::Zset, parts::named_and_length))
    .doc("key member...", "Removes members of a sorted set.");

fn zrem(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut coll = ctx.db.open(args[1], Kind::Zset)?;
    let removed = args[2..].iter().filter(|member| remove(&mut coll, member)).count();
    drop(coll);
    if removed > 0 {
        ctx.db.notify_taken(Classes::ZSET, ZREM.name, args[1]);
    }
    ctx.reply.int(removed as i64);
    Ok(())
}

// --- looking at members ----------------------------------------------------------------------

const ZSCORE: Spec = Spec::read("zscore", 3, Keys::FIRST, zscore)
    .fast()
    .demands(Demand::Part(Kind::Zset, parts::named))
    .doc("key member", "Returns the score of a member.");

fn zscore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let coll = ctx.db.coll(args[1], Kind::Zset)?;
    match coll.and_then(|coll| Members::of(coll).score(args[2])) {
        Some(score) => ctx.reply.double(score),
        None => ctx.reply.null(),
    }
    Ok(())
}

const ZMSCORE: Spec = Spec::read("zmscore", -3, Keys::FIRST, zmscore)
    .fast()
    .demands(Demand::Part(Kind::Zset, parts::named))
    .doc("key member...", "Returns the scores of several members.");

fn zmscore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let members = ctx.db.coll(args[1], Kind::Zset)?.map(Members::of);
    ctx.reply.array(args.len() - 2);
    for member in &args[2..] {
        match members.and_then(|members| members.score(member)) {
            Some(score) => ctx.reply.double(score),
            None => ctx.reply.null(),
        }
    }
    Ok(())
}

const ZCARD: Spec = Spec::read("zcard", 2, Keys::FIRST, zcard)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::Zset, parts::named_and_length))
    .doc("key", "Counts the members of a sorted set.");

fn zcard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let members = ctx.db.coll(args[1], Kind::Zset)?.map_or(0, |coll| Members::of(coll).len());
    ctx.reply.int(members as i64);
    Ok(())
}

const ZRANK: Spec = Spec::read("zrank", -3, Keys::FIRST, |ctx, args| rank(ctx, args, false))
    .fast()
    .demands(Demand::Part(Kind::Zset, |it| rank_demand(it, false)))
    .doc("key member [WITHSCORE]", "Returns the rank of a member, lowest score first.");

const ZREVRANK: Spec = Spec::read("zrevrank", -3, Keys::FIRST, |ctx, args| rank(ctx, args, true))
    .fast()
    .demands(Demand::Part(Kind::Zset, |it| rank_demand(it, true)))
    .doc("key member [WITHSCORE]", "Returns the rank of a member, highest score first.");

fn rank(ctx: &mut Ctx<'_>, args: &[&[u8]], reverse: bool) -> Result<(), Error> {
    let with_score = match args[3..] {
        [] => false,
        [word] if is_word(word, "withscore") => true,
        [_] => return Err(Error::Syntax),
        _ => return Err(Error::WrongArity(String::from_utf8_lossy(args[0]).to_lowercase())),
    };
    let members = ctx.db.coll(args[1], Kind::Zset)?.map(Members::of);
    let found = members.map_or(Ok(None), |it| ranked(it, args[2], reverse))?;
    match (found, with_score) {
        (Some((rank, _)), false) => ctx.reply.int(rank as i64),
        (Some((rank, score)), true) => {
            ctx.reply.array(2);
            ctx.reply.int(rank as i64);
            ctx.reply.double(score);
        }
        (None, false) => ctx.reply.null(),
        (None, true) => ctx.reply.null_array(),
    }
    Ok(())
}

fn ranked(members: Members<'_>, member: &[u8], reverse: bool) -> Result<Option<(usize, f64)>, Gap> {
    members
        .score(member)
        .map(|score| Ok((members.rank(member, score, reverse)?, score)))
        .transpose()
}

fn rank_demand(it: &Probe<'_>, reverse: bool) -> Result<(), Gap> {
    parts::named_and_length(it)?;
    ranked(Members::of(it.coll), it.args[2], reverse).map(drop)
}

const ZSCAN: Spec = Spec::read("zscan", -3, Keys::FIRST, zscan)
    .demands(Demand::Part(Kind::Zset, parts::scanned))
    .doc("key cursor [MATCH pattern] [COUNT count]", "Iterates over a sorted set.");

fn zscan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const WALK: Walk = Walk {
        kind: Kind::Zset,
        prefix: &[MEMBER],
        width: 2,
        is_compact: |coll, _| coll.encoding() == LISTPACK,
        emit: |reply, member, score| {
            reply.bulk(member);
            reply.bulk(format_double(score_of(score)).as_bytes());
        },
    };
    element_scan::collection(ctx, args, &WALK)
}

// --- ZRANDMEMBER -----------------------------------------------------------------------------

const ZRANDMEMBER: Spec = Spec::read("zrandmember", -2, Keys::FIRST, zrandmember)
    .nondeterministic()
    .demands(Demand::Drawn(Kind::Zset, parts::drawn))
    .doc("key [count [WITHSCORES]]", "Returns members chosen at random.");

fn zrandmember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if args.len() == 2 {
        match ctx.db.coll(args[1], Kind::Zset)? {
            Some(coll) => ctx.reply.bulk(nth(Members::of(coll), sample::one(ctx.prng, coll)?).0),
            None => ctx.reply.null(),
        }
        return Ok(());
    }
    let count = sample::count(args[2])?;
    let with_scores = match args[3..] {
        [] => false,
        [word] if is_word(word, "withscores") => true,
        _ => return Err(Error::Syntax),
    };
    if with_scores && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(Error::text("ERR value is out of range"));
    }
    let Some(coll) = ctx.db.coll(args[1], Kind::Zset)? else {
        ctx.reply.array(0);
        return Ok(());
    };
    let members = Members::of(coll);
    if count >= members.len() as i64 {
        pairs_reply(&mut ctx.reply, members.iter().rev(), with_scores);
        return Ok(());
    }
    let mut ranks = sample::ranks(ctx.prng, members.len(), count)?;
    coll.locate(&mut ranks)?;
    let pairs = ranks.iter().map(|&rank| nth(members, rank));
    pairs_reply(&mut ctx.reply, pairs, with_scores);
    Ok(())
}

fn nth(members: Members<'_>, position: usize) -> (&[u8], f64) {
    members.at((position, position + 1)).next().expect("the position was located")
}

// --- replies ---------------------------------------------------------------------------------

/// Members, with scores if wanted: in RESP3 pairs, in RESP2 flat.
pub(super) fn pairs_reply<'a>(
    reply: &mut Reply<'_>,
    pairs: impl ExactSizeIterator<Item = (&'a [u8], f64)>,
    with_scores: bool,
) {
    let nested = with_scores && reply.proto() == Proto::Resp3;
    let flat = with_scores && !nested;
    reply.array(if flat { pairs.len() * 2 } else { pairs.len() });
    for (member, score) in pairs {
        if nested {
            reply.array(2);
        }
        reply.bulk(member);
        if with_scores {
            reply.double(score);
        }
    }
}

#[cfg(test)]
mod tests;
