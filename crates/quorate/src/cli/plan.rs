//! The options of `quorate plan`. The planner parses the values of needs, as it does in a file.

use clap::Args;
use quorate_client::args::Secured;
use std::path::PathBuf;

const ABOUT: &str = "\
Do you need a cluster at all, and which? State your needs. The verdict is \"One node is enough\" \
unless one of them rules that out. It comes with the smallest topology, its downtime, latency \
and cost, and the commands that build it.";

const HELP: &str = "\
Examples:
  quorate plan --users frankfurt --reads 5k --data 20gb --downtime 99.9%
  quorate plan --users frankfurt --downtime 99.99% --loss 0 --prove
  quorate plan --users paris,tokyo --read-within 5ms --stale 2s
  quorate plan --users paris,tokyo --write-within 5ms --merge
  quorate plan --writes 50k --measure       # for machines like this one
  quorate plan shop.toml --html plan.html   # several spaces
  quorate plan --at host1:6379              # judge a running cluster

See docs/planning.md for the file, the regions and the method.

Exit code: 0 the needs are met, 1 they are not or the check failed, 2 invalid input.";

/// The options of `quorate plan`.
#[derive(Debug, Args)]
#[command(long_about = ABOUT, after_help = HELP)]
pub(crate) struct PlanArgs {
    /// TOML file with needs, several spaces, given nodes or other assumptions
    pub(crate) file: Option<PathBuf>,
    /// Judge the running cluster of these nodes. To log in, set QUORATE_PASSWORD
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) at: Vec<String>,
    /// Build the plan in the simulator, and compare its measurements with the predictions
    #[arg(long, conflicts_with = "at")]
    pub(crate) prove: bool,
    /// Measure the CPU time of requests on this machine for a minute, and plan with that
    #[arg(long, conflicts_with = "at")]
    pub(crate) measure: bool,
    /// Replace an assumption, such as prices.core=20; repeat for more
    #[arg(long, value_name = "NAME=VALUE")]
    pub(crate) assume: Vec<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Also write the plan as one self-contained page
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) needs: NeedArgs,
    #[command(flatten)]
    pub(crate) secured: Secured,
}

/// The needs of one space.
#[derive(Debug, Args)]
#[command(next_help_heading = "Needs")]
pub(crate) struct NeedArgs {
    /// Regions where the application runs: cities such as frankfurt, or cloud regions
    #[arg(long, value_name = "REGION,...")]
    users: Vec<String>,
    /// Reads per second at the peak [default: 1k]
    #[arg(long, value_name = "RATE")]
    reads: Option<String>,
    /// Writes per second at the peak [default: 100]
    #[arg(long, value_name = "RATE")]
    writes: Option<String>,
    /// Size of the data [default: 1gb]
    #[arg(long, value_name = "SIZE")]
    data: Option<String>,
    /// Size of a typical value [default: 200]
    #[arg(long, value_name = "SIZE")]
    value_size: Option<String>,
    /// Tolerable downtime per year, such as 4h, or an availability, such as 99.95%
    #[arg(long, value_name = "TIME", visible_alias = "availability")]
    downtime: Option<String>,
    /// Tolerable loss of acknowledged writes when a machine is destroyed, such as 0 or 10s
    #[arg(long, value_name = "TIME", visible_alias = "rpo")]
    loss: Option<String>,
    /// What may fail without stopping the service: node, zone or region
    #[arg(long, value_name = "FAILURE")]
    survive: Option<String>,
    /// Tolerable mean read latency in each region of users, such as 5ms
    #[arg(long, value_name = "TIME")]
    read_within: Option<String>,
    /// Tolerable mean write latency in each region of users
    #[arg(long, value_name = "TIME")]
    write_within: Option<String>,
    /// The only regions or countries where the data may be, or eu
    #[arg(long, value_name = "REGION,...")]
    only_in: Vec<String>,
    /// Tolerable age of what reads return, such as 5s
    #[arg(long, value_name = "TIME")]
    stale: Option<String>,
    /// What all the keys begin with
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Concurrent writes may be merged, and reads may be stale
    #[arg(long)]
    merge: bool,
    /// A node may lie
    #[arg(long)]
    distrust: bool,
}

impl NeedArgs {
    /// Returns the name and value of each given flag.
    pub(crate) fn given(&self) -> Vec<(String, String)> {
        let list = |items: &[String]| (!items.is_empty()).then(|| items.join(","));
        let switch = |is_on: bool| is_on.then(|| "true".into());
        let all = [
            ("users", list(&self.users)),
            ("reads", self.reads.clone()),
            ("writes", self.writes.clone()),
            ("data", self.data.clone()),
            ("value-size", self.value_size.clone()),
            ("downtime", self.downtime.clone()),
            ("loss", self.loss.clone()),
            ("survive", self.survive.clone()),
            ("read-within", self.read_within.clone()),
            ("write-within", self.write_within.clone()),
            ("only-in", list(&self.only_in)),
            ("stale", self.stale.clone()),
            ("prefix", self.prefix.clone()),
            ("merge", switch(self.merge)),
            ("distrust", switch(self.distrust)),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name.into(), value?))).collect()
    }
}
