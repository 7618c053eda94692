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
use super::join::with_port;
use crate::admission::rejection::{self, Rivals};
use crate::admission::rules::rivals_needed;
use crate::call::{self, Answer, Call};
use crate::config::Config;
use crate::observed::Observed;
use crate::peers::{Places, Roster};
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
    /// The recorded one, if this start has changed it.
    pub(super) moved_from: Option<String>,
    pub(super) config: Arc<Config>,
    pub(super) tls: Tls,
    pub(super) roster: Roster,
    pub(super) observed: Arc<Observed>,
    pub(super) membership: Sender<Request>,
}

impl Here {
    /// Calls others until the process ends.
    pub(super) fn run(self) {
        let (mut elsewhere, mut rivals) = (0, Rivals::default());
        loop {
            let places = Arc::clone(&self.roster.borrow());
            let others = places.iter().filter(|(node, _)| **node != self.node);
            let (linked, silent): (Vec<_>, Vec<_>) =
                others.partition(|(node, _)| self.observed.is_linked(**node));
            let mut is_heard = !linked.is_empty();
            let needs_list = silent.len() > linked.len() || silent.iter().any(|it| it.1.is_empty());
            let guides = self.guides(&places, linked.is_empty(), needs_list);
            for address in &guides {
                self.call(address);
            }
            let (mut other, mut witnesses) = (None, Vec::new());
            for (node, addresses) in silent {
                for (at, address) in addresses.iter().enumerate() {
                    match self.call(address) {
                        Some(Answer::Noted) => is_heard = true,
                        // An announced address may be that of a copy.
                        Some(Answer::Elsewhere) if at == 0 => {
                            other = Some(address);
                            witnesses.push(*node);
                        }
                        _ => {}
                    }
                }
            }
            // Such a peer may mean an earlier link with this very process.
            let met = self.observed.ever_linked();
            witnesses.retain(|node| !met.contains(node));
            is_heard &= witnesses.is_empty();
            if rivals.note(witnesses) >= rivals_needed(self.moved_from.is_some()) {
                rejection::reject_running(&self.config.data);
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
            std::thread::sleep(if is_heard { LATER } else { FIRST });
        }
    }

    /// Returns further addresses at which peers may be, since all known ones may be outdated.
    fn guides(&self, places: &Places, is_alone: bool, needs_list: bool) -> Vec<String> {
        let mut guides =
            Vec::from_iter(self.config.join.as_deref().filter(|_| is_alone).map(with_port));
        if needs_list {
            guides.extend(self.config.description.iter().flat_map(|it| it.members.clone()));
        }
        // Nodes that shared this node's machine have probably moved with it.
        let old = self.moved_from.as_ref().and_then(|it| it.rsplit_once(':'));
        if let Some(((old, _), (new, _))) = old.zip(self.address.rsplit_once(':')) {
            let silent = places.iter().filter(|it| !self.observed.is_linked(*it.0));
            let known = silent.flat_map(|it| it.1).filter_map(|it| it.rsplit_once(':'));
            guides.extend(known.filter(|it| it.0 == old).map(|(_, port)| format!("{new}:{port}")));
        }
        guides.retain(|it| *it != self.address && !places.values().any(|known| known.contains(it)));
        guides
    }

    /// Announces this node to `address` and returns the answer.
    fn call(&self, address: &str) -> Option<Answer> {
        let here = Call::Here {
            node: self.node,
            address: self.address.clone(),
            cluster: self.cluster,
            directory: self.directory,
        };
        let mut answer = self.ask(address, &here);
        if matches!(answer, Some(Answer::Refused(_)))
            && let Some(map) = self.map()
        {
            answer = self.ask(address, &Call::Map { node: self.node, map: Box::new(map) });
        }
        if matches!(answer, Some(Answer::Removed)) {
            // Sending fails only during shutdown.
            let _ = self.membership.send(Request::Removed { by: address.to_owned() });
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
