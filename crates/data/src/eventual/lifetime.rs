//! The TTL of a key: a multi-value register of *claims*, and the rule that picks one.
//!
//! | source of a claim | it counts |
//! |---|---|
//! | `EXPIRE`, `PERSIST`; `SET` in a batch of format 2 | always |
//! | `SET` | only if no later `SET` is left, so a value and its TTL come from the same command |
//! | any other write, which *inherits* the TTL that it saw | only if no other source is left, as after a concurrent `DEL` |
//!
//! The longest of the claims that count is the key's TTL.
//!
//! An inheriting write does not replace the claim that it inherits from. A replica that has compacted
//! that claim uses the inherited time in its place, so both must be equal. They are once the writer has
//! also seen everything concurrent with the claim, which is what `compaction.rs` waits for.
//!
//! ```text
//! lifetime  count │ count × ( dot │ time u64 ) │ flags u8 (1 gone, 2 sources) │ [context] │ [source …]
//! source    0: explicit     1: inherited     2 │ timestamp u64: SET
//! ```

use super::batch::{Batch, Format, Operation};
use super::dot::{Dot, VersionVector};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use smallvec::SmallVec;

/// The expiry of a key without a TTL.
const NEVER: Millis = Millis::MAX;

const FLAG_GONE: u8 = 1;
const FLAG_SOURCES: u8 = 2;

/// The claims on one key that are not compacted yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Lifetime {
    claims: SmallVec<[Claim; 1]>,
    /// If the key does not exist: what had been applied when it went. A replica that has not seen this
    /// may still write to the key, and then the claims apply.
    pub(super) gone: Option<Box<VersionVector>>,
}

#[derive(Clone, Debug, PartialEq)]
struct Claim {
    dot: Dot,
    at: Millis,
    source: Source,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Explicit,
    Inherited,
    /// With the timestamp by which its value wins or loses.
    Set(u64),
}

impl Lifetime {
    /// Drops the claims that an operation replaces, and adds its own.
    pub(super) fn apply(&mut self, operation: &Operation<'_>, batch: &Batch<'_>) {
        self.apply_as(operation, batch, batch.dot, |dot| batch.saw(dot));
    }

    /// Like [`Lifetime::apply`], for an operation that has this dot and had seen those that `saw` accepts.
    pub(super) fn apply_as(
        &mut self,
        operation: &Operation<'_>,
        batch: &Batch<'_>,
        dot: Dot,
        saw: impl Fn(Dot) -> bool,
    ) {
        let own = Claim::of(operation, batch, dot);
        self.claims.retain(|claim| match (operation, claim.source) {
            _ if !saw(claim.dot) => true,
            (Operation::Expire { .. }, Source::Set(_)) => {
                // Its value stays, so it still overrules the claims of earlier SETs.
                claim.at = 0;
                true
            }
            (_, Source::Inherited) if own.is_some() => false,
            _ => !operation.ends_lifetime(),
        });
        if self.claims.is_empty() {
            self.gone = None;
        }
        self.claims.extend(own);
    }

    /// The key's expiry; none if there are no claims and the keyspace has it.
    pub(super) fn until(&self) -> Option<Option<Millis>> {
        let longest =
            |source| self.claims.iter().filter(|it| it.source == source).map(|it| it.at).max();
        let sets = self.claims.iter().filter_map(|claim| match claim.source {
            Source::Set(time) => Some((time, claim.dot, claim.at)),
            _ => None,
        });
        let last_set = sets.max().map(|(.., at)| at);
        let at = longest(Source::Explicit).max(last_set).or_else(|| longest(Source::Inherited))?;
        Some((at != NEVER).then_some(at))
    }

    /// Whether an `EXPIRE` or `PERSIST` of this batch still counts.
    pub(super) fn is_set_by(&self, dot: Dot) -> bool {
        self.claims.iter().any(|claim| claim.dot == dot && claim.source == Source::Explicit)
    }

    /// Whether the TTL, or the lack of one, that a `SET` of this batch has given the key still counts.
    pub(super) fn is_assigned_by(&self, dot: Dot) -> bool {
        self.claims.iter().any(|claim| claim.dot == dot && matches!(claim.source, Source::Set(_)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    pub(super) fn dots(&self) -> impl Iterator<Item = Dot> {
        self.claims.iter().map(|claim| claim.dot)
    }

    /// Drops all claims if all are in `stable`. Each replica has at most one of each source.
    pub(super) fn compact(&mut self, stable: &VersionVector) {
        let is_final = self.gone.as_ref().is_none_or(|gone| stable.covers(gone));
        if is_final && self.dots().all(|dot| stable.has(dot)) {
            *self = Self::default();
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.claims.len() as u64);
        for claim in &self.claims {
            claim.dot.encode(out);
            out.extend_from_slice(&claim.at.to_le_bytes());
        }
        let has_sources = self.claims.iter().any(|claim| claim.source != Source::Explicit);
        let gone = if self.gone.is_some() { FLAG_GONE } else { 0 };
        out.push(gone | if has_sources { FLAG_SOURCES } else { 0 });
        self.gone.iter().for_each(|gone| gone.encode(out));
        for claim in self.claims.iter().filter(|_| has_sources) {
            match claim.source {
                Source::Explicit => out.push(0),
                Source::Inherited => out.push(1),
                Source::Set(time) => out.extend([2].into_iter().chain(time.to_le_bytes())),
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut lifetime = Self::default();
        for _ in 0..reader.varint()? {
            let (dot, at) = (Dot::decode(reader)?, reader.u64()?);
            lifetime.claims.push(Claim { dot, at, source: Source::Explicit });
        }
        let flags = reader.u8()?;
        if flags & FLAG_GONE != 0 {
            lifetime.gone = Some(Box::new(VersionVector::decode(reader)?));
        }
        for claim in lifetime.claims.iter_mut().filter(|_| flags & FLAG_SOURCES != 0) {
            claim.source = match reader.u8()? {
                0 => Source::Explicit,
                1 => Source::Inherited,
                2 => Source::Set(reader.u64()?),
                _ => return None,
            };
        }
        Some(lifetime)
    }
}

impl Claim {
    fn of(operation: &Operation<'_>, batch: &Batch<'_>, dot: Dot) -> Option<Self> {
        let is_v3 = batch.format == Format::V3;
        let (source, at) = match *operation {
            Operation::Expire { at, .. } => (Source::Explicit, at),
            Operation::Set { sum: None, keeps_expiry: false, expiry, .. } => {
                (if is_v3 { Source::Set(batch.origin.time) } else { Source::Explicit }, expiry)
            }
            Operation::Open { emptied: true, .. } => return None,
            _ if !is_v3 => return None,
            // A new key without a TTL must outlive concurrent writes to its predecessor.
            _ if operation.creates_key() => (Source::Inherited, operation.inherited_expiry()),
            _ => (Source::Inherited, Some(operation.inherited_expiry()?)),
        };
        Some(Self { dot, at: at.unwrap_or(NEVER), source })
    }
}
