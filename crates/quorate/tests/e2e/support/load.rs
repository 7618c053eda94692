//! A write load that records each outcome and checks it against the stored data.
//!
//! ```text
//! acknowledged        it is there, once
//! NOQUORUM, TRYAGAIN  it is not there; the same when the node stops, and with CROSSSLOT, which nodes
//!                     of an older release say
//! UNKNOWN             it is there once or not at all, as QUORATE OUTCOME says
//! no reply            it is there once or not at all
//! ```

use super::nodes::ask;
use crate::support::{Client, Value, eventually};
use quorate_base::Prng;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Connections that write.
const WRITERS: usize = 6;

/// The maximum pipeline depth.
const DEPTH_MAX: u64 = 8;

/// Padding of values, in bytes at most: enough for tables to have many blocks.
const PADDING_MAX: u64 = 2_000;

/// How long a writer waits for a reply before it goes to another node: longer than the time within
/// which a node answers every command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a writer waits before it tries the next node.
const RECONNECT: Duration = Duration::from_millis(10);

/// The pause of a light load between pipelines.
const LIGHT_PAUSE: Duration = Duration::from_millis(200);

/// The outcome of a write.
#[derive(Clone, Debug, PartialEq)]
enum Fate {
    /// Executed, with the numeric reply.
    Acknowledged(i64),
    /// Not executed, with the error.
    Refused(String),
    /// Outcome unknown, with the request id.
    Unknown(String),
    /// The connection broke before there was a reply.
    NoReply,
}

/// A kind of write. Each adds one thing that can be counted.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// A key of its own.
    Set,
    /// A counter that the writer does not share.
    Counter,
    /// An item of a list that the writer does not share.
    List,
    /// A counter that all writers share.
    Shared,
    /// Two keys of its own in one command, most of them in two shards.
    Pair,
}

const KINDS: [Kind; 5] = [Kind::Set, Kind::Counter, Kind::List, Kind::Shared, Kind::Pair];

#[derive(Debug)]
struct Write {
    kind: Kind,
    number: u64,
    fate: Fate,
}

/// When something was acknowledged, over all writers.
#[derive(Debug)]
struct Pulse {
    started: Instant,
    acknowledged: AtomicU64,
    last_ms: AtomicU64,
    /// The longest time without an acknowledgement since it was last asked for.
    gap_ms: AtomicU64,
}

impl Pulse {
    fn beat(&self) {
        let now = self.started.elapsed().as_millis() as u64;
        let last = self.last_ms.fetch_max(now, Ordering::SeqCst);
        self.gap_ms.fetch_max(now.saturating_sub(last), Ordering::SeqCst);
        self.acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}

/// A writer's key prefixes.
struct Names {
    /// The prefix of its private keys.
    own: String,
    /// The prefix shared by all writers of the load.
    shared: String,
}

/// Writers at work.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    pulse: Arc<Pulse>,
    writers: Vec<JoinHandle<Writer>>,
}

/// One writer and its history.
struct Writer {
    names: Names,
    writes: Vec<Write>,
    random: Prng,
    patient: bool,
    manner: Manner,
}

/// How writers use a connection.
#[derive(Clone, Copy, Default)]
struct Manner {
    /// The user and the password.
    login: Option<[&'static str; 2]>,
    pause: Duration,
}

impl Load {
    /// Starts writers on different nodes. Each fails over when its connection breaks.
    pub(crate) fn start(addresses: &[SocketAddr], seed: u64) -> Self {
        Self::named("", addresses, seed)
    }

    /// Starts writers whose keys include `name`, to keep loads apart.
    pub(crate) fn named(name: &str, addresses: &[SocketAddr], seed: u64) -> Self {
        Self::with(name, addresses, seed, Manner::default())
    }

    /// Starts writers that log in, and are slow enough to run for many minutes.
    pub(crate) fn light(addresses: &[SocketAddr], seed: u64, login: [&'static str; 2]) -> Self {
        Self::with("", addresses, seed, Manner { login: Some(login), pause: LIGHT_PAUSE })
    }

    fn with(name: &str, addresses: &[SocketAddr], seed: u64, manner: Manner) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let pulse = Arc::new(Pulse {
            started: Instant::now(),
            acknowledged: AtomicU64::new(0),
            last_ms: AtomicU64::new(0),
            gap_ms: AtomicU64::new(0),
        });
        let start = |at: usize| {
            let (stop, pulse) = (Arc::clone(&stop), Arc::clone(&pulse));
            let mut addresses = addresses.to_vec();
            let first = at % addresses.len();
            addresses.rotate_left(first);
            let mut writer = Writer {
                names: Names { own: format!("{name}w{at}"), shared: format!("{name}shared") },
                writes: Vec::new(),
                random: Prng::new(seed + at as u64),
                patient: at.is_multiple_of(2),
                manner,
            };
            std::thread::spawn(move || {
                for address in addresses.iter().cycle() {
                    if stop.load(Ordering::SeqCst) {
                        break;
                    }
                    // Broken connections are expected.
                    let _ = writer.write(*address, &stop, &pulse);
                    std::thread::sleep(RECONNECT);
                }
                writer
            })
        };
        let writers = (0..WRITERS).map(start).collect();
        Self { stop, pulse, writers }
    }

    /// Waits for `more` further acknowledgements.
    pub(crate) fn wait_for(&self, more: u64) {
        let enough = self.pulse.acknowledged.load(Ordering::SeqCst) + more;
        eventually("the load gets its acknowledgements", || {
            (self.pulse.acknowledged.load(Ordering::SeqCst) >= enough).then_some(())
        });
    }

    /// The longest time without an acknowledgement since the last call, in milliseconds.
    pub(crate) fn take_gap_ms(&self) -> u64 {
        self.pulse.gap_ms.swap(0, Ordering::SeqCst)
    }

    /// Stops the writers and returns their histories.
    pub(crate) fn stop(self) -> Books {
        self.stop.store(true, Ordering::SeqCst);
        let writers = self.writers.into_iter().map(JoinHandle::join);
        Books(writers.map(|writer| writer.expect("a writer does not panic")).collect())
    }
}

impl Writer {
    /// Writes until the connection breaks or the load ends.
    fn write(&mut self, address: SocketAddr, stop: &AtomicBool, pulse: &Pulse) -> io::Result<()> {
        let mut client = Client::connect(address, REPLY_TIMEOUT)?;
        if let Some([user, password]) = self.manner.login
            && client.try_call(&["AUTH", user, password])?.is_error()
        {
            return Ok(());
        }
        while !stop.load(Ordering::SeqCst) {
            std::thread::sleep(self.manner.pause);
            let depth = if self.patient { 1 } else { 1 + self.random.below(DEPTH_MAX) };
            let first = self.writes.len();
            for _ in 0..depth {
                let number = self.writes.len() as u64 + 1;
                let kind = KINDS[self.random.below(KINDS.len() as u64) as usize];
                self.writes.push(Write { kind, number, fate: Fate::NoReply });
                client.queue(&command(&self.names, kind, number));
            }
            client.flush()?;
            let mut refused = false;
            for write in &mut self.writes[first..] {
                let reply = client.read()?;
                write.fate = fate(&reply);
                match write.fate {
                    Fate::Acknowledged(_) => pulse.beat(),
                    _ => refused = true,
                }
            }
            if refused {
                // Fail over to another node, as a real client would.
                return Ok(());
            }
        }
        Ok(())
    }
}

fn key(Names { own, shared }: &Names, kind: Kind, number: u64) -> String {
    match kind {
        Kind::Set => format!("{own}:set:{number}"),
        Kind::Counter => format!("{own}:counter"),
        Kind::List => format!("{own}:list"),
        Kind::Shared => format!("{shared}:counter"),
        Kind::Pair => format!("{own}:pair:{number}"),
    }
}

/// The other key of a pair.
fn partner(key: &str) -> String {
    format!("{key}:partner")
}

fn command(names: &Names, kind: Kind, number: u64) -> Vec<String> {
    let key = key(names, kind, number);
    match kind {
        Kind::Set => vec!["SET".into(), key, value(number)],
        Kind::Counter | Kind::Shared => vec!["INCR".into(), key],
        Kind::List => vec!["RPUSH".into(), key, number.to_string()],
        Kind::Pair => {
            let partner = partner(&key);
            vec!["MSET".into(), key, number.to_string(), partner, number.to_string()]
        }
    }
}

/// Returns the value of write `number`.
fn value(number: u64) -> String {
    format!("{number}:{}", "x".repeat((number * 7919 % PADDING_MAX) as usize))
}

fn fate(reply: &Value) -> Fate {
    let text = reply.text();
    if !reply.is_error() {
        return Fate::Acknowledged(reply.number().unwrap_or(0));
    }
    let mut words = text.split(' ');
    match (words.next(), words.next()) {
        (Some("NOQUORUM" | "TRYAGAIN" | "CROSSSLOT"), _) => Fate::Refused(text),
        // Releases before 0.3 say this.
        _ if text.contains("shutting down") => Fate::Refused(text),
        (Some("UNKNOWN"), Some(id)) => Fate::Unknown(id.into()),
        _ => panic!("a write failed: {text}"),
    }
}

/// The histories of all writers.
pub(crate) struct Books(Vec<Writer>);

/// The possible range of applied writes.
#[derive(Clone, Copy, Debug, Default)]
struct Bounds {
    least: u64,
    most: u64,
}

impl Books {
    /// Resolves unknown outcomes and checks the histories against the stored data.
    pub(crate) fn check(&mut self, client: &mut Client) {
        let mut counts = [0_u64; 4];
        let mut shared = Bounds::default();
        for writer in &mut self.0 {
            for write in &mut writer.writes {
                let at = match write.fate {
                    Fate::Acknowledged(_) => 0,
                    Fate::Refused(_) => 1,
                    Fate::Unknown(_) => 2,
                    Fate::NoReply => 3,
                };
                counts[at] += 1;
                resolve(client, write);
            }
            writer.check(client);
            let part = writer.bounds(Kind::Shared);
            shared = Bounds { least: shared.least + part.least, most: shared.most + part.most };
        }
        let key = key(&self.0[0].names, Kind::Shared, 0);
        shared.check(&key, read_number(client, &key));
        self.check_shared_replies();
        let [acknowledged, refused, unknown, lost] = counts;
        println!(
            "{acknowledged} writes acknowledged, {refused} refused, {unknown} answered UNKNOWN, \
             {lost} without a reply: all accounted for"
        );
        assert!(acknowledged > 0, "nothing was tested");
    }

    /// Writes that were not acknowledged, as text.
    pub(crate) fn failures(&self) -> Vec<String> {
        let writes = self.0.iter().flat_map(|writer| &writer.writes);
        let failed = writes.filter(|write| !matches!(write.fate, Fate::Acknowledged(_)));
        failed.map(|write| format!("{write:?}")).collect()
    }

    /// Checks that a shared counter never returned the same value twice.
    fn check_shared_replies(&self) {
        let writes = self.0.iter().flat_map(|writer| &writer.writes);
        let mut replies: Vec<i64> = writes
            .filter(|write| write.kind == Kind::Shared)
            .filter_map(|write| match write.fate {
                Fate::Acknowledged(number) => Some(number).filter(|number| *number != 0),
                _ => None,
            })
            .collect();
        replies.sort_unstable();
        for pair in replies.windows(2) {
            assert_ne!(pair[0], pair[1], "two clients were told the same number");
        }
    }
}

/// Resolves an unknown outcome by querying the cluster.
fn resolve(client: &mut Client, write: &mut Write) {
    let Fate::Unknown(id) = &write.fate else { return };
    let reply = ask(client, &["QUORATE", "OUTCOME", id]);
    let word = reply.items().first().map(Value::text).unwrap_or_default();
    write.fate = match word.as_str() {
        // Its own reply comes with it; 0 keeps it out of the order of replies.
        "EXECUTED" => Fate::Acknowledged(0),
        "NOT-EXECUTED" => Fate::Refused(word),
        "FORGOTTEN" => Fate::NoReply,
        _ => panic!("the outcome of {write:?} is {reply:?}"),
    };
}

impl Bounds {
    fn check(self, what: &str, there: u64) {
        assert!(
            (self.least..=self.most).contains(&there),
            "{what}: {there} are there, where {self:?} are possible"
        );
    }
}

impl Writer {
    fn of(&self, kind: Kind) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(move |write| write.kind == kind)
    }

    fn bounds(&self, kind: Kind) -> Bounds {
        let least = self.of(kind).filter(|w| matches!(w.fate, Fate::Acknowledged(_))).count();
        let most = self.of(kind).filter(|w| !matches!(w.fate, Fate::Refused(_))).count();
        Bounds { least: least as u64, most: most as u64 }
    }

    fn check(&self, client: &mut Client) {
        let names = &self.names;
        for write in self.of(Kind::Set) {
            let key = key(names, Kind::Set, write.number);
            let reply = ask(client, &["GET", &key]);
            let there = reply.text() == value(write.number);
            let right = match write.fate {
                Fate::Acknowledged(_) => there,
                Fate::Refused(_) => reply.is_null(),
                Fate::Unknown(_) | Fate::NoReply => there || reply.is_null(),
            };
            assert!(right, "{key} is {} bytes, and {write:?}", reply.bytes().len());
        }
        for write in self.of(Kind::Pair) {
            let key = key(names, Kind::Pair, write.number);
            let reply = ask(client, &["MGET", &key, &partner(&key)]);
            let there = reply.items().iter().filter(|item| item.text() == write.number.to_string());
            let right = match (there.count(), &write.fate) {
                (2, fate) => !matches!(fate, Fate::Refused(_)),
                (0, fate) => !matches!(fate, Fate::Acknowledged(_)),
                _ => false,
            };
            assert!(right, "{key} and its partner are {reply:?}, and {write:?}");
        }
        let counter = key(names, Kind::Counter, 0);
        self.bounds(Kind::Counter).check(&counter, read_number(client, &counter));
        let mut last = 0;
        for write in self.of(Kind::Counter) {
            if let Fate::Acknowledged(number @ 1..) = write.fate {
                assert!(number > last, "{counter}: {number} was replied after {last}");
                last = number;
            }
        }
        self.check_list(client);
    }

    fn check_list(&self, client: &mut Client) {
        let list = key(&self.names, Kind::List, 0);
        let reply = ask(client, &["LRANGE", &list, "0", "-1"]);
        let items: Vec<u64> = reply.items().iter().filter_map(|i| i.text().parse().ok()).collect();
        let mut places = std::collections::HashMap::new();
        for (place, item) in items.iter().enumerate() {
            let earlier = places.insert(*item, place);
            assert!(earlier.is_none(), "{list}: {item} is there twice: {items:?}");
        }
        let mut last = None;
        for write in self.of(Kind::List) {
            let place = places.remove(&write.number);
            match write.fate {
                Fate::Acknowledged(reply) => {
                    assert!(place.is_some(), "{list}: {write:?} is lost");
                    // An outcome that was asked for later says nothing about the order.
                    if reply > 0 {
                        assert!(place > last, "{list}: {write:?} is out of order: {items:?}");
                        last = place;
                    }
                }
                Fate::Refused(_) => assert!(place.is_none(), "{list}: {write:?} is there"),
                Fate::Unknown(_) | Fate::NoReply => {}
            }
        }
        assert!(places.is_empty(), "{list}: nobody wrote {places:?}");
    }
}

fn read_number(client: &mut Client, key: &str) -> u64 {
    ask(client, &["GET", key]).number().unwrap_or(0) as u64
}
