//! Dispatches the messages from the node's other workers.

use crate::worker::answers::on_internal_request;
use crate::worker::peer_messages::note_about;
use quorate_node_admin::commands::ask::{on_answer, on_ask};
use quorate_node_admin::commands::slowlog::keep_slow;
use quorate_node_admin::inquiries;
use quorate_node_admin::layers::WorkerState;
use quorate_node_admin::redis_sync::on_source;
use quorate_node_admin::shared_figures;
use quorate_node_control::handlers::scheduler;
use quorate_node_control::membership::members::follow_map;
use quorate_node_control::residency;
use quorate_node_control::rollout::handler::on_confirmation_request;
use quorate_node_control::scheduler::on_order;
use quorate_node_executor::jobs::acquire::{on_borrow, on_forward, on_gone, on_lend, on_return};
use quorate_node_executor::jobs::blocked::{release_waiter, wake};
use quorate_node_executor::jobs::loading;
use quorate_node_replica::archive::answers::on_backup_marker;
use quorate_node_replica::eventual::handler::streams::retire_for_migration;
use quorate_node_replica::shards::lending::Release;
use quorate_node_replica::standalone::advance_commit;
use quorate_node_router::division::forget_client;
use quorate_node_router::eventual::sessions::note_session_part;
use quorate_node_router::forwarding::{
    on_client_request, on_ordered_request, on_withdrawal, refuse_ended,
};
use quorate_node_router::handlers::driver;
use quorate_node_router::handlers::stale_reader;
use quorate_node_router::script_reach::Reach;
use quorate_node_router::stale_reads::execution;
use quorate_node_router::transactions::driver::on_transaction;
use quorate_node_router::transactions::order::handler::on_awaits_reply;
use quorate_node_router::transactions::waiting::forget_internal_request;
use quorate_node_session::clients::departure;
use quorate_node_session::clients::monitors::show_line;
use quorate_node_session::clients::replies::{on_reply, on_shard_reply};
use quorate_node_session::databases::swap;
use quorate_node_session::definitions::{follow_functions, follow_stored_functions};
use quorate_node_session::handlers::notifier;
use quorate_node_session::notify::feed;
use quorate_node_session::notify::pubsub::deliver;
use quorate_node_session::notify::tracking::handler::on_redirected;
use quorate_node_session::notify::tracking::handler::{
    on_changes, on_unnamed_reads, send_redirected_invalidation,
};
use quorate_node_session::pipeline::{barriers, ordered};
use quorate_node_session::routing::distributed::on_waits;
use quorate_node_session::tokens::handler::{end_sessions, on_shard_used};
use quorate_node_session::users::handler::on_fetched;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Message, Requested};

// --- other workers -----------------------------------------------------------------------

pub(crate) fn on_message(worker: &mut WorkerState, from: WorkerId, message: Message) {
    if !worker.cx.topology.in_cluster() && message.is_for_clusters() {
        // The sender has completed the conversion to a cluster before this worker.
        return worker.control.keep_early(from, message);
    }
    match message {
        Message::Forward(forwarded) => on_forward(worker, from, forwarded),
        Message::Reply { conn, reply_id, bytes } => on_reply(worker, conn, reply_id, bytes),
        Message::Request(requested) => {
            let Requested { shard, origin, proto, body } = *requested;
            on_client_request(worker, shard, origin, proto, body);
        }
        Message::Ordered(requested, ordering) => on_ordered_request(worker, *requested, ordering),
        Message::Returned(returned) => ordered::on_returned(worker, *returned),
        Message::BoundedReads(bound_ms) => stale_reader(worker).expect_reads(Some(bound_ms)),
        Message::Shown(shown) => execution::note_shown(worker, shown),
        Message::Transaction(spanning) => on_transaction(worker, *spanning),
        Message::InternalRequest(answered) => {
            on_internal_request(worker, answered.internal, answered.reply);
        }
        Message::CancelInternal(unneeded) => forget_internal_request(worker, from, &unneeded),
        Message::Withdraw(withdrawal) => on_withdrawal(worker, &withdrawal),
        Message::Parted(what) => driver(worker).keep_resharded(*what),
        Message::AwaitsReply { conn, reply_id } => on_awaits_reply(worker, from, conn, reply_id),
        Message::Replied { conn, reply_id } => driver(worker).on_replied(from, conn, reply_id),
        Message::Waits { conn, reply_id } => on_waits(worker, from, conn, reply_id),
        Message::Part { gather, shard, reply } => on_shard_reply(worker, gather, shard, reply),
        Message::Reaches(script) => worker.router.note_reach(script, Reach::Others),
        Message::SessionsLost(shard) => end_sessions(worker, shard),
        Message::PartForwarded { transaction, shard } => {
            note_session_part(worker, transaction, shard);
        }
        Message::ShardUsed { conn, shard } => on_shard_used(&mut worker.sessions, conn, shard),
        Message::Ended { conn } => refuse_ended(worker, from, conn),
        Message::Departed { conn, cutoff } => departure::on_departed(worker, conn, cutoff),
        Message::Gone { conn } => {
            if worker.cx.topology.in_cluster() {
                forget_client(worker, from, conn);
            }
            on_gone(worker, from, conn);
        }
        Message::Borrow { job, shards } => on_borrow(worker, from, job, &shards),
        Message::Lend { job, shards } => on_lend(worker, job, shards),
        Message::Return { shards } => on_return(worker, from, shards),
        Message::Barrier(conn) => worker.executor.jobs.on_barrier(from, conn),
        Message::BarrierPassed(conn) => barriers::on_passed(worker, conn),
        Message::Inquiry(node, message) => inquiries::on_message(worker, node, *message),
        Message::Wake { job } => wake(worker, job),
        Message::Release { shard, key, job } => {
            release_waiter(worker, Release { shard, key, worker: from, job });
        }
        Message::Registered(registration) => {
            worker.sessions.notifications.pubsub.register(from, registration);
        }
        Message::Publish { sharded, channel, payload, audience, after } => {
            deliver(worker, (sharded, &channel, &payload), audience, &after);
        }
        Message::Committed(shard, index) => advance_commit(worker, shard, index),
        Message::DataMemory(bytes) => {
            worker.replicas.maintenance.budget.on_report(from, bytes);
            worker.replicas.maintenance.hurry();
        }
        Message::FlushesBehind(is) => {
            _ = worker.replicas.maintenance.backpressure.set_behind(from, is);
        }
        Message::Defragment => worker.replicas.maintenance.defragment(worker.cx.turn.now.mono),
        Message::Fetched(shard) => loading::on_fetched_elsewhere(worker, shard),
        Message::SwapDrained { own, all } => swap::on_drained(worker, from, own, all),
        Message::AwaitVersion(asker) => on_confirmation_request(worker, asker),
        Message::SwapReady(ready) => {
            worker.sessions.on_swap_ready(&worker.cx, worker.cx.links.node, ready);
        }
        Message::UnnamedReads(reads) => on_unnamed_reads(worker, reads),
        Message::Figures(figures) => shared_figures::on_figures(worker, from, figures),
        Message::Sizes { node, worker: of, report } => {
            worker.replicas.maintenance.sizes.on_report(node, of, report);
        }
        Message::Monitored { conn, line } => show_line(worker, conn, &line),
        Message::Slow { conn, command } => keep_slow(worker, Some(conn), *command),
        Message::StatementPart(part) => worker.control.on_statement_part(from, *part),
        Message::Marker(marker) => on_backup_marker(worker, marker),
        Message::Map(map) => follow_map(worker, &map),
        Message::StageDone { stage, round } => {
            residency::stages::on_done(worker, from, (stage, round));
        }
        Message::MetaLeader(leader) if worker.cx.topology.is_dynamic() => {
            worker.cx.meta_leader = leader;
        }
        Message::MetaLeader(_) => {}
        Message::Route { shard, route } => worker.router.on_route(shard, route),
        Message::About { node, about } => note_about(worker, node, about),
        Message::Started => worker.sessions.on_worker_started(&worker.cx),
        Message::UsersFetched => on_fetched(&mut worker.sessions),
        Message::Functions(known) => follow_functions(worker, &known),
        Message::StoredFunctions(known) => follow_stored_functions(worker, &known),
        Message::Authority(number) => worker.cx.redis_sync.note_announced(from, number),
        Message::Source(node, facts) => on_source(worker, node, &facts),
        Message::Stalls(shard, copy) => retire_for_migration(worker, shard, copy),
        Message::Changed(changes) => on_changes(worker, changes),
        Message::Invalidated { to, of, what } => {
            send_redirected_invalidation(worker, to, of, &what);
        }
        Message::Unwanted(node) => notifier(worker).start_filtering(node),
        Message::Gap(gap, subscribed_by) => feed::on_gap(worker, gap, subscribed_by),
        Message::FeedOrder(message) => feed::holding::on_message(worker, from, message),
        Message::Redirected(to, what) => on_redirected(worker, to, &what),
        Message::RedirectGone(conn) => notifier(worker).on_redirect_gone(conn),
        Message::Track { from, worker: of, ticket } => notifier(worker).on_track(from, of, ticket),
        Message::Report(report) => scheduler(worker).on_report(*report),
        Message::Order(order) => on_order(worker, order),
        Message::Ask { job, question } => on_ask(worker, from, job, &question),
        Message::Answer { job, answer } => on_answer(worker, job, answer),
    }
}
