//! A node's recent history, recorded even while no dashboard is open.
//!
//! Timestamps are uptimes, so clock steps do not affect them.

use crate::changes::{Changes, Event};
use quorate_base::{Millis, SpaceId};
use quorate_cluster::status::{NodeStatus, StaleReadsStatus, TrafficStatus};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// Samples kept per node, one per second.
/// At the bound: the oldest is dropped.
pub(crate) const SAMPLES_MAX: usize = 600;

/// Events kept per node.
/// At the bound: the oldest is dropped.
pub(crate) const EVENTS_MAX: usize = 100;

/// Rates are averaged over this many samples.
const RATE_SAMPLES: usize = 3;

/// Derives samples and events from a node's successive statuses.
#[derive(Default)]
pub struct Recorder {
    last: Option<NodeStatus>,
    changes: Changes,
    samples: VecDeque<Sample>,
    events: VecDeque<Event>,
    /// Per-space counters at the most recent samples.
    traffic: VecDeque<(Millis, BTreeMap<SpaceId, TrafficStatus>)>,
    stale_reads: VecDeque<BTreeMap<SpaceId, StaleReadsStatus>>,
}

/// A node's client traffic in the second before `uptime_ms`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sample {
    pub(crate) uptime_ms: Millis,
    pub(crate) answered: u64,
    pub(crate) refused: u64,
    pub(crate) p50_us: Option<u64>,
    pub(crate) p99_us: Option<u64>,
}

/// A node's client traffic for one space over the last few seconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Recent {
    pub(crate) span_ms: Millis,
    pub(crate) traffic: TrafficStatus,
}

/// A position in a node's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// The process's run id and start time.
    pub(crate) run: (String, Millis),
    pub(crate) uptime_ms: Option<Millis>,
    /// The requester wants no history.
    is_at_end: bool,
}

impl Cursor {
    /// Returns the position after all history, to ask for only a status.
    pub fn end() -> Self {
        Self { is_at_end: true, ..Self::default() }
    }
}

/// What a node sends to the node that serves the dashboard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The node's latest status.
    pub status: NodeStatus,
    /// The end of the node's history.
    pub(crate) cursor: Cursor,
    /// The history after the requester's cursor.
    pub(crate) samples: Vec<Sample>,
    pub(crate) events: Vec<Event>,
    /// The recent rate of all commands.
    pub(crate) requests_per_second: f64,
    pub(crate) spaces: BTreeMap<SpaceId, Recent>,
    /// The age of the node's latest disk, pause or replica problem.
    pub(crate) troubled_ms: Option<Millis>,
    /// The recent bounded reads of the spaces that have had any.
    pub(crate) stale_reads: BTreeMap<SpaceId, StaleReadsStatus>,
}

/// The seconds over which bounded reads are counted.
const STALE_READ_SAMPLES: usize = 10;

impl Recorder {
    /// Records the node's status. Call once per second.
    pub fn note(&mut self, status: &NodeStatus) {
        if self.last.as_ref().is_some_and(|last| last.uptime_ms >= status.uptime_ms) {
            return;
        }
        for event in self.changes.between(self.last.as_ref(), status) {
            push(&mut self.events, event, EVENTS_MAX);
        }
        if let Some(last) = &self.last {
            push(&mut self.samples, sample(last, status), SAMPLES_MAX);
        }
        push(&mut self.traffic, (status.uptime_ms, traffic(status)), RATE_SAMPLES + 1);
        let used = status.spaces.iter().filter(|space| space.stale_reads.total() > 0);
        let reads = used.map(|space| (space.id, space.stale_reads.clone()));
        push(&mut self.stale_reads, reads.collect(), STALE_READ_SAMPLES + 1);
        self.last = Some(status.clone());
    }

    /// Records a second in which nothing has happened, in place of [`Recorder::note`].
    pub fn note_idle(&mut self) {
        let Some(last) = &mut self.last else { return };
        last.uptime_ms += 1_000;
        let uptime_ms = last.uptime_ms;
        push(&mut self.samples, Sample { uptime_ms, ..Sample::default() }, SAMPLES_MAX);
        let (_, traffic) = self.traffic.back().cloned().unwrap_or_default();
        push(&mut self.traffic, (uptime_ms, traffic), RATE_SAMPLES + 1);
        let reads = self.stale_reads.back().cloned().unwrap_or_default();
        push(&mut self.stale_reads, reads, STALE_READ_SAMPLES + 1);
    }

    /// Builds a report from the current `status` and the history after `known`.
    pub fn report(&self, status: NodeStatus, known: &Cursor) -> Report {
        let run = (status.run_id.clone(), status.started_ms);
        // A report without history must not advance the cursor of a dashboard that reuses it.
        let uptime_ms = self.last.as_ref().map(|last| last.uptime_ms).filter(|_| !known.is_at_end);
        let known = if known.is_at_end {
            Some(Millis::MAX)
        } else {
            known.uptime_ms.filter(|_| known.run == run)
        };
        let is_new = |uptime_ms: Millis| Some(uptime_ms) > known;
        Report {
            cursor: Cursor { run, uptime_ms, is_at_end: false },
            samples: self.samples.iter().filter(|it| is_new(it.uptime_ms)).copied().collect(),
            events: self.events.iter().filter(|it| is_new(it.uptime_ms)).cloned().collect(),
            requests_per_second: self.rate(),
            spaces: self.recent(),
            stale_reads: self.recent_stale_reads(),
            troubled_ms: self
                .changes
                .troubled_since()
                .map(|at| status.uptime_ms.saturating_sub(at)),
            status,
        }
    }

    fn recent_stale_reads(&self) -> BTreeMap<SpaceId, StaleReadsStatus> {
        let since = |(space, new): (&SpaceId, &StaleReadsStatus)| {
            let recent = self.stale_reads.front().and_then(|old| new.since(old.get(space)?));
            (*space, recent.unwrap_or_else(|| new.clone()))
        };
        self.stale_reads.back().into_iter().flatten().map(since).collect()
    }

    fn rate(&self) -> f64 {
        let last = self.samples.iter().rev().take(RATE_SAMPLES);
        let seconds = last.len().max(1) as f64;
        last.map(|sample| sample.answered + sample.refused).sum::<u64>() as f64 / seconds
    }

    fn recent(&self) -> BTreeMap<SpaceId, Recent> {
        let (Some((from_ms, old)), Some((to_ms, new))) =
            (self.traffic.front(), self.traffic.back())
        else {
            return BTreeMap::new();
        };
        let since = |(space, new): (&SpaceId, &TrafficStatus)| {
            let old = old.get(space).unwrap_or(new);
            let traffic = TrafficStatus {
                answered: new.answered.saturating_sub(old.answered),
                refused: new.refused.saturating_sub(old.refused),
                writes: new.writes.saturating_sub(old.writes),
                write_us: new.write_us.saturating_sub(old.write_us),
            };
            (*space, Recent { span_ms: to_ms - from_ms, traffic })
        };
        new.iter().map(since).collect()
    }
}

/// Appends `item`, dropping the oldest if the queue already holds `max`.
pub(crate) fn push<T>(queue: &mut VecDeque<T>, item: T, max: usize) {
    if queue.len() >= max {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn sample(old: &NodeStatus, new: &NodeStatus) -> Sample {
    let span_ms = new.uptime_ms - old.uptime_ms;
    let rate = |count: u64| (count * 1_000 + span_ms / 2) / span_ms;
    let refusals = |status: &NodeStatus| -> u64 {
        status.spaces.iter().map(|space| space.traffic.refused).sum()
    };
    let refused = if new.node == 0 && new.disk.full {
        // A standalone node has no gateways to count refusals.
        new.load.errors.saturating_sub(old.load.errors)
    } else {
        refusals(new).saturating_sub(refusals(old))
    };
    let commands = new.load.commands.saturating_sub(old.load.commands);
    let latency = new.load.latency.histogram.checked_since(&old.load.latency.histogram);
    let quantile = |per_mille| latency.as_ref()?.quantile(per_mille);
    Sample {
        uptime_ms: new.uptime_ms,
        answered: rate(commands.saturating_sub(refused)),
        refused: rate(refused),
        p50_us: quantile(500),
        p99_us: quantile(990),
    }
}

/// Returns per-space counters. On a standalone node they are summed from its shards.
fn traffic(status: &NodeStatus) -> BTreeMap<SpaceId, TrafficStatus> {
    let spaces = status.spaces.iter().map(|space| (space.id, space.traffic));
    let mut spaces: BTreeMap<_, _> = spaces.collect();
    for shard in status.shards.iter().filter(|_| status.node == 0) {
        spaces.entry(shard.space).or_default().answered += shard.commands;
    }
    spaces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_seconds_leave_no_gap_and_do_not_dilute_the_next_rate() {
        let (mut recorder, mut status) = (Recorder::default(), NodeStatus::default());
        recorder.note(&status);
        recorder.note_idle();
        (status.uptime_ms, status.load.commands) = (2_000, 50);
        recorder.note(&status);
        let samples = recorder.samples.iter().map(|it| (it.uptime_ms, it.answered));
        assert_eq!(Vec::from_iter(samples), [(1_000, 0), (2_000, 50)]);
    }
}
