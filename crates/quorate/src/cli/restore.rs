//! The options of `quorate restore`.

use clap::Args;
use quorate_backup::Place;
use quorate_client::args::Secured;
use quorate_client::residency::Destination;
use std::path::PathBuf;

const RESTORE_ABOUT: &str = "\
Restore a backup, as of a point in time, to a data directory for `quorate serve`. A cluster's \
backup becomes a new one-node cluster with all keys, spaces and users, which other nodes can \
join.

With --into, write selected keys to a running node or cluster instead, leaving its other keys \
untouched.";

const RESTORE_HELP: &str = "\
TIME may be 20:15, \"2026-12-24 20:15\", 2026-12-24T20:15:00Z, \"10 minutes ago\", -10m, or Unix \
seconds. The latest backed-up state at or before that time is restored.

Examples:
  quorate restore /backup --list                        # list restorable times
  quorate restore /backup --check                       # test a restore
  quorate restore /backup --data ./restored             # the latest state
  quorate restore /backup --data ./restored --to 20:15  # a point in time
  quorate restore /backup --rdb dump.rdb                # export for Redis
  quorate restore /backup --to -1h --into :6379 --prefix cart: --replace
  quorate restore /backup --to -1h --into :6379 --prefix cart: --as old-cart:

--check, --into and --rdb first restore the whole backup to a temporary directory under TMPDIR. \
Keys that have since expired are not restored.

Exit code: 0 success, 1 failure, 2 invalid options, 3 some keys were skipped.";

/// The options of `quorate restore`.
#[derive(Debug, Args)]
#[command(long_about = RESTORE_ABOUT, after_help = RESTORE_HELP)]
#[command(group(clap::ArgGroup::new("where").required(true).args(["data", "into", "rdb", "list", "check"])))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Series from --list, if the repository holds several clusters
    #[arg(long, value_name = "NAME")]
    pub(crate) series: Option<String>,
    /// Restore to this data directory, which must be empty or missing
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Write all keys to an RDB file, for Redis 7 and later
    #[arg(long, value_name = "FILE")]
    pub(crate) rdb: Option<PathBuf>,
    /// Omit the TTLs of hash fields, which Valkey and Redis before 7.4 cannot read
    #[arg(long, requires = "rdb")]
    pub(crate) drop_field_ttls: bool,

    /// List the restorable times
    #[arg(long)]
    pub(crate) list: bool,
    /// Restore to a temporary node and count its keys
    #[arg(long)]
    pub(crate) check: bool,
    /// Point in time to restore [default: the latest]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) to: Option<String>,
    /// Write keys to the running node or cluster at this client address
    #[arg(long, value_name = "HOST:PORT", requires = "which")]
    pub(crate) into: Option<String>,
    /// With --into: restore the keys with this prefix; '' for all
    #[arg(long, requires = "into", group = "which")]
    pub(crate) prefix: Option<String>,
    /// With --into: restore the keys of this space
    #[arg(long, value_name = "NAME", requires = "into", group = "which")]
    pub(crate) space: Option<String>,
    /// With --into: replace the keys' prefix with this one
    #[arg(long = "as", value_name = "PREFIX", requires = "into")]
    pub(crate) rename: Option<String>,
    /// Confirm that a * in --prefix or --as is part of the key names; a prefix is never a pattern
    #[arg(long, requires = "into")]
    pub(crate) literal_prefix: bool,
    /// Overwrite existing keys
    #[arg(long, requires = "into")]
    pub(crate) replace: bool,
    /// Write values over 1 MiB in parts, which spares the node's memory but is not atomic
    #[arg(long, requires = "replace")]
    pub(crate) split: bool,
    #[command(flatten)]
    pub(crate) destination: Destination,
    #[command(flatten)]
    pub(crate) secured: Secured,
}
