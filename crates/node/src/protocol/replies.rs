//! What a client is told when a cluster cannot give it its command's own reply, as bytes.

use quorate_base::ShardId;
use quorate_data::requests::RequestId;
use quorate_resp::{Proto, Reply};

pub(crate) fn error(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    Reply::new(&mut out, Proto::Resp2).error(text.as_bytes());
    out
}

/// `NOQUORUM`: the request was not executed.
pub(crate) fn no_quorum(why: &str) -> Vec<u8> {
    error(&format!("NOQUORUM {why}; the command was not executed"))
}

/// `UNKNOWN`: the request may have been executed.
pub(crate) fn unknown(shard: ShardId, id: RequestId) -> Vec<u8> {
    error(&format!(
        "UNKNOWN {} the command may or may not have been executed; QUORATE OUTCOME <id> tells \
         later",
        format_id(shard, id)
    ))
}

/// What became of a request is not on record any more.
pub(crate) fn forgotten() -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Proto::Resp2);
    reply.array(1);
    reply.bulk(b"FORGOTTEN");
    out
}

/// The name of a request as its client sees it.
pub(crate) fn format_id(shard: ShardId, id: RequestId) -> String {
    format!("{shard}-{:016x}-{}", id.session, id.number)
}

/// Reads what [`format_id`] wrote.
pub(crate) fn parse_id(text: &[u8]) -> Option<(ShardId, RequestId)> {
    let mut parts = std::str::from_utf8(text).ok()?.split('-');
    let shard = parts.next()?.parse().ok()?;
    let session = u64::from_str_radix(parts.next()?, 16).ok()?;
    let number = parts.next()?.parse().ok()?;
    parts.next().is_none().then_some((shard, RequestId { session, number }))
}

/// Whether a leader refuses a write for a state that may pass. It keeps no record of that, and may execute
/// the same request when it comes again.
pub(crate) fn is_passing_refusal(reply: &[u8]) -> bool {
    const BEGINNINGS: [&str; 7] = [
        "MISCONF ",
        "OOM ",
        "READONLY ",
        "EXECABORT ",
        "EVENTUAL The write was not executed",
        "ERR The node is shutting down",
        "ERR the store failed",
    ];
    let Some(text) = reply.strip_prefix(b"-") else { return false };
    BEGINNINGS.iter().any(|beginning| text.starts_with(beginning.as_bytes()))
}
