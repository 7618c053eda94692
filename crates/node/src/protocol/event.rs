//! What enters a worker and what leaves it.

use crate::cluster::{Change, ClusterMap};
use crate::config::Cluster;
use crate::protocol::ids::JobId;
use crate::protocol::message::Message;
use crate::protocol::redis_sync::{CutTable, SaveFacts, SourceFacts, SyncTask};
use crate::protocol::shard_event::ShardEvent;
use crate::status::Outside;
use crate::{ConnId, WorkerId};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_data::table::{Checkpoint, Flush, Stretch, Table, read_stretch};
use quorate_log::Record;
use quorate_resp::Proto;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What happened outside.
pub enum Event<'a> {
    /// A client connected to this worker.
    Connected {
        /// Its id, never used before.
        conn: ConnId,
        /// `ADDR:PORT` of the client.
        peer: String,
        /// `ADDR:PORT` it connected to.
        local: String,
    },
    /// This client is the outside itself: it needs no password, and hands in what the server says
    /// that the node follows.
    Trusted {
        /// Which client.
        conn: ConnId,
    },
    /// How it stands with the server that this node follows; none: it follows none. Every worker is
    /// told.
    Following(Option<Box<SourceFacts>>),
    /// How it stands with the RDB file of this node. Every worker is told.
    Saving(SaveFacts),
    /// The tables of all shards are wanted as of one moment, or not any more. Every worker is told;
    /// answered by an [`Effect::Cut`] for each shard with users' keys, by [`Effect::NoCut`], or by
    /// [`Effect::CutByBackup`].
    Cut {
        /// Whether they are.
        on: bool,
    },
    /// Bytes came from a client.
    Received {
        /// From whom.
        conn: ConnId,
        /// What it sent.
        bytes: &'a [u8],
    },
    /// The client will send nothing more. What it has sent is still executed and answered, unless
    /// it waits for a key to change, or may not begin yet (`CLIENT PAUSE`, no room); then it is
    /// closed.
    Ended {
        /// Who.
        conn: ConnId,
    },
    /// The client's socket closed.
    Disconnected {
        /// Who left.
        conn: ConnId,
    },
    /// How many bytes of output a client has not taken yet; sent whenever that changes.
    Backlog {
        /// Which client.
        conn: ConnId,
        /// The bytes that wait outside for its socket.
        bytes: usize,
    },
    /// Another worker of this node says something. Messages between two workers keep their order.
    Message {
        /// Who.
        from: WorkerId,
        /// What.
        message: Box<Message>,
    },
    /// The frames of this worker up to `ticket` are as durable as they asked to be.
    Persisted {
        /// See [`Frame::ticket`].
        ticket: u64,
    },
    /// A flush took effect in the shard's table.
    Flushed {
        /// Whose table.
        shard: ShardId,
        /// What the flush carried.
        mark: Checkpoint,
    },
    /// Something of a shard's table cannot be read. Where others have it as well it is fetched from
    /// them.
    TableDamaged {
        /// The shard.
        shard: ShardId,
    },
    /// The journal cannot be trimmed before this shard is flushed.
    FlushWanted {
        /// Which shard.
        shard: ShardId,
    },
    /// The disk is full, or has room again.
    DiskFull {
        /// Writes are refused while it is.
        full: bool,
    },
    /// How much room the disk has: where it is short no replicas are put. Every worker is told,
    /// again when it has changed by an eighth.
    DiskFree {
        /// Bytes.
        bytes: u64,
    },
    /// A part of the reserve is used that is kept for commands which make room on a full disk, or
    /// can be used again.
    ReserveUsed {
        /// These are refused as well while it is.
        used: bool,
    },
    /// The tables are far behind the journal, or have caught up.
    Throttled {
        /// Writes wait while they are.
        on: bool,
    },
    /// A link to another node is up: from now on, what is sent to it arrives in order, unless
    /// [`Event::PeerDown`] says that the link broke. Every worker is told.
    PeerUp {
        /// Which node.
        node: NodeId,
    },
    /// The link to another node broke: anything sent over it may be lost. Every worker is told.
    PeerDown {
        /// Which node.
        node: NodeId,
    },
    /// A node refuses a link because it knows another process of this node, see [`crate::process_identity`].
    /// That holds until [`Event::PeerUp`]. Every worker is told.
    TurnedAway {
        /// Which node refuses.
        by: NodeId,
    },
    /// Another node says something to this worker: its part of a message batch, see
    /// [`crate::protocol::peer`].
    Peer {
        /// Which node.
        from: NodeId,
        /// Its messages for this worker, in the order in which they were sent.
        bytes: &'a [u8],
    },
    /// Time passed; wanted at [`crate::Worker::next_deadline`].
    Tick,
    /// The answer to [`Effect::Observe`].
    Observed {
        /// Who asked.
        job: JobId,
        /// What the outside knows.
        outside: Box<Outside>,
    },
    /// The node is about to stop: no new commands, flush everything.
    Shutdown,
    /// The answer to [`Effect::OpenTable`].
    TableOpened {
        /// Whose table.
        shard: ShardId,
        /// The table, which is empty.
        table: Box<dyn Table>,
    },
    /// The answer to [`Effect::ReadAhead`].
    WasRead(WasRead),
    /// This node, which stands alone, is about to become the first of a cluster: clients wait.
    /// Answered by [`Effect::Quiet`] once nothing is under way here. Every worker is told, and when
    /// all are quiet told once more: what was on its way between them then has an end as well.
    Quiesce,
    /// Every worker is quiet and is told this now: from here on the node is part of `cluster`,
    /// whose map names it as the only node.
    Convert {
        /// The cluster, with its map.
        cluster: Box<Cluster>,
    },
    /// Has the meta group change the cluster map; answered by [`Effect::Changed`]. For the home of
    /// the meta group's shard.
    Change {
        /// Names the answer.
        ticket: u64,
        /// What is to change.
        change: Box<Change>,
    },
    /// Another node that there is no link with tells the cluster map that it knows. For the home of
    /// the meta group's shard.
    Map(Box<ClusterMap>),
    /// The answer to [`Effect::Control`].
    Controlled {
        /// Who asked.
        conn: ConnId,
        /// The place of the reply among the client's replies.
        slot: u64,
        /// The reply in RESP.
        reply: Vec<u8>,
    },
}

/// What a client asks of the outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// `QUORATE CLUSTER INIT`: this node, which stands alone, becomes the first of a cluster.
    Init {
        /// The name of the cluster; empty for the default.
        name: String,
    },
    /// `QUORATE CLUSTER TOKEN`: draw a secret that lets newcomers in, and have its hash noted.
    Token {
        /// For how long it is valid.
        lasts: Millis,
    },
    /// `ACL GENPASS`: draw a password that nobody can foretell.
    Password {
        /// Of so many hexadecimal digits.
        digits: usize,
    },
    /// `QUORATE CLUSTER ROTATE-CA`: generate a certificate authority and start the rotation to it.
    RotateCa,
    /// `QUORATE CLUSTER ROTATE-CA STATUS`: report the progress of the rotation.
    RotationStatus {
        /// The protocol of the reply.
        proto: Proto,
    },
}

/// What a worker wants done.
#[derive(Debug)]
pub enum Effect {
    /// A script has something to say in the node's log.
    Log {
        /// 0 for debugging, 1 for details, 2 for notices, 3 for warnings.
        level: u8,
        /// What.
        text: String,
    },
    /// Something for the node's log that its operator may want to know.
    Notice(String),
    /// The same of a shard; a line of the log may tell of many.
    Shard(ShardEvent),
    /// The same of stored data that is damaged.
    Damage(String),
    /// Send bytes to a client, in this order.
    Send {
        /// To whom.
        conn: ConnId,
        /// What.
        bytes: Vec<u8>,
    },
    /// Close a client's connection once everything sent before has left.
    Close {
        /// Whose.
        conn: ConnId,
    },
    /// Close a client's connection at once, whatever it has not taken.
    CutOff {
        /// Whose.
        conn: ConnId,
    },
    /// Append to the journal; answered by [`Event::Persisted`].
    Persist(Frame),
    /// Apply to a shard's table; answered by [`Event::Flushed`].
    Flush(Flush),
    /// A client asked the node to stop: every worker is to get [`Event::Shutdown`].
    Shutdown,
    /// Send a message batch to another node: all that this worker has to tell it, in this order. It is
    /// dropped if there is no link.
    Peer {
        /// Which node.
        to: NodeId,
        /// Messages for workers of that node, see [`crate::protocol::peer`].
        bytes: Vec<u8>,
    },
    /// Tell what only the outside knows of this node; answered by [`Event::Observed`].
    Observe {
        /// Who asks.
        job: JobId,
    },
    /// Note how long a message to another node and its answer took, from worker to worker.
    RoundTrip {
        /// Which node.
        node: NodeId,
        /// What [`crate::protocol::peer::ping`] was given.
        stamp: u64,
    },
    /// Tell another worker of this node.
    Message {
        /// To whom.
        to: WorkerId,
        /// What.
        message: Box<Message>,
    },
    /// Make an empty table for a shard that this node had no replica of; answered by
    /// [`Event::TableOpened`]. What is left of an earlier one goes first.
    OpenTable {
        /// Which shard.
        shard: ShardId,
    },
    /// Read a stretch of a table that the worker will go through; answered by [`Event::WasRead`].
    ReadAhead(ReadAhead),
    /// This node has no replica of this shard any more, which the journal knows durably: its table
    /// goes, and nothing of it keeps the journal from being trimmed.
    DropTable {
        /// Which shard.
        shard: ShardId,
    },
    /// A client asks the outside for something that is about whole data sets; answered by
    /// [`Event::Controlled`].
    RedisSync {
        /// Who asks.
        conn: ConnId,
        /// The place of the reply among the client's replies.
        slot: u64,
        /// What.
        task: SyncTask,
    },
    /// The cluster does not follow another server any more, or by another node.
    Unfollow,
    /// The table of a shard, see [`Event::Cut`].
    Cut(CutTable),
    /// Why no tables can be had.
    NoCut(String),
    /// The node is one of a cluster, of which only a backup has all tables as of one moment.
    CutByBackup,
    /// Send all data as an RDB file to this client, whose connection is the outside's from here on.
    Replicate {
        /// Which client.
        conn: ConnId,
        /// It has asked with `PSYNC`, and wants to know of which data.
        names: bool,
    },
    /// Nothing is under way here, and nothing begins: see [`Event::Quiesce`].
    Quiet {
        /// The databases beside 0 that have keys here.
        databases: BTreeSet<u8>,
    },
    /// Keys of other databases than 0 are about to be written on a node that stands alone: its directory
    /// is to say so, since releases that know none would drop them.
    UsesDatabases,
    /// The newest cluster map that this node has heard of: to be kept on disk, and links are to be
    /// held to the nodes that it names.
    Map(Arc<ClusterMap>),
    /// The answer to [`Event::Change`].
    Changed {
        /// Which change.
        ticket: u64,
        /// A number or an error, in RESP.
        reply: Vec<u8>,
    },
    /// A client asks the outside for something; answered by [`Event::Controlled`].
    Control {
        /// Who asks.
        conn: ConnId,
        /// The place of the reply among the client's replies.
        slot: u64,
        /// What.
        control: Control,
    },
}

/// What a worker's turn adds to the journal: it survives a crash whole or not at all.
#[derive(Debug)]
pub struct Frame {
    /// Ascending by one within a worker.
    pub ticket: u64,
    /// The entries and states, in order.
    pub records: Vec<Record>,
    /// Whether they must be on disk before the answer; otherwise within a second.
    pub sync: bool,
}

/// A stretch of a table to be read, for no other reason than that it is read quickly afterwards.
pub struct ReadAhead {
    pub(crate) ticket: u64,
    pub(crate) table: Box<dyn Table>,
    pub(crate) from: Vec<u8>,
    pub(crate) pairs: usize,
}

impl ReadAhead {
    /// Reads it. That takes as long as the disk needs, and belongs on a thread that nobody waits
    /// for.
    pub fn read(&self) -> WasRead {
        // Who needs what cannot be read finds out.
        let stretch = read_stretch(&*self.table, &self.from, self.pairs).unwrap_or_default();
        WasRead { ticket: self.ticket, stretch }
    }
}

impl std::fmt::Debug for ReadAhead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadAhead").field("ticket", &self.ticket).finish_non_exhaustive()
    }
}

/// A stretch that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WasRead {
    /// Which one; they are numbered within a worker.
    pub ticket: u64,
    pub(crate) stretch: Stretch,
}
