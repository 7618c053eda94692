//! Reads with bounded staleness, checked against the world's clock.
//!
//! Counters only rise, so a value says which writes a read has missed. *Leases* are keys with a short
//! TTL that a client removes shortly before it runs out. If that succeeds, the key never was missing. Every
//! other lease is a hash field. Any command of the table runs on keys that only one connection uses, where a
//! bounded read must equal a linearizable one.

use super::equivalence::any_command::AnyCommand;
use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::chance::{between, one, part, ppm};
use crate::fault::{Fault, Kind, Planned};
use crate::queue::{Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;
use quorate_resp::{Value as Reply, write_request};
use std::collections::{BTreeMap, BTreeSet};

/// From less than a round trip to longer than any fault. 0 is linearizable.
const BOUNDS_MS: [u64; 8] = [0, 30, 60, 150, 500, 2_000, 10_000, 60_000];

/// Prefixes for which reshaping runs create and drop spaces.
const PREFIXES: [&str; 6] = ["register:1", "counter:1", "list", "set:", "expiry:", "outcome"];

/// Enough for most migrations to move one. The first [`Options::keys`] are the busy ones.
const COUNTERS: usize = 24;

/// The interval between new leases.
const LEASE_US: u64 = 150_000;

/// The interval between attempts to create or drop the space.
const RESHAPE_US: u64 = 400_000;

/// The space is created in even phases. In odd ones it is dropped, while a disk may be stalled.
const PHASE_US: u64 = 4 * SECOND;

/// A request, and when it was sent.
pub(super) type Tag = (Request, u64);

pub(super) enum Request {
    Ignored,
    /// Creates or drops a space, which is refused while keys migrate.
    Reshape,
    Bound(u64),
    Increment(Vec<usize>),
    Read(usize),
    ReadMany(Vec<usize>),
    /// A command on the connection's own keys.
    Own,
    BoundedOwn,
    /// The same read without a bound.
    Repeated(Command),
    Grant(usize),
    Extend(usize),
    ReadLease(usize),
}

pub(super) struct Stale {
    options: Options,
    /// Only one client writes, and all bounds are long. Any answer from a leader raises its node's
    /// floor, so only such runs read from replicas that are far behind.
    is_quiet: Option<bool>,
    counters: Vec<Counter>,
    leases: Vec<Lease>,
    next_lease_us: u64,
    next_reshape_us: u64,
    /// The leases to extend, by time.
    extensions: BTreeSet<(u64, usize)>,
    connections: BTreeMap<usize, Connection>,
    any: AnyCommand,
    /// Counts the sets of keys that belong to one connection.
    key_sets: u64,
    /// The counters and values of each committed transaction over two, and of each `MGET`.
    transactions: Vec<[(usize, i64); 2]>,
    snapshots: Vec<Vec<(usize, i64)>>,
    tally: Tally,
}

#[derive(Clone, Default)]
struct Counter {
    /// Increments that were sent and not refused.
    possible: i64,
    acknowledged: Maxima,
    /// Values in any reply, all of which must be committed.
    shown: Maxima,
    /// When the increment to each value was sent, if it was acknowledged.
    sent_us: BTreeMap<i64, u64>,
}

/// The times at which a maximum rose, with its new values.
#[derive(Clone, Default)]
struct Maxima(Vec<(u64, i64)>);

/// When the writes of a lease were acknowledged.
#[derive(Default)]
struct Lease {
    granted_us: Option<u64>,
    extended_us: Option<u64>,
}

/// A connection's bound, and what it has written or seen.
#[derive(Default)]
struct Connection {
    bound_ms: u64,
    counters: [i64; COUNTERS],
    leases: BTreeSet<usize>,
    /// Its own keys, unless a write to them may still execute.
    key_set: Option<u64>,
    bounded_reply: Option<Reply>,
}

impl Maxima {
    fn record(&mut self, now_us: u64, value: i64) {
        if value > self.before(u64::MAX) {
            self.0.push((now_us, value));
        }
    }

    fn before(&self, time_us: u64) -> i64 {
        self.0[..self.0.partition_point(|(at, _)| *at < time_us)].last().map_or(0, |it| it.1)
    }
}

impl Stale {
    pub(super) fn new(options: Options) -> Self {
        Self {
            options,
            is_quiet: None,
            counters: vec![Counter::default(); COUNTERS],
            leases: Vec::new(),
            next_lease_us: 0,
            next_reshape_us: 0,
            extensions: BTreeSet::new(),
            connections: BTreeMap::new(),
            tally: Tally::default(),
            any: AnyCommand::default(),
            key_sets: 0,
            transactions: Vec::new(),
            snapshots: Vec::new(),
        }
    }

    fn draw_counter(&self, prng: &mut Prng) -> usize {
        let busy_ppm = if self.is_quiet == Some(true) { 0 } else { 800_000 };
        let among = if ppm(prng, busy_ppm) { self.options.keys.min(COUNTERS) } else { COUNTERS };
        prng.below(among as u64) as usize
    }

    fn increment(&mut self, keys: Vec<usize>, now_us: u64, requests: &mut Requests<'_, Tag>) {
        keys.iter().for_each(|n| self.counters[*n].possible += 1);
        if let [n] = keys[..] {
            return requests
                .send(&command!["INCR", counter(n)], (Request::Increment(keys), now_us));
        }
        requests.send(&command!["MULTI"], (Request::Ignored, now_us));
        for n in &keys {
            requests.send(&command!["INCR", counter(*n)], (Request::Ignored, now_us));
        }
        requests.send(&command!["EXEC"], (Request::Increment(keys), now_us));
    }

    fn write_leases(&mut self, now_us: u64, prng: &mut Prng, requests: &mut Requests<'_, Tag>) {
        while let Some(&(_, n)) = self.extensions.first().filter(|(at, _)| *at <= now_us) {
            self.extensions.pop_first();
            let extend = match prng.below(2) {
                _ if n % 2 == 1 => command!["HPERSIST", lease(n), "FIELDS", 1, "f"],
                0 => command!["PERSIST", lease(n)],
                _ => command!["EXPIRE", lease(n), 1_000_000_000],
            };
            requests.send(&extend, (Request::Extend(n), now_us));
        }
        if now_us >= self.next_lease_us {
            let (n, ttl_ms) = (self.leases.len(), between(prng, 200, 1_000));
            self.leases.push(Lease::default());
            self.next_lease_us = now_us + LEASE_US;
            self.extensions.insert((now_us + ttl_ms * between(prng, 600, 1_000), n));
            let grant = match n % 2 {
                0 => command!["SET", lease(n), 1, "PX", ttl_ms],
                _ => command!["HSETEX", lease(n), "PX", ttl_ms, "FIELDS", 1, "f", 1],
            };
            requests.send(&grant, (Request::Grant(n), now_us));
        }
    }

    /// Sends commands from the whole table, up to a read that it repeats without a bound.
    fn use_own_keys(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        self.key_sets += 1;
        let set = *self.connections.entry(client).or_default().key_set.get_or_insert(self.key_sets);
        let (prefix, mut send) =
            (format!("own:{set}:"), |command: &Command, tag| requests.send(command, (tag, now_us)));
        send(&command!["SELECT", set % 2], Request::Own);
        let read = loop {
            match self.any.draw(prng, &prefix) {
                drawn if drawn.is_repeatable => break drawn.command,
                drawn if drawn.has_keys && ppm(prng, 700_000) => send(&drawn.command, Request::Own),
                drawn => send(&drawn.in_script(&prefix), Request::Own),
            }
        };
        let bound_ms = one(prng, &BOUNDS_MS);
        send(&read, Request::BoundedOwn);
        send(&command!["QUORATE", "STALE", 0], Request::Bound(0));
        send(&read, Request::Repeated(read.clone()));
        send(&command!["QUORATE", "STALE", bound_ms], Request::Bound(bound_ms));
        send(&command!["SELECT", 0], Request::Ignored);
    }

    /// Checks that each `MGET` has shown the state of one moment.
    fn check_snapshots(&self) -> Result<(), String> {
        let mut written_with = BTreeMap::<_, Vec<_>>::new();
        for [a, b] in self.transactions.iter().flat_map(|&[a, b]| [[a, b], [b, a]]) {
            written_with.entry((a.0, b.0)).or_default().push((a.1, b.1));
        }
        for shown in &self.snapshots {
            for &(a, of_a) in shown {
                for &(b, of_b) in shown {
                    let is_torn = written_with
                        .get(&(a, b))
                        .into_iter()
                        .flatten()
                        .any(|it| it.0 <= of_a && it.1 > of_b);
                    let is_late = self.counters[a]
                        .sent_us
                        .get(&of_a)
                        .is_some_and(|sent| self.counters[b].acknowledged.before(*sent) > of_b);
                    if is_torn || is_late {
                        let what = if is_torn {
                            "part of a transaction"
                        } else {
                            "a write without an earlier one"
                        };
                        return Err(format!(
                            "MGET showed {what}: {} at {of_a}, {} at {of_b}",
                            counter(a),
                            counter(b)
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the value that a read or an increment found in a counter.
    fn check(
        &mut self,
        client: usize,
        n: usize,
        found: i64,
        sent_us: u64,
        bound_ms: u64,
    ) -> Result<(), String> {
        let (state, own) =
            (&self.counters[n], self.connections.entry(client).or_default().counters[n]);
        let due = state.acknowledged.before(sent_us.saturating_sub(1_000 * bound_ms));
        let shown = state.shown.before(sent_us);
        let why = if found < own {
            format!("the connection had written or seen {own}")
        } else if found < due {
            format!("{due} was acknowledged more than {bound_ms} ms earlier")
        } else if bound_ms == 0 && found < shown {
            format!("an earlier read had returned {shown}")
        } else if found > state.possible {
            format!("at most {} increments can have executed", state.possible)
        } else {
            return Ok(());
        };
        Err(format!("a request sent at {sent_us} µs found {} at {found}, but {why}", counter(n)))
    }

    fn record(&mut self, client: usize, n: usize, value: i64, now_us: u64) {
        self.counters[n].shown.record(now_us, value);
        self.connections.entry(client).or_default().counters[n] = value;
    }

    fn on_result(
        &mut self,
        client: usize,
        (request, sent_us): Tag,
        reply: Reply,
        now_us: u64,
    ) -> Result<(), String> {
        let connection = self.connections.entry(client).or_default();
        let bound_ms = connection.bound_ms;
        match request {
            Request::Ignored | Request::Reshape | Request::Own => {}
            Request::BoundedOwn => connection.bounded_reply = Some(reply),
            Request::Repeated(read) => {
                if let Some(bounded) = connection.bounded_reply.take()
                    && connection.key_set.is_some()
                    && bounded != reply
                {
                    return Err(format!(
                        "{} replied {bounded:?} with a bound, and {reply:?} without",
                        read.join(&b' ').escape_ascii()
                    ));
                }
            }
            Request::ReadMany(keys) => {
                let Reply::Array(values) = &reply else {
                    return Err(format!("MGET replied {reply:?}"));
                };
                let values: Vec<_> = values.iter().map(number).collect::<Result<_, _>>()?;
                let shown = Vec::from_iter(keys.into_iter().zip(values));
                for &(n, value) in &shown {
                    self.check(client, n, value, sent_us, bound_ms)?;
                    self.record(client, n, value, now_us);
                }
                self.snapshots.push(shown);
            }
            Request::Bound(ms) => connection.bound_ms = ms,
            Request::Read(n) => {
                let value = number(&reply)?;
                self.check(client, n, value, sent_us, bound_ms)?;
                self.record(client, n, value, now_us);
            }
            Request::Increment(keys) => {
                let replies = if let Reply::Array(all) = reply { all } else { vec![reply] };
                let mut written = Vec::new();
                for (n, reply) in keys.into_iter().zip(replies) {
                    // A command of a transaction can fail alone, on a damaged table.
                    if Answer::from(reply.clone()) == Answer::Refused {
                        continue;
                    }
                    let value = number(&reply)?;
                    self.check(client, n, value - 1, sent_us, 0)?;
                    self.record(client, n, value, now_us);
                    self.counters[n].acknowledged.record(now_us, value);
                    self.counters[n].sent_us.insert(value, sent_us);
                    written.push((n, value));
                }
                self.transactions.extend(<[_; 2]>::try_from(written));
            }
            Request::Grant(n) => {
                self.leases[n].granted_us = Some(now_us);
                connection.leases.insert(n);
            }
            Request::Extend(n) => {
                self.leases[n].extended_us = (number(&reply)? == 1).then_some(now_us);
            }
            Request::ReadLease(n) if number(&reply)? == 1 => {
                connection.leases.insert(n);
            }
            Request::ReadLease(n) => {
                let Lease { granted_us, extended_us } = self.leases[n];
                let is_known = connection.leases.contains(&n)
                    || granted_us.is_some_and(|at| at + 1_000 * bound_ms < sent_us);
                if is_known && extended_us.is_some_and(|at| at < sent_us) {
                    return Err(format!("{} is missing although its TTL was extended", lease(n)));
                }
            }
        }
        Ok(())
    }
}

impl Play for Stale {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "stale"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        let quiet_ppm = if self.options.reshapes_until_us > 0 { 500_000 } else { 100_000 };
        let is_quiet = *self.is_quiet.get_or_insert_with(|| ppm(prng, quiet_ppm));
        // Local reads are so fast that they would otherwise dominate the run's cost.
        requests.pause_us += 3_000;
        if ppm(prng, 4_000) {
            // Clients must also reach the nodes that join later.
            return requests.send(&command!["QUIT"], (Request::Ignored, now_us));
        }
        let is_linearizable = self.connections.entry(client).or_default().bound_ms == 0;
        if is_linearizable && (is_quiet || ppm(prng, 300_000)) || ppm(prng, 20_000) {
            let ms = if is_quiet { 60_000 } else { one(prng, &BOUNDS_MS) };
            requests.send(&command!["QUORATE", "STALE", ms], (Request::Bound(ms), now_us));
        }
        if client == 0 && (self.next_reshape_us..self.options.reshapes_until_us).contains(&now_us) {
            // Dropping a space moves keys into shards that are already being read.
            self.next_reshape_us = now_us + RESHAPE_US;
            let change = match now_us.saturating_sub(RESHAPE_US) / PHASE_US % 2 {
                0 => command![
                    "QUORATE",
                    "SPACE",
                    "CREATE",
                    "stale",
                    "PREFIX",
                    "set:stale",
                    "SHARDS",
                    1
                ],
                _ => command!["QUORATE", "SPACE", "DROP", "stale", "KEEP"],
            };
            return requests.send(&change, (Request::Reshape, now_us));
        }
        let writes = client == 0 || !is_quiet && client.is_multiple_of(3);
        if writes && !is_quiet && ppm(prng, 150_000) {
            return self.use_own_keys(client, now_us, prng, requests);
        }
        if writes && !is_quiet {
            self.write_leases(now_us, prng, requests);
        }
        for _ in 0..between(prng, 1, self.options.pipeline_max) {
            let n = self.draw_counter(prng);
            match prng.below(10) {
                0..3 if writes => self.increment(vec![n], now_us, requests),
                3 if writes && !is_quiet => {
                    let keys = vec![n, self.draw_counter(prng)];
                    self.increment(keys, now_us, requests);
                }
                4 => {
                    let keys =
                        vec![n, self.draw_counter(prng), prng.below(COUNTERS as u64) as usize];
                    let read =
                        command!["MGET", counter(keys[0]), counter(keys[1]), counter(keys[2])];
                    requests.send(&read, (Request::ReadMany(keys), now_us));
                }
                7.. if !self.leases.is_empty() => {
                    let n = self.leases.len().saturating_sub(between(prng, 1, 8) as usize);
                    let read = match n % 2 {
                        0 => command![one(prng, &["GET", "EXISTS", "STRLEN"]), lease(n)],
                        _ => command![one(prng, &["HGET", "HEXISTS", "HMGET"]), lease(n), "f"],
                    };
                    requests.send(&read, (Request::ReadLease(n), now_us));
                }
                _ => requests.send(&command!["GET", counter(n)], (Request::Read(n), now_us)),
            }
        }
    }

    fn hear(&mut self, client: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        match Answer::from(reply) {
            _ if matches!(tag.0, Request::Reshape) => {}
            // Drawn commands may be invalid, and a static cluster has no databases.
            answer @ (Answer::Wrong(_) | Answer::Refused | Answer::Unknown(_))
                if matches!(tag.0, Request::Own | Request::BoundedOwn | Request::Repeated(_)) =>
            {
                let connection = self.connections.entry(client).or_default();
                connection.bounded_reply = None;
                connection.key_set.take_if(|_| matches!(answer, Answer::Unknown(_)));
            }
            Answer::Wrong(text) => return Err(format!("unexpected error {text}")),
            _ if matches!(tag.0, Request::Ignored) => {}
            Answer::Executed(reply) => {
                self.tally.acknowledged += 1;
                return self.on_result(client, tag, reply, now_us);
            }
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Refused => {
                self.tally.refused += 1;
                if let Request::Increment(keys) = tag.0 {
                    keys.into_iter().for_each(|n| self.counters[n].possible -= 1);
                }
            }
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, lost: Vec<Tag>) {
        self.tally.unknown += lost.len() as u64;
        self.connections.remove(&client);
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        let request = |n| {
            let mut bytes = Vec::new();
            write_request(&mut bytes, &["GET", &counter(n)]);
            bytes
        };
        (0..COUNTERS).map(request).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        self.check_snapshots().map_err(|why| Violation::new(format!("stale: {why}")))?;
        self.tally.keys = (COUNTERS + self.leases.len()) as u64;
        for (n, request) in self.final_requests().iter().enumerate() {
            number(&view.answer(n, request)?)
                .and_then(|value| self.check(self.options.clients, n, value, view.began_us, 0))
                .map_err(|why| Violation::new(format!("stale: at the end: {why}")))?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}

/// Stalls one disk after another, if disks may fail. Such a node still gets answers and cluster maps
/// while its replicas fall behind.
pub(crate) fn add_stalls(seed: u64, shape: &Shape, end: Micros, faults: &mut Vec<Planned>) {
    let (mut prng, mut at) = (part(seed, 144), PHASE_US);
    while at < end && shape.kinds.contains(&Kind::Disk) {
        let node = prng.below(shape.nodes as u64) as usize;
        let for_us = between(&mut prng, 3 * SECOND, PHASE_US);
        faults.push(Planned { at, fault: Fault::DiskStall { node, for_us } });
        at += 2 * PHASE_US;
    }
    faults.sort_by_key(|planned| planned.at);
}

fn counter(n: usize) -> String {
    format!("{}stale:{n}", PREFIXES[n % PREFIXES.len()])
}

fn lease(n: usize) -> String {
    format!("expiry:lease:{n}")
}

/// A missing key counts as 0.
fn number(reply: &Reply) -> Result<i64, String> {
    let number = match reply {
        Reply::Null => Some(0),
        Reply::Array(one) if one.len() == 1 => return number(&one[0]),
        Reply::Int(number) => Some(*number),
        Reply::Bulk(text) => String::from_utf8_lossy(text).parse().ok(),
        _ => None,
    };
    number.ok_or_else(|| format!("unexpected reply {reply:?}"))
}
