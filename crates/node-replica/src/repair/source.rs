//! Supplies a damaged peer with key ranges (`shards/repair.rs`).

use crate::handlers::maintainer;
use crate::host::HasReplicas;
use quorate_base::ids::NodeId;
use quorate_base::{Index, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::table::{KeyRange, Patch};
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::{Effect, PatchRead, ReadAhead, ReadTask};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::repair::{RepairMessage, Repairing};

pub(crate) fn answer(cx: &mut Context, to: (ShardId, NodeId), attempt: u64, says: Repairing) {
    let message = PeerMessage::Repair(RepairMessage { attempt, says });
    cx.links.post_in_order(to.1, Address::Shard(to.0), message);
}

/// Offers a table that covers index `least`, or refuses. A replica that must first catch up or flush is
/// silent, and the peer asks again.
pub(crate) fn on_ask(
    worker: &mut Stack<impl HasReplicas>,
    (shard, peer): (ShardId, NodeId),
    attempt: u64,
    least: Index,
) {
    let (now, local) = (worker.cx.turn.now.mono, &worker.replicas.shards[shard]);
    let members = local.log.members();
    let is_member = [members.voters, members.learners, members.outgoing].concat().contains(&peer);
    let least = least.max(1);
    let will_flush = worker.replicas.shards.is_serving(shard)
        && local.damage.replay_limit().is_none_or(|limit| limit >= least);
    let offer = match worker.replicas.shards.kind(shard) {
        SpaceKind::Eventual => None,
        SpaceKind::Strong
            if !is_member || !crate::repair::keeps_table(&worker.replicas.shards, shard) =>
        {
            None
        }
        SpaceKind::Strong => {
            let table = worker.replicas.shards.db.shard(shard).table_snapshot();
            if table.mark().applied >= least {
                worker.replicas.maintenance.has_repairs = true;
                Some(worker.replicas.shards[shard].damage.offer(peer, attempt, table, now))
            } else if will_flush {
                return flush_for(worker, shard, least);
            } else {
                None
            }
        }
    };
    answer(&mut worker.cx, (shard, peer), attempt, Repairing::Offer(offer));
}

fn flush_for(worker: &mut Stack<impl HasReplicas>, shard: ShardId, least: Index) {
    let replica = worker.replicas.shards.replica(shard);
    if replica.applied_index >= least && !worker.replicas.shards.db.shard(shard).is_flushing() {
        maintainer(worker).want_flush(shard);
    }
}

/// Reads ranges of the offered table for a peer.
pub(crate) fn on_fetch(
    worker: &mut Stack<impl HasReplicas>,
    (shard, peer): (ShardId, NodeId),
    attempt: u64,
    wanted: Vec<KeyRange>,
) {
    let Some(table) = worker.replicas.shards[shard].damage.take_offer(peer, attempt) else {
        return answer(&mut worker.cx, (shard, peer), attempt, Repairing::Patch(Patch::default()));
    };
    let task =
        ReadTask::Patch { read: PatchRead { shard, peer: Some(peer), attempt }, table, wanted };
    worker.cx.turn.effects.push(Effect::ReadAhead(ReadAhead { ticket: 0, task }));
}
