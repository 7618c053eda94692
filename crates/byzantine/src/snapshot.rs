//! Transfers the table to a replica that is new, far behind or corrupt.
//!
//! The receiver requests each piece from all replicas and accepts it once f+1 copies are equal, so
//! tables never need to be hashed. It collects the pieces in memory, and replaces its table in one
//! atomic flush.
//!
//! A sender with a damaged table ends its piece before the damage. If no f+1 copies are equal, the
//! receiver takes the longest one that f+1 begin with, so each range needs only f+1 intact copies.
//! A receiver that repairs its own table needs them only for the ranges that it cannot read.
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
use quorate_data::table::{Checkpoint, Flush, KeyRange, Run, Table, TableError, TableOp};
use std::collections::BTreeMap;

const PIECE_BYTES: usize = 1 << 20;

/// Charter timeouts that a snapshot may go without progress.
/// At the bound: senders release it, and the receiver starts again.
const STALL_TIMEOUTS: u64 = 10;

/// The snapshot that each peer is fetching, and its deadline.
#[derive(Default)]
pub(crate) struct SnapshotSender(BTreeMap<MemberId, (Box<dyn Table>, Millis)>);

impl SnapshotSender {
    /// Sends as much of a piece as is readable. Fails if `table` is damaged.
    pub(crate) fn on_fetch(
        &mut self,
        (now, charter): (Millis, &Charter),
        (to, checkpoint, from): (MemberId, Option<Index>, &[u8]),
        table: &dyn Table,
        out: &mut Outbox,
    ) -> Result<(), TableError> {
        // A repair may have replaced the table since the first piece.
        let is_current = checkpoint.is_none_or(|it| it == table.mark().applied);
        if is_current {
            self.0.insert(to, (table.snapshot(), 0));
        }
        let Some((table, until)) = self.0.get_mut(&to) else { return Ok(()) };
        *until = now + STALL_TIMEOUTS * charter.timeout_ms;
        let (piece, read) = Piece::read(&**table, from, charter);
        piece.iter().for_each(|piece| out.send(to, &Message::Piece(piece.encode())));
        if is_current { read } else { Ok(()) }
    }

    /// Releases idle snapshots, and returns the oldest checkpoint among the others.
    pub(crate) fn oldest(&mut self, now: Millis) -> Option<Index> {
        self.0.retain(|_, (_, until)| now < *until);
        self.0.values().map(|(table, _)| table.mark().applied).min()
    }
}

/// A range of a table.
#[derive(PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) mark: Checkpoint,
    /// Empty in the first piece.
    pub(crate) from: Vec<u8>,
    /// Empty in the last piece.
    pub(crate) next: Vec<u8>,
    encoded_pairs: Vec<u8>,
}

impl Piece {
    /// Returns what is readable of the piece at `from`, if anything, and the error that has cut it short.
    fn read(
        table: &dyn Table,
        from: &[u8],
        charter: &Charter,
    ) -> (Option<Self>, Result<(), TableError>) {
        let (mut pairs, mut next) = (Vec::new(), Vec::new());
        // Equal tables differ in their tombstones, so those must not count.
        let read = table.scan(from, None, &mut |key, value| {
            let Some(value) = value else { return true };
            if pairs.len() >= charter.profile.choose(PIECE_BYTES, 256) {
                next = key.to_vec();
                return false;
            }
            put_bytes(&mut pairs, key);
            put_bytes(&mut pairs, value);
            key != HEAD_KEY
        });
        if read.is_err() {
            let Some((last, _)) = pairs_in(&pairs).last() else { return (None, read) };
            next = KeyRange::of(last).to;
        }
        (Some(Self { mark: table.mark(), from: from.to_vec(), next, encoded_pairs: pairs }), read)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, self.mark.applied);
        put_varint(&mut bytes, self.mark.keys);
        put_bytes(&mut bytes, &self.from);
        put_bytes(&mut bytes, &self.next);
        bytes.extend_from_slice(&self.encoded_pairs);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mark = Checkpoint { applied: reader.varint()?, term: 0, keys: reader.varint()? };
        let (from, next) = (reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
        Some(Self { mark, from, next, encoded_pairs: reader.rest().to_vec() })
    }

    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        pairs_in(&self.encoded_pairs)
    }

    /// Whether `part`, which starts at the same key, has exactly this piece's pairs in its range.
    fn begins_with(&self, part: &Self) -> bool {
        let covers_it = self.next.is_empty() || self.next >= part.next;
        let own = self.pairs().take_while(|(key, _)| *key < &part.next[..]);
        self.mark == part.mark && part.next > part.from && covers_it && own.eq(part.pairs())
    }
}

fn pairs_in(encoded: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut strings = strings(encoded);
    std::iter::from_fn(move || strings.next().zip(strings.next()))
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
}

impl SnapshotReceiver {
    pub(crate) fn on_piece(&mut self, from: MemberId, piece: &[u8]) {
        self.pieces
            .extend(Piece::decode(piece).filter(|it| it.from == self.from).map(|it| (from, it)));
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
        self.has_timed_out || self.asks_at > 0 && now >= self.gives_up_at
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

/// Collects the replacement for a replica's table.
#[derive(Default)]
pub(crate) struct Download {
    receiver: SnapshotReceiver,
    /// One for each piece. The charter's `max-size` bounds them.
    ops: Vec<TableOp>,
    /// The key at which the replica's own table has last failed.
    unreadable_at: Option<Vec<u8>>,
}

impl Download {
    pub(crate) fn on_piece(&mut self, from: MemberId, piece: &[u8]) {
        self.receiver.on_piece(from, piece);
    }

    /// Returns the flush that installs a complete snapshot, whose checkpoint `wants` selects.
    /// `damaged` is the replica's own table, if its readable parts are right.
    pub(crate) fn advance(
        &mut self,
        now: Millis,
        (charter, me): (&Charter, MemberId),
        wants: impl Fn(Index) -> bool,
        damaged: Option<&dyn Table>,
        out: &mut Outbox,
    ) -> Option<Flush> {
        let agreed = self.receiver.take(now, charter, &wants);
        if let Some(piece) = agreed.or_else(|| self.read_own(now, charter, damaged?)) {
            if piece.from.is_empty() {
                self.ops.clear();
            }
            let mut run = Run::new(Vec::new());
            piece.pairs().for_each(|(key, value)| run.put(key, value));
            self.ops.extend((!run.is_empty()).then_some(TableOp::Run(run)));
            // The replica may have overtaken the snapshot by executing blocks.
            if piece.next.is_empty() && wants(piece.mark.applied) {
                let ops = std::mem::take(&mut self.ops);
                return Some(Flush { shard: 0, mark: piece.mark, clear: true, durable: true, ops });
            }
            if damaged.is_some() {
                // The next turn tries the own table first.
                return None;
            }
        }
        self.receiver.ask(now, (charter, me), out);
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
