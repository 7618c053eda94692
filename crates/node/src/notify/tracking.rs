//! Client-side caching: clients keep values, and are told when these change.
//!
//! ```text
//!  client      its worker                               workers that lead shards
//!    │ GET k ───▶│ remembers k, before it asks ──────────▶│
//!    │◀── v ─────┤◀───────────────────────────────────────┤
//!    │           │                                        │ k changes, and that is committed
//!    │◀ forget k ┤◀─── the keys that changed ─────────────┤
//! ```
//!
//! A worker with such clients is a *listener*: every worker of every node tells it which keys have
//! changed. `CLIENT TRACKING ON` is answered once all of them know.
//!
//! - *No value stays that is too old.* What a client is to forget is written behind all replies that
//!   it is still owed, so it comes after any value that was read before the change. While no place
//!   is reserved for such a reply, the key stays remembered.
//! - *Own changes can be spared* (`NOLOOP`): the change of a key then names its author, who goes on
//!   keeping the key and hears of the next change by somebody else.
//! - *Scripts read keys that they do not name.* The worker that runs one reports these keys to the
//!   listeners, which track them for all their clients that have called a script and may read them.
//! - *What may have been missed is forgotten.* Whoever begins to lead a shard tells the listeners
//!   that all may have changed; so does a link that was lost, once the node behind it tells again.

pub(crate) mod worker;

use crate::clients::memory;
use crate::protocol::ids::{ConnId, WorkerId};
use crate::protocol::message::{Forget, TrackingMode, TrackingOptions, UnnamedReads};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// A node that has not confirmed that it tells what changes is asked again after so long.
const ASK_AGAIN_MS: Millis = 500;

/// How long `CLIENT TRACKING ON` waits for the other nodes.
/// At the bound: it is answered; what the client has read is forgotten when the last one knows.
const CONFIRM_MS: Millis = 1_000;

/// How a connection is told what to forget.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientTracking {
    pub(crate) options: TrackingOptions,
    /// The worker of the connection that is told instead.
    redirect_worker: WorkerId,
    /// That one is gone.
    pub(crate) is_broken: bool,
    /// `CLIENT CACHING` was sent for the next command.
    pub(crate) is_marked: bool,
}

impl ClientTracking {
    /// Whether the keys of the next command are remembered.
    fn remembers(&self) -> bool {
        match self.options.mode {
            TrackingMode::All => true,
            TrackingMode::OptIn => self.is_marked,
            TrackingMode::OptOut => !self.is_marked,
            TrackingMode::Broadcast => false,
        }
    }
}

/// What one worker knows of clients that keep values.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// Its own clients that do.
    trackers: BTreeSet<ConnId>,
    /// Which of them have read which key.
    keys: BTreeMap<Vec<u8>, SmallVec<[ConnId; 2]>>,
    /// What the names in `keys` take.
    key_bytes: usize,
    /// Keys were added in this turn.
    has_grown: bool,
    /// The trackers that have called a script, and as which user.
    script_callers: BTreeMap<ConnId, Vec<u8>>,
    /// Workers of this node that are told of changes.
    here: BTreeSet<WorkerId>,
    /// Workers of other nodes, with the link at which they asked.
    elsewhere: BTreeMap<(NodeId, WorkerId), u64>,
    /// Clients of this node, at any worker, that are not told of their own changes.
    spared: BTreeSet<ConnId>,
    /// Nodes that have not confirmed that they tell this worker.
    asked: BTreeMap<NodeId, Asked>,
    last_ticket: u64,
    /// Clients that wait for them, the places of their replies, and until when.
    waiting: Vec<(ConnId, u64, Millis)>,
    /// For clients that are executing something.
    late: Vec<(ConnId, Forget)>,
}

#[derive(Debug)]
struct Asked {
    ticket: u64,
    /// The workers that have confirmed it.
    confirmed: BTreeSet<WorkerId>,
    again: Millis,
}

impl Tracking {
    /// How many of this worker's clients keep values.
    pub(crate) fn clients(&self) -> usize {
        self.trackers.len()
    }

    /// How many keys are remembered.
    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Whether a client of this node is not told of its own changes.
    #[inline]
    pub(crate) fn is_spared(&self, client: ConnId) -> bool {
        !self.spared.is_empty() && self.spared.contains(&client)
    }

    pub(crate) fn deadline(&self) -> Option<Millis> {
        let again = self.asked.values().map(|asked| asked.again);
        again.chain(self.waiting.iter().map(|(.., until)| *until)).min()
    }

    /// Whether anybody is told of changes at this worker's shards.
    pub(crate) fn has_listeners(&self) -> bool {
        !self.here.is_empty() || !self.elsewhere.is_empty()
    }

    fn add_reader(&mut self, key: Vec<u8>, conn: ConnId) {
        let cost = memory::cost(&key, 1);
        let readers = self.keys.entry(key).or_default();
        if readers.is_empty() {
            self.key_bytes += cost;
            self.has_grown = true;
        }
        if !readers.contains(&conn) {
            readers.push(conn);
        }
    }
}

/// The keys that one run of a script reads.
#[derive(Debug)]
pub(crate) struct ScriptReads {
    named: BTreeSet<Vec<u8>>,
    unnamed: BTreeSet<Vec<u8>>,
}

impl ScriptReads {
    pub(crate) fn new(named: Vec<Vec<u8>>) -> Self {
        Self { named: named.into_iter().collect(), unnamed: BTreeSet::new() }
    }

    pub(crate) fn note(&mut self, keys: Vec<Vec<u8>>) {
        self.unnamed.extend(keys.into_iter().filter(|key| !self.named.contains(key)));
    }

    pub(crate) fn finish(self, may_be_stale: bool) -> UnnamedReads {
        UnnamedReads { keys: self.unnamed.into_iter().collect(), may_be_stale }
    }
}
