//! `MOVED` redirects on the cluster port, and the addresses that clients are told.

use crate::conn::{Conn, Redirects};
use crate::host::HasSessions;
use crate::users::rights::is_local;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::slot::slot_of;
use quorate_cluster::ports::{Port, Ports};
use quorate_data::Spec;
use quorate_data::command::{KeyPositions, flag};
use quorate_data::database::unescape;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_router::routes::route_to;

/// Returns the host and port at which the client `conn` can reach `node`.
pub fn client_address(cx: &Context, node: NodeId, conn: &Conn) -> Option<(String, u16)> {
    port_address(cx, node, conn, conn.port)
}

/// Like [`client_address`], for the given port. The main one stands in if `node` has not opened that.
pub fn port_address(cx: &Context, node: NodeId, conn: &Conn, port: Port) -> Option<(String, u16)> {
    let (host, main) = main_address(cx, node, conn)?;
    Some((host, ports_of(cx, node).number(port).unwrap_or(main)))
}

pub fn ports_of(cx: &Context, node: NodeId) -> Ports {
    let of_peer = || cx.links.about(node).map(|it| it.process.ports).unwrap_or_default();
    if node == cx.links.node { cx.config.about.ports } else { of_peer() }
}

fn main_address(cx: &Context, node: NodeId, conn: &Conn) -> Option<(String, u16)> {
    if node == cx.links.node {
        let own = &cx.config.about.client_address;
        let main = |(host, port)| {
            (host, if conn.port == Port::Main { port } else { cx.config.about.port })
        };
        return parse_address(own).or_else(|| parse_address(&conn.local).map(main));
    }
    let about = cx.links.about(node);
    let advertised = about.and_then(|about| parse_address(&about.client_address));
    let address = advertised.or_else(|| {
        let map = cx.topology.cluster_map()?;
        parse_address(&map.nodes.get(&node)?.client_address)
    })?;
    let own = parse_address(&cx.config.about.client_address);
    (!leads_astray(&address, own.as_ref(), is_local(&conn.peer))).then_some(address)
}

/// Returns a `MOVED` error for a single-shard command if the client is cluster-aware and
/// another node leads.
pub(crate) fn redirect(
    worker: &Stack<impl HasSessions>,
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
    let leader = route_to(worker, shard).filter(|leader| {
        *leader != worker.cx.links.node
            && super::discovery::is_shown(
                &worker.cx,
                super::discovery::viewpoint(worker, conn),
                *leader,
            )
    })?;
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
    let (host, port) = client_address(&worker.cx, leader, conn)?;
    Some(format!("MOVED {slot} {host}:{port}"))
}

/// Whether a peer's loopback address would send the client to the wrong place, as when every node
/// advertises 127.0.0.1. `own` is this node's address.
pub(crate) fn leads_astray(
    address: &(String, u16),
    own: Option<&(String, u16)>,
    client_is_here: bool,
) -> bool {
    let is_loopback = address.0 == "localhost" || is_local(&address.0);
    is_loopback && (!client_is_here || own == Some(address))
}

/// Parses `HOST:PORT`. Returns `None` if clients could not connect to it.
pub(crate) fn parse_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (!matches!(host, "" | "0.0.0.0" | "::")).then(|| (host.to_owned(), port))
}

/// Whether all keys of a command are in `slot`. If `None`, it is set from the first key.
pub(crate) fn is_in_slot(slot: &mut Option<u16>, command: Command, args: &[&[u8]]) -> bool {
    let mut positions = KeyPositions::new();
    command.key_positions(args, &mut positions);
    positions.into_iter().map(|at| slot_of(args[at])).all(|of| *slot.get_or_insert(of) == of)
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
