//! A worker borrows shards for all its waiting jobs at once, in one *loan*.
//!
//! The loan is requested at the end of a turn and lasts for the turn in which it is granted. Meanwhile
//! the worker uses the shards like its own, so its clients' pipelines continue in order, and everything
//! shares one frame.

use quorate_base::ShardId;
use quorate_protocol::ids::JobId;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(crate) struct Loan {
    /// The jobs that wait for a loan, and the shards that the next one needs.
    members: Vec<JobId>,
    wanted: BTreeSet<ShardId>,
    /// The job that acquires or holds the shards, and those shards, ascending.
    current: Option<(JobId, Vec<ShardId>)>,
    is_open: bool,
    /// The shards that no further job of the open loan may use.
    yielded: BTreeSet<ShardId>,
}

impl Loan {
    /// Whether the open loan has this shard.
    #[inline]
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.is_open
            && self.current.as_ref().is_some_and(|(_, all)| all.binary_search(&shard).is_ok())
            && !self.yielded.contains(&shard)
    }

    /// Leaves a shard to another worker's blocked client, which goes before this worker's next commands.
    pub(crate) fn yield_shard(&mut self, shard: ShardId) {
        if self.has(shard) {
            self.yielded.insert(shard);
        }
    }

    pub(crate) fn add_member(&mut self, job: JobId, shards: &[ShardId]) {
        self.members.push(job);
        self.wanted.extend(shards);
    }

    /// Returns the shards to request, unless a loan is under way or none is needed.
    pub(crate) fn take_wanted(&mut self) -> Option<Vec<ShardId>> {
        let is_due = self.current.is_none() && !self.members.is_empty();
        is_due.then(|| std::mem::take(&mut self.wanted).into_iter().collect())
    }

    pub(crate) fn on_requested(&mut self, job: JobId, shards: Vec<ShardId>) {
        self.current = Some((job, shards));
    }

    /// Opens the loan and returns all waiting jobs. Those that it does not cover must be added again.
    pub(crate) fn open(&mut self) -> Vec<JobId> {
        self.is_open = true;
        self.wanted.clear();
        std::mem::take(&mut self.members)
    }

    /// Ends an open loan, and returns its job and shards.
    pub(crate) fn close(&mut self) -> Option<(JobId, Vec<ShardId>)> {
        self.yielded.clear();
        self.current.take_if(|_| std::mem::take(&mut self.is_open))
    }
}
