//! Commands that transfer data sets from and to Redis: REPLICAOF, BGSAVE, SYNC and related ones.

mod runtime;

use crate::commands::membership::log_request;
use crate::commands::{ServerSpec, byzantine, command};
use crate::layers::WorkerState;
use quorate_cluster::definitions::{Change, Server};
use quorate_cluster::replica_sets::EventualState;
use quorate_data::command::flag;
use quorate_data::parse::{integer, is_word};
use quorate_node_context::context::Context;
use quorate_node_context::residency::exports::{check_all_keys, check_follower};
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::definitions::submit_definitions;
use quorate_protocol::event::Effect;
use quorate_protocol::redis_sync::{SNAPSHOT_ID_PREFIX, Source, SyncTask};
use quorate_resp::{ErrorReply, error_reply};

const ADMIN: u32 = flag::ADMIN | flag::NOSCRIPT;
const REPLICATION: u32 = ADMIN | flag::STALE | flag::NO_ASYNC_LOADING | flag::NO_MULTI;
const QUICK: u32 = flag::LOADING | flag::STALE | flag::FAST;

pub(crate) const COMMANDS: &[ServerSpec] = &[
    command("replicaof", -3, REPLICATION, replicaof).doc(
        "(host port [REPLACE [FORCE]]|NO ONE [FORCE])",
        "Starts or stops following a Redis server.",
    ),
    command("slaveof", -3, REPLICATION, replicaof).doc(
        "(host port [REPLACE [FORCE]]|NO ONE [FORCE])",
        "Starts or stops following a Redis server.",
    ),
    ROLE,
    LASTSAVE,
    command("save", 1, ADMIN | flag::NO_ASYNC_LOADING | flag::NO_MULTI, |worker, conn, _| {
        save(worker, conn, true);
    })
    .doc("", "Writes an RDB file, and answers when it is complete."),
    command("bgsave", -1, ADMIN | flag::NO_ASYNC_LOADING | flag::NO_MULTI, bgsave)
        .doc("[SCHEDULE]", "Writes an RDB file in the background."),
    command("sync", 1, REPLICATION, |worker, conn, _| replicate(worker, conn, false))
        .doc("", "Returns all data as an RDB file."),
    command("psync", -3, REPLICATION, psync).doc("id offset", "Returns all data as an RDB file."),
    command("replconf", -1, ADMIN | flag::LOADING | flag::STALE, replconf)
        .doc("(option value)...", "Accepts the options that precede SYNC or PSYNC."),
];

const SYNTAX: &str = "ERR syntax error";

const FIXED: &str = "ERR A static cluster (--peers) cannot follow another server; use a cluster \
                     that nodes can join, or import an RDB file with `quorate import`";

fn replicaof(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let ends = is_word(args[1], "no") && is_word(args[2], "one");
    let (replaces, force) = match &args[3..] {
        [] => (false, false),
        [word] if is_word(word, "replace") => (true, false),
        [word] if ends && is_word(word, "force") => (false, true),
        [one, two] if !ends && is_word(one, "replace") && is_word(two, "force") => (true, true),
        _ => return conn.error(SYNTAX),
    };
    if ends {
        // A member may not have heard of the last REPLICAOF, so its runtime asks the meta group.
        let may_follow = worker.cx.topology.is_dynamic()
            || worker.cx.redis_sync.source().is_some()
            || worker.cx.functions.known.definitions.source_record().is_some();
        return match (conn.is_trusted, may_follow) {
            (true, _) => submit_definitions(worker, conn, &Change::Follow(None)),
            (false, true) => ask_runtime(&mut worker.cx, conn, SyncTask::Unfollow { force }),
            (false, false) => conn.reply().ok(),
        };
    }
    let port = integer(args[2]).and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0);
    let (Ok(host), Some(port)) = (std::str::from_utf8(args[1]), port) else {
        return conn.error("ERR Invalid master port");
    };
    if let Err(text) = check_follower(&worker.cx.topology) {
        return conn.error(&text);
    }
    if conn.is_trusted {
        let (node, host) = (worker.cx.links.node, host.to_owned());
        return submit_definitions(
            worker,
            conn,
            &Change::Follow(Some(Server { node, host, port })),
        );
    }
    if worker.cx.topology.in_cluster() && !worker.cx.topology.is_dynamic() {
        return conn.error(FIXED);
    }
    if let Some(name) = absent_replica(&worker.cx).filter(|_| replaces && !force) {
        return conn.error(&format!(
            "ERR Node {name} may have unreplicated writes to eventual spaces, which would \
             survive. Wait for it, forget it, or accept that with REPLACE FORCE"
        ));
    }
    log_request(&mut worker.cx, conn, args);
    let source = Source { host: host.to_owned(), port, replaces };
    if conn.in_exec {
        worker.cx.turn.effects.push(Effect::MoveSource(source));
        return conn.reply().ok();
    }
    ask_runtime(&mut worker.cx, conn, SyncTask::Follow(source));
}

/// Names a node with an eventual replica whose writes a flush would not see.
fn absent_replica(cx: &Context) -> Option<&str> {
    let map = cx.topology.cluster_map()?;
    let mut all = map.copies.values().flat_map(|it| &it.all);
    let absent = all.find(|it| {
        it.state == EventualState::Retired || it.node != cx.links.node && !cx.links.is_up(it.node)
    })?;
    Some(&map.nodes.get(&absent.node)?.name)
}

const ROLE: ServerSpec = command("role", 1, QUICK | flag::NOSCRIPT, role)
    .categories(&["admin", "dangerous"])
    .doc("", "Returns the replication role.");

fn role(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    if conn.port == quorate_cluster::ports::Port::Sentinel {
        return crate::commands::sentinel::role(worker, conn);
    }
    let mut reply = conn.reply();
    if let Some(source) = worker.cx.redis_sync.source() {
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(source.host.as_bytes());
        reply.int(source.port.into());
        reply.bulk(source.state().as_bytes());
        return reply.int(source.offset as i64);
    }
    reply.array(3);
    reply.bulk(b"master");
    reply.int(0);
    reply.array(0);
}

// --- RDB files -------------------------------------------------------------------------------

const LASTSAVE: ServerSpec = command("lastsave", 1, QUICK, lastsave)
    .categories(&["admin", "dangerous"])
    .nondeterministic()
    .doc("", "Returns the time of the last RDB save, or else of the server's start.");

fn lastsave(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let last = last_save_s(&worker.cx);
    conn.reply().int(last as i64);
}

fn bgsave(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match &args[1..] {
        [] => save(worker, conn, false),
        [word] if is_word(word, "schedule") => save(worker, conn, false),
        _ => conn.error(SYNTAX),
    }
}

fn save(worker: &mut WorkerState, conn: &mut Conn, waits: bool) {
    if let Err(text) = check_export(worker) {
        return conn.error(&text);
    }
    ask_runtime(&mut worker.cx, conn, SyncTask::Save { waits });
}

/// After any other error than `NOMASTERLINK`, a Redis replica asks again with `SYNC`.
fn psync(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    if args.get(3).is_some_and(|word| is_word(word, "failover")) {
        conn.error(
            "ERR Quorate cannot take over from a Redis primary; cut over with REPLICAOF NO ONE",
        );
    } else if worker.cx.redis_sync.source().is_some() {
        // The source itself may ask, and would replace its data with this copy.
        let id = &worker.cx.config.about.run_id;
        conn.error(&format!(
            "NOMASTERLINK The node {id} follows another server, and has no replicas"
        ));
    } else if args[1].starts_with(SNAPSHOT_ID_PREFIX.as_bytes()) {
        conn.error(
            "NOMASTERLINK Quorate sends no changes after a snapshot. For a new one, send REPLICAOF \
             NO ONE to the replica, and then REPLICAOF again",
        );
    } else {
        replicate(worker, conn, true);
    }
}

/// Passes the connection to the runtime, which sends the RDB file.
fn replicate(worker: &mut WorkerState, conn: &mut Conn, names: bool) {
    if let Err(text) = check_export(worker) {
        return conn.error(&text);
    }
    worker.cx.turn.effects.push(Effect::Replicate { conn: conn.id, names });
    conn.parked = Some(Parked::Closing);
}

/// Refuses an RDB file that this node may not write, or that would lack a space.
pub(crate) fn check_export(worker: &WorkerState) -> Result<(), ErrorReply> {
    check_all_keys(&worker.cx.topology)?;
    let setting = worker.admin.accepted_settings.get("rdb-allow-incomplete");
    match byzantine::spaces(&worker.sessions).first() {
        Some(space) if setting.is_none_or(|it| it != "yes") => Err(error_reply!(
            "BYZANTINE The RDB file would lack the byzantine space '{}', which needs `quorate space \
             export`. CONFIG SET rdb-allow-incomplete yes accepts that",
            space.name
        )),
        _ => Ok(()),
    }
}

/// Accepts and ignores a replica's capabilities: it always gets the full data set.
fn replconf(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match args {
        _ if conn.is_trusted => runtime::replconf(worker, conn, &args[1..]),
        [_, word, ..] if is_word(word, "rdb-filter-only") => {
            conn.error("ERR Filtered RDB files are not supported");
        }
        _ if args.len().is_multiple_of(2) => conn.error(SYNTAX),
        _ => conn.reply().ok(),
    }
}

/// Parks the client until the runtime replies.
fn ask_runtime(cx: &mut Context, conn: &mut Conn, task: SyncTask) {
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    cx.turn.effects.push(Effect::RedisSync { conn: conn.id, reply_id, task });
}

/// When the last RDB file was complete; before the first one, when the node started.
pub(crate) fn last_save_s(cx: &Context) -> u64 {
    cx.redis_sync.save().last_s.unwrap_or(cx.metrics.started.wall / 1_000)
}
