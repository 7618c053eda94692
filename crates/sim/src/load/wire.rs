//! Protocol helpers for all loads: builds requests, classifies errors and matches replies to
//! requests.

use quorate_resp::{ReplyDecoder, Value as Reply, write_request};
use std::collections::VecDeque;

/// A command: its name and arguments.
pub(super) type Command = Vec<Vec<u8>>;

/// A command from words; a word may be anything that can be displayed.
macro_rules! command {
    ($($word:expr),+ $(,)?) => { vec![$($word.to_string().into_bytes()),+] };
}
pub(super) use command;

/// What a reply says about its command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// It was executed, and this is the result.
    Executed(Reply),
    /// It was not executed, and never will be.
    Refused,
    /// It may have been executed, or be executed later. Holds the request id, if any.
    Unknown(Option<String>),
    /// An error that a correct request on a key of the right type does not get.
    Wrong(String),
}

/// Error codes that mean "not executed".
const REFUSALS: [&str; 11] = [
    "NOQUORUM",
    "MISCONF",
    "LOADING",
    "TRYAGAIN",
    "EXECABORT",
    "OOM",
    "BUSY",
    "CLUSTERDOWN",
    "UNBLOCKED",
    "MOVED",
    "READONLY",
];
/// Prefixes of other errors that mean "not executed".
const PLAIN_REFUSALS: [&str; 6] = [
    "EVENTUAL The write was not executed",
    "EVENTUAL The command was not executed",
    "ERR The keys of this command lie in several shards and hold more than",
    "ERR the store failed",
    "ERR max number of clients",
    "ERR Errors trying to SHUTDOWN",
];

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        let Reply::Error(text) = reply else { return Self::Executed(reply) };
        let mut words = text.split(' ');
        match words.next().unwrap_or_default() {
            "UNKNOWN" => Self::Unknown(words.next().map(str::to_owned)),
            first if REFUSALS.contains(&first) => Self::Refused,
            _ if PLAIN_REFUSALS.iter().any(|start| text.starts_with(start)) => Self::Refused,
            _ => Self::Wrong(text),
        }
    }
}

/// A connection's reply decoder, and the tags of its requests in flight.
#[derive(Clone, Debug)]
pub(super) struct Connection<T> {
    replies: ReplyDecoder,
    waiting: VecDeque<T>,
}

impl<T> Default for Connection<T> {
    fn default() -> Self {
        Self { replies: ReplyDecoder::default(), waiting: VecDeque::new() }
    }
}

impl<T> Connection<T> {
    /// Appends a command whose reply is for `tag`.
    pub(super) fn send(&mut self, out: &mut Vec<u8>, command: &Command, tag: T) {
        write_request(out, command);
        self.waiting.push_back(tag);
    }

    /// Whether no request is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the replies that `bytes` complete, with their tags.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> Result<Vec<(T, Reply)>, String> {
        self.replies.feed(bytes);
        let mut replies = Vec::new();
        while let Some(reply) = self.replies.next_value().map_err(|error| error.to_string())? {
            match (self.waiting.pop_front(), reply) {
                (Some(tag), reply) => replies.push((tag, reply)),
                // A server may say why it is about to close the connection.
                (None, Reply::Error(_)) => {}
                (None, reply) => return Err(format!("unsolicited reply {reply:?}")),
            }
        }
        Ok(replies)
    }

    /// Resets the connection and returns the tags of unanswered requests.
    pub(super) fn reset(&mut self) -> VecDeque<T> {
        std::mem::take(self).waiting
    }
}
