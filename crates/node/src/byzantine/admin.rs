//! `QUORATE BYZANTINE`, the byzantine cases of `QUORATE SPACE`, and reservations in the cluster map.

use crate::byzantine::spaces::{Goal, Search};
use crate::clients::conn::Conn;
use crate::server_commands::membership::ask_meta;
use crate::worker::definitions::submit_definitions;
use crate::worker::{WorkerState, on_reply, put_back};
use quorate_base::Millis;
use quorate_base::text::prefix_pattern;
use quorate_cluster::change::NOT_YET;
use quorate_cluster::reserved::{check_apart, check_name};
use quorate_cluster::{Change, Feature, definitions};
use quorate_data::database;
use quorate_data::parse::is_word;
use quorate_node_context::command::Command;
use quorate_node_router::fanout::fan_out_for;
use quorate_node_router::rerouting::{request_from_shard, submit_change};
use quorate_protocol::byzantine::{Space, Task, Verb};
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::{Forwarded, Message};
use quorate_protocol::parts::page_of;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin};
use quorate_resp::{Proto, Reply};
use std::sync::Arc;

pub(crate) const USAGE: &str = "ERR QUORATE BYZANTINE has OMIT, and these subcommands for `quorate space`: \
                     RESERVE name prefix, and KEY, MEMBER, ACCEPT, FORGET, CHARTER or EXPORT name";

const HAS_KEYS: &str = "ERR keys with this prefix exist, and a byzantine space starts empty; \
                        rename or delete them, or choose another prefix";

const SWAP_HIDES_KEYS: &str = "ERR SWAPDB would hide keys that have the prefix of a byzantine \
                               space in database 0; rename or delete them first";

const VERBS: [(&str, Verb); 6] = [
    ("key", Verb::Key),
    ("member", Verb::Member),
    ("accept", Verb::Accept),
    ("forget", Verb::Forget),
    ("charter", Verb::Charter),
    ("export", Verb::Export),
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
        Ok(()) if !worker.cx.topology.has(Feature::ByzantineSpaces) => conn.error(NOT_YET),
        Ok(()) => {
            // The database that had number 0 before any `SWAPDB` is likely to get it back.
            let mut places = vec![(0, prefix.to_vec())];
            places.push((worker.cx.databases.numbers.inside(0), prefix.to_vec()));
            places.dedup();
            search(worker, conn, places, Goal::Reserve { name, prefix: prefix.into() });
        }
    }
}

/// Applies `change`, which swaps two database numbers, unless it would hide keys under the prefix
/// of a byzantine space.
pub(crate) fn swap(
    worker: &mut WorkerState,
    conn: &mut Conn,
    numbers: [u8; 2],
    change: definitions::Change,
) {
    match numbers {
        [0, other] | [other, 0] if other != 0 && !spaces(worker).is_empty() => {
            let database = worker.cx.databases.numbers.inside(other);
            let places = spaces(worker).iter().map(|it| (database, it.prefix.clone())).collect();
            let change = if worker.cx.topology.has(Feature::CheckedSwap) {
                let swap = Box::new(change);
                definitions::Change::CheckedSwap { number: other, inside: database, swap }
            } else {
                change
            };
            search(worker, conn, places, Goal::Swap(change));
        }
        _ => submit_definitions(worker, conn, &change),
    }
}

fn search(worker: &mut WorkerState, conn: &mut Conn, places: Vec<(u8, Vec<u8>)>, goal: Goal) {
    let reply_id = conn.output.reserve(0);
    conn.wait_for_last();
    // A disconnection cancels the client's requests at these workers.
    conn.forwarded = (0..worker.cx.config.workers).collect();
    let (database, prefix) = places.last().cloned().expect("a search has a place");
    conn.byzantine.search = Some(Box::new(Search { reply_id, places, goal }));
    scan(worker, (conn.id, reply_id), (database, &prefix), 0);
}

/// Requests a page of the ordinary keys with `prefix`, whatever the client's rights and scope.
fn scan(
    worker: &mut WorkerState,
    (conn, reply_id): (ConnId, ReplyId),
    (database, prefix): (u8, &[u8]),
    cursor: u64,
) {
    let name = database::key(database, b"scan");
    let (cursor, pattern) = (cursor.to_string(), prefix_pattern(prefix));
    let count = worker.cx.config.limits.prefix_scan_count.to_string();
    let args = [&name[..], cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", count.as_bytes()];
    if worker.cx.topology.in_cluster() {
        let Some(Command::Data(spec)) = worker.cx.commands.get(&name) else {
            unreachable!("SCAN is a data command");
        };
        fan_out_for(
            worker,
            Origin::Remote { worker: worker.cx.id, conn, reply_id },
            (None, None),
            spec,
            &args,
        );
    } else {
        let forwarded =
            Forwarded { conn, reply_id, args: Args::new(&args), proto: Proto::Resp2, user: None };
        worker.cx.turn.send(worker.cx.id, Message::Forward(forwarded));
    }
}

/// Continues a search with the reply to [`scan`].
pub(crate) fn on_page(worker: &mut WorkerState, id: ConnId, mut search: Box<Search>, page: &[u8]) {
    let reply_id = search.reply_id;
    let cursor = match (page_of(page), &search.goal) {
        (None, _) => return on_reply(worker, id, reply_id, page.to_vec()),
        (Some((_, [_, ..])), Goal::Reserve { .. }) => {
            return on_reply(worker, id, reply_id, replies::error(HAS_KEYS));
        }
        (Some((_, [_, ..])), Goal::Swap(_)) => {
            return on_reply(worker, id, reply_id, replies::error(SWAP_HIDES_KEYS));
        }
        (Some((cursor, _)), _) => cursor,
    };
    if cursor == 0 {
        search.places.pop();
    }
    let Some((database, prefix)) = search.places.last().cloned() else {
        return finish(worker, (id, reply_id), search.goal);
    };
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else { return };
    client.conn.byzantine.search = Some(search);
    scan(worker, (id, reply_id), (database, &prefix), cursor);
}

fn finish(worker: &mut WorkerState, (id, reply_id): (ConnId, ReplyId), goal: Goal) {
    match (goal, worker.replicas.shards.db.map().meta()) {
        (Goal::Reserve { .. }, None) => on_reply(worker, id, reply_id, b"+OK\r\n".to_vec()),
        (Goal::Reserve { name, prefix }, Some(meta)) => {
            let change = Change::Reserve(name, prefix);
            let origin = Origin::Remote { worker: worker.cx.id, conn: id, reply_id };
            request_from_shard(worker, meta, origin, Proto::Resp2, Body::Change(Box::new(change)));
        }
        (Goal::Swap(change), _) => {
            let Some(mut client) = worker.sessions.clients.connected.remove(&id) else { return };
            let conn = &mut client.conn;
            conn.output.fill(reply_id, Vec::new());
            conn.parked = None;
            submit_definitions(worker, conn, &change);
            if conn.parked.is_none() {
                worker.sessions.clients.resumed.push(id);
            }
            put_back(worker, client);
        }
    }
}

/// Records this node's membership in the map, which protects it from removal. Also reserves hosted
/// spaces that the map lacks, as after a standalone member has founded a cluster.
pub(crate) fn tick(worker: &mut WorkerState) {
    let (now, spaces) = (worker.cx.turn.now.mono, &mut worker.sessions.clients.byzantine);
    let Some(map) =
        worker.cx.topology.cluster_map().filter(|map| map.has(Feature::ByzantineSpaces))
    else {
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
    } else {
        return;
    };
    spaces.reserves_at = now + RESERVE_INTERVAL_MS;
    submit_change(worker, change);
}

/// Handles `QUORATE SPACE verb name …` if that space is byzantine. Returns whether it did.
pub(crate) fn space_command(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) -> bool {
    let is_named = |space: &&Arc<Space>| args.get(3) == Some(&space.name.as_bytes());
    let Some(space) = spaces(worker).iter().find(is_named).cloned() else { return false };
    let name = &space.name;
    match &args[2].to_ascii_lowercase()[..] {
        b"show" => describe(&mut conn.reply(), &space),
        b"drop" if !space.is_hosted && args.len() == 4 => {
            ask_meta(worker, conn, Change::Unreserve(name.clone()), false);
        }
        b"drop" => conn.error(&format!(
            "ERR space '{name}' is byzantine: run `quorate space forget {name}` on each member's \
             machine, and in a cluster then drop it without options"
        )),
        b"alter" => conn.error(&format!(
            "ERR space '{name}' is byzantine: edit its charter (`quorate space charter {name}`), \
             raise the version, and accept it on each member's machine"
        )),
        _ => return false,
    }
    true
}

pub(crate) fn spaces(worker: &WorkerState) -> &[Arc<Space>] {
    &worker.sessions.clients.byzantine.all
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
