//! Groups nodes into columns and summarises the links between columns.

use crate::Level;
use crate::scene::Scene;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::health::{Health, has_slow_disk};
use quorate_client::survey::SurveyedNode;
use quorate_client::verdict::has_stalled_disk;
use quorate_cluster::status::NodeStatus;
use serde::Serialize;
use std::collections::BTreeSet;

/// Above this many columns, only broken links and those of the local column are drawn.
const ALL_LINKS_COLUMNS: usize = 4;

/// Links drawn.
/// At the bound: the rest are omitted, healthy ones before broken ones.
const LINKS_MAX: usize = 8;

/// What a column represents: the largest failure domain of which the cluster has several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Grouping {
    Region,
    Zone,
    Node,
}

#[derive(Debug, Serialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// 0 if any of its nodes is known to be running, else 1. Different sides are drawn with a gap.
    pub(crate) side: u8,
    pub(crate) nodes: Vec<Node>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Node {
    pub(crate) node: NodeId,
    name: String,
    zone: String,
    /// Whether the node reported its status.
    seen: bool,
    level: Level,
    /// A label of one or two words.
    state: String,
    /// Why the node did not report.
    reason: Option<String>,
    since_ms: Option<Millis>,
    requests_per_second: Option<f64>,
    /// Recent mean sync latency.
    sync_us: Option<u64>,
}

/// The links between the nodes of two columns.
#[derive(Debug, Serialize)]
pub(crate) struct Link {
    a: usize,
    b: usize,
    state: LinkState,
    /// The minimum over all node pairs.
    round_trip_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum LinkState {
    Down,
    /// Some running nodes are not connected.
    Partly,
    Up,
    /// Neither end has reported.
    Unseen,
}

impl Column {
    /// Returns whether none of the column's nodes is known to be running.
    pub(crate) fn is_away(&self) -> bool {
        self.side != 0
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|node| node.node)
    }
}

/// Returns the columns, ordered by when their first node joined.
pub(crate) fn columns(scene: &Scene) -> (Grouping, Vec<Column>) {
    let members = scene.survey.members();
    let regions: BTreeSet<_> = members.iter().map(|member| &member.region).collect();
    let zones: BTreeSet<_> = members.iter().map(|member| &member.zone).collect();
    let grouping = match (regions.len(), zones.len()) {
        (2.., _) => Grouping::Region,
        (_, 2..) => Grouping::Zone,
        _ => Grouping::Node,
    };
    let shards = scene.survey.shards();
    let mut columns: Vec<Column> = Vec::new();
    for surveyed in &scene.survey.nodes {
        let place = scene.survey.member(surveyed.node).and_then(|member| match grouping {
            Grouping::Region => Some(member.region.clone()),
            Grouping::Zone => Some(member.zone.clone()),
            Grouping::Node => None,
        });
        let name = place.filter(|it| !it.is_empty()).unwrap_or_else(|| scene.name(surveyed.node));
        let at = columns.iter().position(|column| column.name == name).unwrap_or_else(|| {
            columns.push(Column { name, side: 1, nodes: Vec::new() });
            columns.len() - 1
        });
        if scene.runs(surveyed.node) {
            columns[at].side = 0;
        }
        let leads = shards.iter().filter(|led| led.leader == Some(surveyed.node)).count();
        columns[at].nodes.push(node(scene, surveyed, leads));
    }
    (grouping, columns)
}

fn node(scene: &Scene, surveyed: &SurveyedNode, leads: usize) -> Node {
    let (node, status) = (surveyed.node, surveyed.facts());
    let (level, state) = match status {
        Some(status) => state(scene, status, leads),
        None if scene.runs(node) => (Level::Warn, "not seen".into()),
        None => (Level::Bad, "silent".into()),
    };
    let syncs = status.and_then(|status| status.journal.recent_sync_latency.as_ref());
    Node {
        node,
        name: scene.name(node),
        zone: scene.survey.member(node).map(|member| member.zone.clone()).unwrap_or_default(),
        seen: status.is_some(),
        level,
        state,
        reason: surveyed.answer.as_ref().err().map(ToString::to_string),
        since_ms: scene.unlinked_since(node),
        requests_per_second: scene.reports.get(&node).map(|report| report.requests_per_second),
        sync_us: syncs.and_then(|syncs| syncs.sum_us.checked_div(syncs.count)),
    }
}

/// Returns the most important state of a node that answered.
fn state(scene: &Scene, status: &NodeStatus, leads: usize) -> (Level, String) {
    let member = scene.survey.member(status.node);
    let own = scene.problems.iter().filter(|problem| problem.nodes == [status.node]);
    let worst = own.map(|problem| problem.health).max();
    let states = [
        (status.turned_away, Level::Bad, "rejected"),
        (!status.quorum, Level::Bad, "no majority"),
        (has_stalled_disk(status), Level::Bad, "disk stalled"),
        (status.disk.full, Level::Bad, "disk full"),
        (status.pause.is_some(), Level::Bad, "paused"),
        (status.stopping, Level::Warn, "stopping"),
        (has_slow_disk(status) || status.disk.throttled, Level::Warn, "slow disk"),
        (worst == Some(Health::Down), Level::Bad, "refuses"),
        (worst.is_some(), Level::Warn, "degraded"),
        (member.is_some_and(|member| member.draining), Level::Well, "draining"),
        (member.is_some_and(|member| member.gateway), Level::Well, "gateway"),
        (status.node == 0, Level::Well, "standalone"),
    ];
    match states.into_iter().find(|(is_so, ..)| *is_so) {
        Some((_, level, word)) => (level, word.into()),
        None => (Level::Well, format!("leads {leads}")),
    }
}

/// Returns the links to draw, sorted by column.
pub(crate) fn links(scene: &Scene, columns: &[Column]) -> Vec<Link> {
    let own = columns.iter().position(|column| column.ids().any(|node| node == scene.from));
    let pairs = (0..columns.len()).flat_map(|b| (0..b).map(move |a| (a, b)));
    let mut links: Vec<_> = pairs.map(|(a, b)| link(scene, columns, a, b)).collect();
    if columns.len() > ALL_LINKS_COLUMNS {
        let is_own = |link: &Link| own == Some(link.a) || own == Some(link.b);
        // One broken link is enough to show an unreachable column.
        let is_away = |link: &Link| columns[link.a].is_away() || columns[link.b].is_away();
        links.retain(|link| is_own(link) || link.state < LinkState::Up && !is_away(link));
        links.sort_by_key(|link| link.state);
        links.truncate(LINKS_MAX);
    }
    links.sort_by_key(|link| (link.a, link.b));
    links
}

fn link(scene: &Scene, columns: &[Column], a: usize, b: usize) -> Link {
    let pairs = || columns[a].ids().flat_map(|one| columns[b].ids().map(move |other| (one, other)));
    let is = |(one, other), up| scene.survey.are_linked(one, other) == Some(up);
    let is_broken = |(one, other)| is((one, other), false) && scene.runs(one) && scene.runs(other);
    let state = match pairs().any(|pair| is(pair, true)) {
        true if pairs().any(is_broken) => LinkState::Partly,
        true => LinkState::Up,
        false if pairs().any(|pair| is(pair, false)) => LinkState::Down,
        false => LinkState::Unseen,
    };
    let both_ways = pairs().flat_map(|(one, other)| [(one, other), (other, one)]);
    let times = both_ways.filter_map(|(from, to)| scene.survey.link(from, to)?.round_trip_us);
    Link { a, b, state, round_trip_us: times.min() }
}
