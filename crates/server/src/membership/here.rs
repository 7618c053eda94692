//! Lets nodes without a link rediscover each other.
//!
//! The node with the lower id dials the address in its cluster map. That fails permanently if the
//! peer has moved, was removed, or is not in that map yet. So each node periodically calls
//! (`call.rs`) the peers that it has no link with:
//!
//! ```text
//! call   answer      consequence
//! Here   Noted       the peer dials the announced address
//!        Refused     the peer does not know this node, which then sends Map
//!        Removed     this node exits
//!        Elsewhere   two processes claim this node's id; one runs on a copied directory
//! Map    Noted       the peer has learned of this node
//! ```

use super::Request;
use crate::call::{self, Answer, Call};
use crate::config::Config;
use crate::observed::Observed;
use crate::peers::Roster;
use crate::tls::Tls;
use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

/// Intervals between announcements, before and after a peer has accepted one.
const FIRST: Duration = Duration::from_millis(500);
const LATER: Duration = Duration::from_secs(5);

/// Consecutive `Elsewhere` answers before a warning. A few are normal just after a link breaks.
const ELSEWHERE_MAX: u32 = 5;

/// The thread that announces this node's address.
pub(super) struct Here {
    pub(super) node: NodeId,
    pub(super) cluster: u64,
    /// The identity of its data directory.
    pub(super) directory: u64,
    /// This node's peer address.
    pub(super) address: String,
    pub(super) config: Arc<Config>,
    pub(super) tls: Tls,
    pub(super) roster: Roster,
    pub(super) observed: Arc<Observed>,
    pub(super) membership: Sender<Request>,
}

impl Here {
    /// Calls others until the process ends.
    pub(super) fn run(self) {
        let mut elsewhere = 0;
        loop {
            let places = Arc::clone(&self.roster.borrow());
            let others = places.iter().filter(|(node, _)| **node != self.node);
            let (linked, silent): (Vec<_>, Vec<_>) =
                others.partition(|(node, _)| self.observed.is_linked(**node));
            // All known peers may be gone, so also try the `--join` address.
            let guide = self.config.join.as_ref().filter(|_| linked.is_empty());
            let mut is_heard = !linked.is_empty();
            let mut other = None;
            for address in silent.into_iter().flat_map(|(_, addresses)| addresses).chain(guide) {
                match self.call(address) {
                    Some(Answer::Noted) => is_heard = true,
                    Some(Answer::Elsewhere) => other = Some(address),
                    _ => {}
                }
            }
            elsewhere = other.map_or(0, |_| elsewhere + 1);
            if elsewhere == ELSEWHERE_MAX
                && let Some(address) = other
            {
                tracing::warn!(
                    "the node at {address} has a link with another process of this node. Stop \
                     the process that runs on a copy of its data directory. To try out a backup, \
                     run `quorate drill` on the copies first"
                );
            }
            is_heard |= elsewhere >= ELSEWHERE_MAX;
            std::thread::sleep(if is_heard { LATER } else { FIRST });
        }
    }

    /// Announces this node to `address` and returns the answer.
    fn call(&self, address: &str) -> Option<Answer> {
        let here = Call::Here {
            node: self.node,
            address: self.address.clone(),
            cluster: Some(self.cluster),
            directory: Some(self.directory),
            knows_elsewhere: true,
        };
        let mut answer = self.ask(address, &here);
        if matches!(answer, Some(Answer::Refused(_)))
            && let Some(map) = self.map()
        {
            answer = self.ask(address, &Call::Map { node: self.node, map: Box::new(map) });
        }
        if matches!(answer, Some(Answer::Removed)) {
            // Sending fails only during shutdown.
            let _ = self.membership.send(Request::Removed);
        }
        answer
    }

    fn ask(&self, address: &str, call: &Call) -> Option<Answer> {
        let stream = call::connect(address).ok()?;
        // The answer can end this node, so it must not rest on an authority that was just retired.
        self.tls.unless_changed(|| call::ask(stream, self.tls.call().ok()?, call).ok())
    }

    /// Fetches the cluster map from the membership thread.
    fn map(&self) -> Option<ClusterMap> {
        let (sender, map) = channel();
        self.membership.send(Request::GetMap(sender)).ok()?;
        map.recv().ok()
    }
}
