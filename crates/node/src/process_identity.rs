//! Which process is a node: one at a time.
//!
//! A data directory can be copied, and each copy be started. If the copies reached the same nodes,
//! one would take another's place in the eyes of some of these, and what one had promised the other
//! would not know. So each process draws a random number, its *start*; its directory remembers all
//! earlier ones; and each node remembers as which process it last met each other one.
//!
//! Both ends of a link introduce themselves before anything else, and say what they think of each
//! other. The link counts if both agree:
//!
//! ```text
//! last met here as     comes as                            
//! ────────────────────────────────────────────────────────────────────────────────────────────────
//! nobody, or with      anybody                             welcome
//! another directory
//! S                    S                                   welcome: it connects anew
//! S                    a later start of that directory     welcome, once S answers nobody here
//! S                    anything else                       turned away: a copy of the directory as
//!                                                          it was before S, or a lost one restored
//!
//! message batch        one message for worker 0, which a worker drops, as those of older releases do:
//! introduction  30 │ start u64 │ count │ [start u64: as whom it last met the other end]
//! answer        31 │ does that start belong to this directory u8 │ node: another process of the
//!               other end still answers there, or 0
//! company       32 │ count │ ( node │ directory u64 │ start u64 ) …: with whom it is linked
//! ```
//!
//! Whether a start is an earlier one only its own directory can tell, so each end learns whether it
//! is the wrong one, and can say so in its log. A node of a release before this one does not
//! introduce itself, and is met as before.
//!
//! *Company* keeps a copy of a running node out while only this end is cut off from the original.
//! Where nodes that are cut off from each other each meet another copy first, nothing here can
//! tell.

#[cfg(test)]
mod tests;

use crate::protocol::peer::{Address, next, put};
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use std::collections::BTreeMap;

/// Starts that a directory remembers. A node that was away for more restarts of another turns it
/// away.
/// At the bound: nodes that were away for longer turn it away.
pub const STARTS_MAX: usize = 10_000;

const INTRODUCTION: u8 = 30;
const ANSWER: u8 = 31;
const COMPANY: u8 = 32;

/// A process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The identity of its data directory, as its hello says.
    pub directory: u64,
    /// Random.
    pub start: u64,
}

/// What a process knows of itself and the others.
#[derive(Clone, Debug, Default)]
pub struct Starts {
    own: Vec<u64>,
    met: BTreeMap<NodeId, Process>,
    linked: BTreeMap<NodeId, Process>,
    /// With whom the nodes are linked that this one is linked with.
    company: BTreeMap<NodeId, BTreeMap<NodeId, Process>>,
}

/// Why two processes do not talk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnedAway {
    /// That node last met another process of this one, which is no earlier one.
    Us(NodeId),
    /// The same, the other way round.
    Them(NodeId),
    /// Both.
    Apart(NodeId),
    /// Another process of this node still answers `at` a node.
    UsTwice {
        /// Who says so.
        at: NodeId,
    },
    /// Another process of that `node` still answers `at` one.
    ThemTwice {
        /// Who came.
        node: NodeId,
        /// Who hears the other one; may be this node.
        at: NodeId,
    },
}

impl TurnedAway {
    /// The node that knows another process in place of this one; none if only the peer is at fault.
    pub fn rejecting_node(self) -> Option<NodeId> {
        match self {
            Self::Us(node) | Self::Apart(node) | Self::UsTwice { at: node } => Some(node),
            Self::Them(_) | Self::ThemTwice { .. } => None,
        }
    }
}

impl std::fmt::Display for TurnedAway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Us(node) => write!(
                f,
                "this process is turned away: node {node} has met another one of this node since. \
                 Its data directory is a copy, or was restored alone from a backup, and lacks what \
                 the node agreed to. Stop this process. To try out a backup, run `quorate drill` on \
                 the copies first; to replace a node that is lost, begin with an empty directory"
            ),
            Self::Them(node) => write!(
                f,
                "node {node} is turned away: another process of it was met here since. Its data \
                 directory is a copy, or was restored alone from a backup, and lacks what the node \
                 agreed to. Stop that process; if it is the right one, give it an empty directory"
            ),
            Self::Apart(node) => write!(
                f,
                "node {node} there belongs to a copy of this cluster, or this one does: both were \
                 started from the same data directories. To have a copy run beside the original, run \
                 `quorate drill` on its directories first"
            ),
            Self::UsTwice { at } => write!(
                f,
                "another process of this node still answers at node {at}. Does a copy of its data \
                 directory run somewhere?"
            ),
            Self::ThemTwice { node, at } => write!(
                f,
                "another process of node {node} still answers at node {at}. Does a copy of its data \
                 directory run somewhere?"
            ),
        }
    }
}

impl std::error::Error for TurnedAway {}

impl Starts {
    /// Those of a process that begins now, after `earlier` ones of its directory, oldest first, and
    /// has `met` others. What [`Starts::own`] gives has to be durable before it is introduced.
    pub fn begin(start: u64, mut earlier: Vec<u64>, met: BTreeMap<NodeId, Process>) -> Self {
        earlier.push(start);
        earlier.drain(..earlier.len().saturating_sub(STARTS_MAX));
        Self { own: earlier, met, ..Self::default() }
    }

    /// All starts of this directory that it remembers, this one last.
    pub fn own(&self) -> &[u64] {
        &self.own
    }

    /// As which process each other node was last met.
    pub fn met(&self) -> &BTreeMap<NodeId, Process> {
        &self.met
    }

    /// A node is about to be linked as this process, which has to be durable before. Whether it was
    /// another one until now.
    pub fn meet(&mut self, node: NodeId, process: Process) -> bool {
        self.met.insert(node, process) != Some(process)
    }

    /// A node is linked from now on; `None` for one that does not introduce itself.
    pub fn on_up(&mut self, node: NodeId, process: Option<Process>) {
        self.on_down(node);
        self.linked.extend(process.map(|process| (node, process)));
    }

    /// A node is not linked any more.
    pub fn on_down(&mut self, node: NodeId) {
        self.linked.remove(&node);
        self.company.remove(&node);
    }

    /// The nodes that want to know whom else this one is linked with, whenever that has changed.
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

    /// Takes a message batch that tells of the company of a node; false if it is something else.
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

    /// Where a process of `node` answers that is not this one of the same directory, 0 standing for
    /// this node.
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

/// How two ends of a link get to know each other, from when its frames pass until it counts.
#[derive(Debug)]
pub struct Greeting {
    me: NodeId,
    node: NodeId,
    directory: u64,
    theirs: Option<Process>,
    /// What is wrong with the other end, as far as this one can tell.
    found: Option<TurnedAway>,
}

/// How far a greeting is.
#[derive(Debug, PartialEq, Eq)]
pub enum Greeted {
    /// This is to be sent, and something else will come.
    Answer(Vec<u8>),
    /// The link counts.
    Welcome(Process),
    /// The same, with a node of an older release, whose first message batch this is.
    Older,
}

impl Greeting {
    /// Begins with `node`, which has this `directory`; the message batch to be sent.
    pub fn begin(starts: &Starts, me: NodeId, node: NodeId, directory: u64) -> (Self, Vec<u8>) {
        let start = starts.own.last().expect("a process that runs has a start");
        let met = starts.met.get(&node).filter(|process| process.directory == directory);
        let mut body = vec![INTRODUCTION];
        body.extend(start.to_le_bytes());
        body.push(u8::from(met.is_some()));
        body.extend(met.iter().flat_map(|process| process.start.to_le_bytes()));
        (Self { me, node, directory, theirs: None, found: None }, message_batch(&body))
    }

    /// Takes a message batch; fails when the two are not to talk, which both ends know then.
    pub fn take(&mut self, starts: &Starts, message_batch: &[u8]) -> Result<Greeted, TurnedAway> {
        match (read(message_batch), self.theirs) {
            (Some((INTRODUCTION, reader)), None) => Ok(Greeted::Answer(self.judge(starts, reader))),
            (Some((ANSWER, reader)), Some(theirs)) => self.agree(theirs, reader),
            // One that introduced itself here and still answers has not gone back.
            _ => match starts.linked.get(&self.node) {
                Some(_) => Err(TurnedAway::ThemTwice { node: self.node, at: self.me }),
                None => Ok(Greeted::Older),
            },
        }
    }

    fn judge(&mut self, starts: &Starts, mut reader: Reader<'_>) -> Vec<u8> {
        let start = reader.u64().unwrap_or_default();
        let met = reader.u8().filter(|count| *count == 1).and_then(|_| reader.u64());
        let theirs = Process { directory: self.directory, start };
        self.theirs = Some(theirs);
        let is_ours = met.is_none_or(|met| starts.own.contains(&met));
        let at = starts.answers(self.node, theirs).map(|at| if at == 0 { self.me } else { at });
        let node = self.node;
        self.found = match at {
            _ if !is_ours => Some(TurnedAway::Us(node)),
            Some(at) => Some(TurnedAway::ThemTwice { node, at }),
            None => None,
        };
        let mut body = vec![ANSWER, u8::from(is_ours)];
        put_varint(&mut body, at.unwrap_or(0));
        self::message_batch(&body)
    }

    fn agree(&self, theirs: Process, mut reader: Reader<'_>) -> Result<Greeted, TurnedAway> {
        let is_theirs = reader.u8() == Some(1);
        let at = reader.varint().filter(|at| *at != 0);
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

/// Which message of this module a message batch is, and what follows its number.
fn read(message_batch: &[u8]) -> Option<(u8, Reader<'_>)> {
    let mut reader = Reader::new(message_batch);
    let (Address::Worker(0), body) = next(&mut reader)? else { return None };
    let mut body = Reader::new(body);
    let kind = body.u8().filter(|kind| (INTRODUCTION..=COMPANY).contains(kind))?;
    Some((kind, body))
}
