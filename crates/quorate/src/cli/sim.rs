//! What `quorate sim` takes.

use clap::Args;
use quorate_base::units::{self, DurationError};
use quorate_client::args::{Consensus, seconds_flag};
use std::path::PathBuf;

/// The longest that the faults of a seed may last.
const FAULT_SECONDS_MAX: u64 = 3_600;

const SIM_ABOUT: &str = "\
Runs clusters of the real node code in a simulated world: time, network and disks are simulated, and
one number, the seed, decides everything that goes wrong. The same seed always gives the same run.

While faults happen, clients read and write through every node. In the end these promises are
checked: reads and writes are linearizable, nothing acknowledged is lost, nothing is executed twice,
no two nodes disagree on an entry of a log, all replicas are equal, and once the faults have stopped
everything is answered.";

const SIM_HELP: &str = "\
Faults: crash (processes are killed, machines lose power), pause (as SIGSTOP), partition (full,
partial, one way, flapping), network (packets lost, doubled, reordered, damaged, late), clock (jumps,
drift), loop (slow event loops), disk (stalls, slow syncs, full, failing), rot (flipped bits on a
minority of the nodes), sleep (machines stand still, and clocks with them), targeted (several of these
in a row, where the protocols are weakest), partial (the nodes reach each other only through one). Each
seed takes some of those allowed; `--faults none` is a world in order.

Loads: registers, counters, lists, sets, transfers, spans (transfers between shards), together
(scripts over two shards), expiry, queues, waits (queues in several shards), groups (consumers of
streams), scans (SCAN while others write), mixed, outcomes, blobs (values of several MiB), backups (each
is restored), equivalence (any command, compared with a standalone node; the cluster grows).

Examples:
  quorate sim                                          100 seeds of all shapes and faults
  quorate sim --nodes 5 --seeds 1000 --faults partition,crash,disk --minutes 10
  quorate sim --nodes 3 --load transfers --seeds 500
  quorate sim --seed 2000 --html run.html              one seed again, as a space-time diagram
  quorate sim --seed 2000 --html run.html --at 3.5     … of what happens from second 3.5 on

Exit code: 0 all promises were kept, 1 one was broken, 2 the options are invalid or the diagram
of a sound run cannot be written.";

/// What `quorate sim` takes.
#[derive(Debug, Args)]
#[command(long_about = SIM_ABOUT, after_long_help = SIM_HELP)]
pub(crate) struct SimArgs {
    /// Nodes of the cluster, 1 to 7; each seed draws if it is not given
    #[arg(long)]
    pub(crate) nodes: Option<usize>,
    /// How many seeds to run
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// The first of them
    #[arg(long, default_value_t = 0)]
    pub(crate) from: u64,
    /// Run this seed only
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    pub(crate) seed: Option<u64>,
    /// Begin with one node; others join while it runs, are emptied, and leave. Some seeds have a
    /// gateway, zones that nodes share, older nodes that are upgraded one after the other, or lose most
    /// of their nodes for good in the end
    #[arg(long)]
    pub(crate) grow: bool,
    /// The same, and shards are split and merged, also by themselves, and spaces come and go
    #[arg(long)]
    pub(crate) reshape: bool,
    /// As --grow, with the clients' keys in an eventual space; --shards are those of that space
    #[arg(long, conflicts_with = "copies")]
    pub(crate) eventual: bool,
    /// Start copies of nodes beside them, as somebody does who tries out a backup
    #[arg(long, conflicts_with_all = ["grow", "reshape"])]
    pub(crate) copies: bool,
    /// Which faults may happen, separated by commas; all if it is not given
    #[arg(long, value_delimiter = ',')]
    pub(crate) faults: Option<Vec<String>>,
    /// Begin no further seed after this many minutes, or after a duration such as 1h30m
    #[arg(long, value_parser = minutes)]
    pub(crate) minutes: Option<f64>,
    /// Simulated seconds with faults of each seed
    #[arg(long, default_value_t = 20, value_parser = fault_seconds)]
    pub(crate) seconds: u64,
    /// How shards elect their leaders; each seed draws if it is not given
    #[arg(long, value_enum)]
    pub(crate) consensus: Option<Consensus>,
    /// What clients do; each seed draws if it is not given
    #[arg(long)]
    pub(crate) load: Option<String>,
    /// Workers of each node; each seed draws if it is not given
    #[arg(long)]
    pub(crate) workers: Option<u16>,
    /// Shards, 1 to 1000; each seed draws if it is not given
    #[arg(long)]
    pub(crate) shards: Option<u32>,
    /// Seeds run side by side; as many as there are cores if it is not given
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
    /// Report a failure with all its faults; do not search for the fewest that cause it
    #[arg(long)]
    pub(crate) no_shrink: bool,
    /// Where to write a space-time diagram: with --seed of that run, otherwise of a failure
    /// [default: a failure goes to quorate-sim-SEED.html]
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// From which second on to draw a run that keeps its promises [default: its last fault]
    #[arg(long, value_name = "SECONDS", requires_all = ["html", "seed"], value_parser = seconds)]
    pub(crate) at: Option<f64>,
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
