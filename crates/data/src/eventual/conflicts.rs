//! Values that lost a last-writer-wins conflict, and operations that could not be merged. Each replica
//! records those that it observes while merging.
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

/// Conflicts recorded per replica.
/// At the bound: the oldest is dropped.
const CONFLICTS_MAX: usize = 256;

/// Bytes recorded of a conflict's key, field and value.
/// At the bound: they are truncated.
const CONFLICT_BYTES_MAX: usize = 1 << 10;

/// Number of recent conflicts searched for a repeat, so that a hot key takes one entry.
const RECENT: usize = 32;

/// A value that lost to a concurrent write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The key.
    pub key: Vec<u8>,
    /// The type of the losing value.
    pub kind: Kind,
    /// The field or member; empty for other values.
    pub field: Vec<u8>,
    /// The value, as clients would see it; empty where a whole collection or a removal has lost.
    pub value: Vec<u8>,
    /// The losing write; time 0 if it is no longer known.
    pub loser: Dot,
    /// The winning write; time 0 if there is none, and `value` describes an operation.
    pub winner: Dot,
}

/// A replica's most recent conflicts.
#[derive(Debug, Default)]
pub struct Conflicts {
    last: VecDeque<Conflict>,
    count: u64,
    /// Changed since the last flush.
    changed: bool,
}

impl Conflict {
    /// Describes the losing value of a key or of its element `sub`.
    pub(super) fn new(
        key: &[u8],
        kind: Kind,
        (sub, value): (&[u8], &[u8]),
        dots: [Dot; 2],
    ) -> Self {
        let truncate = |bytes: &[u8]| bytes[..bytes.len().min(CONFLICT_BYTES_MAX)].to_vec();
        let (field, value) = match kind {
            Kind::Zset if !sub.is_empty() && value.is_empty() => (truncate(&sub[1..]), Vec::new()),
            Kind::Zset if !sub.is_empty() => {
                (truncate(&sub[1..]), format_double(score_of(value)).into())
            }
            // List positions are internal.
            Kind::List => (Vec::new(), truncate(value)),
            _ => (truncate(sub), truncate(value)),
        };
        let [loser, winner] = dots;
        Self { key: truncate(key), kind, field, value, loser, winner }
    }

    /// Describes an operation that has not had its effect.
    pub(super) fn unmerged(
        key: &[u8],
        kind: Kind,
        sub: &[u8],
        (operation, dot): (String, Dot),
    ) -> Self {
        let mut value = operation.into_bytes();
        value.truncate(CONFLICT_BYTES_MAX);
        Self { value, ..Self::new(key, kind, (sub, b""), [dot, Dot::STABLE]) }
    }

    /// Whether an operation could not be merged, rather than lost to another.
    pub fn is_unmerged(&self) -> bool {
        self.winner == Dot::STABLE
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

    /// Whether this repeats `earlier`, with one side having written again.
    fn repeats(&self, earlier: &Self) -> bool {
        let is_same_write = self.loser == earlier.loser
            || self.winner == earlier.winner
                && (!self.is_unmerged() || self.value == earlier.value);
        is_same_write
            && self.loser.replica == earlier.loser.replica
            && (&self.key, &self.field) == (&earlier.key, &earlier.field)
    }
}

impl Conflicts {
    /// Returns the recent conflicts, newest first.
    pub fn last(&self) -> impl Iterator<Item = &Conflict> {
        self.last.iter().rev()
    }

    /// Returns the total number of conflicts.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn note(&mut self, conflict: Conflict) {
        self.changed = true;
        let mut recent = self.last.iter_mut().rev().take(RECENT);
        if let Some(earlier) = recent.find(|earlier| conflict.repeats(earlier)) {
            *earlier = conflict;
            return;
        }
        if self.last.len() == CONFLICTS_MAX {
            self.last.pop_front();
        }
        self.last.push_back(conflict);
        self.count += 1;
    }

    /// Drops the conflicts of the matching keys.
    pub(super) fn remove(&mut self, matches: impl Fn(&[u8]) -> bool) {
        let before = self.last.len();
        self.last.retain(|conflict| !matches(&conflict.key));
        self.changed |= self.last.len() < before;
    }

    /// Returns the table record if it has changed or the table is being cleared.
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
