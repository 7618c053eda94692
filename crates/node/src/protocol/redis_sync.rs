//! What the node and the outside tell each other of whole data sets on their way from and to Redis.

use quorate_base::ShardId;
use quorate_data::table::Table;

/// What a client asks of the outside that is about whole data sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncTask {
    /// `REPLICAOF`: follow another server.
    Follow(Source),
    /// `REPLICAOF NO ONE`.
    Unfollow {
        /// Accept missing data.
        force: bool,
        /// What is missing according to the last report of the node that follows.
        missing: Option<String>,
    },
    /// `SAVE` and `BGSAVE`: write an RDB file.
    Save {
        /// The answer waits until it is complete.
        waits: bool,
    },
}

/// A Redis server that this node is to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The keys that are here may be deleted.
    pub replaces: bool,
}

/// How it stands with the server that this node follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceFacts {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// There is a connection, and all that was there when it began is here.
    pub is_up: bool,
    /// All of its keys are on their way.
    pub is_syncing: bool,
    /// Its replication id.
    pub id: String,
    /// Up to where in its stream of commands everything has been executed here.
    pub offset: u64,
    /// When it last said something, by the wall clock in seconds.
    pub heard_s: u64,
    /// Keys and commands that could not be taken over.
    pub left_out: u64,
    /// Why the data here is not a full copy, apart from `left_out`; otherwise empty.
    pub incomplete: String,
    /// The primaries, if the source is a Redis Cluster. `offset` is then the sum of theirs.
    pub primaries: Vec<PrimaryFacts>,
}

/// The replication link to one primary of a Redis Cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryFacts {
    /// `host:port`.
    pub address: String,
    /// It is connected, and its full sync is complete.
    pub is_up: bool,
    /// The replication offset that has been applied.
    pub offset: u64,
}

impl SourceFacts {
    /// The data that is known to be missing here, for an error message.
    pub fn missing(&self) -> Option<String> {
        if !self.incomplete.is_empty() {
            Some(self.incomplete.clone())
        } else if self.is_syncing {
            Some("a full sync is in progress".into())
        } else if self.left_out > 0 {
            Some(format!("{} keys or commands were left out (see the log)", self.left_out))
        } else {
            None
        }
    }

    /// Whether it has fields that nodes below level 14 cannot decode.
    pub(crate) fn has_details(&self) -> bool {
        !self.incomplete.is_empty() || !self.primaries.is_empty()
    }

    /// The state in Redis' words.
    pub(crate) fn state(&self) -> &'static str {
        match (self.is_up, self.is_syncing) {
            (true, _) => "connected",
            (false, true) => "sync",
            (false, false) => "connect",
        }
    }
}

/// How it stands with the RDB file of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaveFacts {
    /// When the one being written was begun, by the wall clock in seconds.
    pub begun_s: Option<u64>,
    /// When the last one was complete.
    pub last_s: Option<u64>,
    /// How long that took.
    pub took_s: Option<u64>,
    /// The last attempt failed.
    pub has_failed: bool,
}

/// The table of a shard as of the moment of a cut.
pub struct CutTable {
    /// Whose table.
    pub shard: ShardId,
    /// The database of its keys, as clients number it.
    pub database: u8,
    /// The same database as it is inside, which tells how its keys are named.
    pub inside: u8,
    /// The same state for as long as it lives.
    pub table: Box<dyn Table>,
}

impl std::fmt::Debug for CutTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CutTable").field("shard", &self.shard).finish_non_exhaustive()
    }
}
