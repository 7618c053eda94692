//! Server commands inside a transaction in a cluster.
//!
//! The transaction executes at the leaders of its keys, which know neither the caller's connection nor
//! its node. So `CLIENT`, `HELLO`, `CONFIG` and the like stay behind, and a `PING` takes the place of
//! each. If the transaction is executed, they run at the caller's worker before its next command, and
//! their replies replace the `PONG`s. Changes of users, functions and persistent settings commit with the
//! transaction instead (`transaction/definition_changes.rs`).

use crate::clients::lifecycle::put_back;
use crate::conn::{Conn, Parked};
use crate::dispatch::jobs::run_server_command;
use crate::handlers::authenticator;
use crate::hello::Hello;
use crate::host::SessionHost;
use crate::notify::tracking::handler::{changes_tracking, invalidate_after_reply};
use crate::transaction::definition_changes::{Rehearsal, reply_when_known};
use quorate_base::mutation;
use quorate_base::mutation::Mutation;
use quorate_data::command::{Channels, Trait, flag};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_executor::participant::definitions::PLACEHOLDER;
use quorate_node_executor::proto_switch;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::request::Args;
use quorate_resp::Proto;
use quorate_resp::{Reply, take_value};

/// The original commands of an in-flight transaction that has local commands.
#[derive(Debug)]
pub struct LocalCommands {
    queued: Vec<(Command, Args)>,
    rehearsal: Option<Rehearsal>,
}

impl LocalCommands {
    /// Replaces the local commands of the client's transaction; none if it has none. With `stages`, its
    /// changes of definitions go with it.
    pub(crate) fn take_from(
        worker: &mut Stack<impl SessionHost>,
        conn: &mut Conn,
        stages: bool,
    ) -> Option<Box<Self>> {
        let queued = &conn.multi.as_ref()?.queued;
        if !queued.iter().any(|(command, _)| is_local(*command))
            || mutation::active(Mutation::ForwardServerCommands)
        {
            return None;
        }
        let queued = queued.clone();
        let rehearsal = stages.then(|| Rehearsal::new(worker, conn, &queued));
        let sent = &mut conn.multi.as_mut()?.queued;
        for (at, entry) in sent.iter_mut().enumerate().filter(|(_, it)| is_local(it.0)) {
            let proto = match &rehearsal {
                Some(rehearsal) => rehearsal.proto_switch(at),
                None => next_proto(&mut worker.cx, entry),
            };
            *entry = match proto {
                Some(proto) => worker.cx.commands.call(&proto_switch::to(proto)),
                None => worker.cx.commands.call(&[PLACEHOLDER]),
            };
        }
        rehearsal.iter().for_each(|rehearsal| rehearsal.substitute(&worker.cx.commands, sent));
        Some(Box::new(Self { queued, rehearsal }))
    }

    pub(crate) fn changes_definitions(&self) -> bool {
        self.rehearsal.is_some()
    }

    pub(crate) fn changes_users(&self) -> bool {
        self.rehearsal.as_ref().is_some_and(|it| it.changes_users)
    }

    /// Makes each change of definitions fail in its place, and leaves the other commands alone.
    pub(crate) fn refuse_changes(&mut self) {
        self.rehearsal = None;
    }
}

/// Returns the protocol that a queued command switches to, given the current users.
pub(super) fn next_proto(cx: &mut Context, (command, args): &(Command, Args)) -> Option<Proto> {
    let hello = command.has(Trait::SelectsProtocol).then(|| Hello::parse(&args.slices()))?;
    hello.ok()?.next_proto(&authenticator(cx))
}

/// Runs the `SCRIPT LOAD`s of a transaction ahead of it, because its `EVALSHA`s travel with their scripts.
pub(crate) fn load_scripts<H: SessionHost>(worker: &mut Stack<H>, conn: &mut Conn) {
    let queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    let is_load = |(command, args): &&(Command, Args)| {
        command.is(flag::CONTAINER) && command.with_args(&args.slices()).has(Trait::LoadsScript)
    };
    for (command, args) in queued.filter(is_load).cloned().collect::<Vec<_>>() {
        let Command::Server(spec) = command else { continue };
        let start = conn.output.mark();
        conn.in_exec = true;
        H::run_command(worker, conn, spec, &args.slices());
        conn.in_exec = false;
        conn.output.buffer().truncate(start);
    }
}

/// If `reply` ends a transaction with local commands, runs these. Returns the client's reply.
#[inline]
pub(crate) fn run_local_commands(
    worker: &mut Stack<impl SessionHost>,
    id: ConnId,
    reply_id: ReplyId,
    reply: Vec<u8>,
) -> Vec<u8> {
    let conn = worker.sessions.clients.connected.get_mut(&id).map(|client| &mut client.conn);
    let waiting = conn.filter(|conn| conn.parked == Some(Parked::Soon(reply_id)));
    let Some(mut local) = waiting.and_then(|conn| conn.local_commands.take()) else {
        return reply;
    };
    let Some(replies) = elements(&reply, local.queued.len()) else { return reply };
    let mut client = worker.sessions.clients.connected.remove(&id).expect("it was just here");
    let conn = &mut client.conn;
    let mut merged = run(worker, conn, &mut local, &replies);
    if local.changes_definitions() {
        conn.selected = conn.selecting.take().unwrap_or(conn.selected);
        reply_when_known(worker, conn, std::mem::take(&mut merged));
    }
    put_back(worker, client);
    merged
}

/// The replies of an executed transaction of `count` commands; none for an error or a broken `WATCH`.
fn elements(reply: &[u8], count: usize) -> Option<Vec<&[u8]>> {
    let mut rest = reply.strip_prefix(format!("*{count}\r\n").as_bytes())?;
    (0..count).map(|_| take_value(&mut rest).ok().flatten()).collect()
}

fn run(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    local: &mut LocalCommands,
    replies: &[&[u8]],
) -> Vec<u8> {
    let mut out = Vec::new();
    Reply::new(&mut out, conn.proto).array(replies.len());
    conn.in_exec = true;
    let mut may_track_now = false;
    local.rehearsal.iter().for_each(|rehearsal| rehearsal.begin_replay(worker));
    for (at, ((command, args), reply)) in local.queued.iter().zip(replies).enumerate() {
        if let Some(reply) = local.rehearsal.as_mut().and_then(|it| it.replay(worker, at)) {
            out.extend(reply);
            continue;
        }
        may_track_now |= changes_tracking(*command);
        match command {
            Command::Server(spec) if is_local(*command) => {
                let start = conn.output.mark();
                run_server_command(worker, conn, spec, &args.slices());
                out.extend(conn.output.buffer().drain(start..));
                conn.questions.note_offset(out.len());
            }
            _ => {
                out.extend_from_slice(reply);
                if may_track_now {
                    // The keys were read before anybody tracked them.
                    invalidate_after_reply(
                        &mut worker.sessions.notifications.tracking,
                        conn,
                        *command,
                        &args.slices(),
                    );
                }
            }
        }
    }
    if local.changes_definitions() {
        worker.cx.functions.end_staging();
    }
    conn.in_exec = false;
    conn.end_caching_mark();
    conn.questions.cut(&mut out);
    out
}

/// Whether a command runs at the client's worker. PUBLISH runs at commit, and SELECT was applied
/// while queueing.
fn is_local(command: Command) -> bool {
    matches!(command, Command::Server(spec)
        if spec.channels != Channels::Published && !spec.has(Trait::SelectsDatabase) && spec.name.as_bytes() != PLACEHOLDER)
}
