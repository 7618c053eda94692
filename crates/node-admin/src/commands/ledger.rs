//! `QUORATE RESIDENCY`: reads and extends the residency ledger.

use crate::layers::WorkerState;
use quorate_cluster::Change;
use quorate_cluster::ledger::LedgerRequest;
use quorate_data::parse::{integer, is_word};
use quorate_ledger::{Backup, Erasure, KnownCopy};
use quorate_node_executor::migration::precheck;
use quorate_node_session::conn::Conn;
use quorate_node_session::routing::ask_meta;
use quorate_node_session::routing::fanout::change_without_blockers;
use quorate_resp::{ErrorReply, error_reply};

/// Bytes of a region, place or note in the residency ledger.
/// At the bound: the command is rejected.
const BACKUP_TEXT_BYTES_MAX: usize = 4_096;

pub(crate) const USAGE: &str = "ERR QUORATE RESIDENCY has these actions: HEAD, ATTEST, READ index, BACKUP region location, \
     COPIED space place, ERASED copy note and SEARCH";

pub(crate) fn residency(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if args.len() == 3 && is_word(args[2], "search") && worker.cx.topology.cluster_map().is_some() {
        return change_without_blockers(
            worker,
            conn,
            precheck::command(),
            Change::Ledger(LedgerRequest::Head),
        );
    }
    match parse(args[2], &args[3..]) {
        Ok(request) => ask_meta(worker, conn, Change::Ledger(request), false),
        Err(text) => conn.error(&text),
    }
}

fn parse(verb: &[u8], args: &[&[u8]]) -> Result<LedgerRequest, ErrorReply> {
    Ok(match args {
        [] if is_word(verb, "head") || is_word(verb, "search") => LedgerRequest::Head,
        [] if is_word(verb, "attest") => LedgerRequest::Attest,
        [index] if is_word(verb, "read") => LedgerRequest::Read(record_number(index)?),
        [region, location] if is_word(verb, "backup") => LedgerRequest::Backup(Backup {
            region: text("region", region)?,
            location: text("location", location)?,
        }),
        [space, place] if is_word(verb, "copied") => LedgerRequest::Copy(KnownCopy {
            space: text("space", space)?,
            place: text("place", place)?,
        }),
        [copy, note] if is_word(verb, "erased") => {
            LedgerRequest::Erased(Erasure { copy: record_number(copy)?, note: text("note", note)? })
        }
        _ => return Err(USAGE.into()),
    })
}

fn record_number(word: &[u8]) -> Result<u64, &'static str> {
    integer(word)
        .and_then(|it| u64::try_from(it).ok())
        .ok_or("ERR invalid index: expected a record's number, from 0")
}

fn text(what: &str, bytes: &[u8]) -> Result<String, ErrorReply> {
    match std::str::from_utf8(bytes) {
        Ok(text) if (1..=BACKUP_TEXT_BYTES_MAX).contains(&text.len()) => Ok(text.into()),
        _ => Err(error_reply!(
            "ERR invalid {what}: expected 1 to {BACKUP_TEXT_BYTES_MAX} bytes of UTF-8"
        )),
    }
}
