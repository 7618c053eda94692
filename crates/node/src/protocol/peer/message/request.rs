//! Requests to a shard's leader. `message.rs` describes their encoding.

use super::flag;
use crate::cluster::Change;
use crate::protocol::ids::ConnId;
use crate::protocol::peer::delivery::Delivery;
use crate::protocol::peer::stale::StaleRead;
use crate::protocol::plan::{Part, Plan, Replies};
use crate::protocol::request::Args;
use quorate_base::ShardId;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_resp::Proto;

/// A request on its way to the leader of its shard.
#[derive(Debug, PartialEq)]
pub(crate) struct Request {
    /// Identifies the request at its gateway.
    pub(crate) ticket: u64,
    /// A gateway's in-flight requests share a round. Rejected requests are resent in the next.
    pub(crate) round: u64,
    /// A write's request id, and the number up to which its session has been answered.
    pub(crate) name: Option<(RequestId, u64)>,
    /// The requesting client, if it tracks with NOLOOP.
    pub(crate) author: Option<ConnId>,
    /// See [`PendingRequest`](crate::protocol::request::PendingRequest).
    pub(crate) authority: u64,
    pub(crate) swaps_known: u64,
    pub(crate) proto: Proto,
    pub(crate) body: Body,
}

/// The operation of a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    /// A command whose keys are all in the shard.
    Command(Args),
    /// A read with a staleness bound. The leader receives it as a `Command`, if at all.
    Stale(StaleRead),
    /// A linearizable read of no key, which is answered with the leader's position.
    Probe,
    /// The shard's part of a command over the whole keyspace, which was divided by the cluster map
    /// of this version.
    Part { map: u64, args: Args },
    /// A transaction: what was watched, and the queued commands.
    Exec { watched: Vec<(Vec<u8>, bool, u64)>, commands: Vec<Args> },
    /// Returns the tokens of the keys to watch.
    Watch(Args),
    /// Opens a request session.
    Open(u64),
    /// Queries the outcome of a request.
    Outcome(RequestId),
    /// A change of the cluster map, for the meta group.
    Change(Box<Change>),
    /// Asks the meta group's leader to explain a shard's placement.
    Explain(ShardId),
    /// A migration piece.
    Deliver(Box<Delivery>),
    /// Reads, and returns the versions of `keys`. This and the following variants belong to
    /// distributed transactions.
    Look { keys: Args, commands: Vec<Args> },
    /// Locks the keys of a part and stages its changes.
    Prepare { id: TransactionId, patient: bool, exec: bool, part: Part },
    /// Executes the coordinator's part and commits, given the other shards' `replies`.
    Decide { patient: bool, part: Part, plan: Plan, replies: Replies },
    /// Commits or aborts a prepared part.
    Settle { id: TransactionId, committed: bool },
    /// Queries the coordinator's decision.
    RequestState(RequestId),
}

impl Request {
    pub(super) fn decode(
        reader: &mut Reader<'_>,
        body: impl FnOnce(&mut Reader<'_>) -> Option<Body>,
    ) -> Option<Self> {
        let (ticket, round) = (reader.varint()?, reader.varint()?);
        let follows = reader.u8().filter(|follows| *follows < 16)?;
        let name = if follows & 1 != 0 {
            let id = RequestId { session: reader.u64()?, number: reader.varint()? };
            Some((id, reader.varint()?))
        } else {
            None
        };
        let author = if follows & 2 != 0 { Some(reader.varint()?) } else { None };
        let authority = if follows & 4 != 0 { reader.varint()? } else { 0 };
        let swaps_known = if follows & 8 != 0 { reader.varint()? } else { 0 };
        let proto = match reader.u8()? {
            2 => Proto::Resp2,
            3 => Proto::Resp3,
            _ => return None,
        };
        Some(Self {
            ticket,
            round,
            name,
            author,
            authority,
            swaps_known,
            proto,
            body: body(reader)?,
        })
    }
}

impl Body {
    pub(super) fn content_bytes(&self) -> usize {
        let of = |commands: &[Args]| commands.iter().map(Args::len_bytes).sum::<usize>();
        match self {
            Self::Command(args) | Self::Part { args, .. } | Self::Watch(args) => args.len_bytes(),
            Self::Exec { commands, .. } | Self::Look { commands, .. } => of(commands),
            Self::Prepare { part, .. } => of(&part.commands),
            Self::Decide { part, replies, .. } => {
                let replies = replies.values().flatten().map(Vec::len).sum::<usize>();
                of(&part.commands) + replies
            }
            Self::Deliver(delivery) => delivery.piece.items().map_or(0, <[u8]>::len),
            _ => 0,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Probe => out.push(15),
            Self::Command(args) | Self::Stale(StaleRead { args, .. }) => {
                out.push(1);
                put_args(out, args);
            }
            Self::Part { map, args } => {
                out.push(2);
                put_varint(out, *map);
                put_args(out, args);
            }
            Self::Exec { watched, commands } => {
                out.push(3);
                put_watched(out, watched);
                put_commands(out, commands);
            }
            Self::Watch(keys) => {
                out.push(4);
                put_args(out, keys);
            }
            Self::Open(session) => {
                out.push(5);
                out.extend_from_slice(&session.to_le_bytes());
            }
            Self::Outcome(id) => {
                out.push(6);
                out.extend_from_slice(&id.session.to_le_bytes());
                put_varint(out, id.number);
            }
            Self::Change(change) => {
                out.push(7);
                change.encode(out);
            }
            Self::Explain(shard) => {
                out.push(8);
                put_varint(out, u64::from(*shard));
            }
            Self::Deliver(delivery) => {
                out.push(14);
                delivery.encode(out);
            }
            Self::Look { keys, commands } => {
                out.push(9);
                put_args(out, keys);
                put_commands(out, commands);
            }
            Self::Prepare { id, patient, exec, part } => {
                out.push(10);
                put_transaction(out, *id);
                out.extend([u8::from(*patient), u8::from(*exec)]);
                put_watched(out, &part.watched);
                put_commands(out, &part.commands);
            }
            Self::Decide { patient, part, plan, replies } => {
                out.extend([11, u8::from(*patient)]);
                put_watched(out, &part.watched);
                put_commands(out, &part.commands);
                plan.encode(out);
                put_varint(out, replies.len() as u64);
                for (shard, replies) in replies {
                    put_varint(out, u64::from(*shard));
                    put_varint(out, replies.len() as u64);
                    replies.iter().for_each(|reply| put_bytes(out, reply));
                }
            }
            Self::Settle { id, committed } => {
                out.push(12);
                put_transaction(out, *id);
                out.push(u8::from(*committed));
            }
            Self::RequestState(id) => {
                out.push(13);
                out.extend_from_slice(&id.session.to_le_bytes());
                put_varint(out, id.number);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            1 => Self::Command(args(reader, 1)?),
            2 => Self::Part { map: reader.varint()?, args: args(reader, 1)? },
            3 => {
                let Part { watched, commands } = part(reader)?;
                Self::Exec { watched, commands }
            }
            4 => Self::Watch(args(reader, 1)?),
            5 => Self::Open(reader.u64()?),
            6 => Self::Outcome(RequestId { session: reader.u64()?, number: reader.varint()? }),
            7 => Self::Change(Box::new(Change::decode(reader)?)),
            8 => Self::Explain(reader.varint()?.try_into().ok()?),
            14 => Self::Deliver(Box::new(Delivery::decode(reader)?)),
            15 => Self::Probe,
            9 => Self::Look { keys: args(reader, 0)?, commands: commands(reader)? },
            10 => Self::Prepare {
                id: transaction(reader)?,
                patient: flag(reader)?,
                exec: flag(reader)?,
                part: part(reader)?,
            },
            11 => {
                let (patient, part) = (flag(reader)?, part(reader)?);
                let (plan, mut replies) = (Plan::decode(reader)?, Replies::new());
                for _ in 0..reader.varint()? {
                    let shard = reader.varint()?.try_into().ok()?;
                    let of = (0..reader.varint()?).map(|_| reader.bytes().map(<[u8]>::to_vec));
                    replies.insert(shard, of.collect::<Option<_>>()?);
                }
                Self::Decide { patient, part, plan, replies }
            }
            12 => Self::Settle { id: transaction(reader)?, committed: flag(reader)? },
            13 => {
                Self::RequestState(RequestId { session: reader.u64()?, number: reader.varint()? })
            }
            _ => return None,
        })
    }
}

pub(crate) fn put_args(out: &mut Vec<u8>, args: &Args) {
    let slices = args.slices();
    put_varint(out, slices.len() as u64);
    slices.iter().for_each(|arg| put_bytes(out, arg));
}

fn put_commands(out: &mut Vec<u8>, commands: &[Args]) {
    put_varint(out, commands.len() as u64);
    commands.iter().for_each(|args| put_args(out, args));
}

fn put_watched(out: &mut Vec<u8>, watched: &[(Vec<u8>, bool, u64)]) {
    put_varint(out, watched.len() as u64);
    for (key, live, token) in watched {
        put_bytes(out, key);
        out.push(u8::from(*live));
        put_varint(out, *token);
    }
}

fn put_transaction(out: &mut Vec<u8>, id: TransactionId) {
    put_varint(out, u64::from(id.coordinator));
    out.extend_from_slice(&id.request.session.to_le_bytes());
    put_varint(out, id.request.number);
}

fn transaction(reader: &mut Reader<'_>) -> Option<TransactionId> {
    let coordinator = reader.varint()?.try_into().ok()?;
    let request = RequestId { session: reader.u64()?, number: reader.varint()? };
    Some(TransactionId { coordinator, request })
}

fn part(reader: &mut Reader<'_>) -> Option<Part> {
    let mut watched = Vec::new();
    for _ in 0..reader.varint()? {
        watched.push((reader.bytes()?.to_vec(), flag(reader)?, reader.varint()?));
    }
    Some(Part { watched, commands: commands(reader)? })
}

fn commands(reader: &mut Reader<'_>) -> Option<Vec<Args>> {
    (0..reader.varint()?).map(|_| args(reader, 1)).collect()
}

/// Reads an argument list with at least `least` elements.
pub(crate) fn args(reader: &mut Reader<'_>, least: usize) -> Option<Args> {
    let mut slices = Vec::new();
    for _ in 0..reader.varint()? {
        slices.push(reader.bytes()?);
    }
    (slices.len() >= least).then(|| Args::new(&slices))
}
