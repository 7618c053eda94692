//! Writes a value that is too large for one command of a byzantine space, or for the node's memory.

use super::error::WriteError;
use crate::connection::Session;
use quorate_base::slot::slot_of;
use quorate_data::parse::integer;
use quorate_data::rdb::split_payload;
use quorate_resp::{ErrorCode, ErrorKind, ErrorReply, Value, write_request};

/// The length from which `--split` applies.
const LARGE_BYTES: usize = 1 << 20;

/// LZF shrinks nothing by more than this factor.
const COMPRESSION: usize = 90;

const PIPELINED: usize = 1_000;
const PIPELINED_BYTES: usize = 1 << 20;

/// The TTL of the key in which a value is built, in case the import is interrupted.
const STAGED_SECONDS: &[u8] = b"86400";

pub(super) type Commands = Vec<Vec<Vec<u8>>>;

/// Whether a `RESTORE` may have failed only for its size, before or after decompression.
pub(super) fn may_help(error: &str) -> bool {
    matches!(
        ErrorKind::of(error),
        Some(ErrorKind::TooLongForByzantine | ErrorKind::TooLargeForMemory)
    ) || error == "ERR Bad data format"
}

/// Returns short commands that do the work of an encoded `RESTORE … ABSTTL` for an absent key, if there are
/// any.
pub fn split(request: &[u8]) -> Option<Commands> {
    let Ok(Value::Array(words)) = Value::parse(request) else { return None };
    let [_, Value::Bulk(key), Value::Bulk(expiry), Value::Bulk(payload), ..] = &words[..] else {
        return None;
    };
    let mut commands = split_payload(key, payload)?;
    commands
        .extend((expiry != b"0").then(|| vec![b"PEXPIREAT".into(), key.clone(), expiry.clone()]));
    Some(commands)
}

/// Executes the result of [`split`] under another name, and then renames that, so that nobody sees a part.
/// Returns the reason if it leaves the key alone.
pub(super) fn restore_atomically(
    session: &mut Session,
    key: &[u8],
    commands: &Commands,
    replace: bool,
) -> Result<Option<ErrorReply>, WriteError> {
    if !replace && ask(session, "EXISTS", key)?.map_err(WriteError::Reply)? == 1 {
        return Ok(Some("BUSYKEY".into()));
    }
    let (staged, (length, expected), mut commands) =
        (staged_name(key), length(commands), commands.clone());
    for command in &mut commands {
        let at = if command[0] == b"XGROUP" { 2 } else { 1 };
        command[at].clone_from(&staged);
    }
    let expiry = commands.pop_if(|it| it[0] == b"PEXPIREAT");
    commands.insert(1, vec![b"EXPIRE".into(), staged.clone(), STAGED_SECONDS.into()]);
    commands.push(expiry.unwrap_or_else(|| vec![b"PERSIST".into(), staged.clone()]));
    let refusal = match restore(session, &staged, &commands, true) {
        Err(WriteError::Incomplete { cause, .. }) => match *cause {
            WriteError::Reply(why) => Some(why),
            cause => return Err(cause),
        },
        Err(WriteError::Reply(why)) => Some(why),
        Err(why) => return Err(why),
        Ok(_) if ask(session, length, &staged)?.is_ok_and(|it| it != expected) => {
            Some("ERR it expired or was evicted while it was written".into())
        }
        Ok(_) => {
            let (name, mut bytes): (&[u8], _) =
                (if replace { b"RENAME" } else { b"RENAMENX" }, Vec::new());
            write_request(&mut bytes, &[name, &staged, key]);
            session.send(&bytes)?;
            session.receive()?.map_or_else(Some, |reply| (reply == 0).then(|| "BUSYKEY".into()))
        }
    };
    // If that fails too, the TTL removes it.
    let _ = ask(session, "DEL", &staged)?;
    Ok(refusal)
}

/// Returns a longer name in the same slot, and so in the same space and shard.
fn staged_name(key: &[u8]) -> Vec<u8> {
    let mut names = (0_u32..).map(|n| [key, format!(":quorate-import-{n}").as_bytes()].concat());
    names.find(|name| slot_of(name) == slot_of(key)).expect("some suffix gives each slot")
}

/// Replaces `key` with the result of [`split_large`]. Returns false if it must be restored in one piece.
pub(super) fn try_replace(
    session: &mut Session,
    key: &[u8],
    commands: &Commands,
) -> Result<bool, WriteError> {
    let (length, expected) = length(commands);
    // The space may lack the type.
    if ask(session, length, key)?.is_err_and(|error| error.code() != ErrorCode::WrongType) {
        return Ok(false);
    }
    match restore(session, key, commands, true) {
        // A cache may evict the key between two parts.
        Ok(_) if ask(session, length, key)?.is_ok_and(|it| it == expected) => return Ok(true),
        Err(WriteError::Reply(_)) => return Ok(false),
        Err(WriteError::Incomplete { cause, .. }) if matches!(*cause, WriteError::Reply(_)) => {}
        result => drop(result?),
    }
    match ask(session, "DEL", key)? {
        Err(why) if !why.code().is_transient() => Err(WriteError::Incomplete {
            key: key.to_vec(),
            cause: Box::new(WriteError::Reply(why)),
        }),
        _ => Ok(false),
    }
}

/// Like [`split`], if the decompressed value is large.
pub(super) fn split_large(request: &[u8]) -> Option<Commands> {
    if request.len() < LARGE_BYTES / COMPRESSION {
        return None;
    }
    split(request)
        .filter(|all| all.iter().flat_map(|it| &it[2..]).map(Vec::len).sum::<usize>() > LARGE_BYTES)
}

/// Returns the command that measures the value, and its reply once all parts are written.
fn length(commands: &Commands) -> (&'static str, usize) {
    let name = &commands[0][0];
    let parts = commands.iter().filter(|it| it[0] == *name);
    match &name[..] {
        b"APPEND" => ("STRLEN", parts.map(|it| it[2].len()).sum()),
        b"RPUSH" => ("LLEN", parts.count()),
        b"SADD" => ("SCARD", parts.count()),
        b"HSET" => ("HLEN", parts.count()),
        b"ZADD" => ("ZCARD", parts.count()),
        _ => {
            let trim = commands.iter().rfind(|it| it[0] == b"XTRIM");
            (
                "XLEN",
                trim.and_then(|it| integer(&it[3])).expect("a stream is trimmed to its length")
                    as usize,
            )
        }
    }
}

fn ask(
    session: &mut Session,
    name: &str,
    key: &[u8],
) -> Result<Result<serde_json::Value, ErrorReply>, WriteError> {
    let mut bytes = Vec::new();
    write_request(&mut bytes, &[name.as_bytes(), key]);
    session.send(&bytes)?;
    Ok(session.receive()?)
}

/// Executes the result of [`split`]. Returns the reason if it leaves the key alone.
pub(super) fn restore(
    session: &mut Session,
    key: &[u8],
    commands: &Commands,
    replace: bool,
) -> Result<Option<ErrorReply>, WriteError> {
    let mut bytes = Vec::new();
    if ask(session, if replace { "DEL" } else { "EXISTS" }, key)?.map_err(WriteError::Reply)? == 1
        && !replace
    {
        return Ok(Some("BUSYKEY".into()));
    }
    let incomplete = |cause| WriteError::Incomplete { key: key.to_vec(), cause: Box::new(cause) };
    let mut unanswered = 0;
    for (nth, command) in commands.iter().enumerate() {
        write_request(&mut bytes, command);
        unanswered += 1;
        if unanswered == PIPELINED || bytes.len() >= PIPELINED_BYTES || nth + 1 == commands.len() {
            session.send(&std::mem::take(&mut bytes)).map_err(|why| incomplete(why.into()))?;
            let mut failure = None;
            for _ in 0..std::mem::take(&mut unanswered) {
                failure =
                    failure.or(session.receive().map_err(|why| incomplete(why.into()))?.err());
            }
            if let Some(why) = failure {
                return Err(incomplete(WriteError::Reply(why)));
            }
        }
    }
    Ok(None)
}
