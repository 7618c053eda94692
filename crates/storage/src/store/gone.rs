//! Range tombstones for deleted prefixes.
//!
//! Deleting a huge collection must not put millions of tombstones into memory. Beyond [`KEYS_MAX`]
//! pairs a `DeletePrefix` becomes one entry of the manifest, and readers skip the older pairs that it covers.
//! `maintain` gradually converts the entry into point tombstones, then drops it.
//!
//! A pair's sequence number shows whether it predates the removal.

use super::keys::KEY_MAX;
use lsm_tree::SeqNo;

/// Point tombstones that one `DeletePrefix`, or one step of `maintain`, writes.
pub(super) const KEYS_MAX: usize = if cfg!(test) { 3 } else { 4096 };
/// Other pairs and tombstones that one step of `maintain` skips.
pub(super) const PASSED_MAX: usize = 16 * KEYS_MAX;
/// The maximum number of range tombstones. Every read checks its key against all of them.
const RECORDS_MAX: usize = 32;

/// The removed prefixes of a tree, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct RangeTombstones(Vec<(Vec<u8>, SeqNo)>);

impl RangeTombstones {
    /// Whether a range tombstone covers the pair with this stored key and sequence number.
    #[inline]
    pub(super) fn hides(&self, stored: &[u8], seqno: SeqNo) -> bool {
        self.0.iter().any(|(prefix, at)| seqno < *at && stored.starts_with(prefix))
    }

    /// Whether a range tombstone can be added for `prefix`. The tree stores only the first
    /// `KEY_MAX` bytes of a key verbatim.
    pub(super) fn takes(&self, prefix: &[u8]) -> bool {
        prefix.len() <= KEY_MAX && self.0.len() < RECORDS_MAX
    }

    pub(super) fn add(&mut self, prefix: Vec<u8>, seqno: SeqNo) {
        self.remove(&prefix);
        self.0.push((prefix, seqno));
    }

    pub(super) fn remove(&mut self, prefix: &[u8]) {
        self.0.retain(|(other, _)| other != prefix);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], SeqNo)> {
        self.0.iter().map(|(prefix, seqno)| (&prefix[..], *seqno))
    }

    pub(super) fn oldest(&self) -> Option<(&[u8], SeqNo)> {
        self.iter().next()
    }

    /// Moves the oldest range tombstone to the back of the queue.
    pub(super) fn postpone_oldest(&mut self) {
        if !self.0.is_empty() {
            self.0.rotate_left(1);
        }
    }

    pub(super) fn oldest_seqno(&self) -> Option<SeqNo> {
        self.oldest().map(|(_, seqno)| seqno)
    }

    /// Returns the lowest removal's sequence number.
    pub(super) fn watermark(&self) -> SeqNo {
        self.0.iter().map(|(_, seqno)| *seqno).min().unwrap_or(SeqNo::MAX)
    }

    /// Returns the newest removal's sequence number, or 0.
    pub(super) fn newest(&self) -> SeqNo {
        self.0.iter().map(|(_, seqno)| *seqno).max().unwrap_or(0)
    }
}
