//! The files of a byzantine space.
//!
//! ```text
//! byzantine/NAME/
//!   member.json   this node's public key, and the port that it suggests
//!   charter.toml  the accepted charter
//!   charter.copy  the same
//!   journal/      the private key, votes and blocks
//!   journal.damaged-N/  a journal that was repaired
//!   root/         how far the journal reaches
//!   store/        the table
//!   store.damaged/  an unreadable table, until another has replaced it
//!   evidence-ID.txt  conflicting votes of the replica whose key begins with ID
//!   accept.toml   written by `quorate space accept`
//!   forget        written by `quorate space forget`
//!   export.rdb    fetched by `quorate space export`, with export.rdb.proof
//!   origin.rdb    the export that the charter resumes, until the first checkpoint after it
//! ```
//!
//! Accepting and forgetting take effect only through those files. Neither a client nor another node
//! of the cluster, which could create any user, can do so over the network.

use crate::datadir::write_file;
use quorate_base::hex::hex;
use quorate_byzantine::{MemberId, PublicKey, SecretKey};
use quorate_client::os::random;
use quorate_drivers::byzantine::{SpaceJournal, read_journal, take_key};
use quorate_storage::durable;
use quorate_storage::journal::FileDisk;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(crate) const ROOT: &str = "byzantine";
pub(super) const CHARTER: &str = "charter.toml";
pub(super) const CHARTER_COPY: &str = "charter.copy";
pub(crate) const JOURNAL: &str = "journal";
pub(crate) const STORE: &str = "store";
pub(super) const DAMAGED_STORE: &str = "store.damaged";
const MEMBER: &str = "member.json";

/// The charter that the node is asked to accept.
pub const ACCEPT: &str = "accept.toml";
/// Permits the node to delete the directory.
pub const FORGET: &str = "forget";
/// The export that the charter resumes.
pub const ORIGIN: &str = "origin.rdb";
/// The result of an export.
pub const EXPORT: &str = "export.rdb";

/// The public part of a node's membership in a space.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LocalMember {
    /// The public key, in hexadecimal.
    pub key: String,
    /// A port that was free when the key was created.
    pub port: u16,
    /// The space's directory.
    pub directory: PathBuf,
}

impl LocalMember {
    /// Reads the member in a space's directory.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let stored: Self = serde_json::from_slice(&std::fs::read(directory.join(MEMBER))?)
            .map_err(|why| io::Error::other(format!("{MEMBER} is corrupt: {why}")))?;
        // The data directory may have been moved.
        Ok(Self { directory: directory.into(), ..stored })
    }

    /// Creates the directory with a new key, replacing the remains of an interrupted attempt. A key that
    /// has yet to be used stays, since other members may list it.
    pub(super) fn create(directory: &Path, port: u16) -> io::Result<Self> {
        let journal = read_journal(&mut FileDisk::reading(&directory.join(JOURNAL))).ok();
        let unused = journal.filter(|it| it.damage().is_none() && it.shards().len() == 1);
        if let Some(seed) = unused.and_then(|mut it| take_key(&mut it)) {
            return Self::write(directory, SecretKey::new(&seed).public(), port);
        }
        remove(directory)?;
        durable::create_dir_all(&directory.join(JOURNAL))?;
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).map_err(|_| io::Error::other("no random numbers"))?;
        let disk = FileDisk::open(&directory.join(JOURNAL), true)?;
        SpaceJournal::create(disk, random()?, &seed).map_err(io::Error::other)?;
        Self::write(directory, SecretKey::new(&seed).public(), port)
    }

    pub(super) fn write(directory: &Path, key: PublicKey, port: u16) -> io::Result<Self> {
        let member = Self { key: hex(&key.0), port, directory: directory.into() };
        write_file(&directory.join(MEMBER), &serde_json::to_vec(&member)?)?;
        Ok(member)
    }

    /// Whether the node has accepted a charter.
    pub fn has_charter(&self) -> bool {
        [CHARTER, CHARTER_COPY].iter().any(|name| self.directory.join(name).exists())
    }
}

/// Returns the file with the evidence against a replica.
pub(super) fn evidence(directory: &Path, against: MemberId) -> PathBuf {
    directory.join(format!("evidence-{against:08x}.txt"))
}

/// Returns the directories of all spaces.
pub(crate) fn list(root: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let visible = entries.iter().filter(|it| !it.file_name().to_string_lossy().starts_with('.'));
    Ok(visible.map(std::fs::DirEntry::path).collect())
}

/// Deletes a directory atomically, so that a crash cannot leave a key without its votes.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    let trash = directory.with_file_name(".deleted");
    if trash.exists() {
        std::fs::remove_dir_all(&trash)?;
    }
    if !directory.exists() {
        return Ok(());
    }
    std::fs::rename(directory, &trash)?;
    durable::sync_dir(&directory.with_file_name(""))?;
    std::fs::remove_dir_all(&trash)
}
