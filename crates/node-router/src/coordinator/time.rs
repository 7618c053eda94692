//! The one time at which a batch executes, although its shards answer at different ones.
//!
//! - *Divisible transactions* execute in every shard at the time of their planning, if that is near its clock. Each shard reports the
//!   first expiry among the keys. If that is no later than some shard's clock, another of the keys may be
//!   gone there, so the batch runs again.
//! - *A read set* executes at a time that is no earlier than anything it shows. A later round that may show
//!   a later change or expiry advances the time. Otherwise it stays, since scripts derive keys from it.
//!   Listings are taken as of that time, so they are repeated if it advances.
//! - *Keys that expire meanwhile* would fail every validation of a large read set. So shards keep held keys,
//!   and validate them as of the fetch, or as of the latest expiry that any command has seen there.

use crate::coordinator::known_commits::KnownCommits;
use quorate_base::{Index, Millis, ShardId};
use quorate_node_executor::participant::answers::UNVOUCHED;
use quorate_protocol::peer::stale::Shown;

/// How often the time of a read set advances.
/// At the bound: it stays, and any expiry fails the validation.
const ADVANCES_MAX: u32 = 32;

/// Whether a batch's time fits its shards' answers.
#[derive(Debug, Default)]
pub(crate) struct BatchTime {
    /// For each shard, a log index that existed before the read set's time.
    known: KnownCommits,
    /// An answer may show something that happened after that time.
    is_behind: bool,
    advances: u32,
    /// The first expiry among the keys of a divisible transaction.
    first_expiry: Option<Millis>,
    planned_at: Millis,
}

impl BatchTime {
    /// Records what was known when the read set got its time.
    pub(crate) fn set_known(&mut self, commits: &KnownCommits, shown: impl Iterator<Item = Shown>) {
        self.known = commits.clone();
        shown.for_each(|it| self.known.note(it.shard, it.index.max(self.known.of(it.shard))));
    }

    /// Takes note of a fetch that shows other keys or versions than the shard's last one.
    pub(crate) fn on_news(&mut self, shard: ShardId, observed: Index, commit: Index) {
        self.is_behind |= commit == UNVOUCHED || observed > self.known.of(shard);
    }

    /// Takes note of holds on whole shards, whose listings show all changes until now.
    pub(crate) fn on_hold(&mut self) {
        self.is_behind = true;
    }

    /// Returns whether the next execution needs a later time, and counts on it to take one.
    pub(crate) fn advance(&mut self) -> bool {
        let advances = self.is_behind && self.advances < ADVANCES_MAX;
        if advances {
            (self.is_behind, self.advances) = (false, self.advances + 1);
        }
        advances
    }

    /// Whether the read set shows nothing later than its time.
    pub(crate) fn is_exact(&self) -> bool {
        !self.is_behind
    }

    /// Sets and returns the time of a divisible transaction.
    pub(crate) fn plan(&mut self, now: Millis) -> Millis {
        self.planned_at = now;
        now
    }

    pub(crate) fn note_expiry(&mut self, at: Millis) {
        self.first_expiry = Some(self.first_expiry.map_or(at, |first| first.min(at)));
    }

    /// Whether a key of a divisible transaction has expired by a shard's clock.
    pub(crate) fn has_expiry_by(&self, mut shown: impl Iterator<Item = Shown>) -> bool {
        shown.any(|shown| self.first_expiry.is_some_and(|at| at <= shown.time.max(self.planned_at)))
    }
}
