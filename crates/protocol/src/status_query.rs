//! Status queries between nodes, for the dashboard. The runtime encodes and decodes the bodies.
//!
//! ```text
//! batch      one message for worker 0; workers ignore it
//! question   41 │ body
//! answer     42 │ body
//! ```

use crate::peer::Tag;
use crate::peer::{Address, next, put};
use quorate_base::codec::Reader;

const QUESTION: u8 = Tag::StatusQuestion as u8;
const ANSWER: u8 = Tag::StatusAnswer as u8;

/// A status message with its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatusQuery {
    /// A request for the peer's status.
    Question(Vec<u8>),
    /// The peer's reply.
    Answer(Vec<u8>),
}

impl StatusQuery {
    /// Encodes the message as a batch.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, body) = match self {
            Self::Question(body) => (QUESTION, body),
            Self::Answer(body) => (ANSWER, body),
        };
        let mut message_batch = Vec::new();
        put(&mut message_batch, Address::Worker(0), &[&[kind], &body[..]].concat());
        message_batch
    }

    /// Decodes a batch; `None` if it is not a status message.
    pub fn decode(message_batch: &[u8]) -> Option<Self> {
        match next(&mut Reader::new(message_batch))? {
            (Address::Worker(0), [QUESTION, body @ ..]) => Some(Self::Question(body.to_vec())),
            (Address::Worker(0), [ANSWER, body @ ..]) => Some(Self::Answer(body.to_vec())),
            _ => None,
        }
    }
}
