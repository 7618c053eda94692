//! The command line.

mod backup;
pub(crate) mod byzantine;
mod completions;
mod help;
mod plan;
mod read;
#[cfg(test)]
mod reference;
mod restore;
mod sim;
#[cfg(test)]
mod spellings;

pub(crate) use backup::{BackupArgs, BackupVerb};
pub(crate) use completions::completions;
pub(crate) use plan::PlanArgs;
pub(crate) use restore::RestoreArgs;
pub(crate) use sim::SimArgs;

use byzantine::{ByzantineVerb, MemberOptions, NewConsistency};
use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_client::args::{
    At, Consensus, Consistency, Durability, SplitTransactions, UnsafeCommands, regions_flag,
    seconds_flag, size_flag,
};
use quorate_client::import::ImportArgs;
use quorate_cluster::locality::{Leaders, parse_readers, parse_stale};
use quorate_server::{DrillArgs, ServeArgs, eviction_flag};

const HELP: &str = "\
Try it:
  quorate serve &
  quorate cli set greeting hello
  quorate cli get greeting

To require a password, use `quorate serve --requirepass-file FILE`. Subcommands that connect to \
a node read the password from QUORATE_PASSWORD.";

/// A distributed key-value database that speaks the Redis protocol.
///
/// `quorate serve` starts a node with nothing to configure: any Redis client can use it, and no
/// write is acknowledged before it is on disk.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = env!("VERSION_WITH_COMMIT"), arg_required_else_help = true)]
#[command(
    after_help = HELP
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The subcommand has no JSON format of its own, and prints the common one.
    #[arg(skip)]
    pub(crate) wants_json: bool,
}

fn json_flag() -> clap::Arg {
    clap::Arg::new("json")
        .long("json")
        .global(true)
        .action(clap::ArgAction::SetTrue)
        .help("Print JSON")
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a node and serve Redis clients
    Serve(Box<ServeArgs>),
    /// Run a Redis command, or open a shell
    Cli(crate::shell::ShellArgs),
    /// Start three nodes on this machine, with the dashboard
    Dev(crate::dev::DevArgs),
    /// Try five nodes in three regions, and break them in the browser
    Demo(quorate_demo::DemoArgs),
    /// Recommend a topology, or judge a running one
    Plan(PlanArgs),
    /// Show health, leaders, replicas and load
    Status(StatusArgs),
    /// Watch the nodes live
    Top(TopArgs),
    /// Create and configure a cluster, and issue join tokens
    #[command(arg = json_flag())]
    Cluster(ClusterArgs),
    /// List, drain and remove nodes
    #[command(arg = json_flag())]
    Node(NodeArgs),
    /// Recover from the permanent loss of nodes
    #[command(arg = json_flag())]
    Recover(RecoverArgs),
    /// Verify a stopped node's data directory, and salvage what is intact
    Check(quorate_server::CheckArgs),
    /// Turn copied data directories into a separate test cluster
    #[command(arg = json_flag())]
    Drill(DrillArgs),
    /// Create, alter, list and drop spaces
    #[command(arg = json_flag())]
    Space(SpaceArgs),
    /// Show where strict spaces keep their data, and prove it to an auditor
    #[command(arg = json_flag())]
    Residency(crate::residency::ResidencyArgs),
    /// Import an RDB file from Redis, Valkey or KeyDB
    #[command(arg = json_flag())]
    Import(ImportArgs),
    /// Back up a running node or cluster
    #[command(arg = json_flag())]
    Backup(BackupArgs),
    /// Restore a backup, or selected keys from it
    #[command(arg = json_flag())]
    Restore(RestoreArgs),
    /// Test a simulated cluster under injected faults
    #[command(arg = json_flag())]
    Sim(SimArgs),
    /// Watch the classic problems of distributed systems happen, step by step
    #[command(arg = json_flag())]
    Lab(crate::lab::LabArgs),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
}

const STATUS_HELP: &str = "\
Queries one node, which collects the statuses of all the others. The output starts \
with the overall health and advice for each problem.

Examples:
  quorate status                             # the cluster of 127.0.0.1:6379
  quorate status --at host1:6379,host2:6379  # use the first node that answers
  quorate status --shards                    # each shard's leader, term and lag
  quorate status --wait 5m                   # in scripts: wait until it is healthy
  quorate status --json | jq .health         # see docs/monitoring.md

Exit code: 0 healthy, 1 unhealthy or unreachable, 2 invalid options.

Colours are off if the output is not a terminal or NO_COLOR is set.";

/// The options of `quorate status`.
#[derive(Debug, Args)]
#[command(after_help = STATUS_HELP)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) at: At,
    /// List every shard
    #[arg(long)]
    pub(crate) shards: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Wait until the cluster is healthy, for at most this long (10m without a value)
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "10m", value_parser = quorate_client::args::seconds_flag)]
    pub(crate) wait: Option<u64>,
}

const TOP_HELP: &str = "\
Press q or Esc to quit, and s to sort the shards by load, keys, memory or lag.

Rates cover the last second, and latencies the last five to ten seconds.";

/// The options of `quorate top`.
#[derive(Debug, Args)]
#[command(after_help = TOP_HELP)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    pub(crate) at: At,
}

const CLUSTER_HELP: &str = "\
To create a cluster:
  quorate serve                          # on the first machine
  quorate cluster token                  # same machine: prints the next command
  quorate serve --join ... --token ...   # on every other machine

The first node keeps its data and its client connections.";

/// The options of `quorate cluster`.
#[derive(Debug, Args)]
#[command(after_help = CLUSTER_HELP)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    pub(crate) at: At,
    #[command(subcommand)]
    pub(crate) verb: ClusterVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Print a join command with a new token; turns a standalone node into a cluster
    Token {
        /// Lifetime of the token: seconds, or a duration such as 30m or 7d
        #[arg(long, value_name = "TIME", default_value_t = 3_600, value_parser = seconds_flag)]
        expires: u64,
        /// Admit only nodes with this --region
        #[arg(long, value_name = "NAME", value_parser = quorate_cluster::regions::parse_one)]
        region: Option<String>,
    },
    /// Turn a standalone node into a one-node cluster
    Init {
        /// Cluster name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
    },
    /// Alias of `quorate status`
    Status {
        /// List every shard
        #[arg(long)]
        shards: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Explain a shard's placement and its next planned change
    Explain {
        /// Shard number, from `quorate status --shards`
        shard: u32,
    },
    /// Replace the certificate authority, invalidating its old key and all join tokens
    RotateCa(RotateCaArgs),
    /// Change when the cluster replaces replicas and splits shards
    Set {
        /// Setting to change
        setting: ClusterSetting,
        /// A duration such as 5m, a size such as 1gb, or requests per second; the shard settings
        /// also accept `default` and `off`
        value: String,
    },
}

/// The options of `quorate cluster rotate-ca`.
#[derive(Debug, clap::Args)]
pub(crate) struct RotateCaArgs {
    /// How long to wait: seconds, or a duration such as 5m. A started rotation continues afterwards
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = seconds_flag)]
    pub(crate) timeout: u64,
    /// With --members: confirm that the cluster secret is new or has not leaked, so that it may go on admitting nodes
    #[arg(long)]
    pub(crate) keep_secret: bool,
}

/// What `quorate cluster set` changes.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ClusterSetting {
    /// How long a node may be down before its replicas are replaced
    RepairAfter,
    /// Size above which a shard is split
    ShardSize,
    /// Requests per second above which a shard is split; by default its worker's time decides
    ShardLoad,
}

const NODE_HELP: &str = "\
To replace a machine:
  quorate cluster token           # run its output on the new machine
  quorate node drain OLD --wait   # move the old node's replicas away
  quorate node remove OLD         # stop it; then delete its data directory

These steps also work if the old node is dead. However, a dead node \
with replicas of eventual spaces cannot be drained: remove it with `quorate recover`.";

/// The options of `quorate node`.
#[derive(Debug, Args)]
#[command(after_help = NODE_HELP)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    pub(crate) at: At,
    #[command(subcommand)]
    pub(crate) verb: NodeVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeVerb {
    /// List the nodes with their locations and replica counts
    List,
    /// Move a node's replicas to other nodes; it keeps serving clients
    Drain {
        /// Node name or number
        node: String,
        /// Show progress until the node is empty
        #[arg(long)]
        wait: bool,
    },
    /// Let a node hold data again
    Undrain {
        /// Node name or number
        node: String,
    },
    /// Remove a drained or permanently lost node, and stop its process
    Remove {
        /// Node name or number
        node: String,
    },
}

const RECOVER_ABOUT: &str = "\
Recover shards that have permanently lost a majority of their replicas. Queries the surviving \
nodes, reports what will be lost, and asks for confirmation.

If you can restart a failed node or move its disk to another machine, do that instead: it loses \
no data.";

const RECOVER_HELP: &str = "\
Nodes that do not answer are removed and can never rejoin with their old data. A strong shard \
without a majority continues from its newest surviving replica. An eventual shard loses the \
writes that only the removed nodes had. A shard with no surviving replica restarts empty. A \
shard that could only continue outside its space's regions stays down unless you pass --force.

The cluster then replaces the missing replicas. See docs/recovery.md.

Examples:
  quorate recover --at host1:6379         # show the plan and ask
  quorate recover --at host1:6379 --yes   # do not ask";

/// The options of `quorate recover`.
#[derive(Debug, Args)]
#[command(long_about = RECOVER_ABOUT, after_help = RECOVER_HELP)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    pub(crate) at: At,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Start shards outside their space's regions if necessary, unless it is strict
    #[arg(long)]
    pub(crate) force: bool,
}

const SPACE_HELP: &str = "\
Examples:
  quorate space list
  quorate space create carts --prefix cart: --replicas 5
  quorate space create people --prefix user: --regions eu-west,eu-north
  quorate space create likes --prefix like: --consistency eventual
  quorate space alter carts --replicas 3
  quorate space drop carts --keep   # move its keys to the parent space

Existing keys stay available while they migrate. See docs/spaces.md.";

/// The options of `quorate space`.
#[derive(Debug, Args)]
#[command(after_help = SPACE_HELP)]
pub(crate) struct SpaceArgs {
    #[command(flatten)]
    pub(crate) at: At,
    #[command(subcommand)]
    pub(crate) verb: SpaceVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SpaceVerb {
    /// List the spaces and their settings
    List,
    /// Show a space and its shards
    Show {
        /// Space name
        name: String,
    },
    /// Create a space for the keys with a prefix
    Create {
        /// Space name
        name: String,
        /// Key prefix; a key belongs to the space with the longest matching prefix
        #[arg(long)]
        prefix: String,
        /// Initial and minimum number of shards [default: 1; 4 if eventual, or if splits are off]
        #[arg(long, value_name = "N")]
        shards: Option<u32>,
        /// Consistency model; cannot be altered later [default: that of the parent space]
        #[arg(long, value_enum)]
        consistency: Option<NewConsistency>,
        #[command(flatten)]
        options: SpaceOptions,
        #[command(flatten)]
        members: MemberOptions,
    },
    /// Change a space's settings
    Alter {
        /// Space name
        name: String,
        /// Minimum number of shards, up to the current number; small shards merge down to it
        #[arg(long, value_name = "N")]
        shards: Option<u32>,
        #[command(flatten)]
        options: SpaceOptions,
    },
    /// Drop a space; needs --keep or --delete if it has keys
    Drop {
        /// Space name
        name: String,
        /// Move its keys to the parent space
        #[arg(long, conflicts_with = "delete")]
        keep: bool,
        /// Confirm the parent space's consistency; required if it differs
        #[arg(
            long = "as",
            value_enum,
            value_name = "CONSISTENCY",
            requires = "keep",
            conflicts_with = "delete"
        )]
        kept_as: Option<Consistency>,
        /// Delete its keys
        #[arg(long)]
        delete: bool,
        /// Confirm that the keys of a strict space may leave its regions
        #[arg(long, conflicts_with = "delete")]
        release: bool,
    },
    /// Undo a drop that a key blocks, because the parent space is eventual
    Undrop {
        /// Space name
        name: String,
        /// Confirm that its keys may leave the regions of a strict parent space
        #[arg(long)]
        release: bool,
    },
    #[command(flatten)]
    Byzantine(ByzantineVerb),
}

/// The settings of a space that can be altered.
#[derive(Debug, Args)]
pub(crate) struct SpaceOptions {
    /// Number of replicas per shard
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u8>,
    /// Whether a write is on disk before it is acknowledged
    #[arg(long, value_enum)]
    pub(crate) durability: Option<Durability>,
    /// Size limit, such as 512mb; 0 for none
    #[arg(long, value_name = "SIZE", value_parser = size_flag)]
    pub(crate) max_size: Option<u64>,
    /// Eviction policy at the size limit: a Redis `maxmemory-policy` such as allkeys-lru
    #[arg(long, value_name = "POLICY", value_parser = eviction_flag)]
    pub(crate) eviction: Option<String>,
    /// Leader election rule; `paxos` also tolerates partial partitions
    #[arg(long, value_enum)]
    pub(crate) consensus: Option<Consensus>,
    /// Comma-separated regions that may store its keys, or `any`
    #[arg(long, value_name = "REGION,...", value_parser = regions_flag)]
    pub(crate) regions: Option<String>,
    /// Whether an eventual space executes commands that need agreement, such as SET NX and LPOP
    #[arg(long, value_enum)]
    pub(crate) unsafe_commands: Option<UnsafeCommands>,
    /// Whether an eventual space executes a transaction over several shards, shard by shard
    #[arg(long, value_enum)]
    pub(crate) split_transactions: Option<SplitTransactions>,
    /// Where its shards are led: a region, `follow` (where requests come from) or `any`
    #[arg(long, value_name = "REGION", value_parser = Leaders::parse)]
    pub(crate) leaders: Option<Leaders>,
    /// Comma-separated regions of its voting replicas, or `any`
    #[arg(long, value_name = "REGION,...", value_parser = regions_flag)]
    pub(crate) voters: Option<String>,
    /// Comma-separated regions that get a non-voting replica of each shard, or `none`
    #[arg(long, value_name = "REGION,...", value_parser = readers_flag)]
    pub(crate) readers: Option<String>,
    /// Staleness bound for reads from the nearest replica, such as 2s, or `off`
    #[arg(long, value_name = "DURATION", value_parser = stale_flag)]
    pub(crate) stale: Option<String>,
    /// Connections that --stale applies to: those that sent READONLY, or all
    #[arg(long, value_name = "CONNECTIONS", value_parser = ["readonly", "all"], ignore_case = true)]
    pub(crate) stale_for: Option<String>,
    /// Let no key or value reach a node outside --regions; returns once that is enforced
    #[arg(long)]
    pub(crate) strict: bool,
    /// Lift --strict; needs --release
    #[arg(long, conflicts_with = "strict")]
    pub(crate) no_strict: bool,
    /// Confirm that the keys of a strict space may leave its regions
    #[arg(long)]
    pub(crate) release: bool,
    /// Do not wait until the space has its replicas, and its regions are enforced
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Confirm that a * in the prefix is part of the key names; a prefix is never a pattern
    #[arg(long)]
    pub(crate) literal_prefix: bool,
}

fn readers_flag(text: &str) -> Result<String, &'static str> {
    parse_readers(text).map(|_| text.to_owned())
}

fn stale_flag(text: &str) -> Result<String, &'static str> {
    parse_stale(text).map(|_| text.to_owned())
}
