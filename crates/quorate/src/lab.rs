//! `quorate lab`: runs an experiment from `quorate_sim::lab` and prints its report.

mod text;

use clap::Args;
use quorate_client::args::Consensus;
use quorate_client::output;
use quorate_cluster::elections::name_of;
use quorate_sim::Micros;
use quorate_sim::lab::{Error, Experiment, Settings, Who, experiments, page};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use text::Text;

/// The Jaro-Winkler similarity from which a name is suggested as a correction.
const ALIKE: f64 = 0.75;

const ABOUT: &str = "\
Run a classic problem of distributed systems as an experiment, explained step by step. The nodes \
run the real code with simulated time, network and disks, so the same command always gives the \
same result. Without a name, lists the experiments in the order of a course, with their options.";

const HELP: &str = "\
Examples:
  quorate lab                               # list the experiments
  quorate lab election                      # run one
  quorate lab split-brain --html lab.html   # add a space-time diagram
  quorate lab cap --nodes 5 --cut leader,follower --for 8s
  quorate lab cap --cut 1 --cut 2           # three sides: 1 | 2 | 3

Exit code: 0 all checks passed, 1 a check failed, 2 invalid options or the HTML file cannot be \
written.";

/// The options of `quorate lab`.
#[derive(Debug, Args)]
#[command(long_about = ABOUT, after_help = HELP)]
pub(crate) struct LabArgs {
    /// Experiment to run; omit it to list them
    experiment: Option<String>,
    /// Seed for random delays and timeouts [default: 1]
    #[arg(long, requires = "experiment")]
    seed: Option<u64>,
    /// Number of nodes
    #[arg(long, requires = "experiment")]
    nodes: Option<usize>,
    /// Comma-separated nodes to partition (in election: to power off): leader, follower or numbers.
    /// Repeat for more sides
    #[arg(long, value_name = "NODES", value_parser = group, requires = "experiment")]
    cut: Vec<Group>,
    /// Nodes whose disks slow down, named as for --cut
    #[arg(long, value_name = "NODES", value_parser = group, requires = "experiment")]
    slow: Option<Group>,
    /// Duration of the fault, such as 3s
    #[arg(long = "for", value_name = "TIME", value_parser = time, requires = "experiment")]
    lasts: Option<Time>,
    /// One-way latency between nodes, such as 20ms
    #[arg(long, value_name = "TIME", value_parser = time, requires = "experiment")]
    latency: Option<Time>,
    /// Disk sync latency (in gray: of the slow disk)
    #[arg(long, value_name = "TIME", value_parser = time, requires = "experiment")]
    sync: Option<Time>,
    /// How leaders are elected [default: raft]
    #[arg(long, value_enum, requires = "experiment")]
    consensus: Option<Consensus>,
    /// Number of shards
    #[arg(long, requires = "experiment")]
    shards: Option<u32>,
    /// Staleness bound of local reads [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = time, requires = "experiment")]
    stale: Option<Time>,
    /// Percentage of frames that a lossy network affects [default: 2]
    #[arg(long, requires = "experiment")]
    percent: Option<u64>,
    /// Also write an HTML report with a space-time diagram
    #[arg(long, value_name = "FILE", requires = "experiment")]
    html: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Group(Vec<Who>);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Time(pub(crate) Micros);

/// Runs an experiment, or lists them all.
pub(crate) fn lab(args: &LabArgs) -> ExitCode {
    let text = Text::for_stdout();
    let Some(name) = &args.experiment else {
        print!("{}", text.list());
        let all = experiments()
            .map(|it| json!({ "name": it.name, "title": it.title, "options": it.options }));
        output::fields(json!({ "experiments": Vec::from_iter(all) }));
        return ExitCode::SUCCESS;
    };
    match find(name).and_then(|experiment| run(experiment, args, &text)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            output::fail(&problem);
            ExitCode::from(2)
        }
    }
}

/// Returns whether all checks passed.
fn run(experiment: &Experiment, args: &LabArgs, text: &Text) -> Result<bool, String> {
    let with =
        |options: &str| format!("quorate lab {} {options}", experiment.name).trim().to_owned();
    let command = with(&options(args));
    let please_report =
        || eprintln!("Please report it, with the release and this command: {command}");
    let report = match experiment.run(&settings(args)) {
        Ok(report) => report,
        Err(Error::Settings(problem)) => return Err(problem),
        Err(Error::Stopped(why)) => {
            output::fail(&format!("a failed check stopped the experiment: {why}"));
            please_report();
            return Ok(false);
        }
    };
    let variations = experiment.variations.iter().map(|(options, why)| (with(options), *why));
    let mut variations: Vec<_> = variations.filter(|(other, _)| *other != command).collect();
    let next = experiments().skip_while(|it| it.name != experiment.name).nth(1);
    let lesson = next.map(|it| (it.name, format!("The next lesson: {}", it.title)));
    variations
        .extend(lesson.iter().map(|(name, why)| (format!("quorate lab {name}"), why.as_str())));
    print!("{}", text.report(experiment, &report, &variations));
    let checks = report.checks.iter().map(|it| json!({ "text": it.text, "kept": it.kept }));
    output::fields(json!({ "checks": Vec::from_iter(checks), "table": report.table }));
    if !report.is_sound() {
        please_report();
    }
    match &args.html {
        None => println!("\nFor a space-time diagram, add --html {}.html", experiment.name),
        Some(path) => {
            std::fs::write(path, page(experiment, &report, &command, &variations))
                .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
            println!("\nThe space-time diagram is in {}; open it in a browser.", path.display());
        }
    }
    Ok(report.is_sound())
}

fn find(name: &str) -> Result<&'static Experiment, String> {
    if let Some(experiment) = experiments().find(|it| it.name == name) {
        return Ok(experiment);
    }
    // People also ask by a concept, such as "paxos", or by a word of the title.
    let wanted = name.to_lowercase().replace([' ', '_'], "-");
    let alike = |experiment: &Experiment| {
        let title = experiment.title.to_lowercase();
        let mut words = title.split(|c: char| !c.is_alphabetic()).filter(|word| word.len() > 3);
        let is_in_title = words.any(|word| wanted.split('-').any(|part| part == word));
        let names = experiment.topics.iter().chain([&experiment.name]);
        let similarities = names.map(|name| strsim::jaro_winkler(&wanted, name));
        similarities.fold(if is_in_title { ALIKE } else { 0.0 }, f64::max)
    };
    let ranked = experiments().map(|it| (alike(it), it.name));
    let meant = ranked.filter(|(alike, _)| *alike >= ALIKE).max_by(|a, b| a.0.total_cmp(&b.0));
    let hint = match meant {
        Some((_, meant)) => format!("did you mean {meant}?"),
        None => format!(
            "expected one of {}",
            Vec::from_iter(experiments().map(|it| it.name)).join(", ")
        ),
    };
    Err(format!("unknown experiment {name:?}; {hint}"))
}

fn settings(args: &LabArgs) -> Settings {
    let us = |time: Option<Time>| time.map(|Time(us)| us);
    Settings {
        seed: args.seed.unwrap_or(1),
        nodes: args.nodes,
        cut: args.cut.iter().map(|Group(nodes)| nodes.clone()).collect(),
        slow: args.slow.clone().map(|Group(nodes)| nodes).unwrap_or_default(),
        lasts: us(args.lasts),
        latency: us(args.latency),
        sync: us(args.sync),
        consensus: args.consensus.map(Consensus::rule),
        shards: args.shards,
        stale: us(args.stale),
        percent: args.percent,
    }
}

/// The options that repeat this run.
fn options(args: &LabArgs) -> String {
    let mut options: Vec<String> = Vec::new();
    options.extend(args.seed.map(|seed| format!("--seed {seed}")));
    options.extend(args.nodes.map(|nodes| format!("--nodes {nodes}")));
    options.extend(args.shards.map(|shards| format!("--shards {shards}")));
    options.extend(args.cut.iter().map(|group| format!("--cut {group}")));
    options.extend(args.slow.iter().map(|group| format!("--slow {group}")));
    options.extend(args.lasts.map(|time| format!("--for {time}")));
    options.extend(args.latency.map(|time| format!("--latency {time}")));
    options.extend(args.sync.map(|time| format!("--sync {time}")));
    options.extend(args.stale.map(|time| format!("--stale {time}")));
    options.extend(args.percent.map(|percent| format!("--percent {percent}")));
    options.extend(args.consensus.map(|it| format!("--consensus {}", name_of(it.rule()))));
    options.join(" ")
}

fn group(text: &str) -> Result<Group, String> {
    text.split(',').map(str::parse).collect::<Result<_, _>>().map(Group)
}

pub(crate) fn time(text: &str) -> Result<Time, String> {
    let us = quorate_base::units::duration_us(text);
    us.map(Time).map_err(|why| format!("write a time with its unit; {why}"))
}

impl std::fmt::Display for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.iter().map(Who::to_string).collect::<Vec<_>>().join(","))
    }
}

impl std::fmt::Display for Time {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 as f64 {
            us @ ..1e6 => write!(f, "{}ms", us / 1e3),
            us => write!(f, "{}s", us / 1e6),
        }
    }
}
