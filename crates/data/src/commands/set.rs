//! Sets: each member is an element of the same name without a value.
//!
//! The encoding number only grows: 0 while Redis would keep an intset, 1 for a listpack, 2 for a
//! hash table.

use super::operands::{Operands, Operation};
use super::sample;
use crate::command::Halves;
use crate::command::Trait;
use crate::command::demand::Demand;
use crate::command::{Ctx, Destination, KeyUse, Keys, Spec};
use crate::commands::demand::parts;
use crate::commands::element_scan::{self, Walk};
use crate::cost;
use crate::db::Db;
use crate::db::effect_size::element_bytes;
use crate::error::Error;
use crate::keyspace::coll_mut::CollMut;
use crate::keyspace::events::{Classes, Stored};
use crate::parse;
use crate::settings::Settings;
use crate::types::set::{HASHTABLE, INTSET, LISTPACK};
use crate::value::Value;
use crate::value::entry::{Coll, Kind};
use crate::value::sorted::{Sub, Val};

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[
    SADD,
    SREM,
    SISMEMBER,
    SMISMEMBER,
    SCARD,
    SMEMBERS,
    SPOP,
    SRANDMEMBER,
    SMOVE,
    SINTER,
    SUNION,
    SDIFF,
    SINTERSTORE,
    SUNIONSTORE,
    SDIFFSTORE,
    SINTERCARD,
    SSCAN,
];

/// Adds members one by one and follows Redis' choice of encodings.
struct Adder<'a> {
    set: CollMut<'a>,
    encoding: u8,
    added: usize,
    settings: &'a Settings,
}

impl<'a> Adder<'a> {
    /// `first` is the first of about `expected` members to come.
    fn new(set: CollMut<'a>, first: &[u8], expected: usize, settings: &'a Settings) -> Self {
        let mut encoding = set.encoding();
        if encoding == INTSET && expected > settings.set_max_intset_entries {
            encoding = if set.is_empty() { LISTPACK } else { HASHTABLE };
        }
        if set.is_empty() && parse::integer(first).is_none() {
            encoding = LISTPACK;
        }
        if encoding == LISTPACK && expected > settings.set_max_listpack_entries {
            encoding = HASHTABLE;
        }
        Self { set, encoding, added: 0, settings }
    }

    fn add(&mut self, member: &[u8]) {
        let before = self.set.len();
        if !self.set.insert(member, b"") {
            return;
        }
        self.added += 1;
        let fits_listpack = before < self.settings.set_max_listpack_entries
            && member.len() <= self.settings.set_max_listpack_value;
        self.encoding = match self.encoding {
            INTSET if parse::integer(member).is_some() => {
                let fits = before < self.settings.set_max_intset_entries;
                if fits { INTSET } else { HASHTABLE }
            }
            INTSET | LISTPACK if fits_listpack => LISTPACK,
            _ => HASHTABLE,
        };
    }

    /// Returns how many members were new.
    fn finish(mut self) -> usize {
        if self.added > 0 {
            self.set.set_encoding(self.encoding);
        }
        self.added
    }
}

/// A set as a value for [`crate::Db::put_value`], from members in order.
pub(crate) fn value(settings: &Settings, members: Vec<Sub>) -> Value {
    let encoding = if members.len() <= settings.set_max_intset_entries
        && members.iter().all(|member| parse::integer(member).is_some())
    {
        INTSET
    } else if members.len() <= settings.set_max_listpack_entries
        && members.iter().all(|member| member.len() <= settings.set_max_listpack_value)
    {
        LISTPACK
    } else {
        HASHTABLE
    };
    let elements = members.into_iter().map(|member| (member, Val::new())).collect();
    Value::Coll { kind: Kind::Set, encoding, aux: Vec::new(), elements }
}

const SADD: Spec = Spec::grow("sadd", -3, Keys::FIRST, sadd)
    .merges()
    .fast()
    .uses(KeyUse::INSERT)
    .demands(Demand::Part(Kind::Set, parts::named_and_length))
    .doc("key member...", "Adds members to a set.");

fn sadd(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = ctx.db.open(args[1], Kind::Set)?;
    let mut adder = Adder::new(set, args[2], args.len() - 2, ctx.settings);
    args[2..].iter().for_each(|member| adder.add(member));
    let added = adder.finish();
    if added > 0 {
        ctx.db.notify(Classes::SET, "sadd", args[1]);
    }
    ctx.reply.int(added as i64);
    Ok(())
}

const SREM: Spec = Spec::write("srem", -3, Keys::FIRST, srem)
    .merges()
    .fast()
    .uses(KeyUse::DELETE)
    .frees_space()
    .demands(Demand::Part(Kind::Set, parts::named_and_length))
    .doc("key member...", "Removes members of a set.");

fn srem(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut set = ctx.db.open(args[1], Kind::Set)?;
    let removed = args[2..].iter().filter(|member| set.remove_named(member).is_some()).count();
    drop(set);
    if removed > 0 {
        ctx.db.notify_taken(Classes::SET, "srem", args[1]);
    }
    ctx.reply.int(removed as i64);
    Ok(())
}

const SISMEMBER: Spec = Spec::read("sismember", 3, Keys::FIRST, sismember)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::Set, parts::named))
    .doc("key member", "Returns whether a member is in a set.");

fn sismember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = ctx.db.coll(args[1], Kind::Set)?;
    ctx.reply.int(i64::from(set.is_some_and(|set| set.get(args[2]).is_some())));
    Ok(())
}

const SMISMEMBER: Spec = Spec::read("smismember", -3, Keys::FIRST, smismember)
    .fast()
    .demands(Demand::Part(Kind::Set, parts::named))
    .doc("key member...", "Returns whether each member is in a set.");

fn smismember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = ctx.db.coll(args[1], Kind::Set)?;
    ctx.reply.array(args.len() - 2);
    for member in &args[2..] {
        ctx.reply.int(i64::from(set.is_some_and(|set| set.get(member).is_some())));
    }
    Ok(())
}

const SCARD: Spec = Spec::read("scard", 2, Keys::FIRST, scard)
    .fast()
    .uses(KeyUse::LOOK)
    .demands(Demand::Part(Kind::Set, parts::named_and_length))
    .doc("key", "Counts the members of a set.");

fn scard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let len = ctx.db.coll(args[1], Kind::Set)?.map_or(0, Coll::len);
    ctx.reply.int(len as i64);
    Ok(())
}

const SMEMBERS: Spec =
    Spec::read("smembers", 2, Keys::FIRST, smembers).doc("key", "Returns all members of a set.");

fn smembers(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(set) = ctx.db.coll(args[1], Kind::Set)? else {
        ctx.reply.set(0);
        return Ok(());
    };
    ctx.reply.set(set.len());
    let members = set.elements().iter().map(|(member, _)| member);
    if set.encoding() == INTSET && !ctx.settings.has_first_rules {
        // Applications rely on the order in which Redis stores a small set of integers.
        let mut sorted = Vec::from_iter(members);
        cost::spend(sorted.len() * cost::LOOKUP)?;
        sorted.sort_by_cached_key(|member| crate::parse::integer(member));
        sorted.into_iter().for_each(|member| ctx.reply.bulk(member));
    } else {
        members.for_each(|member| ctx.reply.bulk(member));
    }
    Ok(())
}

const SPOP: Spec = Spec::write("spop", -2, Keys::FIRST, spop)
    .needs_agreement()
    .fast()
    .uses(KeyUse::TAKE)
    .frees_space()
    .nondeterministic()
    .demands(Demand::Drawn(Kind::Set, parts::drawn))
    .marked(Trait::ReturnsMany)
    .doc("key [count]", "Removes and returns random members of a set.");

fn spop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = match &args[2..] {
        [] => None,
        [count] => {
            let count = parse::integer(count).and_then(|count| usize::try_from(count).ok());
            Some(count.ok_or(Error::text("ERR value is out of range, must be positive"))?)
        }
        _ => return Err(Error::Syntax),
    };
    let mut set = ctx.db.open(args[1], Kind::Set)?;
    let Some(count) = count else {
        if set.is_empty() {
            ctx.reply.null();
            return Ok(());
        }
        let rank = sample::one(ctx.prng, &set)?;
        let (member, _) = set.elements().nth(rank).expect("the rank is below the length");
        let member = Sub::from_slice(member);
        set.remove(&member);
        drop(set);
        ctx.db.notify_taken(Classes::SET, "spop", args[1]);
        ctx.reply.bulk(&member);
        return Ok(());
    };
    let mut ranks = sample::distinct(ctx.prng, set.len(), count);
    set.locate(&mut ranks)?;
    let member = |rank| set.elements().nth(rank).expect("the rank is below the length").0;
    let members: Vec<Sub> = ranks.into_iter().map(|rank| Sub::from_slice(member(rank))).collect();
    ctx.reply.set(members.len());
    members.iter().for_each(|member| ctx.reply.bulk(member));
    if members.is_empty() {
        return Ok(());
    }
    if members.len() == set.len() {
        drop(set);
        ctx.db.delete(args[1])?;
    } else {
        ctx.settings.check_removed(&set, members.iter().map(Sub::as_slice))?;
        members.iter().for_each(|member| drop(set.remove(member)));
        drop(set);
    }
    ctx.db.notify_taken(Classes::SET, "spop", args[1]);
    Ok(())
}

const SRANDMEMBER: Spec = Spec::read("srandmember", -2, Keys::FIRST, srandmember)
    .nondeterministic()
    .demands(Demand::Drawn(Kind::Set, parts::drawn))
    .doc("key [count]", "Returns members chosen at random.");

fn srandmember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = match &args[2..] {
        [] => None,
        [count] => Some(sample::count(count)?),
        _ => return Err(Error::Syntax),
    };
    let set = ctx.db.coll(args[1], Kind::Set)?;
    match (set, count) {
        (None, None) => ctx.reply.null(),
        (None, Some(_)) => ctx.reply.array(0),
        (Some(set), None) => {
            let rank = sample::one(ctx.prng, set)?;
            ctx.reply.bulk(set.elements().nth(rank).expect("the rank is below the length").0);
        }
        (Some(set), Some(count)) => {
            let mut ranks = sample::ranks(ctx.prng, set.len(), count)?;
            set.locate(&mut ranks)?;
            ctx.reply.array(ranks.len());
            for rank in ranks {
                ctx.reply.bulk(set.elements().nth(rank).expect("the rank is below the length").0);
            }
        }
    }
    Ok(())
}

const SMOVE: Spec = Spec::write("smove", 4, Keys::FIRST_TWO, smove)
    .needs_agreement()
    .fast()
    .uses_two(KeyUse::TAKE, KeyUse::INSERT)
    .halved(|args| {
        let (take, put) =
            (vec![&b"srem"[..], args[1], args[3]], vec![&b"sadd"[..], args[2], args[3]]);
        Some(Halves { count: b"scard", take, put })
    })
    .demands(Demand::Part(Kind::Set, parts::named_and_length))
    .doc("source destination member", "Moves a member between sets.");

fn smove(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, to, member) = (args[1], args[2], args[3]);
    let Some(entry) = ctx.db.entry(from)? else {
        ctx.reply.int(0);
        return Ok(());
    };
    let Some(set) = entry.coll().filter(|set| set.kind() == Kind::Set) else {
        return Err(Error::WrongType);
    };
    let there = set.get(member).is_some();
    ctx.db.coll(to, Kind::Set)?;
    if there && from != to {
        ctx.db.open(from, Kind::Set)?.remove(member);
        ctx.db.notify_taken(Classes::SET, "srem", from);
        let mut adder = Adder::new(ctx.db.open(to, Kind::Set)?, member, 1, ctx.settings);
        adder.add(member);
        if adder.finish() > 0 {
            ctx.db.notify(Classes::SET, "sadd", to);
        }
    }
    ctx.reply.int(i64::from(there));
    Ok(())
}

const SINTER: Spec = Spec::read("sinter", -2, Keys::EVERY, sinter)
    .demands(Demand::Intersection)
    .doc("key...", "Returns the intersection of sets.");

fn sinter(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    answer(ctx, args, Operation::Inter)
}

const SUNION: Spec =
    Spec::read("sunion", -2, Keys::EVERY, sunion).doc("key...", "Returns the union of sets.");

fn sunion(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    answer(ctx, args, Operation::Union)
}

const SDIFF: Spec = Spec::read("sdiff", -2, Keys::EVERY, sdiff)
    .demands(Demand::Difference)
    .doc("key...", "Returns the difference of sets.");

fn sdiff(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    answer(ctx, args, Operation::Diff)
}

const SINTERSTORE: Spec = Spec::grow("sinterstore", -3, Keys::EVERY, sinterstore)
    .stores_at(Destination::First)
    .uses_two(KeyUse::UPDATE, KeyUse::READ)
    .demands(Demand::Intersection)
    .doc("destination key...", "Stores the intersection of sets.");

fn sinterstore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    store(ctx, args, Operation::Inter, SINTERSTORE.name)
}

/// A union with its own destination only adds members, which merges.
const SUNIONSTORE: Spec = Spec::grow("sunionstore", -3, Keys::EVERY, sunionstore)
    .merges_whole()
    .uses_two(KeyUse::REPLACE, KeyUse::READ)
    .doc("destination key...", "Stores the union of sets.");

fn sunionstore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    store(ctx, args, Operation::Union, SUNIONSTORE.name)
}

const SDIFFSTORE: Spec = Spec::grow("sdiffstore", -3, Keys::EVERY, sdiffstore)
    .stores_at(Destination::First)
    .uses_two(KeyUse::REPLACE, KeyUse::READ)
    .demands(Demand::Difference)
    .doc("destination key...", "Stores the difference of sets.");

fn sdiffstore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    store(ctx, args, Operation::Diff, SDIFFSTORE.name)
}

fn answer(ctx: &mut Ctx<'_>, args: &[&[u8]], operation: Operation) -> Result<(), Error> {
    let sets = sets(ctx.db, &args[1..], operation)?;
    let members = sets.collect(ctx.settings, &|sets| compute(sets, operation, usize::MAX))?;
    ctx.reply.set(members.len());
    members.iter().for_each(|(member, ())| ctx.reply.bulk(member));
    Ok(())
}

fn store(
    ctx: &mut Ctx<'_>,
    args: &[&[u8]],
    operation: Operation,
    event: &'static str,
) -> Result<(), Error> {
    let to = args[1];
    let sets = sets(ctx.db, &args[2..], operation)?;
    let members = sets.collect(ctx.settings, &|sets| compute(sets, operation, usize::MAX))?;
    // An intersection starts as its smallest set but never as a hash table, the others as intsets.
    let smallest = sets.colls().iter().flatten().min_by_key(|set| set.len());
    let encoding = match operation {
        Operation::Inter => smallest.map_or(INTSET, |set| set.encoding().min(LISTPACK)),
        Operation::Union | Operation::Diff => INTSET,
    };
    let numbers = members.iter().all(|it| parse::integer(&it.0).is_some());
    ctx.settings.check_logged(members.iter().map(|it| element_bytes(&it.0, b"")).sum())?;
    let members: Vec<Sub> = members.into_iter().map(|it| Sub::from_slice(&it.0)).collect();
    let mut stored = Stored::nothing(ctx.db.replace(to)?);
    if !members.is_empty() {
        let set = ctx.db.open(to, Kind::Set)?;
        let mut adder = Adder { set, encoding, added: 0, settings: ctx.settings };
        members.iter().for_each(|member| adder.add(member));
        if numbers && members.len() <= ctx.settings.set_max_intset_entries {
            adder.encoding = INTSET;
        }
        adder.finish();
        stored = Stored::Value;
    }
    ctx.db.notify_stored(Classes::SET, event, to, stored);
    ctx.reply.int(members.len() as i64);
    Ok(())
}

const SINTERCARD: Spec = Spec::read("sintercard", -3, Keys::counted(1), sintercard)
    .demands(Demand::Intersection)
    .doc("numkeys key... [LIMIT limit]", "Counts the members in the intersection of sets.");

fn sintercard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = parse::integer(args[1])
        .and_then(|count| usize::try_from(count).ok())
        .filter(|&count| count > 0)
        .ok_or(Error::text("ERR numkeys should be greater than 0"))?;
    if count > args.len() - 2 {
        return Err(Error::text("ERR Number of keys can't be greater than number of args"));
    }
    let (keys, mut options) = args[2..].split_at(count);
    let mut limit = 0;
    while let [word, number, rest @ ..] = options {
        if !parse::is_word(word, "limit") {
            return Err(Error::Syntax);
        }
        limit = parse::integer(number)
            .and_then(|limit| usize::try_from(limit).ok())
            .ok_or(Error::text("ERR LIMIT can't be negative"))?;
        options = rest;
    }
    if !options.is_empty() {
        return Err(Error::Syntax);
    }
    let sets = sets(ctx.db, keys, Operation::Inter)?;
    let limit = if limit == 0 { usize::MAX } else { limit };
    ctx.reply.int(sets.count(limit, &|sets| compute(sets, Operation::Inter, limit))? as i64);
    Ok(())
}

/// Looks up the sets at `keys`.
fn sets<'a>(db: &'a mut Db, keys: &[&[u8]], operation: Operation) -> Result<Operands<'a>, Error> {
    for key in keys {
        let found = db.coll(key, Kind::Set)?.is_some();
        db.notify_read(key, found);
    }
    Ok(Operands::new(db, keys, operation))
}

/// The result of `operation` in order; at most the first `limit` of an intersection.
fn compute<'a>(
    sets: &[Option<&'a Coll>],
    operation: Operation,
    limit: usize,
) -> Vec<(&'a [u8], ())> {
    let names = |set: &'a Coll| {
        set.elements()
            .iter()
            .map(|(member, _)| (member, ()))
            .take_while(|_| cost::charge(cost::LOOKUP))
    };
    match operation {
        Operation::Union => {
            let mut members: Vec<_> = sets.iter().flatten().flat_map(|s| names(s)).collect();
            if sets.len() > 1 {
                // Sorted runs in a row: the stable sort merges them.
                members.sort();
                members.dedup();
            }
            members
        }
        Operation::Diff => {
            let Some((Some(first), others)) = sets.split_first() else { return Vec::new() };
            let others: Vec<&Coll> = others.iter().flatten().copied().collect();
            names(first)
                .filter(|(m, ())| {
                    others.iter().all(|set| cost::has_budget() && set.get(m).is_none())
                })
                .collect()
        }
        Operation::Inter => {
            let all: Option<Vec<&Coll>> = sets.iter().copied().collect();
            let Some(mut all) = all else { return Vec::new() };
            all.sort_by_key(|set| set.len());
            let Some((smallest, others)) = all.split_first() else { return Vec::new() };
            names(smallest)
                .filter(|(m, ())| {
                    others.iter().all(|set| cost::has_budget() && set.get(m).is_some())
                })
                .take(limit)
                .collect()
        }
    }
}

const SSCAN: Spec = Spec::read("sscan", -3, Keys::FIRST, sscan)
    .demands(Demand::Part(Kind::Set, parts::scanned))
    .doc("key cursor [MATCH pattern] [COUNT count]", "Iterates over a set.");

fn sscan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let walk = Walk {
        kind: Kind::Set,
        prefix: b"",
        width: 1,
        is_compact: |set, _| set.encoding() < HASHTABLE,
        emit: |reply, member, _| reply.bulk(member),
    };
    element_scan::collection(ctx, args, &walk)
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    fn encoding(h: &mut Harness, key: &str) -> String {
        h.run(&format!("OBJECT ENCODING {key}")).split('|').nth(1).expect("a bulk").into()
    }

    #[test]
    fn encodings_follow_what_was_added() {
        let mut h = Harness::new(2);
        h.check("SADD a 1 2", ":2|");
        assert_eq!(encoding(&mut h, "a"), "intset");
        h.check("SADD a x", ":1|");
        assert_eq!(encoding(&mut h, "a"), "listpack");
        h.check("SREM a x", ":1|");
        assert_eq!(encoding(&mut h, "a"), "listpack");
        h.check(&format!("SADD a {}", "x".repeat(65)), ":1|");
        assert_eq!(encoding(&mut h, "a"), "hashtable");
        for n in 0..512 {
            h.check(&format!("SADD n {n}"), ":1|");
        }
        assert_eq!(encoding(&mut h, "n"), "intset");
        h.check("SADD n 512", ":1|");
        assert_eq!(encoding(&mut h, "n"), "hashtable");
        h.check("SINTERSTORE i n a", ":2|");
        assert_eq!(encoding(&mut h, "i"), "intset");
    }

    #[test]
    fn stores_may_name_a_source_and_empty_results_delete() {
        let mut h = Harness::new(8);
        h.check("SADD a 1 2 3", ":3|");
        h.check("SADD b 2 3 4", ":3|");
        h.check("SDIFFSTORE a a b", ":1|");
        h.check("SMEMBERS a", "*1|$1|1|");
        h.check("SINTERSTORE a a b", ":0|");
        h.check("EXISTS a", ":0|");
        h.check("SET s x", "+OK|");
        h.check("SUNIONSTORE s b none", ":3|");
        h.check("SINTERCARD 2 b s LIMIT 2", ":2|");
        h.check("SINTERCARD 0 b", "-ERR numkeys should be greater than 0|");
        h.check("SINTERCARD 3 b s", "-ERR Number of keys can't be greater than number of args|");
        h.check("SMOVE b b 2", ":1|");
        h.check("SMOVE b new 2", ":1|");
        h.check("SMEMBERS b", "*2|$1|3|$1|4|");
    }

    #[test]
    fn pops_take_each_member_once() {
        let mut h = Harness::new(2);
        h.check("SPOP a", "$-1|");
        h.check("SPOP a 2", "*0|");
        h.check("SADD a 1 2 3", ":3|");
        h.check("SPOP a -1", "-ERR value is out of range, must be positive|");
        h.check("SPOP a 0", "*0|");
        h.check("SPOP a 9", "*3|$1|1|$1|2|$1|3|");
        h.check("EXISTS a", ":0|");
    }
}
