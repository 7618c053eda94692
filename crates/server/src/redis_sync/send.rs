//! Serves `SYNC` and `PSYNC`: an RDB file, and then heartbeats for as long as it is current. Quorate
//! streams no changes to Redis replicas, so the first one ends the link.

use super::target::{LIST_LIBRARIES, databases, library_codes};
use super::trusted::Trusted;
use crate::client_tls::Transport;
use crate::inbox::Inboxes;
use quorate_node::SNAPSHOT_ID_PREFIX;
use quorate_resp::Value;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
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

/// How often the data is checked for changes after the transfer.
const CHECK_PAUSE: Duration = Duration::from_millis(200);

/// A value that differs after any change of keys or libraries.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Changes {
    of_databases: Vec<(u64, Value)>,
    libraries: Vec<Vec<u8>>,
}

impl Changes {
    pub(super) fn read(node: &mut Trusted) -> Result<Self, String> {
        let libraries = library_codes(&node.ask(&LIST_LIBRARIES)?).map(<[u8]>::to_vec).collect();
        let mut of_databases = Vec::new();
        for database in databases(node)? {
            node.ask(&["SELECT", &database.to_string()])?;
            let changes = node.ask(&["SYNC|CHANGES"])?;
            of_databases.extend((changes != Value::Int(0)).then_some((database, changes)));
        }
        Ok(Self { of_databases, libraries })
    }
}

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
            && self.socket.set_read_timeout(Some(CHECK_PAUSE)).is_ok();
        let id = format!("{SNAPSHOT_ID_PREFIX}{}", &id[SNAPSHOT_ID_PREFIX.len()..]);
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

    /// Sends a file, then heartbeats until the client disconnects or the data is no longer as `before` it.
    pub(super) fn serve(
        mut self,
        file: Arc<File>,
        bytes: u64,
        before: &Changes,
        inboxes: &Inboxes,
    ) {
        let mut piece = vec![0; PIECE_BYTES];
        let mut at = 0;
        let mut goes_on = self.say(format!("${bytes}\r\n").as_bytes());
        while goes_on && at < bytes {
            let len = PIECE_BYTES.min((bytes - at) as usize);
            goes_on = file.read_exact_at(&mut piece[..len], at).is_ok() && self.say(&piece[..len]);
            at += len as u64;
        }
        drop(file);
        let mut node = Trusted::connect(inboxes).ok().filter(|_| goes_on);
        let mut pinged = Instant::now();
        while node.as_mut().is_some_and(|it| Changes::read(it).is_ok_and(|now| now == *before))
            && self.listen(CHECK_PAUSE)
        {
            if pinged.elapsed() >= PING_PAUSE {
                pinged = Instant::now();
                self.say(PING);
            }
        }
        // Closing with unread input would discard the end of the file.
        let _ = self.socket.shutdown(Shutdown::Write);
        self.listen(TIMEOUT);
        drop(self.over);
    }

    /// Discards the client's acknowledgements for about this long. Returns whether it is still connected.
    fn listen(&mut self, time: Duration) -> bool {
        let (begun, mut input) = (Instant::now(), [0; 1024]);
        while begun.elapsed() < time {
            match self.socket.read(&mut input).map_err(|error| error.kind()) {
                Ok(1..)
                | Err(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
                Ok(0) | Err(_) => return false,
            }
        }
        true
    }
}
