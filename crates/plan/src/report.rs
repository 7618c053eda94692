//! The planner's answer. One value feeds the terminal, the page and `--json`.

use crate::assumptions::{Assumed, Assumptions, Outages};
use crate::availability::{Downtime, outages};
use crate::capacity::{Cost, Machines};
use crate::checks::{self, Check, NotJudged, Subject, subjects};
use crate::cluster::{Cluster, Consistency, Space};
use crate::commands::{self, Step};
use crate::concessions::{Conflict, conflicts};
use crate::failures::{Domain, Failure};
use crate::geography::country;
use crate::input::Input;
use crate::latency::{Latency, mean};
use crate::needs::Needs;
use crate::proof::Proof;
use crate::review::Review;
use crate::search::{self, Topology};
use crate::words::{YEAR_S, count, distinct, list, milliseconds, number, time};
use serde::Serialize;

/// Failure rates are uncertain by about this factor, in either direction.
const UNCERTAINTY: f64 = 3.0;

/// How good a finding is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// As wanted.
    #[default]
    Good,
    /// Works, at a price.
    Warning,
    /// Does not work.
    Bad,
}

/// A verdict with its reasons and predictions.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    pub(crate) verdict: String,
    pub(crate) level: Level,
    /// Whether the needs are met, and no proof contradicts that.
    pub met: bool,
    pub(crate) needs: Vec<Needs>,
    /// What `checks` are about: the best single node, or the given nodes.
    pub(crate) checked: String,
    pub(crate) checks: Vec<Check>,
    pub(crate) conflicts: Vec<Conflict>,
    /// The planned or observed cluster.
    pub cluster: Option<Cluster>,
    pub(crate) predictions: Vec<Prediction>,
    pub(crate) failures: Vec<Impact>,
    /// The verdict on given or running nodes.
    pub review: Option<Review>,
    pub(crate) machines: Vec<Machines>,
    pub(crate) cost: Option<Cost>,
    pub(crate) notes: Vec<String>,
    pub(crate) steps: Vec<Step>,
    pub(crate) proof: Option<Proof>,
    #[serde(rename = "assumptions")]
    pub(crate) assumed: Vec<Assumed>,
    /// What the predictions assume.
    #[serde(skip)]
    pub assumptions: Assumptions,
    #[serde(skip)]
    pub(crate) has_file: bool,
    pub(crate) not_judged: Vec<NotJudged>,
}

/// What a space gets.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Prediction {
    pub(crate) space: String,
    pub(crate) downtime_s: f64,
    pub(crate) downtime_range_s: [f64; 2],
    pub(crate) downtime_by_cause_s: Downtime,
    pub(crate) loss_s: f64,
    pub(crate) latency: Vec<RegionLatency>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct RegionLatency {
    pub(crate) region: String,
    #[serde(flatten)]
    pub(crate) latency: Latency,
}

/// A single failure, and its effect on each space.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Impact {
    #[serde(flatten)]
    pub(crate) failure: Failure,
    #[serde(flatten)]
    pub(crate) outages: Outages,
    pub(crate) effects: Vec<Effect>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Effect {
    space: String,
    /// `None` if the space stops.
    pub(crate) pause_s: Option<f64>,
    /// The mean write latency over the regions of users, after the pause.
    pub(crate) write_ms: f64,
    /// If the nodes never return.
    loss_s: f64,
}

/// Finds the smallest topology that meets the needs, or the best settings for the given nodes.
pub fn plan(input: &Input) -> Report {
    if !input.nodes.is_empty() {
        let topology = search::on_given_nodes(input);
        let review = Some(topology.cluster.review(goal(input)));
        let (met, checks) = (topology.meets_needs(), topology.checks.clone());
        let verdict = format!(
            "With {}, the needs are {}met.",
            topology.cluster.describe(),
            if met { "" } else { "not " }
        );
        let (level, checked) = (if met { Level::Good } else { Level::Bad }, "these nodes".into());
        let mut report = Report {
            verdict,
            level,
            met,
            checked,
            checks,
            review,
            ..Report::planned(input, topology)
        };
        // Its commands would build something that the user has ruled out.
        report.steps.retain(|_| met);
        return report;
    }
    let one = search::one_node(input);
    let (level, verdict, report) = match search::smallest(input) {
        None => {
            let report = Report { conflicts: conflicts(input), ..Report::new(input, &one.cluster) };
            let place = input
                .assumptions
                .geography
                .isolated()
                .map_or(String::new(), |it| format!(" within {it}"));
            (
                Level::Bad,
                format!("No topology{place} meets these needs."),
                Report { notes: unknown_location(input).into_iter().collect(), ..report },
            )
        }
        Some(found) if one.meets_needs() => {
            (Level::Good, "One node is enough.".into(), Report::planned(input, found))
        }
        Some(found) => {
            let verdict = format!("One node is not enough: {}.", found.cluster.describe());
            (Level::Warning, verdict, Report::planned(input, found))
        }
    };
    let checked = format!("one node in {}", one.cluster.nodes[0].region);
    Report { verdict, level, met: level != Level::Bad, checked, checks: one.checks, ..report }
}

/// Judges a running cluster.
pub fn judge(input: &Input, cluster: Cluster) -> Report {
    let mut review = cluster.review(goal(input));
    let (unknown, checks): (Vec<_>, Vec<_>) =
        checks::all(&cluster, &input.spaces, &input.assumptions)
            .into_iter()
            .partition(|it| it.got == milliseconds(f64::INFINITY) || it.got == checks::UNLOCATED);
    review.advice.extend(distinct(
        subjects(&cluster, &input.spaces, &input.assumptions).flat_map(|it| it.advice()),
    ));
    let missed = distinct(checks.iter().filter(|it| !it.met).map(|it| it.need));
    let (mut level, mut verdict, mut notes) = (review.level, review.verdict.clone(), Vec::new());
    if !missed.is_empty() {
        level = Level::Bad;
        verdict = format!("Needs are not met: {}. {verdict}", list(missed, "and"));
        notes.push("Without --at, the planner finds a topology for these needs.".into());
    }
    let mut not_judged =
        Vec::from_iter(input.stated_load.iter().cloned().map(|wanted| NotJudged {
            need: "load",
            wanted,
            why: "machine sizes are unknown",
        }));
    if !not_judged.is_empty() {
        verdict += " The load is not judged.";
    }
    for (need, wanted) in distinct(unknown.into_iter().map(|it| (it.need, it.wanted))) {
        let (sentence, why) = match need {
            "residency" => (" The residency is not judged.", checks::UNLOCATED),
            _ => (" The latency is not judged.", "no route is known"),
        };
        if !verdict.contains(sentence) {
            verdict += sentence;
        }
        level = Level::Bad;
        not_judged.push(NotJudged { need, wanted, why });
    }
    let (met, checked) = (level != Level::Bad, "this cluster".into());
    Report {
        not_judged,
        verdict,
        level,
        met,
        checked,
        checks,
        notes,
        review: Some(review),
        ..Report::predicted(input, cluster)
    }
}

fn goal(input: &Input) -> Option<Domain> {
    input.spaces.iter().filter_map(|needs| needs.survive).max()
}

impl Report {
    /// Returns the regions of the users of the space at this index.
    pub fn users(&self, space: usize) -> &[String] {
        &self.needs[space].users
    }

    /// Adds the simulator's measurements, which may overturn the verdict.
    pub fn add_proof(&mut self, proof: Proof) {
        if let mismatches @ 1.. = proof.mismatches() {
            self.verdict +=
                &format!(" But the simulator contradicts {}.", count(mismatches, "prediction"));
            (self.level, self.met) = (Level::Bad, false);
        }
        self.proof = Some(proof);
    }

    fn new(input: &Input, cluster: &Cluster) -> Self {
        Self {
            needs: input.spaces.clone(),
            assumed: input.assumptions.list(search::users(input).iter().chain(cluster.regions())),
            assumptions: input.assumptions.clone(),
            has_file: input.has_file,
            ..Self::default()
        }
    }

    fn predicted(input: &Input, cluster: Cluster) -> Self {
        let all = || subjects(&cluster, &input.spaces, &input.assumptions);
        let impact = |failure: Failure| Impact {
            outages: outages(&cluster, failure.domain, &input.assumptions),
            effects: all().map(|it| Effect::of(&it, &failure.nodes)).collect(),
            failure,
        };
        let failures =
            Domain::ALL.iter().flat_map(|it| cluster.failures(*it)).map(impact).collect();
        let predictions = all().map(|it| Prediction::of(&it)).collect();
        let report = Self::new(input, &cluster);
        Self { predictions, failures, cluster: Some(cluster), ..report }
    }

    fn planned(input: &Input, topology: Topology) -> Self {
        let mut notes =
            if input.nodes.is_empty() { alternatives(input, &topology) } else { Vec::new() };
        notes.extend(caveats(input, &topology));
        let Topology { cluster, mut machines, cost, .. } = topology;
        machines.sort_by_key(|it| cluster.nodes.iter().position(|node| node.region == it.region));
        Self {
            machines,
            cost: Some(cost),
            notes,
            steps: commands::steps(&cluster),
            ..Self::predicted(input, cluster)
        }
    }
}

impl Prediction {
    fn of(subject: &Subject<'_>) -> Self {
        let with = |factor| {
            Downtime::of(
                subject.cluster,
                subject.space,
                &subject.assumptions.with_failures_times(factor),
            )
        };
        let latencies = subject.needs.users.iter().cloned().zip(subject.latencies());
        let downtime = subject.downtime();
        Self {
            space: subject.space.name.clone(),
            downtime_s: downtime.total_s(),
            downtime_range_s: [1.0 / UNCERTAINTY, UNCERTAINTY].map(|factor| with(factor).total_s()),
            downtime_by_cause_s: downtime,
            loss_s: subject.loss_s(),
            latency: latencies.map(|(region, latency)| RegionLatency { region, latency }).collect(),
        }
    }
}

impl Effect {
    fn of(subject: &Subject<'_>, down: &[usize]) -> Self {
        let timing = subject.timing(down);
        Self {
            space: subject.space.name.clone(),
            pause_s: (!subject.space.stops_without(down)).then(|| timing.pause_s()),
            write_ms: mean(subject.needs.users.iter().map(|region| timing.from(region).write_ms)),
            loss_s: subject.cluster.loss_s(subject.space, down),
        }
    }
}

/// Says how the verdict depends on the failure rates, and what a cluster would change for one node.
fn alternatives(input: &Input, topology: &Topology) -> Vec<String> {
    let mut notes = Vec::new();
    if input.spaces.iter().any(|needs| needs.downtime_s.is_some()) {
        for (factor, often) in [(UNCERTAINTY, "three times"), (1.0 / UNCERTAINTY, "a third")] {
            let other = Input {
                assumptions: input.assumptions.with_failures_times(factor),
                ..input.clone()
            };
            let outcome = match search::smallest(&other).map(|it| it.cluster.describe()) {
                Some(same) if same == topology.cluster.describe() => continue,
                Some(other) => format!("it takes {other}"),
                None => "no topology meets the needs".into(),
            };
            notes.push(format!("A close call: if failures are {often} as frequent, {outcome}."));
        }
        if notes.is_empty() {
            notes.push(
                "The verdict holds if failures are a third or three times as frequent.".into(),
            );
        }
    }
    if let [Machines { region, nodes: 1, headroom, .. }] = &topology.machines[..] {
        let three = Topology::within(input, region, 3);
        let growth = match *headroom {
            ..1.5 => "One machine has almost no room to grow.".into(),
            ..1e3 => format!("Load and data can grow {} times on one machine.", number(*headroom)),
            _ => "Load and data can grow over 1,000 times on one machine.".into(),
        };
        notes.push(format!(
            "{growth} A node can become a cluster while it serves. Three nodes would cost ${} a \
             month and be down {} a year.",
            number(three.cost.total),
            time(
                Downtime::of(&three.cluster, &three.cluster.spaces[0], &input.assumptions)
                    .total_s()
            )
        ));
    }
    notes
}

/// Names what the plan asks of the application and its operators.
fn caveats(input: &Input, Topology { cluster, machines, .. }: &Topology) -> Vec<String> {
    let mut notes = Vec::new();
    for Subject { space, needs, .. } in subjects(cluster, &input.spaces, &input.assumptions) {
        let name = &space.name;
        if space.prefix != needs.prefix {
            notes.push(format!(
                "The default space is always strong, so the keys must begin with '{}'; --prefix \
                 chooses another.",
                space.prefix
            ));
        }
        match space.settings.consistency {
            Consistency::Strong if is_undecided(cluster, space) => notes.push(format!(
                "The voters of {name} do not divide evenly among their regions, and each shard \
                 may have its majority in another. Its latency and failures here are one of the \
                 possible outcomes."
            )),
            Consistency::Strong => {}
            Consistency::Eventual => notes.push(format!(
                "Space {name} merges concurrent writes, bounds no staleness, and refuses locks, \
                 pops and streams."
            )),
            Consistency::Byzantine => notes.push(format!(
                "Space {name} must fit in memory, and backups omit it. One cluster guards against \
                 faulty machines; against a hostile owner, use standalone nodes \
                 (docs/byzantine.md)."
            )),
        }
        let outside = list(needs.users.iter().filter(|it| !needs.allows(it)), "and");
        if !outside.is_empty() {
            notes.push(format!(
                "Clients in {outside} take the data of {name} out of its allowed regions."
            ));
        }
        let regions = cluster.footprint(space);
        let home = Vec::from_iter(needs.users.iter().filter_map(|it| country(it)));
        let abroad =
            distinct(regions.keys().filter_map(|it| country(it)).filter(|it| !home.contains(it)));
        if needs.only_in.is_empty() && !home.is_empty() && !abroad.is_empty() {
            notes.push(format!(
                "Space {name} is also stored in {}; --only-in takes countries.",
                list(abroad, "and")
            ));
        }
        let down_s = Downtime::of(cluster, space, &input.assumptions).total_s();
        notes.push(format!(
            "Space {name} is available {:.4} % of the time, and restoring it takes {}.",
            100.0 * (1.0 - down_s / YEAR_S),
            time(needs.data_gb / input.assumptions.restore_gb_per_s)
        ));
        if let ([only], 2..) = (&needs.users[..], regions.len())
            && regions.contains_key(only)
        {
            notes.push(format!(
                "Surviving the loss of {only} helps only if the application can move too."
            ));
        }
    }
    notes.extend(unknown_location(input));
    if machines.iter().any(|it| it.peak.disk_reads_per_s > 0.0) {
        notes.push(
            "The data exceeds memory, so reads of rarely used keys also wait for the disk.".into(),
        );
    }
    distinct(notes)
}

fn unknown_location(input: &Input) -> Option<String> {
    let region = input.assumptions.geography.isolated()?;
    Some(format!(
        "The location of '{region}' is unknown, so no other region was considered. Name a city or \
         cloud region in --users, or add --assume round_trips.{region}.frankfurt=20ms."
    ))
}

fn is_undecided(cluster: &Cluster, space: &Space) -> bool {
    let nodes = cluster.count(
        (0..cluster.nodes.len()).filter(|at| space.settings.may_vote_on(&cluster.nodes[*at])),
    );
    !space.settings.replicas.is_multiple_of(nodes.len()) && nodes.values().all(|count| *count > 1)
}
