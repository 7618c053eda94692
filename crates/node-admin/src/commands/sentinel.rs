//! The Sentinel protocol, through which plain clients find another node when theirs fails.
//!
//! Any node serves any key, so the *master* is only a recommendation and needs no election. It is the
//! reachable node of the asked node's region that has served for longest, so it does not fail back. A
//! node that is cut off from the majority names none, and clients then ask the next. Under the name of
//! a space, it names one for as long as it serves that space.

use crate::commands::REDIS_VERSION;
use crate::commands::cluster::name as run_id;
use crate::commands::{ServerSpec, command, container, run_sub};
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_cluster::ports::Port;
use quorate_data::command::flag;
use quorate_node_context::rights::check_access;
use quorate_node_context::topology::Distance;
use quorate_node_router::routes::can_serve;
use quorate_node_router::routes::is_in_majority;
use quorate_node_session::conn::Conn;
use quorate_node_session::conn::Parked;
use quorate_node_session::handlers::notifier;
use quorate_node_session::introduction;
use quorate_node_session::notify::sentinel_events::SWITCH_MASTER;
use quorate_node_session::routing::redirects::{port_address, ports_of};
use quorate_protocol::ids::NO_CONN;
use quorate_protocol::message::{Message, Question};
use quorate_protocol::peer::inquiry::STEP_DOWN;
use quorate_resp::Reply;
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub(crate) const COMMANDS: &[ServerSpec] = &[SENTINEL];

const ANY: u32 = flag::NOSCRIPT | flag::LOADING | flag::STALE;

const SENTINEL: ServerSpec =
    container("sentinel", SUBS, |worker, conn, args| run_sub(worker, conn, &SENTINEL, args))
        .with(ANY)
        .categories(&["connection"])
        .doc("", "Names the nodes for clients of Redis Sentinel.");

const SUBS: &[ServerSpec] = &[
    command("ckquorum", 3, ANY, sentinel).doc("name", "Checks that this node reaches a majority."),
    command("failover", 3, ANY | flag::ADMIN, sentinel)
        .doc("name", "Makes the sentinels name another node."),
    command("get-master-addr-by-name", 3, ANY, sentinel)
        .doc("name", "Returns the address of the node to use."),
    command("get-primary-addr-by-name", 3, ANY, sentinel)
        .doc("name", "Returns the address of the node to use."),
    ServerSpec::help(sentinel).with(ANY),
    command("master", 3, ANY, sentinel).doc("name", "Describes the node to use."),
    command("masters", 2, ANY, sentinel).doc("", "Returns a list that describes the node to use."),
    command("myid", 2, ANY, sentinel).doc("", "Returns this node's id."),
    command("primaries", 2, ANY, sentinel)
        .doc("", "Returns a list that describes the node to use."),
    command("primary", 3, ANY, sentinel).doc("name", "Describes the node to use."),
    command("replicas", 3, ANY, sentinel)
        .doc("name", "Returns an empty list: every node is a master."),
    command("sentinels", 3, ANY, sentinel)
        .doc("name", "Describes the other nodes of this region as sentinels."),
    command("slaves", 3, ANY, sentinel)
        .doc("name", "Returns an empty list: every node is a master."),
];

const HELP: &[(&str, &str)] = &[
    ("CKQUORUM <name>", "Check that this node reaches a majority."),
    ("FAILOVER <name>", "Name another node."),
    ("GET-MASTER-ADDR-BY-NAME <name>", "Return the address of the node to use."),
    ("MASTER <name>", "Describe that node."),
    ("MASTERS", "Return a list with that description."),
    ("MYID", "Return this node's id."),
    ("REPLICAS <name>", "Return an empty list: every node is a master."),
    ("SENTINELS <name>", "Describe the other nodes of this region as sentinels."),
];

/// How long the master may be unreachable without an event, which covers the change to a tunnel.
const GRACE_MS: quorate_base::Millis = 1_500;

const NO_QUORUM: &str = "NOQUORUM This node does not reach a majority; ask another one";

const NO_ADDRESS: &str = "ERR This node has no address for clients; start it with --announce";

/// The reachable nodes of this region, the master first.
struct View {
    name: String,
    nodes: Vec<Peer>,
    has_quorum: bool,
}

struct Peer {
    id: NodeId,
    host: String,
    port: u16,
    sentinel_port: Option<u16>,
}

fn sentinel(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (views, own, port) = (View::all(worker, conn), worker.cx.links.node, conn.port);
    let Some(master) = views[0].nodes.first() else { return conn.error(NO_ADDRESS) };
    worker.cx.links.watch(master.id);
    let sub = String::from_utf8_lossy(args[1]).to_lowercase().replace("primary", "master");
    let view = views.iter().find(|it| args.get(2) == Some(&it.name.as_bytes()));
    let mut reply = conn.reply();
    match (&*sub, view) {
        ("help", _) => crate::commands::help(&mut reply, "SENTINEL", HELP),
        ("myid", _) => reply.bulk(run_id(own).as_bytes()),
        ("masters" | "primaries", _) => {
            reply.array(views.len());
            views.iter().for_each(|view| view.describe(&mut reply, "master", master));
        }
        ("get-master-addr-by-name", Some(view)) if view.has_quorum => {
            reply.array(2);
            reply.bulk(master.host.as_bytes());
            reply.bulk(master.port.to_string().as_bytes());
        }
        // Only this makes every library ask the next sentinel. Some take a null or an error as final.
        ("get-master-addr-by-name", Some(_)) if port == Port::Sentinel => {
            conn.parked = Some(Parked::Closing);
        }
        ("get-master-addr-by-name", _) => reply.null_array(),
        (_, None) => reply.error(b"ERR No such master with that name"),
        ("master", Some(view)) => view.describe(&mut reply, "master", master),
        // Every node's role is `master`, and clients refuse a replica that says so.
        ("replicas" | "slaves", Some(_)) => reply.array(0),
        ("sentinels", Some(view)) => {
            view.list(&mut reply, "sentinel", |it| it.id != own && it.sentinel_port.is_some());
        }
        (_, Some(view)) if !view.has_quorum => conn.error(NO_QUORUM),
        ("ckquorum", Some(view)) => {
            reply.simple(&format!("OK {} usable Sentinels", view.nodes.len()));
        }
        ("failover", Some(view)) => fail_over(worker, conn, view, args),
        _ => unreachable!("SUBS has no other subcommand"),
    }
}

fn fail_over(worker: &mut WorkerState, conn: &mut Conn, view: &View, args: &[&[u8]]) {
    let is_open = conn.port == Port::Sentinel && worker.cx.config.about.sentinel_password.is_none();
    let default = worker.cx.functions.known.definitions.users.get(quorate_cluster::users::DEFAULT);
    let anybody = default.filter(|user| user.accepts(b"")).cloned();
    let access = anybody.map(|user| worker.cx.functions.access_of(&worker.cx.commands, &user));
    let command = worker.cx.commands.get(args[0]).expect("it is executing");
    if is_open && access.is_none_or(|it| check_access(&it, command, args).is_err()) {
        conn.error("NOPERM This port has no password: log in at the main port to start a failover");
    } else if view.nodes.get(1).is_none_or(|next| {
        byzantine_access(worker, next.id) < byzantine_access(worker, view.nodes[0].id)
    }) {
        conn.error("NOGOODSLAVE No suitable replica to promote");
    } else if view.nodes[0].id == worker.cx.links.node {
        crate::commands::ask::ask(worker, conn, &Question::StepDown);
    } else {
        crate::inquiries::ask(&mut worker.cx, view.nodes[0].id, 0, &[STEP_DOWN]);
        crate::inquiries::confirm(worker, conn);
    }
}

/// Replies to `ROLE` on the Sentinel port.
pub(crate) fn role(worker: &WorkerState, conn: &mut Conn) {
    let (views, mut reply) = (View::all(worker, conn), conn.reply());
    reply.array(2);
    reply.bulk(b"sentinel");
    reply.array(views.len());
    views.iter().for_each(|view| reply.bulk(view.name.as_bytes()));
}

/// Replies to `INFO` on the Sentinel port, which tells nothing about the data.
pub(crate) fn info(worker: &WorkerState, conn: &mut Conn) {
    let (views, id) = (View::all(worker, conn), run_id(worker.cx.links.node));
    let mut text = format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{id}\r\n"
    );
    text += &format!("\r\n# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n", views.len());
    for (at, View { name, nodes, has_quorum, .. }) in views.iter().enumerate() {
        let Some(Peer { host, port, .. }) = nodes.first() else { continue };
        let status = if *has_quorum { "ok" } else { "sdown" };
        text += &format!("master{at}:name={name},status={status},address={host}:{port},");
        text += &format!("slaves=0,sentinels={}\r\n", nodes.len());
    }
    conn.reply().verbatim("txt", &text);
}

/// Ranks this node behind all others. Worker 0 decides, and tells the rest.
pub fn step_down(worker: &mut WorkerState) {
    let cx = &mut worker.cx;
    if cx.id != 0 || !cx.topology.in_cluster() {
        return;
    }
    let ranks = cx.links.nodes.iter().filter_map(|it| Some(cx.links.about(*it)?.process.rank + 1));
    cx.links.rank = Some(ranks.fold(cx.turn.now.wall, u64::max));
    let (node, about) = (cx.links.node, introduction::describe(worker));
    worker
        .cx
        .turn
        .broadcast(&worker.cx.topology, &|| Message::About { node, about: about.clone() });
    introduction::send_to_all(worker);
    announce(worker);
}

pub fn on_peer_down(worker: &mut WorkerState, node: NodeId) {
    if worker.admin.masters.values().any(|it| *it == node) {
        worker.admin.announce_at.get_or_insert(worker.cx.turn.now.mono + GRACE_MS);
    }
}

pub fn tick(worker: &mut WorkerState) {
    if worker.admin.announce_at.take_if(|at| *at <= worker.cx.turn.now.mono).is_some() {
        announce(worker);
    }
}

/// Sends the events of a failover if the master has changed.
pub fn announce(worker: &mut WorkerState) {
    if worker.admin.announce_at.is_some() {
        return;
    }
    // Subscribers reach other nodes in the way that they reach this one.
    let entry =
        worker.cx.topology.cluster_map().and_then(|map| map.nodes.get(&worker.cx.links.node));
    let own = entry
        .filter(|it| !it.client_address.is_empty())
        .map_or(&worker.cx.config.about.client_address, |it| &it.client_address)
        .replace("localhost", "127.0.0.1");
    let conn = Conn::new(NO_CONN, own.clone(), own, 0);
    let Some(new) = View::new(worker, &conn, "", true).nodes.first().map(|it| it.id) else {
        return;
    };
    if BTreeSet::from_iter(worker.admin.masters.values()) == [&new].into() {
        return;
    }
    let views = View::all(worker, &conn);
    let known = std::mem::take(&mut worker.admin.masters);
    for (at, View { name, has_quorum, .. }) in views.iter().enumerate() {
        // A name that is new has had the same master as the others.
        let old = known.get(name).or(known.values().next()).copied().unwrap_or(new);
        worker.admin.masters.insert(name.clone(), if *has_quorum { new } else { old });
        for port in [Port::Main, Port::Sentinel].into_iter().filter(|_| *has_quorum && old != new) {
            let [from, to] = [old, new].map(|node| {
                let (host, port) =
                    data_address(worker, node, &conn, port).unwrap_or(("?".into(), 0));
                format!("{host} {port}")
            });
            let (is_down, master) =
                (!worker.cx.links.reaches(old), format!("master {name} {from}"));
            let mut send =
                |channel, text: &str| notifier(worker).send_event(port, channel, text.as_bytes());
            if port == Port::Sentinel {
                if is_down {
                    send(b"+sdown", &master);
                    send(b"+odown", &format!("{master} #quorum 1/1"));
                }
                send(b"+failover-end", &master);
            }
            if port == Port::Sentinel || at == 0 {
                send(SWITCH_MASTER, &format!("{name} {from} {to}"));
            }
        }
    }
}

/// Only gateways serve a byzantine space, so they come first.
fn byzantine_access(worker: &WorkerState, node: NodeId) -> u64 {
    match worker.cx.links.process(node) {
        _ if node == worker.cx.links.node => worker.sessions.clients.byzantine.access(),
        process => process.map_or(0, |it| it.byzantine_access),
    }
}

/// Returns where the Sentinel clients of `port` send their commands.
fn data_address(
    worker: &WorkerState,
    node: NodeId,
    conn: &Conn,
    port: Port,
) -> Option<(String, u16)> {
    port_address(
        &worker.cx,
        node,
        conn,
        if port == Port::Sentinel { Port::Standalone } else { port },
    )
}

impl View {
    /// Returns the view under the configured name, and then one for each named space.
    fn all(worker: &WorkerState, conn: &Conn) -> Vec<Self> {
        let first = &worker.sessions.clients.settings.master_name;
        let has_keys = worker
            .cx
            .topology
            .cluster_map()
            .is_none_or(|map| map.may_serve_keys(worker.cx.links.node, None));
        let mut all = vec![Self::new(worker, conn, first, has_keys && is_in_majority(worker))];
        let Some(map) = worker.cx.topology.cluster_map() else { return all };
        let shards = map.shards_in_use().into_iter().filter(|it| !can_serve(worker, *it));
        let unserved = BTreeSet::from_iter(shards.filter_map(|it| Some(map.space_of(it)?.id)));
        for space in map
            .spaces
            .iter()
            .filter(|it| it.name != *first && (!it.prefix.is_empty() || !it.regions.is_empty()))
        {
            let is_inside =
                space.residency.is_none() || map.is_inside(&space.regions, worker.cx.links.node);
            all.push(Self::new(
                worker,
                conn,
                &space.name,
                is_inside && !unserved.contains(&space.id),
            ));
        }
        all
    }

    fn new(worker: &WorkerState, conn: &Conn, name: &str, has_quorum: bool) -> Self {
        let cx = &worker.cx;
        let rank = |id| match cx.links.process(id) {
            _ if id == cx.links.node => introduction::rank(cx),
            process => process.map_or(u64::MAX, |it| it.rank),
        };
        let mut near = Vec::from_iter(cx.links.reachable().chain([cx.links.node]));
        near.retain(|id| cx.topology.distance(*id) != Distance::OtherRegion);
        near.sort_unstable_by_key(|id| (Reverse(byzantine_access(worker, *id)), rank(*id), *id));
        let nodes = near.into_iter().filter_map(|id| {
            let (host, port) = data_address(worker, id, conn, conn.port)?;
            let sentinel_port = if conn.port == Port::Main {
                Some(port)
            } else {
                ports_of(cx, id).number(Port::Sentinel)
            };
            Some(Peer { id, host, port, sentinel_port })
        });
        Self { name: name.into(), nodes: nodes.collect(), has_quorum }
    }

    fn list(&self, reply: &mut Reply<'_>, role: &str, includes: impl Fn(&Peer) -> bool) {
        let nodes = self.nodes.iter().filter(|it| includes(it));
        reply.array(nodes.clone().count());
        nodes.for_each(|node| self.describe(reply, role, node));
    }

    fn describe(&self, reply: &mut Reply<'_>, role: &str, node: &Peer) {
        let port = node.sentinel_port.filter(|_| role == "sentinel").unwrap_or(node.port);
        let name =
            if role == "master" { self.name.clone() } else { format!("{}:{port}", node.host) };
        let mut fields = vec![
            ("name", name),
            ("ip", node.host.clone()),
            ("port", port.to_string()),
            ("runid", run_id(node.id)),
            ("flags", if self.has_quorum { role.into() } else { format!("s_down,{role}") }),
        ];
        if role == "master" {
            fields.extend([
                ("role-reported", role.into()),
                ("config-epoch", "0".into()),
                ("num-slaves", "0".into()),
                ("num-other-sentinels", (self.nodes.len() - 1).to_string()),
                ("quorum", (self.nodes.len() / 2 + 1).to_string()),
            ]);
        }
        reply.map(fields.len());
        for (name, value) in fields {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}
