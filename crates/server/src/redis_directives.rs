//! Applies the Redis directives that need a started node, before it serves its first client.

pub(crate) mod record;
mod users;

use crate::config::Config;
use crate::config::redis_conf::translation::Outcome;
use crate::datadir::DataDir;
use crate::inbox::Inboxes;
use crate::redis_sync::trusted::Trusted;
use quorate_resp::{ErrorCode, Value};
use record::Record;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long a node waits for its cluster to store a user or a setting of `redis.conf`.
/// At the bound: the start fails, without having served a client.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The one setting that is stored.
const EVENTS: &str = "notify-keyspace-events";

/// Applies them and logs the outcomes. `is_open` says whether clients need no password.
pub(crate) fn apply(
    config: &Config,
    dir: &DataDir,
    inboxes: &Inboxes,
    is_open: &mut bool,
) -> Result<(), String> {
    let mut outcomes = config.redis.outcomes.clone();
    if outcomes.is_empty() && !config.redis.has_file {
        return Ok(());
    }
    let mut reject = |name: &str, why: String| {
        if outcomes.values_mut().any(|names| names.remove(name)) {
            outcomes.entry(Outcome::Unsupported(why)).or_default().insert(name.into());
        }
    };
    let node = &mut Trusted::connect(inboxes)?;
    let record = &mut Record::read(&dir.path);
    // What a restored node has stored may be of any age, and it has no peer that could know better.
    let in_cluster = dir.belongs.is_some() && (dir.has_peers() || !record.is_new());
    for (name, value) in &config.redis.settings {
        let failed = |why| format!("cannot apply {name}: {why}");
        if name == EVENTS {
            if let Some(why) = set_events(node, value, record, in_cluster).map_err(failed)? {
                reject(name, why);
            }
            continue;
        }
        match ask(node, &["CONFIG", "SET", name, value]) {
            Ok(_) => {}
            // Other versions of Redis have further thresholds, which would only choose an encoding.
            Err(why) if name.contains("-max-listpack-") || name.contains("-max-ziplist-") => {
                reject(name, why);
            }
            Err(why) => return Err(failed(why)),
        }
    }
    if let Some(why) =
        dir.belongs.as_ref().and_then(|it| crate::ignored_settings::other_size(config, &it.map))
    {
        ["maxmemory", "maxmemory-policy"].into_iter().for_each(|name| reject(name, why.clone()));
    }
    if config.redis.has_file || !config.redis.users.is_empty() {
        let ignored = users::apply(node, config, record, in_cluster)?;
        if !ignored.is_empty() {
            let why = format!(
                "the cluster keeps its own rules for {}; change those lines, or use ACL SETUSER",
                ignored.join(", ")
            );
            ["user", "aclfile"].into_iter().for_each(|name| reject(name, why.clone()));
        }
        *is_open = users::is_open(node)?;
    }
    if config.redis.has_file && config.redis.settings.iter().all(|it| it.0 != EVENTS) {
        remove_events(node, record, in_cluster)
            .map_err(|why| format!("cannot reset {EVENTS}: {why}"))?;
    }
    if config.redis.has_file || record.names().next().is_some() {
        record.save()?;
    }
    for (outcome, names) in outcomes.iter().filter(|it| !it.1.is_empty()) {
        match outcome {
            Outcome::Unsupported(_) => tracing::warn!("{}", outcome.describe(names)),
            _ => tracing::info!("{}", outcome.describe(names)),
        }
    }
    Ok(())
}

/// As with users, a member's line replaces the cluster's value only if it was changed. Returns why
/// the line is not in effect, if it is not.
fn set_events(
    node: &mut Trusted,
    value: &str,
    record: &mut Record,
    in_cluster: bool,
) -> Result<Option<String>, String> {
    if in_cluster && !record.has(EVENTS, &letters(value)) {
        catch_up(node)?;
    }
    let current = current_events(node)?;
    let is_changed =
        if record.is_new() { current.is_empty() } else { !record.has(EVENTS, &letters(value)) };
    record.insert(EVENTS, &letters(value));
    if letters(&current) == letters(value) {
        Ok(None)
    } else if in_cluster && !is_changed {
        Ok(Some(format!("the cluster has '{current}'; change the line, or use CONFIG SET")))
    } else {
        ask(node, &["CONFIG", "SET", EVENTS, value]).map(|_| None)
    }
}

/// Turns the events off if a removed line was in effect.
fn remove_events(node: &mut Trusted, record: &mut Record, in_cluster: bool) -> Result<(), String> {
    if in_cluster && record.names().any(|it| it == EVENTS) {
        catch_up(node)?;
    }
    let current = current_events(node)?;
    if !current.is_empty() && record.has(EVENTS, &letters(&current)) {
        ask(node, &["CONFIG", "SET", EVENTS, ""])?;
    }
    record.remove(EVENTS);
    Ok(())
}

/// Returns once the node knows its cluster's current users and settings, as any change does.
fn catch_up(node: &mut Trusted) -> Result<(), String> {
    ask(node, &["ACL", "SETUSER", "default"]).map(drop)
}

fn current_events(node: &mut Trusted) -> Result<String, String> {
    Ok(texts(&ask(node, &["CONFIG", "GET", EVENTS])?).pop().unwrap_or_default())
}

fn letters(events: &str) -> String {
    BTreeSet::from_iter(events.replace('A', "g$lshzxetd").chars()).into_iter().collect()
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
