//! The worker's side of eventual shards (`crate::eventual`): what events mean for their parts.

mod cache;
mod hosting;
mod memory;
mod migration;
mod nearest;
mod refusals;
mod report;
mod scrub;
pub(crate) mod sessions;
mod streams;
mod tokens;

pub(crate) use cache::{is_evictor, reports_size};
pub(crate) use refusals::{ACROSS_SHARDS, splits_transactions};
pub(crate) use report::CONFLICTS;

use crate::cluster::SpaceKind;
use crate::eventual::{EventualShard, LocalReplica};
use crate::protocol::peer::Address;
use crate::protocol::peer::eventual::EventualMessage;
use crate::protocol::peer::message::PeerMessage;
use crate::worker::Worker;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_data::eventual::Eventual;

impl Worker {
    /// What this node has for a shard at home here, if that is an eventual one.
    #[inline]
    pub(crate) fn eventual(&self, shard: ShardId) -> Option<&EventualShard> {
        self.shards.get(shard)?.replica.as_ref()?.eventual.as_deref()
    }

    /// The same for those who know that it is.
    fn eventual_mut(&mut self, shard: ShardId) -> &mut EventualShard {
        self.shards.replica(shard).eventual.as_mut().expect("the shard is an eventual one")
    }

    /// The copy here, if there is one with data.
    fn local_replica(&self, shard: ShardId) -> Option<&LocalReplica> {
        self.eventual(shard)?.own.as_ref()
    }

    fn local_replica_mut(&mut self, shard: ShardId) -> Option<&mut LocalReplica> {
        self.shards.get_mut(shard)?.replica.as_mut()?.eventual.as_mut()?.own.as_mut()
    }

    /// What the data of that copy knows of the others.
    fn merged(&self, shard: ShardId) -> &Eventual {
        let keyspace = self.shards.db.get(shard).expect("log and data stay together");
        keyspace.eventual().expect("the data of a copy knows that it is one")
    }

    /// Whether the cluster map has this shard for an eventual one, whichever worker it is at home with.
    #[inline]
    pub(crate) fn is_eventual(&self, shard: ShardId) -> bool {
        self.has_eventual && self.cluster_map().is_some_and(|map| map.copies.contains_key(&shard))
    }

    fn post_to_replica(&mut self, to: NodeId, shard: ShardId, message: EventualMessage) {
        self.links.post_in_order(to, Address::Shard(shard), PeerMessage::Copies(message));
    }

    /// Goes on with the eventual spaces and their copies as they are known now.
    pub(crate) fn follow_copies(&mut self) {
        self.has_eventual =
            self.config.spaces.iter().any(|space| space.kind == SpaceKind::Eventual);
        let Some(map) = self.cluster.dynamic.as_ref().map(|dynamic| dynamic.map.clone()) else {
            return;
        };
        for slot in self.shards.logs.iter_mut() {
            let (listed, Some(replica)) = (map.copies.get(&slot.id), &mut slot.replica) else {
                continue;
            };
            if listed.is_some() || slot.log.copy().is_some() {
                let eventual = replica.eventual.get_or_insert_default();
                listed.inspect(|listed| eventual.copies.clone_from(listed));
            }
        }
        for shard in self.shards.ids() {
            if self.eventual(shard).is_some() {
                self.begin_own_copy(shard);
                self.hurry(shard);
            }
        }
    }

    /// From time to time, and when copies or links are others: does what is due.
    pub(crate) fn tick_eventual(&mut self, shard: ShardId) {
        if self.eventual(shard).is_none() {
            return;
        }
        self.tick_own_copy(shard);
        if self.local_replica(shard).is_some() {
            self.follow_peers(shard);
            self.merge_waiting(shard);
            self.make_statement(shard, true);
            self.settle_changes(shard);
            self.watch_peers(shard);
            self.scrub(shard);
            cache::tick(self, shard);
        }
        self.give_up_deliveries(shard);
        self.steer(shard, true);
        self.mark_ready(shard);
    }

    /// After the log of an eventual shard was looked at.
    pub(crate) fn check_copy(&mut self, shard: ShardId) {
        self.send_batches(shard);
        self.release_deliveries(shard);
        self.resume_switching(shard);
    }

    /// Another node says something about an eventual shard.
    pub(crate) fn on_copy_message(
        &mut self,
        from: NodeId,
        shard: ShardId,
        message: EventualMessage,
    ) {
        if self.eventual(shard).is_none() {
            // Whoever needs an answer asks again, when this node has the map.
            return;
        }
        match message {
            EventualMessage::Subscribe { copy, round, hears, seen } => {
                if let Some(peer) = self.peer_mut(shard, from, copy) {
                    peer.on_subscribe(round, hears, &seen);
                }
                self.follow_peers(shard);
            }
            EventualMessage::Batches { copy, round, is_all, batches } => {
                cache::before_batches(self, shard, copy);
                if let Some(peer) = self.peer_mut(shard, from, copy) {
                    peer.inflow.on_batches(round, is_all, batches);
                    self.merge_waiting(shard);
                }
            }
            EventualMessage::Has { copy, round, bytes, seen } => {
                if let Some(peer) = self.peer_mut(shard, from, copy) {
                    peer.on_has(round, bytes, &seen);
                }
            }
            EventualMessage::Offer { epoch, batches } => {
                self.on_offer(from, shard, epoch, &batches)
            }
            EventualMessage::Taken { adopts, seen } => {
                self.on_offer_answered(from, shard, adopts, &seen);
            }
            EventualMessage::Await(floor) => self.on_await(from, shard, floor),
            EventualMessage::Seen(seen) => self.eventual_mut(shard).nearest.on_seen(from, &seen),
            EventualMessage::Deliver { ticket, delivery } => {
                self.on_peer_delivery(from, shard, ticket, &delivery);
            }
            EventualMessage::Delivered { ticket, reply } => {
                let origin = self.eventual_mut(shard).courier.on_answer(ticket);
                self.turn.replies.extend(origin.map(|origin| (origin, reply)));
            }
            EventualMessage::Cache(report) => cache::on_report(self, shard, *report),
            EventualMessage::Compare { copy, check, digests } => {
                if let Some(own) = self.local_replica_mut(shard) {
                    own.scrub.asked = Some((copy, check, digests));
                    self.compare(shard);
                }
            }
            EventualMessage::Compared { copy, check, same } => {
                if let Some(own) = self.local_replica_mut(shard) {
                    own.scrub.on_verdict(copy, check, same);
                }
            }
        }
        self.mark_ready(shard);
    }
}
