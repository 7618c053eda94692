//! `ledger.key`: the 32-byte Ed25519 seed with which a node signs its residency statements.

use crate::datadir::write_file;
use quorate_ledger::SigningKey;
use ring::rand::{SecureRandom as _, SystemRandom};
use std::io;
use std::path::Path;

/// Reads the directory's key, or creates one. A lost key does not stop the node: the ledger shows it.
pub(crate) fn load(dir: &Path) -> io::Result<SigningKey> {
    let path = dir.join("ledger.key");
    let may_write = match std::fs::read(&path).map(<[u8; 32]>::try_from) {
        Ok(Ok(seed)) => return Ok(SigningKey::from_seed(seed)),
        Ok(Err(_)) => {
            tracing::warn!(path = %path.display(), "replacing the corrupt ledger key");
            true
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        // The error may pass.
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "using another ledger key until the next start");
            false
        }
    };
    let mut seed = [0; 32];
    SystemRandom::new().fill(&mut seed).map_err(|_| io::Error::other("no random numbers"))?;
    if may_write && let Err(error) = write_file(&path, &seed) {
        tracing::warn!(path = %path.display(), %error, "cannot save the ledger key");
    }
    Ok(SigningKey::from_seed(seed))
}
