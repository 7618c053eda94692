//! An in-memory cluster that executes plans, for what-if questions, tests and benchmarks.
//!
//! The model is deterministic and does no I/O. A move starts, and later completes or is aborted; in
//! between, nodes may fail, recover, join and drain. [`World::begin`] and [`World::round`] assert
//! the planner's guarantees with an independent implementation of the rules. Only strong shards are
//! modelled. Methods panic if given an unknown id.
//!
//! Start from an invented cluster ([`World::new`]) or an observed one ([`World::from_state`]):
//!
//! ```
//! use quorate_placement::model::World;
//!
//! let mut world = World::new(&[("eu", "a", 2), ("eu", "b", 1), ("eu", "c", 1)]);
//! let space = world.space(3);
//! world.shard(space, (0, 16_383), &[3, 4, 1]);
//!
//! // What happens if node 1 is drained?
//! world.node_mut(1).draining = true;
//! let (rounds, _moves) = world.settle(10);
//! assert_eq!(rounds, 2);
//! assert!(world.state.shards[0].voters().eq([3, 4, 2]));
//! ```

use crate::{
    Action, Health, Invalid, LeaderPreference, Limits, Move, Name, Node, Plan, Reader, Replica,
    Role, Shard, Space, State, Urgency,
};
use quorate_base::ids::NodeId;
use quorate_base::limits::SLOTS;
use quorate_base::{Millis, Prng, ShardId, SpaceId};
use std::collections::BTreeMap;

/// The default disk size of a node.
const DISK_BYTES: u64 = 1 << 40;

/// A modelled cluster and the contents of its slots.
#[derive(Clone, Debug)]
pub struct World {
    /// The planner's input.
    pub state: State,
    /// The planner's settings.
    pub limits: Limits,
    /// By space: prefix sums of bytes and load over the slots.
    contents: BTreeMap<SpaceId, Vec<(u64, u64)>>,
    next_shard: ShardId,
    next_node: NodeId,
}

impl World {
    /// Creates a cluster from `(region, zone, number of nodes)`. Node ids start at 1.
    pub fn new(zones: &[(&str, &str, usize)]) -> Self {
        let (state, limits) = (State::default(), Limits::default());
        let mut world =
            Self { state, limits, contents: BTreeMap::new(), next_shard: 0, next_node: 1 };
        world.state.now = 1_000_000;
        for (region, zone, nodes) in zones {
            for _ in 0..*nodes {
                world.join(region, zone);
            }
        }
        world
    }

    /// Creates a model of an observed cluster. Each shard's bytes and load are assumed to be spread
    /// evenly over its slots. Fails if [`crate::plan`] rejects the input.
    ///
    /// Moves in progress stay in progress until [`Self::end`] is called for their shards.
    pub fn from_state(state: State, limits: Limits) -> Result<Self, Invalid> {
        crate::plan(&state, &limits)?;
        let mut contents = BTreeMap::new();
        for space in &state.spaces {
            let mut slots = vec![(0, 0); usize::from(SLOTS)];
            for shard in state.shards.iter().filter(|shard| shard.space == space.id) {
                let count = u64::from(shard.slots());
                for (nth, slot) in (0..).zip(shard.first..=shard.last) {
                    let part = |total: u64| {
                        let rest = total % count;
                        total / count + rest * (nth + 1) / count - rest * nth / count
                    };
                    slots[usize::from(slot)] = (part(shard.bytes), part(shard.load));
                }
            }
            contents.insert(space.id, prefix_sums(|slot| slots[usize::from(slot)]));
        }
        // Replicas may name forgotten nodes, whose ids must not be reused.
        let holders = state.shards.iter().flat_map(nodes_of);
        let next_node =
            state.nodes.iter().map(|node| node.id).chain(holders).max().unwrap_or(0) + 1;
        let next_shard = state.shards.last().map_or(0, |shard| shard.id + 1);
        Ok(Self { state, limits, contents, next_shard, next_node })
    }

    /// Adds a node and returns its id.
    pub fn join(&mut self, region: &str, zone: &str) -> NodeId {
        let id = self.next_node;
        self.next_node += 1;
        self.state.nodes.push(Node {
            id,
            name: format!("n{id}").into(),
            region: region.into(),
            zone: zone.into(),
            health: Health::Alive,
            draining: false,
            resigned: false,
            weight: 1,
            used_bytes: 0,
            available_bytes: DISK_BYTES,
        });
        id
    }

    /// Adds an empty space with the given replication factor. Its shards are not merged unless
    /// [`Space::shards_min`] is lowered.
    pub fn space(&mut self, replicas: u8) -> SpaceId {
        let id = self.state.spaces.last().map_or(0, |space| space.id + 1);
        self.state.spaces.push(Space {
            id,
            name: format!("s{id}").into(),
            replicas,
            regions: Vec::new(),
            voters: Vec::new(),
            readers: Vec::new(),
            leader: LeaderPreference::Anywhere,
            shards_min: u32::MAX,
        });
        self.contents.insert(id, vec![(0, 0); usize::from(SLOTS) + 1]);
        id
    }

    /// Sets the bytes and load of each slot of a space.
    pub fn fill(&mut self, space: SpaceId, of: impl Fn(u16) -> (u64, u64)) {
        *self.contents.get_mut(&space).expect("a space of this world") = prefix_sums(of);
        for at in 0..self.state.shards.len() {
            self.weigh(at);
        }
    }

    /// Adds a shard with voters on `nodes`, led by the first.
    pub fn shard(&mut self, space: SpaceId, slots: (u16, u16), nodes: &[NodeId]) -> ShardId {
        let id = self.next_shard;
        self.next_shard += 1;
        let voter = |node: &NodeId| Replica { node: *node, role: Role::Voter, caught_up: true };
        self.state.shards.push(Shard {
            id,
            space,
            first: slots.0,
            last: slots.1,
            epoch: 1,
            replicas: nodes.iter().map(voter).collect(),
            readers: Vec::new(),
            leader: nodes.first().copied(),
            bytes: 0,
            load: 0,
            work: None,
            usage: None,
            has_spare_worker: true,
            origin: None,
            cut: None,
            unsettled: false,
            lumped: false,
            may_merge: true,
            under_way: None,
            migrating: false,
            awaited: false,
            was_rebalanced: false,
        });
        self.weigh(self.state.shards.len() - 1);
        id
    }

    /// Divides a space into `count` shards and assigns them to nodes round-robin across zones.
    pub fn shards(&mut self, space: SpaceId, count: u32) {
        let mut nodes: Vec<(usize, Name, NodeId)> = Vec::new();
        for node in &self.state.nodes {
            let before = nodes.iter().filter(|(_, zone, _)| *zone == node.zone).count();
            nodes.push((before, node.zone.clone(), node.id));
        }
        nodes.sort();
        let replicas = usize::from(self.space_of(space).replicas).min(nodes.len());
        for at in 0..count {
            let slot = |at: u32| (u64::from(at) * u64::from(SLOTS) / u64::from(count)) as u16;
            let on = |n: usize| nodes[(at as usize * replicas + n) % nodes.len()].2;
            let mut voters: Vec<NodeId> = (0..replicas).map(on).collect();
            voters.rotate_left(at as usize * replicas / nodes.len() % replicas);
            self.shard(space, (slot(at), slot(at + 1) - 1), &voters);
        }
    }

    /// Recomputes every node's disk usage from its replicas.
    pub fn account(&mut self) {
        let mut used = vec![0; self.state.nodes.len()];
        for shard in &self.state.shards {
            for node in nodes_of(shard) {
                if let Some(at) = self.node_at(node) {
                    used[at] += shard.bytes;
                }
            }
        }
        for (node, used) in self.state.nodes.iter_mut().zip(used) {
            let disk = node.used_bytes + node.available_bytes;
            node.used_bytes = used;
            node.available_bytes = disk.saturating_sub(used);
        }
    }

    fn weigh(&mut self, at: usize) {
        let shard = &mut self.state.shards[at];
        let contents = &self.contents[&shard.space];
        let (from, to) =
            (contents[usize::from(shard.first)], contents[usize::from(shard.last) + 1]);
        (shard.bytes, shard.load) = (to.0 - from.0, to.1 - from.1);
    }

    // --- events ------------------------------------------------------------------------------------

    /// Makes a node unreachable.
    pub fn lose(&mut self, node: NodeId) {
        let now = self.state.now;
        self.node_mut(node).health = Health::Gone { since: now };
        self.elect();
    }

    /// Makes a node reachable again.
    pub fn come_back(&mut self, node: NodeId) {
        self.node_mut(node).health = Health::Alive;
        self.elect();
    }

    /// Removes an unreachable node from the cluster.
    pub fn forget(&mut self, node: NodeId) {
        assert!(!self.is_alive(node), "only nodes that are gone are forgotten");
        self.state.nodes.retain(|known| known.id != node);
    }

    /// Advances the clock.
    pub fn wait(&mut self, ms: Millis) {
        self.state.now += ms;
    }

    /// Elects a caught-up voter in each leaderless shard that has a quorum.
    pub fn elect(&mut self) {
        for at in 0..self.state.shards.len() {
            let shard = &self.state.shards[at];
            let leads =
                |node: NodeId| self.is_alive(node) && shard.voters().any(|voter| voter == node);
            if shard.leader.is_some_and(leads) {
                continue;
            }
            let voters = shard.voters().count();
            let alive = shard.voters().filter(|node| self.is_alive(*node)).count();
            let mut fit = shard.replicas.iter().filter(|replica| {
                replica.votes() && replica.caught_up && self.is_alive(replica.node)
            });
            let leader = if alive > voters / 2 { fit.next().map(|r| r.node) } else { None };
            self.state.shards[at].leader = leader;
        }
    }

    /// Marks the reachable replicas of every shard with a live leader as caught up.
    pub fn catch_up(&mut self) {
        for at in 0..self.state.shards.len() {
            self.catch_up_shard(at);
        }
    }

    /// Like [`Self::catch_up`], for the shard at index `at`.
    pub fn catch_up_shard(&mut self, at: usize) {
        if self.state.shards[at].leader.is_none_or(|leader| !self.is_alive(leader)) {
            return;
        }
        let mut readers = std::mem::take(&mut self.state.shards[at].readers);
        readers.iter_mut().for_each(|reader| reader.caught_up |= self.is_alive(reader.node));
        self.state.shards[at].readers = readers;
        for replica in 0..self.state.shards[at].replicas.len() {
            if self.is_alive(self.state.shards[at].replicas[replica].node) {
                let replica = &mut self.state.shards[at].replicas[replica];
                replica.caught_up = true;
            }
        }
    }

    /// Starts the moves of a plan. Panics if they violate a guarantee.
    pub fn begin(&mut self, plan: &Plan) {
        self.check_bounds(plan);
        for planned in &plan.moves {
            self.check(planned);
            self.shard_mut(planned.shard).under_way = Some(planned.action);
        }
    }

    /// Ends the move of the shard at index `at`. It is applied unless `give_up` is set or it has
    /// become impossible.
    pub fn end(&mut self, at: usize, give_up: bool) {
        let Some(action) = self.state.shards[at].under_way.take() else { return };
        if give_up || !self.can(at, action) {
            return;
        }
        let is_done = !matches!(action, Action::Transfer { .. });
        self.state.shards[at].epoch += u64::from(is_done);
        match action {
            Action::AddReader { node } => {
                self.state.shards[at].readers.push(Reader { node, caught_up: false });
                self.charge(node, self.state.shards[at].bytes as i64);
            }
            Action::AddReplica { node, instead_of } => {
                if has_reader(&self.state.shards[at], node) {
                    self.drop_replica(at, node);
                }
                let role = Role::Learner { instead_of };
                let learner = Replica { node, role, caught_up: false };
                self.state.shards[at].replicas.push(learner);
                self.charge(node, self.state.shards[at].bytes as i64);
            }
            Action::Promote { node } => self.promote(at, node),
            Action::Replace { old, new } => {
                self.promote(at, new);
                self.drop_replica(at, old);
            }
            Action::Remove { node } => self.drop_replica(at, node),
            Action::Transfer { to, .. } => self.state.shards[at].leader = Some(to),
            Action::Split { at: slot } => self.split(at, slot),
            Action::Merge { with } => self.merge(at, with),
        }
    }

    fn promote(&mut self, at: usize, node: NodeId) {
        let replicas = &mut self.state.shards[at].replicas;
        let learner = replicas.iter_mut().find(|replica| replica.node == node);
        learner.expect("checked by `can`").role = Role::Voter;
    }

    fn drop_replica(&mut self, at: usize, node: NodeId) {
        let shard = &mut self.state.shards[at];
        shard.replicas.retain(|replica| replica.node != node);
        shard.readers.retain(|reader| reader.node != node);
        if shard.leader == Some(node) {
            let next = shard.voters().next();
            shard.leader = next;
        }
        let bytes = shard.bytes;
        self.charge(node, -(bytes as i64));
        self.elect_one(at);
    }

    fn elect_one(&mut self, at: usize) {
        let shard = &self.state.shards[at];
        if shard.leader.is_some_and(|leader| !self.is_alive(leader)) {
            let fit = shard.replicas.iter().find(|replica| {
                replica.votes() && replica.caught_up && self.is_alive(replica.node)
            });
            let leader = fit.map(|replica| replica.node);
            self.state.shards[at].leader = leader;
        }
    }

    fn split(&mut self, at: usize, slot: u16) {
        let mut right = self.state.shards[at].clone();
        let before = right.bytes;
        (right.id, right.first, right.epoch) = (self.next_shard, slot, 1);
        self.next_shard += 1;
        self.state.shards[at].last = slot - 1;
        self.state.shards.push(right);
        let end = self.state.shards.len() - 1;
        self.weigh(at);
        self.weigh(end);
        let after = self.state.shards[at].bytes + self.state.shards[end].bytes;
        assert_eq!(before, after, "a split changed the total size");
    }

    fn merge(&mut self, at: usize, with: ShardId) {
        let other = self.position(with).expect("checked by `can`");
        self.state.shards[at].last = self.state.shards[other].last;
        self.state.shards.remove(other);
        self.weigh(if other < at { at - 1 } else { at });
    }

    /// Plans, checks and applies one round without failures. Returns its moves.
    pub fn round(&mut self) -> Vec<Move> {
        let plan = crate::plan(&self.state, &self.limits).expect("the state and limits are valid");
        self.check_bounds(&plan);
        plan.moves.iter().for_each(|planned| self.check(planned));
        self.carry_out(&plan);
        plan.moves
    }

    /// Applies a plan without asserting its guarantees, and lets all replicas catch up.
    pub fn carry_out(&mut self, plan: &Plan) {
        for planned in &plan.moves {
            self.shard_mut(planned.shard).under_way = Some(planned.action);
        }
        for planned in &plan.moves {
            if let Some(at) = self.position(planned.shard) {
                self.end(at, false);
            }
        }
        self.catch_up();
        self.elect();
        self.wait(1000);
    }

    /// Runs checked rounds until the cluster converges, and returns their number and all moves.
    /// Panics after `max` rounds.
    pub fn settle(&mut self, max: usize) -> (usize, Vec<Move>) {
        let mut all = Vec::new();
        for round in 0..max {
            let moves = self.round();
            let moving = self.state.shards.iter().any(|shard| self.is_moving(shard));
            if moves.is_empty() && !moving {
                return (round, all);
            }
            all.extend(moves);
        }
        let last: Vec<String> = all.iter().rev().take(20).map(ToString::to_string).collect();
        panic!("did not converge in {max} rounds; the last moves:\n{}", last.join("\n"));
    }

    /// Changes each shard's load by up to `percent`.
    pub fn jitter(&mut self, prng: &mut Prng, percent: u64) {
        for shard in &mut self.state.shards {
            let factor = 100 + prng.below(2 * percent + 1) - percent;
            shard.load = shard.load * factor / 100;
        }
    }

    // --- invariants --------------------------------------------------------------------------------

    /// Whether the preconditions of a move still hold.
    fn can(&self, at: usize, action: Action) -> bool {
        let shard = &self.state.shards[at];
        let Some(leader) = shard.leader.filter(|leader| self.is_alive(*leader)) else {
            return false;
        };
        let takes = |node: NodeId| {
            self.is_alive(node) && self.is_allowed(shard, node) && !self.node(node).draining
        };
        let learns = |node: NodeId| {
            let mut learners = shard.replicas.iter().filter(|r| !r.votes() && r.caught_up);
            learners.any(|replica| replica.node == node) && takes(node)
        };
        match action {
            Action::AddReplica { node, .. } => {
                takes(node)
                    && !holds(shard, node)
                    && self.has_quorum(shard)
                    && (self.node(node).available_bytes >= shard.bytes || has_reader(shard, node))
            }
            Action::AddReader { node } => {
                self.is_alive(node)
                    && !self.node(node).draining
                    && self.space_of(shard.space).readers.contains(&self.node(node).region)
                    && nodes_of(shard).all(|other| other != node)
                    && self.has_quorum(shard)
                    && self.node(node).available_bytes >= shard.bytes
            }
            Action::Promote { node } => learns(node) && self.is_safe(shard, &action),
            Action::Replace { new, .. } => learns(new) && self.is_safe(shard, &action),
            Action::Remove { node } => leader != node && self.is_safe(shard, &action),
            Action::Transfer { from, to } => {
                let fit = |replica: &&Replica| replica.node == to && replica.caught_up;
                leader == from
                    && self.is_alive(to)
                    && shard.replicas.iter().filter(|r| r.votes()).any(|r| fit(&r))
            }
            Action::Split { at } => at > shard.first && at <= shard.last && self.has_quorum(shard),
            Action::Merge { with } => self.state.shard(with).is_some_and(|other| {
                let (mut here, mut there): (Vec<_>, Vec<_>) =
                    (shard.voters().collect(), other.voters().collect());
                here.sort_unstable();
                there.sort_unstable();
                here == there && shard.leader == other.leader && other.under_way.is_none()
            }),
        }
    }

    /// Asserts the guarantees of a single move.
    fn check(&self, planned: &Move) {
        let at = self.position(planned.shard).expect("the planned shard exists");
        let shard = &self.state.shards[at];
        let text = planned.to_string();
        assert_eq!(planned.epoch, shard.epoch, "{text}");
        assert_eq!(shard.under_way, None, "{text}");
        assert!(self.can(at, planned.action), "cannot be done: {text}\n{shard:?}");
        assert!(planned.reason.contains(|c: char| c.is_ascii_digit()), "no figures: {text}");
        if let Action::Replace { old, .. } = planned.action {
            let only = shard.voters().count() == 1;
            assert!(only || shard.leader != Some(old), "the leader is replaced: {text}");
        }
        if let Action::Transfer { from, to } = planned.action
            && self.node(to).draining
        {
            let mut others = shard.replicas.iter().filter(|r| r.votes() && r.node != from);
            let better = others.find(|replica| {
                let node = replica.node;
                let is_fit = replica.caught_up && self.is_alive(node);
                is_fit && !self.node(node).draining && self.is_allowed(shard, node)
            });
            assert!(better.is_none(), "needless transfer to a draining node: {text}");
        }
        if let Action::Transfer { to, .. } = planned.action {
            let is_lesser = matches!(planned.urgency, Urgency::Leader | Urgency::Balance);
            assert!(!(is_lesser && self.node(to).resigned), "transfer to a resigned node: {text}");
        }
        if let Action::Merge { with } = planned.action {
            let other = self.state.shard(with).expect("checked by `can`");
            assert_eq!((shard.space, shard.last + 1), (other.space, other.first), "{text}");
            let shards = self.state.shards.iter().filter(|s| s.space == shard.space).count();
            assert!(shards > self.space_of(shard.space).shards_min as usize, "{text}");
        }
    }

    /// Whether a membership change can commit, keeps a healthy majority, and does not take the
    /// number of healthy voters below the replication factor.
    fn is_safe(&self, shard: &Shard, action: &Action) -> bool {
        let sound = |node: NodeId| {
            let mut replicas = shard.replicas.iter().filter(|r| r.node == node && r.caught_up);
            replicas.next().is_some() && self.is_alive(node)
        };
        let before: Vec<NodeId> = shard.voters().collect();
        let mut after = before.clone();
        match *action {
            Action::Promote { node } => after.push(node),
            Action::Replace { old, new } => {
                after.retain(|node| *node != old);
                after.push(new);
            }
            Action::Remove { node } => after.retain(|voter| *voter != node),
            _ => {}
        }
        let healthy = |voters: &[NodeId]| voters.iter().filter(|node| sound(**node)).count();
        let wanted = usize::from(self.space_of(shard.space).replicas);
        let is_only_a_learner = before == after;
        self.has_quorum(shard)
            && (is_only_a_learner
                || (healthy(&after) > after.len() / 2
                    && healthy(&after) >= wanted.min(healthy(&before))))
    }

    /// Asserts the concurrency limits, and that nodes have space for incoming replicas.
    fn check_bounds(&self, plan: &Plan) {
        let limits = &self.limits;
        let mut after = self.clone();
        let mut touched = Vec::new();
        for planned in &plan.moves {
            let shard = after.shard_mut(planned.shard);
            assert_eq!(shard.under_way, None, "two moves for one shard: {planned}");
            shard.under_way = Some(planned.action);
            match planned.action {
                Action::AddReplica { node, .. } => {
                    touched.push(node);
                    touched.extend(shard.leader);
                }
                Action::Transfer { from, to } => touched.extend([from, to]),
                _ => {}
            }
        }
        let total: u64 = self.state.shards.iter().map(|shard| shard.bytes).sum();
        let moving =
            |world: &Self| world.state.shards.iter().filter(|s| world.is_moving(s)).count();
        let (before, now) = (moving(self), moving(&after));
        let share = (limits.moving_shards_share * self.state.shards.len() as f64) as usize;
        let max = share.max(crate::MOVING_SHARDS_MIN).max(before);
        assert!(now <= max, "{now} shards moving, {before} before: {plan:#?}");
        assert_eq!(now, plan.moving, "wrong count of moving shards");
        let (bytes, copies, transfers) = after.in_flight();
        let (bytes_before, copies_before, _) = self.in_flight();
        let began = copies.iter().sum::<u32>() > copies_before.iter().sum::<u32>();
        let share = (limits.moving_bytes_share * total as f64) as u64;
        let largest = self.state.shards.iter().map(|shard| shard.bytes).max().unwrap_or(0);
        let max = share.max(limits.moving_bytes_min).max(bytes_before).max(largest);
        assert!(!began || bytes <= max, "{bytes} bytes moving, {bytes_before} before, of {total}");
        for node in touched {
            let at = self.node_at(node).expect("known");
            let is_more = copies[at] > copies_before[at];
            assert!(!is_more || copies[at] <= limits.copies_per_node_max, "copies of {node}");
            assert!(transfers[at] <= limits.transfers_per_node_max, "transfers of {node}");
            let incoming: u64 = after.incoming(node);
            let here = &self.state.nodes[at];
            assert!(incoming <= here.available_bytes || !is_more, "no free space on {node}");
        }
    }

    /// Returns the bytes in flight, and each node's snapshots and leadership transfers.
    fn in_flight(&self) -> (u64, Vec<u32>, Vec<u32>) {
        let (mut bytes, nodes) = (0, self.state.nodes.len());
        let (mut copies, mut transfers) = (vec![0; nodes], vec![0; nodes]);
        for shard in &self.state.shards {
            let mut to: Vec<NodeId> = Vec::new();
            to.extend(shard.replicas.iter().filter(|r| !r.votes() && !r.caught_up).map(|r| r.node));
            match shard.under_way {
                Some(Action::AddReplica { node, .. }) => to.push(node),
                Some(Action::Transfer { from, to }) => {
                    for at in [from, to].into_iter().filter_map(|node| self.node_at(node)) {
                        transfers[at] += 1;
                    }
                }
                _ => {}
            }
            let is_led = shard.leader.is_some_and(|leader| self.is_alive(leader));
            let is_led = is_led && self.has_quorum(shard);
            for node in to.into_iter().filter(|_| is_led) {
                bytes += shard.bytes;
                let ends = shard.leader.into_iter().chain([node]);
                for at in ends.filter_map(|node| self.node_at(node)) {
                    copies[at] += 1;
                }
            }
        }
        (bytes, copies, transfers)
    }

    /// Returns the bytes of replicas that are being added to `node` but use no space yet.
    fn incoming(&self, node: NodeId) -> u64 {
        let comes = |shard: &&Shard| match shard.under_way {
            Some(Action::AddReplica { node: to, .. }) => to == node && !has_reader(shard, node),
            Some(Action::AddReader { node: to }) => to == node,
            _ => false,
        };
        self.state.shards.iter().filter(comes).map(|shard| shard.bytes).sum()
    }

    // --- queries -----------------------------------------------------------------------------------

    /// Whether a shard is being changed.
    pub fn is_moving(&self, shard: &Shard) -> bool {
        let wanted = usize::from(self.space_of(shard.space).replicas);
        let voters = shard.voters().count();
        let is_even = voters.is_multiple_of(2);
        if shard.under_way.is_some() {
            return true;
        }
        if shard.leader.is_none_or(|leader| !self.is_alive(leader)) || !self.has_quorum(shard) {
            return false;
        }
        // A parked learner waits for a second one, to keep the number of voters odd.
        let waits = |replica: &&Replica| {
            let is_meant = replica.role != Role::Learner { instead_of: None };
            replica.caught_up && !is_meant && voters < wanted && !is_even
        };
        let learners = shard.replicas.iter().filter(|replica| !replica.votes());
        let is_between = voters > wanted && is_even && wanted % 2 == 1;
        let (all, waiting) = (learners.clone().count(), learners.filter(waits).count());
        waiting < all || is_between
    }

    fn has_quorum(&self, shard: &Shard) -> bool {
        let alive = shard.voters().filter(|node| self.is_alive(*node)).count();
        alive > shard.voters().count() / 2
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| node.health == Health::Alive)
    }

    /// Whether the shard's space allows voters in the node's region.
    pub fn is_allowed(&self, shard: &Shard, node: NodeId) -> bool {
        let space = self.space_of(shard.space);
        self.state.node(node).is_some_and(|node| space.may_vote_in(&node.region))
    }

    fn space_of(&self, space: SpaceId) -> &Space {
        self.state.space(space).expect("a space of this world")
    }

    fn node(&self, node: NodeId) -> &Node {
        self.state.node(node).expect("a node of this world")
    }

    /// Returns the node with this id.
    pub fn node_mut(&mut self, id: NodeId) -> &mut Node {
        let at = self.node_at(id).expect("a node of this world");
        &mut self.state.nodes[at]
    }

    /// Returns the shard with this id.
    pub fn shard_mut(&mut self, id: ShardId) -> &mut Shard {
        let at = self.position(id).expect("a shard of this world");
        &mut self.state.shards[at]
    }

    fn node_at(&self, id: NodeId) -> Option<usize> {
        self.state.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }

    fn position(&self, id: ShardId) -> Option<usize> {
        self.state.shards.binary_search_by_key(&id, |shard| shard.id).ok()
    }

    fn charge(&mut self, node: NodeId, bytes: i64) {
        if let Some(at) = self.node_at(node) {
            let node = &mut self.state.nodes[at];
            node.used_bytes = node.used_bytes.saturating_add_signed(bytes);
            node.available_bytes = node.available_bytes.saturating_add_signed(-bytes);
        }
    }
}

fn prefix_sums(of: impl Fn(u16) -> (u64, u64)) -> Vec<(u64, u64)> {
    let sums = (0..SLOTS).map(of).scan((0, 0), |sum, (bytes, load)| {
        *sum = (sum.0 + bytes, sum.1 + load);
        Some(*sum)
    });
    std::iter::once((0, 0)).chain(sums).collect()
}

fn nodes_of(shard: &Shard) -> impl Iterator<Item = NodeId> {
    shard.replicas.iter().map(|it| it.node).chain(shard.readers.iter().map(|it| it.node))
}

fn has_reader(shard: &Shard, node: NodeId) -> bool {
    shard.readers.iter().any(|reader| reader.node == node)
}

fn holds(shard: &Shard, node: NodeId) -> bool {
    shard.replicas.iter().any(|replica| replica.node == node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed() -> State {
        let mut world = World::new(&[("eu", "a", 3)]);
        let space = world.space(3);
        world.shards(space, 1);
        world.state.spaces[0].id = 7;
        let shard = &mut world.state.shards[0];
        (shard.id, shard.space, shard.bytes, shard.load) = (40, 7, (600 << 20) + 1, 100);
        world.state
    }

    #[test]
    fn an_observed_state_keeps_its_totals_and_continues_its_ids() {
        let mut world = World::from_state(observed(), Limits::default()).unwrap();
        world.settle(10);
        let shards: Vec<_> = world.state.shards.iter().map(|s| (s.id, s.bytes, s.load)).collect();
        assert_eq!(shards, [(40, 300 << 20, 50), (41, (300 << 20) + 1, 50)]);
        assert_eq!((world.join("eu", "a"), world.space(1)), (4, 8));
    }

    #[test]
    fn an_invalid_state_is_rejected() {
        let mut state = observed();
        state.shards[0].last = SLOTS;
        assert!(World::from_state(state, Limits::default()).is_err());
    }
}
