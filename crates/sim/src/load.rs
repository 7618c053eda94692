//! Workloads: they generate the requests of simulated clients and check the replies.
//!
//! A [`Load`] has no sockets and no clock. The driver calls these methods for each of its clients,
//! interleaved in any order:
//!
//! ```text
//! next(client)          returns the bytes that a connected client sends now; None while it
//!                       pauses or awaits replies
//! reply(client, bytes)  delivers bytes from the server, split anywhere
//! disconnected(client)  reports that either side closed the connection, as the driver does
//!                       after a timeout; next() continues on a new one, to any node
//! ```
//!
//! When the run is over and the cluster is healthy, the driver executes [`Load::final_requests`] on
//! a separate connection (see [`Finale`]) and passes the replies to [`Load::finish`]. Operations
//! still unanswered then count as unknown.
//!
//! Keys are few, so that clients contend, and are replaced by fresh ones after
//! [`Options::operations_per_key`] operations, so that histories stay short enough to check. Written
//! values are unique. Every command touches one slot, except in `spans`, `together`, `waits`, `scans`, `blobs`,
//! `backups`, `stale`, `residency`, `jobs`, `cold`, `feeds`, `departures`, `pipelines` and `deadlines`.

mod backups;
mod blobs;
mod cold;
mod deadlines;
mod departures;
mod equivalence;
pub(crate) mod eventual;
mod feeds;
mod finale;
mod groups;
mod jobs;
mod keyed;
mod kinds;
mod libraries;
mod mixed;
mod model;
mod pipelines;
mod players;
mod queues;
pub(crate) mod residency;
mod scans;
pub(crate) mod stale;
mod subscribers;
#[cfg(test)]
mod tests;
pub(crate) mod undos;
mod wire;

use crate::EventualLoad;
pub use crate::check::merged::Mishaps;
pub use finale::Finale;
use quorate_base::prng::Prng;
use quorate_resp::Value;
use std::fmt;

/// A workload and its checker.
pub trait Load {
    /// Returns the number of clients, which are numbered from 0.
    fn clients(&self) -> usize;

    /// Returns the complete requests that a connected client sends now.
    fn next(&mut self, client: usize, now_us: u64, prng: &mut Prng) -> Option<Vec<u8>>;

    /// Handles bytes that a client received.
    fn reply(&mut self, client: usize, now_us: u64, bytes: &[u8]);

    /// Handles the loss of a client's connection.
    fn disconnected(&mut self, client: usize, now_us: u64);

    /// Returns how a client leaves if its last requests go unanswered. `None` leaves it to the driver.
    fn exit(&self, _client: usize) -> Option<Exit> {
        None
    }

    /// Whether a client's next connection must go to the same node.
    fn keeps_node(&self, _client: usize) -> bool {
        false
    }

    /// Returns this load if it has only one command in flight at a time.
    fn sequential(&mut self) -> Option<&mut dyn Sequential> {
        None
    }

    /// Returns the reads that [`Load::finish`] needs, each one request with one reply.
    fn final_requests(&self) -> Vec<Vec<u8>>;

    /// Checks the whole run. Called once, at its end.
    fn finish(&mut self, view: &FinalView) -> Result<(), Violation>;

    /// Returns a violation found during the run. Clients then stop sending, so the driver may end
    /// the run; [`Load::finish`] reports it too.
    fn violation(&self) -> Option<&Violation>;

    /// Returns the operation counts so far.
    fn tally(&self) -> Tally;
}

/// How a client gives up waiting for replies.
#[derive(Clone, Copy, Debug)]
pub struct Exit {
    /// The time after sending, in µs.
    pub after_us: u64,
    /// The node sees a broken connection, rather than the end of the input.
    pub is_reset: bool,
}

/// A load that sends one command at a time. Its clients never time out, because an abandoned
/// command could execute at any later time.
pub trait Sequential {
    /// Reports the cluster's state to the load.
    fn observe(&mut self, now_us: u64, conditions: Conditions);

    /// Whether a client waits for a reply. The driver cannot count: `SUBSCRIBE` has several or none.
    fn awaits_reply(&self, client: usize) -> bool;

    /// Whether the final checks are complete.
    fn is_done(&self) -> bool;
}

/// What a [`Sequential`] load knows of the cluster beyond its replies.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// No fault is active, and all nodes are running and connected.
    pub is_healthy: bool,
    /// When a process last ended, in µs. A removed node closes its connections without any fault.
    pub last_exit_us: u64,
    /// The oldest and the newest version of users, functions and settings among the running nodes.
    pub definitions: (u64, u64),
    /// The load should make its final checks.
    pub is_ending: bool,
}

/// The replies to [`Load::final_requests`].
#[derive(Clone, Debug, Default)]
pub struct FinalView {
    /// Each request with its complete reply, in the order sent.
    pub answers: Vec<(Vec<u8>, Vec<u8>)>,
    /// When the first was sent, in µs.
    pub began_us: u64,
    /// When the last was answered, in µs.
    pub ended_us: u64,
    /// Events that weaken the guarantees of an eventual space.
    pub mishaps: Mishaps,
}

impl FinalView {
    /// Returns the reply to request `at`. Fails if it is missing, malformed or an error.
    fn answer(&self, at: usize, request: &[u8]) -> Result<Value, Violation> {
        let shown = request.escape_ascii();
        let (_, bytes) = self
            .answers
            .get(at)
            .filter(|(asked, _)| asked == request)
            .ok_or_else(|| Violation::new(format!("the final read {shown} was not made")))?;
        match Value::parse(bytes) {
            Ok(Value::Error(text)) => {
                Err(Violation::new(format!("the final read {shown} failed: {text}")))
            }
            Ok(reply) => Ok(reply),
            Err(why) => Err(Violation::new(format!("the final read {shown}: {why}"))),
        }
    }
}

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A description with the load, key and replies.
    pub what: String,
}

impl Violation {
    fn new(what: impl Into<String>) -> Self {
        Self { what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl std::error::Error for Violation {}

/// How operations ended, and how well they were checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Operations that were executed.
    pub acknowledged: u64,
    /// Operations that were definitely not executed.
    pub refused: u64,
    /// Operations whose outcome is unknown.
    pub unknown: u64,
    /// Unknown outcomes that a query resolved.
    pub outcomes: u64,
    /// Keys that were checked, by [`Load::finish`].
    pub keys: u64,
    /// Keys whose check took too long, so that it ended without a verdict.
    pub undecided: u64,
}

/// The parameters of a load.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How many clients.
    pub clients: usize,
    /// How many keys at a time.
    pub keys: usize,
    /// After how many operations a key is replaced by a fresh one.
    pub operations_per_key: u64,
    /// The maximum pipeline depth.
    pub pipeline_max: u64,
    /// The longest pause of a client between replies and the next request, in µs; half of the time
    /// there is none.
    pub pause_max_us: u64,
    /// The largest clock error for expiry, in µs; see [`crate::check::Expiring`].
    pub tolerance_us: u64,
    /// The most bytes that one write has in `blobs`.
    pub blob_bytes_max: u64,
    /// Whether clients ask for unknown outcomes, by QUORATE OUTCOME (not in `queues`, `waits`,
    /// `groups`, `scans` and `mixed`).
    pub ask_outcomes: bool,
    /// Whether keys move between shards.
    pub keys_move: bool,
    /// Until when `stale` creates and drops a space of its own, in µs.
    pub reshapes_until_us: u64,
    /// The bound on each key's search.
    pub search: crate::check::Search,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clients: 6,
            keys: 3,
            operations_per_key: 400,
            pipeline_max: 4,
            pause_max_us: 20_000,
            tolerance_us: 10_000,
            blob_bytes_max: 64 << 10,
            ask_outcomes: false,
            keys_move: false,
            reshapes_until_us: 0,
            search: crate::check::Search::default(),
        }
    }
}

/// The names that [`by_name`] knows.
pub const NAMES: [&str; 28] = [
    "registers",
    "counters",
    "lists",
    "sets",
    "transfers",
    "spans",
    "together",
    "expiry",
    "queues",
    "waits",
    "groups",
    "scans",
    "mixed",
    "outcomes",
    "blobs",
    "backups",
    "equivalence",
    "stale",
    "residency",
    "jobs",
    "cold",
    "feeds",
    "departures",
    "undos",
    "pipelines",
    "deadlines",
    "subscribers",
    "libraries",
];

/// The loads whose final reads depend on the time.
pub(crate) const TIMED: [&str; 3] = ["expiry", "groups", "backups"];

/// Creates a load for an eventual space, whose guarantees differ from those that the loads of
/// [`by_name`] check.
pub(crate) fn of_eventual_space(load: EventualLoad, options: Options) -> Box<dyn Load> {
    use eventual::{
        cache::Cache, clocks::Clocks, collections::Collections, multikey::Multikey,
        prolonged::Prolonged,
    };
    let (clients, small) = (options.clients, Options { pause_max_us: 150_000, ..options });
    match load {
        EventualLoad::Merges | EventualLoad::Backlogs => {
            play(eventual::Eventual::new(options), &options)
        }
        EventualLoad::Multikey => play(Multikey::new(clients, false), &small),
        EventualLoad::Flushes => play(Multikey::new(clients, true), &small),
        EventualLoad::Cache(policy) => play(Cache::new(clients, policy), &small),
        EventualLoad::Prolonged => play(Prolonged::default(), &small),
        EventualLoad::Collections => play(Collections::default(), &small),
        EventualLoad::Clocks => play(Clocks::new(clients), &small),
    }
}

fn play<P: players::Play + 'static>(play: P, options: &Options) -> Box<dyn Load> {
    Box::new(players::Players::new(play, options))
}

/// Creates a load, or returns `None` if the name is unknown.
///
/// | name | what clients do | what is checked |
/// |---|---|---|
/// | `registers` | GET SET SETNX GETSET DEL, compare-and-swap by WATCH | linearizable; last write |
/// | `counters` | INCR INCRBY GET, alone and in MULTI | linearizable; each counts once |
/// | `lists` | RPUSH LRANGE | linearizable; each element once, in order |
/// | `sets` | SADD SREM SISMEMBER SMEMBERS | linearizable; last change of each member |
/// | `transfers` | amounts from `{t}a` to `{t}b` by WATCH and MULTI; MGET | linearizable; constant sum |
/// | `spans` | as `transfers`, the keys in different shards | the same |
/// | `together` | a script over two keys in different shards; MGET; GET of one; QUORATE OUTCOME | linearizable; counts once; constant sum |
/// | `expiry` | SET with and without PX, GET, PERSIST | linearizable within [`Options::tolerance_us`] |
/// | `queues` | RPUSH, BLPOP of one or two keys | every element comes out once, in order |
/// | `waits` | as `queues`, the keys in different shards | the same |
/// | `jobs` | a write and LPUSH in one pipeline; BLPOP, then EXISTS | a popped job exists |
/// | `pipelines` | pipelines of commands, transactions and scripts on common keys | strictly serializable, each connection in the order sent |
/// | `deadlines` | transactions and scripts on keys or fields with one expiry | all are live or none |
/// | `subscribers` | PUBLISH, also in scripts; writes with keyspace events | a subscriber gets each, or is disconnected |
/// | `libraries` | FUNCTION LOAD REPLACE, then FUNCTION LIST | each client finds the code that it has loaded |
/// | `departures` | blocking pops whose clients time out, close or reset | nothing is popped after a nil or a departure |
/// | `undos` | SADD SREM, and XADD or HSETEX, which block moves into eventual spaces | acknowledged additions and removals survive the undo |
/// | `cold` | scripts on undeclared keys, and KEYS, with little memory | scripts apply once and whole, aborted ones not at all; listings are current |
/// | `feeds` | XREAD and XREADGROUP of big streams in several shards, with little memory | no entry is skipped or delivered twice |
/// | `groups` | XADD; XREADGROUP, waiting or not, XAUTOCLAIM, XACK | every entry is delivered once, and pending until acknowledged |
/// | `scans` | SET DEL, full SCANs | a scan returns every key present throughout, and none absent throughout |
/// | `mixed` | all types, keys of its own for each client | each reply against a model |
/// | `outcomes` | RPUSH LRANGE; after UNKNOWN, QUORATE OUTCOME | as `lists`, with the reported outcomes |
/// | `backups` | transfers between accounts, an archiver | each restored cut has the same sum |
/// | `blobs` | SET APPEND GET, RPUSH LRANGE, RENAME; some values are big | linearizable; every byte |
/// | `equivalence` | any command of the command table, one at a time | replies, messages and data against a standalone node |
/// | `stale` | GET with staleness bounds; INCR, also across shards; TTL extensions | the bound; own writes; monotonic reads; only committed values |
pub fn by_name(name: &str, options: Options) -> Option<Box<dyn Load>> {
    fn keyed<K: keyed::Kind + 'static>(kind: K, options: Options) -> Box<dyn Load> {
        play(keyed::Keyed::new(kind, options), &options)
    }
    Some(match name {
        "registers" => keyed(kinds::RegisterKind::default(), options),
        "counters" => keyed(kinds::CounterKind, options),
        "lists" => keyed(kinds::ListKind::new("list"), options),
        "sets" => keyed(kinds::SetKind, options),
        "transfers" => keyed(kinds::TransferKind::default(), options),
        "spans" => keyed(kinds::TransferKind::cross_shard(), options),
        "together" => {
            let kind = kinds::TogetherKind::new(options.pipeline_max == 1);
            keyed(kind, Options { ask_outcomes: true, ..options })
        }
        "expiry" => keyed(kinds::ExpiryKind::new(options.tolerance_us), options),
        "queues" => play(queues::Queues::new(options, false), &options),
        "waits" => play(queues::Queues::new(options, true), &options),
        "cold" => play(cold::Cold::default(), &options),
        "feeds" => play(feeds::Feeds::default(), &options),
        "departures" => play(departures::Departures::default(), &options),
        "undos" => play(undos::Undos::default(), &Options { pause_max_us: 100_000, ..options }),
        "pipelines" => play(pipelines::Pipelines::new(options), &options),
        "deadlines" => play(deadlines::Deadlines::default(), &options),
        "subscribers" => Box::new(subscribers::Subscribers::default()),
        "libraries" => play(libraries::Libraries::default(), &options),
        "jobs" => play(jobs::Jobs::new(options), &options),
        "groups" => play(groups::Groups::new(options), &options),
        "scans" => play(scans::Scans::new(options), &options),
        "blobs" => keyed(blobs::BlobKind::new(options.blob_bytes_max), options),
        "mixed" => play(mixed::Mixed::new(options), &options),
        "backups" => play(backups::Backups::new(options), &options),
        "equivalence" => Box::new(equivalence::Equivalence::new(options)),
        "stale" => play(stale::Stale::new(options), &options),
        "residency" => {
            play(residency::Residency::default(), &Options { pause_max_us: 100_000, ..options })
        }
        "outcomes" => {
            keyed(kinds::ListKind::new("outcome"), Options { ask_outcomes: true, ..options })
        }
        _ => return None,
    })
}

/// Creates a `backups` load to run after another load. One consistent cut is restored and must
/// reproduce the replies in `left`. [`Tally::keys`] counts the cuts.
pub(crate) fn backup_after(clients: usize, left: Vec<(Vec<u8>, Vec<u8>)>) -> Box<dyn Load> {
    let options = Options { clients, ..Options::default() };
    Box::new(players::Players::new(backups::Backups::after(left), &options))
}
