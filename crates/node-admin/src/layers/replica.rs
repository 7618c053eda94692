//! Passes the events of the replica layer to the layers above it.

use crate::layers::{AllLayers, WorkerState};
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::{Change, SpaceKind};
use quorate_node_control::handlers::{membership, scheduler};
use quorate_node_control::membership::members::check_map;
use quorate_node_control::scheduler::leader_balance::WARY_MS;
use quorate_node_executor::gateways::drop_all_requests;
use quorate_node_executor::handlers::migrator;
use quorate_node_executor::jobs::acquire::pump;
use quorate_node_executor::jobs::blocked::wake_waiters;
use quorate_node_executor::leader::release_answers;
use quorate_node_executor::migration::driver::check_seal;
use quorate_node_replica::eventual::delivery::PieceSender;
use quorate_node_replica::host::ReplicaHost;
use quorate_node_router::coordinator;
use quorate_node_router::eventual::migration::{follow_ownership, take_as_primary};
use quorate_node_router::eventual::routing::{resume_switching, steer};
use quorate_node_router::forwarding::pump_requests;
use quorate_node_router::long_entries::report_long_entry;
use quorate_node_router::rerouting::submit_change;
use quorate_node_router::routes::{follow_leader, resend_requests};
use quorate_node_router::transactions::recovery::tick_transactions;
use quorate_node_session::definitions::check_functions;
use quorate_protocol::ids::Owner;
use quorate_protocol::peer::delivery::Delivery;

impl ReplicaHost for AllLayers {
    fn shard_deadline(worker: &WorkerState, shard: ShardId) -> Option<Millis> {
        let requests = worker.router.shard_deadline(shard, worker.cx.turn.now.mono);
        requests.into_iter().chain(worker.executor.shard_deadline(shard)).min()
    }

    fn has_requests(worker: &WorkerState, shard: ShardId) -> bool {
        worker.router.has_requests(shard)
    }

    fn has_reads_up_to(worker: &WorkerState, shard: ShardId, applied: Index) -> bool {
        worker.router.has_reads_up_to(shard, applied)
    }

    fn submit_change(worker: &mut WorkerState, change: Change) {
        submit_change(worker, change);
    }

    fn on_drained(worker: &mut WorkerState, shard: ShardId) {
        report_long_entry(worker, shard);
        release_answers(worker, shard);
        tick_transactions(worker, shard);
    }

    fn on_committed(worker: &mut WorkerState, shard: ShardId) {
        release_outputs(worker, shard);
    }

    fn on_applied(worker: &mut WorkerState, shard: ShardId) {
        match worker.replicas.shards.kind(shard) {
            SpaceKind::Strong if worker.cx.topology.is_dynamic() => {
                check_map(worker, shard);
                check_seal(worker, shard);
            }
            SpaceKind::Strong => {}
            SpaceKind::Eventual => check_seal(worker, shard),
        }
        check_functions(worker, shard);
    }

    fn on_shard_idle(worker: &mut WorkerState, shard: ShardId) {
        pump(worker, shard);
    }

    fn on_keys_changed(worker: &mut WorkerState, shard: ShardId) {
        wake_waiters(worker, shard);
    }

    fn on_leader_known(worker: &mut WorkerState, shard: ShardId) {
        membership(worker).note_meta_leader(shard);
        follow_leader(worker, shard);
    }

    fn on_route_changed(worker: &mut WorkerState, shard: ShardId) {
        pump_requests(worker, shard);
    }

    fn on_leadership_lost(worker: &mut WorkerState, shard: ShardId) {
        release_answers(worker, shard);
        stop_serving(worker, shard);
        scheduler(worker).balance_after(WARY_MS);
    }

    fn on_stopped_serving(worker: &mut WorkerState, shard: ShardId) {
        stop_serving(worker, shard);
    }

    fn on_members_changed(worker: &mut WorkerState, shard: ShardId) {
        scheduler(worker).report(shard);
    }

    fn on_work_left(worker: &mut WorkerState, shard: ShardId) {
        migrator(worker).hurry(shard);
    }

    fn on_maintenance_interval(worker: &mut WorkerState) {
        quorate_node_executor::jobs::loading::tick(worker);
    }

    fn on_replicas_changed(worker: &mut WorkerState, shard: ShardId, is_tick: bool) {
        steer(worker, shard, is_tick);
    }

    fn on_replica_advanced(worker: &mut WorkerState, shard: ShardId) {
        resume_switching(worker, shard);
    }

    fn on_epoch_changed(worker: &mut WorkerState, shard: ShardId) {
        migrator(worker).end_attempt(shard);
    }

    fn on_ownership_changed(worker: &mut WorkerState, shard: ShardId) {
        follow_ownership(worker, shard);
    }

    fn on_piece_due(
        worker: &mut WorkerState,
        shard: ShardId,
        sender: PieceSender,
        piece: Box<Delivery>,
    ) {
        take_as_primary(worker, shard, sender, piece);
    }
}

/// Drops all pending requests. Their gateways retry at the next leader.
pub fn stop_serving(worker: &mut WorkerState, shard: ShardId) {
    // A function may have kept something of a write that is now lost.
    worker.cx.functions.reset_variables();
    migrator(worker).stop_migrating(shard);
    coordinator::stop(worker, shard);
    drop_all_requests(worker, shard);
    resend_requests(worker, shard);
}

/// Releases the replies that have waited for a standalone shard's commit.
fn release_outputs(worker: &mut WorkerState, shard: ShardId) {
    while let Some(owner) = worker.replicas.shards.take_released(shard) {
        match owner {
            Owner::Job(job) => worker.executor.jobs.on_committed(job),
            Owner::Conn(conn) => worker.sessions.clients.activate(conn),
        }
    }
}
