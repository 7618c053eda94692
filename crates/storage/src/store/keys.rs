//! Maps table keys to tree keys, which are limited to 65,535 bytes.
//!
//! ```text
//! up to KEY_MAX bytes   key                                       → value
//! longer                first KEY_MAX bytes │ xxh3-128 of the key → length u32 LE │ key │ value
//! ```
//!
//! Long keys with the same first `KEY_MAX` bytes form a contiguous *group* in hash order, which an
//! ordered scan must sort. Table keys never start with 0xff; `chunks` and `older_data` keep their
//! records there.

use quorate_data::table::{Checkpoint, KeyRange};
use std::borrow::Cow;

/// The longest key that is stored verbatim.
pub(super) const KEY_MAX: usize = 32 << 10;

/// Above every key of a table.
pub(super) const END: &[u8] = &[0xff];

/// Above the store's own keys too.
pub(super) const OWN_END: &[u8] = &[0xff, 0xff];

/// Returns the tree key for `key`.
pub(super) fn stored(key: &[u8]) -> Cow<'_, [u8]> {
    assert!(key.first().is_some_and(|&b| b < 0xff), "no table key is empty or starts with 0xff");
    if key.len() <= KEY_MAX {
        return Cow::Borrowed(key);
    }
    let hash = xxhash_rust::xxh3::xxh3_128(key).to_be_bytes();
    Cow::Owned([&key[..KEY_MAX], &hash].concat())
}

/// Returns the tree value for `key` and `value`.
pub(super) fn stored_value<'a>(key: &[u8], value: &'a [u8]) -> Cow<'a, [u8]> {
    if key.len() <= KEY_MAX {
        return Cow::Borrowed(value);
    }
    let len = u32::try_from(key.len()).expect("keys are shorter than 4 GiB");
    Cow::Owned([&len.to_le_bytes(), key, value].concat())
}

/// Returns the table key and value of a stored pair; `None` if it is malformed.
pub(super) fn decode<'a>(stored: &'a [u8], value: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    if stored.len() <= KEY_MAX {
        return Some((stored, value));
    }
    let (len, rest) = value.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// Returns the prefix that a long key shares with its group.
pub(super) fn group(stored: &[u8]) -> Option<&[u8]> {
    (stored.len() > KEY_MAX).then(|| &stored[..KEY_MAX])
}

/// Widens a range to whole groups. The result has the same pairs as table keys and as tree keys.
pub(super) fn whole_groups(from: &[u8], to: &[u8]) -> KeyRange {
    let to = group(to).map_or_else(|| to.to_vec(), after_prefix);
    KeyRange { from: group(from).unwrap_or(from).to_vec(), to }
}

/// Returns the narrowest range that is known to contain the table key of a tree key.
pub(super) fn range_of(stored: &[u8]) -> KeyRange {
    whole_groups(stored, &[stored, &[0]].concat())
}

/// Returns the least key above every key that starts with `prefix`.
pub(super) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == 0xff).is_some() {}
    match end.last_mut() {
        Some(last) => *last += 1,
        None => end = END.to_vec(),
    }
    end
}

pub(super) fn encode_checkpoint(mark: Checkpoint) -> [u8; 24] {
    let words = [mark.applied, mark.term, mark.keys].map(u64::to_le_bytes);
    words.concat().try_into().expect("three words have 24 bytes")
}

pub(super) fn decode_checkpoint(bytes: &[u8]) -> Option<Checkpoint> {
    let (words, rest) = bytes.as_chunks::<8>();
    let [applied, term, keys] = <[[u8; 8]; 3]>::try_from(words).ok()?.map(u64::from_le_bytes);
    rest.is_empty().then_some(Checkpoint { applied, term, keys })
}
