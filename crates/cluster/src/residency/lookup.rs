//! Finds the strict space of a shard, key or channel.

use crate::known::KnownMap;
use crate::{ClusterMap, Space};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::mutation::ResidencyBug;
use quorate_data::database;
use quorate_resp::{ErrorReply, error_reply};

/// A summary of a map's rules, for the hot path.
#[derive(Debug)]
pub struct RuleIndex {
    pub has_rules: bool,
    /// Every rule is enforced and no space is being dropped, so a key's shard obeys the key's rule.
    pub is_settled: bool,
    /// The nodes that are inside every rule, ascending.
    unrestricted: Vec<NodeId>,
}

impl RuleIndex {
    pub fn new(map: &ClusterMap) -> Self {
        let spaces = Vec::from_iter(map.rules().map(|(space, _)| space));
        let is_free = |node: &NodeId| spaces.iter().all(|it| map.is_inside(&it.regions, *node));
        Self {
            has_rules: !spaces.is_empty() && !ResidencyBug::PlacementOnly.is_active(),
            is_settled: spaces.iter().all(|space| space.is_enforced() && !space.leaving),
            unrestricted: map.nodes.keys().copied().filter(is_free).collect(),
        }
    }

    /// Whether some rule excludes `node`.
    #[inline]
    pub fn restricts(&self, node: NodeId) -> bool {
        self.has_rules && self.unrestricted.binary_search(&node).is_err()
    }
}

impl KnownMap {
    pub fn strict_space_of_shard(&self, shard: ShardId) -> Option<&Space> {
        self.settings_of(shard).filter(|space| space.residency.is_some())
    }

    /// Takes the internal name of a key.
    pub fn strict_space_of_key(&self, key: &[u8]) -> Option<&Space> {
        self.space_of_key(key).filter(|space| space.residency.is_some())
    }

    /// A channel or pattern falls under the rule of the key with its name, or whose events it carries.
    pub fn strict_space_of_channel(&self, channel: &[u8]) -> Option<&Space> {
        if channel == b"__redis__:invalidate" {
            // Invalidations are filtered by their keys.
            return None;
        }
        let event_key = channel.strip_prefix(b"__key").and_then(|rest| {
            let colon = rest.iter().position(|byte| *byte == b':')?;
            (!rest.starts_with(b"event")).then(|| &rest[colon + 1..])
        });
        let of = |name| self.strict_space_of_key(&database::key(0, name));
        event_key.and_then(of).or_else(|| of(channel))
    }

    /// Returns the shard's space if its rule excludes `node`.
    pub fn excludes(&self, shard: ShardId, node: NodeId) -> Option<&Space> {
        let space = self.rule_index.restricts(node).then(|| self.strict_space_of_shard(shard))?;
        space.filter(|space| !self.is_inside(&space.regions, node))
    }

    /// Returns some strict space whose rule excludes `node`.
    pub fn any_excluding(&self, node: NodeId) -> Option<&Space> {
        self.rules().map(|(space, _)| space).find(|space| !self.is_inside(&space.regions, node))
    }
}

/// Returns the error of a node that is outside the regions of `space`.
pub fn outside(map: &KnownMap, space: &Space) -> ErrorReply {
    let inside = map.nodes.values().filter(|member| space.regions.contains(&member.region));
    let hint = match inside.min_by_key(|member| (member.draining, member.client_address.is_empty()))
    {
        Some(member) if member.client_address.is_empty() => {
            format!("connect to node '{}'", member.name)
        }
        Some(member) => format!("connect to node '{}' at {}", member.name, member.client_address),
        None => "the cluster has no node there".into(),
    };
    error_reply!(
        "RESIDENCY space '{}' is confined to {}; {hint}",
        space.name,
        space.regions.join(", ")
    )
}
