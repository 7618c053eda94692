//! The observed cluster state: the input of a planning round.
//!
//! These are plain values without references, so the caller can assemble them from the cluster map
//! and the nodes' reports. Lists are sorted by id; [`State::check`] has the other invariants.

use crate::work::Work;
use crate::work::{Usage, nominal_cost};
use quorate_base::ids::NodeId;
use quorate_base::limits::SLOTS;
use quorate_base::{Millis, ShardId, SpaceId};
use std::fmt;
use std::sync::Arc;

use crate::moves::Action;

/// A name that is cheap to clone.
pub type Name = Arc<str>;

/// The input of a planning round.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The caller's monotonic time, on the same clock as [`Health::Gone`].
    pub now: Millis,
    /// All nodes that hold data or may, ascending by id. Gateways are not among them.
    pub nodes: Vec<Node>,
    /// All spaces, ascending by id.
    pub spaces: Vec<Space>,
    /// All shards, ascending by id.
    pub shards: Vec<Shard>,
}

/// A node that can hold replicas.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its id, not 0.
    pub id: NodeId,
    /// The display name.
    pub name: Name,
    /// The region, for residency.
    pub region: Name,
    /// The failure domain. Zones with the same name in different regions are distinct.
    pub zone: Name,
    /// Whether the node is reachable.
    pub health: Health,
    /// Whether the node is draining. It serves its replicas until they have moved.
    pub draining: bool,
    /// Whether the node recently gave up its leaderships, because its disk is slow or it is
    /// shutting down. It is chosen as leader only if no other node can lead.
    pub resigned: bool,
    /// Its share of replicas, leaders, bytes and load, relative to the other nodes'. With 0 it
    /// is given nothing.
    pub weight: u32,
    /// Bytes of data on its disk.
    pub used_bytes: u64,
    /// Bytes that are free there.
    pub available_bytes: u64,
}

/// Whether a node is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The node sends reports.
    Alive,
    /// The node is unreachable. It counts against quorums immediately. Its replicas are replaced
    /// after [`crate::Limits::repair_after_ms`], or at once if it is draining.
    Gone {
        /// When it was last heard from. A new meta leader has a different clock and restarts from
        /// its own time: too late a value is safe, too early is not.
        since: Millis,
    },
}

/// A keyspace with its own rules.
#[derive(Clone, Debug)]
pub struct Space {
    /// Its id.
    pub id: SpaceId,
    /// The display name.
    pub name: Name,
    /// The replication factor: voters per shard.
    pub replicas: u8,
    /// Regions that its data may be in; empty means all.
    pub regions: Vec<Name>,
    /// Regions that its voters may be in, among `regions`; empty means all of those.
    pub voters: Vec<Name>,
    /// Regions, among `regions`, that get a [`Reader`] of each shard that has no voter there.
    pub readers: Vec<Name>,
    /// Where its leaders should be.
    pub leader: LeaderPreference,
    /// Its shards are not merged to fewer than this.
    pub shards_min: u32,
}

/// Where leaders should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderPreference {
    /// Wherever they balance best.
    Anywhere,
    /// In this region, which gets a voter of each shard.
    Region(Name),
    /// In the region that most requests come from ([`Shard::origin`]), which gets a voter. Without
    /// an origin, the leader stays in its region.
    FollowLoad,
}

/// A shard and its replicas.
#[derive(Clone, Debug)]
pub struct Shard {
    /// Its id.
    pub id: ShardId,
    /// Its space.
    pub space: SpaceId,
    /// First slot.
    pub first: u16,
    /// Last slot, inclusive.
    pub last: u16,
    /// Grows with each change of its slots or replicas; a move names the epoch it was planned for.
    pub epoch: u64,
    /// Its voters and future voters, at most one on a node.
    pub replicas: Vec<Replica>,
    /// Its readers, on other nodes.
    pub readers: Vec<Reader>,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// Bytes of one replica.
    pub bytes: u64,
    /// Requests per second.
    pub load: u64,
    /// What its requests cost. Without it, only [`Shard::load`] tells whether to split.
    pub work: Option<Work>,
    /// What balancing counts. Without it, the cost is estimated from [`Shard::load`].
    pub usage: Option<Usage>,
    /// Some worker that could lead a part of it has time to spare.
    pub has_spare_worker: bool,
    /// The region that most requests come from.
    pub origin: Option<Name>,
    /// The most even split point, as the first slot of the second half. Without it, a split halves
    /// the slot range.
    pub cut: Option<u16>,
    /// [`Shard::bytes`] and [`Shard::load`] may be stale because of a recent migration.
    pub unsettled: bool,
    /// An earlier split showed that one slot dominates the shard, so another would not help.
    pub lumped: bool,
    /// Whether a merge is allowed. The caller tracks if the shard has been small for long enough.
    pub may_merge: bool,
    /// The move in progress. Nothing else is planned for the shard until the caller completes or
    /// aborts it.
    pub under_way: Option<Action>,
    /// The shard is the source of a migration: a split, a merge, or creating or dropping a space.
    pub migrating: bool,
    /// Clients are waiting for a majority of its replicas. A caught-up learner is promoted at once,
    /// although the number of voters may then stay even until a node returns.
    pub awaited: bool,
    /// Balancing has moved its leader recently, so the load may still be reacting to that.
    pub was_rebalanced: bool,
}

/// A replica of a shard.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The node that holds it.
    pub node: NodeId,
    /// Whether it votes.
    pub role: Role,
    /// Whether it has nearly all log entries, according to the leader.
    pub caught_up: bool,
}

/// A replica that receives the log to serve reads, and counts in no quorum.
#[derive(Clone, Debug)]
pub struct Reader {
    /// The node that holds it.
    pub node: NodeId,
    /// Whether it has nearly all log entries, according to the leader.
    pub caught_up: bool,
}

/// Whether a replica votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It counts in quorums.
    Voter,
    /// It receives the log but does not vote until promoted.
    Learner {
        /// The voter that it will replace, from [`Action::AddReplica`].
        instead_of: Option<NodeId>,
    },
}

impl Space {
    /// Whether its voters may be in `region`.
    pub fn may_vote_in(&self, region: &Name) -> bool {
        [&self.regions, &self.voters].iter().all(|list| list.is_empty() || list.contains(region))
    }
}

impl Replica {
    /// Whether it counts in quorums.
    pub fn votes(&self) -> bool {
        self.role == Role::Voter
    }
}

impl Shard {
    /// The part of [`crate::WORKER_COST`] that it takes.
    pub fn cost(&self) -> u64 {
        self.usage.map_or_else(|| nominal_cost(self.load), |it| it.cost)
    }

    /// How many slots it has.
    pub fn slots(&self) -> u32 {
        u32::from(self.last) - u32::from(self.first) + 1
    }

    /// The nodes of its voters.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().filter(|replica| replica.votes()).map(|replica| replica.node)
    }
}

/// An invalid [`State`] or [`crate::Limits`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid(pub(crate) String);

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Invalid {}

impl State {
    /// Checks the invariants that planning relies on. Overlapping slot ranges are detected later,
    /// when the planner sorts the shards.
    pub fn check(&self) -> Result<(), Invalid> {
        let invalid = |text: String| Err(Invalid(text));
        if self.nodes.first().is_some_and(|node| node.id == 0) {
            return invalid("node id 0 is invalid".into());
        }
        if let Some(pair) = self.nodes.windows(2).find(|pair| pair[0].id >= pair[1].id) {
            return invalid(format!("node {} does not come after {}", pair[1].id, pair[0].id));
        }
        if let Some(pair) = self.spaces.windows(2).find(|pair| pair[0].id >= pair[1].id) {
            return invalid(format!("space {} does not come after {}", pair[1].id, pair[0].id));
        }
        if let Some(space) = self.spaces.iter().find(|space| space.replicas == 0) {
            return invalid(format!("space {} has a replication factor of 0", space.name));
        }
        if let Some(pair) = self.shards.windows(2).find(|pair| pair[0].id >= pair[1].id) {
            return invalid(format!("shard {} does not come after {}", pair[1].id, pair[0].id));
        }
        self.shards.iter().try_for_each(|shard| {
            self.check_shard(shard).map_err(|text| Invalid(format!("shard {}: {text}", shard.id)))
        })
    }

    fn check_shard(&self, shard: &Shard) -> Result<(), String> {
        if self.space(shard.space).is_none() {
            return Err(format!("its space {} is not known", shard.space));
        }
        if shard.first > shard.last || shard.last >= SLOTS {
            return Err(format!("invalid slot range {} to {}", shard.first, shard.last));
        }
        for (at, replica) in shard.replicas.iter().enumerate() {
            if shard.replicas[..at].iter().any(|other| other.node == replica.node)
                || shard.readers.iter().any(|reader| reader.node == replica.node)
            {
                return Err(format!("two replicas on node {}", replica.node));
            }
        }
        if shard.voters().next().is_none() {
            return Err("no replica votes".into());
        }
        match shard.leader {
            Some(leader) if !shard.voters().any(|voter| voter == leader) => {
                Err(format!("node {leader} leads and does not vote"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the node with this id.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok().map(|at| &self.nodes[at])
    }

    /// Returns the space with this id.
    pub fn space(&self, id: SpaceId) -> Option<&Space> {
        self.spaces.binary_search_by_key(&id, |space| space.id).ok().map(|at| &self.spaces[at])
    }

    /// Returns the shard with this id.
    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.shards.binary_search_by_key(&id, |shard| shard.id).ok().map(|at| &self.shards[at])
    }
}
