//! The markers (`QUORATE ARCHIVE MOMENT`) that a data directory has seen.
//!
//! Index and term do not identify a log entry once a directory or volume has been rolled back: both
//! are then used a second time. But the rollback also takes back this history. So an archiver
//! continues a backup only if the node still knows the marker at which the backup ended.
//!
//! ```text
//! format u8 = 1 │ ( first varint │ last varint ) …
//! ```

use quorate_base::Millis;
use quorate_base::codec::{Reader, put_varint};
use std::collections::VecDeque;

const FORMAT: u8 = 1;

/// Ranges of backup markers that a node remembers; each run of an archiver adds one.
/// At the bound: the oldest is dropped, and a backup that ended there starts over with a full copy.
const RANGES_MAX: usize = 4_096;

/// A longer pause between markers starts a new range, because the process may have been resumed from
/// a snapshot of its virtual machine.
const PAUSE_MS: Millis = 15_000;

/// The ranges of markers seen, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    ranges: VecDeque<(Millis, Millis)>,
    /// The last range is this process's own. No range spans a restart.
    is_open: bool,
    is_changed: bool,
}

impl History {
    /// Records a marker.
    pub fn add(&mut self, marker: Millis) {
        match self.ranges.back_mut() {
            Some((_, last)) if self.is_open && marker.abs_diff(*last) <= PAUSE_MS => {
                *last = marker.max(*last);
            }
            _ => self.ranges.push_back((marker, marker)),
        }
        if self.ranges.len() > RANGES_MAX {
            self.ranges.pop_front();
        }
        (self.is_open, self.is_changed) = (true, true);
    }

    /// Whether the data descends from what it was at this marker.
    pub fn contains(&self, marker: Millis) -> bool {
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&marker))
    }

    /// Returns the encoded history, if it has changed since the last call.
    #[inline]
    pub fn take_change(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.is_changed).then(|| self.encode())
    }

    /// Encodes the history.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for (first, last) in &self.ranges {
            put_varint(&mut out, *first);
            put_varint(&mut out, *last);
        }
        out
    }

    /// Returns `None` if the bytes are malformed or of a later format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.strip_prefix(&[FORMAT])?);
        let mut history = Self::default();
        while !reader.is_empty() {
            history.ranges.push_back((reader.varint()?, reader.varint()?));
        }
        Some(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_markers_do_not_hide_a_rollback() {
        let mut history = History::default();
        history.add(1_000);
        history.add(2_000);
        let mut from_disk = History::decode(&history.take_change().unwrap()).unwrap();
        let mut from_memory = history.clone();
        assert_eq!(history.take_change(), None);
        history.add(3_000);
        from_disk.add(4_000);
        from_memory.add(3_000 + PAUSE_MS);
        assert!(history.contains(3_000));
        for rolled_back in [from_disk, from_memory] {
            assert!(rolled_back.contains(2_000) && !rolled_back.contains(3_000));
        }
    }
}
