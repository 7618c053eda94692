//! The layer alone, under a host that only records its calls.

use crate::handlers::proposer;
use crate::replicas::Replicas;
use crate::standalone::propose_changes;
use crate::testing::{self, data_commands, elect, end_turn, sync};
use quorate_base::Index;
use quorate_cluster::config::Cluster;
use quorate_data::Expiry;
use quorate_node_context::stack::Stack;
use quorate_node_context::testing::{Calls, Recorder};

type Worker = Stack<Recorder<Replicas>>;

fn start(cluster: Option<Cluster>) -> Worker {
    let (cx, replicas) = testing::start(cluster, &[0], data_commands());
    Stack {
        replicas,
        executor: (),
        router: (),
        control: (),
        sessions: (),
        admin: Calls::default(),
        cx,
    }
}

/// Sets a key in a new turn, and returns the index of its entry.
fn write(worker: &mut Worker, key: &[u8]) -> Index {
    worker.cx.turn.number += 1;
    worker.replicas.shards.touch(&mut worker.cx.turn, 0);
    worker.replicas.shards.db.set_string(key, b"1", Expiry::Keep, false).unwrap();
    worker.replicas.shards.latest_index(0)
}

#[test]
fn a_standalone_write_commits_once_its_frame_is_durable() {
    let mut worker = start(None);
    sync(&mut worker);
    worker.admin.take();
    let index = write(&mut worker, b"a");
    propose_changes(&mut worker);
    assert!(worker.replicas.shards.commit_index(0) < index);
    assert_eq!(worker.admin.take(), ["on_shard_idle"]);
    sync(&mut worker);
    assert_eq!(worker.replicas.shards.commit_index(0), index);
    assert_eq!(worker.admin.take(), ["on_committed", "on_applied", "on_shard_idle"]);
    worker.replicas.check_invariants(&worker.cx);
}

#[test]
fn a_leader_that_steps_down_forgets_its_uncommitted_write() {
    let mut worker = start(Some(Cluster { node: 1, nodes: vec![1], map: None }));
    elect(&mut worker);
    assert!(worker.replicas.shards.may_execute(0));
    let committed = write(&mut worker, b"kept");
    end_turn(&mut worker);
    worker.admin.take();
    sync(&mut worker);
    assert_eq!(worker.replicas.shards.commit_index(0), committed);
    assert!(worker.admin.take().contains(&"on_applied"));

    write(&mut worker, b"lost");
    proposer(&mut worker).propose_one(0);
    worker.replicas.shards[0].log.step_down();
    worker.replicas.shards.mark_ready(0);
    end_turn(&mut worker);
    assert!(worker.admin.take().contains(&"on_leadership_lost"));
    assert_eq!(worker.replicas.shards.applied(0), committed);
    assert_eq!(worker.replicas.shards.db.string(b"lost"), Ok(None));
    assert!(matches!(worker.replicas.shards.db.string(b"kept"), Ok(Some(_))));
}
