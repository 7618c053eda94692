//! The wire format of migration pieces.
//!
//! ```text
//! delivery   id │ from │ attempt u64 │ time u64, ms │ voters │ part │ piece u8 │ items
//! piece      1 begin   2 keys   3 open, with the last keys
//! ```
//!
//! `data/src/db/migration.rs` describes the items.

use quorate_base::codec::{Reader, put_varint};
use quorate_base::{Millis, ShardId};
use quorate_data::place::Part;

/// The reply to a piece that the target rejects.
pub const OTHER_ATTEMPT: &[u8] = b"-ERR this belongs to another attempt\r\n";

/// A migration piece for the target shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The migration's id.
    pub id: u64,
    /// The source shard.
    pub from: ShardId,
    /// The migrating range.
    pub part: Part,
    /// The attempt, which belongs to one leadership of the source.
    pub attempt: u64,
    /// The source's logged time, so that expired keys do not reappear on the target.
    pub time: Millis,
    /// The source's effective replica count.
    pub voters: u64,
    pub piece: Piece,
}

/// The payload of a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Starts an attempt; the target deletes the keys of earlier ones.
    Begin,
    /// Some keys.
    Keys(Vec<u8>),
    /// The last keys; the target starts serving.
    Open(Vec<u8>),
}

impl Piece {
    /// Returns the encoded keys.
    pub fn items(&self) -> Option<&[u8]> {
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
