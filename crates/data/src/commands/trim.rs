//! Trims that read none of what they drop. They replace a collection with a copy of what stays: in the log if
//! that is little, and else in pages (`keyspace/paging.rs`), if the dropped part is too large to load.

use crate::db::effect_size::element_bytes;
use crate::keyspace::Keyspace;
use crate::keyspace::paging::{Dropped, Paging};
use crate::settings::Settings;
use crate::types::zset::member_element;
use crate::value::Value;
use crate::value::entry::{Coll, Kind};
use crate::value::gap::Gap;
use crate::value::range::{End, Range};
use crate::value::select::Positions;
use crate::value::sorted::Sorted;
use crate::{Db, Error};

/// Fewer elements are removed one by one.
const DROPPED_MIN: usize = 500;

/// Copying an element costs about as much as removing this many.
const COPY_COST: usize = 4;

/// What decides how a shard's collections are trimmed.
#[derive(Clone, Copy)]
pub(super) struct Trimming<'a> {
    pub(super) settings: &'a Settings,
    pub(super) paging: Paging<'a>,
    /// Replicas of an eventual shard must learn of each removal.
    is_merged: bool,
}

impl<'a> Trimming<'a> {
    #[inline]
    pub(super) fn new(keyspace: &Keyspace, settings: &'a Settings) -> Self {
        let is_merged = keyspace.recorder.replica().is_some();
        Self { settings, paging: keyspace.paging(settings), is_merged }
    }
}

/// The elements that stay.
pub(super) enum Survivors {
    Few([Positions; 2]),
    AllBut(Dropped),
}

impl Survivors {
    pub(super) fn are_few(coll: &Coll, (kept, dropped): (usize, usize)) -> bool {
        coll.rest.is_some() && dropped >= DROPPED_MIN.max(COPY_COST * kept)
    }

    /// Returns what `select` finds, if logging that is the cheaper way.
    #[inline]
    pub(super) fn few(
        coll: &Coll,
        trimming: Trimming<'_>,
        counts: (usize, usize),
        select: impl FnOnce() -> Result<[Positions; 2], Gap>,
    ) -> Result<Option<Self>, Gap> {
        // A member of a sorted set is logged twice.
        let fits = |bytes| bytes <= trimming.settings.logged_bytes_max() / 2;
        if trimming.is_merged || !Self::are_few(coll, counts) || !fits(coll.bytes_of(counts.0)) {
            return Ok(None);
        }
        let kept = select()?;
        let bytes = elements_at(coll, kept).map(|(sub, val)| element_bytes(sub, val)).sum();
        Ok(fits(bytes).then_some(Self::Few(kept)))
    }

    /// Returns all but the ranges that `select` finds, if their `elements` are too large to load.
    #[inline]
    pub(super) fn paged(
        coll: &Coll,
        trimming: Trimming<'_>,
        elements: usize,
        select: impl FnOnce() -> Result<Vec<Range>, Gap>,
    ) -> Result<Option<Self>, Gap> {
        if elements == 0 || !trimming.paging.covers(coll, elements) {
            return Ok(None);
        }
        coll.checked()?;
        Ok(Some(Self::AllBut(Dropped::new(select()?, elements))))
    }

    /// Replaces `key` with them. The caller updates its `aux`.
    pub(super) fn keep_only(&self, db: &mut Db, key: &[u8]) -> Result<(), Error> {
        let kept = match self {
            Self::Few(kept) => *kept,
            Self::AllBut(dropped) => {
                db.at(key).1.derive(key, key, dropped);
                return Ok(());
            }
        };
        let entry = db.loaded(key).expect("the caller has selected from it");
        let (coll, expiry) = (entry.coll().expect("it has elements"), entry.expiry());
        let mut elements = Sorted::default();
        for (sub, val) in elements_at(coll, kept) {
            elements.put(sub, val, 0);
            if coll.kind == Kind::Zset {
                let (member, score) = member_element(sub, val);
                elements.put(&member, &score, 0);
            }
        }
        let value = Value::Coll {
            kind: coll.kind,
            encoding: coll.encoding,
            aux: coll.aux().to_vec(),
            elements,
        };
        db.replace(key)?;
        db.put_value(key, value, expiry)
    }
}

fn elements_at(coll: &Coll, kept: [Positions; 2]) -> impl Iterator<Item = (&[u8], &[u8])> {
    kept.into_iter().flat_map(|(from, to)| coll.elements.iter_ranks(from, to))
}

/// Returns the names of the ranks `from..to` of a list or a sorted set.
pub(super) fn names_of(coll: &Coll, from: usize, to: usize) -> Result<Range, Gap> {
    let name = |rank| Ok::<_, Gap>(coll.iter_ranks(rank, rank + 1)?.next().unwrap_or_default().0);
    let start = if from == 0 { coll.kind.ranked_prefix().0 } else { name(from)? };
    let end = if to == coll.members()? { End::Open } else { End::before(name(to)?) };
    Ok(Range::between(start.into(), end))
}
