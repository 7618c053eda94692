//! Checks the identity files, the root and the journal of a stopped node, and changes nothing.

use crate::datadir::read_identity;
use crate::error::{Error, ServeError};
use crate::identity_files::{self, NODE};
use crate::read_errors::{self, BAD_BLOCKS_MAX};
use quorate_storage::journal::{Contents, Expected, FileDisk, JournalError, Rot};
use std::path::{Path, PathBuf};

/// What [`inspect`] found.
#[derive(Debug)]
pub struct Inspection {
    /// Empty if everything is intact.
    pub findings: Vec<Finding>,
    /// The journal. Given a table's checkpoint, [`Contents::take`] says what its shard lacks.
    pub journal: Contents,
    /// Whether the node belongs to a cluster; `None` if its identity is lost.
    pub is_member: Option<bool>,
}

/// A damaged file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    /// A file has an intact copy, so nothing is lost.
    #[error("{} is missing, corrupt or out of date; the next start rewrites it", .0.display())]
    Repairable(PathBuf),
    /// An identity file has no intact copy, so the node does not start.
    #[error("{} cannot be used: {reason}", path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Synced frames are corrupt or missing. The tables may contain all that they held.
    #[error("{0}")]
    Journal(Rot),
    /// The device cannot read so much of a journal that a start takes it for an outage.
    #[error("the device cannot read large parts of {}", .0.display())]
    Unreadable(PathBuf),
}

/// Checks the data directory `dir`. The caller must make sure that no node uses it. Fails if it is no
/// data directory, has a newer format, or cannot be read.
pub fn inspect(dir: &Path) -> Result<Inspection, Error> {
    let mut findings = Vec::new();
    let (expected, is_member) = match read_identity(dir) {
        Ok(Some((identity, belongs))) => {
            if identity.has_root() {
                findings.extend(identity_files::faulty(dir)?.into_iter().map(Finding::Repairable));
            }
            let expected = identity.expected_journal(dir.join("store").exists());
            (expected, Some(belongs.is_some() || identity.cluster.is_some()))
        }
        Ok(None) => {
            let why = format!("{} is not a data directory: it has no {NODE}", dir.display());
            return Err(ServeError::Config(why).into());
        }
        Err(error) => {
            findings.push(match error {
                ServeError::Identity { path, reason } => Finding::Identity { path, reason },
                ServeError::NoIdentity(path) => {
                    Finding::Identity { path, reason: "it is missing".into() }
                }
                error => return Err(error.into()),
            });
            (Expected::Segments, None)
        }
    };
    let read = read_journal(dir.join("journal"), |disk| Contents::read(disk, expected));
    let (journal, outage) = read.map_err(ServeError::Journal)?;
    findings.extend(outage);
    findings.extend(journal.invalid_roots().iter().cloned().map(Finding::Repairable));
    findings.extend(journal.damage().cloned().map(Finding::Journal));
    Ok(Inspection { findings, journal, is_member })
}

/// Reads a journal around all its bad sectors. Also returns a finding if a start would not accept that many.
pub(crate) fn read_journal(
    journal: PathBuf,
    read: impl Fn(&mut FileDisk) -> Result<Contents, JournalError>,
) -> Result<(Contents, Option<Finding>), JournalError> {
    let journal = crate::damage::find(journal);
    let (contents, bad_blocks) = read_errors::read_journal(&journal, usize::MAX, read)?;
    Ok((contents, (bad_blocks.len() > BAD_BLOCKS_MAX).then_some(Finding::Unreadable(journal))))
}
