//! Makes the stored users follow the `user` directives.
//!
//! In a cluster only changed lines apply, as with `requirepass`, so a restart needs no quorum and undoes
//! nothing. A node without a record cannot tell whether its lines are outdated. It applies them to a cluster
//! whose users nobody has set, and otherwise only closes an open default user.

use super::record::Record;
use super::{RETRY_PAUSE, ask, catch_up, texts};
use crate::config::Config;
use crate::redis_sync::trusted::Trusted;
use quorate_cluster::users::{User, Users};
use std::collections::BTreeMap;

const DEFAULT: &str = "default";

/// In the record if the default user's line has passwords, which then end with that line.
const OWN_PASSWORDS: &str = "default-passwords";

/// The rules of each user, as `ACL LIST` shows them.
type Lines = BTreeMap<String, String>;

/// Returns the users whose lines are not in effect.
pub(super) fn apply(
    node: &mut Trusted,
    config: &Config,
    record: &mut Record,
    in_cluster: bool,
) -> Result<Vec<String>, String> {
    let users = declared(config)?;
    // As written, so that a new `requirepass` changes no line.
    let written = |name: &str| line_of(&config.redis.users[name]);
    let mut changed = Vec::from_iter(
        users.iter().filter(|(name, _)| !in_cluster || !record.has(&key(name), &written(name))),
    );
    if in_cluster && !changed.is_empty() {
        catch_up(node)?;
        let was_open = is_open(node)?;
        if record.is_new()
            && !stored(node)?.into_values().eq(Users::default().iter().map(|it| line_of(it)))
        {
            changed.retain(|(name, user)| *name == DEFAULT && was_open && !admits_all(user));
            // Another founder may be storing the same lines.
            std::thread::sleep(RETRY_PAUSE);
        } else if !was_open
            && changed.iter().any(|(name, user)| *name == DEFAULT && admits_all(user))
        {
            return Err("`user default … nopass` would remove the password of the whole cluster; change the line".into());
        } else {
            // After an interruption, the next start continues.
            record.save()?;
        }
    }
    let before = stored(node)?;
    let had_passwords = record.has(OWN_PASSWORDS, "");
    for (name, user) in changed.into_iter().filter(|it| before.get(it.0) != Some(&line_of(it.1))) {
        let mut rules = rules_of(user);
        let stored_passwords = before.get(name).map_or_else(Vec::new, |it| passwords(it));
        if in_cluster
            && *user != config.redis.users[name]
            && !had_passwords
            && !stored_passwords.is_empty()
        {
            // Its password is that of `requirepass`, which may be outdated, and has its own rule.
            rules.retain(|it| !it.starts_with('#'));
            rules.extend(stored_passwords);
        }
        replace(node, name, &rules)
            .map_err(|why| format!("cannot apply the user '{name}': {why}"))?;
    }
    users.keys().for_each(|name| record.insert(&key(name), &written(name)));
    match config.redis.users.get(DEFAULT) {
        Some(user) if !user.digests.is_empty() => record.insert(OWN_PASSWORDS, ""),
        // The passwords of a removed line stay until something replaces them.
        None if config.password.is_none() => {}
        _ => record.remove(OWN_PASSWORDS),
    }
    remove_undeclared(node, config, record, in_cluster)?;
    not_in_effect(node, config, users)
}

/// The name of a user's entry in the record.
fn key(name: &str) -> String {
    format!("user {name}")
}

/// Removes the users whose lines were removed.
fn remove_undeclared(
    node: &mut Trusted,
    config: &Config,
    record: &mut Record,
    in_cluster: bool,
) -> Result<(), String> {
    let removed = record
        .names()
        .filter_map(|it| it.strip_prefix("user "))
        .filter(|it| !config.redis.users.contains_key(*it));
    for name in Vec::from_iter(removed.map(String::from)) {
        if in_cluster {
            catch_up(node)?;
        }
        match stored(node)?.get(&name) {
            Some(line) if !in_cluster || record.has(&key(&name), line) => {
                remove(node, &name, config)
                    .map_err(|why| format!("cannot remove the user '{name}': {why}"))?;
            }
            Some(line)
                if name == DEFAULT
                    && config.password.is_some()
                    && record.has(&key(&name), &with_nopass(line)) =>
            {
                replace(node, DEFAULT, &all_rights(passwords(line)))?;
                tracing::warn!(
                    "no directive defines the user '{name}' any more, so it has all rights"
                );
            }
            Some(_) => {
                tracing::warn!("the user '{name}' stays, since it differs from its removed line");
            }
            None => {}
        }
        record.remove(&key(&name));
    }
    Ok(())
}

/// Returns the declared users that differ from the stored ones, and logs the undeclared ones.
fn not_in_effect(
    node: &mut Trusted,
    config: &Config,
    users: BTreeMap<String, User>,
) -> Result<Vec<String>, String> {
    let stored = stored(node)?;
    let others = Vec::from_iter(
        stored.keys().filter(|it| *it != DEFAULT && !users.contains_key(*it)).cloned(),
    );
    if !others.is_empty() {
        tracing::warn!(
            "these stored users are in no Redis directive, and stay until ACL DELUSER: {}",
            others.join(", ")
        );
    }
    // `requirepass` applies later, and reports by itself.
    let comparable = |name: &str, line: &str| {
        let is_password = |rule: &&str| {
            name == DEFAULT
                && config.password.is_some()
                && config.redis.users[name].digests.is_empty()
                && (rule.starts_with('#') || *rule == "nopass")
        };
        Vec::from_iter(line.split(' ').filter(|it| !is_password(it))).join(" ")
    };
    Ok(users
        .into_iter()
        .filter(|(name, user)| {
            stored
                .get(name)
                .is_none_or(|it| comparable(name, it) != comparable(name, &line_of(user)))
        })
        .map(|it| it.0)
        .collect())
}

/// Whether clients need no password.
pub(super) fn is_open(node: &mut Trusted) -> Result<bool, String> {
    let facts = texts(&ask(node, &["ACL", "GETUSER", DEFAULT])?);
    Ok(["on", "nopass"].iter().all(|flag| facts.iter().any(|it| it == flag)))
}

fn admits_all(user: &User) -> bool {
    user.enabled && user.any_password
}

fn rules_of(user: &User) -> Vec<String> {
    user.rules().iter().map(|it| String::from_utf8_lossy(it).into()).collect()
}

fn line_of(user: &User) -> String {
    rules_of(user).join(" ")
}

fn passwords(line: &str) -> Vec<String> {
    line.split(' ').filter(|it| it.starts_with('#')).map(String::from).collect()
}

/// Returns a stored line as it is written beside `requirepass`.
fn with_nopass(line: &str) -> String {
    let mut rules = Vec::from_iter(line.split(' ').filter(|it| !it.starts_with('#')));
    rules.insert(1, "nopass");
    rules.join(" ")
}

fn all_rights(mut passwords: Vec<String>) -> Vec<String> {
    passwords.extend(["on", "~*", "&*", "+@all"].map(String::from));
    passwords
}

fn replace(node: &mut Trusted, name: &str, rules: &[String]) -> Result<(), String> {
    let words =
        ["ACL", "SETUSER", name, "reset"].into_iter().chain(rules.iter().map(String::as_str));
    ask(node, &Vec::from_iter(words)).map(drop)
}

fn stored(node: &mut Trusted) -> Result<Lines, String> {
    let lines = texts(&ask(node, &["ACL", "LIST"])?);
    let users = lines.iter().filter_map(|it| it.strip_prefix("user ")?.split_once(' '));
    Ok(users.map(|(name, rules)| (name.into(), rules.into())).collect())
}

/// Returns the users, with `requirepass` in place of the default user's `nopass`.
fn declared(config: &Config) -> Result<BTreeMap<String, User>, String> {
    let mut users = config.redis.users.clone();
    if let Some((user, password)) = users.get_mut(DEFAULT).zip(config.password.as_ref()) {
        if std::mem::take(&mut user.any_password) {
            user.digests.push(password.digest.clone());
        }
        if user.enabled && !user.digests.contains(&password.digest) {
            return Err(
                "requirepass and `user default` have different passwords; remove one".into()
            );
        }
    }
    Ok(users)
}

fn remove(node: &mut Trusted, name: &str, config: &Config) -> Result<(), String> {
    let result = match (name, &config.password) {
        (DEFAULT, None) => "keeps its rules until ACL SETUSER",
        (DEFAULT, Some(password)) => {
            replace(node, DEFAULT, &all_rights(vec![format!("#{}", password.digest)]))?;
            "has all rights and the password of requirepass"
        }
        _ => ask(node, &["ACL", "DELUSER", name]).map(|_| "was deleted")?,
    };
    tracing::warn!("no directive defines the user '{name}' any more, so it {result}");
    Ok(())
}
