//! Cleans up values that no shell has processed. Those from environment files, service units and
//! the configuration may still have quotes, a carriage return or a `~`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Returns a variable's trimmed, unquoted value, or `None` if that is empty.
pub fn variable(name: impl AsRef<OsStr>) -> Option<String> {
    let text = std::env::var_os(name)?;
    Some(unquoted(&text.to_string_lossy()).to_owned()).filter(|text| !text.is_empty())
}

/// Strips surrounding white space and one pair of quotes.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner =
        ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.unwrap_or(text)
}

/// Strips only the line ending, since a password may contain quotes and spaces.
pub fn without_line_end(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

/// Decodes a part of a URL. Returns `None` if a `%` starts no escape, or the result is not UTF-8.
pub fn percent_decoded(text: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    // The library keeps a stray `%`. Each escape is two bytes longer than its byte.
    (decoded.len() + 2 * text.matches('%').count() == text.len()).then(|| decoded.into_owned())
}

/// Unquotes a path and expands a leading `~`. A path that exists as written is unchanged, because
/// an earlier release may have put data there.
pub fn path(written: PathBuf) -> Result<PathBuf, String> {
    path_with_home(written, std::env::home_dir().as_deref())
}

fn path_with_home(written: PathBuf, home: Option<&Path>) -> Result<PathBuf, String> {
    let Some(text) = written.to_str().filter(|_| !written.exists()) else { return Ok(written) };
    let path = Path::new(unquoted(text));
    match (path.strip_prefix("~"), home) {
        (Ok(below), Some(home)) => Ok(home.join(below)),
        (Ok(_), None) => Err(format!("there is no home directory for the ~ in {}", path.display())),
        (Err(_), _) => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_cleaned_unless_it_exists_as_written() {
        let meant = |text: &str| path_with_home(text.into(), Some(Path::new("/home/a"))).unwrap();
        for (text, expected) in [
            ("~/quorate", "/home/a/quorate"),
            ("\"~/my data\"\r", "/home/a/my data"),
            ("~other/x", "~other/x"),
            ("a/~/b", "a/~/b"),
        ] {
            assert_eq!(meant(text), Path::new(expected), "{text:?}");
        }
        assert!(path_with_home("~/quorate".into(), None).is_err());
        let dir = tempfile::tempdir().unwrap();
        let odd = dir.path().join("data\r");
        std::fs::create_dir(&odd).unwrap();
        assert_eq!(meant(odd.to_str().unwrap()), odd);
    }
}
