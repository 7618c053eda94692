//! Builds the handlers, each of which borrows the parts of the layer that one subsystem needs.

use crate::eventual::handler::{EventualView, Replicator};
use crate::host::HasReplicas;
use crate::maintenance::loading::Loader;
use crate::maintenance::{FlushView, Maintainer};
use crate::replication::catch_up::CatchUp;
use crate::replication::proposer::Proposer;
use quorate_node_context::stack::Stack;

#[inline]
pub fn proposer(worker: &mut Stack<impl HasReplicas>) -> Proposer<'_> {
    Proposer {
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        shards: &mut worker.replicas.shards,
        links: &worker.cx.links,
        events: &mut worker.cx.events,
    }
}

#[inline]
pub fn eventual_view(worker: &Stack<impl HasReplicas>) -> EventualView<'_> {
    EventualView {
        stopping: worker.cx.stopping,
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        disk: &worker.cx.disk,
        journal: &worker.replicas.journal,
        turn: &worker.cx.turn,
        shards: &worker.replicas.shards,
        links: &worker.cx.links,
    }
}

#[inline]
pub fn replicator(worker: &mut Stack<impl HasReplicas>) -> Replicator<'_> {
    Replicator {
        stopping: worker.cx.stopping,
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        disk: &worker.cx.disk,
        journal: &worker.replicas.journal,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        links: &mut worker.cx.links,
        sizes: &mut worker.replicas.maintenance.sizes,
        events: &mut worker.cx.events,
    }
}

#[inline]
pub fn flush_view(worker: &Stack<impl HasReplicas>) -> FlushView<'_> {
    FlushView {
        id: worker.cx.id,
        stopping: worker.cx.stopping,
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        turn: &worker.cx.turn,
        shards: &worker.replicas.shards,
        maintenance: &worker.replicas.maintenance,
    }
}

#[inline]
pub fn loader(worker: &mut Stack<impl HasReplicas>) -> Loader<'_> {
    Loader {
        id: worker.cx.id,
        config: &worker.cx.config,
        settings: &worker.cx.settings,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        loading: &mut worker.replicas.maintenance.loading,
    }
}

#[inline]
pub fn maintainer(worker: &mut Stack<impl HasReplicas>) -> Maintainer<'_> {
    Maintainer {
        id: worker.cx.id,
        stopping: worker.cx.stopping,
        memory: &worker.cx.settings.memory,
        config: &worker.cx.config,
        topology: &worker.cx.topology,
        disk: &worker.cx.disk,

        redis_sync: &worker.cx.redis_sync,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        maintenance: &mut worker.replicas.maintenance,
        stats: &mut worker.cx.metrics.stats,
    }
}

impl Replicator<'_> {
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

    #[inline]
    pub(crate) fn eventual_view(&self) -> EventualView<'_> {
        EventualView {
            stopping: self.stopping,
            config: self.config,
            topology: self.topology,
            disk: self.disk,
            journal: self.journal,
            turn: self.turn,
            shards: self.shards,
            links: self.links,
        }
    }
}

impl Maintainer<'_> {
    #[inline]
    pub(crate) fn flush_view(&self) -> FlushView<'_> {
        FlushView {
            id: self.id,
            stopping: self.stopping,
            config: self.config,
            topology: self.topology,
            turn: self.turn,
            shards: self.shards,
            maintenance: self.maintenance,
        }
    }
}

pub fn catch_up(worker: &mut Stack<impl HasReplicas>) -> CatchUp<'_> {
    CatchUp {
        id: worker.cx.id,
        links: &worker.cx.links,
        turn: &mut worker.cx.turn,
        shards: &mut worker.replicas.shards,
        transfers: &mut worker.replicas.catch_ups,
    }
}
