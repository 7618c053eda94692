//! Removes the shards that were merged away or whose space was dropped.

use crate::host::ControlHost;
use quorate_base::{Millis, ShardId};
use quorate_node_context::stack::Stack;
use quorate_node_executor::handlers::migrator;
use quorate_node_replica::hosting::lifecycle::{hosting, leave};
use quorate_node_replica::replication::replica::Phase;

/// Removes the replica of a shard that is over, and later forgets the shard.
pub(crate) fn end_if_over(worker: &mut Stack<impl ControlHost>, shard: ShardId) {
    /// How long gateways may still ask for the outcome of their requests.
    const LINGER_MS: Millis = 15 * 60 * 1_000;
    let Some(map) = worker.cx.topology.cluster_map() else { return };
    let (in_use, now) = (map.is_in_use(shard), worker.cx.turn.now.mono);
    let is_lost = !in_use && migrator(worker).has_lost_its_members(shard);
    let replica = worker.replicas.shards.replica(shard);
    if in_use || !matches!(replica.phase, Phase::Serving | Phase::Absent) {
        worker.control.shards[shard].over_since = None;
    } else if replica.is_here() && is_lost {
        // The shard can never elect a leader, and its uncommitted entries would block journal
        // trimming.
        leave(worker, shard);
    } else if now < *worker.control.shards[shard].over_since.get_or_insert(now) + LINGER_MS {
        // A gateway may still ask for an outcome.
    } else if replica.is_here() {
        leave(worker, shard);
    } else {
        let has_requests = worker.router.has_requests(shard);
        if hosting(worker).forget_shard(shard, has_requests) {
            worker.executor.forget_shard(shard);
            worker.router.forget_shard(shard);
            worker.control.reported.reset(shard);
            worker.control.shards.reset(shard);
        }
    }
}
