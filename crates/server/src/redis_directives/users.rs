//! Makes the stored users follow the `user` directives.
//!
//! `declared-users` has a line for each user that this node has applied: its name and the digest of its rules.
//! That shows which lines were removed. In a cluster only changed lines apply, as with `requirepass`, so
//! a restart needs no quorum and undoes nothing. A node without that record applies every line.

use super::{ask, texts};
use crate::config::Config;
use crate::datadir::{DataDir, write_file};
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::users::digest;
use std::collections::BTreeMap;

const RECORD: &str = "declared-users";
const DEFAULT: &str = "default";

pub(super) fn apply(node: &mut Trusted, config: &Config, dir: &DataDir) -> Result<(), String> {
    let (users, path) = (declared(config)?, dir.path.join(RECORD));
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let mut record = BTreeMap::from_iter(
        text.lines()
            .filter_map(|it| it.split_once(' '))
            .map(|(name, sum)| (name.to_owned(), sum.to_owned())),
    );
    let save = |record: &BTreeMap<String, String>| {
        let text = String::from_iter(record.iter().map(|(name, sum)| format!("{name} {sum}\n")));
        write_file(&path, text.as_bytes())
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    };
    for (name, rules) in &users {
        let sum = digest(rules.join("\n").as_bytes());
        let is_changed = record.get(name) != Some(&sum);
        if is_changed || dir.belongs.is_none() {
            set(node, name, rules, dir.belongs.is_some())
                .map_err(|why| format!("cannot apply the user '{name}': {why}"))?;
        }
        if is_changed {
            record.insert(name.clone(), sum);
            save(&record)?;
        }
    }
    // Removals come last, so that an invalid rule deletes nobody.
    for name in Vec::from_iter(record.keys().filter(|it| !users.contains_key(*it)).cloned()) {
        remove(node, &name, config)
            .map_err(|why| format!("cannot remove the user '{name}': {why}"))?;
        record.remove(&name);
        save(&record)?;
    }
    let mut others = texts(&ask(node, &["ACL", "USERS"])?);
    others.retain(|it| it != DEFAULT && !users.contains_key(it));
    if !others.is_empty() {
        tracing::warn!(
            "these stored users are in no Redis directive, and stay until ACL DELUSER: {}",
            others.join(", ")
        );
    }
    Ok(())
}

/// Whether the default user's line lets clients in without a password. Later rules override earlier ones.
pub(super) fn declares_open(config: &Config) -> bool {
    let rules = config.redis.users.get(DEFAULT).map_or(&[][..], Vec::as_slice);
    let since_password = rules.rsplit(|it| it.starts_with(['>', '#'])).next().unwrap_or_default();
    has(rules, "on") && has(since_password, "nopass")
}

/// Whether clients need no password.
pub(super) fn is_open(node: &mut Trusted) -> Result<bool, String> {
    let facts = texts(&ask(node, &["ACL", "GETUSER", DEFAULT])?);
    Ok(has(&facts, "on") && has(&facts, "nopass"))
}

/// Returns the users, with `requirepass` in place of the default user's `nopass`.
fn declared(config: &Config) -> Result<BTreeMap<String, Vec<String>>, String> {
    let mut users = config.redis.users.clone();
    if let Some((rules, password)) = users.get_mut(DEFAULT).zip(config.password.as_ref()) {
        let hashed = format!("#{}", password.digest);
        rules
            .iter_mut()
            .filter(|it| it.eq_ignore_ascii_case("nopass"))
            .for_each(|it| it.clone_from(&hashed));
        let mut plain = rules.iter().filter_map(|it| it.strip_prefix('>'));
        if has(rules, "on")
            && !has(rules, &hashed)
            && !plain.any(|it| digest(it.as_bytes()) == password.digest)
        {
            return Err(
                "requirepass and `user default` have different passwords; remove one".into()
            );
        }
    }
    Ok(users)
}

fn set(node: &mut Trusted, name: &str, rules: &[String], in_cluster: bool) -> Result<(), String> {
    if in_cluster && name == DEFAULT && has(rules, "on") && has(rules, "nopass") {
        // This is answered only once the node knows the current users.
        ask(node, &["ACL", "SETUSER", DEFAULT])?;
        if !is_open(node)? {
            return Err(
                "nopass would remove the password of the whole cluster; change the line".into()
            );
        }
    }
    ask(
        node,
        &Vec::from_iter(
            ["ACL", "SETUSER", name, "reset"].into_iter().chain(rules.iter().map(String::as_str)),
        ),
    )
    .map(drop)
}

fn remove(node: &mut Trusted, name: &str, config: &Config) -> Result<(), String> {
    let result = match (name, &config.password) {
        (DEFAULT, None) => "keeps its rules until ACL SETUSER",
        (DEFAULT, Some(password)) => {
            let hashed = format!("#{}", password.digest);
            ask(node, &["ACL", "SETUSER", DEFAULT, "reset", "on", &hashed, "~*", "&*", "+@all"])?;
            "has all rights and the password of requirepass"
        }
        _ => ask(node, &["ACL", "DELUSER", name]).map(|_| "was deleted")?,
    };
    tracing::warn!("no directive defines the user '{name}' any more, so it {result}");
    Ok(())
}

fn has(words: &[String], word: &str) -> bool {
    words.iter().any(|it| it.eq_ignore_ascii_case(word))
}
