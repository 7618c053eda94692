//! `QUORATE CLUSTER`, `NODE` and `RECOVER`: membership and cluster settings.

use crate::commands::ask::ask;
use crate::layers::WorkerState;
use quorate_base::mutation::ResidencyBug;
use quorate_base::units::SECOND_MS;
use quorate_base::{Millis, ShardId, units};
use quorate_cluster::residency::outside;
use quorate_cluster::{Change, SHARD_BYTES_MAX, SHARD_LOAD_MAX, regions};
use quorate_data::parse::is_word;
use quorate_node_context::context::Context;
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::routing::{NO_MAP, ask_meta, ask_shard};
use quorate_protocol::event::{Control, Effect};
use quorate_protocol::message::Question;
use quorate_protocol::peer::message::Body;
use quorate_resp::{ErrorReply, error_reply};

/// The default lifetime of a join token.
const TOKEN_LASTS_S: u64 = 3_600;

/// The maximum lifetime of a join token: thirty days.
const TOKEN_LASTS_S_MAX: u64 = 30 * 24 * 3_600;

/// The maximum `repair-after`: a week.
const REPAIR_AFTER_S_MAX: u64 = 7 * 24 * 3_600;

/// The minimum `shard-load`, in requests per second.
const SHARD_LOAD_MIN: u64 = 100;

pub(crate) const NODE_USAGE: &str =
    "ERR QUORATE NODE expects DRAIN, UNDRAIN, REMOVE or FORGET, followed by a node";

pub(crate) const CLUSTER_USAGE: &str = "ERR QUORATE CLUSTER has these actions: INIT [NAME name], TOKEN \
     [EXPIRES seconds] [REGION name], EXPLAIN shard, SET REPAIR-AFTER seconds, SET SHARD-SIZE size, \
     SET SHARD-LOAD requests, FIND-MARK digest and ROTATE-CA [STATUS]";

/// `QUORATE CLUSTER verb …`.
pub(crate) fn cluster(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let verb = args[2];
    if !is_word(verb, "explain") {
        log_request(&mut worker.cx, conn, args);
    }
    match &args[3..] {
        [] if is_word(verb, "init") => init(&mut worker.cx, conn, ""),
        [word, name] if is_word(verb, "init") && is_word(word, "name") => {
            match std::str::from_utf8(name) {
                Ok(name) if !name.is_empty() && name.len() <= 255 => {
                    init(&mut worker.cx, conn, name);
                }
                _ => conn.error("ERR A cluster name must be 1 to 255 bytes of UTF-8"),
            }
        }
        options if is_word(verb, "token") => match token_options(options) {
            Ok((lasts, region)) => token(&mut worker.cx, conn, lasts, region),
            Err(text) => conn.error(&text),
        },
        [digest] if is_word(verb, "find-mark") => find_mark(&mut worker.cx, conn, digest),
        [shard] if is_word(verb, "explain") => {
            let shard = quorate_data::parse::integer(shard).and_then(|s| ShardId::try_from(s).ok());
            match (shard, worker.replicas.shards.db.map().meta()) {
                (Some(shard), Some(meta)) => {
                    ask_shard(worker, conn, meta, Body::Explain(shard), false);
                }
                (None, _) => conn.error("ERR invalid shard: expected a shard number"),
                (_, None) => conn.error(NO_MAP),
            }
        }
        [word, time] if is_word(verb, "set") && is_word(word, "repair-after") => {
            match duration_up_to(time, REPAIR_AFTER_S_MAX) {
                Ok(ms) => ask_meta(worker, conn, Change::SetRepairAfter(ms), false),
                Err(why) => conn.error(&format!(
                    "ERR invalid repair-after: expected 1 to {REPAIR_AFTER_S_MAX} seconds (a \
                     week){why}"
                )),
            }
        }
        [word, size] if is_word(verb, "set") && is_word(word, "shard-size") => match bytes(size) {
            Some(bytes) => ask_meta(worker, conn, Change::SetShardBytes(bytes), false),
            None => conn.error(&format!(
                "ERR invalid shard-size '{}': expected a size of at least 1 MiB, DEFAULT or OFF",
                readable(size)
            )),
        },
        [word, load] if is_word(verb, "set") && is_word(word, "shard-load") => {
            let number = quorate_data::parse::integer(load).and_then(|n| u64::try_from(n).ok());
            let number = number.filter(|load| *load >= SHARD_LOAD_MIN);
            match named_bound(load, SHARD_LOAD_MAX).or(number) {
                Some(load) => ask_meta(worker, conn, Change::SetShardLoad(load), false),
                None => conn.error(&format!(
                    "ERR invalid shard-load '{}': expected at least {SHARD_LOAD_MIN} requests \
                     per second, DEFAULT or OFF",
                    readable(load)
                )),
            }
        }
        _ => conn.error(CLUSTER_USAGE),
    }
}

/// Parses `[EXPIRES seconds] [REGION name]`.
fn token_options(words: &[&[u8]]) -> Result<(Millis, String), ErrorReply> {
    let (mut lasts, mut region) = (TOKEN_LASTS_S * SECOND_MS, String::new());
    for pair in words.chunks(2) {
        match pair {
            [word, time] if is_word(word, "expires") => {
                lasts = duration_up_to(time, TOKEN_LASTS_S_MAX).map_err(|why| {
                    error_reply!(
                        "ERR A token must expire after 1 to {TOKEN_LASTS_S_MAX} seconds (thirty \
                         days){why}"
                    )
                })?;
            }
            [word, name] if is_word(word, "region") => region = region_of(name)?,
            _ => return Err(CLUSTER_USAGE.into()),
        }
    }
    Ok((lasts, region))
}

/// Parses the argument of `REGION`.
pub(crate) fn region_of(name: &[u8]) -> Result<String, ErrorReply> {
    let name = std::str::from_utf8(name).map_err(|_| "it is not UTF-8");
    name.and_then(regions::parse_one).map_err(|why| error_reply!("ERR invalid REGION: {why}"))
}

fn find_mark(cx: &mut Context, conn: &mut Conn, digest: &[u8]) {
    if !cx.topology.is_dynamic() {
        return conn.error(NO_MAP);
    } else if digest.len() != 64 || !digest.iter().all(u8::is_ascii_hexdigit) {
        return conn.error("ERR invalid digest: expected 64 hexadecimal digits");
    }
    let digest = String::from_utf8_lossy(digest).to_ascii_lowercase();
    ask_runtime(cx, conn, Control::FindMark { digest });
}

/// `DEFAULT` or `OFF`.
fn named_bound(text: &[u8], usual: u64) -> Option<u64> {
    is_word(text, "off").then_some(0).or(is_word(text, "default").then_some(usual))
}

/// Parses a size of at least 1 MiB, `DEFAULT` or `OFF`.
fn bytes(text: &[u8]) -> Option<u64> {
    if let Some(bytes) = named_bound(text, SHARD_BYTES_MAX) {
        return Some(bytes);
    }
    units::binary_size(std::str::from_utf8(text).ok()?).filter(|bytes| *bytes >= 1 << 20)
}

/// Milliseconds of a duration from one second to `max_s`; a bare number is seconds. The error is what
/// to append to a message that names this range.
fn duration_up_to(text: &[u8], max_s: u64) -> Result<Millis, String> {
    match units::duration_ms(&String::from_utf8_lossy(text), Some(SECOND_MS)) {
        Ok(ms) if (SECOND_MS..=max_s * SECOND_MS).contains(&ms) => Ok(ms),
        Ok(_) => Err(String::new()),
        Err(why) => Err(format!("; {why}")),
    }
}

/// `QUORATE NODE verb node`.
pub(crate) fn node(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let Ok(node) = std::str::from_utf8(args[3]) else {
        return conn.error("ERR invalid node: expected a name or id");
    };
    let (verb, node) = (args[2], node.to_owned());
    let change = if is_word(verb, "drain") {
        Change::Drain { node, on: true }
    } else if is_word(verb, "undrain") {
        Change::Drain { node, on: false }
    } else if is_word(verb, "remove") {
        Change::Remove { node }
    } else if is_word(verb, "forget") {
        Change::Forget { node }
    } else {
        return conn.error(NODE_USAGE);
    };
    log_request(&mut worker.cx, conn, args);
    ask_meta(worker, conn, change, false);
}

/// `QUORATE RECOVER LIST` and `QUORATE RECOVER shard [EMPTY] [FORCE]`.
pub(crate) fn recover(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let shard = quorate_data::parse::integer(args[2]).and_then(|s| ShardId::try_from(s).ok());
    if shard.is_some() {
        log_request(&mut worker.cx, conn, args);
    }
    let (is_forced, options) = match &args[3..] {
        [options @ .., force] if is_word(force, "force") => (true, options),
        options => (false, options),
    };
    let (shard, as_empty) = match (options, shard) {
        ([], None) if is_word(args[2], "list") && !is_forced => {
            return ask(worker, conn, &Question::Recovery);
        }
        ([], Some(shard)) => (shard, false),
        ([word], Some(shard)) if is_word(word, "empty") => (shard, true),
        _ => return conn.error("ERR QUORATE RECOVER expects LIST or shard [EMPTY] [FORCE]"),
    };
    let node = worker.cx.links.node;
    if let Some(map) = worker.cx.topology.cluster_map()
        && let Some(space) = map.excludes(shard, node)
        && !ResidencyBug::RecoverOutside.is_active()
    {
        return conn.error(&outside(map, space));
    }
    match worker
        .cx
        .topology
        .cluster_map()
        .filter(|map| !is_forced && !map.region_allows(shard, node))
    {
        Some(map) => conn.error(&format!(
            "ERR Shard {shard} was not recovered: it is restricted to {}, and this node is \
             elsewhere; FORCE starts it here anyway",
            map.regions_of(shard).join(", ")
        )),
        None => ask(worker, conn, &Question::Recover(shard, as_empty)),
    }
}

/// Logs an administrative request. `words` must contain no secrets.
pub(crate) fn log_request(cx: &mut Context, conn: &Conn, words: &[&[u8]]) {
    let words: Vec<String> = words.iter().map(|word| readable(word)).collect();
    let text = format!("{} as {}: {}", conn.peer, readable(&conn.user), words.join(" "));
    cx.turn.effects.push(Effect::Notice(text));
}

/// Escapes client text, so that it cannot inject lines or terminal codes.
fn readable(text: &[u8]) -> String {
    String::from_utf8_lossy(text).escape_debug().to_string()
}

/// Replies with an error and returns true if a standalone node is following a server.
fn follows(cx: &Context, conn: &mut Conn) -> bool {
    let follows = cx.redis_sync.source().is_some() && !cx.topology.in_cluster();
    if follows {
        conn.error("ERR This node follows another server: run REPLICAOF NO ONE first");
    }
    follows
}

fn init(cx: &mut Context, conn: &mut Conn, name: &str) {
    if follows(cx, conn) {
        return;
    }
    if cx.topology.is_dynamic() {
        return conn.error("ERR This node is part of a cluster already");
    }
    if cx.topology.in_cluster() {
        return conn.error(
            "ERR This node is part of a static cluster (--peers), which cannot be converted to \
             one that nodes can join",
        );
    }
    ask_runtime(cx, conn, Control::Init { name: name.to_owned() });
}

fn token(cx: &mut Context, conn: &mut Conn, lasts: Millis, region: String) {
    if follows(cx, conn) {
        return;
    }
    if cx.topology.in_cluster() && !cx.topology.is_dynamic() {
        return conn.error(NO_MAP);
    }
    ask_runtime(cx, conn, Control::Token { lasts, region });
}

/// Parks the client until the runtime replies.
fn ask_runtime(cx: &mut Context, conn: &mut Conn, control: Control) {
    let reply_id = conn.output.reserve(0);
    conn.parked = Some(Parked::Reply(reply_id));
    cx.turn.effects.push(Effect::Control { conn: conn.id, reply_id, control });
}
