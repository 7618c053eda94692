//! In a cluster of fixed nodes each one leads about as many shards as any other.
//!
//! Each shard has an order of all nodes, and the first one in reach is its *heir*. A node that
//! follows where it is the heir asks the leader for the shard, and the leader hands it over if that
//! node holds nearly everything. Nobody counts or plans: the orders are made so that each node
//! comes first for its share, and so that the shares of nodes that are gone are divided among the
//! others.
//!
//! # It comes to rest
//!
//! Who is given a shard reaches its leader and comes before it in the order, so leadership moves up
//! the order only. What moves it down is a failure, a slow node or a stop. A node that lost a shard
//! does not ask for any for [`WARY_MS`], and not while it is slow: else it would lose and get them
//! again and again. One that is slow whenever it leads waits twice as long each time.
//!
//! Where nodes come and go, the leader of the meta group plans this. Nodes of
//! releases that do not know the question neither ask nor answer, and keep what they lead.

use crate::protocol::peer::Address;
use crate::protocol::peer::message::PeerMessage;
use crate::protocol::shard_event::ShardEventKind;
use crate::scheduler::{Scheduler, near};
use crate::worker::Worker;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Millis, ShardId};

/// Links that came or went are likely to do so again within this time.
pub(crate) const CALM_MS: Millis = 5_000;

/// What went wrong is likely to do so again within this time.
pub(crate) const WARY_MS: Millis = 30_000;

/// A node that is slow whenever it leads waits for so long at most, and that is forgotten when it
/// was well for as long.
const WARY_MS_MAX: Millis = 32 * WARY_MS;

/// The time between two shards that a worker asks for: their clients wait one after the other.
const NEXT_MS: Millis = 500;

/// When a worker asks for shards.
#[derive(Debug, Default)]
pub(crate) struct Balance {
    /// When it looks next; never if it leads all that it should.
    pub(crate) next: Option<Millis>,
    /// The shard it asked for last: others come before it the next time.
    last: ShardId,
    wary: Wary,
}

/// A node that gives away what it leads, because it is slow or stops, is not to get it back at
/// once; the more often that happens, the later.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wary {
    last_ms: Millis,
    until: Millis,
}

impl Wary {
    pub(crate) fn is_over(self, now: Millis) -> bool {
        now >= self.until
    }

    /// It gave something away. Returns for how long it is to get nothing, unless that had begun:
    /// then it was the rest of what it led before.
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

/// The first node in the order of a shard that is in reach.
pub(crate) fn heir(
    shard: ShardId,
    nodes: &[NodeId],
    in_reach: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let (mut left, mut number) = (nodes.to_vec(), shard as usize);
    while !left.is_empty() {
        // The digits of the number, in a base that shrinks, name one node after the other.
        let at = number % left.len();
        number /= left.len();
        let node = left.remove(at);
        if in_reach(node) {
            return Some(node);
        }
    }
    None
}

impl Worker {
    /// A node that reaches these others wants to lead a shard.
    pub(crate) fn on_claim(&mut self, from: NodeId, shard: ShardId, reaches: &[NodeId]) {
        // Who only reaches this node would be without a leader.
        let all_reach_it =
            self.links.in_reach().all(|node| node == from || reaches.contains(&node));
        if self.topology.is_dynamic() || !self.shards.is_primary(shard) || !all_reach_it {
            return;
        }
        self.proposer().propose_one(shard);
        let slot = &mut self.shards[shard];
        if near(&*slot.log).contains(&from) {
            slot.log.transfer(from);
            self.turn.mark(RarePath::TransferForBalance);
            self.turn.tell(shard, ShardEventKind::LeadershipHandedOver, Some(from));
            self.drain(shard);
        }
    }
}

impl Scheduler<'_> {
    /// Has this node ask for what it should lead, though not before so much time has passed.
    pub(crate) fn balance_after(&mut self, ms: Millis) {
        if !self.topology.is_dynamic() {
            let next = &mut self.balance.next;
            *next = (*next).max(Some(self.turn.now.mono + ms));
        }
    }

    /// This node was slow, and has given away what it led.
    pub(crate) fn balance_after_slowness(&mut self) {
        if let Some(ms) = self.balance.wary.begin(self.turn.now.mono) {
            self.balance_after(ms);
        }
    }

    /// Asks for a shard that this node should lead, if it is time to.
    pub(crate) fn check_balance(&mut self) {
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
        let wanted = || self.shards.ids().filter(|shard| self.is_missing(*shard));
        let last = self.balance.last;
        let Some(shard) = wanted().find(|shard| *shard > last).or_else(|| wanted().next()) else {
            return;
        };
        self.balance.last = shard;
        self.balance_after(NEXT_MS);
        self.claim(shard);
    }

    /// Whether a shard at home here should be led by this node, and is not.
    fn is_missing(&self, shard: ShardId) -> bool {
        let (links, own) = (&*self.links, self.links.node);
        let in_reach = |node| node == own || links.is_up(node);
        self.shards.get(shard).is_some_and(|slot| !slot.log.is_leader())
            && heir(shard, &links.nodes, in_reach) == Some(own)
    }

    /// Asks the leader of a shard for it, unless the replica here is in no state to lead.
    fn claim(&mut self, shard: ShardId) {
        let log = &self.shards[shard].log;
        if let Some(leader) = log.leader()
            && self.shards.is_serving(shard)
            && !log.is_lost()
        {
            let reaches = self.links.in_reach().collect();
            self.links.post(leader, Address::Shard(shard), &PeerMessage::Claim { reaches });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_in_reach_is_the_heir_of_its_share() {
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
