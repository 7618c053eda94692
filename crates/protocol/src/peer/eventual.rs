//! Messages among the replicas of an eventual shard and their gateways.
//!
//! ```text
//! 1 SUBSCRIBE  replica │ round │ count × replica: those that it hears directly │ vector
//! 2 BATCHES    replica │ round │ all u8 │ batch …
//! 3 HAS        replica │ round │ bytes │ vector
//! 4 OFFER      epoch │ batch …              5 TAKEN  adopts u8 │ vector
//! 6 AWAIT      vector                       7 SEEN   vector
//! 8 DELIVER    ticket │ see `delivery.rs`   9 DELIVERED  ticket │ reply
//! 10 COMPARE   replica │ check │ digests    11 COMPARED  replica │ check │ same u8
//! 12 COMPARE ELEMENTS  replica │ check │ digest
//! 16 CACHE     replica │ evicts u8 │ suspends u8 │ count × node │ count × ( key │ reads u8 )
//! ```
//!
//! `data/src/eventual/` describes version vectors, batches and digests.

use crate::peer::delivery::Delivery;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_data::eventual::reads::Reads;
use quorate_data::eventual::{Digests, ElementDigest, ReplicaId, VersionVector};
use std::sync::Arc;

/// An encoded batch, as stored in a replica's backlog.
pub type Batch = Arc<Vec<u8>>;

/// A message about an eventual shard. `copy` is the sending replica.
#[derive(Debug, PartialEq)]
pub enum EventualMessage {
    /// Requests all batches that the sender lacks, except from the replicas that it `hears`
    /// directly.
    Subscribe {
        copy: ReplicaId,
        round: u64,
        hears: Vec<ReplicaId>,
        seen: VersionVector,
    },
    /// The next batches, or none to confirm a subscription. `is_all` means that the sender
    /// currently has no more.
    Batches {
        copy: ReplicaId,
        round: u64,
        is_all: bool,
        batches: Vec<Batch>,
    },
    /// The sender has `seen` on disk, and acknowledges this many bytes of the round.
    Has {
        copy: ReplicaId,
        round: u64,
        bytes: u64,
        seen: VersionVector,
    },
    /// A former member, which knows `epoch`, offers batches that the receiver lacks. An empty offer
    /// is a query.
    Offer {
        epoch: u64,
        batches: Vec<Batch>,
    },
    /// The reply to `Offer`: what the sender has on disk, and whether it would adopt more.
    Taken {
        adopts: bool,
        seen: VersionVector,
    },
    /// A gateway asks to be notified when the receiver has this version vector.
    Await(VersionVector),
    /// The version vector that the following answers may expose.
    Seen(VersionVector),
    /// A migration piece for the primary.
    Deliver {
        ticket: u64,
        delivery: Box<Delivery>,
    },
    Delivered {
        ticket: u64,
        reply: Vec<u8>,
    },
    /// The sender's digests of a key range.
    Compare {
        copy: ReplicaId,
        check: u64,
        digests: Box<Digests>,
    },
    /// The sender's digest of a part of a large collection.
    CompareElements {
        copy: ReplicaId,
        check: u64,
        digest: Box<ElementDigest>,
    },
    Compared {
        copy: ReplicaId,
        check: u64,
        same: bool,
    },
    Cache(Box<CacheReport>),
    /// This unreachable replica stalls a migration, and the receiver is to retire it.
    Stalls(ReplicaId),
}

/// What a replica of a cache reports to the others; see `node-replica/src/eventual/cache.rs`.
#[derive(Clone, Debug, PartialEq)]
pub struct CacheReport {
    /// Its author.
    pub copy: ReplicaId,
    /// The author evicts for all replicas that get this.
    pub evicts: bool,
    /// The author is catching up, and no replica is to evict meanwhile.
    pub suspends: bool,
    /// Nodes that the author has no link with, and to which the receiver forwards this.
    pub forward_to: Vec<NodeId>,
    pub reads: Reads,
}

impl EventualMessage {
    /// Returns the approximate size of the user data in the message.
    pub(super) fn content_bytes(&self) -> usize {
        match self {
            Self::Batches { batches, .. } | Self::Offer { batches, .. } => {
                batches.iter().map(|batch| batch.len()).sum()
            }
            Self::Deliver { delivery, .. } => delivery.piece.items().map_or(0, <[u8]>::len),
            Self::Cache(report) => report.reads.iter().map(|(key, _)| key.len()).sum(),
            _ => 0,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.content_bytes());
        let mut head = |kind: u8, numbers: &[u64]| {
            out.push(kind);
            numbers.iter().for_each(|number| put_varint(out, *number));
        };
        match self {
            Self::Subscribe { copy, round, hears, seen } => {
                head(1, &[(*copy).into(), *round, hears.len() as u64]);
                hears.iter().for_each(|copy| put_varint(out, (*copy).into()));
                seen.encode(out);
            }
            Self::Batches { copy, round, is_all, batches } => {
                head(2, &[(*copy).into(), *round, (*is_all).into()]);
                batches.iter().for_each(|batch| put_bytes(out, batch));
            }
            Self::Has { copy, round, bytes, seen } => {
                head(3, &[(*copy).into(), *round, *bytes]);
                seen.encode(out);
            }
            Self::Offer { epoch, batches } => {
                head(4, &[*epoch]);
                batches.iter().for_each(|batch| put_bytes(out, batch));
            }
            Self::Taken { adopts, seen } => {
                head(5, &[(*adopts).into()]);
                seen.encode(out);
            }
            Self::Await(context) => {
                head(6, &[]);
                context.encode(out);
            }
            Self::Seen(context) => {
                head(7, &[]);
                context.encode(out);
            }
            Self::Deliver { ticket, delivery } => {
                head(8, &[*ticket]);
                delivery.encode(out);
            }
            Self::Delivered { ticket, reply } => {
                head(9, &[*ticket]);
                put_bytes(out, reply);
            }
            Self::Compare { copy, check, digests } => {
                head(10, &[(*copy).into(), *check]);
                digests.encode(out);
            }
            Self::CompareElements { copy, check, digest } => {
                head(12, &[(*copy).into(), *check]);
                digest.encode(out);
            }
            Self::Compared { copy, check, same } => {
                head(11, &[(*copy).into(), *check, (*same).into()]);
            }
            Self::Stalls(copy) => head(13, &[(*copy).into()]),
            Self::Cache(report) => {
                let CacheReport { copy, evicts, suspends, forward_to, reads } = &**report;
                head(
                    16,
                    &[
                        (*copy).into(),
                        (*evicts).into(),
                        (*suspends).into(),
                        forward_to.len() as u64,
                    ],
                );
                forward_to.iter().for_each(|node| put_varint(out, *node));
                put_varint(out, reads.len() as u64);
                for (key, count) in reads {
                    put_bytes(out, key);
                    out.push(*count);
                }
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            1 => Self::Subscribe {
                copy: copy(reader)?,
                round: reader.varint()?,
                hears: (0..reader.varint()?).map(|_| copy(reader)).collect::<Option<_>>()?,
                seen: VersionVector::decode(reader)?,
            },
            2 => Self::Batches {
                copy: copy(reader)?,
                round: reader.varint()?,
                is_all: reader.u8()? != 0,
                batches: batches(reader)?,
            },
            3 => Self::Has {
                copy: copy(reader)?,
                round: reader.varint()?,
                bytes: reader.varint()?,
                seen: VersionVector::decode(reader)?,
            },
            4 => Self::Offer { epoch: reader.varint()?, batches: batches(reader)? },
            5 => Self::Taken { adopts: reader.u8()? != 0, seen: VersionVector::decode(reader)? },
            6 => Self::Await(VersionVector::decode(reader)?),
            7 => Self::Seen(VersionVector::decode(reader)?),
            8 => Self::Deliver {
                ticket: reader.varint()?,
                delivery: Box::new(Delivery::decode(reader)?),
            },
            9 => Self::Delivered { ticket: reader.varint()?, reply: reader.bytes()?.to_vec() },
            10 => Self::Compare {
                copy: copy(reader)?,
                check: reader.varint()?,
                digests: Box::new(Digests::decode(reader)?),
            },
            11 => Self::Compared {
                copy: copy(reader)?,
                check: reader.varint()?,
                same: reader.u8()? != 0,
            },
            12 => Self::CompareElements {
                copy: copy(reader)?,
                check: reader.varint()?,
                digest: Box::new(ElementDigest::decode(reader)?),
            },
            13 => Self::Stalls(copy(reader)?),
            16 => Self::Cache(Box::new(CacheReport {
                copy: copy(reader)?,
                evicts: reader.u8()? != 0,
                suspends: reader.u8()? != 0,
                forward_to: (0..reader.varint()?)
                    .map(|_| reader.varint())
                    .collect::<Option<_>>()?,
                reads: (0..reader.varint()?)
                    .map(|_| Some((reader.bytes()?.to_vec(), reader.u8()?)))
                    .collect::<Option<_>>()?,
            })),
            _ => return None,
        })
    }
}

fn copy(reader: &mut Reader<'_>) -> Option<ReplicaId> {
    reader.varint()?.try_into().ok()
}

/// Reads batches until the end of the input.
fn batches(reader: &mut Reader<'_>) -> Option<Vec<Batch>> {
    let mut batches = Vec::new();
    while !reader.is_empty() {
        batches.push(Arc::new(reader.bytes()?.to_vec()));
    }
    Some(batches)
}
