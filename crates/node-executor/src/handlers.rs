//! Builds the handlers, each of which borrows the parts of the layer that one subsystem needs.

use crate::host::HasExecutor;
use crate::migration::Migrator;
use crate::participant::Participant;
use crate::space_rules::SpaceRules;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::replication::proposer::Proposer;

#[inline]
pub fn space_rules(cx: &Context) -> SpaceRules<'_> {
    SpaceRules { config: &cx.config, topology: &cx.topology, redis_sync: &cx.redis_sync }
}

#[inline]
pub fn participant(worker: &mut Stack<impl HasExecutor>) -> Participant<'_> {
    Participant {
        commands: &worker.cx.commands,
        topology: &worker.cx.topology,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        work: &mut worker.executor.shards,
    }
}

#[inline]
pub fn migrator(worker: &mut Stack<impl HasExecutor>) -> Migrator<'_> {
    Migrator {
        config: &worker.cx.config,
        commands: &worker.cx.commands,
        topology: &worker.cx.topology,
        disk: &worker.cx.disk,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        work: &mut worker.executor.shards,
        links: &worker.cx.links,
        events: &mut worker.cx.events,
        hurried: &mut worker.executor.hurried,
    }
}

impl Migrator<'_> {
    #[inline]
    pub(crate) fn proposer(&mut self) -> Proposer<'_> {
        Proposer {
            config: self.config,
            topology: self.topology,
            shards: self.shards,
            links: self.links,
            events: self.events,
        }
    }
}
