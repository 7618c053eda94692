//! Applies `requirepass` before the node serves its first client.
//!
//! Users are stored with the data and shared by a cluster, and a restart with an old setting must not
//! undo a change of password. So the setting replaces a password only if it differs from the setting
//! that this node has recorded, which may be that it had none. A member without a record cannot tell
//! whether its setting is outdated, and leaves the cluster's password alone. A node without peers, such
//! as a restored one, has no such doubt: its stored password may be of any age, so the setting applies.

mod record;

pub(crate) use record::forget;

use crate::config::{Config, Password};
use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::inbox::Inboxes;
use crate::redis_sync::trusted::Trusted;
use crate::serve::spawn;
use quorate_resp::{ErrorCode, Value};
use record::Setting;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// How long a node waits for its cluster to accept the password.
/// At the bound: the start fails, without having served a client.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(60);

/// How long clients wait for the cluster to accept a changed password.
/// At the bound: the node serves with the former one, so that it can be recovered, and keeps trying.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

const CHANGE_PAUSE: Duration = Duration::from_secs(1);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What the default user needs to log in.
#[derive(Debug, PartialEq, Eq)]
enum Login {
    Nothing,
    ThisPassword,
    /// This password or another, as during a gradual rotation.
    Several,
    /// Another password, or the user is switched off.
    Other,
}

/// Gives a directory its first record, unless the node is a member with a setting of unknown age. Must
/// precede the joining of any peer.
pub(crate) fn prepare(config: &Config, dir: &DataDir) {
    if config.password.is_none() || !dir.has_peers() {
        record::begin(&dir.path);
    }
}

/// Returns once the default user needs a password on every worker of this node.
pub(crate) fn apply(config: &Config, dir: &DataDir, inboxes: &Inboxes) -> Result<(), ServeError> {
    let Some(password) = &config.password else { return Ok(()) };
    let failed = |why| ServeError::Config(format!("requirepass cannot be applied: {why}"));
    let setting = record::compare(&dir.path, password);
    let is_first = matches!(setting, Setting::First | Setting::Unrecorded);
    // A `user default` line has already replaced the stored passwords, perhaps by several.
    let replaces_all = is_first && !dir.has_peers() && !config.redis.users.contains_key("default");
    match (protect(password, replaces_all, inboxes).map_err(failed)?, setting) {
        (Login::Nothing, _) => tracing::info!("requirepass: the default user has a password now"),
        (Login::Several | Login::Other, _) if replaces_all => {
            tracing::info!("requirepass replaces the stored password of the default user");
        }
        (_, Setting::First | Setting::Changed) => return change(password, &dir.path, inboxes),
        (Login::ThisPassword | Login::Several, _) => {}
        (Login::Other, _) => tracing::warn!(
            "requirepass is ignored: the default user already has another password, or is off. \
             Change that with a new value of the setting, or CONFIG SET requirepass (docs/users.md)"
        ),
    }
    if setting != Setting::Unchanged {
        record::save(&dir.path, password);
    }
    Ok(())
}

/// Gives the default user the password if it has none, or `replaces_all`. Returns what it needed before.
fn protect(password: &Password, replaces_all: bool, inboxes: &Inboxes) -> Result<Login, String> {
    let mut node = Trusted::connect(inboxes)?;
    let deadline = Instant::now() + PASSWORD_TIMEOUT;
    let mut is_logged = false;
    loop {
        match set_if_needed(password, replaces_all, &mut |words| node.ask(words)) {
            Err(why) if ErrorCode::of(&why).is_transient() && Instant::now() < deadline => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::info!("requirepass: clients wait until the cluster has the password");
                }
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
}

/// Applies a changed setting, and only then records it.
fn change(password: &Password, dir: &Path, inboxes: &Inboxes) -> Result<(), ServeError> {
    let (password, dir, inboxes) = (password.clone(), dir.to_owned(), inboxes.clone());
    let (done, wait) = channel();
    // Never joined: the next start repeats an unfinished change.
    spawn("password".into(), move || {
        let attempt = |mut node: Trusted| replace(&password, &mut |words| node.ask(words));
        while let Err(why) = Trusted::connect(&inboxes).and_then(attempt) {
            tracing::debug!("requirepass: {why}");
            std::thread::sleep(CHANGE_PAUSE);
        }
        record::save(&dir, &password);
        tracing::info!("requirepass has changed: the default user has the new password");
        // The main thread may have stopped waiting.
        let _ = done.send(());
    })?;
    if wait.recv_timeout(CHANGE_TIMEOUT).is_err() {
        tracing::warn!(
            "requirepass is not applied yet: the former password is valid until there is a quorum \
             that can store the new one"
        );
    }
    Ok(())
}

type Ask<'a> = dyn FnMut(&[&str]) -> Result<Value, String> + 'a;

/// Returns what the default user needed before.
fn set_if_needed(
    password: &Password,
    replaces_all: bool,
    ask: &mut Ask<'_>,
) -> Result<Login, String> {
    let mut found = login(password, ask)?;
    if found == Login::Nothing {
        found = current_login(password, ask)?;
    }
    if found == Login::Nothing || replaces_all && found != Login::ThisPassword {
        set(password, ask)?;
    }
    Ok(found)
}

/// Leaves a user alone who has this password among others, as during a gradual rotation.
fn replace(password: &Password, ask: &mut Ask<'_>) -> Result<(), String> {
    match current_login(password, ask)? {
        Login::ThisPassword | Login::Several => Ok(()),
        Login::Nothing | Login::Other => set(password, ask),
    }
}

fn set(password: &Password, ask: &mut Ask<'_>) -> Result<(), String> {
    ask(&["ACL", "SETUSER", "default", "resetpass", &format!("#{}", password.digest)]).map(drop)
}

/// The users may have changed while this node was away. A change without rules is answered only once
/// this node knows the present ones.
fn current_login(password: &Password, ask: &mut Ask<'_>) -> Result<Login, String> {
    ask(&["ACL", "SETUSER", "default"])?;
    login(password, ask)
}

fn login(password: &Password, ask: &mut Ask<'_>) -> Result<Login, String> {
    let Value::Array(fields) = ask(&["ACL", "GETUSER", "default"])? else {
        return Err("ACL GETUSER does not describe the default user".into());
    };
    let is = |value: &Value, text: &str| matches!(value, Value::Bulk(it) if *it == text.as_bytes());
    let list = |name: &str| match fields.chunks_exact(2).find(|pair| is(&pair[0], name)) {
        Some([_, Value::Array(items)]) => &items[..],
        _ => &[],
    };
    let lists = |name: &str, item: &str| list(name).iter().any(|it| is(it, item));
    Ok(match (lists("flags", "on"), lists("passwords", &password.digest)) {
        (true, _) if lists("flags", "nopass") => Login::Nothing,
        (true, true) if list("passwords").len() == 1 => Login::ThisPassword,
        (true, true) => Login::Several,
        _ => Login::Other,
    })
}
