//! Refuses the writes that could not be made durable.

use crate::host::HasExecutor;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_resp::{ErrorReply, error_reply};

/// The reply to writes while the node follows another server.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// Arguments or effects of a command that frees space on a full disk.
/// At the bound: rejected, as are all writes once half of the reserve is used.
pub const RESERVE_COMMAND_BYTES_MAX: usize = 1 << 20;

/// Free disk space reserved for the store.
/// At the bound: writes get `MISCONF`, reads continue.
pub const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// Returns the free space that a write needs: it is stored in the journal and then in a table.
pub(crate) fn free_bytes_needed(bytes: usize) -> u64 {
    2 * bytes as u64 + DISK_RESERVE_BYTES
}

/// Rejects writes that could not be made durable. On a full disk, small commands that free
/// space may use the reserve.
pub fn check_writable(
    worker: &Stack<impl HasExecutor>,
    command: Command,
    bytes: usize,
) -> Result<(), ErrorReply> {
    let frees = command.is(flag::FREES_SPACE) && bytes <= RESERVE_COMMAND_BYTES_MAX;
    if worker.cx.disk.is_full
        && (!frees || worker.cx.disk.reserve_used || worker.replicas.journal().is_behind())
    {
        return Err("MISCONF The disk is full: writes are refused until space is freed in \
                 the data directory; reads continue"
            .into());
    }
    if !command.is(flag::FREES_SPACE) {
        check_free_space(&worker.cx, bytes)?;
    }
    Ok(())
}

/// Like [`check_writable`], for commands that commit together.
pub fn check_all_writable(
    worker: &Stack<impl HasExecutor>,
    commands: impl Iterator<Item = (Command, usize)>,
) -> Result<(), ErrorReply> {
    let mut all = 0;
    for (command, bytes) in commands.filter(|(command, _)| command.is(flag::WRITE)) {
        check_writable(worker, command, bytes)?;
        all += if command.is(flag::FREES_SPACE) { 0 } else { bytes };
    }
    check_free_space(&worker.cx, all)
}

/// Refuses a big write that would leave the disk full.
pub(crate) fn check_free_space(cx: &Context, bytes: usize) -> Result<(), ErrorReply> {
    if bytes <= RESERVE_COMMAND_BYTES_MAX || !lacks_free_space(cx, bytes) {
        return Ok(());
    }
    let needed = free_bytes_needed(bytes).div_ceil(1 << 20);
    let free = cx.disk.free_bytes.unwrap_or(0) >> 20;
    Err(error_reply!(
        "MISCONF Not enough disk space for this write: it needs {needed} MiB, and {free} \
             MiB are free; smaller writes still work"
    ))
}

/// Whether a write of `bytes` would fill the disk, by the last known free space.
pub fn lacks_free_space(cx: &Context, bytes: usize) -> bool {
    cx.disk.free_bytes.is_some_and(|free| free < free_bytes_needed(bytes))
}

/// The reply during shutdown.
/// Ends a blocking command. Its client is disconnected instead of getting this.
pub const STOPPING: &str = "ERR The node is shutting down: connect again in a moment";
