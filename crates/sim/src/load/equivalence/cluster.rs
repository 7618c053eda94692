//! The load's connections to the cluster, as an asynchronous interface.
//!
//! The load is one task. The simulator polls it whenever a client may send or has received something.

use super::messages::is_message;
use crate::load::Conditions;
use crate::load::wire::{Command, command};
use crate::queue::{Micros, SECOND};
use quorate_resp::{ReplyDecoder, Value, write_request};
use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Poll;

/// How long the cluster must have been free of faults before nothing may be refused or lost.
const SETTLED: Micros = SECOND;

/// A handle that the task and the simulator share.
#[derive(Clone)]
pub(super) struct Cluster(Rc<RefCell<State>>);

pub(super) struct State {
    pub(super) now: Micros,
    pub(super) conditions: Conditions,
    /// When the cluster was last seen with a fault or a missing link.
    pub(super) disturbed_at: Micros,
    pub(super) sockets: Vec<Socket>,
}

/// The current connection of one client.
#[derive(Default)]
pub(super) struct Socket {
    /// How many connections the client has had.
    generation: u64,
    is_open: bool,
    pub(super) unsent: Vec<u8>,
    decoder: ReplyDecoder,
    replies: VecDeque<Value>,
    messages: Vec<Value>,
    /// How many commands have no reply yet.
    pub(super) awaited: usize,
}

/// Names one connection of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Conn {
    pub(super) client: usize,
    generation: u64,
}

impl Socket {
    pub(super) fn open(&mut self) {
        if !self.is_open {
            *self = Self { generation: self.generation + 1, is_open: true, ..Self::default() };
        }
    }

    /// Replies that have arrived stay readable.
    pub(super) fn close(&mut self) {
        (self.is_open, self.awaited) = (false, 0);
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.decoder.feed(bytes);
        while let Some(value) = self.decoder.next_value().map_err(|error| error.to_string())? {
            if is_message(&value) {
                self.messages.push(value);
            } else {
                self.awaited = self.awaited.saturating_sub(1);
                self.replies.push_back(value);
            }
        }
        Ok(())
    }
}

impl Cluster {
    pub(super) fn new(clients: usize) -> Self {
        let sockets = (0..clients).map(|_| Socket::default()).collect();
        let conditions = Conditions::default();
        Self(Rc::new(RefCell::new(State { now: 0, conditions, disturbed_at: 0, sockets })))
    }

    pub(super) fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    pub(super) fn now(&self) -> Micros {
        self.state().now
    }

    /// Whether nothing has been wrong with the cluster from shortly before `since` until now.
    pub(super) fn was_healthy(&self, since: Micros) -> bool {
        self.state().disturbed_at + SETTLED < since
    }

    /// The client's connection, if it has one.
    pub(super) fn conn(&self, client: usize) -> Option<Conn> {
        let socket = &self.state().sockets[client];
        socket.is_open.then_some(Conn { client, generation: socket.generation })
    }

    pub(super) fn is_open(&self, conn: Conn) -> bool {
        self.conn(conn.client) == Some(conn)
    }

    pub(super) fn send(&self, conn: Conn, command: &Command) {
        if self.is_open(conn) {
            let socket = &mut self.state().sockets[conn.client];
            write_request(&mut socket.unsent, command);
            socket.awaited += 1;
        }
    }

    /// The next reply; `None` if the connection ends first.
    pub(super) async fn reply(&self, conn: Conn) -> Option<Value> {
        self.until(|| !self.is_open(conn) || self.has_reply(conn)).await;
        let socket = &mut self.state().sockets[conn.client];
        (socket.generation == conn.generation).then(|| socket.replies.pop_front()).flatten()
    }

    pub(super) fn has_reply(&self, conn: Conn) -> bool {
        !self.state().sockets[conn.client].replies.is_empty()
    }

    pub(super) async fn call(&self, conn: Conn, command: &Command) -> Option<Value> {
        self.send(conn, command);
        self.reply(conn).await
    }

    /// Ends a connection. Its client connects to a random node next.
    pub(super) async fn hang_up(&self, conn: Conn) {
        self.send(conn, &command!["QUIT"]);
        self.until(|| !self.is_open(conn)).await;
    }

    pub(super) fn take_messages(&self, conn: Conn) -> Vec<Value> {
        let socket = &mut self.state().sockets[conn.client];
        if socket.generation == conn.generation {
            std::mem::take(&mut socket.messages)
        } else {
            Vec::new()
        }
    }

    pub(super) async fn until(&self, mut is_done: impl FnMut() -> bool) {
        std::future::poll_fn(|_| if is_done() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    pub(super) async fn sleep(&self, duration: Micros) {
        let end = self.now() + duration;
        self.until(|| self.now() >= end).await;
    }
}
