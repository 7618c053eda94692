//! What `quorate restore` takes.

use clap::Args;
use quorate_backup::Place;
use quorate_client::args::Secured;
use std::path::PathBuf;

const RESTORE_ABOUT: &str = "\
Makes a data directory from a backup, with which `quorate serve` starts: everything as it was at a moment.
From the backup of a cluster it is one node of a new cluster, which has all keys, spaces and users, and
which others can join.

With --into it writes some keys of the backup to a node or cluster that runs, and leaves the rest there
alone.";

const RESTORE_HELP: &str = "\
Times may be 20:15, \"2026-12-24 20:15\", 2026-12-24T20:15:00Z, \"10 minutes ago\", -10m, or seconds since
1970. What is restored is the last moment of the backup that is not after it.

Examples:
  quorate restore /backup --list                            what can be restored
  quorate restore /backup --check                           is it any good?
  quorate restore /backup --data ./restored                 the last moment
  quorate restore /backup --data ./restored --to 20:15      before somebody's mistake at 20:16
  quorate restore /backup --to -1h --into 127.0.0.1:6379 --prefix cart: --replace
  quorate restore /backup --to -1h --into 127.0.0.1:6379 --prefix cart: --as old-cart:
  quorate restore /backup --rdb dump.rdb                    a file for Redis

With --check, --into and --rdb the whole backup is restored to a temporary directory, below TMPDIR. Keys that have
expired since then do not come back.

Exit code: 0 it is restored, 1 it failed, 2 the options are invalid, 3 some keys were left out.";

/// What `quorate restore` takes.
#[derive(Debug, Args)]
#[command(long_about = RESTORE_ABOUT, after_help = RESTORE_HELP)]
#[command(group(clap::ArgGroup::new("where").required(true).args(["data", "into", "rdb", "list", "check"])))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Which series, if there are backups of several clusters, as --list names them
    #[arg(long, value_name = "NAME")]
    pub(crate) series: Option<String>,
    /// Make this directory, which is empty or missing, that of a new node
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Write all keys to an RDB file, for Redis 7 and later
    #[arg(long, value_name = "FILE")]
    pub(crate) rdb: Option<PathBuf>,
    /// Say what can be restored
    #[arg(long)]
    pub(crate) list: bool,
    /// Restore it to a temporary directory, start a node with that, and say how many keys it has
    #[arg(long)]
    pub(crate) check: bool,
    /// As of which time [default: the last moment there is]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) to: Option<String>,
    /// Write keys to the node that serves clients there, and its cluster
    #[arg(long, value_name = "HOST:PORT", requires = "which")]
    pub(crate) into: Option<String>,
    /// Those that begin with this; '' for all
    #[arg(long, requires = "into", group = "which")]
    pub(crate) prefix: Option<String>,
    /// Those of this space
    #[arg(long, value_name = "NAME", requires = "into", group = "which")]
    pub(crate) space: Option<String>,
    /// Give them another prefix, in place of theirs
    #[arg(long = "as", value_name = "PREFIX", requires = "into")]
    pub(crate) rename: Option<String>,
    /// Overwrite keys that exist already
    #[arg(long, requires = "into")]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) secured: Secured,
}
