//! Messages between the workers of one node.

use crate::blocking::{Cancellation, WaitLimits};
use crate::calls::{CallCounts, SlowCommand};
use crate::ids::ReplyId;
use crate::ids::{ConnId, JobId, WorkerId};
use crate::marker::Marker;
use crate::peer::feed::Gap;
use crate::peer::feed::order::OrderMessage;
use crate::peer::message::{Body, Cancel};
use crate::peer::placement::{Order, Report};
use crate::peer::stale::Shown;
use crate::plan::Division;
use crate::redis_sync::SourceFacts;
use crate::replies;
use crate::request::{Args, InternalRequest, Origin};
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_cluster::ClusterMap;
use quorate_cluster::definitions::{Known, Version};
use quorate_cluster::known::MigrationEpoch;
use quorate_cluster::residency::Stage;
use quorate_cluster::stats::spikes::Spikes;
use quorate_cluster::stats::{Rates, Stats};
use quorate_cluster::status::PeerAbout;
use quorate_data::Keyspace;
use quorate_data::eventual::ReplicaId;
use quorate_data::watchers::Changes;
use quorate_resp::Proto;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A message from one worker to another.
#[derive(Debug)]
pub enum Message {
    /// Execute a command whose shards all belong to the receiver.
    Forward(Forwarded),
    /// The reply to a [`Message::Forward`].
    Reply {
        /// The client.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
        /// The reply in RESP.
        bytes: Vec<u8>,
    },
    /// Submit a request to one of the receiver's shards.
    Request(Box<Requested>),
    /// The same for a request that must keep the order of its connection.
    Ordered(Box<Requested>, Ordering),
    /// To a client's worker: this request has not executed, and must be routed again.
    Returned(Box<Returned>),
    /// What replies have shown of the receiver's shards; `None` if that is unknown.
    Shown(Option<Vec<Shown>>),
    /// A client of the sender has this staleness bound.
    BoundedReads(Millis),
    /// Drive a multi-shard command or transaction.
    Transaction(Box<TransactionRequest>),
    /// The reply to an internal request of the receiver.
    InternalRequest(Box<Answered>),
    /// Cancels an internal request of the sender.
    CancelInternal(CancelledRequest),
    /// Stops an internal request of the sender from waiting. It is still answered.
    Withdraw(Box<Withdrawal>),
    /// To a client's worker: a shard returned this request, because its keys now span several
    /// shards.
    Parted(Box<TransactionRequest>),
    /// To a client's worker: answer with [`Message::Replied`] once the client has this reply.
    AwaitsReply {
        /// The client.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
    },
    /// The client has that reply, or is gone.
    Replied {
        /// The client.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
    },
    /// A client's command has blocked on keys.
    Waits {
        /// The client.
        conn: ConnId,
        /// The reply id.
        reply_id: ReplyId,
    },
    /// A shard's part of the reply to a command over the whole keyspace.
    Part {
        /// The receiver's number for that command.
        gather: u64,
        /// The shard.
        shard: ShardId,
        /// The reply in RESP.
        reply: Vec<u8>,
    },
    /// The script or function with this hash uses undeclared keys.
    Reaches(u64),
    /// This eventual shard failed over to a replica that lacks writes which its clients have seen.
    SessionsLost(ShardId),
    /// This unreachable replica stalls a migration, and this node's replica of the shard is to retire it.
    Stalls(ShardId, ReplicaId),
    /// A part of a transaction was forwarded to an eventual shard.
    PartForwarded {
        /// The transaction's number at the worker that drives it.
        transaction: u64,
        /// The shard.
        shard: ShardId,
    },
    /// A client's request went to an eventual shard that its own worker may not have chosen.
    ShardUsed {
        /// The client.
        conn: ConnId,
        /// The shard.
        shard: ShardId,
    },
    /// The client has closed its sending side, so its requests stop waiting for a leader.
    Ended {
        /// The client.
        conn: ConnId,
    },
    /// A client has left during a blocking command.
    Departed {
        /// The client.
        conn: ConnId,
        /// From this time on, nothing is consumed for it.
        cutoff: Millis,
    },
    /// The client is gone: drop what it is blocked on.
    Gone {
        /// The client.
        conn: ConnId,
    },
    /// Requests a loan of some of the receiver's shards.
    Borrow {
        /// The sender's job that needs them.
        job: JobId,
        /// The shards.
        shards: Vec<ShardId>,
    },
    /// The shards that were asked for.
    Lend {
        /// The receiver's job that needs them.
        job: JobId,
        /// The shards.
        shards: Vec<LentShard>,
    },
    /// Returns borrowed shards, with all changes to them submitted to the journal.
    Return {
        /// The shards.
        shards: Vec<LentShard>,
    },
    /// A key that the receiver's job waits for has changed.
    Wake {
        /// The job.
        job: JobId,
    },
    /// Forget a watched key or waiting job at the shard's home.
    Release {
        /// The shard.
        shard: ShardId,
        /// The key.
        key: Vec<u8>,
        /// The waiting job; `None` for a watch.
        job: Option<JobId>,
    },
    /// The sender's subscriptions changed.
    Registered(Registration),
    /// This node has sent a message that no client here subscribes to.
    Unwanted(NodeId),
    /// A message for the receiver's subscribers.
    Publish {
        /// Whether the channel is a sharded one.
        sharded: bool,
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        payload: Vec<u8>,
        /// Which subscribers get it.
        audience: Audience,
        /// The log entries that must commit first. A [`Message::Committed`] follows for each.
        after: Vec<(ShardId, Index)>,
    },
    /// A standalone shard has committed this entry.
    Committed(ShardId, Index),
    /// The bytes of memory that the sender's data uses; see `node-replica/src/maintenance/budget.rs`.
    DataMemory(u64),
    /// Whether writes must wait for the sender's flushes.
    FlushesBehind(bool),
    /// `MEMORY PURGE`.
    Defragment,
    /// Reads have ended in a shard that the receiver had borrowed.
    Fetched(ShardId),
    /// Asks to be told when the forwarded commands of this client have executed.
    Barrier(ConnId),
    /// The answer to [`Message::Barrier`].
    BarrierPassed(ConnId),
    /// Another node's inquiry, which every worker answers.
    Inquiry(NodeId, Box<crate::peer::inquiry::InquiryMessage>),
    /// Reports to the meta group's home worker that databases are paused for a swap.
    SwapReady(SwapReady),
    /// See `node-session/src/databases/swap.rs`.
    SwapDrained {
        /// The last swap from before which the sender has no command left.
        own: u64,
        /// The last one for which it knows that of all workers.
        all: u64,
    },
    /// See `node-control/src/rollout.rs`.
    AwaitVersion(Asker),
    /// To the meta group's home: the sender has replayed its logs. See `node-session/src/users/fetch.rs`.
    Started,
    /// From the meta group's home: clients need no longer wait for the users.
    UsersFetched,
    /// For a worker whose clients track keys.
    UnnamedReads(UnnamedReads),
    /// The sender's recent figures for `INFO`.
    Figures(std::sync::Arc<InfoNumbers>),
    /// The sizes of the shards that one worker leads in spaces with a size limit.
    Sizes {
        /// The reporting node; 0 for this one.
        node: NodeId,
        /// The reporting worker.
        worker: WorkerId,
        /// Their sizes.
        report: ShardSizes,
    },
    /// A MONITOR line for a client of the receiver.
    Monitored {
        /// The client.
        conn: ConnId,
        /// The line in RESP.
        line: Arc<[u8]>,
    },
    /// A command of the receiver's client was slow.
    Slow {
        /// The client.
        conn: ConnId,
        /// The slow log entry.
        command: Box<SlowCommand>,
    },
    /// An archiver has issued a marker; see `node-replica/src/archive.rs`.
    Marker(Marker),
    /// The sender's part of the node's statement for the residency ledger.
    StatementPart(Box<StatementPart>),
    /// A newer cluster map.
    Map(Arc<ClusterMap>),
    /// The sender has done its part of a residency rule's stage.
    StageDone {
        /// The stage.
        stage: Stage,
        /// The map version at which it began.
        round: u64,
    },
    /// The route of one of the sender's shards.
    Route {
        /// The shard.
        shard: ShardId,
        /// Its leader and replicas.
        route: Route,
    },
    /// A peer's description of itself.
    About {
        /// The peer.
        node: NodeId,
        /// The description.
        about: PeerAbout,
    },
    /// Newer function libraries, users and settings.
    Functions(Known),
    /// Those that the sender's replica has stored.
    StoredFunctions(Known),
    /// The sender accepts its clients' writes under the authority of this number from now on.
    Authority(u64),
    /// The status of the Redis server that the cluster follows through this node.
    Source(NodeId, Box<SourceFacts>),
    /// Changes in the sender's shards, for client-side caching.
    Changed(Changes),
    /// An invalidation for the redirect target of a tracking client.
    Invalidated {
        /// The redirect target.
        to: ConnId,
        /// The tracking client and its worker.
        of: (WorkerId, ConnId),
        /// The invalidated keys.
        what: Forget,
    },
    /// This client's redirect target has disconnected.
    RedirectGone(ConnId),
    /// A worker of another node subscribes to invalidations, or unsubscribes with ticket 0.
    Track {
        /// Its node.
        from: NodeId,
        /// The worker.
        worker: WorkerId,
        /// Identifies the confirmation.
        ticket: u64,
    },
    /// The meta group's new leader.
    MetaLeader(Option<NodeId>),
    /// A shard's report for the meta group's leader.
    Report(Box<Report>),
    /// The planner's order for one of the receiver's shards.
    Order(Order),
    /// A question that is broadcast to all workers.
    Ask {
        /// The sender's job.
        job: JobId,
        /// The question.
        question: Question,
    },
    /// The answer to [`Message::Ask`].
    Answer {
        /// The receiver's job.
        job: JobId,
        /// The answer.
        answer: Answer,
    },
    /// Those who have subscribed by this time may have missed something.
    Gap(Gap, Millis),
    FeedOrder(OrderMessage),
    /// An invalidation from another node, for the worker that has this client.
    Redirected(ConnId, Forget),
}

/// What one worker contributes to a statement.
#[derive(Debug)]
pub struct StatementPart {
    /// The hash of the request that the worker has seen.
    pub request: String,
    /// The strict spaces of which it has a replica.
    pub hosts: Vec<quorate_base::SpaceId>,
    /// The messages that its links have blocked.
    pub blocked: u64,
}

impl Message {
    /// Whether the message is valid only in a cluster.
    pub fn is_for_clusters(&self) -> bool {
        matches!(
            self,
            Self::Request(_)
                | Self::Ordered(..)
                | Self::Shown(_)
                | Self::FeedOrder(_)
                | Self::BoundedReads(_)
                | Self::Reaches(_)
                | Self::Inquiry(..)
                | Self::SessionsLost(_)
                | Self::PartForwarded { .. }
                | Self::ShardUsed { .. }
                | Self::Ended { .. }
                | Self::Transaction(_)
                | Self::InternalRequest(_)
                | Self::StatementPart(_)
                | Self::Map(_)
                | Self::StageDone { .. }
                | Self::Route { .. }
                | Self::Track { .. }
                | Self::About { .. }
                | Self::MetaLeader(_)
                | Self::Report(_)
                | Self::Order(_)
                | Self::Source(..)
        )
    }
}

/// How an ordered request relates to its connection and its shard.
#[derive(Clone, Copy, Debug)]
pub struct Ordering {
    /// The connection has no earlier request in flight.
    pub is_first: bool,
    /// The shard has none of its keys, so the request can succeed without that shard.
    pub is_guest: bool,
}

/// A client's request that never executes where it was sent.
#[derive(Debug)]
pub struct Returned {
    pub origin: Origin,
    pub proto: Proto,
    pub body: Body,
    /// The shard's answer, which may say where to send it.
    pub answer: Vec<u8>,
}

/// A worker that awaits confirmation of a version of the definitions.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    pub node: NodeId,
    pub worker: WorkerId,
    pub version: Version,
}

/// A worker has paused the databases of the pending swaps; see `node-session/src/databases/swap.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwapReady {
    /// The id of the last of these swaps.
    pub through: u64,
    pub worker: WorkerId,
    /// How many workers its node has.
    pub workers: WorkerId,
    /// The nodes that it has a link to.
    pub linked: Vec<NodeId>,
}

/// Keys that a script has read without naming them; see `node-session/src/notify/tracking.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnnamedReads {
    pub keys: Vec<Vec<u8>>,
    /// The script ran on a read set, so a change of a key may have been reported before this.
    pub may_be_stale: bool,
}

/// A command executed by another worker than its client's.
#[derive(Debug)]
pub struct Forwarded {
    /// The client.
    pub conn: ConnId,
    /// The reply id.
    pub reply_id: ReplyId,
    /// The command.
    pub args: Args,
    /// The protocol version of the reply.
    pub proto: Proto,
    /// The user of a blocking command, whose rights may change while it waits.
    pub user: Option<Box<[u8]>>,
    /// The number of the database that the client of a blocking command has selected.
    pub database: Option<u8>,
}

/// A request for the replicas of a shard.
#[derive(Debug)]
pub struct Requested {
    pub shard: ShardId,
    pub origin: Origin,
    /// The protocol version of the reply.
    pub proto: Proto,
    pub body: Body,
}

/// The answer to a [`Requested`] that no client waits for.
#[derive(Debug)]
pub struct Answered {
    pub internal: InternalRequest,
    /// In RESP or an internal format.
    pub reply: Vec<u8>,
}

/// A cancelled internal request.
#[derive(Debug)]
pub struct CancelledRequest {
    pub shard: ShardId,
    pub internal: InternalRequest,
}

/// An internal request that must stop waiting.
#[derive(Debug)]
pub struct Withdrawal {
    pub shard: ShardId,
    pub origin: Origin,
    pub cancellation: Cancellation,
}

/// A shard on its way between workers.
pub struct LentShard {
    /// Its log and the worker's state for it, whose type only the node knows.
    pub shard: Box<dyn Any + Send>,
    pub keyspace: Box<Keyspace>,
}

impl std::fmt::Debug for LentShard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "shard {}", self.keyspace.shard())
    }
}

/// A query or command that is broadcast to all workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Counters for these sections of INFO.
    Info(Vec<Vec<u8>>),
    /// The lines of CLIENT LIST.
    ClientList(ClientFilter),
    /// CLIENT KILL; true means the old form, which names one address.
    ClientKill(ClientFilter, bool),
    /// Begins a CLIENT UNBLOCK.
    Unblock {
        client: ConnId,
        id: UnblockId,
        how: Cancel,
        /// Its transaction goes on without waiting for it.
        is_in_transaction: bool,
    },
    /// Whether that has ended the client's command.
    Unblocked(ConnId, UnblockId),
    /// Ends a client's blocked command, so that its worker restarts it.
    Restart(ConnId),
    /// Begins or ends a pause. The answer counts the workers whose earlier writes have not ended.
    Pause(PauseOrder),
    /// Holds all writes until the node has stopped, once those under way have ended.
    HoldWrites,
    /// CONFIG SET of names and values that were found valid.
    ConfigSet(Vec<(String, String)>),
    /// CONFIG RESETSTAT.
    ResetStats,
    /// CLIENT TRACKING: a worker has tracking clients or, without options, no longer has any.
    Track {
        /// The worker.
        worker: WorkerId,
        /// The requesting client.
        client: ConnId,
        /// Its options.
        options: Option<TrackingOptions>,
    },
    /// MONITOR of a client.
    Monitor {
        /// Its worker.
        worker: WorkerId,
        /// The client.
        conn: ConnId,
        /// True to start, false to stop.
        on: bool,
    },
    /// LATENCY HISTOGRAM of these commands, or of all.
    Latency(Vec<Vec<u8>>),
    /// LATENCY LATEST and the like.
    Spikes(SpikeView),
    /// LATENCY RESET of these events, or of all.
    ForgetSpikes(Vec<Vec<u8>>),
    /// SLOWLOG GET of this many entries.
    SlowLog(usize),
    /// SLOWLOG LEN.
    SlowLogLen,
    /// SLOWLOG RESET.
    ForgetSlow,
    /// ACL LOG of this many entries.
    Denials(usize),
    /// ACL LOG RESET.
    ForgetDenials,
    /// QUORATE SHARDS.
    Replicas,
    /// QUORATE RECOVER LIST.
    Recovery,
    /// QUORATE RECOVER of a shard; true recreates it empty.
    Recover(ShardId, bool),
    /// QUORATE STATUS.
    Status,
    /// MEMORY STATS, or MEMORY DOCTOR.
    Memory {
        /// True for MEMORY DOCTOR.
        doctor: bool,
    },
    /// SCRIPT LOAD of a script that was found valid.
    LoadScript(Vec<u8>),
    /// `SCRIPT LOAD`: other scripts do not evict this one.
    KeepScript(Vec<u8>),
    /// SCRIPT FLUSH.
    FlushScripts,
    /// Installs these definitions. The client gets `reply` once all workers have them.
    Functions {
        /// The definitions.
        known: Known,
        /// In RESP.
        reply: Vec<u8>,
    },
    /// Applies the newer of these settings, each a name, a timestamp and a value.
    Share(Vec<(String, u64, String)>),
    /// Gives this node the last rank as Sentinel master.
    StepDown,
    /// Marks this client as the `REDIRECT` target of another node's client.
    RedirectTarget(ConnId),
    /// That node's client, which was such a target, has left.
    RedirectTargetLeft(NodeId, ConnId),
    /// Takes the counts of the commands of this node's clients.
    CallsOf(NodeId),
    /// Clients at these addresses have read the slot map, at that node if it is known.
    MapReaders(Vec<Vec<u8>>, Option<NodeId>),
}

impl Question {
    /// Whether answering changes a worker's state.
    pub fn changes(&self) -> bool {
        !matches!(
            self,
            Self::Info(_)
                | Self::ClientList(_)
                | Self::Unblocked(..)
                | Self::Latency(_)
                | Self::SlowLog(_)
                | Self::SlowLogLen
                | Self::Spikes(_)
                | Self::Denials(_)
                | Self::Replicas
                | Self::Recovery
                | Self::Status
                | Self::Memory { .. }
        )
    }
}

/// Identifies a `CLIENT UNBLOCK` by its node and worker, and that worker's count of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnblockId(pub NodeId, pub WorkerId, pub u64);

/// A `CLIENT PAUSE` or `CLIENT UNPAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PauseOrder {
    /// Higher than that of every order that its node knew.
    pub stamp: u64,
    /// How long the pause lasts from now on; `None` ends it.
    pub ms: Option<Millis>,
    /// All commands wait, not only those that may write.
    pub all: bool,
}

/// The options of CLIENT TRACKING ON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// The connection that receives the invalidations instead; 0 for none.
    pub redirect: ConnId,
    /// Selects the tracked keys.
    pub mode: TrackingMode,
    /// The tracked prefixes in broadcast mode.
    pub prefixes: Vec<Vec<u8>>,
    /// Suppresses invalidations for the client's own writes.
    pub no_loop: bool,
}

/// The keys for which a connection receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// All keys that it has read.
    #[default]
    All,
    /// Keys read after `CLIENT CACHING YES`.
    OptIn,
    /// All keys read, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys, read or not.
    Broadcast,
}

/// An invalidation of a client's cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forget {
    /// The values of these keys.
    Keys(Vec<Vec<u8>>),
    /// All values.
    All,
}

/// Which of a channel's subscribers get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Audience {
    /// Those who have subscribed after this time are disconnected instead, unless it `was_skipped`.
    pub subscribed_by: Millis,
    /// Its sender had filtered it out before learning of a subscription.
    pub was_skipped: bool,
    /// It is a keyspace event that cluster clients get from another node.
    pub skips_cluster_port: bool,
}

impl Audience {
    /// Every subscriber.
    pub const ALL: Self =
        Self { subscribed_by: Millis::MAX, was_skipped: false, skips_cluster_port: false };
}

/// The filter of CLIENT LIST and CLIENT KILL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// A client must meet all of them.
    pub conditions: Vec<ClientCondition>,
    /// Excludes the requesting client.
    pub skip_asker: bool,
}

/// One option of a [`ClientFilter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCondition {
    pub attribute: ClientAttribute,
    pub is_negated: bool,
    /// Any of them may match.
    pub values: Vec<Vec<u8>>,
}

/// What clients can be filtered by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAttribute {
    Id,
    Type,
    Address,
    LocalAddress,
    Ip,
    User,
    Name,
    LibraryName,
    LibraryVersion,
    Age,
    Idle,
    Database,
    Flags,
    Capabilities,
}

impl ClientAttribute {
    const NAMES: [(&str, Self); 14] = [
        ("id", Self::Id),
        ("type", Self::Type),
        ("addr", Self::Address),
        ("laddr", Self::LocalAddress),
        ("ip", Self::Ip),
        ("user", Self::User),
        ("name", Self::Name),
        ("lib-name", Self::LibraryName),
        ("lib-ver", Self::LibraryVersion),
        ("maxage", Self::Age),
        ("idle", Self::Idle),
        ("db", Self::Database),
        ("flags", Self::Flags),
        ("capa", Self::Capabilities),
    ];

    /// Looks up the name of an option, in lower case.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::NAMES.iter().find(|it| it.0.as_bytes() == name).map(|it| it.1)
    }

    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|it| it.1 == self).expect("each has a name").0
    }
}

impl ClientFilter {
    /// Matches the clients with one of these values.
    pub fn by(attribute: ClientAttribute, values: &[&[u8]]) -> Self {
        let values = values.iter().map(|it| it.to_vec()).collect();
        Self {
            conditions: vec![ClientCondition { attribute, is_negated: false, values }],
            skip_asker: false,
        }
    }

    /// Whether it can match one client at most.
    pub fn is_unique(&self) -> bool {
        self.conditions
            .iter()
            .any(|it| it.attribute == ClientAttribute::Id && !it.is_negated && it.values.len() == 1)
    }
}

/// A worker's answer to a [`Question`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To `Memory`.
    Stats(Box<Stats>),
    /// To `Info`.
    Info(Box<InfoNumbers>),
    /// To `Latency`.
    Calls(Box<CallCounts>),
    /// To `Spikes`; or to `ForgetSpikes`, with the removed spikes.
    Spikes(Spikes),
    /// To `SlowLog`.
    Slow(Vec<SlowCommand>),
    /// To `Denials`.
    Denials(Vec<Denial>),
    /// To `ClientList`, `Replicas`, `Recovery` and `Recover`: lines by the id of the client or
    /// shard.
    Lines(Vec<(u64, String)>),
    /// To `Status`.
    Status(Box<quorate_cluster::status::WorkerStatus>),
    /// To `Status`, `Info` and `Memory`, from the runtime.
    RuntimeFacts(Box<quorate_cluster::status::RuntimeFacts>),
    /// How many were affected.
    Count(u64),
}

/// A view of the recorded latency spikes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpikeView {
    /// The latest spike of each event.
    Latest,
    /// All spikes of this event.
    History(Vec<u8>),
    /// An analysis, for LATENCY DOCTOR.
    Judged,
}

/// The numbers of one worker, or of all, that INFO shows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InfoNumbers {
    /// Counters.
    pub stats: Stats,
    /// Recent rates.
    pub rates: Rates,
    /// Commands and errors.
    pub calls: CallCounts,
}

/// An ACL LOG entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The number of occurrences.
    pub count: u64,
    /// `auth`, `command`, `key` or `channel`.
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The denied command, key or channel.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// The client, as in CLIENT LIST.
    pub client: String,
    /// Unique in the node.
    pub id: u64,
    /// The wall-clock time of the first denial; `updated` is that of the last.
    pub created: Millis,
    pub updated: Millis,
}

/// The nodes that lead and host a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    pub leader: Option<NodeId>,
    /// Empty if every node has a replica.
    pub replicas: Vec<NodeId>,
    /// The replicas that vote.
    pub voters: Vec<NodeId>,
}

/// A transaction for the worker that drives it: the coordinator shard's home.
#[derive(Debug)]
pub struct TransactionRequest {
    pub origin: Origin,
    pub proto: Proto,
    pub division: Division,
    /// The deadline for starting further steps.
    pub until: Millis,
    /// Set for a blocking command, and for the transaction that pops on its behalf.
    pub limits: Option<WaitLimits>,
    /// The reply with which it ends instead of starting another attempt.
    pub interruption: Option<Vec<u8>>,
}

impl TransactionRequest {
    /// Updates the limits of a blocking command.
    pub fn limit(&mut self, update: impl FnOnce(&mut WaitLimits)) {
        if let Some(limits) = &mut self.limits {
            update(limits);
        }
    }

    pub fn has_blocked(&self) -> bool {
        self.limits.is_some_and(|limits| limits.has_blocked())
    }

    /// Whether it may wait for an element or a lock.
    pub fn may_wait(&self, now: Millis) -> bool {
        self.limits.is_none_or(|limits| limits.may_wait(now))
    }

    /// Whether this is a blocking command that must not commit, even if it holds its locks.
    pub fn is_cancelled(&self, now: Millis) -> bool {
        self.limits.is_some_and(|limits| limits.is_cut_off(now) || self.interruption.is_some())
    }

    /// Returns the reply when no further attempt may begin; `why` if no limit or interruption applies.
    pub fn late_reply(&self, now: Millis, why: &str) -> Vec<u8> {
        if self.interruption.is_some() || self.limits.is_some_and(|limits| limits.is_over(now)) {
            self.unexecuted_reply()
        } else {
            replies::error(why)
        }
    }

    /// Returns the reply after an interruption, a timeout or the client's departure.
    pub fn unexecuted_reply(&self) -> Vec<u8> {
        match (self.origin, &self.interruption) {
            // To the command that it pops for, nil would mean a conflict.
            (Origin::InternalRequest { .. }, _) => replies::error(replies::UNBLOCKED),
            (_, Some(reply)) => reply.clone(),
            (_, None) => replies::nil(self.proto),
        }
    }

    /// Whether this is a batch of scripts.
    pub fn is_shared(&self) -> bool {
        self.division.whole.as_ref().is_some_and(|whole| !whole.members.is_empty())
    }
}

impl TransactionRequest {
    pub fn new(origin: Origin, proto: Proto, division: Division, until: Millis) -> Self {
        Self { origin, proto, division, until, limits: None, interruption: None }
    }
}

/// A worker's subscribers to one channel or pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The kind of subscription.
    pub kind: Kind,
    /// The channel or pattern.
    pub name: Vec<u8>,
    /// How many subscribers the worker now has.
    pub subscribers: u32,
    /// The internal database of the client that has subscribed or left.
    pub database: u8,
}

/// A kind of pub/sub subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A channel by name.
    Channel = 0,
    /// All channels that match a pattern.
    Pattern = 1,
    /// A sharded channel by name.
    Sharded = 2,
}

/// Bytes by shard, and when they were measured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardSizes {
    pub epoch: MigrationEpoch,
    /// Ascending by shard.
    pub bytes: Vec<(ShardId, u64)>,
}

/// Subscriber counts by channel or pattern.
pub type SubscriberCounts = BTreeMap<Vec<u8>, u64>;

/// A query for subscriber counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriberQuery {
    pub kind: Kind,
    /// If true, `names` are literal. Otherwise it holds one pattern.
    pub exact: bool,
    pub names: Vec<Vec<u8>>,
}
