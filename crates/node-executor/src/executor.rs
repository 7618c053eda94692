//! The state of the executor layer.

use crate::atomic_unit::AtomicUnit;
use crate::gateways::Gateways;
use crate::jobs::Jobs;
use crate::locks::presence::Contacts;
use crate::locks::{Offer, Waiting};
use crate::read_set::ActiveReadSet;
use crate::script::cache::Scripts;
use quorate_base::{Millis, ShardId};
use quorate_node_context::per_shard::PerShard;
use std::collections::{BTreeSet, VecDeque};

/// The commands that a worker is executing, or that wait for shards, keys or data.
#[derive(Default)]
pub struct Executor {
    pub shards: PerShard<ShardWork>,
    pub jobs: Jobs,
    pub scripts: Scripts,
    pub unit: AtomicUnit,
    /// Set while commands execute on a read set.
    pub(crate) read_set: Option<ActiveReadSet>,
    /// The shards whose migrations are checked in the next turn, ahead of the periodic check.
    pub(crate) hurried: BTreeSet<ShardId>,
}

impl Executor {
    /// Returns what a shard's leader keeps about its gateways.
    #[inline]
    pub fn gateways(&self, shard: ShardId) -> &Gateways {
        &self.shards[shard].gateways
    }

    #[inline]
    pub fn gateways_mut(&mut self, shard: ShardId) -> &mut Gateways {
        &mut self.shards[shard].gateways
    }

    /// Returns the requests that wait for locked keys of a shard.
    #[inline]
    pub fn waiting(&self, shard: ShardId) -> &Waiting {
        &self.shards[shard].waiting
    }

    /// Returns when a shard's first offer to an unblocked client ends, or a ping or its answer is due.
    #[inline]
    pub fn shard_deadline(&self, shard: ShardId) -> Option<Millis> {
        let work = &self.shards[shard];
        work.offers
            .front()
            .map(|offer| offer.until)
            .into_iter()
            .chain(work.contacts.deadline())
            .min()
    }

    /// Whether the migrations of some shard should be checked at once.
    #[inline]
    pub fn is_hurried(&self) -> bool {
        !self.hurried.is_empty()
    }

    /// Returns those shards.
    pub fn take_hurried(&mut self) -> BTreeSet<ShardId> {
        std::mem::take(&mut self.hurried)
    }

    /// Drops the state of a shard that no longer exists.
    pub fn forget_shard(&mut self, shard: ShardId) {
        self.shards.reset(shard);
    }

    /// Panics if a command has left its state behind, so that the turn would commit half of it.
    #[inline]
    pub fn assert_between_commands(&self) {
        assert!(!self.unit.is_open(), "a turn ends inside an atomic unit");
        assert!(self.read_set.is_none(), "a turn ends while commands execute on a read set");
    }

    /// Panics unless the state is consistent. Call it between turns.
    pub fn check_invariants(&self) {
        self.assert_between_commands();
        self.jobs.check_invariants();
        self.scripts.check_invariants();
        self.shards.values().for_each(|shard| shard.waiting.check_invariants());
    }
}

/// What waits at, or is owed by, the replica of a shard that executes commands.
#[derive(Debug, Default)]
pub struct ShardWork {
    /// Requests for locked keys.
    pub(crate) waiting: Waiting,
    pub(crate) gateways: Gateways,
    pub(crate) contacts: Contacts,
    /// Elements reserved for unblocked clients.
    pub offers: VecDeque<Offer>,
    pub moves: crate::migration::source::Moves,
}
