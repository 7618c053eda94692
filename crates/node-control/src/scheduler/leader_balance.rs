//! Balances leaders across the nodes of a static cluster.
//!
//! Each shard ranks all nodes, and the first reachable one is its *heir*. An heir that is a
//! follower claims the shard, and the leader transfers leadership if the heir is nearly caught up.
//! No planner is needed: the rankings put each node first for an equal share, and spread the shares
//! of failed nodes over the others.
//!
//! # Convergence
//!
//! A claimant reaches the leader and ranks above it, so claims only move leadership up the ranking.
//! Only a failure, a slow node or a shutdown moves it down. To avoid flapping, a node that lost a
//! shard claims none for [`WARY_MS`], nor while it is slow. The delay doubles each time a node
//! turns slow as a leader.
//!
//! In a dynamic cluster the meta group's leader plans this instead.

use crate::host::ControlHost;
use crate::scheduler::{Scheduler, near};
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};
use quorate_node_context::stack::Stack;
use quorate_node_replica::handlers::proposer;
use quorate_node_replica::log_outputs::drain;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::shard_event::ShardEventKind;

/// The delay after a link changes state, because it may flap.
pub const CALM_MS: Millis = 5_000;

/// The delay after a failure, because it may recur.
pub const WARY_MS: Millis = 30_000;

/// The maximum backoff of a slow node. The backoff resets after the node is healthy for as long.
const WARY_MS_MAX: Millis = 32 * WARY_MS;

/// The interval between a worker's claims, so that few shards pause at a time.
const NEXT_MS: Millis = 500;

/// A worker claims one in this many of its shards at a time, so that thousands balance in seconds.
const SHARDS_PER_CLAIM: usize = 64;

/// A worker's schedule for claiming shards.
#[derive(Debug, Default)]
pub struct Balance {
    /// The time of the next check; `None` if it leads all that it should.
    pub(crate) next: Option<Millis>,
    /// The shard claimed last, for round-robin order.
    last: ShardId,
    wary: LeadershipBackoff,
}

/// Exponential backoff before a node that resigned leads again, or a leader is moved again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeadershipBackoff {
    last_ms: Millis,
    until: Millis,
}

impl LeadershipBackoff {
    pub(crate) fn is_over(self, now: Millis) -> bool {
        now >= self.until
    }

    /// Starts a backoff and returns its length. Returns `None` during a backoff, when the node is
    /// only giving up its remaining shards.
    pub(crate) fn begin(&mut self, now: Millis) -> Option<Millis> {
        if !self.is_over(now) {
            return None;
        }
        let was_well = now >= self.until + WARY_MS_MAX;
        let twice = (2 * self.last_ms).clamp(WARY_MS, WARY_MS_MAX);
        self.last_ms = if was_well { WARY_MS } else { twice };
        self.until = now + self.last_ms;
        Some(self.last_ms)
    }
}

/// Returns the first reachable node in the shard's ranking.
pub fn heir(
    shard: ShardId,
    nodes: &[NodeId],
    reachable: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let (mut left, mut number) = (nodes.to_vec(), shard as usize);
    while !left.is_empty() {
        // The mixed-radix digits of the shard id select one node after another.
        let at = number % left.len();
        number /= left.len();
        let node = left.remove(at);
        if reachable(node) {
            return Some(node);
        }
    }
    None
}

/// Handles a claim from a node that reaches the nodes in `reaches`.
pub fn on_claim(
    worker: &mut Stack<impl ControlHost>,
    from: NodeId,
    shard: ShardId,
    reaches: &[NodeId],
) {
    // A peer that cannot reach the claimant would be left without a leader.
    let all_reach_it =
        worker.cx.links.reachable().all(|node| node == from || reaches.contains(&node));
    if worker.cx.topology.is_dynamic() || !worker.replicas.shards.is_primary(shard) || !all_reach_it
    {
        return;
    }
    proposer(worker).propose_one(shard);
    let local = &mut worker.replicas.shards[shard];
    if near(local, &worker.cx.links, worker.cx.turn.now.mono).contains(&from) {
        local.log.transfer(from);
        worker.cx.turn.mark(RarePath::TransferForBalance);
        worker.cx.turn.report_shard_event(shard, ShardEventKind::LeadershipTransferred, Some(from));
        drain(worker, shard);
    }
}

impl Scheduler<'_> {
    /// Schedules a balance check, at least `ms` from now.
    pub fn balance_after(&mut self, ms: Millis) {
        if !self.topology.is_dynamic() {
            let next = &mut self.balance.next;
            *next = (*next).max(Some(self.turn.now.mono + ms));
        }
    }

    /// Backs off after this node gave up its leaderships for being slow.
    pub(crate) fn balance_after_slowness(&mut self) {
        if let Some(ms) = self.balance.wary.begin(self.turn.now.mono) {
            self.balance_after(ms);
        }
    }

    /// Claims some shards that this node should lead, if a check is due.
    pub fn check_balance(&mut self) {
        if self.balance.next.is_none_or(|at| at > self.turn.now.mono) {
            return;
        }
        self.balance.next = None;
        if self.stopping {
            return;
        }
        if self.slowness.is_slow() || self.disk.is_full || self.disk.throttled {
            return self.balance_after(WARY_MS);
        }
        let in_turn = self.shards.ids_from(self.balance.last.wrapping_add(1));
        let count = self.shards.iter().count().div_ceil(SHARDS_PER_CLAIM);
        let wanted: Vec<_> = in_turn.filter(|shard| self.is_missing(*shard)).take(count).collect();
        for shard in wanted {
            self.balance.last = shard;
            self.balance_after(NEXT_MS);
            self.claim(shard);
        }
    }

    /// Whether this node should lead one of this worker's shards, but does not.
    fn is_missing(&self, shard: ShardId) -> bool {
        let (links, own) = (&*self.links, self.links.node);
        let reachable = |node| node == own || links.is_up(node);
        self.shards.get(shard).is_some_and(|local| !local.log.is_leader())
            && heir(shard, &links.nodes, reachable) == Some(own)
    }

    /// Sends a claim to the shard's leader, if the local replica is fit to lead.
    fn claim(&mut self, shard: ShardId) {
        let log = &self.shards[shard].log;
        if let Some(leader) = log.leader()
            && self.shards.is_serving(shard)
            && !log.is_lost()
        {
            let reaches = self.links.reachable().collect();
            self.links.post(leader, Address::Shard(shard), &PeerMessage::Claim { reaches });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reachable_node_is_the_heir_of_its_share() {
        const SHARDS: ShardId = 120;
        let nodes = [1, 2, 3, 4, 5];
        for gone in [&[][..], &[1], &[5], &[2, 3], &[1, 4, 5]] {
            let left: Vec<NodeId> = nodes.into_iter().filter(|n| !gone.contains(n)).collect();
            for &node in &left {
                let heir = |shard: &ShardId| heir(*shard, &nodes, |n| !gone.contains(&n));
                let share = (0..SHARDS).filter(|shard| heir(shard) == Some(node)).count();
                assert_eq!(share, SHARDS as usize / left.len(), "node {node} without {gone:?}");
            }
        }
        assert_eq!(heir(0, &nodes, |_| false), None);
    }
}
