//! The `failover` family: write downtime after the leader is killed, and whether any acknowledged
//! write is lost.
//!
//! ```text
//!   load ──────┬─────────────── 3 s and more ──────────────┬──── 2 s ────┬── stop, catch up
//!           kill -9 the                                 start it      end
//!           node that leads most
//! ```
//!
//! The keyspace is divided into [`RANGES`] equal slot ranges, the shards of Quorate's default
//! space; etcd, which has no shards, gets the same keys. A range's *gap* is the longest time
//! between two acknowledgements in it. Each range has a dedicated client on each node, so a
//! leaderless range does not block writes to the others.
//!
//! A client that is refused, or has no answer within [`GIVE_UP`], goes to the next node with a
//! new connection. It returns to its own when the next load starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::task::LocalSet;

use super::cluster::competitor;
use super::families::Plan;
use super::nodes::{Cluster, NODES, Product};
use super::report::{Cell, Goal, Metric, Section, grouped};
use super::session::{Failure, Protocol, Session, runtime};
use super::stats::{Better, order};
use crate::Outcome;

/// Slot ranges: the number of shards in Quorate's default space.
pub(crate) const RANGES: usize = 16;
const SLOTS: u16 = 16_384;
/// Kills per system.
const KILLS: usize = 10;
const QUICK_KILLS: usize = 2;
/// How long writes go on before the kill.
const BEFORE: Duration = Duration::from_secs(1);
/// The minimum downtime of a killed node, and the timeout for all ranges to recover.
const AWAY: Duration = Duration::from_secs(3);
const AWAY_MAX: Duration = Duration::from_secs(60);
/// How long writes continue after the node restarts.
const BACK: Duration = Duration::from_secs(2);
/// How long a client waits for an answer.
const GIVE_UP: Duration = Duration::from_millis(250);
/// A client's pause after a reply, and before it tries the next node.
const REST: Duration = Duration::from_millis(10);
/// Attempts per read in the final check.
const CHECK_TRIES: usize = 50;
/// The target for the longest gap.
const WANTED_MS: f64 = 600.0;

/// Kills leaders under load.
pub(crate) fn failover(plan: &Plan<'_>) -> Outcome<Section> {
    let kills = if plan.divide > 1 { QUICK_KILLS } else { KILLS };
    let mut trials = Vec::new();
    for product in Product::all(plan.programs) {
        plan.progress("failover", &format!("starting {}", product.name()));
        let cluster = Cluster::start(product, plan.run_directory, None)?;
        trials.push(Trial { cluster, gaps: Vec::new(), histories: Vec::new(), failed: None });
    }
    for round in 0..kills {
        for place in order(round, trials.len()) {
            let trial = &mut trials[place];
            if trial.failed.is_some() {
                continue;
            }
            let name = trial.cluster.product.name();
            match trial.kill_once(round) {
                Ok(gaps) => {
                    let text = format!(
                        "kill {}/{kills}: {name}: worst shard {:.0} ms, all {:.0} ms, return \
                         {:.0} ms",
                        round + 1,
                        gaps[0],
                        gaps[2],
                        gaps[3]
                    );
                    plan.progress("failover", &text);
                    trial.gaps.push(Some(gaps));
                }
                Err(reason) => {
                    plan.progress("failover", &format!("{name}: {reason}"));
                    trial.failed = Some(format!("stopped measuring {name}: {reason}"));
                }
            }
        }
    }
    let mut notes = Vec::new();
    for trial in &trials {
        plan.progress("failover", &format!("reading back {}", trial.cluster.product.name()));
        notes.extend(trial.failed.clone());
        notes.push(trial.verdict()?);
    }
    let metric = |name, compared| Metric { name, better: Better::Lower, decimals: 0, compared };
    Ok(Section {
        id: "failover",
        title: "Failover",
        method: method(kills),
        metrics: vec![
            metric("worst shard without writes ms", true),
            metric("median shard without writes ms", false),
            metric("no write anywhere ms", true),
            metric("worst shard when it returns ms", false),
        ],
        systems: trials.iter().map(|trial| competitor(trial.cluster.product)).collect(),
        pairs: Vec::new(),
        cells: vec![Cell {
            work: "kill -9 of the leader".into(),
            values: trials.into_iter().map(|trial| trial.gaps).collect(),
            threads_us: Vec::new(),
            goals: vec![Goal::Below { metric: 0, limit: WANTED_MS }],
        }],
        notes,
    })
}

fn method(kills: usize) -> String {
    format!(
        "The node that leads most of {RANGES} shards is killed {kills} times; it stays down {} \
         s, then catches up. {} clients, {NODES} per shard, write keys and counters every {} ms \
         and switch nodes after an error or {} ms. Figures are the longest gaps between \
         acknowledged writes to one shard (etcd: key range) or to any. All writes are read back.",
        AWAY.as_secs(),
        NODES * RANGES,
        REST.as_millis(),
        GIVE_UP.as_millis(),
    )
}

/// One system's cluster and results.
struct Trial<'a> {
    cluster: Cluster<'a>,
    /// The metrics of each kill.
    gaps: Vec<Option<Vec<f64>>>,
    histories: Vec<History>,
    failed: Option<String>,
}

impl Trial<'_> {
    /// Kills and restarts the leader once. Returns the metrics in milliseconds.
    fn kill_once(&mut self, round: usize) -> Outcome<Vec<f64>> {
        let cluster = &mut self.cluster;
        let load = Load::start(cluster.product.protocol(), cluster.ports(), round)?;
        thread::sleep(BEFORE);
        let victim = cluster.leader()?;
        load.pulse.take_gaps();
        cluster.kill(victim)?;
        let killed = load.pulse.now();
        thread::sleep(AWAY);
        while !load.pulse.everywhere_since(killed) && load.pulse.now() < killed + micros(AWAY_MAX) {
            thread::sleep(REST);
        }
        let [ranges, all] = load.pulse.take_gaps();
        let recovered = load.pulse.everywhere_since(killed);
        cluster.restart(victim)?;
        thread::sleep(BACK);
        let [back, _] = load.pulse.take_gaps();
        self.histories.extend(load.stop()?);
        if !recovered {
            return Err(format!("no writes to some shard for {} s", AWAY_MAX.as_secs()));
        }
        self.cluster.wait_until_caught_up(victim)?;
        let worst = |gaps: &[f64]| gaps.last().copied().unwrap_or(0.0);
        Ok(vec![worst(&ranges), ranges[RANGES / 2], worst(&all), worst(&back)])
    }

    fn verdict(&self) -> Outcome<String> {
        let product = self.cluster.product;
        read_back(product.protocol(), &self.cluster.ports(), &self.histories, &product.name())
    }
}

/// Reads all writes back and summarises their outcomes in a sentence.
pub(crate) fn read_back(
    protocol: Protocol,
    ports: &[u16],
    histories: &[History],
    name: &str,
) -> Outcome<String> {
    let mut sum = Tally::default();
    let runtime = runtime()?;
    let tallies = runtime.block_on(LocalSet::new().run_until(async {
        let mut by_client: BTreeMap<usize, Vec<History>> = BTreeMap::new();
        for (index, history) in histories.iter().enumerate() {
            by_client.entry(index % (NODES * RANGES)).or_default().push(history.clone());
        }
        let check = |(client, histories): (usize, Vec<History>)| {
            let port = ports[client % ports.len()];
            tokio::task::spawn_local(check(protocol, port, histories))
        };
        let tasks: Vec<_> = by_client.into_iter().map(check).collect();
        let mut tallies = Vec::with_capacity(tasks.len());
        for task in tasks {
            tallies.push(task.await);
        }
        tallies
    }));
    for tally in tallies {
        sum.add(&tally.map_err(|e| format!("the check failed: {e}"))??);
    }
    Ok(sum.sentence(name))
}

/// The last acknowledgement and longest gap of each range and, in the last entry, overall. Times
/// are in microseconds since the start.
pub(crate) struct Pulse {
    started: Instant,
    last: Vec<AtomicU64>,
    gap: Vec<AtomicU64>,
}

impl Pulse {
    fn new() -> Self {
        let zeros = || (0..=RANGES).map(|_| AtomicU64::new(0)).collect();
        Self { started: Instant::now(), last: zeros(), gap: zeros() }
    }

    fn now(&self) -> u64 {
        micros(self.started.elapsed())
    }

    fn beat(&self, range: usize) {
        let now = self.now();
        for place in [range, RANGES] {
            let last = self.last[place].fetch_max(now, Ordering::SeqCst);
            self.gap[place].fetch_max(now.saturating_sub(last), Ordering::SeqCst);
        }
    }

    fn everywhere_since(&self, time: u64) -> bool {
        self.last.iter().all(|last| last.load(Ordering::SeqCst) > time)
    }

    /// Returns the longest gaps since the last call in milliseconds, including open ones: sorted
    /// per range, and overall.
    pub(crate) fn take_gaps(&self) -> [Vec<f64>; 2] {
        let now = self.now();
        let take = |(last, gap): (&AtomicU64, &AtomicU64)| {
            let open = now.saturating_sub(last.load(Ordering::SeqCst));
            gap.swap(0, Ordering::SeqCst).max(open) as f64 / 1000.0
        };
        let mut gaps: Vec<f64> = self.last.iter().zip(&self.gap).map(take).collect();
        let all = gaps.split_off(RANGES);
        gaps.sort_by(f64::total_cmp);
        [gaps, all]
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

/// Clients that write on a background thread.
pub(crate) struct Load {
    pub(crate) pulse: Arc<Pulse>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Outcome<Vec<History>>>,
}

impl Load {
    /// Starts clients, spread evenly over `ports`. Each round uses its own keys.
    pub(crate) fn start(protocol: Protocol, ports: Vec<u16>, round: usize) -> Outcome<Self> {
        let (pulse, stop) = (Arc::new(Pulse::new()), Arc::new(AtomicBool::new(false)));
        let tags = tags();
        let runtime = runtime()?;
        let (thread_pulse, thread_stop) = (Arc::clone(&pulse), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            runtime.block_on(LocalSet::new().run_until(async {
                let mut tasks = Vec::new();
                for index in 0..NODES * RANGES {
                    let writer = Writer {
                        protocol,
                        ports: ports.clone(),
                        node: index % ports.len(),
                        range: index / NODES,
                        pulse: Arc::clone(&thread_pulse),
                        stop: Arc::clone(&thread_stop),
                        history: History::new(&tags[index / NODES], index, round),
                    };
                    tasks.push(tokio::task::spawn_local(writer.work()));
                }
                let mut histories = Vec::with_capacity(tasks.len());
                for task in tasks {
                    histories.push(task.await.map_err(|e| format!("a client failed: {e}"))?);
                }
                Ok(histories)
            }))
        });
        Ok(Self { pulse, stop, thread })
    }

    /// Stops the clients and returns their histories.
    pub(crate) fn stop(self) -> Outcome<Vec<History>> {
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().map_err(|_| "the load panicked".to_owned())?
    }
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Applied.
    Acknowledged,
    /// Not applied.
    Refused,
    /// Applied at most once.
    Unknown,
}

/// One client's writes during one kill.
#[derive(Clone, Debug)]
pub(crate) struct History {
    /// The prefix of its keys.
    name: String,
    /// Write `n` stores `n` under `key(n)`.
    sets: Vec<Fate>,
    /// Increments of the counter.
    increments: Vec<Fate>,
}

impl History {
    fn new(tag: &str, client: usize, round: usize) -> Self {
        let name = format!("failover:{{{tag}}}:{client}:{round}");
        Self { name, sets: Vec::new(), increments: Vec::new() }
    }

    fn key(&self, number: usize) -> String {
        format!("{}:{number}", self.name)
    }

    fn counter(&self) -> String {
        format!("{}:counter", self.name)
    }
}

/// One client.
struct Writer {
    protocol: Protocol,
    ports: Vec<u16>,
    node: usize,
    range: usize,
    pulse: Arc<Pulse>,
    stop: Arc<AtomicBool>,
    history: History,
}

impl Writer {
    async fn work(mut self) -> History {
        let mut session = None;
        while !self.stop.load(Ordering::SeqCst) {
            if session.is_none() {
                let connect = Session::connect(self.protocol, self.ports[self.node]);
                session = tokio::time::timeout(GIVE_UP, connect).await.ok().and_then(Result::ok);
            }
            let fate = match &mut session {
                Some(session) => self.write(session).await,
                None => Fate::Refused,
            };
            if fate == Fate::Acknowledged {
                self.pulse.beat(self.range);
            } else {
                session = None;
                self.node = (self.node + 1) % self.ports.len();
            }
            tokio::time::sleep(REST).await;
        }
        self.history
    }

    /// Writes once. Alternates between a new key and the counter, if the protocol has counters.
    async fn write(&mut self, session: &mut Session) -> Fate {
        let count = self.protocol == Protocol::Resp
            && self.history.increments.len() < self.history.sets.len();
        let number = self.history.sets.len();
        let (key, value) = if count {
            (self.history.counter(), String::new())
        } else {
            (self.history.key(number), number.to_string())
        };
        let write = async {
            if count {
                session.increment(key.as_bytes()).await.map(|_| ())
            } else {
                session.put(key.as_bytes(), value.as_bytes()).await
            }
        };
        let fate = match tokio::time::timeout(GIVE_UP, write).await {
            Ok(Ok(())) => Fate::Acknowledged,
            Ok(Err(Failure::Refused(_))) => Fate::Refused,
            Ok(Err(Failure::Unknown(_))) | Err(_) => Fate::Unknown,
        };
        let fates = if count { &mut self.history.increments } else { &mut self.history.sets };
        fates.push(fate);
        fate
    }
}

/// The results of reading back.
#[derive(Debug, Default, PartialEq, Eq)]
struct Tally {
    acknowledged: u64,
    refused: u64,
    unknown: u64,
    lost: u64,
    /// Writes that were applied although rejected, or applied twice.
    excess: u64,
}

impl Tally {
    fn of(history: &History) -> Self {
        let mut tally = Self::default();
        for fate in history.sets.iter().chain(&history.increments) {
            *match fate {
                Fate::Acknowledged => &mut tally.acknowledged,
                Fate::Refused => &mut tally.refused,
                Fate::Unknown => &mut tally.unknown,
            } += 1;
        }
        tally
    }

    fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.lost += other.lost;
        self.excess += other.excess;
    }

    /// Checks a key that should hold `number`.
    fn judge_set(&mut self, fate: Fate, number: usize, found: Option<&[u8]>) {
        let right = found == Some(number.to_string().as_bytes());
        match fate {
            Fate::Acknowledged if !right => self.lost += 1,
            Fate::Refused if found.is_some() => self.excess += 1,
            Fate::Unknown if found.is_some() && !right => self.excess += 1,
            _ => {}
        }
    }

    /// Checks that a counter is between the acknowledged and the possibly executed increments.
    fn judge_counter(&mut self, increments: &[Fate], found: u64) {
        let count = |wanted| increments.iter().filter(|fate| **fate == wanted).count() as u64;
        let least = count(Fate::Acknowledged);
        self.lost += least.saturating_sub(found);
        self.excess += found.saturating_sub(least + count(Fate::Unknown));
    }

    fn sentence(&self, name: &str) -> String {
        let number = |count: u64| grouped(count as f64, 0);
        let text = format!(
            "{name}: {} writes acknowledged, {} lost; {} in doubt; {} rejected; {} wrongly \
             executed",
            number(self.acknowledged),
            number(self.lost),
            number(self.unknown),
            number(self.refused),
            number(self.excess)
        );
        if self.lost + self.excess > 0 { format!("**{text}**") } else { text }
    }
}

/// Reads one client's writes back.
async fn check(protocol: Protocol, port: u16, histories: Vec<History>) -> Outcome<Tally> {
    let mut sum = Tally::default();
    let mut session = None;
    for history in histories {
        let mut tally = Tally::of(&history);
        for (number, fate) in history.sets.iter().enumerate() {
            let found = read(&mut session, protocol, port, &history.key(number)).await?;
            tally.judge_set(*fate, number, found.as_deref());
        }
        if !history.increments.is_empty() {
            let found = read(&mut session, protocol, port, &history.counter()).await?;
            let found = found.and_then(|found| String::from_utf8(found).ok()?.parse().ok());
            tally.judge_counter(&history.increments, found.unwrap_or(0));
        }
        sum.add(&tally);
    }
    Ok(sum)
}

/// Reads a key with retries, as the check is about durability and not latency.
async fn read(
    session: &mut Option<Session>,
    protocol: Protocol,
    port: u16,
    key: &str,
) -> Outcome<Option<Vec<u8>>> {
    let mut reason = String::new();
    for _ in 0..CHECK_TRIES {
        if session.is_none() {
            *session = Session::connect(protocol, port).await.ok();
        }
        if let Some(open) = session {
            match open.get(key.as_bytes()).await {
                Ok(found) => return Ok(found),
                Err(failure) => failure.text().clone_into(&mut reason),
            }
        }
        *session = None;
        tokio::time::sleep(GIVE_UP).await;
    }
    Err(format!("{key} cannot be read: {reason}"))
}

/// Returns a hash tag for each slot range.
fn tags() -> Vec<String> {
    let tags: BTreeMap<usize, String> = (0..100 * RANGES)
        .map(|number| format!("t{number}"))
        .map(|tag| (usize::from(slot_of(&tag)) * RANGES / usize::from(SLOTS), tag))
        .collect();
    assert_eq!(tags.len(), RANGES, "a slot range has no tag");
    tags.into_values().collect()
}

/// Redis Cluster's hash slot: CRC-16/XMODEM modulo the slots.
fn slot_of(key: &str) -> u16 {
    let crc = key.bytes().fold(0, |crc: u16, byte| {
        (0..8).fold(crc ^ (u16::from(byte) << 8), |crc, _| {
            if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 }
        })
    });
    crc % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(slot_of("123456789"), 0x31c3);
        assert_eq!(slot_of("foo"), 12_182);
        assert_eq!(tags().len(), RANGES);
    }

    #[test]
    fn gaps_are_measured_per_region_and_for_all() {
        let pulse = Pulse::new();
        let at = |place: usize, time: u64| pulse.last[place].store(time, Ordering::SeqCst);
        (0..=RANGES).for_each(|place| at(place, 0));
        pulse.gap[3].store(7_000_000, Ordering::SeqCst);
        let [ranges, all] = pulse.take_gaps();
        assert_eq!((ranges.len(), all.len()), (RANGES, 1));
        assert_eq!(ranges[RANGES - 1], 7000.0);
        let [ranges, _] = pulse.take_gaps();
        assert!(ranges[RANGES - 1] < 7000.0);
        assert!(!pulse.everywhere_since(0));
        (0..RANGES).for_each(|range| pulse.beat(range));
        assert!(pulse.everywhere_since(0));
    }

    #[test]
    fn lost_and_doubled_writes_are_counted() {
        let mut tally = Tally::default();
        tally.judge_set(Fate::Acknowledged, 7, Some(b"7"));
        tally.judge_set(Fate::Refused, 7, None);
        tally.judge_set(Fate::Unknown, 7, None);
        tally.judge_set(Fate::Unknown, 7, Some(b"7"));
        assert_eq!(tally, Tally::default());
        tally.judge_set(Fate::Acknowledged, 7, None);
        tally.judge_set(Fate::Acknowledged, 7, Some(b"6"));
        tally.judge_set(Fate::Refused, 7, Some(b"7"));
        assert_eq!((tally.lost, tally.excess), (2, 1));

        let fates = [Fate::Acknowledged, Fate::Unknown, Fate::Acknowledged, Fate::Refused];
        let judge = |found| {
            let mut tally = Tally::default();
            tally.judge_counter(&fates, found);
            (tally.lost, tally.excess)
        };
        assert_eq!([judge(1), judge(2), judge(3), judge(4)], [(1, 0), (0, 0), (0, 0), (0, 1)]);
    }
}
