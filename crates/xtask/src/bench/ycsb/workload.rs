//! The request mixes of YCSB's core workloads, and the clients that send them.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use quorate_base::Prng;
use quorate_resp::{Value, write_request};

use super::backlog;
use crate::Outcome;
use crate::bench::client::{Client, VALUE_BYTES, key, value};
use crate::bench::drive::{Driven, percentile_ms};

pub(super) const RECORD_BYTES: usize = 1024;
pub(super) const CLIENTS: u64 = 8;
pub(super) const PIPELINE: usize = 16;
pub(super) const ZIPF_EXPONENT: f64 = 0.99;
/// A prime above any key count, so that multiplying by it permutes the ranks.
const SCATTER: u64 = 2_654_435_761;

#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    load: Load,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Strings { write_percent: u64, is_uniform: bool },
    Poll,
    CappedStream,
}

pub(super) const BACKLOGS: [Workload; 2] = [
    Workload { name: "poll", load: Load::Poll },
    Workload { name: "capped stream", load: Load::CappedStream },
];

pub(super) const WORKLOADS: [Workload; 4] = [
    Workload { name: "A", load: Load::Strings { write_percent: 50, is_uniform: false } },
    Workload { name: "B", load: Load::Strings { write_percent: 5, is_uniform: false } },
    Workload { name: "C", load: Load::Strings { write_percent: 0, is_uniform: false } },
    Workload { name: "C uniform", load: Load::Strings { write_percent: 0, is_uniform: true } },
];

impl Workload {
    /// Sends requests for `time`. The same seed sends the same ones. Latencies are a pipeline's.
    pub(super) fn run(self, port: u16, keys: &Keys, seed: u64, time: Duration) -> Outcome<Driven> {
        let start = Instant::now();
        let (count, pipeline) = if self.load == Load::Poll { (1, 1) } else { (CLIENTS, PIPELINE) };
        let ends: Vec<_> = thread::scope(|scope| {
            let spawn = |client| {
                let prng = Prng::new(seed * CLIENTS + client);
                scope.spawn(move || self.send(port, keys, prng, start + time))
            };
            let clients: Vec<_> = (0..count).map(spawn).collect();
            clients.into_iter().map(thread::ScopedJoinHandle::join).collect()
        });
        let seconds = start.elapsed().as_secs_f64();
        let mut latencies = Vec::new();
        for end in ends {
            latencies.extend(end.map_err(|_| "a client panicked")?.map_err(|e| e.to_string())?);
        }
        latencies.sort_unstable();
        let [p50_ms, p99_ms] = [50, 99].map(|percent| percentile_ms(&latencies, percent));
        Ok(Driven { requests: (latencies.len() * pipeline) as u64, seconds, p50_ms, p99_ms })
    }

    /// Sends pipelines until `end`, checks the replies, and returns the latencies in nanoseconds.
    fn send(self, port: u16, keys: &Keys, mut prng: Prng, end: Instant) -> io::Result<Vec<u64>> {
        let mut client = Client::connect(port)?;
        let (mut batch, mut latencies) = (Vec::new(), Vec::new());
        let record = value(prng.next_u64()).repeat(RECORD_BYTES / VALUE_BYTES);
        while latencies.is_empty() || Instant::now() < end {
            let Load::Strings { write_percent, is_uniform } = self.load else {
                let start = Instant::now();
                match self.load {
                    Load::Poll => backlog::poll(&mut client, &mut prng, keys.count())?,
                    _ => backlog::add_capped(&mut client, PIPELINE, keys.count())?,
                }
                latencies.push(start.elapsed().as_nanos() as u64);
                continue;
            };
            batch.clear();
            let writes = [(); PIPELINE].map(|()| prng.below(100) < write_percent);
            for is_write in writes {
                let index =
                    if is_uniform { prng.below(keys.count()) } else { keys.zipf(&mut prng) };
                if is_write {
                    write_request(&mut batch, &[b"SET", key(index).as_bytes(), &record]);
                } else {
                    write_request(&mut batch, &["GET", &key(index)]);
                }
            }
            let start = Instant::now();
            client.send(&batch)?;
            for is_write in writes {
                match client.receive()? {
                    Value::Simple(ok) if is_write && ok == "OK" => {}
                    Value::Bulk(found) if !is_write && found.len() == RECORD_BYTES => {}
                    other => return Err(io::Error::other(format!("unexpected reply {other:?}"))),
                }
            }
            latencies.push(start.elapsed().as_nanos() as u64);
        }
        Ok(latencies)
    }
}

/// The loaded keys, as the cumulative Zipf weights of their ranks.
pub(super) struct Keys(Vec<f64>);

impl Keys {
    pub(super) fn new(count: u64) -> Self {
        let add = |sum: &mut f64, rank: u64| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        };
        Self((1..=count).scan(0.0, add).collect())
    }

    pub(super) fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Draws a key. Popular keys are scattered, so that they share no blocks in a sorted store.
    fn zipf(&self, prng: &mut Prng) -> u64 {
        let point = prng.unit_f64() * self.0[self.0.len() - 1];
        self.0.partition_point(|sum| *sum < point) as u64 * SCATTER % self.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn popularity_follows_zipfs_law_and_reaches_every_key() {
        let (keys, mut prng, mut hits) = (Keys::new(100), Prng::new(1), [0.0; 100]);
        (0..100_000).for_each(|_| hits[keys.zipf(&mut prng) as usize] += 1.0);
        let tenth = hits[(9 * SCATTER % 100) as usize];
        assert!((9.0..10.6).contains(&(hits[0] / tenth)), "{hits:?}");
        assert!(hits.iter().all(|count| *count > 0.0));
    }
}
