//! Replies to `QUORATE ARCHIVE`, each encoded in a bulk string.
//!
//! ```text
//! about    ( field varint │ bytes ) …          unknown fields are skipped
//! log      0 │ term │ commit │ size + 1 │ count × ( marker │ index ) │ entries   1 gone  2 later  3 other
//! table    0 │ applied │ term │ keys │ more u8 │ next key │ pairs     1 gone      2 later
//! unshared replica │ more u8 │ batch …
//! ```
//!
//! Numbers are varints; byte strings carry a varint length.

use crate::record::{self, Checkpoint, Entry};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis, ShardId, SpaceId, Term};

/// Describes the standalone node or cluster being archived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The id of the cluster, or of the node's data directory.
    pub cluster: u64,
    /// The cluster's name; empty for a standalone node.
    pub name: String,
    /// The seed of the place hash.
    pub seed: u64,
    /// The version of the cluster map; 0 for a standalone node.
    pub version: u64,
    /// The shard that stores the cluster map; `None` for a standalone node.
    pub meta: Option<ShardId>,
    /// The release of the node that answered.
    pub release: String,
    /// Whether a standalone node has used databases other than 0.
    pub databases: bool,
    /// A standalone node's spaces, which no shard records; empty for a cluster.
    pub spaces: Vec<SpaceAbout>,
    /// All shards in use, ascending.
    pub shards: Vec<ShardId>,
    /// The encoded cluster map, which contains secrets; empty for a standalone node.
    pub map: Vec<u8>,
    /// The names of the byzantine spaces, which backups leave out.
    pub byzantine: Vec<String>,
    /// Why a cut may lack acknowledged writes, in words for the user.
    pub shortfalls: Vec<String>,
    /// In a stored cut with shortfalls: the time of its series' last cut without any, or 0.
    pub last_complete: Millis,
    /// When the last full sync from Redis began, or 0. It shows a sync that begins and ends during a cut.
    pub sync_began: Millis,
}

/// A space of a standalone node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceAbout {
    /// The space's id.
    pub id: SpaceId,
    /// The space's name.
    pub name: String,
    /// The key prefix.
    pub prefix: Vec<u8>,
    /// The first of its consecutive shards.
    pub first_shard: ShardId,
    /// The number of shards.
    pub shards: u32,
    /// Whether the space is eventual.
    pub eventual: bool,
}

/// The reply to a request for a shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogAnswer {
    /// The leader's state and next entries.
    Here {
        /// The leader's term.
        term: Term,
        /// The commit index.
        commit: Index,
        /// The shard's estimated size in memory, in bytes, if known.
        size: Option<u64>,
        /// The latest markers that this leader received, ascending, each with the log's last index
        /// at that time.
        moments: Vec<(Millis, Index)>,
        /// Consecutive committed entries after the requested index. More may remain.
        entries: Vec<Entry>,
    },
    /// The requested entries are not even in the journal: the table must be copied again.
    Gone,
    /// Retry soon.
    Later,
    /// The log is shorter than the archiver's or has diverged: an older data directory was
    /// restored, or a crash lost unsynced entries.
    Other,
}

/// The reply to a request for a piece of a shard's table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableAnswer {
    /// The next piece.
    Piece {
        /// The checkpoint of the whole table copy.
        mark: Checkpoint,
        /// The key at which to continue; `None` for the last piece.
        next: Option<Vec<u8>>,
        /// Keys and values, in key order.
        pairs: Vec<(Vec<u8>, Vec<u8>)>,
        /// Whether the worker has served clients since the previous piece.
        is_busy: bool,
    },
    /// The node abandoned this table copy: start over.
    Gone,
    /// Retry soon.
    Later,
}

/// The batches that a replica of an eventual shard has and the archiver lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsharedAnswer {
    /// The replica's number.
    pub copy: u16,
    /// Whether more batches remain.
    pub has_more: bool,
    /// The batches, in causal order.
    pub batches: Vec<Vec<u8>>,
}

const GONE: u8 = 1;
const LATER: u8 = 2;
const OTHER: u8 = 3;

/// Flags of a piece.
const MORE: u8 = 1;
const BUSY: u8 = 2;

impl About {
    /// Encodes the description.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put = |field, value: &[u8]| {
            put_varint(&mut out, field);
            put_bytes(&mut out, value);
        };
        put(1, &self.cluster.to_le_bytes());
        put(2, self.name.as_bytes());
        put(3, &self.seed.to_le_bytes());
        put(4, &self.version.to_le_bytes());
        if let Some(meta) = self.meta {
            put(5, &meta.to_le_bytes());
        }
        put(6, self.release.as_bytes());
        if self.databases {
            put(7, &[1]);
        }
        for space in &self.spaces {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, u64::from(space.id));
            put_bytes(&mut bytes, space.name.as_bytes());
            put_bytes(&mut bytes, &space.prefix);
            put_varint(&mut bytes, u64::from(space.first_shard));
            put_varint(&mut bytes, u64::from(space.shards));
            bytes.extend(space.eventual.then_some(1));
            put(8, &bytes);
        }
        let mut shards = Vec::new();
        self.shards.iter().for_each(|shard| put_varint(&mut shards, u64::from(*shard)));
        put(9, &shards);
        if !self.map.is_empty() {
            put(10, &self.map);
        }
        self.byzantine.iter().for_each(|name| put(11, name.as_bytes()));
        self.shortfalls.iter().for_each(|text| put(12, text.as_bytes()));
        for (field, time) in [(13, self.last_complete), (14, self.sync_began)] {
            if time > 0 {
                put(field, &time.to_le_bytes());
            }
        }
        out
    }

    /// Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut about, mut reader) = (Self::default(), Reader::new(bytes));
        let text = |value: &[u8]| String::from_utf8(value.to_vec()).ok();
        while !reader.is_empty() {
            let (field, value) = (reader.varint()?, reader.bytes()?);
            let mut inner = Reader::new(value);
            match field {
                1 => about.cluster = inner.u64()?,
                2 => about.name = text(value)?,
                3 => about.seed = inner.u64()?,
                4 => about.version = inner.u64()?,
                5 => about.meta = Some(inner.u32()?),
                6 => about.release = text(value)?,
                7 => about.databases = true,
                8 => about.spaces.push(SpaceAbout {
                    id: inner.varint()?.try_into().ok()?,
                    name: text(inner.bytes()?)?,
                    prefix: inner.bytes()?.to_vec(),
                    first_shard: inner.varint()?.try_into().ok()?,
                    shards: inner.varint()?.try_into().ok()?,
                    eventual: inner.u8() == Some(1),
                }),
                9 => {
                    while !inner.is_empty() {
                        about.shards.push(inner.varint()?.try_into().ok()?);
                    }
                }
                10 => about.map = value.to_vec(),
                11 => about.byzantine.push(text(value)?),
                12 => about.shortfalls.push(text(value)?),
                13 => about.last_complete = inner.u64()?,
                14 => about.sync_began = inner.u64()?,
                _ => {}
            }
        }
        Some(about)
    }
}

impl LogAnswer {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Here { term, commit, size, moments, entries } => {
                out.push(0);
                put_varint(&mut out, *term);
                put_varint(&mut out, *commit);
                put_varint(&mut out, size.map_or(0, |size| size.saturating_add(1)));
                put_varint(&mut out, moments.len() as u64);
                for (marker, index) in moments {
                    put_varint(&mut out, *marker);
                    put_varint(&mut out, *index);
                }
                record::put_entries(&mut out, entries);
            }
            Self::Gone => out.push(GONE),
            Self::Later => out.push(LATER),
            Self::Other => out.push(OTHER),
        }
        out
    }

    /// Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(match reader.u8()? {
            OTHER => Self::Other,
            0 => {
                let (term, commit) = (reader.varint()?, reader.varint()?);
                let size = reader.varint()?.checked_sub(1);
                let moments =
                    (0..reader.varint()?).map(|_| Some((reader.varint()?, reader.varint()?)));
                let moments = moments.collect::<Option<_>>()?;
                Self::Here { term, commit, size, moments, entries: record::entries(&mut reader)? }
            }
            GONE => Self::Gone,
            LATER => Self::Later,
            _ => return None,
        })
    }
}

impl TableAnswer {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Piece { mark, next, pairs, is_busy } => {
                out.push(0);
                let Checkpoint { applied, term, keys } = *mark;
                [applied, term, keys].into_iter().for_each(|number| put_varint(&mut out, number));
                out.push((u8::from(next.is_some()) * MORE) | (u8::from(*is_busy) * BUSY));
                put_bytes(&mut out, next.as_deref().unwrap_or_default());
                record::put_pairs(&mut out, pairs);
            }
            Self::Gone => out.push(GONE),
            Self::Later => out.push(LATER),
        }
        out
    }

    /// Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(match reader.u8()? {
            0 => {
                let mark = record::mark(&mut reader)?;
                let (flags, next) = (reader.u8()?, reader.bytes()?.to_vec());
                let (next, is_busy) = ((flags & MORE != 0).then_some(next), flags & BUSY != 0);
                Self::Piece { mark, next, pairs: record::pairs(&mut reader)?, is_busy }
            }
            GONE => Self::Gone,
            LATER => Self::Later,
            _ => return None,
        })
    }
}

impl UnsharedAnswer {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, u64::from(self.copy));
        out.push(u8::from(self.has_more));
        self.batches.iter().for_each(|batch| put_bytes(&mut out, batch));
        out
    }

    /// Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (copy, has_more) = (reader.varint()?.try_into().ok()?, reader.u8()? != 0);
        Some(Self { copy, has_more, batches: record::batches(&mut reader)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_round_trip() {
        let entries = vec![Entry { index: 300, term: 2, payload: b"p".to_vec() }];
        let here = LogAnswer::Here {
            size: Some(0),
            term: 2,
            commit: 300,
            moments: vec![(1 << 41, 299), (1 << 42, 300)],
            entries,
        };
        for answer in [here, LogAnswer::Gone, LogAnswer::Later, LogAnswer::Other] {
            assert_eq!(LogAnswer::decode(&answer.encode()), Some(answer));
        }
        let piece = |next, is_busy| TableAnswer::Piece {
            mark: Checkpoint { applied: 300, term: 2, keys: 1 },
            next,
            pairs: vec![(b"k".to_vec(), Vec::new())],
            is_busy,
        };
        let (last, other) = (piece(None, true), piece(Some(b"l".to_vec()), false));
        for answer in [last, other, TableAnswer::Gone, TableAnswer::Later] {
            assert_eq!(TableAnswer::decode(&answer.encode()), Some(answer));
        }
        assert_eq!(LogAnswer::decode(b""), None);
    }
}
