//! The settings with which this node connects to its source.

use crate::inbox::Inboxes;
use crate::redis_sync::target::setting;
use crate::redis_sync::trusted::Trusted;
use quorate_client::args::Secured;
use std::path::PathBuf;

/// Bytes of a certificate or key file for replication.
/// At the bound: the node does not connect, and logs why.
const FILE_BYTES_MAX: u64 = 16 << 20;

pub(super) struct Login {
    /// The `AUTH` command; empty without a password.
    pub(super) auth: Vec<String>,
    pub(super) tls: Secured,
}

impl Login {
    /// Reads the current settings. `needs_tls` overrides `tls-replication`, which a restart resets.
    pub(super) fn query(inboxes: &Inboxes, needs_tls: bool) -> Result<Self, String> {
        let node = &mut Trusted::connect(inboxes)?;
        let mut login = Self { auth: Vec::new(), tls: Secured::default() };
        let (user, password) = (setting(node, "masteruser")?, setting(node, "masterauth")?);
        if !password.is_empty() {
            login
                .auth
                .extend(["AUTH".into(), user, password].into_iter().filter(|it| !it.is_empty()));
        }
        if needs_tls || setting(node, "tls-replication")? == "yes" {
            login.tls = Secured {
                tls: true,
                login: None,
                cacert: file(node, "tls-replication-ca-file")?,
                cert: file(node, "tls-client-cert-file")?,
                key: file(node, "tls-client-key-file")?,
            };
        }
        Ok(login)
    }
}

fn file(node: &mut Trusted, name: &str) -> Result<Option<PathBuf>, String> {
    let path = setting(node, name)?;
    match std::fs::metadata(&path) {
        _ if path.is_empty() => Ok(None),
        Ok(found) if found.is_file() && found.len() <= FILE_BYTES_MAX => Ok(Some(path.into())),
        Ok(_) => Err(format!("{name} {path:?} is not a PEM file")),
        Err(error) => Err(format!("cannot read {name} {path:?}: {error}")),
    }
}
