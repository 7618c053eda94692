//! The options of `quorate sim`.

use clap::Args;
use quorate_base::units::{self, DurationError};
use quorate_client::args::{Consensus, seconds_flag};
use std::path::PathBuf;

/// The longest that the faults of a seed may last.
const FAULT_SECONDS_MAX: u64 = 3_600;

const SIM_ABOUT: &str = "\
Run the real node code with simulated time, network and disks. A seed determines every fault, so \
the same seed always gives the same run.

Clients read and write through every node while faults are injected. Each run checks that \
operations are linearizable, no acknowledged write is lost, nothing executes twice, logs agree, \
replicas converge, and every request is answered once the faults stop.";

const SIM_HELP: &str = "\
Faults: crash (killed processes, power loss), pause (like SIGSTOP), partition (full, partial, \
one-way, flapping), network (lost, duplicated, reordered, corrupt or delayed packets), clock \
(jumps, drift), loop (slow event loops), disk (stalls, slow syncs, full, failing), rot (bit \
flips, read errors), sleep (suspended machines and clocks), targeted (sequences aimed \
at the protocols' weak points), partial (nodes connected only through one node). Each seed picks \
some of the allowed faults; `--faults none` disables them all.

Loads: registers, counters, lists, sets, transfers, spans (transfers between shards), together \
(scripts over two shards), expiry, queues, waits (queues in several shards), groups (stream \
consumers), scans (SCAN during writes), mixed, outcomes, blobs (values of several MiB), backups \
(each is restored), equivalence (any command on a growing cluster, compared with a standalone \
node), stale (reads with bounded staleness), residency (marked data under changing \
rules, on 6 or 7 nodes), jobs (stored and queued in one pipeline), cold (scripts and KEYS on disk), \
feeds (reads of several big streams), departures (consumers that time out or leave), undos \
(blocked moves into eventual spaces are undone), deadlines (keys that expire together), \
libraries (concurrent FUNCTION LOAD), pipelines (concurrent pipelines, compared with one \
sequential server).

Examples:
  quorate sim                                        # 100 seeds, all faults
  quorate sim --nodes 5 --seeds 1000 --faults partition,crash,disk --minutes 10
  quorate sim --nodes 3 --load transfers --seeds 500
  quorate sim --seed 2000 --html run.html            # draw a space-time diagram
  quorate sim --seed 2000 --html run.html --at 3.5   # start it at second 3.5

Exit code: 0 all checks passed, 1 a check failed, 2 invalid options or the diagram of a passing \
run cannot be written.";

/// The options of `quorate sim`.
#[derive(Debug, Args)]
#[command(long_about = SIM_ABOUT, after_help = SIM_HELP)]
pub(crate) struct SimArgs {
    /// Number of nodes, 1 to 7 [default: chosen by the seed]
    #[arg(long)]
    pub(crate) nodes: Option<usize>,
    /// How many seeds to run
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    pub(crate) from: u64,
    /// Run this seed only
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    pub(crate) seed: Option<u64>,
    /// Start with one node, then add, drain and remove nodes. Some seeds add a gateway, shared
    /// zones, or the permanent loss of most nodes
    #[arg(long)]
    pub(crate) grow: bool,
    /// Like --grow, and also split and merge shards, and create and drop spaces
    #[arg(long)]
    pub(crate) reshape: bool,
    /// Like --grow, with the keys in an eventual space, to which --shards applies
    #[arg(long)]
    pub(crate) eventual: bool,
    /// Put the keys in a byzantine space, whose replicas lie, have corrupt memory, and are replaced
    #[arg(long)]
    pub(crate) byzantine: bool,
    /// Start clones of nodes alongside the originals, as when testing a backup
    #[arg(long)]
    pub(crate) copies: bool,
    /// Put regions up to 200 ms apart one way, on narrow links that lose packets
    #[arg(long)]
    pub(crate) far: bool,
    /// Let a few writes fill a turn and the journal's queue
    #[arg(long)]
    pub(crate) short_turns: bool,
    /// Comma-separated faults to allow [default: all]
    #[arg(long, value_delimiter = ',')]
    pub(crate) faults: Option<Vec<String>>,
    /// Start no new seed after this many minutes, or a duration such as 1h30m
    #[arg(long, value_parser = minutes)]
    pub(crate) minutes: Option<f64>,
    /// Simulated seconds of faults per seed
    #[arg(long, default_value_t = 20, value_parser = fault_seconds)]
    pub(crate) seconds: u64,
    /// Leader election rule [default: chosen by the seed]
    #[arg(long, value_enum)]
    pub(crate) consensus: Option<Consensus>,
    /// Client workload [default: chosen by the seed]
    #[arg(long)]
    pub(crate) load: Option<String>,
    /// Workers per node [default: chosen by the seed]
    #[arg(long)]
    pub(crate) workers: Option<u16>,
    /// Number of shards, 1 to 1000 [default: chosen by the seed]
    #[arg(long)]
    pub(crate) shards: Option<u32>,
    /// Seeds to run in parallel [default: the number of cores]
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
    /// Report a failure with all its faults; do not search for the fewest that cause it
    #[arg(long)]
    pub(crate) no_shrink: bool,
    /// File for the space-time diagram of the --seed run, or of a failure [default:
    /// quorate-sim-SEED.html on failure]
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Second at which the diagram of a passing run starts [default: its last fault]
    #[arg(long, value_name = "SECONDS", requires_all = ["html", "seed"], value_parser = seconds)]
    pub(crate) at: Option<f64>,
    /// Print a command for each valid combination of modes and load, and run nothing
    #[arg(long, exclusive = true)]
    pub(crate) list_modes: bool,
}

fn fault_seconds(text: &str) -> Result<u64, String> {
    let seconds = Some(seconds_flag(text)?).filter(|it| (1..=FAULT_SECONDS_MAX).contains(it));
    seconds.ok_or_else(|| format!("expected 1 to {FAULT_SECONDS_MAX} seconds"))
}

fn minutes(text: &str) -> Result<f64, String> {
    number_or_duration(text, 60e6).map_err(|why| why.to_string())
}

fn seconds(text: &str) -> Result<f64, String> {
    number_or_duration(text, 1e6).map_err(|why| why.to_string())
}

/// A bare number as it is, or a duration in units of `unit_us`.
fn number_or_duration(text: &str, unit_us: f64) -> Result<f64, DurationError> {
    text.trim().parse().or_else(|_| Ok(units::duration_us(text)? as f64 / unit_us))
}
