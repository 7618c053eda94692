//! Administration and inspection of a manual cluster.

use super::{Happened, ManualCluster};
use crate::machine::Input;
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_cluster::replica_sets::EventualState;
use quorate_cluster::{Change, ClusterMap, Member, SpaceKind};
use quorate_drivers::membership::Call;
use quorate_node::{ReplicaView, home};
use quorate_resp::Value;
use std::ops::Range;

/// The hash of the join token.
const TOKEN: &[u8] = b"token";

/// The retry interval of a join request.
const JOIN_AGAIN: Micros = 2 * SECOND;

/// Tickets above this belong to the caller's changes, the others to the nodes'.
const FIRST_TICKET: u64 = 1 << 32;

/// How long a cluster may take to settle, or to accept another space.
/// At the bound: the call fails with the reason.
const SETTLE_US_MAX: Micros = 120 * SECOND;

/// The polling interval while settling.
const POLL_US: Micros = 100 * MILLISECOND;

/// A cluster has settled after this long without a move, which exceeds one placement round.
const QUIET_US: Micros = 1_200 * MILLISECOND;

/// Nodes waiting to join, one at a time.
#[derive(Debug)]
pub(super) struct Joining {
    waiting: Range<usize>,
    has_token: bool,
    ask_at: Micros,
    attempts: usize,
    last_ticket: u64,
}

impl Default for Joining {
    fn default() -> Self {
        Self { waiting: 1..1, has_token: false, ask_at: 0, attempts: 0, last_ticket: FIRST_TICKET }
    }
}

impl Joining {
    pub(super) fn next_at(&self) -> Micros {
        if self.waiting.is_empty() { Micros::MAX } else { self.ask_at }
    }
}

impl ManualCluster {
    /// Starts joining the next spare node and returns its number. The join completes as time
    /// advances.
    pub fn join(&mut self) -> Result<usize, String> {
        let node = self.joining.waiting.end;
        if node == self.nodes() {
            return Err("there is no spare node".into());
        } else if self.joining.waiting.is_empty() {
            self.joining.ask_at = self.now() + MILLISECOND;
        }
        self.joining.waiting.end += 1;
        Ok(node)
    }

    /// Starts a stopped node again without its disk. The next spare node plays that process, and its number
    /// is returned. To bring the disk back, stop that one and start `node`.
    pub fn start_without_disk(&mut self, node: usize) -> Result<usize, String> {
        assert!(!self.condition(node).runs, "only a stopped node can lose its disk");
        let successor = self.join()?;
        self.world.shape.sites[successor] = self.world.shape.sites[node].clone();
        Ok(successor)
    }

    /// Creates a space with these arguments of `QUORATE SPACE CREATE`, and settles.
    pub fn create_space(&mut self, args: &[&str]) -> Result<(), String> {
        self.change_space("CREATE", args)
    }

    /// Runs `QUORATE SPACE` with this verb, and settles.
    pub fn change_space(&mut self, verb: &str, args: &[&str]) -> Result<(), String> {
        let command = [&["QUORATE", "SPACE", verb], args].concat();
        let end = self.now() + SETTLE_US_MAX;
        loop {
            let node = self.active().next().ok_or("no node is running")?;
            match self.ask(node, &command) {
                Some(Value::Error(why)) if why.starts_with("TRYAGAIN") && self.now() < end => {
                    self.run_for(POLL_US);
                }
                Some(Value::Error(why)) => return Err(why),
                Some(_) => return self.settle(),
                None => return Err(format!("{} did not reply", self.name(node))),
            }
        }
    }

    /// Proposes a change of the cluster map through `node`. [`Happened::Changed`] carries the
    /// reply.
    pub fn change(&mut self, node: usize, change: Change) {
        self.joining.last_ticket += 1;
        let worker = home(self.world.shape.shards, self.world.shape.workers);
        self.world.deliver(node, worker, Input::Change(self.joining.last_ticket, Box::new(change)));
    }

    /// Lets time pass until every shard has its replicas and a leader, and nothing moves.
    pub fn settle(&mut self) -> Result<(), String> {
        let end = self.now() + SETTLE_US_MAX;
        let (mut seen, mut since) = (Vec::new(), self.now());
        loop {
            self.run_for(POLL_US);
            if let Some(failure) = self.failure() {
                return Err(failure.into());
            }
            let roles = |node| self.replicas(node).into_iter().map(|it| (it.shard, it.leader));
            let now: Vec<Vec<_>> = (0..self.nodes()).map(|node| roles(node).collect()).collect();
            let unsettled = self.unsettled();
            if now != seen || unsettled.is_some() {
                (seen, since) = (now, self.now());
            }
            if self.now() >= since + QUIET_US {
                return Ok(());
            } else if self.now() >= end {
                let why = unsettled.unwrap_or_else(|| "replicas or leaders keep moving".into());
                return Err(format!("the cluster did not settle: {why}"));
            }
        }
    }

    /// Returns a node's name.
    pub fn name(&self, node: usize) -> &str {
        &self.world.shape.sites[node].name
    }

    /// Returns the newest cluster map of any node; `None` for a standalone node.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.world.newest_map()
    }

    /// The shard that a key belongs to.
    pub fn shard_of(&self, key: &[u8]) -> ShardId {
        let alone = || self.world.shape.config(1, None).map;
        self.map().map_or_else(alone, ClusterMap::places).place(key).shard
    }

    /// Returns the state of a node's replicas, including that of the meta group.
    pub fn replicas(&self, node: usize) -> Vec<ReplicaView> {
        let slots = self.world.machines[node].process.iter().flat_map(|process| &process.slots);
        slots.flat_map(|slot| slot.worker.replicas()).collect()
    }

    /// Returns the node that claims to lead a strong shard in the highest term.
    pub fn leader(&self, shard: ShardId) -> Option<usize> {
        let term = |node| {
            let leads = |it: &ReplicaView| it.shard == shard && it.leads && it.copy.is_none();
            Some((self.replicas(node).into_iter().find(leads)?.term, node))
        };
        (0..self.nodes()).filter_map(term).max().map(|(_, node)| node)
    }

    /// The nodes that run and are not frozen.
    pub(super) fn active(&self) -> impl Iterator<Item = usize> {
        let runs = |node: &usize| self.world.machines[*node].process.is_some();
        (0..self.nodes()).filter(runs).filter(|node| !self.condition(*node).frozen)
    }

    /// Requests a token or the next join, from a different member on each attempt.
    pub(super) fn ask_to_join(&mut self) {
        self.joining.ask_at = self.now() + JOIN_AGAIN;
        let members: Vec<_> = self.active().collect();
        let Some(nth) = self.joining.attempts.checked_rem(members.len()) else { return };
        self.joining.attempts += 1;
        let (newcomer, has_token) = (self.joining.waiting.start, self.joining.has_token);
        let candidate = Box::new(self.world.shape.member(newcomer));
        self.world.drive_membership(members[nth], |driver, now, notices| {
            if has_token {
                let call = Call::Join { hash: TOKEN.to_vec(), candidate, any_name: false };
                driver.on_call(now, call, newcomer, notices);
            } else {
                driver.add_token(now, newcomer, (TOKEN.to_vec(), Millis::MAX / 2), notices);
            }
        });
    }

    pub(super) fn on_token(&mut self, done: bool) {
        if done {
            self.joining.has_token = true;
            (self.joining.ask_at, self.joining.attempts) = (self.now(), 0);
        }
    }

    pub(super) fn on_welcome(&mut self, node: usize, map: ClusterMap) {
        // A retried join may be answered twice.
        if self.joining.waiting.start == node {
            self.joining.waiting.start += 1;
            (self.joining.ask_at, self.joining.attempts) = (self.now(), 0);
            self.world.machines[node].map = Some(map);
            self.world.plan_start(node, MILLISECOND);
        }
    }

    pub(super) fn on_changed(&mut self, node: usize, ticket: u64, reply: &[u8]) {
        if ticket > FIRST_TICKET {
            self.note(node, Happened::Changed(Value::parse(reply).expect("a node speaks RESP")));
        }
    }

    /// Returns why the cluster has not settled, if it has not.
    fn unsettled(&self) -> Option<String> {
        let map = self.map()?;
        if let Some(node) = self.joining.waiting.clone().next() {
            return Some(format!("{} has not joined", self.name(node)));
        } else if !map.moving.is_empty() || !map.founders.is_empty() {
            return Some("a migration is in progress".into());
        } else if map.is_founding() {
            return Some("it holds writes".into());
        } else if let Some(space) = map.spaces.iter().find(|it| it.relocation.is_some()) {
            return Some(format!("space {} is being wiped from other regions", space.name));
        }
        let views: Vec<_> = (0..self.nodes()).flat_map(|node| self.replicas(node)).collect();
        map.shards_in_use().into_iter().find_map(|shard| {
            let views: Vec<_> = views.iter().filter(|view| view.shard == shard).collect();
            let readers = views.first().map_or(0, |it| readers_wanted(map, shard, &it.voters));
            // With two nodes, the second stays a learner until a third joins.
            let waits = views.len() == 2
                && map.nodes.len() == 2
                && views[0].copy.is_none()
                && views[0].voters.len() == 1;
            let readers = readers.max(waits.into());
            let is_whole = match map.copies.get(&shard) {
                Some(copies) => {
                    let serving = copies.nodes(EventualState::Serving).count();
                    serving == copies.all.len() && serving == views.len()
                }
                None => views
                    .iter()
                    .all(|it| it.leader.is_some() && it.voters.len() + readers == views.len()),
            };
            let has_all =
                replicas_wanted(map, shard).is_none_or(|wanted| wanted + readers == views.len());
            let serve = views.iter().all(|view| view.serving && !view.lost);
            (!is_whole || !has_all || !serve).then(|| format!("shard {shard} is {views:?}"))
        })
    }
}

/// Counts a shard's reader regions that have a node but none of its `voters`.
fn readers_wanted(map: &ClusterMap, shard: ShardId, voters: &[NodeId]) -> usize {
    let Some(space) = map.spaces.iter().find(|space| space.places().has(shard)) else { return 0 };
    let needs_reader = |region: &&String| {
        let nodes = || map.nodes.iter().filter(|(_, member)| member.region == **region);
        nodes().any(|(_, member)| !member.draining) && !nodes().any(|(id, _)| voters.contains(id))
    };
    space.locality.readers.iter().filter(needs_reader).count()
}

/// Returns the replica count, without readers, that a shard can reach with the current nodes;
/// `None` for the meta group.
fn replicas_wanted(map: &ClusterMap, shard: ShardId) -> Option<usize> {
    let space = map.spaces.iter().find(|space| space.places().has(shard))?;
    let regions = space.voter_regions();
    let may_hold = |member: &&Member| {
        !member.draining && (regions.is_empty() || regions.contains(&member.region))
    };
    let most = map.nodes.values().filter(may_hold).count().min(space.replicas.into());
    let needs_odd = space.kind == SpaceKind::Strong && most < space.replicas.into();
    Some(most.saturating_sub(usize::from(needs_odd && most.is_multiple_of(2))))
}
