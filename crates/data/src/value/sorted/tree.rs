//! The representation of all but the smallest collections.
//!
//! A three-level tree: groups of at most [`CHUNKS_MAX`] chunks of at most 128 elements (layout in
//! `value/sorted/chunk.rs`), none empty. A lookup searches each level in turn, comparing short name
//! fragments that are stored contiguously. Growth at either end fills chunks completely. Ranks are
//! sums of group and chunk lengths.

use super::chunk::{Chunk, head, search, shared_len};
use super::{Sorted, Sub, Val};
use crate::value::WARM_MAX;
use smallvec::SmallVec;
use std::hint::black_box;

/// The most chunks of one group.
const CHUNKS_MAX: usize = 128;

/// A tree is rebuilt once it takes this many times the memory that its content needs, plus [`SLACK_BYTES`].
const SPARSE_FACTOR: usize = 8;
const SLACK_BYTES: usize = 2 << 10;

/// About what an element takes besides its name and value.
const ELEMENT_BYTES: usize = 16;

#[derive(Clone, Debug)]
struct Group {
    /// Separator: greater than all names of the previous group, and at most the first name of this
    /// one. Unused in the first group.
    low: Sub,
    chunks: Vec<Chunk>,
    lows: Option<Box<Lows>>,
    /// The number of elements.
    len: usize,
    /// A superset of the elements' marks.
    changed: u8,
}

/// A compact search index over the `low`s of sibling groups or chunks.
#[derive(Clone, Debug, Default)]
struct Lows {
    /// The common prefix of all `low`s but the first.
    prefix: Sub,
    /// The first bytes of each `low` after the prefix.
    heads: Vec<u32>,
}

/// A sorted map with ranks.
#[derive(Debug, Default)]
pub(super) struct Tree {
    groups: Vec<Group>,
    lows: Option<Box<Lows>>,
    len: usize,
    /// The memory that the chunks take.
    bytes: usize,
    content_bytes: usize,
    /// The memory that the groups' separators take outside them.
    low_bytes: usize,
}

impl Clone for Tree {
    fn clone(&self) -> Self {
        // Cloned chunks have other capacities.
        let groups = self.groups.clone();
        let bytes = groups.iter().flat_map(|group| &group.chunks).map(Chunk::bytes).sum();
        Self {
            groups,
            lows: self.lows.clone(),
            len: self.len,
            bytes,
            content_bytes: self.content_bytes,
            low_bytes: self.low_bytes,
        }
    }
}

/// Where an element is, or where it would be inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct At {
    group: usize,
    chunk: usize,
    pub(super) item: usize,
}

impl At {
    /// A position in a small map.
    pub(super) fn item(item: usize) -> Self {
        Self { item, ..START }
    }
}

pub(super) const START: At = At { group: 0, chunk: 0, item: 0 };

impl Lows {
    /// Indexes `low(0)` to `low(count - 1)`. A single sibling needs no index.
    fn new<'a>(count: usize, low: impl Fn(usize) -> &'a [u8]) -> Option<Box<Self>> {
        let shared = Self::shared(count, &low)?;
        let prefix = Sub::from_slice(&low(1)[..shared]);
        let heads = (1..count).map(|at| head(low(at), shared)).collect();
        Some(Box::new(Self { prefix, heads }))
    }

    /// Returns the length of the common prefix of all `low`s but the first.
    fn shared<'a>(count: usize, low: &impl Fn(usize) -> &'a [u8]) -> Option<usize> {
        (count > 1).then(|| shared_len(low(1), low(count - 1)))
    }

    /// Returns the sibling that would contain `sub`.
    #[inline]
    fn find<'a>(&self, sub: &[u8], low: impl Fn(usize) -> &'a [u8]) -> usize {
        let prefix = self.prefix.as_slice();
        if !sub.starts_with(prefix) {
            return if sub < prefix { 0 } else { self.heads.len() };
        }
        let low = |at: usize| low(at + 1);
        match search(head(sub, prefix.len()), sub, &self.heads, |head| *head, low) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }
}

impl Group {
    fn new(chunks: Vec<Chunk>) -> Self {
        let len = chunks.iter().map(Chunk::len).sum();
        let changed = chunks.iter().fold(0, |marks, chunk| marks | chunk.changed);
        let low = chunks[0].low.clone();
        let lows = Lows::new(chunks.len(), |at| &chunks[at].low);
        Self { low, chunks, lows, len, changed }
    }

    /// The chunk that `sub` is in, if it is in this group.
    #[inline]
    fn find(&self, sub: &[u8]) -> usize {
        self.lows.as_ref().map_or(0, |lows| lows.find(sub, |at| &self.chunks[at].low))
    }

    /// Inserts `chunk` at `at`, which must not be 0.
    fn insert(&mut self, at: usize, chunk: Chunk) {
        self.chunks.insert(at, chunk);
        let low = |at: usize| self.chunks[at].low.as_slice();
        let shared = Lows::shared(self.chunks.len(), &low);
        match &mut self.lows {
            Some(lows) if shared == Some(lows.prefix.len()) => {
                lows.heads.insert(at - 1, head(low(at), lows.prefix.len()));
            }
            lows => *lows = Lows::new(self.chunks.len(), low),
        }
    }

    /// Removes a chunk.
    fn remove(&mut self, at: usize) -> Chunk {
        match &mut self.lows {
            Some(lows) if self.chunks.len() > 2 => _ = lows.heads.remove(at.saturating_sub(1)),
            lows => *lows = None,
        }
        if self.chunks.capacity() > SPARSE_FACTOR * self.chunks.len() {
            self.chunks.shrink_to_fit();
        }
        self.chunks.remove(at)
    }

    /// Takes the chunks from number `at` on into a group of their own.
    fn split_off(&mut self, at: usize) -> Self {
        let right = Self::new(self.chunks.split_off(at));
        self.len -= right.len;
        self.lows = Lows::new(self.chunks.len(), |at| &self.chunks[at].low);
        right
    }
}

impl Tree {
    pub(super) fn into_garbage(self) -> impl Iterator<Item = ()> {
        self.groups.into_iter().flat_map(|group| group.chunks).map(drop)
    }

    /// The number of elements.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// About how many bytes of memory the elements take.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.bytes + self.low_bytes + self.groups.len() * size_of::<Group>()
    }

    /// The total length of names and values, which does not depend on how the map was built.
    pub(super) fn content_bytes(&self) -> usize {
        self.content_bytes
    }

    /// The value of `sub`.
    pub(super) fn get(&self, sub: &[u8]) -> Option<&[u8]> {
        let at = self.find(sub).ok()?;
        Some(self.chunk(at).get(at.item).1)
    }

    /// The smallest element.
    pub(super) fn first(&self) -> Option<(&[u8], &[u8])> {
        Some(self.groups.first()?.chunks[0].get(0))
    }

    /// The greatest element.
    pub(super) fn last(&self) -> Option<(&[u8], &[u8])> {
        let chunk = self.groups.last()?.chunks.last()?;
        Some(chunk.get(chunk.len() - 1))
    }

    /// Sets the value of `sub` and returns the previous one. A nonzero `mark` makes it dirty.
    pub(super) fn put(&mut self, sub: &[u8], val: &[u8], mut mark: u8) -> Option<Val> {
        let at = match self.find(sub) {
            Ok(at) => at,
            Err(at) => {
                self.insert(at, sub, val, mark);
                return None;
            }
        };
        let group = &mut self.groups[at.group];
        group.changed |= mark;
        let chunk = &mut group.chunks[at.chunk];
        if let Some(old) = chunk.overwrite(at.item, val, mark) {
            return Some(old);
        }
        if chunk.has_changed(at.item) {
            mark |= chunk.changed;
        }
        let old = self.take(at);
        self.insert(at, sub, val, mark);
        self.rebuild_if_sparse();
        Some(old)
    }

    /// Adds `sub` with `val` unless it is there; true if it was not.
    pub(super) fn insert_new(&mut self, sub: &[u8], val: &[u8], mark: u8) -> bool {
        let Err(at) = self.find(sub) else { return false };
        self.insert(at, sub, val, mark);
        true
    }

    /// Removes `sub`; returns its value.
    pub(super) fn remove(&mut self, sub: &[u8]) -> Option<Val> {
        let at = self.find(sub).ok()?;
        let old = self.take(at);
        let group = &mut self.groups[at.group];
        if group.chunks[at.chunk].len() == 0 {
            self.bytes -= group.remove(at.chunk).bytes();
            if group.chunks.is_empty() {
                self.groups.remove(at.group);
                self.index();
            }
        }
        self.rebuild_if_sparse();
        Some(old)
    }

    /// Frees the separators and the capacity that removed elements have left.
    #[inline]
    fn rebuild_if_sparse(&mut self) {
        let is_sparse = self.bytes()
            > SPARSE_FACTOR * (self.content_bytes + ELEMENT_BYTES * self.len) + SLACK_BYTES;
        // Elements with different marks cannot share a chunk.
        if is_sparse && self.groups.iter().fold(0, |marks, it| marks | it.changed).count_ones() <= 1
        {
            self.rebuild();
        }
    }

    #[cold]
    fn rebuild(&mut self) {
        for chunk in std::mem::take(self).groups.into_iter().flat_map(|group| group.chunks) {
            for item in 0..chunk.len() {
                let (sub, val) = chunk.get(item);
                self.insert_new(sub, val, if chunk.has_changed(item) { chunk.changed } else { 0 });
            }
        }
    }

    /// The number of elements smaller than `sub`, which need not exist.
    pub(super) fn rank(&self, sub: &[u8]) -> usize {
        let (Ok(at) | Err(at)) = self.find(sub);
        let Some(group) = self.groups.get(at.group) else { return 0 };
        let before: usize = self.groups[..at.group].iter().map(|group| group.len).sum();
        before + group.chunks[..at.chunk].iter().map(Chunk::len).sum::<usize>() + at.item
    }

    /// The place of the first element not smaller than `sub`, `skip` places on if it is `sub`.
    pub(super) fn at_or_after(&self, sub: &[u8], skip: usize) -> At {
        let at = match self.find(sub) {
            Ok(at) => At { item: at.item + skip, ..at },
            Err(at) => at,
        };
        if at.group < self.groups.len() && at.item == self.chunk(at).len() {
            self.after_chunk(at)
        } else {
            at
        }
    }

    /// Visits and unmarks about `limit` elements with this mark, in order, and subtracts them from
    /// `limit`. Returns true if none remain.
    pub(super) fn take_changed(
        &mut self,
        mark: u8,
        limit: &mut usize,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> bool {
        for group in self.groups.iter_mut().filter(|group| group.changed & mark != 0) {
            let mut end = 0;
            for chunk in &group.chunks {
                if *limit == 0 {
                    break;
                }
                end += 1;
                if chunk.changed & mark != 0 {
                    *limit = limit.saturating_sub(chunk.warm_changed());
                }
            }
            let (chunks, rest) = group.chunks.split_at_mut(end);
            chunks.iter_mut().for_each(|chunk| chunk.take_changed(mark, &mut visit));
            if !rest.is_empty() {
                return false;
            }
            group.changed &= !mark;
        }
        true
    }

    /// Visits and unmarks the elements with this mark that a change of `sub` could touch.
    #[inline]
    pub(super) fn take_near(&mut self, sub: &[u8], mark: u8, mut visit: impl FnMut(&[u8], &[u8])) {
        if self.groups.iter().all(|group| group.changed & mark == 0) {
            return;
        }
        let (Ok(at) | Err(at)) = self.find(sub);
        self.groups[at.group].chunks[at.chunk].take_changed(mark, &mut visit);
    }

    /// Returns the elements with this mark.
    pub(super) fn marked(&self, mark: u8) -> impl Iterator<Item = (&[u8], &[u8])> {
        let chunks = self
            .groups
            .iter()
            .flat_map(|group| &group.chunks)
            .filter(move |it| it.changed & mark != 0);
        chunks.flat_map(|chunk| {
            (0..chunk.len()).filter(|item| chunk.has_changed(*item)).map(|item| chunk.get(item))
        })
    }

    /// Marks every element as changed, as if all had just been put.
    pub(super) fn change_all(&mut self, mark: u8) {
        for group in &mut self.groups {
            group.changed = mark;
            group.chunks.iter_mut().for_each(|chunk| chunk.change_all(mark));
        }
    }

    #[inline]
    fn chunk(&self, at: At) -> &Chunk {
        &self.groups[at.group].chunks[at.chunk]
    }

    fn insert(&mut self, mut at: At, sub: &[u8], val: &[u8], mark: u8) {
        if self.groups.is_empty() {
            let chunk = Chunk::new(sub);
            self.bytes += chunk.bytes();
            // Most collections never have a second group, and `push` alone would reserve four.
            self.groups.reserve_exact(1);
            self.groups.push(Group::new(vec![chunk]));
            self.index();
        }
        while !self.chunk(at).has_room(sub.len(), val.len()) {
            at = self.split(at, sub);
        }
        self.len += 1;
        self.content_bytes += sub.len() + val.len();
        let group = &mut self.groups[at.group];
        group.len += 1;
        group.changed |= mark;
        let chunk = &mut group.chunks[at.chunk];
        let before = chunk.bytes();
        chunk.insert(at.item, sub, val, mark);
        self.bytes = self.bytes + chunk.bytes() - before;
    }

    /// Removes an element and leaves its chunk, even if it is empty now.
    fn take(&mut self, at: At) -> Val {
        let group = &mut self.groups[at.group];
        let chunk = &mut group.chunks[at.chunk];
        let before = chunk.bytes();
        let (sub, val) = chunk.get(at.item);
        self.content_bytes -= sub.len() + val.len();
        let old = chunk.remove(at.item);
        self.bytes = self.bytes + chunk.bytes() - before;
        group.len -= 1;
        self.len -= 1;
        old
    }

    /// Splits the chunk at `at` and returns the new position for `sub`. At either end an empty
    /// chunk is split off, so that sequential inserts leave full chunks.
    fn split(&mut self, at: At, sub: &[u8]) -> At {
        let group = &mut self.groups[at.group];
        let chunk = &mut group.chunks[at.chunk];
        let (before, len) = (chunk.bytes(), chunk.len());
        let split_at = if at.item == 0 || at.item == len { at.item } else { len / 2 };
        let right = chunk.split_off(split_at, sub);
        self.bytes = self.bytes + chunk.bytes() + right.bytes() - before;
        group.insert(at.chunk + 1, right);
        let at = if at.item > split_at || split_at == len {
            At { chunk: at.chunk + 1, item: at.item - split_at, ..at }
        } else {
            at
        };
        if group.chunks.len() <= CHUNKS_MAX {
            return at;
        }
        let split_at = match at.chunk {
            0 => 1,
            CHUNKS_MAX => CHUNKS_MAX,
            _ => CHUNKS_MAX / 2,
        };
        let right = group.split_off(split_at);
        self.groups.insert(at.group + 1, right);
        self.index();
        if at.chunk < split_at {
            return at;
        }
        At { group: at.group + 1, chunk: at.chunk - split_at, ..at }
    }

    /// `Ok` with the place of `sub`, or `Err` with the place where it belongs.
    fn find(&self, sub: &[u8]) -> Result<At, At> {
        let (Some((first, _)), Some((last, _))) = (self.first(), self.last()) else {
            return Err(START);
        };
        // Lists and streams grow at their ends.
        if last < sub {
            let group = self.groups.len() - 1;
            let chunk = self.groups[group].chunks.len() - 1;
            return Err(At { group, chunk, item: self.groups[group].chunks[chunk].len() });
        }
        if first > sub {
            return Err(START);
        }
        let group = self.group_of(sub);
        let chunk = self.groups[group].find(sub);
        match self.groups[group].chunks[chunk].find(sub) {
            Ok(item) => Ok(At { group, chunk, item }),
            Err(item) => Err(At { group, chunk, item }),
        }
    }

    /// The group that `sub` belongs in; there is one.
    #[inline]
    fn group_of(&self, sub: &[u8]) -> usize {
        self.lows.as_ref().map_or(0, |lows| lows.find(sub, |at| &self.groups[at].low))
    }

    /// Rebuilds `lows` after groups were added or removed.
    fn index(&mut self) {
        self.low_bytes =
            self.groups.iter().filter(|it| it.low.spilled()).map(|it| it.low.len()).sum();
        self.lows = Lows::new(self.groups.len(), |at| &self.groups[at].low);
    }

    /// The place of the element with `rank` smaller ones, or the end.
    pub(super) fn locate(&self, rank: usize) -> At {
        if rank >= self.len {
            return self.end();
        }
        let mut at = At { item: rank, ..START };
        while self.groups[at.group].len <= at.item {
            at.item -= self.groups[at.group].len;
            at.group += 1;
        }
        while self.chunk(at).len() <= at.item {
            at.item -= self.chunk(at).len();
            at.chunk += 1;
        }
        at
    }

    pub(super) fn end(&self) -> At {
        At { group: self.groups.len(), ..START }
    }

    /// Where the chunk after that of `at` begins.
    fn after_chunk(&self, at: At) -> At {
        if at.chunk + 1 < self.groups[at.group].chunks.len() {
            At { chunk: at.chunk + 1, item: 0, ..at }
        } else {
            At { group: at.group + 1, ..START }
        }
    }

    /// The element at `at`, which moves to the next one.
    #[inline]
    pub(super) fn step(&self, at: &mut At) -> (&[u8], &[u8]) {
        let chunk = self.chunk(*at);
        let element = chunk.get(at.item);
        at.item += 1;
        if at.item == chunk.len() {
            *at = self.after_chunk(*at);
        }
        element
    }

    /// The element before `at`, which moves there.
    #[inline]
    pub(super) fn step_back(&self, at: &mut At) -> (&[u8], &[u8]) {
        if at.item == 0 {
            if at.chunk == 0 {
                at.group -= 1;
                at.chunk = self.groups[at.group].chunks.len();
            }
            at.chunk -= 1;
            at.item = self.chunk(*at).len();
        }
        at.item -= 1;
        self.chunk(*at).get(at.item)
    }
}

/// Prefetches the memory that these lookups will read, one level at a time, so that their cache
/// misses overlap. The loops must stay tight to keep many reads in flight.
pub fn warm(wanted: &[(&Sorted, Sub)]) {
    let chunks = wanted.iter().filter_map(|(map, name)| {
        let map = map.tree().filter(|tree| tree.len > 0)?;
        let group = &map.groups[map.group_of(name)];
        Some((&group.chunks[group.find(name)], name.as_slice()))
    });
    let chunks: SmallVec<[(&Chunk, &[u8]); WARM_MAX]> = chunks.collect();
    black_box(chunks.iter().fold(0, |sum, (chunk, _)| sum ^ chunk.len() ^ chunk.low.len()));
    black_box(chunks.iter().fold(0, |sum, (chunk, _)| sum ^ chunk.warm_slots()));
    let found = chunks.iter().filter_map(|(chunk, name)| chunk.first_byte(name));
    let found: SmallVec<[&u8; WARM_MAX]> = found.collect();
    black_box(found.iter().fold(0, |sum, byte| sum ^ **byte));
}

#[test]
fn removed_names_leave_no_memory_behind() {
    for len in [16_000, 900_000] {
        let mut tree = Tree::default();
        for first in 0..50 {
            tree.put(&[vec![first], vec![0; len]].concat(), b"", 1);
            tree.put(&[first, 1], b"", first % 2);
        }
        (0..50).for_each(|first| drop(tree.remove(&[vec![first], vec![0; len]].concat())));
        assert_eq!((tree.len(), tree.marked(1).count()), (50, 25));
        assert!(tree.bytes() < 10_000, "{}", tree.bytes());
    }
}
#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::sorted::chunk::ITEMS_MAX;
    use crate::value::sorted::prefix_end;
    use proptest::prelude::*;
    use quorate_base::Prng;
    use std::collections::BTreeMap;
    use std::ops::Bound;

    fn pairs(map: &Sorted) -> Vec<(Vec<u8>, Vec<u8>)> {
        map.iter().map(|(s, v)| (s.to_vec(), v.to_vec())).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn behaves_as_an_ordered_map_with_ranks(
            steps in prop::collection::vec((0u8..4, 0u32..400), 0..1200),
        ) {
            let mut map = Sorted::default();
            let mut model = BTreeMap::new();
            for (what, n) in steps {
                let key = n.to_be_bytes();
                if what == 0 {
                    let old = map.remove(&key).map(|v| v.to_vec());
                    prop_assert_eq!(old, model.remove(key.as_slice()));
                } else if what == 3 {
                    let absent = !model.contains_key(key.as_slice());
                    prop_assert_eq!(map.insert_new(&key, b"new", 0), absent);
                    model.entry(key.to_vec()).or_insert_with(|| b"new".to_vec());
                } else {
                    let val = vec![what; n as usize % 40];
                    let old = map.put(&key, &val, 0).map(|v| v.to_vec());
                    prop_assert_eq!(old, model.insert(key.to_vec(), val));
                }
            }
            prop_assert_eq!(map.len(), model.len());
            prop_assert_eq!(pairs(&map), model.clone().into_iter().collect::<Vec<_>>());
            let backwards: Vec<_> = map.iter().rev().map(|(s, _)| s.to_vec()).collect();
            prop_assert_eq!(backwards, model.keys().rev().cloned().collect::<Vec<_>>());
            for (rank, (key, val)) in model.iter().enumerate() {
                prop_assert_eq!(map.rank(key), rank);
                prop_assert_eq!(map.nth(rank), Some((key.as_slice(), val.as_slice())));
            }
            for bound in [0u32, 7, 200, 399, 1000] {
                let key = bound.to_be_bytes();
                let got: Vec<_> = map.range(Bound::Excluded(&key), Bound::Unbounded)
                    .map(|(s, _)| s.to_vec()).collect();
                let want: Vec<_> = model
                    .range::<[u8], _>((Bound::Excluded(key.as_slice()), Bound::Unbounded))
                    .map(|(k, _)| k.clone()).collect();
                prop_assert_eq!(got, want);
                for end in [7u32, 399, 500] {
                    for (from, to) in [
                        (Bound::Included(key.as_slice()), Bound::Included(&end.to_be_bytes()[..])),
                        (Bound::Excluded(key.as_slice()), Bound::Excluded(&end.to_be_bytes()[..])),
                        (Bound::Unbounded, Bound::Excluded(&end.to_be_bytes()[..])),
                    ] {
                        prop_assert!(map.span(from, to).eq(map.range(from, to)));
                        prop_assert!(map.span(from, to).rev().eq(map.range(from, to).rev()));
                    }
                }
            }
        }
    }

    /// Names that share much, little or nothing, are prefixes of each other, or fill a chunk.
    fn name(n: u16) -> Vec<u8> {
        let stem: &[u8] = [&b""[..], b"m", b"melement:0000", b"s\0\0\0\0", b"\xff"][n as usize % 5];
        let rest = n / 5 % 300;
        let end = [rest.to_be_bytes().to_vec(), vec![0; rest as usize % 7], vec![b'x'; 9000]];
        [stem, &end[if rest == 77 { 2 } else { rest as usize % 2 }]].concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn names_and_values_of_any_length_find_their_places(
            steps in prop::collection::vec((0u8..12, any::<u16>(), any::<u16>()), 0..3000),
        ) {
            let (mut map, mut model) = (Sorted::default(), BTreeMap::new());
            let mut changed = BTreeMap::new();
            for (what, n, len) in steps {
                let key = name(n);
                match what {
                    0..3 => {
                        let old = map.remove(&key).map(|v| v.to_vec());
                        prop_assert_eq!(old, model.remove(&key));
                        changed.remove(&key);
                    }
                    3 if len < 3000 => {
                        let mut got = BTreeMap::new();
                        let mut last = None;
                        for _ in 0..=changed.len() {
                            // As many as are wanted, and what is left of the last chunk.
                            let mut limit = usize::from(len % 7) + 1;
                            let is_all = map.take_changed(1, &mut limit, |sub, val| {
                                assert!(last.as_deref() < Some(sub), "in order");
                                last = Some(sub.to_vec());
                                got.insert(sub.to_vec(), val.to_vec());
                            });
                            prop_assert!(is_all || limit == 0);
                        }
                        prop_assert_eq!(got, std::mem::take(&mut changed));
                    }
                    _ => {
                        let len = if len < 200 { 200 * usize::from(len) } else { len as usize % 4 };
                        let val = vec![what; len];
                        let old = map.put(&key, &val, u8::from(what % 2 == 0)).map(|v| v.to_vec());
                        prop_assert_eq!(old, model.insert(key.clone(), val.clone()));
                        if what % 2 == 0 || changed.contains_key(&key) {
                            changed.insert(key, val);
                        }
                    }
                }
            }
            prop_assert_eq!(pairs(&map), model.clone().into_iter().collect::<Vec<_>>());
            for (rank, (key, val)) in model.iter().enumerate() {
                prop_assert_eq!(map.rank(key), rank);
                prop_assert_eq!(map.get(key), Some(val.as_slice()));
            }
            // Whatever is asked for, and also if there is nothing.
            let empty = Sorted::default();
            for n in 0..1500 {
                warm(&[(&map, name(n).into()), (&empty, Sub::new()), (&map, Sub::new())]);
            }
            if let Some(tree) = map.tree() {
                let chunks = tree.groups.iter().flat_map(|group| &group.chunks);
                prop_assert_eq!(tree.bytes, chunks.map(Chunk::bytes).sum::<usize>());
            }
        }
    }

    #[test]
    fn a_clone_counts_its_own_memory() {
        for name in [&[b'n'; 1][..], &[b'n'; 70], &[b'n'; 300]] {
            let mut original = Sorted::default();
            original.put(name, b"v", 0);
            let mut clone = original.clone();
            clone.remove(name);
            assert_eq!((clone.bytes(), original.len()), (0, 1));
        }
    }

    #[test]
    fn both_ends_grow_into_full_chunks() {
        let mut map = Sorted::default();
        for n in 0..10_000u32 {
            map.put(&(20_000 + n).to_be_bytes(), b"v", 1);
            map.put(&(20_000 - 1 - n).to_be_bytes(), b"v", 1);
        }
        let chunks: usize = map.tree().unwrap().groups.iter().map(|group| group.chunks.len()).sum();
        assert!(chunks <= 20_000 / ITEMS_MAX + 2, "{chunks} chunks");
        let mut dirty = 0;
        assert!(map.take_changed(1, &mut { usize::MAX }, |_, _| dirty += 1));
        assert_eq!(dirty, 20_000);
        map.take_changed(1, &mut { usize::MAX }, |_, _| panic!("nothing changed since"));
    }

    #[test]
    fn ranks_are_right_in_large_maps() {
        let (mut map, mut model, mut prng) = (Sorted::default(), Vec::<u32>::new(), Prng::new(9));
        // Grows to many chunks and shrinks to few again.
        for step in 0..40_000u32 {
            let n = match step {
                0..10_000 => step * 2,
                _ => prng.below(20_000) as u32,
            };
            let found = model.binary_search(&n);
            if step < 20_000 {
                map.put(&n.to_be_bytes(), b"", 0);
                if let Err(at) = found {
                    model.insert(at, n);
                }
            } else if let Some(&n) = model.get(found.unwrap_or_else(|at| at)) {
                map.remove(&n.to_be_bytes());
                model.retain(|&m| m != n);
            }
            if !step.is_multiple_of(7) {
                continue;
            }
            let rank = prng.below(model.len() as u64 + 1) as usize;
            let Some(n) = model.get(rank) else { continue };
            assert_eq!(map.rank(&n.to_be_bytes()), rank, "step {step}");
            assert_eq!(map.nth(rank).map(|(sub, _)| sub), Some(n.to_be_bytes().as_slice()));
        }
        assert!(map.len() == model.len() && model.len() < 1000, "{} are left", model.len());
    }

    #[test]
    fn prefix_end_skips_trailing_ff() {
        assert_eq!(prefix_end(b"a\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\xff\xff"), None);
    }
}
