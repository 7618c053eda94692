//! Creates (*founds*) shards at run time.
//!
//! The cluster map names a founder for each new shard, which creates the first replica; more are
//! added as for any under-replicated shard. A shard must be founded only once: a second instance
//! would be empty, and some nodes would mistake it for the first.
//!
//! ```text
//!  founder                                   meta group
//!   │ may I?                                    │ yes, while the map names it as founder
//!   ├──────────────────────────────────────────▶│
//!   │ an empty table, a log with one voter      │
//!   │ founded                                   │ removes the founder from the map
//!   ├──────────────────────────────────────────▶│
//! ```
//!
//! The founder reports success, and serves, only once the start of the log is in its journal.
//! Otherwise a crash could leave a founded shard without any replica.
//!
//! No member is added before that, so by the time the shard has moved away, the meta group's map
//! names no founder. A founder asks again after each restart, because its stored map may be stale.
//! It has one request outstanding at a time, so a late reply is never mistaken for a new one. If it
//! stays unreachable, the shard gets a new id and a new founder (`cluster/src/layout.rs`).

use crate::host::{ControlHost, HasControl};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_cluster::{Change, Space};
use quorate_log::ReplicaName;
use quorate_node_context::stack::Stack;
use quorate_node_replica::hosting::lifecycle::hosting;
use quorate_node_replica::replication::replica::Phase;
use quorate_node_router::rerouting::{send_internal_request, submit_change};
use quorate_protocol::parts::number_of;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::InternalRequest;

/// A founder that is unreachable for this long is replaced.
const FOUNDER_GONE_MS: Millis = 5_000;

/// Advances the founding of a shard, if this node is its founder.
pub(crate) fn tick_founding(worker: &mut Stack<impl ControlHost>, shard: ShardId) {
    let node = worker.cx.links.node;
    let Some(map) = worker.cx.topology.cluster_map() else { return };
    if map.founders.get(&shard) != Some(&node) {
        return;
    }
    if worker.replicas.shards.may_execute(shard) {
        return submit_change(worker, Change::Founded(shard, node));
    }
    let (replica, life) =
        (worker.replicas.shards.replica(shard), &mut worker.control.shards[shard]);
    if matches!(replica.phase, Phase::Absent) && !replica.dropping && !life.asks_to_found {
        life.asks_to_found = true;
        if let Some(meta) = worker.replicas.shards.db.map().meta() {
            let body = Body::Change(Box::new(Change::MayFound(shard, node)));
            send_internal_request(worker, meta, InternalRequest::MayFound(shard), body);
        }
    }
}

/// On the meta group's leader: replaces one founder that is gone.
pub(crate) fn replace_founders(worker: &mut Stack<impl ControlHost>) {
    let now = worker.cx.turn.now.mono;
    let Some(dynamic) = &worker.control.dynamic else { return };
    let (map, moving) = (worker.cx.topology.dynamic_map(), &dynamic.moving);
    let is_gone = |node: &NodeId| {
        !map.nodes.contains_key(node)
            || moving.gone.get(node).is_some_and(|since| now >= since + FOUNDER_GONE_MS)
    };
    let may = |shard: ShardId| -> Vec<NodeId> {
        let anywhere = Space::default();
        map.founders_for(map.space_of(shard).unwrap_or(&anywhere), |node| !is_gone(node))
    };
    let waiting = map.founders.iter().filter(|(_, node)| is_gone(node));
    let mut waiting = waiting.map(|(&shard, _)| (shard, may(shard)));
    let Some((shard, may)) = waiting.find(|(_, may)| !may.is_empty()) else { return };
    let node = may[worker.cx.turn.prng.below(may.len() as u64) as usize];
    worker.cx.turn.mark(RarePath::FounderReplaced);
    submit_change(worker, Change::FoundElsewhere(shard, node));
}

pub fn on_may_found(worker: &mut Stack<impl HasControl>, shard: ShardId, reply: &[u8]) {
    worker.control.shards[shard].asks_to_found = false;
    let replica = worker.replicas.shards.replica(shard);
    let is_free = matches!(replica.phase, Phase::Absent) && !replica.dropping;
    if let Some(copy) = number_of(reply).and_then(|id| id.try_into().ok()).filter(|_| is_free) {
        worker.cx.turn.mark(RarePath::ShardFounded);
        hosting(worker).found_shard(shard, (copy > 0).then_some(ReplicaName::founder(copy)));
    }
}

/// On the leader of a new database's first shard: declares the database ready once its commits
/// take a majority of the wanted replicas.
pub(crate) fn tick_database(worker: &mut Stack<impl ControlHost>, shard: ShardId) {
    let Some(map) = worker.cx.topology.cluster_map() else { return };
    let Some(space) = map.space_of(shard).filter(|space| space.preparing) else { return };
    let voters = worker.replicas.shards[shard].log.members().voters.len();
    let is_safe = worker.cx.topology.commits_safely(shard, voters);
    if is_safe && map.is_founded(shard) && worker.replicas.shards.is_primary(shard) {
        submit_change(worker, Change::DatabaseReady(space.database()));
    }
}
