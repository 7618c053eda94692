//! What archivers want of a shard: they copy its table and follow its log (`quorate_archive`), as
//! clients, and the shard neither waits for them nor writes anything for them.
//!
//! A *moment* is a number from an archiver's clock. A worker that hears of a newer one tells all
//! others, in front of whatever else it tells them, and notes how far the logs have come that it
//! leads. So whatever is done after a moment, and because of something else that was, is behind that
//! place in its log, and the places of all shards make a backup without half a transaction.
//! `quorate_archive` says what else it takes.

use quorate_base::{Index, Millis, Term};
use quorate_data::table::Table;
use quorate_log::Log;
use std::collections::VecDeque;

mod worker;

/// The internal command by which leaders are asked.
pub(crate) const ARCHIVE: &[u8] = b"archive";

/// Entries in one answer have about so many bytes.
/// At the bound: the next answer has the others.
const LOG_BYTES_MAX: usize = 4 << 20;

/// Pairs of a table in one answer have so many bytes, unless a single pair is larger.
/// At the bound: the next answer has the others.
const TABLE_BYTES_MAX: usize = 512 << 10;

/// The same while the worker serves clients, who wait as long as it reads.
/// At the bound: the next answer has the others.
const BUSY_TABLE_BYTES_MAX: usize = 128 << 10;

/// Moments that a shard remembers.
/// At the bound: the oldest is forgotten, and backups have none of that moment.
const MOMENTS_MAX: usize = 8;

/// Archivers of a shard.
/// At the bound: the one that was silent longest has to copy the shard anew if entries went.
const ARCHIVERS_MAX: usize = 4;

/// Nothing is kept for an archiver that has asked nothing for so long.
/// At the bound: it copies the shard anew if entries went.
const SILENT_MS: Millis = 60_000;

/// A number in a question of an archiver.
pub(crate) fn number(arg: &[u8]) -> Option<u64> {
    // Archivers name themselves by any number of 64 bits.
    std::str::from_utf8(arg).ok()?.parse().ok()
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Archived {
    /// The newest moment that the worker knew who had the shard last.
    heard: Millis,
    /// The last moments, ascending: in which term it was led, and the last index before.
    moments: VecDeque<(Term, Millis, Index)>,
    archivers: Vec<Archiver>,
    /// Somebody waits until the table has the log up to here.
    table_since: Index,
}

struct Archiver {
    id: u64,
    /// It has the log up to here.
    after: Index,
    asked_at: Millis,
    /// The table that it copies, as it was when it began.
    table: Option<Box<dyn Table>>,
    /// How many commands the worker had executed when it began, or got its last piece.
    commands: u64,
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archiver").field("after", &self.after).finish_non_exhaustive()
    }
}

impl Archived {
    /// The worker that has the shard knows of this moment, and of none later. All that the shard has
    /// executed is proposed.
    fn hear(&mut self, moment: Millis, log: &dyn Log) {
        if moment <= self.heard {
            return;
        }
        self.heard = moment;
        // Another replica may lead by now, or is about to.
        if log.accepts() {
            if self.moments.len() == MOMENTS_MAX {
                self.moments.pop_front();
            }
            self.moments.push_back((log.term(), moment, log.next_index() - 1));
        }
    }

    /// The moments that were heard of in this term, and the last index before each.
    fn moments_in(&self, term: Term) -> Vec<(Millis, Index)> {
        let of_term = self.moments.iter().filter(|(of, ..)| *of == term);
        of_term.map(|&(_, moment, index)| (moment, index)).collect()
    }

    /// Whether a table that has the log up to `durable` lacks what somebody waits for.
    #[inline]
    pub(crate) fn wants_flush(&self, durable: Index) -> bool {
        durable < self.table_since
    }

    /// What is kept for an archiver, who asks at this time.
    fn archiver(&mut self, id: u64, now: Millis) -> &mut Archiver {
        let at = self.archivers.iter().position(|one| one.id == id).unwrap_or_else(|| {
            if self.archivers.len() == ARCHIVERS_MAX {
                let silent = self.archivers.iter().enumerate().min_by_key(|(_, one)| one.asked_at);
                let silent = silent.expect("there are some").0;
                self.archivers.remove(silent);
            }
            let after = Index::MAX;
            self.archivers.push(Archiver { id, after, asked_at: now, table: None, commands: 0 });
            self.archivers.len() - 1
        });
        self.archivers[at].asked_at = now;
        &mut self.archivers[at]
    }

    /// Whether an archiver has got something of the log here.
    fn is_followed_by(&self, id: u64) -> bool {
        self.archivers.iter().any(|one| one.id == id && one.after != Index::MAX)
    }

    /// What the log has to keep.
    fn needed_after(&self) -> Option<Index> {
        self.archivers.iter().map(|one| one.after).min()
    }

    /// Forgets those that ask no more. False if there are none.
    fn forget_silent(&mut self, now: Millis) -> bool {
        let before = self.archivers.len();
        self.archivers.retain(|one| now < one.asked_at + SILENT_MS);
        self.archivers.len() < before
    }
}
