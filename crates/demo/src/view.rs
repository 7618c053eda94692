//! The response to `GET /api/demo`. Unlike a node's dashboard, it has global knowledge.

use crate::cluster::{
    EVENTUAL, LINKS, NODES, REGIONS, SPACES, STRONG, entrance, is_active, is_cut, is_cut_off,
    nodes_in, sides,
};
use crate::faults::{Action, Node, Region, SKEW_S, SLOW_SYNC_MS};
use crate::funds::Funds;
use crate::ledger::Outcome;
use crate::lesson::Lesson;
use crate::load::{Load, Sample};
use crate::show::{Event, Show};
use crate::tuning;
use quorate_sim::{MILLISECOND, Micros};
use serde::Serialize;

/// A write that takes longer than this is shown as waiting.
const WAITS_US: Micros = 900 * MILLISECOND;

#[derive(Debug, Serialize)]
pub(crate) struct View {
    time_ms: u64,
    /// The demo's speed as a percentage of real time, if much slower.
    slow_percent: Option<u64>,
    #[serde(flatten)]
    lesson: Lesson,
    columns: Vec<Column>,
    links: Vec<Link>,
    spaces: Vec<Space>,
    counts: Counts,
    /// The sizes of the slow-disk and clock-skew faults.
    slow_sync_ms: u64,
    skew_s: i64,
    events: Vec<Event>,
    tuning: Tuning,
    funds: Option<Funds>,
}

/// The strong space's latency settings.
#[derive(Debug, Serialize)]
struct Tuning {
    /// A region, `any` or `follow`.
    leaders: String,
    /// The bound of local reads, if they are on.
    stale_ms: Option<u64>,
    is_changing: bool,
    /// Why the last change was not confirmed.
    error: Option<String>,
}

/// A region.
#[derive(Debug, Serialize)]
struct Column {
    name: Region,
    port: u16,
    /// Equal for regions that reach each other.
    side: usize,
    is_cut_off: bool,
    nodes: Vec<Station>,
}

#[derive(Debug, Serialize)]
struct Station {
    name: Node,
    role: Role,
    slow_disk: bool,
    wrong_clock: bool,
    lies: bool,
}

/// A node's role in the strong space.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Leader,
    Follower,
    Leaderless,
    Frozen,
    Killed,
}

#[derive(Debug, Serialize)]
struct Link {
    a: usize,
    b: usize,
    is_cut: bool,
    round_trip_us: Micros,
}

#[derive(Debug, Serialize)]
struct Space {
    prefix: &'static str,
    /// Whether the replicas are partitioned or still catching up.
    is_apart: bool,
    /// Whether all regions that answered read the same values.
    is_equal: bool,
    /// By region.
    clients: Vec<Client>,
}

#[derive(Debug, Serialize)]
struct Client {
    #[serde(flatten)]
    service: Service,
    /// The last writes: microseconds, `"refused"`, `"unknown"`, or null while they wait.
    tape: Vec<serde_json::Value>,
    values: Option<Values>,
    /// The latency of the last plain read, if it was answered.
    read_us: Option<Micros>,
}

/// The state of a region's writer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub(crate) enum Service {
    Answered {
        us: Micros,
    },
    Waits {
        on: Cause,
    },
    Refused {
        error: String,
    },
    /// The last write may or may not have executed.
    Unknown,
    NoNode,
}

/// What a write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cause {
    FrozenNode,
    SlowDisk,
    Leader,
    Other,
}

/// The sample keys as one region reads them.
#[derive(Debug, Serialize)]
struct Values {
    count: String,
    /// During a partition: the part of the counter that all sides have, and this side's own part.
    parts: Option<(i64, i64)>,
    /// Set members, each flagged if a partitioned region lacks it.
    items: Vec<(String, bool)>,
}

#[derive(Debug, Serialize)]
struct Counts {
    acknowledged: u64,
    lost: u64,
    refused: u64,
    unknown: u64,
    /// Executed twice, or despite being refused.
    surplus: u64,
    merged: u64,
    /// Written during a partition and not yet merged.
    apart: u64,
}

impl View {
    pub(crate) fn of(show: &Show, slow_percent: Option<u64>) -> Self {
        let sim = &show.sim;
        let column = |(region, side)| Column {
            name: Region(region),
            port: show.ports.regions[region],
            side,
            is_cut_off: is_cut_off(sim, region),
            nodes: nodes_in(region).map(|node| station(show, node)).collect(),
        };
        let link = |(a, b, us)| Link { a, b, is_cut: is_cut(sim, a, b), round_trip_us: 2 * us };
        let sum = |count: fn(&Load) -> u64| show.loads.iter().map(count).sum();
        Self {
            time_ms: show.time_ms(),
            slow_percent,
            lesson: Lesson::of(show),
            columns: sides(sim).into_iter().enumerate().map(column).collect(),
            links: LINKS.map(link).into(),
            spaces: (0..SPACES.len()).map(|at| space(show, at)).collect(),
            counts: Counts {
                acknowledged: sum(|load| load.counts.acknowledged),
                lost: sum(|load| load.ledger.lost()),
                refused: sum(|load| load.counts.refused),
                unknown: sum(|load| load.counts.unknown),
                surplus: sum(|load| load.ledger.surplus()),
                merged: show.merges.all,
                apart: sum(|load| load.ledger.unmerged()),
            },
            slow_sync_ms: SLOW_SYNC_MS,
            skew_s: SKEW_S,
            funds: show.funds.clone(),
            events: show.events.iter().cloned().collect(),
            tuning: Tuning {
                leaders: tuning::locality(sim, SPACES[STRONG].name)
                    .map_or("any", |it| it.leaders.name())
                    .into(),
                stale_ms: tuning::stale_ms(sim, SPACES[STRONG].name),
                is_changing: show.tuning.is_busy(),
                error: show.tuning.error.clone(),
            },
        }
    }
}

impl Service {
    pub(crate) fn of(show: &Show, space: usize, region: usize) -> Self {
        let (sim, writer) = (&show.sim, &show.loads[space].writers[region]);
        let Some(node) = entrance(sim, region) else { return Self::NoNode };
        let (outcome, waits_since) = writer.latest();
        let waits = waits_since.is_some_and(|since| sim.now() > since + WAITS_US);
        let is_slow = |node| show.has(Action::SlowDisk { node: Node(node) });
        match outcome {
            _ if waits && !is_active(sim, node) => Self::Waits { on: Cause::FrozenNode },
            // Keep showing a refusal while the next write waits, as it will probably be refused
            // too.
            Some(Outcome::Refused) if !writer.error.is_empty() => {
                Self::Refused { error: writer.error.clone() }
            }
            Some(Outcome::Acknowledged(us)) if !waits => Self::Answered { us },
            Some(Outcome::Unknown) if !waits => Self::Unknown,
            _ if space == EVENTUAL => {
                Self::Waits { on: if is_slow(node) { Cause::SlowDisk } else { Cause::Other } }
            }
            _ if show.leader.is_none() || show.follows[node].is_none() => {
                Self::Waits { on: Cause::Leader }
            }
            _ if (0..NODES.len()).any(is_slow) => Self::Waits { on: Cause::SlowDisk },
            _ => Self::Waits { on: Cause::Other },
        }
    }
}

fn station(show: &Show, node: usize) -> Station {
    let condition = show.sim.condition(node);
    let role = match show.leader {
        _ if !condition.runs => Role::Killed,
        _ if condition.frozen => Role::Frozen,
        Some(leader) if leader == node => Role::Leader,
        Some(leader) if show.follows[node] == Some(leader) => Role::Follower,
        _ => Role::Leaderless,
    };
    Station {
        name: Node(node),
        role,
        slow_disk: condition.disk_factor > 1,
        wrong_clock: condition.clock_offset_us != 0,
        lies: condition.lies,
    }
}

fn space(show: &Show, space: usize) -> Space {
    let load = &show.loads[space];
    let sample = |region| load.samples[entrance(&show.sim, region)?].as_ref();
    let all: Vec<&Sample> = (0..REGIONS.len()).filter_map(sample).collect();
    let is_apart = space == EVENTUAL && show.is_diverged();
    let common = common_count(&all).filter(|_| is_apart);
    let values = |sample: &Sample| {
        let own = |common| sample.count.parse::<i64>().ok()?.checked_sub(common);
        let is_own = |item| is_apart && !all.iter().all(|other| other.items.contains(item));
        Values {
            count: sample.count.clone(),
            parts: common.zip(common.and_then(own).filter(|own| *own > 0)),
            items: sample.items.iter().map(|item| (item.clone(), is_own(item))).collect(),
        }
    };
    let mark = |(_, outcome): &(Micros, Option<Outcome>)| match outcome {
        Some(Outcome::Acknowledged(us)) => (*us).into(),
        Some(Outcome::Refused) => "refused".into(),
        Some(Outcome::Unknown) => "unknown".into(),
        None => serde_json::Value::Null,
    };
    let client = |region| Client {
        service: Service::of(show, space, region),
        tape: load.writers[region].tape.iter().map(mark).collect(),
        values: sample(region).map(values),
        read_us: entrance(&show.sim, region).and_then(|node| load.timed[node].took_us),
    };
    Space {
        prefix: load.space.prefix,
        is_apart,
        is_equal: all.windows(2).all(|pair| pair[0] == pair[1]),
        clients: (0..REGIONS.len()).map(client).collect(),
    }
}

/// Returns the part of the counter that all `samples` share.
fn common_count(samples: &[&Sample]) -> Option<i64> {
    let shared = |field: usize| samples.iter().map(|it| it.fields[field]).min().unwrap_or(0);
    let without_own = |sample: &&Sample| {
        let mut own = sample.fields.iter().enumerate().map(|(field, has)| has - shared(field));
        own.try_fold(sample.count.parse().ok()?, i64::checked_sub_unsigned)
    };
    samples.iter().map(without_own).min()?
}
