//! Transfers the table to a replica that is new, far behind or corrupt.
//!
//! The receiver requests each piece from all replicas and accepts it once f+1 copies are equal. It
//! collects the pieces in memory, and replaces its table in one atomic flush.
//!
//! A sender with a damaged table ends its piece before the damage. If no f+1 copies are equal, the
//! receiver takes the longest one that f+1 begin with, so each range needs only f+1 intact copies.
//! A receiver that repairs its own table needs them only for the ranges that it cannot read. If there
//! are fewer, it falls back on `mac_download.rs`.

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::mac::{CheckpointMac, MacKey};
use crate::mac_download::MacDownload;
use crate::outbox::Outbox;
use crate::piece::Piece;
use crate::redo::Redo;
use crate::wire::Message;
use quorate_base::{Index, Millis};
use quorate_data::table::{Flush, Table, TableError, TableOp};
use std::collections::BTreeMap;

/// Charter timeouts that a snapshot may go without progress.
/// At the bound: senders release it, and the receiver starts again.
const STALL_TIMEOUTS: u64 = 10;

/// Charter timeouts for which arriving chunks count as the progress of one piece. A liar can send those.
/// At the bound: the receiver starts again.
const PIECE_TIMEOUTS: u64 = 240;

/// The snapshots that each peer may be fetching, and their deadline.
#[derive(Default)]
pub(crate) struct SnapshotSender(BTreeMap<MemberId, (Pinned, Millis)>);

/// The last two checkpoints on offer: other senders may still be delivering the older one's first piece.
type Pinned = BTreeMap<Index, Box<dyn Table>>;

impl SnapshotSender {
    pub(crate) fn renew(&mut self, now: Millis, charter: &Charter, peer: MemberId) -> &mut Pinned {
        let (pinned, until) = self.0.entry(peer).or_default();
        *until = now + STALL_TIMEOUTS * charter.timeout_ms;
        pinned
    }

    /// Sends as much of a piece as is readable. Fails if `table` is damaged.
    pub(crate) fn on_fetch(
        &mut self,
        (now, charter): (Millis, &Charter),
        (to, checkpoint, from): (MemberId, Option<Index>, &[u8]),
        (table, redo): (&dyn Table, Option<&Redo>),
        out: &mut Outbox,
    ) -> Result<(), TableError> {
        if let Some(staged) = checkpoint.filter(|it| *it > table.mark().applied) {
            let piece = Piece::read_at((table, redo), staged, from, charter);
            piece.iter().for_each(|piece| out.send(to, &Message::Piece(piece.encode())));
            return Ok(());
        }
        // A repair may have replaced the table since the first piece.
        let is_current = checkpoint.is_none_or(|it| it == table.mark().applied);
        let wanted = checkpoint.unwrap_or(table.mark().applied);
        if !is_current && !self.0.get(&to).is_some_and(|it| it.0.contains_key(&wanted)) {
            return Ok(());
        }
        let pinned = self.renew(now, charter, to);
        if is_current {
            pinned.insert(wanted, table.snapshot());
        }
        let previous =
            pinned.range(..wanted).next_back().map(|it| *it.0).filter(|_| checkpoint.is_none());
        pinned.retain(|it, _| *it == wanted || Some(*it) == previous);
        let (piece, read) = Piece::read(&*pinned[&wanted], from, charter);
        piece.iter().for_each(|piece| out.send(to, &Message::Piece(piece.encode())));
        if is_current { read } else { Ok(()) }
    }

    /// Releases idle snapshots, and returns the oldest checkpoint among the others.
    pub(crate) fn oldest(&mut self, now: Millis) -> Option<Index> {
        self.0.retain(|_, (_, until)| now < *until);
        self.0.values().flat_map(|(pinned, _)| pinned.keys().copied()).min()
    }
}

/// Fetches the pieces of a snapshot in order.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    /// Set by the first piece.
    checkpoint: Option<Index>,
    from: Vec<u8>,
    /// The copies of the piece that starts at `from`.
    pieces: BTreeMap<MemberId, Piece>,
    /// A wait for better copies of a piece has timed out, so this transfer does not wait again.
    has_timed_out: bool,
    asks_at: Millis,
    gives_up_at: Millis,
    began_at: Millis,
}

impl SnapshotReceiver {
    pub(crate) fn on_piece(&mut self, from: MemberId, piece: Piece) {
        if piece.from == self.from {
            self.pieces.insert(from, piece);
        }
    }

    fn on_chunk(&mut self, now: Millis, charter: &Charter, from: MemberId) {
        if charter.replica_key(from).is_some()
            && !self.pieces.contains_key(&from)
            && now < self.began_at + PIECE_TIMEOUTS * charter.timeout_ms
        {
            self.gives_up_at = now + STALL_TIMEOUTS * charter.timeout_ms;
        }
    }

    pub(crate) fn ask(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        out: &mut Outbox,
    ) {
        // The deadline counts from the first request, since a read of the own table may have been slow.
        let is_first = self.asks_at == 0;
        if is_first || now >= self.gives_up_at {
            if !is_first && self.checkpoint.is_some() {
                *self = Self::default();
            }
            self.began_at = now;
            self.gives_up_at = now + STALL_TIMEOUTS * charter.timeout_ms;
        }
        if now >= self.asks_at {
            self.asks_at = now + charter.timeout_ms;
            out.broadcast(
                charter,
                Some(me),
                &Message::FetchPiece(self.checkpoint, self.from.clone()),
            );
        }
    }

    /// Returns the next agreed piece. `wants` selects the checkpoint of the first one.
    pub(crate) fn take(
        &mut self,
        now: Millis,
        charter: &Charter,
        wants: impl Fn(Index) -> bool,
    ) -> Option<Piece> {
        let needed = if bug::active(Bug::OnePieceSuffices) { 1 } else { charter.weak_quorum() };
        let fits = |index| self.checkpoint.map_or(wants(index), |at| at == index);
        let sent = charter.replicas().filter_map(|voter| Some((voter, self.pieces.get(&voter)?)));
        let sent = Vec::from_iter(sent.filter(|(_, piece)| fits(piece.mark.applied)));
        let agreed = |confirms: fn(&Piece, &Piece) -> bool| {
            let count = |piece| sent.iter().filter(|(_, it)| confirms(it, piece)).count();
            let agreed = sent.iter().filter(|(_, piece)| count(piece) >= needed);
            agreed.max_by_key(|(_, it)| (it.next.is_empty(), &it.next)).map(|(voter, _)| *voter)
        };
        // A liar must not slow the transfer with short pieces, so those are the last resort.
        let has_waited = self.has_waited(now, charter);
        let sender =
            agreed(Piece::eq).or_else(|| has_waited.then(|| agreed(Piece::begins_with))?)?;
        let piece = self.pieces.remove(&sender)?;
        Some(self.pass(now, piece))
    }

    /// Whether no better copies of the piece can be expected.
    fn has_waited(&self, now: Millis, charter: &Charter) -> bool {
        let missing = charter.replicas().filter(|voter| !self.pieces.contains_key(voter));
        missing.count() <= 1 || self.is_overdue(now)
    }

    fn is_overdue(&self, now: Millis) -> bool {
        self.has_timed_out || self.has_stalled(now)
    }

    fn has_stalled(&self, now: Millis) -> bool {
        self.asks_at > 0 && now >= self.gives_up_at
    }

    /// Continues after `piece`, and returns it.
    fn pass(&mut self, now: Millis, piece: Piece) -> Piece {
        *self = Self {
            checkpoint: Some(piece.mark.applied).filter(|_| !piece.next.is_empty()),
            from: piece.next.clone(),
            has_timed_out: self.is_overdue(now) && !piece.next.is_empty(),
            ..Self::default()
        };
        piece
    }
}

/// What a replica contributes to its own download.
pub(crate) struct Local<'a> {
    /// Its table, if the readable parts are right, and the changes up to the next checkpoint.
    pub(crate) damaged: Option<(&'a dyn Table, Option<&'a Redo>)>,
    pub(crate) key: MacKey,
    /// The checkpoints that it can verify and may install.
    pub(crate) macs: Vec<CheckpointMac>,
}

/// A flush that replaces the table, by what has verified it.
pub(crate) enum Downloaded {
    ByPeers(Flush),
    ByMac(Flush),
}

/// Collects the replacement for a replica's table.
#[derive(Default)]
pub(crate) struct Download {
    receiver: SnapshotReceiver,
    /// One for each piece. The charter's `max-size` bounds them.
    ops: Vec<TableOp>,
    /// The key at which the replica's own table has last failed.
    unreadable_at: Option<Vec<u8>>,
    /// Takes over after each stall of `receiver`, until it has failed too.
    fallback: Option<MacDownload>,
    stalls: u64,
}

impl Download {
    pub(crate) fn on_chunk(&mut self, now: Millis, charter: &Charter, from: MemberId) {
        self.receiver.on_chunk(now, charter, from);
    }

    pub(crate) fn on_piece(&mut self, from: MemberId, piece: Piece) {
        match &mut self.fallback {
            Some(fallback) => fallback.on_piece(from, piece),
            None => self.receiver.on_piece(from, piece),
        }
    }

    /// Returns a complete snapshot. `wants` selects the checkpoints that peers may agree on.
    pub(crate) fn advance(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        wants: impl Fn(Index) -> bool,
        Local { damaged, key, macs }: Local<'_>,
        out: &mut Outbox,
    ) -> Option<Downloaded> {
        self.fallback.take_if(|it| it.has_failed());
        if let Some(fallback) = &mut self.fallback {
            let flush = fallback.advance(now, charter, damaged, out)?;
            // The replica may have overtaken the checkpoint by executing blocks.
            return macs.iter().any(|it| it.mark == flush.mark).then_some(Downloaded::ByMac(flush));
        }
        let agreed = self.receiver.take(now, charter, &wants);
        if let Some(piece) = agreed.or_else(|| self.read_own(now, charter, damaged?.0)) {
            if piece.from.is_empty() {
                self.ops.clear();
            }
            self.ops.extend(piece.to_op());
            if piece.next.is_empty() && wants(piece.mark.applied) {
                let ops = std::mem::take(&mut self.ops);
                let flush = Flush { shard: 0, mark: piece.mark, clear: true, durable: true, ops };
                return Some(Downloaded::ByPeers(flush));
            }
            if damaged.is_some() {
                // The next turn tries the own table first.
                return None;
            }
        }
        if self.receiver.has_stalled(now) && !macs.is_empty() {
            // Slow links get more time after each failure.
            let stalls = STALL_TIMEOUTS.min(self.stalls + 1);
            let fallback = MacDownload::new((charter, me), key, &macs, stalls * charter.timeout_ms);
            *self = Self { fallback: Some(fallback), stalls, ..Self::default() };
        } else {
            self.receiver.ask(now, (charter, me), out);
        }
        None
    }

    fn read_own(&mut self, now: Millis, charter: &Charter, table: &dyn Table) -> Option<Piece> {
        let receiver = &mut self.receiver;
        // The peers choose the checkpoint if they can, because they may have left this one.
        let fits = match receiver.checkpoint {
            Some(checkpoint) => checkpoint == table.mark().applied,
            None => receiver.has_waited(now, charter),
        };
        if !fits || self.unreadable_at.as_ref() == Some(&receiver.from) {
            return None;
        }
        let (piece, _) = Piece::read(table, &receiver.from, charter);
        self.unreadable_at = piece.is_none().then(|| receiver.from.clone());
        Some(receiver.pass(now, piece?))
    }
}
