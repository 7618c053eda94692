//! The caller's connections to nodes, for raw bytes or for commands and replies.

use super::ManualCluster;
use crate::client::{ToClient, ToNode};
use crate::load::{FinalView, Load, Tally, Violation};
use crate::queue::{Micros, SECOND};
use crate::world::What;
use quorate_base::Prng;
use quorate_node::ConnId;
use quorate_resp::{ReplyDecoder, Value, write_request};
use std::collections::{BTreeMap, VecDeque};

/// The client number of [`ManualCluster::ask`] in a story.
pub const OPERATOR: usize = 99;

/// How long [`ManualCluster::call`] waits.
/// At the bound: it returns without a reply.
const CALL_US_MAX: Micros = 30 * SECOND;

/// Bytes of a connection that its node has not read.
/// At the bound: `wants_input` returns false.
const UNREAD_BYTES_MAX: usize = 64 << 10;

/// A client's connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Conn(ConnId);

/// A reply from a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    /// The decoded value.
    pub value: Value,
    /// When it reached the client.
    pub at: Micros,
}

/// The connections that the caller has not closed.
#[derive(Debug, Default)]
pub(super) struct Connections {
    all: BTreeMap<ConnId, Connection>,
    last: ConnId,
}

#[derive(Debug, Default)]
struct Connection {
    client: usize,
    node: usize,
    /// The node has closed it, or is gone.
    is_closed: bool,
    loses_replies: bool,
    unread_bytes: usize,
    arrived: VecDeque<(Micros, Vec<u8>)>,
    replies: ReplyDecoder,
    /// The arrival time of the last bytes fed to `replies`.
    fed_at: Micros,
}

impl ManualCluster {
    /// Opens a connection, which is usable at once. `client` identifies it in the story.
    pub fn connect(&mut self, client: usize, node: usize) -> Conn {
        let conn = Conn(self.clients.last.advance());
        let is_closed = !self.accepts(node);
        let new = Connection { client, node, is_closed, ..Connection::default() };
        self.clients.all.insert(conn.0, new);
        self.transmit(conn, ToNode::Connect);
        conn
    }

    /// Sends a command.
    pub fn send(&mut self, conn: Conn, command: &[impl AsRef<[u8]>]) {
        let mut bytes = Vec::new();
        write_request(&mut bytes, command);
        self.send_bytes(conn, bytes);
    }

    /// Sends raw bytes.
    pub fn send_bytes(&mut self, conn: Conn, bytes: Vec<u8>) {
        if let Some(connection) = self.clients.all.get_mut(&conn.0) {
            connection.unread_bytes += bytes.len();
            self.transmit(conn, ToNode::Bytes(bytes));
        }
    }

    /// Whether the node would read more from this connection now. This emulates a socket's
    /// backpressure.
    pub fn wants_input(&self, conn: Conn) -> bool {
        let Some(connection) = self.clients.all.get(&conn.0) else { return false };
        let process = self.world.machines[connection.node].process.as_ref();
        let wants = process.and_then(|process| {
            let (_, worker) = process.conns.get(&conn.0)?;
            Some(process.slots[usize::from(*worker)].worker.wants_input(conn.0))
        });
        connection.unread_bytes < UNREAD_BYTES_MAX && wants.unwrap_or(true)
    }

    /// Half-closes the connection: the client stops sending but still reads.
    pub fn end_input(&mut self, conn: Conn) {
        self.transmit(conn, ToNode::Ended);
    }

    /// Takes the next reply, if one has arrived.
    pub fn reply(&mut self, conn: Conn) -> Option<Reply> {
        let connection = self.clients.all.get_mut(&conn.0)?;
        loop {
            let next = connection.replies.next_value().expect("a node speaks RESP");
            if let Some(value) = next {
                return Some(Reply { value, at: connection.fed_at });
            }
            let (at, bytes) = connection.arrived.pop_front()?;
            connection.fed_at = at;
            connection.replies.feed(&bytes);
        }
    }

    /// Takes the received bytes, as an alternative to [`ManualCluster::reply`].
    pub fn receive_bytes(&mut self, conn: Conn) -> Vec<u8> {
        let Some(connection) = self.clients.all.get_mut(&conn.0) else { return Vec::new() };
        let pieces: Vec<_> = connection.arrived.drain(..).map(|(_, bytes)| bytes).collect();
        pieces.concat()
    }

    /// Sends a command and lets time pass until the next reply; `None` if none comes.
    pub fn call(&mut self, conn: Conn, command: &[impl AsRef<[u8]>]) -> Option<Value> {
        self.send(conn, command);
        let end = self.now() + CALL_US_MAX;
        loop {
            if let Some(reply) = self.reply(conn) {
                return Some(reply.value);
            } else if !self.is_open(conn) || !self.step(end) {
                return None;
            }
        }
    }

    /// Like [`ManualCluster::call`], on a temporary connection.
    pub fn ask(&mut self, node: usize, command: &[impl AsRef<[u8]>]) -> Option<Value> {
        let conn = self.connect(OPERATOR, node);
        let reply = self.call(conn, command);
        self.close(conn);
        reply
    }

    /// Drops all further replies on this connection.
    pub fn lose_replies(&mut self, conn: Conn) {
        if let Some(connection) = self.clients.all.get_mut(&conn.0) {
            connection.loses_replies = true;
        }
    }

    /// Whether the connection is open, as far as its client knows.
    pub fn is_open(&self, conn: Conn) -> bool {
        self.clients.all.get(&conn.0).is_some_and(|connection| !connection.is_closed)
    }

    /// Closes and frees a connection. Required even if the node has closed its end.
    pub fn close(&mut self, conn: Conn) {
        self.transmit(conn, ToNode::Leave);
        self.clients.all.remove(&conn.0);
    }

    fn transmit(&mut self, Conn(conn): Conn, what: ToNode) {
        let Some(open) = self.clients.all.get(&conn).filter(|it| !it.is_closed) else { return };
        let (client, node) = (open.client, open.node);
        let at = self.now() + self.world.shape.knobs.client_us;
        self.world.queue.push(at, What::ToNode { client, node, conn, what });
    }

    pub(super) fn on_arrival(&mut self, conn: ConnId, what: ToClient) {
        let Some(connection) = self.clients.all.get_mut(&conn) else { return };
        match what {
            ToClient::Accepted => {}
            ToClient::Bytes(_) if connection.loses_replies => {}
            ToClient::Bytes(bytes) => connection.arrived.push_back((self.world.now, bytes)),
            ToClient::Closed => connection.is_closed = true,
        }
    }
}

impl Connections {
    /// Accounts for bytes that are about to reach a node.
    pub(super) fn note_delivery(&mut self, what: &What) {
        if let What::ToNode { conn, what: ToNode::Bytes(bytes), .. } = what
            && let Some(connection) = self.all.get_mut(conn)
        {
            connection.unread_bytes -= bytes.len();
        }
    }
}

/// An empty load: a manual cluster has only the caller's clients.
pub(super) struct NoLoad;

impl Load for NoLoad {
    fn clients(&self) -> usize {
        0
    }

    fn next(&mut self, _: usize, _: u64, _: &mut Prng) -> Option<Vec<u8>> {
        None
    }

    fn reply(&mut self, _: usize, _: u64, _: &[u8]) {}

    fn disconnected(&mut self, _: usize, _: u64) {}

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView) -> Result<(), Violation> {
        Ok(())
    }

    fn violation(&self) -> Option<&Violation> {
        None
    }

    fn tally(&self) -> Tally {
        Tally::default()
    }
}
