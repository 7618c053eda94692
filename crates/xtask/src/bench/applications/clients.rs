//! The clients of the command mixes: tasks on one thread, each with a connection of its own.
//!
//! Client *i* talks to node *i* modulo nodes. An operation counts once all its replies are good.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate_resp::write_request;
use tokio::runtime::Runtime;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use super::mixes::{Beside, CHANNEL, Encoder, Mix, Operation, Setback, Trip, setback};
use crate::Outcome;
use crate::bench::client::mix;
use crate::bench::drive::{Driven, percentile_ms};
use crate::bench::session::{RespSession, runtime};

/// Longest wait for replies and messages after the end of a run.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The servers that clients connect to.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) ports: &'a [u16],
    /// The number of preloaded keys.
    pub(super) loaded: u64,
    /// Whether writes must be followed by `WAIT` and `WAITAOF`.
    pub(super) waits: bool,
}

/// The errors that clients saw.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Errors {
    count: u64,
    first: Option<String>,
}

impl Errors {
    pub(super) fn record(&mut self, text: &str) {
        self.count += 1;
        self.first.get_or_insert_with(|| text.to_owned());
    }

    /// Returns the line for the report, if there were errors.
    pub(super) fn note(&self, work: &str, system: &str) -> Option<String> {
        let first = self.first.as_ref()?;
        Some(format!("**{work} had errors** on {system}: {}, the first `{first}`", self.count))
    }
}

/// Connected clients.
pub(super) struct Clients {
    runtime: Runtime,
    tasks: LocalSet,
    clients: Vec<Client>,
    subscribers: u64,
    /// Messages that all subscribers together have received in this run.
    delivered: Rc<Cell<u64>>,
    /// Over all runs.
    pub(super) errors: Errors,
}

struct Client {
    session: RespSession,
    encoder: Encoder,
    operation: Operation,
    is_counted: bool,
    seed: u64,
    previous: Vec<u8>,
}

/// What a client did in one run.
#[derive(Default)]
struct Tally {
    latencies_ns: Vec<u64>,
    retries: u64,
    errors: Vec<String>,
}

impl Clients {
    /// Connects the clients of all `mixes`, which will run at the same time.
    pub(super) fn connect(target: Target<'_>, mixes: &[Mix]) -> Outcome<Self> {
        let (mut roles, mut subscribers) = (Vec::new(), 0);
        for mix in mixes {
            roles.extend(vec![(mix.operation, true); mix.clients]);
            match mix.beside {
                Some(Beside::Clients(operation, n)) => roles.extend(vec![(operation, false); n]),
                Some(Beside::Subscribers(n)) => subscribers += n,
                None => {}
            }
        }
        let (runtime, tasks, delivered) = (runtime()?, LocalSet::new(), Rc::default());
        let port = |index: usize| target.ports[index % target.ports.len()];
        let connect = async {
            for index in 0..subscribers {
                subscribe(port(index), Rc::clone(&delivered)).await?;
            }
            let mut clients = Vec::new();
            for (index, (operation, is_counted)) in roles.into_iter().enumerate() {
                clients.push(Client {
                    session: RespSession::connect(port(index)).await?,
                    encoder: Encoder::new(index, target.loaded, target.waits),
                    operation,
                    is_counted,
                    seed: mix(index as u64),
                    previous: Vec::new(),
                });
            }
            io::Result::Ok(clients)
        };
        let clients = tasks.block_on(&runtime, async { timeout(DRAIN_TIMEOUT, connect).await? });
        let clients = clients.map_err(|e| format!("cannot connect: {e}"))?;
        let (subscribers, errors) = (subscribers as u64, Errors::default());
        Ok(Self { runtime, tasks, clients, subscribers, delivered, errors })
    }

    /// Runs for `time`, and until all replies and published messages have arrived. Also returns the
    /// number of retries. After a failure, the clients are gone.
    pub(super) fn run(&mut self, time: Duration) -> Outcome<(Driven, u64)> {
        let start = Instant::now();
        let (mut latencies, mut retries, mut published) = (Vec::new(), 0, 0);
        self.delivered.set(0);
        let run = async {
            let spawn = |client: Client| spawn_local(client.work(start + time));
            for task in self.clients.drain(..).map(spawn).collect::<Vec<_>>() {
                let (client, tally) = task.await??;
                tally.errors.iter().for_each(|text| self.errors.record(text));
                if client.operation == Operation::Publish {
                    published += tally.latencies_ns.len() as u64;
                }
                if client.is_counted {
                    latencies.extend(tally.latencies_ns);
                    retries += tally.retries;
                }
                self.clients.push(client);
            }
            while self.delivered.get() < published * self.subscribers {
                sleep(Duration::from_millis(1)).await;
            }
            io::Result::Ok(())
        };
        self.tasks
            .block_on(&self.runtime, async { timeout(time + DRAIN_TIMEOUT, run).await })
            .map_err(|_| format!("replies or messages are missing after {DRAIN_TIMEOUT:?}"))?
            .map_err(|e| format!("a client failed: {e}"))?;
        let seconds = start.elapsed().as_secs_f64();
        latencies.sort_unstable();
        let [p50_ms, p99_ms] = [50, 99].map(|percent| percentile_ms(&latencies, percent));
        Ok((Driven { requests: latencies.len() as u64, seconds, p50_ms, p99_ms }, retries))
    }
}

/// Subscribes, and leaves a task that counts the messages.
async fn subscribe(port: u16, delivered: Rc<Cell<u64>>) -> io::Result<()> {
    let mut session = RespSession::connect(port).await?;
    let mut request = Vec::new();
    write_request(&mut request, &["SUBSCRIBE", CHANNEL]);
    session.send(&request).await?;
    if let Some(Setback::Error(text)) = setback(session.next_reply().await?) {
        return Err(io::Error::other(text));
    }
    spawn_local(async move {
        // A lost connection shows as missing messages.
        while session.next_reply().await.is_ok() {
            delivered.set(delivered.get() + 1);
        }
    });
    Ok(())
}

impl Client {
    async fn work(mut self, end: Instant) -> io::Result<(Self, Tally)> {
        let mut tally = Tally::default();
        let mut now = Instant::now();
        let mut begun = now;
        while now < end {
            let setback = self.attempt().await?;
            now = Instant::now();
            match setback {
                None => tally.latencies_ns.push((now - begun).as_nanos() as u64),
                Some(Setback::Error(text)) => tally.errors.push(text),
                Some(Setback::Retry) => {
                    tally.retries += 1;
                    continue;
                }
            }
            (self.seed, begun) = (self.seed.wrapping_add(1), now);
        }
        Ok((self, tally))
    }

    /// Stops after the first round trip with a setback. An error outranks a retry.
    async fn attempt(&mut self) -> io::Result<Option<Setback>> {
        let (operation, seed) = (self.operation, self.seed);
        for index in 0..operation.round_trips() {
            let trip = Trip { operation, index, seed, previous: &self.previous };
            let (request, commands) = self.encoder.encode(trip);
            self.session.send(request).await?;
            let mut worst = None;
            for command in 0..commands {
                let reply = self.session.next_reply().await?;
                if command == 0 && index + 1 < operation.round_trips() {
                    reply.clone_into(&mut self.previous);
                }
                if !matches!(worst, Some(Setback::Error(_))) {
                    worst = setback(reply).or(worst);
                }
            }
            if worst.is_some() {
                return Ok(worst);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use quorate_resp::{ReplyDecoder, Value};

    use super::*;

    /// Answers EXEC with an abort, an error and a success in turn. Returns the keys of each
    /// transaction.
    fn serve(listener: &TcpListener) -> Vec<Vec<Value>> {
        let (mut stream, _) = listener.accept().unwrap();
        let (mut requests, mut buffer) = (ReplyDecoder::default(), [0; 1024]);
        let (mut transactions, mut keys) = (Vec::new(), Vec::new());
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            requests.feed(&buffer[..count]);
            let mut replies = String::new();
            while let Some(Value::Array(words)) = requests.next_value().unwrap() {
                keys.extend(words.get(1).cloned());
                if words[0] == Value::bulk("EXEC") {
                    replies += ["*-1\r\n", "*1\r\n-OOM\r\n", "*0\r\n"][transactions.len() % 3];
                    transactions.push(std::mem::take(&mut keys));
                } else {
                    replies += "+OK\r\n";
                }
            }
            stream.write_all(replies.as_bytes()).unwrap();
        }
        transactions
    }

    #[test]
    fn neither_a_retry_nor_an_error_counts_as_an_operation() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ports = [listener.local_addr().unwrap().port()];
        let server = std::thread::spawn(move || serve(&listener));
        let target = Target { ports: &ports, loaded: 100_000, waits: false };
        let mix = Mix { name: "", operation: Operation::Multi, clients: 1, beside: None };
        let mut clients = Clients::connect(target, &[mix]).unwrap();
        let (mut operations, mut retries) = (0, 0);
        while operations < 2 {
            let (driven, retried) = clients.run(Duration::from_millis(5)).unwrap();
            (operations, retries) = (operations + driven.requests, retries + retried);
        }
        let errors = clients.errors.count;
        drop(clients);

        let keys = server.join().unwrap();
        let sent = keys.len() as u64;
        assert_eq!([retries, errors, operations], [sent.div_ceil(3), (sent + 1) / 3, sent / 3]);
        assert_eq!(keys[0], keys[1], "a retry has the same keys");
        assert_ne!(keys[1], keys[2]);
    }

    #[test]
    fn errors_are_reported_with_their_number_and_the_first() {
        let mut errors = Errors::default();
        assert_eq!(errors.note("set", "Q"), None);
        errors.record("OOM");
        errors.record("ERR");
        assert_eq!(errors.note("set", "Q").unwrap(), "**set had errors** on Q: 2, the first `OOM`");
    }
}
