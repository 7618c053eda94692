//! Describes a client, as `CLIENT LIST` does.

use crate::conn::{Conn, Parked};
use crate::dispatch::jobs::is_blocked;
use crate::host::HasSessions;
use quorate_node_context::stack::Stack;
use quorate_node_executor::executor::Executor;
use quorate_protocol::message::TrackingMode;
use quorate_resp::Proto;
use std::fmt::Write as _;

/// Formats a CLIENT LIST line. Fields that are not measured are 0.
pub fn client_line(worker: &Stack<impl HasSessions>, conn: &Conn) -> String {
    let now = worker.cx.turn.now.mono;
    let [sub, psub, ssub] = &conn.subscriptions;
    let multi_bytes: usize =
        conn.multi.iter().flat_map(|m| &m.queued).map(|(_, args)| args.len_bytes()).sum();
    let output = conn.output.len() + conn.unsent;
    let mut line = String::new();
    let shown = String::from_utf8_lossy;
    let _ = write!(
        line,
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} \
             ssub={} multi={} qbuf={} qbuf-free=0 argv-mem=0 multi-mem={multi_bytes} rbs=0 rbp=0 \
             obl={} oll=0 omem={} tot-mem={} events={} cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={}",
        conn.id,
        conn.peer,
        conn.local,
        shown(&conn.name),
        now.saturating_sub(conn.created) / 1000,
        now.saturating_sub(conn.used) / 1000,
        client_flags(&worker.executor, conn),
        conn.selected.number,
        sub.len(),
        psub.len(),
        ssub.len(),
        conn.multi.as_ref().map_or(-1, |m| m.queued.len() as i64),
        conn.backlog.len(),
        conn.output.len(),
        conn.unsent,
        conn.backlog.len() + multi_bytes + output,
        if output > 0 { "rw" } else { "r" },
        last_command(conn),
        shown(&conn.user),
        redirect_of(conn),
        if conn.proto == Proto::Resp3 { 3 } else { 2 },
        shown(&conn.lib_name),
        shown(&conn.lib_version),
    );
    line
}

pub fn client_flags(executor: &Executor, conn: &Conn) -> String {
    let mode = conn.tracking.as_ref().map(|tracking| tracking.options.mode);
    let broadcasts = mode == Some(TrackingMode::Broadcast);
    let flags = [
        ('O', conn.is_monitor),
        ('P', conn.subscription_count() > 0),
        ('x', conn.multi.is_some()),
        ('b', is_blocked(&executor.jobs, conn)),
        ('t', conn.tracking.is_some()),
        ('R', conn.tracking.as_ref().is_some_and(|tracking| tracking.is_broken)),
        ('B', broadcasts),
        ('c', conn.parked == Some(Parked::Closing)),
        ('e', conn.no_evict),
        ('T', conn.no_touch),
    ];
    let set: String = flags.iter().filter(|(_, on)| *on).map(|(letter, _)| letter).collect();
    if set.is_empty() { "N".into() } else { set }
}

pub(crate) fn last_command(conn: &Conn) -> String {
    match (conn.last, conn.last_sub) {
        (None, _) => "NULL".into(),
        (Some(last), Some((name, sub))) if last.name() == name => format!("{name}|{sub}"),
        (Some(last), _) => last.name().into(),
    }
}

/// Returns the redirect target: 0 if there is none, -1 if tracking is off.
pub fn redirect_of(conn: &Conn) -> i64 {
    conn.tracking.as_ref().map_or(-1, |tracking| tracking.options.redirect.0 as i64)
}
