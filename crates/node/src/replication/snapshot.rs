//! The state for a replica that needs entries which the leader's memory does not have any more.
//!
//! ```text
//!  leader                                            follower
//!  the table, as it is at its mark
//!   │  chunk 0 … 3 (at most 4 under way)                │ its log says, durably, that it has
//!   ├──────────────────────────────────────────────────▶│ lost its state: no votes from now on
//!   │                                                   │ table: drop everything, write chunk 0
//!   │◀───────────────── received 0 ─────────────────────┤ … written
//!   │  chunk 4 …                                        │
//!   ├──────────────────────────────────────────────────▶│ the last one with the mark, durably
//!   │◀───────────────── received n ─────────────────────┤ memory starts from the table; the log
//!   │  entries after the mark                           │ goes on behind the mark
//! ```
//!
//! A follower that crashes in between comes back as one that has lost its state, and is sent
//! another snapshot. Chunks are bounded, so neither side holds more of a shard than a few.
//!
//! The snapshots of all shards share one link to a follower, so a chunk may wait long for its turn.
//! A transfer has not stalled while the link delivers what is ahead of it. Restarting it would put
//! its first chunks at the end of the same queue, and none would ever finish.
//!
//! The leader keeps the entries after the mark until the follower has caught up: else it would need
//! another snapshot at once wherever much is written, and so for ever. It lets go of them if the
//! follower stands still or falls back, or if they take more than [`KEPT_BYTES_MAX`]; not because
//! the link breaks, which their sheer size may cause.

mod worker;

use crate::cluster::SHARD_BYTES_MAX;
use crate::links::Links;
use crate::protocol::peer::message::Chunk;
use crate::replication::replica::Phase;
use crate::shards::Shards;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};
use quorate_data::table::{Checkpoint, Table, TableError, read_pairs};
use quorate_log::Log;
use std::collections::{BTreeMap, VecDeque};

/// Bytes of one chunk, unless a single pair is larger.
/// At the bound: the next waits.
const CHUNK_BYTES: usize = 256 << 10;

/// Chunks on their way.
/// At the bound: the next waits.
const WINDOW: u64 = 4;

/// How often a replica whose table is damaged asks for another state.
const ASK_MS: Millis = 500;

/// A transfer that the follower has not gone on with for so long is begun anew.
const STALLED_MS: Millis = 10_000;

/// A replica asks for another snapshot when it has heard no more of this one for so long. A leader
/// that is still sending it goes on.
const SILENCE_MS: Millis = 2_000;

/// What the logs of a worker may hold while entries are kept for those that get snapshots: as much
/// as a shard itself, of which another snapshot costs no more.
/// At the bound: it may need another one.
const KEPT_BYTES_MAX: usize = SHARD_BYTES_MAX as usize;

/// A snapshot on its way to a follower, which then catches up.
pub(crate) struct Sending {
    transfer: u64,
    /// The state as it was at its mark; none when all of it was sent.
    table: Option<Box<dyn Table>>,
    mark: Checkpoint,
    /// The next chunk, and how many the follower has written.
    next: u64,
    received: u64,
    /// When each chunk from `received` to `next` was handed to the link.
    sent_at: VecDeque<Millis>,
    from: Vec<u8>,
    tail: Tail,
}

/// The entries that follow a snapshot, which are kept for its follower.
#[derive(Debug)]
struct Tail {
    /// It has all up to here.
    after: Index,
    /// When it last went on.
    moved: Millis,
    /// How many it lacked when these were fewest.
    fewest: u64,
}

impl std::fmt::Debug for Sending {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sending").field("next", &self.next).finish_non_exhaustive()
    }
}

/// A snapshot that is being written.
#[derive(Debug)]
pub(crate) struct Installing {
    from: NodeId,
    transfer: u64,
    /// The chunk that must come next, and those that wait to be written.
    next: u64,
    chunks: VecDeque<Chunk>,
    /// The old state may go: that it is lost is durable, and no flush of it runs.
    ready: bool,
    /// A chunk is on its way to the table: its transfer and number, and whether it is the last.
    writing: Option<(u64, u64, bool)>,
    mark: Checkpoint,
    /// When it last went on.
    moved: Millis,
}

impl crate::replication::replica::Replica {
    /// The link to a follower broke. If it has its snapshot, it still needs the entries after that.
    pub(crate) fn break_off_transfer(&mut self, to: NodeId) {
        self.sending.retain(|peer, one| *peer != to || one.is_installed());
    }

    /// A long chunk of a snapshot to or from this node comes along.
    pub(crate) fn note_transfer(&mut self, with: NodeId, now: Millis) {
        if let Some(sending) = self.sending.get_mut(&with) {
            sending.tail.moved = now;
        }
        if let Phase::Installing(install) = &mut self.phase
            && install.from == with
        {
            install.moved = now;
        }
    }
}

/// The snapshots that this worker sends to `peer`.
fn transfers_to(
    shards: &mut Shards,
    peer: NodeId,
) -> impl Iterator<Item = (ShardId, &mut Sending)> {
    shards
        .iter_mut()
        .filter_map(move |shard| Some((shard.id, shard.replica.as_mut()?.sending.get_mut(&peer)?)))
}

/// `peer` has acknowledged a piece of a long message: the chunks in the link's queue have advanced.
pub(crate) fn note_queue_progress(shards: &mut Shards, links: &Links, peer: NodeId, now: Millis) {
    for (shard, sending) in transfers_to(shards, peer) {
        if links.has_queued_chunk(peer, shard) {
            sending.tail.moved = now;
        }
    }
}

/// `peer` has acknowledged a chunk that was sent at `sent_at`: those sent since have advanced in
/// the network. Older ones have not, so a transfer that the follower ignores still stalls.
fn note_network_progress(shards: &mut Shards, peer: NodeId, sent_at: Millis, now: Millis) {
    for (_, sending) in transfers_to(shards, peer) {
        if sending.sent_at.front().is_some_and(|oldest| *oldest >= sent_at) {
            sending.tail.moved = now;
        }
    }
}

impl Installing {
    /// When another snapshot is asked for unless this one has gone on.
    pub(crate) fn stalls_at(&self) -> Millis {
        self.moved + SILENCE_MS
    }

    /// Whether a piece is on its way to the table.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }
}

/// Up to where a leader may compact its log, of which it does not need `unneeded` itself: what
/// follows a snapshot is kept for the follower that gets it, unless the log has more than
/// `bytes_max`.
fn keep_tails(
    sending: &mut BTreeMap<NodeId, Sending>,
    log: &dyn Log,
    now: Millis,
    unneeded: Index,
    bytes_max: usize,
) -> Index {
    let (followers, last) = (log.followers(), log.last_index());
    sending.retain(|peer, one| {
        let follower = followers.iter().find(|follower| follower.node == *peer);
        follower.is_some_and(|follower| {
            !one.is_installed() || one.tail.is_needed(follower.matched, last, now)
        })
    });
    if log.bytes() > bytes_max {
        return unneeded;
    }
    let tails = sending.values().map(|one| &one.tail).filter(|tail| !tail.is_stalled(now));
    tails.map(|tail| tail.after).min().unwrap_or(unneeded).min(unneeded)
}

impl Sending {
    /// The disk has given what comes next; until then the follower could not go on.
    pub(crate) fn was_read(&mut self, now: Millis) {
        self.tail.moved = now;
    }

    /// What is sent, unless all was.
    pub(crate) fn table(&self) -> Option<Box<dyn Table>> {
        self.table.as_ref().map(|table| table.snapshot())
    }

    /// Whether the follower has all of it.
    fn is_installed(&self) -> bool {
        self.table.is_none() && self.received == self.next
    }

    /// The follower has written the chunks up to `number`. Returns when that one was sent, unless
    /// it was acknowledged before.
    fn acknowledge(&mut self, number: u64, now: Millis) -> Option<Millis> {
        let new = (number + 1).saturating_sub(self.received) as usize;
        (self.received, self.tail.moved) = (self.received.max(number + 1), now);
        self.sent_at.drain(..new.min(self.sent_at.len())).next_back()
    }

    /// The next piece, which ends before `until` where there is one; none when all of it was sent.
    fn chunk(&mut self, until: Option<&[u8]>) -> Result<Option<Chunk>, TableError> {
        let Some(table) = &self.table else { return Ok(None) };
        let (pairs, next) = read_pairs(&**table, &self.from, until, CHUNK_BYTES)?;
        let last = next.is_none();
        if last {
            self.table = None;
        }
        self.from = next.unwrap_or_default();
        let (transfer, number, mark) = (self.transfer, self.next, self.mark);
        self.next += 1;
        Ok(Some(Chunk { transfer, number, mark, last, pairs }))
    }
}

impl Tail {
    fn is_stalled(&self, now: Millis) -> bool {
        now >= self.moved + STALLED_MS
    }

    /// Whether the follower, which has all up to `matched`, still catches up. One that has done so
    /// lacks now more, now less.
    fn is_needed(&mut self, matched: Index, last: Index, now: Millis) -> bool {
        if matched <= self.after {
            // It has not said yet that it goes on from the snapshot, or there was nothing since.
            return matched < last && !self.is_stalled(now);
        }
        let lacks = last - matched;
        (self.after, self.moved) = (matched, now);
        self.fewest = self.fewest.min(lacks);
        lacks <= 2 * self.fewest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail() -> Tail {
        Tail { after: 100, moved: 0, fewest: u64::MAX }
    }

    #[test]
    fn entries_are_kept_until_the_follower_has_caught_up() {
        let mut tail = tail();
        // What it had before the snapshot is no progress.
        assert!(tail.is_needed(7, 1_000, 5) && tail.after == 100);
        for matched in (200..1_900).step_by(100) {
            assert!(tail.is_needed(matched, 1_000 + matched / 2, matched));
            assert_eq!((tail.after, tail.is_stalled(matched + STALLED_MS - 1)), (matched, false));
        }
        assert!(tail.is_needed(2_000, 2_010, 2_000));
        assert!(!tail.is_needed(2_010, 2_031, 2_001));
        assert!(!super::tests::tail().is_needed(100, 100, 0), "nothing was written");
    }

    #[test]
    fn nothing_is_kept_for_long_for_who_falls_back_or_stands_still() {
        let mut falls_back = tail();
        let mut last = 1_000;
        while falls_back.is_needed(100 + last / 100, last, last) {
            last += 100;
        }
        assert!(last < 2_300, "{last}");
        let mut stands_still = tail();
        assert!(stands_still.is_needed(200, 1_000, 50));
        assert!(stands_still.is_needed(200, 1_000, 49 + STALLED_MS));
        assert!(!stands_still.is_needed(200, 1_000, 50 + STALLED_MS));
    }
}
