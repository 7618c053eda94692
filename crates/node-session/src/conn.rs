//! A client connection.

use crate::byzantine;
use crate::clients::backlog::Backlog;
use crate::clients::buffers::{Held, UNREAD_BYTES_MAX};
use crate::clients::memory::Charges;
use crate::clients::timed::Timed;
use crate::clients::unblocking::Unblocking;
use crate::notify::tracking::ClientTracking;
use crate::pipeline::Pipeline;
use crate::pipeline::in_flight::InFlight;
use crate::routing::discovery::Correction;
use crate::routing::staleness::Staleness;
use crate::transaction::local_commands::LocalCommands;
use crate::transaction::questions::Questions;
use crate::users::pending_reads::PendingReads;
use crate::wait::Written;
use quorate_base::Millis;
use quorate_cluster::ports::Port;
use quorate_data::command::{Trait, flag};
use quorate_data::timeout;
use quorate_node_context::command::Command;
use quorate_node_context::databases::Selected;
use quorate_node_context::rights::Access;
use quorate_node_context::turn::Turn;
use quorate_node_executor::output::Output;
use quorate_protocol::byzantine::Space;
use quorate_protocol::event::Effect;
use quorate_protocol::ids::{ConnId, JobId, NO_CONN, Owner, ReplyId, WorkerId};
use quorate_protocol::message::TransactionRequest;
use quorate_protocol::request::Args;
use quorate_resp::{Decoder, Proto, Reply};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Buffered input of a client that has not been executed.
/// At the bound: its socket is not read.
pub const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// The same behind a blocking command, since only reading shows that its client has left.
/// At the bound: its socket is not read, whereas Redis closes it.
pub(crate) const BLOCKED_BACKLOG_BYTES_MAX: usize = 1 << 30;

/// Bytes of a client's in-flight requests and their expected replies.
/// At the bound: its next command waits.
pub(crate) const OWED_BYTES_MAX: usize = 4 << 20;

/// Unsent output of a subscriber, like Redis' `client-output-buffer-limit pubsub`.
/// At the bound: the subscriber is closed.
pub const SUBSCRIBER_BYTES_MAX: usize = 32 << 20;

/// A client's request decoder and connection state.
#[derive(Debug)]
pub struct Client {
    pub(crate) decoder: Decoder,
    pub conn: Conn,
}

/// The state of a client connection.
#[derive(Debug)]
pub struct Conn {
    pub id: ConnId,
    pub peer: String,
    pub local: String,
    pub port: Port,
    pub proto: Proto,
    pub output: Output,
    /// Whether the connection is in `Clients::active`.
    pub(crate) active: bool,
    /// Why its next command may not execute yet.
    pub parked: Option<Parked>,
    /// Bytes received while parked.
    pub(crate) backlog: Backlog,
    /// When the last input arrived or the last blocking command ended. The next one's timeout
    /// counts from here.
    pub(crate) arrival: Millis,
    /// It is parked for the save of `SHUTDOWN SAVE`.
    pub(crate) stops_node: bool,
    /// Set once the input has ended: from this time on, no blocking command executes.
    pub(crate) cutoff: Option<Millis>,
    /// The client executes no further command, and is disconnected after the replies that are under way.
    pub(crate) is_killed: bool,
    /// The runtime has been asked to stop reading the socket.
    pub(crate) paused: bool,
    /// Bytes passed to the runtime but not yet to the socket, and when the client last read some.
    pub unsent: usize,
    pub(crate) took: Millis,
    pub(crate) buffers: Held,
    /// The memory budget was crowded when those were last counted.
    pub(crate) is_crowded: bool,
    pub(crate) unread_max: usize,
    pub selected: Selected,
    /// The database to select if the pending transaction executes.
    pub(crate) selecting: Option<Selected>,
    pub(crate) multi: Option<Multi>,
    /// Commands to run locally once the pending transaction has executed.
    pub(crate) local_commands: Option<Box<LocalCommands>>,
    /// A transaction's reply that waits for its changes of definitions to spread, and its place.
    pub(crate) held_reply: Option<(ReplyId, Vec<u8>)>,
    pub memory: Charges,
    /// A queued transaction is executing.
    pub in_exec: bool,
    pub watched: Vec<Watched>,
    /// Keys whose WATCH tokens have been requested.
    pub(crate) watching: Vec<Vec<u8>>,
    /// The shards that WAIT covers.
    pub(crate) written: Written,
    pub(crate) in_flight: InFlight,
    pub(crate) pipeline: Pipeline,
    /// The command that may be blocked.
    pub(crate) blocking: Option<Box<Blocking>>,
    pub(crate) unblocking: Option<Unblocking>,
    /// The shards that the session token covers.
    pub(crate) used_shards: crate::tokens::UsedShards,
    /// Workers to which commands were forwarded.
    pub(crate) forwarded: Vec<WorkerId>,
    /// The last command, cached because clients tend to repeat commands.
    pub(crate) last: Option<Command>,
    /// The last command with subcommands and which one it was.
    pub last_sub: Option<(&'static str, &'static str)>,
    /// The next command waits for all pending replies, for example because keys have migrated.
    pub(crate) unsettled: bool,
    /// The script queue of the latest commands (`node-router/src/transactions/script_batches.rs`). Further
    /// scripts for that queue need not wait for their replies.
    pub(crate) line: Option<quorate_base::ShardId>,
    /// A distributed transaction that waits for earlier commands.
    pub(crate) deferred: Option<Box<TransactionRequest>>,
    /// A command that waits for the end of `CLIENT PAUSE`.
    pub(crate) held: Option<Args>,
    /// The number of the last command that monitors were shown. A held one keeps its number.
    pub(crate) monitored: u64,
    pub(crate) subscriptions: [BTreeSet<Vec<u8>>; 3],
    /// The ACL user and its permissions.
    pub user: Vec<u8>,
    pub access: Access,
    /// The client has authenticated.
    pub logged_in: bool,
    /// Its user was deleted, although another of that name may exist.
    pub(crate) is_user_deleted: bool,
    pub(crate) pending_reads: PendingReads,
    /// A client of another node redirects its invalidations here.
    pub is_remote_target: bool,
    pub name: Vec<u8>,
    pub lib_name: Vec<u8>,
    pub lib_version: Vec<u8>,
    pub created: Millis,
    pub used: Millis,
    pub commands: u64,
    /// The command count up to which keys have been requested from the disk.
    pub(crate) prefetched_until: u64,
    pub(crate) timed: Timed,
    pub reply_mode: ReplyMode,
    pub redirects: Redirects,
    pub(crate) correction: Correction,
    /// Reply `CROSSSLOT` wherever Redis Cluster would.
    pub one_slot: bool,
    pub staleness: Staleness,
    /// An internal connection of the runtime.
    pub is_trusted: bool,
    /// On a link to a Redis source: the authority under which it may write, and until when.
    pub source_lease: Option<(u64, quorate_base::Millis)>,
    /// The last request that was accepted before the node began to follow Redis, and still pending then.
    pub(crate) last_before_following: Option<ReplyId>,
    /// Where an archiver has said that its backup is.
    pub backup_region: Option<Box<str>>,
    /// The client has sent `MONITOR`.
    pub is_monitor: bool,
    pub no_evict: bool,
    pub no_touch: bool,
    /// The state of `CLIENT TRACKING`.
    pub tracking: Option<Box<ClientTracking>>,
    pub byzantine: byzantine::spaces::Session,
    /// When it last began to have subscriptions.
    pub(crate) subscribed_at: Millis,
    /// What it has used, which decides whether it stays during an outage.
    pub(crate) routed_shards: crate::tokens::UsedShards,
    pub(crate) uses_byzantine: bool,
    /// It has published, listed or counted keys, or called a script without keys.
    pub works_without_keys: bool,
    /// It has sent a `PUBLISH`, which the messages of its later scripts and transactions must follow.
    pub(crate) has_published: bool,
    /// The bytes that it has published since peers last kept up.
    pub(crate) congested_bytes: usize,
    pub questions: Questions,
}

/// Which commands get `MOVED` if another node leads their shard (`routing/redirects.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Redirects {
    /// All commands are forwarded, as on every port but the cluster port.
    #[default]
    Never,
    /// For commands that may write; it chose this node for its reads (`READONLY`).
    Writes,
    All,
}

impl Redirects {
    /// Returns those of a new connection.
    pub fn of(port: Port) -> Self {
        if port == Port::Cluster { Self::All } else { Self::Never }
    }
}

/// Why a connection does not execute its next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parked {
    /// Until this job is done.
    Job(JobId),
    /// Until the reply with this id arrives, which may take arbitrarily long.
    Reply(ReplyId),
    /// Like `Reply`, for a command that does not block.
    Soon(ReplyId),
    /// Until `CLIENT PAUSE` ends.
    Paused,
    /// Until enough pending replies have been sent.
    Full,
    /// Until other clients have had a turn.
    Yielded,
    /// Permanently: the connection is closing.
    Closing,
}

/// `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Not for the next command.
    SkipNext,
    /// Not for this command.
    Skip,
}

/// A transaction being queued.
#[derive(Debug, Default)]
pub struct Multi {
    pub(crate) queued: Vec<(Command, Args)>,
    /// Memory used by the queued commands.
    pub(crate) bytes: usize,
    /// It became too long and was emptied; further commands get this error.
    pub(crate) overflow: Option<&'static str>,
    /// A command could not be queued, so EXEC will refuse.
    pub(crate) aborted: bool,
    /// One bit for the number of each database that the queued commands may use.
    pub(crate) databases: u16,
    /// `SWAPDB` has renumbered one of them, so EXEC will refuse.
    pub(crate) swapped: bool,
    /// The database selected at MULTI.
    pub(crate) began_in: Selected,
    /// The space of each queued command that uses a byzantine one.
    pub(crate) byzantine: Vec<Arc<Space>>,
}

/// A blocking command as the client sent it, for its restart.
#[derive(Debug)]
pub struct Blocking {
    pub(crate) args: Args,
    /// Its number among the client's commands.
    pub(crate) number: u64,
    pub(crate) since: Millis,
    pub(crate) database: Selected,
}

/// A watched key.
#[derive(Debug)]
pub struct Watched {
    pub(crate) key: Vec<u8>,
    pub token: u64,
    /// It existed when it was watched.
    pub(crate) live: bool,
}

impl Conn {
    /// Returns those of `keys` that it does not watch yet, each once.
    pub(crate) fn unwatched<'k>(&self, keys: &[&'k [u8]]) -> Vec<&'k [u8]> {
        let mut new = BTreeSet::from_iter(keys.iter().copied());
        self.watched.iter().for_each(|it| _ = new.remove(&it.key[..]));
        Vec::from_iter(new)
    }

    /// Records a write in a cluster.
    #[inline]
    pub(crate) fn note_write(&mut self, shards: &[quorate_base::ShardId], only_key: Option<u64>) {
        self.written.note(shards);
        self.in_flight.note_write(only_key, self.output.owed());
    }

    /// Whether the next command waits for this reply.
    #[inline]
    pub(crate) fn is_parked_on(&self, reply_id: ReplyId) -> bool {
        matches!(self.parked, Some(Parked::Reply(at) | Parked::Soon(at)) if at == reply_id)
    }

    /// Whether it is told only of this node's clients and share of the keys, as by a node of Redis Cluster.
    pub fn sees_one_node(&self) -> bool {
        self.port == Port::Cluster
    }

    /// Whether a request up to `last` is under way and may write. A blocked one needs another write first.
    pub(crate) fn may_write_through(&self, last: ReplyId) -> bool {
        self.output.first_owed().is_some_and(|first| {
            let is_current = self.is_parked_on(first) && self.held.is_none();
            first <= last && !(is_current && (self.is_blocking() || !self.is_in_write()))
        })
    }

    /// Whether the client's last command may write.
    pub(crate) fn is_in_write(&self) -> bool {
        self.last.is_some_and(|last| {
            let sub = self.last_sub.filter(|(container, _)| *container == last.name());
            let sub = sub.and_then(|(_, name)| last.sub_named(name.as_bytes()));
            last.may_replicate()
                || last.is(flag::EXECUTES_QUEUED)
                || sub.is_some_and(Command::may_replicate)
        })
    }

    /// Whether the client waits for a blocking command that has been dispatched.
    pub(crate) fn is_blocking(&self) -> bool {
        let (Some(blocking), Some(Command::Data(spec))) = (&self.blocking, self.last) else {
            return false;
        };
        matches!(self.parked, Some(Parked::Job(_) | Parked::Reply(_) | Parked::Soon(_)))
            && blocking.number == self.commands
            && timeout::of(spec, &blocking.args.slices()).is_some()
    }

    /// Stops the node for this client's `SHUTDOWN`, after the save that it may be waiting for.
    pub fn stop_node(&mut self, turn: &mut Turn) {
        self.stops_node = matches!(self.parked, Some(Parked::Reply(_)));
        if !self.stops_node {
            turn.effects.push(Effect::Shutdown { conn: self.id });
            self.parked = Some(Parked::Closing);
        }
    }

    /// Makes the next command wait for the last pending reply.
    pub fn wait_for_last(&mut self) {
        self.parked = self.output.awaits().map(Parked::Soon);
    }

    /// Writes the reply to a change of definitions, or that of the transaction that has waited for it.
    pub fn end_change(&mut self, reply: &[u8]) {
        match self.held_reply.take() {
            Some((reply_id, held)) => self.output.fill(reply_id, held),
            None => self.reply().raw(reply),
        }
    }

    /// Whether the pending command may change the users.
    pub(crate) fn may_change_users(&self) -> bool {
        self.held_reply.is_some()
            || self.local_commands.as_ref().is_some_and(|local| local.changes_definitions())
            || self.last.is_some_and(|command| command.has(Trait::ManagesUsers))
    }

    /// Makes the next command wait for all pending replies.
    pub fn wait_for_all(&mut self) {
        (self.unsettled, self.line) = (self.output.owed() > 0, None);
    }

    pub fn new(id: ConnId, peer: String, local: String, now: Millis) -> Self {
        Self {
            id,
            peer,
            local,
            proto: Proto::Resp2,
            output: Output::new(Owner::Conn(id), Some(id)),
            active: false,
            parked: None,
            backlog: Backlog::default(),
            arrival: now,
            stops_node: false,
            cutoff: None,
            is_killed: false,
            paused: false,
            unsent: 0,
            took: now,
            buffers: Held::default(),
            is_crowded: false,
            unread_max: UNREAD_BYTES_MAX,
            selected: Selected::default(),
            selecting: None,
            multi: None,
            local_commands: None,
            held_reply: None,
            memory: Charges::default(),
            in_exec: false,
            watched: Vec::new(),
            watching: Vec::new(),
            written: Written::default(),
            in_flight: InFlight::default(),
            pipeline: Pipeline::default(),
            blocking: None,
            unblocking: None,
            used_shards: Default::default(),
            forwarded: Vec::new(),
            last: None,
            last_sub: None,
            unsettled: false,
            line: None,
            deferred: None,
            held: None,
            monitored: 0,
            subscriptions: Default::default(),
            user: Vec::new(),
            access: Access::Free,
            logged_in: false,
            is_user_deleted: false,
            pending_reads: PendingReads::default(),
            is_remote_target: false,
            name: Vec::new(),
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            created: now,
            used: now,
            commands: 0,
            prefetched_until: 0,
            timed: Timed::default(),
            reply_mode: ReplyMode::On,
            redirects: Redirects::Never,
            correction: Correction::AfterError,
            one_slot: false,
            staleness: Staleness::default(),
            is_trusted: false,
            source_lease: None,
            last_before_following: None,
            backup_region: None,
            is_monitor: false,
            no_evict: false,
            no_touch: false,
            tracking: None,
            byzantine: Default::default(),
            port: Port::Main,
            subscribed_at: now,
            routed_shards: Default::default(),
            uses_byzantine: false,
            works_without_keys: false,
            has_published: false,
            congested_bytes: 0,
            questions: Questions::default(),
        }
    }

    /// Returns a writer for a reply that waits for no commit.
    #[inline]
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.output.buffer(), self.proto)
    }

    /// Replies with an error.
    pub fn error(&mut self, text: &str) {
        self.reply().error(text.as_bytes());
    }

    /// Whether backpressure holds the next command. A parked client resumes at half of
    /// `OWED_BYTES_MAX`, so that it resumes with a worthwhile batch.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        let owed_max =
            if self.parked == Some(Parked::Full) { OWED_BYTES_MAX / 2 } else { OWED_BYTES_MAX };
        // The replies of one turn lie in one buffer, which takes up to twice its length while it grows.
        self.output.len() > UNREAD_BYTES_MAX
            || self.unsent + self.output.len() > self.unread_max
            || self.output.owed_bytes() > owed_max
            || self.is_crowded && self.output.owed() > 0 && !self.is_blocking()
    }

    /// Updates and returns the memory charged to this client.
    #[inline]
    pub fn charges(&mut self) -> &mut Charges {
        // A parked `WATCH` has been charged and has not watched its keys yet.
        if self.watched.is_empty() && self.byzantine.watched.is_none() && self.parked.is_none() {
            self.memory.watched = 0;
        }
        self.memory.queued = self.multi.as_ref().map_or(0, |multi| multi.bytes);
        &mut self.memory
    }

    /// `CLIENT CACHING` applies to one command or transaction, which has ended.
    pub(crate) fn end_caching_mark(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.is_marked = false;
        }
    }

    /// Whether it watches or tracks keys, or may hear of their changes through a subscription.
    pub(crate) fn is_watching(&self) -> bool {
        !self.watched.is_empty() || self.tracking.is_some() || self.subscription_count() > 0
    }

    /// Whether a subscriber has exceeded its output limit and must be closed.
    pub(crate) fn is_subscriber_full(&self) -> bool {
        self.unsent + self.output.len() > SUBSCRIBER_BYTES_MAX
    }

    /// How many channels, patterns and sharded channels it is subscribed to.
    pub fn subscription_count(&self) -> usize {
        self.subscriptions.iter().map(BTreeSet::len).sum()
    }

    /// Returns whether the client has waited for this job, which it then does no longer.
    pub(crate) fn end_job(&mut self, job: JobId) -> bool {
        self.parked.take_if(|parked| *parked == Parked::Job(job)).is_some()
    }

    /// Returns a stand-in for the connection of a script or of another node's transaction.
    pub fn detached(now: Millis, selected: Selected, proto: Proto) -> Self {
        Self {
            in_exec: true,
            selected,
            proto,
            ..Self::new(NO_CONN, String::new(), String::new(), now)
        }
    }
}

/// A WATCH token that matches no key.
pub const NEVER: u64 = u64::MAX;
