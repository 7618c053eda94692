//! Ensures that only one process at a time acts as a given node.
//!
//! A data directory can be copied and started twice. If both processes reached the same peers, one
//! could replace the other without knowing what it had acknowledged. So each process draws an
//! id, its *start*. A directory records all its earlier starts, and each node records the start
//! with which it last met each peer.
//!
//! On a new link both ends first introduce themselves and exchange verdicts. The link is used only
//! if both accept:
//!
//! ```text
//! last met as          connects as                         verdict
//! ────────────────────────────────────────────────────────────────────────────────────────────────
//! never, or with       anything                            accepted
//! another directory
//! S                    S                                   accepted: a reconnect
//! S                    a later start of that directory     accepted, once no peer is linked with S
//! S                    anything else                       rejected: a copy of the directory as
//!                                                          it was before S, or a lost one restored
//!
//! batch         one message for worker 0; workers of every release ignore it
//! introduction  30 │ start u64 │ count │ [start u64: the peer's start when they last met]
//! answer        31 │ does that start belong to this directory u8 │ node: another process of the
//!               other end still answers there, or 0
//! company       32 │ count │ ( node │ directory u64 │ start u64 ) …: the sender's linked peers
//! ```
//!
//! Only a directory knows its own earlier starts, so each end learns whether it is the one at
//! fault, and can log that.
//!
//! *Company* keeps out a clone of a running node while only this end is partitioned from the
//! original. If the two sides of a partition each meet a different clone first, this module cannot
//! detect it.
//!
//! # Rolled-back directories
//!
//! A rejected process may be the node itself, on a volume that was rolled back. A *witness* is a peer that has
//! met a later process of it, and is linked with none. After one witness the process accepts no link, so that
//! it cannot vote with the peers that missed the later process.
//!
//! A directory that has already worked in a majority without the witness is another matter: an operator has
//! restored that majority, and a node that returns with newer data must not stop it. There it takes half of
//! the nodes.
//!
//! If the node's address leads to this process, which the caller checks, it restarts with all replicas lost
//! (`quorate_log`). That makes up for whatever it has forgotten. So it takes the start that each peer names
//! at their next meeting for one of its own, unless that start is later than the rollback: this directory
//! is then a copy, or was rolled back again.

#[cfg(test)]
mod tests;

use crate::peer::Tag;
use crate::peer::{Address, next, put};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Process starts that a data directory records.
/// At the bound: a node that has missed more restarts than this rejects the directory.
pub const STARTS_MAX: usize = 10_000;

const INTRODUCTION: u8 = Tag::Introduction as u8;
const ANSWER: u8 = Tag::Verdict as u8;
const COMPANY: u8 = Tag::Company as u8;

/// The random bits of a start. Above them is its time in milliseconds, and the top byte is zero.
const START_RANDOM_BITS: u32 = 14;

/// The largest start that has a time. The starts of earlier releases are wholly random.
const TIMED_START_MAX: u64 = u64::MAX >> 8;

/// Returns the id of a process that starts at this wall-clock time.
pub fn new_start(now: Millis, random: u64) -> u64 {
    (now << START_RANDOM_BITS | random >> (64 - START_RANDOM_BITS)) & TIMED_START_MAX
}

/// Whether `start` is known to follow `other`.
fn is_later(start: u64, other: u64) -> bool {
    start > other && start <= TIMED_START_MAX
}

/// A rollback that a directory makes up for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rollback {
    /// The peers that it has not met since.
    pub unmet: Vec<NodeId>,
    /// No start that it has forgotten is later than this one.
    pub last_start: u64,
}

impl Rollback {
    /// Returns `start`, raised above this rollback and the directory's `previous` start if the clock is behind
    /// them. Otherwise an older copy of the directory would take it for one that it has made up for.
    pub fn raise(&self, start: u64, previous: u64) -> u64 {
        let floor = if is_later(previous, self.last_start) { previous } else { self.last_start };
        if self.last_start == 0 || start > floor {
            return start;
        }
        floor + 1 + start % (1 << START_RANDOM_BITS)
    }
}

/// A process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The identity of its data directory, as its hello says.
    pub directory: u64,
    /// See [`new_start`].
    pub start: u64,
}

/// A process's record of its own starts and those of its peers.
#[derive(Clone, Debug, Default)]
pub struct Starts {
    own: Vec<u64>,
    met: BTreeMap<NodeId, Process>,
    linked: BTreeMap<NodeId, Process>,
    /// For each linked peer, the processes that it is linked with.
    company: BTreeMap<NodeId, BTreeMap<NodeId, Process>>,
    /// The peers that reject this process only because they have met another one, and that one's start.
    witnesses: BTreeMap<NodeId, u64>,
    /// This process has worked in a majority.
    is_settled: bool,
    /// The peers that have not been met since a process worked in a majority without them, and its start.
    missed: BTreeMap<NodeId, u64>,
    /// The peers whose directories have gone back behind the process last met.
    forked: BTreeSet<NodeId>,
    /// The peers not met since the directory made up for a rollback, and the start that each has named.
    unmet: BTreeMap<NodeId, Option<u64>>,
    /// The latest start that those peers may name.
    last_forgotten: u64,
}

/// The reason for rejecting a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnedAway {
    /// The peer last met a process of this node that is not in this directory's history.
    Us(NodeId),
    /// This node last met a process of the peer that is not in the peer's history.
    Them(NodeId),
    /// The peer has sent something else in place of its greeting.
    Unannounced(NodeId),
    /// Both `Us` and `Them` apply: the two belong to different clones of a cluster.
    Apart(NodeId),
    /// Another process of this node is still linked with the cluster.
    UsTwice {
        /// The node that is linked with it.
        at: NodeId,
    },
    /// Another process of the peer is still linked with the cluster.
    ThemTwice {
        /// The peer.
        node: NodeId,
        /// The node that is linked with the other process; may be this node.
        at: NodeId,
    },
}

impl TurnedAway {
    /// The node that knows another process in place of this one; none if only the peer is at fault.
    pub fn rejecting_node(self) -> Option<NodeId> {
        match self {
            Self::Us(node) | Self::Apart(node) | Self::UsTwice { at: node } => Some(node),
            Self::Them(_) | Self::ThemTwice { .. } | Self::Unannounced(_) => None,
        }
    }
}

impl std::fmt::Display for TurnedAway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Us(node) => write!(
                f,
                "this process is turned away: node {node} has since met another process of this \
                 node. Its data directory is a copy, or was rolled back, and lacks writes and \
                 votes that the node acknowledged. At the node's own address it catches up by \
                 itself. Otherwise stop this process; to test a backup, run `quorate drill` on \
                 the copied directories first"
            ),
            Self::Them(node) => write!(
                f,
                "node {node} is turned away: this node has since met another process with that \
                 id. Its data directory is a copy, or was rolled back, and lacks writes and votes \
                 that the node acknowledged. Unless it catches up by itself, see its log"
            ),
            Self::Unannounced(node) => write!(f, "node {node} has not introduced itself"),
            Self::Apart(node) => write!(
                f,
                "either this node or node {node} belongs to a copy of this cluster: both \
                 clusters were started from the same data directories. To run a copy alongside \
                 the original, run `quorate drill` on its directories first"
            ),
            Self::UsTwice { at } => write!(
                f,
                "another process of this node is still connected to node {at}. Is a copy of its \
                 data directory running somewhere?"
            ),
            Self::ThemTwice { node, at } => write!(
                f,
                "another process of node {node} is still connected to node {at}. Is a copy of \
                 its data directory running somewhere?"
            ),
        }
    }
}

impl std::error::Error for TurnedAway {}

impl Starts {
    /// Creates the record for a new process from its directory's `earlier` starts, oldest first,
    /// and the peers that it has `met`. [`Starts::own`] must be durable before the first
    /// introduction.
    pub fn begin(start: u64, mut earlier: Vec<u64>, met: BTreeMap<NodeId, Process>) -> Self {
        earlier.push(start);
        earlier.drain(..earlier.len().saturating_sub(STARTS_MAX));
        Self { own: earlier, met, ..Self::default() }
    }

    /// Describes the rollback that the witnesses have just revealed.
    pub fn rollback(&self, now: Millis, peers: Vec<NodeId>) -> Rollback {
        let named = self.witnesses.values().copied().filter(|start| *start <= TIMED_START_MAX);
        Rollback { unmet: peers, last_start: named.fold(new_start(now, 0), u64::max) }
    }

    /// Declares that the directory has made up for a rollback. The loss of its replicas must be durable.
    pub fn with_made_up(self, rollback: Rollback) -> Self {
        let unmet = rollback.unmet.into_iter().map(|peer| (peer, None)).collect();
        Self { unmet, last_forgotten: rollback.last_start, ..self }
    }

    /// Returns the rollback of [`Starts::with_made_up`], with the peers that are still to be met.
    pub fn made_up(&self) -> Rollback {
        Rollback { unmet: self.unmet.keys().copied().collect(), last_start: self.last_forgotten }
    }

    /// Sets the peers that earlier processes have missed ([`Starts::settle`]).
    pub fn with_missed(self, peers: impl IntoIterator<Item = (NodeId, u64)>) -> Self {
        Self { missed: peers.into_iter().collect(), ..self }
    }

    /// Returns the peers that have not been met since a majority worked without them.
    pub fn missed(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.missed.iter().map(|(peer, start)| (*peer, *start))
    }

    /// Sets the peers that earlier processes have found rolled back.
    pub fn with_forked(self, peers: impl IntoIterator<Item = NodeId>) -> Self {
        Self { forked: peers.into_iter().collect(), ..self }
    }

    /// Returns the peers that were rolled back and have not been met since.
    pub fn forked(&self) -> impl Iterator<Item = NodeId> {
        self.forked.iter().copied()
    }

    /// Whether a majority may have been restored without this node. A new node would accept both
    /// histories, and connect them.
    fn is_abandoned(&self) -> bool {
        2 * self.forked.len() > self.met.len() + 1
    }

    /// Records that this process has been linked with a majority for a while. Returns whether it
    /// misses any of `peers`.
    pub fn settle(&mut self, peers: impl Iterator<Item = NodeId>) -> bool {
        let start = *self.own.last().expect("a process that runs has a start");
        let away = Vec::from_iter(peers.filter(|peer| !self.linked.contains_key(peer)));
        self.missed.extend(away.iter().map(|peer| (*peer, start)));
        self.is_settled = true;
        !away.is_empty()
    }

    /// Returns the peers that have met a later process of this node.
    pub fn witnesses(&self) -> impl Iterator<Item = NodeId> {
        self.witnesses.keys().copied()
    }

    /// Returns the witnesses of a rollback, each of which forbids all links.
    pub fn objections(&self) -> impl Iterator<Item = NodeId> {
        // The record of a missed peer may itself have been rolled back. It excuses only an earlier start.
        let is_excused = |(peer, start): &(&NodeId, &u64)| {
            self.is_settled || self.missed.get(peer).is_some_and(|own| !is_later(**start, *own))
        };
        self.witnesses.iter().filter(move |it| !is_excused(it)).map(|(peer, _)| *peer)
    }

    /// Whether the peers' verdicts say that this directory was rolled back. The cluster has `nodes`.
    pub fn seems_rolled_back(&self, nodes: usize) -> bool {
        self.objections().next().is_some() || 2 * self.witnesses.len() >= nodes.max(1)
    }

    /// Returns this directory's recorded starts, the current one last.
    pub fn own(&self) -> &[u64] {
        &self.own
    }

    /// Returns the last process met of each peer.
    pub fn met(&self) -> &BTreeMap<NodeId, Process> {
        &self.met
    }

    /// Records a peer's process, and returns whether it has changed. The record must be durable
    /// before the link is used.
    pub fn meet(&mut self, node: NodeId, process: Process) -> bool {
        let (unmet, was_missed) = (self.unmet.remove(&node), self.missed.remove(&node).is_some());
        let was_forked = self.forked.remove(&node);
        if let Some(start) = unmet.flatten().filter(|start| !self.own.contains(start)) {
            self.own.insert(self.own.len() - 1, start);
        }
        self.met.insert(node, process) != Some(process)
            || unmet.is_some()
            || was_missed
            || was_forked
    }

    /// Records a new link. `process` is `None` in a simulation without greetings.
    pub fn on_up(&mut self, node: NodeId, process: Option<Process>) {
        self.on_down(node);
        self.witnesses.remove(&node);
        self.linked.extend(process.map(|process| (node, process)));
    }

    /// Records that a link is down.
    pub fn on_down(&mut self, node: NodeId) {
        self.linked.remove(&node);
        self.company.remove(&node);
    }

    /// Returns the company message for each linked peer, to be sent whenever the links change.
    pub fn company(&self) -> impl Iterator<Item = (NodeId, Vec<u8>)> {
        self.linked.keys().map(|to| {
            let others = self.linked.iter().filter(move |(node, _)| *node != to);
            let mut body = vec![COMPANY];
            put_varint(&mut body, self.linked.len() as u64 - 1);
            for (node, process) in others {
                put_varint(&mut body, *node);
                body.extend(process.directory.to_le_bytes());
                body.extend(process.start.to_le_bytes());
            }
            (*to, message_batch(&body))
        })
    }

    /// Returns the linked nodes that report a link with `peer`.
    pub fn linked_with(&self, peer: NodeId) -> impl Iterator<Item = NodeId> {
        let has_peer =
            move |node: &NodeId| self.company.get(node).is_some_and(|it| it.contains_key(&peer));
        self.linked.keys().copied().filter(has_peer)
    }

    /// Consumes a peer's company message. Returns false for any other message batch.
    pub fn take_company(&mut self, from: NodeId, message_batch: &[u8]) -> bool {
        let Some((COMPANY, mut reader)) = read(message_batch) else { return false };
        let company = (|| {
            let process = |reader: &mut Reader<'_>| {
                Some(Process { directory: reader.u64()?, start: reader.u64()? })
            };
            (0..reader.varint()?)
                .map(|_| Some((reader.varint()?, process(&mut reader)?)))
                .collect::<Option<BTreeMap<_, _>>>()
        })();
        self.company.insert(from, company.unwrap_or_default());
        true
    }

    /// Whether `start` is one of this directory's, or precedes a rollback that it has made up for. A peer on
    /// an older volume may name such a start at any time.
    fn accounts_for(&self, start: u64) -> bool {
        self.own.contains(&start) || is_later(self.last_forgotten, start)
    }

    /// Returns a node that is linked with another process of `node` from the same directory as
    /// `than`; 0 stands for this node.
    fn answers(&self, node: NodeId, than: Process) -> Option<NodeId> {
        let is_other = |process: Option<&Process>| {
            process.is_some_and(|p| p.directory == than.directory && p.start != than.start)
        };
        if is_other(self.linked.get(&node)) {
            return Some(0);
        }
        let mut others = self.company.iter().filter(|(at, _)| **at != node);
        others.find(|(_, company)| is_other(company.get(&node))).map(|(at, _)| *at)
    }
}

/// The identity handshake, which runs after a link's session is up and before the link is used.
#[derive(Debug)]
pub struct Greeting {
    me: NodeId,
    node: NodeId,
    directory: u64,
    theirs: Option<Process>,
    /// This node's start that the peer met last.
    named: u64,
    /// This end's reason for rejecting the link, if any.
    found: Option<TurnedAway>,
}

/// The result of one step of a [`Greeting`].
#[derive(Debug, PartialEq, Eq)]
pub enum Greeted {
    /// Send this message batch, and wait for the peer's next one.
    Answer(Vec<u8>),
    /// The link is accepted.
    Welcome(Process),
}

impl Greeting {
    /// Starts the handshake with `node`, which presented `directory`. Also returns the batch to
    /// send.
    pub fn begin(starts: &Starts, me: NodeId, node: NodeId, directory: u64) -> (Self, Vec<u8>) {
        let start = starts.own.last().expect("a process that runs has a start");
        let met = starts.met.get(&node).filter(|process| process.directory == directory);
        let mut body = vec![INTRODUCTION];
        body.extend(start.to_le_bytes());
        body.push(u8::from(met.is_some()));
        body.extend(met.iter().flat_map(|process| process.start.to_le_bytes()));
        (Self { me, node, directory, theirs: None, named: 0, found: None }, message_batch(&body))
    }

    /// Handles the peer's next message batch. If the link is rejected, both ends fail.
    pub fn take(
        &mut self,
        starts: &mut Starts,
        message_batch: &[u8],
    ) -> Result<Greeted, TurnedAway> {
        match (read(message_batch), self.theirs) {
            (Some((INTRODUCTION, reader)), None) => Ok(Greeted::Answer(self.judge(starts, reader))),
            (Some((ANSWER, reader)), Some(theirs)) => self.agree(starts, theirs, reader),
            _ => Err(TurnedAway::Unannounced(self.node)),
        }
    }

    fn judge(&mut self, starts: &mut Starts, mut reader: Reader<'_>) -> Vec<u8> {
        let start = reader.u64().unwrap_or_default();
        let met = reader.u8().filter(|count| *count == 1).and_then(|_| reader.u64());
        let theirs = Process { directory: self.directory, start };
        (self.theirs, self.named) = (Some(theirs), met.unwrap_or(0));
        let is_forgotten = !is_later(self.named, starts.last_forgotten);
        let unmet = starts.unmet.get_mut(&self.node).filter(|_| is_forgotten);
        let is_forgiven = unmet.map(|start| *start = met).is_some();
        let is_own = is_forgiven || met.is_none_or(|met| starts.accounts_for(met));
        let at = starts.answers(self.node, theirs).map(|at| if at == 0 { self.me } else { at });
        let node = self.node;
        let witness = if is_own { starts.objections().find(|it| *it != node) } else { Some(node) };
        let is_stranger = starts.is_abandoned() && !starts.met.contains_key(&node);
        let witness = witness.or(starts.forked().next().filter(|_| is_stranger));
        self.found =
            witness.map(TurnedAway::Us).or(at.map(|at| TurnedAway::ThemTwice { node, at }));
        let mut body = vec![ANSWER, u8::from(witness.is_none())];
        put_varint(&mut body, at.unwrap_or(0));
        self::message_batch(&body)
    }

    fn agree(
        &self,
        starts: &mut Starts,
        theirs: Process,
        mut reader: Reader<'_>,
    ) -> Result<Greeted, TurnedAway> {
        let is_theirs = reader.u8() == Some(1);
        let at = reader.varint().filter(|at| *at != 0);
        let is_alone = at.is_none() && starts.answers(self.node, theirs).is_none();
        if self.found == Some(TurnedAway::Us(self.node)) && is_theirs && is_alone {
            starts.witnesses.insert(self.node, self.named);
        } else {
            starts.witnesses.remove(&self.node);
        }
        if self.found.is_none() && !is_theirs && is_alone {
            starts.forked.insert(self.node);
        }
        match (self.found, at) {
            (Some(TurnedAway::Us(node)), _) if !is_theirs => Err(TurnedAway::Apart(node)),
            (Some(TurnedAway::Us(node)), _) => Err(TurnedAway::Us(node)),
            _ if !is_theirs => Err(TurnedAway::Them(self.node)),
            (Some(found), _) => Err(found),
            (None, Some(at)) => Err(TurnedAway::UsTwice { at }),
            (None, None) => Ok(Greeted::Welcome(theirs)),
        }
    }
}

fn message_batch(body: &[u8]) -> Vec<u8> {
    let mut message_batch = Vec::new();
    put(&mut message_batch, Address::Worker(0), body);
    message_batch
}

/// Returns the kind and body of a message batch, if it belongs to this module.
fn read(message_batch: &[u8]) -> Option<(u8, Reader<'_>)> {
    let mut reader = Reader::new(message_batch);
    let (Address::Worker(0), body) = next(&mut reader)? else { return None };
    let mut body = Reader::new(body);
    let kind = body.u8().filter(|kind| (INTRODUCTION..=COMPANY).contains(kind))?;
    Some((kind, body))
}
