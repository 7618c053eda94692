//! The user's key of an encrypted backup: 32 bytes, written as 64 hexadecimal digits.

use super::RepositoryError;
use quorate_base::hex::unhex;
use quorate_client::text_file::{self, Content};
use ring::hmac;
use std::path::Path;

/// The environment variable that holds the key if no file is given.
const VARIABLE: &str = "QUORATE_BACKUP_KEY";

/// The size of a key file.
/// At the bound: an error.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An encryption key. It is never printed or stored.
pub struct Key([u8; 32]);

impl Key {
    /// Reads the key from `file`, or else from `QUORATE_BACKUP_KEY`, if either is set.
    pub(crate) fn find(file: Option<&Path>) -> Result<Option<Self>, RepositoryError> {
        if let Some(path) = file {
            let shown = path.display().to_string();
            let text = text_file::read(path, FILE_BYTES_MAX, Content::Ascii).map_err(|error| {
                RepositoryError::Key(format!("{shown} cannot be read: {error}"))
            })?;
            return Self::parse(&text, &shown).map(Some);
        }
        let text = quorate_client::environment::variable(VARIABLE);
        if text.is_none() && std::env::var_os(VARIABLE).is_some() {
            eprintln!("quorate: {VARIABLE} is empty, so no key is used");
        }
        text.map(|text| Self::parse(&text, VARIABLE)).transpose()
    }

    /// Parses a key. `place` names its source in errors.
    pub(crate) fn parse(text: &str, place: &str) -> Result<Self, RepositoryError> {
        // A variable may have been filled from a file with a byte order mark.
        let digits = text.trim_start_matches('\u{feff}').trim();
        let key = unhex(digits).and_then(|bytes| bytes.try_into().ok());
        key.map(Self).ok_or_else(|| {
            let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
            let found = match digits.chars().count() {
                0 => "nothing".to_owned(),
                count if is_hex => format!("{count}"),
                _ => "other characters".to_owned(),
            };
            RepositoryError::Key(format!(
                "{place} is not a valid key: expected 64 hexadecimal digits (`openssl rand -hex \
                 32`), but it has {found}"
            ))
        })
    }

    /// Derives a subkey for one purpose in the repository `id`.
    pub(super) fn derive(&self, purpose: &str, id: &str) -> [u8; 32] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        let tag = hmac::sign(&key, format!("quorate backup {id} {purpose}").as_bytes());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_from_files_of_any_editor() {
        let digits = "0123456789abcdefABCDEF".repeat(3)[..64].to_owned();
        let expected = Key::parse(&digits, "x").map(|key| key.0).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        for text in [format!("{digits}\n"), format!("\u{feff}{digits}\r\n"), format!(" {digits} ")]
        {
            std::fs::write(&path, text).unwrap();
            assert_eq!(Key::find(Some(&path)).unwrap().unwrap().0, expected);
        }
        let none = Key::find(Some(&dir.path().join("none"))).map(|_| ()).unwrap_err().to_string();
        assert!(none.contains("none cannot be read: No such file"), "{none}");
    }

    #[test]
    fn invalid_keys_are_rejected_without_being_shown() {
        for (text, found) in [
            ("", "nothing"),
            ("\r\n", "nothing"),
            ("abcd", "it has 4"),
            (&"a".repeat(63), "it has 63"),
            (&"a".repeat(66), "it has 66"),
            ("correct horse battery staple", "other characters"),
            (&"é".repeat(32), "other characters"),
        ] {
            let error = Key::parse(text, "the file").map(|_| ()).unwrap_err().to_string();
            assert!(
                error.starts_with("the file is not a valid key") && error.ends_with(found),
                "{error}"
            );
        }
    }
}
