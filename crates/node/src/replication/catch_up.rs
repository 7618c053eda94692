//! Catches up followers from the journal, once their entries have left the leader's memory.
//!
//! ```text
//! on_lagging ──read──▶ on_read ──append──▶ the follower's reply ──▶ on_lagging …
//! ```
//!
//! A follower has one read or append in flight per shard, and gets a snapshot if either fails. Every
//! replica tells its journal what to retain, because any of them may lead when the follower returns.

use crate::protocol::catch_up::{CatchUpRequest, JournalRead};
use crate::protocol::event::Effect;
use crate::worker::Worker;
use quorate_base::ids::NodeId;
use quorate_base::rare::RarePath;
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_log::Entry;
use std::collections::BTreeMap;

/// A worker's journal reads and unacknowledged appends for one node, of about 1 MiB each.
/// At the bound: other shards try again at their next heartbeat.
const TRANSFERS_MAX: usize = 8;

/// How long a follower may take to acknowledge entries from the journal.
/// At the bound: it gets a snapshot.
const REPLY_MS_MAX: Millis = 5_000;

/// The interval at which a busy shard updates what the journal retains.
const RETAIN_INTERVAL_MS: Millis = 250;

/// A worker's journal reads and appends in flight, by shard and follower.
#[derive(Debug, Default)]
pub(crate) struct CatchUps(BTreeMap<(ShardId, NodeId), Transfer>);

/// A replica's last [`CatchUpRequest::Retain`], and its time.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    after: Option<Index>,
    at: Millis,
}

#[derive(Clone, Copy, Debug)]
enum Transfer {
    Reading,
    Sent { to: Position, at: Millis },
}

impl Transfer {
    fn is_stalled(self, now: Millis) -> bool {
        matches!(self, Self::Sent { at, .. } if now >= at + REPLY_MS_MAX)
    }
}

/// Where a follower stands. When any field changes, an earlier append is answered or lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    after: Index,
    term: Term,
    session: u64,
}

/// Tells the journal which entries of `shard` other replicas lack. The first report is immediate, so
/// it precedes their flush. Later ones only free space, and can wait unless the log falls asleep.
pub(crate) fn update_retention(worker: &mut Worker, shard: ShardId) {
    let (now, slot) = (worker.turn.now.mono, &mut worker.shards[shard]);
    let Some(retained) = slot.replica.as_mut().map(|it| &mut it.retained) else { return };
    let after = slot.log.needed_after();
    let is_due = retained.after.is_none() || now >= retained.at + RETAIN_INTERVAL_MS;
    if after != retained.after && (is_due || slot.log.next_deadline().is_none()) {
        *retained = Retained { after, at: now };
        worker.turn.effects.push(Effect::CatchUp(CatchUpRequest::Retain { shard, after }));
    }
}

/// Handles a follower whose next entries are not in memory. The log repeats this at every heartbeat.
pub(crate) fn on_lagging(worker: &mut Worker, shard: ShardId, peer: NodeId) {
    let Some(Position { after, .. }) = position(worker, shard, peer) else {
        return worker.begin_sending(shard, peer);
    };
    forget_finished(worker);
    let (now, transfers) = (worker.turn.now.mono, &mut worker.cluster.catch_ups.0);
    if let Some(transfer) = transfers.get(&(shard, peer)) {
        if transfer.is_stalled(now) {
            transfers.remove(&(shard, peer));
            fall_back(worker, shard, peer);
        }
        return;
    }
    let running = transfers.iter().filter(|((_, to), it)| *to == peer && !it.is_stalled(now));
    if running.count() < TRANSFERS_MAX {
        transfers.insert((shard, peer), Transfer::Reading);
        let read = JournalRead { worker: worker.id, shard, peer, after };
        worker.turn.effects.push(Effect::CatchUp(CatchUpRequest::Read(read)));
    }
}

/// Sends the entries that were read, if the follower still needs them.
pub(crate) fn on_read(worker: &mut Worker, read: JournalRead, entries: &[Entry]) {
    let JournalRead { shard, peer, after, .. } = read;
    worker.cluster.catch_ups.0.remove(&(shard, peer));
    let Some(to) = position(worker, shard, peer).filter(|to| to.after == after) else { return };
    if worker.shards[shard].log.send_evicted(peer, entries) {
        let sent = Transfer::Sent { to, at: worker.turn.now.mono };
        worker.cluster.catch_ups.0.insert((shard, peer), sent);
    } else {
        fall_back(worker, shard, peer);
    }
    worker.shards.mark_ready(shard);
}

fn fall_back(worker: &mut Worker, shard: ShardId, peer: NodeId) {
    worker.turn.mark(RarePath::JournalFellShort);
    worker.begin_sending(shard, peer);
}

fn forget_finished(worker: &mut Worker) {
    let mut transfers = std::mem::take(&mut worker.cluster.catch_ups.0);
    transfers.retain(|&(shard, peer), transfer| match *transfer {
        Transfer::Reading => true,
        Transfer::Sent { to, .. } => position(worker, shard, peer) == Some(to),
    });
    worker.cluster.catch_ups.0 = transfers;
}

/// Returns `None` unless the follower is reachable, lacks evicted entries and is getting no snapshot.
fn position(worker: &Worker, shard: ShardId, peer: NodeId) -> Option<Position> {
    let slot = worker.shards.get(shard)?;
    slot.replica.as_ref().filter(|it| it.is_here() && !it.sending.contains_key(&peer))?;
    let (after, session) = (slot.log.lacks_evicted(peer)?, worker.links.session(peer)?);
    Some(Position { after, term: slot.log.term(), session })
}
