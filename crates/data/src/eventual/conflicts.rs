//! Values that were written and do not show, because another copy wrote to the same place without knowing
//! of them. Each copy notes what it sees lose, when it merges.
//!
//! ```text
//! record     count of all │ conflict …
//! conflict   key │ kind u8 │ field │ value │ loser: dot │ winner: dot
//! ```

use super::dot::Dot;
use crate::types::zset::score_of;
use crate::value::entry::Kind;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_resp::reply::format_double;
use std::collections::VecDeque;

/// Conflicts that a copy of a shard remembers.
/// At the bound: the oldest is forgotten.
const CONFLICTS_MAX: usize = 256;

/// Bytes that are remembered of the key, the field and the value of a conflict.
/// At the bound: the rest is cut off.
const CONFLICT_BYTES_MAX: usize = 1 << 10;

/// Among so many of the last conflicts the same one is looked for: a key that is written again and again
/// takes one place.
const RECENT: usize = 32;

/// A value that has lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Of which key.
    pub key: Vec<u8>,
    /// The type that it belongs to.
    pub kind: Kind,
    /// The field or member; empty for other values.
    pub field: Vec<u8>,
    /// The value, as clients would see it; empty where a whole collection or a removal has lost.
    pub value: Vec<u8>,
    /// Who wrote it, and when; time 0 where that is not known any more.
    pub loser: Dot,
    /// The same of what has replaced it.
    pub winner: Dot,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Conflicts {
    last: VecDeque<Conflict>,
    count: u64,
    /// The table has others.
    changed: bool,
}

impl Conflict {
    /// The value of a key, or of its element `sub`, has lost.
    pub(super) fn new(
        key: &[u8],
        kind: Kind,
        (sub, value): (&[u8], &[u8]),
        dots: [Dot; 2],
    ) -> Self {
        let cut = |bytes: &[u8]| bytes[..bytes.len().min(CONFLICT_BYTES_MAX)].to_vec();
        let (field, value) = match kind {
            Kind::Zset if !sub.is_empty() && value.is_empty() => (cut(&sub[1..]), Vec::new()),
            Kind::Zset if !sub.is_empty() => {
                (cut(&sub[1..]), format_double(score_of(value)).into())
            }
            // Positions say nothing to clients.
            Kind::List => (Vec::new(), cut(value)),
            _ => (cut(sub), cut(value)),
        };
        let [loser, winner] = dots;
        Self { key: cut(key), kind, field, value, loser, winner }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.key);
        out.push(self.kind as u8);
        put_bytes(out, &self.field);
        put_bytes(out, &self.value);
        self.loser.encode(out);
        self.winner.encode(out);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            key: reader.bytes()?.to_vec(),
            kind: Kind::from_tag(reader.u8()?)?,
            field: reader.bytes()?.to_vec(),
            value: reader.bytes()?.to_vec(),
            loser: Dot::decode(reader)?,
            winner: Dot::decode(reader)?,
        })
    }

    /// Whether one of the two copies has only written once more.
    fn goes_on(&self, earlier: &Self) -> bool {
        let is_same_write = self.loser == earlier.loser || self.winner == earlier.winner;
        is_same_write
            && self.loser.copy == earlier.loser.copy
            && (&self.key, &self.field) == (&earlier.key, &earlier.field)
    }
}

impl Conflicts {
    /// The last ones, the newest first.
    pub fn last(&self) -> impl Iterator<Item = &Conflict> {
        self.last.iter().rev()
    }

    /// How many there ever were.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn note(&mut self, conflict: Conflict) {
        self.changed = true;
        let mut recent = self.last.iter_mut().rev().take(RECENT);
        if let Some(earlier) = recent.find(|earlier| conflict.goes_on(earlier)) {
            *earlier = conflict;
            return;
        }
        if self.last.len() == CONFLICTS_MAX {
            self.last.pop_front();
        }
        self.last.push_back(conflict);
        self.count += 1;
    }

    /// What the table is to have, if it has something else or is about to be dropped.
    pub(super) fn record(&mut self, clear: bool) -> Option<Vec<u8>> {
        if !(std::mem::take(&mut self.changed) || clear && self.count > 0) {
            return None;
        }
        let mut out = Vec::new();
        put_varint(&mut out, self.count);
        self.last.iter().for_each(|conflict| conflict.encode(&mut out));
        Some(out)
    }

    pub(super) fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record);
        let mut conflicts = Self { count: reader.varint()?, ..Self::default() };
        while !reader.is_empty() {
            conflicts.last.push_back(Conflict::decode(&mut reader)?);
        }
        Some(conflicts)
    }
}
