//! Event handlers for eventual shards (`crate::eventual`).

mod cache;
mod hosting;
mod memory;
mod migration;
mod nearest;
mod refusals;
mod report;
mod scrub;
mod sessions;
mod streams;
mod tokens;

pub(crate) use refusals::{ACROSS_SHARDS, SpaceRules};
pub(crate) use report::CONFLICTS;

use crate::disk::Disk;
use crate::eventual::scrub::Question;
use crate::journal::Journal;
use crate::links::Links;
use crate::maintenance::eviction::SpaceSizes;
use crate::notify::events::Events;
use crate::shards::Shards;
use crate::topology::Topology;
use crate::turn::Turn;
use crate::worker::Worker;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_cluster::config::Config;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::peer::message::PeerMessage;

impl Worker {
    /// Applies the current space settings and replica sets to the eventual shards.
    pub(crate) fn follow_replica_sets(&mut self) {
        self.topology.has_eventual =
            self.config.spaces.iter().any(|space| space.kind == SpaceKind::Eventual);
        let Some(map) = self.topology.shared_map() else {
            return;
        };
        for local in self.shards.logs.iter_mut() {
            let (listed, Some(replica)) = (map.copies.get(&local.id), &mut local.replica) else {
                continue;
            };
            if listed.is_some() || local.log.copy().is_some() {
                let eventual = replica.eventual.get_or_insert_default();
                listed.inspect(|listed| eventual.copies.clone_from(listed));
            }
        }
        for shard in self.shards.ids() {
            if self.shards.eventual(shard).is_some() {
                self.replicator().start_local_replica(shard);
                self.migrator().hurry(shard);
            }
        }
    }

    /// Runs a shard's periodic work. Also called when its replica set or the links change.
    pub(crate) fn tick_eventual(&mut self, shard: ShardId) {
        if self.shards.eventual(shard).is_none() {
            return;
        }
        self.tick_local_replica(shard);
        if self.shards.local_replica(shard).is_some() {
            self.replicator().follow_peers(shard);
            self.merge_waiting(shard);
            self.replicator().make_statement(shard, true);
            self.compact_changes(shard);
            self.watch_peers(shard);
            self.scrub(shard);
            self.compare(shard);
            self.replicator().tick_cache(shard);
        }
        if let Some((from, epoch, batches)) =
            self.shards.local_replica_mut(shard).and_then(|own| own.waiting_offer.take())
        {
            self.on_offer(from, shard, epoch, &batches);
        }
        for (sender, piece) in
            std::mem::take(&mut self.shards.eventual_mut(shard).deliveries.loading).into_values()
        {
            self.take_as_primary(shard, sender, piece);
        }
        self.replicator().give_up_deliveries(shard);
        self.steer(shard, true);
        self.shards.mark_ready(shard);
    }

    /// Runs after the log of an eventual shard has been drained.
    pub(crate) fn check_eventual_shard(&mut self, shard: ShardId) {
        self.send_batches(shard);
        self.replicator().release_deliveries(shard);
        self.resume_switching(shard);
    }

    /// Handles a peer's message for an eventual shard.
    pub(crate) fn on_eventual_message(
        &mut self,
        from: NodeId,
        shard: ShardId,
        message: EventualMessage,
    ) {
        if self.shards.eventual(shard).is_none() {
            // This node does not have the map yet. A sender that needs a reply retries.
            return;
        }
        match message {
            EventualMessage::Subscribe { copy, round, hears, seen } => {
                if let Some(peer) = self.shards.peer_mut(shard, from, copy) {
                    peer.on_subscribe(round, hears, &seen);
                }
                self.replicator().follow_peers(shard);
            }
            EventualMessage::Batches { copy, round, is_all, batches } => {
                self.replicator().before_batches(shard, copy);
                if let Some(peer) = self.shards.peer_mut(shard, from, copy) {
                    peer.inflow.on_batches(round, is_all, batches);
                    self.merge_waiting(shard);
                }
            }
            EventualMessage::Has { copy, round, bytes, seen } => {
                if let Some(peer) = self.shards.peer_mut(shard, from, copy) {
                    peer.on_has(round, bytes, &seen);
                }
            }
            EventualMessage::Offer { epoch, batches } => {
                self.on_offer(from, shard, epoch, &batches);
            }
            EventualMessage::Taken { adopts, seen } => {
                self.on_offer_answered(from, shard, adopts, &seen);
            }
            EventualMessage::Await(floor) => self.replicator().on_await(from, shard, floor),
            EventualMessage::Seen(seen) => {
                self.shards.eventual_mut(shard).nearest.on_seen(from, &seen);
            }
            EventualMessage::Deliver { ticket, delivery } => {
                self.on_peer_delivery(from, shard, ticket, delivery);
            }
            EventualMessage::Delivered { ticket, reply } => {
                let origin = self.shards.eventual_mut(shard).deliveries.on_answer(ticket);
                self.turn.replies.extend(origin.map(|origin| (origin, reply)));
            }
            EventualMessage::Cache(report) => self.on_cache_report(shard, *report),
            EventualMessage::Compare { copy, check, digests } => {
                self.on_compare(shard, (copy, check, Question::Keys(digests)));
            }
            EventualMessage::CompareElements { copy, check, digest } => {
                self.on_compare(shard, (copy, check, Question::Elements(digest)));
            }
            EventualMessage::Compared { copy, check, same } => {
                if let Some(own) = self.shards.local_replica_mut(shard) {
                    own.scrub.on_verdict(copy, check, same);
                }
            }
        }
        self.shards.mark_ready(shard);
    }
}

impl Links {
    fn post_to_replica(&mut self, to: NodeId, shard: ShardId, message: EventualMessage) {
        self.post_in_order(to, Address::Shard(shard), PeerMessage::Eventual(message));
    }
}

/// Answers questions about the replicas of eventual shards, without changing them.
pub(crate) struct EventualView<'a> {
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) journal: &'a Journal,
    pub(crate) turn: &'a Turn,
    pub(crate) shards: &'a Shards,
    pub(crate) links: &'a Links,
}

/// Exchanges batches, acknowledgements and reports with the other replicas of eventual shards.
pub(crate) struct Replicator<'a> {
    pub(crate) stopping: bool,
    pub(crate) config: &'a Config,
    pub(crate) topology: &'a Topology,
    pub(crate) disk: &'a Disk,
    pub(crate) journal: &'a Journal,
    pub(crate) turn: &'a mut Turn,
    pub(crate) shards: &'a mut Shards,
    pub(crate) links: &'a mut Links,
    pub(crate) sizes: &'a mut SpaceSizes,
    pub(crate) events: &'a mut Events,
}
