//! The blocking RESP client of all programs and tests. Its user opens the stream, and sets its timeouts.

use quorate_resp::{ReplyDecoder, ReplyError, Value, write_request};
use std::io::{self, ErrorKind, Read, Write};

const READ_BYTES: usize = 64 << 10;

/// A client's end of a connection. A reply that is not RESP fails with [`ErrorKind::InvalidData`].
pub struct Connection<S> {
    stream: S,
    replies: ReplyDecoder,
    buffer: Vec<u8>,
}

impl<S: Read + Write> Connection<S> {
    /// Accepts replies of any length.
    pub fn new(stream: S) -> Self {
        Self { stream, replies: ReplyDecoder::default(), buffer: Vec::new() }
    }

    /// Fails on a reply that is longer than `bytes_max`.
    pub fn bounded(stream: S, bytes_max: usize) -> Self {
        Self { replies: ReplyDecoder::new(bytes_max), ..Self::new(stream) }
    }

    /// Returns the stream.
    pub fn stream(&self) -> &S {
        &self.stream
    }

    /// Returns the stream, and discards the replies that were read ahead.
    pub fn into_stream(self) -> S {
        self.stream
    }

    /// Sends encoded requests.
    pub fn send(&mut self, requests: &[u8]) -> io::Result<()> {
        self.stream.write_all(requests)?;
        self.stream.flush()
    }

    /// Sends one command.
    pub fn send_command<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<()> {
        let mut request = Vec::new();
        write_request(&mut request, args);
        self.send(&request)
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> io::Result<Value> {
        self.await_reply()?;
        Ok(self.replies.next_value().map_err(invalid)?.expect("a reply is buffered"))
    }

    /// Waits for the next reply, and returns it without decoding it.
    pub fn receive_bytes(&mut self) -> io::Result<&[u8]> {
        self.await_reply()?;
        Ok(self.replies.next_bytes().map_err(invalid)?.expect("a reply is buffered"))
    }

    /// Sends one command, and waits for the next reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Value> {
        self.send_command(args)?;
        self.receive()
    }

    fn await_reply(&mut self) -> io::Result<()> {
        while !self.replies.has_next().map_err(invalid)? {
            self.buffer.resize(READ_BYTES, 0);
            match self.stream.read(&mut self.buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(len) => self.replies.feed(&self.buffer[..len]),
                // The kernel does not restart a read that has a timeout, not even after Ctrl-Z.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn invalid(error: ReplyError) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    #[test]
    fn replies_arrive_in_order_until_the_stream_ends() {
        let mut connection = Connection::new(VecDeque::from(b":1\r\n+OK\r\n$3\r\nab".to_vec()));
        assert_eq!(connection.receive().unwrap(), Value::Int(1));
        assert_eq!(connection.receive_bytes().unwrap(), b"+OK\r\n");
        assert_eq!(connection.receive().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[test]
    fn another_protocol_and_an_overlong_reply_are_invalid_data() {
        for reply in ["HTTP/1.1 400 Bad Request\r\n".into(), format!("$99\r\n{}", "x".repeat(90))] {
            let mut connection = Connection::bounded(VecDeque::from(reply.into_bytes()), 50);
            assert_eq!(connection.receive().unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
