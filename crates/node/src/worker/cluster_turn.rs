//! The timers of a worker in a cluster, and the end of its turn.

use crate::worker::run_jobs;
use quorate_base::Millis;
use quorate_node_admin::commands::ask::answer_early_questions;
use quorate_node_admin::layers::WorkerState;
use quorate_node_control::handlers::scheduler;
use quorate_node_control::membership::members::{dynamic_deadline, tick_dynamic};
use quorate_node_control::rollout::handler;
use quorate_node_control::scheduler::slow_node::{check_slowness, slowness_deadline};
use quorate_node_executor::locks::admission::{admit_waiters, end_offers};
use quorate_node_replica::handlers::proposer;
use quorate_node_replica::log_outputs::{
    ask_for_reads, drain, propose_touched, submit_replicas, tick_next,
};
use quorate_node_router::coordinator;
use quorate_node_router::forwarding::{pump_requests, time_out_requests};
use quorate_node_router::stale_reads::execution;
use quorate_node_router::transactions::driver::replan_transactions;
use quorate_node_router::transactions::waiting::time_out_transactions;
use quorate_node_session::databases::swap::tick_swaps;
use quorate_node_session::notify::events::publish_events;
use quorate_node_session::notify::subscribers::handler::end_surveys;
use quorate_node_session::notify::tracking::handler::tick_tracking;
use quorate_node_session::pipeline::ordered;
use quorate_node_session::tokens::handler::tick_tokens;
use quorate_node_session::wait::handler::tick_waits;

pub(crate) fn replica_deadline(worker: &WorkerState) -> Option<Millis> {
    let first = worker.replicas.next_deadline();
    let (slowness, dynamic) = (slowness_deadline(worker), dynamic_deadline(worker));
    let waits = worker.router.transactions.due.first().map(|&(at, _)| at);
    let (surveys, copies) = (worker.sessions.surveys.deadline(), worker.sessions.waits.deadline());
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
        worker.sessions.tokens.deadline(),
        worker.control.balance.next,
    ]
    .into_iter()
    .flatten()
    .min()
}

pub(crate) fn tick_replicas(worker: &mut WorkerState) {
    while let Some(shard) = tick_next(worker) {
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
    quorate_node_admin::inquiries::tick(worker);
    handler::release_replies(worker);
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

/// Proposes changes and drains logs until no work remains, then submits the frame.
pub(crate) fn settle_replicas(worker: &mut WorkerState) {
    let mut coordinating = Vec::new();
    loop {
        propose_touched(worker);
        for shard in worker.replicas.shards.take_ready() {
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
                execution::settle(worker, shard);
            }
            if worker.router.shards[shard].coordinator.is_due() {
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
            publish_events(worker);
            return submit_replicas(worker);
        }
    }
}
