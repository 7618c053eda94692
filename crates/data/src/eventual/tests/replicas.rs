//! Simulates replicas with real keyspaces and commands. They execute, exchange delayed batches,
//! flush, crash and compact, and must match the model after every step.

use super::super::{Arrival, Batch, Comparison, Dot, Eventual, ReplicaId, VersionVector};
use super::commands::{Mix, intents, random};
use super::model::{Done, Intent, Part, View, Views, view, views};
use crate::keyspace::Keyspace;
use crate::table::Flush;
use crate::testing::{Harness, KeyDump, dump, open};
use crate::value::entry::Kind;
use quorate_base::{Millis, Prng};
use std::collections::BTreeMap;

/// Planted bugs that the model must find.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Bug {
    None,
    /// Batches are merged out of causal order.
    IgnoresOrder,
    /// Compaction ignores one replica.
    CompactsWithoutOne,
    /// A replica's version vector is trusted before its batches arrive.
    HearsEarly,
    /// Adding an existing member logs nothing.
    ForgetsRepetitions,
    /// Expired keys are removed by the local clock alone.
    ExpiresEarly,
    /// A crash loses the CRDT state.
    ForgetsOnCrash,
}

pub(super) struct Replica {
    pub(super) harness: Harness,
    me: ReplicaId,
    count: u64,
    /// Its log: its own batches and those of others. The first is at index 1.
    log: Vec<Vec<u8>>,
}

impl Replica {
    pub(super) fn new(me: ReplicaId, count: u64) -> Self {
        let mut harness = Harness::new(1);
        harness.now = 1000;
        let mut replica = Self { harness, me, count, log: Vec::new() };
        replica.begin();
        replica
    }

    /// Starts with the full roster.
    fn begin(&mut self) {
        let (me, replicas) = (self.me, Vec::from_iter(0..self.count as ReplicaId));
        self.keyspace().become_eventual(me);
        self.eventual().roster.follow(1, &replicas, &[]);
        self.keyspace().begin_eventual_batch(0);
    }

    pub(super) fn keyspace(&mut self) -> &mut Keyspace {
        self.harness.db.shard(0)
    }

    pub(super) fn eventual(&mut self) -> &mut Eventual {
        self.keyspace().eventual.as_mut().expect("the shard is eventual")
    }

    /// Executes commands as one transaction, optionally rolled back. Returns the batch to send.
    pub(super) fn execute(&mut self, lines: &[&str], is_undone: bool) -> Option<Vec<u8>> {
        let words: Vec<Vec<&[u8]>> =
            lines.iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
        let words: Vec<&[&[u8]]> = words.iter().map(Vec::as_slice).collect();
        if is_undone {
            self.harness.run_and_undo(&words);
        } else {
            self.harness.run_transaction(&words);
        }
        self.take_batch()
    }

    /// Makes a statement.
    pub(super) fn acknowledge(&mut self) -> Vec<u8> {
        self.harness.change(0, Keyspace::acknowledge);
        self.take_batch().expect("that is a batch of its own")
    }

    pub(super) fn take_batch(&mut self) -> Option<Vec<u8>> {
        let batch = std::mem::take(&mut self.harness.batches[0]);
        self.log.push(batch.clone());
        (!batch.is_empty()).then_some(batch)
    }

    /// Merges a batch if it is next in causal order.
    pub(super) fn receive(&mut self, batch: &[u8]) -> bool {
        let arrival = self.keyspace().arrival(batch).expect("it can be read");
        if arrival == Arrival::Next {
            self.merge(batch);
        }
        arrival == Arrival::Next
    }

    fn merge(&mut self, batch: &[u8]) {
        let index = self.harness.index;
        self.keyspace().replay(index, batch).expect("it can be merged");
        assert!(self.keyspace().take_batch().is_empty(), "merging records nothing");
        self.harness.index += 1;
        self.log.push(batch.to_vec());
    }

    /// Adopts a batch of a former replica; the batch to send.
    pub(super) fn adopt(&mut self, batch: &[u8]) -> Option<Vec<u8>> {
        let (index, now) = (self.harness.index, self.harness.now);
        let own = self.keyspace().adopt_batch(index, now, batch).expect("it can be adopted")?;
        self.harness.index += 1;
        self.log.push(own.clone());
        Some(own)
    }

    fn merge_too_early(&mut self, payload: &[u8]) {
        let index = self.harness.index;
        let mut eventual = self.keyspace().eventual.take().expect("the shard is eventual");
        let batch = Batch::parse(payload).expect("it can be read");
        self.keyspace().merge_next(index, &mut eventual, &batch).expect("it can be merged");
        self.keyspace().eventual = Some(eventual);
        self.harness.index += 1;
        self.log.push(payload.to_vec());
    }

    /// Writes all changes to the table, and forgets what is in memory.
    pub(super) fn flush(&mut self) -> Flush {
        let applied = self.harness.index - 1;
        let flush = self.keyspace().flush_now(applied, 1);
        self.harness.tables[0].apply(&flush);
        self.keyspace().flushed(flush.mark);
        self.keyspace().unload();
        flush
    }

    /// Restarts from the table and the log.
    pub(super) fn crash(&mut self) {
        self.harness.db = open(&self.harness.tables);
        let log = std::mem::take(&mut self.log);
        self.keyspace().load_requests().expect("the table can be read");
        self.begin();
        let keyspace = self.keyspace();
        let applied = keyspace.durable().applied as usize;
        for (at, batch) in log.iter().enumerate().skip(applied) {
            keyspace.replay(at as u64 + 1, batch).expect("a batch can be merged again");
        }
        self.log = log;
    }

    /// Returns all keys, including expired ones.
    pub(super) fn views(&mut self) -> Views {
        let entries = dump(self.keyspace()).entries;
        entries.iter().map(|entry| (text(&entry.key), view_of(entry))).collect()
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn view_of(entry: &KeyDump) -> View {
    let mut values: BTreeMap<String, Vec<u8>> = match (&entry.string, entry.kind) {
        (Some((value, _)), _) => [(String::new(), value.clone())].into(),
        (None, Kind::List) => entry.elements.iter().map(|(_, e)| (text(e), Vec::new())).collect(),
        _ => entry.elements.iter().map(|(sub, val)| (text(sub), val.clone())).collect(),
    };
    if entry.kind == Kind::Zset {
        let members = entry.elements.iter().filter(|(sub, _)| sub[0] == b'm');
        values = members.map(|(sub, val)| (text(&sub[1..]), val.clone())).collect();
        assert_eq!(2 * values.len(), entry.elements.len(), "each member has a place in the order");
    }
    View { kind: entry.kind, expiry: entry.expiry, values }
}

/// The keys of all lists, with positions and elements.
type Lists = BTreeMap<Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>>;

/// The phase after all batches are delivered.
const AT_REST: &str = "at rest";

/// What happened in a history.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) wrong: Option<String>,
    pub(super) commands: usize,
    /// What happened, step by step, if that was wanted.
    pub(super) trace: Vec<String>,
}

struct World {
    prng: Prng,
    mix: Mix,
    bug: Bug,
    replicas: Vec<Replica>,
    /// The batches of each author.
    sent: Vec<Vec<Vec<u8>>>,
    /// The author's wall-clock time for each batch.
    clocks: Vec<(Dot, Millis)>,
    done: Vec<Done>,
    /// What one command pushed to a list.
    runs: Vec<Vec<String>>,
    next: usize,
    traces: bool,
    outcome: Outcome,
}

/// Runs the history that follows from `seed`.
pub(super) fn run(seed: u64, mix: Mix, bug: Bug, traces: bool) -> Outcome {
    let mut prng = Prng::new(seed);
    let count = 2 + prng.below(3);
    let steps = 15 + prng.below(60);
    let mut world = World {
        prng,
        mix,
        bug,
        replicas: (0..count).map(|me| Replica::new(me as ReplicaId, count)).collect(),
        sent: vec![Vec::new(); count as usize],
        clocks: Vec::new(),
        done: Vec::new(),
        runs: Vec::new(),
        next: 0,
        traces,
        outcome: Outcome::default(),
    };
    // Some clocks are so far ahead that the others do not follow them.
    if seed % 5 == 4 {
        world.replicas[1].harness.now += 3_600_000;
    }
    for _ in 0..steps {
        world.step();
    }
    if world.outcome.wrong.is_none() {
        world.come_to_rest();
    }
    world.outcome
}

impl World {
    fn step(&mut self) {
        let me = self.prng.below(self.replicas.len() as u64) as usize;
        self.replicas[me].harness.now += self.prng.below(6);
        match self.prng.below(16) {
            0 | 1 => {
                self.trace(|| format!("{me} flushes"));
                self.replicas[me].flush();
            }
            2 => {
                self.trace(|| format!("{me} crashes"));
                self.replicas[me].crash();
                if self.bug == Bug::ForgetsOnCrash {
                    self.replicas[me].eventual().histories = Default::default();
                }
            }
            _ => {}
        }
        match self.prng.below(100) {
            0..45 => self.execute(me),
            45..82 => {
                let from = self.prng.below(self.replicas.len() as u64) as usize;
                self.deliver(from, me);
            }
            82..87 => self.expire(me),
            87..92 => {
                let batch = self.replicas[me].acknowledge();
                self.send(me, batch);
            }
            _ => self.compact(me),
        }
        self.check(me, "on the way");
        self.compare(me);
    }

    /// Checks that digests never report a false divergence.
    fn compare(&mut self, me: usize) {
        let digests =
            self.replicas[0].keyspace().digests(0, 0, 100).expect("the table can be read");
        if self.replicas[me].keyspace().compare(&digests) == Ok(Comparison::Different) {
            self.fail(&format!("the digests of replica {me} and replica 0 differ"));
        }
    }

    /// Executes a command, a transaction, or a script that is rolled back.
    fn execute(&mut self, me: usize) {
        let count = 1 + self.prng.below(5).saturating_sub(2);
        let lines: Vec<String> = (0..count).map(|_| self.draw()).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let is_undone = self.prng.below(12) == 0;
        let now = self.replicas[me].harness.now;
        self.outcome.commands += lines.len();
        let context = self.replicas[me].eventual().seen().clone();
        if self.bug == Bug::ForgetsRepetitions && lines.iter().all(|line| self.repeats(me, line)) {
            // As if it had recorded nothing.
            let batch = self.replicas[me].acknowledge();
            let dot = self.send(me, batch);
            return self.note(&lines, dot, &context, now);
        }
        let batch = self.replicas[me].execute(&lines, is_undone);
        self.trace(|| format!("{me} at {now}, undone: {is_undone}: {lines:?}"));
        if is_undone {
            let recorded = batch.is_some();
            if recorded {
                self.fail("a rolled-back script produced a batch");
            }
        } else if let Some(batch) = batch {
            let dot = self.send(me, batch);
            self.note(&lines, dot, &context, now);
        }
    }

    fn draw(&mut self) -> String {
        loop {
            let line = random(&mut self.prng, self.mix, &mut self.next);
            // Only these commands expose the bug.
            if self.bug != Bug::ForgetsRepetitions || ["SADD", "SREM"].contains(&&line[..4]) {
                return line;
            }
        }
    }

    fn repeats(&mut self, me: usize, line: &str) -> bool {
        let words: Vec<&str> = line.split(' ').collect();
        let view = self.replicas[me].views().remove(*words.get(1).unwrap_or(&""));
        words[0] == "SADD"
            && view.is_some_and(|view| {
                view.expiry.is_none() && words[2..].iter().all(|it| view.values.contains_key(*it))
            })
    }

    /// Adds the commands' intents to the model.
    fn note(&mut self, lines: &[&str], dot: Dot, context: &VersionVector, now: Millis) {
        if self.mix == Mix::Every {
            return;
        }
        for line in lines {
            let seen: Vec<&Done> =
                self.done.iter().filter(|it| it.dot == dot || context.has(it.dot)).collect();
            let intents = intents(line, |key| view(&seen, key), now);
            if line.contains("PUSH") && !intents.is_empty() {
                let mut run: Vec<String> = line.split(' ').skip(2).map(str::to_owned).collect();
                if line.starts_with('L') {
                    run.reverse();
                }
                self.runs.push(run);
            }
            for (key, part, intent) in intents {
                let number = self.done.len();
                let (depth, context) = (self.last_batch(dot).depth, context.clone());
                self.done.push(Done { dot, depth, number, context, key, part, intent });
            }
        }
    }

    /// The last batch of its author.
    fn last_batch(&self, dot: Dot) -> Batch<'_> {
        Batch::own(self.sent[usize::from(dot.replica)].last().expect("it was sent"))
    }

    fn send(&mut self, me: usize, batch: Vec<u8>) -> Dot {
        let dot = Batch::own(&batch).dot;
        self.clocks.push((dot, self.replicas[me].harness.now));
        self.sent[me].push(batch);
        dot
    }

    /// Delivers the next batch of replica `from` to replica `me`.
    fn deliver(&mut self, from: usize, me: usize) -> bool {
        if from == me {
            return false;
        }
        let seen = self.replicas[me].eventual().seen().clone();
        let dot_of = |batch: &Vec<u8>| Batch::own(batch).dot;
        let Some(batch) = self.sent[from].iter().find(|batch| !seen.has(dot_of(batch))) else {
            return false;
        };
        let merged = if self.bug == Bug::IgnoresOrder {
            self.replicas[me].merge_too_early(batch);
            true
        } else {
            self.replicas[me].receive(batch)
        };
        let dot = dot_of(batch);
        self.trace(|| format!("{me} gets {dot:?}: {merged}"));
        merged
    }

    /// Removes expired keys, which only the primary may do.
    fn expire(&mut self, me: usize) {
        let replica = &mut self.replicas[me];
        let (context, now) = (replica.eventual().seen().clone(), replica.harness.now);
        let known = |id: usize| {
            let of_replica =
                |(dot, _): &&(Dot, Millis)| dot.replica == id as ReplicaId && context.has(*dot);
            self.clocks.iter().filter(of_replica).map(|(_, now)| *now).max().unwrap_or(0)
        };
        let passed = (1..self.sent.len()).map(known).fold(now, Millis::min);
        if self.bug == Bug::ExpiresEarly {
            replica.eventual().roster.replicas.iter_mut().for_each(|replica| replica.now = now);
        }
        let views = replica.views();
        let due = views.iter().filter(|(_, view)| view.expiry.is_some_and(|at| at <= passed));
        let due: Vec<&String> = due.map(|(key, _)| key).filter(|_| me == 0).collect();
        replica.harness.expire_due(0, 1000);
        let batch = replica.take_batch();
        self.trace(|| format!("{me} removes {due:?}"));
        if let Some(batch) = batch {
            let dot = self.send(me, batch);
            for key in due {
                let (number, context, key) = (self.done.len(), context.clone(), key.clone());
                let (part, intent) = (Part::All, Intent::Remove);
                let depth = self.last_batch(dot).depth;
                self.done.push(Done { dot, depth, number, context, key, part, intent });
            }
        }
    }

    fn compact(&mut self, me: usize) {
        if self.bug == Bug::HearsEarly {
            let from = self.prng.below(self.replicas.len() as u64) as usize;
            let seen = self.replicas[from].eventual().seen().clone();
            let replicas = &mut self.replicas[me].eventual().roster.replicas;
            let known = replicas.iter_mut().find(|replica| replica.id == from as ReplicaId);
            known.expect("it knows all").seen = seen;
        }
        let eventual = self.replicas[me].eventual();
        if self.bug == Bug::CompactsWithoutOne {
            let seen = eventual.seen().clone();
            eventual.roster.replicas.last_mut().expect("there are others").seen = seen;
        }
        self.replicas[me].keyspace().compact_stable(usize::MAX);
        self.trace(|| format!("{me} compacts"));
    }

    /// Delivers all batches and statements, then checks convergence.
    fn come_to_rest(&mut self) {
        let count = self.replicas.len();
        for round in 0..3 {
            while (0..count * count)
                .fold(false, |any, at| self.deliver(at % count, at / count) | any)
            {}
            for me in 0..count {
                self.compact(me);
                if round < 2 {
                    let batch = self.replicas[me].acknowledge();
                    self.send(me, batch);
                }
            }
        }
        let mut lists: Vec<Lists> = Vec::new();
        for me in 0..count {
            self.check(me, AT_REST);
            let left = self.replicas[me].eventual().uncompacted_keys();
            if left > 0 {
                self.fail(&format!("replica {me} has {left} uncompacted keys at rest"));
            }
            let kept = self.replicas[me].eventual().backlog().changes();
            if kept > 0 {
                self.fail(&format!("replica {me} has {kept} changes in its backlog at rest"));
            }
            let entries = dump(self.replicas[me].keyspace()).entries.into_iter();
            let of_replica = entries.filter(|entry| entry.kind == Kind::List);
            lists.push(of_replica.map(|entry| (entry.key, entry.elements)).collect());
        }
        if lists.iter().any(|list| *list != lists[0]) {
            self.fail("list orders differ");
        }
        self.check_runs(&lists[0]);
    }

    /// Checks that the elements of one push stay adjacent.
    fn check_runs(&mut self, lists: &Lists) {
        let pushed: Vec<String> = self.runs.iter().flatten().cloned().collect();
        for elements in lists.values() {
            // Others were inserted, maybe in between.
            let order: Vec<String> = elements.iter().map(|(_, element)| text(element)).collect();
            let order: Vec<&String> = order.iter().filter(|it| pushed.contains(it)).collect();
            for run in &self.runs {
                let left: Vec<&String> = run.iter().filter(|it| order.contains(it)).collect();
                if !left.is_empty() && !order.windows(left.len()).any(|part| part == left) {
                    let what = format!("{run:?} is torn in {order:?}");
                    return self.fail(&what);
                }
            }
        }
    }

    fn check(&mut self, me: usize, when: &str) {
        let seen = self.replicas[me].eventual().seen().clone();
        let known: Vec<&Done> = self.done.iter().filter(|it| seen.has(it.dot)).collect();
        let found = self.replicas[me].views();
        let wanted = match self.mix {
            Mix::Every if when == AT_REST => self.replicas[0].views(),
            Mix::Every => return,
            Mix::SeparateKeys | Mix::SharedKeys => views(&known),
        };
        if found != wanted {
            let keys = found.keys().chain(wanted.keys());
            let key = keys.into_iter().find(|key| found.get(*key) != wanted.get(*key));
            let key = key.expect("they differ in a key");
            let of_key: Vec<&&Done> = known.iter().filter(|it| it.key == *key).collect();
            let (found, wanted) = (found.get(key), view(&known, key));
            let what = format!(
                "{when}, replica {me} has at {key}\n  {found:?}\nexpected\n  \
                 {wanted:?}\nfrom\n  {of_key:?}"
            );
            self.fail(&what);
        }
    }

    /// Notes what went wrong first.
    fn fail(&mut self, what: &str) {
        self.trace(|| what.to_owned());
        self.outcome.wrong.get_or_insert_with(|| what.to_owned());
    }

    fn trace(&mut self, what: impl FnOnce() -> String) {
        if self.traces {
            self.outcome.trace.push(what());
        }
    }
}
