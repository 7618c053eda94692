//! The wire format of migration pieces.
//!
//! ```text
//! delivery   id │ from │ attempt u64 │ time u64, ms │ voters │ part │ piece u8 │ items │ [watches]
//! piece      1 begin   2 keys   3 open, with the last keys   4 open, with watches too
//! ```
//!
//! `data/src/db/migration.rs` describes the items, and `data/src/keyspace/tokens.rs` the watches.

use quorate_base::codec::{Reader, put_bytes, put_varint};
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
    /// The last keys, and the tokens of watched keys; the target starts serving.
    Open { items: Vec<u8>, watches: Vec<u8> },
}

impl Piece {
    /// Returns the encoded keys.
    pub fn items(&self) -> Option<&[u8]> {
        match self {
            Self::Begin => None,
            Self::Keys(items) | Self::Open { items, .. } => Some(items),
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
        let (kind, watches) = match &self.piece {
            Piece::Begin => (1, None),
            Piece::Keys(_) => (2, None),
            Piece::Open { watches, .. } if watches.is_empty() => (3, None),
            Piece::Open { watches, .. } => (4, Some(watches)),
        };
        out.push(kind);
        put_bytes(out, self.piece.items().unwrap_or_default());
        if let Some(watches) = watches {
            put_bytes(out, watches);
        }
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
                (3, items) => Piece::Open { items: items.to_vec(), watches: Vec::new() },
                (4, items) => {
                    Piece::Open { items: items.to_vec(), watches: reader.bytes()?.to_vec() }
                }
                _ => return None,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_piece_keeps_its_watches() {
        let piece = Piece::Open { items: b"items".to_vec(), watches: b"watches".to_vec() };
        let part = Part::default();
        let delivery = Delivery { id: 2, from: 3, part, attempt: 4, time: 5, voters: 6, piece };
        let mut bytes = Vec::new();
        delivery.encode(&mut bytes);
        assert_eq!(Delivery::decode(&mut Reader::new(&bytes)), Some(delivery));
    }
}
