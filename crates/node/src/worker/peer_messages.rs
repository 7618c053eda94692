//! Dispatches messages from other nodes, and handles links going up and down.

use super::inquiries;
use crate::links::VERY_LONG_BYTES;
use crate::membership::rollout::worker as rollout;
use crate::replication::replica::LongEntry;
use crate::replication::snapshot::note_queue_progress;
use crate::server_commands::sentinel;
use crate::worker::comparison;
use crate::worker::{Worker, stale_reads};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::LEVEL;
use quorate_cluster::status::PeerAbout;
use quorate_data::watchers::Changes;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{Time, WorkerId, home};
use quorate_protocol::message::{Asker, SizeReport};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::{self, Address, BUSY_MS};

/// How often gateways are notified of a long entry's progress.
const GOES_ON_MS: Millis = 500;

impl Worker {
    pub(crate) fn on_peer_up(&mut self, node: NodeId) {
        if !self.links.on_up(node, self.turn.now.wall) {
            return;
        }
        self.send_marker(node);
        self.introduce(node);
        self.membership().send_map(node);
        self.track_link(node, true);
        self.notifier().announce_listeners_to(node);
        self.send_source(node);
        inquiries::on_peer_up(self, node);
        sentinel::announce(self);
        self.maintenance.sizes.on_peer_up();
        self.scheduler().balance_after(crate::scheduler::leader_balance::CALM_MS);
        let (own, quorum) =
            (self.links.node, self.links.has_quorum() && !self.topology.is_dynamic());
        for shard in self.shards.ids() {
            let Some(local) = self.shards.get_mut(shard) else { continue };
            local.log.link_reset(node);
            // One designated node campaigns immediately if no leader is known.
            let is_first = || {
                crate::scheduler::leader_balance::heir(shard, &self.links.nodes, |_| true)
                    == Some(own)
            };
            if quorum && local.log.leader().is_none() && is_first() {
                local.log.tick(self.turn.latest);
                local.log.campaign();
            }
            self.check_reachability(shard);
            self.membership().announce_leader(shard, node);
            self.shards.mark_ready(shard);
            self.pump_requests(shard);
        }
    }

    pub(crate) fn on_peer_down(&mut self, node: NodeId) {
        if !self.links.on_down(node, self.turn.now.wall) {
            return;
        }
        self.scheduler().balance_after(crate::scheduler::leader_balance::CALM_MS);
        for shard in self.shards.ids() {
            if self.shards.get(shard).is_none() {
                continue;
            }
            self.proposer().propose_one(shard);
            let local = &mut self.shards[shard];
            local.log.link_reset(node);
            local.log.peer_gone(self.turn.latest, node);
            let replica = self.shards.replica(shard);
            replica.break_off_transfer(node);
            replica.rounds.remove(&node);
            self.stop_requests_of(shard, node);
            self.check_reachability(shard);
            self.shards.mark_ready(shard);
            self.pump_requests(shard);
        }
        self.links.forget_removed();
        self.survey_without(node);
        inquiries::on_peer_down(self, node);
        sentinel::announce(self);
        rollout::release_replies(self);
        self.track_link(node, false);
        self.notifier().forget_listeners(node);
        self.maintenance.sizes.on_peer_down(node);
        self.on_follower_gone(node);
    }

    /// Handles this worker's part of another node's message batch.
    pub(crate) fn on_peer(&mut self, from: NodeId, bytes: &[u8]) {
        if self.links.session(from).is_none() {
            return;
        }
        let mut reader = quorate_base::codec::Reader::new(bytes);
        while let Some((address, body)) = peer::next(&mut reader) {
            // Skip malformed messages. The link authenticates the sender of the others.
            let Some(message) = PeerMessage::decode(body) else { continue };
            let Some(message) = self.links.accept(address, message) else { continue };
            match address {
                Address::Shard(shard) => self.on_shard_message(from, shard, message),
                Address::Worker(_) => self.on_worker_message(from, message),
            }
        }
    }

    /// Sends this node's client address, version, free space and feature level to a peer.
    fn introduce(&mut self, node: NodeId) {
        let about = &self.config.about;
        let disk_free_bytes = self.disk.free_bytes;
        if self.id == 0 {
            let about = PeerAbout {
                client_address: about.client_address.clone(),
                version: about.version.clone(),
                disk_free_bytes,
                level: LEVEL,
            };
            self.links.post(node, Address::Worker(0), &PeerMessage::About(about));
        }
    }

    /// Records the free disk space and announces it for placement.
    pub(crate) fn on_disk_free(&mut self, bytes: u64) {
        self.disk.free_bytes = Some(bytes);
        let linked: Vec<NodeId> = self.links.reachable().collect();
        linked.into_iter().for_each(|node| self.introduce(node));
    }

    fn on_worker_message(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Publish { sharded, channel, payload } => {
                self.publish_here(sharded, &channel, &payload, false);
            }
            PeerMessage::Events(events) => self.show_events(&events, true),
            PeerMessage::Listening { worker, listening } => {
                self.notifier().on_listening(from, worker, listening);
            }
            PeerMessage::Track { ticket, worker } => self.notifier().on_track(from, worker, ticket),
            PeerMessage::Tracked { ticket, by, of } => self.on_tracked(from, ticket, by, of),
            PeerMessage::Changed { all, keys } => {
                self.on_changes(Changes { keys, all, ..Changes::default() });
            }
            PeerMessage::UnnamedReads(reads) => self.on_unnamed_reads(reads),
            PeerMessage::ChangedOwn(own) => {
                let node = self.links.node;
                let own = own.into_iter().map(|(client, key)| ((node, client), key)).collect();
                self.on_changes(Changes { own, ..Changes::default() });
            }
            PeerMessage::Subscribers { ticket, worker, query } => {
                self.notifier().answer_survey(from, worker, ticket, &query);
            }
            PeerMessage::Inquiry(message) => inquiries::on_message(self, from, message),
            PeerMessage::Subscribed { ticket, found } => self.on_subscribed(from, ticket, found),
            PeerMessage::AwaitVersion { worker, version } => {
                rollout::on_confirmation_request(self, Asker { node: from, worker, version });
            }
            PeerMessage::KnowsVersion { version, by, of } => {
                if let Some(change) = &mut self.cluster.user_change {
                    change.on_confirmed(from, version, (by, of));
                }
                rollout::on_confirmed(self, from, version, (by, of));
            }
            PeerMessage::Marker(marker) => self.on_backup_marker(marker),
            PeerMessage::RunningScript { worker, workers } => {
                let now = self.turn.now.mono;
                for local in self.shards.iter_mut().filter(|it| home(it.id, workers) == worker) {
                    local.log.wait_for(from, now + BUSY_MS);
                    let gateway = local.replica.as_mut().map(|replica| &mut replica.gateway);
                    gateway
                        .filter(|it| it.is_aimed_at(from))
                        .into_iter()
                        .for_each(|it| it.goes_on(now));
                }
            }
            PeerMessage::About(about) => self.on_about(from, about),
            PeerMessage::Source(facts) => self.on_source_of_node(from, &facts),
            PeerMessage::Sizes { worker, sizes } => {
                self.maintainer().on_sizes_of_node(from, worker, SizeReport::BySpace(sizes));
            }
            PeerMessage::ShardSizes { worker, sizes } => {
                self.maintainer().on_sizes_of_node(from, worker, SizeReport::ByShard(sizes));
            }
            PeerMessage::Ping { stamp } => {
                self.links.post(from, Address::Worker(0), &PeerMessage::Pong { stamp });
            }
            PeerMessage::Pong { stamp } => {
                self.turn.effects.push(Effect::RoundTrip { node: from, stamp });
            }
            PeerMessage::Taken { shard } => {
                self.note_going_on(shard);
                note_queue_progress(&mut self.shards, &self.links, from, self.turn.now.mono);
                let leaving_bytes = self.links.on_piece_taken(from);
                self.warn_of_long_work(leaving_bytes);
            }
            PeerMessage::Piece { worker, left, bytes } => {
                if let Some(message) = self.on_piece(from, None, (worker, left), &bytes) {
                    self.on_worker_message(from, message);
                }
            }
            _ => {}
        }
    }

    fn on_shard_message(&mut self, from: NodeId, shard: ShardId, message: PeerMessage) {
        if self.shards.get(shard).is_none() {
            return;
        }
        match message {
            PeerMessage::Log(_) if !self.shards.hosts(shard) => {}
            PeerMessage::Log(bytes) => {
                self.proposer().propose_one(shard);
                self.shards[shard].log.step(self.turn.latest, from, &bytes);
                self.drain(shard);
            }
            PeerMessage::Request(request) => self.on_request_of(from, shard, request),
            PeerMessage::Answer { ticket, reply } => {
                if self.shards.replica(shard).stale.is_active() {
                    self.stale_reader().on_answer(shard, (ticket, &reply), None);
                }
                self.answered(shard, ticket, reply);
            }
            PeerMessage::Stale(message) => stale_reads::on_message(self, from, shard, message),
            PeerMessage::Refused { round, ticket, why } => {
                self.refused(shard, Some(from), round, ticket, why);
            }
            PeerMessage::Cancel { ticket, how } => self.on_cancel(shard, from, ticket, how),
            PeerMessage::Chunk(_) if !self.shards.hosts(shard) => {}
            PeerMessage::Chunk(chunk) => self.on_chunk(from, shard, chunk),
            PeerMessage::Received { transfer, number } => {
                self.on_chunk_received(from, shard, transfer, number);
            }
            PeerMessage::Repair(_) | PeerMessage::Comparison(_) if !self.shards.hosts(shard) => {}
            PeerMessage::Comparison(message) => comparison::on_message(self, from, shard, &message),
            PeerMessage::Repair(message) => self.on_repair_message(from, shard, message),
            PeerMessage::Want => self.on_want(shard, from),
            PeerMessage::Leads { term, index, members } => {
                self.on_leads(from, shard, (term, index), members);
            }
            PeerMessage::Host { index, members } => {
                self.membership().on_host(shard, index, members);
            }
            PeerMessage::Member { here } => self.membership().on_member(from, shard, here),
            PeerMessage::Removed { index } => self.on_removed(shard, index),
            PeerMessage::Map(bytes) => self.on_map(from, &bytes),
            PeerMessage::Report(report) => self.scheduler().on_report(*report),
            PeerMessage::SwapReady(ready) => self.swapping.on_ready(from, ready),
            PeerMessage::Order(order) => self.on_order(order),
            PeerMessage::Claim { reaches } => self.on_claim(from, shard, &reaches),
            PeerMessage::Eventual(message) => self.on_eventual_message(from, shard, message),
            PeerMessage::Busy if self.shards.hosts(shard) => {
                let now = self.turn.now.mono;
                self.shards[shard].log.wait_for(from, now + BUSY_MS);
            }
            PeerMessage::GoesOn => {
                let now = self.turn.now.mono;
                self.shards.gateway(shard).goes_on(now);
            }
            PeerMessage::Piece { worker, left, bytes } => {
                if let Some(message) = self.on_piece(from, Some(shard), (worker, left), &bytes) {
                    self.on_shard_message(from, shard, message);
                }
            }
            PeerMessage::Publish { .. }
            | PeerMessage::Events(_)
            | PeerMessage::Track { .. }
            | PeerMessage::Tracked { .. }
            | PeerMessage::Changed { .. }
            | PeerMessage::ChangedOwn(_)
            | PeerMessage::UnnamedReads(_)
            | PeerMessage::Listening { .. }
            | PeerMessage::Subscribers { .. }
            | PeerMessage::Subscribed { .. }
            | PeerMessage::Inquiry(_)
            | PeerMessage::AwaitVersion { .. }
            | PeerMessage::KnowsVersion { .. }
            | PeerMessage::Sizes { .. }
            | PeerMessage::ShardSizes { .. }
            | PeerMessage::Source(_)
            | PeerMessage::Taken { .. }
            | PeerMessage::Busy
            | PeerMessage::RunningScript { .. }
            | PeerMessage::Marker(_)
            | PeerMessage::About(_)
            | PeerMessage::Ping { .. }
            | PeerMessage::Pong { .. } => {}
        }
    }

    /// Handles a piece of a long message. Returns the message once it is complete.
    fn on_piece(
        &mut self,
        from: NodeId,
        shard: Option<ShardId>,
        sender: (WorkerId, usize),
        bytes: &[u8],
    ) -> Option<PeerMessage> {
        self.note_going_on(shard);
        let (total_bytes, message) = self.links.on_piece(from, shard, sender, bytes)?;
        let local = shard.and_then(|shard| self.shards.get_mut(shard));
        if let Some(replica) = local.and_then(|local| local.replica.as_mut())
            && self.links.is_receiving_chunk(from, sender.0)
        {
            replica.note_chunk_piece(from, self.turn.now.mono);
        }
        self.warn_of_long_work(total_bytes);
        let message = message?;
        self.turn.mark(RarePath::LongMessage);
        let address = shard.map_or(Address::Worker(self.id), Address::Shard);
        self.links.accept(address, PeerMessage::decode_long(message)?)
    }

    /// Records progress of a long transfer with a peer, which extends the shard's request timeouts.
    fn note_going_on(&mut self, shard: Option<ShardId>) {
        let now = self.turn.now.mono;
        let local = shard.and_then(|shard| self.shards.get_mut(shard));
        if let Some(replica) = local.and_then(|local| local.replica.as_mut()) {
            replica.gateway.goes_on(now);
        }
    }

    /// Reports the progress of a long entry to the shard's gateways.
    pub(crate) fn report_long_entry(&mut self, shard: ShardId) {
        let log = &self.shards[shard].log;
        let Some(index) = log.long_entry() else { return };
        let (now, leads) = (self.turn.now.mono, log.is_leader());
        let progress = &mut self.shards.replica(shard).long_entry;
        if index == progress.index {
            // No progress, perhaps because of a hung disk: let the timeouts run.
            return;
        }
        let is_due = now >= progress.at + GOES_ON_MS;
        if is_due {
            *progress = LongEntry { index, at: now };
        }
        self.warn_of_long_work(VERY_LONG_BYTES + 1);
        if !is_due || !leads {
            return;
        }
        let replica = self.shards.replica(shard);
        replica.gateway.goes_on(now);
        for &node in replica.rounds.keys() {
            self.links.post(node, Address::Shard(shard), &PeerMessage::GoesOn);
        }
    }

    /// Records that scripts have taken long, and that the runtime has told the peers. That is no sign of a
    /// slow node, nor of silent peers.
    pub fn note_long_scripts(&mut self, now: Time) {
        self.links.note_long_work(now.mono);
        for local in self.shards.iter_mut() {
            local.log.skip_to(now.mono);
            local.replica.iter_mut().for_each(|replica| replica.gateway.goes_on(now.mono));
        }
    }

    /// Warns peers if processing `bytes` of input may stall this worker.
    pub(crate) fn warn_of_long_work(&mut self, bytes: usize) {
        let led = self.shards.iter().filter(|local| local.log.is_leader());
        let led = led.map(|local| Address::Shard(local.id));
        self.links.warn_of_long_work(self.turn.now.mono, bytes, led);
    }
}
