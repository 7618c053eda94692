//! A trusted client connection from the process to itself. It reuses the command path into the
//! workers, including its backpressure.

use crate::inbox::{Inboxes, Input};
use quorate_client::dial::socket_pair;
use quorate_resp::{ReplyDecoder, Value, write_request};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

const READ_BYTES: usize = 64 << 10;

pub(crate) struct Trusted {
    pub(super) socket: TcpStream,
    pub(super) replies: ReplyDecoder,
    buffer: Vec<u8>,
}

impl Trusted {
    pub(crate) fn connect(inboxes: &Inboxes) -> Result<Self, String> {
        let failed = |error| format!("Cannot open an internal connection: {error}");
        let socket = Self::open(inboxes).map_err(failed)?;
        Ok(Self { socket, replies: ReplyDecoder::default(), buffer: vec![0; READ_BYTES] })
    }

    /// Wraps a socket connected to a mock node.
    #[cfg(test)]
    pub(super) fn with(socket: TcpStream) -> Self {
        Self { socket, replies: ReplyDecoder::default(), buffer: vec![0; READ_BYTES] }
    }

    fn open(inboxes: &Inboxes) -> std::io::Result<TcpStream> {
        let (ours, theirs) = socket_pair()?;
        theirs.set_nonblocking(true)?;
        inboxes.send(0, Input::Trusted(theirs));
        Ok(ours)
    }

    /// Reads the next reply.
    pub(super) fn receive(&mut self) -> std::io::Result<Value> {
        loop {
            if let Some(reply) = self.replies.next_value().map_err(std::io::Error::other)? {
                return Ok(reply);
            }
            match self.socket.read(&mut self.buffer)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                len => self.replies.feed(&self.buffer[..len]),
            }
        }
    }

    /// Reads the next reply without decoding it.
    pub(super) fn receive_bytes(&mut self) -> std::io::Result<&[u8]> {
        while !self.replies.has_next().map_err(std::io::Error::other)? {
            match self.socket.read(&mut self.buffer)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                len => self.replies.feed(&self.buffer[..len]),
            }
        }
        let reply = self.replies.next_bytes().map_err(std::io::Error::other)?;
        Ok(reply.expect("it was just there"))
    }

    /// Executes a command.
    pub(crate) fn ask(&mut self, args: &[&str]) -> Result<Value, String> {
        let mut request = Vec::new();
        write_request(&mut request, args);
        let reply = self.socket.write_all(&request).and_then(|()| self.receive());
        match reply.map_err(|error| format!("An internal connection failed: {error}"))? {
            Value::Error(text) => Err(text),
            reply => Ok(reply),
        }
    }
}
