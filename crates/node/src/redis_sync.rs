//! Whole data sets from and to Redis: the server that this node follows (`REPLICAOF`), and RDB files of
//! its own data (`BGSAVE`).
//!
//! The outside does the work: it holds the connection to that server, whose commands it hands in as a
//! client that is trusted, and writes the files. This part knows how that stands.
//!
//! In a cluster one node holds the connection and executes what comes like a client, wherever the keys
//! are. That the cluster follows is one of its settings ([`Authority`]), so that all nodes refuse writes of
//! clients and keep expired keys until the server deletes them. Requests say which change of that their
//! gateway knows, so that nothing is written in the name of one that is over. When the node that holds
//! the connection ends, the cluster stays as it is until somebody says REPLICAOF again; the log and the
//! status say so.
//!
//! A file shows the data as of one moment. Once no flush is under way, and none begins, a job that holds
//! all shards begins a flush of each in one turn, the *cut*; each table is handed out as soon as it
//! contains that flush (`redis_sync/worker.rs`).

use crate::cluster::definitions::Authority;
use crate::protocol::redis_sync::{SaveFacts, SourceFacts};

mod worker;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct RedisSync {
    source: Option<Box<SourceFacts>>,
    /// The outside of this node follows a server. In a cluster it does so first, and then the cluster
    /// comes to know; a process that has just begun does not.
    is_followed_here: bool,
    /// Of the cluster that this node is part of.
    authority: Authority,
    save: SaveFacts,
    /// A cut is to be made, or under way: no other flush begins.
    cuts: bool,
}

impl RedisSync {
    /// The server that this node follows. Then only what comes from there may change data.
    #[inline]
    pub(crate) fn source(&self) -> Option<&SourceFacts> {
        self.source.as_deref()
    }

    /// Who changes the data of this node's cluster.
    #[inline]
    pub(crate) fn authority(&self) -> &Authority {
        &self.authority
    }

    /// How it stands with the RDB file.
    pub(crate) fn save(&self) -> SaveFacts {
        self.save
    }

    /// Whether flushes have to wait.
    pub(crate) fn holds_flushes(&self) -> bool {
        self.cuts
    }
}
