//! The command line.

mod backup;
mod read;
mod restore;
mod sim;
#[cfg(test)]
mod spellings;

pub(crate) use backup::{BackupArgs, BackupVerb};
pub(crate) use restore::RestoreArgs;
pub(crate) use sim::SimArgs;

use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_client::args::{
    At, Consensus, Consistency, Durability, SplitTransactions, UnsafeCommands, regions_flag,
    seconds_flag, size_flag,
};
use quorate_server::{DrillArgs, ServeArgs, eviction_flag};
use std::path::PathBuf;

/// A durable key-value database that speaks the Redis protocol.
///
/// `quorate serve` starts a node with nothing to configure: any Redis client can use it, and no
/// write is acknowledged before it is on disk.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = env!("VERSION_WITH_COMMIT"), arg_required_else_help = true)]
#[command(
    after_help = "Try it:\n  quorate serve &\n  redis-cli set greeting hello\n  redis-cli get greeting\n\n\
                  `quorate serve --requirepass-file FILE` makes a node ask for a password. Commands that talk to\n\
                  such a node read the password from QUORATE_PASSWORD."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is one of it in a process")]
pub(crate) enum Command {
    /// Start a node and serve Redis clients
    Serve(ServeArgs),
    /// Try five nodes in three regions, and break them in the browser
    Demo(quorate_demo::DemoArgs),
    /// Say how the nodes are: health, leaders, copies, load
    Status(StatusArgs),
    /// Watch the nodes, refreshed each second
    Top(TopArgs),
    /// Let other machines join, and see why data is where it is
    Cluster(ClusterArgs),
    /// List the nodes; empty one, use it again, or forget it
    Node(NodeArgs),
    /// Go on without nodes that are gone for good
    Recover(RecoverArgs),
    /// Have copies of a cluster run beside it, as to try out a backup
    Drill(DrillArgs),
    /// Give keys with a prefix a promise of their own, while the cluster runs
    Space(SpaceArgs),
    /// Take over the keys of an RDB file, as Redis, Valkey and KeyDB write them
    Import(ImportArgs),
    /// Copy a node or cluster while it serves
    Backup(BackupArgs),
    /// Start anew from a backup, or get some keys back from one
    Restore(RestoreArgs),
    /// Find out in simulation whether a cluster survives
    Sim(SimArgs),
    /// Watch the classic problems of distributed systems happen, step by step
    Lab(crate::lab::LabArgs),
}

const STATUS_HELP: &str = "\
Asks one node, and then all others that it knows of, each where its clients connect. The first line
says whether all is well, and if not, what to do.

Examples:
  quorate status                                 the node at 127.0.0.1:6379 and its cluster
  quorate status --at host1:6379,host2:6379      the first of these that answers, and its cluster
  quorate status --shards                        every shard: leader, term, what its copies lack
  quorate status --json | jq .health             for programs; docs/monitoring.md has the shape

Exit code: 0 all is well, 1 it is not or no node answers, 2 the options are invalid.

Colours are left out where the output is no terminal, and where NO_COLOR is set.";

/// What `quorate status` takes.
#[derive(Debug, Args)]
#[command(after_help = STATUS_HELP)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) at: At,
    /// List every shard
    #[arg(long)]
    pub(crate) shards: bool,
    /// As JSON
    #[arg(long)]
    pub(crate) json: bool,
}

const TOP_HELP: &str = "\
Keys: q or Esc ends, s sorts the shards by load, keys, memory or lag.

Rates are those of the last second; latencies those of the last five to ten.";

/// What `quorate top` takes.
#[derive(Debug, Args)]
#[command(after_help = TOP_HELP)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    pub(crate) at: At,
}

const CLUSTER_HELP: &str = "\
A cluster in three commands:

  quorate serve                      on the first machine
  quorate cluster token              there, too: prints the third
  quorate serve --join ... --token ...   on each other machine

The first node keeps its data and its clients while it becomes one of a cluster.";

/// What `quorate cluster` takes.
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
    /// Print the command that lets other machines join; a node that stands alone becomes the first
    /// of a cluster
    Token {
        /// How long others may join with it: seconds, or a duration such as 30m or 7d
        #[arg(long, value_name = "TIME", default_value_t = 3_600, value_parser = seconds_flag)]
        expires: u64,
    },
    /// Make a node that stands alone the first of a cluster
    Init {
        /// What the cluster is called
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
    },
    /// Say how the nodes are, as `quorate status` does
    Status,
    /// Say why a shard is where it is, and what is to happen next
    Explain {
        /// Its number, as `quorate status --shards` lists them
        shard: u32,
    },
    /// Replace the certificate authority, so that its old key and old join tokens admit nobody
    RotateCa(RotateCaArgs),
    /// Change when the cluster replaces replicas and splits shards
    Set {
        /// What to change
        setting: ClusterSetting,
        /// A duration such as 5m, a size such as 1gb, or requests a second; `default` or `off` for a shard's
        value: String,
    },
}

/// What `quorate cluster rotate-ca` takes.
#[derive(Debug, clap::Args)]
pub(crate) struct RotateCaArgs {
    /// How long to wait for the nodes, in seconds or such as 5m; a rotation that has started continues afterwards
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = seconds_flag)]
    pub(crate) timeout: u64,
}

/// What `quorate cluster set` changes.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ClusterSetting {
    /// How long a node may be away until its replicas are copied to others
    RepairAfter,
    /// A shard that has more data is split
    ShardSize,
    /// A shard that gets more requests a second is split
    ShardLoad,
}

const NODE_HELP: &str = "\
To replace a machine:

  quorate cluster token              prints what to run on the new machine; do that first
  quorate node drain OLD --wait      moves what the old one holds to the others
  quorate node remove OLD            ends its process; then delete its data directory

If it is dead, leave out --wait, and repeat the last command until it succeeds. A dead node with copies
of eventual spaces cannot be emptied: `quorate recover` forgets it.";

/// What `quorate node` takes.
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
    /// List the nodes, where they are and how many copies they hold
    List,
    /// Move what a node holds to the others; it goes on serving clients
    Drain {
        /// Its name or number
        node: String,
        /// Show what is left until it holds nothing
        #[arg(long)]
        wait: bool,
    },
    /// Let a node hold data again
    Undrain {
        /// Its name or number
        node: String,
    },
    /// Forget a node that is empty, or gone for good; its process ends
    Remove {
        /// Its name or number
        node: String,
    },
}

const RECOVER_ABOUT: &str = "\
For the day on which so many nodes are gone for good that shards have no majority of their copies
left and nothing can be written to them. Asks the nodes that are left what they have, says what will
be lost, and does nothing before you agree.

A node that can be started again, or whose disk can be put into another machine, should be: then
nothing is lost, and nothing has to be recovered.";

const RECOVER_HELP: &str = "\
What it does:
  each shard without a majority goes on with the newest copy that is left;
  the nodes that do not answer are forgotten, and can never return with what they had;
  an eventual shard goes on with its other copies, without what only those nodes had;
  a shard without any copy begins anew, empty;
  a shard that could only go on outside the regions of its space stays down, unless --force is given.
Then copies are made again on the nodes that are there. docs/recovery.md says what is lost and why.

Examples:
  quorate recover --at host1:6379        what would be done and lost; asks before it does it
  quorate recover --at host1:6379 --yes  does it";

/// What `quorate recover` takes.
#[derive(Debug, Args)]
#[command(long_about = RECOVER_ABOUT, after_help = RECOVER_HELP)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    pub(crate) at: At,
    /// Do it without asking
    #[arg(long)]
    pub(crate) yes: bool,
    /// Start shards outside the regions of their space if they cannot go on inside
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
  quorate space drop carts --keep                its keys go back to the space around it

Keys that exist already come along while they are served. docs/spaces.md says more.";

/// What `quorate space` takes.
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
    /// List the spaces and what they promise
    List,
    /// Show one with its shards
    Show {
        /// Its name
        name: String,
    },
    /// Give the keys with a prefix a space of their own
    Create {
        /// How it is called
        name: String,
        /// It has the keys that begin with this, unless another space has a longer prefix
        #[arg(long)]
        prefix: String,
        /// With how many shards it begins [default: 4]
        #[arg(long, value_name = "N")]
        shards: Option<u32>,
        /// What it promises while nodes cannot reach each other; this cannot be altered
        /// [default: as the space around it]
        #[arg(long, value_enum)]
        consistency: Option<Consistency>,
        #[command(flatten)]
        options: SpaceOptions,
    },
    /// Change what a space promises
    Alter {
        /// Its name
        name: String,
        #[command(flatten)]
        options: SpaceOptions,
    },
    /// End a space; refused while it has keys, unless one of the flags says what becomes of them
    Drop {
        /// Its name
        name: String,
        /// Give its keys to the space around it
        #[arg(long, conflicts_with = "delete")]
        keep: bool,
        /// The consistency that they have there; must be said if it is another one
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
    },
}

/// What a space promises.
#[derive(Debug, Args)]
pub(crate) struct SpaceOptions {
    /// How many copies of its keys there are
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u8>,
    /// Whether a write is on disk before it is acknowledged
    #[arg(long, value_enum)]
    pub(crate) durability: Option<Durability>,
    /// How many bytes its keys may take, such as 512mb; 0 for as much as there is room
    #[arg(long, value_name = "SIZE", value_parser = size_flag)]
    pub(crate) max_size: Option<u64>,
    /// Which keys go when it is full: allkeys-lru and the like, Redis' names for `maxmemory-policy`
    #[arg(long, value_name = "POLICY", value_parser = eviction_flag)]
    pub(crate) eviction: Option<String>,
    /// How its shards elect their leaders: `paxos` also where nodes reach each other only in part
    #[arg(long, value_enum)]
    pub(crate) consensus: Option<Consensus>,
    /// The only regions that its keys may be in, separated by commas; `any` for all
    #[arg(long, value_name = "REGION,...", value_parser = regions_flag)]
    pub(crate) regions: Option<String>,
    /// Whether an eventual space executes commands that need agreement, such as SET NX and LPOP
    #[arg(long, value_enum)]
    pub(crate) unsafe_commands: Option<UnsafeCommands>,
    /// Whether an eventual space executes a transaction over several shards, shard by shard
    #[arg(long, value_enum)]
    pub(crate) split_transactions: Option<SplitTransactions>,
}

const IMPORT_HELP: &str = "\
The file is checked to its end before anything is written. Keys that exist already are kept, and named in
the end with everything else that was not taken over and why.

Examples:
  quorate import --check dump.rdb                what is in it, and what cannot be taken over
  quorate import dump.rdb                        into the node at 127.0.0.1:6379 and its cluster
  quorate import --at host1:6379 dump.rdb
  ssh old cat /var/lib/redis/dump.rdb | quorate import -
  quorate import --match 'user:*' --replace dump.rdb

Exit code: 0 everything was taken over, 1 it failed, 2 the options are invalid, 3 something was left out.";

/// What `quorate import` takes.
#[derive(Debug, Args)]
#[command(after_help = IMPORT_HELP)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    pub(crate) at: At,
    /// The RDB file, or - for standard input. A pipe cannot be checked before it is imported
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Overwrite keys that exist already
    #[arg(long)]
    pub(crate) replace: bool,
    /// Keep keys that exist already, and say nothing of it
    #[arg(long, conflicts_with = "replace")]
    pub(crate) keep: bool,
    /// Only keys of these databases of the file
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    pub(crate) db: Vec<u64>,
    /// Put all keys into this database [default: the one that they are from]
    #[arg(long, value_name = "N")]
    pub(crate) into: Option<u64>,
    /// Only keys that match a pattern, as in KEYS
    #[arg(long = "match", value_name = "PATTERN")]
    pub(crate) matching: Option<String>,
    /// Write nothing: say what could be taken over
    #[arg(long)]
    pub(crate) check: bool,
    /// Write the names of all keys that were left out, and why, to a file
    #[arg(long, value_name = "FILE")]
    pub(crate) list: Option<PathBuf>,
    /// Accept the base file of an append-only directory, which lacks all writes since the last rewrite
    #[arg(long)]
    pub(crate) allow_aof_base: bool,
}
