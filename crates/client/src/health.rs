//! Explains the verdict (`verdict.rs`) with problems and advice, as a pure function of a survey. A shortfall
//! without a known cause is a problem too, so only a cluster that is proved to work is healthy.
//!
//! ```text
//! reachability.rs  unreachable nodes, leaderless shards, links, addresses
//! nodes.rs         problems that a node reports about itself
//! source.rs        interrupted replication from a Redis server
//! users.rs         nodes that have missed an ACL change
//! replicas.rs      missing and unmovable replicas
//! stalls.rs        overdue work, and shortfalls without a known cause
//! locality.rs      voter and reader regions that lack their replicas
//! residency.rs     residency rules that are stuck or violated
//! migrations.rs    migrations that a key blocks
//! byzantine.rs     faulty replicas and pending charters of byzantine spaces
//! eventual.rs      unreachable, lagging and retired eventual replicas; clock skew
//! ```

mod byzantine;
mod eventual;
mod locality;
mod migrations;
mod nodes;
mod reachability;
mod replicas;
mod residency;
mod source;
mod stalls;
#[cfg(test)]
mod tests;
mod users;

use crate::args::At;
use crate::survey::Survey;
use crate::terminal::age;
pub use byzantine::byzantine_problems;
pub use nodes::has_slow_disk;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
pub use replicas::kept_from_leaving;
pub(crate) use replicas::map_lacks_voters;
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
    /// The check that found it, if it comes from [`problems`] or [`warnings`].
    pub kind: &'static str,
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
    kind: &'static str,
}

impl From<Problem> for ProblemJson {
    fn from(problem: Problem) -> Self {
        let r#do = problem.whole_advice();
        let Problem { health, nodes, what, for_ms, commands, kind, .. } = problem;
        Self { health, nodes, what, for_ms, r#do, commands, kind }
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
        Self {
            health,
            nodes,
            what,
            for_ms: None,
            advice: advice.into(),
            commands: Vec::new(),
            kind: "",
        }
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

/// A kind of problem, which is a label of a metric, and the function that finds it.
type Check = (&'static str, fn(&Survey, &mut Vec<Problem>));

/// The kind of a shortfall without a known cause. Statuses are not taken at one instant, so a replica that
/// moves can look like one.
pub const UNEXPLAINED: &str = "unexplained";

/// Likely causes come before their effects.
const CHECKS: &[Check] = &[
    ("unavailable", reachability::leaders),
    ("node_unreachable", reachability::silent_nodes),
    ("member_missing", nodes::missing_members),
    ("link_down", reachability::links),
    ("process", nodes::processes),
    ("disk", nodes::disks),
    ("certificate", nodes::certificates),
    ("replica_state", nodes::replica_states),
    ("redis_source", source::find),
    ("acl", users::find),
    ("placement", replicas::unmovable),
    ("under_replicated", replicas::missing),
    ("lag", stalls::lag),
    ("locality", locality::find),
    ("residency", residency::find),
    ("clock", nodes::clocks),
    ("eventual", eventual::find),
    ("migration_blocked", migrations::find),
    ("migration_stalled", stalls::migrations),
    ("byzantine", byzantine::find),
    (UNEXPLAINED, stalls::unexplained),
];

/// Returns every kind that [`problems`] can report.
pub fn kinds() -> impl Iterator<Item = &'static str> {
    CHECKS.iter().map(|(kind, _)| *kind)
}

/// Returns all problems, the most severe first.
pub fn problems(survey: &Survey) -> Vec<Problem> {
    run(CHECKS, survey)
}

/// Returns probable mistakes. They may be intended, so they do not affect the cluster's health.
pub fn warnings(survey: &Survey) -> Vec<Problem> {
    run(
        &[
            ("address", reachability::addresses),
            ("byzantine_rules", byzantine::find_advice),
            ("redis_replication", source::find_advice),
        ],
        survey,
    )
}

fn run(checks: &[Check], survey: &Survey) -> Vec<Problem> {
    let mut found: Vec<Problem> = Vec::new();
    for (kind, find) in checks {
        let before = found.len();
        find(survey, &mut found);
        found[before..].iter_mut().for_each(|problem| problem.kind = kind);
    }
    found.sort_by_key(|problem| std::cmp::Reverse(problem.health));
    found
}

/// Returns whether the verdict has a probably transient cause: startup, an election or a moving replica.
pub fn may_pass(survey: &Survey) -> bool {
    survey.answers().all(|facts| facts.quorum)
        && (reachability::lacks_leaders(survey)
            || eventual::unserved(survey).is_some()
            || problems(survey).iter().any(|it| it.kind == UNEXPLAINED))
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
