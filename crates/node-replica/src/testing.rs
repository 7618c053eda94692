//! The recording host of this layer, and the steps that drive a log, for the tests of all layers.

use crate::eventual::delivery::PieceSender;
use crate::host::ReplicaHost;
use crate::log_outputs::{drain, on_persisted, propose_touched, submit_replicas, tick_next};
use crate::replicas::{Replicas, ShardStart};
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::Change;
use quorate_cluster::config::{Cluster, Durability};
use quorate_data::Keyspace;
use quorate_data::table::NoTable;
use quorate_log::Restored;
use quorate_node_context::command::Commands;
use quorate_node_context::context::Context;
use quorate_node_context::record_calls;
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::{Recorder, config};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::Time;
use quorate_protocol::peer::delivery::Delivery;
use std::sync::Arc;

impl<E, Ro, C, S> ReplicaHost for Recorder<Replicas, E, Ro, C, S> {
    record_calls! {
        questions {
            shard_deadline(ShardId) -> Option<Millis> = None;
            has_requests(ShardId) -> bool = false;
            has_reads_up_to(ShardId, Index) -> bool = false;
        }
        events {
            submit_change(Change);
            on_drained(ShardId);
            on_committed(ShardId);
            on_applied(ShardId);
            on_shard_idle(ShardId);
            on_keys_changed(ShardId);
            on_leader_known(ShardId);
            on_route_changed(ShardId);
            on_leadership_lost(ShardId);
            on_stopped_serving(ShardId);
            on_members_changed(ShardId);
            on_work_left(ShardId);
            on_maintenance_interval();
            on_replicas_changed(ShardId, bool);
            on_replica_advanced(ShardId);
            on_epoch_changed(ShardId);
            on_ownership_changed(ShardId);
            on_piece_due(ShardId, PieceSender, Box<Delivery>);
        }
    }
}

/// Returns the lowest two layers of a node's only worker, with empty replicas of `shards`.
///
/// # Panics
///
/// If the cluster's configuration is invalid.
pub fn start(
    cluster: Option<Cluster>,
    shards: &[ShardId],
    commands: Arc<Commands>,
) -> (Context, Replicas) {
    let mut config = config(1, 1, Durability::Sync);
    if let Some(map) = cluster.as_ref().and_then(|cluster| cluster.map.as_ref()) {
        (config.map, config.spaces) = (map.places(), map.space_settings());
    }
    config.cluster = cluster;
    let start = |&shard: &ShardId| ShardStart {
        keyspace: Box::new(Keyspace::new(shard, config.map.seed(), Box::new(NoTable))),
        log: config.open_log(shard, Restored::default(), 1).expect("an empty log opens"),
        durability: Durability::Sync,
    };
    let starts = shards.iter().map(start).collect();
    let mut cx = Context::new(0, Arc::new(config), commands, 1);
    let (mut replicas, writes) = Replicas::recover(&mut cx, starts).expect("nothing is replayed");
    writes.into_iter().for_each(|write| replicas.start(&mut cx, write));
    (cx, replicas)
}

/// Returns the table of the data commands.
pub fn data_commands() -> Arc<Commands> {
    Arc::new(Commands::new(&Vec::from_iter(quorate_data::commands::FAMILIES), &[]))
}

/// Completes the frames that the journal has been given.
pub fn sync(worker: &mut Stack<impl ReplicaHost>) {
    let is_frame = |effect: &mut Effect| matches!(effect, Effect::Persist(_));
    for effect in Vec::from_iter(worker.cx.turn.effects.extract_if(.., is_frame)) {
        if let Effect::Persist(frame) = effect {
            on_persisted(worker, frame.ticket);
        }
    }
}

/// Proposes the changes of a turn in a cluster, and gives them to the journal.
pub fn end_turn(worker: &mut Stack<impl ReplicaHost>) {
    propose_touched(worker);
    worker.replicas.shards.take_ready().into_iter().for_each(|shard| drain(worker, shard));
    submit_replicas(worker);
    worker.cx.turn.number += 1;
}

/// Lets time pass until the only voter of each shard has elected itself.
pub fn elect(worker: &mut Stack<impl ReplicaHost>) {
    for mono in (0..2_000).step_by(100) {
        let now = Time { mono, ..Time::default() };
        worker.cx.turn.check_clocks(now);
        worker.cx.turn.advance(now);
        while tick_next(worker).is_some() {}
        for shard in worker.replicas.shards.ids() {
            worker.replicas.shards.mark_ready(shard);
        }
        end_turn(worker);
        sync(worker);
    }
}
