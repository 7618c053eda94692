//! Nodes that have no link find each other again.
//!
//! Of two nodes the one with the lower id dials the other, at the address that its cluster map has.
//! That fails for good when the other has moved, was removed, or is too new for that map. So each node
//! calls (`call.rs`) those that it has no link with, now and then:
//!
//! ```text
//!  here: I am node 3, at this address    it is noted      the other dials that from now on
//!                                        not known        this node tells what it knows:
//!  map: the cluster is like this          it is noted      the other has learned of this node
//!                                        removed          this node ends
//!                                        linked           with another process of this node: one of
//!                                                         the two runs on a copy of its directory
//! ```

use super::Request;
use crate::call::{self, Answer, Call};
use crate::config::Config;
use crate::observed::Observed;
use crate::peers::Roster;
use crate::tls::Tls;
use quorate_base::ids::NodeId;
use quorate_node::cluster::ClusterMap;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

/// How often a node says where it is: until somebody has heard it, and from then on.
const FIRST: Duration = Duration::from_millis(500);
const LATER: Duration = Duration::from_secs(5);

/// A node that has just lost a link may hear that it is linked; not so often in turn.
const ELSEWHERE_MAX: u32 = 5;

/// See the module.
pub(super) struct Here {
    pub(super) node: NodeId,
    pub(super) cluster: u64,
    /// The identity of its data directory.
    pub(super) directory: u64,
    /// Where this node waits for others.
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
            // Nodes that it knows may all be gone: whoever let it in knows others.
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

    /// Tells a node where this one is; what it says to that.
    fn call(&self, address: &str) -> Option<Answer> {
        let here = Call::Here {
            node: self.node,
            address: self.address.clone(),
            cluster: Some(self.cluster),
            directory: Some(self.directory),
            is_told: true,
        };
        let mut answer = self.ask(address, &here);
        if matches!(answer, Some(Answer::Refused(_)))
            && let Some(map) = self.map()
        {
            answer = self.ask(address, &Call::Map { node: self.node, map: Box::new(map) });
        }
        if matches!(answer, Some(Answer::Removed)) {
            // If its thread has ended, so has the node.
            let _ = self.membership.send(Request::Removed);
        }
        answer
    }

    fn ask(&self, address: &str, call: &Call) -> Option<Answer> {
        let stream = call::connect(address).ok()?;
        // The answer can end this node, so it must not rest on an authority that was just retired.
        self.tls.unless_changed(|| call::ask(stream, self.tls.call().ok()?, call).ok())
    }

    /// The cluster map as it is known here.
    fn map(&self) -> Option<ClusterMap> {
        let (sender, map) = channel();
        self.membership.send(Request::Tell(sender)).ok()?;
        map.recv().ok()
    }
}
