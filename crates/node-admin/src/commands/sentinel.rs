//! The Sentinel protocol, through which plain clients find another node when theirs fails.
//!
//! Any node serves any key, so the *master* is only a recommendation and needs no election: the
//! reachable node with the lowest id in the asked node's region. A node that is cut off from the
//! majority names none, and clients then ask the next.

use crate::commands::{ServerSpec, command, container, run_sub};
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_data::command::flag;
use quorate_node_context::topology::Distance;
use quorate_node_router::routes::is_in_majority;
use quorate_node_session::conn::Conn;
use quorate_node_session::handlers::notifier;
use quorate_node_session::notify::sentinel_events::SWITCH_MASTER;
use quorate_node_session::routing::redirects::client_address;
use quorate_protocol::ids::NO_CONN;
use quorate_resp::Reply;

pub(crate) const COMMANDS: &[ServerSpec] = &[SENTINEL];

const ANY: u32 = flag::NOSCRIPT | flag::LOADING | flag::STALE;

const SENTINEL: ServerSpec =
    container("sentinel", SUBS, |worker, conn, args| run_sub(worker, conn, &SENTINEL, args))
        .with(ANY)
        .categories(&["connection"])
        .doc("", "Names the nodes for clients of Redis Sentinel.");

const SUBS: &[ServerSpec] = &[
    command("ckquorum", 3, ANY, sentinel).doc("name", "Checks that this node reaches a majority."),
    command("get-master-addr-by-name", 3, ANY, sentinel)
        .doc("name", "Returns the address of the node to use."),
    ServerSpec::help(sentinel).with(ANY),
    command("master", 3, ANY, sentinel).doc("name", "Describes the node to use."),
    command("masters", 2, ANY, sentinel).doc("", "Returns a list that describes the node to use."),
    command("myid", 2, ANY, sentinel).doc("", "Returns this node's id."),
    command("replicas", 3, ANY, sentinel).doc("name", "Describes the other nodes of this region."),
    command("sentinels", 3, ANY, sentinel)
        .doc("name", "Describes the other nodes of this region as sentinels."),
    command("slaves", 3, ANY, sentinel).doc("name", "Describes the other nodes of this region."),
];

const HELP: &[(&str, &str)] = &[
    ("CKQUORUM <name>", "Check that this node reaches a majority."),
    ("GET-MASTER-ADDR-BY-NAME <name>", "Return the address of the node to use."),
    ("MASTER <name>", "Describe that node."),
    ("MASTERS", "Return a list with that description."),
    ("MYID", "Return this node's id."),
    ("REPLICAS <name>", "Describe the other nodes of this region."),
    ("SENTINELS <name>", "Describe the other nodes of this region as sentinels."),
];

const NO_QUORUM: &str = "NOQUORUM This node does not reach a majority; ask another one";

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
}

fn sentinel(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (view, own) = (View::new(worker, conn), worker.cx.links.node);
    let Some(master) = view.nodes.first() else {
        return conn.error("ERR This node has no address for clients; start it with --announce");
    };
    let (sub, mut reply) = (args[1].to_ascii_lowercase(), conn.reply());
    let is_known = args.get(2) == Some(&view.name.as_bytes());
    match &sub[..] {
        b"help" => crate::commands::help(&mut reply, "SENTINEL", HELP),
        b"myid" => reply.bulk(crate::commands::cluster::name(own).as_bytes()),
        b"masters" => view.list(&mut reply, "master", |it| it == master.id),
        b"get-master-addr-by-name" if !is_known || !view.has_quorum => reply.null_array(),
        b"get-master-addr-by-name" => {
            reply.array(2);
            reply.bulk(master.host.as_bytes());
            reply.bulk(master.port.to_string().as_bytes());
        }
        b"master" | b"replicas" | b"slaves" | b"sentinels" | b"ckquorum" if !is_known => {
            reply.error(b"ERR No such master with that name");
        }
        b"master" => view.describe(&mut reply, "master", master),
        b"replicas" | b"slaves" => view.list(&mut reply, "slave", |it| it != master.id),
        b"sentinels" => view.list(&mut reply, "sentinel", |it| it != own),
        b"ckquorum" if view.has_quorum => {
            reply.simple(&format!("OK {} usable Sentinels", view.nodes.len()));
        }
        b"ckquorum" => reply.error(NO_QUORUM.as_bytes()),
        _ => unreachable!("SUBS has no other subcommand"),
    }
}

/// Sends `+switch-master` if the master has changed.
pub fn announce(worker: &mut WorkerState) {
    // Subscribers reach other nodes in the way that they reach this one.
    let entry =
        worker.cx.topology.cluster_map().and_then(|map| map.nodes.get(&worker.cx.links.node));
    let own = entry
        .filter(|it| !it.client_address.is_empty())
        .map_or(&worker.cx.config.about.client_address, |it| &it.client_address)
        .replace("localhost", "127.0.0.1");
    let View { name, nodes, has_quorum } =
        View::new(worker, &Conn::new(NO_CONN, own.clone(), own, 0));
    let Some(Peer { host, port, .. }) = nodes.into_iter().next().filter(|_| has_quorum) else {
        return;
    };
    let new = (host, port);
    if let Some(old) = worker.sessions.clients.master.replace(new.clone()).filter(|old| *old != new)
    {
        let text = format!("{name} {} {} {} {}", old.0, old.1, new.0, new.1);
        notifier(worker).send_to_channel(SWITCH_MASTER, text.as_bytes());
    }
}

impl View {
    fn new(worker: &WorkerState, conn: &Conn) -> Self {
        let mut reached = Vec::from_iter(worker.cx.links.reachable().chain([worker.cx.links.node]));
        reached.sort_unstable();
        let has_quorum = is_in_majority(worker);
        let near = reached
            .into_iter()
            .filter(|id| worker.cx.topology.distance(*id) != Distance::OtherRegion);
        let nodes = near.filter_map(|id| {
            client_address(&worker.cx, id, conn).map(|(host, port)| Peer { id, host, port })
        });
        Self {
            name: worker.sessions.clients.settings.master_name.clone(),
            nodes: nodes.collect(),
            has_quorum,
        }
    }

    fn list(&self, reply: &mut Reply<'_>, role: &str, includes: impl Fn(NodeId) -> bool) {
        let nodes = self.nodes.iter().filter(|it| includes(it.id));
        reply.array(nodes.clone().count());
        nodes.for_each(|node| self.describe(reply, role, node));
    }

    fn describe(&self, reply: &mut Reply<'_>, role: &str, node: &Peer) {
        let (master, others) = (&self.nodes[0], (self.nodes.len() - 1).to_string());
        let name = if role == "master" {
            self.name.clone()
        } else {
            format!("{}:{}", node.host, node.port)
        };
        let mut fields = vec![
            ("name", name),
            ("ip", node.host.clone()),
            ("port", node.port.to_string()),
            ("runid", crate::commands::cluster::name(node.id)),
            ("flags", if self.has_quorum { role.into() } else { format!("s_down,{role}") }),
        ];
        match role {
            "master" => fields.extend([
                ("role-reported", role.into()),
                ("config-epoch", "0".into()),
                ("num-slaves", others.clone()),
                ("num-other-sentinels", others),
                ("quorum", (self.nodes.len() / 2 + 1).to_string()),
            ]),
            "slave" => fields.extend([
                ("master-link-status", "ok".into()),
                ("master-host", master.host.clone()),
                ("master-port", master.port.to_string()),
                ("slave-priority", "100".into()),
            ]),
            _ => {}
        }
        reply.map(fields.len());
        for (name, value) in fields {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}
