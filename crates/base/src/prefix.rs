//! The check for a key prefix that was written as a pattern.
//!
//! ACLs and `SCAN` describe keys with globs, such as `user:*`. A prefix is compared byte by byte, so
//! the same text selects none of the intended keys. `?` and `[` occur in real key names, and a glob
//! for a set of keys rarely lacks a `*`, so only that counts.
//!
//! A prefix is checked where a user gives it. One that is stored counts as confirmed.

use crate::text::printable;
use std::fmt;

/// A prefix that contains a `*` which nobody has confirmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wildcard {
    prefix: String,
    confirmation: &'static str,
}

/// Refuses a prefix that looks like a pattern, unless the user has confirmed that it `is_literal`.
/// The error tells them to add `confirmation` for that.
pub fn check(prefix: &[u8], is_literal: bool, confirmation: &'static str) -> Result<(), Wildcard> {
    if is_literal || !prefix.contains(&b'*') {
        return Ok(());
    }
    Err(Wildcard { prefix: String::from_utf8_lossy(prefix).into_owned(), confirmation })
}

impl Wildcard {
    /// Returns the prefix that selects the same keys as the pattern, if there is one.
    fn intended(&self) -> Option<&str> {
        Some(self.prefix.trim_end_matches('*')).filter(|it| !it.is_empty() && !it.contains('*'))
    }
}

impl fmt::Display for Wildcard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = printable(&self.prefix);
        write!(
            f,
            "the prefix '{prefix}' is not a pattern, and matches only keys with a literal *"
        )?;
        if let Some(intended) = self.intended() {
            write!(f, " (did you mean '{}'?)", printable(intended))?;
        }
        write!(f, ". If the * is part of the key names, add {}", self.confirmation)
    }
}

impl std::error::Error for Wildcard {}

impl From<Wildcard> for String {
    fn from(wildcard: Wildcard) -> Self {
        wildcard.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_in_any_position_needs_confirmation() {
        for prefix in ["", "user:", "search?q=", "[eu]:", "{user}:"] {
            assert_eq!(check(prefix.as_bytes(), false, "it"), Ok(()));
        }
        for (prefix, intended) in [("user:*", Some("user:")), ("user:*:mail", None), ("*", None)] {
            assert_eq!(check(prefix.as_bytes(), false, "it").unwrap_err().intended(), intended);
            assert_eq!(check(prefix.as_bytes(), true, "it"), Ok(()));
        }
        assert!(!check(b"a\r\n*", false, "it").unwrap_err().to_string().contains('\n'));
    }
}
