//! Dispatches messages from other nodes, and handles links going up and down.

use crate::worker::eventual_messages::on_eventual_message;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_cluster::ClusterMap;
use quorate_cluster::status::PeerAbout;
use quorate_data::watchers::Changes;
use quorate_node_admin::commands::sentinel;
use quorate_node_admin::inquiries;
use quorate_node_admin::layers::WorkerState;
use quorate_node_admin::redis_sync::{on_follower_gone, on_source_of_node, send_source};
use quorate_node_control::handlers::{membership, scheduler};
use quorate_node_control::membership::members::on_map;
use quorate_node_control::rollout::handler;
use quorate_node_control::scheduler::leader_balance::on_claim;
use quorate_node_control::scheduler::on_order;
use quorate_node_executor::locks::presence;
use quorate_node_replica::archive::answers::{on_backup_marker, send_marker};
use quorate_node_replica::comparison;
use quorate_node_replica::handlers::{maintainer, proposer};
use quorate_node_replica::hosting::lifecycle::{check_reachability, hosting, on_leads, on_removed};
use quorate_node_replica::log_outputs::drain;
use quorate_node_replica::repair::on_repair_message;
use quorate_node_replica::replication::intake;
use quorate_node_replica::replication::snapshot::note_queue_progress;
use quorate_node_replica::replication::snapshot::transfer::{on_chunk, on_chunk_received, on_want};
use quorate_node_router::admission::{on_cancel, on_request_of, stop_requests_of};
use quorate_node_router::fanout::delegation;
use quorate_node_router::forwarding::{on_peer_answer, pump_requests, refused};
use quorate_node_router::routes::is_in_majority;
use quorate_node_router::stale_reads::execution;
use quorate_node_session::clients::outage;
use quorate_node_session::handlers::notifier;
use quorate_node_session::introduction;
use quorate_node_session::notify::feed;
use quorate_node_session::notify::interest;
use quorate_node_session::notify::subscribers::handler::{on_subscribed, survey_without};
use quorate_node_session::notify::tracking::handler::{
    on_changes, on_tracked, on_unnamed_reads, track_link,
};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{Time, WorkerId, home};
use quorate_protocol::message::Asker;
use quorate_protocol::peer;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::{Address, BUSY_MS};

pub(crate) fn on_peer_up(worker: &mut WorkerState, node: NodeId) {
    if !worker.cx.links.on_up(node, worker.cx.turn.now.wall) {
        return;
    }
    send_marker(worker, node);
    introduction::send(worker, node);
    feed::on_peer_up(worker, node);
    membership(worker).send_map(node);
    track_link(worker, node, true);
    send_source(&mut worker.cx, node);
    inquiries::on_peer_up(worker, node);
    sentinel::announce(worker);
    worker.replicas.maintenance.sizes.on_peer_up();
    scheduler(worker).balance_after(quorate_node_control::scheduler::leader_balance::CALM_MS);
    handler::on_peer_up(worker, node);
    let (own, quorum) =
        (worker.cx.links.node, worker.cx.links.has_quorum() && !worker.cx.topology.is_dynamic());
    for shard in worker.replicas.shards.ids() {
        let Some(local) = worker.replicas.shards.get_mut(shard) else { continue };
        local.log.link_reset(node);
        // One designated node campaigns immediately if no leader is known.
        let is_first = || {
            quorate_node_control::scheduler::leader_balance::heir(
                shard,
                &worker.cx.links.nodes,
                |_| true,
            ) == Some(own)
        };
        if quorum && local.log.leader().is_none() && is_first() {
            local.log.tick(worker.cx.turn.latest);
            local.log.campaign();
        }
        check_reachability(worker, shard);
        hosting(worker).announce_leader(shard, node);
        worker.replicas.shards.mark_ready(shard);
        pump_requests(worker, shard);
    }
}

pub(crate) fn on_peer_down(worker: &mut WorkerState, node: NodeId) {
    let was_in_majority = is_in_majority(worker);
    if !worker.cx.links.on_down(node, worker.cx.turn.now.wall) {
        return;
    }
    scheduler(worker).balance_after(quorate_node_control::scheduler::leader_balance::CALM_MS);
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.get(shard).is_none() {
            continue;
        }
        proposer(worker).propose_one(shard);
        let local = &mut worker.replicas.shards[shard];
        local.log.link_reset(node);
        local.log.peer_gone(worker.cx.turn.latest, node);
        let replica = worker.replicas.shards.replica(shard);
        replica.break_off_transfer(node);

        stop_requests_of(worker, shard, node);
        check_reachability(worker, shard);
        worker.replicas.shards.mark_ready(shard);
        pump_requests(worker, shard);
    }
    worker.cx.links.forget_removed();
    survey_without(worker, node);
    inquiries::on_peer_down(worker, node);
    feed::on_peer_down(worker, node);
    interest::on_peer_down(worker, node);
    outage::watch(worker);
    sentinel::on_peer_down(worker, node);
    if was_in_majority && !is_in_majority(worker) {
        sentinel::step_down(worker);
    }
    handler::release_replies(worker);
    track_link(worker, node, false);
    worker.replicas.maintenance.sizes.on_peer_down(node);
    on_follower_gone(worker, node);
}

/// Handles this worker's part of another node's message batch.
pub(crate) fn on_peer(worker: &mut WorkerState, from: NodeId, bytes: &[u8]) {
    if worker.cx.links.session(from).is_none() {
        return;
    }
    let mut reader = quorate_base::codec::Reader::new(bytes);
    while let Some((address, body)) = peer::next(&mut reader) {
        // Skip malformed messages. The link authenticates the sender of the others.
        let Some(message) = PeerMessage::decode(body) else { continue };
        let Some(message) = worker.cx.links.accept(address, message) else { continue };
        match (address, message) {
            // Its shard only chooses the path, and need not exist here yet.
            (_, PeerMessage::FeedOrder(message)) => {
                feed::holding::on_peer_message(worker, from, message);
            }
            (Address::Shard(shard), message) => on_shard_message(worker, from, shard, message),
            (Address::Worker(_), message) => on_worker_message(worker, from, message),
        }
    }
}

/// Records the free disk space and announces it for placement.
pub(crate) fn on_disk_free(worker: &mut WorkerState, bytes: u64) {
    worker.cx.disk.free_bytes = Some(bytes);
    worker.cx.settings.paged_bytes.end = usize::try_from(bytes / 2).unwrap_or(usize::MAX);
    introduction::send_to_all(worker);
}

fn on_worker_message(worker: &mut WorkerState, from: NodeId, message: PeerMessage) {
    match message {
        PeerMessage::Feed(numbered) => feed::on_item(worker, from, &numbered),
        PeerMessage::FeedClock(time) => notifier(worker).on_feed_clock(from, time),
        PeerMessage::Topics(topics) => feed::on_topics(worker, from, &topics),
        PeerMessage::KnowsTopics { ticket, has_gap, by, of } => {
            interest::on_confirmed(worker, from, (ticket, has_gap), (by, of));
        }
        PeerMessage::FeedReceived(number) => feed::on_received(worker, from, number),
        PeerMessage::Track { ticket, worker: worker_id } => {
            notifier(worker).on_track(from, worker_id, ticket);
        }
        PeerMessage::Tracked { ticket, by, of } => on_tracked(worker, from, ticket, by, of),
        PeerMessage::Changed { all, keys } => {
            on_changes(worker, Changes { keys, all, ..Changes::default() });
        }
        PeerMessage::UnnamedReads(reads) => on_unnamed_reads(worker, reads),
        PeerMessage::ChangedOwn(own) => {
            let node = worker.cx.links.node;
            let own = own.into_iter().map(|(client, key)| ((node, client), key)).collect();
            on_changes(worker, Changes { own, ..Changes::default() });
        }
        PeerMessage::Subscribers { ticket, worker: worker_id, query } => {
            notifier(worker).answer_survey(from, worker_id, ticket, &query);
        }
        PeerMessage::Inquiry(message) => inquiries::on_message(worker, from, message),
        PeerMessage::Subscribed { ticket, found } => on_subscribed(worker, from, ticket, found),
        PeerMessage::AwaitVersion { worker: worker_id, version } => {
            handler::on_confirmation_request(
                worker,
                Asker { node: from, worker: worker_id, version },
            );
        }
        PeerMessage::EventsEnabled { by, age_ms } => {
            handler::on_events_enabled(worker, (from, by), age_ms);
        }
        PeerMessage::KnowsVersion { version, by, of } => {
            if let Some(change) = &mut worker.sessions.user_change {
                change.on_confirmed(from, version, (by, of));
            }
            handler::on_confirmed(worker, from, version, (by, of));
        }
        PeerMessage::Marker(marker) => on_backup_marker(worker, marker),
        PeerMessage::Working { worker: worker_id, workers } => {
            let now = worker.cx.turn.now.mono;
            for local in
                worker.replicas.shards.iter_mut().filter(|it| home(it.id, workers) == worker_id)
            {
                local.log.wait_for(from, now + BUSY_MS);
                if worker.router.sends_to(local.id, from) {
                    worker.router.on_progress(local.id, now);
                }
            }
        }
        PeerMessage::About(about) => on_about(worker, from, about),
        PeerMessage::Source(facts) => on_source_of_node(worker, from, &facts),
        PeerMessage::ShardSizes { worker: worker_id, sizes } => {
            maintainer(worker).on_sizes_of_node(from, worker_id, sizes);
        }
        PeerMessage::Ping { stamp } => {
            worker.cx.links.post(from, Address::Worker(0), &PeerMessage::Pong { stamp });
        }
        PeerMessage::Pong { stamp } => {
            worker.cx.turn.effects.push(Effect::RoundTrip { node: from, stamp });
        }
        PeerMessage::Taken { shard } => {
            note_going_on(worker, shard);
            note_queue_progress(
                &mut worker.replicas.shards,
                &worker.cx.links,
                from,
                worker.cx.turn.now.mono,
            );
            worker.cx.links.on_piece_taken(from);
        }
        PeerMessage::Piece { worker: worker_id, left, bytes } => {
            if let Some(message) = on_piece(worker, from, None, (worker_id, left), &bytes) {
                on_worker_message(worker, from, message);
            }
        }
        _ => {}
    }
}

fn on_shard_message(worker: &mut WorkerState, from: NodeId, shard: ShardId, message: PeerMessage) {
    if worker.replicas.shards.get(shard).is_none() {
        return;
    }
    match message {
        PeerMessage::Log(_) if !worker.replicas.shards.hosts(shard) => {}
        PeerMessage::Log(bytes) => {
            proposer(worker).propose_one(shard);
            intake::step(worker, shard, from, &bytes);
            drain(worker, shard);
        }
        PeerMessage::Request(request) => on_request_of(worker, from, shard, request),
        PeerMessage::Answer { ticket, reply } => on_peer_answer(worker, shard, ticket, reply),
        PeerMessage::Delegated(id, body) => delegation::on_request(worker, from, shard, id, *body),
        PeerMessage::DelegatedReply(id, reply) => {
            delegation::on_reply(&mut worker.cx, shard, id, reply);
        }
        PeerMessage::Stale(message) => execution::on_message(worker, from, shard, message),
        PeerMessage::Refused { round, ticket, why } => {
            refused(worker, shard, Some(from), round, ticket, why);
        }
        PeerMessage::Cancel { ticket, how } => on_cancel(worker, shard, from, ticket, how),
        PeerMessage::Ping { stamp } => {
            worker.cx.links.post(from, Address::Shard(shard), &PeerMessage::Pong { stamp });
        }
        PeerMessage::Pong { .. } => presence::on_heard(worker, shard, from),
        PeerMessage::Chunk(_) if !worker.replicas.shards.hosts(shard) => {}
        PeerMessage::Chunk(chunk) => on_chunk(worker, from, shard, chunk),
        PeerMessage::Received { transfer, number } => {
            on_chunk_received(worker, from, shard, transfer, number);
        }
        PeerMessage::Repair(_) | PeerMessage::Comparison(_)
            if !worker.replicas.shards.hosts(shard) => {}
        PeerMessage::Comparison(message) => comparison::on_message(worker, from, shard, &message),
        PeerMessage::Repair(message) => on_repair_message(worker, from, shard, message),
        PeerMessage::Want => on_want(worker, shard, from),
        PeerMessage::Leads { term, index, members } => {
            on_leads(worker, from, shard, (term, index), members);
        }
        PeerMessage::Host { index, members } => {
            hosting(worker).on_host(shard, index, members);
        }
        PeerMessage::Member { here } => hosting(worker).on_member(from, shard, here),
        PeerMessage::Removed { index } => on_removed(worker, shard, index),
        PeerMessage::Map(bytes) => {
            let Some(map) = ClusterMap::decode(&bytes) else { return };
            worker.sessions.on_peer_map();
            on_map(worker, from, map);
        }
        PeerMessage::Report(report) => scheduler(worker).on_report(*report),
        PeerMessage::SwapReady(ready) => worker.sessions.on_swap_ready(&worker.cx, from, ready),
        PeerMessage::Order(order) => on_order(worker, order),
        PeerMessage::Claim { reaches } => on_claim(worker, from, shard, &reaches),
        PeerMessage::Eventual(message) => on_eventual_message(worker, from, shard, message),
        PeerMessage::Busy if worker.replicas.shards.hosts(shard) => {
            let now = worker.cx.turn.now.mono;
            worker.replicas.shards[shard].log.wait_for(from, now + BUSY_MS);
        }
        PeerMessage::GoesOn => {
            let now = worker.cx.turn.now.mono;
            worker.router.on_progress(shard, now);
        }
        PeerMessage::Piece { worker: worker_id, left, bytes } => {
            if let Some(message) = on_piece(worker, from, Some(shard), (worker_id, left), &bytes) {
                on_shard_message(worker, from, shard, message);
            }
        }
        PeerMessage::Feed(_)
        | PeerMessage::FeedReceived(_)
        | PeerMessage::Topics(_)
        | PeerMessage::FeedClock(_)
        | PeerMessage::FeedOrder(_)
        | PeerMessage::KnowsTopics { .. }
        | PeerMessage::Keepalive { .. }
        | PeerMessage::Track { .. }
        | PeerMessage::Tracked { .. }
        | PeerMessage::Changed { .. }
        | PeerMessage::ChangedOwn(_)
        | PeerMessage::UnnamedReads(_)
        | PeerMessage::Subscribers { .. }
        | PeerMessage::Subscribed { .. }
        | PeerMessage::Inquiry(_)
        | PeerMessage::AwaitVersion { .. }
        | PeerMessage::EventsEnabled { .. }
        | PeerMessage::KnowsVersion { .. }
        | PeerMessage::ShardSizes { .. }
        | PeerMessage::Source(_)
        | PeerMessage::Taken { .. }
        | PeerMessage::Busy
        | PeerMessage::Working { .. }
        | PeerMessage::Marker(_)
        | PeerMessage::About(_) => {}
    }
}

/// Handles a piece of a long message. Returns the message once it is complete.
fn on_piece(
    worker: &mut WorkerState,
    from: NodeId,
    shard: Option<ShardId>,
    sender: (WorkerId, usize),
    bytes: &[u8],
) -> Option<PeerMessage> {
    note_going_on(worker, shard);
    let message = worker.cx.links.on_piece(from, shard, sender, bytes);
    let local = shard.and_then(|shard| worker.replicas.shards.get_mut(shard));
    if let Some(replica) = local.and_then(|local| local.replica.as_mut())
        && worker.cx.links.is_receiving_chunk(from, sender.0)
    {
        replica.note_chunk_piece(from, worker.cx.turn.now.mono);
    }

    let message = message?;
    worker.cx.turn.mark(RarePath::LongMessage);
    let address = shard.map_or(Address::Worker(worker.cx.id), Address::Shard);
    worker.cx.links.accept(address, PeerMessage::decode_long(message)?)
}

/// Records progress of a long transfer with a peer, which extends the shard's request timeouts.
fn note_going_on(worker: &mut WorkerState, shard: Option<ShardId>) {
    let now = worker.cx.turn.now.mono;
    if let Some(local) = shard.and_then(|shard| worker.replicas.shards.get(shard)) {
        worker.router.on_progress(local.id, now);
    }
}

/// Records that a turn has taken long, and that the runtime has told the peers. That is no sign of a
/// slow node, nor of silent peers.
pub(crate) fn note_long_turn(worker: &mut WorkerState, now: Time) {
    worker.cx.links.note_long_work(now.mono);
    for local in worker.replicas.shards.iter_mut() {
        local.log.skip_to(now.mono);
        if local.replica.is_some() {
            worker.router.on_progress(local.id, now.mono);
        }
    }
}

/// Records a peer's details. All workers get them, since any of them may redirect to it.
pub(crate) fn on_about(worker: &mut WorkerState, from: NodeId, about: PeerAbout) {
    let process = about.process;
    note_about(worker, from, about);
    feed::on_process(worker, from, &process);
}

pub(crate) fn note_about(worker: &mut WorkerState, node: NodeId, about: PeerAbout) {
    if node == worker.cx.links.node {
        worker.cx.links.rank = Some(about.process.rank);
    }
    if let Some(time) = about.agreed_time {
        super::clocks::on_agreed_time(worker, node, time);
    }
    worker.cx.links.on_about(node, about);
    quorate_node_admin::commands::sentinel::announce(worker);
}
