//! Server commands inside a transaction in a cluster.
//!
//! The transaction executes at the leaders of its keys, which know neither the caller's connection nor
//! its node. So `CLIENT`, `HELLO`, `CONFIG` and the like stay behind, and a `PING` takes the place of
//! each. If the transaction is executed, they run at the caller's worker before its next command, and
//! their replies replace the `PONG`s.

use crate::clients::conn::{Conn, Parked};
use crate::notify::tracking::worker::{changes_tracking, invalidate_after_reply};
use crate::server_commands::connection::{PING, SELECT};
use crate::worker::Worker;
use crate::worker::command::Command;
use quorate_base::mutation::{self, Mutation};
use quorate_data::command::Channels;
use quorate_protocol::ids::ConnId;
use quorate_protocol::ids::ReplyId;
use quorate_protocol::request::Args;
use quorate_resp::{Reply, take_value};

/// The original commands of an in-flight transaction that has local commands.
#[derive(Debug)]
pub(crate) struct LocalCommands {
    queued: Vec<(Command, Args)>,
}

impl LocalCommands {
    /// Replaces the local commands among `queued`; none if it has none.
    pub(crate) fn take_from(queued: &mut [(Command, Args)]) -> Option<Box<Self>> {
        if !queued.iter().any(|(command, _)| is_local(*command))
            || mutation::active(Mutation::ForwardServerCommands)
        {
            return None;
        }
        let local = Box::new(Self { queued: queued.to_vec() });
        for entry in queued.iter_mut().filter(|(command, _)| is_local(*command)) {
            *entry = (Command::Server(&PING), Args::new(&[PING.name.as_bytes()]));
        }
        Some(local)
    }
}

/// Runs the `SCRIPT LOAD`s of a transaction ahead of it, because its `EVALSHA`s travel with their scripts.
pub(crate) fn load_scripts(worker: &mut Worker, conn: &mut Conn) {
    let queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    let is_load = |(command, args): &&(Command, Args)| {
        command.name() == "script" && command.with_args(&args.slices()).name() == "load"
    };
    for (command, args) in queued.filter(is_load).cloned().collect::<Vec<_>>() {
        let Command::Server(spec) = command else { continue };
        let start = conn.output.mark();
        conn.in_exec = true;
        (spec.run)(worker, conn, &args.slices());
        conn.in_exec = false;
        conn.output.buffer().truncate(start);
    }
}

impl Worker {
    /// If `reply` ends a transaction with local commands, runs these. Returns the client's reply.
    #[inline]
    pub(crate) fn run_local_commands(
        &mut self,
        id: ConnId,
        reply_id: ReplyId,
        reply: Vec<u8>,
    ) -> Vec<u8> {
        let conn = self.clients.connected.get_mut(&id).map(|client| &mut client.conn);
        let waiting = conn.filter(|conn| conn.parked == Some(Parked::Soon(reply_id)));
        let Some(local) = waiting.and_then(|conn| conn.local_commands.take()) else { return reply };
        let Some(replies) = elements(&reply, local.queued.len()) else { return reply };
        let mut client = self.clients.connected.remove(&id).expect("it was just here");
        let merged = run(self, &mut client.conn, &local, &replies);
        self.put_back(client);
        merged
    }
}

/// The replies of an executed transaction of `count` commands; none for an error or a broken `WATCH`.
fn elements(reply: &[u8], count: usize) -> Option<Vec<&[u8]>> {
    let mut rest = reply.strip_prefix(format!("*{count}\r\n").as_bytes())?;
    (0..count).map(|_| take_value(&mut rest).ok().flatten()).collect()
}

fn run(worker: &mut Worker, conn: &mut Conn, local: &LocalCommands, replies: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    Reply::new(&mut out, conn.proto).array(replies.len());
    conn.in_exec = true;
    let mut may_track_now = false;
    for ((command, args), reply) in local.queued.iter().zip(replies) {
        may_track_now |= changes_tracking(*command);
        match command {
            Command::Server(spec) if is_local(*command) => {
                let start = conn.output.mark();
                worker.run_server_command(conn, spec, &args.slices());
                out.extend(conn.output.buffer().drain(start..));
            }
            _ => {
                out.extend_from_slice(reply);
                if may_track_now {
                    // The keys were read before anybody tracked them.
                    invalidate_after_reply(
                        &mut worker.notifications.tracking,
                        conn,
                        *command,
                        &args.slices(),
                    );
                }
            }
        }
    }
    conn.in_exec = false;
    conn.end_caching_mark();
    out
}

/// Whether a command runs at the client's worker. PUBLISH runs at commit, and SELECT was applied
/// while queueing.
fn is_local(command: Command) -> bool {
    matches!(command, Command::Server(spec)
        if spec.channels != Channels::Published && ![PING.name, SELECT.name].contains(&spec.name))
}
