//! A non-blocking byte stream to a peer, over TLS or plain TCP.

use crate::tls::{self, Tls};
use quorate_base::ids::NodeId;
use rustls::Connection;
use std::io::{ErrorKind, IoSlice, Read as _, Write};
use std::sync::Arc;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Bytes per socket read.
const READ_BYTES: usize = 256 << 10;

/// Encrypted bytes buffered for a peer's socket.
/// At the bound: the rest waits.
const SEALED_BYTES_MAX: usize = 1 << 20;

/// A connection to a peer.
pub(crate) struct Wire {
    stream: Arc<TcpStream>,
    tls: Option<Box<Encrypted>>,
}

/// A connection's TLS state.
struct Encrypted {
    tls: Tls,
    connection: Connection,
    /// Received ciphertext; `from..until` is not decrypted yet.
    incoming: Box<[u8]>,
    from: usize,
    until: usize,
    /// Buffered input may be ready to read.
    is_readable: bool,
}

/// Adapts a tokio socket to `Write`.
struct Socket<'a>(&'a TcpStream);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, bytes: &[IoSlice<'_>]) -> std::io::Result<usize> {
        self.0.try_write_vectored(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Reads without blocking. A short read has drained the socket, so it clears tokio's readiness,
/// which saves a system call.
fn read_socket(stream: &TcpStream, buffer: &mut [u8]) -> std::io::Result<usize> {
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

impl Wire {
    /// Performs the handshake on a connection dialled to `node`.
    pub(crate) async fn dial(
        stream: TcpStream,
        tls: Option<&Tls>,
        node: NodeId,
    ) -> std::io::Result<Self> {
        let connection = tls.map(|tls| tls.dial(node)).transpose();
        Self::new(stream, tls, connection.map_err(std::io::Error::other)?).await
    }

    /// Performs the handshake on an accepted connection.
    pub(crate) async fn accept(stream: TcpStream, tls: Option<&Tls>) -> std::io::Result<Self> {
        let connection = tls.map(Tls::accept).transpose();
        Self::new(stream, tls, connection.map_err(std::io::Error::other)?).await
    }

    async fn new(
        stream: TcpStream,
        tls: Option<&Tls>,
        connection: Option<Connection>,
    ) -> std::io::Result<Self> {
        // Failure only costs performance.
        let _ = stream.set_nodelay(true);
        let sealed = |(tls, mut connection): (&Tls, Connection)| {
            connection.set_buffer_limit(Some(SEALED_BYTES_MAX));
            Box::new(Encrypted {
                tls: tls.clone(),
                connection,
                incoming: vec![0; READ_BYTES].into_boxed_slice(),
                from: 0,
                until: 0,
                is_readable: false,
            })
        };
        let mut wire = Self { stream: Arc::new(stream), tls: tls.zip(connection).map(sealed) };
        wire.shake_hands().await?;
        Ok(wire)
    }

    async fn shake_hands(&mut self) -> std::io::Result<()> {
        let Self { stream, tls: Some(sealed) } = self else { return Ok(()) };
        loop {
            // This also sends any alert that explains a rejection to the peer.
            let flushed = sealed.flush(stream)?;
            if !sealed.connection.is_handshaking() {
                return Ok(());
            }
            if !flushed {
                stream.writable().await?;
                continue;
            }
            stream.readable().await?;
            match sealed.open(stream) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => {
                    let _ = sealed.flush(stream);
                    return Err(error);
                }
            }
        }
    }

    /// Whether the connection is for a call.
    pub(crate) fn is_call(&self) -> bool {
        self.tls.as_ref().is_some_and(|sealed| tls::is_call(&sealed.connection))
    }

    /// Whether the peer may claim to be `node`. Always true in plain text.
    pub(crate) fn may_be(&self, node: NodeId) -> bool {
        self.tls.as_ref().is_none_or(|sealed| sealed.tls.is_with(&sealed.connection, node))
    }

    /// The TLS session; `None` in plain text.
    pub(crate) fn connection(&self) -> Option<&Connection> {
        self.tls.as_ref().map(|sealed| &sealed.connection)
    }

    /// `ADDR:PORT` of the other end.
    pub(crate) fn peer(&self) -> String {
        self.stream.peer_addr().map_or_else(|_| "?".into(), |address| address.to_string())
    }

    /// Waits for input, without borrowing the connection.
    pub(crate) fn readable(&self) -> impl Future<Output = std::io::Result<()>> + use<> {
        let is_buffered = self.tls.as_ref().is_some_and(|sealed| sealed.is_readable);
        let stream = Arc::clone(&self.stream);
        async move { if is_buffered { Ok(()) } else { stream.readable().await } }
    }

    pub(crate) fn writable(&self) -> impl Future<Output = std::io::Result<()>> + use<> {
        let stream = Arc::clone(&self.stream);
        async move { stream.writable().await }
    }

    /// Reads without blocking. Returns 0 at EOF, and `WouldBlock` if no data is ready.
    pub(crate) fn try_read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let Some(sealed) = &mut self.tls else { return read_socket(&self.stream, buffer) };
        loop {
            match sealed.connection.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
            if sealed.open(&self.stream)? == 0 {
                return Ok(0);
            }
        }
    }

    /// Writes without blocking. Accepted bytes may stay buffered until [`Wire::flush`].
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let Some(sealed) = &mut self.tls else { return self.stream.try_write(bytes) };
        if !sealed.flush(&self.stream)? {
            return Err(ErrorKind::WouldBlock.into());
        }
        let taken = sealed.connection.writer().write(bytes)?;
        sealed.flush(&self.stream)?;
        Ok(taken)
    }

    /// Writes buffered output. Returns false if the socket would block.
    pub(crate) fn flush(&mut self) -> std::io::Result<bool> {
        self.tls.as_mut().map_or(Ok(true), |sealed| sealed.flush(&self.stream))
    }

    /// Whether any output is buffered.
    pub(crate) fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|sealed| sealed.connection.wants_write())
    }

    /// Reads until `buffer` is full.
    pub(crate) async fn read_all(&mut self, buffer: &mut [u8]) -> std::io::Result<()> {
        let mut read = 0;
        while read < buffer.len() {
            match self.try_read(&mut buffer[read..]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => read += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.readable().await?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes all of `bytes`.
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        let mut written = 0;
        while written < bytes.len() {
            match self.try_write(&bytes[written..]) {
                Ok(bytes) => written += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.writable().await?,
                Err(error) => return Err(error),
            }
        }
        while !self.flush()? {
            self.writable().await?;
        }
        Ok(())
    }
}

impl Encrypted {
    /// Writes buffered ciphertext. Returns false if the socket would block.
    fn flush(&mut self, stream: &TcpStream) -> std::io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Socket(stream)) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Decrypts some input, and returns 0 at EOF. Earlier plaintext must have been read.
    fn open(&mut self, stream: &TcpStream) -> std::io::Result<usize> {
        if self.from == self.until {
            self.is_readable = false;
            (self.from, self.until) = (0, read_socket(stream, &mut self.incoming)?);
        }
        let mut rest = &self.incoming[self.from..self.until];
        let taken = self.connection.read_tls(&mut rest)?;
        self.from += taken;
        let state = self.connection.process_new_packets().map_err(std::io::Error::other)?;
        self.is_readable = self.from < self.until || state.plaintext_bytes_to_read() > 0;
        Ok(taken)
    }
}
