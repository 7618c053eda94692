//! Builds the handlers, each of which borrows the parts of the layer that one subsystem needs.

use crate::host::HasControl;
use crate::ledger::statements::Signer;
use crate::membership::Membership;
use crate::scheduler::Scheduler;
use quorate_node_context::stack::Stack;

#[inline]
pub fn scheduler(worker: &mut Stack<impl HasControl>) -> Scheduler<'_> {
    Scheduler {
        id: worker.cx.id,
        stopping: worker.cx.stopping,
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        disk: &worker.cx.disk,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        meta_leader: worker.cx.meta_leader,
        reported: &mut worker.control.reported,
        links: &mut worker.cx.links,
        dynamic: &mut worker.control.dynamic,
        balance: &mut worker.control.balance,
        slowness: &mut worker.control.slowness,
    }
}

#[inline]
pub fn membership(worker: &mut Stack<impl HasControl>) -> Membership<'_> {
    Membership {
        topology: &worker.cx.topology,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        meta_leader: &mut worker.cx.meta_leader,
        links: &mut worker.cx.links,
        dynamic: &mut worker.control.dynamic,
    }
}

/// Signs statements for the residency ledger, in a dynamic cluster.
pub(crate) fn signer(worker: &mut Stack<impl HasControl>) -> Signer<'_> {
    Signer {
        id: worker.cx.id,
        workers: worker.cx.config.workers,
        key: &worker.cx.config.signing_key,
        map: worker.cx.topology.dynamic_map(),
        shards: &worker.replicas.shards,
        links: &worker.cx.links,
        turn: &mut worker.cx.turn,
        statements: &mut worker.control.statements,
    }
}
