//! Processes the outputs of the replicated logs at the end of a turn: persist, send, apply, change
//! roles.

use crate::eventual::handler::check_eventual_shard;
use crate::handlers::{maintainer, proposer, replicator};
use crate::host::{HasReplicas, ReplicaHost};
use crate::hosting::lifecycle::{begin_founded, check_members, hosting, resume_leaving};
use crate::repair::{advance_repair, check_damage, on_failed_opening, reopen};
use crate::replication::pace;
use crate::replication::replica::{Phase, ReplicaView};
use crate::replication::snapshot::transfer::{
    begin_sending, compact_behind_snapshots, install_more, tick_damage,
};
use crate::standalone::{advance_commit, commit, propose_changes};
use crate::{comparison, handlers, journal, replay};
use quorate_base::ids::NodeId;
use quorate_base::mutation::Mutation;
use quorate_base::rare::{RarePath, Reached};
use quorate_base::{ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::table::KeyRanges;
use quorate_log::Outputs;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::shard_event::ShardEventKind;

/// Returns the rare paths that this worker and its logs have reached.
pub fn reached(worker: &Stack<impl HasReplicas>) -> Reached {
    let mut all = worker.cx.turn.reached().clone();
    worker.replicas.shards.iter().for_each(|local| all.add(local.log.reached()));
    all
}

/// Returns the state of this worker's replicas; empty on a standalone node.
pub fn replicas(worker: &Stack<impl HasReplicas>) -> Vec<ReplicaView> {
    let view = |local: &crate::shards::shard::Shard| {
        let replica = local.replica.as_ref().filter(|replica| replica.is_here())?;
        let keyspace = worker.replicas.shards.db.get(local.id);
        Some(ReplicaView {
            shard: local.id,
            leader: local.log.leader(),
            leads: local.log.is_leader(),
            term: local.log.term(),
            commit: local.log.commit(),
            memory: replica.applied_index,
            lost: local.log.is_lost(),
            serving: matches!(replica.phase, Phase::Serving),
            voters: local.log.members().voters,
            copy: local.log.copy().map(|name| name.id),
            migrating: keyspace.is_some_and(|it| !it.ownership().is_plain()),
            merged: keyspace.and_then(Keyspace::eventual).map(|it| it.seen().clone()),
        })
    };
    worker.replicas.shards.iter().filter_map(view).collect()
}

/// Resumes a rebuild, snapshot installation or removal that waited for a flush.
pub(crate) fn resume_after_flush(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    match worker.replicas.shards.replica(shard).phase {
        Phase::Rebuilding => rebuild(worker, shard),
        Phase::Installing(_) => install_more(worker, shard),
        Phase::Leaving => resume_leaving(worker, shard),
        Phase::Serving
        | Phase::Resigning { .. }
        | Phase::Incomplete
        | Phase::Damaged { .. }
        | Phase::Absent
        | Phase::Opening { .. }
        | Phase::Founding => {}
    }
}

fn post_raft(cx: &mut Context, to: NodeId, shard: ShardId, bytes: Vec<u8>) {
    cx.links.post(to, Address::Shard(shard), &PeerMessage::Log(bytes));
}

/// Ticks and drains a replica whose deadline has passed, and returns its shard.
pub fn tick_next(worker: &mut Stack<impl ReplicaHost>) -> Option<ShardId> {
    let &(_, shard) =
        worker.replicas.deadlines.first().filter(|(at, _)| *at <= worker.cx.turn.now.mono)?;
    worker.replicas.deadlines.pop_first();
    worker.replicas.shards.replica(shard).deadline = None;
    proposer(worker).propose_one(shard);
    if worker.replicas.shards.hosts(shard) {
        pace::update(&mut worker.replicas.shards, &worker.cx.topology, &worker.cx.links, shard);
        worker.replicas.shards[shard].log.tick(worker.cx.turn.latest);
    }
    drain(worker, shard);
    Some(shard)
}

/// Proposes the changes of this turn in a cluster.
pub fn propose_touched(worker: &mut Stack<impl ReplicaHost>) {
    for shard in std::mem::take(&mut worker.cx.turn.touched) {
        check_damage(worker, shard);
        proposer(worker).propose_one(shard);
    }
    worker.cx.turn.changed_bytes = 0;
}

pub fn submit_replicas(worker: &mut Stack<impl HasReplicas>) {
    for (to, shard, bytes) in worker.replicas.journal.submit(&mut worker.cx.turn) {
        post_raft(&mut worker.cx, to, shard, bytes);
    }
    worker.cx.links.flush(&mut worker.cx.turn);
}

/// Notifies the logs that a journal frame is durable, and sends the messages that waited for
/// it.
pub(crate) fn replicas_persisted(worker: &mut Stack<impl ReplicaHost>, waiting: journal::Waiting) {
    for (shard, seq) in waiting.logs {
        proposer(worker).propose_one(shard);
        let local = &mut worker.replicas.shards[shard];
        local.persists -= 1;
        local.log.persisted(seq);
        begin_founded(worker, shard);
        hosting(worker).drop_table(shard);
        resume_leaving(worker, shard);
        drain(worker, shard);
        install_more(worker, shard);
    }
    for (to, shard, bytes) in waiting.messages {
        post_raft(&mut worker.cx, to, shard, bytes);
    }
}

pub fn set_deadline<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    let local = &worker.replicas.shards[shard];
    let replica = local.replica.as_ref().expect("shards of a cluster have replicas");
    let ask_at = match &replica.phase {
        Phase::Damaged { ask_at, .. } | Phase::Resigning { until: ask_at } => Some(*ask_at),
        Phase::Installing(install) => Some(install.stalls_at()),
        _ => None,
    };
    let log = if replica.is_here() { local.log.next_deadline() } else { None };
    let wanted = [
        log,
        ask_at,
        replica.duties.deadline(),
        replica.holds.deadline(),
        H::shard_deadline(worker, shard),
    ];
    let wanted = wanted.into_iter().flatten().min();
    let old = replica.deadline;
    if wanted == old {
        return;
    }
    if let Some(at) = old {
        worker.replicas.deadlines.remove(&(at, shard));
    }
    if let Some(at) = wanted {
        worker.replicas.deadlines.insert((at, shard));
    }
    worker.replicas.shards.replica(shard).deadline = wanted;
}

/// Processes all pending outputs of the shard's log.
pub fn drain<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    if !worker.replicas.shards.hosts(shard) {
        H::on_replica_advanced(worker, shard);
        return set_deadline(worker, shard);
    }
    pace::follow_changes(&mut worker.replicas.shards, &worker.cx.topology, &worker.cx.links, shard);
    let mut out = std::mem::take(&mut worker.replicas.log_outputs);
    loop {
        let local = &mut worker.replicas.shards[shard];
        out.clear();
        local.log.take(&mut out);
        if !carry_out(worker, shard, &mut out) {
            break;
        }
    }
    worker.replicas.log_outputs = out;
    handlers::catch_up(worker).update_retention(shard);
    H::on_drained(worker, shard);
    maintainer(worker).release_flush(shard);
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong if worker.cx.topology.is_dynamic() => check_members(worker, shard),
        SpaceKind::Strong => {}
        SpaceKind::Eventual => check_eventual_shard(worker, shard),
    }
    H::on_applied(worker, shard);
    H::on_leader_known(worker, shard);
    tick_damage(worker, shard);
    advance_repair(worker, shard);
    comparison::advance(worker, shard);
    // Followers flush too.
    maintainer(worker).flush_if_due(shard);
    if H::has_reads_up_to(worker, shard, worker.replicas.shards.applied(shard)) {
        worker.replicas.shards.mark_ready(shard);
    }
    set_deadline(worker, shard);
}

/// Processes one set of outputs. Returns true if the log must be polled again.
fn carry_out(worker: &mut Stack<impl ReplicaHost>, shard: ShardId, out: &mut Outputs) -> bool {
    let mut again = persist(worker, shard, out);
    for (to, bytes) in out.send_now.drain(..) {
        post_raft(&mut worker.cx, to, shard, bytes);
    }
    let at_rest = worker.replicas.shards.get(shard).is_some_and(|local| local.persists == 0);
    for (to, bytes) in out.send_durable.drain(..) {
        if at_rest {
            post_raft(&mut worker.cx, to, shard, bytes);
        } else {
            worker.replicas.journal.send_after((to, shard, bytes));
        }
    }
    worker.replicas.shards.commits[shard] = worker.replicas.shards.commits[shard].max(out.commit);
    replicator(worker).note_durable(shard);
    if out.lost_leadership {
        lose_leadership(worker, shard);
        again = true;
    }
    if let Some(leadership) = out.gained_leadership {
        worker.cx.turn.mark(RarePath::LeadershipGained);
        worker.cx.turn.report_shard_event(shard, ShardEventKind::LeadershipGained, None);
        worker.replicas.shards.replica(shard).term_start_index = Some(leadership.start);
        proposer(worker).invalidate_on_new_leader(shard, leadership.start);
    }
    replay::committed(worker, shard, &mut out.committed);
    if let Some(passed) = out.readable.iter().max() {
        worker.replicas.shards.replica(shard).held.pass(*passed);
    }
    for peer in out.need_snapshot.drain(..) {
        if handlers::catch_up(worker).on_lagging(shard, peer) {
            begin_sending(worker, shard, peer);
        }
    }
    let commit = worker.replicas.shards.commits[shard];
    let durable = worker.replicas.shards.db.get(shard).map_or(0, |k| k.durable().applied);
    let shards = worker.replicas.shards.ids().len();
    let has_changes = worker.replicas.shards.has_changes(shard);
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    replica.charges.release(|| local.log.term(), replica.applied_index.min(commit));
    if !matches!(replica.phase, Phase::Serving) {
        return again;
    }
    // A sole voter can lead from startup, without reporting `gained_leadership`.
    let has_all = match replica.term_start_index {
        Some(opening) => replica.applied_index + 1 >= opening,
        None => local.log.accepts(),
    };
    if has_all && !has_changes {
        // Entries that this replica did not propose are internal to the log and change no data.
        replica.applied_index = local.log.last_index();
    }
    let reported_index = replica.applied_index.min(commit);
    if reported_index > replica.reported_index {
        replica.reported_index = reported_index;
        local.log.applied(reported_index);
        again = true;
    }
    let may_compact = match replica.kind() {
        SpaceKind::Strong => replica.sending.is_empty(),
        // The backlog holds the writes that follow a snapshot.
        SpaceKind::Eventual => true,
    };
    // Unlike a follower, an archiver cannot catch up from the journal.
    let config = &worker.cx.config;
    let is_rationed = may_compact && local.archived.needed_after().is_none();
    let share = if is_rationed { config.limits.follower_bytes / shards } else { usize::MAX };
    local.log.retain(config.retained_bytes.min(share), config.limits.catch_up_bytes);
    if may_compact {
        local.log.compact(durable.min(reported_index));
    } else {
        compact_behind_snapshots(worker, shard, durable.min(reported_index));
    }
    again
}

fn persist(worker: &mut Stack<impl HasReplicas>, shard: ShardId, out: &mut Outputs) -> bool {
    if out.persist.is_empty() {
        return false;
    }
    let checkpoint = worker.replicas.shards.db.get(shard).map_or(0, |it| it.durable().applied);
    let local = &mut worker.replicas.shards[shard];
    local.note_appended(checkpoint, &out.persist);
    // Sync even in a relaxed space: a replica that lost acknowledged entries in a crash would
    // vote incorrectly.
    worker.replicas.journal.write(&mut out.persist);
    if mutation::active(Mutation::AckBeforeSync) && local.persists == 0 {
        local.log.persisted(out.seq);
        return true;
    }
    local.persists += 1;
    worker.replicas.journal.notify(shard, out.seq);
    false
}

/// Steps down. Entries beyond the commit index may be overwritten, so memory that includes them
/// is rebuilt.
fn lose_leadership<H: ReplicaHost>(worker: &mut Stack<H>, shard: ShardId) {
    worker.cx.turn.mark(RarePath::LeadershipLost);
    worker.cx.turn.report_shard_event(shard, ShardEventKind::LeadershipLost, None);
    let commit = worker.replicas.shards.commits[shard];
    let ahead = proposer(worker).drop_changes(shard);
    H::on_leadership_lost(worker, shard);
    let is_building_flush = worker.replicas.shards.db.shard(shard).is_building_flush();
    let local = &mut worker.replicas.shards[shard];
    // A pending flush may cover the term's opening entry, which can still be overwritten.
    let is_cut = local.flush.as_ref().is_some_and(|flush| flush.mark.applied > commit);
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    replica.held.forget();
    replica.sending.clear();
    if replica.term_start_index.take() == Some(replica.applied_index) {
        // Nothing but the empty entry may be ahead of what is committed.
        replica.applied_index = replica.applied_index.min(commit);
    }
    let has_failed = matches!(replica.phase, Phase::Resigning { .. });
    if ahead || has_failed || replica.applied_index > commit || is_building_flush || is_cut {
        worker.cx.turn.mark(RarePath::Rebuilt);
        worker.cx.turn.report_shard_event(shard, ShardEventKind::Rebuilt, None);
        rebuild(worker, shard);
    } else {
        replica.reported_index = replica.applied_index;
        let memory = replica.applied_index;
        local.replay_after(memory);
    }
}

/// Drops what is in memory and starts again from the table, now or when a flush has ended.
pub(crate) fn rebuild(worker: &mut Stack<impl ReplicaHost>, shard: ShardId) {
    worker.replicas.shards.replica(shard).phase = Phase::Rebuilding;
    maintainer(worker).abort_flush(shard);
    if worker.replicas.shards.kind(shard) == SpaceKind::Eventual {
        // It first waits for the journal.
        return worker.replicas.shards.mark_ready(shard);
    }
    let (now, damage) = (worker.cx.turn.now.mono, &mut worker.replicas.shards[shard].damage);
    if damage.replay_target().is_some() {
        damage.end_attempt(&KeyRanges::default(), now);
    }
    if worker.replicas.shards.db.shard(shard).is_flushing() {
        return worker.cx.turn.mark(RarePath::RebuildWaited);
    }
    let memory = reopen(&mut worker.replicas.shards, shard);
    let loaded = worker.replicas.shards.db.shard(shard).load_requests();
    let local = &mut worker.replicas.shards[shard];
    local.replay_after(memory);
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    (replica.applied_index, replica.reported_index, replica.phase) =
        (memory, memory, Phase::Serving);
    if let Err(error) = loaded {
        on_failed_opening(worker, shard, &error);
    }
    worker.replicas.shards.mark_ready(shard);
}

/// Requests one read barrier for all reads of the turn. It uses the time at the end of the
/// turn: a lease valid then was valid while they executed.
pub fn ask_for_reads(worker: &mut Stack<impl HasReplicas>, shard: ShardId) {
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    if let Some(barrier) = replica.held.close_barrier() {
        local.log.read(worker.cx.turn.latest, worker.cx.config.reads, barrier);
    }
}

pub fn on_persisted<H: ReplicaHost>(worker: &mut Stack<H>, ticket: u64) {
    while let Some(waiting) = worker.replicas.journal.on_persisted(ticket) {
        if worker.cx.topology.in_cluster() {
            replicas_persisted(worker, waiting);
            continue;
        }
        for ((shard, seq), index) in waiting.logs.into_iter().zip(waiting.commits) {
            let Some(local) = worker.replicas.shards.get_mut(shard) else {
                advance_commit(worker, shard, index);
                continue;
            };
            local.persists *= usize::from(seq < local.last_write);
            local.log.persisted(seq);
            commit(worker, shard);
            H::on_shard_idle(worker, shard);
        }
    }
}

/// Begins another turn if this one has changed so much that its frame would grow too long, if its
/// time is out of date, or if a command has asked for that.
#[inline]
pub fn bound_turn(worker: &mut Stack<impl ReplicaHost>) {
    if worker.cx.turn.dirtied_bytes > worker.cx.config.limits.unflushed_bytes / 8
        && maintainer(worker).check_unflushed()
    {
        worker.replicas.maintenance.hurry();
    }
    if worker.cx.turn.catch_up()
        || worker.replicas.shards.db.take_entry_end()
        || worker.cx.turn.changed_bytes >= worker.cx.config.limits.turn_bytes
    {
        begin_next_turn(worker);
    }
}

/// Proposes the changes so far, so that later ones get new log entries.
pub fn begin_next_turn(worker: &mut Stack<impl ReplicaHost>) {
    if worker.cx.topology.in_cluster() {
        divide_turn(worker);
    } else {
        propose_changes(worker);
        worker.cx.turn.number += 1;
    }
}

/// Proposes the turn's changes so far, to bound the size of a frame.
pub(crate) fn divide_turn(worker: &mut Stack<impl ReplicaHost>) {
    let begun = std::mem::take(&mut worker.cx.turn.touched);
    for &shard in &begun {
        proposer(worker).propose_one(shard);
    }
    for shard in begun {
        drain(worker, shard);
    }
    worker.cx.turn.changed_bytes = 0;
    submit_replicas(worker);
}
