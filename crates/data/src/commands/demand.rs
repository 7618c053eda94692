//! What each command uses of its keys, so that a shard that is not in memory reads no more than that.
//!
//! A worker calls [`request`] until nothing is missing, and then [`run`]. A command that is not listed
//! in [`Demand::of`] gets its keys whole, which is always correct. A listed one sees partly loaded
//! values, and must use only what it declares.

mod parts;
#[cfg(test)]
mod tests;

pub(super) use parts::Probe;

use super::internal::remote_key;
use super::{element_scan, generic, hash, sort, stream};
use crate::command::{Ctx, KeyPositions, Spec, flag};
use crate::keyspace::fetching::Wait;
use crate::keyspace::listing::Query;
use crate::keyspace::loading::{STEP_PAIRS, gap_to_whole};
use crate::keyspace::lookup::{Depth, Gap};
use crate::place::{Place, database};
use crate::settings::Settings;
use crate::value::entry::{Entry, Kind};
use crate::{Db, Error, parse};
use quorate_base::Millis;

const TOO_LARGE: Error = Error::failure(
    "OOM this command needs more of a collection than fits in the node's memory; use a command \
     for fewer elements, or raise the memory setting",
);

/// Returns the first thing that a command lacks of a partly loaded collection.
type Check = fn(&Probe<'_>) -> Result<(), Gap>;

#[derive(Clone, Copy)]
enum Demand {
    /// No elements.
    Record(Depth),
    /// For `keys|try`: a small value, or the preview of a big one. Its commands have their own demands.
    Tried,
    /// Part of a collection of this type.
    Part(Kind, Check),
    /// Everything if it fits in memory, and otherwise a part.
    Most(Kind, Check),
    /// Everything of a string or small collection, and the record of a big one.
    Small,
    /// Like `Small`, with the length and first elements of a big collection.
    Sampled,
    /// Everything, unless that seems not to fit.
    Optional,
    /// Everything. It is refused if that does not fit.
    Whole,
}

impl Demand {
    /// Whether the command's own lookups load all of it.
    fn is_reloaded(self) -> bool {
        matches!(self, Self::Record(Depth::Head) | Self::Whole)
    }

    fn of(spec: &Spec, args: &[&[u8]]) -> Self {
        use Kind::{Hash, List, Set, Stream, Zset};
        let has = |from: usize, word| args.iter().skip(from).any(|arg| parse::is_word(arg, word));
        let is_sub = |name| args.get(1).is_some_and(|sub| parse::is_word(sub, name));
        match spec.name {
            "get" | "mget" | "persist" | "delifeq" | "object" => Self::Record(Depth::Value),
            "expire" | "pexpire" | "expireat" | "pexpireat" => Self::Record(Depth::Value),
            "set" if has(3, "get") || has(3, "ifeq") => Self::Record(Depth::Value),
            "set" | "setex" | "psetex" | "mset" | "del" | "unlink" | "restore" => {
                Self::Record(Depth::Head)
            }
            "setnx" | "msetnx" | "exists" | "type" | "touch" | "ttl" | "pttl" | "expiretime"
            | "pexpiretime" | "xlen" | "keys|type" | "keys|await" => Self::Record(Depth::Head),
            "keys|try" if remote_key::accepts_preview(args) => Self::Tried,
            "memory" => Self::Sampled,
            "hget" | "hmget" | "hexists" | "hstrlen" => {
                Self::Part(Hash, |it| hash::demand::read(it, 2))
            }
            "httl" | "hpttl" | "hexpiretime" | "hpexpiretime" => {
                Self::Part(Hash, |it| hash::demand::read(it, 4))
            }
            "hlen" => Self::Part(Hash, hash::demand::counted),
            "hdel" => Self::Part(Hash, |it| hash::demand::written(it, 2, 1)),
            "hgetdel" | "hpersist" => Self::Part(Hash, |it| hash::demand::written(it, 4, 1)),
            "hset" | "hmset" | "hsetnx" | "hincrby" | "hincrbyfloat" => {
                Self::Part(Hash, |it| hash::demand::written(it, 2, 2))
            }
            "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => {
                Self::Part(Hash, hash::demand::expire)
            }
            "hgetex" => Self::Part(Hash, hash::demand::get_ex),
            "hsetex" => Self::Part(Hash, hash::demand::set_ex),
            "hscan" => Self::Part(Hash, parts::scanned),
            "sismember" | "smismember" => Self::Part(Set, parts::named),
            "scard" | "sadd" | "srem" | "smove" => Self::Part(Set, parts::named_and_length),
            "sscan" => Self::Part(Set, parts::scanned),
            "spop" => Self::Most(Set, parts::drawn),
            "llen" => Self::Part(List, parts::named_and_length),
            "lpush" | "lpushx" | "blpop" => Self::Part(List, |it| it.ends(1, 0)),
            "rpush" | "rpushx" | "brpop" => Self::Part(List, |it| it.ends(0, 1)),
            "lpop" => Self::Part(List, |it| it.ends(it.count_at(2), 0)),
            "rpop" => Self::Part(List, |it| it.ends(0, it.count_at(2))),
            "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => Self::Part(List, |it| it.ends(2, 2)),
            "lmpop" | "blmpop" => Self::Part(List, parts::multi_popped),
            "lindex" | "lset" => Self::Part(List, |it| it.ranks(2, 2, false)),
            "lrange" => Self::Part(List, |it| it.ranks(2, 3, false)),
            "ltrim" => Self::Part(List, parts::trimmed),
            "zscore" | "zmscore" => Self::Part(Zset, parts::named),
            "zcard" | "zrem" => Self::Part(Zset, parts::named_and_length),
            "zadd" | "zincrby" => Self::Part(Zset, parts::scored),
            "zscan" => Self::Part(Zset, parts::scanned),
            "zpopmin" => Self::Part(Zset, |it| it.ends(it.count_at(2), 0)),
            "zpopmax" => Self::Part(Zset, |it| it.ends(0, it.count_at(2))),
            "bzpopmin" => Self::Part(Zset, |it| it.ends(1, 0)),
            "bzpopmax" => Self::Part(Zset, |it| it.ends(0, 1)),
            "zmpop" | "bzmpop" => Self::Part(Zset, parts::multi_popped),
            "zrange" if has(4, "byscore") || has(4, "bylex") => Self::Whole,
            "zrange" if !has(4, "rev") => Self::Part(Zset, |it| it.ranks(2, 3, false)),
            "zrange" | "zrevrange" => Self::Part(Zset, |it| it.ranks(2, 3, true)),
            "zremrangebyrank" => Self::Part(Zset, |it| it.ranks(2, 3, false)),
            "xadd" | "xtrim" => Self::Part(Stream, stream::demand::trimmed),
            "xdel" => Self::Part(Stream, stream::demand::named),
            "xrange" => Self::Part(Stream, |it| stream::demand::interval(it, false)),
            "xrevrange" => Self::Part(Stream, |it| stream::demand::interval(it, true)),
            "xread" => Self::Part(Stream, |it| stream::demand::read(it, false)),
            "xreadgroup" => Self::Part(Stream, |it| stream::demand::read(it, true)),
            "xinfo" if has(3, "full") => Self::Whole,
            "xinfo" if is_sub("groups") => Self::Part(Stream, stream::demand::counted),
            "xinfo" if is_sub("consumers") => Self::Part(Stream, stream::demand::group_counted),
            "xgroup" if is_sub("destroy") => Self::Part(Stream, stream::demand::group_counted),
            "xgroup" if is_sub("delconsumer") => {
                Self::Part(Stream, stream::demand::consumer_removed)
            }
            "xpending" if matches!(args.len(), 6..=9) => Self::Part(Stream, stream::demand::listed),
            "xpending" if args.len() == 3 => Self::Part(Stream, stream::demand::group_counted),
            "xinfo" | "xgroup" | "xsetid" | "xpending" => {
                Self::Part(Stream, stream::demand::groups)
            }
            "xack" => Self::Part(Stream, stream::demand::acknowledged),
            "xclaim" => Self::Part(Stream, stream::demand::claimed),
            "xautoclaim" => Self::Part(Stream, stream::demand::examined),
            _ => Self::Whole,
        }
    }
}

/// How a command will run. A script that can be repeated after a miss needs no big collections in
/// advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// A script cannot be repeated.
    Final,
    /// Outside a transaction, where a script can be repeated.
    Alone,
    /// Like `Final`, as a command of a running script.
    InScript,
}

/// One key of a command, in a shard that is not resident.
struct Use<'a> {
    args: &'a [&'a [u8]],
    at: usize,
    place: u64,
    demand: Demand,
    settings: &'a Settings,
    now: Millis,
}

impl<'a> Use<'a> {
    fn new(
        db: &mut Db,
        demand: Demand,
        args: &'a [&'a [u8]],
        at: usize,
        settings: &'a Settings,
    ) -> Option<Self> {
        let (place, now) =
            db.cold(args.get(at)?).map(|(place, keyspace)| (place, keyspace.now()))?;
        Some(Self { args, at, place, demand, settings, now })
    }

    /// Returns the next read, or the error for a command that needs too much.
    fn gap(&self, db: &Db) -> Result<Option<Gap>, Error> {
        let Self { args, at, place, settings, .. } = *self;
        let (key, keyspace) = (args[at], db.keyspace_of(args[at]));
        let within = |gap| keyspace.within(place, key, gap, settings.load_bytes_max);
        let gap = match self.demand {
            Demand::Record(depth) => keyspace.gap(place, key, depth),
            Demand::Small if self.partial_kind(db, false).is_some() => {
                keyspace.gap(place, key, Depth::Elements)
            }
            Demand::Small => keyspace.gap(place, key, Depth::Value),
            Demand::Sampled => {
                let demand = self
                    .partial_kind(db, true)
                    .map_or(Demand::Small, |kind| Demand::Part(kind, parts::sampled));
                return Use { demand, ..*self }.gap(db);
            }
            Demand::Tried => {
                let preview = Demand::Part(Kind::List, |it| it.ends(2, 2));
                let demand = self.partial_kind(db, true).map_or(Demand::Small, |_| preview);
                return Use { demand, ..*self }.gap(db);
            }
            Demand::Optional | Demand::Whole => keyspace.gap(place, key, Depth::Elements),
            Demand::Part(kind, check) | Demand::Most(kind, check) => {
                match keyspace.index.get(place, key) {
                    None => keyspace.gap(place, key, Depth::Head),
                    Some(Entry::Coll(coll)) if coll.kind == kind && coll.rest.is_some() => {
                        let whole =
                            matches!(self.demand, Demand::Most(..)).then(|| gap_to_whole(coll));
                        whole.and_then(within).filter(|gap| !matches!(gap, Gap::Size(_))).or_else(
                            || {
                                check(&Probe {
                                    coll,
                                    args,
                                    at,
                                    settings,
                                    cursors: &db.cursors,
                                    keyspace,
                                    place,
                                    now: self.now,
                                })
                                .err()
                            },
                        )
                    }
                    Some(_) => None,
                }
            }
        };
        gap.map(|gap| within(gap).ok_or(TOO_LARGE)).transpose()
    }

    /// Returns the type of a partly loaded collection, if it is a big or a small one as asked.
    fn partial_kind(&self, db: &Db, is_big: bool) -> Option<Kind> {
        let key = self.args[self.at];
        let coll = db.keyspace_of(key).index.get(self.place, key)?.coll()?;
        (coll.rest.as_ref()?.is_big == is_big).then_some(coll.kind)
    }

    /// Queues the next read.
    fn request(&self, db: &mut Db) -> Wait {
        let key = self.args[self.at];
        match (self.gap(db), self.demand) {
            (Ok(Some(_)), Demand::Optional)
            | (Ok(Some(Gap::Record(_) | Gap::Range(..))), Demand::Whole) => {
                db.at(key).1.request_whole(self.place, key, self.settings.load_bytes_max)
            }
            (Ok(Some(gap)), _) => db.at(key).1.request(self.place, key, gap),
            (Ok(None), Demand::Tried) => {
                let waits = remote_key::calls(self.args).map(|call| {
                    let (args, demand) = (&call.args, Demand::of(call.spec, &call.args));
                    Use { args, at: call.key_at, demand, ..*self }.request(db)
                });
                let wait = waits.max().unwrap_or_default();
                remote_key::loaded_bytes_max(self.args).map_or(wait, |max| {
                    let max = max.min(self.settings.load_bytes_max);
                    wait.max(db.at(key).1.request_whole(self.place, key, max))
                })
            }
            _ => Wait::No,
        }
    }
}

/// Queues reads of what a command lacks. Also returns the last key that it waits for, if that is known.
pub fn request(
    db: &mut Db,
    spec: &Spec,
    args: &[&[u8]],
    settings: &Settings,
    execution: Execution,
) -> (Wait, Option<Place>) {
    if let Some(wait) = request_listing(db, spec, args) {
        return (wait, None);
    }
    let demand = match execution {
        _ if !spec.is(flag::SCRIPT) => Demand::of(spec, args),
        Execution::Alone if !spec.is(flag::FUNCTION) => Demand::Small,
        _ => Demand::Optional,
    };
    let mut longest = (Wait::No, None);
    for at in key_positions(spec, args) {
        let Some(used) = Use::new(db, demand, args, at, settings) else { continue };
        let wait = used.request(db);
        if wait != Wait::No {
            longest = longest.max((wait, Some(at)));
        }
    }
    if longest.0 == Wait::No && matches!(spec.name, "sort" | "sort_ro") {
        // The command reports any error.
        let keys = sort::referred_keys(db, args).unwrap_or_default();
        let (wait, key) = keys
            .iter()
            .map(|key| (request_all(db, key), &key[..]))
            .max_by_key(|it| it.0)
            .unwrap_or_default();
        keys.iter().for_each(|key| set_pinned(db, key, wait != Wait::No));
        return (wait, (wait != Wait::No).then(|| db.route(key)));
    }
    (longest.0, longest.1.map(|at| db.route(args[at])))
}

/// Returns `None` unless this is a valid command that lists keys.
fn request_listing(db: &mut Db, spec: &Spec, args: &[&[u8]]) -> Option<Wait> {
    let database = database::of_command(args);
    Some(match spec.name {
        "scan" => {
            let scan = element_scan::KeyWalk::parse(args).ok()?;
            db.request_scan(database, scan.cursor, scan.count())
        }
        "keys" => db.request_search(database, &Query::Matching(database, args[1].into())),
        "cluster|countkeysinslot" | "cluster|getkeysinslot" => {
            db.request_search(0, &Query::Slot(generic::slot(args[1]).ok()?))
        }
        "space|findblocker" | "space|hasblocker" => {
            let cursor = crate::parse::int(args[1]).ok()? as u64;
            db.request_scan(0, cursor, super::unmergeable::PAGE_KEYS_MAX)
        }
        "randomkey" => db.request_draw(database),
        _ => return None,
    })
}

/// Queues a read of a key's type, version and expiry, and of a short string's value.
pub fn request_head(db: &mut Db, key: &[u8]) -> Wait {
    let Some((place, keyspace)) = db.cold(key) else { return Wait::No };
    keyspace.gap(place, key, Depth::Head).map_or(Wait::No, |gap| keyspace.request(place, key, gap))
}

/// Queues reads of all of a key.
fn request_all(db: &mut Db, key: &[u8]) -> Wait {
    db.cold(key).map_or(Wait::No, |(place, keyspace)| keyspace.request_whole(place, key, u64::MAX))
}

/// Sets whether a key must stay in memory because a request that uses it is waiting.
pub fn set_pinned(db: &mut Db, key: &[u8], is_pinned: bool) {
    if let Some((place, keyspace)) = db.cold(key) {
        keyspace.fetching.set_pinned(place, key, is_pinned);
    }
}

/// Runs a command, after reading whatever it still lacks.
pub fn run(ctx: &mut Ctx<'_>, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
    let (demand, mut partial) = (Demand::of(spec, args), KeyPositions::new());
    for at in key_positions(spec, args) {
        let Some(used) = Use::new(ctx.db, demand, args, at, ctx.settings) else { continue };
        let used = Use { now: ctx.now, ..used };
        while let Some(gap) = used.gap(ctx.db)? {
            // Steps give the size limit a chance to apply.
            let keyspace = ctx.db.at(args[at]).1;
            match keyspace.fill(used.place, args[at], gap, &mut { STEP_PAIRS }) {
                Ok(true) => {}
                Ok(false) => break,
                // The command may only replace the key. If it needs more, it meets the error itself.
                Err(error) if demand.is_reloaded() && keyspace.is_lost(&error) => break,
                Err(error) => return Err(error.into()),
            }
        }
        partial.extend((!matches!(used.demand, Demand::Whole)).then_some(at));
    }
    partial.iter().for_each(|at| ctx.db.at(args[*at]).1.is_demand_loaded = true);
    let result = (spec.run)(ctx, args);
    partial.iter().for_each(|at| ctx.db.at(args[*at]).1.is_demand_loaded = false);
    result
}

/// Returns the positions of the keys that a command names.
pub fn key_positions(spec: &Spec, args: &[&[u8]]) -> KeyPositions {
    let mut positions = KeyPositions::new();
    spec.key_positions(args, &mut positions);
    positions.retain(|at| *at < args.len());
    positions
}
