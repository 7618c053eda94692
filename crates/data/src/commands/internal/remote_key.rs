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

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyPositions, Keys, Spec, flag};
use crate::commands::internal::read_set::{MALFORMED, OF_NODES, only};
use crate::commands::{all, demand};
use crate::db::Db;
use crate::db::migration::put_item;
use crate::db::{READ_SET_BYTES_MAX, READ_SET_TOO_LARGE};
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::effects::HEADER_BYTES;
use crate::place::place_hash;
use crate::settings::Settings;
use crate::table::NoTable;
use crate::value::Value;
use crate::value::entry::{Coll, Entry, Kind};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Millis, Prng, ShardId};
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
pub const TRY: Spec = Spec::read("keys|try", -3, Keys::FIRST, try_out).with(OF_NODES).demands(
    Demand::ByArguments(|args| if accepts_preview(args) { Demand::Tried } else { Demand::Whole }),
);

fn try_out(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let shard = only(ctx);
    let (key, max) = (args[1], number(args[2])?);
    let mut out = ctx.now.to_le_bytes().to_vec();
    let size = ctx.db.entry(key)?.map_or(Some(0), |it| it.is_whole().then(|| it.bytes() as u64));
    let is_whole =
        size.is_some_and(|size| size <= max.min(ctx.settings.whole_values_bytes() as u64));
    let [now, seed, commands @ ..] = &args[3..] else {
        out.push(if is_whole { WHOLE } else { REMOTE });
        if is_whole {
            ctx.db.migrate_key(shard, key, &mut out)?;
        } else {
            put_bytes(&mut out, &ctx.db.preview(key)?);
            // There are no effects and no failures.
            [b"", b""].iter().for_each(|it| put_bytes(&mut out, *it));
            put_varint(&mut out, size.unwrap_or(0));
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
            let (reply, has_failed) = execute(db, (now, &mut prng, settings), &call);
            if has_failed {
                put_varint(&mut failures, at as u64);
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
        (args[key_at] == key && is_on_one_key(spec, &args)).then_some(Self { proto, spec, args })
    }
}

/// Returns the valid commands of a `keys|try`.
pub(crate) fn calls<'a>(args: &[&'a [u8]]) -> impl Iterator<Item = Call<'a>> {
    args.iter().skip(5).filter_map(|command| Call::decode(args[1], command))
}

/// Whether the coordinator of a `keys|try` can do without the whole value.
pub fn accepts_preview(args: &[&[u8]]) -> bool {
    number(args[2]).is_ok_and(|max| max < READ_SET_BYTES_MAX as u64)
}

/// Returns the size up to which a `keys|try` with commands loads its key, so that it can be fetched next.
pub(crate) fn loaded_bytes_max(args: &[&[u8]]) -> Option<u64> {
    number(args[2]).ok().filter(|max| *max > 0 && args.len() > 3)
}

/// Executes a command. Returns its reply, and whether that is a failure of the server.
fn execute(
    db: &mut Db,
    (now, prng, settings): (Millis, &mut Prng, &Settings),
    call: &Call<'_>,
) -> (Vec<u8>, bool) {
    let mut reply = Vec::new();
    let mut ctx = Ctx {
        db,
        prng,
        reply: Reply::new(&mut reply, call.proto),
        settings,
        now,
        in_transaction: true,
        retried: false,
        blocked: None,
    };
    let Err(error) = demand::run(&mut ctx, call.spec, &call.args) else { return (reply, false) };
    reply.clear();
    Reply::new(&mut reply, call.proto).error(error.to_string().as_bytes());
    (reply, error.is_failure())
}

/// A key that has left its shard for a temporary keyspace.
struct LentKey {
    key: Vec<u8>,
    place: u64,
    own: Option<Box<Keyspace>>,
    facts: Option<Facts>,
}

/// Predicts the replies of a `keys|try` one command at a time, for a coordinator that has the key.
/// The key's shard must not be used before [`Trial::end`].
pub struct Trial {
    lent: LentKey,
    now: Millis,
    prng: Prng,
    /// The number of commands executed.
    executed: usize,
}

impl Trial {
    /// Returns `None` unless the key is in memory.
    pub fn begin(db: &mut Db, shard: ShardId, key: &[u8], now: Millis, seed: u64) -> Option<Self> {
        db.get(shard)?.peek(place_hash(db.map().seed(), key), key)?;
        Some(Self { lent: db.lend_key(shard, key, now), now, prng: Prng::new(seed), executed: 0 })
    }

    /// Executes those of `commands` that are new, and returns the reply to the last.
    pub fn reply(&mut self, db: &mut Db, settings: &Settings, commands: &[Vec<u8>]) -> Vec<u8> {
        let (key, mut reply) = (self.lent.key.clone(), Vec::new());
        let new = &commands[std::mem::replace(&mut self.executed, commands.len())..];
        db.with_lent(&mut self.lent, |db| {
            for call in new.iter().filter_map(|command| Call::decode(&key, command)) {
                (reply, _) = execute(db, (self.now, &mut self.prng, settings), &call);
            }
        });
        reply
    }

    /// Rolls the commands back.
    pub fn end(self, db: &mut Db) {
        // The shard has recorded any damage, and `keys|try` reports it.
        let _ = db.return_key(self.lent);
    }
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
        // Loads the key and records the read.
        self.entry(key)?;
        let mut lent = self.lend_key(shard, key, now);
        let result = self.with_lent(&mut lent, act);
        Ok((self.return_key(lent)?, result?))
    }

    /// Moves a key's entry, if it is loaded, into a keyspace of its own.
    fn lend_key(&mut self, shard: ShardId, key: &[u8], now: Millis) -> LentKey {
        let (place, wanted_events) = (place_hash(self.map().seed(), key), self.wanted_events());
        let keyspace = self.shard(shard);
        let is_whole = keyspace.peek(place, key).map(Entry::is_whole);
        let is_partial = is_whole == Some(false);
        let table = if is_partial { keyspace.table.snapshot() } else { Box::new(NoTable) };
        let mut own = Box::new(Keyspace::scratch(shard, keyspace.index.seed(), table));
        own.resident = !is_partial;
        own.cycle = keyspace.cycle;
        own.want_events(wanted_events);
        own.begin_batch(1, now);
        let entry = is_whole.map(|_| keyspace.lend(place, key));
        let facts = entry.as_ref().map(Facts::of);
        if let Some(entry) = entry {
            own.put_entry(place, entry);
            own.keys = 1;
        }
        own.begin_savepoint();
        LentKey { key: key.to_vec(), place, own: Some(own), facts }
    }

    fn with_lent<T>(&mut self, lent: &mut LentKey, act: impl FnOnce(&mut Self) -> T) -> T {
        let own = lent.own.take().expect("no other command is using it");
        let pinned = self.pin(Some(own.shard()));
        let rest = self.swap_shard(own);
        let result = act(self);
        lent.own = Some(self.swap_shard(rest));
        self.pin(pinned);
        result
    }

    /// Rolls a lent key back, and returns the effects that its commands had.
    fn return_key(&mut self, lent: LentKey) -> Result<Vec<u8>, Error> {
        let LentKey { key, place, own, facts } = lent;
        let mut own = own.expect("no command is using it");
        let mut effects = own.take_batch();
        effects.drain(..HEADER_BYTES.min(effects.len()));
        let touched = !effects.is_empty();
        own.store_events(&mut effects);
        own.roll_back();
        let keyspace = self.shard(own.shard());
        if let Some(facts) = facts {
            let entry = own.index.remove(place, &key).expect("what was lent was given back");
            keyspace.take_back(place, entry, &facts, touched);
        }
        own.take_damage().map_or(Ok(effects), |error| Err(keyspace.table.fail(error).into()))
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
