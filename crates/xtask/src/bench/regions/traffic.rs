//! Paced clients that time each request, and the probes that time a failover.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use quorate_base::limits::SLOTS;
use quorate_base::slot::slot_of;
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::{interval, sleep, timeout};

use super::deployment::Deployment;
use crate::Outcome;
use crate::bench::client::{key, mix, value};
use crate::bench::failover::RANGES;
use crate::bench::session::{Failure, Protocol, Session, block_on};

pub(super) const KEYS: u64 = 10_000;
pub(super) const BOUND_MS: u64 = 2_000;
/// The least interval between a client's requests, which keeps the shared machine mostly idle.
pub(super) const PACE: Duration = Duration::from_millis(100);
/// The interval between a shard's probes.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(150);
/// A probe's timeout in longest round trips. At the bound: later probes take over.
const PROBE_ROUND_TRIPS: u32 = 5;
/// The longest wait for a reply or a failover. At the bound: it counts as failed.
const TIMEOUT: Duration = Duration::from_secs(30);

static KEYS_BY_SHARD: LazyLock<Vec<Vec<String>>> = LazyLock::new(|| {
    let mut shards = vec![Vec::new(); RANGES];
    for key in (0..KEYS).map(key) {
        shards[usize::from(slot_of(key.as_bytes())) * RANGES / usize::from(SLOTS)].push(key);
    }
    shards
});

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Set,
    Get,
    BoundedGet,
}

/// What a group of clients, one per shard, has seen.
#[derive(Default)]
pub(super) struct Timings {
    /// The latencies of successful requests in milliseconds, by shard.
    by_shard: Vec<Vec<f64>>,
    pub(super) errors: Vec<String>,
}

impl Timings {
    pub(super) fn count(&self) -> usize {
        self.by_shard.iter().map(Vec::len).sum()
    }

    pub(super) fn percentile(&self, percent: usize) -> f64 {
        percentile(self.by_shard.concat(), percent)
    }

    /// The mean of the shards' medians. Pooling would favour near shards, which answer more often.
    pub(super) fn mean_over_shards(&self) -> f64 {
        let medians = self.by_shard.iter().map(|shard| percentile(shard.clone(), 50));
        medians.sum::<f64>() / self.by_shard.len() as f64
    }
}

fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() * percent / 100).copied().unwrap_or(f64::NAN)
}

/// Runs a client per shard for each pair of region and request, and returns each pair's timings.
pub(super) fn run(
    cluster: &Deployment<'_>,
    groups: &[(usize, Request)],
    time: Duration,
) -> Outcome<Vec<Timings>> {
    let (protocol, ports) = (cluster.product.protocol(), cluster.ports());
    block_on(LocalSet::new().run_until(async {
        let start = |&(region, request): &(usize, Request)| {
            let start = |shard| spawn_local(client(protocol, ports[region], request, shard, time));
            Vec::from_iter((0..RANGES).map(start))
        };
        let mut all = Vec::new();
        for clients in Vec::from_iter(groups.iter().map(start)) {
            let mut timings = Timings::default();
            for client in clients {
                let (latencies, errors) = client.await.map_err(|e| e.to_string())??;
                timings.by_shard.push(latencies);
                timings.errors.extend(errors);
            }
            all.push(timings);
        }
        Ok(all)
    }))
}

/// Returns the latencies and the errors. Fails if it cannot connect.
async fn client(
    protocol: Protocol,
    port: u16,
    request: Request,
    shard: usize,
    time: Duration,
) -> Outcome<(Vec<f64>, Vec<String>)> {
    let connect = || {
        within_timeout(async move {
            let mut session = Session::connect(protocol, port).await?;
            if request == Request::BoundedGet {
                session.allow_stale(BOUND_MS).await?;
            }
            Ok(session)
        })
    };
    let keys = &KEYS_BY_SHARD[shard];
    let mut session = connect().await?;
    let mut random = RandomState::new().hash_one(shard);
    // Clients in lockstep would queue behind each other.
    sleep(PACE / 1000 * (random % 1000) as u32).await;
    let (mut latencies, mut errors) = (Vec::new(), Vec::new());
    let end = Instant::now() + time;
    while Instant::now() < end {
        random = mix(random);
        let key = keys[random as usize % keys.len()].as_bytes();
        let sent = Instant::now();
        let reply = match request {
            Request::Set => within_timeout(session.put(key, &value(random))).await,
            Request::Get | Request::BoundedGet => within_timeout(session.get(key)).await.map(drop),
        };
        match reply {
            Ok(()) => latencies.push(sent.elapsed().as_secs_f64() * 1e3),
            Err(error) => {
                errors.push(error);
                session = connect().await?;
            }
        }
        sleep(PACE.saturating_sub(sent.elapsed())).await;
    }
    Ok((latencies, errors))
}

/// Returns the time until every shard has acknowledged a new write from `region`.
pub(super) fn time_until_writable(cluster: &Deployment<'_>, region: usize) -> Outcome<Duration> {
    let (protocol, port) = (cluster.product.protocol(), cluster.ports()[region]);
    let limit = cluster.network.longest_round_trip() * PROBE_ROUND_TRIPS;
    let shards = if cluster.is_quorate() { RANGES } else { 1 };
    let started = Instant::now();
    block_on(LocalSet::new().run_until(within_timeout(async {
        let mut probes = JoinSet::new();
        for keys in &KEYS_BY_SHARD[..shards] {
            probes.spawn_local(probe(protocol, port, &keys[0], limit));
        }
        probes.join_all().await.into_iter().collect::<Result<(), _>>()?;
        Ok(started.elapsed())
    })))
}

/// Writes until one attempt succeeds. Attempts overlap: one that was forwarded to the lost leader
/// may hang, and waiting for it would measure the timeout.
async fn probe(
    protocol: Protocol,
    port: u16,
    key: &'static str,
    limit: Duration,
) -> Result<(), Failure> {
    let (mut attempts, mut ticks) = (JoinSet::new(), interval(PROBE_INTERVAL));
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let mut session = Session::connect(protocol, port).await?;
                let write = async move { session.put(key.as_bytes(), &value(0)).await };
                attempts.spawn_local(timeout(limit, write));
            }
            Some(outcome) = attempts.join_next() => {
                if matches!(outcome, Ok(Ok(Ok(())))) {
                    return Ok(());
                }
            }
        }
    }
}

pub(super) async fn within_timeout<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Outcome<T> {
    match timeout(TIMEOUT, work).await {
        Ok(outcome) => outcome.map_err(|failure| failure.text().to_owned()),
        Err(_) => Err(format!("timed out after {} s", TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_weigh_the_same_however_often_they_answer() {
        let timings = Timings { by_shard: vec![vec![90.0; 9], vec![300.0]], errors: Vec::new() };
        assert_eq!(timings.mean_over_shards(), 195.0);
        assert_eq!([timings.percentile(50), timings.percentile(99)], [90.0, 300.0]);
    }
}
