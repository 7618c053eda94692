//! Trims that leave little of a collection on disk. They replace it with a copy of what stays, and so read
//! none of what they drop.

use crate::db::effect_size::element_bytes;
use crate::settings::Settings;
use crate::types::zset::member_element;
use crate::value::Value;
use crate::value::entry::{Coll, Kind};
use crate::value::gap::Gap;
use crate::value::select::Positions;
use crate::value::sorted::Sorted;
use crate::{Db, Error};

/// Fewer elements are removed one by one.
const DROPPED_MIN: usize = 500;

/// Copying an element costs about as much as removing this many.
const COPY_COST: usize = 4;

/// The elements that stay.
pub(super) struct Survivors([Positions; 2]);

impl Survivors {
    pub(super) fn are_few(coll: &Coll, (kept, dropped): (usize, usize)) -> bool {
        coll.rest.is_some() && dropped >= DROPPED_MIN.max(COPY_COST * kept)
    }

    /// Returns what `select` finds, if copying that is the cheaper way. Replicas of an eventual shard,
    /// which `is_merged`, must learn of each removal.
    #[inline]
    pub(super) fn of(
        coll: &Coll,
        (settings, is_merged): (&Settings, bool),
        counts: (usize, usize),
        select: impl FnOnce() -> Result<[Positions; 2], Gap>,
    ) -> Result<Option<Self>, Gap> {
        if is_merged || !Self::are_few(coll, counts) {
            return Ok(None);
        }
        let survivors = Self(select()?);
        let bytes: usize = survivors.iter(coll).map(|(sub, val)| element_bytes(sub, val)).sum();
        // A member of a sorted set is logged twice.
        Ok((2 * bytes <= settings.logged_bytes_max()).then_some(survivors))
    }

    /// Replaces `key` with them. The caller updates its `aux`.
    pub(super) fn keep_only(&self, db: &mut Db, key: &[u8]) -> Result<(), Error> {
        let entry = db.loaded(key).expect("the caller has selected from it");
        let (coll, expiry) = (entry.coll().expect("it has elements"), entry.expiry());
        let mut elements = Sorted::default();
        for (sub, val) in self.iter(coll) {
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

    fn iter<'a>(&self, coll: &'a Coll) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.0.into_iter().flat_map(|(from, to)| coll.elements.iter_ranks(from, to))
    }
}
