//! Queues from the other threads to the workers.

use crate::peers::Links;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Cluster;
use quorate_cluster::status::WorkerStatus;
use quorate_cluster::{Change, ClusterMap};
use quorate_data::table::{Checkpoint, Table, TableError};
use quorate_node::ReplyId;
use quorate_node::{
    Admission, Config, ConnId, Credentials, Message, ReadAheadResult, SaveFacts, SourceFacts,
    WorkerId,
};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

/// Peer bytes queued for one worker, unless memory is short. Above this, no peer socket is read.
const PEER_BYTES_MAX: usize = 64 << 20;

/// An input for a worker. The queue is bounded only indirectly: by the frames, flushes and commands
/// in flight, and by [`PEER_BYTES_MAX`].
pub(crate) enum Input {
    Connection(TcpStream),
    /// An internal connection, which needs no authentication.
    Trusted(TcpStream),
    /// The state of replication from a Redis source.
    Following(Box<SourceFacts>),
    /// The state of the RDB save.
    Saving(SaveFacts),
    /// Starts the consistent cut of all tables that has this number, or ends it.
    Cut(Option<u64>),
    Message {
        from: WorkerId,
        message: Box<Message>,
    },
    Persisted(u64),
    Flushed(ShardId, Checkpoint),
    FlushWanted(ShardId),
    TableDamaged(ShardId, TableError),
    Wiped,
    /// Entries from the journal for a lagging follower.
    JournalRead(quorate_node::JournalRead, Vec<quorate_node::LogEntry>),
    DiskFull(bool),
    /// A link is up. `session` distinguishes it from earlier links to the same node.
    PeerUp {
        node: NodeId,
        session: u64,
    },
    PeerDown(NodeId),
    PeerDistance {
        node: NodeId,
        round_trip_ms: Millis,
    },
    PeerClock {
        node: NodeId,
        reading: quorate_protocol::peer_session::ClockReading,
    },
    /// A peer has rejected this process.
    TurnedAway(NodeId),
    /// A removed node could not deliver all of its messages.
    MessagesLost,
    /// The node fails its health probe.
    Unfit,
    MemoryExcess(u64),
    /// Part of a message batch. Call [`Inboxes::took_peer_bytes`] after handling it.
    Peer {
        from: NodeId,
        bytes: Vec<u8>,
    },
    DiskFree(u64),
    ReserveUsed(bool),
    Throttled(bool),
    /// Requests the worker's configuration and status.
    Status(oneshot::Sender<(Arc<Config>, WorkerStatus)>),
    /// Asks whether these credentials, or none, give access to the dashboard.
    Admission(Option<Credentials>, oneshot::Sender<Admission>),
    /// Asks whether protected mode keeps other machines out.
    AdmitsOnlyLocal(oneshot::Sender<bool>),
    /// A requested empty table is open.
    TableOpened {
        shard: ShardId,
        table: Box<dyn Table>,
    },
    /// A read-ahead has completed.
    ReadAheadResult(ReadAheadResult),
    /// The standalone node is about to found a cluster.
    Quiesce,
    /// The node has founded a cluster.
    Convert(Box<Cluster>),
    /// Runs the links on this worker's thread.
    Links(Box<Links>),
    /// Proposes a change to the cluster map.
    Change {
        ticket: u64,
        change: Box<Change>,
    },
    /// A cluster map from a node without a link.
    Map(Box<ClusterMap>),
    ByzantineSpaces(Vec<quorate_protocol::byzantine::Space>),
    /// Replies from byzantine spaces, each with its connection and reply id.
    ByzantineReplies(Vec<(ConnId, ReplyId, Vec<u8>)>),
    /// The reply to a command that the runtime executed.
    Controlled {
        conn: ConnId,
        reply_id: ReplyId,
        reply: Vec<u8>,
    },
    Shutdown,
    /// Every worker has stopped, so the thread can exit.
    End,
}

/// The inboxes of all workers.
#[derive(Clone)]
pub(crate) struct Inboxes {
    senders: Vec<UnboundedSender<Input>>,
    /// Queued peer bytes per worker.
    peer_bytes: Arc<[AtomicUsize]>,
    /// Notified when a worker's peer bytes fall back within the bound.
    peer_capacity: Arc<Notify>,
    peer_bytes_max: usize,
}

impl Inboxes {
    /// Creates an inbox and its receiver for each worker.
    pub(crate) fn new(workers: u16) -> (Self, Vec<UnboundedReceiver<Input>>) {
        let (senders, receivers) = (0..workers).map(|_| unbounded_channel()).unzip();
        let peer_bytes = (0..workers).map(|_| AtomicUsize::new(0)).collect();
        (
            Self {
                senders,
                peer_bytes,
                peer_capacity: Arc::default(),
                peer_bytes_max: PEER_BYTES_MAX,
            },
            receivers,
        )
    }

    /// Queues at most this many peer bytes for each worker.
    pub(crate) fn within(self, bytes: usize) -> Self {
        Self { peer_bytes_max: bytes.min(PEER_BYTES_MAX), ..self }
    }

    /// Sends `input` to a worker, or drops it if the worker has exited.
    pub(crate) fn send(&self, worker: WorkerId, input: Input) {
        let _ = self.senders[usize::from(worker)].send(input);
    }

    pub(crate) fn send_all(&self, input: impl Fn() -> Input) {
        (0..self.len()).for_each(|worker| self.send(worker, input()));
    }

    /// Sends a worker its part of a message batch.
    pub(crate) fn send_peer(&self, worker: WorkerId, from: NodeId, bytes: Vec<u8>) {
        self.peer_bytes[usize::from(worker)].fetch_add(bytes.len(), Ordering::Relaxed);
        self.send(worker, Input::Peer { from, bytes });
    }

    /// Records that a worker has handled part of a message batch.
    pub(crate) fn took_peer_bytes(&self, worker: WorkerId, bytes: usize) {
        let before = self.peer_bytes[usize::from(worker)].fetch_sub(bytes, Ordering::Relaxed);
        if before > self.peer_bytes_max && before - bytes <= self.peer_bytes_max {
            self.peer_capacity.notify_waiters();
        }
    }

    /// Whether any worker's queue exceeds its bound.
    pub(crate) fn peers_must_wait(&self) -> bool {
        self.peer_bytes.iter().any(|bytes| bytes.load(Ordering::Relaxed) > self.peer_bytes_max)
    }

    /// Waits until [`Inboxes::peers_must_wait`] may have changed. A wake-up can be missed, so
    /// callers must also poll.
    pub(crate) async fn peer_capacity(&self) {
        self.peer_capacity.notified().await;
    }

    /// Returns the number of workers.
    pub(crate) fn len(&self) -> u16 {
        self.senders.len() as u16
    }
}
