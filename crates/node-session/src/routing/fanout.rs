//! Starts a client's command over the whole keyspace.

use crate::conn::{Conn, Parked};
use crate::host::SessionHost;
use quorate_base::SpaceId;
use quorate_cluster::Change;
use quorate_data::Spec;
use quorate_node_context::stack::Stack;
use quorate_node_router::fanout::{FanOutCommand, How, Scope, plan, send_parts};
use quorate_protocol::request::{Args, Origin};

/// Executes a command that needs the whole keyspace.
pub(crate) fn fan_out(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) {
    match plan(spec, args) {
        Ok((how, scope, command)) => begin_gather(worker, conn, how, scope, command, None),
        Err(text) => conn.error(&text),
    }
}

/// Sends the internal command `args` to all shards with keys of a hash slot. Array replies are
/// truncated to `count` elements.
pub fn ask_slot(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    slot: u16,
    args: &[&[u8]],
    count: usize,
) {
    if conn.in_exec {
        return conn.error("ERR The keys of a slot cannot be queried in a transaction or script");
    } else if !worker.cx.topology.in_cluster() {
        return conn.error("ERR The keys of a slot cannot be queried on a standalone node");
    }
    let how = if args.len() == 2 { How::Sum } else { How::Some(count) };
    begin_gather(worker, conn, how, Scope::Slot(slot), Args::new(args), None);
}

/// Proposes `change` if the space is empty or, with `deletes`, after deleting its keys.
pub fn change_without_keys(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    space: SpaceId,
    deletes: bool,
    change: Change,
) {
    let (how, command) =
        if deletes { (How::Same, &b"FLUSHALL"[..]) } else { (How::Sum, &b"DBSIZE"[..]) };
    let then = Some(Box::new(change));
    begin_gather(worker, conn, how, Scope::Space(space), Args::new(&[command]), then);
}

/// Proposes `change` unless the search `command` finds a key that would block it.
pub fn change_without_blockers(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Args,
    change: Change,
) {
    begin_gather(worker, conn, How::Sum, Scope::Precheck, command, Some(Box::new(change)));
}

pub fn begin_gather<H: SessionHost>(
    worker: &mut Stack<H>,
    conn: &mut Conn,
    how: How,
    scope: Scope,
    command: Args,
    then: Option<Box<Change>>,
) {
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Soon(reply_id));
    let counts = matches!(scope, Scope::Matching(0) | Scope::Place(0, _))
        || (scope, how) == (Scope::Database(0), How::Sum);
    let share =
        (counts && conn.sees_one_node()).then(|| H::slots_of(worker, conn, worker.cx.links.node));
    let whole =
        FanOutCommand::new(worker, Origin::Reply { conn: conn.id, reply_id }, how, scope, command);
    send_parts(worker, FanOutCommand { proto: conn.proto, share, then, ..whole });
}
