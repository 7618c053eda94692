//! Proxies a real TCP port for each region and node to the simulated nodes.
//!
//! Bytes pass through unchanged, so blocking commands work too. A task on the socket thread owns
//! each stream; [`Visitors`] owns the simulated connections.

use crate::cluster::{NODES, REGIONS, entrance};
use crate::pace::{Handle, Request};
use crate::show::Show;
use quorate_sim::manual::{Conn, ManualCluster};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Clients per port.
/// At the bound: a new client gets an error and is disconnected.
const CLIENTS_MAX: usize = 128;

/// Bytes of unread replies per client.
/// At the bound: the client is disconnected.
const UNSENT_BYTES_MAX: usize = 64 << 20;

/// Chunks queued between the threads, per stream and direction.
/// At the bound: the sender waits.
const PIECES_MAX: usize = 2;

const READ_BYTES: usize = 16 << 10;

/// Delay after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Input containing one of these words may modify or delete a ledger.
const MEDDLING: [&[u8]; 4] = [b"flush", b"swapdb", b"drop", b"ledger"];

/// The destination of a port.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Region(usize),
    Node(usize),
}

/// The simulation's end of a client's stream.
pub(crate) struct Socket {
    target: Target,
    input: Receiver<Vec<u8>>,
    output: Sender<Vec<u8>>,
}

/// Serves a port until the process ends.
pub(crate) async fn accept(listener: std::net::TcpListener, target: Target, sim: Handle) {
    let listener = TcpListener::from_std(listener).expect("a listening socket can be polled");
    let places = Arc::new(Semaphore::new(CLIENTS_MAX));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let (place, sim) = (Arc::clone(&places).try_acquire_owned(), sim.clone());
        // An I/O error only ends this connection.
        tokio::spawn(async move {
            match place {
                Ok(_place) => serve(&stream, target, &sim).await,
                Err(_) => write(&stream, b"-ERR max number of clients reached\r\n").await,
            }
        });
    }
}

async fn serve(stream: &TcpStream, target: Target, sim: &Handle) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let ((to_sim, input), (output, mut from_sim)) = (channel(PIECES_MAX), channel(PIECES_MAX));
    sim.send(Request::Visit(Socket { target, input, output }));
    let requests = async {
        while let Some(bytes) = read(stream).await? {
            // Ignore a closed channel: the remaining replies must still be written.
            let _ = to_sim.send(bytes).await;
            sim.send(Request::Wake);
        }
        drop(to_sim);
        std::future::pending().await
    };
    let replies = async {
        while let Some(bytes) = from_sim.recv().await {
            write(stream, &bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        failed = requests => failed,
        ended = replies => ended,
    }
}

/// Returns `None` at the end of the stream.
async fn read(stream: &TcpStream) -> io::Result<Option<Vec<u8>>> {
    let mut buffer = [0; READ_BYTES];
    loop {
        stream.readable().await?;
        match stream.try_read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            read => return read.map(|count| (count > 0).then(|| buffer[..count].to_vec())),
        }
    }
}

async fn write(stream: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        stream.writable().await?;
        match stream.try_write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            written => bytes = &bytes[written?..],
        }
    }
    Ok(())
}

/// The external Redis clients, as seen from the simulation thread.
#[derive(Default)]
pub(crate) struct Visitors(Vec<Visitor>);

struct Visitor {
    socket: Socket,
    conn: Conn,
    has_ended: bool,
    unsent: Vec<u8>,
}

impl Visitors {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Connects a client to its node, or replies with an error if none is running.
    pub(crate) fn admit(&mut self, sim: &mut ManualCluster, socket: Socket) {
        let (node, missing) = match socket.target {
            Target::Region(at) => (entrance(sim, at), format!("No node runs in {}", REGIONS[at])),
            Target::Node(at) => (Some(at), format!("{} is not running", NODES[at].0)),
        };
        let Some(node) = node.filter(|node| sim.condition(*node).runs) else {
            let error = format!("-ERR {missing}; see the demo in your browser\r\n");
            return drop(socket.output.try_send(error.into_bytes()));
        };
        let conn = sim.connect(node, node);
        self.0.push(Visitor { socket, conn, has_ended: false, unsent: Vec::new() });
    }

    /// Forwards bytes in both directions and drops disconnected clients.
    pub(crate) fn pump(&mut self, show: &mut Show) {
        self.0.retain_mut(|visitor| {
            visitor.pass_requests(show);
            let stays = visitor.pass_replies(&mut show.sim);
            if !stays {
                show.sim.close(visitor.conn);
            }
            stays
        });
    }
}

impl Visitor {
    fn pass_requests(&mut self, show: &mut Show) {
        while !self.has_ended && show.sim.wants_input(self.conn) {
            match self.socket.input.try_recv() {
                Ok(bytes) => {
                    show.visitor_meddles = show.visitor_meddles || may_meddle(&bytes);
                    show.sim.send_bytes(self.conn, bytes);
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    self.has_ended = true;
                    show.sim.end_input(self.conn);
                }
            }
        }
    }

    /// Returns whether the connection stays open.
    fn pass_replies(&mut self, sim: &mut ManualCluster) -> bool {
        let is_behind = self.unsent.len() > UNSENT_BYTES_MAX;
        self.unsent.append(&mut sim.receive_bytes(self.conn));
        if !self.unsent.is_empty()
            && let Ok(place) = self.socket.output.try_reserve()
        {
            place.send(std::mem::take(&mut self.unsent));
        }
        let has_more = sim.is_open(self.conn) || !self.unsent.is_empty();
        has_more && !is_behind && !self.socket.output.is_closed()
    }
}

fn may_meddle(bytes: &[u8]) -> bool {
    let has = |word: &&[u8]| bytes.windows(word.len()).any(|it| it.eq_ignore_ascii_case(word));
    MEDDLING.iter().any(has)
}
