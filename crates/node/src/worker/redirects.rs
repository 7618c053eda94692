//! The routing table that all workers of a node share, and `MOVED` redirects.
//!
//! Any node serves any key by forwarding, so a redirect is only an optimization. It goes only to
//! cluster-aware clients: those that fetched the slot map or sent READONLY, READWRITE or ASKING.
//! `ASK` is never needed, because a moving shard has one leader at any time.
//!
//! A client's map has one leader per hash slot, but each space can have a different one. The map
//! therefore shows the default space, and only its keys are redirected; otherwise the spaces would
//! overwrite each other's routes.
//!
//! # No loops
//!
//! A node redirects only to a node that announced itself as leader of some term. A former leader
//! that redirects knows a later term. Terms thus increase along a chain of redirects, which ends at
//! the newest leader. If the leader is unknown, disconnected or unreachable for clients, the
//! command is forwarded.

use crate::clients::conn::{Conn, Redirects};
use crate::users::rights::is_local;
use crate::worker::WorkerState;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::slot::slot_of;
use quorate_cluster::status::PeerAbout;
use quorate_data::Spec;
use quorate_data::command::{KeyPositions, flag};
use quorate_data::database::unescape;
use quorate_protocol::event::Effect;
use quorate_protocol::message::{Message, Route};

/// Broadcasts a home shard's route to the other workers if it has changed.
pub(crate) fn note_route(worker: &mut WorkerState, shard: ShardId) {
    let leader = worker.replicas.shards.leader_of(shard);
    let replica = worker.replicas.shards.replica(shard);
    let now = (leader, replica.locations.since());
    if worker.router.shards[shard].routed == now {
        return;
    }
    worker.router.shards[shard].routed = now;
    let route = Route { leader, replicas: replica.locations.all().collect() };
    worker
        .cx
        .turn
        .broadcast(&worker.cx.topology, &|| Message::Route { shard, route: route.clone() });
    worker.router.routes.insert(shard, route);
}

/// Shares a peer's details with all workers, since any of them may redirect to it.
pub(crate) fn on_about(worker: &mut WorkerState, from: NodeId, about: PeerAbout) {
    worker
        .cx
        .turn
        .broadcast(&worker.cx.topology, &|| Message::About { node: from, about: about.clone() });
    let before = worker.cx.topology.static_level(&worker.cx.links);
    note_about(worker, from, about);
    let level = worker.cx.topology.static_level(&worker.cx.links);
    if level > before && !worker.cx.topology.is_dynamic() {
        worker.cx.turn.effects.push(Effect::StaticLevel(level));
    }
}

pub(crate) fn note_about(worker: &mut WorkerState, node: NodeId, about: PeerAbout) {
    worker.cx.links.on_about(node, about);
    crate::server_commands::sentinel::announce(worker);
}

/// Returns the shard's leader, if reachable.
pub(crate) fn route_to(worker: &WorkerState, shard: ShardId) -> Option<NodeId> {
    let leader = worker.router.routes.get(&shard)?.leader?;
    let here = leader == worker.cx.links.node || worker.cx.links.is_up(leader);
    here.then_some(leader)
}

/// Returns the host and port at which the client `conn` can reach `node`.
pub(crate) fn client_address(
    worker: &WorkerState,
    node: NodeId,
    conn: &Conn,
) -> Option<(String, u16)> {
    if node == worker.cx.links.node {
        let own = &worker.cx.config.about.client_address;
        return parse_address(own).or_else(|| parse_address(&conn.local));
    }
    let about = worker.cx.links.about(node);
    let advertised = about.and_then(|about| parse_address(&about.client_address));
    let address = advertised.or_else(|| {
        let map = worker.cx.topology.cluster_map()?;
        parse_address(&map.nodes.get(&node)?.client_address)
    })?;
    let own = parse_address(&worker.cx.config.about.client_address);
    (!leads_astray(&address, own.as_ref(), is_local(&conn.peer))).then_some(address)
}

/// Returns a `MOVED` error for a single-shard command if the client is cluster-aware and
/// another node leads.
pub(crate) fn redirect(
    worker: &WorkerState,
    conn: &Conn,
    spec: &Spec,
    args: &[&[u8]],
    positions: &KeyPositions,
    shard: ShardId,
) -> Option<String> {
    match conn.redirects {
        Redirects::Never => return None,
        Redirects::Writes if spec.flags & flag::WRITES == 0 => return None,
        Redirects::Writes | Redirects::All => {}
    }
    let leader = route_to(worker, shard).filter(|leader| *leader != worker.cx.links.node)?;
    let mut keys = positions.iter().filter_map(|&at| args.get(at)).copied();
    let first = keys.next()?;
    let (slot, default) = (slot_of(unescape(first)), worker.replicas.shards.default_space().id);
    let fits = |key: &[u8]| {
        slot_of(unescape(key)) == slot
            && worker.replicas.shards.db.map().space_of(key).id == default
    };
    if !conn.watched.is_empty() || !fits(first) || !keys.all(fits) {
        return None;
    }
    let (host, port) = client_address(worker, leader, conn)?;
    Some(format!("MOVED {slot} {host}:{port}"))
}

/// Whether a peer's loopback address would send the client to the wrong place, as when every node
/// advertises 127.0.0.1. `own` is this node's address.
fn leads_astray(
    address: &(String, u16),
    own: Option<&(String, u16)>,
    client_is_here: bool,
) -> bool {
    let is_loopback = address.0 == "localhost" || is_local(&address.0);
    is_loopback && (!client_is_here || own == Some(address))
}

/// Parses `HOST:PORT`. Returns `None` if clients could not connect to it.
fn parse_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (!matches!(host, "" | "0.0.0.0" | "::")).then(|| (host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::{leads_astray, parse_address};

    #[test]
    fn nobody_is_sent_to_its_own_machine_for_another_node() {
        let at = |host: &str, port| (host.to_owned(), port);
        let own = at("127.0.0.1", 6379);
        assert!(leads_astray(&own, Some(&own), true), "it would come back here");
        for host in ["127.0.0.1", "::1", "localhost"] {
            assert!(leads_astray(&at(host, 6380), Some(&own), false), "{host}");
            assert!(
                !leads_astray(&at(host, 6380), Some(&own), true),
                "{host}: nodes of one machine"
            );
        }
        assert!(!leads_astray(&at("db2", 6379), Some(&own), false));
    }

    #[test]
    fn addresses_are_those_that_clients_can_use() {
        assert_eq!(parse_address("a.b:1"), Some(("a.b".into(), 1)));
        assert_eq!(parse_address("[::1]:6379"), Some(("::1".into(), 6379)));
        for useless in ["", "a", ":1", "0.0.0.0:1", "[::]:1", "a:0", "a:x"] {
            assert_eq!(parse_address(useless), None, "{useless}");
        }
    }
}
