//! Takes an archiver's requests to the shards that answer them.

use crate::conn::Conn;
use crate::host::{HasSessions, SessionHost};
use crate::routing::ask_shard;
use quorate_archive::{About, SpaceAbout};
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_node_context::stack::Stack;
use quorate_node_executor::jobs::archive::about_source;
use quorate_node_executor::jobs::archive::start_archive;
use quorate_node_replica::archive::ARCHIVE;
use quorate_protocol::ids::home;
use quorate_protocol::message::{Forwarded, Message};
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{Args, Origin};

/// Routes an archiver's request to the shard's leader.
pub fn ask_for_archive(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    shard: ShardId,
    args: &[&[u8]],
) {
    let args = Args::new(&[&[ARCHIVE], args].concat());
    if worker.cx.topology.in_cluster() {
        return ask_shard(worker, conn, shard, Body::Command(args), false);
    }
    let worker_id = home(shard, worker.cx.config.workers);
    let reply_id = conn.output.reserve(args.memory_bytes());
    if worker_id == worker.cx.id {
        return start_archive(worker, Origin::Reply { conn: conn.id, reply_id }, shard, args);
    }
    if !conn.forwarded.contains(&worker_id) {
        conn.forwarded.push(worker_id);
    }
    let forwarded =
        Forwarded { conn: conn.id, reply_id, args, proto: conn.proto, user: None, database: None };
    worker.cx.turn.send(worker_id, Message::Forward(forwarded));
}

/// Describes a standalone node or static cluster from its configuration.
pub fn about_without_map(worker: &Stack<impl HasSessions>) -> About {
    let map = worker.replicas.shards.db.map();
    let spaces = map.spaces().iter().filter(|space| space.database() == 0);
    let spaces = spaces.map(|space| SpaceAbout {
        id: space.id,
        name: worker
            .cx
            .config
            .spaces
            .get(usize::from(space.id))
            .map_or_else(String::new, |s| s.name.clone()),
        prefix: space.prefix.to_vec(),
        first_shard: space.shards().min().unwrap_or(0),
        shards: space.shards().count() as u32,
        eventual: match worker.cx.config.spaces[usize::from(space.id)].kind {
            SpaceKind::Strong => false,
            SpaceKind::Eventual => true,
        },
    });
    About {
        cluster: worker.cx.config.about.origin,
        name: String::new(),
        seed: map.seed(),
        version: 0,
        meta: None,
        release: worker.cx.config.about.version.clone(),
        databases: !map.databases().is_empty(),
        spaces: spaces.collect(),
        shards: (0..map.shards()).collect(),
        map: Vec::new(),
        byzantine: worker.sessions.clients.byzantine.names(),
        ..about_source(&worker.cx, &worker.cx.functions.known.definitions)
    }
}
