//! The elements of one collection in memory: a sorted map of short byte strings that also
//! knows the rank of each element. It starts as one allocation (`sorted/small.rs`) and grows into a
//! tree (`sorted/tree.rs`).
//!
//! A changed element carries a dirty bit, its *mark*, until [`Sorted::take_changed`] takes it. All
//! dirty elements of a chunk share one mark, so before a change the caller must take any neighbours
//! with a different mark ([`Sorted::take_near`]).

mod chunk;
mod small;
mod tree;

pub use tree::warm;

use crate::cost;
use small::Small;
use smallvec::SmallVec;
use std::ops::Bound;
use tree::{At, START, Tree};

/// An element's name, ordered bytewise. Up to 32 bytes are inline, enough for the order element of
/// a 23-byte sorted set member.
pub type Sub = SmallVec<[u8; 32]>;

/// An element's value; up to 16 bytes are stored in place.
pub type Val = SmallVec<[u8; 16]>;

/// A rank is a sum over the groups of the tree, which costs one unit for this many elements.
const RANKS_PER_UNIT: usize = 2048;

/// A sorted map with ranks.
#[derive(Clone, Debug)]
pub struct Sorted(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Small(Small),
    Tree(Box<Tree>),
}

impl Default for Sorted {
    fn default() -> Self {
        Self(Repr::Small(Small::default()))
    }
}

impl FromIterator<(Sub, Val)> for Sorted {
    fn from_iter<T: IntoIterator<Item = (Sub, Val)>>(elements: T) -> Self {
        let mut map = Self::default();
        for (sub, val) in elements {
            map.put(&sub, &val, 0);
        }
        map
    }
}

impl PartialEq for Sorted {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Sorted {}

impl Sorted {
    /// The number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Small(small) => small.len(),
            Repr::Tree(tree) => tree.len(),
        }
    }

    /// About how many bytes of memory the elements take.
    #[inline]
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Repr::Small(small) => small.bytes(),
            Repr::Tree(tree) => tree.bytes(),
        }
    }

    /// The total length of names and values, which does not depend on how the map was built.
    #[inline]
    pub(crate) fn content_bytes(&self) -> usize {
        match &self.0 {
            Repr::Small(small) => small.iter().map(|(sub, val)| sub.len() + val.len()).sum(),
            Repr::Tree(tree) => tree.content_bytes(),
        }
    }

    /// Frees one chunk of a big map per item.
    pub(crate) fn into_garbage(self) -> impl Iterator<Item = ()> {
        let tree = match self.0 {
            Repr::Small(_) => None,
            Repr::Tree(tree) => Some(*tree),
        };
        tree.into_iter().flat_map(Tree::into_garbage)
    }

    /// The value of `sub`.
    #[inline]
    pub fn get(&self, sub: &[u8]) -> Option<&[u8]> {
        charge_lookup(sub.len());
        match &self.0 {
            Repr::Small(small) => small.iter().find(|it| it.0 == sub).map(|it| it.1),
            Repr::Tree(tree) => tree.get(sub),
        }
    }

    /// The smallest element.
    #[inline]
    pub fn first(&self) -> Option<(&[u8], &[u8])> {
        match &self.0 {
            Repr::Small(small) => small.iter().next(),
            Repr::Tree(tree) => tree.first(),
        }
    }

    /// The greatest element.
    #[inline]
    pub fn last(&self) -> Option<(&[u8], &[u8])> {
        match &self.0 {
            Repr::Small(small) => small.iter().last(),
            Repr::Tree(tree) => tree.last(),
        }
    }

    /// Sets the value of `sub` and returns the previous one. A nonzero `mark` makes it dirty.
    #[inline]
    pub fn put(&mut self, sub: &[u8], val: &[u8], mark: u8) -> Option<Val> {
        charge_lookup(sub.len() + val.len());
        self.put_uncharged(sub, val, mark).inspect(|old| charge_removal(old.len()))
    }

    #[inline]
    fn put_uncharged(&mut self, sub: &[u8], val: &[u8], mark: u8) -> Option<Val> {
        match &mut self.0 {
            Repr::Tree(tree) => tree.put(sub, val, mark),
            Repr::Small(small) if small.has_room(sub, val) => small.put(sub, val, mark),
            Repr::Small(small) => {
                let mut tree = Box::<Tree>::default();
                for (item, (sub, val)) in small.iter().enumerate() {
                    tree.put(sub, val, small.mark(item));
                }
                let old = tree.put(sub, val, mark);
                self.0 = Repr::Tree(tree);
                old
            }
        }
    }

    /// Adds `sub` with `val` unless it is there; true if it was not.
    #[inline]
    pub fn insert_new(&mut self, sub: &[u8], val: &[u8], mark: u8) -> bool {
        charge_lookup(sub.len() + val.len());
        match &mut self.0 {
            Repr::Small(small) => {
                small.find(sub).is_err() && self.put_uncharged(sub, val, mark).is_none()
            }
            Repr::Tree(tree) => tree.insert_new(sub, val, mark),
        }
    }

    /// Removes `sub`; returns its value.
    #[inline]
    pub fn remove(&mut self, sub: &[u8]) -> Option<Val> {
        charge_lookup(sub.len());
        let old = match &mut self.0 {
            Repr::Small(small) => small.remove(sub),
            Repr::Tree(tree) => tree.remove(sub),
        };
        if self.is_empty() {
            *self = Self::default();
        }
        old.inspect(|old| charge_removal(sub.len() + old.len()))
    }

    /// The number of elements smaller than `sub`, which need not exist.
    #[inline]
    pub fn rank(&self, sub: &[u8]) -> usize {
        charge_lookup(sub.len());
        cost::charge(self.len() / RANKS_PER_UNIT);
        match &self.0 {
            Repr::Small(small) => small.find(sub).unwrap_or_else(|item| item),
            Repr::Tree(tree) => tree.rank(sub),
        }
    }

    /// The element with exactly `rank` smaller ones.
    pub fn nth(&self, rank: usize) -> Option<(&[u8], &[u8])> {
        self.iter_from_rank(rank).next()
    }

    /// All elements in order; reversible.
    pub fn iter(&self) -> Iter<'_> {
        self.iter_from_rank(0)
    }

    /// The elements between two bounds; reversible. Takes ranks of both ends.
    pub fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Iter<'_> {
        self.iter_ranks(self.lower_rank(from), self.upper_rank(to))
    }

    /// The rank of the first element within a lower bound.
    pub fn lower_rank(&self, from: Bound<&[u8]>) -> usize {
        match from {
            Bound::Unbounded => 0,
            Bound::Included(sub) => self.rank(sub),
            Bound::Excluded(sub) => self.rank(sub) + usize::from(self.get(sub).is_some()),
        }
    }

    /// One past the rank of the last element within an upper bound.
    pub fn upper_rank(&self, to: Bound<&[u8]>) -> usize {
        match to {
            Bound::Unbounded => self.len(),
            Bound::Included(sub) => self.rank(sub) + usize::from(self.get(sub).is_some()),
            Bound::Excluded(sub) => self.rank(sub),
        }
    }

    /// The elements that start with `prefix`, in order; reversible.
    pub fn prefixed(&self, prefix: &[u8]) -> Iter<'_> {
        let end = prefix_end(prefix);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        self.range(Bound::Included(prefix), to)
    }

    /// True without elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The elements from the one with `rank` smaller ones to the last.
    pub fn iter_from_rank(&self, rank: usize) -> Iter<'_> {
        self.iter_ranks(rank, usize::MAX)
    }

    /// The elements with ranks from `from` up to, not including, `to`; reversible.
    pub fn iter_ranks(&self, from: usize, to: usize) -> Iter<'_> {
        cost::charge(cost::LOOKUP + self.len() / RANKS_PER_UNIT);
        let to = to.min(self.len());
        let from = from.min(to);
        let locate = |rank| self.tree().map_or(At::item(rank), |tree| tree.locate(rank));
        Iter { map: self, front: locate(from), back: locate(to), left: to - from }
    }

    /// Like [`Sorted::range`], in logarithmic time, but the iterator does not know its length.
    pub fn span(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Span<'_> {
        cost::charge(cost::LOOKUP);
        let seek = |sub, skip| match &self.0 {
            Repr::Small(small) => {
                At::item(small.find(sub).map_or_else(|item| item, |item| item + skip))
            }
            Repr::Tree(tree) => tree.at_or_after(sub, skip),
        };
        let front = match from {
            Bound::Unbounded => START,
            Bound::Included(sub) => seek(sub, 0),
            Bound::Excluded(sub) => seek(sub, 1),
        };
        let back = match to {
            Bound::Unbounded => self.tree().map_or(At::item(self.len()), Tree::end),
            Bound::Included(sub) => seek(sub, 1),
            Bound::Excluded(sub) => seek(sub, 0),
        };
        Span { map: self, front, back: back.max(front) }
    }

    /// Visits and unmarks about `limit` elements with this mark, in order, and subtracts them from
    /// `limit`. Returns true if none remain.
    #[inline]
    pub fn take_changed(
        &mut self,
        mark: u8,
        limit: &mut usize,
        visit: impl FnMut(&[u8], &[u8]),
    ) -> bool {
        match &mut self.0 {
            Repr::Small(small) => {
                *limit = limit.saturating_sub(small.take_changed(mark, visit));
                true
            }
            Repr::Tree(tree) => tree.take_changed(mark, limit, visit),
        }
    }

    /// Visits and unmarks the elements with this mark that a change of `sub` could touch.
    #[inline]
    pub fn take_near(&mut self, sub: &[u8], mark: u8, visit: impl FnMut(&[u8], &[u8])) {
        match &mut self.0 {
            Repr::Small(small) => _ = small.take_changed(mark, visit),
            Repr::Tree(tree) => tree.take_near(sub, mark, visit),
        }
    }

    /// Marks every element as changed, as if all had just been put.
    #[inline]
    pub fn change_all(&mut self, mark: u8) {
        if cost::is_counted() {
            cost::charge(
                cost::REWRITTEN_RECORD * self.len() + cost::REWRITTEN_BYTE * self.content_bytes(),
            );
        }
        match &mut self.0 {
            Repr::Small(small) => small.change_all(mark),
            Repr::Tree(tree) => tree.change_all(mark),
        }
    }

    /// Returns a copy of the elements with this mark.
    pub(crate) fn marked(&self, mark: u8) -> Self {
        let mut copy = Self::default();
        let mut add = |(sub, val)| drop(copy.put(sub, val, mark));
        match &self.0 {
            Repr::Small(small) => small
                .iter()
                .enumerate()
                .filter(|it| small.mark(it.0) & mark != 0)
                .for_each(|it| add(it.1)),
            Repr::Tree(tree) => tree.marked(mark).for_each(add),
        }
        copy
    }

    #[inline]
    fn tree(&self) -> Option<&Tree> {
        if let Repr::Tree(tree) = &self.0 { Some(tree) } else { None }
    }

    /// The element at `at`, which moves to the next one.
    #[inline]
    fn step(&self, at: &mut At) -> (&[u8], &[u8]) {
        charge_step(match &self.0 {
            Repr::Small(small) => {
                at.item += 1;
                small.get(at.item - 1)
            }
            Repr::Tree(tree) => tree.step(at),
        })
    }

    /// The element before `at`, which moves there.
    #[inline]
    fn step_back(&self, at: &mut At) -> (&[u8], &[u8]) {
        charge_step(match &self.0 {
            Repr::Small(small) => {
                at.item -= 1;
                small.get(at.item)
            }
            Repr::Tree(tree) => tree.step_back(at),
        })
    }
}

#[inline]
fn charge_lookup(bytes: usize) {
    cost::charge(cost::LOOKUP + cost::of_bytes(bytes));
}

/// The undo log holds what is removed, and a rollback inserts it again.
#[inline]
fn charge_removal(bytes: usize) {
    cost::charge(cost::HELD_BYTE * bytes);
}

#[inline]
fn charge_step<'a>(element: (&'a [u8], &'a [u8])) -> (&'a [u8], &'a [u8]) {
    cost::charge(cost::STEP + cost::of_bytes(element.0.len() + element.1.len()));
    element
}

/// The smallest byte string greater than all that start with `prefix`; `None` if there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let keep = prefix.iter().rposition(|&b| b != 0xff)? + 1;
    let mut end = prefix[..keep].to_vec();
    end[keep - 1] += 1;
    Some(end)
}

/// Elements in order, from either end.
#[derive(Clone)]
pub struct Iter<'a> {
    map: &'a Sorted,
    front: At,
    back: At,
    left: usize,
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        Some(self.map.step(&mut self.front))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        Some(self.map.step_back(&mut self.back))
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// Elements in order, from either end, without a count of them.
#[derive(Clone)]
pub struct Span<'a> {
    map: &'a Sorted,
    front: At,
    back: At,
}

impl<'a> Iterator for Span<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        (self.front != self.back).then(|| self.map.step(&mut self.front))
    }
}

impl DoubleEndedIterator for Span<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        (self.front != self.back).then(|| self.map.step_back(&mut self.back))
    }
}
