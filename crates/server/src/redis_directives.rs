//! Applies the Redis directives that need a started node, before it serves its first client.

use crate::config::Config;
use crate::config::redis_conf::translation::Outcome;
use crate::inbox::Inboxes;
use crate::redis_sync::trusted::Trusted;
use quorate_resp::{ErrorCode, Value};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a node waits for its cluster to store a user or a setting of `redis.conf`.
/// At the bound: the start fails, without having served a client.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The names of the users that directives have defined, one per line.
const DECLARED_USERS: &str = "declared-users";

/// Applies them and logs the outcomes. `is_open` says whether clients need no password.
pub(crate) fn apply(
    config: &Config,
    dir: &Path,
    inboxes: &Inboxes,
    is_open: &mut bool,
) -> Result<(), String> {
    let redis = &config.redis;
    if redis.outcomes.is_empty() {
        return Ok(());
    }
    let node = &mut Trusted::connect(inboxes)?;
    for (name, value) in &redis.settings {
        // A stored setting needs a quorum to change, but the node must be able to start without one.
        let current = texts(&ask(node, &["CONFIG", "GET", name])?).pop().unwrap_or_default();
        let letters = |text: &str| {
            std::collections::BTreeSet::from_iter(text.replace('A', "g$lshzxetd").chars())
        };
        if name != "notify-keyspace-events" || letters(&current) != letters(value) {
            ask(node, &["CONFIG", "SET", name, value])
                .map_err(|why| format!("cannot apply {name}: {why}"))?;
        }
    }
    delete_undeclared(node, &dir.join(DECLARED_USERS), config)?;
    for (name, rules) in &redis.users {
        let password = config
            .password
            .as_ref()
            .filter(|_| name == "default")
            .map(|it| format!("#{}", it.digest));
        // The user's line does not lift requirepass.
        let rules = rules.iter().map(|it| {
            password.as_ref().filter(|_| it.eq_ignore_ascii_case("nopass")).unwrap_or(it).as_str()
        });
        let words = Vec::from_iter(["ACL", "SETUSER", name, "reset"].into_iter().chain(rules));
        ask(node, &words).map_err(|why| format!("cannot apply the user '{name}': {why}"))?;
    }
    let users = texts(&ask(node, &["ACL", "LIST"])?);
    let mut others = Vec::new();
    for user in &users {
        match &Vec::from_iter(user.split(' '))[..] {
            [_, "default", rules @ ..] => {
                *is_open = rules.contains(&"on") && rules.contains(&"nopass");
            }
            [_, name, ..] if !redis.users.contains_key(*name) => others.push(*name),
            _ => {}
        }
    }
    let exposed = config.listening.addresses.iter().find(|it| !it.ip().is_loopback());
    if let Some(address) = exposed.filter(|_| redis.is_protected && *is_open) {
        return Err(format!(
            "protected-mode is on, but {address} would admit other machines without a password; \
             set requirepass, bind 127.0.0.1, or set protected-mode to no"
        ));
    }
    for (outcome, names) in &redis.outcomes {
        match outcome {
            Outcome::Unsupported(_) => tracing::warn!("{}", outcome.describe(names)),
            _ => tracing::info!("{}", outcome.describe(names)),
        }
    }
    if !others.is_empty() {
        tracing::warn!(
            "these stored users are in no Redis directive, and stay until ACL DELUSER: {}",
            others.join(", ")
        );
    }
    Ok(())
}

/// Users are stored, but removing a user's line must revoke its access, as it does in Redis.
fn delete_undeclared(node: &mut Trusted, record: &Path, config: &Config) -> Result<(), String> {
    let before = std::fs::read_to_string(record).unwrap_or_default();
    let users = &config.redis.users;
    for name in before.lines().filter(|it| *it != "default" && !users.contains_key(*it)) {
        ask(node, &["ACL", "DELUSER", name])
            .map_err(|why| format!("cannot delete the user '{name}': {why}"))?;
        tracing::warn!("the user '{name}' was deleted, because no directive defines it any more");
    }
    let now = String::from_iter(users.keys().flat_map(|name| [name, "\n"]));
    if now != before {
        crate::datadir::write_file(record, now.as_bytes())
            .map_err(|error| format!("cannot write {}: {error}", record.display()))?;
    }
    Ok(())
}

fn ask(node: &mut Trusted, words: &[&str]) -> Result<Value, String> {
    let deadline = Instant::now() + STORE_TIMEOUT;
    loop {
        match node.ask(words) {
            Err(why) if ErrorCode::of(&why).is_transient() && Instant::now() < deadline => {
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
}

fn texts(reply: &Value) -> Vec<String> {
    match reply {
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into()],
        _ => Vec::new(),
    }
}
