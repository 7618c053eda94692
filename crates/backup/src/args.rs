//! The options that locate a repository and control how it is written.

use clap::Args;
use quorate_base::Millis;
use quorate_base::text::printable;
use quorate_client::args::{duration_flag, rate_flag};
use quorate_cluster::regions;
use std::path::PathBuf;

/// The location and key of a repository.
#[derive(Debug, Args)]
pub struct Place {
    /// A directory, or s3://BUCKET/PATH
    #[arg(value_name = "URL")]
    pub(crate) url: String,
    /// File with the encryption key [default: the key in QUORATE_BACKUP_KEY]
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,

    /// Succeed although the backup may lack data, such as the writes of an unreachable eventual replica
    #[arg(long)]
    pub(crate) allow_incomplete: bool,
}

/// The rate limit, retention, region and omissions of a backup.
#[derive(Debug, Args)]
pub struct How {
    /// Maximum table bytes to read per second, such as 100mb [default: 32mb while serving clients,
    /// otherwise unlimited]
    #[arg(long, value_name = "SIZE", value_parser = rate_flag)]
    pub rate: Option<u64>,
    /// Keep this period restorable, such as 7d, and delete this cluster's older backups
    #[arg(long, value_name = "TIME", value_parser = duration_flag)]
    pub keep: Option<Millis>,
    /// Region of this machine and the repository; required with strict spaces
    #[arg(long, value_name = "NAME", value_parser = regions::parse_one)]
    pub region: Option<String>,
    /// Leave out these spaces, which the backup cannot hold: byzantine ones, and strict ones that may
    /// not be in --region. Any other omission makes it incomplete
    #[arg(long, value_name = "SPACE,...", value_delimiter = ',')]
    pub without: Vec<String>,
}

impl Place {
    /// Fails if a backup has shortfalls, or only warns if they are allowed.
    pub fn admit(&self, what: &str, shortfalls: &[String]) -> Result<(), String> {
        let text = format!("{what} may lack writes: {}", shortfalls.join("; "));
        match shortfalls {
            [] => {}
            _ if self.allow_incomplete => eprintln!("quorate: {}", printable(&text)),
            _ => return Err(format!("{text}. --allow-incomplete accepts that")),
        }
        Ok(())
    }
}
