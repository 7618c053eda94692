//! The options of `quorate import`.

use crate::args::At;
use clap::Args;
use std::path::PathBuf;

const IMPORT_HELP: &str = "\
The whole file is validated before anything is written. Existing keys are kept. A final report \
lists what was skipped, and why.

Examples:
  quorate import --check dump.rdb   # dry run
  quorate import dump.rdb           # into the node or cluster at 127.0.0.1:6379
  quorate import --at host1:6379 dump.rdb
  ssh old cat /var/lib/redis/dump.rdb | quorate import -
  quorate import --match 'user:*' --replace dump.rdb

Exit code: 0 everything imported, 1 failure, 2 invalid options, 3 something was skipped.";

/// The options of `quorate import`.
#[derive(Debug, Args)]
#[command(after_help = IMPORT_HELP)]
pub struct ImportArgs {
    /// The target.
    #[command(flatten)]
    pub at: At,
    /// Whether `--at` was on the command line, rather than the default or `QUORATE_AT`.
    #[arg(skip)]
    pub is_address_named: bool,
    /// The RDB file, or - for standard input. A pipe cannot be checked before it is imported
    #[arg(value_name = "FILE")]
    pub(super) file: PathBuf,
    /// Overwrite existing keys
    #[arg(long)]
    pub(super) replace: bool,
    /// Keep existing keys without reporting them
    #[arg(long, conflicts_with = "replace")]
    pub(super) keep: bool,
    /// Write values over 1 MiB in parts, which spares the node's memory but is not atomic
    #[arg(long, requires = "replace")]
    pub(super) split: bool,
    /// Import only these databases
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    pub(super) db: Vec<u64>,
    /// Put all keys into this database [default: their original database]
    #[arg(long, value_name = "N")]
    pub(super) into: Option<u64>,
    /// Import only keys that match a pattern, as in KEYS
    #[arg(long = "match", value_name = "PATTERN")]
    pub(super) matching: Option<String>,
    /// Report what would be imported, without writing
    #[arg(long)]
    pub(super) check: bool,
    /// Write all skipped keys, with reasons, to a file
    #[arg(long, value_name = "FILE")]
    pub(super) list: Option<PathBuf>,
    /// Accept the base file of an append-only directory, which lacks all writes since the last rewrite
    #[arg(long)]
    pub(super) allow_aof_base: bool,
}
