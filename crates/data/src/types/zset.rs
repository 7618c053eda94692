//! Sorted sets: each member is stored as two elements.
//!
//! ```text
//! 'm' │ member                            → score, f64 bits LE
//! 's' │ sortable score u64 BE │ member    → (empty), or one byte 1 if the score is -0
//! ```
//!
//! A collection of n members has 2n elements, the first n of them in order of the members and the
//! last n in order of score and then member: the rank of a member is the rank of its 's' element
//! minus n.

use crate::error::Error;
use crate::keyspace::coll_mut::CollMut;
use crate::settings::Settings;
use crate::value::Value;
use crate::value::entry::{Coll, Kind};
use crate::value::gap::Gap;
use crate::value::range::{End, Range};
use crate::value::select::Positions;
use crate::value::sorted::{Iter, Sorted, Sub, Val};

/// The encoding number of a sorted set that Redis would keep in a listpack.
pub(crate) const LISTPACK: u8 = 0;
/// The encoding number of a sorted set that Redis would keep in a skiplist.
pub(crate) const SKIPLIST: u8 = 1;

/// What the names of the elements that map members to scores start with.
pub(crate) const MEMBER: u8 = b'm';
const ORDER: u8 = b's';
/// The bytes of an 's' element before the member.
const ORDER_BYTES: usize = 9;
/// The value of the 's' element of a member with score -0.
const NEGATIVE_ZERO: &[u8] = &[1];

/// `score` as a number that sorts like it; -0 and 0 are the same. Every score that is a number has
/// a successor.
pub(crate) fn sortable(score: f64) -> u64 {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

/// The name of the element from `member` to its score.
#[inline]
pub(crate) fn member_sub(member: &[u8]) -> Sub {
    let mut sub = Sub::with_capacity(1 + member.len());
    sub.push(MEMBER);
    sub.extend_from_slice(member);
    sub
}

/// The name of the element that orders `member`.
#[inline]
pub(crate) fn order_sub(sortable: u64, member: &[u8]) -> Sub {
    let mut sub = Sub::with_capacity(ORDER_BYTES + member.len());
    sub.push(ORDER);
    sub.extend_from_slice(&sortable.to_be_bytes());
    sub.extend_from_slice(member);
    sub
}

/// The order elements of the sortable scores `from..to`.
#[inline]
pub(crate) fn score_range(from: u64, to: u64) -> Range {
    Range::between(order_sub(from, b""), End::Before(order_sub(to, b"")))
}

/// Whether this is the element that maps a member to its score.
#[inline]
pub(crate) fn is_member(sub: &[u8]) -> bool {
    sub.first() == Some(&MEMBER)
}

/// Whether this can be one of the two elements of a member.
pub(crate) fn is_element(sub: &[u8], val: &[u8]) -> bool {
    match sub.first() {
        Some(&MEMBER) => val.try_into().is_ok_and(|score| !f64::from_le_bytes(score).is_nan()),
        Some(&ORDER) => sub.len() >= ORDER_BYTES && (val.is_empty() || val == NEGATIVE_ZERO),
        _ => false,
    }
}

/// Whether there are as many 'm' as 's' elements.
pub(crate) fn is_balanced(elements: &Sorted) -> bool {
    2 * elements.rank(&[ORDER]) == elements.len()
}

fn order_val(score: f64) -> &'static [u8] {
    if score == 0.0 && score.is_sign_negative() { NEGATIVE_ZERO } else { b"" }
}

/// The score in the value of an 'm' element.
#[inline]
pub(crate) fn score_of(val: &[u8]) -> f64 {
    f64::from_le_bytes(val.try_into().expect("a member's element holds a score of eight bytes"))
}

/// The member and score of an 's' element.
#[inline]
fn ordered<'a>((sub, val): (&'a [u8], &[u8])) -> (&'a [u8], f64) {
    let sortable = &sub[1..ORDER_BYTES];
    let sortable = u64::from_be_bytes(sortable.try_into().expect("eight bytes were sliced"));
    let bits = if sortable >> 63 == 1 { sortable & !(1 << 63) } else { !sortable };
    let score = if val.is_empty() { f64::from_bits(bits) } else { -0.0 };
    (&sub[ORDER_BYTES..], score)
}

/// Returns the 's' element that belongs to an 'm' element.
pub(crate) fn order_element(member_sub: &[u8], val: &[u8]) -> (Sub, Val) {
    let score = score_of(val);
    (order_sub(sortable(score), &member_sub[1..]), Val::from_slice(order_val(score)))
}

/// Returns the 'm' element that belongs to an 's' element.
pub(crate) fn member_element(order_sub: &[u8], val: &[u8]) -> (Sub, Val) {
    let (member, score) = ordered((order_sub, val));
    (member_sub(member), Val::from_slice(&score.to_le_bytes()))
}

/// The members of a sorted set.
#[derive(Clone, Copy)]
pub(crate) struct Members<'a>(&'a Coll);

impl<'a> Members<'a> {
    /// Views `coll`, which must be a sorted set.
    #[inline]
    pub(crate) fn of(coll: &'a Coll) -> Self {
        debug_assert!(coll.kind() == Kind::Zset, "asked for the members of a {:?}", coll.kind());
        Self(coll)
    }

    #[inline]
    pub(crate) fn len(self) -> usize {
        self.0.len() / 2
    }

    /// The score of `member`.
    #[inline]
    pub(crate) fn score(self, member: &[u8]) -> Option<f64> {
        self.0.get(&member_sub(member)).map(score_of)
    }

    /// The rank of a member with this score, counted from the lowest or the highest one.
    pub(crate) fn rank(self, member: &[u8], score: f64, is_reversed: bool) -> Result<usize, Gap> {
        let sub = order_sub(sortable(score), member);
        match (self.0.rest.is_some(), is_reversed) {
            (false, false) => Ok(self.0.elements().rank(&sub) - self.len()),
            (false, true) => Ok(self.0.len() - 1 - self.0.elements().rank(&sub)),
            (true, false) => self.0.count(Range::between([ORDER][..].into(), End::Before(sub))),
            (true, true) => Ok(self.0.count(Range::last(&sub, usize::MAX))?.saturating_sub(1)),
        }
    }

    /// Returns the members with scores in `from..to`.
    pub(crate) fn scores(self, (from, to): (f64, f64)) -> Result<Ordered<'a>, Gap> {
        Ok(self.at(self.0.select(score_range(sortable(from), sortable(to)), 0)?))
    }

    /// Members and scores in order; reversible.
    pub(crate) fn iter(self) -> Ordered<'a> {
        self.at((self.len(), self.0.len()))
    }

    /// Returns the members at selected positions.
    #[inline]
    pub(crate) fn at(self, (from, to): Positions) -> Ordered<'a> {
        Ordered(self.0.elements().iter_ranks(from, to))
    }

    /// Members and scores in order of the members.
    pub(crate) fn by_name(self) -> impl Iterator<Item = (&'a [u8], f64)> {
        self.0.elements().iter_ranks(0, self.len()).map(|(sub, val)| (&sub[1..], score_of(val)))
    }
}

/// Members and their scores in order.
#[derive(Clone)]
pub(crate) struct Ordered<'a>(Iter<'a>);

impl<'a> Iterator for Ordered<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(ordered)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl DoubleEndedIterator for Ordered<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(ordered)
    }
}

impl ExactSizeIterator for Ordered<'_> {}

/// Adds `member`, which is not in `coll`, or changes its score from `old`.
pub(crate) fn put(
    coll: &mut CollMut<'_>,
    settings: &Settings,
    member_sub: &[u8],
    old: Option<f64>,
    score: f64,
) {
    let member = &member_sub[1..];
    match old {
        Some(old) => coll.remove_implied(&order_sub(sortable(old), member), order_val(old)),
        None if coll.encoding() == LISTPACK && !fits(settings, coll.len() / 2 + 1, member) => {
            coll.set_encoding(SKIPLIST);
        }
        None => {}
    }
    let score = stored(score, coll.encoding());
    coll.put(member_sub, &score.to_le_bytes());
    coll.put(&order_sub(sortable(score), member), order_val(score));
}

/// Removes `member`; false if it is not there.
pub(crate) fn remove(coll: &mut CollMut<'_>, member: &[u8]) -> bool {
    let Some(score) = coll.remove_named(&member_sub(member)) else { return false };
    let score = score_of(&score);
    coll.remove_implied(&order_sub(sortable(score), member), order_val(score));
    true
}

/// Gives a member the score in `val`, or removes it.
pub(crate) fn place(coll: &mut CollMut<'_>, member_sub: &[u8], val: Option<&[u8]>) {
    let member = &member_sub[1..];
    if let Some(old) = coll.replace_named(member_sub, val) {
        coll.remove(&order_sub(sortable(score_of(&old)), member));
    }
    if let Some(score) = val.map(score_of) {
        coll.replace_named(&order_sub(sortable(score), member), Some(order_val(score)));
    }
}

/// Removes the members at selected positions, unless that would log too much for one command.
pub(crate) fn remove_at(
    coll: &mut CollMut<'_>,
    settings: &Settings,
    (from, to): Positions,
) -> Result<(), Error> {
    let doomed = coll.elements().iter_ranks(from, to);
    // A member's 'm' element is no longer than its 's' element.
    settings.check_removed(coll, doomed.clone().flat_map(|(sub, _)| [sub, sub]))?;
    let doomed: Vec<Sub> = doomed.map(|(sub, _)| Sub::from_slice(sub)).collect();
    for sub in &doomed {
        let val = coll.remove(sub).unwrap_or_default();
        let (member, score) = ordered((sub, &val));
        coll.remove_implied(&member_sub(member), &score.to_le_bytes());
    }
    Ok(())
}

/// A sorted set as a value for [`crate::Db::put_value`], from pairs in any order. Members differ,
/// and scores are numbers.
pub(crate) fn value<M: AsRef<[u8]>>(settings: &Settings, pairs: &[(M, f64)]) -> Value {
    let mut elements: Vec<(Sub, Val)> = Vec::with_capacity(pairs.len() * 2);
    let compact = pairs.iter().all(|(member, _)| fits(settings, pairs.len(), member.as_ref()));
    let encoding = if compact { LISTPACK } else { SKIPLIST };
    for (member, score) in pairs {
        let (member, score) = (member.as_ref(), stored(*score, encoding));
        elements.push((member_sub(member), Val::from_slice(&score.to_le_bytes())));
        let order = order_sub(sortable(score), member);
        elements.push((order, Val::from_slice(order_val(score))));
    }
    elements.sort_unstable();
    let elements = elements.into_iter().collect();
    Value::Coll { kind: Kind::Zset, encoding, aux: Vec::new(), elements }
}

/// `score` as Redis keeps it: a listpack holds integers as such and knows no -0.
fn stored(score: f64, encoding: u8) -> f64 {
    if score == 0.0 && encoding == LISTPACK { 0.0 } else { score }
}

/// Whether `count` and the length of `member` are within Redis' listpack limits.
fn fits(settings: &Settings, count: usize, member: &[u8]) -> bool {
    count <= settings.zset_max_listpack_entries && member.len() <= settings.zset_max_listpack_value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_sort_and_come_back() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.5, -1e-310, 0.0, 5e-324, 1.0, f64::INFINITY];
        for pair in scores.windows(2) {
            assert!(sortable(pair[0]) < sortable(pair[1]), "{pair:?}");
        }
        assert_eq!(sortable(-0.0), sortable(0.0));
        assert!(sortable(f64::INFINITY) < u64::MAX && sortable(f64::NEG_INFINITY) > 0);
        for score in scores.into_iter().chain([-0.0]) {
            let sub = order_sub(sortable(score), b"member");
            let (member, got) = ordered((&sub, order_val(score)));
            assert_eq!((member, got.to_bits()), (b"member".as_slice(), score.to_bits()));
        }
    }
}
