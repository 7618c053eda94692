//! `ledger.key`: the 32-byte Ed25519 seed with which a node signs its residency statements.

use crate::identity_files::{self, LEDGER_KEY};
use quorate_ledger::SigningKey;
use ring::rand::{SecureRandom as _, SystemRandom};
use std::io;
use std::path::Path;

/// Describes why a start would not use the directory's key.
pub(crate) fn fault(dir: &Path) -> Option<String> {
    let why = match identity_files::read(dir, LEDGER_KEY) {
        Ok(Some(seed)) if seed.len() != 32 => "it has the wrong length".into(),
        Err(error) => error.to_string(),
        _ => return None,
    };
    Some(format!("{LEDGER_KEY} is unusable ({why}); the node will sign with a new key"))
}

/// Reads the directory's key, or creates one. A lost key does not stop the node: the ledger shows it.
pub(crate) fn load(dir: &Path) -> io::Result<SigningKey> {
    let path = dir.join(LEDGER_KEY);
    let may_write = match identity_files::read(dir, LEDGER_KEY)
        .map(|it| it.map(<[u8; 32]>::try_from))
    {
        Ok(Some(Ok(seed))) => return Ok(SigningKey::from_seed(seed)),
        Ok(Some(Err(_))) => {
            tracing::warn!(path = %path.display(), "replacing the corrupt ledger key");
            true
        }
        Ok(None) => true,
        // The error may pass.
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "using another ledger key until the next start");
            false
        }
    };
    let mut seed = [0; 32];
    SystemRandom::new().fill(&mut seed).map_err(|_| io::Error::other("no random numbers"))?;
    if may_write && let Err(error) = identity_files::write(dir, LEDGER_KEY, &seed) {
        tracing::warn!(path = %path.display(), %error, "cannot save the ledger key");
    }
    Ok(SigningKey::from_seed(seed))
}
