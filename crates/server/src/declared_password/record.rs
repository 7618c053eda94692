//! `password.hash`: the value of `requirepass` that this node has last acted on.
//!
//! ```text
//! salt 32 │ HMAC-SHA-256(salt, the password's digest) 32 │ SHA-256 of both 32
//! ```
//!
//! The digest is empty if the node has only run without the setting.
//!
//! A damaged record counts as none. Otherwise it would pass for a change, and bring an old password back.

use crate::config::Password;
use crate::datadir::write_file;
use crate::error::ServeError;
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use std::path::Path;
use std::{fs, io};

const FILE: &str = "password.hash";

const FIELD_BYTES: usize = 32;

const NO_PASSWORD: Password = Password { digest: String::new() };

/// How the setting relates to the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Unrecorded,
    /// The node had no such setting before.
    First,
    Unchanged,
    Changed,
}

pub(super) fn compare(dir: &Path, password: &Password) -> Setting {
    let record = fs::read(dir.join(FILE)).unwrap_or_default();
    let parts = record.split_at_checked(2 * FIELD_BYTES);
    if parts.is_none_or(|(body, sum)| digest(&SHA256, body).as_ref() != sum) {
        Setting::Unrecorded
    } else if record == encode(&record[..FIELD_BYTES], password) {
        Setting::Unchanged
    } else if record == encode(&record[..FIELD_BYTES], &NO_PASSWORD) {
        Setting::First
    } else {
        Setting::Changed
    }
}

/// Records that the node has had no setting so far, unless it has a record.
pub(super) fn begin(dir: &Path) {
    if compare(dir, &NO_PASSWORD) == Setting::Unrecorded {
        save(dir, &NO_PASSWORD);
    }
}

/// Records the setting. A failure does not stop the node, which must start on a full disk.
pub(super) fn save(dir: &Path, password: &Password) {
    let (path, mut salt) = (dir.join(FILE), [0; FIELD_BYTES]);
    let salted =
        SystemRandom::new().fill(&mut salt).map_err(|_| io::Error::other("no random numbers"));
    if let Err(error) = salted.and_then(|()| write_file(&path, &encode(&salt, password))) {
        // An outdated record would apply the setting again at every start.
        let _ = fs::remove_file(&path);
        tracing::warn!(%error, "cannot record requirepass; this node will ignore its next change");
    }
}

/// Deletes the records of a directory that was rolled back. A change that the cluster has applied since, and
/// may have superseded, would otherwise be applied again.
pub(crate) fn forget(dir: &Path) -> Result<(), ServeError> {
    let paths = [FILE, crate::redis_directives::record::FILE].map(|it| dir.join(it));
    paths.into_iter().try_for_each(|path| match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(ServeError::DataDir { doing: "remove", path, source })
        }
        _ => Ok(()),
    })
}

fn encode(salt: &[u8], password: &Password) -> Vec<u8> {
    let hash = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, salt), password.digest.as_bytes());
    let body = [salt, hash.as_ref()].concat();
    [&body, digest(&SHA256, &body).as_ref()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_salted_and_damage_is_no_change() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, [old, new]) = (dir.path(), ["a", "b"].map(|it| Password { digest: it.into() }));
        let saved = || {
            save(dir, &old);
            fs::read(dir.join(FILE)).unwrap()
        };
        begin(dir);
        assert_eq!(compare(dir, &old), Setting::First);
        let record = saved();
        begin(dir);
        assert_eq!(compare(dir, &old), Setting::Unchanged);
        assert_ne!(record, saved());
        assert_eq!(
            [compare(dir, &old), compare(dir, &new)],
            [Setting::Unchanged, Setting::Changed]
        );
        for at in 0..record.len() {
            let mut flipped = record.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped, &record[..at]] {
                fs::write(dir.join(FILE), damaged).unwrap();
                assert_eq!(compare(dir, &old), Setting::Unrecorded);
            }
        }
    }
}
