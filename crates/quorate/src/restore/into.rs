//! `quorate restore --into`: copies keys from a backup to a running node.

use super::residency::{Limits, check_copy};
use super::trial::{ASK_NUMBERS, Trial, number_of};
use super::walk::walk;
use crate::cli::RestoreArgs;
use quorate_backup::call;
use quorate_backup::restore::RestorePoint;
use quorate_base::text::prefix_pattern;
use quorate_client::args::At;
use quorate_client::connection::Session;
use quorate_client::import::{Report, Writer};
use quorate_client::output;
use quorate_data::database;
use quorate_resp::ErrorCode;
use quorate_resp::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

/// The exit code if something was left out.
const LEFT_OUT: u8 = 3;

/// How long the target may take to answer that.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

const NEEDS_INTO: &str = "--prefix, --space and --as need --into, because --data and --rdb write the \
                          whole backup; nothing was written";

/// Selects and renames keys.
#[derive(Debug, Default, PartialEq, Eq)]
struct Wanted {
    /// The database of a space, by its number before any `SWAPDB`; `None` for all databases.
    database: Option<u8>,
    prefix: Vec<u8>,
    /// Prefixes of nested spaces, which are excluded.
    without: Vec<Vec<u8>>,
    rename: Option<Vec<u8>>,
}

/// Copies the selected keys from a temporary node to the first node in `address` that answers.
pub(super) fn copy_keys(
    point: &RestorePoint,
    limits: &Limits,
    address: &str,
    args: &RestoreArgs,
) -> Result<(String, ExitCode), String> {
    for given in args.prefix.iter().chain(&args.rename) {
        quorate_base::prefix::check(given.as_bytes(), args.literal_prefix, "--literal-prefix")?;
    }
    let at = At {
        nodes: address.split(',').map(str::to_owned).collect(),
        secured: args.secured.clone(),
    };
    let mut report = Report::default();
    // Connect first, so that a wrong address fails before a long restore.
    let mut writer = Writer::open(&at, true, (args.replace, false), &mut report)?;
    writer.split_large_values(args.split);
    let (trial, mut client) = Trial::start(point)?;
    let target_rules = writer.rules()?;
    let Value::Bulk(numbers) = client.ask(&ASK_NUMBERS)? else {
        return Err("the restored node does not list its databases".into());
    };
    let source_rules = limits.rules(&numbers);
    let mut released = BTreeSet::new();
    let wanted = Wanted::of(args, &trial)?;
    let databases: Vec<(u8, u8)> = match wanted.database {
        Some(database) => {
            let source = number_of(database, &client.ask(&ASK_NUMBERS)?);
            let source = source.ok_or("the restored node does not list its databases")?;
            // The user may lack the permission.
            let target = match writer.is_foreign() {
                true => Value::Null,
                false => call(&mut Session::open(&at, TIMEOUT)?, &ASK_NUMBERS)?,
            };
            vec![(source, number_of(database, &target).unwrap_or(source))]
        }
        None => trial.databases(&mut client)?.into_iter().map(|number| (number, number)).collect(),
    };
    let (targets, mut large) = (BTreeMap::from_iter(databases.iter().copied()), BTreeMap::new());
    let mut copy = |source: u8, key: &[u8], expiry, payload: &[u8]| -> Result<(), String> {
        let target = targets[&source];
        let name = wanted.name(key);
        for space in source_rules.iter().filter_map(|it| it.strict_space(source.into(), key)) {
            let checked = check_copy(space, target_rules.strict_space(target.into(), &name));
            if !args.destination.release {
                checked?;
            } else if checked.is_err() && released.insert(&space.name) {
                limits.record_release(&at, &target_rules, space)?;
            }
        }
        target_rules.check_key(target.into(), &name)?;
        Ok(writer.restore(target.into(), &name, expiry, payload)?)
    };
    let copied = databases.into_iter().try_for_each(|(source, _)| {
        client.ask(&["SELECT", &source.to_string()])?;
        // This waits until every shard serves.
        client.count()?;
        let visit = &mut |key: &[u8], expiry, payload: &[u8]| copy(source, key, expiry, payload);
        large.insert(source, walk(&mut client, &wanted.pattern(), &|key| wanted.has(key), visit)?);
        Ok(())
    });
    let copied = copied.and_then(|()| {
        trial.visit_large(client, large, &mut |source, entry, stored| {
            let payload =
                quorate_data::rdb::stored_payload(entry, stored).map_err(|it| it.to_string())?;
            copy(source, database::name(entry.key()), entry.expiry().unwrap_or(0), &payload)
        })
    });
    // The connection may have been idle for long while the backup was restored.
    copied.and_then(|()| Ok(writer.finish()?)).map_err(|why| {
        let advice = if ErrorCode::of(&why) == ErrorCode::Residency {
            ""
        } else {
            "; run it again to continue"
        };
        format!("{why}. Keys already written remain{advice}")
    })?;
    output::fields(report.json());
    let code = if report.has_left() { ExitCode::from(LEFT_OUT) } else { ExitCode::SUCCESS };
    Ok((report.text(false).trim_end().to_owned(), code))
}

/// Fails if the selection would omit or rename a key, which only `--into` can do. Released scripts may
/// pass one that changes nothing.
pub(super) fn check_selects_all(point: &RestorePoint, args: &RestoreArgs) -> Result<(), String> {
    let (trial, mut client) = Trial::start(point)?;
    let (wanted, numbers) = (Wanted::of(args, &trial)?, client.ask(&ASK_NUMBERS)?);
    for number in trial.databases(&mut client)? {
        client.ask(&["SELECT", &number.to_string()])?;
        // This waits until every shard serves.
        client.count()?;
        let is_other = wanted.database.is_some_and(|it| number_of(it, &numbers) != Some(number));
        let is_affected = |key: &[u8]| is_other || !wanted.has(key) || wanted.name(key) != key;
        if !walk(&mut client, b"*", &is_affected, &mut |_, _, _| Err(NEEDS_INTO.into()))?.is_empty()
        {
            return Err(NEEDS_INTO.into());
        }
    }
    Ok(())
}

/// Names and prefixes of all spaces. The backup of a standalone node does not list those of databases.
fn spaces(trial: &Trial) -> Vec<(String, Vec<u8>)> {
    let mut spaces = trial.restored.spaces.clone();
    if trial.restored.cluster.is_none() {
        let space = |number| (format!("database-{number}"), database::marker(number).to_vec());
        spaces.extend((1..database::DATABASES).map(space));
    }
    spaces
}

impl Wanted {
    fn of(args: &RestoreArgs, trial: &Trial) -> Result<Self, String> {
        let wanted = match &args.space {
            Some(name) => Self::of_space(&spaces(trial), name)?,
            None => Self {
                prefix: args.prefix.clone().unwrap_or_default().into_bytes(),
                ..Self::default()
            },
        };
        Ok(Self { rename: args.rename.clone().map(String::into_bytes), ..wanted })
    }

    /// Selects the keys of a space, excluding nested spaces.
    fn of_space(spaces: &[(String, Vec<u8>)], name: &str) -> Result<Self, String> {
        let found = spaces.iter().find(|(other, _)| other == name);
        let (_, prefix) = found.ok_or_else(|| {
            let names: Vec<&str> = spaces.iter().map(|(name, _)| name.as_str()).collect();
            format!("the backup has no space '{name}'; its spaces are {}", names.join(", "))
        })?;
        if let Some(number) = database::of_prefix(prefix) {
            return Ok(Self { database: Some(number), ..Self::default() });
        }
        let within = spaces.iter().map(|(_, other)| other);
        let within = within.filter(|other| database::of_prefix(other).is_none());
        let within = within.filter(|other| *other != prefix && other.starts_with(prefix));
        Ok(Self {
            database: Some(0),
            prefix: prefix.clone(),
            without: within.cloned().collect(),
            rename: None,
        })
    }

    /// Returns the `SCAN` pattern for the prefix.
    fn pattern(&self) -> Vec<u8> {
        prefix_pattern(&self.prefix)
    }

    fn has(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && !self.without.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns a key's name on the target.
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
