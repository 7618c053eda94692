//! Writes a value that is too large for one command of a byzantine space.

use crate::connection::Session;
use quorate_data::rdb::split_payload;
use quorate_resp::{ErrorKind, Value, write_request};
use std::fmt::Display;

const PIPELINED: usize = 1_000;
const PIPELINED_BYTES: usize = 1 << 20;

/// Whether a `RESTORE` may have failed only for its size, before or after decompression.
pub(super) fn may_help(error: &str) -> bool {
    ErrorKind::of(error) == Some(ErrorKind::TooLongForByzantine) || error == "ERR Bad data format"
}

/// Executes an encoded `RESTORE … ABSTTL`, which has failed with `error`, as short commands. The
/// inner error means that the key was left alone.
pub(super) fn restore(
    session: &mut Session,
    (request, error): (&[u8], String),
    replace: bool,
) -> Result<Result<(), String>, String> {
    let Ok(Value::Array(words)) = Value::parse(request) else { return Ok(Err(error)) };
    let [_, Value::Bulk(key), Value::Bulk(expiry), Value::Bulk(payload), ..] = &words[..] else {
        return Ok(Err(error));
    };
    let Some(mut commands) = split_payload(key, payload) else { return Ok(Err(error)) };
    commands
        .extend((expiry != b"0").then(|| vec![b"PEXPIREAT".into(), key.clone(), expiry.clone()]));
    let mut bytes = Vec::new();
    write_request(&mut bytes, &[if replace { &b"DEL"[..] } else { b"EXISTS" }, key]);
    session.send(&std::mem::take(&mut bytes))?;
    if session.receive()?? == 1 && !replace {
        return Ok(Err("BUSYKEY".into()));
    }
    let incomplete =
        |why: &dyn Display| format!("'{}' is incomplete, so delete it: {why}", key.escape_ascii());
    let mut unanswered = 0;
    for (nth, command) in commands.iter().enumerate() {
        write_request(&mut bytes, command);
        unanswered += 1;
        if unanswered == PIPELINED || bytes.len() >= PIPELINED_BYTES || nth + 1 == commands.len() {
            session.send(&std::mem::take(&mut bytes)).map_err(|why| incomplete(&why))?;
            for _ in 0..std::mem::take(&mut unanswered) {
                session
                    .receive()
                    .map_err(|why| incomplete(&why))?
                    .map_err(|why| incomplete(&why))?;
            }
        }
    }
    Ok(Ok(()))
}
