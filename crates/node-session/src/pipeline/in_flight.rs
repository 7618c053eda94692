//! What a client has in flight, so that later commands can wait for it (`pipeline/barriers.rs`).

use quorate_protocol::ids::WorkerId;
use smallvec::SmallVec;

/// One client's unanswered commands.
#[derive(Debug, Default)]
pub struct InFlight {
    /// In a cluster: where it writes.
    pub(crate) writes: Writes,
    /// On a standalone node: the workers that have got commands since the last barrier.
    pub(crate) workers: SmallVec<[WorkerId; 4]>,
    /// The workers that have yet to pass the barrier.
    pub(crate) awaited: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Writes {
    #[default]
    None,
    /// The place hash of the only key.
    Key(u64),
    Several,
}

impl InFlight {
    /// Records a write that follows `unanswered` commands.
    #[inline]
    pub(crate) fn note_write(&mut self, only_key: Option<u64>, unanswered: usize) {
        let own = only_key.map_or(Writes::Several, Writes::Key);
        let is_alone = unanswered == 0 || [Writes::None, own].contains(&self.writes);
        self.writes = if is_alone { own } else { Writes::Several };
    }

    /// Returns the workers that may have yet to execute a command, if the client has `unanswered` ones.
    #[inline]
    pub(crate) fn workers(&self, unanswered: usize) -> &[WorkerId] {
        if unanswered == 0 { &[] } else { &self.workers }
    }

    /// Records a forwarded command that follows `unanswered` ones.
    #[inline]
    pub(crate) fn note_forward(&mut self, worker: WorkerId, unanswered: usize) {
        if unanswered == 0 {
            self.workers.clear();
        }
        if !self.workers.contains(&worker) {
            self.workers.push(worker);
        }
    }
}
