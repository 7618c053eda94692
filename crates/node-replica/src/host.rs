//! What the replica layer tells the layers above it, and the little that it asks them.

use crate::eventual::delivery::PieceSender;
use crate::replicas::Replicas;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::Change;
use quorate_node_context::stack::{Layers, Stack};
use quorate_protocol::peer::delivery::Delivery;

/// Gives a function the context and the replicas. Such a function never calls upward, so no other layer
/// changes them while it runs.
pub trait HasReplicas: Layers<Replicas = Replicas> {}

impl<L: Layers<Replicas = Replicas>> HasReplicas for L {}

/// The layers above the replicas. A call may execute commands, and so re-enter this layer.
pub trait ReplicaHost: HasReplicas {
    /// Returns when the requests for a shard, or those that wait at it, next need a tick.
    fn shard_deadline(worker: &Stack<Self>, shard: ShardId) -> Option<Millis>;

    /// Whether this node has unanswered requests for the shard.
    fn has_requests(worker: &Stack<Self>, shard: ShardId) -> bool;

    /// Whether a bounded read has waited for the entries up to `applied`.
    fn has_reads_up_to(worker: &Stack<Self>, shard: ShardId, applied: Index) -> bool;

    /// Submits a change to the meta group, and ignores the reply.
    fn submit_change(worker: &mut Stack<Self>, change: Change);

    /// A replicated log has no more outputs. Its commit index may have advanced.
    fn on_drained(worker: &mut Stack<Self>, shard: ShardId);

    /// A standalone shard's commit index may have advanced.
    fn on_committed(worker: &mut Stack<Self>, shard: ShardId);

    /// The shard's data has the effects of its committed entries.
    fn on_applied(worker: &mut Stack<Self>, shard: ShardId);

    /// A standalone shard has proposed or persisted its changes, so it may be lent.
    fn on_shard_idle(worker: &mut Stack<Self>, shard: ShardId);

    /// Expiry, eviction or a merge has changed keys.
    fn on_keys_changed(worker: &mut Stack<Self>, shard: ShardId);

    /// The shard's leader may have changed.
    fn on_leader_known(worker: &mut Stack<Self>, shard: ShardId);

    /// Requests for the shard may have a new destination.
    fn on_route_changed(worker: &mut Stack<Self>, shard: ShardId);

    /// The local replica has stepped down. Its uncommitted entries are still in memory.
    fn on_leadership_lost(worker: &mut Stack<Self>, shard: ShardId);

    /// The local replica executes no more commands, for another reason than an election.
    fn on_stopped_serving(worker: &mut Stack<Self>, shard: ShardId);

    /// The members of a shard that is led here have changed.
    fn on_members_changed(worker: &mut Stack<Self>, shard: ShardId);

    /// The shard should get its periodic work at once.
    fn on_work_left(worker: &mut Stack<Self>, shard: ShardId);

    /// The interval of the periodic maintenance has passed.
    fn on_maintenance_interval(worker: &mut Stack<Self>);

    /// Other replicas of an eventual shard may be reachable. `is_tick` is set for the periodic check.
    fn on_replicas_changed(worker: &mut Stack<Self>, shard: ShardId, is_tick: bool);

    /// A replica of an eventual shard may have merged more batches.
    fn on_replica_advanced(worker: &mut Stack<Self>, shard: ShardId);

    /// An eventual shard's replica set has a new epoch.
    fn on_epoch_changed(worker: &mut Stack<Self>, shard: ShardId);

    /// A merge has changed which slots an eventual shard owns.
    fn on_ownership_changed(worker: &mut Stack<Self>, shard: ShardId);

    /// A piece of a migration, which has waited for data from the disk, should be tried again.
    fn on_piece_due(
        worker: &mut Stack<Self>,
        shard: ShardId,
        sender: PieceSender,
        piece: Box<Delivery>,
    );
}
