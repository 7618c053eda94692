//! The verdict on an existing cluster, for `quorate plan --at` and the dashboard: which single
//! failure would stop what, and what to change.

use crate::checks::Subject;
use crate::cluster::{Cluster, Consistency, Node, Space};
use crate::commands::backups;
use crate::failures::{Domain, Failure};
use crate::report::Level;
use crate::words::{count, distinct, list};
use quorate_base::text::shell_quote;
use serde::Serialize;

/// How well a cluster tolerates single failures.
#[derive(Clone, Debug, Serialize)]
pub struct Review {
    /// A warning if the cluster survives less than it spans or needs.
    pub level: Level,
    /// One sentence.
    pub verdict: String,
    /// The largest domain of which any one may fail.
    pub survives: Option<Domain>,
    /// One sentence for each set of failures that would stop the same things.
    pub risks: Vec<String>,
    /// What to change.
    pub advice: Vec<Advice>,
}

/// A change to a cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Advice {
    /// What to do, and why.
    pub text: String,
    /// The command that does or begins it.
    pub command: String,
}

impl Cluster {
    /// Reviews the cluster against the loss of a `goal`, by default the largest domain that it spans.
    pub fn review(&self, goal: Option<Domain>) -> Review {
        let failures = Domain::ALL.map(|domain| self.failures(domain));
        let holds_data = |it: &&Failure| it.nodes.iter().any(|at| !self.nodes[*at].gateway);
        let spans = Domain::ALL
            .into_iter()
            .rfind(|it| failures[*it as usize].iter().filter(holds_data).count() > 1);
        let goal = goal.or(spans);
        let stopped = describe(
            self.spaces.iter().filter(|it| it.stops_without(&[])).map(|it| &it.name),
            self.map.as_ref().is_some_and(|map| map.stops_without(&[])),
        );
        let is_safe = |it: &Domain| {
            stopped.is_empty() && !failures[*it as usize].iter().any(Failure::is_critical)
        };
        let survives = Domain::ALL.into_iter().take_while(is_safe).last();
        let level = if survives >= goal { Level::Good } else { Level::Warning };
        let (level, verdict) = match survives {
            _ if !stopped.is_empty() => {
                (Level::Bad, format!("Too few replicas are running for {stopped}."))
            }
            None if self.nodes.len() == 1 => {
                (level, "This is one node: its loss stops every space.".into())
            }
            None => (level, "The loss of one node can stop part of this cluster.".into()),
            Some(domain) => {
                (level, format!("This cluster survives the loss of any one {}.", domain.name()))
            }
        };
        let relevant = &failures[..goal.max(spans).map_or(0, |it| it as usize + 1)];
        let risks = relevant.iter().flat_map(|all| risks(all, relevant)).collect();
        Review { level, verdict, survives, risks, advice: self.advice(goal, &failures) }
    }

    fn advice(&self, goal: Option<Domain>, failures: &[Vec<Failure>; 3]) -> Vec<Advice> {
        let down = list(self.nodes.iter().filter(|node| node.down).map(|node| &node.name), "and");
        let mut all = Vec::new();
        if !down.is_empty() {
            all.push(advice(
                format!("Restart or replace {down}: this verdict counts only running replicas."),
                "quorate status",
            ));
        } else if self.map.is_none() && self.nodes.len() > 1 {
            if goal.is_some_and(|it| failures[it as usize].iter().any(Failure::is_critical)) {
                let text = "A static cluster cannot grow and has no zones. Restore its backup \
                            into a cluster that nodes can join.";
                all.push(advice(text.into(), "quorate backup create DIRECTORY"));
            }
        } else if let Some(domain) = goal {
            let failures = &failures[domain as usize];
            let at_risk = self
                .spaces
                .iter()
                .filter(|space| failures.iter().any(|it| it.stops.contains(&space.name)));
            all.extend(at_risk.flat_map(|space| self.advice_for(space, domain, failures)));
            if all.is_empty() && failures.iter().any(|it| it.stops_cluster_map) {
                let text = format!(
                    "Add nodes so that no {} has most of the cluster map's voters.",
                    domain.name()
                );
                all.push(advice(text, "quorate cluster token"));
            }
        }
        if self.backup_age_s.is_none() {
            let text = "No backup has been reported since startup. Only a backup undoes a mistake \
                        or the loss of all replicas.";
            let commands = backups(self, self.spaces.iter().collect());
            all.extend(commands.into_iter().map(|command| advice(text.into(), command)));
        }
        distinct(all)
    }

    fn advice_for(&self, space: &Space, domain: Domain, places: &[Failure]) -> Vec<Advice> {
        let (settings, noun, name) = (&space.settings, domain.name(), &space.name);
        let wanted = settings.consistency.tolerant_replicas();
        let lacking = |accepts: &dyn Fn(&Node) -> bool| {
            let usable = |at: &usize| !self.nodes[*at].gateway && accepts(&self.nodes[*at]);
            wanted.saturating_sub(places.iter().filter(|it| it.nodes.iter().any(usable)).count())
        };
        let add = |missing: usize, within: &str| {
            let what = match domain {
                Domain::Node => count(missing, "node"),
                _ => format!(
                    "{} in {}",
                    count(missing, "node"),
                    count(missing, &format!("new {noun}"))
                ),
            };
            advice(
                format!(
                    "For {} spaces to survive the loss of a {noun}, add {what}{within}.",
                    settings.consistency.name()
                ),
                "quorate cluster token",
            )
        };
        let alter = |options: &str| format!("quorate space alter {} {options}", shell_quote(name));
        let in_regions =
            |node: &Node| settings.regions.is_empty() || settings.regions.contains(&node.region);
        let mut all = Vec::new();
        match (lacking(&|_| true), lacking(&|node| settings.may_vote_on(node))) {
            (_, missing @ 1..)
                if domain != Domain::Region && !settings.voter_regions().is_empty() =>
            {
                all.push(add(missing, &format!(" in {}", list(settings.voter_regions(), "or"))));
            }
            (missing @ 1.., _) => all.push(add(missing, "")),
            _ => {}
        }
        if settings.consistency == Consistency::Byzantine {
            let text = format!(
                "Change the charter of {name} so that every {noun} has under a third of its \
                 replicas."
            );
            all.push(advice(text, format!("quorate space charter {}", shell_quote(name))));
            return all;
        }
        if domain == Domain::Region && !settings.regions.is_empty() && lacking(&in_regions) > 0 {
            let text = format!(
                "Space {name} is restricted to {}. If its data may be elsewhere, allow {wanted} \
                 regions that have nodes.",
                list(&settings.regions, "and")
            );
            all.push(advice(
                text,
                alter(if settings.strict {
                    "--regions REGION,... --release"
                } else {
                    "--regions REGION,..."
                }),
            ));
        }
        if domain == Domain::Region
            && !settings.voters.is_empty()
            && lacking(&|it| settings.may_vote_on(it)) > 0
        {
            let text = format!(
                "Space {name} votes only in {}. Let it vote elsewhere too, if its writes may wait \
                 for another region.",
                list(&settings.voters, "and")
            );
            all.push(advice(text, alter("--voters any")));
        }
        if settings.replicas < wanted || settings.replicas > wanted && all.is_empty() {
            let text = format!(
                "Space {name} has {}; use {wanted}, one in each {noun}.",
                count(settings.replicas, "replica")
            );
            all.push(advice(text, alter(&format!("--replicas {wanted}"))));
        }
        if all.is_empty() {
            all.push(advice(
                "Some replicas have yet to move or catch up.".into(),
                "quorate status --shards",
            ));
        }
        all
    }
}

impl Subject<'_> {
    /// Advises on the missed needs that are not about single failures.
    pub(crate) fn advice(&self) -> Vec<Advice> {
        let (name, needs) = (&self.space.name, self.needs);
        let alter = |options| format!("quorate space alter {} {options}", shell_quote(name));
        let missed = self.checks().into_iter().filter(|check| !check.met);
        let all = missed.filter_map(|check| {
            Some(match check.need {
                "residency"
                    if check.got != crate::checks::UNLOCATED
                        && self.space.settings.consistency != Consistency::Byzantine =>
                {
                    advice(
                        format!("Confine space {name} to the allowed regions."),
                        alter(format!(
                            "--regions {} --strict",
                            shell_quote(&needs.only_in.join(","))
                        )),
                    )
                }
                "staleness" if self.space.settings.consistency == Consistency::Strong => advice(
                    format!("Reads of {name} may be too old."),
                    alter(
                        needs.stale_ms.map_or("--stale off".into(), |ms| format!("--stale {ms}ms")),
                    ),
                ),
                "loss" if self.space.may_lack_backup => advice(
                    format!(
                        "Nodes cannot tell whether a backup holds the strict space {name}. Check \
                         that one does."
                    ),
                    "quorate backup verify REPOSITORY --region REGION",
                ),
                "loss" if self.cluster.backup_age_s == Some(self.loss_s()) => {
                    let command = backups(self.cluster, vec![self.space]).pop()?;
                    advice("No archiver is running.".into(), command)
                }
                _ => return None,
            })
        });
        all.collect()
    }
}

fn advice(text: String, command: impl Into<String>) -> Advice {
    Advice { text, command: command.into() }
}

/// Describes the critical `failures`, except those that equal the failure of a larger domain.
fn risks(failures: &[Failure], all: &[Vec<Failure>]) -> Vec<String> {
    let is_repeated = |it: &Failure| {
        all[it.domain as usize + 1..].iter().flatten().any(|other| other.nodes == it.nodes)
    };
    let critical = failures.iter().filter(|it| it.is_critical() && !is_repeated(it));
    let effects =
        Vec::from_iter(critical.map(|it| (it, describe(it.stops.iter(), it.stops_cluster_map))));
    let sentence = |effect: &String| {
        let names = effects.iter().filter(|it| it.1 == *effect).map(|it| &it.0.name);
        format!("Losing {} {} would stop {effect}.", failures[0].domain.name(), list(names, "or"))
    };
    distinct(effects.iter().map(|it| &it.1)).into_iter().map(sentence).collect()
}

/// `spaces a and b, and the cluster map`.
fn describe<'a>(spaces: impl Iterator<Item = &'a String>, has_map: bool) -> String {
    let (spaces, and) = match &Vec::from_iter(spaces)[..] {
        [] => (String::new(), ""),
        [only] => (format!("space {only}"), " and "),
        all => (format!("spaces {}", list(all, "and")), ", and "),
    };
    if has_map { format!("{spaces}{and}the cluster map") } else { spaces }
}
