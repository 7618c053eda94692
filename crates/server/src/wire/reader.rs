//! The receiving half of a connection.

use super::SharedTls;
use std::io::{self, ErrorKind, Read as _};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Ciphertext per socket read. It stays in the CPU's cache until it is decrypted.
const CIPHERTEXT_BYTES: usize = 128 << 10;

pub(crate) struct Reader {
    stream: Arc<TcpStream>,
    tls: Option<SharedTls>,
    /// `from..until` is not decrypted yet.
    ciphertext: Box<[u8]>,
    from: usize,
    until: usize,
    has_plaintext: bool,
}

impl Reader {
    pub(super) fn new(stream: Arc<TcpStream>, tls: Option<SharedTls>) -> Self {
        let ciphertext = vec![0; if tls.is_some() { CIPHERTEXT_BYTES } else { 0 }].into();
        Self { stream, tls, ciphertext, from: 0, until: 0, has_plaintext: false }
    }

    pub(crate) fn poll_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_plaintext || self.from < self.until {
            return Poll::Ready(Ok(()));
        }
        self.stream.poll_read_ready(context)
    }

    pub(crate) async fn ready(&self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_ready(context)).await
    }

    /// Reads without blocking. Returns 0 at EOF, and `WouldBlock` if no data is ready.
    pub(crate) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let Some(tls) = &self.tls else { return read_socket(&self.stream, buffer) };
            if self.has_plaintext {
                match tls.lock().reader().read(buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        self.has_plaintext = false;
                    }
                    read => return read,
                }
            }
            if self.decrypt()? == 0 {
                return Ok(0);
            }
        }
    }

    /// Reads until `buffer` is full.
    pub(crate) async fn read_all(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let mut read = 0;
        while read < buffer.len() {
            match self.try_read(&mut buffer[read..]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.ready().await?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Decrypts some input, and returns 0 at EOF. Earlier plaintext must have been read.
    pub(super) fn decrypt(&mut self) -> io::Result<usize> {
        if self.from == self.until {
            (self.from, self.until) = (0, read_socket(&self.stream, &mut self.ciphertext)?);
        }
        let mut tls = self.tls.as_ref().expect("the connection has TLS").lock();
        let taken = tls.read_tls(&mut &self.ciphertext[self.from..self.until])?;
        self.from += taken;
        let state = tls.process_new_packets().map_err(io::Error::other)?;
        self.has_plaintext = state.plaintext_bytes_to_read() > 0 || state.peer_has_closed();
        Ok(taken)
    }
}

/// Reads without blocking. A short read has drained the socket, so it clears tokio's readiness,
/// which saves a system call.
fn read_socket(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let mut short = None;
    let read = stream.try_io(Interest::READABLE, || match stream.try_read(buffer)? {
        len if 0 < len && len < buffer.len() => {
            short = Some(len);
            Err(ErrorKind::WouldBlock.into())
        }
        len => Ok(len),
    });
    short.map_or(read, Ok)
}
