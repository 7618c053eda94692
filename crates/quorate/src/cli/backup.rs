//! `quorate backup`.

use clap::{Args, Subcommand};
use quorate_backup::{How, Place};
use quorate_client::args::At;

const BACKUP_ABOUT: &str = "\
Copies a node, or a whole cluster, while it serves: everything as of one moment, to a directory or to
S3-compatible storage. `quorate restore` brings it back.";

const BACKUP_HELP: &str = "\
URL is a directory or s3://BUCKET/PATH. Credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
AWS_WEB_IDENTITY_TOKEN_FILE or AWS_PROFILE. Set AWS_REGION, and AWS_ENDPOINT_URL for other providers.

Examples:
  quorate backup create /backup                       one backup; the next one copies what has changed
  quorate backup follow s3://bucket/shop --keep 7d    goes on, so that any moment can be restored
  quorate backup verify /backup --deep                whether it is of any use
  quorate restore /backup --list                      what can be restored

`follow` runs until it is stopped, and goes on where it ended when it is started again.

To encrypt a backup, put `openssl rand -hex 32` into a file for --key-file, or into QUORATE_BACKUP_KEY.
Keep it elsewhere too: nobody can read the backup without it.

Exit code: 0 all is well, 1 it failed, 2 the options are invalid.";

/// What `quorate backup` takes.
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
    /// Make a backup of this moment
    Create {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        how: How,
        /// Copy everything into a new series that depends on no earlier backup
        #[arg(long)]
        full: bool,
    },
    /// Make one and add what changes, until it is stopped
    Follow {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        how: How,
    },
    /// Find out whether a backup is whole, and to which times one can go back
    Verify {
        #[command(flatten)]
        place: Place,
        /// Restore the last moment as well, and have a node serve it for a try
        #[arg(long)]
        deep: bool,
    },
}
