//! Merges the reports of all nodes onto the observing node's time axis.
//!
//! A silent node's history is kept, and is filled in when the node returns.

use crate::answers::{self, Trouble, Verdict};
use crate::changes::Event;
use crate::layout::{self, Column, Grouping, Link};
use crate::locality::Locality;
use crate::recorder::{Cursor, EVENTS_MAX, Report, SAMPLES_MAX, Sample, push};
use crate::scene::Scene;
use crate::spaces::{self, Space};
use crate::usage;
use crate::{Level, named};
use crate::{byzantine, residency};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::terminal::count;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a sample stays valid if no other follows.
const SAMPLE_LASTS_MS: Millis = 2_500;

/// A larger drift means that the local clock was stepped, and shifts the node's history.
const DRIFT_MS: Millis = 5_000;

/// Equal events from several nodes within this window are merged.
const TOGETHER_MS: Millis = 3_000;

/// How long shards may be leaderless before an election counts as an outage, among near nodes.
const ELECTION_MS: Millis = 1_500;

/// Everything that the dashboard shows.
#[derive(Debug, Serialize)]
pub struct View {
    time_ms: Millis,
    /// The cluster's name.
    cluster: Option<String>,
    /// The observing node, unless it is standalone.
    from: Option<String>,
    verdict: Verdict,
    problems: Vec<Trouble>,
    grouping: Grouping,
    columns: Vec<Column>,
    links: Vec<Link>,
    spaces: Vec<Space>,
    history: History,
    /// Newest first.
    events: Vec<ListedEvent>,
    locality: Locality,
    /// The verdict of `quorate plan --at`.
    review: quorate_plan::Review,
    residency: Vec<residency::Rule>,
    byzantine: Vec<byzantine::Space>,
    usage: Vec<usage::Figure>,
}

/// One point per second, ending at `end_ms`. A point is `None` if no node has a sample for it.
#[derive(Debug, Serialize)]
struct History {
    end_ms: Millis,
    points: Vec<Option<Point>>,
}

/// Requests answered and refused per second, p50 and p99 in microseconds, and a lower bound of the
/// first. The first is `None` if a restart may have erased a node's share of it.
type Point = (Option<u64>, u64, Option<u64>, Option<u64>, u64);

#[derive(Debug, Serialize)]
struct ListedEvent {
    time_ms: Millis,
    level: Level,
    text: String,
}

/// Builds views from reports.
#[derive(Default)]
pub struct Observer {
    heard: BTreeMap<NodeId, NodeHistory>,
    /// When shards became leaderless for a reason that may be transient.
    electing_since: Option<Millis>,
}

/// One node's history, with timestamps from the observer's clock.
#[derive(Default)]
struct NodeHistory {
    cursor: Cursor,
    /// When its process started.
    started_ms: i64,
    samples: VecDeque<(Millis, Sample)>,
    events: VecDeque<(Millis, Event)>,
}

impl Observer {
    /// Returns how much of `node`'s history has been received.
    pub fn cursor(&self, node: NodeId) -> Cursor {
        self.heard.get(&node).map(|heard| heard.cursor.clone()).unwrap_or_default()
    }

    /// Builds the view from the node that reported `own`. Nodes without a report count as silent.
    pub fn view(&mut self, now_ms: Millis, own: Report, others: Vec<Report>) -> View {
        let peers = &own.status.peers;
        let is_peer = |node: NodeId| peers.iter().any(|peer| peer.node == node);
        self.heard.retain(|node, _| *node == own.status.node || is_peer(*node));
        let others: Vec<_> = others.into_iter().filter(|it| is_peer(it.status.node)).collect();
        for report in others.iter().chain([&own]) {
            self.heard.entry(report.status.node).or_default().take(now_ms, report);
        }
        let mut scene = Scene::new(now_ms, own, others);
        let since = scene.may_pass().then(|| self.electing_since.unwrap_or(now_ms));
        self.electing_since = since;
        if since.is_some_and(|since| {
            now_ms.abs_diff(since) < ELECTION_MS + scene.survey.failover_delay_ms()
        }) {
            scene.await_election();
        }
        let (grouping, columns) = layout::columns(&scene);
        let spaces = spaces::spaces(&scene, grouping, &columns);
        let tolerance = scene.survey.tolerance();
        View {
            time_ms: now_ms,
            cluster: scene.survey.map().map(|map| map.name.clone()),
            from: (scene.from != 0).then(|| scene.name(scene.from)),
            verdict: answers::verdict(&scene, grouping, &columns, &spaces, &tolerance),
            locality: Locality::new(&scene),
            review: scene.survey.model().review(None),
            residency: residency::rules(&scene.survey),
            byzantine: byzantine::spaces(&scene.survey),
            usage: usage::figures(&scene),
            problems: answers::troubles(&scene),
            links: layout::links(&scene, &columns),
            history: self.history(now_ms),
            events: self.events(&scene),
            grouping,
            columns,
            spaces,
        }
    }

    fn history(&self, now_ms: Millis) -> History {
        let end_ms = now_ms - now_ms % 1_000;
        let mut nodes: Vec<_> =
            self.heard.values().map(|heard| heard.samples.iter().rev().peekable()).collect();
        let mut samples = Vec::new();
        let mut at = |time_ms: Millis| {
            samples.clear();
            let mut is_complete = true;
            for (node, heard) in nodes.iter_mut().zip(self.heard.values()) {
                while node.next_if(|(taken_ms, _)| *taken_ms > time_ms).is_some() {}
                let last = node.peek().filter(|(taken_ms, _)| time_ms - taken_ms < SAMPLE_LASTS_MS);
                // An earlier process of this node may have served requests that we never saw.
                is_complete &= last.is_some() || heard.started_ms <= time_ms as i64;
                samples.extend(last.map(|(_, sample)| *sample));
            }
            point(&mut samples, is_complete)
        };
        let times = (0..SAMPLES_MAX as u64).map_while(|ago| end_ms.checked_sub(ago * 1_000));
        let mut points: Vec<_> = times.map(&mut at).collect();
        while points.pop_if(|point| point.is_none()).is_some() {}
        points.reverse();
        History { end_ms, points }
    }

    fn events(&self, scene: &Scene) -> Vec<ListedEvent> {
        let mut all: Vec<(Millis, &Event, NodeId)> = Vec::new();
        for (&node, heard) in &self.heard {
            let events = heard.events.iter().filter(|(_, it)| !it.of_cluster || node == scene.from);
            all.extend(events.map(|(time_ms, event)| (*time_ms, event, node)));
        }
        all.sort_by_key(|(time_ms, ..)| *time_ms);
        let mut groups: Vec<(Millis, Event, BTreeSet<NodeId>)> = Vec::new();
        for (time_ms, event, node) in all {
            let mut recent = groups.iter_mut().rev().take_while(|it| time_ms - it.0 <= TOGETHER_MS);
            let alike = recent.find(|(_, it, _)| it.text == event.text && it.level == event.level);
            // A repeat on the same node is a new event, unless it has a shard count to sum.
            match alike.filter(|(.., nodes)| event.shards > 0 || !nodes.contains(&node)) {
                Some((_, together, nodes)) => {
                    together.shards = together.shards.saturating_add(event.shards);
                    nodes.insert(node);
                }
                None => groups.push((time_ms, event.clone(), [node].into())),
            }
        }
        let describe = |(time_ms, event, nodes): (Millis, Event, BTreeSet<NodeId>)| {
            let who = named(nodes.iter().map(|node| scene.name(*node)).collect(), "node");
            let text = match event.shards {
                _ if event.of_cluster => event.text,
                0 => format!("{who} {}", event.text),
                shards => format!("{who} {} {}", event.text, count(shards, "shard")),
            };
            ListedEvent { time_ms, level: event.level, text }
        };
        groups.into_iter().rev().take(EVENTS_MAX).map(describe).collect()
    }
}

impl NodeHistory {
    fn take(&mut self, now_ms: Millis, report: &Report) {
        let started_ms = (now_ms as i64).saturating_sub(report.status.uptime_ms as i64);
        let drift = started_ms.saturating_sub(self.started_ms);
        if report.cursor.run != self.cursor.run {
            (self.started_ms, self.cursor.uptime_ms) = (started_ms, None);
        } else if drift.unsigned_abs() > DRIFT_MS {
            self.started_ms = started_ms;
            let times = self.samples.iter_mut().map(|(time_ms, _)| time_ms);
            for time_ms in times.chain(self.events.iter_mut().map(|(time_ms, _)| time_ms)) {
                *time_ms = time_ms.saturating_add_signed(drift);
            }
        }
        let (known, started_ms) = (self.cursor.uptime_ms, self.started_ms);
        let time = |uptime_ms: Millis| uptime_ms.saturating_add_signed(started_ms);
        for sample in report.samples.iter().filter(|it| Some(it.uptime_ms) > known) {
            push(&mut self.samples, (time(sample.uptime_ms), *sample), SAMPLES_MAX);
        }
        for event in report.events.iter().filter(|it| Some(it.uptime_ms) > known) {
            push(&mut self.events, (time(event.uptime_ms), event.clone()), EVENTS_MAX);
        }
        self.cursor.run.clone_from(&report.cursor.run);
        self.cursor.uptime_ms = known.max(report.cursor.uptime_ms);
    }
}

/// Combines the samples of several nodes. Quantiles cannot be summed, so p99 is the slowest node's
/// and p50 the request-weighted median node's.
fn point(samples: &mut [Sample], is_complete: bool) -> Option<Point> {
    samples.first()?;
    let answered: u64 = samples.iter().map(|sample| sample.answered).sum();
    let refused = samples.iter().map(|sample| sample.refused).sum();
    samples.sort_unstable_by_key(|sample| sample.p50_us);
    let mut below = 0;
    let middle = samples.iter().find(|sample| {
        below += sample.answered;
        sample.p50_us.is_some() && 2 * below >= answered
    });
    let p99_us = samples.iter().filter_map(|sample| sample.p99_us).max();
    let p50_us = middle.and_then(|sample| sample.p50_us);
    Some((is_complete.then_some(answered), refused, p50_us, p99_us, answered))
}
