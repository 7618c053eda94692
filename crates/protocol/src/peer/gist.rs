//! Summarizes message batches for the labels of the simulator's diagrams.

use super::eventual::EventualMessage;
use super::message::{Body, PeerMessage};
use super::stale::StaleMessage;
use super::{Address, next};
use quorate_base::codec::Reader;
use quorate_base::{ShardId, Term};

/// One message of a message batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageSummary {
    /// The shard that it is about, if it names one.
    pub shard: Option<ShardId>,
    /// The kind of message.
    pub says: MessageKind,
}

/// The kinds of messages that diagrams show. All others are omitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    /// A leader's heartbeat.
    Heartbeat,
    /// A leader sends entries of its log.
    Entries,
    /// A follower acknowledges entries (true), or lacks their predecessors (false).
    Appended(bool),
    /// Would the receiver vote for the sender?
    PreVote,
    /// Whether the pre-vote is granted.
    PreVoted(bool),
    /// The sender wants to lead in this term.
    Vote(Term),
    /// Whether the vote is granted.
    Voted(bool),
    /// A voter sends its newer log to a candidate, as in Paxos.
    NewerLog,
    /// A leader asks the receiver to take over.
    TakeOver,
    /// A snapshot chunk.
    Snapshot,
    /// A client's command, for the leader.
    Request,
    /// A query for the outcome of a request.
    Outcome,
    /// The answer to a request.
    Answer,
    /// Batches from a replica of an eventual shard.
    Changes,
    /// A message on the separate links of a byzantine space.
    Byzantine(&'static str),
}

/// Summarizes the messages of a batch, skipping malformed ones.
pub fn gists(message_batch: &[u8]) -> Vec<MessageSummary> {
    let mut reader = Reader::new(message_batch);
    let gist = |(address, body)| {
        let shard = match address {
            Address::Shard(shard) => Some(shard),
            Address::Worker(_) => None,
        };
        Some(MessageSummary { shard, says: says(&PeerMessage::decode(body)?)? })
    };
    std::iter::from_fn(|| next(&mut reader)).filter_map(gist).collect()
}

fn says(message: &PeerMessage) -> Option<MessageKind> {
    Some(match message {
        PeerMessage::Log(bytes) => log_says(bytes)?,
        PeerMessage::Request(request) if matches!(request.body, Body::Outcome(_)) => {
            MessageKind::Outcome
        }
        PeerMessage::Request(_) => MessageKind::Request,
        PeerMessage::Answer { .. } | PeerMessage::Stale(StaleMessage::Answer { .. }) => {
            MessageKind::Answer
        }
        PeerMessage::Chunk(_) => MessageKind::Snapshot,
        PeerMessage::Eventual(EventualMessage::Batches { batches, .. }) if !batches.is_empty() => {
            MessageKind::Changes
        }
        _ => return None,
    })
}

/// Reads the head of a message between replicas; `log/src/raft/wire.rs` has its layout.
fn log_says(bytes: &[u8]) -> Option<MessageKind> {
    const NEWER_LOG: u8 = 35;
    let mut reader = Reader::new(bytes);
    let kind = reader.u8()?;
    if kind == NEWER_LOG {
        return Some(MessageKind::NewerLog);
    }
    let (agrees, term) = (reader.u8()? == 0, reader.varint()?);
    Some(match kind {
        1 => {
            // Six positions and the context come before the number of entries.
            (0..6).try_for_each(|_| reader.varint().map(drop))?;
            reader.bytes()?;
            if reader.varint()? > 0 { MessageKind::Entries } else { MessageKind::Heartbeat }
        }
        2 => MessageKind::Appended(agrees),
        3 => MessageKind::Vote(term),
        4 => MessageKind::Voted(agrees),
        5 => MessageKind::PreVote,
        6 => MessageKind::PreVoted(agrees),
        7 => MessageKind::Heartbeat,
        9 => MessageKind::TakeOver,
        _ => return None,
    })
}
