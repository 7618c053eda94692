//! The writes of a retired replica meet those that the others made meanwhile.

use super::super::Unshared;
use super::commands::{Mix, random};
use super::count;
use super::members::{catch_up, conflicts};
use super::replicas::Replica;
use crate::keyspace::eviction::Eviction;
use crate::keyspace::fetching::Wait;
use crate::keyspace::flush::TIMESTAMPS_PREFIX;
use crate::table::read_pairs;
use crate::testing::fetch;
use quorate_base::{Millis, Prng};

struct Retirement {
    primary: Replica,
    other: Replica,
    retired: Replica,
    /// The batches that only the retired replica has.
    unshared: Vec<Vec<u8>>,
}

impl Retirement {
    /// All three replicas have `before`, and then the third is retired.
    fn after(before: &[&str]) -> Self {
        let [mut primary, other, mut retired] = [0, 1, 2].map(|me| Replica::new(me, 3));
        primary.execute(before, false);
        catch_up(&mut primary, &mut retired);
        let mut all = Self { primary, other, retired, unshared: Vec::new() };
        all.follow(2, &[2]);
        all
    }

    fn follow(&mut self, epoch: u64, retired: &[u16]) {
        self.primary.harness.change(0, |keyspace| keyspace.follow_roster(epoch, &[0, 1], retired));
        self.primary.take_batch();
        self.compact();
    }

    fn pass(&mut self, ms: Millis) {
        for replica in [&mut self.primary, &mut self.other, &mut self.retired] {
            replica.harness.now += ms;
        }
    }

    /// Executes a line at the retired replica if it begins with `retired:`, else at another one.
    fn run(&mut self, line: &str) {
        self.pass(5);
        match line.strip_prefix("retired: ") {
            Some(line) => self.unshared.extend(self.retired.execute(&[line], false)),
            None => drop(self.other.execute(&[line], false)),
        }
    }

    /// The two members exchange everything, and the primary removes the expired keys that it may.
    fn compact(&mut self) {
        for _ in 0..2 {
            self.primary.acknowledge();
            catch_up(&mut self.primary, &mut self.other);
            self.other.acknowledge();
            catch_up(&mut self.other, &mut self.primary);
        }
        let keyspace = self.primary.keyspace();
        while keyspace.compact_stable(2) || keyspace.queued_reads() > 0 {
            fetch(keyspace, 100);
        }
        assert_eq!(self.primary.eventual().backlog().changes(), 0);
        self.primary.harness.change(0, |keyspace| {
            while keyspace.expire_due(100, &|_| false) + keyspace.queued_reads() > 0 {
                fetch(keyspace, 100);
            }
            crate::testing::sweep(keyspace, 100, (Eviction::Never, u64::MAX)).unwrap();
        });
        self.primary.take_batch();
    }

    /// Adopts batch by batch, each after compaction and a restart.
    fn adopt(&mut self) {
        self.pass(5);
        for batch in std::mem::take(&mut self.unshared) {
            self.compact();
            self.primary.flush();
            self.primary.crash();
            assert!(self.primary.adopt(&batch).is_some());
        }
        catch_up(&mut self.other, &mut self.primary);
        catch_up(&mut self.primary, &mut self.other);
        assert_eq!(self.primary.views(), self.other.views());
    }

    fn stored_timestamps(&mut self) -> usize {
        self.primary.flush();
        let table = self.primary.keyspace().table_snapshot();
        read_pairs(&*table, TIMESTAMPS_PREFIX, Some(&[0x88]), usize::MAX).unwrap().0.len()
    }
}

#[test]
fn an_adopted_write_replaces_no_later_one() {
    let before = ["SET k 1", "SADD s seen", "HSET h f 1 g 1"];
    for (lines, look, reply, lost) in [
        ("retired: SET k old;SET k new", "GET k", "$3|new|", "k  old"),
        ("SET k old;retired: SET k new", "GET k", "$3|new|", "k  old"),
        ("retired: SET k one;retired: SET k two", "GET k", "$3|two|", ""),
        ("retired: SET k old;FLUSHALL;SET k new", "GET k", "$3|new|", "k  old"),
        ("retired: SET k old;SET k new;DEL k", "GET k", "$3|old|", ""),
        ("SET k new;retired: DEL k", "GET k", "$3|new|", ""),
        ("retired: DEL k", "EXISTS k", ":0|", ""),
        ("retired: INCR k;SET k 5", "GET k", "$1|6|", ""),
        ("retired: SET k 7;INCR k", "GET k", "$1|2|", "k  7"),
        ("retired: SET k 7 EX 9;INCR k", "TTL k", ":-1|", "k  7"),
        ("retired: SET s old EX 9;SADD s new", "TTL s", ":-1|", "s  old"),
        ("INCR k;retired: DEL k", "EXISTS k", ":0|", "k  2"),
        ("retired: HSET h f 2 g 2;HSET h f 3", "HVALS h", "*2|$1|3|$1|2|", "h f 2"),
        ("retired: HDEL h f g;HSET h f 3", "HVALS h", "*1|$1|3|", ""),
        ("retired: SADD s milk;retired: DEL s;SADD s bread", "SMEMBERS s", "*1|$5|bread|", ""),
        ("retired: SET s old;SADD s new", "SCARD s", ":2|", "s  old"),
        ("retired: SADD s old;SET s new", "GET s", "$3|new|", "s  "),
        ("SET s old;retired: SADD s new", "SMEMBERS s", "*1|$3|new|", "s  old"),
        ("ZADD z GT 9 m;retired: ZADD z GT 2 m", "ZSCORE z m", "$1|9|", ""),
        ("retired: EXPIRE k 5;EXPIRE k 60", "TTL k", ":60|", ""),
        ("retired: EXPIRE k 60;retired: EXPIRE k 5", "TTL k", ":5|", ""),
        ("retired: SET k 2 EX 5;EXPIRE k 60", "TTL k", ":60|", ""),
        ("retired: EXPIRE k 60;retired: INCR k;DEL k", "TTL k", ":60|", ""),
        ("retired: EXPIRE h 1;retired: DEL h;HSET h f 3", "TTL h", ":-1|", ""),
        ("retired: PEXPIRE h 1;retired: HSET h g 2;HSET h f 3", "HVALS h", "*2|$1|3|$1|2|", ""),
        ("retired: SET k 7;retired: DEL k;INCR k;EXPIRE k 60", "TTL k", ":60|", "k  "),
        ("EXPIRE k 60;retired: EXPIRE k 99;retired: EXPIRE k 5", "TTL k", ":60|", ""),
        ("SADD s z;retired: SADD s z;retired: SREM s z", "SCARD s", ":2|", ""),
        ("SADD t a;EXPIRE t 60;retired: SADD t b", "TTL t", ":60|", ""),
    ] {
        let mut all = Retirement::after(&before);
        lines.split(';').for_each(|line| all.run(line));
        all.adopt();
        for replica in [&mut all.primary, &mut all.other] {
            assert_eq!(replica.harness.run(look), reply, "{lines}");
            assert_eq!(conflicts(replica).join(";"), lost, "{lines}");
        }
    }
}

#[test]
fn it_keeps_its_timestamp_against_a_write_that_the_primary_lacks() {
    let mut all = Retirement::after(&[]);
    all.run("retired: SET k old EX 99");
    all.run("SET k new EX 60");
    all.pass(5);
    assert!(all.primary.adopt(&all.unshared[0]).is_some());
    all.primary.flush();
    all.primary.crash();
    all.compact();
    for replica in [&mut all.primary, &mut all.other] {
        assert_eq!(["GET k", "TTL k"].map(|line| replica.harness.run(line)), ["$3|new|", ":60|"]);
    }
}

#[test]
fn keys_that_a_retired_replica_may_have_prolonged_stay_until_its_writes_are_adopted() {
    let before = ["HSET old f 1", "EXPIRE old 1", "SETEX idle 1 v", "SETEX deleted 1 v"];
    let mut all = Retirement::after(&before);
    for line in ["SETEX new 1 v", "EXPIRE new 60", "PERSIST old", "HSET old g 2", "PERSIST deleted"]
    {
        all.run(&format!("retired: {line}"));
    }
    ["DEL deleted", "SETEX unknown 1 v"].into_iter().for_each(|line| all.run(line));
    all.pass(2_000);
    all.compact();
    assert_eq!(Vec::from_iter(all.primary.views().into_keys()), ["idle", "old"]);
    assert_eq!(all.primary.keyspace().next_expiry(), None, "no timer spins");
    all.adopt();
    all.follow(3, &[]);
    assert_eq!(Vec::from_iter(all.primary.views().into_keys()), ["new", "old"]);
    all.primary.harness.check("HLEN old", ":2|");
}

#[test]
fn timestamps_go_with_their_values_and_with_the_retired_replica() {
    let mut all = Retirement::after(&[]);
    for (line, records) in
        [("SADD s a b c", 4), ("SET k 1", 5), ("INCR k", 5), ("SREM s a", 4), ("DEL s", 1)]
    {
        all.run(line);
        all.compact();
        assert_eq!(all.stored_timestamps(), records, "{line}");
    }
    all.follow(3, &[]);
    assert_eq!(all.stored_timestamps(), 0);
}

#[test]
fn a_restore_adopts_by_timestamp_too() {
    let mut all = Retirement::after(&["SETEX session 1 v"]);
    for line in ["retired: SET k old", "retired: PERSIST session", "SET k new"] {
        all.run(line);
    }
    all.pass(2_000);
    all.compact();
    let (mut unshared, harness) = (Unshared::default(), &mut all.primary.harness);
    unshared.add(2, all.unshared);
    while unshared.merge_next(harness.db.shard(0), harness.index, harness.now).unwrap() {
        harness.index += 1;
    }
    harness.check("MGET k session", "*2|$3|new|$1|v|");
}

/// If only the retired replica writes, the others end with what it had.
#[test]
fn random_writes_are_adopted_alike_everywhere() {
    for seed in 0..count(120) {
        let (mut prng, mut next) = (Prng::new(seed), 0);
        let mix = [Mix::SeparateKeys, Mix::SharedKeys, Mix::Every][seed as usize % 3];
        let lines = std::iter::repeat_with(|| random(&mut prng, mix, &mut next));
        let lines = Vec::from_iter(lines.filter(|line| !line.starts_with("FLUSH")).take(30));
        let mut all = Retirement::after(&Vec::from_iter(lines[..6].iter().map(String::as_str)));
        let is_alone = seed % 2 == 0;
        for line in &lines[6..] {
            let place = if is_alone || prng.below(2) == 0 { "retired: " } else { "" };
            all.run(&format!("{place}{line}"));
        }
        all.adopt();
        assert!(!is_alone || all.primary.views() == all.retired.views(), "seed {seed}: {lines:?}");
    }
}

#[test]
fn timestamps_are_looked_up_only_after_their_read_ahead() {
    let mut all = Retirement::after(&["HSET h f 1 g 1"]);
    ["SET short 1 PX 50", "retired: HSET h g 2"].into_iter().for_each(|line| all.run(line));
    all.compact();
    all.primary.flush();
    all.primary.execute(&["GET short", "SET other 1"], false);
    all.pass(100);
    assert!(all.primary.receive(&all.other.acknowledge()));
    let (reads, offer) = (all.primary.harness.tables[0].reads(), [all.unshared[0].clone().into()]);
    let step = |primary: &mut Replica| {
        primary.keyspace().compact_stable(100);
        let expired = primary.harness.change(0, |keyspace| keyspace.expire_due(100, &|_| false));
        (expired, primary.keyspace().request_for_adoption(&offer))
    };
    assert_eq!([step(&mut all.primary), step(&mut all.primary)], [(0, Wait::Brief); 2]);
    assert_eq!(all.primary.harness.tables[0].reads(), reads);
    // Expiry and adoption share the read after that of the backlog.
    for expected in [(0, Wait::Brief), (1, Wait::No)] {
        fetch(all.primary.keyspace(), 100);
        assert_eq!(step(&mut all.primary), expected);
    }
}

#[test]
fn what_adoption_cannot_merge_is_a_conflict() {
    for (lines, lost) in [
        ("retired: FLUSHALL", "  FLUSHDB"),
        ("retired: INCRBY k 5;SET k text", "k  INCRBY 5"),
        ("retired: INCR k;SET k 9223372036854775807", "k  INCRBY 1"),
        ("retired: INCRBY short 3;GET k;INCR short", "short  INCRBY 3 (applied after expiry)"),
        ("PEXPIREAT k 9000000000000;retired: DEL k;retired: INCR k", "k  PEXPIREAT 9000000000000"),
    ] {
        let mut all = Retirement::after(&["SET k 1", "SET short 1 PX 9"]);
        lines.split(';').for_each(|line| all.run(line));
        all.adopt();
        all.primary.crash();
        assert_eq!([&mut all.primary, &mut all.other].map(|it| conflicts(it).join(";")), [lost; 2]);
    }
}

#[test]
fn an_increment_that_overflows_or_meets_text_is_a_conflict_on_both_sides() {
    for (lines, lost) in [
        (["INCRBY k 5000000000000000000"; 2], "k  INCRBY 5000000000000000000"),
        (["HINCRBY h f 2", "HSET h f text"], "h f INCRBY 2"),
        (["PFADD k a", "SET k 1"], "k  PFADD"),
        (["INCR k", "INCRBYFLOAT k 0.5"], ""),
    ] {
        let [mut one, mut two] = [0, 1].map(|me| Replica::new(me, 2));
        one.execute(&lines[..1], false);
        two.execute(&lines[1..], false);
        catch_up(&mut one, &mut two);
        catch_up(&mut two, &mut one);
        assert_eq!([&mut one, &mut two].map(|it| conflicts(it).join(";")), [lost; 2]);
    }
}
