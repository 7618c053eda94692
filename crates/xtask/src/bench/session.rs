//! Client sessions for the cluster families: sequential requests to Quorate (RESP) or etcd (gRPC),
//! behind one interface.
//!
//! Everything runs on a single-threaded `tokio` runtime. [`Failure`] distinguishes rejected writes
//! from those that may have been executed.

use std::future::{Future, poll_fn};
use std::io;
use std::net::Ipv4Addr;
use std::pin::Pin;

use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use quorate_resp::{ReplyDecoder, Value, write_request};

use super::etcd::EtcdSession;
use super::shared::SharedSession;
use crate::Outcome;

const READ_BYTES: usize = 16 << 10;

/// A connection's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// RESP2, to Quorate.
    Resp,
    /// RESP2, multiplexed over one connection per node.
    SharedResp,
    /// gRPC, to etcd.
    Etcd,
    /// gRPC, with clients as streams of one connection per node.
    SharedEtcd,
}

impl Protocol {
    /// Returns the multiplexed variant of this protocol.
    pub(crate) fn shared(self) -> Self {
        match self {
            Protocol::Resp | Protocol::SharedResp => Protocol::SharedResp,
            Protocol::Etcd | Protocol::SharedEtcd => Protocol::SharedEtcd,
        }
    }
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// It was not executed.
    Refused(String),
    /// It may have been executed.
    Unknown(String),
}

impl Failure {
    /// Returns the error message.
    pub(crate) fn text(&self) -> &str {
        match self {
            Failure::Refused(text) | Failure::Unknown(text) => text,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Unknown(error.to_string())
    }
}

/// A connection, or a handle to a shared one.
pub(crate) enum Session {
    Resp(RespSession),
    Shared(SharedSession),
    Etcd(EtcdSession),
}

impl Session {
    /// Connects to `127.0.0.1:port`.
    pub(crate) async fn connect(protocol: Protocol, port: u16) -> io::Result<Self> {
        let stream = open(port).await?;
        Ok(match protocol {
            Protocol::Resp => Session::Resp(RespSession::new(stream)),
            Protocol::SharedResp => Session::Shared(SharedSession::new(stream)),
            Protocol::Etcd | Protocol::SharedEtcd => {
                Session::Etcd(EtcdSession::new(stream, port).await?)
            }
        })
    }

    /// Returns another handle to the connection, if the protocol can multiplex.
    pub(crate) fn share(&self) -> Option<Self> {
        match self {
            Session::Resp(_) => None,
            Session::Shared(session) => Some(Session::Shared(session.clone())),
            Session::Etcd(session) => Some(Session::Etcd(session.clone())),
        }
    }

    /// Stores a value.
    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let command: [&[u8]; 3] = [b"SET", key, value];
        let reply = match self {
            Session::Resp(session) => session.ask(&command).await?,
            Session::Shared(session) => session.ask(&command).await?,
            Session::Etcd(session) => return session.put(key, value).await,
        };
        match reply {
            Value::Simple(ok) if ok == "OK" => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Allows this connection's reads to be stale by up to `bound_ms`.
    pub(crate) async fn allow_stale(&mut self, bound_ms: u64) -> Result<(), Failure> {
        let Session::Resp(session) = self else {
            return Err(Failure::Refused("this protocol has no bounded reads".into()));
        };
        session.ask(&[b"QUORATE", b"STALE", bound_ms.to_string().as_bytes()]).await.map(|_| ())
    }

    /// Reads values that must all exist.
    pub(crate) async fn get_all(&mut self, keys: &[String]) -> Result<(), Failure> {
        let Session::Resp(session) = self else {
            unreachable!("only unshared RESP sessions are asked")
        };
        let command =
            Vec::from_iter([&b"MGET"[..]].into_iter().chain(keys.iter().map(String::as_bytes)));
        match session.ask(&command).await? {
            Value::Array(values) if !values.contains(&Value::Null) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Reads a value, linearizably by default.
    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let command: [&[u8]; 2] = [b"GET", key];
        let reply = match self {
            Session::Resp(session) => session.ask(&command).await?,
            Session::Shared(session) => session.ask(&command).await?,
            Session::Etcd(session) => return session.get(key).await,
        };
        match reply {
            Value::Bulk(value) => Ok(Some(value)),
            Value::Null => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// Stores two values atomically. Returns `None` if the session does not support that.
    pub(crate) async fn put_both(
        &mut self,
        keys: [&[u8]; 2],
        value: &[u8],
        queued: bool,
    ) -> Result<Option<()>, Failure> {
        let Session::Resp(session) = self else { return Ok(None) };
        let [a, b] = keys;
        let reply = if queued {
            let sets: [[&[u8]; 3]; 2] = [[b"SET", a, value], [b"SET", b, value]];
            session.ask_all(&[&[b"MULTI"], &sets[0], &sets[1], &[b"EXEC"]]).await?
        } else {
            session.ask(&[b"MSET", a, value, b, value]).await?
        };
        match reply {
            Value::Simple(ok) if ok == "OK" => Ok(Some(())),
            Value::Array(replies) if replies.len() == 2 => Ok(Some(())),
            other => Err(unexpected(&other)),
        }
    }

    /// Increments a counter and returns its value, or `None` if the session has no counters.
    pub(crate) async fn increment(&mut self, key: &[u8]) -> Result<Option<i64>, Failure> {
        match self {
            Session::Resp(session) => match session.ask(&[b"INCR", key]).await? {
                Value::Int(value) => Ok(Some(value)),
                other => Err(unexpected(&other)),
            },
            Session::Shared(_) | Session::Etcd(_) => Ok(None),
        }
    }
}

async fn open(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn unexpected(reply: &Value) -> Failure {
    Failure::Unknown(format!("unexpected reply {reply:?}"))
}

/// A RESP connection.
pub(crate) struct RespSession {
    stream: TcpStream,
    request: Vec<u8>,
    replies: ReplyDecoder,
    buffer: Vec<u8>,
}

impl RespSession {
    /// Connects to `127.0.0.1:port`.
    pub(crate) async fn connect(port: u16) -> io::Result<Self> {
        open(port).await.map(Self::new)
    }

    fn new(stream: TcpStream) -> Self {
        let (request, buffer) = (Vec::with_capacity(256), vec![0; READ_BYTES]);
        Self { stream, request, replies: ReplyDecoder::default(), buffer }
    }

    async fn ask(&mut self, arguments: &[&[u8]]) -> Result<Value, Failure> {
        self.ask_all(&[arguments]).await
    }

    /// Pipelines the commands and returns the last reply.
    async fn ask_all(&mut self, commands: &[&[&[u8]]]) -> Result<Value, Failure> {
        self.request.clear();
        commands.iter().for_each(|arguments| write_request(&mut self.request, arguments));
        self.send(&self.request).await?;
        let mut missing = commands.len();
        loop {
            let Some(reply) = self.replies.next_value().map_err(io::Error::other)? else {
                self.receive().await?;
                continue;
            };
            missing -= 1;
            match reply {
                _ if missing > 0 => {}
                Value::Error(text) if text.starts_with("UNKNOWN ") => {
                    return Err(Failure::Unknown(text));
                }
                Value::Error(text) => return Err(Failure::Refused(text)),
                reply => return Ok(reply),
            }
        }
    }

    /// Sends encoded commands.
    pub(crate) async fn send(&self, commands: &[u8]) -> io::Result<()> {
        let mut rest = commands;
        while !rest.is_empty() {
            match self.stream.try_write(rest) {
                Ok(sent) => rest = &rest[sent..],
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => self.stream.writable().await?,
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Waits for the next reply, and returns it without parsing it.
    pub(crate) async fn next_reply(&mut self) -> io::Result<&[u8]> {
        while !self.replies.has_next().map_err(io::Error::other)? {
            self.receive().await?;
        }
        Ok(self.replies.next_bytes().map_err(io::Error::other)?.expect("a reply is buffered"))
    }

    async fn receive(&mut self) -> io::Result<()> {
        let mut buffer = ReadBuf::new(&mut self.buffer);
        // Unlike `try_read`, this needs no second system call to learn that the socket is empty.
        poll_fn(|context| Pin::new(&mut self.stream).poll_read(context, &mut buffer)).await?;
        if buffer.filled().is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.replies.feed(buffer.filled());
        Ok(())
    }
}

/// A runtime for sessions on the calling thread.
pub(crate) fn runtime() -> Outcome<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| format!("cannot start the load generator's runtime: {e}"))
}

/// Runs a future on a new runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    runtime()?.block_on(work)
}
