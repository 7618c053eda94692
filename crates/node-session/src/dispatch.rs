//! Looks up a request's command, checks that it may run, and decides where it executes.

pub mod jobs;
pub mod prefetch;

use crate::byzantine;
use crate::clients::Pause;
use crate::clients::monitors::show_command;
use crate::clients::sweep;
use crate::conn::{Conn, Multi, Parked, ReplyMode};
use crate::databases::handler::{await_database, execute_within, note_queued};
use crate::databases::swap;
use crate::dispatch::jobs::{execute_now, may_use, park, park_aside, run_server_command};
use crate::handlers::{authenticator, notifier};
use crate::host::{HasSessions, SessionHost};
use crate::notify::tracking::handler::note_reads;
use crate::pipeline::barriers::waits_for_answers;
use crate::pipeline::{barriers, ordered};
use crate::routing::discovery::lead_back;
use crate::routing::distributed::follows_in_line;
use crate::routing::redirects::is_in_slot;
use crate::routing::route_replicated;
use crate::transaction::unwatch_all;
use crate::users::denials::log_denied;
use crate::users::rights::PROTECTED;
use quorate_base::budget::{Level, Shortage};
use quorate_cluster::users::DEFAULT;
use quorate_data::command::{Channels, flag};
use quorate_data::{Error, Spec, timeout};
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::rights::{Access, check_access};
use quorate_node_context::stack::Stack;
use quorate_node_context::swaps::Admission;
use quorate_node_executor::databases::key_names;
use quorate_node_executor::handlers::space_rules;
use quorate_node_executor::jobs::Work;
use quorate_node_executor::jobs::acquire::{advance_next, one_other_home};
use quorate_node_executor::script::calls::{learn_queued_script, script_of_user};
use quorate_node_executor::script::{is_script_without_writes, lacks_script, travelling_script};
use quorate_node_executor::shard_list::{ShardList, shards_of};
use quorate_node_executor::writable::{READ_ONLY, check_writable, lacks_free_space};
use quorate_node_replica::handlers::loader;
use quorate_node_router::division::CROSS_SLOT;
use quorate_protocol::blocking::shorten_timeout;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Forwarded, Message};
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, Proto, error_reply};
use std::ops::ControlFlow;

/// The reply when MULTI has queued too many bytes.
const TRANSACTION_TOO_LONG: &str = "ERR The transaction is too long: split it into smaller ones";

/// Whether a line is of an HTTP request. A web page can make a browser send one to a node on the
/// same machine, and put commands into it.
fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
}

/// Handles one client request, which has no arguments if it was too long to keep. Returns `Break` if the next one must wait.
#[inline]
pub(crate) fn on_request(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    args: &[&[u8]],
) -> ControlFlow<()> {
    if conn.reply_mode == ReplyMode::On {
        return handle(worker, conn, args);
    }
    conn.output.mute();
    let flow = handle(worker, conn, args);
    // A parked command's reply is dropped when the client resumes.
    if matches!(conn.parked, None | Some(Parked::Closing)) {
        silence(conn);
        notifier(worker).deliver_held_messages(conn);
    }
    flow
}

#[inline]
fn handle(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    args: &[&[u8]],
) -> ControlFlow<()> {
    conn.commands += 1;
    worker.cx.metrics.stats.commands += 1;
    if args.is_empty() {
        conn.last = None;
        refuse(worker, conn, Shortage::Never.text().as_bytes());
        return ControlFlow::Continue(());
    }
    if worker.sessions.user_fetch.is_pending() && !conn.is_trusted {
        worker.sessions.clients.hold(conn, args);
        return ControlFlow::Break(());
    }
    let mut command = match conn.last {
        Some(last) if args[0].eq_ignore_ascii_case(last.name().as_bytes()) => last,
        _ => match worker.cx.commands.of_connection(args[0], conn.is_trusted) {
            Some(command) => command,
            _ if is_http(args[0]) => {
                conn.parked = Some(Parked::Closing);
                return ControlFlow::Break(());
            }
            _ => {
                conn.last = None;
                refuse(worker, conn, &unknown_command(args));
                return ControlFlow::Continue(());
            }
        },
    };
    if !crate::ports::offers(conn.port, args) {
        conn.last = None;
        refuse(worker, conn, &unknown_command(args));
        return ControlFlow::Continue(());
    }
    conn.last = Some(command);
    if !command.accepts(args.len()) {
        refuse(worker, conn, Error::WrongArity(command.name().into()).to_string().as_bytes());
        return ControlFlow::Continue(());
    }
    if command.is(flag::CONTAINER) && args.len() > 1 {
        conn.last_sub = None;
        command = match command.for_sub(args) {
            Ok(command) => command,
            Err(error) => {
                refuse(worker, conn, error.as_bytes());
                return ControlFlow::Continue(());
            }
        };
    }
    if !matches!(conn.access, Access::Free) {
        return handle_as_user(worker, conn, command, args);
    }
    proceed(worker, conn, command, args)
}

/// Applies authentication and ACL checks for a restricted client.
#[cold]
fn handle_as_user(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> ControlFlow<()> {
    if matches!(conn.access, Access::LoggedOut) && authenticator(&mut worker.cx).keeps_out(conn) {
        refuse(worker, conn, PROTECTED.as_bytes());
        conn.parked = Some(Parked::Closing);
        return ControlFlow::Break(());
    }
    let refused = match &conn.access {
        Access::LoggedOut if !command.is(flag::NO_AUTH) => {
            Some("NOAUTH Authentication required.".into())
        }
        access => check_access(access, command, args).err().map(|denied| {
            let context = if conn.multi.is_some() { "multi" } else { "toplevel" };
            log_denied(worker, conn, context, &denied);
            quorate_node_context::rights::refusal(&conn.user, &denied)
        }),
    };
    if let Some(text) = refused {
        refuse(worker, conn, text.as_bytes());
        return ControlFlow::Continue(());
    }
    let logs_in = matches!(conn.access, Access::LoggedOut);
    let flow = proceed(worker, conn, command, args);
    // Break so that the decoder's limits are raised after authentication.
    let is_in = logs_in && !matches!(conn.access, Access::LoggedOut);
    if is_in { ControlFlow::Break(()) } else { flow }
}

/// Admits an authorized request, unless the state of the node or connection rejects or holds
/// it.
#[inline]
fn proceed(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> ControlFlow<()> {
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands)
        && let Err(text) =
            rules.with_links(&worker.cx.links).check_command(conn.selected.inside, command, args)
    {
        let text = lead_back(worker, conn, command, args).unwrap_or(text);
        refuse(worker, conn, text.as_bytes());
        return ControlFlow::Continue(());
    }
    if !skips_checks(worker, conn) {
        if worker.cx.stopping && (command.needs_shards() || command.publishes()) {
            // Clients fail over or retry on a closed connection, but not on an error reply.
            conn.parked = Some(Parked::Closing);
            return ControlFlow::Break(());
        }
        if let Err(error) = check(worker, conn, command, args) {
            refuse(worker, conn, error.as_bytes());
            return ControlFlow::Continue(());
        }
        let admission = swap::admit(&worker.cx.swapping, conn, command, worker.cx.turn.now.mono);
        if let Admission::Refuse(text) = admission {
            refuse(worker, conn, text.as_bytes());
            return ControlFlow::Continue(());
        }
        if admission == Admission::Hold
            || is_paused_for(worker, conn, command, args)
            || is_throttled_for(worker, conn, command)
            || worker.sessions.clients.buffers.holds(&worker.cx.settings.memory, command)
        {
            worker.sessions.clients.hold(conn, args);
            return ControlFlow::Break(());
        }
        if conn.unsettled
            && !follows_in_line(worker, conn, command, args)
            && waits_for_answers(conn, args)
        {
            return ControlFlow::Break(());
        }
    }
    if conn.output.owed() > 0 && barriers::holds(worker, conn, command, args) {
        return ControlFlow::Break(());
    }
    if !worker.sessions.clients.monitors.is_empty() && conn.monitored != conn.commands {
        conn.monitored = conn.commands;
        show_command(worker, conn.selected.number, &conn.peer, command, args);
    }
    let is_restricted = matches!(conn.access, Access::Bound(_));
    if is_restricted && conn.multi.is_some() {
        learn_queued_script(worker, command, args);
    }
    if is_restricted && command.is(flag::SCRIPT) {
        let Some(args) = script_of_user(worker, &conn.user, command, args) else {
            // No script has an empty SHA-1, so none that is loaded later can run unrestricted.
            return execute_or_queue(
                worker,
                conn,
                command,
                &[&[args[0], b""], &args[2..]].concat(),
            );
        };
        let command =
            worker.cx.commands.get(args.first()).expect("internal script commands are registered");
        return execute_or_queue(worker, conn, command, &args.slices());
    }
    match command {
        Command::Data(spec) if spec.wait.is_some() && conn.multi.is_none() => {
            execute_blocking(worker, conn, spec, args)
        }
        _ => execute_or_queue(worker, conn, command, args),
    }
}

/// Executes a command that may block, for what is left of its timeout.
fn execute_blocking(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) -> ControlFlow<()> {
    let (now, command) = (worker.cx.turn.now.mono, Command::Data(spec));
    if conn.cutoff.is_some_and(|at| at <= now) && timeout::of(spec, args).is_some() {
        conn.parked = Some(Parked::Closing);
        return ControlFlow::Break(());
    }
    // The request, and each key's waiter at its shard. Many keys also need a transaction across shards.
    let places = if args.len() > 16 { 12 } else { 4 };
    let bytes = args.iter().map(|arg| crate::clients::memory::cost(arg, places)).sum();
    conn.memory.blocked = 0;
    if let Err(text) = conn.charges().admit(&worker.cx.settings.memory, bytes)
        && timeout::of(spec, args).is_some()
    {
        refuse(worker, conn, text.as_bytes());
        return ControlFlow::Continue(());
    }
    conn.memory.blocked = bytes;
    let flow = match shorten_timeout(spec, args, now - conn.arrival) {
        Some(args) => execute_or_queue(worker, conn, command, &args.slices()),
        None => execute_or_queue(worker, conn, command, args),
    };
    if flow.is_break() {
        sweep::note_blocking(conn, args);
    }
    flow
}

#[inline]
fn execute_or_queue(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> ControlFlow<()> {
    if !worker.sessions.clients.byzantine.is_empty()
        && byzantine::requests::divert(worker, conn, command, args)
    {
        conn.uses_byzantine = true;
        return conn.parked.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()));
    }
    if (conn.selected.inside > 0) | command.names_database() | key_names::may_be_special(args) {
        return execute_within(worker, conn, command, args);
    }
    execute_here(worker, conn, command, args)
}

/// Executes or queues a command whose keys have their internal names.
#[inline]
pub(crate) fn execute_here(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> ControlFlow<()> {
    if worker.cx.topology.has_eventual
        && let Command::Data(spec) = command
        && let Err(text) = space_rules(&worker.cx).check_spaces(spec, args)
    {
        // A client that gets `CROSSSLOT` may repeat the command key by key, as `REPLICAOF` does.
        let rules = RuleCheck::local(&worker.cx.topology, &worker.cx.commands);
        let text =
            rules.and_then(|it| it.check_together(&keys_of(spec, args)).err()).unwrap_or(text);
        refuse(worker, conn, text.as_bytes());
        return ControlFlow::Continue(());
    }
    conn.has_published |= command.publishes();
    if conn.multi.is_some() && !command.is(flag::UNQUEUED) {
        if matches!(command, Command::Server(_)) {
            match await_database(worker, conn, command, args) {
                Ok(false) => {}
                Ok(true) => return ControlFlow::Break(()),
                Err(text) => {
                    refuse(worker, conn, text.as_bytes());
                    return ControlFlow::Continue(());
                }
            }
        }
        queue(worker, conn, command, args);
        return ControlFlow::Continue(());
    }
    if conn.tracking.is_some() {
        note_reads(worker, conn, command, args);
    }
    let has_predecessor = conn.has_published || worker.cx.message_order.has_unshared_request();
    if has_predecessor && ordered::may_publish(conn, command) {
        worker.cx.message_order.share_before_request(&mut worker.cx.turn, &worker.cx.topology);
    }
    match command {
        Command::Data(spec) => {
            let owed = conn.output.owed();
            route(worker, conn, spec, args);
            if conn.output.owed() > owed {
                note_pending_read(conn, command, args);
            }
        }
        Command::Server(spec)
            if conn.pipeline.is_busy() && spec.channels == Channels::Published =>
        {
            ordered::publish_later(conn, args);
        }
        Command::Server(spec) => run_server_command(worker, conn, spec, args),
    }
    if conn.parked.is_none() && !conn.output.is_muted() {
        notifier(worker).deliver_held_messages(conn);
    }
    // Run the jobs that this command unblocked before the next request. Their clients resume
    // only after this pipeline: clients that wake each other would otherwise recurse without
    // bound. A parked client's own job must wait until the client is back in its map.
    while conn.parked.is_none() && advance_next(worker) {}
    if conn.parked.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Rejects a command. An open transaction is marked as failed, or discarded if the command is
/// EXEC.
pub(crate) fn refuse(worker: &mut Stack<impl HasSessions>, conn: &mut Conn, text: &[u8]) {
    worker.cx.metrics.count_error(text);
    if let Some(command) = conn.last {
        worker.cx.metrics.calls.rejected(command.name(), "");
    }
    if conn.last.is_some_and(|command| command.is(flag::EXECUTES_QUEUED)) {
        conn.end_multi();
        unwatch_all(worker, conn);
        let why = text.strip_prefix(b"ERR ").unwrap_or(text);
        let text = [b"EXECABORT Transaction discarded because of: ", why].concat();
        return conn.reply().error(&text);
    }
    conn.reply().error(text);
    if let Some(multi) = &mut conn.multi {
        multi.aborted = true;
    }
}

/// True in the usual case that nothing about the connection or the node forbids commands.
#[inline]
fn skips_checks(worker: &Stack<impl HasSessions>, conn: &Conn) -> bool {
    !worker.cx.disk.is_full
        && !worker.cx.disk.throttled
        && !worker.replicas.maintenance.backpressure.holds_writes()
        && !worker.cx.stopping
        && !lacks_free_space(&worker.cx, worker.cx.config.query_buffer_bytes_max)
        && worker.sessions.clients.pause.is_none()
        && !worker.sessions.clients.holds_writes
        && !worker.sessions.notifications.outgoing.is_congested()
        && !worker.cx.swapping.holds_commands()
        && worker.cx.redis_sync.source().is_none()
        && worker.cx.settings.memory.level() != Level::Exhausted
        && !conn.unsettled
        && !conn.one_slot
        && conn.source_lease.is_none()
        && conn.multi.is_none()
        && conn.subscription_count() == 0
}

fn check(
    worker: &Stack<impl HasSessions>,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) -> Result<(), ErrorReply> {
    let subscriber = conn.proto == Proto::Resp2 && conn.subscription_count() > 0;
    if subscriber && !command.is(flag::FOR_SUBSCRIBERS) {
        let mut name = command.name().to_owned();
        if command.is(flag::CONTAINER) && args.len() > 1 {
            name += &format!("|{}", String::from_utf8_lossy(args[1]).to_lowercase());
        }
        return Err(error_reply!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT \
                 / RESET are allowed in this context"
        ));
    }
    if conn.multi.is_some() && is_forbidden_in_multi(&worker.cx, command, args) {
        return Err("ERR Command not allowed inside a transaction".into());
    }
    if conn.one_slot && !is_in_slot(&mut None, command, args) {
        return Err(CROSS_SLOT.into());
    }
    if worker.cx.redis_sync.source().is_some()
        && !conn.is_trusted
        && executes(conn, command, args, |it, _| it.is(flag::WRITE))
    {
        return Err(READ_ONLY.into());
    }
    if worker.cx.redis_sync.is_loading()
        && !conn.is_trusted
        && executes(conn, command, args, |it, _| {
            matches!(it, Command::Data(_)) || it.is(flag::READONLY)
        })
    {
        return Err("LOADING A full sync from Redis is not finished: see INFO replication".into());
    }
    if let Some((authority, until)) = conn.source_lease
        && executes(conn, command, args, |it, args| it.with_args(args).is(flag::WRITE))
        && (authority != worker.cx.redis_sync.authority().number
            || worker.cx.turn.now.mono >= until)
    {
        return Err("TRYAGAIN the lease for the source's writes has ended".into());
    }
    if command.is(flag::WRITE) && !worker.cx.topology.in_cluster() {
        check_writable(worker, command, args.iter().map(|arg| arg.len()).sum())?;
    }
    Ok(())
}

/// Whether the command's reply cannot be embedded in the reply to EXEC.
fn is_forbidden_in_multi(cx: &Context, command: Command, args: &[&[u8]]) -> bool {
    let flags = command.flags() | command.with_args(args).flags();
    // Sentinel names a new primary in a transaction. Its promotions and demotions stay refused.
    let moves_source = matches!(command.name(), "slaveof" | "replicaof")
        && cx.redis_sync.source().is_some()
        && matches!(args, [_, _, port] if quorate_data::parse::integer(port).is_some());
    command.with_args(args).is(flag::NO_MULTI) && !moves_source
        || cx.topology.in_cluster() && flags & flag::NO_MULTI_IN_CLUSTER != 0
}

/// True if this command waits until the tables have caught up with the journal, or with memory.
fn is_throttled_for(worker: &Stack<impl HasSessions>, conn: &Conn, command: Command) -> bool {
    let mut queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    (worker.cx.disk.throttled || worker.replicas.maintenance.backpressure.holds_writes())
        && !worker.cx.disk.is_full
        && (conn.multi.is_none() && command.may_write()
            || command.is(flag::EXECUTES_QUEUED) && queued.any(|(c, _)| c.may_write()))
}

/// Executes a data command immediately if its shards are free; otherwise forwards or parks it.
#[inline]
fn route(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) {
    if spec.flags & flag::SCRIPT != 0 && lacks_script(worker, spec, args) {
        return execute_now(worker, conn, spec, args, &ShardList::new());
    }
    if worker.cx.topology.in_cluster() {
        return route_replicated(worker, conn, spec, args);
    }
    let mut shards = ShardList::new();
    shards_of(worker, spec, args, &mut shards);
    let command = Command::Data(spec);
    let (is_ordered, busy) =
        (ordered::orders_all(&worker.sessions), conn.in_flight.workers(conn.output.owed()));
    // Another worker could make the command durable before this one submits the earlier ones.
    let is_first = conn.output.is_empty() && conn.reply_mode == ReplyMode::On;
    if (busy.is_empty() || !is_ordered) && may_use(worker, conn, &shards) {
        if loader(worker).is_loaded(&shards, spec, args) {
            return execute_now(worker, conn, spec, args, &shards);
        }
        let work = Work::Command { command, args: Args::new(args) };
        park_aside(worker, conn, work, &shards);
    } else if let Some(worker_id) = one_other_home(&worker.cx, &shards)
        && (!is_ordered || is_first || busy == [worker_id])
    {
        forward(worker, conn, worker_id, command, args);
    } else {
        let work = Work::Command { command, args: Args::new(args) };
        park(worker, conn, work, &shards);
    }
}

fn forward(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    worker_id: WorkerId,
    command: Command,
    args: &[&[u8]],
) {
    let script = match command {
        Command::Data(spec) => travelling_script(worker, spec, args),
        Command::Server(_) => None,
    };
    let args = script.unwrap_or_else(|| Args::new(args));
    conn.in_flight.note_forward(worker_id, conn.output.owed());
    let reply_id = conn.output.reserve(args.memory_bytes());
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    if command.is(flag::BLOCKING) {
        conn.parked = Some(Parked::Reply(reply_id));
    }
    // A trusted client that has not logged in is free whatever the default user may do.
    let has_user = conn.logged_in || !matches!(conn.access, Access::Free);
    let user = (command.is(flag::BLOCKING) && has_user).then(|| conn.user[..].into());
    let database = command.is(flag::BLOCKING).then_some(conn.selected.number);
    let forwarded = Forwarded { conn: conn.id, reply_id, args, proto: conn.proto, user, database };
    worker.cx.turn.send(worker_id, Message::Forward(forwarded));
}

pub fn begin_multi(conn: &mut Conn) {
    if conn.multi.is_some() {
        conn.error("ERR MULTI calls can not be nested");
        return;
    }
    conn.multi = Some(Multi { began_in: conn.selected, ..Multi::default() });
    conn.reply().ok();
}

/// Remembers a read whose reply is pending. The unrestricted default user is spared the cost.
#[inline]
fn note_pending_read(conn: &mut Conn, command: Command, args: &[&[u8]]) {
    let is_default = matches!(conn.access, Access::Free) && conn.user == DEFAULT;
    if !is_default
        && command.is(flag::READONLY)
        && let Some((first, last)) = conn.output.first_owed().zip(conn.output.awaits())
    {
        conn.pending_reads.add([first, last], command, Args::new(args));
    }
}

/// Adds a command to the client's open transaction.
pub(crate) fn queue(
    worker: &mut Stack<impl HasSessions>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) {
    let args = Args::new(args);
    let (bytes, bytes_max) = (args.memory_bytes(), worker.cx.config.query_buffer_bytes_max);
    let admitted = conn.charges().admit(&worker.cx.settings.memory, bytes);
    let multi = conn.multi.as_mut().expect("a transaction is open");
    let is_too_long = multi.bytes + bytes > bytes_max;
    let refusal = if is_too_long { Some(TRANSACTION_TOO_LONG) } else { admitted.err() };
    if let Some(text) = multi.overflow.or(refusal) {
        (multi.queued, multi.bytes, multi.overflow) = (Vec::new(), 0, Some(text));
        refuse(worker, conn, text.as_bytes());
    } else {
        multi.bytes += bytes;
        note_queued(&worker.cx, conn, command, &args.slices());
        conn.multi.as_mut().expect("a transaction is open").queued.push((command, args));
        conn.reply().simple("QUEUED");
    }
}

/// Whether a command passes `test`, or for EXEC one of the queued commands.
fn executes(
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
    test: impl Fn(Command, &[&[u8]]) -> bool,
) -> bool {
    let mut queued = conn.multi.iter().flat_map(|multi| &multi.queued);
    test(command, args)
        || command.is(flag::EXECUTES_QUEUED) && queued.any(|(it, args)| test(*it, &args.slices()))
}

/// Builds Redis' unknown-command error, which quotes the first arguments.
fn unknown_command(args: &[&[u8]]) -> Vec<u8> {
    const SHOWN_BYTES_MAX: usize = 128;
    let shown = |text: &[u8], max: usize| text[..text.len().min(max)].to_vec();
    let mut beginning = Vec::new();
    for arg in &args[1..] {
        if beginning.len() >= SHOWN_BYTES_MAX {
            break;
        }
        beginning.push(b'\'');
        beginning.extend(shown(arg, SHOWN_BYTES_MAX - beginning.len()));
        beginning.extend_from_slice(b"' ");
    }
    let mut text = b"ERR unknown command '".to_vec();
    text.extend(shown(args[0], SHOWN_BYTES_MAX));
    text.extend_from_slice(b"', with args beginning with: ");
    text.extend(beginning);
    text
}

/// True if a pause or a slow peer keeps this client from executing this command now.
pub(crate) fn is_paused_for(
    worker: &Stack<impl HasSessions>,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) -> bool {
    if command.publishes()
        && worker.sessions.notifications.outgoing.is_congested()
        && crate::notify::feed::exceeds_allowance(conn, args)
    {
        return true;
    }
    let (pause, holds_writes) =
        (worker.sessions.clients.pause, worker.sessions.clients.holds_writes);
    if pause.is_none() && !holds_writes || conn.port == quorate_cluster::ports::Port::Sentinel {
        return false;
    }
    if !pause.is_some_and(Pause::is_own)
        && (command.is(flag::NO_AUTH) || command.with_args(args).is(flag::IN_PAUSE))
    {
        return false;
    }
    let writes = |command: Command, args: &[&[u8]]| {
        (command.may_replicate() || command.with_args(args).may_replicate())
            && !is_script_without_writes(worker, command, args)
    };
    let mut queued = conn.multi.iter().flat_map(|m| &m.queued);
    // The runtime reads on, so that a pause holds neither a save nor the stop that waits for it.
    pause.is_some_and(|pause| pause.all && (pause.is_own() || !conn.is_trusted))
        || writes(command, args)
        || command.is(flag::EXECUTES_QUEUED) && queued.any(|(c, args)| writes(*c, &args.slices()))
}

/// Drops a finished command's reply if `CLIENT REPLY` suppresses it.
pub(crate) fn silence(conn: &mut Conn) {
    let next = match conn.reply_mode {
        ReplyMode::SkipNext => ReplyMode::Skip,
        ReplyMode::Skip => ReplyMode::On,
        mode => mode,
    };
    if conn.output.is_muted() {
        // Confirmations of subscriptions are messages, not replies.
        let confirms = |command: Command| {
            matches!(
                command.channels(),
                Channels::Subscribed | Channels::SubscribedPatterns | Channels::Unsubscribed
            )
        };
        let confirmed = conn.last.is_some_and(confirms);
        conn.output.unmute(confirmed || conn.reply_mode == ReplyMode::On);
    }
    conn.reply_mode = next;
}
