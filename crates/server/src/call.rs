//! Calls: one request and one response on the peer port, for nodes that have no link yet.
//!
//! ```text
//! join    a new node presents a token's secret and receives its id, certificate and the map
//! here    a node announces its peer address, and learns whether it was removed
//! map     a node sends the cluster map to a peer whose map is out of date
//! get map a rolled-back or damaged node asks for the current cluster map
//! left    a removed node reports that it could not deliver all of its messages
//!
//! call, answer   length u32 │ kind u8 │ …, as below
//! ```
//!
//! Calls and links share a port. The TLS handshake selects between them (`tls.rs`), so calls are
//! never in plain text.

use crate::membership;
use crate::tls::Tls;
use crate::wire::Wire;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_client::dial::connect_now;
use quorate_cluster::{ClusterMap, Member};
use rustls::{ClientConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::oneshot;

/// Size of a call's body; fits the largest cluster map.
/// At the bound: the connection is closed.
const BODY_BYTES_MAX: usize = 4 << 20;

/// Timeout for sending a request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeouts for connecting and for the response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a join, which may have to wait for an election in the meta group.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// Asks to join the cluster.
    Join {
        /// The token's secret.
        secret: Vec<u8>,
        /// The joining node.
        candidate: Box<Member>,
        /// The name is a default, so the cluster may pick another.
        any_name: bool,
        /// The key to issue a certificate for.
        public_key: Vec<u8>,
    },
    /// Announces a member's peer address.
    Here {
        node: NodeId,
        /// `HOST:PORT`.
        address: String,
        /// The caller's [`ClusterMap::link_id`].
        cluster: u64,
        /// The id of the caller's data directory.
        directory: u64,
    },
    /// Delivers the caller's cluster map.
    Map {
        /// The caller.
        node: NodeId,
        /// The caller's newest map.
        map: Box<ClusterMap>,
    },
    /// Asks for the callee's cluster map.
    GetMap {
        /// The caller.
        node: NodeId,
    },
    /// See [`quorate_drivers::membership::Call::Left`].
    Left { node: NodeId, cluster: u64 },
}

/// The response to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The caller has joined.
    Welcome {
        /// Its id.
        node: NodeId,
        /// The cluster map.
        map: Box<ClusterMap>,
        /// A certificate for the caller's key.
        certificate: Vec<u8>,
    },
    /// The call was accepted.
    Noted,
    /// The caller was removed from the cluster.
    Removed,
    /// The callee already has a link with a process that has the caller's node id.
    Elsewhere,
    /// The call was rejected for this reason.
    Refused(String),
    /// The answer to [`Call::GetMap`].
    Map(Box<ClusterMap>),
}

impl Call {
    /// Returns the node id that the caller claims.
    fn caller(&self) -> Option<NodeId> {
        match self {
            Self::Join { .. } => None,
            Self::Here { node, .. }
            | Self::Map { node, .. }
            | Self::GetMap { node }
            | Self::Left { node, .. } => Some(*node),
        }
    }

    /// Returns the response timeout.
    fn timeout(&self) -> Duration {
        if matches!(self, Self::Join { .. }) { JOIN_TIMEOUT } else { ANSWER_TIMEOUT }
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        match self {
            Self::Join { secret, candidate, any_name, public_key } => {
                body.push(1);
                put_bytes(&mut body, secret);
                put_bytes(&mut body, &candidate.to_bytes());
                body.push(u8::from(*any_name));
                put_bytes(&mut body, public_key);
            }
            Self::Here { node, address, cluster, directory } => {
                body.push(2);
                put_varint(&mut body, *node);
                put_bytes(&mut body, address.as_bytes());
                put_varint(&mut body, *cluster);
                put_varint(&mut body, *directory);
            }
            Self::Map { node, map } => {
                body.push(3);
                put_varint(&mut body, *node);
                put_bytes(&mut body, &map.encode());
            }
            Self::GetMap { node } => {
                body.push(4);
                put_varint(&mut body, *node);
            }
            Self::Left { node, cluster } => {
                body.push(5);
                put_varint(&mut body, *node);
                put_varint(&mut body, *cluster);
            }
        }
        body
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(body);
        Some(match reader.u8()? {
            1 => Self::Join {
                secret: reader.bytes()?.to_vec(),
                candidate: Box::new(Member::from_bytes(reader.bytes()?)?),
                any_name: reader.u8()? != 0,
                public_key: reader.bytes()?.to_vec(),
            },
            2 => Self::Here {
                node: reader.varint()?,
                address: text(reader.bytes()?)?,
                cluster: reader.varint()?,
                directory: reader.varint()?,
            },
            3 => Self::Map {
                node: reader.varint()?,
                map: Box::new(ClusterMap::decode(reader.bytes()?)?),
            },
            4 => Self::GetMap { node: reader.varint()? },
            5 => Self::Left { node: reader.varint()?, cluster: reader.varint()? },
            _ => return None,
        })
    }
}

impl Answer {
    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        match self {
            Self::Welcome { node, map, certificate } => {
                body.push(1);
                put_varint(&mut body, *node);
                put_bytes(&mut body, &map.encode());
                put_bytes(&mut body, certificate);
            }
            Self::Noted => body.push(2),
            Self::Removed => body.push(3),
            Self::Elsewhere => body.push(5),
            Self::Refused(why) => {
                body.push(4);
                put_bytes(&mut body, why.as_bytes());
            }
            Self::Map(map) => {
                body.push(6);
                put_bytes(&mut body, &map.encode());
            }
        }
        body
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(body);
        Some(match reader.u8()? {
            1 => Self::Welcome {
                node: reader.varint()?,
                map: Box::new(ClusterMap::decode(reader.bytes()?)?),
                certificate: reader.bytes()?.to_vec(),
            },
            2 => Self::Noted,
            3 => Self::Removed,
            5 => Self::Elsewhere,
            4 => Self::Refused(text(reader.bytes()?)?),
            6 => Self::Map(Box::new(ClusterMap::decode(reader.bytes()?)?)),
            _ => return None,
        })
    }
}

fn text(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}

/// Prefixes a body with its length.
fn framed(body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).expect("a body is short");
    [&len.to_le_bytes(), body].concat()
}

fn checked_len(bytes: [u8; 4]) -> std::io::Result<usize> {
    let len = u32::from_le_bytes(bytes) as usize;
    if len > BODY_BYTES_MAX { Err(malformed()) } else { Ok(len) }
}

fn malformed() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, "invalid answer")
}

/// Asks the node at `address` for its cluster map.
pub(crate) fn get_map(address: &str, tls: &Tls, node: NodeId) -> Option<Box<ClusterMap>> {
    let (stream, call) = (connect(address).ok()?, Call::GetMap { node });
    match tls.unless_changed(|| ask(stream, tls.call().ok()?, &call).ok())? {
        Answer::Map(map) => Some(map),
        _ => None,
    }
}

// --- at the node that is called --------------------------------------------------------------

/// Forwards a call to the membership thread and sends back its response.
///
/// If a member has announced a host name, returns it with the address that it called from: DNS caches
/// may keep the address of its previous container for a while.
pub(crate) async fn answer(
    mut wire: Wire,
    calls: &Sender<membership::Request>,
) -> Option<(NodeId, SocketAddr)> {
    // Drop malformed and slow calls silently.
    let call = tokio::time::timeout(CALL_TIMEOUT, read_call(&mut wire)).await.ok()?.ok()?;
    if call.caller().is_some_and(|node| !wire.remote.may_be(node)) {
        return None;
    }
    let (sender, receiver) = oneshot::channel();
    let (timeout, source) = (call.timeout(), source(&call, &wire));
    calls.send(membership::Request::Call { call, answer: sender }).ok()?;
    let answer = tokio::time::timeout(timeout, receiver).await.ok()?.ok()?;
    wire.writer.load(&mut framed(&answer.encode()));
    let _ = tokio::time::timeout(CALL_TIMEOUT, wire.writer.flush()).await;
    source.filter(|_| answer == Answer::Noted)
}

fn source(call: &Call, wire: &Wire) -> Option<(NodeId, SocketAddr)> {
    let Call::Here { node, address, .. } = call else { return None };
    let mut source: SocketAddr = wire.remote.address().parse().ok()?;
    source.set_port(address.rsplit_once(':')?.1.parse().ok()?);
    address.parse::<SocketAddr>().is_err().then_some((*node, source))
}

async fn read_call(wire: &mut Wire) -> std::io::Result<Call> {
    let mut len = [0; 4];
    wire.reader.read_all(&mut len).await?;
    let mut body = vec![0; checked_len(len)?];
    wire.reader.read_all(&mut body).await?;
    Call::decode(&body).ok_or_else(malformed)
}

// --- at the caller ---------------------------------------------------------------------------

/// Connects to a peer address.
pub(crate) fn connect(address: &str) -> std::io::Result<TcpStream> {
    connect_now(address, CONNECT_TIMEOUT)
}

/// Sends a call over TLS and waits for the response.
pub(crate) fn ask(
    mut stream: TcpStream,
    mut tls: ClientConnection,
    call: &Call,
) -> std::io::Result<Answer> {
    stream.set_write_timeout(Some(CALL_TIMEOUT))?;
    // A server without TLS may never answer the handshake.
    stream.set_read_timeout(Some(CALL_TIMEOUT))?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream)?;
    }
    stream.set_read_timeout(Some(call.timeout()))?;
    let mut stream = StreamOwned::new(tls, stream);
    stream.write_all(&framed(&call.encode()))?;
    stream.flush()?;
    let mut len = [0; 4];
    stream.read_exact(&mut len)?;
    let mut body = vec![0; checked_len(len)?];
    stream.read_exact(&mut body)?;
    Answer::decode(&body).ok_or_else(malformed)
}

/// Whether the peer's certificate failed verification.
pub(crate) fn is_stranger(error: &std::io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(inner, Some(rustls::Error::InvalidCertificate(_)))
}
