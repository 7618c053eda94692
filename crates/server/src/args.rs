//! The options of `quorate serve` and `quorate drill`.

use crate::config::{self, TlsSettings};
use clap::{Args, ValueEnum};
use quorate_client::args::{Durability, milliseconds_flag, size_flag, switch_flag};
use std::path::PathBuf;

const SERVE_HELP: &str = "\
Examples:
  # A durable node on 127.0.0.1:6379
  quorate serve
  # Redis' file and flags (docs/configuration.md)
  quorate serve redis.conf --port 7000
  # Faster: writes reach the disk within a second
  quorate serve --durability relaxed
  # Remote clients, with a password (docs/users.md)
  quorate serve --listen 0.0.0.0:6379 \\
    --requirepass-file password.txt
  # TLS for clients (docs/tls.md)
  quorate serve --tls-cert node.pem --tls-key node.key

To form a cluster, run `quorate cluster token` on the first machine. It prints the command for the \
others. Clients can connect to any node, and peers use TLS.

A static cluster has a fixed list of nodes, each with a replica of every shard:

  quorate serve --node 1 \\
    --peers 1=host1:7379,2=host2:7379,3=host3:7379

If one of its nodes loses its data directory, start that node once with --replace. Without \
--peer-cert, --peer-key and --peer-ca, its peer traffic is neither encrypted nor authenticated, so \
keep it on a private network. It has no passwords, so clients on other machines need \
--protected-mode no, best with --tls-ca.

Flags override environment variables (QUORATE_LISTEN, QUORATE_DATA, ...), which override the \
--config file. Spaces in the file need a new data directory. See docs/configuration.md for all \
settings.

  listen = \"127.0.0.1:6379\"
  data = \"quorate-data-2\"
  durability = \"sync\"
  memory = \"4 GiB\"

  [[space]]
  name = \"cache\"
  prefix = \"cache:\"
  durability = \"relaxed\"
  shards = 4

For a static cluster, add:

  [cluster]
  name = \"quorate\"
  node = 1
  peers = [\"1=host1:7379\", \"2=host2:7379\", \"3=host3:7379\"]
  peer_listen = \"0.0.0.0:7379\"";

/// Options of `quorate serve`. `None` defers to the environment, the file or the default.
#[derive(Debug, Default, Args)]
#[command(after_help = SERVE_HELP)]
pub struct ServeArgs {
    /// Addresses for clients, separated by commas; a bare port binds 127.0.0.1 and ::1 [default: 6379]
    #[arg(long, value_name = "ADDR:PORT", value_parser = config::listening::flag)]
    pub(crate) listen: Option<String>,

    /// Also listen on a Unix socket
    #[arg(long, value_name = "PATH")]
    pub(crate) unixsocket: Option<PathBuf>,

    /// Permissions of that socket [default: 700]
    #[arg(long, value_name = "OCTAL")]
    pub(crate) unixsocketperm: Option<String>,

    /// Further port that acts as one Redis server, on the hosts of --listen
    #[arg(long, value_name = "PORT")]
    pub(crate) standalone_port: Option<String>,

    /// Further port that acts as Redis Sentinel
    #[arg(long, value_name = "PORT")]
    pub(crate) sentinel_port: Option<String>,

    /// Password of that port; or set QUORATE_SENTINEL_PASSWORD [default: none]
    #[arg(long, value_name = "PASSWORD")]
    pub(crate) sentinel_password: Option<String>,

    /// Further port that acts as a node of Redis Cluster
    #[arg(long, value_name = "PORT")]
    pub(crate) cluster_port: Option<String>,

    /// Close clients that are idle for this long [default: 0, never]
    #[arg(long, value_name = "SECONDS")]
    pub(crate) timeout: Option<String>,

    /// Refuse further clients; lowered to fit the limit on open files [default: 10000]
    #[arg(long, value_name = "N")]
    pub(crate) maxclients: Option<String>,

    /// Address for the dashboard, /metrics and /health; a bare port binds 127.0.0.1 [default: off]
    #[arg(long, value_name = "ADDR:PORT", value_parser = config::address_flag)]
    pub(crate) http: Option<String>,

    /// Has no effect: /status always follows the dashboard's login
    #[arg(long, hide = true)]
    pub(crate) protect_status: bool,

    /// The data directory, created if missing [default: ./quorate-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) tls: TlsSettings,

    /// When to acknowledge a write: once it is on disk (sync), or up to a second earlier (relaxed)
    /// [default: sync]
    #[arg(long, value_enum)]
    pub(crate) durability: Option<Durability>,

    /// Size limit of the default space, such as 512mb; enforced only with --eviction
    #[arg(long, value_name = "SIZE", value_parser = size_flag)]
    pub(crate) max_size: Option<u64>,

    /// Eviction policy at the size limit: any Redis `maxmemory-policy`, such as allkeys-lru
    /// [default: noeviction]
    #[arg(long, value_name = "POLICY", value_parser = config::eviction_flag)]
    pub(crate) eviction: Option<String>,

    /// Initial and minimum shards of the default space, for a new data directory [default: auto, which
    /// is 1 in a cluster that can split, and otherwise 16]
    #[arg(long, value_name = "N", value_parser = config::shards_flag)]
    pub(crate) shards: Option<String>,

    /// How a leader confirms its leadership before it serves a read [default: majority]
    #[arg(long, value_enum, help_heading = "Cluster")]
    pub(crate) reads: Option<Reads>,

    /// Join a cluster through this peer address; `quorate cluster token` prints the full command.
    /// Needed only on the first start
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_JOIN", help_heading = "Cluster")]
    pub(crate) join: Option<String>,

    /// Join token from `quorate cluster token`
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
    /// Serve only the connection on standard input, and exit with the parent process
    #[arg(long, hide = true)]
    pub(crate) for_parent: bool,

    /// Shut down when the parent process ends
    #[arg(long, hide = true)]
    pub(crate) stop_with_parent: bool,

    /// The id of the parent process, which may have ended before this one could ask for it
    #[arg(long, hide = true)]
    pub(crate) parent: Option<u32>,

    /// Give the default user this password, if it has none or this setting has changed. Other users of the machine can
    /// see flags: prefer --requirepass-file or QUORATE_REQUIREPASS
    #[arg(long, value_name = "PASSWORD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) requirepass: Option<String>,

    /// Like --requirepass, with the password in a file
    #[arg(long, value_name = "FILE")]
    pub(crate) requirepass_file: Option<PathBuf>,

    /// Refuse other machines while the default user has no password. With no, anyone who can reach
    /// the node can read and change everything [default: yes]
    #[arg(long, value_name = "yes|no", overrides_with = "protected_mode")]
    pub(crate) protected_mode: Option<String>,

    /// Give local clients full access without a password, to reset a forgotten one
    #[arg(long)]
    pub(crate) trust_local: bool,

    /// Node name; not used in a static cluster [default: the host name]
    #[arg(long, value_name = "NAME", help_heading = "Cluster")]
    pub(crate) name: Option<String>,

    /// Region of this node. Replicas are spread over regions, and a space can be restricted to some
    #[arg(long, value_name = "REGION", help_heading = "Cluster")]
    pub(crate) region: Option<String>,

    /// Failure domain of this node, such as a rack or a building. Replicas are spread over zones
    #[arg(long, value_name = "ZONE", help_heading = "Cluster")]
    pub(crate) zone: Option<String>,

    /// Address at which peers reach this node, if it differs from --peer-listen [default: this
    /// machine's address]
    #[arg(long, value_name = "HOST[:PORT]", help_heading = "Cluster")]
    pub(crate) advertise: Option<String>,

    /// Address that cluster-aware and Sentinel clients are told [default: --listen, or the host of --advertise]
    #[arg(long, value_name = "HOST[:PORT]", help_heading = "Cluster")]
    pub(crate) announce: Option<String>,

    /// Form or join the cluster of these peer addresses. Every node takes the same list and secret
    #[arg(long, value_name = "HOST[:PORT],...", help_heading = "Cluster")]
    pub(crate) members: Option<String>,

    /// File with the secret for --members; or set QUORATE_CLUSTER_SECRET
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) cluster_secret_file: Option<PathBuf>,

    /// Whether a broken link may pass through a third node [default: any]
    #[arg(long, value_name = "any|direct", help_heading = "Cluster")]
    pub(crate) links: Option<String>,

    /// This node's id in --peers, for a static cluster
    #[arg(long, value_name = "ID", value_parser = config::node_flag, help_heading = "Cluster")]
    pub(crate) node: Option<String>,

    /// All nodes of a static cluster, including this one; use the same list on every node
    #[arg(long, value_name = "ID=HOST:PORT,...", help_heading = "Cluster")]
    pub(crate) peers: Option<String>,

    /// Address for peers, bound once the node is in a cluster [default: this node's entry in
    /// --peers, or else the --listen port plus 1000 on all interfaces]
    #[arg(long, value_name = "ADDR:PORT", help_heading = "Cluster")]
    pub(crate) peer_listen: Option<String>,

    /// PEM certificate for peer connections, instead of a cluster-issued one; set it on all nodes
    /// or none. Without it a static cluster uses plain text
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) peer_cert: Option<PathBuf>,

    /// Private key for --peer-cert
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) peer_key: Option<PathBuf>,

    /// Certificate authority for peers; every certificate that it signed is trusted as a node
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub(crate) peer_ca: Option<PathBuf>,

    /// Name of a static cluster; peers with a different cluster name are rejected [default:
    /// quorate]
    #[arg(long, value_name = "NAME", help_heading = "Cluster")]
    pub(crate) cluster: Option<String>,

    /// Refused, with the upgrade step
    #[arg(long, value_name = "N", hide = true)]
    pub(crate) level: Option<String>,

    /// Window over which shard load is measured; tests shorten it to merge shards sooner
    #[arg(long, value_name = "MS", hide = true, value_parser = milliseconds_flag)]
    pub(crate) load_window_ms: Option<u64>,

    /// Rebuild a static cluster's node that lost its data: start empty and catch up from the peers
    /// before voting. Not for a cluster's first start
    #[arg(long, help_heading = "Cluster")]
    pub(crate) replace: bool,

    /// Configuration file: TOML, or a redis.conf
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub config: Option<PathBuf>,

    /// Like --config; both may be given
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,

    /// Redis directives that were given as flags: each name with its values.
    #[arg(skip)]
    pub redis_flags: Vec<Vec<String>>,

    /// Threads that serve clients [default: half of the cores]
    #[arg(long, value_name = "N", value_parser = config::workers_flag)]
    pub(crate) workers: Option<String>,

    /// Memory for data, such as "512 MiB"; beyond it, cold data is served from disk [default: half
    /// of the machine's or container's memory]
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<String>,

    /// Log format [default: human]
    #[arg(long, value_enum)]
    pub(crate) log_format: Option<LogFormat>,

    /// Log level (error, warn, info, debug or trace), optionally per module [default: info]
    #[arg(long, value_name = "FILTER")]
    pub(crate) log: Option<String>,
}

/// See [`ServeArgs::reads`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Reads {
    /// Ask a majority, which relies on no clock
    Majority,
    /// Use a lease: saves a round trip, but reads can be stale after a virtual machine was paused
    Lease,
}

/// See [`ServeArgs::log_format`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text
    Human,
    /// One JSON object per line
    Json,
}

const DRILL_ABOUT: &str = "Turn copied data directories into a separate test cluster.\n\nThe \
     test cluster and the original never link, so you can try out a backup while the original \
     runs. Without a drill, the original nodes reject the copies.\n\nRun this before you start \
     the copies. If they are on several machines, run it on each with the same --name. Never run \
     it on the data directory of a node that is still in service.";

const DRILL_HELP: &str = "\
Examples:
  quorate drill /backup/n1 /backup/n2 /backup/n3
  # A second drill of the same cluster
  quorate drill --name friday /backup/n1";

/// Options of `quorate drill`.
#[derive(Debug, Args)]
#[command(long_about = DRILL_ABOUT, after_help = DRILL_HELP)]
pub struct DrillArgs {
    /// Copied data directories
    #[arg(required = true, value_name = "COPY")]
    pub(crate) copies: Vec<PathBuf>,
    /// Name of the drill; copies with the same name form one cluster
    #[arg(long, default_value = "drill", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) destination: quorate_client::residency::Destination,
}
