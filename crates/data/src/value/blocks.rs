//! A long string of which only some blocks are in memory. Its entry has the flag `HEAD`, and this in
//! place of the value:
//!
//! ```text
//! length u32 │ reads u32 │ the stored record has an expiry u8 │ slot …, by number
//! slot: number u32 │ dirty u8 │ BLOCK_BYTES, with zeros after the string's end
//! ```
//!
//! Other blocks are as in the table, or zeros beyond the stored length.

use super::entry::{Entry, HEAD};
use super::gap::{Depth, Gap};
use std::borrow::Cow;
use std::ops::Range;

pub(crate) const BLOCK_BYTES: usize = if cfg!(test) { 8 } else { 1 << 10 };

/// The separate runs of loaded blocks in a string, all of which move when a block is added.
/// At the bound: the whole string is loaded.
const BLOCKS_MAX: usize = if cfg!(test) { 16 } else { 4_096 };

/// What the read of a block costs: a chunk of the table.
const READ_BYTES: usize = if cfg!(test) { 32 } else { 16 << 10 };

const READS: usize = 4;
const STORED_EXPIRY: usize = 8;
const SLOTS: usize = 9;
const DIRTY: usize = 4;
const DATA: usize = 5;

type Slot = [u8; DATA + BLOCK_BYTES];

/// The loaded blocks of a string.
#[derive(Clone, Copy)]
pub(crate) struct Blocks<'a>(&'a [u8]);

/// Like [`Blocks`], in the bytes of an entry from `start` on.
pub(crate) struct BlocksMut<'a> {
    pub(super) bytes: &'a mut Vec<u8>,
    pub(super) start: usize,
}

fn number_at(bytes: &[u8]) -> usize {
    u32::from_le_bytes(*bytes.first_chunk().expect("a number has four bytes")) as usize
}

fn set_number(bytes: &mut [u8], number: usize) {
    bytes[..4].copy_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
}

pub(crate) fn numbers(bytes: &Range<usize>) -> Range<usize> {
    if bytes.is_empty() { 0..0 } else { bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES) }
}

/// Copies the overlap of two parts of a string, each of which comes with its offset.
pub(crate) fn copy_overlap((offset, source): (usize, &[u8]), (at, target): (usize, &mut [u8])) {
    let (from, to) = (offset.max(at), (offset + source.len()).min(at + target.len()));
    if from < to {
        target[from - at..to - at].copy_from_slice(&source[from - offset..to - offset]);
    }
}

impl Entry {
    /// Returns a stored string's entry without its value, which has `len` bytes.
    pub(crate) fn head(&self, len: usize) -> Self {
        let mut value = [0; SLOTS];
        set_number(&mut value, len);
        value[STORED_EXPIRY] = self.expiry().is_some().into();
        let mut head =
            Self::string(self.key(), &value, self.version(), self.expiry(), self.is_raw(), 0);
        head.set_flags(head.flags() | HEAD);
        head
    }

    pub(crate) fn blocks(&self) -> Option<Blocks<'_>> {
        (self.flags() & HEAD != 0).then(|| Blocks(self.after_key()))
    }

    #[inline]
    pub(crate) fn string_len(&self) -> Option<usize> {
        self.value().map(<[u8]>::len).or_else(|| self.blocks().map(Blocks::len))
    }

    /// Returns those of `bytes` that a string has. They must be loaded.
    #[inline]
    pub(crate) fn substring(&self, bytes: Range<usize>) -> Option<Cow<'_, [u8]>> {
        let end = bytes.end.min(self.string_len()?);
        let bytes = bytes.start.min(end)..end;
        let Some(blocks) = self.blocks() else { return Some(self.value()?[bytes].into()) };
        let mut out = vec![0; bytes.len()];
        for number in numbers(&bytes) {
            let slot = &blocks.slots()[blocks.find(number).expect("the caller loaded the block")];
            copy_overlap((number * BLOCK_BYTES, &slot[DATA..]), (bytes.start, &mut out));
        }
        Some(out.into())
    }

    /// Turns a partly loaded string into a whole one, with the other blocks from `stored`.
    pub(crate) fn complete(&mut self, mut stored: Self) {
        let blocks = self.blocks().expect("only a partly loaded string is completed");
        for slot in blocks.slots() {
            let offset = (number_at(slot) * BLOCK_BYTES).min(blocks.len());
            stored.patch(offset, &slot[DATA..][..BLOCK_BYTES.min(blocks.len() - offset)]);
        }
        stored.patch(blocks.len(), b"");
        self.replace_value(stored);
    }

    /// The reverse of [`Self::complete`], given the head of the stored string and the blocks that differ from it.
    pub(crate) fn keep_blocks(
        &mut self,
        mut stored: Self,
        changed: impl IntoIterator<Item = usize>,
    ) {
        let value = self.value().expect("the string is whole");
        stored.edit_blocks(|blocks| {
            for number in changed {
                let rest = &value[number * BLOCK_BYTES..];
                blocks.slot(number, &rest[..rest.len().min(BLOCK_BYTES)])[DIRTY] = 1;
            }
            blocks.patch(value.len(), b"");
        });
        self.replace_value(stored);
    }

    /// Drops the unchanged blocks. The table must contain every earlier flush.
    pub(crate) fn unload_clean_blocks(&mut self) {
        self.edit_blocks(|it| {
            let dirty =
                Vec::from_iter(it.view().slots().iter().filter(|it| it[DIRTY] != 0).copied());
            it.bytes.truncate(it.start + SLOTS);
            it.bytes.extend_from_slice(dirty.as_flattened());
        });
    }

    fn replace_value(&mut self, mut stored: Self) {
        if stored.expiry() != self.expiry() {
            stored.set_expiry(self.expiry());
        }
        stored.set_version(self.version());
        stored.set_accessed(self.accessed());
        stored.set_flags(self.flags() & !HEAD | stored.flags() & HEAD);
        *self = stored;
    }
}

impl<'a> Blocks<'a> {
    pub(crate) fn len(self) -> usize {
        number_at(self.0)
    }

    /// Requires the blocks of these byte ranges. One that ends beyond the string requires its last block too,
    /// so that a growth meets any damage there before its flush does.
    pub(crate) fn require(self, ranges: impl IntoIterator<Item = Range<usize>>) -> Result<(), Gap> {
        let wanted = ranges.into_iter().flat_map(|it| {
            (it.end > self.len())
                .then(|| (self.len() - 1) / BLOCK_BYTES)
                .into_iter()
                .chain(numbers(&it))
        });
        let missing = Vec::from_iter(wanted.filter(|it| self.find(*it).is_err()));
        let loaded_runs = || self.slots().chunk_by(|a, b| number_at(a) + 1 == number_at(b)).count();
        let runs = || loaded_runs() + missing.chunk_by(|a, b| a + 1 == *b).count();
        let much = BLOCKS_MAX.max(self.len() / BLOCK_BYTES / 2);
        match missing.len() {
            0 => Ok(()),
            count if count + self.slots().len() >= much || runs() >= BLOCKS_MAX => {
                Err(Gap::Record(Depth::Value))
            }
            _ => Err(Gap::Blocks(missing)),
        }
    }

    /// Estimates what a write of `bytes` adds to the next flush.
    pub(crate) fn flushed_bytes(self, bytes: Range<usize>) -> usize {
        let is_dirty =
            self.find(bytes.start / BLOCK_BYTES).is_ok_and(|at| self.slots()[at][DIRTY] != 0);
        bytes.len() + if is_dirty { 0 } else { READ_BYTES }
    }

    /// Whether its reads have cost as much as one of the whole string.
    pub(crate) fn is_worth_loading(self) -> bool {
        number_at(&self.0[READS..]) * READ_BYTES >= self.len()
    }

    /// Whether its clean blocks should make room for others.
    pub(crate) fn is_crowded(self) -> bool {
        self.slots().len() > BLOCKS_MAX / 8
    }

    fn slots(self) -> &'a [Slot] {
        self.0[SLOTS..].as_chunks().0
    }

    fn find(self, number: usize) -> Result<usize, usize> {
        self.slots().binary_search_by_key(&number, |slot| number_at(slot))
    }
}

impl BlocksMut<'_> {
    /// Adds the stored blocks that memory lacks.
    pub(crate) fn merge(&mut self, stored: &[(usize, Vec<u8>)]) {
        let reads = &mut self.bytes[self.start + READS..];
        set_number(reads, number_at(reads) + 1);
        self.bytes.reserve_exact(stored.len() * size_of::<Slot>());
        stored.iter().for_each(|(number, data)| _ = self.slot(*number, data));
    }

    /// The blocks that it changes below the string's end must be loaded.
    pub(super) fn patch(&mut self, offset: usize, data: &[u8]) {
        let (len, end) = (self.view().len(), offset + data.len());
        for number in numbers(&(offset..end)) {
            assert!(
                number * BLOCK_BYTES >= len || self.view().find(number).is_ok(),
                "a block is missing"
            );
            let slot = self.slot(number, b"");
            slot[DIRTY] = 1;
            copy_overlap((offset, data), (number * BLOCK_BYTES, &mut slot[DATA..]));
        }
        set_number(&mut self.bytes[self.start..], len.max(end));
    }

    /// Undoes a growth that no flush has seen.
    pub(super) fn truncate(&mut self, len: usize) {
        for slot in self.slots().iter_mut().rev() {
            let kept = len.saturating_sub(number_at(slot) * BLOCK_BYTES);
            let Some(cut) = slot.get_mut(DATA + kept..) else { break };
            cut.fill(0);
        }
        set_number(&mut self.bytes[self.start..], len);
    }

    /// Returns whether the stored record has an expiry, and the changed blocks with their offsets.
    pub(crate) fn take_changed(&mut self, has_expiry: bool) -> (bool, Vec<(usize, Vec<u8>)>) {
        let had_expiry =
            std::mem::replace(&mut self.bytes[self.start + STORED_EXPIRY], has_expiry.into());
        let changed = self.slots().iter_mut().filter(|slot| slot[DIRTY] != 0).map(|slot| {
            slot[DIRTY] = 0;
            (number_at(slot) * BLOCK_BYTES, slot[DATA..].to_vec())
        });
        (had_expiry != 0, changed.collect())
    }

    /// Returns a block's slot. A new one begins with `data`.
    fn slot(&mut self, number: usize, data: &[u8]) -> &mut Slot {
        let at = self.view().find(number).unwrap_or_else(|at| {
            let (from, end) = (self.start + SLOTS + at * size_of::<Slot>(), self.bytes.len());
            let mut slot: Slot = [0; _];
            set_number(&mut slot, number);
            slot[DATA..][..data.len()].copy_from_slice(data);
            self.bytes.extend_from_slice(&slot);
            self.bytes.copy_within(from..end, from + slot.len());
            self.slots()[at] = slot;
            at
        });
        &mut self.slots()[at]
    }

    fn slots(&mut self) -> &mut [Slot] {
        self.bytes[self.start + SLOTS..].as_chunks_mut().0
    }

    fn view(&self) -> Blocks<'_> {
        Blocks(&self.bytes[self.start..])
    }
}
