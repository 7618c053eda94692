//! The headline and its three answers: are clients served, is data safe, and is action needed.
//!
//! `client/src/health.rs` finds the problems. This module summarises them by location.

use crate::layout::{Column, Grouping};
use crate::scene::Scene;
use crate::spaces::{Failure, Space};
use crate::{Level, NAMED, named, separators};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::health::{Health, Problem};
use quorate_client::survey::byzantine::ByzantineSpace;
use quorate_client::survey::tolerance::Tolerance;
use quorate_client::terminal::{age, count};
use quorate_cluster::status::ReplicaState;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Verdict {
    level: Level,
    headline: String,
    since_ms: Option<Millis>,
    /// Whether the headline is a state ("for 5 s") rather than an event ("5 s ago").
    lasts: bool,
    clients: Text,
    data: Text,
    /// `Now`, `Soon` or `In the morning`.
    urgency: Option<&'static str>,
    advice: String,
    commands: Vec<String>,
}

/// A problem as `quorate status` lists it.
#[derive(Debug, Serialize)]
pub(crate) struct Trouble {
    level: Level,
    what: String,
    since_ms: Option<Millis>,
    advice: String,
    commands: Vec<String>,
}

/// The headline, and what to do about it.
#[derive(Default)]
struct News {
    headline: String,
    since_ms: Option<Millis>,
    lasts: bool,
    advice: String,
    commands: Vec<String>,
}

/// Text with highlighted names.
#[derive(Debug, Default, Serialize)]
struct Text(Vec<Span>);

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Span {
    Plain(String),
    Name { b: String },
}

pub(crate) fn troubles(scene: &Scene) -> Vec<Trouble> {
    scene.problems.iter().map(|problem| trouble(scene, problem)).collect()
}

pub(crate) fn verdict(
    scene: &Scene,
    grouping: Grouping,
    columns: &[Column],
    spaces: &[Space],
    tolerance: &Tolerance,
) -> Verdict {
    let news = news(scene, grouping, columns);
    let cells = spaces.iter().flat_map(|space| &space.cells);
    let is_refusing = cells.map(|cell| cell.level).any(|level| level == Level::Bad);
    let level = match scene.problems.first() {
        None => Level::Well,
        Some(_) if is_refusing => Level::Bad,
        Some(worst) => level(worst),
    };
    Verdict {
        level,
        headline: news.headline,
        since_ms: news.since_ms,
        lasts: news.lasts,
        clients: clients(scene, columns, spaces),
        data: data(scene, spaces, tolerance),
        urgency: match level {
            Level::Bad => Some("Now"),
            Level::Warn if tolerance.survives.is_none() => Some("Soon"),
            Level::Warn => Some("In the morning"),
            Level::Well | Level::Quiet => None,
        },
        advice: news.advice,
        commands: news.commands,
    }
}

fn trouble(scene: &Scene, problem: &Problem) -> Trouble {
    let node = problem.nodes.first().copied().or((scene.from == 0).then_some(0));
    let for_ms = problem.for_ms.or_else(|| scene.reports.get(&node?)?.troubled_ms);
    let end = if problem.commands.is_empty() { '.' } else { ':' };
    Trouble {
        level: level(problem),
        what: scene.with_names(&sentence(&problem.what)),
        since_ms: for_ms.map(|ms| scene.now_ms.saturating_sub(ms)),
        advice: format!("{}{end}", scene.with_names(&sentence(&problem.advice))),
        commands: problem.commands.clone(),
    }
}

fn level(problem: &Problem) -> Level {
    if problem.health == Health::Down { Level::Bad } else { Level::Warn }
}

/// Capitalises `text`, unless it starts with a node number that a name will replace.
fn sentence(text: &str) -> String {
    let mut chars = text.chars();
    match chars.next().filter(|_| !text.starts_with("node")) {
        Some(first) => first.to_uppercase().chain(chars).collect(),
        None => text.to_owned(),
    }
}

/// Summarises the worst problem. Silent nodes take priority, as they cause most other problems.
fn news(scene: &Scene, grouping: Grouping, columns: &[Column]) -> News {
    let Some(worst) = scene.problems.first() else {
        let (headline, advice) = ("All is well".into(), "Nothing to do.".into());
        return News { headline, advice, ..News::default() };
    };
    let news = in_short(scene, worst);
    let nodes = scene.survey.nodes.iter().map(|surveyed| surveyed.node);
    let away: Vec<NodeId> = nodes.filter(|node| !scene.runs(*node)).collect();
    let names = named(away.iter().map(|node| scene.name(*node)).collect(), "node");
    let since_ms = away.iter().filter_map(|node| scene.unlinked_since(*node)).max();
    let happened = |headline, advice| News { headline, since_ms, advice, ..News::default() };
    let places: Vec<_> = columns.iter().filter(|column| column.is_away()).collect();
    let is_whole_places = places.iter().map(|it| it.nodes.len()).sum::<usize>() == away.len()
        && (grouping == Grouping::Region || away.len() > places.len());
    let is_about_others = worst.nodes.iter().any(|node| !away.contains(node));
    if away.is_empty() {
        news
    } else if scene.status(scene.from).is_some_and(|own| !own.quorum) {
        // This may be a partition with a healthy other side, so never advise abandoning those
        // nodes.
        happened(
            format!("{} lost the majority", scene.name(scene.from)),
            format!(
                "Restart {names}, or repair the network. Another node's dashboard may show more."
            ),
        )
    } else if is_about_others && worst.health == Health::Down {
        news
    } else if is_whole_places {
        let noun = if grouping == Grouping::Region { "region" } else { "zone" };
        let places = named(places.iter().map(|place| place.name.clone()).collect(), noun);
        happened(
            format!("{places} stopped answering"),
            format!("Repair the network to {places}, or restart the nodes there."),
        )
    } else if away.len() > 1 || is_about_others {
        let advice = format!("Restart {names}, or check the logs there.");
        happened(format!("{names} stopped answering"), advice)
    } else {
        News { headline: format!("{names} stopped answering"), since_ms, lasts: false, ..news }
    }
}

/// Strips a problem's details, which remain in the problem list.
fn in_short(scene: &Scene, problem: &Problem) -> News {
    let mut short = problem.clone();
    // Keep the details if the prefix only names a node, as in "node 2: …".
    if let Some((gist, _)) = problem.what.split_once(": ").filter(|it| it.0.split(' ').count() > 2)
    {
        short.what = gist.into();
    }
    // The headline must not suggest a command that can lose data.
    if problem.commands.iter().any(|command| command.starts_with("quorate recover")) {
        short.advice.truncate(problem.advice.find(';').unwrap_or(problem.advice.len()));
        short.commands.clear();
    }
    short.commands.truncate(1);
    let Trouble { what, since_ms, advice, commands, .. } = trouble(scene, &short);
    News { headline: what, since_ms, lasts: true, advice, commands }
}

fn clients(scene: &Scene, columns: &[Column], spaces: &[Space]) -> Text {
    let failures = |at: usize| spaces.iter().filter_map(move |space| space.cells[at].failure);
    let Some(worst) = (0..columns.len()).flat_map(failures).max() else {
        return all_served(scene, spaces);
    };
    let what = match worst {
        Failure::Writes => "Writes refused",
        Failure::Paused => "Paused",
        Failure::All => "Refused",
    };
    let (hurt, well): (Vec<_>, Vec<_>) =
        columns.iter().enumerate().partition(|(at, _)| failures(*at).next().is_some());
    let fails = |space: &&Space| space.cells.iter().any(|cell| cell.failure.is_some());
    let (failing, served): (Vec<_>, Vec<_>) = spaces.iter().partition(fails);
    let names = |spaces: Vec<&Space>| spaces.iter().map(|it| it.name.clone()).collect();
    if well.iter().any(|(_, column)| !column.is_away()) {
        let places = named(hurt.iter().map(|(_, column)| column.name.clone()).collect(), "place");
        let text = Text::default().say(format!("{what} in {places}: ")).names(names(failing));
        let elsewhere = if scene.is_electing {
            ". Elsewhere, some requests are waiting for a leader."
        } else {
            ". Served everywhere else."
        };
        return text.say(elsewhere);
    }
    let here = if well.is_empty() { "" } else { " here" };
    let text = Text::default().say(format!("{what}{here}: ")).names(names(failing)).say(".");
    if served.is_empty() { text } else { text.say(" Served: ").names(names(served)).say(".") }
}

/// Describes availability when no cell reports a failure.
fn all_served(scene: &Scene, spaces: &[Space]) -> Text {
    let cells = spaces.iter().flat_map(|space| &space.cells);
    let refused: f64 = cells.map(|cell| cell.refused_per_second).sum();
    let is_down = scene.problems.iter().any(|problem| problem.health == Health::Down);
    Text::default().say(if !outvoted_spaces(scene).is_empty() {
        "Replies may be wrong.".into()
    } else if scene.is_electing {
        "Some are waiting for a leader election.".into()
    } else if refused >= 1.0 {
        format!("Some are refused: {} per second.", count(refused.round() as usize, "request"))
    } else if is_down {
        "Some are not served.".into()
    } else if scene.all_run() {
        "All are served.".into()
    } else {
        "All are served by the nodes that answer.".to_owned()
    })
}

fn data(scene: &Scene, spaces: &[Space], tolerance: &Tolerance) -> Text {
    let names = |which: fn(&Space) -> bool| -> Vec<String> {
        spaces.iter().filter(|space| which(space)).map(|space| space.name.clone()).collect()
    };
    let shards = || scene.survey.answers().flat_map(|status| &status.shards);
    let is_whole = |id| shards().any(|it| it.shard == id && it.state != ReplicaState::Damaged);
    let mut damaged = shards().filter(|shard| shard.state == ReplicaState::Damaged);
    let unreachable = names(|space| space.level == Level::Bad);
    let partitioned = names(|space| space.is_eventual && space.level == Level::Warn);
    let text = Text::default();
    let outvoted = outvoted_spaces(scene);
    let text = if !outvoted.is_empty() {
        text.say("Too many replicas of ").names(outvoted).say(" are faulty: its data may be wrong.")
    } else if damaged.any(|shard| !is_whole(shard.shard)) {
        text.say("Some data is corrupt, and no other replica is reachable.")
    } else if !unreachable.is_empty() && !scene.all_run() {
        let text = text.say("Safe if the silent nodes keep their disks: the newest writes to ");
        text.names(unreachable).say(" may exist only there.")
    } else if !partitioned.is_empty() && !scene.all_run() {
        let text = text.say(if partitioned.len() < spaces.len() {
            "Strong spaces lost nothing. "
        } else {
            ""
        });
        text.names(partitioned).say(" will merge when all replicas are back.")
    } else if scene.survey.nodes.len() == 1 {
        text.say("Nothing is lost. This node has the only replica.")
    } else {
        let text = text.say("Nothing is lost. ").say(tolerance.summary());
        // Several would crowd the summary; the section on regions lists them all.
        match &tolerance.warnings()[..] {
            [only] => text.say(format!(" {only}")),
            _ => text,
        }
    };
    match scene.survey.answers().map(|status| status.backup.until_ms).max() {
        Some(until_ms @ 1..) => {
            text.say(format!(" The backup is {} old.", age(scene.now_ms.saturating_sub(until_ms))))
        }
        _ => text,
    }
}

/// Returns the byzantine spaces with more faulty replicas than they tolerate.
fn outvoted_spaces(scene: &Scene) -> Vec<String> {
    scene
        .survey
        .byzantine()
        .into_iter()
        .filter(ByzantineSpace::has_too_many_liars)
        .map(|it| it.status.name)
        .collect()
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
