//! One TLS connection to each other member. Gateways dial replicas, and a replica dials those with
//! higher ids. The protocol tolerates loss, so a message for a missing or congested link is dropped.
//!
//! ```text
//! frame   length u32 BE │ message; an empty frame is a keepalive
//! ```

use super::thread::{Input, Sender};
use super::tls;
use quorate_byzantine::{Charter, Event, MESSAGE_BYTES_MAX, Member, MemberId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// Unsent messages to one member of a byzantine space.
/// At the bound: messages to and from it are dropped.
const UNSENT_BYTES_MAX: usize = 16 << 20;

/// Unhandled messages from one member, so that a flood does not delay the others.
/// At the bound: its socket is not read.
const UNHANDLED_MAX: usize = 8;

/// Incoming connections that have not completed their handshake.
/// At the bound: the oldest is closed.
const HANDSHAKES_MAX: usize = 64;

/// How long a handshake may take, and a link may be silent.
/// At the bound: the connection is closed and dialled again.
const SILENCE_MAX: Duration = Duration::from_secs(5);

const OTHER_RELEASE: &str = "it runs another release, or serves another space. Members of different \
     releases cannot link, so the space needs a quorum of one release: upgrade the others \
     (docs/upgrades.md)";

const LARGE_BYTES: usize = 16 << 10;
const KEEPALIVE: Duration = Duration::from_secs(1);
const REDIAL_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Links {
    shared: Rc<Shared>,
    /// The listener (under this member's id) and the dialers, by member and address.
    tasks: BTreeMap<(MemberId, String), Task>,
}

struct Shared {
    space: String,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    inputs: Sender,
    /// The other members.
    peers: RefCell<BTreeMap<MemberId, Member>>,
    links: RefCell<BTreeMap<MemberId, (Rc<Unsent>, Task)>>,
}

#[derive(Default)]
struct Unsent {
    messages: RefCell<VecDeque<Arc<Vec<u8>>>>,
    bytes: Cell<usize>,
    added: Notify,
}

/// A task that ends when this is dropped.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Links {
    pub(super) fn new(charter: &Charter, key: &[u8; 32], inputs: Sender) -> Result<Self, String> {
        let (connector, acceptor) = tls::configure(charter, key).map_err(|it| it.to_string())?;
        let (space, (peers, links)) = (charter.name.clone(), Default::default());
        let shared = Rc::new(Shared { space, connector, acceptor, inputs, peers, links });
        Ok(Self { shared, tasks: BTreeMap::new() })
    }

    /// Opens and closes links to match a new set of members.
    pub(super) fn set_members(&mut self, me: MemberId, mut members: BTreeMap<MemberId, Member>) {
        let first = if members.get(&me).is_some_and(Member::is_replica) { me } else { 0 };
        let mut old = std::mem::take(&mut self.tasks);
        for (id, address) in
            members.range(first..).filter_map(|(id, it)| Some((*id, it.address.clone()?)))
        {
            let (key, shared) = ((id, address.clone()), Rc::clone(&self.shared));
            let task = old.remove(&key).unwrap_or_else(|| {
                Task(if id == me {
                    spawn_local(shared.listen(address))
                } else {
                    spawn_local(shared.dial(id, address))
                })
            });
            self.tasks.insert(key, task);
        }
        members.remove(&me);
        let before = self.shared.peers.replace(members.clone());
        let key_in = |all: &BTreeMap<MemberId, Member>, id| all.get(&id).map(|member| member.key);
        self.shared
            .links
            .borrow_mut()
            .retain(|id, _| key_in(&members, *id) == key_in(&before, *id));
    }

    pub(super) fn send(&self, to: MemberId, message: Arc<Vec<u8>>) {
        if let Some((unsent, _)) =
            self.shared.links.borrow().get(&to).filter(|_| !self.is_congested(to))
        {
            // On a slow link, retransmitted batches and pieces would crowd out everything else.
            if message.len() >= LARGE_BYTES && unsent.messages.borrow().contains(&message) {
                return;
            }
            unsent.bytes.update(|bytes| bytes + message.len());
            unsent.messages.borrow_mut().push_back(message);
            unsent.added.notify_one();
        }
    }

    pub(super) fn is_congested(&self, peer: MemberId) -> bool {
        self.shared.links.borrow().get(&peer).is_some_and(|it| it.0.bytes.get() > UNSENT_BYTES_MAX)
    }
}

pub(super) fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// Listens on a replica's address. If that is a host name or belongs to no interface, as behind NAT,
/// listens on its port on all interfaces.
pub(super) fn bind(address: &str) -> Result<std::net::TcpListener, String> {
    let port = port_of(address).unwrap_or_default();
    let is_exact =
        address.parse::<std::net::SocketAddr>().is_ok() || address.starts_with("localhost:");
    let exact = is_exact.then(|| crate::listeners::bind_host(address));
    let exact =
        exact.filter(|it| !it.as_ref().is_err_and(|it| it.kind() == ErrorKind::AddrNotAvailable));
    let any = |host| crate::listeners::bind_host((host, port));
    let bound = exact.unwrap_or_else(|| any("::").or_else(|_| any("0.0.0.0")));
    let bound = bound.and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
    bound.map_err(|error| {
        format!("cannot listen on {address}, this replica's address in the charter: {error}")
    })
}

impl Shared {
    async fn listen(self: Rc<Self>, address: String) {
        let listener = loop {
            match bind(&address)
                .and_then(|it| TcpListener::from_std(it).map_err(|it| it.to_string()))
            {
                Ok(listener) => break listener,
                Err(why) => drop(self.inputs.send(Input::Impaired(why))),
            }
            sleep(REDIAL_PAUSE).await;
        };
        let mut handshakes = VecDeque::new();
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                sleep(REDIAL_PAUSE).await;
                continue;
            };
            let shared = Rc::clone(&self);
            handshakes.truncate(HANDSHAKES_MAX - 1);
            handshakes.push_front(Task(spawn_local(async move {
                // Anyone can connect, so only the dialling end logs failures.
                if let Ok(Ok(stream)) = timeout(SILENCE_MAX, shared.acceptor.accept(socket)).await {
                    let _ = timeout(SILENCE_MAX, shared.admit(stream.into(), None)).await;
                }
            })));
        }
    }

    async fn dial(self: Rc<Self>, peer: MemberId, address: String) {
        let mut logged = None;
        loop {
            if !self.links.borrow().contains_key(&peer) {
                let connect = async {
                    let socket = TcpStream::connect(&address).await?;
                    let stream =
                        self.connector.connect(socket.peer_addr()?.ip().into(), socket).await?;
                    self.admit(stream.into(), Some(peer)).await
                };
                let result =
                    timeout(SILENCE_MAX, connect).await.unwrap_or(Err(ErrorKind::TimedOut.into()));
                let kind = result.as_ref().err().map(io::Error::kind);
                if let Some(error) = result.err().filter(|_| kind != logged) {
                    // The protocol's name also has the space's id.
                    let error = match crate::tls::is_other_release(&error) {
                        true => OTHER_RELEASE.to_owned(),
                        false => error.to_string(),
                    };
                    tracing::warn!(
                        space = self.space,
                        address,
                        "cannot link to a byzantine replica: {error}"
                    );
                }
                logged = kind;
            }
            sleep(REDIAL_PAUSE).await;
        }
    }

    /// Starts a link if each end finds the other's key in its charter. It replaces an older link.
    async fn admit(
        self: &Rc<Self>,
        mut stream: TlsStream<TcpStream>,
        expected: Option<MemberId>,
    ) -> io::Result<()> {
        stream.get_ref().0.set_nodelay(true)?;
        let key = tls::peer_key(stream.get_ref().1);
        let look_up = || {
            let found = self.peers.borrow().iter().find(|it| Some(it.1.key) == key).map(|it| *it.0);
            let found = found.filter(|id| expected.is_none_or(|expected| expected == *id));
            found.ok_or_else(|| io::Error::other("its key differs from the one in the charter"))
        };
        look_up()?;
        let greeting = async {
            stream.write_u32(0).await?;
            stream.flush().await?;
            stream.read_u32().await
        };
        let refused =
            |_| io::Error::new(ErrorKind::PermissionDenied, "its charter lacks this node's key");
        greeting.await.map_err(refused)?;
        // The charter may have changed meanwhile.
        let (peer, unsent) = (look_up()?, Rc::<Unsent>::default());
        let task = Task(spawn_local(Rc::clone(self).serve(peer, stream, Rc::clone(&unsent))));
        self.links.borrow_mut().insert(peer, (unsent, task));
        let _ = self.inputs.send(Input::Event(Event::LinkUp(peer)));
        Ok(())
    }

    async fn serve(
        self: Rc<Self>,
        peer: MemberId,
        stream: TlsStream<TcpStream>,
        unsent: Rc<Unsent>,
    ) {
        let (reader, writer) = tokio::io::split(stream);
        let ended = tokio::select! {
            ended = self.read(peer, reader) => ended,
            ended = write(BufWriter::new(writer), &unsent) => ended,
        };
        tracing::debug!(space = self.space, peer, ?ended, "a byzantine link has closed");
        self.links.borrow_mut().remove(&peer);
        let _ = self.inputs.send(Input::Event(Event::LinkDown(peer)));
    }

    async fn read(&self, peer: MemberId, mut reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let unhandled = Arc::new(Semaphore::new(UNHANDLED_MAX));
        loop {
            let permit = Arc::clone(&unhandled).acquire_owned().await.map_err(io::Error::other)?;
            let len = timeout(SILENCE_MAX, reader.read_u32()).await?? as usize;
            if len > MESSAGE_BYTES_MAX {
                return Err(ErrorKind::InvalidData.into());
            }
            let mut message = vec![0; len];
            for chunk in message.chunks_mut(64 << 10) {
                timeout(SILENCE_MAX, reader.read_exact(chunk)).await??;
            }
            if len > 0 {
                let _ = self.inputs.send(Input::Message(peer, message, permit));
            }
        }
    }
}

async fn write(mut writer: impl AsyncWrite + Unpin, unsent: &Unsent) -> io::Result<()> {
    loop {
        if timeout(KEEPALIVE, unsent.added.notified()).await.is_err() {
            writer.write_u32(0).await?;
        }
        let first = || unsent.messages.borrow().front().cloned();
        while let Some(message) = first() {
            writer.write_u32(message.len() as u32).await?;
            writer.write_all(&message).await?;
            unsent.messages.borrow_mut().pop_front();
            unsent.bytes.update(|bytes| bytes - message.len());
        }
        writer.flush().await?;
    }
}
