//! Replies to `QUORATE CONFLICTS` at a replica.

use crate::worker::WorkerState;
use crate::worker::leader::hold_behind_all;
use quorate_data::database;
use quorate_node_replica::handlers::eventual_view;
use quorate_protocol::request::PendingRequest;
use quorate_resp::{Proto, Reply};

/// Replies with the local replica's recorded conflicts, newest first.
pub(crate) fn reply_conflicts(
    worker: &mut WorkerState,
    last_request: PendingRequest,
    proto: Proto,
) {
    let shard = last_request.shard;
    let merged = worker.replicas.shards.db.get(shard).and_then(|keyspace| keyspace.eventual());
    let conflicts: Vec<_> = merged.into_iter().flat_map(|it| it.conflicts().last()).collect();
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, proto);
    reply.array(conflicts.len());
    for conflict in conflicts {
        reply.map(8);
        let kind = conflict.kind.name().as_bytes();
        let (key, field, value) = (database::name(&conflict.key), &conflict.field, &conflict.value);
        for (name, text) in [("key", key), ("type", kind), ("field", field), ("lost", value)] {
            reply.bulk(name.as_bytes());
            reply.bulk(text);
        }
        for (side, dot) in [("lost", conflict.loser), ("won", conflict.winner)] {
            reply.bulk(format!("{side}-node").as_bytes());
            reply.bulk(eventual_view(worker).author_of(shard, dot).as_bytes());
            reply.bulk(format!("{side}-at").as_bytes());
            reply.int(dot.ms() as i64);
        }
    }
    hold_behind_all(worker, last_request, out);
}
