//! What is asked for, for whom, and who gets the answer.

use crate::{ConnId, WorkerId};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_data::watchers::Author;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// The arguments of a command, kept. A clone shares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Args(Arc<Kept>);

impl Args {
    /// A copy of `args`.
    pub fn new(args: &[&[u8]]) -> Self {
        let mut bytes = Vec::with_capacity(args.iter().map(|a| a.len()).sum());
        let mut ends = SmallVec::with_capacity(args.len());
        for arg in args {
            bytes.extend_from_slice(arg);
            ends.push(bytes.len());
        }
        Self(Arc::new(Kept { bytes, ends }))
    }

    /// Arguments that lie at these places of `bytes`, in order and apart. They are not copied
    /// elsewhere.
    pub(crate) fn within(mut bytes: Vec<u8>, places: &[Range<usize>]) -> Self {
        let mut ends = SmallVec::with_capacity(places.len());
        let mut end = 0;
        for place in places {
            bytes.copy_within(place.clone(), end);
            end += place.len();
            ends.push(end);
        }
        bytes.truncate(end);
        Self(Arc::new(Kept { bytes, ends }))
    }

    /// The arguments.
    pub fn slices(&self) -> SmallVec<[&[u8]; 8]> {
        let mut start = 0;
        let Kept { bytes, ends } = &*self.0;
        ends.iter()
            .map(|&end| {
                let arg = &bytes[start..end];
                start = end;
                arg
            })
            .collect()
    }

    /// The first one.
    pub(crate) fn first(&self) -> &[u8] {
        &self.0.bytes[..self.0.ends.first().copied().unwrap_or(0)]
    }

    /// About how many bytes of memory they take.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Kept>() + self.0.bytes.len() + self.0.ends.len() * size_of::<usize>()
    }

    /// How many bytes the arguments have together.
    pub fn len_bytes(&self) -> usize {
        self.0.bytes.len()
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Kept {
    bytes: Vec<u8>,
    ends: SmallVec<[usize; 4]>,
}

/// Whose command a job executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client of this worker.
    Local(ConnId),
    /// The place of the reply among those of a client of this worker.
    Slot { conn: ConnId, slot: u64 },
    /// The same of another worker.
    Remote { worker: WorkerId, conn: ConnId, slot: u64 },
    /// A shard's part of a command over the whole keyspace.
    Gather { worker: WorkerId, gather: u64, shard: ShardId },
    /// A gateway of the cluster.
    PendingRequest(PendingRequest),
    /// The outside, which asked with this ticket.
    Outside(u64),
    /// A worker of this node.
    InternalRequest { worker: WorkerId, internal: InternalRequest },
}

impl Origin {
    /// The client of this node whose changes they are, if there is one.
    pub(crate) fn client(self) -> Option<ConnId> {
        match self {
            Self::Local(conn) | Self::Slot { conn, .. } | Self::Remote { conn, .. } => Some(conn),
            Self::InternalRequest {
                internal:
                    InternalRequest::Part { client, .. } | InternalRequest::Taken { client, .. },
                ..
            } => client,
            _ => None,
        }
    }

    /// What one worker calls a client's place, as another calls it.
    pub(crate) fn seen_from(self, one: WorkerId, other: WorkerId) -> Self {
        let (worker, conn, slot) = match self {
            Self::Slot { conn, slot } => (one, conn, slot),
            Self::Remote { worker, conn, slot } => (worker, conn, slot),
            _ => return self,
        };
        if worker == other {
            Self::Slot { conn, slot }
        } else {
            Self::Remote { worker, conn, slot }
        }
    }
}

/// What a worker asks of a shard without a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InternalRequest {
    /// A part of a transaction over several shards that it sees through, for this client.
    Part { transaction: u64, shard: ShardId, client: Option<ConnId> },
    /// A transaction that takes an element for a command of this client over several shards.
    Taken { transaction: u64, client: Option<ConnId> },
    /// To say when a key changes for which such a transaction waits, in this round.
    Awaited { transaction: u64, round: u64, shard: ShardId },
    /// To settle what `coordinator`, which it leads, has decided.
    Settled { coordinator: ShardId, request: RequestId, shard: ShardId },
    /// What became of a transaction that is prepared in `shard`, which it leads.
    RequestState { shard: ShardId, id: TransactionId },
    /// A piece of what a shard hands over, which it leads, of this attempt.
    Deliver { from: ShardId, attempt: u64 },
    /// Whether this node may found a shard.
    MayFound(ShardId),
    /// It does not need the answer.
    Nothing,
}

/// A request that is being served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingRequest {
    pub(crate) shard: ShardId,
    pub(crate) reply_to: ReplyTo,
    /// The name of a write, and the floor of its session.
    pub(crate) name: Option<(RequestId, u64)>,
    /// Who asked, if he is not told of his own changes.
    pub(crate) author: Option<Author>,
    /// Who changes the data, as its gateway knows: see [`Authority::number`].
    ///
    /// [`Authority::number`]: crate::cluster::definitions::Authority::number
    pub(crate) authority: u64,
    /// How many `SWAPDB`s its gateway knew of when it took the request in; see `clients/swap.rs`.
    pub(crate) swaps_known: u64,
}

/// Who is to be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTo {
    /// The gateway of this node.
    Here(u64),
    /// That of another one, over this link.
    Peer { node: NodeId, link: u64, ticket: u64 },
}

impl ReplyTo {
    /// Whether this is the request `first`, or a later one of its gateway.
    pub(crate) fn is_at_or_after(self, first: Self) -> bool {
        match (self, first) {
            (Self::Here(ticket), Self::Here(first)) => ticket >= first,
            (Self::Peer { node, ticket, .. }, Self::Peer { node: of, ticket: first, .. }) => {
                node == of && ticket >= first
            }
            _ => false,
        }
    }
}
