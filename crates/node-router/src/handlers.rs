//! Builds the handlers, each of which borrows the parts of the layer that one subsystem needs.

use crate::host::HasRouter;
use crate::stale_reads::handler::StaleReader;
use crate::transactions::driver::Driver;
use quorate_node_context::stack::Stack;
use quorate_node_executor::space_rules::SpaceRules;

#[inline]
pub fn driver(worker: &mut Stack<impl HasRouter>) -> Driver<'_> {
    Driver {
        id: worker.cx.id,
        config: &worker.cx.config,
        commands: &worker.cx.commands,
        topology: &worker.cx.topology,
        redis_sync: &worker.cx.redis_sync,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        routes: &mut worker.router.shards,
        links: &worker.cx.links,

        transactions: &mut worker.router.transactions,
        internal_requests: &mut worker.cx.internal_requests,
    }
}

#[inline]
pub fn stale_reader(worker: &mut Stack<impl HasRouter>) -> StaleReader<'_> {
    StaleReader {
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        routes: &mut worker.router.shards,
        links: &mut worker.cx.links,
        stats: &mut worker.cx.metrics.stats,
    }
}

impl Driver<'_> {
    #[inline]
    pub(crate) fn space_rules(&self) -> SpaceRules<'_> {
        SpaceRules { config: self.config, topology: self.topology, redis_sync: self.redis_sync }
    }
}
