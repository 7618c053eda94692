//! The trace: a hash of all events, and optionally a readable excerpt (the *story*).

use crate::queue::Micros;
use quorate_base::hash::checksum;
use quorate_node::ShardEvent;
use quorate_node::peer::{MessageSummary, gists};
use quorate_protocol::peer_session::LinkError;
use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroUsize;

/// How many notes a story keeps.
const NOTES_MAX: usize = 60_000;

/// How many notes a story records after its focus.
const NOTES_AFTER: usize = 10_000;

/// The bytes of a link's frame before its message batch.
pub(crate) const FRAME_HEAD_BYTES: usize = 32;

/// The trace of a run.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    /// Events that reached a worker.
    pub(crate) events: u64,
    story: Option<Story>,
    /// The number of notes since the focus.
    since_focus: usize,
}

/// The events at the end of a run, or around a chosen time.
#[derive(Clone, Debug, Default)]
pub struct Story {
    /// The events, in the order recorded.
    pub notes: VecDeque<Note>,
    /// The faults that precede `notes`.
    pub faults: Vec<Note>,
    /// The time of interest.
    pub focus: Option<Micros>,
}

/// An event in a story.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The simulated time.
    pub at: Micros,
    /// The event.
    pub what: NoteKind,
}

/// The content of a [`Note`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoteKind {
    /// A packet between two nodes.
    Packet {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// When it arrives; `None` if it never does.
        arrives: Option<Micros>,
        /// The packet's size.
        bytes: usize,
        /// Whether it was corrupted in transit.
        damaged: bool,
        /// Whether it arrives twice.
        doubled: bool,
        /// Whether a fault delayed it by a retransmission.
        resent: bool,
        /// Its sender has falsified it.
        is_lie: bool,
        /// Summaries of its messages.
        gists: Vec<MessageSummary>,
    },
    /// A node rejected a frame, which ends the session.
    Rejected {
        /// The receiver.
        node: usize,
        /// The sender.
        peer: usize,
        /// The check that failed.
        error: LinkError,
    },
    /// A journal sync began or completed. Only manual clusters record these.
    Sync {
        /// The node.
        node: usize,
        /// Whether it completed.
        done: bool,
    },
    /// A client and its node exchanged bytes.
    Client {
        /// Which client.
        client: usize,
        /// Which node.
        node: usize,
        /// From the node to the client.
        reply: bool,
        /// The start of the request or reply.
        said: String,
    },
    /// A fault began or ended.
    Fault {
        /// The affected node, if there is only one.
        node: Option<usize>,
        /// A description.
        what: String,
    },
    /// A node started or stopped.
    Running {
        /// The node.
        node: usize,
        /// Whether it runs.
        runs: bool,
    },
    /// An event of a replica.
    Shard {
        /// The replica's node.
        node: usize,
        /// The event.
        event: ShardEvent,
    },
    /// Any other event of a node.
    Node {
        /// The node.
        node: usize,
        /// A description.
        what: String,
    },
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:11.6} s  ", self.at as f64 / 1e6)?;
        match &self.what {
            NoteKind::Packet { from, to, arrives, bytes, damaged, .. } => {
                let fate = match arrives {
                    None => ", lost",
                    Some(_) if *damaged => ", damaged",
                    Some(_) => "",
                };
                write!(f, "node {} → node {}: {bytes} bytes{fate}", from + 1, to + 1)
            }
            NoteKind::Rejected { node, peer, error } => {
                write!(f, "node {} rejects a frame from node {}: {error}", node + 1, peer + 1)
            }
            NoteKind::Sync { node, done } => {
                write!(f, "node {} {} a sync", node + 1, if *done { "completes" } else { "begins" })
            }
            NoteKind::Client { client, node, reply: false, said } => {
                write!(f, "client {client} → node {}: {said}", node + 1)
            }
            NoteKind::Client { client, node, reply: true, said } => {
                write!(f, "node {} → client {client}: {said}", node + 1)
            }
            NoteKind::Fault { node: Some(node), what } => write!(f, "node {}: {what}", node + 1),
            NoteKind::Fault { node: None, what } => f.write_str(what),
            NoteKind::Running { node, runs } => {
                write!(f, "node {} {}", node + 1, if *runs { "starts" } else { "stops" })
            }
            NoteKind::Shard { node, event } => {
                write!(f, "node {}, shard {}: {}", node + 1, event.shard, event.kind.text())
            }
            NoteKind::Node { node, what } => write!(f, "node {}: {what}", node + 1),
        }
    }
}

impl Trace {
    /// A trace that also keeps a story.
    pub(crate) fn with_story() -> Self {
        Self { story: Some(Story::default()), ..Self::default() }
    }

    /// Creates a trace whose story stops soon after `focus`, so that later notes do not displace
    /// it.
    pub(crate) fn with_story_around(focus: Micros) -> Self {
        Self { story: Some(Story { focus: Some(focus), ..Story::default() }), ..Self::default() }
    }

    /// The hash so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Hashes numbers.
    pub(crate) fn add<const N: usize>(&mut self, words: [u64; N]) {
        for word in words {
            self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(27);
        }
    }

    /// Hashes bytes.
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.add([bytes.len() as u64, checksum(bytes)]);
    }

    /// Adds a note to the story, if one is kept.
    pub(crate) fn record(&mut self, at: Micros, what: impl FnOnce() -> NoteKind) {
        if let Some(story) = self.story.as_mut().filter(|_| self.since_focus < NOTES_AFTER) {
            self.since_focus += usize::from(story.focus.is_some_and(|focus| at >= focus));
            if story.notes.len() >= NOTES_MAX {
                let oldest = story.notes.pop_front();
                story
                    .faults
                    .extend(oldest.filter(|note| matches!(note.what, NoteKind::Fault { .. })));
            }
            story.notes.push_back(Note { at, what: what() });
        }
    }

    /// Summarizes a frame's messages, if a story is kept.
    pub(crate) fn gists(&self, frame: &[u8]) -> Vec<MessageSummary> {
        let message_batch = frame.get(FRAME_HEAD_BYTES..).filter(|_| self.story.is_some());
        message_batch.map(gists).unwrap_or_default()
    }

    /// The story so far, if one is kept.
    pub(crate) fn take_story(&mut self) -> Option<Story> {
        self.story.take()
    }
}

/// Formats the start of a RESP message, without length prefixes.
pub(crate) fn shorten(bytes: &[u8]) -> String {
    const SHOWN: usize = 120;
    let is_length = |line: &&str| {
        line.strip_prefix(['*', '$']).is_some_and(|it| it.parse::<NonZeroUsize>().is_ok())
    };
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN)]);
    let text = text.lines().filter(|line| !is_length(line)).collect::<Vec<_>>().join(" ");
    if bytes.len() > SHOWN { format!("{text}…") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_story_keeps_its_focus_however_long_the_run_goes_on() {
        let mut trace = Trace::with_story_around(70_000);
        (0..200_000).for_each(|at| trace.record(at, || NoteKind::Running { node: 0, runs: true }));
        let notes = trace.take_story().unwrap().notes;
        assert_eq!((notes[0].at, notes[notes.len() - 1].at), (20_000, 79_999));
    }
}
