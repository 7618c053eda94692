//! Builds the handlers above the replica layer. Each borrows the parts that one subsystem needs.

use crate::ledger::statements::Signer;
use crate::membership::Membership;
use crate::notify::Notifier;
use crate::scheduler::Scheduler;
use crate::users::rights::Authenticator;
use crate::worker::WorkerState;

#[inline]
pub(crate) fn scheduler(worker: &mut WorkerState) -> Scheduler<'_> {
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
pub(crate) fn notifier(worker: &mut WorkerState) -> Notifier<'_> {
    Notifier {
        id: worker.cx.id,
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        links: &mut worker.cx.links,
        clients: &mut worker.sessions.clients,
        notifications: &mut worker.sessions.notifications,
        events: &mut worker.cx.events,
        routes: &worker.router.routes,
        surveys: &mut worker.sessions.surveys,
    }
}

#[inline]
pub(crate) fn membership(worker: &mut WorkerState) -> Membership<'_> {
    Membership {
        topology: &worker.cx.topology,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        meta_leader: &mut worker.cx.meta_leader,
        links: &mut worker.cx.links,
        dynamic: &mut worker.control.dynamic,
    }
}

#[inline]
pub(crate) fn authenticator(worker: &mut WorkerState) -> Authenticator<'_> {
    Authenticator {
        config: &worker.cx.config,
        commands: &worker.cx.commands,
        functions: &mut worker.cx.functions,
    }
}

/// Signs statements for the residency ledger, in a dynamic cluster.
pub(crate) fn signer(worker: &mut WorkerState) -> Signer<'_> {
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
