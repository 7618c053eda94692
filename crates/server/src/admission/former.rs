//! The peer addresses that a node with `--members` knew before its own address changed.
//!
//! Copies that start while the whole original cluster is unreachable look like a cluster that has moved.
//! They must stay away from it when it returns. So a node that has moved finds its cluster through the
//! list, and uses a former address again only once a peer has announced it. The file has one per line.

use crate::config::Config;
use crate::datadir::{FORMER_ADDRESSES, write_file};
use crate::error::ServeError;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(crate) struct FormerAddresses {
    path: PathBuf,
    addresses: BTreeSet<String>,
}

impl FormerAddresses {
    /// Without a list, the recorded addresses are the only way to the cluster, so none is withheld.
    pub(crate) fn read(dir: &Path, config: &Config) -> Self {
        let path = dir.join(FORMER_ADDRESSES);
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let is_unlisted = |address: &String| {
            config.description.as_ref().is_some_and(|it| !it.members.contains(address))
        };
        Self { path, addresses: text.lines().map(str::to_owned).filter(is_unlisted).collect() }
    }

    pub(crate) fn contains(&self, address: &str) -> bool {
        self.addresses.contains(address)
    }

    pub(super) fn replace(&mut self, new: impl Iterator<Item = String>) -> Result<(), ServeError> {
        self.addresses = new.collect();
        self.write()
    }

    /// Allows an address again.
    pub(crate) fn remove(&mut self, address: &str) {
        if self.addresses.remove(address)
            && let Err(error) = self.write()
        {
            tracing::warn!("{error}");
        }
    }

    fn write(&self) -> Result<(), ServeError> {
        let text = String::from_iter(self.addresses.iter().map(|it| format!("{it}\n")));
        write_file(&self.path, text.as_bytes()).map_err(|source| ServeError::DataDir {
            doing: "write",
            path: self.path.clone(),
            source,
        })
    }
}
