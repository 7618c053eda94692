//! The options of `quorate serve` and `quorate drill`.

use crate::config::{self, TlsSettings};
use clap::{Args, ValueEnum};
use quorate_client::args::{Durability, milliseconds_flag, size_flag, switch_flag};
use std::path::PathBuf;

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
pub struct ServeArgs {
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
    #[arg(long, value_name = "SIZE", value_parser = size_flag)]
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
        value_parser = switch_flag,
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
    #[arg(long, value_name = "MS", hide = true, value_parser = milliseconds_flag)]
    pub(crate) load_window_ms: Option<u64>,

    /// This node's data was lost: begin with an empty directory, and get everything from the
    /// other nodes before it counts again. Not for the first start of a cluster
    #[arg(long, help_heading = "Cluster")]
    pub(crate) replace: bool,

    /// A TOML file with settings
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub config: Option<PathBuf>,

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
pub struct DrillArgs {
    /// Copies of data directories
    #[arg(required = true, value_name = "COPY")]
    pub(crate) copies: Vec<PathBuf>,
    /// Copies with the same name find each other, and no others
    #[arg(long, default_value = "drill", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) name: String,
}
