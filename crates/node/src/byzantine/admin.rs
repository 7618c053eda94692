//! `QUORATE BYZANTINE`, the byzantine cases of `QUORATE SPACE`, and reservations in the cluster map.

use crate::clients::conn::Conn;
use crate::cluster::reserved::{check_apart, check_name};
use crate::cluster::{BYZANTINE_LEVEL, Change};
use crate::protocol::byzantine::{Space, Task, Verb};
use crate::protocol::event::Effect;
use crate::worker::Worker;
use quorate_base::Millis;
use quorate_data::parse::is_word;
use quorate_resp::Reply;
use std::sync::Arc;

pub(crate) const USAGE: &str = "ERR QUORATE BYZANTINE has OMIT, and these subcommands for `quorate space`: \
                     RESERVE name prefix, and KEY, MEMBER, ACCEPT, FORGET, CHARTER or EXPORT name";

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
pub(crate) fn command(worker: &mut Worker, conn: &mut Conn, args: &[&[u8]]) {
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
            let (slot, task) = (conn.output.reserve(0), Box::new(Task::Admin(*verb, name)));
            conn.wait_for_last();
            worker.turn.effects.push(Effect::Byzantine { conn: conn.id, slot, task });
        }
        _ => conn.error(USAGE),
    }
}

/// Without a cluster map, this only checks the name and prefix.
fn reserve(worker: &mut Worker, conn: &mut Conn, name: String, prefix: &[u8]) {
    let (config, known) = (&worker.config, &worker.clients.byzantine.all);
    let ordinary = config.map.spaces().iter();
    let ordinary =
        ordinary.map(|it| (config.spaces[usize::from(it.id)].name.as_str(), &it.prefix[..]));
    let byzantine = known.iter().map(|space| (space.name.as_str(), &space.prefix[..]));
    let new = (name.as_str(), prefix);
    match check_apart(new, ordinary.chain(byzantine.clone().filter(|other| *other != new))) {
        Err(text) => conn.error(&text),
        // A change of members must not depend on the cluster's quorum.
        Ok(()) if { byzantine }.any(|other| other == new) || !worker.topology.is_dynamic() => {
            conn.reply().ok();
        }
        Ok(()) => worker.ask_meta(conn, Change::Reserve(name, prefix.into()), false),
    }
}

/// Records this node's membership in the map, which protects it from removal. Also reserves hosted
/// spaces that the map lacks, as after a standalone member has founded a cluster.
pub(crate) fn tick(worker: &mut Worker) {
    let (now, spaces) = (worker.turn.now.mono, &mut worker.clients.byzantine);
    let Some(map) = worker.topology.cluster_map().filter(|map| map.level >= BYZANTINE_LEVEL) else {
        return;
    };
    if worker.id != 0 || now < spaces.reserves_at {
        return;
    }
    let (node, is_member) = (worker.links.node, spaces.all.iter().any(|space| space.is_hosted));
    let change = if map.byzantine_members.contains(&node) != is_member {
        Change::SetByzantineMember(node, is_member)
    } else if let Some(space) = spaces.all.iter().find(|it| !map.reserved.contains_key(&it.name)) {
        Change::Reserve(space.name.clone(), space.prefix.clone())
    } else {
        return;
    };
    spaces.reserves_at = now + RESERVE_INTERVAL_MS;
    worker.submit_change(change);
}

/// Handles `QUORATE SPACE verb name …` if that space is byzantine. Returns whether it did.
pub(crate) fn space_command(worker: &mut Worker, conn: &mut Conn, args: &[&[u8]]) -> bool {
    let is_named = |space: &&Arc<Space>| args.get(3) == Some(&space.name.as_bytes());
    let Some(space) = spaces(worker).iter().find(is_named).cloned() else { return false };
    let name = &space.name;
    match &args[2].to_ascii_lowercase()[..] {
        b"show" => describe(&mut conn.reply(), &space),
        b"drop" if !space.is_hosted && args.len() == 4 => {
            worker.ask_meta(conn, Change::Unreserve(name.clone()), false);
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

pub(crate) fn spaces(worker: &Worker) -> &[Arc<Space>] {
    &worker.clients.byzantine.all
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
