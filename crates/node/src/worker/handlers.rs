//! Builds the handlers above the replica layer. Each borrows the parts that one subsystem needs.

use crate::notify::Notifier;
use crate::users::rights::Authenticator;
use crate::worker::WorkerState;
use quorate_node_control::ledger::statements::Signer;
use quorate_node_control::membership::Membership;
use quorate_node_control::scheduler::Scheduler;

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
pub(crate) fn authenticator(worker: &mut WorkerState) -> Authenticator<'_> {
    Authenticator {
        config: &worker.cx.config,
        commands: &worker.cx.commands,
        functions: &mut worker.cx.functions,
    }
}
