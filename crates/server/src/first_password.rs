//! Applies `requirepass` before the node serves its first client.
//!
//! Users are stored with the data and shared by a cluster, so the setting only gives a password to a
//! default user who has none. Otherwise a restart with an old setting would undo a change of password.

use crate::config::Password;
use crate::error::ServeError;
use crate::inbox::Inboxes;
use crate::redis_sync::trusted::Trusted;
use quorate_resp::{ErrorCode, Value};
use std::time::{Duration, Instant};

/// How long a node waits for its cluster to accept the password.
/// At the bound: the start fails, without having served a client.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(60);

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
pub(crate) fn apply(password: &Password, inboxes: &Inboxes) -> Result<(), ServeError> {
    let failed = |why| ServeError::Config(format!("requirepass cannot be applied: {why}"));
    let mut node = Trusted::connect(inboxes).map_err(failed)?;
    let deadline = Instant::now() + PASSWORD_TIMEOUT;
    let mut is_logged = false;
    loop {
        match set_if_missing(password, &mut |words| node.ask(words)) {
            Ok(Login::Nothing) => {
                tracing::info!("requirepass: the default user has a password now");
            }
            Ok(Login::ThisPassword) => {}
            Ok(Login::Other) => tracing::warn!(
                "requirepass is ignored: the default user already has another password, or is off. \
                 Change that with CONFIG SET requirepass (docs/users.md)"
            ),
            Err(why) if ErrorCode::of(&why).is_transient() && Instant::now() < deadline => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::info!("requirepass: clients wait until the cluster has the password");
                }
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            Err(why) => return Err(failed(why)),
        }
        return Ok(());
    }
}

type Ask<'a> = dyn FnMut(&[&str]) -> Result<Value, String> + 'a;

/// Returns what the default user needed before.
fn set_if_missing(password: &Password, ask: &mut Ask<'_>) -> Result<Login, String> {
    let mut found = login(password, ask)?;
    if found == Login::Nothing {
        // The cluster may have got a password while this node was away. A change without rules is
        // answered only once this node knows the cluster's present users.
        ask(&["ACL", "SETUSER", "default"])?;
        found = login(password, ask)?;
    }
    if found == Login::Nothing {
        ask(&["ACL", "SETUSER", "default", "resetpass", &format!("#{}", password.digest)])?;
    }
    Ok(found)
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
