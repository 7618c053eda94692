//! A follower's queue of entries to apply (`replay.rs`).

use quorate_log::Entry;
use std::collections::VecDeque;

/// Committed entries that wait for the disk.
#[derive(Debug, Default)]
pub(crate) struct Unapplied {
    pub(crate) entries: VecDeque<Entry>,
    pub(crate) bytes: usize,
}
