//! The commands that the load draws: all that a node lists in `COMMAND DOCS`, except those in
//! [`EXCLUDED`].

use super::reference::Reference;
use super::syntax::Syntax;
use crate::load::wire::command;
use quorate_resp::Value;

/// Commands that are not sent, with the reason. A container stands for its subcommands.
pub(super) const EXCLUDED: &[(&str, &str)] = &[
    (
        "cluster asking readonly readwrite quorate sentinel",
        "a standalone node has no cluster to show",
    ),
    ("shutdown client|pause client|kill client|unblock", "they stop a node or other clients"),
    ("client|reply monitor", "the load matches one reply with each command"),
    (
        "save bgsave replicaof slaveof sync psync replconf acl|genpass",
        "they need files, sockets or the system's randomness, which are not simulated",
    ),
];

/// Replaces a syntax that is too vague to draw from, or that allows what would lock the load out.
const SYNTAX: &[(&str, &str)] = &[
    (
        "bitfield",
        "key (GET encoding offset|SET encoding offset count|INCRBY encoding offset increment)...",
    ),
    ("georadius", "key longitude latitude radius KM ASC [WITHDIST] [STORE destination]"),
    ("georadiusbymember", "key member radius KM DESC [COUNT count] [STOREDIST destination]"),
    ("georadius_ro", "key longitude latitude radius KM [WITHCOORD]"),
    ("georadiusbymember_ro", "key member radius KM [WITHHASH]"),
    ("eval eval_ro", "script call"),
    ("evalsha evalsha_ro", "sha1 call"),
    ("fcall fcall_ro", "function call"),
    // Most combinations of its options are errors.
    (
        "client|tracking",
        "ON|ON|ON|OFF [REDIRECT client-id] [(BCAST [(PREFIX prefix)...])|OPTIN|OPTOUT] [NOLOOP]",
    ),
    ("config|set", "NOTIFY-KEYSPACE-EVENTS classes"),
    ("config|get", "NOTIFY-KEYSPACE-EVENTS"),
    ("acl|setuser", "username ON >SECRET rule..."),
    ("auth", "username SECRET|WRONG"),
    ("hello", "[2|3|3 [AUTH username SECRET] [SETNAME name]]"),
    ("command|getkeys command|getkeysandflags", "nested"),
    ("command|info command|docs", "command"),
    ("command|list", "FILTERBY PATTERN Z*"),
    ("acl|dryrun", "username nested"),
    ("wait", "0 1"),
    ("waitaof", "0 0 1"),
];

/// Relative frequencies; the default is 4. Frequent commands build up data, or the connection state
/// on which most differences depend.
const WEIGHTS: &[(&str, u64)] = &[
    ("multi", 80),
    ("eval", 60),
    ("select set mset hset rpush sadd zadd xadd", 30),
    ("sort sort_ro fcall hello publish client|tracking watch get", 16),
    ("subscribe psubscribe geoadd pfadd xgroup|create xreadgroup swapdb auth client|caching", 10),
    ("flushall flushdb function|flush function|delete acl|deluser reset quit", 1),
];

/// A command, or a subcommand as `container|name`.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) name: String,
    /// Its group in `COMMAND DOCS`, which for most is the type of its keys.
    pub(super) group: String,
    pub(super) syntax: Syntax,
    pub(super) weight: u64,
    /// Whether it names keys, and can therefore run in a script.
    pub(super) has_keys: bool,
}

/// Whether `name`, or its container, is one of the space-separated `names`.
pub(super) fn is_among(name: &str, names: &str) -> bool {
    let container = name.split('|').next();
    names.split(' ').any(|other| other == name || Some(other) == container)
}

/// The value of the first row that lists `name`.
pub(super) fn look_up<T: Copy>(rows: &[(&str, T)], name: &str) -> Option<T> {
    rows.iter().find(|(names, _)| is_among(name, names)).map(|(_, value)| *value)
}

/// Reads the command table of a node, in the order of the names.
pub(super) fn read(reference: &mut Reference) -> Vec<Entry> {
    let mut entries = Vec::new();
    add_all(&reference.inspect(0, &command!["COMMAND", "DOCS"]), &mut entries);
    entries.retain(|entry| look_up(EXCLUDED, &entry.name).is_none());
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    entries
}

fn add_all(docs: &Value, entries: &mut Vec<Entry>) {
    let Value::Map(commands) = docs else { panic!("COMMAND DOCS returned {docs:?}") };
    for (name, doc) in commands {
        if let Some(subcommands) = field(doc, "subcommands") {
            add_all(subcommands, entries);
            continue;
        }
        let name = text(name);
        let arguments = members(field(doc, "arguments")).iter().map(argument_syntax);
        let listed = arguments.collect::<Vec<_>>().join(" ");
        let group = field(doc, "group").map(text).unwrap_or_default();
        entries.push(Entry {
            syntax: Syntax::parse(look_up(SYNTAX, &name).unwrap_or(&listed)),
            weight: if name.ends_with("|help") { 1 } else { look_up(WEIGHTS, &name).unwrap_or(4) },
            has_keys: !["scripting", "transactions"].contains(&&*group)
                && ["key", "source"].iter().any(|word| listed.contains(word)),
            group,
            name,
        });
    }
}

fn argument_syntax(argument: &Value) -> String {
    let has = |flag| members(field(argument, "flags")).iter().any(|it| it.is_simple(flag));
    let name = field(argument, "name").map(text).unwrap_or_default();
    let dots = if has("multiple") { "..." } else { "" };
    if has("optional") { format!("[{name}]{dots}") } else { format!("({name}){dots}") }
}

fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(pairs) = map else { return None };
    pairs.iter().find(|(key, _)| *key == Value::bulk(name)).map(|(_, value)| value)
}

/// The members of an aggregate; none for anything else.
pub(super) fn members(value: Option<&Value>) -> &[Value] {
    match value {
        Some(Value::Array(members) | Value::Set(members) | Value::Push(members)) => members,
        _ => &[],
    }
}

/// A string as text; empty for anything else.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Simple(text) => text.clone(),
        _ => String::new(),
    }
}
