//! What is measured. Each scenario has a fresh cluster and records rows of the report.

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use super::admin;
use super::deployment::Deployment;
use super::network::{AP, EU, REGIONS, RoundTrips, US};
use super::traffic::{self, KEYS, Request, Timings};
use crate::Outcome;
use crate::bench::client::load;

pub(super) const USUAL: RoundTrips = [90, 150, 230];
pub(super) const FAR: RoundTrips = [150, 250, 320];
const LOSS_PER_MILLE: u64 = 5;
/// The load under packet loss lasts this many times as long as a round of other scenarios.
pub(super) const LOSS_FACTOR: u32 = 12;
/// Long enough to open sessions.
const WARM_UP: Duration = Duration::from_secs(2);
const WRITERS: [(usize, Request); 3] = [(EU, Request::Set), (US, Request::Set), (AP, Request::Set)];
const READERS: [(usize, Request); 3] =
    [(EU, Request::BoundedGet), (US, Request::BoundedGet), (AP, Request::BoundedGet)];

const WANTED_READ_MS: f64 = 5.0;
/// The target for a write, beyond the round trip to its majority.
const WANTED_WRITE_MS: f64 = 10.0;
const WANTED_FAILOVER_ROUND_TRIPS: f64 = 12.0;

/// Shared by running trials, and held exclusively by one that measures latency.
pub(super) static MACHINE: RwLock<()> = RwLock::new(());

/// One round's figure for a row of the report.
pub(super) struct Figure {
    pub(super) row: String,
    pub(super) value: f64,
    pub(super) wanted_below: Option<f64>,
}

/// One scenario on one system.
pub(super) struct Trial<'a> {
    pub(super) cluster: Deployment<'a>,
    pub(super) rounds: u32,
    pub(super) round_time: Duration,
    /// The trial's share of [`MACHINE`]; `None` in a smoke test, which never waits for it.
    pub(super) shared: Option<RwLockReadGuard<'static, ()>>,
    pub(super) figures: Vec<Figure>,
}

/// Writes with the default placement of leaders.
pub(super) fn leaders_anywhere(trial: &mut Trial<'_>) -> Outcome<()> {
    trial.cluster.wait_until_balanced()?;
    let _alone = trial.run_alone();
    trial.writes("leaders anywhere", None)
}

/// Writes and linearizable reads in the leaders' region.
pub(super) fn leaders_near(trial: &mut Trial<'_>) -> Outcome<()> {
    trial.cluster.lead_from_eu()?;
    let _alone = trial.run_alone();
    trial.writes("`--leaders eu`", Some(USUAL[0] as f64 + WANTED_WRITE_MS))?;
    let groups = [(EU, Request::Get)];
    trial.warm_up(&groups)?;
    for _ in 0..trial.rounds {
        let timings = trial.round(&groups)?;
        trial.record_reads("linearizable GET at the leader", &timings[0]);
    }
    Ok(())
}

/// Bounded reads in every region while all regions write.
pub(super) fn bounded_reads(trial: &mut Trial<'_>) -> Outcome<()> {
    trial.cluster.lead_from_eu()?;
    let ports = trial.cluster.ports();
    load(ports[EU], KEYS)?;
    let _alone = trial.run_alone();
    let groups = [READERS, WRITERS].concat();
    trial.warm_up(&groups)?;
    let counters =
        || ports.iter().map(|port| admin::local_reads(*port)).collect::<Outcome<Vec<_>>>();
    for _ in 0..trial.rounds {
        let (before, timings, after) = (counters()?, trial.round(&groups)?, counters()?);
        for (at, region) in REGIONS.iter().enumerate() {
            let work = format!("bounded GET in {region}");
            trial.record_reads(&work, &timings[at]);
            let share = (after[at] - before[at]) as f64 / timings[at].count() as f64;
            trial.record(format!("{work}: % local"), 100.0 * share, None);
        }
    }
    Ok(())
}

/// Three voters in eu, and a non-voting replica in each other region.
pub(super) fn readers(trial: &mut Trial<'_>) -> Outcome<()> {
    const WORK: &str = "`--voters eu --readers us,ap`";
    trial.cluster.alter("VOTERS eu READERS us,ap")?;
    let ports = trial.cluster.ports();
    let in_eu = [&ports[..=EU], &ports[REGIONS.len()..]].concat();
    trial.cluster.until(|_| admin::led_shards(&in_eu, 2))?;
    load(ports[EU], KEYS)?;
    let _alone = trial.run_alone();
    let groups = [&[(EU, Request::Set)], &READERS[..]].concat();
    trial.warm_up(&groups)?;
    for _ in 0..trial.rounds {
        let timings = trial.round(&groups)?;
        let ms = timings[0].mean_over_shards();
        trial.record(format!("{WORK}, SET in eu: ms"), ms, Some(WANTED_WRITE_MS));
        let ms = timings[1..].iter().map(|reads| reads.percentile(50)).fold(0.0, f64::max);
        let row = format!("{WORK}, bounded GET in the slowest region: p50 ms");
        trial.record(row, ms, Some(WANTED_READ_MS));
    }
    Ok(())
}

/// Elections under packet loss, in one long round: a median of short ones would hide rare events.
pub(super) fn packet_loss(trial: &mut Trial<'_>) -> Outcome<()> {
    if trial.cluster.is_quorate() {
        trial.cluster.wait_until_balanced()?;
    } else {
        trial.cluster.lead_from_eu()?;
    }
    // Lets the balancer finish, as its transfers raise terms too.
    traffic::run(&trial.cluster, &WRITERS, 4 * trial.round_time)?;
    let time = trial.round_time * trial.rounds * LOSS_FACTOR;
    let (protocol, ports) = (trial.cluster.product.protocol(), trial.cluster.ports());
    let before = admin::terms(protocol, &ports)?;
    trial.cluster.network.set_loss(LOSS_PER_MILLE);
    let work = format!("{} % loss", LOSS_PER_MILLE as f64 / 10.0);
    trial.count_errors(&work, &WRITERS, time)?;
    let rate = (admin::terms(protocol, &ports)? - before) as f64 * 60.0 / time.as_secs_f64();
    trial.record(format!("{work}: elections a minute"), rate, Some(1.0));
    Ok(())
}

pub(super) fn kill(trial: &mut Trial<'_>) -> Outcome<()> {
    trial.failover("kill -9", |cluster| cluster.kill(EU))
}

pub(super) fn cut(trial: &mut Trial<'_>) -> Outcome<()> {
    trial.failover("a silent partition", |cluster| cluster.network.set_cut(EU, true))
}

/// Reads and writes at [`FAR`] distances. Losing eu leaves only the longest link.
pub(super) fn far(trial: &mut Trial<'_>) -> Outcome<()> {
    let work = format!("{}/{}/{} ms", FAR[0], FAR[1], FAR[2]);
    let groups = [EU, US, AP].map(|region| [(region, Request::Set), (region, Request::Get)]);
    let time = trial.round_time * trial.rounds;
    trial.cluster.lead_from_eu()?;
    trial.count_errors(&work, groups.as_flattened(), time)?;
    trial.cluster.kill(EU);
    let seconds = traffic::time_until_writable(&trial.cluster, US)?.as_secs_f64();
    trial.record(format!("{work}, one failover after kill -9: s"), seconds, None);
    trial.count_errors(&format!("{work}, then without eu"), groups[US..].as_flattened(), time)
}

impl Trial<'_> {
    /// Waits until all other clusters are idle, and keeps them so while the guard lives.
    fn run_alone(&mut self) -> Option<RwLockWriteGuard<'static, ()>> {
        drop(self.shared.take()?);
        Some(MACHINE.write().unwrap_or_else(PoisonError::into_inner))
    }

    fn writes(&mut self, placement: &str, wanted_ms: Option<f64>) -> Outcome<()> {
        let groups = [(EU, Request::Set)];
        self.warm_up(&groups)?;
        for _ in 0..self.rounds {
            let ms = self.round(&groups)?[0].mean_over_shards();
            self.record(format!("SET in eu, {placement}: ms"), ms, wanted_ms);
            let row = format!("SET in eu, {placement}: round trips to the nearest majority");
            self.record(row, ms / USUAL[0] as f64, None);
        }
        Ok(())
    }

    fn failover(&mut self, fault: &str, inject: fn(&mut Deployment<'_>)) -> Outcome<()> {
        for _ in 0..self.rounds {
            self.cluster.restore(EU)?;
            self.cluster.lead_from_eu()?;
            self.warm_up(&[(US, Request::Set)])?;
            inject(&mut self.cluster);
            let time = traffic::time_until_writable(&self.cluster, US)?;
            self.record(format!("failover after {fault}: s"), time.as_secs_f64(), None);
            let trips = time.div_duration_f64(self.cluster.network.longest_round_trip());
            let row = format!("failover after {fault}: longest round trips");
            self.record(row, trips, Some(WANTED_FAILOVER_ROUND_TRIPS));
        }
        Ok(())
    }

    fn count_errors(
        &mut self,
        work: &str,
        groups: &[(usize, Request)],
        time: Duration,
    ) -> Outcome<()> {
        let timings = traffic::run(&self.cluster, groups, time)?;
        let errors: Vec<_> = timings.iter().flat_map(|group| &group.errors).collect();
        if let Some(first) = errors.first() {
            eprintln!("[regions] {work}: {}: {first}", self.cluster.product.name());
        }
        self.record(format!("{work}: failed requests"), errors.len() as f64, Some(1.0));
        Ok(())
    }

    fn warm_up(&self, groups: &[(usize, Request)]) -> Outcome<()> {
        traffic::run(&self.cluster, groups, WARM_UP).map(drop)
    }

    /// Measures one round, in which no request may fail.
    fn round(&self, groups: &[(usize, Request)]) -> Outcome<Vec<Timings>> {
        let timings = traffic::run(&self.cluster, groups, self.round_time)?;
        match timings.iter().find_map(|group| group.errors.first()) {
            Some(error) => Err(format!("a request failed: {error}")),
            None => Ok(timings),
        }
    }

    fn record_reads(&mut self, work: &str, timings: &Timings) {
        for percent in [50, 99] {
            let ms = timings.percentile(percent);
            self.record(format!("{work}: p{percent} ms"), ms, Some(WANTED_READ_MS));
        }
    }

    fn record(&mut self, row: String, value: f64, wanted_below: Option<f64>) {
        self.figures.push(Figure { row, value, wanted_below });
    }
}
