//! Changes of users, functions and persistent settings inside `MULTI`, at the client's worker.
//!
//! They commit together with the transaction's keys. A standalone node holds the shard that stores the
//! definitions, and writes them in the same frame. In a cluster, the worker first *rehearses* the
//! commands that change them, and sends their changes in their place. The meta group then takes
//! part in the commit (`node-executor/src/participant/definitions.rs`).
//!
//! As for a single change, the reply waits until the other workers and nodes know the result. An empty
//! change after the transaction does that.

use crate::conn::Conn;
use crate::definitions::{broadcast_definitions, send_change};
use crate::dispatch::jobs::run_server_command;
use crate::host::{HasSessions, SessionHost};
use crate::transaction::local_commands::next_proto;
use quorate_cluster::Change;
use quorate_cluster::definitions::{Definitions, Known};
use quorate_data::command::Trait;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::functions::KEY;
use quorate_node_context::functions::staging::Staged;
use quorate_node_context::stack::Stack;
use quorate_node_executor::atomic_unit::publish_deferred;
use quorate_node_executor::participant::definitions;
use quorate_node_executor::participant::definitions::{STAGE_NAME, store};
use quorate_node_replica::log_outputs::begin_next_turn;
use quorate_protocol::ids::ReplyId;
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::Proto;
use std::collections::BTreeMap;

const NOT_IN_EFFECT: &str = "UNKNOWN PENDING the transaction has committed, but its changes of users, \
    functions or settings may take effect later";

/// The result of the commands that change definitions, by their positions in the transaction.
#[derive(Debug)]
pub(crate) struct Rehearsal {
    base: Definitions,
    steps: BTreeMap<usize, (Vec<u8>, Staged)>,
    /// The `HELLO`s that succeed with the users of their time.
    proto_switches: BTreeMap<usize, Proto>,
    pub(super) changes_users: bool,
}

/// Whether a queued command may change definitions.
pub(crate) fn is_change<H: SessionHost>(
    worker: &Stack<H>,
    (command, args): &(Command, Args),
) -> bool {
    let Command::Server(_) = command else { return false };
    let args = args.slices();
    let sub = command.with_args(&args);
    sub.has(Trait::ChangesDefinitions)
        || sub.has(Trait::ChangesSettings) && H::is_persistent_setting(worker, &args)
}

/// Makes the client wait until all workers and nodes know the definitions as they are after this step.
/// Then it gets `reply`, followed by whatever is written meanwhile.
pub(crate) fn reply_when_known(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    reply: Vec<u8>,
) {
    send_change(worker, conn, definitions::barrier());
    conn.held_reply = conn.output.awaits().map(|reply_id| (reply_id, reply));
}

/// Returns what the client gets for `reply`. If that ends the wait for a transaction's definitions, the
/// empty change has failed, and in a cluster they may not be in effect yet.
#[inline]
pub(crate) fn on_reply(
    conn: &mut Conn,
    reply_id: ReplyId,
    reply: Vec<u8>,
    in_cluster: bool,
) -> Vec<u8> {
    match conn.held_reply.take_if(|(at, _)| *at == reply_id) {
        None => reply,
        Some(_) if in_cluster && reply.starts_with(b"-") => replies::error(NOT_IN_EFFECT),
        Some((_, held)) => held,
    }
}

// --- a standalone node -----------------------------------------------------------------------

/// Begins a transaction that holds the shard of the definitions.
pub(crate) fn begin(worker: &mut Stack<impl SessionHost>, conn: &mut Conn) {
    let shard = worker.replicas.shards.db.map().place(KEY).shard;
    if let Some(stored) = Definitions::decode(worker.replicas.shards.db.shard(shard).metadata().1) {
        reply_when_known(worker, conn, Vec::new());
        worker.cx.functions.begin_staging(stored);
    }
}

/// Stores what the transaction has staged, unless it was aborted. Others can read its keys before they are
/// durable, so the workers use its definitions at once too.
pub(crate) fn end(worker: &mut Stack<impl SessionHost>, is_committed: bool) {
    let definitions = worker.cx.functions.end_staging();
    if is_committed {
        let shard = worker.replicas.shards.db.map().place(KEY).shard;
        store(worker.replicas.shards.db.shard(shard), &definitions);
        let version = (0, worker.replicas.shards.db.shard(shard).metadata().0);
        broadcast_definitions(worker, &Known { version, definitions });
        publish_deferred(worker);
        // The next change needs a higher version.
        begin_next_turn(worker);
    }
}

// --- a cluster -------------------------------------------------------------------------------

impl Rehearsal {
    /// Executes the commands of `queued` that change definitions, without lasting effect.
    pub(crate) fn new(
        worker: &mut Stack<impl SessionHost>,
        conn: &mut Conn,
        queued: &[(Command, Args)],
    ) -> Self {
        let (base, mut steps) = (worker.cx.functions.known.definitions.clone(), BTreeMap::new());
        worker.cx.functions.begin_staging(base.clone());
        conn.in_exec = true;
        let mut proto_switches = BTreeMap::new();
        for (at, entry) in queued.iter().enumerate() {
            proto_switches.extend(next_proto(&mut worker.cx, entry).map(|proto| (at, proto)));
            if let (Command::Server(spec), args) = entry
                && is_change(worker, entry)
            {
                let start = conn.output.mark();
                run_server_command(worker, conn, spec, &args.slices());
                let reply = conn.output.buffer().split_off(start);
                steps.insert(at, (reply, std::mem::take(worker.cx.functions.staged())));
            }
        }
        conn.in_exec = false;
        let changes_users = worker.cx.functions.end_staging().users != base.users;
        Self { base, steps, proto_switches, changes_users }
    }

    /// Returns the protocol that the command at this position switches to.
    pub(super) fn proto_switch(&self, at: usize) -> Option<Proto> {
        self.proto_switches.get(&at).copied()
    }

    /// Puts each change in the place of its command.
    pub(crate) fn substitute(&self, commands: &Commands, queued: &mut [(Command, Args)]) {
        for (at, (_, staged)) in &self.steps {
            if let Some(change) = &staged.change {
                queued[*at] = command_for(commands, change);
            }
        }
    }

    /// Starts to show the committed transaction's other commands the definitions of their time.
    pub(crate) fn begin_replay(&self, worker: &mut Stack<impl HasSessions>) {
        worker.cx.functions.begin_staging(self.base.clone());
    }

    /// Returns the reply of the command at this position, if it was rehearsed.
    pub(crate) fn replay<H: SessionHost>(
        &mut self,
        worker: &mut Stack<H>,
        at: usize,
    ) -> Option<Vec<u8>> {
        let (reply, staged) = self.steps.remove(&at)?;
        if let Some(change) = staged.change {
            worker.cx.functions.stage(change).expect("it was staged on the same definitions");
        }
        H::set_on_node(worker, staged.node_settings);
        Some(reply)
    }
}

pub(crate) fn command_for(commands: &Commands, change: &Change) -> (Command, Args) {
    let mut bytes = Vec::new();
    change.encode(&mut bytes);
    commands.call(&[STAGE_NAME.as_bytes(), &bytes])
}
