//! A trusted client connection from the process to itself. It reuses the command path into the
//! workers, including its backpressure.

use crate::inbox::{Inboxes, Input};
use quorate_client::dial::socket_pair;
use quorate_connection::Connection;
use quorate_resp::Value;
use std::net::TcpStream;

pub(crate) struct Trusted {
    pub(super) connection: Connection<TcpStream>,
}

impl Trusted {
    pub(crate) fn connect(inboxes: &Inboxes) -> Result<Self, String> {
        let failed = |error| format!("Cannot open an internal connection: {error}");
        let socket = Self::open(inboxes).map_err(failed)?;
        Ok(Self::with(socket))
    }

    /// Wraps a socket that is connected to a node.
    pub(super) fn with(socket: TcpStream) -> Self {
        Self { connection: Connection::new(socket) }
    }

    fn open(inboxes: &Inboxes) -> std::io::Result<TcpStream> {
        let (ours, theirs) = socket_pair()?;
        theirs.set_nonblocking(true)?;
        inboxes.send(0, Input::Trusted(theirs));
        Ok(ours)
    }

    /// Executes a command.
    pub(crate) fn ask(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        let reply = self.connection.call(args);
        match reply.map_err(|error| format!("An internal connection failed: {error}"))? {
            Value::Error(text) => Err(text),
            reply => Ok(reply),
        }
    }
}
