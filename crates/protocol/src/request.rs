//! The arguments, origin and reply address of a request.

use crate::ids::ReplyId;
use crate::ids::{ConnId, WorkerId};
use crate::peer::delegation::GatherId;
use crate::peer::message::{Cancel, Request, Sequence};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_data::prepared::TransactionId;
use quorate_data::requests::RequestId;
use quorate_data::watchers::Author;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// The owned arguments of a command. Clones share the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Args(Arc<ArgsBuffer>);

impl Args {
    /// Copies `args`.
    pub fn new(args: &[&[u8]]) -> Self {
        let mut bytes = Vec::with_capacity(args.iter().map(|a| a.len()).sum());
        let mut ends = SmallVec::with_capacity(args.len());
        for arg in args {
            bytes.extend_from_slice(arg);
            ends.push(bytes.len());
        }
        Self(Arc::new(ArgsBuffer { bytes, ends }))
    }

    /// Builds the arguments in place from ascending, disjoint ranges of `bytes`.
    pub fn within(mut bytes: Vec<u8>, places: &[Range<usize>]) -> Self {
        let mut ends = SmallVec::with_capacity(places.len());
        let mut end = 0;
        for place in places {
            bytes.copy_within(place.clone(), end);
            end += place.len();
            ends.push(end);
        }
        bytes.truncate(end);
        Self(Arc::new(ArgsBuffer { bytes, ends }))
    }

    /// Returns the arguments as slices.
    pub fn slices(&self) -> SmallVec<[&[u8]; 8]> {
        let mut start = 0;
        let ArgsBuffer { bytes, ends } = &*self.0;
        ends.iter()
            .map(|&end| {
                let arg = &bytes[start..end];
                start = end;
                arg
            })
            .collect()
    }

    pub fn first(&self) -> &[u8] {
        &self.0.bytes[..self.0.ends.first().copied().unwrap_or(0)]
    }

    /// Returns the approximate memory used.
    pub fn memory_bytes(&self) -> usize {
        size_of::<ArgsBuffer>() + self.0.bytes.len() + self.0.ends.len() * size_of::<usize>()
    }

    /// The number of arguments.
    pub fn count(&self) -> usize {
        self.0.ends.len()
    }

    /// Returns the total length of the arguments.
    pub fn len_bytes(&self) -> usize {
        self.0.bytes.len()
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct ArgsBuffer {
    bytes: Vec<u8>,
    ends: SmallVec<[usize; 4]>,
}

/// The sender of a request, which receives its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this worker.
    Local(ConnId),
    /// A reserved reply of a client of this worker.
    Reply { conn: ConnId, reply_id: ReplyId },
    /// A reserved reply of a client of another worker.
    Remote { worker: WorkerId, conn: ConnId, reply_id: ReplyId },
    /// A shard's part of a command over the whole keyspace.
    Gather { worker: WorkerId, gather: u64, shard: ShardId },
    /// A gateway of the cluster.
    PendingRequest(PendingRequest),
    /// The runtime, which asked with this ticket.
    Runtime(u64),
    /// A worker of this node.
    InternalRequest { worker: WorkerId, internal: InternalRequest },
}

impl Origin {
    /// Returns the local client on whose behalf the request runs, if any.
    pub fn client(self) -> Option<ConnId> {
        match self {
            Self::Local(conn) | Self::Reply { conn, .. } | Self::Remote { conn, .. } => Some(conn),
            Self::InternalRequest {
                internal:
                    InternalRequest::Part { client, .. } | InternalRequest::Taken { client, .. },
                ..
            } => client,
            _ => None,
        }
    }

    /// Returns the client and the reply id of a request that comes directly from a client.
    pub fn reply_id(self) -> Option<(ConnId, ReplyId)> {
        match self {
            Self::Reply { conn, reply_id } | Self::Remote { conn, reply_id, .. } => {
                Some((conn, reply_id))
            }
            _ => None,
        }
    }

    /// Translates an origin on worker `one` to its equivalent on worker `other`.
    pub fn seen_from(self, one: WorkerId, other: WorkerId) -> Self {
        let (worker, conn, reply_id) = match self {
            Self::Reply { conn, reply_id } => (one, conn, reply_id),
            Self::Remote { worker, conn, reply_id } => (worker, conn, reply_id),
            _ => return self,
        };
        if worker == other {
            Self::Reply { conn, reply_id }
        } else {
            Self::Remote { worker, conn, reply_id }
        }
    }
}

/// The purpose of a request that a worker sends on its own behalf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InternalRequest {
    /// A part of a distributed transaction that the worker drives for `client`.
    Part { transaction: u64, shard: ShardId, client: Option<ConnId> },
    /// A part of a stream read from `$`.
    ReadFromNow { transaction: u64, shard: ShardId },
    /// A part of a batch that the worker coordinates.
    Batch { batch: BatchId, shard: ShardId, clients: BatchClients },
    /// A command over all keys, for such a batch.
    BatchListing(BatchId),
    /// An eventual shard's part of such a command, for a coordinator at `node`.
    Delegated { node: NodeId, link: u64, id: GatherId, shard: ShardId },
    /// A transaction that pops an element for a multi-shard command of `client`.
    Taken { transaction: u64, client: Option<ConnId> },
    /// Waits, in this round, for a change of a key on which such a transaction blocks.
    Awaited { transaction: u64, round: u64, shard: ShardId },
    /// Delivers the decision of `coordinator`, which the worker leads.
    Settled { coordinator: ShardId, request: RequestId, shard: ShardId },
    /// Queries the outcome of a transaction that is prepared in `shard`, which the worker leads.
    RequestState { shard: ShardId, id: TransactionId },
    /// A migration piece of shard `from`, which the worker leads.
    Deliver { from: ShardId, attempt: u64 },
    /// Asks whether this node may found a shard.
    MayFound(ShardId),
    /// A command over all keys, for a transaction.
    Listed { transaction: u64 },
    /// Fetches the current users at startup.
    FetchUsers,
    /// Records a forced recovery in the residency ledger.
    RecordRecovery,
    /// Searches other databases for strict prefixes, in this round of a rule.
    SearchDatabases(u64),
    /// One shard's part of a bounded read over several. A retry asks for a probe of its own.
    SnapshotPart { client: ConnId, reply_id: ReplyId, shard: ShardId, is_retry: bool },
    /// The reply is ignored.
    Nothing,
}

/// Identifies a batch at the worker that coordinates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    pub coordinator: ShardId,
    pub number: u64,
}

/// What the participants of a batch must know about its clients; see [`PendingRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchClients {
    /// The node of the first client.
    pub node: NodeId,
    pub author: Option<ConnId>,
    /// The lowest values among the members.
    pub authority: u64,
    pub swaps_known: u64,
}

/// A connection as a leader knows it: its node, unless that is the leader's own, and its id.
pub type Sender = (Option<NodeId>, ConnId);

/// A request that is being served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRequest {
    pub shard: ShardId,
    pub reply_to: ReplyTo,
    /// A write's request id, and the floor of its session.
    pub name: Option<(RequestId, u64)>,
    /// The requesting client, if it tracks with NOLOOP.
    pub author: Option<Author>,
    /// The [`Authority::number`] that the gateway knew.
    ///
    /// [`Authority::number`]: quorate_cluster::definitions::Authority::number
    pub authority: u64,
    /// How many `SWAPDB`s the gateway knew of when it accepted the request; see `node-session/src/databases/swap.rs`.
    pub swaps_known: u64,
    /// See [`Request`](crate::peer::message::Request) for these three.
    pub sequence: Option<Sequence>,
    pub on_behalf_of: Option<NodeId>,
    pub unchanged_since: Option<quorate_base::Index>,
    /// The gateway's node and the leader are a majority, so a read needs no barrier.
    pub is_confirmed: bool,
    /// A cancellation that arrived during a leadership transfer, when it could not be answered. If
    /// the transfer fails, the request is answered accordingly instead of executing.
    pub cancelled: Option<Cancel>,
}

impl PendingRequest {
    pub fn new(shard: ShardId, reply_to: ReplyTo, from: NodeId, request: &Request) -> Self {
        let &Request { name, author, authority, swaps_known, sequence, on_behalf_of, .. } = request;
        let author = author.map(|client| (on_behalf_of.unwrap_or(from), client));
        Self {
            shard,
            reply_to,
            name,
            author,
            authority,
            swaps_known,
            sequence,
            on_behalf_of,
            unchanged_since: request.unchanged_since,
            is_confirmed: false,
            cancelled: None,
        }
    }

    /// Returns the request as it is after it has blocked: its reply then tells of a later time.
    #[must_use]
    pub fn blocked(self) -> Self {
        Self { unchanged_since: None, is_confirmed: false, ..self }
    }

    /// Returns the connection in whose order the request must take effect, if any.
    #[inline]
    pub fn sender(&self) -> Option<Sender> {
        Some((self.reply_to.peer(), self.sequence?.client))
    }
}

/// The gateway and ticket that a reply goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyTo {
    /// The gateway of this node.
    Here(u64),
    /// The gateway of another node, over this link.
    Peer { node: NodeId, link: u64, ticket: u64 },
}

impl ReplyTo {
    /// Returns the gateway's node, unless it is this one.
    pub fn peer(self) -> Option<NodeId> {
        match self {
            Self::Here(_) => None,
            Self::Peer { node, .. } => Some(node),
        }
    }

    pub fn ticket(self) -> u64 {
        match self {
            Self::Here(ticket) | Self::Peer { ticket, .. } => ticket,
        }
    }

    /// Whether this is the request `first`, or a later one of its gateway.
    pub fn is_at_or_after(self, first: Self) -> bool {
        self.peer() == first.peer() && self.ticket() >= first.ticket()
    }
}
