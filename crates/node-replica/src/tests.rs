//! The layer alone, below a host that records what it is told.

use crate::eventual::delivery::PieceSender;
use crate::handlers::proposer;
use crate::host::ReplicaHost;
use crate::log_outputs::{drain, on_persisted, propose_touched, submit_replicas, tick_next};
use crate::replicas::{Replicas, ShardStart};
use crate::standalone::propose_changes;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::Change;
use quorate_cluster::config::{Cluster, Durability};
use quorate_data::table::NoTable;
use quorate_data::{Expiry, Keyspace};
use quorate_log::Restored;
use quorate_node_context::command::Commands;
use quorate_node_context::context::Context;
use quorate_node_context::stack::{Layers, Stack};
use quorate_node_context::testing::config;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::Time;
use quorate_protocol::peer::delivery::Delivery;
use std::sync::Arc;

struct Recorder;

impl Layers for Recorder {
    type Replicas = Replicas;
    /// The names of the events so far.
    type Executor = Vec<&'static str>;
    type Router = ();
    type Control = ();
    type Sessions = ();
    type Admin = ();
}

impl ReplicaHost for Recorder {
    fn shard_deadline(_: &Stack<Self>, _: ShardId) -> Option<Millis> {
        None
    }

    fn has_requests(_: &Stack<Self>, _: ShardId) -> bool {
        false
    }

    fn has_reads_up_to(_: &Stack<Self>, _: ShardId, _: Index) -> bool {
        false
    }

    fn submit_change(_: &mut Stack<Self>, _: Change) {}

    fn on_drained(worker: &mut Stack<Self>, _: ShardId) {
        worker.executor.push("drained");
    }

    fn on_committed(worker: &mut Stack<Self>, _: ShardId) {
        worker.executor.push("committed");
    }

    fn on_applied(worker: &mut Stack<Self>, _: ShardId) {
        worker.executor.push("applied");
    }

    fn on_shard_idle(worker: &mut Stack<Self>, _: ShardId) {
        worker.executor.push("shard_idle");
    }

    fn on_keys_changed(_: &mut Stack<Self>, _: ShardId) {}

    fn on_leader_known(_: &mut Stack<Self>, _: ShardId) {}

    fn on_route_changed(_: &mut Stack<Self>, _: ShardId) {}

    fn on_leadership_lost(worker: &mut Stack<Self>, _: ShardId) {
        worker.executor.push("leadership_lost");
    }

    fn on_stopped_serving(_: &mut Stack<Self>, _: ShardId) {}

    fn on_members_changed(_: &mut Stack<Self>, _: ShardId) {}

    fn on_work_left(_: &mut Stack<Self>, _: ShardId) {}

    fn on_maintenance_interval(_: &mut Stack<Self>) {}

    fn on_replicas_changed(_: &mut Stack<Self>, _: ShardId, _: bool) {}

    fn on_replica_advanced(_: &mut Stack<Self>, _: ShardId) {}

    fn on_epoch_changed(_: &mut Stack<Self>, _: ShardId) {}

    fn on_ownership_changed(_: &mut Stack<Self>, _: ShardId) {}

    fn on_piece_due(_: &mut Stack<Self>, _: ShardId, _: PieceSender, _: Box<Delivery>) {}
}

/// Returns a worker with one shard.
fn start(cluster: Option<Cluster>) -> Stack<Recorder> {
    let mut config = config(1, 1, Durability::Sync);
    config.cluster = cluster;
    let log = config.open_log(0, Restored::default(), 1).unwrap();
    let keyspace = Box::new(Keyspace::new(0, config.map.seed(), Box::new(NoTable)));
    let mut cx = Context::new(0, Arc::new(config), Arc::new(Commands::new(&[], &[])), 1);
    let starts = vec![ShardStart { keyspace, log, durability: Durability::Sync }];
    let (mut replicas, writes) = Replicas::recover(&mut cx, starts).unwrap();
    writes.into_iter().for_each(|write| replicas.start(&mut cx, write));
    Stack { cx, replicas, executor: Vec::new(), router: (), control: (), sessions: (), admin: () }
}

/// Sets a key in a new turn, and returns the index of its entry.
fn write(worker: &mut Stack<Recorder>, key: &[u8]) -> Index {
    worker.cx.turn.number += 1;
    worker.replicas.shards.touch(&mut worker.cx.turn, 0);
    worker.replicas.shards.db.set_string(key, b"1", Expiry::Keep, false).unwrap();
    worker.replicas.shards.latest_index(0)
}

/// Completes the frames that the journal has been given.
fn sync(worker: &mut Stack<Recorder>) {
    for effect in std::mem::take(&mut worker.cx.turn.effects) {
        if let Effect::Persist(frame) = effect {
            on_persisted(worker, frame.ticket);
        }
    }
}

fn end_turn(worker: &mut Stack<Recorder>) {
    propose_touched(worker);
    worker.replicas.shards.take_ready();
    drain(worker, 0);
    submit_replicas(worker);
}

#[test]
fn a_standalone_write_commits_once_its_frame_is_durable() {
    let mut worker = start(None);
    sync(&mut worker);
    worker.executor.clear();
    let index = write(&mut worker, b"a");
    propose_changes(&mut worker);
    assert!(worker.replicas.shards.commit_index(0) < index);
    assert_eq!(worker.executor, ["shard_idle"]);
    sync(&mut worker);
    assert_eq!(worker.replicas.shards.commit_index(0), index);
    assert_eq!(worker.executor[1..], ["committed", "applied", "shard_idle"]);
    worker.replicas.check_invariants(&worker.cx);
}

#[test]
fn a_leader_that_steps_down_forgets_its_uncommitted_write() {
    let mut worker = start(Some(Cluster { node: 1, nodes: vec![1], map: None }));
    for mono in (0..2_000).step_by(100) {
        let now = Time { mono, ..Time::default() };
        worker.cx.turn.check_clocks(now);
        worker.cx.turn.advance(now);
        while tick_next(&mut worker).is_some() {}
        end_turn(&mut worker);
        sync(&mut worker);
    }
    assert!(worker.replicas.shards.may_execute(0));
    let committed = write(&mut worker, b"kept");
    end_turn(&mut worker);
    sync(&mut worker);
    assert_eq!(worker.replicas.shards.commit_index(0), committed);
    assert!(worker.executor.ends_with(&["drained", "applied"]));

    write(&mut worker, b"lost");
    proposer(&mut worker).propose_one(0);
    worker.replicas.shards[0].log.step_down();
    end_turn(&mut worker);
    assert!(worker.executor.contains(&"leadership_lost"));
    assert_eq!(worker.replicas.shards.applied(0), committed);
    assert_eq!(worker.replicas.shards.db.string(b"lost"), Ok(None));
    assert!(matches!(worker.replicas.shards.db.string(b"kept"), Ok(Some(_))));
}
