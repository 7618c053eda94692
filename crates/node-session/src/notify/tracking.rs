//! Client-side caching: tracks the keys that clients read, and sends invalidations.
//!
//! ```text
//!  client      its worker                               workers that lead shards
//!    │ GET k ───▶│ remembers k, before it asks ──────────▶│
//!    │◀── v ─────┤◀───────────────────────────────────────┤
//!    │           │                                        │ k changes, and that is committed
//!    │◀ forget k ┤◀─── the keys that changed ─────────────┤
//! ```
//!
//! A worker with tracking clients is a *listener*: every worker in the cluster reports changed keys
//! to it. `CLIENT TRACKING ON` is answered once all have confirmed.
//!
//! - *No stale value survives.* An invalidation is queued behind all pending replies, so it follows
//!   any value read before the change. The key stays tracked while such a reply has no reserved
//!   position yet.
//! - *`NOLOOP` skips a client's own changes.* The change carries its author, for whom the key stays
//!   tracked.
//! - *Scripts read keys that they do not name.* The worker that runs one reports these keys to the
//!   listeners, which track them for all their clients that have called a script and may read them.
//! - *Possible gaps invalidate everything.* This happens on a leader change, when a link is lost,
//!   and when its node resumes reporting.

pub mod handler;

use crate::clients::memory;
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_protocol::ids::{ConnId, ReplyId, WorkerId};
use quorate_protocol::message::{Forget, TrackingMode, TrackingOptions};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Retry interval for an unconfirmed tracking request.
const ASK_AGAIN_MS: Millis = 500;

/// How long `CLIENT TRACKING ON` waits for other nodes.
/// At the bound: it is answered, and the client's cache is invalidated when they confirm.
const CONFIRM_MS: Millis = 1_000;

/// Where the target of `REDIRECT` is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetOwner {
    /// A worker of this node.
    Worker(WorkerId),
    Node(NodeId),
}

/// A connection's tracking state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTracking {
    pub options: TrackingOptions,
    target_owner: TargetOwner,
    /// The `REDIRECT` target has disconnected.
    pub is_broken: bool,
    /// `CLIENT CACHING` was sent for the next command.
    pub is_marked: bool,
}

impl ClientTracking {
    /// Whether the client may cache what its next command reads under this key prefix.
    pub(crate) fn may_cache(&self, prefix: &[u8]) -> bool {
        let TrackingOptions { mode, prefixes, .. } = &self.options;
        let overlaps = prefixes.iter().any(|it| it.starts_with(prefix) || prefix.starts_with(it));
        self.remembers() || *mode == TrackingMode::Broadcast && (overlaps || prefixes.is_empty())
    }

    /// Whether the next command's keys are tracked.
    fn remembers(&self) -> bool {
        match self.options.mode {
            TrackingMode::All => true,
            TrackingMode::OptIn => self.is_marked,
            TrackingMode::OptOut => !self.is_marked,
            TrackingMode::Broadcast => false,
        }
    }
}

/// A worker's tracking state.
#[derive(Debug, Default)]
pub struct Tracking {
    /// Local clients with tracking enabled.
    trackers: BTreeSet<ConnId>,
    /// The readers of each tracked key.
    keys: BTreeMap<Vec<u8>, SmallVec<[ConnId; 2]>>,
    /// Memory used by the names in `keys`.
    key_bytes: usize,
    /// Keys were added in this turn.
    has_grown: bool,
    /// The trackers that have called a script, and as which user.
    script_callers: BTreeMap<ConnId, Vec<u8>>,
    /// Listeners on this node.
    here: BTreeSet<WorkerId>,
    /// Listeners on other nodes, with the link on which they registered.
    elsewhere: BTreeMap<(NodeId, WorkerId), u64>,
    /// This node's `NOLOOP` clients.
    noloop: BTreeSet<ConnId>,
    /// The prefixes of this node's `BCAST` clients.
    broadcasts: BTreeMap<ConnId, Vec<Vec<u8>>>,
    /// Nodes that have not yet confirmed this worker as a listener.
    unconfirmed: BTreeMap<NodeId, PendingConfirmation>,
    last_ticket: u64,
    /// Clients that wait for these confirmations, with reply id and deadline.
    waiting: Vec<(ConnId, ReplyId, Millis)>,
    /// Invalidations deferred to the end of the turn.
    late: Vec<(ConnId, Forget)>,
}

#[derive(Debug)]
struct PendingConfirmation {
    ticket: u64,
    /// The workers that have confirmed it.
    confirmed: BTreeSet<WorkerId>,
    again: Millis,
}

impl Tracking {
    pub(crate) fn has_trackers(&self) -> bool {
        !self.trackers.is_empty()
    }

    /// Counts this worker's tracking clients.
    pub fn clients(&self) -> usize {
        self.trackers.len()
    }

    /// Counts the tracked keys.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Counts the readers of all tracked keys.
    pub fn items(&self) -> usize {
        self.keys.values().map(SmallVec::len).sum()
    }

    /// Counts the distinct prefixes of this node's `BCAST` clients.
    pub fn prefixes(&self) -> usize {
        BTreeSet::from_iter(self.broadcasts.values().flatten()).len()
    }

    /// Makes the end of the turn apply a new size limit.
    pub fn on_limit_changed(&mut self) {
        self.has_grown = true;
    }

    /// Whether a client of this node uses `NOLOOP`.
    #[inline]
    pub fn uses_noloop(&self, client: ConnId) -> bool {
        !self.noloop.is_empty() && self.noloop.contains(&client)
    }

    /// Whether a `BCAST` client of this node covers a key. It may cache what any connection reads.
    pub(crate) fn is_broadcast(&self, key: &[u8]) -> bool {
        let covers = |prefix: &Vec<u8>| quorate_data::database::name(key).starts_with(prefix);
        self.broadcasts.values().any(|prefixes| prefixes.is_empty() || prefixes.iter().any(covers))
    }

    pub fn deadline(&self) -> Option<Millis> {
        let again = self.unconfirmed.values().map(|unconfirmed| unconfirmed.again);
        again.chain(self.waiting.iter().map(|(.., until)| *until)).min()
    }

    pub fn has_listeners(&self) -> bool {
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
