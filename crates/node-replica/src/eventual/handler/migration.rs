//! Migration from or to an eventual shard follows the protocol of strong shards
//! (`node-executor/src/migration/source.rs`). The primary acts as the leader, and its entries count as committed once
//! *every* replica has them:
//!
//! - A seal is an ordinary batch, and a replica that has merged it stops serving the sealed keys.
//!   So once the seal is stable, the primary has every write to them, and their values are final.
//! - The target's replicas receive the keys as batches of their primary, before the batch that
//!   opens them.
//!
//! Nothing is sealed or accepted while either shard has a retired replica: its late writes would
//! refer to keys that have moved, or be older than the migrated values. Any change to a replica set
//! restarts the attempt.
//!
//! If a replica is partitioned just as keys are sealed, the primary lifts the seal after
//! [`SEAL_MS_MAX`], which is safe because it has not opened them at the target. Only a replica that
//! has merged the seal but not its removal blocks these keys, until it hears from the others.

use crate::eventual::delivery::PieceSender;
use crate::eventual::handler::{EventualView, Replicator};
use quorate_base::mutation::{EventualBug, Mutation, active};
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::replica_sets::ReplicaSet;
use quorate_cluster::undo::CancelStage;
use quorate_data::Keyspace;
use quorate_data::db::migration::first_unmergeable;
use quorate_data::keyspace::slot_ownership::Role;
use quorate_data::place::Migration;
use quorate_protocol::event::Effect;
use quorate_protocol::peer::delivery::{Delivery, Piece};
use quorate_protocol::peer::eventual::EventualMessage;
use quorate_protocol::replies;

/// The interval between log lines about a stalled migration.
const REPEAT_MS: Millis = 60_000;

pub const NOT_NOW: &str = "TRYAGAIN the replicas of this shard cannot accept keys now";

impl EventualView<'_> {
    /// Whether the entry at `index` is final: committed and, in an eventual shard, stable.
    pub fn is_agreed(&self, shard: ShardId, index: Index) -> bool {
        let is_stable = || {
            let merged = self.shards.db.get(shard).and_then(Keyspace::eventual);
            merged.is_none_or(|merged| merged.is_stable(index))
        };
        index <= self.shards.commits[shard]
            && (is_stable() || active(Mutation::Eventual(EventualBug::SealAlone)))
    }

    /// Whether all eventual replicas of source and target are reachable, and none is retired.
    pub fn are_replicas_ready(&self, migration: &Migration) -> bool {
        let Some(map) = self.topology.cluster_map() else { return true };
        let is_here = |node| node == self.links.node || self.links.is_up(node);
        let are_here = |copies: &ReplicaSet| {
            !copies.all.is_empty()
                && !copies.has_retired()
                && copies.all.iter().all(|it| is_here(it.node))
        };
        [migration.from, migration.to]
            .iter()
            .filter_map(|shard| map.copies.get(shard))
            .all(are_here)
            && (self.shards.eventual(migration.from).is_none() || self.is_at_rest(migration.from))
    }

    /// Whether the roster is current and the shard has no retired replica.
    pub fn is_at_rest(&self, shard: ShardId) -> bool {
        let epoch = self.shards.merged(shard).roster().epoch();
        self.shards
            .eventual(shard)
            .is_some_and(|it| it.copies.epoch == epoch && !it.copies.has_retired())
    }
}

impl Replicator<'_> {
    /// Whether to accept a piece. Unless the migration may be cancelled, `Begin` is always accepted,
    /// because its reply shows the source whether its keys are already served here.
    pub fn admits(&mut self, shard: ShardId, delivery: &Delivery) -> bool {
        if self.may_be_cancelled(shard, delivery.id) {
            return false;
        }
        let attempt = (delivery.attempt, self.shards.merged(shard).roster().epoch());
        let (now, is_at_rest) = (self.turn.now.mono, self.eventual_view().is_at_rest(shard));
        let share = self.shards.db.shard(shard).ownership().share(delivery.id);
        let is_opened = share.is_some_and(|share| share.role == Role::Opened);
        let deliveries = &mut self.shards.eventual_mut(shard).deliveries;
        let (Piece::Keys(items) | Piece::Open { items, .. }) = &delivery.piece else {
            deliveries.attempts.remove(&delivery.from);
            deliveries.attempts.extend(is_at_rest.then_some((delivery.from, attempt)));
            return true;
        };
        let Some((key, what)) = first_unmergeable(items) else {
            return deliveries.attempts.get(&delivery.from) == Some(&attempt) || is_opened;
        };
        if now >= deliveries.warns_at {
            deliveries.warns_at = now + REPEAT_MS;
            self.turn.effects.push(Effect::Notice(format!(
                "keys cannot migrate to shard {shard}, which belongs to an eventual space: {}",
                what.describe(key)
            )));
        }
        false
    }

    /// Whether the source has stopped a migration to this shard, or the map is too old to tell. A
    /// deposed leader of the source may still send pieces.
    fn may_be_cancelled(&mut self, shard: ShardId, id: u64) -> bool {
        let ownership = self.shards.db.shard(shard).ownership();
        ownership.share(id).is_some_and(|share| share.role == Role::Left)
            || self.topology.cluster_map().is_some_and(|map| {
                map.version < ownership.floor
                    || map.cancelling.get(&id).is_some_and(|it| *it != CancelStage::StoppingSource)
            })
    }

    /// Makes sure that a shard's latest entry becomes [agreed](EventualView::is_agreed). In an idle
    /// eventual shard it may be a batch that no replica has a reason to acknowledge.
    pub fn request_agreement(&mut self, shard: ShardId) {
        if self.shards.eventual(shard).is_some() {
            self.make_batch(shard, Keyspace::request_statements);
        }
    }

    /// Acknowledges the pieces that all replicas have.
    pub(crate) fn release_deliveries(&mut self, shard: ShardId) {
        let mut deliveries = std::mem::take(&mut self.shards.eventual_mut(shard).deliveries);
        let free = deliveries.release(|index| self.eventual_view().is_agreed(shard, index));
        self.shards.eventual_mut(shard).deliveries = deliveries;
        free.into_iter()
            .for_each(|(piece_sender, reply)| self.answer_piece_sender(shard, piece_sender, reply));
    }

    pub(crate) fn give_up_deliveries(&mut self, shard: ShardId) {
        let eventual = self.shards.replica(shard).eventual.as_mut().expect("the shard is eventual");
        let lost = eventual.deliveries.give_up(self.turn.now.mono, |node| self.links.session(node));
        lost.into_iter()
            .for_each(|it| self.answer_piece_sender(shard, it, replies::error(NOT_NOW)));
    }

    pub(crate) fn fail_held_deliveries(&mut self, shard: ShardId) {
        let lost = self.shards.eventual_mut(shard).deliveries.drop_held();
        lost.into_iter()
            .for_each(|it| self.answer_piece_sender(shard, it, replies::error(NOT_NOW)));
    }

    pub fn answer_piece_sender(
        &mut self,
        shard: ShardId,
        piece_sender: PieceSender,
        reply: Vec<u8>,
    ) {
        match piece_sender {
            PieceSender::Here(origin) => self.turn.replies.push((origin, reply)),
            PieceSender::Peer { node, link, ticket } if self.links.session(node) == Some(link) => {
                self.links.post_to_replica(
                    node,
                    shard,
                    EventualMessage::Delivered { ticket, reply },
                );
            }
            PieceSender::Peer { .. } => {}
        }
    }
}

/// How long keys stay sealed while a replica has not acknowledged the seal.
/// At the bound: they are served again, and the migration restarts.
pub const SEAL_MS_MAX: Millis = 2_000;
