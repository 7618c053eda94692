//! Changes of users, functions and persistent settings inside a transaction.
//!
//! Each commits by itself, so a `PING` takes its place. If the transaction is executed, they follow as
//! ordinary commands, one at a time, and their replies replace the `PONG`s. Until then a gate holds the
//! client's output back.

use super::Worker;
use super::command::Command;
use super::local_commands::elements;
use crate::clients::conn::{Conn, Parked, ReplyMode};
use crate::protocol::replies;
use crate::protocol::request::Args;
use crate::server_commands::connection::PING;
use crate::server_commands::{ServerSpec, config};
use quorate_data::command::flag;
use quorate_resp::take_value;
use std::collections::VecDeque;

/// The commands that can observe such a change, and so keep their place behind it.
const OBSERVERS: [&str; 4] = ["acl", "auth", "config", "function"];

const CLOSING: &str = "ERR The connection is closing; this command was not executed";

/// What remains of a transaction with such changes.
#[derive(Debug)]
pub(crate) struct StoredChanges {
    /// The commands that have not started, each with its position in the transaction.
    left: VecDeque<(usize, &'static ServerSpec, Args)>,
    /// The position of the command that has started last; `None` for the transaction itself.
    running: Option<usize>,
    replies: Vec<Vec<u8>>,
    /// Push messages that have arrived meanwhile.
    messages: Vec<u8>,
}

fn is_change(worker: &Worker, command: Command, args: &[&[u8]]) -> bool {
    let sub = command.with_args(args);
    match (command.name(), sub.name()) {
        ("acl", "setuser" | "deluser") => true,
        ("function", _) => sub.is(flag::WRITE),
        ("config", "set") => config::stores_change(worker, args),
        _ => false,
    }
}

/// Refuses a command that cannot be queued in the client's transaction.
pub(super) fn check(
    worker: &Worker,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) -> Result<(), &'static str> {
    let Some(multi) = &conn.multi else { return Ok(()) };
    if command.is(flag::FUNCTION) && multi.changes_functions {
        Err("ERR A transaction cannot call a function after changing the libraries, which takes \
             effect only after its commands on keys")
    } else if conn.reply_mode != ReplyMode::On && is_change(worker, command, args) {
        Err("ERR Users, functions and persistent settings cannot change in a transaction while \
             replies are off")
    } else {
        Ok(())
    }
}

/// Whether a command changes the function libraries.
pub(super) fn changes_functions(command: Command, args: &[&[u8]]) -> bool {
    command.name() == "function" && command.with_args(args).is(flag::WRITE)
}

/// Takes the changes out of the transaction that the client is about to execute.
pub(crate) fn defer(worker: &Worker, conn: &mut Conn) {
    let queued = &mut conn.multi.as_mut().expect("EXEC follows MULTI").queued;
    let is_first = |(command, args): &(Command, Args)| {
        matches!(command, Command::Server(_)) && is_change(worker, *command, &args.slices())
    };
    let Some(first) = queued.iter().position(is_first) else { return };
    let mut left = VecDeque::new();
    for (at, (command, args)) in queued.iter_mut().enumerate().skip(first) {
        if let Command::Server(spec) = *command
            && OBSERVERS.contains(&spec.name)
        {
            *command = Command::Server(&PING);
            left.push_back((at, spec, std::mem::replace(args, Args::new(&[PING.name.as_bytes()]))));
        }
    }
    let (replies, messages) = (vec![Vec::new(); queued.len()], Vec::new());
    conn.stored_changes = Some(Box::new(StoredChanges { left, running: None, replies, messages }));
    conn.output.close_gate();
}

/// Executes the deferred commands, until the client has to wait or has its reply.
pub(crate) fn proceed(worker: &mut Worker, conn: &mut Conn) {
    while conn.stored_changes.is_some() && conn.parked.is_none() {
        if conn.output.owed() > 0 {
            conn.wait_for_last();
        } else if let Some((spec, args)) = next(conn) {
            conn.last = Some(Command::Server(spec));
            worker.run_server_command(conn, spec, &args.slices());
        }
    }
}

/// Completes the reply of a client that executes no further command.
pub(super) fn end_if_closing(conn: &mut Conn) {
    while conn.stored_changes.is_some()
        && conn.parked == Some(Parked::Closing)
        && conn.output.owed() == 0
    {
        if next(conn).is_some() {
            conn.output.buffer().extend(replies::error(CLOSING));
        }
    }
}

/// Collects the last reply, and returns the next command. Without one, sends the transaction's reply.
fn next(conn: &mut Conn) -> Option<(&'static ServerSpec, Args)> {
    let mut changes = conn.stored_changes.take()?;
    let (output, mut reply) = (conn.output.take_behind_gate(), Vec::new());
    let mut rest = &output[..];
    while let Ok(Some(value)) = take_value(&mut rest) {
        let is_message = value.starts_with(b">") || !reply.is_empty();
        if is_message { &mut changes.messages } else { &mut reply }.extend_from_slice(value);
    }
    match (changes.running, elements(&reply, changes.replies.len())) {
        (Some(at), _) => changes.replies[at] = reply,
        (None, Some(all)) => changes.replies = all.into_iter().map(<[u8]>::to_vec).collect(),
        (None, None) => {
            conn.output.open_gate([reply, changes.messages].concat());
            return None;
        }
    }
    let Some((at, spec, args)) = changes.left.pop_front() else {
        let header = format!("*{}\r\n", changes.replies.len()).into_bytes();
        conn.output.open_gate([header, changes.replies.concat(), changes.messages].concat());
        return None;
    };
    changes.running = Some(at);
    conn.stored_changes = Some(changes);
    Some((spec, args))
}
