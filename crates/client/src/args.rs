//! Options, keywords and value parsers that several subcommands share.

use crate::environment;
use clap::{Args, ValueEnum};
use quorate_base::text::shell_quote;
use quorate_base::units::{self, SECOND_MS};
use quorate_cluster::{SpaceKind, regions};
use quorate_log::ElectionRule;
use std::path::PathBuf;

const DEFAULT_AT: &str = "127.0.0.1:6379";

/// The nodes that a subcommand connects to, and its TLS options.
#[derive(Clone, Debug, Args)]
pub struct At {
    /// Client addresses or redis:// URLs of nodes, tried in order. To log in, set QUORATE_PASSWORD and optionally
    /// QUORATE_USER
    #[arg(
        long = "at",
        global = true,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = DEFAULT_AT,
        env = "QUORATE_AT",
        hide_env_values = true
    )]
    pub nodes: Vec<String>,

    /// The TLS options.
    #[command(flatten)]
    pub secured: Secured,
}

impl At {
    /// Returns these options as flags to append to a suggested command.
    pub fn flags(&self) -> String {
        let file = |flag, path: &Option<PathBuf>| {
            let word = path.as_ref().map(|path| shell_quote(&path.to_string_lossy()));
            word.map_or(String::new(), |word| format!(" --{flag} {word}"))
        };
        let nodes = shell_quote(&self.nodes.join(","));
        let at = if nodes == DEFAULT_AT { String::new() } else { format!(" --at {nodes}") };
        let Secured { tls, cacert, cert, key, .. } = &self.secured;
        let tls = if *tls { " --tls" } else { "" };
        let files = [("cacert", cacert), ("cert", cert), ("key", key)];
        at + tls + &files.map(|(flag, path)| file(flag, path)).concat()
    }
}

/// Client-side TLS options and credentials.
#[derive(Clone, Debug, Default, Args)]
pub struct Secured {
    /// Connect with TLS, trusting the system's certificate authorities
    #[arg(long, global = true, env = "QUORATE_TLS", value_parser = switch_flag, help_heading = "TLS")]
    pub tls: bool,

    /// Connect with TLS, trusting the certificate authority in this PEM file
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CACERT", help_heading = "TLS")]
    pub cacert: Option<PathBuf>,

    /// Client certificate, for nodes that require one
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_CERT",
        requires = "key",
        help_heading = "TLS"
    )]
    pub cert: Option<PathBuf>,

    /// Private key for --cert
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_KEY",
        requires = "cert",
        help_heading = "TLS"
    )]
    pub key: Option<PathBuf>,

    /// The login of a URL, which overrides the environment.
    #[arg(skip)]
    pub login: Option<crate::login::Login>,
}

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Durability {
    /// On disk before the acknowledgement
    Sync,
    /// In memory before the acknowledgement, on disk within a second
    Relaxed,
}

/// How the shards of a space elect their leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Consensus {
    /// Only a replica with all recent writes can lead
    Raft,
    /// Any replica that reaches a majority can lead, after fetching recent writes
    Paxos,
}

impl Consensus {
    /// Returns the election rule that the keyword selects.
    pub fn rule(self) -> ElectionRule {
        match self {
            Self::Raft => ElectionRule::Raft,
            Self::Paxos => ElectionRule::Paxos,
        }
    }
}

/// The kind of a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    /// Linearizable; only the majority side of a partition serves
    Strong,
    /// Every replica serves, even when partitioned; concurrent writes are merged
    Eventual,
}

impl Consistency {
    /// Returns the kind of space that the keyword selects.
    pub fn kind(self) -> SpaceKind {
        match self {
            Self::Strong => SpaceKind::Strong,
            Self::Eventual => SpaceKind::Eventual,
        }
    }
}

/// Whether an eventual space executes commands that need agreement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UnsafeCommands {
    /// Clients of two replicas may both succeed, or get the same element
    Allow,
    /// Reply with an error (the default)
    Refuse,
}

/// Whether an eventual space executes a transaction that spans shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SplitTransactions {
    /// Atomic only for keys with the same {tag}
    Allow,
    /// Reply with CROSSSLOT (the default)
    Refuse,
}

/// How error messages describe a valid size.
pub const MAX_SIZE: &str = "a size, such as \"512 MiB\"";

/// Parses a size, such as `512mb`, into bytes.
pub fn size_flag(text: &str) -> Result<u64, String> {
    units::size(text).ok_or_else(|| format!("expected {MAX_SIZE}"))
}

/// Parses a rate in bytes per second.
pub fn rate_flag(text: &str) -> Result<u64, String> {
    let rate = units::size(text.trim().trim_end_matches("/s")).filter(|rate| *rate > 0);
    rate.ok_or_else(|| "expected bytes per second, such as 50mb".into())
}

/// Parses a duration, which must have a unit, into milliseconds.
pub fn duration_flag(text: &str) -> Result<u64, String> {
    units::duration_ms(text, None).map_err(|why| why.to_string())
}

/// Parses a duration into seconds, rounding up. A bare number means seconds.
pub fn seconds_flag(text: &str) -> Result<u64, String> {
    let ms = units::duration_ms(text, Some(SECOND_MS)).map_err(|why| why.to_string())?;
    Ok(ms.div_ceil(SECOND_MS))
}

/// Parses a duration into milliseconds. A bare number means milliseconds.
pub fn milliseconds_flag(text: &str) -> Result<u64, String> {
    units::duration_ms(text, Some(1)).map_err(|why| why.to_string())
}

/// Parses a switch's environment variable: anything but a spelling of "no" is true.
pub fn switch_flag(text: &str) -> Result<bool, std::convert::Infallible> {
    Ok(units::boolean(environment::unquoted(text)) != Some(false))
}

/// Validates a region list .
pub fn regions_flag(text: &str) -> Result<String, &'static str> {
    regions::parse(text).map(|names| if names.is_empty() { "any".into() } else { names.join(",") })
}
