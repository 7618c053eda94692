//! Whether what the nodes say is healthy, and what to do if it is not: a function of a survey alone.
//!
//! ```text
//! reachability.rs    nodes that do not answer, shards without a leader, links, addresses
//! nodes.rs    what a node says of itself
//! source.rs   a server that the cluster followed
//! replicas.rs   replicas that are missing, behind, or cannot leave a node
//! eventual.rs copies of eventual shards: out of reach, far apart, retired; clocks
//! ```

mod eventual;
mod nodes;
mod reachability;
mod replicas;
mod source;
#[cfg(test)]
mod tests;

use crate::args::At;
use crate::survey::Survey;
use crate::terminal::age;
pub use eventual::LAG_MS_MAX;
pub use nodes::has_slow_disk;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
pub use replicas::kept_from_leaving;
use serde::Serialize;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Nothing is wrong.
    Healthy,
    /// Everything is served, with less safety or speed than it should be.
    Degraded,
    /// Something is not served.
    Down,
}

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "Told")]
pub struct Problem {
    /// The severity.
    pub health: Health,
    /// The nodes that have it, ascending; none if it is the cluster's.
    pub nodes: Vec<NodeId>,
    /// What.
    pub what: String,
    /// For how long, if that is known.
    pub for_ms: Option<Millis>,
    /// What to do; the commands for it follow.
    pub advice: String,
    /// In the order in which the advice speaks of them; none if no command does it.
    pub commands: Vec<String>,
}

/// A problem as programs read it.
#[derive(Serialize)]
struct Told {
    health: Health,
    nodes: Vec<NodeId>,
    what: String,
    for_ms: Option<Millis>,
    r#do: String,
    commands: Vec<String>,
}

impl From<Problem> for Told {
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
        // A node that stands alone has no number.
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

    /// What is wrong, and for how long.
    pub fn title(&self) -> String {
        let lasting = self.for_ms.filter(|ms| *ms >= 1_000);
        let lasting = lasting.map_or(String::new(), |ms| format!(" (for {})", age(ms)));
        format!("{}{lasting}", self.what)
    }

    /// What to do in one line, with the commands.
    pub fn whole_advice(&self) -> String {
        match &self.commands[..] {
            [] => self.advice.clone(),
            commands => format!("{}: {}", self.advice, commands.join("; ")),
        }
    }

    /// Has the commands that are ours speak to the nodes as this one did.
    pub fn ask_as(&mut self, at: &At) {
        let flags = at.flags();
        let own = self.commands.iter_mut().filter(|command| {
            command.starts_with("quorate ") && !command.starts_with("quorate serve")
        });
        own.for_each(|command| command.push_str(&flags));
    }
}

/// What is wrong: first what is not served, and of that first what may be the reason for the rest.
pub fn problems(survey: &Survey) -> Vec<Problem> {
    let mut found = Vec::new();
    reachability::find(survey, &mut found);
    nodes::find(survey, &mut found);
    source::find(survey, &mut found);
    replicas::find(survey, &mut found);
    eventual::find(survey, &mut found);
    found.sort_by_key(|problem| std::cmp::Reverse(problem.health));
    found
}

/// Whether a shard is not served for no reason that would last: it may just begin, or get another leader.
pub fn may_pass(survey: &Survey) -> bool {
    survey.answers().all(|facts| facts.quorum)
        && (reachability::lacks_leaders(survey) || eventual::unserved(survey).is_some())
}

/// The worst of it.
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
