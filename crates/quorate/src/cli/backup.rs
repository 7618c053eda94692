//! `quorate backup`.

use clap::{Args, Subcommand};
use quorate_backup::{How, Place};
use quorate_client::args::At;
use quorate_client::residency::Destination;

const BACKUP_ABOUT: &str = "\
Take a consistent backup of a running node or cluster, to a directory or S3-compatible storage. \
Use `quorate restore` to restore it.";

const BACKUP_HELP: &str = "\
URL is a directory or s3://BUCKET/PATH. Credentials come from AWS_ACCESS_KEY_ID and \
AWS_SECRET_ACCESS_KEY, AWS_WEB_IDENTITY_TOKEN_FILE or AWS_PROFILE. Set AWS_REGION, and \
AWS_ENDPOINT_URL for other providers.

Examples:
  quorate backup create /backup                     # later runs are incremental
  quorate backup follow s3://bucket/shop --keep 7d  # for point-in-time restore
  quorate backup verify /backup --deep              # test a restore
  quorate restore /backup --list                    # list restorable times

`follow` runs until it is stopped, and resumes where it left off.

To encrypt a backup, put the output of `openssl rand -hex 32` in a file for --key-file, or in \
QUORATE_BACKUP_KEY. Keep a copy elsewhere: the backup is unreadable without the key.

Exit code: 0 success, 1 failure, 2 invalid options.";

/// The options of `quorate backup`.
#[derive(Debug, Args)]
#[command(long_about = BACKUP_ABOUT, after_help = BACKUP_HELP)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    pub(crate) at: At,
    #[command(subcommand)]
    pub(crate) verb: BackupVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Take one backup
    Create {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        how: How,
        /// Copy everything into a new series that depends on no earlier backup
        #[arg(long)]
        full: bool,
    },
    /// Take a backup, then archive the log continuously
    Follow {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        how: How,
    },
    /// List the restorable times, like `quorate restore --list`
    List {
        #[command(flatten)]
        place: Place,
    },
    /// Check a backup's integrity and list the restorable times
    Verify {
        #[command(flatten)]
        place: Place,
        /// Also restore the latest state and start a temporary node on it
        #[arg(long)]
        deep: bool,
        #[command(flatten)]
        destination: Destination,
    },
}
