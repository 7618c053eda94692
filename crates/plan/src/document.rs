//! A report as sections of text and tables, which the terminal and the page lay out.

use crate::capacity::Usage;
use crate::cluster::{Cluster, Space};
use crate::concessions::{Concession, Conflict};
use crate::latency::Latency;
use crate::proof::Proof;
use crate::report::{Effect, Impact, Level, Prediction, Report};
use crate::review::Review;
use crate::words::{self, count, distinct, list, milliseconds, number, size, time, time_range};

/// Commands are wrapped at this width.
const COMMAND_WIDTH: usize = 78;

/// A titled part of a report.
#[derive(Debug)]
pub struct Section {
    /// The heading.
    pub title: &'static str,
    /// The content.
    pub blocks: Vec<Block>,
}

/// A piece of a section.
#[derive(Debug)]
pub enum Block {
    /// A paragraph.
    Text(String),
    /// Column titles, and rows.
    Table(Vec<String>, Vec<Vec<Cell>>),
    /// Lines for a shell, which must not be wrapped.
    Code(Vec<String>),
}

/// Text that may be rated. It then begins with the level's sign.
#[derive(Clone, Debug, PartialEq)]
pub struct Cell(pub Option<Level>, pub String);

impl Report {
    /// Returns the verdict.
    pub fn headline(&self) -> Cell {
        rated(self.level, &self.verdict)
    }

    /// Returns everything after the verdict.
    pub fn sections(&self) -> Vec<Section> {
        let of_cluster = |blocks: fn(&Self, &Cluster) -> Vec<Block>| {
            self.cluster.as_ref().map_or(Vec::new(), |cluster| blocks(self, cluster))
        };
        let sections = [
            ("Why", self.reasons()),
            ("What would fit", self.conflicts.iter().flat_map(|it| self.conflict(it)).collect()),
            (
                "Risks",
                self.review.iter().flat_map(|it| &it.risks).cloned().map(Block::Text).collect(),
            ),
            ("What to change", self.review.iter().flat_map(advice).collect()),
            ("Machines", of_cluster(Self::machines_and_cost)),
            ("What you get, with read/write latency in ms", of_cluster(Self::spaces)),
            ("Single failures: the pause, then write latency", of_cluster(Self::impacts)),
            ("Notes", self.notes.iter().cloned().map(Block::Text).collect()),
            ("Commands", self.commands()),
            ("Proof in the simulator", self.proof.iter().flat_map(proof).collect()),
            ("Assumptions", self.assumption_texts()),
        ];
        sections
            .into_iter()
            .filter(|it| !it.1.is_empty())
            .map(|(title, blocks)| Section { title, blocks })
            .collect()
    }

    fn reasons(&self) -> Vec<Block> {
        let key = |at: usize| {
            let check = &self.checks[at];
            vec![passed(check.met, check.need), plain(&check.wanted), plain(&check.got)]
        };
        let mut rows = distinct((0..self.checks.len()).map(key));
        let mut titles = vec!["  need", "you asked for", &self.checked];
        if self.needs.len() > 1 {
            titles.push("spaces");
            for row in &mut rows {
                let same = (0..self.checks.len()).filter(|at| key(*at) == *row);
                let spaces = Vec::from_iter(same.filter_map(|at| self.checks[at].space.as_ref()));
                let is_all = spaces.is_empty() || spaces.len() == self.needs.len();
                row.push(plain(if is_all { "all".into() } else { list(spaces, "and") }));
            }
        }
        for it in &self.not_judged {
            let row = [
                rated(Level::Warning, it.need),
                plain(&it.wanted),
                plain(format!("not judged: {}", it.why)),
                plain("-"),
            ];
            rows.push(row[..titles.len()].into());
        }
        Vec::from_iter((!rows.is_empty()).then(|| table(titles, rows)))
    }

    fn conflict(&self, Conflict { space, concessions }: &Conflict) -> Vec<Block> {
        let of = if self.needs.len() > 1 { format!(" for space {space}") } else { String::new() };
        if concessions.is_empty() {
            return vec![Block::Text(format!(
                "No single concession{of} is enough. Relax several needs, or check the assumptions."
            ))];
        }
        let row = |Concession { need, value, topology }: &Concession| {
            let flag = format!("--{}", need.replace('_', "-"));
            let change = match (self.has_file, value.as_str()) {
                (true, "true" | "false") => format!("{need} = {value}"),
                (true, _) => format!("{need} = \"{value}\""),
                (false, "true") => flag,
                (false, "false") => format!("no {flag}"),
                (false, _) => format!("{flag} {value}"),
            };
            vec![plain(change), plain(topology)]
        };
        vec![table(
            [&format!("any one of these{of}"), "then it takes"],
            concessions.iter().map(row),
        )]
    }

    fn machines_and_cost(&self, cluster: &Cluster) -> Vec<Block> {
        let Some(cost) = self.cost else { return Vec::new() };
        let rows = self.machines.iter().map(|it| {
            let own = [
                it.region.clone(),
                it.nodes.to_string(),
                number(it.cores),
                size(it.memory_gb),
                size(it.disk_gb),
            ];
            let roles = cluster.spaces.iter().map(|space| role(cluster, space, &it.region).into());
            own.into_iter().chain(roles).map(plain).collect()
        });
        let titles =
            ["region", "nodes", "cores", "memory", "disk"].into_iter().chain(names(cluster));
        let [total, machines, disks, traffic, backup] =
            [cost.total, cost.machines, cost.disks, cost.traffic, cost.backup].map(number);
        let cost = format!(
            "${total} a month: machines {machines}, disks {disks}, traffic {traffic}, backup {backup}."
        );
        let most =
            |of: fn(&Usage) -> f64| self.machines.iter().map(|it| of(&it.peak)).fold(0.0, f64::max);
        let peak = format!(
            "At the peak, a machine has up to {} busy cores, {}/s of disk writes, {} disk reads/s \
             and {}/s of traffic. These are estimates: test your own load.{}",
            number(most(|it| it.busy_cores)),
            size(most(|it| it.disk_write_gb_per_s)),
            number(most(|it| it.disk_reads_per_s)),
            size(most(|it| it.network_gb_per_s)),
            if self.assumptions.has_default_cpu() {
                " They assume 2 GHz cloud cores; --measure uses those of this machine."
            } else {
                ""
            }
        );
        vec![table(titles, rows), Block::Text(cost), Block::Text(peak)]
    }

    fn spaces(&self, cluster: &Cluster) -> Vec<Block> {
        let regions = distinct(self.needs.iter().flat_map(|it| &it.users).map(String::as_str));
        let row = |(space, it): (&Space, &Prediction)| {
            let voters = space
                .groups
                .iter()
                .map(|it| it.voters.len())
                .min()
                .unwrap_or(space.settings.replicas);
            let replicas = format!("{voters} {}", space.settings.consistency.name());
            let downtime = match space.stops_without(&[]) {
                true => "down now".into(),
                false => time_range(it.downtime_s, it.downtime_range_s),
            };
            let latencies = regions.iter().map(|region| {
                it.latency
                    .iter()
                    .find(|it| it.region == *region)
                    .map_or("-".into(), |it| pair(it.latency))
            });
            [space.name.clone(), replicas, downtime, words::loss(it.loss_s)]
                .into_iter()
                .chain(latencies)
                .map(plain)
                .collect()
        };
        let titles =
            ["space", "replicas", "down a year", "loss"].into_iter().chain(regions.clone());
        vec![table(titles, cluster.spaces.iter().zip(&self.predictions).map(row))]
    }

    /// Failures of the same nodes share a row, and so do a domain's failures if all are alike.
    fn impacts(&self, cluster: &Cluster) -> Vec<Block> {
        let cells = |it: &Impact| {
            let same = self.failures.iter().filter(|other| other.failure.nodes == it.failure.nodes);
            let mut cells = vec![plain(number(same.map(|it| it.outages.per_year).sum()))];
            cells.extend(it.effects.iter().map(effect));
            cells.extend(cluster.map.as_ref().map(
                |map| match map.stops_without(&it.failure.nodes) {
                    true => rated(Level::Bad, "stops"),
                    false => rated(Level::Good, "works"),
                },
            ));
            cells
        };
        let is_largest = |it: &&Impact| {
            !self.failures.iter().any(|other| {
                other.failure.domain > it.failure.domain && other.failure.nodes == it.failure.nodes
            })
        };
        let mut rows = Vec::new();
        for domain in self.failures.chunk_by(|a, b| a.failure.domain == b.failure.domain) {
            let noun = domain[0].failure.domain.name();
            let shown =
                Vec::from_iter(domain.iter().filter(is_largest).map(|it| (&it.failure, cells(it))));
            for alike in distinct(shown.iter().map(|it| &it.1)) {
                let failures =
                    Vec::from_iter(shown.iter().filter(|it| it.1 == *alike).map(|it| it.0));
                let names = match failures.len() {
                    _ if cluster.nodes.len() == 1 => vec!["the node, its zone or region".into()],
                    count @ 2.. if count == domain.len() => vec![format!("any {noun}")],
                    _ => failures.iter().map(|it| format!("{noun} {}", it.name)).collect(),
                };
                rows.extend(names.into_iter().map(|name| [&[plain(name)], &alike[..]].concat()));
            }
        }
        let titles = ["loss of", "a year"].into_iter().chain(names(cluster));
        vec![table(titles.chain(cluster.map.as_ref().map(|_| "cluster map")), rows)]
    }

    fn commands(&self) -> Vec<Block> {
        let mut lines = Vec::new();
        for step in &self.steps {
            lines.push(format!("# {}", step.comment));
            lines.extend(step.commands.iter().flat_map(|command| continued(command)));
        }
        let remote = "For clients on other machines, add --listen 0.0.0.0:6379 and a password (docs/users.md).";
        if lines.is_empty() {
            Vec::new()
        } else {
            vec![Block::Code(lines), Block::Text(remote.into())]
        }
    }

    fn assumption_texts(&self) -> Vec<Block> {
        let split = Vec::from_iter(
            self.assumed.iter().filter_map(|it| Some((it.name.split_once('.')?, &it.value))),
        );
        let mut texts = Vec::from_iter(split.chunk_by(|a, b| a.0.0 == b.0.0).map(|table| {
            let values = String::from_iter(
                table.iter().map(|((_, name), value)| format!(" {name}={value}")),
            );
            format!("[{}]{values}", table[0].0.0)
        }));
        let estimated = self.assumed.iter().filter(|it| it.estimated);
        let estimated =
            Vec::from_iter(estimated.map(|it| it.name.trim_start_matches("round_trips.")));
        if !estimated.is_empty() {
            texts.push(format!(
                "These round trips are estimated, and may be off by a factor of two: {}.",
                estimated.join(", ")
            ));
        }
        texts.push(
            "Replace any in the file, or as in --assume prices.core=20. Downtime ranges from a third \
             to three times these failure rates. See docs/planning.md.".into(),
        );
        texts.into_iter().map(Block::Text).collect()
    }
}

fn advice(review: &Review) -> Vec<Block> {
    let blocks = review.advice.iter().flat_map(|it| {
        [Block::Text(it.text.clone()), Block::Code(vec![format!("  {}", it.command)])]
    });
    blocks.collect()
}

fn proof(proof: &Proof) -> Vec<Block> {
    let mut rows = Vec::new();
    let mut add = |agrees, what: String, space: &str, [predicted, measured]: [String; 2]| {
        rows.push(vec![passed(agrees, &what), plain(space), plain(predicted), plain(measured)]);
    };
    for it in &proof.placement {
        add(
            it.agrees(),
            "placed as planned".into(),
            &it.space,
            [it.shards, it.as_predicted].map(|n| count(n, "shard")),
        );
    }
    for it in &proof.latency {
        let figures = [it.predicted, it.measured].map(|it| pair(it) + " ms");
        add(it.agrees(), format!("read/write from {}", it.region), &it.space, figures);
    }
    for it in &proof.failures {
        let outcomes = [it.predicted_pause_s, it.measured_pause_s].map(|pause_s| match pause_s {
            None => "stops".into(),
            Some(s @ 0.05..) if it.space.is_some() => format!("pauses {}", time(s)),
            Some(_) => "works".into(),
        });
        add(
            it.agrees(),
            format!("loss of {}", it.failure),
            it.space.as_deref().unwrap_or("cluster map"),
            outcomes,
        );
    }
    let scope = "The real node code ran with the assumed round trips and sync time. Latency must agree \
                 within 5 % or 1 ms, and what stops exactly; pauses vary by chance. Failure rates, \
                 capacity and prices are not tested.";
    vec![table(["  check", "of", "predicted", "measured"], rows), Block::Text(scope.into())]
}

fn effect(effect: &Effect) -> Cell {
    match effect.pause_s {
        None => rated(Level::Bad, "stops"),
        Some(0.0) => rated(Level::Good, &milliseconds(effect.write_ms)),
        Some(s) => rated(Level::Warning, &format!("{s:.1} s, {}", milliseconds(effect.write_ms))),
    }
}

/// Says what the nodes of a region do for a space.
pub(crate) fn role(cluster: &Cluster, space: &Space, region: &str) -> &'static str {
    let is_there = |node: &usize| cluster.nodes[*node].region == region;
    if space.groups.iter().filter_map(|it| it.leader.as_ref()).any(is_there) {
        "leader"
    } else if space.groups.iter().flat_map(|it| &it.voters).any(is_there) {
        if space.groups[0].leader.is_some() { "voter" } else { "replica" }
    } else if space.groups.iter().flat_map(|it| &it.readers).any(is_there) {
        "reader"
    } else {
        "-"
    }
}

/// Breaks a command before its flags, unless one could be inside quotes.
fn continued(command: &str) -> Vec<String> {
    if command.contains('\'') {
        return vec![command.into()];
    }
    let mut lines: Vec<String> = Vec::new();
    for part in command.split(" --") {
        match lines.last_mut() {
            None => lines.push(part.into()),
            Some(line) if line.len() + part.len() + 3 <= COMMAND_WIDTH => {
                line.extend([" --", part]);
            }
            Some(line) => {
                line.push_str(" \\");
                lines.push(format!("    --{part}"));
            }
        }
    }
    lines
}

fn names(cluster: &Cluster) -> impl Iterator<Item = &str> {
    cluster.spaces.iter().map(|space| space.name.as_str())
}

fn pair(Latency { read_ms, write_ms }: Latency) -> String {
    if write_ms.is_finite() {
        format!("{}/{}", number(read_ms), number(write_ms))
    } else {
        "unknown".into()
    }
}

fn table<'a>(
    titles: impl IntoIterator<Item = &'a str>,
    rows: impl IntoIterator<Item = Vec<Cell>>,
) -> Block {
    Block::Table(titles.into_iter().map(String::from).collect(), rows.into_iter().collect())
}

fn plain(text: impl Into<String>) -> Cell {
    Cell(None, text.into())
}

fn passed(is_good: bool, text: &str) -> Cell {
    rated(if is_good { Level::Good } else { Level::Bad }, text)
}

fn rated(level: Level, text: &str) -> Cell {
    let sign = match level {
        Level::Good => '●',
        Level::Warning => '▲',
        Level::Bad => '✖',
    };
    Cell(Some(level), format!("{sign} {text}"))
}
