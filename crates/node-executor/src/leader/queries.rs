//! Answers the internal commands that ask about a replica, not about its keys.

use crate::host::ExecutorHost;
use crate::leader::hold_behind_all;
use quorate_base::Index;
use quorate_base::codec::{Reader, put_varint};
use quorate_data::eventual::{ReplicaId, VersionVector};
use quorate_data::parse::integer;
use quorate_data::{Keyspace, database};
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::{eventual_view, proposer, replicator};
use quorate_protocol::request::PendingRequest;
use quorate_resp::{Proto, Reply};

/// Replies with the number of other replicas that have reached the requested index.
pub(crate) fn reply_replica_count(
    worker: &mut Stack<impl ExecutorHost>,
    wanted: PendingRequest,
    args: &[&[u8]],
) {
    let index = args.get(1).and_then(|index| integer(index)).unwrap_or(0) as Index;
    let (index, nodes) =
        replicator(worker).count_caught_up_replicas(wanted.shard, index).unwrap_or_else(|| {
            let index =
                if index == 0 { worker.replicas.shards.latest_index(wanted.shard) } else { index };
            let log = &worker.replicas.shards[wanted.shard].log;
            let mut followers = log.followers();
            if let Some(map) = worker.cx.topology.cluster_map() {
                // No failover can use a reader's copy.
                let readers = map.readers_among(wanted.shard, &log.members());
                followers.retain(|follower| !readers.contains(&follower.node));
            }
            (index, followers.iter().filter(|follower| follower.matched >= index).count())
        });
    let mut reply = Vec::new();
    let mut out = Reply::new(&mut reply, Proto::Resp2);
    out.array(2);
    out.bulk_int(index as i64);
    out.bulk_int(nodes as i64);
    hold_behind_all(worker, wanted, reply);
}

/// Replies with the local replica's version vector, once that is durable.
pub(crate) fn reply_applied(worker: &mut Stack<impl ExecutorHost>, queried: PendingRequest) {
    proposer(worker).propose_one(queried.shard);
    let (mut applied, mut reply) = (Applied::default(), Vec::new());
    if let Some(merged) = worker.replicas.shards.db.get(queried.shard).and_then(Keyspace::eventual)
    {
        applied.seen = merged.seen().clone();
        if let Some(copies) =
            worker.replicas.shards.eventual(queried.shard).map(|eventual| &eventual.copies)
            && !copies.has_retired()
            && merged.is_complete_in(copies.epoch)
        {
            (applied.last_id, applied.members) =
                (copies.last_id, merged.roster().replicas().collect());
        }
    }
    Reply::new(&mut reply, Proto::Resp2).bulk(&applied.encode());
    hold_behind_all(worker, queried, reply);
}

/// The internal command that asks a replica what it has applied.
pub const SEEN: &[u8] = b"copies|seen";

/// A replica's answer to [`SEEN`].
#[derive(Debug, Default)]
pub struct Applied {
    pub seen: VersionVector,
    /// No more batches will arrive from the replicas up to this number, except from `members`.
    pub(crate) last_id: ReplicaId,
    pub(crate) members: Vec<ReplicaId>,
}

impl Applied {
    /// Whether the replica has everything in `wanted` that still exists.
    pub fn meets(&self, wanted: &VersionVector) -> bool {
        let mut wanted = wanted.clone();
        wanted.retain(|id| id > self.last_id || self.members.contains(&id));
        self.seen.covers(&wanted)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.seen.encode(&mut out);
        [self.last_id]
            .iter()
            .chain(&self.members)
            .for_each(|id| put_varint(&mut out, u64::from(*id)));
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let seen = VersionVector::decode(&mut reader)?;
        let mut ids = std::iter::from_fn(|| ReplicaId::try_from(reader.varint()?).ok());
        Some(Self { seen, last_id: ids.next().unwrap_or(0), members: ids.collect() })
    }
}

/// Replies with the local replica's recorded conflicts, newest first.
pub(crate) fn reply_conflicts(
    worker: &mut Stack<impl ExecutorHost>,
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
        reply.map(9);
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
        reply.bulk(b"cause");
        reply.bulk(if conflict.is_unmerged() { b"unmerged" } else { b"concurrent" });
    }
    hold_behind_all(worker, last_request, out);
}
