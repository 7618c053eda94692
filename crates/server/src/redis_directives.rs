//! Applies the Redis directives that need a started node, before it serves its first client.

mod users;

use crate::config::Config;
use crate::config::redis_conf::translation::Outcome;
use crate::datadir::DataDir;
use crate::inbox::Inboxes;
use crate::redis_sync::trusted::Trusted;
use quorate_resp::{ErrorCode, Value};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long a node waits for its cluster to store a user or a setting of `redis.conf`.
/// At the bound: the start fails, without having served a client.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Applies them and logs the outcomes. `is_open` says whether clients need no password.
pub(crate) fn apply(
    config: &Config,
    dir: &DataDir,
    inboxes: &Inboxes,
    is_open: &mut bool,
) -> Result<(), String> {
    let mut outcomes = config.redis.outcomes.clone();
    if outcomes.is_empty() {
        return Ok(());
    }
    let mut reject = |name: &str, why: String| {
        if outcomes.values_mut().any(|names| names.remove(name)) {
            outcomes.entry(Outcome::Unsupported(why)).or_default().insert(name.into());
        }
    };
    // A refused start must not have removed the stored password.
    check_protection(config, users::declares_open(config))?;
    let node = &mut Trusted::connect(inboxes)?;
    for (name, value) in &config.redis.settings {
        match set(node, name, value) {
            Ok(()) => {}
            Err(why) if ErrorCode::of(&why).is_transient() || name.starts_with("tls-") => {
                return Err(format!("cannot apply {name}: {why}"));
            }
            Err(why) => reject(name, why),
        }
    }
    if let Some(why) =
        dir.belongs.as_ref().and_then(|it| crate::ignored_settings::other_size(config, &it.map))
    {
        ["maxmemory", "maxmemory-policy"].into_iter().for_each(|name| reject(name, why.clone()));
    }
    if config.redis.has_file || !config.redis.users.is_empty() {
        users::apply(node, config, dir)?;
        *is_open = users::is_open(node)?;
    }
    check_protection(config, *is_open)?;
    for (outcome, names) in outcomes.iter().filter(|it| !it.1.is_empty()) {
        match outcome {
            Outcome::Unsupported(_) => tracing::warn!("{}", outcome.describe(names)),
            _ => tracing::info!("{}", outcome.describe(names)),
        }
    }
    Ok(())
}

fn check_protection(config: &Config, is_open: bool) -> Result<(), String> {
    let exposed = config.listening.addresses.iter().find(|it| !it.ip().is_loopback());
    match exposed.filter(|_| config.redis.is_protected && is_open && config.password.is_none()) {
        Some(address) => Err(format!(
            "protected-mode is on, but {address} would admit other machines without a password; \
             set requirepass, bind 127.0.0.1, or set protected-mode to no"
        )),
        None => Ok(()),
    }
}

fn set(node: &mut Trusted, name: &str, value: &str) -> Result<(), String> {
    // A stored setting needs a quorum to change, but the node must be able to start without one.
    let current = texts(&ask(node, &["CONFIG", "GET", name])?).pop().unwrap_or_default();
    let letters = |text: &str| BTreeSet::from_iter(text.replace('A', "g$lshzxetd").chars());
    if name != "notify-keyspace-events" || letters(&current) != letters(value) {
        ask(node, &["CONFIG", "SET", name, value])?;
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
