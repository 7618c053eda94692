//! What an eventual replica that cannot serve learns from its peers (`repair/lost.rs`).

use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::eventual::{Gathered, Holdings, VersionVector};
use quorate_log::ReplicaName;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The pause before the peers are probed again. It doubles each time.
const PAUSE_MS: Millis = 500;

/// The pause between two probes by a replica that waits for an intact peer.
/// At the bound: it stops doubling.
const PAUSE_MS_MAX: Millis = 16_000;

/// The batches that a lost eventual replica gathers from its peers.
/// At the bound: it waits for an intact peer.
const GATHERED_BYTES_MAX: usize = 256 << 20;

/// An answer that brings this much may have been cut short.
const LONG_ANSWER_BYTES: usize = 1 << 20;

/// What a replica that cannot serve knows of its peers.
#[derive(Debug, Default)]
pub(crate) struct Loss {
    is_replaceable: bool,
    /// The version vector of a peer that is intact.
    intact: Option<VersionVector>,
    /// The peers that have sent all their batches.
    answered: BTreeSet<NodeId>,
    /// The version vector of each peer that has answered.
    seen: BTreeMap<NodeId, VersionVector>,
    gathered: Gathered,
    next_probe_at: Millis,
    /// The pause after the last probe, or 0 before the first.
    pause_ms: Millis,
    /// When it may next try to resume.
    next_attempt_at: Millis,
    /// The identity with which it resumes once the flush in progress has ended.
    resuming: Option<ReplicaName>,
}

impl Loss {
    pub(crate) fn is_replaceable(&self) -> bool {
        self.is_replaceable
    }

    pub(crate) fn allow_replacement(&mut self) {
        self.is_replaceable = true;
    }

    /// Returns the version vector of an intact peer, once all of `peers` have sent what they can read.
    pub(crate) fn intact_peer(
        &self,
        mut peers: impl Iterator<Item = NodeId>,
    ) -> Option<&VersionVector> {
        self.intact.as_ref().filter(|_| peers.all(|peer| self.answered.contains(&peer)))
    }

    /// Adds the batches after a gap in its own journal.
    pub(crate) fn add_own(&mut self, batches: Vec<Arc<Vec<u8>>>) {
        self.gathered.add(batches, usize::MAX);
    }

    pub(crate) fn batches(&self) -> impl Iterator<Item = &[u8]> {
        self.gathered.iter()
    }

    /// Lets the next probe go at once if `peer`, which may soon be gone, has yet to answer.
    pub(crate) fn on_probe(&mut self, peer: NodeId) {
        if !self.answered.contains(&peer) {
            self.next_probe_at = 0;
        }
    }

    pub(crate) fn resuming(&self) -> Option<ReplicaName> {
        self.resuming
    }

    /// Returns whether a probe is due, and counts on the caller to send it.
    pub(crate) fn begin_probe(&mut self, now: Millis) -> bool {
        let is_due = now >= self.next_probe_at;
        if is_due {
            self.pause_ms = (2 * self.pause_ms).clamp(PAUSE_MS, PAUSE_MS_MAX);
            self.next_probe_at = now + self.pause_ms;
        }
        is_due
    }

    /// Adds to `seen` the gathered batches that can follow it. Returns whether those are all.
    pub(crate) fn extend(&self, seen: &mut VersionVector) -> bool {
        self.gathered.after(seen).1 == 0
    }

    /// Takes a peer's answer to a probe.
    pub(crate) fn on_holdings(&mut self, from: NodeId, holdings: Holdings) {
        if self.pause_ms == 0 {
            return;
        }
        if holdings.is_intact {
            self.intact = Some(holdings.seen.clone().unwrap_or_default());
        }
        if let Some(seen) = holdings.seen {
            self.seen.entry(from).or_insert(seen);
        }
        let before = self.gathered.bytes();
        self.gathered.add(holdings.batches, GATHERED_BYTES_MAX);
        if self.gathered.bytes() - before < LONG_ANSWER_BYTES {
            self.answered.insert(from);
        }
    }

    /// Returns whether an attempt to resume is due, and counts on the caller to make it.
    pub(crate) fn begin_attempt(&mut self, now: Millis, peers: &[NodeId]) -> bool {
        let is_due =
            now >= self.next_attempt_at && peers.iter().all(|peer| self.seen.contains_key(peer));
        if is_due {
            self.next_attempt_at = now + self.pause_ms.max(PAUSE_MS);
        }
        is_due
    }

    /// Returns the batches that follow `seen`, and the number of those that
    /// depend on a missing one. Returns `None` if a peer has applied a batch that would be missing.
    pub(crate) fn missing_batches(
        &self,
        mut seen: VersionVector,
        peers: &[NodeId],
    ) -> Option<(Vec<&[u8]>, usize)> {
        let found = self.gathered.after(&mut seen);
        peers.iter().all(|peer| seen.covers(&self.seen[peer])).then_some(found)
    }

    /// Records that the flush which resumes the replica as `name` has begun.
    pub(crate) fn begin_resuming(&mut self, name: ReplicaName) {
        self.resuming = Some(name);
    }
}
