//! The topics that a peer has announced on the current link.

use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer::topics::{Topic, Topics};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Filter {
    by_worker: BTreeMap<WorkerId, BTreeSet<Topic>>,
    /// Until all its workers have announced theirs, the peer gets everything.
    is_complete: bool,
}

impl Filter {
    pub(super) fn apply(&mut self, new: &Topics) {
        if new.is_complete {
            self.by_worker.insert(new.worker, BTreeSet::new());
        }
        self.by_worker.entry(new.worker).and_modify(|known| known.extend(&new.topics));
        self.is_complete = self.by_worker.len() == usize::from(new.workers);
    }

    pub(super) fn passes(&self, topics: [Topic; 3]) -> bool {
        !self.is_complete
            || self.by_worker.values().any(|known| topics.iter().any(|it| known.contains(it)))
    }
}
