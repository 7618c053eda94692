//! What nodes answer to `QUORATE ARCHIVE`, as bytes in a bulk string.
//!
//! ```text
//! about    ( field varint │ bytes ) …          unknown fields are skipped
//! log      0 │ term │ commit │ size + 1 │ count × ( moment │ index ) │ entries   1 gone  2 later  3 other
//! table    0 │ applied │ term │ keys │ more u8 │ next key │ pairs     1 gone      2 later
//! unshared copy │ more u8 │ batch …
//! ```
//!
//! Numbers are varints; byte strings carry a varint length.

use crate::record::{self, Checkpoint, Entry};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis, ShardId, SpaceId, Term};

/// What is archived: a node that stands alone, or a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The id of the cluster, or of the node's data directory.
    pub cluster: u64,
    /// What people call it; empty for a node that stands alone.
    pub name: String,
    /// Keys the place hash.
    pub seed: u64,
    /// Of the cluster map; 0 for a node that stands alone.
    pub version: u64,
    /// The shard that has the cluster map; none for a node that stands alone.
    pub meta: Option<ShardId>,
    /// The release of the node that answered.
    pub release: String,
    /// A node that stands alone has used databases beside 0.
    pub databases: bool,
    /// The spaces of a node that stands alone, which are in no shard; empty for a cluster.
    pub spaces: Vec<SpaceAbout>,
    /// All shards in use, ascending.
    pub shards: Vec<ShardId>,
    /// The cluster map, as nodes encode it; empty for a node that stands alone. It has secrets.
    pub map: Vec<u8>,
}

/// A space of a node that stands alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceAbout {
    /// Its id.
    pub id: SpaceId,
    /// What people call it.
    pub name: String,
    /// Of its keys.
    pub prefix: Vec<u8>,
    /// Its first shard; the others follow.
    pub first_shard: ShardId,
    /// How many it has.
    pub shards: u32,
    /// It is an eventual space.
    pub eventual: bool,
}

/// How a shard's log goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogAnswer {
    /// The shard has a leader, which says this.
    Here {
        /// In which it leads.
        term: Term,
        /// How much is committed.
        commit: Index,
        /// About how many bytes the shard would take in memory, if that is known.
        size: Option<u64>,
        /// The last moments that it heard of while it led, ascending, and how far the log had come
        /// when it did.
        moments: Vec<(Millis, Index)>,
        /// Committed entries behind what was asked for, without gaps; not always all.
        entries: Vec<Entry>,
    },
    /// What was asked for is not in memory any more: the shard has to be copied anew.
    Gone,
    /// Ask again soon.
    Later,
    /// The log has not come so far, or by another way: an older data directory was put back, or a crash
    /// has taken back what was not on disk yet.
    Other,
}

/// How the copy of a shard's table goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableAnswer {
    /// A piece.
    Piece {
        /// What the whole copy contains.
        mark: Checkpoint,
        /// Where to go on; none if this was the last.
        next: Option<Vec<u8>>,
        /// Ascending.
        pairs: Vec<(Vec<u8>, Vec<u8>)>,
        /// Its worker has served clients since the piece before.
        is_busy: bool,
    },
    /// The copy was given up: begin anew.
    Gone,
    /// Ask again soon.
    Later,
}

/// What the copy of an eventual shard has that an archiver lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsharedAnswer {
    /// The number of that copy.
    pub copy: u16,
    /// These are not all.
    pub has_more: bool,
    /// In a causal order.
    pub batches: Vec<Vec<u8>>,
}

const GONE: u8 = 1;
const LATER: u8 = 2;
const OTHER: u8 = 3;

/// Flags of a piece.
const MORE: u8 = 1;
const BUSY: u8 = 2;

impl About {
    /// As bytes.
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
        out
    }

    /// `None` if it makes no sense.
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
                _ => {}
            }
        }
        Some(about)
    }
}

impl LogAnswer {
    /// As bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Here { term, commit, size, moments, entries } => {
                out.push(0);
                put_varint(&mut out, *term);
                put_varint(&mut out, *commit);
                put_varint(&mut out, size.map_or(0, |size| size.saturating_add(1)));
                put_varint(&mut out, moments.len() as u64);
                for (moment, index) in moments {
                    put_varint(&mut out, *moment);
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

    /// `None` if it makes no sense.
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
    /// As bytes.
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

    /// `None` if it makes no sense.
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
    /// As bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, u64::from(self.copy));
        out.push(u8::from(self.has_more));
        self.batches.iter().for_each(|batch| put_bytes(&mut out, batch));
        out
    }

    /// `None` if it makes no sense.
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
    fn answers_come_as_they_were_sent() {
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
