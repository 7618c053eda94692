//! CLUSTER, READONLY, READWRITE and ASKING: Redis Cluster emulation.
//!
//! A Redis Cluster node is either a master or the replica of one master. Here each shard has its
//! own leader, so a node may be both. The cluster port shows it as a master if it leads a shard of the
//! default space, else as a replica of the leader of its first shard. The main port is one server: the
//! leader of the first shard is the master of all slots, and nobody is redirected. Slots without a known
//! leader are shown as this node's, which forwards their requests or waits for a leader.
//!
//! These commands never change the cluster; `QUORATE` does.

use crate::commands::info::is_cluster;
use crate::commands::{ServerSpec, command, container, run_sub};
use crate::inquiries;
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_base::limits::SLOTS;
use quorate_base::slot::slot_of;
use quorate_cluster::ports::Port;
use quorate_data::command::{Spec, flag};
use quorate_data::parse::integer;
use quorate_data::place::HASH_BITS;
use quorate_node_context::context::Context;
use quorate_node_router::routes::is_in_majority;
use quorate_node_router::routes::route_to;
use quorate_node_session::conn::{Conn, Redirects};
use quorate_node_session::routing::discovery;
use quorate_node_session::routing::fanout::ask_slot;
use quorate_node_session::routing::redirects::client_address;
use quorate_protocol::message::Question;
use quorate_protocol::peer::inquiry::{EARLIER_READERS, READERS};
use quorate_resp::Reply;
use std::collections::BTreeMap;
use std::fmt::Write as _;

const ANY: u32 = flag::LOADING | flag::STALE;
const SEES: u32 = flag::STALE;
const LOOKS: u32 = flag::ADMIN | flag::STALE;
const CHANGES: u32 = LOOKS | flag::NO_ASYNC_LOADING;

/// The commands of Redis Cluster.
pub(crate) const COMMANDS: &[ServerSpec] = &[
    CLUSTER,
    command("asking", 1, flag::FAST, |worker, conn, _| {
        set_redirects(&mut worker.cx, conn, Redirects::All);
    })
    .categories(&["connection"])
    .doc("", "Enables the cluster port's redirects for this connection."),
    command("readonly", 1, ANY | flag::FAST, |worker, conn, _| {
        conn.staleness.is_readonly = is_cluster(&worker.cx, conn.port);
        set_redirects(&mut worker.cx, conn, Redirects::Writes);
    })
    .categories(&["connection"])
    .doc(
        "",
        "Disables redirects for this connection's reads, and accepts a space's staleness bound.",
    ),
    command("readwrite", 1, ANY | flag::FAST, |worker, conn, _| {
        conn.staleness.is_readonly = false;
        set_redirects(&mut worker.cx, conn, Redirects::All);
    })
    .categories(&["connection"])
    .doc("", "Ends READONLY."),
];

const CLUSTER: ServerSpec =
    container("cluster", SUBS, |worker, conn, args| match is_cluster(&worker.cx, conn.port) {
        true => run_sub(worker, conn, &CLUSTER, args),
        false => conn.error(DISABLED),
    })
    .doc("", "Describes the cluster to Redis Cluster clients.");

/// The error of a standalone node, as in Redis.
const DISABLED: &str = "ERR This instance has cluster support disabled";

/// The error for commands that reconfigure a Redis Cluster manually.
const UNSUPPORTED: &str = "ERR This cluster manages its nodes, slots and leaders automatically. \
     Add nodes with `quorate serve --join`; remove them with `quorate node drain` and `remove`";

const SUBS: &[ServerSpec] = &[
    command("addslots", -3, CHANGES, unsupported)
        .doc("slot...", "Not supported: slots are assigned automatically."),
    command("addslotsrange", -4, CHANGES, unsupported)
        .doc("(start end)...", "Not supported: slots are assigned automatically."),
    command("bumpepoch", 2, CHANGES, unsupported).doc("", "Not supported: there are no epochs."),
    COUNT_FAILURE_REPORTS,
    COUNTKEYSINSLOT,
    command("delslots", -3, CHANGES, unsupported)
        .doc("slot...", "Not supported: slots are assigned automatically."),
    command("delslotsrange", -4, CHANGES, unsupported)
        .doc("(start end)...", "Not supported: slots are assigned automatically."),
    command("failover", -2, CHANGES, unsupported)
        .doc("[FORCE|TAKEOVER]", "Not supported: failover is automatic."),
    command("flushslots", 2, CHANGES, unsupported)
        .doc("", "Not supported: slots are assigned automatically."),
    command("forget", 3, CHANGES, unsupported).doc("node", "Not supported: use QUORATE NODE."),
    GETKEYSINSLOT,
    Spec::help(help),
    INFO,
    command("keyslot", 3, SEES, |_, conn, args| conn.reply().int(i64::from(slot_of(args[2]))))
        .doc("key", "Returns the hash slot of a key."),
    LINKS,
    command("meet", -4, CHANGES, unsupported)
        .doc("ip port", "Not supported: use quorate serve --join."),
    command("myid", 2, SEES, |worker, conn, _| {
        conn.reply().bulk(name(worker.cx.links.node).as_bytes());
    })
    .doc("", "Returns the id of this node."),
    MYSHARDID,
    NODES,
    command("replicas", 3, LOOKS, replicas).doc("node", "Shows the replicas of a master."),
    command("replicate", 3, CHANGES, unsupported)
        .doc("node", "Not supported: replicas are placed automatically."),
    command("reset", -2, LOOKS | flag::NOSCRIPT, unsupported)
        .doc("[HARD|SOFT]", "Not supported: use QUORATE NODE."),
    command("saveconfig", 2, CHANGES, |_, conn, _| conn.reply().ok())
        .doc("", "Does nothing: the configuration is always durable."),
    command("set-config-epoch", 3, CHANGES, unsupported)
        .doc("epoch", "Not supported: there are no epochs."),
    command("setslot", -4, CHANGES, unsupported)
        .doc("slot action [node]", "Not supported: slots are assigned automatically."),
    SHARDS,
    command("slaves", 3, LOOKS, replicas).doc("node", "Shows the replicas of a master."),
    SHOW_SLOTS,
];

fn unsupported(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    conn.error(UNSUPPORTED);
}

/// Chooses which commands the cluster port redirects.
fn set_redirects(cx: &mut Context, conn: &mut Conn, redirects: Redirects) {
    if !is_cluster(cx, conn.port) {
        return conn.error(DISABLED);
    }
    if conn.port == Port::Cluster {
        conn.redirects = redirects;
    }
    conn.reply().ok();
}

/// Tells all workers and nodes of a new reader of the slot map, since a later residency rule must know
/// where it started. Returns false if the client should ask another node.
fn admit_map_reader(worker: &mut WorkerState, conn: &mut Conn) -> bool {
    let (address, cx) = (discovery::address_of(conn), &mut worker.cx);
    if worker.sessions.clients.seeds.note(address, None) {
        cx.turn.broadcast_question(&cx.topology, &Question::MapReaders(vec![address.into()], None));
        for node in Vec::from_iter(cx.links.reachable()) {
            inquiries::ask(cx, node, 0, &[READERS, address]);
        }
    }
    if conn.port != Port::Main && !is_in_majority(worker) {
        conn.error("CLUSTERDOWN This node cannot reach a majority; ask another one");
        return false;
    }
    true
}

/// Tells a newly linked node who has read a slot map so far.
pub(crate) fn send_map_readers(worker: &mut WorkerState, node: NodeId) {
    let addresses = worker.sessions.clients.seeds.addresses();
    let words = Vec::from_iter([EARLIER_READERS].into_iter().chain(addresses));
    if words.len() > 1 {
        inquiries::ask(&mut worker.cx, node, 0, &words);
    }
}

// --- the cluster as Redis would see it -------------------------------------------------------

/// An inclusive range of slots.
type Range = (u16, u16);

/// A node as presented to Redis Cluster clients.
#[derive(Debug, Default)]
struct NodeView {
    /// Host and port for clients, if known.
    address: Option<(String, u16)>,
    /// The slots that it leads, ascending, with adjacent ranges merged.
    slots: Vec<Range>,
    /// The master whose replica it is.
    master: Option<NodeId>,
    up: bool,
}

/// Formats a node id as 40 hexadecimal digits, as in Redis.
pub(crate) fn name(node: NodeId) -> String {
    format!("{node:040x}")
}

/// Builds the Redis Cluster view of all nodes.
fn cluster_view(worker: &WorkerState, conn: &Conn) -> BTreeMap<NodeId, NodeView> {
    let own = worker.cx.links.node;
    let viewpoint = discovery::viewpoint(worker, conn);
    let see = |&node: &NodeId| {
        let up = node == own || worker.cx.links.is_up(node);
        let address = client_address(&worker.cx, node, conn);
        (node, NodeView { address, up, ..NodeView::default() })
    };
    let mut all: BTreeMap<NodeId, NodeView> = worker
        .cx
        .links
        .nodes
        .iter()
        .filter(|it| discovery::is_shown(&worker.cx, viewpoint, **it))
        .chain([&own])
        .map(see)
        .collect();
    let space = worker.replicas.shards.default_space();
    let mut copies = Vec::new();
    let mut first = 0;
    while first < SLOTS {
        let shard = space.shard_at(first);
        let end = (worker.replicas.shards.db.map().places(shard).end >> HASH_BITS) as u16;
        let deciding = discovery::deciding_shard(worker, conn, first);
        let leader = discovery::master(&worker.cx, viewpoint, deciding, route_to(worker, deciding));
        let leader = leader.filter(|leader| all.get(leader).is_some_and(|l| l.address.is_some()));
        let leader = leader.unwrap_or(own);
        let slots = &mut all.entry(leader).or_default().slots;
        match slots.last_mut() {
            Some((_, last)) if *last + 1 == first => *last = end - 1,
            _ => slots.push((first, end - 1)),
        }
        copies.push((shard, leader));
        first = end;
    }
    let leads: Vec<NodeId> =
        all.iter().filter(|(_, seen)| !seen.slots.is_empty()).map(|(node, _)| *node).collect();
    for (node, seen) in all.iter_mut().filter(|(node, _)| {
        !leads.contains(node) && discovery::is_shown(&worker.cx, viewpoint, **node)
    }) {
        let has_replica = |&&(shard, _): &&(_, NodeId)| {
            let route = worker.router.routes().get(&shard);
            route.is_some_and(|r| r.replicas.is_empty() || r.replicas.contains(node))
        };
        // Clients add up every master, even one without slots.
        seen.master = copies.iter().find(has_replica).or(copies.first()).map(|&(_, leader)| leader);
    }
    all
}

/// Returns the nodes shown as replicas of `master`.
fn replicas_of(all: &BTreeMap<NodeId, NodeView>, master: NodeId) -> Vec<(NodeId, &NodeView)> {
    let copies = all.iter().filter(|(_, seen)| seen.master == Some(master));
    copies.map(|(node, seen)| (*node, seen)).collect()
}

const SHOW_SLOTS: ServerSpec =
    command("slots", 2, SEES, slots).doc("", "Shows which node leads which slots.");

fn slots(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if !admit_map_reader(worker, conn) {
        return;
    }
    let all = cluster_view(worker, conn);
    let mut ranges: Vec<(Range, NodeId)> = Vec::new();
    for (node, seen) in &all {
        ranges.extend(seen.slots.iter().map(|range| (*range, *node)));
    }
    ranges.sort_unstable();
    // A node that has just started has no links yet, but its clients must still learn of the
    // others.
    let is_alone = all.values().filter(|seen| seen.up).count() <= 1;
    let mut reply = conn.reply();
    reply.array(ranges.len());
    for ((first, last), leader) in ranges {
        let mut nodes = vec![(leader, &all[&leader])];
        nodes.extend(replicas_of(&all, leader).into_iter().filter(|(_, s)| s.up || is_alone));
        nodes.retain(|(node, seen)| seen.address.is_some() || *node == leader);
        reply.array(2 + nodes.len());
        reply.int(i64::from(first));
        reply.int(i64::from(last));
        for (node, seen) in nodes {
            let (host, port) = seen.address.clone().unwrap_or_default();
            reply.array(4);
            reply.bulk(host.as_bytes());
            reply.int(i64::from(port));
            reply.bulk(name(node).as_bytes());
            reply.map(0);
        }
    }
}

const SHARDS: ServerSpec =
    command("shards", 2, SEES, shards).doc("", "Shows the masters with their slots and replicas.");

fn shards(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if !admit_map_reader(worker, conn) {
        return;
    }
    let all = cluster_view(worker, conn);
    let masters: Vec<_> = all.iter().filter(|(_, seen)| seen.master.is_none()).collect();
    let mut reply = conn.reply();
    reply.array(masters.len());
    for (&master, seen) in masters {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * seen.slots.len());
        for (first, last) in &seen.slots {
            reply.int(i64::from(*first));
            reply.int(i64::from(*last));
        }
        let mut nodes = vec![(master, seen)];
        nodes.extend(replicas_of(&all, master));
        reply.bulk(b"nodes");
        reply.array(nodes.len());
        nodes.into_iter().for_each(|(node, seen)| describe(&mut reply, node, seen));
    }
}

/// A node in the reply to CLUSTER SHARDS.
fn describe(reply: &mut Reply<'_>, node: NodeId, seen: &NodeView) {
    let (host, port) = seen.address.clone().unwrap_or_default();
    reply.map(7);
    reply.bulk(b"id");
    reply.bulk(name(node).as_bytes());
    reply.bulk(b"port");
    reply.int(i64::from(port));
    for field in ["ip", "endpoint"] {
        reply.bulk(field.as_bytes());
        reply.bulk(host.as_bytes());
    }
    reply.bulk(b"role");
    reply.bulk(if seen.master.is_some() { b"replica" } else { b"master" });
    reply.bulk(b"replication-offset");
    reply.int(0);
    reply.bulk(b"health");
    reply.bulk(if seen.up { b"online" } else { b"fail" });
}

/// A node in the reply to CLUSTER NODES:
/// `id host:port@port flags master ping pong epoch link slots`.
fn line(cx: &Context, node: NodeId, seen: &NodeView) -> String {
    let (host, port) = seen.address.clone().unwrap_or_default();
    let mut flags = vec![if seen.master.is_some() { "slave" } else { "master" }];
    if node == cx.links.node {
        flags.insert(0, "myself");
    }
    if !seen.up {
        flags.push("fail");
    }
    if seen.address.is_none() {
        flags.push("noaddr");
    }
    let flags = flags.join(",");
    let master = seen.master.map_or_else(|| "-".into(), name);
    let heard = if seen.up && node != cx.links.node { cx.turn.now.wall } else { 0 };
    let link = if seen.up { "connected" } else { "disconnected" };
    let mut text = format!("{} {host}:{port}@0 {flags} {master} 0 {heard} 0 {link}", name(node));
    for (first, last) in &seen.slots {
        let _ = match first == last {
            true => write!(text, " {first}"),
            false => write!(text, " {first}-{last}"),
        };
    }
    text + "\n"
}

const NODES: ServerSpec =
    command("nodes", 2, SEES, nodes).doc("", "Describes each node in a line.");

fn nodes(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if !admit_map_reader(worker, conn) {
        return;
    }
    let all = cluster_view(worker, conn);
    let text: String = all.iter().map(|(node, seen)| line(&worker.cx, *node, seen)).collect();
    conn.reply().verbatim("txt", &text);
}

/// `CLUSTER REPLICAS id`.
fn replicas(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let all = cluster_view(worker, conn);
    match all.iter().find(|(node, _)| name(**node).as_bytes() == args[2]) {
        None => unknown_node(conn, args[2]),
        Some((_, seen)) if seen.master.is_some() => {
            conn.error("ERR The specified node is not a master");
        }
        Some((&master, _)) => {
            let copies = replicas_of(&all, master);
            let mut reply = conn.reply();
            reply.array(copies.len());
            for (node, seen) in copies {
                reply.bulk(line(&worker.cx, node, seen).trim_end().as_bytes());
            }
        }
    }
}

fn unknown_node(conn: &mut Conn, id: &[u8]) {
    conn.error(&format!("ERR Unknown node {}", String::from_utf8_lossy(id)));
}

const COUNT_FAILURE_REPORTS: ServerSpec = command("count-failure-reports", 3, LOOKS, count_reports)
    .doc("node", "Returns 0: nodes exchange no failure reports.");

/// Always replies 0 for a known node: each node detects failures independently.
fn count_reports(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match worker.cx.links.nodes.iter().any(|node| name(*node).as_bytes() == args[2]) {
        true => conn.reply().int(0),
        false => unknown_node(conn, args[2]),
    }
}

const MYSHARDID: ServerSpec = command("myshardid", 2, SEES, my_shard)
    .doc("", "Returns the id of this node's master, or its own.");

fn my_shard(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let own = worker.cx.links.node;
    let master = cluster_view(worker, conn).get(&own).and_then(|seen| seen.master);
    conn.reply().bulk(name(master.unwrap_or(own)).as_bytes());
}

const INFO: ServerSpec =
    command("info", 2, SEES, info).doc("", "Reports whether every slot has a leader.");

fn info(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let all = cluster_view(worker, conn);
    let space = worker.replicas.shards.default_space();
    let led = (0..SLOTS)
        .filter(|slot| {
            !worker.cx.topology.in_cluster() || route_to(worker, space.shard_at(*slot)).is_some()
        })
        .count();
    let masters = all.values().filter(|seen| !seen.slots.is_empty()).count();
    let version = worker.cx.topology.cluster_map().map_or(0, |map| map.version);
    let state = if led == usize::from(SLOTS) { "ok" } else { "fail" };
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in [
        ("cluster_slots_assigned", u64::from(SLOTS)),
        ("cluster_slots_ok", led as u64),
        ("cluster_slots_pfail", u64::from(SLOTS) - led as u64),
        ("cluster_slots_fail", 0),
        ("cluster_known_nodes", all.len() as u64),
        ("cluster_size", masters as u64),
        ("cluster_current_epoch", version),
        ("cluster_my_epoch", version),
        ("cluster_stats_messages_sent", 0),
        ("cluster_stats_messages_received", 0),
        ("total_cluster_links_buffer_limit_exceeded", 0),
    ] {
        let _ = write!(text, "{name}:{value}\r\n");
    }
    conn.reply().verbatim("txt", &text);
}

const LINKS: ServerSpec =
    command("links", 2, SEES, links).doc("", "Shows the links of this node to others.");

fn links(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let mut links = worker.cx.links.status(worker.cx.metrics.started.wall);
    links.retain(|link| link.up);
    let mut reply = conn.reply();
    reply.array(links.len());
    for link in links {
        reply.map(6);
        for (field, value) in [("direction", "to"), ("node", &*name(link.node))] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"create-time");
        reply.int(link.since as i64);
        reply.bulk(b"events");
        reply.bulk(b"rw");
        for field in ["send-buffer-allocated", "send-buffer-used"] {
            reply.bulk(field.as_bytes());
            reply.int(0);
        }
    }
}

// --- the keys of a slot ----------------------------------------------------------------------

const COUNTKEYSINSLOT: ServerSpec =
    command("countkeysinslot", 3, SEES, count_keys).doc("slot", "Counts the keys of a slot.");

/// `CLUSTER COUNTKEYSINSLOT slot`.
fn count_keys(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match integer(args[2]).map(slot) {
        None => conn.error("ERR value is not an integer or out of range"),
        Some(None) => conn.error("ERR Invalid slot"),
        Some(Some(slot)) => {
            ask_slot(worker, conn, slot, &[b"cluster|countkeysinslot", args[2]], usize::MAX);
        }
    }
}

const GETKEYSINSLOT: ServerSpec =
    command("getkeysinslot", 4, SEES, get_keys).doc("slot count", "Lists keys in a slot.");

/// `CLUSTER GETKEYSINSLOT slot count`.
fn get_keys(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match (integer(args[2]), integer(args[3])) {
        (Some(number), Some(count)) => match (slot(number), usize::try_from(count)) {
            (Some(slot), Ok(count)) => {
                let command: &[&[u8]] = &[b"cluster|getkeysinslot", args[2], args[3]];
                ask_slot(worker, conn, slot, command, count);
            }
            _ => conn.error("ERR Invalid slot or number of keys"),
        },
        _ => conn.error("ERR value is not an integer or out of range"),
    }
}

fn slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS)
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "CLUSTER",
        &[
            ("COUNTKEYSINSLOT <slot>", "Count the keys of a slot, in the whole cluster."),
            ("GETKEYSINSLOT <slot> <count>", "List keys in a slot."),
            ("INFO", "Report whether every slot has a leader."),
            ("KEYSLOT <key>", "Return the hash slot of a key."),
            ("LINKS", "Show the links of this node to others."),
            ("MYID", "Return the id of this node."),
            ("MYSHARDID", "Return the id of this node's master, or its own."),
            (
                "NODES",
                "Show all nodes: <id> <address> <flags> <master> 0 <heard> 0 <link> <slots>.",
            ),
            ("REPLICAS <id>", "Show the replicas of a master."),
            ("SHARDS", "Show the masters with their slots and replicas."),
            ("SLOTS", "Show which node leads which slots of the default space."),
        ],
    );
}

/// Returns the ranges of slots that the slot map assigns to this node.
pub(crate) fn slots_of(worker: &WorkerState, conn: &Conn, node: NodeId) -> Vec<(u16, u16)> {
    cluster_view(worker, conn).remove(&node).map_or(Vec::new(), |it| it.slots)
}
