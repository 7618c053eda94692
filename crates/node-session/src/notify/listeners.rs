//! Deduplicates keyspace events for clients that subscribe at every node.
//!
//! A Redis Cluster node publishes events only for its own keys, so cluster-aware clients subscribe
//! at each node. Here every node publishes all events, and such a client gets duplicates. That is
//! the default, because an address does not prove that connections belong to one client. With
//! `notify-dedupe-by-address`, a subscriber gets from each node only the events of that node's keys
//! if
//!
//! - connections from its address have asked for the cluster's map, and
//! - its address has the same number of such subscriptions at every node that leads shards.
//!
//! All workers exchange this information. Any other subscriber gets all events.

pub mod handler;

use crate::routing::discovery::Seeds;
use quorate_base::ids::NodeId;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::Listening;
use std::collections::{BTreeMap, BTreeSet};

/// The prefix of keyspace event channels.
const EVENT_CHANNELS: &[u8] = b"__key";

/// Client addresses per worker for event deduplication.
/// At the bound: further ones get every event from every node.
const ADDRESSES_MAX: usize = 1_000;

/// The event subscriptions of all workers in the cluster.
#[derive(Debug, Default)]
pub struct Listeners {
    /// The setting that turns the rule on.
    pub by_address: bool,
    pub(crate) seeds: Seeds,
    own: Listening,
    others: BTreeMap<(NodeId, WorkerId), Listening>,
}

impl Listeners {
    /// Whether clients at this address have asked for the cluster's map and listen at all of these
    /// nodes, `this` one among them.
    fn are_everywhere(
        &self,
        address: &[u8],
        subscription: &[u8],
        (this, nodes): (NodeId, &BTreeSet<NodeId>),
    ) -> bool {
        let all = || {
            let own = std::iter::once((this, &self.own));
            own.chain(self.others.iter().map(|((node, _), listening)| (*node, listening)))
        };
        let count = |at: NodeId| -> u32 {
            let of_node = all().filter(|(node, _)| *node == at);
            let of_address = of_node.filter_map(|(_, all)| all.subscriptions.get(address));
            of_address.filter_map(|names| names.get(subscription)).sum()
        };
        let here = count(this);
        here > 0
            && all().any(|(_, listening)| listening.readers.contains(address))
            && nodes.len() > 1
            && nodes.iter().all(|node| count(*node) == here)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(subscribed: &[(&str, u32)], readers: &[&str]) -> Listening {
        let names = |count| BTreeMap::from([(b"events".to_vec(), count)]);
        Listening {
            subscriptions: subscribed
                .iter()
                .map(|(a, n)| (a.as_bytes().to_vec(), names(*n)))
                .collect(),
            readers: readers.iter().map(|address| address.as_bytes().to_vec()).collect(),
        }
    }

    #[test]
    fn only_cluster_aware_subscribers_at_every_node_are_deduplicated() {
        let mut all = Listeners {
            seeds: Seeds::default(),
            by_address: true,
            own: listening(&[("client", 1), ("plain", 1), ("one", 1), ("more", 2)], &[]),
            others: BTreeMap::from([
                ((2, 0), listening(&[("client", 1), ("plain", 1), ("more", 1)], &["one", "more"])),
                ((3, 0), listening(&[("plain", 1), ("more", 1)], &["client"])),
                ((3, 1), listening(&[("client", 1)], &[])),
            ]),
        };
        let nodes = BTreeSet::from([1, 2, 3]);
        let is = |all: &Listeners, address: &str| {
            all.are_everywhere(address.as_bytes(), b"events", (1, &nodes))
        };
        assert!(is(&all, "client"));
        assert!(!is(&all, "plain"), "it has not asked for the map");
        assert!(!is(&all, "one"), "it listens at one node");
        assert!(!is(&all, "more"), "somebody else listens at the same address");
        all.others.remove(&(3, 1));
        assert!(!is(&all, "client"), "it does not listen at a node any more");
    }
}
