//! Types that the node and the runtime exchange for Redis sync: following a server and writing RDB
//! files.

use quorate_base::ShardId;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::source_record::{SourceRecord, address_of};
use quorate_data::table::Table;
use std::sync::Arc;

/// A Redis sync task that the runtime executes for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncTask {
    /// `REPLICAOF`: follow another server.
    Follow(Source),

    /// `REPLICAOF NO ONE`.
    Unfollow {
        /// Accept missing data.
        force: bool,
    },
    /// `SAVE` and `BGSAVE`: write an RDB file.
    Save {
        /// The reply waits until the file is complete.
        waits: bool,
    },
}

/// How the replication id of a snapshot for a Redis replica begins: `quorate` in hexadecimal. By that any
/// node knows a replica that returns, also after a restart.
pub const SNAPSHOT_ID_PREFIX: &str = "71756f72617465";

/// A Redis server to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Existing keys may be deleted.
    pub replaces: bool,
}

/// The replication status of the followed server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceFacts {
    /// Its name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The link is connected, and its full sync is complete.
    pub is_up: bool,
    /// A full sync is in progress.
    pub is_syncing: bool,
    /// Commands have arrived that are not applied yet.
    pub is_behind: bool,
    /// Its replication id.
    pub id: String,
    /// The replication offset that has been applied.
    pub offset: u64,
    /// When it last sent data, in Unix seconds.
    pub heard_s: u64,
    /// The number of keys and commands that could not be imported.
    pub left_out: u64,
    /// Why the data here is not a full copy, apart from `left_out`; otherwise empty.
    pub incomplete: String,
    /// The primaries, if the source is a Redis Cluster. `offset` is then the sum of theirs.
    pub primaries: Vec<PrimaryFacts>,
}

pub use quorate_cluster::source_record::PrimaryFacts;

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

    /// Returns `record` with the positions in this report.
    pub fn update(&self, record: SourceRecord) -> SourceRecord {
        let only = PrimaryFacts {
            address: address_of(&self.host, self.port),
            is_up: self.is_up,
            offset: self.offset,
            id: self.id.clone(),
        };
        let mut links = if self.primaries.is_empty() { vec![only] } else { self.primaries.clone() };
        for (link, stored) in links.iter_mut().zip(&record.links).filter(|it| it.0.id.is_empty()) {
            link.id.clone_from(&stored.id);
        }
        SourceRecord {
            is_behind: self.is_behind,
            heard_s: self.heard_s,
            id: self.id.clone(),
            links,
            ..record
        }
    }

    /// Whether its message needs the optional fields.
    pub(crate) fn has_details(&self) -> bool {
        !self.incomplete.is_empty() || !self.primaries.is_empty() || self.is_behind
    }

    /// Returns Redis' name for the link state.
    pub fn state(&self) -> &'static str {
        match (self.is_up, self.is_syncing) {
            (true, _) => "connected",
            (false, true) => "sync",
            (false, false) => "connect",
        }
    }
}

/// The status of this node's RDB file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SaveFacts {
    /// When the save in progress began, in Unix seconds.
    pub begun_s: Option<u64>,
    /// When the last save completed, in Unix seconds.
    pub last_s: Option<u64>,
    /// The duration of the last save.
    pub took_s: Option<u64>,
    /// The last attempt failed.
    pub has_failed: bool,
    /// The connected clients that were sent a file for `PSYNC`.
    pub replicas: usize,
}

/// What all tables of a consistent cut have in common.
#[derive(Debug, Default)]
pub struct Cut {
    pub number: u64,
    /// The libraries and the numbers of the databases at that moment.
    pub definitions: Definitions,
}

/// A shard's table as of a consistent cut.
pub struct CutTable {
    pub cut: Arc<Cut>,
    /// The shard.
    pub shard: ShardId,
    /// The database of its keys, as clients number it.
    pub database: u8,
    /// The internal database number, which determines how its keys are encoded.
    pub inside: u8,
    /// An immutable snapshot of the table.
    pub table: Box<dyn Table>,
}

impl std::fmt::Debug for CutTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CutTable").field("shard", &self.shard).finish_non_exhaustive()
    }
}
