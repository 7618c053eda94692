//! A non-blocking byte stream to a peer, over TLS or plain TCP. Its halves can run on different threads.

mod reader;
mod writer;

pub(crate) use reader::Reader;
pub(crate) use writer::Writer;

use crate::tls::{self, Tls};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::ids::NodeId;
use rustls::Connection;
use std::io::ErrorKind;
use std::sync::Arc;
use tokio::net::TcpStream;

type SharedTls = Arc<Mutex<Connection>>;

/// A connection to a peer.
pub(crate) struct Wire {
    pub(crate) remote: Remote,
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
}

/// What the handshake has shown of the other end.
pub(crate) struct Remote {
    address: String,
    tls: Option<(Tls, SharedTls)>,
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
        let address = stream.peer_addr().map_or_else(|_| "?".into(), |address| address.to_string());
        let connection = connection.map(|mut connection| {
            // The writer hands over one piece at a time.
            connection.set_buffer_limit(None);
            Arc::new(Mutex::new(connection))
        });
        let stream = Arc::new(stream);
        let mut wire = Self {
            reader: Reader::new(Arc::clone(&stream), connection.clone()),
            writer: Writer::new(stream, connection.clone()),
            remote: Remote { address, tls: tls.cloned().zip(connection) },
        };
        wire.shake_hands().await?;
        Ok(wire)
    }

    async fn shake_hands(&mut self) -> std::io::Result<()> {
        loop {
            self.writer.flush().await?;
            if self.remote.connection().is_none_or(|it| !it.is_handshaking()) {
                return Ok(());
            }
            match self.reader.decrypt() {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.reader.ready().await?,
                Err(error) => {
                    // The alert explains the rejection to the peer.
                    let _ = self.writer.try_flush();
                    return Err(error);
                }
            }
        }
    }
}

impl Remote {
    /// Whether the connection is for a call.
    pub(crate) fn is_call(&self) -> bool {
        self.connection().is_some_and(|it| tls::is_call(&it))
    }

    /// Whether the peer may claim to be `node`. Always true in plain text.
    pub(crate) fn may_be(&self, node: NodeId) -> bool {
        self.tls.as_ref().is_none_or(|(tls, connection)| tls.is_with(&connection.lock(), node))
    }

    /// The TLS session; `None` in plain text.
    pub(crate) fn connection(&self) -> Option<MutexGuard<'_, Connection>> {
        self.tls.as_ref().map(|(_, connection)| connection.lock())
    }

    /// `ADDR:PORT` of the other end.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }
}
