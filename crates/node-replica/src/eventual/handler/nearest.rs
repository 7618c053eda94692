//! Finds the nearest replica, and tells other nodes what the local one has seen.

use crate::eventual::handler::{EventualView, Replicator};
use crate::eventual::nearest::{Place, Target};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::SpaceKind;
use quorate_cluster::replica_sets::{EventualState, Listed};
use quorate_data::eventual::VersionVector;
use quorate_protocol::peer::eventual::EventualMessage;

impl EventualView<'_> {
    /// Returns the route to a replica, if it accepts requests.
    fn way_to(&self, shard: ShardId, (id, node): Place) -> Option<Target> {
        if node == self.links.node {
            let is_it = self.shards.local_replica(shard).is_some_and(|own| own.id == id);
            return (is_it && self.shards.is_open(shard) && !self.stopping).then_some(Target::Here);
        }
        self.shards.eventual(shard)?.copies.get(id).filter(|listed| listed.state.writes())?;
        self.links.session(node).map(|link| Target::Peer { node, link })
    }

    /// Returns the route to the currently chosen replica, if it is reachable.
    pub fn current_replica_route(&self, shard: ShardId) -> Option<Target> {
        self.way_to(shard, self.shards.eventual(shard)?.nearest.current?)
    }

    /// Returns the nearest replica that accepts requests.
    pub fn best_replica(&self, shard: ShardId) -> Option<Place> {
        let eventual = self.shards.eventual(shard).filter(|_| self.topology.is_dynamic())?;
        let place = |copy: &Listed| (copy.name.id, copy.node);
        let rank = |copy: &&Listed| {
            (
                eventual.nearest.avoids(copy.node, self.turn.now.mono),
                copy.state != EventualState::Serving,
                self.topology.distance(copy.node),
                Some(place(copy)) != eventual.nearest.current,
            )
        };
        let reachable =
            eventual.copies.members().filter(|it| self.way_to(shard, place(it)).is_some());
        reachable.min_by_key(rank).map(place)
    }
}

impl Replicator<'_> {
    /// Sends a gateway the version vector that the following replies may expose, if it has changed.
    pub fn send_seen(&mut self, shard: ShardId, node: NodeId, link: u64) {
        let Some(own) = self.shards.local_replica_mut(shard) else { return };
        let announced = (link, own.durable_index);
        if own.announced.insert(node, announced) != Some(announced) {
            let seen = own.durable.clone();
            self.links.post_to_replica(node, shard, EventualMessage::Seen(seen));
        }
    }

    pub fn on_await(&mut self, from: NodeId, shard: ShardId, floor: VersionVector) {
        if let Some(own) = self.shards.local_replica_mut(shard) {
            own.awaited.insert(from, floor);
        }
    }

    /// Replies to the gateways whose awaited version vectors are now durable.
    pub(crate) fn answer_awaited(&mut self, shard: ShardId) {
        let Some(own) = self.shards.local_replica_mut(shard).filter(|own| !own.awaited.is_empty())
        else {
            return;
        };
        let seen = own.durable.clone();
        let ready: Vec<_> = own.awaited.extract_if(.., |_, floor| seen.covers(floor)).collect();
        for (node, _) in ready {
            self.links.post_to_replica(node, shard, EventualMessage::Seen(seen.clone()));
        }
    }
}

impl EventualView<'_> {
    /// Whether a replica of this shard may be behind. A shard that is over cannot be: its keys
    /// migrated only after all replicas had every write.
    pub fn may_lack(&self, shard: ShardId) -> bool {
        self.topology.cluster_map().is_some_and(|map| shard >= map.next_shard())
            || self.topology.kind(shard) == SpaceKind::Eventual
    }
}
