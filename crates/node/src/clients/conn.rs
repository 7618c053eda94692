//! A client connection.

use crate::clients::databases::Selected;
use crate::clients::memory::Charges;
use crate::clients::output::Output;
use crate::clients::timed::Timed;
use crate::clients::unread::UNREAD_BYTES_MAX;
use crate::clients::wait::Written;
use crate::notify::tracking::ClientTracking;
use crate::protocol::ids::{ConnId, JobId, Owner, WorkerId};
use crate::protocol::plan::Division;
use crate::protocol::request::Args;
use crate::users::rights::Access;
use crate::worker::command::Command;
use crate::worker::local_commands::LocalCommands;
use quorate_base::Millis;
use quorate_resp::{Decoder, Proto, Reply};
use std::collections::BTreeSet;

/// What a client has sent but not yet had executed is kept up to this size; beyond it, reading
/// pauses.
/// At the bound: its socket is not read.
pub(crate) const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// Requests under way to other workers, and their replies, take as many bytes at most; beyond it,
/// the next ones wait.
/// At the bound: its next command waits.
pub(crate) const OWED_BYTES_MAX: usize = 4 << 20;

/// A subscriber with more unsent output than this is closed, as with Redis'
/// `client-output-buffer-limit pubsub`.
/// At the bound: the subscriber is closed.
pub(crate) const SUBSCRIBER_BYTES_MAX: usize = 32 << 20;

/// A client: what decodes its requests, and its state.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) decoder: Decoder,
    pub(crate) conn: Conn,
}

/// The state of a client connection.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) id: ConnId,
    pub(crate) peer: String,
    pub(crate) local: String,
    pub(crate) proto: Proto,
    pub(crate) output: Output,
    /// It is in the worker's list of connections that may have something to send.
    pub(crate) active: bool,
    /// Why its next command may not execute yet.
    pub(crate) parked: Option<Parked>,
    /// Bytes received while parked.
    pub(crate) backlog: Vec<u8>,
    /// Nothing more will come: it is closed once all of it is answered.
    pub(crate) ended: bool,
    /// The outside was told not to read.
    pub(crate) paused: bool,
    /// Bytes sent that the client has not taken, and when it last took some.
    pub(crate) unsent: usize,
    pub(crate) took: Millis,
    /// All that it has not taken, as last noted, and how much that may be: see `unread.rs`.
    pub(crate) unread: usize,
    pub(crate) unread_max: usize,
    pub(crate) selected: Selected,
    /// What it selects if the transaction is executed whose answer it waits for.
    pub(crate) selecting: Option<Selected>,
    pub(crate) multi: Option<Multi>,
    /// What is to run here when the transaction that it waits for has been executed.
    pub(crate) local_commands: Option<Box<LocalCommands>>,
    pub(crate) memory: Charges,
    /// A queued transaction of it is being executed.
    pub(crate) in_exec: bool,
    pub(crate) watched: Vec<Watched>,
    /// Keys whose tokens are under way.
    pub(crate) watching: Vec<Vec<u8>>,
    /// What WAIT is about.
    pub(crate) written: Written,
    /// What its session is about.
    pub(crate) used_shards: crate::eventual::tokens::UsedShards,
    /// Workers that were sent commands of it.
    pub(crate) forwarded: Vec<WorkerId>,
    /// What it executed last; most clients repeat themselves.
    pub(crate) last: Option<Command>,
    /// The last command with subcommands and which one it was.
    pub(crate) last_sub: Option<(&'static str, &'static str)>,
    /// It sent something before keys went elsewhere, which may not be answered yet.
    pub(crate) unsettled: bool,
    /// What it has sent last are scripts of this line (`distributed_txn/script_batches.rs`): more of them need
    /// not wait for their answers.
    pub(crate) line: Option<quorate_base::ShardId>,
    /// A transaction over several shards that waits for the commands before it, and its reply's slot.
    pub(crate) deferred: Option<(u64, Box<Division>)>,
    /// A command that waits for the end of `CLIENT PAUSE`.
    pub(crate) held: Option<Args>,
    /// The number of the last command that monitors were shown. A held one keeps its number.
    pub(crate) monitored: u64,
    pub(crate) subscriptions: [BTreeSet<Vec<u8>>; 3],
    /// Who it is, and what that one may do.
    pub(crate) user: Vec<u8>,
    pub(crate) access: Access,
    /// It has said who it is.
    pub(crate) logged_in: bool,
    pub(crate) name: Vec<u8>,
    pub(crate) lib_name: Vec<u8>,
    pub(crate) lib_version: Vec<u8>,
    pub(crate) created: Millis,
    pub(crate) used: Millis,
    pub(crate) commands: u64,
    pub(crate) timed: Timed,
    pub(crate) reply_mode: ReplyMode,
    pub(crate) redirects: Redirects,
    /// It wants `CROSSSLOT` where Redis Cluster would say so.
    pub(crate) one_slot: bool,
    /// It is the outside itself.
    pub(crate) is_trusted: bool,
    /// It is shown what others send.
    pub(crate) is_monitor: bool,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    /// It keeps values, and is told when they change.
    pub(crate) tracking: Option<Box<ClientTracking>>,
}

/// Whether a client of a cluster is told that another node leads a key, see `worker/redirects.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Redirects {
    /// Its commands are forwarded: it has not shown that it would understand.
    #[default]
    Never,
    /// For commands that may write; it chose this node for its reads (`READONLY`).
    Writes,
    All,
}

/// Why a connection does not execute its next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Parked {
    /// Until this job is done.
    Job(JobId),
    /// Until the reply of another worker has come.
    Slot(u64),
    /// The same, and that will be soon.
    Soon(u64),
    /// Until `CLIENT PAUSE` ends.
    Paused,
    /// Until enough of its replies have come and left.
    Full,
    /// For ever: it is being closed.
    Closing,
}

/// `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyMode {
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
pub(crate) struct Multi {
    pub(crate) queued: Vec<(Command, Args)>,
    /// What the queued commands take.
    pub(crate) bytes: usize,
    /// It became too long and was emptied; further commands get this error.
    pub(crate) overflow: Option<&'static str>,
    /// A command could not be queued, so EXEC will refuse.
    pub(crate) aborted: bool,
    /// `SWAPDB` took effect after a command on keys was queued, so EXEC will refuse.
    pub(crate) swapped: bool,
    /// Where the client was before.
    pub(crate) began_in: Selected,
}

/// A watched key.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) key: Vec<u8>,
    pub(crate) token: u64,
    /// It existed when it was watched.
    pub(crate) live: bool,
}

impl Conn {
    /// The next command waits for the reply that comes last.
    pub(crate) fn wait_for_last(&mut self) {
        self.parked = self.output.awaits().map(Parked::Soon);
    }

    /// The next command waits until all before it are answered.
    pub(crate) fn wait_for_all(&mut self) {
        (self.unsettled, self.line) = (self.output.owed() > 0, None);
    }

    pub(crate) fn new(id: ConnId, peer: String, local: String, now: Millis) -> Self {
        Self {
            id,
            peer,
            local,
            proto: Proto::Resp2,
            output: Output::new(Owner::Conn(id), Some(id)),
            active: false,
            parked: None,
            backlog: Vec::new(),
            ended: false,
            paused: false,
            unsent: 0,
            took: now,
            unread: 0,
            unread_max: UNREAD_BYTES_MAX,
            selected: Selected::default(),
            selecting: None,
            multi: None,
            local_commands: None,
            memory: Charges::default(),
            in_exec: false,
            watched: Vec::new(),
            watching: Vec::new(),
            written: Written::default(),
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
            name: Vec::new(),
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            created: now,
            used: now,
            commands: 0,
            timed: Timed::default(),
            reply_mode: ReplyMode::On,
            redirects: Redirects::Never,
            one_slot: false,
            is_trusted: false,
            is_monitor: false,
            no_evict: false,
            no_touch: false,
            tracking: None,
        }
    }

    /// Where to write a reply that depends on nothing.
    #[inline]
    pub(crate) fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.output.buffer(), self.proto)
    }

    /// Replies with an error.
    pub(crate) fn error(&mut self, text: &str) {
        self.reply().error(text.as_bytes());
    }

    /// Whether its next command must wait until replies have come and left. Once one waits, so many
    /// must that it is worth going on.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        let owed_max =
            if self.parked == Some(Parked::Full) { OWED_BYTES_MAX / 2 } else { OWED_BYTES_MAX };
        // The replies of one turn lie in one buffer, which takes up to twice its length while it grows.
        self.output.len() > UNREAD_BYTES_MAX
            || self.unsent + self.output.len() > self.unread_max
            || self.output.owed_bytes() > owed_max
    }

    /// What it makes the node remember now.
    #[inline]
    pub(crate) fn charges(&mut self) -> &mut Charges {
        // A parked `WATCH` has been charged and has not watched its keys yet.
        if self.watched.is_empty() && self.parked.is_none() {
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

    /// Whether it has so much unread that it is closed instead of being sent another message.
    pub(crate) fn is_subscriber_full(&self) -> bool {
        self.unsent + self.output.len() > SUBSCRIBER_BYTES_MAX
    }

    /// How many channels, patterns and sharded channels it is subscribed to.
    pub(crate) fn subscription_count(&self) -> usize {
        self.subscriptions.iter().map(BTreeSet::len).sum()
    }
}
