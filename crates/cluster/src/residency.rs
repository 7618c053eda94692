//! Residency rules in the cluster map: which spaces are strict, and how far each rule has got.
//!
//! A new or narrowed rule passes through the [`Stage`]s. Every node confirms a stage before the next
//! begins, because any node could otherwise undo another's work: by committing a transaction under an
//! old map, or by sending old log entries to a node that has wiped its disk. Widening an enforced rule
//! takes one step. A space that only has regions uses the same stages (`relocation.rs`).

mod codec;
mod databases;
mod lookup;
mod relocation;
mod restored;
#[cfg(test)]
mod tests;

use super::{ClusterMap, Space};
pub use lookup::{RuleIndex, outside, outside_reaching};
use quorate_base::ids::NodeId;
use quorate_base::mutation::ResidencyBug;
use quorate_base::{Millis, ShardId};
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

/// The state of a strict space. [`Space::regions`] says where its data may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The current stage.
    pub stage: Stage,
    /// The map version at which that stage began.
    pub round: u64,
    /// The Unix time at which it began.
    pub since_ms: Millis,
    /// The nodes that have completed it.
    pub confirmed: BTreeSet<NodeId>,
    /// The regions to which links confine the space's shards; empty for all. While replicas move, these
    /// include the previous rule's regions, or the shards would lose their majority.
    pub fence: Vec<String>,
    /// The names of outside nodes that left the cluster before they had wiped their disks.
    pub not_wiped: BTreeSet<String>,
    /// The space is about to be released, and shares no transactions; see [`isolate_released`].
    pub is_isolated: bool,
}

/// The steps towards an enforced rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Nodes reject requests that break the rule, while replicas and keys move inside.
    #[default]
    Moving,
    /// Other shards drop what they still have of the space: old log entries, replies and conflicts.
    Purging,
    /// Outside nodes rewrite or delete the files that held any of it.
    Wiping,
    /// No outside node has or receives any of the space's data.
    Enforced,
}

/// The residency options of a new or altered space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewResidency {
    /// `None` keeps or inherits the setting.
    pub is_strict: Option<bool>,
    /// The operator agrees that data may leave its regions.
    pub releases: bool,
}

/// A change of the cluster map that concerns residency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResidencyChange {
    /// A node has completed a stage.
    Confirm {
        /// The node.
        node: NodeId,
        /// The stage.
        stage: Stage,
        /// See [`Rule::round`].
        round: u64,
    },
    /// Drops a space, although the enclosing one allows its keys in more regions.
    ReleaseAndDrop(String),
}

impl Stage {
    /// Returns the name that operators see, to whom purging is a part of wiping.
    pub fn name(self) -> &'static str {
        match self {
            Self::Moving => "moving",
            Self::Purging | Self::Wiping => "wiping",
            Self::Enforced => "enforced",
        }
    }

    fn next(self) -> Self {
        match self {
            Self::Moving => Self::Purging,
            Self::Purging => Self::Wiping,
            Self::Wiping | Self::Enforced => Self::Enforced,
        }
    }
}

impl Rule {
    /// Starts a stage. [`advance`] fills in its round and time.
    fn begin(&mut self, stage: Stage) {
        (self.stage, self.round, self.confirmed) = (stage, 0, BTreeSet::new());
    }

    /// Starts the next stage if all nodes have confirmed this one. Returns whether it did.
    fn advance(&mut self, old: &ClusterMap, new: &ClusterMap, now: Millis) -> bool {
        // Its source may not be purged yet, and its node may have confirmed already.
        if self.stage == Stage::Wiping && adds_eventual_replica(old, new) {
            self.begin(Stage::Wiping);
        }
        let awaited = new.awaited_by(self).count();
        let is_complete = awaited == 0
            || ResidencyBug::ConfirmByMajority.is_active() && awaited < self.confirmed.len();
        let advances = is_complete && self.stage != Stage::Enforced;
        if advances {
            self.begin(self.stage.next());
        }
        if self.round == 0 {
            (self.round, self.since_ms) = (old.version + 1, now);
        }
        advances
    }
}

impl Space {
    /// Returns the regions that the space's data is confined to, if it is strict.
    pub fn strict_regions(&self) -> Option<&[String]> {
        self.residency.as_ref().map(|_| self.regions.as_slice())
    }

    /// Whether the space is strict, and allows no region beyond `regions`.
    pub fn is_confined_to(&self, regions: &[String]) -> bool {
        self.strict_regions().is_some_and(|own| own.iter().all(|it| regions.contains(it)))
    }

    /// Whether the space is strict, and all nodes have completed every stage.
    pub fn is_enforced(&self) -> bool {
        self.residency.as_ref().is_some_and(|rule| rule.stage == Stage::Enforced)
    }

    /// Whether it may share a transaction with another space that has the same regions. Until its rule
    /// is enforced, it may have replicas outside.
    pub fn may_share(&self) -> bool {
        self.is_enforced() && self.residency.as_ref().is_some_and(|rule| !rule.is_isolated)
    }

    /// Whether two strict spaces may hold each other's data.
    pub fn shares_rule(&self, other: &Self) -> bool {
        self.id == other.id
            || self.is_confined_to(&other.regions)
                && other.is_confined_to(&self.regions)
                && self.may_share()
                && other.may_share()
    }
}

impl ResidencyChange {
    pub(super) fn apply(&self, map: &mut ClusterMap) -> Result<i64, ErrorReply> {
        match self {
            Self::Confirm { node, stage, round } => {
                let spaces = map.spaces.iter_mut();
                for rule in spaces.filter_map(|it| it.residency.as_mut().or(it.relocation.as_mut()))
                {
                    if (rule.stage, rule.round) == (*stage, *round) {
                        rule.confirmed.insert(*node);
                    }
                }
                Ok(0)
            }
            Self::ReleaseAndDrop(name) => map.drop_space(name, Disposal::Release),
        }
    }
}

/// What happens to the keys of a dropped space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposal {
    /// They migrate to the enclosing space.
    Keep,
    /// They migrate, even out of their regions.
    Release,
    /// They have been deleted.
    Discard,
}

impl ClusterMap {
    /// Returns the strict spaces and their rules.
    pub fn rules(&self) -> impl Iterator<Item = (&Space, &Rule)> {
        self.spaces.iter().filter_map(|space| Some((space, space.residency.as_ref()?)))
    }

    /// Returns the spaces that pass through the stages, or have: the strict ones, and those that relocate.
    pub fn confinements(&self) -> impl Iterator<Item = (&Space, &Rule)> {
        self.spaces
            .iter()
            .filter_map(|it| Some((it, it.residency.as_ref().or(it.relocation.as_ref())?)))
    }

    /// Returns a space whose values `node` may not store, strict or not.
    pub fn stored_elsewhere(&self, node: NodeId) -> Option<&Space> {
        self.spaces.iter().find(|it| !it.regions.is_empty() && !self.is_inside(&it.regions, node))
    }

    /// Whether `node` is a member in one of `regions`.
    pub fn is_inside(&self, regions: &[String], node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|member| regions.contains(&member.region))
    }

    /// Returns the nodes that have yet to confirm a rule's stage.
    pub fn awaited_by<'a>(&'a self, rule: &'a Rule) -> impl Iterator<Item = NodeId> + 'a {
        let nodes = self.nodes.keys().copied();
        nodes.filter(|node| rule.stage != Stage::Enforced && !rule.confirmed.contains(node))
    }

    /// Returns the rule of `space`, whose keys have so far been those of `previous`.
    pub(super) fn rule_for(
        &self,
        space: &Space,
        previous: &Space,
        new: NewResidency,
    ) -> Result<Option<Rule>, ErrorReply> {
        let is_strict =
            new.is_strict.unwrap_or(previous.residency.is_some() && !space.regions.is_empty());
        if is_strict && space.regions.is_empty() {
            return Err("ERR a strict space needs regions: add --regions (REGIONS)".into());
        }
        let widens = !is_strict || space.regions.iter().any(|it| !previous.regions.contains(it));
        if previous.residency.is_some() && widens && !new.releases {
            return Err(needs_release(previous, ""));
        } else if !is_strict {
            return Ok(None);
        }
        let narrows = !previous.is_confined_to(&space.regions);
        if narrows && !new.releases {
            self.check_nested(space)?;
        }
        let mut rule = previous.residency.clone().unwrap_or_default();
        rule.is_isolated &= !widens && new.is_strict.is_none() && space.name == previous.name;
        if !rule.fence.is_empty() {
            add_missing(&mut rule.fence, &space.regions);
        }
        if narrows || widens || space.name != previous.name {
            rule.begin(if narrows || !previous.is_enforced() {
                Stage::Moving
            } else {
                Stage::Enforced
            });
        }
        Ok(Some(rule))
    }

    /// Returns the outermost spaces that are nested in `space`, but not confined to its regions.
    pub(super) fn uncovered_by(&self, space: &Space) -> Vec<&Space> {
        let is_within = |inner: &Space, outer: &Space| {
            inner.prefix.len() > outer.prefix.len() && inner.prefix.starts_with(&outer.prefix)
        };
        let all = self.spaces.iter().filter(|it| {
            is_within(it, space) && it.database() == 0 && !it.is_confined_to(&space.regions)
        });
        let all = Vec::from_iter(all);
        all.iter().copied().filter(|it| !all.iter().any(|outer| is_within(it, outer))).collect()
    }

    /// Rejects a rule that would not cover all keys with the space's prefix.
    fn check_nested(&self, space: &Space) -> Result<(), ErrorReply> {
        let nested = self.uncovered_by(space);
        nested.iter().filter(|it| it.leaving).try_for_each(|it| self.check_at_rest(it))?;
        if nested.is_empty() {
            return Ok(());
        }
        Err(error_reply!(
            "RESIDENCY these nested spaces are not confined to {}: {}; confine them first, or exempt \
             them with --release (RELEASE yes)",
            space.regions.join(", "),
            Vec::from_iter(nested.iter().map(|it| it.name.as_str())).join(", ")
        ))
    }

    /// Alters the rule of the space that was `before`. The databases follow the default space.
    pub(super) fn alter_residency(
        &mut self,
        at: usize,
        before: &Space,
        new: NewResidency,
    ) -> Result<(), ErrorReply> {
        let rule = self.rule_for(&self.spaces[at], before, new)?;
        if rule == before.residency {
            return Ok(());
        } else if before.leaving {
            return Err(error_reply!("ERR space '{}' is being dropped", before.name));
        }
        let new = NewResidency { is_strict: Some(rule.is_some()), ..new };
        self.spaces[at].residency = rule;
        for other in 0..self.spaces.len() {
            if before.prefix.is_empty() && self.spaces[other].database() > 0 {
                let database = self.spaces[other].clone();
                self.spaces[other].regions = self.spaces[at].regions.clone();
                self.alter_residency(other, &database, new)?;
            }
        }
        Ok(())
    }

    /// Adjusts both rules before the keys of the space `at` migrate to the space `around`.
    pub(super) fn merge_rules(
        &mut self,
        (at, around): (usize, usize),
        disposal: Disposal,
    ) -> Result<(), ErrorReply> {
        let [space, parent] =
            self.spaces.get_disjoint_mut([at, around]).expect("no space encloses itself");
        if space.residency.is_some() && disposal == Disposal::Discard {
            // A write that raced with the deletion must not migrate.
            space.discards = true;
        }
        let stays_inside = parent.is_enforced() && parent.is_confined_to(&space.regions);
        if space.residency.is_some() && !stays_inside && disposal == Disposal::Keep {
            return Err(needs_release(space, ", or drop them with --delete"));
        }
        let was_inside = space.is_enforced() && space.is_confined_to(&parent.regions);
        match (&mut space.residency, parent.is_enforced()) {
            _ if disposal == Disposal::Discard => {}
            (Some(rule), true) => {
                add_missing(&mut space.regions, &parent.regions);
                if !rule.fence.is_empty() {
                    add_missing(&mut rule.fence, &parent.regions);
                }
            }
            _ => space.residency = None,
        }
        if let Some(rule) = &mut parent.residency {
            rule.not_wiped.extend(space.residency.iter().flat_map(|it| it.not_wiped.clone()));
            if !was_inside {
                rule.begin(Stage::Moving);
            }
        }
        Ok(())
    }

    /// Adjusts both rules before keys return from the space `around` to the space `at`.
    pub(super) fn separate_rules(&mut self, (at, around): (usize, usize)) {
        let [space, parent] =
            self.spaces.get_disjoint_mut([at, around]).expect("no space encloses itself");
        if let Some(rule) = &mut space.residency
            && !(parent.is_enforced() && parent.is_confined_to(&space.regions))
        {
            rule.fence.clear();
            rule.begin(Stage::Moving);
        }
        if let Some(rule) = &mut parent.residency {
            rule.is_isolated = false;
        }
    }

    /// Whether the map assigns `node` a replica of the shard.
    fn assigns(&self, shard: ShardId, node: NodeId) -> bool {
        self.founders.get(&shard) == Some(&node)
            || self.copies.get(&shard).is_some_and(|set| set.all.iter().any(|it| it.node == node))
    }

    /// Whether the map assigns `node` a replica that the rule of `space` forbids.
    pub fn misplaces(&self, space: &Space, node: NodeId) -> bool {
        !self.is_inside(&space.regions, node)
            && space.places().shards().any(|shard| self.assigns(shard, node))
    }
}

/// The answer to a change that [`isolate_released`] has postponed.
pub const POSTPONED: i64 = -1;

/// The reply to a release that waits for a wipe.
pub const POSTPONED_REPLY: &str = "TRYAGAIN the space may hold traces of other strict spaces, \
     which are being wiped first; it has not been released yet";

/// Postpones a release that could take another strict space's data along: a space has that in its logs and
/// recorded replies after a shared transaction, or as the parent of a nested space. Returns the map to
/// store instead of `new`, in which the space is isolated and passes through the stages again.
pub(super) fn isolate_released(old: &ClusterMap, new: &ClusterMap) -> Option<ClusterMap> {
    let mut instead = None;
    for (at, before) in old.spaces.iter().enumerate() {
        let Some(rule) = &before.residency else { continue };
        let Some(after) = new.spaces.iter().find(|it| it.id == before.id) else { continue };
        let endangers = |(other, theirs): (&Space, &Rule)| {
            other.id != before.id
                && before.is_confined_to(&theirs.fence)
                && !after.is_confined_to(&theirs.fence)
        };
        let is_clean = rule.is_isolated && before.is_enforced();
        let is_lost = !old.nodes.keys().any(|node| old.is_inside(&before.regions, *node));
        if !is_clean && !is_lost && new.rules().any(endangers) {
            let rule = instead.get_or_insert_with(|| old.clone()).spaces[at].residency.as_mut()?;
            if !std::mem::replace(&mut rule.is_isolated, true) {
                rule.begin(Stage::Moving);
            }
        }
    }
    instead
}

/// Checks a change of the map against the rules, and advances those whose stage is complete.
pub(super) fn advance(
    old: &ClusterMap,
    new: &mut ClusterMap,
    now: Millis,
) -> Result<(), ErrorReply> {
    for at in 0..new.spaces.len() {
        let space = &new.spaces[at];
        let Some(mut rule) = space.residency.clone() else { continue };
        check_nodes(old, new, space)?;
        for (node, member) in old.nodes.iter().filter(|(node, _)| !new.nodes.contains_key(node)) {
            let has_wiped = rule.confirmed.remove(node) && rule.stage == Stage::Wiping;
            if !has_wiped && !space.is_enforced() && !space.regions.contains(&member.region) {
                rule.not_wiped.insert(member.name.clone());
            }
        }
        if rule.advance(old, new, now) {
            rule.fence.clone_from(&space.regions);
        }
        new.spaces[at].residency = Some(rule);
    }
    relocation::advance(old, new, now)
}

fn adds_eventual_replica(old: &ClusterMap, new: &ClusterMap) -> bool {
    new.copies
        .iter()
        .any(|(shard, set)| old.copies.get(shard).is_some_and(|it| it.last_id < set.last_id))
}

/// Rejects a change of a node's region, and a new outside replica that was planned under an older map.
fn check_nodes(old: &ClusterMap, new: &ClusterMap, space: &Space) -> Result<(), ErrorReply> {
    let places = space.places();
    for (&node, member) in &new.nodes {
        if let Some(before) = old.nodes.get(&node).filter(|it| it.region != member.region) {
            return Err(error_reply!(
                "RESIDENCY node '{}' cannot leave region '{}' while space '{}' is strict",
                before.name,
                before.region,
                space.name
            ));
        }
        let is_new = |shard| new.assigns(shard, node) && !old.assigns(shard, node);
        if !space.regions.contains(&member.region) && places.shards().any(is_new) {
            return Err(error_reply!(
                "RESIDENCY node '{}' is outside the regions of space '{}'",
                member.name,
                space.name
            ));
        }
    }
    Ok(())
}

pub(super) fn needs_release(space: &Space, alternative: &str) -> ErrorReply {
    error_reply!(
        "RESIDENCY this would let keys of the strict space '{}' leave {}; confirm with --release \
         (RELEASE yes){alternative}",
        space.name,
        space.regions.join(", ")
    )
}

fn add_missing(regions: &mut Vec<String>, more: &[String]) {
    for region in more {
        if !regions.contains(region) {
            regions.push(region.clone());
        }
    }
}
