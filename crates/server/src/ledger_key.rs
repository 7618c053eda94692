//! `ledger.key`: the 32-byte Ed25519 seed with which a node signs its residency statements.

use crate::datadir::write_file;
use quorate_ledger::SigningKey;
use ring::rand::{SecureRandom as _, SystemRandom};
use std::io;
use std::path::Path;

pub(crate) const FILE: &str = "ledger.key";

/// Describes why a start would not use the directory's key.
pub(crate) fn fault(dir: &Path) -> Option<String> {
    let why = match std::fs::read(dir.join(FILE)) {
        Ok(seed) if seed.len() != 32 => "it has the wrong length".into(),
        Err(error) if error.kind() != io::ErrorKind::NotFound => error.to_string(),
        _ => return None,
    };
    Some(format!("{FILE} is unusable ({why}); the node will sign with a new key"))
}

/// Reads the directory's key, or creates one. A lost key does not stop the node: the ledger shows it.
pub(crate) fn load(dir: &Path) -> io::Result<SigningKey> {
    let path = dir.join(FILE);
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
