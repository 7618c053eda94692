//! The declared password of the default user: `requirepass` and `requirepass_file`.

use super::given::Values;
use quorate_client::environment;
use quorate_client::text_file::{self, Content};
use std::fmt;
use std::path::Path;

/// Size of a password file.
/// At the bound: the node does not start.
const PASSWORD_FILE_BYTES_MAX: u64 = 4 << 10;

/// A password, of which only the digest is kept.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Password {
    /// SHA-256 in hexadecimal, as in ACL rules.
    pub(crate) digest: String,
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

impl Password {
    /// Returns the configured password, if any.
    pub(super) fn read(
        values: &Values,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, String> {
        match (values.text("requirepass"), values.text("requirepass_file")) {
            (None, None) => Ok(None),
            (Some(password), None) => Ok(Some(Self::new(&password))),
            (None, Some(file)) => {
                Self::from_file(&environment::path(file.into())?, warnings).map(Some)
            }
            (Some(_), Some(_)) => {
                Err("requirepass and requirepass_file are both set; give one of them".into())
            }
        }
    }

    fn new(password: &str) -> Self {
        Self { digest: quorate_cluster::users::digest(password.as_bytes()) }
    }

    fn from_file(path: &Path, warnings: &mut Vec<String>) -> Result<Self, String> {
        read_line(path, "password", warnings).map(|it| Self::new(&it))
    }
}

/// Reads a file with one line, which holds the secret `what`.
pub(super) fn read_line(
    path: &Path,
    what: &str,
    warnings: &mut Vec<String>,
) -> Result<String, String> {
    let invalid = |why: &str| format!("cannot read the {what} from {}: {why}", path.display());
    let text = text_file::read(path, PASSWORD_FILE_BYTES_MAX, Content::Secret)
        .map_err(|error| invalid(&error.to_string()))?;
    let (password, rest) = text.split_once(['\r', '\n']).unwrap_or((&text, ""));
    if !rest.trim().is_empty() {
        Err(invalid("the file has more than one line"))
    } else if password.is_empty() {
        Err(invalid("the file is empty"))
    } else {
        if password.contains('\0') {
            warnings.push(format!(
                "the {what} in {} has zero bytes, which count as part of it; if the file is UTF-16, \
                 save it as UTF-8",
                path.display()
            ));
        }
        if password.trim() != password {
            warnings.push(format!(
                "the {what} in {} begins or ends with white space, which counts as part of it",
                path.display()
            ));
        }
        Ok(password.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_one_line_with_the_password() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("password");
        assert!(
            Password::from_file(&path, &mut Vec::new())
                .unwrap_err()
                .contains("cannot read the password")
        );
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            Password::from_file(&path, &mut Vec::new())
        };
        for text in [" 'a b'", " 'a b'\n", "\u{feff} 'a b'\r\n", " 'a b'\n  \n"] {
            assert_eq!(read(text), Ok(Password::new(" 'a b'")), "{text:?}");
        }
        assert_eq!(read("a\0b\n"), Ok(Password::new("a\0b")));
        std::fs::write(&path, b"\xFF\xFE\xE9\0\r\0\n\0").unwrap();
        assert_eq!(Password::from_file(&path, &mut Vec::new()), Ok(Password::new("é")));
        for (text, why) in [("\n", "empty"), ("a\nb", "one line"), (&"a".repeat(5_000), "4096")] {
            assert!(read(text).unwrap_err().contains(why), "{why}");
        }
    }
}
