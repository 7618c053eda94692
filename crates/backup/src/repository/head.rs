//! `quorate-backup.json`, the header that identifies a repository.
//!
//! ```json
//! { "format": 1, "id": "<32 hex digits>", "key_check": "<32 hex digits>" }
//! ```
//!
//! The id is an input to key derivation. Encrypted repositories have `key_check`, which detects a
//! wrong key without revealing the right one.
//!
//! Format 2 adds generations (`repository/generation.rs`) and field TTLs. A repository is raised before
//! its first cut that may have either, so older releases read it until then.

use super::RepositoryError;
use super::key::Key;
use super::sealed::{Seal, random};
use super::storage::Storage;
use quorate_base::hex::hex;
use serde::{Deserialize, Serialize};

pub(super) const NAME: &str = "quorate-backup.json";

/// The version of the layout and the objects. A release reads all earlier versions.
const FORMAT: u64 = 2;
const FIRST_FORMAT: u64 = 1;

#[derive(Serialize, Deserialize)]
struct Head {
    format: u64,
    id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_check: Option<String>,
}

/// Encodes the header of a new repository.
pub(super) fn new(key: Option<&Key>) -> Vec<u8> {
    let id = hex(&random::<16>());
    let key_check = key.map(|key| check(key, &id));
    encode(&Head { format: FIRST_FORMAT, id, key_check })
}

/// Raises a repository, whose header was `opened`, to the current format.
pub(super) fn raise(storage: &Storage, opened: &[u8]) -> Result<(), RepositoryError> {
    let parse = |text| {
        serde_json::from_slice::<Head>(text)
            .map_err(|error| RepositoryError::Head(format!("{storage}/{NAME}"), error.to_string()))
    };
    let text = storage.get(NAME)?.ok_or_else(|| RepositoryError::Gone(storage.to_string()))?;
    let (head, opened) = (parse(&text)?, parse(opened)?);
    if (&head.id, &head.key_check) != (&opened.id, &opened.key_check) {
        let why = format!("{NAME} now belongs to another repository");
        return Err(RepositoryError::Inconsistent(storage.to_string(), why));
    }
    if head.format < FORMAT {
        storage.put(NAME, &encode(&Head { format: FORMAT, ..head }))?;
    }
    Ok(())
}

fn encode(head: &Head) -> Vec<u8> {
    let mut text = serde_json::to_vec_pretty(head).expect("it has only text and numbers");
    text.push(b'\n');
    text
}

/// Checks the format and the key, and returns the seal for the repository at `place`.
pub(super) fn open(place: &str, text: &[u8], key: Option<&Key>) -> Result<Seal, RepositoryError> {
    #[derive(Deserialize)]
    struct Format {
        format: u64,
    }
    let damaged = |error: serde_json::Error| {
        RepositoryError::Head(format!("{place}/{NAME}"), error.to_string())
    };
    // The rest may look different in other formats.
    let Format { format } = serde_json::from_slice(text).map_err(damaged)?;
    if format > FORMAT {
        return Err(RepositoryError::Later(place.to_owned(), format));
    }
    let head: Head = serde_json::from_slice(text).map_err(damaged)?;
    match (key, &head.key_check) {
        (None, None) => Ok(Seal::plain()),
        (None, Some(_)) => Err(RepositoryError::KeyMissing(place.to_owned())),
        (Some(_), None) => Err(RepositoryError::KeyNeedless(place.to_owned())),
        (Some(key), Some(expected)) if check(key, &head.id) == *expected => {
            Ok(Seal::encrypted(&key.derive("objects", &head.id)))
        }
        (Some(_), Some(_)) => Err(RepositoryError::KeyWrong(place.to_owned())),
    }
}

fn check(key: &Key, id: &str) -> String {
    hex(&key.derive("check", id)[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_checked_at_once() {
        let key = |digit: &str| Key::parse(&digit.repeat(64), "x").unwrap();
        let (plain, encrypted) = (new(None), new(Some(&key("a"))));
        let said = |head: &[u8], key: Option<&Key>| {
            open("URL", head, key).map_or_else(|error| error.to_string(), |_| String::new())
        };
        assert_eq!(said(&plain, None), "");
        assert_eq!(said(&encrypted, Some(&key("a"))), "");
        assert!(said(&encrypted, Some(&key("b"))).ends_with("with another key"));
        assert!(said(&encrypted, None).ends_with("set QUORATE_BACKUP_KEY"));
        assert!(said(&plain, Some(&key("a"))).contains("is not encrypted"));
        assert!(said(b"{\"format\":3,\"all\":\"new\"}", None).contains("a later release"));
        assert!(said(b"", None).starts_with("URL/quorate-backup.json is damaged"));
    }
}
