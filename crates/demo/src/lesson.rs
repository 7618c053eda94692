//! The demo's commentary: what happened, how each space behaves, and what to try next.
//!
//! The text about a space follows from what its clients observed, not from the injected fault.

use crate::cluster::{
    self, EVENTUAL, MAJORITY, NODES, REGIONS, STRONG, is_active, is_cut_off, is_split, sides,
};
use crate::faults::{Action, Node, Region};
use crate::show::Show;
use crate::view::{Cause, Service};
use quorate_dashboard::{Level, list};
use quorate_sim::{MILLISECOND, Micros, SECOND};
use serde::Serialize;
use std::mem::discriminant;

/// How long a completed merge is announced.
const MERGE_NEWS_US: Micros = 20 * SECOND;

const FAR: Region = Region(cluster::FAR);

#[derive(Debug, Serialize)]
pub(crate) struct Lesson {
    verdict: Verdict,
    tools: Vec<Tool>,
}

#[derive(Debug, Serialize)]
struct Verdict {
    level: Level,
    headline: String,
    since_ms: Option<u64>,
    /// Strong, eventual, next.
    answers: [String; 3],
}

/// A button above the regions.
#[derive(Debug, Serialize)]
struct Tool {
    label: String,
    /// `None` disables the button.
    action: Option<Action>,
    is_next: bool,
}

/// The buttons, in display order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Cut,
    Kill,
    Freeze,
    SlowDisk,
    SkewClock,
    Lie,
    Heal,
}

const STEPS: [Step; 7] =
    [Step::Cut, Step::Kill, Step::Freeze, Step::SlowDisk, Step::SkewClock, Step::Lie, Step::Heal];

impl Lesson {
    pub(crate) fn of(show: &Show) -> Self {
        let (level, headline, since) = headline(show);
        let since_ms = since.map(|at| show.time_ms() - (show.sim.now() - at) / MILLISECOND);
        let (next, advice) = next(show);
        let tool = |step: Step| Tool {
            label: step.label(show),
            action: step.action(show),
            is_next: step == next,
        };
        let answers = [strong(show), eventual(show), advice];
        Self {
            verdict: Verdict { level, headline, since_ms, answers },
            tools: STEPS.map(tool).into(),
        }
    }
}

impl Step {
    fn label(self, show: &Show) -> String {
        match self {
            Self::Cut if is_cut_off(&show.sim, FAR.0) => format!("Reconnect {}", FAR.name()),
            Self::Cut => format!("Cut off {}", FAR.name()),
            Self::Kill => "Kill the leader".into(),
            Self::Freeze => "Freeze a node".into(),
            Self::SlowDisk => "Slow a disk".into(),
            Self::SkewClock => "Skew a clock".into(),
            Self::Lie => "Make a node lie".into(),
            Self::Heal => "Heal everything".into(),
        }
    }

    /// Returns the button's action. Faults prefer the leader, where their effect is most visible.
    fn action(self, show: &Show) -> Option<Action> {
        let nodes = show.leader.into_iter().chain(0..NODES.len());
        let active = nodes.filter(|node| is_active(&show.sim, *node)).map(Node);
        let first = |fault: fn(Node) -> Action| active.clone().map(fault).find(|it| !show.has(*it));
        match self {
            Self::Cut if is_cut_off(&show.sim, FAR.0) => Some(Action::Reconnect { region: FAR }),
            Self::Cut => Some(Action::CutOff { region: FAR }),
            Self::Kill => show.leader.map(|leader| Action::Kill { node: Node(leader) }),
            Self::Freeze => first(|node| Action::Freeze { node }),
            Self::SlowDisk => first(|node| Action::SlowDisk { node }),
            Self::SkewClock => first(|node| Action::SkewClock { node }),
            Self::Lie => first(|node| Action::Lie { node }),
            Self::Heal => (!show.faults.is_empty()).then_some(Action::Heal),
        }
    }
}

/// Returns the headline's severity, text and start time.
fn headline(show: &Show) -> (Level, String, Option<Micros>) {
    if show.loads.iter().any(|load| load.ledger.lost() + load.ledger.surplus() > 0) {
        return (Level::Bad, "A guarantee was violated. Please report this bug.".into(), None);
    }
    let Some(&(gravest, _)) = show.faults.first() else {
        let has_met = show.is_diverged() || fresh_merge(show).is_some();
        let text =
            if has_met { "Together again" } else { "Five nodes, two guarantees. Break something." };
        return (Level::Well, text.into(), None);
    };
    let alike = || show.faults.iter().filter(|it| discriminant(&it.0) == discriminant(&gravest));
    if !has_majority(show) {
        let latest = show.faults.iter().map(|(_, since)| *since).max();
        return (Level::Bad, "The majority was lost".into(), latest);
    }
    let name = |(fault, _): &(Action, Micros)| match fault {
        Action::Kill { node } | Action::Freeze { node } => Some(node.name()),
        _ => None,
    };
    let names: Vec<_> = alike().filter_map(name).collect();
    let (latest, since) =
        *alike().max_by_key(|(_, since)| *since).expect("the worst fault matches itself");
    let text = match gravest {
        Action::Kill { .. } if names.len() > 1 => format!("{} were killed", list(&names)),
        Action::Freeze { .. } => format!("{} froze", list(&names)),
        _ => latest.describe(),
    };
    let is_bad = is_split(&show.sim) || waits_for_slow_vote(show);
    (if is_bad { Level::Bad } else { Level::Warn }, text, Some(since))
}

fn strong(show: &Show) -> String {
    let regions = |is_so: fn(&Service) -> bool| regions_where(show, STRONG, is_so);
    let refused = regions(|it| matches!(it, Service::Refused { error } if error == "NOQUORUM"));
    let waits = regions(|it| matches!(it, Service::Waits { on: Cause::Leader }));
    let nodes = NODES.len();
    match show.leader.map(|leader| NODES[leader].0) {
        _ if !has_majority(show) && refused.is_empty() => {
            format!("No side has {MAJORITY} of {nodes} nodes. Writes wait, and will be refused.")
        }
        _ if !has_majority(show) => {
            format!("Unavailable everywhere: no side has {MAJORITY} of {nodes} nodes.")
        }
        None if waits_for_slow_vote(show) => {
            "No leader yet: the election needs a slow disk, so its timeout grows each round.".into()
        }
        None => "Writes wait while a new leader is elected.".into(),
        Some(name) if !refused.is_empty() && !is_split(&show.sim) => {
            format!("Unavailable in {}, which cannot reach the leader, {name}.", list(&refused))
        }
        _ if !refused.is_empty() => format!(
            "Unavailable in {}: no majority there. Consistency comes first.",
            list(&refused)
        ),
        _ if !waits.is_empty() => format!("Writes in {} wait for a leader.", list(&waits)),
        Some(name) => match (unserved(show, STRONG), show.faults.first()) {
            (Some(text), _) => text,
            (None, None) => format!(
                "Available everywhere. Writes wait for {MAJORITY} of {nodes} nodes, so distance \
                 adds latency."
            ),
            (None, Some((Action::SkewClock { .. }, _))) => {
                "Available everywhere. Writes are ordered by the log, and the other clocks outvote this one.".into()
            }
            (None, Some(_)) => format!("Available everywhere. {name} is the leader."),
        },
    }
}

fn eventual(show: &Show) -> String {
    let is_slow = |it: &Service| match it {
        Service::Answered { us } => *us > 100 * MILLISECOND,
        _ => *it == Service::Waits { on: Cause::SlowDisk },
    };
    let slow = regions_where(show, EVENTUAL, is_slow);
    if is_split(&show.sim) {
        "Each side keeps accepting writes. The values diverge, and merge later.".into()
    } else if !slow.is_empty() {
        format!("Slow in {}: writes wait for the local disk.", list(&slow))
    } else if let Some(text) = unserved(show, EVENTUAL) {
        text
    } else if show.is_diverged() {
        "Available everywhere. Writes from the partition are still merging.".into()
    } else if let Some(writes) = fresh_merge(show).filter(|_| show.faults.is_empty()) {
        format!("Merged {writes} writes from the partition. Every node has them all.")
    } else if show.faults.iter().any(|(fault, _)| matches!(fault, Action::Cut { .. })) {
        "Available everywhere. Changes are relayed around the cut link.".into()
    } else {
        "Available everywhere at local latency. Replication is asynchronous.".into()
    }
}

/// Describes the regions in which `space` is unavailable, if any.
fn unserved(show: &Show, space: usize) -> Option<String> {
    let silent = regions_where(show, space, |it| !matches!(it, Service::Answered { .. }));
    let empty = regions_where(show, space, |it| *it == Service::NoNode);
    match silent.len() {
        0 => None,
        all if all == empty.len() && all < REGIONS.len() => {
            Some(format!("Available except in {}, where no node is running.", list(&empty)))
        }
        all if all == REGIONS.len() => Some("No writes are being answered.".into()),
        _ => Some(format!("Currently unavailable in {}.", list(&silent))),
    }
}

/// Returns the suggested button and its advice.
fn next(show: &Show) -> (Step, String) {
    let Some((gravest, _)) = show.faults.first() else {
        let is_new = |step: &Step| {
            step.action(show).is_some_and(|it| !show.tried.contains(&discriminant(&it)))
        };
        let step = STEPS.into_iter().find(is_new);
        let advice = match step {
            Some(Step::Cut) => "Cut off Tokyo, or click any node or link.",
            Some(Step::Kill) => "Kill the leader, and see how long writes wait.",
            Some(Step::Freeze) => {
                "Freeze a node: its connections stay open, but it stops responding."
            }
            Some(Step::SlowDisk) => "Slow the leader's disk, and watch the write latency.",
            Some(Step::SkewClock) => "Skew a clock, and see whether it matters.",
            Some(Step::Lie) => "Make a node lie, and watch a byzantine space outvote it.",
            Some(Step::Heal) | None => "Try several at once: cut off Tokyo, then kill nodes.",
        };
        return (step.unwrap_or(Step::Cut), advice.into());
    };
    let nodes = NODES.len();
    let advice = match gravest {
        _ if !has_majority(show) || waits_for_slow_vote(show) => {
            "Heal everything, and see that nothing was lost."
        }
        Action::CutOff { .. } => "Heal the partition, and watch the values merge.",
        Action::Kill { .. } => {
            let advice =
                format!("Kill the current leader too. A majority is {MAJORITY} of {nodes} nodes.");
            return (Step::Kill, advice);
        }
        Action::Lie { .. } => {
            let liars = (0..nodes).filter(|node| show.sim.condition(*node).lies).count();
            let advice = show.funds.iter().map(|funds| funds.lesson(liars)).collect();
            return (if liars > 1 { Step::Heal } else { Step::Lie }, advice);
        }
        Action::Freeze { .. } => "Heal the node, and watch it catch up.",
        Action::Cut { .. } => "Heal the link, or cut another to isolate a region.",
        Action::SlowDisk { .. } => match show.leader.map(Node) {
            Some(node) if show.has(Action::SlowDisk { node }) => {
                "Watch the slow leader transfer its leadership, then heal it."
            }
            Some(_) => "A slow follower delays commits only if the majority needs it. Heal it.",
            None => "Wait for the new leader, then heal the disk.",
        },
        _ => "See the warning on the Cluster tab, then heal the clock.",
    };
    (Step::Heal, advice.into())
}

fn regions_where(show: &Show, space: usize, is_so: fn(&Service) -> bool) -> Vec<&'static str> {
    let regions = (0..REGIONS.len()).filter(|region| is_so(&Service::of(show, space, *region)));
    regions.map(|region| REGIONS[region]).collect()
}

/// Returns whether one side has a majority of active nodes.
fn has_majority(show: &Show) -> bool {
    has_majority_of(show, |_| true)
}

/// Returns whether an election needs the vote of a node with a slow disk.
fn waits_for_slow_vote(show: &Show) -> bool {
    let is_fast = |node| !show.has(Action::SlowDisk { node: Node(node) });
    show.leader.is_none() && !has_majority_of(show, is_fast)
}

fn has_majority_of(show: &Show, counts: impl Fn(usize) -> bool) -> bool {
    let sides = sides(&show.sim);
    let nodes = || (0..NODES.len()).filter(|node| is_active(&show.sim, *node) && counts(*node));
    sides.iter().any(|side| nodes().filter(|it| sides[NODES[*it].1] == *side).count() >= MAJORITY)
}

/// Returns the number of writes in a recently completed merge.
fn fresh_merge(show: &Show) -> Option<u64> {
    let (at, writes) = show.merges.last?;
    (show.sim.now() < at + MERGE_NEWS_US).then_some(writes)
}
