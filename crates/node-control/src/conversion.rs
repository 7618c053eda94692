//! Prepares a standalone node's conversion to a cluster: flushes its shards, and waits until nothing is in flight.

use crate::host::{ControlHost, HasControl};
use quorate_base::{Index, ShardId};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_replica::maintenance::on_flush_wanted;
use quorate_protocol::event::Effect;
use std::collections::{BTreeMap, BTreeSet};

/// Advances quiescing, and notifies the runtime once nothing is in flight. Returns true if the clients,
/// which are not `paused` for it yet, must be from now on.
pub fn resume_quiescing(worker: &mut Stack<impl ControlHost>, is_paused: bool) -> bool {
    let Some(quiescing) =
        worker.control.quiescing.as_mut().filter(|quiescing| !quiescing.is_announced)
    else {
        return false;
    };
    if !is_paused {
        let shards = &worker.replicas.shards;
        quiescing.unflushed.retain(|shard, from| {
            let (Some(local), Some(keyspace)) = (shards.get(*shard), shards.db.get(*shard)) else {
                return true;
            };
            // A shard that is not served never flushes again.
            shards.is_serving(*shard)
                && keyspace.durable().applied < *from.get_or_insert(local.log.commit())
        });
        let lack = Vec::from_iter(quiescing.unflushed.keys().copied());
        if !lack.is_empty() {
            lack.into_iter().for_each(|shard| on_flush_wanted(worker, shard));
            return false;
        }
    }
    let quiet = worker.replicas.journal().is_idle()
        && worker.executor.jobs.are_all_blocked()
        && worker.replicas.shards.is_nothing_lent()
        && worker.replicas.shards.ids().all(|shard| match worker.replicas.shards.get(shard) {
            Some(local) => {
                worker.replicas.shards.is_home(shard)
                    && local.persists == 0
                    && !worker.replicas.shards.has_changes(shard)
            }
            None => !worker.replicas.shards.is_home(shard),
        });
    if quiet {
        worker.control.quiescing.get_or_insert_default().is_announced = true;
        let used = worker.replicas.shards.db.iter().filter(|keyspace| keyspace.keys_held() > 0);
        let databases =
            used.map(|keyspace| worker.replicas.shards.db.map().database_of(keyspace.shard()));
        let mut databases = BTreeSet::from_iter(databases);
        if !databases.is_empty() || has_used_keys(&worker.cx) {
            databases.insert(0);
        }
        let may_have_keys = |shard: ShardId| {
            let keys = worker.replicas.shards.db.get(shard).map(quorate_data::Keyspace::keys_held);
            worker.replicas.shards.is_home(shard)
                && (!worker.replicas.shards.is_serving(shard) || keys != Some(0))
        };
        let is_spread = worker.replicas.shards.default_space().shards().skip(1).any(may_have_keys);
        worker.cx.turn.effects.push(Effect::Quiet { databases, is_spread });
    }
    !is_paused
}

/// Whether this worker has executed a command with keys.
fn has_used_keys(cx: &Context) -> bool {
    let called = cx.metrics.calls.counts.commands.iter().filter(|it| it.calls > 0);
    let mut commands = called.filter_map(|it| cx.commands.of_client(it.name.as_bytes()));
    commands.any(|it| matches!(it, Command::Data(spec) if spec.has_keys()))
}

/// The state of a standalone node that is about to found a cluster. From now on its logs retain
/// unflushed entries, which new replicas will need. Once all earlier entries are flushed, clients
/// are paused until nothing is in flight.
#[derive(Debug, Default)]
pub struct Quiescing {
    /// This worker's shards that have yet to flush up to their commit index of the moment when
    /// quiescing began, or when they were next here if they were lent.
    unflushed: BTreeMap<ShardId, Option<Index>>,
    /// Whether [`Effect::Quiet`] has been emitted.
    pub(crate) is_announced: bool,
}

// --- from standalone to cluster ----------------------------------------------------------

/// The node is about to become part of a cluster: see [`Quiescing`].
pub fn on_quiesce(worker: &mut Stack<impl HasControl>) {
    worker.replicas.keep_entries();
    let shards = &worker.replicas.shards;
    let quiescing = worker.control.quiescing.get_or_insert_with(|| {
        let own = shards.ids().filter(|shard| shards.is_home(*shard));
        Quiescing { unflushed: own.map(|shard| (shard, None)).collect(), is_announced: false }
    });
    quiescing.is_announced = false;
}
