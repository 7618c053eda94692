use crate::keyspace::flush::{ELEMENT, RECOUNT_KEY, split_key};
use crate::table::{Digest, KeyRange, KeyRanges};
use crate::testing::{Harness, fetch, open};

const FAILED: &str = "-ERR the store failed: the test damaged it|";

/// A shard whose table is lost at the places of `string`, `hash`, `neighbour` and `absent`.
struct Damaged {
    h: Harness,
    /// The entries since the last flush.
    journal: Vec<(u64, Vec<u8>)>,
}

impl Damaged {
    fn new() -> Self {
        let mut it = Self { h: Harness::new(1), journal: Vec::new() };
        it.check("MSET string 1 neighbour 2 intact 3", "+OK|");
        it.check("HSET hash a 1 b 2", ":2|");
        it.check("SADD set a b", ":2|");
        it.flush();
        it.restart();
        let place = |key: &str| it.h.db.map().place(key.as_bytes()).hash;
        let lost = ["string", "hash", "neighbour", "absent"].map(place).map(|place| {
            let [from, to] = [place, place + 1].map(|it| it.to_be_bytes().to_vec());
            KeyRange { from, to }
        });
        lost.iter().for_each(|range| it.h.tables[0].damage_range(range.clone()));
        it.h.db.shard(0).set_lost(KeyRanges::from_iter(lost));
        it
    }

    #[track_caller]
    fn check(&mut self, line: &str, reply: &str) {
        self.h.check(line, reply);
        self.keep_entry();
    }

    fn keep_entry(&mut self) {
        self.journal.push((self.h.index - 1, self.h.batches[0].clone()));
    }

    fn flush(&mut self) {
        let flush = self.h.db.shard(0).flush_now(self.h.index - 1, 1);
        self.h.tables[0].apply(&flush);
        self.h.db.shard(0).flushed(flush.mark);
        self.journal.clear();
    }

    /// Replays the journal in a keyspace that knows of no damage.
    fn restart(&mut self) {
        self.h.db = open(&self.h.tables);
        for (index, entry) in &self.journal {
            self.h.db.shard(0).replay(*index, entry).unwrap();
        }
    }

    /// Checks a reply now, after a crash, and after a flush and a restart.
    #[track_caller]
    fn check_lastingly(&mut self, line: &str, reply: &str) {
        for flushes in [false, true, false] {
            self.check(line, reply);
            self.check("GET neighbour", FAILED);
            if flushes {
                self.flush();
            }
            self.restart();
        }
    }

    fn recount(&mut self) {
        assert!(self.h.db.shard(0).begin_recount());
        while self.h.db.shard(0).queued_reads() > 0 {
            fetch(self.h.db.shard(0), 1);
        }
    }
}

#[test]
fn a_lost_key_can_be_replaced_or_deleted() {
    for key in ["string", "hash", "absent"] {
        for (write, done, read, found) in [
            ("SET K new", "+OK|", "GET K", "$3|new|"),
            ("SETEX K 9 new", "+OK|", "TTL K", ":9|"),
            ("MSET intact 4 K new", "+OK|", "MGET intact K", "*2|$1|4|$3|new|"),
            ("DEL K intact", ":2|", "EXISTS K intact", ":0|"),
            ("UNLINK K", ":1|", "TYPE K", "+none|"),
            ("SUNIONSTORE K set", ":2|", "SMEMBERS K", "*2|$1|a|$1|b|"),
            ("RENAME set K", "+OK|", "SMEMBERS K", "*2|$1|a|$1|b|"),
            ("COPY intact K REPLACE", ":1|", "GET K", "$1|3|"),
        ] {
            let mut it = Damaged::new();
            let [write, read] = [write, read].map(|line| line.replace(" K", &format!(" {key}")));
            it.check(&write, done);
            it.check_lastingly(&read, found);
        }
    }
}

#[test]
fn a_lost_key_can_be_restored() {
    let mut it = Damaged::new();
    let reply = it.h.run_args(&[b"DUMP", b"set"]);
    let dump = &reply[reply.iter().position(|it| *it == b'\n').unwrap() + 1..reply.len() - 2];
    assert!(it.h.run_args(&[b"RESTORE", b"hash", b"0", dump]).starts_with(b"-ERR the store"));
    assert_eq!(it.h.run_args(&[b"RESTORE", b"hash", b"0", dump, b"REPLACE"]), b"+OK\r\n");
    it.keep_entry();
    it.check_lastingly("SMEMBERS hash", "*2|$1|a|$1|b|");
}

#[test]
fn a_collection_that_follows_a_deletion_is_readable_though_the_damage_is_forgotten() {
    let mut it = Damaged::new();
    it.check("DEL hash", ":1|");
    it.flush();
    it.restart();
    it.check("HSET hash c 3", ":1|");
    it.check_lastingly("HGETALL hash", "*2|$1|c|$1|3|");
}

#[test]
fn a_write_that_needs_the_old_key_fails() {
    let mut it = Damaged::new();
    for line in [
        "SET string 1 NX",
        "SET string 1 XX",
        "SET string 1 GET",
        "SET string 1 KEEPTTL",
        "MSETNX string 1",
        "GETDEL string",
        "APPEND string 1",
        "INCR string",
        "EXPIRE string 0",
        "HSET hash a 1",
        "RENAME string intact",
        "RENAMENX intact string",
        "SUNIONSTORE set hash",
    ] {
        it.check(line, FAILED);
        assert!(it.h.batches[0].is_empty(), "{line}");
    }
    it.h.db.shard(0).set_lost(KeyRanges::default());
    it.check("SET string 1", FAILED);
    it.check("DEL string", FAILED);
}

#[test]
fn a_rollback_leaves_the_key_lost() {
    let mut it = Damaged::new();
    it.h.run_and_undo(&[&[b"SET", b"string", b"new"], &[b"DEL", b"hash"]]);
    it.check_lastingly("EXISTS string", FAILED);
    it.h.tables[0].heal();
    it.check("GET string", "$1|1|");
    it.check("HLEN hash", ":2|");
    it.check("DBSIZE", ":5|");
}

#[test]
fn a_prepared_transaction_replaces_lost_keys() {
    let mut it = Damaged::new();
    let ids = it.h.prepare(&[&[b"SET", b"string", b"new"], &[b"DEL", b"hash"]]);
    it.keep_entry();
    it.h.settle(&ids, true);
    it.keep_entry();
    it.check_lastingly("MGET string hash", "*2|$3|new|$-1|");
}

#[test]
fn the_count_is_corrected_and_old_elements_are_deleted_once_the_table_is_readable() {
    let mut it = Damaged::new();
    it.check("MSET string new absent new", "+OK|");
    it.check("DEL hash", ":1|");
    it.restart();
    assert!(!it.h.db.shard(0).begin_recount());
    it.flush();
    it.restart();
    it.recount();
    assert!(it.h.db.shard(0).needs_recount() && it.h.db.shard(0).take_damage().is_some());
    it.check("DBSIZE", ":7|");

    it.h.tables[0].heal();
    assert!(it.h.db.shard(0).begin_recount());
    it.check("SET later 1", "+OK|");
    it.recount();
    it.check("DBSIZE", ":6|");
    it.flush();
    it.restart();
    it.check("DBSIZE", ":6|");
    let pairs = it.h.tables[0].pairs();
    let is_element = |key: &[u8]| split_key(key).is_some_and(|(_, tag, _)| tag == ELEMENT);
    assert_eq!(pairs.iter().filter(|(key, _)| is_element(key)).count(), 2);
    assert!(pairs.iter().all(|(key, _)| key != RECOUNT_KEY));
    it.check("SCARD set", ":2|");
}

#[test]
fn a_recount_leaves_the_digest_as_it_is() {
    let mut it = Damaged::new();
    it.check("DEL hash", ":1|");
    it.flush();
    it.h.tables[0].heal();
    let state = |it: &Damaged| {
        let digest = Digest::default().advance(&it.h.tables[0], usize::MAX).unwrap().value();
        (digest, it.h.tables[0].pairs().len())
    };
    let (digest, pairs) = state(&it);
    it.recount();
    it.flush();
    assert_eq!(state(&it), (digest, pairs - 3));
}
