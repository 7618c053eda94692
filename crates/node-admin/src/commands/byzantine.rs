//! `QUORATE BYZANTINE`, the byzantine cases of `QUORATE SPACE`, and reservations in the cluster map.

use crate::layers::WorkerState;
use quorate_base::Millis;
use quorate_cluster::Change;
use quorate_cluster::definitions;
use quorate_cluster::reserved::{check_apart, check_name};
use quorate_data::parse::is_word;
use quorate_node_router::rerouting::submit_change;
use quorate_node_session::byzantine::search::search;
use quorate_node_session::byzantine::spaces::Goal;
use quorate_node_session::conn::Conn;
use quorate_node_session::definitions::submit_definitions;
use quorate_node_session::routing::ask_meta;
use quorate_node_session::sessions::Sessions;
use quorate_protocol::byzantine::{Space, Task, Verb};
use quorate_protocol::event::Effect;
use quorate_resp::Reply;
use std::sync::Arc;

pub(crate) const USAGE: &str = "ERR QUORATE BYZANTINE has OMIT, and these subcommands for `quorate space`: \
                     RESERVE name prefix, and KEY, MEMBER, ACCEPT, RETAIN, FORGET, CHARTER, HISTORY or EXPORT name";

const VERBS: [(&str, Verb); 7] = [
    ("key", Verb::Key),
    ("member", Verb::Member),
    ("accept", Verb::Accept),
    ("forget", Verb::Forget),
    ("charter", Verb::Charter),
    ("export", Verb::Export),
    ("history", Verb::History),
];

/// The interval between attempts to reserve a hosted space.
const RESERVE_INTERVAL_MS: Millis = 1_000;

/// `QUORATE BYZANTINE verb …`.
pub(crate) fn command(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let name = String::from_utf8_lossy(args.get(3).copied().unwrap_or_default()).into_owned();
    match (&args[2..], VERBS.iter().find(|(word, _)| is_word(args[2], word))) {
        ([verb], _) if is_word(verb, "omit") => {
            conn.byzantine.omits = true;
            conn.reply().ok();
        }
        ([verb, _, prefix], _) if is_word(verb, "reserve") => reserve(worker, conn, name, prefix),
        ([verb, _], _) if is_word(verb, "retain") => retain(worker, conn, &name),
        ([_, _], Some((_, verb))) => {
            if let Err(why) = check_name(&name) {
                return conn.error(&format!("ERR {why}"));
            }
            let (reply_id, task) = (conn.output.reserve(0), Box::new(Task::Admin(*verb, name)));
            conn.wait_for_last();
            worker.cx.turn.effects.push(Effect::Byzantine { conn: conn.id, reply_id, task });
        }
        _ => conn.error(USAGE),
    }
}

/// Reserves a prefix that has no keys, which would become unreachable. Without a cluster map, this
/// only checks.
fn reserve(worker: &mut WorkerState, conn: &mut Conn, name: String, prefix: &[u8]) {
    let (config, known) = (&worker.cx.config, &worker.sessions.clients.byzantine.all);
    let ordinary = config.map.spaces().iter();
    let ordinary =
        ordinary.map(|it| (config.spaces[usize::from(it.id)].name.as_str(), &it.prefix[..]));
    let byzantine = known.iter().map(|space| (space.name.as_str(), &space.prefix[..]));
    let new = (name.as_str(), prefix);
    match check_apart(new, ordinary.chain(byzantine.clone().filter(|other| *other != new))) {
        Err(text) => conn.error(&text),
        // A change of members must not depend on the cluster's quorum.
        Ok(()) if { byzantine }.any(|other| other == new) => conn.reply().ok(),
        Ok(()) => {
            // The database that had number 0 before any `SWAPDB` is likely to get it back.
            let mut places = vec![(0, prefix.to_vec())];
            places.push((worker.cx.databases.numbers.inside(0), prefix.to_vec()));
            places.dedup();
            search(worker, conn, places, Goal::Reserve { name, prefix: prefix.into() });
        }
    }
}

/// Stores the prefix of a hosted space with the node's data, so that it outlasts the space's files.
fn retain(worker: &mut WorkerState, conn: &mut Conn, name: &str) {
    let space = spaces(&worker.sessions).iter().find(|it| it.is_hosted && it.name == name).cloned();
    let is_stored = worker.cx.topology.is_dynamic()
        || worker.cx.functions.known.definitions.retained().any(|it| it.0 == name);
    match space.filter(|_| !is_stored) {
        Some(space) => {
            submit_definitions(worker, conn, &definitions::Change::retain(name, &space.prefix));
        }
        None => conn.reply().ok(),
    }
}

/// Records this node's membership in the map, which protects it from removal. Also reserves hosted
/// spaces that the map lacks, as after a standalone member has founded a cluster.
pub(crate) fn tick(worker: &mut WorkerState) {
    let (now, spaces) = (worker.cx.turn.now.mono, &mut worker.sessions.clients.byzantine);
    let Some(map) = worker.cx.topology.cluster_map() else {
        return;
    };
    if worker.cx.id != 0 || now < spaces.reserves_at {
        return;
    }
    let (node, is_member) = (worker.cx.links.node, spaces.all.iter().any(|space| space.is_hosted));
    let change = if map.byzantine_members.contains(&node) != is_member {
        Change::SetByzantineMember(node, is_member)
    } else if let Some(space) = spaces.all.iter().find(|it| !map.reserved.contains_key(&it.name)) {
        Change::Reserve(space.name.clone(), space.prefix.clone())
    } else if let Some((name, _)) = worker.cx.functions.known.definitions.retained().next() {
        // The map has taken the reservation over.
        Change::Functions(definitions::Change::retain(&name, b"").encode())
    } else {
        return;
    };
    spaces.reserves_at = now + RESERVE_INTERVAL_MS;
    submit_change(worker, change);
}

/// Handles `QUORATE SPACE verb name …` if that space is byzantine. Returns whether it did.
pub(crate) fn space_command(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) -> bool {
    let is_named = |space: &&Arc<Space>| args.get(3) == Some(&space.name.as_bytes());
    let Some(space) = spaces(&worker.sessions).iter().find(is_named).cloned() else { return false };
    let name = &space.name;
    match &args[2].to_ascii_lowercase()[..] {
        b"show" => describe(&mut conn.reply(), &space),
        b"drop" if !space.is_hosted && args.len() == 4 && !worker.cx.topology.is_dynamic() => {
            submit_definitions(worker, conn, &definitions::Change::retain(name, b""));
        }
        b"drop" if !space.is_hosted && args.len() == 4 => {
            ask_meta(worker, conn, Change::Unreserve(name.clone()), false);
        }
        b"drop" => conn.error(&format!(
            "ERR space '{name}' is byzantine: run `quorate space forget {name}` on each member's \
             machine, and then drop it without options"
        )),
        b"alter" => conn.error(&format!(
            "ERR space '{name}' is byzantine: edit its charter (`quorate space charter {name}`), \
             raise the version, and accept it on each member's machine"
        )),
        _ => return false,
    }
    true
}

pub(crate) fn spaces(sessions: &Sessions) -> &[Arc<Space>] {
    &sessions.clients.byzantine.all
}

/// Writes a space with the fields, in order, that `QUORATE SPACE LIST` has for all kinds.
pub(crate) fn describe(reply: &mut Reply<'_>, space: &Space) {
    let size = space.bytes_max.to_string();
    let texts: [(&str, &[u8]); 10] = [
        ("name", space.name.as_bytes()),
        ("prefix", &space.prefix),
        ("durability", b"sync"),
        ("consensus", b"tendermint"),
        ("consistency", b"byzantine"),
        ("unsafe-commands", b"allow"),
        ("maxsize", size.as_bytes()),
        ("eviction", b"noeviction"),
        ("regions", b""),
        ("state", if space.is_hosted { b"accepted" } else { b"reserved" }),
    ];
    reply.map(texts.len() + 2);
    for (name, value) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(value);
    }
    for (name, value) in [("replicas", space.replicas), ("shards", 1)] {
        reply.bulk(name.as_bytes());
        reply.int(value as i64);
    }
}
