//! The store path below the commands, against a plain model.
//!
//! Three databases see the same commands. The *plain* one stays in memory. The *leader* also
//! flushes, unloads, loads and restarts at random. The *follower* replays the leader's batches and
//! does the same at other times. Replies, batches, final memory and tables must all match.

use super::*;
use crate::keyspace::effects::ReplayError;
use crate::keyspace::flush::decode_head;
use crate::keyspace::summary::SUMMARY_PREFIX;
use proptest::prelude::*;
use quorate_base::Index;

const SHARDS: u32 = 2;

/// Command templates by type, with the type's key prefix. Placeholders: `k` key, `f` field or
/// member, `v` value, `n` number, `t` milliseconds, `many` more numbers than fit a chunk. Failing
/// cases shrink towards the first templates.
#[rustfmt::skip]
const COMMANDS: &[(&str, &[&str])] = &[
    ("", &["DEL k", "DEL k k k", "RENAME k k", "RENAMENX k k", "COPY k k REPLACE", "EXISTS k k", "TYPE k",
        "OBJECT ENCODING k", "KEYS *", "SCAN 0 COUNT 1000", "DBSIZE", "PEXPIRE k t", "PEXPIRE k t GT",
        "PEXPIREAT k 1", "PERSIST k", "PTTL k", "SORT k ALPHA STORE k", "SORT k BY nosort GET # GET *->f", "FLUSHALL"]),
    ("s", &["SET k v", "SET k v PX t", "SET k v KEEPTTL", "SET k v XX GET", "SET k n", "GET k", "GETDEL k", "GETEX k PX t",
        "APPEND k v", "SETRANGE k 5 v", "INCR k", "INCRBYFLOAT k 0.1", "MSET k v k v", "MSETNX k v k v", "SETBIT k 9 1",
        "BITOP OR k k k", "BITFIELD k SET u8 4 200", "PFADD k v v", "PFMERGE k k", "PFCOUNT k k", "LCS k k"]),
    ("h", &["HSET k f v", "HSET k f v f v f v", "HDEL k f", "HDEL k f f f", "HINCRBY k f n", "HINCRBYFLOAT k f n",
        "HSETNX k f v", "HGETALL k", "HRANDFIELD k 2", "HSCAN k 0", "HSET k many", "HDEL k many",
        "HSETEX k PX 500 FIELDS 2 f v f v", "HPEXPIRE k 20 FIELDS 1 f", "HPERSIST k FIELDS 2 f f", "HLEN k"]),
    ("m", &["SADD k f", "SADD k f f f", "SADD k n n", "SREM k f f", "SPOP k", "SPOP k 2", "SMOVE k k f",
        "SUNIONSTORE k k k", "SINTERSTORE k k k", "SDIFFSTORE k k k", "SMEMBERS k", "SADD k many", "SREM k many"]),
    ("l", &["RPUSH k v v", "LPUSH k v", "LPOP k", "RPOP k 2", "LINSERT k BEFORE v v", "LSET k 0 v", "LREM k 0 v",
        "LTRIM k 1 2", "LMOVE k k LEFT RIGHT", "LRANGE k 0 -1", "RPOPLPUSH k k", "LMPOP 2 k k LEFT COUNT 2",
        "RPUSH k many", "LPUSH k many", "LPOP k 100"]),
    ("z", &["ZADD k n f", "ZADD k n f n f", "ZREM k f", "ZINCRBY k n f", "ZPOPMIN k", "ZPOPMAX k 2", "ZRANGE k 0 -1 WITHSCORES",
        "ZUNIONSTORE k 2 k k", "ZINTERSTORE k 2 k k", "ZDIFFSTORE k 2 k k", "ZRANGESTORE k k 0 1", "ZREMRANGEBYRANK k 0 0",
        "ZREMRANGEBYSCORE k 0 1", "GEOADD k 13.3 38.1 f", "GEOSEARCHSTORE k k FROMMEMBER f BYRADIUS 100 km",
        "ZADD k many", "ZREM k many"]),
    ("x", &["XADD k * f v", "XADD k MAXLEN 2 * f v f v", "XADD k NOMKSTREAM * f v", "XDEL k 1-1", "XTRIM k MAXLEN 1",
        "XRANGE k - +", "XGROUP CREATE k f 0 MKSTREAM", "XGROUP DESTROY k f", "XREADGROUP GROUP f f COUNT 2 STREAMS k >",
        "XPENDING k f", "XACK k f 1-1", "XAUTOCLAIM k f f 0 0", "XSETID k 9999999999999-0", "XINFO STREAM k FULL"]),
];

const MANY: usize = 140;
const FIELDS: &[&str] = &["f", "g", "h", "1", ""];
const VALUES: &[&str] = &["v", "w", "1", "", "a value that is too long to be stored in place"];
const NUMBERS: &[&str] = &["0", "1", "-2", "2.5"];
const TIMES: &[&str] = &["1", "20", "300"];

/// Fills in a template of [`COMMANDS`].
fn command(family: usize, line: usize, picks: [u8; 6]) -> Vec<Vec<u8>> {
    let (letter, lines) = COMMANDS[family % COMMANDS.len()];
    let mut picks = picks.into_iter().map(usize::from).cycle();
    let mut pick = || picks.next().expect("picks go round");
    let mut one_of = |words: &[&str]| words[pick() % words.len()].to_owned();
    let mut word = |word: &str| match word {
        "k" if letter.is_empty() => {
            let letter = one_of(&["h", "s", "m", "l", "z", "x"]);
            match one_of(&["1", "{}", "3"]).as_str() {
                "{}" => format!("{letter}{{{letter}1}}"),
                digit => format!("{letter}{digit}"),
            }
        }
        // The two that share a slot, another, and one for all types.
        "k" => one_of(&[
            &format!("{letter}1"),
            &format!("{letter}{{{letter}1}}"),
            &format!("{letter}3"),
            "h1",
        ]),
        "f" => one_of(FIELDS),
        "v" => one_of(VALUES),
        "n" => one_of(NUMBERS),
        "t" => one_of(TIMES),
        _ => word.to_owned(),
    };
    let many = (0..MANY).map(|n| (n * 7 % 500).to_string().into_bytes());
    let words = lines[line % lines.len()].split(' ');
    words
        .flat_map(|w| match w {
            "many" => many.clone().collect(),
            _ => vec![word(w).into_bytes()],
        })
        .collect()
}

/// A command: family and line of [`COMMANDS`], and picks for its words.
type Line = (usize, usize, [u8; 6]);

#[derive(Clone, Debug)]
enum Step {
    /// A command, or a transaction of several.
    Commands(Vec<Line>),
    /// Time passes, ms.
    Wait(u64),
    /// The leader removes expired keys.
    ExpireDue(ShardId),
    /// A storage action on the leader or the follower.
    Below(bool, ShardId, Below),
}

#[derive(Clone, Copy, Debug)]
enum Below {
    Build,
    /// Begins a flush, which [`Below::BuildSome`] continues.
    BeginFlush,
    BuildSome,
    Apply,
    Flushed,
    /// A complete flush, followed by [`Below::Evict`].
    FlushAndEvict,
    Evict,
    Load(usize),
    /// Requests every key, loading this many elements at once.
    Want(usize),
    LoadWanted(usize),
    /// The process dies; the table and the log are what is left.
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let line = (0..COMMANDS.len(), 0usize..32, any::<[u8; 6]>());
    let below = prop_oneof![
        1 => Just(Below::Build),
        3 => Just(Below::BeginFlush),
        2 => Just(Below::BuildSome),
        1 => Just(Below::Apply),
        1 => Just(Below::Flushed),
        3 => Just(Below::FlushAndEvict),
        1 => Just(Below::Evict),
        1 => (1usize..6).prop_map(Below::Load),
        1 => (0usize..4).prop_map(Below::Want),
        1 => (1usize..6).prop_map(Below::LoadWanted),
        1 => Just(Below::Reopen),
    ];
    prop_oneof![
        14 => line.clone().prop_map(|line| Step::Commands(vec![line])),
        3 => prop::collection::vec(line, 2..5).prop_map(Step::Commands),
        1 => (1u64..100).prop_map(Step::Wait),
        1 => (0..SHARDS).prop_map(Step::ExpireDue),
        6 => (any::<bool>(), 0..SHARDS, below).prop_map(|(l, s, b)| Step::Below(l, s, b)),
    ]
}

/// Tables, the log since the beginning, and flushes on their way, by shard.
struct Disk {
    tables: Vec<MemoryTable>,
    log: Vec<Vec<(Index, Vec<u8>)>>,
    /// A built flush, and whether the table has it already.
    flushes: Vec<Option<(Flush, bool)>>,
    /// What the table must hold after the flush under way, if that is checked.
    begun: Vec<Option<Dump>>,
}

impl Disk {
    fn new(tables: Vec<MemoryTable>) -> Self {
        let log = tables.iter().map(|_| Vec::new()).collect();
        let flushes = tables.iter().map(|_| None).collect();
        let begun = tables.iter().map(|_| None).collect();
        Self { tables, log, flushes, begun }
    }

    fn append(&mut self, index: Index, batches: &[Vec<u8>]) {
        for (log, batch) in self.log.iter_mut().zip(batches) {
            if !batch.is_empty() {
                log.push((index, batch.clone()));
            }
        }
    }

    /// Does `step` to `db`. A flush must leave in the table what `model` holds when it is begun.
    fn step(
        &mut self,
        db: &mut Db,
        mut model: Option<&mut Db>,
        shard: ShardId,
        applied: Index,
        step: Below,
    ) {
        let at = shard as usize;
        if matches!(step, Below::Build | Below::BeginFlush) && !db.shard(shard).is_flushing() {
            self.begun[at] = model.as_mut().map(|model| dump(model.shard(shard)));
        }
        match step {
            Below::BeginFlush if !db.shard(shard).is_flushing() => {
                db.shard(shard).begin_flush(applied, 1);
            }
            Below::BuildSome => {
                if let Some(flush) = db.shard(shard).build_flush(2) {
                    self.flushes[at] = Some((flush, false));
                }
            }
            Below::Build if db.shard(shard).is_building_flush() => {
                let flush = db.shard(shard).build_flush(usize::MAX).expect("no limit");
                self.flushes[at] = Some((flush, false));
            }
            Below::Build if self.flushes[at].is_none() => {
                self.flushes[at] = Some((db.shard(shard).flush_now(applied, 1), false));
            }
            Below::Apply => {
                if let Some((flush, in_table)) = &mut self.flushes[at]
                    && !*in_table
                {
                    check_flush(flush);
                    self.tables[at].apply(flush);
                    *in_table = true;
                    if let Some(want) = self.begun[at].take() {
                        let table = Box::new(self.tables[at].clone());
                        let got = dump(&mut Keyspace::new(shard, SEED, table));
                        assert_eq!(got, want, "the table as of index {}", flush.mark.applied);
                    }
                }
            }
            Below::Flushed if matches!(self.flushes[at], Some((_, true))) => {
                let (flush, _) = self.flushes[at].take().expect("just seen");
                db.shard(shard).flushed(flush.mark);
            }
            Below::FlushAndEvict => {
                for step in [Below::Build, Below::Apply, Below::Flushed, Below::Evict] {
                    self.step(db, model.as_deref_mut(), shard, applied, step);
                }
            }
            Below::Evict => db.shard(shard).unload(),
            Below::Load(limit) => {
                db.shard(shard).load_some(limit).expect("the table can be read");
            }
            Below::Want(limit) => {
                let keyspace = db.shard(shard);
                let (keys, _) =
                    keyspace.table_keys(0, usize::MAX, None).expect("the table can be read");
                for key in keys {
                    keyspace.want(key.place, &key.name, limit).expect("the table can be read");
                }
            }
            Below::LoadWanted(limit) => {
                fetch(db.shard(shard), limit);
                db.shard(shard).age_pins();
            }
            Below::Reopen => {
                self.flushes[at] = None;
                let table = Box::new(self.tables[at].clone());
                let mut keyspace = Keyspace::new(shard, SEED, table);
                let durable = keyspace.durable().applied;
                for (index, batch) in self.log[at].iter().filter(|(index, _)| *index > durable) {
                    keyspace.replay(*index, batch).expect("a batch can be replayed");
                }
                db.remove(shard);
                db.insert(Box::new(keyspace));
            }
            Below::Build | Below::BeginFlush | Below::Flushed => {}
        }
    }

    /// Flushes everything; the pairs of all tables.
    fn finish(&mut self, db: &mut Db, applied: Index) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
        for shard in 0..self.tables.len() as u32 {
            for _ in 0..2 {
                for step in
                    [Below::Apply, Below::Flushed, Below::Build, Below::Apply, Below::Flushed]
                {
                    self.step(db, None, shard, applied, step);
                }
            }
        }
        self.tables.iter().map(MemoryTable::pairs).collect()
    }
}

/// What [`Flush::ops`] promises.
fn check_flush(flush: &Flush) {
    let mut seen = BTreeSet::new();
    let mut check = |key: &[u8]| {
        assert!(seen.insert(key.to_vec()), "the flush sets {key:?} twice");
        let under =
            |op: &TableOp| matches!(op, TableOp::DeletePrefix(prefix) if key.starts_with(prefix));
        assert!(!flush.ops.iter().any(under), "the flush sets {key:?} and removes all around it");
    };
    for op in &flush.ops {
        match op {
            TableOp::Put(key, _) => check(key),
            TableOp::Splice(..)
            | TableOp::Delete(_)
            | TableOp::DeletePrefix(_)
            | TableOp::DeleteRange(_) => {}
            TableOp::Copy(_) => unreachable!("nothing is paged"),
            TableOp::Run(run) => {
                let mut last = Vec::new();
                run.each(|key, value| {
                    assert!(last.as_slice() < key, "{key:?} comes after {last:?}");
                    last = key.to_vec();
                    if value.is_some() {
                        check(key);
                    }
                });
            }
        }
    }
}

fn run_steps(steps: &[Step]) {
    let mut plain = Harness::new(SHARDS);
    let mut leader = Harness::new(SHARDS);
    let mut leader_disk = Disk::new(leader.tables.clone());
    let mut follower_disk = Disk::new((0..SHARDS).map(|_| MemoryTable::default()).collect());
    let mut follower = open(&follower_disk.tables);
    for step in steps {
        match step {
            Step::Commands(lines) => {
                let lines: Vec<_> =
                    lines.iter().map(|&(f, l, picks)| command(f, l, picks)).collect();
                let lines: Vec<Vec<&[u8]>> =
                    lines.iter().map(|line| line.iter().map(Vec::as_slice).collect()).collect();
                let lines: Vec<&[&[u8]]> = lines.iter().map(Vec::as_slice).collect();
                match lines[..] {
                    [args] => leader.share_randomness(&mut plain, args),
                    _ => plain.prng = leader.prng.clone(),
                }
                let reply = leader.run_transaction(&lines);
                let want = plain.run_transaction(&lines);
                let shown = || {
                    let words =
                        |line: &&[&[u8]]| line.join(b" ".as_slice()).escape_ascii().to_string();
                    lines.iter().map(words).collect::<Vec<_>>()
                };
                assert_eq!(
                    String::from_utf8_lossy(&reply),
                    String::from_utf8_lossy(&want),
                    "{:?}",
                    shown()
                );
                assert_eq!(leader.batches, plain.batches, "{:?}", shown());
            }
            Step::Wait(ms) => {
                leader.now += ms;
                plain.now += ms;
                continue;
            }
            Step::ExpireDue(shard) => {
                leader.expire_due(*shard, 2);
                for (keyspace, batch) in plain.db.iter_mut().zip(&leader.batches) {
                    keyspace.replay(plain.index, batch).expect("a batch can be replayed");
                }
                plain.index += 1;
            }
            Step::Below(true, shard, below) => {
                let model = Some(&mut plain.db);
                leader_disk.step(&mut leader.db, model, *shard, leader.index - 1, *below);
                continue;
            }
            Step::Below(false, shard, below) => {
                let model = Some(&mut plain.db);
                follower_disk.step(&mut follower, model, *shard, leader.index - 1, *below);
                continue;
            }
        }
        let index = leader.index - 1;
        leader_disk.append(index, &leader.batches);
        follower_disk.append(index, &leader.batches);
        for (keyspace, batch) in follower.iter_mut().zip(&leader.batches) {
            keyspace.replay(index, batch).expect("a batch can be replayed");
        }
    }
    let applied = leader.index - 1;
    let mut plain_disk = Disk::new(plain.tables.clone());
    let want = check_summaries(plain_disk.finish(&mut plain.db, applied));
    assert_eq!(
        check_summaries(leader_disk.finish(&mut leader.db, applied)),
        want,
        "the leader's tables"
    );
    assert_eq!(
        check_summaries(follower_disk.finish(&mut follower, applied)),
        want,
        "the follower's tables"
    );
    for shard in 0..SHARDS {
        let want = dump(plain.db.shard(shard));
        assert_eq!(dump(leader.db.shard(shard)), want, "the leader's shard {shard}");
        assert_eq!(dump(follower.shard(shard)), want, "the follower's shard {shard}");
        let mark = leader.db.shard(shard).durable();
        assert_eq!(mark.keys, want.keys, "the keys in the leader's mark");
    }
}

type TablePairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the tables without summaries. Those depend on when a replica flushed and what it had
/// loaded, so each is checked against its own table's elements instead.
fn check_summaries(mut tables: Vec<TablePairs>) -> Vec<TablePairs> {
    for pairs in &mut tables {
        let summaries = Vec::from_iter(pairs.extract_if(.., |it| it.0[0] == SUMMARY_PREFIX));
        for (key, value) in summaries {
            let (place, generation) = key[1..].split_at(8);
            let (version, rest) = value.split_at(8);
            let (records, elements) = ([place, &[0]].concat(), [place, &[1], generation].concat());
            let record = &pairs
                .iter()
                .find(|it| it.0.starts_with(&records))
                .expect("a summary has a record")
                .1;
            if record[2..10] != *version {
                continue;
            }
            let names =
                Vec::from_iter(pairs.iter().filter_map(|it| it.0.strip_prefix(&elements[..])));
            let mut reader = quorate_base::codec::Reader::new(rest);
            let len = reader.varint().unwrap() as usize;
            assert!(len == 0 || len == names.len(), "a summary counts {len} of {}", names.len());
            let skipped = decode_head(record).unwrap().kind.ranked_prefix().0..reader.rest();
            assert!(
                !names.iter().any(|name| skipped.contains(name)),
                "an element is below the floor"
            );
        }
    }
    tables
}

proptest! {
    #[test]
    #[ignore = "long"]
    fn the_store_path_equals_a_plain_model(
        steps in prop::collection::vec(step(), 1..150),
    ) {
        run_steps(&steps);
    }
}

#[test]
fn commands_run_without_a_node() {
    let mut harness = Harness::with_replica(4);
    harness.check("SET a 1", "+OK|");
    harness.check("GET a", "$1|1|");
    harness.check("HSET h f v", ":1|");
    harness.check("DEL a b", ":1|");
    harness.check("GET a", "$-1|");
    harness.check_replica();
}

#[test]
fn malformed_entries_are_rejected() {
    let mut keyspace = Keyspace::new(0, SEED, Box::new(MemoryTable::default()));
    assert_eq!(keyspace.replay(1, b"\x04"), Err(ReplayError::Malformed(0)));
    assert_eq!(keyspace.replay(1, b"\x03"), Err(ReplayError::Malformed(1)));
    assert_eq!(keyspace.replay(1, b"\x02"), Err(ReplayError::Malformed(1)));
    let unknown = [&[1u8][..], &7u64.to_le_bytes(), &[99]].concat();
    assert_eq!(keyspace.replay(1, &unknown), Err(ReplayError::Malformed(10)));
    assert_eq!(keyspace.replay(2, b""), Ok(()));
}

/// Strips versions and generations, which clients cannot see.
fn visible(dump: Dump) -> Vec<KeyDump> {
    let same = |mut key: KeyDump| {
        key.version = 0;
        key.string = key.string.map(|(value, _)| (value, false));
        key.coll = key.coll.map(|(_, encoding, aux)| (0, encoding, aux));
        key
    };
    dump.entries.into_iter().map(same).collect()
}

fn slices(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn a_rollback_leaves_no_trace(
        before in prop::collection::vec((0..COMMANDS.len(), 0usize..32, any::<[u8; 6]>()), 0..12),
        undone in prop::collection::vec((0..COMMANDS.len(), 0usize..32, any::<[u8; 6]>()), 1..12),
        flush in any::<bool>(),
    ) {
        let mut h = Harness::with_replica(SHARDS);
        for (family, line, picks) in before {
            h.run_args(&slices(&command(family, line, picks)));
        }
        if flush {
            for shard in 0..SHARDS {
                let flush = h.db.shard(shard).flush_now(h.index - 1, 1);
                h.tables[shard as usize].apply(&flush);
                h.db.shard(shard).flushed(flush.mark);
            }
        }
        h.now += 50;
        let held: Vec<_> = h.db.iter_mut().map(dump).collect();
        let undone: Vec<Vec<Vec<u8>>> =
            undone.into_iter().map(|(family, line, picks)| command(family, line, picks)).collect();
        let undone: Vec<Vec<&[u8]>> = undone.iter().map(|args| slices(args)).collect();
        let undone: Vec<&[&[u8]]> = undone.iter().map(Vec::as_slice).collect();
        h.run_and_undo(&undone);
        prop_assert!(h.batches.iter().all(Vec::is_empty));
        prop_assert_eq!(&held, &h.db.iter_mut().map(dump).collect::<Vec<_>>());
        h.check_replica();
        for shard in 0..SHARDS {
            let flush = h.db.shard(shard).flush_now(h.index - 1, 1);
            h.tables[shard as usize].apply(&flush);
        }
        prop_assert_eq!(held, open(&h.tables).iter_mut().map(dump).collect::<Vec<_>>());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn a_part_that_is_settled_later_is_as_if_executed_at_once(
        before in prop::collection::vec((0..COMMANDS.len(), 0usize..32, any::<[u8; 6]>()), 0..12),
        part in prop::collection::vec((0..COMMANDS.len(), 0usize..32, any::<[u8; 6]>()), 1..12),
        below in 0..3,
        committed in any::<bool>(),
    ) {
        let (mut h, mut plain) = (Harness::with_replica(SHARDS), Harness::new(SHARDS));
        for (family, line, picks) in before {
            let args = command(family, line, picks);
            h.run_args(&slices(&args));
            plain.run_args(&slices(&args));
        }
        let part: Vec<Vec<Vec<u8>>> = part
            .into_iter()
            .map(|(family, line, picks)| command(family, line, picks))
            .filter(|args| args[0] != b"FLUSHALL")
            .collect();
        let part: Vec<Vec<&[u8]>> = part.iter().map(|args| slices(args)).collect();
        let part: Vec<&[&[u8]]> = part.iter().map(Vec::as_slice).collect();
        let versions = |h: &mut Harness| -> Vec<(Vec<u8>, u64)> {
            let entries = h.db.iter_mut().flat_map(|shard| dump(shard).entries);
            entries.map(|key| (key.key, key.version)).collect()
        };
        let held = versions(&mut h);
        let ids = h.prepare(&part);
        let holds = versions(&mut h);
        prop_assert!(holds.iter().all(|key| held.contains(key)), "watches see a change");
        for shard in (0..SHARDS).take_while(|_| below > 0) {
            let flush = h.db.shard(shard).flush_now(h.index - 1, 1);
            h.tables[shard as usize].apply(&flush);
            let keyspace = h.db.shard(shard);
            keyspace.flushed(flush.mark);
            if below == 2 {
                keyspace.unload();
            }
        }
        // A short TTL may have passed by now, but locked keys stay.
        h.now += 1;
        for shard in 0..SHARDS {
            h.expire_due(shard, 10_000);
        }
        h.settle(&ids, committed);
        if committed {
            plain.run_transaction(&part);
        }
        // Remove expired keys, so that lazy expiry makes no difference.
        (h.now, plain.now) = (h.now + 50, h.now + 50);
        for shard in 0..SHARDS {
            h.expire_due(shard, 10_000);
            plain.expire_due(shard, 10_000);
        }
        for shard in 0..SHARDS {
            let (here, there) = (dump(h.db.shard(shard)), dump(plain.db.shard(shard)));
            prop_assert_eq!(visible(here), visible(there), "shard {}", shard);
        }
        h.check_replica();
    }
}

#[test]
fn keys_of_another_server_stay_until_it_deletes_them() {
    let mut h = Harness::new(1);
    h.db.keep_expired(true);
    h.run("SET a 5 PX 10");
    h.now += 1_000;
    h.check("INCR a", ":6|");
    h.run("SET b 1 PXAT 1");
    h.run("SET c 1");
    h.run("PEXPIREAT c 1");
    h.check("MGET a b c", "*3|$1|6|$1|1|$1|1|");
    h.check("PERSIST c", ":1|");
    h.db.keep_expired(false);
    h.check("MGET a b c", "*3|$-1|$-1|$1|1|");
}
