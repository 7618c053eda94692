//! Shards that begin while the cluster runs.
//!
//! The cluster map names for each the node that founds it, as its only replica; further ones follow
//! as for any shard that has too few. It must be founded once: a second one would be empty, and
//! some nodes would take it for the first.
//!
//! ```text
//!  founder                                   meta group
//!   │ may I?                                    │ yes, while the map says so
//!   ├──────────────────────────────────────────▶│
//!   │ an empty table, a log with one voter      │
//!   │ founded                                   │ the map does not say so any more
//!   ├──────────────────────────────────────────▶│
//! ```
//!
//! The founder says so, and serves, only when its journal has the beginning of the log: otherwise a
//! crash could leave a shard that all take for founded, and that nobody has.
//!
//! Nobody is added to its members before that, so when it has moved away the map that the meta
//! group has does not name a founder. A founder asks anew after each start, because the map on its
//! own disk may be an old one, and asks once at a time, so no late answer is taken for a new one.
//! If it is gone for long the shard gets another id and another founder (`cluster/layout.rs`).

use crate::cluster::Change;
use crate::membership::Membership;
use crate::protocol::parts::number_of;
use crate::protocol::peer::message::Body;
use crate::protocol::request::InternalRequest;
use crate::replication::replica::Phase;
use crate::worker::Worker;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_log::ReplicaName;

/// Who has not founded a shard within this time, and is out of reach, is not waited for.
const FOUNDER_GONE_MS: Millis = 5_000;

impl Worker {
    /// From time to time: founds a shard at home here that this node is to found.
    pub(crate) fn tick_founding(&mut self, shard: ShardId) {
        let node = self.links.node;
        let Some(map) = self.topology.cluster_map() else { return };
        if map.founders.get(&shard) != Some(&node) {
            return;
        }
        if self.shards.may_execute(shard) {
            return self.tell_meta(Change::Founded(shard, node));
        }
        let replica = self.shards.replica(shard);
        if matches!(replica.phase, Phase::Absent) && !replica.dropping && !replica.moves.asks {
            replica.moves.asks = true;
            if let Some(meta) = self.shards.db.map().meta() {
                let body = Body::Change(Box::new(Change::MayFound(shard, node)));
                self.send_internal_request(meta, InternalRequest::MayFound(shard), body);
            }
        }
    }

    /// At the meta group's leader: shards whose founders are gone are founded elsewhere.
    pub(crate) fn replace_founders(&mut self) {
        let now = self.turn.now.mono;
        let Some(dynamic) = &self.cluster.dynamic else { return };
        let (map, moving) = (self.topology.dynamic_map(), &dynamic.moving);
        let is_gone = |node: &NodeId| {
            !map.nodes.contains_key(node)
                || moving.gone.get(node).is_some_and(|since| now >= since + FOUNDER_GONE_MS)
        };
        let may = |shard: ShardId| -> Vec<NodeId> {
            let regions = map.space_of(shard).map_or(&[][..], |space| &space.regions);
            map.nodes_in(regions).filter(|node| !is_gone(node)).collect()
        };
        let waiting = map.founders.iter().filter(|(_, node)| is_gone(node));
        let mut waiting = waiting.map(|(&shard, _)| (shard, may(shard)));
        let Some((shard, may)) = waiting.find(|(_, may)| !may.is_empty()) else { return };
        let node = may[self.turn.prng.below(may.len() as u64) as usize];
        self.turn.mark(RarePath::FounderReplaced);
        self.tell_meta(Change::FoundElsewhere(shard, node));
    }
}

impl Membership<'_> {
    pub(crate) fn on_may_found(&mut self, shard: ShardId, reply: &[u8]) {
        let replica = self.shards.replica(shard);
        replica.moves.asks = false;
        let is_free = matches!(replica.phase, Phase::Absent) && !replica.dropping;
        if let Some(copy) = number_of(reply).and_then(|id| id.try_into().ok()).filter(|_| is_free) {
            self.turn.mark(RarePath::ShardFounded);
            self.found_shard(shard, (copy > 0).then_some(ReplicaName::founder(copy)));
        }
    }
}
