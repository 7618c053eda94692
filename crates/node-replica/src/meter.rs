//! Measures a shard's load on its leader: its requests, their keys and the worker's time for them.
//!
//! Reading the worker's clock is a system call, so only sampled requests are timed. The rest of the
//! worker's time, for decoding, logs and replies, is shared equally by all requests that it served.

pub mod catch_up;
pub mod origins;
pub mod split_point;

use crate::meter::catch_up::LogRate;
use crate::meter::origins::Origins;
use crate::meter::split_point::{Rank, Requests, Span};
use crate::shards::Shards;
use quorate_base::slot::slot_of;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::{Config, WorkerClock};
use quorate_data::{Spec, database};
use quorate_node_context::call::keys_of;
use quorate_placement::WORKER_COST;
use quorate_placement::Work;
use quorate_protocol::peer::message::{Body, Place};
use quorate_protocol::request::{PendingRequest, Sender};

/// The most that a request is charged besides its execution. A worker that takes longer is busy as a
/// follower or gateway, which no split of its own shards would change.
const OVERHEAD_US_MAX: u64 = 100;

/// The later requests of a pipeline whose keys count as those of a sampled one.
const FOLLOWERS_MAX: u8 = 16;

/// A worker's totals, over all shards that it leads.
#[derive(Debug, Default)]
pub struct Usage {
    served: Served,
    /// The last reading of the worker's clock, and its time.
    used_us: u64,
    read_at: Option<Millis>,
    /// The keys of the sampled request that is executing.
    span: Option<Span>,
}

/// Requests, and an estimate of the time that their execution took.
#[derive(Clone, Copy, Debug, Default)]
struct Served {
    requests: u64,
    execution_us: u64,
}

/// The counters at one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    now: Millis,
    /// The shard's commands.
    commands: u64,
    /// The worker's requests and time.
    served: Served,
    used_us: u64,
}

/// One shard's load, as a mean over whole windows.
#[derive(Debug, Default)]
pub struct Meter {
    /// The start of the current window, and the shard's requests since then.
    from: Reading,
    served: Served,
    requests: Requests,
    /// The connection of the latest sample, and how many more of its requests may extend that.
    pipeline: Option<(Sender, u8)>,
    /// The results of the last complete window.
    load: u64,
    work: Work,
    worker_percent: u8,
    cut: Option<u16>,
    pub(crate) log_rate: LogRate,
    /// Present if the space's leaders follow its requests.
    pub(crate) origins: Option<Box<Origins>>,
}

/// A request between [`begin`] and [`end`].
#[derive(Clone, Copy)]
#[must_use]
pub struct Metered {
    shard: ShardId,
    /// If it is sampled, its rank and the worker's clock at its start.
    sampled: Option<(Rank, u64)>,
    /// The keys of the request that it interrupts.
    outer: Option<Span>,
}

/// Counts a request that a leader is about to execute.
#[inline]
pub fn begin(
    shards: &mut Shards,
    config: &Config,
    request: &PendingRequest,
    body: &Body,
    for_each_key: impl Fn(&mut dyn FnMut(&[u8])),
) -> Metered {
    let shard = request.shard;
    let mut metered = Metered { shard, sampled: None, outer: shards.usage.span.take() };
    if !is_for_client(body) {
        return metered;
    }
    shards.usage.served.requests += 1;
    let meter = &mut shards.replica(shard).meter;
    meter.served.requests += 1;
    if let Some(span) = meter.pipelined_after(request) {
        for_each_key(&mut |key| span.add(slot(key)));
    }
    if let Some(rank) = meter.requests.select() {
        meter.pipeline = request.sender().map(|sender| (sender, FOLLOWERS_MAX));
        let mut span = Span::default();
        for_each_key(&mut |key| span.add(slot(key)));
        shards.usage.span = Some(span);
        metered.sampled = Some((rank, used_us(config.worker_clock)));
    }
    metered
}

/// Adds an executed request to its shard's sample, if it was selected.
#[inline]
pub fn end(shards: &mut Shards, config: &Config, metered: Metered) {
    let span = std::mem::replace(&mut shards.usage.span, metered.outer);
    if let Some((span, (rank, began_us))) = span.zip(metered.sampled)
        && let Some(replica) = shards.get_mut(metered.shard).and_then(|it| it.replica.as_mut())
    {
        let cost_us = used_us(config.worker_clock).saturating_sub(began_us);
        let execution_us = cost_us * replica.meter.requests.add(rank, span, cost_us);
        replica.meter.served.execution_us += execution_us;
        shards.usage.served.execution_us += execution_us;
    }
}

impl Usage {
    /// Records the keys of a command, which a sampled script may not have declared.
    #[inline]
    pub fn note_keys(&mut self, spec: &Spec, args: &[&[u8]]) {
        if let Some(span) = &mut self.span {
            keys_of(spec, args).iter().for_each(|key| span.add(slot(key)));
        }
    }

    /// Returns the counters for a shard that has executed `commands`.
    pub fn read(&mut self, clock: Option<WorkerClock>, now: Millis, commands: u64) -> Reading {
        if self.read_at.replace(now) != Some(now) {
            self.used_us = used_us(clock);
        }
        Reading { now, commands, served: self.served, used_us: self.used_us }
    }
}

impl Meter {
    /// Resets the meter, as on a replica that is not the leader.
    pub fn restart(&mut self, from: Reading) {
        *self = Self { from, ..Self::default() };
    }

    /// Ends the current window if it has lasted long enough.
    pub fn update(&mut self, to: Reading, window: Millis, clock: Option<WorkerClock>) {
        let passed = to.now.saturating_sub(self.from.now);
        if passed < window.max(1) {
            return;
        }
        let (from, own) = (std::mem::replace(&mut self.from, to), std::mem::take(&mut self.served));
        self.load = ((to.commands - from.commands) * 1_000 / passed).max(1);

        let used_us = to.used_us.saturating_sub(from.used_us);
        let other_us = used_us.saturating_sub(to.served.execution_us - from.served.execution_us);
        let requests = (to.served.requests - from.served.requests).max(1);
        let overhead_us = other_us.min(requests * OVERHEAD_US_MAX);
        let share = u128::from(overhead_us) * u128::from(own.requests) / u128::from(requests);
        let shard_us = (own.execution_us + share as u64).min(used_us);
        let percent_us = passed * 10 * clock.map_or(100, |clock| clock.core_percent) / 100;
        let percent = |us: u64| (us / percent_us.max(1)).min(100) as u8;

        let (division, cut) = std::mem::take(&mut self.requests).divide();
        // A split outlasts its cause by minutes, so one busy window is not enough.
        let before = std::mem::replace(&mut self.worker_percent, percent(used_us));
        let worker_percent = before.min(self.worker_percent);
        let cost = shard_us * (WORKER_COST / 100) / percent_us.max(1);
        let saturated_windows = self.work.saturated_windows.saturating_add(1);
        self.work = Work {
            worker_percent,
            saturated_windows,
            cost: cost.min(WORKER_COST),
            division,
            ..self.work
        };
        if !self.work.is_saturated() {
            self.work.saturated_windows = 0;
        }
        self.cut = cut;
    }

    /// Returns the keys of the sampled request that `request` follows in a pipeline, if any. A split
    /// between them would make them one distributed transaction.
    #[inline]
    fn pipelined_after(&mut self, request: &PendingRequest) -> Option<&mut Span> {
        let (sender, left) =
            self.pipeline.filter(|(sender, _)| Some(*sender) == request.sender())?;
        let follows = left > 0 && request.sequence.is_some_and(|it| it.place == Place::Next);
        self.pipeline = follows.then(|| (sender, left - 1));
        self.requests.latest().filter(|_| follows)
    }

    /// Returns requests per second, at least 1; 0 before the first window is complete.
    pub fn load(&self) -> u64 {
        self.load
    }

    pub fn work(&self) -> Work {
        self.work
    }

    /// Returns the best split point by load.
    pub fn cut(&self) -> Option<u16> {
        self.cut
    }
}

/// Whether a request executes a client's commands, unlike the upkeep of sessions and transactions.
#[inline]
fn is_for_client(body: &Body) -> bool {
    !matches!(
        body,
        Body::Probe
            | Body::Open(_)
            | Body::Outcome(_)
            | Body::Explain(_)
            | Body::Change(_)
            | Body::Deliver(_)
            | Body::Settle { .. }
            | Body::RequestState(_)
    )
}

fn slot(key: &[u8]) -> u16 {
    slot_of(database::unescape(key))
}

fn used_us(clock: Option<WorkerClock>) -> u64 {
    clock.map_or(0, |clock| (clock.used_us)())
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Millis = 10_000;

    #[test]
    fn a_short_peak_is_not_load() {
        let mut meter = Meter::default();
        meter.restart(Reading { now: 1_000, commands: 500, ..Reading::default() });
        let mut load = |commands, now| {
            meter.update(Reading { now, commands, ..Reading::default() }, WINDOW, None);
            meter.load()
        };
        assert_eq!(load(900_000, 1_100), 0, "nothing is known yet");
        assert_eq!(load(100_500, 11_000), 10_000);
        assert_eq!(load(300_500, 11_100), 10_000, "the window is not over");
        assert_eq!(load(300_500, 31_000), 10_000);
        assert_eq!(load(300_500, 41_000), 1);
    }

    /// Returns the worker's and the shard's percentage after `windows` windows. In each the worker runs
    /// for `used_ms`, and serves the requests and execution milliseconds of this and another shard.
    fn percents(
        windows: u64,
        core_percent: u64,
        used_ms: u64,
        shards: [(u64, u64); 2],
    ) -> (u8, u8) {
        let (mut meter, mut to) = (Meter::default(), Reading::default());
        let [own, other] =
            shards.map(|(requests, ms)| Served { requests, execution_us: ms * 1_000 });
        for _ in 0..windows {
            (to.now, to.used_us) = (to.now + WINDOW, to.used_us + used_ms * 1_000);
            to.served.requests += own.requests + other.requests;
            to.served.execution_us += own.execution_us + other.execution_us;
            meter.served = own;
            meter.update(to, WINDOW, Some(WorkerClock { used_us: || 0, core_percent }));
        }
        (meter.work().worker_percent, (meter.work().cost / 10_000) as u8)
    }

    #[test]
    fn a_shard_is_charged_for_its_own_work() {
        let (none, scripts, gets) = ((0, 0), (1_000, 6_000), (999_000, 1_000));
        assert_eq!(percents(2, 100, 9_000, [gets, none]), (90, 90));
        assert_eq!(percents(1, 100, 9_000, [gets, none]), (0, 90), "it may be a burst");
        assert_eq!(percents(2, 100, 9_000, [scripts, gets]), (90, 60));
        assert_eq!(percents(2, 100, 9_000, [gets, scripts]), (90, 29));
        assert_eq!(percents(2, 100, 9_000, [(1_000, 1), none]), (90, 1), "it is a busy follower");
        assert_eq!(percents(2, 50, 4_500, [gets, none]), (90, 90), "it has half a core");
    }
}
