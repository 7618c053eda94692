//! Disconnects the clients that this node can no longer serve.
//!
//! Libraries look for another node when a connection closes, but not after an error that they do not
//! know. Clients that have used no data, such as the administrative tools, stay.

use crate::clients::departure;
use crate::conn::{Conn, Parked};
use crate::host::{HasSessions, SessionHost};
use crate::notify::feed;
use crate::routing::staleness;
use quorate_base::{Millis, ShardId};
use quorate_cluster::ports::Port;
use quorate_node_context::stack::Stack;
use quorate_node_router::routes::{can_serve, is_in_majority};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer::feed::Gap;
use std::collections::BTreeMap;

const CHECK_MS: Millis = 500;

/// How long a node may be unable to serve a client, which covers a restart of its peers.
/// At the bound: the client is disconnected after its pending replies.
const UNSERVED_MS: Millis = 5_000;

/// What a worker knows while some node is unreachable.
#[derive(Default)]
pub(crate) struct Outage {
    check_at: Option<Millis>,
    /// The shards in use, and since when each cannot be served.
    shards: BTreeMap<ShardId, Option<Millis>>,
    in_minority_since: Option<Millis>,
}

impl Outage {
    pub(crate) fn deadline(&self) -> Option<Millis> {
        self.check_at
    }
}

/// Starts the periodic checks, which end when all links are up.
pub fn watch(worker: &mut Stack<impl HasSessions>) {
    worker.sessions.outage.check_at.get_or_insert(worker.cx.turn.now.mono + CHECK_MS);
}

/// Starts the checks if a member is unreachable. A link that has never been up reports no failure.
pub fn watch_missing_links(worker: &mut Stack<impl HasSessions>) {
    if lacks_links(worker) {
        watch(worker);
    }
}

fn lacks_links(worker: &Stack<impl HasSessions>) -> bool {
    !worker.cx.links.nodes.iter().all(|node| worker.cx.links.reaches(*node))
}

pub fn tick(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    if worker.sessions.outage.check_at.is_none_or(|at| now < at) {
        return;
    }
    feed::check_absent(worker);
    let old = std::mem::take(&mut worker.sessions.outage);
    if !lacks_links(worker) {
        return;
    }
    let since = |is_served: bool, old: Option<Millis>| (!is_served).then_some(old.unwrap_or(now));
    let shards = match worker.cx.topology.cluster_map() {
        Some(map) => Vec::from_iter(map.shards_in_use()),
        None => Vec::from_iter(0..worker.replicas.shards.db.map().shards()),
    };
    let state =
        |shard| (shard, since(can_serve(worker, shard), old.shards.get(&shard).copied().flatten()));
    worker.sessions.outage = Outage {
        check_at: Some(now + CHECK_MS),
        shards: shards.into_iter().map(state).collect(),
        in_minority_since: since(is_in_majority(worker), old.in_minority_since),
    };
    let ids = worker.sessions.clients.ids(|conn| is_unserved(worker, conn));
    if !ids.is_empty() {
        let text = format!("clients that this node cannot serve were disconnected: {}", ids.len());
        worker.cx.turn.effects.push(Effect::Notice(text));
    }
    ids.into_iter().for_each(|id| _ = departure::close_after_replies(worker, id));
}

/// Brings the next check forward if a client has just failed for the outage, as idle pooled ones do.
pub(crate) fn on_error(worker: &mut Stack<impl HasSessions>, id: ConnId) {
    if worker.sessions.outage.check_at.is_some()
        && worker
            .sessions
            .clients
            .connected
            .get(&id)
            .is_some_and(|it| is_unserved(worker, &it.conn))
    {
        worker.sessions.outage.check_at = Some(0);
    }
}

/// Whether a client should be disconnected.
pub fn is_unserved(worker: &Stack<impl HasSessions>, conn: &Conn) -> bool {
    let (outage, now) = (&worker.sessions.outage, worker.cx.turn.now.mono);
    let has_lasted = |since: Option<Millis>, ms: Millis| {
        since.is_some_and(|it| now.saturating_sub(it.max(conn.created)) >= ms)
    };
    let mut shards =
        conn.routed_shards.all().iter().filter_map(|it| outage.shards.get_key_value(it)).peekable();
    // It hears nothing from the other nodes, whatever this one still serves.
    let is_deaf = !worker.sessions.clients.settings.ignores_gaps
        && feed::may_miss(conn, Gap::Anything)
        && has_lasted(outage.in_minority_since.map(|it| it.max(conn.subscribed_at)), UNSERVED_MS);
    if conn.is_trusted || conn.is_killed || conn.parked == Some(Parked::Closing) {
        false
    } else if is_deaf {
        true
    } else if conn.uses_byzantine {
        false
    } else if shards.peek().is_some() {
        shards.all(|(shard, since)| {
            let stale_ms = staleness::bound_ms(&worker.cx.topology, &conn.staleness, &[*shard]);
            has_lasted(*since, UNSERVED_MS.max(stale_ms.unwrap_or(0)))
        })
    } else {
        // Messages belong to no space, so their publishers may return to a node that serves any.
        (conn.works_without_keys || conn.subscription_count() > 0)
            && has_lasted(outage.in_minority_since, UNSERVED_MS)
            && (Some(conn.created) <= outage.in_minority_since
                || conn.port == Port::Sentinel
                || outage.shards.values().all(Option::is_some))
    }
}
