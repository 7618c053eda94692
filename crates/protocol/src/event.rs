//! A worker's inputs (events) and outputs (effects).

use crate::byzantine;
use crate::catch_up::{CatchUpRequest, JournalRead};
use crate::ids::JobId;
use crate::ids::ReplyId;
use crate::ids::{ConnId, WorkerId};
use crate::message::Message;
use crate::redis_sync::{CutTable, SaveFacts, SourceFacts, SyncTask};
use crate::shard_event::ShardEvent;
use quorate_base::budget::SharedBytes;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::config::Cluster;
use quorate_cluster::status::RuntimeFacts;
use quorate_cluster::{Change, ClusterMap};
use quorate_data::eventual::{Holdings, Journalled, Request, Supply, SupplyLimits, VersionVector};
use quorate_data::keyspace::fetching::{Fetch, Fetched};
use quorate_data::table::{
    Checkpoint, Digest, Flush, KeyRange, Patch, Stretch, Table, TableError, read_stretch,
};
use quorate_log::{Entry, Record};
use quorate_resp::Proto;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An input from the runtime.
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
    /// This connection belongs to the runtime. It needs no password, and carries the replication
    /// stream of the followed Redis server.
    Trusted {
        /// The connection.
        conn: ConnId,
    },
    /// The status of the followed Redis server. Sent to every worker.
    Following(Box<SourceFacts>),
    /// The status of this node's RDB file. Sent to every worker.
    Saving(SaveFacts),
    /// Requests or cancels a consistent cut of all tables. Sent to every worker, which answers with
    /// an [`Effect::Cut`] for each shard with user keys, [`Effect::NoCut`] or
    /// [`Effect::CutByBackup`].
    Cut {
        /// The number of the requested cut, or `None` to cancel. The answers to a cancelled cut may
        /// still arrive, so they carry its number.
        number: Option<u64>,
    },
    /// A client sent bytes.
    Received {
        /// The connection.
        conn: ConnId,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// The client has closed its sending side. Its pending commands are still executed and
    /// answered, up to the first that blocks or is held by `CLIENT PAUSE`. Then the connection is
    /// closed.
    Ended {
        /// The connection.
        conn: ConnId,
    },
    /// The client's socket closed.
    Disconnected {
        /// The connection.
        conn: ConnId,
    },
    /// The amount of output queued for a client has changed.
    Backlog {
        /// The connection.
        conn: ConnId,
        /// The bytes that the runtime has yet to write to the socket.
        bytes: usize,
        /// The part of them that came as [`Effect::SendShared`].
        shared: usize,
    },
    /// A message from another worker of this node. Messages between two workers keep their order.
    Message {
        /// The sender.
        from: WorkerId,
        /// The message.
        message: Box<Message>,
    },
    /// This worker's frames up to `ticket` have reached their requested durability.
    Persisted {
        /// See [`Frame::ticket`].
        ticket: u64,
    },
    /// A flush took effect in the shard's table.
    Flushed {
        /// The shard.
        shard: ShardId,
        /// The checkpoint of the flush.
        mark: Checkpoint,
    },
    /// Part of a shard's table is unreadable. It is restored from other replicas, if there are any.
    TableDamaged {
        /// The shard.
        shard: ShardId,
        /// What failed, and for which keys.
        error: TableError,
    },
    /// The journal cannot be trimmed before this shard is flushed.
    FlushWanted {
        /// The shard.
        shard: ShardId,
    },
    /// The disk is full, or has free space again.
    DiskFull {
        /// Writes are rejected while this is true.
        full: bool,
    },
    /// The free disk space, for replica placement. Sent to every worker whenever it changes by an
    /// eighth.
    DiskFree {
        /// Bytes.
        bytes: u64,
    },
    /// The disk reserve for commands that free space is partly used, or is available again.
    ReserveUsed {
        /// Those commands are rejected too while this is true.
        used: bool,
    },
    /// The tables are far behind the journal, or have caught up.
    Throttled {
        /// Writes wait while this is true.
        on: bool,
    },
    /// A link is up: messages to the peer arrive in order until [`Event::PeerDown`]. Sent to every
    /// worker.
    PeerUp {
        /// The peer.
        node: NodeId,
    },
    /// A link broke, and anything sent over it may be lost. Sent to every worker.
    PeerDown {
        /// The peer.
        node: NodeId,
    },
    /// The round trip to a peer was measured for the first time, or has changed. Sent to every worker.
    PeerDistance {
        /// The peer.
        node: NodeId,
        /// The round trip without queueing.
        round_trip_ms: quorate_base::Millis,
    },
    /// A peer's wall clock was read. Sent to every worker.
    PeerClock {
        /// The peer.
        node: NodeId,
        /// What its clock showed, and when.
        reading: crate::peer_session::ClockReading,
    },
    /// A peer rejected a link because it knows another process of this node; see
    /// [`crate::process_identity`]. This holds until [`Event::PeerUp`]. Sent to every worker.
    TurnedAway {
        /// The peer.
        by: NodeId,
    },
    /// This worker's part of a peer's message batch; see [`crate::peer`].
    Peer {
        /// The peer.
        from: NodeId,
        /// Its messages for this worker, in the order in which they were sent.
        bytes: &'a [u8],
    },
    /// Time has passed. Due at [`crate::Worker::next_deadline`].
    Tick,
    /// The answer to [`Effect::Observe`].
    Observed {
        /// The requesting job.
        job: JobId,
        /// The runtime's status.
        runtime: Box<RuntimeFacts>,
    },
    /// The node is about to stop: no new commands, flush everything.
    Shutdown,
    /// The answer to [`Effect::OpenTable`].
    TableOpened {
        /// The shard.
        shard: ShardId,
        /// The table, which is empty.
        table: Box<dyn Table>,
    },
    /// The answer to [`CatchUpRequest::Read`]: the next entries, or none if the journal lacks them.
    JournalRead(JournalRead, Vec<Entry>),
    /// The answer to [`Effect::Wipe`].
    Wiped,
    /// The answer to [`Effect::ReadAhead`].
    ReadAheadResult(ReadAheadResult),
    /// Pauses the clients of a standalone node that is about to found a cluster. Answered by
    /// [`Effect::Quiet`] once nothing is in flight. Sent to every worker, and again when all are
    /// quiet, to drain the messages between them.
    Quiesce,
    /// Makes this node the only member of `cluster`. Sent to every worker once all are quiet.
    Convert {
        /// The cluster, with its map.
        cluster: Box<Cluster>,
    },
    /// Submits a change of the cluster map; answered by [`Effect::Changed`]. Sent to the meta
    /// group's home worker.
    Change {
        /// Identifies the answer.
        ticket: u64,
        /// The change.
        change: Box<Change>,
    },
    /// A cluster map from a node without a link. Sent to the meta group's home worker.
    Map(Box<ClusterMap>),
    /// The byzantine spaces whose charters this node has accepted. Sent to every worker.
    ByzantineSpaces(Vec<byzantine::Space>),
    /// The answer to [`Effect::Byzantine`].
    ByzantineReply {
        /// The connection.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
        /// The reply in RESP.
        reply: Vec<u8>,
    },
    /// The answer to [`Effect::Control`].
    Controlled {
        /// The connection.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
        /// The reply in RESP.
        reply: Vec<u8>,
    },
    /// A removed node has stopped with messages that it could not deliver. Sent to worker 0.
    MessagesLost,
    /// The node fails its health probe, so sentinels should name another. Sent to worker 0.
    Unfit,
    /// The process is larger than its `memory` setting allows. This repeats while it is.
    MemoryExcess {
        /// By how much.
        bytes: u64,
    },
}

/// A client command that the runtime executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// `QUORATE CLUSTER INIT`: make this standalone node the first of a cluster.
    Init {
        /// The name of the cluster; empty for the default.
        name: String,
    },
    /// `QUORATE CLUSTER TOKEN`: generate a join token and add its hash to the map.
    Token {
        /// Its TTL.
        lasts: Millis,
        /// The only region whose nodes it admits; empty for all.
        region: String,
    },
    /// `QUORATE CLUSTER FIND-MARK`: list the files that hold a mark of `quorate residency test`.
    FindMark {
        /// The mark's SHA-256 hash, in lower-case hexadecimal.
        digest: String,
    },
    /// `ACL GENPASS`: generate a secure random password.
    Password {
        /// Its length in hexadecimal digits.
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

/// An action that a worker requests from the runtime.
#[derive(Debug)]
pub enum Effect {
    /// Log a message from a script.
    Log {
        /// 0 for debugging, 1 for details, 2 for notices, 3 for warnings.
        level: u8,
        /// The message.
        text: String,
    },
    /// Log a notice for the operator.
    Notice(String),
    /// Log a warning for the operator.
    Warning(String),
    /// Log a shard event. One log line may cover many shards.
    Shard(ShardEvent),
    /// Log that stored data is corrupt.
    Damage(String),
    /// Send bytes to a client, in this order.
    Send {
        /// The connection.
        conn: ConnId,
        /// The bytes.
        bytes: Vec<u8>,
    },
    /// Like [`Effect::Send`], with bytes that other clients get too.
    SendShared {
        /// The client.
        conn: ConnId,
        /// A part of a message.
        bytes: SharedBytes,
    },
    /// Close a client's connection after writing its pending output.
    Close {
        /// The connection.
        conn: ConnId,
    },
    /// Close a client's connection immediately, discarding its pending output.
    CutOff {
        /// The connection.
        conn: ConnId,
    },
    /// Append to the journal; answered by [`Event::Persisted`].
    Persist(Frame),
    /// Apply to a shard's table; answered by [`Event::Flushed`].
    Flush(Flush),
    /// Write `dump.rdb`, reply as to [`Effect::RedisSync`], and stop the node. No other stop may begin
    /// meanwhile.
    SaveAndStop { conn: ConnId, reply_id: ReplyId },
    /// Send [`Event::Shutdown`] to every worker, at the request of this client. Its connection should
    /// stay open until the process exits, since scripts take its end for that of the server.
    Shutdown { conn: ConnId },
    /// Send a message batch to a peer. It is dropped if the link is down.
    Peer {
        /// The peer.
        to: NodeId,
        /// Messages for workers of that node, see [`crate::peer`].
        bytes: Vec<u8>,
    },
    /// Collect the runtime's status; answered by [`Event::Observed`].
    Observe {
        /// The requesting job.
        job: JobId,
    },
    /// Collect the statuses of this node and its peers; answered by [`Event::Controlled`].
    Survey {
        /// The client.
        conn: ConnId,
        /// Its reserved reply.
        reply_id: ReplyId,
        /// Its protocol.
        proto: quorate_resp::Proto,
    },
    /// Record the worker-to-worker round-trip time to a peer.
    RoundTrip {
        /// The peer.
        node: NodeId,
        /// The argument of [`crate::peer::ping`].
        stamp: u64,
    },
    /// Send a message to another worker of this node.
    Message {
        /// The receiver.
        to: WorkerId,
        /// The message.
        message: Box<Message>,
    },
    /// Create an empty table for a new replica, first deleting any remains of an earlier one;
    /// answered by [`Event::TableOpened`].
    OpenTable {
        /// The shard.
        shard: ShardId,
    },
    /// Read from tables on another thread; answered by [`Event::ReadAheadResult`].
    ReadAhead(ReadAhead),
    /// Delete the table of a replica whose removal is durable in the journal. The shard no longer
    /// holds back journal trimming.
    DropTable {
        /// The shard.
        shard: ShardId,
    },
    /// Have the journal retain or read entries for a lagging follower.
    CatchUp(CatchUpRequest),
    /// Remove obsolete data from the node's files; answered by [`Event::Wiped`]. Only the first worker
    /// asks, and for one wipe at a time.
    Wipe(Wipe),
    /// Run a Redis sync task for a client; answered by [`Event::Controlled`].
    RedisSync {
        /// The connection.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
        /// The task.
        task: SyncTask,
    },
    /// This node has to follow a Redis server, or no longer does: the stored setting says which.
    SourceChanged,
    /// `REPLICAOF` in a transaction, which no client waits for. It only moves a node that still follows.
    MoveSource(crate::redis_sync::Source),
    /// The table of a shard, see [`Event::Cut`].
    Cut(CutTable),
    /// The cut with this number failed for this reason.
    NoCut(u64, String),
    /// This node is in a cluster, where only a backup provides a consistent cut.
    CutByBackup,
    /// Take over a client's connection, and send it all data as an RDB file.
    Replicate {
        /// The connection.
        conn: ConnId,
        /// The client sent `PSYNC`, and expects a replication id.
        names: bool,
    },
    /// This worker is paused with nothing in flight; see [`Event::Quiesce`].
    Quiet {
        /// The databases that have keys on this worker, and 0 if it has served any key.
        databases: BTreeSet<u8>,
        /// It may have keys or blocked commands in the default space, outside its first shard.
        is_spread: bool,
    },
    /// This process has met a majority of the voters, which therefore run this release.
    MajorityMet,
    /// Store this newer cluster map on disk, and maintain links to its nodes.
    Map(Arc<ClusterMap>),
    /// The answer to [`Event::Change`].
    Changed {
        /// The ticket of the change.
        ticket: u64,
        /// A number or an error, in RESP.
        reply: Vec<u8>,
    },
    /// Pass a client's command to a byzantine space; answered by [`Event::ByzantineReply`].
    Byzantine {
        /// The connection.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
        /// The command.
        task: Box<byzantine::Task>,
    },
    /// Execute a client's command in the runtime; answered by [`Event::Controlled`].
    Control {
        /// The connection.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
        /// The command.
        control: Control,
    },
}

/// The files that an [`Effect::Wipe`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wipe {
    /// Persist the tables, and remove all present journal segments.
    Journal,
    /// Also rewrite the tables, and delete RDB files and corrupt files that were set aside.
    AllFiles,
}

/// The journal records of one turn, which survive a crash together or not at all.
#[derive(Debug)]
pub struct Frame {
    /// Ascending by one within a worker.
    pub ticket: u64,
    /// The entries and states, in order.
    pub records: Vec<Record>,
    /// Whether they must be on disk before the answer; otherwise within a second.
    pub sync: bool,
}

/// Table reads for a worker.
pub struct ReadAhead {
    pub ticket: u64,
    pub task: ReadTask,
}

pub enum ReadTask {
    /// Brings a range into the cache, which the worker is about to scan.
    Stretch {
        table: Box<dyn Table>,
        from: Vec<u8>,
        pairs: usize,
    },
    Fetches(Vec<Fetch>),
    Patch {
        read: PatchRead,
        table: Box<dyn Table>,
        wanted: Vec<KeyRange>,
    },
    /// The next step of a shard's comparison with this id.
    Digest {
        of: (ShardId, u64),
        table: Box<dyn Table>,
        digest: Digest,
        bytes: usize,
    },
    /// Answers a damaged eventual replica. `log` follows the table, and `seed` is that of places.
    Supply {
        read: PatchRead,
        table: Box<dyn Table>,
        log: Vec<Arc<Vec<u8>>>,
        seed: u64,
        request: Request,
        is_damaged: bool,
    },
    /// Answers the probe of an eventual replica that has `known`. May read the whole table.
    Holdings {
        read: PatchRead,
        table: Box<dyn Table>,
        entries: Journalled,
        known: VersionVector,
        may_be_intact: bool,
    },
}

/// A read of key ranges for a repair.
#[derive(Clone, Copy, Debug)]
pub struct PatchRead {
    pub shard: ShardId,
    /// The damaged replica, unless it is this one.
    pub peer: Option<NodeId>,
    pub attempt: u64,
}

/// The pairs of one repair attempt.
/// At the bound: the next attempt continues; if skipped keys alone exceed it, a snapshot follows.
const PATCH_BYTES_MAX: usize = 16 << 20;

/// A collection that one damaged eventual replica sends whole to another, which can read none of it.
/// At the bound: the receiver is replaced once a replica is intact.
const KEY_BYTES_MAX: usize = 96 << 20;

impl ReadAhead {
    /// Whether it only fills the block cache for a scan.
    pub fn is_for_scan(&self) -> bool {
        matches!(self.task, ReadTask::Stretch { .. })
    }

    /// Blocks on the disk, so call it on a background thread. Several may run at once.
    pub fn read(self) -> ReadAheadResult {
        let mut done = ReadAheadResult {
            ticket: self.ticket,
            stretch: Stretch::default(),
            fetched: Vec::new(),
            patch: None,
            digest: None,
            supply: None,
            holdings: None,
        };
        match self.task {
            // The actual read reports any error.
            ReadTask::Stretch { table, from, pairs } => {
                done.stretch = read_stretch(&*table, &from, pairs).unwrap_or_default();
            }
            ReadTask::Fetches(fetches) => {
                done.fetched = fetches.into_iter().map(Fetch::read).collect();
            }
            ReadTask::Patch { read, table, wanted } => {
                done.patch = Some(Box::new((read, Patch::read(&*table, wanted, PATCH_BYTES_MAX))));
            }
            ReadTask::Digest { of, table, digest, bytes } => {
                done.digest = Some(Box::new((of, digest.advance(&*table, bytes))));
            }
            ReadTask::Supply { read, table, log, seed, request, is_damaged } => {
                // An intact replica replaces the other one instead, which needs less memory.
                let key_bytes = if is_damaged { KEY_BYTES_MAX } else { 0 };
                let limits = SupplyLimits { bytes: PATCH_BYTES_MAX, key_bytes };
                let supply = Supply::read((&*table, &log), seed, &request, limits);
                done.supply = Some(Box::new((read, supply)));
            }
            ReadTask::Holdings { read, table, entries, known, may_be_intact } => {
                let holdings =
                    Holdings::read((&*table, &entries), &known, may_be_intact, PATCH_BYTES_MAX);
                done.holdings = Some(Box::new((read, holdings)));
            }
        }
        done
    }
}

impl std::fmt::Debug for ReadAhead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadAhead").field("ticket", &self.ticket).finish_non_exhaustive()
    }
}

/// The result of [`ReadTask::Digest`].
type Hashed = ((ShardId, u64), Result<Digest, TableError>);

/// The results of a [`ReadAhead`].
#[derive(Debug)]
pub struct ReadAheadResult {
    /// Identifies the request within its worker.
    pub ticket: u64,
    pub stretch: Stretch,
    pub fetched: Vec<Fetched>,
    pub patch: Option<Box<(PatchRead, Patch)>>,
    pub digest: Option<Box<Hashed>>,
    pub supply: Option<Box<(PatchRead, Supply)>>,
    pub holdings: Option<Box<(PatchRead, Holdings)>>,
}
