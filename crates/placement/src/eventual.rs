//! Placement of eventual shards. They need no quorum, so the rules are few:
//!
//! | order | a shard has | step |
//! |---:|---|---|
//! | 1 | no replica, as all their nodes were forgotten | recreate the shard |
//! | 2 | a joining replica on a node that is gone, draining or in a wrong region | remove it |
//! | 3 | too few replicas that may stay | add one |
//! | 4 | enough of them, and one that may not stay | remove it |
//! | 5 | too many | remove the worst |
//! | 6 | a replica for which there is a better node | add one there; rule 5 follows |
//!
//! Nodes are ranked by the shard's replicas in their zone, then in their region, then by their own
//! replicas per unit of weight. So every region gets a replica, and then every zone: without a quorum,
//! one more failure domain is worth more than even regions. Rule 6 moves one replica at a time in the
//! whole cluster. Each move lowers this tuple lexicographically, so planning converges.
//!
//! A serving replica on an unreachable node is never removed here: it may hold writes that no other
//! replica has. After [`Limits::repair_after_ms`] an additional replica is created.

use crate::limits::Limits;
use crate::moves::{Cause, Stuck};
use crate::state::{Health, Node, Space, State};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use std::collections::BTreeMap;

/// Smaller replicas are cheap to copy, so a node may receive any number at once.
const SMALL_BYTES: u64 = 1 << 20;

/// The replicas of one eventual shard.
#[derive(Clone, Debug, Default)]
pub struct EventualShard {
    /// The shard's id.
    pub shard: ShardId,
    /// The index of its space in [`State::spaces`].
    pub space: usize,
    /// The size of one replica.
    pub bytes: u64,
    /// Nodes whose replica serves requests.
    pub serving: Vec<NodeId>,
    /// Nodes whose replica is still receiving the data.
    pub joining: Vec<NodeId>,
    /// Nodes whose replica is leaving or retired. They cannot get another one yet.
    pub leaving: Vec<NodeId>,
    /// The shard is the source or target of a migration, which restarts if its replicas change.
    pub is_busy: bool,
}

/// A change to the replicas of an eventual shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventualStep {
    /// Recreate the shard, empty, on this node.
    Found(NodeId),
    /// Add a replica on this node.
    Add(NodeId),
    /// Remove the replica on this node.
    Remove(NodeId),
}

/// The result of [`plan_eventual`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventualPlan {
    /// At most one for each shard.
    pub steps: Vec<(ShardId, EventualStep)>,
    /// Replicas that must leave their nodes but have nowhere to go.
    pub stuck: Vec<Stuck>,
}

/// Plans the next steps for `sets`. Ignores [`State::shards`].
pub fn plan_eventual(state: &State, sets: &[EventualShard], limits: &Limits) -> EventualPlan {
    let mut planner =
        Planner { state, limits, counts: BTreeMap::new(), plan: EventualPlan::default() };
    for set in sets {
        set.serving.iter().for_each(|node| planner.count(*node).replicas += 1);
        set.joining.iter().for_each(|node| planner.note_added(set, *node));
    }
    for set in sets {
        if let Some(step) = planner.repair(set) {
            planner.plan.steps.push((set.shard, step));
        }
    }
    let is_changing = |set: &EventualShard| !set.joining.is_empty();
    if planner.plan.steps.is_empty() && !sets.iter().any(is_changing) {
        let better = sets.iter().find_map(|set| Some((set.shard, planner.improve(set)?)));
        planner.plan.steps.extend(better);
    }
    planner.plan
}

struct Planner<'a> {
    state: &'a State,
    limits: &'a Limits,
    counts: BTreeMap<NodeId, Count>,
    plan: EventualPlan,
}

#[derive(Clone, Copy, Default)]
struct Count {
    replicas: u64,
    /// Joining replicas of at least [`SMALL_BYTES`].
    coming: u32,
    coming_bytes: u64,
}

/// A node's rank, lower being better: the shard's other replicas in its zone and in its region,
/// then its replicas per unit of weight.
type Crowding = (usize, usize, u64);

impl<'a> Planner<'a> {
    fn repair(&mut self, set: &EventualShard) -> Option<EventualStep> {
        let space = &self.state.spaces[set.space];
        if set.serving.is_empty() {
            let is_over = set.joining.is_empty() && set.leaving.is_empty();
            return self
                .best(set, &[])
                .filter(|_| is_over)
                .map(|node| EventualStep::Found(node.id));
        }
        let is_hopeless =
            |node: &&Node| node.health != Health::Alive || self.cause(space, node).is_some();
        if let Some(node) = self.nodes(&set.joining).find(is_hopeless) {
            return Some(EventualStep::Remove(node.id));
        }
        let (staying, going): (Vec<&Node>, Vec<&Node>) =
            self.nodes(&set.serving).partition(|node| self.cause(space, node).is_none());
        let wanted = usize::from(space.replicas);
        if staying.len() + set.joining.len() < wanted {
            let others: Vec<&Node> =
                staying.iter().copied().chain(self.nodes(&set.joining)).collect();
            let Some(node) = self.best(set, &others) else {
                // A node can take a new replica once its old one has left.
                if !self.nodes(&set.leaving).any(|node| self.is_eligible(space, node)) {
                    going.iter().for_each(|node| self.note_stuck(set, node));
                }
                return None;
            };
            if self.count(node.id).coming >= self.limits.copies_per_node_max {
                return None;
            }
            self.note_added(set, node.id);
            return Some(EventualStep::Add(node.id));
        }
        // Before a replica leaves, the others must have the data and be able to receive its writes.
        if !set.joining.is_empty() || staying.iter().all(|node| node.health != Health::Alive) {
            return None;
        }
        let unwanted = going.iter().find(|node| node.health == Health::Alive).copied();
        let are_here = staying.iter().all(|node| node.health == Health::Alive);
        let surplus = || self.worst(&staying).filter(|_| are_here && staying.len() > wanted);
        let node = unwanted.or_else(|| surplus().map(|(_, node)| node))?;
        self.count(node.id).replicas -= 1;
        Some(EventualStep::Remove(node.id))
    }

    fn improve(&self, set: &EventualShard) -> Option<EventualStep> {
        let space = &self.state.spaces[set.space];
        let nodes: Vec<&Node> = self.nodes(&set.serving).collect();
        let is_well =
            |node: &&Node| node.health == Health::Alive && self.cause(space, node).is_none();
        if set.is_busy || !set.leaving.is_empty() || !nodes.iter().all(is_well) {
            return None;
        }
        // The least crowded node may displace no replica while a node in a fuller region does.
        let displaces_one = |new: &&Node| {
            // Include the new replica, as rule 5 will.
            let all = [&nodes[..], &[*new]].concat();
            let crowding = self.crowding(new, &all, 1);
            nodes.iter().any(|old| self.crowding(old, &all, 0) > crowding)
        };
        let fitting = self.candidates(set).filter(|node| self.has_free_space(set, node));
        let best =
            fitting.filter(displaces_one).min_by_key(|node| self.crowding(node, &nodes, 1))?;
        Some(EventualStep::Add(best.id))
    }

    /// Returns why a replica on `node` does not count towards the replication factor.
    fn cause(&self, space: &Space, node: &Node) -> Option<Cause> {
        match node.health {
            Health::Gone { since } if self.state.now >= since + self.limits.repair_after_ms => {
                Some(Cause::Gone)
            }
            _ if !space.regions.is_empty() && !space.regions.contains(&node.region) => {
                Some(Cause::Region)
            }
            _ => node.draining.then_some(Cause::Drain),
        }
    }

    /// Returns the best node for a replica in addition to `others`.
    fn best(&self, set: &EventualShard, others: &[&Node]) -> Option<&'a Node> {
        let fitting = self.candidates(set).filter(|node| self.has_free_space(set, node));
        fitting.min_by_key(|node| self.crowding(node, others, 1))
    }

    fn worst(&self, nodes: &[&'a Node]) -> Option<(Crowding, &'a Node)> {
        nodes.iter().map(|node| (self.crowding(node, nodes, 0), *node)).max_by_key(|(bad, _)| *bad)
    }

    fn candidates(&self, set: &EventualShard) -> impl Iterator<Item = &'a Node> {
        let space = &self.state.spaces[set.space];
        self.state.nodes.iter().filter(move |node| {
            let has_one =
                [&set.serving, &set.joining, &set.leaving].iter().any(|it| it.contains(&node.id));
            !has_one && self.is_eligible(space, node)
        })
    }

    fn is_eligible(&self, space: &Space, node: &Node) -> bool {
        node.weight > 0 && node.health == Health::Alive && self.cause(space, node).is_none()
    }

    fn has_free_space(&self, set: &EventualShard, node: &Node) -> bool {
        let all = node.used_bytes.saturating_add(node.available_bytes);
        let reserve = (all as f64 * self.limits.disk_reserve_share) as u64;
        let coming = self.counts.get(&node.id).map_or(0, |count| count.coming_bytes);
        node.available_bytes >= reserve + coming + set.bytes
    }

    /// Ranks `node` among `all`, as if it had `more` additional replicas.
    fn crowding(&self, node: &Node, all: &[&Node], more: u64) -> Crowding {
        let region =
            || all.iter().filter(|other| other.id != node.id && other.region == node.region);
        // A node without a zone is its own failure domain.
        let zone = region().filter(|other| !node.zone.is_empty() && other.zone == node.zone);
        let replicas = self.counts.get(&node.id).map_or(0, |count| count.replicas) + more;
        (zone.count(), region().count(), (replicas << 32) / u64::from(node.weight.max(1)))
    }

    fn nodes(&self, ids: &[NodeId]) -> impl Iterator<Item = &'a Node> {
        self.state.nodes.iter().filter(|node| ids.contains(&node.id))
    }

    fn count(&mut self, node: NodeId) -> &mut Count {
        self.counts.entry(node).or_default()
    }

    fn note_added(&mut self, set: &EventualShard, node: NodeId) {
        let count = self.count(node);
        count.replicas += 1;
        count.coming += u32::from(set.bytes >= SMALL_BYTES);
        count.coming_bytes += set.bytes;
    }

    fn note_stuck(&mut self, set: &EventualShard, node: &Node) {
        let space = &self.state.spaces[set.space];
        let Some(cause) = self.cause(space, node) else { return };
        let is_it = |stuck: &&mut Stuck| (stuck.node, stuck.space) == (node.id, space.id);
        if let Some(stuck) = self.plan.stuck.iter_mut().find(is_it) {
            stuck.replicas += 1;
            return;
        }
        let lacks_room = self.candidates(set).next().is_some();
        self.plan.stuck.push(Stuck {
            node: node.id,
            space: space.id,
            replicas: 1,
            cause,
            lacks_room,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LeaderPreference;
    use quorate_base::Prng;
    use std::collections::BTreeSet;

    fn state(regions: &[&str], replicas: u8) -> State {
        let node = |(id, region): (NodeId, &&str)| Node {
            id,
            name: format!("n{id}").into(),
            region: (*region).into(),
            zone: "".into(),
            health: Health::Alive,
            draining: false,
            resigned: false,
            weight: 100,
            used_bytes: 0,
            available_bytes: 1 << 40,
        };
        let (name, leader) = ("carts".into(), LeaderPreference::Anywhere);
        let space = Space {
            id: 1,
            name,
            replicas,
            regions: Vec::new(),
            voters: Vec::new(),
            readers: Vec::new(),
            leader,
            shards_min: 1,
        };
        let nodes = (1..).zip(regions).map(node).collect();
        State { now: 1 << 30, nodes, spaces: vec![space], shards: Vec::new() }
    }

    fn founded(count: ShardId) -> Vec<EventualShard> {
        (0..count)
            .map(|shard| EventualShard { shard, serving: vec![1], ..EventualShard::default() })
            .collect()
    }

    /// Applies plans until one is empty.
    fn rest(state: &State, sets: &mut [EventualShard]) -> EventualPlan {
        for _ in 0..1_000 {
            let plan = plan_eventual(state, sets, &Limits::default());
            if plan.steps.is_empty() && sets.iter().all(|set| set.joining.is_empty()) {
                return plan;
            }
            sets.iter_mut().for_each(|set| set.serving.append(&mut set.joining));
            for (shard, step) in plan.steps {
                let set = &mut sets[shard as usize];
                match step {
                    EventualStep::Found(node) | EventualStep::Add(node) => set.joining.push(node),
                    EventualStep::Remove(node) => set.serving.retain(|other| *other != node),
                }
                assert!(!set.serving.is_empty(), "shard {shard} has lost its last replica");
            }
        }
        panic!("planning does not converge: {state:?} {sets:?}");
    }

    #[test]
    fn each_region_gets_a_replica_and_its_nodes_share_them() {
        let (state, mut sets) = (state(&["eu", "eu", "us", "us", "ap"], 3), founded(8));
        rest(&state, &mut sets);
        let held = |node| sets.iter().filter(|set| set.serving.contains(&node)).count();
        assert_eq!([1, 2, 3, 4, 5].map(held), [4, 4, 4, 4, 8]);
    }

    /// Found by seed 260833141392 of `--eventual`.
    #[test]
    fn replicas_spread_over_the_zones_of_the_fuller_region() {
        let mut state = state(&["eu", "us", "eu", "us", "eu"], 3);
        for (node, zone) in state.nodes.iter_mut().zip(["x", "x", "x", "x", "y"]) {
            node.zone = zone.into();
        }
        let mut sets = [EventualShard { serving: vec![1, 3, 4], ..EventualShard::default() }];
        rest(&state, &mut sets);
        assert_eq!(sets[0].serving, [1, 4, 5]);
    }

    #[test]
    fn an_unreachable_replica_is_kept_and_another_is_added() {
        let (mut state, mut sets) = (state(&["eu", "us", "us"], 2), founded(1));
        rest(&state, &mut sets);
        state.nodes[0].health = Health::Gone { since: state.now - 1 };
        rest(&state, &mut sets);
        assert_eq!(sets[0].serving, [1, 2]);
        state.nodes[0].health = Health::Gone { since: 0 };
        rest(&state, &mut sets);
        assert_eq!(sets[0].serving, [1, 2, 3]);
        state.nodes[0].health = Health::Alive;
        rest(&state, &mut sets);
        assert!(sets[0].serving.len() == 2 && sets[0].serving.contains(&1));
    }

    #[test]
    fn a_replica_stays_on_a_draining_node_without_an_alternative() {
        let (mut state, mut sets) = (state(&["eu", "us"], 2), founded(3));
        rest(&state, &mut sets);
        state.nodes[1].draining = true;
        let stuck =
            Stuck { node: 2, space: 1, replicas: 3, cause: Cause::Drain, lacks_room: false };
        assert_eq!(rest(&state, &mut sets).stuck, [stuck]);
        state.spaces[0].replicas = 1;
        rest(&state, &mut sets);
        assert!(sets.iter().all(|set| set.serving == [1]));
    }

    #[test]
    fn a_drain_is_not_stuck_while_the_only_target_gives_up_its_old_replica() {
        let mut state = state(&["eu", "eu", "eu"], 2);
        state.nodes[1].draining = true;
        let mut set = EventualShard { serving: vec![1, 2], leaving: vec![3], ..Default::default() };
        let plan = |set: &EventualShard| {
            plan_eventual(&state, std::slice::from_ref(set), &Limits::default())
        };
        assert_eq!(plan(&set), EventualPlan::default());
        set.leaving.clear();
        assert_eq!(plan(&set).steps, [(0, EventualStep::Add(3))]);
    }

    /// Counts the regions and zones of these nodes.
    fn domains(state: &State, ids: &[NodeId]) -> [usize; 2] {
        let nodes = || state.nodes.iter().filter(|node| ids.contains(&node.id));
        let zones = nodes().map(|it| (&it.region, &it.zone, it.zone.is_empty().then_some(it.id)));
        [BTreeSet::from_iter(nodes().map(|it| &it.region)).len(), BTreeSet::from_iter(zones).len()]
    }

    #[test]
    fn planning_converges_to_the_replication_factor_and_the_most_failure_domains() {
        for seed in 0..300 {
            let mut prng = Prng::new(seed);
            let regions = (0..2 + prng.below(7)).map(|_| ["a", "b", "c"][prng.below(3) as usize]);
            let regions: Vec<&str> = regions.collect();
            let mut state = state(&regions, 1 + prng.below(4) as u8);
            let mut sets = founded(1 + prng.below(9) as ShardId);
            for _ in 0..4 {
                for node in &mut state.nodes {
                    node.weight = [50, 100, 100, 300][prng.below(4) as usize];
                    node.zone = ["", "x", "y"][prng.below(3) as usize].into();
                    node.draining = prng.below(5) == 0;
                }
                let plan = rest(&state, &mut sets);
                let usable = state.nodes.iter().filter(|node| !node.draining).count();
                let wanted = usize::from(state.spaces[0].replicas);
                for set in sets.iter().filter(|_| usable >= wanted) {
                    let is_kept = |node: &NodeId| !state.nodes[*node as usize - 1].draining;
                    assert!(
                        set.serving.len() == wanted && set.serving.iter().all(is_kept),
                        "{seed}"
                    );
                    assert_eq!(plan.stuck, [], "{seed}");
                    let all = Vec::from_iter((1..=regions.len() as NodeId).filter(is_kept));
                    let most = domains(&state, &all).map(|count| count.min(wanted));
                    assert_eq!(domains(&state, &set.serving), most, "{seed}");
                }
            }
        }
    }
}
