//! Builds the handlers, each of which borrows the parts of the layer that one subsystem needs.

use crate::host::HasSessions;
use crate::notify::Notifier;
use crate::users::rights::Authenticator;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;

#[inline]
pub fn notifier(worker: &mut Stack<impl HasSessions>) -> Notifier<'_> {
    Notifier {
        id: worker.cx.id,
        config: &worker.cx.config,
        memory: &worker.cx.settings.memory,
        topology: &worker.cx.topology,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        links: &mut worker.cx.links,
        clients: &mut worker.sessions.clients,
        notifications: &mut worker.sessions.notifications,
        events: &mut worker.cx.events,
        surveys: &mut worker.sessions.surveys,
    }
}

#[inline]
pub fn authenticator(cx: &mut Context) -> Authenticator<'_> {
    Authenticator { config: &cx.config, commands: &cx.commands, functions: &mut cx.functions }
}
