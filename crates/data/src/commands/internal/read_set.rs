//! Executes a multi-shard command on a read set: a temporary database with the values of its keys.
//!
//! ```text
//! keys|try    at each shard: returns a key with its value and metadata, see `commands/internal/remote_key.rs`
//! Db::of_read_set, the command, Db::into_effects     yields the effects that a leader would record
//! keys|adopt  at each shard: applies its effects
//! keys|drop   at each shard: deletes the keys that a flush has only listed
//! keys|await  at each shard: blocks until a key changes
//!
//! copied      time u64, ms │ items, see `db/migration.rs`
//! ```
//!
//! The effects are valid only while the keys are unchanged since they were read. The coordinator
//! ensures that (`node-router/src/transactions/read_set_rounds.rs`).

use crate::command::demand::Demand;
use crate::command::{Ctx, Keys, OnTimeout, Spec, Wanted, flag};
use crate::commands::generic::{DEL, type_name};
use crate::db::Db;
use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::keyspace::effects::{HEADER_BYTES, adopted};
use crate::keyspace::prepared::TransactionId;
use crate::keyspace::requests::RequestId;
use crate::place::SpaceMap;
use crate::table::{NoTable, TableError};
use crate::value::entry::Kind;
use crate::value::gap::Depth;
use quorate_base::{Millis, ShardId};
use std::collections::BTreeMap;

pub(crate) const MALFORMED: Error = Error::failure("ERR invalid effects from another node");

/// The commands that a coordinator sends to shards. They trust their caller, so scripts must not
/// call them.
pub const COMMANDS: &[Spec] =
    &[PROBE, ADOPT, DROP, AWAIT, crate::commands::internal::remote_key::TRY];

pub(crate) const OF_NODES: u32 = flag::NOSCRIPT | flag::INTERNAL;

/// `keys|type key`: like `TYPE`, but never counts as a key miss.
pub const PROBE: Spec = Spec::read("keys|type", 2, Keys::FIRST, type_name)
    .with(OF_NODES)
    .demands(Demand::Record(Depth::Head));

/// The shard to which the node has confined these commands.
pub(crate) fn only(ctx: &Ctx<'_>) -> ShardId {
    ctx.db.only().expect("nodes ask single shards")
}

/// `keys|adopt effects`. The affected keys must already be validated as unchanged.
pub const ADOPT: Spec = Spec::write("keys|adopt", 2, Keys::None, adopt)
    .with(OF_NODES)
    .foreseen(Keyspace::foresee_adoption);

fn adopt(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let shard = only(ctx);
    let effects = adopted(args[1], ctx.now).ok_or(MALFORMED)?;
    ctx.db.shard(shard).adopt(effects)?;
    ctx.reply.ok();
    Ok(())
}

/// `keys|drop effects key …`: [`ADOPT`], and a `DEL` of other keys without keyspace events.
pub const DROP: Spec =
    Spec::write("keys|drop", -3, Keys::Range { first: 2, last: -1, step: 1 }, drop_keys)
        .with(OF_NODES)
        .foreseen(Keyspace::foresee_drop)
        .frees_space()
        .demands(DEL.demand);

fn drop_keys(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    args[2..].iter().try_for_each(|key| ctx.db.delete(key).map(drop))?;
    adopt(ctx, args)
}

/// `keys|await list|zset|any (key exists token) …`: replies with a number once a key has changed
/// and has this type.
pub const AWAIT: Spec =
    Spec::read("keys|await", -5, Keys::Range { first: 2, last: -1, step: 3 }, wait)
        .with(OF_NODES | flag::BLOCKING)
        .demands(Demand::Record(Depth::Head));

fn wait(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let shard = only(ctx);
    let kind = match args[1] {
        b"list" => Some(Kind::List),
        b"zset" => Some(Kind::Zset),
        _ => None,
    };
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
    for seen in args[2..].chunks_exact(3) {
        let (live, token) = ctx.db.shard(shard).token(seen[0])?;
        let same = (Some(u64::from(live)), Some(token)) == (number(seen[1]), number(seen[2]));
        let fits = match kind.map(|kind| ctx.db.coll(seen[0], kind)) {
            None => true,
            Some(Err(Error::WrongType)) => false,
            Some(found) => found?.is_some(),
        };
        if !same && fits {
            ctx.reply.int(1);
            return Ok(());
        }
    }
    // The coordinator cancels the wait.
    ctx.block(0, OnTimeout::Null, Wanted::Change, None);
    Ok(())
}

impl Db {
    /// Returns the time at which to execute: the latest of `now` and the shards' read times.
    pub fn time_of_read_set(copied: &BTreeMap<ShardId, Vec<u8>>, now: Millis) -> Millis {
        let times = copied.values().filter_map(|copied| copied.first_chunk());
        times.map(|time| Millis::from_le_bytes(*time)).fold(now, Millis::max)
    }

    /// Builds a database at time `now` from the shards' replies; `None` if one is malformed.
    pub fn of_read_set(
        map: &SpaceMap,
        copied: &BTreeMap<ShardId, Vec<u8>>,
        now: Millis,
    ) -> Option<Self> {
        let mut db = Self::new(map.clone());
        for (&shard, copied) in copied {
            let (_, items) = copied.split_first_chunk::<8>()?;
            let mut keyspace = Keyspace::scratch(shard, map.seed(), Box::new(NoTable));
            // Load at time 0, so that keys expire only on access, which records an effect.
            keyspace.begin_batch(1, 0);
            db.insert(Box::new(keyspace));
            db.take_in(shard, items).ok()??;
        }
        db.note_referred();
        for keyspace in db.iter_mut() {
            keyspace.take_batch();
            keyspace.begin_batch(2, now);
        }
        Some(db)
    }

    /// Adds an empty shard to the read set unless it is present.
    pub fn add_read_set_shard(&mut self, shard: ShardId, now: Millis) {
        if self.get(shard).is_none() {
            let mut keyspace = Keyspace::scratch(shard, self.map().seed(), Box::new(NoTable));
            keyspace.begin_batch(2, now);
            self.insert(Box::new(keyspace));
        }
    }

    /// Returns the effects recorded on a read set, by shard.
    pub fn into_effects(mut self) -> BTreeMap<ShardId, Vec<u8>> {
        let effects = |keyspace: &mut Keyspace| {
            let mut batch = keyspace.take_batch();
            batch.drain(..HEADER_BYTES.min(batch.len()));
            keyspace.store_events(&mut batch);
            (keyspace.shard(), batch)
        };
        self.iter_mut().map(effects).filter(|(_, effects)| !effects.is_empty()).collect()
    }
}

impl Keyspace {
    /// Applies effects computed on a read set. The keys must be unchanged since they were read.
    fn adopt(&mut self, effects: Vec<u8>) -> Result<(), TableError> {
        // Log it as a transaction that prepares and commits in one entry, which replicas can
        // replay.
        let request = RequestId { session: 0, number: 0 };
        let id = TransactionId { coordinator: self.shard(), request };
        self.hold(id, Vec::new(), effects);
        self.settle_transaction(id, true).map(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::all;
    use crate::settings::Settings;
    use crate::testing::{Harness, dump};
    use quorate_base::Prng;
    use quorate_resp::{Proto, Reply};

    const SHARDS: u32 = 4;

    fn run_in(db: &mut Db, now: Millis, args: &[&[u8]]) -> Vec<u8> {
        let name = args[0].to_ascii_lowercase();
        let spec = all().find(|spec| spec.name.as_bytes() == name).unwrap();
        let (mut reply, mut prng) = (Vec::new(), Prng::new(1));
        let mut ctx = Ctx {
            db,
            prng: &mut prng,
            reply: Reply::new(&mut reply, Proto::Resp2),
            settings: &Settings::default(),
            now,
            in_transaction: false,
            retried: false,
            blocked: None,
        };
        if let Err(error) = (spec.run)(&mut ctx, args) {
            reply.clear();
            Reply::new(&mut reply, Proto::Resp2).error(error.to_string().as_bytes());
        }
        reply
    }

    /// Returns what a shard contributes to a read set.
    fn copy(h: &mut Harness, shard: ShardId, keys: &[&[u8]]) -> Vec<u8> {
        let (mut copied, now, index) = (h.now.to_le_bytes().to_vec(), h.now, h.index);
        h.db.shard(shard).begin_batch(index, now);
        keys.iter().for_each(|key| h.db.migrate_key(shard, key, &mut copied).unwrap());
        copied
    }

    /// Executes a command on a read set of `keys`, and applies the effects to their shards.
    fn run_on_read_set(h: &mut Harness, keys: &[&str], line: &str) -> String {
        let mut by_shard: BTreeMap<ShardId, Vec<&[u8]>> = BTreeMap::new();
        for key in keys {
            let shard = h.db.map().place(key.as_bytes()).shard;
            by_shard.entry(shard).or_default().push(key.as_bytes());
        }
        let mut copied = BTreeMap::new();
        for (shard, keys) in by_shard {
            copied.insert(shard, copy(h, shard, &keys));
        }
        let now = Db::time_of_read_set(&copied, h.now);
        let mut db = Db::of_read_set(h.db.map(), &copied, now).unwrap();
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = run_in(&mut db, now, &args);
        for (shard, effects) in db.into_effects() {
            h.db.pin(Some(shard));
            h.run_args(&[b"keys|adopt", &effects]);
        }
        h.db.pin(None);
        String::from_utf8_lossy(&reply).replace("\r\n", "|")
    }

    /// The commands, with their keys, on what [`fill`] makes.
    const CASES: &[(&[&str], &str)] = &[
        (&["s", "to"], "RENAME s to"),
        (&["h", "to"], "RENAMENX h to"),
        (&["z", "to"], "COPY z to"),
        (&["set1", "set2"], "SMOVE set1 set2 b"),
        (&["list1", "list2"], "LMOVE list1 list2 LEFT RIGHT"),
        (&["list1", "gone"], "LMOVE list1 gone LEFT RIGHT"),
        (&["to", "set1", "set2"], "SUNIONSTORE to set1 set2"),
        (&["set1", "set2"], "SDIFFSTORE set1 set1 set2"),
        (&["to", "z", "z2"], "ZUNIONSTORE to 2 z z2 WEIGHTS 2 1"),
        (&["z2", "z"], "ZRANGESTORE z2 z 0 0"),
        (&["to", "s", "bits"], "BITOP XOR to s bits"),
        (&["hll1", "hll2"], "PFMERGE hll1 hll2"),
        (&["to", "list1"], "SORT list1 ALPHA STORE to"),
        (&["soon", "list1"], "RENAME soon list1"),
        (&["late", "list1"], "LMOVE list1 late LEFT LEFT"),
        (&["late", "x"], "RENAME x late"),
        (&["gone", "x"], "RENAME gone x"),
    ];

    fn fill(h: &mut Harness) {
        for line in [
            "SET s value",
            "APPEND s s",
            "HSET h f v",
            "ZADD z 1 a 2 b",
            "ZADD z2 5 b",
            "SADD set1 a b c",
            "SADD set2 c d",
            "RPUSH list1 x y z",
            "RPUSH list2 w",
            "SETBIT bits 7 1",
            "PFADD hll1 a b",
            "PFADD hll2 c d",
            "XADD x 1-1 f v",
            "SET soon v PX 100",
            "SET late v PX 10",
        ] {
            h.run(line);
        }
        h.now += 50;
    }

    #[test]
    fn read_set_effects_reach_the_keys_and_replicas() {
        for (keys, line) in CASES {
            let (mut at_once, mut split) = (Harness::new(SHARDS), Harness::with_replica(SHARDS));
            fill(&mut at_once);
            fill(&mut split);
            assert_eq!(run_on_read_set(&mut split, keys, line), at_once.run(line), "{line}");
            for shard in 0..SHARDS {
                let live = |h: &mut Harness| {
                    let now = h.now;
                    let mut entries = dump(h.db.shard(shard)).entries;
                    entries.retain(|entry| entry.expiry.is_none_or(|at| at > now));
                    for entry in &mut entries {
                        entry.version = 0;
                        if let Some(coll) = &mut entry.coll {
                            coll.0 = 0;
                        }
                    }
                    entries
                };
                assert_eq!(live(&mut split), live(&mut at_once), "{line} in {shard}");
            }
            split.check_replica();
        }
    }

    /// A script's effects are applied later than they were computed.
    #[test]
    fn an_expiry_that_passes_before_effects_count_takes_nothing_else_with_it() {
        for (lines, expected) in [
            (&["PEXPIRE h 1", "HSET h g w"][..], None),
            (&["PEXPIRE h 1", "HSET h g w", "PERSIST h"][..], Some(2)),
            (&["PEXPIRE h 1", "HDEL h f", "HSET h g w"][..], Some(1)),
            (&["PEXPIRE h 1", "HDEL h f"][..], None),
            (&["PEXPIRE h 1", "RENAME h i", "HSET i g w", "PERSIST i", "RENAME i h"][..], Some(2)),
            (&["PEXPIRE h 1", "RENAME h i", "HSET i g w", "RENAME i h"][..], None),
            (&["PEXPIRE h 1", "DEL h", "HSET h g w"][..], Some(1)),
            (&["PEXPIRE h 1", "SET h v", "DEL h", "HSET h g w"][..], Some(1)),
        ] {
            let mut h = Harness::with_replica(1);
            h.run("HSET h f v");
            h.db.pin(Some(0));
            let copied = BTreeMap::from([(0, copy(&mut h, 0, &[b"h"]))]);
            let now = Db::time_of_read_set(&copied, h.now);
            let mut db = Db::of_read_set(h.db.map(), &copied, now).unwrap();
            for line in lines {
                let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
                run_in(&mut db, now, &args);
            }
            h.now += 10;
            for (_, effects) in db.into_effects() {
                h.run_args(&[b"keys|adopt", &effects]);
            }
            h.db.pin(None);
            let reply = h.run("HLEN h");
            assert_eq!(reply, format!(":{}|", expected.unwrap_or(0)), "{lines:?}");
            h.check_replica();
        }
    }

    #[test]
    fn waiting_ends_when_a_key_has_become_something_of_the_type() {
        let mut h = Harness::new(1);
        h.check("SET a 1", "+OK|");
        let ask = |h: &mut Harness, kind: &str| {
            let mut command = vec![b"keys|await".to_vec(), kind.as_bytes().to_vec()];
            for key in ["a", "b"] {
                let (live, token) = h.db.shard(0).token(key.as_bytes()).unwrap();
                command.push(key.as_bytes().to_vec());
                command.extend([u64::from(live), token].map(|n| n.to_string().into_bytes()));
            }
            command
        };
        let (list, any) = (ask(&mut h, "list"), ask(&mut h, "any"));
        let check = |h: &mut Harness, command: &[Vec<u8>], reply: &[u8]| {
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            h.db.pin(Some(0));
            assert_eq!(h.run_args(&args), reply);
            h.db.pin(None);
            assert_eq!(h.blocked.take().is_some(), reply.is_empty());
        };
        check(&mut h, &list, b"");
        check(&mut h, &any, b"");
        h.check("ZADD b 1 m", ":1|");
        check(&mut h, &list, b"");
        check(&mut h, &any, b":1\r\n");
        h.check("DEL b", ":1|");
        h.check("RPUSH b x", ":1|");
        check(&mut h, &list, b":1\r\n");
        let seen = ask(&mut h, "list");
        check(&mut h, &seen, b"");
    }

    #[test]
    fn malformed_effects_are_rejected() {
        let mut h = Harness::new(1);
        h.db.pin(Some(0));
        for effects in [&b"x"[..], &[1, 0, 1], &[5, 0, 0, 1, b'k', 6], &[10]] {
            let reply = h.run_args(&[b"keys|adopt", effects]);
            assert!(reply.starts_with(b"-ERR invalid effects"), "{reply:?}");
        }
        assert!(h.batches[0].is_empty());
    }
}
