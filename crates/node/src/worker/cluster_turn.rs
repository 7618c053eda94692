//! The timers of a worker in a cluster, and the end of its turn.

use crate::worker::run_jobs;
use quorate_base::Millis;

use quorate_node_admin::layers::WorkerState;
use quorate_node_context::agreed_clock::Trust;
use quorate_node_control::control::control_deadline;
use quorate_node_control::handlers::scheduler;
use quorate_node_control::membership::members::tick_dynamic;
use quorate_node_control::rollout::handler;
use quorate_node_control::scheduler::slow_node::check_slowness;
use quorate_node_executor::locks::admission::{admit_due_waiters, end_offers, expire_holds};
use quorate_node_executor::locks::presence;
use quorate_node_replica::log_outputs::{
    ask_for_reads, drain, propose_touched, submit_replicas, tick_next,
};
use quorate_node_router::coordinator;
use quorate_node_router::forwarding::{pump_requests, time_out_requests};
use quorate_node_router::routes::reaches_map_voters;
use quorate_node_router::stale_reads::execution;
use quorate_node_router::transactions::driver::replan_if_due;
use quorate_node_router::transactions::waiting::time_out_transactions;
use quorate_node_session::clients::outage;
use quorate_node_session::databases::swap::tick_swaps;
use quorate_node_session::draining;
use quorate_node_session::notify::events::publish_events;
use quorate_node_session::notify::subscribers::handler::end_surveys;
use quorate_node_session::notify::tracking::handler::tick_tracking;
use quorate_node_session::notify::{feed, interest};
use quorate_node_session::pipeline::ordered;
use quorate_node_session::tokens::handler::tick_tokens;
use quorate_node_session::wait::handler::tick_waits;
use quorate_protocol::event::Effect;

pub(crate) fn tick_replicas(worker: &mut WorkerState) {
    while let Some(shard) = tick_next(worker) {
        time_out_requests(worker, shard);
        pump_requests(worker, shard);
        end_offers(worker, shard);
        presence::tick(worker, shard);
        coordinator::tick(worker, shard);
        expire_holds(worker, shard);
        worker.replicas.shards.mark_ready(shard);
    }
    time_out_transactions(worker);
    ordered::tick(worker);
    end_surveys(worker);
    interest::tick(worker);
    quorate_node_admin::inquiries::tick(worker);
    draining::drain(worker);
    handler::tick(worker);
    tick_waits(worker);
    tick_tokens(worker);
    tick_tracking(worker);
    tick_swaps(worker);
    outage::tick(worker);
    quorate_node_admin::commands::sentinel::tick(worker);

    tick_dynamic(worker);
    replan_if_due(worker);
    check_slowness(worker);
    scheduler(worker).check_balance();
}

/// Proposes changes and drains logs until no work remains, then submits the frame.
pub(crate) fn settle_replicas(worker: &mut WorkerState) {
    follow_trust(worker);
    let mut coordinating = Vec::new();
    loop {
        propose_touched(worker);
        for shard in worker.replicas.shards.take_ready() {
            admit_due_waiters(worker, shard);
            ask_for_reads(worker, shard);
            drain(worker, shard);
            execution::settle(worker, shard);
            if worker.router.has_batch_to_start(shard) {
                coordinating.push(shard);
            }
        }
        run_jobs(worker);
        if worker.cx.turn.touched.is_empty() && !worker.replicas.shards.has_ready() {
            // Last, so that the batches include all requests of the turn.
            coordinating.drain(..).for_each(|shard| coordinator::start_batches(worker, shard));
            run_jobs(worker);
        }
        if worker.cx.turn.touched.is_empty() && !worker.replicas.shards.has_ready() {
            if worker.cx.stopping {
                handler::on_stopping(worker);
            }
            publish_events(worker);
            if worker.cx.stopping {
                feed::end(worker);
            }
            report_majority(worker);
            return submit_replicas(worker);
        }
    }
}

/// Says why requests wait while the clocks are disputed, and sends them on once the time is trusted.
fn follow_trust(worker: &mut WorkerState) {
    const DISPUTED: &str = "the clocks of the reachable nodes differ, and no majority tells which \
        is right: commands wait until you correct the wrong clock, or start another node";
    match worker.cx.clock.take_trust_change() {
        Some(Trust::Disputed) if worker.cx.id == 0 => {
            worker.cx.turn.effects.push(Effect::Warning(DISPUTED.into()));
        }
        Some(Trust::Trusted) => {
            worker.replicas.shards.ids().for_each(|shard| pump_requests(worker, shard));
        }
        _ => {}
    }
}

/// Tells the runtime once that the directory may take this release's format.
fn report_majority(worker: &mut WorkerState) {
    if worker.cx.id == 0 && !worker.cx.has_met_majority && reaches_map_voters(worker) {
        worker.cx.has_met_majority = true;
        worker.cx.turn.effects.push(Effect::MajorityMet);
    }
}

pub(crate) fn cluster_deadline(worker: &WorkerState) -> Option<Millis> {
    [
        worker.replicas.next_deadline(),
        worker.router.deadline(),
        control_deadline(worker),
        worker.sessions.cluster_deadline(&worker.cx),
        worker.admin.deadline(),
    ]
    .into_iter()
    .flatten()
    .min()
}
