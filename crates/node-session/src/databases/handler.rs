//! Selects, awaits and swaps databases for clients.

use crate::conn::{Conn, Multi, NEVER, Parked, Redirects};
use crate::databases::Waiting;
use crate::dispatch::{execute_here, refuse};
use crate::host::{HasSessions, SessionHost};
use crate::notify::tracking::handler::forget_all;
use quorate_base::mutation::Mutation;
use quorate_base::{Millis, mutation};
use quorate_cluster::Change;
use quorate_cluster::definitions::{Change as Definition, Numbers};
use quorate_data::command::Channels;
use quorate_data::command::{Trait, flag};
use quorate_data::commands::in_database;
use quorate_data::database::DATABASES;
use quorate_data::parse::integer;
use quorate_data::{Spec, database};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::databases::Selected;
use quorate_node_context::stack::Stack;
use quorate_node_executor::databases::{is_ready, number_events, unready_database, within};
use quorate_node_executor::jobs::blocked::wake_after_swap;
use quorate_node_router::rerouting::submit_change;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, error_reply};
use std::ops::ControlFlow;

/// The error for cluster-aware clients, which know only the slots of database 0.
const ONLY_0: &str = "is not allowed in cluster mode";

const OUT_OF_RANGE: &str = "ERR DB index is out of range";

/// How long a client waits for the shards of a new database.
/// At the bound: `TRYAGAIN`.
const TIMEOUT_MS: Millis = 10_000;

/// The error when a database has no shards in time.
const NO_SHARDS: &str = "TRYAGAIN The shards of this database are still being created";

const FIXED: &str =
    "ERR A static cluster (--peers) supports only database 0; one formed with --members has all";

/// Validates the argument of `SELECT`.
pub fn selectable(cx: &Context, conn: &Conn, number: &[u8]) -> Result<Selected, ErrorReply> {
    let number = integer(number).ok_or("ERR value is not an integer or out of range")?;
    if i32::try_from(number).is_err() {
        let (min, max) = (i32::MIN, i32::MAX);
        return Err(error_reply!("ERR value is out of range, value must between {min} and {max}"));
    }
    let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    let number = number.ok_or(OUT_OF_RANGE)?;
    if number > 0 && conn.redirects != Redirects::Never {
        return Err(error_reply!("ERR SELECT {ONLY_0}"));
    }
    Ok(cx.databases.database(number))
}

/// Returns the first database that the command uses and that has no shards yet.
pub(crate) fn unready(
    worker: &Stack<impl HasSessions>,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) -> Option<u8> {
    match command {
        Command::Data(spec) => unready_database(worker, conn.selected, spec, args),
        Command::Server(spec) if spec.has(Trait::SelectsDatabase) => {
            let inside = selectable(&worker.cx, conn, args[1]).ok()?.inside;
            (!is_ready(worker, inside)).then_some(inside)
        }
        Command::Server(_) => None,
    }
}

/// Parks the client and returns true if the command's database has no shards yet. Fails if this
/// cluster cannot create them.
pub fn await_database(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> Result<bool, &'static str> {
    let Some(database) = unready(worker, conn, command, args) else { return Ok(false) };
    if !worker.cx.topology.is_dynamic() {
        return Err(FIXED);
    }
    conn.held = Some(Args::new(args));
    conn.parked = Some(Parked::Paused);
    let until = worker.cx.turn.now.mono + TIMEOUT_MS;
    worker.sessions.databases.waiting.push(Waiting { conn: conn.id, database, until });
    submit_change(worker, Change::UseDatabase(database));
    Ok(true)
}

/// Resumes clients whose databases are ready. Runs periodically and after a map change.
pub fn tick_databases(worker: &mut Stack<impl SessionHost>) {
    for waiting in std::mem::take(&mut worker.sessions.databases.waiting) {
        let Waiting { conn: id, database, until } = waiting;
        let (is_ready, is_late) = (is_ready(worker, database), worker.cx.turn.now.mono >= until);
        let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { continue };
        if client.conn.parked == Some(Parked::Closing) {
            continue;
        } else if !is_ready && !is_late {
            worker.sessions.databases.waiting.push(waiting);
            // The earlier proposal may have been lost.
            submit_change(worker, Change::UseDatabase(database));
            continue;
        }
        client.conn.parked = None;
        if !is_ready {
            client.conn.held = None;
            client.conn.error(NO_SHARDS);
            worker.sessions.clients.activate(id);
        }
        worker.sessions.clients.resumed.push(id);
    }
}

/// Notes the databases of a queued command. A queued `SELECT` applies to the commands after it.
pub(crate) fn note_queued(cx: &Context, conn: &mut Conn, command: Command, args: &[&[u8]]) {
    if let (Command::Data(spec), Some(multi)) = (command, &mut conn.multi) {
        let may_use_any = spec.names_database || command.is(flag::SCRIPT | flag::INTERNAL);
        multi.databases |= if may_use_any { u16::MAX } else { 1 << conn.selected.number };
    }
    if command.has(Trait::SelectsDatabase) {
        // Errors are reported at execution.
        conn.selected = selectable(cx, conn, args[1]).unwrap_or(conn.selected);
    }
}

/// Executes a command that uses a database other than 0, or a special key name.
#[cold]
pub(crate) fn execute_within(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> ControlFlow<()> {
    let spec = match command {
        Command::Data(spec) => spec,
        // A message may be published elsewhere, and stays under its database's residency rule.
        Command::Server(spec)
            if spec.channels == Channels::Published && worker.cx.topology.is_dynamic() =>
        {
            let name = database::key(conn.selected.inside, args[0]);
            return execute_here(worker, conn, command, &[&[&name[..]], &args[1..]].concat());
        }
        Command::Server(_) => return execute_here(worker, conn, command, args),
    };
    let checked = check_named(conn, spec, args);
    match checked.and_then(|()| Ok(await_database(worker, conn, command, args)?)) {
        Ok(false) => {}
        Ok(true) => return ControlFlow::Break(()),
        Err(text) => {
            refuse(worker, conn, text.as_bytes());
            return ControlFlow::Continue(());
        }
    }
    let mut names = std::mem::take(&mut worker.sessions.names);
    let flow = match within(worker, spec, args, conn.selected.inside, &mut names) {
        Ok((spec, args)) => execute_here(worker, conn, Command::Data(spec), &args),
        Err(text) => {
            refuse(worker, conn, text.as_bytes());
            ControlFlow::Continue(())
        }
    };
    worker.sessions.names = names;
    flow
}

/// Whether a client may use the database that `COPY … DB db` or `MOVE key db` names.
pub(crate) fn check_named(
    conn: &Conn,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Result<(), ErrorReply> {
    let names_other = in_database::named(spec, args).is_some_and(|number| number > 0);
    if names_other && conn.redirects != Redirects::Never {
        let what = if spec.is(flag::FAST) { "MOVE" } else { "Copying to another database" };
        return Err(error_reply!("ERR {what} {ONLY_0}"));
    }
    Ok(())
}

// --- SWAPDB ------------------------------------------------------------------------------

/// `SWAPDB index index`.
pub fn swap_databases(worker: &mut Stack<impl SessionHost>, conn: &mut Conn, args: &[&[u8]]) {
    if conn.redirects != Redirects::Never {
        return conn.error(&format!("ERR SWAPDB {ONLY_0}"));
    }
    if worker.cx.topology.in_cluster() && !worker.cx.topology.is_dynamic() {
        return conn.error(FIXED);
    }
    if conn.in_exec {
        return conn.error("ERR SWAPDB is not available in scripts");
    }
    let mut numbers = [0; 2];
    for (at, which) in ["first", "second"].into_iter().enumerate() {
        match integer(args[at + 1]).and_then(|number| i32::try_from(number).ok()) {
            Some(number) => numbers[at] = number,
            None => return conn.error(&format!("ERR invalid {which} DB index")),
        }
    }
    let numbers = numbers.map(|number| u8::try_from(number).unwrap_or(u8::MAX));
    if numbers.iter().any(|number| *number >= DATABASES) {
        return conn.error(OUT_OF_RANGE);
    }
    let [one, other] = numbers;
    let change = if worker.cx.topology.in_cluster() && !mutation::active(Mutation::SwapInOnePhase) {
        Definition::BeginSwap(one, other)
    } else {
        Definition::SwapDatabases(one, other)
    };
    crate::byzantine::search::swap(worker, conn, numbers, change);
}

/// Applies a new numbering. Watched keys in a swapped database count as changed, and queued
/// transactions abort because they would use the wrong database.
pub fn follow_numbers(worker: &mut Stack<impl SessionHost>, numbers: Numbers) {
    let before = std::mem::replace(&mut worker.cx.databases.numbers, numbers);
    number_events(worker, Some(numbers));
    if before != numbers {
        let (now, version) = (worker.cx.turn.now.mono, worker.cx.functions.known.version);
        for client in worker.sessions.clients.connected.values_mut() {
            client.conn.follow_numbers(before, numbers);
            // A cluster drains before it swaps.
            if !worker.cx.topology.in_cluster() && !worker.sessions.waits.has_client(client.conn.id)
            {
                worker.sessions.drains.add(&client.conn, version, now);
            }
        }
        worker.sessions.clients.sweep_at = Some(now);
        wake_after_swap(worker);
        // Client-side caches are keyed by name only.
        forget_all(worker);
    }
}

impl Conn {
    pub(crate) fn follow_numbers(&mut self, before: Numbers, numbers: Numbers) {
        let now =
            |selected: Selected| Selected { inside: numbers.inside(selected.number), ..selected };
        if let Some(multi) = &mut self.multi {
            let mut used = (0..DATABASES).filter(|it| multi.databases >> it & 1 == 1);
            multi.swapped |= used.any(|it| before.inside(it) != numbers.inside(it));
            multi.began_in = now(multi.began_in);
        }
        self.selected = now(self.selected);
        for watched in &mut self.watched {
            let (inside, _) = database::split(&watched.key);
            if numbers.inside(before.number_of(inside)) != inside {
                watched.token = NEVER;
            }
        }
    }
}

impl Conn {
    /// Ends a transaction that is being queued. What it selected counts only if it is executed.
    pub fn end_multi(&mut self) -> Option<Multi> {
        let multi = self.multi.take()?;
        self.selected = multi.began_in;
        Some(multi)
    }
}
