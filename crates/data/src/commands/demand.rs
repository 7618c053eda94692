//! What each command uses of its keys, so that a shard that is not in memory reads no more than that.
//!
//! A worker calls [`request`] until nothing is missing, and then [`run`]. A command whose `Spec`
//! declares no [`Demand`] gets its keys whole, which is always correct. Any other sees partly loaded
//! values, and must use only what it declares.

pub(super) mod parts;
#[cfg(test)]
mod tests;

use super::internal::remote_key;
use crate::command::demand::{Demand, Probe};
use crate::command::{Ctx, KeyPositions, Spec, flag};
use crate::keyspace::fetching::Wait;
use crate::keyspace::loading::{STEP_PAIRS, gap_to_whole};
use crate::keyspace::lookup::{Depth, Gap};
use crate::place::Place;
use crate::settings::Settings;
use crate::value::entry::{Entry, Kind};
use crate::{Db, Error};
use quorate_base::Millis;

const TOO_LARGE: Error = Error::failure(
    "OOM this command needs more of a collection than fits in the node's memory; use a command \
     for fewer elements, or raise the memory setting",
);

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
            Demand::Referring(_) | Demand::Listing(_) | Demand::ByArguments(_) => {
                unreachable!("`of_call` resolves these")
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
                    let (args, demand) = (&call.args, call.spec.demand.of_call(&call.args));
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
    if let Demand::Listing(request) = spec.demand
        && let Some(wait) = request(db, args)
    {
        return (wait, None);
    }
    let demand = match execution {
        _ if !spec.is(flag::SCRIPT) => spec.demand.of_call(args),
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
    if longest.0 == Wait::No
        && let Demand::Referring(referred_keys) = spec.demand
    {
        // The command reports any error.
        let keys = referred_keys(db, args).unwrap_or_default();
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
    let (demand, mut partial) = (spec.demand.of_call(args), KeyPositions::new());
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
