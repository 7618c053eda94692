//! The topics that a peer has announced on the current link.

use quorate_base::Millis;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::peer::feed::Item;
use quorate_protocol::peer::topics::{EVERYTHING, Topic, Topics};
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
            self.by_worker.insert(new.worker, new.topics.iter().copied().collect());
        } else if let Some(known) = self.by_worker.get_mut(&new.worker) {
            known.insert(EVERYTHING);
        }
        self.is_complete = self.by_worker.len() == usize::from(new.workers);
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = WorkerId> {
        self.by_worker.keys().copied()
    }

    pub(super) fn passes(&self, topics: [Topic; 3]) -> bool {
        !self.is_complete
            || self.by_worker.values().any(|known| topics.iter().any(|it| known.contains(it)))
    }
}

/// Topics share this many records, besides that of [`EVERYTHING`].
const BUCKETS: Topic = 1_024;

/// For each topic, when the latest item was published that was skipped and never sent.
#[derive(Default)]
pub(super) struct Forgotten(BTreeMap<Topic, Millis>);

impl Forgotten {
    pub(super) fn note(&mut self, item: &Item, at: Millis) {
        for topic in item.topics().into_iter().flatten() {
            let latest = self.0.entry(bucket(topic)).or_default();
            *latest = at.max(*latest);
        }
    }

    /// Whether a new subscription may lack an item.
    pub(super) fn concerns(&self, new: &Topics) -> bool {
        !new.is_complete && new.topics.iter().any(|it| self.0.get(&bucket(*it)) > Some(&new.since))
    }
}

fn bucket(topic: Topic) -> Topic {
    if topic == EVERYTHING { topic } else { topic % BUCKETS }
}
