//! Reasons why a move that is due cannot start.

use crate::moves::Action;
use crate::state::Name;
use crate::text::{bytes, named, seconds};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use std::fmt;

/// What blocks a shard's next move.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// The previous move is still in progress.
    UnderWay(Action),
    /// A replica is still catching up.
    Copying {
        /// The replica's node.
        node: NodeId,
    },
    /// An unreachable node may still come back.
    MayReturn {
        /// The unreachable node.
        node: NodeId,
        /// How long it has been gone.
        gone_ms: Millis,
        /// When its replicas are replaced.
        after_ms: Millis,
    },
    /// A node is at its limit of concurrent moves.
    NodeBusy {
        /// The busy node.
        node: NodeId,
        /// Its snapshots or leadership transfers in flight.
        moves: u32,
        /// The limit.
        max: u32,
    },
    /// The cluster is at its limit of concurrently changing shards.
    ShardsMoving {
        /// Shards that are changing.
        moving: usize,
        /// The limit at this urgency.
        max: usize,
    },
    /// The cluster is at its limit of bytes in flight.
    BytesMoving {
        /// Bytes in flight.
        moving: u64,
        /// Bytes that this move would add.
        more: u64,
        /// The limit at this urgency.
        max: u64,
    },
    /// The number of voters would stay even until a second replica has caught up.
    WouldBeEven {
        /// Voters now.
        voters: usize,
        /// The replication factor.
        wanted: usize,
        /// Why each zone cannot take the second replica.
        zones: Vec<ZoneRefusal>,
    },
    /// Too few voters are alive to commit a change.
    QuorumLost {
        /// Live voters.
        alive: usize,
        /// All voters.
        voters: usize,
    },
    /// No leader is known; the live voters will elect one.
    NoLeader,
    /// No other voter is alive and caught up.
    NoSuccessor {
        /// The current leader.
        leader: NodeId,
    },
    /// Removing this voter would leave no quorum or too few healthy replicas.
    Needed {
        /// The voter's node.
        node: NodeId,
        /// Voters that would be left.
        voters: usize,
        /// How many of them are alive and caught up.
        sound: usize,
        /// The replication factor.
        wanted: usize,
    },
    /// No node can take a replica.
    NoEligibleNode {
        /// Why not, zone by zone; only [`crate::explain`] fills it in.
        zones: Vec<ZoneRefusal>,
    },
    /// No node of a reader region can take a reader.
    NoReaderNode {
        /// The region.
        region: Name,
    },
    /// A shard of one slot cannot be split.
    OneSlot,
    /// The shard's size and load are unknown after a recent migration.
    Unsettled,
    /// An earlier split moved almost nothing out of the shard.
    Lumped,
    /// Too few requests were sampled to choose a split point.
    FewSamples,
    /// A split would make many requests span shards.
    Spanning,
    /// A split would leave nearly all of the work in one half.
    Concentrated,
    /// No other worker has time for a part of the shard.
    NoSpareWorker,
    /// The cluster has the maximum number of shards.
    ShardsMax {
        /// The limit.
        max: usize,
    },
}

/// A zone that cannot take a replica.
#[derive(Clone, Debug, PartialEq)]
pub struct ZoneRefusal {
    /// The zone.
    pub zone: Name,
    /// Its region.
    pub region: Name,
    /// The reason.
    pub why: Refusal,
}

/// Why no node of a zone takes a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The space does not allow the zone's region.
    RegionNotAllowed,
    /// Its nodes are gone, are draining, or have no weight.
    NoUsableNode,
    /// Every eligible node already has a replica of the shard.
    AllHold,
    /// No eligible node has enough free space.
    NoFreeSpace {
        /// Bytes that the replica needs.
        needs: u64,
        /// The most free bytes on any eligible node.
        free: u64,
    },
    /// A replica in this zone would not improve the spread.
    NoBetter,
}

impl Obstacle {
    /// Whether the obstacle clears without intervention.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::UnderWay(_)
                | Self::Copying { .. }
                | Self::MayReturn { .. }
                | Self::NodeBusy { .. }
                | Self::ShardsMoving { .. }
                | Self::BytesMoving { .. }
        )
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnderWay(action) => write!(f, "waiting for a move in progress: {action}"),
            Self::Copying { node } => {
                write!(f, "waiting for the replica on node {node} to catch up")
            }
            Self::MayReturn { node, gone_ms, after_ms } => write!(
                f,
                "waiting: node {node} has been unreachable for {}; its replicas are replaced \
                 after {}",
                seconds(*gone_ms),
                seconds(*after_ms)
            ),
            Self::NodeBusy { node, moves, max } => {
                write!(f, "waiting: node {node} is busy (moves in flight: {moves}, limit: {max})")
            }
            Self::ShardsMoving { moving, max } => {
                write!(f, "waiting: {moving} shards are changing, and the limit is {max}")
            }
            Self::BytesMoving { moving, more, max } => write!(
                f,
                "waiting: {} in flight, and {} more would exceed the limit of {}",
                bytes(*moving),
                bytes(*more),
                bytes(*max)
            ),
            Self::WouldBeEven { voters, wanted, zones } => {
                write!(
                    f,
                    "waiting for another replica: {} voters tolerate no more failures than \
                     {voters}, and {wanted} are configured",
                    voters + 1
                )?;
                // Omit the obvious reason, that every node already has a replica.
                let mut others = zones.iter().filter(|zone| zone.why != Refusal::AllHold);
                others.try_for_each(|zone| write!(f, "; {zone}"))
            }
            Self::QuorumLost { alive, voters } => write!(
                f,
                "quorum lost: {alive} of {voters} voters alive, so nothing can be committed until \
                 more of them come back"
            ),
            Self::NoLeader => f.write_str("no leader is known, so nothing can be committed yet"),
            Self::NoSuccessor { leader } => write!(
                f,
                "node {leader} cannot transfer leadership: no other voter is alive, caught up \
                 and not draining"
            ),
            Self::Needed { node, voters, sound, wanted } => write!(
                f,
                "without node {node}, only {sound} of {voters} voters would be alive and caught \
                 up ({wanted} configured)"
            ),
            Self::NoEligibleNode { zones } => {
                f.write_str("no node can take a replica")?;
                for (at, zone) in zones.iter().enumerate() {
                    write!(f, "{}{zone}", if at == 0 { ": " } else { "; " })?;
                }
                Ok(())
            }
            Self::NoReaderNode { region } => write!(
                f,
                "region {region} has no node that is alive, is not draining and has enough free space"
            ),
            Self::OneSlot => f.write_str("the shard has a single hash slot and cannot be split"),
            Self::Unsettled => {
                f.write_str("the shard's size and load are not known yet after a recent migration")
            }
            Self::Lumped => f.write_str(
                "an earlier split did not help: most of the shard is in one hash slot, perhaps \
                 in one key",
            ),
            Self::FewSamples => f.write_str("it has too few requests to choose a split point"),
            Self::Spanning => f.write_str(
                "a split would slow it down: many commands, transactions, scripts or pipelines \
                 would span both halves",
            ),
            Self::Concentrated => {
                f.write_str("a split would not help: one key or hash slot has most of the load")
            }
            Self::NoSpareWorker => {
                f.write_str("a split would not help: the workers that may lead it are busy")
            }
            Self::ShardsMax { max } => {
                write!(f, "the cluster has reached its limit of {max} shards")
            }
        }
    }
}

impl fmt::Display for ZoneRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (zone, region, why) = (named(&self.zone), named(&self.region), &self.why);
        match why {
            Refusal::RegionNotAllowed => {
                write!(
                    f,
                    "zone {zone} is in region {region}, which the space does not allow for voters"
                )
            }
            Refusal::NoUsableNode => {
                write!(f, "zone {zone} has no node that is alive and not draining")
            }
            Refusal::AllHold => write!(f, "every eligible node in zone {zone} has a replica"),
            Refusal::NoFreeSpace { needs, free } => write!(
                f,
                "zone {zone} has no node with enough free space ({} needed, at most {} free)",
                bytes(*needs),
                bytes(*free)
            ),
            Refusal::NoBetter => write!(f, "zone {zone} would not improve the spread"),
        }
    }
}
