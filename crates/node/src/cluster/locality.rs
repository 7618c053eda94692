//! The settings with which a strong space keeps its data near its users.

use quorate_base::Millis;

/// Where a space's leaders and replicas are, and how stale its reads may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locality {
    /// Where its shards are led.
    pub leaders: Leaders,
    /// The regions of its voters; empty for all that the space may be in.
    pub voters: Vec<String>,
    /// The regions that hold a non-voting replica of each shard.
    pub readers: Vec<String>,
    /// The staleness bound of its reads; `None` if they are linearizable.
    pub stale_ms: Option<Millis>,
    /// Whether the bound applies to all connections, not only to those that sent `READONLY`.
    pub stale_for_all: bool,
}

/// Where the shards of a space are led.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Leaders {
    /// Spread evenly over the voters.
    #[default]
    Any,
    /// In the region that a shard's requests come from.
    Follow,
    /// In this region.
    Region(String),
}

impl Leaders {
    /// Returns the region, if one is named.
    pub fn region(&self) -> Option<&str> {
        match self {
            Self::Region(region) => Some(region),
            Self::Any | Self::Follow => None,
        }
    }
}
