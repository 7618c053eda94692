//! What a follower must know about the node or cluster that it writes to.

use super::apply::sort_ties;
use super::trusted::Trusted;
use quorate_archive::About;
use quorate_base::slot::slot_of;
use quorate_cluster::ClusterMap;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::source_record::SourceRecord;
use quorate_data::Spec;
use quorate_data::command::{KeyPositions, Split};
use quorate_data::commands::all;
use quorate_node::Source;
use quorate_resp::{Token, Value};
use std::collections::HashMap;

/// Commands without keys that appear in a replication stream. They apply to no particular database.
pub(super) const GLOBAL: [&[u8]; 6] =
    [b"flushall", b"function", b"publish", b"spublish", b"script", b"swapdb"];

/// The properties of this node that decide how commands are sent to it.
pub(super) struct Target {
    pub(super) in_cluster: bool,
    eventual_prefixes: Vec<Vec<u8>>,
    specs: HashMap<&'static [u8], &'static Spec>,
}

/// The commands with which a command must not be reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// None.
    Free,
    /// Those of its slot.
    Slot(u16),
    /// Those of its slot, in an eventual space.
    Eventual(u16),
    /// Those of strong spaces in its database.
    Wide,
    /// All: it has a round of its own.
    Alone,
}

impl Target {
    pub(super) fn new(in_cluster: bool, eventual_prefixes: Vec<Vec<u8>>) -> Self {
        let specs = all().map(|spec| (spec.name.as_bytes(), spec)).collect();
        Self { in_cluster, eventual_prefixes, specs }
    }

    pub(super) fn query(node: &mut Trusted) -> Result<Self, String> {
        let in_cluster = setting(node, "cluster-enabled")? == "yes";
        let spaces = node.ask(&["QUORATE", "SPACE", "LIST"])?;
        let is_eventual = |space: &&Value| field(space, "consistency") == Some(b"eventual");
        let eventual = items(&spaces).iter().filter(is_eventual);
        Ok(Self::new(
            in_cluster,
            eventual.filter_map(|it| Some(field(it, "prefix")?.to_vec())).collect(),
        ))
    }

    pub(super) fn has_eventual(&self) -> bool {
        !self.eventual_prefixes.is_empty()
    }

    /// Whether the node has the command with this lowercase name.
    pub(super) fn knows(&self, name: &[u8]) -> bool {
        self.specs.contains_key(name) || GLOBAL.contains(&name)
    }

    /// Whether a command can stay inside its `MULTI`. In a cluster none does: committing each
    /// transaction in several shards could not keep up with a busy source.
    pub(super) fn allows_in_transaction(&self, command: &[u8]) -> bool {
        let args = words(command);
        let is =
            |name: &str| args.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        !(self.in_cluster
            || is("swapdb")
            || is("function")
            || sort_ties::query(&args).is_some()
            || self.may_be_eventual(&args))
    }

    pub(super) fn order_of(&self, command: &[u8]) -> Order {
        if command.is_empty() {
            return Order::Free;
        }
        let args = words(command);
        let is_eventual = self.may_be_eventual(&args);
        if is_eventual && self.may_span_shards(&args) || sort_ties::query(&args).is_some() {
            // Its replacement or its check must run before the next command.
            return Order::Alone;
        } else if !self.in_cluster || args[0].to_ascii_lowercase().ends_with(b"publish") {
            return Order::Free;
        }
        let mut slots = self.keys(&args).unwrap_or_default().into_iter().map(slot_of);
        match slots.next() {
            _ if self.spec(&args).is_some_and(|spec| spec.names_database) => Order::Alone,
            Some(slot) if slots.all(|other| other == slot) => {
                if is_eventual {
                    Order::Eventual(slot)
                } else {
                    Order::Slot(slot)
                }
            }
            Some(_) if !is_eventual => Order::Wide,
            _ => Order::Alone,
        }
    }

    /// The keys of a command; `None` if it may also use keys that it does not name.
    pub(super) fn keys<'a>(&self, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        let mut positions = KeyPositions::new();
        let is_bounded =
            self.spec(args).is_none_or(|spec| spec.key_positions(args, &mut positions));
        is_bounded.then(|| positions.iter().filter_map(|&at| args.get(at).copied()).collect())
    }

    /// Whether a command needs several keys at once.
    pub(super) fn may_span_shards(&self, args: &[&[u8]]) -> bool {
        let Some(spec) = self.spec(args) else { return false };
        let has_several = spec.names_database || self.keys(args).is_none_or(|keys| keys.len() > 1);
        has_several && !matches!(spec.split, Split::Same | Split::Sum)
    }

    /// Ignores the database, since `SWAPDB` can give the spaces any number.
    fn may_be_eventual(&self, args: &[&[u8]]) -> bool {
        let prefixes = &self.eventual_prefixes;
        let matches = |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix));
        !prefixes.is_empty() && self.keys(args).is_none_or(|keys| keys.into_iter().any(matches))
    }

    fn spec(&self, args: &[&[u8]]) -> Option<&'static Spec> {
        let spec = self.specs.get(&args.first()?.to_ascii_lowercase()[..]).copied();
        spec.filter(|spec| spec.accepts(args.len()))
    }
}

/// The number of keys in all databases, and of function libraries.
pub(super) fn count_contents(node: &mut Trusted) -> Result<(i64, usize), String> {
    let mut keys = 0;
    for database in databases(node)? {
        node.ask(&["SELECT", &database.to_string()])?;
        let Value::Int(count) = node.ask(&["DBSIZE"])? else {
            return Err("DBSIZE did not return a number".into());
        };
        keys += count;
    }
    Ok((keys, items(&node.ask(&["FUNCTION", "LIST"])?).len()))
}

pub(super) const LIST_LIBRARIES: [&str; 3] = ["FUNCTION", "LIST", "WITHCODE"];

/// The code of every library in a reply to [`LIST_LIBRARIES`].
pub(super) fn library_codes(reply: &Value) -> impl Iterator<Item = &[u8]> {
    items(reply).iter().filter_map(|it| field(it, "library_code"))
}

/// What the node knows of its source.
pub(super) struct KnownSource {
    pub(super) record: SourceRecord,
    /// Another node holds the links.
    pub(super) is_elsewhere: bool,
    /// The number of the last `REPLICAOF` that the node knows of.
    pub(super) authority: u64,
    /// The record is from before that one.
    pub(super) is_outdated: bool,
}

pub(super) fn source(node: &mut Trusted) -> Result<KnownSource, String> {
    let reply = node.ask(&["REPLCONF", "SOURCE"])?;
    if let [Value::Int(elsewhere), Value::Int(authority), Value::Int(outdated), Value::Bulk(record)] =
        items(&reply)
        && let Some(record) = SourceRecord::decode(record)
    {
        return Ok(KnownSource {
            record,
            is_elsewhere: *elsewhere == 1,
            authority: *authority as u64,
            is_outdated: *outdated == 1,
        });
    }
    Err("the node did not describe its source".into())
}

/// Stops following. Fails if another `REPLICAOF` has followed the `checked` one.
pub(super) fn cut_over(node: &mut Trusted, checked: u64) -> Result<(), String> {
    node.ask(&["REPLCONF", "CUTOVER", &checked.to_string()]).map(drop)
}

/// Whether this node is the one that follows a server.
pub(super) fn is_holder(node: &mut Trusted) -> bool {
    // Only the holder may read the clock.
    node.ask(&["REPLCONF", "CLOCK"]).is_ok()
}

/// Reads a cluster's definitions at the meta group's leader. Returns `None` without a readable map.
pub(super) fn current_definitions(node: &mut Trusted) -> Result<Option<Definitions>, String> {
    let Value::Bulk(about) = node.ask(&["QUORATE", "ARCHIVE", "ABOUT"])? else { return Ok(None) };
    let map = About::decode(&about).and_then(|about| ClusterMap::decode(&about.map));
    Ok(map.and_then(|map| Definitions::decode(&map.functions.1)))
}

/// The server that `REPLICAOF` named, while the node is a replica.
pub(super) fn followed(node: &mut Trusted) -> Result<Option<Source>, String> {
    Ok(match items(&node.ask(&["ROLE"])?) {
        [_, Value::Bulk(host), Value::Int(port), ..] => {
            let host = String::from_utf8_lossy(host).into_owned();
            Some(Source { host, port: *port as u16, replaces: false })
        }
        _ => None,
    })
}

/// The databases that have shards.
pub(super) fn databases(node: &mut Trusted) -> Result<Vec<u64>, String> {
    let number = |value: &Value| match value {
        Value::Int(number) => Ok(*number as u64),
        _ => Err("the node did not list its databases".to_owned()),
    };
    items(&node.ask(&["REPLCONF", "DATABASES"])?).iter().map(number).collect()
}

pub(super) fn setting(node: &mut Trusted, name: &str) -> Result<String, String> {
    let reply = node.ask(&["CONFIG", "GET", name])?;
    Ok(String::from_utf8_lossy(field(&reply, name).unwrap_or_default()).into_owned())
}

/// The arguments of an encoded command.
pub(super) fn words(mut command: &[u8]) -> Vec<&[u8]> {
    let mut words = Vec::new();
    while let Ok(Some(token)) = Token::take(&mut command) {
        if let Token::Bulk(word) = token {
            words.push(word);
        }
    }
    words
}

/// The elements of an array; none for any other reply.
pub(super) fn items(reply: &Value) -> &[Value] {
    if let Value::Array(items) = reply { items } else { &[] }
}

/// A string in a RESP2 map.
pub(super) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a [u8]> {
    items(map).chunks(2).find_map(|pair| match pair {
        [Value::Bulk(key), Value::Bulk(value)] if key == name.as_bytes() => Some(&value[..]),
        _ => None,
    })
}
