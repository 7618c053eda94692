//! The parts of a status report on where a space should be, and whether a node can reach it.

use super::NodeStatus;
use crate::ClusterMap;
use crate::config::Config;
use crate::locality::Locality;
use quorate_base::{Millis, ShardId, SpaceId};
use quorate_data::place::SpaceShards;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A space's [`Locality`] settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalityStatus {
    /// A region, `follow` or `any`.
    pub leaders: String,
    /// The regions of its voters; empty for all that the space may be in.
    pub voters: Vec<String>,
    /// The regions that hold a reader of each shard.
    pub readers: Vec<String>,
    /// The staleness bound of its reads.
    pub stale_ms: Option<Millis>,
    /// The bound also applies to connections that did not send `READONLY`.
    pub stale_for_all: bool,
}

/// Whether a node can serve a space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Availability {
    /// The space id.
    pub id: SpaceId,
    /// Its name.
    pub name: String,
    /// How many shards it has.
    pub shards: usize,
    /// Shards whose keys need a majority that the node does not reach.
    pub without_quorum: usize,
    /// Other shards, of which the node has reached no leader for longer than an election takes.
    pub without_leader: usize,
    /// Its founded shards, if there is a cluster map.
    pub shard_ids: Option<Vec<ShardId>>,
}

impl LocalityStatus {
    /// Returns `None` for a space with the default settings.
    pub(super) fn of(map: &ClusterMap, space: SpaceId) -> Option<Self> {
        let locality = &map.spaces.iter().find(|it| it.id == space)?.locality;
        (*locality != Locality::default()).then(|| Self {
            leaders: locality.leaders.name().into(),
            voters: locality.voters.clone(),
            readers: locality.readers.clone(),
            stale_ms: locality.stale_ms,
            stale_for_all: locality.stale_for_all,
        })
    }
}

pub(super) fn availability(
    config: &Config,
    map: Option<&ClusterMap>,
    without_quorum: &[ShardId],
    without_leader: &[ShardId],
) -> Vec<Availability> {
    // Until a migration is done, its source serves the target's keys.
    let migrations = map.iter().flat_map(|map| &map.moving);
    let waiting = migrations.filter(|it| !it.done && without_quorum.contains(&it.from));
    let lost: BTreeSet<_> = waiting.map(|it| it.to).chain(without_quorum.iter().copied()).collect();
    let of = |space: &SpaceShards| Availability {
        id: space.id,
        name: config.spaces[usize::from(space.id)].name.clone(),
        shards: space.count() as usize,
        without_quorum: space.shards().filter(|shard| lost.contains(shard)).count(),
        without_leader: space
            .shards()
            .filter(|it| without_leader.contains(it) && !lost.contains(it))
            .count(),
        shard_ids: map
            .map(|map| space.shards().filter(|it| !map.founders.contains_key(it)).collect()),
    };
    config.map.spaces().iter().chain(config.map.databases()).map(of).collect()
}

/// The round trip by which monitoring extends its timeouts; a stalled peer can report any.
/// At the bound: they grow no further.
const ROUND_TRIP_MS_MAX: Millis = 500;

impl NodeStatus {
    /// Returns the round trip to the farthest connected peer, for scaling timeouts.
    pub fn farthest_ms(&self) -> Millis {
        let us = self.peers.iter().filter_map(|peer| peer.round_trip_us).max();
        (us.unwrap_or(0) / 1_000).min(ROUND_TRIP_MS_MAX)
    }
}
