//! `QUORATE SPACE`: lists, creates, alters and drops spaces, and undoes a blocked drop.

use crate::commands::byzantine;
use crate::commands::config::size;
use crate::commands::membership::log_request;
use crate::layers::WorkerState;
use quorate_base::SpaceId;
use quorate_base::prefix;
use quorate_base::text::shell_quote;
use quorate_cluster::config::Durability;
use quorate_cluster::known::KnownMap;
use quorate_cluster::layout::{AlteredSpace, NewConsistency, NewSize, NewSpace};
use quorate_cluster::locality::{Leaders, NewLocality, parse_readers, parse_stale};
use quorate_cluster::residency::{NewResidency, ResidencyChange};
use quorate_cluster::undo::UndoChange;
use quorate_cluster::{Change, SpaceKind, elections, regions};
use quorate_data::database;
use quorate_data::eviction::Eviction;
use quorate_data::parse::{integer, is_word};
use quorate_data::place::SpaceShards;
use quorate_log::ElectionRule;
use quorate_node_context::context::Context;
use quorate_node_executor::migration::precheck;
use quorate_node_session::conn::Conn;
use quorate_node_session::routing::ask_meta;
use quorate_node_session::routing::fanout::{change_without_blockers, change_without_keys};
use quorate_protocol::event::Effect;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

pub(crate) const USAGE: &str = "ERR QUORATE SPACE has LIST, SHOW name, CREATE name PREFIX prefix [REPLICAS n] \
                     [CONSENSUS raft|paxos] [DURABILITY sync|relaxed] [REGIONS name,…] [SHARDS n] \
                     [MAXSIZE size] [EVICTION policy] [CONSISTENCY strong|eventual] \
                     [UNSAFE-COMMANDS allow|refuse] [SPLIT-TRANSACTIONS allow|refuse] \
                     [LEADERS region|FOLLOW|ANY] [VOTERS name,…|ANY] [READERS name,…|NONE] \
                     [STALE duration|OFF] [STALE-FOR READONLY|ALL] [STRICT yes|no] [RELEASE yes] \
                     [LITERAL yes], \
                     ALTER name [REPLICAS n] [CONSENSUS raft|paxos] [DURABILITY sync|relaxed] \
                     [REGIONS name,…|ANY] [SHARDS n] [MAXSIZE size] [EVICTION policy] \
                     [UNSAFE-COMMANDS allow|refuse] [SPLIT-TRANSACTIONS allow|refuse] \
                     [LEADERS region|FOLLOW|ANY] [VOTERS name,…|ANY] [READERS name,…|NONE] \
                     [STALE duration|OFF] [STALE-FOR READONLY|ALL] [STRICT yes|no] [RELEASE yes] \
                     [LITERAL yes] \
                     and DROP name [KEEP [strong|eventual] [RELEASE yes]|DELETE], \
                     which UNDROP name [RELEASE yes] undoes if a key blocks it";

/// `QUORATE SPACE verb …`.
pub(crate) fn space(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let verb = args[2];
    if !is_word(verb, "list") && !is_word(verb, "show") {
        log_request(&mut worker.cx, conn, args);
    }
    if byzantine::space_command(worker, conn, args) {
        return;
    }
    match &args[3..] {
        [] if is_word(verb, "list") => list(worker, conn),
        [name] if is_word(verb, "show") => show(&mut worker.cx, conn, name),
        [name, options @ ..] if is_word(verb, "create") => match options_of(options) {
            Ok(options) => create(worker, conn, name, options),
            Err(text) => conn.error(&text),
        },
        [name, options @ ..] if is_word(verb, "alter") && !options.is_empty() => {
            match options_of(options) {
                Ok(options) => alter(worker, conn, name, options),
                Err(text) => conn.error(&text),
            }
        }
        [name, how @ ..] if is_word(verb, "drop") => drop_space(worker, conn, name, how),
        [name, how @ ..] if is_word(verb, "undrop") => undrop(worker, conn, name, how),
        _ => conn.error(USAGE),
    }
}

/// The options of CREATE and ALTER.
#[derive(Debug, Default)]
struct Options {
    prefix: Option<Vec<u8>>,
    replicas: Option<u8>,
    durability: Option<Durability>,
    elections: Option<ElectionRule>,
    regions: Option<Vec<String>>,
    shards: Option<u32>,
    size: NewSize,
    consistency: NewConsistency,
    locality: NewLocality,
    residency: NewResidency,
    has_literal_prefix: bool,
}

fn options_of(words: &[&[u8]]) -> Result<Options, ErrorReply> {
    let mut options = Options::default();
    for pair in words.chunks(2) {
        let [word, value] = *pair else { return Err(USAGE.into()) };
        if is_word(word, "prefix") {
            options.prefix = Some(value.to_vec());
        } else if is_word(word, "replicas") {
            let replicas = integer(value).and_then(|n| u8::try_from(n).ok()).filter(|n| *n > 0);
            options.replicas = Some(replicas.ok_or("ERR REPLICAS must be a number from 1 to 9")?);
        } else if is_word(word, "shards") {
            let shards = integer(value).and_then(|n| u32::try_from(n).ok());
            options.shards = Some(shards.ok_or("ERR SHARDS must be a number")?);
        } else if is_word(word, "durability") {
            options.durability = Some(match value {
                _ if is_word(value, "sync") => Durability::Sync,
                _ if is_word(value, "relaxed") => Durability::Relaxed,
                _ => return Err("ERR DURABILITY must be sync or relaxed".into()),
            });
        } else if is_word(word, "consensus") {
            options.elections =
                Some(elections::named(value).ok_or("ERR CONSENSUS must be raft or paxos")?);
        } else if is_word(word, "consistency") {
            if is_word(value, "byzantine") {
                return Err(
                    "ERR A byzantine space needs a charter: use `quorate space create`".into()
                );
            }
            let kind =
                SpaceKind::named(value).ok_or("ERR CONSISTENCY must be strong or eventual")?;
            options.consistency.kind = Some(kind);
        } else if is_word(word, "unsafe-commands") {
            options.consistency.allows_unsafe = Some(is_allowed("UNSAFE-COMMANDS", value)?);
        } else if is_word(word, "split-transactions") {
            options.consistency.splits_transactions =
                Some(is_allowed("SPLIT-TRANSACTIONS", value)?);
        } else if is_word(word, "maxsize") {
            let bytes = if is_word(value, "off") { Some(0) } else { size(value) };
            let bytes = bytes.and_then(|bytes| u64::try_from(bytes).ok());
            options.size.bytes =
                Some(bytes.ok_or("ERR MAXSIZE must be a size, such as 200mb, or OFF")?);
        } else if is_word(word, "eviction") {
            let names: Vec<&str> = Eviction::names().collect();
            let policy = Eviction::named(value);
            options.size.eviction =
                Some(policy.ok_or_else(|| {
                    error_reply!("ERR EVICTION must be one of {}", names.join(", "))
                })?);
        } else if is_word(word, "regions") {
            let text =
                std::str::from_utf8(value).map_err(|_| "ERR REGIONS must be a list of names")?;
            let names =
                regions::parse(text).map_err(|why| error_reply!("ERR invalid REGIONS: {why}"))?;
            options.regions = Some(names);
        } else if is_word(word, "strict") {
            options.residency.is_strict = Some(is_yes("STRICT", value)?);
        } else if is_word(word, "release") {
            options.residency.releases = is_yes("RELEASE", value)?;
        } else if is_word(word, "literal") {
            options.has_literal_prefix = is_yes("LITERAL", value)?;
        } else if is_word(word, "leaders") {
            options.locality.leaders = Some(parsed("LEADERS", value, Leaders::parse)?);
        } else if is_word(word, "voters") {
            options.locality.voters = Some(parsed("VOTERS", value, regions::parse)?);
        } else if is_word(word, "readers") {
            options.locality.readers = Some(parsed("READERS", value, parse_readers)?);
        } else if is_word(word, "stale") {
            options.locality.stale_ms = Some(parsed("STALE", value, parse_stale)?.unwrap_or(0));
        } else if is_word(word, "stale-for") {
            options.locality.stale_for_all = Some(match value {
                _ if is_word(value, "readonly") => false,
                _ if is_word(value, "all") => true,
                _ => return Err("ERR STALE-FOR must be readonly or all".into()),
            });
        } else {
            return Err(USAGE.into());
        }
    }
    Ok(options)
}

fn parsed<T>(
    option: &str,
    value: &[u8],
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<T, ErrorReply> {
    let text = std::str::from_utf8(value).map_err(|_| "it is not UTF-8");
    text.and_then(parse).map_err(|why| error_reply!("ERR invalid {option}: {why}"))
}

fn is_allowed(option: &str, value: &[u8]) -> Result<bool, ErrorReply> {
    match value {
        _ if is_word(value, "allow") => Ok(true),
        _ if is_word(value, "refuse") => Ok(false),
        _ => Err(error_reply!("ERR {option} must be allow or refuse")),
    }
}

fn is_yes(option: &str, value: &[u8]) -> Result<bool, ErrorReply> {
    match value {
        _ if is_word(value, "yes") => Ok(true),
        _ if is_word(value, "no") => Ok(false),
        _ => Err(error_reply!("ERR {option} must be yes or no")),
    }
}

/// Returns the name of the space that an operator means.
fn resolve(cx: &Context, name: &[u8]) -> String {
    let name = name_of(name);
    cx.topology
        .cluster_map()
        .and_then(|map| map.select_space(&name))
        .map_or(name, |it| it.name.clone())
}

fn name_of(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

fn create(worker: &mut WorkerState, conn: &mut Conn, name: &[u8], options: Options) {
    let Some(prefix) = options.prefix.clone() else {
        return conn.error("ERR A space needs a PREFIX, which selects its keys");
    };
    if let Err(why) = prefix::check(&prefix, options.has_literal_prefix, "LITERAL yes") {
        return conn.error(&format!("ERR {why}"));
    }
    log_empty_regions(&mut worker.cx, &options);
    // `ANY` inherits the parent's regions, but must not silently inherit its rule.
    let parent = worker.cx.topology.cluster_map().and_then(|map| map.strict_space_of_key(&prefix));
    let mut residency = options.residency;
    if parent.is_some() && options.regions.as_ref().is_some_and(Vec::is_empty) {
        residency.is_strict.get_or_insert(false);
    }
    // Without a map, the change is refused.
    let map = worker.cx.topology.cluster_map();
    let usual_shards = map.map_or(1, |map| map.initial_shards(&prefix, options.consistency.kind));
    let new = NewSpace {
        name: name_of(name),
        prefix,
        replicas: options.replicas,
        durability: options.durability,
        elections: options.elections,
        size: options.size,
        regions: options.regions.unwrap_or_default(),
        shards: options.shards.unwrap_or(usual_shards),
        consistency: options.consistency,
        locality: options.locality,
        residency,
        has_literal_prefix: options.has_literal_prefix,
    };
    change(worker, conn, Change::CreateSpace(Box::new(new)));
}

fn alter(worker: &mut WorkerState, conn: &mut Conn, name: &[u8], options: Options) {
    if options.prefix.is_some() {
        return conn.error("ERR PREFIX cannot be altered");
    }
    let NewResidency { is_strict, releases } = options.residency;
    if releases && is_strict.is_none() && options.regions.is_none() {
        return conn.error("ERR --release (RELEASE) only confirms a change: add --no-strict (STRICT no) or --regions");
    }
    log_empty_regions(&mut worker.cx, &options);
    let Options { replicas, durability, elections, regions, size, consistency, locality, .. } =
        options;
    let name = resolve(&worker.cx, name);
    let altered = AlteredSpace {
        name,
        replicas,
        durability,
        elections,
        size,
        shards: options.shards,
        regions,
        consistency,
        locality,
        residency: options.residency,
        has_literal_prefix: options.has_literal_prefix,
    };
    change(worker, conn, Change::AlterSpace(Box::new(altered)));
}

/// A region without nodes is allowed, since nodes may join later, but it may well be a typing error.
fn log_empty_regions(cx: &mut Context, options: &Options) {
    let lists = [&options.regions, &options.locality.voters, &options.locality.readers];
    for region in BTreeSet::from_iter(lists.into_iter().flatten().flatten()) {
        let named = std::slice::from_ref(region);
        if cx.topology.cluster_map().is_some_and(|map| map.nodes_in(named).next().is_none()) {
            let text = format!("region '{region}' has no node that can hold data");
            cx.turn.effects.push(Effect::Notice(text));
        }
    }
}

fn drop_space(worker: &mut WorkerState, conn: &mut Conn, name: &[u8], how: &[&[u8]]) {
    let (how, releases) = match how {
        [how @ .., word, value] if is_word(word, "release") && is_word(value, "yes") => (how, true),
        _ => (how, false),
    };
    let (keeps, deletes, said) = match how {
        [] => (false, false, None),
        [word] if is_word(word, "keep") => (true, false, None),
        [word, kind] if is_word(word, "keep") && SpaceKind::named(kind).is_some() => {
            (true, false, SpaceKind::named(kind))
        }
        [word] if is_word(word, "delete") => (false, true, None),
        _ => return conn.error(USAGE),
    };
    let name = name_of(name);
    // Changing the keys' consistency model requires explicit confirmation.
    let kinds =
        worker.cx.topology.cluster_map().and_then(|map| map.kinds_at_drop(&name)).filter(|_| keeps);
    if let Some((now, then)) = kinds.filter(|(now, then)| said.unwrap_or(*now) != *then) {
        let (now, then, word) = (now.name(), then.name(), shell_quote(&name));
        return conn.error(&format!(
            "ERR The keys of space '{name}' are {now}, and would be {then} in the enclosing \
             space. To confirm, use `quorate space drop {word} --keep --as {then}`, or DROP \
             {name} KEEP {then}"
        ));
    }
    let found = worker.cx.topology.cluster_map().and_then(|map| {
        let space = map.spaces.iter().find(|space| space.name == name)?;
        let stays = space.prefix.is_empty() || database::of_prefix(&space.prefix).is_some();
        Some((space.id, stays || space.leaving))
    });
    let drop = |name| match releases {
        true => Change::Residency(ResidencyChange::ReleaseAndDrop(name)),
        false => Change::DropSpace(name),
    };
    match found {
        // In the other cases, the meta group reports any error.
        Some((id, false)) if !keeps => {
            let change = if deletes { Change::DiscardSpace(name) } else { drop(name) };
            // A drop that the meta group is going to refuse must not delete the keys first.
            let mut trial = worker.cx.topology.cluster_map().map(|map| (**map).clone());
            match change.apply(&mut trial, worker.cx.turn.now.wall) {
                Err(text) if deletes => conn.error(&text),
                _ => change_without_keys(worker, conn, id, deletes, change),
            }
        }
        _ => change(worker, conn, drop(name)),
    }
}

fn undrop(worker: &mut WorkerState, conn: &mut Conn, name: &[u8], how: &[&[u8]]) {
    let releases = match how {
        [] => false,
        [word, value] if is_word(word, "release") && is_word(value, "yes") => true,
        _ => return conn.error(USAGE),
    };
    change(worker, conn, Change::Undo(UndoChange::Undrop { name: name_of(name), releases }));
}

fn change(worker: &mut WorkerState, conn: &mut Conn, change: Change) {
    if let Some(map) = worker.cx.topology.cluster_map() {
        // `ask_meta` refuses a change in a transaction.
        if !conn.in_exec
            && !precheck::searches(map, worker.cx.topology.node(), Some(&change)).is_empty()
        {
            return change_without_blockers(worker, conn, precheck::command(), change);
        }
    }
    if worker.cx.topology.in_cluster() {
        return ask_meta(worker, conn, change, false);
    }
    conn.error(
        "ERR The spaces of a standalone node are fixed at its first start. To change them, run \
         `quorate cluster init`, which makes it a one-node cluster without a restart",
    );
}

/// Returns the spaces and, in a cluster, the databases other than 0, which have their own settings.
fn shown(cx: &Context) -> impl Iterator<Item = &SpaceShards> {
    let databases = if cx.topology.in_cluster() { cx.config.map.databases() } else { &[] };
    cx.config.map.spaces().iter().chain(databases)
}

fn list(worker: &mut WorkerState, conn: &mut Conn) {
    let mut ids: Vec<SpaceId> = shown(&worker.cx).map(|space| space.id).collect();
    ids.sort_unstable();
    conn.reply().array(ids.len() + byzantine::spaces(&worker.sessions).len());
    for id in ids {
        describe(&worker.cx, conn, id, false);
    }
    for space in byzantine::spaces(&worker.sessions) {
        byzantine::describe(&mut conn.reply(), space);
    }
}

fn show(cx: &mut Context, conn: &mut Conn, name: &[u8]) {
    let name = resolve(cx, name);
    let spaces = shown(cx);
    let named = |id: SpaceId| cx.config.spaces[usize::from(id)].name == name;
    match spaces.map(|space| space.id).find(|id| named(*id)) {
        Some(id) => describe(cx, conn, id, true),
        None => conn.error("ERR no such space; `quorate space list` shows all"),
    }
}

/// Writes a space's settings as a map, with its slot ranges if `whole`.
fn describe(cx: &Context, conn: &mut Conn, id: SpaceId, whole: bool) {
    let places: Option<&SpaceShards> = shown(cx).find(|space| space.id == id);
    let Some(places) = places else { return };
    let settings = &cx.config.spaces[usize::from(id)];
    let map = cx.topology.cluster_map();
    let space = map.and_then(|map| map.spaces.iter().find(|space| space.id == id));
    let mut reply = conn.reply();
    let has_locality = match settings.kind {
        SpaceKind::Strong => true,
        SpaceKind::Eventual => false,
    };
    let rule = space.and_then(|space| space.residency.as_ref());
    let is_literal = space.is_some_and(|space| space.has_literal_prefix);
    let optional = usize::from(rule.is_some()) + usize::from(whole) + usize::from(is_literal);
    let shards_min = space.map(|space| space.shards).filter(|min| whole && *min < places.count());
    reply.map(13 + optional + usize::from(shards_min.is_some()) + 5 * usize::from(has_locality));
    let mut text = |name: &str, value: &[u8]| {
        reply.bulk(name.as_bytes());
        reply.bulk(value);
    };
    text("name", settings.name.as_bytes());
    match places.database() {
        0 => text("prefix", &places.prefix),
        inside => {
            let number = cx.databases.numbers.number_of(inside);
            text("prefix", format!("(database {number})").as_bytes());
        }
    }
    text("durability", if settings.durability == Durability::Sync { b"sync" } else { b"relaxed" });
    text("consensus", elections::name_of(settings.elections).as_bytes());
    text("consistency", settings.kind.name().as_bytes());
    let refuses = match settings.kind {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => !settings.allows_unsafe,
    };
    text("unsafe-commands", if refuses { b"refuse" } else { b"allow" });
    text("maxsize", settings.size.bytes.to_string().as_bytes());
    text("eviction", settings.size.eviction.name().as_bytes());
    text("regions", space.map_or(String::new(), |space| space.regions.join(",")).as_bytes());
    text("state", state(map, places, space).as_bytes());
    reply.bulk(b"replicas");
    let static_nodes = cx.config.cluster.as_ref().map_or(1, |cluster| cluster.nodes.len() as i64);
    reply.int(space.map_or(static_nodes, |space| i64::from(space.replicas)));
    reply.bulk(b"shards");
    reply.int(i64::from(places.count()));
    if whole {
        reply.bulk(b"slots");
        reply.array(places.count() as usize);
        for shard in places.shards() {
            let Some((first, last)) = cx.config.map.slots(shard) else { continue };
            reply.array(3);
            reply.int(i64::from(first));
            reply.int(i64::from(last));
            reply.int(i64::from(shard));
        }
    }
    reply.bulk(b"split-transactions");
    reply.bulk(if settings.splits_transactions { b"allow" } else { b"refuse" });
    let locality = space.map(|space| space.locality.clone()).unwrap_or_default();
    let locality = [
        ("leaders", locality.leaders.name()),
        ("voters", &locality.voters.join(",")),
        ("readers", &locality.readers.join(",")),
        ("stale", &locality.stale_ms.map_or("off".into(), |ms| format!("{ms}ms"))),
        ("stale-for", if locality.stale_for_all { "all" } else { "readonly" }),
    ];
    let residency = rule.map(|rule| ("residency", rule.stage.name()));
    let literal = is_literal.then_some(("literal", "yes"));
    for (name, value) in
        locality.into_iter().filter(|_| has_locality).chain(residency).chain(literal)
    {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    if let Some(shards) = shards_min {
        reply.bulk(b"min-shards");
        reply.int(i64::from(shards));
    }
}

/// Returns a space's migration state.
fn state(
    map: Option<&KnownMap>,
    places: &SpaceShards,
    space: Option<&quorate_cluster::Space>,
) -> &'static str {
    let moving = map.is_some_and(|map| places.shards().any(|shard| map.is_moving(shard)));
    match space.and_then(|space| space.relocation.as_ref()) {
        _ if space.is_some_and(|space| space.leaving) => "leaving",
        _ if moving => "moving",
        Some(relocation) => relocation.stage.name(),
        None => "settled",
    }
}
