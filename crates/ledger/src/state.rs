//! The nodes and rules as of a record. The writer and the verifier derive them with the same code.

use crate::{Event, Record, Signed};
use quorate_base::SpaceId;
use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Backup targets that the residency ledger remembers having recorded.
/// At the bound: the oldest is recorded again when it is next used.
const BACKUP_TARGETS_MAX: usize = 64;

/// The result of applying records in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    /// The cluster.
    pub cluster: Cluster,
    /// Its members.
    pub nodes: Vec<Node>,
    /// Its rules.
    pub rules: Vec<Rule>,
    /// The latest backup targets.
    pub backups: Vec<Backup>,
    /// The hash of the latest request; empty before the first.
    pub request: String,
    /// The nodes that have not answered it.
    pub awaited: Vec<NodeId>,
}

/// The identity of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Its id, in hexadecimal, because JSON tools round large numbers.
    pub id: String,
    /// Its name.
    pub name: String,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The region that it was started with.
    pub region: String,
}

/// The rule of a strict space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The space's id.
    pub space: SpaceId,
    /// Its name.
    pub name: String,
    /// Its key prefix.
    pub prefix: String,
    /// Where its data may be.
    pub regions: Vec<String>,
    /// How far the rule has got.
    pub state: RuleState,
    /// Describes each nested space that is not confined to those regions.
    pub exempt: Vec<String>,
    /// The outside nodes that left before they had wiped their disks.
    pub not_wiped: Vec<String>,
    /// The space is being dropped, and its keys are deleted or stay within those regions.
    pub dropping: bool,
}

/// How far a rule has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleState {
    /// Data is moving inside.
    Moving,
    /// Outside nodes are deleting what they had.
    Wiping,
    /// No outside node has or receives any data.
    Enforced,
    /// The records of this time are missing.
    #[default]
    Unknown,
}

/// Where a backup is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// The region that the operator declared.
    pub region: String,
    /// The repository's path or URL.
    pub location: String,
}

impl RuleState {
    /// Returns the serialized name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Moving => "moving",
            Self::Wiping => "wiping",
            Self::Enforced => "enforced",
            Self::Unknown => "unknown",
        }
    }
}

impl Rule {
    /// Whether the space's data could be in `region`.
    pub(crate) fn admits(&self, region: &str) -> bool {
        self.state != RuleState::Enforced || self.regions.iter().any(|it| it == region)
    }
}

impl State {
    pub(crate) fn apply(&mut self, record: &Record) {
        match &record.event {
            Event::Snapshot(state) => self.clone_from(state),
            Event::Node(node) => {
                if self.node(node.id).is_none() && !self.request.is_empty() {
                    self.awaited.push(node.id);
                }
                self.nodes.retain(|it| it.id != node.id);
                self.nodes.push(node.clone());
            }
            Event::Removed(node) | Event::Forgotten(node) => {
                self.nodes.retain(|it| it.id != *node);
                self.awaited.retain(|it| it != node);
            }
            Event::Rule(rule) => {
                self.rules.retain(|it| it.space != rule.space);
                self.rules.push(rule.clone());
            }
            Event::RuleEnded(space) => self.rules.retain(|it| it.space != *space),
            Event::Release { .. } | Event::Copy(_) | Event::Erased(_) => {}
            Event::Request(_) => {
                self.request.clone_from(&record.hash);
                self.awaited = self.nodes.iter().map(|it| it.id).collect();
            }
            Event::Statement(signed) => self.awaited.retain(|it| *it != signed.content.node),
            Event::Backup(backup) => {
                if self.backups.len() >= BACKUP_TARGETS_MAX {
                    self.backups.remove(0);
                }
                self.backups.push(backup.clone());
            }
            Event::Copied(cluster) => {
                self.cluster = cluster.clone();
                self.interrupt();
            }
            Event::Lost { .. } => self.interrupt(),
        }
    }

    /// Whether a statement is a member's first answer to the latest request. Every change of an
    /// enforced rule brings a new request, so such a statement was made under the current rules.
    pub(crate) fn awaits(&self, signed: &Signed) -> bool {
        signed.content.head == self.request && self.awaited.contains(&signed.content.node)
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|it| it.id == id)
    }

    pub(crate) fn rule(&self, space: SpaceId) -> Option<&Rule> {
        self.rules.iter().find(|it| it.space == space)
    }

    fn interrupt(&mut self) {
        self.rules.iter_mut().for_each(|rule| rule.state = RuleState::Unknown);
    }
}
