//! What a shard hands over to another, as bytes.
//!
//! ```text
//! delivery   id │ from │ attempt u64 │ time u64, ms │ voters │ part │ piece u8 │ items
//! piece      1 it begins   2 some keys   3 the last ones: they are all there
//! ```
//!
//! `data/src/db/migration.rs` draws the items.

use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Millis, ShardId};
use quorate_data::place::Part;

/// A piece of a handover, on its way to the shard that gets the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    /// Which handover.
    pub(crate) id: u64,
    /// Who gives.
    pub(crate) from: ShardId,
    /// Which keys it is about.
    pub(crate) part: Part,
    /// Everything of one attempt comes from one leadership; a later one begins anew.
    pub(crate) attempt: u64,
    /// The logged time of who gives: no key that expired there may come to life.
    pub(crate) time: Millis,
    /// How many replicas vote there.
    pub(crate) voters: u64,
    pub(crate) piece: Piece,
}

/// What it brings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// What earlier attempts left goes.
    Begin,
    /// Some keys.
    Keys(Vec<u8>),
    /// The last ones.
    Open(Vec<u8>),
}

impl Piece {
    /// The keys that it brings.
    pub(crate) fn items(&self) -> Option<&[u8]> {
        match self {
            Self::Begin => None,
            Self::Keys(items) | Self::Open(items) => Some(items),
        }
    }
}

impl Delivery {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.id);
        put_varint(out, u64::from(self.from));
        out.extend_from_slice(&self.attempt.to_le_bytes());
        out.extend_from_slice(&self.time.to_le_bytes());
        put_varint(out, self.voters);
        self.part.encode(out);
        let (kind, items) = match &self.piece {
            Piece::Begin => (1, &[][..]),
            Piece::Keys(items) => (2, items.as_slice()),
            Piece::Open(items) => (3, items.as_slice()),
        };
        out.push(kind);
        quorate_base::codec::put_bytes(out, items);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            id: reader.varint()?,
            from: reader.varint()?.try_into().ok()?,
            attempt: reader.u64()?,
            time: reader.u64()?,
            voters: reader.varint()?,
            part: Part::decode(reader)?,
            piece: match (reader.u8()?, reader.bytes()?) {
                (1, _) => Piece::Begin,
                (2, items) => Piece::Keys(items.to_vec()),
                (3, items) => Piece::Open(items.to_vec()),
                _ => return None,
            },
        })
    }
}
