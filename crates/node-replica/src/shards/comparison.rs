//! Compares the replicas of a strong shard, to find wrong content that has valid checksums.
//!
//! ```text
//!  leader                                   follower
//!  flushes at its current index
//!    ├── BEGIN index ─────────────────────────▶│ replays up to that index, and flushes there
//!    │ hashes that table                       │ hashes that table
//!    │◀──────────────────────── DIGEST ────────┤
//!    ├── VERDICT ─────────────────────────────▶│ if outvoted, it asks for a snapshot
//! ```
//!
//! Replay pauses only until the flush has begun. A follower that is already past the index, or is late,
//! has no digest, and takes part in the next comparison.

use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis};
use quorate_data::table::{Digest, Table};
use quorate_protocol::peer::comparison::Verdict;
use std::collections::{BTreeMap, BTreeSet};

/// How long a replica may take to begin its flush.
/// At the bound: it has no digest, and its replay continues.
const BEGIN_MS_MAX: Millis = 1_000;

/// The pause after a comparison, as a multiple of its duration.
const PAUSE_FACTOR: Millis = 100;

/// How much shorter that pause is if a replica was left out.
const RETRIES_PER_PAUSE: Millis = 10;

/// The pause between two comparisons of a shard.
/// At the bound: it stops growing with the shard.
const PAUSE_MS_MAX: Millis = 24 * 3_600_000;

/// A follower may hash the tables of many leaders first, so it gets this multiple of the leader's time.
const TIMEOUT_FACTOR: Millis = 16;

/// A replica's part in the comparisons of its shard.
#[derive(Default)]
pub struct Comparisons {
    pub(crate) running: Option<Comparison>,
    /// When this replica begins the next one, if it leads.
    due_at: Millis,
    /// The comparison whose verdict a follower awaits.
    answered: Option<(NodeId, u64)>,
    /// The last verdict, and its wall-clock time.
    last: Option<(Verdict, Millis)>,
    /// The verdicts so far that were not [`Verdict::Equal`].
    differences: u64,
}

pub(crate) struct Comparison {
    pub(crate) id: u64,
    pub(crate) leader: NodeId,
    /// `None` until the leader has chosen it.
    pub(crate) index: Option<Index>,
    pub(crate) stage: Stage,
    began_at: Millis,
    /// On the leader: the followers that have yet to answer, and the answers.
    pub(crate) missing: BTreeSet<NodeId>,
    digests: BTreeMap<NodeId, Option<u64>>,
}

pub(crate) enum Stage {
    /// The flush at the index has not begun.
    Replaying,
    Flushing,
    /// The digest is `None` while a step is being read.
    Hashing(Box<dyn Table>, Option<Digest>),
    Collecting {
        until: Millis,
    },
}

impl Comparison {
    pub(crate) fn new(id: u64, leader: NodeId, index: Option<Index>, now: Millis) -> Self {
        let (missing, digests) = Default::default();
        Self { id, leader, index, stage: Stage::Replaying, began_at: now, missing, digests }
    }

    pub(crate) fn is_late(&self, now: Millis) -> bool {
        matches!(self.stage, Stage::Replaying) && now >= self.began_at + BEGIN_MS_MAX
    }

    /// Records a follower's answer, which is `None` if it has failed or is gone.
    pub(crate) fn add(&mut self, node: NodeId, digest: Option<u64>) {
        if self.missing.remove(&node) {
            self.digests.insert(node, digest);
        }
    }

    /// Records the leader's own digest, and waits at least `least_ms` for the others.
    pub(crate) fn collect(&mut self, digest: u64, now: Millis, least_ms: Millis) {
        self.digests.insert(self.leader, Some(digest));
        let until = now + least_ms + TIMEOUT_FACTOR * (now - self.began_at);
        self.stage = Stage::Collecting { until };
    }

    pub(crate) fn is_collected(&self, now: Millis) -> bool {
        matches!(self.stage, Stage::Collecting { until } if self.missing.is_empty() || now >= until)
    }

    /// Returns a verdict for each replica that has a digest, if there are several.
    pub(crate) fn verdicts(&self) -> Vec<(NodeId, Verdict)> {
        let all =
            Vec::from_iter(self.digests.iter().filter_map(|(node, it)| Some((*node, (*it)?))));
        let count = |digest: u64| all.iter().filter(|(_, other)| *other == digest).count();
        let majority = all.iter().map(|(_, it)| *it).find(|it| 2 * count(*it) > all.len());
        let verdict = |digest| match majority {
            Some(majority) if majority == digest => Verdict::Equal,
            Some(_) => Verdict::Outvoted,
            None => Verdict::Undecided,
        };
        all.iter().filter(|_| all.len() > 1).map(|(node, it)| (*node, verdict(*it))).collect()
    }
}

impl Comparisons {
    /// Whether replay must wait before the entry at `index`.
    #[inline]
    pub(crate) fn holds_back(&self, index: Index) -> bool {
        self.running.as_ref().is_some_and(|it| {
            matches!(it.stage, Stage::Replaying) && it.index.is_some_and(|last| index > last)
        })
    }

    pub(crate) fn due_at(&self) -> Millis {
        self.due_at
    }

    /// Ends the running comparison and schedules the next, at least `retry_ms` later.
    pub(crate) fn end(&mut self, now: Millis, retry_ms: Millis) -> Option<Comparison> {
        let ended = self.running.take()?;
        let is_complete = ended.missing.is_empty()
            && matches!(ended.stage, Stage::Collecting { .. })
            && ended.digests.values().all(Option::is_some);
        let pause = (PAUSE_FACTOR * (now - ended.began_at)).min(PAUSE_MS_MAX);
        let pause = pause.max(RETRIES_PER_PAUSE * retry_ms);
        self.due_at = now + if is_complete { pause } else { pause / RETRIES_PER_PAUSE };
        self.answered = Some((ended.leader, ended.id));
        Some(ended)
    }

    /// Records a verdict. Returns false unless it is the first on the last comparison.
    pub(crate) fn accept(&mut self, of: (NodeId, u64), verdict: Verdict, wall: Millis) -> bool {
        let is_awaited = self.answered.take_if(|answered| *answered == of).is_some();
        if is_awaited {
            self.last = Some((verdict, wall));
            self.differences += u64::from(verdict != Verdict::Equal);
        }
        is_awaited
    }

    /// Returns the wall-clock time of the last verdict.
    pub fn compared_at(&self) -> Option<Millis> {
        self.last.map(|(_, wall)| wall)
    }

    pub fn differences(&self) -> u64 {
        self.differences
    }

    pub fn is_undecided(&self) -> bool {
        matches!(self.last, Some((Verdict::Undecided, _)))
    }
}
