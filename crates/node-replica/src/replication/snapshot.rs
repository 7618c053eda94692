//! Snapshots for replicas that need entries which the leader has compacted.
//!
//! ```text
//!  leader                                            follower
//!  the table as of its checkpoint
//!   │  chunk 0 … 3 (at most 4 in flight)                │ its log records, durably, that it has
//!   ├──────────────────────────────────────────────────▶│ lost its state: no votes from now on
//!   │                                                   │ table: drop everything, write chunk 0
//!   │◀───────────────── received 0 ─────────────────────┤ … written
//!   │  chunk 4 …                                        │
//!   ├──────────────────────────────────────────────────▶│ the last one with the checkpoint, durably
//!   │◀───────────────── received n ─────────────────────┤ memory starts from the table; the log
//!   │  entries after the checkpoint                     │ continues after the checkpoint
//! ```
//!
//! A follower that crashes midway restarts as a lost replica, and is sent another snapshot. Chunks
//! are bounded in size, and neither side holds more than a few.
//!
//! The snapshots of all shards share one link to a follower, so a chunk may wait long for its turn.
//! A transfer has not stalled while the link delivers what is ahead of it. Restarting it would put
//! its first chunks at the end of the same queue, and none would ever finish.
//!
//! The leader retains the entries after the checkpoint until the follower has caught up; otherwise
//! a busy shard would need one snapshot after another. It releases them if the follower stalls or
//! falls further behind, or if they exceed `Limits::catch_up_bytes`. It keeps them when the link breaks,
//! because their size alone can cause that.

pub mod transfer;

use crate::replication::replica::Phase;
use crate::shards::Shards;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId};

use quorate_data::table::{Checkpoint, Table, TableError, read_pairs};
use quorate_log::Log;
use quorate_node_context::links::Links;
use quorate_protocol::peer::message::Chunk;
use std::collections::{BTreeMap, VecDeque};

/// Bytes of one snapshot chunk, unless a single pair is larger.
/// At the bound: another chunk follows.
const CHUNK_BYTES: usize = 256 << 10;

/// Chunks of a snapshot in flight.
/// At the bound: the next chunk waits.
const WINDOW: u64 = 4;

/// The interval at which a replica with a corrupt table requests a snapshot.
const ASK_MS: Millis = 500;

/// A transfer without progress for this long is restarted.
const STALLED_MS: Millis = 10_000;

/// A replica requests another snapshot after receiving nothing for this long. A leader that is
/// still sending the first one continues it.
const SILENCE_MS: Millis = 2_000;

/// A snapshot on its way to a follower, which then catches up.
pub struct Sending {
    transfer: u64,
    /// The table as of the checkpoint; `None` once all of it is sent.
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
    /// The follower has all entries up to this index.
    after: Index,
    /// The time of its last progress.
    moved: Millis,
    /// Its smallest lag so far, in entries.
    fewest: u64,
}

impl std::fmt::Debug for Sending {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sending").field("next", &self.next).finish_non_exhaustive()
    }
}

/// A snapshot that is being written.
#[derive(Debug)]
pub struct Installing {
    from: NodeId,
    transfer: u64,
    /// The number of the next expected chunk.
    next: u64,
    chunks: VecDeque<Chunk>,
    /// The old state may be dropped: the replica is durably marked as lost, and no flush is
    /// running.
    ready: bool,
    /// The chunk being written: its transfer, its number, and whether it is the last.
    writing: Option<(u64, u64, bool)>,
    mark: Checkpoint,
    /// The time of the last progress.
    moved: Millis,
}

impl crate::replication::replica::Replica {
    /// Aborts a transfer whose link broke. A follower that has its snapshot still needs the later
    /// entries.
    pub fn break_off_transfer(&mut self, to: NodeId) {
        self.sending.retain(|peer, one| *peer != to || one.is_installed());
    }

    /// Records that a piece of a chunk has arrived from node `from`.
    pub fn note_chunk_piece(&mut self, from: NodeId, now: Millis) {
        if let Phase::Installing(install) = &mut self.phase
            && install.from == from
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
pub fn note_queue_progress(shards: &mut Shards, links: &Links, peer: NodeId, now: Millis) {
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
    /// Returns when to request another snapshot if this one makes no progress.
    pub(crate) fn stalls_at(&self) -> Millis {
        self.moved + SILENCE_MS
    }

    /// Whether a chunk is being written to the table.
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }
}

/// Returns the index, at most `unneeded`, up to which a leader may compact its log. Entries after a
/// snapshot are retained for its follower, unless the log exceeds `bytes_max`.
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
    /// Whether the snapshot includes the entry at `index`.
    pub fn includes(&self, index: Index) -> bool {
        self.mark.applied >= index
    }

    /// Counts a completed prefetch as progress, because the follower could not advance without it.
    pub(crate) fn was_read(&mut self, now: Millis) {
        self.tail.moved = now;
    }

    /// Returns the table being sent, until the last chunk is out.
    pub(crate) fn table(&self) -> Option<Box<dyn Table>> {
        self.table.as_ref().map(|table| table.snapshot())
    }

    /// Whether the follower has written every chunk.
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

    /// Returns the next chunk, ending before `until` if given, or `None` once all are sent.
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

    /// Whether a follower at `matched` is still catching up. Once it has, its lag fluctuates
    /// instead of shrinking.
    fn is_needed(&mut self, matched: Index, last: Index, now: Millis) -> bool {
        if matched <= self.after {
            // It has acknowledged nothing beyond `after` yet, or nothing was written since.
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
        // A position from before the snapshot is not progress.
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
    fn entries_are_released_if_the_follower_falls_behind_or_stalls() {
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
