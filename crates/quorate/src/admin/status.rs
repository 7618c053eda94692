//! `quorate status`: a one-time report on the cluster's health.

mod eventual;
mod locality;

use crate::cli::StatusArgs;
use crate::tty::terminal_width;
use quorate_client::args::At;
use quorate_client::health::{Health, Problem, health, problems, warnings};
use quorate_client::output;
use quorate_client::survey::{Led, Survey, SurveyedNode};
use quorate_client::terminal::{
    Cell, Line, Style, age, bytes, cell, count, duration, folded, short,
};
use quorate_client::verdict::{Serves, SpaceVerdict, has_stalled_disk};
use quorate_cluster::status::{Lag, MemberStatus, NodeStatus, ReplicaState};
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The version of the JSON output. Additions do not raise it.
const FORMAT: u64 = 1;

/// The age above which a backup is highlighted.
const BACKUP_OLD_MS: u64 = 36 * 3_600 * 1_000;

/// Archivers report strict spaces once a minute.
const SPACE_BACKUP_LAG_MS: u64 = 120_000;

/// The interval between the surveys of `--wait`.
const WAIT_PAUSE: Duration = Duration::from_millis(500);

/// Prints the status. The exit code is 0 only if the cluster is healthy.
pub(crate) fn status(args: &StatusArgs) -> ExitCode {
    let (began, wait) = (Instant::now(), Duration::from_secs(args.wait.unwrap_or(0)));
    let mut survey = Survey::take_settled(&args.at);
    while !problems(&survey).is_empty() && began.elapsed() < wait {
        std::thread::sleep(WAIT_PAUSE);
        survey = Survey::take_settled(&args.at);
    }
    let mut problems = problems(&survey);
    problems.iter_mut().for_each(|problem| problem.ask_as(&args.at));
    let mut warnings = warnings(&survey);
    warnings.iter_mut().for_each(|warning| warning.ask_as(&args.at));
    if args.json {
        let mut json = json_of(&survey, &problems);
        json["warnings"] = json!(warnings);
        json["spaces"] = json!(survey.verdict());
        println!("{}", quorate_client::output::pretty(&json));
    } else {
        let colours = crate::tty::has_colours();
        let width = terminal_width().unwrap_or(usize::MAX);
        let page = page(&survey, &problems, args.shards, width);
        for line in page.into_iter().chain(warning_section(&warnings, width)) {
            println!("{}", line.show(colours, usize::MAX));
        }
    }
    if health(&problems) == Health::Healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn json_of(survey: &Survey, problems: &[Problem]) -> Value {
    let node = |surveyed: &SurveyedNode| {
        json!({
            "node": surveyed.node,
            "address": surveyed.address,
            "reachable": surveyed.answer.is_ok(),
            "reason": surveyed.answer.as_ref().err().map(|silence| &silence.why),
            "status": surveyed.answer.as_ref().ok().map(|answer| &answer.raw),
        })
    };
    let health = health(problems);
    json!({
        "format": FORMAT,
        "healthy": health == Health::Healthy,
        "health": health,
        "problems": problems,
        "nodes": survey.nodes.iter().map(node).collect::<Vec<_>>(),
        "placement": survey.placements(),
        "stale_reads": survey.stale_reads(),
        "tolerance": survey.tolerance(),
        "residency": survey.residency(),
        "byzantine": survey.byzantine(),
    })
}

/// Lays out the report. Suggested commands are not wrapped, so that they can be pasted.
fn page(survey: &Survey, problems: &[Problem], all_shards: bool, width: usize) -> Vec<Line> {
    let mut page = verdict(survey, problems).wrapped(width);
    for (at, problem) in problems.iter().enumerate() {
        let (style, _) = appearance(problem.health);
        if at > 0 || problems.len() > 1 {
            page.extend(Line::new(style, format!("  {}", problem.title())).wrapped(width));
        }
        page.extend(advice(problem, width));
    }
    if survey.answers().next().is_none() {
        return page;
    }
    let mut section = |title: &str, lines: Vec<Line>| {
        page.push(Line::default());
        page.extend(Line::new(Style::Title, title).wrapped(width));
        page.extend(lines);
    };
    section("Nodes", nodes(survey, width));
    if survey.is_cluster() {
        section("Links, round trip", links(survey, width));
    }
    section("Spaces", spaces(survey, width));
    if !survey.eventual_shards().is_empty() {
        section("Eventual spaces", eventual::spaces(survey, width));
        if let Some(lines) = eventual::lag(survey, width) {
            section("Eventual replication lag: pending changes, age of the oldest", lines);
        }
    }
    for (title, lines) in locality::sections(survey, width) {
        section(title, lines);
    }
    let residency = survey.residency();
    if !residency.rules.is_empty() {
        section("Residency", crate::residency::status_lines(&residency, width));
    }
    for space in survey.byzantine().iter().filter(|space| !space.replicas.is_empty()) {
        section(&super::byzantine::title(space), super::byzantine::replicas(space, width));
    }
    if let Some(line) = backup(survey) {
        section("Backup", line.wrapped(width));
    }
    if let Some(line) = scrub(survey) {
        let lines = [line].into_iter().chain(comparisons(survey));
        section("Scrub", lines.flat_map(|line| line.wrapped(width)).collect());
    }
    if let Some(line) = write_losses(survey) {
        section("Lost writes", line.wrapped(width));
    }
    if all_shards {
        section("Shards", shards(survey, width));
    }
    page
}

fn warning_section(warnings: &[Problem], width: usize) -> Vec<Line> {
    if warnings.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![Line::default(), Line::new(Style::Title, "Warnings")];
    for warning in warnings {
        lines.extend(Line::new(Style::Warn, format!("  {}", warning.title())).wrapped(width));
        lines.extend(advice(warning, width));
    }
    lines
}

fn advice(problem: &Problem, width: usize) -> Vec<Line> {
    let colon = if problem.commands.is_empty() { "" } else { ":" };
    let mut lines = Line::new(Style::Dim, format!("  → {}{colon}", problem.advice)).wrapped(width);
    let command = |command| Line::new(Style::Plain, format!("      {command}"));
    lines.extend(problem.commands.iter().map(command));
    lines
}

/// Returns the style and symbol of a severity.
pub(super) fn appearance(health: Health) -> (Style, char) {
    match health {
        Health::Healthy => (Style::Good, '●'),
        Health::Degraded => (Style::Warn, '▲'),
        Health::Down => (Style::Bad, '✖'),
    }
}

/// Returns the summary line.
pub(super) fn verdict(survey: &Survey, problems: &[Problem]) -> Line {
    let health = health(problems);
    let (style, sign) = appearance(health);
    let text = match problems {
        [] => {
            let (nodes, shards) = (survey.nodes.len(), survey.shards().len());
            let copies = if nodes > 1 { ", all replicas up to date" } else { "" };
            format!("{}, {}{copies}", count(nodes, "node"), count(shards, "shard"))
        }
        [one] => one.title(),
        [first, rest @ ..] => {
            format!("{}, and {}", first.title(), count(rest.len(), "more problem"))
        }
    };
    Line::new(style, format!("{sign} {}: {text}", health.name()))
}

/// Formats a node's number, or `-` if it has none.
pub(super) fn number(node: u64) -> String {
    if node == 0 { "-".into() } else { node.to_string() }
}

fn nodes(survey: &Survey, width: usize) -> Vec<Line> {
    let led = survey.shards();
    let row = |surveyed: &SurveyedNode| -> Vec<Cell> {
        let address = surveyed.address.clone().unwrap_or_else(|| "?".into());
        let mut row = vec![cell(number(surveyed.node))];
        row.extend(place(survey, surveyed.node));
        let facts = match &surveyed.answer {
            Ok(answer) => &answer.facts,
            Err(why) => {
                let state = (Style::Bad, "unreachable".into());
                row.extend([cell(address), state]);
                row.extend((0..6).map(|_| cell("-")));
                row.push((Style::Dim, why.to_string()));
                return row;
            }
        };
        let leads = led.iter().filter(|led| led.leader == Some(facts.node)).count();
        let reads = if facts.reads == "lease" { ", reads under a lease" } else { "" };
        let sync = facts.journal.recent_sync_latency.as_ref().and_then(|l| l.p99_us);
        row.extend([
            cell(address),
            state(facts, survey.member(facts.node)),
            cell(leads),
            cell(bytes(facts.memory.data_bytes)),
            cell(short(facts.load.commands_per_second)),
            cell(duration(facts.load.recent_latency.p99_us)),
            cell(duration(sync)),
            cell(facts.load.clients),
            cell(format!("up {}, {}{reads}", age(facts.uptime_ms), facts.version)),
        ]);
        row
    };
    let places = if survey.members().is_empty() { &[][..] } else { &["NAME", "REGION", "ZONE"] };
    let rest =
        ["ADDRESS", "STATE", ">LEADS", ">DATA", ">REQ/S", ">P99", ">SYNC P99", ">CLIENTS", ""];
    let titles = [&[">NODE"], places, &rest].concat();
    folded(&titles, survey.nodes.iter().map(row).collect(), width)
}

/// Returns the output of `quorate node list`.
pub(crate) fn node_list(at: &At) -> Result<String, String> {
    let survey = Survey::take(at);
    if survey.members().is_empty() {
        return Err(match survey.nodes.first().map(|surveyed| &surveyed.answer) {
            Some(Err(why)) => format!("no node answers: {why}"),
            _ => "this node is standalone or in a static cluster; `quorate cluster token` turns \
                 a standalone node into a cluster"
                .into(),
        });
    }
    let row = |surveyed: &SurveyedNode| -> Vec<Cell> {
        let mut row = vec![cell(number(surveyed.node))];
        row.extend(place(&survey, surveyed.node));
        match surveyed.facts() {
            Some(facts) => row.extend([
                state(facts, survey.member(surveyed.node)),
                cell(facts.shards.len()),
                cell(&facts.version),
            ]),
            None => row.extend([(Style::Bad, "unreachable".into()), cell("-"), cell("-")]),
        }
        row.push(cell(surveyed.address.as_deref().unwrap_or("?")));
        row
    };
    let node = |surveyed: &SurveyedNode| {
        let (member, facts) = (survey.member(surveyed.node), surveyed.facts());
        json!({
            "node": surveyed.node,
            "name": member.map(|it| &it.name),
            "region": member.map(|it| &it.region),
            "zone": member.map(|it| &it.zone),
            "state": facts.map_or("unreachable".into(), |it| state(it, member).1),
            "replicas": facts.map(|it| it.shards.len()),
            "version": facts.map(|it| &it.version),
            "address": surveyed.address,
        })
    };
    output::fields(json!({ "nodes": Vec::from_iter(survey.nodes.iter().map(node)) }));
    let titles = [">NODE", "NAME", "REGION", "ZONE", "STATE", ">REPLICAS", "RELEASE", "ADDRESS"];
    let width = terminal_width().unwrap_or(usize::MAX);
    let lines = folded(&titles, survey.nodes.iter().map(row).collect(), width);
    Ok(lines.iter().map(|line| line.show(false, usize::MAX)).collect::<Vec<_>>().join("\n"))
}

/// Returns a node's name, region and zone, if there is a cluster map.
fn place(survey: &Survey, node: u64) -> Vec<Cell> {
    if survey.members().is_empty() {
        return Vec::new();
    }
    let member = survey.member(node).cloned().unwrap_or_default();
    let texts = [member.name, member.region, member.zone];
    texts.into_iter().map(|text| cell(if text.is_empty() { "-".into() } else { text })).collect()
}

/// Returns a node's STATE cell.
pub(super) fn state(facts: &NodeStatus, member: Option<&MemberStatus>) -> Cell {
    let unwell = facts.shards.iter().any(|shard| shard.state != ReplicaState::Serving);
    let (style, word) = match () {
        () if facts.stopping => (Style::Warn, "stopping"),
        () if facts.turned_away => (Style::Bad, "turned away"),
        () if !facts.quorum => (Style::Bad, "no quorum"),
        () if has_stalled_disk(facts) => (Style::Bad, "disk stalled"),
        () if facts.disk.full => (Style::Bad, "disk full"),
        () if unwell => (Style::Warn, "repairing"),
        () if facts.disk.throttled => (Style::Warn, "throttled"),
        () if member.is_some_and(|member| member.draining) => (Style::Warn, "draining"),
        () if member.is_some_and(|member| member.gateway) => (Style::Good, "gateway"),
        () => (Style::Good, "ok"),
    };
    (style, word.into())
}

/// Returns the matrix of round-trip times.
fn links(survey: &Survey, width: usize) -> Vec<Line> {
    let titles: Vec<String> = std::iter::once("FROM".to_owned())
        .chain(survey.nodes.iter().map(|surveyed| format!(">TO {}", surveyed.node)))
        .collect();
    let titles: Vec<&str> = titles.iter().map(String::as_str).collect();
    let row = |from: &SurveyedNode| {
        let way = |to: &SurveyedNode| -> Cell {
            match survey.link(from.node, to.node) {
                None => (Style::Dim, if from.node == to.node { "·" } else { "?" }.into()),
                Some(peer) if !peer.up => {
                    let now = from.facts().map_or(0, |facts| facts.time_ms);
                    (Style::Bad, format!("down {}", age(now.saturating_sub(peer.since_ms))))
                }
                Some(peer) => match peer.round_trip_us {
                    None => (Style::Good, "up".into()),
                    some => (Style::Good, duration(some)),
                },
            }
        };
        std::iter::once(cell(from.node)).chain(survey.nodes.iter().map(way)).collect()
    };
    let rows = survey.nodes.iter().filter(|from| from.answer.is_ok()).map(row);
    folded(&titles, rows.collect(), width)
}

fn spaces(survey: &Survey, width: usize) -> Vec<Line> {
    let statuses = survey.spaces();
    let row = |verdict: &SpaceVerdict<'_>| -> Option<Vec<Cell>> {
        let id = verdict.id?;
        let space =
            statuses.get(&id).copied().or_else(|| survey.answers().find_map(|it| it.space(id)));
        // No node reports a database without keys, or without a reachable replica.
        let settings = match space {
            Some(space) => [
                if space.prefix.is_empty() { "(all others)" } else { &space.prefix },
                &space.durability,
                if space.is_eventual() { "eventual" } else { "strong" },
                if space.is_eventual() { "-" } else { &space.consensus },
            ],
            None if verdict.unreported_shards > 0 => ["?"; 4],
            None => return None,
        };
        let own = || verdict.shards.iter().map(|(led, _)| led);
        let style = if verdict.serves == Serves::Yes { Style::Good } else { Style::Bad };
        let stalled = verdict.stalled.iter().map(|it| it.for_ms).max();
        let figures = [
            cell(own().len() + verdict.unreported_shards),
            (style, own().filter(|led| led.is_served(survey)).count().to_string()),
            cell(own().map(|led| led.lag(survey)).max().unwrap_or(0)),
            cell(short(own().map(|led| led.shard.keys).sum::<u64>() as f64)),
            cell(bytes(own().map(|led| led.shard.memory_bytes).sum())),
            (style, verdict.serves.name().into()),
            verdict.survives.map_or(cell("-"), cell),
            stalled.map_or(cell("-"), |ms| (Style::Warn, age(ms))),
        ];
        Some([cell(&verdict.name)].into_iter().chain(settings.map(cell)).chain(figures).collect())
    };
    let titles = [
        "SPACE",
        "PREFIX",
        "DURABILITY",
        "CONSISTENCY",
        "CONSENSUS",
        ">SHARDS",
        ">SERVED",
        ">MAX LAG",
        ">KEYS",
        ">IN MEMORY",
        "SERVES",
        ">SURVIVES",
        ">STALLED",
    ];
    folded(&titles, survey.verdict().iter().filter_map(row).collect(), width)
}

/// Describes the newest backup that any node knows of.
fn backup(survey: &Survey) -> Option<Line> {
    let reported = survey.answers().map(|facts| (facts.backup, facts.time_ms));
    let (newest, now) = reported.max_by_key(|(backup, _)| backup.until_ms)?;
    if newest.until_ms == 0 {
        return None;
    }
    let old = now.saturating_sub(newest.until_ms);
    let verified = survey.answers().map(|facts| facts.backup.verified_ms).max().unwrap_or(0);
    let verified = match verified {
        0 => "not verified since the nodes started (quorate backup verify)".into(),
        at => format!("verified {} ago", age(now.saturating_sub(at))),
    };
    let (mut text, mut oldest) = (format!("everything up to {} ago", age(old)), old);
    let strict = survey.answers().map(|facts| &facts.transfers.backups).find(|it| !it.is_empty());
    for backup in strict
        .into_iter()
        .flatten()
        .filter(|it| it.until_ms + SPACE_BACKUP_LAG_MS < newest.until_ms)
    {
        let old = now.saturating_sub(backup.until_ms);
        let when =
            if backup.until_ms == 0 { "none reported".into() } else { format!("{} ago", age(old)) };
        text += &format!(", except space {} ({when})", backup.space);
        oldest = oldest.max(old);
    }
    let style = if oldest > BACKUP_OLD_MS { Style::Warn } else { Style::Plain };
    Some(Line::new(style, format!("{text}; {verified}")))
}

/// Summarises the nodes' last completed scrubs.
fn scrub(survey: &Survey) -> Option<Line> {
    let passes = || survey.answers().filter_map(|facts| Some((facts.scrub?, facts.time_ms)));
    let old = passes().map(|(pass, now)| now.saturating_sub(pass.finished_ms)).max()?;
    let read = bytes(passes().map(|(pass, _)| pass.bytes).sum());
    let nodes = match (passes().count(), survey.nodes.len()) {
        (done, all) if done < all => format!(" on {done} of {all} nodes"),
        _ => String::new(),
    };
    let (style, found) = match passes().map(|(pass, _)| pass.faults as usize).sum() {
        0 => (Style::Plain, "no faults".into()),
        faults => (Style::Warn, count(faults, "fault")),
    };
    Some(Line::new(
        style,
        format!("{read} of tables read{nodes} within {}; {found} found", age(old)),
    ))
}

/// Names the nodes that have given up writes since they started.
fn write_losses(survey: &Survey) -> Option<Line> {
    let nodes = survey.answers().filter(|facts| facts.write_losses > 0);
    let nodes = Vec::from_iter(nodes.map(|facts| format!("node {}", facts.node))).join(", ");
    let text = format!("damage on {nodes} may have destroyed eventual writes; see the log there");
    (!nodes.is_empty()).then(|| Line::new(Style::Warn, text))
}

/// Summarises the last comparisons of strong replicas.
fn comparisons(survey: &Survey) -> Option<Line> {
    let replicas =
        || survey.answers().flat_map(|facts| facts.shards.iter().map(|it| (it, facts.time_ms)));
    let ages =
        || replicas().filter_map(|(shard, now)| Some(now.saturating_sub(shard.compared_ms?)));
    let (style, found) = match replicas().map(|(shard, _)| shard.differences as usize).sum() {
        0 => (Style::Plain, "no differences".into()),
        differences => (Style::Warn, count(differences, "difference")),
    };
    let compared = count(ages().count(), "strong replica");
    Some(Line::new(
        style,
        format!("{compared} compared within {}; {found} found", age(ages().max()?)),
    ))
}

/// Returns a shard's LEADER cell.
pub(super) fn leader(led: &Led<'_>, survey: &Survey) -> Cell {
    match led.leader {
        Some(node) => cell(number(node)),
        None if led.is_served(survey) => cell("any"),
        None => (Style::Bad, "none".into()),
    }
}

fn shards(survey: &Survey, width: usize) -> Vec<Line> {
    let lacks = survey.lack_by_copy();
    let row = |led: &Led<'_>| -> Vec<Cell> {
        let shard = led.shard;
        // Each replica of an eventual shard has its own log.
        let of_log = |number: u64| if led.is_eventual() { cell("-") } else { cell(number) };
        vec![
            cell(shard.shard),
            cell(survey.space_name(shard.space)),
            cell(format!("{}-{}", shard.first_slot, shard.last_slot)),
            leader(led, survey),
            of_log(shard.term),
            of_log(shard.committed),
            of_log(shard.applied),
            match survey.eventual_shard(shard.shard) {
                Some(listed) => eventual::copies(listed, &lacks),
                None => lag(led, survey),
            },
            cell(short(shard.keys as f64)),
            cell(bytes(shard.memory_bytes)),
            cell(short(shard.commands as f64)),
        ]
    };
    let titles = [
        ">SHARD",
        "SPACE",
        "SLOTS",
        ">LEADER",
        ">TERM",
        ">COMMITTED",
        ">APPLIED",
        "REPLICAS LACK",
        ">KEYS",
        ">MEMORY",
        ">REQUESTS",
    ];
    folded(&titles, survey.shards().iter().map(row).collect(), width)
}

/// Lists each follower's lag, and its state unless it is serving.
fn lag(led: &Led<'_>, survey: &Survey) -> Cell {
    let mut style = Style::Plain;
    let part = |lag: &Lag| {
        let own = survey.answers().find(|facts| facts.node == lag.node);
        let copy = own.and_then(|facts| facts.shards.iter().find(|s| s.shard == led.shard.shard));
        match copy.map_or(ReplicaState::Unknown, |copy| copy.state) {
            ReplicaState::Serving if lag.reader => format!("{}:{} reader", lag.node, lag.entries),
            ReplicaState::Serving => format!("{}:{}", lag.node, lag.entries),
            state => {
                style = Style::Warn;
                format!("{}:{} {}", lag.node, lag.entries, state.name())
            }
        }
    };
    let text: Vec<String> = led.shard.lag.iter().map(part).collect();
    if text.is_empty() { (Style::Dim, "-".into()) } else { (style, text.join(", ")) }
}
