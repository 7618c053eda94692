//! Finds the strict space of a shard, key or channel.

use crate::definitions::Numbers;
use crate::known::KnownMap;
use crate::{ClusterMap, Space};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::mutation::ResidencyBug;
use quorate_data::database;
use quorate_data::parse::integer;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeMap;

/// A summary of a map's rules, for the hot path.
#[derive(Debug)]
pub struct RuleIndex {
    pub has_rules: bool,
    /// Every rule is enforced and no space is being dropped, so a key's shard obeys the key's rule.
    pub is_settled: bool,
    /// The nodes that are inside every rule, ascending.
    unrestricted: Vec<NodeId>,
    numbers: Numbers,
    /// For each node, whether it is inside each rule that concerns database 0.
    sides: BTreeMap<NodeId, Vec<bool>>,
}

impl RuleIndex {
    pub fn new(map: &ClusterMap) -> Self {
        let spaces = Vec::from_iter(map.rules().map(|(space, _)| space));
        let is_free = |node: &NodeId| spaces.iter().all(|it| map.is_inside(&it.regions, *node));
        let numbers = if spaces.is_empty() { Numbers::default() } else { map.database_numbers() };
        let side = |node| {
            spaces
                .iter()
                .filter(|it| [0, numbers.inside(0)].contains(&it.database()))
                .map(|it| map.is_inside(&it.regions, node))
                .collect()
        };
        Self {
            sides: map.nodes.keys().map(|node| (*node, side(*node))).collect(),
            numbers,
            has_rules: !spaces.is_empty() && !ResidencyBug::PlacementOnly.is_active(),
            is_settled: spaces.iter().all(|space| space.is_enforced() && !space.leaving),
            unrestricted: map.nodes.keys().copied().filter(is_free).collect(),
        }
    }

    /// Whether two nodes may serve the same keys of database 0, so that one may send its clients to the other.
    pub fn are_alike(&self, one: NodeId, other: NodeId) -> bool {
        !self.has_rules || self.sides.get(&one) == self.sides.get(&other)
    }

    /// Whether `one` may serve every key of database 0 that `other` may, and some more.
    pub fn serves_more(&self, one: NodeId, other: NodeId) -> bool {
        let sides = self.sides.get(&one).zip(self.sides.get(&other));
        !self.are_alike(one, other)
            && sides.is_some_and(|(a, b)| a.iter().zip(b).all(|(a, b)| a >= b))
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
        let of = |inside, name| self.strict_space_of_key(&database::key(inside, name));
        let of_event = channel
            .strip_prefix(b"__key")
            .filter(|rest| !rest.starts_with(b"event"))
            .and_then(|rest| {
                let (head, key) = rest.split_at(rest.iter().position(|byte| *byte == b':')? + 1);
                let number =
                    head.strip_prefix(b"space@").and_then(|it| integer(it.strip_suffix(b"__:")?));
                let number = number
                    .and_then(|it| u8::try_from(it).ok())
                    .filter(|it| *it < database::DATABASES);
                number
                    .and_then(|it| of(self.rule_index.numbers.inside(it), key))
                    .or_else(|| of(0, key))
            });
        of_event.or_else(|| of(0, channel))
    }

    /// Returns the rule of everything that a connection in a database publishes or subscribes to. In database
    /// 0, the channel's name decides.
    pub fn strict_database(&self, inside: u8) -> Option<&Space> {
        (inside > 0).then(|| self.strict_space_of_key(database::marker(inside)))?
    }

    /// Whether no rule keeps `node` from some key of this database, or of any.
    pub fn may_serve_keys(&self, node: NodeId, number: Option<u8>) -> bool {
        let mut spaces = self.spaces.iter().filter(|it| {
            number.is_none_or(|number| it.database() == self.rule_index.numbers.inside(number))
        });
        !self.rule_index.restricts(node)
            || spaces.any(|it| it.residency.is_none() || self.is_inside(&it.regions, node))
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
    outside_reaching(map, space, |_| true)
}

/// Like [`outside`], but recommends a reachable node if there is one.
pub fn outside_reaching(
    map: &KnownMap,
    space: &Space,
    is_up: impl Fn(NodeId) -> bool,
) -> ErrorReply {
    let inside = map.nodes.iter().filter(|(_, member)| space.regions.contains(&member.region));
    let best =
        inside.min_by_key(|(node, it)| (!is_up(**node), it.draining, it.client_address.is_empty()));
    let hint = match best.map(|(_, member)| member) {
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
