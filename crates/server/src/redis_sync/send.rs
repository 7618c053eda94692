//! Serves `SYNC` and `PSYNC`: an RDB file, then only heartbeats, since Quorate streams no changes
//! to Redis replicas.

use crate::client_tls::Transport;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;
use std::time::Instant;
use tokio::sync::oneshot;

/// Bytes per write.
const PIECE_BYTES: usize = 256 << 10;

/// Time for a receiver to accept one chunk of an RDB file.
/// At the bound: it is disconnected.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Heartbeat interval after the transfer.
const PING_PAUSE: Duration = Duration::from_secs(1);
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// A client connection borrowed from its worker.
pub(crate) struct Receiver {
    pub(crate) socket: TcpStream,
    pub(crate) transport: Transport,
    /// The client expects a replication id (`PSYNC`).
    pub(crate) names: bool,
    /// Dropping this makes the worker close the connection.
    pub(crate) over: oneshot::Sender<()>,
}

impl Receiver {
    /// Prepares the socket and announces the full sync; `None` if the client has disconnected.
    pub(super) fn greet(mut self, id: &str) -> Option<Self> {
        let is_ready = self.socket.set_nonblocking(false).is_ok()
            && self.socket.set_write_timeout(Some(TIMEOUT)).is_ok()
            && self.socket.set_read_timeout(Some(PING_PAUSE)).is_ok();
        let greeting = if self.names { format!("+FULLRESYNC {id} 0\r\n") } else { String::new() };
        (is_ready && self.say(greeting.as_bytes())).then_some(self)
    }

    /// Sends a heartbeat. Returns false if the client has disconnected.
    pub(super) fn send_heartbeat(&mut self) -> bool {
        self.say(b"\n")
    }

    pub(super) fn refuse(mut self, why: &str) {
        let _ = self.socket.set_nonblocking(false);
        self.say(format!("-ERR {why}\r\n").as_bytes());
    }

    fn say(&mut self, bytes: &[u8]) -> bool {
        let sealed = self.transport.seal(bytes.to_vec());
        sealed.and_then(|bytes| self.socket.write_all(&bytes)).is_ok()
    }

    /// Sends a file, then heartbeats until the client disconnects.
    pub(super) fn serve(mut self, file: &File, bytes: u64) {
        let mut piece = vec![0; PIECE_BYTES];
        let mut at = 0;
        let mut goes_on = self.say(format!("${bytes}\r\n").as_bytes());
        while goes_on && at < bytes {
            let len = PIECE_BYTES.min((bytes - at) as usize);
            goes_on = file.read_exact_at(&mut piece[..len], at).is_ok() && self.say(&piece[..len]);
            at += len as u64;
        }
        let mut pinged = Instant::now();
        while goes_on {
            goes_on = match self.socket.read(&mut piece) {
                Ok(len) => len > 0,
                Err(error) => matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                ),
            };
            // A replica acknowledges every second, so its reads need not time out.
            if pinged.elapsed() >= PING_PAUSE {
                (goes_on, pinged) = (goes_on && self.say(PING), Instant::now());
            }
        }
        drop(self.over);
    }
}
