//! The part of a status report on residency rules and their ledger.

use super::{NodeStatus, ShardStatus};
use crate::ClusterMap;
use crate::residency::Stage;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use serde::{Deserialize, Serialize};

/// Residency as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResidencyStatus {
    /// One for each strict space.
    pub rules: Vec<RuleStatus>,
    /// The messages that this node's links have blocked since it started.
    pub blocked: u64,
    /// The hash of the ledger's last record.
    pub head: String,
    /// The number of records, including expired ones.
    pub records: u64,
    /// The nodes that owe a statement.
    pub unsigned: Vec<NodeId>,
}

/// The rule of a strict space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleStatus {
    /// The space id.
    pub id: SpaceId,
    /// Its name.
    pub space: String,
    /// Where its data may be.
    pub regions: Vec<String>,
    /// `moving`, `wiping` or `enforced`.
    pub state: String,
    /// When the current stage began.
    pub since_ms: Millis,
    /// The nodes that have not completed it.
    pub awaited: Vec<NodeId>,
    /// Migrations that bring keys from other spaces.
    pub migrations: usize,
    /// This node's replicas of the space, if it is outside those regions.
    pub replicas_outside: usize,
    /// The outside nodes that left before they had wiped their disks.
    pub not_wiped: Vec<String>,
    /// The nested spaces that the rule does not cover.
    pub exempt: Vec<String>,
}

impl ResidencyStatus {
    /// Returns `None` if the cluster never had a strict space.
    pub(super) fn of(
        map: &ClusterMap,
        node: NodeId,
        shards: &[ShardStatus],
        blocked: u64,
    ) -> Option<Self> {
        let ledger = map.ledger.as_ref()?;
        let rules = map.rules().map(|(space, rule)| {
            let (places, is_outside) = (space.places(), !map.is_inside(&space.regions, node));
            let incoming = map.moving.iter().filter(|it| places.has(it.to) && !places.has(it.from));
            RuleStatus {
                id: space.id,
                space: space.name.clone(),
                regions: space.regions.clone(),
                state: rule.stage.name().into(),
                since_ms: rule.since_ms,
                awaited: map.awaited_by(rule).collect(),
                migrations: incoming.count(),
                replicas_outside: shards
                    .iter()
                    .filter(|it| is_outside && it.space == space.id)
                    .count(),
                not_wiped: rule.not_wiped.iter().cloned().collect(),
                exempt: map.exempt_from(space),
            }
        });
        Some(Self {
            rules: rules.collect(),
            blocked,
            head: ledger.head.clone(),
            records: ledger.length,
            unsigned: ledger.awaited.clone(),
        })
    }
}

impl NodeStatus {
    /// Whether `space` is strict, and `node` is outside its regions.
    pub fn is_outside(&self, node: NodeId, space: SpaceId) -> bool {
        let rule = self.residency.iter().flat_map(|it| &it.rules).find(|it| it.id == space);
        let member = self.cluster.iter().flat_map(|it| &it.nodes).find(|it| it.node == node);
        rule.zip(member).is_some_and(|(rule, member)| !rule.regions.contains(&member.region))
    }
}

impl RuleStatus {
    /// Whether the rule is at `stage`, as far as operators tell stages apart.
    pub fn is_at(&self, stage: Stage) -> bool {
        self.state == stage.name()
    }

    /// Whether the rule is enforced, and this node has no replica that it forbids.
    pub fn holds(&self) -> bool {
        self.is_at(Stage::Enforced) && self.replicas_outside == 0
    }
}
