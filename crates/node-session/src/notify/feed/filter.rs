//! The topics that a peer has announced on the current link.

use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer::topics::{Topic, Topics, UNFILTERED};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Filter {
    by_worker: BTreeMap<WorkerId, BTreeSet<Topic>>,
    /// Until all its workers have announced theirs, the peer gets everything.
    is_complete: bool,
    /// The feed's last number when the peer first added a topic while this filter was in effect.
    added_at: Option<u64>,
}

impl Filter {
    /// If this lifts the filter, returns the number after which unannounced subscriptions may have begun.
    pub(super) fn apply(&mut self, new: &Topics, last: u64) -> Option<u64> {
        if !new.is_complete && !self.is_lifted() {
            self.added_at.get_or_insert(last);
        }
        if new.is_complete {
            self.by_worker.insert(new.worker, BTreeSet::new());
        }
        self.by_worker.entry(new.worker).and_modify(|known| known.extend(&new.topics));
        self.is_complete = self.by_worker.len() == usize::from(new.workers);
        if self.is_lifted() { self.added_at.take() } else { None }
    }

    fn is_lifted(&self) -> bool {
        self.by_worker.values().any(|known| known.contains(&UNFILTERED))
    }

    pub(super) fn passes(&self, topics: [Topic; 3]) -> bool {
        self.is_lifted() || self.wants(topics)
    }

    /// Whether the peer may have a subscriber for these topics.
    pub(super) fn wants(&self, topics: [Topic; 3]) -> bool {
        !self.is_complete
            || self.by_worker.values().any(|known| topics.iter().any(|it| known.contains(it)))
    }
}
