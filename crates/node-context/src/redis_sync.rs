//! Data transfer from and to Redis: following a server (`REPLICAOF`) and writing RDB files
//! (`BGSAVE`).
//!
//! The runtime holds the connection to the source, submits its commands as a trusted client, and
//! writes the files. This module tracks the state of both.
//!
//! Following is a stored setting ([`Authority`]), so all nodes reject client writes and keep expired keys
//! until the source deletes them, also after a restart. One node holds the connection and routes the
//! commands like any client's. Requests carry the version of that setting under which their client's
//! worker accepted them, which fences off stale writers. A lease stops a node that is cut off.
//!
//! An RDB file is a consistent *cut*. New flushes are held back; once none is running, a job that
//! holds all shards starts a flush of each in one turn. Each table goes to the runtime as soon as
//! that flush completes (`node-admin/src/redis_sync.rs`).

use quorate_cluster::definitions::Authority;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::redis_sync::{SaveFacts, SourceFacts};
use quorate_protocol::request::Origin;
use std::collections::BTreeMap;

/// The state of `REPLICAOF` and `BGSAVE`.
#[derive(Debug, Default)]
pub struct RedisSync {
    pub source: Option<Box<SourceFacts>>,
    /// The stored record says that a full sync has begun and not ended.
    pub is_partial: bool,
    pub authority: Authority,
    pub save: SaveFacts,
    /// A cut is pending or in progress, which holds back other flushes.
    pub cuts: bool,
    /// The number of the authority that each other worker has announced. Messages between two workers
    /// keep their order, so it is the one under which that worker accepted its current request.
    announced: BTreeMap<WorkerId, u64>,
}

impl RedisSync {
    /// Returns the followed server, if any. Only its commands may then change data.
    #[inline]
    pub fn source(&self) -> Option<&SourceFacts> {
        self.source.as_deref()
    }

    /// Whether the keys are only a part of the followed server's, so that clients must not read them.
    pub fn is_loading(&self) -> bool {
        self.source().is_some_and(|source| source.is_syncing || self.is_partial)
    }

    /// Returns the cluster setting that determines who may write.
    #[inline]
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    pub fn note_announced(&mut self, worker: WorkerId, number: u64) {
        self.announced.insert(worker, number);
    }

    /// Returns the number of the authority under which a request was accepted. `own` is this worker.
    #[inline]
    pub fn authority_of(&self, origin: Origin, own: WorkerId) -> u64 {
        match origin {
            Origin::Remote { worker, .. }
            | Origin::Gather { worker, .. }
            | Origin::InternalRequest { worker, .. }
                if worker != own =>
            {
                self.announced.get(&worker).copied().unwrap_or(0)
            }
            _ => self.authority.number,
        }
    }

    /// Returns the state of the RDB save.
    pub fn save(&self) -> SaveFacts {
        self.save
    }

    /// Whether flushes have to wait.
    pub fn holds_flushes(&self) -> bool {
        self.cuts
    }
}
