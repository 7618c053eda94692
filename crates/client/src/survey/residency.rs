//! Whether each residency rule holds, and what it waits for.

use super::Survey;
use crate::terminal::{age, count};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_cluster::residency::Stage;
use quorate_cluster::status::{NodeStatus, RuleStatus, StuckCause};
use serde::Serialize;

/// The rules and the ledger, according to the newest cluster map.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Residency {
    /// One for each strict space.
    pub rules: Vec<Rule>,
    /// The ledger's head; `None` if the cluster never had a strict space.
    pub head: Option<String>,
    /// The number of its records.
    pub records: u64,
    /// The names of the nodes that owe a statement.
    pub unsigned: Vec<String>,
    /// The messages that the answering nodes have blocked since they started.
    pub blocked: u64,
}

/// A strict space.
#[derive(Clone, Debug, Serialize)]
pub struct Rule {
    /// Its name.
    pub space: String,
    /// Where its data may be.
    pub regions: Vec<String>,
    /// `moving`, `wiping` or `enforced`.
    pub state: String,
    /// It is enforced, and no outside node reports a replica.
    pub holds: bool,
    /// When the current stage began.
    pub since_ms: Millis,
    /// How long ago that was.
    pub for_ms: Millis,
    /// Why it does not hold.
    pub waits_for: Vec<Obstacle>,
    /// The outside nodes that left before they had wiped their disks.
    pub not_wiped: Vec<String>,
    /// The nested spaces that the rule does not cover.
    pub exempt: Vec<String>,
}

/// A reason why a rule does not hold.
#[derive(Clone, Debug, Serialize)]
pub struct Obstacle {
    /// Its kind.
    pub cause: Cause,
    /// The node that it concerns.
    pub node: Option<NodeId>,
    /// Its description.
    pub what: String,
}

/// The kinds of [`Obstacle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// No inside node can take the replicas.
    TooFewNodes,
    /// Keys are still in the shards of another space.
    Migrations,
    /// A node that must confirm the stage is unreachable.
    Unreachable,
    /// An outside node has yet to give up its replicas.
    ReplicasOutside,
    /// A node is doing its part of the stage.
    Working,
    /// An outside node has replicas although the rule is enforced.
    Violation,
}

impl Survey {
    /// Returns the state of all rules.
    pub fn residency(&self) -> Residency {
        let all = || self.answers().filter_map(|facts| Some((facts, facts.residency.as_ref()?)));
        let newest = all().max_by_key(|(facts, _)| facts.cluster.as_ref().map(|map| map.version));
        let Some((facts, status)) = newest else { return Residency::default() };
        Residency {
            rules: status.rules.iter().map(|it| rule(self, it, facts.time_ms)).collect(),
            head: Some(status.head.clone()),
            records: status.records,
            unsigned: status.unsigned.iter().map(|node| name(self, *node)).collect(),
            blocked: all().map(|(_, status)| status.blocked).sum(),
        }
    }
}

impl Rule {
    /// Says in one line whether the rule holds.
    pub fn verdict(&self) -> String {
        let (regions, age) = (self.regions.join(", "), age(self.for_ms));
        if self.holds {
            format!("holds: only in {regions}, enforced for {age}")
        } else if self.has(Cause::Violation) {
            format!("violated: data is outside {regions}")
        } else {
            format!("not yet confined to {regions}: {} for {age}", self.state)
        }
    }

    /// Describes what the rule waits for, and what it does not cover.
    pub fn notes(&self) -> Vec<String> {
        let left = |node| format!("node '{node}' left without being wiped: erase its disk");
        let exempt = self.exempt.iter().map(|it| format!("the nested space {it} is exempt"));
        let obstacles = self.waits_for.iter().map(|it| it.what.clone());
        obstacles.chain(self.not_wiped.iter().map(left)).chain(exempt).collect()
    }

    pub(crate) fn has(&self, cause: Cause) -> bool {
        self.waits_for.iter().any(|it| it.cause == cause)
    }
}

fn rule(survey: &Survey, status: &RuleStatus, now: Millis) -> Rule {
    let mut waits_for = Vec::new();
    if status.is_at(Stage::Moving) && lacks_nodes(survey, status) {
        let what = format!("too few nodes in {} can take its replicas", status.regions.join(", "));
        waits_for.push(Obstacle { cause: Cause::TooFewNodes, node: None, what });
    }
    if status.is_at(Stage::Moving) && status.migrations > 0 {
        let what = format!("waits for {} of its keys", count(status.migrations, "migration"));
        waits_for.push(Obstacle { cause: Cause::Migrations, node: None, what });
    }
    waits_for.extend(survey.members().iter().filter_map(|it| obstacle_at(survey, status, it.node)));
    Rule {
        space: status.space.clone(),
        regions: status.regions.clone(),
        state: status.state.clone(),
        holds: status.is_at(Stage::Enforced) && waits_for.is_empty(),
        since_ms: status.since_ms,
        for_ms: now.saturating_sub(status.since_ms),
        waits_for,
        not_wiped: status.not_wiped.clone(),
        exempt: status.exempt.clone(),
    }
}

fn lacks_nodes(survey: &Survey, rule: &RuleStatus) -> bool {
    let mut stuck = survey.placement().into_iter().flat_map(|it| &it.stuck);
    stuck.any(|it| it.space == rule.space && it.cause == StuckCause::Region)
        || !rule.regions.iter().any(|region| survey.has_data_node(region))
}

fn obstacle_at(survey: &Survey, rule: &RuleStatus, node: NodeId) -> Option<Obstacle> {
    // A node with an older map counts its replicas against another rule.
    let outside = |facts: &NodeStatus| {
        let mut rules = facts.residency.as_ref()?.rules.iter();
        Some(rules.find(|it| (it.id, it.since_ms) == (rule.id, rule.since_ms))?.replicas_outside)
    };
    let outside = survey.answers().find(|it| it.node == node).and_then(outside).unwrap_or(0);
    let (name, replicas) = (name(survey, node), count(outside, "replica"));
    let (cause, what) = if outside > 0 && rule.is_at(Stage::Enforced) {
        (Cause::Violation, format!("node '{name}' is outside, but has {replicas}"))
    } else if !rule.awaited.contains(&node) {
        return None;
    } else if !survey.is_linked(node) && !answers_alone(survey, node) {
        (Cause::Unreachable, format!("waits for node '{name}', which is unreachable"))
    } else if outside > 0 {
        (Cause::ReplicasOutside, format!("waits for node '{name}' to give up {replicas}"))
    } else if !rule.is_at(Stage::Moving) {
        (Cause::Working, format!("waits for node '{name}' to delete old data"))
    } else if rule.migrations == 0 {
        (Cause::Working, format!("waits for node '{name}' to confirm the rule"))
    } else {
        return None;
    };
    Some(Obstacle { cause, node: Some(node), what })
}

/// Whether `node` is the only one that answered, so that no other can report a link to it.
fn answers_alone(survey: &Survey, node: NodeId) -> bool {
    survey.answers().all(|facts| facts.node == node)
}

fn name(survey: &Survey, node: NodeId) -> String {
    survey.member(node).map_or(node.to_string(), |member| member.name.clone())
}
