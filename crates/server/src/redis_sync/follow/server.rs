//! A connection to a source server.

use super::channel::Channel;
use super::login::Login;
use quorate_client::connection::tls;
use quorate_client::dial::connect_now;
use quorate_resp::ErrorCode;
use quorate_resp::{ReplyDecoder, Value, write_request};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const READ_BYTES: usize = 256 << 10;

pub(super) struct Server {
    pub(super) address: String,
    pub(super) channel: Arc<Channel>,
    /// Something has arrived, if only a failed TLS handshake.
    pub(super) has_answered: bool,
    timeout: Duration,
    buffer: Vec<u8>,
    /// The consumed part of the buffer.
    at: usize,
}

impl Server {
    /// `timeout` is the timeout of each read and write.
    pub(super) fn connect(address: &str, login: &Login, timeout: Duration) -> Result<Self, String> {
        let tls = tls(&login.tls, address)?;
        let failed = |error: std::io::Error| error.to_string();
        let socket = connect_now(address, CONNECT_TIMEOUT.min(timeout)).map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        socket.set_read_timeout(Some(timeout)).map_err(failed)?;
        socket.set_write_timeout(Some(timeout)).map_err(failed)?;
        Ok(Self {
            address: address.to_owned(),
            channel: Arc::new(Channel::new(socket, tls)),
            has_answered: false,
            timeout,
            buffer: Vec::new(),
            at: 0,
        })
    }

    pub(super) fn log_in(&mut self, login: &Login) -> Result<(), String> {
        if login.auth.is_empty() {
            return Ok(());
        }
        match self.call(&login.auth)? {
            Value::Error(why) => Err(format!(
                "authentication failed: {why}; see CONFIG SET masterauth and masteruser"
            )),
            _ => Ok(()),
        }
    }

    /// Executes a command before `PSYNC`, while nothing can follow its reply.
    pub(super) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, String> {
        self.send(words)?;
        let mut replies = ReplyDecoder::default();
        replies.feed(&self.rest());
        loop {
            if let Some(reply) = replies.next_value().map_err(|error| error.to_string())? {
                return Ok(reply);
            }
            replies.feed(self.read()?);
        }
    }

    /// Executes a command whose reply is one line.
    pub(super) fn ask(&mut self, words: &[&str]) -> Result<String, String> {
        self.send(words)?;
        self.line()
    }

    fn send(&mut self, words: &[impl AsRef<[u8]>]) -> Result<(), String> {
        let mut request = Vec::new();
        write_request(&mut request, words);
        self.channel.write(&request).map_err(|error| error.to_string())
    }

    /// Reads the next line, skipping the empty lines sent as heartbeats.
    pub(super) fn line(&mut self) -> Result<String, String> {
        loop {
            let rest = &self.buffer[self.at..];
            if let Some(end) = rest.iter().position(|&byte| byte == b'\n') {
                let line = String::from_utf8_lossy(&rest[..end]).trim().to_owned();
                self.at += end + 1;
                if !line.is_empty() {
                    return Ok(line);
                }
                continue;
            }
            if rest.len() > READ_BYTES {
                return Err("the source does not speak the Redis protocol".into());
            }
            let before = self.rest();
            let mut piece = self.read()?.to_vec();
            piece.splice(..0, before);
            (self.buffer, self.at) = (piece, 0);
        }
    }

    /// Takes the unconsumed bytes from the buffer.
    pub(super) fn rest(&mut self) -> Vec<u8> {
        let rest = self.buffer.split_off(self.at);
        (self.buffer, self.at) = (Vec::new(), 0);
        rest
    }

    /// Reads from the socket, overwriting the buffer. Call [`Server::rest`] first.
    pub(super) fn read(&mut self) -> Result<&[u8], String> {
        self.buffer.resize(READ_BYTES, 0);
        let read = self.channel.read(&mut self.buffer);
        self.at = *read.as_ref().unwrap_or(&0);
        self.buffer.truncate(self.at);
        let is_tls_failure =
            read.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidData);
        self.has_answered |= self.at > 0 || is_tls_failure;
        let hint =
            if self.has_answered { "" } else { "; check that tls-replication matches its port" };
        match read {
            Err(error) if is_tls_failure => Err(format!(
                "TLS failed: {error}; see CONFIG SET tls-replication-ca-file and tls-client-cert-file"
            )),
            Ok(0) => Err(format!("the source closed the connection{hint}")),
            Ok(_) => Ok(&self.buffer),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Err(format!("the source sent nothing for {} s{hint}", self.timeout.as_secs()))
            }
            Err(error) => Err(format!("{error}{hint}")),
        }
    }
}

/// An unexpected reply, for the log.
pub(super) fn refusal(reply: &str) -> String {
    match reply.trim_start_matches('-') {
        text if ErrorCode::of(text) == ErrorCode::NoAuth => {
            "the source requires a password: see CONFIG SET masterauth and masteruser".into()
        }
        text => format!("the source replied '{text}'"),
    }
}

/// Asks several servers at once.
pub(super) fn in_parallel<'a, T: Send>(
    addresses: impl Iterator<Item = &'a str>,
    ask: impl Fn(&str) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(addresses.map(|address| scope.spawn(|| ask(address))));
        threads.into_iter().map(|it| it.join().expect("asking does not panic")).collect()
    })
}
