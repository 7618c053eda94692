//! How one node asks another how it is, for its page. The outside writes and reads the bodies.
//!
//! ```text
//! message batch     one message for worker 0, which a worker drops, as those of older releases do:
//! question   41 │ body
//! answer     42 │ body
//! ```

use crate::protocol::peer::{Address, next, put};
use quorate_base::codec::Reader;

const QUESTION: u8 = 41;
const ANSWER: u8 = 42;

/// Such a message batch, with its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatusQuery {
    /// How are you?
    Question(Vec<u8>),
    /// Like this.
    Answer(Vec<u8>),
}

impl StatusQuery {
    /// As it goes over a link.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, body) = match self {
            Self::Question(body) => (QUESTION, body),
            Self::Answer(body) => (ANSWER, body),
        };
        let mut message_batch = Vec::new();
        put(&mut message_batch, Address::Worker(0), &[&[kind], &body[..]].concat());
        message_batch
    }

    /// `None` if the message batch is something else.
    pub fn decode(message_batch: &[u8]) -> Option<Self> {
        match next(&mut Reader::new(message_batch))? {
            (Address::Worker(0), [QUESTION, body @ ..]) => Some(Self::Question(body.to_vec())),
            (Address::Worker(0), [ANSWER, body @ ..]) => Some(Self::Answer(body.to_vec())),
            _ => None,
        }
    }
}
