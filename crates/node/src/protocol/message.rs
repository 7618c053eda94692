//! What the workers of one node tell each other.

use crate::cluster::ClusterMap;
use crate::cluster::definitions::{Known, Version};
use crate::protocol::ids::{ConnId, JobId, WorkerId};
use crate::protocol::marker::Moment;
use crate::protocol::peer::message::Body;
use crate::protocol::peer::placement::{Order, Report};
use crate::protocol::plan::Division;
use crate::protocol::redis_sync::SourceFacts;
use crate::protocol::request::{Args, InternalRequest, Origin};
use crate::shards::shard::Shard;
use crate::stats::calls::{CallCounts, SlowCommand};
use crate::stats::spikes::Spikes;
use crate::stats::{Rates, Stats};
use crate::status::PeerAbout;
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId, SpaceId};
use quorate_data::Keyspace;
use quorate_data::watchers::Changes;
use quorate_resp::Proto;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A message from one worker to another.
#[derive(Debug)]
pub enum Message {
    /// Execute a command all of whose shards are at home with the receiver.
    Forward(Forwarded),
    /// The reply to a [`Message::Forward`].
    Reply {
        /// Whose command it was.
        conn: ConnId,
        /// The place of the reply among the client's replies.
        slot: u64,
        /// The reply in RESP.
        bytes: Vec<u8>,
    },
    /// Ask the replicas of a shard at home with the receiver.
    Request(Box<Requested>),
    /// See a command or transaction over several shards through.
    Transaction(Box<TransactionRequest>),
    /// The answer to something that the receiver has asked of a shard at home with the sender.
    InternalRequest(Box<Answered>),
    /// The sender does not need the answer any more to something that it has asked.
    NeverMind(Unneeded),
    /// To a client's worker: a shard has given this back, whose keys lie together no more.
    Parted(Box<TransactionRequest>),
    /// To a client's worker: answer with [`Message::Replied`] once the client has this reply.
    AwaitsReply {
        /// Whose reply it is.
        conn: ConnId,
        /// Its place among the client's replies.
        slot: u64,
    },
    /// The client has that reply, or is gone.
    Replied {
        /// Whose reply it is.
        conn: ConnId,
        /// Its place among the client's replies.
        slot: u64,
    },
    /// The command of a client waits for keys to change.
    Waits {
        /// Whose command it is.
        conn: ConnId,
        /// The place of the reply among the client's replies.
        slot: u64,
    },
    /// A shard's part of the reply to a command over the whole keyspace.
    Part {
        /// The receiver's number for that command.
        gather: u64,
        /// Whose part.
        shard: ShardId,
        /// The reply in RESP.
        reply: Vec<u8>,
    },
    /// The script or function with this hash uses keys that it does not name.
    Reaches(u64),
    /// Clients that have used this eventual shard have seen more than the copy has that serves it from now
    /// on.
    SessionsLost(ShardId),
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
    /// The client will say nothing more: what of it waits for a leader does not any longer.
    Ended {
        /// Who.
        conn: ConnId,
    },
    /// The client is gone: drop what it is blocked on.
    Gone {
        /// Who left.
        conn: ConnId,
    },
    /// Lend me these shards, all at home with the receiver.
    Borrow {
        /// The sender's job that needs them.
        job: JobId,
        /// Which shards.
        shards: Vec<ShardId>,
    },
    /// The shards that were asked for.
    Lend {
        /// The receiver's job that needs them.
        job: JobId,
        /// The shards.
        shards: Vec<Travelling>,
    },
    /// The shards that were lent, with everything done to them durable.
    Return {
        /// The shards.
        shards: Vec<Travelling>,
    },
    /// A key that the receiver's job waits for has changed.
    Wake {
        /// Which job.
        job: JobId,
    },
    /// Forget a watched key or waiting job at the shard's home.
    Release {
        /// Which shard.
        shard: ShardId,
        /// Which key.
        key: Vec<u8>,
        /// The waiting job; `None` for a watch.
        job: Option<JobId>,
    },
    /// The sender's subscriptions changed.
    Registered(Registration),
    /// A message for the receiver's subscribers.
    Publish {
        /// Whether the channel is a sharded one.
        sharded: bool,
        /// Where to.
        channel: Vec<u8>,
        /// What.
        payload: Vec<u8>,
        /// It tells of a key that another node leads.
        foreign: bool,
    },
    /// The sender's clients make it remember this many bytes; see `clients/memory.rs`.
    ClientMemory(usize),
    /// For the home of the meta shard.
    SwapReady(SwapReady),
    /// See `clients/swap.rs`.
    SwapDrained {
        /// The last swap from before which the sender has no command left.
        own: u64,
        /// The last one for which it knows that of all workers.
        all: u64,
    },
    /// See `cluster/rollout.rs`.
    AwaitVersion(Asker),
    /// For a worker whose clients track keys.
    UnnamedReads(UnnamedReads),
    /// The sender's clients have not taken so many bytes of their replies.
    Unread(usize),
    /// What the shards have of spaces with a size that this worker leads.
    Sizes {
        /// Of which node; 0 for this one.
        node: NodeId,
        /// Whose.
        worker: WorkerId,
        /// Their sizes.
        report: SizeReport,
    },
    /// A command that a client of the receiver is shown.
    Monitored {
        /// Who.
        conn: ConnId,
        /// What, in RESP.
        line: Arc<[u8]>,
    },
    /// A command of the receiver's client took long.
    Slow {
        /// Whose.
        conn: ConnId,
        /// What, and how long.
        command: Box<SlowCommand>,
    },
    /// An archiver has begun a moment; see `archive.rs`.
    Moment(Moment),
    /// A newer cluster map.
    Map(Arc<ClusterMap>),
    /// Where the replicas of a shard at home with the sender are.
    Route {
        /// Which shard.
        shard: ShardId,
        /// Where.
        route: Route,
    },
    /// What another node tells of itself.
    About {
        /// Which node.
        node: NodeId,
        /// What.
        about: PeerAbout,
    },
    /// Newer libraries of functions.
    Functions(Known),
    /// How it stands with the server that the cluster follows by this node.
    Source(NodeId, Box<SourceFacts>),
    /// What has changed at the sender's shards, for clients that keep values.
    Changed(Changes),
    /// What another connection is to forget, for the one that it has named.
    Invalidated {
        /// The one that is told.
        to: ConnId,
        /// The other, with its worker.
        of: (WorkerId, ConnId),
        /// What.
        what: Forget,
    },
    /// Who listens to keyspace events at a worker.
    Listening {
        /// Its node.
        from: NodeId,
        /// Which worker.
        worker: WorkerId,
        /// Who.
        listening: Listening,
    },
    /// The connection is no more that this one has named.
    RedirectGone(ConnId),
    /// A worker of another node wants to be told of changes; without a ticket: not any more.
    Track {
        /// Its node.
        from: NodeId,
        /// Which worker.
        worker: WorkerId,
        /// What the confirmation names.
        ticket: u64,
    },
    /// Who leads the meta group now.
    MetaLeader(Option<NodeId>),
    /// How a shard of the sender is, for the leader of the meta group.
    Report(Box<Report>),
    /// What that leader wants done with a shard of the receiver.
    Order(Order),
    /// Every worker is asked something.
    Ask {
        /// The sender's job.
        job: JobId,
        /// What.
        question: Question,
    },
    /// The answer to [`Message::Ask`].
    Answer {
        /// The receiver's job.
        job: JobId,
        /// What.
        answer: Answer,
    },
}

impl Message {
    /// Whether only a worker of a cluster can make sense of it.
    pub(crate) fn is_for_clusters(&self) -> bool {
        matches!(
            self,
            Self::Request(_)
                | Self::Reaches(_)
                | Self::SessionsLost(_)
                | Self::PartForwarded { .. }
                | Self::ShardUsed { .. }
                | Self::Ended { .. }
                | Self::Transaction(_)
                | Self::InternalRequest(_)
                | Self::Map(_)
                | Self::Route { .. }
                | Self::Track { .. }
                | Self::Listening { .. }
                | Self::About { .. }
                | Self::MetaLeader(_)
                | Self::Report(_)
                | Self::Order(_)
                | Self::Source(..)
        )
    }
}

/// A worker that wants to be told when a version of the definitions is known.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    pub(crate) node: NodeId,
    pub(crate) worker: WorkerId,
    pub(crate) version: Version,
}

/// A worker has paused the databases of the pending swaps; see `clients/swap.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwapReady {
    /// The id of the last of these swaps.
    pub(crate) through: u64,
    pub(crate) worker: WorkerId,
    /// How many workers its node has.
    pub(crate) workers: WorkerId,
    /// The nodes that it has a link to.
    pub(crate) linked: Vec<NodeId>,
}

/// Keys that a script has read without naming them; see `notify/tracking.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnnamedReads {
    pub(crate) keys: Vec<Vec<u8>>,
    /// The script ran on a read set, so a change of a key may have been reported before this.
    pub(crate) may_be_stale: bool,
}

/// A command executed by another worker than its client's.
#[derive(Debug)]
pub struct Forwarded {
    /// Whose command it is.
    pub conn: ConnId,
    /// The place of the reply among the client's replies.
    pub slot: u64,
    /// The command.
    pub args: Args,
    /// The protocol version of the reply.
    pub proto: Proto,
}

/// A request for the replicas of a shard.
#[derive(Debug)]
pub struct Requested {
    pub(crate) shard: ShardId,
    /// Who gets the reply.
    pub(crate) origin: Origin,
    /// The protocol version of the reply.
    pub(crate) proto: Proto,
    pub(crate) body: Body,
}

/// The answer to a [`Requested`] that no client waits for.
#[derive(Debug)]
pub struct Answered {
    pub(crate) internal: InternalRequest,
    /// In RESP, or as only nodes understand it.
    pub(crate) reply: Vec<u8>,
}

/// A task to a shard, whose answer nobody needs any more.
#[derive(Debug)]
pub struct Unneeded {
    pub(crate) shard: ShardId,
    pub(crate) internal: InternalRequest,
}

/// A shard on its way between workers.
pub struct Travelling {
    pub(crate) shard: Box<Shard>,
    pub(crate) keyspace: Box<Keyspace>,
}

impl std::fmt::Debug for Travelling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.shard.fmt(f)
    }
}

/// Something that every worker answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Counters for these sections of INFO.
    Info(Vec<Vec<u8>>),
    /// The lines of CLIENT LIST.
    ClientList(ClientFilter),
    /// CLIENT KILL; true means the old form, which names one address.
    ClientKill(ClientFilter, bool),
    /// CLIENT UNBLOCK of a client; true means with an error.
    Unblock(ConnId, bool),
    /// CLIENT PAUSE for so many milliseconds; true means all commands.
    Pause(Millis, bool),
    /// CLIENT UNPAUSE.
    Unpause,
    /// CONFIG SET of names and values that were found valid.
    ConfigSet(Vec<(String, String)>),
    /// CONFIG RESETSTAT.
    ResetStats,
    /// CLIENT TRACKING: this worker has clients that keep values; without options: no more.
    Track {
        /// Whose clients.
        worker: WorkerId,
        /// The one that asks.
        client: ConnId,
        /// What the client asks for.
        options: Option<TrackingOptions>,
    },
    /// MONITOR of a client.
    Monitor {
        /// Its worker.
        worker: WorkerId,
        /// Who.
        conn: ConnId,
        /// It begins; else it ends.
        on: bool,
    },
    /// LATENCY HISTOGRAM of these commands, or of all.
    Latency(Vec<Vec<u8>>),
    /// LATENCY LATEST and the like.
    Spikes(SpikeView),
    /// LATENCY RESET of these events, or of all.
    ForgetSpikes(Vec<Vec<u8>>),
    /// SLOWLOG GET of so many entries.
    SlowLog(usize),
    /// SLOWLOG LEN.
    SlowLogLen,
    /// SLOWLOG RESET.
    ForgetSlow,
    /// ACL LOG of so many entries.
    Denials(usize),
    /// ACL LOG RESET.
    ForgetDenials,
    /// QUORATE SHARDS.
    Replicas,
    /// QUORATE RECOVER LIST.
    Recovery,
    /// QUORATE RECOVER of a shard; true means that it begins anew.
    Recover(ShardId, bool),
    /// QUORATE STATUS.
    Status,
    /// MEMORY STATS, or MEMORY DOCTOR.
    Memory {
        /// The latter.
        doctor: bool,
    },
    /// SCRIPT LOAD of a script that was found valid.
    LoadScript(Vec<u8>),
    /// SCRIPT FLUSH.
    FlushScripts,
    /// To go on with these libraries of functions; a client waits for `reply` until all do.
    Functions {
        /// The libraries.
        known: Known,
        /// In RESP.
        reply: Vec<u8>,
    },
}

impl Question {
    /// True if a worker that answers it changes.
    pub(crate) fn changes(&self) -> bool {
        !matches!(
            self,
            Self::Info(_)
                | Self::ClientList(_)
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

/// The clients of a worker that listen to keyspace events, by the addresses that they come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listening {
    /// What they are subscribed to, and how many of them.
    pub subscriptions: BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, u32>>,
    /// Addresses from which somebody has asked for the cluster's map.
    pub readers: BTreeSet<Vec<u8>>,
}

/// What CLIENT TRACKING ON was given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// The connection that is told instead; 0: none.
    pub redirect: ConnId,
    /// Which keys it is about.
    pub mode: TrackingMode,
    /// Those with these prefixes, if it is told of all.
    pub prefixes: Vec<Vec<u8>>,
    /// What it changes itself it need not be told.
    pub no_loop: bool,
}

/// Which keys a connection is told of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// Those that it has read.
    #[default]
    All,
    /// Those that it has read behind `CLIENT CACHING YES`.
    OptIn,
    /// Those that it has read, but not behind `CLIENT CACHING NO`.
    OptOut,
    /// All.
    Broadcast,
}

/// What a client is to forget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forget {
    /// The values of these keys.
    Keys(Vec<Vec<u8>>),
    /// All values.
    All,
}

/// Which clients CLIENT LIST and CLIENT KILL mean: those for which everything given holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// One of these ids.
    pub ids: Option<Vec<ConnId>>,
    /// Subscribers (true) or all others; `Some(None)` is a type that no client here has.
    pub subscriber: Option<Option<bool>>,
    /// The client's address.
    pub peer: Option<Vec<u8>>,
    /// The address it connected to.
    pub local: Option<Vec<u8>>,
    /// Who it is.
    pub user: Option<Vec<u8>>,
    /// Not the client that asks.
    pub skip_asker: bool,
}

/// What a worker answers to a [`Question`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To `Memory`.
    Stats(Box<Stats>),
    /// To `Info`.
    Info(Box<InfoNumbers>),
    /// To `Latency`.
    Calls(Box<CallCounts>),
    /// To `Spikes`, and to `ForgetSpikes`: what was forgotten.
    Spikes(Spikes),
    /// To `SlowLog`.
    Slow(Vec<SlowCommand>),
    /// To `Denials`.
    Denials(Vec<Denial>),
    /// To `ClientList`, `Replicas`, `Recovery` and `Recover`: lines by the id of the client or
    /// shard.
    Lines(Vec<(ConnId, String)>),
    /// To `Status`.
    Status(Box<crate::status::WorkerStatus>),
    /// To `Status`, `Info` and `Memory`, from the outside.
    Outside(Box<crate::status::Outside>),
    /// How many were affected.
    Count(u64),
}

/// What of the spikes is shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpikeView {
    /// The last of each event.
    Latest,
    /// All of this event.
    History(Vec<u8>),
    /// What to think of them.
    Judged,
}

/// The numbers of one worker, or of all, that INFO shows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InfoNumbers {
    /// Counters.
    pub stats: Stats,
    /// What happened of late.
    pub rates: Rates,
    /// Commands and errors.
    pub calls: CallCounts,
}

/// Something that was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// How often.
    pub(crate) count: u64,
    /// `auth`, `command`, `key` or `channel`.
    pub(crate) reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    /// What must not be used.
    pub(crate) object: Vec<u8>,
    /// Who must not.
    pub(crate) user: Vec<u8>,
    /// The client, as in CLIENT LIST.
    pub(crate) client: String,
    /// Unique in the node.
    pub(crate) id: u64,
    /// When it was refused first and last, by the wall clock.
    pub(crate) created: Millis,
    pub(crate) updated: Millis,
}

/// Where the replicas of a shard are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// Who leads, as far as known.
    pub(crate) leader: Option<NodeId>,
    /// Who has a replica; empty where all nodes do.
    pub(crate) replicas: Vec<NodeId>,
}

/// A transaction on its way to the worker that sees it through: the coordinator's home.
#[derive(Debug)]
pub struct TransactionRequest {
    pub(crate) origin: Origin,
    pub(crate) proto: Proto,
    pub(crate) division: Division,
    /// No further step begins after it.
    pub(crate) until: Millis,
    /// Its command waits for keys to change, and gets this reply then.
    pub(crate) in_vain: Option<Vec<u8>>,
}

/// A worker's subscribers to one channel or pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// To what.
    pub kind: Kind,
    /// Its name.
    pub name: Vec<u8>,
    /// How many subscribers the worker now has.
    pub subscribers: u32,
}

/// What a subscription is to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A channel by name.
    Channel = 0,
    /// All channels that match a pattern.
    Pattern = 1,
    /// A sharded channel by name.
    Sharded = 2,
}

/// Bytes by space.
pub(crate) type Sizes = Vec<(SpaceId, u64)>;

/// The sizes of the shards that one worker leads in spaces with a size limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SizeReport {
    /// From a node below level 13.
    BySpace(Sizes),
    /// From any other worker.
    ByShard(ShardSizes),
}

/// Bytes by shard, and when they were measured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardSizes {
    pub(crate) epoch: MigrationEpoch,
    /// Ascending by shard.
    pub(crate) bytes: Vec<(ShardId, u64)>,
}

/// Changes whenever the cluster map begins or ends a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MigrationEpoch {
    /// The id of the latest migration.
    pub(crate) last: u64,
    /// How many have not ended.
    pub(crate) pending: u64,
}

/// Subscribers by the names of channels, or patterns.
pub(crate) type SubscriberCounts = BTreeMap<Vec<u8>, u64>;

/// Which subscribers are asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AskedSubscribers {
    pub(crate) kind: Kind,
    /// `names` are these; else there is one, a pattern.
    pub(crate) exact: bool,
    pub(crate) names: Vec<Vec<u8>>,
}
