//! The worker's side of `snapshot.rs`.

use crate::eventual::handler::hosting::has_table_for;
use crate::handlers::{maintainer, replicator};
use crate::host::{HasReplicas, ReplicaHost};
use crate::log_outputs::drain;
use crate::maintenance::read_ahead::Reader;
use crate::repair::{hand_over_at_random, on_failed_opening, report_damage, suspend};
use crate::replication::replica::Phase;
use crate::replication::snapshot::{
    ASK_MS, Installing, Sending, Tail, WINDOW, keep_tails, note_network_progress,
};
use crate::shards::damage::Damage;
use crate::shards::shard::log_kind;
use quorate_base::ids::NodeId;
use quorate_base::mutation::{Mutation, NodeGuard};
use quorate_base::rare::RarePath;
use quorate_base::{Index, ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::keyspace::flush::REQUESTS_KEY;
use quorate_data::table::{Checkpoint, Flush, TableOp};
use quorate_log::ReplicaName;
use quorate_node_context::stack::Stack;
use quorate_protocol::event::Effect;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{Chunk, PeerMessage};
use quorate_protocol::shard_event::ShardEventKind;
use std::collections::VecDeque;

/// Handles a replica's request for a snapshot.
pub fn on_want(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, peer: NodeId) {
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong if worker.replicas.shards[shard].log.is_leader() => {
            worker.cx.turn.mark(RarePath::StateWanted);
            // The peer has lost any snapshot that it installed earlier.
            worker
                .replicas
                .shards
                .replica(shard)
                .sending
                .retain(|of, one| *of != peer || !one.is_installed());
            begin_sending(worker, shard, peer);
            // The barrier's round of messages wakes an idle group.
            worker.replicas.shards.read_barrier(shard);
        }
        SpaceKind::Strong => {}
        SpaceKind::Eventual => {
            if has_table_for(worker, shard, peer) {
                begin_sending(worker, shard, peer);
            }
        }
    }
}

/// Starts sending a snapshot to `peer`, unless one is in progress.
pub fn begin_sending(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, peer: NodeId) {
    // A new leader may need this follower before it can commit anything.
    let local = &worker.replicas.shards[shard];
    let may_send = match log_kind(&*local.log) {
        // A snapshot that cannot finish would replace a table that may have the unreadable keys.
        SpaceKind::Strong => local.log.is_leader() && local.damage.repair().is_none(),
        SpaceKind::Eventual => true,
    };
    if !may_send || !worker.replicas.shards.is_serving(shard) {
        return;
    }
    let now = worker.cx.turn.now.mono;
    let table = worker.replicas.shards.db.shard(shard).table_snapshot();
    let transfer = worker.cx.turn.prng.next_u64();
    let reachable = worker.cx.links.is_up(peer);
    let waits = worker.replicas.maintenance.ahead.is_waiting(shard, Reader::Snapshot(peer));
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    let running = replica.sending.get(&peer).map(|sending| &sending.tail).is_some_and(|tail| {
        (waits || !tail.is_stalled(now)) && local.log.term_at(tail.after).is_some()
    });
    if running || !reachable {
        return;
    }
    let mark = table.mark();
    let tail = Tail { after: mark.applied, moved: now, fewest: u64::MAX };
    let (table, sent_at, from) = (Some(table), VecDeque::new(), Vec::new());
    let sending = Sending { transfer, table, mark, next: 0, received: 0, sent_at, from, tail };
    if replica.sending.insert(peer, sending).is_some() {
        worker.cx.turn.mark(RarePath::SnapshotStalled);
    }
    worker.cx.turn.mark(RarePath::SnapshotBegun);
    worker.cx.turn.report_shard_event(shard, ShardEventKind::SnapshotBegun, Some(peer));
    send_chunks(worker, shard, peer);
}

pub(crate) fn send_chunks(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, peer: NodeId) {
    loop {
        let Some(sending) = worker.replicas.shards.replica(shard).sending.get_mut(&peer) else {
            return;
        };
        if sending.table.is_none() || sending.next >= sending.received + WINDOW {
            return;
        }
        let from = sending.from.clone();
        let until = maintainer(worker).read_until(shard, Reader::Snapshot(peer), &from);
        let sending = worker.replicas.shards.replica(shard).sending.get_mut(&peer);
        let (Some(until), Some(sending)) = (until, sending) else { return };
        match sending.chunk(until.as_deref()) {
            Ok(Some(chunk)) => {
                sending.sent_at.push_back(worker.cx.turn.now.mono);
                worker.cx.links.post_in_order(
                    peer,
                    Address::Shard(shard),
                    PeerMessage::Chunk(chunk),
                );
            }
            Ok(None) => return,
            Err(error) => {
                // The next leader sends its own table.
                worker.replicas.shards.replica(shard).sending.remove(&peer);
                return report_damage(worker, shard, &error);
            }
        }
    }
}

/// Releases the snapshots for new eventual replicas that are installed or stalled.
pub(crate) fn end_snapshots(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let (now, ahead) = (worker.cx.turn.now.mono, &worker.replicas.maintenance.ahead);
    worker.replicas.shards.replica(shard).sending.retain(|peer, one| {
        let goes_on = !one.tail.is_stalled(now) || ahead.is_waiting(shard, Reader::Snapshot(*peer));
        goes_on && !one.is_installed()
    });
}

/// Handles a follower's acknowledgement of a chunk.
pub fn on_chunk_received(
    worker: &mut Stack<impl ReplicaHost>,
    peer: NodeId,
    shard: ShardId,
    transfer: u64,
    number: u64,
) {
    let now = worker.cx.turn.now.mono;
    let sending = &mut worker.replicas.shards.replica(shard).sending;
    let Some(one) = sending.get_mut(&peer).filter(|s| s.transfer == transfer) else { return };
    if let Some(sent_at) = one.acknowledge(number, now) {
        note_network_progress(&mut worker.replicas.shards, peer, sent_at, now);
    }
    send_chunks(worker, shard, peer);
}

/// Handles a received snapshot chunk.
pub fn on_chunk(worker: &mut Stack<impl ReplicaHost>, from: NodeId, shard: ShardId, chunk: Chunk) {
    let local = &mut worker.replicas.shards[shard];
    let is_old = chunk.mark.applied <= local.log.commit() && !local.log.is_lost();
    // An eventual replica accepts a snapshot only when it joins.
    let old = match log_kind(&*local.log) {
        SpaceKind::Strong => is_old,
        SpaceKind::Eventual => !local.log.is_lost() || local.log.copy() == Some(ReplicaName::NONE),
    };
    if chunk.number == 0 {
        // A stopping node would drop its table for a transfer that it may not finish.
        let keeps_table = worker.cx.stopping && !local.log.is_lost();
        if old || keeps_table || local.log.is_leader() {
            return;
        }
        begin_install(worker, from, shard, &chunk);
    }
    let now = worker.cx.turn.now.mono;
    let Phase::Installing(install) = &mut worker.replicas.shards.replica(shard).phase else {
        return;
    };
    let is_foreign = (install.from, install.transfer) != (from, chunk.transfer);
    if is_foreign && NodeGuard::ChunkOfSnapshot.is_on() || install.next != chunk.number {
        return;
    }
    install.next += 1;
    install.moved = now;
    install.chunks.push_back(chunk);
    install_more(worker, shard);
}

fn begin_install(
    worker: &mut Stack<impl ReplicaHost>,
    from: NodeId,
    shard: ShardId,
    chunk: &Chunk,
) {
    let before =
        std::mem::replace(&mut worker.replicas.shards.replica(shard).phase, Phase::Rebuilding);
    let (writing, ready) = match before {
        // A chunk of the earlier transfer that is being written must finish first; it is then
        // discarded.
        Phase::Installing(install) => {
            worker.cx.turn.mark(RarePath::SnapshotReplaced);
            (install.writing, install.ready)
        }
        _ => (None, false),
    };
    let (transfer, mark) = (chunk.transfer, chunk.mark);
    let chunks = VecDeque::new();
    let moved = worker.cx.turn.now.mono;
    let install = Installing { from, transfer, next: 0, chunks, ready, writing, mark, moved };
    worker.replicas.shards.replica(shard).phase = Phase::Installing(Box::new(install));
    if !ready {
        worker.replicas.shards[shard].damage = Damage::default();
        maintainer(worker).abort_flush(shard);
        let local = &mut worker.replicas.shards[shard];
        local.log.begin_install();
        drain(worker, shard);
    }
}

/// Writes the next chunk, if that is possible now.
pub(crate) fn install_more(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let local = &mut worker.replicas.shards.logs[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    let Phase::Installing(install) = &mut replica.phase else { return };
    if !install.ready {
        if local.persists > 0 || worker.replicas.shards.db.shard(shard).is_flushing() {
            return worker.cx.turn.mark(RarePath::SnapshotWaited);
        }
        install.ready = true;
    }
    if install.writing.is_some() {
        return;
    }
    let Some(chunk) = install.chunks.pop_front() else { return };
    install.writing = Some((chunk.transfer, chunk.number, chunk.last));
    let mark = if chunk.last { chunk.mark } else { Checkpoint::default() };
    // An eventual replica records only the requests that it has executed itself.
    let forget = match log_kind(&*local.log) {
        SpaceKind::Strong => mutation::active(Mutation::ForgetRequests),
        SpaceKind::Eventual => true,
    };
    let pairs = chunk.pairs.into_iter().filter(|(key, _)| !forget || key != REQUESTS_KEY);
    let ops = pairs.map(|(key, value)| TableOp::Put(key, value)).collect();
    let (clear, durable) = (chunk.number == 0, chunk.last);
    worker.cx.turn.effects.push(Effect::Flush(Flush { shard, mark, clear, durable, ops }));
}

/// Handles a completed chunk write. Returns false if no snapshot is being installed.
pub(crate) fn on_chunk_written(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) -> bool {
    if !worker.cx.topology.in_cluster() {
        return false;
    }
    let Phase::Installing(install) = &mut worker.replicas.shards.replica(shard).phase else {
        return false;
    };
    let Some((transfer, number, last)) = install.writing.take() else { return false };
    let from = install.from;
    if install.transfer != transfer {
        // The chunk belongs to an earlier transfer.
        install_more(worker, shard);
        return true;
    }
    let received = PeerMessage::Received { transfer, number };
    if last {
        let mark = install.mark;
        end_install(worker, shard, mark);
    }
    worker.cx.links.post(from, Address::Shard(shard), &received);
    install_more(worker, shard);
    true
}

pub(crate) fn end_install(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, mark: Checkpoint) {
    worker.cx.turn.mark(RarePath::SnapshotInstalled);
    worker.cx.turn.report_shard_event(shard, ShardEventKind::SnapshotInstalled, None);
    let keyspace = worker.replicas.shards.db.remove(shard).expect("log and data stay together");
    let table = keyspace.into_table();
    let mut keyspace =
        Box::new(Keyspace::new(shard, worker.replicas.shards.db.map().seed(), table));
    // Links are checksummed, so a malformed record was already corrupt on the leader.
    let loaded = keyspace.load_requests();
    let roster = keyspace.eventual().map(quorate_data::eventual::Eventual::roster);
    let copy = worker.replicas.shards[shard].log.copy();
    let is_for_another = copy.is_some_and(|it| !roster.is_some_and(|roster| roster.has(it.id)));
    worker.replicas.shards.db.insert(keyspace);
    if is_for_another {
        // An earlier replica on this node requested the snapshot, so the others may not be
        // keeping a backlog for this one. Or the roster is unreadable. The installation stalls,
        // and then requests another snapshot.
        return;
    }
    let local = &mut worker.replicas.shards[shard];
    local.damage = Damage::default();
    local.log.install(mark.applied, mark.term);
    // The snapshot may be older than the table that it replaces, and the log then ends with it.
    let commit =
        worker.replicas.shards.commits[shard].min(worker.replicas.shards[shard].log.last_index());
    worker.replicas.shards.commits[shard] = commit;
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    (replica.applied_index, replica.reported_index) = (mark.applied, mark.applied);
    replica.phase = Phase::Serving;
    if let Err(error) = loaded {
        on_failed_opening(worker, shard, &error);
    }
    replicator(worker).start_local_replica(shard);
    replicator(worker).follow_peers(shard);
    drain(worker, shard);
}

/// Gives up a corrupt table. The replica becomes lost, and waits for a snapshot.
pub fn abandon_table(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, why: &str) {
    worker.cx.turn.mark(RarePath::TableGivenUp);
    worker.cx.turn.effects.push(Effect::Damage(format!(
        "the replica of shard {shard} is damaged: {why}. This node will restore it from the \
             other nodes. Check the disk"
    )));
    worker.replicas.shards[shard].damage = Damage::unserved(why.to_owned());
    suspend(worker, shard, Phase::Damaged { is_logged: false, ask_at: worker.cx.turn.now.mono });
}

/// Compacts a leader's log up to `unneeded`, except for the entries that follow its snapshots.
pub(crate) fn compact_behind_snapshots(
    worker: &mut Stack<impl HasReplicas>,
    shard: ShardId,
    unneeded: Index,
) {
    let replicas = worker.replicas.shards.iter().filter_map(|local| local.replica.as_ref());
    let senders = replicas.filter(|replica| !replica.sending.is_empty()).count();
    let (now, bytes_max) =
        (worker.cx.turn.now.mono, worker.cx.config.limits.catch_up_bytes / senders.max(1));
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    let upto = keep_tails(&mut replica.sending, &*local.log, now, unneeded, bytes_max);
    local.log.compact(upto);
}

/// Advances the repair of a damaged replica: transfers its leadership, marks it as lost and
/// requests a snapshot.
pub(crate) fn tick_damage(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let now = worker.cx.turn.now.mono;
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    if let Phase::Installing(install) = &mut replica.phase
        && install.stalls_at() <= now
    {
        install.moved = now;
        if let Some((transfer, number @ 1.., _)) = install.writing {
            // The store is slow. Repeat the acknowledgement, so that the leader does not
            // restart.
            let (to, number) = (install.from, number - 1);
            let message = PeerMessage::Received { transfer, number };
            return worker.cx.links.post(to, Address::Shard(shard), &message);
        }
        // The link broke, and the leader may believe that this replica is up to date.
        return ask_for_state(worker, shard);
    }
    let Phase::Damaged { is_logged, ask_at } = &mut replica.phase else { return };
    match log_kind(&*local.log) {
        SpaceKind::Strong => {}
        // An eventual replica retires, and a new one takes its place.
        SpaceKind::Eventual => return *ask_at = now + ASK_MS,
    }
    let leads = local.log.is_leader();
    if !leads && !std::mem::replace(is_logged, true) {
        // Do this immediately: another damaged replica must not transfer leadership to this
        // one.
        local.log.begin_install();
        return worker.replicas.shards.mark_ready(shard);
    }
    if *ask_at > now {
        return;
    }
    *ask_at = now + ASK_MS;
    if leads {
        return hand_over_at_random(worker, shard);
    }
    ask_for_state(worker, shard);
}

/// Requests a snapshot from all nodes, because this replica may not know the leader of an idle
/// group.
fn ask_for_state(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => {}
        SpaceKind::Eventual => return replicator(worker).request_replica_snapshot(shard),
    }
    for node in worker.cx.links.nodes.clone() {
        worker.cx.links.post(node, Address::Shard(shard), &PeerMessage::Want);
    }
    worker.replicas.shards.mark_ready(shard);
}
