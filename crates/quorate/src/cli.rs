//! The command line.

mod backup;
mod read;
mod restore;
mod sim;
#[cfg(test)]
mod spellings;

pub(crate) use backup::{BackupArgs, BackupVerb, How, Place};
pub(crate) use restore::RestoreArgs;
pub(crate) use sim::SimArgs;

use crate::config::{self, TlsSettings};
use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate_base::text::shell_quote;
use quorate_log::ElectionRule;
use quorate_node::cluster::SpaceKind;
use std::path::PathBuf;

/// A durable key-value database that speaks the Redis protocol.
///
/// `quorate serve` starts a node with nothing to configure: any Redis client can use it, and no
/// write is acknowledged before it is on disk.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, arg_required_else_help = true)]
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
    Demo(crate::demo::DemoArgs),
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

const DEFAULT_AT: &str = "127.0.0.1:6379";

/// Where a command that speaks to a node finds one, and how it speaks to it.
#[derive(Clone, Debug, Args)]
pub(crate) struct At {
    /// Where clients connect to a node; further ones are asked if it does not answer. If it wants a
    /// password, set QUORATE_PASSWORD, and QUORATE_USER unless it is the default user's
    #[arg(
        long = "at",
        global = true,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = DEFAULT_AT,
        env = "QUORATE_AT"
    )]
    pub(crate) nodes: Vec<String>,

    #[command(flatten)]
    pub(crate) secured: Secured,
}

/// How a command speaks TLS with nodes.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Secured {
    /// Speak TLS with the nodes, whose certificates an authority signed that this machine trusts
    #[arg(long, global = true, env = "QUORATE_TLS", value_parser = config::switch_flag, help_heading = "TLS")]
    pub(crate) tls: bool,

    /// The same, and this is the authority, a PEM file
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CACERT", help_heading = "TLS")]
    pub(crate) cacert: Option<PathBuf>,

    /// What nodes are shown that want a certificate
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_CERT",
        requires = "key",
        help_heading = "TLS"
    )]
    pub(crate) cert: Option<PathBuf>,

    /// The key to it
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_KEY",
        requires = "cert",
        help_heading = "TLS"
    )]
    pub(crate) key: Option<PathBuf>,
}

impl At {
    /// What to add to another command so that it speaks to the same nodes in the same way.
    pub(crate) fn flags(&self) -> String {
        let file = |flag, path: &Option<PathBuf>| {
            let word = path.as_ref().map(|path| shell_quote(&path.to_string_lossy()));
            word.map_or(String::new(), |word| format!(" --{flag} {word}"))
        };
        let nodes = shell_quote(&self.nodes.join(","));
        let at = if nodes == DEFAULT_AT { String::new() } else { format!(" --at {nodes}") };
        let Secured { tls, cacert, cert, key } = &self.secured;
        let tls = if *tls { " --tls" } else { "" };
        let files = [("cacert", cacert), ("cert", cert), ("key", key)];
        at + tls + &files.map(|(flag, path)| file(flag, path)).concat()
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Print the command that lets other machines join; a node that stands alone becomes the first
    /// of a cluster
    Token {
        /// How long others may join with it: seconds, or a duration such as 30m or 7d
        #[arg(long, value_name = "TIME", default_value_t = 3_600, value_parser = config::seconds_flag)]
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
    RotateCa(crate::rotate_ca::RotateCaArgs),
    /// Change when the cluster replaces replicas and splits shards
    Set {
        /// What to change
        setting: ClusterSetting,
        /// A duration such as 5m, a size such as 1gb, or requests a second; `default` or `off` for a shard's
        value: String,
    },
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

const DRILL_ABOUT: &str = "\
Makes copies of a cluster's data directories a cluster of their own: neither it nor the original has
links with the other, whatever addresses they know. So a backup can be tried out while the original
runs. Without this, copies that reach the original nodes are turned away.

The copies may be on several machines: run it on each, with the same --name. Their processes must not run
yet. Never run it on the data directory of a node that is to go on.";

const DRILL_HELP: &str = "\
Examples:
  quorate drill /backup/n1 /backup/n2 /backup/n3
  quorate drill --name friday /backup/n1         a second drill of the same cluster";

/// What `quorate drill` takes.
#[derive(Debug, Args)]
#[command(long_about = DRILL_ABOUT, after_help = DRILL_HELP)]
pub(crate) struct DrillArgs {
    /// Copies of data directories
    #[arg(required = true, value_name = "COPY")]
    pub(crate) copies: Vec<PathBuf>,
    /// Copies with the same name find each other, and no others
    #[arg(long, default_value = "drill", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) name: String,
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
    #[arg(long, value_name = "SIZE", value_parser = config::size_flag)]
    pub(crate) max_size: Option<u64>,
    /// Which keys go when it is full: allkeys-lru and the like, Redis' names for `maxmemory-policy`
    #[arg(long, value_name = "POLICY", value_parser = config::eviction_flag)]
    pub(crate) eviction: Option<String>,
    /// How its shards elect their leaders: `paxos` also where nodes reach each other only in part
    #[arg(long, value_enum)]
    pub(crate) consensus: Option<Consensus>,
    /// The only regions that its keys may be in, separated by commas; `any` for all
    #[arg(long, value_name = "REGION,...", value_parser = config::regions_flag)]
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

const SERVE_HELP: &str = "\
Examples:
  quorate serve                                  a durable node on 127.0.0.1:6379
  quorate serve --durability relaxed             faster: acknowledged in memory, on disk within a second
  quorate serve --listen 0.0.0.0:6379 --data /var/lib/quorate    other machines can reach it: set a
                                                 password first, see docs/users.md
  quorate serve --config quorate.toml            spaces with promises of their own, see below
  quorate serve --tls-cert node.pem --tls-key node.key       clients may speak TLS: docs/tls.md

A cluster that other machines join while it runs:

  quorate serve                                  on the first machine
  quorate cluster token                          there, too: prints the command for the others

Clients may connect to any of its nodes. Nodes speak TLS with each other.

A cluster of fixed nodes keeps a copy of everything on each. Start one command on each machine, the
list of peers being the same:

  quorate serve --node 1 --listen 0.0.0.0:6379 --peers 1=host1:7379,2=host2:7379,3=host3:7379

A node of it that lost its data directory has forgotten what it agreed to, and is turned away until it
is started with --replace, once. What such nodes say to each other is neither encrypted nor
authenticated without --peer-cert, --peer-key and --peer-ca: keep the peer addresses in a network of
your own.

Every setting can also come from the environment (QUORATE_LISTEN, QUORATE_DATA, ...) or from the
file given by --config; a flag wins over the environment, and that over the file:

  listen = \"127.0.0.1:6379\"
  data = \"quorate-data-2\"      # new, because of the space below
  durability = \"sync\"          # of the default space
  memory = \"4 GiB\"             # data beyond it is served from disk

  [[space]]                    # keys that start with a prefix, the longest prefix wins
  name = \"cache\"
  prefix = \"cache:\"
  durability = \"relaxed\"
  shards = 4

and for a node of a cluster of fixed nodes:

  [cluster]
  name = \"quorate\"             # QUORATE_CLUSTER
  node = 1                     # QUORATE_NODE
  peers = [\"1=host1:7379\", \"2=host2:7379\", \"3=host3:7379\"]    # QUORATE_PEERS
  peer_listen = \"0.0.0.0:7379\" # QUORATE_PEER_LISTEN";

/// What `quorate serve` takes. `None` leaves it to the environment, the file, or the default.
#[derive(Debug, Default, Args)]
#[command(after_help = SERVE_HELP)]
pub(crate) struct ServeArgs {
    /// Where clients connect; a port alone is one of 127.0.0.1 [default: 127.0.0.1:6379]
    #[arg(long, value_name = "ADDR:PORT", value_parser = config::address_flag)]
    pub(crate) listen: Option<String>,

    /// Where the page, metrics (/metrics) and health (/health) are served over HTTP; a port alone is
    /// one of 127.0.0.1 [default: nowhere]
    #[arg(long, value_name = "ADDR:PORT", value_parser = config::address_flag)]
    pub(crate) http: Option<String>,

    /// The data directory, created if missing [default: ./quorate-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) tls: TlsSettings,

    /// When a write is acknowledged: once it is on disk (sync), or at once and on disk within a
    /// second (relaxed) [default: sync]
    #[arg(long, value_enum)]
    pub(crate) durability: Option<Durability>,

    /// How many bytes the keys of the default space may take before some are evicted, such as 512mb
    #[arg(long, value_name = "SIZE", value_parser = config::size_flag)]
    pub(crate) max_size: Option<u64>,

    /// Which keys go then: allkeys-lru and the like, Redis' names for `maxmemory-policy`
    /// [default: noeviction]
    #[arg(long, value_name = "POLICY", value_parser = config::eviction_flag)]
    pub(crate) eviction: Option<String>,

    /// How a node of a cluster makes sure, before it answers a read, that no other one leads by now:
    /// by a lease, which rests on clocks, or by a majority, which is asked each time [default: lease]
    #[arg(long, value_enum, help_heading = "Cluster")]
    pub(crate) reads: Option<Reads>,

    /// Join the cluster of the node that waits for others there; `quorate cluster token` on a node
    /// of it prints the whole command. Once joined, a node starts without it
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_JOIN", help_heading = "Cluster")]
    pub(crate) join: Option<String>,

    /// What lets this node in
    #[arg(
        long,
        value_name = "TOKEN",
        env = "QUORATE_TOKEN",
        hide_env_values = true,
        help_heading = "Cluster"
    )]
    pub(crate) token: Option<String>,

    /// Join as a gateway: it serves clients and holds no data
    #[arg(
        long,
        env = "QUORATE_STATELESS",
        value_parser = config::switch_flag,
        help_heading = "Cluster"
    )]
    pub(crate) stateless: bool,
    /// Serve only the connection that is standard input, and end with the parent process
    #[arg(long, hide = true)]
    pub(crate) for_parent: bool,

    /// Give the default user this password, unless it has one already. Other users of the machine can
    /// see flags: prefer --requirepass-file or QUORATE_REQUIREPASS
    #[arg(long, value_name = "PASSWORD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) requirepass: Option<String>,

    /// Like --requirepass, with the password in a file
    #[arg(long, value_name = "FILE")]
    pub(crate) requirepass_file: Option<PathBuf>,

    /// Let clients on this machine do everything without a password, to set one that was forgotten
    #[arg(long)]
    pub(crate) trust_local: bool,

    /// What this node is called in a cluster that nodes join [default: its machine's name]
    #[arg(long, value_name = "NAME", help_heading = "Cluster")]
    pub(crate) name: Option<String>,

    /// Where it is: copies of a key are spread over regions, and may be kept to some
    #[arg(long, value_name = "REGION", help_heading = "Cluster")]
    pub(crate) region: Option<String>,

    /// What fails together with it, as a rack or a building: copies are spread over zones
    #[arg(long, value_name = "ZONE", help_heading = "Cluster")]
    pub(crate) zone: Option<String>,

    /// Where other nodes reach this one, if that is not where it waits for them
    /// [default: its machine's address]
    #[arg(long, value_name = "HOST[:PORT]", help_heading = "Cluster")]
    pub(crate) advertise: Option<String>,

    /// This node's id among the peers; makes it a node of a cluster of fixed nodes
    #[arg(long, value_name = "ID", value_parser = config::node_flag, help_heading = "Cluster")]
    pub(crate) node: Option<String>,

    /// Every node of the cluster, this one included, the same list on each
    #[arg(long, value_name = "ID=HOST:PORT,...", help_heading = "Cluster")]
    pub(crate) peers: Option<String>,

    /// Where the other nodes connect [default: the own entry in --peers; without those, the port of
    /// --listen plus 1000 on all addresses, from the moment that the node is one of a cluster]
    #[arg(long, value_name = "ADDR:PORT", help_heading = "Cluster")]
    pub(crate) peer_listen: Option<String>,

    /// What this node shows the others: a certificate in a PEM file, instead of one that the cluster
    /// issues; on all nodes or none. Without it nodes of --peers speak in plain text
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) peer_cert: Option<PathBuf>,

    /// The key to it
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) peer_key: Option<PathBuf>,

    /// Who signs the nodes' certificates; whatever it signs is a node's
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) peer_ca: Option<PathBuf>,

    /// The cluster's name; nodes of clusters with other names are turned away [default: quorate]
    #[arg(long, value_name = "NAME", help_heading = "Cluster")]
    pub(crate) cluster: Option<String>,

    /// Do no more than releases of this level can, so that the cluster may still go back to them;
    /// see docs/upgrades.md [default: all that this release can]
    #[arg(long, value_name = "N", value_parser = config::level_flag, help_heading = "Cluster")]
    pub(crate) level: Option<String>,

    /// Over how long the load of shards is measured: for tests, which cannot wait for minutes until
    /// small ones are merged
    #[arg(long, value_name = "MS", hide = true, value_parser = config::milliseconds_flag)]
    pub(crate) load_window_ms: Option<u64>,

    /// This node's data was lost: begin with an empty directory, and get everything from the
    /// other nodes before it counts again. Not for the first start of a cluster
    #[arg(long, help_heading = "Cluster")]
    pub(crate) replace: bool,

    /// A TOML file with settings
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Threads that serve clients [default: half of the cores]
    #[arg(long, value_name = "N", value_parser = config::workers_flag)]
    pub(crate) workers: Option<String>,

    /// Memory for data, such as "512 MiB"; beyond it cold data is served from disk
    /// [default: half of what it may use]
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<String>,

    /// How log lines look [default: human]
    #[arg(long, value_enum)]
    pub(crate) log_format: Option<LogFormat>,

    /// What is logged: error, warn, info, debug, trace, or per module [default: info]
    #[arg(long, value_name = "FILTER")]
    pub(crate) log: Option<String>,
}

/// See [`ServeArgs::durability`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Durability {
    /// On disk before the acknowledgement
    Sync,
    /// In memory before the acknowledgement, on disk within a second
    Relaxed,
}

/// See [`SpaceOptions::consensus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Consensus {
    /// Only a replica with all recent writes can lead
    Raft,
    /// Any replica that reaches a majority can lead; it gets recent writes from there
    Paxos,
}

impl Consensus {
    pub(crate) fn rule(self) -> ElectionRule {
        match self {
            Self::Raft => ElectionRule::Raft,
            Self::Paxos => ElectionRule::Paxos,
        }
    }
}

/// The kind of a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Consistency {
    /// Writes have one order; only the side with a majority serves
    Strong,
    /// Every copy serves, also while it is cut off; concurrent writes are merged
    Eventual,
}

impl Consistency {
    pub(crate) fn kind(self) -> SpaceKind {
        match self {
            Self::Strong => SpaceKind::Strong,
            Self::Eventual => SpaceKind::Eventual,
        }
    }
}

/// See [`SpaceOptions::unsafe_commands`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum UnsafeCommands {
    /// Clients at two copies may both succeed, or get the same element
    Allow,
    /// They are answered with an error; so it is in a new space
    Refuse,
}

/// See [`SpaceOptions::split_transactions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SplitTransactions {
    /// It is atomic only for keys with the same {tag}
    Allow,
    /// It is answered with CROSSSLOT; the default of a new space
    Refuse,
}

/// See [`ServeArgs::reads`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Reads {
    /// Without messages, as long as clocks count right
    Lease,
    /// A round trip later, whatever the clocks say: for virtual machines that are paused
    Majority,
}

/// See [`ServeArgs::log_format`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// For people
    Human,
    /// One JSON object a line
    Json,
}
