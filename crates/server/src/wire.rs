//! A connection with another node: bytes as the socket takes and gives them, in TLS or plain.

use crate::tls::{self, Tls};
use quorate_base::ids::NodeId;
use rustls::Connection;
use std::io::{ErrorKind, IoSlice, Read as _, Write};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// What one read takes from a socket at most.
const READ_BYTES: usize = 256 << 10;

/// Bytes that are sealed before the socket takes them.
/// At the bound: the rest waits.
const SEALED_BYTES_MAX: usize = 1 << 20;

/// See the module.
pub(crate) struct Wire {
    stream: TcpStream,
    tls: Option<Box<Sealed>>,
}

/// A connection in TLS.
struct Sealed {
    tls: Tls,
    connection: Connection,
    /// What the socket gave, and what of it was not opened yet.
    incoming: Box<[u8]>,
    from: usize,
    until: usize,
    /// Something opened may wait to be read.
    is_readable: bool,
}

/// A socket as something to write to.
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

/// Reads what a socket has. A read that leaves room in `buffer` has emptied it: the runtime is told so,
/// which spares the next read a system call that would find nothing.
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
    /// A connection that this node made for a link with `node`.
    pub(crate) async fn dial(
        stream: TcpStream,
        tls: Option<&Tls>,
        node: NodeId,
    ) -> std::io::Result<Self> {
        let connection = tls.map(|tls| tls.dial(node)).transpose();
        Self::new(stream, tls, connection.map_err(std::io::Error::other)?).await
    }

    /// A connection that somebody made.
    pub(crate) async fn accept(stream: TcpStream, tls: Option<&Tls>) -> std::io::Result<Self> {
        let connection = tls.map(Tls::accept).transpose();
        Self::new(stream, tls, connection.map_err(std::io::Error::other)?).await
    }

    async fn new(
        stream: TcpStream,
        tls: Option<&Tls>,
        connection: Option<Connection>,
    ) -> std::io::Result<Self> {
        // A socket without it still works, only slower.
        let _ = stream.set_nodelay(true);
        let sealed = |(tls, mut connection): (&Tls, Connection)| {
            connection.set_buffer_limit(Some(SEALED_BYTES_MAX));
            Box::new(Sealed {
                tls: tls.clone(),
                connection,
                incoming: vec![0; READ_BYTES].into_boxed_slice(),
                from: 0,
                until: 0,
                is_readable: false,
            })
        };
        let mut wire = Self { stream, tls: tls.zip(connection).map(sealed) };
        wire.shake_hands().await?;
        Ok(wire)
    }

    async fn shake_hands(&mut self) -> std::io::Result<()> {
        let Self { stream, tls: Some(sealed) } = self else { return Ok(()) };
        loop {
            // Also the last word, by which the other end learns why it is refused.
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

    /// Whether it was made for a call.
    pub(crate) fn is_call(&self) -> bool {
        self.tls.as_ref().is_some_and(|sealed| tls::is_call(&sealed.connection))
    }

    /// Whether the other end may say that it is this node; in plain text anybody may.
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

    /// Ends when there may be something to read.
    pub(crate) async fn readable(&self) -> std::io::Result<()> {
        if self.tls.as_ref().is_some_and(|sealed| sealed.is_readable) {
            return Ok(());
        }
        self.stream.readable().await
    }

    /// Ends when something may be written.
    pub(crate) async fn writable(&self) -> std::io::Result<()> {
        self.stream.writable().await
    }

    /// Reads what is there; 0 at the end, `WouldBlock` if there is nothing now.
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

    /// Writes what is taken now, or `WouldBlock`. What was taken may need [`Wire::flush`].
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let Some(sealed) = &mut self.tls else { return self.stream.try_write(bytes) };
        if !sealed.flush(&self.stream)? {
            return Err(ErrorKind::WouldBlock.into());
        }
        let taken = sealed.connection.writer().write(bytes)?;
        sealed.flush(&self.stream)?;
        Ok(taken)
    }

    /// Hands on what was taken; false if the socket does not take all of it now.
    pub(crate) fn flush(&mut self) -> std::io::Result<bool> {
        self.tls.as_mut().map_or(Ok(true), |sealed| sealed.flush(&self.stream))
    }

    /// Whether something that was taken waits for the socket.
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

impl Sealed {
    /// Writes what is sealed; false if the socket does not take all of it now.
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

    /// Opens a part of what came; 0 at the end. What was opened before must have been read.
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
