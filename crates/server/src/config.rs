//! Settings: defaults, then a TOML file, then the environment, then flags.

mod client_tls;
mod cluster;
pub(crate) mod cpu;
pub(crate) mod described;
#[cfg(test)]
mod documented;
mod given;
pub(crate) mod listening;
mod member;
pub(crate) mod memory;
mod password;
pub(crate) mod redis_conf;
mod unused;

use crate::args::{LogFormat, Reads, ServeArgs};
use clap::ValueEnum;
pub(crate) use client_tls::{ClientTls, PlainText, TlsSettings};
pub(crate) use cluster::Cluster;
use cluster::ClusterSettings;
use given::{Settings, Values};
pub(crate) use member::PEER_PORT_OFFSET;
pub(crate) use memory::Memory;
pub(crate) use password::Password;
use quorate_base::Millis;
use quorate_base::units;
use quorate_client::address::{self, Address, CLIENT_PORT, LOOPBACK};
use quorate_client::args::{Consistency, Durability, MAX_SIZE, SplitTransactions, UnsafeCommands};
use quorate_client::environment;
use quorate_cluster::SpaceKind;
use quorate_cluster::config::{BACKLOG_BYTES, LOAD_WINDOW_MS, SizeLimit};
use quorate_data::eviction::Eviction;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

/// Default shard count of a `[[space]]`.
const SPACE_SHARDS: u32 = 4;

/// Shards of the default space where it cannot split: on a standalone node and in a static cluster.
pub(crate) const DEFAULT_SPACE_SHARDS: u32 = 16;

/// Shards in one space.
/// At the bound: the configuration is rejected.
const SHARDS_MAX: u32 = 16_384;

/// Shards in all spaces together, limited by the journal.
const SHARDS_MAX_TOTAL: u64 = quorate_storage::journal::SHARDS_MAX as u64;

/// Minimum of the `journal` setting.
const JOURNAL_BYTES_MIN: u64 = 64 << 20;

/// Minimum of the `backlog` setting.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;

/// Workers per node; each has a thread and an event loop.
const WORKERS_MAX: u16 = 1_024;

/// A node's validated settings.
#[derive(Debug)]
pub struct Config {
    /// The address that clients connect to.
    pub listen: SocketAddr,
    pub(crate) listening: listening::Listening,
    pub(crate) description: Option<described::Description>,
    /// The address for the dashboard, metrics and health checks, if enabled.
    pub http: Option<SocketAddr>,
    /// Other machines are refused while the default user has no password.
    pub(crate) is_protected: bool,
    pub(crate) data: PathBuf,
    /// Durability of the default space.
    pub(crate) durability: Durability,
    /// Size limit of the default space.
    pub size: SizeLimit,
    /// Initial and minimum shards of the default space; `None` leaves them to the kind of node.
    pub(crate) shards: Option<u32>,
    /// How leaders confirm their leadership for reads.
    pub(crate) reads: Reads,
    /// 0: half of the cores.
    pub(crate) workers: u16,
    /// Memory budget for data; `None` derives it from the process's limit.
    pub memory: Option<u64>,
    /// Unflushed journal bytes at which writes are throttled.
    pub journal: u64,
    /// Bytes that an eventual replica retains for lagging replicas before they are retired.
    pub backlog: u64,
    pub(crate) log_format: LogFormat,
    pub(crate) log: String,
    pub(crate) spaces: Vec<Space>,
    /// The node's name; empty for the host name.
    pub(crate) name: String,
    /// The region, for placement and data residency.
    pub(crate) region: String,
    /// The failure domain.
    pub(crate) zone: String,
    /// `HOST` or `HOST:PORT` at which peers reach this node; empty to detect it.
    pub(crate) advertise: String,
    cluster_settings: ClusterSettings,
    tls_settings: TlsSettings,
    /// The peer address to join a cluster through.
    pub join: Option<String>,
    pub(crate) token: Option<String>,
    /// Join as a gateway.
    pub(crate) stateless: bool,
    /// For the default user, if it has none.
    pub(crate) password: Option<Password>,
    /// Clients on this machine need no password.
    pub(crate) trust_local: bool,
    /// The data directory replaces a lost one.
    pub(crate) replace: bool,
    /// [`LOAD_WINDOW_MS`], except in tests.
    pub load_window_ms: Millis,
    /// The configuration file, if any.
    pub file: Option<PathBuf>,
    /// Probable mistakes in the settings.
    pub(crate) warnings: Vec<String>,
    pub(crate) redis: redis_conf::translation::Translation,
}

/// A space besides the default one.
#[derive(Clone, Debug)]
pub(crate) struct Space {
    pub(crate) name: String,
    pub(crate) prefix: String,
    /// A `*` in the prefix is part of the key names.
    pub(crate) has_literal_prefix: bool,
    pub(crate) durability: Durability,
    pub(crate) shards: u32,
    pub(crate) size: SizeLimit,
    pub(crate) kind: SpaceKind,
    /// Eventual spaces only: allow commands that would need consensus.
    pub(crate) allows_unsafe: bool,
    /// Eventual spaces only: execute cross-shard transactions shard by shard.
    pub(crate) splits_transactions: bool,
}

impl Space {
    /// Parses a `[[space]]`. `place` locates it in error messages.
    fn read((place, values): &(String, Values)) -> Result<Self, String> {
        let name = values.text("name").ok_or_else(|| format!("{place}: a space needs a name"))?;
        let prefix = values.text("prefix").ok_or_else(|| {
            format!(
                "{place}: space '{name}' has an empty prefix: keys without a space of their own belong \
                 to the default space, whose durability is the top-level `durability`"
            )
        })?;
        let expected = format!("a number from 1 to {SHARDS_MAX}");
        let shards = values.get("shards", &expected, |text| {
            text.parse().ok().filter(|shards| (1..=SHARDS_MAX).contains(shards))
        })?;
        let kind = word(values, "consistency")?.map_or(SpaceKind::Strong, Consistency::kind);
        let unsafe_commands = word::<UnsafeCommands>(values, "unsafe_commands")?;
        if unsafe_commands.is_some() && kind == SpaceKind::Strong {
            return Err(format!(
                "{place}: space '{name}' is strong, where all commands are safe: unsafe_commands is for \
                 a space with consistency = \"eventual\""
            ));
        }
        let split_transactions = word::<SplitTransactions>(values, "split_transactions")?;
        if split_transactions.is_some() && kind == SpaceKind::Strong {
            return Err(format!(
                "{place}: space '{name}' is strong, where all transactions are atomic: \
                 split_transactions is for a space with consistency = \"eventual\""
            ));
        }
        Ok(Self {
            prefix,
            has_literal_prefix: values
                .get("literal_prefix", "true or false", quorate_base::units::boolean)?
                .unwrap_or_default(),
            kind,
            allows_unsafe: unsafe_commands == Some(UnsafeCommands::Allow),
            splits_transactions: split_transactions == Some(SplitTransactions::Allow),
            durability: word(values, "durability")?.unwrap_or(Durability::Sync),
            shards: shards.unwrap_or(SPACE_SHARDS),
            size: size_limit(values).map_err(|why| format!("{why} (space '{name}')"))?,
            name,
        })
    }
}

/// Parses a space's size limit and eviction policy.
fn size_limit(values: &Values) -> Result<SizeLimit, String> {
    let bytes = values.get("max_size", MAX_SIZE, units::size)?.unwrap_or(0);
    let eviction =
        values.get("eviction", &eviction_names(), |text| Eviction::named(text.as_bytes()));
    let eviction = eviction?.unwrap_or_default();
    if eviction != Eviction::Never && bytes == 0 {
        return Err(format!("eviction = {} needs a max_size: {MAX_SIZE}", eviction.name()));
    }
    Ok(SizeLimit { bytes, eviction })
}

fn eviction_names() -> String {
    Eviction::names().collect::<Vec<_>>().join(", ")
}

/// Parses an enumerated setting.
fn word<T: ValueEnum>(values: &Values, setting: &'static str) -> Result<Option<T>, String> {
    let words: Vec<String> = T::value_variants().iter().filter_map(name_of).collect();
    values.get(setting, &words.join(" or "), |text| T::from_str(text, true).ok())
}

fn name_of<T: ValueEnum>(value: &T) -> Option<String> {
    value.to_possible_value().map(|value| value.get_name().to_owned())
}

/// Returns the flags' values by setting name.
fn flags(args: &ServeArgs) -> Vec<(&'static str, Option<String>)> {
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    vec![
        ("listen", args.listen.clone()),
        ("http", args.http.clone()),
        ("protect_status", args.protect_status.then(|| "true".into())),
        ("protected_mode", args.protected_mode.clone()),
        ("data", path(&args.data)),
        ("durability", args.durability.as_ref().and_then(name_of)),
        ("max_size", args.max_size.map(|bytes| bytes.to_string())),
        ("eviction", args.eviction.clone()),
        ("shards", args.shards.clone()),
        ("reads", args.reads.as_ref().and_then(name_of)),
        ("workers", args.workers.clone()),
        ("memory", args.memory.clone()),
        ("log_format", args.log_format.as_ref().and_then(name_of)),
        ("log", args.log.clone()),
        ("requirepass", args.requirepass.clone()),
        ("requirepass_file", path(&args.requirepass_file)),
        ("name", args.name.clone()),
        ("region", args.region.clone()),
        ("zone", args.zone.clone()),
        ("advertise", args.advertise.clone()),
        ("level", args.level.clone()),
        ("cluster.name", args.cluster.clone()),
        ("cluster.node", args.node.clone()),
        ("cluster.peers", args.peers.clone()),
        ("cluster.peer_listen", args.peer_listen.clone()),
        ("cluster.peer_cert", path(&args.peer_cert)),
        ("cluster.peer_key", path(&args.peer_key)),
        ("cluster.peer_ca", path(&args.peer_ca)),
        ("unixsocket", path(&args.unixsocket)),
        ("unixsocketperm", args.unixsocketperm.clone()),
        ("standalone_port", args.standalone_port.clone()),
        ("sentinel_port", args.sentinel_port.clone()),
        ("sentinel_password", args.sentinel_password.clone()),
        ("cluster_port", args.cluster_port.clone()),
        ("cluster.links", args.links.clone()),
        ("timeout", args.timeout.clone()),
        ("maxclients", args.maxclients.clone()),
        ("announce", args.announce.clone()),
        ("cluster.members", args.members.clone()),
        ("cluster.secret_file", path(&args.cluster_secret_file)),
        ("tls.cert", path(&args.tls.cert)),
        ("tls.key", path(&args.tls.key)),
        ("tls.ca", path(&args.tls.ca)),
        ("tls.only", args.tls.only.map(|only| only.to_string())),
    ]
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], CLIENT_PORT)),
            listening: Default::default(),
            description: None,
            http: None,
            is_protected: true,
            data: PathBuf::from("quorate-data"),
            durability: Durability::Sync,
            size: SizeLimit::default(),
            shards: None,
            reads: Reads::Majority,
            workers: 0,
            memory: None,
            journal: 1 << 30,
            backlog: BACKLOG_BYTES,
            log_format: LogFormat::Human,
            log: "info".into(),
            spaces: Vec::new(),
            name: String::new(),
            region: String::new(),
            zone: String::new(),
            advertise: String::new(),
            cluster_settings: ClusterSettings::default(),
            tls_settings: TlsSettings::default(),
            join: None,
            token: None,
            stateless: false,
            password: None,
            trust_local: false,
            replace: false,
            load_window_ms: LOAD_WINDOW_MS,
            file: None,
            warnings: Vec::new(),
            redis: Default::default(),
        }
    }
}

/// Descriptions of expected values, for error messages.
const ADDRESS: &str = "an address and a port, such as 127.0.0.1:6379";
const WORKERS: &str = "a number of threads up to 1024, such as 4";
const SHARDS: &str = "a number from 1 to 16384, or auto";

/// Parses the default space's shards; the inner `None` is `auto`.
fn shards(text: &str) -> Option<Option<u32>> {
    let number = text.parse().ok().filter(|shards| (1..=SHARDS_MAX).contains(shards));
    if text.eq_ignore_ascii_case("auto") { Some(None) } else { number.map(Some) }
}

fn workers(text: &str) -> Option<u16> {
    text.parse().ok().filter(|workers| *workers <= WORKERS_MAX)
}

/// `HOST:PORT` of the node to join.
fn join_address(text: &str) -> Result<String, String> {
    let address = Address::parse(text).map_err(|why| format!("invalid --join: {why}"))?;
    Ok(address.or(LOOPBACK, CLIENT_PORT + PEER_PORT_OFFSET))
}

/// Validates an address flag. Flag values stay text, to be merged with the other sources later.
pub(crate) fn address_flag(text: &str) -> Result<String, String> {
    let address = address::to_listen(text, Ipv4Addr::LOCALHOST.into());
    address.map(|_| text.to_owned()).ok_or_else(|| format!("expected {ADDRESS}"))
}

pub(crate) fn workers_flag(text: &str) -> Result<String, String> {
    workers(text).map(|_| text.to_owned()).ok_or_else(|| format!("expected {WORKERS}"))
}

pub(crate) fn shards_flag(text: &str) -> Result<String, String> {
    shards(text).map(|_| text.to_owned()).ok_or_else(|| format!("expected {SHARDS}"))
}

/// Parses an eviction policy and returns its canonical name.
pub fn eviction_flag(text: &str) -> Result<String, String> {
    let policy = Eviction::named(text.trim().as_bytes());
    policy
        .map(|policy| policy.name().to_owned())
        .ok_or_else(|| format!("expected {}", eviction_names()))
}

pub(crate) fn node_flag(text: &str) -> Result<String, String> {
    let number = text.parse::<u64>().map(|_| text.to_owned());
    number.map_err(|_| "expected this node's id in --peers, such as 1".into())
}

impl Config {
    /// Merges `args`, the environment and the file.
    pub(crate) fn load(args: &ServeArgs) -> Result<Self, String> {
        let environment = std::env::vars_os()
            .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)));
        Self::load_with(args, environment)
    }

    /// Like [`Self::load`], with these variables.
    pub fn load_with(
        args: &ServeArgs,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, String> {
        let mut files = Vec::from_iter(args.config.iter().chain(&args.file).map(PathBuf::as_path));
        files.dedup();
        Self::from(args, Settings::read(&files, &args.redis_flags, variables, flags(args))?)
    }

    fn from(args: &ServeArgs, settings: Settings) -> Result<Self, String> {
        let Settings { values, spaces, mut warnings, redis } = settings;
        let default = Self::default();
        let here = IpAddr::from(Ipv4Addr::LOCALHOST);
        let path =
            |setting| values.text(setting).map(|text| environment::path(text.into())).transpose();
        let size = |setting, min: u64, expected| {
            values.get(setting, expected, |text| units::size_at_least(text, min))
        };
        if values.text("level").is_some() {
            return Err(
                "remove the setting `level` (--level, QUORATE_LEVEL): it cannot keep a rollback \
                 possible, because all nodes are now upgraded at once. See docs/upgrades.md"
                    .into(),
            );
        }
        let listening = listening::Listening::read(&values)?;
        let mut config = Self {
            listen: listening.addresses.first().copied().unwrap_or(default.listen),
            listening,
            description: None,
            is_protected: values
                .get("protected_mode", "yes or no", units::boolean)?
                .unwrap_or(true),
            http: values.get("http", ADDRESS, |text| address::to_listen(text, here))?,
            data: path("data")?.unwrap_or(default.data),
            durability: word(&values, "durability")?.unwrap_or(default.durability),
            size: size_limit(&values)?,
            shards: values.get("shards", SHARDS, shards)?.flatten(),
            reads: word(&values, "reads")?.unwrap_or(default.reads),
            workers: values.get("workers", WORKERS, workers)?.unwrap_or(default.workers),
            memory: size(
                "memory",
                memory::BYTES_MIN,
                "a size of at least 16 MiB, such as \"512 MiB\" or \"4 GiB\"",
            )?,
            journal: size(
                "journal",
                JOURNAL_BYTES_MIN,
                "a size of at least 64 MiB, such as \"512 MiB\" or \"4 GiB\"",
            )?
            .unwrap_or(default.journal),
            backlog: size(
                "backlog",
                BACKLOG_BYTES_MIN,
                "a size of at least 1 MiB, such as \"1 GiB\"",
            )?
            .unwrap_or(default.backlog),
            log_format: word(&values, "log_format")?.unwrap_or(default.log_format),
            log: values.text("log").unwrap_or(default.log),
            spaces: spaces.iter().map(Space::read).collect::<Result<_, _>>()?,
            name: values
                .get(
                    "name",
                    "a name that is not a number, because commands read a number as a node id",
                    |text| Some(text.to_owned()).filter(|name| name.parse::<u64>().is_err()),
                )?
                .unwrap_or_default(),
            region: values.text("region").unwrap_or_default(),
            zone: values.text("zone").unwrap_or_default(),
            advertise: values.text("advertise").unwrap_or_default(),
            cluster_settings: ClusterSettings {
                name: values.text("cluster.name").unwrap_or_default(),
                node: values
                    .get("cluster.node", "this node's id in the peer list, such as 1", |text| {
                        text.parse().ok()
                    })?
                    .unwrap_or_default(),
                peers: values.text("cluster.peers").unwrap_or_default(),
                peer_listen: values
                    .get("cluster.peer_listen", "HOST:PORT", cluster::peer_listen)?
                    .unwrap_or_default(),
                peer_cert: path("cluster.peer_cert")?.unwrap_or_default(),
                peer_key: path("cluster.peer_key")?.unwrap_or_default(),
                peer_ca: path("cluster.peer_ca")?.unwrap_or_default(),
            },
            tls_settings: TlsSettings {
                cert: path("tls.cert")?,
                key: path("tls.key")?,
                ca: path("tls.ca")?,
                only: values.get("tls.only", "true or false", units::boolean)?,
            },
            join: args.join.as_deref().map(join_address).transpose()?,
            token: args.token.as_deref().map(|token| environment::unquoted(token).to_owned()),
            password: Password::read(&values, &mut warnings)?,
            stateless: args.stateless,
            trust_local: args.trust_local,
            replace: args.replace,
            load_window_ms: args.load_window_ms.unwrap_or(LOAD_WINDOW_MS),
            file: args.file.clone().or_else(|| args.config.clone()),
            redis,
            warnings,
        };
        let peer_port = config.peer_listen().map(|it| it.port());
        config.description =
            described::Description::read(&values, || peer_port.clone(), &mut config.warnings)?;
        config.check()?;
        config.warnings.extend(unused::warnings(&config, &values));
        Ok(config)
    }

    /// Checks the prefixes that a new data directory is about to store.
    pub(crate) fn check_prefixes(&self) -> Result<(), String> {
        self.spaces.iter().try_for_each(|Space { name, prefix, has_literal_prefix, .. }| {
            quorate_base::prefix::check(
                prefix.as_bytes(),
                *has_literal_prefix,
                "literal_prefix = true",
            )
            .map_err(|why| format!("[[space]] '{name}': {why}"))
        })
    }

    fn check(&self) -> Result<(), String> {
        for (at, space) in self.spaces.iter().enumerate() {
            let name = &space.name;
            if name == "default" {
                return Err(format!("a space cannot be named '{name}'; choose another name"));
            }
            for other in &self.spaces[..at] {
                if other.name == *name || other.prefix == space.prefix {
                    return Err(format!(
                        "spaces '{}' and '{name}' have the same name or prefix; both must differ",
                        other.name
                    ));
                }
            }
        }
        let shards = self.spaces.iter().map(|space| u64::from(space.shards)).sum::<u64>();
        let shards = shards + u64::from(self.default_shards());
        if shards > SHARDS_MAX_TOTAL {
            return Err(format!(
                "the spaces have {shards} shards in total; the maximum is {SHARDS_MAX_TOTAL}"
            ));
        }
        let is_fixed = self.cluster()?.is_some();
        if !is_fixed && self.replace {
            return Err("--replace is only for a static cluster (--peers). In other clusters, \
                 join a new node and remove the lost one (quorate node remove NAME). Restore a \
                 standalone node from a backup"
                .into());
        }
        if self.description.is_some() && (is_fixed || self.join.is_some()) {
            return Err(
                "--members cannot be used with --peers or --join; give only one of them".into()
            );
        }
        if is_fixed && self.join.is_some() {
            return Err(
                "--join cannot be used with a static cluster (--peers); give only one of them"
                    .into(),
            );
        }
        if is_fixed && self.password.is_some() {
            return Err(
                "requirepass needs users, which a static cluster (--peers) does not support. \
                 Form the cluster with --members or --join, or authenticate clients by certificate with \
                 --tls-ca and --protected-mode no"
                    .into(),
            );
        }
        self.check_eventual(is_fixed)?;
        self.certificates()?;
        self.client_tls().map(|_| ())
    }

    /// Rejects eventual spaces if no cluster map could ever list their replicas.
    fn check_eventual(&self, is_fixed: bool) -> Result<(), String> {
        let mut eventual = self.spaces.iter().filter(|space| space.kind == SpaceKind::Eventual);
        match eventual.next().map(|space| &space.name) {
            Some(name) if is_fixed => Err(format!(
                "space '{name}' is eventual, but a static cluster (--peers) supports only \
                 strong spaces. Start one node without --node and --peers, and run `quorate \
                 cluster token` to add the others"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the static cluster, if one is configured.
    pub fn cluster(&self) -> Result<Option<Cluster>, String> {
        Cluster::new(&self.cluster_settings)
    }

    /// Returns the operator's peer certificate, key and CA files, if any.
    pub(crate) fn certificates(&self) -> Result<Option<[&Path; 3]>, String> {
        self.cluster_settings.certificates()
    }

    /// Returns the client TLS settings, if TLS is enabled.
    pub(crate) fn client_tls(&self) -> Result<Option<ClientTls>, String> {
        ClientTls::new(&self.tls_settings)
    }

    /// Returns the shards of the default space in a new data directory.
    pub(crate) fn default_shards(&self) -> u32 {
        self.shards.unwrap_or(DEFAULT_SPACE_SHARDS)
    }

    pub(crate) fn worker_count(&self) -> u16 {
        if self.workers > 0 {
            return self.workers;
        }
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        u16::try_from(cores / 2).unwrap_or(u16::MAX).max(1)
    }

    /// Returns the memory budgets.
    pub(crate) fn memory(&self) -> Memory {
        Memory::read(self.memory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(file: &str, variable: &str, text: &str) -> Result<Config, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.toml");
        std::fs::write(&path, file).unwrap();
        let environment = [(variable.to_owned(), text.to_owned())];
        let args = ServeArgs::default();
        Config::from(&args, Settings::read(&[&path], &[], environment, flags(&args))?)
    }

    #[test]
    fn every_documented_variable_counts() {
        let page = include_str!("../../../docs/configuration.md");
        for (variable, text) in [
            ("QUORATE_LISTEN", "7001"),
            ("QUORATE_HTTP", "localhost:7002"),
            ("QUORATE_DATA", "here"),
            ("QUORATE_DURABILITY", "relaxed"),
            ("QUORATE_READS", "lease"),
            ("QUORATE_SHARDS", "8"),
            ("QUORATE_WORKERS", "3"),
            ("QUORATE_MEMORY", "2147483648"),
            ("QUORATE_JOURNAL", "1.5gb"),
            ("QUORATE_BACKLOG", "1gb"),
            ("QUORATE_LOG", "warn"),
            ("QUORATE_LOG_FORMAT", "json"),
            ("QUORATE_REQUIREPASS", "a"),
            ("QUORATE_PROTECTED_MODE", "no"),
            ("QUORATE_NAME", "a"),
            ("QUORATE_REGION", "1"),
            ("QUORATE_ZONE", "1"),
            ("QUORATE_ADVERTISE", "db1"),
            ("QUORATE_PEER_LISTEN", "7003"),
        ] {
            assert!(page.contains(variable), "{variable} is not documented");
            let given = format!("{:?}", load("", variable, text).expect(variable));
            assert_ne!(given, format!("{:?}", load("", "PATH", "").unwrap()), "{variable}");
        }
        let cluster = "[cluster]\npeers = [\"1=a:1\", \"2=b:1\"]\nnode = 1\n";
        let cluster =
            |variable, text| load(cluster, variable, text).unwrap().cluster().unwrap().unwrap();
        assert_eq!(cluster("QUORATE_CLUSTER", "mine").name, "mine");
        assert_eq!(cluster("QUORATE_NODE", "2").node, 2);
        assert_eq!(cluster("QUORATE_PEERS", "1=a:1,3=b:1").nodes(), [1, 3]);
    }

    #[test]
    fn a_space_is_eventual_only_where_it_can_be() {
        let strong = "[[space]]\nname = \"a\"\nprefix = \"a:\"\n";
        let eventual = format!("{strong}consistency = \"eventual\"\n");
        let allow = "unsafe_commands = \"allow\"\n";
        let read = |file: &str| {
            let space = load(file, "PATH", "").unwrap().spaces.remove(0);
            (space.kind, space.allows_unsafe)
        };
        assert_eq!(read(strong), (SpaceKind::Strong, false));
        assert_eq!(read(&eventual), (SpaceKind::Eventual, false));
        assert_eq!(read(&format!("{eventual}{allow}")), (SpaceKind::Eventual, true));
        let split = "split_transactions = \"allow\"\n";
        assert!(
            load(&format!("{eventual}{split}"), "PATH", "").unwrap().spaces[0].splits_transactions
        );
        let fixed = "[cluster]\npeers = [\"1=a:1\", \"2=b:1\"]\nnode = 1\n";
        for (file, expected) in [
            (format!("{strong}consistency = \"weak\""), "expected strong or eventual"),
            (format!("{strong}{split}"), "all transactions are atomic"),
            (format!("{strong}{allow}"), "line 1: space 'a' is strong"),
            ("consistency = \"eventual\"".into(), "the default space is always strong"),
            (format!("{fixed}{eventual}"), "a static cluster"),
            ("backlog = \"1 KiB\"".into(), "at least 1 MiB"),
        ] {
            let error = load(&file, "PATH", "").unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_file_has_all_settings() {
        let file = "listen = 7001\nmemory = 1073741824\nworkers = \"2\"\n[tls]\nonly = false\n\
                    [[space]]\nname = \"a\"\nprefix = \"a:\"\nshards = 8\n";
        let config = load(file, "PATH", "").unwrap();
        assert_eq!((config.listen.port(), config.memory, config.workers), (7001, Some(1 << 30), 2));
        assert_eq!((&*config.spaces[0].name, config.spaces[0].shards), ("a", 8));
        for (file, expected) in [
            ("[[space]]\nname = \"a\"", "empty prefix"),
            ("[[space]]\nname = \"a\"\nprefix = \"b\"\nshards = 0", "line 4: invalid shards '0'"),
            ("[space]\nname = \"a\"", "[[space]]"),
            ("durability = \"often\"", "expected sync or relaxed"),
            (
                "shards = 0",
                "line 1: invalid shards '0': expected a number from 1 to 16384, or auto",
            ),
            ("name = 7", "line 1: invalid name '7'"),
            ("level = 17", "docs/upgrades.md"),
        ] {
            let error = load(file, "PATH", "").unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_password_is_taken_literally_and_refused_where_it_cannot_work() {
        let password = |file, text| load(file, "QUORATE_REQUIREPASS", text).map(|it| it.password);
        let quoted = password("requirepass = \"'a'\"", "").unwrap();
        assert!(quoted.is_some());
        assert_eq!(password("", "'a'\r"), Ok(quoted.clone()));
        assert_ne!(password("", "a"), Ok(quoted));
        assert!(password("requirepass_file = \"f\"", "a").unwrap_err().contains("both"));
        let fixed = "[cluster]\npeers = [\"1=a:1\", \"2=b:1\"]\nnode = 1\n";
        assert!(password(fixed, "a").unwrap_err().contains("--peers"));
    }

    #[test]
    fn a_prefix_that_looks_like_a_pattern_needs_confirmation() {
        let check = |more: &str| {
            let file = format!("[[space]]\nname = \"a\"\nprefix = \"a:*\"\n{more}");
            load(&file, "HOME", "/").unwrap().check_prefixes()
        };
        assert!(check("").unwrap_err().contains("did you mean 'a:'"));
        assert_eq!(check("literal_prefix = true"), Ok(()));
    }

    #[test]
    fn an_empty_password_or_certificate_stops_the_start() {
        for (file, variable, text) in [
            ("", "QUORATE_REQUIREPASS", ""),
            ("", "QUORATE_REQUIREPASS", "\r"),
            ("protected_mode = false", "QUORATE_REQUIREPASS_FILE", "\"\""),
            ("", "QUORATE_SENTINEL_PASSWORD", ""),
            ("", "QUORATE_TLS_CERT", ""),
            ("[tls]\ncert = \"a\"\nkey = \"b\"", "QUORATE_TLS_CA", ""),
            ("", "QUORATE_PEER_CERT", ""),
            ("requirepass = \"\"", "PATH", ""),
        ] {
            let error = load(file, variable, text).unwrap_err();
            assert!(error.contains("is empty"), "{file} {variable}: {error}");
        }
        assert!(load("requirepass = \"a\"", "QUORATE_REQUIREPASS_FILE", "").is_ok());
        assert!(load("requirepass = 1_000", "PATH", "").unwrap_err().contains("quotes"));
    }

    #[test]
    fn protected_mode_is_on_until_it_is_turned_off_by_name() {
        for (file, variable, text, expected) in [
            ("listen = \"0.0.0.0:7001\"", "PATH", "", true),
            ("", "QUORATE_LISTEN", "0.0.0.0:7001", true),
            ("protect_status = true", "QUORATE_PROTECTED_MODE", "", true),
            ("protected_mode = false", "PATH", "", false),
            ("protected_mode = false", "QUORATE_PROTECTED_MODE", "yes", true),
            ("", "QUORATE_PROTECTED_MODE", "no", false),
        ] {
            assert_eq!(load(file, variable, text).unwrap().is_protected, expected, "{file} {text}");
        }
        assert!(load("", "QUORATE_PROTECTED_MODE", "maybe").is_err());
        assert!(directives("bind *").unwrap().is_protected);
        assert!(!directives("bind *\nprotected-mode no").unwrap().is_protected);
    }

    fn directives(lines: &str) -> Result<Config, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("redis.conf");
        std::fs::write(&path, lines).unwrap();
        let variables = [("QUORATE_DURABILITY".to_owned(), "relaxed".to_owned())];
        Config::from(&ServeArgs::default(), Settings::read(&[&path], &[], variables, [])?)
    }

    #[test]
    fn a_directive_that_promises_something_holds_or_is_refused() {
        for (name, holds, refused) in [
            ("min-replicas-to-write", "0", "1"),
            ("min-slaves-to-write", "0", "2"),
            ("dbfilename", "dump.rdb", "orders.rdb"),
            ("dir", "./", "unmounted/redis"),
            ("appendfsync", "everysec", "always"),
            ("replica-serve-stale-data", "yes", "no"),
            ("slave-read-only", "yes", "no"),
            ("databases", "16", "1"),
            ("maxmemory-clients", "0", "5%"),
            ("client-query-buffer-limit", "1073741824", "1mb"),
            ("client-output-buffer-limit", "normal 0 0 0", "normal 1mb 0 0"),
            ("client-output-buffer-limit", "pubsub 32mb 8mb 60 replica 1gb 0 0", "pubsub 1gb 0 0"),
            ("locale-collate", "\"\"", "de_DE"),
            ("bind-source-addr", "\"\"", "127.0.0.2"),
            ("shutdown-on-sigterm", "nosave", "now save"),
            ("cluster-announce-port", "0", "7000"),
            ("cluster-announce-hostname", "\"\"", "db1"),
            ("import-mode", "no", "yes"),
        ] {
            directives(&format!("{name} {holds}")).expect(name);
            // A later line of another class does not replace a limit.
            let lines = format!("{name} {refused}\nclient-output-buffer-limit replica 0 0 0");
            let error = directives(&lines).unwrap_err();
            assert!(error.contains(&format!("line 1: {name}: ")), "{error}");
        }
        let config = directives("cluster-announce-ip ::1\ncluster-announce-port 7000").unwrap();
        assert_eq!(config.listening.announced.unwrap().1, Some(7000));
    }

    #[test]
    fn a_variable_that_does_not_protect_the_node_is_reported() {
        for (file, variable, text, expected) in [
            ("", "QUORATE_PASSWORD", "secret", Some("QUORATE_REQUIREPASS")),
            ("", "REDIS_PASSWORD", "secret", Some("QUORATE_REQUIREPASS")),
            ("", "QUORATE_TLS", "1", Some("QUORATE_TLS_CERT")),
            ("", "QUORATE_PASSWORD", "", None),
            ("requirepass = \"a\"", "QUORATE_PASSWORD", "a", None),
        ] {
            let warnings = load(file, variable, text).unwrap().warnings.concat();
            assert_eq!(warnings.is_empty(), expected.is_none(), "{variable}: {warnings}");
            assert!(warnings.contains(expected.unwrap_or("")) && !warnings.contains("secret"));
        }
    }
}
