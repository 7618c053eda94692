//! Processes the outputs of the replicated logs at the end of a turn: persist, send, apply, change
//! roles.

use crate::clients::blocked::cancel;
use crate::clients::swap::tick_swaps;
use crate::clients::wait::worker::tick_waits;
use crate::distributed_txn::driver::replan_transactions;
use crate::distributed_txn::holds::Holds;
use crate::distributed_txn::locks::Waiting;
use crate::distributed_txn::locks::worker::{admit_waiters, end_offers};
use crate::distributed_txn::recovery::RecoveryTasks;
use crate::distributed_txn::recovery::worker::tick_transactions;
use crate::distributed_txn::waiting::time_out_transactions;
use crate::eventual::handler::check_eventual_shard;
use crate::eventual::handler::nearest::resume_switching;
use crate::eventual::handler::tokens::tick_tokens;
use crate::journal;
use crate::membership::hosting::worker::{begin_founded, check_members, hosting, resume_leaving};
use crate::membership::members::{check_map, dynamic_deadline, tick_dynamic};
use crate::membership::rollout::worker as rollout;
use crate::migration::source::worker::check_seal;
use crate::notify::events::publish_events;
use crate::notify::subscribers::worker::end_surveys;
use crate::notify::tracking::worker::tick_tracking;
use crate::replication::pace;
use crate::replication::replica::{Phase, ReplicaView};
use crate::replication::snapshot::worker::{
    begin_sending, compact_behind_snapshots, install_more, tick_damage,
};
use crate::scheduler::slow_node::{check_slowness, slowness_deadline};
use crate::script::functions::check_functions;
use crate::server_commands::ask::answer_early_questions;
use crate::worker::forwarding::{pump_requests, time_out_requests};
use crate::worker::handlers::{maintainer, membership, migrator, proposer, replicator, scheduler};
use crate::worker::leader::release_answers;
use crate::worker::peer_messages::report_long_entry;
use crate::worker::redirects::note_route;
use crate::worker::repair::{advance_repair, check_damage, on_failed_opening, reopen};
use crate::worker::{
    WorkerState, comparison, coordinator, handlers, ordered, replay, run_jobs, stale_reads,
};
use quorate_base::ids::NodeId;
use quorate_base::mutation::Mutation;
use quorate_base::rare::{RarePath, Reached};
use quorate_base::{Millis, ShardId, mutation};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::table::KeyRanges;
use quorate_log::Outputs;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::{PeerMessage, Refusal, STEPPED_DOWN};
use quorate_protocol::shard_event::ShardEventKind;

/// Returns the rare paths that this worker and its logs have reached.
pub(crate) fn reached(worker: &WorkerState) -> Reached {
    let mut all = worker.cx.turn.reached().clone();
    worker.replicas.shards.iter().for_each(|local| all.add(local.log.reached()));
    all
}

/// Returns the state of this worker's replicas; empty on a standalone node.
pub(crate) fn replicas(worker: &WorkerState) -> Vec<ReplicaView> {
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
pub(crate) fn resume_after_flush(worker: &mut WorkerState, shard: ShardId) {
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

fn post_raft(worker: &mut WorkerState, to: NodeId, shard: ShardId, bytes: Vec<u8>) {
    worker.cx.links.post(to, Address::Shard(shard), &PeerMessage::Log(bytes));
}

// --- time --------------------------------------------------------------------------------

pub(crate) fn replica_deadline(worker: &WorkerState) -> Option<Millis> {
    let first = worker.replicas.deadlines.first().map(|&(at, _)| at);
    let (slowness, dynamic) = (slowness_deadline(worker), dynamic_deadline(worker));
    let waits = worker.router.transactions.due.first().map(|&(at, _)| at);
    let (surveys, copies) = (worker.sessions.surveys.deadline(), worker.router.waits.deadline());
    let tracking = worker.sessions.notifications.tracking.deadline();
    let early = worker.admin.early_questions.deadline();
    [
        tracking,
        worker.sessions.swaps.deadline(&worker.cx.swapping),
        early,
        first,
        slowness,
        dynamic,
        waits,
        worker.sessions.pipeline_retries.first().map(|&(at, _)| at),
        worker.router.transactions.replan_deadline(),
        surveys,
        worker.control.rollouts.deadline(),
        worker.admin.inquiries.deadline(),
        copies,
        worker.router.tokens.deadline(),
        worker.control.balance.next,
    ]
    .into_iter()
    .flatten()
    .min()
}

pub(crate) fn tick_replicas(worker: &mut WorkerState) {
    while let Some(&(at, shard)) = worker.replicas.deadlines.first()
        && at <= worker.cx.turn.now.mono
    {
        worker.replicas.deadlines.pop_first();
        worker.replicas.shards.replica(shard).deadline = None;
        proposer(worker).propose_one(shard);
        if worker.replicas.shards.hosts(shard) {
            pace::update(&mut worker.replicas.shards, &worker.cx.topology, &worker.cx.links, shard);
            let log = &mut worker.replicas.shards[shard].log;
            if log.is_lost()
                && worker
                    .cx
                    .topology
                    .all_know(&worker.cx.links, quorate_cluster::Feature::RangeRepair)
            {
                log.allow_filling_gaps();
            }
            log.tick(worker.cx.turn.latest);
        }
        drain(worker, shard);
        time_out_requests(worker, shard);
        pump_requests(worker, shard);
        end_offers(worker, shard);
        coordinator::tick(worker, shard);
        let (now, replica) = (worker.cx.turn.now.mono, worker.replicas.shards.replica(shard));
        if replica.holds.expire(now) {
            worker.executor.shards[shard].waiting.wake();
        }
        worker.replicas.shards.mark_ready(shard);
    }
    time_out_transactions(worker);
    ordered::tick(worker);
    end_surveys(worker);
    super::inquiries::tick(worker);
    rollout::release_replies(worker);
    tick_waits(worker);
    tick_tokens(worker);
    tick_tracking(worker);
    tick_swaps(worker);
    answer_early_questions(worker);
    tick_dynamic(worker);
    if worker.router.transactions.replan_deadline().is_some_and(|at| at <= worker.cx.turn.now.mono)
    {
        replan_transactions(worker);
    }
    check_slowness(worker);
    scheduler(worker).check_balance();
}

// --- the log's outputs -------------------------------------------------------------------

/// Proposes changes and drains logs until no work remains, then submits the frame.
pub(crate) fn settle_replicas(worker: &mut WorkerState) {
    let mut coordinating = Vec::new();
    loop {
        for shard in std::mem::take(&mut worker.cx.turn.touched) {
            check_damage(worker, shard);
            proposer(worker).propose_one(shard);
        }
        worker.cx.turn.changed_bytes = 0;
        let mut ready = std::mem::take(&mut worker.replicas.shards.ready);
        ready.sort_unstable();
        ready.dedup();
        for shard in ready {
            if worker.executor.shards[shard].waiting.is_due()
                && worker.replicas.shards.may_execute(shard)
            {
                admit_waiters(worker, shard);
                // The log may be drained only once their changes are proposed.
                proposer(worker).propose_one(shard);
            }
            ask_for_reads(worker, shard);
            drain(worker, shard);
            if worker.router.shards[shard].stale.is_active() {
                stale_reads::settle(worker, shard);
            }
            if worker.router.shards[shard].coordinator.is_due() {
                coordinating.push(shard);
            }
        }
        run_jobs(worker);
        if worker.cx.turn.touched.is_empty() && worker.replicas.shards.ready.is_empty() {
            // Last, so that the batches include all requests of the turn.
            coordinating.drain(..).for_each(|shard| coordinator::start_batches(worker, shard));
            run_jobs(worker);
        }
        if worker.cx.turn.touched.is_empty() && worker.replicas.shards.ready.is_empty() {
            publish_events(worker);
            return submit_replicas(worker);
        }
    }
}

pub(crate) fn submit_replicas(worker: &mut WorkerState) {
    for (to, shard, bytes) in worker.replicas.journal.submit(&mut worker.cx.turn) {
        post_raft(worker, to, shard, bytes);
    }
    worker.cx.links.flush(&mut worker.cx.turn);
}

/// Notifies the logs that a journal frame is durable, and sends the messages that waited for
/// it.
pub(crate) fn replicas_persisted(worker: &mut WorkerState, waiting: journal::Waiting) {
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
        post_raft(worker, to, shard, bytes);
    }
}

pub(crate) fn set_deadline(worker: &mut WorkerState, shard: ShardId) {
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
        shard_deadline(worker, shard),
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
pub(crate) fn drain(worker: &mut WorkerState, shard: ShardId) {
    if !worker.replicas.shards.hosts(shard) {
        resume_switching(worker, shard);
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
    report_long_entry(worker, shard);
    release_answers(worker, shard);
    tick_transactions(worker, shard);
    maintainer(worker).release_flush(shard);
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong if worker.cx.topology.is_dynamic() => {
            check_members(worker, shard);
            check_map(worker, shard);
            check_seal(worker, shard);
        }
        SpaceKind::Strong => {}
        SpaceKind::Eventual => {
            check_eventual_shard(worker, shard);
            check_seal(worker, shard);
        }
    }
    check_functions(worker, shard);
    check_leader(worker, shard);
    tick_damage(worker, shard);
    advance_repair(worker, shard);
    comparison::advance(worker, shard);
    // Followers flush too.
    maintainer(worker).flush_if_due(shard);
    let applied = worker.replicas.shards.applied(shard);
    if worker.router.shards[shard].stale.may_resume(applied) {
        worker.replicas.shards.mark_ready(shard);
    }
    set_deadline(worker, shard);
}

/// Processes one set of outputs. Returns true if the log must be polled again.
fn carry_out(worker: &mut WorkerState, shard: ShardId, out: &mut Outputs) -> bool {
    let mut again = persist(worker, shard, out);
    for (to, bytes) in out.send_now.drain(..) {
        post_raft(worker, to, shard, bytes);
    }
    let at_rest = worker.replicas.shards.get(shard).is_some_and(|local| local.persists == 0);
    for (to, bytes) in out.send_durable.drain(..) {
        if at_rest {
            post_raft(worker, to, shard, bytes);
        } else {
            worker.replicas.journal.send_after((to, shard, bytes));
        }
    }
    worker.replicas.shards.commits[shard as usize] =
        worker.replicas.shards.commits[shard as usize].max(out.commit);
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
    let commit = worker.replicas.shards.commits[shard as usize];
    let durable = worker.replicas.shards.db.get(shard).map_or(0, |k| k.durable().applied);
    let has_changes = worker.replicas.shards.has_changes(shard);
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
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
    if may_compact {
        local.log.compact(durable.min(reported_index));
    } else {
        compact_behind_snapshots(worker, shard, durable.min(reported_index));
    }
    again
}

fn persist(worker: &mut WorkerState, shard: ShardId, out: &mut Outputs) -> bool {
    if out.persist.is_empty() {
        return false;
    }
    let local = &mut worker.replicas.shards[shard];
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

// --- roles -------------------------------------------------------------------------------

pub(crate) fn check_leader(worker: &mut WorkerState, shard: ShardId) {
    membership(worker).note_meta_leader(shard);
    note_route(worker, shard);
    let now = (worker.replicas.shards.leader_of(shard), worker.replicas.shards.may_execute(shard));
    let route = &mut worker.router.shards[shard];
    if route.last_leader != now {
        route.last_leader = now;
        route.gateway.clear_backoff();
        pump_requests(worker, shard);
    }
}

/// Steps down. Entries beyond the commit index may be overwritten, so memory that includes them
/// is rebuilt.
fn lose_leadership(worker: &mut WorkerState, shard: ShardId) {
    worker.cx.turn.mark(RarePath::LeadershipLost);
    worker.cx.turn.report_shard_event(shard, ShardEventKind::LeadershipLost, None);
    let commit = worker.replicas.shards.commits[shard as usize];
    let ahead = proposer(worker).drop_changes(shard);
    release_answers(worker, shard);
    stop_serving(worker, shard);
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
        local.log.replay_after(memory);
    }
    scheduler(worker).balance_after(crate::scheduler::leader_balance::WARY_MS);
}

/// Drops all pending requests. Their gateways retry at the next leader.
pub(crate) fn stop_serving(worker: &mut WorkerState, shard: ShardId) {
    // A function may have kept something of a write that is now lost.
    worker.cx.functions.reset_variables();
    migrator(worker).stop_migrating(shard);
    coordinator::stop(worker, shard);
    for job in worker.executor.jobs.jobs_of_requests(shard, |_| true) {
        worker.cx.turn.mark(RarePath::WaitersSent);
        cancel(worker, job);
    }
    let replica = worker.replicas.shards.replica(shard);
    (replica.holds, replica.duties) = (Holds::default(), RecoveryTasks::default());
    let work = &mut worker.executor.shards[shard];
    work.waiting = Waiting::default();
    work.offers.clear();
    work.recalled.clear();
    let rounds = std::mem::take(&mut work.rounds);
    for (node, (link, least)) in rounds {
        if worker.cx.links.session(node) == Some(link) {
            let (round, why) = (least, Refusal::NotLeader);
            let message = PeerMessage::Refused { round, ticket: STEPPED_DOWN, why };
            worker.cx.links.post_in_order(node, Address::Shard(shard), message);
            worker.executor.shards[shard].rounds.insert(node, (link, least + 1));
        }
    }
    let now = worker.cx.turn.now.mono;
    worker.router.shards[shard].gateway.rewind(now);
    pump_requests(worker, shard);
}

/// Drops what is in memory and starts again from the table, now or when a flush has ended.
pub(crate) fn rebuild(worker: &mut WorkerState, shard: ShardId) {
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
    let memory = reopen(worker, shard);
    let loaded = worker.replicas.shards.db.shard(shard).load_requests();
    let local = &mut worker.replicas.shards[shard];
    local.log.replay_after(memory);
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
fn ask_for_reads(worker: &mut WorkerState, shard: ShardId) {
    let local = &mut worker.replicas.shards[shard];
    let replica = local.replica.as_mut().expect("shards of a cluster have replicas");
    if let Some(barrier) = replica.held.close_barrier() {
        local.log.read(worker.cx.turn.latest, worker.cx.config.reads, barrier);
    }
}

/// Returns when the requests for a shard, or those that wait at it, next need a tick.
fn shard_deadline(worker: &WorkerState, shard: ShardId) -> Option<Millis> {
    let route = &worker.router.shards[shard];
    let offer = worker.executor.shards[shard].offers.front().map(|offer| offer.until);
    // Bounded reads are handled at the end of a turn, so another tick within it would spin.
    let stale = route.stale.deadline(&route.gateway).map(|at| at.max(worker.cx.turn.now.mono + 1));
    [route.gateway.deadline(), offer, route.coordinator.deadline(), stale]
        .into_iter()
        .flatten()
        .min()
}
