//! Hands commands, transactions and receipts to the runtime, and takes their replies.

use crate::byzantine::keyspace;
use crate::byzantine::spaces::{Awaited, crosses, no_scripts};
use crate::clients::memory;
use crate::conn::{Conn, Parked};
use crate::dispatch::{is_paused_for, queue, refuse};
use crate::host::{HasSessions, SessionHost};
use crate::transaction::unwatch_all;
use crate::users::denials::log_denied;
use quorate_data::Error;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_context::rights::{check_access, refusal};
use quorate_node_context::stack::Stack;
use quorate_node_executor::execute::note_call;
use quorate_node_executor::writable::READ_ONLY;
use quorate_protocol::byzantine::{Request, Space, Task};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Value, error_reply};
use std::sync::Arc;

/// Takes over an authorized command if it concerns a byzantine space. Returns whether it did.
pub(crate) fn divert(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> bool {
    let result =
        match worker.sessions.clients.byzantine.of_command(conn.selected.number, command, args) {
            Ok(Some(space)) => execute(&Arc::clone(space), worker, conn, command, args),
            Ok(None) => keyspace::divert(worker, conn, command, args),
            Err(text) => Err(text),
        };
    result.unwrap_or_else(|text| {
        refuse(worker, conn, text.as_bytes());
        true
    })
}

/// Submits or queues a command. Returns false if the ordinary path has the right error for it.
pub(crate) fn execute(
    space: &Arc<Space>,
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> Result<bool, ErrorReply> {
    check(space, conn, command)?;
    match (command.name(), &mut conn.multi) {
        ("watch", Some(_)) => return Ok(false),
        ("watch", None) => watch(space, worker, conn, &args[1..])?,
        (_, Some(multi)) => {
            multi.byzantine.extend((!multi.aborted).then(|| Arc::clone(space)));
            queue(worker, conn, command, args);
        }
        (_, None) => {
            count(worker, command, args);
            submit(space, worker, conn, Request::Command(Args::new(args)));
        }
    }
    Ok(true)
}

pub(crate) fn check(space: &Space, conn: &Conn, command: Command) -> Result<(), ErrorReply> {
    let name = &space.name;
    let is_tracked = conn.tracking.as_ref().is_some_and(|it| it.may_cache(&space.prefix));
    if !space.is_hosted {
        Err(error_reply!(
            "BYZANTINE This node has not accepted the charter of space '{name}'; connect to one of \
             its gateways (`quorate space show {name}`), or free the prefix with `quorate space drop {name}`"
        ))
    } else if command.is(flag::SCRIPT) {
        Err(no_scripts(space))
    } else if conn.is_trusted {
        Err(error_reply!(
            "BYZANTINE A followed server cannot write to the byzantine space '{name}'"
        ))
    } else if is_tracked && command.is(flag::READONLY) && !command.lists_by_pattern() {
        Err(error_reply!(
            "BYZANTINE The byzantine space '{name}' sends no invalidations; read it without CLIENT \
             TRACKING"
        ))
    } else {
        Ok(())
    }
}

fn watch(
    space: &Arc<Space>,
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    keys: &[&[u8]],
) -> Result<(), ErrorReply> {
    if conn.byzantine.watched.as_ref().is_some_and(|(other, _)| other.name != space.name) {
        return Err(crosses(space));
    }
    let cost = keys.iter().map(|key| memory::cost(key, 2)).sum();
    conn.charges().admit(&worker.cx.settings.memory, cost)?;
    conn.memory.watched += cost;
    let keys = Args::new(keys);
    let reply_id = submit(space, worker, conn, Request::Watch(keys.clone()));
    park(conn, reply_id, Awaited::Watch(Arc::clone(space), keys));
    Ok(())
}

/// Submits a transaction that has watched or queued keys of `space`.
pub(crate) fn exec(space: &Arc<Space>, worker: &mut Stack<impl HasSessions>, conn: &mut Conn) {
    let multi = conn.end_multi().expect("EXEC follows MULTI");
    let is_constant = |(command, args): &&(Command, Args)| match command.name() {
        "select" => args.slices()[1] == b"0" && conn.selected.number == 0,
        name => matches!(name, "ping" | "echo" | "unwatch"),
    };
    let inside = multi.byzantine.iter().filter(|other| other.name == space.name).count();
    if inside + multi.queued.iter().filter(is_constant).count() < multi.queued.len()
        || !conn.watched.is_empty()
    {
        unwatch_all(worker, conn);
        return conn.error(&crosses(space));
    }
    multi.queued.iter().for_each(|(command, args)| count(worker, *command, &args.slices()));
    let watched = conn.byzantine.watched.take().map(|it| it.1).unwrap_or_default();
    let commands = multi.queued.into_iter().map(|(_, args)| args).collect();
    submit(space, worker, conn, Request::Exec { watched, commands });
}

/// `QUORATE RECEIPT command [arg ...]`.
pub fn receipt(worker: &mut Stack<impl HasSessions>, conn: &mut Conn, args: &[&[u8]]) {
    if let Err(text) = submit_receipt(worker, conn, args) {
        conn.error(&text);
    }
}

fn submit_receipt(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    whole: &[&[u8]],
) -> Result<(), ErrorReply> {
    const USAGE: &str = "ERR QUORATE RECEIPT needs a command on keys of a byzantine space";
    let args = &whole[2..];
    let Some(command @ Command::Data(_)) = worker.cx.commands.of_client(args[0]) else {
        return Err(USAGE.into());
    };
    if !command.accepts(args.len()) {
        return Err(Error::WrongArity(command.name().into()).into());
    } else if command.is(flag::CONTAINER) && args.len() > 1 {
        command.for_sub(args)?;
    }
    if let Err(denied) = check_access(&conn.access, command, args) {
        log_denied(worker, conn, "toplevel", &denied);
        return Err(refusal(&conn.user, &denied));
    }
    let space =
        worker.sessions.clients.byzantine.of_command(conn.selected.number, command, args)?;
    let space = space.cloned().ok_or(USAGE)?;
    check(&space, conn, command)?;
    if command.may_write() && worker.cx.redis_sync.source().is_some() {
        return Err(READ_ONLY.into());
    } else if is_paused_for(worker, conn, command, args) {
        worker.sessions.clients.hold(conn, whole);
    } else {
        submit(&space, worker, conn, Request::Receipt(Args::new(args)));
    }
    Ok(())
}

/// Returns the reply id.
pub(crate) fn submit(
    space: &Arc<Space>,
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    request: Request,
) -> ReplyId {
    conn.end_caching_mark();
    let reply_id = conn.output.reserve(match &request {
        Request::Command(args) | Request::Receipt(args) | Request::Watch(args) => {
            args.memory_bytes()
        }
        Request::Exec { commands, .. } => commands.iter().map(Args::memory_bytes).sum(),
    });
    let task = Box::new(Task::Request(Arc::clone(space), conn.proto, request));
    worker.cx.turn.effects.push(Effect::Byzantine { conn: conn.id, reply_id, task });
    reply_id
}

pub(crate) fn park(conn: &mut Conn, reply_id: ReplyId, awaited: Awaited) {
    conn.parked = Some(Parked::Soon(reply_id));
    conn.byzantine.awaited = Some(Box::new((reply_id, awaited)));
}

fn count(worker: &mut Stack<impl HasSessions>, command: Command, args: &[&[u8]]) {
    if let Command::Data(spec) = command {
        note_call(worker, spec, args, &[], None);
    }
}

pub fn on_reply(
    worker: &mut Stack<impl SessionHost>,
    id: ConnId,
    reply_id: ReplyId,
    mut reply: Vec<u8>,
) {
    if let Some(error) = reply.strip_prefix(b"-") {
        worker.cx.metrics.count_error(error);
    }
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    let session = &mut client.conn.byzantine;
    match session.awaited.take_if(|it| it.0 == reply_id).map(|it| it.1) {
        Some(Awaited::Watch(space, keys)) => {
            let tokens =
                if let Ok(Value::Array(all)) = Value::parse(&reply) { all } else { Vec::new() };
            let watched = &mut session.watched.get_or_insert((space, Vec::new())).1;
            for (at, key) in keys.slices().into_iter().enumerate() {
                // After a failed WATCH, a pipelined EXEC must not run unguarded: no token is empty.
                let token =
                    if let Some(Value::Bulk(token)) = tokens.get(at) { &token[..] } else { &[] };
                watched.extend([key.to_vec(), token.to_vec()]);
            }
            if !tokens.is_empty() {
                reply = b"+OK\r\n".to_vec();
            }
        }
        Some(Awaited::Scan { tag, next }) => keyspace::rewrite_cursor(&mut reply, tag, next),
        None => {}
    }
    crate::clients::replies::on_reply(worker, id, reply_id, reply);
}
