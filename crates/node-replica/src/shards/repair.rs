//! The state of a table's repair, which `repair.rs` drives.
//!
//! A failed read makes a key range *unreadable*; the replica keeps the rest. A *cycle* tries each source
//! once: the replica's own disk, since many read errors pass, its memory if that holds every key, and then
//! every peer.
//!
//! ```text
//!  damaged replica                                    peer
//!  stops replaying at m ── ASK m ───────────────────▶ flushes, and keeps that table: checkpoint c ≥ m
//!  replays up to c,     ◀─ OFFER c ──────────────────┤
//!  skipping what it      ── FETCH ranges ────────────▶ reads what it can of them
//!  cannot read          ◀─ PATCH ────────────────────┤
//!  flushes at c, with the patch
//! ```
//!
//! That is for strong shards; `repair/merging.rs` has the exchange between eventual replicas.
//!
//! A leader cannot stop at an index, so it resigns first. The only voter instead pauses its commands, and
//! asks its non-voting replicas.
//!
//! A range is thus installed only at the index at which it was read. Outside an attempt, a replica stops
//! before the first entry that it cannot replay. It can then still flush, so every replica is a source for
//! those behind it, and the last one can always be repaired.

use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_data::eventual::{Excerpt, Supply};
use quorate_data::table::{KeyRange, KeyRanges, Patch};

/// The unreadable ranges of one table.
/// At the bound: one range spans them all.
const RANGES_MAX: usize = 1_024;

/// The pause after a cycle that repaired nothing. It doubles with each such cycle.
const PAUSE_MS: Millis = 250;

/// The pause before the peers are asked again, for which each flushes and a leader steps down.
/// At the bound: it stops doubling.
const PAUSE_MS_MAX: Millis = 60_000;

/// The pause before the replica's own disk is read again. A replica may refuse writes until then.
/// At the bound: it stops doubling.
const REREAD_MS_MAX: Millis = 500;

/// The cycles that may end with a peer that has not answered, before it counts as lacking the data.
/// At the bound: commands that need the data fail, or a snapshot is requested.
const DOUBTFUL_CYCLES_MAX: u32 = 3;

/// What an attempt waits for.
#[derive(Debug)]
pub enum Step {
    /// The end of the pause between two cycles.
    Pausing,
    /// A read of the replica's own table.
    Rereading,
    /// The end of another flush, to write the ranges from memory.
    Rewriting,
    /// Another leader, or the commit of the only voter's last command.
    Resigning(NodeId),
    /// This peer's offer. Replay has stopped at the index.
    Asking(NodeId, Index),
    /// Replay up to the index of this peer's offer.
    Replaying(NodeId, Index),
    /// This peer's patch.
    Fetching(NodeId, Index),
    /// The end of another flush.
    Patching(Index, Patch),
    /// The answer of this eventual replica. Compaction waits, since the answer may lack any batch that is
    /// not yet stable.
    Requesting(NodeId),
    /// The end of the journal writes and of another flush, to merge that answer.
    Merging(NodeId, Box<Supply>),
    /// The flush that replaces these ranges.
    Flushing(Index, KeyRanges),
}

impl Step {
    /// How long the step may take.
    fn timeout(&self) -> Millis {
        match self {
            Self::Pausing => 0,
            Self::Resigning(_) => 2_000,
            Self::Asking(..) | Self::Replaying(..) => 5_000,
            Self::Rereading
            | Self::Rewriting
            | Self::Fetching(..)
            | Self::Patching(..)
            | Self::Requesting(_)
            | Self::Merging(..)
            | Self::Flushing(..) => 30_000,
        }
    }
}

/// Where unreadable data may come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    OwnDisk,
    Memory,
    Peer(NodeId),
}

/// The repair of one table.
#[derive(Debug)]
pub struct Repair {
    unreadable: KeyRanges,
    /// The entry after this index cannot be replayed.
    blocked_after: Option<Index>,
    since: Millis,
    step: Step,
    /// Identifies the current attempt in reads and messages.
    attempt: u64,
    /// When the step ends at the latest.
    until: Millis,
    /// The sources that have repaired nothing since the last one that did.
    tried: Vec<Source>,
    pause_ms: Millis,
    /// The peers are left alone until then.
    peers_at: Millis,
    /// The peers of this cycle that have sent no patch.
    unanswered: usize,
    /// The last cycle had such peers, so it proves nothing.
    is_doubtful: bool,
    /// A peer has the data, but too much of it for a patch.
    needs_snapshot: bool,
    /// The replica is the only voter, and executes no commands until it has its patch.
    pauses_commands: bool,
    /// What eventual replicas have supplied so far.
    excerpts: Vec<Excerpt>,
    /// Everything that memory has was, or is being, written again.
    has_saved_memory: bool,
    /// Since when every attempt has found all other replicas linked.
    all_linked_since: Option<Millis>,
    /// When a retired replica last offered writes, or first found that no peer can repair it.
    handed_on_at: Option<Millis>,
}

impl Repair {
    pub(crate) fn new(now: Millis) -> Self {
        Self {
            unreadable: KeyRanges::default(),
            blocked_after: None,
            since: now,
            all_linked_since: None,
            handed_on_at: None,
            step: Step::Pausing,
            attempt: 0,
            until: now,
            tried: Vec::new(),
            pause_ms: PAUSE_MS,
            peers_at: now,
            unanswered: 0,
            is_doubtful: false,
            needs_snapshot: false,
            pauses_commands: false,
            excerpts: Vec::new(),
            has_saved_memory: false,
        }
    }

    pub fn unreadable(&self) -> &KeyRanges {
        &self.unreadable
    }

    pub(crate) fn since(&self) -> Millis {
        self.since
    }

    /// Records whether all other replicas are linked, and returns for how long they have been.
    pub(crate) fn note_links(&mut self, are_all_linked: bool, now: Millis) -> Millis {
        self.all_linked_since = are_all_linked.then(|| self.all_linked_since.unwrap_or(now));
        self.all_linked_since.map_or(0, |since| now - since)
    }

    /// Notes that a retired replica has offered some of its writes.
    pub(crate) fn on_handed_on(&mut self, now: Millis) {
        self.handed_on_at = Some(now);
    }

    /// Returns for how long a retired replica has offered nothing, counting from the first call.
    pub(crate) fn hand_on_pause(&mut self, now: Millis) -> Millis {
        now - *self.handed_on_at.get_or_insert(now)
    }

    pub(crate) fn step(&self) -> &Step {
        &self.step
    }

    pub(crate) fn attempt(&self) -> u64 {
        self.attempt
    }

    pub(crate) fn is_overdue(&self, now: Millis) -> bool {
        self.until <= now
    }

    /// Whether the peers may have what is unreadable: the last cycle that asked them did not just fail.
    pub(crate) fn has_hope(&self, now: Millis) -> bool {
        self.peers_at <= now
    }

    /// Whether the last cycle failed only because a peer was busy, or the leader changed.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.is_doubtful
    }

    /// Records a peer's patch that has not helped.
    pub(crate) fn note_answer(&mut self, is_too_long: bool) {
        self.unanswered = self.unanswered.saturating_sub(1);
        self.needs_snapshot |= is_too_long;
    }

    /// Whether a cycle has shown that only a snapshot can help.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.needs_snapshot && !self.is_doubtful
    }

    pub(crate) fn pauses_commands(&self) -> bool {
        self.pauses_commands
    }

    /// Pauses commands until the attempt flushes or ends.
    pub(crate) fn pause_commands(&mut self) {
        self.pauses_commands = true;
    }

    pub(crate) fn blocked_after(&self) -> Option<Index> {
        self.blocked_after
    }

    /// Returns the index up to which the attempt replays, if it has stopped replay.
    pub(crate) fn target(&self) -> Option<Index> {
        match self.step {
            Step::Pausing
            | Step::Rereading
            | Step::Rewriting
            | Step::Resigning(_)
            | Step::Requesting(_)
            | Step::Merging(..) => None,
            Step::Asking(_, index)
            | Step::Replaying(_, index)
            | Step::Fetching(_, index)
            | Step::Patching(index, _)
            | Step::Flushing(index, _) => Some(index),
        }
    }

    /// Records a failed read.
    pub(crate) fn add(&mut self, range: &KeyRange, now: Millis) {
        if self.unreadable.covers(range) {
            return;
        }
        self.unreadable.add(range.clone());
        if self.unreadable.len() > RANGES_MAX {
            let span =
                self.unreadable.iter().reduce(|first, last| KeyRange { to: last.to, ..first });
            self.unreadable.extend(span);
        }
        (self.pause_ms, self.peers_at) = (PAUSE_MS, now);
    }

    pub(crate) fn has_saved_memory(&self) -> bool {
        self.has_saved_memory
    }

    /// Treats all that memory has as unreadable, the first time.
    pub(crate) fn save_memory(&mut self, in_memory: &KeyRanges, now: Millis) {
        if !std::mem::replace(&mut self.has_saved_memory, true) {
            in_memory.iter().for_each(|range| self.add(&range, now));
        }
    }

    pub(crate) fn block_after(&mut self, index: Option<Index>) {
        self.blocked_after = index;
    }

    /// Returns the places that the excerpts have.
    pub(crate) fn supplied(&self) -> KeyRanges {
        self.excerpts.iter().flat_map(|excerpt| excerpt.places.iter()).collect()
    }

    /// Adds an excerpt, and keeps those that are usable.
    pub(crate) fn keep_excerpts(
        &mut self,
        new: Option<Excerpt>,
        is_usable: impl FnMut(&Excerpt) -> bool,
    ) {
        self.excerpts.extend(new);
        self.excerpts.retain(is_usable);
    }

    pub(crate) fn drop_excerpts(&mut self) {
        self.excerpts.clear();
    }

    /// Begins a new cycle, because this one has made progress without repairing anything yet.
    pub(crate) fn start_over(&mut self, now: Millis) {
        self.tried.clear();
        (self.step, self.until) = (Step::Pausing, now);
    }

    /// Starts an attempt with the first of `sources` that this cycle has not tried, or else a pause.
    pub(crate) fn begin(
        &mut self,
        sources: &[Source],
        attempt: u64,
        now: Millis,
    ) -> Option<Source> {
        let has_hope = self.has_hope(now);
        let mut due = sources.iter().copied().filter(|it| has_hope || *it == Source::OwnDisk);
        if let Some(source) = due.find(|it| !self.tried.contains(it)) {
            self.tried.push(source);
            self.unanswered += usize::from(matches!(source, Source::Peer(_)));
            self.attempt = attempt;
            return Some(source);
        }
        self.tried.clear();
        self.excerpts.clear();
        (self.step, self.until) = (Step::Pausing, now + self.pause_ms.min(REREAD_MS_MAX));
        if has_hope {
            let is_early = self.pause_ms < PAUSE_MS << DOUBTFUL_CYCLES_MAX;
            self.is_doubtful = std::mem::take(&mut self.unanswered) > 0 && is_early;
            self.peers_at = now + self.pause_ms;
            self.pause_ms = (2 * self.pause_ms).min(PAUSE_MS_MAX);
        }
        None
    }

    /// Enters a step, and returns the last one.
    pub(crate) fn enter(&mut self, step: Step, now: Millis) -> Step {
        self.until = now + step.timeout();
        self.pauses_commands &= !matches!(step, Step::Pausing);
        std::mem::replace(&mut self.step, step)
    }

    /// Ends the attempt, which has made `repaired` readable.
    pub(crate) fn end(&mut self, repaired: &KeyRanges, now: Millis) {
        self.enter(Step::Pausing, now);
        if !repaired.is_empty() {
            repaired.iter().for_each(|range| self.unreadable.remove(&range));
            self.tried.clear();
            (self.unanswered, self.needs_snapshot) = (0, false);
            (self.pause_ms, self.peers_at) = (PAUSE_MS, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCES: [Source; 3] = [Source::OwnDisk, Source::Peer(2), Source::Peer(3)];

    /// Lets every attempt fail for `ms`, and returns how often each source was tried.
    fn fail_for(repair: &mut Repair, from: Millis, ms: Millis) -> [usize; 3] {
        let mut tried = Vec::new();
        for now in (from..from + ms).step_by(50) {
            while repair.is_overdue(now) {
                tried.extend(repair.begin(&SOURCES, 1, now));
            }
        }
        SOURCES.map(|source| tried.iter().filter(|it| **it == source).count())
    }

    #[test]
    fn peers_that_cannot_help_are_asked_ever_less_often_until_more_is_damaged() {
        let mut repair = Repair::new(0);
        repair.add(&KeyRange::of(b"a"), 0);
        assert_eq!(fail_for(&mut repair, 0, 1_000), [3, 3, 3]);
        fail_for(&mut repair, 1_000, 599_000);
        repair.add(&KeyRange::of(b"a"), 600_000);
        assert_eq!(fail_for(&mut repair, 600_000, 600_000), [1_200, 10, 10]);
        repair.add(&KeyRange::of(b"b"), 1_200_000);
        assert!(repair.has_hope(1_200_000));
    }

    #[test]
    fn too_many_ranges_become_one() {
        let mut repair = Repair::new(0);
        (0..=RANGES_MAX).for_each(|key| repair.add(&KeyRange::of(&key.to_be_bytes()), 0));
        assert_eq!(repair.unreadable().len(), 1);
        assert!((0..=RANGES_MAX).all(|key| repair.unreadable().contains(&key.to_be_bytes())));
    }
}
