//! Lets a read over several shards finish in one round if its keys have not changed lately.
//!
//! Each answer to a fetch says which log index the read has observed, and the shard's commit index. If
//! a coordinator knew the observed index to be committed when it sent the fetch, the keys had the same
//! values then. If that holds in every shard, the replies are a snapshot of that moment.

use quorate_base::{Index, ShardId};
use quorate_node_executor::participant::answers::UNVOUCHED;
use std::collections::BTreeMap;

/// A commit index for each shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownCommits(BTreeMap<ShardId, Index>);

impl KnownCommits {
    /// Returns what is known about `shards` now.
    pub(crate) fn select(&self, shards: impl Iterator<Item = ShardId>) -> Self {
        Self(shards.filter_map(|shard| Some((shard, *self.0.get(&shard)?))).collect())
    }

    pub(crate) fn of(&self, shard: ShardId) -> Index {
        self.0.get(&shard).copied().unwrap_or(0)
    }

    /// Records an answer's commit index. It may be lower than the last, after a forced recovery.
    pub(crate) fn note(&mut self, shard: ShardId, commit: Index) {
        self.0.insert(shard, commit);
    }

    /// Whether an answer shows only what was known to be committed.
    pub(crate) fn covers(&self, shard: ShardId, observed: Index, commit: Index) -> bool {
        commit != UNVOUCHED
            && self.0.get(&shard).is_some_and(|known| (observed..=commit).contains(known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_covered_by_what_was_known_before_it_was_asked_for() {
        let mut known = KnownCommits::default();
        known.note(1, 10);
        let before = known.select([1, 2].into_iter());
        known.note(1, 20);
        assert!(before.covers(1, 10, 20) && !before.covers(1, 11, 20));
        assert!(!before.covers(2, 0, 20), "nothing was known");
        assert!(!before.covers(1, 0, UNVOUCHED));
        assert!(!before.covers(1, 5, 9), "the log was cut short");
    }
}
