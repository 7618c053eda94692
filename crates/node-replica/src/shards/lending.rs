//! A shard's home worker lends it to another worker whose job needs several shards at once.
//!
//! Each shard has a queue of claims at its home. The first claim holds the shard, and while any
//! claim exists, ordinary commands queue as jobs. A shard moves only when it is *quiet*: its changes
//! are submitted to the journal, though perhaps not durable, and no flush waits for them. Operations on a
//! lent shard wait for its return.

use crate::shards::Shards;
use crate::shards::shard::Shard;
use quorate_base::ShardId;
use quorate_node_context::per_shard::PerShard;
use quorate_protocol::ids::{JobId, WorkerId, home};
use quorate_protocol::message::LentShard;
use std::collections::{BTreeMap, VecDeque};

/// A job that holds or waits for a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A job of this worker.
    Local(JobId),
    /// A job of another worker, with all shards that it asked this home for.
    Remote { worker: WorkerId, job: JobId, shards: Vec<ShardId> },
}

/// A waiter, or a watch, to be removed from a key of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    pub shard: ShardId,
    pub key: Vec<u8>,
    pub worker: WorkerId,
    /// The job that waits; `None` for a watch.
    pub job: Option<JobId>,
}

#[derive(Debug, Default)]
pub(crate) struct Lending {
    /// The claim queue of each home shard.
    claims: PerShard<VecDeque<Claim>>,
    /// Foreign shards to be returned as soon as they are quiet.
    returning: Vec<ShardId>,
    /// Releases deferred until their shard returns.
    releases: Vec<Release>,
}

impl Shards {
    /// True if commands may use this shard at once: it is at home, here, and unclaimed.
    #[inline]
    pub fn is_free(&self, shard: ShardId) -> bool {
        self.is_at_home(shard) && self.lending.claims[shard].is_empty()
    }

    /// Whether a shard is at home and here. Background work may use it even if it is claimed, since a job
    /// executes in one step.
    pub(crate) fn is_at_home(&self, shard: ShardId) -> bool {
        self.get(shard).is_some_and(|local| !local.damage.is_unserved()) && self.is_home(shard)
    }

    /// Whether a transaction has listed the shard's keys, and holds them all.
    pub fn is_held(&self, shard: ShardId) -> bool {
        self[shard].replica.as_ref().is_some_and(|replica| replica.holds.has_whole())
    }

    /// Whether a shard is local and has no unsubmitted change or flush.
    fn is_quiet(&self, shard: ShardId) -> bool {
        let rests = |local: &Shard| local.flush.is_none();
        self.get(shard).is_some_and(rests) && !self.has_changes(shard)
    }

    /// Queues a claim on home shards.
    pub fn claim(&mut self, shards: &[ShardId], claim: &Claim) {
        for &shard in shards {
            self.lending.claims[shard].push_back(claim.clone());
        }
    }

    /// Returns the claim that holds a home shard or gets it next.
    pub fn first_claim(&self, shard: ShardId) -> Option<&Claim> {
        self.lending.claims[shard].front()
    }

    /// Whether `job` holds all of these home shards.
    pub fn are_held_by(&self, job: JobId, shards: &[ShardId]) -> bool {
        let is_held = |shard| {
            self.first_claim(shard) == Some(&Claim::Local(job)) && self.get(shard).is_some()
        };
        shards.iter().all(|&shard| is_held(shard))
    }

    /// Removes shards for a remote job, if its claim is first on each and all are quiet.
    pub fn lend(&mut self, to: WorkerId, of: JobId, shards: &[ShardId]) -> Option<Vec<LentShard>> {
        let is_next = |claim: &Claim| matches!(claim, Claim::Remote { worker, job, .. } if (*worker, *job) == (to, of));
        let is_ready = |shard| self.first_claim(shard).is_some_and(is_next) && self.is_quiet(shard);
        if !shards.iter().all(|&shard| is_ready(shard)) {
            return None;
        }
        Some(shards.iter().map(|&shard| self.take_out(shard)).collect())
    }

    /// Inserts borrowed shards.
    pub fn borrow(&mut self, shards: Vec<LentShard>) {
        shards.into_iter().for_each(|lent| self.take_in(lent));
    }

    /// Ends a job's claims.
    pub fn release(&mut self, shards: &[ShardId], job: JobId) {
        for &shard in shards {
            self.lending.claims[shard].pop_front_if(|claim| *claim == Claim::Local(job));
        }
    }

    /// Schedules the borrowed ones among `shards` for return.
    pub fn end_borrowing(&mut self, shards: &[ShardId]) {
        let borrowed = shards.iter().filter(|shard| home(**shard, self.workers) != self.worker);
        self.lending.returning.extend(borrowed);
    }

    /// Removes the borrowed shards that can return now, grouped by home.
    pub fn give_back(&mut self) -> BTreeMap<WorkerId, Vec<LentShard>> {
        let mut quiet = BTreeMap::<WorkerId, Vec<LentShard>>::new();
        for shard in std::mem::take(&mut self.lending.returning) {
            if self.is_quiet(shard) {
                let lent = self.take_out(shard);
                quiet.entry(home(shard, self.workers)).or_default().push(lent);
            } else {
                self.lending.returning.push(shard);
            }
        }
        quiet
    }

    /// Inserts returned shards, and returns the deferred releases.
    pub fn take_back(&mut self, shards: Vec<LentShard>) -> Vec<Release> {
        for lent in shards {
            let shard = lent.keyspace.shard();
            self.take_in(lent);
            self.lending.claims[shard].pop_front();
        }
        std::mem::take(&mut self.lending.releases)
    }

    /// Defers a release until its shard returns.
    pub fn release_later(&mut self, release: Release) {
        self.lending.releases.push(release);
    }

    /// Whether no borrowed shard awaits its return.
    pub fn has_returned_all(&self) -> bool {
        self.lending.returning.is_empty()
    }

    /// Whether no claim, return or release is pending.
    pub fn is_nothing_lent(&self) -> bool {
        let Lending { claims, returning, releases } = &self.lending;
        returning.is_empty() && releases.is_empty() && claims.values().all(VecDeque::is_empty)
    }

    fn take_out(&mut self, shard: ShardId) -> LentShard {
        assert!(
            self.is_quiet(shard),
            "shard {shard} is lent with a journal write or flush pending"
        );
        let local = self.take(shard).expect("it was just seen");
        let keyspace = self.db.remove(shard).expect("log and data stay together");
        LentShard { shard: local, keyspace }
    }

    fn take_in(&mut self, lent: LentShard) {
        let LentShard { shard, keyspace } = lent;
        let mut shard = shard.downcast::<Shard>().expect("workers lend only shards");
        shard.turn = 0;
        let commit = &mut self.commits[shard.id];
        *commit = shard.log.commit().max(*commit);
        self.db.insert(keyspace);
        self.put(shard);
    }
}
