//! A run of adjacent elements, packed into one allocation for their bytes and one for their
//! offsets.
//!
//! ```text
//! slots   head u32 │ at u31 │ changed u1        in the order of the names
//! data    name length varint │ value length varint │ name │ value     in the order they came
//! ```
//!
//! All names of a chunk share a prefix. A slot's *head* is the next four bytes as a number. A
//! lookup compares the contiguous heads and usually reads only one element. Removed or replaced
//! bytes stay in `data` until they are worth compacting.

use super::{Sub, Val};
use crate::value::entry::CACHE_LINE_BYTES;
use quorate_base::codec::{Reader, put_varint};
use std::cmp::Ordering;
use std::hint::black_box;

/// The most elements of a chunk.
pub(super) const ITEMS_MAX: usize = 128;

/// The most bytes of a chunk with several elements, which bounds the cost of copying it.
const BYTES_MAX: usize = 16 << 10;

/// The longest common prefix that a search skips. Finding it must not cost the length of long names.
const SHARED_BYTES: usize = 256;

/// Set in a slot's place when the element has changed; how it is marked is the same in all of a chunk.
const CHANGED: u32 = 1 << 31;

#[derive(Clone, Copy, Debug)]
struct Slot {
    head: u32,
    at: u32,
}

impl Slot {
    fn place(self) -> usize {
        (self.at & !CHANGED) as usize
    }
}

/// Elements in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Chunk {
    /// Greater than all names of the chunk before, and not greater than those of this one (but in
    /// the very first chunk, where nothing depends on it). All names begin with its `shared` bytes.
    pub(super) low: Sub,
    shared: usize,
    slots: Vec<Slot>,
    data: Vec<u8>,
    /// Bytes of `data` that no slot refers to.
    waste: usize,
    /// The mark of the dirty elements; 0 if there are none.
    pub(super) changed: u8,
}

impl Chunk {
    /// An empty chunk for names from `low` on.
    pub(super) fn new(low: &[u8]) -> Self {
        Self { low: Sub::from_slice(low), ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn bytes(&self) -> usize {
        let low = if self.low.spilled() { self.low.capacity() } else { 0 };
        size_of::<Self>() + low + self.slots.capacity() * size_of::<Slot>() + self.data.capacity()
    }

    /// The name and value of element number `item`.
    #[inline]
    pub(super) fn get(&self, item: usize) -> (&[u8], &[u8]) {
        let (name_len, val_len, bytes) = lengths(&self.data[self.slots[item].place()..]);
        let (name, rest) = bytes.split_at(name_len);
        (name, &rest[..val_len])
    }

    #[inline]
    pub(super) fn name(&self, item: usize) -> &[u8] {
        self.get(item).0
    }

    /// `Ok` with the number of the element `sub`, or `Err` with the one it would get.
    #[inline]
    pub(super) fn find(&self, sub: &[u8]) -> Result<usize, usize> {
        let prefix = &self.low[..self.shared];
        if !sub.starts_with(prefix) {
            return Err(if sub < prefix { 0 } else { self.slots.len() });
        }
        search(head(sub, self.shared), sub, &self.slots, |slot| slot.head, |item| self.name(item))
    }

    /// Touches each cache line of the slots.
    #[inline]
    pub(super) fn warm_slots(&self) -> u32 {
        const SLOTS_PER_LINE: usize = CACHE_LINE_BYTES / size_of::<Slot>();
        self.slots.iter().step_by(SLOTS_PER_LINE).fold(0, |sum, slot| sum ^ slot.head)
    }

    /// Where the element begins that [`Chunk::find`] will probably look at.
    #[inline]
    pub(super) fn first_byte(&self, sub: &[u8]) -> Option<&u8> {
        let wanted = head(sub, self.shared.min(sub.len()));
        let at = count_below(wanted, &self.slots, |slot| slot.head);
        self.data.get(self.slots.get(at)?.place())
    }

    /// Whether an element of these lengths fits. Any element fits an empty chunk.
    pub(super) fn has_room(&self, name_len: usize, val_len: usize) -> bool {
        let used = self.data.len() - self.waste;
        self.slots.is_empty()
            || self.slots.len() < ITEMS_MAX && used + name_len + val_len <= BYTES_MAX
    }

    /// Inserts `sub` at its sorted position `item`.
    pub(super) fn insert(&mut self, item: usize, sub: &[u8], val: &[u8], mark: u8) {
        if self.slots.is_empty() {
            if sub < self.low.as_slice() {
                self.low = Sub::from_slice(sub);
            }
            self.shared = shared_len(&self.low, sub);
        } else if item == 0 || item == self.slots.len() {
            // A name between two others shares their common prefix.
            let shared = shared_len(&self.low[..self.shared], sub);
            if shared < self.shared {
                self.share(shared);
            }
        }
        let need = packed_len(sub.len(), val.len());
        if self.data.len() + need > self.data.capacity() {
            self.make_room(need);
        }
        let at = u32::try_from(self.data.len()).expect("an element has at most 1 GiB");
        assert!(at < CHANGED, "a chunk has {at} bytes");
        put_len(&mut self.data, sub.len());
        put_len(&mut self.data, val.len());
        self.data.extend_from_slice(sub);
        self.data.extend_from_slice(val);
        let at = if mark != 0 { at | CHANGED } else { at };
        self.slots.insert(item, Slot { head: head(sub, self.shared), at });
        self.changed |= mark;
    }

    /// Replaces the value of element number `item` if the new one is as long; returns the old one.
    #[inline]
    pub(super) fn overwrite(&mut self, item: usize, val: &[u8], mark: u8) -> Option<Val> {
        let slot = &mut self.slots[item];
        let place = slot.place();
        let (name_len, val_len, bytes) = lengths(&self.data[place..]);
        if val_len != val.len() {
            return None;
        }
        let from = self.data.len() - bytes.len() + name_len;
        let place = &mut self.data[from..from + val_len];
        let old = Val::from_slice(place);
        place.copy_from_slice(val);
        if mark != 0 {
            slot.at |= CHANGED;
            self.changed |= mark;
        }
        Some(old)
    }

    /// Removes element number `item`; returns its value.
    pub(super) fn remove(&mut self, item: usize) -> Val {
        let (name, val) = self.get(item);
        let (bytes, val) = (packed_len(name.len(), val.len()), Val::from_slice(val));
        self.slots.remove(item);
        self.waste += bytes;
        if self.waste > self.data.len() / 2 {
            self.pack(0);
        }
        val
    }

    /// Splits off the elements from `item` on, to insert `sub` between the halves. An empty half
    /// gets the capacity of the other, because sequential inserts will fill it.
    pub(super) fn split_off(&mut self, item: usize, sub: &[u8]) -> Self {
        if item == self.slots.len() {
            return self.neighbour(sub);
        }
        if item == 0 {
            // The shortest separator, so that a long neighbour is not copied.
            let first = self.name(0);
            let common = first.iter().zip(sub).take_while(|(a, b)| a == b).count();
            let low = Sub::from_slice(&first[..self.shared.max(common + 1)]);
            let left = Self { low: std::mem::replace(&mut self.low, low), ..self.neighbour(&[]) };
            return std::mem::replace(self, left);
        }
        let mut right = Self::new(self.name(item));
        right.changed = self.changed;
        right.slots = self.slots.split_off(item);
        right.data = packed(&self.data, &mut right.slots, 0);
        right.share_most();
        self.waste = 0;
        self.data = packed(&self.data, &mut self.slots, 0);
        self.share_most();
        right
    }

    fn neighbour(&self, low: &[u8]) -> Self {
        let data = Vec::with_capacity((self.data.len() - self.waste).min(BYTES_MAX));
        Self { slots: Vec::with_capacity(self.slots.len()), data, ..Self::new(low) }
    }

    /// True if element number `item` has changed.
    pub(super) fn has_changed(&self, item: usize) -> bool {
        self.slots[item].at & CHANGED != 0
    }

    /// Reads a byte of each element that has changed; returns how many these are.
    pub(super) fn warm_changed(&self) -> usize {
        let changed = self.slots.iter().filter(|slot| slot.at & CHANGED != 0);
        let (count, sum) =
            changed.fold((0, 0), |(count, sum), slot| (count + 1, sum ^ self.data[slot.place()]));
        black_box(sum);
        count
    }

    /// Visits and unmarks the elements with this mark.
    pub(super) fn take_changed(&mut self, mark: u8, visit: &mut impl FnMut(&[u8], &[u8])) {
        if self.changed & mark == 0 {
            return;
        }
        self.changed = 0;
        for item in 0..self.slots.len() {
            if self.slots[item].at & CHANGED != 0 {
                self.slots[item].at &= !CHANGED;
                let (name, val) = self.get(item);
                visit(name, val);
            }
        }
    }

    /// Gives every element exactly this mark.
    pub(super) fn change_all(&mut self, mark: u8) {
        self.changed = mark;
        self.slots.iter_mut().for_each(|slot| slot.at |= CHANGED);
    }

    /// Sets the common prefix to the first `shared` bytes of `low`, and recomputes the heads.
    fn share(&mut self, shared: usize) {
        self.shared = shared;
        for item in 0..self.slots.len() {
            self.slots[item].head = head(self.name(item), shared);
        }
    }

    /// Recomputes the longest common prefix.
    fn share_most(&mut self) {
        let ends = [self.name(0), self.name(self.len() - 1)];
        let [first, last] = ends.map(|name| shared_len(&self.low, name));
        self.share(first.min(last));
    }

    fn make_room(&mut self, need: usize) {
        if self.waste > self.data.len() / 4 {
            self.pack(need);
        } else {
            self.data.reserve_exact(need.max(self.data.len() / 4));
        }
    }

    /// Compacts `data`, leaving capacity for `need` bytes and some of the reclaimed waste.
    fn pack(&mut self, need: usize) {
        let spare = need + self.waste.min(self.data.len() / 4);
        self.data = packed(&self.data, &mut self.slots, spare);
        self.waste = 0;
    }
}

/// Copies the elements of `slots` in order into a buffer with spare capacity.
fn packed(data: &[u8], slots: &mut [Slot], spare: usize) -> Vec<u8> {
    let bytes_of = |slot: &Slot| {
        let from = &data[slot.place()..];
        let (name_len, val_len, bytes) = lengths(from);
        &from[..from.len() - bytes.len() + name_len + val_len]
    };
    let len: usize = slots.iter().map(|slot| bytes_of(slot).len()).sum();
    let mut out = Vec::with_capacity(len + spare);
    for slot in slots {
        let at = u32::try_from(out.len()).expect("it is no longer than before");
        out.extend_from_slice(bytes_of(slot));
        slot.at = slot.at & CHANGED | at;
    }
    out
}

/// Counts the ascending heads below `wanted`, first by cache line and then within one. Unlike in a
/// binary search, the CPU can fetch all lines in parallel.
#[inline]
fn count_below<T>(wanted: u32, slots: &[T], head: impl Fn(&T) -> u32) -> usize {
    let per_line = CACHE_LINE_BYTES / size_of::<T>();
    let is_below = |slot: &T| head(slot) < wanted;
    let lines = slots.chunks_exact(per_line).filter(|line| is_below(&line[per_line - 1])).count();
    let line = slots[lines * per_line..].iter().take(per_line);
    lines * per_line + line.filter(|slot| is_below(slot)).count()
}

/// Finds `sub`, whose head is `wanted`, among ascending names that begin alike: `Ok` with its
/// number, or `Err` with the one it would get.
#[inline]
pub(super) fn search<'a, T>(
    wanted: u32,
    sub: &[u8],
    slots: &[T],
    head: impl Fn(&T) -> u32,
    name: impl Fn(usize) -> &'a [u8],
) -> Result<usize, usize> {
    let mut from = count_below(wanted, slots, &head);
    let mut to = from + 1;
    if slots.get(from).is_none_or(|slot| head(slot) != wanted) {
        return Err(from);
    }
    match name(from).cmp(sub) {
        Ordering::Equal => return Ok(from),
        Ordering::Greater => return Err(from),
        Ordering::Less => from += 1,
    }
    to += slots[to..].partition_point(|slot| head(slot) == wanted);
    while from < to {
        let middle = from.midpoint(to);
        match name(middle).cmp(sub) {
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => to = middle,
            Ordering::Less => from = middle + 1,
        }
    }
    Err(from)
}

/// The four bytes of `name` after the first `shared`, as a number that sorts as they do.
#[inline]
pub(super) fn head(name: &[u8], shared: usize) -> u32 {
    let rest = &name[shared..];
    match rest.first_chunk() {
        Some(head) => u32::from_be_bytes(*head),
        None => {
            let mut head = [0; 4];
            head[..rest.len()].copy_from_slice(rest);
            u32::from_be_bytes(head)
        }
    }
}

/// How many bytes two names have in common at their beginning, up to [`SHARED_BYTES`].
pub(super) fn shared_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take(SHARED_BYTES).take_while(|(a, b)| a == b).count()
}

/// The lengths of an element's name and value, and the bytes from its name on.
#[inline]
fn lengths(bytes: &[u8]) -> (usize, usize, &[u8]) {
    if let [name_len @ 0..0x80, val_len @ 0..0x80, rest @ ..] = bytes {
        return (usize::from(*name_len), usize::from(*val_len), rest);
    }
    let mut reader = Reader::new(bytes);
    let mut len = || reader.varint().expect("an element begins with two lengths") as usize;
    let (name_len, val_len) = (len(), len());
    (name_len, val_len, reader.rest())
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    put_varint(out, len as u64);
}

/// How many bytes an element takes in `data`.
fn packed_len(name_len: usize, val_len: usize) -> usize {
    let varint_len = |len: usize| (usize::BITS - (len | 1).leading_zeros()).div_ceil(7) as usize;
    varint_len(name_len) + varint_len(val_len) + name_len + val_len
}
