//! ACL LOG: denied commands and failed logins.
//!
//! Each worker logs its own clients' denials. Repeats within a minute share an entry.

use crate::clients::conn::Conn;
use crate::server_commands::ask::ask;
use crate::server_commands::client::client_line;
use crate::server_commands::{ServerSpec, command, wrong_subcommand};
use crate::worker::WorkerState;
use quorate_base::Millis;
use quorate_data::parse::{integer, is_word};
use quorate_node_context::rights::Denied;
use quorate_protocol::message::{Denial, Question};
use std::collections::VecDeque;

/// The maximum `acllog-max-len`.
/// At the bound: `CONFIG SET` rejects larger values; the oldest entries are dropped.
pub(crate) const DENIALS_MAX: usize = 10_000;

/// Logged bytes of a key, channel or username.
/// At the bound: the name is truncated.
const NAME_BYTES_MAX: usize = 1024;

/// Identical denials within this time are merged, as in Redis.
const SAME_MS: Millis = 60_000;

/// One worker's denials, oldest first.
#[derive(Debug, Default)]
pub(crate) struct DenialLog {
    kept: VecDeque<Denial>,
    count: u64,
}

pub(super) const LOG: ServerSpec = command("log", -2, super::ADMIN, log)
    .doc("[count|RESET]", "Shows or clears the log of denied commands and logins.");

/// The default entry count.
const SHOWN: usize = 10;

fn log(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let count = match &args[2..] {
        [] => SHOWN,
        [word] if is_word(word, "reset") => return ask(worker, conn, &Question::ForgetDenials),
        [count] => match integer(count) {
            // Redis treats a negative count as zero.
            Some(count) => usize::try_from(count).unwrap_or(0),
            None => return conn.error("ERR value is not an integer or out of range"),
        },
        _ => return conn.error(&wrong_subcommand("ACL", args[1])),
    };
    ask(worker, conn, &Question::Denials(count));
}

/// Logs a permission failure.
pub(crate) fn log_denied(
    worker: &mut WorkerState,
    conn: &Conn,
    context: &'static str,
    denied: &Denied,
) {
    let (reason, object) = denied.reason();
    keep_denial(worker, conn, (reason, context), object, &conn.user);
}

/// Logs a failed login.
pub(crate) fn log_wrong_password(
    worker: &mut WorkerState,
    conn: &Conn,
    command: &[u8],
    user: &[u8],
) {
    let context = if conn.in_exec { "multi" } else { "toplevel" };
    keep_denial(worker, conn, ("auth", context), command, user);
}

fn keep_denial(
    worker: &mut WorkerState,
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

fn is_like(denial: &Denial, old: &Denial) -> bool {
    denial.updated.saturating_sub(old.updated) <= SAME_MS
        && (denial.reason, denial.context) == (old.reason, old.context)
        && (&denial.object, &denial.user) == (&old.object, &old.user)
}

impl DenialLog {
    pub(crate) fn newest(&self, count: usize) -> Vec<Denial> {
        self.kept.iter().rev().take(count).cloned().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.kept.clear();
    }
}

/// Replies with the latest entries of all workers.
pub(crate) fn write(conn: &mut Conn, mut all: Vec<Denial>, count: usize, now: Millis) {
    all.sort_unstable_by_key(|denial| std::cmp::Reverse((denial.updated, denial.id)));
    all.truncate(count);
    let mut reply = conn.reply();
    reply.array(all.len());
    for denial in all {
        reply.map(10);
        reply.bulk(b"count");
        reply.int(denial.count as i64);
        let texts: [(&str, &[u8]); 4] = [
            ("reason", denial.reason.as_bytes()),
            ("context", denial.context.as_bytes()),
            ("object", &denial.object),
            ("username", &denial.user),
        ];
        for (name, text) in texts {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        reply.bulk(b"age-seconds");
        reply.double(now.saturating_sub(denial.created) as f64 / 1_000.0);
        reply.bulk(b"client-info");
        reply.bulk(denial.client.as_bytes());
        for (name, number) in [
            ("entry-id", denial.id),
            ("timestamp-created", denial.created),
            ("timestamp-last-updated", denial.updated),
        ] {
            reply.bulk(name.as_bytes());
            reply.int(number as i64);
        }
    }
}
