//! What each command uses of its keys, so that a shard that is not in memory reads no more than that.
//!
//! A worker calls [`request`] until nothing is missing, and then [`run`]. A command whose `Spec`
//! declares no [`Demand`] gets the values that it reads whole, which is always correct. Any other sees
//! partly loaded values, and selects from them with the functions of `value/select.rs`.

pub(super) mod parts;
#[cfg(test)]
mod tests;

use super::internal::remote_key;
use crate::command::KeyUse;
use crate::command::demand::{ByteRanges, Check};
use crate::command::demand::{Demand, Probe};
use crate::command::{Ctx, KeyPositions, Spec, flag};
use crate::keyspace::fetching::Wait;
use crate::keyspace::loading::STEP_PAIRS;
use crate::place::Place;
use crate::settings::Settings;
use crate::types::zset::Members;
use crate::value::entry::Coll;
use crate::value::entry::{Entry, Kind};
use crate::value::gap::BRIEF_ELEMENTS;
use crate::value::gap::{Depth, Gap};
use crate::{Db, Error};
use quorate_base::Millis;
use quorate_base::Prng;
use quorate_base::hash::hash64;
use std::collections::BTreeSet;

pub(super) const TOO_LARGE: Error = Error::failure(
    "OOM this command needs more data at once than the memory limit of the process or machine \
     allows; use a command for fewer keys or elements",
);

/// What a key may take in memory once its record is read.
const RECORD_BYTES: u64 = 16 << 10;

/// The length of a key whose command waits for reads. Each retry hashes it, and pins could end meanwhile.
/// At the bound: the command reads on its own thread.
const AWAITED_KEY_BYTES_MAX: usize = 1 << 20;

/// The keys of a command up to which a repeated one is examined again.
const REPEATED_KEYS_MAX: usize = 64;

/// A string up to this length is loaded whole for a script that declares it, if all its keys would fit.
const SMALL_STRING_BYTES: usize = 256 << 10;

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
#[derive(Clone, Copy)]
struct Use<'a> {
    spec: &'a Spec,
    args: &'a [&'a [u8]],
    /// The positions of all its keys, and of this one.
    keys: &'a [usize],
    at: usize,
    place: u64,
    demand: Demand,
    settings: &'a Settings,
    now: Millis,
    prng: Option<&'a Prng>,
}

impl<'a> Use<'a> {
    fn new(
        db: &mut Db,
        (spec, args): (&'a Spec, &'a [&'a [u8]]),
        (keys, at): (&'a [usize], usize),
        settings: &'a Settings,
    ) -> Option<Self> {
        let (place, now) = db.cold(args[at]).map(|(place, keyspace)| (place, keyspace.now()))?;
        let demand = match spec.demand.of_call(args) {
            record @ Demand::Record(_) => record,
            _ if is_overwritten(spec, args, at == keys[0]) => Demand::Record(Depth::Head),
            demand => demand,
        };
        Some(Self { spec, args, keys, at, place, demand, settings, now, prng: None })
    }

    /// Returns the next read, or the error for a command that needs too much.
    fn gap(&self, db: &Db) -> Result<Option<Gap>, Error> {
        let key = self.args[self.at];
        let within = |gap| {
            db.keyspace_of(key)
                .within(self.place, key, gap, self.settings.load_bytes_max)
                .ok_or(TOO_LARGE)
        };
        let gap = match self.gap_to(db, self.demand) {
            // The lengths of many strings must be known before they are read.
            Some(Gap::Record(depth)) if self.keys.len() > 2 && db.loaded(key).is_none() => {
                Some(Gap::Record(depth.min(Depth::Inline)))
            }
            gap => gap,
        };
        gap.map(within).transpose()
    }

    /// Returns what the key takes in memory once the command has what it needs, as far as that is known.
    fn bytes(&self, db: &Db) -> u64 {
        let Some(entry) = db.loaded(self.args[self.at]) else { return 0 };
        let (bytes, key) = (entry.bytes() as u64, self.args[self.at]);
        match self.demand {
            Demand::Record(Depth::Head) => bytes.min(RECORD_BYTES),
            Demand::Copied if db.derives(key, self.args[2], self.settings) => {
                bytes.min(RECORD_BYTES)
            }
            Demand::Whole | Demand::Copied | Demand::Record(Depth::Value | Depth::Elements) => {
                bytes.max(entry.string_len().unwrap_or(0) as u64)
            }
            // Most of a large value is in memory for other reasons.
            _ => bytes.min(self.settings.load_bytes_max / 4),
        }
    }

    fn gap_to(&self, db: &Db, demand: Demand) -> Option<Gap> {
        let (key, keyspace) = (self.args[self.at], db.keyspace_of(self.args[self.at]));
        let to_depth = |depth| keyspace.gap(self.place, key, depth);
        let entry = keyspace.index.get(self.place, key);
        if entry.is_some_and(Entry::is_whole) {
            return None;
        }
        let (coll, len) = (entry.and_then(Entry::coll), entry.and_then(Entry::string_len));
        let is_big = coll.is_some_and(Coll::is_big);
        let small_bytes = (self.settings.preload_bytes_max / self.keys.len() as u64)
            .min(SMALL_STRING_BYTES as u64) as usize;
        let probe = |coll, check: Check| check(&self.probe(db, coll)).err();
        match (demand, coll) {
            (Demand::Record(depth), _) => to_depth(depth),
            (Demand::Bytes(_), _) if self.spec.is(flag::WRITE) && !keyspace.writes_blocks() => {
                to_depth(Depth::Value)
            }
            (Demand::Whole | Demand::Intersection | Demand::Difference, Some(coll))
                if !accepts(self.spec, coll.kind) =>
            {
                None
            }
            (Demand::Copied, Some(coll)) if db.derives(key, self.args[2], self.settings) => {
                coll.checked().err()
            }
            (Demand::Whole | Demand::Optional | Demand::Copied, _) => to_depth(Depth::Elements),
            _ if entry.is_none() && small_bytes < SMALL_STRING_BYTES => to_depth(Depth::Head),
            _ if entry.is_none() => to_depth(Depth::Inline),
            (Demand::Bytes(ranges), _) => self.gap_to_bytes(entry?, ranges),
            (Demand::Part(kind, check) | Demand::Drawn(kind, check), _) => {
                probe(coll.filter(|it| it.kind == kind)?, check)
            }
            (Demand::Intersection | Demand::Difference, _) => self.operand(db, coll?).err(),
            (Demand::Sampled, Some(coll)) if is_big => probe(coll, parts::sampled),
            (Demand::Tried, _) if is_big => {
                probe(coll.filter(|it| it.kind == Kind::List)?, |it| it.ends(2, 2))
            }
            (Demand::Small | Demand::Sampled | Demand::Tried, _) => {
                to_depth(Depth::Elements).filter(|_| !is_big && len <= Some(small_bytes))
            }
            (Demand::Referring(_) | Demand::Listing(_) | Demand::ByArguments(_), _) => {
                unreachable!("`of_call` resolves these")
            }
        }
    }

    fn probe(&self, db: &'a Db, coll: &'a Coll) -> Probe<'a> {
        let Self { args, at, place, settings, now, prng, .. } = *self;
        Probe {
            coll,
            args,
            at,
            settings,
            cursors: &db.cursors,
            keyspace: db.keyspace_of(args[at]),
            place,
            now,
            prng,
        }
    }

    /// A string in frequent use is loaded whole, if it fits.
    fn gap_to_bytes(&self, entry: &Entry, ranges: ByteRanges) -> Option<Gap> {
        let blocks = entry.blocks()?;
        let gap = blocks.require(ranges(self.args, blocks.len())?).err()?;
        let fits = blocks.len() as u64 <= self.settings.preload_bytes_max;
        Some(if fits && blocks.is_worth_loading() { Gap::Record(Depth::Value) } else { gap })
    }

    /// Set operations iterate over the smallest or the first operand, and look its members up in the others.
    fn operand(&self, db: &Db, coll: &Coll) -> Result<(), Gap> {
        let mut operands = &self.keys[self.spec.is(flag::WRITE).into()..];
        if matches!(self.demand, Demand::Difference) {
            operands = &operands[..1];
        }
        if coll.members()? <= BRIEF_ELEMENTS {
            return coll.whole();
        }
        let mut smallest: Option<(usize, &Coll)> = None;
        for at in operands {
            // Any other operand is empty, an error, or has a gap of its own.
            let other = db
                .loaded(self.args[*at])
                .and_then(Entry::coll)
                .filter(|it| accepts(self.spec, it.kind));
            let Some((Ok(len), other)) = other.map(|it| (it.members(), it)) else { return Ok(()) };
            smallest = smallest.filter(|it| it.0 <= len).or(Some((len, other)));
        }
        let Some((..=BRIEF_ELEMENTS, small)) = smallest else {
            let is_paged = super::operands::is_paged(coll, self.keys.len(), self.settings);
            return if is_paged { Ok(()) } else { coll.whole() };
        };
        let probe = self.probe(db, coll);
        match small.kind {
            _ if small.rest.is_some() => Ok(()),
            Kind::Zset => probe.members(Members::of(small).by_name().map(|it| it.0)),
            _ => probe.members(small.elements.iter().map(|it| it.0)),
        }
    }

    /// Queues the next read.
    fn request(&self, db: &mut Db) -> Wait {
        let key = self.args[self.at];
        match (self.gap(db), self.demand) {
            (Ok(Some(_)), Demand::Optional) => {
                db.at(key).1.request_whole(self.place, key, self.settings.preload_bytes_max)
            }
            (Ok(Some(Gap::Range(..))), Demand::Whole) => {
                db.at(key).1.request_whole(self.place, key, self.settings.load_bytes_max)
            }
            (Ok(Some(gap)), _) => db.at(key).1.request(self.place, key, gap),
            (Ok(None), Demand::Tried) => {
                let waits = remote_key::calls(self.args).map(|call| {
                    let keys = key_positions(call.spec, &call.args);
                    let uses = Vec::from_iter(keys.iter().filter_map(|at| {
                        Use::new(db, (call.spec, &call.args), (&keys, *at), self.settings)
                    }));
                    uses.iter().map(|it| it.request(db)).max().unwrap_or_default()
                });
                let wait = waits.max().unwrap_or_default();
                remote_key::loaded_bytes_max(self.args).map_or(wait, |max| {
                    let max = max.min(self.settings.preload_bytes_max);
                    wait.max(db.at(key).1.request_whole(self.place, key, max))
                })
            }
            _ => Wait::No,
        }
    }
}

/// The memory of a command's keys so far.
#[derive(Default)]
struct Total {
    bytes: u64,
    /// The large ones, which count once however often they are named.
    places: BTreeSet<u64>,
}

impl Total {
    /// Whether the command may load what it lacks of a further key.
    fn admits(&self, db: &Db, used: &Use<'_>) -> bool {
        // A first collection has its own estimate.
        let is_first =
            self.bytes == 0 && db.loaded(used.args[used.at]).is_none_or(|it| it.coll().is_some());
        is_first || self.bytes + used.bytes(db) <= used.settings.load_bytes_max
    }

    fn add(&mut self, db: &Db, used: &Use<'_>) {
        let bytes = used.bytes(db);
        if bytes <= RECORD_BYTES || self.places.insert(used.place) {
            self.bytes += bytes;
        }
    }
}

/// Whether a command replaces a key without reading it.
fn is_overwritten(spec: &Spec, args: &[&[u8]], is_first: bool) -> bool {
    match (spec.demand, spec.key_uses(args)) {
        _ if !spec.is(flag::WRITE) => false,
        // Redis describes the destination of SINTERSTORE as updated.
        (Demand::Intersection, _) => is_first,
        (_, (first, others)) => {
            [KeyUse::REPLACE, KeyUse::CREATE].contains(if is_first { &first } else { &others })
        }
    }
}

/// Whether the commands of a family can use a collection of this type.
fn accepts(spec: &Spec, kind: Kind) -> bool {
    let family =
        super::FAMILIES.iter().find(|it| it.commands.iter().any(|own| own.name == spec.name));
    match family.map_or("generic", |it| it.group) {
        "generic" | "server" => true,
        "sorted-set" => matches!(kind, Kind::Zset | Kind::Set),
        "geo" => kind == Kind::Zset,
        group => group == kind.name(),
    }
}

/// Returns the seed from which a command draws elements of a shard that is not resident. It is fixed in
/// advance, so that those elements can be read.
pub(crate) fn draw_seed<'a>(
    db: &'a mut Db,
    spec: &Spec,
    args: &[&[u8]],
) -> Option<(&'a mut u64, Prng)> {
    let Demand::Drawn(..) = spec.demand else { return None };
    let call = args[1..].iter().fold(0, |hash, arg| hash64(hash, arg));
    let seeds = &mut db.cold(args[1])?.1.element_draws;
    let seed = &mut seeds[call as usize % seeds.len()];
    let prng = Prng::new(*seed ^ call);
    Some((seed, prng))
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
    let of_script = match execution {
        _ if !spec.is(flag::SCRIPT) => None,
        Execution::Alone if !spec.is(flag::FUNCTION) => Some(Demand::Small),
        _ => Some(Demand::Optional),
    };
    let prng = draw_seed(db, spec, args).map(|it| it.1).filter(|_| execution == Execution::Alone);
    let (keys, mut longest) = (key_positions(spec, args), (Wait::No, None));
    if keys.iter().any(|at| args[*at].len() > AWAITED_KEY_BYTES_MAX) {
        return (Wait::No, None);
    }
    let mut total = Total::default();
    for at in distinct(spec, args, &keys) {
        let Some(used) = Use::new(db, (spec, args), (&keys, at), settings) else { continue };
        let used = Use { demand: of_script.unwrap_or(used.demand), prng: prng.as_ref(), ..used };
        if !total.admits(db, &used) {
            // The next round knows more sizes, and the last one ends in `TOO_LARGE`.
            break;
        }
        let wait = used.request(db);
        total.add(db, &used);
        if wait != Wait::No {
            total.bytes += if db.loaded(args[at]).is_none() { RECORD_BYTES } else { 0 };
            longest = longest.max((wait, Some(at)));
        }
    }
    if longest.0 == Wait::No
        && let Demand::Referring(referred_keys) = spec.demand
    {
        // The command reports any error.
        let keys = referred_keys(db, args, settings.load_bytes_max).unwrap_or_default();
        let (wait, key) = keys
            .iter()
            .map(|(key, field)| (request_referred(db, key, *field), &key[..]))
            .max_by_key(|it| it.0)
            .unwrap_or_default();
        keys.iter().for_each(|(key, _)| set_pinned(db, key, wait != Wait::No));
        return (wait, (wait != Wait::No).then(|| db.route(key)));
    }
    (longest.0, longest.1.map(|at| db.route(args[at])))
}

/// Queues a read of a key's type, version and expiry, and optionally of a short string's value.
pub fn request_head(db: &mut Db, key: &[u8], with_value: bool) -> Wait {
    let Some((place, keyspace)) = db.cold(key) else { return Wait::No };
    let depth = if with_value { Depth::Inline } else { Depth::Head };
    keyspace.gap(place, key, depth).map_or(Wait::No, |gap| keyspace.request(place, key, gap))
}

fn request_referred(db: &mut Db, key: &[u8], field: Option<&[u8]>) -> Wait {
    let Some((place, keyspace)) = db.cold(key) else { return Wait::No };
    keyspace
        .gap_to_field(place, key, field)
        .map_or(Wait::No, |gap| keyspace.request(place, key, gap))
}

/// Sets whether a key must stay in memory because a request that uses it is waiting.
pub fn set_pinned(db: &mut Db, key: &[u8], is_pinned: bool) {
    if let Some((place, keyspace)) = db.cold(key) {
        keyspace.fetching.set_pinned(place, key, is_pinned);
    }
}

/// Runs a command, after reading whatever it still lacks.
pub fn run(ctx: &mut Ctx<'_>, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
    // Scripts and transactions may be repeated, and must then draw the same elements.
    let shared =
        draw_seed(ctx.db, spec, args).filter(|_| !ctx.in_transaction).map(|(seed, own)| {
            *seed = ctx.prng.next_u64();
            std::mem::replace(ctx.prng, own)
        });
    let result = load(ctx, spec, args).and_then(|loaded| {
        loaded.iter().for_each(|at| ctx.db.at(args[*at]).1.is_demand_loaded = true);
        let result = (spec.run)(ctx, args);
        loaded.iter().for_each(|at| ctx.db.at(args[*at]).1.is_demand_loaded = false);
        result
    });
    if let Some(shared) = shared {
        *ctx.prng = shared;
    }
    result
}

/// Returns the positions of the keys in whose shards the command's lookups must load nothing more.
fn load(ctx: &mut Ctx<'_>, spec: &Spec, args: &[&[u8]]) -> Result<KeyPositions, Error> {
    let (keys, mut loaded, mut is_complete) =
        (key_positions(spec, args), KeyPositions::new(), true);
    // What is used of one operand depends on the others.
    let passes =
        if matches!(spec.demand, Demand::Intersection | Demand::Difference) { 2 } else { 1 };
    let mut total = Total::default();
    let distinct = distinct(spec, args, &keys);
    for (nth, &at) in distinct.iter().cycle().take(passes * distinct.len()).enumerate() {
        let Some(used) = Use::new(ctx.db, (spec, args), (&keys, at), ctx.settings) else {
            continue;
        };
        let used = Use { now: ctx.now, prng: Some(ctx.prng), ..used };
        while let Some(gap) = used.gap(ctx.db)? {
            if !total.admits(ctx.db, &used) {
                return Err(TOO_LARGE);
            }
            // Steps give the size limit a chance to apply.
            let keyspace = ctx.db.at(args[at]).1;
            match keyspace.fill(used.place, args[at], gap, &mut { STEP_PAIRS }) {
                Ok(true) => {}
                Ok(false) => break,
                // The command may only replace the key. If it needs more, it meets the error itself.
                Err(error) if used.demand.is_reloaded() && keyspace.is_lost(&error) => {
                    is_complete &= !matches!(used.demand, Demand::Whole | Demand::Copied);
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if nth < distinct.len() {
            total.add(ctx.db, &used);
        }
        loaded.push(at);
    }
    loaded.retain(|_| is_complete);
    Ok(loaded)
}

/// Leaves out repeated keys, if there are many keys. The first may be a destination, and each mention of a
/// stream has its own id.
fn distinct(spec: &Spec, args: &[&[u8]], keys: &KeyPositions) -> KeyPositions {
    let (mut distinct, mut seen) = (keys.clone(), BTreeSet::new());
    if keys.len() > REPEATED_KEYS_MAX
        && !matches!(spec.demand, Demand::Part(Kind::Stream, _) | Demand::Record(_))
    {
        distinct.retain(|at| *at == keys[0] || seen.insert(args[*at]));
    }
    distinct
}

/// Returns the positions of the keys that a command names.
pub fn key_positions(spec: &Spec, args: &[&[u8]]) -> KeyPositions {
    let mut positions = KeyPositions::new();
    spec.key_positions(args, &mut positions);
    positions.retain(|at| *at < args.len());
    positions
}
