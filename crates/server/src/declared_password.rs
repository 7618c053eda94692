//! Applies `requirepass` before the node serves its first client.
//!
//! Users are stored with the data and shared by a cluster, and a restart with an old setting must not
//! undo a change of password. So the setting replaces a password only if it differs from the setting
//! that this node has recorded. Otherwise it only gives a password to a default user who has none.

mod record;

pub(crate) use record::forget;

use crate::config::Password;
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
    /// Another password, or the user is switched off.
    Other,
}

/// Returns once the default user needs a password on every worker of this node.
pub(crate) fn apply(password: &Password, dir: &Path, inboxes: &Inboxes) -> Result<(), ServeError> {
    let failed = |why| ServeError::Config(format!("requirepass cannot be applied: {why}"));
    let setting = record::compare(dir, password);
    match (protect(password, inboxes).map_err(failed)?, setting) {
        (Login::Nothing, _) => tracing::info!("requirepass: the default user has a password now"),
        (_, Setting::Changed) => return change(password, dir, inboxes),
        (Login::ThisPassword, _) => {}
        (Login::Other, _) => tracing::warn!(
            "requirepass is ignored: the default user already has another password, or is off. \
             Change that with a new value of the setting, or CONFIG SET requirepass (docs/users.md)"
        ),
    }
    if setting != Setting::Unchanged {
        record::save(dir, password);
    }
    Ok(())
}

/// Gives the default user a password if it has none. Returns what it needed before.
fn protect(password: &Password, inboxes: &Inboxes) -> Result<Login, String> {
    let mut node = Trusted::connect(inboxes)?;
    let deadline = Instant::now() + PASSWORD_TIMEOUT;
    let mut is_logged = false;
    loop {
        match set_if_missing(password, &mut |words| node.ask(words)) {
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
fn set_if_missing(password: &Password, ask: &mut Ask<'_>) -> Result<Login, String> {
    let mut found = login(password, ask)?;
    if found == Login::Nothing {
        found = current_login(password, ask)?;
    }
    if found == Login::Nothing {
        set(password, ask)?;
    }
    Ok(found)
}

/// Leaves a user alone who has this password among others, as during a gradual rotation.
fn replace(password: &Password, ask: &mut Ask<'_>) -> Result<(), String> {
    match current_login(password, ask)? {
        Login::ThisPassword => Ok(()),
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
    let lists = |name: &str, item: &str| {
        fields.chunks_exact(2).any(|pair| {
            is(&pair[0], name)
                && matches!(&pair[1], Value::Array(items) if items.iter().any(|it| is(it, item)))
        })
    };
    Ok(match lists("flags", "on") {
        true if lists("flags", "nopass") => Login::Nothing,
        true if lists("passwords", &password.digest) => Login::ThisPassword,
        _ => Login::Other,
    })
}
