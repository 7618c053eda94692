//! Compares a large collection between replicas, one window of its elements at a time (`digest.rs` compares
//! the keys). Only that window is loaded, by background reads.
//!
//! ```text
//! digest   context │ key │ first element │ hash u64
//! ```

use super::IS_EVENTUAL;
use super::digest::{Comparison, DIGEST_ELEMENTS_MAX, Digests, hash_of_head};
use super::dot::VersionVector;
use crate::keyspace::Keyspace;
use crate::keyspace::fetching::Wait;
use crate::place::place_hash;
use crate::table::TableError;
use crate::value::entry::{Coll, Entry};
use crate::value::gap::BRIEF_ELEMENTS;
use crate::value::gap::{Depth, Gap};
use crate::value::range::{Range, successor};
use quorate_base::codec::{Reader, put_bytes};
use quorate_base::hash::hash64;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// The bytes of the elements in one window.
/// At the bound: the next window begins.
const WINDOW_BYTES_MAX: usize = 1 << 20;

/// The hash of one window of a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElementDigest {
    /// The sender's version vector.
    context: VersionVector,
    key: Vec<u8>,
    from: Vec<u8>,
    hash: u64,
}

/// The result of hashing a window.
#[derive(Debug)]
pub enum Window {
    /// Its elements are being read.
    Loading,
    /// The key is no collection.
    Gone,
    /// Its increments have yet to be sorted.
    Unordered,
    /// Its digest, and where the next window begins, if one follows.
    Hashed(ElementDigest, Option<Vec<u8>>),
}

impl ElementDigest {
    /// Appends the encoded digest.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.context.encode(out);
        put_bytes(out, &self.key);
        put_bytes(out, &self.from);
        out.extend_from_slice(&self.hash.to_le_bytes());
    }

    /// Reads what [`ElementDigest::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let context = VersionVector::decode(reader)?;
        let (key, from) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
        Some(Self { context, key, from, hash: reader.u64()? })
    }
}

impl Keyspace {
    /// Returns the collections that the digests, which were just made, do not cover in full.
    pub fn large_collections(&self, digests: &Digests) -> Vec<Vec<u8>> {
        let colls = digests.places().filter_map(|place| self.index.first_at(place)?.coll());
        let is_large = |it: &&Coll| it.known_len().is_none_or(|len| len > DIGEST_ELEMENTS_MAX);
        colls.filter(is_large).map(|coll| coll.key.to_vec()).collect()
    }

    /// Hashes the window that begins at the element `from`. The current batch must be empty.
    pub fn hash_window(&mut self, key: &[u8], from: &[u8]) -> Result<Window, TableError> {
        let place = place_hash(self.index.seed(), key);
        while let Some(gap) = self.window_gap(place, key, from) {
            if self.request_in_background(place, key, gap.clone()) != Wait::No {
                return Ok(Window::Loading);
            } else if !self.fill(place, key, gap, &mut { BRIEF_ELEMENTS })? {
                break;
            }
        }
        self.fetching.unpin(place, key);
        let eventual = self.eventual().expect(IS_EVENTUAL);
        let Some(entry @ Entry::Coll(coll)) = self.index.get(place, key) else {
            return Ok(Window::Gone);
        };
        if eventual.histories.is_unordered(place, key) {
            return Ok(Window::Unordered);
        }
        let (mut hash, mut bytes, mut next) = (hash_of_head(entry), 0, None);
        for (count, (sub, val)) in (1..).zip(coll.elements().range(Included(from), Unbounded)) {
            (hash, bytes) = (hash64(hash64(hash, sub), val), bytes + sub.len() + val.len());
            if count == BRIEF_ELEMENTS || bytes >= WINDOW_BYTES_MAX {
                next = Some(successor(sub).to_vec());
                break;
            }
        }
        let context = eventual.seen.clone();
        Ok(Window::Hashed(
            ElementDigest { context, key: key.into(), from: from.into(), hash },
            next,
        ))
    }

    /// Compares a window with another replica's. The current batch must be empty.
    pub fn compare_window(&mut self, other: &ElementDigest) -> Result<Comparison, TableError> {
        if !self.eventual().expect(IS_EVENTUAL).seen.covers(&other.context) {
            return Ok(Comparison::Later);
        }
        let place = place_hash(self.index.seed(), &other.key);
        if self.changed_since(&other.context)?.is_none_or(|changed| changed.contains(&place)) {
            return Ok(Comparison::Missed);
        }
        Ok(match self.hash_window(&other.key, &other.from)? {
            Window::Loading => Comparison::Later,
            Window::Unordered => Comparison::Missed,
            Window::Hashed(own, _) if own.hash == other.hash => Comparison::Same,
            Window::Hashed(..) | Window::Gone => Comparison::Different,
        })
    }

    fn window_gap(&self, place: u64, key: &[u8], from: &[u8]) -> Option<Gap> {
        let Some(coll) = self.index.get(place, key).and_then(Entry::coll) else {
            return self.gap(place, key, Depth::Head);
        };
        let (rest, _) = coll.lacks(&Range::first(from, BRIEF_ELEMENTS))?;
        let loaded = coll.elements().range(Included(from), Excluded(&rest.from));
        let bytes: usize = loaded.map(|(sub, val)| sub.len() + val.len()).sum();
        (bytes < WINDOW_BYTES_MAX).then_some(Gap::Range(rest, BRIEF_ELEMENTS))
    }
}
