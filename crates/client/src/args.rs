//! Options, keywords and value parsers that several subcommands share.

use crate::environment;
use clap::{Args, ValueEnum};
use quorate_base::text::shell_quote;
use quorate_base::units::{self, SECOND_MS};
use quorate_log::ElectionRule;
use quorate_node::cluster::{SpaceKind, regions};
use std::path::PathBuf;

const DEFAULT_AT: &str = "127.0.0.1:6379";

/// Where a command that speaks to a node finds one, and how it speaks to it.
#[derive(Clone, Debug, Args)]
pub struct At {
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
    pub nodes: Vec<String>,

    /// The TLS options.
    #[command(flatten)]
    pub secured: Secured,
}

impl At {
    /// What to add to another command so that it speaks to the same nodes in the same way.
    pub fn flags(&self) -> String {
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

/// How a command speaks TLS with nodes.
#[derive(Clone, Debug, Default, Args)]
pub struct Secured {
    /// Speak TLS with the nodes, whose certificates an authority signed that this machine trusts
    #[arg(long, global = true, env = "QUORATE_TLS", value_parser = switch_flag, help_heading = "TLS")]
    pub tls: bool,

    /// The same, and this is the authority, a PEM file
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CACERT", help_heading = "TLS")]
    pub cacert: Option<PathBuf>,

    /// What nodes are shown that want a certificate
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_CERT",
        requires = "key",
        help_heading = "TLS"
    )]
    pub cert: Option<PathBuf>,

    /// The key to it
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_KEY",
        requires = "cert",
        help_heading = "TLS"
    )]
    pub key: Option<PathBuf>,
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
    /// Any replica that reaches a majority can lead; it gets recent writes from there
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
    /// Writes have one order; only the side with a majority serves
    Strong,
    /// Every copy serves, also while it is cut off; concurrent writes are merged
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
    /// Clients at two copies may both succeed, or get the same element
    Allow,
    /// They are answered with an error; so it is in a new space
    Refuse,
}

/// Whether an eventual space executes a transaction that spans shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SplitTransactions {
    /// It is atomic only for keys with the same {tag}
    Allow,
    /// It is answered with CROSSSLOT; the default of a new space
    Refuse,
}

/// How error messages describe a valid size.
pub const MAX_SIZE: &str = "a size, such as \"512 MiB\"";

/// Parses a size, such as `512mb`, into bytes.
pub fn size_flag(text: &str) -> Result<u64, String> {
    units::size(text).ok_or_else(|| format!("expected {MAX_SIZE}"))
}

/// Bytes a second.
pub fn rate_flag(text: &str) -> Result<u64, String> {
    let rate = units::size(text.trim().trim_end_matches("/s")).filter(|rate| *rate > 0);
    rate.ok_or_else(|| "expected bytes a second, such as 50mb".into())
}

/// Parses a duration, which must have a unit, into milliseconds.
pub fn duration_flag(text: &str) -> Result<u64, String> {
    units::duration_ms(text, None).map_err(|why| why.to_string())
}

/// A duration in whole seconds, the unit of a bare number.
pub fn seconds_flag(text: &str) -> Result<u64, String> {
    let ms = units::duration_ms(text, Some(SECOND_MS)).map_err(|why| why.to_string())?;
    Ok(ms.div_ceil(SECOND_MS))
}

/// A duration in milliseconds, the unit of a bare number.
pub fn milliseconds_flag(text: &str) -> Result<u64, String> {
    units::duration_ms(text, Some(1)).map_err(|why| why.to_string())
}

/// The variable of a flag without a value: on, unless it says no.
pub fn switch_flag(text: &str) -> Result<bool, std::convert::Infallible> {
    Ok(boolean(environment::unquoted(text)) != Some(false))
}

/// Parses the usual spellings of yes and no, in any case.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" | "y" | "t" => Some(true),
        "false" | "no" | "off" | "0" | "n" | "f" => Some(false),
        _ => None,
    }
}

/// Checked here too, because nodes of earlier releases take an empty list for all regions.
pub fn regions_flag(text: &str) -> Result<String, &'static str> {
    regions::parse(text).map(|names| if names.is_empty() { "any".into() } else { names.join(",") })
}
