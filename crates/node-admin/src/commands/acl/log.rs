//! ACL LOG: denied commands and failed logins.
//!
//! Each worker logs its own clients' denials. Repeats within a minute share an entry.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command, wrong_subcommand};
use crate::layers::WorkerState;
use quorate_base::Millis;
use quorate_data::parse::{integer, is_word};
use quorate_node_session::conn::Conn;
use quorate_protocol::message::{Denial, Question};

pub(crate) const LOG: ServerSpec = command("log", -2, crate::commands::acl::ADMIN, log)
    .doc("[count|RESET]", "Shows or clears the log of denied commands and logins.");

/// The default entry count.
const SHOWN: usize = 10;

pub(crate) fn log(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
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
