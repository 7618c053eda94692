//! Decides, from what the others have answered, whether a member may run. It does no I/O.

use quorate_base::ids::NodeId;
use std::time::Duration;

/// How long a process that may be a copy leaves the original to return from a restart.
/// At the bound: it runs as the node.
const ORIGINAL_WAIT: Duration = Duration::from_secs(30);

/// The same, if it also has another cluster secret. The cluster waits as long for an absent node.
/// At the bound: it runs as the node.
const OTHER_SECRET_WAIT: Duration = Duration::from_secs(300);

/// How long a restored node waits for most listed members, which may have been restored too.
/// At the bound: it serves until one of them answers for another cluster.
const RESTORED_WAIT: Duration = Duration::from_secs(15);

/// What is at the peer address that the cluster has for this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Occupant {
    ThisProcess,
    /// Another process of this node.
    Original,
    /// A process that is starting or does not answer, and may be one of this node.
    Unidentified,
    /// The machine with that IP address refuses connections.
    Vacant,
    #[default]
    Unknown,
}

/// A peer that runs at its recorded address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) directory: u64,
    /// It has a link with a process of this node.
    pub(crate) has_rival: bool,
    /// It has this process's cluster secret.
    pub(crate) shares_secret: bool,
    /// It is no gateway.
    pub(crate) has_data: bool,
}

/// What is at an address of `--members`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    ThisNode,
    Empty,
    /// A member of this cluster, or a copy of one, that does not run yet; with its directory's id.
    Starting(u64),
    Running,
    /// A running member with another cluster secret, or none.
    OtherSecret,
    /// A member that knows of this node's removal.
    Remover,
    /// A member of another cluster.
    Foreign,
    Silent,
}

/// What a process knows about its place.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// Its peer address differs from the recorded one.
    pub(crate) has_moved: bool,
    /// `--members` has the recorded address.
    pub(crate) was_listed: bool,
    /// It is its cluster's only node, and has never run.
    pub(crate) is_restored: bool,
    /// The nodes in its cluster map.
    pub(crate) nodes: usize,
    pub(crate) occupant: Occupant,
    pub(crate) peers: Vec<Peer>,
    /// The peers that have had a rival for longer than a dead process's link lasts.
    pub(crate) lasting_rivals: usize,
    pub(crate) listed: Vec<(String, Listed)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Run,
    /// The node was removed, and joins as a new one.
    Rejoin,
    Wait(Doubt),
    Reject(Proof),
}

/// Why a directory is a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Proof {
    #[error("another process of this node answered at the node's address")]
    Address,
    #[error("another process of this node was connected to the cluster")]
    Links,
}

/// Why a member does not run yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("this node waits until its peers have no link with an earlier process of it")]
    Rival,
    #[error(
        "this node may run on a copy of its data directory, because its address in the cluster does \
         not lead to it. It starts unless the original returns within {} s. To move a node at once, \
         list its new address and a running member in --members",
        .0.as_secs()
    )]
    Displaced(Duration),
    #[error(
        "this node seems to run on a copy of its data directory: it has a new address, and \
         --members lists the copy of a node that still runs. To use copies, run `quorate drill` on them"
    )]
    AmongCopies,
    #[error("this restored node waits up to {} s for the listed members", RESTORED_WAIT.as_secs())]
    Restored,
    #[error(
        "the listed members belong to different clusters, and this node's has no majority of them \
         (not in it: {0}). Keep the data directories of one cluster, and empty the others. Restore \
         a backup into one directory only"
    )]
    Minority(String),
}

/// Returns how many peers must have a rival. A single stalled peer may keep a dead process's link, which
/// must not stop a node that has restarted in place.
pub(crate) fn rivals_needed(has_moved: bool) -> usize {
    if has_moved { 1 } else { 2 }
}

impl Evidence {
    /// Records a round's answers. Another cluster does not cease to exist by falling silent.
    pub(crate) fn note_listed(&mut self, answers: &[(String, Listed)]) {
        for (address, known) in &mut self.listed {
            let new = answers.iter().find(|it| it.0 == *address).map_or(Listed::Silent, |it| it.1);
            if (*known, new) != (Listed::Foreign, Listed::Silent) {
                *known = new;
            }
        }
    }

    pub(crate) fn rivals(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|it| it.has_rival).map(|it| it.node).collect()
    }

    /// Returns the listed address that leads to this node.
    pub(crate) fn own_entry(&self) -> Option<&str> {
        self.listed.iter().find(|it| it.1 == Listed::ThisNode).map(|it| it.0.as_str())
    }

    pub(crate) fn decide(&self, waited: Duration) -> Decision {
        let needed = rivals_needed(self.has_moved);
        if self.occupant == Occupant::Original {
            Decision::Reject(Proof::Address)
        } else if self.count(Listed::Remover) > 0 {
            Decision::Rejoin
        } else if self.lasting_rivals >= needed {
            Decision::Reject(Proof::Links)
        } else if self.rivals().len() >= needed {
            Decision::Wait(Doubt::Rival)
        } else {
            let doubt = self.minority().or(self.displacement(waited)).or(self.restoration(waited));
            doubt.map_or(Decision::Run, Decision::Wait)
        }
    }

    /// Objects if the list has another cluster's member, and this cluster cannot have a majority of it.
    pub(crate) fn minority(&self) -> Option<Doubt> {
        let foreign = self.listed.iter().filter(|it| it.1 == Listed::Foreign);
        let foreign = Vec::from_iter(foreign.map(|it| it.0.as_str()));
        let ours = self.nodes.min(self.listed.len() - foreign.len());
        (!foreign.is_empty() && 2 * ours <= self.listed.len())
            .then(|| Doubt::Minority(foreign.join(", ")))
    }

    /// Whether data nodes run at their recorded addresses, but the list leads to none of them.
    pub(crate) fn is_apart(&self) -> bool {
        let is_listed = self.own_entry().is_some();
        // A silent entry may be the original of a copy that has another secret.
        let is_rotating =
            self.count(Listed::OtherSecret) > 0 && (is_listed || self.count(Listed::Silent) == 0);
        let lists_others = self.listed.len() > usize::from(is_listed);
        self.peers.iter().any(|it| it.has_data)
            && lists_others
            && self.count(Listed::Running) == 0
            && !is_rotating
    }

    /// Objects if this may be a copy whose original is down for the moment.
    fn displacement(&self, waited: Duration) -> Option<Doubt> {
        if self.occupant == Occupant::ThisProcess || self.peers.is_empty() {
            return None;
        }
        let (has_list, is_listed) = (!self.listed.is_empty(), self.own_entry().is_some());
        let is_apart = self.is_apart();
        let is_copied = |peer: &Peer| self.count(Listed::Starting(peer.directory)) > 0;
        let has_left = is_apart && self.has_moved;
        if has_left && self.peers.iter().any(is_copied) {
            return Some(Doubt::AmongCopies);
        }
        // The first node of a cluster that moves may already have the future list and secret.
        let has_other_secret = has_left && !self.peers.iter().any(|it| it.shares_secret);
        let wait = if has_other_secret { OTHER_SECRET_WAIT } else { ORIGINAL_WAIT };
        let is_doubtful = if self.has_moved {
            is_apart || self.occupant == Occupant::Unidentified || self.was_listed && !is_listed
        } else {
            is_apart || has_list && self.occupant == Occupant::Vacant
        };
        (is_doubtful && waited < wait).then_some(Doubt::Displaced(wait))
    }

    fn restoration(&self, waited: Duration) -> Option<Doubt> {
        let silent = self.count(Listed::Silent);
        let is_unsure = self.listed.len() > 1 && 2 * silent >= self.listed.len();
        (self.is_restored && is_unsure && waited < RESTORED_WAIT).then_some(Doubt::Restored)
    }

    fn count(&self, kind: Listed) -> usize {
        self.listed.iter().filter(|it| it.1 == kind).count()
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Reject, Run, Wait};
    use super::Listed::*;
    use super::*;

    /// One of three nodes, whose peers run.
    fn node(has_moved: bool, listed: &[Listed]) -> Evidence {
        Evidence {
            has_moved,
            nodes: 3,
            peers: [2, 3]
                .map(|node| Peer {
                    node,
                    directory: node,
                    has_rival: false,
                    has_data: true,
                    shares_secret: !listed.contains(&OtherSecret),
                })
                .into(),
            listed: ('a'..).map(String::from).zip(listed.iter().copied()).collect(),
            ..Evidence::default()
        }
    }

    fn now_and_later(evidence: &Evidence) -> [Decision; 2] {
        [Duration::ZERO, Duration::MAX].map(|waited| evidence.decide(waited))
    }

    #[test]
    fn ordinary_changes_do_not_wait() {
        for evidence in [
            node(false, &[Silent, Running, Running]),
            node(false, &[ThisNode, OtherSecret, OtherSecret]),
            node(false, &[ThisNode, Running, Running, Empty, Silent]),
            node(true, &[]),
            node(true, &[ThisNode]),
            node(true, &[OtherSecret; 3]),
            Evidence {
                peers: vec![Peer {
                    node: 4,
                    directory: 4,
                    has_rival: false,
                    shares_secret: true,
                    has_data: false,
                }],
                ..node(true, &[ThisNode, Starting(2), Starting(3)])
            },
            node(true, &[ThisNode, Running, Silent]),
            node(true, &[ThisNode, OtherSecret, OtherSecret]),
            Evidence { peers: Vec::new(), ..node(true, &[ThisNode, Starting(2), Silent]) },
        ] {
            assert_eq!(now_and_later(&evidence), [Run, Run], "{evidence:?}");
        }
    }

    #[test]
    fn a_copy_waits_for_an_original_that_is_down() {
        let staging = node(true, &[ThisNode, Starting(2), Silent]);
        assert_eq!(staging.decide(Duration::MAX), Wait(Doubt::AmongCopies));
        let other_secret = node(true, &[Silent, OtherSecret, OtherSecret]);
        assert_eq!(now_and_later(&other_secret), [Wait(Doubt::Displaced(OTHER_SECRET_WAIT)), Run]);
        let same_list = [Silent, Running, Running];
        for evidence in [
            node(true, &[ThisNode, Silent, Silent]),
            node(true, &[ThisNode, Starting(4), Silent]),
            Evidence { was_listed: true, ..node(true, &same_list) },
            Evidence { occupant: Occupant::Vacant, ..node(false, &same_list) },
            Evidence { occupant: Occupant::Unidentified, ..node(true, &[]) },
        ] {
            assert_eq!(
                now_and_later(&evidence),
                [Wait(Doubt::Displaced(ORIGINAL_WAIT)), Run],
                "{evidence:?}"
            );
        }
    }

    #[test]
    fn one_peer_s_link_rejects_only_a_node_that_has_moved() {
        let mut evidence = node(true, &[]);
        evidence.peers[0].has_rival = true;
        assert_eq!(evidence.decide(Duration::MAX), Wait(Doubt::Rival));
        evidence.lasting_rivals = 1;
        assert_eq!(evidence.decide(Duration::ZERO), Reject(Proof::Links));
        evidence.has_moved = false;
        assert_eq!(evidence.decide(Duration::ZERO), Run);
    }

    #[test]
    fn only_a_majority_of_a_divided_list_runs() {
        assert_eq!(node(false, &[ThisNode, Silent, Foreign]).minority(), None);
        assert!(node(false, &[ThisNode, Running, Foreign, Foreign]).minority().is_some());
        let mut alone = Evidence { nodes: 1, peers: Vec::new(), ..node(false, &[Silent; 3]) };
        alone.is_restored = true;
        assert_eq!(now_and_later(&alone), [Wait(Doubt::Restored), Run]);
        alone.note_listed(&[("b".into(), Foreign)]);
        alone.note_listed(&[("c".into(), Empty)]);
        assert_eq!(alone.decide(Duration::MAX), Wait(Doubt::Minority("b".into())));
        alone.note_listed(&[("a".into(), ThisNode), ("b".into(), Empty)]);
        assert_eq!(alone.decide(Duration::ZERO), Run);
    }
}
