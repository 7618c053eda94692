//! Transfers the table to a replica that is new, far behind or corrupt.
//!
//! The receiver requests each piece from all replicas and accepts it once f+1 copies are equal, so
//! tables never need to be hashed. It collects the pieces in memory, and replaces its table in one
//! atomic flush.
//!
//! ```text
//! piece   checkpoint │ keys │ first key │ next key, empty after the last pair │ (key │ value) …
//! ```

use crate::bug::{self, Bug};
use crate::charter::{Charter, MemberId};
use crate::outbox::Outbox;
use crate::state_machine::HEAD_KEY;
use crate::wire::{Message, strings};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Index, Millis};
use quorate_data::table::{Checkpoint, Flush, Run, Table, TableError, TableOp};
use std::collections::BTreeMap;

const PIECE_BYTES: usize = 1 << 20;

/// Charter timeouts that a snapshot may go without progress.
/// At the bound: senders release it, and the receiver starts again.
const STALL_TIMEOUTS: u64 = 10;

/// The snapshot that each peer is fetching, and its deadline.
#[derive(Default)]
pub(crate) struct SnapshotSender(BTreeMap<MemberId, (Box<dyn Table>, Millis)>);

impl SnapshotSender {
    pub(crate) fn on_fetch(
        &mut self,
        (now, charter): (Millis, &Charter),
        (to, checkpoint, from): (MemberId, Option<Index>, &[u8]),
        table: &dyn Table,
    ) -> Result<Option<Message>, TableError> {
        if checkpoint.is_none() {
            self.0.insert(to, (table.snapshot(), 0));
        }
        let Some((table, until)) = self.0.get_mut(&to) else { return Ok(None) };
        *until = now + STALL_TIMEOUTS * charter.timeout_ms;
        let (mut pairs, mut next) = (Vec::new(), Vec::new());
        // Equal tables differ in their tombstones, so those must not count.
        table.scan(from, None, &mut |key, value| {
            let Some(value) = value else { return true };
            if pairs.len() >= charter.profile.choose(PIECE_BYTES, 256) {
                next = key.to_vec();
                return false;
            }
            put_bytes(&mut pairs, key);
            put_bytes(&mut pairs, value);
            key != HEAD_KEY
        })?;
        let (mut piece, mark) = (Vec::new(), table.mark());
        put_varint(&mut piece, mark.applied);
        put_varint(&mut piece, mark.keys);
        put_bytes(&mut piece, from);
        put_bytes(&mut piece, &next);
        piece.extend(pairs);
        Ok(Some(Message::Piece(piece)))
    }

    /// Releases idle snapshots, and returns the oldest checkpoint among the others.
    pub(crate) fn oldest(&mut self, now: Millis) -> Option<Index> {
        self.0.retain(|_, (_, until)| now < *until);
        self.0.values().map(|(table, _)| table.mark().applied).min()
    }
}

/// A range of a table on which f+1 replicas agree.
pub(crate) struct Piece {
    pub(crate) mark: Checkpoint,
    /// Empty in the first piece.
    pub(crate) from: Vec<u8>,
    /// Empty in the last piece.
    pub(crate) next: Vec<u8>,
    encoded_pairs: Vec<u8>,
}

impl Piece {
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut strings = strings(&self.encoded_pairs);
        std::iter::from_fn(move || strings.next().zip(strings.next()))
    }
}

/// Fetches the pieces of a snapshot in order.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    /// Set by the first piece.
    checkpoint: Option<Index>,
    from: Vec<u8>,
    pieces: BTreeMap<MemberId, Vec<u8>>,
    asks_at: Millis,
    gives_up_at: Millis,
}

impl SnapshotReceiver {
    pub(crate) fn on_piece(&mut self, from: MemberId, piece: Vec<u8>) {
        self.pieces.insert(from, piece);
    }

    pub(crate) fn ask(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        out: &mut Outbox,
    ) {
        if self.checkpoint.is_some() && now >= self.gives_up_at {
            *self = Self::default();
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
        let sent = || charter.replicas().filter_map(|voter| self.pieces.get(&voter));
        let mut agreed = sent().filter(|piece| sent().filter(|it| it == piece).count() >= needed);
        let piece = agreed.find_map(|piece| {
            let mut reader = Reader::new(piece);
            let mark = Checkpoint { applied: reader.varint()?, term: 0, keys: reader.varint()? };
            let fits = self.checkpoint.map_or(wants(mark.applied), |at| at == mark.applied);
            (fits && reader.bytes()? == self.from).then_some(())?;
            let (from, next) = (self.from.clone(), reader.bytes()?.to_vec());
            Some(Piece { mark, from, next, encoded_pairs: reader.rest().to_vec() })
        })?;
        *self = Self {
            checkpoint: Some(piece.mark.applied).filter(|_| !piece.next.is_empty()),
            from: piece.next.clone(),
            gives_up_at: now + STALL_TIMEOUTS * charter.timeout_ms,
            ..Self::default()
        };
        Some(piece)
    }
}

/// Collects the replacement for a replica's table.
#[derive(Default)]
pub(crate) struct Download {
    receiver: SnapshotReceiver,
    /// One for each piece. The charter's `max-size` bounds them.
    ops: Vec<TableOp>,
}

impl Download {
    pub(crate) fn on_piece(&mut self, from: MemberId, piece: Vec<u8>) {
        self.receiver.on_piece(from, piece);
    }

    /// Returns the flush that installs a complete snapshot, whose checkpoint is at least `least`.
    pub(crate) fn advance(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        least: Index,
        out: &mut Outbox,
    ) -> Option<Flush> {
        if let Some(piece) = self.receiver.take(now, charter, |checkpoint| checkpoint >= least) {
            if piece.from.is_empty() {
                self.ops.clear();
            }
            let mut run = Run::new(Vec::new());
            piece.pairs().for_each(|(key, value)| run.put(key, value));
            self.ops.extend((!run.is_empty()).then_some(TableOp::Run(run)));
            // The replica may have overtaken the snapshot by executing blocks.
            if piece.next.is_empty() && piece.mark.applied >= least {
                let ops = std::mem::take(&mut self.ops);
                return Some(Flush { shard: 0, mark: piece.mark, clear: true, durable: true, ops });
            }
        }
        self.receiver.ask(now, (charter, me), out);
        None
    }
}
