//! What a user can change about an experiment.

use super::words::{list, span};
use super::{Error, Experiment};
use crate::manual::{Setup, Site};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_log::ElectionRule;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Long enough for an election, and too short for replicas to be replaced.
const LASTS: RangeInclusive<Micros> = SECOND..=20 * SECOND;

/// Timeouts grow with the round trip. Beyond this, elections would outlast the shorter faults.
const LATENCY: RangeInclusive<Micros> = MILLISECOND..=50 * MILLISECOND;

const SYNC: RangeInclusive<Micros> = MILLISECOND..=2 * SECOND;
const STALE: RangeInclusive<Micros> = MILLISECOND..=60 * SECOND;
const SHARDS: RangeInclusive<u32> = 1..=12;

/// Beyond this, links are down most of the time, and the fault resembles a partition.
const PERCENT: RangeInclusive<u64> = 1..=20;

/// The options of an experiment. Each experiment has its own defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Seeds all random delays and timeouts.
    pub seed: u64,
    /// How many nodes.
    pub nodes: Option<usize>,
    /// The groups of nodes that are cut off, each from all others.
    pub cut: Vec<Vec<Who>>,
    /// The nodes whose disks become slow.
    pub slow: Vec<Who>,
    /// How long the fault lasts.
    pub lasts: Option<Micros>,
    /// The one-way latency between nodes.
    pub latency: Option<Micros>,
    /// The sync latency of the affected disk.
    pub sync: Option<Micros>,
    /// How leaders are elected.
    pub consensus: Option<ElectionRule>,
    /// How many shards.
    pub shards: Option<u32>,
    /// The staleness bound of reads.
    pub stale: Option<Micros>,
    /// The share of frames that a faulty network affects.
    pub percent: Option<u64>,
}

/// A node, by its number or by its role when the experiment begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// The leader.
    Leader,
    /// A follower that is not named otherwise.
    Follower,
    /// A node by number, counted from 0.
    Node(usize),
}

impl FromStr for Who {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "leader" => Ok(Self::Leader),
            "follower" => Ok(Self::Follower),
            other => match other.parse::<usize>() {
                Ok(number @ 1..) => Ok(Self::Node(number - 1)),
                _ => Err(format!(
                    "invalid node {text:?}: expected leader, follower or a number starting at 1"
                )),
            },
        }
    }
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("leader"),
            Self::Follower => f.write_str("follower"),
            Self::Node(node) => write!(f, "{}", node + 1),
        }
    }
}

impl Settings {
    pub(super) fn check(&self, experiment: &Experiment) -> Result<(), String> {
        let Experiment { name, options, nodes, .. } = experiment;
        let given = [
            ("--nodes", self.nodes.is_some()),
            ("--cut", !self.cut.is_empty()),
            ("--slow", !self.slow.is_empty()),
            ("--for", self.lasts.is_some()),
            ("--latency", self.latency.is_some()),
            ("--sync", self.sync.is_some()),
            ("--consensus", self.consensus.is_some()),
            ("--shards", self.shards.is_some()),
            ("--stale", self.stale.is_some()),
            ("--percent", self.percent.is_some()),
        ];
        if let Some((option, _)) = given.iter().find(|(it, given)| *given && !options.contains(it))
        {
            let options = list(options.iter().chain(&["--seed"]));
            return Err(format!("{option} does not apply to {name}, which takes {options}"));
        }
        if let Some(given) = self.nodes.filter(|given| !nodes.contains(given)) {
            let (least, most) = (nodes.start(), nodes.end());
            return Err(format!("--nodes {given}: {name} takes {least} to {most} nodes"));
        }
        if let Some(given) = self.shards.filter(|given| !SHARDS.contains(given)) {
            let (least, most) = SHARDS.into_inner();
            return Err(format!("--shards {given}: {name} takes {least} to {most} shards"));
        }
        if let Some(given) = self.percent.filter(|given| !PERCENT.contains(given)) {
            let (least, most) = PERCENT.into_inner();
            return Err(format!("--percent must be between {least} and {most}, not {given}"));
        }
        within("--for", self.lasts, LASTS)?;
        within("--latency", self.latency, LATENCY)?;
        within("--stale", self.stale, STALE)?;
        within("--sync", self.sync, SYNC)
    }

    /// A cluster with one shard that all nodes have, unless the settings say otherwise.
    pub(super) fn cluster(&self, nodes: usize, latency: Micros) -> Setup {
        let nodes = self.nodes.unwrap_or(nodes);
        Setup {
            seed: self.seed,
            nodes: (1..=nodes).map(|n| Site::new(format!("node-{n}"), "lab")).collect(),
            local_us: self.latency.unwrap_or(latency),
            replicas: nodes as u8,
            elections: self.consensus.unwrap_or(ElectionRule::Raft),
            story: true,
            ..Setup::default()
        }
    }

    /// Returns the groups of `--cut`, or `group` by default.
    pub(super) fn cut_or(&self, group: &[Who]) -> Vec<Vec<Who>> {
        if self.cut.is_empty() { vec![group.to_vec()] } else { self.cut.clone() }
    }
}

pub(super) fn within(
    option: &str,
    given: Option<Micros>,
    range: RangeInclusive<Micros>,
) -> Result<(), String> {
    let Some(given) = given.filter(|given| !range.contains(given)) else { return Ok(()) };
    let (least, most) = range.into_inner();
    Err(format!("{option} must be between {} and {}, not {}", span(least), span(most), span(given)))
}

/// The initial roles of the nodes. Every node has a replica.
#[derive(Clone, Debug)]
pub(super) struct Roles {
    pub(super) nodes: usize,
    /// `None` in an eventual space.
    pub(super) leader: Option<usize>,
}

impl Roles {
    /// Resolves the groups of `option` to nodes, and appends the remaining nodes as a last group.
    pub(super) fn sides(
        &self,
        option: &str,
        groups: &[Vec<Who>],
    ) -> Result<Vec<Vec<usize>>, Error> {
        let refuse = |why: String| Error::Settings(format!("{option}: {why}"));
        let is_numbered = |node: &usize| groups.iter().flatten().any(|it| *it == Who::Node(*node));
        let mut followers =
            (0..self.nodes).filter(|node| Some(*node) != self.leader && !is_numbered(node));
        let mut rest: Vec<usize> = (0..self.nodes).collect();
        let mut take = |who: &Who| {
            let node = match (*who, self.leader) {
                (Who::Node(node), _) if node < self.nodes => node,
                (Who::Node(node), _) => {
                    return Err(format!(
                        "there is no node {} in a cluster of {}",
                        node + 1,
                        self.nodes
                    ));
                }
                (_, None) => {
                    return Err(
                        "an eventual space has no leader or followers: specify nodes by number"
                            .into(),
                    );
                }
                (Who::Leader, Some(leader)) => leader,
                (Who::Follower, _) => {
                    followers.next().ok_or("the cluster does not have that many followers")?
                }
            };
            let role = if Some(node) == self.leader { ", the leader," } else { "" };
            let twice = || format!("node {}{role} is named twice", node + 1);
            Ok(rest.remove(rest.iter().position(|it| *it == node).ok_or_else(twice)?))
        };
        let sides = groups.iter().map(|group| group.iter().map(&mut take).collect());
        let mut sides: Vec<Vec<usize>> = sides.collect::<Result<_, String>>().map_err(refuse)?;
        if rest.is_empty() {
            return Err(refuse(format!(
                "all {} nodes are selected: leave at least one out",
                self.nodes
            )));
        }
        sides.push(rest);
        sides.iter_mut().for_each(|side| side.sort_unstable());
        Ok(sides)
    }

    /// Returns the quorum size.
    pub(super) fn majority(&self) -> usize {
        self.nodes / 2 + 1
    }

    pub(super) fn has_majority(&self, side: &[usize]) -> bool {
        side.len() >= self.majority()
    }

    pub(super) fn has_leader(&self, side: &[usize]) -> bool {
        self.leader.is_some_and(|leader| side.contains(&leader))
    }

    /// Returns the node that a client on this side connects to, preferring the leader.
    pub(super) fn client_node(&self, side: &[usize]) -> usize {
        self.leader.filter(|leader| side.contains(leader)).unwrap_or(side[0])
    }
}
