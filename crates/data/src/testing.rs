//! For tests: a table in memory, a harness that executes commands without a node, and a replica
//! that replays what the harness logs and must hold the same.

pub mod examples;

use crate::command::{Block, Ctx, KeyPositions, Spec, flag};
use crate::commands::all;
use crate::commands::in_database;
use crate::db::Db;
use crate::error::Error;
use crate::keyspace::eviction::Eviction;
use crate::keyspace::eviction::KEEP_ALL;
use crate::keyspace::loading::Parts;
use crate::keyspace::prepared::TransactionId;
use crate::keyspace::requests::RequestId;
use crate::keyspace::sweep::Swept;
use crate::keyspace::{Keyspace, Tombstones};
use crate::place::database::DATABASES;
use crate::place::{SpaceMap, SpaceShards, place_hash};
use crate::settings::Settings;
use crate::table::HEAD_BYTES;
use crate::table::{Checkpoint, Flush, KeyRange, KeyRanges, Table, TableError, TableOp, Visit};
use crate::value::entry::{Entry, Kind};
use quorate_base::{Millis, Prng, ShardId};
use quorate_resp::{Proto, Reply};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

/// A [`Table`] in memory. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct MemoryTable(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    /// Shared with snapshots.
    pairs: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    mark: Checkpoint,
    /// The keys that cannot be read.
    damaged: KeyRanges,
    /// Those of them that were written since. As in an LSM tree, only a scan still fails there.
    rewritten: KeyRanges,
    reads: Cell<u64>,
}

impl Content {
    fn check(&self, from: &[u8], to: Option<&[u8]>) -> Result<(), TableError> {
        let overlaps = |it: &KeyRange| from < &it.to[..] && to.is_none_or(|to| &it.from[..] < to);
        let damaged = self.damaged.iter().find(overlaps);
        damaged.map_or(Ok(()), |range| Err(TableError::in_range("the test damaged it", range)))
    }
}

impl MemoryTable {
    /// Applies a flush whole.
    pub fn apply(&self, flush: &Flush) {
        if flush.has_pages() {
            let mut flush = Flush { ops: flush.ops.clone(), ..*flush };
            while let Some(page) = flush.take_page().expect("the origins are readable") {
                self.apply(&page);
            }
            return self.apply(&flush);
        }
        let mut content = self.content();
        if flush.clear {
            Arc::make_mut(&mut content.pairs).clear();
            content.damaged = KeyRanges::default();
        }
        for op in &flush.ops {
            match op {
                TableOp::DeletePrefix(prefix) => {
                    Arc::make_mut(&mut content.pairs).retain(|key, _| !key.starts_with(prefix));
                }
                TableOp::DeleteRange(range) => {
                    Arc::make_mut(&mut content.pairs).retain(|key, _| !range.contains(key));
                    content.damaged.remove(range);
                }
                TableOp::Delete(key) => drop(Arc::make_mut(&mut content.pairs).remove(key)),
                TableOp::Run(run) => run.each(|key, value| {
                    if value.is_none() {
                        Arc::make_mut(&mut content.pairs).remove(key);
                    }
                }),
                TableOp::Put(..) | TableOp::Splice(..) | TableOp::Copy(_) => {}
            }
        }
        for op in &flush.ops {
            match op {
                TableOp::Splice(key, splice) => {
                    Arc::make_mut(&mut content.pairs)
                        .entry(key.clone())
                        .and_modify(|it| splice.apply(it));
                }
                TableOp::Put(key, value) => {
                    Arc::make_mut(&mut content.pairs).insert(key.clone(), value.clone());
                }
                TableOp::Delete(_)
                | TableOp::DeletePrefix(_)
                | TableOp::DeleteRange(_)
                | TableOp::Copy(_) => {}
                TableOp::Run(run) => run.each(|key, value| {
                    if let Some(value) = value {
                        Arc::make_mut(&mut content.pairs).insert(key.to_vec(), value.to_vec());
                    }
                }),
            }
        }
        let Content { damaged, rewritten, .. } = &mut *content;
        let mut note = |key: &[u8]| {
            rewritten.extend(damaged.contains(key).then(|| KeyRange::of(key)));
        };
        for op in &flush.ops {
            match op {
                TableOp::Put(key, _) | TableOp::Delete(key) => note(key),
                TableOp::Run(run) => run.each(|key, _| note(key)),
                TableOp::DeletePrefix(_)
                | TableOp::Splice(..)
                | TableOp::DeleteRange(_)
                | TableOp::Copy(_) => {}
            }
        }
        content.mark = flush.mark;
    }

    /// Makes all reads fail, until a flush replaces the keys.
    pub fn damage(&self) {
        self.damage_range(KeyRange::all());
    }

    /// Like [`MemoryTable::damage`], for some keys.
    pub fn damage_range(&self, range: KeyRange) {
        let mut content = self.content();
        content.rewritten.remove(&range);
        content.damaged.add(range);
    }

    /// Damages an old file that spans `range`. Newer files have the pairs that differ from `old`.
    pub fn damage_old_file(&self, old: &[(Vec<u8>, Vec<u8>)], range: KeyRange) {
        self.damage_range(range);
        let newer = self.pairs().into_iter().filter(|pair| !old.contains(pair));
        newer.for_each(|(key, _)| self.content().rewritten.add(KeyRange::of(&key)));
    }

    /// Whether any key cannot be read.
    pub fn is_damaged(&self) -> bool {
        !self.content().damaged.is_empty()
    }

    /// Makes all keys readable, as after an outage of the disk.
    pub fn heal(&self) {
        self.content().damaged = KeyRanges::default();
    }

    /// All pairs in order.
    pub fn pairs(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        (*self.content().pairs).clone().into_iter().collect()
    }

    /// Counts the gets and scans, without those of snapshots.
    pub fn reads(&self) -> u64 {
        self.content().reads.get()
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.0.lock().expect("nobody panics while holding the content")
    }
}

impl Table for MemoryTable {
    fn get_head(&self, key: &[u8]) -> Result<Option<(Vec<u8>, usize)>, TableError> {
        Ok(self.get(key)?.map(|value| (value[..value.len().min(HEAD_BYTES)].to_vec(), value.len())))
    }

    fn scan_heads(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut crate::table::VisitHead<'_>,
    ) -> Result<(), TableError> {
        let head_bytes = |len: usize| if len > 16 << 10 { HEAD_BYTES } else { len };
        self.scan(from, to, &mut |key, value| {
            visit(key, value.map(|it| (&it[..head_bytes(it.len())], it.len())))
        })
    }

    fn surviving_pairs(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], &[u8])) {
        let (pairs, rewritten) = {
            let content = self.content();
            (Arc::clone(&content.pairs), content.rewritten.clone())
        };
        let surviving =
            pairs.iter().filter(|(key, _)| range.contains(key) && rewritten.contains(key));
        surviving.for_each(|(key, value)| visit(key, value));
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        let content = self.content();
        // Like a filter, with many false positives.
        content.damaged.contains(key)
            || content.pairs.contains_key(key)
            || key.last().is_some_and(|it| it % 2 == 0)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let content = self.content();
        content.reads.update(|reads| reads + 1);
        if !content.rewritten.contains(key) {
            content.check(key, Some(&KeyRange::of(key).to))?;
        }
        Ok(content.pairs.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), TableError> {
        let content = self.content();
        content.reads.update(|reads| reads + 1);
        for (key, value) in content.pairs.range(from.to_vec()..) {
            if to.is_some_and(|to| key.as_slice() >= to) {
                break;
            } else if !content.damaged.is_empty() {
                content.check(from, Some(&KeyRange::of(key).to))?;
            }
            if !visit(key, Some(value)) {
                return Ok(());
            }
        }
        content.check(from, to)
    }

    fn bytes(&self) -> u64 {
        self.bytes_below(&[0x80], &[])
    }

    fn bytes_below(&self, key: &[u8], _: &[u8]) -> u64 {
        let content = self.content();
        content
            .pairs
            .range(..key.to_vec())
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }

    fn mark(&self) -> Checkpoint {
        self.content().mark
    }

    fn snapshot(&self) -> Box<dyn Table> {
        let content = self.content();
        let (pairs, damaged) = (Arc::clone(&content.pairs), content.damaged.clone());
        let rewritten = content.rewritten.clone();
        let copy = Content { pairs, damaged, rewritten, reads: Cell::default(), ..*content };
        Box::new(Self(Arc::new(Mutex::new(copy))))
    }
}

/// Keys the place hash of every harness.
const SEED: u64 = 7;

/// The database that `tables` hold, one for each shard of its only space.
pub fn open(tables: &[MemoryTable]) -> Db {
    let shards = tables.len() as u32;
    let space = SpaceShards::equal(0, "", 0, shards);
    open_as(SpaceMap::new(vec![space], SEED), tables)
}

fn open_as(map: SpaceMap, tables: &[MemoryTable]) -> Db {
    let mut db = Db::new(map);
    for (shard, table) in tables.iter().enumerate() {
        db.insert(Box::new(Keyspace::new(shard as u32, SEED, Box::new(table.clone()))));
    }
    db
}

/// The contents of a shard in memory and in its table, including expired keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    /// The number of keys as the shard counts them.
    pub keys: u64,
    /// Each key in bytewise order.
    pub entries: Vec<KeyDump>,
}

/// The state of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyDump {
    /// The key.
    pub key: Vec<u8>,
    /// The type.
    pub kind: Kind,
    /// The version of the last change.
    pub version: u64,
    /// When it expires.
    pub expiry: Option<Millis>,
    /// A string with the flag that it was changed in place.
    pub string: Option<(Vec<u8>, bool)>,
    /// A collection's generation, encoding number and type-specific data.
    pub coll: Option<(u64, u8, Vec<u8>)>,
    /// A collection's elements.
    pub elements: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Performs the queued reads, of about `pairs` pairs each.
pub fn fetch(keyspace: &mut Keyspace, pairs: usize) {
    let fetched = keyspace.take_fetch(0, usize::MAX, pairs).read();
    keyspace.apply_fetched(fetched);
}

/// Performs one step of the sweep.
pub fn sweep(
    keyspace: &mut Keyspace,
    limit: usize,
    goal: (Eviction, u64),
) -> Result<Swept, TableError> {
    keyspace.begin_sweep(keyspace.now(), limit, goal);
    fetch(keyspace, limit);
    keyspace.finish_sweep(goal)
}

/// Loads and dumps a shard, asserting that its accounting matches its entries.
pub fn dump(keyspace: &mut Keyspace) -> Dump {
    let stored = if keyspace.resident {
        Vec::new()
    } else {
        keyspace.table_keys(0, usize::MAX, None).expect("the table can be read").0
    };
    for key in stored {
        keyspace.load(key.place, &key.name).expect("the table can be read");
    }
    let mut entries: Vec<KeyDump> =
        keyspace.index.iter().filter(|entry| !entry.is_tomb()).map(dump_key).collect();
    entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    assert_eq!(keyspace.keys_held(), entries.len() as u64, "the number of keys");
    let place = |entry: &Entry| place_hash(keyspace.index.seed(), entry.key());
    let bytes: usize = keyspace.index.iter().map(Entry::bytes).sum();
    assert_eq!(keyspace.entry_bytes, bytes, "the bytes of all entries");
    let mut tombs = Tombstones::default();
    keyspace.index.iter().for_each(|entry| tombs.add(entry));
    assert_eq!(keyspace.tombs, tombs, "the deleted keys");
    assert_eq!(keyspace.parts, Parts::default(), "what lacks elements");
    let expiries: BTreeSet<_> =
        keyspace.index.iter().filter_map(|e| Some((e.expiry()?, place(e)))).collect();
    assert_eq!(keyspace.expiries, expiries, "the expiries of all entries");
    for entry in keyspace.index.iter().filter(|entry| entry.flags() & keyspace.cycle.dirty() != 0) {
        assert!(keyspace.dirty.contains(&place(entry)), "no flush writes {:?}", entry.key());
    }
    Dump { keys: keyspace.keys(), entries }
}

fn dump_key(entry: &Entry) -> KeyDump {
    let pair = |(sub, val): (&[u8], &[u8])| (sub.to_vec(), val.to_vec());
    KeyDump {
        key: entry.key().to_vec(),
        kind: entry.kind(),
        version: entry.version(),
        expiry: entry.expiry(),
        string: entry.value().map(|value| (value.to_vec(), entry.is_raw())),
        coll: entry.coll().map(|c| (c.generation, c.encoding(), c.aux().to_vec())),
        elements: entry.coll().map_or(Vec::new(), |c| c.elements().iter().map(pair).collect()),
    }
}

/// A database without a node: one space, `shards` shards, tables in memory.
pub struct Harness {
    /// The data.
    pub db: Db,
    /// The tables below, by shard.
    pub tables: Vec<MemoryTable>,
    /// The time that commands see; advance it at will.
    pub now: Millis,
    /// The database that commands are for.
    pub database: u8,
    /// The protocol version of replies.
    pub proto: Proto,
    /// What the last command wanted to wait for.
    pub blocked: Option<Block>,
    /// Settings that commands look at.
    pub settings: Settings,
    /// The next log index, the same for every shard.
    pub index: u64,
    /// The batches of the last command, by shard; empty where it changed nothing.
    pub batches: Vec<Vec<u8>>,
    replica: Option<Db>,
    pub(crate) prng: Prng,
    specs: HashMap<&'static str, &'static Spec>,
}

/// Commands in turn, each with the events that Redis 7.2 sends for it.
pub fn events_of_redis() -> Vec<(Vec<Vec<u8>>, Vec<String>)> {
    let text = include_str!("keyspace/events/redis_7_2.txt");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let parse = |line: &str| {
        let (words, events) = line.split_once(" =>").expect("a command and its events");
        let events = events.split(',').map(|event| event.trim().to_owned());
        (words.split(' ').map(unescaped).collect(), events.filter(|e| !e.is_empty()).collect())
    };
    lines.map(parse).collect()
}

/// `\x00` is a byte, and `\` the empty word.
fn unescaped(word: &str) -> Vec<u8> {
    let mut pieces = word.split("\\x");
    let mut bytes = pieces.next().unwrap_or_default().replace('\\', "").into_bytes();
    for piece in pieces {
        let (byte, rest) = piece.split_at(2);
        bytes.push(u8::from_str_radix(byte, 16).expect("two hexadecimal digits"));
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

impl Harness {
    /// An empty database.
    pub fn new(shards: u32) -> Self {
        let tables: Vec<MemoryTable> = (0..shards).map(|_| MemoryTable::default()).collect();
        let specs = all().chain(crate::commands::internal::read_set::COMMANDS);
        Self {
            db: open(&tables),
            tables,
            now: 1_700_000_000_000,
            database: 0,
            proto: Proto::Resp2,
            blocked: None,
            settings: Settings::default(),
            index: 1,
            batches: vec![Vec::new(); shards as usize],
            replica: None,
            prng: Prng::new(SEED),
            specs: specs.map(|spec| (spec.name, spec)).collect(),
        }
    }

    /// Creates a harness with shards for all databases, and selects database `number`.
    pub fn in_database(number: u8) -> Self {
        let tables: Vec<_> = (0..1 + DATABASES).map(|_| MemoryTable::default()).collect();
        let space = SpaceShards::equal(0, "", 0, 2);
        let map = SpaceMap::new(vec![space], SEED).with_databases(1);
        let db = open_as(map, &tables);
        Self {
            db,
            batches: vec![Vec::new(); tables.len()],
            tables,
            database: number,
            ..Self::new(1)
        }
    }

    /// Creates a harness with a replica that replays every batch; see [`Harness::check_replica`].
    pub fn with_replica(shards: u32) -> Self {
        let tables: Vec<MemoryTable> = (0..shards).map(|_| MemoryTable::default()).collect();
        Self { replica: Some(open(&tables)), ..Self::new(shards) }
    }

    /// Asserts that the replica holds the same as the database: keys, values, expiries, versions.
    #[track_caller]
    pub fn check_replica(&mut self) {
        let replica = self.replica.as_mut().expect("made with_replica");
        for keyspace in self.db.iter_mut() {
            let shard = keyspace.shard();
            assert_eq!(dump(replica.shard(shard)), dump(keyspace), "shard {shard}");
        }
    }

    /// Removes keys that have expired from a shard, and looks at `limit` pairs of its table.
    pub fn expire_due(&mut self, shard: ShardId, limit: usize) {
        self.change(shard, |keyspace| {
            keyspace.expire_due(limit, &|_| false);
            sweep(keyspace, limit + 1, KEEP_ALL).expect("the table can be read");
        });
    }

    /// Applies `f` to a shard as one log entry.
    pub fn change<T>(&mut self, shard: ShardId, f: impl FnOnce(&mut Keyspace) -> T) -> T {
        let (now, index) = (self.now, self.index);
        self.db.iter_mut().for_each(|keyspace| keyspace.begin_batch(index, now));
        let result = f(self.db.shard(shard));
        self.finish_batches();
        result
    }

    /// Executes one command and returns its reply in RESP; empty if it blocked.
    pub fn run_args(&mut self, args: &[&[u8]]) -> Vec<u8> {
        self.run_transaction(&[args])
    }

    /// Makes a resident model draw the same elements as this harness will for a single command.
    #[cfg(test)]
    pub(crate) fn share_randomness(&mut self, model: &mut Self, args: &[&[u8]]) {
        let spec = self.specs.get(String::from_utf8_lossy(args[0]).to_lowercase().as_str());
        let own = spec.and_then(|it| crate::commands::demand::draw_seed(&mut self.db, it, args));
        model.prng = own.map_or(self.prng.clone(), |it| it.1);
    }

    /// Executes commands in one log entry and returns their replies in RESP. If there are several,
    /// none blocks.
    pub fn run_transaction(&mut self, commands: &[&[&[u8]]]) -> Vec<u8> {
        #[cfg(test)]
        unloaded::before_command(self);
        let (now, index) = (self.now, self.index);
        self.db.iter_mut().for_each(|keyspace| keyspace.begin_batch(index, now));
        let mut out = Vec::new();
        for args in commands {
            self.execute(args, commands.len() > 1, &mut out);
        }
        self.finish_batches();
        out
    }

    /// Executes commands as a transaction and rolls them back.
    pub fn run_and_undo(&mut self, commands: &[&[&[u8]]]) {
        let (now, index) = (self.now, self.index);
        for keyspace in self.db.iter_mut() {
            keyspace.begin_batch(index, now);
            keyspace.begin_savepoint();
        }
        for args in commands {
            self.execute(args, true, &mut Vec::new());
        }
        self.db.iter_mut().for_each(Keyspace::roll_back);
        self.finish_batches();
    }

    /// Prepares commands as a distributed transaction. Returns its id in each shard.
    pub fn prepare(&mut self, commands: &[&[&[u8]]]) -> Vec<TransactionId> {
        let (now, index) = (self.now, self.index);
        let mut parts = Vec::new();
        for shard in 0..self.tables.len() as ShardId {
            let keys = commands.iter().flat_map(|args| self.keys_in(shard, args)).collect();
            let keyspace = self.db.shard(shard);
            keyspace.begin_batch(index, now);
            keyspace.begin_savepoint();
            parts.push(keys);
        }
        for args in commands {
            self.execute(args, true, &mut Vec::new());
        }
        let request = RequestId { session: 1, number: index };
        let mut ids = Vec::new();
        for (keys, keyspace) in parts.into_iter().zip(self.db.iter_mut()) {
            let id = TransactionId { coordinator: keyspace.shard(), request };
            let effects = keyspace.tentative_effects();
            keyspace.roll_back();
            keyspace.hold(id, keys, effects);
            ids.push(id);
        }
        self.finish_batches();
        ids
    }

    fn keys_in(&self, shard: ShardId, args: &[&[u8]]) -> Vec<Vec<u8>> {
        let mut positions = KeyPositions::new();
        let name = String::from_utf8_lossy(args[0]).to_lowercase();
        if let Some(spec) = self.specs.get(name.as_str()) {
            spec.key_positions(args, &mut positions);
        }
        let keys = positions.iter().filter_map(|&at| args.get(at));
        let here = keys.filter(|key| self.db.map().place(key).shard == shard);
        here.map(|key| key.to_vec()).collect()
    }

    /// Commits or aborts the prepared transaction in each shard.
    pub fn settle(&mut self, ids: &[TransactionId], committed: bool) {
        let (now, index) = (self.now, self.index);
        for (keyspace, id) in self.db.iter_mut().zip(ids) {
            keyspace.begin_batch(index, now);
            let settled = keyspace.settle_transaction(*id, committed);
            assert!(settled.expect("the table can be read"), "it was prepared");
        }
        self.finish_batches();
    }

    fn execute(&mut self, args: &[&[u8]], in_transaction: bool, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, self.proto);
        let mark = reply.mark();
        let name = String::from_utf8_lossy(args[0]).to_lowercase();
        let Some(spec) = self.specs.get(name.as_str()) else {
            reply.error(format!("ERR unknown command '{name}'").as_bytes());
            return;
        };
        if !spec.accepts(args.len()) {
            reply.error(Error::WrongArity(name).to_string().as_bytes());
            return;
        }
        let mut names = Vec::new();
        let (spec, args) =
            in_database::within(spec, args, self.database, |number| number, &mut names);
        let mut ctx = Ctx {
            db: &mut self.db,
            prng: &mut self.prng,
            reply,
            settings: &self.settings,
            now: self.now,
            in_transaction,
            retried: false,
            blocked: None,
        };
        let reads = spec.is(flag::READONLY);
        if reads {
            ctx.db.begin_reading(spec, &args);
        }
        let result = crate::commands::demand::run(&mut ctx, spec, &args);
        if reads {
            ctx.db.end_reading(&args);
        }
        self.blocked = ctx.blocked.take();
        if let Err(error) = result {
            ctx.reply.truncate(mark);
            ctx.reply.error(error.to_string().as_bytes());
        }
    }

    fn finish_batches(&mut self) {
        self.batches = self.db.iter_mut().map(Keyspace::take_batch).collect();
        if let Some(replica) = &mut self.replica {
            for (keyspace, batch) in replica.iter_mut().zip(&self.batches) {
                keyspace.replay(self.index, batch).expect("a batch can be replayed");
            }
        }
        self.index += 1;
    }

    /// Executes a space-separated command and returns its reply, with `|` for CR LF.
    pub fn run(&mut self, line: &str) -> String {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        String::from_utf8_lossy(&self.run_args(&args)).replace("\r\n", "|")
    }

    /// Runs `line` and compares its reply, in which `|` stands for CR LF.
    #[track_caller]
    pub fn check(&mut self, line: &str, reply: &str) {
        assert_eq!(self.run(line), reply, "{line}");
    }
}

#[cfg(test)]
mod stored;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod unloaded;
