//! The log of refused commands and logins, which `ACL LOG` shows.

use crate::clients::description::client_line;
use crate::conn::Conn;
use crate::host::HasSessions;
use quorate_base::Millis;
use quorate_node_context::rights::Denied;
use quorate_node_context::stack::Stack;
use quorate_protocol::message::Denial;
use std::collections::VecDeque;

/// The maximum `acllog-max-len`.
/// At the bound: `CONFIG SET` rejects larger values; the oldest entries are dropped.
pub const DENIALS_MAX: usize = 10_000;

/// Logged bytes of a key, channel or username.
/// At the bound: the name is truncated.
pub(crate) const NAME_BYTES_MAX: usize = 1024;

/// Identical denials within this time are merged, as in Redis.
pub(crate) const SAME_MS: Millis = 60_000;

/// One worker's denials, oldest first.
#[derive(Debug, Default)]
pub struct DenialLog {
    kept: VecDeque<Denial>,
    count: u64,
}

/// Logs a permission failure.
pub fn log_denied(
    worker: &mut Stack<impl HasSessions>,
    conn: &Conn,
    context: &'static str,
    denied: &Denied,
) {
    let (reason, object) = denied.reason();
    keep_denial(worker, conn, (reason, context), object, &conn.user);
}

/// Logs a failed login.
pub fn log_wrong_password(
    worker: &mut Stack<impl HasSessions>,
    conn: &Conn,
    command: &[u8],
    user: &[u8],
) {
    let context = if conn.in_exec { "multi" } else { "toplevel" };
    keep_denial(worker, conn, ("auth", context), command, user);
}

pub(crate) fn keep_denial(
    worker: &mut Stack<impl HasSessions>,
    conn: &Conn,
    (reason, context): (&'static str, &'static str),
    object: &[u8],
    user: &[u8],
) {
    let now = worker.cx.turn.now.wall;
    let short = |text: &[u8]| text[..text.len().min(NAME_BYTES_MAX)].to_vec();
    let log = &mut worker.sessions.clients.denials;
    let id = log.count * u64::from(worker.cx.config.workers) + u64::from(worker.cx.id);
    let mut denial = Denial {
        count: 1,
        reason,
        context,
        object: short(object),
        user: short(user),
        client: String::new(),
        id,
        created: now,
        updated: now,
    };
    let same = log.kept.iter().position(|old| is_like(&denial, old));
    match same.and_then(|at| log.kept.remove(at)) {
        Some(old) => {
            (denial.count, denial.id, denial.created) = (old.count + 1, old.id, old.created);
        }
        None => log.count += 1,
    }
    denial.client = client_line(worker, conn);
    let kept = &mut worker.sessions.clients.denials.kept;
    kept.push_back(denial);
    while kept.len() > worker.cx.settings.acllog_max_len {
        kept.pop_front();
    }
}

pub(crate) fn is_like(denial: &Denial, old: &Denial) -> bool {
    denial.updated.saturating_sub(old.updated) <= SAME_MS
        && (denial.reason, denial.context) == (old.reason, old.context)
        && (&denial.object, &denial.user) == (&old.object, &old.user)
}

impl DenialLog {
    pub fn newest(&self, count: usize) -> Vec<Denial> {
        self.kept.iter().rev().take(count).cloned().collect()
    }

    pub fn clear(&mut self) {
        self.kept.clear();
    }
}
