//! What a ledger says: where each space could be, and the gaps in the evidence. Times are Unix times.

use crate::{Cluster, RuleState};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use serde::{Deserialize, Serialize};

/// The result of replaying a ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Summary {
    /// The cluster.
    pub cluster: Cluster,
    /// The time of the first record.
    pub from_ms: Millis,
    /// The time of the last that a signature covers; in format 1, of the last.
    pub until_ms: Millis,
    /// Everything that the ledger cannot vouch for.
    pub gaps: Vec<Gap>,
    /// The spaces that are or were strict.
    pub spaces: Vec<SpaceSummary>,
    /// Present and former members.
    pub nodes: Vec<NodeSummary>,
    /// Backup targets, each at its first use.
    pub backups: Vec<Note>,
    /// The copies that were gaps until an operator declared them erased.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub erased: Vec<Note>,
}

/// The history of a space's rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SpaceSummary {
    /// The space's id.
    pub id: SpaceId,
    /// Its name.
    pub name: String,
    /// Its key prefix.
    pub prefix: String,
    /// Oldest first. At other times the space had no rule.
    pub periods: Vec<Period>,
    /// What operators allowed to leave its regions.
    pub releases: Vec<Note>,
}

/// A time during which a rule did not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Period {
    /// Its start.
    pub from_ms: Millis,
    /// Its end; `None` if it lasts.
    pub until_ms: Option<Millis>,
    /// Only an enforced rule confines the data.
    pub state: RuleState,
    /// The rule's regions.
    pub regions: Vec<String>,
    /// The nested spaces that it did not cover.
    pub exempt: Vec<String>,
    /// The members that could have the data at any time in the period.
    pub nodes: Vec<NodeId>,
}

/// A node and its statements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSummary {
    /// Its id.
    pub id: NodeId,
    /// Its latest name.
    pub name: String,
    /// Its latest region.
    pub region: String,
    /// When it was first recorded.
    pub from_ms: Millis,
    /// When it left.
    pub until_ms: Option<Millis>,
    /// The public key of its last statement.
    pub key: Option<String>,
    /// When that statement was recorded.
    pub signed_ms: Option<Millis>,
    /// The strict spaces that it hosted then.
    pub hosts: Vec<String>,
    /// The messages that it had blocked then.
    pub blocked: u64,
}

/// A deliberate act of an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Note {
    /// When it was recorded.
    pub time_ms: Millis,
    /// Its description.
    pub what: String,
}

/// Missing or adverse evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gap {
    /// Its cause.
    pub kind: GapKind,
    /// Its start; `None` if that precedes the first record.
    pub from_ms: Option<Millis>,
    /// Its end; `None` if it lasts.
    pub until_ms: Option<Millis>,
    /// The space that it concerns; `None` for all.
    pub space: Option<SpaceId>,
    /// Its description.
    pub what: String,
    /// The number of the copy whose erasure would close it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<u64>,
}

/// The cause of a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapKind {
    /// An outside node stated that it has a replica of an enforced space.
    Violation,
    /// A rule is not enforced at the end of the ledger.
    NotEnforced,
    /// A statement is missing, or came late.
    NoStatement,
    /// An outside node left before it had wiped its disk.
    NotWiped,
    /// A node was given up with its data.
    Forgotten,
    /// A node signed with another key than before.
    KeyChanged,
    /// The cluster is a restored backup or a drill.
    Copied,
    /// Records were lost.
    Lost,
    /// The oldest records have expired.
    Expired,
    /// No signature covers a period.
    Unsigned,
    /// A copy outside a rule's regions may hold its data.
    KnownCopy,
}

impl SpaceSummary {
    /// Returns the period that lasts, if the space still has a rule.
    pub fn current(&self) -> Option<&Period> {
        self.periods.last().filter(|it| it.until_ms.is_none())
    }
}
