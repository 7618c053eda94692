//! Requests to a shard's leader. `message.rs` describes their encoding.

use super::flag;
use crate::ids::ConnId;
use crate::peer::delivery::Delivery;
use crate::peer::stale::StaleRead;
use crate::plan::{Part, Plan, Replies};
use crate::request::Args;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId, Term, wire_tags};
use quorate_cluster::Change;
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_resp::Proto;

/// A request on its way to the leader of its shard.
#[derive(Debug, PartialEq)]
pub struct Request {
    /// Identifies the request at its gateway.
    pub ticket: u64,
    /// A gateway's in-flight requests share a round. Rejected requests are resent in the next.
    pub round: u64,
    /// A write's request id, and the number up to which its session has been answered.
    pub name: Option<(RequestId, u64)>,
    /// The requesting client, if it tracks with NOLOOP.
    pub author: Option<ConnId>,
    /// See [`PendingRequest`](crate::request::PendingRequest).
    pub authority: u64,
    pub swaps_known: u64,
    /// Set if the request must take effect in the order of its connection.
    pub sequence: Option<Sequence>,
    /// For a coordinator's request, the node of the clients that it serves.
    pub on_behalf_of: Option<NodeId>,
    /// Each script's text is replaced by its digest (`node-router/src/script_digests.rs`).
    pub has_digests: bool,
    /// For a resent read, writes that followed it. It must fail if one of them has executed.
    pub later_writes: Vec<RequestId>,
    /// For a read, the term of the sender's replica when the request left; 0 if it cannot vote.
    pub term: Term,
    /// For a read from `$` that has been delayed, an index that was committed when it arrived. It must
    /// fail if its streams have changed since then.
    pub unchanged_since: Option<Index>,
    pub proto: Proto,
    pub body: Body,
}

/// A request's connection, and its place among that connection's unanswered requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequence {
    pub client: ConnId,
    pub place: Place,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    First,
    Next,
    /// An earlier request was returned without executing, so this one must be returned too.
    Recalled,
}

/// What a [`Body::Fetch`] keeps writers away from until it is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    Nothing,
    Keys,
    Shard,
}

/// The operation of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// A command whose keys are all in the shard.
    Command(Args),
    /// A read with a staleness bound. The leader receives it as a `Command`, if at all.
    Stale(StaleRead),
    /// A linearizable read of no key, which is answered with the leader's position.
    Probe,
    /// The shard's part of a command over the whole keyspace, which was divided by the cluster map
    /// of this version. A transaction that holds the shard lists its keys as of its own `time`.
    Part { map: u64, time: Option<Millis>, args: Args },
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
    /// Locks the keys of a part and stages its changes, which it makes at `time` if there is one.
    Prepare { id: TransactionId, patient: bool, exec: bool, time: Option<Millis>, part: Part },
    /// Executes the coordinator's part and commits, given the other shards' `replies`.
    Decide { patient: bool, part: Part, plan: Plan, replies: Replies },
    /// Commits or aborts a prepared part.
    Settle { id: TransactionId, committed: bool },
    /// Queries the coordinator's decision.
    RequestState(RequestId),
    /// A command or `EXEC` with keys in any shards, which the receiver coordinates.
    Transact { exec: bool, part: Part },
    /// Reads for a coordinator, and returns the versions of the part's keys.
    Fetch { id: TransactionId, hold: Hold, part: Part },
    /// Ends a hold, and returns the versions of `keys` if it has lasted. A transaction that `is_timed`
    /// has executed at one time, so only an expiry that another has seen counts as a change. With
    /// `keeps_hold`, the hold lasts until the transaction is settled.
    Release { id: TransactionId, is_timed: bool, keeps_hold: bool, keys: Args },
}

wire_tags! {
    /// The kind of a [`Body`].
    pub(super) enum BodyTag {
        Command = 1,
        Part = 2,
        Exec = 3,
        Watch = 4,
        Open = 5,
        Outcome = 6,
        Change = 7,
        Explain = 8,
        Look = 9,
        Prepare = 10,
        Decide = 11,
        Settle = 12,
        RequestState = 13,
        Deliver = 14,
        Probe = 15,
        Transact = 16,
        Fetch = 17,
        Release = 18,
        TimedPrepare = 19,
        TimedPart = 20,
    }
}

impl Request {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.ticket);
        put_varint(out, self.round);
        let (named, signed) = (self.name.is_some(), self.author.is_some());
        let (ruled, swapped) = (self.authority > 0, self.swaps_known > 0);
        let (ordered, proxied) = (self.sequence.is_some(), self.on_behalf_of.is_some());
        let (digests, guarded) = (self.has_digests, !self.later_writes.is_empty());
        let present = [named, signed, ruled, swapped, ordered, proxied, digests, guarded];
        let present = present.into_iter().zip(0..);
        out.push(present.map(|(is_present, bit)| u8::from(is_present) << bit).sum());
        if let Some((id, floor)) = self.name {
            out.extend_from_slice(&id.session.to_le_bytes());
            put_varint(out, id.number);
            put_varint(out, floor);
        }
        if let Some(author) = self.author {
            put_varint(out, author.0);
        }
        if ruled {
            put_varint(out, self.authority);
        }
        if swapped {
            put_varint(out, self.swaps_known);
        }
        if let Some(Sequence { client, place }) = self.sequence {
            put_varint(out, client.0);
            out.push(place as u8);
        }
        if let Some(node) = self.on_behalf_of {
            put_varint(out, node);
        }
        if guarded {
            put_varint(out, self.later_writes.len() as u64);
        }
        for id in &self.later_writes {
            out.extend_from_slice(&id.session.to_le_bytes());
            put_varint(out, id.number);
        }
        put_varint(out, self.term);
        put_varint(out, self.unchanged_since.map_or(0, |index| index + 1));
        out.push(if self.proto == Proto::Resp3 { 3 } else { 2 });
        self.body.encode(out);
    }

    pub(super) fn decode(
        reader: &mut Reader<'_>,
        body: impl FnOnce(&mut Reader<'_>) -> Option<Body>,
    ) -> Option<Self> {
        let (ticket, round) = (reader.varint()?, reader.varint()?);
        let follows = reader.u8()?;
        let name = if follows & 1 != 0 {
            let id = RequestId { session: reader.u64()?, number: reader.varint()? };
            Some((id, reader.varint()?))
        } else {
            None
        };
        let author = if follows & 2 != 0 { Some(ConnId(reader.varint()?)) } else { None };
        let authority = if follows & 4 != 0 { reader.varint()? } else { 0 };
        let swaps_known = if follows & 8 != 0 { reader.varint()? } else { 0 };
        let sequence = if follows & 16 != 0 {
            let (client, places) = (reader.varint()?, [Place::First, Place::Next, Place::Recalled]);
            Some(Sequence {
                client: ConnId(client),
                place: *places.get(usize::from(reader.u8()?))?,
            })
        } else {
            None
        };
        let on_behalf_of = if follows & 32 != 0 { Some(reader.varint()?) } else { None };
        let count = if follows & 128 != 0 { reader.varint()? } else { 0 };
        let later_writes = (0..count)
            .map(|_| Some(RequestId { session: reader.u64()?, number: reader.varint()? }))
            .collect::<Option<_>>()?;
        let (term, unchanged_since) = (reader.varint()?, reader.varint()?.checked_sub(1));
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
            sequence,
            on_behalf_of,
            has_digests: follows & 64 != 0,
            later_writes,
            term,
            unchanged_since,
            proto,
            body: body(reader)?,
        })
    }
}

impl Body {
    /// Returns the commands that the request executes.
    pub fn commands(&self) -> &[Args] {
        match self {
            Self::Command(args) | Self::Part { args, .. } | Self::Stale(StaleRead { args, .. }) => {
                std::slice::from_ref(args)
            }
            Self::Exec { commands, .. } | Self::Look { commands, .. } => commands,
            Self::Prepare { part, .. }
            | Self::Decide { part, .. }
            | Self::Transact { part, .. }
            | Self::Fetch { part, .. } => &part.commands,
            _ => &[],
        }
    }

    /// Returns the commands of a client's request.
    pub fn client_commands_mut(&mut self) -> &mut [Args] {
        match self {
            Self::Command(args) => std::slice::from_mut(args),
            Self::Exec { commands, .. } | Self::Transact { part: Part { commands, .. }, .. } => {
                commands
            }
            _ => &mut [],
        }
    }

    /// Visits the keys whose versions the request reads or checks.
    pub fn for_each_watched(&self, mut visit: impl FnMut(&[u8])) {
        match self {
            Self::Watch(keys) | Self::Look { keys, .. } | Self::Release { keys, .. } => {
                keys.slices().into_iter().for_each(visit);
            }
            _ => self.expected_tokens().iter().for_each(|(key, ..)| visit(key)),
        }
    }

    /// Returns the keys that the request expects to be unchanged, with their existence and tokens.
    pub fn expected_tokens(&self) -> &[(Vec<u8>, bool, u64)] {
        match self {
            Self::Exec { watched, .. }
            | Self::Prepare { part: Part { watched, .. }, .. }
            | Self::Decide { part: Part { watched, .. }, .. }
            | Self::Transact { part: Part { watched, .. }, .. }
            | Self::Fetch { part: Part { watched, .. }, .. } => watched,
            _ => &[],
        }
    }

    /// Returns whether a client's request is an `EXEC`, and its content.
    pub fn into_unit(self) -> (bool, Part) {
        match self {
            Self::Command(args) => (false, Part { watched: Vec::new(), commands: vec![args] }),
            Self::Exec { watched, commands } => (true, Part { watched, commands }),
            Self::Transact { exec, part } => (exec, part),
            other => unreachable!("{other:?} is neither a command nor a transaction"),
        }
    }

    /// Converts a client's request to the form for any coordinator.
    pub fn into_transact(self) -> Self {
        let (exec, part) = self.into_unit();
        Self::Transact { exec, part }
    }

    /// Converts a client's request to the form for the shard that has all its keys.
    pub fn into_local(self) -> Self {
        match self {
            Self::Transact { exec: true, part: Part { watched, commands } } => {
                Self::Exec { watched, commands }
            }
            Self::Transact { mut part, .. } => Self::Command(part.commands.swap_remove(0)),
            local => local,
        }
    }

    pub fn content_bytes(&self) -> usize {
        let of = |commands: &[Args]| commands.iter().map(Args::len_bytes).sum::<usize>();
        match self {
            Self::Command(args) | Self::Part { args, .. } | Self::Watch(args) => args.len_bytes(),
            Self::Exec { commands, .. } | Self::Look { commands, .. } => of(commands),
            Self::Prepare { part, .. } | Self::Transact { part, .. } | Self::Fetch { part, .. } => {
                of(&part.commands)
            }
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
            Self::Probe => BodyTag::Probe.put(out),
            Self::Command(args) | Self::Stale(StaleRead { args, .. }) => {
                BodyTag::Command.put(out);
                put_args(out, args);
            }
            Self::Part { map, time, args } => {
                if time.is_some() { BodyTag::TimedPart } else { BodyTag::Part }.put(out);
                time.iter().for_each(|time| put_varint(out, *time));
                put_varint(out, *map);
                put_args(out, args);
            }
            Self::Exec { watched, commands } => {
                BodyTag::Exec.put(out);
                put_watched(out, watched);
                put_commands(out, commands);
            }
            Self::Watch(keys) => {
                BodyTag::Watch.put(out);
                put_args(out, keys);
            }
            Self::Open(session) => {
                BodyTag::Open.put(out);
                out.extend_from_slice(&session.to_le_bytes());
            }
            Self::Outcome(id) => {
                BodyTag::Outcome.put(out);
                out.extend_from_slice(&id.session.to_le_bytes());
                put_varint(out, id.number);
            }
            Self::Change(change) => {
                BodyTag::Change.put(out);
                change.encode(out);
            }
            Self::Explain(shard) => {
                BodyTag::Explain.put(out);
                put_varint(out, u64::from(*shard));
            }
            Self::Deliver(delivery) => {
                BodyTag::Deliver.put(out);
                delivery.encode(out);
            }
            Self::Look { keys, commands } => {
                BodyTag::Look.put(out);
                put_args(out, keys);
                put_commands(out, commands);
            }
            Self::Prepare { id, patient, exec, time, part } => {
                time.map_or(BodyTag::Prepare, |_| BodyTag::TimedPrepare).put(out);
                time.iter().for_each(|time| put_varint(out, *time));
                put_transaction(out, *id);
                out.extend([u8::from(*patient), u8::from(*exec)]);
                put_watched(out, &part.watched);
                put_commands(out, &part.commands);
            }
            Self::Decide { patient, part, plan, replies } => {
                out.extend([BodyTag::Decide as u8, u8::from(*patient)]);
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
                BodyTag::Settle.put(out);
                put_transaction(out, *id);
                out.push(u8::from(*committed));
            }
            Self::RequestState(id) => {
                BodyTag::RequestState.put(out);
                out.extend_from_slice(&id.session.to_le_bytes());
                put_varint(out, id.number);
            }
            Self::Transact { exec, part } => {
                out.extend([BodyTag::Transact as u8, u8::from(*exec)]);
                put_watched(out, &part.watched);
                put_commands(out, &part.commands);
            }
            Self::Fetch { id, hold, part } => {
                out.extend([BodyTag::Fetch as u8, *hold as u8]);
                put_transaction(out, *id);
                put_watched(out, &part.watched);
                put_commands(out, &part.commands);
            }
            Self::Release { id, is_timed, keeps_hold, keys } => {
                out.extend([BodyTag::Release as u8, u8::from(*is_timed), u8::from(*keeps_hold)]);
                put_transaction(out, *id);
                put_args(out, keys);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match BodyTag::read(reader)? {
            BodyTag::Command => Self::Command(args(reader, 1)?),
            tag @ (BodyTag::Part | BodyTag::TimedPart) => {
                let time = if tag == BodyTag::TimedPart { Some(reader.varint()?) } else { None };
                Self::Part { map: reader.varint()?, time, args: args(reader, 1)? }
            }
            BodyTag::Exec => {
                let Part { watched, commands } = part(reader)?;
                Self::Exec { watched, commands }
            }
            BodyTag::Watch => Self::Watch(args(reader, 1)?),
            BodyTag::Open => Self::Open(reader.u64()?),
            BodyTag::Outcome => {
                Self::Outcome(RequestId { session: reader.u64()?, number: reader.varint()? })
            }
            BodyTag::Change => Self::Change(Box::new(Change::decode(reader)?)),
            BodyTag::Explain => Self::Explain(reader.varint()?.try_into().ok()?),
            BodyTag::Deliver => Self::Deliver(Box::new(Delivery::decode(reader)?)),
            BodyTag::Probe => Self::Probe,
            BodyTag::Look => Self::Look { keys: args(reader, 0)?, commands: commands(reader)? },
            tag @ (BodyTag::Prepare | BodyTag::TimedPrepare) => Self::Prepare {
                time: if matches!(tag, BodyTag::Prepare) { None } else { Some(reader.varint()?) },
                id: transaction(reader)?,
                patient: flag(reader)?,
                exec: flag(reader)?,
                part: part(reader)?,
            },
            BodyTag::Decide => {
                let (patient, part) = (flag(reader)?, part(reader)?);
                let (plan, mut replies) = (Plan::decode(reader)?, Replies::new());
                for _ in 0..reader.varint()? {
                    let shard = reader.varint()?.try_into().ok()?;
                    let of = (0..reader.varint()?).map(|_| reader.bytes().map(<[u8]>::to_vec));
                    replies.insert(shard, of.collect::<Option<_>>()?);
                }
                Self::Decide { patient, part, plan, replies }
            }
            BodyTag::Settle => Self::Settle { id: transaction(reader)?, committed: flag(reader)? },
            BodyTag::RequestState => {
                Self::RequestState(RequestId { session: reader.u64()?, number: reader.varint()? })
            }
            BodyTag::Transact => {
                let (exec, part) = (flag(reader)?, part(reader)?);
                let is_one_command = part.commands.len() == 1 && part.watched.is_empty();
                (exec || is_one_command).then_some(Self::Transact { exec, part })?
            }
            BodyTag::Fetch => {
                let hold =
                    *[Hold::Nothing, Hold::Keys, Hold::Shard].get(usize::from(reader.u8()?))?;
                Self::Fetch { hold, id: transaction(reader)?, part: part(reader)? }
            }
            BodyTag::Release => Self::Release {
                is_timed: flag(reader)?,
                keeps_hold: flag(reader)?,
                id: transaction(reader)?,
                keys: args(reader, 0)?,
            },
        })
    }
}

pub fn put_args(out: &mut Vec<u8>, args: &Args) {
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
pub fn args(reader: &mut Reader<'_>, least: usize) -> Option<Args> {
    let mut slices = Vec::new();
    for _ in 0..reader.varint()? {
        slices.push(reader.bytes()?);
    }
    (slices.len() >= least).then(|| Args::new(&slices))
}
