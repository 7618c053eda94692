//! Per-shard state for archivers (`quorate_archive`): clients that copy a shard's table and tail
//! its log. The shard neither waits for them nor writes anything for them.
//!
//! A *marker* (`MOMENT` in the protocol) is a timestamp from an archiver's clock. A worker that
//! sees a newer marker forwards it to all others ahead of any other message, and records the last
//! index of each log that it leads. Anything that causally depends on a write after the marker
//! therefore also lies after it, and the recorded indexes form a consistent cut. `quorate_archive`
//! describes the rest of the protocol.

pub mod answers;
pub(crate) mod from_journal;

use quorate_base::{Index, Millis, Term};
use quorate_data::table::Table;
use quorate_log::Log;
use std::collections::VecDeque;

/// The internal command that carries an archiver's request to a leader.
pub const ARCHIVE: &[u8] = b"archive";

/// Approximate bytes of log entries in one reply.
/// At the bound: the rest goes in the next reply.
const LOG_BYTES_MAX: usize = 4 << 20;

/// Bytes of table pairs in one reply, unless a single pair is larger.
/// At the bound: the rest goes in the next reply.
const TABLE_BYTES_MAX: usize = 512 << 10;

/// Bytes of table pairs in one reply while the worker has active clients, which the read delays.
/// At the bound: the rest goes in the next reply.
const BUSY_TABLE_BYTES_MAX: usize = 128 << 10;

/// Markers that a shard remembers.
/// At the bound: the oldest is dropped and yields no restore point.
const MOMENTS_MAX: usize = 8;

/// Archivers per shard.
/// At the bound: the longest idle one is dropped, and copies the shard again if the log was
/// truncated.
const ARCHIVERS_MAX: usize = 4;

/// How long the log stays in memory for an idle archiver.
/// At the bound: it reads from the journal.
const SILENT_MS: Millis = 60_000;

/// How long an archiver waits for other replicas to repair lasting damage.
/// At the bound: it is told that the shard cannot be copied.
const PEER_REPAIR_MS: Millis = 30_000;

/// Parses a numeric argument of an archiver's request.
pub fn number(arg: &[u8]) -> Option<u64> {
    // Archiver ids use all 64 bits.
    std::str::from_utf8(arg).ok()?.parse().ok()
}

/// The markers and archivers of one shard.
#[derive(Debug, Default)]
pub struct Archived {
    /// The newest marker known to the worker that last held the shard.
    heard: Millis,
    /// Recent markers, ascending: the leader's term, the marker, and the last index before it.
    moments: VecDeque<(Term, Millis, Index)>,
    archivers: Vec<Archiver>,
    /// An archiver is waiting for the table to be flushed up to this index.
    table_since: Index,
    /// Earlier entries may have keys of a strict space.
    purged_before: Index,
}

struct Archiver {
    id: u64,
    /// The last index that the archiver has.
    after: Index,
    requested_at: Millis,
    /// The table snapshot being copied.
    table: Option<Box<dyn Table>>,
    /// The worker's command count at the start of the copy or at its last piece.
    commands: u64,
    journal: from_journal::Cursor,
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archiver").field("after", &self.after).finish_non_exhaustive()
    }
}

impl Archived {
    /// Records the log position of the worker's newest marker. Everything that the shard has
    /// executed must already be proposed.
    fn hear(&mut self, marker: Millis, log: &dyn Log) {
        if marker <= self.heard {
            return;
        }
        self.heard = marker;
        // Another replica may lead by now, or is about to.
        if log.accepts() {
            if self.moments.len() == MOMENTS_MAX {
                self.moments.pop_front();
            }
            self.moments.push_back((log.term(), marker, log.next_index() - 1));
        }
    }

    /// Returns the markers seen in `term`, each with the last index before it.
    fn moments_in(&self, term: Term) -> Vec<(Millis, Index)> {
        let of_term = self.moments.iter().filter(|(of, ..)| *of == term);
        of_term.map(|&(_, marker, index)| (marker, index)).collect()
    }

    /// Whether an archiver is waiting for a flush beyond `durable`.
    #[inline]
    pub(crate) fn wants_flush(&self, durable: Index) -> bool {
        durable < self.table_since
    }

    /// Returns an archiver's state, creating it if needed, and marks it active.
    fn archiver(&mut self, id: u64, now: Millis) -> &mut Archiver {
        let at = self.archivers.iter().position(|one| one.id == id).unwrap_or_else(|| {
            if self.archivers.len() == ARCHIVERS_MAX {
                let silent =
                    self.archivers.iter().enumerate().min_by_key(|(_, one)| one.requested_at);
                let silent = silent.expect("the list is full").0;
                self.archivers.remove(silent);
            }
            let after = Index::MAX;
            self.archivers.push(Archiver {
                id,
                after,
                requested_at: now,
                table: None,
                commands: 0,
                journal: from_journal::Cursor::default(),
            });
            self.archivers.len() - 1
        });
        self.archivers[at].requested_at = now;
        &mut self.archivers[at]
    }

    /// Whether the archiver has read from this replica's log.
    fn is_followed_by(&self, id: u64) -> bool {
        self.archivers.iter().any(|one| one.id == id && one.after != Index::MAX)
    }

    /// Returns the index after which the log must be retained.
    pub(crate) fn needed_after(&self) -> Option<Index> {
        self.archivers.iter().map(|one| one.after).min()
    }

    /// Passes on the entries that the journal has after this index.
    pub fn on_journal_read(&mut self, after: Index, entries: &[quorate_log::Entry]) {
        self.archivers.iter_mut().for_each(|one| one.journal.on_read(after, entries));
    }

    /// Withholds the tables and journal entries from before `index`. Their archivers copy the shard again.
    pub fn drop_copies_before(&mut self, index: Index) {
        self.purged_before = self.purged_before.max(index);
        for archiver in &mut self.archivers {
            archiver.table.take_if(|table| table.mark().applied < index);
        }
    }

    /// Ends an archiver's copy of the table, which it then starts again.
    pub fn drop_copy_of(&mut self, id: u64) {
        self.archivers.iter_mut().filter(|one| one.id == id).for_each(|one| one.table = None);
    }

    /// Drops idle archivers. Returns whether there were any.
    fn forget_silent(&mut self, now: Millis) -> bool {
        let before = self.archivers.len();
        self.archivers.retain(|one| now < one.requested_at + SILENT_MS);
        self.archivers.len() < before
    }
}
