//! Keeps the values of a space with regions out of the request records of other spaces.
//!
//! The shard that decides a transaction logs its reply for retries, and may have replicas anywhere. Such a
//! reply goes only to the gateway. If it is lost on the way, the retry learns that the request was executed.

use crate::host::HasExecutor;
use quorate_base::ShardId;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_protocol::replies;
use quorate_protocol::request::PendingRequest;

/// Whether `shard` may log a reply that derives from these shards.
#[inline]
pub fn may_record(
    topology: &Topology,
    shard: ShardId,
    mut sources: impl Iterator<Item = ShardId>,
) -> bool {
    topology.cluster_map().is_none_or(|map| sources.all(|source| map.may_record(shard, source)))
}

/// Records a request as executed without its reply, and takes its id so that nothing records it again.
pub fn record_without(
    worker: &mut Stack<impl HasExecutor>,
    request: &mut PendingRequest,
    reply: &[u8],
) {
    let Some((id, floor)) = request.name.take_if(|_| shows_values(reply)) else { return };
    let name = worker.cx.turn.request_ids.format(request.shard, id);
    let instead = replies::error(&format!(
        "UNKNOWN {name} the command was executed; its reply could not be kept outside its space's regions"
    ));
    worker.replicas.shards.db.shard(request.shard).request_executed(id, floor, &instead);
}

/// Whether a reply says more than which writes took place.
fn shows_values(reply: &[u8]) -> bool {
    let mut lines = reply.split_inclusive(|byte| *byte == b'\n');
    !lines.all(|line| matches!(line, b"+OK\r\n" | b":0\r\n" | b"$-1\r\n" | b"_\r\n" | [b'*', ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replies_without_values_are_kept() {
        for kept in ["+OK\r\n", "*2\r\n+OK\r\n$-1\r\n", "*-1\r\n"] {
            assert!(!shows_values(kept.as_bytes()), "{kept}");
        }
        for dropped in [":7\r\n", "$3\r\n+OK\r\n", "*2\r\n+OK\r\n$1\r\n*\r\n", "-ERR value\r\n"] {
            assert!(shows_values(dropped.as_bytes()), "{dropped}");
        }
    }
}
