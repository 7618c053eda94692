//! Remote keys are too big to fetch into a read set. Commands on them execute speculatively at
//! their shard and are rolled back.
//!
//! ```text
//! keys|try key max                        a key that has no more than `max` bytes, or a preview of it
//! keys|try key max time seed command …    what these commands reply and change, and a preview of what
//!                                         they leave. A key of up to `max` bytes is loaded whole
//!
//! command  protocol u8 │ argument …
//! reply    time u64 │ 0 whole u8 │ item
//!          time u64 │ 1 remote u8 │ item │ effects │ reply … │ [failures │ size]
//! failures the positions of the replies that are failures of the server, as varints
//! size     the bytes of the value as a varint, or 0 if it is not all in memory
//! ```
//!
//! Items are encoded as in `db/migration.rs`; byte strings have a varint length. A preview holds
//! both ends of a list, so that the coordinator can predict replies. Other types have none. A command
//! may be speculative, so only the coordinator knows whether its failure counts. Older coordinators
//! ignore `failures` and `size`.
//!
//! The entry is lent to a temporary keyspace without watchers or a log. The commands execute there
//! in a savepoint (`keyspace/savepoint.rs`), and the restored entry is returned, so neither the shard
//! nor its replicas see a change. The effects are valid while the key's version is unchanged.

use crate::command::{Ctx, KeyPositions, Keys, Spec, flag};
use crate::commands::internal::read_set::{MALFORMED, OF_NODES, only};
use crate::commands::{all, demand};
use crate::db::Db;
use crate::db::migration::put_item;
use crate::db::{READ_SET_BYTES_MAX, READ_SET_TOO_LARGE};
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::effects::{HEADER_BYTES, event_effect};
use crate::place::place_hash;
use crate::settings::Settings;
use crate::table::NoTable;
use crate::value::Value;
use crate::value::entry::{Coll, Entry, Kind};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Millis, Prng};
use quorate_resp::{Proto, Reply};

/// Elements of each end of a list that a preview shows.
const PREVIEW_ELEMENTS: usize = 32;

/// Preview bytes per end. The first element is always included.
const PREVIEW_BYTES: usize = 2 << 10;

/// The item that follows is the whole value.
pub const WHOLE: u8 = 0;
/// The item is a preview; effects and replies follow.
pub const REMOTE: u8 = 1;

/// `keys|try key max [time seed command …]`
pub const TRY: Spec = Spec::read("keys|try", -3, Keys::FIRST, try_out).with(OF_NODES);

fn try_out(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let shard = only(ctx);
    let (key, max) = (args[1], number(args[2])?);
    let mut out = ctx.now.to_le_bytes().to_vec();
    let size = ctx.db.entry(key)?.map_or(Some(0), |it| it.is_whole().then(|| it.bytes() as u64));
    let is_whole = size.is_some_and(|size| size <= max);
    let [now, seed, commands @ ..] = &args[3..] else {
        out.push(if is_whole { WHOLE } else { REMOTE });
        if is_whole {
            ctx.db.migrate_key(shard, key, &mut out)?;
        } else {
            put_bytes(&mut out, &ctx.db.preview(key)?);
            put_bytes(&mut out, b"");
        }
        ctx.reply.bulk(&out);
        return Ok(());
    };
    let (now, mut prng) = (number(now)?, Prng::new(number(seed)?));
    let (mut replies, mut failures) = (Vec::new(), Vec::new());
    let settings = ctx.settings;
    let (effects, preview) = ctx.db.on_its_own(key, now, |db| {
        for (at, command) in commands.iter().enumerate() {
            let call = Call::decode(key, command).ok_or(MALFORMED)?;
            let mut reply = Vec::new();
            if let Err(error) = execute(db, (now, &mut prng, settings), &call, &mut reply) {
                reply.clear();
                Reply::new(&mut reply, call.proto).error(error.to_string().as_bytes());
                if error.is_failure() {
                    put_varint(&mut failures, at as u64);
                }
            }
            put_bytes(&mut replies, &reply);
            if replies.len() > READ_SET_BYTES_MAX {
                return Err(Error::failure(READ_SET_TOO_LARGE));
            }
        }
        db.preview(key)
    })?;
    out.push(REMOTE);
    put_bytes(&mut out, &preview);
    put_bytes(&mut out, &effects);
    out.extend(replies);
    put_bytes(&mut out, &failures);
    put_varint(&mut out, size.unwrap_or(0));
    ctx.reply.bulk(&out);
    Ok(())
}

fn number(text: &[u8]) -> Result<u64, Error> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(MALFORMED)
}

/// Encodes a command and its reply protocol for `keys|try`.
pub fn encode(args: &[&[u8]], proto: Proto) -> Vec<u8> {
    let mut out = vec![if proto == Proto::Resp3 { 3 } else { 2 }];
    args.iter().for_each(|arg| put_bytes(&mut out, arg));
    out
}

/// Returns whether a command uses exactly one key, and so can run on a remote key.
pub fn is_on_one_key(spec: &Spec, args: &[&[u8]]) -> bool {
    let mut positions = KeyPositions::new();
    let shows_all = spec.key_positions(args, &mut positions);
    let mut keys = positions.iter().map(|&at| args.get(at));
    let first = keys.next().flatten();
    shows_all && first.is_some() && keys.all(|key| key == first) && !spec.is(flag::NOSCRIPT)
}

/// One command of a `keys|try`.
pub(crate) struct Call<'a> {
    proto: Proto,
    pub(crate) spec: &'static Spec,
    pub(crate) args: Vec<&'a [u8]>,
    pub(crate) key_at: usize,
}

impl<'a> Call<'a> {
    /// Returns `None` unless the command uses only `key`.
    fn decode(key: &[u8], command: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(command);
        let proto = if reader.u8() == Some(3) { Proto::Resp3 } else { Proto::Resp2 };
        let args: Vec<&[u8]> = std::iter::from_fn(|| reader.bytes()).collect();
        let name = args.first()?.to_ascii_lowercase();
        let spec = all().find(|spec| spec.name.as_bytes() == name && spec.accepts(args.len()))?;
        let key_at = *demand::key_positions(spec, &args).first()?;
        (args[key_at] == key && is_on_one_key(spec, &args)).then_some(Self {
            proto,
            spec,
            args,
            key_at,
        })
    }
}

/// Returns the valid commands of a `keys|try`.
pub(crate) fn calls<'a>(args: &[&'a [u8]]) -> impl Iterator<Item = Call<'a>> {
    args.iter().skip(5).filter_map(|command| Call::decode(args[1], command))
}

/// Whether the coordinator of a `keys|try` can do without the whole value.
pub(crate) fn accepts_preview(args: &[&[u8]]) -> bool {
    number(args[2]).is_ok_and(|max| max < READ_SET_BYTES_MAX as u64)
}

/// Returns the size up to which a `keys|try` with commands loads its key, so that it can be fetched next.
pub(crate) fn loaded_bytes_max(args: &[&[u8]]) -> Option<u64> {
    number(args[2]).ok().filter(|max| *max > 0 && args.len() > 3)
}

/// Executes a command. The caller writes the reply for an error.
fn execute(
    db: &mut Db,
    (now, prng, settings): (Millis, &mut Prng, &Settings),
    call: &Call<'_>,
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    let mut ctx = Ctx {
        db,
        prng,
        reply: Reply::new(reply, call.proto),
        settings,
        now,
        in_transaction: true,
        retried: false,
        blocked: None,
    };
    demand::run(&mut ctx, call.spec, &call.args)
}

impl Db {
    /// Runs `act` on a keyspace that holds only `key`, then rolls back. Returns the effects and the
    /// result.
    fn on_its_own<T>(
        &mut self,
        key: &[u8],
        now: Millis,
        act: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<(Vec<u8>, T), Error> {
        let shard = self.only().expect("nodes ask single shards");
        let place = place_hash(self.map().seed(), key);
        // Loads the key and records the read.
        let is_there = self.entry(key)?.is_some();
        let wanted_events = self.wanted_events();
        let keyspace = self.shard(shard);
        let is_partial =
            is_there && keyspace.index.get(place, key).is_some_and(|it| !it.is_whole());
        let table = if is_partial { keyspace.table_snapshot() } else { Box::new(NoTable) };
        let mut own = Keyspace::new(shard, keyspace.index.seed(), table);
        own.resident = !is_partial;
        own.cycle = keyspace.cycle;
        own.want_events(wanted_events);
        own.begin_batch(1, now);
        let lent = is_there.then(|| keyspace.lend(place, key));
        let facts = lent.as_ref().map(Facts::of);
        if let Some(entry) = lent {
            own.put_entry(place, entry);
            own.keys = 1;
        }
        own.begin_savepoint();
        let rest = self.swap_shard(Box::new(own));
        let result = act(self);
        let mut own = self.swap_shard(rest);
        let mut effects = own.take_batch();
        effects.drain(..HEADER_BYTES.min(effects.len()));
        let touched = !effects.is_empty();
        own.take_events().iter().for_each(|event| event_effect(&mut effects, event));
        own.roll_back();
        if let Some(facts) = facts {
            let entry = own.index.remove(place, key).expect("what was lent was given back");
            self.shard(shard).take_back(place, entry, &facts, touched);
        }
        if let Some(error) = own.take_damage() {
            return Err(self.shard(shard).table.fail(error).into());
        }
        Ok((effects, result?))
    }

    /// Encodes both ends of a list as far as they are loaded, or no value for other types.
    fn preview(&mut self, key: &[u8]) -> Result<Vec<u8>, Error> {
        let mut item = Vec::new();
        let (place, keyspace) = self.at(key);
        let value = keyspace
            .peek(place, key)
            .and_then(Entry::coll)
            .filter(|coll| coll.kind() == Kind::List && !coll.elements().is_empty());
        let value = value.map(|list| Value::Coll {
            kind: Kind::List,
            encoding: list.encoding(),
            aux: list.aux().to_vec(),
            elements: ends_of(list),
        });
        put_item(&mut item, key, value.map(|value| (value, None)));
        Ok(item)
    }
}

fn ends_of(list: &Coll) -> crate::value::sorted::Sorted {
    let fits = |bytes: &mut usize, element: &[u8]| {
        let fits = *bytes == 0 || *bytes + element.len() <= PREVIEW_BYTES;
        *bytes += element.len();
        Some(fits)
    };
    let half = PREVIEW_ELEMENTS.min(list.elements().len().div_ceil(2));
    let first = list.elements().iter().take(half);
    let last = list.elements().iter().rev().take(half);
    let first = first.scan(0, |bytes, element| fits(bytes, element.1).map(|fits| (fits, element)));
    let last = last.scan(0, |bytes, element| fits(bytes, element.1).map(|fits| (fits, element)));
    let some = first.take_while(|(fits, _)| *fits).chain(last.take_while(|(fits, _)| *fits));
    some.map(|(_, (sub, val))| (sub.into(), val.into())).collect()
}

/// An entry's metadata from before it was lent.
struct Facts {
    flags: u8,
    version: u64,
    accessed: u32,
    bytes: usize,
}

impl Facts {
    fn of(entry: &Entry) -> Self {
        let (flags, version) = (entry.flags(), entry.version());
        Self { flags, version, accessed: entry.accessed(), bytes: entry.bytes() }
    }
}

impl Keyspace {
    /// Takes a loaded entry out, leaving a placeholder.
    fn lend(&mut self, place: u64, key: &[u8]) -> Entry {
        // A flush in progress cannot see the entry while it is lent.
        self.capture_whole(place, key);
        let entry = self.index.get_mut(place, key).expect("the caller loaded the key");
        self.parts.remove(entry);
        std::mem::replace(entry, Entry::placeholder())
    }

    /// Puts a lent entry back. If it was changed and rolled back, it is marked dirty.
    fn take_back(&mut self, place: u64, mut entry: Entry, facts: &Facts, touched: bool) {
        let dirty = self.cycle.dirty();
        entry.set_flags(facts.flags | if touched { dirty } else { 0 });
        entry.set_version(facts.version);
        entry.set_accessed(facts.accessed);
        self.entry_bytes = self.entry_bytes + entry.bytes() - facts.bytes;
        if touched && facts.flags & dirty == 0 {
            self.dirty.push(place);
            self.dirty_bytes += size_of::<Entry>();
        }
        self.parts.add(&entry);
        *self.index.placeholder_mut(place) = entry;
    }
}

#[cfg(test)]
mod tests;
