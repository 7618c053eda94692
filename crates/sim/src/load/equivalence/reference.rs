//! The standalone node whose answers the cluster must match.

use super::messages::is_message;
use super::table::{members, text};
use crate::load::wire::{Command, command};
use crate::queue::{MILLISECOND, Micros};
use quorate_node::ConnId;
use quorate_node::testing::Node;
use quorate_resp::{ReplyDecoder, Value, write_request};
use std::collections::{BTreeMap, BTreeSet};

/// Longer than any timeout of a blocking command of the load.
const BLOCKED_MS: u64 = 30;

/// A standalone node and its connections.
pub(super) struct Reference {
    node: Node,
    /// What the node's clock showed at the start of the run.
    began_ms: u64,
    /// Reads and repairs on the load's behalf.
    inspector: ConnId,
    /// Subscribed to every channel.
    observer: ConnId,
    /// Every channel and payload that was published.
    published: BTreeSet<Vec<Value>>,
    /// Messages that arrived with replies.
    messages: BTreeMap<ConnId, Vec<Value>>,
}

/// The state of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    pub(super) id: i64,
    pub(super) database: u64,
    pub(super) in_multi: bool,
    /// It has subscriptions and speaks RESP2, so most commands are refused.
    pub(super) only_listens: bool,
    /// It speaks RESP3 or has subscriptions, so it can receive invalidations.
    pub(super) can_hear: bool,
    /// If it tracks keys: the id of the client that gets its invalidations, or 0 for itself.
    pub(super) redirect: Option<i64>,
}

impl Reference {
    pub(super) fn new() -> Self {
        let mut config = Node::config_with_databases(1);
        config.about.version = crate::shape::VERSION.into();
        let mut node = Node::with_config(config);
        let (inspector, observer) = (node.client(), node.client());
        node.run(inspector, "HELLO 3");
        node.run(observer, "PSUBSCRIBE ?*");
        let (published, messages) = Default::default();
        Self { began_ms: node.now.mono, node, inspector, observer, published, messages }
    }

    /// Lets the node's clock catch up with the simulated one.
    pub(super) fn advance_to(&mut self, now: Micros) {
        self.node.advance((self.began_ms + now / MILLISECOND).saturating_sub(self.node.now.mono));
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.node.now.wall
    }

    pub(super) fn connect(&mut self) -> ConnId {
        self.node.client()
    }

    pub(super) fn disconnect(&mut self, conn: ConnId) {
        self.node.disconnect(conn);
        self.node.settle();
        self.messages.remove(&conn);
    }

    pub(super) fn is_closed(&self, conn: ConnId) -> bool {
        self.node.is_closed(conn)
    }

    /// Executes a command. `SUBSCRIBE` and the like have several replies.
    pub(super) fn execute(&mut self, conn: ConnId, command: &Command) -> Vec<Value> {
        let mut request = Vec::new();
        write_request(&mut request, command);
        self.node.feed(conn, &request);
        self.node.settle();
        let mut replies = self.receive(conn);
        if replies.is_empty() {
            self.node.advance(BLOCKED_MS);
            replies = self.receive(conn);
        }
        replies
    }

    /// Executes a command on a connection of the load's own, which speaks RESP3.
    pub(super) fn inspect(&mut self, database: u64, command: &Command) -> Value {
        self.execute(self.inspector, &command!["SELECT", database]);
        self.execute(self.inspector, command).pop().unwrap_or(Value::Null)
    }

    /// The serialized value of a key of database 0. Causes no `keymiss` event.
    pub(super) fn dump(&mut self, key: Vec<u8>) -> Option<Vec<u8>> {
        self.keys(0).contains(&key).then_some(())?;
        match self.inspect(0, &vec![b"DUMP".into(), key]) {
            Value::Bulk(bytes) => Some(bytes),
            _ => None,
        }
    }

    pub(super) fn keys(&mut self, database: u64) -> Vec<Vec<u8>> {
        strings(&self.inspect(database, &command!["KEYS", "*"]))
    }

    pub(super) fn session(&mut self, conn: ConnId) -> Session {
        let list = text(&self.inspect(0, &command!["CLIENT", "LIST"]));
        let address = format!(":{} ", 50_000 + conn.0);
        let line = list.lines().find(|line| line.contains(&address)).unwrap_or_default();
        let field = |name| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        Session {
            id: field("id=").parse().unwrap_or_default(),
            database: field("db=").parse().unwrap_or_default(),
            in_multi: field("flags=").contains('x'),
            only_listens: field("flags=").contains('P') && field("resp=") == "2",
            redirect: field("redir=").parse().ok().filter(|id| *id >= 0),
            can_hear: field("flags=").contains('P') || field("resp=") == "3",
        }
    }

    /// The messages that a connection has received since the last call.
    pub(super) fn take_messages(&mut self, conn: ConnId) -> Vec<Value> {
        self.receive(conn);
        self.messages.remove(&conn).unwrap_or_default()
    }

    /// Whether this payload was ever published on this channel.
    pub(super) fn was_published(&mut self, channel_and_payload: &[Value]) -> bool {
        for message in self.take_messages(self.observer) {
            self.published.insert(members(Some(&message))[2..].to_vec());
        }
        self.published.contains(channel_and_payload)
    }

    /// Returns the replies that have arrived, and keeps the messages.
    fn receive(&mut self, conn: ConnId) -> Vec<Value> {
        let mut decoder = ReplyDecoder::default();
        decoder.feed(&self.node.take(conn));
        let values = std::iter::from_fn(|| decoder.next_value().expect("a node speaks RESP"));
        let (messages, replies): (Vec<_>, _) = values.partition(is_message);
        self.messages.entry(conn).or_default().extend(messages);
        replies
    }
}

/// All bulk strings in a reply, at any depth.
pub(super) fn strings(value: &Value) -> Vec<Vec<u8>> {
    match value {
        Value::Bulk(bytes) => vec![bytes.clone()],
        Value::Double(text) => vec![text.clone().into()],
        Value::Map(pairs) => {
            pairs.iter().flat_map(|(k, v)| [strings(k), strings(v)].concat()).collect()
        }
        _ => members(Some(value)).iter().flat_map(strings).collect(),
    }
}
