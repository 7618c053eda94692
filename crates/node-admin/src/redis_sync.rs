//! Follows a Redis server, and takes the consistent cut for an RDB file.

use crate::commands::client::unblock_clients;
use crate::layers::WorkerState;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_cluster::definitions::{Authority, Server};
use quorate_cluster::status::FollowingStatus;
use quorate_node_context::context::Context;
use quorate_node_context::redis_sync::RedisSync;
use quorate_node_context::rights::Access;
use quorate_node_executor::jobs::Work;
use quorate_node_executor::jobs::acquire::start;
use quorate_node_replica::handlers::maintainer;
use quorate_node_session::routing::distributed::fence_pending;
use quorate_node_session::sessions::Sessions;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::Message;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::redis_sync::{SaveFacts, SourceFacts};
use quorate_protocol::request::Origin;
use quorate_resp::Proto;

/// Marks a connection as the runtime's own.
pub fn on_trusted(sessions: &mut Sessions, id: ConnId) {
    if let Some(client) = sessions.clients.connected.get_mut(&id) {
        (client.conn.is_trusted, client.conn.access) = (true, Access::Free);
    }
}

/// Handles the runtime's report on the source.
pub fn on_following(worker: &mut WorkerState, source: &SourceFacts) {
    on_source(worker, worker.cx.links.node, source);
    let linked: Vec<NodeId> = worker.cx.links.reachable().collect();
    linked.into_iter().for_each(|node| send_source(&mut worker.cx, node));
}

/// Sends the source's state to a peer, if this node holds the connection.
pub fn send_source(cx: &mut Context, node: NodeId) {
    let server = cx.redis_sync.authority.server.as_ref();
    let is_here = server.is_some_and(|server| server.node == cx.links.node);
    if let (0, true, Some(facts)) = (cx.id, is_here, &cx.redis_sync.source) {
        cx.links.post(node, Address::Worker(0), &PeerMessage::Source(facts.clone()));
    }
}

/// Passes a peer's report on the source to all workers.
pub fn on_source_of_node(worker: &mut WorkerState, node: NodeId, facts: &SourceFacts) {
    worker
        .cx
        .turn
        .broadcast(&worker.cx.topology, &|| Message::Source(node, Box::new(facts.clone())));
    on_source(worker, node, facts);
}

/// Records the source's state, if `node` holds the cluster's connection to it.
pub fn on_source(worker: &mut WorkerState, node: NodeId, facts: &SourceFacts) {
    let server = worker.cx.redis_sync.authority.server.as_ref();
    if let Some(Server { host, port, .. }) = server.filter(|server| server.node == node) {
        let (host, port) = (host.clone(), *port);
        let mut facts = SourceFacts { host, port, ..facts.clone() };
        // The last report stays true when that node is unreachable or has restarted.
        let is_blank = facts.id.is_empty() && !facts.is_up && facts.missing().is_none();
        if let Some(last) = worker.cx.redis_sync.source.take().filter(|_| is_blank) {
            facts = SourceFacts { is_up: false, is_syncing: false, ..*last };
            facts.primaries.iter_mut().for_each(|it| it.is_up = false);
        }
        worker.cx.redis_sync.source = Some(Box::new(facts));
    }
}

/// Applies a change of the server that the cluster follows.
pub(crate) fn follow_authority(worker: &mut WorkerState, authority: Authority) {
    if authority.number <= worker.cx.redis_sync.authority.number {
        return;
    }
    set_source(worker, authority.server.as_ref().map(facts_of));
    let is_here = |authority: &Authority| {
        authority.server.as_ref().is_some_and(|server| server.node == worker.cx.links.node)
    };
    if worker.cx.id == 0 && (is_here(&worker.cx.redis_sync.authority) || is_here(&authority)) {
        worker.cx.turn.effects.push(Effect::SourceChanged);
    }
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Authority(authority.number));
    worker.cx.redis_sync.authority = authority;
}

/// Handles a lost link to a node, which may have held the connection to the source.
pub fn on_follower_gone(worker: &mut WorkerState, node: NodeId) {
    let server = worker.cx.redis_sync.authority.server.as_ref();
    if let (0, Some(Server { host, port, .. })) =
        (worker.cx.id, server.filter(|it| it.node == node))
    {
        worker.cx.turn.effects.push(Effect::Notice(format!(
            "node {node} is unreachable, and it held the cluster's connection to {host}:{port}: clients \
             cannot write; wait for it, or continue at another node with REPLICAOF {host} {port}"
        )));
    }
    on_source(worker, node, &SourceFacts::default());
}

pub(crate) fn following_status(cx: &Context) -> Option<FollowingStatus> {
    let RedisSync { source, authority, .. } = &cx.redis_sync;
    let source = source.as_ref()?;
    let node = authority.server.as_ref().map_or(0, |server| server.node);

    Some(FollowingStatus {
        host: source.host.clone(),
        port: source.port,
        node,
        up: source.is_up,
        syncing: source.is_syncing,
        incomplete: source.missing().is_some(),
        reason: match &*source.incomplete {
            "" => cx.functions.known.definitions.source_record().unwrap_or_default().missing,
            reported => reported.into(),
        },
        heard_ms: source.heard_s.saturating_mul(1_000),
    })
}

/// Sets the source. Following suspends local expiry and unblocks waiting clients, which would
/// otherwise consume replicated data.
fn set_source(worker: &mut WorkerState, source: Option<Box<SourceFacts>>) {
    let (follows, followed) = (source.is_some(), worker.cx.redis_sync.source.is_some());
    worker.cx.redis_sync.source = source;
    if follows != followed {
        worker.replicas.shards.db.keep_expired(follows);
    }
    if follows && !followed {
        unblock_clients(worker);
        fence_pending(worker);
    }
}

pub fn on_saving(cx: &mut Context, facts: SaveFacts) {
    cx.redis_sync.save = facts;
}

/// Starts or ends a cut. Worker 0 takes it.
pub fn on_cut(worker: &mut WorkerState, number: Option<u64>) {
    worker.cx.redis_sync.cuts = number.is_some();
    let Some(number) = number else { return maintainer(worker).flush_more() };
    if worker.cx.id == 0 && worker.cx.topology.in_cluster() {
        worker.cx.turn.effects.push(Effect::CutByBackup);
    } else if worker.cx.id == 0 {
        let shards: Vec<ShardId> = worker.replicas.shards.db.map().user_shards().collect();
        let job = worker.executor.jobs.new_job(
            Origin::Runtime(0),
            Proto::Resp2,
            Work::Cut(number),
            &shards,
        );
        start(worker, job);
    }
}

/// Returns the state of a source that is not connected.
fn facts_of(server: &Server) -> Box<SourceFacts> {
    let Server { host, port, .. } = server;
    Box::new(SourceFacts { host: host.clone(), port: *port, ..SourceFacts::default() })
}
