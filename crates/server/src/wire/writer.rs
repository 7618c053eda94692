//! The sending half of a connection.

use super::SharedTls;
use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::TcpStream;

/// Bytes that are encrypted at once. They stay in the CPU's cache until they are sent.
const PIECE_BYTES: usize = 128 << 10;

pub(crate) struct Writer {
    stream: Arc<TcpStream>,
    tls: Option<SharedTls>,
    plaintext: Unsent,
    ciphertext: Unsent,
}

#[derive(Default)]
struct Unsent {
    bytes: Vec<u8>,
    from: usize,
}

impl Unsent {
    fn rest(&self) -> &[u8] {
        &self.bytes[self.from..]
    }

    fn clear(&mut self) -> &mut Vec<u8> {
        self.from = 0;
        self.bytes.clear();
        &mut self.bytes
    }

    /// Returns false if the socket would block.
    fn send(&mut self, stream: &TcpStream) -> io::Result<bool> {
        while !self.rest().is_empty() {
            match stream.try_write(self.rest()) {
                Ok(bytes) => self.from += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl Writer {
    pub(super) fn new(stream: Arc<TcpStream>, tls: Option<SharedTls>) -> Self {
        Self { stream, tls, plaintext: Unsent::default(), ciphertext: Unsent::default() }
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.plaintext.rest().is_empty() || !self.ciphertext.rest().is_empty()
    }

    /// Takes the next bytes to send, and leaves an empty buffer in their place.
    pub(crate) fn load(&mut self, bytes: &mut Vec<u8>) {
        assert!(!self.has_unsent(), "earlier bytes have been sent");
        std::mem::swap(self.plaintext.clear(), bytes);
    }

    pub(crate) fn poll_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.poll_write_ready(context)
    }

    /// Sends without blocking. Returns whether everything has been sent.
    pub(crate) fn try_flush(&mut self) -> io::Result<bool> {
        let Some(tls) = &self.tls else { return self.plaintext.send(&self.stream) };
        // The lock is free during the system call, so that the reader can decrypt meanwhile.
        while self.ciphertext.send(&self.stream)? {
            let mut tls = tls.lock();
            if let Some(piece) = self.plaintext.rest().chunks(PIECE_BYTES).next() {
                tls.writer().write_all(piece)?;
                self.plaintext.from += piece.len();
            } else if !tls.wants_write() {
                return Ok(true);
            }
            let ciphertext = self.ciphertext.clear();
            while tls.wants_write() {
                tls.write_tls(ciphertext)?;
            }
        }
        Ok(false)
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        while !self.try_flush()? {
            self.stream.writable().await?;
        }
        Ok(())
    }
}
