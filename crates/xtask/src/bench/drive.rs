//! The load generator of the cluster families: one thread, any number of clients, one request in
//! flight on each, the same code for every protocol.
//!
//! Client *i* talks to node *i* modulo nodes; if there are fewer clients than nodes, each takes
//! the nodes in turn, request by request. Clients have a connection each, or share one to each node:
//! then Quorate's ask the node that leads, and etcd's are streams of one HTTP/2 connection.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::LocalSet;

use super::client::{VALUE_BYTES, key, mix, value};
use super::leaders::Leaders;
use super::session::{Protocol, Session, runtime};
use crate::Outcome;

/// The initial capacity of a client's latency vector.
const LATENCIES_CAPACITY: usize = 4096;

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Store 64 bytes under a random key.
    Put,
    /// Read a random key, which must be there.
    Get,
    /// Read a key that the client's node leads (`true`) or does not lead (`false`).
    GetLed(bool),
    /// Read this many consecutive keys, which must be there, with one `MGET`.
    GetMany(u64),
    /// Store two keys atomically, which share a shard only by chance.
    Both(Verb),
}

/// The operation on two keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Mset,
    /// Two SETs in MULTI.
    Exec,
}

/// The results of a run.
#[derive(Debug)]
pub(crate) struct Driven {
    pub(crate) requests: u64,
    pub(crate) seconds: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
}

/// Connected clients.
pub(crate) struct Driver {
    runtime: Runtime,
    /// The tasks that drive shared connections.
    tasks: LocalSet,
    clients: Vec<Client>,
}

struct Client {
    /// One, or one to each node.
    sessions: Vec<Session>,
    /// The node of the first session.
    node: usize,
    /// Which node leads a key, if the client knows it; else it takes its sessions in turn.
    leaders: Option<Rc<Leaders>>,
    random: u64,
}

/// When a client stops.
#[derive(Clone)]
enum Until {
    Time(Instant),
    /// When all clients together have stored this many keys.
    Stored(Rc<Cell<u64>>, u64),
}

impl Driver {
    pub(crate) fn connect(protocol: Protocol, ports: &[u16], clients: usize) -> Outcome<Self> {
        let runtime = runtime()?;
        let tasks = LocalSet::new();
        let connected = tasks.block_on(&runtime, connect(protocol, ports, clients));
        let clients = connected.map_err(|e| format!("cannot connect: {e}"))?;
        Ok(Self { runtime, tasks, clients })
    }

    /// Fetches the slot map for [`Action::GetLed`].
    pub(crate) fn learn_leaders(&mut self, ports: &[u16]) -> Outcome<()> {
        let leaders = Rc::new(Leaders::ask(ports).map_err(|e| format!("no leaders: {e}"))?);
        self.clients.iter_mut().for_each(|client| client.leaders = Some(Rc::clone(&leaders)));
        Ok(())
    }

    /// Stores keys `0..count` once.
    pub(crate) fn fill(&mut self, count: u64) -> Outcome<()> {
        self.drive(Action::Put, &Until::Stored(Rc::new(Cell::new(0)), count), count).map(|_| ())
    }

    /// Runs `action` on keys `0..keys` for `time`. Stops at the first failure.
    pub(crate) fn run(&mut self, action: Action, keys: u64, time: Duration) -> Outcome<Driven> {
        self.drive(action, &Until::Time(Instant::now() + time), keys)
    }

    fn drive(&mut self, action: Action, until: &Until, keys: u64) -> Outcome<Driven> {
        let start = Instant::now();
        let clients = std::mem::take(&mut self.clients);
        let until = until.clone();
        let work = async move {
            let work = |client: Client| client.work(action, until.clone(), keys);
            let tasks: Vec<_> =
                clients.into_iter().map(work).map(tokio::task::spawn_local).collect();
            let mut ends = Vec::with_capacity(tasks.len());
            for task in tasks {
                ends.push(task.await);
            }
            ends
        };
        let ends = self.tasks.block_on(&self.runtime, work);
        let seconds = start.elapsed().as_secs_f64();
        let mut latencies = Vec::new();
        for end in ends {
            let (client, own) = end.map_err(|e| format!("the load generator failed: {e}"))??;
            self.clients.push(client);
            latencies.extend(own);
        }
        latencies.sort_unstable();
        Ok(Driven {
            requests: latencies.len() as u64,
            seconds,
            p50_ms: percentile_ms(&latencies, 50),
            p99_ms: percentile_ms(&latencies, 99),
        })
    }
}

/// Returns a percentile of sorted nanoseconds, in milliseconds.
pub(crate) fn percentile_ms(sorted: &[u64], percent: usize) -> f64 {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).map_or(0.0, |nanos| *nanos as f64 / 1e6)
}

async fn connect(
    protocol: Protocol,
    ports: &[u16],
    clients: usize,
) -> std::io::Result<Vec<Client>> {
    let mut open: Vec<Option<Session>> = ports.iter().map(|_| None).collect();
    let leaders = match protocol {
        Protocol::SharedResp => Some(Rc::new(Leaders::ask(ports)?)),
        Protocol::Resp | Protocol::Etcd | Protocol::SharedEtcd => None,
    };
    let mut connected = Vec::with_capacity(clients);
    for index in 0..clients {
        let nodes = if clients < ports.len() || leaders.is_some() {
            0..ports.len()
        } else {
            let node = index % ports.len();
            node..node + 1
        };
        let (node, mut sessions) = (nodes.start, Vec::with_capacity(nodes.len()));
        for node in nodes {
            if let Some(share) = open[node].as_ref().and_then(Session::share) {
                sessions.push(share);
                continue;
            }
            let session = Session::connect(protocol, ports[node]).await?;
            if protocol == protocol.shared() {
                open[node] = session.share();
            }
            sessions.push(session);
        }
        let leaders = leaders.clone();
        connected.push(Client { sessions, node, leaders, random: mix(index as u64 + 1) });
    }
    Ok(connected)
}

impl Client {
    /// Sends requests sequentially and returns their latencies in nanoseconds.
    async fn work(mut self, action: Action, until: Until, keys: u64) -> Outcome<(Self, Vec<u64>)> {
        let mut latencies = Vec::with_capacity(LATENCIES_CAPACITY);
        let mut start = Instant::now();
        loop {
            let index = match &until {
                Until::Time(end) if start >= *end => break,
                Until::Time(_) => {
                    self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
                    mix(self.random) % keys
                }
                Until::Stored(next, count) => {
                    let index = next.get();
                    if index == *count {
                        break;
                    }
                    next.set(index + 1);
                    index
                }
            };
            let key = key(index);
            let leader = self.leaders.as_ref().map(|leaders| leaders.of(key.as_bytes()));
            if action == Action::GetLed(leader != Some(self.node)) {
                start = Instant::now();
                continue;
            }
            let turn = leader.unwrap_or(latencies.len()) % self.sessions.len();
            let session = &mut self.sessions[turn];
            match action {
                Action::Put => {
                    let stored = session.put(key.as_bytes(), &value(index)).await;
                    stored.map_err(|e| format!("storing {key}: {}", e.text()))?;
                }
                Action::Get | Action::GetLed(_) => {
                    let found = session.get(key.as_bytes()).await;
                    let found = found.map_err(|e| format!("reading {key}: {}", e.text()))?;
                    if found.is_none_or(|found| found.len() != VALUE_BYTES) {
                        return Err(format!("{key} is lost"));
                    }
                }
                Action::GetMany(count) => {
                    let all = Vec::from_iter(
                        (index..index + count).map(|it| super::client::key(it % keys)),
                    );
                    session
                        .get_all(&all)
                        .await
                        .map_err(|e| format!("reading from {key}: {}", e.text()))?;
                }
                Action::Both(verb) => {
                    let [a, b] = [format!("{key}a"), format!("{key}b")];
                    let keys = [a.as_bytes(), b.as_bytes()];
                    let done = session.put_both(keys, &value(index), verb == Verb::Exec).await;
                    done.map_err(|e| format!("{verb:?} of {a} and {b}: {}", e.text()))?;
                }
            }
            let end = Instant::now();
            latencies.push((end - start).as_nanos() as u64);
            start = end;
        }
        Ok((self, latencies))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_ranks() {
        let millis: Vec<u64> = (1..=200).map(|ms| ms * 1_000_000).collect();
        assert_eq!(percentile_ms(&millis, 50), 100.0);
        assert_eq!(percentile_ms(&millis, 99), 198.0);
        assert_eq!(percentile_ms(&millis[..1], 99), 1.0);
        assert_eq!(percentile_ms(&[], 50), 0.0);
    }
}
