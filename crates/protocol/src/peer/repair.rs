//! The messages that repair a table (`node-replica/src/shards/repair.rs`).
//!
//! ```text
//! 1 ASK    attempt u64 │ least index
//! 2 OFFER  attempt u64 │ index, or 0 for none
//! 3 FETCH  attempt u64 │ ranges
//! 4 PATCH  attempt u64 │ index │ term │ keys │ is cut u8 │ ranges │ count × ( key │ value )
//! 5 REQUEST attempt u64 │ replica │ version vector │ ranges of places │ ranges of elements
//! 6 SUPPLY  attempt u64 │ is intact u8 │ batches │ has places u8 │ [excerpt] │ has elements u8 │ [excerpt]
//!           │ ranges of bare places
//! 7 PROBE    0 u64 │ version vector
//! 8 HOLDINGS 0 u64 │ is intact u8 │ has vector u8 │ [version vector] │ batches
//!
//! ranges   count × ( from │ to )
//! batches  count × batch
//! excerpt  ranges │ count × ( key │ value ) │ batches
//! ```

use super::eventual::Batch;
use super::message::flag;
use quorate_base::Index;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::eventual::{Elements, Excerpt, Holdings, Request, Supply, VersionVector};
use quorate_data::table::{Checkpoint, KeyRange, KeyRanges, Pair, Patch};

#[derive(Debug, PartialEq)]
pub struct RepairMessage {
    /// Chosen by the damaged replica.
    pub attempt: u64,
    pub says: Repairing,
}

#[derive(Debug, PartialEq)]
pub enum Repairing {
    /// Asks for a table whose checkpoint is at least this index.
    Ask(Index),
    /// The checkpoint of the table that the sender keeps for the attempt, or a refusal.
    Offer(Option<Index>),
    /// Asks for ranges of that table, the most needed first.
    Fetch(Vec<KeyRange>),
    Patch(Patch),
    /// Asks an eventual replica for places.
    Request(Request),
    Supply(Box<Supply>),
    /// From an eventual replica that cannot serve, and has these batches.
    Probe(VersionVector),
    Holdings(Box<Holdings>),
}

impl RepairMessage {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self.says {
            Repairing::Ask(_) => 1,
            Repairing::Offer(_) => 2,
            Repairing::Fetch(_) => 3,
            Repairing::Patch(_) => 4,
            Repairing::Request(_) => 5,
            Repairing::Supply(_) => 6,
            Repairing::Probe(_) => 7,
            Repairing::Holdings(_) => 8,
        });
        out.extend_from_slice(&self.attempt.to_le_bytes());
        match &self.says {
            Repairing::Ask(index) => put_varint(out, *index),
            Repairing::Offer(index) => put_varint(out, index.unwrap_or(0)),
            Repairing::Fetch(ranges) => put_ranges(out, ranges),
            Repairing::Patch(patch) => {
                let Checkpoint { applied, term, keys } = patch.mark;
                [applied, term, keys].into_iter().for_each(|number| put_varint(out, number));
                out.push(patch.is_cut.into());
                put_ranges(out, &Vec::from_iter(patch.ranges.iter()));
                put_pairs(out, patch.pairs.iter().map(|(key, value)| [key, value]));
            }
            Repairing::Request(Request { replica, seen, places, elements }) => {
                put_varint(out, (*replica).into());
                seen.encode(out);
                put_ranges(out, places);
                put_ranges(out, elements);
            }
            Repairing::Probe(seen) => seen.encode(out),
            Repairing::Holdings(holdings) => {
                out.extend([holdings.is_intact, holdings.seen.is_some()].map(u8::from));
                holdings.seen.iter().for_each(|seen| seen.encode(out));
                put_batches(out, &holdings.batches);
            }
            Repairing::Supply(supply) => {
                out.push(supply.is_intact.into());
                put_batches(out, &supply.lacking);
                out.push(supply.excerpt.is_some().into());
                if let Some(Excerpt { places, pairs, tail }) = &supply.excerpt {
                    put_excerpt(out, places, pairs, tail);
                }
                out.push(supply.elements.is_some().into());
                if let Some(Elements { ranges, pairs, tail }) = &supply.elements {
                    put_excerpt(out, ranges, pairs, tail);
                }
                put_ranges(out, &Vec::from_iter(supply.bare.iter()));
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (kind, attempt) = (reader.u8()?, reader.u64()?);
        let says = match kind {
            1 => Repairing::Ask(reader.varint()?),
            2 => Repairing::Offer(Some(reader.varint()?).filter(|index| *index > 0)),
            3 => Repairing::Fetch(ranges(reader)?),
            4 => {
                let (applied, term, keys) = (reader.varint()?, reader.varint()?, reader.varint()?);
                let (mark, is_cut) = (Checkpoint { applied, term, keys }, flag(reader)?);
                let (ranges, pairs) = (KeyRanges::from_iter(ranges(reader)?), pairs(reader)?);
                pairs.iter().all(|(key, _)| ranges.contains(key)).then_some(())?;
                Repairing::Patch(Patch { ranges, pairs, mark, is_cut })
            }
            5 => Repairing::Request(Request {
                replica: reader.varint()?.try_into().ok()?,
                seen: VersionVector::decode(reader)?,
                places: ranges(reader)?,
                elements: ranges(reader)?,
            }),
            6 => {
                let (is_intact, lacking) = (flag(reader)?, batches(reader)?);
                let mut optional =
                    || if flag(reader)? { excerpt(reader).map(Some) } else { Some(None) };
                let (excerpt, elements) = (optional()?, optional()?);
                let elements = elements.map(|it| Elements {
                    ranges: it.places,
                    pairs: it.pairs,
                    tail: it.tail,
                });
                let bare = KeyRanges::from_iter(ranges(reader)?);
                Repairing::Supply(Box::new(Supply { lacking, excerpt, elements, bare, is_intact }))
            }
            7 => Repairing::Probe(VersionVector::decode(reader)?),
            8 => Repairing::Holdings(Box::new(Holdings {
                is_intact: flag(reader)?,
                seen: if flag(reader)? { Some(VersionVector::decode(reader)?) } else { None },
                batches: batches(reader)?,
            })),
            _ => return None,
        };
        Some(Self { attempt, says })
    }

    pub(super) fn content_bytes(&self) -> usize {
        match &self.says {
            Repairing::Ask(_) | Repairing::Offer(_) | Repairing::Probe(_) => 0,
            Repairing::Holdings(holdings) => holdings.batches.iter().map(|it| it.len()).sum(),
            Repairing::Supply(supply) => supply.bytes(),
            Repairing::Fetch(ranges) | Repairing::Request(Request { places: ranges, .. }) => {
                ranges.iter().map(|it| it.from.len() + it.to.len()).sum()
            }
            Repairing::Patch(patch) => patch.pairs.iter().map(|it| it.0.len() + it.1.len()).sum(),
        }
    }
}

fn put_pairs<'a>(out: &mut Vec<u8>, pairs: impl ExactSizeIterator<Item = [&'a Vec<u8>; 2]>) {
    put_varint(out, pairs.len() as u64);
    pairs.flatten().for_each(|bytes| put_bytes(out, bytes));
}

fn put_ranges(out: &mut Vec<u8>, ranges: &[KeyRange]) {
    put_pairs(out, ranges.iter().map(|range| [&range.from, &range.to]));
}

fn put_batches(out: &mut Vec<u8>, batches: &[Batch]) {
    put_varint(out, batches.len() as u64);
    batches.iter().for_each(|batch| put_bytes(out, batch));
}

fn put_excerpt(out: &mut Vec<u8>, ranges: &KeyRanges, pairs: &[Pair], tail: &[Batch]) {
    put_ranges(out, &Vec::from_iter(ranges.iter()));
    put_pairs(out, pairs.iter().map(|(key, value)| [key, value]));
    put_batches(out, tail);
}

fn batches(reader: &mut Reader<'_>) -> Option<Vec<Batch>> {
    (0..reader.varint()?).map(|_| Some(Batch::new(reader.bytes()?.into()))).collect()
}

fn excerpt(reader: &mut Reader<'_>) -> Option<Excerpt> {
    let places = KeyRanges::from_iter(ranges(reader)?);
    Some(Excerpt { places, pairs: pairs(reader)?, tail: batches(reader)? })
}

fn pairs(reader: &mut Reader<'_>) -> Option<Vec<Pair>> {
    (0..reader.varint()?).map(|_| Some((reader.bytes()?.into(), reader.bytes()?.into()))).collect()
}

fn ranges(reader: &mut Reader<'_>) -> Option<Vec<KeyRange>> {
    let valid = |(from, to)| Some(KeyRange { from, to }).filter(|range| !range.is_empty());
    pairs(reader)?.into_iter().map(valid).collect()
}
