//! The records of an archive.
//!
//! ```text
//! record     length varint │ kind u8 │ …
//! 1 TABLE    shard │ copy │ number │ applied │ term │ keys │ last u8 │ ( key │ value ) …
//! 2 LOG      shard │ ( index │ term │ payload ) …
//! 3 CUT      time │ about │ ( shard │ index ) …
//! 4 UNSHARED shard │ replica │ batch …
//! ```
//!
//! Numbers are varints; byte strings carry a varint length. Unknown kinds from later releases are
//! rejected, since skipping them could lose data.

use crate::About;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis, ShardId, Term};
use std::collections::BTreeMap;

/// One record of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A piece of the copy of a shard's table.
    Table {
        /// The table's shard.
        shard: ShardId,
        /// The number of the table copy; later copies have higher numbers.
        copy: u64,
        /// The number of the piece, from 0.
        number: u64,
        /// The checkpoint of the whole table copy.
        mark: Checkpoint,
        /// Whether this is the last piece.
        last: bool,
        /// Keys and values, in key order.
        pairs: Vec<(Vec<u8>, Vec<u8>)>,
    },
    /// Committed entries of a shard's log, ascending. Records may overlap.
    Log {
        /// The log's shard.
        shard: ShardId,
        /// Consecutive entries.
        entries: Vec<Entry>,
    },
    /// Batches from another replica of an eventual shard, which the log may lack.
    Unshared {
        /// The eventual shard.
        shard: ShardId,
        /// The replica's number.
        copy: u16,
        /// The batches, in causal order.
        batches: Vec<Vec<u8>>,
    },
    /// A point in time that can be restored.
    Cut(Cut),
}

/// How much of its shard's log a table contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// Every entry up to this index, none after it.
    pub applied: Index,
    /// The term of that entry.
    pub term: Term,
    /// The number of keys in the table.
    pub keys: u64,
}

/// A log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The position in the log.
    pub index: Index,
    /// The term in which the entry was proposed.
    pub term: Term,
    /// The effects; empty for the log's internal entries.
    pub payload: Vec<u8>,
}

/// A consistent cut of all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    /// The marker's time, on the archiver's clock.
    pub time: Millis,
    /// The node or cluster at that time.
    pub about: About,
    /// Each shard's last index in the cut.
    pub ends: BTreeMap<ShardId, Index>,
}

impl Cut {
    /// Returns the time of the last cut up to this one that has no shortfalls, or 0.
    pub fn complete_until(&self) -> Millis {
        if self.about.shortfalls.is_empty() { self.time } else { self.about.last_complete }
    }
}

impl Record {
    /// Returns the cut, if this record is one.
    pub fn cut(&self) -> Option<&Cut> {
        if let Self::Cut(cut) = self { Some(cut) } else { None }
    }

    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut body = Vec::new();
        match self {
            Self::Table { shard, copy, number, mark, last, pairs } => {
                body.push(1);
                let Checkpoint { applied, term, keys } = *mark;
                for number in [u64::from(*shard), *copy, *number, applied, term, keys] {
                    put_varint(&mut body, number);
                }
                body.push(u8::from(*last));
                put_pairs(&mut body, pairs);
            }
            Self::Log { shard, entries } => {
                body.push(2);
                put_varint(&mut body, u64::from(*shard));
                put_entries(&mut body, entries);
            }
            Self::Unshared { shard, copy, batches } => {
                body.push(4);
                put_varint(&mut body, u64::from(*shard));
                put_varint(&mut body, u64::from(*copy));
                batches.iter().for_each(|batch| put_bytes(&mut body, batch));
            }
            Self::Cut(cut) => {
                body.push(3);
                put_varint(&mut body, cut.time);
                put_bytes(&mut body, &cut.about.encode());
                for (shard, end) in &cut.ends {
                    put_varint(&mut body, u64::from(*shard));
                    put_varint(&mut body, *end);
                }
            }
        }
        put_bytes(out, &body);
    }

    /// Reads the next record. Returns `None` if it is malformed or of an unknown kind.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut reader = Reader::new(reader.bytes()?);
        let reader = &mut reader;
        Some(match reader.u8()? {
            1 => {
                let shard = reader.varint()?.try_into().ok()?;
                let (copy, number) = (reader.varint()?, reader.varint()?);
                let mark = mark(reader)?;
                let last = reader.u8()? != 0;
                Self::Table { shard, copy, number, mark, last, pairs: pairs(reader)? }
            }
            2 => Self::Log { shard: reader.varint()?.try_into().ok()?, entries: entries(reader)? },
            3 => {
                let time = reader.varint()?;
                let about = About::decode(reader.bytes()?)?;
                let mut ends = BTreeMap::new();
                while !reader.is_empty() {
                    ends.insert(reader.varint()?.try_into().ok()?, reader.varint()?);
                }
                Self::Cut(Cut { time, about, ends })
            }
            4 => {
                let shard = reader.varint()?.try_into().ok()?;
                let copy = reader.varint()?.try_into().ok()?;
                Self::Unshared { shard, copy, batches: batches(reader)? }
            }
            _ => return None,
        })
    }
}

pub(crate) fn mark(reader: &mut Reader<'_>) -> Option<Checkpoint> {
    Some(Checkpoint { applied: reader.varint()?, term: reader.varint()?, keys: reader.varint()? })
}

pub(crate) fn put_pairs(out: &mut Vec<u8>, pairs: &[(Vec<u8>, Vec<u8>)]) {
    for (key, value) in pairs {
        put_bytes(out, key);
        put_bytes(out, value);
    }
}

/// Reads pairs to the end of the input.
pub(crate) fn pairs(reader: &mut Reader<'_>) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut pairs = Vec::new();
    while !reader.is_empty() {
        pairs.push((reader.bytes()?.to_vec(), reader.bytes()?.to_vec()));
    }
    Some(pairs)
}

/// Reads batches to the end of the input.
pub(crate) fn batches(reader: &mut Reader<'_>) -> Option<Vec<Vec<u8>>> {
    let mut batches = Vec::new();
    while !reader.is_empty() {
        batches.push(reader.bytes()?.to_vec());
    }
    Some(batches)
}

pub(crate) fn put_entries(out: &mut Vec<u8>, entries: &[Entry]) {
    for entry in entries {
        put_varint(out, entry.index);
        put_varint(out, entry.term);
        put_bytes(out, &entry.payload);
    }
}

/// Reads entries to the end of the input.
pub(crate) fn entries(reader: &mut Reader<'_>) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    while !reader.is_empty() {
        let (index, term) = (reader.varint()?, reader.varint()?);
        entries.push(Entry { index, term, payload: reader.bytes()?.to_vec() });
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SpaceAbout;

    #[test]
    fn records_round_trip_and_a_truncated_one_is_rejected() {
        let space = SpaceAbout {
            id: 1,
            name: "cart".into(),
            prefix: b"cart:".to_vec(),
            first_shard: 300,
            shards: 4,
            eventual: true,
        };
        let about = About {
            shortfalls: vec!["why".into()],
            last_complete: 5,
            sync_began: 6,
            byzantine: vec!["ledger".into()],
            cluster: 1 << 60,
            name: "shop".into(),
            seed: 9,
            version: 300,
            meta: Some(300),
            release: "0.1.0".into(),
            databases: true,
            spaces: vec![space],
            shards: vec![0, 300],
            map: b"map".to_vec(),
        };
        let mark = Checkpoint { applied: 300, term: 2, keys: 1 };
        let entry = Entry { index: 301, term: 2, payload: b"effects".to_vec() };
        let records = [
            Record::Table {
                shard: 300,
                copy: 2,
                number: 1,
                mark,
                last: true,
                pairs: vec![(b"k".to_vec(), b"v".to_vec())],
            },
            Record::Log { shard: 300, entries: vec![entry] },
            Record::Unshared { shard: 300, copy: 2, batches: vec![b"batch".to_vec(); 2] },
            Record::Cut(Cut { time: 1 << 41, about, ends: [(0, 5), (300, 301)].into() }),
        ];
        let mut bytes = Vec::new();
        let mut ends = vec![0];
        for record in &records {
            record.encode(&mut bytes);
            ends.push(bytes.len());
        }
        let mut reader = Reader::new(&bytes);
        for record in &records {
            assert_eq!(Record::decode(&mut reader).as_ref(), Some(record));
        }
        assert!(reader.is_empty());
        for len in (0..bytes.len()).filter(|len| !ends.contains(len)) {
            let mut reader = Reader::new(&bytes[..len]);
            let whole = std::iter::from_fn(|| Record::decode(&mut reader)).count();
            assert!(whole < records.len(), "truncated at {len}");
        }
    }
}
