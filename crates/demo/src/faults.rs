//! The faults that a user can inject and clear. Actions are idempotent, so repeats and concurrent
//! browsers are harmless.

use crate::cluster::{LINKS, NODES, REGIONS, SYNC_US, is_cut, nodes_in};
use crate::tuning::{Leaders, Setting};
use quorate_sim::MILLISECOND;
use quorate_sim::manual::ManualCluster;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Slow enough that a node notices and transfers its leaderships.
const DISK_FACTOR: u64 = 500;
pub(crate) const SLOW_SYNC_MS: u64 = SYNC_US * DISK_FACTOR / MILLISECOND;

/// Large enough to trigger the clock skew warning.
pub(crate) const SKEW_S: i64 = 30;

/// As JSON: `{"do": "kill", "node": "fra-1"}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Action {
    Cut { link: [Region; 2] },
    Mend { link: [Region; 2] },
    CutOff { region: Region },
    Reconnect { region: Region },
    Kill { node: Node },
    Start { node: Node },
    Freeze { node: Node },
    Thaw { node: Node },
    SlowDisk { node: Node },
    MendDisk { node: Node },
    SkewClock { node: Node },
    MendClock { node: Node },
    Lie { node: Node },
    StopLying { node: Node },
    Heal,
    Lead { region: Leaders },
    LocalReads { on: bool },
}

/// An index into [`REGIONS`], serialized as the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Region(pub(crate) usize);

/// An index into [`NODES`], serialized as the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Node(pub(crate) usize);

impl Action {
    /// Returns the setting that the action changes, unless it concerns a fault.
    pub(crate) fn setting(self) -> Option<Setting> {
        match self {
            Self::Lead { region } => Some(Setting::Leaders(region)),
            Self::LocalReads { on } => Some(Setting::LocalReads(on)),
            _ => None,
        }
    }

    /// Injects or clears a fault. Returns whether anything changed.
    pub(crate) fn apply(self, sim: &mut ManualCluster) -> bool {
        let state = |sim: &ManualCluster| {
            let nodes: Vec<_> = (0..NODES.len()).map(|node| sim.condition(node)).collect();
            (nodes, LINKS.map(|(a, b, _)| is_cut(sim, a, b)))
        };
        let before = state(sim);
        let links_of = |Region(a)| (0..REGIONS.len()).map(move |b| [Region(a), Region(b)]);
        match self {
            Self::Cut { link } => each_pair(sim, link, ManualCluster::cut),
            Self::Mend { link } => each_pair(sim, link, ManualCluster::heal),
            Self::CutOff { region } => {
                links_of(region).for_each(|link| each_pair(sim, link, ManualCluster::cut));
            }
            Self::Reconnect { region } => {
                links_of(region).for_each(|link| each_pair(sim, link, ManualCluster::heal));
            }
            Self::Kill { node } => sim.kill(node.0),
            Self::Start { node } => sim.start(node.0),
            Self::Freeze { node } => sim.freeze(node.0),
            Self::Thaw { node } => sim.thaw(node.0),
            Self::SlowDisk { node } => sim.slow_disk(node.0, DISK_FACTOR),
            Self::MendDisk { node } => sim.slow_disk(node.0, 1),
            Self::SkewClock { node } => sim.skew_clock(node.0, SKEW_S * 1_000_000),
            Self::MendClock { node } => sim.skew_clock(node.0, 0),
            Self::Lie { node } => sim.set_lying(node.0, true),
            Self::StopLying { node } => sim.set_lying(node.0, false),
            Self::Lead { .. } | Self::LocalReads { .. } => {}
            Self::Heal => {
                sim.heal_links();
                for node in 0..NODES.len() {
                    sim.slow_disk(node, 1);
                    sim.skew_clock(node, 0);
                    sim.set_lying(node, false);
                    sim.thaw(node);
                    sim.start(node);
                }
            }
        }
        state(sim) != before
    }

    /// Returns the current faults as the actions that cause them, most severe first.
    pub(crate) fn in_effect(sim: &ManualCluster) -> Vec<Self> {
        let regions = (0..REGIONS.len()).filter(|it| crate::cluster::is_cut_off(sim, *it));
        let mut all: Vec<_> = regions.map(|it| Self::CutOff { region: Region(it) }).collect();
        let nodes = || (0..NODES.len()).map(|node| (Node(node), sim.condition(node)));
        all.extend(nodes().filter(|(_, it)| !it.runs).map(|(node, _)| Self::Kill { node }));
        all.extend(nodes().filter(|(_, it)| it.frozen).map(|(node, _)| Self::Freeze { node }));
        let cut = LINKS.into_iter().filter(|(a, b, _)| is_cut(sim, *a, *b));
        all.extend(cut.map(|(a, b, _)| Self::Cut { link: [Region(a), Region(b)] }));
        all.extend(nodes().filter(|(_, it)| it.lies).map(|(node, _)| Self::Lie { node }));
        let slow = nodes().filter(|(_, it)| it.disk_factor > 1);
        all.extend(slow.map(|(node, _)| Self::SlowDisk { node }));
        let skewed = nodes().filter(|(_, it)| it.clock_offset_us != 0);
        all.extend(skewed.map(|(node, _)| Self::SkewClock { node }));
        all
    }

    /// Describes the action for the event list.
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Cut { link: [a, b] } => format!("The link {} – {} was cut", a.name(), b.name()),
            Self::Mend { link: [a, b] } => {
                format!("The link {} – {} was restored", a.name(), b.name())
            }
            Self::CutOff { region } => format!("{} was cut off", region.name()),
            Self::Reconnect { region } => format!("{} was reconnected", region.name()),
            Self::Kill { node } => format!("{} was killed", node.name()),
            Self::Start { node } => format!("{} restarted from its disk", node.name()),
            Self::Freeze { node } => format!("{} froze", node.name()),
            Self::Thaw { node } => format!("{} resumed", node.name()),
            Self::SlowDisk { node } => format!("The disk of {} became slow", node.name()),
            Self::MendDisk { node } => format!("The disk of {} is fast again", node.name()),
            Self::SkewClock { node } => format!("The clock of {} jumped ahead", node.name()),
            Self::MendClock { node } => format!("The clock of {} was corrected", node.name()),
            Self::Lie { node } => format!("{} began to lie in the byzantine space", node.name()),
            Self::StopLying { node } => format!("{} stopped lying", node.name()),
            Self::Heal => "Everything was healed".into(),
            Self::Lead { region } => Setting::Leaders(region).describe(),
            Self::LocalReads { on } => Setting::LocalReads(on).describe(),
        }
    }
}

/// Applies `act` to each link between the nodes of two regions.
fn each_pair(
    sim: &mut ManualCluster,
    [a, b]: [Region; 2],
    act: fn(&mut ManualCluster, usize, usize),
) {
    for from in nodes_in(a.0).filter(|_| a != b) {
        nodes_in(b.0).for_each(|to| act(sim, from, to));
    }
}

impl Region {
    pub(crate) fn name(self) -> &'static str {
        REGIONS[self.0]
    }
}

impl Node {
    pub(crate) fn name(self) -> &'static str {
        NODES[self.0].0
    }
}

impl Serialize for Region {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Region {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        one_of(deserializer, &REGIONS).map(Self)
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        one_of(deserializer, &NODES.map(|(name, _)| name)).map(Self)
    }
}

pub(crate) fn one_of<'de, D: Deserializer<'de>>(
    deserializer: D,
    names: &[&str],
) -> Result<usize, D::Error> {
    let name = String::deserialize(deserializer)?;
    let place = names.iter().position(|known| *known == name);
    place.ok_or_else(|| D::Error::custom(format!("{name:?} is not one of {}", names.join(", "))))
}
