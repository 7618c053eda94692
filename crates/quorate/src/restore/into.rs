//! Keys of a backup, written to a node that runs.

use super::source::Moment;
use super::trial::Trial;
use super::walk::walk;
use crate::cli::{At, RestoreArgs};
use crate::import::{Report, Writer};
use std::process::ExitCode;

/// The exit code if something was left out.
const LEFT_OUT: u8 = 3;

/// Which keys, and what becomes of their names.
#[derive(Debug, Default, PartialEq, Eq)]
struct Wanted {
    prefix: Vec<u8>,
    /// Prefixes of spaces within the one that is wanted.
    without: Vec<Vec<u8>>,
    rename: Option<Vec<u8>>,
}

/// Restores a moment for a while and copies keys of it to the first node in the list `address` that answers.
pub(super) fn take_over(
    moment: &Moment,
    address: &str,
    args: &RestoreArgs,
) -> Result<(String, ExitCode), String> {
    let at = At {
        nodes: address.split(',').map(str::to_owned).collect(),
        secured: args.secured.clone(),
    };
    let mut report = Report::default();
    // Whoever cannot be reached need not be waited for.
    let mut writer = Writer::open(&at, (args.replace, false), &mut report)?;
    let (trial, mut client) = Trial::start(moment)?;
    let rename = args.rename.as_ref().map(|prefix| prefix.clone().into_bytes());
    let wanted = match &args.space {
        Some(name) => Wanted::of_space(&trial.restored.spaces, name)?,
        None => {
            let prefix = args.prefix.clone().unwrap_or_default().into_bytes();
            Wanted { prefix, ..Wanted::default() }
        }
    };
    let wanted = Wanted { rename, ..wanted };
    let copied = trial.databases().into_iter().try_for_each(|database| {
        client.ask(&["SELECT", &database.to_string()])?;
        walk(&mut client, &wanted.pattern(), &|key| wanted.has(key), &mut |key, expiry, payload| {
            writer.restore(database.into(), &wanted.name(key), expiry, payload)
        })
    });
    // The connection may have been idle for long while the backup was restored.
    copied.and_then(|()| writer.finish()).map_err(|why| {
        format!("{why}. What was written stays; run it again to go on: what is there is kept")
    })?;
    let code = if report.has_left() { ExitCode::from(LEFT_OUT) } else { ExitCode::SUCCESS };
    Ok((report.text(false).trim_end().to_owned(), code))
}

impl Wanted {
    /// The keys of a space: those that no space within it has.
    fn of_space(spaces: &[(String, Vec<u8>)], name: &str) -> Result<Self, String> {
        let found = spaces.iter().find(|(other, _)| other == name);
        let (_, prefix) = found.ok_or_else(|| {
            let names: Vec<&str> = spaces.iter().map(|(name, _)| name.as_str()).collect();
            format!("the backup has no space '{name}', but {}", names.join(", "))
        })?;
        let within = spaces.iter().map(|(_, other)| other);
        let within = within.filter(|other| *other != prefix && other.starts_with(prefix));
        Ok(Self { prefix: prefix.clone(), without: within.cloned().collect(), rename: None })
    }

    /// What SCAN is to look for.
    fn pattern(&self) -> Vec<u8> {
        let mut pattern = Vec::new();
        for &byte in &self.prefix {
            if b"*?[]\\^".contains(&byte) {
                pattern.push(b'\\');
            }
            pattern.push(byte);
        }
        pattern.push(b'*');
        pattern
    }

    fn has(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && !self.without.iter().any(|prefix| key.starts_with(prefix))
    }

    /// What a key is called where it is written.
    fn name(&self, key: &[u8]) -> Vec<u8> {
        match &self.rename {
            Some(prefix) => [prefix, &key[self.prefix.len()..]].concat(),
            None => key.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_space_are_those_that_no_other_has() {
        let space = |name: &str, prefix: &[u8]| (name.to_owned(), prefix.to_vec());
        let spaces = [space("default", b""), space("cart", b"cart:"), space("old", b"cart:old:")];
        let cart = Wanted::of_space(&spaces, "cart").unwrap();
        assert!(cart.has(b"cart:1") && !cart.has(b"cart:old:1") && !cart.has(b"car"));
        let default = Wanted::of_space(&spaces, "default").unwrap();
        assert!(default.has(b"car") && !default.has(b"cart:1"));
        assert!(Wanted::of_space(&spaces, "x").unwrap_err().contains("default, cart, old"));

        let rename = Some(b"new*".to_vec());
        let wanted = Wanted { prefix: b"a*[b".to_vec(), rename, ..Wanted::default() };
        assert_eq!(wanted.pattern(), b"a\\*\\[b*");
        assert_eq!(wanted.name(b"a*[bc"), b"new*c");
    }
}
