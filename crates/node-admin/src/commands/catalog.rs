//! COMMAND: introspection of the command tables.

use crate::commands::{ServerSpec, command, docs, run_sub};
use crate::layers::WorkerState;
use quorate_data::command::{KeyPositions, KeyUse, Keys, Spec, Split, flag};
use quorate_data::parse::{glob, is_word};
use quorate_node_context::command::categories::{categories, named, own_flags, with_categories};
use quorate_node_context::command::{Command, Entry};
use quorate_node_context::context::Context;
use quorate_node_session::conn::Conn;
use quorate_resp::Reply;

/// The `since` field of `COMMAND DOCS`.
const FIRST_RELEASE: &str = "0.1.0";

const ANY: u32 = flag::LOADING | flag::STALE;

pub(crate) const COMMANDS: &[ServerSpec] = &[COMMAND];

const COMMAND: ServerSpec = command("command", -1, ANY, |worker, conn, args| {
    if args.len() == 1 {
        info(worker, conn, args);
    } else {
        run_sub(worker, conn, &COMMAND, args);
    }
})
.subs(SUBS)
.categories(&["connection"])
.doc("", "Describes all commands.");

const SUBS: &[ServerSpec] = &[
    COUNT,
    DOCS,
    command("getkeys", -3, ANY, |w, conn, args| keys(w, conn, args, false))
        .doc("command [arg...]", "Extracts the keys from a command."),
    command("getkeysandflags", -3, ANY, |w, conn, args| keys(w, conn, args, true))
        .doc("command [arg...]", "Extracts the keys and their access flags from a command."),
    Spec::help(help),
    INFO,
    LIST,
];

/// Flags in the order in which Redis names them.
const FLAGS: &[(u32, &str)] = &[
    (flag::WRITE, "write"),
    (flag::READONLY, "readonly"),
    (flag::DENYOOM, "denyoom"),
    (flag::ADMIN, "admin"),
    (flag::PUBSUB, "pubsub"),
    (flag::NOSCRIPT, "noscript"),
    (flag::BLOCKING, "blocking"),
    (flag::LOADING, "loading"),
    (flag::STALE, "stale"),
    (flag::SKIP_MONITOR, "skip_monitor"),
    (flag::SKIP_SLOWLOG, "skip_slowlog"),
    (flag::FAST, "fast"),
    (flag::NO_AUTH, "no_auth"),
    (flag::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (flag::NO_ASYNC_LOADING, "no_async_loading"),
    (flag::NO_MULTI, "no_multi"),
    (flag::ALLOW_BUSY, "allow_busy"),
    (flag::MOVABLE_KEYS, "movablekeys"),
];

/// Returns the subcommands to nest in the description of the entry `name`. Actions are left out,
/// because `redis-cli` expects only two levels.
pub(crate) fn nested(name: &str, command: Command) -> Vec<(String, Command)> {
    let subs = if name.contains('|') { Vec::new() } else { command.subs() };
    subs.into_iter().map(|sub| (format!("{name}|{}", sub.name()), sub)).collect()
}

/// The names of the commands of an ACL category, with subcommands as `container|sub`.
pub(crate) fn names_in_category(cx: &Context, category: &[u8]) -> Vec<String> {
    let all = cx.commands.all().into_iter().flat_map(with_categories);
    all.filter(|(_, categories)| categories.iter().any(|c| is_word(category, c)))
        .map(|(name, _)| name)
        .collect()
}

// --- INFO ------------------------------------------------------------------------------------

const COUNT: ServerSpec = command("count", 2, ANY, count).doc("", "Counts the commands.");

fn count(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let count = worker.cx.commands.all().len();
    conn.reply().int(count as i64);
}

const INFO: ServerSpec = command("info", -2, ANY, info)
    .doc("[command...]", "Describes commands: flags, keys, categories.");

fn info(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let all = worker.cx.commands.all();
    let mut reply = conn.reply();
    if args.len() <= 2 {
        reply.array(all.len());
        all.iter()
            .for_each(|entry| describe(&mut reply, *entry, entry.command.name(), entry.command));
        return;
    }
    reply.array(args.len() - 2);
    for name in &args[2..] {
        let found = all.iter().find_map(|entry| {
            Some((*entry, named(entry.command).find(|(known, _)| is_word(name, known))?))
        });
        match found {
            Some((entry, (name, command))) => describe(&mut reply, entry, &name, command),
            None => reply.null(),
        }
    }
}

/// Describes a command, or a subcommand of it.
pub(crate) fn describe(reply: &mut Reply<'_>, entry: Entry, name: &str, command: Command) {
    // Only the subcommands have keys.
    let keys = if command.is(flag::CONTAINER) { Keys::None } else { command.keys() };
    reply.array(10);
    reply.bulk(name.as_bytes());
    reply.int(i64::from(command.arity()));
    flags(reply, own_flags(command));
    let (first, last, step) = range(keys);
    [first, last, step].into_iter().for_each(|n| reply.int(n));
    let categories = categories(entry, command);
    reply.set(categories.len());
    categories.iter().for_each(|category| reply.simple(&format!("@{category}")));
    let tips = tips(command);
    reply.set(tips.len());
    tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    key_specs(reply, command.key_uses(&[]), keys);
    let subs = nested(name, command);
    reply.set(subs.len());
    subs.into_iter().for_each(|(name, sub)| describe(reply, entry, &name, sub));
}

/// Returns the command tips for proxies: routing policy and nondeterminism. Sets and hashes are
/// ordered here, so their replies are deterministic.
fn tips(command: Command) -> &'static [&'static str] {
    let over_all = command.keys().are_all();
    match command.split() {
        Split::Never => command.tips(),
        Split::Sum if over_all => &["request_policy:all_shards", "response_policy:agg_sum"],
        Split::Sum => &["request_policy:multi_shard", "response_policy:agg_sum"],
        Split::Same if over_all => &["request_policy:all_shards", "response_policy:all_succeeded"],
        Split::Same => &["request_policy:multi_shard", "response_policy:all_succeeded"],
        Split::AllOrNone => &["request_policy:multi_shard", "response_policy:agg_min"],
        Split::PerKey => &["request_policy:multi_shard"],
        Split::Join => &["request_policy:all_shards"],
        Split::Any => &["request_policy:all_shards", "nondeterministic_output"],
        Split::Walk => &["nondeterministic_output", "request_policy:special"],
    }
}

pub(crate) fn flags(reply: &mut Reply<'_>, flags: u32) {
    let names: Vec<&str> =
        FLAGS.iter().filter(|(bit, _)| flags & bit != 0).map(|(_, name)| *name).collect();
    reply.set(names.len());
    names.iter().for_each(|name| reply.simple(name));
}

// --- keys ------------------------------------------------------------------------------------

/// Returns the legacy key range: first key, last key and step.
fn range(keys: Keys) -> (i64, i64, i64) {
    match keys {
        Keys::Range { first, last, step } => (first as i64, last as i64, step as i64),
        Keys::Counted { fixed, .. } if fixed > 0 => (fixed as i64, fixed as i64, 1),
        Keys::Found { first, .. } if first > 0 => (first as i64, first as i64, 1),
        _ => (0, 0, 0),
    }
}

/// Writes the key specifications: access flags and positions.
fn key_specs(reply: &mut Reply<'_>, (first_use, other_use): (KeyUse, KeyUse), keys: Keys) {
    let differ = first_use != other_use;
    match keys {
        Keys::None | Keys::All | Keys::Everywhere => reply.set(0),
        Keys::Range { first, last, step } => {
            reply.set(1 + usize::from(differ));
            let last_from =
                |at: usize| if last < 0 { last as i64 } else { last as i64 - at as i64 };
            if differ {
                key_range(reply, first_use, first, 0, 1);
                key_range(reply, other_use, first + 1, last_from(first + 1), step as i64);
            } else {
                key_range(reply, first_use, first, last_from(first), step as i64);
            }
        }
        Keys::Counted { at, fixed } => {
            reply.set(1 + usize::from(fixed > 0));
            if fixed > 0 {
                key_range(reply, first_use, fixed, 0, 1);
            }
            begin_search(reply, other_use, at);
            reply.map(2);
            typed(reply, "keynum");
            reply.bulk(b"spec");
            numbers(reply, &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]);
        }
        Keys::Found { .. } => {
            let uses = [first_use, other_use];
            let uses = &uses[..1 + usize::from(differ)];
            reply.set(uses.len());
            for key_use in uses {
                reply.map(3);
                use_flags(reply, *key_use);
                for part in ["begin_search", "find_keys"] {
                    reply.bulk(part.as_bytes());
                    reply.map(2);
                    typed(reply, "unknown");
                    reply.bulk(b"spec");
                    reply.map(0);
                }
            }
        }
    }
}

fn key_range(reply: &mut Reply<'_>, key_use: KeyUse, first: usize, last: i64, step: i64) {
    begin_search(reply, key_use, first);
    reply.map(2);
    typed(reply, "range");
    reply.bulk(b"spec");
    numbers(reply, &[("lastkey", last), ("keystep", step), ("limit", 0)]);
}

/// Writes a key specification up to the `find_keys` field name.
fn begin_search(reply: &mut Reply<'_>, key_use: KeyUse, index: usize) {
    reply.map(3);
    use_flags(reply, key_use);
    reply.bulk(b"begin_search");
    reply.map(2);
    typed(reply, "index");
    reply.bulk(b"spec");
    numbers(reply, &[("index", index as i64)]);
    reply.bulk(b"find_keys");
}

fn use_flags(reply: &mut Reply<'_>, key_use: KeyUse) {
    reply.bulk(b"flags");
    key_use_words(reply, key_use);
}

fn key_use_words(reply: &mut Reply<'_>, key_use: KeyUse) {
    let words = key_use.words();
    reply.set(words.len());
    words.iter().for_each(|word| reply.simple(word));
}

fn typed(reply: &mut Reply<'_>, name: &str) {
    reply.bulk(b"type");
    reply.bulk(name.as_bytes());
}

fn numbers(reply: &mut Reply<'_>, fields: &[(&str, i64)]) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.int(*value);
    }
}

/// `COMMAND GETKEYS command [arg ...]`.
fn keys(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]], with_flags: bool) {
    let args = &args[2..];
    let known = worker.cx.commands.get(args[0]).filter(|command| !command.is(flag::INTERNAL));
    let named = known.and_then(|command| match args.get(1) {
        Some(name) if command.is(flag::CONTAINER) => command.sub_named(name),
        _ => Some(command),
    });
    let Some(command) = named else { return conn.error("ERR Invalid command specified") };
    if command.is(flag::CONTAINER) || !command.has_keys() {
        return conn.error("ERR The command has no key arguments");
    }
    if !command.accepts(args.len()) {
        return conn.error("ERR Invalid number of arguments specified for command");
    }
    let mut positions = KeyPositions::new();
    command.key_positions(args, &mut positions);
    if positions.is_empty() && !command.is(flag::NO_MANDATORY_KEYS) {
        return conn.error("ERR Invalid arguments specified for command");
    }
    let (first_use, other_use) = command.key_uses(args);
    let mut reply = conn.reply();
    reply.array(positions.len());
    for (nth, at) in positions.into_iter().enumerate() {
        if with_flags {
            reply.array(2);
            reply.bulk(args[at]);
            key_use_words(&mut reply, if nth == 0 { first_use } else { other_use });
        } else {
            reply.bulk(args[at]);
        }
    }
}

// --- LIST and DOCS ---------------------------------------------------------------------------

const LIST: ServerSpec = command("list", -2, ANY, list)
    .doc("[FILTERBY MODULE|ACLCAT|PATTERN value]", "Lists command names.");

fn list(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let mut names: Vec<String>;
    match &args[2..] {
        [] => names = all_names(&worker.cx),
        [filter, by, _] if is_word(filter, "filterby") && is_word(by, "module") => {
            names = Vec::new();
        }
        [filter, by, category] if is_word(filter, "filterby") && is_word(by, "aclcat") => {
            names = names_in_category(&worker.cx, category);
        }
        [filter, by, pattern] if is_word(filter, "filterby") && is_word(by, "pattern") => {
            let pattern = pattern.to_ascii_lowercase();
            names = all_names(&worker.cx);
            names.retain(|name| glob(&pattern, name.as_bytes()));
        }
        _ => return conn.error("ERR syntax error"),
    }
    let mut reply = conn.reply();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

/// All commands, and the subcommands as `container|sub`.
fn all_names(cx: &Context) -> Vec<String> {
    let all = cx.commands.all().into_iter();
    all.flat_map(|entry| named(entry.command)).map(|(name, _)| name).collect()
}

const DOCS: ServerSpec =
    command("docs", -2, ANY, document).doc("[command...]", "Documents commands.");

fn document(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let mut wanted = Vec::new();
    for Entry { command, group, .. } in worker.cx.commands.all() {
        if args.len() == 2 {
            wanted.push((group, command.name().to_owned(), command));
        } else {
            let is_wanted = |name: &str| args[2..].iter().any(|arg| is_word(arg, name));
            let found = named(command).filter(|(name, _)| is_wanted(name));
            wanted.extend(found.map(|(name, command)| (group, name, command)));
        }
    }
    let mut reply = conn.reply();
    reply.map(wanted.len());
    for (group, name, command) in wanted {
        reply.bulk(name.as_bytes());
        docs::write(&mut reply, group, (&name, command), FIRST_RELEASE);
    }
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "COMMAND",
        &[
            ("(no subcommand)", "Describe all commands."),
            ("COUNT", "Count the commands."),
            ("DOCS [<command> ...]", "Document commands."),
            ("GETKEYS <command> [<arg> ...]", "Extract the keys from a command."),
            ("GETKEYSANDFLAGS <command> [<arg> ...]", "Extract the keys and their access flags."),
            ("INFO [<command> ...]", "Describe commands: flags, keys, categories."),
            (
                "LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]",
                "List command names.",
            ),
        ],
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::testing::examples;

    #[test]
    fn every_command_has_the_categories_that_it_has_in_redis() {
        let mut known = examples::acl_categories();
        // Quorate's own server commands.
        let (admin, usual) = (&["admin", "slow", "dangerous"][..], &["slow"][..]);
        let own = [
            ("quorate", usual),
            ("quorate|after", &["slow", "connection"]),
            ("quorate|archive", admin),
            ("quorate|byzantine", admin),
            ("quorate|byzantine|omit", &["slow", "connection"]),
            ("quorate|cluster", admin),
            ("quorate|conflicts", admin),
            ("quorate|crossslot", &["slow", "connection"]),
            ("quorate|help", &["slow", "connection"]),
            ("quorate|node", admin),
            ("quorate|outcome", &["slow", "connection"]),
            ("quorate|receipt", &["slow", "connection"]),
            ("quorate|recover", admin),
            ("quorate|relay", admin),
            ("quorate|residency", admin),
            ("sentinel", &["slow", "connection"]),
            ("sentinel|failover", &["admin", "slow", "dangerous", "connection"]),
            ("quorate|seen", &["slow", "connection"]),
            ("quorate|shards", usual),
            ("quorate|space", admin),
            ("quorate|stale", &["slow", "connection"]),
            ("quorate|status", usual),
        ];
        known.extend(own.map(|(name, categories)| (name.to_owned(), categories.to_vec())));
        let all = crate::commands::table::commands().all().into_iter();
        for (name, categories) in all.flat_map(with_categories) {
            // Actions and the subcommands of SENTINEL are listed only if they differ from their parent.
            let inherits = name.starts_with("sentinel|") || name.matches('|').count() == 2;
            let parent = name.rsplit_once('|').filter(|_| inherits).map(|(parent, _)| parent);
            let expected = known.get(name.as_str()).or_else(|| known.get(parent?));
            assert_eq!(Some(&categories), expected, "{name}");
        }
    }
}
