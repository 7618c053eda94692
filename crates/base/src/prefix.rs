//! The check for a key prefix that was written as a pattern.
//!
//! ACLs and `SCAN` describe keys with globs, such as `user:*`. A prefix is compared byte by byte, so
//! the same text selects none of the intended keys. `?` and `[` occur in real key names, and a glob
//! for a set of keys rarely lacks a `*`, so only that counts.

use crate::text::printable;
use std::fmt;

/// A prefix that contains a `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wildcard {
    prefix: String,
}

/// Fails if the prefix looks like a pattern. The caller decides between a refusal and a warning.
pub fn check(prefix: &[u8]) -> Result<(), Wildcard> {
    if !prefix.contains(&b'*') {
        return Ok(());
    }
    Err(Wildcard { prefix: String::from_utf8_lossy(prefix).into_owned() })
}

impl Wildcard {
    /// Whether the prefix ends with the `*`.
    pub fn is_trailing(&self) -> bool {
        self.prefix.ends_with('*')
    }

    /// Returns the prefix that selects the same keys as the pattern, if there is one.
    pub fn intended(&self) -> Option<&str> {
        Some(self.prefix.trim_end_matches('*')).filter(|it| !it.is_empty() && !it.contains('*'))
    }

    /// Returns the reason why a strict space cannot have this prefix.
    pub fn refusal(&self) -> String {
        format!(
            "{self}. The rule would protect no other key; if the * is part of the key names, add \
             --literal-prefix (LITERAL yes)"
        )
    }
}

impl fmt::Display for Wildcard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = printable(&self.prefix);
        write!(
            f,
            "the prefix '{prefix}' is not a pattern, and matches only keys with a literal *"
        )?;
        match self.intended() {
            Some(intended) => write!(f, " (did you mean '{}'?)", printable(intended)),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Wildcard {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_in_any_position_is_reported() {
        for prefix in ["", "user:", "search?q=", "[eu]:", "{user}:"] {
            assert_eq!(check(prefix.as_bytes()), Ok(()));
        }
        for (prefix, intended) in [("user:*", Some("user:")), ("user:*:mail", None), ("*", None)] {
            assert_eq!(check(prefix.as_bytes()).unwrap_err().intended(), intended);
        }
        assert!(!check(b"a\r\n*").unwrap_err().refusal().contains('\n'));
    }
}
