//! Derives problems and advice from a survey, as a pure function.
//!
//! ```text
//! reachability.rs  unreachable nodes, leaderless shards, links, addresses
//! nodes.rs         problems that a node reports about itself
//! source.rs        interrupted replication from a Redis server
//! users.rs         nodes that have missed an ACL change
//! replicas.rs      missing, lagging and unmovable replicas
//! locality.rs      voter and reader regions that lack their replicas
//! residency.rs     residency rules that are stuck or violated
//! migrations.rs    migrations that a key blocks
//! prefixes.rs      prefixes that were written as patterns
//! byzantine.rs     faulty replicas and pending charters of byzantine spaces
//! eventual.rs      unreachable, lagging and retired eventual replicas; clock skew
//! ```

mod byzantine;
mod eventual;
mod locality;
mod migrations;
mod nodes;
mod prefixes;
mod reachability;
mod replicas;
mod residency;
mod source;
#[cfg(test)]
mod tests;
mod users;

use crate::args::At;
use crate::survey::Survey;
use crate::terminal::age;
pub use byzantine::byzantine_problems;
pub use eventual::LAG_MS_MAX;
pub use nodes::has_slow_disk;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
pub use replicas::kept_from_leaving;
pub use residency::rule_problem;
use serde::Serialize;

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Nothing is wrong.
    Healthy,
    /// All data is served, but with reduced redundancy or speed.
    Degraded,
    /// Something is not served.
    Down,
}

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "ProblemJson")]
pub struct Problem {
    /// The severity.
    pub health: Health,
    /// The affected nodes, ascending; empty for a cluster-wide problem.
    pub nodes: Vec<NodeId>,
    /// The description. The dashboard may cut it at the first colon.
    pub what: String,
    /// How long the problem has lasted, if known.
    pub for_ms: Option<Millis>,
    /// The remedy. Advice to run `quorate recover` follows a semicolon, where the dashboard cuts
    /// it.
    pub advice: String,
    /// Commands that carry out the advice, in its order.
    pub commands: Vec<String>,
}

/// The JSON form of a problem.
#[derive(Serialize)]
struct ProblemJson {
    health: Health,
    nodes: Vec<NodeId>,
    what: String,
    for_ms: Option<Millis>,
    r#do: String,
    commands: Vec<String>,
}

impl From<Problem> for ProblemJson {
    fn from(problem: Problem) -> Self {
        let r#do = problem.whole_advice();
        let Problem { health, nodes, what, for_ms, commands, .. } = problem;
        Self { health, nodes, what, for_ms, r#do, commands }
    }
}

impl Health {
    /// Returns the word that `quorate status` prints, also in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

impl Problem {
    fn new(health: Health, nodes: &[NodeId], what: String, advice: impl Into<String>) -> Self {
        // Node 0 is a standalone node, which has no number.
        let nodes = nodes.iter().copied().filter(|node| *node != 0).collect();
        Self { health, nodes, what, for_ms: None, advice: advice.into(), commands: Vec::new() }
    }

    fn lasting(self, for_ms: Option<Millis>) -> Self {
        Self { for_ms, ..self }
    }

    fn run(mut self, command: impl Into<String>) -> Self {
        self.commands.push(command.into());
        self
    }

    /// Returns the description with the duration.
    pub fn title(&self) -> String {
        let lasting = self.for_ms.filter(|ms| *ms >= 1_000);
        let lasting = lasting.map_or(String::new(), |ms| format!(" (for {})", age(ms)));
        format!("{}{lasting}", self.what)
    }

    /// Returns the advice and its commands on one line.
    pub fn whole_advice(&self) -> String {
        match &self.commands[..] {
            [] => self.advice.clone(),
            commands => format!("{}: {}", self.advice, commands.join("; ")),
        }
    }

    /// Appends the connection flags of `at` to the suggested `quorate` commands.
    pub fn ask_as(&mut self, at: &At) {
        let flags = at.flags();
        let own = self.commands.iter_mut().filter(|command| {
            command.starts_with("quorate ") && !command.starts_with("quorate serve")
        });
        own.for_each(|command| command.push_str(&flags));
    }
}

/// Returns all problems, the most severe first, and likely causes before their effects.
pub fn problems(survey: &Survey) -> Vec<Problem> {
    let mut found = Vec::new();
    reachability::find(survey, &mut found);
    nodes::find(survey, &mut found);
    source::find(survey, &mut found);
    users::find(survey, &mut found);
    replicas::find(survey, &mut found);
    locality::find(survey, &mut found);
    residency::find(survey, &mut found);
    eventual::find(survey, &mut found);
    migrations::find(survey, &mut found);
    found.extend(survey.byzantine().iter().flat_map(byzantine_problems));
    found.sort_by_key(|problem| std::cmp::Reverse(problem.health));
    found
}

/// Returns probable mistakes. They may be intended, so they do not affect the cluster's health.
pub fn warnings(survey: &Survey) -> Vec<Problem> {
    let mut found = Vec::new();
    prefixes::find(survey, &mut found);
    found
}

/// Returns whether a shard is unserved for a probably transient reason: startup or an election.
pub fn may_pass(survey: &Survey) -> bool {
    survey.answers().all(|facts| facts.quorum)
        && (reachability::lacks_leaders(survey) || eventual::unserved(survey).is_some())
}

/// Returns the highest severity.
pub fn health(problems: &[Problem]) -> Health {
    problems.iter().map(|problem| problem.health).max().unwrap_or(Health::Healthy)
}

/// Nodes in a sentence: `the node`, `node 2`, `nodes 1, 2 and 3`.
fn called(nodes: &[NodeId]) -> String {
    match nodes {
        [] | [0] => "the node".into(),
        [one] => format!("node {one}"),
        [others @ .., last] => {
            let others: Vec<String> = others.iter().map(NodeId::to_string).collect();
            format!("nodes {} and {last}", others.join(", "))
        }
    }
}
