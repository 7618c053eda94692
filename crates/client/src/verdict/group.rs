//! Which replicas of a shard, or of the cluster map, are proved to work.

use super::{DISK_STALL_MS, Serves};
use crate::survey::{Led, Survey, SurveyedNode};
use quorate_base::ids::NodeId;
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::status::{EventualStatus, NodeStatus, ReplicaState, Work};

/// The replicas of a shard or of the cluster map, without readers.
#[derive(Clone, Debug)]
pub struct Group {
    /// The voters, or an eventual shard's serving replicas.
    pub voters: Vec<NodeId>,
    /// Those that are intact, up to date and linked to each other, so that any of them could take over.
    pub live: Vec<NodeId>,
    /// How many it takes to serve.
    pub needed: usize,
    /// Whether it serves.
    pub serves: Serves,
    /// A strong shard's leader, unless that is known to reach no working majority.
    pub leader: Option<NodeId>,
}

impl Group {
    /// Returns how many more of its nodes may fail.
    pub fn spare(&self) -> usize {
        self.live.len().saturating_sub(self.needed)
    }

    /// Whether it serves, and all its replicas count.
    pub fn is_complete(&self) -> bool {
        self.serves == Serves::Yes && self.live.len() == self.voters.len()
    }
}

/// What a replica is known to do. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Unfit,
    /// Its node sent no status.
    Unknown,
    /// It stores and acknowledges entries.
    Stores,
    /// It can execute commands.
    Executes,
    /// It is up to date.
    Current,
}

fn fitness(status: &NodeStatus, state: Option<ReplicaState>) -> Fitness {
    match state {
        _ if status.turned_away || status.disk.stalled_ms > DISK_STALL_MS => Fitness::Unfit,
        None | Some(ReplicaState::Lost | ReplicaState::Installing) => Fitness::Unfit,
        Some(ReplicaState::Unknown) => Fitness::Unknown,
        Some(ReplicaState::Damaged) => Fitness::Stores,
        _ if status.disk.full => Fitness::Stores,
        Some(ReplicaState::Serving | ReplicaState::Degraded | ReplicaState::Rebuilding) => {
            Fitness::Current
        }
    }
}

impl Led<'_> {
    /// Judges the shard.
    pub fn group(&self, survey: &Survey) -> Group {
        let (voters, overdue) = (self.voters(survey), survey.overdue(self));
        let is_overdue = |work, node| overdue.iter().any(|it| it.work == work && it.node == node);
        let fitness = |node: NodeId| {
            let Some(status) = survey.status(node) else { return Fitness::Unknown };
            let replica = status.replica(self.shard.shard);
            let is_full =
                replica.and_then(|it| it.copy.as_ref()).is_some_and(EventualStatus::refuses_writes);
            fitness(status, replica.map(|it| it.state)).min(if is_overdue(Work::Commit, node) {
                Fitness::Unfit
            } else if is_full || is_overdue(Work::Apply, node) {
                Fitness::Stores
            } else if is_overdue(Work::Replication, node) {
                Fitness::Executes
            } else {
                Fitness::Current
            })
        };
        if self.is_eventual() {
            eventual(survey, voters, &fitness)
        } else {
            strong(survey, voters, self.leader, &fitness)
        }
    }

    /// Whether it is the target of a migration, which serves nothing while it gains its replicas.
    pub fn is_growing_target(&self, survey: &Survey) -> bool {
        let mut moves = survey.map().into_iter().flat_map(|map| &map.moves);
        self.is_under_replicated() && moves.any(|it| it.to == self.shard.shard && !it.done)
    }

    /// Whether it has fewer voters than it should.
    pub fn is_under_replicated(&self) -> bool {
        self.shard.voters_wanted.is_some_and(|wanted| self.shard.voters < wanted)
    }

    /// Returns how many entries may be on their way to `node`: one per command of two round trips.
    pub(crate) fn entries_in_flight(&self, survey: &Survey, node: NodeId) -> u64 {
        let per_second: f64 = survey.answers().map(|it| it.load.commands_per_second).sum();
        let round_trip_us = survey.link(self.node, node).and_then(|peer| peer.round_trip_us);
        let farthest_ms = survey.status(self.node).map_or(0, NodeStatus::farthest_ms);
        let round_trip_ms = (round_trip_us.unwrap_or(0) / 1_000).min(farthest_ms);
        (per_second as u64).saturating_mul(2 * round_trip_ms) / 1_000
    }

    fn voters(&self, survey: &Survey) -> Vec<NodeId> {
        match survey.eventual_shard(self.shard.shard) {
            Some(listed) => listed.servers().collect(),
            None if !self.shard.voter_nodes.is_empty() => self.shard.voter_nodes.clone(),
            // In the first release, only a leader reports them, as its followers.
            None if self.leader == Some(self.node) => {
                let followers = self.shard.lag.iter().filter(|lag| !lag.learns && !lag.reader);
                followers.map(|lag| lag.node).chain([self.node]).collect()
            }
            None => {
                let may_vote = |it: &&SurveyedNode| {
                    it.facts().is_none_or(|it| it.replica(self.shard.shard).is_some())
                };
                survey.nodes.iter().filter(may_vote).map(|it| it.node).collect()
            }
        }
    }
}

impl Survey {
    /// Whether the replicas of a replaced member are rebuilt, and it stays only for the unreplicated writes
    /// of its eventual ones.
    pub fn awaits_only_volume(&self, node: NodeId) -> bool {
        let mut retired =
            self.eventual_shards().iter().flat_map(|it| it.nodes(EventualState::Retired));
        let is_rebuilt = |led: &Led<'_>| {
            !led.voters(self).contains(&node)
                && (!led.is_under_replicated() || led.is_growing_target(self))
        };
        retired.any(|it| it == node)
            && self.verdict().iter().all(|space| space.unreported_shards == 0)
            && self.shards().iter().all(is_rebuilt)
            && self.meta_group().is_some_and(|it| !it.voters.contains(&node))
    }

    /// Whether all members answer, and none has a replica of the cluster map.
    pub fn lacks_meta_group(&self) -> bool {
        let has_none = |node: NodeId| {
            self.status(node)
                .and_then(|it| it.cluster.as_ref())
                .is_some_and(|map| map.replica.is_none())
        };
        !self.members().is_empty() && self.members().iter().all(|it| has_none(it.node))
    }

    /// Judges the meta group, preferably with the voters that its leader reports.
    pub fn meta_group(&self) -> Option<Group> {
        let maps = self.answers().filter_map(|facts| facts.cluster.as_ref());
        let known = maps.filter(|map| !map.voter_nodes.is_empty());
        let voters =
            known.max_by_key(|it| (it.version, it.placement.is_some()))?.voter_nodes.clone();
        let fitness = |node: NodeId| {
            let Some(status) = self.status(node) else { return Fitness::Unknown };
            fitness(status, status.cluster.as_ref().and_then(|map| map.replica))
        };
        // A status does not name its leader, so it serves if some voter could lead.
        let candidates = voters.iter().map(|it| strong(self, voters.clone(), Some(*it), &fitness));
        candidates.max_by_key(|group| (group.serves, group.leader.is_some(), group.live.len()))
    }
}

fn strong(
    survey: &Survey,
    voters: Vec<NodeId>,
    leader: Option<NodeId>,
    fitness: &dyn Fn(NodeId) -> Fitness,
) -> Group {
    let needed = voters.len() / 2 + 1;
    let has_majority = |leader: NodeId, least: Fitness| {
        let acknowledges = |node: &&NodeId| {
            fitness(**node) >= least
                && survey.runs(**node)
                && survey.are_linked(leader, **node) != Some(false)
        };
        fitness(leader) >= least && voters.iter().filter(acknowledges).count() >= needed
    };
    let leader = leader.filter(|it| has_majority(*it, Fitness::Unknown));
    let unknown = voters.iter().filter(|it| fitness(**it) == Fitness::Unknown).count();
    let serves = match leader {
        Some(leader) if fitness(leader) == Fitness::Stores => Serves::No,
        Some(leader) if has_majority(leader, Fitness::Stores) => Serves::Yes,
        // The silent nodes may be the other side of a partition.
        _ if leader.is_some() || unknown >= needed => Serves::Unknown,
        _ => Serves::No,
    };
    let live = linked(survey, &voters, leader, &|node| fitness(node) == Fitness::Current);
    Group { voters, live, needed, serves, leader }
}

fn eventual(survey: &Survey, voters: Vec<NodeId>, fitness: &dyn Fn(NodeId) -> Fitness) -> Group {
    let serves = voters.iter().map(|node| match fitness(*node) {
        Fitness::Executes | Fitness::Current => Serves::Yes,
        Fitness::Unknown => Serves::Unknown,
        Fitness::Unfit | Fitness::Stores => Serves::No,
    });
    // Both sides of a partition lack each other's writes, and still serve.
    let live = linked(survey, &voters, None, &|node| fitness(node) >= Fitness::Executes);
    Group { serves: serves.max().unwrap_or(Serves::No), voters, live, needed: 1, leader: None }
}

/// Returns a large set of fit voters that all have links to each other, and to `leader`.
fn linked(
    survey: &Survey,
    voters: &[NodeId],
    leader: Option<NodeId>,
    is_fit: &dyn Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let fit = Vec::from_iter(voters.iter().copied().filter(|it| is_fit(*it)));
    let starting_at = |first: usize| {
        let mut set = Vec::new();
        for &node in fit[first..].iter().chain(&fit[..first]) {
            // A tunnel ends with the node that carries it.
            let is_direct = |it: &NodeId| {
                survey.are_linked(*it, node) == Some(true) && survey.tunnel(*it, node).is_none()
            };
            if set.iter().chain(&leader).all(is_direct) {
                set.push(node);
            }
        }
        set.sort_unstable();
        set
    };
    (0..fit.len()).map(starting_at).max_by_key(Vec::len).unwrap_or_default()
}
