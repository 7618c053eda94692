//! Questions to all nodes about their clients and scripts (`node-admin/src/inquiries.rs`), and commands
//! for one node (`node-admin/src/relay.rs`).
//!
//! ```text
//! 0 ASK     ticket │ worker │ args      ticket 0 needs no answer
//! 1 ANSWER  ticket │ of │ count │ text  from one of `of` workers
//! 2 RELAY   ticket │ worker │ flags u8 │ user │ region │ args    flags: 1 RESP3, 2 logged in
//! 3 RELAYED ticket │ 0 │ shard + 1, or 0 │ reply
//! ```

use super::message::{args, put_args};
use crate::ids::WorkerId;
use crate::message::{ClientAttribute, ClientCondition, ClientFilter, PauseOrder};
use crate::request::Args;
use quorate_base::ShardId;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_resp::Proto;

/// The first word of a question: counts the receivers of a channel, or of a sharded one.
pub const RECEIVERS: &[u8] = b"receivers";
pub const SHARD_RECEIVERS: &[u8] = b"shard-receivers";
/// Followed by a client filter.
pub const LIST: &[u8] = b"list";
pub const KILL: &[u8] = b"kill";
/// Followed by a client id, the sender's worker and its count of `CLIENT UNBLOCK`s: begins one that ends
/// like a timeout or with an error, or asks for its outcome.
pub const UNBLOCK: &[u8] = b"unblock";
pub const UNBLOCK_WITH_ERROR: &[u8] = b"unblock-with-error";
pub const UNBLOCKED: &[u8] = b"unblocked";
/// Followed by a pause order: a client's, or the sender's latest one on a new link.
pub const PAUSE: &[u8] = b"pause";
pub const LAST_PAUSE: &[u8] = b"last-pause";
/// Followed by client addresses that have just read the sender's slot map, or read one before the link came up.
pub const READERS: &[u8] = b"readers";
pub const EARLIER_READERS: &[u8] = b"earlier-readers";
/// Followed by a script's source.
pub const LOAD: &[u8] = b"load";
pub const FLUSH: &[u8] = b"flush";
/// Followed by the digests of scripts that the sender has, or lacks.
pub const OFFER: &[u8] = b"offer";
pub const WANT: &[u8] = b"want";
/// Followed by the name, timestamp and value of each setting that all nodes share.
pub const SHARE: &[u8] = b"share";
/// Followed by a line for `MONITOR` about a script of one of the receiver's own clients.
pub const MONITORED: &[u8] = b"monitored";
/// Followed by one of the receiver's clients, its request's shard and ticket, a duration and the command.
pub const SLOW: &[u8] = b"slow";
/// Followed by a client id: makes it a target of `REDIRECT`, or says that such a target has left.
pub const TARGET: &[u8] = b"target";
pub const TARGET_LEFT: &[u8] = b"target-left";
/// Asks the receiver to stop being the Sentinel master.
pub const STEP_DOWN: &[u8] = b"step-down";
/// Asks for the counts of the commands that the receiver has executed for the sender.
pub const CALLS: &[u8] = b"calls";

/// A question or an answer.
#[derive(Clone, Debug, PartialEq)]
pub enum InquiryMessage {
    Ask {
        ticket: u64,
        worker: WorkerId,
        words: Args,
    },
    Answer {
        ticket: u64,
        of: WorkerId,
        count: u64,
        text: Vec<u8>,
    },
    Relay {
        ticket: u64,
        worker: WorkerId,
        command: Box<RelayedCommand>,
    },
    /// The reply contains no user data but that of `shard`.
    Relayed {
        ticket: u64,
        shard: Option<ShardId>,
        reply: Vec<u8>,
    },
}

/// An administrative command, and the state of its connection.
#[derive(Clone, Debug, PartialEq)]
pub struct RelayedCommand {
    pub proto: Proto,
    /// `None` unless the client has logged in.
    pub user: Option<Vec<u8>>,
    /// The caller is the runtime, which writes an RDB file and has no user.
    pub is_trusted: bool,
    /// The region that an archiver has declared, or empty.
    pub region: String,
    /// The words after `QUORATE`.
    pub words: Args,
}

impl InquiryMessage {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ask { ticket, worker, words } => {
                [0, *ticket, (*worker).into()].into_iter().for_each(|it| put_varint(out, it));
                put_args(out, words);
            }
            Self::Answer { ticket, of, count, text } => {
                [1, *ticket, (*of).into(), *count].into_iter().for_each(|it| put_varint(out, it));
                put_bytes(out, text);
            }
            Self::Relay { ticket, worker, command } => {
                let RelayedCommand { proto, user, is_trusted, region, words } = &**command;
                [2, *ticket, (*worker).into()].into_iter().for_each(|it| put_varint(out, it));
                out.push(
                    u8::from(*proto == Proto::Resp3)
                        | u8::from(user.is_some()) << 1
                        | u8::from(*is_trusted) << 2,
                );
                put_bytes(out, user.as_deref().unwrap_or_default());
                put_bytes(out, region.as_bytes());
                put_args(out, words);
            }
            Self::Relayed { ticket, shard, reply } => {
                let shard = shard.map_or(0, |shard| u64::from(shard) + 1);
                [3, *ticket, 0, shard].into_iter().for_each(|it| put_varint(out, it));
                put_bytes(out, reply);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (kind, ticket, worker) =
            (reader.u8()?, reader.varint()?, reader.varint()?.try_into().ok()?);
        match kind {
            0 => Some(Self::Ask { ticket, worker, words: args(reader, 1)? }),
            1 => Some(Self::Answer {
                ticket,
                of: worker,
                count: reader.varint()?,
                text: reader.bytes()?.to_vec(),
            }),
            2 => {
                let flags = reader.u8()?;
                let command = Box::new(RelayedCommand {
                    proto: if flags & 1 == 0 { Proto::Resp2 } else { Proto::Resp3 },
                    user: (flags & 2 != 0).then_some(reader.bytes()?.to_vec()),
                    is_trusted: flags & 4 != 0,
                    region: String::from_utf8(reader.bytes()?.to_vec()).ok()?,
                    words: args(reader, 1)?,
                });
                Some(Self::Relay { ticket, worker, command })
            }
            3 => {
                let shard =
                    reader.varint()?.checked_sub(1).map(ShardId::try_from).transpose().ok()?;
                Some(Self::Relayed { ticket, shard, reply: reader.bytes()?.to_vec() })
            }
            _ => None,
        }
    }

    pub(super) fn content_bytes(&self) -> usize {
        match self {
            Self::Ask { words, .. } => words.memory_bytes(),
            Self::Relay { command, .. } => command.words.memory_bytes(),
            Self::Answer { text, .. } | Self::Relayed { reply: text, .. } => text.len(),
        }
    }

    /// Returns a question without its channel, if the receiver may not learn that.
    pub(super) fn redacted(&self, permits: impl Fn(&[u8]) -> bool) -> Option<Self> {
        let &Self::Ask { ticket, worker, ref words } = self else { return None };
        let is_secret = matches!(words.slices()[..], [RECEIVERS | SHARD_RECEIVERS, channel] if !permits(channel));
        is_secret.then(|| Self::Ask { ticket, worker, words: Args::new(&[RECEIVERS]) })
    }
}

impl PauseOrder {
    /// Returns `all u8 │ stamp │ milliseconds, or nothing`.
    pub fn encode(self) -> Vec<u8> {
        let mut out = vec![self.all.into()];
        [self.stamp].into_iter().chain(self.ms).for_each(|it| put_varint(&mut out, it));
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(Self { all: reader.u8()? == 1, stamp: reader.varint()?, ms: reader.varint() })
    }
}

impl ClientFilter {
    /// Returns `( name │ is negated u8 │ count │ value … ) …`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for ClientCondition { attribute, is_negated, values } in &self.conditions {
            put_bytes(&mut out, attribute.name().as_bytes());
            out.push(u8::from(*is_negated));
            put_varint(&mut out, values.len() as u64);
            values.iter().for_each(|value| put_bytes(&mut out, value));
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut reader, mut filter) = (Reader::new(bytes), Self::default());
        while !reader.is_empty() {
            let (attribute, is_negated) =
                (ClientAttribute::named(reader.bytes()?)?, reader.u8()? == 1);
            let values = (0..reader.varint()?)
                .map(|_| Some(reader.bytes()?.to_vec()))
                .collect::<Option<_>>()?;
            filter.conditions.push(ClientCondition { attribute, is_negated, values });
        }
        Some(filter)
    }
}
