//! The replies that a cluster sends when it cannot return a command's own.

use crate::peer::message::Cancel;
use crate::request_ids::RequestIds;
use quorate_base::ShardId;
use quorate_data::requests::RequestId;
use quorate_resp::{ErrorCode, ErrorKind, Proto, Reply};

/// Refuses a write that would be deleted with its space.
pub const BEING_DELETED: &str =
    "TRYAGAIN the space of this key is being deleted; the command was not executed";

/// Replaces a reply that is too long for a link.
pub const TOO_LONG: &str =
    "ERR the reply is too long to pass between nodes; request less data at a time";

pub const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// Ends a blocked request, so that its client's worker restarts the command. Only the clients of older
/// releases see it.
pub const RESTART: &str = "UNBLOCKED the keys have moved, as after SWAPDB; send the command again";

/// The beginning of [`executed`].
pub(super) const EXECUTED: &[u8] = b"*2\r\n$8\r\nEXECUTED\r\n";

pub fn error(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    Reply::new(&mut out, Proto::Resp2).error(text.as_bytes());
    out
}

/// The reply of a blocking command that has timed out.
pub fn nil(proto: Proto) -> Vec<u8> {
    let mut out = Vec::new();
    Reply::new(&mut out, proto).null_array();
    out
}

pub fn is_nil(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The reply to a request that was cancelled before it executed.
pub fn cancelled(how: Cancel, proto: Proto) -> Vec<u8> {
    match how {
        Cancel::Gone | Cancel::TimeOut => nil(proto),
        Cancel::Error => error(UNBLOCKED),
        Cancel::Restart => error(RESTART),
    }
}

/// Whether this reply is [`RESTART`].
pub fn is_restart(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").and_then(ErrorKind::of) == Some(ErrorKind::Restart)
}

/// Whether this is the reply to a request that was cancelled with [`Cancel::Error`].
pub fn is_unblocked(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(UNBLOCKED.as_bytes()))
}

/// The first word of an error reply.
pub fn code_of(error: &[u8]) -> String {
    let code = error[1..].split(u8::is_ascii_whitespace).next();
    code.unwrap_or_default().escape_ascii().to_string()
}

/// A stream read from `$` was delayed, and would skip the entries of that time.
pub const PLACE_LOST: &str = "UNBLOCKED this read was delayed, and entries may have been added \
     meanwhile: continue from the last ID that you received, not from $";

/// `NOQUORUM`: the request was not executed.
pub fn no_quorum(why: &str) -> Vec<u8> {
    error(&format!("NOQUORUM {why}; the command was not executed"))
}

/// `UNKNOWN`: the request may have been executed.
pub fn unknown(ids: &RequestIds, shard: ShardId, id: RequestId) -> Vec<u8> {
    error(&format!(
        "UNKNOWN {} the command may or may not have been executed; check with QUORATE OUTCOME \
         <id>",
        ids.format(shard, id)
    ))
}

/// To `QUORATE OUTCOME`: the request was executed, with this reply.
pub fn executed(reply: &[u8]) -> Vec<u8> {
    [EXECUTED, reply].concat()
}

/// To `QUORATE OUTCOME`: the request was not executed, and never will be.
pub fn not_executed() -> Vec<u8> {
    b"*1\r\n$12\r\nNOT-EXECUTED\r\n".to_vec()
}

/// To `QUORATE OUTCOME`: the outcome is no longer on record.
pub fn forgotten() -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Proto::Resp2);
    reply.array(1);
    reply.bulk(b"FORGOTTEN");
    out
}

/// Whether a reply rejects a write for a transient reason. The leader does not record such a reply,
/// so a retry of the same request may execute.
pub fn is_transient_rejection(reply: &[u8]) -> bool {
    use ErrorCode::{ExecAbort, Misconf, Oom, ReadOnly, Residency};
    use ErrorKind::{BeingDeleted, ReplicaRefusesWrites, ShuttingDown, StoreFailed, Swapping};
    let Some(text) = reply.strip_prefix(b"-") else { return false };
    matches!(ErrorCode::of(text), Residency | Misconf | Oom | ReadOnly | ExecAbort)
        || matches!(
            ErrorKind::of(text),
            Some(BeingDeleted | Swapping | ReplicaRefusesWrites | ShuttingDown | StoreFailed)
        )
}
