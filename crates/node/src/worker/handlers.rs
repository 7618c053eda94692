//! Builds the handlers. This file shows which state each subsystem can read or change, and which
//! handlers may call which.

use crate::distributed_txn::driver::Driver;
use crate::distributed_txn::participant::Participant;
use crate::eventual::handler::EventualView;
use crate::eventual::handler::Replicator;
use crate::eventual::handler::SpaceRules;
use crate::ledger::statements::Signer;
use crate::maintenance::FlushView;
use crate::maintenance::Maintainer;
use crate::maintenance::loading::Loader;
use crate::membership::Membership;
use crate::migration::Migrator;
use crate::notify::Notifier;
use crate::replication::catch_up::CatchUp;
use crate::replication::proposer::Proposer;
use crate::scheduler::Scheduler;
use crate::stale_reads::handler::StaleReader;
use crate::users::rights::Authenticator;
use crate::worker::Worker;

impl Worker {
    #[inline]
    pub(crate) fn proposer(&mut self) -> Proposer<'_> {
        Proposer {
            config: &self.config,
            topology: &self.topology,
            shards: &mut self.shards,
            links: &self.links,
            events: &mut self.notifications.events,
        }
    }

    #[inline]
    pub(crate) fn space_rules(&self) -> SpaceRules<'_> {
        SpaceRules { config: &self.config, topology: &self.topology, redis_sync: &self.redis_sync }
    }

    #[inline]
    pub(crate) fn eventual_view(&self) -> EventualView<'_> {
        EventualView {
            stopping: self.stopping,
            config: &self.config,
            topology: &self.topology,
            disk: &self.disk,
            journal: &self.journal,
            turn: &self.turn,
            shards: &self.shards,
            links: &self.links,
        }
    }

    #[inline]
    pub(crate) fn replicator(&mut self) -> Replicator<'_> {
        Replicator {
            stopping: self.stopping,
            config: &self.config,
            topology: &self.topology,
            disk: &self.disk,
            journal: &self.journal,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &mut self.links,
            sizes: &mut self.maintenance.sizes,
            events: &mut self.notifications.events,
        }
    }

    #[inline]
    pub(crate) fn scheduler(&mut self) -> Scheduler<'_> {
        Scheduler {
            id: self.id,
            stopping: self.stopping,
            config: &self.config,
            topology: &self.topology,
            disk: &self.disk,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &mut self.links,
            dynamic: &mut self.cluster.dynamic,
            balance: &mut self.cluster.balance,
            slowness: &mut self.cluster.slowness,
        }
    }

    #[inline]
    pub(crate) fn notifier(&mut self) -> Notifier<'_> {
        Notifier {
            id: self.id,
            config: &self.config,
            topology: &self.topology,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &mut self.links,
            clients: &mut self.clients,
            notifications: &mut self.notifications,
            routes: &self.cluster.routes,
            surveys: &mut self.cluster.surveys,
        }
    }

    #[inline]
    pub(crate) fn participant(&mut self) -> Participant<'_> {
        Participant {
            commands: &self.commands,
            topology: &self.topology,
            turn: &mut self.turn,
            shards: &mut self.shards,
        }
    }

    #[inline]
    pub(crate) fn driver(&mut self) -> Driver<'_> {
        Driver {
            id: self.id,
            config: &self.config,
            commands: &self.commands,
            topology: &self.topology,
            redis_sync: &self.redis_sync,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &self.links,
            clients: &mut self.clients,
            transactions: &mut self.cluster.transactions,
            internal_requests: &mut self.cluster.internal_requests,
        }
    }

    #[inline]
    pub(crate) fn flush_view(&self) -> FlushView<'_> {
        FlushView {
            id: self.id,
            stopping: self.stopping,
            config: &self.config,
            topology: &self.topology,
            turn: &self.turn,
            shards: &self.shards,
            maintenance: &self.maintenance,
        }
    }

    #[inline]
    pub(crate) fn loader(&mut self) -> Loader<'_> {
        Loader {
            id: self.id,
            config: &self.config,
            settings: &self.settings,
            turn: &mut self.turn,
            shards: &mut self.shards,
            loading: &mut self.maintenance.loading,
        }
    }

    #[inline]
    pub(crate) fn maintainer(&mut self) -> Maintainer<'_> {
        Maintainer {
            id: self.id,
            stopping: self.stopping,
            config: &self.config,
            topology: &self.topology,
            disk: &self.disk,

            redis_sync: &self.redis_sync,
            turn: &mut self.turn,
            shards: &mut self.shards,
            maintenance: &mut self.maintenance,
            stats: &mut self.metrics.stats,
        }
    }

    #[inline]
    pub(crate) fn migrator(&mut self) -> Migrator<'_> {
        Migrator {
            config: &self.config,
            commands: &self.commands,
            topology: &self.topology,
            disk: &self.disk,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &self.links,
            events: &mut self.notifications.events,
            dynamic: &mut self.cluster.dynamic,
        }
    }

    #[inline]
    pub(crate) fn membership(&mut self) -> Membership<'_> {
        Membership {
            id: self.id,
            config: &self.config,
            topology: &self.topology,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &mut self.links,
            dynamic: &mut self.cluster.dynamic,
        }
    }

    #[inline]
    pub(crate) fn stale_reader(&mut self) -> StaleReader<'_> {
        StaleReader {
            config: &self.config,
            topology: &self.topology,
            turn: &mut self.turn,
            shards: &mut self.shards,
            links: &mut self.links,
            stats: &mut self.metrics.stats,
        }
    }

    #[inline]
    pub(crate) fn authenticator(&mut self) -> Authenticator<'_> {
        Authenticator {
            config: &self.config,
            commands: &self.commands,
            functions: &mut self.functions,
        }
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

impl Driver<'_> {
    #[inline]
    pub(crate) fn space_rules(&self) -> SpaceRules<'_> {
        SpaceRules { config: self.config, topology: self.topology, redis_sync: self.redis_sync }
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

/// Signs statements for the residency ledger, in a dynamic cluster.
pub(crate) fn signer(worker: &mut Worker) -> Signer<'_> {
    Signer {
        id: worker.id,
        workers: worker.config.workers,
        key: &worker.config.signing_key,
        map: worker.topology.dynamic_map(),
        shards: &worker.shards,
        links: &worker.links,
        turn: &mut worker.turn,
        statements: &mut worker.cluster.statements,
    }
}

pub(crate) fn catch_up(worker: &mut Worker) -> CatchUp<'_> {
    CatchUp {
        id: worker.id,
        links: &worker.links,
        turn: &mut worker.turn,
        shards: &mut worker.shards,
        transfers: &mut worker.cluster.catch_ups,
    }
}
