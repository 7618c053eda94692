//! Writes a value that is too large for one command of a byzantine space, or for the node's memory.

use super::error::WriteError;
use crate::connection::Session;
use quorate_data::rdb::split_payload;
use quorate_resp::{ErrorKind, ErrorReply, Value, write_request};

/// The length from which `--split` applies.
pub(super) const LARGE_BYTES: usize = 1 << 20;

const PIPELINED: usize = 1_000;
const PIPELINED_BYTES: usize = 1 << 20;

pub(super) type Commands = Vec<Vec<Vec<u8>>>;

/// Whether a `RESTORE` may have failed only for its size, before or after decompression.
pub(super) fn may_help(error: &str) -> bool {
    ErrorKind::of(error) == Some(ErrorKind::TooLongForByzantine) || error == "ERR Bad data format"
}

/// Returns short commands that do the work of an encoded `RESTORE … ABSTTL`, if there are any.
pub(super) fn split(request: &[u8]) -> Option<Commands> {
    let Ok(Value::Array(words)) = Value::parse(request) else { return None };
    let [_, Value::Bulk(key), Value::Bulk(expiry), Value::Bulk(payload), ..] = &words[..] else {
        return None;
    };
    let mut commands = split_payload(key, payload)?;
    commands
        .extend((expiry != b"0").then(|| vec![b"PEXPIREAT".into(), key.clone(), expiry.clone()]));
    Some(commands)
}

/// Executes the result of [`split`]. Returns the reason if it leaves the key alone.
pub(super) fn restore(
    session: &mut Session,
    key: &[u8],
    commands: &Commands,
    replace: bool,
) -> Result<Option<ErrorReply>, WriteError> {
    let mut bytes = Vec::new();
    write_request(&mut bytes, &[if replace { &b"DEL"[..] } else { b"EXISTS" }, key]);
    session.send(&std::mem::take(&mut bytes))?;
    if session.receive()?.map_err(WriteError::Reply)? == 1 && !replace {
        return Ok(Some("BUSYKEY".into()));
    }
    let incomplete = |cause| WriteError::Incomplete { key: key.to_vec(), cause: Box::new(cause) };
    let mut unanswered = 0;
    for (nth, command) in commands.iter().enumerate() {
        write_request(&mut bytes, command);
        unanswered += 1;
        if unanswered == PIPELINED || bytes.len() >= PIPELINED_BYTES || nth + 1 == commands.len() {
            session.send(&std::mem::take(&mut bytes)).map_err(|why| incomplete(why.into()))?;
            for _ in 0..std::mem::take(&mut unanswered) {
                session
                    .receive()
                    .map_err(|why| incomplete(why.into()))?
                    .map_err(|why| incomplete(WriteError::Reply(why)))?;
            }
        }
    }
    Ok(None)
}
