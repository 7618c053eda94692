//! What happened: a hash over all of it, and the story of a part for people.

use crate::queue::Micros;
use quorate_base::hash::checksum;
use quorate_node::ShardEvent;
use quorate_node::peer::{Gist, gists};
use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroUsize;

/// How many notes a story keeps.
const NOTES_MAX: usize = 60_000;

/// How many notes a story goes on for after the moment that somebody looks at.
const NOTES_AFTER: usize = 10_000;

/// The bytes of a link's frame before its message batch.
pub(crate) const FRAME_HEAD_BYTES: usize = 32;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    /// Events that reached a worker.
    pub(crate) events: u64,
    story: Option<Story>,
    /// The notes of the story from its focus on.
    since_focus: usize,
}

/// The last part of a run, or the part around a moment.
#[derive(Clone, Debug, Default)]
pub struct Story {
    /// What happened, by the time at which it was known.
    pub notes: VecDeque<Note>,
    /// The faults before that.
    pub faults: Vec<Note>,
    /// The moment that somebody looks at.
    pub focus: Option<Micros>,
}

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// When.
    pub at: Micros,
    /// What.
    pub what: Told,
}

/// See [`Note`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// A packet between two nodes.
    Packet {
        /// From which node.
        from: usize,
        /// To which node.
        to: usize,
        /// When it arrives; `None` if it never does.
        arrives: Option<Micros>,
        /// How many bytes.
        bytes: usize,
        /// It was damaged on its way.
        damaged: bool,
        /// What it says.
        gists: Vec<Gist>,
    },
    /// A client and its node exchanged bytes.
    Client {
        /// Which client.
        client: usize,
        /// Which node.
        node: usize,
        /// From the node to the client.
        reply: bool,
        /// The beginning of what was said.
        said: String,
    },
    /// A fault began or ended.
    Fault {
        /// Of this node alone.
        node: Option<usize>,
        /// In words.
        what: String,
    },
    /// A node stopped (false) or began to run (true).
    Running {
        /// Which.
        node: usize,
        /// Whether it runs.
        runs: bool,
    },
    /// Something happened to a replica.
    Shard {
        /// On which node.
        node: usize,
        /// What.
        event: ShardEvent,
    },
    /// A node did something worth a word.
    Node {
        /// Which.
        node: usize,
        /// In words.
        what: String,
    },
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:11.6} s  ", self.at as f64 / 1e6)?;
        match &self.what {
            Told::Packet { from, to, arrives, bytes, damaged, .. } => {
                let fate = match arrives {
                    None => ", lost",
                    Some(_) if *damaged => ", damaged",
                    Some(_) => "",
                };
                write!(f, "node {} → node {}: {bytes} bytes{fate}", from + 1, to + 1)
            }
            Told::Client { client, node, reply: false, said } => {
                write!(f, "client {client} → node {}: {said}", node + 1)
            }
            Told::Client { client, node, reply: true, said } => {
                write!(f, "node {} → client {client}: {said}", node + 1)
            }
            Told::Fault { node: Some(node), what } => write!(f, "node {}: {what}", node + 1),
            Told::Fault { node: None, what } => f.write_str(what),
            Told::Running { node, runs } => {
                write!(f, "node {} {}", node + 1, if *runs { "starts" } else { "stops" })
            }
            Told::Shard { node, event } => {
                write!(f, "node {}, shard {}: {}", node + 1, event.shard, event.kind.text())
            }
            Told::Node { node, what } => write!(f, "node {}: {what}", node + 1),
        }
    }
}

impl Trace {
    /// A trace that also keeps a story.
    pub(crate) fn with_story() -> Self {
        Self { story: Some(Story::default()), ..Self::default() }
    }

    /// A trace whose story ends soon after `focus`, so that it still has that moment in the end.
    pub(crate) fn with_story_around(focus: Micros) -> Self {
        Self { story: Some(Story { focus: Some(focus), ..Story::default() }), ..Self::default() }
    }

    /// The hash so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Adds numbers.
    pub(crate) fn add<const N: usize>(&mut self, words: [u64; N]) {
        for word in words {
            self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(27);
        }
    }

    /// Adds bytes.
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.add([bytes.len() as u64, checksum(bytes)]);
    }

    /// Tells the story, if it is wanted.
    pub(crate) fn tell(&mut self, at: Micros, what: impl FnOnce() -> Told) {
        if let Some(story) = self.story.as_mut().filter(|_| self.since_focus < NOTES_AFTER) {
            self.since_focus += usize::from(story.focus.is_some_and(|focus| at >= focus));
            if story.notes.len() >= NOTES_MAX {
                let oldest = story.notes.pop_front();
                story.faults.extend(oldest.filter(|note| matches!(note.what, Told::Fault { .. })));
            }
            story.notes.push_back(Note { at, what: what() });
        }
    }

    /// What a link's frame says, if a story is wanted.
    pub(crate) fn gists(&self, frame: &[u8]) -> Vec<Gist> {
        let message_batch = frame.get(FRAME_HEAD_BYTES..).filter(|_| self.story.is_some());
        message_batch.map(gists).unwrap_or_default()
    }

    /// The story so far, if one is kept.
    pub(crate) fn take_story(&mut self) -> Option<Story> {
        self.story.take()
    }
}

/// The beginning of some RESP, for people: without the lengths.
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
        (0..200_000).for_each(|at| trace.tell(at, || Told::Running { node: 0, runs: true }));
        let notes = trace.take_story().unwrap().notes;
        assert_eq!((notes[0].at, notes[notes.len() - 1].at), (20_000, 79_999));
    }
}
