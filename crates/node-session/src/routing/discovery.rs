//! Which nodes a cluster-aware client is told about.
//!
//! A slot map sends keys of every space to one master. So under residency rules it shows only the nodes that
//! may serve the same keys as the one that was asked. These agree on who stands in for the other leaders.
//!
//! A client that started inside before a rule still has outside nodes in its map. Those lead it back. They
//! redirect no other client, because one that is outside would then fetch the data.

use super::redirects::client_address;
use crate::conn::Conn;
use crate::host::HasSessions;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::slot::slot_of;
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_router::routes::route_to;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeMap;

/// Client addresses whose first reading of the slot map a worker remembers.
/// At the bound: further cluster-aware clients must be restarted after a new residency rule.
const SEEDS_MAX: usize = 100_000;

/// The node at which each client address first read the slot map, if that map included this node.
#[derive(Debug, Default)]
pub struct Seeds(BTreeMap<Vec<u8>, Option<NodeId>>);

impl Seeds {
    /// Returns whether the address is new.
    pub fn note(&mut self, address: &[u8], seed: Option<NodeId>) -> bool {
        let is_new = self.0.len() < SEEDS_MAX && !self.0.contains_key(address);
        if is_new {
            self.0.insert(address.to_vec(), seed);
        }
        is_new
    }

    pub fn addresses(&self) -> impl Iterator<Item = &[u8]> {
        self.0.keys().map(Vec::as_slice)
    }
}

/// Returns a client's address without its port.
pub fn address_of(conn: &Conn) -> &[u8] {
    conn.peer.rsplit_once(':').map_or(&*conn.peer, |(address, _)| address).as_bytes()
}

/// How a connection is told that its key belongs inside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Correction {
    /// It is younger than the rule, so its client may have chosen this node.
    Never,
    /// It gets `RESIDENCY` first, so that the application learns that a command has travelled outside.
    AfterError,
    Redirect,
}

/// Returns the node whose slot map a client gets.
pub fn viewpoint(worker: &Stack<impl HasSessions>, conn: &Conn) -> NodeId {
    inside_seed(worker, conn).unwrap_or(worker.cx.links.node)
}

/// Returns the node at which the client started, if a later rule includes that one and excludes this one.
pub(crate) fn inside_seed(worker: &Stack<impl HasSessions>, conn: &Conn) -> Option<NodeId> {
    let seed = (*worker.sessions.clients.seeds.0.get(address_of(conn))?)?;
    worker
        .cx
        .topology
        .cluster_map()?
        .rule_index
        .serves_more(seed, worker.cx.links.node)
        .then_some(seed)
}

/// Returns a `MOVED` error in place of `RESIDENCY`, on which clients do not reload their maps.
pub(crate) fn lead_back(
    worker: &Stack<impl HasSessions>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) -> Option<ErrorReply> {
    let Command::Data(spec) = command else { return None };
    let seed = inside_seed(worker, conn)
        .filter(|_| conn.correction != Correction::Never && conn.selected.number == 0)?;
    if std::mem::replace(&mut conn.correction, Correction::Redirect) == Correction::AfterError {
        return None;
    }
    let slot = slot_of(keys_of(spec, args).first()?);
    let shard = deciding_shard(worker, conn, slot);
    let (host, port) = client_address(
        &worker.cx,
        master(&worker.cx, seed, shard, route_to(worker, shard))?,
        conn,
    )?;
    Some(error_reply!("MOVED {slot} {host}:{port}"))
}

/// Returns the shard whose leader a client sees as the master of `slot`. The main port is one server, so
/// its map has one master, which forwards.
pub fn deciding_shard(worker: &Stack<impl HasSessions>, conn: &Conn, slot: u16) -> ShardId {
    worker.replicas.shards.default_space().shard_at(if conn.sees_one_node() { slot } else { 0 })
}

/// Whether the slot map of `viewpoint` may include `node`.
pub fn is_shown(cx: &Context, viewpoint: NodeId, node: NodeId) -> bool {
    let Some(map) = cx.topology.cluster_map().filter(|map| map.rule_index.has_rules) else {
        return true;
    };
    let mut nodes = [viewpoint].into_iter().chain(map.nodes.keys().copied());
    nodes
        .find(|it| map.may_serve_keys(*it, Some(0)))
        .is_none_or(|it| map.rule_index.are_alike(it, node))
}

/// Returns the master of a shard's slots, given its leader. `None` leaves them with this node.
pub fn master(
    cx: &Context,
    viewpoint: NodeId,
    shard: ShardId,
    leader: Option<NodeId>,
) -> Option<NodeId> {
    if is_shown(cx, viewpoint, leader.unwrap_or(cx.links.node)) {
        return leader;
    }
    let members = cx.topology.cluster_map()?.nodes.iter();
    let shown = members.filter(|(node, _)| is_shown(cx, viewpoint, **node));
    let ranked =
        Vec::from_iter(shown.map(|(node, it)| ((!cx.links.reaches(*node), it.draining), *node)));
    let best = ranked.iter().min()?.0;
    let candidates = Vec::from_iter(ranked.iter().filter(|it| it.0 == best));
    Some(candidates[shard as usize % candidates.len()].1)
}
