//! The headline and its three answers: are clients served, is data safe, must somebody act.
//!
//! What is wrong was judged by `look/verdict.rs`. Here it is only put in fewer words, and by place.

use super::layout::{Column, Grouping};
use super::scene::Scene;
use super::spaces::{Shard, Space};
use super::{Level, list, separators};
use crate::look::text::{age, count};
use crate::look::verdict::{Health, Problem};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_node::status::ReplicaState;
use serde::Serialize;

/// More nodes or places than this are counted in a sentence, not named.
const NAMED: usize = 3;

#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    level: Level,
    headline: String,
    since_ms: Option<Millis>,
    clients: Text,
    data: Text,
    /// `Now`, `Soon` or `In the morning`.
    urgency: Option<&'static str>,
    advice: String,
    commands: Vec<String>,
}

/// A problem of `quorate status`.
#[derive(Debug, Serialize)]
pub(super) struct Trouble {
    level: Level,
    what: String,
    since_ms: Option<Millis>,
    advice: String,
    commands: Vec<String>,
}

/// Sentences in which names stand out.
#[derive(Debug, Default, Serialize)]
struct Text(Vec<Span>);

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Span {
    Plain(String),
    Name { b: String },
}

/// What may still fail without stopping any writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Margin {
    Nothing,
    Node,
    Place(Grouping),
}

pub(super) fn troubles(scene: &Scene) -> Vec<Trouble> {
    scene.problems.iter().map(|problem| trouble(scene, problem)).collect()
}

pub(super) fn verdict(
    scene: &Scene,
    grouping: Grouping,
    columns: &[Column],
    spaces: &[Space],
) -> Verdict {
    let margin = margin(grouping, columns, spaces);
    let news = news(scene, grouping, columns).unwrap_or_else(|| Trouble {
        level: Level::Well,
        what: "All is well".into(),
        since_ms: None,
        advice: "Nothing to do.".into(),
        commands: Vec::new(),
    });
    let cells = spaces.iter().flat_map(|space| &space.cells);
    let is_refusing = cells.map(|cell| cell.level).any(|level| level == Level::Bad);
    let level = if is_refusing && news.level > Level::Well { Level::Bad } else { news.level };
    Verdict {
        level,
        headline: news.what,
        since_ms: news.since_ms,
        clients: clients(scene, columns, spaces),
        data: data(scene, spaces, margin),
        urgency: match level {
            Level::Bad => Some("Now"),
            Level::Warn if margin == Margin::Nothing => Some("Soon"),
            Level::Warn => Some("In the morning"),
            Level::Well | Level::Quiet => None,
        },
        advice: news.advice,
        commands: news.commands,
    }
}

fn trouble(scene: &Scene, problem: &Problem) -> Trouble {
    let node = problem.nodes.first().copied().or((scene.from == 0).then_some(0));
    let for_ms = problem.for_ms.or_else(|| scene.troubled_ms.get(&node?).copied());
    let end = if problem.commands.is_empty() { '.' } else { ':' };
    Trouble {
        level: if problem.health == Health::Down { Level::Bad } else { Level::Warn },
        what: scene.with_names(&sentence(&problem.what)),
        since_ms: for_ms.map(|ms| scene.now_ms.saturating_sub(ms)),
        advice: format!("{}{end}", scene.with_names(&sentence(&problem.advice))),
        commands: problem.commands.clone(),
    }
}

/// With a capital, unless it begins with a node, whose name will stand there as it is.
fn sentence(text: &str) -> String {
    let mut chars = text.chars();
    match chars.next().filter(|_| !text.starts_with("node")) {
        Some(first) => first.to_uppercase().chain(chars).collect(),
        None => text.to_owned(),
    }
}

/// The worst problem in a few words. Nodes that fell silent are the reason for most that follows.
fn news(scene: &Scene, grouping: Grouping, columns: &[Column]) -> Option<Trouble> {
    let first = scene.problems.first()?;
    let mut news = trouble(scene, first);
    let nodes = || scene.survey.nodes.iter().map(|asked| asked.node);
    let away: Vec<NodeId> = nodes().filter(|node| !scene.runs(*node)).collect();
    let is_about_them = first.nodes.is_empty() || first.nodes.iter().any(|it| away.contains(it));
    let has_majority = scene.status(scene.from).is_some_and(|own| own.quorum);
    let away_since = away.iter().filter_map(|node| scene.unlinked_since(*node)).max();
    if !has_majority {
        news.what = format!("{} lost the majority", scene.name(scene.from));
        news.since_ms = away_since.or(news.since_ms);
        if !away.is_empty() {
            // From here a cut looks the same, and the others may be well: nothing that gives them up.
            let names = named(away.iter().map(|node| scene.name(*node)).collect(), "node");
            news.advice = format!(
                "Start {names} again, or mend the network. The page of another node may show more."
            );
            news.commands.clear();
        }
    } else if !away.is_empty() && is_about_them {
        let places: Vec<_> = columns.iter().filter(|column| column.is_away()).collect();
        let is_places = grouping != Grouping::Node
            && places.iter().map(|place| place.nodes.len()).sum::<usize>() == away.len()
            && (grouping == Grouping::Region || away.len() > places.len());
        let who = if is_places {
            named(places.iter().map(|place| place.name.clone()).collect(), "place")
        } else {
            named(away.iter().map(|node| scene.name(*node)).collect(), "node")
        };
        if is_places {
            news.advice = format!("Mend the network to {who}, or start the nodes there again.");
            news.commands.clear();
        }
        news.what = format!("{who} stopped answering");
        news.since_ms = away_since;
    } else if let Some((short, _)) = news.what.split_once(": ").filter(|(it, _)| it.contains(" ")) {
        // The details are in the list of problems.
        if short.split(' ').count() > 2 {
            news.what = short.to_owned();
        }
    }
    Some(news)
}

fn named(names: Vec<String>, noun: &str) -> String {
    if names.len() > NAMED { count(names.len(), noun) } else { list(&names) }
}

fn clients(scene: &Scene, columns: &[Column], spaces: &[Space]) -> Text {
    let refusing = |at: usize| -> Vec<&str> {
        let refusing = spaces.iter().filter(|space| space.cells[at].level == Level::Bad);
        refusing.map(|space| space.name.as_str()).collect()
    };
    let hurt: Vec<usize> = (0..columns.len()).filter(|at| !refusing(*at).is_empty()).collect();
    let Some(&first) = hurt.first() else { return all_served(scene, spaces) };
    let is_refused = |space: &&Space| space.cells.iter().any(|cell| cell.level == Level::Bad);
    let (refused, served): (Vec<_>, Vec<_>) = spaces.iter().partition(is_refused);
    let names = |spaces: &[&Space]| spaces.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
    let is_well_elsewhere =
        (0..columns.len()).any(|at| !hurt.contains(&at) && !columns[at].is_away());
    let text = if is_well_elsewhere {
        let places = named(hurt.iter().map(|at| columns[*at].name.clone()).collect(), "place");
        Text::default().say(format!("Served everywhere else. Refused in {places}: "))
    } else if columns[first].is_away() || columns.iter().all(|column| !column.is_away()) {
        Text::default().say("Refused: ")
    } else {
        Text::default().say("Refused here: ")
    };
    let text = text.names(names(&refused)).say(".");
    if served.is_empty() || is_well_elsewhere {
        return text;
    }
    text.say(" Served: ").names(names(&served)).say(".")
}

/// What there is to say when some node of every place serves all spaces.
fn all_served(scene: &Scene, spaces: &[Space]) -> Text {
    let cells = spaces.iter().flat_map(|space| &space.cells);
    let refused: f64 = cells.map(|cell| cell.refused_per_second).sum();
    let is_down = scene.problems.iter().any(|problem| problem.health == Health::Down);
    let is_complete = scene.survey.nodes.iter().all(|asked| scene.runs(asked.node));
    Text::default().say(if scene.is_electing {
        "Some wait a moment, while leaders are elected.".into()
    } else if refused >= 1.0 {
        format!("{} a second refused of late.", count(refused.round() as usize, "request"))
    } else if is_down {
        "Some are not served.".into()
    } else if is_complete {
        "All are served.".into()
    } else {
        "All are served by the nodes that answer.".to_owned()
    })
}

fn data(scene: &Scene, spaces: &[Space], margin: Margin) -> Text {
    let names = |which: fn(&Space) -> bool| -> Vec<String> {
        spaces.iter().filter(|space| which(space)).map(|space| space.name.clone()).collect()
    };
    let shards = || scene.survey.answers().flat_map(|status| &status.shards);
    let is_whole = |id| shards().any(|it| it.shard == id && it.state != ReplicaState::Damaged);
    let mut damaged = shards().filter(|shard| shard.state == ReplicaState::Damaged);
    let out_of_reach = names(|space| space.level == Level::Bad);
    let apart = names(|space| space.is_eventual && space.level == Level::Warn);
    let text = Text::default();
    let text = if damaged.any(|shard| !is_whole(shard.shard)) {
        text.say("Some is damaged, and no other copy is in reach.")
    } else if !out_of_reach.is_empty() {
        let text = text.say("Safe if the silent nodes keep their disks: the newest writes to ");
        text.names(out_of_reach).say(" may be only there.")
    } else if !apart.is_empty() {
        let text =
            text.say(if apart.len() < spaces.len() { "Strong spaces lost nothing. " } else { "" });
        text.names(apart).say(" will merge with the silent nodes when they are back.")
    } else {
        text.say("Nothing is lost. ").say(match margin {
            Margin::Place(Grouping::Region) => "Any one region may fail.",
            Margin::Place(Grouping::Zone) => "Any one zone may fail.",
            Margin::Place(Grouping::Node) | Margin::Node => "Any one node may fail.",
            Margin::Nothing if scene.survey.nodes.len() == 1 => "This node has the only copy.",
            Margin::Nothing => "The next failure may stop some writes.",
        })
    };
    match scene.survey.answers().map(|status| status.backup.until_ms).max() {
        Some(until_ms @ 1..) => {
            text.say(format!(" The backup is {} old.", age(scene.now_ms.saturating_sub(until_ms))))
        }
        _ => text,
    }
}

fn margin(grouping: Grouping, columns: &[Column], spaces: &[Space]) -> Margin {
    let all = |holds: &dyn Fn(&Shard) -> bool| spaces.iter().flat_map(|it| &it.shards).all(holds);
    let outlives = |column: &Column| {
        let is_elsewhere = |node: &&NodeId| column.ids().all(|own| own != **node);
        all(&|shard| shard.nodes.iter().filter(is_elsewhere).count() >= shard.needed)
    };
    if !all(&|shard| shard.nodes.len() > shard.needed) {
        Margin::Nothing
    } else if columns.iter().all(outlives) {
        Margin::Place(grouping)
    } else {
        Margin::Node
    }
}

impl Text {
    fn say(mut self, text: impl Into<String>) -> Self {
        self.0.push(Span::Plain(text.into()));
        self
    }

    fn names(mut self, names: Vec<String>) -> Self {
        if names.len() > NAMED {
            return self.say(count(names.len(), "space"));
        }
        for (before, b) in separators(names.len()).zip(names) {
            self.0.extend([Span::Plain(before.into()), Span::Name { b }]);
        }
        self
    }
}
