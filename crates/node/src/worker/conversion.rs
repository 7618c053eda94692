//! Turns a standalone node into the first of a cluster, once nothing is in flight.

use crate::worker::on_message;
use quorate_base::{Index, ShardId};
use quorate_cluster::config::Cluster;
use quorate_data::commands::in_database;
use quorate_node_admin::layers::WorkerState;
use quorate_node_context::links::Links;
use quorate_node_context::topology::Topology;
use quorate_node_control::membership::members::MembershipState;
use quorate_node_executor::jobs::blocked::unregister;
use quorate_node_executor::jobs::{State, Work};
use quorate_node_executor::shard_list::shards_of;
use quorate_node_replica::eventual::handler::follow_replica_sets;
use quorate_node_replica::hosting::lifecycle::{hosting, leave};
use quorate_node_replica::maintenance::on_flush_wanted;
use quorate_node_router::division::divide_command;
use quorate_node_router::forwarding::on_client_request;
use quorate_node_router::transactions::driver::transaction_request;
use quorate_node_session::clients::Pause;
use quorate_node_session::conn::{NEVER, Parked};
use quorate_node_session::users::fetch::UserFetch;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::JobId;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::Proto;
use std::sync::Arc;

/// Advances quiescing, and notifies the runtime once nothing is in flight.
pub(crate) fn resume_quiescing(worker: &mut WorkerState) {
    let Some(quiescing) =
        worker.control.quiescing.as_ref().filter(|quiescing| !quiescing.is_announced)
    else {
        return;
    };
    if !worker.sessions.clients.pause.is_some_and(Pause::is_own) {
        // A shard that is not served never flushes again.
        let lacks = |(shard, from): (&ShardId, &Index)| {
            let keyspace = worker.replicas.shards.db.get(*shard);
            worker.replicas.shards.is_serving(*shard)
                && keyspace.is_none_or(|k| k.durable().applied < *from)
        };
        let lack: Vec<ShardId> =
            quiescing.from.iter().filter(|known| lacks(*known)).map(|(s, _)| *s).collect();
        if !lack.is_empty() {
            return lack.into_iter().for_each(|shard| on_flush_wanted(worker, shard));
        }
        worker.sessions.clients.pause = Some(Pause::own(worker.cx.turn.now.wall));
    }
    let quiet = worker.replicas.journal().is_idle()
        && worker.executor.jobs.by_id.values().all(|job| job.state == State::Blocked)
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
        let databases = databases.filter(|database| *database > 0).collect();
        let may_have_keys = |shard: ShardId| {
            let keys = worker.replicas.shards.db.get(shard).map(quorate_data::Keyspace::keys_held);
            worker.replicas.shards.is_home(shard)
                && (!worker.replicas.shards.is_serving(shard) || keys != Some(0))
        };
        // A blocked command must stay at its worker, where its client would cancel it.
        let is_spread = !worker.executor.jobs.by_id.is_empty()
            || worker.replicas.shards.default_space().shards().skip(1).any(may_have_keys);
        worker.cx.turn.effects.push(Effect::Quiet { databases, is_spread });
    }
}

/// Makes this node the first of a cluster. All its workers must be quiescent.
pub(crate) fn on_convert(worker: &mut WorkerState, cluster: Cluster) {
    let Some(map) = &cluster.map else { return };
    assert!(!worker.cx.topology.in_cluster(), "only a standalone node is converted");
    let places = map.places();
    let waiting = end_waits(worker);
    let mut config = (*worker.cx.config).clone();
    (config.map, config.spaces) = (places.clone(), map.space_settings());
    config.cluster = Some(cluster);

    worker.cx.topology = Topology::new(worker.cx.id, &config);
    worker.cx.links = Links::new(worker.cx.id, &config);
    worker.cx.config = Arc::new(config);
    worker.control.dynamic = Some(Box::new(MembershipState::new()));
    worker.sessions.user_fetch = UserFetch::new(&worker.cx.config);
    worker.replicas.become_replicated();
    worker.replicas.shards.db.set_map(places);
    let first_new = worker.replicas.shards.id_count();
    hosting(worker).fill_absent(first_new);
    follow_replica_sets(worker);
    for shard in worker.replicas.shards.ids() {
        if worker.replicas.shards.get(shard).is_none() || !worker.replicas.shards.hosts(shard) {
            continue;
        }
        if worker.cx.topology.cluster_map().is_none_or(|map| map.is_in_use(shard)) {
            worker.replicas.shards.mark_ready(shard);
        } else {
            // The shard belongs to an unused database.
            leave(worker, shard);
        }
    }
    if let Some(meta) = worker.replicas.shards.meta_here() {
        hosting(worker).found_shard(meta, None);
    }
    worker.control.quiescing = None;
    worker.sessions.clients.end_pause();
    for (origin, proto, args) in waiting {
        let keyed = worker.cx.commands.get(args.slices()[0]);
        let Some(quorate_node_context::command::Command::Data(spec)) = keyed else { continue };
        let mut shards = quorate_node_executor::shard_list::ShardList::new();
        shards_of(worker, spec, &args.slices(), &mut shards);
        // The keys of a forwarded command may span several shards of this worker.
        match shards[..] {
            [shard] => on_client_request(worker, shard, origin, proto, Body::Command(args)),
            _ => match divide_command(worker, spec, &args.slices()) {
                Ok(division) => transaction_request(worker, origin, proto, division),
                Err(text) => {
                    worker.cx.turn.replies.push((origin, replies::error(&text)));
                }
            },
        }
    }
    for (from, message) in std::mem::take(&mut worker.control.early) {
        on_message(worker, from, message);
    }
}

/// Cancels blocked commands. Those of this worker's clients are dispatched again; the others
/// are returned for resubmission. Watched keys count as changed.
pub(crate) fn end_waits(worker: &mut WorkerState) -> Vec<(Origin, Proto, Args)> {
    let mut waiting = Vec::new();
    let ids: Vec<JobId> = worker.executor.jobs.by_id.keys().copied().collect();
    for id in ids {
        let Some(mut job) = worker.executor.jobs.by_id.remove(&id) else { continue };
        unregister(worker, &mut job);
        let Work::Command { command, args } = job.work else { continue };
        match job.origin {
            Origin::Local(conn) => {
                if let Some(client) = worker.sessions.clients.connected.get_mut(&conn)
                    && client.conn.parked == Some(Parked::Job(id))
                {
                    // Dispatch the command again in its original form.
                    let quorate_node_context::command::Command::Data(spec) = command else {
                        continue;
                    };
                    let args = args.slices();
                    let args = Args::new(&in_database::without(spec, &args).1);
                    (client.conn.parked, client.conn.held) = (None, Some(args));
                    worker.sessions.clients.resumed.push(conn);
                }
            }
            Origin::Remote { .. } => waiting.push((job.origin, job.proto, args)),
            _ => {}
        }
    }
    for client in worker.sessions.clients.connected.values_mut() {
        for watched in &mut client.conn.watched {
            watched.token = NEVER;
        }
    }
    waiting
}
